//! What the tests of all languages share: the library, a plain and a secure cluster, and a way to inject faults.
//!
//! | variable | value |
//! |---|---|
//! | `DKC_LIBRARY`, `PKG_CONFIG_PATH`, `LD_LIBRARY_PATH` | where the library is installed |
//! | `DKC_ENDPOINTS` | the plain cluster |
//! | `DKC_TEST_TLS_ENDPOINTS`, `DKC_TEST_TLS_CREDENTIALS` | the secure cluster, and the credentials file of an admin |
//! | `DKC_TEST_CLI` | the path of `dkc` |
//! | `DKC_TEST_INCREMENTS` | how many increments to send while leaders are killed; also the size of the tests of reports |
//! | `DKC_TEST_CONTROL` | a TCP address that takes one line `COMMAND plain` or `COMMAND tls`, and replies `ok` or `error: ...` |
//!
//! | command | replies when |
//! |---|---|
//! | `kill-leader` | the node that leads most shards is dead |
//! | `kill-majority` | two of the three nodes are dead |
//! | `kill-1`, `kill-2`, `kill-3` | that node is dead |
//! | `restart` | the dead nodes run again, and the cluster is healthy |
//! | `split` | the first of all shards has split; only for the plain cluster |
//! | `pause` | all nodes are stopped by `SIGSTOP` |
//! | `pause-1`, `pause-2`, `pause-3` | that node is stopped |
//! | `resume` | the cluster is healthy again |

use super::cluster::Cluster;
use crate::libdkc::{self, Profile};
use crate::package::target_folder;
use crate::process::cargo;
use crate::server::empty_folder;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

type Clusters = Mutex<BTreeMap<&'static str, Cluster>>;

/// The servers are killed when this is dropped.
pub(super) struct Fixture {
    /// A folder for the tests' files, as an absolute path.
    pub(super) folder: PathBuf,
    /// The prefix of the installed library, as an absolute path.
    pub(super) library: PathBuf,
    /// The variables that point a client at the secure cluster instead.
    pub(super) secure_settings: [(&'static str, OsString); 2],
    programs: PathBuf,
    variables: Vec<(&'static str, OsString)>,
    clusters: Arc<Clusters>,
}

impl Fixture {
    pub(super) fn start(increments: u32) -> Result<Fixture> {
        let folder = empty_folder("clients")?;
        let library = prebuilt_or("DKC_LIBRARY", || {
            libdkc::install(&folder.join("libdkc"), Profile::Dev).map(|()| folder.join("libdkc"))
        })?;
        let programs = prebuilt_or("DKC_PROGRAMS", || {
            cargo(&["build", "--locked", "--workspace", "--bins", "--test", "tidy"])?;
            Ok(target_folder().join("debug"))
        })?;
        let plain = Cluster::start(&programs, folder.join("plain"), false)?;
        let secure = Cluster::start(&programs, folder.join("tls"), true)?;
        plain.wait_healthy().and_then(|_| secure.wait_healthy())?;
        let control = TcpListener::bind("127.0.0.1:0").context("there is no free port")?;
        let variables = vec![
            ("DKC_LIBRARY", library.clone().into()),
            ("PKG_CONFIG_PATH", library.join("lib/pkgconfig").into()),
            ("LD_LIBRARY_PATH", library.join("lib").into()),
            ("DKC_ENDPOINTS", plain.endpoints().into()),
            ("DKC_TEST_TLS_ENDPOINTS", secure.endpoints().into()),
            ("DKC_TEST_TLS_CREDENTIALS", secure.credentials().into()),
            ("DKC_TEST_CLI", programs.join("dkc").into()),
            ("DKC_TEST_INCREMENTS", increments.to_string().into()),
            ("DKC_TEST_CONTROL", control.local_addr()?.to_string().into()),
        ];
        let secure_settings =
            [("DKC_ENDPOINTS", secure.endpoints().into()), ("DKC_CREDENTIALS", secure.credentials().into())];
        let clusters = Arc::new(Mutex::new(BTreeMap::from([("plain", plain), ("tls", secure)])));
        let shared = Arc::clone(&clusters);
        std::thread::spawn(move || control.incoming().flatten().for_each(|stream| serve(&stream, &shared)));
        Ok(Fixture { folder, library, secure_settings, programs, variables, clusters })
    }

    /// A command with the fixture's variables.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        for setting in ["DKC_CREDENTIALS", "DKC_NAMESPACE", "DKC_OUTPUT", "DKC_TIMEOUT"] {
            command.env_remove(setting);
        }
        command.envs(self.variables.iter().cloned()).stdin(Stdio::null());
        command
    }

    /// The same for one of the workspace's programs.
    pub(super) fn program(&self, name: &str) -> Command {
        self.command(&self.programs.join(name).to_string_lossy())
    }

    /// Runs a program with these variables and further ones. Any exit code but 0 is an error.
    pub(super) fn run(&self, program: &str, args: &[&str], environment: &[(&str, &str)]) -> Result<()> {
        let line = format!("{program} {}", args.join(" "));
        println!("$ {line}");
        let status = self.command(program).args(args).envs(environment.iter().copied()).status();
        let status = status.with_context(|| format!("cannot run {program}"))?;
        ensure!(status.success(), "{line} failed: {status}");
        Ok(())
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.clusters.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

/// The folder that a variable names, or else the one that `build` fills.
pub(super) fn prebuilt_or(variable: &str, build: impl FnOnce() -> Result<PathBuf>) -> Result<PathBuf> {
    let folder = std::env::var_os(variable).map(PathBuf::from).map_or_else(build, Ok)?;
    fs::canonicalize(&folder).with_context(|| format!("cannot find {}", folder.display()))
}

/// Carries out the command of one connection.
fn serve(mut stream: &TcpStream, clusters: &Clusters) {
    let control = || {
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        let (command, name) = line.trim().split_once(' ').context("expected a command and a cluster")?;
        let mut clusters = clusters.lock().unwrap_or_else(PoisonError::into_inner);
        clusters.get_mut(name).context("the cluster is `plain` or `tls`")?.control(command)
    };
    let reply = control().map_or_else(|error| format!("error: {error:#}").replace('\n', " "), |()| "ok".to_owned());
    // The test may have ended.
    let _ = stream.write_all(format!("{reply}\n").as_bytes());
}
