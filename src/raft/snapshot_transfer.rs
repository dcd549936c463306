//! Snapshot transfer (`InstallSnapshot` in the Raft paper): a follower that needs entries which are no longer in memory
//! gets the leader's checkpoint.
//!
//! A checkpoint is a shard's state on disk; Raft calls it a snapshot. It is sent in chunks, the transfer resumes where
//! it was interrupted, and the follower's state is replaced in a single step.
//!
//! ```text
//!  leader                                   owner            follower                      owner
//!  next entry not in memory ── Wanted ──►  offer
//!  ◄─────────────────────────────────────
//!  ── Read{offset} ──► bytes ── Chunk ─────────────────────► offset is the one wanted ──► Store
//!  ◄──────────────────────────── ChunkReply{wanted} ──────── stored ◄─────────────────── chunk_stored
//!       … until all of it is durable, read back and valid:
//!                                                            Record::Install, Adopt ────► state replaced
//!  ◄──────────────────────────── Appended ────────────────── once that record is durable
//! ```
//!
//! This module does not look into the content. The owner decides when chunks are read and stored, and so limits the
//! rate.
//!
//! The first chunk travels alone. After it, as many are in flight as the follower can buffer and the link delivers in
//! time. Chunks are sent again only after a known loss. Without progress the leader sends a *probe*: an empty chunk,
//! which queues behind the real ones. If the reply to the probe shows no progress either, the chunks are lost.
//!
//! If the follower's log holds the entry after which the checkpoint's log continues, the checkpoint is not needed: the
//! log is as good. Otherwise it replaces the whole log. The record that does so also names the checkpoint: before that
//! record the old log counts, after it the new state.

use std::collections::VecDeque;
use std::rc::Rc;

use super::configuration::{Configuration, ConfigurationHistory};
use super::progress::Flow;
use super::window::DeliveryRate;
use super::{Chunk, Effects, Group, Message, Notice, Role, Timing};
use dkc_mutant::mutant;
use dkc_types::ids::{CheckpointNumber, EntryId, Index, Micros, ReplicaId};
use dkc_types::limits::CHECKPOINT_CHUNK_BYTES_MAX;
use dkc_wal::{CheckpointPair, CheckpointRef, Record};

/// After this many transfers to a follower have arrived damaged, the leader makes a new checkpoint.
const CHECKPOINT_REFUSALS_MAX: u32 = 2;
/// How many chunks a follower buffers behind the chunk that is being stored.
const BUFFERED_CHUNKS_MAX: usize = 32;
/// Heartbeat intervals without progress before a probe, on a local network.
const PROBE_INTERVALS_MIN: u32 = 2;

/// Bytes that are shared and not copied.
pub type Bytes = Rc<Vec<u8>>;

/// Identifies a checkpoint in its group. Equal ids mean equal content, whichever replica sends it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointId {
    /// The replica that made it.
    pub maker: ReplicaId,
    /// Its number in the maker's store.
    pub number: CheckpointNumber,
}

/// Work on checkpoints for the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointWork {
    /// As a leader: pass a checkpoint whose log begins at this index or later to [`Group::offer`], an existing or a new
    /// one.
    Wanted {
        /// The lowest index that its `from` may have.
        from: Index,
    },
    /// As a leader: read a chunk, and pass it to [`Group::chunk`].
    Read {
        /// The follower that it is for.
        to: ReplicaId,
        /// The checkpoint.
        checkpoint: CheckpointId,
        /// Where the chunk begins, in bytes.
        offset: u64,
    },
    /// As a leader: a follower has found this checkpoint damaged several times. It must not be offered again.
    MarkCorrupt {
        /// Its number in this replica's store.
        number: CheckpointNumber,
    },
    /// As a follower: store a chunk, and report the result to [`Group::chunk_stored`]. A chunk at offset 0 starts the
    /// file again. The last chunk counts as stored when the whole file is durable, was read back and is valid.
    Store {
        /// The checkpoint.
        checkpoint: CheckpointId,
        /// Its `from` and `to`, as in [`Chunk`].
        span: (EntryId, EntryId),
        /// Where the chunk begins, in bytes.
        offset: u64,
        /// Its data.
        bytes: Bytes,
        /// Whether it is the last chunk.
        last: bool,
    },
    /// As a follower: replace the state by that of the checkpoint. The entries up to `from` count as applied then.
    Adopt {
        /// The checkpoint.
        checkpoint: CheckpointId,
        /// The entry after which the log continues.
        from: EntryId,
    },
}

