//! `cargo xtask network`: runs the cases of `tests/it/network`, one after another.

use super::upgrade;
use crate::{package, process};
use anyhow::{Result, ensure};
use std::path::PathBuf;

const MODULE: &str = "network::";
const TESTS: [&str; 6] = ["test", "--workspace", "--test", "it", "--", "--ignored"];

/// Checks that clusters with default settings stay up on slow links and disks, and under overload. Needs root, /dev/fuse,
/// unshare, ip and tc, and an idle machine.
#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Runs only the cases whose names begin so.
    #[arg(value_name = "CASE")]
    cases: Vec<String>,
    /// Prints the names of the cases.
    #[arg(long)]
    list: bool,
    /// Tests `dkc-server`, `dkc` and `dkc-bench` in this folder instead of making a release build.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Scales durations and repetitions: 20 is a fifth.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    percent: u16,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let listed = process::output("cargo", &[&TESTS[..], &["--list"]].concat())?;
    let mut cases: Vec<&str> =
        listed.lines().filter_map(|line| line.strip_prefix(MODULE)?.strip_suffix(": test")).collect();
    ensure!(!cases.is_empty(), "there is no test with {MODULE} in its name");
    for wanted in &flags.cases {
        ensure!(
            cases.iter().any(|case| case.starts_with(wanted)),
            "there is no case {wanted}, only {}",
            cases.join(", ")
        );
    }
    cases.retain(|case| flags.cases.is_empty() || flags.cases.iter().any(|wanted| case.starts_with(wanted)));
    if flags.list {
        println!("{}", cases.join("\n"));
        return Ok(());
    }
    let programs = upgrade::absolute(&flags.programs.clone().map_or_else(build, Ok)?)?;
    let tests: Vec<String> = cases.iter().map(|case| format!("{MODULE}{case}")).collect();
    let mut args = [&TESTS[..], &["--nocapture", "--test-threads=1", "--exact"]].concat();
    args.extend(tests.iter().map(String::as_str));
    process::run("cargo", &args, &[("DKC_PROGRAMS", &programs), ("DKC_NETWORK_PERCENT", &flags.percent.to_string())])
}

/// Builds the programs, and returns their folder.
fn build() -> Result<PathBuf> {
    process::cargo(&["build", "--release", "-p", "distributed-key-counter", "-p", "dkc", "-p", "dkc-bench"])?;
    Ok(package::target_folder().join("release"))
}
