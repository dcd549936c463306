//! Log messages about what happens to the shards of a store.

use crate::store::checkpoint::CheckpointNotice;
use crate::store::output::ReplicaEvent;
use crate::store::scrub::ScrubNotice;
use crate::types::ids::{NodeId, StoreId};

/// Logs what became of a checkpoint.
pub(crate) fn log_checkpoint_notice(store: StoreId, notice: &CheckpointNotice) {
    let store = store.0;
    match notice {
        CheckpointNotice::Completed { shard, reference, .. } => {
            let from = reference.from.index.0;
            let to = reference.to.index.0;
            let bytes = reference.bytes;
            tracing::info!(store, shard = shard.0, from, to, bytes, "checkpoint completed");
        }
        CheckpointNotice::Failed { shard, why } => {
            tracing::warn!(store, shard = shard.0, why, "checkpoint failed; will retry");
        }
        CheckpointNotice::ReserveFailed { why } => tracing::warn!(
            store,
            why,
            "this file system cannot reserve space for checkpoints; do not let the disk fill up"
        ),
    }
}

/// Logs that a file is damaged, or repaired.
pub(crate) fn log_scrub_notice(store: StoreId, notice: &ScrubNotice) {
    let store = store.0;
    match notice {
        ScrubNotice::Damaged { file, what, advice } => {
            tracing::error!(store, %file, what, "scrubbing found a damaged file; {advice}");
        }
        ScrubNotice::Repaired { file, advice } => tracing::warn!(store, %file, "a damaged file was repaired; {advice}"),
    }
}

/// Logs what a replica has reported. `number_of` finds the number of a node.
pub(crate) fn log_replica_event(store: StoreId, event: &ReplicaEvent, number_of: impl Fn(NodeId) -> Option<u32>) {
    let store = store.0;
    match *event {
        ReplicaEvent::Follows { .. } | ReplicaEvent::LeaderAnnounced { .. } => {}

        // If it lasts, a warning reports it.
        ReplicaEvent::Disputed { .. } => {}
        ReplicaEvent::Mismatch { shard, diverged: at } => tracing::error!(
            store,
            shard = shard.0,
            node = number_of(at.node),
            node_id = at.node.0,
            "a replica differs from the majority, and is quarantined; run `dkc-server rebuild` on its node"
        ),
        ReplicaEvent::FreesHeldBack { shard, kind } => tracing::warn!(
            store,
            shard = shard.0,
            ?kind,
            "memory is short, so expired data that was held back after a clock jump or a downtime is being deleted; it \
             will not come back if the clock is corrected"
        ),
        ReplicaEvent::CheckPassEnded { shard } => tracing::debug!(store, shard = shard.0, "replica check pass ended"),

        // The normal life of a replica.
        ReplicaEvent::Leads { shard, term } => {
            tracing::debug!(store, shard = shard.0, term = term.0, "replica became leader");
        }
        ReplicaEvent::Begins { shard, replica } => {
            tracing::info!(store, shard = shard.0, replica = replica.0, "replica added");
        }
        ReplicaEvent::CaughtUpByCheckpoint { shard, from } => {
            tracing::info!(
                store,
                shard = shard.0,
                from = from.0,
                "replica restored from another replica's checkpoint (snapshot transfer)"
            );
        }
        ReplicaEvent::Ends { shard, replica } => {
            tracing::info!(store, shard = shard.0, replica = replica.0, "replica removed");
        }
        ReplicaEvent::Split { shard, entry, children: [lower, upper] } => {
            let index = entry.index.0;
            tracing::info!(store, shard = shard.0, index, lower = lower.0, upper = upper.0, "replica split");
        }

        // Faults that need the operator.
        ReplicaEvent::Lost { shard, replica } => tracing::error!(
            store,
            shard = shard.0,
            replica = replica.0,
            "replica lost acknowledged log entries (disk replaced, or fsync not honoured); replace its node"
        ),
        ReplicaEvent::DamagedCheckpoints { shard, replica } => tracing::error!(
            store,
            shard = shard.0,
            replica = replica.0,
            "replica cannot catch up: snapshots arrive damaged; check the memory and disk of its node, and this \
             node's disk"
        ),
    }
}
