//! The commands and files with which an operator runs a [`Cluster`].

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use dkc::client::blocking::Client;
use dkc::client::{Credentials, Options};

use super::applications::Applications;
use super::cluster::{Cluster, Setup};
use super::server::{TEST_TIMEOUT, bare_command, bare_command_of, dkc, stdout};

/// The flags of a secure node. On loopback it needs `--tls=always`.
pub(crate) const SECURE: &[&str] = &["--member", "--tls=always"];

impl Cluster {
    /// Starts nodes with these flags, each with a replica of two shards, and writes the file `admin.pem`.
    pub(crate) fn with_admin(nodes: usize, flags: &'static [&'static str]) -> Cluster {
        let cluster =
            Cluster::start(Setup { nodes, shards: 2, copies: nodes, checkpoints: true, flags, ..Setup::default() });
        cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
        cluster
    }

    /// Starts a secure cluster, and writes the file `admin.pem`. [`Cluster::client`] logs in with it.
    pub(crate) fn with_login(setup: Setup) -> Cluster {
        let mut cluster = Cluster::start(setup);
        cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
        cluster.login = Some(cluster.credentials("admin.pem"));
        cluster
    }

    /// The command line of `dkc-server` for a node's data directory.
    pub(crate) fn subcommand(&self, node: usize, args: &[&str]) -> Command {
        let mut command = bare_command();
        command.args(args).arg("--data-dir").arg(self.data_dir(node));
        command
    }

    /// Runs `dkc-server` for a node's data directory, until it ends.
    pub(crate) fn run(&self, node: usize, args: &[&str]) -> Output {
        self.subcommand(node, args).output().expect("it runs")
    }

    /// Saves what a successful command has printed.
    pub(crate) fn save(&self, name: &str, output: &Output) -> PathBuf {
        fs::write(self.path(name), stdout(output)).expect("written");
        self.path(name)
    }

    /// Runs `dkc` with `admin.pem`.
    pub(crate) fn dkc(&self, args: &[&str]) -> Output {
        self.dkc_as("admin.pem", args)
    }

    /// Runs `dkc` with this credentials file.
    pub(crate) fn dkc_as(&self, credentials: &str, args: &[&str]) -> Output {
        let mut command = bare_command_of(dkc());
        command.env("DKC_TIMEOUT", TEST_TIMEOUT.as_secs().to_string()).env("DKC_CREDENTIALS", self.path(credentials));
        command.args(args).output().expect("dkc runs")
    }

    pub(crate) fn credentials(&self, name: &str) -> Credentials {
        Credentials::read(self.path(name)).expect("a credentials file")
    }

    /// Changes a credentials file.
    pub(crate) fn edit_credentials(&self, name: &str, edit: impl FnOnce(&mut Credentials)) {
        let mut credentials = self.credentials(name);
        edit(&mut credentials);
        fs::write(self.path(name), credentials.to_text()).expect("written");
    }

    /// Creates the user `web` with the file `web.pem`, and starts applications that log in with it and know all nodes.
    pub(crate) fn start_applications(&self) -> Applications {
        let web = self.save("web.pem", &self.dkc(&["user", "create", "web", "--may", "count"]));
        Applications::start(&self.endpoints(), Some(&web))
    }

    /// A client with `admin.pem`.
    pub(crate) fn admin(&self) -> Client {
        Client::with_options(&options(&self.credentials("admin.pem")))
    }
}

pub(crate) fn options(credentials: &Credentials) -> Options {
    Options::new(&credentials.endpoints).timeout(TEST_TIMEOUT).credentials(credentials).expect("valid credentials")
}

/// What a command has said that must have failed with exit code 1.
pub(crate) fn failure(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// All files below a directory, sorted.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_path_buf()] };
    let mut found: Vec<PathBuf> = entries.flat_map(|entry| files(&entry.expect("listed").path())).collect();
    found.sort();
    found
}

/// Replaces a directory by a copy of another one.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success());
}

/// The same command under strace, which kills it before its `nth` rename. Each durable step ends in a rename.
pub(crate) fn killed_at_rename(command: &Command, nth: usize) -> Command {
    let mut traced = bare_command_of(Path::new("strace"));
    let calls = "?rename,renameat,renameat2";
    traced.args(["-o", "/dev/null", "-e", &format!("trace={calls}"), "-e"]);
    traced.arg(format!("inject={calls}:signal=KILL:when={nth}")).arg(command.get_program()).args(command.get_args());
    traced
}
