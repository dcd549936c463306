//! Tests of replica checks, with three stores that are connected in memory.

use std::sync::Arc;

use super::store::{SHARD, increments};
use crate::host::{ClusterHost, location};
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::command;
use crate::store::input::Input;
use crate::store::output::ReplicaEvent;
use crate::store::part::{PartBody, PartResult};
use crate::store::peer::PeerMessage;
use dkc_cluster::FoundingMap;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_raft::{Envelope, Message};
use dkc_testkit::mutant::assert_caught;
use dkc_types::cluster::{ClusterChange, NodeDescription};
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::{FormatLevel, Micros, NamespaceId, Revision};
use dkc_types::keys::PackedKeys;
use dkc_types::location::StoreLocation;
use dkc_types::namespace::{NamespaceList, PartScope, Periods};
use dkc_types::warning::WarningKind;

const STEP_MICROS: u64 = 10_000;
const PASS_MICROS: u64 = 1_000_000;
const WAIT_MICROS_MAX: u64 = 120_000_000;
const ROUNDS_PER_STEP: usize = 4;
const HEAD_START_MICROS: u64 = 10_000_000;
const KEYS: usize = 24;
const NODES: [usize; 3] = [0, 1, 2];

/// The default namespace, a plain one, and two periods of a third.
const SCOPES: [PartScope; 4] = [
    PartScope::DEFAULT,
    PartScope { namespace: NamespaceId(1), periods: None, period: 0, ..PartScope::DEFAULT },
    PartScope {
        namespace: NamespaceId(2),
        periods: Some(Periods { seconds: 60, kept: 10 }),
        period: 0,
        ..PartScope::DEFAULT
    },
    PartScope {
        namespace: NamespaceId(2),
        periods: Some(Periods { seconds: 60, kept: 10 }),
        period: 1,
        ..PartScope::DEFAULT
    },
];

/// Three replicas with different page sizes, and keys in all [`SCOPES`].
fn start(change: impl Fn(StoreConfig) -> StoreConfig) -> ClusterHost {
    let map = FoundingMap::formatted(9, &NODES.map(|node| (location(node).node, 1)), 1, 3);
    let mut cluster = ClusterHost::of_stores(map, NODES.len(), FormatLevel::NEWEST, |config| {
        change(StoreConfig { scrub_every_micros: PASS_MICROS, page_keys_max: 1 + 2 * config.node.0 as usize, ..config })
    });
    (cluster.step_micros, cluster.wait_micros_max) = (STEP_MICROS, WAIT_MICROS_MAX);
    cluster.scheduler = with_slow_checkpoints;
    // The followers start after the election timeout of the preferred leader has ended.
    let [preferred, followers @ ..] = cluster.preferred_roles();
    cluster.now = Micros(HEAD_START_MICROS);
    followers.into_iter().for_each(|node| cluster.restart(node));
    cluster.run_until(|cluster| cluster.leader(SHARD) == Some(preferred));
    SCOPES.into_iter().for_each(|scope| cluster.count_in(scope));
    cluster.events.clear();
    cluster
}

/// A step with one slice of background work, so that a checkpoint spans many entries.
fn with_slow_checkpoints(cluster: &mut ClusterHost) {
    for round in 0..ROUNDS_PER_STEP {
        cluster.has_background_work = round == 0;
        for node in NODES {
            // One slice in each step would be slower than the leader replaces its checkpoints.
            while !cluster.down.contains(&node) && cluster.hosts[node].store.checkpoints.transfers.is_decoding() {
                cluster.input(node, Input::Idle);
            }
            cluster.turn(node);
        }
    }
}

impl ClusterHost {
    fn run_passes(&mut self, passes: usize) {
        let last = self.passes() + passes;
        self.run_until(|cluster| cluster.passes() >= last);
    }

    fn passes(&self) -> usize {
        self.events.iter().filter(|(_, event)| matches!(event, ReplicaEvent::CheckPassEnded { .. })).count()
    }

