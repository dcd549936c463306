//! Tests that `dkc count` merges equal keys, and that users see no difference.

use dkc::client::blocking::Client;
use dkc::host::Server;
use serde_json::Value;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::stalls::with_short_timeout;

/// Timeout for every step.
const PATIENCE: Duration = Duration::from_secs(60);
/// Six lines with three keys.
const LINES: &str = "a\nb\na\nc\na\nb\n";

/// Runs a command line beside the file `input`. Returns its exit code, and all that it prints.
fn try_run(server: &Server, input: &str, line: &str) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().expect("a directory");
    std::fs::write(folder.path().join("input"), input).expect("written");
    let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
    command.args(line.split(' ')).env("DKC_ENDPOINTS", server.endpoint()).current_dir(&folder);
    let output = command.output().expect("dkc runs");
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

/// The same for a command line that must end with `code`.
#[track_caller]
fn run(server: &Server, input: &str, code: i32, line: &str) -> String {
    let (ended_with, text) = try_run(server, input, line);
    assert_eq!(ended_with, Some(code), "{line}: {text}");
    text
}

fn connect(server: &Server) -> Client {
    Client::connect(&[server.endpoint()], PATIENCE).expect("served")
}

#[test]
fn equal_keys_are_merged_but_not_under_a_maximum_or_in_a_named_session() {
    let server = Server::start();
    run(&server, "", 0, "namespace create free");
    run(&server, "", 0, "namespace create limited --max 100");
    run(&server, "", 0, "namespace create named");
    for (namespace, options, sent) in [("free", "", 3), ("limited", "", 6), ("named", " --session job", 6)] {
        let before = server.increments_received();
        let said = run(&server, LINES, 0, &format!("-n {namespace} count{options} input"));
        assert!(said.contains("6 lines counted"), "{said}");
        assert_eq!(server.increments_received() - before, sent, "{namespace}");
        assert_eq!(run(&server, "", 0, &format!("-n {namespace} get a b c")), "a\t3\nb\t2\nc\t1\n");
    }
}

#[test]
fn a_sum_that_overflows_is_counted_as_far_as_it_fits() {
    let server = Server::start();
    let mut client = connect(&server);
    client.increment_many(&[("a", i64::MAX - 2), ("c", i64::MAX)]).expect("served");
    let said = run(&server, LINES, 4, "count input");
    assert!(said.contains("4 lines counted") && said.contains("2 lines were refused and not counted"), "{said}");
    assert_eq!(client.get(&["a", "b", "c"]), Ok(vec![Some(i64::MAX), Some(2), Some(i64::MAX)]));
    assert_eq!(server.increments_received(), 2 + 3 + 3, "only the refused sum is sent again");
}

#[test]
fn a_sum_beyond_a_maximum_that_was_set_during_the_run_is_counted_up_to_it() {
    let server = Server::start();
    run(&server, "", 0, "namespace create late");
    let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
    command.args(["-n", "late", "count"]).env("DKC_ENDPOINTS", server.endpoint());
    let mut count = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("dkc runs");
    let mut input = count.stdin.take().expect("piped");

    // Once a line has arrived, the run has read the settings of the namespace.
    input.write_all(b"first\n").expect("dkc reads");
    let until = Instant::now() + PATIENCE;
    while server.increments_received() == 0 {
        assert!(Instant::now() < until, "nothing was sent");
    }
    run(&server, "", 0, "namespace set late --max 2");
    input.write_all(LINES.as_bytes()).expect("dkc reads");
    drop(input);

    let output = count.wait_with_output().expect("dkc ends");
    let said = String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(4), "{said}");
    assert!(said.contains("6 lines counted") && said.contains("1 line was refused and not counted"), "{said}");
    assert_eq!(run(&server, "", 0, "-n late get a b c"), "a\t2\nb\t2\nc\t1\n");
}

#[test]
fn unknown_outcomes_are_reported_and_resolved_in_lines() {
    let (server, code, said) = with_short_timeout(1, |timeout| {
        let server = Server::start();
        server.hold_answers(true);
        let (code, said) = try_run(&server, LINES, &format!("--timeout {timeout} count input"));
        if code == Some(3) { Err(said) } else { Ok((server, code, said)) }
    });
    server.hold_answers(false);
    assert_eq!(code, Some(5), "{said}");
    assert!(said.contains("6 lines were sent but got no reply"), "{said}");

    let (_, ids) = said.split_once("<<END\n").expect("a command");
    let id = ids.split_whitespace().next().expect("an id");
    let resolved: Value = serde_json::from_str(&run(&server, "", 0, &format!("resolve -o json {id}"))).expect("JSON");
    for number in [&resolved["decided"], &resolved["increments"], &resolved["parts"][0]["increments"]] {
        assert_eq!(*number, 6, "{resolved}");
    }
}
