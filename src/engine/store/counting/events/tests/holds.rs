//! Holds in one shard: deadlines, fuzzy checkpoints, splits, replica checks and memory.

use super::*;
use crate::store::command::{CaseListsWriter, HoldSweep};
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard};

const HOLD_TTL: u32 = 5;

fn acting(action: EventAction, part: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    command::push_action(&mut prefix, action);
    [&prefix, part].concat()
}

fn reserve(part: &[u8]) -> Vec<u8> {
    acting(EventAction::Reserve { ttl_seconds: HOLD_TTL }, part)
}

fn release(part: &[u8]) -> Vec<u8> {
    acting(EventAction::Release, part)
}

fn expire(seconds: u64, limit: u32) -> Vec<u8> {
    HoldSweep { time: UnixSeconds(seconds), limit, latest: None }.entry()
}

impl Shard {
    /// The outcome of a part with one id, and the held amount.
    fn act(&mut self, seconds: u64, part: &[u8]) -> (ErrorCode, i64) {
        let Some(PartOutcome::Operated { values, .. }) = self.apply(&batch(Some(seconds), part)) else {
            panic!("the part is refused")
        };
        (EventOutcome::of_words([values[0], values[1]]).code, values.get(2).copied().unwrap_or(0))
    }

    fn hold_count(&mut self) -> u64 {
        self.state().tables.sizes().holds
    }
}

#[test]
fn only_a_sweep_after_the_latest_deadline_expires_a_hold() {
    let test = || {
        let (mut shard, hold) = (Shard::new(), reserve(&plain(QUOTA, &[(0, 1, 5)])));
        // The second entry renews the hold. The third has an earlier time, and must not shorten it.
        assert_eq!([100, 102, 90].map(|seconds| shard.act(seconds, &hold)), [(ErrorCode::Ok, 5); 3]);
        shard.apply(&expire(107, 9));
        assert_eq!(shard.act(999_999, &reserve(&plain(QUOTA, &[(0, 2, 3)]))), (ErrorCode::OutOfBounds, 5));
        shard.apply(&expire(108, 9));
        assert_eq!(shard.act(108, &reserve(&plain(QUOTA, &[(0, 1, 7)]))), (ErrorCode::Ok, 7));
    };
    test();
    ["holds-swept-early", "renewals-held-twice", "reserves-ignore-holds"]
        .into_iter()
        .for_each(|name| assert_caught(name, test));
}

#[test]
fn a_sweep_ends_at_most_its_limit_across_tables() {
    let mut shard = Shard::new();
    for scope in [PartScope::DEFAULT, OTHER] {
        shard.apply(&batch(Some(100), &reserve(&part(scope, Update::Add, None, &hot_key(5)))));
    }
    shard.act(200, &reserve(&plain(Update::Add, &[(9, 9, 1)])));
    let left = [3, 3, 3, 3].map(|limit| {
        shard.apply(&expire(200, limit));
        shard.hold_count()
    });
    assert_eq!(left, [8, 5, 2, 1]);
}

#[test]
fn an_old_time_is_refused_for_a_new_hold_but_not_for_a_live_one_or_its_settle() {
    let (mut shard, event) = (Shard::new(), |id| at(50, &plain(QUOTA, &[(0, id, 1)])));
    shard.act(55, &event(1));
    shard.act(55, &reserve(&event(2)));
    shard.apply(&sweep(200));
    assert_eq!(shard.act(200, &reserve(&event(1))), (ErrorCode::TooOld, 1));
    assert_eq!(shard.act(200, &event(3)), (ErrorCode::TooOld, 1));
    assert_eq!(shard.act(200, &reserve(&event(2))), (ErrorCode::Ok, 1));
    assert_eq!(shard.act(200, &event(2)), (ErrorCode::Ok, 0));
    assert_eq!(shard.send(200, &event(2)), (2, false, ErrorCode::Ok));
}

