//! The messages between the replicas of a group, and the effects of a step: what the owner has to write, send and
//! answer.

use std::rc::Rc;

use super::configuration::{Configuration, SPLIT};
use super::reads::ReadAnswer;
use super::snapshot_transfer::{Bytes, CheckpointId, CheckpointWork};
use dkc_types::ids::{AppendNumber, EntryId, Index, ReadNumber, ReplicaId, Round, ShardId, Term};
use dkc_wal::Record;

/// An entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term in which it was proposed.
    pub term: Term,
    /// Its index.
    pub index: Index,
    /// Its content. Log, messages and records share it.
    pub payload: Rc<Vec<u8>>,
}

impl Entry {
    /// Its index and term.
    #[must_use]
    pub fn id(&self) -> EntryId {
        EntryId { index: self.index, term: self.term }
    }

    /// Whether this is a split entry. No entry behind it is ever applied.
    #[must_use]
    pub fn is_split(&self) -> bool {
        self.payload[..] == SPLIT
    }
}

/// A message with its sender and receiver. Replica ids are never reused in a group, so a message for a replica that was
/// removed does not reach the next one in the same store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The shard.
    pub shard: ShardId,
    /// Sender.
    pub from: ReplicaId,
    /// Receiver.
    pub to: ReplicaId,
    /// The sender's term.
    pub term: Term,
    /// Content.
    pub message: Message,
}

/// What replicas send to each other. Some messages a replica also sends to itself; they arrive when its log is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Pre-vote: asks whether the sender could win an election in the next term. Changes nothing at the receiver.
    PreVoteRequest {
        /// The term that the sender would begin.
        campaign: Term,
        /// The last entry of the sender's log.
        last: EntryId,
    },
    /// The answer to a pre-vote request.
    PreVoteReply {
        /// The term that was asked about.
        campaign: Term,
        /// Whether the replica would grant its vote.
        granted: bool,
    },
    /// The sender is a candidate in its term, and asks for a vote.
    VoteRequest {
        /// The last entry of its log, which is durable.
        last: EntryId,
        /// The leader has asked it to campaign (leadership transfer). So a live leader is no reason to refuse the vote.
        transfer: bool,
    },
    /// The answer to a vote request.
    VoteReply {
        /// Whether the vote was granted.
        granted: bool,
    },
    /// Entries from the leader (AppendEntries). Without entries it tells the commit index, or finds out where the logs
    /// match.
    Append {
        /// The number of this append among those to this replica in this term.
        number: AppendNumber,
        /// The entry before the first one in `entries`.
        previous: EntryId,
        /// The leader's commit index.
        commit: Index,
        /// The entries, in order and without gaps.
        entries: Vec<Entry>,
    },
    /// The log matches the leader's up to an index, and is durable up to there.
    Appended {
        /// That index.
        matched: Index,
    },
    /// The log does not hold the entry `previous` of an append.
    Rejected {
        /// The number of that append.
        number: AppendNumber,
        /// The index of `previous`.
        previous: Index,
        /// The last entry at or before that index whose term is not higher than the term of `previous`. The logs can
        /// match up to there, but not after it.
        hint: EntryId,
        /// The last index of the log.
        last: Index,
    },
    /// The sender is the leader of its term.
    Heartbeat {
        /// The number of the heartbeat round. If a quorum answers a round, the leader still led when it began.
        round: Round,
        /// The leader's commit index.
        commit: Index,
        /// The last question of the receiver (see `age.rs`) that had arrived before a round which a quorum has
        /// answered. When the receiver asked it, no entry after `commit` was committed.
        answered: ReadNumber,
        /// The group is idle: the next heartbeat may take long (see `idle.rs`).
        is_idle: bool,
    },
    /// The answer to a heartbeat.
    HeartbeatReply {
        /// The round of the heartbeat.
        round: Round,
        /// The log is known to match this leader's up to here. Only what was compared in this run of the process
        /// counts.
        verified: Index,
        /// Asks up to where entries are committed; see `age.rs`.
        question: ReadNumber,
    },
    /// The term of the receiver is over. This answers messages from the leader of an earlier term.
    StaleTerm,
    /// A chunk of a checkpoint (snapshot transfer).
    Chunk(Box<Chunk>),
    /// How much of a checkpoint is stored.
    ChunkReply {
        /// The checkpoint.
        checkpoint: CheckpointId,
        /// The offset of the next byte that is wanted.
        wanted: u64,
        /// The received data was damaged. If that happens again, the leader has to send another checkpoint.
        is_bad: bool,
        /// How many bytes from `wanted` on the receiver can buffer.
        window_bytes: u64,
    },
    /// Leadership transfer: asks the receiver to campaign at once, if its log ends like the leader's.
    TimeoutNow {
        /// The last entry of the leader's log.
        last: EntryId,
        /// The leader's newest heartbeat round. A leader that gives up a transfer begins another round. So a receiver
        /// that knows a later round ignores this request.
        round: Round,
    },
    /// A follower asks for a read index: the index at which a read is linearizable.
    ReadRequest {
        /// Identifies the answer.
        number: ReadNumber,
    },
    /// The answer to a read request.
    ReadReply {
        /// The number of the request.
        number: ReadNumber,
        /// The read index; `None` if the replica that was asked cannot tell.
        index: Option<Index>,
    },
}

/// A chunk of a checkpoint, with what the receiver has to know about the whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The checkpoint. Equal ids mean equal content.
    pub checkpoint: CheckpointId,
    /// The log continues after this entry.
    pub from: EntryId,
    /// The state is consistent once the log is applied up to this entry.
    pub to: EntryId,
    /// The configuration in effect at `from`, and the index of its entry.
    pub configuration: (Index, Rc<Configuration>),
    /// The size of the whole checkpoint in bytes.
    pub total: u64,
    /// The offset of this chunk.
    pub offset: u64,
    /// The data of this chunk.
    pub bytes: Bytes,
}

/// An event that the owner may have to act on, or to report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This replica has begun a term because a quorum had no leader. Transfers and splits do not count.
    Campaigns,
    /// This replica has become the leader.
    Leads,
    /// It is the leader no more. What it has proposed may still be committed.
    SteppedDown,
    /// A follower has lost log entries that it had acknowledged: its disk was replaced, or does not honour fsync. This
    /// leader sends it nothing more. It has to be replaced by a replica with a new id.
    Lost(ReplicaId),
    /// A follower needs a checkpoint, and finds each one damaged that it receives. So it never catches up, probably
    /// because its memory or disk is broken. Reported once.
    DamagedCheckpoints(ReplicaId),
    /// This replica's state contradicts that of the group. It has stopped for good.
    Faulty(&'static str),
}

/// What the owner has to do after some steps of a group, sorted by what each thing has to wait for.
#[derive(Debug, Default)]
pub struct Effects {
    /// Records for the store's write-ahead log, in order.
    pub records: Vec<Record>,
    /// Messages that can leave at once, because they do not depend on the records of this step.
    pub send_now: Vec<Envelope>,
    /// Messages that wait until all records of this step, and all before them, are durable. Some are for the replica
    /// itself.
    pub send_after: Vec<Envelope>,
    /// Answers to reads.
    pub reads: Vec<ReadAnswer>,
    /// Work on checkpoints.
    pub checkpoints: Vec<CheckpointWork>,
    /// Events.
    pub notices: Vec<Notice>,
}

impl Effects {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
            && self.send_now.is_empty()
            && self.send_after.is_empty()
            && self.reads.is_empty()
            && self.checkpoints.is_empty()
            && self.notices.is_empty()
    }
}
