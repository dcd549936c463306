//! Runs a plan: connects, starts the generators, and collects what they measured.

use crate::dkc_protocol::DkcProtocol;
use crate::load::connection::{LoadConnection, Record};
use crate::load::distribution::{Distribution, Share};
use crate::load::generator::{Generator, Lateness, ThreadResults};
use crate::load::outages::{Outage, Outages};
use crate::load::owners::{Owners, await_leaders, in_turn, leaders_of};
use crate::load::tally::Tallies;
use crate::namespace::Clock;
use crate::plan::Plan;
use crate::protocol::Protocol;
use crate::results::steal::{CpuTicks, Steal};
use crate::topology::{Topology, nodes_by_address};
use crate::{control, warn};
use dkc::client::blocking::Connection;
use dkc::wire::client::Welcome;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

/// How long to wait, after the start of a cluster, until each store leads a shard.
const SPREAD_MAX: Duration = Duration::from_secs(20);
/// From this many nodes on, requests are batched by shard. A batch of random keys would have a part for almost every shard.
const BY_SHARD_NODES_MIN: usize = 9;
/// Keys for each shard that batches by shard need.
const BY_SHARD_KEYS_MIN: u64 = 32;

/// The results of all connections.
pub(crate) struct Measured {
    /// From the end of the warm-up to the last answer.
    pub(crate) elapsed: Duration,
    pub(crate) tallies: Tallies,
    /// One per connection.
    pub(crate) records: Vec<Record>,
    pub(crate) outages: Vec<Outage>,
    pub(crate) cost: Cost,
    /// Of this machine, warm-up included. `None` if the system does not tell.
    pub(crate) steal: Option<Steal>,
    /// Only for an open loop.
    pub(crate) lateness: Option<Lateness>,
}

impl Measured {
    /// The node and the reason of each break of a connection.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &str> {
        self.records.iter().flat_map(|record| &record.failures).map(String::as_str)
    }
}

/// The resources that the generator itself used, warm-up included.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// CPU time of all threads.
    pub(crate) cpu_time: Duration,
    /// The share of its time in which the busiest thread used a CPU.
    pub(crate) busiest_thread_percent: f64,
    /// From start to end.
    pub(crate) elapsed: Duration,
    /// Requests sent.
    pub(crate) requests: u64,
}

/// A finished run.
pub(crate) struct Outcome {
    /// The addresses of the connections, without duplicates.
    pub(crate) addresses: Vec<String>,
    pub(crate) topology: Topology,
    pub(crate) measured: Measured,
    /// A connection besides the load, for requests before and after it.
    pub(crate) control: Connection,
}

/// Runs a plan, after completing it with the server's map and time.
///
/// # Errors
/// A connection could not be opened; then nothing was sent. Connections that fail later are part of the outcome.
pub(crate) fn run(plan: &mut Plan) -> anyhow::Result<Outcome> {
    let mut control = control::connect(plan, &plan.options)?;
    let mut survey = control::survey(plan, &control)?;
    let mut addresses = if plan.route {
        let map = await_leaders(SPREAD_MAX, || {
            control = control::connect(plan, &plan.options)?;
            survey = control::survey(plan, &control)?;
            Ok(control::with_present_leaders(control.welcome(), &survey))
        })?;
        route(plan, &map, &control)?
    } else {
        let map = control::with_present_leaders(control.welcome(), &survey);
        batch_by_shard(plan, &map).unwrap_or_else(|| addresses(plan, &control))
    };
    addresses.truncate(plan.connections);

    // A connection that is dialed again must not load another cluster that was started at its address.
    let welcome = control.welcome();
    plan.options = plan.options.clone().cluster(welcome.cluster_id);
    plan.nodes = nodes_by_address(welcome, &survey);
    let topology = Topology::new(plan, welcome, &survey, &addresses);
    topology.warnings().iter().for_each(|warning| warn(warning));

    // The status and the validation need a node after the run, when the given ones may be down.
    if plan.spread {
        let given = plan.options.endpoints();
        let others = survey.nodes.iter().map(|node| &node.address).filter(|address| !given.contains(address));
        let endpoints: Vec<String> = given.iter().chain(others).cloned().collect();
        plan.options = plan.options.clone().with_endpoints(&endpoints);
    }

    plan.clock = Clock::read(plan)?;
    let measured = measure::<DkcProtocol>(plan, &addresses)?;
    Ok(Outcome { addresses, topology, measured, control })
}

/// Lets each connection send only the keys of its store. Returns the addresses of the stores that lead shards.
fn route(plan: &mut Plan, map: &Welcome, control: &Connection) -> anyhow::Result<Vec<String>> {
    let leaders = leaders_of(map);
    let owners = Owners::of(&leaders)?.within(&plan.namespace).with_listed_keys(plan);
    plan.fit_to_stores(owners.stores());
    plan.owners = Some(Arc::new(owners));
    if are_stores_reachable(plan, control) {
        return Ok(addresses_of(&leaders));
    }
    anyhow::ensure!(
        leaders.stores.len().min(plan.connections) == 1,
        "--route needs the address of each store, but the server advertises another address than the one given"
    );
    Ok(vec![control.endpoint().to_owned()])
}

