//! A single server of the latest release is upgraded, and grows to twelve nodes under load and random kills. Its shards
//! split by themselves. Meanwhile that release's `dkc` counts, reads, resolves and exports.
//!
//! `cargo xtask long upgrade::growth::` runs it.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc::client::request_id::RequestId;
use dkc::types::cluster::{ClusterChange, ClusterSettings, ClusterStatus};
use dkc::types::ids::{Sequence, ShardId};
use dkc::types::keys::PackedKeys;
use dkc::types::prng::Prng;
use dkc::wire::client::{Encoder, Reply, SessionStamp};

use super::{KEY_PREFIX, Load, finalize};
use crate::harness::cluster::Cluster;
use crate::harness::raw::RawConnection;
use crate::harness::server::{STORES, TEST_TIMEOUT, await_that, dkc, older_dkc, stdout, variable};
use crate::harness::set_on_drop;
use crate::resizing::grow::is_settled;

const NODES: usize = 12;
/// Keys that the named session counts, and keys of the request that is resolved.
const STORED_KEYS: usize = 2_000;
const RESOLVED_KEYS: usize = 100;

type Counts = BTreeMap<String, i64>;

/// A `dkc` program, and the node that it asks first.
#[derive(Clone, Copy)]
struct Tool<'a> {
    program: &'a Path,
    endpoint: &'a str,
}

impl Tool<'_> {
    fn run(self, args: &[&str]) -> Output {
        let timeout = TEST_TIMEOUT.as_secs().to_string();
        let mut command = Command::new(self.program);
        command.args(["--endpoints", self.endpoint, "--timeout", &timeout]).args(args).output().expect("dkc runs")
    }

    /// Repeats a command that changes nothing until it succeeds: its node may be down when it starts.
    fn read(self, args: &[&str]) -> String {
        let mut output = self.run(args);
        await_that(&format!("{args:?} succeeds: {output:?}"), || {
            output.status.success() || {
                output = self.run(args);
                false
            }
        });
        stdout(&output)
    }

    /// Counts, reads, resolves and exports until it is told to stop. Returns its key's count.
    fn use_until(self, key: &str, stored: &Counts, id: RequestId, stop: &AtomicBool) -> i64 {
        let (mut count, mut exports) = (0, [0, 0]);
        while !stop.load(Ordering::SeqCst) {
            let incremented = self.run(&["incr", key]);
            // With exit code 3 the increment was not applied.
            if incremented.status.code() != Some(3) {
                count += 1;
                assert_eq!(stdout(&incremented), format!("{count}\n"));
            }
            assert_eq!(self.read(&["get", key]), format!("{count}\n"));
            assert_eq!(self.read(&["resolve", &id.to_string()]), "applied\n");
            let exported = self.run(&["export", "-o", "csv"]);
            exports[usize::from(exported.status.success())] += 1;
            if exported.status.success() {
                let exported = parse(&stdout(&exported));
                assert!(stored.iter().all(|(key, count)| exported.get(key) == Some(count)), "an export lacks keys");
            }
        }
        println!(
            "{}: {count} increments; {} exports failed, {} were complete",
            self.program.display(),
            exports[0],
            exports[1]
        );
        count
    }
}

fn parse(csv: &str) -> Counts {
    let row = |line: &str| line.rsplit_once(',').map(|(key, count)| (key.to_owned(), count.parse().expect("a count")));
    let counts: Counts = csv.lines().map(|line| row(line).expect("key,count")).collect();
    assert_eq!(counts.len(), csv.lines().count(), "each key once");
    counts
}

/// Counts keys in one request that is never acknowledged, so the cluster remembers its outcome.
fn count_without_acknowledging(address: &str, keys: &[String]) -> RequestId {
    let (mut connection, mut request) = (RawConnection::connect_with_hello(address), Vec::new());
    Encoder::new().open_session(&mut request, 2, None);
    connection.send(&std::mem::take(&mut request));
    let Some((_, Reply::OpenSession(opened))) = connection.reply() else { panic!("no session") };
    let stamp = SessionStamp { credentials: opened.credentials, sequence: Sequence(1), acked_up_to: Sequence(0) };
    let mut packed = PackedKeys::default();
    keys.iter().for_each(|key| packed.push(key.as_bytes()));
    Encoder::new().increment(&mut request, 3, &packed, &vec![1; keys.len()], false, Some(&stamp));
    connection.send(&request);
    assert!(matches!(connection.reply(), Some((_, Reply::Increment(reply))) if reply.outcomes.is_empty()));
    RequestId { credentials: stamp.credentials, sequence: stamp.sequence, increments: keys.len() as u32 }
}

