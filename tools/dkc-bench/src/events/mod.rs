//! Measures the rate of increments with ids, or of reserves and settles, and the memory of an id or a hold: in dkc,
//! and in Redis with scripts.
//!
//! Each contestant has a new server, and gets the same events. They take turns, so other load affects all alike.

mod caller;
mod server;

use crate::load::tally::{histogram, record};
use crate::process::redis_server;
use crate::results::environment::Environment;
use crate::results::output::Output;
use crate::results::report::micros;
use crate::steady_state::{LogState, WarmUpArgs};
use anyhow::Context;
use caller::{ESTIMATE, Step};
use clap::value_parser;
use dkc::types::limits::{EVENT_TTL_SECONDS_DEFAULT, EVENT_TTL_SECONDS_MAX};
use dkc::types::prng::mix;
use dkc::wire::client::Status;
use indicatif::HumanCount;
use serde::{Deserialize, Serialize};
use serde_json::json;
use server::{Contestant, Server};
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Events of one request or pipeline, at most.
const BATCH_EVENTS: u64 = 1_000;
/// Events that a contestant gets in one turn.
const TURN_EVENTS: u64 = 100 * BATCH_EVENTS;
/// The counts of this many keys are verified.
const VERIFIED_KEYS_MAX: u64 = 1_000;

#[derive(clap::Args, Debug)]
pub(crate) struct EventsArgs {
    /// Events per contestant
    #[arg(long, value_name = "N", default_value_t = 2_000_000, value_parser = value_parser!(u64).range(1..=1 << 40))]
    events: u64,

    /// Spread the events over this many keys; each value is measured separately
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,100000")]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    keys: Vec<u64>,

    /// Reserve each batch before settling it. The memory is then that of a hold, with --events live holds
    #[arg(long, conflicts_with = "expire")]
    holds: bool,

    /// Each hold covers four keys of a metered namespace: a customer with a stored limit, a team, a user and a model
    #[arg(long, requires = "holds")]
    linked: bool,

    /// Concurrent callers, each with its own thread and connection
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=1_000))]
    callers: u16,

    /// Events per request or pipeline
    #[arg(long, value_name = "N", default_value_t = BATCH_EVENTS, value_parser = value_parser!(u64).range(1..=BATCH_EVENTS))]
    batch: u64,

    /// Give the ids this TTL, and wait until all have expired in dkc. The workload must finish within the TTL
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u32).range(1..=i64::from(EVENT_TTL_SECONDS_MAX)))]
    expire: Option<u32>,

    /// Contestants [default: all that are installed]
    #[arg(long, value_name = "NAME,...", value_enum, value_delimiter = ',')]
    contestants: Vec<Contestant>,

    /// The server's binary [default: dkc-server next to dkc-bench]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,

    /// The binary of Redis or Valkey [default: redis-server in PATH]
    #[arg(long, value_name = "PATH")]
    redis_server: Option<PathBuf>,

    /// Directory for the servers' data
    #[arg(long, value_name = "PATH", default_value = ".")]
    dir: PathBuf,

    #[command(flatten)]
    warm_up: WarmUpArgs,

    #[command(flatten)]
    output: Output,

    /// Additional flags for dkc-server, such as --stores 1
    #[arg(last = true, value_name = "SERVER_FLAG")]
    server_flags: Vec<String>,
}

impl EventsArgs {
    fn ttl_seconds(&self) -> u32 {
        self.expire.unwrap_or(EVENT_TTL_SECONDS_DEFAULT)
    }

    fn steps(&self) -> &'static [Step] {
        if self.holds { &[Step::Reserve, Step::Settle] } else { &[Step::Count] }
    }

    /// What the memory is measured for.
    fn stored(&self) -> &'static str {
        if self.holds { "hold" } else { "id" }
    }

    fn redis_server(&self) -> anyhow::Result<PathBuf> {
        redis_server(self.redis_server.clone())
    }

    fn contestants(&self) -> &[Contestant] {
        match self.redis_server() {
            _ if !self.contestants.is_empty() => &self.contestants,
            Ok(_) => clap::ValueEnum::value_variants(),
            Err(missing) => {
                crate::warn(&format!("only dkc is measured: {missing}"));
                &[Contestant::Dkc, Contestant::DkcRedis]
            }
        }
    }
}

