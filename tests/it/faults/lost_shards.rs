//! One busy tokio client, while two of five secure nodes are down.

use std::collections::BTreeSet;

use dkc::client::Options;
use dkc::client::core::Config;
use dkc::client::tokio::Client;
use dkc::types::ids::ShardId;
use tokio::task::JoinSet;

use super::balancer_check::CHECK;
use crate::admin::get;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::SECURE;
use crate::harness::server::{TEST_TIMEOUT, await_that};

/// More than a client's places.
const WAITING: i64 = 1_500;
/// With those, more than a session's window.
const HEALTHY: i64 = 3_000;

/// The meta shard begins with three replicas. It must have its five to survive the fault.
fn await_meta_shard(cluster: &Cluster) {
    let mut client = cluster.client(TEST_TIMEOUT);
    await_that("the meta shard has five voters", || {
        let statuses = (0..cluster.len()).map(|node| cluster.connect(node).status().expect("it runs"));
        let mut replicas = statuses.flat_map(|status| status.stores).flat_map(|store| store.shards);
        replicas.any(|one| one.shard == ShardId::META && one.peers.iter().filter(|peer| peer.is_voter).count() == 4)
            && client.cluster_status().expect("all nodes run").nodes.iter().all(|node| node.pending_replicas == 0)
    });
    // A new session is a later entry of the meta shard, so the change is committed by then.
    client.increment("first", 1).expect("all nodes run");
}

/// Two nodes, a key whose shard needs one of them, and a key whose shard does not.
fn choose_fault(cluster: &Cluster) -> ([usize; 2], String, String) {
    let replicas_on = |node| -> BTreeSet<_> {
        let status = cluster.connect(node).status().expect("it runs");
        status.stores.iter().flat_map(|store| &store.shards).map(|shard| shard.shard).collect()
    };
    let mut client = cluster.client(TEST_TIMEOUT);
    client.top_k(1).expect("all shards have leaders");
    let shards = client.shard_starts();

    let with_first = |other| {
        let lost = &replicas_on(0) & &replicas_on(other);
        let key = |is_lost| {
            let mut keys = (0..1_000).map(|number| format!("k{number}"));
            keys.find(|key| lost.contains(&shards[client.shard_of(key.as_bytes())].0) == is_lost)
        };
        Some(([0, other], key(true)?, key(false)?))
    };
    (1..cluster.len()).find_map(with_first).expect("two nodes share a shard")
}

fn start(client: &Client, key: &str, calls: i64) -> JoinSet<i64> {
    let call = |_| {
        let (client, key) = (client.clone(), key.to_owned());
        async move { client.increment(key, 1).await.expect("it counts") }
    };
    (0..calls).map(call).collect()
}

/// A node with a replica of the lost shard is not ready, but a load balancer must keep it: it serves the other shards.
fn assert_balancer_keeps_the_survivors(cluster: &Cluster) {
    let statuses = |path| -> Vec<_> {
        let survivors = (0..cluster.len()).filter_map(|node| cluster.node(node));
        survivors.map(|server| get(server.admin.as_ref().expect("it has an admin port"), path).0).collect()
    };
    await_that("a survivor reports the lost shard", || statuses("/readyz").contains(&503));
    await_that("all survivors pass the balancer's check", || statuses(CHECK) == [200; 3]);
    assert!(statuses("/readyz").contains(&503), "the shard is still lost");
}

#[test]
fn calls_for_a_lost_shard_let_others_pass_and_count_once_when_it_returns() {
    let mut cluster = Cluster::with_login(Setup { nodes: 5, stores: 2, shards: 10, flags: SECURE, ..Setup::default() });
    await_meta_shard(&cluster);
    let (nodes, lost, healthy) = choose_fault(&cluster);
    let with_limit = Options::from(Config { requests_max: 2_000, ..Config::new(&cluster.endpoints()) });
    let with_limit = with_limit.timeout(TEST_TIMEOUT).credentials(&cluster.credentials("admin.pem")).expect("valid");
    let options = [cluster.options(&cluster.endpoints(), TEST_TIMEOUT), with_limit];
    nodes.into_iter().for_each(|node| cluster.kill(node));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        // The first round overfills a session's window, so the client has noticed the fault when it ends.
        let clients = options.each_ref().map(Client::with_options);
        let mut waiting = Vec::new();
        for _ in 0..2 {
            waiting.extend(clients.iter().map(|client| start(client, &lost, WAITING)));
            for calls in clients.each_ref().map(|client| start(client, &healthy, HEALTHY)) {
                calls.join_all().await;
            }
        }
        assert!(waiting.iter_mut().all(|calls| calls.try_join_next().is_none()));
        assert_balancer_keeps_the_survivors(&cluster);

        nodes.into_iter().for_each(|node| cluster.start_node(node));
        let mut counts = BTreeSet::new();
        for calls in waiting {
            counts.extend(calls.join_all().await);
        }
        assert!(counts.into_iter().eq(1..=4 * WAITING));
        assert_eq!(clients[0].get(&[lost, healthy]).await, Ok(vec![Some(4 * WAITING), Some(4 * HEALTHY)]));
    });
}
