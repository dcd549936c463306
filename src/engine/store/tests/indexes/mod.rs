//! Ordered indexes in a store: when they are built and dropped, and that only reads notice them.

use super::store::{SHARD, Subject, config};
use crate::host::MemoryDir;
use crate::store::StoreConfig;
use crate::store::budget::TurnLength;
use crate::store::input::Input;
use crate::store::part::{PartBody, PartResult};
use dkc_types::limits::{
    INDEX_IDLE_MICROS_MAX, PART_WAIT_MICROS_MAX, SCANS_BEFORE_INDEX, SHORT_TURN_WORK_MAX, TURN_WORK_MAX,
};
use dkc_types::prng::mix;
use dkc_types::ranking::{Anchor, RankQuery, TieOrder};
use dkc_wire::client::ScanRequest;

const KEYS: u64 = 8_000;

/// Keys that hardly compress. The first one of each 100 begins with `a`.
fn key(number: u64) -> String {
    format!("{}{:016x}", if number.is_multiple_of(100) { 'a' } else { 'b' }, mix(number))
}

/// Gives each key its number as its count.
fn add(subject: &mut Subject, numbers: std::ops::Range<u64>) -> PartResult {
    let keys: Vec<(String, i64)> = numbers.map(|number| (key(number), number as i64)).collect();
    subject.increment(&keys.iter().map(|(key, count)| (key.as_str(), *count)).collect::<Vec<_>>());
    subject.settle().pop().expect("an answer").body
}

fn filled() -> Subject {
    let mut subject = Subject::open(MemoryDir::default(), StoreConfig { page_keys_max: 100, ..config() });
    for first in (0..KEYS).step_by(100) {
        assert!(matches!(add(&mut subject, first..first + 100), PartResult::Incremented { .. }));
    }
    subject
}

/// The answer to a read, and how many turns it has waited.
fn read(subject: &mut Subject, body: PartBody) -> (PartResult, usize) {
    subject.ask(body);
    let mut turns = 0;
    while subject.store.has_reads_waiting() {
        subject.step(Input::RunLongReads);
        turns += 1;
    }
    (subject.settle().pop().expect("an answer").body, turns)
}

/// Checks that the key with the lowest count has the last rank. Returns how many turns that took.
fn read_last_rank(subject: &mut Subject) -> usize {
    let query = RankQuery { anchor: Anchor::Key(key(0).into()), ties: TieOrder::Descending, after: 0 };
    let (PartResult::Ranked(window), turns) = read(subject, PartBody::Rank(Box::new(query))) else { panic!("no rank") };
    assert_eq!((window.preceding + 1, window.count), (window.total, Some(0)));
    turns
}

fn run_index_work(subject: &mut Subject) {
    while subject.store.indexes.has_work() {
        subject.step(Input::Idle);
        assert!(subject.turn().output.has_background_work || !subject.store.indexes.has_work());
    }
}

fn indexed() -> Subject {
    let mut subject = filled();
    (0..SCANS_BEFORE_INDEX).for_each(|_| assert!(read_last_rank(&mut subject) > 0));
    run_index_work(&mut subject);
    assert_eq!(read_last_rank(&mut subject), 0);
    subject
}

#[test]
fn a_rank_that_nobody_waits_for_any_more_begins_no_scan() {
    let answers_after = |micros| {
        let mut subject = filled();
        for number in 0..30 {
            let query = RankQuery { anchor: Anchor::Key(key(number).into()), ties: TieOrder::Descending, after: 0 };
            subject.ask(PartBody::Rank(Box::new(query)));
        }
        subject.now = subject.now.plus(micros);
        while subject.store.has_reads_waiting() {
            subject.step(Input::RunLongReads);
        }
        let replies = subject.settle();
        assert_eq!(replies.len(), 30);
        replies.iter().filter(|reply| matches!(reply.body, PartResult::Ranked(_))).count()
    };
    assert_eq!([PART_WAIT_MICROS_MAX - 1, PART_WAIT_MICROS_MAX].map(answers_after), [30, 4]);
}

#[test]
fn a_build_takes_a_small_part_of_each_turn() {
    let mut subject = filled();
    (0..SCANS_BEFORE_INDEX).for_each(|_| _ = read_last_rank(&mut subject));
    while subject.store.indexes.has_work() {
        subject.store.begin_turn(TURN_WORK_MAX, TurnLength::Short);
        (0..3).for_each(|_| subject.store.run_index_slice());
        assert!(subject.store.budget().spent() <= SHORT_TURN_WORK_MAX / 16);
    }
    assert_eq!(subject.store.index_totals().builds, 1);
}

