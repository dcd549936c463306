//! Finds the positions at which a shard's log goes back to an earlier index.
//!
//! A replica that is removed and later added again logs the same entries a second time. If damage has destroyed the
//! records of both changes, salvage replays the two logs as one. The first may lack entries that the second has:
//!
//! ```text
//! first replica    47 48 … 59 │ gap: removed, added, 1 … 26 │ 27 28 … 79    second replica
//! ```
//!
//! Applying entry 47 would give up entries 27 to 46, because the state cannot go back. So the first pass over the log
//! notes where the index goes back, and the replay does not cross a hole that later records may fill. It drops the
//! removed replica's entries after that hole instead, as it would drop all of them if the log were intact.

use dkc_types::ids::{Index, Lsn};

/// The rewinds of one shard's log.
#[derive(Clone, Debug, Default)]
pub(super) struct Rewinds {
    last_index: Index,
    /// The first entry after each rewind, unless a later rewind goes back further. So both values ascend.
    entries: Vec<(Lsn, Index)>,
}

impl Rewinds {
    /// Notes the next entry of the log, whose record ends at `lsn`.
    pub(super) fn note_entry(&mut self, lsn: Lsn, index: Index) {
        if index <= std::mem::replace(&mut self.last_index, index) {
            while self.entries.pop_if(|(_, earlier)| *earlier >= index).is_some() {}
            self.entries.push((lsn, index));
        }
    }

    /// Whether the log may have an entry between `applied` and `index`, somewhere after `lsn`. This ignores holes in the
    /// later entries, which need further damage.
    pub(super) fn may_fill(&self, applied: Index, index: Index, lsn: Lsn) -> bool {
        let next = self.entries.partition_point(|(at, _)| *at <= lsn);
        applied < self.last_index && self.entries.get(next).is_some_and(|(_, lowest)| *lowest < index)
    }
}
