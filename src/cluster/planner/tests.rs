//! A small model of a cluster that follows the planner's placements, and checks each one.

use std::collections::BTreeSet;

use super::*;
use crate::next_membership_change;
use crate::state::ClusterCommand;
use dkc_raft::configuration::{Change, Configuration};
use dkc_testkit::mutant::assert_caught;
use dkc_types::cluster::{ClusterChange, ClusterSettings, MemberLoad, NodeDescription, Placement};
use dkc_types::ids::{EntryId, FormatLevel, Revision};
use dkc_types::prng::Prng;
use dkc_types::warning::WarningKind;

/// Time between two plans.
const STEP_MICROS: u64 = 20_000_000;
const DEAD_AFTER_MICROS: u64 = 120_000_000;
/// How many random clusters are tried.
const RANDOM_CLUSTERS: u64 = 200;
/// After this many steps in which nothing happens, nothing will.
const QUIET_STEPS: usize = 8;

/// A shard as it is.
struct Group {
    bytes: u64,
    configuration: Configuration,
    /// What the configuration says.
    revision: Revision,
    voters: Vec<StoreLocation>,
    learners: Vec<StoreLocation>,
}

impl Group {
    fn new(bytes: u64, configuration: Configuration) -> Group {
        let of_kind = |votes| {
            let members = configuration.members().iter().filter(move |member| member.incoming == votes);
            members.map(|member| member.location).collect()
        };
        let (revision, voters, learners) = (configuration.placement(), of_kind(true), of_kind(false));
        Group { bytes, configuration, revision, voters, learners }
    }
}

struct World {
    state: ClusterState,
    map: FoundingMap,
    /// How long each node has been down; 0: it runs.
    silent_micros: BTreeMap<NodeId, u64>,
    groups: BTreeMap<ShardId, Group>,
    prng: Prng,
    /// Replicas that were copied, with their stores.
    copied: Vec<(ShardId, StoreLocation)>,
    /// Nodes on which no new replica catches up.
    disk_full: BTreeSet<NodeId>,
    /// The same, for nodes that are marked for stalled links.
    stalled: BTreeSet<NodeId>,
    /// Nodes whose moves are overdue, and do not finish while they are listed here.
    slow: BTreeSet<NodeId>,
    /// The problems of the last plan. The second list has those about zones, which excuse no unfinished work.
    problems: Vec<String>,
    zone_problems: Vec<String>,
}

/// What a node of the model is like.
#[derive(Clone, Copy)]
struct Shape {
    stores: u16,
    memory_bytes_max: u64,
    /// Nodes are in this many zones in turn; 0: in none.
    zones: u64,
}

const PLAIN: Shape = Shape { stores: 2, memory_bytes_max: 1 << 30, zones: 0 };

fn description(node: u64, shape: Shape) -> NodeDescription {
    NodeDescription {
        node: NodeId(node),
        incarnation: node,
        stores: shape.stores,
        zone: if shape.zones == 0 { String::new() } else { format!("zone{}", node % shape.zones) },
        clients: format!("db{node}:7400"),
        peers: format!("db{node}:8400"),
        memory_bytes_max: shape.memory_bytes_max,
    }
}

impl World {
    fn new(seed: u64, nodes: u64, shape: Shape, shards: u32, copies: u8, bytes: u64) -> World {
        let ids: Vec<_> = (1..=nodes).map(|node| (NodeId(node), shape.stores)).collect();
        let map = FoundingMap::formatted_at(FormatLevel(1), 1, &ids, shards, usize::from(copies));
        let mut state = ClusterState::default();
        let founders = (1..=nodes).map(|node| description(node, shape)).collect();
        state.apply(&ClusterCommand::Found(founders, copies)).expect("founded");
        let group = |voters: &[StoreLocation], bytes| {
            Group::new(bytes, Configuration::initial(voters).expect("possible locations"))
        };
        let homes = map.shards.iter().map(|home| (home.shard, group(&home.locations, bytes)));
        let groups = homes.chain([(ShardId::META, group(&map.meta, 0))]).collect();
        let mut world = World {
            state,
            map,
            silent_micros: (1..=nodes).map(|node| (NodeId(node), 0)).collect(),
            groups,
            prng: Prng::new(seed),
            copied: Vec::new(),
            disk_full: BTreeSet::new(),
            stalled: BTreeSet::new(),
            slow: BTreeSet::new(),
            problems: Vec::new(),
            zone_problems: Vec::new(),
        };
        let settings = ClusterSettings { dead_after_micros: DEAD_AFTER_MICROS, ..*world.state.settings() };
        world.change(ClusterChange::Configure(settings));
        world
    }

    /// Returns whether the change was possible.
    fn change(&mut self, change: ClusterChange) -> bool {
        self.state.apply(&ClusterCommand::Change(change)).is_ok()
    }

    fn join(&mut self, node: u64, shape: Shape) {
        let description = description(node, shape);
        assert!(self.change(ClusterChange::Join { invitation: node, replaces: None, description }));
        self.silent_micros.insert(NodeId(node), 0);
    }

    fn set_replication_factor(&mut self, copies: u8) -> bool {
        self.change(ClusterChange::Configure(ClusterSettings { copies, ..*self.state.settings() }))
    }

    fn is_up(&self, at: &StoreLocation) -> bool {
        self.silent_micros[&at.node] == 0
    }

