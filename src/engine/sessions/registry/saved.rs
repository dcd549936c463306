//! Session names in backups and restores.

use super::{NameRecord, SessionRegistry};
use dkc_mutant::mutant;
use dkc_types::ids::{Sequence, SessionEpoch, SessionId};
use dkc_types::session::{ClosedSession, RESTORE_NAME_PREFIX, SavedName, restore_of_session};

/// How many names of restores are searched for an unfinished one.
const RESTORES_SEARCHED_MAX: usize = 4_096;

impl SessionRegistry {
    /// The last session that was opened.
    #[must_use]
    pub fn last_session(&self) -> SessionId {
        self.last
    }

    /// Whether a session has been opened and has not ended.
    #[must_use]
    pub fn is_open(&self, session: SessionId) -> bool {
        self.opened.contains_key(&session)
    }

    /// Adds a name from a backup, unless it exists. It gets a new session, which has ended already. So a name that is
    /// in doubt is expired.
    pub fn restore_name(&mut self, SavedName { name, closed, .. }: &SavedName) {
        if self.knows(name) {
            return;
        }
        self.last.0 += 1;
        let record = NameRecord {
            session: self.last,
            epoch: SessionEpoch(1),
            progress: closed.map_or(Sequence(0), |closed| closed.progress),
            closed: closed.is_some() || mutant!("names-in-doubt-restored-as-closed"),
            openings: Default::default(),
            input: closed.and_then(|closed| closed.input),
        };
        self.names.insert(name.clone(), record);
        self.named.insert(self.last, name.clone());
    }

    /// Whether the session of a restore is not complete.
    #[must_use]
    pub fn has_unfinished_restore(&self) -> bool {
        let prefix = RESTORE_NAME_PREFIX.as_bytes();
        let names = self.names.at_or_after(prefix);
        let mut restores = names.take_while(|(name, _)| name.starts_with(prefix)).take(RESTORES_SEARCHED_MAX);
        restores.any(|(name, record)| record.complete_answer().is_none() && restore_of_session(name).is_some())
    }

    /// The names after this name, in ascending order.
    pub fn saved_names(&self, after: &[u8]) -> impl Iterator<Item = SavedName> + use<'_> {
        self.names.after(after).map(|(name, record)| SavedName {
            name: name.clone(),
            session: record.session,
            closed: record.closed.then_some(ClosedSession { progress: record.progress, input: record.input }),
        })
    }
}
