//! The reply to `Status`: the state of a node, its stores and their shards.

use super::reply::printable;
use super::{PayloadError, fb};
use crate::payload::{cluster_id, root};
use dkc_types::disk_io::DiskIo;
use dkc_types::ids::{ClusterId, FormatLevel, Index, KeyHash, NodeId, ReplicaId, SessionId, ShardId, StoreId, Term};
use dkc_types::latency::LatencyHistogram;
use dkc_types::limits::FLATBUFFER_TABLES_MAX;
use dkc_types::location::StoreLocation;
use dkc_types::status::{CheckpointStatus, PeerStatus, PortsStatus, ShardStatus, StoreStatus};
use dkc_types::user::Right;
use dkc_types::warning::{Warning, WarningKind};

/// The later fields of a status reply. Applications construct [`Status`], so it cannot gain any.
#[derive(Clone, Copy, Debug, Default)]
pub struct StatusExtras {
    /// The disk back end, if the server names one.
    #[doc(hidden)]
    pub disk_io: Option<DiskIo>,
    /// For each of [`Right::ALL`], whether the connection's user is known to lack it.
    #[doc(hidden)]
    pub missing_rights: [bool; Right::ALL.len()],
}

impl StatusExtras {
    #[doc(hidden)]
    pub fn decode(payload: &[u8]) -> StatusExtras {
        let Ok(table) = root::<fb::StatusReply<'_>>(payload, FLATBUFFER_TABLES_MAX) else { return Self::default() };
        StatusExtras {
            disk_io: [DiskIo::Uring, DiskIo::Threads].into_iter().find(|disk_io| *disk_io as u8 == table.disk_io()),
            missing_rights: Right::ALL.map(|right| (table.missing_rights() >> right as u8) & 1 == 1),
        }
    }

    #[doc(hidden)]
    pub fn lacks(self, right: Right) -> bool {
        Right::ALL.into_iter().zip(self.missing_rights).any(|entry| entry == (right, true))
    }
}

/// The state of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Status {
    /// The server's release, as text.
    pub server_version: String,
    /// The cluster.
    #[cfg_attr(feature = "serde", serde(serialize_with = "as_hex"))]
    pub cluster_id: ClusterId,
    /// The node that replies.
    pub node: NodeId,
    /// How long it has been running, microseconds.
    pub uptime_micros: u64,
    /// Version of its cluster map.
    pub map_epoch: u64,
    /// The highest format level that the node's binary knows. If the cluster's level is lower, an upgrade is not
    /// finished.
    pub level_newest: FormatLevel,
    /// Its stores.
    pub stores: Vec<StoreStatus>,
}

/// The id as text, in the form in which it is shown everywhere else.
#[cfg(feature = "serde")]
fn as_hex<S: serde::Serializer>(id: &ClusterId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{:032x}", id.0))
}

pub(super) fn decode_status(table: fb::StatusReply<'_>) -> Result<Status, PayloadError> {
    Ok(Status {
        server_version: table.server_version().unwrap_or_default().to_owned(),
        cluster_id: cluster_id(table.cluster_id())?,
        node: NodeId(table.node()),
        uptime_micros: table.uptime_micros(),
        map_epoch: table.map_epoch(),
        level_newest: FormatLevel(table.level_newest()),
        stores: table.stores().unwrap_or_default().iter().map(store_status).collect(),
    })
}

/// Decodes one store's table in the reply to `Status`.
fn store_status(table: fb::StoreStatus<'_>) -> StoreStatus {
    let warning = |warning: fb::Warning<'_>| Warning {
        kind: WarningKind::from_name(warning.kind().unwrap_or_default()),
        text: printable(warning.text().unwrap_or_default()),
    };

    StoreStatus {
        store: StoreId(table.store()),
        segment: table.segment(),
        log_bytes: table.log_bytes(),
        log_durable_bytes: table.log_durable_bytes(),
        log_waits_micros: table.log_waits_micros(),
        segments: table.segments(),
        segment_bytes: table.segment_bytes(),
        disk_full: table.disk_full(),
        direct_io: table.direct_io(),
        log_in_memory: table.log_in_memory(),
        ports: match table.ports() {
            fb::PortsStatus::Secure => PortsStatus::Secure,
            fb::PortsStatus::Insecure => PortsStatus::Insecure,
            _ => PortsStatus::Open,
        },
        has_users: table.has_users(),
        secret_fingerprints: table.secret_fingerprints().unwrap_or_default().iter().take(2).map(printable).collect(),
        warnings: table.warnings().unwrap_or_default().iter().map(warning).collect(),
        connections: table.connections(),
        memory_bytes: table.memory_bytes(),
        memory_bytes_max: table.memory_bytes_max(),
        checkpoints: CheckpointStatus {
            running: table.checkpoint_running().then(|| ShardId(table.checkpoint_shard())),
            running_bytes: table.checkpoint_running_bytes(),
            completed: table.checkpoints_completed(),
            failed: table.checkpoints_failed(),
            last_failure: table.checkpoint_failure().unwrap_or_default().to_owned(),
            reserve_bytes: table.checkpoint_reserve_bytes(),
        },
        shards: table.shards().unwrap_or_default().iter().map(shard_status).collect(),
        keys_incremented: table.keys_incremented(),
        keys_read: table.keys_read(),
        increment_latency: LatencyHistogram::from_counts(table.increment_latency().unwrap_or_default()),
        log_write_latency: LatencyHistogram::from_counts(table.log_write_latency().unwrap_or_default()),
        disk_free_bytes: table.disk_free_bytes(),
        disk_total_bytes: table.disk_total_bytes(),
    }
}

/// Decodes one replica's table in the reply to `Status`.
fn shard_status(table: fb::ShardStatus<'_>) -> ShardStatus {
    let peer = |peer: &fb::PeerStatus| PeerStatus {
        replica: ReplicaId(peer.replica()),
        place: StoreLocation { node: NodeId(peer.node()), store: StoreId(peer.store()) },
        is_voter: peer.is_voter(),
        matched_index: Index(peer.matched_index()),
        silent_micros: peer.silent_micros(),
        is_lost: peer.is_lost(),
    };
    let leader = StoreLocation { node: NodeId(table.leader_node()), store: StoreId(table.leader_store()) };

    ShardStatus {
        shard: ShardId(table.shard()),
        role: table.role().unwrap_or_default().to_owned(),
        leader: (leader.node != NodeId(0)).then_some(leader),
        word_micros: table.word_micros(),
        peers: table.peers().unwrap_or_default().iter().map(peer).collect(),
        term: Term(table.term()),
        last_index: Index(table.last_index()),
        commit_index: Index(table.commit_index()),
        in_step: table.in_step(),
        applied_index: Index(table.applied_index()),
        range_start: KeyHash(table.range_start()),
        range_end: KeyHash(table.range_end()),
        keys: table.keys(),
        memory_bytes: table.memory_bytes(),
        sessions: table.sessions(),
        sessions_max: table.sessions_max(),
        level: FormatLevel(table.level()),
        session_mark: SessionId(table.session_mark()),
        checkpoint_index: Index(table.checkpoint_index()),
        checkpoint_bytes: table.checkpoint_bytes(),
    }
}
