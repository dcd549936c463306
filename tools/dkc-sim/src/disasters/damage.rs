//! Damage to the files of a stopped store. It never writes zeros, and never removes the newest segment: no reader
//! can tell those from writes that did not happen.

use dkc_engine::host::MemoryDir;
use dkc_types::ids::StoreId;
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};
use dkc_types::prng::Prng;
use dkc_wal::sector::{Sector, inspect};
use dkc_wal::segment::SegmentEnd;
use dkc_wal::{parse_segment_file_name, segment_file_name};

/// Damages up to three places, and sometimes every checkpoint. The log ends at `end`.
pub(super) fn inflict(dir: &mut MemoryDir, store: StoreId, end: SegmentEnd, prng: &mut Prng) {
    // Junk could complete a torn write, whose records are not in the true log. Stale sectors stay.
    if let Some(newest) = dir.log.files.get_mut(&segment_file_name(end.epoch)) {
        let sectors = (0..).zip(newest.as_chunks_mut::<WAL_SECTOR_BYTES>().0);
        for (number, sector) in sectors.skip(end.offset as usize / WAL_SECTOR_BYTES) {
            if inspect(sector, store, end.epoch, number) != Sector::Foreign {
                sector.fill(0);
            }
        }
    }
    for _ in 0..=prng.below(3) {
        let is_log = dir.checkpoints.is_empty() || prng.chance(3, 4);
        let files = if is_log { &mut dir.log.files } else { &mut dir.checkpoints };
        let newest = files.keys().rfind(|name| parse_segment_file_name(name).is_some()).cloned();
        let used: Vec<String> =
            files.iter().filter(|(_, file)| has_content(file)).map(|(name, _)| name.clone()).collect();
        let Some(name) = used.get(prng.below(used.len().max(1) as u64) as usize) else { continue };
        if prng.chance(1, 12) && !(is_log && newest.as_ref() == Some(name)) {
            files.remove(name);
        } else if let Some(file) = files.get_mut(name) {
            damage_file(file, prng);
        }
    }
    if prng.chance(1, 4) {
        for file in dir.checkpoints.values_mut() {
            let Some(last) = file.iter().rposition(|byte| *byte != 0) else { continue };
            file[prng.below(last as u64 + 1) as usize] ^= 1 << prng.below(8);
        }
    }
}

fn has_content(file: &[u8]) -> bool {
    file.iter().take(WAL_BLOCK_BYTES).any(|byte| *byte != 0)
}

fn damage_file(file: &mut Vec<u8>, prng: &mut Prng) {
    let blocks = file.chunks(WAL_BLOCK_BYTES).take_while(|block| has_content(block)).count();
    let block = prng.below(blocks as u64) as usize * WAL_BLOCK_BYTES;
    // Most writes are small, and have their records at the start of a block.
    let reach = if prng.chance(7, 8) { 200 } else { WAL_BLOCK_BYTES as u64 };
    let position = (block + prng.below(reach) as usize).min(file.len() - 1);
    match prng.below(12) {
        0 => file.truncate(position),
        1..=4 => {
            let bytes = [8, WAL_SECTOR_BYTES, 3 * WAL_BLOCK_BYTES][prng.below(3) as usize];
            file[position..].iter_mut().take(bytes).for_each(|byte| *byte = prng.bits() as u8 | 1);
        }
        _ => file[position] ^= 1 << prng.below(8),
    }
}
