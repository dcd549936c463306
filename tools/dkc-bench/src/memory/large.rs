//! Measures what a large table costs a server: CPU time, bytes written to disk, and memory.
//!
//! A *run* takes a new server through all steps. Builds take turns, run by run, so only one server exists at a time.

use super::dkc_server::{self, LOAD_TIMEOUT, RESTART_TIMEOUT, TOP_KEYS};
use super::keys::{Kind, Source};
use crate::process::{Cost, Folder};
use crate::results::environment::Environment;
use crate::results::output::Output;
use anyhow::{Context, ensure};
use dkc::client::blocking::Client;
use dkc::types::totals::Totals;
use dkc::wire::client::Status;
use indicatif::HumanCount;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::cell::OnceCell;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

/// The first keys of the load get all later increments.
const HOT_KEYS: usize = 1_000;
const LARGE_TOP_KEYS: u32 = 10_000;
/// The kernel counts CPU time in ticks of 10 ms, so a repeated TopK is the mean of this many.
const LARGE_TOP_REPEATS: u32 = 20;

const PER_KEY: [&str; 2] = ["CPU, ns", "bytes written"];
const PER_REQUEST: [&str; 2] = ["CPU, ms", "elapsed, ms"];
const MEMORY: [&str; 2] = ["counted, bytes a key", "resident, MiB"];
/// The figures that a step can have.
pub(crate) const FIGURES: [[&str; 2]; 3] = [PER_KEY, PER_REQUEST, MEMORY];

#[derive(clap::Args, Debug)]
pub(crate) struct LargeArgs {
    /// One or two directories containing a dkc-server; the second is compared with the first [default: the directory of
    /// dkc-bench]
    #[arg(value_name = "FOLDER", num_args = 1..=2, action = clap::ArgAction::Set)]
    builds: Vec<PathBuf>,

    /// Keys to load
    #[arg(long, value_name = "N", default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    keys: u64,

    /// Kind of keys to generate
    #[arg(long, value_enum, default_value = "numbered")]
    kind: Kind,

    /// Number of batched increments, spread over 1,000 hot keys; 0 skips the step [default: as many as --keys]
    #[arg(long, value_name = "N")]
    hot: Option<u64>,

    /// Number of increments sent to the hot keys one at a time; 0 skips the step
    #[arg(long, value_name = "N", default_value_t = 40_000)]
    singles: u64,

    /// Runs per build
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,

    /// Directory for the servers' data
    #[arg(long, value_name = "PATH", default_value = ".")]
    dir: PathBuf,

    #[command(flatten)]
    output: Output,

    /// Additional flags for dkc-server, such as --stores 1
    #[arg(last = true, value_name = "SERVER_FLAG")]
    server_flags: Vec<String>,
}

impl LargeArgs {
    fn servers(&self) -> io::Result<Vec<PathBuf>> {
        if self.builds.is_empty() {
            return Ok(vec![std::env::current_exe()?.with_file_name("dkc-server")]);
        }
        Ok(self.builds.iter().map(|folder| folder.join("dkc-server")).collect())
    }
}

/// The results of one step of a run.
struct Step {
    name: &'static str,
    figures: [&'static str; 2],
    values: [f64; 2],
}

impl Step {
    fn per_key(name: &'static str, cost: Cost, keys: u64) -> Step {
        let (nanos, bytes) = (cost.cpu.as_nanos() as f64, cost.written_bytes as f64);
        Step { name, figures: PER_KEY, values: [nanos / keys as f64, bytes / keys as f64] }
    }

    fn per_request(name: &'static str, cost: Cost, requests: u32) -> Step {
        let values = [cost.cpu, cost.elapsed].map(|time| (time / requests).as_secs_f64() * 1e3);
        Step { name, figures: PER_REQUEST, values }
    }