    fn wanted(&self, shard: ShardId) -> (Revision, Vec<StoreLocation>) {
        match self.state.placement(shard) {
            Some(placement) => (placement.revision, placement.locations.clone()),
            None => (Revision(0), self.map.locations_of(shard).to_vec()),
        }
    }

    fn observe(&self) -> Observed {
        let mut observed = Observed { silent_micros: self.silent_micros.clone(), ..Observed::default() };
        observed.disk_full.clone_from(&self.disk_full);
        observed.stalled.clone_from(&self.stalled);
        for (shard, group) in &self.groups {
            if group.learners.iter().any(|at| self.slow.contains(&at.node)) {
                observed.moving_micros.insert(*shard, slow_move_micros(group.bytes) + 1);
            }
            for at in group.voters.iter().chain(&group.learners) {
                *observed.stores.entry(*at).or_default() += group.bytes;
            }
            let up: Vec<_> = group.voters.iter().filter(|at| self.is_up(at)).collect();
            if 2 * up.len() <= group.voters.len() {
                continue;
            }
            let member = |at: &StoreLocation| MemberLoad {
                location: *at,
                is_voter: group.voters.contains(at),
                is_caught_up: self.is_up(at),
                silent_micros: self.silent_micros[&at.node],
            };
            let members = group.voters.iter().chain(&group.learners).map(member);
            let members = members.collect();
            let (revision, bytes) = (group.revision, group.bytes);
            let load = ShardLoad { shard: *shard, revision, is_stable: true, bytes, members };
            observed.shards.insert(*shard, (*up[0], load));
        }
        observed
    }

    /// Plans once, and lets every shard do a step, or half of them. Returns whether anything has happened.
    fn step(&mut self, is_slow: bool) -> bool {
        let observed = self.observe();
        let plan = plan(&self.state, &self.map, &observed);
        self.check(&plan, &observed);
        let mut happens = !plan.placements.is_empty() || !plan.removable.is_empty() || !plan.splits.is_empty();
        if plan.raises_factor {
            self.state.apply(&ClusterCommand::RaiseFactor).expect("never refused");
            happens = true;
        }
        for (shard, locations) in plan.placements {
            let after = self.state.placement(shard).map_or(Revision(0), |placement| placement.revision);
            self.state.apply(&ClusterCommand::Place { shard, locations, after }).expect("the placement is valid");
        }
        for node in plan.removable {
            self.state.apply(&ClusterCommand::Remove(node, self.state.revision())).expect("nothing is left there");
        }
        for shard in plan.splits {
            if !is_slow || self.prng.chance(1, 2) {
                self.split(shard);
            }
        }
        let texts = |of_zones| {
            let problems = plan.problems.iter().filter(|problem| (problem.kind == WarningKind::Zones) == of_zones);
            problems.map(|problem| problem.text.clone()).collect()
        };
        (self.problems, self.zone_problems) = (texts(false), texts(true));
        for shard in self.groups.keys().copied().collect::<Vec<_>>() {
            if !is_slow || self.prng.chance(1, 2) {
                happens |= self.follow(shard);
            }
        }
        for silent in self.silent_micros.values_mut().filter(|silent| **silent > 0) {
            *silent += STEP_MICROS;
        }
        happens
    }

    fn split(&mut self, parent: ShardId) {
        let (group, children) = (self.groups.remove(&parent).expect("it exists"), self.map.children_of(parent));
        let children = children.expect("it is wide enough");
        self.groups.extend(children.map(|child| (child, Group::new(group.bytes / 2, group.configuration.clone()))));
        self.state.apply(&ClusterCommand::Split { parent, entry: EntryId::default(), children }).expect("logged");
    }

    /// A shard takes the next step towards its placement, as its leader would.
    fn follow(&mut self, shard: ShardId) -> bool {
        let (revision, locations) = self.wanted(shard);
        let group = self.groups.get_mut(&shard).expect("a shard of the map");
        let is_up = |at: &StoreLocation| self.silent_micros[&at.node] == 0;
        if 2 * group.voters.iter().filter(|at| is_up(at)).count() <= group.voters.len() {
            return false;
        }
        let receives =
            |node: NodeId| [&self.disk_full, &self.stalled, &self.slow].iter().all(|nodes| !nodes.contains(&node));
        let has_log = |at: &StoreLocation| is_up(at) && (group.voters.contains(at) || receives(at.node));
        let keeps_up = |replica| group.configuration.member(replica).is_some_and(|member| has_log(&member.location));
        let placement = Placement { revision, locations };
        let Some(change) = next_membership_change(&group.configuration, &placement, keeps_up) else { return false };
        if let Change::Add(location) = &change {
            self.copied.push((shard, *location));
        }
        let changed = group.configuration.changed(&change).expect("each step is possible");
        *group = Group::new(group.bytes, changed.leave_joint());
        true
    }

    /// Steps until nothing is left to do.
    fn settle(&mut self, is_slow: bool) {
        let mut quiet = 0;
        for _ in 0..5_000 {
            quiet = if self.step(is_slow && quiet == 0) { 0 } else { quiet + 1 };
            if quiet > QUIET_STEPS {
                return;
            }
        }
        panic!("it never ends: {:?}", self.problems);
    }

    fn is_active(&self, at: &StoreLocation) -> bool {
        self.state.find(at.node).is_some_and(|(_, record)| record.state == NodeState::Active)
    }

