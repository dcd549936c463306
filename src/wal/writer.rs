//! The writer: one stream per store, one write in flight, and group commit of everything that is appended meanwhile.
//!
//! The store's shards append records in any order and get their LSN at once. When no write is in flight, all pending
//! records (up to a limit) leave as one write with one fsync: group commit over all shards, without a timer. When the
//! runtime reports that both succeeded, the durable position moves to the end of that write. There is no other notion
//! of durability.
//!
//! Segments are prepared ahead of use, in steps that the runtime performs one after another: write zeros, sync the
//! file, rename it to its final name, sync the directory. Only then may a segment be used, and its first write is its
//! header, which is durable before any record follows. A failed write or sync poisons the log for good: the store
//! stops, and nothing is retried on the same file.
//!
//! A recycled file needs only a few of those zeros (`recycler`).
//!
//! A full disk is only noticed while a segment is being prepared. The last prepared segment is kept as a reserve:
//! [`Wal::accepts`] returns false before increments would use it.
//!
//! If a spare segment cannot be created or removed for another reason, the directory may be gone, and with it the file
//! that is being written. The log is then *read-only*: it starts no write, so nothing more is acknowledged. The process
//! goes on, because its memory may have the last copy. The log tries again with a new file, and continues when that
//! succeeds.

mod abandon;
mod merge;
mod recycler;

use std::collections::{BTreeMap, VecDeque};

use super::disk_op::{AlignedBuffer, DiskAction, DiskOp, DiskOpId};
use super::record::{Chain, RECORD_HEADER_BYTES, Record, RecordHeader, RecordKind};
use super::recovery::Recovered;
use super::sector::{disk_bytes, spread, stream_capacity};
use super::segment::{GroupState, SegmentEnd, SegmentHeader};
use super::{WalConfig, WalIdentity};
use crate::{CheckpointPair, DiskDone, DiskError};
use dkc_mutant::mutant;
use dkc_types::ids::{EntryId, FormatLevel, Index, Lsn, Micros, ReplicaId, SegmentEpoch, ShardId, Term};
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_PREPARE_RETRY_MICROS, WAL_SEGMENTS_AHEAD};
use recycler::Recycler;

/// Stream bytes of the `WriteStart` record that begins every write.
pub(super) const WRITE_START_BYTES: usize = RECORD_HEADER_BYTES + 8;

/// The part of a store's log that is written to.
#[derive(Debug)]
pub struct Wal {
    identity: WalIdentity,
    config: WalConfig,
    /// Records that were appended and are not part of a write yet.
    pending: VecDeque<Record>,
    pending_bytes: usize,
    appended: Lsn,
    durable: Lsn,
    /// Position of the stream at the end of the last write that was submitted.
    submitted: Lsn,
    /// State of every group at `submitted`.
    groups: BTreeMap<ShardId, GroupState>,
    current: Option<CurrentSegment>,
    /// Where the log ends if there is no `current` segment.
    previous: SegmentEnd,
    /// Published segments that hold records that are still needed, oldest first, the current one last.
    segments: VecDeque<UsedSegment>,
    /// How many segments have been freed since the start.
    freed_count: u64,
    recycler: Recycler,
    /// No program below this format level will read the log.
    level: FormatLevel,
    /// The newest segment that has to leave the log because of damage or a purge (`abandon.rs`).
    abandoned: Option<SegmentEpoch>,
    /// Spare segments up to this epoch may hold deleted keys, so each is abandoned as soon as it begins.
    purge_through: Option<SegmentEpoch>,
    /// For each group, the index up to which its entries are no longer needed.
    released: BTreeMap<ShardId, Index>,
    prepared: VecDeque<SegmentEpoch>,
    next_epoch: SegmentEpoch,
    preparation: Preparation,
    /// Whether the disk was full at the last attempt to prepare a segment.
    disk_full: bool,
    /// Why the last attempt to prepare or remove a segment has failed, unless that was for lack of room.
    directory_fault: Option<String>,
    /// Why the store has made the log read-only.
    suspended: Option<&'static str>,
    write: Option<WriteUnderWay>,
    /// Whether a segment header that this process wrote is durable.
    has_durable_segment: bool,
    /// Operations that the runtime has not taken yet.
    pending_ops: Vec<DiskOp>,
    next_op: u64,
    poisoned: Option<String>,
    spare_buffer: Option<AlignedBuffer>,
    stream: Vec<u8>,
}

