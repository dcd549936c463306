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
//! This module does not look into the content. For each follower one chunk at a time is in transit. The owner decides
//! when chunks are read and stored, and so limits the rate.
//!
//! If the follower's log holds the entry after which the checkpoint's log continues, the checkpoint is not needed: the
//! log is as good. Otherwise it replaces the whole log. The record that does so also names the checkpoint: before that
//! record the old log counts, after it the new state.

use std::rc::Rc;

use super::age::Age;
use super::configuration::{Configuration, ConfigurationHistory};
use super::progress::Flow;
use super::{Chunk, Effects, Group, Message, Notice, Role};
use crate::mutant::mutant;
use crate::types::ids::{CheckpointNumber, EntryId, Index, Micros, ReplicaId};
use crate::types::limits::CHECKPOINT_CHUNK_BYTES_MAX;
use crate::wal::{CheckpointPair, CheckpointRef, Record};

/// After so many transfers to a follower that arrived damaged, the leader makes a new checkpoint.
const CHECKPOINT_REFUSALS_MAX: u32 = 2;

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
    Piece,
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

/// The state of a transfer to one follower.
#[derive(Debug, Default)]
pub(super) struct CheckpointSender {
    offer: Option<Rc<Offer>>,
    offset: u64,
    state: ChunkState,
    /// Whether the current chunk had been sent before the last heartbeat interval began.
    was_sent_before: bool,
    /// How often the follower has found the data damaged.
    refusals: u32,
}

/// The state of the current chunk.
#[derive(Debug, Default, PartialEq, Eq)]
enum ChunkState {
    #[default]
    None,
    /// The owner is reading it.
    Reading,
    /// It has been sent, and not been answered.
    Sent,
}

