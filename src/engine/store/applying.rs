//! Applying committed entries within the budget of a turn.
//!
//! Applying pauses between entries when the budget is spent, except in the meta shard. The replicas with committed
//! entries left are the *backlog*. They take turns, a step each. Replicas that reads wait for get most turns.
//! What depends on a pause:
//!
//! | concern | rule |
//! |---|---|
//! | linearizable reads | they note the commit index, and wait until that is applied (`raft/reads.rs`) |
//! | splits | a replica divides only after it has applied every entry before the split entry (`split.rs`) |
//! | bulk loads | they wait before the log, so that the backlog stays short (`flow/mod.rs`) |
//! | the size of the backlog | above its limit the store acknowledges nothing, so the windows of its leaders fill |
//! | memory | near the limit, a leader proposes nothing until its backlog is applied (`proposals.rs`) |

use std::collections::VecDeque;

use crate::store::budget::{Job, WorkBudget};
use crate::store::output::Broadcast;
use crate::store::replica::{Replica, position_of};
use crate::store::{OpenError, Store};
use dkc_types::ids::ShardId;

/// The limit of the backlog, in the bytes of this many turns. That is 1 MiB.
const BACKLOG_TURNS_MAX: usize = 2;
/// Steps in a row for replicas that reads wait for. Then any replica gets one, so a hot key starves no shard.
const AWAITED_STEPS_MAX: usize = 3;

/// The replicas of a store that have committed entries to apply.
#[derive(Default)]
pub(super) struct Backlog {
    /// Each shard once.
    queue: VecDeque<ShardId>,
    /// The shards that reads wait for, each once. They keep their place in `queue`.
    awaited: VecDeque<ShardId>,
    /// Steps for `awaited` since the last step for `queue`.
    awaited_steps: usize,
    bytes: usize,
}

/// A replica's place in the [`Backlog`].
#[derive(Default)]
pub(super) struct BacklogShare {
    is_queued: bool,
    is_awaited: bool,
    bytes: usize,
}

impl Backlog {
    /// Notes what a replica has left to apply. Has to be called after each change of its group.
    #[inline]
    pub(super) fn update(&mut self, replica: &mut Replica) {
        let bytes = replica.group.unapplied_bytes();
        self.bytes = self.bytes + bytes - std::mem::replace(&mut replica.backlog.bytes, bytes);
        if bytes > 0 && !std::mem::replace(&mut replica.backlog.is_queued, true) {
            self.queue.push_back(replica.shard);
        }
        if bytes > 0 && replica.group.has_confirmed_reads() && !std::mem::replace(&mut replica.backlog.is_awaited, true)
        {
            self.awaited.push_back(replica.shard);
        }
    }

    /// Whether the next step is a large step of upkeep.
    fn begins_with_large_step(&self, replicas: &[Replica]) -> bool {
        let awaited = if self.awaited_steps < AWAITED_STEPS_MAX { self.awaited.front() } else { None };
        let position = awaited.or(self.queue.front()).and_then(|&shard| position_of(replicas, shard));
        let replica = position.map(|position| &replicas[position]).filter(|replica| replica.backlog.bytes > 0);
        replica.and_then(|replica| replica.machine.counting()).is_some_and(|shard| shard.tables.has_large_step())
    }

    /// Takes out the replica that runs the next step, and returns its position.
    fn pop(&mut self, replicas: &mut [Replica]) -> Option<usize> {
        if self.awaited_steps < AWAITED_STEPS_MAX
            && let Some(shard) = self.awaited.pop_front()
        {
            self.awaited_steps += 1;
            return position_of(replicas, shard).inspect(|&position| replicas[position].backlog.is_awaited = false);
        }
        self.awaited_steps = 0;
        position_of(replicas, self.queue.pop_front()?).inspect(|&position| replicas[position].backlog.is_queued = false)
    }

    /// A replica is dropped.
    pub(super) fn forget(&mut self, replica: &Replica) {
        self.bytes -= replica.backlog.bytes;
        self.queue.retain(|shard| *shard != replica.shard);
        self.awaited.retain(|shard| *shard != replica.shard);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the store must stop acknowledging entries.
    #[inline]
    pub(super) fn is_full(&self, budget: &WorkBudget) -> bool {
        self.bytes / BACKLOG_TURNS_MAX > budget.bytes_of_a_turn()
    }
}

impl Store {
    /// Applies what a replica has newly committed, unless it has to queue behind the backlog. Afterwards the position
    /// may belong to another replica.
    #[inline]
    pub(super) fn apply_or_queue(&mut self, position: usize) {
        self.apply(position, if self.backlog.is_empty() { usize::MAX } else { 0 });
    }

