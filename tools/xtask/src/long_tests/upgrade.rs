//! `cargo xtask upgrade`: upgrades a cluster of each release at the previous format level, under load.
//!
//! Releases are built from the git history, so the whole history must be here.

use crate::process::{output, run as run_program, run_tests};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf};

/// The released commits from which a rolling upgrade is supported, oldest first.
pub(super) const RELEASES: [&str; 1] = ["828cf0a78691df2fdb118f0c85c20a598fabe749"];

/// Where the binaries of releases are kept by default.
const CACHE: &str = "target/upgrade/programs";
const PROGRAMS: [&str; 2] = ["dkc-server", "dkc"];

/// It takes minutes, so only `cargo xtask long` runs it.
pub(super) const GROWTH_TEST: &str = "upgrade::growth::";

/// Test upgrading from each release: upgrade a cluster under load, downgrade one node along the way, add a node, and
/// check every count.
#[derive(Args)]
pub(crate) struct Flags {
    /// Test only the upgrade from the latest release.
    #[arg(long, conflicts_with = "programs")]
    latest: bool,
    /// Test only the upgrade from the `dkc-server` and `dkc` in this directory, instead of building earlier releases.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Keep the binaries of earlier releases in this directory, and build only those that it lacks.
    #[arg(long, value_name = "DIR", default_value = CACHE, conflicts_with = "programs")]
    cache: PathBuf,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let test = |programs: &Path| {
        let ignored = ["--ignored", "--skip", GROWTH_TEST];
        run_tests(&["--workspace"], "upgrade::", &ignored, &[("DKC_OLDER_PROGRAMS", &absolute(programs)?)])
    };
    if let Some(programs) = &flags.programs {
        return test(programs);
    }
    let first = if flags.latest { RELEASES.len() - 1 } else { 0 };
    RELEASES[first..].iter().try_for_each(|commit| test(&cached(commit, &flags.cache)?))
}

/// The absolute path of the folder with the server of the latest release. It is built unless a folder is given.
pub(crate) fn older_programs(given: Option<PathBuf>) -> Result<String> {
    absolute(&given.map_or_else(|| build(RELEASES[RELEASES.len() - 1]), Ok)?)
}

/// The name of a release.
pub(super) fn short(commit: &str) -> &str {
    &commit[..7]
}

/// The absolute path of a folder that must exist.
pub(crate) fn absolute(folder: &Path) -> Result<String> {
    let folder = fs::canonicalize(folder).with_context(|| format!("there is no {}", folder.display()))?;
    Ok(folder.to_string_lossy().into_owned())
}

/// The folder with the server and `dkc` of a commit. They are built unless they were built before.
pub(super) fn build(commit: &str) -> Result<PathBuf> {
    cached(commit, Path::new(CACHE))
}

fn cached(commit: &str, cache: &Path) -> Result<PathBuf> {
    let kept = cache.join(short(commit));
    if !PROGRAMS.iter().all(|program| kept.join(program).is_file()) {
        let built = compile(commit)?;
        fs::create_dir_all(&kept).with_context(|| format!("cannot make {}", kept.display()))?;
        for program in PROGRAMS {
            // A copy that is interrupted must not pass for the program in a later run.
            let partial = kept.join(format!("{program}.{}", std::process::id()));
            fs::copy(built.join(program), &partial)
                .and_then(|_| fs::rename(&partial, kept.join(program)))
                .with_context(|| format!("cannot copy {program} to {}", kept.display()))?;
        }
    }
    Ok(kept)
}

/// Builds the server and `dkc` of a commit in a folder of their own. Returns that folder.
///
/// Intermediate files go to this workspace's build directory, so dependencies that are compiled already are reused.
/// Cargo names the files of a workspace's own crates after their wrapper, so `env` keeps them apart from this version's.
fn compile(commit: &str) -> Result<PathBuf> {
    let folder = Path::new("target/upgrade").join(&commit[..12]);
    let is_known = output("git", &["cat-file", "-t", commit]).is_ok_and(|kind| kind.trim() == "commit");
    ensure!(is_known, "commit {commit} is not in this clone; fetch the whole history: git fetch --unshallow");
    let source = folder.join("source");
    fs::create_dir_all(&source).with_context(|| format!("cannot make {}", source.display()))?;
    let (archive, source) = (folder.join("source.tar"), source.to_string_lossy().into_owned());
    let archive = archive.to_string_lossy();
    run_program("git", &["archive", "--output", &archive, commit], &[])?;
    // With the times of the commit, cargo could take the files of one release for those of another.
    run_program("tar", &["--touch", "-xf", &archive, "-C", &source], &[])?;
    let manifest = format!("{source}/Cargo.toml");
    let target = folder.join("target");
    let ours = fs::read_to_string("Cargo.toml")?;
    fs::write(
        &manifest,
        with_dev_profile(&fs::read_to_string(&manifest)?, &ours).context("a manifest has no dev profile")?,
    )?;
    // Optimizing them would take longer than the tests.
    let [server, dkc] =
        ["distributed-key-counter", "dkc"].map(|name| format!("profile.dev.package.{name}.opt-level=0"));
    // With all of the workspace and a test, the dependencies have the features with which `cargo test` has compiled them.
    let targets = ["--workspace", "--bin=dkc-server", "--bin=dkc", "--test", "tidy"];
    let build =
        [&["build", "--locked", "--manifest-path", &manifest, "--config", &server, "--config", &dkc][..], &targets]
            .concat();
    let shared = std::env::var("CARGO_TARGET_DIR").unwrap_or_else(|_| "target".to_owned());
    run_program(
        "cargo",
        &build,
        &[
            ("CARGO_TARGET_DIR", &target.to_string_lossy()),
            ("CARGO_BUILD_BUILD_DIR", &shared),
            ("RUSTC_WORKSPACE_WRAPPER", "env"),
        ],
    )?;
    Ok(target.join("debug"))
}

/// A manifest with the dev profile of another one. That profile is the end of both.
fn with_dev_profile(manifest: &str, other: &str) -> Option<String> {
    const HEADING: &str = "\n[profile.dev]\n";
    Some([manifest.split_once(HEADING)?.0, HEADING, other.split_once(HEADING)?.1].concat())
}
