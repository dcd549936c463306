//! Data that a released version has stored opens whole, before and after the cluster is finalized.
//!
//! `tests/released/COMMIT/` has the data directories of killed servers of that commit, with checkpoints and logs, what
//! they exported just before, and the input of their named sessions. `2b067a5/make.sh` shows how to make such a folder.
//! `tests/released/0.1.0/` has backup files.

use std::collections::BTreeMap;
use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;

use dkc::client::Options;
use dkc::client::blocking::Client;
use serde_json::Value;

use crate::admin::metric;
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, bare_command, dkc, run_dkc, stdout};

pub(crate) const FIRST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0bcafbb");
pub(crate) const SECOND: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/2b067a5");
const THIRD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.1.0");
const THIRD_CLUSTER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/b014d5c");
const FOURTH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/5ab3e40");
const FIFTH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/bd21012");
const SIXTH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/80da000");
const SEVENTH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/ec31171");
const WITH_HOLDS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.11.0");
/// The address of the first node of the second release. Nodes find each other at their stored addresses, so the cluster
/// has a loopback address of its own, where no other test or program takes its ports.
const FIRST_NODE: &str = "127.43.6.7:26100";
/// The same for the third release.
const THIRD_FIRST_NODE: &str = "127.43.6.8:26100";

pub(crate) fn unpack(archive: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let status = Command::new("tar").args(["-xzf", archive, "-C"]).arg(folder.path()).status();
    assert!(status.expect("tar runs").success());
    folder
}

pub(crate) fn sorted_lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// All counts of the default namespace, sorted.
pub(crate) fn exported(server: &Server) -> Vec<String> {
    sorted_lines(&stdout(&run_dkc(server, &["export", "-o", "csv"])))
}

#[test]
fn data_of_the_first_release_opens_whole_and_can_be_upgraded() {
    let folder = unpack(&format!("{FIRST}/one.tar.gz"));
    let expected = fs::read_to_string(Path::new(FIRST).join("one.csv")).expect("the export");
    let expected = sorted_lines(&expected);
    let input = Path::new(FIRST).join("lines.txt").display().to_string();

    let mut server = Server::start(folder.path(), &[]);
    assert_eq!(exported(&server), expected);
    for is_finalized in [false, true] {
        if is_finalized {
            assert!(run_dkc(&server, &["cluster", "finalize"]).status.success());
        }
        // The session is still known: its input is not counted again.
        let repeated = run_dkc(&server, &["count", "--session", "nightly", &input]);
        assert!(repeated.status.success(), "{repeated:?}");
        // That release did not record the input of a session, and the message says so.
        let said = String::from_utf8_lossy(&repeated.stderr);
        assert!(said.contains("if this is other input"), "{said}");
        assert_eq!(exported(&server), expected);
        server.kill();
        server = Server::start(folder.path(), &[]);
        assert_eq!(exported(&server), expected);
    }
}

/// The rows of the folder of an `export --all`, by namespace with its settings and period. Empty files are left out:
/// which periods are empty depends on the date.
fn rows_by_period(folder: &Path) -> BTreeMap<String, Vec<[String; 2]>> {
    let list = fs::read_to_string(folder.join("namespaces.json")).expect("the export is complete");
    let entries = list.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let file = |entry: Value| {
        let text = fs::read_to_string(folder.join(entry["file"].as_str()?)).expect("a listed file");
        // Whether a key has quotes does not matter.
        let row = |line: &str| line.rsplit_once(',').map(|(key, count)| [key.trim_matches('"').into(), count.into()]);
        let rows: Vec<[String; 2]> = text.lines().map(|line| row(line).expect("key,count")).collect();
        let names = ["name", "every_seconds", "keep", "min", "max", "at"];
        (!rows.is_empty()).then(|| (names.map(|name| entry[name].to_string()).join(" "), rows))
    };
    entries.filter_map(file).collect()
}

/// Checks that a cluster has the counts that the second release exported, except those that have expired since 2020.
pub(crate) fn assert_counts_of_second_release(server: &Server) {
    let mut expected = rows_by_period(&Path::new(SECOND).join("export"));
    expected.retain(|period, _| !period.starts_with("\"hourly\""));
    assert_eq!(expected.len(), 7);
    let folder = tempfile::tempdir().expect("a temporary directory");
    stdout(&run_dkc(server, &["export", "--all", "--sorted", &folder.path().display().to_string()]));
    assert_eq!(rows_by_period(folder.path()), expected);
    let namespaces = stdout(&run_dkc(server, &["namespace", "list", "-o", "csv"]));
    let names: Vec<&str> = namespaces.lines().filter_map(|line| line.split(',').next()).collect();
    assert_eq!(names, ["plain", "stock", "yearly", "hourly", "cleared"]);
}

