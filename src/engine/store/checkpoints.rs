//! The store's checkpoints: when the next one begins, what can be freed once one is in force, and snapshot transfers to
//! and from other stores. A checkpoint is what Raft calls a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::store::budget::{Job, WorkBudget};
use crate::store::checkpoint::loader::LoadOptions;
use crate::store::checkpoint::purge::PurgeTimer;
use crate::store::checkpoint::scheduler::{CHECKPOINT_RESERVE_BYTES_MIN, CheckpointCandidate};
use crate::store::checkpoint::{CheckpointScheduler, ChunkResult, FileDone, Transfers};
use crate::store::counting::memory_use::MemoryUse;
use crate::store::counting::scans::Scans;
use crate::store::machine::StateMachine;
use crate::store::output::{Output, ReplicaEvent};
use crate::store::recovery::wanted;
use crate::store::replica::{Replica, position_of};
use crate::store::{OpenError, Store};
use dkc_mutant::mutant;
use dkc_raft::snapshot_transfer::CheckpointId;
use dkc_types::ids::{CheckpointNumber, EntryId, Index, Micros, ShardId};
use dkc_wal::{CheckpointPair, CheckpointRef, Record, Wal};

/// The store's own checkpoints, and snapshot transfers.
pub(super) struct Checkpoints {
    pub(super) scheduler: CheckpointScheduler,
    pub(super) transfers: Transfers,
    purge: PurgeTimer,
    /// Whether a restart has interrupted a purge, and the store has not resumed it yet.
    has_interrupted_purge: bool,
    /// How much the log has to have laid out on disk before a checkpoint may be due again.
    next_checkpoint_at_bytes: u64,
    /// Memory in use when disk space was last reserved for checkpoints.
    reserve_for_bytes: u64,
    /// Shards with a table scan for the highest counts under way, or with memory to free.
    pub(super) unfinished_tables: BTreeSet<ShardId>,
    /// Shards that only have a large step of upkeep left. It waits for a turn with room, or for the shard's next entry.
    pub(super) deferred_upkeep: BTreeSet<ShardId>,
    last_maintained: ShardId,
}

impl Checkpoints {
    pub(super) fn new(scheduler: CheckpointScheduler, transfers: Transfers, purge: PurgeTimer) -> Checkpoints {
        Checkpoints {
            has_interrupted_purge: scheduler.is_purging(),
            scheduler,
            transfers,
            purge,
            next_checkpoint_at_bytes: 0,
            reserve_for_bytes: 0,
            unfinished_tables: BTreeSet::new(),
            deferred_upkeep: BTreeSet::new(),
            last_maintained: ShardId(0),
        }
    }

    /// Adds the operations on files to be started, and what there is to log.
    pub(super) fn take_output(&mut self, now: Micros, has_durable_log: bool, output: &mut Output) {
        if has_durable_log || mutant!("leftovers-removed-at-once") {
            // Checkpoints without any log would look as if the log had been lost. And until the end of the old log is
            // fixed, it may still name files that look like leftovers. Besides, the log needs scarce disk space first:
            // nothing is served without it.
            self.scheduler.take_ops(now, &mut output.checkpoint);
            self.transfers.take_ops(now, &mut output.checkpoint);
        }
        self.scheduler.take_notices(&mut output.notices);
    }

    /// Whether there is work that can be done now.
    pub(super) fn has_work(&self) -> bool {
        self.scheduler.can_write_now() || self.transfers.is_decoding() || !self.unfinished_tables.is_empty()
    }

    /// Lets one shard try its deferred upkeep again. A turn has room for only one large step.
    #[inline]
    pub(super) fn retry_upkeep(&mut self) {
        if let Some(shard) = self.deferred_upkeep.pop_first() {
            self.unfinished_tables.insert(shard);
        }
    }

    /// When there is work again. A store that drains makes no checkpoints of its own.
    pub(super) fn deadline(&self, now: Micros, draining: bool) -> Option<Micros> {
        if draining {
            return self.transfers.deadline();
        }
        let purge = self.purge.deadline().filter(|at| now < *at);
        Micros::earliest([self.scheduler.deadline(now), purge, self.transfers.deadline()])
    }

    /// Begins a purge of deleted keys, if one is due. `plain_bytes` is the size of all states.
    fn purge_if_due(&mut self, now: Micros, plain_bytes: u64, wal: &mut Wal, replicas: &mut [Replica]) {
        let is_interrupted = std::mem::take(&mut self.has_interrupted_purge);
        if !self.purge.observe(now, plain_bytes) && !is_interrupted {
            return;
        }

        self.scheduler.begin_purge();
        wal.purge();
        for replica in replicas {
            // Every shard takes part, because its entries keep the log of all shards on disk.
            self.scheduler.request_purge(replica.shard, replica.group.applied());

            // A new replica would get the deleted keys from the entries in memory.
            if replica.machine.counting().is_some() {
                replica.group.forget(replica.machine.plain_bytes() as usize);
            }
        }
    }

