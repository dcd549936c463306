//! What a full store frees serves whatever comes next, within the limit.

use std::ops::Range;
use std::sync::Arc;

use crate::host::{MemoryDir, StoreHost, store_config};
use crate::store::StoreConfig;
use crate::store::counting::memory_use::*;
use crate::store::counting::tables::{Tables, key_of};
use crate::store::input::Input;
use dkc_cluster::FoundingMap;
use dkc_counters::{Counters, CountersConfig, FRAME_BYTES};
use dkc_types::ids::{HashRange, Index, KeyHash, NamespaceId, NodeId, Revision, StoreId};
use dkc_types::namespace::{NamespaceList, PartScope};
use dkc_types::update::Update;

const LIMIT: u64 = 4 << 20;
const ROUTING_SEED: u64 = 9;
const KEPT: NamespaceId = NamespaceId(1);
const DROPPED: NamespaceId = NamespaceId(2);

/// A store with one shard. The tests change its tables directly, which is much faster than through the log.
struct Subject(StoreHost);

fn key(namespace: NamespaceId, number: u64, bytes: usize) -> (KeyHash, Vec<u8>) {
    let mut key = vec![0; bytes];
    key[..8].copy_from_slice(&number.to_le_bytes());
    (KeyHash::of(namespace.routing_seed(ROUTING_SEED), &key), key)
}

impl Subject {
    fn new() -> Subject {
        let location = StoreLocation { node: NodeId(1), store: StoreId(0) };
        let config = store_config(Arc::new(FoundingMap::even(ROUTING_SEED, NodeId(1), 1, 1)), location);
        let (config, pool) = (StoreConfig { memory_bytes_max: LIMIT, ..config }, Pool::borrowed());
        let mut subject =
            Subject(StoreHost::start(pool.clone(), config, MemoryDir::default(), Micros(0)).expect("empty"));
        // A candidate set of the usual size would take much of so small a limit.
        let setup = CountersConfig::new(HashRange::ALL, ROUTING_SEED, 16);
        subject.turn(|tables| *tables = Tables::new(CountersConfig { pool, compression: None, ..setup }));
        subject
    }

    fn memory(&mut self) -> &mut MemoryUse {
        &mut self.0.store.memory
    }

    /// Changes the tables, and does one slice of background work.
    fn turn(&mut self, change: impl FnOnce(&mut Tables)) {
        let store = &mut self.0.store;
        let replica = store.replicas.iter_mut().find(|one| one.machine.counting().is_some()).expect("one shard");
        change(&mut replica.machine.counting_mut().expect("it counts").tables);
        store.memory.update(replica);
        self.0.step(Input::Idle);
        assert!(self.memory().bytes() <= LIMIT + LIMIT / 8, "{} bytes are held", self.memory().bytes());
    }

    fn with_counters(&mut self, namespace: NamespaceId, change: impl FnOnce(&mut Counters)) {
        let scope = PartScope { namespace, ..PartScope::DEFAULT };
        self.turn(|tables| {
            change(&mut tables.enter(scope, Index(1), None).counters);
            tables.account(key_of(scope));
        });
    }

    fn update(&mut self, namespace: NamespaceId, update: Update, numbers: Range<u64>, bytes: usize) {
        let keys: Vec<_> = numbers.map(|number| key(namespace, number, bytes)).collect();
        let delta = i64::from(update == Update::Add);
        let increments: Vec<_> = keys.iter().map(|(hash, key)| Increment { hash: *hash, key, delta }).collect();
        self.with_counters(namespace, |counters| {
            counters.update(update, &increments, &mut Vec::new());
            while counters.needs_repack() {
                counters.repack_page();
            }
        });
    }

    /// Adds the same keys to each namespace in turns, until the memory is full. Returns how many.
    fn fill(&mut self, namespaces: &[NamespaceId], bytes: usize) -> u64 {
        let (mut added, batch) = (0, 1_024 / bytes as u64);
        while !self.memory().is_full(LIMIT) {
            namespaces.iter().for_each(|&namespace| self.update(namespace, Update::Add, added..added + batch, bytes));
            added += batch;
        }
        assert!(self.memory().replica_bytes() >= LIMIT / 100 * 97, "the keys have the memory");
        added
    }

    /// Fills two namespaces and drops one, so that the free half of the memory is scattered. Returns the keys that are left.
    fn fragment(&mut self, bytes: usize) -> u64 {
        let keys = self.fill(&[KEPT, DROPPED], bytes);
        let existing = vec![(KEPT, Revision(0))];
        self.turn(|tables| {
            tables.learn(NamespaceList { revision: Revision(1), last: DROPPED, existing, settings: None }, None);
            tables.free_dropped();
        });
        keys
    }

    fn assert_kept(&mut self, keys: u64, bytes: usize) {
        self.with_counters(KEPT, |counters| {
            counters.invariants();
            let mut all = (0..keys).map(|number| key(KEPT, number, bytes));
            assert!(all.all(|(hash, key)| counters.count(hash, &key) == Some(1)));
        });
    }
}

#[test]
fn what_deleted_keys_free_serves_keys_of_any_length() {
    for (before, after) in [(61, 8), (16, 1_024), (302, 126)] {
        let in_new_store = Subject::new().fill(&[KEPT], after);
        for (deleted_percent, percent_min) in [(50, 40), (100, 85)] {
            let mut subject = Subject::new();
            let old = subject.fill(&[KEPT], before);
            subject.update(KEPT, Update::Delete, 0..old * deleted_percent / 100, before);
            let percent = 100 * subject.fill(&[KEPT], after) / in_new_store;
            assert!(percent >= percent_min, "{before}, then {after} bytes: {percent} % of the keys fit");
        }
    }
}

#[test]
fn scattered_free_blocks_serve_indexes_and_long_keys() {
    for bytes in [8, 600] {
        let mut subject = Subject::new();
        let keys = subject.fragment(120);
        subject.fill(&[NamespaceId::DEFAULT], bytes);
        subject.assert_kept(keys, 120);
    }
}

#[test]
fn the_pool_shrinks_only_when_the_heap_needs_its_free_memory() {
    for bytes in [120, 8, 600] {
        let mut subject = Subject::new();
        let keys = subject.fragment(bytes);
        (0..100).for_each(|_| subject.turn(|_| {}));
        assert!(!subject.memory().can_reclaim(LIMIT));
        assert!(subject.memory().pool.reusable_bytes() as u64 > LIMIT / 5 * 2);
        while !subject.memory().is_full(LIMIT) {
            // As if by sessions, and faster than slices of the usual size could follow.
            subject.memory().replicas.bytes += 2 * FRAME_BYTES as u64;
            subject.turn(|_| {});
        }
        subject.assert_kept(keys, bytes);
    }
}

#[test]
fn blocks_that_move_without_their_counters_are_noticed() {
    let test = the_pool_shrinks_only_when_the_heap_needs_its_free_memory;
    dkc_testkit::mutant::assert_caught("blocks-moved-without-content", test);
}

#[test]
fn passes_stop_if_nothing_can_move() {
    let mut subject = Subject::new();
    subject.fragment(120);
    let memory = subject.memory();
    assert!(memory.can_reclaim(LIMIT / 2));
    // Without the replicas, as for the pages of a snapshot that is still arriving.
    memory.reclaim(LIMIT / 2, &mut []);
    assert!(!memory.can_reclaim(LIMIT / 2));
    memory.replicas.bytes += LIMIT / 32;
    assert!(memory.can_reclaim(LIMIT / 2), "the store has grown");
}