pub(crate) fn start_nodes(folder: &Path) -> [Server; 3] {
    let start = |node: &str| {
        let mut command = bare_command();
        Server::await_ready(command.arg("--data-dir").arg(folder.join(node)).args(["--admin-listen", "127.0.0.1:0"]))
    };
    std::thread::scope(|scope| {
        let starting = ["node-1", "node-2", "node-3"].map(|node| scope.spawn(move || start(node)));
        starting.map(|node| node.join().expect("the node starts"))
    })
}

/// Repeats the counts and imports that the second release has completed under named sessions. None may count again.
pub(crate) fn repeat_sessions(server: &Server) {
    let (lines, counts) = (format!("{SECOND}/lines.txt"), format!("{SECOND}/counts.csv"));
    for command in [
        &["count", "--session", "nightly", &lines][..],
        &["-n", "yearly", "count", "--session", "nightly", &lines],
        &["import", &counts],
        &["-n", "yearly", "--at", "2020-06-15", "import", &counts],
        &["-n", "yearly", "--at", "2019-06-01", "import", &counts],
    ] {
        let repeated = run_dkc(server, command);
        let said = String::from_utf8_lossy(&repeated.stderr);
        assert!(repeated.status.success() && said.contains("nothing was counted"), "{command:?}: {said}");
    }
}

/// Makes another run of a test on the same machine wait. Servers use TCP, so their port stays free.
pub(crate) fn reserve(address: &str) -> UdpSocket {
    let mut reservation = None;
    await_that("the addresses of the cluster are free", || {
        reservation = UdpSocket::bind(address).ok();
        reservation.is_some()
    });
    reservation.expect("it is bound")
}

#[test]
fn a_cluster_of_the_second_release_opens_whole_and_can_be_upgraded() {
    let _reservation = reserve(FIRST_NODE);
    let folder = unpack(&format!("{SECOND}/three.tar.gz"));
    let mut nodes = start_nodes(folder.path());
    for is_finalized in [false, true] {
        if is_finalized {
            stdout(&run_dkc(&nodes[0], &["cluster", "finalize"]));
        }
        repeat_sessions(&nodes[1]);
        let refused = run_dkc(&nodes[2], &["-n", "stock", "incr", "late full"]);
        assert_eq!(refused.status.code(), Some(4), "the limit of the namespace holds: {refused:?}");
        assert_counts_of_second_release(&nodes[2]);
    }
    drop(nodes);
    nodes = start_nodes(folder.path());
    // The founder had the only replicas at first. The nodes that joined have all counts without it.
    nodes[0].kill();
    assert_counts_of_second_release(&nodes[1]);
}

/// Checks the counts, deadlines, session, limit and user that `b014d5c/make.sh` has stored.
fn assert_state_of_third_release(server: &Server) {
    let stored = |file: &str| fs::read_to_string(format!("{THIRD_CLUSTER}/{file}")).expect("the script wrote it");
    stdout(&run_dkc(server, &["count", "--session", "nightly", &format!("{THIRD_CLUSTER}/lines.txt")]));
    assert_eq!(run_dkc(server, &["-n", "quotas", "incr", "key", "101"]).status.code(), Some(4), "the limit holds");
    let row = |line: &str| {
        let row: Value = serde_json::from_str(line).expect("JSON");
        ["key", "count", "expires_at_millis"].map(|name| row[name].to_string())
    };
    for (file, namespace, keys) in [("default.json", &[][..], 95), ("quotas.json", &["-n", "quotas"], 15)] {
        let expected: Vec<_> = stored(file).lines().map(row).filter(|[key, ..]| !key.contains("expired")).collect();
        assert_eq!(expected.len(), keys);
        let listed = stdout(&run_dkc(server, &[namespace, &["-o", "json", "list", "--sorted"]].concat()));
        assert_eq!(listed.lines().map(row).collect::<Vec<_>>(), expected);
    }
    let token = stored("user.csv").trim().strip_prefix("web,").and_then(|token| token.parse().ok()).expect("a token");
    let options = Options::new(std::slice::from_ref(&server.address)).timeout(TEST_TIMEOUT);
    let mut user = Client::with_options(&options.token(token));
    assert_eq!(user.get(&["line 1", "late expired 1"]), Ok(vec![Some(2), None]));
    assert!(user.increment("line 1", 1).is_err(), "the user may only read");
}

