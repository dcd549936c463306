//! The harness itself: its servers have several stores, and a crash fails the test however the server is ended.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::process::has_failed;
use crate::harness::server::{Server, await_that, bare_command, bare_command_of, command, restricted};

const PANIC: &str = "dkc-server: internal error, stopping: panicked at src/lib.rs:1:1:";
/// A part of a real server's log lines. A thread writes them in the background, possibly after the server is ready.
const LOG_LINE: &str = " dkc::runtime::";

/// The ways in which a test can end a server.
const ENDS: [fn(Server); 6] = [
    drop,
    |mut server| server.kill(),
    |mut server| _ = server.ended(),
    |server| _ = server.terminate(),
    |server| _ = server.into_log(),
    |mut server| {
        server.signal();
        _ = server.wait();
    },
];

/// The message with which some code fails a test.
fn failure_of(code: impl FnOnce()) -> String {
    *catch_unwind(AssertUnwindSafe(code)).expect_err("it fails the test").downcast().expect("a message")
}

/// A shell script instead of a server.
fn stand_in(script: &str) -> Command {
    let mut shell = bare_command_of(Path::new("sh"));
    shell.args(["-c", &format!("ulimit -c 0; echo its last words >&2; {script}")]);
    shell
}

/// Ends a real server as a panic does, without a core dump.
fn abort(pid: u32) {
    let pid = Pid::from_raw(pid as i32).expect("a process id");
    prlimit(Some(pid), Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).expect("it is running");
    kill_process(pid, Signal::ABORT).expect("it is running");
}

/// Waits until a process has ended, without telling the harness.
fn await_zombie(server: &Server) {
    let has_ended = || {
        let status = std::fs::read_to_string(server.proc_directory().join("status")).expect("it is not waited for");
        status.contains("(zombie)") && status.contains("Threads:\t1\n")
    };
    await_that("it has ended", has_ended);
}

/// Starts a stand-in that ends with this command as soon as it is ready.
fn ended_by(command: &str) -> Server {
    let server = Server::await_ready(&mut stand_in(&format!("echo ready 127.0.0.1:1; {command}")));
    await_zombie(&server);
    server
}

#[test]
fn servers_have_several_stores_unless_the_test_says_otherwise() {
    let stores = |server: &Server| server.connect().status().expect("it replies").stores.len();
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());

    // The servers inherit a single CPU from this thread, so by themselves they would choose one store.
    let mut cpus = CpuSet::new();
    cpus.set(sched_getcpu());
    sched_setaffinity(None, &cpus).expect("the thread may run there");
    assert_eq!(stores(&Server::await_ready(&mut restricted("user-limits", &command(folders[0].path())))), 2);
    for flags in [&["--stores=3"][..], &[]] {
        assert_eq!(stores(&Server::start(folders[1].path(), flags)), 3);
    }
    assert_eq!(stores(Cluster::start_single(1).servers()[0]), 2);
}

#[test]
fn a_panic_or_a_fatal_signal_fails_the_test_however_the_server_is_ended() {
    for (command, cause) in [(&*format!("echo '{PANIC}' >&2"), PANIC), ("kill -SEGV $$", "SIGSEGV")] {
        for end in ENDS {
            let server = ended_by(command);
            let failure = failure_of(|| end(server));
            assert!(failure.contains(cause) && failure.contains("its last words"), "{failure}");
        }
    }
}

#[test]
fn an_error_exit_or_a_kill_fails_the_test_unless_it_expects_that() {
    for (command, cause) in [("exit 1", "exit status: 1"), ("kill -KILL $$", "SIGKILL")] {
        for end in &ENDS[..2] {
            let server = ended_by(command);
            assert!(failure_of(|| end(server)).contains(cause));
        }
        assert!(!ended_by(command).wait().success());
        ended_by(command).process.allow_error_exit();
    }
}

#[test]
fn a_crash_at_startup_is_no_refusal() {
    assert!(Server::await_ready_or_end(&mut stand_in("exit 1")).is_err_and(|log| log.contains("its last words")));
    assert!(has_failed(&stand_in("exit 1").output().unwrap()));
    for (script, cause) in [(&*format!("echo '{PANIC}' >&2; exit 1"), PANIC), ("kill -ABRT $$", "SIGABRT")] {
        assert!(failure_of(|| _ = Server::await_ready_or_end(&mut stand_in(script))).contains(cause));
        assert!(failure_of(|| _ = has_failed(&stand_in(script).output().unwrap())).contains(cause));
    }
}

