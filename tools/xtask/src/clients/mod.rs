//! `cargo xtask clients`: builds, lints and tests the clients in `tools/clients` against real clusters.
//!
//! [`fixture`] describes what the tests can use. Each language has a file.

mod bench;
mod c;
mod cluster;
mod fixture;
mod go;
mod node;
mod python;
pub(crate) mod redelivery;
mod table;

pub(crate) use bench::build_benchmark;

use crate::process::install_packages;
use anyhow::{Context, Result, ensure};
use clap::Args;
use fixture::Fixture;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::{Duration, Instant};

/// Makes glibc overwrite freed memory, so that a use after free fails a test. Its thread cache would skip that.
const OVERWRITE_FREED_MEMORY: [(&str, &str); 2] =
    [("MALLOC_PERTURB_", "65"), ("GLIBC_TUNABLES", "glibc.malloc.tcache_count=0")];

type Check = fn(&Fixture) -> Result<()>;

const LANGUAGES: &[(&str, Check)] = &[
    ("dkc", table::check_dkc),
    ("rust", table::check_rust),
    ("c", c::run),
    ("python", python::run),
    ("go", go::run),
    ("node", node::run),
];

/// Test the native clients against a plaintext cluster and a secure one, including while leaders are being killed. On
/// Debian, this installs the required tools. To use existing builds, set DKC_PROGRAMS to a directory containing
/// `dkc-server`, `dkc` and `dkc-table-runner`, and DKC_LIBRARY to the prefix of an installed libdkc.
#[derive(Args)]
pub(crate) struct Flags {
    /// Test only these clients.
    #[arg(value_parser = clap::builder::PossibleValuesParser::new(LANGUAGES.iter().map(|(name, _)| *name)))]
    languages: Vec<String>,
    /// Number of increments that each client sends to each cluster while leaders are being killed.
    #[arg(long, default_value_t = 100_000)]
    increments: u32,
    /// Run this command against the clusters instead of the tests. It runs in the repository root.
    #[arg(long, num_args = 1.., allow_hyphen_values = true, value_name = "COMMAND", conflicts_with = "languages")]
    exec: Vec<String>,
    /// Benchmark release builds of the clients instead, with one caller and with many. If DKC_PROGRAMS is set, that
    /// directory must contain `dkc-server`, `client_cpu` and `client_callers`. With the client `node`, this only
    /// compares Node.js with ioredis.
    #[arg(long, conflicts_with = "exec")]
    bench: bool,
    /// Duration of the benchmark in seconds, excluding build time.
    #[arg(long, default_value_t = 240, requires = "bench")]
    seconds: u64,
    /// Number of stores on the benchmark's standalone server.
    #[arg(long, default_value_t = 1, requires = "bench")]
    stores: u16,
    /// How many callers share a client in the benchmark; each value is measured separately.
    #[arg(long, default_value = "50,500", value_delimiter = ',', requires = "bench")]
    callers: Vec<NonZeroU64>,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    if flags.bench {
        let only_node = !flags.languages.is_empty();
        ensure!(flags.languages.iter().all(|name| name == "node"), "--bench measures all clients, or only `node`");
        return bench::run(Duration::from_secs(flags.seconds), flags.stores, &flags.callers, only_node);
    }
    let fixture = Fixture::start(flags.increments)?;
    if let Some((program, args)) = flags.exec.split_first() {
        return fixture.run(program, &args.iter().map(String::as_str).collect::<Vec<_>>(), &[]);
    }
    for (name, check) in LANGUAGES {
        if flags.languages.is_empty() || flags.languages.iter().any(|wanted| wanted == name) {
            println!("\n== {name}");
            let start = Instant::now();
            check(&fixture)?;
            println!("{name}: passed in {:.0} s", start.elapsed().as_secs_f64());
        }
    }
    Ok(())
}

/// The first code block of a language in a Markdown file.
fn example(readme: impl AsRef<Path>, language: &str) -> Result<String> {
    let path = readme.as_ref().display();
    let text = std::fs::read_to_string(&readme).with_context(|| format!("cannot read {path}"))?;
    let block = text.split_once(&format!("```{language}\n")).and_then(|(_, rest)| rest.split_once("```"));
    Ok(block.with_context(|| format!("{path} has no example in {language}"))?.0.to_owned())
}
