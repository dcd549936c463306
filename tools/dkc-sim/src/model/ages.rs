//! Checks the age that a local read reports: the read must have everything that any client had seen before that age.
//!
//! There is one exception, which docs/operating/clocks.md names. A machine cannot measure the time in which it was
//! paused with its clocks, so its reads may be staler than they report, by the length of that pause and no more.

use std::collections::BTreeMap;

use crate::lineage::of_relatives;
use dkc_cluster::FoundingMap;
use dkc_types::ids::{Index, Micros, ShardId};
use dkc_wire::client::Part;

/// What clients have seen so far, and the reads that the exception applies to.
#[derive(Debug, Default)]
pub(crate) struct Ages {
    /// When a reply first showed a later entry than all replies before it.
    shown: BTreeMap<ShardId, Vec<(Micros, Index)>>,
    /// By the shard and the entry that its replica had applied.
    paused_reads: BTreeMap<(ShardId, Index), Vec<PausedRead>>,
}

/// A local read whose age spans a pause of the machine that served it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PausedRead {
    pub(crate) served_at: Micros,
    /// The reported age plus the pauses.
    pub(crate) true_age_micros: u64,
}

impl Ages {
    /// A reply is the first to show this entry to a client.
    pub(super) fn note_shown(&mut self, now: Micros, shard: ShardId, index: Index) {
        self.shown.entry(shard).or_default().push((now, index));
    }

    /// A replica on a machine that was paused has served a local read.
    pub(crate) fn note_paused_read(&mut self, shard: ShardId, applied: Index, read: PausedRead) {
        self.paused_reads.entry((shard, applied)).or_default().push(read);
    }

    /// Checks one shard's part of a local read that was sent at `asked_at`.
    pub(super) fn check(
        &self,
        map: &FoundingMap,
        asked_at: Micros,
        age_micros: u64,
        part: &Part,
    ) -> Result<(), String> {
        let (shard, applied) = (part.shard, part.applied_index);
        let paused = self.paused_reads.get(&(shard, applied)).into_iter().flatten();
        let paused = paused.filter(|read| read.served_at >= asked_at);
        let since = paused
            .map(|read| read.served_at.0.saturating_sub(read.true_age_micros))
            .fold(asked_at.0.saturating_sub(age_micros), u64::min);

        let mut before = of_relatives(map, shard, &self.shown)
            .filter_map(|shown| shown.partition_point(|(at, _)| at.0 < since).checked_sub(1).map(|last| shown[last]));
        let Some((at, index)) = before.find(|(_, index)| *index > applied) else { return Ok(()) };
        let late = asked_at.0 - at.0;
        Err(format!(
            "shard {shard}: a local read of {applied} says it is {age_micros} us old, and lacks {index}, answered {late} us before"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_types::ids::NodeId;

    /// Entry 9 of shard 1 was shown at 500. A read that is sent at 1,000 lacks it, and reports an age of 100.
    fn is_accepted(paused: Option<(u32, u64, PausedRead)>) -> bool {
        let mut ages = Ages::default();
        ages.note_shown(Micros(500), ShardId(1), Index(9));
        if let Some((shard, applied, read)) = paused {
            ages.note_paused_read(ShardId(shard), Index(applied), read);
        }
        let part = Part { shard: ShardId(1), keys: 1, applied_index: Index(4), first_position: 0 };
        ages.check(&FoundingMap::even(9, NodeId(1), 1, 2), Micros(1_000), 100, &part).is_ok()
    }

    #[test]
    fn a_pause_excuses_only_the_reads_of_its_machine_and_only_by_its_length() {
        let read = |served_at, true_age_micros| PausedRead { served_at: Micros(served_at), true_age_micros };
        assert!(!is_accepted(None));
        assert!(is_accepted(Some((1, 4, read(1_010, 510)))));
        assert!(!is_accepted(Some((1, 4, read(1_010, 509)))), "the pause is too short");
        assert!(!is_accepted(Some((1, 4, read(990, 900)))), "an earlier read");
        assert!(!is_accepted(Some((1, 3, read(1_010, 900)))), "a replica with another state");
        assert!(!is_accepted(Some((2, 4, read(1_010, 900)))), "another shard");
    }
}
