//! Measures the CPU time of commands beside the hot path, such as ranks and series: in dkc, and in Redis.
//!
//! The time is that of the servers and of this process, which is their only client. They take turns, so other load
//! affects both alike.

mod cases;
mod libraries;
mod pipelines;
mod server;

use crate::process::redis_server;
use crate::results::environment::Environment;
use crate::results::output::Output;
use crate::results::ratio::{Ratio, median};
use crate::steady_state::WarmUpArgs;
use anyhow::Context;
use cases::{Case, Step};
use clap::{ValueEnum, value_parser};
use indicatif::HumanCount;
use serde::{Deserialize, Serialize};
use serde_json::json;
use server::{Server, Setup};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// About twice the CPU time in which dkc scans a table, and then builds its index.
const INDEX_MICROS_PER_KEY: u64 = 4;
/// The shards of three nodes with 16 cores each.
const LARGE_CLUSTER_SHARDS: u32 = 48;

#[derive(clap::Args, Debug)]
pub(crate) struct CommandsArgs {
    /// The cases to measure [default: all]
    #[arg(long, value_name = "NAME,...", value_enum, value_delimiter = ',')]
    cases: Vec<Case>,

    /// The nodes of dkc, for the cases that do not name their own number
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u8).range(1..=9))]
    nodes: u8,

    /// Measure with 48 shards, four times: on one node and on three, with spread sets and with one-shard sets. The
    /// default cases are then six pipelines of leaderboards
    #[arg(long, conflicts_with = "nodes")]
    layouts: bool,

    /// Keys in each case's data
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1_000..=100_000_000))]
    keys: u64,

    /// Measured turns per server and case, after one that is not measured
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,

    /// The least CPU time of a turn. The kernel reports it in steps of 10 ms
    #[arg(long, value_name = "MS", default_value_t = 500, value_parser = value_parser!(u64).range(10..=600_000))]
    turn_millis: u64,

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

    /// Additional flags for `dkc-server local`, such as --stores 2
    #[arg(last = true, value_name = "SERVER_FLAG")]
    server_flags: Vec<String>,
}

impl CommandsArgs {
    /// The cases, each with its cluster, in the order in which they run.
    fn runs(&self) -> Vec<(Case, Setup)> {
        let is_chosen = |case: &Case| match self.cases.is_empty() {
            true => !self.layouts || Case::LEADERBOARD_PIPELINES.contains(case),
            false => self.cases.contains(case),
        };
        let shards = self.layouts.then_some(LARGE_CLUSTER_SHARDS);
        let layouts: &[_] =
            if self.layouts { &[(1, false), (1, true), (3, false), (3, true)] } else { &[(self.nodes, false)] };
        let runs = |&(nodes, has_one_shard_sets)| {
            let setup = move |case: Case| Setup { nodes: case.nodes().unwrap_or(nodes), shards, has_one_shard_sets };
            Case::value_variants().iter().copied().filter(is_chosen).map(move |case| (case, setup(case)))
        };
        layouts.iter().flat_map(runs).collect()
    }
}

/// The result of a case.
#[derive(Deserialize, Serialize)]
pub(crate) struct Row {
    pub(crate) name: String,
    /// dkc, and then Redis if it is installed.
    pub(crate) contestants: Vec<Contestant>,
    /// dkc's CPU time divided by that of Redis.
    ratio: Option<Ratio>,
}

/// The medians of a step on one server.
#[derive(Deserialize, Serialize)]
pub(crate) struct Contestant {
    pub(crate) name: String,
    pub(crate) cpu_micros: f64,
    pub(crate) elapsed_micros: f64,
}