#[derive(Debug)]
struct CurrentSegment {
    epoch: SegmentEpoch,
    /// Offset of the next write.
    offset: u64,
    chain: u32,
}

/// A segment that holds records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedSegment {
    /// Its epoch.
    pub epoch: SegmentEpoch,
    /// Position just past its last record so far.
    pub end: Lsn,
    /// The last entry of each group in this segment or before it. Empty until the segment is full.
    pub last: Vec<LastEntry>,
}

/// The last entry of a group's replica at some position of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastEntry {
    /// The group.
    pub shard: ShardId,
    /// The replica, as in [`GroupState::replica`].
    pub replica: ReplicaId,
    /// The entry.
    pub index: Index,
}

impl UsedSegment {
    /// A segment at whose end the groups have these states.
    pub(super) fn ending(epoch: SegmentEpoch, end: Lsn, groups: &BTreeMap<ShardId, GroupState>) -> UsedSegment {
        let last = |(&shard, group): (&ShardId, &GroupState)| LastEntry {
            shard,
            replica: group.replica,
            index: group.last_index,
        };
        UsedSegment { epoch, end, last: groups.iter().map(last).collect() }
    }
}

#[derive(Debug)]
struct WriteUnderWay {
    op: DiskOpId,
    /// What is durable once it has completed.
    end: Lsn,
    /// Set if the write is a segment's header: once it is durable, segments below this epoch are no longer needed.
    frees_below: Option<SegmentEpoch>,
}

/// What the one operation that prepares or removes segments is doing.
#[derive(Debug, PartialEq, Eq)]
enum Preparation {
    Idle,
    Step {
        op: DiskOpId,
        epoch: SegmentEpoch,
        step: PrepareStep,
    },
    Removing {
        op: DiskOpId,
        epoch: SegmentEpoch,
    },
    /// Waiting after a failure.
    Waiting {
        until: Micros,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PrepareStep {
    Zero { recycle: Option<SegmentEpoch> },
    SyncFile,
    Publish,
    SyncDir,
    Discard,
}

impl std::fmt::Display for PrepareStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            PrepareStep::Zero { .. } => "cannot zero-fill the file",
            PrepareStep::SyncFile => "cannot sync the file",
            PrepareStep::Publish => "cannot rename the file",
            PrepareStep::SyncDir => "cannot sync the log's directory",
            PrepareStep::Discard => "cannot remove the file",
        })
    }
}

impl Wal {
    /// A log that continues in a new segment after the last record that recovery found.
    #[must_use]
    pub fn new(identity: WalIdentity, config: WalConfig, recovered: &Recovered) -> Wal {
        config.check();

        Wal {
            identity,
            config,
            pending: VecDeque::new(),
            pending_bytes: 0,
            appended: recovered.lsn,
            durable: recovered.lsn,
            submitted: recovered.lsn,
            groups: recovered.groups.clone(),
            current: None,
            previous: recovered.end,
            segments: recovered.segments.iter().cloned().collect(),
            freed_count: 0,
            recycler: Recycler::new(identity.store, config),
            level: FormatLevel::FIRST,
            abandoned: None,
            purge_through: None,
            released: recovered.groups.iter().map(|(&shard, group)| (shard, group.released())).collect(),
            prepared: VecDeque::new(),
            next_epoch: recovered.end.epoch.next(),
            preparation: Preparation::Idle,
            disk_full: false,
            directory_fault: None,
            suspended: None,
            write: None,
            has_durable_segment: false,
            pending_ops: Vec::new(),
            next_op: 0,
            poisoned: None,
            spare_buffer: None,
            stream: Vec::new(),
        }
    }

    /// Lets the log use the formats of a level. The node must have saved durably that no older program may start.
    pub fn set_level(&mut self, level: FormatLevel) {
        self.level = level;
    }

    /// Removes most of the files that wait for reuse, because a store on this disk lacks space.
    pub fn shrink_pool(&mut self, now: Micros) {
        self.recycler.shrink(now);
    }

    /// Appends a record. It is durable once [`Wal::durable`] has reached the returned position.
    pub fn append(&mut self, record: Record) -> Lsn {
        if let Record::ReplicaAdded { shard, .. } | Record::ReplicaRemoved { shard, .. } = record {
            // The released index belonged to the previous replica's entries.
            self.released.remove(&shard);
        }

        // The position is known before the write, so callers can wait for it. `take_ops` starts that write.
        let bytes = record.stream_bytes();
        assert!(bytes <= self.record_bytes_max(), "a record fits in one write");
        self.pending_bytes += bytes;
        self.appended = Lsn(self.appended.0 + bytes as u64);
        self.pending.push_back(record);
        self.appended
    }

