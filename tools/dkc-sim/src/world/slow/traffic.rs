//! Watches the Raft messages of a world without faults, for `elections` and for data that is sent again.

use std::collections::BTreeSet;

use super::elections::{Circumstances, Elections};
use dkc_raft::snapshot_transfer::CheckpointId;
use dkc_raft::{Envelope, Message};
use dkc_types::ids::{Index, ReplicaId, ShardId, Term};

/// Repeated data may be this share of all data, plus a few small entries: a new leader has to find out where a log ends.
const REPEATED_PERCENT_MAX: usize = 20;
const REPEATED_BYTES_FREE: usize = 4 << 10;
/// The most bytes that may wait in front of a heartbeat in its send buffer.
const HEARTBEAT_BACKLOG_BYTES_MAX: u64 = 64 << 10;

/// The data that leaders have sent. `K` identifies a piece of it within a shard.
#[derive(Default)]
struct Sent<K> {
    pieces: BTreeSet<(ShardId, Term, ReplicaId, K)>,
    bytes: usize,
    repeated_bytes: usize,
}

impl<K: Ord> Sent<K> {
    fn note(&mut self, envelope: &Envelope, piece: K, bytes: usize) {
        match self.pieces.insert((envelope.shard, envelope.term, envelope.to, piece)) {
            true => self.bytes += bytes,
            false => self.repeated_bytes += bytes,
        }
    }

    fn complaint(&self, what: &str) -> Option<String> {
        let Sent { bytes, repeated_bytes, .. } = self;
        (*repeated_bytes > bytes * REPEATED_PERCENT_MAX / 100 + REPEATED_BYTES_FREE)
            .then(|| format!("{what} are sent again: {repeated_bytes} bytes beside {bytes}"))
    }
}

/// The messages since the cluster has begun to serve.
#[derive(Default)]
pub(in crate::world) struct Traffic {
    entries: Sent<Index>,
    chunks: Sent<(CheckpointId, u64)>,
    pub(super) elections: Elections,
    heartbeat_backlog_bytes: u64,
}

impl Traffic {
    pub(super) fn note(&mut self, envelope: &Envelope, circumstances: Circumstances) {
        self.elections.note(envelope, circumstances);
        match &envelope.message {
            Message::Append { entries, .. } => {
                entries.iter().for_each(|entry| self.entries.note(envelope, entry.index, entry.payload.len()));
            }
            // An empty chunk is a probe. The small first chunk is repeated until the receiver has room for another snapshot.
            Message::Chunk(chunk) if !chunk.bytes.is_empty() && chunk.offset > 0 => {
                self.chunks.note(envelope, (chunk.checkpoint, chunk.offset), chunk.bytes.len());
            }
            _ => {}
        }
    }

    /// Notes heartbeats that are queued behind this many bytes.
    pub(in crate::world) fn note_heartbeats(&mut self, backlog_bytes: u64) {
        self.heartbeat_backlog_bytes = self.heartbeat_backlog_bytes.max(backlog_bytes);
    }

    /// The checks that fail.
    pub(super) fn complaints(&self) -> impl Iterator<Item = String> {
        let backlog = Some(self.heartbeat_backlog_bytes).filter(|bytes| *bytes > HEARTBEAT_BACKLOG_BYTES_MAX);
        let heartbeats = backlog.map(|bytes| format!("heartbeats wait behind {bytes} bytes"));
        [self.elections.complaint(), heartbeats, self.entries.complaint("entries"), self.chunks.complaint("chunks")]
            .into_iter()
            .flatten()
    }
}