#[test]
fn a_cluster_of_the_third_release_opens_with_its_splits_deadlines_and_user() {
    let _reservation = reserve(THIRD_FIRST_NODE);
    let folder = unpack(&format!("{THIRD_CLUSTER}/three.tar.gz"));
    let mut nodes = start_nodes(folder.path());
    assert_state_of_third_release(&nodes[0]);
    let options = Options::new(std::slice::from_ref(&nodes[0].address)).timeout(TEST_TIMEOUT);
    let status = Client::with_options(&options).cluster_status().expect("a status");
    assert_eq!((status.shards, status.splits), (9, 6));
    let event = ["incr", "event", "5", "--id", "1"];
    drop(nodes);
    nodes = start_nodes(folder.path());
    nodes[0].kill();
    assert_state_of_third_release(&nodes[1]);
    drop(nodes);
    nodes = start_nodes(folder.path());
    stdout(&run_dkc(&nodes[0], &["cluster", "finalize"]));
    assert_eq!([(); 2].map(|()| stdout(&run_dkc(&nodes[0], &event))), ["5\n"; 2]);
}

#[test]
fn exports_of_both_releases_are_imported() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let server = Server::start(folder.path(), &[]);
    for _ in 0..2 {
        let imported = run_dkc(&server, &["import", "--all", &format!("{SECOND}/export")]);
        let said = String::from_utf8_lossy(&imported.stderr);
        assert!(imported.status.code() == Some(1) && said.contains("6.csv was skipped"), "{said}");
        assert_counts_of_second_release(&server);
    }
    stdout(&run_dkc(&server, &["namespace", "create", "first"]));
    stdout(&run_dkc(&server, &["-n", "first", "import", &format!("{FIRST}/one.csv")]));
    let expected = fs::read_to_string(format!("{FIRST}/one.csv")).expect("the export of the first release");
    let exported = stdout(&run_dkc(&server, &["-n", "first", "export", "-o", "csv"]));
    assert_eq!(sorted_lines(&exported), sorted_lines(&expected));
}

#[test]
fn backup_files_of_the_third_release_are_restored() {
    for file in ["backup.dkc", "salvaged.dkc"] {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (data, key) = (folder.path().join("data"), folder.path().join("key").display().to_string());
        let server = Server::start(&data, &[]);
        let printed = bare_command().arg("operator-key").arg("--data-dir").arg(&data).output().expect("it runs");
        fs::write(&key, stdout(&printed)).expect("written");
        stdout(&run_dkc(&server, &["restore", "--operator-key", &key, &format!("{THIRD}/{file}")]));

        let lines = format!("{THIRD}/lines.txt");
        stdout(&run_dkc(&server, &["count", "--session", "nightly", &lines]));
        stdout(&run_dkc(&server, &["-n", "stock", "count", "--session", "nightly", &lines]));
        assert!(!run_dkc(&server, &["count", "--session", "running", &lines]).status.success());
        let printed = |line: &str| stdout(&run_dkc(&server, &line.split(' ').collect::<Vec<_>>()));
        assert_eq!(printed("list --sorted"), "one\t1\ntwo\t2\n\\xff\\x00\t-9223372036854775808\n");
        assert_eq!(printed("-n stock list --sorted"), "one\t1\ntwo\t2\n");
        assert_eq!(printed("-n yearly --at 2020-06-15 list"), "past\t20\n");
        assert_eq!(
            printed("namespace list"),
            "stock\tat least 0\tat most 100\nyearly\tresets every 366d, keeps 500 past periods\n"
        );

        let options = Options::new(std::slice::from_ref(&server.address)).timeout(TEST_TIMEOUT);
        assert_eq!(
            Client::with_options(&options).cluster_status().expect("a status").settings.dead_after_micros,
            90_000_000
        );
        let user = fs::read_to_string(format!("{THIRD}/user.csv")).expect("the user and its token");
        let token = user.trim().strip_prefix("web,").and_then(|token| token.parse().ok()).expect("a token");
        assert_eq!(Client::with_options(&options.token(token)).get(&["two"]).expect("the old token works"), [Some(2)]);
    }
}

