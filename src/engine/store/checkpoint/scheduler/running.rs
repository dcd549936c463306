//! The checkpoint that is being written: from its beginning, within the rate limit, until it is valid or given up.

use super::{CheckpointNotice, CheckpointPhase, CheckpointScheduler, RunningCheckpoint};
use crate::store::checkpoint::builder::CheckpointBuilder;
use crate::store::checkpoint::envelope::Preamble;
use crate::store::checkpoint::rate_limit::Urgency;
use crate::store::machine::StateMachine;
use dkc_mutant::mutant;
use dkc_raft::configuration::Configuration;
use dkc_types::ids::{EntryId, HashRange, Index, Lsn, Micros, ShardId};
use dkc_types::limits::{CHECKPOINT_RETRY_MICROS_MAX, CHECKPOINT_RETRY_MICROS_MIN};
use dkc_wal::{CheckpointFile, CheckpointPair};

/// When this many bytes of a checkpoint wait to be written, no further pages are added.
const CHECKPOINT_PENDING_BYTES: usize = 1 << 20;
/// A checkpoint should be complete this fraction of the log growth before the next one is due.
const CHECKPOINT_SLACK_DIVISOR: u64 = 8;

impl CheckpointScheduler {
    /// Begins a checkpoint of a shard whose state is as of entry `at`. `total_disk_bytes` is the log's total size now.
    pub(crate) fn begin(
        &mut self,
        shard: ShardId,
        machine: &StateMachine,
        range: HashRange,
        configuration: (Index, &Configuration),
        at: EntryId,
        total_disk_bytes: u64,
    ) -> &mut CheckpointBuilder {
        self.last_was_urgent = self.urgent.contains(&shard);
        let file = CheckpointFile { shard, number: self.number() };
        let preamble = Preamble { store: self.store, file };
        let builder = CheckpointBuilder::begin(&preamble, machine, range, configuration, at);
        // A small checkpoint leaves the reserve to large ones, unless the last attempt failed.
        let from_reserve = self.failing.contains_key(&shard) || machine.plain_bytes() >= self.reserve.bytes / 4;
        let running = self.running.insert(RunningCheckpoint {
            file,
            builder,
            begun_at: total_disk_bytes,
            plain_bytes: machine.plain_bytes(),
            phase: CheckpointPhase::Create { from_reserve },
            reserved: 0,
        });
        &mut running.builder
    }

    /// Sets the pace of the running checkpoint. `bytes` is the sum over the checkpoints of all shards. They are spread
    /// over the log growth between two checkpoints of this shard.
    pub fn set_pace(&mut self, bytes: u64, total_disk_bytes: u64) {
        if self.running.is_none() {
            return;
        }
        let over = self.log_growth_between(bytes);
        self.rate_limit.set_pace(bytes, total_disk_bytes, over - over / CHECKPOINT_SLACK_DIVISOR);
    }

    /// Gives the rate limit its tokens for the time and the growth of the log since the last call.
    pub fn refill(&mut self, now: Micros, total_disk_bytes: u64, disk_is_full: bool) {
        let is_awaited = !self.urgent.is_empty() || !self.repairs.is_empty() || self.has_children();
        let urgency = match (disk_is_full, is_awaited) {
            (true, _) => Urgency::DiskFull,
            (false, true) => Urgency::Awaited,
            (false, false) => Urgency::Routine,
        };
        self.rate_limit.refill(now, total_disk_bytes, urgency);
    }

    /// The shard whose checkpoint may write another piece now, if any.
    #[must_use]
    pub fn shard_to_write(&self) -> Option<ShardId> {
        let running = self.running.as_ref()?;
        (self.can_write() && self.rate_limit.has_tokens()).then_some(running.file.shard)
    }

    pub(super) fn can_write(&self) -> bool {
        self.running.as_ref().is_some_and(|running| {
            let phase = matches!(running.phase, CheckpointPhase::Create { .. } | CheckpointPhase::Build);
            phase && !running.builder.is_whole() && running.builder.pending_bytes() < CHECKPOINT_PENDING_BYTES
        })
    }

    /// Encodes the next piece of the running checkpoint, from its shard's state as of entry `at`. Encodes one more for
    /// each page that the table has gained since the last call, up to a bound. Returns the work.
    pub(crate) fn grow(&mut self, machine: &mut StateMachine, at: EntryId) -> usize {
        let Some(running) = &mut self.running else { return 0 };
        let work = running.builder.advance(machine, at, |bytes| {
            self.rate_limit.spend(bytes);
            self.rate_limit.has_tokens()
        });
        if running.builder.is_whole() && !running.builder.is_in_proportion() {
            let why = "the table grew too much while the checkpoint was written".to_string();
            self.abandon(self.rate_limit.at(), why, self.op.is_some());
        }
        work
    }

