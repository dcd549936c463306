//! Tests of the work budget of a turn: pauses in applying, and the shares of the jobs.

use crate::host::{ClusterHost, Outbox, location};
use crate::store::StoreConfig;
use crate::store::budget::work_of_bytes;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::counting::tables::Tables;
use crate::store::input::Input;
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult, RequestClass, Ticket};
use crate::store::peer::PeerMessage;
use crate::store::tests::expiry::operations;
use crate::store::tests::store::increments;
use dkc_cluster::FoundingMap;
use dkc_raft::{Envelope, Group, Message};
use dkc_testkit::mutant::assert_caught;
use dkc_types::clock::WallClock;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Index, KeyHash, Micros, ShardId};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{ENTRY_KEYS_TARGET, PAGE_KEYS_MAX, TURN_WORK_MAX};
use dkc_types::location::StoreLocation;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard};
use dkc_types::ranking::TieOrder;
use dkc_wal::WalConfig;

pub(super) const SHARD: ShardId = ShardId(1);
pub(super) const PART_KEYS: usize = 1_000;

/// A shard with this many replicas, and its leader.
pub(super) fn start(replicas: usize, tune: fn(StoreConfig) -> StoreConfig) -> (ClusterHost, usize) {
    start_shards(1, replicas, tune)
}

/// Like [`start`], with further shards beside [`SHARD`].
pub(super) fn start_shards(shards: u32, replicas: usize, tune: fn(StoreConfig) -> StoreConfig) -> (ClusterHost, usize) {
    let founders: Vec<_> = (0..replicas).map(|node| (location(node).node, 1)).collect();
    let map = FoundingMap::formatted(9, &founders, shards, replicas);
    let wal = WalConfig::with_segments_of(16 << 20);
    let mut cluster =
        ClusterHost::of_stores(map, replicas, FormatLevel::OLDEST, |config| tune(StoreConfig { wal, ..config }));
    cluster.run_until(|cluster| cluster.leader(SHARD).is_some());
    let leader = cluster.leader(SHARD).expect("it was waited for");
    (cluster, leader)
}

/// A part that adds 1 to each of these keys, which are numbers of this width.
pub(super) fn part(keys: std::ops::Range<usize>, width: usize) -> PartBody {
    let keys: Vec<String> = keys.map(|key| format!("{key:0width$}")).collect();
    increments(&keys.iter().map(|key| (key.as_str(), 1)).collect::<Vec<_>>(), None)
}

pub(super) fn group(cluster: &ClusterHost, node: usize) -> &Group {
    cluster.group(node, SHARD).expect("each node has a replica")
}

/// The next turns of a node are short.
pub(super) fn note_light_client(cluster: &mut ClusterHost, node: usize) {
    let now = cluster.now;
    cluster.hosts[node].gateway.note_light_request(now);
}

/// Sends a part that flow control does not hold, and that does not shorten the turns. Many of them make a backlog.
fn send_unheld(cluster: &mut ClusterHost, node: usize, shard: ShardId, body: PartBody) {
    let ticket = Ticket { origin: StoreLocation::default(), slot: 0, generation: 0, part: 0 };
    let part = PartRequest { ticket, shard, body, class: RequestClass::Light };
    cluster.input(node, Input::Part(part));
}

fn tables(cluster: &ClusterHost) -> &Tables {
    let store = &cluster.hosts[0].store;
    &store.replicas[store.position_of(SHARD).expect("it is here")].machine.counting().expect("it counts").tables
}

pub(super) fn get(reading: ReadConsistency) -> PartBody {
    let mut keys = PackedKeys::default();
    keys.push(b"0");
    PartBody::get(keys, reading)
}

/// Runs turns of a sole voter until it leaves entries for later. Returns its commit index.
fn await_backlog(cluster: &mut ClusterHost) -> Index {
    assert!((0..10).any(|_| cluster.turn(0) && cluster.hosts[0].store.has_backlog()), "applying never pauses");
    group(cluster, 0).commit()
}

#[test]
fn a_turn_applies_as_much_as_its_budget_whatever_the_backlog() {
    let test = || {
        let (mut cluster, _) = start(1, |config| config);
        (0..60).for_each(|_| send_unheld(&mut cluster, 0, SHARD, part(0..PART_KEYS, 1)));
        for _ in 0..200 {
            let applied = group(&cluster, 0).applied();
            cluster.turn(0);
            let entries = (group(&cluster, 0).applied().0 - applied.0) as usize;
            assert!(entries <= TURN_WORK_MAX / PART_KEYS + 1, "{entries} entries in a turn");
            assert!(cluster.hosts[0].store.is_ready(), "readiness needs no empty backlog");
        }
        assert_eq!(cluster.replies.len(), 60);
    };
    test();
    assert_caught("steps-ignore-the-budget", test);
}