    /// All records up to here survive a crash.
    #[must_use]
    pub fn durable(&self) -> Lsn {
        self.durable
    }

    /// Position just past the last record appended.
    #[must_use]
    pub fn appended(&self) -> Lsn {
        self.appended
    }

    /// Length of a record, header included, at most.
    #[must_use]
    pub fn record_bytes_max(&self) -> usize {
        stream_capacity(self.config.write_bytes_max) - WRITE_START_BYTES
    }

    /// Backpressure: whether records of `bytes` more can be appended without using the reserve. What must be logged
    /// even on a full disk (terms, votes, no-ops) is appended without asking.
    #[must_use]
    pub fn accepts(&self, bytes: usize) -> bool {
        let segment = self.config.segment_bytes - self.header_bytes() as u64;
        let reserved = usize::from(!mutant!("reserve-given-away"));
        let reachable = self.prepared.len().saturating_sub(reserved) as u64 * segment;
        let current = self.current.as_ref().map_or(0, |current| self.config.segment_bytes - current.offset);

        // Stamps cost 1/127. The first record and the padding of a write cost less than two blocks for each half-full
        // write. The end of a segment stays empty if the next write does not fit.
        let stream = (self.pending_bytes + bytes) as u64;
        let writes = stream / (self.config.write_bytes_max as u64 / 2) + 1;
        let needed =
            stream + stream / 64 + writes * 2 * WAL_BLOCK_BYTES as u64 + 2 * self.config.write_bytes_max as u64;
        self.poisoned.is_none() && self.read_only().is_none() && needed <= current + reachable
    }

    /// Whether a segment of this process is durable, with its header. The header fixes the end of the log before it.
    /// Until then, a write of a dead process may still reach the disk after the last record that recovery found.
    #[must_use]
    pub fn has_durable_segment(&self) -> bool {
        self.has_durable_segment || mutant!("header-not-awaited")
    }

