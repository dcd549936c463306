//! Snapshot transfer: reads chunks of this store's checkpoints for followers in other stores, and receives one
//! checkpoint at a time from there.
//!
//! ```text
//!  receiving:  chunk ─► written ─► decoded ─► … after the last: file synced, directory synced ─► the log may name it
//!  sending:    follower requests a chunk ─► read ─► sent
//! ```
//!
//! One checkpoint is received at a time, because each is as large as a shard. Meanwhile, first chunks for other groups
//! are dropped. They are small, and are sent again. A transfer that stops is given up, so that the next one can begin.
//! The file is written with exactly the bytes that the sender has. The state is decoded from the same bytes as they
//! arrive, so nothing is left to read after the last chunk. Client requests go first: decoding is background work, a
//! page at a time, and reading chunks for followers is rate-limited like writing checkpoints.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use super::decoder::CheckpointDecoder;
use super::envelope::Preamble;
use super::files::{FileAction, FileDone, FileOp, FileOpId};
use super::loader::{LoadOptions, LoadedCheckpoint};
use super::rate_limit::{RateLimit, Urgency};
use dkc_mutant::mutant;
use dkc_raft::snapshot_transfer::{Bytes, CheckpointId, Stored};
use dkc_types::ids::{CheckpointNumber, EntryId, Micros, ReplicaId, ShardId};
use dkc_types::limits::{
    CHECKPOINT_CHUNK_BYTES_MAX, TRANSFER_IDLE_MICROS_MAX, TRANSFER_PIN_MICROS_MAX, WAL_BLOCK_BYTES,
};
use dkc_wal::{AlignedBuffer, CheckpointFile, CheckpointRef, DiskError, WalIdentity};

/// After a snapshot transfer has failed, how long a store accepts none for the same shard, so that other shards get
/// their turn. It doubles with each failure.
const TRANSFER_RETRY_MICROS_MIN: u64 = 500_000;
/// How often the pause after a failed snapshot transfer doubles.
const TRANSFER_RETRY_DOUBLINGS_MAX: u32 = 4;
/// After a checkpoint has not fitted on the disk, how long the store counts as short of space, unless a retry succeeds.
/// The planner avoids the node meanwhile, and then tries again.
const DISK_FULL_MICROS: u64 = 120_000_000;

/// File operations of transfers have this bit set in their ids; those of the store's own checkpoints do not.
const TRANSFER_OP: u64 = 1 << 63;

/// A received chunk of a checkpoint.
pub(crate) struct ReceivedChunk {
    pub(crate) checkpoint: CheckpointId,
    pub(crate) span: (EntryId, EntryId),
    pub(crate) offset: u64,
    pub(crate) bytes: Bytes,
    pub(crate) last: bool,
}

/// The result of a chunk operation.
pub(crate) enum ChunkResult {
    /// A chunk was read for a follower. `bytes` is none if it could not be read.
    Read { shard: ShardId, to: ReplicaId, checkpoint: CheckpointId, offset: u64, bytes: Option<Bytes> },
    /// A received chunk was stored, or could not be.
    Stored { shard: ShardId, checkpoint: CheckpointId, offset: u64, stored: Stored },
}

/// A chunk that a follower has requested.
#[derive(Clone, Copy, Debug)]
struct ChunkRequest {
    shard: ShardId,
    to: ReplicaId,
    checkpoint: CheckpointId,
    offset: u64,
    /// Length of the chunk.
    bytes: usize,
}

struct IncomingCheckpoint {
    shard: ShardId,
    checkpoint: CheckpointId,
    span: (EntryId, EntryId),
    file: CheckpointFile,
    /// Bytes stored so far.
    bytes: u64,
    decoder: Option<CheckpointDecoder>,
    /// The chunk that is being stored.
    chunk: Option<ReceivedChunk>,
    stage: Stage,
    last_chunk_at: Micros,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Create the file.
    Create,
    /// Write the chunk.
    Write,
    /// Decode the chunk.
    Decode,
    /// Sync the file, after the last chunk.
    Sync,
    /// Sync the directory, after the file.
    SyncDirectory,
    /// Wait for the next chunk.
    Wait,
}