/// Gives each request the keys of one shard, if the cluster is large and that does not change the load. Then returns the
/// addresses of the stores that lead shards.
fn batch_by_shard(plan: &mut Plan, welcome: &Welcome) -> Option<Vec<String>> {
    let nodes: BTreeSet<_> = welcome.stores.iter().map(|store| store.node).collect();
    // Every connection sends at the same rate, which fits only keys that are spread evenly over the shards.
    let has_enough_keys = plan.keys >= BY_SHARD_KEYS_MIN * welcome.shards.len() as u64;
    let is_even = matches!(plan.distribution, Distribution::Uniform) && has_enough_keys;
    if !plan.allows_by_shard || !is_even || nodes.len() < BY_SHARD_NODES_MIN {
        return None;
    }
    let leaders = leaders_of(welcome);
    // A server that has just started may still name a leader on a node that was removed.
    let owners = Owners::of(&leaders).ok()?;
    (plan.owners, plan.by_shard) = (Some(Arc::new(owners.within(&plan.namespace))), true);
    Some(addresses_of(&leaders))
}

/// Connects to the addresses in turn, and puts the plan's load on them.
///
/// # Errors
/// As [`run`].
pub(crate) fn measure<P: Protocol>(plan: &Plan, addresses: &[String]) -> anyhow::Result<Measured> {
    allow_many_files();
    let mut connections: Vec<Vec<LoadConnection<P>>> = (0..plan.threads).map(|_| Vec::new()).collect();
    for number in 0..plan.connections {
        let address = &addresses[number % addresses.len()];
        let opened = P::open(plan, address, Instant::now() + plan.dial_timeout)?;
        // A thread gets neighbours, which go to different nodes. So it can keep its schedule while one node restarts.
        connections[number * plan.threads / plan.connections].push(LoadConnection::new(plan, number, address, opened));
    }
    let (ticks, start) = (CpuTicks::read(), Instant::now());
    let outages = Outages::new(plan, start);
    let driven: Vec<ThreadResults> = thread::scope(|scope| {
        let drive = |(number, connections)| {
            let share = Share { number: number as u64, of: plan.threads as u64 };
            let outages = &outages;
            let builder = thread::Builder::new().name(format!("generator-{number}"));
            builder.spawn_scoped(scope, move || Ok(Generator::new(plan, share, connections, outages, start)?.run()))
        };
        let threads: Vec<_> = connections.into_iter().enumerate().map(drive).collect::<Result<_, _>>()?;
        let join = |thread: ScopedJoinHandle<'_, _>| thread.join().expect("a panic ends the process");
        anyhow::Ok(threads.into_iter().map(join).collect::<Result<_, std::io::Error>>()?)
    })?;
    let steal = Steal::since(ticks);
    Ok(Measured { outages: outages.into_list(), steal, ..gather(plan, start, driven) })
}

/// Raises the limit of open files, and so of connections, to the hard limit. If that fails or is not enough, connecting
/// reports it.
fn allow_many_files() {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

fn gather(plan: &Plan, start: Instant, driven: Vec<ThreadResults>) -> Measured {
    let end = driven.iter().map(|thread| thread.end).max();
    let elapsed = end.map_or(Duration::ZERO, |end| end - start);
    let percent =
        |thread: &ThreadResults| 100.0 * thread.cpu_time.as_secs_f64() / (thread.end - start).as_secs_f64().max(1e-9);
    let busiest_thread_percent = driven.iter().map(percent).fold(0.0, f64::max);
    let measured_from = start + plan.warmup;
    let (mut tallies, mut lateness, mut cpu_time) = (Tallies::new(measured_from), None::<Lateness>, Duration::ZERO);
    let (mut last_answer, mut records) = (None, Vec::new());
    for thread in driven {
        tallies.merge(&thread.tallies);
        cpu_time += thread.cpu_time;
        last_answer = last_answer.max(thread.last_answer);
        records.extend(thread.records);
        match (&mut lateness, thread.lateness) {
            (Some(sum), Some(other)) => sum.merge(&other),
            (sum, other) => *sum = sum.take().or(other),
        }
    }
    records.sort_by_key(|&(number, _)| number);
    let records: Vec<Record> = records.into_iter().map(|(_, record)| record).collect();
    let requests = records.iter().map(|record| record.sent).sum();
    let cost = Cost { cpu_time, busiest_thread_percent, elapsed, requests };
    let elapsed = last_answer.map_or(Duration::ZERO, |last| last.saturating_duration_since(measured_from));
    Measured { elapsed, tallies, records, outages: Vec::new(), cost, steal: None, lateness }
}

/// The addresses for the connections, which take the nodes in turn.
pub(crate) fn addresses(plan: &Plan, control: &Connection) -> Vec<String> {
    if plan.spread && are_stores_reachable(plan, control) {
        addresses_of(control.welcome())
    } else {
        vec![control.endpoint().to_owned()]
    }
}

/// The addresses of the stores, in the order in which they get connections.
pub(crate) fn addresses_of(welcome: &Welcome) -> Vec<String> {
    in_turn(&welcome.stores).into_iter().map(|store| store.address.clone()).collect()
}

/// Whether the advertised addresses lead to the server. Those of a copy of a single server lead to the original.
fn are_stores_reachable(plan: &Plan, control: &Connection) -> bool {
    control.store_addresses(plan.dial_timeout).iter().eq(control.welcome().stores.iter().map(|store| &store.address))
}

#[cfg(test)]
mod tests;
