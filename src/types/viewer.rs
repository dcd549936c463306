//! Who reads a status. Every user may, so a status names only the namespaces that its viewer may know.

use std::sync::Arc;

use crate::quota::QuotaPattern;
use crate::user::{Right, Rights};

/// The reader of a status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Viewer {
    /// The server's log, its metrics, or a client without a login on an open port.
    Operator,
    /// A user with these permissions.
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

    /// Whether it may learn of a memory quota: a monitor sees all, other users those of their namespaces.
    #[must_use]
    pub fn may_see_quota(&self, pattern: &QuotaPattern) -> bool {
        let Viewer::User(rights) = self else { return true };
        let is_own = rights.namespaces.as_ref().is_none_or(|filter| pattern.overlaps(filter));
        rights.has(Right::Monitor) || (rights.has(Right::Read) && is_own)
    }
}
