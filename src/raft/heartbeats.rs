//! Batches of heartbeats: those of many groups between two stores travel in one frame. So a thousand idle groups do not
//! cost a thousand messages.
//!
//! ```text
//!  group 1 ─ Heartbeat ─┐                            ┌─ group 1
//!  group 2 ─ Heartbeat ─┼─► one frame ── network ──►─┼─ group 2 ── HeartbeatReply ─┐
//!  group 9 ─ Heartbeat ─┘                            └─ group 9 ── HeartbeatReply ─┴─► one frame back
//! ```
//!
//! Each heartbeat has the term, commit index and round of its own group. If a frame is lost or late, the next one says
//! the same again. And no group counts as alive because another one of its store is.

use super::{Envelope, Message};
use dkc_mutant::mutant;
use dkc_types::ids::{Index, ReadNumber, ReplicaId, Round, ShardId, Term};
use dkc_types::limits::HEARTBEATS_FRAME_MAX;
use dkc_types::location::StoreLocation;

/// One group's heartbeat, or the answer to one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat {
    /// The group.
    pub shard: ShardId,
    /// Sender.
    pub from: ReplicaId,
    /// Receiver.
    pub to: ReplicaId,
    /// The sender's term.
    pub term: Term,
    /// The number of the heartbeat round.
    pub round: Round,
    /// The leader's commit index; in an answer, up to where the follower's log is known to match.
    pub index: Index,
    /// The question that was answered; in an answer, the question that is asked (see `age.rs`).
    pub question: ReadNumber,
    /// Whether it is the answer to a heartbeat.
    pub is_reply: bool,
    /// Whether the leader says that the group is idle. False in an answer.
    pub is_idle: bool,
}

/// Heartbeats from one store to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatFrame {
    /// The receiving store.
    pub to: StoreLocation,
    /// At most [`HEARTBEATS_FRAME_MAX`].
    pub beats: Vec<Beat>,
}

/// Collects the heartbeats of a store by receiver. Frames come out in the order in which they were begun.
#[derive(Debug, Default)]
pub struct HeartbeatBatch {
    frames: Vec<HeartbeatFrame>,
}

impl HeartbeatBatch {
    /// Takes a message for the store at `to`, if it is a heartbeat or the answer to one. Other messages are returned.
    ///
    /// # Errors
    /// The message, if it has to be sent by itself.
    pub fn gather(&mut self, to: StoreLocation, envelope: Envelope) -> Result<(), Envelope> {
        let Some(beat) = Beat::of(&envelope) else { return Err(envelope) };
        match self.frames.iter_mut().find(|frame| frame.to == to && frame.beats.len() < HEARTBEATS_FRAME_MAX) {
            Some(frame) => frame.beats.push(beat),
            None => self.frames.push(HeartbeatFrame { to, beats: vec![beat] }),
        }
        Ok(())
    }

    /// Makes sure that a store gets a frame, if need be without heartbeats.
    pub fn add_receiver(&mut self, to: StoreLocation) {
        if self.frames.iter().all(|frame| frame.to != to) {
            self.frames.push(HeartbeatFrame { to, beats: Vec::new() });
        }
    }

    /// Returns what has been collected.
    pub fn take(&mut self) -> Vec<HeartbeatFrame> {
        std::mem::take(&mut self.frames)
    }
}

impl HeartbeatFrame {
    /// The messages that the frame was made of.
    pub fn envelopes(&self) -> impl Iterator<Item = Envelope> {
        // With one term for the whole frame, the terms of the other groups would be lost.
        let first = self.beats.first().map(|beat| beat.term);
        let term =
            move |beat: &Beat| if mutant!("frames-carry-one-term") { first.unwrap_or(beat.term) } else { beat.term };
        self.beats.iter().map(move |beat| Beat { term: term(beat), ..*beat }.envelope())
    }
}

impl Beat {
    /// A heartbeat, or the answer to one; nothing else.
    #[must_use]
    pub fn of(envelope: &Envelope) -> Option<Beat> {
        let &Envelope { shard, from, to, term, ref message } = envelope;
        let (round, index, question, is_reply, is_idle) = match *message {
            Message::Heartbeat { round, commit, answered, is_idle } => (round, commit, answered, false, is_idle),
            Message::HeartbeatReply { round, verified, question } => (round, verified, question, true, false),
            _ => return None,
        };
        Some(Beat { shard, from, to, term, round, index, question, is_reply, is_idle })
    }

    fn envelope(self) -> Envelope {
        let Beat { shard, from, to, term, round, index, question, is_reply, is_idle } = self;
        let message = if is_reply {
            Message::HeartbeatReply { round, verified: index, question }
        } else {
            Message::Heartbeat { round, commit: index, answered: question, is_idle }
        };
        Envelope { shard, from, to, term, message }
    }
}

#[cfg(test)]
mod tests {
    use crate::heartbeats::*;
    use dkc_types::ids::{NodeId, StoreId};

    #[test]
    fn beats_of_many_groups_share_a_frame_and_keep_their_terms() {
        let location = |node| StoreLocation { node: NodeId(node), store: StoreId(0) };
        let envelope = |shard: u32, to: u64| Envelope {
            shard: ShardId(shard),
            from: ReplicaId(1),
            to: ReplicaId(to),
            term: Term(u64::from(shard) + 10),
            message: Message::Heartbeat {
                round: Round(3),
                commit: Index(shard.into()),
                answered: ReadNumber(7),
                is_idle: shard == 2,
            },
        };
        let mut bundle = HeartbeatBatch::default();
        for shard in 0..5 {
            bundle.gather(location(2), envelope(shard, 2)).expect("a heartbeat");
            bundle.gather(location(3), envelope(shard, 3)).expect("a heartbeat");
        }
        let message = Message::HeartbeatReply { round: Round(9), verified: Index(4), question: ReadNumber(8) };
        let reply = Envelope { message, ..envelope(1, 2) };
        bundle.gather(location(2), reply.clone()).expect("an answer");
        let vote = Envelope { message: Message::VoteReply { granted: true }, ..envelope(1, 2) };
        assert_eq!(bundle.gather(location(2), vote.clone()), Err(vote));
        let frames = bundle.take();
        assert_eq!(frames.iter().map(|frame| frame.to.node.0).collect::<Vec<_>>(), [2, 3]);
        let expected: Vec<Envelope> = (0..5).map(|shard| envelope(shard, 2)).chain([reply]).collect();
        assert_eq!(frames[0].envelopes().collect::<Vec<_>>(), expected);
        assert!(bundle.take().is_empty());
    }

    #[test]
    fn a_frame_is_bounded() {
        let mut bundle = HeartbeatBatch::default();
        for shard in 0..=HEARTBEATS_FRAME_MAX as u32 {
            let message =
                Message::Heartbeat { round: Round(0), commit: Index(0), answered: ReadNumber(0), is_idle: false };
            let envelope =
                Envelope { shard: ShardId(shard), from: ReplicaId(1), to: ReplicaId(2), term: Term(1), message };
            bundle.gather(StoreLocation::default(), envelope).expect("a heartbeat");
        }
        assert_eq!(bundle.take().iter().map(|frame| frame.beats.len()).collect::<Vec<_>>(), [HEARTBEATS_FRAME_MAX, 1]);
    }
}