    /// Whether the running checkpoint has work that the rate limit allows now.
    #[must_use]
    pub fn can_write_now(&self) -> bool {
        self.can_write() && self.rate_limit.has_tokens()
    }

    /// A file operation of the running checkpoint has succeeded. Moves it to its next phase.
    pub(super) fn advance(&mut self) {
        let Some(running) = &mut self.running else { return };
        running.phase = match running.phase {
            CheckpointPhase::Create { .. } | CheckpointPhase::Build
                if running.builder.is_whole() && running.builder.pending_bytes() == 0 =>
            {
                if mutant!("checkpoint-not-synced") { CheckpointPhase::SyncDirectory } else { CheckpointPhase::Sync }
            }
            CheckpointPhase::Create { .. } | CheckpointPhase::Build => CheckpointPhase::Build,
            CheckpointPhase::Sync => CheckpointPhase::SyncDirectory,
            CheckpointPhase::SyncDirectory => CheckpointPhase::Name,
            named @ (CheckpointPhase::Name | CheckpointPhase::Naming(_)) => named,
        };
    }

    /// Gives up the running checkpoint. Its shard is retried with exponential backoff.
    pub(super) fn abandon(&mut self, now: Micros, why: String, has_open_write: bool) {
        let Some(running) = self.running.take() else { return };
        let shard = running.file.shard;
        // On a full disk, the log could take the space of a removed file before it is reserved again.
        self.obsolete.push_back((running.file, running.reusable_bytes(has_open_write)));

        let failures = self.failing.entry(shard).or_default();
        let wait = CHECKPOINT_RETRY_MICROS_MIN << failures.count.min(16);
        failures.retry_at = now.plus(wait.min(CHECKPOINT_RETRY_MICROS_MAX));
        failures.count = failures.count.saturating_add(1);
        failures.begun_at = running.begun_at;

        if failures.count == 1 {
            self.notices.push(CheckpointNotice::Failed { shard, why: why.clone() });
        }
        self.failed += 1;
        self.last_failure = why;
    }

    /// Once a checkpoint's file is durable: the shard and the references that the log has to name. After appending that
    /// record, call [`CheckpointScheduler::named`].
    pub fn to_name(&self) -> Option<(ShardId, CheckpointPair)> {
        let running = self.running.as_ref().filter(|running| running.phase == CheckpointPhase::Name)?;
        let shard = running.file.shard;
        Some((shard, CheckpointPair { newest: Some(running.builder.reference()), older: self.kept(shard).newest }))
    }

    /// The record that names the running checkpoint was appended, and ends at this LSN.
    pub fn named(&mut self, at: Lsn) {
        if let Some(running) = &mut self.running {
            running.phase = CheckpointPhase::Naming(at);
        }
    }

    /// The log is durable up to this LSN. Returns the shard whose new checkpoint has become valid by that.
    pub fn log_durable(&mut self, durable: Lsn) -> Option<ShardId> {
        let installed =
            self.running.take_if(|running| matches!(running.phase, CheckpointPhase::Naming(at) if at <= durable))?;
        let shard = installed.file.shard;
        let reference = installed.builder.reference();
        self.urgent.remove(&shard);

        // The log now names the new checkpoint and the one before. The files of all others can be freed.
        let own = self.shards.entry(shard).or_default();
        let file = |number| CheckpointFile { shard, number };
        self.obsolete.extend(own.kept.older.map(|older| (file(older.number), older.bytes)));
        self.obsolete.extend(own.unreadable.drain(..).map(|file| (file, 0)));
        own.kept = CheckpointPair { newest: Some(reference), older: own.kept.newest };
        own.newest_at = installed.begun_at;
        own.newest_plain_bytes = installed.plain_bytes;
        own.is_log_cut |= own.kept.released() > Index(0);

        // End the requests that are now fulfilled.
        if own.kept.older.is_some() {
            self.children.remove(&shard);
        }
        if self.purges.get(&shard).is_some_and(|last| *last <= own.kept.released()) {
            self.purges.remove(&shard);
        }

        self.completed += 1;
        self.failing.remove(&shard);
        self.notices.push(CheckpointNotice::Completed { shard, reference, images: installed.builder.images() });
        Some(shard)
    }

    /// The shard was split. Its valid checkpoints stay, and one under way is given up, unless the log names it already.
    pub fn cancel(&mut self, shard: ShardId) {
        let is_unnamed = |phase| !matches!(phase, CheckpointPhase::Name | CheckpointPhase::Naming(_));
        if let Some(running) = self.running.take_if(|running| running.file.shard == shard && is_unnamed(running.phase))
        {
            self.obsolete.push_back((running.file, running.reusable_bytes(self.op.is_some())));
        }
        self.drop_requests(shard);
    }

    /// Whether the last checkpoint of a shard has failed.
    pub(crate) fn is_failing(&self, shard: ShardId) -> bool {
        self.failing.contains_key(&shard)
    }
}
