//! Coalescing of commit-index updates. When entries are committed, a leader sends its followers an append without
//! entries that says so. It can wait a few milliseconds, because the next entries carry the commit index, too. Sent at
//! once, it would cost each follower a loop iteration of its store, and the leader another one for the answer, for
//! every increment of a client that sends one at a time.
//!
//! Heartbeats carry the commit index as well, and may overtake an update that waits. That does no harm, because the
//! commit index never goes back.

use std::collections::BTreeMap;

use super::{Envelope, Message};
use dkc_types::ids::{Micros, ReplicaId, ShardId};
use dkc_types::location::StoreLocation;

/// How long a new commit index may wait for another message to the followers that can carry it.
pub const COMMIT_UPDATE_DELAY_MICROS_MAX: u64 = 5_000;

/// The updates that wait: at most one for each replica on another store. All of them are sent at the same time.
#[derive(Debug, Default)]
pub struct CommitCoalescer {
    waiting: BTreeMap<(StoreLocation, ShardId, ReplicaId), Envelope>,
    due: Option<Micros>,
}

impl CommitCoalescer {
    /// Takes a message that can wait. Any other message is returned, after the update that waited for the same replica,
    /// unless the message itself carries the commit index.
    pub fn coalesce(&mut self, now: Micros, to: StoreLocation, envelope: Envelope) -> [Option<Envelope>; 2] {
        let receiver = (to, envelope.shard, envelope.to);
        let carries_entries = match &envelope.message {
            Message::Append { entries, .. } if entries.is_empty() => {
                self.waiting.insert(receiver, envelope);
                self.due.get_or_insert(now.plus(COMMIT_UPDATE_DELAY_MICROS_MAX));
                return [None, None];
            }
            Message::Append { .. } => true,
            _ => false,
        };

        let waited = self.waiting.remove(&receiver);
        if self.waiting.is_empty() {
            self.due = None;
        }
        if carries_entries { [None, Some(envelope)] } else { [waited, Some(envelope)] }
    }

    /// The updates that wait are due now.
    pub fn hasten(&mut self, now: Micros) {
        self.due = self.due.map(|due| due.min(now));
    }

    /// When the updates must be sent.
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        self.due
    }

    /// All updates, if it is time to send them.
    pub fn take_due(&mut self, now: Micros) -> Option<impl Iterator<Item = (StoreLocation, Envelope)> + use<>> {
        self.due.take_if(|due| *due <= now)?;
        Some(std::mem::take(&mut self.waiting).into_iter().map(|((to, ..), envelope)| (to, envelope)))
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use crate::Entry;
    use crate::commit_coalescer::*;
    use dkc_types::ids::{AppendNumber, EntryId, Index, NodeId, StoreId, Term};

    const TO: StoreLocation = StoreLocation { node: NodeId(2), store: StoreId(0) };

    fn message(shard: u32, message: Message) -> Envelope {
        let (from, to) = (ReplicaId(1), ReplicaId(2));
        Envelope { shard: ShardId(shard), from, to, term: Term(1), message }
    }

    fn append(shard: u32, commit: u64, entries: usize) -> Envelope {
        let entry = |offset| Entry { term: Term(1), index: Index(commit + 1 + offset), payload: Rc::default() };
        let entries = (0..entries as u64).map(entry).collect();
        let (number, previous) = (AppendNumber(commit), EntryId { index: Index(commit), term: Term(1) });
        message(shard, Message::Append { number, previous, commit: Index(commit), entries })
    }

    #[test]
    fn commit_updates_wait_for_entries_or_a_few_milliseconds() {
        let (mut coalescer, start) = (CommitCoalescer::default(), Micros(10));
        assert_eq!(coalescer.coalesce(start, TO, append(1, 5, 0)), [None, None]);
        assert_eq!(coalescer.coalesce(start, TO, append(2, 5, 0)), [None, None]);
        let entries = append(1, 5, 1);
        assert_eq!(coalescer.coalesce(start, TO, entries.clone()), [None, Some(entries)], "they say it too");
        // Only the latest one is kept.
        assert_eq!(coalescer.coalesce(start.plus(1), TO, append(2, 6, 0)), [None, None]);
        let due = start.plus(COMMIT_UPDATE_DELAY_MICROS_MAX);
        assert_eq!(coalescer.deadline(), Some(due));
        assert!(coalescer.take_due(Micros(due.0 - 1)).is_none());
        assert_eq!(coalescer.take_due(due).unwrap().collect::<Vec<_>>(), [(TO, append(2, 6, 0))]);
        assert_eq!(coalescer.deadline(), None);
    }

    #[test]
    fn messages_that_may_build_on_a_commit_update_follow_it() {
        let mut coalescer = CommitCoalescer::default();
        coalescer.coalesce(Micros(0), TO, append(1, 5, 0));
        let other = message(1, Message::StaleTerm);
        assert_eq!(coalescer.coalesce(Micros(0), TO, other.clone()), [Some(append(1, 5, 0)), Some(other.clone())]);
        assert_eq!(coalescer.coalesce(Micros(0), TO, other.clone()), [None, Some(other)]);
    }

    #[test]
    fn an_update_waits_the_full_time_after_the_one_before_it_was_not_needed() {
        let mut coalescer = CommitCoalescer::default();
        coalescer.coalesce(Micros(0), TO, append(1, 5, 0));
        coalescer.coalesce(Micros(1), TO, append(1, 5, 1));
        assert_eq!(coalescer.deadline(), None, "nothing waits");
        coalescer.coalesce(Micros(2), TO, append(1, 6, 0));
        assert_eq!(coalescer.deadline(), Some(Micros(2 + COMMIT_UPDATE_DELAY_MICROS_MAX)));
    }

    #[test]
    fn two_replicas_of_a_shard_in_one_store_get_an_update_each() {
        let mut coalescer = CommitCoalescer::default();
        let replacement = Envelope { to: ReplicaId(9), ..append(1, 5, 0) };
        coalescer.coalesce(Micros(0), TO, append(1, 5, 0));
        coalescer.coalesce(Micros(0), TO, replacement.clone());
        let sent: Vec<_> = coalescer.take_due(Micros(COMMIT_UPDATE_DELAY_MICROS_MAX)).unwrap().collect();
        assert_eq!(sent, [(TO, append(1, 5, 0)), (TO, replacement)]);
    }
}
