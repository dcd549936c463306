//! Classifies what is at an offset of a segment: a complete write, a torn write, the end of the log, or damage.
//!
//! Damage that cannot have destroyed a record is *junk*, and is ignored:
//!
//! ```text
//! … │ records │ padding ║ blank block ║ unused space …
//!               junk      one flipped    junk, but no sector with a valid stamp
//!                         bit per sector
//! ```
//!
//! A write fills whole blocks, and begins where the previous one ends. So if the block after the last write is blank, no
//! write has followed. If that block holds anything else, it may be an acknowledged write that was overwritten.

use super::{LogReader, RecoveryCase, RecoveryError, refusal};
use crate::types::ids::SegmentEpoch;
use crate::types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};
use crate::wal::record::{Chain, RecordKind, u64_at};
use crate::wal::sector::{SECTOR_DATA_BYTES, Sector, disk_bytes, gather, inspect, is_zero};
use crate::wal::writer::WRITE_START_BYTES;

const BLOCK_SECTORS: u64 = (WAL_BLOCK_BYTES / WAL_SECTOR_BYTES) as u64;

/// What is found at an offset of a segment.
pub(in crate::wal) enum FoundWrite {
    /// Unused space to the end of the segment.
    End,
    /// A write that is not complete on disk, and nothing after it.
    Torn,
    /// A complete write. Its records are in `stream`; this is the offset just past it.
    Whole(u64),
}

impl LogReader<'_> {
    /// Determines what is at `offset` of the loaded segment. If it is a complete write, `stream` holds the bytes of its
    /// records and the chain is past its `WriteStart`.
    pub(in crate::wal) fn classify_write(
        &mut self,
        epoch: SegmentEpoch,
        offset: u64,
        chain: &mut Chain,
    ) -> Result<FoundWrite, RecoveryError> {
        let first = offset / WAL_SECTOR_BYTES as u64;
        if first == self.sectors() {
            return Ok(FoundWrite::End);
        }
        match self.sector(epoch, first) {
            Sector::Start => {}
            Sector::Within => return Err(foreign(epoch, first)),
            Sector::Foreign if !self.has_one_bit(first) => return Err(foreign(epoch, first)),
            Sector::Blank | Sector::Foreign => {
                // Either nothing was written here, or the first sector of the last write is missing.
                let reach = self.sectors().min(first + (self.config.write_bytes_max / WAL_SECTOR_BYTES) as u64);
                let arrived = (first..reach).rfind(|&number| self.sector(epoch, number) == Sector::Within);
                let end = arrived.map_or(first, |last| (last + 1).next_multiple_of(BLOCK_SECTORS));
                self.check_last_write(epoch, first, end)?;
                return Ok(if arrived.is_some() { FoundWrite::Torn } else { FoundWrite::End });
            }
        }
        let mut opened = *chain;
        let stream_bytes = self.open_write(epoch, offset, &mut opened)?;
        let span = disk_bytes(stream_bytes);
        let end = first + (span / WAL_SECTOR_BYTES) as u64;
        let padding = first + stream_bytes.div_ceil(SECTOR_DATA_BYTES) as u64;
        for number in first + 1..end {
            match self.sector(epoch, number) {
                Sector::Within => {}
                Sector::Foreign if number >= padding && !self.has_one_bit(number) => _ = self.junk.insert(epoch),
                Sector::Foreign | Sector::Start => return Err(foreign(epoch, number)),
                Sector::Blank => return self.check_last_write(epoch, first + 1, end).map(|()| FoundWrite::Torn),
            }
        }
        gather(&self.buffer[offset as usize..][..span], &mut self.stream);
        if !is_zero(&self.stream[stream_bytes..]) {
            self.junk.insert(epoch);
        }
        self.stream.truncate(stream_bytes);
        self.stream.drain(..WRITE_START_BYTES);
        *chain = opened;
        Ok(FoundWrite::Whole(offset + span as u64))
    }

    /// Reads the `WriteStart` record at `offset`. Returns the stream bytes of its write, that record included.
    fn open_write(&mut self, epoch: SegmentEpoch, offset: u64, chain: &mut Chain) -> Result<usize, RecoveryError> {
        let unreadable = |what: &str| refusal(RecoveryCase::WriteUnreadable, epoch, offset, what.to_string());
        gather(&self.buffer[offset as usize..][..WAL_SECTOR_BYTES], &mut self.stream);
        let (header, payload, _) = chain.open(&self.stream[..WRITE_START_BYTES]).map_err(unreadable)?;
        if header.kind != RecordKind::WriteStart || payload.len() != 8 {
            return Err(unreadable("a write has no valid start record"));
        }
        usize::try_from(u64_at(payload, 0))
            .ok()
            .filter(|&bytes| bytes <= self.config.write_bytes_max)
            .map(|bytes| WRITE_START_BYTES + bytes)
            .filter(|&bytes| disk_bytes(bytes) <= self.buffer.len() - offset as usize)
            .ok_or_else(|| unreadable("a write is longer than its segment or than the maximum"))
    }

    /// Checks that the sectors from `first` to `end` are what arrived of the last write, and that the rest of the segment
    /// is unused.
    fn check_last_write(&mut self, epoch: SegmentEpoch, first: u64, end: u64) -> Result<(), RecoveryError> {
        for number in first..self.sectors() {
            let case = match self.sector(epoch, number) {
                Sector::Blank => continue,
                Sector::Within if number < end => continue,
                Sector::Foreign if number >= end + BLOCK_SECTORS || self.has_one_bit(number) => {
                    self.junk.insert(epoch);
                    continue;
                }
                Sector::Start | Sector::Within => RecoveryCase::BytesBeyondEnd,
                Sector::Foreign => RecoveryCase::SectorForeign,
            };
            let what = "there is data after the end of the log".to_string();
            return Err(refusal(case, epoch, number * WAL_SECTOR_BYTES as u64, what));
        }
        Ok(())
    }

    fn sectors(&self) -> u64 {
        (self.buffer.len() / WAL_SECTOR_BYTES) as u64
    }

    fn sector_bytes(&self, number: u64) -> &[u8] {
        &self.buffer[number as usize * WAL_SECTOR_BYTES..][..WAL_SECTOR_BYTES]
    }

    /// Classifies a sector of the loaded segment.
    pub(in crate::wal) fn sector(&self, epoch: SegmentEpoch, number: u64) -> Sector {
        inspect(self.sector_bytes(number), self.identity.store, epoch, number)
    }

    /// Whether a sector is blank except for one flipped bit.
    fn has_one_bit(&self, number: u64) -> bool {
        self.sector_bytes(number).iter().map(|byte| byte.count_ones()).sum::<u32>() == 1
    }
}

fn foreign(epoch: SegmentEpoch, number: u64) -> RecoveryError {
    let what = "a sector contains data that was never written there".to_string();
    refusal(RecoveryCase::SectorForeign, epoch, number * WAL_SECTOR_BYTES as u64, what)
}
