//! Log messages about a store that opens: warnings about its file system, the progress once a second, the result, and
//! advice if the store is damaged.

use crate::runtime::disk::segment_dir::LogDirectory;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::file_system::FileSystem;
use crate::store::checkpoint::OpenProgress;
use crate::store::{OpenError, RecoveryReport, StoreConfig};
use crate::types::ids::{Micros, StoreId};

/// Time between two messages about the progress.
const PROGRESS_MICROS: u64 = 1_000_000;

/// Warns if the file system makes the log less durable, or slower.
pub(crate) fn warn_about_file_system(store: StoreId, log: &LogDirectory) {
    let (store, path) = (store.0, log.path().display());
    if log.file_system() == FileSystem::Memory {
        tracing::warn!(store, %path, "the data directory is in memory (tmpfs): a reboot loses everything");
    } else if !log.direct_io() {
        tracing::warn!(store, %path, "the log is written without O_DIRECT, which this file system refuses: as durable, but slower");
    }
}

/// The error message of a store that does not open, with advice.
pub(crate) fn refusal(error: &OpenError, log: &LogDirectory, config: &StoreConfig) -> String {
    let is_alone = config.founding_map.stores().iter().all(|location| location.node == config.node);
    format!("{error} (log: {}){}", log.path().display(), advice(error, is_alone))
}

/// What to do about it. That depends on whether other nodes have the data, too.
fn advice(error: &OpenError, is_alone: bool) -> &'static str {
    let is_damage = match error {
        OpenError::Log(_) | OpenError::NoCheckpoint(..) | OpenError::LogTooShort(..) | OpenError::LogMissing => true,
        // These messages say themselves what to do, or the disk must be repaired first.
        OpenError::UnexpectedShard(_) | OpenError::Checkpoints(_) | OpenError::ClusterMapMismatch => false,
    };
    match (is_damage, is_alone) {
        (false, _) => "",
        (true, true) => {
            ". Restore the data directory from a copy that was made while the server was stopped, or begin with an empty one and `dkc import` \
             the last export"
        }
        (true, false) => {
            ". Leave this node stopped and let the others serve: the cluster goes on while a majority of each shard's replicas runs. Do not restore \
             the directory from a copy: the node would have forgotten what it acknowledged since. To have all replicas again, replace \
             the node: `dkc-server invite --replaces` on another one, then `dkc-server join` with an empty directory"
        }
    }
}

/// Logs the progress of a store that opens.
pub(crate) struct RecoveryProgress {
    store: u16,
    clock: Clock,
    started: Micros,
    told: Micros,
    /// When recovery read the first record of the log.
    replaying: Option<Micros>,
}

impl RecoveryProgress {
    pub(crate) fn new(store: StoreId, clock: Clock) -> RecoveryProgress {
        let now = clock.now();
        RecoveryProgress { store: store.0, clock, started: now, told: now, replaying: None }
    }

    /// Takes note of the progress, and logs it once a second.
    pub(crate) fn update(&mut self, at: OpenProgress) {
        let now = self.clock.now();
        if matches!(at, OpenProgress::Replaying { .. }) {
            self.replaying.get_or_insert(now);
        }
        if now < self.told.plus(PROGRESS_MICROS) {
            return;
        }
        self.told = now;
        let store = self.store;
        match at {
            OpenProgress::Loading { file, done, bytes } => {
                let (shard, percent) = (file.shard.0, done * 100 / bytes.max(1));
                tracing::info!(store, shard, done, bytes, percent, "loading a checkpoint");
            }
            OpenProgress::Replaying { records } => tracing::info!(store, records, "replaying the log"),
        }
    }

    /// Logs what recovery has found.
    pub(crate) fn log_result(&self, found: &RecoveryReport) {
        let (store, now) = (self.store, self.clock.now());
        for shard in &found.shards {
            for (_, error) in &shard.rejected {
                tracing::warn!(store, shard = shard.shard.0, %error, "checkpoint unreadable; recovered from an older one and a longer log replay");
            }
            if let Some(reference) = &shard.checkpoint {
                let (from, to, bytes) = (reference.from.index.0, reference.to.index.0, reference.bytes);
                tracing::info!(store, shard = shard.shard.0, from, to, bytes, "recovered from a checkpoint");
            }
        }
        let log = &found.log;
        log.junk_notes().for_each(|note| tracing::warn!(store, "{note}"));
        let (case, records, log_bytes) = (log.case, log.records, log.lsn.0);
        let micros = now.0 - self.started.0;
        let replay_micros = self.replaying.map_or(0, |began| now.0 - began.0);
        tracing::info!(store, ?case, records, log_bytes, micros, replay_micros, "log recovered");
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::disk::recovery_progress::*;

    /// The copy would lack what the node has acknowledged since, so entries that a majority had could be lost.
    #[test]
    fn a_node_of_a_cluster_is_not_told_to_restore_a_copy() {
        let (alone, member) = (advice(&OpenError::LogMissing, true), advice(&OpenError::LogMissing, false));
        assert!(alone.contains("Restore the data directory from a copy"), "{alone}");
        assert!(member.contains("Do not restore") && member.contains("invite --replaces"), "{member}");
        assert_eq!(advice(&OpenError::ClusterMapMismatch, true), "", "nothing is damaged");
    }
}