enum TransferTask {
    /// An operation for the checkpoint that is received into this file.
    IncomingCheckpoint(CheckpointFile),
    Reading(ChunkRequest),
    Removing(CheckpointFile),
}

/// A checkpoint that was received completely.
struct ArrivedCheckpoint {
    checkpoint: CheckpointId,
    reference: CheckpointRef,
    loaded: LoadedCheckpoint,
}

/// The failed attempts to receive a checkpoint of a shard.
#[derive(Default)]
struct Failures {
    count: u32,
    /// Until this time other shards go first.
    retry_at: Micros,
}

/// When followers first and last requested chunks of a shard's checkpoint.
struct RequestTimes {
    first: Micros,
    last: Micros,
}

/// The snapshot transfers of a store; see the top of this file.
pub(crate) struct Transfers {
    store: WalIdentity,
    outgoing: VecDeque<ChunkRequest>,
    incoming: Option<IncomingCheckpoint>,
    /// The state decoded from the last checkpoint that was received completely, until its replica takes it.
    arrived: Option<ArrivedCheckpoint>,
    to_remove: VecDeque<CheckpointFile>,
    /// The shards whose checkpoint could not be stored.
    failures: BTreeMap<ShardId, Failures>,
    /// The shards whose last received checkpoint did not fit on the disk, and when that was.
    unfitting: BTreeMap<ShardId, Micros>,
    /// When chunks of a shard's checkpoint were first and last requested. First chunks do not count, because waiting
    /// followers request them again and again.
    requested: BTreeMap<ShardId, RequestTimes>,
    op: Option<(FileOpId, TransferTask)>,
    next_op: u64,
    /// Whether the last operation was for a follower in another store: sending and receiving alternate.
    last_was_read: bool,
    /// Rate limit for reading.
    rate_limit: RateLimit,
}

impl Transfers {
    pub(crate) fn new(store: WalIdentity, bytes_per_second: u64, now: Micros) -> Transfers {
        Transfers {
            store,
            outgoing: VecDeque::new(),
            incoming: None,
            arrived: None,
            to_remove: VecDeque::new(),
            failures: BTreeMap::new(),
            unfitting: BTreeMap::new(),
            requested: BTreeMap::new(),
            op: None,
            next_op: TRANSFER_OP,
            last_was_read: false,
            rate_limit: RateLimit::steady(bytes_per_second, now),
        }
    }

    /// Whether an operation belongs to a snapshot transfer.
    pub(crate) fn owns(id: FileOpId) -> bool {
        id.0 & TRANSFER_OP != 0
    }

    /// A follower requests a chunk of a checkpoint of this store. The first chunk is small: it tests whether the
    /// follower's store can receive the rest.
    pub(crate) fn read(
        &mut self,
        now: Micros,
        shard: ShardId,
        to: ReplicaId,
        checkpoint: CheckpointId,
        checkpoint_bytes: u64,
        offset: u64,
    ) {
        let most = if offset == 0 { WAL_BLOCK_BYTES } else { CHECKPOINT_CHUNK_BYTES_MAX };
        let bytes = checkpoint_bytes.saturating_sub(offset).min(most as u64) as usize;
        // This request replaces the follower's previous one.
        self.outgoing.retain(|request| (request.shard, request.to) != (shard, to));
        self.outgoing.push_back(ChunkRequest { shard, to, checkpoint, offset, bytes });
        if offset == 0 {
            return;
        }

        let requested = self.requested.entry(shard).or_insert(RequestTimes { first: now, last: now });
        if requested.last.plus(TRANSFER_IDLE_MICROS_MAX) < now {
            requested.first = now;
        }
        requested.last = now;
    }

    /// Whether a shard's checkpoints must not be replaced yet, because a follower is reading one. There is a time
    /// limit.
    pub(crate) fn pins(&self, now: Micros, shard: ShardId) -> bool {
        self.requested.get(&shard).is_some_and(|RequestTimes { first, last }| {
            now < last.plus(TRANSFER_IDLE_MICROS_MAX) && now < first.plus(TRANSFER_PIN_MICROS_MAX)
        })
    }

