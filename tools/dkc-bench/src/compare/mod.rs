//! Compares dkc with Redis and Valkey servers that are as durable, and with what the machine itself can do.
//!
//! On a machine with other load, figures from different minutes cannot be compared. So everything is measured in one
//! run, in short slices that take turns. The order within a load rotates from round to round. Ratios are taken within
//! each round, from neighbouring slices. The report shows the median over all rounds, with the lowest and the highest.
//!
//! The same loop drives all servers ([`crate::load::generator`]), so the cost of the generator is the same for all. A
//! comparison is fair only if the peer writes and syncs its log before it answers, as dkc does. So its settings are read,
//! and without that no ratio with it is reported.

mod bare_loop;
mod baseline;
mod library;
pub(crate) mod pipeline;
pub(crate) mod redis;
mod replicas;
pub(crate) mod summary;

use crate::args::{CompareArgs, Load, options_for};
use crate::control;
use crate::dkc_protocol::DkcProtocol;
use crate::load::distribution::Distribution;
use crate::load::event_ids::EventIds;
use crate::load::mix::{Mix, Operation};
use crate::load::owners::{Owners, await_leaders};
use crate::plan::{LoopKind, Plan, Until, random_prefix};
use crate::protocol::Protocol;
use crate::results::environment::Environment;
use crate::results::processor::{listening_at, time_of, time_of_thread};
use crate::results::steal::{CpuTicks, Steal};
use crate::run::{addresses, measure};
use crate::warn;
use anyhow::Context;
use bare_loop::BareLoop;
use baseline::{DurableFile, Echo};
use dkc::client::Options;
use dkc::client::blocking::Connection;
use dkc::types::consistency::ReadConsistency;
use dkc::types::prng::mix;
use hdrhistogram::Histogram;
use library::Library;
use pipeline::Pipeline;
use redis::{Redis, RedisSettings, sorted_set};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use summary::{Sample, Summary};

/// One part in this many of each slice is warm-up.
const WARMUP_PART: u32 = 5;
/// How many slices in a row may pass without an answer before the comparison fails.
const EMPTY_SLICES_MAX: usize = 10;
const KEY_BYTES: usize = 16;
/// Keys that a top request asks for.
const TOP_KEYS: u32 = 10;

impl Load {
    /// The name in JSON.
    fn name(self) -> &'static str {
        match self {
            Load::One => "one",
            Load::Many => "many",
            Load::Batches => "batches",
            Load::Top => "top",
        }
    }

    /// Connections, requests in flight on each, increments per request.
    fn shape(self, args: &CompareArgs) -> (usize, usize, usize) {
        match self {
            Load::One => (1, 1, 1),
            Load::Many | Load::Top => (args.connections as usize, 1, 1),
            Load::Batches => (args.batch_connections as usize, args.batch_depth as usize, args.batch as usize),
        }
    }

    /// What is measured under this load.
    fn contestants(self) -> &'static [Contestant] {
        use Contestant::{
            BareLoop, CopiedWrite, Dkc, DkcLibrary, DkcRouted, DkcValues, DurableWrite, Echo, Other, Redis, Valkey,
        };
        match self {
            Load::One => &[Dkc, Other, DkcLibrary, Redis, Valkey, BareLoop, DurableWrite, Echo, CopiedWrite],
            Load::Many => &[Dkc, Other, DkcRouted, Redis, Valkey, BareLoop],
            Load::Batches => &[Dkc, Other, DkcValues, Redis, Valkey],
            Load::Top => &[Dkc, Other, Redis, Valkey],
        }
    }
}

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contestant {
    Dkc,
    /// Another dkc server.
    Other,
    /// dkc, when it answers with the new counts, as Redis always does.
    DkcValues,
    /// dkc, when each connection only sends keys that its store owns.
    DkcRouted,
    /// dkc through its client library, which sends each increment to the store that owns its key and gets the new
    /// count.
    DkcLibrary,
    Redis,
    Valkey,
    /// A server that only receives, writes and answers.
    BareLoop,
    DurableWrite,
    Echo,
    /// A write and an echo, as a leader and its followers on this machine need them.
    CopiedWrite,
}

