//! `cargo xtask clients`: builds, lints and tests the clients in `tools/clients` against real clusters.
//!
//! [`fixture`] describes what the tests can use. Each language has a file.

mod bench;
mod c;
mod cluster;
mod fixture;
mod go;
mod python;
pub(crate) mod redelivery;
mod table;

use crate::process::install_packages;
use anyhow::{Context, Result};
use clap::Args;
use fixture::Fixture;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::{Duration, Instant};

/// Makes glibc overwrite freed memory, so that a use after free fails a test. Its thread cache would skip that.
const OVERWRITE_FREED_MEMORY: [(&str, &str); 2] =
    [("MALLOC_PERTURB_", "65"), ("GLIBC_TUNABLES", "glibc.malloc.tcache_count=0")];

type Check = fn(&Fixture) -> Result<()>;

const LANGUAGES: &[(&str, Check)] =
    &[("dkc", table::check_dkc), ("rust", table::check_rust), ("c", c::run), ("python", python::run), ("go", go::run)];

/// Tests the native clients against a plain and a secure cluster, also while leaders are killed. Installs the tools on
/// Debian. DKC_PROGRAMS can name a folder with `dkc-server`, `dkc` and `dkc-table-runner`, and DKC_LIBRARY
/// the prefix of an installed libdkc.
#[derive(Args)]
pub(crate) struct Flags {
    /// Tests only these clients.
    #[arg(value_parser = clap::builder::PossibleValuesParser::new(LANGUAGES.iter().map(|(name, _)| *name)))]
    languages: Vec<String>,
    /// Increments of each client while leaders are killed, on each cluster.
    #[arg(long, default_value_t = 100_000)]
    increments: u32,
    /// Runs this command with the clusters instead, in the root of the repository.
    #[arg(long, num_args = 1.., allow_hyphen_values = true, value_name = "COMMAND", conflicts_with = "languages")]
    exec: Vec<String>,
    /// Measures each client instead, with one caller and with many, on release builds. DKC_PROGRAMS then needs
    /// `dkc-server`, `client_cpu` and `client_callers`.
    #[arg(long, conflicts_with_all = ["languages", "exec"])]
    bench: bool,
    /// How long the benchmark measures, not counting its builds.
    #[arg(long, default_value_t = 180, requires = "bench")]
    seconds: u64,
    /// The stores of the benchmark's single server.
    #[arg(long, default_value_t = 1, requires = "bench")]
    stores: u16,
    /// The numbers of callers that share a client in the benchmark.
    #[arg(long, default_value = "50,500", value_delimiter = ',', requires = "bench")]
    callers: Vec<NonZeroU64>,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    if flags.bench {
        return bench::run(Duration::from_secs(flags.seconds), flags.stores, &flags.callers);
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