    fn is_drained(&self, at: &StoreLocation) -> bool {
        self.state.find(at.node).is_some_and(|(_, record)| record.drain_micros > 0)
    }

    /// Everything that must hold for a plan.
    fn check(&self, plan: &Plan, observed: &Observed) {
        let (mut placed, mut received) = (BTreeSet::new(), BTreeSet::new());
        for (shard, stores) in &plan.placements {
            let group = &self.groups[shard];
            let context = format!("{shard}: {:?} {:?} to {stores:?}", group.voters, group.learners);
            assert!(placed.insert(*shard), "one placement a shard: {context}");
            let (revision, wanted) = self.wanted(*shard);
            let shrinks = wanted.len() < group.voters.len() && wanted.iter().all(|at| group.voters.contains(at));
            let unreachable_max = if shrinks { ANSWER_MICROS_MAX } else { TARGET_UNREACHABLE_MICROS_MAX };
            let unreachable_max = unreachable_max.min(self.state.settings().dead_after_micros);
            let is_lost = |at: &StoreLocation| {
                self.silent_micros[&at.node] >= unreachable_max || !(self.is_up(at) || self.is_active(at))
            };
            let is_reached = wanted.len() == group.voters.len() && wanted.iter().all(|at| group.voters.contains(at));
            // Of two replicas only the first one votes.
            let is_pair =
                wanted.len() == 2 && wanted.iter().all(|at| group.voters.contains(at) || group.learners.contains(at));
            let is_there = group.revision == revision && (is_pair || is_reached && group.learners.is_empty());
            let blocked = &self.disk_full | &self.stalled;
            let is_blocked = wanted.iter().any(|at| blocked.contains(&at.node) && !group.voters.contains(at));
            assert!(is_there || is_blocked || wanted.iter().any(is_lost), "it is still moving: {context}");
            let added: Vec<_> = stores.iter().filter(|at| !group.voters.contains(at)).collect();
            let removed: Vec<_> = group.voters.iter().filter(|at| !stores.contains(at)).collect();
            let staying = group.voters.len() - removed.len();
            match stores.len().cmp(&group.voters.len()) {
                std::cmp::Ordering::Equal => {
                    assert!(added.len() <= 1 || removed.iter().any(|at| is_lost(at)), "one at a time: {context}");
                }
                std::cmp::Ordering::Less => assert!(added.is_empty(), "{context}"),
                std::cmp::Ordering::Greater => assert!(removed.iter().all(|at| is_lost(at)), "{context}"),
            }
            assert!(stores.len() % 2 == 1 || is_pair, "an even number of voters: {context}");
            let answering = group.voters.iter().filter(|at| stores.contains(at) && self.is_up(at)).count();
            assert!(answering >= staying.min(stores.len() / 2 + 1), "no majority stays: {context}");
            for at in added.into_iter().filter(|at| !group.learners.contains(at) && !wanted.contains(at)) {
                assert!(received.insert(*at), "one new replica a store: {context}");
                let is_seen = self.silent_micros[&at.node] <= NODE_UNREACHABLE_MICROS_MAX;
                assert!(self.is_active(at) && is_seen && !self.is_drained(at), "{context}");
                let max = self.state.find(at.node).expect("known").1.description.memory_bytes_max;
                let used = observed.stores.get(at).copied().unwrap_or(0) + group.bytes;
                assert!(max == 0 || group.bytes == 0 || used < max / 100 * 85 + 100, "it does not fit: {context}");
            }
            if stores.len() == group.voters.len() {
                // Others were to leave before.
                let removed = removed.into_iter().filter(|at| wanted.contains(at));
                for at in removed.filter(|at| !self.is_up(at) && self.is_active(at)) {
                    assert!(!self.is_drained(at), "the node is drained: {context}");
                    assert!(!self.is_paused(), "too many are silent: {context}");
                }
            }
        }
        let mut splitting = BTreeSet::new();
        for (shard, group) in plan.splits.iter().map(|shard| (shard, &self.groups[shard])) {
            assert!(!placed.contains(shard) && group.revision == self.wanted(*shard).0, "{shard} is moving");
            assert!(group.voters.iter().all(|at| self.is_up(at) && splitting.insert(*at)), "{shard} cannot split");
        }
        for number in &plan.removable {
            let id = self.state.node(*number).expect("known").description.node;
            let is_there = |at: &StoreLocation| at.node == id;
            let has_left = |group: &Group| !group.voters.iter().chain(&group.learners).any(is_there);
            assert!(self.groups.values().all(has_left), "{number} has replicas");
            assert!(self.groups.iter().all(|(shard, group)| group.revision == self.wanted(*shard).0), "not confirmed");
        }
    }

    /// Whether more than one node, and more than a tenth, is dead, has replicas, and is not drained.
    fn is_paused(&self) -> bool {
        // Nobody reports where the replicas of a shard without a leader are.
        let known = |(shard, group): (&ShardId, &Group)| {
            let up = group.voters.iter().filter(|at| self.is_up(at)).count();
            if 2 * up > group.voters.len() { group.voters.clone() } else { self.wanted(*shard).1 }
        };
        let active = self.groups.iter().flat_map(known).filter(|at| self.is_active(at));
        let with_replicas: BTreeSet<NodeId> = active.map(|at| at.node).collect();
        let is_dead = |node: &&NodeId| {
            let is_drained = self.state.find(**node).is_some_and(|(_, record)| record.drain_micros > 0);
            !is_drained && self.silent_micros[*node] > DEAD_AFTER_MICROS
        };
        let dead = with_replicas.iter().filter(is_dead).count();
        dead > (with_replicas.len() / 10).max(1)
    }

