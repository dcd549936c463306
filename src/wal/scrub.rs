//! Checks a segment of a running log for damage, from chunks of any number of sectors.
//!
//! Recovery has to find out where a log ends. Here the writer has said it ([`Wal::durable_segments`](super::Wal)), so
//! every sector before that end must be exactly right, and nothing after it is looked at.

use super::record::{Chain, RecordKind, u64_at};
use super::sector::{SECTOR_DATA_BYTES, Sector, disk_bytes, inspect, is_zero, stream_capacity};
use super::writer::WRITE_START_BYTES;
use dkc_types::ids::{Lsn, SegmentEpoch, StoreId};
use dkc_types::limits::{WAL_SECTOR_BYTES, WAL_WRITE_BYTES_MAX};

/// Verifies the stamps, checksums and padding of one segment.
#[derive(Debug)]
pub struct SegmentCheck {
    chain: Chain,
    /// The LSN at which the durable part of the segment ends.
    end: Lsn,
    /// Where the write that is being read begins in the file.
    offset: u64,
    /// The stream bytes of the write that is being read.
    stream: Vec<u8>,
    /// The length of that write's records, without padding.
    records_bytes: usize,
}

impl SegmentCheck {
    /// A check of a segment up to the write that ends at `end`.
    #[must_use]
    pub fn new(store: StoreId, epoch: SegmentEpoch, end: Lsn) -> SegmentCheck {
        SegmentCheck { chain: Chain { store, epoch, crc: 0 }, end, offset: 0, stream: Vec::new(), records_bytes: 0 }
    }

    /// How many bytes of the file are known to be intact: all before the write that is being read.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Checks the next bytes of the file. Returns whether the end was reached.
    ///
    /// # Errors
    /// What is damaged.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<bool, &'static str> {
        for sector in chunk.as_chunks::<WAL_SECTOR_BYTES>().0 {
            if self.add_sector(sector)? && self.check_write()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the sector is the last one of its write.
    fn add_sector(&mut self, sector: &[u8]) -> Result<bool, &'static str> {
        let expected = if self.stream.is_empty() { Sector::Start } else { Sector::Within };
        let number = self.offset / WAL_SECTOR_BYTES as u64 + (self.stream.len() / SECTOR_DATA_BYTES) as u64;
        if inspect(sector, self.chain.store, self.chain.epoch, number) != expected {
            return Err("a sector does not contain what was written there");
        }
        self.stream.extend_from_slice(&sector[WAL_SECTOR_BYTES - SECTOR_DATA_BYTES..]);
        if expected == Sector::Start {
            let (header, payload, _) = self.chain.open(&self.stream[..WRITE_START_BYTES])?;
            if header.kind != RecordKind::WriteStart || payload.len() != 8 {
                return Err("a write has no valid start record");
            }
            let bytes = usize::try_from(u64_at(payload, 0)).ok().filter(|bytes| *bytes <= WAL_WRITE_BYTES_MAX);
            self.records_bytes = bytes.ok_or("a write is longer than the maximum")?;
        }
        Ok(self.stream.len() == stream_capacity(disk_bytes(WRITE_START_BYTES + self.records_bytes)))
    }

    /// Checks the complete write in `stream`. Returns whether it is the last one.
    fn check_write(&mut self) -> Result<bool, &'static str> {
        let (mut records, padding) = self.stream[WRITE_START_BYTES..].split_at(self.records_bytes);
        if !is_zero(padding) {
            return Err("the padding of a write is not zero");
        }
        let mut is_last = false;
        while !records.is_empty() {
            let (header, _, rest) = self.chain.open(records)?;
            records = rest;
            is_last = header.lsn == self.end;
        }
        self.offset += disk_bytes(self.stream.len()) as u64;
        self.stream.clear();
        Ok(is_last)
    }
}

#[cfg(test)]
mod tests {
    use crate::fixtures::{IDENTITY, small_log};
    use crate::scrub::*;
    use crate::segment_file_name;

    const EPOCH: SegmentEpoch = SegmentEpoch(1);

    /// The offset of the end.
    fn check(file: &[u8], end: Lsn) -> Result<u64, &'static str> {
        let mut check = SegmentCheck::new(IDENTITY.store, EPOCH, end);
        for chunk in file.chunks(3 * WAL_SECTOR_BYTES) {
            if check.feed(chunk)? {
                return Ok(check.offset());
            }
        }
        Err("the file ends")
    }

    #[test]
    fn a_flipped_bit_is_found_before_the_durable_end_and_ignored_after_it() {
        let (dir, _, ends) = small_log();
        let mut file = dir.files[&segment_file_name(EPOCH)].clone();
        // The first write is the header, which does not advance the LSN.
        for (write, end) in dir.writes.iter().zip([Lsn(0)].into_iter().chain(ends.clone())) {
            assert_eq!(check(&file, end), Ok((write.offset + write.bytes) as u64));
        }
        let end = *ends.last().expect("there are writes");
        let durable_bytes = check(&file, end).expect("it is intact") as usize;
        // The step is prime, so that it meets stamps, headers, payloads and padding.
        for byte in (0..durable_bytes + 2 * WAL_SECTOR_BYTES).step_by(37) {
            file[byte] ^= 1 << (byte % 8);
            assert_eq!(check(&file, end).is_err(), byte < durable_bytes, "byte {byte}");
            file[byte] ^= 1 << (byte % 8);
        }
    }

    /// Recovery would take this for a write that never happened.
    #[test]
    fn a_last_write_that_reads_as_zeros_is_found() {
        let (dir, _, ends) = small_log();
        let mut file = dir.files[&segment_file_name(EPOCH)].clone();
        file[dir.writes.last().expect("there are writes").offset..].fill(0);
        assert!(check(&file, *ends.last().expect("there are writes")).is_err());
    }
}
