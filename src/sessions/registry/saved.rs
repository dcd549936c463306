//! Session names for backups.

use std::ops::Bound;

use super::SessionRegistry;
use crate::types::ids::SessionId;
use crate::types::session::{ClosedSession, SavedName};

impl SessionRegistry {
    /// The last session that was opened.
    #[must_use]
    pub fn last_session(&self) -> SessionId {
        self.last
    }

    /// The names after this one, in ascending order.
    pub fn saved_names(&self, after: &[u8]) -> impl Iterator<Item = SavedName> + use<'_> {
        self.names.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded)).map(|(name, record)| SavedName {
            name: name.clone(),
            session: record.session,
            closed: record.closed.then_some(ClosedSession { progress: record.progress, input: record.input }),
        })
    }
}