    /// Whether a checkpoint of this shard is being received. The store must not write one of its own meanwhile: it
    /// would have a higher number, but contain less.
    pub(crate) fn is_receiving(&self, shard: ShardId) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.shard == shard)
    }

    /// A shard's checkpoint could not be read, so a new one may replace it at once.
    pub(crate) fn unpin(&mut self, shard: ShardId) {
        self.requested.remove(&shard);
    }

    /// Whether a recent snapshot transfer failed for lack of disk space.
    pub(crate) fn lacks_disk_space(&self, now: Micros) -> bool {
        self.unfitting.values().any(|at| now < at.plus(DISK_FULL_MICROS))
    }

    /// Whether a chunk for a replica of this shard can be accepted now.
    pub(crate) fn accepts_chunk(&mut self, now: Micros, shard: ShardId) -> bool {
        self.give_up_idle(now);
        let has_failed = self.failures.get(&shard).is_some_and(|failures| now < failures.retry_at);
        !has_failed && self.incoming.as_ref().is_none_or(|incoming| incoming.shard == shard)
    }

    /// Gives up receiving a checkpoint if no chunk has come for a while.
    pub(crate) fn give_up_idle(&mut self, now: Micros) {
        let idle = |incoming: &mut IncomingCheckpoint| {
            incoming.stage == Stage::Wait && incoming.last_chunk_at.plus(TRANSFER_IDLE_MICROS_MAX) < now
        };
        if let Some(incoming) = self.incoming.take_if(idle) {
            self.to_remove.push_back(incoming.file);
        }
    }

    /// The shard's replica was removed or replaced.
    pub(crate) fn forget(&mut self, shard: ShardId) {
        self.outgoing.retain(|request| request.shard != shard);
        self.give_up(shard);
    }

    /// Gives up receiving a checkpoint for this shard. Chunks that are read for followers are not affected.
    fn give_up(&mut self, shard: ShardId) {
        if let Some(incoming) = self.incoming.take_if(|incoming| incoming.shard == shard) {
            self.to_remove.push_back(incoming.file);
        }
    }

    /// Stores a chunk. A chunk at offset 0 begins a new file, with a new `number`. Returns false if the transfer that
    /// it belongs to was given up meanwhile.
    pub(crate) fn store(
        &mut self,
        now: Micros,
        shard: ShardId,
        chunk: ReceivedChunk,
        wanted: &LoadOptions,
        number: impl FnOnce() -> CheckpointNumber,
    ) -> bool {
        if chunk.offset == 0 {
            self.give_up(shard);
            let file = CheckpointFile { shard, number: number() };
            let expected = Preamble { store: self.store, file };
            let (from, to) = chunk.span;
            self.incoming = Some(IncomingCheckpoint {
                shard,
                checkpoint: chunk.checkpoint,
                span: chunk.span,
                file,
                bytes: 0,
                decoder: Some(CheckpointDecoder::new(expected, wanted, from, to)),
                chunk: None,
                stage: Stage::Create,
                last_chunk_at: now,
            });
        }

        // The chunk must continue the present transfer, exactly where the stored bytes end.
        let of_this = |incoming: &&mut IncomingCheckpoint| {
            (incoming.shard, incoming.checkpoint, incoming.bytes) == (shard, chunk.checkpoint, chunk.offset)
        };
        let Some(incoming) = self.incoming.as_mut().filter(of_this) else { return false };
        if incoming.stage == Stage::Wait {
            incoming.stage = Stage::Write;
        }
        incoming.chunk = Some(chunk);
        incoming.last_chunk_at = now;
        true
    }

    /// The decoded state and the reference to its checkpoint. Available once, right after the last chunk was reported
    /// as stored.
    pub(crate) fn take_received(&mut self, checkpoint: CheckpointId) -> Option<(CheckpointRef, LoadedCheckpoint)> {
        let arrived = self.arrived.take_if(|arrived| arrived.checkpoint == checkpoint)?;
        Some((arrived.reference, arrived.loaded))
    }

    /// Discards a received checkpoint that its replica did not take, because the replica has caught up by its log.
    pub(crate) fn drop_received(&mut self, shard: ShardId) {
        if let Some(ArrivedCheckpoint { reference, .. }) = self.arrived.take() {
            self.to_remove.push_back(CheckpointFile { shard, number: reference.number });
        }
    }

    /// Appends the next file operation to `out`, if none is in flight.
    pub(crate) fn take_ops(&mut self, now: Micros, out: &mut Vec<FileOp>) {
        if self.op.is_some() {
            return;
        }
        self.rate_limit.refill(now, 0, Urgency::Routine);
        if self.outgoing.is_empty() && self.incoming.is_none() && self.to_remove.is_empty() {
            return;
        }

        // Sending and receiving alternate. Files are removed only when neither has an operation.
        let serve = |transfers: &mut Transfers| {
            let request = transfers.outgoing.pop_front_if(|_| transfers.rate_limit.has_tokens())?;
            transfers.rate_limit.spend(request.bytes);
            let file = CheckpointFile { shard: request.shard, number: request.checkpoint.number };
            let buffer = AlignedBuffer::zeroed(request.bytes.next_multiple_of(WAL_BLOCK_BYTES));
            transfers.last_was_read = true;
            Some((TransferTask::Reading(request), FileAction::Read { file, offset: request.offset, buffer }))
        };
        let take = |transfers: &mut Transfers| {
            let incoming = transfers.incoming.as_mut()?;
            let action = incoming.next_action()?;
            transfers.last_was_read = false;
            Some((TransferTask::IncomingCheckpoint(incoming.file), action))
        };
        let next =
            if self.last_was_read { take(self).or_else(|| serve(self)) } else { serve(self).or_else(|| take(self)) };
        let to_remove = |transfers: &mut Transfers| {
            let file = transfers.to_remove.pop_front()?;
            Some((TransferTask::Removing(file), FileAction::Remove { file }))
        };
        let Some((task, action)) = next.or_else(|| to_remove(self)) else { return };

        self.next_op += 1;
        let id = FileOpId(self.next_op);
        self.op = Some((id, task));
        out.push(FileOp { id, action });
    }

    /// When the rate limit allows the next read, if one waits for nothing else.
    pub(crate) fn deadline(&self) -> Option<Micros> {
        let waits = self.op.is_none() && !self.outgoing.is_empty();
        if waits { self.rate_limit.ready_at() } else { None }
    }

    /// The file that the operation in flight removes.
    pub(crate) fn removing(&self) -> Option<CheckpointFile> {
        if let Some((_, TransferTask::Removing(file))) = self.op { Some(file) } else { None }
    }

    /// Reports the completion of an operation.
    pub(crate) fn done(&mut self, done: FileDone) -> Option<ChunkResult> {
        let (id, task) = self.op.take()?;
        assert_eq!(id, done.id, "the end of an operation that is not under way");
        match task {
            TransferTask::Removing(_) => None,
            TransferTask::Reading(ChunkRequest { shard, to, checkpoint, offset, bytes }) => {
                let read = done.result.is_ok().then_some(done.buffer).flatten();
                let bytes = read.map(|buffer| Rc::new(buffer[..bytes].to_vec()));
                Some(ChunkResult::Read { shard, to, checkpoint, offset, bytes })
            }
            TransferTask::IncomingCheckpoint(file) => {
                // The transfer may have been given up meanwhile, and another one begun.
                let incoming = self.incoming.as_mut().filter(|incoming| incoming.file == file)?;
                if done.result == Err(DiskError::Full) {
                    self.unfitting.insert(incoming.shard, self.rate_limit.at());
                }
                // Either the disk failed, or the received bytes are invalid.
                let progress = match done.result {
                    Ok(()) => incoming.advance().map_err(|_| Stored::Bad),
                    Err(_) => Err(Stored::Failed),
                };
                self.chunk_result(progress)
            }
        }
    }

    /// Whether a received chunk waits for [`Transfers::decode_slice`].
    pub(crate) fn is_decoding(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.stage == Stage::Decode)
    }

    /// Decodes about a page of the received chunk.
    pub(crate) fn decode_slice(&mut self, now: Micros) -> Option<ChunkResult> {
        let incoming = self.incoming.as_mut().filter(|incoming| incoming.stage == Stage::Decode)?;
        // The sender waits for this store meanwhile, so it is not idle.
        incoming.last_chunk_at = now;
        let progress = incoming.advance().map_err(|_| Stored::Bad);
        self.chunk_result(progress)
    }

    /// What the replica is told about the received chunk, once it is stored or has failed.
    fn chunk_result(&mut self, progress: Result<Option<StoredPart>, Stored>) -> Option<ChunkResult> {
        let incoming = self.incoming.as_ref()?;
        let IncomingCheckpoint { shard, checkpoint, .. } = *incoming;
        let offset = incoming.chunk.as_ref().map_or(0, |chunk| chunk.offset);

        let stored = match progress.transpose()? {
            Ok(StoredPart::Chunk) => Stored::Chunk,
            Ok(StoredPart::Whole(reference, loaded)) => {
                self.failures.remove(&shard);
                self.unfitting.remove(&shard);
                self.incoming = None;
                self.arrived = Some(ArrivedCheckpoint { checkpoint, reference, loaded: *loaded });
                Stored::Whole(reference)
            }
            Err(why) => {
                self.give_up(shard);
                let failures = self.failures.entry(shard).or_default();
                let pause = TRANSFER_RETRY_MICROS_MIN << failures.count.min(TRANSFER_RETRY_DOUBLINGS_MAX);
                failures.retry_at = self.rate_limit.at().plus(pause);
                failures.count += 1;
                why
            }
        };
        Some(ChunkResult::Stored { shard, checkpoint, offset, stored })
    }
}

