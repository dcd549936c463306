//! `cargo xtask package`: a Debian package with the server, and a tarball with a static `dkc`. Both have libdkc.
//!
//! The files that are not built are in `tools/package`. Both archives take their date from the last commit.

mod debian;
pub(crate) mod libdkc;
mod licenses;
mod pgo;
mod programs;
mod training;

use crate::process::{output, run as run_program};
use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use pgo::Pgo;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The programs that users get. The simulator is for developers.
const PROGRAMS: [&str; 3] = ["dkc", "dkc-bench", "dkc-server"];

/// Build a Debian package with the server and a tarball with a static `dkc`, in `target/package`. Both include libdkc.
///
/// The server is built with profile-guided optimization (PGO), using a training run on this machine. This requires an
/// llvm-profdata that matches rustc's LLVM version. Install rustup's llvm-tools component, put the binary in PATH, or
/// point LLVM_PROFDATA at it.
#[derive(Args)]
pub(crate) struct Flags {
    /// Build only this artifact.
    #[arg(long)]
    only: Option<Part>,
    /// Skip the release build, and package the slow binaries from `cargo test`. Use this only to try out the package.
    #[arg(long)]
    dev: bool,
    /// Skip profile-guided optimization. The build is faster, but the server is slower.
    #[arg(long)]
    no_pgo: bool,
    /// Check the Debian package with lintian and systemd-analyze, and run the C samples against it.
    #[arg(long)]
    check: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Deb,
    Tarball,
    /// Only the three binaries, in `target/package/programs`, without an archive.
    Programs,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let folder = target_folder().join("package");
    let profile = if flags.dev { Profile::Dev } else { Profile::Release };
    let is_wanted = |part| flags.only.is_none_or(|only| only == part);
    let has_server = flags.only != Some(Part::Tarball);

    // A missing tool is reported before the long build, so that the user can stop and install it.
    let trains = has_server && !flags.dev && !flags.no_pgo;
    let pgo = trains.then(|| Pgo::find().inspect_err(warn_of_missing_pgo));

    // The tools come first, because they train the server.
    let programs = empty_folder(&folder.join("programs"))?;
    let manual = empty_folder(&folder.join("manual"))?;
    if flags.dev {
        programs::build_for_tests(&programs, &manual)?;
    } else {
        programs::build_tools(&programs, &manual)?;
        if has_server {
            programs::build_server(pgo.as_ref().and_then(|found| found.as_ref().ok()), &programs, &manual)?;
        }
    }
    println!("{} written", programs.display());

    if is_wanted(Part::Deb) {
        let root = empty_folder(&folder.join("debian"))?;
        let package = debian::build(profile, &programs, &manual, &root, &folder)?;
        if flags.check {
            debian::check(&package, &root)?;
        }
        println!("{} written", package.display());
    }
    if is_wanted(Part::Tarball) {
        println!("{} written", tarball(profile, &manual, &folder)?.display());
    }

    // Cargo's output has pushed the first warning off the screen.
    if let Some(Err(reason)) = &pgo {
        warn_of_missing_pgo(reason);
    }
    Ok(())
}

fn warn_of_missing_pgo(reason: &anyhow::Error) {
    eprintln!("warning: the server is built without a profile (PGO), so it is slower: {reason:#}");
}

/// Where cargo writes.
pub(crate) fn target_folder() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()).into()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    Dev,
    Release,
}

/// Packs a `dkc` without shared libraries, so that it runs on any Linux of this architecture.
fn tarball(profile: Profile, manual: &Path, folder: &Path) -> Result<PathBuf> {
    let name = format!("dkc-{VERSION}-{}-linux", std::env::consts::ARCH);
    let root = empty_folder(&folder.join(&name))?;
    install_program(&programs::build_static_dkc(profile)?, &root.join("bin/dkc"))?;
    let headers = output("readelf", &["--dynamic", &text(&root.join("bin/dkc"))])?;
    ensure!(!headers.contains("(NEEDED)"), "dkc is not static:\n{headers}");

    install_manual(manual, "dkc", &root.join("share"), "site-functions")?;
    libdkc::install(&root, profile)?;
    strip_library(&root.join("lib"))?;
    let documents = root.join("share/doc/dkc");
    install_samples(&documents)?;
    for license in ["LICENSE-APACHE", "LICENSE-MIT"] {
        install(Path::new(license), &documents.join(license), 0o644)?;
    }
    write(&documents.join("third-party-licenses"), &licenses::of(&["dkc", "libdkc"])?)?;

    let archive = folder.join(format!("{name}.tar.gz"));
    let date = format!("--mtime=@{}", last_commit("%ct")?);
    let uniform = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mode=go=rX", &date];
    run_program("tar", &[&uniform[..], &["-czf", &text(&archive), "-C", &text(folder), &name]].concat(), &[])?;
    Ok(archive)
}

