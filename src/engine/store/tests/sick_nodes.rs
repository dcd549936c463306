//! Leaders whose heartbeats arrive and whose entries do not, and nodes that are marked as sick.

use super::store::{SHARD, increments};
use crate::host::{ClusterHost, SentMessage, location};
use crate::store::StoreConfig;
use crate::store::health::marks::Marks;
use crate::store::input::Input;
use crate::store::part::{PartBody, PartResult};
use crate::store::peer::Lane;
use dkc_cluster::FoundingMap;
use dkc_cluster::health::{Mark, Sickness};
use dkc_types::clock::WallClock;
use dkc_types::cluster::ClusterChange;
use dkc_types::ids::{FormatLevel, Micros, NodeNumber, ShardId};
use dkc_types::limits::RAFT_ELECTION_MICROS;
use dkc_types::warning::WarningKind;

const SECOND: u64 = 1_000_000;

/// Three nodes: the leader of the counting shard, and then its followers.
fn start() -> (ClusterHost, [usize; 3]) {
    let level = FormatLevel::OLDEST;
    let addresses = ["a:1", "b:1", "c:1"].map(String::from);
    let tune = |config| StoreConfig { level, adopted_level: level, ..config };
    let cluster = ClusterHost::found(&addresses, 1, WallClock::showing(Micros(0), 1 << 50), tune);
    let leader = cluster.leader(SHARD).expect("a leader");
    (cluster, [0, 1, 2].map(|offset| (leader + offset) % 3))
}

fn is_data(sent: &SentMessage) -> bool {
    sent.message.lane() != Lane::Control
}

fn send_increment(cluster: &mut ClusterHost) {
    cluster.replies.clear();
    cluster.ask_shard(cluster.leader(SHARD).expect("a leader"), SHARD, increments(&[("a", 1)], None));
}

fn count(cluster: &mut ClusterHost) -> i64 {
    send_increment(cluster);
    match cluster.next_reply() {
        PartResult::Incremented { values, .. } => values[0],
        other => panic!("{other:?}"),
    }
}

/// Lets 3 s pass, after which a node's connections to these peers time out.
fn time_out(cluster: &mut ClusterHost, site: usize, peers: &[usize]) {
    cluster.advance(3 * SECOND);
    for &peer in peers {
        cluster.input(site, Input::LinkTimedOut { to: location(peer), age_micros: 3 * SECOND });
    }
}

fn warning(cluster: &ClusterHost, kind: WarningKind) -> Option<String> {
    let mut warnings = cluster.stores().flat_map(|(_, store)| store.warnings());
    warnings.find(|warning| warning.kind == kind).map(|warning| warning.text)
}

#[test]
fn a_leader_with_stalled_links_steps_down() {
    let (mut cluster, [sick, followers @ ..]) = start();
    cluster.lose(move |sent| sent.from == sick && is_data(sent));

    send_increment(&mut cluster);
    time_out(&mut cluster, sick, &followers);
    time_out(&mut cluster, sick, &followers);
    assert_eq!(cluster.leader(SHARD), Some(sick), "the first timeout was no stall");
    let micros = cluster.run_until(|cluster| cluster.leader(SHARD).is_some_and(|leader| leader != sick));
    assert!(micros < 3 * SECOND, "{micros}");

    cluster.advance(2 * SECOND);
    assert_eq!(count(&mut cluster), 1);
    assert!(warning(&cluster, WarningKind::SickNode).is_some());
}

#[test]
fn a_leader_with_one_stalled_follower_stays() {
    let (mut cluster, [leader, sick, _]) = start();
    cluster.lose(move |sent| sent.to == sick && is_data(sent));
    for round in 1..=4 {
        time_out(&mut cluster, leader, &[sick]);
        assert_eq!(cluster.leader(SHARD), Some(leader));
        assert_eq!(count(&mut cluster), round);
    }
}

#[test]
fn a_marked_node_leads_only_while_no_other_node_can() {
    let (mut cluster, [sick, followers @ ..]) = start();
    time_out(&mut cluster, sick, &followers);
    time_out(&mut cluster, sick, &followers);
    cluster.run_until(|cluster| cluster.leader(SHARD).is_some_and(|leader| leader != sick));

    // The third node misses an entry, so it cannot win an election.
    let leader = cluster.leader(SHARD).expect("a leader");
    let third = 3 - sick - leader;
    cluster.lose(move |sent| sent.from == leader && sent.to == third && is_data(sent));
    assert_eq!(count(&mut cluster), 1);
    cluster.down.insert(leader);
    cluster.run_until(|cluster| cluster.leader(SHARD) == Some(sick));
    assert!(cluster.hosts[sick].store.health.marks.of(cluster.now, location(sick).node).is_some());

    cluster.run_until(|cluster| cluster.leader(SHARD) == Some(third));
    assert_eq!(count(&mut cluster), 2);
}

