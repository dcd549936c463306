//! The background work on tables: when TopK reads scan a table, and when pages are repacked.

use super::store::{Subject, config, updates};
use crate::host::MemoryDir;
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::input::Input;
use crate::store::part::{PartBody, PartResult};
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::FormatLevel;
use dkc_types::prng::mix;
use dkc_types::ranking::TieOrder;
use dkc_types::update::Update;

const KEYS: usize = 6_000;

fn open(dir: MemoryDir) -> Subject {
    let (checkpoints, level) = (CheckpointConfig::new(1, u64::MAX), FormatLevel::NEWEST);
    Subject::open(dir, StoreConfig { checkpoints, page_keys_max: 256, level, adopted_level: level, ..config() })
}

fn keys() -> Vec<String> {
    (0..KEYS).map(|number| format!("{number:04}")).collect()
}

/// Pages of checkpoints are written between the entries.
fn update(subject: &mut Subject, update: Update, keys: &[String]) {
    for chunk in keys.chunks(50) {
        let items: Vec<_> = chunk.iter().map(|key| (key.as_str(), i64::from(update == Update::Add))).collect();
        subject.ask(updates(update, &items, None));
        subject.settle();
        idle(subject);
    }
}

fn idle(subject: &mut Subject) {
    subject.step(Input::Idle);
    subject.pass(1_000);
}

/// Returns how many keys scans have visited during the read.
fn assert_top(subject: &mut Subject, expected: &[String]) -> u64 {
    let before = subject.store.top_scanned_keys();
    subject.ask(PartBody::TopK {
        k: expected.len() as u32,
        reading: ReadConsistency::Linearizable,
        floor: None,
        ties: TieOrder::Ascending,
    });
    while subject.store.has_reads_waiting() {
        subject.step(Input::RunLongReads);
    }
    let scanned = subject.store.top_scanned_keys() - before;
    let PartResult::Top { keys, .. } = subject.settle().pop().expect("an answer").body else { panic!("no TopK") };
    assert!(keys.iter().eq(expected.iter().map(String::as_bytes)));
    scanned
}

#[test]
fn the_first_top_after_a_start_scans_nothing() {
    let (mut subject, keys) = (open(MemoryDir::default()), keys());
    update(&mut subject, Update::Add, &keys);
    update(&mut subject, Update::Add, &keys[2_000..]);
    let mut again = open(subject.dir.clone());
    assert_top(&mut again, &keys[2_000..2_100]);
    assert_eq!(again.store.top_scanned_keys(), 0);
}

#[test]
fn deleted_candidates_are_replaced_in_the_background_after_a_read() {
    let (mut subject, keys) = (open(MemoryDir::default()), keys());
    update(&mut subject, Update::Add, &keys);
    update(&mut subject, Update::Delete, &keys[..1_500]);
    assert_eq!(subject.store.top_scanned_keys(), 0);
    assert_eq!(assert_top(&mut subject, &keys[1_500..1_600]), 0);
    (0..100).for_each(|_| idle(&mut subject));
    assert_eq!(subject.store.top_scanned_keys(), 4_500);
    assert_eq!(assert_top(&mut subject, &keys[1_500..3_500]), 0);
    assert_eq!(assert_top(&mut subject, &keys[1_500..]), 4_500, "more than a small table certifies");
}

/// Deletes a third of the keys, without any background work. Returns the memory in use before and after.
fn delete_a_third(subject: &mut Subject, keys: &[String]) -> [u64; 2] {
    let before = subject.store.memory.used_bytes();
    for chunk in keys[2 * KEYS / 3..].chunks(20) {
        let items: Vec<_> = chunk.iter().map(|key| (key.as_str(), 0)).collect();
        subject.ask(updates(Update::Delete, &items, None));
        subject.settle();
    }
    [before, subject.store.memory.used_bytes()]
}

#[test]
fn the_memory_of_deleted_keys_comes_back_in_the_background_or_when_it_is_needed() {
    let key = |number: u64| (1..=6).map(|part| format!("{:016x}", mix(8 * number + part))).collect::<Vec<_>>().concat();
    let keys: Vec<String> = (0..KEYS as u64).map(key).collect();
    for is_full in [false, true] {
        let mut subject = open(MemoryDir::default());
        update(&mut subject, Update::Add, &keys);
        if is_full {
            subject.store.config.memory_bytes_max = subject.store.memory.used_bytes() - 5_000;
        }
        let [before, after] = delete_a_third(&mut subject, &keys);
        assert!(!subject.store.memory.is_full(subject.store.config.memory_bytes_max));
        (0..100).for_each(|_| idle(&mut subject));
        let at_last = subject.store.memory.used_bytes();
        assert!(at_last < after && at_last + 15_000 < before, "{before}, {after}, {at_last} bytes");
    }
}