    /// Requests the checkpoints that a purge still needs, or ends it.
    fn continue_purge(&mut self, wal: &Wal, replicas: &[Replica]) {
        if !self.scheduler.is_purge_waiting() {
            return;
        }

        // The abandoned segments may end with entries that were not applied when the purge began.
        for last in wal.entries_to_release() {
            if position_of(replicas, last.shard).is_some_and(|at| last.index <= replicas[at].group.applied()) {
                self.scheduler.request_purge(last.shard, last.index);
            }
        }

        // On a full disk, the log could take the space of the reserve while that is replaced.
        if !wal.has_abandoned() && !wal.is_disk_full() {
            self.scheduler.finish_purge();
        }
    }

    /// The checkpoint to send to a follower whose log may continue at `from` or later. `None` if a new one is needed,
    /// or would be much smaller.
    pub(super) fn snapshot_of(&self, replica: &Replica, from: Index) -> Option<CheckpointRef> {
        let newest = self.scheduler.kept(replica.shard).newest.filter(|newest| newest.from.index >= from)?;
        let has_deleted_keys = replica.machine.counting().is_some()
            && newest.from.index < replica.group.applied()
            && self.purge.has_shrunk(newest.bytes, replica.machine.plain_bytes() + CHECKPOINT_RESERVE_BYTES_MIN);

        // A large snapshot is better than none.
        (!has_deleted_keys || self.scheduler.is_failing(replica.shard)).then_some(newest)
    }

    /// Begins a checkpoint of the shard that needs one most, if one is due.
    fn begin(&mut self, wal: &Wal, now: Micros, replicas: &[Replica]) {
        let is_time = wal.total_disk_bytes() >= self.next_checkpoint_at_bytes || wal.is_disk_full();
        if !(is_time || self.scheduler.has_requests()) || !self.scheduler.can_begin() {
            return;
        }

        // The scheduler chooses among the replicas that can be saved now.
        let ready = |replica: &&Replica| {
            let readable = replica.is_readable() && !replica.machine.lacks_map();
            let shard = replica.shard;
            // On a full disk the new checkpoint matters more than a snapshot transfer, which may have to start again.
            let is_pinned = self.transfers.pins(now, shard) && !wal.is_disk_full();
            readable && !is_pinned && !self.transfers.is_receiving(shard)
        };
        let candidate = |replica: &Replica| CheckpointCandidate {
            shard: replica.shard,
            applied: replica.group.applied_entry_id().index,
        };
        let candidates = replicas.iter().filter(ready).map(candidate);
        let total_disk_bytes = wal.total_disk_bytes();
        let due = self.scheduler.due(now, total_disk_bytes, wal.is_disk_full(), candidates);
        self.next_checkpoint_at_bytes = due.look_again_at;
        let Some(replica) = due.shard.and_then(|shard| replicas.iter().find(|replica| replica.shard == shard)) else {
            return;
        };

        assert!(replica.machine.is_consistent(), "C3: no checkpoint is made of an inconsistent state");
        let at = replica.group.applied_entry_id();
        let configuration = replica.group.configuration_at(at.index);
        let builder =
            self.scheduler.begin(replica.shard, &replica.machine, replica.range(), configuration, at, total_disk_bytes);
        builder.add_held_keys(&replica.machine);

        // Spreads the other shards' checkpoints over the log growth until this shard is due again.
        let bytes = |replica: &Replica| self.scheduler.estimated_bytes(replica.shard, replica.machine.plain_bytes());
        self.scheduler.set_pace(replicas.iter().map(bytes).sum(), total_disk_bytes);
    }

    /// Reserves disk space for a checkpoint of the largest shard, when the store has grown or lost a replica.
    /// `plain_bytes` is the memory that all replicas would use without compression.
    fn request_reserve(&mut self, plain_bytes: u64, replicas: &[Replica]) {
        if plain_bytes.abs_diff(self.reserve_for_bytes) <= plain_bytes / 16 && !self.has_interrupted_purge {
            return;
        }
        let largest = replicas.iter().map(|replica| replica.machine.plain_bytes()).max().unwrap_or(0);
        self.scheduler.want_reserve(largest);
        self.reserve_for_bytes = plain_bytes;
    }

