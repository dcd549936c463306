//! Which replicas of a store have something to do, and when.

use std::collections::{BTreeSet, VecDeque};

use crate::store::replica::Replica;
use dkc_types::ids::{Micros, ShardId};

/// The replicas to be flushed or ticked.
#[derive(Default)]
pub(super) struct Schedule {
    /// Shards whose groups are to be flushed at the end of the loop iteration, each once.
    touched: Vec<ShardId>,
    /// When the timers of replicas are due, each replica once.
    timers: BTreeSet<(Micros, ShardId)>,
    /// Shards whose replicas here are candidates.
    campaigning: BTreeSet<ShardId>,
    /// Shards whose sweeps are due, each once. They take turns within the budget.
    sweeps: VecDeque<ShardId>,
}

impl Schedule {
    /// Marks a replica whose group is to be flushed at the end of the loop iteration.
    pub(super) fn touch(&mut self, replica: &mut Replica) {
        if !std::mem::replace(&mut replica.is_touched, true) {
            self.touched.push(replica.shard);
        }
    }

    /// The next shard whose group is to be flushed.
    pub(super) fn next_touched(&mut self) -> Option<ShardId> {
        self.touched.pop()
    }

    /// Schedules a replica's next timer. One that fires too early does no harm.
    pub(super) fn set_timer(&mut self, now: Micros, replica: &mut Replica) {
        let maintenance = replica.needs_maintenance().then_some(replica.maintenance_at);
        let Some(at) = replica.group.deadline().into_iter().chain(maintenance).chain(replica.sweep_at()).min() else {
            return;
        };
        // What is due now has just been handled, or will be on the next tick. It must not fire again within this one.
        let at = at.max(now.plus(1));
        if replica.timer.is_none_or(|noted| at < noted) {
            if let Some(noted) = replica.timer.replace(at) {
                self.timers.remove(&(noted, replica.shard));
            }
            self.timers.insert((at, replica.shard));
        }
    }

    /// Takes out the next timer that is due.
    pub(super) fn next_due(&mut self, now: Micros) -> Option<ShardId> {
        self.timers.first().filter(|(at, _)| *at <= now)?;
        self.timers.pop_first().map(|(_, shard)| shard)
    }

    /// Queues a replica whose sweep is due.
    pub(super) fn queue_sweep(&mut self, replica: &mut Replica) {
        if !std::mem::replace(&mut replica.is_sweep_queued, true) {
            self.sweeps.push_back(replica.shard);
        }
    }

    /// Takes out the shard whose sweep has waited longest.
    pub(super) fn next_sweep(&mut self) -> Option<ShardId> {
        self.sweeps.pop_front()
    }

    /// Whether sweeps wait for the budget.
    pub(super) fn has_sweeps(&self) -> bool {
        !self.sweeps.is_empty()
    }

    /// Notes whether a replica is a candidate.
    pub(super) fn note_campaign(&mut self, replica: &Replica) {
        if replica.group.campaigns() {
            self.campaigning.insert(replica.shard);
        } else {
            self.campaigning.remove(&replica.shard);
        }
    }

    /// How many replicas of other shards are candidates.
    pub(super) fn campaigns_besides(&self, shard: ShardId) -> usize {
        self.campaigning.len() - usize::from(self.campaigning.contains(&shard))
    }

    /// A replica is dropped.
    pub(super) fn forget(&mut self, replica: &Replica) {
        self.touched.retain(|other| *other != replica.shard);
        self.sweeps.retain(|other| *other != replica.shard);
        self.campaigning.remove(&replica.shard);
        if let Some(at) = replica.timer {
            self.timers.remove(&(at, replica.shard));
        }
    }

    /// When the first timer or sweep is due.
    pub(super) fn deadline(&self, now: Micros) -> Option<Micros> {
        if self.has_sweeps() { Some(now) } else { self.timers.first().map(|(at, _)| *at) }
    }
}
