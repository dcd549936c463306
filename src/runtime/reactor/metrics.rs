//! The counters of a store's metrics: plain numbers that belong to the store's thread, so that counting costs next to
//! nothing. Other threads get a copy ([`StoreReport`]).

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use crate::gateway::{ConnectionId, ReplyFrame};
use crate::store::output::ReplicaEvent;
use crate::store::scrub::ScrubStatus;
use crate::types::error::ErrorCode;
use crate::types::ids::{Micros, NodeId, NodeNumber, ShardId};
use crate::types::latency::LatencyHistogram;
use crate::types::limits::REQUEST_WAIT_MICROS_MAX;
use crate::types::location::StoreLocation;
use crate::types::quota::QuotaUse;
use crate::types::status::{NamespaceSize, StoreStatus};
use crate::wal::DiskError;
use crate::wire::frame::FrameKind;

/// The kinds of requests that metrics distinguish, with the values of their label.
pub const KINDS: [(FrameKind, &str); 10] = [
    (FrameKind::Hello, "hello"),
    (FrameKind::Increment, "increment"),
    (FrameKind::Get, "get"),
    (FrameKind::TopK, "top"),
    (FrameKind::Status, "status"),
    (FrameKind::OpenSession, "open_session"),
    (FrameKind::AttachSession, "attach_session"),
    (FrameKind::CloseSession, "close_session"),
    (FrameKind::Resolve, "resolve"),
    (FrameKind::Scan, "scan"),
];
/// Significant decimal digits of recorded times.
const DIGITS: u8 = 2;

/// A histogram of durations.
#[derive(Clone, Debug)]
pub struct DurationHistogram {
    histogram: Histogram<u64>,
    sum_micros: u64,
}

impl Default for DurationHistogram {
    fn default() -> DurationHistogram {
        // A request ends at the latest after this time. Longer times, such as a stalled disk, have metrics of their
        // own.
        let histogram = Histogram::new_with_bounds(1, 2 * REQUEST_WAIT_MICROS_MAX, DIGITS);
        DurationHistogram { histogram: histogram.expect("possible bounds"), sum_micros: 0 }
    }
}

impl DurationHistogram {
    /// Adds one duration.
    pub fn record(&mut self, micros: u64) {
        self.histogram.saturating_record(micros);
        self.sum_micros += micros;
    }

    /// How many durations were recorded.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.histogram.len()
    }

    /// The sum of the recorded durations.
    #[must_use]
    pub fn sum_micros(&self) -> u64 {
        self.sum_micros
    }

    /// The same durations in the coarser buckets of a status.
    #[must_use]
    pub fn coarse(&self) -> LatencyHistogram {
        let mut coarse = LatencyHistogram::default();
        self.histogram
            .iter_recorded()
            .for_each(|value| coarse.record(value.value_iterated_to(), value.count_at_value()));
        coarse
    }

    /// For each of these bounds, in ascending order, how many durations were not longer. A bound is exact to 1 %.
    #[must_use]
    pub fn cumulative_counts(&self, bounds_micros: &[u64]) -> Vec<u64> {
        let mut counts = vec![0; bounds_micros.len()];
        for value in self.histogram.iter_recorded() {
            let bucket = bounds_micros.partition_point(|bound| *bound < value.value_iterated_to());
            counts.iter_mut().skip(bucket).for_each(|count| *count += value.count_at_value());
        }
        counts
    }
}

/// The status and the metrics of a store, for other threads.
#[derive(Clone, Debug, Default)]
pub struct StoreReport {
    /// The status.
    pub status: StoreStatus,
    /// What the store has counted since the server was started.
    pub metrics: Metrics,
    /// The size of each namespace, without the default one.
    pub namespaces: Vec<NamespaceSize>,
    /// The use of each memory quota.
    pub quotas: Vec<QuotaUse>,
    /// The number of each node of the cluster.
    pub node_numbers: BTreeMap<NodeId, NodeNumber>,
    /// How far the node's clock is ahead of the cluster's. `None` while the store does not know the cluster's time.
    pub clock_offset_micros: Option<i64>,
    /// What scrubbing has done.
    pub scrub: ScrubStatus,
    /// The epoch of its gateway's map.
    pub map_epoch: u64,
    /// Whether it reaches the leader of any shard.
    pub reaches_leader: bool,
}

/// A count for each error code.
#[derive(Clone, Debug)]
struct CodeCounts([u64; ErrorCode::COUNT]);

impl Default for CodeCounts {
    fn default() -> CodeCounts {
        CodeCounts([0; _])
    }
}

