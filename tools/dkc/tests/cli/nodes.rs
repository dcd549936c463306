//! Tests the commands that show and change a cluster, against a cluster of four nodes in the same process.

use dkc::host::Server;
use dkc::wire::frame::FrameKind;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

fn start() -> Server {
    Server::start_cluster(4, 3)
}

/// Output in which the address of node `n` is `dbn:7400`, whatever port it has.
fn with_fixed_addresses(server: &Server, output: &[u8]) -> String {
    let replace = |text: String, (number, address): (u32, &String)| text.replace(address, &format!("db{number}:7400"));
    (1..).zip(server.endpoints()).fold(String::from_utf8_lossy(output).into_owned(), replace)
}

fn command(server: &Server, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
    command.args(args).env("DKC_ENDPOINTS", server.endpoint()).env_remove("DKC_OPERATOR_KEY").stdin(Stdio::null());
    command
}

/// Runs a command as an operator.
fn operator(server: &Server, args: &[&str]) -> Output {
    command(server, args).env("DKC_OPERATOR_KEY", server.operator_key().to_string()).output().expect("the binary runs")
}

/// Standard output of a command that must succeed.
#[track_caller]
fn printed(server: &Server, args: &[&str]) -> String {
    let output = operator(server, args);
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    with_fixed_addresses(server, &output.stdout)
}

#[track_caller]
fn assert_fails(output: &Output, code: i32, said: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.contains(said), "{stderr}");
}

#[test]
fn a_node_is_drained_and_the_list_shows_it() {
    let server = start();
    assert_eq!(
        printed(&server, &["node", "drain", &server.endpoints()[1], "--for", "30m"]),
        "node 2 (db2:7400) is drained for 30 min\n"
    );
    let list = printed(&server, &["node", "list"]);
    assert!(list.lines().any(|line| line.contains("db2:7400") && line.contains("drained, 30 min left")), "{list}");
    let ended = printed(&server, &["node", "drain", "2", "--end", "-o", "csv"]);
    assert_eq!(ended, "2,db2:7400,active\n");
    assert!(!printed(&server, &["node", "list"]).contains("drained"));
}

#[test]
fn changes_need_the_operators_key() {
    let (server, folder) = (start(), tempfile::tempdir().expect("a directory"));
    let drain = |flags: &[&str], variable: Option<&str>| {
        let mut command = command(&server, &[&["node", "drain", "2", "--for", "30m"], flags].concat());
        command.envs(variable.map(|value| ("DKC_OPERATOR_KEY", value)));
        command.output().expect("the binary runs")
    };
    let file = folder.path().join("key");
    std::fs::write(&file, format!("{}\n", server.operator_key())).expect("written");
    let (path, key) = (file.to_str().expect("text"), server.operator_key().to_string());
    assert_fails(&drain(&[], None), 2, "dkc-server operator-key");
    assert_fails(&drain(&["--operator-key", &key], None), 2, "takes the name of a file");
    assert_fails(&drain(&["--operator-key", "missing"], Some(&key)), 1, "from missing");
    assert_fails(&drain(&[], Some(&key[1..])), 1, "DKC_OPERATOR_KEY has no key");
    assert!(!String::from_utf8_lossy(&drain(&[], Some(&key[1..])).stderr).contains(&key[1..]), "it may be a key");
    assert_fails(&drain(&[], Some(&"0".repeat(32))), 4, "the operator's key is wrong");
    assert!(!printed(&server, &["node", "list"]).contains("drained"));
    for (flags, variable) in [(&["--operator-key", path][..], None), (&[], Some(path)), (&[], Some(&*key))] {
        assert!(drain(flags, variable).status.success());
    }
}