#[test]
fn without_the_time_a_reservation_is_refused_and_holds_stay() {
    let (mut shard, hold) = (Shard::new(), plain(QUOTA, &hot_key(1)));
    shard.act(100, &reserve(&hold));
    for part in [reserve(&hold), release(&hold), hold] {
        assert_eq!(shard.apply(&batch(None, &part)), Some(PartOutcome::Refused(ErrorCode::Unavailable)));
    }
    assert_eq!(shard.hold_count(), 1);
}

#[test]
fn at_full_memory_renewals_releases_and_settles_of_live_holds_pass() {
    let mut shard = Shard::new();
    shard.act(100, &reserve(&plain(QUOTA, &hot_key(1))));
    let [live, mixed] = [1, 2].map(|ids| plain(QUOTA, &hot_key(ids)));
    let elsewhere = release(&part(OTHER, Update::Add, None, &hot_key(1)));
    let parts = [reserve(&live), live, release(&mixed), elsewhere.clone(), reserve(&mixed), mixed];
    let passes = parts.map(|part| shard.state().needs_no_memory(SEED, None, &part, SessionRoom::Reduced));
    assert_eq!(passes, [true, true, true, true, false, false]);

    assert_eq!(shard.act(100, &elsewhere), (ErrorCode::NoKey, 0));
    assert_eq!(shard.state().tables.table_count(), 1);
}

#[test]
fn settles_take_no_more_memory_than_their_holds_were_charged() {
    let of_key = |number: u64| {
        let (mut prng, mut part) = (Prng::new(number), Vec::new());
        let key: Vec<u8> = (0..125).flat_map(|_| prng.bits().to_le_bytes()).collect();
        command::push_events(&mut part, TTL, [EventDigest::of(&key, b"id")].into_iter());
        command::begin_part(&mut part, Update::Add, 1, None);
        command::push_increment(&mut part, &key, 1);
        part
    };
    // Pages have their usual size here, because those of three keys would mostly be overhead.
    let machine = StateMachine::new(ShardId(1), Some(CountersConfig::of_shard(RANGE, SEED, 1)));
    let mut shard = Shard { machine, ..Shard::new() };
    (0..500).for_each(|number| drop(shard.apply(&batch(Some(100), &reserve(&of_key(number))))));
    let held = shard.state().memory_bytes();
    (0..500).for_each(|number| drop(shard.apply(&batch(Some(100), &of_key(number)))));
    let settled = shard.state().memory_bytes();
    assert!(shard.hold_count() == 0 && (500_000..held + held / 2).contains(&settled), "{held}, and then {settled}");
}

#[test]
fn a_clear_ends_holds_at_once_and_frees_them_in_slices() {
    let mut shard = Shard::new();
    shard.apply(&batch(Some(100), &clear(1)));
    let empty = shard.state().memory_bytes();
    shard.apply(&batch(Some(100), &reserve(&part(OTHER, Update::Add, None, &hot_key(10_000)))));
    shard.apply(&batch(Some(100), &clear(2)));
    assert!(shard.hold_count() == 0 && shard.state().memory_bytes() > empty + 10_000 * 40);
    assert!((0..1_000).take_while(|_| shard.state().tables.run_maintenance_slice(true, &mut 0)).count() > 2);
    assert_eq!(shard.state().memory_bytes(), empty);
}

