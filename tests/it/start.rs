//! Starting and stopping a server: what it refuses, with which message, and how it ends.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dkc::client::batch::Batch;
use dkc::client::blocking::Connection;
use dkc::runtime::data_dir::lock::DirectoryLock;
use dkc::types::error::ErrorCode;
use dkc::wire::client::Reply;
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::process::has_failed;
use crate::harness::server::{
    ReservedAddress, Server, TEST_TIMEOUT, await_that, bare_command_of, command, command_with_default_admin_port,
};

fn refusal(data_dir: &Path, args: &[&str]) -> String {
    let output = command(data_dir).args(args).output().expect("the server's binary runs");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        has_failed(&output) && !String::from_utf8_lossy(&output.stdout).contains("ready"),
        "it should refuse: {text}"
    );
    text
}

fn segments(data_dir: &Path) -> Vec<PathBuf> {
    let wal = data_dir.join("store-000/wal");
    let mut files: Vec<PathBuf> = std::fs::read_dir(wal).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// A data directory whose log holds a few acknowledged increments.
fn used() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &[]);
    server.connect().increment(&[("a", 1), ("b", 2)]).unwrap();
    server.kill();
    folder
}

#[test]
fn a_data_directory_has_one_server() {
    let folder = tempfile::tempdir().unwrap();
    let _server = Server::start(folder.path(), &[]);
    assert!(refusal(folder.path(), &[]).contains("in use"));
}

/// The killed process has the lock until the kernel has freed its memory.
#[test]
fn a_start_right_after_a_kill_gets_the_data_directory() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    server.send(Signal::KILL);
    DirectoryLock::acquire(folder.path()).expect("the end of the process is waited for");
}

/// If it created a new node, that would serve without any counts, at the address of a node that has lost its disk.
#[test]
fn a_cluster_member_refuses_to_start_in_an_unformatted_directory() {
    let folder = tempfile::tempdir().unwrap();
    for flag in ["--member", "--peer-listen=127.0.0.1:0"] {
        let text = refusal(folder.path(), &[flag]);
        assert!(text.contains("no node") && text.contains("dkc-server format"), "{text}");
        assert!(text.contains("invite --replaces"), "{text}");
        assert!(!folder.path().join("node.toml").exists());
    }
}

#[test]
fn settings_come_from_flags_environment_and_file_and_are_printed_with_their_source() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("dkc.toml");
    std::fs::write(&file, "shards = 5\nstores = 1\nlog_level = \"warn\"\n").unwrap();
    let said = |command: &mut std::process::Command| {
        command.env("DKC_CONFIG", &file).env("DKC_STORES", "2").args(["--log-level", "error"]).output().unwrap()
    };
    let data_dir = folder.path().join("data");
    let Output { status, stdout, .. } = said(command(&data_dir).arg("--print-config"));
    let printed = String::from_utf8(stdout).unwrap();
    assert!(status.success() && !data_dir.exists(), "it prints and does nothing else");
    let has = |line: &str, source: &str| printed.lines().any(|l| l.starts_with(line) && l.ends_with(source));
    assert!(has("stores = 2 ", "# environment: DKC_STORES"), "{printed}");
    assert!(has("shards = 5 ", "dkc.toml:1"), "{printed}");
    assert!(has("log_level = \"error\" ", "# flag"), "{printed}");
    assert!(has("session_age = \"24h\" ", "# default"), "{printed}");
    // A server that gets the printed file and nothing else has the same configuration.
    std::fs::write(&file, printed).unwrap();
    let server = Server::start(&data_dir, &["--config", file.to_str().unwrap()]);
    let status = server.connect().status().unwrap();
    let shards = status.stores.iter().flat_map(|store| &store.shards).count();
    assert_eq!((status.stores.len(), shards), (2, 5 + 1), "the meta shard comes on top");
}

#[test]
fn the_start_warns_of_a_variable_that_overrules_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("dkc.toml");
    std::fs::write(&file, "stores = 3\n").unwrap();
    let mut start = command(&folder.path().join("data"));
    let server = Server::await_ready(start.env("DKC_CONFIG", &file).env("DKC_STORES", "2"));
    assert_eq!(server.connect().status().unwrap().stores.len(), 2);
    await_that("it warns", || server.log().contains("DKC_STORES in the environment overrules another value of stores"));
}

#[test]
fn a_mistake_in_the_configuration_file_is_wrong_usage_and_named_with_its_place() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("dkc.toml");
    std::fs::write(&file, "shards = 5\nshard = 7\n").unwrap();
    let output = command(folder.path()).env("DKC_CONFIG", &file).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{text}");
    assert!(text.contains("dkc.toml:2: there is no setting shard"), "{text}");
}

