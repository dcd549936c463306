//! Only writes wait for a disk. A store's thread never does, so reads and heartbeats go on.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use dkc::client::batch::Batch;
use dkc::types::prng::mix;
use dkc::wire::client::Reply;
use rustix::process::{Pid, Signal, kill_process};

use crate::admin::metric;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::loop_disk::LoopDisk;
use crate::harness::server::{Server, await_that};
use crate::harness::writers::Writers;

/// The longest stall that the manual promises to bear.
const SUPPORTED_STALL: Duration = Duration::from_millis(1_500);

/// A log write updates the time of its file. That waits for the commit which has the last update.
#[test]
fn a_store_serves_reads_while_its_log_write_waits_for_the_journal() {
    let Some(disk) = LoopDisk::mount() else { return };
    // One store, so that the store whose write waits is the one that serves the reads.
    let server = Server::start(&disk.path().join("data"), &["--stores=1", "--shards=1"]);
    let (mut writer, mut reader) = (server.connect(), server.connect());
    let mut batch = Batch::new();
    batch.push(b"written", 1).unwrap();

    // The journal also commits by itself, and may take the last update away. That cannot happen twice in a few seconds.
    for round in 1..=2 {
        writer.increment(&[("read", 1)]).unwrap();
        let stall = disk.stall();
        writer.send_increment(&batch, false).unwrap();
        writer.flush().unwrap();
        await_that("the log write waits", || reader.status().expect("it answers").stores[0].log_waits_micros > 0);
        assert_eq!(reader.get(&["read"]).expect("it answers"), [Some(round)]);

        drop(stall);
        assert!(matches!(writer.receive().unwrap().1, Reply::Increment(_)));
        assert_eq!(reader.get(&["written"]).unwrap(), [Some(round)]);
    }
}

#[test]
#[ignore = "takes 15 seconds, and needs an idle machine"]
fn stalls_of_ext4_cause_no_election() {
    let Some(disk) = LoopDisk::mount() else { return };
    let cluster = Cluster::start_in(tempfile::tempdir_in(disk.path()).unwrap(), Setup::default());
    let writers = Writers::start(&cluster);
    let elections = || -> f64 {
        let of_node = |server: &Server| metric(server.admin.as_ref().unwrap(), "dkc_timeout_elections_total");
        cluster.servers().into_iter().map(of_node).sum()
    };
    cluster.await_progress();
    let before = elections();
    for _ in 0..5 {
        let stall = disk.stall();
        std::thread::sleep(SUPPORTED_STALL);
        drop(stall);
        cluster.await_progress();
    }
    writers.finish();
    assert_eq!(elections() - before, 0.0, "elections");
}

/// Any system call on a file can wait for some file system. strace shows the path of each descriptor in a call.
#[test]
fn a_store_that_serves_makes_no_system_call_on_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let (data, trace) = (folder.path().join("data-of-the-node"), folder.path().join("trace"));
    // One store, so that the traced thread does all the work.
    let server = Server::start(&data, &["--stores=1", "--shards=1", "--checkpoint-log=16MiB"]);
    let threads = fs::read_dir(server.proc_directory().join("task")).unwrap().flatten();
    let stores = threads.filter(|thread| fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"store-0\n"));
    // glommio's thread has the name of the store that has started it, and is listed after it.
    let store = stores.map(|thread| thread.file_name()).next().expect("the store has a thread");

    let mut command = Command::new("strace");
    command.args(["-y", "-s", "0", "-o"]).arg(&trace).arg("-p").arg(store).stderr(Stdio::piped());
    let Ok(mut strace) = command.spawn() else { return dkc_testkit::skip("strace is missing") };
    let mut said = BufReader::new(strace.stderr.take().expect("it is piped")).lines().map_while(Result::ok);
    if !said.any(|line| line.ends_with(" attached")) {
        strace.wait().unwrap();
        return dkc_testkit::skip("strace may not attach to a process; this needs root");
    }

    // By the third checkpoint, segments were made and recycled, and a checkpoint has become the reserve.
    let key = |seed: u64| (0..60).map(|part| format!("{:016x}", mix(seed * 64 + part))).collect::<String>();
    let increments: Vec<_> = (0..1_000).map(|seed| (key(seed), 1)).collect();
    let mut connection = server.connect();
    await_that("there are three checkpoints", || {
        connection.increment(&increments).unwrap();
        metric(server.admin.as_ref().unwrap(), "dkc_checkpoints_total") >= 3.0
    });
    kill_process(Pid::from_child(&strace), Signal::TERM).unwrap();
    strace.wait().unwrap();

    let trace = fs::read_to_string(trace).unwrap();
    let on_files: Vec<_> = trace.lines().filter(|call| call.contains("data-of-the-node")).collect();
    assert!(trace.contains("epoll_"), "the store was not traced");
    assert!(on_files.is_empty(), "{on_files:#?}");
}