    fn of_memory(name: &'static str, status: &Status, resident_bytes: u64, keys: u64) -> Step {
        let counted = dkc_server::counted_bytes(status) as f64 / keys as f64;
        Step { name, figures: MEMORY, values: [counted, resident_bytes as f64 / f64::from(1 << 20)] }
    }
}

/// A server's program, and the steps of each of its runs.
struct Build {
    server: PathBuf,
    runs: Vec<Vec<Step>>,
}

impl Build {
    /// A figure of a step in each round.
    fn values(&self, step: usize, figure: usize) -> Vec<f64> {
        self.runs.iter().map(|steps| steps[step].values[figure]).collect()
    }
}

/// Measures and reports.
///
/// # Errors
/// A server does not start, not all keys fit, or the counts are wrong.
pub(crate) fn execute(args: &LargeArgs) -> anyhow::Result<()> {
    let mut builds: Vec<Build> = args.servers()?.into_iter().map(|server| Build { server, runs: Vec::new() }).collect();
    // A wrong folder should not end the benchmark after minutes.
    for Build { server, .. } in &builds {
        ensure!(server.is_file(), "there is no {}; name a directory with the binaries of a build", server.display());
    }
    let mut last_status = None;
    for round in 1..=args.rounds {
        for Build { server, runs } in &mut builds {
            crate::warn(&format!("round {round} of {}: {}", args.rounds, server.display()));
            let (steps, status) = run(args, server).with_context(|| server.display().to_string())?;
            runs.push(steps);
            last_status = Some(status);
        }
    }
    let (environment, kind) = (Environment::new(last_status.as_ref()), Source::Generated(args.kind).name());
    let json = json!({
        "environment": environment,
        "kind": kind,
        "keys": args.keys,
        "rounds": args.rounds,
        "steps": saved(&builds),
    });
    args.output.write(&json, |out| {
        environment.text(out)?;
        writeln!(out, "\n{kind}: {} keys; the totals are verified; rounds: {}", HumanCount(args.keys), args.rounds)?;
        text(out, &builds)
    })
}

/// Takes a new server through all steps. Also returns its status after the restart.
fn run(args: &LargeArgs, server: &Path) -> anyhow::Result<(Vec<Step>, Status)> {
    let (folder, source) = (Folder::create(&args.dir)?, Source::Generated(args.kind));
    let mut command = dkc_server::command(server, &folder);
    command.args(&args.server_flags);
    let (process, mut client) = dkc_server::start(&mut command, &folder, LOAD_TIMEOUT)?;
    let ((loaded, ..), cost) = process.measure(|| dkc_server::load(&mut client, &source, args.keys))?;
    ensure!(
        loaded.refusal.is_none(),
        "only {} keys fit: {}",
        HumanCount(loaded.keys),
        loaded.refusal.unwrap_or_default()
    );
    let mut steps = vec![
        Step::per_key("a new key, in batches", cost, args.keys),
        Step::of_memory("memory after the load", &client.status()?, process.resident_bytes()?, loaded.keys),
    ];

    let (hot_keys, hot) = (hot_keys(&source, args.keys)?, args.hot.unwrap_or(args.keys));
    let increments = |count: u64| hot_keys.iter().cycle().take(count as usize);
    if hot > 0 {
        let ((), cost) = process.measure(|| increment_in_batches(&mut client, increments(hot).map(|key| (key, 1))))?;
        steps.push(Step::per_key("a hot key, in batches", cost, hot));
    }
    if args.singles > 0 {
        let singles = || Ok(increments(args.singles).try_for_each(|key| client.increment(key, 1).map(drop))?);
        steps.push(Step::per_key("a single increment", process.measure(singles)?.1, args.singles));
    }
    let top = client.top_k(TOP_KEYS)?;
    let expected = Totals { keys: loaded.keys, sum: i128::from(args.keys + hot + args.singles) };
    ensure!(top.totals == expected, "there are {:?} instead of {expected:?}", top.totals);
    drop((process, client));

    let (process, mut client) = dkc_server::start(&mut command, &folder, RESTART_TIMEOUT)?;
    dkc_server::verify_top(&mut client, &top)?;
    steps.push(Step::per_request("start and first TopK(100)", process.cost()?, 1));
    let status = client.status()?;
    steps.push(Step::of_memory("memory after startup", &status, process.resident_bytes()?, loaded.keys));
    for (name, requests) in [("first TopK(10,000)", 1), ("next TopK(10,000)", LARGE_TOP_REPEATS)] {
        let read = || Ok((0..requests).try_for_each(|_| client.top_k(LARGE_TOP_KEYS).map(drop))?);
        steps.push(Step::per_request(name, process.measure(read)?.1, requests));
    }
    Ok((steps, status))
}

fn hot_keys(source: &Source, count: u64) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    source.for_each(count, |key| {
        keys.push(key.to_vec());
        Ok(if keys.len() < HOT_KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(keys)
}

/// Sends keys with their deltas, and waits until all are counted.
pub(crate) fn increment_in_batches(
    client: &mut Client,
    increments: impl Iterator<Item = (impl AsRef<[u8]>, i64)>,
) -> anyhow::Result<()> {
    let failure = OnceCell::new();
    let mut producer = client.producer(|failed| _ = failure.get_or_init(|| failed.error.to_string()));
    for (key, delta) in increments.take_while(|_| failure.get().is_none()) {
        producer.push(key.as_ref(), delta)?;
    }
    let _ = producer.finish();
    failure.into_inner().map_or(Ok(()), |error| anyhow::bail!("an increment failed: {error}"))
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Spread {
    pub(crate) min: f64,
    pub(crate) median: f64,
    pub(crate) max: f64,
}

/// `None` without values.
pub(crate) fn spread(mut values: Vec<f64>) -> Option<Spread> {
    values.sort_by(f64::total_cmp);
    let last = values.len().checked_sub(1)?;
    Some(Spread { min: values[0], median: values[last / 2].midpoint(values[last.div_ceil(2)]), max: values[last] })
}

/// The spread of a figure's ratios within rounds, of the second build to the first.
fn ratio(builds: &[Build], step: usize, figure: usize) -> Option<Spread> {
    let [first, second] = builds else { return None };
    let ratios = first.values(step, figure).into_iter().zip(second.values(step, figure)).map(|(a, b)| b / a);
    spread(ratios.filter(|ratio| ratio.is_finite()).collect())
}

fn text(out: &mut impl Write, builds: &[Build]) -> io::Result<()> {
    let mut header = format!("{:<48}", "medians");
    for (letter, build) in ('A'..).zip(builds) {
        writeln!(out, "{letter}: {}", build.server.display())?;
        header += &format!("{letter:>12}");
    }
    writeln!(out, "\n{header}{}", if builds.len() == 2 { "   B to A" } else { "" })?;
    for (step, Step { name, figures, .. }) in builds[0].runs[0].iter().enumerate() {
        for (figure, unit) in figures.iter().enumerate() {
            write!(out, "{:<27}{unit:<21}", if figure == 0 { name } else { "" })?;
            for Spread { median, .. } in builds.iter().filter_map(|build| spread(build.values(step, figure))) {
                write!(out, "{median:>12.1}")?;
            }
            if let Some(Spread { min, median, max }) = ratio(builds, step, figure) {
                write!(out, "   {median:.3} ({min:.2} to {max:.2})")?;
            }
            writeln!(out)?;
        }
    }
    Ok(())
}

/// A step in a result file.
#[derive(Deserialize, Serialize)]
pub(crate) struct SavedStep {
    pub(crate) name: String,
    pub(crate) figures: [String; 2],
    pub(crate) builds: Vec<SavedBuild>,
    ratios: [Option<Spread>; 2],
}

#[derive(Deserialize, Serialize)]
pub(crate) struct SavedBuild {
    pub(crate) server: String,
    pub(crate) figures: [Spread; 2],
}

fn saved(builds: &[Build]) -> Vec<SavedStep> {
    let of_step = |(step, &Step { name, figures, .. }): (usize, &Step)| {
        let of_build = |build: &Build| {
            let figures = [0, 1].map(|figure| spread(build.values(step, figure)).expect("there is a round"));
            SavedBuild { server: build.server.display().to_string(), figures }
        };
        let ratios = [0, 1].map(|figure| ratio(builds, step, figure));
        let builds = builds.iter().map(of_build).collect();
        SavedStep { name: name.to_owned(), figures: figures.map(str::to_owned), builds, ratios }
    };
    builds[0].runs[0].iter().enumerate().map(of_step).collect()
}
