//! A simulated store: its running replicas, and their common log. Some messages must wait until the log is durable.

use std::collections::{BTreeMap, VecDeque};

use super::disk::{CheckpointContent, DurableReplica};
use dkc_raft::commit_coalescer::CommitCoalescer;
use dkc_raft::heartbeats::HeartbeatBatch;
use dkc_raft::snapshot_transfer::{CheckpointId, CheckpointWork};
use dkc_raft::{Envelope, Group};
use dkc_types::ids::{CheckpointNumber, EntryId, Index, Micros, NodeId, ReadToken, ReplicaId, StoreId, Term};
use dkc_types::location::StoreLocation;
use dkc_wal::Record;

/// A running replica.
pub(super) struct SimReplica {
    pub(super) group: Group,
    /// Digest of all applied entries.
    pub(super) state: u64,
    /// Its state after its last step.
    pub(super) seen: LastSeen,
    /// A checkpoint that was begun: the entry at which it began, and the state there.
    pub(super) begun: Option<(EntryId, u64)>,
    /// The entry of the newest checkpoint. The log on disk begins after it.
    pub(super) kept_from: Index,
    /// From this index on the state is consistent. Before that it may mix pages of different moments.
    pub(super) consistent_from: Index,
    /// The chunks of checkpoints that have arrived.
    pub(super) incoming: BTreeMap<CheckpointId, Vec<u8>>,
    /// Reads that wait for an answer.
    pub(super) reads: BTreeMap<ReadToken, PendingRead>,
    /// What the group has requested for its checkpoints.
    pub(super) checkpoint_work: VecDeque<CheckpointWork>,
    /// When this leader last heard from each member.
    pub(super) heard: BTreeMap<ReplicaId, Micros>,
}

/// What was true when a read was requested.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingRead {
    /// The last committed entry.
    pub(super) committed: Index,
    /// The number of the event.
    pub(super) event: u64,
    /// Term and configuration, if the replica was a leader.
    pub(super) of: Option<(Term, Index)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastSeen {
    pub(super) term: Term,
    pub(super) vote: ReplicaId,
    pub(super) commit: Index,
    pub(super) applied: Index,
    pub(super) leads_in: Term,
    pub(super) configured: Index,
    /// Since when it has had that configuration.
    pub(super) configured_at: Micros,
}

impl SimReplica {
    pub(super) fn new(group: Group, state: u64, kept_from: Index, consistent_from: Index) -> SimReplica {
        let seen = LastSeen {
            term: group.term(),
            vote: group.vote(),
            commit: group.commit(),
            applied: group.applied(),
            leads_in: Term(0),
            configured: Index(0),
            configured_at: Micros(0),
        };
        SimReplica {
            group,
            state,
            seen,
            begun: None,
            kept_from,
            consistent_from,
            incoming: BTreeMap::new(),
            reads: BTreeMap::new(),
            checkpoint_work: VecDeque::new(),
            heard: BTreeMap::new(),
        }
    }
}

pub(super) struct Store {
    pub(super) place: StoreLocation,
    /// By group. All are `None` while the store is down.
    pub(super) replicas: Vec<Option<SimReplica>>,
    pub(super) is_up: bool,
    pub(super) durable: Vec<DurableReplica>,
    /// By group.
    pub(super) files: Vec<BTreeMap<CheckpointNumber, CheckpointContent>>,
    /// Log records that are not durable, with their groups. The position of the first one is `durable_to`.
    pending: VecDeque<(usize, Record)>,
    durable_to: u64,
    /// Where the write under way ends.
    writing: Option<u64>,
    /// Messages awaiting fsync, with the log position that must be durable first.
    awaiting_fsync: VecDeque<(u64, Envelope)>,
    pub(super) bundle: HeartbeatBatch,
    pub(super) commit_updates: CommitCoalescer,
    /// The disk completes nothing.
    pub(super) disk_hangs: bool,
    /// Its clock stands still: it receives messages, but no timeout ever expires.
    pub(super) clock_stopped: bool,
    /// When the log last made progress, or had nothing to write.
    pub(super) progress_at: Micros,
    next_number: CheckpointNumber,
    /// How often it was started.
    pub(super) lives: u64,
}

impl Store {
    pub(super) fn new(number: u64, groups: usize) -> Store {
        Store {
            place: StoreLocation { node: NodeId(number + 1), store: StoreId(0) },
            replicas: std::iter::repeat_with(|| None).take(groups).collect(),
            is_up: false,
            durable: vec![DurableReplica::default(); groups],
            files: vec![BTreeMap::new(); groups],
            pending: VecDeque::new(),
            durable_to: 0,
            writing: None,
            awaiting_fsync: VecDeque::new(),
            bundle: HeartbeatBatch::default(),
            commit_updates: CommitCoalescer::default(),
            disk_hangs: false,
            clock_stopped: false,
            progress_at: Micros(0),
            next_number: CheckpointNumber(0),
            lives: 0,
        }
    }

    pub(super) fn log(&mut self, group: usize, record: Record) {
        self.pending.push_back((group, record));
    }

    /// The position behind the last record.
    pub(super) fn appended(&self) -> u64 {
        self.durable_to + self.pending.len() as u64
    }

    /// Holds a message back until everything logged so far is durable.
    pub(super) fn send_after_fsync(&mut self, envelope: Envelope) {
        let at = self.appended();
        self.awaiting_fsync.push_back((at, envelope));
    }

    /// The next message for which the log is durable far enough.
    pub(super) fn next_after_fsync(&mut self) -> Option<Envelope> {
        let durable = self.durable_to;
        self.awaiting_fsync.pop_front_if(|(at, _)| *at <= durable).map(|(_, envelope)| envelope)
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether some replica has checkpoint work left.
    pub(super) fn has_work(&self) -> bool {
        self.replicas.iter().flatten().any(|replica| !replica.checkpoint_work.is_empty())
    }

    /// Starts a write of all waiting records, unless one is under way. Returns whether one is under way now.
    pub(super) fn begin_write(&mut self) -> bool {
        if self.writing.is_none() && !self.pending.is_empty() {
            self.writing = Some(self.appended());
        }
        self.writing.is_some()
    }

    /// The write under way has become durable.
    pub(super) fn end_write(&mut self, now: Micros) -> Result<(), String> {
        let Some(end) = self.writing.take() else { return Ok(()) };
        self.progress_at = now;
        self.persist(end - self.durable_to)
    }

    fn persist(&mut self, records: u64) -> Result<(), String> {
        for _ in 0..records {
            let Some((group, record)) = self.pending.pop_front() else { break };
            self.durable_to += 1;
            self.durable[group].fold(&record)?;
        }
        Ok(())
    }

    /// The process crashes. Of the records that were not durable, `survive` are found after the restart.
    pub(super) fn crash(&mut self, survive: u64) -> Result<(), String> {
        self.persist(survive.min(self.pending.len() as u64))?;
        self.pending.clear();
        self.awaiting_fsync.clear();
        self.writing = None;
        (self.is_up, self.clock_stopped) = (false, false);
        self.bundle = HeartbeatBatch::default();
        self.commit_updates = CommitCoalescer::default();
        self.replicas.iter_mut().for_each(|replica| *replica = None);
        Ok(())
    }

    pub(super) fn number(&mut self) -> CheckpointNumber {
        self.next_number = self.next_number.next();
        self.next_number
    }
}