#[test]
fn a_backup_file_with_deadlines_is_restored() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (server, file) = (Server::start(folder.path(), &[]), format!("{THIRD}/deadlines.dkc"));
    let printed = |line: &str| stdout(&run_dkc(&server, &line.split(' ').collect::<Vec<_>>()));
    assert!(stdout(&run_dkc(&server, &["inspect", "backup", &file])).contains("2 keys with a deadline"));
    stdout(&run_dkc(&server, &["restore", &file]));
    assert_eq!(printed("list --sorted"), "lasting\t7\nplain\t3\n");
    for line in ["-o json list --prefix lasting", "-o json -n quotas list"] {
        let row: Value = serde_json::from_str(&printed(line)).expect("one row");
        assert_eq!((row["count"].as_i64(), row["expires_at_millis"].as_u64()), (Some(7), Some(7_258_118_400_000)));
    }
}

/// Repeats the events and the session of `5ab3e40/make.sh`. None may count again.
///
/// The ids expired in 2020. A server keeps such ids for `CLOCK_STEADY_MICROS` after its start, on any date.
fn assert_state_of_fourth_release(server: &Server) {
    let run = |line: &str| run_dkc(server, &line.split(' ').collect::<Vec<_>>());
    let printed = |line: &str| stdout(&run(line));
    let assert_counts = || {
        assert_eq!(printed("list --sorted"), "early\t5\nlate\t5\nline\t2\n");
        // The first minutes of February and June in Berlin.
        assert_eq!(printed("-n usage --at 2020-01-31T23:00Z list --sorted"), "early\t2\nlate\t2\n");
        assert_eq!(printed("-n usage --at 2020-05-31T22:00Z list --sorted"), "early\t6\nlate\t6\n");
    };
    assert_counts();
    let settings = "usage\tresets every month in Europe/Berlin, keeps 3000 past periods\tat most 700\n";
    assert_eq!(printed("namespace list"), settings);

    stdout(&run_dkc(server, &["count", "--session", "nightly", &format!("{FOURTH}/lines.txt")]));
    for key in ["early", "late"] {
        printed(&format!("incr {key} 5 --id counted"));
        assert_eq!(run(&format!("incr {key} 9 --id refused")).status.code(), Some(4), "the id keeps its refusal");
        printed(&format!("-n usage --at 2020-02-15 incr {key} 2 --id counted"));
        printed(&format!("-n usage --at 2020-06-15 incr {key} 6 --id counted"));
    }
    assert_counts();
}

#[test]
fn data_of_the_fourth_release_opens_with_its_event_ids_and_calendar() {
    let folder = unpack(&format!("{FOURTH}/one.tar.gz"));
    let mut server = Server::start(folder.path(), &[]);
    assert_state_of_fourth_release(&server);
    stdout(&run_dkc(&server, &["cluster", "finalize"]));
    server.kill();
    assert_state_of_fourth_release(&Server::start(folder.path(), &[]));
}

#[test]
fn a_backup_of_the_fourth_release_is_restored_with_its_event_ids_and_calendar() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let server = Server::start(folder.path(), &[]);
    stdout(&run_dkc(&server, &["restore", &format!("{FOURTH}/backup.dkc")]));
    assert_state_of_fourth_release(&server);
}

/// Checks what `bd21012/make.sh` has stored, and repeats its events and sessions. None may count again.
fn assert_state_of_fifth_release(server: &Server) {
    let printed = |line: &str| stdout(&run_dkc(server, &line.split(' ').collect::<Vec<_>>()));
    for key in ["early", "late"] {
        stdout(&run_dkc(server, &["count", "--session", key, &format!("{FIFTH}/lines.txt")]));
        printed(&format!("incr {key} 5 --id counted"));
        let row: Value =
            serde_json::from_str(&printed(&format!("-o json -n quotas list --prefix {key}"))).expect("a row");
        assert_eq!((row["count"].as_i64(), row["expires_at_millis"].as_u64()), (Some(7), Some(7_258_118_400_000)));
    }
    assert_eq!(printed("list --sorted"), "early\t5\nlate\t5\nline\t4\n");
    assert_eq!(printed("-n yearly --at 2019-06-01 list --sorted"), "early\t2\nlate\t2\n");
    assert_eq!(printed("namespace list"), "yearly\tresets every 366d, keeps 500 past periods\nquotas\tat most 100\n");
}

