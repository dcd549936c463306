//! The part of a group's log that is in memory: all entries that are not applied yet, and before them a limited number
//! of applied ones for followers that are behind.
//!
//! ```text
//!      (in the store's log, or only in a checkpoint)      before │ first …… applied │ …… commit │ …… last
//!                                                 term known ──┘   └─ cache ───────┘└─ must stay ────────┘
//! ```
//!
//! Entries up to `before` are never read back from disk. A follower that needs one gets a checkpoint (snapshot
//! transfer).

use std::collections::VecDeque;

use super::message::Entry;
use dkc_types::ids::{EntryId, Index, Term};
use dkc_types::limits::RAFT_ENTRY_OVERHEAD_BYTES;

/// When a replica applies an entry, it removes up to this many old ones from memory, or more if the new one needs the
/// space. There can be many, because a leader keeps entries for a follower that lags.
const RAFT_TRIM_ENTRIES_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Log {
    /// The entry before the first one in memory.
    before: EntryId,
    /// In order, without gaps.
    entries: VecDeque<Entry>,
    /// Their approximate size in memory.
    bytes: usize,
}

impl Log {
    pub(super) fn new(before: EntryId, entries: VecDeque<Entry>) -> Log {
        let bytes = entries.iter().map(bytes_of).sum();
        Log { before, entries, bytes }
    }

    /// The entry before the first one in memory.
    pub(super) fn before(&self) -> EntryId {
        self.before
    }

    /// The last entry.
    pub(super) fn last(&self) -> EntryId {
        self.entries.back().map_or(self.before, Entry::id)
    }

    /// An entry, if it is in memory.
    pub(super) fn get(&self, index: Index) -> Option<&Entry> {
        let position = index.0.checked_sub(self.before.index.0 + 1)?;
        self.entries.get(position as usize)
    }

    /// The size of the entries after one index, up to another.
    pub(super) fn bytes_between(&self, after: Index, up_to: Index) -> usize {
        (after.0..up_to.0).filter_map(|index| self.get(Index(index + 1))).map(bytes_of).sum()
    }

    /// The term of an entry, if it is known: the entry is in memory, or just before those that are.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.before.index {
            return Some(self.before.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// Whether the log is known to hold an entry.
    pub(super) fn holds(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    pub(super) fn append(&mut self, entry: Entry) {
        debug_assert!(entry.index == self.last().index.next(), "a gap in the log");
        self.bytes += bytes_of(&entry);
        self.entries.push_back(entry);
    }

    /// Removes all entries from an index on.
    pub(super) fn truncate(&mut self, from: Index) {
        while self.entries.back().is_some_and(|entry| entry.index >= from) {
            let removed = self.entries.pop_back();
            self.bytes -= removed.as_ref().map_or(0, bytes_of);
        }
    }

    /// Removes entries from the front, but none after `up_to`, until the others take at most `bytes_max`.
    pub(super) fn trim(&mut self, up_to: Index, bytes_max: usize) {
        while self.forget_one(up_to, bytes_max) {}
    }

    /// Does the same in steps: removes some entries at a time, or more if that is needed to free `bytes`.
    pub(super) fn trim_step(&mut self, up_to: Index, bytes_max: usize, bytes: usize) {
        let bytes_before = self.bytes;
        let mut forgotten = 0;
        while (forgotten < RAFT_TRIM_ENTRIES_MAX || bytes_before - self.bytes < bytes)
            && self.forget_one(up_to, bytes_max)
        {
            forgotten += 1;
        }
    }

    fn forget_one(&mut self, up_to: Index, bytes_max: usize) -> bool {
        if self.bytes <= bytes_max {
            return false;
        }
        let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= up_to) else { return false };
        self.bytes -= bytes_of(&entry);
        self.before = entry.id();
        true
    }

    /// Starts the log again after an entry that it does not hold.
    pub(super) fn reset(&mut self, before: EntryId) {
        *self = Log::new(before, VecDeque::new());
    }

    /// Removes everything up to an entry, and keeps what comes after it. Only correct if that entry is in the log.
    pub(super) fn trim_to(&mut self, before: EntryId) {
        self.trim(before.index, 0);
        self.before = before;
    }

    /// The last entry at or before `index` whose term is not higher than `term`: two logs can match up to there, but
    /// not after it. `None` if that entry is no longer in memory.
    pub(super) fn last_with_term_up_to(&self, index: Index, term: Term) -> Option<EntryId> {
        let in_reach = index.0.saturating_sub(self.before.index.0).min(self.entries.len() as u64) as usize;
        // Terms never go down along the log.
        let with_term = self.entries.partition_point(|entry| entry.term <= term);
        match in_reach.min(with_term) {
            0 => (index >= self.before.index && self.before.term <= term).then_some(self.before),
            count => Some(self.entries[count - 1].id()),
        }
    }

    /// The entries for one message from an index on, and their size. At least one entry, if there is any.
    pub(super) fn batch(&self, from: Index, entries_max: usize, bytes_target: usize) -> (Vec<Entry>, usize) {
        let Some(start) = from.0.checked_sub(self.before.index.0 + 1) else { return (Vec::new(), 0) };
        let mut bytes = 0;
        let mut fits = |entry: &&Entry| {
            let first = bytes == 0;
            bytes += bytes_of(entry);
            first || bytes <= bytes_target
        };
        let rest = self.entries.range((start as usize).min(self.entries.len())..);
        let count = rest.clone().take(entries_max).take_while(&mut fits).count();
        let entries: Vec<Entry> = rest.take(count).cloned().collect();
        let bytes = entries.iter().map(bytes_of).sum();
        (entries, bytes)
    }

    /// The total size of the payloads after an index.
    pub(super) fn payload_bytes_behind(&self, index: Index) -> usize {
        let from = (index.0.saturating_sub(self.before.index.0) as usize).min(self.entries.len());
        self.entries.range(from..).map(|entry| entry.payload.len()).sum()
    }

    /// The approximate size of the entries in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        let consistent = self.entries.front().is_none_or(|first| first.index == self.before.index.next())
            && self.last().index.0 == self.before.index.0 + self.entries.len() as u64;
        if consistent { Ok(()) } else { Err("a gap in the log") }
    }
}