impl Contestant {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Contestant::Dkc => "dkc",
            Contestant::Other => "other dkc",
            Contestant::DkcValues => "dkc, values",
            Contestant::DkcRouted => "dkc, routed",
            Contestant::DkcLibrary => "dkc, client library",
            Contestant::Redis => "redis",
            Contestant::Valkey => "valkey",
            Contestant::BareLoop => "bare loop",
            Contestant::DurableWrite => "durable write",
            Contestant::Echo => "tcp echo",
            Contestant::CopiedWrite => "copied write",
        }
    }
}

/// A server under test.
struct Server {
    addresses: Vec<String>,
    /// Its processes, as far as they are known.
    processes: Vec<u32>,
}

impl Server {
    fn of_dkc(plan: &Plan, control: &Connection) -> Server {
        Server { addresses: addresses(plan, control), processes: processes_of(plan, control) }
    }

    /// Only the primary gets requests, but its replicas use processor time too.
    fn of_peer(args: &CompareArgs, who: Contestant, endpoint: &str) -> anyhow::Result<Server> {
        let addresses = vec![endpoint.to_owned()];
        let mut all = addresses.clone();
        if args.wait_replicas {
            all.extend(replicas::find(&options_of(args, who), endpoint, args.server.dial_timeout).context(who.name())?);
        }
        Ok(Server { addresses, processes: listening_at(&all) })
    }

    /// Its processor time so far, if that is known.
    fn used(&self) -> Option<Duration> {
        time_of(&self.processes).ok().filter(|_| !self.processes.is_empty())
    }
}

/// Everything that the contestants need.
struct Contest<'a> {
    args: &'a CompareArgs,
    prefix: String,
    /// dkc, and the other servers that take part.
    servers: BTreeMap<Contestant, Server>,
    owners: Arc<Owners>,
    file: DurableFile,
    echo: Echo,
    bare_loop: BareLoop,
    /// Only if shards have replicas.
    copied: Option<Echo>,
    library: Library,
    /// The servers that may have the sorted set.
    filled: Vec<Contestant>,
}

/// Measures and reports. Returns whether the clean-up has succeeded, too.
///
/// # Errors
/// A server cannot be reached, or a request failed or was refused: then there is nothing to compare.
pub(crate) fn execute(args: &CompareArgs) -> anyhow::Result<bool> {
    let prefix = random_prefix().map_err(anyhow::Error::msg)?;
    let all = plan(args, Load::Many, Contestant::Dkc, &prefix);
    let mut control = control::connect(&all, &all.options)?;
    let environment = Environment::new(Some(&control.status()?));
    let mut servers = BTreeMap::from([(Contestant::Dkc, Server::of_dkc(&all, &control))]);
    let mut peers = Vec::new();
    for (who, endpoint) in [(Contestant::Redis, &args.redis), (Contestant::Valkey, &args.valkey)] {
        let Some(endpoint) = endpoint else { continue };
        let deadline = Instant::now() + args.server.dial_timeout;
        peers.push((who, RedisSettings::ask(&options_of(args, who), endpoint, deadline)?));
        servers.insert(who, Server::of_peer(args, who, endpoint)?);
    }
    let prepare =
        |who: Contestant| args.warm_up.prepare(&options_of(args, who).timeout(args.server.timeout)).context(who.name());
    let mut log_state = prepare(Contestant::Dkc)?;
    if args.other.is_some() {
        let control = control::connect(&all, &options_of(args, Contestant::Other))?;
        servers.insert(Contestant::Other, Server::of_dkc(&all, &control));
        log_state = log_state.min(prepare(Contestant::Other)?);
    }
    let welcome = || {
        let connection = control::connect(&all, &all.options)?;
        Ok(control::with_present_leaders(connection.welcome(), &control::survey(&all, &connection)?))
    };
    let owners = Owners::of(&await_leaders(args.server.timeout, welcome)?)?;
    let (connections, stores) = (all.connections, owners.stores());
    if args.loads.contains(&Load::Many) && connections < stores {
        let (name, shards) = (Contestant::DkcRouted.name(), owners.shards_of_first(stores));
        let loaded = owners.shards_of_first(connections);
        warn(&format!("\"{name}\" loads only {loaded} of {shards} shards; use --connections {stores}"));
    }
    let mut contest = Contest {
        args,
        servers,
        owners: Arc::new(owners.with_listed_keys(&plan(args, Load::Many, Contestant::DkcRouted, &prefix))),
        file: DurableFile::create(&args.dir)?,
        echo: Echo::start()?,
        bare_loop: BareLoop::start(&args.dir)?,
        copied: (args.replicas > 1).then(|| Echo::copied(&args.dir, args.replicas)).transpose()?,
        library: Library::connect(&all.options.clone().timeout(args.server.timeout), &prefix, args.keys)?,
        filled: Vec::new(),
        prefix,
    };

    let ticks = CpuTicks::read();
    let measured = contest.run();
    let steal = Steal::since(ticks);

    let is_clean = contest.delete_sorted_sets();
    let (summary, slice) = measured?;
    let report = summary::Report {
        summary: &summary,
        environment: &environment,
        peers: &peers,
        waits_for_replicas: args.wait_replicas,
        is_direct: contest.file.is_direct,
        rounds: args.rounds,
        slice,
        has_values: args.values,
        steal,
        log_state,
    };
    args.output.write(&report.json(), |out| report.text(out))?;
    Ok(is_clean)
}

