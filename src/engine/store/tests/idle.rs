//! Idle groups, in simulated time: three stores with a replica of each shard, and a network without delay.

use crate::host::{ClusterHost, SentMessage, location};
use crate::store::command::{begin_part, push_increment};
use crate::store::input::Input;
use crate::store::part::{PartBody, PartResult};
use crate::store::peer::PeerMessage;
use crate::store::{Latencies, StoreConfig};
use dkc_cluster::FoundingMap;
use dkc_raft::{Envelope, Group, Message};
use dkc_testkit::mutant;
use dkc_types::clock::WallClock;
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::{FormatLevel, Micros, ShardId, Term};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{RAFT_ELECTION_MICROS, RAFT_HEARTBEAT_MICROS, RAFT_IDLE_AFTER_MICROS};
use dkc_types::update::Update;

const SHARD: ShardId = ShardId(1);
const MILLI: u64 = 1_000;
const SECOND: u64 = 1_000_000;
const STEP_MICROS: u64 = 10 * MILLI;

/// For a heartbeat of the counting shard's leader: whether it says that the group is idle.
fn heartbeat(sent: &SentMessage) -> Option<bool> {
    let PeerMessage::Heartbeats { beats, .. } = &sent.message else { return None };
    beats.iter().find(|beat| beat.shard == SHARD && !beat.is_reply).map(|beat| beat.is_idle)
}

fn is_pre_vote(sent: &SentMessage) -> bool {
    matches!(sent.message, PeerMessage::Raft(Envelope { shard: SHARD, message: Message::PreVoteRequest { .. }, .. }))
}

impl ClusterHost {
    /// A cluster that has had no work for several seconds. Nodes beyond the third have no replicas, and never run.
    fn at_rest(all_nodes: usize) -> ClusterHost {
        let map = FoundingMap::formatted(0, &[0, 1, 2].map(|position| (location(position).node, 1)), 1, 3);
        let tune = |config| StoreConfig { stores: (0..all_nodes).map(location).collect(), ..config };
        let mut cluster = ClusterHost::of_stores(map, 3, FormatLevel::OLDEST, tune);
        (cluster.step_micros, cluster.wait_micros_max) = (STEP_MICROS, 5 * SECOND);
        cluster.wall_clock = Some(WallClock::showing(Micros(0), 1_800_000_000 * SECOND));
        // Leaders move to their preferred stores.
        cluster.advance(6 * SECOND);
        // The first entry waits a second for the cluster's time, which nobody tells these stores.
        cluster.increment();
        cluster.advance(4 * SECOND);
        cluster
    }

    fn idle() -> ClusterHost {
        let cluster = ClusterHost::at_rest(3);
        assert!((0..3).all(|position| cluster.member(position).is_idle()));
        cluster
    }

    /// With the shortest election timeout, even a leader's wait for its quorum is shorter than an idle interval.
    fn idle_with_short_timeouts() -> ClusterHost {
        let mut cluster = ClusterHost::idle();
        for host in &mut cluster.hosts {
            host.store.latencies = Latencies::new(Some(3 * RAFT_HEARTBEAT_MICROS));
        }
        cluster
    }

    fn member(&self, position: usize) -> &Group {
        self.hosts[position].store.group(SHARD).expect("each store has a replica")
    }

    /// The leader with the highest term, and that term.
    fn leadership(&self) -> (usize, Term) {
        let leaders = (0..3).filter(|position| self.member(*position).is_leader());
        leaders
            .map(|position| (position, self.member(position).term()))
            .max_by_key(|(_, term)| *term)
            .expect("a leader")
    }

    fn follower(&self) -> usize {
        (self.leadership().0 + 1) % 3
    }

    fn isolate(&mut self, position: usize) {
        self.hosts[position].is_cut_off = true;
    }

    fn heartbeats_in_a_second(&mut self) -> usize {
        self.sent.clear();
        self.advance(SECOND);
        self.sent.iter().filter_map(heartbeat).count()
    }

    fn ask(&mut self, position: usize, body: PartBody) -> Option<PartResult> {
        self.replies.clear();
        self.ask_shard(position, SHARD, body);
        self.settle();
        self.replies.pop().map(|reply| reply.body)
    }