    fn replicas(&self) -> BTreeMap<StoreLocation, usize> {
        let mut counts: BTreeMap<_, usize> = BTreeMap::new();
        for at in self.state.stores().into_iter().filter(|at| self.is_active(at)) {
            counts.insert(at, 0);
        }
        for group in self.groups.iter().filter(|(shard, _)| **shard != ShardId::META).map(|(_, group)| group) {
            group.voters.iter().for_each(|at| *counts.entry(*at).or_default() += 1);
        }
        counts
    }

    fn leaders(&self) -> BTreeMap<NodeId, usize> {
        let active = self.state.nodes().filter(|(_, record)| record.state == NodeState::Active);
        let mut counts: BTreeMap<_, usize> = active.map(|(_, record)| (record.description.node, 0)).collect();
        for shard in self.groups.keys() {
            *counts.entry(self.wanted(*shard).1[0].node).or_default() += 1;
        }
        counts
    }

    /// What must hold when nothing is left to do and all nodes run.
    fn check_end(&self, is_even: bool) {
        let copies = usize::from(self.state.settings().copies);
        let zone = |node: NodeId| match &self.state.find(node).expect("known").1.description.zone[..] {
            "" => node.to_string(),
            zone => zone.to_owned(),
        };
        let meta = meta_replicas(copies, meta_nodes(self.leaders().into_keys().map(zone).collect()));
        for (shard, group) in &self.groups {
            let wanted = if *shard == ShardId::META { meta } else { copies };
            assert!(group.voters.len() == wanted || !self.problems.is_empty(), "{shard}: {:?}", group.voters);
            assert!(group.voters.iter().all(|at| self.is_active(at)) || !self.problems.is_empty(), "{shard} stays");
        }
        let leaving = self.state.nodes().any(|(_, record)| record.state == NodeState::Leaving);
        assert!(!leaving || !self.problems.is_empty());
        // A single replica leads wherever it is.
        let context = format!("{copies} {:?} {:?} {:?}", self.leaders(), self.replicas(), self.problems);
        assert!(copies == 1 || spread(&self.leaders()) <= 1 || !self.problems.is_empty(), "{context}");
        if is_even && self.problems.is_empty() {
            let replicas = self.replicas();
            let mean = replicas.values().sum::<usize>() / replicas.len();
            assert!(spread(&replicas) <= (mean / 10).max(1), "{replicas:?}");
        }
    }
}

fn spread<K>(counts: &BTreeMap<K, usize>) -> usize {
    counts.values().max().expect("some") - counts.values().min().expect("some")
}

/// Nodes join, leave, die and return, and the settings change, while shards are still moving.
fn random_cluster(seed: u64, splits: bool) {
    let mut prng = Prng::new(seed);
    let shape = Shape {
        stores: 1 + prng.below(3) as u16,
        memory_bytes_max: [0, 1 << 30, 4 << 30][prng.below(3) as usize],
        zones: [0, 0, 2, 3][prng.below(4) as usize],
    };
    let nodes = 1 + prng.below(6);
    let copies = if nodes < 3 { 1 } else { 3 };
    let shards = (if splits { 1 } else { 4 } * nodes * u64::from(shape.stores)) as u32;
    let bytes = [0, 30 << 20, 90 << 20][prng.below(3) as usize];
    let mut world = World::new(seed, nodes, shape, shards, copies, bytes);
    if splits {
        world.state.raise_level(FormatLevel::SPLITS);
    }
    let mut next = nodes + 1;
    let mut is_even = shape.zones == 0;
    for _ in 0..8 {
        let node = 1 + prng.below(next - 1);
        let number = NodeNumber(node as u32);
        let is_gone = world.state.node(number).expect("known").state == NodeState::Removed;
        match prng.below(8) {
            0..=2 => {
                let is_larger = prng.chance(1, 4);
                is_even &= !is_larger;
                let memory_bytes_max = shape.memory_bytes_max << u32::from(is_larger);
                world.join(next, Shape { memory_bytes_max, ..shape });
                next += 1;
            }
            3 => _ = world.change(ClusterChange::Decommission(number)),
            4 => _ = world.change(ClusterChange::Drain { node: number, micros: prng.below(2) }),
            5 => _ = world.set_replication_factor([1, 3, 3, 5][prng.below(4) as usize]),
            6 => _ = world.change(ClusterChange::Recommission(number)),
            _ if !is_gone => _ = world.silent_micros.insert(NodeId(node), STEP_MICROS),
            _ => {}
        }
        if prng.chance(1, 3) {
            (0..prng.below(20)).for_each(|_| _ = world.step(true));
        } else {
            world.settle(true);
        }
        if prng.chance(1, 2) {
            world.silent_micros.values_mut().for_each(|silent| *silent = 0);
        }
    }
    world.silent_micros.values_mut().for_each(|silent| *silent = 0);
    for number in 1..next {
        world.change(ClusterChange::Drain { node: NodeNumber(number as u32), micros: 0 });
    }
    world.settle(true);
    world.check_end(is_even);
    assert_eq!(splits_pending(&world.state, &world.map), 0);
}