#[test]
fn data_of_the_fifth_release_opens_without_the_session_names_of_dropped_namespaces() {
    let folder = unpack(&format!("{FIFTH}/one.tar.gz"));
    let names = |list: &str| list.lines().map(|line| line.split(',').next().map(str::to_owned)).collect::<Vec<_>>();
    let expected = names(&fs::read_to_string(format!("{FIFTH}/sessions.csv")).expect("the script wrote it"));
    for is_finalized in [false, true] {
        let mut server = Server::start(folder.path(), &[]);
        assert_eq!(names(&stdout(&run_dkc(&server, &["-o", "csv", "session", "list"]))), expected);
        assert_state_of_fifth_release(&server);
        if !is_finalized {
            stdout(&run_dkc(&server, &["cluster", "finalize"]));
        }
        server.kill();
    }
}

#[test]
fn a_backup_of_the_fifth_release_is_restored() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let server = Server::start(folder.path(), &[]);
    stdout(&run_dkc(&server, &["restore", &format!("{FIFTH}/backup.dkc")]));
    assert_state_of_fifth_release(&server);
}

/// Checks the token buckets that `80da000/make.sh` has stored, and repeats its sessions. None may count again.
fn assert_state_of_sixth_release(server: &Server) {
    let run = |line: &str| run_dkc(server, &line.split(' ').collect::<Vec<_>>());
    for key in ["early", "late"] {
        stdout(&run_dkc(server, &["count", "--session", key, &format!("{SIXTH}/lines.txt")]));
        let take = |cost: u64| run(&format!("-n buckets throttle {key} --rate 1/36500d --burst 5 --cost {cost}"));
        assert_eq!(stdout(&take(0)), "2\n");
        assert_eq!(take(3).status.code(), Some(4));
    }
    assert_eq!(stdout(&run("list")), "line\t4\n");
    let buckets = fs::read_to_string(format!("{SIXTH}/buckets.json")).expect("the script wrote it");
    assert_eq!(stdout(&run("-n buckets -o json export --sorted")), buckets);
}

#[test]
fn data_of_the_sixth_release_opens_with_its_token_buckets() {
    let folder = unpack(&format!("{SIXTH}/one.tar.gz"));
    let mut server = Server::start(folder.path(), &[]);
    assert_state_of_sixth_release(&server);
    stdout(&run_dkc(&server, &["cluster", "finalize"]));
    server.kill();
    assert_state_of_sixth_release(&Server::start(folder.path(), &[]));
}

#[test]
fn a_backup_of_the_sixth_release_is_restored_with_its_token_buckets() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let server = Server::start(folder.path(), &[]);
    stdout(&run_dkc(&server, &["restore", &format!("{SIXTH}/backup.dkc")]));
    assert_state_of_sixth_release(&server);
}

/// Checks the memory quotas that `ec31171/make.sh` has stored, and repeats its sessions. None may count again.
fn assert_state_of_seventh_release(server: &Server) {
    let run = |line: &str| run_dkc(server, &line.split(' ').collect::<Vec<_>>());
    for session in ["early", "late"] {
        stdout(&run_dkc(server, &["count", "--session", session, &format!("{SEVENTH}/lines.txt")]));
    }
    assert_eq!(stdout(&run("list")), "line\t4\n");

    let mut client = Client::with_options(&Options::new(std::slice::from_ref(&server.address)).timeout(TEST_TIMEOUT));
    let quotas = client.control(dkc::client::ListQuotas).expect("they are listed").quotas;
    let listed = quotas.iter().map(|quota| format!("{}={}", quota.pattern.as_str(), quota.size));
    assert_eq!(Vec::from_iter(listed), ["=16MiB", "ads-*=1B", "bills=25%"]);

    // A store enforces a quota only after it has measured its use.
    let mut keys = 0..;
    await_that("the quota refuses new keys", || {
        let output = run(&format!("-n ads-eu --timeout 1 incr new-{}", keys.next().expect("endless")));
        String::from_utf8_lossy(&output.stderr).contains("memory quota")
    });
    assert_eq!(["ads-eu", "bills"].map(|name| stdout(&run(&format!("-n {name} incr known 0")))), ["7\n"; 2]);
}

#[test]
fn data_of_the_seventh_release_opens_with_its_quotas() {
    let folder = unpack(&format!("{SEVENTH}/one.tar.gz"));
    let mut server = Server::start(folder.path(), &[]);
    assert_state_of_seventh_release(&server);
    stdout(&run_dkc(&server, &["cluster", "finalize"]));
    server.kill();
    assert_state_of_seventh_release(&Server::start(folder.path(), &[]));
}