    fn has_installed_snapshot(&self) -> bool {
        self.events.iter().any(|(_, event)| matches!(event, ReplicaEvent::CaughtUpByCheckpoint { shard: SHARD, .. }))
    }

    fn mismatches(&self) -> Vec<StoreLocation> {
        let diverged = |(_, event): &(usize, ReplicaEvent)| {
            if let ReplicaEvent::Mismatch { diverged, .. } = event { Some(*diverged) } else { None }
        };
        self.events.iter().filter_map(diverged).collect()
    }

    fn warned(&self) -> Vec<usize> {
        let warns = |node: &usize| {
            self.hosts[*node].store.warnings().iter().any(|one| one.kind == WarningKind::ReplicaMismatch)
        };
        NODES.into_iter().filter(warns).collect()
    }

    fn has_sent_snapshot(&self, node: usize) -> bool {
        let mut messages = self.sent.iter().filter(|sent| sent.from == node).map(|sent| &sent.message);
        messages
            .any(|sent| matches!(sent, PeerMessage::Raft(Envelope { shard: SHARD, message: Message::Chunk(_), .. })))
    }

    fn preferred_leader(&self) -> usize {
        self.map.founding().locations_of(SHARD)[0].node.0 as usize - 1
    }

    /// The preferred leader, and the two others.
    fn preferred_roles(&self) -> [usize; 3] {
        NODES.map(|offset| (self.preferred_leader() + offset) % 3)
    }

    fn reply_to(&mut self, node: usize, body: PartBody) -> PartResult {
        self.ask_shard(node, SHARD, body);
        self.next_reply()
    }

    /// Adds 1 to each key of a table.
    fn count_in(&mut self, scope: PartScope) {
        let keys: Vec<String> = (0..KEYS).map(|key| key.to_string()).collect();
        let mut body = increments(&keys.iter().map(|key| (key.as_str(), 1)).collect::<Vec<_>>(), None);
        if let PartBody::Increment { encoded, .. } = &mut body {
            let rest = std::mem::take(encoded);
            command::push_scope(encoded, scope);
            encoded.extend(rest);
        }
        let reply = self.reply_to(self.leader(SHARD).expect("there is a leader"), body);
        assert!(matches!(reply, PartResult::Incremented { .. }), "{reply:?}");
    }

    fn is_read(&mut self, node: usize, reading: ReadConsistency) -> bool {
        let mut keys = PackedKeys::default();
        keys.push(b"0");
        matches!(self.reply_to(node, PartBody::get(keys, reading)), PartResult::Counts { .. })
    }

    /// Forges a replica, and runs until it is quarantined and another one leads.
    fn quarantine(&mut self, node: usize) {
        self.hosts[node].store.forge(SHARD, 0);
        self.run_until(|cluster| {
            let is_named = cluster.hosts[node].store.is_quarantined(SHARD) && cluster.warned() == [node];
            is_named && cluster.leader(SHARD).is_some_and(|leader| leader != node)
        });
    }

    /// Forges the leader while the third replica is down, and runs until both others are suspects.
    fn tie(&mut self) -> [usize; 3] {
        let roles @ [leader, _, absent] = self.preferred_roles();
        self.down.insert(absent);
        self.hosts[leader].store.forge(SHARD, 0);
        self.run_until(|cluster| cluster.warned().len() == 2);
        roles
    }