/// The result of storing a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// The chunk is stored.
    Chunk,
    /// It was the last chunk, and the whole checkpoint is durable and valid. The log is to hold this reference to it.
    Whole(CheckpointRef),
    /// The chunk could not be stored. The transfer starts again.
    Failed,
    /// The data is damaged. The transfer starts again, but the leader gives this checkpoint up after some attempts.
    Bad,
}

/// A checkpoint that a leader offers to its followers.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) checkpoint: CheckpointId,
    pub(super) from: EntryId,
    pub(super) to: EntryId,
    pub(super) bytes: u64,
    pub(super) configuration: (Index, Rc<Configuration>),
}

impl Offer {
    fn message(&self, offset: u64, bytes: Bytes) -> Message {
        let &Offer { checkpoint, from, to, bytes: total, ref configuration } = self;
        let configuration = configuration.clone();
        Message::Chunk(Box::new(Chunk { checkpoint, from, to, configuration, total, offset, bytes }))
    }
}

/// The fields of [`Message::ChunkReply`].
#[derive(Clone, Copy)]
pub(super) struct ChunkAck {
    pub(super) checkpoint: CheckpointId,
    pub(super) wanted: u64,
    pub(super) is_bad: bool,
    pub(super) window_bytes: u64,
}

/// The state of a transfer to one follower.
#[derive(Debug, Default)]
pub(super) struct CheckpointSender {
    offer: Option<Rc<Offer>>,
    /// The follower has stored the bytes before this offset.
    acknowledged: u64,
    /// The offset of the next chunk.
    next: u64,
    /// Whether the owner is reading that chunk.
    is_reading: bool,
    /// How many bytes the follower buffers.
    window_bytes: u64,
    rate: DeliveryRate,
    /// Heartbeat intervals since the last progress or probe.
    waited_intervals: u32,
    probe: Probe,
    /// How often the follower has found the data damaged.
    refusals: u32,
}

/// The state of probing since the last progress.
#[derive(Debug, Default, PartialEq, Eq)]
enum Probe {
    #[default]
    None,
    Due,
    Sent,
}

impl CheckpointSender {
    /// A heartbeat interval has passed.
    pub(super) fn on_interval(&mut self, timing: Timing) {
        if self.next == self.acknowledged {
            return;
        }
        self.waited_intervals += 1;
        if mutant!("slow-chunks-sent-again") && self.waited_intervals >= PROBE_INTERVALS_MIN {
            self.restart_at(self.acknowledged);
        } else if self.waited_intervals >= PROBE_INTERVALS_MIN + timing.intervals(2 * timing.round_trip_micros) {
            self.waited_intervals = 0;
            self.probe = Probe::Due;
        }
    }

    /// Whether another chunk may be in flight.
    fn has_room(&self) -> bool {
        let limit = self.window_bytes.min(self.rate.window_bytes() as u64);
        self.next == self.acknowledged || self.next - self.acknowledged + CHECKPOINT_CHUNK_BYTES_MAX as u64 <= limit
    }

    /// Forgets the chunks in flight, and continues with a single one.
    fn restart_at(&mut self, offset: u64) {
        self.acknowledged = offset;
        self.next = offset;
        self.window_bytes = 0;
        self.is_reading = false;
        self.waited_intervals = 0;
        self.probe = Probe::None;
    }

    fn on_ack(&mut self, now: Micros, timing: Timing, ack: ChunkAck) {
        if self.next == self.acknowledged {
            return;
        }
        self.refusals += u32::from(ack.is_bad);
        if (self.acknowledged + 1..=self.next).contains(&ack.wanted) {
            self.rate.note(now, timing, (ack.wanted - self.acknowledged) as usize);
            self.acknowledged = ack.wanted;
            self.window_bytes = ack.window_bytes;
            self.waited_intervals = 0;
            self.probe = Probe::None;
        } else if ack.wanted != self.acknowledged || ack.is_bad || self.probe == Probe::Sent {
            // A repeated reply proves a loss only after a probe. Otherwise one duplicate would double all later chunks.
            self.restart_at(ack.wanted);
        }
    }
}

