//! Idle groups, in simulated time: three stores with a replica of each shard, and a network without delay.

use std::sync::Arc;

use crate::cluster::ClusterMap;
use crate::counters::Pool;
use crate::mutant;
use crate::raft::{Envelope, Group, Message};
use crate::sim::host::{MemoryDir, StoreHost, store_config};
use crate::store::command::{begin_part, push_increment};
use crate::store::input::Input;
use crate::store::part::{PartAnswer, PartBody};
use crate::store::peer::PeerMessage;
use crate::store::{Latencies, StoreConfig};
use crate::types::clock::WallClock;
use crate::types::consistency::ReadConsistency;
use crate::types::ids::{FormatLevel, Micros, NodeId, ShardId, StoreId, Term};
use crate::types::keys::PackedKeys;
use crate::types::limits::{RAFT_ELECTION_MICROS, RAFT_HEARTBEAT_MICROS, RAFT_IDLE_AFTER_MICROS};
use crate::types::location::StoreLocation;
use crate::types::update::Update;

const SHARD: ShardId = ShardId(1);
const MILLI: u64 = 1_000;
const SECOND: u64 = 1_000_000;
const STEP_MICROS: u64 = 10 * MILLI;

struct Cluster {
    hosts: Vec<StoreHost>,
    now: Micros,
    /// Pairs of stores between which all messages are lost.
    cuts: Vec<[usize; 2]>,
    /// Heartbeats of the counting shard that were sent, without replies.
    heartbeats: u64,
    /// How many of its next heartbeats that say "idle" are lost.
    idle_heartbeats_to_lose: u32,
    /// Requests for pre-votes of the counting shard.
    pre_votes: u64,
    replies: Vec<PartAnswer>,
}

fn location(position: usize) -> StoreLocation {
    StoreLocation { node: NodeId(position as u64 + 1), store: StoreId(0) }
}

/// Nodes beyond the third one have no replicas, and never run.
fn start(position: usize, (level, all_nodes): (FormatLevel, usize), dir: MemoryDir, now: Micros) -> StoreHost {
    let nodes: Vec<_> = (0..3).map(|position| (location(position).node, 1)).collect();
    let map = Arc::new(ClusterMap::formatted(0, &nodes, 1, 3));
    let stores = (0..all_nodes).map(location).collect();
    let config = StoreConfig { stores, level, adopted_level: level, ..store_config(map, location(position)) };
    let mut host = StoreHost::start(Pool::borrowed(), config, dir, now).expect("the disk is intact");
    host.store.set_wall_clock(WallClock::showing(Micros(0), 1_800_000_000 * SECOND));
    host
}

impl Cluster {
    /// A cluster that has had no work for several seconds.
    fn new(level: FormatLevel, all_nodes: usize) -> Cluster {
        let now = Micros(0);
        let hosts = (0..3).map(|position| start(position, (level, all_nodes), MemoryDir::default(), now)).collect();
        let (cuts, replies) = (Vec::new(), Vec::new());
        let mut cluster =
            Cluster { hosts, now, cuts, heartbeats: 0, idle_heartbeats_to_lose: 0, pre_votes: 0, replies };
        // Leaders move to their preferred stores.
        cluster.pass(6 * SECOND);
        // The first entry waits a second for the cluster's time, which nobody tells these stores.
        cluster.increment();
        cluster.pass(4 * SECOND);
        cluster
    }

    fn idle() -> Cluster {
        let cluster = Cluster::new(FormatLevel::SPLITS, 3);
        assert!((0..3).all(|position| cluster.group(position).is_idle()));
        cluster
    }

    /// With the shortest election timeout, even a leader's wait for its quorum is shorter than an idle interval.
    fn idle_with_short_timeouts() -> Cluster {
        let mut cluster = Cluster::idle();
        for host in &mut cluster.hosts {
            host.store.latencies = Latencies::new(Some(3 * RAFT_HEARTBEAT_MICROS));
        }
        cluster
    }

