//! `dkc count` on a real text: the counts are those of `sort | uniq -c`.

mod many_nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{ReservedAddress, Server, TEST_TIMEOUT, await_that, dkc, run_dkc, stdout};
use rustix::process::Signal;

/// The first 25 chapters of Genesis in the King James Version: in the public domain, and with many equal counts.
const TEXT: &str = "tests/it/fixtures/genesis-kjv.txt";

fn expected(keys: impl Iterator<Item = String>) -> Vec<(String, i64)> {
    let mut counts: BTreeMap<String, i64> = BTreeMap::new();
    keys.for_each(|key| *counts.entry(key).or_default() += 1);
    let mut sorted: Vec<(String, i64)> = counts.into_iter().collect();
    // Highest count first, equal counts in ascending byte order. The sort is stable, and the map is in ascending order.
    sorted.sort_by_key(|&(_, count)| std::cmp::Reverse(count));
    sorted
}

/// Letters, with apostrophes between them: `Abraham's`.
fn words(text: &str) -> impl Iterator<Item = String> {
    let words = text.split(|c: char| !c.is_ascii_alphabetic() && c != '\'').map(|word| word.trim_matches('\''));
    words.filter(|word| !word.is_empty()).map(str::to_string)
}

fn top_csv(server: &Server, k: usize) -> Vec<(String, i64)> {
    let csv = stdout(&run_dkc(server, &["top", "-k", &k.to_string(), "-o", "csv"]));
    let line = |line: &str| {
        let (key, count) = line.rsplit_once(',').expect("key,count");
        let key = key.strip_prefix('"').and_then(|key| key.strip_suffix('"')).unwrap_or(key).replace("\"\"", "\"");
        (key, count.parse().expect("a number"))
    };
    csv.lines().map(line).collect()
}

#[test]
fn words_of_a_real_text_are_counted_and_ranked_exactly_and_survive_a_kill() {
    let folder = tempfile::tempdir().unwrap();
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(TEXT)).unwrap();
    let expected = expected(words(&text));
    let mut server = Server::start(folder.path(), &["--stores", "2", "--shards", "5"]);
    let counted = run_dkc(&server, &["count", "--words", TEXT]);
    assert!(counted.status.success(), "{counted:?}");
    assert_eq!(top_csv(&server, 100), expected[..100]);
    assert_eq!(top_csv(&server, 10_000), expected, "every word, to the last tie");
    server.kill();
    let server = Server::start(folder.path(), &[]);
    assert_eq!(top_csv(&server, 10_000), expected, "after kill -9");
    let keys: Vec<&str> = expected.iter().take(1_000).map(|(key, _)| &key[..]).collect();
    let counts = server.connect().get(&keys).unwrap();
    let expected: Vec<Option<i64>> = expected.iter().take(1_000).map(|&(_, count)| Some(count)).collect();
    assert_eq!(counts, expected);
}

#[test]
fn lines_of_a_real_text_are_counted() {
    let folder = tempfile::tempdir().unwrap();
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(TEXT)).unwrap();
    let expected = expected(text.lines().filter(|line| !line.is_empty()).map(str::to_string));
    let server = Server::start(folder.path(), &[]);
    assert!(run_dkc(&server, &["count", TEXT]).status.success());
    assert_eq!(top_csv(&server, 10_000), expected);
}

#[test]
fn single_commands_answer_as_documented() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2"]);
    let say = |args: &[&str]| stdout(&run_dkc(&server, args));
    assert_eq!(say(&["incr", "hello"]), "1\n");
    assert_eq!(say(&["incr", "hello", "41"]), "42\n");
    assert_eq!(say(&["incr", "low", "-5"]), "-5\n");
    assert_eq!(say(&["incr", "zero", "0"]), "0\n");
    assert_eq!(say(&["get", "hello"]), "42\n");
    assert_eq!(say(&["get", "never"]), "0\n");
    assert_eq!(say(&["top", "-k", "10", "-o", "csv"]), "hello,42\nzero,0\nlow,-5\n");
    let overflow = run_dkc(&server, &["incr", "hello", "9223372036854775807"]);
    assert_eq!((overflow.status.code(), overflow.stdout.len()), (Some(4), 0), "refused, and nothing on stdout");
    assert_eq!(say(&["get", "hello"]), "42\n");
    assert!(say(&["status"]).contains("leader"));
    assert_eq!(run_dkc(&server, &["no-such-command"]).status.code(), Some(2));
}