/// An increment of 1.
struct Event {
    key: String,
    /// 32 hexadecimal digits, like a UUID.
    id: String,
    /// The keys that are linked with it.
    also: Vec<String>,
}

/// The results of one contestant.
#[derive(Deserialize, Serialize)]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) per_second: f64,
    /// The latency of a batch.
    #[serde(skip_deserializing)]
    p50_micros: f64,
    #[serde(skip_deserializing)]
    p99_micros: f64,
    /// The server's processor time for each event.
    #[serde(rename = "cpu_micros_per_event", skip_deserializing)]
    cpu_micros: f64,
    /// The growth of the memory for each id or hold: as the server counts it, and resident.
    pub(crate) counted_bytes_per_id: f64,
    resident_bytes_per_id: f64,
    /// From the end of the load until no id was left.
    expired_after_seconds: Option<f64>,
}

/// The results for one number of keys.
#[derive(Deserialize, Serialize)]
pub(crate) struct Case {
    pub(crate) keys: u64,
    #[serde(rename = "contestants")]
    pub(crate) rows: Vec<Row>,
    #[serde(skip)]
    status: Option<Status>,
    #[serde(skip)]
    log_state: Option<LogState>,
}

/// Measures and reports.
///
/// # Errors
/// A server does not start, refuses an event, has a wrong count, or keeps expired ids.
pub(crate) fn execute(args: &EventsArgs) -> anyhow::Result<()> {
    let contestants = args.contestants();
    let cases = args.keys.iter().map(|keys| measure(args, contestants, args.events.min(*keys)));
    let cases = cases.collect::<anyhow::Result<Vec<Case>>>()?;
    let environment = Environment::new(cases.iter().find_map(|case| case.status.as_ref()));
    let log_state = cases.iter().filter_map(|case| case.log_state).min();
    let json = json!({
        "environment": environment,
        "log_state": log_state.map(LogState::name),
        "events": args.events,
        "holds": args.holds,
        "linked": args.linked,
        "callers": args.callers,
        "batch": args.batch,
        "event_cases": cases,
    });
    args.output.write(&json, |out| {
        environment.text(out)?;
        log_state.iter().try_for_each(|state| state.text(out))?;
        cases.iter().try_for_each(|case| text(out, args, case))
    })
}

fn measure(args: &EventsArgs, contestants: &[Contestant], keys: u64) -> anyhow::Result<Case> {
    let mut runs = Vec::new();
    for contestant in contestants {
        let mut server = Server::start(args, *contestant)?;
        // The keys exist before, so only ids make the memory grow.
        server.create((0..keys).map(key))?;
        let before = server.memory_bytes()?;
        runs.push((server, before, Duration::ZERO, histogram()));
    }

    // This includes the work that a server does during the turns of others, such as checkpoints.
    let cpu_before = runs.iter().map(|(server, ..)| server.cpu_time()).collect::<anyhow::Result<Vec<_>>>()?;
    for turn in turns(args, 0..args.events, keys) {
        for (server, _, time, latency) in &mut runs {
            let since = Instant::now();
            let batches = server.run(args.steps(), &turn, args.batch as usize).with_context(|| server.name.clone())?;
            *time += since.elapsed();
            batches.into_iter().for_each(|elapsed| record(latency, elapsed));
        }
    }
    let cpu_after = runs.iter().map(|(server, ..)| server.cpu_time()).collect::<anyhow::Result<Vec<_>>>()?;
    let cpu_times = cpu_after.into_iter().zip(cpu_before).map(|(after, before)| after.saturating_sub(before));

    let log_state = runs.iter().filter_map(|(server, ..)| server.log_state).min();
    let (loaded, mut case) = (Instant::now(), Case { keys, rows: Vec::new(), status: None, log_state });
    for ((server, before, time, latency), cpu_time) in runs.iter_mut().zip(cpu_times) {
        let name = server.name.clone();
        if args.holds {
            *before = server.memory_bytes()?;
            turns(args, args.events..2 * args.events, keys).try_for_each(|turn| server.send(Step::Reserve, &turn))?;
        }
        let after = server.memory_bytes()?;
        let bytes_per_id = |kind: usize| after[kind].saturating_sub(before[kind]) as f64 / args.events as f64;
        verify(server, args, keys).with_context(|| name.clone())?;

        case.rows.push(Row {
            name,
            per_second: args.events as f64 / time.as_secs_f64(),
            p50_micros: micros(latency.value_at_percentile(50.0)),
            p99_micros: micros(latency.value_at_percentile(99.0)),
            cpu_micros: cpu_time.as_secs_f64() * 1e6 / args.events as f64,
            counted_bytes_per_id: bytes_per_id(0),
            resident_bytes_per_id: bytes_per_id(1),
            expired_after_seconds: None,
        });
        case.status = case.status.or(server.status()?);
    }
    if args.expire.is_some() {
        for ((server, ..), row) in runs.iter().zip(&mut case.rows) {
            row.expired_after_seconds = server.await_expiry(loaded)?.map(|time| time.as_secs_f64());
        }
    }
    Ok(case)
}