/// The processes of all nodes, if they run on this machine.
fn processes_of(plan: &Plan, control: &Connection) -> Vec<u32> {
    listening_at(&control.store_addresses(plan.dial_timeout))
}

/// How to connect to the server of a contestant. Each gets only its own credentials.
fn options_of(args: &CompareArgs, who: Contestant) -> Options {
    match who {
        Contestant::Redis => options_for(args.redis.as_slice(), args.redis_credentials.as_ref()),
        Contestant::Other => options_for(args.other.as_slice(), args.other_credentials.as_ref()),
        Contestant::Valkey | Contestant::BareLoop => options_for(&[], None),
        _ => args.server.options(),
    }
}

fn plan(args: &CompareArgs, load: Load, who: Contestant, prefix: &str) -> Plan {
    let (connections, depth, batch) = load.shape(args);
    Plan {
        options: options_of(args, who),
        dial_timeout: args.server.dial_timeout,
        timeout: args.server.timeout,
        namespace: dkc::client::Namespace::default(),
        clock: None,
        connections,
        threads: 1,
        spread: true,
        route: false,
        allows_by_shard: false,
        by_shard: false,
        owners: None,
        nodes: BTreeMap::new(),
        per_store: None,
        redials: false,
        depth,
        batch,
        keys: args.keys,
        key_bytes: KEY_BYTES,
        prefix: prefix.to_owned(),
        distribution: Distribution::Uniform,
        mix: Mix::only(if load == Load::Top { Operation::Top } else { Operation::Increment }),
        event_ids: EventIds::default(),
        throttle: crate::plan::throttle(None, None).expect("the defaults are valid"),
        want_values: args.values || who == Contestant::DkcValues,
        sessions: true,
        replica_wait: None,
        read_consistency: ReadConsistency::Linearizable,
        top_keys: TOP_KEYS,
        loop_kind: LoopKind::Closed,
        until: Until::Elapsed(Duration::ZERO),
        stop_at: std::sync::Arc::default(),
        warmup: Duration::ZERO,
        seed: 0,
        validate: false,
        hgrm: None,
    }
}

