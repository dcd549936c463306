//! Unit tests of the candidate set: what it admits, keeps and answers, and that its size is limited.

use crate::hashing::Hashing;
use crate::top::*;
use crate::{HashSecret, Pool};
use dkc_types::ids::{HashRange, KeyHash};
use dkc_types::limits::TOP_SLICE_MEMBERS;
use dkc_types::prng::Prng;

fn table(keys_max: usize) -> Table {
    let hashing = Hashing::new(HashRange::ALL, 0, HashSecret::default(), KeyHash::of);
    Table::new(hashing, Pool::default(), keys_max, None)
}

fn add(set: &mut CandidateSet, table: &mut Table, number: u64, delta: i64) {
    let key = number.to_be_bytes();
    let hash = KeyHash::of(0, &key);
    let (entry_ref, old) = match table.find(hash, &key) {
        Some(entry_ref) => {
            let change = table.add(entry_ref, hash, delta).expect("it fits");
            (change.entry_ref, change.old)
        }
        None => (table.insert(hash, &key, delta.into()), 0),
    };
    if !table.entry(entry_ref).member {
        set.consider(table, entry_ref, hash, &key);
    } else if delta < 0 {
        set.lowered(table.entry(entry_ref).count);
    } else {
        set.risen(table, entry_ref, old);
    }
}

impl CandidateSet {
    /// Looks up the members that are not below `certification`.
    fn certified_members(&self, table: &Table) -> Vec<Candidate> {
        let mut certified = look_up_members(table, &self.members);
        certified.retain(|candidate| !self.certification.is_above(candidate.count, table.key(candidate.entry_ref)));
        certified
    }

    /// Reads in steps. `None` if that needs a rebuild.
    fn certified_top(&mut self, table: &Table, k: usize) -> Option<Top> {
        (0..1_000).find_map(|_| self.try_top(table, k))
    }

    /// The counts of a read, and whether it has looked up fewer than 100 members.
    fn read_from_head(&mut self, table: &Table, k: usize) -> (Vec<i64>, bool) {
        table.take_work();
        let top = self.try_top(table, k).expect("a small set is read in one step");
        (top.counts, table.take_work() < 100 * MEMBER_WORK)
    }
}

#[test]
fn the_candidate_set_always_covers_the_top_k_if_counts_only_rise() {
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let target = 1 + prng.below(12) as usize;
        let keys = 1 + prng.below(100);
        let mut set = CandidateSet::new(target, TOP_SLICE_MEMBERS);
        let mut table = table(8);
        for _ in 0..500 {
            add(&mut set, &mut table, prng.below(keys), prng.below(3) as i64);
            assert!(set.certified_members(&table).len() >= target.min(table.len() as usize), "seed {seed}");
        }
        set.invariants(&table);
    }
}

#[test]
fn equal_counts_in_descending_key_order_admit_every_key_and_stay_bounded() {
    let mut set = CandidateSet::new(5, TOP_SLICE_MEMBERS);
    let mut table = table(16);
    for number in (0..2_000).rev() {
        add(&mut set, &mut table, number, 1);
        assert!(set.members.len() < 10);
    }
    set.invariants(&table);
    let top = set.top(&mut table, 3);
    assert_eq!(top.keys.iter().collect::<Vec<_>>(), [0u64, 1, 2].map(u64::to_be_bytes));
}

#[test]
fn a_larger_read_is_answered_again_without_a_scan_until_its_set_shrinks() {
    let mut set = CandidateSet::new(4, TOP_SLICE_MEMBERS);
    let mut table = table(16);
    for number in 0..1_000 {
        add(&mut set, &mut table, number, (number % 50) as i64);
    }
    assert!(set.certified_members(&table).len() < 100);
    let first = set.top(&mut table, 100);
    for _ in 0..3 {
        assert_eq!(set.try_top(&table, 100), Some(first.clone()), "the larger set is still there");
    }
    for number in 1_000..1_300 {
        add(&mut set, &mut table, number, 1_000);
        assert!(set.members.len() < 2 * 125);
    }
    assert!(set.try_top(&table, 100).is_some(), "compaction has kept the larger set");
    set.note_increments(1 << 20);
    for number in 1_300..1_600 {
        add(&mut set, &mut table, number, 2_000);
    }
    assert!(set.members.len() < 2 * 4, "once nobody asks for it, the set shrinks");
    set.invariants(&table);
}

#[test]
fn a_scan_for_a_larger_read_is_driven_from_outside() {
    let mut set = CandidateSet::new(4, TOP_SLICE_MEMBERS);
    let mut table = table(16);
    for number in 0..1_000 {
        add(&mut set, &mut table, number, 7);
    }
    assert_eq!(set.try_top(&table, 200), None);
    assert_eq!(set.try_top(&table, 300), None, "a second read joins the scan");
    let mut slices = 0;
    while set.run_maintenance_slice(&mut table) {
        slices += 1;
        add(&mut set, &mut table, 1_000 + slices, 7);
        set.invariants(&table);
    }
    assert!(slices > 20);
    for k in [200, 300] {
        let top = set.try_top(&table, k).expect("the scan has found enough");
        assert_eq!(top.keys.iter().collect::<Vec<_>>(), (0..k as u64).map(u64::to_be_bytes).collect::<Vec<_>>());
    }
}