    /// Tells all stores that this node is being removed.
    fn decommission(&mut self, node: usize) {
        let describe = |node| NodeDescription { node: location(node).node, stores: 1, ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.apply(&ClusterCommand::Found(NODES.map(describe).into(), 1)).expect("the first nodes");
        let (number, _) = state.find(location(node).node).expect("a founder");
        state.apply(&ClusterCommand::Change(ClusterChange::Decommission(number))).expect("two nodes remain");
        let state = Arc::new(state);
        self.hosts.iter_mut().for_each(|host| host.store.cluster.state = Arc::clone(&state));
    }
}

/// Checkpoints after every few entries, and no entries in memory for followers that lag. A snapshot must fit the pages of its
/// receiver.
fn with_snapshots(config: StoreConfig) -> StoreConfig {
    StoreConfig { checkpoints: CheckpointConfig::new(256, u64::MAX), cache_bytes_max: 1, page_keys_max: 4, ..config }
}

#[test]
fn a_forged_leader_or_follower_is_named_within_two_passes_in_every_table() {
    for choice in 0..12 {
        let mut cluster = start(|config| config);
        let forged = cluster.preferred_roles()[choice as usize / 4 % 2];
        cluster.advance(choice * 70_000);
        cluster.hosts[forged].store.forge(SHARD, choice);
        cluster.run_passes(2);
        cluster.advance(5 * STEP_MICROS);
        assert_eq!((cluster.mismatches(), cluster.warned()), (vec![location(forged)], vec![forged]), "{choice}");
    }
}

#[test]
fn a_quarantined_replica_serves_nothing_and_still_votes() {
    let test = || {
        let mut cluster = start(|config| config);
        let [forged, ..] = cluster.preferred_roles();
        cluster.quarantine(forged);
        for reading in [ReadConsistency::Local, ReadConsistency::Linearizable] {
            assert_eq!(NODES.map(|node| cluster.is_read(node, reading)), NODES.map(|node| node != forged));
        }
        // It is the preferred leader, and gets the leadership neither by a transfer nor by an election.
        cluster.events.clear();
        cluster.advance(7_000_000);
        cluster.down.extend(cluster.leader(SHARD));
        cluster.run_until(|cluster| cluster.leader(SHARD).is_some());
        let elections =
            cluster.events.iter().filter(|(_, event)| matches!(event, ReplicaEvent::Leads { shard: SHARD, .. }));
        assert!(elections.count() == 1 && cluster.leader(SHARD) != Some(forged));
        cluster.count_in(PartScope::DEFAULT);
    };
    test();
    assert_caught("quarantined-replicas-are-read", test);
}

#[test]
fn a_quarantine_outlasts_a_restart() {
    fn outlasts(change: fn(StoreConfig) -> StoreConfig, micros: u64) {
        let mut cluster = start(change);
        let [_, forged, _] = cluster.preferred_roles();
        cluster.quarantine(forged);
        cluster.advance(micros);
        cluster.restart(forged);
        assert_eq!(cluster.warned(), [forged]);
        assert!(cluster.hosts[forged].store.is_quarantined(SHARD) && !cluster.is_read(forged, ReadConsistency::Local));
    }
    let (in_the_log, in_a_checkpoint) = (|| outlasts(|config| config, 0), || outlasts(with_snapshots, 2 * PASS_MICROS));
    in_the_log();
    assert_caught("verdicts-wait-for-commit", in_the_log);
    in_a_checkpoint();
    assert_caught("divergence-not-in-checkpoints", in_a_checkpoint);
}

/// The third replica lags while the leader fails. So only the quarantined one can be elected.
fn lose_the_leader_while_one_lags(cluster: &mut ClusterHost) -> [usize; 3] {
    let [leader, forged, lagging] = cluster.preferred_roles();
    cluster.quarantine(forged);
    cluster.down = [lagging].into();
    (0..8).for_each(|_| cluster.count_in(PartScope::DEFAULT));
    cluster.advance(PASS_MICROS);
    cluster.down = [leader].into();
    cluster.run_until(|cluster| cluster.hosts[forged].store.group(SHARD).is_some_and(|group| group.is_leader()));
    [leader, forged, lagging]
}

#[test]
fn a_quarantined_replica_with_the_longest_log_hands_it_over() {
    let mut cluster = start(|config| config);
    let [_, forged, lagging] = lose_the_leader_while_one_lags(&mut cluster);
    assert!(matches!(cluster.reply_to(forged, increments(&[("0", 1)], None)), PartResult::Redirect { .. }));
    cluster.run_until(|cluster| cluster.leader(SHARD) == Some(lagging));
    cluster.count_in(PartScope::DEFAULT);
}

#[test]
fn a_quarantined_replica_sends_no_snapshot() {
    let test = || {
        let mut cluster = start(with_snapshots);
        let [_, forged, _] = lose_the_leader_while_one_lags(&mut cluster);
        cluster.advance(2_000_000);
        cluster.down.clear();
        cluster.run_until(ClusterHost::has_installed_snapshot);
        cluster.run_passes(2);
        assert!(!cluster.has_sent_snapshot(forged));
        assert_eq!(cluster.warned(), [forged]);
    };
    test();
    assert_caught("quarantined-replicas-send-snapshots", test);
}

#[test]
fn a_replica_that_applies_many_entries_at_once_raises_no_alarm() {
    let test = || {
        let mut cluster = start(|config| config);
        let [_, lagging, _] = cluster.preferred_roles();
        cluster.run_passes(1);
        cluster.down.insert(lagging);
        // Checks and increments take turns in the log.
        for scope in SCOPES.into_iter().cycle().take(48) {
            cluster.count_in(scope);
            cluster.advance(5 * STEP_MICROS);
        }
        cluster.down.clear();
        cluster.run_passes(2);
        assert_eq!(cluster.mismatches(), []);
    };
    test();
    assert_caught("sums-include-later-entries", test);
}

#[test]
fn a_replica_that_replays_the_log_over_a_snapshot_raises_no_alarm() {
    let test = || {
        let mut cluster = start(|config| StoreConfig { cache_bytes_max: 4 << 10, ..with_snapshots(config) });
        let [_, lagging, _] = cluster.preferred_roles();
        // A checkpoint takes many steps, and so spans increments and checks.
        for round in 0..300 {
            cluster.down = (round % 100 < 30).then_some(lagging).into_iter().collect();
            cluster.count_in(SCOPES[round % SCOPES.len()]);
        }
        cluster.run_until(ClusterHost::has_installed_snapshot);
        cluster.run_passes(1);
        assert_eq!(cluster.mismatches(), []);
    };
    test();
    assert_caught("unfinished-states-are-summed", test);
}

#[test]
fn a_table_that_only_the_leader_lacks_is_noticed() {
    let test = || {
        let mut cluster = start(|config| config);
        let [leader, ..] = cluster.preferred_roles();
        let replica = cluster.hosts[leader].store.replicas.last_mut().expect("it has the shard");
        replica.machine.counting_mut().expect("it counts").tables.learn(only_namespace_two(), None);
        cluster.run_passes(2);
        assert_eq!(cluster.mismatches(), [location(leader)]);
    };
    test();
    assert_caught("missing-tables-not-noticed", test);
}

fn only_namespace_two() -> NamespaceList {
    NamespaceList {
        revision: Revision(1),
        last: NamespaceId(2),
        existing: vec![(NamespaceId(2), Revision(0))],
        settings: None,
    }
}

#[test]
fn a_pass_takes_its_time_and_goes_on_when_its_table_ends_or_all_nodes_restart() {
    let mut cluster = start(with_snapshots);
    cluster.run_passes(1);
    cluster.advance(PASS_MICROS * 3 / 8);
    assert_eq!(cluster.passes(), 1, "it is in the second of four tables");
    let [leader, ..] = cluster.preferred_roles();
    assert_eq!(
        cluster.reply_to(leader, PartBody::LearnNamespaces(only_namespace_two())),
        PartResult::NamespacesLearned
    );
    // No life is as long as a pass.
    for _ in 0..8 {
        NODES.into_iter().for_each(|node| cluster.restart(node));
        cluster.run_until(|cluster| cluster.leader(SHARD).is_some());
        cluster.advance(PASS_MICROS * 3 / 4);
    }
    assert!(cluster.passes() > 2);
    assert_eq!(cluster.mismatches(), []);
}

#[test]
fn two_replicas_that_differ_serve_nothing_until_the_third_decides() {
    let mut cluster = start(|config| config);
    let [forged, healthy, absent] = cluster.tie();
    cluster.advance(3 * PASS_MICROS);
    for reading in [ReadConsistency::Local, ReadConsistency::Linearizable] {
        assert!(!cluster.is_read(forged, reading) && !cluster.is_read(healthy, reading));
    }
    assert!(matches!(cluster.reply_to(forged, increments(&[("0", 1)], None)), PartResult::Redirect { .. }));
    assert_eq!(cluster.mismatches(), []);

    cluster.down.remove(&absent);
    cluster.run_until(|cluster| cluster.warned() == [forged] && cluster.leader(SHARD).is_some_and(|one| one != forged));
    assert_eq!(cluster.mismatches(), [location(forged)]);
    assert!(cluster.is_read(healthy, ReadConsistency::Local));
    cluster.count_in(PartScope::DEFAULT);
}

#[test]
fn a_restart_that_repairs_the_corrupt_replica_ends_a_tie() {
    let mut cluster = start(|config| config);
    let [forged, ..] = cluster.tie();
    cluster.restart(forged);
    assert!(!cluster.is_read(forged, ReadConsistency::Local), "nothing is proven yet");
    cluster.run_until(|cluster| cluster.warned().is_empty());
    assert_eq!(cluster.mismatches(), []);
    cluster.count_in(PartScope::DEFAULT);
}

#[test]
fn a_suspect_that_is_down_does_not_block_a_majority_that_agrees() {
    let mut cluster = start(|config| config);
    let [leader, forged, absent] = cluster.preferred_roles();
    cluster.down = [absent].into();
    cluster.hosts[forged].store.forge(SHARD, 0);
    cluster.run_until(|cluster| cluster.warned().len() == 2);
    cluster.down = [forged].into();
    cluster.run_until(|cluster| cluster.warned() == [forged] && cluster.leader(SHARD) == Some(leader));
    cluster.count_in(PartScope::DEFAULT);

    cluster.down.clear();
    cluster.run_until(|cluster| cluster.hosts[forged].store.is_quarantined(SHARD));
    assert_eq!(cluster.mismatches(), [location(forged)]);
}

#[test]
fn no_suspect_sends_a_snapshot_until_the_operator_has_chosen() {
    let test = || {
        let mut cluster = start(with_snapshots);
        let [forged, healthy, _] = cluster.tie();
        // The checkpoints get the forgery and the dispute, and the log loses what the third replica lacks.
        cluster.advance(20 * PASS_MICROS);
        [forged, healthy].into_iter().for_each(|node| cluster.restart(node));
        cluster.down.clear();
        cluster.advance(5 * PASS_MICROS);
        assert!(!cluster.has_installed_snapshot() && cluster.warned().len() == 2);

        cluster.decommission(forged);
        cluster.down.insert(forged);
        cluster.run_until(|cluster| cluster.has_installed_snapshot() && cluster.leader(SHARD) == Some(healthy));
        assert_eq!(cluster.warned(), [forged]);
        assert!(!cluster.has_sent_snapshot(forged));
        cluster.count_in(PartScope::DEFAULT);
    };
    test();
    assert_caught("suspects-send-snapshots", test);
}

#[test]
fn a_dispute_outlasts_the_entries_that_began_it() {
    let test = || {
        let mut cluster = start(with_snapshots);
        let [_, healthy, _] = cluster.tie();
        cluster.advance(20 * PASS_MICROS);
        cluster.restart(healthy);
        assert!(!cluster.is_read(healthy, ReadConsistency::Local));
    };
    test();
    assert_caught("disputes-not-in-checkpoints", test);
}

#[test]
fn there_are_no_checks_when_they_are_off() {
    fn stays_idle(change: fn(StoreConfig) -> StoreConfig) {
        let mut cluster = start(change);
        let last = |cluster: &ClusterHost| {
            cluster.hosts[cluster.preferred_leader()].store.group(SHARD).map(|group| group.last())
        };
        let before = last(&cluster);
        cluster.advance(PASS_MICROS);
        assert_eq!(last(&cluster), before);
    }
    stays_idle(|config| StoreConfig { scrub_every_micros: 0, ..config });
}