    /// Whether the disk was full at the last attempt to prepare a segment.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.disk_full
    }

    /// Whether records that the log does not accept now only have to wait for the next segment.
    #[must_use]
    pub fn can_grow(&self) -> bool {
        !self.disk_full && self.read_only().is_none()
    }

    /// Why the log starts no write, if it is read-only. Records that are appended meanwhile wait.
    #[must_use]
    pub fn read_only(&self) -> Option<&str> {
        self.directory_fault.as_deref().or(self.suspended)
    }

    /// Makes the log read-only for a reason outside of it. `None` ends that.
    pub fn set_suspended(&mut self, why: Option<&'static str>) {
        self.suspended = why;
    }

    /// Why the log is poisoned, if it is. A poisoned log never writes again.
    #[must_use]
    pub fn poisoned(&self) -> Option<&str> {
        self.poisoned.as_deref()
    }

    /// Poisons the log, for a reason outside of it.
    pub fn poison(&mut self, why: String) {
        self.poisoned.get_or_insert(why);
    }

    /// Whether everything appended is durable.
    #[must_use]
    pub fn is_all_durable(&self) -> bool {
        self.durable == self.appended
    }

    /// Whether a write is under way. What is appended now has to wait for the next one.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.write.is_some()
    }

    /// Epoch of the segment being written; before the first write, that of the last segment that recovery found, or 0.
    #[must_use]
    pub fn segment(&self) -> SegmentEpoch {
        self.current.as_ref().map_or(self.previous.epoch, |current| current.epoch)
    }

    /// Number of segment files, including prepared and freed ones.
    #[must_use]
    pub fn segment_files(&self) -> usize {
        self.segments.len() + self.prepared.len() + self.recycler.pooled_files() + self.recycler.to_remove.len()
    }

    /// Bytes of a segment file.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.config.segment_bytes
    }

    /// `take_ops` must be called again at this time at the latest.
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        match self.preparation {
            Preparation::Waiting { until } => Some(until),
            _ => None,
        }
    }

    /// Log compaction: entries of a group up to an index are no longer needed. A segment is freed when it holds no
    /// other entries and the header of a later segment is durable, which repeats the terms, votes and checkpoints that
    /// it contained.
    pub fn release(&mut self, shard: ShardId, up_to: Index) {
        let released = self.released.entry(shard).or_default();
        *released = up_to.max(*released);
        if let Some(group) = self.groups.get_mut(&shard) {
            group.first_index = group.first_index.max(up_to.next());
        }
    }

    /// Total disk space that the log has used since the oldest segment that this process found, in bytes. Freed
    /// segments, padding and headers count.
    #[must_use]
    pub fn total_disk_bytes(&self) -> u64 {
        let unused = self.current.as_ref().map_or(0, |current| self.config.segment_bytes - current.offset);
        self.total_disk_bytes_at(self.segments.len()) - unused
    }

    /// The same total at the end of the oldest `count` segments that still exist.
    fn total_disk_bytes_at(&self, count: usize) -> u64 {
        (self.freed_count + count as u64) * self.config.segment_bytes
    }

    /// The part of [`Wal::total_disk_bytes`] that lies before a group's first entry after `index`. It is rounded down
    /// to whole segments.
    #[must_use]
    pub fn total_disk_bytes_before(&self, shard: ShardId, index: Index) -> u64 {
        let is_later = |last: &LastEntry| last.shard == shard && last.index > index && self.lives(last);
        // What the current segment ends with is not recorded yet. It counts as holding a later entry.
        let holds_none = |segment: &&UsedSegment| !segment.last.is_empty() && !segment.last.iter().any(is_later);
        self.total_disk_bytes_at(self.segments.iter().take_while(holds_none).count())
    }

    /// Index of a group's first entry that the log has to keep; 0 before the first one.
    #[must_use]
    pub fn first_index(&self, shard: ShardId) -> Index {
        self.groups.get(&shard).map_or(Index(0), |group| group.first_index)
    }

    /// Whether this is the group's current replica, and it was not removed.
    fn lives(&self, last: &LastEntry) -> bool {
        self.groups.get(&last.shard).is_some_and(|group| group.replica == last.replica && !group.has_ended)
    }

    /// Whether a segment holds entries that are still needed, or that are to be kept anyway.
    fn is_needed(&self, segment: &UsedSegment) -> bool {
        self.config.keeps_all || segment.last.iter().any(|last| self.is_entry_needed(last))
    }

    fn is_entry_needed(&self, last: &LastEntry) -> bool {
        last.index > self.released.get(&last.shard).copied().unwrap_or_default() && self.lives(last)
    }

    /// A group's checkpoints, as the log's last record or header names them.
    #[must_use]
    pub fn kept(&self, shard: ShardId) -> CheckpointPair {
        self.groups.get(&shard).map_or(CheckpointPair::default(), |group| group.kept)
    }

    /// Reports the completion of an operation. The operation must be in flight; anything else is a bug in the runtime.
    pub fn done(&mut self, now: Micros, done: DiskDone) {
        if let Some(buffer) = done.buffer {
            self.spare_buffer = Some(buffer);
        }
        if self.poisoned.is_some() {
            return;
        }
        match self.write.take_if(|write| write.op == done.id) {
            Some(write) => self.write_done(now, &write, done.result),
            None => self.preparation_done(now, done.id, done.result),
        }
    }

    fn write_done(&mut self, now: Micros, write: &WriteUnderWay, result: Result<(), DiskError>) {
        // After a failed write or sync, nobody knows what the disk holds. A retry could succeed without the data.
        if let Err(error) = result
            && !mutant!("failed-writes-ignored")
        {
            self.poisoned = Some(format!("a log write to segment {} failed: {error}", self.segment()));
            return;
        }

        self.durable = write.end;

        // A durable header names the oldest segment that recovery needs. Only now may older files be reused or removed.
        if let Some(oldest) = write.frees_below {
            self.has_durable_segment = true;
            while let Some(segment) = self.segments.pop_front_if(|segment| segment.epoch < oldest) {
                self.freed_count += 1;
                self.recycler.free(segment.epoch, Some(segment.epoch) <= self.abandoned);
            }
            self.recycler.trim(now, self.segments.len());

            // Older files may still wait for recycling. In a quiet log they would keep their deleted keys.
            if let Some(abandoned) = self.abandoned.take_if(|abandoned| *abandoned < oldest) {
                self.recycler.remove_before(abandoned);
            }
        }
    }

    /// Continues after an operation on a spare segment. A preparation has the steps `Zero`, `SyncFile`, `Publish` (the
    /// rename) and `SyncDir`. After a failure, `Discard` removes the unfinished file, and the log tries again later,
    /// unless `preparation_failed` poisons it.
    fn preparation_done(&mut self, now: Micros, id: DiskOpId, result: Result<(), DiskError>) {
        let (epoch, step) = match self.preparation {
            Preparation::Step { op, epoch, step } if op == id => (epoch, step),
            Preparation::Removing { op, epoch } if op == id => return self.removal_done(now, epoch, result),
            _ => unreachable!("the end of an operation that is not under way"),
        };

        // If it was the rename that failed, a recycled file still has its old name.
        if let (PrepareStep::Zero { recycle }, Err(_)) = (step, &result) {
            self.recycler.to_remove.extend(recycle);
        }

        match (step, result) {
            (PrepareStep::Discard, _) => {
                self.preparation = Preparation::Waiting { until: now.plus(WAL_PREPARE_RETRY_MICROS) };
            }

            // The file was never used, so it can be removed. The disk may have room later.
            (
                PrepareStep::Zero { .. } | PrepareStep::SyncFile | PrepareStep::Publish,
                Err(error @ (DiskError::Full | DiskError::TooManyFiles)),
            ) => {
                self.disk_full = true;
                // The directory works again, and only writes can free space.
                self.directory_fault.take_if(|_| error == DiskError::Full);
                self.prepare(epoch, PrepareStep::Discard, DiskAction::Discard { epoch });
            }
            (_, Err(error)) => self.preparation_failed(epoch, step, &error),

            // Each step that has succeeded starts the next one.
            (PrepareStep::Zero { .. }, Ok(())) => {
                self.prepare(epoch, PrepareStep::SyncFile, DiskAction::SyncFile { epoch });
            }
            (PrepareStep::SyncFile, Ok(())) => self.prepare(epoch, PrepareStep::Publish, DiskAction::Publish { epoch }),
            (PrepareStep::Publish, Ok(())) => {
                self.next_epoch = epoch.next();
                self.prepare(epoch, PrepareStep::SyncDir, DiskAction::SyncDir);
            }
            (PrepareStep::SyncDir, Ok(())) => {
                self.prepared.push_back(epoch);
                self.preparation = Preparation::Idle;
                self.disk_full = false;
                self.directory_fault = None;
            }
        }
    }

    fn preparation_failed(&mut self, epoch: SegmentEpoch, step: PrepareStep, error: &DiskError) {
        let why = format!("preparing segment {epoch} failed: {step}: {error}");
        // A second sync of the directory could succeed without writing anything. And a store that has not started has
        // nothing to save.
        if step == PrepareStep::SyncDir || !self.has_durable_segment {
            return self.poison(why);
        }
        self.directory_fault = Some(why);
        self.prepare(epoch, PrepareStep::Discard, DiskAction::Discard { epoch });
    }

    fn removal_done(&mut self, now: Micros, epoch: SegmentEpoch, result: Result<(), DiskError>) {
        if let Err(error) = result {
            self.directory_fault = Some(format!("removing segment {epoch} failed: {error}"));
            self.recycler.to_remove.push_front(epoch);
            self.preparation = Preparation::Waiting { until: now.plus(WAL_PREPARE_RETRY_MICROS) };
            return;
        }
        self.preparation = Preparation::Idle;
        // A removal succeeds even if the directory is gone. So it does not make up for a failed preparation.
        if self.prepared.len() == WAL_SEGMENTS_AHEAD {
            self.directory_fault = None;
        }
    }

    fn prepare(&mut self, epoch: SegmentEpoch, step: PrepareStep, action: DiskAction) {
        let op = self.push_op(action);
        self.preparation = Preparation::Step { op, epoch, step };
    }

    fn push_op(&mut self, action: DiskAction) -> DiskOpId {
        self.next_op += 1;
        let id = DiskOpId(self.next_op);
        self.pending_ops.push(DiskOp { id, action });
        id
    }

    /// Starts everything that can start now, and appends the operations to `out`.
    pub fn take_ops(&mut self, now: Micros, out: &mut Vec<DiskOp>) {
        if self.poisoned.is_none() {
            self.start_preparation(now);
            if self.write.is_none() && (self.read_only().is_none() || mutant!("read-only-logs-write")) {
                self.start_write();
            }
        }
        out.append(&mut self.pending_ops);
    }

    fn start_preparation(&mut self, now: Micros) {
        match self.preparation {
            Preparation::Idle => {}
            Preparation::Waiting { until } if until <= now => {}
            _ => return,
        }

        // On a full disk, first remove old segments, then prepare new ones.
        let makes_room = self.disk_full && self.recycler.pooled_files() == 0 && !self.recycler.to_remove.is_empty();
        if self.prepared.len() < WAL_SEGMENTS_AHEAD && !makes_room {
            // During a purge, stale sectors would carry deleted keys into the new segment.
            let may_keep =
                (self.level >= FormatLevel::LOG_REUSE || mutant!("reuse-before-level")) && self.abandoned.is_none();
            let epoch = self.next_epoch;
            let recycle = self.recycler.take_for(epoch, may_keep);
            self.prepare(
                epoch,
                PrepareStep::Zero { recycle: recycle.as_ref().map(|file| file.epoch) },
                DiskAction::Zero { epoch, recycle, bytes: self.config.segment_bytes },
            );
        } else if let Some(epoch) = self.recycler.to_remove.pop_front() {
            let op = self.push_op(DiskAction::Remove { epoch });
            self.preparation = Preparation::Removing { op, epoch };
        }
    }

    fn start_write(&mut self) {
        let leaves_abandoned = self.abandoned.is_some() && self.must_rotate_past_abandoned();
        let fits = |current: &CurrentSegment, record: &Record| {
            let bytes = disk_bytes(WRITE_START_BYTES + record.stream_bytes()) as u64;
            current.offset + bytes <= self.config.segment_bytes
        };
        match (&self.current, self.pending.front()) {
            (Some(_), None) if !leaves_abandoned && !self.must_rotate() => {}
            (Some(current), Some(record)) if !leaves_abandoned && fits(current, record) => self.write_records(),
            // The segment is full, or there is none yet. The first write of the next one holds nothing but its header.
            _ => {
                if let Some(epoch) = self.prepared.pop_front() {
                    self.write_header(epoch);
                }
            }
        }
    }

    /// The oldest full segment that holds entries that are still needed.
    fn oldest_needed(&self) -> Option<SegmentEpoch> {
        let released = self.abandoned_and_released();
        let mut kept = self.segments.iter().filter(|segment| Some(segment.epoch) > released);
        kept.find(|segment| self.is_needed(segment)).map(|segment| segment.epoch)
    }

    /// Whether to open the next segment although the current one is not full. That frees old segments on a full disk,
    /// where the log may accept no more records and so would never fill the current one.
    fn must_rotate(&self) -> bool {
        if !self.is_disk_full() || !self.pending.is_empty() {
            return false;
        }
        match (self.segments.front(), self.segments.len()) {
            (None, _) => false,
            // Its last entries are only recorded once it is full. While it has room, there is no need to rotate.
            (Some(only), 1) => {
                let ending = UsedSegment::ending(only.epoch, only.end, &self.groups);
                !self.accepts(self.record_bytes_max()) && !self.is_needed(&ending)
            }
            (Some(oldest), _) => !self.is_needed(oldest),
        }
    }

    fn header_bytes(&self) -> usize {
        let payload = SegmentHeader::payload_bytes(self.groups.len());
        disk_bytes(WRITE_START_BYTES + RECORD_HEADER_BYTES + payload)
    }

    /// Ends the current segment, and begins the prepared segment `epoch` with a write of its header.
    fn write_header(&mut self, epoch: SegmentEpoch) {
        // The header names the end of the segment before, so that recovery can tell a complete segment from a cut one.
        let previous = self.current.take().map_or(self.previous, |CurrentSegment { epoch, offset, chain }| {
            self.recycler.note_end(epoch, offset);
            SegmentEnd { epoch, offset, chain }
        });
        if let Some(full) = self.segments.back_mut() {
            *full = UsedSegment::ending(full.epoch, full.end, &self.groups);
        }

        // The header repeats the state of each group, so that older segments can be freed.
        let oldest = self.oldest_needed().unwrap_or(epoch);
        let header = SegmentHeader {
            cluster: self.identity.cluster,
            node: self.identity.node,
            segment_bytes: self.config.segment_bytes,
            write_bytes_max: self.config.write_bytes_max as u64,
            previous,
            reuse_distance: self.recycler.begin_segment(epoch),
            oldest,
            start: self.submitted,
            groups: self.groups.iter().map(in_header).collect(),
        };
        let payload = header.encode();

        // The checksum chain restarts in each segment, so that headers can be read before the segments that they
        // follow. The header names the end of the chain that it continues.
        let mut chain = Chain { store: self.identity.store, epoch, crc: 0 };
        self.stream.clear();
        seal_write_start(&mut chain, &mut self.stream, self.submitted, RECORD_HEADER_BYTES + payload.len());
        chain.seal(&mut self.stream, &own_header(RecordKind::SegmentStart, self.submitted), &payload);

        self.current = Some(CurrentSegment { epoch, offset: 0, chain: chain.crc });
        self.segments.push_back(UsedSegment { epoch, end: self.submitted, last: Vec::new() });
        self.submit_write(Some(oldest));

        // Only now: before a segment is part of the log, it has no entries to release. So abandoning it earlier would
        // free all segments before it, needed or not.
        if Some(epoch) <= self.purge_through {
            self.abandon(epoch);
        }
    }

    /// Starts a write of pending records to the current segment.
    fn write_records(&mut self) {
        let current = self.current.as_mut().expect("records are written into a current segment");

        // Group commit: take all pending records that fit into one write, and into the segment.
        let left = (self.config.segment_bytes - current.offset) as usize;
        let capacity = stream_capacity(left.min(self.config.write_bytes_max)) - WRITE_START_BYTES;
        let mut bytes = 0;
        let mut count = 0;
        for record in &self.pending {
            if bytes + record.stream_bytes() > capacity {
                break;
            }
            bytes += record.stream_bytes();
            count += 1;
        }

        // Each checksum continues the one before, so that recovery notices a missing or stale record.
        let mut chain = Chain { store: self.identity.store, epoch: current.epoch, crc: current.chain };
        self.stream.clear();
        seal_write_start(&mut chain, &mut self.stream, self.submitted, bytes);
        for record in self.pending.drain(..count) {
            self.submitted = Lsn(self.submitted.0 + record.stream_bytes() as u64);
            seal_record(&mut chain, &mut self.stream, self.submitted, &record);
            update_group(&mut self.groups, &record);
        }

        self.pending_bytes -= bytes;
        current.chain = chain.crc;
        let used = self.segments.back_mut().expect("the current segment is in use");
        used.end = self.submitted;
        self.submit_write(None);
    }

    /// Distributes the stream over sectors and submits it as the one write in flight.
    fn submit_write(&mut self, frees_below: Option<SegmentEpoch>) {
        let current = self.current.as_mut().expect("a write goes to the current segment");
        let epoch = current.epoch;
        let offset = current.offset;

        // The buffer of the last write is reused, to save an aligned allocation for each write.
        let mut buffer = self.spare_buffer.take().unwrap_or_else(|| AlignedBuffer::zeroed(0));
        buffer.resize_to_overwrite(disk_bytes(self.stream.len()));
        spread(&self.stream, &mut buffer, self.identity.store, epoch, offset);
        current.offset += buffer.len() as u64;

        let op = self.push_op(DiskAction::Write { epoch, offset, buffer });
        self.write = Some(WriteUnderWay { op, end: self.submitted, frees_below });
    }
}

