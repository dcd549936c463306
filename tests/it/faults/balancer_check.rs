//! The health check for load balancers, in idle clusters. `network/haproxy.rs` tests it with a load balancer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dkc::types::ids::ShardId;

use crate::admin::get;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::faulty_disk::Fault;
use crate::harness::proxy::LinkFault;
use crate::harness::redis_client::RedisClient;
use crate::harness::server::await_that;

pub(crate) const CHECK: &str = "/readyz?balancer";
/// More than twice the time after which a store counts as cut off.
pub(crate) const WATCH: Duration = Duration::from_secs(10);
const WITHOUT_REDIS: &[&str] = &["--redis-protocol=false"];

fn passes(cluster: &Cluster, node: usize, path: &str) -> bool {
    get(cluster.node(node).unwrap().admin.as_ref().unwrap(), path).0 == 200
}

fn start(setup: Setup) -> Cluster {
    let cluster = Cluster::start(setup);
    await_that("all nodes pass", || {
        (0..cluster.len()).all(|node| passes(&cluster, node, "/readyz") && passes(&cluster, node, CHECK))
    });
    cluster
}

fn assert_running_nodes_keep_passing(cluster: &Cluster) {
    let began = Instant::now();
    await_that("the time is over", || {
        for node in (0..cluster.len()).filter(|&node| cluster.node(node).is_some()) {
            assert!(passes(cluster, node, CHECK), "node {node} fails after {:?}", began.elapsed());
        }
        began.elapsed() > WATCH
    });
}

fn shards_on(cluster: &Cluster, node: usize) -> BTreeSet<ShardId> {
    let stores = cluster.connect(node).status().unwrap().stores;
    stores.iter().flat_map(|store| &store.shards).map(|shard| shard.shard).collect()
}

#[test]
fn a_node_that_is_cut_off_fails_also_after_a_restart() {
    let mut cluster = start(Setup { proxied: true, flags: WITHOUT_REDIS, ..Setup::default() });
    cluster.isolate(0, LinkFault::Cut);
    await_that("the node fails", || !passes(&cluster, 0, CHECK));
    cluster.kill(0);
    cluster.start_node(0);
    assert!(!passes(&cluster, 0, CHECK), "it has reached no leader yet");
    cluster.network.heal();
    await_that("all nodes pass", || (0..3).all(|node| passes(&cluster, node, CHECK)));
}

#[test]
#[ignore = "it watches for 10 seconds: cargo xtask long"]
fn a_node_without_replicas_passes_until_it_is_cut_off() {
    let cluster = start(Setup { nodes: 9, shards: 1, proxied: true, flags: WITHOUT_REDIS, ..Setup::default() });
    assert_running_nodes_keep_passing(&cluster);
    let empty = (0..9).find(|&node| shards_on(&cluster, node).is_empty()).expect("there are 8 replicas at most");
    cluster.isolate(empty, LinkFault::Stalled);
    await_that("the node fails", || !passes(&cluster, empty, CHECK));
    cluster.network.heal();
    await_that("the node passes", || passes(&cluster, empty, CHECK));
}

#[test]
#[ignore = "it watches for 10 seconds: cargo xtask long"]
fn a_node_whose_replicas_all_belong_to_lost_shards_passes() {
    let mut cluster = start(Setup { nodes: 9, shards: 3, flags: WITHOUT_REDIS, ..Setup::default() });
    let (survivor, lost) = (8, ShardId(3));
    for node in [6, 7] {
        assert!(shards_on(&cluster, node).contains(&lost));
        cluster.kill(node);
    }
    assert_running_nodes_keep_passing(&cluster);
    assert_eq!(shards_on(&cluster, survivor), [lost].into());
    assert!(!passes(&cluster, survivor, "/readyz"), "an upgrade must not go on");
}

#[test]
#[ignore = "it watches for 10 seconds: cargo xtask long"]
fn a_node_whose_disk_hangs_passes_because_it_serves_through_the_others() {
    let cluster = start(Setup { faulty_disks: 1, ..Setup::default() });
    let Some(disk) = cluster.disk(0) else { return };
    let mut redis = RedisClient::connect(&cluster.endpoints()[0]);
    disk.set(Fault::Hanging(Instant::now() + 6 * WATCH));
    redis.ask("INCR first");
    assert_running_nodes_keep_passing(&cluster);
    for key in 0..20 {
        assert_eq!([redis.ask(&format!("INCR {key}")), redis.ask(&format!("GET {key}"))], [":1", "$1 1"]);
    }
    assert!(!passes(&cluster, 0, "/readyz"));
    disk.set(Fault::None);
}