    fn group(&self, position: usize) -> &Group {
        self.hosts[position].store.group(SHARD).expect("each store has a replica")
    }

    /// The leader with the highest term, and that term.
    fn leader(&self) -> (usize, Term) {
        let leaders = (0..3).filter(|position| self.group(*position).is_leader());
        leaders.map(|position| (position, self.group(position).term())).max_by_key(|(_, term)| *term).expect("a leader")
    }

    fn follower(&self) -> usize {
        (self.leader().0 + 1) % 3
    }

    fn isolate(&mut self, position: usize) {
        self.cuts.extend([[position, (position + 1) % 3], [position, (position + 2) % 3]]);
    }

    fn settle(&mut self) {
        while (0..3).fold(false, |is_busy, position| self.turn(position) | is_busy) {}
    }

    fn turn(&mut self, from: usize) -> bool {
        let turn = self.hosts[from].turn();
        self.replies.extend(turn.output.replies.into_iter().map(|reply| reply.body));
        let messages = std::mem::take(&mut self.hosts[from].said);
        let is_busy = turn.had_work || !messages.is_empty();
        for (to, message) in messages {
            let to = to.node.0 as usize - 1;
            if let PeerMessage::Heartbeats { beats, .. } = &message
                && let Some(beat) = beats.iter().find(|beat| beat.shard == SHARD && !beat.is_reply)
            {
                self.heartbeats += 1;
                if beat.is_idle && self.idle_heartbeats_to_lose > 0 {
                    self.idle_heartbeats_to_lose -= 1;
                    continue;
                }
            }
            if let PeerMessage::Raft(Envelope { shard: SHARD, message: Message::PreVoteRequest { .. }, .. }) = message {
                self.pre_votes += 1;
            }
            if to < 3 && !self.cuts.iter().any(|cut| cut.contains(&from) && cut.contains(&to)) {
                self.hosts[to].step(Input::Peer(location(from), message));
            }
        }
        is_busy
    }

    fn pass(&mut self, micros: u64) {
        for _ in 0..micros / STEP_MICROS {
            self.now = self.now.plus(STEP_MICROS);
            for host in &mut self.hosts {
                host.now = self.now;
                host.step(Input::Tick);
            }
            self.settle();
        }
    }

    /// Lets time pass until a condition holds, for 5 s at most. Returns how long that took.
    fn pass_until(&mut self, holds: impl Fn(&Cluster) -> bool) -> u64 {
        let began = self.now;
        while !holds(self) {
            assert!(self.now < began.plus(5 * SECOND), "it never happens");
            self.pass(STEP_MICROS);
        }
        self.now.0 - began.0
    }

    fn heartbeats_in_a_second(&mut self) -> u64 {
        self.heartbeats = 0;
        self.pass(SECOND);
        self.heartbeats
    }

    fn ask(&mut self, position: usize, body: PartBody) -> Option<PartAnswer> {
        self.replies.clear();
        self.hosts[position].ask_shard(SHARD, body);
        self.settle();
        self.replies.pop()
    }

    fn increment(&mut self) -> Option<PartAnswer> {
        let mut encoded = Vec::new();
        begin_part(&mut encoded, Update::Add, 1, None);
        push_increment(&mut encoded, b"key", 1);
        self.ask(self.leader().0, PartBody::Increment { count: 1, encoded, want_values: false, stamp: None })
    }

    /// Reads a key. Returns the age of the state.
    fn read(&mut self, position: usize, reading: ReadConsistency) -> u64 {
        let mut keys = PackedKeys::default();
        keys.push(b"key");
        match self.ask(position, PartBody::Get { keys, reading }) {
            Some(PartAnswer::Counts { age_micros, .. }) => age_micros,
            other => panic!("{other:?}"),
        }
    }

    /// Cuts the leader off. Returns the time until there is another one.
    fn failover_micros(&mut self) -> u64 {
        let (old, _) = self.leader();
        self.isolate(old);
        self.pass_until(|cluster| (0..3).any(|other| other != old && cluster.group(other).is_leader()))
    }
}

