//! Tests of flow control: who holds back a bulk write, who does not, and for how long.

use super::budget::{PART_KEYS, SHARD, get, group, note_light_client, part, start, start_shards};
use crate::host::{ClusterHost, SentMessage, location};
use crate::store::health::marks::Marks;
use crate::store::input::Input;
use crate::store::part::{PartReply, PartRequest, PartResult, RequestClass, Ticket};
use crate::store::peer::{BacklogReport, PeerMessage};
use crate::store::tests::store::increments;
use dkc_cluster::health::{Mark, Sickness};
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_types::cluster::{ClusterChange, NodeDescription};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{KeyHash, ShardId};
use dkc_types::limits::PART_WAIT_MICROS_MAX;
use dkc_types::location::StoreLocation;

const CONGESTED: BacklogReport = BacklogReport { bytes: 200 << 10, bytes_max: 32 << 10 };

fn send_bulk(cluster: &mut ClusterHost, leader: usize, parts: usize) {
    (0..parts).for_each(|_| cluster.ask_shard(leader, SHARD, part(0..PART_KEYS, 1)));
}

#[test]
fn a_light_write_passes_a_bulk_load() {
    for replicas in [1, 3] {
        let (mut cluster, leader) = start(replicas, |config| config);
        send_bulk(&mut cluster, leader, 100);
        cluster.ask_shard(leader, SHARD, increments(&[("light", 1)], None));
        cluster.run_until(|cluster| cluster.replies.len() == 101);

        let is_light =
            |reply: &PartReply| matches!(&reply.body, PartResult::Incremented { values, .. } if values.len() == 1);
        let ahead = cluster.replies.iter().position(is_light);
        assert!(ahead.is_some_and(|parts| parts <= 30), "{ahead:?} parts were ahead of the light write");
        cluster.replies.clear();
        cluster.ask_shard(leader, SHARD, get(ReadConsistency::Linearizable));
        assert!(matches!(cluster.next_reply(), PartResult::Counts { counts, .. } if counts == [Some(100)]));
    }
}

#[test]
fn large_writes_progress_beside_small_writes_that_never_pause() {
    for replicas in [1, 3] {
        let (mut cluster, leader) = start(replicas, |config| config);
        let is_large =
            |reply: &&PartReply| matches!(&reply.body, PartResult::Incremented { values, .. } if values.len() > 1);

        // The small writes in flight are always larger than the window.
        let mut sent = 0;
        for round in 0..40 {
            while sent < cluster.replies.len() + 400 {
                cluster.ask_shard(leader, SHARD, part(0..1, 900));
                sent += 1;
            }
            if round == 10 {
                send_bulk(&mut cluster, leader, 5);
            }
            cluster.round();
        }
        assert_eq!(cluster.replies.iter().filter(is_large).count(), 5);
    }
}

#[test]
fn a_slow_disk_gets_a_large_window() {
    // 4 MB would take over 30 log writes with the smallest window.
    let (mut cluster, _) = start(1, |config| config);
    (0..200).for_each(|_| cluster.ask_shard(0, SHARD, part(0..20, 1_000)));
    let mut writes = 0;
    while cluster.replies.len() < 200 && writes < 100 {
        cluster.hosts[0].is_log_stalled = true;
        cluster.settle();
        cluster.hosts[0].finish_log_write(cluster.now);
        writes += 1;
    }
    assert!(writes <= 20, "{writes} log writes");
}

#[test]
fn held_parts_go_back_when_their_leader_is_deposed() {
    let (mut cluster, leader) = start(3, |config| config);
    cluster.hosts[leader].is_cut_off = true;
    send_bulk(&mut cluster, leader, 200);
    cluster.run_until(|cluster| cluster.replies.len() == 200);
    let redirects = cluster.replies.iter().filter(|reply| matches!(reply.body, PartResult::Redirect { .. })).count();
    assert!(redirects >= 150, "only {redirects} parts were kept out of the log");
}

/// How many log writes 4 MB take beside light clients, if each write takes this long and a turn takes 250 µs.
fn log_writes_beside_light_clients(write_micros: u64) -> u64 {
    let (mut cluster, leader) = start(3, |config| config);
    cluster.hosts.iter_mut().for_each(|host| host.is_log_stalled = true);
    (0..200).for_each(|_| cluster.ask_shard(leader, SHARD, part(0..PART_KEYS, 18)));

    let mut writes = 0;
    while cluster.replies.len() < 200 {
        for _ in 0..write_micros / 250 {
            (0..3).for_each(|node| note_light_client(&mut cluster, node));
            cluster.round();
            cluster.now = cluster.now.plus(250);
        }
        let now = cluster.now;
        cluster.hosts.iter_mut().for_each(|host| host.finish_log_write(now));
        writes += 1;
        assert!(writes < 1_000, "the load does not end");
    }
    writes
}