/// A checkpoint that is being received.
#[derive(Debug)]
pub(super) struct CheckpointReceiver {
    chunk: Chunk,
    /// Bytes that are stored.
    stored: u64,
    /// Bytes that the owner is storing.
    storing: u64,
    /// The chunks that follow without a gap.
    buffered: VecDeque<Bytes>,
}

impl CheckpointReceiver {
    /// The offset of the first byte that has not arrived.
    fn received(&self) -> u64 {
        self.stored + self.storing + self.buffered.iter().map(|bytes| bytes.len() as u64).sum::<u64>()
    }

    /// Gives the owner the next chunk, unless it is storing one.
    fn store_next(&mut self, effects: &mut Effects) {
        if self.storing != 0 {
            return;
        }
        let Some(bytes) = self.buffered.pop_front() else { return };
        self.storing = bytes.len() as u64;
        let Chunk { checkpoint, from, to, total, .. } = self.chunk;
        let offset = self.stored;
        let last = self.stored + self.storing >= total;
        effects.checkpoints.push(CheckpointWork::Store { checkpoint, span: (from, to), offset, bytes, last });
    }

    fn reply(&self, is_bad: bool) -> Message {
        let window_bytes = (BUFFERED_CHUNKS_MAX * CHECKPOINT_CHUNK_BYTES_MAX) as u64;
        Message::ChunkReply { checkpoint: self.chunk.checkpoint, wanted: self.stored, is_bad, window_bytes }
    }
}

impl Group {
    /// As a leader: offers a checkpoint of this replica to followers that need one. The log continues after `from`, and
    /// the state is consistent once the log is applied up to `to`. A checkpoint is ignored if entries after `from` are
    /// no longer in memory.
    pub fn offer(&mut self, number: CheckpointNumber, from: EntryId, to: EntryId, bytes: u64, effects: &mut Effects) {
        if from.index < self.log.before().index || to.index > self.commit {
            return;
        }
        if !self.log.holds(from) {
            return self.fault("a checkpoint and its log entry have different terms", effects);
        }

        let checkpoint = CheckpointId { maker: self.me, number };
        let (at, configuration) = if mutant!("checkpoints-carry-the-latest-configuration") {
            self.history.latest()
        } else {
            self.history.at(from.index)
        };
        let configuration = (at, Rc::new(configuration.clone()));
        let from =
            if mutant!("checkpoints-carry-the-current-term") { EntryId { term: self.term, ..from } } else { from };
        if let Role::Leader(leader) = &mut self.role {
            leader.offer = Some(Rc::new(Offer { checkpoint, from, to, bytes, configuration }));
        }
    }

    /// Continues the transfer to a peer that needs a checkpoint.
    pub(super) fn send_checkpoint(&mut self, position: usize, effects: &mut Effects) {
        let before = self.log.before().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let to = leader.peers[position].replica;
        let Flow::Checkpoint(sending) = &mut leader.peers[position].flow else { return };
        if sending.is_reading || !(sending.has_room() || sending.probe == Probe::Due) {
            return;
        }

        // The follower needs the entries after the checkpoint, too. If they have left memory, the transfer starts again
        // with a newer checkpoint.
        let outdated = |offer: &Rc<Offer>| offer.from.index < before;
        if sending.offer.as_ref().is_none_or(outdated) {
            sending.offer = leader.offer.clone().filter(|offer| !outdated(offer));
            sending.restart_at(0);
        }
        let Some(offer) = &sending.offer else {
            if !std::mem::replace(&mut leader.offer_wanted, true) {
                effects.checkpoints.push(CheckpointWork::Wanted { from: before });
            }
            return;
        };

        if sending.has_room() && sending.next < offer.bytes {
            sending.is_reading = true;
            effects.checkpoints.push(CheckpointWork::Read { to, checkpoint: offer.checkpoint, offset: sending.next });
        } else if sending.probe == Probe::Due {
            sending.probe = Probe::Sent;
            let probe = offer.message(sending.next, Bytes::default());
            self.send_now(to, probe, effects);
        }
    }