/// Upgrades the server, and adds nodes. After each one, a random node is killed. Returns the status when all is balanced.
fn upgrade_and_grow(cluster: &mut Cluster, prng: &mut Prng) -> ClusterStatus {
    cluster.change_program(0, false);
    stdout(&finalize(cluster, "60"));
    cluster.open_to_others();
    let mut client = cluster.client(TEST_TIMEOUT);
    while cluster.len() < NODES {
        if cluster.join(prng.below(cluster.len() as u64) as usize, None) == 2 {
            let settings = ClusterSettings { copies: 3, ..ClusterSettings::default() };
            client.change_cluster(cluster.operator_key(), ClusterChange::Configure(settings)).expect("three nodes");
        }
        std::thread::sleep(Duration::from_millis(prng.below(1_000)));
        let victim = prng.below(cluster.len() as u64) as usize;
        cluster.kill(victim);
        cluster.start_node(victim);
    }
    let mut status = ClusterStatus::default();
    await_that("there are 64 shards, and each store has 8 ± 1 of their replicas", || {
        status = client.cluster_status().unwrap_or_default();
        let replicas = cluster
            .statuses()
            .into_iter()
            .flat_map(|node| node.stores)
            .map(|store| store.shards.iter().filter(|replica| replica.shard != ShardId::META).count());
        let balanced = replicas.filter(|replicas| (7..=9).contains(replicas)).count();
        status.shards == 65 && is_settled(&status) && balanced == NODES * usize::from(STORES)
    });
    status
}

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask long upgrade::growth::"]
fn a_released_single_server_grows_to_twelve_nodes_and_64_shards() {
    let program = older_dkc();
    let mut cluster = Cluster::start_single_of(4, true);
    let endpoint = &cluster.endpoints()[0];
    let older = Tool { program: &program, endpoint };

    let names = |what: &str, count: usize| (0..count).map(|number| format!("{what} {number}")).collect::<Vec<_>>();
    let (lines, resolved) = (names("stored", STORED_KEYS), names("resolved", RESOLVED_KEYS));
    let input = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&input, lines.join("\n") + "\n").expect("written");
    let job = ["count", "--session", "job", input.path().to_str().expect("text")];
    stdout(&older.run(&job));
    let id = count_without_acknowledging(endpoint, &resolved);
    let stored: Counts = lines.into_iter().chain(resolved).map(|key| (key, 1)).collect();

    let (load, stop) = (Load::start(&cluster), AtomicBool::new(false));
    let (status, count) = std::thread::scope(|scope| {
        let (stored, stop) = (&stored, &stop);
        let user = scope.spawn(move || older.use_until("tool", stored, id, stop));
        let stopper = set_on_drop(stop);
        let status = upgrade_and_grow(&mut cluster, &mut Prng::new(variable("DKC_GROW_SEED", 1)));
        drop(stopper);
        (status, user.join().expect("every reply was right"))
    });
    let counted = load.finish(&cluster);

    // The named session remembers that its input was counted.
    stdout(&older.run(&job));
    let expected: Counts = stored.into_iter().chain([("tool".to_owned(), count)]).collect();
    for tool in [older, Tool { program: dkc(), endpoint }] {
        let mut exported = parse(&stdout(&tool.run(&["export", "-o", "csv"])));
        // The load has checked its own keys.
        exported.retain(|key, _| !key.starts_with(KEY_PREFIX));
        assert_eq!(exported, expected, "{}", tool.program.display());
    }
    let replicas: Vec<u32> = status.nodes.iter().map(|node| node.replicas).collect();
    println!(
        "{} splits, {counted} increments; replicas of each node, with the meta shard: {replicas:?}",
        status.splits
    );
}
