//! A secure cluster of real processes, which a test operates with the commands of `dkc-server`.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use dkc::client::blocking::Client;
use dkc::client::{Credentials, Options};
use dkc::runtime::data_dir::cluster_file::ClusterFile;

use super::server::{ReservedAddress, Server, TEST_TIMEOUT, bare_command, bare_command_of, dkc, stdout};

/// The settings of every node.
pub(crate) const SETTINGS: [&str; 3] = ["--member", "--tls=always", "--admin-listen=127.0.0.1:0"];

/// Nodes with one store each. Each has a replica of both shards.
pub(crate) struct SecureCluster {
    /// Declared before `folder`, so that the processes end before their data is removed.
    pub(crate) servers: Vec<Option<Server>>,
    folder: tempfile::TempDir,
    /// Of each node: for clients, and for other nodes.
    pub(crate) addresses: Vec<[ReservedAddress; 2]>,
}

impl SecureCluster {
    /// Also writes the file `admin.pem`.
    pub(crate) fn start(nodes: usize) -> SecureCluster {
        let addresses: Vec<_> = (0..nodes).map(|_| [ReservedAddress::new(), ReservedAddress::new()]).collect();
        let texts: Vec<_> =
            addresses.iter().map(|[one, other]| (one.address.to_string(), other.address.to_string())).collect();
        let file = ClusterFile::new(&texts, 1, 2, nodes as u8).expect("possible");
        let (servers, folder) = ((0..nodes).map(|_| None).collect(), tempfile::tempdir().expect("a directory"));
        let mut cluster = SecureCluster { servers, folder, addresses };
        for node in 0..nodes {
            fs::create_dir(cluster.data_dir(node)).expect("created");
            file.node(node + 1, 16 << 20).expect("there").format(&cluster.data_dir(node)).expect("formatted");
            cluster.start_node(node);
        }
        cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
        cluster
    }

    /// A file beside the data directories.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        self.path(&format!("node-{node}"))
    }

    /// The command line of `dkc-server` for a node's data directory.
    pub(crate) fn command(&self, node: usize, args: &[impl AsRef<OsStr>]) -> Command {
        let mut command = bare_command();
        command.args(args).arg("--data-dir").arg(self.data_dir(node));
        command
    }

    /// Runs `dkc-server` for a node's data directory, until it ends.
    pub(crate) fn run(&self, node: usize, args: &[&str]) -> Output {
        self.command(node, args).output().expect("it runs")
    }

    /// Saves what a successful command has printed.
    pub(crate) fn save(&self, name: &str, output: &Output) -> PathBuf {
        fs::write(self.path(name), stdout(output)).expect("written");
        self.path(name)
    }

    pub(crate) fn start_node(&mut self, node: usize) {
        self.servers[node] = Some(Server::await_ready(&mut self.command(node, &SETTINGS)));
    }

    pub(crate) fn stop(&mut self, node: usize) {
        assert!(self.servers[node].take().expect("it runs").terminate().success());
    }

    /// Runs `dkc` with `admin.pem`.
    pub(crate) fn dkc(&self, args: &[&str]) -> Output {
        let mut command = bare_command_of(dkc());
        command.env("DKC_TIMEOUT", TEST_TIMEOUT.as_secs().to_string()).env("DKC_CREDENTIALS", self.path("admin.pem"));
        command.args(args).output().expect("dkc runs")
    }

    pub(crate) fn credentials(&self, name: &str) -> Credentials {
        Credentials::read(self.path(name)).expect("a credentials file")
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