#[test]
fn a_full_disk_hands_over_to_a_marked_node_but_a_marked_node_does_not() {
    let check = || {
        // There is no controller, which would lift the marks.
        let map = FoundingMap::formatted(0, &[0, 1, 2].map(|site| (location(site).node, 1)), 1, 3);
        let mut cluster = ClusterHost::of_stores(map, 3, FormatLevel::NEWEST, |config| config);
        cluster.advance(6 * SECOND);
        let leader = cluster.leader(SHARD).expect("a leader");
        let mark = |site| Mark { node: location(site).node, sickness: Sickness::Flapping, micros_left: 60 * SECOND };
        for host in &mut cluster.hosts {
            host.store.health.marks = Marks::new(cluster.now, (0..3).map(mark).collect());
        }
        let run = |cluster: &mut ClusterHost, is_full: bool| {
            cluster.hosts[leader].store.disk_health.observe(cluster.now, true, is_full);
            cluster.advance(3 * SECOND);
            cluster.leader(SHARD).expect("a leader")
        };
        assert_eq!(run(&mut cluster, false), leader);
        assert_ne!(run(&mut cluster, true), leader);
        assert_eq!(count(&mut cluster), 1);
    };
    check();
    dkc_testkit::mutant::assert_caught("full-disks-wait-for-a-fit-successor", check);
}

/// How long a failover takes that only one node can win, because the third node has missed an entry.
fn failover_micros(is_marked: bool, is_killed: bool) -> u64 {
    let (mut cluster, [leader, winner, third]) = start();
    cluster.lose(move |sent| sent.from == leader && sent.to == third && is_data(sent));
    assert_eq!(count(&mut cluster), 1);
    if is_marked {
        let mark = Mark { node: location(winner).node, sickness: Sickness::Flapping, micros_left: 60 * SECOND };
        cluster.hosts[winner].store.health.marks = Marks::new(cluster.now, vec![mark]);
    }

    if is_killed {
        cluster.kill(location(leader).node);
    } else {
        cluster.down.insert(leader);
    }
    cluster.run_until(|cluster| cluster.leader(SHARD) == Some(winner))
}

#[test]
fn a_mark_does_not_delay_a_failover_that_only_the_marked_node_can_win() {
    for is_marked in [false, true] {
        let [cut_off, killed] = [false, true].map(|is_killed| failover_micros(is_marked, is_killed));
        assert!(cut_off <= 2 * RAFT_ELECTION_MICROS + 40_000 && killed <= 60_000, "{cut_off} and {killed} µs");
    }
}

#[test]
fn a_marked_node_leaves_a_failover_to_a_node_with_the_same_log() {
    for marked in 0..2 {
        let (mut cluster, [leader, followers @ ..]) = start();
        assert_eq!(count(&mut cluster), 1);
        let sick = followers[marked];
        let mark = Mark { node: location(sick).node, sickness: Sickness::Flapping, micros_left: 60 * SECOND };
        cluster.hosts[sick].store.health.marks = Marks::new(cluster.now, vec![mark]);
        cluster.kill(location(leader).node);
        cluster.run_until(|cluster| cluster.leader(SHARD).is_some());
        assert_eq!(cluster.leader(SHARD), Some(followers[1 - marked]));
    }
}

#[test]
fn a_marked_voter_of_five_campaigns_at_once_only_if_a_quorum_needs_it() {
    for (lagging, is_needed) in [(1, false), (2, true)] {
        let (mut cluster, leader) = super::budget::start(5, |config| config);
        let marked = (leader + 1) % 5;
        assert_eq!(count(&mut cluster), 1);
        cluster.lose(move |sent| sent.from == leader && (sent.to + 5 - leader) % 5 > 4 - lagging && is_data(sent));
        send_increment(&mut cluster);
        cluster.settle();

        let mark = Mark { node: location(marked).node, sickness: Sickness::Flapping, micros_left: 60 * SECOND };
        cluster.hosts[marked].store.health.marks = Marks::new(cluster.now, vec![mark]);
        cluster.down.insert(leader);
        cluster.down.extend(is_needed.then_some((leader + 2) % 5));
        let micros = cluster.run_until(|cluster| cluster.leader(SHARD).is_some_and(|new| new != leader));
        assert_eq!(cluster.leader(SHARD) == Some(marked), is_needed);
        assert!(micros <= 2 * RAFT_ELECTION_MICROS + 40_000, "{micros} µs");
    }
}