fn random_clusters() {
    for seed in 0..RANDOM_CLUSTERS {
        let result = std::panic::catch_unwind(|| random_cluster(seed, false));
        assert!(result.is_ok(), "seed {seed}");
    }
}

#[test]
fn random_clusters_keep_all_rules_and_come_to_rest() {
    random_clusters();
}

#[test]
fn each_rule_is_checked() {
    assert_caught("targets-never-given-up", a_target_that_dies_is_given_up);
    assert_caught("full-disks-awaited", problems::a_replica_goes_elsewhere_if_its_target_has_no_disk_space);
    assert_caught(
        "meta-shard-stays-small",
        the_replication_factor_changes_without_ever_needing_a_quorum_of_two_out_of_two,
    );
    assert_caught("removed-without-reports", a_node_is_not_removed_before_all_shards_have_reported);
    assert_caught("replaced-whatever-is-silent", nothing_is_re_replicated_when_the_network_may_have_failed);
    for name in [
        "placed-where-it-does-not-fit",
        "stores-receive-all-at-once",
        "second-replica-votes-alone",
        "moved-without-a-majority",
    ] {
        assert_caught(name, random_clusters);
    }
}

#[test]
fn new_clusters_stay_as_they_were_created() {
    for (nodes, stores, copies) in [(1, 4, 1), (3, 4, 3), (3, 1, 3), (4, 2, 3), (8, 4, 3), (9, 3, 3), (20, 2, 5)] {
        let shape = Shape { stores, ..PLAIN };
        for shards in [2, 4].map(|per_store| per_store * nodes as u32 * u32::from(stores)) {
            let mut world = World::new(1, nodes, shape, shards, copies, 0);
            world.settle(false);
            // The meta shard of 5 to 8 nodes gets two more replicas.
            let copied = &world.copied;
            assert!(copied.iter().all(|(shard, _)| *shard == ShardId::META), "{nodes} {stores} {shards}: {copied:?}");
            assert_eq!(world.problems, [""; 0]);
        }
    }
}

#[test]
fn a_fourth_node_gets_a_quarter_of_the_replicas_and_nothing_else_moves() {
    for bytes in [0, 25 << 20] {
        let mut world = World::new(1, 3, PLAIN, 24, 3, bytes);
        world.join(4, PLAIN);
        let observed = world.observe();
        let expected = forecast(&world.state, &world.map, &observed);
        world.settle(false);
        assert_eq!(world.copied.len(), 18);
        assert!(world.copied.iter().all(|(_, at)| at.node == NodeId(4)));
        assert_eq!((expected.replicas, expected.bytes, expected.store_bytes_max), (18, 18 * bytes, 9 * bytes));
        assert_eq!(world.replicas().into_values().collect::<Vec<_>>(), [9; 8]);
        assert!(spread(&world.leaders()) <= 1);
    }
}

/// Large shards are never equal. No replica may move between the old nodes for that.
#[test]
fn shards_that_differ_a_little_cause_no_further_moves() {
    for seed in 0..100 {
        let (shape, nodes) = (Shape { stores: 1, memory_bytes_max: 16 << 30, zones: 0 }, 3 + seed % 3);
        let mut world = World::new(seed, nodes, shape, 4 * nodes as u32, 3, 80 << 20);
        for group in world.groups.values_mut().skip(1) {
            group.bytes += world.prng.below(8 << 20);
        }
        world.join(nodes + 1, shape);
        world.settle(seed % 2 == 0);
        let between_old = world.copied.iter().filter(|(shard, at)| *shard != ShardId::META && at.node.0 <= nodes);
        assert_eq!(between_old.count(), 0, "seed {seed}: {:?}", world.copied);
        assert!(world.copied.len() as u64 >= 12 * nodes / (nodes + 1), "seed {seed}: {:?}", world.copied);
    }
}

#[test]
fn of_a_leaving_or_dead_node_only_its_own_replicas_move() {
    for dies in [false, true] {
        let mut world = World::new(1, 5, PLAIN, 40, 3, 1 << 20);
        world.settle(false);
        world.copied.clear();
        let count = world.groups.values().filter(|group| group.voters.iter().any(|at| at.node == NodeId(2))).count();
        if dies {
            world.silent_micros.insert(NodeId(2), STEP_MICROS);
        } else {
            assert!(world.change(ClusterChange::Decommission(NodeNumber(2))));
        }
        world.settle(false);
        // The meta shard goes back from five replicas to three.
        assert!(world.copied.len() < count + count / 10, "{} {count}", world.copied.len());
        assert!(world.groups.values().all(|group| group.voters.len() == 3));
        assert!(world.groups.values().flat_map(|group| &group.voters).all(|at| at.node != NodeId(2)));
        let state = world.state.node(NodeNumber(2)).expect("known").state;
        assert_eq!(state, if dies { NodeState::Active } else { NodeState::Removed });
    }
}

#[test]
fn the_replication_factor_changes_without_ever_needing_a_quorum_of_two_out_of_two() {
    let mut world = World::new(1, 1, PLAIN, 8, 1, 1 << 20);
    world.join(2, PLAIN);
    world.settle(false);
    world.join(3, PLAIN);
    world.settle(false);
    let mut copied = world.copied.len();
    // check() looks at each step.
    for (copies, meta, added) in [(3, 3, 2 * 9), (5, 5, 2 * 9), (3, 5, 0), (1, 1, 0)] {
        if copies == 5 {
            (4..=5).for_each(|node| world.join(node, PLAIN));
            world.settle(false);
            copied = world.copied.len();
        }
        assert!(world.set_replication_factor(copies));
        world.settle(false);
        for (shard, group) in &world.groups {
            assert_eq!(group.voters.len(), if *shard == ShardId::META { meta } else { usize::from(copies) });
        }
        assert!(world.copied.len() - copied <= added + 2, "{copies}: {} {added}", world.copied.len() - copied);
        copied = world.copied.len();
    }
}

