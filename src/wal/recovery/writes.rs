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
//! A write fills whole blocks, and begins where the previous one ends. So if the block after the last write is blank,
//! no write has followed. If that block holds anything else, it may be an acknowledged write that was overwritten.
//!
//! In a recycled file, stale sectors are blank too. Only their stamps are checked. A stale stamp with a flipped bit is
//! not tolerated in the blank block, because it may as well be the stamp of a write with a flipped bit.
//!
//! The write of a dead process may reach the disk between two reads. So one classification reads no sector twice.

use super::{LogReader, RecoveryCase, RecoveryError, refusal};
use crate::record::{Chain, RecordKind, u32_at, u64_at};
use crate::sector::{SECTOR_DATA_BYTES, Sector, disk_bytes, inspect, is_zero, stamp_distance};
use crate::segment::SegmentHeader;
use crate::writer::WRITE_START_BYTES;
use dkc_mutant::mutant;
use dkc_types::ids::SegmentEpoch;
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};

const BLOCK_SECTORS: u64 = (WAL_BLOCK_BYTES / WAL_SECTOR_BYTES) as u64;

/// What is found at an offset of a segment.
pub(crate) enum FoundWrite {
    /// Unused space to the end of the segment.
    End,
    /// A write that is not complete on disk, and nothing after it.
    Torn,
    /// A complete write. Its records are in `stream`; this is the offset just past it.
    Whole(u64),
}

/// What the sectors of a segment held before it was used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnusedSpace {
    /// No header has been read: zeros in the head, and possibly stale sectors of any epoch after it.
    Unknown,
    /// Only zeros.
    Zeros,
    /// Zeros, and stale sectors of this epoch.
    Stale(SegmentEpoch),
}

impl UnusedSpace {
    /// What the header of the segment `epoch` says.
    pub(crate) fn of(epoch: SegmentEpoch, header: &SegmentHeader) -> UnusedSpace {
        header.previous_use(epoch).map_or(UnusedSpace::Zeros, UnusedSpace::Stale)
    }
}

/// What was read in a sector.
#[derive(Clone, Copy)]
pub(super) struct SeenSector {
    kind: Sector,
    /// Whether it is zero except for one flipped bit.
    has_one_bit: bool,
    /// Whether one flipped bit separates it from a zero or stale sector. The next read may find it blank.
    is_almost_blank: bool,
}

