//! Notices a leader that has entries waiting, and commits none.

use dkc_raft::Group;
use dkc_types::cluster::since;
use dkc_types::ids::{Index, Micros, ShardId, Term};
use dkc_types::warning::{Warning, WarningKind};

/// A shard that has committed nothing for this time has stopped. The slowest supported links and disks need half of it.
const STOPPED_MICROS: u64 = 5_000_000;

/// The term and the commit index at which a leader's entries wait, and since when.
#[derive(Default)]
pub(crate) struct CommitWatch(Option<((Term, Index), Micros)>);

impl CommitWatch {
    /// Called in each maintenance of a leader.
    pub(crate) fn observe(&mut self, now: Micros, group: &Group) {
        self.0 =
            waits_at(group).map(|position| self.0.filter(|(known, _)| *known == position).unwrap_or((position, now)));
    }

    /// For how long entries have waited without any commit.
    pub(crate) fn stalled_micros(&self, now: Micros, group: &Group) -> u64 {
        self.0.filter(|(position, _)| Some(*position) == waits_at(group)).map_or(0, |(_, began)| since(now, began))
    }

    pub(crate) fn has_stopped(&self, now: Micros, group: &Group) -> bool {
        self.stalled_micros(now, group) >= STOPPED_MICROS
    }
}

fn waits_at(group: &Group) -> Option<(Term, Index)> {
    (group.is_leader() && group.commit() < group.last()).then(|| (group.term(), group.commit()))
}

/// The warning about the shards that have stopped.
pub(crate) fn warning(mut stopped: impl Iterator<Item = ShardId>) -> Option<Warning> {
    let first = stopped.next()?;
    let shards = match stopped.count() {
        0 => format!("shard {first} has"),
        more => format!("shard {first} and {more} more have"),
    };
    let text = format!(
        "{shards} stopped committing, because no majority stores new entries: check the disks of all replicas, and the \
         MTU between their nodes"
    );
    Some(Warning { kind: WarningKind::CommitsStalled, text })
}