enum StoredPart {
    Chunk,
    Whole(CheckpointRef, Box<LoadedCheckpoint>),
}

impl IncomingCheckpoint {
    fn next_action(&mut self) -> Option<FileAction> {
        let file = self.file;
        Some(match self.stage {
            Stage::Create => FileAction::Create { file, from_reserve: false },
            Stage::Write => {
                let chunk = self.chunk.as_ref()?;
                let mut buffer = AlignedBuffer::zeroed(chunk.bytes.len().next_multiple_of(WAL_BLOCK_BYTES));
                buffer[..chunk.bytes.len()].copy_from_slice(&chunk.bytes);
                FileAction::Write { file, offset: chunk.offset, buffer }
            }
            Stage::Sync => FileAction::Sync { file, bytes: self.bytes.next_multiple_of(WAL_BLOCK_BYTES as u64) },
            Stage::SyncDirectory => FileAction::SyncDirectory,
            Stage::Decode | Stage::Wait => return None,
        })
    }

    /// Continues after the operation of the current stage has succeeded, or decodes the next envelope. Returns what has
    /// been stored, once a chunk or the whole checkpoint is done.
    fn advance(&mut self) -> Result<Option<StoredPart>, String> {
        match self.stage {
            Stage::Create => self.stage = Stage::Write,

            // Each chunk is written, and then decoded from memory, one envelope in each call.
            Stage::Write => {
                let chunk = self.chunk.as_ref().ok_or("nothing was written")?;
                self.decoder.as_mut().ok_or("it has ended already")?.push(&chunk.bytes);
                self.stage = Stage::Decode;
            }
            Stage::Decode => {
                if self.decoder.as_mut().ok_or("it has ended already")?.step()? {
                    return Ok(None);
                }

                let chunk = self.chunk.as_ref().ok_or("nothing was written")?;
                self.bytes += chunk.bytes.len() as u64;
                if chunk.last {
                    self.stage = match mutant!("arrived-checkpoints-not-synced") {
                        true => Stage::SyncDirectory,
                        false => Stage::Sync,
                    };
                } else {
                    self.stage = Stage::Wait;
                    return Ok(Some(StoredPart::Chunk));
                }
            }

            // After the last chunk, the file and its name become durable. Only then may the log name the checkpoint.
            Stage::Sync => self.stage = Stage::SyncDirectory,
            Stage::SyncDirectory => {
                let decoder = self.decoder.take().ok_or("it has ended already")?;
                let (loaded, digest) = decoder.finish(self.bytes)?;
                let (from, to) = self.span;
                let reference = CheckpointRef { number: self.file.number, from, to, bytes: self.bytes, digest };
                return Ok(Some(StoredPart::Whole(reference, Box::new(loaded))));
            }
            Stage::Wait => {}
        }
        Ok(None)
    }
}