/// A group's state as a segment's header repeats it.
fn in_header((&shard, &group): (&ShardId, &GroupState)) -> (ShardId, GroupState) {
    let kept = if mutant!("headers-forget-checkpoints") { CheckpointPair::default() } else { group.kept };
    (shard, GroupState { kept, ..group })
}

/// Header of a record that belongs to the log itself. Such records do not advance the LSN.
fn own_header(kind: RecordKind, lsn: Lsn) -> RecordHeader {
    RecordHeader { kind, shard: ShardId::META, term: Term(0), index: Index(0), commit: Index(0), lsn }
}

fn seal_write_start(chain: &mut Chain, stream: &mut Vec<u8>, lsn: Lsn, records_bytes: usize) {
    let payload = (records_bytes as u64).to_le_bytes();
    chain.seal(stream, &own_header(RecordKind::WriteStart, lsn), &payload);
}

/// Appends a record that ends at `lsn` to `stream`, with its header and the next checksum of the chain.
fn seal_record(chain: &mut Chain, stream: &mut Vec<u8>, lsn: Lsn, record: &Record) {
    match record {
        Record::HardState { shard, term, vote, commit } => {
            let header = RecordHeader {
                kind: RecordKind::HardState,
                shard: *shard,
                term: *term,
                index: Index(0),
                commit: *commit,
                lsn,
            };
            chain.seal(stream, &header, &vote.0.to_le_bytes());
        }
        Record::ReplicaAdded { shard, replica } => {
            let header = RecordHeader { shard: *shard, ..own_header(RecordKind::ReplicaAdded, lsn) };
            chain.seal(stream, &header, &replica.0.to_le_bytes());
        }
        Record::ReplicaRemoved { shard, replica } => {
            let header = RecordHeader { shard: *shard, ..own_header(RecordKind::ReplicaRemoved, lsn) };
            chain.seal(stream, &header, &replica.0.to_le_bytes());
        }
        Record::Entry { shard, term, index, commit, payload } => {
            let header = RecordHeader {
                kind: RecordKind::Entry,
                shard: *shard,
                term: *term,
                index: *index,
                commit: *commit,
                lsn,
            };
            chain.seal(stream, &header, payload);
        }
        Record::Checkpoint { shard, kept } => {
            let header = RecordHeader { shard: *shard, ..own_header(RecordKind::Checkpoint, lsn) };
            seal_kept(chain, stream, &header, kept);
        }
        Record::ReceivedCheckpoint { shard, kept } => {
            let header = RecordHeader { shard: *shard, ..own_header(RecordKind::ReceivedCheckpoint, lsn) };
            seal_kept(chain, stream, &header, kept);
        }
        Record::Truncate { shard, last } => {
            let header = RecordHeader {
                kind: RecordKind::Truncate,
                shard: *shard,
                term: last.term,
                index: last.index,
                commit: Index(0),
                lsn,
            };
            chain.seal(stream, &header, &[]);
        }
        Record::Split { shard, replica, entry, children: [lower, upper] } => {
            let term = entry.term;
            let index = entry.index;
            let header = RecordHeader { shard: *shard, term, index, ..own_header(RecordKind::Split, lsn) };
            let payload = [&replica.0.to_le_bytes()[..], &lower.0.to_le_bytes(), &upper.0.to_le_bytes()].concat();
            chain.seal(stream, &header, &payload);
        }
    }
}

