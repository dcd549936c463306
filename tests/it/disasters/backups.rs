//! Backups and restores with real servers: between clusters of different sizes, under load, and with killed processes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use dkc::backup::{Item, Reader};
use dkc::client::blocking::Client;
use dkc::client::{Namespace, Scope};
use dkc::types::prng::mix;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::hosts::script_after;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, dkc, run_dkc, stdout, variable};
use crate::harness::set_on_drop;

/// Periods so long that no test sees one end.
const YEARLY: &str = "namespace create yearly --every 366d --keep 2";

fn command(endpoints: &[String], line: &str) -> Command {
    let mut command = Command::new(dkc());
    command.env("DKC_TIMEOUT", TEST_TIMEOUT.as_secs().to_string()).env("DKC_ENDPOINTS", endpoints.join(","));
    command.args(line.split(' '));
    command
}

/// Runs a command line that must succeed, and returns its output.
pub(super) fn run(server: &Server, line: &str) -> String {
    stdout(&run_dkc(server, &line.split(' ').collect::<Vec<_>>()))
}

pub(super) fn start(folder: &Path, name: &str) -> Server {
    Server::start(&folder.join(name), &[])
}

pub(super) fn connect(server: &Server) -> Client {
    Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).unwrap()
}

fn numbered_key(number: u64) -> Vec<u8> {
    format!("user:{number:011}").into_bytes()
}

/// Adds to keys of the selected table.
fn add(client: &mut Client, increments: impl Iterator<Item = (Vec<u8>, i64)>) {
    let mut producer = client.producer(|failed| panic!("{failed:?}"));
    increments.for_each(|(key, delta)| producer.push(&key, delta).unwrap());
    producer.finish();
}

/// Gives numbered keys counts from 1 to 1,000.
fn fill(client: &mut Client, scope: Scope, keys: u64) {
    client.select(scope);
    add(client, (0..keys).map(|number| (numbered_key(number), 1 + (mix(number) % 1_000) as i64)));
}

/// The present period of a namespace, and the one before.
pub(super) fn last_two_periods(client: &mut Client, namespace: &Namespace) -> [Scope; 2] {
    client.select(namespace.scope());
    let start = client.get_local(&["any"]).unwrap().period.unwrap().0;
    [namespace.at(start), namespace.at(start - 1)]
}

/// The sorted exports of all tables that have keys, and the list of namespaces.
fn content(server: &Server) -> Vec<Vec<u8>> {
    let folder = tempfile::tempdir().unwrap();
    run(server, &format!("export --all --sorted {}", folder.path().display()));
    let files = (0..).map_while(|number| fs::read(folder.path().join(format!("{number}.csv"))).ok());
    files.filter(|rows| !rows.is_empty()).chain([run(server, "namespace list").into_bytes()]).collect()
}

fn five_tables_go_from_one_node_to_three_and_back(keys: u64) {
    let folder = tempfile::tempdir().unwrap();
    let (first, cluster, last) =
        (start(folder.path(), "first"), Cluster::start(Setup::default()), start(folder.path(), "last"));
    for line in ["namespace create plain", "namespace create stock", YEARLY] {
        run(&first, line);
    }
    let mut client = connect(&first);
    let [plain, stock, yearly] = ["plain", "stock", "yearly"].map(|name| client.namespace(name).unwrap());
    let [present, past] = last_two_periods(&mut client, &yearly);
    for scope in [Scope::default(), plain.scope(), stock.scope(), present, past] {
        fill(&mut client, scope, keys / 5);
        let unusual = [(vec![0], i64::MIN), (vec![0xff; 1_024], i64::MAX), (b"a,\"\n\\".to_vec(), 0), (vec![0xc3], -1)];
        add(&mut client, unusual.into_iter());
    }
    run(&first, "namespace set stock --min 0 --max 10");
    let expected = content(&first);
    assert_eq!(expected.len(), 6);

    let (three, file) = (cluster.node(0).unwrap(), folder.path().join("backup.dkc"));
    for (from, to) in [(&first, three), (three, &last)] {
        run(from, &format!("backup --overwrite {}", file.display()));
        run(to, &format!("restore {}", file.display()));
        assert!(content(to) == expected);
        assert_eq!(["top --last 5m", "-n stock top --last 5m"].map(|line| run(to, line)), ["", ""]);
    }
}