/// Runs a server until it is ready or ends, and returns its standard error. `JOURNAL_STREAM` names that, or another stream.
fn standard_error(command: &mut Command, is_journal: bool) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    let stream = file.as_file().metadata().unwrap();
    command.env("JOURNAL_STREAM", format!("{}:{}", stream.dev(), stream.ino() + u64::from(!is_journal)));
    let mut child = command.stderr(file.reopen().unwrap()).spawn().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    if output.any(|line| line.starts_with("ready ")) {
        kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    }
    let (status, log) = (child.wait().unwrap(), std::fs::read_to_string(file.path()).unwrap());
    assert!(status.code().is_some(), "it has crashed ({status}):\n{log}");
    log
}

#[test]
fn only_the_journal_gets_the_priorities_of_warnings_and_errors() {
    let folder = used();
    for (is_journal, error, warning) in [(true, "<3>", "<4>"), (false, "", "")] {
        // The name of this socket is too long, which is logged as a warning.
        for (format, start) in [("text", "2"), ("json", "{")] {
            let mut server = command(folder.path());
            server.args(["--log-format", format]).env("NOTIFY_SOCKET", "x".repeat(200));
            let log = standard_error(&mut server, is_journal);
            let line = |words: &str| log.lines().find(|line| line.contains(words)).expect(&log);
            assert!(line("NOTIFY_SOCKET").starts_with(&format!("{warning}{start}")), "{log}");
            assert!(line("serving").starts_with(start), "{log}");
        }

        let refused = standard_error(command(folder.path()).arg("--stores=3"), is_journal);
        assert!(refused.lines().any(|line| line.starts_with(&format!("{error}dkc-server: "))), "{refused}");
        let usage = standard_error(command(folder.path()).arg("--stores=many"), is_journal);
        assert!(usage.starts_with(&format!("{error}error: ")) && usage.lines().count() > 1, "{usage}");
        assert!(usage.lines().all(|line| line.starts_with("<3>") == is_journal), "{usage}");
    }
}

#[test]
fn a_flipped_bit_is_refused_by_name_unless_it_is_in_unused_space() {
    let folder = used();
    let first = segments(folder.path()).remove(0);
    let whole = std::fs::read(&first).unwrap();
    // In the middle of the header, and in a record.
    for position in [100, 4_096 + 60] {
        let mut damaged = whole.clone();
        damaged[position] ^= 4;
        std::fs::write(&first, &damaged).unwrap();
        let text = refusal(folder.path(), &[]);
        assert!(text.contains("cannot be trusted") && text.contains("0000000000000001.wal"), "{text}");
        assert!(text.contains("`dkc-server salvage --data-dir") && !text.contains("rebuild"), "{text}");
        assert_eq!(std::fs::read(&first).unwrap(), damaged);
    }
    // In the header's padding, and in the part that was never written.
    let mut junk = whole;
    [3_000, 12 << 20].into_iter().for_each(|position| junk[position] ^= 4);
    std::fs::write(&first, &junk).unwrap();
    let server = Server::start(folder.path(), &[]);
    assert_eq!(server.connect().get(&["a", "b"]).unwrap(), [Some(1), Some(2)]);
}

#[test]
fn a_cut_file_is_refused_by_name() {
    let folder = used();
    let first = segments(folder.path()).remove(0);
    std::fs::OpenOptions::new().write(true).open(&first).unwrap().set_len(10_000).unwrap();
    assert!(refusal(folder.path(), &[]).contains("WrongSize"));
}

#[test]
fn a_lost_log_is_not_an_empty_one() {
    let folder = used();
    segments(folder.path()).iter().for_each(|file| std::fs::remove_file(file).unwrap());
    assert!(refusal(folder.path(), &[]).contains("LogMissing"));
}

#[test]
fn a_different_number_of_shards_is_refused_after_formatting() {
    let folder = used();
    assert!(refusal(folder.path(), &["--shards", "7"]).contains("shards"));
}

#[test]
fn sigterm_finishes_what_is_in_flight() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &["--stores", "2"]);
    let mut connection = server.connect();
    let mut batch = Batch::new();
    let keys: Vec<String> = (0..1_000).map(|key| format!("key-{key}")).collect();
    keys.iter().for_each(|key| batch.push(key.as_bytes(), 1).unwrap());
    for _ in 0..8 {
        connection.send_increment(&batch, false).unwrap();
    }
    connection.flush().unwrap();
    // One answer shows that the server has received the requests, or is about to.
    let mut replies = vec![connection.receive().unwrap().1];
    server.signal();
    while let Ok((_, reply)) = connection.receive() {
        replies.push(reply);
    }
    assert!(server.wait().success(), "a graceful end");
    let server = Server::start(folder.path(), &[]);
    let counts = server.connect().get(&keys).unwrap();
    for (position, count) in counts.into_iter().enumerate() {
        let outcome = |reply: &Reply| match reply {
            Reply::Increment(reply) => reply.outcome(position),
            other => panic!("{other:?}"),
        };
        let outcomes: Vec<ErrorCode> = replies.iter().map(outcome).collect();
        let acknowledged = outcomes.iter().filter(|&&outcome| outcome == ErrorCode::Ok).count();
        assert!((acknowledged as i64..=8).contains(&count.unwrap()), "wrong count {count:?} after {outcomes:?}");
        assert_eq!(acknowledged, outcomes.len(), "an accepted request was refused: {outcomes:?}, count {count:?}");
    }
    assert!(server.terminate().success());
}

