//! Tests of a store whose keys are compressed: its memory, its disk reserve, and starts with the other setting.

use super::store::{Subject, config, refusals};
use crate::host::MemoryDir;
use crate::store::StoreConfig;
use crate::store::checkpoint::inspection::Manifest;
use crate::store::checkpoint::{CheckpointConfig, RESERVE_FILE_NAME};
use dkc_counters::Compression;
use dkc_testkit::mutant;
use dkc_types::ids::{FormatLevel, ShardId};
use dkc_wal::CheckpointFile;

const KEYS: u64 = 12_000;
const KEY_BYTES: u64 = 100;

fn key(number: u64) -> String {
    format!("{number:0100}")
}

fn with(compression: Option<Compression>) -> StoreConfig {
    let checkpoints = CheckpointConfig::new(256 << 10, u64::MAX);
    StoreConfig { compression, checkpoints, level: FormatLevel::NEWEST, ..config() }
}

/// A store with less memory than its plain keys need.
fn filled() -> Subject {
    let config = StoreConfig { memory_bytes_max: KEYS * KEY_BYTES * 3 / 4, ..with(Some(Compression::DEFAULT)) };
    let mut subject = Subject::open(MemoryDir::default(), config);
    for first in (0..KEYS).step_by(50) {
        let keys: Vec<String> = (first..first + 50).map(key).collect();
        subject.increment(&keys.iter().map(|key| (key.as_str(), 1)).collect::<Vec<_>>());
        assert_eq!(refusals(&subject.settle()), [], "after {first} keys");
        subject.spare();
    }
    (0..200).for_each(|_| drop(subject.spare()));
    subject
}

#[test]
fn the_disk_reserve_has_room_for_plain_keys() {
    let subject = filled();
    let reserved = subject.dir.checkpoints.get(RESERVE_FILE_NAME).map_or(0, Vec::len) as u64;
    assert!(reserved >= KEYS * KEY_BYTES, "{reserved} bytes");
}

#[test]
fn a_reserve_for_compressed_keys_is_noticed() {
    mutant::assert_caught("reserve-by-compressed-size", the_disk_reserve_has_room_for_plain_keys);
}

#[test]
fn a_store_starts_with_and_without_compression_from_the_same_files() {
    let mut subject = filled();
    let digests: Vec<_> = subject.store.digests().map(|(shard, _, digest)| (shard, digest)).collect();
    let number = subject.store.checkpoints.scheduler.kept(ShardId(1)).newest.expect("there is a checkpoint").number;
    let file = CheckpointFile { shard: ShardId(1), number };
    let bytes = subject.dir.checkpoints[&file.name()].len() as u64;
    let contents = Manifest::read(&mut subject.dir, file, bytes).expect("it is whole").contents;
    assert_eq!(contents.images, contents.pages);
    for compression in [None, Some(Compression::DEFAULT)] {
        subject = Subject::open(subject.dir, with(compression));
        assert_eq!(subject.count(&key(KEYS - 1)), Some(1));
        assert!(subject.store.digests().map(|(shard, _, digest)| (shard, digest)).eq(digests.iter().copied()));
        let (used, saved) = (subject.store.status().memory_bytes, subject.store.compression_saved_bytes());
        assert!(used + saved > KEYS * KEY_BYTES, "{used} bytes are used, and {saved} saved");
        assert_eq!(used < KEYS * KEY_BYTES / 2, compression.is_some(), "{used} bytes");
    }
}
