//! Histories that are hard for the candidate set: keys with colliding hashes, falling counts, ties at the boundaries,
//! and restores in between. Each answer is compared with a full sort.

use std::collections::BTreeMap;

use crate::checkpoint::CountersRestore;
use crate::compaction::Compaction;
use crate::*;
use dkc_types::ids::HashRange;
use dkc_types::prng::Prng;

/// 32-byte keys. All keys of a group have the same XXH3-64 hash, because their first word makes a factor of the first
/// product zero.
fn collide(seed: u64, group: u64, number: u64) -> Vec<u8> {
    let mut key = vec![0; 32];
    key[..8].copy_from_slice(&0xbe4b_a423_396c_feb8u64.wrapping_add(seed).to_le_bytes());
    key[8..16].copy_from_slice(&number.to_be_bytes());
    key[16..24].copy_from_slice(&mix(group + 1).to_be_bytes());
    key
}

#[test]
fn keys_can_be_chosen_to_share_a_hash() {
    for seed in [0, 9, 0x1234_5678_9abc_def0] {
        for group in 0..5 {
            let hash = KeyHash::of(seed, &collide(seed, group, 0));
            assert!((0..100).all(|number| KeyHash::of(seed, &collide(seed, group, number)) == hash));
        }
    }
}

/// Counters, and a model of what they should contain.
struct Compared {
    counters: Counters,
    setup: CountersConfig,
    model: BTreeMap<Vec<u8>, i64>,
    answered: [u64; 2],
}

impl Compared {
    fn apply(&mut self, batch: &[(Vec<u8>, i64)]) {
        let increments: Vec<Increment<'_>> =
            batch.iter().map(|(key, delta)| Increment { hash: KeyHash::of(9, key), key, delta: *delta }).collect();
        let mut outcomes = Vec::new();
        self.counters.apply_batch(&increments, &mut outcomes);
        for ((key, delta), outcome) in batch.iter().zip(outcomes) {
            let expected = match self.model.get(key).copied().unwrap_or(0).checked_add(*delta) {
                Some(count) => {
                    self.model.insert(key.clone(), count);
                    IncrementOutcome::Applied(count)
                }
                None => IncrementOutcome::Overflow,
            };
            assert_eq!(outcome, expected);
        }
    }

    fn ranking(&self) -> Vec<(&[u8], i64)> {
        let mut ranking: Vec<_> = self.model.iter().map(|(key, &count)| (&key[..], count)).collect();
        ranking.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        ranking
    }

    fn check(&mut self, k: usize, top: Option<Top>) {
        self.answered[usize::from(top.is_some())] += 1;
        let Some(top) = top else { return };
        let ranking = self.ranking();
        let answer: Vec<_> = top.keys.iter().zip(top.counts.iter().copied()).collect();
        assert_eq!(answer, ranking[..k.min(ranking.len())], "the top {k}");
        assert_eq!(top.exhausted, k >= ranking.len());
    }

    fn restore(&mut self) {
        let mut restoring = CountersRestore::new(self.setup.clone());
        for page in self.counters.pages() {
            let mut counters = Vec::new();
            page.for_each(|key, count| counters.push((key.to_vec(), count)));
            let each = counters.iter().map(|(key, count)| (&key[..], *count));
            restoring.page(page.extent(), Index(1), counters.len(), each).expect("next");
        }
        match restoring.finish() {
            Ok((counters, _)) => self.counters = counters,
            Err(text) => assert!(text.contains("too large"), "{text}"),
        }
    }
}

/// T4: members whose routing hashes collide are not confused.
#[test]
fn members_that_share_a_hash_are_told_apart() {
    dkc_testkit::mutant::assert_caught(
        "members-told-apart-by-one-hash",
        every_answer_is_what_a_sort_of_everything_gives,
    );
}