#[test]
fn a_drained_node_leads_nothing_and_keeps_its_replicas() {
    let mut world = World::new(1, 4, PLAIN, 32, 3, 1 << 20);
    assert!(world.change(ClusterChange::Drain { node: NodeNumber(1), micros: 1 }));
    world.settle(false);
    assert_eq!(world.leaders()[&NodeId(1)], 0);
    world.silent_micros.insert(NodeId(1), STEP_MICROS);
    world.settle(false);
    assert_eq!((world.copied.len(), &world.problems[..]), (0, &[][..]));
    world.silent_micros.insert(NodeId(1), 0);
    assert!(world.change(ClusterChange::Drain { node: NodeNumber(1), micros: 0 }));
    world.settle(false);
    assert!(spread(&world.leaders()) <= 1);
    assert_eq!(world.copied.len(), 0);
}

#[test]
fn nothing_is_re_replicated_when_the_network_may_have_failed() {
    let mut world = World::new(1, 7, PLAIN, 56, 5, 1 << 20);
    world.settle(false);
    world.copied.clear();
    for node in [2, 3] {
        world.silent_micros.insert(NodeId(node), STEP_MICROS);
    }
    world.settle(false);
    assert_eq!(world.copied.len(), 0);
    assert!(world.problems[0].starts_with("automatic repair is paused, because 2 nodes"), "{:?}", world.problems);
    // An operator knows better.
    assert!(world.change(ClusterChange::Decommission(NodeNumber(2))));
    world.settle(false);
    assert!(!world.copied.is_empty());
    assert_eq!(world.state.node(NodeNumber(2)).expect("known").state, NodeState::Removed);
}

#[test]
fn zones_are_different_if_possible() {
    let mut world = World::new(1, 4, Shape { zones: 2, ..PLAIN }, 32, 3, 1 << 20);
    world.settle(false);
    assert_eq!(world.copied.len(), 0, "two zones cannot hold three replicas");
    for node in 5..=6 {
        let description = NodeDescription { zone: "third".into(), ..description(node, PLAIN) };
        assert!(world.change(ClusterChange::Join { invitation: node, replaces: None, description }));
        world.silent_micros.insert(NodeId(node), 0);
    }
    world.settle(false);
    let zone = |at: &StoreLocation| world.state.find(at.node).expect("known").1.description.zone.clone();
    for group in world.groups.values().filter(|group| group.voters.len() == 3) {
        assert_eq!(group.voters.iter().map(zone).collect::<BTreeSet<_>>().len(), 3);
    }
    // One for each shard, and three for the meta shard.
    assert!(world.copied.len() <= 35 + 3, "{}", world.copied.len());
}

#[test]
fn full_stores_are_relieved_even_without_balancing() {
    let shape = Shape { stores: 1, memory_bytes_max: 1_000 << 20, zones: 0 };
    let mut world = World::new(1, 3, shape, 9, 1, 250 << 20);
    world.change(ClusterChange::Configure(ClusterSettings { balance: false, ..*world.state.settings() }));
    world.groups.get_mut(&ShardId(1)).expect("known").bytes = 400 << 20;
    world.settle(false);
    assert_eq!(world.copied.len(), 0);
    assert!(world.problems[0].starts_with("a store on node 1 uses more than 85 %"), "{:?}", world.problems);
    world.join(4, shape);
    world.settle(false);
    assert_eq!(world.copied.len(), 1);
    assert_eq!((world.copied[0].1.node, &world.problems[..]), (NodeId(4), &[][..]));
}

#[test]
fn more_nodes_are_advised_only_if_they_would_relieve_the_store() {
    let shape = Shape { stores: 1, memory_bytes_max: 1_000 << 20, zones: 0 };
    for (others, largest, is_advised) in [(10, 900, false), (100, 700, true), (300, 300, true)] {
        let mut world = World::new(1, 3, shape, 3, 3, others << 20);
        world.groups.get_mut(&ShardId(1)).expect("known").bytes = largest << 20;
        world.settle(false);
        assert!(!world.problems.is_empty() && world.state.splits().is_empty() && world.copied.is_empty());
        for problem in &world.problems {
            assert_eq!(
                [problem.contains("add a node"), problem.contains("one-shard")],
                [is_advised, !is_advised],
                "{problem}"
            );
        }
    }
}

#[test]
fn a_single_server_without_a_peer_address_moves_nothing_between_its_stores() {
    let mut world = World::new(1, 1, PLAIN, 4, 1, 100 << 20);
    world.groups.get_mut(&ShardId(1)).expect("known").bytes = 800 << 20;
    assert!(!plan(&world.state, &world.map, &world.observe()).placements.is_empty(), "with an address it does");
    let alone = NodeDescription { peers: String::new(), ..description(1, PLAIN) };
    world.state.apply(&ClusterCommand::Describe(alone)).expect("the same node");
    let plan = plan(&world.state, &world.map, &world.observe());
    assert!(plan.placements.is_empty(), "{plan:?}");
    assert!(plan.problems[0].text.starts_with("a store on node 1 uses more than 85 %"), "{plan:?}");
}