#[test]
fn an_idle_group_sends_a_tenth_of_the_heartbeats_from_its_format_level_on() {
    assert_eq!(Cluster::new(FormatLevel::CALLS, 3).heartbeats_in_a_second(), 40);
    assert_eq!(Cluster::idle().heartbeats_in_a_second(), 4);
}

#[test]
fn the_meta_shard_is_idle_only_if_no_node_needs_the_controller_to_learn_of_leaders() {
    let idle_groups = |all_nodes| {
        let cluster = Cluster::new(FormatLevel::SPLITS, all_nodes);
        [ShardId::META, SHARD].map(|shard| cluster.hosts[0].store.group(shard).is_some_and(Group::is_idle))
    };
    assert_eq!([3, 4].map(idle_groups), [[true, true], [false, true]]);
}

#[test]
fn a_leader_that_is_cut_off_is_replaced_in_time() {
    for delay in [0, 250 * MILLI, 490 * MILLI] {
        let mut cluster = Cluster::idle();
        cluster.pass(delay);
        let (old, _) = cluster.leader();
        assert!(cluster.failover_micros() <= 1_800 * MILLI);
        cluster.pass(SECOND);
        assert!(!cluster.group(old).is_leader(), "it steps down");
    }
    let mut cluster = Cluster::idle();
    cluster.increment();
    assert!(cluster.failover_micros() <= 2 * RAFT_ELECTION_MICROS, "an active group is faster");
}

#[test]
fn a_killed_leader_is_replaced_at_once() {
    let mut cluster = Cluster::idle();
    let (old, _) = cluster.leader();
    for other in (0..3).filter(|other| *other != old) {
        cluster.hosts[other].step(Input::PeerDown(location(old).node));
    }
    assert!(cluster.failover_micros() <= RAFT_HEARTBEAT_MICROS);
}

#[test]
fn a_restarted_follower_changes_no_leader() {
    let mut cluster = Cluster::idle();
    let (before, follower) = (cluster.leader(), cluster.follower());
    // In the second round it reaches the other follower first.
    for cut_micros in [0, 900 * MILLI] {
        cluster.pass(3 * SECOND);
        let dir = std::mem::take(&mut cluster.hosts[follower].dir);
        cluster.hosts[follower] = start(follower, (FormatLevel::SPLITS, 3), dir, cluster.now);
        cluster.cuts.push([follower, before.0]);
        cluster.pass(cut_micros);
        cluster.cuts.clear();
        let waited = cluster.pass_until(|cluster| cluster.group(follower).leader().is_some());
        assert!(waited <= 2 * RAFT_ELECTION_MICROS, "its pre-vote gets it a heartbeat");
        cluster.pass_until(|cluster| cluster.group(follower).caught_up_at(cluster.now).is_some());
        assert_eq!(cluster.leader(), before);
    }
}

#[test]
fn a_request_wakes_a_group_and_changes_no_leader() {
    let mut cluster = Cluster::idle_with_short_timeouts();
    let (before, follower) = (cluster.leader(), cluster.follower());
    for request in 0..3 {
        cluster.pass(5 * SECOND + 140 * MILLI);
        assert!(cluster.group(before.0).is_idle());
        match request {
            0 => assert!(matches!(cluster.increment(), Some(PartAnswer::Incremented { .. }))),
            1 => assert_eq!(cluster.read(follower, ReadConsistency::Linearizable), 0),
            // It has no round trip that would renew the contact.
            _ => assert!(cluster.read(before.0, ReadConsistency::Local) < SECOND),
        }
        assert_eq!(cluster.heartbeats_in_a_second(), 40);
        assert_eq!(cluster.leader(), before);
    }
}

