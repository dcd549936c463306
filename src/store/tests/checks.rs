//! Tests of replica checks, with three stores that are connected in memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::store::{SHARD, increments};
use crate::cluster::ClusterMap;
use crate::counters::Pool;
use crate::mutant::assert_caught;
use crate::raft::Message;
use crate::sim::host::{MemoryDir, StoreHost, Turn, store_config};
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::command;
use crate::store::input::Input;
use crate::store::output::ReplicaEvent;
use crate::store::part::{PartAnswer, PartBody};
use crate::store::peer::PeerMessage;
use crate::types::consistency::ReadConsistency;
use crate::types::ids::{FormatLevel, Micros, NamespaceId, NodeId, Revision, StoreId};
use crate::types::keys::PackedKeys;
use crate::types::location::StoreLocation;
use crate::types::namespace::{NamespaceList, PartScope, Periods};
use crate::types::warning::WarningKind;

const STEP_MICROS: u64 = 10_000;
const PASS_MICROS: u64 = 1_000_000;
/// Two minutes.
const STEPS_MAX: usize = 12_000;
const HEAD_START_MICROS: u64 = 10_000_000;
const KEYS: usize = 24;
const NODES: [usize; 3] = [0, 1, 2];

/// The default namespace, a plain one, and two periods of a third.
const SCOPES: [PartScope; 4] = [
    PartScope::DEFAULT,
    PartScope { namespace: NamespaceId(1), periods: None, period: 0 },
    PartScope { namespace: NamespaceId(2), periods: Some(Periods { seconds: 60, kept: 10 }), period: 0 },
    PartScope { namespace: NamespaceId(2), periods: Some(Periods { seconds: 60, kept: 10 }), period: 1 },
];

fn location(node: usize) -> StoreLocation {
    StoreLocation { node: NodeId(node as u64 + 1), store: StoreId(0) }
}

struct Cluster {
    hosts: Vec<StoreHost>,
    /// Nodes that neither run nor get messages.
    down: BTreeSet<usize>,
    events: Vec<ReplicaEvent>,
    replies: Vec<PartAnswer>,
    /// The nodes that have sent snapshots.
    snapshot_senders: BTreeSet<usize>,
}

impl Cluster {
    /// Three replicas with different page sizes, and keys in all [`SCOPES`].
    fn new(change: impl Fn(StoreConfig) -> StoreConfig) -> Cluster {
        let map = Arc::new(ClusterMap::formatted(9, &NODES.map(|node| (location(node).node, 1)), 1, 3));
        let start = |node| {
            let config = StoreConfig {
                level: FormatLevel::CALLS,
                scrub_every_micros: PASS_MICROS,
                page_keys_max: 3 + 2 * node,
                ..store_config(Arc::clone(&map), location(node))
            };
            StoreHost::start(Pool::borrowed(), change(config), MemoryDir::default(), Micros(1))
                .expect("an empty log opens")
        };
        let (down, snapshot_senders) = Default::default();
        let mut cluster =
            Cluster { hosts: NODES.map(start).into(), down, events: Vec::new(), replies: Vec::new(), snapshot_senders };
        // Its election timeout has ended before that of the others begins.
        let preferred = cluster.preferred_leader();
        cluster.hosts[preferred].now = Micros(HEAD_START_MICROS);
        cluster.run_until(|cluster| cluster.leader() == Some(preferred));
        SCOPES.into_iter().for_each(|scope| cluster.count(scope));
        cluster.events.clear();
        cluster
    }