    /// The owner has read a chunk: at most [`CHECKPOINT_CHUNK_BYTES_MAX`] bytes from `offset` on.
    /// `None` if it cannot be read: then another checkpoint has to be offered.
    pub fn chunk(
        &mut self,
        to: ReplicaId,
        checkpoint: CheckpointId,
        offset: u64,
        bytes: Option<Bytes>,
        effects: &mut Effects,
    ) {
        let Some(sending) = self.sending(to) else { return };
        let awaited = sending.is_reading && sending.next == offset;
        let Some(offer) = sending.offer.clone().filter(|offer| awaited && offer.checkpoint == checkpoint) else {
            return;
        };

        let Some(bytes) = bytes.filter(|bytes| (1..=CHECKPOINT_CHUNK_BYTES_MAX).contains(&bytes.len())) else {
            *sending = CheckpointSender::default();
            if let Role::Leader(leader) = &mut self.role {
                leader.offer = None;
            }
            return;
        };

        sending.is_reading = false;
        sending.next = offset + bytes.len() as u64;
        self.send_now(to, offer.message(offset, bytes), effects);
    }

    pub(super) fn on_chunk_reply(&mut self, now: Micros, from: ReplicaId, ack: ChunkAck, effects: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peer(from) else { return };
        peer.last_contact = now;
        let Flow::Checkpoint(sending) = &mut peer.flow else { return };

        // The last chunk is acknowledged like an append.
        let checkpoint = ack.checkpoint;
        if sending.offer.as_ref().is_none_or(|offer| offer.checkpoint != checkpoint || ack.wanted >= offer.bytes) {
            return;
        }
        sending.on_ack(now, self.timing, ack);

        // The first damaged checkpoint is blamed on the file, and later ones on the follower.
        if sending.refusals >= CHECKPOINT_REFUSALS_MAX {
            *sending = CheckpointSender::default();
            peer.damaged_checkpoints = peer.damaged_checkpoints.saturating_add(1);
            match peer.damaged_checkpoints {
                1 => {
                    leader.offer.take_if(|offer| offer.checkpoint == checkpoint);
                    effects.checkpoints.push(CheckpointWork::MarkCorrupt { number: checkpoint.number });
                }
                2 => effects.notices.push(Notice::DamagedCheckpoints(from)),
                _ => {}
            }
        }
    }

    /// Handles a chunk from the leader.
    pub(super) fn on_chunk(&mut self, leader: ReplicaId, chunk: Chunk, effects: &mut Effects) {
        // The chunk comes from another node, so its fields are checked before they are used.
        let end = chunk.offset.checked_add(chunk.bytes.len() as u64);
        let fits = end.is_some_and(|end| end <= chunk.total) && chunk.bytes.len() <= CHECKPOINT_CHUNK_BYTES_MAX;
        if !fits
            || chunk.from.term > self.term
            || chunk.to.index < chunk.from.index
            || chunk.configuration.0 > chunk.from.index
        {
            return;
        }

        // A log that has the checkpoint's entry is as good as the checkpoint. The acknowledgement ends the transfer.
        if self.has_reached(chunk.from, effects) {
            if self.faulty.is_some() {
                return;
            }
            self.receiving = None;
            // Committed entries are in the log of every later leader.
            self.verified = self.verified.max(self.commit);
            return self.send_after(leader, Message::Appended { matched: self.commit }, effects);
        }

        self.age.reset();
        if self.receiving.as_ref().is_none_or(|receiving| receiving.chunk.checkpoint != chunk.checkpoint) {
            let head = Chunk { bytes: Bytes::default(), ..chunk.clone() };
            self.receiving = Some(CheckpointReceiver { chunk: head, stored: 0, storing: 0, buffered: VecDeque::new() });
        }

        // Only the next chunk in order is kept. A probe, or any other chunk, is answered with the wanted offset. While
        // the owner stores a chunk, `chunk_stored` sends that reply.
        let Some(receiving) = &mut self.receiving else { return };
        let follows = chunk.offset == receiving.received() || mutant!("chunks-stored-at-any-offset");
        if follows && !chunk.bytes.is_empty() && receiving.buffered.len() < BUFFERED_CHUNKS_MAX {
            receiving.buffered.push_back(chunk.bytes);
            receiving.store_next(effects);
        } else if receiving.storing == 0 {
            let reply = receiving.reply(false);
            self.send_now(leader, reply, effects);
        }
    }

