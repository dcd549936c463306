//! Whole clusters under load, for `cargo xtask capacity` and `cargo xtask instructions`, which count their instructions.
//!
//! `cargo bench --bench capacity -- RUN`:
//!
//! | run | what it does |
//! |---|---|
//! | `grown NODES...` | the planner grows 3 nodes of one store to each of these sizes; all loads run at each size |
//! | `founded NODES...` | the same loads on new clusters of these sizes, with 4 shards a store |
//! | `cores STORES NODES...` | top tens with and without shared rounds, on new clusters whose nodes have this many stores, with 2 shards a store |
//! | `parts SHARDS...` | batches with one key of each shard, and TopK, on 3 nodes of 8 stores |
//! | `costs KEYS SHARDS...` | batches, single increments and Gets on 3 nodes of one store, with this many keys. It also counts allocations, entries and messages |
//! | `resize NODES STORES` | 3 nodes grow to this size, a twentieth of them dies, and a tenth leaves. It counts nothing |
//!
//! Without a run it does a little of each.

mod allocator;
mod callgrind;
mod cluster;
mod connections;
mod costs;
mod loads;
mod operator;

use dkc::types::cluster::{ClusterChange, ClusterSettings};
use dkc::types::ids::{NodeId, NodeNumber};
use dkc::types::limits::DEAD_AFTER_MICROS_MIN;

use cluster::Cluster;
use loads::{BATCH_KEYS, Clients, Load};

const RUNS: [&str; 6] = ["grown", "founded", "cores", "parts", "costs", "resize"];
/// Keys of each shard where their number does not matter. A TopK asks a shard for fewer.
const FEW_KEYS: usize = 32;

fn measure_loads(cluster: &mut Cluster) {
    let mut clients = Clients::prepare(cluster, BATCH_KEYS);
    for load in [Load::BatchesByShard, Load::RandomBatches, Load::SingleIncrements, Load::TopK, Load::Dashboards] {
        clients.measure(cluster, load);
    }
}

/// A new cluster whose leaders are elected and balanced.
fn found(nodes: usize, stores: u16, shards: usize) -> Cluster {
    let mut cluster = Cluster::found(nodes, stores, shards as u32);
    cluster.await_planner();
    cluster
}

fn grown(sizes: &[usize]) {
    let mut cluster = found(3, 1, 12);
    for nodes in sizes {
        cluster.grow_to(*nodes);
        measure_loads(&mut cluster);
    }
}

fn cores(stores: usize, nodes: usize) {
    let mut cluster = found(nodes, stores as u16, 2 * nodes * stores);
    let mut clients = Clients::prepare(&mut cluster, FEW_KEYS);
    clients.measure(&mut cluster, Load::DashboardsUnshared);
    clients.measure(&mut cluster, Load::Dashboards);
}

fn parts(shards: usize) {
    let mut cluster = found(3, 8, shards);
    let mut clients = Clients::prepare(&mut cluster, FEW_KEYS);
    clients.measure(&mut cluster, Load::Parts);
    clients.measure(&mut cluster, Load::TopK);
}

fn resize(nodes: usize, stores: u16) {
    let mut cluster = found(3, stores, (6 * usize::from(stores)).max(12));
    Clients::prepare(&mut cluster, FEW_KEYS);
    cluster.grow_to(nodes);
    let shards = report(&cluster, "grown");
    assert!(2 * shards >= 3 * nodes * usize::from(stores), "the planner keeps 1.5 shards a store");
    let settings = *cluster.state().expect("the planner has finished").settings();
    cluster.change(&ClusterChange::Configure(ClusterSettings { dead_after_micros: DEAD_AFTER_MICROS_MIN, ..settings }));
    let (dying, leaving) = (nodes.div_ceil(20), nodes.div_ceil(10));
    // One after another, because two nodes may have the majority of a shard. The founders are the first to go.
    for node in 1..=dying {
        cluster.host.kill(NodeId(node as u64));
        cluster.await_planner();
        report(&cluster, "a node has died");
    }
    let leavers = dying + 1..=dying + leaving;
    leavers.clone().for_each(|node| cluster.change(&ClusterChange::Decommission(NodeNumber(node as u32))));
    cluster.await_planner();
    leavers.for_each(|node| cluster.host.kill(NodeId(node as u64)));
    report(&cluster, "nodes have left");
    let site = cluster.host.stores().last().expect("nodes are left").0;
    cluster.host.hosts[site].restart_gateway(cluster.host.now, |config| config);
    Clients::connect(&mut cluster, &[site], 1).run(&mut cluster, Load::Parts);
    println!("a restarted gateway has reached all {shards} shards");
}

/// Prints the size of the cluster, and returns its number of shards.
fn report(cluster: &Cluster, event: &str) -> usize {
    let (stores, shards) = (cluster.host.stores().count(), cluster.leaders().len() - 1);
    println!(
        "{event}: {stores} stores, {shards} shards, at second {} of simulated time",
        cluster.host.now.0 / 1_000_000
    );
    shards
}

fn main() {
    let mut words = std::env::args().skip(1).filter(|word| !word.starts_with('-'));
    let run = words.next();
    // Cargo passes the filter of `cargo test FILTER` and `cargo bench FILTER` to this program, too.
    if let Some(filter) = run.as_deref().filter(|run| !RUNS.contains(run)) {
        return println!("nothing to run for {filter:?}; the runs are {}", RUNS.join(", "));
    }
    let Ok(numbers) = words.map(|word| word.parse::<usize>()).collect::<Result<Vec<_>, _>>() else {
        return println!("nothing to run: sizes are numbers");
    };
    match (run.as_deref(), &numbers[..]) {
        (Some("grown"), sizes) => grown(sizes),
        (Some("founded"), sizes) => sizes.iter().for_each(|nodes| measure_loads(&mut found(*nodes, 1, 4 * nodes))),
        (Some("cores"), [stores, sizes @ ..]) => sizes.iter().for_each(|nodes| cores(*stores, *nodes)),
        (Some("parts"), sizes) => sizes.iter().copied().for_each(parts),
        (Some("costs"), [keys, sizes @ ..]) => {
            sizes.iter().for_each(|shards| costs::measure(found(3, 1, *shards), *keys));
        }
        (Some("resize"), [nodes, stores]) => resize(*nodes, *stores as u16),
        (Some(_), _) => println!("nothing to run: the arguments of each run are listed in benches/capacity/main.rs"),
        (None, _) => {
            grown(&[4]);
            parts(24);
            cores(2, 3);
            costs::measure(found(3, 1, 12), 4 * BATCH_KEYS);
            resize(6, 1);
        }
    }
}
