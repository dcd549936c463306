//! What the measured clusters and their control have in common: how they start, their loads, and how a rate is computed.

use crate::args::{ClustersArgs, options_for};
use crate::load::mix::Operation;
use crate::load::owners::LISTED_KEYS_MAX;
use crate::local_cluster::LocalCluster;
use crate::plan::Plan;
use crate::process::{Folder, dkc_server};
use crate::run::Measured;
use anyhow::bail;
use dkc::client::Options;
use dkc::types::error::ErrorCode;
use std::process::Command;
use std::time::Duration;

/// How long a cluster that is ready may take to send its map.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(30);

/// The loads: a name, the connections, and the other arguments of `dkc-bench run` besides endpoint, duration and keys.
pub(super) const LOADS: [(&str, u32, &str); 7] = [
    ("one increment at a time", 1, "--depth 1 --batch 1"),
    ("one on each of 50 connections", 50, "--depth 1 --batch 1"),
    ("batches of 1,024 in flight", 4, "--depth 4 --batch 1024"),
    ("gets, 50 connections", 50, "--depth 1 --batch 1 --op get"),
    ("local gets, 50 connections", 50, "--depth 1 --batch 1 --op get --local"),
    ("top 100", 1, "--depth 1 --op top --k 100"),
    ("a fixed rate of increments", 50, "--batch 1 --rate"),
];

/// The name and the arguments of each load, for a generator with this many threads.
pub(super) fn loads(threads: u32) -> [(&'static str, String); 7] {
    LOADS.map(|(name, connections, others)| match threads > 1 && connections > 1 {
        true => (name, format!("--threads {threads} --connections {} {others}", connections * threads)),
        false => (name, format!("--connections {connections} {others}")),
    })
}

/// The loads that `--stores` appends. The depth keeps a store busy during its log writes. A short TTL keeps the ids of a
/// fast machine within its memory.
pub(super) const ROUTED_LOADS: [(&str, &str); 2] = [
    ("routed batches of 1,024", "--route --depth 64 --batch 1024"),
    ("routed batches of 1,024 events", "--route --depth 64 --batch 1024 --op event --id-ttl 1"),
];
/// The keys of a load. A routed load has as many for each store: smaller tables would be faster by the CPU's caches.
const KEYS: u64 = 100_000;

/// The name and the arguments of each routed load.
pub(super) fn routed_loads(threads: u32, connections: u32) -> [(&'static str, String); 2] {
    let keys = LISTED_KEYS_MAX.min(KEYS * u64::from(connections));
    let size = format!("--threads {threads} --connections {connections} --keys {keys}");
    ROUTED_LOADS.map(|(name, others)| (name, format!("{size} {others}")))
}

/// Starts a cluster with this many stores on each node. `name` distinguishes its directory from the others of this run.
pub(super) fn start(args: &ClustersArgs, name: &str, stores: u16, shards: u32) -> anyhow::Result<LocalCluster> {
    let folder = Folder(args.dir.join(format!("dkc-bench-{}-{name}", std::process::id())));
    let mut flags = vec![format!("--stores={stores}"), format!("--shards={shards}")];
    flags.extend(args.wal_segment.iter().map(|size| format!("--wal-segment={size}")));
    LocalCluster::start(Command::new(dkc_server(args.server.clone())?), folder, args.nodes, &flags)
}

pub(super) fn options_of(endpoint: &str) -> Options {
    options_for(&[endpoint.to_owned()], None).timeout(CONNECT_MAX)
}

/// Completes the arguments of a load.
pub(super) fn plan_of(args: &ClustersArgs, endpoint: &str, load: &str) -> anyhow::Result<Plan> {
    let seconds = args.seconds.as_secs_f64().to_string();
    let rate = args.rate.to_string();
    let keys = KEYS.to_string();
    let mut words = vec!["--seconds", &seconds];
    if !load.contains("--keys") {
        words.extend(["--keys", &keys]);
    }
    words.extend(load.split(' '));
    if load.ends_with("--rate") {
        words.push(&rate);
    }
    Plan::for_own_server(endpoint, &words)
}

/// The only operation of a load.
pub(super) fn operation_of(plan: &Plan) -> Operation {
    plan.mix.operations().next().unwrap_or(Operation::Increment)
}

/// What a load has completed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Throughput {
    /// Keys or top requests per second.
    pub(super) rate: f64,
    /// Keys of a routed load that were refused with `Overloaded`.
    pub(super) overloaded: u64,
}

impl Throughput {
    /// # Errors
    /// A connection broke, or keys were refused for another reason than the overload of a routed load.
    pub(super) fn of(plan: &Plan, measured: &Measured) -> anyhow::Result<Throughput> {
        if let Some(failure) = measured.failures().next() {
            bail!("{failure}");
        }

        let operation = operation_of(plan);
        let tally = measured.tallies.of(operation);
        // A routed load grows with the stores. If they share too few cores, backpressure is a result and no failure.
        let overloaded = tally.refused.get(&(ErrorCode::Overloaded as u8)).copied().filter(|_| plan.route).unwrap_or(0);
        if tally.refused.values().sum::<u64>() > overloaded
            && let Some((code, count)) = tally.refused_by_name().max_by_key(|(code, _)| code != "Overloaded")
        {
            bail!("{count} keys were refused with {code}");
        }

        // A top request has no keys.
        let answered = if operation == Operation::Top { tally.requests } else { tally.keys };
        Ok(Throughput { rate: answered as f64 / measured.elapsed.as_secs_f64().max(1e-9), overloaded })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_load_parses_as_a_valid_plan() {
        for (name, load) in [1, 128].into_iter().flat_map(loads).chain(routed_loads(128, 4_096)) {
            let rate = load.ends_with("--rate").then_some("1000");
            let words: Vec<&str> = load.split(' ').chain(rate).collect();
            assert!(Plan::parse(&words).is_ok_and(|plan| plan.keys <= LISTED_KEYS_MAX), "{name}");
        }
    }
}
