//! `cargo xtask upgrade`: upgrades a cluster of an earlier version under load, node by node.
//!
//! The earlier version is built from the git history, so the whole history must be here.

use crate::process::{output, run as run_program, run_tests};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf};

/// The last commit whose clusters are at format level 0.
const OLDER: &str = "0bcafbb7050f08406ae4dc93e3b1370c5dc17e77";

/// Upgrades a cluster of an earlier version under load, downgrades one node in between, adds a node, and checks
/// every count.
#[derive(Args)]
pub(crate) struct Flags {
    /// Uses the `dkc-server` of the earlier version in this folder instead of building it.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    run_tests(&[], "upgrade::", &["--ignored"], &[("DKC_OLDER_PROGRAMS", &older_programs(flags.programs.clone())?)])
}

/// The absolute path of the folder with the server of the earlier version. It is built unless a folder is given.
pub(crate) fn older_programs(given: Option<PathBuf>) -> Result<String> {
    let programs = given.map_or_else(|| build(OLDER), Ok)?;
    let programs = fs::canonicalize(&programs).with_context(|| format!("there is no {}", programs.display()))?;
    Ok(programs.to_string_lossy().into_owned())
}

/// Builds the server of a commit in a folder of its own, unless it was built before.
fn build(commit: &str) -> Result<PathBuf> {
    let folder = Path::new("target/upgrade").join(&commit[..12]);
    let programs = folder.join("target/debug");
    if programs.join("dkc-server").is_file() {
        return Ok(programs);
    }
    let is_known = output("git", &["cat-file", "-t", commit]).is_ok_and(|kind| kind.trim() == "commit");
    ensure!(is_known, "commit {commit} is not in this clone; fetch the whole history: git fetch --unshallow");
    let source = folder.join("source");
    fs::create_dir_all(&source).with_context(|| format!("cannot make {}", source.display()))?;
    let (archive, source) = (folder.join("source.tar"), source.to_string_lossy().into_owned());
    let archive = archive.to_string_lossy();
    run_program("git", &["archive", "--output", &archive, commit], &[])?;
    run_program("tar", &["-xf", &archive, "-C", &source], &[])?;
    let manifest = format!("{source}/Cargo.toml");
    let target = folder.join("target");
    let build = ["build", "--locked", "--manifest-path", &manifest, "--bin", "dkc-server"];
    run_program("cargo", &build, &[("CARGO_TARGET_DIR", &target.to_string_lossy())])?;
    Ok(programs)
}
