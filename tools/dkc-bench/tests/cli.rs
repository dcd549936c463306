//! The command line: the exit codes that `--help` promises.

#![allow(clippy::disallowed_methods, reason = "tests start processes")]

use dkc::sim::host::{ClosedPort, Server};
use std::process::{Command, Output};

fn bench(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_dkc-bench")).args(args).output().expect("dkc-bench runs")
}

#[test]
fn a_missing_server_is_exit_code_3_and_named() {
    let closed = ClosedPort::new();
    let output = bench(&["run", "--endpoints", closed.endpoint()]);
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(closed.endpoint()), "{output:?}");
}

#[test]
fn arguments_that_do_not_fit_together_are_exit_code_2() {
    for args in [&["run", "--arrivals", "poisson"][..], &["run", "--keys", "0"], &["walk"]] {
        assert_eq!(bench(args).status.code(), Some(2), "{args:?}");
    }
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