#[test]
fn a_sliced_compaction_keeps_the_set_bounded_and_the_best_in_it() {
    for (target, slice) in [(100, 1), (100, 7), (64, 16), (300, 100)] {
        let mut set = CandidateSet::new(target, slice);
        let mut table = table(64);
        let (mut sliced, mut largest) = (0, 0);
        for number in (0..30_000).rev() {
            add(&mut set, &mut table, number, 1);
            largest = largest.max(set.members.len());
            sliced += usize::from(set.compaction.is_some());
            if number % 97 == 0 {
                set.invariants(&table);
                assert!(set.certified_members(&table).len() >= target.min(table.len() as usize));
            }
        }
        assert!(sliced > 1_000, "slices of {slice}: {sliced} increments");
        assert!(largest <= 4 * target, "slices of {slice}: {largest} members of {target}");
        let best: Vec<[u8; 8]> = (0..target as u64).map(u64::to_be_bytes).collect();
        assert_eq!(
            set.certified_top(&table, target).expect("they are certified").keys.iter().collect::<Vec<_>>(),
            best
        );
    }
}

#[test]
fn a_rebuild_yields_to_compaction_and_overshoots_its_limit_by_at_most_a_page() {
    let (page, target) = (64, 200);
    let mut set = CandidateSet::new(4, 16);
    let mut table = table(page);
    for number in 0..10_000 {
        add(&mut set, &mut table, number, (number % 10) as i64);
    }
    assert_eq!(set.try_top(&table, target), None);
    let (mut compacting, mut longest) = (0, 0);
    while set.run_maintenance_slice(&mut table) {
        compacting += usize::from(set.compaction.is_some());
        longest = longest.max(set.members.len());
        set.invariants(&table);
    }
    assert!(compacting > 10 && longest <= 2 * set.target + page, "{compacting} slices, {longest} members");
    assert_eq!(set.certified_top(&table, target).map(|top| top.counts), Some(vec![9; target]));
}

#[test]
fn a_set_whose_counts_keep_falling_grows_up_to_a_thousandth_of_the_keys() {
    let candidates = 8;
    let mut set = CandidateSet::new(candidates, TOP_SLICE_MEMBERS);
    let mut table = table(512);
    for number in 0..40_000 {
        add(&mut set, &mut table, number, number as i64);
    }
    let mut scans = [0, 0];
    for lowered in 0..400 {
        let number = 39_999 - lowered;
        add(&mut set, &mut table, number, -(number as i64));
        let begun = set.try_top(&table, 1).is_none() | set.run_maintenance_slice(&mut table);
        scans[usize::from(lowered >= 200)] += usize::from(begun);
        while set.run_maintenance_slice(&mut table) {}
        assert!(set.target <= 40);
    }
    assert_eq!(set.target, 40);
    assert!(scans[1] <= 200 / 20 && scans[0] > scans[1], "{scans:?}");
    set.note_increments(2 * TOP_LARGER_INCREMENTS as usize);
    for number in 40_000..40_100 {
        add(&mut set, &mut table, number, number as i64);
    }
    assert_eq!(set.target, candidates, "it shrinks when counts fall no more");
    set.invariants(&table);
}

#[test]
fn each_shard_keeps_fewer_candidates_when_there_are_more_shards() {
    assert_eq!([0, 1, 4, 16, 64, 256, 4_096].map(candidates_per_shard), [2_048, 2_048, 612, 180, 128, 128, 128]);
}

#[test]
fn the_cached_head_serves_small_reads_until_it_grows_too_large() {
    let mut set = CandidateSet::new(1_000, TOP_SLICE_MEMBERS);
    let mut table = table(64);
    for number in 0..5_000 {
        add(&mut set, &mut table, number, number as i64);
    }
    assert_eq!(set.read_from_head(&table, 2), (vec![4_999, 4_998], false), "there has been no read");
    assert_eq!(set.read_from_head(&table, 1), (vec![4_999], true));
    set.invariants(&table);
    // New keys with the highest counts.
    for number in 5_000..5_050 {
        add(&mut set, &mut table, number, number as i64);
    }
    assert_eq!(set.read_from_head(&table, 10), ((5_040..5_050).rev().collect(), true));
    for number in 6_000..6_300 {
        add(&mut set, &mut table, number, number as i64);
    }
    assert_eq!(set.read_from_head(&table, 1), (vec![6_299], false));
}

#[test]
fn the_head_outlives_the_delete_of_a_member() {
    let (mut set, mut table) = (CandidateSet::new(100, TOP_SLICE_MEMBERS), table(64));
    (0..500).for_each(|number| add(&mut set, &mut table, number, number as i64));
    set.top(&mut table, 3);
    for key in [499u64, 498].map(u64::to_be_bytes) {
        let hash = KeyHash::of(0, &key);
        let entry_ref = table.find(hash, &key).unwrap();
        set.delete(table.member(entry_ref));
        table.remove(entry_ref, hash, &key);
    }
    add(&mut set, &mut table, 498, 600);
    set.invariants(&table);
    assert_eq!(set.read_from_head(&table, 3), (vec![600, 497, 496], true));
}