/// What a store has counted since the server was started.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// Answers to requests, by kind and error code. Kind 0 is anything that is no known request.
    answers: [CodeCounts; KINDS.len() + 1],
    /// Keys in requests that were not refused, by kind.
    keys: [u64; KINDS.len() + 1],
    /// Keys and queries in reads that were not refused.
    reads: u64,
    /// Times of increments, gets and TopKs, from reading the request until its answer was ready.
    requests: [DurationHistogram; 3],
    /// Times of writes to the log, until they were durable.
    pub log_writes: DurationHistogram,
    /// Client connections that were refused for lack of room.
    pub refused_connections: u64,
    /// TLS handshakes of clients that failed.
    pub failed_handshakes: u64,
    /// Open connections that a secure port would refuse.
    pub anonymous_connections: u64,
    /// Closed ones, of the whole node.
    pub anonymous_connections_closed: u64,
    /// The time until the node's own certificate expires, if it has one.
    pub certificate_seconds_left: Option<i64>,
    /// The time until any certificate of its chain expires.
    pub chain_seconds_left: Option<i64>,
    /// How long the turns of the event loop took.
    pub turns: DurationHistogram,
    /// How often the event loop has asked the kernel for events.
    pub waits: u64,
    /// System calls that received from a socket.
    pub receives: u64,
    /// System calls that sent to a socket.
    pub sends: u64,
    /// System calls that submitted disk operations.
    pub submissions: u64,
    /// How often another thread has woken the store.
    pub wakeups: u64,
    /// Disk operations that failed because too many files were open.
    pub file_limit_errors: u64,
    /// Whether such an error is the reason why the disk last had no room.
    pub lacks_files: bool,
    /// How often a replica here became leader.
    pub leaderships: u64,
    /// How often a shard with a replica here changed its leader.
    pub leader_changes: u64,
    leaders: BTreeMap<ShardId, StoreLocation>,
    /// How often a replica here was restored from another one's checkpoint (in Raft, InstallSnapshot).
    pub snapshot_transfers: u64,
    /// Passes of replica checks that leaders here have finished.
    pub replica_check_passes: u64,
    /// Replicas here that were split.
    pub replica_splits: u64,
    /// Mismatches that they have found.
    pub replica_mismatches: u64,
    /// The Redis commands that all stores of the node have refused, by name.
    pub refused_commands: BTreeMap<&'static str, u64>,
    /// Keys with a deadline in the shards that are led here.
    pub expiring_keys: u64,
    /// Due keys that leaders here have put into sweeps.
    pub swept_keys: u64,
    /// Keys that the store has visited in search of due keys.
    pub sweep_scanned_keys: u64,
    /// TopK rounds that the store has run.
    pub top_rounds: u64,
    /// Refusals by limit, and corrections.
    pub metering: crate::gateway::MeteringCounts,
    /// Keys that table scans have visited because a TopK found too few candidates.
    pub top_scanned_keys: u64,
    /// The memory and the history of the ordered indexes.
    pub indexes: crate::counters::IndexTotals,
    /// The memory of expired data that is held back after a jump of the clock.
    pub held_back_bytes: u64,
    /// Event ids in all replicas here.
    pub event_ids: u64,
    /// Their memory.
    pub event_id_bytes: u64,
    /// Holds in the shards that are led here.
    pub holds: u64,
    /// The memory of the holds in all replicas here.
    pub hold_bytes: u64,
    /// Expired holds and refused reservations.
    pub hold_counts: crate::store::HoldCounts,
    /// The memory of the deduplication tables.
    pub session_bytes: u64,
    /// How many more bytes of memory the counters would use without compression.
    pub compression_saved_bytes: u64,
    /// How many stores are reached only through a relay now.
    pub relayed_peers: u64,
    /// Elections that replicas here have started because a quorum had no leader.
    pub timeout_elections: u64,
    /// The present election timeout.
    pub election_micros: u64,
    /// The round-trip time to each node that the store talks to.
    pub round_trip_micros: BTreeMap<NodeId, u64>,
}

impl Metrics {
    /// Replies are on their way to clients. Returns when the oldest of their requests arrived.
    pub fn answered(&mut self, now: Micros, frames: &[ReplyFrame]) -> Micros {
        let mut oldest = now;
        for frame in frames.iter().filter(|frame| frame.answers && frame.connection != ConnectionId::PROBE) {
            oldest = oldest.min(frame.asked.since);
            let kind = usize::from(match frame.asked.kind {
                kind if [
                    FrameKind::Update,
                    FrameKind::Operate,
                    FrameKind::Events,
                    FrameKind::Reserve,
                    FrameKind::Release,
                    FrameKind::LinkedEvents,
                ]
                .iter()
                .any(|write| *write as u8 == kind) =>
                {
                    FrameKind::Increment as u8
                }
                kind if kind == FrameKind::Lookup as u8 => FrameKind::Get as u8,
                kind if kind == FrameKind::TopRecent as u8 => FrameKind::TopK as u8,
                kind => kind,
            });
            let kind = if kind <= KINDS.len() { kind } else { 0 };
            let code = frame.refused.unwrap_or(ErrorCode::Ok);
            self.answers[kind].0[code as usize] += 1;
            if frame.refused.is_none() {
                self.keys[kind] += u64::from(frame.asked.keys);
                self.reads += u64::from(frame.asked.reads);
            }
            if let Some(durations) =
                kind.checked_sub(FrameKind::Increment as usize).and_then(|at| self.requests.get_mut(at))
            {
                durations.record(now.0.saturating_sub(frame.asked.since.0));
            }
        }
        oldest
    }