#[test]
fn a_decommission_is_watched_until_the_node_is_removed() {
    let server = start();
    let address = &server.endpoints()[2];
    server.stop_timers(true);
    let mut watch = command(&server, &["node", "decommission", address]);
    watch.env("DKC_OPERATOR_KEY", server.operator_key().to_string()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = watch.spawn().expect("the binary runs");
    let mut said = BufReader::new(child.stderr.take().expect("piped")).lines().map(|line| line.expect("text"));
    assert!(said.any(|line| line.contains(&format!("node 3 ({address}) still has "))));
    server.stop_timers(false);
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{:?}", said.collect::<Vec<_>>());
    assert_eq!(with_fixed_addresses(&server, &output.stdout), "node 3 (db3:7400) was removed from the cluster\n");
    assert!(!printed(&server, &["node", "list"]).contains("db3"));
    assert!(printed(&server, &["node", "list", "--all"]).contains("removed"));
    assert_fails(&operator(&server, &["node", "decommission", "1"]), 4, "only 2 nodes would be left");
    assert_fails(&operator(&server, &["node", "decommission", address]), 2, "no node has the address 127.0.0.1:");
}

#[test]
fn a_decommission_can_be_cancelled() {
    let server = start();
    server.stop_timers(true);
    let left = printed(&server, &["node", "decommission", "4", "--no-wait", "-o", "json"]);
    assert_eq!(left, "{\"address\":\"db4:7400\",\"number\":4,\"state\":\"leaving\"}\n");
    assert!(printed(&server, &["node", "cancel", "4"]).contains("node 4 (db4:7400) stays"));
    assert_fails(&operator(&server, &["node", "cancel", "4"]), 4, "is not being decommissioned");
}

#[test]
fn a_decommission_that_does_not_wait_names_the_endpoints_that_stay() {
    let server = start();
    let output = operator(&server, &["node", "decommission", "2", "--no-wait"]);
    let said = with_fixed_addresses(&server, &output.stderr);
    assert!(said.ends_with("endpoints = [\"db1:7400\", \"db3:7400\", \"db4:7400\"]\n"), "{said}");
}

#[test]
fn settings_that_are_not_given_stay() {
    let server = start();
    assert_eq!(printed(&server, &["cluster", "set", "--balance", "off", "-o", "csv"]), "3,600,false\n");
    let output = operator(&server, &["cluster", "set", "--replication-factor", "1", "--dead-after", "1h"]);
    assert_fails(&output, 0, "drops all redundancy");
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(text, "replication-factor  1\ndead-after          60 min\nbalance             off\n");
    assert_fails(&operator(&server, &["cluster", "set", "--replication-factor", "5"]), 4, "4 replicas are possible");
}

#[test]
fn concurrent_changes_of_different_settings_are_both_kept() {
    let server = start();
    for round in 1..=6 {
        let (dead_after, balance) = (format!("{round}h"), ["on", "off"][round % 2]);
        let changes = [["--dead-after", &dead_after], ["--balance", balance]];
        std::thread::scope(|scope| {
            for [option, value] in changes {
                let mut set = command(&server, &["cluster", "set", option, value]);
                set.env("DKC_OPERATOR_KEY", server.operator_key().to_string());
                scope.spawn(move || assert!(set.output().expect("the binary runs").status.success()));
            }
        });
        let settings = printed(&server, &["cluster", "set", "--min-shards", "0", "-o", "csv"]);
        assert_eq!(settings, format!("3,{},{}\n", 3600 * round, balance == "on"));
    }
}

#[test]
fn a_plan_changes_nothing() {
    let server = start();
    let plan = printed(
        &server,
        &["cluster", "plan", "--without", &format!("{},3", server.endpoints()[1]), "--with", "3x8GiB", "-o", "csv"],
    );
    let figures: Vec<u64> = plan.trim_end().split(',').map(|figure| figure.parse().expect("a number")).collect();
    // The three shards split twice, which gives 39 replicas. About half are on the two nodes, and others move for balance.
    assert!(matches!(figures[..], [18..=39, bytes, busiest] if (1..bytes).contains(&busiest)), "{plan}");
    assert!(!printed(&server, &["node", "list"]).contains("leaving"));
    assert_fails(&operator(&server, &["cluster", "plan", "--without", "9"]), 2, "there is no node 9");
}

#[test]
fn the_nodes_are_printed_until_a_signal_comes() {
    let server = start();
    let mut child =
        command(&server, &["status", "--watch", "-o", "json"]).stdout(Stdio::piped()).spawn().expect("the binary runs");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    for _ in 0..2 {
        let line = lines.next().expect("a line").expect("text");
        assert!(line.contains(&format!("{:?}", server.endpoints()[3])) && line.contains("increments_per_second"));
    }
    kill_process(Pid::from_child(&child), Signal::TERM).expect("it runs");
    assert_eq!(child.wait().expect("it ends").code(), Some(143));
}

#[test]
fn a_watch_shows_what_the_nodes_report_while_the_controller_is_silent() {
    let server = start();
    let mut child =
        command(&server, &["status", "--watch", "-o", "json"]).stdout(Stdio::piped()).spawn().expect("the binary runs");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map(|line| line.expect("text"));
    let mut shows = |condition: &str| lines.by_ref().take(60).any(|line| line.contains(condition));
    assert!(shows(r#""condition":"active""#));
    server.hold_answers_after(FrameKind::ClusterStatus, 0);
    assert!(shows(r#""condition":"reachable""#));
    server.hold_answers(false);
    assert!(shows(r#""condition":"active""#));
    kill_process(Pid::from_child(&child), Signal::TERM).expect("it runs");
    assert_eq!(child.wait().expect("it ends").code(), Some(143));
}

#[test]
fn counts_are_watched_as_lines_of_json() {
    let server = start();
    for (count, words) in (1..).zip([&["get", "a\u{9b}"][..], &["top"], &["top", "--local"]]) {
        let mut watch = command(&server, &[words, &["--watch", "--interval", "10ms"]].concat());
        let mut child = watch.stdout(Stdio::piped()).spawn().expect("the binary runs");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map(|line| line.expect("text"));
        assert!(lines.next().expect("a line").contains(r#""time":""#));
        printed(&server, &["incr", "a\u{9b}"]);
        let expected = format!(r#""counts":[{{"count":{count},"found":true,"key":"a\u009b"}}]"#);
        assert!(lines.take(3_000).any(|line| line.contains(&expected)), "{words:?}");
        assert_eq!(child.wait().expect("it ends").code(), Some(0), "a closed pipe ends it");
    }
    assert_fails(&operator(&server, &["top", "--interval", "5s"]), 2, "--watch");
    assert_fails(&operator(&server, &["top", "--watch", "--interval", "0"]), 2, "expected a time from 10ms to 1d");
}