/// Reservations, releases and sweeps of holds, and every kind of write whose maximum sees them.
fn entry_with_holds(prng: &mut Prng, seconds: u64) -> Vec<u8> {
    let items = [0; 4].map(|_| (prng.below(12) as u8, prng.below(30))).map(|(key, id)| (key, id, 1 + id as i64 % 3));
    let scope = if prng.chance(1, 3) { OTHER } else { PartScope::DEFAULT };
    let without_ids = |update, mut part: Vec<u8>, offset: Option<i64>| {
        command::push_scope(&mut part, scope);
        command::begin_part(&mut part, update, items.len() as u32, None);
        items.iter().for_each(|(key, _, delta)| command::push_increment(&mut part, &[*key], offset.unwrap_or(*delta)));
        part
    };
    let part = match prng.below(16) {
        0 => return expire(seconds, 1 + prng.below(6) as u32),
        1..4 => return random_entry(prng, seconds),
        4 => release(&part(scope, Update::Add, None, &items)),
        5 => part(scope, QUOTA, None, &items),
        6 => part(scope, Update::Delete, None, &items),
        7 => without_ids(QUOTA, Vec::new(), None),
        8 => without_ids(Update::Saturate((..=7).into()), Vec::new(), None),
        9 => {
            let (mut lists, mut prefix) = (CaseListsWriter::default(), Vec::new());
            let add = Case::new(Guard::Always, CountEffect::Add(2), DeadlineEffect::In(3_000));
            let offset = lists.add(&[add, Case::own_maximum(7)]);
            lists.lists().push_to(&mut prefix);
            without_ids(Update::Add, prefix, Some(offset))
        }
        _ => reserve(&part(scope, QUOTA, prng.chance(1, 2).then(|| seconds + prng.below(2)), &items)),
    };
    let mut entry = Vec::new();
    command::begin_batch_at(&mut entry, ShardEpoch(1), UnixMillis(seconds * 1_000));
    [entry, part].concat()
}

#[test]
fn a_fuzzy_checkpoint_and_its_log_restore_holds_and_the_counts_that_they_have_limited() {
    let test = || restore_fuzzy_checkpoints(entry_with_holds);
    test();
    ["holds-not-in-checkpoints", "replay-decides-reserves-again"]
        .into_iter()
        .for_each(|name| assert_caught(name, test));
}

#[test]
fn a_split_gives_each_child_the_holds_of_its_keys() {
    let test = || {
        let mut shard = Shard::new();
        let holds: Vec<Event> = (0..600).map(|id| ((id % 200) as u8, id, 2)).collect();
        for scope in [PartScope::DEFAULT, OTHER] {
            shard.apply(&batch(Some(100), &reserve(&part(scope, Update::Add, None, &holds))));
        }
        let StateMachine::Counters(parent) = shard.machine else { panic!("it counts") };
        for child in parent.divide(shard.last, KeyHash(1 << 63)) {
            for (name, table) in child.tables.iter() {
                table.holds.invariants();
                for key in 0..200 {
                    let hash = KeyHash::of(name.namespace.routing_seed(SEED), &[key]);
                    assert_eq!(table.held(hash, &[key]), if child.tables.hashes().contains(hash) { 6 } else { 0 });
                }
            }
        }
    };
    test();
    assert_caught("holds-go-to-one-child", test);
}

#[test]
fn replica_checks_find_any_wrong_hold_of_a_hot_key_although_replicas_have_different_secrets() {
    for wrong in 0..=20 {
        let secret = dkc_counters::HashSecret([7, 7]);
        let other = StateMachine::new(ShardId(1), Some(CountersConfig { secret, ..config() }));
        let mut replicas = [Shard::new(), Shard { machine: other, ..Shard::new() }];
        for replica in &mut replicas {
            replica.apply(&batch(Some(100), &reserve(&plain(Update::Add, &hot_key(20)))));
        }
        if wrong < 20 {
            replicas[0].act(101, &reserve(&plain(Update::Add, &[(0, wrong, 1)])));
        }
        let [leader, follower] = replicas.each_mut().map(Shard::state);
        let (mut checks, mut mismatches) = (0, 0);
        while let (range, false) = leader.next_check(RANGE, 4) {
            checks += 1;
            mismatches += u32::from(leader.sum_range(range, RANGE) != follower.sum_range(range, RANGE));
            leader.checks.apply(CheckEntry::Range(range));
        }
        assert_eq!((checks, mismatches > 0), (6, wrong < 20), "{wrong}");
    }
}