/// The clients of a cluster would not notice, and neither would a test that restarts the node.
#[test]
fn aborted_nodes_fail_the_test_of_a_cluster() {
    let mut cluster = Cluster::start(Setup::default());
    for node in cluster.servers() {
        assert_eq!(node.connect().status().expect("it replies").stores.len(), 2);
        await_that("the node has logged a line", || node.log().contains(LOG_LINE));
        abort(node.process.id());
        await_zombie(node);
    }
    // The second failure drops two crashed nodes, which must not abort all tests.
    for failure in [failure_of(|| cluster.kill(0)), failure_of(|| drop(cluster))] {
        assert!(failure.contains("SIGABRT") && failure.contains(LOG_LINE), "{failure}");
    }
}

/// A local cluster of one node, and the process id of that node.
fn local_cluster(folder: &Path) -> (Server, u32) {
    let mut local = bare_command();
    local.args("local --nodes=1 --stores=2 --listen=127.0.0.1:0 --wal-segment=16MiB --data-dir=data".split(' '));
    let cluster = Server::await_ready(local.current_dir(folder));
    let pid = cluster.startup_message.lines().find_map(|line| line.split_once("  pid ")?.1.parse().ok());
    (cluster, pid.expect("it prints the node's process id"))
}

#[test]
fn an_aborted_node_fails_the_test_of_a_local_cluster_that_would_restart_it() {
    let folder = tempfile::tempdir().unwrap();
    let (mut cluster, pid) = local_cluster(folder.path());
    // This allows only SIGKILL.
    cluster.process.killed_nodes.push(1);

    let log = folder.path().join("data/node-1.log");
    await_that("the node has logged a line", || std::fs::read_to_string(&log).unwrap().contains(LOG_LINE));
    abort(pid);
    await_that("the node has exited", || cluster.process.printed().contains("SIGABRT"));
    let failure = failure_of(|| drop(cluster));
    assert!(failure.contains("node 1 has crashed") && failure.contains(LOG_LINE), "{failure}");
}

/// A local cluster whose node is ended by `end` while the cluster shuts down.
fn ended_during_shutdown(folder: &Path, end: impl FnOnce(u32)) -> Server {
    let (cluster, pid) = local_cluster(folder);
    let send = |signal| kill_process(Pid::from_raw(pid as i32).unwrap(), signal);
    let status_has = |line| std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains(line);

    // While the node is paused, its SIGTERM stays pending. That shows that the shutdown has begun.
    send(Signal::STOP).unwrap();
    await_that("the node is paused", || status_has("State:\tT"));
    cluster.signal();
    await_that("the node has a SIGTERM", || status_has("ShdPnd:\t0000000000004000"));
    end(pid);
    // After SIGKILL, it may be gone already.
    _ = send(Signal::CONT);
    cluster
}

#[test]
fn a_node_that_crashes_during_the_shutdown_fails_the_local_cluster_and_the_test() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = ended_during_shutdown(folder.path(), abort);
    let failure = failure_of(|| _ = cluster.wait());
    assert!(failure.contains("node 1 has crashed") && failure.contains("SIGABRT"), "{failure}");
    assert_eq!(cluster.wait().code(), Some(1));
    assert!(cluster.log().contains("did not shut down cleanly: node 1 exited"), "{}", cluster.log());
}

#[test]
fn a_node_that_is_killed_during_the_shutdown_fails_the_test_but_not_the_local_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let kill = |pid| kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::KILL).unwrap();
    let mut cluster = ended_during_shutdown(folder.path(), kill);
    let failure = failure_of(|| _ = cluster.wait());
    assert!(failure.contains("node 1 has crashed") && failure.contains("SIGKILL"), "{failure}");
    assert!(cluster.wait().success());
}

#[test]
fn a_panic_of_a_simulated_server_fails_the_test() {
    // It expects that its clients speak the native protocol.
    let server = dkc::host::Server::start();
    let mut stream = TcpStream::connect(server.endpoint()).unwrap();
    stream.write_all(&[b'x'; 64]).unwrap();
    _ = stream.read_to_end(&mut Vec::new());
    assert!(failure_of(|| drop(server)).contains("the server runs"));
}
