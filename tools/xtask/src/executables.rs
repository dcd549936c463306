//! Builds programs with cargo, and finds them.

use crate::process::output;
use anyhow::{Context, Result};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Benchmarks always unwind. In this profile the programs do too, so both share one build of the library.
const OPTIMIZED: [&str; 3] =
    ["--profile=long", "--config=profile.long.inherits='bench'", "--config=profile.long.panic='unwind'"];

/// A program that cargo has built.
pub(crate) struct Executable {
    pub(crate) path: PathBuf,
    /// The folder of its package.
    pub(crate) package: PathBuf,
    /// The name of its cargo target.
    pub(crate) name: String,
    has_tests: bool,
}

/// The test programs of `cargo test --workspace`.
pub(crate) fn tests() -> Result<Vec<Executable>> {
    Ok(build(&["test", "--no-run"])?.into_iter().filter(|built| built.has_tests).collect())
}

/// The path of an optimized benchmark.
pub(crate) fn benchmark(name: &str) -> Result<PathBuf> {
    optimized(&["--bench", name], name)
}

/// The folder with optimized builds of `dkc-server`, `dkc` and `dkc-bench`.
pub(crate) fn programs() -> Result<PathBuf> {
    // With a benchmark among the targets, the library has the same features as for benchmarks.
    let targets = ["--bin=dkc-server", "--bin=dkc", "--bin=dkc-bench", "--bench=capacity"];
    Ok(optimized(&targets, "dkc-server")?.with_file_name(""))
}

/// The same, which also has `libdkc_c.so` and the Rust program `client_callers`.
pub(crate) fn clients() -> Result<PathBuf> {
    let targets = ["--bin=dkc-server", "--bin=dkc", "--bin=client_callers", "--lib", "--bench=capacity"];
    Ok(optimized(&targets, "dkc-server")?.with_file_name(""))
}

fn optimized(targets: &[&str], name: &str) -> Result<PathBuf> {
    let all = build(&[&["build"], &OPTIMIZED[..], targets].concat())?;
    let found = all.into_iter().find(|built| built.name == name);
    Ok(found.with_context(|| format!("cargo has not built {name}"))?.path)
}

fn build(args: &[&str]) -> Result<Vec<Executable>> {
    let messages = output("cargo", &[args, &["--workspace", "--message-format=json-render-diagnostics"]].concat())?;
    Ok(messages.lines().filter_map(executable).collect())
}

fn executable(message: &str) -> Option<Executable> {
    let message: Value = serde_json::from_str(message).ok()?;
    Some(Executable {
        path: message["executable"].as_str()?.into(),
        package: Path::new(message["manifest_path"].as_str()?).parent()?.into(),
        name: message["target"]["name"].as_str()?.into(),
        // Benchmarks have no test harness.
        has_tests: message["profile"]["test"] == true && message["target"]["kind"][0] != "bench",
    })
}