#[test]
fn outages_are_flapping_unless_stalled_links_explain_them() {
    for has_stalls in [false, true] {
        let (mut cluster, _) = start();
        let controller = cluster.leader(ShardId::META).expect("a leader");
        let [sick, third] = [1, 2].map(|offset| (controller + offset) % 3);
        let peers: &[usize] = if has_stalls { &[controller, third] } else { &[] };
        for _ in 0..3 {
            cluster.hosts[sick].is_cut_off = true;
            cluster.advance(3 * SECOND);
            cluster.heal();
            time_out(&mut cluster, sick, peers);
        }

        cluster.advance(50 * SECOND);
        assert_eq!(warning(&cluster, WarningKind::SickNode).is_none(), has_stalls);
    }
}

#[test]
fn a_shard_warns_while_entries_wait_and_none_commits() {
    let (mut cluster, _) = start();
    let stalled = |cluster: &ClusterHost| warning(cluster, WarningKind::CommitsStalled);
    cluster.advance(6 * SECOND);
    assert_eq!(stalled(&cluster), None, "no entry waits");

    cluster.lose(is_data);
    send_increment(&mut cluster);
    let micros = cluster.run_until(|cluster| stalled(cluster).is_some());
    assert!((5 * SECOND..7 * SECOND).contains(&micros), "{micros}");

    cluster.heal();
    cluster.run_until(|cluster| stalled(cluster).is_none());
    assert_eq!(count(&mut cluster), 2);
}

#[test]
fn a_move_leaves_a_target_with_stalled_links_but_not_one_that_is_only_slow() {
    for is_stalled in [true, false] {
        let addresses = ["a:1", "b:1", "c:1", "d:1", "e:1"].map(String::from);
        let mut cluster = ClusterHost::found(&addresses, 1, WallClock::showing(Micros(0), 1 << 50), |config| config);
        assert_eq!(count(&mut cluster), 1);
        let (voters, spare): (Vec<usize>, Vec<usize>) = (0..5).partition(|site| cluster.group(*site, SHARD).is_some());
        let member = |cluster: &ClusterHost, site: usize| {
            let group = cluster.group(cluster.leader(SHARD)?, SHARD)?;
            group.current_configuration().member_at(location(site)).map(|member| member.incoming)
        };

        // A replica has to move. No data reaches the node that is chosen for it.
        let controller = cluster.leader(ShardId::META).expect("a leader");
        let leader = cluster.leader(SHARD).expect("a leader");
        let leaving = *voters.iter().find(|site| ![controller, leader].contains(site)).expect("there are three");
        let cut_off = spare.clone();
        cluster.lose(move |sent| cut_off.contains(&sent.to) && is_data(sent));
        let change = ClusterChange::Decommission(NodeNumber(leaving as u32 + 1));
        cluster.ask_shard(controller, ShardId::META, PartBody::ChangeCluster(change));
        cluster.run_until(|cluster| spare.iter().any(|site| member(cluster, *site).is_some()));
        let (target, other) =
            if member(&cluster, spare[0]).is_some() { (spare[0], spare[1]) } else { (spare[1], spare[0]) };
        cluster.lose(move |sent| sent.to == target && is_data(sent));

        let sickness = if is_stalled { Sickness::StalledLinks } else { Sickness::SlowDisk };
        let mark = Mark { node: location(target).node, sickness, micros_left: 30 * SECOND };
        let now = cluster.now;
        cluster.hosts.iter_mut().for_each(|host| host.store.health.marks = Marks::new(now, vec![mark]));
        if !is_stalled {
            cluster.advance(3 * SECOND);
            cluster.heal();
        }
        cluster.run_until(|cluster| member(cluster, if is_stalled { other } else { target }) == Some(true));
    }
}

#[test]
fn a_gateway_skips_a_marked_node_until_the_mark_expires() {
    let (mut cluster, [here, _, marked]) = start();
    let mark = Mark { node: location(marked).node, sickness: Sickness::StalledLinks, micros_left: SECOND };
    cluster.hosts[here].store.health.marks = Marks::new(cluster.now, vec![mark]);

    // Each reported death of the probable leader makes the gateway guess another one.
    let guesses_marked_node = |cluster: &mut ClusterHost| {
        (0..3).any(|_| {
            cluster.advance(1_000);
            let now = cluster.now;
            let host = &mut cluster.hosts[here];
            host.begin_turn(now, None);
            host.gateway.tick(now);
            let tried = host.gateway.leader(SHARD);
            host.gateway.peer_down(tried.node);
            host.gateway.leader(SHARD) == location(marked)
        })
    };
    assert!(!guesses_marked_node(&mut cluster));
    cluster.advance(SECOND);
    assert!(guesses_marked_node(&mut cluster));
}
