//! How much work one call of the builder does, and as of which entry it saves the trends.

use crate::store::checkpoint::builder::*;
use crate::store::checkpoint::decoder::CheckpointDecoder;
use crate::store::checkpoint::loader::LoadOptions;
use dkc_counters::{CountersConfig, Increment, take_members_read};
use dkc_types::ids::{ClusterId, HashRange, KeyHash, NamespaceId, NodeId, ShardId, StoreId, Term, UnixSeconds};
use dkc_types::location::StoreLocation;
use dkc_types::namespace::{PartScope, TableKey};
use dkc_wal::{CheckpointFile, WalIdentity};

const RANGE: HashRange = HashRange::ALL;
const AT: EntryId = EntryId { index: Index(1), term: Term(1) };
const PREAMBLE: Preamble = Preamble {
    store: WalIdentity { cluster: ClusterId(1), node: NodeId(1), store: StoreId(0) },
    file: CheckpointFile { shard: ShardId(1), number: CheckpointNumber(1) },
};
const NAMESPACES: u32 = 30;

fn config() -> CountersConfig {
    CountersConfig::of_shard(RANGE, 0, 4)
}

fn shard(machine: &mut StateMachine) -> &mut CountingShard {
    machine.counting_mut().expect("it is a counting shard")
}

/// Increments the first `keys` keys of a namespace.
fn count(machine: &mut StateMachine, namespace: u32, minute: u64, keys: u64) {
    let scope = PartScope { namespace: NamespaceId(namespace), ..PartScope::default() };
    let tables = &mut shard(machine).tables;
    let table = tables.enter(scope, AT.index, Some(UnixSeconds(60 * minute)));
    for key in (0..keys).map(u64::to_le_bytes) {
        let hash = KeyHash::of(scope.namespace.routing_seed(0), &key);
        table.counters.apply_batch(&[Increment { hash, key: &key, delta: 1 }], &mut Vec::new());
    }
    tables.account(TableKey { namespace: scope.namespace, period: 0 });
}

/// A shard whose namespaces have just passed the full hour.
fn at_the_full_hour() -> StateMachine {
    let mut machine = StateMachine::Counters(Box::new(CountingShard::new(config())));
    for minute in 50..=60 {
        (1..=NAMESPACES).for_each(|namespace| count(&mut machine, namespace, minute, 100));
    }
    machine
}

fn begin(machine: &StateMachine) -> CheckpointBuilder {
    let alone = Configuration::initial(&[StoreLocation::default()]).expect("one voter");
    CheckpointBuilder::begin(&PREAMBLE, machine, RANGE, (Index(0), &alone), AT)
}

fn advance(builder: &mut CheckpointBuilder, machine: &mut StateMachine) -> usize {
    builder.advance(machine, AT, |_| true)
}

fn trends(machine: &mut StateMachine) -> Vec<SlicePiece> {
    shard(machine).tables.iter().flat_map(|(_, table)| table.counters.slices()).collect()
}

#[test]
fn trends_are_saved_in_bounded_steps_as_of_one_entry() {
    let mut machine = at_the_full_hour();
    let expected = trends(&mut machine);
    let mut builder = begin(&machine);
    let mut minute = 60;
    while !builder.is_whole() {
        take_members_read();
        advance(&mut builder, &mut machine);
        assert!(take_members_read() <= 3 * ADVANCE_WORK_MAX, "all tables together have 30,000 members");

        // Entries go on after B, and so does the background work.
        if matches!(builder.stage, Stage::Ending(..)) {
            minute += 1;
            count(&mut machine, 1 + minute as u32 % NAMESPACES, minute, 10);
            shard(&mut machine).tables.run_maintenance_slice(true, &mut 0);
        }
    }

    let mut decoder = CheckpointDecoder::new(PREAMBLE, &LoadOptions { range: RANGE, setup: Some(config()) }, AT, AT);
    while let Some((_, bytes)) = builder.take_write(&mut None) {
        decoder.push(&bytes);
    }
    while decoder.step().expect("it was just written") {}
    let (loaded, _) = decoder.finish(builder.submitted_bytes()).expect("it is complete");
    assert!(trends(&mut StateMachine::of_checkpoint(loaded.state, AT.index)) == expected);
}

#[test]
fn background_work_finishes_the_trends_of_all_tables() {
    let mut machine = at_the_full_hour();
    let tables = &mut shard(&mut machine).tables;
    assert!(tables.has_trend_work());
    while tables.run_maintenance_slice(true, &mut 0) {}
    assert!(!tables.has_trend_work() && tables.iter().all(|(_, table)| !table.counters.has_trend_work()));
}

#[test]
fn a_table_that_has_gained_many_pages_is_not_copied_in_one_call() {
    let config = CountersConfig { page_keys_max: 4, ..config() };
    let mut machine = StateMachine::Counters(Box::new(CountingShard::new(config)));
    let mut builder = begin(&machine);
    count(&mut machine, 0, 1, 4_000);
    advance(&mut builder, &mut machine);
    assert!((100..=(ADVANCE_WORK_MAX / STEP_WORK) as u64).contains(&builder.pages), "{}", builder.pages);
}