#[test]
fn a_page_splits_in_another_step_than_the_entry_that_fills_it() {
    let (mut cluster, _) = start(1, |config| StoreConfig { page_keys_max: PAGE_KEYS_MAX, ..config });
    let progress = |cluster: &ClusterHost| (group(cluster, 0).applied(), tables(cluster).page_count());
    (0..30).for_each(|nth| cluster.ask_shard(0, SHARD, part(nth * PART_KEYS..(nth + 1) * PART_KEYS, 1)));

    // A budget of one step.
    cluster.hosts[0].work_max = 8;
    while cluster.replies.len() < 30 {
        let (applied, pages) = progress(&cluster);
        assert!(cluster.turn(0));
        let (applied_after, pages_after) = progress(&cluster);
        assert!(pages_after == pages || (applied_after, pages_after) == (applied, pages + 1), "{pages_after} pages");
    }
    assert!(progress(&cluster).1 >= 9);
}

#[test]
fn a_page_does_not_split_late_in_a_turn_but_in_the_next_one() {
    // With one part at a time the background splits the pages. With many, the next entry waits for that.
    for depth in [1, 10] {
        let tune = |config| StoreConfig { page_keys_max: PAGE_KEYS_MAX, compression: None, ..config };
        let (mut cluster, _) = start(1, tune);

        // An entry takes more than half of this budget, and less than all of it.
        cluster.hosts[0].work_max = 3 * PART_KEYS;
        for first in (0..30).step_by(depth) {
            for nth in first..first + depth {
                cluster.ask_shard(0, SHARD, part(nth * PART_KEYS..(nth + 1) * PART_KEYS, 1));
            }
            for _ in 0..20 * depth {
                let (was_due, pages) = (tables(&cluster).needs_upkeep(), tables(&cluster).page_count());
                cluster.turn(0);
                assert!(was_due || tables(&cluster).page_count() == pages, "a split has followed its entry");
            }
            assert_eq!((cluster.replies.len(), tables(&cluster).needs_upkeep()), (first + depth, false));
        }
        assert!(tables(&cluster).page_count() >= 9);
    }
}

#[test]
fn a_sole_voter_answers_a_read_only_after_all_that_was_committed() {
    let test = || {
        let (mut cluster, _) = start(1, |config| config);
        (0..18).for_each(|_| send_unheld(&mut cluster, 0, SHARD, part(0..PART_KEYS, 1)));
        let commit = await_backlog(&mut cluster);
        cluster.ask_shard(0, SHARD, get(ReadConsistency::Local));
        cluster.ask_shard(0, SHARD, get(ReadConsistency::Linearizable));
        cluster.settle();

        let read = |reply: &PartReply| match reply.body {
            PartResult::Counts { index, age_micros, .. } => Some((index >= commit, age_micros)),
            _ => None,
        };
        assert_eq!(cluster.replies.iter().filter_map(read).collect::<Vec<_>>(), [(false, 0), (true, 0)]);
    };
    test();
    assert_caught("sole-voters-read-before-applying", test);
}

#[test]
fn a_short_turn_applies_less_and_can_answer_before_it_applies() {
    let (mut cluster, _) = start(1, |config| config);
    (0..18).for_each(|_| send_unheld(&mut cluster, 0, SHARD, part(0..PART_KEYS, 1)));
    await_backlog(&mut cluster);
    let applied = group(&cluster, 0).applied();
    let now = cluster.now;
    let mut outbox = Outbox::new(FormatLevel::OLDEST);

    note_light_client(&mut cluster, 0);
    cluster.hosts[0].begin_turn(now, None);
    cluster.hosts[0].run_without_jobs(now, &mut outbox);
    assert_eq!(group(&cluster, 0).applied(), applied);
    cluster.hosts[0].run(now, &mut outbox);
    assert_eq!(group(&cluster, 0).applied(), applied.next());
}

