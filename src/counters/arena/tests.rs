//! Tests of the byte layout.

use crate::arena::*;
use dkc_types::prng::Prng;

const COUNTS: [i64; 14] = [
    0,
    -1,
    i8::MAX as i64,
    i8::MIN as i64,
    i8::MAX as i64 + 1,
    i8::MIN as i64 - 1,
    i16::MAX as i64,
    i16::MIN as i64,
    i16::MIN as i64 - 1,
    i32::MAX as i64,
    i32::MIN as i64,
    i32::MAX as i64 + 1,
    i64::MAX,
    i64::MIN,
];

/// No deadline, the first, the last, and one with six different bytes.
const DEADLINES: [Option<UnixMillis>; 4] =
    [None, Some(UnixMillis(0)), Some(UnixMillis(DEADLINE_MILLIS_MAX)), Some(UnixMillis(0x0102_0304_0506))];

fn key(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i * 7 + len) as u8).collect()
}

#[test]
fn entries_of_every_key_length_and_count_width_round_trip() {
    let pool = Pool::borrowed();
    for len in (0..=KEY_INLINE_BYTES_MAX + 2).chain([1_024]) {
        let mut arena = Arena::default();
        let key = key(len);
        let entry =
            |count, deadline| TableEntry { count, member: count % 3 == 0, key: key[..].into(), deadline, rate: None };
        let entries = COUNTS.map(|count| DEADLINES.map(|deadline| entry(count, deadline))).concat();
        let offsets: Vec<u16> =
            entries.iter().map(|&entry| arena.push(&pool, entry, &key).expect("there is room")).collect();
        assert_eq!(arena.offsets().collect::<Vec<_>>(), offsets);
        for (&offset, &entry) in offsets.iter().zip(&entries) {
            assert_eq!(arena.entry(offset), entry);
            assert!(arena.is_of(offset, &key) && !arena.is_of(offset, &[&key[..], b"more"].concat()));
            arena.set_member(offset, !entry.member);
            assert_eq!(arena.entry(offset), TableEntry { member: !entry.member, ..entry });
        }
        arena.invariants();
        arena.release(&pool);
    }
}

#[test]
fn a_count_that_outgrows_its_width_moves_and_leaves_a_gap() {
    let pool = Pool::borrowed();
    for len in [1, 2, 16, 30, 31, KEY_INLINE_BYTES_MAX, KEY_INLINE_BYTES_MAX + 1] {
        let mut arena = Arena::default();
        let mut expected: Vec<(u16, i64)> = Vec::new();
        let mut prng = Prng::new(len as u64);
        for _ in 0..200 {
            expected
                .push((arena.push(&pool, TableEntry::new(&key(len), 0.into()), &key(len)).expect("there is room"), 0));
        }
        for _ in 0..300 {
            let at = prng.below(200) as usize;
            let count = COUNTS[prng.below(COUNTS.len() as u64) as usize];
            let before = expected[at].0;
            let sum = expected[at].1.checked_add(count);
            match arena.add(before, count) {
                AddResult::Done { old, new, .. } => assert_eq!((old, Some(new)), (expected[at].1, sum)),
                AddResult::NeedsWiderCount { old, new, .. } => {
                    assert_eq!((old, Some(new)), (expected[at].1, sum));
                    expected[at].0 = arena.rewrite(&pool, before, new.into()).expect("there is room");
                    assert_ne!(expected[at].0, before);
                }
                AddResult::Overflow => assert_eq!(sum, None),
            }
            expected[at].1 = sum.unwrap_or(expected[at].1);
        }
        for &(offset, count) in &expected {
            assert_eq!(arena.entry(offset), TableEntry::new(&key(len), count.into()));
        }
        let mut offsets: Vec<u16> = expected.iter().map(|(offset, _)| *offset).collect();
        offsets.sort_unstable();
        assert_eq!(arena.offsets().collect::<Vec<_>>(), offsets);
        assert!(arena.plain.gaps > 0);
        arena.invariants();
        arena.release(&pool);
    }
}

#[test]
fn a_copy_holds_what_the_original_does() {
    let pool = Pool::borrowed();
    let (mut arena, mut copy) = (Arena::default(), Arena::default());
    let keys: Vec<Vec<u8>> =
        (1..=KEY_INLINE_BYTES_MAX + 2).chain((0..600).map(|number| 1 + number % 40)).map(key).collect();
    let entries = keys.iter().zip(COUNTS.iter().cycle());
    for (number, (key, &count)) in entries.enumerate() {
        let deadline = DEADLINES[number % 7 % DEADLINES.len()];
        let entry = TableEntry { count, member: number % 5 == 0, key: key[..].into(), deadline, rate: None };
        arena.push(&pool, entry, key).expect("there is room");
    }
    // Skips the first ones, so that every copy has another offset than its original.
    let offsets: Vec<u16> = arena.offsets().skip(3).collect();
    let copies: Vec<u16> = offsets
        .iter()
        .map(|&offset| copy.copy(&pool, &arena, offset, &arena.key(offset).to_vec()).expect("there is room").0)
        .collect();
    assert_eq!(copy.offsets().collect::<Vec<_>>(), copies);
    assert!(offsets.iter().zip(&copies).all(|(&offset, &twin)| arena.entry(offset) == copy.entry(twin)));
    copy.invariants();
    arena.release(&pool);
    copy.release(&pool);
}

#[test]
fn a_full_arena_refuses_and_changes_nothing() {
    let pool = Pool::borrowed();
    let mut arena = Arena::default();
    let key = key(16);
    let entry = TableEntry { count: 5, member: true, key: key[..].into(), deadline: None, rate: None };
    let mut pushed = 0;
    while arena.push(&pool, entry, &key).is_some() {
        pushed += 1;
    }
    assert_eq!(pushed, PAGE_BLOCKS_MAX * (BLOCK_BYTES / 18));
    let offset = arena.offsets().last().expect("it is full");
    assert!(matches!(arena.add(offset, 1 << 40), AddResult::NeedsWiderCount { old: 5, member: true, .. }));
    assert_eq!(arena.rewrite(&pool, offset, (1 << 40).into()), None);
    assert_eq!(arena.entry(offset), entry);
    assert_eq!(arena.offsets().count(), pushed);
    arena.release(&pool);
    assert_eq!((arena.offsets().count(), arena.heap_bytes()), (0, 0));
}
