//! The state of a store, as `dkc status` shows it. Plain owned values, because a report crosses threads on its way to
//! the gateway that replies.

use super::latency::LatencyHistogram;
use super::location::StoreLocation;
use super::warning::Warning;
use crate::ids::{FormatLevel, Index, KeyHash, ReplicaId, SessionId, ShardId, StoreId, Term};

/// A replica that has not replied for this long is unreachable, and a log write that takes this long has stalled.
const LATE_MICROS: u64 = 1_000_000;

/// The state of one store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct StoreStatus {
    /// Which store of the node.
    pub store: StoreId,
    /// Number of the log segment being written.
    pub segment: u64,
    /// Bytes appended to the log since the store was created.
    pub log_bytes: u64,
    /// Bytes of the log that are durable.
    pub log_durable_bytes: u64,
    /// How long log writes have been stalled: no progress although something waits for them. 0 if nothing waits.
    #[cfg_attr(feature = "serde", serde(rename = "log_stalled_micros"))]
    pub log_waits_micros: u64,
    /// Segment files on disk, including those prepared for later use.
    pub segments: u32,
    /// Bytes of these files.
    pub segment_bytes: u64,
    /// Whether the disk was full when the log or a checkpoint last needed space. Increments may be refused.
    pub disk_full: bool,
    /// Whether log writes bypass the page cache.
    pub direct_io: bool,
    /// Whether the log is on a file system in memory (tmpfs, ramfs): a reboot loses it.
    pub log_in_memory: bool,
    /// What the ports of its node accept.
    pub ports: PortsStatus,
    /// Whether the cluster has users, as far as the store knows.
    pub has_users: bool,
    /// Fingerprints of the secrets that its node accepts: two during a rotation. The node signs with the first.
    pub secret_fingerprints: Vec<String>,
    /// Open client connections.
    pub connections: u32,
    /// Memory that the counters use, bytes.
    pub memory_bytes: u64,
    /// Memory limit of the counters, bytes.
    pub memory_bytes_max: u64,
    /// The store's checkpoints.
    pub checkpoints: CheckpointStatus,
    /// The shards with a replica in this store.
    pub shards: Vec<ShardStatus>,
    /// What needs an operator. The controller's store also has the warnings about the whole cluster.
    pub warnings: Vec<Warning>,
    /// Keys that the store's clients have incremented since the server was started.
    pub keys_incremented: u64,
    /// Keys that they have read.
    pub keys_read: u64,
    /// Latency of their increments.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub increment_latency: LatencyHistogram,
    /// Latency of log writes until they were durable, since the server was started.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub log_write_latency: LatencyHistogram,
    /// Free space of the file system with the data directory, bytes.
    pub disk_free_bytes: u64,
    /// Size of that file system, bytes. 0 if it is not known.
    pub disk_total_bytes: u64,
}

impl StoreStatus {
    /// Whether a log write has been pending for more than a second.
    #[must_use]
    pub fn is_log_stalled(&self) -> bool {
        self.log_waits_micros > LATE_MICROS
    }
}

/// What the ports of a node accept from clients and other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "lowercase"))]
pub enum PortsStatus {
    /// A port accepts plain text, because it is on loopback, or because the node runs a version without TLS.
    #[default]
    Open,
    /// The ports accept plain text because of `--insecure`.
    Insecure,
    /// All need TLS.
    Secure,
}

/// How much of a namespace is in a store, with all its periods.
#[derive(Clone, Debug)]
pub struct NamespaceSize {
    /// Its name.
    pub name: String,
    /// Number of keys in the shards that the store leads.
    pub keys: u64,
    /// Memory of all its replicas in the store, bytes.
    pub memory_bytes: u64,
}

/// The state of a store's checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct CheckpointStatus {
    /// The shard of which a checkpoint is being written.
    pub running: Option<ShardId>,
    /// Bytes of it that are already written.
    pub running_bytes: u64,
    /// Checkpoints completed since the server was started.
    pub completed: u64,
    /// Checkpoints that failed since the server was started.
    pub failed: u64,
    /// Why the last checkpoint failed. Empty if one has succeeded since.
    pub last_failure: String,
    /// Disk space kept free for the next checkpoint, bytes.
    pub reserve_bytes: u64,
}

/// Another replica, as the leader sees it (replica lag).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct PeerStatus {
    /// Which replica.
    pub replica: ReplicaId,
    /// Its location.
    #[cfg_attr(feature = "serde", serde(rename = "location"))]
    pub place: StoreLocation,
    /// Whether it is a voter.
    pub is_voter: bool,
    /// The last index up to which its durable log matches the leader's.
    pub matched_index: Index,
    /// How long ago it last replied.
    #[cfg_attr(feature = "serde", serde(rename = "contact_age_micros"))]
    pub silent_micros: u64,
    /// It has lost log entries that it had acknowledged. The leader sends it nothing more: its node has to be replaced.
    pub is_lost: bool,
}

