//! Compares dkc with a Redis server that is as durable, and with what the machine itself can do.
//!
//! On a machine with other load, figures from different minutes cannot be compared. So everything is measured in one
//! run, in short slices that take turns. The order within a load rotates from round to round. Ratios are taken within
//! each round, from neighbouring slices. The report shows the median over all rounds, with the lowest and the highest.
//!
//! The same loop drives both servers ([`crate::load::generator`]), so the cost of the generator is the same for both. The
//! comparison is fair only if Redis writes and syncs its log before it answers, as dkc does. So its settings are read,
//! and without that no ratio with Redis is reported.

mod bare_loop;
mod baseline;
mod library;
pub(crate) mod redis;
mod summary;

use crate::args::{CompareArgs, Load, options_for};
use crate::control;
use crate::dkc_protocol::DkcProtocol;
use crate::load::distribution::Distribution;
use crate::load::mix::{Mix, Operation};
use crate::load::owners::Owners;
use crate::plan::{LoopKind, Plan, Until, random_prefix};
use crate::protocol::Protocol;
use crate::results::environment::Environment;
use crate::results::processor::{listening_at, time_of, time_of_thread};
use crate::run::{addresses, measure};
use anyhow::Context;
use bare_loop::BareLoop;
use baseline::{DurableFile, Echo};
use dkc::client::Options;
use dkc::client::blocking::Connection;
use dkc::types::consistency::ReadConsistency;
use hdrhistogram::Histogram;
use library::Library;
use redis::{Redis, RedisSettings};
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};
use summary::{Sample, Summary};

/// One part in this many of each slice is warm-up.
const WARMUP_PART: u32 = 5;
/// How many slices in a row may pass without an answer before the comparison fails.
const EMPTY_SLICES_MAX: usize = 10;
const KEY_BYTES: usize = 16;

impl Load {
    const ALL: [Load; 3] = [Load::One, Load::Many, Load::Batches];

    /// Connections, requests in flight on each, increments per request.
    fn shape(self, args: &CompareArgs) -> (usize, usize, usize) {
        match self {
            Load::One => (1, 1, 1),
            Load::Many => (args.connections as usize, 1, 1),
            Load::Batches => (args.batch_connections as usize, args.batch_depth as usize, args.batch as usize),
        }
    }

    /// What is measured under this load.
    fn contestants(self) -> &'static [Contestant] {
        match self {
            Load::One => &[
                Contestant::Dkc,
                Contestant::Other,
                Contestant::DkcLibrary,
                Contestant::Redis,
                Contestant::BareLoop,
                Contestant::DurableWrite,
                Contestant::Echo,
                Contestant::CopiedWrite,
            ],
            Load::Many => {
                &[Contestant::Dkc, Contestant::Other, Contestant::DkcRouted, Contestant::Redis, Contestant::BareLoop]
            }
            Load::Batches => &[Contestant::Dkc, Contestant::Other, Contestant::DkcValues, Contestant::Redis],
        }
    }
}

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
            Contestant::BareLoop => "bare loop",
            Contestant::DurableWrite => "durable write",
            Contestant::Echo => "tcp echo",
            Contestant::CopiedWrite => "copied write",
        }
    }
}

/// Everything that the contestants need.
struct Contest<'a> {
    args: &'a CompareArgs,
    prefix: String,
    addresses: Vec<String>,
    owners: Arc<Owners>,
    file: DurableFile,
    echo: Echo,
    bare_loop: BareLoop,
    /// Only if shards have replicas.
    copied: Option<Echo>,
    library: Library,
    /// The processes of all nodes, and those of Redis, as far as they are known.
    dkc_processes: Vec<u32>,
    redis_processes: Vec<u32>,
    /// Addresses and processes of the other dkc server. Empty without one.
    other: (Vec<String>, Vec<u32>),
}

/// Measures and reports.
///
/// # Errors
/// A server cannot be reached, or a request failed or was refused: then there is nothing to compare.
pub(crate) fn execute(args: &CompareArgs) -> anyhow::Result<bool> {
    let server = &args.server;
    let prefix = random_prefix().map_err(anyhow::Error::msg)?;
    let all = plan(args, Load::Many, &prefix);
    let mut control = control::connect(&all, &all.options)?;
    let environment = Environment::new(Some(&control.status()?));
    let redis_settings = args.redis.as_ref().map(|endpoint| {
        RedisSettings::ask(&options_of(args, Contestant::Redis), endpoint, Instant::now() + server.dial_timeout)
    });
    let redis_settings = redis_settings.transpose()?;
    let other = match args.other {
        None => Default::default(),
        Some(_) => {
            let control = control::connect(&all, &options_of(args, Contestant::Other))?;
            (addresses(&all, &control), processes_of(&control))
        }
    };
    let addresses = addresses(&all, &control);
    let file = DurableFile::create(&args.dir)?;
    let library = Library::connect(&all.options.clone().timeout(server.timeout), &prefix, args.keys)?;
    let mut contest = Contest {
        dkc_processes: processes_of(&control),
        other,
        redis_processes: listening_at(args.redis.as_slice()),
        args,
        prefix,
        addresses,
        owners: Arc::new(Owners::of(control.welcome())?),
        file,
        echo: Echo::start()?,
        bare_loop: BareLoop::start(&args.dir)?,
        copied: (args.replicas > 1).then(|| Echo::copied(&args.dir, args.replicas)).transpose()?,
        library,
    };

    let mut summary = Summary::new();
    for load in Load::ALL.into_iter().filter(|load| args.loads.contains(load)) {
        let takes_part = |who: &Contestant| match who {
            Contestant::Redis => args.redis.is_some(),
            Contestant::Other => args.other.is_some(),
            Contestant::CopiedWrite => contest.copied.is_some(),
            _ => true,
        };
        summary.add(load, load.contestants().iter().copied().filter(takes_part).collect(), load.shape(args));
    }
    let slice = args.seconds / (args.rounds * summary.slices() as u32);
    for round in 0..args.rounds as usize {
        summary.round(round, |load, who| contest.slice(load, who, slice, round as u64))?;
    }

    let unfair = redis_settings.as_ref().and_then(RedisSettings::unfair);
    let report = summary::Report {
        summary: &summary,
        environment: &environment,
        redis_settings: redis_settings.as_ref(),
        unfair: unfair.as_deref(),
        is_direct: contest.file.is_direct,
        rounds: args.rounds,
        slice,
    };
    crate::print(|out| if args.json { writeln!(out, "{}", report.json()) } else { report.text(out) })?;
    Ok(true)
}

