//! The command line: the exit codes that `--help` promises, and runs against a server in this process.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests start processes, and listen")]

#[path = "../../../../tests/environment.rs"]
mod environment;
mod operations;

use dkc::host::{ClosedPort, Server};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Command, Output};

fn bench(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_dkc-bench")).args(args).output().expect("dkc-bench runs")
}

#[test]
fn a_missing_server_is_exit_code_3_and_named() {
    let closed = ClosedPort::new();
    for flags in [&[][..], &["-n", "a"]] {
        let output = bench(&[&["run", "--endpoints", closed.endpoint()], flags].concat());
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(closed.endpoint()), "{output:?}");
    }
}

#[test]
fn arguments_that_do_not_fit_together_are_exit_code_2() {
    for args in [&["run", "--arrivals", "poisson"][..], &["run", "--keys", "0"], &["walk"]] {
        assert_eq!(bench(args).status.code(), Some(2), "{args:?}");
    }
}

#[test]
fn a_control_that_would_compare_unlike_things_is_refused_before_any_server_starts() {
    for (flags, expected) in [
        ("--control --stores 2", "needs --nodes 1"),
        ("--control --nodes 1", "--stores"),
        ("--control --nodes 1 --stores 2 --shards 8", "--shards"),
        ("--rounds 3 --nodes 1 --stores 2", "--control"),
    ] {
        let output = bench(&format!("clusters --server missing {flags}").split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}

/// Starts a server that gives every command of two connections the same reply. Returns its address.
fn start_peer(reply: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().take(2).flatten() {
            let commands = BufReader::new(&stream).lines().map_while(Result::ok).filter(|line| line.starts_with('*'));
            commands.for_each(|_| _ = (&stream).write_all(format!("${}\r\n{reply}\r\n", reply.len()).as_bytes()));
        }
    });
    address
}

#[test]
fn a_comparison_that_waits_for_replicas_refuses_a_peer_with_too_few() {
    let server = Server::start();
    let peer = start_peer("role:master\r\nslave0:ip=127.0.0.1,port=0,state=online");
    let output = bench(&["compare", "--endpoints", &server.endpoint(), "--wait-replicas", "--redis", &peer]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains(&format!("needs 2 replicas, but {peer} has 1 online")), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn a_reader_that_closes_the_pipe_is_no_failure() {
    let server = Server::start();
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_dkc-bench"));
    command.args(["run", "--endpoints", &server.endpoint(), "--requests", "10", "--keys", "10"]).stdout(writer);
    let output = command.output().expect("dkc-bench runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !said.contains("pipe"), "{output:?}");
}