#[test]
fn every_answer_is_what_a_sort_of_everything_gives() {
    let mut answered = [0, 0];
    let mut compacting = [0u64, 0];
    for seed in 0..dkc_testkit::size(12, 150) {
        let mut prng = Prng::new(seed);
        let setup = CountersConfig {
            page_keys_max: 1 + prng.below(24) as usize,
            secret: HashSecret([seed, 3]),
            top_slice_members: 1 + prng.below(9) as usize,
            ..CountersConfig::new(HashRange::ALL, 9, 1 + prng.below(30) as usize)
        };
        let mut compared =
            Compared { counters: Counters::new(setup.clone()), setup, model: BTreeMap::new(), answered: [0; 2] };
        let keys = 1 + prng.below(500);
        let groups = 1 + prng.below(4);
        let hostile = prng.below(3);
        let key = |number: u64| match hostile {
            0 => number.to_be_bytes().to_vec(),
            1 => collide(9, number % groups, mix(number) >> 32),
            _ if number.is_multiple_of(3) => format!("{number}").repeat(1 + number as usize % 40).into_bytes(),
            _ => collide(9, number % groups, number),
        };
        let extremes = prng.chance(1, 4);
        for _ in 0..700 {
            let mood = prng.below(4);
            match prng.below(24) {
                0..=9 => {
                    let size = if prng.chance(1, 3) { 1 } else { 1 + prng.below(40) };
                    let mut batch = Vec::new();
                    for _ in 0..size {
                        let number = prng.below(keys);
                        let delta = match prng.below(30) {
                            0 if extremes => i64::MAX - prng.below(2) as i64,
                            1 if extremes => i64::MIN + prng.below(2) as i64,
                            2 => prng.below(100_000) as i64 - 50_000,
                            3 => 0,
                            _ => match mood {
                                0 => 1,
                                1 => -1,
                                _ => prng.below(7) as i64 - 3,
                            },
                        };
                        batch.push((key(number), delta));
                    }
                    compared.apply(&batch);
                }
                // The highest counts fall, by one or to the bottom.
                10..=12 => {
                    let ranking = compared.ranking();
                    let some = prng.below(8) as usize;
                    let batch: Vec<_> = ranking
                        .iter()
                        .take(some)
                        .map(|(key, count)| {
                            let delta =
                                if prng.chance(1, 2) { -1 } else { 0i64.saturating_sub(*count).saturating_sub(3) };
                            (key.to_vec(), delta.min(0))
                        })
                        .collect();
                    if !batch.is_empty() {
                        compared.apply(&batch);
                    }
                }
                // Keys near the boundaries change by one.
                13..=14 => {
                    let target = compared.counters.candidates.target;
                    let ranking = compared.ranking();
                    let batch: Vec<_> = (0..6)
                        .filter_map(|_| {
                            let (key, _) = ranking.get(target / 2 + prng.below(2 * target as u64) as usize)?;
                            Some((key.to_vec(), prng.below(3) as i64 - 1))
                        })
                        .collect();
                    if !batch.is_empty() {
                        compared.apply(&batch);
                    }
                }
                15..=17 => {
                    let k = prng.below(1 + prng.clone().below(80)) as usize;
                    let top = compared.counters.try_top(k);
                    compared.check(k, top);
                }
                18 if prng.chance(1, 4) => {
                    let k = prng.below(600) as usize;
                    let top = Some(compared.counters.top(k));
                    compared.check(k, top);
                }
                19 if prng.chance(1, 10) => compared.restore(),
                _ => {
                    compared.counters.run_maintenance_slice();
                }
            }
            if prng.chance(1, 150) {
                compared.counters.candidates.note_increments(1 << 20);
            }
            let set = &compared.counters.candidates;
            if set.compaction.is_some() {
                compacting[usize::from(set.rebuild.is_some())] += 1;
            }
            compared.counters.candidates.invariants(&compared.counters.table);
        }
        compared.counters.invariants();
        for k in 0..60 {
            let top = Some(compared.counters.top(k));
            compared.check(k, top);
        }
        answered = [answered[0] + compared.answered[0], answered[1] + compared.answered[1]];
    }
    assert!(answered.iter().chain(&compacting).all(|&times| times > 100), "{answered:?} answers, {compacting:?}");
}

fn add(counters: &mut Counters, key: &[u8], delta: i64) {
    counters.apply_batch(&[Increment { hash: KeyHash::of(0, key), key, delta }], &mut Vec::new());
}

