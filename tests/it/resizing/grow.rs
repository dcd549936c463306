//! Clusters grow, shrink and heal under load. No client may see an error, and each increment must count once.
//!
//! Short by default; `cargo xtask long grow::` measures with more data (variables `DKC_GROW_KEYS`, `DKC_GROW_SECONDS`,
//! `DKC_GROW_DEAD_AFTER` and `DKC_GROW_CONTROLLER`). Each step prints how long it took, what it moved, and what clients
//! noticed.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use dkc::client::blocking::Client;
use dkc::types::cluster::{ClusterChange, ClusterSettings, ClusterStatus, NodeState, NodeStatus};
use dkc::types::ids::{NodeNumber, ShardId};
use dkc::types::operator::{OperatorKey, PlannedNode};

use crate::harness::cluster::{Cluster, REPLACED_AFTER_MICROS, Setup};
use crate::harness::server::{STORES, TEST_TIMEOUT, await_that, variable};
use crate::harness::writers::{Noticed, Writers};
use crate::resizing::moves::Moves;

/// Shards without the meta shard.
const SHARDS: u32 = 12;
/// Their replicas and those of the meta shard, with three copies.
const REPLICAS: u32 = 3 * (SHARDS + 1);
/// The replicas of one of four nodes. Balancing evens out stores: each of the eight gets four or five replicas of the
/// counting shards. A node may also have the meta shard.
const QUARTER: std::ops::RangeInclusive<u32> = 8..=11;
/// For how long latencies are measured before and after each step, at least.
const CALM_MIN: Duration = Duration::from_millis(200);
/// Keys in a request.
const BATCH: u64 = 10_000;

/// A cluster, and a client that operates it.
struct Operator {
    cluster: Cluster,
    client: Client,
    key: OperatorKey,
    moves: Moves,
}

impl Operator {
    /// Adds counters to a cluster, so that there is something to move.
    fn new(cluster: Cluster) -> Operator {
        let (mut client, key) = (cluster.client(TEST_TIMEOUT), cluster.operator_key());
        for keys in counters() {
            let items: Vec<(String, i64)> = keys.into_iter().zip(1..).collect();
            client.increment_many(&items).expect("they are counted");
        }
        let mut operator = Operator { cluster, client, key, moves: Moves::default() };
        operator.await_status("the cluster knows its replicas", is_settled);
        operator
    }

    fn change(&mut self, change: ClusterChange) {
        self.client.change_cluster(self.key, change).expect("it is possible");
    }

    fn configure(&mut self, copies: u8) {
        self.change(ClusterChange::Configure(ClusterSettings {
            copies,
            dead_after_micros: dead_after().as_micros() as u64,
            balance: true,
        }));
    }

    /// Waits until the cluster looks like this, and returns its status.
    fn await_status(&mut self, what: &str, is_there: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
        self.await_answer(what, |client| match client.cluster_status() {
            Ok(status) if is_there(&status) => Ok(status),
            status => Err(status),
        })
    }

