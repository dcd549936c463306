//! Drives a purge of deleted keys through its steps, which [`crate::store::checkpoint::purge`] describes.

use super::CheckpointScheduler;
use crate::store::checkpoint::purge::{Purge, PurgeStep};
use dkc_types::ids::{Index, ShardId};
use dkc_wal::CheckpointFile;

impl CheckpointScheduler {
    /// Begins a purge, or extends the one under way.
    pub(crate) fn begin_purge(&mut self) {
        match &mut self.purge {
            Some(purge) if purge.step == PurgeStep::ReplaceReserve => purge.step = PurgeStep::ReplaceFiles,
            Some(_) => {}
            None => {
                let marker = CheckpointFile::purge_marker(self.number());
                self.purge = Some(Purge { marker, step: PurgeStep::CreateMarker });
            }
        }
    }

    /// Whether a purge is under way.
    #[must_use]
    pub fn is_purging(&self) -> bool {
        self.purge.is_some()
    }

    /// Whether a purge has got all checkpoints that it has requested, and waits for more requests or for its end.
    pub(crate) fn is_purge_waiting(&self) -> bool {
        self.purge.is_some_and(|purge| purge.step == PurgeStep::ReplaceFiles) && self.purges.is_empty()
    }

    /// Lets a waiting purge do its last steps, unless an old checkpoint can still become the reserve.
    pub(crate) fn finish_purge(&mut self) {
        if let Some(purge) = &mut self.purge
            && self.awaiting_fsync.is_empty()
        {
            purge.step = PurgeStep::ReplaceReserve;
        }
    }

    /// The shard is due until both of its checkpoints contain this applied entry.
    pub fn request_purge(&mut self, shard: ShardId, applied: Index) {
        if self.kept(shard).released() < applied {
            self.purges.insert(shard, applied);
        }
    }
}