impl LogReader<'_> {
    /// Determines what is at `offset` of the loaded segment. If it is a complete write, `stream` holds the bytes of its
    /// records and the chain is past its `WriteStart`.
    pub(crate) fn classify_write(
        &mut self,
        epoch: SegmentEpoch,
        offset: u64,
        chain: &mut Chain,
    ) -> Result<FoundWrite, RecoveryError> {
        let first = offset / WAL_SECTOR_BYTES as u64;
        if first == self.sectors() {
            return Ok(FoundWrite::End);
        }
        self.first_seen = first;
        self.seen.clear();
        let seen = self.see(epoch, first)?;
        match seen.kind {
            Sector::Start => {}
            Sector::Within => return Err(foreign(epoch, first)),
            Sector::Foreign if !seen.has_one_bit => return Err(foreign(epoch, first)),
            Sector::Blank | Sector::Foreign => return self.classify_without_start(epoch, first),
        }

        self.stream.clear();
        self.gather_sector(first);
        let mut opened = *chain;
        let stream_bytes = self.open_write(epoch, offset, &mut opened)?;
        let span = disk_bytes(stream_bytes);
        let end = first + (span / WAL_SECTOR_BYTES) as u64;
        let padding = first + stream_bytes.div_ceil(SECTOR_DATA_BYTES) as u64;
        let mut is_in_doubt = false;
        for number in first + 1..end {
            let seen = self.see(epoch, number)?;
            match seen.kind {
                Sector::Within => {}
                Sector::Foreign if number >= padding && !seen.is_almost_blank => _ = self.junk.insert(epoch),
                Sector::Foreign | Sector::Start => return Err(foreign(epoch, number)),
                Sector::Blank if self.is_one_bit_from_written(epoch, number) => is_in_doubt = true,
                Sector::Blank => return self.check_last_write(epoch, first + 1, end).map(|()| FoundWrite::Torn),
            }
            self.gather_sector(number);
        }

        // The checksums tell whether the zeros of a sector in doubt are what was written there.
        if is_in_doubt && !has_valid_checksums(opened, &self.stream[WRITE_START_BYTES..stream_bytes]) {
            return self.check_last_write(epoch, first + 1, end).map(|()| FoundWrite::Torn);
        }

        if !is_zero(&self.stream[stream_bytes..]) {
            self.junk.insert(epoch);
        }
        self.stream.truncate(stream_bytes);
        self.stream.drain(..WRITE_START_BYTES);
        *chain = opened;
        Ok(FoundWrite::Whole(offset + span as u64))
    }

    /// No write starts at the sector `first`. Either nothing was written there, or the first sector of the last write
    /// is missing.
    fn classify_without_start(&mut self, epoch: SegmentEpoch, first: u64) -> Result<FoundWrite, RecoveryError> {
        let reach = self.sectors().min(first + (self.config.write_bytes_max / WAL_SECTOR_BYTES) as u64);
        let mut end = first;
        for number in first..reach {
            if self.see(epoch, number)?.kind == Sector::Within {
                end = (number + 1).next_multiple_of(BLOCK_SECTORS);
            }
        }
        self.check_last_write(epoch, first, end)?;
        Ok(if end > first { FoundWrite::Torn } else { FoundWrite::End })
    }

    /// Reads the `WriteStart` record in `stream`. Returns the stream bytes of its write, that record included.
    fn open_write(&mut self, epoch: SegmentEpoch, offset: u64, chain: &mut Chain) -> Result<usize, RecoveryError> {
        let unreadable = |what: &str| refusal(RecoveryCase::WriteUnreadable, epoch, offset, what.to_string());
        let (header, payload, _) = chain.open(&self.stream[..WRITE_START_BYTES]).map_err(unreadable)?;
        if header.kind != RecordKind::WriteStart || payload.len() != 8 {
            return Err(unreadable("a write has no valid start record"));
        }
        usize::try_from(u64_at(payload, 0))
            .ok()
            .filter(|&bytes| bytes <= self.config.write_bytes_max)
            .map(|bytes| WRITE_START_BYTES + bytes)
            .filter(|&bytes| disk_bytes(bytes) as u64 <= self.window.limit - offset)
            .ok_or_else(|| unreadable("a write is longer than its segment or than the maximum"))
    }

    /// Checks that the sectors from `first` to `end` are what arrived of the last write, and that the rest of the
    /// segment is unused.
    fn check_last_write(&mut self, epoch: SegmentEpoch, first: u64, end: u64) -> Result<(), RecoveryError> {
        for number in first..self.sectors() {
            let seen = match self.seen.get((number - self.first_seen) as usize) {
                Some(seen) => *seen,
                None => self.read_sector(epoch, number)?,
            };
            let case = match seen.kind {
                Sector::Blank => continue,
                Sector::Within if number < end => continue,
                Sector::Foreign if number >= end + BLOCK_SECTORS || seen.has_one_bit => {
                    if !self.may_be_stale(number) {
                        self.junk.insert(epoch);
                    }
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

    /// Whether a blank sector inside the window may be a written one with a flipped bit. About one sector in a terabyte
    /// has the stamp 1. If its data is zero, as in padding, that is its only bit.
    fn is_one_bit_from_written(&self, epoch: SegmentEpoch, number: u64) -> bool {
        let sector = self.window.sector(number);
        stamp_distance(sector, self.identity.store, epoch, number) == 1 && is_zero(sector)
    }

    /// Whether a foreign sector may be a stale one that cannot be recognized without the header.
    fn may_be_stale(&self, number: u64) -> bool {
        self.unused == UnusedSpace::Unknown
            && number * WAL_SECTOR_BYTES as u64 >= self.config.head_bytes()
            && !mutant!("stale-is-junk")
    }

    fn sectors(&self) -> u64 {
        self.window.limit / WAL_SECTOR_BYTES as u64
    }

    /// A sector of the write that is being classified. Call it for ascending numbers without a gap.
    fn see(&mut self, epoch: SegmentEpoch, number: u64) -> Result<SeenSector, RecoveryError> {
        let position = (number - self.first_seen) as usize;
        if position == self.seen.len() {
            let seen = self.read_sector(epoch, number)?;
            self.seen.push(seen);
        }
        Ok(self.seen[position])
    }

    fn read_sector(&mut self, epoch: SegmentEpoch, number: u64) -> Result<SeenSector, RecoveryError> {
        self.load_sector(epoch, number)?;
        let kind = self.sector(epoch, number);
        let mut seen = SeenSector { kind, has_one_bit: false, is_almost_blank: false };
        if kind != Sector::Foreign {
            return Ok(seen);
        }

        let sector = self.window.sector(number);
        let bits_from_stale = match self.unused {
            UnusedSpace::Stale(_) if mutant!("any-stamp-is-blank") => Some(0),
            UnusedSpace::Stale(previous) => Some(stamp_distance(sector, self.identity.store, previous, number)),
            UnusedSpace::Unknown | UnusedSpace::Zeros => None,
        };
        if bits_from_stale == Some(0) || (bits_from_stale == Some(1) && mutant!("near-stamp-is-blank")) {
            return Ok(SeenSector { kind: Sector::Blank, ..seen });
        }

        // Most sectors of a spare segment get here. Their stamp is enough to rule them out.
        seen.has_one_bit =
            u32_at(sector, 0).count_ones() <= 1 && sector.iter().map(|byte| byte.count_ones()).sum::<u32>() == 1;
        seen.is_almost_blank = seen.has_one_bit || bits_from_stale == Some(1);
        Ok(seen)
    }

    /// Appends the stream bytes of a sector inside the window to `stream`.
    fn gather_sector(&mut self, number: u64) {
        self.stream.extend_from_slice(&self.window.sector(number)[WAL_SECTOR_BYTES - SECTOR_DATA_BYTES..]);
    }

    /// Classifies a sector inside the window by the stamps of its own segment.
    pub(crate) fn sector(&self, epoch: SegmentEpoch, number: u64) -> Sector {
        inspect(self.window.sector(number), self.identity.store, epoch, number)
    }
}

fn has_valid_checksums(mut chain: Chain, mut records: &[u8]) -> bool {
    while let Ok((_, _, rest)) = chain.open(records) {
        records = rest;
    }
    records.is_empty()
}

fn foreign(epoch: SegmentEpoch, number: u64) -> RecoveryError {
    let what = "a sector contains data that was never written there".to_string();
    refusal(RecoveryCase::SectorForeign, epoch, number * WAL_SECTOR_BYTES as u64, what)
}