#[test]
fn beside_light_clients_only_slow_disks_get_a_large_window() {
    let [fast, slow] = [250, 8_000].map(log_writes_beside_light_clients);
    assert!(fast >= 80 && slow <= 40, "{fast} fast and {slow} slow log writes");
}

/// Three nodes. The leader gets no further report from the follower that is returned.
fn with_silent_follower() -> (ClusterHost, usize, usize) {
    let (mut cluster, leader) = start(3, |config| config);
    let follower = (leader + 1) % 3;
    cluster.ask_shard(leader, SHARD, increments(&[("a", 1)], None));
    cluster.next_reply();
    cluster.lose(move |sent| sent.from == follower && matches!(sent.message, PeerMessage::Heartbeats { .. }));
    (cluster, leader, follower)
}

fn report(cluster: &mut ClusterHost, leader: usize, from: StoreLocation, backlog: BacklogReport) {
    let message = PeerMessage::Heartbeats {
        beats: Vec::new(),
        disk_full: false,
        memory_full: false,
        reached_quotas: Vec::new(),
        backlog,
    };
    cluster.input(leader, Input::Peer(from, message));
}

/// Whether a bulk load waits after a store has reported this backlog. No time passes.
fn paces(cluster: &mut ClusterHost, leader: usize, from: StoreLocation, backlog: BacklogReport) -> bool {
    cluster.replies.clear();
    report(cluster, leader, from, backlog);
    send_bulk(cluster, leader, 20);
    cluster.settle();
    cluster.replies.len() < 20
}

#[test]
fn a_congested_voter_holds_bulk_writes_until_it_reports_again() {
    let (mut cluster, leader, follower) = with_silent_follower();
    assert!(!paces(&mut cluster, leader, location(follower), BacklogReport::default()), "an older version");
    assert!(!paces(&mut cluster, leader, location(7), CONGESTED), "it has no replica of the shard");
    assert!(paces(&mut cluster, leader, location(follower), CONGESTED));

    let applied = cluster.replies.len();
    cluster.ask_shard(leader, SHARD, increments(&[("light", 1)], None));
    cluster.settle();
    assert_eq!(cluster.replies.len(), applied + 1, "a light write passes");

    report(&mut cluster, leader, location(follower), BacklogReport { bytes: 0, ..CONGESTED });
    cluster.settle();
    assert_eq!(cluster.replies.len(), 21);
}

#[test]
fn a_report_that_is_not_renewed_expires() {
    let (mut cluster, leader, follower) = with_silent_follower();
    assert!(paces(&mut cluster, leader, location(follower), CONGESTED));
    send_bulk(&mut cluster, leader, 180);
    let micros = cluster.run_until(|cluster| cluster.replies.len() == 200);
    assert!((140_000..=200_000).contains(&micros), "{micros} µs");
}

#[test]
fn a_voter_that_is_always_congested_leaves_bulk_writes_a_trickle() {
    let (mut cluster, leader, follower) = with_silent_follower();
    send_bulk(&mut cluster, leader, 400);
    for _ in 0..20 {
        report(&mut cluster, leader, location(follower), CONGESTED);
        cluster.step_by(10_000);
    }
    assert!((20..60).contains(&cluster.replies.len()), "{} parts", cluster.replies.len());
}

#[test]
fn a_sick_voter_does_not_throttle_writes() {
    let (mut cluster, leader, follower) = with_silent_follower();
    let mark = Mark { node: location(follower).node, sickness: Sickness::Starved, micros_left: 60_000_000 };
    cluster.hosts[leader].store.health.marks = Marks::new(cluster.now, vec![mark]);
    assert!(!paces(&mut cluster, leader, location(follower), CONGESTED));
}

#[test]
fn a_drained_voter_does_not_throttle_writes_until_its_drain_ends() {
    let (mut cluster, leader, follower) = with_silent_follower();
    let describe = |site| NodeDescription { node: location(site).node, stores: 1, ..NodeDescription::default() };
    let mut state = ClusterState::default();
    state.apply(&ClusterCommand::Found((0..3).map(describe).collect(), 3)).expect("the first nodes");
    let (node, _) = state.find(location(follower).node).expect("it is a founder");

    for (micros, is_pacing) in [(60_000_000, false), (0, true)] {
        state.apply(&ClusterCommand::Change(ClusterChange::Drain { node, micros })).expect("it is present");
        cluster.hosts[leader].store.cluster.state = state.clone().into();
        assert_eq!(paces(&mut cluster, leader, location(follower), CONGESTED), is_pacing);
    }
}

#[test]
fn a_distant_voter_throttles_writes_only_if_its_backlog_exceeds_a_round_trip() {
    let (mut cluster, leader, follower) = with_silent_follower();
    cluster.input(leader, Input::RoundTrip(location(follower).node, 10_000));
    assert!(!paces(&mut cluster, leader, location(follower), CONGESTED));
    assert!(paces(&mut cluster, leader, location(follower), BacklogReport { bytes: 900 << 10, ..CONGESTED }));
}