    fn increment(&mut self) -> Option<PartResult> {
        let mut encoded = Vec::new();
        begin_part(&mut encoded, Update::Add, 1, None);
        push_increment(&mut encoded, b"key", 1);
        self.ask(self.leadership().0, PartBody::Increment { count: 1, encoded, want_values: false, stamp: None })
    }

    /// Reads a key. Returns the age of the state.
    fn read(&mut self, position: usize, reading: ReadConsistency) -> u64 {
        let mut keys = PackedKeys::default();
        keys.push(b"key");
        match self.ask(position, PartBody::get(keys, reading)) {
            Some(PartResult::Counts { age_micros, .. }) => age_micros,
            other => panic!("{other:?}"),
        }
    }

    /// Transfers the leadership up to the point where both other replicas have voted. Returns the successor.
    fn transfer_until_voted(&mut self) -> usize {
        let ((leader, _), successor) = (self.leadership(), self.follower());
        let (to, now) = (self.member(successor).replica(), self.now);
        self.lose(move |sent| {
            let is_vote =
                matches!(sent.message, PeerMessage::Raft(Envelope { message: Message::VoteReply { .. }, .. }));
            is_vote && sent.to == successor
        });
        let store = &mut self.hosts[leader].store;
        let position = store.position_of(SHARD).expect("it leads");
        store.replicas[position].group.transfer(now, to).expect("a voter");
        self.run_until(|cluster| (0..3).all(|position| cluster.member(position).leader().is_none()));
        successor
    }

    /// Cuts the leader off. Returns the time until there is another one.
    fn failover_micros(&mut self) -> u64 {
        let (old, _) = self.leadership();
        self.isolate(old);
        self.settle();
        self.run_until(|cluster| (0..3).any(|other| other != old && cluster.member(other).is_leader()))
    }
}

#[test]
fn an_idle_group_sends_a_tenth_of_the_heartbeats() {
    let check = || assert_eq!(ClusterHost::idle().heartbeats_in_a_second(), 4);
    check();
    dkc_testkit::mutant::assert_caught("groups-never-idle", check);
}

#[test]
fn the_meta_shard_is_idle_only_if_no_node_needs_the_controller_to_learn_of_leaders() {
    let idle_groups = |all_nodes| {
        let cluster = ClusterHost::at_rest(all_nodes);
        [ShardId::META, SHARD].map(|shard| cluster.hosts[0].store.group(shard).is_some_and(Group::is_idle))
    };
    assert_eq!([3, 4].map(idle_groups), [[true, true], [false, true]]);
}

#[test]
fn a_leader_that_is_cut_off_is_replaced_in_time() {
    for delay in [0, 250 * MILLI, 490 * MILLI] {
        let mut cluster = ClusterHost::idle();
        cluster.advance(delay);
        let (old, _) = cluster.leadership();
        assert!(cluster.failover_micros() <= 1_800 * MILLI);
        cluster.advance(SECOND);
        assert!(!cluster.member(old).is_leader(), "it steps down");
    }
    let mut cluster = ClusterHost::idle();
    cluster.increment();
    assert!(cluster.failover_micros() <= 2 * RAFT_ELECTION_MICROS, "an active group is faster");
}

#[test]
fn a_killed_leader_is_replaced_at_once() {
    let mut cluster = ClusterHost::idle();
    let (old, _) = cluster.leadership();
    for other in (0..3).filter(|other| *other != old) {
        cluster.input(other, Input::PeerDown(location(old).node));
    }
    assert!(cluster.failover_micros() <= RAFT_HEARTBEAT_MICROS);
}

#[test]
fn a_restarted_follower_changes_no_leader() {
    let mut cluster = ClusterHost::idle();
    let (before, follower) = (cluster.leadership(), cluster.follower());
    // In the second round it reaches the other follower first.
    for cut_micros in [0, 900 * MILLI] {
        cluster.advance(3 * SECOND);
        cluster.restart(follower);
        let cut = [follower, before.0];
        cluster.lose(move |sent| cut.contains(&sent.from) && cut.contains(&sent.to));
        cluster.advance(cut_micros);
        cluster.heal();
        let waited = cluster.run_until(|cluster| cluster.member(follower).leader().is_some());
        assert!(waited <= 2 * RAFT_ELECTION_MICROS, "its pre-vote gets it a heartbeat");
        cluster.run_until(|cluster| cluster.member(follower).caught_up_at(cluster.now).is_some());
        assert_eq!(cluster.leadership(), before);
    }
}

