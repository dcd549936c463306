//! Keys go without any request, and free their memory.

use super::*;
use dkc_types::limits::{MEMORY_BYTES_MIN, PAGE_KEYS_MAX, WAL_SEGMENT_BYTES_MIN};
use dkc_types::totals::Totals;

impl Rig {
    pub(super) fn memory_bytes(&self) -> u64 {
        self.cluster.hosts[0].store.status().memory_bytes
    }

    /// Lets time pass in small steps until only this many keys are stored.
    pub(super) fn pass_until_stored(&mut self, keys: u64) {
        let is_reached = |rig: &mut Rig| {
            (0..20).for_each(|_| rig.pass(100));
            rig.stored_keys() == keys
        };
        assert!((0..1_000).any(|_| is_reached(self)), "{} keys are left", self.stored_keys());
    }
}

/// Fills four shards twice with keys that share a deadline. The memory has room for one and a half fillings.
fn keys_share_a_deadline(keys: u64) {
    let start = |memory_bytes_max| {
        let wal = WalConfig::with_segments_of(WAL_SEGMENT_BYTES_MIN);
        Rig::with(1, 4, &|config| StoreConfig { memory_bytes_max, wal, page_keys_max: PAGE_KEYS_MAX, ..config })
    };
    let mut unlimited = start(u64::MAX);
    unlimited.fill(0..keys, |_| DeadlineEffect::In(HOUR_MILLIS)).expect("set");
    let (once, mut rig) = (unlimited.memory_bytes(), start(unlimited.memory_bytes() / 2 * 3));
    drop(unlimited);
    let deadline = UnixMillis(rig.time().0 + 2_000);
    rig.fill(0..keys, |_| DeadlineEffect::At(deadline)).expect("set");
    let logs = |rig: &Rig| (1..=4).map(|shard| rig.last_index(ShardId(shard))).collect::<Vec<_>>();
    let before = logs(&rig);
    rig.pass((deadline.0 - rig.time().0 - 1) * MILLI);
    assert_eq!((rig.stored_keys(), logs(&rig)), (keys, before), "a shard without due keys writes no sweep");
    rig.pass_until_stored(0);

    // Between two passes of the sweep, so the read has to start one.
    rig.pass_tick();
    let deadline = UnixMillis(rig.time().0 + 2_200);
    rig.fill(keys..2 * keys, |_| DeadlineEffect::At(deadline)).expect("the memory is free again");
    rig.pass((deadline.0 - rig.time().0) * MILLI);
    assert_eq!(rig.stored_keys(), keys);
    let top = rig.top();
    assert_eq!((top.keys.len(), top.totals, top.expiring), (0, Totals::default(), 0));
    assert_eq!(rig.cluster.hosts[0].store.swept_keys(), 2 * keys, "each key was named once");
    println!("{keys} keys with a deadline took {once} bytes");
}

#[test]
fn keys_that_share_a_deadline_go_and_make_room() {
    keys_share_a_deadline(20_000);
}

#[test]
#[ignore = "a million keys, three times"]
fn keys_that_share_a_deadline_go_and_make_room_at_full_size() {
    keys_share_a_deadline(1_000_000);
}

#[test]
fn an_idle_group_sweeps_all_its_namespaces() {
    let mut rig = Rig::new(3, 1);
    rig.set("a", 1, 4_000);
    rig.create(Namespace::default());
    rig.set("a", 1, 3_500);
    rig.set("lasting", 1, HOUR_MILLIS);
    rig.pass(3 * SECOND);
    assert!(rig.cluster.hosts.iter().all(|node| node.store.group(SHARD).is_some_and(|group| group.is_idle())));
    rig.pass_until_stored(1);
    assert_eq!(rig.cluster.hosts[rig.leader()].store.expiring_keys(), 1);
}

fn memory_is_full() {
    let mut rig = Rig::with(1, 1, &|config| StoreConfig {
        memory_bytes_max: MEMORY_BYTES_MIN,
        // The sketch of trending keys stays when keys go, and would take much of this limit.
        sketch_members_max: Some(16),
        page_keys_max: PAGE_KEYS_MAX,
        ..config
    });
    assert_eq!(rig.increment("user"), Ok(1));
    assert_eq!(rig.fill(0..100_000, |_| DeadlineEffect::In(100)), Err(ErrorCode::MemoryFull));
    let expire = always(CountEffect::Keep, DeadlineEffect::In(HOUR_MILLIS));
    assert_eq!(rig.apply("user", &expire).map(|outcome| outcome.before), Ok(Some(1.into())));
    assert_eq!(rig.apply("nobody", &expire).map(|outcome| outcome.before), Ok(None));
    assert_eq!(rig.apply("user", &always(CountEffect::Set(7), DeadlineEffect::Keep)).map(|_| ()), Ok(()));
    assert_eq!(rig.increment("new"), Err(ErrorCode::MemoryFull));
    rig.pass(SECOND);
    rig.pass_until_stored(1);
    assert_eq!(rig.increment("new"), Ok(1));
}

#[test]
fn full_memory_takes_sweeps_and_operations_that_create_no_key() {
    memory_is_full();
    assert_caught("operations-refused-when-memory-is-full", memory_is_full);
    assert_caught("no-sweeps-when-memory-is-full", memory_is_full);
}
