//! A cluster of an earlier release takes the four steps of docs/SECURITY.md from `--insecure` to secure, while clients count.
//! Its nodes are on loopback, so they need `--tls always` to become secure.

use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc::client::blocking::Client;
use dkc::client::{Credentials, Options};
use dkc::types::error::ErrorCode;

use super::count_until;
use crate::admin::{get, metric};
use crate::harness::server::{
    ReservedAddress, Server, TEST_TIMEOUT, await_that, bare_command, bare_command_of, dkc, older_server, stdout,
};

const NODES: usize = 3;
const KEYS: [&str; 4] = ["plain-1", "plain-2", "web-1", "web-2"];

/// The nodes, and the folder in which an operator runs all commands.
struct Site {
    servers: Vec<Server>,
    folder: tempfile::TempDir,
    _addresses: [[ReservedAddress; NODES]; 2],
}

impl Site {
    /// Creates and starts a cluster with an older program.
    fn deploy(program: &Path) -> Site {
        let addresses = [(); 2].map(|()| [(); NODES].map(|()| ReservedAddress::new()));
        let [clients, peers] =
            addresses.each_ref().map(|all| all.each_ref().map(|one| one.address.to_string()).join(","));
        let mut site = Site { servers: Vec::new(), folder: tempfile::tempdir().unwrap(), _addresses: addresses };
        stdout(
            &site.run(bare_command_of(program), &format!("new-cluster --nodes {clients} --peers {peers} --shards 4")),
        );
        for node in 0..NODES {
            let format = format!("format --node {} --data-dir {node} --wal-segment 16MiB", node + 1);
            stdout(&site.run(bare_command_of(program), &format));
            site.start(node, bare_command_of(program), "--insecure");
        }
        site
    }

    fn run(&self, mut program: Command, line: &str) -> Output {
        program.current_dir(&self.folder).args(line.split(' ')).output().expect("it runs")
    }

    fn dkc(&self, line: &str) -> Output {
        self.run(bare_command_of(dkc()), &format!("--timeout {} {line}", TEST_TIMEOUT.as_secs()))
    }

    fn start(&mut self, node: usize, mut program: Command, flags: &str) {
        program
            .current_dir(&self.folder)
            .args(format!("--data-dir {node} --admin-listen 127.0.0.1:0 {flags}").split(' '));
        self.servers.insert(node, Server::await_ready(&mut program));
    }

    /// Restarts a node with this version. The client has to count while the node is down, and afterwards.
    fn restart(&mut self, node: usize, flags: &str, reader: &mut Client, key: &str) {
        assert!(self.servers.remove(node).terminate().success());
        await_increments(reader, key);
        self.start(node, bare_command(), flags);
        await_that("the node is ready", || get(self.servers[node].admin.as_ref().unwrap(), "/readyz").0 == 200);
        await_increments(reader, key);
    }

    /// Saves printed credentials, and returns the options of a client that uses them.
    fn save(&self, name: &str, printed: &Output) -> Options {
        let text = stdout(printed);
        std::fs::write(self.folder.path().join(name), &text).unwrap();
        Options::new(&[]).timeout(TEST_TIMEOUT).credentials(&Credentials::parse(&text).unwrap()).unwrap()
    }

    fn new_admin(&self) -> Client {
        Client::with_options(&self.save("admin.pem", &self.run(bare_command(), "credentials --data-dir 0")))
    }

    fn anonymous_connections(&self) -> f64 {
        self.servers.iter().map(|server| metric(server.admin.as_ref().unwrap(), "dkc_connections_anonymous")).sum()
    }
}

/// Starts a client that increments one key, and checks each new count. The result stops it, and returns its count.
fn start_counting(options: &Options, key: &'static str) -> impl FnOnce() -> Option<i64> + use<> {
    let (client, stop) = (Client::with_options(options), Arc::new(AtomicBool::new(false)));
    let stopped = Arc::clone(&stop);
    let thread = std::thread::spawn(move || count_until(client, key, &stopped));
    move || {
        stop.store(true, Ordering::SeqCst);
        Some(thread.join().expect("every reply was right"))
    }
}

fn await_increments(reader: &mut Client, key: &str) {
    let mut count = || reader.get(&[key]).expect("the cluster serves")[0].unwrap_or(0);
    let before = count();
    await_that("a client counts", || count() > before + 20);
}

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn an_insecure_cluster_becomes_secure_while_clients_count() {
    let mut site = Site::deploy(&older_server().expect("DKC_OLDER_PROGRAMS names a folder"));
    let endpoints: Vec<String> = site.servers.iter().map(|server| server.address.clone()).collect();
    let plain = Options::new(&endpoints).timeout(TEST_TIMEOUT);
    let anonymous = [KEYS[0], KEYS[1]].map(|key| start_counting(&plain, key));

    // Step 1: upgrade.
    (0..NODES).for_each(|node| site.restart(node, "--insecure", &mut Client::with_options(&plain), KEYS[0]));
    stdout(&site.dkc(&format!("--endpoints {} cluster finalize", endpoints[0])));

    // Step 2: all clients get credentials.
    let mut admin = site.new_admin();
    let web = site.save("web.pem", &site.dkc("--credentials admin.pem user create web --may count"));
    let users = [KEYS[2], KEYS[3]].map(|key| start_counting(&web, key));
    await_increments(&mut admin, KEYS[2]);
    assert!(site.anonymous_connections() > 0.0);
    let anonymous_counts = anonymous.map(|stop| stop());
    await_that("no connection is anonymous", || site.anonymous_connections() == 0.0);

    // Step 3: a rolling restart.
    for node in 0..NODES {
        assert_eq!(site.dkc("--credentials admin.pem status").status.code(), Some(1), "a node is open");
        site.restart(node, "--member --tls always", &mut admin, KEYS[2]);
    }
    await_that("the cluster is secure", || site.dkc("--credentials admin.pem status").status.success());
    assert_eq!(site.dkc(&format!("--endpoints {} incr {}", endpoints.join(","), KEYS[0])).status.code(), Some(3));

    // Step 4: a new key for the operator.
    stdout(&site.dkc("--credentials admin.pem user drop operator"));
    assert_eq!(admin.get(&KEYS).map_err(|error| error.code()), Err(Some(ErrorCode::Unauthenticated)));
    let mut admin = site.new_admin();
    assert!(stdout(&site.dkc("--credentials admin.pem user list")).contains("web"));
    await_increments(&mut admin, KEYS[2]);

    let counts = [anonymous_counts, users.map(|stop| stop())].concat();
    assert_eq!(admin.get(&KEYS), Ok(counts.clone()), "none is lost or doubled");
    println!("all counted once: {counts:?}");
}