/// Copies the man pages and completions of one program into a `share` folder.
fn install_manual(manual: &Path, program: &str, share: &Path, zsh_folder: &str) -> Result<()> {
    for entry in fs::read_dir(manual.join("man1")).context("cannot list the man pages")? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if program_of_page(&name) == Some(program) {
            let page = share.join("man/man1").join(&name);
            install(&manual.join("man1").join(&name), &page, 0o644)?;
            compress(&page)?;
        }
    }
    let completions = [
        (format!("{program}.bash"), format!("bash-completion/completions/{program}")),
        (format!("{program}.fish"), format!("fish/vendor_completions.d/{program}.fish")),
        (format!("_{program}"), format!("zsh/{zsh_folder}/_{program}")),
    ];
    completions
        .iter()
        .try_for_each(|(from, to)| install(&manual.join("completions").join(from), &share.join(to), 0o644))
}

/// The program that a man page like `dkc-server-join.1` describes.
fn program_of_page(page: &str) -> Option<&'static str> {
    let describes = |program: &&str| page.strip_prefix(*program).is_some_and(|rest| rest.starts_with(['-', '.']));
    ["dkc-server", "dkc-bench", "dkc-sim", "dkc"].into_iter().find(describes)
}

fn install_program(from: &Path, to: &Path) -> Result<()> {
    install(from, to, 0o755)?;
    run_program("strip", &["--remove-section=.comment", "--remove-section=.note", &text(to)], &[])
}

fn strip_library(folder: &Path) -> Result<()> {
    let library = text(&folder.join(libdkc::SONAME));
    run_program("strip", &["--strip-unneeded", "--remove-section=.comment", "--remove-section=.note", &library], &[])
}

/// Copies the samples of the C library into a folder of documents.
fn install_samples(documents: &Path) -> Result<()> {
    let sources = Path::new(libdkc::SOURCES).join("examples");
    libdkc::SAMPLES
        .iter()
        .try_for_each(|name| install(&sources.join(name), &documents.join("examples").join(name), 0o644))
}

fn install(from: &Path, to: &Path, mode: u32) -> Result<()> {
    create_parent(to)?;
    fs::copy(from, to).with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))?;
    set_mode(to, mode)
}

fn write(path: &Path, content: &str) -> Result<()> {
    create_parent(path)?;
    fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))?;
    set_mode(path, 0o644)
}

fn create_parent(path: &Path) -> Result<()> {
    let parent = path.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(parent).with_context(|| format!("cannot make {}", parent.display()))
}

fn set_mode(path: &Path, mode: u32) -> Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .with_context(|| format!("cannot change {}", path.display()))
}

/// Replaces a file by its `.gz`, without a date.
fn compress(path: &Path) -> Result<()> {
    output("gzip", &["-9", "--no-name", &text(path)]).map(drop)
}

fn empty_folder(path: &Path) -> Result<PathBuf> {
    if path.exists() {
        fs::remove_dir_all(path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    fs::create_dir_all(path).with_context(|| format!("cannot make {}", path.display()))?;
    Ok(path.to_owned())
}

/// A fact about the last commit, in a format of `git log`.
fn last_commit(format: &str) -> Result<String> {
    let fact =
        output("git", &["log", "-1", &format!("--format={format}")]).context("packages are built in a git clone")?;
    Ok(fact.trim().to_owned())
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::program_of_page;

    #[test]
    fn a_man_page_belongs_to_the_program_with_the_longest_name() {
        assert_eq!(program_of_page("dkc.1"), Some("dkc"));
        assert_eq!(program_of_page("dkc-session-list.1"), Some("dkc"));
        assert_eq!(program_of_page("dkc-server-join.1"), Some("dkc-server"));
        assert_eq!(program_of_page("dkc-sim.1"), Some("dkc-sim"));
        assert_eq!(program_of_page("dkcs.1"), None);
    }
}
