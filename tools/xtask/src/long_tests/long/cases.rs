//! Finds the long tests, and says what each needs.

use super::setup::Need;
use crate::executables::{self, Executable};
use crate::long_tests::upgrade::{GROWTH_TEST, RELEASES, short};
use crate::process::output;
use anyhow::{Result, ensure};
use std::path::PathBuf;

/// Variables that set the size of a test. The environment overrides them.
type Sizes = &'static [(&'static str, u64)];

/// The full sizes of the tests in these modules. These tests run even if they are not ignored.
const SIZES: [(&str, Sizes); 7] = [
    ("clients::outsiders::numbered_", &[("DKC_INCREMENTS", 100_000)]),
    ("faults::catch_up::", &[("DKC_CATCH_UP_SECONDS", 60)]),
    ("failover::", &[("DKC_FAILOVERS", 100)]),
    ("kill::", &[("DKC_KILLS", 50)]),
    ("faults::killed_checkpoints::", &[("DKC_KILLS", 20)]),
    (
        "freed_memory::",
        &[("DKC_PERIOD_KEYS", 10_000_000), ("DKC_DROP_KEYS", 50_000_000), ("DKC_DELETE_KEYS", 20_000_000)],
    ),
    ("resizing::grow::", &[("DKC_GROW_KEYS", 2_000_000), ("DKC_GROW_SECONDS", 5), ("DKC_GROW_DEAD_AFTER", 30)]),
];

/// Each instruction count: its name, its arguments of `cargo xtask`, and the programs that it runs.
const INSTRUCTIONS: [(&str, &[&str], &[Need]); 4] = [
    (
        "instructions::increments",
        &["instructions"],
        &[Need::Benchmark("capacity"), Need::Benchmark("tls"), Need::Clients],
    ),
    ("instructions::idle", &["instructions", "--idle"], &[Need::Benchmark("groups")]),
    ("instructions::divide", &["instructions", "--divide"], &[Need::Benchmark("divide")]),
    ("instructions::turns", &["instructions", "--turns"], &[Need::Benchmark("longest_turn")]),
];

/// One run of a program, and one row of the table.
#[derive(Clone, Default)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) program: PathBuf,
    pub(super) args: Vec<String>,
    /// Its working directory.
    pub(super) folder: PathBuf,
    pub(super) sizes: Sizes,
    pub(super) needs: Vec<Need>,
}

/// Builds the test programs, and asks them for their tests.
pub(super) fn all() -> Result<Vec<Case>> {
    // A build may replace the file of this program. After that, the kernel no longer gives its path.
    let xtask = std::env::current_exe()?;
    let mut cases = Vec::new();
    for executable in executables::tests()? {
        cases.push(at_full_size(&executable));
        let ignored = list(&executable, "--ignored")?;
        for name in list(&executable, "--include-ignored")? {
            let sizes = SIZES.iter().find(|(prefix, _)| name.starts_with(prefix)).map(|(_, sizes)| *sizes);
            if sizes.is_some() || ignored.contains(&name) {
                cases.extend(of_test(&executable, &name, sizes.unwrap_or_default()));
            }
        }
    }
    for (prefix, _) in SIZES {
        ensure!(
            cases.iter().any(|case| case.name.starts_with(prefix)),
            "no test begins with {prefix}; fix {}",
            file!()
        );
    }

    cases.extend(INSTRUCTIONS.map(|(name, args, needs)| Case {
        name: name.into(),
        program: xtask.clone(),
        args: args.iter().copied().map(String::from).collect(),
        folder: ".".into(),
        sizes: &[],
        needs: [needs, &[Need::Packages]].concat(),
    }));
    Ok(cases)
}

fn list(executable: &Executable, selection: &str) -> Result<Vec<String>> {
    let listed = output(&executable.path.to_string_lossy(), &["--list", selection])?;
    Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(String::from).collect())
}

/// The default tests of a program, with the full sizes of those that call `dkc_testkit::size`.
fn at_full_size(executable: &Executable) -> Case {
    let package = executable.package.file_name().unwrap_or_default().to_string_lossy();
    // Several packages have a program `cli`.
    let name = if executable.name == "cli" { format!("{package}::cli") } else { executable.name.clone() };
    Case {
        name: format!("full_size::{name}"),
        program: executable.path.clone(),
        args: Vec::new(),
        folder: executable.package.clone(),
        sizes: &[],
        needs: if starts_servers(executable) { vec![Need::Packages, Need::Programs] } else { Vec::new() },
    }
}

fn starts_servers(executable: &Executable) -> bool {
    ["it", "quick"].contains(&executable.name.as_str())
}

/// An upgrade test runs once for each release, any other test once.
fn of_test(executable: &Executable, test: &str, sizes: Sizes) -> Vec<Case> {
    let needs_servers = starts_servers(executable) && !test.starts_with("sim::");
    let common: &[Need] = if needs_servers { &[Need::Packages, Need::Programs] } else { &[] };
    let case = |name: &str, needs: &[Need]| Case {
        name: name.into(),
        program: executable.path.clone(),
        args: [test, "--exact", "--include-ignored", "--nocapture"].map(String::from).into(),
        folder: executable.package.clone(),
        sizes,
        needs: [common, needs].concat(),
    };

    if test.starts_with(GROWTH_TEST) {
        vec![case(test, &[Need::Release(RELEASES[RELEASES.len() - 1])])]
    } else if test.starts_with("upgrade::") {
        RELEASES.map(|commit| case(&format!("{test}::{}", short(commit)), &[Need::Release(commit)])).into()
    } else if test.starts_with("clients::outsiders::") {
        vec![case(test, &[Need::Outsiders])]
    } else if test.starts_with("databases::real::") {
        vec![case(test, &[Need::Databases])]
    } else {
        vec![case(test, &[])]
    }
}