impl Contest<'_> {
    /// Measures all rounds. Returns the results, and the length of a slice.
    fn run(&mut self) -> anyhow::Result<(Summary, Duration)> {
        let args = self.args;
        let (mut increments, mut top) =
            (self.summary(&[Load::One, Load::Many, Load::Batches]), self.summary(&[Load::Top]));
        let slice = args.seconds / (args.rounds * (increments.slices() + top.slices()) as u32);
        let rounds = |contest: &mut Self, summary: &mut Summary| {
            let mut round = |round| summary.round(round, |load, who| contest.slice(load, who, slice, round as u64));
            (0..args.rounds as usize).try_for_each(&mut round)
        };
        rounds(self, &mut increments)?;
        // The sorted sets come last: a peer that rewrites its log would write them too, and count more slowly.
        if top.slices() > 0 {
            let set = sorted_set(&self.prefix);
            for &who in self.servers.keys() {
                self.filled.push(who);
                self.send_to(who, |pipeline| fill(pipeline, &set, args.keys)).context("cannot fill the sorted set")?;
            }
            rounds(self, &mut top)?;
        }
        increments.append(top);
        Ok((increments, slice))
    }

    /// An empty summary of the `loads` that were chosen.
    fn summary(&self, loads: &[Load]) -> Summary {
        let takes_part = |load: Load, who: &Contestant| match who {
            // Without further writes, replicas acknowledge only once a second.
            Contestant::Redis | Contestant::Valkey if load == Load::One && self.args.wait_replicas => false,
            Contestant::Redis | Contestant::Valkey | Contestant::Other => self.servers.contains_key(who),
            Contestant::CopiedWrite => self.copied.is_some(),
            Contestant::DkcValues => !self.args.values,
            _ => true,
        };
        let mut summary = Summary::new();
        for &load in loads.iter().filter(|load| self.args.loads.contains(load)) {
            let contestants = load.contestants().iter().copied().filter(|who| takes_part(load, who));
            summary.add(load, contestants.collect(), load.shape(self.args));
        }
        summary
    }

    /// Deletes the sorted set wherever that is possible, and reports the failures. Returns whether there were none.
    fn delete_sorted_sets(&self) -> bool {
        let (set, mut is_clean) = (sorted_set(&self.prefix), true);
        for &who in &self.filled {
            if let Err(error) = self.send_to(who, |pipeline| pipeline.push(&[b"DEL", set.as_bytes()])) {
                warn(&format!("cannot delete the sorted set {set}, so remove it by hand: {error:#}"));
                is_clean = false;
            }
        }
        is_clean
    }

    fn send_to(&self, who: Contestant, send: impl Fn(&mut Pipeline) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let (options, address) = (options_of(self.args, who), &self.servers[&who].addresses[0]);
        let mut pipeline = Pipeline::connect(&options, address, self.args.server.timeout).context(who.name())?;
        send(&mut pipeline).and_then(|()| pipeline.flush()).context(who.name())
    }

    /// Measures one contestant under one load for the time of a slice.
    fn slice(&mut self, load: Load, who: Contestant, slice: Duration, round: u64) -> anyhow::Result<Sample> {
        let warmup = slice / WARMUP_PART;
        let measured = slice - warmup;
        let mut plan = plan(self.args, load, who, &self.prefix);
        // The peer gives up before the generator does, so the error can name the cause.
        let waits = self.args.wait_replicas && matches!(who, Contestant::Redis | Contestant::Valkey);
        plan.replica_wait = waits.then(|| plan.timeout / 2);
        plan.owners = (who == Contestant::DkcRouted).then(|| self.owners.clone());
        (plan.warmup, plan.until, plan.seed) = (warmup, Until::Elapsed(measured), round);
        let server = self.servers.get(&who).unwrap_or(&self.servers[&Contestant::Dkc]);
        match who {
            Contestant::Dkc | Contestant::DkcRouted | Contestant::DkcValues | Contestant::Other
                if load != Load::Top =>
            {
                drive::<DkcProtocol>(&plan, &server.addresses, who, || server.used())
            }
            Contestant::Dkc
            | Contestant::DkcRouted
            | Contestant::DkcValues
            | Contestant::Other
            | Contestant::Redis
            | Contestant::Valkey => drive::<Redis>(&plan, &server.addresses, who, || server.used()),
            Contestant::BareLoop => {
                let BareLoop { address, thread, .. } = &self.bare_loop;
                drive::<Redis>(&plan, std::slice::from_ref(address), who, || time_of_thread(*thread).ok())
            }
            Contestant::DkcLibrary => one_at_a_time(warmup, measured, |time| self.library.measure(time)),
            Contestant::DurableWrite => one_at_a_time(warmup, measured, |time| self.file.measure(time)),
            Contestant::Echo => one_at_a_time(warmup, measured, |time| self.echo.measure(time)),
            Contestant::CopiedWrite => {
                let copied = self.copied.as_mut().context("there is nobody to copy to")?;
                one_at_a_time(warmup, measured, |time| copied.measure(time))
            }
        }
    }
}