/// The approximate size of an entry in memory.
pub(super) fn bytes_of(entry: &Entry) -> usize {
    entry.payload.len() + RAFT_ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use crate::log::*;
    use dkc_types::limits::APPEND_BYTES_TARGET;

    fn log(before: (u64, u64), terms: &[u64]) -> Log {
        let entry = |(position, &term): (usize, &u64)| Entry {
            term: Term(term),
            index: Index(before.0 + 1 + position as u64),
            payload: Rc::new(vec![7; 10]),
        };
        Log::new(
            EntryId { index: Index(before.0), term: Term(before.1) },
            terms.iter().enumerate().map(entry).collect(),
        )
    }

    fn hint(log: &Log, index: u64, term: u64) -> Option<(u64, u64)> {
        log.last_with_term_up_to(Index(index), Term(term)).map(|id| (id.index.0, id.term.0))
    }

    #[test]
    fn terms_are_known_from_the_last_compacted_entry_to_the_last_entry() {
        let log = log((5, 2), &[2, 3, 3]);
        assert_eq!(
            [4, 5, 6, 8, 9].map(|i| log.term_at(Index(i)).map(|term| term.0)),
            [None, Some(2), Some(2), Some(3), None]
        );
        assert_eq!(log.last(), EntryId { index: Index(8), term: Term(3) });
    }

    #[test]
    fn a_hint_is_the_last_place_where_logs_can_agree() {
        let log = log((5, 2), &[2, 3, 3, 6]);
        assert_eq!(
            [hint(&log, 9, 6), hint(&log, 9, 5), hint(&log, 20, 2), hint(&log, 6, 9)],
            [Some((9, 6)), Some((8, 3)), Some((6, 2)), Some((6, 2))]
        );
        assert_eq!([hint(&log, 5, 2), hint(&log, 9, 1), hint(&log, 4, 9)], [Some((5, 2)), None, None]);
    }

    #[test]
    fn trimming_stops_at_the_byte_target_or_the_given_index() {
        let mut log = log((0, 0), &[1, 1, 2, 2]);
        log.trim(Index(3), log.bytes() - 1);
        assert_eq!(log.before(), EntryId { index: Index(1), term: Term(1) });
        log.trim(Index(3), 0);
        assert_eq!(log.before(), EntryId { index: Index(3), term: Term(2) });
        log.truncate(Index(4));
        assert_eq!((log.last().index, log.bytes()), (Index(3), 0));
        log.check().expect("no gap");
    }

    /// If each new entry freed only a few old ones, large entries after many small ones would exceed the limit many
    /// times over.
    #[test]
    fn a_large_entry_makes_room_for_itself_among_small_ones() {
        let mut log = log((0, 0), &[1; 10_000]);
        let bytes_max = log.bytes();
        for index in 10_001..10_020 {
            let large = Entry { term: Term(1), index: Index(index), payload: Rc::new(vec![0; bytes_max / 20]) };
            let bytes = bytes_of(&large);
            log.append(large);
            log.trim_step(Index(index), bytes_max, bytes);
            assert!(log.bytes() <= bytes_max, "{} bytes", log.bytes());
        }
    }

    #[test]
    fn a_batch_holds_at_least_one_entry_and_not_too_many() {
        let mut log = log((0, 0), &[]);
        for index in 1..=5 {
            let payload = Rc::new(vec![0; APPEND_BYTES_TARGET / 2]);
            log.append(Entry { term: Term(1), index: Index(index), payload });
        }
        let batch = |from| {
            log.batch(Index(from), 9, APPEND_BYTES_TARGET).0.iter().map(|entry| entry.index.0).collect::<Vec<_>>()
        };
        assert_eq!((batch(1), batch(5), batch(6), batch(0)), (vec![1], vec![5], vec![], vec![]));
        assert_eq!(log.payload_bytes_behind(Index(3)), APPEND_BYTES_TARGET);
    }
}