#[test]
fn a_shard_that_a_read_waits_for_is_applied_first_and_starves_no_other() {
    let (mut cluster, _) = start_shards(4, 1, |config| config);
    let map = std::sync::Arc::clone(&cluster.hosts[0].config.founding_map);
    let key_of = |shard| {
        let range = map.range_of(shard).expect("it was founded");
        let is_owned = |key: &char| range.contains(KeyHash::of(map.routing_seed, &[*key as u8]));
        ('0'..='z').find(is_owned).expect("each shard has some").to_string()
    };
    for shard in (1..=4).cycle().take(40).map(ShardId) {
        send_unheld(&mut cluster, 0, shard, increments(&vec![(&key_of(shard)[..], 1); PART_KEYS], None));
    }
    await_backlog(&mut cluster);

    let mut keys = PackedKeys::default();
    keys.push(key_of(SHARD).as_bytes());
    cluster.replies.clear();
    note_light_client(&mut cluster, 0);
    cluster.ask_shard(0, SHARD, PartBody::get(keys, ReadConsistency::Linearizable));
    cluster.settle();

    // With equal turns, the other shards would apply three entries for each entry of the shard.
    let ahead = cluster.replies.iter().take_while(|reply| !matches!(reply.body, PartResult::Counts { .. }));
    let (own, others): (Vec<_>, Vec<_>) = ahead.enumerate().partition(|(_, reply)| reply.shard == SHARD);
    assert!(own.len() >= 6 && others.len() < own.len(), "{} and {} entries", own.len(), others.len());
    assert!(others.iter().any(|(position, _)| *position >= 2), "the other shards have stopped");
}

#[test]
fn a_follower_with_a_full_backlog_acknowledges_nothing_and_catches_up() {
    let (mut cluster, leader) = start(3, |config| config);
    let slow = (leader + 1) % 3;
    cluster.hosts[slow].work_max = 8;
    (0..60).for_each(|_| send_unheld(&mut cluster, leader, SHARD, part(0..PART_KEYS, 1)));

    let mut full_rounds = 0;
    for _ in 0..300 {
        let was_full = group(&cluster, slow).unapplied_bytes() > 16 << 10;
        cluster.sent.clear();
        cluster.now = cluster.now.plus(100);
        cluster.round();
        let acknowledges = cluster.sent.iter().any(|sent| {
            sent.from == slow
                && matches!(sent.message, PeerMessage::Raft(Envelope { message: Message::Appended { .. }, .. }))
        });
        assert!(!(was_full && acknowledges));
        full_rounds += usize::from(was_full);
    }
    assert!(full_rounds > 10, "{full_rounds}");

    // The result does not depend on the budget.
    cluster.run_until(|cluster| group(cluster, slow).applied() == group(cluster, leader).last());
    let digests = |node: usize| cluster.hosts[node].store.digests().collect::<Vec<_>>();
    assert_eq!((cluster.replies.len(), digests(slow)), (60, digests(leader)));
}

#[test]
fn a_part_is_not_accepted_while_the_backlog_may_fill_the_memory() {
    let (mut cluster, _) = start(1, |config| StoreConfig { memory_bytes_max: 200 << 10, compression: None, ..config });
    (0..14).for_each(|nth| send_unheld(&mut cluster, 0, SHARD, part(nth * PART_KEYS..(nth + 1) * PART_KEYS, 7)));
    await_backlog(&mut cluster);
    cluster.ask_shard(0, SHARD, increments(&[("new", 1)], None));
    cluster.settle();
    assert_eq!(
        cluster.replies.last().map(|reply| &reply.body),
        Some(&PartResult::Refused { code: ErrorCode::MemoryFull })
    );
}

#[test]
fn bulk_gets_that_are_confirmed_together_are_served_in_several_turns() {
    let test = || {
        let (mut cluster, leader) = start(3, |config| config);
        cluster.settle();
        let mut keys = PackedKeys::default();
        (0..PART_KEYS).for_each(|key| keys.push(key.to_string().as_bytes()));
        let ticket = Ticket { origin: StoreLocation::default(), slot: 0, generation: 0, part: 0 };
        let part = PartRequest::new(ticket, SHARD, PartBody::get(keys, ReadConsistency::Linearizable));
        (0..100).for_each(|_| cluster.submit(leader, part.clone()));
        for node in (0..3).cycle().take(1_000) {
            let before = cluster.replies.len();
            cluster.turn(node);
            assert!((cluster.replies.len() - before) * PART_KEYS <= 2 * TURN_WORK_MAX + PART_KEYS);
        }
        assert_eq!(cluster.replies.iter().filter(|reply| matches!(reply.body, PartResult::Counts { .. })).count(), 100);
    };
    test();
    assert_caught("confirmed-gets-ignore-the-budget", test);
}