#[test]
fn a_missing_server_is_exit_code_3() {
    let folder = tempfile::tempdir().unwrap();
    let claim = ReservedAddress::new();
    let mut server = Server::start_again(folder.path(), &claim.address.to_string(), &[]);
    server.kill();
    assert_eq!(run_dkc(&server, &["--timeout", "1", "get", "x"]).status.code(), Some(3));
}

/// An export must contain every shard, also those without a replica on the node that is asked.
#[test]
fn every_shard_is_exported_wherever_its_replicas_are() {
    let cluster = Cluster::start(Setup { nodes: 2, shards: 4, copies: 1, ..Setup::default() });
    let mut client = cluster.client(TEST_TIMEOUT);
    for number in 0..100 {
        client.increment(format!("key {number:02}"), 1).expect("it is counted");
    }
    let expected: String = (0..100).map(|number| format!("key {number:02},1\n")).collect();
    for number in 0..cluster.len() {
        let node = cluster.node(number).expect("it runs");
        assert_eq!(stdout(&run_dkc(node, &["export", "--sorted", "-o", "csv"])), expected, "from node {number}");
        let in_any_order = stdout(&run_dkc(node, &["export", "-o", "csv"]));
        assert_eq!(in_any_order.lines().collect::<BTreeSet<_>>(), expected.lines().collect(), "from node {number}");
    }
}

#[test]
fn an_export_during_increments_is_consistent_and_can_be_imported() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2", "--shards", "3"]);
    let lines: String = (0..30_000).map(|line| format!("line {line}\n")).collect();
    let input = folder.path().join("lines");
    std::fs::write(&input, lines).unwrap();
    assert!(run_dkc(&server, &["count", input.to_str().unwrap()]).status.success());
    // The same keys are incremented again and again, all in one request. So at any log index of a shard, all of these
    // keys in it have the same count.
    let keys: Vec<String> = (0..1_000).map(|line| format!("line {line}")).collect();
    let increments: Vec<(&str, i64)> = keys.iter().map(|key| (&key[..], 1)).collect();
    let (stop, file) = (std::sync::atomic::AtomicBool::new(false), folder.path().join("counts.csv"));
    let path = file.to_str().unwrap();
    std::thread::scope(|scope| {
        let mut connection = server.connect();
        connection.increment(&increments).unwrap();
        let (stop, increments) = (&stop, &increments);
        scope.spawn(move || {
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                connection.increment(increments).unwrap();
            }
        });
        let exported = run_dkc(&server, &["export", "-o", "csv", path]);
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        assert!(exported.status.success(), "{exported:?}");
    });
    let text = std::fs::read_to_string(&file).unwrap();
    let counts: BTreeMap<&str, i64> = text
        .lines()
        .map(|line| line.rsplit_once(',').unwrap())
        .map(|(key, count)| (key, count.parse().unwrap()))
        .collect();
    assert_eq!((counts.len(), text.lines().count()), (30_000, 30_000), "every key once");
    let busy: std::collections::BTreeSet<i64> = keys.iter().map(|key| counts[&key[..]]).collect();
    assert!(busy.len() <= 3, "a count for each shard, for a shard is read at one index: {busy:?}");
    assert!((1_000..30_000).all(|line| counts[&format!("line {line}")[..]] == 1));
    let other_folder = tempfile::tempdir().unwrap();
    let other = Server::start(other_folder.path(), &[]);
    for _ in 0..2 {
        assert!(run_dkc(&other, &["import", path]).status.success());
        let again = stdout(&run_dkc(&other, &["export", "-o", "csv"]));
        let sorted = |text: &str| text.lines().map(str::to_owned).collect::<std::collections::BTreeSet<String>>();
        assert!(sorted(&again) == sorted(&text), "imported twice, counted once");
    }
}

/// The server dies during a count without a session. The increments whose outcome `dkc count` reports as unknown can be
/// resolved when the server is back, and the total is right.
#[test]
fn unknown_outcomes_after_a_server_crash_are_reported_and_resolved() {
    await_that("the server dies with requests in flight", count_until_a_crash_and_resolve);
}