impl PeerStatus {
    /// Whether it has its log, and has replied within the last second.
    #[must_use]
    pub fn is_present(&self) -> bool {
        !self.is_lost && self.silent_micros <= LATE_MICROS
    }
}

/// The state of one replica of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct ShardStatus {
    /// Which shard.
    pub shard: ShardId,
    /// `leader`, `pre-candidate`, `candidate`, `follower` or `learner`.
    pub role: String,
    /// Location of the leader, if this replica knows it.
    pub leader: Option<StoreLocation>,
    /// How long ago this replica last had contact with its leader; if it leads, with a quorum.
    #[cfg_attr(feature = "serde", serde(rename = "leader_contact_age_micros"))]
    pub word_micros: u64,
    /// If it leads: the state of the other replicas.
    pub peers: Vec<PeerStatus>,
    /// The current term.
    pub term: Term,
    /// Index of the last entry in the log.
    pub last_index: Index,
    /// Index of the last entry known to be committed.
    pub commit_index: Index,
    /// Whether it has caught up: within the last [`CAUGHT_UP_MICROS_MAX`](crate::limits::CAUGHT_UP_MICROS_MAX)
    /// it had everything that was committed.
    #[cfg_attr(feature = "serde", serde(rename = "caught_up"))]
    pub in_step: bool,
    /// Index of the last entry applied to the counters.
    pub applied_index: Index,
    /// First hash of the shard's range.
    #[cfg_attr(feature = "serde", serde(flatten, serialize_with = "json::range_start"))]
    pub range_start: KeyHash,
    /// Last hash of the shard's range.
    #[cfg_attr(feature = "serde", serde(flatten, serialize_with = "json::range_end"))]
    pub range_end: KeyHash,
    /// Number of keys.
    pub keys: u64,
    /// Memory that its counters and sessions use, bytes.
    pub memory_bytes: u64,
    /// Sessions in its deduplication table.
    pub sessions: u64,
    /// How many sessions the table has room for.
    pub sessions_max: u64,
    /// Meta shard only: the cluster's format level, as far as this replica knows.
    pub level: FormatLevel,
    /// Expired up to: sessions up to this id have expired in this shard.
    pub session_mark: SessionId,
    /// Index of the newest checkpoint, 0 if there is none. After a restart the log is replayed from here.
    pub checkpoint_index: Index,
    /// Size of the newest checkpoint, bytes.
    pub checkpoint_bytes: u64,
}

impl ShardStatus {
    /// Whether it leads, and another replica is not [present](PeerStatus::is_present).
    #[must_use]
    pub fn is_under_replicated(&self) -> bool {
        !self.peers.iter().all(PeerStatus::is_present)
    }

    /// Whether its table of sessions is at least seven eighths full. A status without its size is not.
    #[must_use]
    pub fn lacks_sessions_soon(&self) -> bool {
        self.sessions_max > 0 && self.sessions >= self.sessions_max / 8 * 7
    }
}

/// Hashes need all 64 bits, but most JSON parsers keep only 53 bits of a number (RFC 8259, section 6). So each hash is
/// written as text, too.
#[cfg(feature = "serde")]
#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde hands over references")]
mod json {
    use super::KeyHash;
    use serde::ser::SerializeMap;
    use serde::{Serialize, Serializer};

    pub(super) fn range_start<S: Serializer>(hash: &KeyHash, serializer: S) -> Result<S::Ok, S::Error> {
        both(("range_start", &hash.0), ("range_start_hex", &format!("{:016x}", hash.0)), serializer)
    }

    pub(super) fn range_end<S: Serializer>(hash: &KeyHash, serializer: S) -> Result<S::Ok, S::Error> {
        both(("range_end", &hash.0), ("range_end_hex", &format!("{:016x}", hash.0)), serializer)
    }

    fn both<S: Serializer>(
        first: (&str, &impl Serialize),
        second: (&str, &impl Serialize),
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(Some(2))?;
        fields.serialize_entry(first.0, first.1)?;
        fields.serialize_entry(second.0, second.1)?;
        fields.end()
    }

    #[cfg(test)]
    mod tests {
        use super::super::ShardStatus;
        use super::KeyHash;

        #[test]
        fn hash_ranges_are_exact_for_every_json_parser() {
            let status = ShardStatus {
                range_start: KeyHash(9),
                range_end: KeyHash(u64::MAX),
                keys: 7,
                ..ShardStatus::default()
            };
            let text = serde_json::to_string(&status).expect("JSON");
            let expected = r#""range_start":9,"range_start_hex":"0000000000000009","range_end":18446744073709551615,"range_end_hex":"ffffffffffffffff","keys":7"#;
            assert!(text.contains(expected), "{text}");
        }
    }
}