    /// A disk operation has ended.
    pub fn disk_operation_ended(&mut self, result: &Result<(), DiskError>) {
        match result {
            Err(DiskError::TooManyFiles) => {
                self.file_limit_errors += 1;
                self.lacks_files = true;
            }
            Err(DiskError::Full) => self.lacks_files = false,
            Ok(()) | Err(DiskError::Failed(_)) => {}
        }
    }

    /// Counts an event of a replica.
    pub fn note(&mut self, event: &ReplicaEvent) {
        match event {
            ReplicaEvent::Leads { .. } => self.leaderships += 1,
            ReplicaEvent::Follows { shard, leader } => {
                let before = self.leaders.insert(*shard, *leader);
                self.leader_changes += u64::from(before.is_some_and(|before| before != *leader));
            }
            ReplicaEvent::CaughtUpByCheckpoint { .. } => self.snapshot_transfers += 1,
            ReplicaEvent::Split { shard, .. } => {
                self.leaders.remove(shard);
                self.replica_splits += 1;
            }
            ReplicaEvent::CheckPassEnded { .. } => self.replica_check_passes += 1,
            ReplicaEvent::Mismatch { .. } => self.replica_mismatches += 1,
            ReplicaEvent::Disputed { .. }
            | ReplicaEvent::LeaderAnnounced { .. }
            | ReplicaEvent::Begins { .. }
            | ReplicaEvent::Ends { .. }
            | ReplicaEvent::Lost { .. }
            | ReplicaEvent::FreesHeldBack { .. }
            | ReplicaEvent::DamagedCheckpoints { .. } => {}
        }
    }

    /// How many requests were answered, by kind and error code.
    pub fn answers(&self) -> impl Iterator<Item = (&'static str, ErrorCode, u64)> {
        let kinds = [(None, "other")].into_iter().chain(KINDS.map(|(kind, name)| (Some(kind), name)));
        kinds.flat_map(|(kind, name)| {
            let counts = &self.answers[kind.map_or(0, |kind| kind as usize)].0;
            let codes = (0..).zip(counts).filter(|(_, count)| **count > 0);
            codes.filter_map(move |(code, count)| Some((name, ErrorCode::from_u8(code)?, *count)))
        })
    }

    /// How many keys were incremented, and how many were read.
    pub fn keys(&self) -> [(&'static str, u64); 2] {
        [("increment", self.keys[FrameKind::Increment as usize]), ("get", self.keys[FrameKind::Get as usize])]
    }

    /// Adds the load of the store's clients to its status.
    pub fn add_load(&self, status: &mut StoreStatus) {
        status.keys_incremented = self.keys[FrameKind::Increment as usize];
        status.keys_read = self.reads;
        status.increment_latency = self.requests[0].coarse();
    }

    /// How long requests took.
    pub fn requests(&self) -> impl Iterator<Item = (&'static str, &DurationHistogram)> {
        ["increment", "get", "top"].into_iter().zip(&self.requests)
    }
}

#[cfg(test)]
mod tests {
    use crate::gateway::RequestInfo;
    use crate::runtime::reactor::metrics::*;

    #[test]
    fn request_kinds_are_listed_in_numeric_order() {
        assert!((1..).zip(KINDS).all(|(number, (kind, _))| kind as usize == number));
    }

    #[test]
    fn what_is_answered_is_counted_once() {
        let mut metrics = Metrics::default();
        let frame = |kind, refused, answers| ReplyFrame {
            unencoded: None,
            connection: ConnectionId(1),
            range: 0..0,
            answers,
            asked: RequestInfo::new(kind, 7, Micros(1_000)),
            refused,
            released: 0,
            close: false,
        };
        let increment = FrameKind::Increment as u8;
        let frames = [
            frame(increment, None, true),
            frame(increment, Some(ErrorCode::Overloaded), true),
            frame(FrameKind::Update as u8, None, true),
            frame(increment, None, false),
            frame(FrameKind::TopRecent as u8, None, true),
            frame(200, Some(ErrorCode::Unsupported), true),
            frame(200, Some(ErrorCode::HoldsRemain), true),
        ];
        assert_eq!(metrics.answered(Micros(3_000), &frames), Micros(1_000));
        let answers: Vec<_> = metrics.answers().collect();
        let expected = [
            ("other", ErrorCode::Unsupported, 1),
            ("other", ErrorCode::HoldsRemain, 1),
            ("increment", ErrorCode::Ok, 2),
            ("increment", ErrorCode::Overloaded, 1),
            ("top", ErrorCode::Ok, 1),
        ];
        assert_eq!(answers, expected);
        assert_eq!(metrics.keys()[0], ("increment", 14));
        let (_, durations) = metrics.requests().next().expect("increments come first");
        assert_eq!((durations.count(), durations.sum_micros()), (3, 6_000));
        assert_eq!(durations.cumulative_counts(&[1_000, 2_048, 4_096]), [0, 3, 3]);
        assert_eq!(
            metrics.requests().last().map(|(kind, times)| (kind, (times.count(), times.sum_micros()))),
            Some(("top", (1, 2_000)))
        );
    }
}