#[test]
fn members_that_rise_in_the_middle_of_a_compaction_leave_the_set_bounded() {
    let target = 100;
    let mut counters =
        Counters::new(CountersConfig { top_slice_members: 16, ..CountersConfig::new(HashRange::ALL, 0, target) });
    let (mut level, mut dropping) = (1, false);
    for born in 0..3_000u64 {
        add(&mut counters, &born.to_be_bytes(), level);
        let was_dropping = dropping;
        dropping = matches!(counters.candidates.compaction, Some(Compaction::Dropping { .. }));
        if dropping && !was_dropping {
            level += 1;
            (0..=born).for_each(|number| add(&mut counters, &number.to_be_bytes(), 1));
        }
        let members = counters.candidates.members.len();
        assert!(members <= 4 * target, "{members} members of {target}");
    }
}

// Otherwise each search for one of them would compare all of them.
#[test]
fn keys_that_share_a_hash_are_separated_by_the_secondary_hash() {
    let searched = |seed| {
        let mut counters = Counters::new(CountersConfig::new(HashRange::ALL, 0, 2_048));
        (0..10_000u64).for_each(|number| add(&mut counters, &number.to_be_bytes(), 1));
        (0..1_500).for_each(|number| add(&mut counters, &collide(seed, 0, number), 1_000));
        counters.invariants();
        counters.table.collisions_max()
    };
    // Keys that were chosen for another seed do not collide.
    assert!(searched(1) < 8 && searched(0) <= 65, "{} and {}", searched(1), searched(0));
}

#[test]
fn a_read_is_answered_although_the_highest_counts_keep_falling() {
    let mut counters =
        Counters::new(CountersConfig { page_keys_max: 256, ..CountersConfig::new(HashRange::ALL, 0, 2_048) });
    (0..100_000u64).for_each(|number| add(&mut counters, &number.to_be_bytes(), 0));
    let own = 20_000u64;
    (0..own).for_each(|number| add(&mut counters, &number.to_be_bytes(), (1 << 40) - number as i64));
    // One after another, the highest count falls below all others.
    let mut falling = (0..own).cycle();
    let mut fall = |counters: &mut Counters| {
        add(counters, &falling.next().expect("for ever").to_be_bytes(), -(own as i64));
    };
    (0..5_000).for_each(|_| fall(&mut counters));
    assert_eq!(counters.try_top(100), None);

    // As in a store, the read gets several steps between two batches.
    let mut step_work_max = 0;
    let answered = (0..2_000).any(|_| {
        (0..200).for_each(|_| fall(&mut counters));
        counters.take_work();
        (0..8).any(|_| {
            let top = counters.top_step(100);
            step_work_max = step_work_max.max(counters.take_work());
            top.is_some()
        })
    });
    assert!(answered, "{} pages, 2,000 turns", counters.page_count());
    assert!(step_work_max <= 12_000, "a step of {step_work_max} units");
}

#[test]
fn a_rebuild_during_a_compaction_needs_only_one_scan() {
    let stages: [fn(&Compaction) -> bool; 2] = [
        |compaction| matches!(compaction, Compaction::Gathering { at, .. } if *at > 70),
        |compaction| matches!(compaction, Compaction::Raising(_)),
    ];
    for is_reached in stages {
        let config =
            CountersConfig { top_slice_members: 1, page_keys_max: 16, ..CountersConfig::new(HashRange::ALL, 0, 40) };
        let mut counters = Counters::new(config);
        let mut born = 0u64;
        while born <= 500 || !counters.candidates.compaction.as_ref().is_some_and(is_reached) {
            born += 1;
            add(&mut counters, &born.to_be_bytes(), 1_000 + born as i64);
        }
        (1..born - 5).for_each(|number| add(&mut counters, &number.to_be_bytes(), -1_000));
        counters.top(40);
        assert_eq!(counters.take_scanned_keys(), counters.len(), "one walk is enough");
    }
}

#[test]
fn no_slice_of_a_compaction_grows_with_the_set() {
    let (target, slice) = (20_000, 128);
    let mut counters =
        Counters::new(CountersConfig { top_slice_members: slice, ..CountersConfig::new(HashRange::ALL, 0, target) });
    (0..2 * target).for_each(|number| add(&mut counters, &number.to_be_bytes(), 1));
    assert!(counters.candidates.compaction.is_some());

    counters.take_work();
    while counters.run_maintenance_slice() {
        let work = counters.take_work();
        assert!(work <= 3 * slice, "a slice of {work} units");
    }
    assert_eq!(counters.candidates.members.len(), target);
    counters.invariants();
}