    fn step(&mut self) {
        let running: Vec<usize> = NODES.into_iter().filter(|node| !self.down.contains(node)).collect();
        self.hosts.iter_mut().for_each(|host| host.now = host.now.plus(STEP_MICROS));
        running
            .iter()
            .for_each(|node| [Input::Tick, Input::Idle].into_iter().for_each(|input| self.hosts[*node].step(input)));
        for from in running.iter().copied().cycle().take(4 * running.len()) {
            // One slice in each step would be slower than the leader replaces its checkpoints.
            while self.hosts[from].store.checkpoints.transfers.is_decoding() {
                self.hosts[from].step(Input::Idle);
            }
            let Turn { output, .. } = self.hosts[from].turn();
            assert_eq!(output.poisoned, None);
            self.events.extend(output.events);
            self.replies.extend(output.replies.into_iter().map(|reply| reply.body));
            for (to, message) in std::mem::take(&mut self.hosts[from].said) {
                if matches!(&message, PeerMessage::Raft(envelope) if envelope.shard == SHARD && matches!(envelope.message, Message::Chunk(_)))
                {
                    self.snapshot_senders.insert(from);
                }
                if let Some(to) = running.iter().find(|node| location(**node) == to) {
                    self.hosts[*to].step(Input::Peer(location(from), message));
                }
            }
        }
    }

    #[track_caller]
    fn run_until(&mut self, is_done: impl Fn(&Cluster) -> bool) {
        for _ in 0..STEPS_MAX {
            if is_done(self) {
                return;
            }
            self.step();
        }
        panic!("it does not happen");
    }

    fn run_for(&mut self, micros: u64) {
        (0..micros / STEP_MICROS).for_each(|_| self.step());
    }

    fn run_passes(&mut self, passes: usize) {
        let last = self.passes() + passes;
        self.run_until(|cluster| cluster.passes() >= last);
    }

    fn passes(&self) -> usize {
        self.events.iter().filter(|event| matches!(event, ReplicaEvent::CheckPassEnded { .. })).count()
    }

    fn has_installed_snapshot(&self) -> bool {
        self.events.iter().any(|event| matches!(event, ReplicaEvent::CaughtUpByCheckpoint { shard: SHARD, .. }))
    }

