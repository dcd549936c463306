//! Logs with a split.

use super::{Log, SHARD, Salvaged, batch, increment};
use crate::store::command::no_op;
use dkc_raft::configuration::SPLIT;
use dkc_testkit::mutant::assert_caught;
use dkc_types::ids::{EntryId, Index, KeyHash, ReplicaId, ShardId, Term};
use dkc_wal::Record;

const CHILDREN: [ShardId; 2] = [ShardId(2), ShardId(3)];
const ENTRY: EntryId = EntryId { index: Index(4), term: Term(1) };

/// A key of each child.
fn keys() -> [String; 2] {
    let key_in = |half| ('a'..='z').map(String::from).find(|key| KeyHash::of(0, key.as_bytes()).0 >> 63 == half);
    [0, 1].map(|half| key_in(half).expect("26 keys are enough"))
}

/// The parent counts the lower key twice, and the upper one once. Then it splits.
fn split(loses_entry: bool) -> Log {
    let ([lower, upper], mut log) = (keys(), Log::new(3));
    log.count((1, 1), 0, &upper).count((1, 2), 1, &lower);
    if loses_entry {
        log.damage();
    }
    log.count((1, 3), 2, &lower).entry(SHARD, (1, 4), 3, SPLIT.to_vec());
    log
}

fn record() -> Record {
    Record::Split { shard: SHARD, replica: ReplicaId(1), entry: ENTRY, children: CHILDREN }
}

impl Salvaged {
    fn counts_of_children(&self) -> [i64; 2] {
        keys().map(|key| self.counts[&key])
    }

    /// Each replica's shard, last index and lost entries.
    fn replicas(&self) -> Vec<(u32, u64, u64)> {
        let replicas = self.report.replicas.iter();
        replicas.map(|one| (one.shard.0, one.freshness.last.index.0, one.freshness.entries_lost)).collect()
    }
}

#[test]
fn the_split_entry_is_the_last_one_of_a_parent() {
    let test = || {
        let salvaged = split(false).count((2, 5), 3, &keys()[0]).salvage();
        assert_eq!((salvaged.counts_of_children(), salvaged.replicas()), ([2, 1], vec![(1, 4, 0)]));
        assert_eq!(salvaged.report.replicas[0].freshness.last, ENTRY);
    };
    test();
    assert_caught("salvage-passes-the-split", test);
}

#[test]
fn children_continue_from_their_parent_even_if_the_record_is_lost() {
    for loses_record in [false, true] {
        let mut log = split(false);
        log.count((2, 5), 3, &keys()[0]).write(record());
        if loses_record {
            log.damage();
        }
        let salvaged = log.entry(CHILDREN[1], (2, 5), 4, batch(5, &increment(0, &keys()[1]))).salvage();
        assert_eq!((salvaged.counts_of_children(), salvaged.replicas()), ([2, 2], vec![(2, 4, 0), (3, 5, 0)]));
        let may_lack_more = salvaged.report.replicas.iter().map(|one| one.freshness.may_lack_more);
        assert!(may_lack_more.eq([loses_record, false]), "the gap may have had entries of the lower child");
    }
}

#[test]
fn a_hole_in_the_log_of_a_removed_child_costs_no_entry_that_the_next_replica_has() {
    let (mut log, child) = (split(false), CHILDREN[1]);
    let count_all = |log: &mut Log, indexes: std::ops::Range<u64>| {
        indexes.for_each(|index| _ = log.entry(child, (2, index), index - 1, batch(index, &increment(0, &keys()[1]))));
    };
    log.write(record());
    count_all(&mut log, 7..9);
    log.write(Record::ReplicaRemoved { shard: child, replica: ReplicaId(1) }).damage();
    log.write(Record::ReplicaAdded { shard: child, replica: ReplicaId(4) }).damage();
    count_all(&mut log, 5..10);
    let salvaged = log.salvage();
    assert_eq!((salvaged.counts_of_children(), salvaged.replicas()), ([2, 6], vec![(2, 4, 0), (3, 9, 0)]));
}

#[test]
fn a_parent_that_has_lost_its_split_entry_has_the_counts_of_both_children() {
    let mut log = split(false);
    log.damage();
    let salvaged = log.entry(SHARD, (2, 5), 3, no_op()).salvage();
    assert_eq!((salvaged.counts_of_children(), salvaged.replicas()), ([2, 1], vec![(1, 5, 1)]));
}

#[test]
fn an_entry_that_the_parent_has_lost_counts_for_both_children() {
    let salvaged = split(true).write(record()).salvage();
    assert_eq!((salvaged.counts_of_children(), salvaged.replicas()), ([1, 1], vec![(2, 4, 1), (3, 4, 1)]));
}

#[test]
fn the_log_of_a_freed_parent_serves_children_that_have_lost_their_checkpoints() {
    let freed = Record::ReplicaRemoved { shard: SHARD, replica: ReplicaId(1) };
    let salvaged = split(false).write(record()).write(freed).salvage();
    assert_eq!((salvaged.counts_of_children(), salvaged.replicas()), ([2, 1], vec![(2, 4, 0), (3, 4, 0)]));
}

#[test]
fn a_freed_parent_serves_its_children_even_if_the_record_of_the_split_is_lost() {
    let mut log = split(false);
    log.write(record()).damage().entry(CHILDREN[1], (2, 5), 4, batch(5, &increment(0, &keys()[1])));
    let salvaged = log.write(Record::ReplicaRemoved { shard: SHARD, replica: ReplicaId(1) }).salvage();
    assert_eq!((salvaged.counts_of_children(), salvaged.replicas()), ([2, 2], vec![(2, 4, 0), (3, 5, 0)]));
}

#[test]
fn a_child_that_was_added_again_takes_nothing_from_its_parent() {
    let added = Record::ReplicaAdded { shard: CHILDREN[0], replica: ReplicaId(7) };
    assert_eq!(split(false).write(record()).write(added).salvage().replicas(), [(3, 4, 0)]);
}