fn seal_kept(chain: &mut Chain, stream: &mut Vec<u8>, header: &RecordHeader, kept: &CheckpointPair) {
    let mut payload = Vec::with_capacity(CheckpointPair::BYTES);
    kept.encode(&mut payload);
    chain.seal(stream, header, &payload);
}

/// Updates the state of a record's group. Writing and recovery both use it, so they agree.
pub(super) fn update_group(groups: &mut BTreeMap<ShardId, GroupState>, record: &Record) {
    match *record {
        // Records of a replica's Raft state.
        Record::HardState { shard, term, vote, commit } => {
            let group = groups.entry(shard).or_default();
            group.term = term;
            group.vote = vote;
            group.commit = group.commit.max(commit);
        }
        Record::Entry { shard, term, index, commit, .. } => {
            let group = groups.entry(shard).or_default();
            group.first_index = group.first_index.max(Index(1));
            group.last_index = index;
            group.last_term = term;
            group.commit = group.commit.max(commit);
        }
        Record::Checkpoint { shard, kept } => groups.entry(shard).or_default().kept = kept,
        Record::Truncate { shard, last } => {
            let group = groups.entry(shard).or_default();
            group.last_index = last.index;
            group.last_term = last.term;
        }
        Record::ReceivedCheckpoint { shard, kept } => {
            let group = groups.entry(shard).or_default();
            group.kept = kept;
            if let Some(newest) = kept.newest {
                group.last_index = newest.from.index;
                group.last_term = newest.from.term;
                group.first_index = newest.from.index.next();
                group.commit = group.commit.max(newest.from.index);
            }
        }

        // Records that begin or end a replica.
        Record::ReplicaAdded { shard, replica } => {
            groups.insert(shard, GroupState { replica, ..GroupState::default() });
        }
        Record::ReplicaRemoved { shard, replica } => {
            // Of a removed replica, only its id and its split entry are remembered.
            let split = groups.get(&shard).and_then(GroupState::split_entry);
            let EntryId { index: last_index, term: last_term } = split.unwrap_or_default();
            let ended = GroupState { replica, has_ended: true, ..GroupState::default() };
            groups.insert(shard, GroupState { is_split: split.is_some(), last_index, last_term, ..ended });
        }
        Record::Split { shard, replica, entry: EntryId { index, term }, children } => {
            let parent = groups.entry(shard).or_default();
            *parent = GroupState { is_split: true, commit: index, last_index: index, last_term: term, ..*parent };

            // The logs of the children continue after the split entry.
            let child = GroupState { replica, term, commit: index, first_index: index.next(), ..GroupState::default() };
            groups.extend(children.map(|shard| (shard, GroupState { last_index: index, last_term: term, ..child })));
        }
    }
}