/// The processes of all nodes, if they run on this machine.
fn processes_of(control: &Connection) -> Vec<u32> {
    listening_at(&control::store_addresses(control))
}

/// How to connect to the server of a contestant. Each gets only its own credentials.
fn options_of(args: &CompareArgs, who: Contestant) -> Options {
    match who {
        Contestant::Redis => options_for(args.redis.as_slice(), args.redis_credentials.as_ref()),
        Contestant::Other => options_for(args.other.as_slice(), args.other_credentials.as_ref()),
        Contestant::BareLoop => options_for(&[], None),
        _ => args.server.options(),
    }
}

fn plan(args: &CompareArgs, load: Load, prefix: &str) -> Plan {
    let (connections, depth, batch) = load.shape(args);
    Plan {
        options: args.server.options(),
        dial_timeout: args.server.dial_timeout,
        timeout: args.server.timeout,
        connections,
        threads: 1,
        spread: true,
        route: false,
        allows_by_shard: false,
        by_shard: false,
        owners: None,
        depth,
        batch,
        keys: args.keys,
        key_bytes: KEY_BYTES,
        prefix: prefix.to_owned(),
        distribution: Distribution::Uniform,
        mix: Mix::only(Operation::Increment),
        want_values: false,
        sessions: true,
        read_consistency: ReadConsistency::Linearizable,
        top_keys: 1,
        loop_kind: LoopKind::Closed,
        until: Until::Elapsed(Duration::ZERO),
        warmup: Duration::ZERO,
        seed: 0,
        validate: false,
        hgrm: None,
    }
}

impl Contest<'_> {
    /// Measures one contestant under one load for the time of a slice.
    fn slice(&mut self, load: Load, who: Contestant, slice: Duration, round: u64) -> anyhow::Result<Sample> {
        let warmup = slice / WARMUP_PART;
        let measured = slice - warmup;
        let mut plan = plan(self.args, load, &self.prefix);
        plan.options = options_of(self.args, who);
        plan.want_values = who == Contestant::DkcValues;
        plan.owners = (who == Contestant::DkcRouted).then(|| self.owners.clone());
        (plan.warmup, plan.until, plan.seed) = (warmup, Until::Elapsed(measured), round);
        let used = |processes: &[u32]| time_of(processes).ok().filter(|_| !processes.is_empty());
        match who {
            Contestant::Dkc | Contestant::DkcRouted | Contestant::DkcValues => {
                drive::<DkcProtocol>(&plan, &self.addresses, who, || used(&self.dkc_processes))
            }
            Contestant::Redis => drive::<Redis>(&plan, self.args.redis.as_slice(), who, || used(&self.redis_processes)),
            Contestant::Other => drive::<DkcProtocol>(&plan, &self.other.0, who, || used(&self.other.1)),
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
fn drive<P: Protocol + Send>(
    plan: &Plan,
    addresses: &[String],
    who: Contestant,
    used: impl Fn() -> Option<Duration>,
) -> anyhow::Result<Sample> {
    let name = who.name();
    let mut before = used();
    let mut measured = measure::<P>(plan, addresses)?;
    // The machine may have stalled for all of a short slice.
    for _ in 1..EMPTY_SLICES_MAX {
        if measured.tallies.of(Operation::Increment).requests > 0 || measured.failures().next().is_some() {
            break;
        }
        before = used();
        measured = measure::<P>(plan, addresses)?;
    }
    let used = used().zip(before).map(|(after, before)| after.saturating_sub(before));
    if let Some(failure) = measured.failures().next() {
        anyhow::bail!("{name}: {failure}");
    }
    let tally = measured.tallies.of(Operation::Increment);
    if let Some((code, count)) = tally.refused_by_name().next() {
        anyhow::bail!("{name}: {count} increments were refused with {code}");
    }
    anyhow::ensure!(tally.unknown == 0, "{name}: {} increments have an unknown outcome", tally.unknown);
    anyhow::ensure!(tally.requests > 0, "{name}: no answer within a slice; use more --seconds");
    // The warm-up is the same load, so it has used its share.
    let share = measured.elapsed.as_secs_f64() / (plan.warmup + measured.elapsed).as_secs_f64();
    let processor = used.map(|used| used.as_secs_f64() * 1e6 * share / tally.requests as f64);
    Ok(Sample::new(tally.keys as f64 / measured.elapsed.as_secs_f64(), &tally.latency).with_processor(processor))
}