    fn mismatches(&self) -> Vec<Option<StoreLocation>> {
        let diverged = |event: &ReplicaEvent| {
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

    fn leader(&self) -> Option<usize> {
        let leads =
            |node: &usize| self.hosts[*node].store.group(SHARD).is_some_and(|group| group.has_applied_own_term());
        NODES.into_iter().filter(|node| !self.down.contains(node)).find(leads)
    }

    fn preferred_leader(&self) -> usize {
        self.hosts[0].store.config.founding_map.locations_of(SHARD)[0].node.0 as usize - 1
    }

    /// The preferred leader, and the two others.
    fn roles(&self) -> [usize; 3] {
        NODES.map(|offset| (self.preferred_leader() + offset) % 3)
    }

    fn request(&mut self, node: usize, body: PartBody) -> PartAnswer {
        self.hosts[node].ask_shard(SHARD, body);
        self.run_until(|cluster| !cluster.replies.is_empty());
        self.replies.remove(0)
    }

    /// Adds 1 to each key of a table.
    fn count(&mut self, scope: PartScope) {
        let keys: Vec<String> = (0..KEYS).map(|key| key.to_string()).collect();
        let mut body = increments(&keys.iter().map(|key| (key.as_str(), 1)).collect::<Vec<_>>(), None);
        if let PartBody::Increment { encoded, .. } = &mut body {
            let rest = std::mem::take(encoded);
            command::push_scope(encoded, scope);
            encoded.extend(rest);
        }
        let reply = self.request(self.leader().expect("there is a leader"), body);
        assert!(matches!(reply, PartAnswer::Incremented { .. }), "{reply:?}");
    }

    fn is_read(&mut self, node: usize, reading: ReadConsistency) -> bool {
        let mut keys = PackedKeys::default();
        keys.push(b"0");
        matches!(self.request(node, PartBody::Get { keys, reading }), PartAnswer::Counts { .. })
    }

    fn restart(&mut self, node: usize) {
        let StoreHost { store, dir, now, .. } = &self.hosts[node];
        self.hosts[node] =
            StoreHost::start(Pool::borrowed(), store.config.clone(), dir.clone(), *now).expect("it starts again");
    }

    /// Forges a replica, and runs until it is quarantined and another one leads.
    fn quarantine(&mut self, node: usize) {
        self.hosts[node].store.forge(SHARD, 0);
        self.run_until(|cluster| cluster.warned() == [node] && cluster.leader().is_some_and(|leader| leader != node));
    }
}

/// Checkpoints after every few entries, and no entries in memory for followers that lag. A snapshot must fit the pages of its
/// receiver.
fn with_snapshots(config: StoreConfig) -> StoreConfig {
    StoreConfig {
        checkpoints: CheckpointConfig { log_bytes: 256, bytes_per_second: u64::MAX },
        cache_bytes_max: 1,
        page_keys_max: 4,
        ..config
    }
}

#[test]
fn a_forged_leader_or_follower_is_named_within_two_passes_in_every_table() {
    for choice in 0..12 {
        let mut cluster = Cluster::new(|config| config);
        let forged = cluster.roles()[choice as usize / 4 % 2];
        cluster.run_for(choice * 70_000);
        cluster.hosts[forged].store.forge(SHARD, choice);
        cluster.run_passes(2);
        cluster.run_for(5 * STEP_MICROS);
        assert_eq!((cluster.mismatches(), cluster.warned()), (vec![Some(location(forged))], vec![forged]), "{choice}");
    }
}

#[test]
fn a_quarantined_replica_serves_nothing_and_still_votes() {
    let test = || {
        let mut cluster = Cluster::new(|config| config);
        let [forged, ..] = cluster.roles();
        cluster.quarantine(forged);
        for reading in [ReadConsistency::Local, ReadConsistency::Linearizable] {
            assert_eq!(NODES.map(|node| cluster.is_read(node, reading)), NODES.map(|node| node != forged));
        }
        // It is the preferred leader, and gets the leadership neither by a transfer nor by an election.
        cluster.events.clear();
        cluster.run_for(7_000_000);
        cluster.down.extend(cluster.leader());
        cluster.run_until(|cluster| cluster.leader().is_some());
        let elections = cluster.events.iter().filter(|event| matches!(event, ReplicaEvent::Leads { shard: SHARD, .. }));
        assert!(elections.count() == 1 && cluster.leader() != Some(forged));
        cluster.count(PartScope::DEFAULT);
    };
    test();
    assert_caught("quarantined-replicas-are-read", test);
}

#[test]
fn a_quarantine_outlasts_a_restart() {
    fn outlasts(change: fn(StoreConfig) -> StoreConfig, micros: u64) {
        let mut cluster = Cluster::new(change);
        let [_, forged, _] = cluster.roles();
        cluster.quarantine(forged);
        cluster.run_for(micros);
        cluster.restart(forged);
        assert_eq!(cluster.warned(), [forged]);
        assert!(!cluster.is_read(forged, ReadConsistency::Local));
    }
    let (in_the_log, in_a_checkpoint) = (|| outlasts(|config| config, 0), || outlasts(with_snapshots, 2 * PASS_MICROS));
    in_the_log();
    assert_caught("verdicts-wait-for-commit", in_the_log);
    in_a_checkpoint();
    assert_caught("divergence-not-in-checkpoints", in_a_checkpoint);
}

/// The third replica lags while the leader fails. So only the quarantined one can be elected.
fn lose_the_leader_while_one_lags(cluster: &mut Cluster) -> [usize; 3] {
    let [leader, forged, lagging] = cluster.roles();
    cluster.quarantine(forged);
    cluster.down = [lagging].into();
    (0..8).for_each(|_| cluster.count(PartScope::DEFAULT));
    cluster.run_for(PASS_MICROS);
    cluster.down = [leader].into();
    cluster.run_until(|cluster| cluster.hosts[forged].store.group(SHARD).is_some_and(|group| group.is_leader()));
    [leader, forged, lagging]
}

#[test]
fn a_quarantined_replica_with_the_longest_log_hands_it_over() {
    let mut cluster = Cluster::new(|config| config);
    let [_, forged, lagging] = lose_the_leader_while_one_lags(&mut cluster);
    assert!(matches!(cluster.request(forged, increments(&[("0", 1)], None)), PartAnswer::Redirect { .. }));
    cluster.run_until(|cluster| cluster.leader() == Some(lagging));
    cluster.count(PartScope::DEFAULT);
}

#[test]
fn a_quarantined_replica_sends_no_snapshot() {
    let test = || {
        let mut cluster = Cluster::new(with_snapshots);
        let [_, forged, _] = lose_the_leader_while_one_lags(&mut cluster);
        cluster.run_for(2_000_000);
        cluster.down.clear();
        cluster.run_until(Cluster::has_installed_snapshot);
        cluster.run_passes(2);
        assert!(!cluster.snapshot_senders.contains(&forged));
        assert_eq!(cluster.warned(), [forged]);
    };
    test();
    assert_caught("quarantined-replicas-send-snapshots", test);
}

#[test]
fn a_replica_that_applies_many_entries_at_once_raises_no_alarm() {
    let test = || {
        let mut cluster = Cluster::new(|config| config);
        let [_, lagging, _] = cluster.roles();
        cluster.run_passes(1);
        cluster.down.insert(lagging);
        // Checks and increments take turns in the log.
        for scope in SCOPES.into_iter().cycle().take(48) {
            cluster.count(scope);
            cluster.run_for(5 * STEP_MICROS);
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
        let mut cluster = Cluster::new(|config| StoreConfig { cache_bytes_max: 4 << 10, ..with_snapshots(config) });
        let [_, lagging, _] = cluster.roles();
        // A checkpoint takes many steps, and so spans increments and checks.
        for round in 0..300 {
            cluster.down = (round % 100 < 30).then_some(lagging).into_iter().collect();
            cluster.count(SCOPES[round % SCOPES.len()]);
        }
        cluster.run_until(Cluster::has_installed_snapshot);
        cluster.run_passes(1);
        assert_eq!(cluster.mismatches(), []);
    };
    test();
    assert_caught("unfinished-states-are-summed", test);
}

#[test]
fn a_table_that_only_the_leader_lacks_is_noticed() {
    let test = || {
        let mut cluster = Cluster::new(|config| config);
        let [leader, ..] = cluster.roles();
        let replica = cluster.hosts[leader].store.replicas.last_mut().expect("it has the shard");
        replica.machine.counting_mut().expect("it counts").tables.learn(only_namespace_two(), None);
        cluster.run_passes(2);
        assert_eq!(cluster.mismatches(), [Some(location(leader))]);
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
    let mut cluster = Cluster::new(with_snapshots);
    cluster.run_passes(1);
    cluster.run_for(PASS_MICROS * 3 / 8);
    assert_eq!(cluster.passes(), 1, "it is in the second of four tables");
    let [leader, ..] = cluster.roles();
    assert_eq!(cluster.request(leader, PartBody::LearnNamespaces(only_namespace_two())), PartAnswer::NamespacesLearned);
    // No life is as long as a pass.
    for _ in 0..8 {
        NODES.into_iter().for_each(|node| cluster.restart(node));
        cluster.run_until(|cluster| cluster.leader().is_some());
        cluster.run_for(PASS_MICROS * 3 / 4);
    }
    assert!(cluster.passes() > 2);
    assert_eq!(cluster.mismatches(), []);
}

#[test]
fn without_a_majority_the_leader_warns_and_all_serve() {
    let mut cluster = Cluster::new(|config| config);
    let [leader, forged, absent] = cluster.roles();
    cluster.down.insert(absent);
    cluster.hosts[forged].store.forge(SHARD, 0);
    cluster.run_until(|cluster| cluster.warned() == [leader]);
    assert!(cluster.mismatches().iter().all(Option::is_none) && cluster.is_read(forged, ReadConsistency::Local));
    cluster.down.clear();
    cluster.run_until(|cluster| cluster.warned() == [forged]);
}

#[test]
fn there_are_no_checks_below_level_5_or_when_they_are_off() {
    fn stays_idle(change: fn(StoreConfig) -> StoreConfig) {
        let mut cluster = Cluster::new(change);
        let last =
            |cluster: &Cluster| cluster.hosts[cluster.preferred_leader()].store.group(SHARD).map(|group| group.last());
        let before = last(&cluster);
        cluster.run_for(PASS_MICROS);
        assert_eq!(last(&cluster), before);
    }
    stays_idle(|config| StoreConfig { scrub_every_micros: 0, ..config });
    let below = || stays_idle(|config| StoreConfig { level: FormatLevel::RETENTION, ..config });
    below();
    assert_caught("checks-below-their-level", below);
}
