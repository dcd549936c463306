//! Builds or installs what tests need, when the first test needs it.

use super::{Flags, outsiders};
use crate::executables;
use crate::long_tests::upgrade::{self, absolute, short};
use crate::process::install_packages;
use anyhow::{Error, Result};
use std::collections::BTreeMap;

/// Programs that tests call, and the Debian packages that have them.
const DEBIAN: [(&str, &str); 10] = [
    ("curl", "curl"),
    ("faketime", "faketime"),
    ("haproxy", "haproxy"),
    ("mkfs.ext4", "e2fsprogs"),
    ("nft", "nftables"),
    ("strace", "strace"),
    ("tc", "iproute2"),
    ("tcpdump", "tcpdump"),
    ("time", "time"),
    ("valgrind", "valgrind"),
];

/// The same for the databases that counts are imported from.
const DATABASES: [(&str, &str); 4] = [
    ("/usr/share/doc/postgresql", "postgresql"),
    ("/usr/sbin/mariadbd", "mariadb-server"),
    ("/usr/bin/mysql", "default-mysql-client"),
    ("/usr/bin/sqlite3", "sqlite3"),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// The packages in [`DEBIAN`].
    Packages,
    /// The packages in [`DATABASES`].
    Databases,
    /// The optimized programs of this version.
    Programs,
    /// An optimized libdkc, and the Rust benchmark of the clients.
    Clients,
    /// Redis and its client libraries.
    Outsiders,
    /// The server and the `dkc` of this released commit.
    Release(&'static str),
    Benchmark(&'static str),
}

/// The variable that tells a test where to find what it needs.
type Variable = (&'static str, String);

pub(super) struct Setup<'a> {
    flags: &'a Flags,
    /// Failures are kept too, so that a broken build is not repeated for each test.
    prepared: BTreeMap<Need, Result<Option<Variable>, String>>,
}

impl Setup<'_> {
    pub(super) fn new(flags: &Flags) -> Setup<'_> {
        Setup { flags, prepared: BTreeMap::new() }
    }

    pub(super) fn provide(&mut self, needs: &[Need]) -> Result<Vec<Variable>> {
        let mut variables = Vec::new();
        for &need in needs {
            let first_time = || prepare(need, self.flags).map_err(|error| format!("not run: {error:#}"));
            variables.extend(self.prepared.entry(need).or_insert_with(first_time).clone().map_err(Error::msg)?);
        }
        Ok(variables)
    }
}

fn prepare(need: Need, flags: &Flags) -> Result<Option<Variable>> {
    let release = |commit| match &flags.releases {
        Some(folder) => absolute(&folder.join(short(commit))),
        None => absolute(&upgrade::build(commit)?),
    };
    Ok(Some(match need {
        Need::Packages => return install_packages(&DEBIAN).map(|()| None),
        Need::Databases => return install_packages(&DATABASES).map(|()| None),
        Need::Benchmark(name) => return executables::benchmark(name).map(|_| None),
        Need::Clients => return executables::clients().map(|_| None),
        Need::Programs => ("DKC_PROGRAMS", absolute(&flags.programs.clone().map_or_else(executables::programs, Ok)?)?),
        Need::Outsiders => ("DKC_OUTSIDERS", outsiders::install()?),
        Need::Release(commit) => ("DKC_OLDER_PROGRAMS", release(commit)?),
    }))
}
