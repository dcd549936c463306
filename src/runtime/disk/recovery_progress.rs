//! Log messages about a store that opens: warnings about its file system, the progress once a second, and the result.

use crate::runtime::disk::segment_dir::LogDirectory;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::file_system::FileSystem;
use crate::store::RecoveryReport;
use crate::store::checkpoint::OpenProgress;
use crate::types::ids::{Micros, StoreId};

/// Time between two messages about the progress.
const PROGRESS_MICROS: u64 = 1_000_000;

/// Warns if the file system makes the log less durable, or slower.
pub(crate) fn warn_about_file_system(store: StoreId, log: &LogDirectory) {
    let store = store.0;
    let path = log.path().display();
    if log.file_system() == FileSystem::Memory {
        tracing::warn!(store, %path, "the data directory is in memory (tmpfs): a reboot loses everything");
    } else if !log.direct_io() {
        tracing::warn!(
            store,
            %path,
            "the log is written without O_DIRECT, which this file system refuses: as durable, but slower"
        );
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
                let shard = file.shard.0;
                let percent = done * 100 / bytes.max(1);
                tracing::info!(store, shard, done, bytes, percent, "loading a checkpoint");
            }
            OpenProgress::Replaying { records } => tracing::info!(store, records, "replaying the log"),
        }
    }

    /// Logs what recovery has found.
    pub(crate) fn log_result(&self, found: &RecoveryReport) {
        let store = self.store;
        let now = self.clock.now();
        for shard in &found.shards {
            for (_, error) in &shard.rejected {
                tracing::warn!(
                    store,
                    shard = shard.shard.0,
                    %error,
                    "checkpoint unreadable; recovered from an older one and a longer log replay"
                );
            }
            if let Some(reference) = &shard.checkpoint {
                let from = reference.from.index.0;
                let to = reference.to.index.0;
                let bytes = reference.bytes;
                tracing::info!(store, shard = shard.shard.0, from, to, bytes, "recovered from a checkpoint");
            }
        }
        let log = &found.log;
        log.junk_notes().for_each(|note| tracing::warn!(store, "{note}"));
        let case = log.case;
        let records = log.records;
        let log_bytes = log.lsn.0;
        let micros = now.0 - self.started.0;
        let replay_micros = self.replaying.map_or(0, |began| now.0 - began.0);
        tracing::info!(store, ?case, records, log_bytes, micros, replay_micros, "log recovered");
    }
}
