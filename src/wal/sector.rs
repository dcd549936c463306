//! Sectors: how a stream of record bytes lies on disk.
//!
//! ```text
//! write  = blocks of 4,096 bytes, starting and ending on a block
//! block  = 8 sectors of 512 bytes
//! sector = u32 stamp, never zero │ 508 bytes of the stream
//! ```
//!
//! The stamp is computed from the sector's offset and from whether a write starts with it.
//!
//! A disk writes a sector whole or not at all. Before a segment is used, each of its sectors is durably *blank*: all
//! zero, or *stale*, which means that it has a stamp of the file's previous use. So after a crash, a sector of an
//! unfinished write is either blank (it never reached the disk) or begins with the one stamp that is valid at this
//! offset (it did). Anything else, such as a flipped bit, a misdirected write or a block of a still earlier use, is
//! corruption and not a torn write (rule W3). Padding at the end of a write is stamped too, so every sector of a write
//! can be checked. Only one write is in flight at a time, so if another write starts after a missing sector, that
//! sector was lost and not torn.

use super::record::u32_at;
use dkc_types::ids::{SegmentEpoch, StoreId};
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};
use dkc_types::prng::mix;

/// Bytes of a sector's stamp.
pub const STAMP_BYTES: usize = 4;
/// Stream bytes a sector carries.
pub const SECTOR_DATA_BYTES: usize = WAL_SECTOR_BYTES - STAMP_BYTES;

/// State of one sector on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sector {
    /// Never written since the segment was prepared: all zero, or stale in a reused file.
    Blank,
    /// Carries the stamp for its offset, as the first sector of a write.
    Start,
    /// Carries the stamp for its offset, within a write.
    Within,
    /// Carries something else.
    Foreign,
}

/// The stamp of a sector. It depends on the store, the segment, the sector's number in it, and whether a write starts
/// there. The two possible stamps of a sector differ in all bits except the lowest, which keeps them from being zero.
/// If each were a hash of its own, the two would be equal for one sector in every terabyte, and recovery would refuse a
/// healthy log there.
fn stamp(store: StoreId, epoch: SegmentEpoch, sector: u64, starts: bool) -> u32 {
    let stamp = mix(mix(epoch.0 ^ (u64::from(store.0) << 48)) ^ sector) as u32;
    (if starts { !stamp } else { stamp }) | 1
}

/// Whether a file can keep the stamps of the segment `old` while it is the segment `new`. At every sector, each old
/// stamp must differ from each new one in at least two bits. Otherwise a stale sector could pass for a written one, or
/// one flipped bit could make an acknowledged write look torn. One file of 64 MiB in 256 fails this test.
#[must_use]
pub fn stamps_are_distinct(store: StoreId, old: SegmentEpoch, new: SegmentEpoch, segment_bytes: u64) -> bool {
    let has_two_bits = |bits: u32| bits & bits.wrapping_sub(1) != 0;
    (0..segment_bytes / WAL_SECTOR_BYTES as u64).all(|sector| {
        let old = stamp(store, old, sector, false);
        has_two_bits(old ^ stamp(store, new, sector, false)) && has_two_bits(old ^ stamp(store, new, sector, true))
    })
}

/// In how many bits a sector's stamp differs from the nearer of the two that the segment `epoch` can have there.
#[must_use]
pub fn stamp_distance(sector: &[u8], store: StoreId, epoch: SegmentEpoch, number: u64) -> u32 {
    let distance = |starts| (u32_at(sector, 0) ^ stamp(store, epoch, number, starts)).count_ones();
    distance(true).min(distance(false))
}

/// Disk bytes of a write that carries `stream_bytes`.
#[must_use]
pub fn disk_bytes(stream_bytes: usize) -> usize {
    (stream_bytes.div_ceil(SECTOR_DATA_BYTES) * WAL_SECTOR_BYTES).next_multiple_of(WAL_BLOCK_BYTES)
}

/// Stream bytes that fit in a write of `disk_bytes` (a multiple of the block).
#[must_use]
pub fn stream_capacity(disk_bytes: usize) -> usize {
    disk_bytes / WAL_SECTOR_BYTES * SECTOR_DATA_BYTES
}

