//! Who reads a status. Every user may, so a status names only the namespaces that its viewer may know.

use std::sync::Arc;

use crate::types::user::{Right, Rights};

/// The reader of a status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Viewer {
    /// The server's log, its metrics, or a client without a login on an open port.
    Operator,
    /// A user with these rights.
    User(Arc<Rights>),
}

impl Viewer {
    /// Whether it may learn of the namespace with this name; `None` is the default namespace.
    #[must_use]
    pub fn may_see(&self, namespace: Option<&str>) -> bool {
        match self {
            Viewer::Operator => true,
            Viewer::User(rights) => rights.has(Right::Monitor) || rights.has_in(Right::Read, namespace),
        }
    }
}