    /// A child has begun after this split entry. Until it has a checkpoint, a start needs its parent.
    pub(super) fn adopt_child(&mut self, wal: &Wal, shard: ShardId, split: EntryId) {
        self.scheduler.adopt(shard, CheckpointPair::default(), wal.total_disk_bytes(), Vec::new(), split.index.next());
        self.scheduler.request_both(shard);
        self.unfinished_tables.insert(shard);
    }

    /// A follower needs a newer checkpoint than there is.
    pub(super) fn request_now(&mut self, shard: ShardId) {
        self.scheduler.request_now(shard);
        self.next_checkpoint_at_bytes = 0;
    }

    /// A repair needs checkpoints of these shards that release these entries.
    pub(super) fn request_repairs(&mut self, to_release: BTreeMap<ShardId, Index>) {
        self.scheduler.set_repairs(to_release);
        self.next_checkpoint_at_bytes = 0;
    }

    /// Keeps the log read-only while a shard has lost its checkpoints and cannot write another one. The store would not
    /// start again, so whatever it acknowledged would be lost.
    pub(super) fn suspend_log_if_lost(&self, wal: &mut Wal, replicas: &[Replica]) {
        // A replica without a consistent state needs further entries before it can try again.
        let can_retry = |shard| replicas.iter().any(|replica| replica.shard == shard && replica.is_readable());
        let is_lost = self.scheduler.unrecoverable().any(can_retry);
        wal.set_suspended(is_lost.then_some("checkpoints are lost, and new ones cannot be written"));
    }

    /// Appends the record that names a checkpoint whose file is durable.
    fn log_checkpoint(&mut self, wal: &mut Wal) {
        if let Some((shard, kept)) = self.scheduler.to_name() {
            // The checkpoint's last entry has been applied, so it is in the log already (rule C4).
            let at = wal.append(Record::Checkpoint { shard, kept });
            self.scheduler.named(at);
        }
    }

    /// Frees the log and the files that are obsolete once a checkpoint is in force.
    pub(super) fn free_obsolete(&mut self, wal: &mut Wal) {
        self.scheduler.discard_leftovers();
        while let Some((shard, index)) = self.scheduler.next_released(wal.durable()) {
            wal.release(shard, index);
        }
        if let Some(shard) = self.scheduler.log_durable(wal.durable()) {
            wal.release(shard, self.scheduler.kept(shard).released());
            self.next_checkpoint_at_bytes = 0;
        }
    }

    /// A checkpoint on this store's disk is damaged: followers that wait for it get another one.
    pub(super) fn mark_corrupt(&mut self, wal: &mut Wal, shard: ShardId, number: CheckpointNumber) {
        self.scheduler.mark_corrupt(shard, number);
        if wal.poisoned().is_none() {
            self.log_checkpoint(wal);
        }
        self.transfers.unpin(shard);
        self.next_checkpoint_at_bytes = 0;
    }

    /// Does a step of upkeep, scans a page for its highest counts, repacks a page, or frees a few pages of a dropped
    /// table.
    pub(super) fn maintain_tables(
        &mut self,
        replicas: &mut [Replica],
        memory: &mut MemoryUse,
        budget: &mut WorkBudget,
        scanned_keys: &mut u64,
    ) {
        // Shards take turns, so that a long scan does not delay the freeing of memory.
        let mut later = self.unfinished_tables.range((Bound::Excluded(self.last_maintained), Bound::Unbounded));
        let Some(&shard) = later.next().or(self.unfinished_tables.first()) else { return };
        self.last_maintained = shard;
        let Some(position) = position_of(replicas, shard) else {
            self.unfinished_tables.remove(&shard);
            return;
        };

        let replica = &mut replicas[position];
        let mut tables = replica.machine.counting_mut().map(|counting| &mut counting.tables);
        if !tables.as_mut().is_some_and(|tables| tables.run_maintenance_slice(budget.allows_large_step(), scanned_keys))
        {
            self.unfinished_tables.remove(&shard);
            if tables.is_some_and(|tables| tables.needs_upkeep()) {
                self.deferred_upkeep.insert(shard);
            }
        }

        budget.charge(Job::Tables, replica.machine.take_work());
        memory.update(replica);
    }
}

impl Store {
    /// Begins the checkpoint that is due, and refills its rate limit. That is cheap, and needs no budget: the budget
    /// learns only this way that a checkpoint waits.
    pub(super) fn plan_checkpoints(&mut self) {
        let checkpoints = &mut self.checkpoints;
        checkpoints.transfers.give_up_idle(self.now);
        let plain_bytes = self.memory.replica_bytes() + self.memory.saved_bytes();
        checkpoints.request_reserve(plain_bytes, &self.replicas);
        checkpoints.purge_if_due(self.now, plain_bytes, &mut self.wal, &mut self.replicas);
        checkpoints.continue_purge(&self.wal, &self.replicas);
        checkpoints.begin(&self.wal, self.now, &self.replicas);
        checkpoints.scheduler.refill(self.now, self.wal.total_disk_bytes(), self.wal.is_disk_full());
    }