/// The leader of a shard reports a new replica before the store of that replica reports its memory.
#[test]
fn a_store_gets_no_more_than_it_has_room_for_although_its_report_is_old() {
    let shape = Shape { stores: 1, memory_bytes_max: 100 << 20, zones: 0 };
    let mut world = World::new(1, 4, shape, 8, 3, 13 << 20);
    world.silent_micros.insert(NodeId(4), DEAD_AFTER_MICROS + 1);
    let mut observed = world.observe();
    observed.stores.values_mut().for_each(|bytes| *bytes = 0);
    let plan = plan(&world.state, &world.map, &observed);
    let adds_none = |shard: &ShardId, to: &[StoreLocation]| to.iter().all(|at| world.groups[shard].voters.contains(at));
    assert!(plan.placements.iter().all(|(shard, to)| *shard == ShardId::META || adds_none(shard, to)), "{plan:?}");
    assert!(plan.problems[0].text.contains("no other store has enough memory"), "{plan:?}");
}

#[test]
fn a_target_that_dies_is_given_up() {
    let mut world = World::new(1, 3, PLAIN, 24, 3, 1 << 20);
    world.join(4, PLAIN);
    world.join(5, PLAIN);
    assert!(world.step(false));
    world.silent_micros.insert(NodeId(4), STEP_MICROS);
    world.settle(false);
    assert!(world.groups.values().all(|group| group.learners.is_empty()));
    assert!(world.replicas().iter().all(|(at, count)| (at.node == NodeId(4)) == (*count == 0)));
}

/// With one of three voters down, a group cannot replace another one.
#[test]
fn a_voter_that_dies_while_its_shard_moves_is_replaced() {
    for copies in [3, 5] {
        let mut world = World::new(1, 6, PLAIN, 24, 3, 1 << 20);
        world.join(7, PLAIN);
        assert!(world.set_replication_factor(copies));
        for _ in 0..3 {
            assert!(world.step(false));
        }
        assert!(world.groups.values().any(|group| !group.learners.is_empty()));
        world.silent_micros.insert(NodeId(2), STEP_MICROS);
        world.settle(false);
        assert_eq!(world.problems, [""; 0]);
        let is_healed = |group: &Group| group.voters.iter().all(|at| at.node != NodeId(2));
        assert!(world.groups.values().all(is_healed), "{copies} copies");
        assert!(world.groups.values().all(|group| group.voters.len() >= usize::from(copies)));
    }
}

/// It is the emptiest node as soon as its shards have been re-replicated.
#[test]
fn a_dead_node_gets_nothing_however_short_its_silence_is() {
    let mut world = World::new(1, 3, PLAIN, 24, 3, 1 << 20);
    world.join(4, PLAIN);
    let settings = ClusterSettings { dead_after_micros: DEAD_AFTER_MICROS_MIN, ..*world.state.settings() };
    assert!(world.change(ClusterChange::Configure(settings)));
    assert!(!plan(&world.state, &world.map, &world.observe()).placements.is_empty());
    world.silent_micros.insert(NodeId(4), DEAD_AFTER_MICROS_MIN + 1);
    assert_eq!(plan(&world.state, &world.map, &world.observe()).placements, []);
}

/// The meta shard gets five replicas as soon as there are five nodes. One of these leaves and dies before that is done.
#[test]
fn the_meta_shard_returns_to_three_replicas_if_a_node_dies_while_it_grows_to_five() {
    let mut world = World::new(1, 4, PLAIN, 24, 3, 1 << 20);
    world.join(5, PLAIN);
    while world.groups[&ShardId::META].learners.len() < 2 {
        assert!(world.step(false));
    }
    let lost = world.groups[&ShardId::META].voters[1].node;
    assert!(world.change(ClusterChange::Decommission(NodeNumber(lost.0 as u32))));
    world.silent_micros.insert(lost, DEAD_AFTER_MICROS + 1);
    world.settle(false);
    assert_eq!(world.problems, [""; 0]);
    assert_eq!(world.groups[&ShardId::META].voters.len(), 3);
    assert_eq!(world.state.node(NodeNumber(lost.0 as u32)).expect("known").state, NodeState::Removed);
}

/// Node 2 dies before its only replica has been copied, and nobody reports that shard any more.
#[test]
fn a_node_is_not_removed_before_all_shards_have_reported() {
    let mut world = World::new(1, 3, PLAIN, 24, 1, 1 << 20);
    assert!(world.change(ClusterChange::Decommission(NodeNumber(2))));
    while !(1..=24).all(|shard| world.wanted(ShardId(shard)).1[0].node != NodeId(2)) {
        world.step(false);
    }
    world.silent_micros.insert(NodeId(2), STEP_MICROS);
    world.settle(false);
    assert_eq!(world.state.node(NodeNumber(2)).expect("known").state, NodeState::Leaving);
    assert!(world.problems[0].starts_with("there is no leader"), "{:?}", world.problems);
    world.silent_micros.insert(NodeId(2), 0);
    world.settle(false);
    assert_eq!(world.state.node(NodeNumber(2)).expect("known").state, NodeState::Removed);
}

