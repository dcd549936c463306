//! `cargo xtask clients --bench`: measures the client of each language, with [one caller](cpu) and with [many](callers).
//!
//! It also [compares](ioredis) the Node.js client with ioredis. The programs take turns against a [`target`], so that
//! all meet the same noise.

mod callers;
mod cpu;
mod ioredis;
mod target;

use super::fixture::prebuilt_or;
use super::{go, install_packages, node, python};
use crate::libdkc::{self, Profile, SOURCES};
use crate::package::target_folder;
use crate::process::{cargo, run as run_program};
use crate::server::empty_folder;
use anyhow::{Context, Result, ensure};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use target::Target;

const KEYS: u64 = 1_024;
/// Debian's package of go-redis, and its folder.
const GO_REDIS: (&str, &str) = ("/usr/share/gocode/src/gopkg.in/redis.v5", "golang-gopkg-redis.v5-dev");

/// What the loads share.
struct Bench {
    folder: PathBuf,
    /// The prefix of the installed library.
    library: PathBuf,
    /// The folder with the server and the Rust programs.
    programs: PathBuf,
    /// An interpreter that has the client, once [`compare_languages`] has installed it.
    python: PathBuf,
}

/// Measures for about this long, not counting the builds. The single server has this many `stores`.
pub(super) fn run(duration: Duration, stores: u16, callers: &[NonZeroU64], only_node: bool) -> Result<()> {
    let folder = empty_folder("clients-bench")?;
    let library = prebuilt_or("DKC_LIBRARY", || {
        libdkc::install(&folder.join("libdkc"), Profile::Release).map(|()| folder.join("libdkc"))
    })?;
    let programs = prebuilt_or("DKC_PROGRAMS", || {
        // Built together, the server and the clients would get each other's features.
        cargo(&["build", "--locked", "--release", "--bin", "dkc-server"])?;
        if !only_node {
            cargo(&["build", "--locked", "--release", "--package", "dkc-client-benches"])?;
        }
        Ok(target_folder().join("release"))
    })?;
    node::pack(&folder, &library)?;
    let bench = Bench { python: python::interpreter_in(&folder), folder, library, programs };

    // Each table gets the same time.
    let duration = if only_node { duration } else { duration / 4 };
    ioredis::run(&bench, stores, callers, duration)?;
    if !only_node {
        compare_languages(&bench, stores, callers, duration)?;
    }
    std::fs::remove_dir_all(&bench.folder).with_context(|| format!("cannot remove {}", bench.folder.display()))
}

/// Prints three tables, and measures each for about this long.
fn compare_languages(bench: &Bench, stores: u16, callers: &[NonZeroU64], duration: Duration) -> Result<()> {
    install_packages(&[go::TOOLS[0], go::TOOLS[1], GO_REDIS])?;
    python::install(&bench.folder, &bench.library)?;
    let many = callers::Programs::build(bench)?;

    let single = Target::start_single(bench, "single", stores)?;
    let sent = cpu::run(bench, &single, duration)? + many.run(bench, &single, callers, duration)?;
    single.finish(bench, sent)?;

    let cluster = Target::start_cluster(bench)?;
    let sent = many.run(bench, &cluster, callers, duration)?;
    cluster.finish(bench, sent)
}

/// The Node.js program for one of its clients.
fn node_program(client: &str) -> Vec<PathBuf> {
    vec!["node".into(), Path::new(node::PACKAGE).join("benchmark.ts"), client.into()]
}

/// Builds a C program of `benches/clients` in `folder`, with the libdkc in `libraries`. It gets the header of this
/// checkout, because the library may be older.
pub(crate) fn build_benchmark(name: &str, libraries: &Path, folder: &Path) -> Result<PathBuf> {
    let program = folder.join(name);
    let source = format!("benches/clients/{name}.c");
    let include = format!("-I{SOURCES}/include");
    let lib = format!("-L{}", libraries.display());
    run_program("cc", &["-std=c99", "-O2", &include, &source, &lib, "-ldkc", "-o", &program.to_string_lossy()], &[])?;
    Ok(program)
}

impl Bench {
    fn build_c(&self, name: &str) -> Result<PathBuf> {
        build_benchmark(name, &self.library.join("lib"), &self.folder)
    }

    /// Builds the Go program in the folder `package`.
    fn build_go(&self, name: &str, package: &str, tags: &str, environment: &[(&str, &str)]) -> Result<PathBuf> {
        let program = self.folder.join(name);
        let mut command = Command::new("go");
        command.args(["build", "-tags", tags, "-o"]).arg(&program).current_dir(package);
        command.envs(go::settings(&self.folder)).envs(environment.iter().copied());
        command.env("PKG_CONFIG_PATH", self.library.join("lib/pkgconfig"));
        let status = command.status().context("cannot run go")?;
        ensure!(status.success(), "cannot build {}: {status}", program.display());
        Ok(program)
    }

    /// Runs a program with further arguments, and returns the numbers that it prints.
    fn measure<const N: usize>(&self, target: &Target, program: &[PathBuf], arguments: &[String]) -> Result<[f64; N]> {
        let mut command = Command::new(&program[0]);
        command.args(&program[1..]).args(arguments);
        command.env("LD_LIBRARY_PATH", self.library.join("lib")).env_remove("DKC_CREDENTIALS");
        command.envs(target.credentials.iter().map(|path| ("DKC_CREDENTIALS", path)));
        let output = command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot run {command:?}"))?;
        ensure!(output.status.success(), "{command:?} failed: {}", output.status);

        let printed = String::from_utf8_lossy(&output.stdout);
        let numbers: Option<Vec<f64>> = printed.split_whitespace().map(|word| word.parse().ok()).collect();
        let numbers = numbers.and_then(|numbers| numbers.try_into().ok());
        numbers.with_context(|| format!("{command:?} should print {N} numbers, not {printed:?}"))
    }
}

/// Gives each contestant a turn under each load, in rounds, for about this long. Returns the number of rounds.
fn take_turns(
    duration: Duration,
    loads: usize,
    contestants: usize,
    mut measure: impl FnMut(usize, usize) -> Result<()>,
) -> Result<u32> {
    let (start, mut rounds) = (Instant::now(), 0);
    // Another round begins only if it should end in time.
    while rounds == 0 || start.elapsed() + start.elapsed() / rounds < duration {
        for load in 0..loads {
            for turn in 0..contestants {
                // No client always follows the same one.
                measure(load, if rounds % 2 == 0 { turn } else { contestants - 1 - turn })?;
            }
        }
        rounds += 1;
    }
    Ok(rounds)
}

/// How many requests a program sends if it measures this many.
fn with_warm_up(requests: u64) -> u64 {
    requests + requests / 10 + 1
}

/// The minimum, the median and the maximum of at least one value.
fn spread(mut values: Vec<f64>) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    [values[0], values[last / 2].midpoint(values[last.div_ceil(2)]), values[last]]
}