    /// Decodes about a page of the snapshot that arrives, if one does.
    pub(super) fn decode_snapshot(&mut self) {
        if !self.checkpoints.transfers.is_decoding() {
            return;
        }
        if let Some(decoded) = self.checkpoints.transfers.decode_slice(self.now) {
            self.handle_chunk(decoded);
        }
        self.budget.charge(Job::Snapshots, self.config.page_keys_max / 2);
    }

    /// Encodes the next piece of the running checkpoint, if its rate limit allows that.
    pub(super) fn encode_checkpoint(&mut self) {
        let scheduler = &mut self.checkpoints.scheduler;
        if let Some(position) = scheduler.shard_to_write().and_then(|shard| position_of(&self.replicas, shard)) {
            let replica = &mut self.replicas[position];
            let at = replica.group.applied_entry_id();
            self.budget.charge(Job::Checkpoints, scheduler.grow(&mut replica.machine, at));
            self.memory.update(replica);
        }
    }

    /// An operation on a checkpoint's file has finished.
    pub(super) fn checkpoint_file(&mut self, done: FileDone) {
        if Transfers::owns(done.id) {
            if done.result.is_err()
                && let Some(file) = self.checkpoints.transfers.removing()
            {
                self.checkpoints.scheduler.retry_removal(self.now, file);
            }
            let delivered = self.checkpoints.transfers.done(done);
            if let Some(delivered) = delivered
                && self.wal.poisoned().is_none()
            {
                self.handle_chunk(delivered);
            }
            return;
        }

        self.checkpoints.scheduler.done(self.now, done);
        if self.wal.poisoned().is_some() {
            return;
        }
        self.checkpoints.log_checkpoint(&mut self.wal);
        self.checkpoints.free_obsolete(&mut self.wal);
    }

    /// A chunk of a snapshot transfer has been read from a file or written to one.
    fn handle_chunk(&mut self, delivered: ChunkResult) {
        let (ChunkResult::Read { shard, .. } | ChunkResult::Stored { shard, .. }) = delivered;
        let Some(position) = self.position_of(shard) else { return self.checkpoints.transfers.drop_received(shard) };
        if let ChunkResult::Read { bytes: None, checkpoint, .. } = delivered {
            self.checkpoints.mark_corrupt(&mut self.wal, shard, checkpoint.number);
        }

        let group = &mut self.replicas[position].group;
        match delivered {
            ChunkResult::Read { to, checkpoint, offset, bytes, .. } => {
                group.chunk(to, checkpoint, offset, bytes, &mut self.effects);
            }
            ChunkResult::Stored { checkpoint, offset, stored, .. } => {
                group.chunk_stored(checkpoint, offset, stored, &mut self.effects);
            }
        }
        self.handle_effects(position);
        self.checkpoints.transfers.drop_received(shard);
    }

    /// Replaces a replica's state with a checkpoint that has arrived. The record that names it is in the log already,
    /// and its file was durable before that.
    pub(super) fn adopt(&mut self, position: usize, checkpoint: CheckpointId) {
        let replica = &self.replicas[position];
        let shard = replica.shard;
        let Some((reference, loaded)) = self.checkpoints.transfers.take_received(checkpoint) else {
            return self.wal.poison(format!("shard {shard}: the log names a checkpoint that was not received"));
        };

        self.redirect_reads(position);
        let replica = &mut self.replicas[position];
        // The checkpoint does not say which proposals it includes.
        replica.give_up_parts(&mut self.output.replies);

        let machine = StateMachine::of_checkpoint(loaded.state, reference.to.index);
        self.memory.free_later(std::mem::replace(&mut replica.machine, machine));
        if replica.machine.contradicts(&self.config.founding_map) {
            return self.wal.poison(OpenError::FoundingMapMismatch.to_string());
        }
        replica.checks.is_quarantined |= replica.has_diverged(replica.group.replica());
        replica.review_suspicion(&self.cluster);
        // The scans read the state that is gone.
        replica.scans = Scans::default();
        self.memory.update(replica);

        self.checkpoints.scheduler.install(shard, reference, self.wal.appended(), self.wal.total_disk_bytes());
        self.output.events.push(ReplicaEvent::CaughtUpByCheckpoint { shard, from: reference.from.index });
    }

    /// What a checkpoint of this shard must match, and the settings of its counters.
    pub(super) fn wanted(&self, shard: ShardId) -> LoadOptions {
        wanted(&self.config, self.memory.pool(), shard, self.cluster.map().range_of(shard).unwrap_or_default())
    }
}