    /// Asks again and again until the answer is the right one.
    fn await_answer<T, E: Debug>(&mut self, what: &str, ask: impl Fn(&mut Client) -> Result<T, E>) -> T {
        let since = Instant::now();
        loop {
            let answer = ask(&mut self.client);
            self.moves.look(&self.cluster);
            match answer {
                Ok(answer) => return answer,
                Err(answer) => assert!(since.elapsed() < TEST_TIMEOUT, "{what}: {answer:#?}"),
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until nothing moves, and each of these nodes has between `replicas` replicas.
    fn await_balance(&mut self, what: &str, nodes: &[usize], replicas: std::ops::RangeInclusive<u32>) -> ClusterStatus {
        let has_share = |node: &NodeStatus| replicas.contains(&node.replicas);
        self.await_status(what, |status| {
            is_settled(status) && nodes.iter().all(|node| status.nodes.get(*node).is_some_and(has_share))
        })
    }

    /// Waits until each of four nodes has about a quarter of the replicas and of the leaders.
    fn await_quarters(&mut self) -> ClusterStatus {
        let nodes = self.cluster.present();
        let has_share = |node: &NodeStatus| QUARTER.contains(&node.replicas) && (2..=5).contains(&node.leaders);
        self.await_status("all have a quarter of the replicas and leaders", |status| {
            is_settled(status)
                && status.nodes.iter().map(|node| node.replicas).sum::<u32>() == REPLICAS
                && nodes.iter().all(|node| status.nodes.get(*node).is_some_and(has_share))
        })
    }

    /// The number of replicas of a node, when nothing moves.
    fn replicas_of(&mut self, node: usize) -> u32 {
        self.await_status("nothing moves", is_settled).nodes[node].replicas
    }

    /// Decommissions a node, and waits until it has at most this many replicas. Returns how many it has.
    fn decommission_until(&mut self, node: usize, replicas: u32) -> u32 {
        self.change(ClusterChange::Decommission(NodeNumber(node as u32 + 1)));
        // The leaders know it sooner than the controller.
        let id = self.cluster.id(node);
        await_that("replicas leave the node", || {
            self.moves.look(&self.cluster);
            self.moves.replicas_of(id) <= replicas
        });
        self.moves.replicas_of(id)
    }

    /// Cancels a decommission when half of the replicas have left the node.
    fn cancel_halfway(&mut self, node: usize) {
        let all = self.replicas_of(node);
        let left = self.decommission_until(node, all.div_ceil(2));
        match self.client.change_cluster(self.key, ClusterChange::Recommission(NodeNumber(node as u32 + 1))) {
            Ok(_) => println!("  cancelled with {left} of {all} replicas left"),
            // On a busy machine the cluster may be faster than this test.
            Err(error) => {
                assert_eq!(self.await_status("it answers", |_| true).nodes[node].state, NodeState::Removed, "{error}");
                println!("  the node was removed before the cancel; another one joins");
                await_that("its process ends", || self.cluster.has_left(node));
                self.cluster.join(0, None);
            }
        }
        self.await_quarters();
    }

    /// Checks that all counters have their values.
    fn check(mut self) {
        for keys in counters() {
            let counts = self.client.get(&keys).expect("they can be read");
            assert!(counts.into_iter().eq((1..=keys.len() as i64).map(Some)), "each was counted once");
        }
    }
}

/// The counters, in batches. Each has its position in its batch, from 1 on, as its value.
fn counters() -> impl Iterator<Item = Vec<String>> {
    let keys = variable("DKC_GROW_KEYS", 20_000);
    let name = |key| format!("a counter with a longer name {key}");
    (0..keys).step_by(BATCH as usize).map(move |first| (first..keys.min(first + BATCH)).map(name).collect())
}

/// Whether nothing splits or moves, and every shard has all its replicas.
pub(crate) fn is_settled(status: &ClusterStatus) -> bool {
    status.shards_lacking_copies == 0
        && status.splits_pending == 0
        && status.shards_without_leader == 0
        && status.nodes.iter().all(|node| node.pending_replicas == 0 && node.state != NodeState::Leaving)
}

/// Clients that increment, at a third of the rate that is possible.
fn start_writers(operator: &Operator) -> Writers {
    let writers = Writers::start(&operator.cluster);
    writers.slow_down_to_a_third(calm_time());
    writers
}

fn calm_time() -> Duration {
    Duration::from_secs(variable("DKC_GROW_SECONDS", 0)).max(CALM_MIN)
}

/// After this time an unreachable node counts as dead. By default the shortest that is possible.
fn dead_after() -> Duration {
    Duration::from_secs(variable("DKC_GROW_DEAD_AFTER", 5))
}

/// Does one step, waits until it is done, and prints what it moved and what clients noticed. `needed` is the number of
/// replicas that have to move, if that is known.
fn step(writers: &Writers, operator: &mut Operator, what: &str, needed: Option<u32>, run: impl FnOnce(&mut Operator)) {
    // The operator asks for the status all the time, so that this load is the same in all three measurements.
    let calm = |operator: &mut Operator| {
        let end = Instant::now() + calm_time();
        writers.watch(|| drop(operator.await_status("it answers", |_| Instant::now() >= end)))
    };
    println!("\n{what}");
    let before = calm(operator);
    operator.moves.reset();
    let meanwhile = writers.watch(|| run(operator));
    let afterwards = calm(operator);
    let (seconds, (moves, bytes)) = (meanwhile.took.as_secs_f64(), operator.moves.total());
    println!("  {seconds:.1} s, {moves} replicas received, {} MB", bytes / 1_000_000);
    for (when, Noticed { took, answers, p99, longest_silence }) in
        [("before", &before), ("meanwhile", &meanwhile), ("afterwards", &afterwards)]
    {
        println!(
            "  {when:<10} {:>6.0} increments/s, p99 {:>6.1} ms, the longest wait for an answer {:>5} ms",
            *answers as f64 / took.as_secs_f64(),
            p99.as_secs_f64() * 1_000.0,
            longest_silence.as_millis()
        );
    }
    // A plan that a slow node or an election interrupts may repeat a move, but replicas must not circulate.
    assert!(needed.is_none_or(|needed| moves <= needed + needed / 2), "{what}: {moves} moves, {needed:?} needed");
}

fn start(nodes: usize) -> Cluster {
    Cluster::start(Setup { nodes, shards: SHARDS, checkpoints: true, ..Setup::default() })
}

#[test]
fn a_node_joins_under_load_and_another_one_leaves() {
    let mut operator = Operator::new(start(3));
    let writers = start_writers(&operator);
    let status = operator.await_status("all nodes have reported", |status| {
        status.nodes.iter().all(|node| node.description.memory_bytes_max > 0)
    });
    let imagined = PlannedNode { stores: STORES, memory_bytes_max: status.nodes[0].description.memory_bytes_max };
    // A shard that has no leader at the moment is not planned.
    operator.await_answer("a new node would get a quarter of the replicas", |client| {
        let plan = client.plan_cluster(&[], &[imagined]);
        let is_right = plan.as_ref().is_ok_and(|plan| QUARTER.contains(&plan.replicas) && plan.problems.is_empty());
        if is_right { Ok(()) } else { Err(plan) }
    });
    step(&writers, &mut operator, "a fourth node joins", Some(*QUARTER.end()), |operator| {
        assert_eq!(operator.cluster.join(0, None), 3);
        operator.await_quarters();
    });
    step(&writers, &mut operator, "a decommission is cancelled halfway", None, |operator| operator.cancel_halfway(1));
    let leaving = operator.cluster.present()[1];
    let replicas = operator.replicas_of(leaving);
    step(&writers, &mut operator, "a node is decommissioned", Some(replicas), |operator| {
        operator.decommission_until(leaving, replicas * 3 / 4);
        operator.await_status("it is removed", |status| status.nodes[leaving].state == NodeState::Removed);
        await_that("its process ends with exit code 0", || operator.cluster.has_left(leaving));
        let status = operator.await_balance("the others have its replicas", &operator.cluster.present(), 13..=13);
        assert_eq!(status.nodes[leaving].replicas, 0);
    });
    writers.finish();
    operator.check();
}

#[test]
fn the_shards_of_a_lost_node_are_re_replicated_and_the_node_is_replaced() {
    let mut operator = Operator::new(start(4));
    let writers = start_writers(&operator);
    operator.configure(3);
    // The controller is the harder case: its successor first waits for reports of all nodes.
    let (loses_controller, mut lost) = (variable("DKC_GROW_CONTROLLER", 1) == 1, None);
    await_that("there is a controller", || {
        lost = (0..4).find(|node| operator.cluster.led_by(*node).contains(&ShardId::META) == loses_controller);
        lost.is_some()
    });
    let lost = lost.expect("it was waited for");
    let needed = operator.replicas_of(lost);
    step(&writers, &mut operator, "a node is lost, and its shards are re-replicated", Some(needed), |operator| {
        println!("  it is the controller: {}", operator.cluster.led_by(lost).contains(&ShardId::META));
        operator.cluster.lose(lost);
        let has_none = |status: &ClusterStatus| is_settled(status) && status.nodes[lost].replicas == 0;
        operator.await_status("all shards have three replicas again", has_none);
    });
    let is_unreachable = |status: &ClusterStatus| status.nodes[lost].silent_micros > REPLACED_AFTER_MICROS;
    operator.await_status("it can be replaced", is_unreachable);
    step(&writers, &mut operator, "a new node replaces it, with its address", Some(*QUARTER.end()), |operator| {
        assert_eq!(operator.cluster.join(operator.cluster.present()[0], Some(lost)), 4);
        let status = operator.await_quarters();
        assert_eq!(status.nodes[lost].state, NodeState::Removed);
    });
    writers.finish();
    operator.check();
}

#[test]
fn a_single_server_grows_to_five_nodes_and_returns_to_one_replica() {
    // With fewer than 1.5 shards for each of the ten stores, they would split.
    const SHARDS: u32 = 15;
    let mut operator = Operator::new(Cluster::start_single(SHARDS));
    let writers = start_writers(&operator);
    step(&writers, &mut operator, "a single server is restarted", None, |operator| operator.cluster.open_to_others());
    step(
        &writers,
        &mut operator,
        "one copy becomes three, and a new node crashes",
        Some(2 * (SHARDS + 1)),
        |operator| {
            let second = operator.cluster.join(0, None);
            operator.cluster.join(0, None);
            operator.configure(3);
            operator.cluster.kill(second);
            for number in 0..SHARDS {
                assert_eq!(operator.client.increment(format!("while it is down {number}"), 1), Ok(1));
            }
            operator.cluster.start_node(second);
            operator.await_balance("all nodes have all shards", &[0, 1, 2], 16..=16);
        },
    );
    step(&writers, &mut operator, "three copies become five", None, |operator| {
        operator.cluster.join(1, None);
        operator.cluster.join(2, None);
        operator.configure(5);
        operator.await_balance("all nodes have all shards", &[0, 1, 2, 3, 4], 16..=16);
    });
    step(&writers, &mut operator, "five copies become three", None, |operator| {
        operator.configure(3);
        // Each of the ten stores gets four or five replicas, and a node may also have the meta shard.
        operator.await_balance("all have their share", &[0, 1, 2, 3, 4], 8..=11);
    });
    step(&writers, &mut operator, "three copies become one", None, |operator| {
        operator.configure(1);
        // Two to four of the shards each, and one of the nodes also has the meta shard.
        operator.await_balance("all have their share", &[0, 1, 2, 3, 4], 2..=5);
    });
    writers.finish();
    operator.check();
}
