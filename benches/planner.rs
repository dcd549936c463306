//! The time of one plan for a cluster of 100 nodes with 8 stores each and 1,536 shards, in different situations.
//!
//! The controller plans every second, on a core that also serves requests. In test mode everything runs once.

use std::collections::BTreeMap;
use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};

use dkc::cluster::FoundingMap;
use dkc::cluster::planner::{Observed, forecast, plan};
use dkc::cluster::state::{ClusterCommand, ClusterState};
use dkc::types::cluster::{ClusterChange, MemberLoad, NodeDescription, ShardLoad};
use dkc::types::ids::{FormatLevel, NodeId, NodeNumber, ShardId};
use dkc::types::location::StoreLocation;

const NODES: u64 = 100;
const STORES: u16 = 8;
const SHARDS: u32 = 1_536;
const SHARD_BYTES: u64 = 100 << 20;

fn description(node: u64) -> NodeDescription {
    NodeDescription {
        node: NodeId(node),
        incarnation: node,
        stores: STORES,
        memory_bytes_max: 4 << 30,
        clients: format!("db{node}:7400"),
        peers: format!("db{node}:8400"),
        ..NodeDescription::default()
    }
}

/// A cluster in which all replicas are where they were created. The nodes in `silent` are dead.
fn observed(map: &FoundingMap, silent: &[u64]) -> Observed {
    let micros = |node: NodeId| if silent.contains(&node.0) { u64::MAX / 2 } else { 0 };
    let report = |shard: ShardId, bytes: u64, locations: &[StoreLocation]| {
        let member = |at: &StoreLocation| MemberLoad {
            location: *at,
            is_voter: true,
            is_caught_up: true,
            silent_micros: micros(at.node),
        };
        let leader = locations.iter().find(|at| micros(at.node) == 0).expect("a replica is alive");
        let members = locations.iter().map(member).collect();
        (shard, (*leader, ShardLoad { shard, is_stable: true, bytes, members, ..ShardLoad::default() }))
    };
    let homes = map.shards.iter().map(|home| report(home.shard, SHARD_BYTES, &home.locations));
    let mut observed = Observed::default();
    observed.shards.extend(homes.chain([report(ShardId::META, 0, &map.meta)]));
    observed.silent_micros.extend((1..=2 * NODES).map(|node| (NodeId(node), micros(NodeId(node)))));
    for at in map.shards.iter().flat_map(|home| &home.locations) {
        *observed.stores.entry(*at).or_default() += SHARD_BYTES;
    }
    observed
}

/// A cluster whose nodes are even, and in which half of the stores lead everything. All stores have as many replicas.
fn uneven_stores(nodes: &[(NodeId, u16)]) -> FoundingMap {
    let mut map = FoundingMap::formatted_at(FormatLevel::NEWEST, 1, nodes, 2 * NODES as u32 * u32::from(STORES), 3);
    let mut followers: BTreeMap<NodeId, u16> = BTreeMap::new();
    for home in &mut map.shards {
        home.locations[0].store.0 /= 2;
        for follower in &mut home.locations[1..] {
            // Each store gets six replicas.
            let count = followers.entry(follower.node).or_default();
            follower.store.0 = if *count < STORES { *count / 2 } else { STORES / 2 + *count % (STORES / 2) };
            *count += 1;
        }
    }
    map
}

/// Three nodes with 48 shards, which all other nodes have just joined.
fn before_growth() -> (ClusterState, FoundingMap, Observed) {
    let map = FoundingMap::formatted_at(FormatLevel::NEWEST, 1, &[1, 2, 3].map(|node| (NodeId(node), STORES)), 48, 3);
    let mut state = ClusterState::default();
    state.raise_level(FormatLevel::NEWEST);
    state.apply(&ClusterCommand::Found((1..=3).map(description).collect(), 3)).expect("a valid cluster");
    for node in 4..=NODES {
        let join = ClusterChange::Join { invitation: node, replaces: None, description: description(node) };
        state.apply(&ClusterCommand::Change(join)).expect("a valid change");
    }
    let observed = observed(&map, &[]);
    (state, map, observed)
}

fn planner(c: &mut Criterion) {
    let nodes: Vec<(NodeId, u16)> = (1..=NODES).map(|node| (NodeId(node), STORES)).collect();
    let map = FoundingMap::formatted_at(FormatLevel::NEWEST, 1, &nodes, SHARDS, 3);
    let mut balanced = ClusterState::default();
    balanced.apply(&ClusterCommand::Found((1..=NODES).map(description).collect(), 3)).expect("a valid cluster");
    let changed = |change: &dyn Fn(u64) -> ClusterChange, count: u64| {
        let mut state = balanced.clone();
        for node in 1..=count {
            state.apply(&ClusterCommand::Change(change(node))).expect("a valid change");
        }
        state
    };
    let join = |node: u64| {
        let description = description(NODES + node);
        ClusterChange::Join { invitation: node, replaces: None, description }
    };
    let leave = |node: u64| ClusterChange::Decommission(NodeNumber(node as u32));
    let mut group = c.benchmark_group("planner");
    for (name, state, silent) in [
        ("balanced", changed(&join, 0), &[][..]),
        ("10 nodes join", changed(&join, 10), &[]),
        ("100 nodes join", changed(&join, NODES), &[]),
        ("10 nodes leave", changed(&leave, 10), &[]),
        ("a node is dead", changed(&join, 0), &[7]),
    ] {
        let observed = observed(&map, silent);
        group.bench_function(name, |b| b.iter(|| plan(black_box(&state), &map, &observed).placements.len()));
    }
    let uneven = uneven_stores(&nodes);
    let reports = observed(&uneven, &[]);
    group.bench_function("leaders are uneven over stores", |b| {
        b.iter(|| plan(black_box(&balanced), &uneven, &reports).placements.len());
    });
    group.sample_size(10);
    let (state, observed) = (changed(&join, 10), observed(&map, &[]));
    group.bench_function("forecast: 10 nodes join", |b| {
        b.iter(|| forecast(black_box(&state), &map, &observed).replicas);
    });
    let (state, map, observed) = before_growth();
    group.bench_function("3 nodes become 100", |b| b.iter(|| plan(black_box(&state), &map, &observed).splits.len()));
    group.bench_function("forecast: 3 nodes become 100", |b| {
        b.iter(|| forecast(black_box(&state), &map, &observed).replicas);
    });
    group.finish();
}

criterion_group!(benches, planner);
criterion_main!(benches);