#[test]
fn a_lost_heartbeat_at_the_beginning_of_idleness_starts_no_election() {
    let mut cluster = Cluster::idle_with_short_timeouts();
    cluster.increment();
    (cluster.idle_heartbeats_to_lose, cluster.pre_votes) = (2, 0);
    cluster.pass(2 * RAFT_IDLE_AFTER_MICROS);
    assert_eq!((cluster.idle_heartbeats_to_lose, cluster.pre_votes), (0, 0));
}

#[test]
fn only_a_member_that_replies_and_lags_keeps_a_group_active() {
    let mut cluster = Cluster::idle();
    let (before, follower) = (cluster.leader(), cluster.follower());
    cluster.isolate(follower);
    cluster.increment();
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.heartbeats_in_a_second(), 4);

    cluster.hosts[follower].held = Some(Vec::new());
    cluster.cuts.clear();
    cluster.pass(SECOND);
    assert_eq!(cluster.heartbeats_in_a_second(), 40, "its disk is slow");

    let held = cluster.hosts[follower].held.take().expect("it was set");
    cluster.hosts[follower].perform(held);
    cluster.pass(3 * SECOND);
    assert_eq!((cluster.heartbeats_in_a_second(), cluster.leader()), (4, before));
}

#[test]
fn a_stopping_store_hands_its_idle_groups_over_at_once() {
    let mut cluster = Cluster::idle();
    let (old, _) = cluster.leader();
    cluster.pass(400 * MILLI);
    cluster.hosts[old].step(Input::Drain);
    cluster.settle();
    assert_ne!(cluster.leader().0, old);
}

#[test]
fn a_transfer_ends_when_the_process_of_the_successor_does() {
    let mut cluster = Cluster::idle();
    let ((leader, _), successor) = (cluster.leader(), cluster.follower());
    let (to, now) = (cluster.group(successor).replica(), cluster.now);
    cluster.isolate(successor);
    let store = &mut cluster.hosts[leader].store;
    let position = store.position_of(SHARD).expect("it leads");
    store.replicas[position].group.transfer(now, to).expect("a voter");
    assert!(matches!(cluster.increment(), Some(PartAnswer::Redirect { .. })));
    cluster.hosts[leader].step(Input::PeerDown(location(successor).node));
    assert!(matches!(cluster.increment(), Some(PartAnswer::Incremented { .. })));
}

#[test]
fn idle_replicas_stay_ready_and_steady_local_reads_stay_fresh() {
    let mut cluster = Cluster::idle();
    let follower = cluster.follower();
    for _ in 0..30 {
        cluster.pass(100 * MILLI);
        for status in cluster.hosts.iter().flat_map(|host| host.store.status().shards) {
            assert!(status.in_step && status.word_micros <= SECOND / 2, "{status:?}");
        }
    }
    assert!(cluster.read(follower, ReadConsistency::Local) <= 2 * SECOND);
    for _ in 0..50 {
        cluster.pass(100 * MILLI);
        assert!(cluster.read(follower, ReadConsistency::Local) <= 300 * MILLI);
    }
}

#[test]
fn the_tests_of_idle_groups_catch_their_mutants() {
    let cases: [(&str, fn()); 8] = [
        ("idle-followers-never-campaign", a_leader_that_is_cut_off_is_replaced_in_time),
        ("idle-followers-grant-pre-votes", a_restarted_follower_changes_no_leader),
        ("woken-leader-checks-quorum-at-once", a_request_wakes_a_group_and_changes_no_leader),
        ("heartbeats-slow-down-unannounced", a_lost_heartbeat_at_the_beginning_of_idleness_starts_no_election),
        ("silent-members-keep-groups-active", only_a_member_that_replies_and_lags_keeps_a_group_active),
        ("lagging-members-wake-no-group", only_a_member_that_replies_and_lags_keeps_a_group_active),
        ("idle-followers-taken-for-late", a_stopping_store_hands_its_idle_groups_over_at_once),
        ("local-reads-wake-no-group", idle_replicas_stay_ready_and_steady_local_reads_stay_fresh),
    ];
    for (name, test) in cases {
        mutant::assert_caught(name, test);
    }
}