#[test]
fn the_signals_of_logrotate_are_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    [Signal::USR1, Signal::USR2].into_iter().for_each(|signal| server.send(signal));
    server.connect().increment(&[("a", 1)]).expect("it serves");
    assert!(server.terminate().success());
}

/// `timeout` signals its child, and then the whole process group.
#[test]
fn two_signals_in_quick_succession_stop_a_server_gracefully() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path(), &[]);
    // A stopped process receives both signals when it continues. They differ, because the kernel merges equal ones.
    [Signal::STOP, Signal::INT, Signal::TERM, Signal::CONT].into_iter().for_each(|signal| server.send(signal));
    assert!(server.wait().success());
}

#[test]
fn sigterm_stops_a_server_whose_output_is_a_full_pipe() {
    let (_unread, mut pipe) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&pipe, true).unwrap();
    while pipe.write(b"full").is_ok() {}
    rustix::io::ioctl_fionbio(&pipe, false).unwrap();

    let (folder, claim) = (tempfile::tempdir().unwrap(), ReservedAddress::new());
    let address = [claim.address.to_string()];
    let mut command = command_with_default_admin_port(folder.path(), &address[0]);
    command.arg("--admin-listen=127.0.0.1:0").stdout(pipe.try_clone().unwrap()).stderr(pipe);
    let mut server = command.spawn().unwrap();
    await_that("it serves", || Connection::connect(&address, TEST_TIMEOUT).is_ok());
    kill_process(Pid::from_child(&server), Signal::TERM).unwrap();
    await_that("it ends", || server.try_wait().unwrap().is_some());
    assert!(server.wait().unwrap().success());
}

/// Each higher limit lets the start get one thread further, until it serves.
#[test]
fn a_limit_of_threads_is_named_whichever_thread_it_refuses() {
    // The limit counts all threads of a user, and does not bind root. So the server runs as a user that has no others.
    let user = 2_000_000_000 + std::process::id();
    let folder = tempfile::tempdir().unwrap();
    if std::os::unix::fs::chown(folder.path(), Some(user), None).is_err() {
        return dkc_testkit::skip("running a server as another user needs root");
    }
    let server = command(&folder.path().join("data"));
    let program = folder.path().join("dkc-server");
    std::fs::hard_link(server.get_program(), &program)
        .or_else(|_| std::fs::copy(server.get_program(), &program).map(drop))
        .unwrap();

    let serves = |threads: u32| {
        let mut limited = bare_command_of(Path::new("prlimit"));
        limited.uid(user).arg(format!("--nproc={threads}")).arg(&program).args(server.get_args()).arg("--stores=2");
        let Err(log) = Server::await_ready_or_end(&mut limited) else { return true };
        assert!(log.contains("ulimit -u") && !log.contains("internal error"), "{threads} threads: {log}");
        false
    };
    assert!((1..100).find(|&threads| serves(threads)).is_some_and(|threads| threads > 1));
}

#[test]
fn a_service_manager_is_told_when_the_server_serves_and_when_it_stops() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let heard = || loop {
        let mut text = [0; 64];
        let length = manager.recv(&mut text).expect("it says something");
        let state = String::from_utf8(text[..length].to_vec()).unwrap();
        // During a long start the server asks the service manager for more time.
        if !state.starts_with("EXTEND_TIMEOUT_USEC=") {
            return state;
        }
    };
    let data_dir = folder.path().join("data");
    // A program inherits ignored signals, as `nohup` leaves them, but not handlers. This handler makes sure that SIGHUP
    // is not ignored here, so it has its default action in the server.
    signal_hook::flag::register_conditional_shutdown(signal_hook::consts::SIGHUP, 129, Arc::new(AtomicBool::new(true)))
        .expect("a handler");
    let server = Server::await_ready(command(&data_dir).env("NOTIFY_SOCKET", &path));
    assert_eq!(heard(), "READY=1");
    // The terminal from which the server was started is closed.
    server.send(Signal::HUP);
    assert_eq!(heard(), "STOPPING=1");
    let mut server = server;
    assert!(server.wait().success(), "a graceful end");
}

/// The default port for operators may be taken, for example by dcgm-exporter.
#[test]
fn a_server_without_its_port_for_operators_takes_another_and_names_it() {
    let folder = tempfile::tempdir().unwrap();
    let claim = ReservedAddress::new();
    // If this fails, another program has the port, which is as good.
    let _other = TcpListener::bind((claim.address.ip(), claim.address.port() + 2_000));
    let mut command = command_with_default_admin_port(folder.path(), &claim.address.to_string());
    let server = Server::await_ready(&mut command);
    let mut stream = TcpStream::connect(server.admin.as_ref().expect("an address")).expect("it listens");
    stream.write_all(b"GET /livez HTTP/1.1\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\nDate: "), "{answer}");
}