/// Distributes `stream` over the sectors of `disk`, for a write at byte `offset` of the segment. It overwrites all of
/// `disk`, which must be as long as [`disk_bytes`] says.
pub fn spread(stream: &[u8], disk: &mut [u8], store: StoreId, epoch: SegmentEpoch, offset: u64) {
    debug_assert_eq!(disk.len(), disk_bytes(stream.len()), "a write is as long as its stream needs");
    let first = offset / WAL_SECTOR_BYTES as u64;
    let mut pieces = stream.chunks(SECTOR_DATA_BYTES);
    for (number, sector) in disk.as_chunks_mut::<WAL_SECTOR_BYTES>().0.iter_mut().enumerate() {
        sector[..STAMP_BYTES].copy_from_slice(&stamp(store, epoch, first + number as u64, number == 0).to_le_bytes());
        let data = &mut sector[STAMP_BYTES..];
        let piece = pieces.next().unwrap_or_default();
        if piece.len() == SECTOR_DATA_BYTES {
            data.copy_from_slice(piece);
        } else {
            data[..piece.len()].copy_from_slice(piece);
            data[piece.len()..].fill(0);
        }
    }
}

/// Collects the stream bytes of whole sectors, padding included: the reverse of [`spread`].
pub fn gather(disk: &[u8], stream: &mut Vec<u8>) {
    stream.clear();
    for sector in disk.as_chunks::<WAL_SECTOR_BYTES>().0 {
        stream.extend_from_slice(&sector[STAMP_BYTES..]);
    }
}

/// Classifies one sector by its stamp; `number` is its position in the segment. Only the segment's header tells
/// which stamps are stale, so here they are foreign.
#[must_use]
pub fn inspect(sector: &[u8], store: StoreId, epoch: SegmentEpoch, number: u64) -> Sector {
    let found = u32_at(sector, 0);
    if found == 0 && is_zero(sector) {
        Sector::Blank
    } else if found == stamp(store, epoch, number, true) {
        Sector::Start
    } else if found == stamp(store, epoch, number, false) {
        Sector::Within
    } else {
        Sector::Foreign
    }
}

/// Whether all bytes are zero. It does not stop early, so that it compiles to vector instructions.
#[must_use]
pub fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().fold(0, |bits, byte| bits | byte) == 0
}

#[cfg(test)]
mod tests {
    use crate::sector::*;

    /// A log of a few terabytes would contain a sector for which two independent hashes are equal.
    #[test]
    fn the_start_and_continuation_stamps_of_a_sector_always_differ() {
        for (epoch, sector) in (0..1_000).flat_map(|epoch| (0..1_000).map(move |sector| (epoch, sector))) {
            let stamps = [true, false].map(|starts| stamp(StoreId(0), SegmentEpoch(epoch), sector, starts));
            assert_eq!(stamps[0] ^ stamps[1], !1, "segment {epoch}, sector {sector}");
        }
    }

    #[test]
    fn data_round_trips_through_stamped_sectors() {
        let (store, epoch) = (StoreId(1), SegmentEpoch(2));
        for len in [1, 507, 508, 509, 4_063, 4_064, 4_065, 20_000] {
            let stream: Vec<u8> = (0..len).map(|i| i as u8 | 1).collect();
            let mut disk = vec![0xee; disk_bytes(len)];
            spread(&stream, &mut disk, store, epoch, 8_192);
            assert!(disk.len().is_multiple_of(WAL_BLOCK_BYTES) && stream_capacity(disk.len()) >= len);
            for (i, sector) in disk.chunks(WAL_SECTOR_BYTES).enumerate() {
                let expected = if i == 0 { Sector::Start } else { Sector::Within };
                assert_eq!(inspect(sector, store, epoch, 16 + i as u64), expected);
                assert_eq!(inspect(sector, store, epoch, 17 + i as u64), Sector::Foreign, "another place");
                assert_eq!(inspect(sector, store, SegmentEpoch(3), 16 + i as u64), Sector::Foreign, "another life");
            }
            let mut back = Vec::new();
            gather(&disk, &mut back);
            assert_eq!(&back[..len], &stream[..]);
            assert!(back[len..].iter().all(|&b| b == 0));
        }
        assert_eq!(inspect(&[0; 512], store, epoch, 0), Sector::Blank);
    }
}
