//! The durable state of a simulated store: for each of its replicas, what recovery would find.
//!
//! A crash keeps any number of the log records that were not reported durable, from the oldest on: recovery cuts a torn
//! tail, and may find more than the store knew to be durable. Checkpoint files are durable before a record names them,
//! so they survive every crash.

use std::collections::{BTreeMap, VecDeque};

use dkc_raft::configuration::Configuration;
use dkc_raft::{Entry, RecoveredReplica};
use dkc_types::ids::{CheckpointNumber, EntryId, Index, ReplicaId, Term};
use dkc_wal::{CheckpointRef, Record};

/// The content of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CheckpointContent {
    pub(super) from: EntryId,
    pub(super) to: EntryId,
    /// The state at `from`.
    pub(super) state: u64,
    pub(super) configuration: (Index, Configuration),
}

/// What is durable of one group.
#[derive(Clone, Debug, Default)]
pub(super) struct DurableReplica {
    /// The highest replica id that ever was in this store; 0 if there was none.
    pub(super) replica: ReplicaId,
    pub(super) term: Term,
    pub(super) vote: ReplicaId,
    pub(super) commit: Index,
    /// The entry before the first one in `entries`.
    pub(super) base: EntryId,
    pub(super) entries: VecDeque<Entry>,
    pub(super) kept: Option<CheckpointRef>,
    /// The configuration before the first entry.
    pub(super) initial: Configuration,
}

impl DurableReplica {
    pub(super) fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base, Entry::id)
    }

    /// Whether the entry is in the log or covered by a checkpoint.
    pub(super) fn holds(&self, point: EntryId) -> bool {
        if point.index <= self.base.index {
            return point.index < self.base.index || point == self.base;
        }
        let position = (point.index.0 - self.base.index.0 - 1) as usize;
        self.entries.get(position).is_some_and(|entry| entry.term == point.term)
    }

    /// Applies a log record, as recovery would.
    pub(super) fn fold(&mut self, record: &Record) -> Result<(), String> {
        match record {
            Record::ReplicaAdded { replica, .. } => {
                *self = DurableReplica { replica: *replica, ..DurableReplica::default() }
            }
            Record::ReplicaRemoved { .. } | Record::Split { .. } => return Err("log: no replica ends here".into()),
            Record::HardState { term, vote, commit, .. } => {
                let vote_moves = *term == self.term && self.vote != ReplicaId::NONE && *vote != self.vote;
                if *term < self.term || vote_moves || *commit > self.last().index {
                    return Err("log: a term goes back, a vote changes, or a commit index is ahead".into());
                }
                (self.term, self.vote, self.commit) = (*term, *vote, self.commit.max(*commit));
            }
            Record::Entry { term, index, commit, payload, .. } => {
                let last = self.last();
                if *index != last.index.next() || *term < last.term || *term > self.term || *commit >= *index {
                    return Err(format!("log: entry {index} of term {term} does not follow {last:?}"));
                }
                self.entries.push_back(Entry { term: *term, index: *index, payload: payload.clone() });
                self.commit = self.commit.max(*commit);
            }
            Record::Truncate { last, .. } => {
                if last.index < self.commit || last.index >= self.last().index || !self.holds(*last) {
                    return Err(format!("log: it is cut at {last:?}, which is committed or not in it"));
                }
                self.entries.truncate((last.index.0 - self.base.index.0) as usize);
            }
            Record::Checkpoint { kept, .. } => {
                let newest = kept.newest.ok_or("log: a record of no checkpoint")?;
                if !self.holds(newest.to) || !self.holds(newest.from) {
                    return Err("log: a checkpoint is ahead of it (C4)".into());
                }
                self.purge(newest);
            }
            Record::ReceivedCheckpoint { kept, .. } => {
                let newest = kept.newest.ok_or("log: a record of no checkpoint")?;
                if newest.from.index <= self.commit {
                    return Err("log: a checkpoint is installed over what is committed".into());
                }
                self.entries.clear();
                self.commit = newest.from.index;
                self.purge(newest);
            }
        }
        Ok(())
    }

    /// Drops the entries that the checkpoint covers.
    fn purge(&mut self, newest: CheckpointRef) {
        self.kept = Some(newest);
        while self.entries.pop_front_if(|entry| entry.index <= newest.from.index).is_some() {}
        self.base = newest.from;
    }

    /// What a replica starts from, and the state of its checkpoint.
    pub(super) fn restore(
        &self,
        files: &BTreeMap<CheckpointNumber, CheckpointContent>,
    ) -> Result<(RecoveredReplica, u64), String> {
        let (configuration, state, to) = match self.kept {
            None => ((Index(0), self.initial.clone()), 0, Index(0)),
            Some(kept) => {
                let file = files.get(&kept.number).ok_or("a checkpoint's file is missing")?;
                (file.configuration.clone(), file.state, file.to.index)
            }
        };
        let restored = RecoveredReplica {
            term: self.term,
            vote: self.vote,
            commit: self.commit,
            applied: self.base.index,
            consistent_from: to,
            before: self.base,
            configuration,
            entries: self.entries.clone(),
        };
        Ok((restored, state))
    }
}