/// Fills a sorted set. Its scores follow Zipf's law, as those of a real ranking do.
fn fill(pipeline: &mut Pipeline, set: &str, members: u64) -> anyhow::Result<()> {
    (1..=members).try_for_each(|rank| {
        let (score, member) = ((members / rank).to_string(), format!("{:016x}", mix(rank)));
        pipeline.push(&[b"ZINCRBY", set.as_bytes(), score.as_bytes(), member.as_bytes()])
    })
}

/// Measures twice, and discards the first result as warm-up.
fn one_at_a_time(
    warmup: Duration,
    measured: Duration,
    mut measure: impl FnMut(Duration) -> anyhow::Result<Histogram<u64>>,
) -> anyhow::Result<Sample> {
    measure(warmup)?;
    Ok(Sample::of_times(&measure(measured)?))
}

/// Loads a server. `used` returns its processor time so far, if that is known.
fn drive<P: Protocol>(
    plan: &Plan,
    addresses: &[String],
    who: Contestant,
    used: impl Fn() -> Option<Duration>,
) -> anyhow::Result<Sample> {
    let name = who.name();
    let operation = plan.mix.operations().next().unwrap_or(Operation::Increment);
    let mut before = used();
    let mut measured = measure::<P>(plan, addresses)?;
    // The machine may have stalled for all of a short slice.
    for _ in 1..EMPTY_SLICES_MAX {
        if measured.tallies.of(operation).requests > 0 || measured.failures().next().is_some() {
            break;
        }
        before = used();
        measured = measure::<P>(plan, addresses)?;
    }
    let used = used().zip(before).map(|(after, before)| after.saturating_sub(before));
    if let Some(failure) = measured.failures().next() {
        anyhow::bail!("{name}: {failure}");
    }
    let tally = measured.tallies.of(operation);
    if let Some((code, count)) = tally.refused_by_name().next() {
        anyhow::bail!("{name}: {count} increments were refused with {code}");
    }
    anyhow::ensure!(tally.unknown == 0, "{name}: {} increments have an unknown outcome", tally.unknown);
    anyhow::ensure!(tally.requests > 0, "{name}: no reply within a slice; use more --seconds");
    // The processor time includes the warm-up.
    let processor = used.map(|used| used.as_secs_f64() * 1e6 / measured.cost.requests as f64);
    let done = if operation == Operation::Top {
        let expected = tally.requests * plan.keys.min(plan.top_keys.into());
        anyhow::ensure!(
            tally.keys == expected,
            "{name}: the replies have {} members instead of {expected}",
            tally.keys
        );
        tally.requests
    } else {
        tally.keys
    };
    // The requests were sent within the planned time. Adding the wait for the last replies would lower the rate by a
    // latency for each slice, and most for the slowest server.
    let time = if let Until::Elapsed(planned) = plan.until { planned } else { measured.elapsed };
    Ok(Sample::new(done as f64 / time.as_secs_f64(), &tally.latency).with_processor(processor))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, Command};
    use clap::Parser;

    #[test]
    fn with_values_each_dkc_contestant_asks_for_the_new_counts() {
        let contestants = [Contestant::Dkc, Contestant::DkcRouted, Contestant::Other, Contestant::DkcValues];
        for (line, expected) in [("dkc-bench compare", false), ("dkc-bench compare --values", true)] {
            let Command::Compare(args) = Args::parse_from(line.split(' ')).command else { panic!("{line}") };
            let asked = contestants.map(|who| plan(&args, Load::Batches, who, "a").want_values);
            assert_eq!(asked, [expected, expected, expected, true], "{line}");
        }
    }
}