#[test]
fn the_tops_of_long_keys_are_charged_by_their_bytes() {
    const REPLY_BYTES: usize = 200 * 1_000;
    let (mut cluster, leader) = start(1, |config| config);
    cluster.ask_shard(leader, SHARD, part(0..200, 1_000));
    cluster.settle();
    cluster.replies.clear();

    let top = PartBody::TopK { k: 200, reading: ReadConsistency::Local, floor: None, ties: TieOrder::Ascending };
    let ticket = Ticket { origin: StoreLocation::default(), slot: 0, generation: 0, part: 0 };
    (0..40).for_each(|_| cluster.submit(leader, PartRequest::new(ticket, SHARD, top.clone())));
    for _ in 0..1_000 {
        let before = cluster.replies.len();
        cluster.turn(leader);
        assert!(work_of_bytes((cluster.replies.len() - before).saturating_sub(1) * REPLY_BYTES) <= TURN_WORK_MAX);
    }
    assert_eq!(cluster.replies.iter().filter(|reply| reply.bytes() >= REPLY_BYTES).count(), 40);
}

#[test]
fn log_entries_are_limited_by_their_number_of_keys() {
    let (mut cluster, _) = start(1, |config| config);
    let before = group(&cluster, 0).last();
    (0..40).for_each(|_| cluster.ask_shard(0, SHARD, part(0..ENTRY_KEYS_TARGET / 8, 1)));
    cluster.settle();
    assert_eq!((cluster.replies.len(), group(&cluster, 0).last().0 - before.0), (40, 5));
}

#[test]
fn a_checkpoint_is_written_although_applying_could_spend_every_turn() {
    let checkpoints = |config| StoreConfig { checkpoints: CheckpointConfig::new(64 << 10, u64::MAX), ..config };
    let (mut cluster, _) = start(1, checkpoints);
    (0..150).for_each(|nth| cluster.ask_shard(0, SHARD, part(nth % 30 * PART_KEYS..(nth % 30 + 1) * PART_KEYS, 1)));
    while cluster.replies.len() < 140 {
        assert!(cluster.turn(0));
    }
    let status = cluster.hosts[0].store.status();
    let shard = status.shards.iter().find(|shard| shard.shard == SHARD).expect("it is here");
    assert!(shard.checkpoint_index > Index(30), "{shard:?}");
}

#[test]
fn checkpoints_and_sweeps_keep_up_with_a_steady_bulk_load() {
    let test = || {
        let tune = |config| StoreConfig {
            wal: WalConfig { segment_bytes: 512 << 10, write_bytes_max: 64 << 10, keeps_all: false },
            checkpoints: CheckpointConfig::new(128 << 10, u64::MAX),
            page_keys_max: PAGE_KEYS_MAX,
            compression: None,
            ..config
        };
        let clock = WallClock::showing(Micros(0), 1_800_000_000_000_000);
        let mut cluster = ClusterHost::found(&["node:7400".to_owned()], 1, clock, tune);

        // Parts always wait, and each key is due at once. A pass of the sweep begins every 10 turns.
        let case = Case::new(Guard::Always, CountEffect::Set(1), DeadlineEffect::In(1));
        let (mut sent, mut keys_max, mut lag_max) = (0, 0, 0);
        while cluster.replies.len() < 100 {
            while sent < cluster.replies.len() + 16 {
                let keys = sent * PART_KEYS..(sent + 1) * PART_KEYS;
                let items: Vec<_> = keys.map(|key| (format!("{key:016}"), vec![case])).collect();
                cluster.ask_shard(0, SHARD, operations(&items, None));
                sent += 1;
            }
            cluster.now = cluster.now.plus(50_000);
            cluster.turn(0);
            let status = cluster.hosts[0].store.status();
            let shard = status.shards.iter().find(|shard| shard.shard == SHARD).expect("it is here");
            keys_max = shard.keys.max(keys_max);
            lag_max = (shard.applied_index.0 - shard.checkpoint_index.0).max(lag_max);
        }

        assert!(!cluster.replies.iter().any(|reply| matches!(reply.body, PartResult::Refused { .. })));
        assert!(keys_max <= 35_000, "{keys_max} of 100,000 keys were due at once");
        let entries = group(&cluster, 0).applied().0;
        assert!(lag_max <= entries / 2, "{lag_max} of {entries} entries were in no checkpoint at once");
    };
    test();
    assert_caught("one-sweep-entry-at-a-time", test);
}
