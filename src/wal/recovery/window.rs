//! The part of a segment that recovery has in memory. All stores of a node start at once, so none reads a whole
//! segment.

use super::{LogReader, RecoveryError, UnusedSpace, io};
use crate::AlignedBuffer;
use dkc_types::ids::SegmentEpoch;
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};

/// Size of a read.
const WINDOW_BYTES: u64 = 1 << 20;

/// A window on the beginning of a segment.
pub(crate) struct Window {
    /// The bytes of the segment from `start` on.
    pub(crate) bytes: AlignedBuffer,
    start: u64,
    /// Nothing from this offset on is read.
    pub(super) limit: u64,
    bytes_max: u64,
}

impl Window {
    pub(super) fn new() -> Window {
        Window::of_size(WINDOW_BYTES)
    }

    /// A window of at most `bytes_max`, a multiple of the block.
    pub(crate) fn of_size(bytes_max: u64) -> Window {
        Window { bytes: AlignedBuffer::zeroed(0), start: 0, limit: 0, bytes_max }
    }

    /// Widens the window to a whole segment. The caller fills the returned bytes.
    pub(crate) fn widen(&mut self, segment_bytes: u64) -> &mut [u8] {
        self.start = 0;
        self.limit = segment_bytes;
        self.bytes.resize_zeroed(segment_bytes as usize);
        &mut self.bytes
    }

    /// A sector inside the window.
    pub(crate) fn sector(&self, number: u64) -> &[u8] {
        &self.bytes[(number * WAL_SECTOR_BYTES as u64 - self.start) as usize..][..WAL_SECTOR_BYTES]
    }
}

impl LogReader<'_> {
    /// Begins to read the first `limit` bytes of a segment.
    pub(super) fn load(&mut self, epoch: SegmentEpoch, limit: u64, unused: UnusedSpace) -> Result<(), RecoveryError> {
        self.unused = unused;
        self.window.limit = limit;
        self.move_window(epoch, 0)
    }

    /// Moves the window to a sector before the limit, unless the sector is inside.
    pub(super) fn load_sector(&mut self, epoch: SegmentEpoch, number: u64) -> Result<(), RecoveryError> {
        let offset = number * WAL_SECTOR_BYTES as u64;
        let inside = self.window.start..self.window.start + self.window.bytes.len() as u64;
        if inside.contains(&offset) {
            Ok(())
        } else {
            self.move_window(epoch, offset - offset % WAL_BLOCK_BYTES as u64)
        }
    }

    fn move_window(&mut self, epoch: SegmentEpoch, start: u64) -> Result<(), RecoveryError> {
        let window = &mut self.window;
        window.start = start;
        window.bytes.resize_to_overwrite((window.limit - start).min(window.bytes_max) as usize);
        self.dir.read(epoch, start, &mut window.bytes).map_err(|error| {
            window.bytes.resize_to_overwrite(0);
            io(epoch, start, &error)
        })
    }
}