impl CheckpointSender {
    /// A heartbeat interval has passed. A chunk that was sent before it began may be lost, and is sent again.
    pub(super) fn on_interval(&mut self) {
        if std::mem::replace(&mut self.was_sent_before, self.state == ChunkState::Sent)
            && self.state == ChunkState::Sent
        {
            (self.state, self.was_sent_before) = (ChunkState::None, false);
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
        let Flow::Checkpoint(sending) = &mut leader.peers[position].flow else { return };
        if sending.state != ChunkState::None {
            return;
        }
        let outdated = |offer: &Rc<Offer>| offer.from.index < before;
        if sending.offer.as_ref().is_none_or(outdated) {
            sending.offer = leader.offer.clone().filter(|offer| !outdated(offer));
            sending.offset = 0;
        }
        let Some(offer) = &sending.offer else {
            if !std::mem::replace(&mut leader.offer_wanted, true) {
                effects.checkpoints.push(CheckpointWork::Wanted { from: before });
            }
            return;
        };
        // When all bytes have been sent, an empty chunk is next. The follower acknowledges the checkpoint, or asks for
        // it again.
        sending.state = ChunkState::Reading;
        let (checkpoint, offset) = (offer.checkpoint, sending.offset.min(offer.bytes));
        effects.checkpoints.push(CheckpointWork::Read { to: leader.peers[position].replica, checkpoint, offset });
    }

    /// The owner has read a chunk: at most [`CHECKPOINT_CHUNK_BYTES_MAX`] bytes from `offset` on, and no bytes only at
    /// the end. `None` if it cannot be read: then another checkpoint has to be offered.
    pub fn chunk(
        &mut self,
        to: ReplicaId,
        checkpoint: CheckpointId,
        offset: u64,
        bytes: Option<Bytes>,
        effects: &mut Effects,
    ) {
        let Some(sending) = self.sending(to) else { return };
        let awaited = sending.state == ChunkState::Reading && sending.offset == offset;
        let Some(offer) = sending.offer.clone().filter(|offer| awaited && offer.checkpoint == checkpoint) else {
            return;
        };
        let Some(bytes) = bytes.filter(|bytes| bytes.len() <= CHECKPOINT_CHUNK_BYTES_MAX) else {
            *sending = CheckpointSender::default();
            if let Role::Leader(leader) = &mut self.role {
                leader.offer = None;
            }
            return;
        };
        let (from, through, total) = (offer.from, offer.to, offer.bytes);
        (sending.state, sending.was_sent_before) = (ChunkState::Sent, false);
        let configuration = (offer.configuration.0, Rc::clone(&offer.configuration.1));
        let chunk = Chunk { checkpoint, from, to: through, configuration, total, offset, bytes };
        self.send_now(to, Message::Chunk(Box::new(chunk)), effects);
    }

    pub(super) fn on_chunk_reply(
        &mut self,
        now: Micros,
        from: ReplicaId,
        checkpoint: CheckpointId,
        (wanted, is_bad): (u64, bool),
        effects: &mut Effects,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peer(from) else { return };
        peer.last_contact = now;
        let Flow::Checkpoint(sending) = &mut peer.flow else { return };
        let total = sending.offer.as_ref().filter(|offer| offer.checkpoint == checkpoint).map(|offer| offer.bytes);
        // A chunk that was sent twice is also answered twice. The second answer asks for the next chunk, which is in
        // transit by then. If that were sent again too, every chunk up to the end would be sent twice.
        let is_repeated = wanted == sending.offset && !is_bad;
        if sending.state != ChunkState::Sent || is_repeated || total.is_none_or(|total| wanted > total) {
            return;
        }
        sending.refusals += u32::from(is_bad);
        (sending.offset, sending.state) = (wanted, ChunkState::None);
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
    pub(super) fn on_chunk(&mut self, from: ReplicaId, chunk: Chunk, effects: &mut Effects) {
        let end = chunk.offset.checked_add(chunk.bytes.len() as u64);
        let fits = end.is_some_and(|end| end <= chunk.total) && chunk.bytes.len() <= CHECKPOINT_CHUNK_BYTES_MAX;
        if !fits
            || chunk.from.term > self.term
            || chunk.to.index < chunk.from.index
            || chunk.configuration.0 > chunk.from.index
        {
            return;
        }
        if self.has_reached(chunk.from, effects) {
            if self.faulty.is_some() {
                return;
            }
            self.incoming = None;
            // Committed entries are in the log of every later leader.
            self.verified = self.verified.max(self.commit);
            return self.send_after(from, Message::Appended { matched: self.commit }, effects);
        }
        self.age = Age::default();
        if self.incoming.as_ref().is_none_or(|incoming| incoming.chunk.checkpoint != chunk.checkpoint) {
            let head = Chunk { bytes: Bytes::default(), ..chunk.clone() };
            self.incoming = Some(CheckpointReceiver { chunk: head, stored: 0, storing: 0 });
        }
        let Some(incoming) = &mut self.incoming else { return };
        let checkpoint = chunk.checkpoint;
        let fits = chunk.offset == incoming.stored || mutant!("chunks-stored-at-any-offset");
        if incoming.storing == 0 && fits && !chunk.bytes.is_empty() {
            incoming.storing = chunk.bytes.len() as u64;
            let last = incoming.stored + incoming.storing >= incoming.chunk.total;
            let offset = incoming.stored;
            let span = (incoming.chunk.from, incoming.chunk.to);
            effects.checkpoints.push(CheckpointWork::Store { checkpoint, span, offset, bytes: chunk.bytes, last });
        } else if incoming.storing == 0 {
            let wanted = incoming.stored;
            self.send_now(from, Message::ChunkReply { checkpoint, wanted, is_bad: false }, effects);
        }
    }

    /// Whether a checkpoint is being received that begins after this replica's commit index.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.chunk.from.index > self.commit)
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
        let Some(incoming) = self.incoming.as_mut().filter(|incoming| incoming.chunk.checkpoint == checkpoint) else {
            return;
        };
        if incoming.storing == 0 || incoming.stored != offset || self.faulty.is_some() {
            return;
        }
        match stored {
            Stored::Piece | Stored::Whole(_) => incoming.stored += incoming.storing,
            Stored::Failed | Stored::Bad => incoming.stored = 0,
        }
        incoming.storing = 0;
        let wanted = incoming.stored;
        match stored {
            Stored::Whole(reference) => self.install(reference, effects),
            Stored::Piece | Stored::Failed | Stored::Bad => {
                if let Some(leader) = self.leader.filter(|leader| *leader != self.me) {
                    let is_bad = stored == Stored::Bad;
                    self.send_now(leader, Message::ChunkReply { checkpoint, wanted, is_bad }, effects);
                }
            }
        }
        self.finish(effects);
    }

    /// Replaces state and log by a checkpoint that is stored completely.
    fn install(&mut self, reference: CheckpointRef, effects: &mut Effects) {
        let Some(CheckpointReceiver { chunk, .. }) = self.incoming.take() else { return };
        if matches!(self.role, Role::Leader(_)) || self.has_reached(chunk.from, effects) {
            return;
        }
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
        (self.commit, self.applied, self.consistent_from) = (chunk.from.index, chunk.from.index, chunk.to.index);
        if !self.is_promotable() {
            // It may have been campaigning. Without a vote it has no deadline any more, so nothing would end the
            // campaign.
            self.role = Role::Follower;
        }
        effects.checkpoints.push(CheckpointWork::Adopt { checkpoint: chunk.checkpoint, from: chunk.from });
        self.verified = self.verified.max(self.commit);
        if let Some(leader) = self.leader.filter(|leader| *leader != self.me) {
            self.send_after(leader, Message::Appended { matched: self.commit }, effects);
        }
    }
}