    /// Whether a checkpoint is being received that begins after this replica's commit index.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.receiving.as_ref().is_some_and(|receiving| receiving.chunk.from.index > self.commit)
    }

    /// Whether this replica has everything up to `from`, after which the checkpoint's log continues. If `from` is in
    /// its log, it is committed, because checkpoints hold only what is committed.
    fn has_reached(&mut self, from: EntryId, effects: &mut Effects) -> bool {
        if from.index <= self.commit && self.log.term_at(from.index).is_some_and(|term| term != from.term) {
            self.fault("the leader's checkpoint conflicts with committed entries", effects);
            return true;
        }
        if self.log.holds(from) && !mutant!("checkpoints-drop-a-good-log") {
            self.commit_to(from.index);
        }
        from.index <= self.commit
    }

    /// The owner has stored a chunk, or could not.
    pub fn chunk_stored(&mut self, checkpoint: CheckpointId, offset: u64, stored: Stored, effects: &mut Effects) {
        let Some(receiving) = self.receiving.as_mut().filter(|receiving| receiving.chunk.checkpoint == checkpoint)
        else {
            return;
        };
        if receiving.storing == 0 || receiving.stored != offset || self.faulty.is_some() {
            return;
        }

        match stored {
            Stored::Chunk | Stored::Whole(_) => receiving.stored += receiving.storing,
            Stored::Failed | Stored::Bad => {
                receiving.stored = 0;
                receiving.buffered = VecDeque::new();
            }
        }
        receiving.storing = 0;

        match stored {
            Stored::Whole(reference) => self.install(reference, effects),
            Stored::Chunk | Stored::Failed | Stored::Bad => {
                receiving.store_next(effects);
                let reply = receiving.reply(stored == Stored::Bad);
                if let Some(leader) = self.leader.filter(|leader| *leader != self.me) {
                    self.send_now(leader, reply, effects);
                }
            }
        }
        self.finish(effects);
    }

    /// Replaces state and log by a checkpoint that is stored completely.
    fn install(&mut self, reference: CheckpointRef, effects: &mut Effects) {
        let Some(CheckpointReceiver { chunk, .. }) = self.receiving.take() else { return };
        if matches!(self.role, Role::Leader(_)) || self.has_reached(chunk.from, effects) {
            return;
        }

        // A single record replaces the log. So after a crash either the old log counts, or the new state.
        self.save(effects);
        if !mutant!("installation-not-logged") {
            let kept = CheckpointPair { newest: Some(reference), older: None };
            effects.records.push(Record::ReceivedCheckpoint { shard: self.shard, kept });
        }

        if mutant!("checkpoints-keep-a-conflicting-log") && self.log.last().index > chunk.from.index {
            self.log.trim_to(chunk.from);
        } else {
            self.log.reset(chunk.from);
        }
        if !mutant!("checkpoints-forget-the-configuration") {
            self.history = ConfigurationHistory::new(chunk.configuration.0, (*chunk.configuration.1).clone());
        }
        self.commit = chunk.from.index;
        self.applied = chunk.from.index;
        self.consistent_from = chunk.to.index;
        self.unapplied_bytes = 0;
        if !self.is_promotable() {
            // It may have been campaigning. Without a vote it has no deadline any more, so nothing would end the
            // campaign.
            self.role = Role::Follower;
        }

        effects.checkpoints.push(CheckpointWork::Adopt { checkpoint: chunk.checkpoint, from: chunk.from });

        // The leader counts the acknowledgement as a durable copy, so it waits for the fsync of the record.
        self.verified = self.verified.max(self.commit);
        if let Some(leader) = self.leader.filter(|leader| *leader != self.me) {
            self.send_after(leader, Message::Appended { matched: self.commit }, effects);
        }
    }
}
