//! When the operations of a disk end. They share its bandwidth in FIFO order. Syncs may overlap.

use dkc_engine::store::checkpoint::FileAction;
use dkc_types::ids::Micros;
use dkc_wal::DiskAction;

/// The speed of a disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskSpeed {
    pub(crate) sync_micros: u64,
    pub(crate) nanos_per_byte: u64,
}

/// The device that all stores of a node use.
#[derive(Clone, Debug)]
pub(crate) struct DiskQueue {
    speed: DiskSpeed,
    busy_until: Micros,
}

impl DiskQueue {
    pub(crate) fn new(speed: DiskSpeed) -> DiskQueue {
        DiskQueue { speed, busy_until: Micros(0) }
    }

    pub(crate) fn sync_micros(&self) -> u64 {
        self.speed.sync_micros
    }

    /// No operation begins before this time.
    pub(crate) fn stall(&mut self, until: Micros) {
        self.busy_until = self.busy_until.max(until);
    }

    /// Queues an operation on the log. Returns when it ends.
    pub(crate) fn submit(&mut self, now: Micros, action: &DiskAction) -> Micros {
        match action {
            DiskAction::Write { buffer, .. } => self.transfer(now, buffer.len() as u64).plus(self.speed.sync_micros),
            DiskAction::Zero { bytes, recycle, .. } => {
                self.transfer(now, bytes - recycle.as_ref().map_or(0, |old| old.keep.end - old.keep.start))
            }
            DiskAction::SyncFile { .. } | DiskAction::SyncDir => self.transfer(now, 0).plus(self.speed.sync_micros),
            DiskAction::Publish { .. } | DiskAction::Discard { .. } | DiskAction::Remove { .. } => now,
        }
    }

    /// Queues an operation on a checkpoint's file. Returns when it ends.
    pub(crate) fn submit_file(&mut self, now: Micros, action: &FileAction) -> Micros {
        match action {
            FileAction::Write { buffer, .. } | FileAction::Read { buffer, .. } => {
                self.transfer(now, buffer.len() as u64)
            }
            FileAction::Sync { .. } | FileAction::SyncDirectory => self.transfer(now, 0).plus(self.speed.sync_micros),
            FileAction::Reserve { .. }
            | FileAction::ReplaceReserve { .. }
            | FileAction::Create { .. }
            | FileAction::Retire { .. }
            | FileAction::Remove { .. } => now,
        }
    }

    fn transfer(&mut self, now: Micros, bytes: u64) -> Micros {
        self.busy_until = self.busy_until.max(now).plus(bytes * self.speed.nanos_per_byte / 1_000);
        self.busy_until
    }
}
