//! Scans: exports at the same time as others, exports whose clients have disappeared or whose leader changes, and
//! deletes by prefix.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use dkc::client::batch::Batch;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Op};
use dkc::types::ids::ShardId;
use dkc::types::limits::SHARD_SCANS_MAX;
use dkc::wire::client::{ScanReply, ScanRequest};

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, dkc, run_dkc, stdout};

/// Enough keys for a scan of several pieces.
const KEYS: usize = 16_000;

/// Counts every key once, in one entry of the shard's log.
fn count_all(client: &mut Client) {
    let mut batch = Batch::new();
    (0..KEYS).for_each(|key| batch.push(format!("{key:07}").as_bytes(), 1).expect("there is room"));
    let op = Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce };
    client.call(op).expect("counted");
}

fn export(server: &Server) -> Command {
    let mut command = Command::new(dkc());
    // Less than the time for which the server keeps an idle scan.
    command.env("DKC_TIMEOUT", "20").args(["--endpoints", &server.address, "export"]);
    command
}

#[test]
fn abandoned_exports_do_not_block_new_ones() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    let mut client = Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).unwrap();
    count_all(&mut client);
    for killed in 0..=SHARD_SCANS_MAX {
        // The pipe cannot hold the whole output. So the export is in the middle of its scan when its reader goes away.
        let mut export = export(&server).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("dkc runs");
        let mut lines = BufReader::new(export.stdout.take().expect("it is piped"));
        assert!(lines.read_line(&mut String::new()).unwrap() > 0);
        if killed % 2 == 0 {
            export.kill().unwrap();
        }
        drop(lines);
        export.wait().unwrap();
    }
    let whole = stdout(&export(&server).output().expect("dkc runs"));
    assert_eq!(whole.lines().count(), KEYS);
}

#[test]
fn a_prefix_is_deleted_even_if_one_chunk_of_its_scan_exceeds_a_request() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(&folder.path().join("data"), &["--shards", "1"]);
    let file = folder.path().join("keys").display().to_string();
    std::fs::write(&file, (0..3_000).map(|key| format!("a{key:0999}\n")).collect::<String>()).unwrap();
    stdout(&run_dkc(&server, &["count", &file]));
    stdout(&run_dkc(&server, &["delete", "--prefix", "a"]));
    assert_eq!(stdout(&run_dkc(&server, &["list"])), "");
}

/// A client that scans a shard.
struct Reader {
    client: Client,
    scan: ScanRequest,
    counts: Vec<i64>,
}

impl Reader {
    fn new(server: &Server, scan: u64) -> Reader {
        let client = Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).unwrap();
        Reader { client, scan: ScanRequest { shard: ShardId(1), scan, piece: 0, cursor: 0 }, counts: Vec::new() }
    }

    /// Reads the next piece. Returns whether it was the last one.
    fn read(&mut self) -> bool {
        let answer = self.client.call(Op::Scan(self.scan)).expect("the scan goes on");
        let Answer::Scanned(ScanReply { counts, cursor, last, .. }) = answer else { panic!("{answer:?}") };
        self.counts.extend(counts);
        (self.scan.piece, self.scan.cursor) = (self.scan.piece + 1, cursor);
        last
    }
}

#[test]
fn concurrent_exports_are_each_consistent() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--shards", "1"]);
    let mut client = Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).unwrap();
    let mut readers = [Reader::new(&server, 1), Reader::new(&server, 2)];
    for reader in &mut readers {
        count_all(&mut client);
        assert!(!reader.read(), "there are several pieces");
    }
    for (reader, count) in readers.iter_mut().zip(1..) {
        while !reader.read() {
            count_all(&mut client);
        }
        assert_eq!(reader.counts, vec![count; KEYS], "what was counted before it began, and nothing that came later");
    }
}

#[test]
fn scans_continue_after_their_leader_is_drained() {
    // With this election timeout, a gateway waits long for the former leader, also on a busy machine.
    let cluster = Cluster::start(Setup { shards: 1, flags: &["--election-timeout=2s"], ..Setup::default() });
    let mut client = cluster.client(TEST_TIMEOUT);
    count_all(&mut client);
    cluster.await_agreement();
    let mut leader = None;
    await_that("the shard has a leader", || {
        leader = (0..3).find(|&node| cluster.led_by(node).contains(&ShardId(1)));
        leader.is_some()
    });
    let servers = cluster.servers();
    let mut readers: Vec<_> = servers.iter().zip(1..).map(|(server, scan)| Reader::new(server, scan)).collect();
    assert!(readers.iter_mut().all(|reader| !reader.read()), "there are several pieces");

    let key = cluster.path("operator.key").display().to_string();
    std::fs::write(&key, cluster.operator_key().to_string()).unwrap();
    let number = (leader.unwrap() + 1).to_string();
    stdout(&run_dkc(servers[0], &["node", "drain", &number, "--for", "1h", "--operator-key", &key]));
    count_all(&mut client);

    for reader in &mut readers {
        while !reader.read() {}
        assert_eq!(reader.counts, vec![1; KEYS]);
    }
}