    /// Applies the backlog, as far as the budget allows.
    #[inline]
    pub(super) fn apply_backlog(&mut self) {
        while !self.backlog.is_empty() && self.budget.allows(Job::Applying) && self.wal.poisoned().is_none() {
            // The replica keeps its place, so its large step is the first step of the next turn.
            if !self.budget.allows_large_step() && self.backlog.begins_with_large_step(&self.replicas) {
                break;
            }
            if let Some(position) = self.backlog.pop(&mut self.replicas) {
                self.apply(position, 1);
            }
        }

        // While the jobs are paused, this turn may still apply the backlog.
        if !self.budget.is_paused() {
            self.outbox.backlog.measure(self.backlog.bytes(), &self.budget, self.latencies.commit_micros());
        }
    }

    /// Applies committed entries of a replica in up to this many steps, and handles all that follows from them.
    fn apply(&mut self, position: usize, steps_max: usize) {
        self.apply_entries(position, steps_max);
        self.handle_effects(position);
        if self.replicas[position].split.is_some() {
            self.split_if_applied(position);
        }
    }

    /// Applies committed entries of a replica in up to this many steps, and updates what depends on its state.
    fn apply_entries(&mut self, position: usize, steps_max: usize) {
        // A change of the role takes effect before the entries that came with it.
        let notices = std::mem::take(&mut self.effects.notices);
        notices.into_iter().for_each(|notice| self.notice(position, notice));

        // The later steps compare with the state before the entries.
        let replica = &mut self.replicas[position];
        let was_configured = replica.group.configuration_at(replica.group.applied()).0;
        let lacked_map = replica.machine.lacks_map();
        let has_led = replica.group.has_applied_own_term();

        #[cfg(any(test, feature = "sim"))]
        let mut watch = |shard, entry: &dkc_raft::Entry| self.applied_entries.push((shard, entry.clone()));
        #[cfg(not(any(test, feature = "sim")))]
        let mut watch = |_, _: &dkc_raft::Entry| {};
        let seed = self.cluster.map().routing_seed;
        let applied = replica.apply_committed(
            seed,
            steps_max,
            &mut self.budget,
            &mut self.entry_results,
            &mut self.output.replies,
            &mut watch,
        );

        // Every replica applies an entry, but only its leader counts it.
        let holds = std::mem::take(&mut self.entry_results.holds);
        if has_led && replica.group.is_leader() {
            self.hold_counts.expired += holds.expired;
            self.hold_counts.refused += holds.refused;
        }

        // Entries change the memory in use, and may leave work for the background jobs.
        let tables = replica.machine.counting().map(|shard| &shard.tables);
        let has_work = tables.is_some_and(|tables| {
            tables.needs_upkeep() || tables.is_dividing() || tables.has_memory_to_free() || tables.has_trend_work()
        });
        self.memory.update(replica);
        if has_work {
            self.checkpoints.unfinished_tables.insert(replica.shard);
            self.memory.repack_while_full(replica, self.config.memory_bytes_max);
        }
        if !self.quotas.reached().is_empty() {
            self.memory.repack_over_quota(replica, |namespace| self.quotas.is_over_here(namespace));
        }

        // Skipping an entry would give this replica other counts than its peers, so the store stops instead.
        if let Err(error) = applied {
            let index = replica.group.applied();
            self.wal.poison(format!("entry {index} of shard {} cannot be applied: {error}", replica.shard));
            return;
        }
        if lacked_map && replica.machine.contradicts(&self.config.founding_map) {
            return self.wal.poison(OpenError::FoundingMapMismatch.to_string());
        }

        // Sessions, sweeps and replica checks wait for certain entries.
        if replica.shard == ShardId::META && replica.expired_up_to() > self.sessions.expired_up_to {
            self.output.broadcast(Broadcast::SessionsExpired(replica.expired_up_to()));
        }
        replica.schedule_sweep(self.now);
        replica.propose_expiry(self.sessions.expired_up_to, &mut self.effects);
        if !replica.checks.applied.is_empty() {
            self.handle_applied_checks(position);
        }
        self.write_level_and_map(position);

        // A new configuration allows the next step of a move. The controller learns it, and a new leader, at once.
        // Otherwise it would take the shard for one without a leader until its next poll.
        let group = &self.replicas[position].group;
        if group.is_leader() && group.configuration_at(group.applied()).0 != was_configured {
            self.replicas[position].notify_removed(&mut self.output.peers);
            self.step_membership(position);
            self.report_load();
        } else if group.has_applied_own_term() && !has_led {
            self.report_load();
            self.run_checks(position);
        }
        self.cluster_changed(position);
    }
}