#[test]
fn the_nightly_script_of_the_manual_leaves_a_readable_metric_under_a_strict_umask() {
    let folder = tempfile::tempdir().unwrap();
    let server = start(folder.path(), "data");
    let script = script_after(include_str!("../../../docs/operating/backup.md"), "## Alert on a stale backup");
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("umask 027; dkc() {{ \"$0\" \"$@\"; }}\n{script}")]).arg(dkc());
    shell.env("DKC_TIMEOUT", TEST_TIMEOUT.as_secs().to_string()).env("DKC_ENDPOINTS", &server.address);
    shell.env("CLUSTER", "staging");
    stdout(&shell.env("BACKUPS", folder.path()).env("TEXTFILES", folder.path()).output().unwrap());
    let metric = folder.path().join("dkc-backup-staging.prom");
    assert_eq!(fs::metadata(&metric).unwrap().permissions().mode() & 0o777, 0o644);
    assert!(fs::read_to_string(&metric).unwrap().contains(r#"{cluster="staging"}"#));
}

#[test]
fn a_backup_goes_from_one_node_to_three_and_back() {
    five_tables_go_from_one_node_to_three_and_back(5_000);
}

#[test]
#[ignore = "5 million keys"]
fn a_backup_goes_from_one_node_to_three_and_back_at_full_size() {
    five_tables_go_from_one_node_to_three_and_back(variable("DKC_KEYS", 5_000_000));
}

/// The counts in a backup of the default namespace.
fn counts_of(backup: impl Read) -> BTreeMap<Vec<u8>, i64> {
    let (mut reader, mut counts) = (Reader::new(backup).unwrap(), BTreeMap::new());
    loop {
        match reader.next_item().unwrap() {
            Item::Range(_) | Item::Ids(_) | Item::KeylessIds(_) | Item::History(_) => {}
            Item::Block(block) => {
                for (key, count) in block.keys.iter().zip(&block.counts) {
                    assert_eq!(counts.insert(key.to_vec(), *count), None);
                }
            }
            Item::End(..) => return counts,
        }
    }
}

fn a_backup_to_a_pipe_survives_load_a_kill_and_a_pause(keys: u64, pause: Duration) {
    let mut cluster = Cluster::start(Setup::default());
    // These keys do not compress, so the backup does not fit into the pipe.
    let key = |number: u64| [0, 1, 2, 3].map(|part| mix(4 * number + part).to_le_bytes()).concat();
    // Each round adds 1 to all keys.
    let (rounds, is_stopped, mut client) = (AtomicI64::new(0), AtomicBool::new(false), cluster.client(TEST_TIMEOUT));
    let await_round = |round| await_that("a round of increments is done", || rounds.load(Ordering::SeqCst) >= round);
    std::thread::scope(|scope| {
        let _stop = set_on_drop(&is_stopped);
        scope.spawn(|| {
            while !is_stopped.load(Ordering::SeqCst) {
                add(&mut client, (0..keys).map(|number| (key(number), 1)));
                rounds.fetch_add(1, Ordering::SeqCst);
            }
        });
        await_round(1);
        let acknowledged = rounds.load(Ordering::SeqCst);
        let mut backup = command(&cluster.endpoints(), "backup -").stdout(Stdio::piped()).spawn().unwrap();
        let (mut pipe, mut start) = (backup.stdout.take().unwrap(), [0; 1_024]);
        pipe.read_exact(&mut start).unwrap();
        cluster.kill(0);
        await_round(rounds.load(Ordering::SeqCst) + 2);
        std::thread::sleep(pause);
        assert_eq!(backup.try_wait().unwrap(), None, "it waits for its reader");
        let counts = counts_of(start.chain(pipe));
        assert!(backup.wait().unwrap().success());
        let possible = acknowledged..=rounds.load(Ordering::SeqCst) + 1;
        assert_eq!(counts.len() as u64, keys);
        assert!((0..keys).all(|number| possible.contains(&counts[&key(number)])), "{possible:?}");
    });
}

#[test]
fn a_backup_to_a_slow_pipe_survives_load_and_a_killed_node() {
    a_backup_to_a_pipe_survives_load_a_kill_and_a_pause(15_000, Duration::ZERO);
}

#[test]
#[ignore = "pauses for 40 seconds"]
fn a_backup_to_a_slow_pipe_survives_load_and_a_killed_node_at_full_size() {
    a_backup_to_a_pipe_survives_load_a_kill_and_a_pause(variable("DKC_KEYS", 2_000_000), Duration::from_secs(40));
}

/// The number of keys in all shards of a single server.
fn key_count(client: &mut Client) -> u64 {
    client.status().unwrap().stores.iter().flat_map(|store| &store.shards).map(|shard| shard.keys).sum()
}

fn a_killed_restore_resumes(keys: u64, kills: u64) {
    let folder = tempfile::tempdir().unwrap();
    let (from, to) = (start(folder.path(), "from"), start(folder.path(), "to"));
    let (mut source, mut target) = (connect(&from), connect(&to));
    // Its periods end between the kills.
    run(&from, &format!("namespace create brief --every 1s --keep {}", 2 + keys / 1_000_000));
    fill(&mut source, Scope::default(), keys);
    let brief = source.namespace("brief").unwrap();
    fill(&mut source, brief.scope(), keys / 10);
    let file = folder.path().join("backup.dkc");
    run(&from, &format!("backup {}", file.display()));

    let (restore, endpoints) = (format!("restore {}", file.display()), [to.address.clone()]);
    let mut interrupted = 0;
    for kill in 0..kills {
        let mut child = command(&endpoints, &restore).stderr(Stdio::null()).spawn().unwrap();
        let enough = key_count(&mut target).max(keys * kill / kills);
        while key_count(&mut target) <= enough && child.try_wait().unwrap().is_none() {}
        child.kill().unwrap();
        child.wait().unwrap();
        let is_healthy = run_dkc(&to, &["status"]).status.success();
        assert!(!is_healthy || run(&to, "session list").contains("complete"));
        interrupted += u64::from(!is_healthy);
    }
    // The last runs may finish before they are killed.
    assert!(interrupted >= kills.saturating_sub(5).max(1), "only {interrupted} runs were interrupted");
    for _ in 0..2 {
        run(&to, &restore);
        assert!(run(&to, "list --sorted") == run(&from, "list --sorted"));
    }
    run(&to, "status");
}

#[test]
fn a_restore_that_is_killed_again_and_again_gives_exact_counts() {
    a_killed_restore_resumes(60_000, 3);
}

#[test]
#[ignore = "5 million keys"]
fn a_restore_that_is_killed_again_and_again_gives_exact_counts_at_full_size() {
    a_killed_restore_resumes(variable("DKC_KEYS", 5_000_000), 20);
}

/// Runs a command under GNU time, prints what it has cost, and returns the peak memory of `dkc` in bytes.
fn measure(server: &Server, line: &str, path: &Path) -> u64 {
    let (report, before) = (tempfile::NamedTempFile::new().unwrap(), server.cpu_seconds());
    let mut time = Command::new("time");
    time.args(["-f", "%U %S %M %e", "-o"]).arg(report.path()).arg(dkc()).args(["--endpoints", &server.address]);
    stdout(&time.args(["--timeout", "120"]).args(line.split(' ')).arg(path).output().expect("GNU time is installed"));
    let report = io::read_to_string(File::open(report.path()).unwrap()).unwrap();
    let numbers: Vec<f64> = report.split_whitespace().map(|number| number.parse().unwrap()).collect();
    let [user, system, peak_kib, wall] = numbers[..] else { panic!("time has printed {report}") };
    let (client, server) = (user + system, server.cpu_seconds() - before);
    println!(
        "{line:<13} {wall:7.2} s, CPU of dkc {client:7.2} s, of the server {server:7.2} s, dkc's peak {:5.1} MiB",
        peak_kib / 1024.0
    );
    peak_kib as u64 * 1024
}

/// The variable `DKC_KEYS` sets the number of keys. One server runs at a time.
#[test]
#[ignore = "5 million keys"]
fn a_backup_costs_little_at_full_size() {
    let (folder, keys) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), variable("DKC_KEYS", 5_000_000));
    let (file, export) = (folder.path().join("backup.dkc"), folder.path().join("export"));
    let with_server = |work: &dyn Fn(&Server) -> Vec<u64>| {
        let data = tempfile::tempdir_in(&folder).unwrap();
        let memory = format!("{}MiB", 256 + keys * 40 / (1 << 20));
        let server = Server::start(data.path(), &["--memory-max", &memory]);
        let costs = work(&server);
        assert_eq!(key_count(&mut connect(&server)), keys);
        costs
    };
    println!("{keys} keys");
    let written = with_server(&|server| {
        fill(&mut connect(server), Scope::default(), keys);
        vec![measure(server, "backup", &file), measure(server, "export --all", &export)]
    });
    let restored = with_server(&|server| vec![measure(server, "restore", &file)]);
    with_server(&|server| vec![measure(server, "import --all", &export)]);
    let [bytes, csv_bytes] = [file, export.join("0.csv")].map(|path| fs::metadata(path).unwrap().len());
    println!("backup {bytes} bytes, {:.2} for each key; export {csv_bytes} bytes", bytes as f64 / keys as f64);
    assert!(bytes <= 9 * keys);
    assert!(
        written[0] < 64 << 20 && restored[0] < 64 << 20,
        "backup took {} bytes, restore {}",
        written[0],
        restored[0]
    );
}