#[test]
fn a_large_cluster_stays_in_groups_of_few_nodes() {
    let shape = Shape { stores: 8, ..PLAIN };
    let mut world = World::new(1, 100, shape, 3_200, 3, 1 << 20);
    world.join(101, shape);
    world.settle(false);
    // A hundredth of all replicas, to within a tenth.
    let moved = world.copied.len();
    assert!((80..=96).contains(&moved), "{moved}");
    assert!(world.copied.iter().all(|(_, at)| at.node == NodeId(101)));
    assert!(world.change(ClusterChange::Decommission(NodeNumber(50))));
    world.settle(false);
    assert!(world.copied.len() - moved <= 106, "{}", world.copied.len() - moved);
    let mut pairs = BTreeSet::new();
    for group in world.groups.values().filter(|group| group.voters.len() == 3) {
        let nodes = || group.voters.iter().map(|at| at.node);
        pairs.extend(nodes().flat_map(|one| nodes().map(move |other| (one, other))).filter(|(one, other)| one < other));
    }
    assert!(pairs.len() * 10 <= 100 * 99 / 2, "{} pairs", pairs.len());
}

#[test]
fn reports_with_any_numbers_are_harmless() {
    let mut world = World::new(1, 3, PLAIN, 6, 3, 0);
    world.join(4, Shape { memory_bytes_max: u64::MAX, ..PLAIN });
    world.join(5, Shape { memory_bytes_max: 1, ..PLAIN });
    let mut observed = world.observe();
    for (_, load) in observed.shards.values_mut() {
        load.bytes = u64::MAX;
        load.members.push(MemberLoad { silent_micros: u64::MAX, ..MemberLoad::default() });
    }
    observed.stores.values_mut().for_each(|bytes| *bytes = u64::MAX);
    assert_eq!(plan(&world.state, &world.map, &observed).placements, []);
    observed.shards.values_mut().for_each(|(_, load)| load.members.truncate(3));
    let _ = (plan(&world.state, &world.map, &observed), forecast(&world.state, &world.map, &observed));
    observed.shards.clear();
    let plan = plan(&world.state, &world.map, &observed);
    assert_eq!((plan.placements.len(), plan.removable.len(), plan.problems.len()), (0, 0, 1));
}

#[test]
fn a_single_server_becomes_three_and_never_depends_on_one_new_node() {
    for steps in 0..20 {
        let mut world = World::new(1, 1, PLAIN, 8, 1, 1 << 20);
        for node in [2, 3] {
            world.join(node, PLAIN);
            world.settle(false);
            assert_eq!(world.copied, []);
            assert!(world.problems[0].contains("--replication-factor 3"), "{:?}", world.problems);
        }
        assert!(world.set_replication_factor(3));
        (0..steps).for_each(|_| _ = world.step(false));
        world.silent_micros.insert(NodeId(2), STEP_MICROS);
        world.settle(false);
        assert_eq!(world.observe().shards.len(), 9, "all shards have leaders");
        world.silent_micros.insert(NodeId(2), 0);
        world.settle(false);
        assert!(world.groups.values().all(|group| group.voters.len() == 3));
    }
}

#[test]
fn a_single_server_that_gives_shards_away_is_noticed() {
    assert_caught("single-server-gives-shards-away", a_single_server_becomes_three_and_never_depends_on_one_new_node);
}

/// Node 4 dies while node 1 is leaving. Operators keep node 1, or add another one, and give up node 4.
#[test]
fn nothing_waits_for_a_silent_node_that_is_leaving() {
    for (steps, cancels) in (1..6).flat_map(|steps| [(steps, true), (steps, false)]) {
        let mut world = World::new(1, 4, PLAIN, 24, 3, 1 << 20);
        let settings = ClusterSettings { dead_after_micros: 1_000 * STEP_MICROS, ..*world.state.settings() };
        assert!(world.change(ClusterChange::Configure(settings)));
        assert!(world.change(ClusterChange::Decommission(NodeNumber(1))));
        (0..steps).for_each(|_| _ = world.step(false));
        world.silent_micros.insert(NodeId(4), STEP_MICROS);
        world.step(false);
        assert!(
            world.problems.iter().any(|line| line.starts_with("a move is waiting for node 4")),
            "{:?}",
            world.problems
        );
        if cancels {
            assert!(world.change(ClusterChange::Recommission(NodeNumber(1))));
        } else {
            world.join(5, PLAIN);
        }
        assert!(world.change(ClusterChange::Decommission(NodeNumber(4))));
        world.settle(false);
        assert_eq!(world.problems, [""; 0]);
        assert!(world.state.nodes().all(|(_, node)| node.state != NodeState::Leaving), "{steps} {cancels}");
    }
}

#[test]
fn waiting_for_a_leaving_node_is_noticed() {
    assert_caught("leaving-nodes-awaited", nothing_waits_for_a_silent_node_that_is_leaving);
}

#[test]
fn shrinking_to_one_replica_keeps_another_one_if_the_chosen_replica_dies() {
    let mut world = World::new(1, 3, PLAIN, 6, 3, 1 << 20);
    assert!(world.set_replication_factor(1));
    assert!(world.step(false));
    world.silent_micros.insert(world.wanted(ShardId(1)).1[0].node, STEP_MICROS);
    world.settle(false);
    assert!(world.groups.values().all(|group| group.voters.len() == 1 && world.is_up(&group.voters[0])));
}

mod growth;
mod hosts;
mod leaders;
mod problems;
mod returns;
mod splits;
mod successors;
