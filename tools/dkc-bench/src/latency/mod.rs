//! Measures how long the requests of a light client wait beside heavy loads.
//!
//! | module | what it does |
//! |---|---|
//! | `light` | the light client |
//! | `loads`, `trends` | the heavy loads, and those among them that need an hour of history |
//! | `server` | starts the server of one measurement, and sets its clock |
//! | `table` | the results, as text and as JSON |
//!
//! A *case* is a load on a number of nodes. In each round of a case, every contestant has a turn on a new server.

mod light;
pub(crate) mod loads;
mod server;
pub(crate) mod table;
mod trends;

use crate::args::parse_timeout;
use crate::process::{dkc_server, redis_server};
use crate::results::environment::Environment;
use crate::results::output::Output;
use crate::steady_state::{LogState, WarmUpArgs};
use anyhow::ensure;
use clap::{ValueEnum, value_parser};
use dkc::types::limits::{LOCAL_NODES_MAX, NAMESPACES_MAX, SHARDS_MAX};
use loads::Load;
use serde_json::{Value, json};
use server::{Contestant, Server};
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use table::{Case, Outcome, Row};

/// Timeout of each request.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a job may take, such as an expiry of all keys; and the pause between two checks.
const JOB_MAX: Duration = Duration::from_secs(900);
const POLL_PAUSE: Duration = Duration::from_millis(20);

#[derive(clap::Args, Debug)]
pub(crate) struct LatencyArgs {
    /// The workloads to measure [default: all]
    #[arg(long, value_name = "LOAD,...", value_enum, value_delimiter = ',')]
    loads: Vec<Load>,

    /// Cluster sizes, in nodes; every workload runs on each size
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,3")]
    #[arg(value_parser = value_parser!(u8).range(1..=LOCAL_NODES_MAX as i64))]
    nodes: Vec<u8>,

    /// Shards per cluster
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = value_parser!(u32).range(1..=SHARDS_MAX as i64))]
    shards: u32,

    /// Number of keys that a workload counts, ranks, expires or deletes
    #[arg(long, value_name = "N", default_value_t = 2_000_000)]
    #[arg(value_parser = value_parser!(u64).range(1..=1_000_000_000))]
    keys: u64,

    /// Number of sorted sets in the `hour` and `checkpoints` workloads
    #[arg(long, value_name = "N", default_value_t = 250)]
    #[arg(value_parser = value_parser!(u64).range(1..=NAMESPACES_MAX as u64))]
    sets: u64,

    /// Duration of each workload, in seconds; `count`, `checkpoints`, `expiry`, `hold-expiry` and `delete` always
    /// run to completion
    #[arg(long, value_name = "SECONDS", value_parser = parse_timeout, default_value = "5")]
    seconds: Duration,

    /// Number of rounds; every server has one turn in each
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..=1_000))]
    rounds: u32,

    /// The server's binary [default: dkc-server next to dkc-bench]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,

    /// The binary of another dkc server to compare with, such as an older version
    #[arg(long, value_name = "PATH")]
    other: Option<PathBuf>,

    /// The binary of Redis or Valkey [default: redis-server in PATH]
    #[arg(long, value_name = "PATH")]
    redis_server: Option<PathBuf>,

    /// Do not measure Redis
    #[arg(long, conflicts_with = "redis_server")]
    no_redis: bool,

    /// Path to libfaketimeMT.so.1 [default: where distributions install it]
    #[arg(long, value_name = "PATH")]
    faketime: Option<PathBuf>,

    /// Directory for the servers' data, on the disk to be measured
    #[arg(long, value_name = "PATH", default_value = ".")]
    dir: PathBuf,

    #[command(flatten)]
    warm_up: WarmUpArgs,

    #[command(flatten)]
    output: Output,
}

impl LatencyArgs {
    fn loads(&self) -> &[Load] {
        if self.loads.is_empty() { Load::value_variants() } else { &self.loads }
    }

    fn contestants(&self) -> anyhow::Result<Vec<Contestant>> {
        let mut contestants = vec![Contestant::dkc("dkc", dkc_server(self.server.clone())?)];
        contestants.extend(self.other.clone().map(|program| Contestant::dkc("other dkc", program)));
        // A wrong path should not end the benchmark after minutes.
        let programs = contestants.iter().map(|contestant| &contestant.program);
        for path in programs.chain(&self.redis_server).chain(&self.faketime) {
            ensure!(path.is_file(), "there is no file {}; build it, or correct its flag", path.display());
        }

        if !self.no_redis {
            match redis_server(self.redis_server.clone()) {
                Ok(program) => contestants.push(Contestant::redis(program, &self.dir)?),
                Err(missing) => crate::warn(&format!("only dkc is measured: {missing}")),
            }
        }
        Ok(contestants)
    }
}

