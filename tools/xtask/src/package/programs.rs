//! Builds the programs of a package, with their man pages.
//!
//! The library takes most of the time, so it is compiled only once for each result that needs other features or flags:
//!
//! | cargo profile | the library serves |
//! |---|---|
//! | `dist-tools` | `dkc`, the static `dkc`, `dkc-bench`, and their man pages |
//! | `dist`, instrumented | the training |
//! | `dist` | `dkc-server` and its man pages |
//! | `clib` | libdkc |

use super::pgo::Pgo;
use super::{PROGRAMS, Profile, install, target_folder, text};
use crate::process::{cargo, run as run_program};
use anyhow::Result;
use std::path::{Path, PathBuf};

const TOOLS_PROFILE: &str = "dist-tools";
const SERVER_PROFILE: &str = "dist";
/// Builds `dkc-manpages` too, for the programs that a further `--features` names.
const WITH_MAN_PAGES: [&str; 4] = ["build", "--locked", "--package=dkc-manpages", "--no-default-features"];

/// Puts the slow programs of `cargo test` into the folder `programs`, and their pages into `manual`.
pub(super) fn build_for_tests(programs: &Path, manual: &Path) -> Result<()> {
    // With all of the workspace, the dependencies have the features with which `cargo test` has compiled them.
    cargo(&["build", "--locked", "--workspace", "--bins", "--test", "tidy"])?;
    collect("debug", &PROGRAMS, programs, manual)
}

/// The same for optimized builds of `dkc` and `dkc-bench`.
pub(super) fn build_tools(programs: &Path, manual: &Path) -> Result<()> {
    let tools = ["--profile", TOOLS_PROFILE, "--package=dkc", "--package=dkc-bench", "--features=dkc-manpages/tools"];
    cargo(&[&WITH_MAN_PAGES[..], &tools].concat())?;
    collect(TOOLS_PROFILE, &["dkc", "dkc-bench"], programs, manual)
}

/// The same for the server. With `pgo`, the tools in `programs` train it first.
pub(super) fn build_server(pgo: Option<&Pgo>, programs: &Path, manual: &Path) -> Result<()> {
    let server = ["--profile", SERVER_PROFILE, "--package=distributed-key-counter", "--features=dkc-manpages/server"];
    let build = [&WITH_MAN_PAGES[..], &server].concat();
    match pgo {
        Some(pgo) => pgo.build(&build, &target_folder().join(SERVER_PROFILE).join("dkc-server"), programs)?,
        None => cargo(&build)?,
    }
    collect(SERVER_PROFILE, &["dkc-server"], programs, manual)
}

/// Links `dkc` without shared libraries, and returns its path.
pub(super) fn build_static_dkc(profile: Profile) -> Result<PathBuf> {
    let (name, folder) = if profile == Profile::Dev { ("dev", "debug") } else { (TOOLS_PROFILE, TOOLS_PROFILE) };

    // `dkc-bench` turns this feature on, so without it the library would be compiled again. It changes `epoll_wait` and
    // `statx`, which `dkc` does not call.
    let dkc = ["rustc", "--locked", "--profile", name, "--package=dkc", "--bin=dkc", "--features=rustix/linux_5_11"];
    cargo(&[&dkc[..], &["--", "-C", "target-feature=+crt-static"]].concat())?;
    Ok(target_folder().join(folder).join("dkc"))
}

/// Copies programs from a folder of cargo, and lets the `dkc-manpages` there write their pages.
fn collect(cargo_folder: &str, names: &[&str], programs: &Path, manual: &Path) -> Result<()> {
    let built = target_folder().join(cargo_folder);
    names.iter().try_for_each(|name| install(&built.join(name), &programs.join(name), 0o755))?;
    run_program(&text(&built.join("dkc-manpages")), &[&text(manual)], &[])
}