/// Measures and reports. Returns whether every case had correct replies.
///
/// # Errors
/// A server does not start.
pub(crate) fn execute(args: &CommandsArgs) -> anyhow::Result<bool> {
    let environment = Environment::new(None);
    let program = redis_server(args.redis_server.clone())
        .inspect_err(|missing| crate::warn(&format!("only dkc is measured: {missing}")));
    let mut redis = program.ok().map(|program| Server::start_redis(args, &program)).transpose()?;

    let mut clusters = BTreeMap::new();
    let mut rows = Vec::new();
    let mut is_correct = true;
    for (case, setup) in args.runs() {
        // The clusters of other layouts would only take memory and CPU time.
        clusters.retain(|running, _| !args.layouts || *running == setup);
        let name = if args.layouts { format!("{}, {setup}", case.name()) } else { case.name() };
        let dkc = match clusters.entry(setup) {
            Entry::Occupied(running) => running.into_mut(),
            Entry::Vacant(missing) => missing.insert(Server::start_dkc(args, setup)?),
        };
        match measure(args, case, dkc, redis.as_mut()) {
            Ok(row) => rows.push(Row { name, ..row }),
            Err(error) => {
                crate::warn(&format!("{name}: {error:#}"));
                is_correct = false;
            }
        }
    }

    let status = clusters.values_mut().find_map(|dkc| dkc.client.as_mut()?.status().ok());
    let environment = environment.with_server(status.as_ref());
    let peer = redis.as_ref().map(|redis| redis.name.as_str());
    let json = json!({ "environment": environment, "keys": args.keys, "nodes": args.nodes, "command_cases": rows });
    args.output.write(&json, |out| {
        environment.text(out)?;
        text(out, args.keys, peer, &rows)
    })?;
    Ok(is_correct)
}

fn measure(args: &CommandsArgs, case: Case, dkc: &mut Server, redis: Option<&mut Server>) -> anyhow::Result<Row> {
    let mut runs = Vec::new();
    for server in [dkc].into_iter().chain(redis) {
        let step = case.prepare(server, args.keys).with_context(|| server.name.clone())?;
        runs.push(Run { server, step, steps: 0, cpu_micros: Vec::new(), elapsed_micros: Vec::new() });
    }
    let turn = Duration::from_millis(args.turn_millis);
    for round in 0..=args.rounds {
        for run in &mut runs {
            let builds_index = round == 0 && case.uses_index() && run.server.client.is_some();
            let build = Duration::from_micros(if builds_index { args.keys * INDEX_MICROS_PER_KEY } else { 0 });
            run.take_turn(turn + build).with_context(|| run.server.name.clone())?;
        }
    }

    // The first turn fills caches and builds indexes.
    let ratio = runs.get(1).map(|redis| {
        let ratios = runs[0].cpu_micros.iter().zip(&redis.cpu_micros).skip(1).map(|(own, theirs)| own / theirs);
        Ratio::new("dkc's CPU time / the other's".to_owned(), ratios.collect())
    });
    let contestant = |run: &Run<'_>| Contestant {
        name: run.server.name.clone(),
        cpu_micros: median(run.cpu_micros[1..].to_vec()),
        elapsed_micros: median(run.elapsed_micros[1..].to_vec()),
    };
    Ok(Row { name: case.name(), contestants: runs.iter().map(contestant).collect(), ratio })
}

/// A case on one server.
struct Run<'a> {
    server: &'a mut Server,
    step: Step,
    /// How many steps it has made.
    steps: u64,
    /// The times of a step in each turn.
    cpu_micros: Vec<f64>,
    elapsed_micros: Vec<f64>,
}

impl Run<'_> {
    fn take_turn(&mut self, cpu_min: Duration) -> anyhow::Result<()> {
        let (first, before, began) = (self.steps, self.server.cpu_time()?, Instant::now());
        let mut used = Duration::ZERO;
        while used < cpu_min {
            // Reading the time costs as much as a step, so it is read ever less often.
            for _ in 0..=(self.steps - first) / 4 {
                (self.step)(self.server, self.steps)?;
                self.steps += 1;
            }
            used = self.server.cpu_time()?.saturating_sub(before);
        }
        let per_step = |time: Duration| time.as_secs_f64() * 1e6 / (self.steps - first) as f64;
        self.cpu_micros.push(per_step(used));
        self.elapsed_micros.push(per_step(began.elapsed()));
        Ok(())
    }
}

fn text(out: &mut impl Write, keys: u64, peer: Option<&str>, rows: &[Row]) -> io::Result<()> {
    writeln!(out, "\nCPU time of server and client in µs, with {} keys", HumanCount(keys))?;
    let width = rows.iter().map(|row| row.name.len()).max().unwrap_or(0);
    write!(out, "  {:<width$} {:>14}", "", "dkc")?;
    peer.iter().try_for_each(|peer| write!(out, " {peer:>14} {:>7}", "ratio"))?;
    writeln!(out)?;
    for Row { name, contestants, ratio } in rows {
        write!(out, "  {name:<width$}")?;
        contestants.iter().try_for_each(|contestant| write!(out, " {:>14.1}", contestant.cpu_micros))?;
        if let Some(Ratio { median, min, max, .. }) = ratio {
            write!(out, " {median:>7.2} ({min:.2} to {max:.2})")?;
        }
        writeln!(out)?;
    }
    Ok(())
}
