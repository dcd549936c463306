//! Bits that flip in the files of a running store.
//!
//! A store that stops before it has repaired such a file may be lost for good, which is the subject of other
//! simulations. So a flipped bit is restored when the process ends, unless the store has reported its repair.

use std::rc::Rc;

use super::SimDisk;
use super::names::FileId;
use dkc_engine::store::scrub::ScrubFile;
use dkc_types::ids::SegmentEpoch;
use dkc_types::limits::WAL_SECTOR_BYTES;
use dkc_wal::sector::STAMP_BYTES;

/// A flipped bit that the store has not repaired.
#[derive(Clone, Debug)]
pub(super) struct RottenBit {
    file: ScrubFile,
    byte: usize,
    mask: u8,
}

impl SimDisk {
    fn file_id(&self, file: &ScrubFile) -> Option<FileId> {
        let directory = if matches!(file, ScrubFile::Segment(_)) { &self.log } else { &self.checkpoints };
        directory.file(&file.to_string())
    }

    /// What a read of a whole file returns.
    pub(crate) fn content(&self, file: &ScrubFile) -> Option<&[u8]> {
        Some(&self.files.get(&self.file_id(file)?)?.live)
    }

    /// Flips a bit in the part of a file that is not written any more.
    pub(crate) fn rot(&mut self, file: ScrubFile, byte: usize, mask: u8) {
        let bit = RottenBit { file, byte, mask };
        self.flip(&bit);
        self.rotten.push(bit);
    }

    /// Whether a file has a flipped bit that was not repaired.
    pub(crate) fn is_rotten(&self, file: &ScrubFile) -> bool {
        self.rotten.iter().any(|bit| bit.file == *file)
    }

    /// The store has repaired a file, so its flipped bit stays for good.
    pub(crate) fn keep_rot(&mut self, file: &ScrubFile) {
        self.rotten.retain(|bit| bit.file != *file);
    }

    pub(super) fn undo_rot(&mut self) {
        std::mem::take(&mut self.rotten).iter().for_each(|bit| self.flip(bit));
    }

    /// A segment is recycled before its rot was found. Rot in stale data stays, and must be harmless. Rot in a stale
    /// stamp is unrepaired damage that a restart may refuse, so it is restored while the file still has its name.
    pub(super) fn undo_rot_in_stamps(&mut self, epoch: SegmentEpoch) {
        let is_in_stamp =
            |bit: &mut RottenBit| bit.file == ScrubFile::Segment(epoch) && bit.byte % WAL_SECTOR_BYTES < STAMP_BYTES;
        let bits: Vec<RottenBit> = self.rotten.extract_if(.., is_in_stamp).collect();
        bits.iter().for_each(|bit| self.flip(bit));
    }

    /// Does nothing if the file was recycled or removed.
    fn flip(&mut self, bit: &RottenBit) {
        let Some(file) = self.file_id(&bit.file).and_then(|id| self.files.get_mut(&id)).map(Rc::make_mut) else {
            return;
        };
        [&mut file.live, &mut file.durable]
            .into_iter()
            .filter_map(|bytes| bytes.get_mut(bit.byte))
            .for_each(|byte| *byte ^= bit.mask);
    }
}
