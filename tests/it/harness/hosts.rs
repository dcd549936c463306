//! Three hosts with the package, for the scripts of the manual. `ssh` only gives each host paths of its own, and
//! `systemctl` asks the test to start or stop that host's server.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use super::server::{ReservedAddress, STORES, Server, TEST_TIMEOUT, await_that, bare_command, bare_command_of, dkc};

pub(crate) const HOSTS: [&str; 3] = ["db1", "db2", "db3"];

const PROGRAMS: [(&str, &str); 4] = [
    (
        "ssh",
        r#"export HOST=$PWD/$1; shift
           [ ! -e "$HOST/down" ] || exit 255
           exec sh -c "$(printf '%s ' "$@" | sed "s|/var/lib/dkc|$HOST/data|g; s|/etc/dkc|$HOST|g")""#,
    ),
    ("sudo", r#"exec "$@""#),
    ("systemctl", r#": > "$HOST/$1"; while [ -e "$HOST/$1" ]; do sleep; done"#),
    ("sleep", "command -p sleep 0.1"),
];

/// The hosts, and the folder in which an operator runs scripts.
pub(crate) struct Hosts {
    /// Declared before `folder`, so that the processes end before their data is removed.
    servers: [Option<Server>; 3],
    folder: tempfile::TempDir,
    clients: [ReservedAddress; 3],
    peers: [ReservedAddress; 3],
}

impl Hosts {
    /// Hosts with free ports for this many stores, and these further lines in their configuration files.
    pub(crate) fn new(stores_max: u16, settings: &str) -> Hosts {
        let reserve = || HOSTS.map(|_| ReservedAddress::for_stores(stores_max.max(STORES)));
        let folder = tempfile::tempdir().expect("a temporary directory");
        let hosts = Hosts { servers: [None, None, None], folder, clients: reserve(), peers: reserve() };
        for host in HOSTS {
            let data_dir = hosts.data_dir(host);
            fs::create_dir_all(&data_dir).expect("created");
            let config = format!("data_dir = {data_dir:?}\ntls = 'always'\nadmin_listen = '127.0.0.1:0'\n{settings}\n");
            fs::write(hosts.path(host).join("dkc.toml"), config).expect("written");
        }

        // A shell writes the scripts. If the test process wrote them, a child of another test could inherit the open
        // file for a moment, and executing it would fail with `ETXTBSY`.
        let programs = hosts.path("bin");
        fs::create_dir(&programs).expect("created");
        for (name, text) in PROGRAMS {
            let mut write = bare_command_of(Path::new("sh"));
            write.args(["-c", r#"printf '#!/bin/sh\n%s\n' "$0" > "$1""#, text]).arg(programs.join(name));
            assert!(write.status().expect("sh runs").success());
            fs::set_permissions(programs.join(name), Permissions::from_mode(0o755)).expect("it exists");
        }
        for (name, program) in [("dkc", dkc()), ("dkc-server", Path::new(bare_command().get_program()))] {
            let program = std::path::absolute(program).expect("a path");
            std::os::unix::fs::symlink(program, programs.join(name)).expect("linked");
        }
        hosts
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn data_dir(&self, host: &str) -> PathBuf {
        self.path(host).join("data")
    }

    /// The addresses of a host's stores for clients.
    pub(crate) fn clients(&self, host: usize) -> &ReservedAddress {
        &self.clients[host]
    }

    /// The script of `deploy.md`, with the addresses of these hosts, [`STORES`] stores on each, and small logs.
    pub(crate) fn deployment(&self) -> String {
        self.deployment_with(STORES)
    }

    /// The same with this many stores.
    pub(crate) fn deployment_with(&self, stores: u16) -> String {
        let [clients, peers] =
            [&self.clients, &self.peers].map(|all| all.each_ref().map(|one| one.address.to_string()));
        let nodes = format!("--stores {stores} --nodes {} --peers {}", clients.join(","), peers.join(","));
        let script = script_after(include_str!("../../../docs/operating/deploy.md"), "## A script that can run twice");
        let script = script.replace("--stores 8 --nodes db1:7400,db2:7400,db3:7400", &nodes);
        assert!(!script.contains(":7400"), "{script}");
        script.replace("dkc-server format", "dkc-server format --wal-segment 16MiB")
    }

    /// Runs a script until it ends, and meanwhile does what it asks of systemd. It has the admin's credentials.
    pub(crate) fn run(&mut self, script: &str) -> Output {
        let path = std::env::var("PATH").expect("a search path");
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| self.path(name));
        let mut shell = bare_command_of(Path::new("sh"));
        shell.args(["-c", script]).current_dir(self.folder.path());
        shell.env("PATH", format!("{}:{path}", self.path("bin").display())).env("DKC_CREDENTIALS", "admin.pem");
        shell.env("DKC_TIMEOUT", TEST_TIMEOUT.as_secs().to_string());
        shell.stdout(File::create(&stdout).expect("created")).stderr(File::create(&stderr).expect("created"));
        let mut shell = Shell(shell.spawn().expect("sh runs"));

        // Each request of the script has the whole timeout.
        let mut status = None;
        while status.is_none() {
            await_that("the script ends, or starts or stops a server", || {
                status = shell.0.try_wait().expect("it can be asked");
                status.is_some() || self.serve_request()
            });
        }
        let [stdout, stderr] = [stdout, stderr].map(|path| fs::read(path).expect("written"));
        Output { status: status.expect("it has ended"), stdout, stderr }
    }

    /// Carries out one command of `systemctl`. Returns false if none waits.
    fn serve_request(&mut self) -> bool {
        let mut requests = (0..HOSTS.len()).flat_map(|host| ["enable", "start", "stop"].map(|verb| (host, verb)));
        let Some((host, verb)) = requests.find(|(host, verb)| self.path(HOSTS[*host]).join(verb).exists()) else {
            return false;
        };
        if verb == "stop" {
            self.stop(host);
        } else {
            self.start(host);
        }
        fs::remove_file(self.path(HOSTS[host]).join(verb)).expect("removed");
        true
    }

    /// `dkc-server` with these arguments and the configuration file of a host.
    pub(crate) fn command(&self, host: usize, args: &[&str]) -> Command {
        let mut command = bare_command();
        command.args(args).arg("--config").arg(self.path(HOSTS[host]).join("dkc.toml"));
        command
    }

    pub(crate) fn start(&mut self, host: usize) {
        if self.servers[host].is_none() {
            self.servers[host] = Some(Server::await_ready(&mut self.command(host, &[])));
        }
    }

    pub(crate) fn stop(&mut self, host: usize) {
        assert!(self.servers[host].take().is_none_or(|server| server.terminate().success()));
    }
}

/// Killed when dropped, so that a failed test leaves no loop behind.
struct Shell(std::process::Child);

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The first shell script below a heading of a page.
pub(crate) fn script_after<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, section) = page.split_once(heading).expect("the heading");
    let (_, script) = section.split_once("```sh\n").expect("a script");
    script.split_once("```").expect("its end").0
}