#[test]
fn after_a_step_of_the_clock_the_age_of_a_local_read_is_unknown_until_a_round_trip() {
    let check = || {
        for is_leader in [false, true] {
            let mut cluster = ClusterHost::at_rest(3);
            let site = if is_leader { cluster.leadership().0 } else { cluster.follower() };
            let step = |cluster: &mut ClusterHost, micros| {
                cluster.hosts[site].own_clock = Some(WallClock::showing(Micros(0), 1_800_000_000 * SECOND + micros));
                cluster.read(site, ReadConsistency::Local)
            };
            assert!(step(&mut cluster, 50 * MILLI) < 3 * SECOND, "NTP may slew the clock");
            assert_eq!(step(&mut cluster, 3_600 * SECOND), u64::MAX);
            cluster.advance(SECOND);
            assert!(cluster.read(site, ReadConsistency::Local) < SECOND);
        }
    };
    check();
    mutant::assert_caught("ages-outlast-a-clock-step", check);
}

#[test]
fn a_request_wakes_a_group_and_changes_no_leader() {
    let mut cluster = ClusterHost::idle_with_short_timeouts();
    let (before, follower) = (cluster.leadership(), cluster.follower());
    for request in 0..3 {
        cluster.advance(5 * SECOND + 140 * MILLI);
        assert!(cluster.member(before.0).is_idle());
        match request {
            0 => assert!(matches!(cluster.increment(), Some(PartResult::Incremented { .. }))),
            1 => assert_eq!(cluster.read(follower, ReadConsistency::Linearizable), 0),
            // It has no round trip that would renew the contact.
            _ => assert!(cluster.read(before.0, ReadConsistency::Local) < SECOND),
        }
        assert_eq!(cluster.heartbeats_in_a_second(), 40);
        assert_eq!(cluster.leadership(), before);
    }
}

#[test]
fn a_lone_read_at_a_follower_takes_two_messages() {
    let mut cluster = ClusterHost::idle();
    let (leader, _) = cluster.leadership();
    let follower = cluster.follower();
    let mut keys = PackedKeys::default();
    keys.push(b"a");
    cluster.sent.clear();
    cluster.replies.clear();
    cluster.ask_shard(follower, SHARD, PartBody::get(keys, ReadConsistency::Linearizable));
    cluster.settle();

    assert!(matches!(cluster.replies[0].body, PartResult::Counts { .. }));
    let routes: Vec<_> = cluster.sent.iter().map(|sent| (sent.from, sent.to)).collect();
    assert_eq!(routes, [(follower, leader), (leader, follower)]);
    assert!(!cluster.member(leader).is_idle(), "the read wakes the group");
}

#[test]
fn a_lost_heartbeat_at_the_beginning_of_idleness_starts_no_election() {
    let mut cluster = ClusterHost::idle_with_short_timeouts();
    cluster.increment();
    let mut losses = 0..2;
    cluster.lose(move |sent| heartbeat(sent) == Some(true) && losses.next().is_some());
    cluster.sent.clear();
    cluster.advance(2 * RAFT_IDLE_AFTER_MICROS);
    assert_eq!(cluster.sent.iter().filter(|sent| sent.is_lost).count(), 2);
    assert!(!cluster.sent.iter().any(is_pre_vote));
}

#[test]
fn only_a_member_that_replies_and_lags_keeps_a_group_active() {
    let mut cluster = ClusterHost::idle();
    let (before, follower) = (cluster.leadership(), cluster.follower());
    cluster.isolate(follower);
    cluster.increment();
    cluster.advance(3 * SECOND);
    assert_eq!(cluster.heartbeats_in_a_second(), 4);

    cluster.hosts[follower].is_log_stalled = true;
    cluster.heal();
    cluster.advance(SECOND);
    assert_eq!(cluster.heartbeats_in_a_second(), 40, "its disk is slow");

    cluster.hosts[follower].is_log_stalled = false;
    cluster.advance(3 * SECOND);
    assert_eq!((cluster.heartbeats_in_a_second(), cluster.leadership()), (4, before));
}

