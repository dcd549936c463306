//! Watches how replicas move between nodes, and what `dkc status --watch` says about it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use dkc::types::ids::{NodeId, ShardId, Term};

use crate::harness::cluster::Cluster;
use crate::harness::server::{bare_command_of, dkc};
use crate::harness::writers::print_beside_limit;

/// The default of `--checkpoint-rate`.
const BYTES_PER_SECOND: f64 = (64 << 20) as f64;

/// Counts each replica that is added to a shard, also one that is removed again later.
#[derive(Default)]
pub(crate) struct Moves {
    /// The nodes of each shard, as its latest leader has reported them.
    members: BTreeMap<ShardId, (Term, BTreeSet<NodeId>)>,
    /// How many replicas each node has received, and their bytes.
    received: BTreeMap<NodeId, (u32, u64)>,
}

impl Moves {
    /// Asks the leaders for their replicas. Call it more often than the controller plans.
    pub(crate) fn look(&mut self, cluster: &Cluster) {
        for status in cluster.statuses() {
            for shard in status.stores.iter().flat_map(|store| &store.shards).filter(|shard| shard.role == "leader") {
                let nodes: BTreeSet<_> = shard.peers.iter().map(|peer| peer.place.node).chain([status.node]).collect();
                let (term, known) = self.members.entry(shard.shard).or_insert_with(|| (shard.term, nodes.clone()));
                if shard.term < *term {
                    continue;
                }
                for node in nodes.difference(known) {
                    let (replicas, bytes) = self.received.entry(*node).or_default();
                    *replicas += 1;
                    *bytes += shard.memory_bytes;
                }
                (*term, *known) = (shard.term, nodes);
            }
        }
    }

    /// The number of replicas that a node has.
    pub(crate) fn replicas_of(&self, node: NodeId) -> u32 {
        self.members.values().filter(|(_, nodes)| nodes.contains(&node)).count() as u32
    }

    /// Counts from 0 again.
    pub(crate) fn reset(&mut self) {
        self.received.clear();
    }

    /// The replicas that all nodes have received, and their bytes.
    pub(crate) fn total(&self) -> (u32, u64) {
        self.received.values().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }

    /// How long the moves may take: for the busiest node 1.3 times the time of its bytes, and a second for each replica.
    pub(crate) fn seconds_max(&self) -> f64 {
        let seconds = |(replicas, bytes): &(u32, u64)| 1.3 * *bytes as f64 / BYTES_PER_SECOND + f64::from(*replicas);
        self.received.values().map(seconds).fold(0.0, f64::max)
    }
}

/// A running `dkc status --watch`, killed when dropped.
pub(crate) struct StatusWatch {
    child: Child,
    /// Its lines, and when they were printed.
    lines: Receiver<(Instant, String)>,
}

impl StatusWatch {
    pub(crate) fn start(cluster: &Cluster) -> StatusWatch {
        let mut command = bare_command_of(dkc());
        command.args(["--endpoints", &cluster.endpoints().join(","), "status", "--watch"]).stderr(Stdio::null());
        let mut child = command.spawn().expect("dkc runs");
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send((Instant::now(), line)))
        });
        StatusWatch { child, lines }
    }

    /// Compares the time left of a leaving node with the truth, as it was shown when a `quarter` of its replicas had left.
    pub(crate) fn print_time_left(&self, quarter: Instant, end: Instant) {
        let mut lines = self.lines.try_iter().filter(|(at, _)| (quarter..end).contains(at));
        let state = |line: &str| line.split("  ").find(|cell| cell.starts_with("leaving")).map(str::to_owned);
        let Some((at, state)) = lines.find_map(|(at, line)| Some((at, state(&line)?))) else {
            return println!("  the node has left before the status was shown again");
        };
        let truth = (end - at).as_secs_f64();
        println!("  at 25 % the status says {state:?}; {truth:.1} s were left");
        let error = seconds_left(&state).map_or(f64::INFINITY, |shown| (shown / truth - 1.0).abs());
        print_beside_limit("relative error of the time left", error, 1.0 / 3.0);
    }
}

impl Drop for StatusWatch {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The time in a state such as "leaving, 3.90 GiB of 9.80 GiB left, 48 s".
fn seconds_left(state: &str) -> Option<f64> {
    let (number, unit) = state.rsplit_once(", ")?.1.split_once(' ')?;
    let (_, seconds) = [("s", 1.0), ("min", 60.0), ("h", 3_600.0)].into_iter().find(|(name, _)| *name == unit)?;
    Some(number.parse::<f64>().ok()? * seconds)
}