/// Checks the total. Returns whether any outcome was unknown: the crash may come between two requests.
fn count_until_a_crash_and_resolve() -> bool {
    let (folder, claim) = (tempfile::tempdir().unwrap(), ReservedAddress::new());
    let address = claim.address.to_string();
    let mut server = Server::start_again(folder.path(), &address, &["--stores", "2", "--shards", "3"]);
    let mut dkc = Command::new(dkc())
        .args(["--endpoints", &address, "--timeout", "2", "count"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("dkc runs");
    let mut input = dkc.stdin.take().expect("piped");
    let feeder = std::thread::spawn(move || while input.write_all(&b"a\nb\nc\nd\n".repeat(1_000)).is_ok() {});
    let mut connection = server.connect();
    while connection.get(&["a"]).unwrap() == [None] {
        if dkc.try_wait().expect("it can be asked").is_some() {
            // On a busy machine, its first request has timed out.
            return false;
        }
    }
    server.kill();
    let output = dkc.wait_with_output().expect("dkc ends");
    feeder.join().expect("it ends with its reader");
    let said = String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(5), "{said}");
    let number = |text: &str| -> i64 { text.replace(',', "").parse().expect("a number") };
    // The lines before that one say that the server cannot be reached.
    let counted = said.lines().find(|line| line.contains(" counted")).and_then(|line| line.strip_prefix("dkc: "));
    let counted = number(counted.and_then(|line| line.split(' ').next()).expect("how many"));
    let ids = ids_to_resolve(&said);
    let server = Server::start_again(folder.path(), &address, &[]);
    let resolved =
        ids.as_ref().map_or_else(String::new, |ids| stdout(&run_dkc(&server, &["resolve", ids, "-o", "json"])));
    let applied = |line: &str| -> i64 {
        let object: serde_json::Value = serde_json::from_str(line).expect("JSON");
        object["decided"].as_i64().expect("a number")
    };
    let found: i64 = resolved.lines().map(applied).sum();
    let total: i64 = top_csv(&server, 10).iter().map(|(_, count)| count).sum();
    assert_eq!(total, counted + found, "{said}\n{resolved}");
    ids.is_some()
}

/// Counts a file, and suspends the server meanwhile until `dkc` has given up. Returns what that said, or `None` if it was
/// faster.
fn count_while_suspended(server: &Server, input: &Path) -> Option<String> {
    let mut run = Command::new(dkc())
        .args(["--endpoints", &server.address, "--timeout", "1", "count"])
        .arg(input)
        .stderr(Stdio::piped())
        .spawn()
        .expect("dkc runs");
    let mut connection = server.connect();
    let before = connection.get(&["0"]).unwrap();
    while connection.get(&["0"]).unwrap() == before && run.try_wait().expect("it can be asked").is_none() {}
    server.send(Signal::STOP);
    let output = run.wait_with_output().expect("dkc ends");
    server.send(Signal::CONT);
    (!output.status.success()).then(|| String::from_utf8(output.stderr).expect("text"))
}

/// The server goes on later, and then counts requests for which `dkc count` had no answer.
#[test]
fn a_count_that_loses_a_suspended_server_counts_no_line_twice_when_it_goes_on() {
    const LINES: i64 = 1_000_000;
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2", "--shards", "5"]);
    let input = folder.path().join("input.txt");
    std::fs::write(&input, "0\n1\n2\n3\n4\n5\n6\n7\n8\n9\n".repeat(LINES as usize / 10)).unwrap();
    let total = || -> i64 { top_csv(&server, 10).iter().map(|(_, count)| count).sum() };
    let mut before = 0;
    let said = loop {
        match count_while_suspended(&server, &input) {
            Some(said) if said.contains("to count the rest") => break said,
            _ => before = total(),
        }
    };
    let number = |text: &str| text.replace(',', "").parse::<i64>();
    // Each line up to the one where it stopped is in one of the numbers.
    let lines = said.lines().filter_map(|line| line.strip_prefix("dkc: ")?.split_once(" line"));
    let sum: i64 = lines.filter_map(|(count, _)| number(count).ok()).sum();
    let stopped = said.split("stopped after line ").nth(1).and_then(|rest| rest.split(' ').next()).expect("a line");
    assert_eq!(sum, number(stopped).expect("a number"), "{said}");
    // What was not counted when the outcome is asked for never will be.
    if let Some(ids) = ids_to_resolve(&said) {
        run_dkc(&server, &["resolve", &ids]);
    }
    let counted = total() - before;
    let rest = said.split(": dkc count ").nth(1).and_then(|rest| rest.lines().next()).expect("a command");
    assert!(run_dkc(&server, &[&["count"], &rest.split(' ').collect::<Vec<_>>()[..]].concat()).status.success());
    assert_eq!(total() - before, counted + LINES - sum, "{said}");
    assert!(counted <= sum, "{said}");
}

/// The request ids in the report of a count, separated by commas.
fn ids_to_resolve(said: &str) -> Option<String> {
    let (ids, _) = said.split_once("dkc resolve - <<END\n")?.1.split_once("\nEND\n")?;
    Some(ids.split_whitespace().collect::<Vec<_>>().join(","))
}