#[test]
fn an_index_changes_neither_the_reported_memory_nor_the_state() {
    let mut subject = filled();
    let observe = |subject: &mut Subject| {
        read_last_rank(subject);
        let store = &subject.store;
        ((store.memory.replica_bytes(), store.digests().collect::<Vec<_>>()), store.status().memory_bytes)
    };
    let (state, reported_bytes) = observe(&mut subject);

    // Other background jobs would change the memory of the table, so only the build runs.
    (1..SCANS_BEFORE_INDEX).for_each(|_| _ = read_last_rank(&mut subject));
    while subject.store.indexes.has_work() {
        subject.store.run_index_slice();
    }
    assert!(subject.store.index_totals().bytes > 16 * KEYS);

    // The pool has some padding in each frame.
    let (indexed_state, indexed_bytes) = observe(&mut subject);
    assert_eq!(indexed_state, state);
    assert!(indexed_bytes.abs_diff(reported_bytes) < 1_000);
    assert_eq!(subject.restart().store.index_totals().bytes, 0);
}

#[test]
fn an_index_gives_way_before_a_write_is_refused() {
    let (mut plain, mut indexed) = (filled(), indexed());
    let bytes_max = indexed.store.memory.used_bytes() + indexed.store.index_totals().bytes + 50_000;
    let [without, with] = [&mut plain, &mut indexed].map(|subject| {
        subject.store.config.memory_bytes_max = bytes_max;
        (KEYS..).step_by(100).find(|first| {
            let index_bytes = subject.store.index_totals().bytes;
            assert!(index_bytes == 0 || subject.store.memory.used_bytes() + index_bytes <= bytes_max);
            assert!(index_bytes == 0 || subject.store.warnings().is_empty());
            run_index_work(subject);
            matches!(add(subject, *first..first + 100), PartResult::Refused { .. })
        })
    });
    assert_eq!(with, without, "the same keys fit");
    assert_eq!(indexed.store.index_totals().drops, 1);

    // Reads go on by scanning, and builds are tried ever more rarely.
    for _ in 0..8 * SCANS_BEFORE_INDEX {
        assert!(read_last_rank(&mut indexed) > 0);
        run_index_work(&mut indexed);
    }
    let totals = indexed.store.index_totals();
    assert_eq!((totals.builds, totals.drops, totals.bytes, totals.dropped_bytes), (1, 3, 0, 0));
}

#[test]
fn an_idle_store_wakes_up_to_drop_an_index_that_nobody_reads() {
    let mut subject = indexed();
    let last_read = subject.now;
    while let Some(deadline) = subject.store.indexes.deadline() {
        assert!(subject.turn().output.deadline.is_some_and(|wakes_at| wakes_at <= deadline));
        assert!(subject.store.index_totals().bytes > 0);
        subject.pass(deadline.0 - subject.now.0);
    }
    assert!((INDEX_IDLE_MICROS_MAX..INDEX_IDLE_MICROS_MAX * 11 / 10).contains(&(subject.now.0 - last_read.0)));
    run_index_work(&mut subject);
    let totals = subject.store.index_totals();
    assert_eq!((totals.drops, totals.bytes, totals.dropped_bytes), (1, 0, 0));
}

#[test]
fn repeated_scans_of_a_prefix_return_only_its_keys_and_then_take_one_step() {
    let mut subject = filled();
    let mut expected: Vec<String> = (0..KEYS).step_by(100).map(key).collect();
    expected.sort();
    for scan in 0..=u64::from(SCANS_BEFORE_INDEX) {
        let (mut request, mut keys, mut steps) = (ScanRequest { shard: SHARD, scan, piece: 0, cursor: 0 }, vec![], 0);
        loop {
            let (PartResult::Scanned(reply), turns) = read(&mut subject, PartBody::Scan(request, b"a".to_vec())) else {
                panic!("no piece");
            };
            keys.extend(reply.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()));
            steps += turns;
            request = ScanRequest { piece: request.piece + 1, cursor: reply.cursor, ..request };
            if reply.last {
                break;
            }
        }
        keys.sort();
        assert_eq!(keys, expected);
        let is_indexed = scan == u64::from(SCANS_BEFORE_INDEX);
        assert_eq!((steps == 1, request.piece == 1), (is_indexed, is_indexed));
        run_index_work(&mut subject);
    }
}