/// Measures and reports. Returns whether no measurement failed.
///
/// # Errors
/// A program is missing or does not start, or the results cannot be written.
pub(crate) fn execute(args: &LatencyArgs) -> anyhow::Result<bool> {
    // The machine is described first, while its load average shows only other programs.
    let contestants = args.contestants()?;
    let environment = Environment::new(Some(&Server::start(args, &contestants[0], Load::None, 1)?.client().status()?));
    environment.busy.iter().for_each(|warning| crate::warn(warning));

    let mut cases = Vec::new();
    let mut log_states = Vec::new();
    for &nodes in &args.nodes {
        cases.extend(args.loads().iter().map(|&load| measure(args, &contestants, load, nodes, &mut log_states)));
    }
    let log_state = log_states.into_iter().min();

    let json = json!({
        "environment": environment,
        "log_state": log_state.map(LogState::name),
        "shards": args.shards,
        "keys": args.keys,
        "sets": args.sets,
        "seconds": args.seconds.as_secs_f64(),
        "rounds": args.rounds,
        "latency_cases": cases.iter().map(Case::json).collect::<Value>(),
    });
    args.output.write(&json, |out| {
        environment.text(out)?;
        log_state.iter().try_for_each(|state| state.text(out))?;
        contestants.iter().try_for_each(|each| writeln!(out, "{}: {}", each.name, each.program.display()))?;
        table::text(out, &cases)
    })?;
    Ok(!cases.iter().flat_map(|case| &case.rows).any(|row| matches!(row.outcome, Outcome::Failed(_))))
}

/// Measures all rounds of a case. A failure ends only the contestant's row, so that a long run keeps its other results.
/// The state of each dkc server is added to `log_states`.
fn measure(
    args: &LatencyArgs,
    contestants: &[Contestant],
    load: Load,
    nodes: u8,
    log_states: &mut Vec<LogState>,
) -> Case {
    let contestants: Vec<_> = contestants.iter().filter(|contestant| contestant.takes_part(load, nodes)).collect();
    let new_row = |contestant: &&Contestant| Row {
        name: contestant.name.clone(),
        outcome: contestant.lacks(args, load).map_or(Outcome::Measured(Vec::new()), Outcome::Skipped),
    };
    let mut rows: Vec<Row> = contestants.iter().map(new_row).collect();

    for round in 1..=args.rounds {
        for (contestant, row) in contestants.iter().zip(&mut rows) {
            let Outcome::Measured(samples) = &mut row.outcome else { continue };
            crate::warn(&format!("{}, nodes {nodes}, round {round} of {}: {}", load.name(), args.rounds, row.name));
            let measured = Server::start(args, contestant, load, nodes).and_then(|server| {
                if !server.is_redis() {
                    log_states.push(args.warm_up.prepare(&server.options())?);
                }
                load.measure(args, &server)
            });
            match measured {
                Ok(sample) => samples.push(sample),
                Err(error) => {
                    crate::warn(&format!("{error:#}"));
                    row.outcome = Outcome::Failed(format!("{error:#}"));
                }
            }
        }
    }
    Case { load, nodes, rows }
}

/// Repeats `step` after each `pause`, until it returns true.
fn repeat_until(event: &str, pause: Duration, mut step: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let since = Instant::now();
    while !step()? {
        ensure!(since.elapsed() < JOB_MAX, "{} s passed before {event}; try a smaller load", JOB_MAX.as_secs());
        std::thread::sleep(pause);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, Command};
    use clap::Parser;

    fn parse(arguments: &str) -> Result<LatencyArgs, clap::Error> {
        match Args::try_parse_from(["dkc-bench", "latency"].into_iter().chain(arguments.split_whitespace()))?.command {
            Command::Latency(args) => Ok(args),
            _ => unreachable!("the command is latency"),
        }
    }

    #[test]
    fn flags_choose_loads_and_nodes() {
        let all = parse("").expect("valid");
        assert_eq!((all.loads(), &all.nodes[..]), (Load::value_variants(), &[1, 3][..]));
        let some = parse("--loads top-zipf,hour --nodes 5").expect("valid");
        assert_eq!((some.loads(), &some.nodes[..]), (&[Load::TopZipf, Load::Hour][..], &[5][..]));
        for bad in ["--loads all", "--nodes 0", "--keys 0", "--sets 1025", "--seconds 0", "--no-redis --redis-server a"]
        {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_missing_server_is_named_before_anything_starts() {
        let error = execute(&parse("--server missing/dkc-server").expect("valid")).expect_err("no such file");
        assert!(error.to_string().starts_with("there is no file missing/dkc-server"), "{error}");
    }

    #[test]
    fn a_load_that_lacks_a_program_is_skipped_and_redis_runs_only_its_own_cases() {
        let args = parse("").expect("valid");
        let dkc = Contestant::dkc("dkc", "missing/dkc-server".into());
        let redis = Contestant { name: "Redis".to_owned(), program: PathBuf::new(), is_redis: true };
        assert!(redis.takes_part(Load::Expiry, 1) && !redis.takes_part(Load::Expiry, 3));
        assert_eq!(dkc.lacks(&args, Load::Expiry), None);

        let case = measure(&args, &[dkc, redis], Load::Count, 1, &mut Vec::new());
        let skipped = json!([{ "name": "dkc", "skipped": "there is no missing/dkc; build it with the server" }]);
        assert_eq!(case.json()["contestants"], skipped);
    }
}