/// Sends the oldest events again. Checks that each event has counted once, and that only unsettled reserves are held.
fn verify(server: &mut Server, args: &EventsArgs, keys: u64) -> anyhow::Result<()> {
    let total = args.events;
    server
        .send(if args.holds { Step::Settle } else { Step::Count }, &events(args, 0..total.min(BATCH_EVENTS), keys))?;
    for number in 0..keys.min(VERIFIED_KEYS_MAX) {
        let events_below = |end: u64| (end - number).div_ceil(keys);
        let (count, expected) = (server.count(&key(number))?, events_below(total));
        anyhow::ensure!(count == expected, "a count is {count} instead of {expected}; is --expire too short?");
        if args.linked {
            let model = |nth| format!("{}/model:{nth}", key(number));
            let sum = server.count(&model(0))? + server.count(&model(1))?;
            anyhow::ensure!(sum == count, "the linked keys of a customer have counted {sum} instead of {count}");
        }
        if args.holds {
            let (held, expected) = (server.held(&key(number))?, ESTIMATE * (events_below(2 * total) - expected));
            anyhow::ensure!(held == expected, "a key has {held} held instead of {expected}");
        }
    }
    Ok(())
}

fn turns(args: &EventsArgs, numbers: Range<u64>, keys: u64) -> impl Iterator<Item = Vec<Event>> {
    let end = numbers.end;
    numbers.step_by(TURN_EVENTS as usize).map(move |first| events(args, first..end.min(first + TURN_EVENTS), keys))
}

fn key(number: u64) -> String {
    format!("customer:{number:06}")
}

fn events(args: &EventsArgs, numbers: Range<u64>, keys: u64) -> Vec<Event> {
    let levels: &[_] = if args.linked { &[("team", 4), ("user", 16), ("model", 2)] } else { &[] };
    let event = |number| {
        let (key, random) = (key(number % keys), mix(number));
        let also = levels.iter().map(|(level, count)| format!("{key}/{level}:{}", random % count)).collect();
        Event { key, id: format!("{random:016x}{number:016x}"), also }
    };
    numbers.map(event).collect()
}

fn text(out: &mut impl Write, args: &EventsArgs, case: &Case) -> io::Result<()> {
    let (events, keys, batch) = (HumanCount(args.events), HumanCount(case.keys), HumanCount(args.batch));
    let what = if args.holds { "reserved and settled events" } else { "events" };
    writeln!(out, "\n{events} {what} in batches of {batch}; keys: {keys}; callers: {}", args.callers)?;
    let bytes = format!("bytes per {}", args.stored());
    write!(out, "  {:<38} {:>10} {bytes:>14} {:>9}", "", "events/s", "resident")?;
    writeln!(out, " {:>13} {:>13} {:>17}", "batch p50 µs", "batch p99 µs", "CPU µs per event")?;
    for row in &case.rows {
        let Row { name, per_second, counted_bytes_per_id: counted, resident_bytes_per_id: resident, .. } = row;
        write!(out, "  {name:<38} {:>10} {counted:>14.1} {resident:>9.1}", HumanCount(*per_second as u64).to_string())?;
        write!(out, " {:>13.0} {:>13.0} {:>17.2}", row.p50_micros, row.p99_micros, row.cpu_micros)?;
        row.expired_after_seconds
            .iter()
            .try_for_each(|at| write!(out, "  0 ids left {} s after the load", at.floor()))?;
        writeln!(out)?;
    }
    Ok(())
}