#[test]
fn a_backup_of_the_seventh_release_is_restored_with_its_quotas() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let data = folder.path().join("data");
    let server = Server::start(&data, &[]);

    // Only an admin restores quotas.
    let admin = folder.path().join("admin.pem");
    let printed = bare_command().arg("credentials").arg("--data-dir").arg(&data).output().expect("it runs");
    fs::write(&admin, stdout(&printed)).expect("written");
    let admin = admin.to_str().expect("a plain path");
    stdout(&run_dkc(&server, &["--credentials", admin, "restore", &format!("{SEVENTH}/backup.dkc")]));
    assert_state_of_seventh_release(&server);
}

#[test]
fn a_log_that_ends_among_stale_sectors_opens_without_a_warning() {
    let release = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/0.9.0");
    let folder = unpack(&format!("{release}/one.tar.gz"));
    let inspected = Command::new(dkc()).args(["inspect", "wal", "--verify"]).arg(folder.path()).output();
    let inspected = stdout(&inspected.expect("dkc runs"));
    assert!(inspected.contains("reuses the file of segment") && !inspected.contains("damaged"), "{inspected}");

    let server = Server::start(folder.path(), &[]);
    let expected = fs::read_to_string(format!("{release}/one.csv")).expect("the export");
    assert_eq!(exported(&server), sorted_lines(&expected));
    assert!(!server.into_log().contains("damaged"));
}

/// Checks the closed months, settles and user that `0.11.0/make.sh` has stored, and repeats its sessions.
fn assert_state_of_0_11(server: &Server) {
    let run = |line: &str| run_dkc(server, &line.split(' ').collect::<Vec<_>>());
    let printed = |line: &str| stdout(&run(line));
    for (key, month) in [("early", "2020-04"), ("late", "2020-05")] {
        stdout(&run_dkc(server, &["count", "--session", key, &format!("{WITH_HOLDS}/lines.txt")]));
        assert_eq!(run(&format!("-n usage --at {month} incr {key} -1")).status.code(), Some(4), "it is closed");
        assert_eq!(run(&format!("-n usage --at {month} settle {key} 7 --id open")).status.code(), Some(4));
        assert_eq!(printed(&format!("-n usage --at {month} list")), format!("{key}\t500\n"));
        assert_eq!(printed(&format!("-n cleared --at {month} list")), "");
    }
    assert_eq!(printed("list"), "line\t4\n");
    assert_eq!(printed("-n quotas list --sorted"), "early\t100\nlate\t100\n");
    let listed = printed("namespace list");
    assert!(
        listed.contains("at most 700\tclosed through 2020-05\n") && listed.matches("closed").count() == 1,
        "{listed}"
    );

    let user = fs::read_to_string(format!("{WITH_HOLDS}/user.csv")).expect("the user and its token");
    let mut web = RedisClient::connect(&server.address);
    assert_eq!(web.ask(&format!("AUTH {}", user.trim().replace(',', " "))), "+OK");
    assert_eq!(web.ask("INCRBY late 0"), ":100", "its home is selected");
    assert!(web.ask("DEL late").starts_with("-NOPERM"), "it may only increment");
}

#[test]
fn data_of_0_11_opens_with_its_closed_months_holds_and_user() {
    let folder = unpack(&format!("{WITH_HOLDS}/one.tar.gz"));
    let mut server = Server::start(folder.path(), &[]);
    assert_state_of_0_11(&server);
    // One open hold is in a checkpoint, and one in the log. Both were due in 2020.
    let admin = server.admin.as_ref().expect("an admin port");
    await_that("both holds have expired", || metric(admin, "dkc_holds_expired_total") as u64 == 2);
    stdout(&run_dkc(&server, &["cluster", "finalize"]));
    server.kill();
    assert_state_of_0_11(&Server::start(folder.path(), &[]));
}

#[test]
fn a_backup_of_0_11_is_restored_with_its_closed_months_and_user() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (data, key) = (folder.path().join("data"), folder.path().join("key").display().to_string());
    let server = Server::start(&data, &[]);
    let printed = bare_command().arg("operator-key").arg("--data-dir").arg(&data).output().expect("it runs");
    fs::write(&key, stdout(&printed)).expect("written");
    stdout(&run_dkc(&server, &["restore", "--operator-key", &key, &format!("{WITH_HOLDS}/backup.dkc")]));
    assert_state_of_0_11(&server);
}