#[test]
fn a_stopping_store_hands_its_idle_groups_over_at_once() {
    let mut cluster = ClusterHost::idle();
    let (old, _) = cluster.leadership();
    cluster.advance(400 * MILLI);
    cluster.input(old, Input::Drain { until: Micros(u64::MAX) });
    cluster.settle();
    assert_ne!(cluster.leadership().0, old);
}

#[test]
fn a_transfer_ends_when_the_process_of_the_successor_does() {
    let mut cluster = ClusterHost::idle();
    let ((leader, _), successor) = (cluster.leadership(), cluster.follower());
    let (to, now) = (cluster.member(successor).replica(), cluster.now);
    cluster.isolate(successor);
    let store = &mut cluster.hosts[leader].store;
    let position = store.position_of(SHARD).expect("it leads");
    store.replicas[position].group.transfer(now, to).expect("a voter");
    assert!(matches!(cluster.increment(), Some(PartResult::Redirect { .. })));
    cluster.input(leader, Input::PeerDown(location(successor).node));
    assert!(matches!(cluster.increment(), Some(PartResult::Incremented { .. })));
}

#[test]
fn a_successor_that_is_killed_during_its_election_is_replaced_at_once() {
    let mut cluster = ClusterHost::idle();
    cluster.increment();
    let successor = cluster.transfer_until_voted();
    cluster.kill(location(successor).node);
    assert_eq!(cluster.member((successor + 1) % 3).expected_leader(), None, "a repeated report restarts no timer");
    let micros = cluster.run_until(|cluster| (0..3).any(|position| cluster.member(position).is_leader()));
    assert!(micros <= RAFT_HEARTBEAT_MICROS, "{micros}");
}

#[test]
fn a_killed_voter_does_not_disturb_the_election_of_a_successor() {
    let mut cluster = ClusterHost::idle();
    cluster.increment();
    let (old, _) = cluster.leadership();
    cluster.transfer_until_voted();
    cluster.sent.clear();
    cluster.kill(location(old).node);
    cluster.advance(RAFT_ELECTION_MICROS / 2);
    assert!(!cluster.sent.iter().any(is_pre_vote));
}

#[test]
fn idle_replicas_stay_ready_and_steady_local_reads_stay_fresh() {
    let mut cluster = ClusterHost::idle();
    let follower = cluster.follower();
    for _ in 0..30 {
        cluster.advance(100 * MILLI);
        for status in cluster.hosts.iter().flat_map(|host| host.store.status().shards) {
            assert!(status.in_step && status.word_micros <= SECOND / 2, "{status:?}");
        }
    }
    assert!(cluster.read(follower, ReadConsistency::Local) <= 2 * SECOND);
    for _ in 0..50 {
        cluster.advance(100 * MILLI);
        assert!(cluster.read(follower, ReadConsistency::Local) <= 300 * MILLI);
    }
}

#[test]
fn the_tests_of_idle_groups_catch_their_mutants() {
    let cases: [(&str, fn()); 9] = [
        ("idle-followers-never-campaign", a_leader_that_is_cut_off_is_replaced_in_time),
        ("idle-followers-grant-pre-votes", a_restarted_follower_changes_no_leader),
        ("woken-leader-checks-quorum-at-once", a_request_wakes_a_group_and_changes_no_leader),
        ("heartbeats-slow-down-unannounced", a_lost_heartbeat_at_the_beginning_of_idleness_starts_no_election),
        ("silent-members-keep-groups-active", only_a_member_that_replies_and_lags_keeps_a_group_active),
        ("lagging-members-wake-no-group", only_a_member_that_replies_and_lags_keeps_a_group_active),
        ("idle-followers-taken-for-late", a_stopping_store_hands_its_idle_groups_over_at_once),
        ("dead-candidates-awaited", a_successor_that_is_killed_during_its_election_is_replaced_at_once),
        ("local-reads-wake-no-group", idle_replicas_stay_ready_and_steady_local_reads_stay_fresh),
    ];
    for (name, test) in cases {
        mutant::assert_caught(name, test);
    }
}