#[test]
fn a_voter_that_was_absent_throttles_writes_only_after_it_has_caught_up() {
    let (mut cluster, leader, follower) = with_silent_follower();
    cluster.down.insert(follower);
    (0..20).for_each(|_| _ = paces(&mut cluster, leader, location(follower), BacklogReport::default()));
    cluster.advance(1_000_000);
    assert!(!paces(&mut cluster, leader, location(follower), CONGESTED));

    cluster.down.clear();
    cluster.heal();
    cluster.run_until(|cluster| {
        let mut groups = cluster.hosts[leader].store.replicas.iter().map(|replica| &replica.group);
        groups.all(|group| group.peers().all(|peer| peer.matched == group.last()))
    });
    cluster.lose(move |sent| sent.from == follower && matches!(sent.message, PeerMessage::Heartbeats { .. }));
    assert!(paces(&mut cluster, leader, location(follower), CONGESTED));
}

#[test]
fn a_follower_reports_its_backlog_without_waiting_for_its_disk() {
    let (mut cluster, leader) = start(3, |config| config);
    let slow = (leader + 1) % 3;
    cluster.hosts[slow].is_log_stalled = true;
    cluster.hosts[slow].work_max = 8;
    send_bulk(&mut cluster, leader, 20);
    cluster.sent.clear();
    cluster.settle();

    let is_congested = |sent: &SentMessage| match sent.message {
        PeerMessage::Heartbeats { backlog, .. } if (sent.from, sent.to) == (slow, leader) => {
            Some(backlog.is_congested())
        }
        _ => None,
    };
    let reports: Vec<bool> = cluster.sent.iter().filter_map(is_congested).collect();
    assert!(!reports.is_empty() && reports.chunks(2).all(|pair| pair == [true, false]), "{reports:?}");
}

#[test]
fn a_shard_without_a_quorum_holds_back_no_other() {
    let (mut cluster, _) = start_shards(4, 3, |config| config);
    cluster.advance(6_000_000);
    let (leader, other) = (cluster.leader(SHARD).expect("a leader"), ShardId(4));
    assert_eq!(cluster.leader(other), Some(leader));
    cluster.lose(|sent| matches!(&sent.message, PeerMessage::Raft(envelope) if envelope.shard == SHARD));
    send_bulk(&mut cluster, leader, 200);
    cluster.advance(50_000);

    let map = std::sync::Arc::clone(&cluster.hosts[0].config.founding_map);
    let range = map.range_of(other).expect("it was founded");
    let is_owned = |key: &char| range.contains(KeyHash::of(map.routing_seed, &[*key as u8]));
    let key = ('0'..='z').find(is_owned).expect("each shard has some").to_string();
    (0..200).for_each(|_| cluster.ask_shard(leader, other, increments(&vec![(&key[..], 1); PART_KEYS], None)));
    cluster.settle();
    assert_eq!(cluster.replies.iter().filter(|reply| reply.shard == other).count(), 200);
}

#[test]
fn a_held_part_is_refused_in_time_and_a_proposed_part_never() {
    let (mut cluster, leader) = start(1, |config| config);
    cluster.hosts[leader].is_log_stalled = true;
    let ticket = Ticket { origin: StoreLocation::default(), slot: 0, generation: 0, part: 0 };
    let class = RequestClass::Bulk { wait_micros: 500_000 };
    (0..200)
        .for_each(|_| cluster.submit(leader, PartRequest { ticket, shard: SHARD, body: part(0..PART_KEYS, 1), class }));
    cluster.settle();
    cluster.advance(480_000);
    assert_eq!(cluster.replies, []);
    cluster.advance(40_000);
    let refused = cluster.replies.len();
    assert!(
        refused > 100
            && cluster.replies.iter().all(|reply| reply.body == PartResult::Refused { code: ErrorCode::Overloaded })
    );

    cluster.hosts[leader].is_log_stalled = false;
    cluster.run_until(|cluster| cluster.replies.len() == 200);
    assert_eq!(cluster.hosts[leader].store.sum_of_counts(), ((200 - refused) * PART_KEYS) as i128);
}

#[test]
fn a_part_that_became_overdue_during_a_pause_is_not_proposed() {
    let (mut cluster, leader) = start(1, |config| config);
    cluster.hosts[leader].is_log_stalled = true;
    send_bulk(&mut cluster, leader, 20);
    cluster.settle();
    let last = group(&cluster, leader).last();

    cluster.hosts[leader].is_log_stalled = false;
    cluster.step_by(PART_WAIT_MICROS_MAX);
    cluster.run_until(|cluster| cluster.replies.len() == 20);
    assert_eq!(group(&cluster, leader).last(), last);
}
