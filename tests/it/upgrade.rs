//! A rolling upgrade of a cluster under load. One node is downgraded and upgraded again in between. After `dkc cluster
//! finalize` the older version must refuse to start, if the format level has risen. Then a fourth node joins, and gets
//! its share.
//!
//! The load also counts in namespaces. `cargo xtask upgrade` builds each release and runs
//! this test with it (the variable `DKC_OLDER_PROGRAMS` names the folder with its `dkc-server` and `dkc`).

mod growth;
mod many_stores;
mod metering;
mod mixed;
mod one_shard;
mod secure;

use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::{EventBatch, EventOptions, Namespace, Periods, Scope, Throttle};
use dkc::types::error::ErrorCode;
use dkc::types::ids::FormatLevel;
use dkc::types::update::Bounds;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{TEST_TIMEOUT, await_that, dkc, stdout};
use crate::resizing::grow::is_settled;

const KEY_PREFIX: &str = "key-";

/// Clients that increment one key each, and check the new count every time.
struct Load {
    stop: Arc<AtomicBool>,
    /// Each client returns its last count.
    clients: Vec<(Scope, JoinHandle<i64>)>,
    /// A client whose periods expire during the upgrade.
    expiring: JoinHandle<()>,
}

impl Load {
    fn start(cluster: &Cluster) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let connect = |scope: Scope| {
            let mut client = cluster.client(TEST_TIMEOUT);
            client.select(scope);
            (client, Arc::clone(&stop))
        };
        let [bounded, yearly, short] = create_namespaces(&mut cluster.client(TEST_TIMEOUT));
        let scopes = [bounded, yearly, Scope::default(), Scope::default()];
        let count = |(number, scope): (usize, Scope)| {
            let (client, stop) = connect(scope);
            (scope, std::thread::spawn(move || count_until(client, &format!("{KEY_PREFIX}{number}"), &stop)))
        };
        let clients = scopes.into_iter().enumerate().map(count).collect();
        let (client, stopped) = connect(short);
        let expiring = std::thread::spawn(move || count_in_short_periods(client, &stopped));
        Load { stop, clients, expiring }
    }

    /// Stops the clients, and checks that the cluster has their last counts. Returns the sum of the counts.
    fn finish(self, cluster: &Cluster) -> i64 {
        self.stop.store(true, Ordering::SeqCst);
        self.expiring.join().expect("every reply was right");
        let mut reader = cluster.client(TEST_TIMEOUT);
        let check = |(number, (scope, client)): (usize, (Scope, JoinHandle<i64>))| {
            let count = client.join().expect("every reply was right");
            reader.select(scope);
            assert_eq!(reader.get(&[format!("{KEY_PREFIX}{number}")]), Ok(vec![Some(count)]));
            count
        };
        self.clients.into_iter().enumerate().map(check).sum()
    }
}

/// Creates a namespace with bounds, one with long periods, and one with short periods. Returns their scopes.
fn create_namespaces(client: &mut Client) -> [Scope; 3] {
    let mut create = |name: &str, periods, bounds| {
        client.create_namespace(Namespace { name: name.into(), periods, bounds, ..Namespace::default() })
    };
    let bounded = create("bounded", None, Bounds { minimum: 0, maximum: 1 << 40 }).expect("created");
    let yearly = create("yearly", Some(Periods { seconds: 366 * 86_400, kept: 1 }), Bounds::NONE).expect("created");
    let short = create("short", Some(Periods { seconds: 2, kept: 1 }), Bounds::NONE).expect("created");
    // The client stays in this period, even if it ends during the test.
    client.select(yearly.scope());
    let period = client.top_k(1).expect("read").period.expect("the reply names its period");
    [bounded.scope(), yearly.at(period.0), short.scope()]
}

fn count_until(mut client: Client, key: &str, stop: &AtomicBool) -> i64 {
    let mut count = 0;
    while !stop.load(Ordering::SeqCst) {
        count += 1;
        assert_eq!(client.increment(key, 1), Ok(count), "each once, and in order");
    }
    count
}

/// Nodes of both versions delete the expired periods.
fn count_in_short_periods(mut client: Client, stop: &AtomicBool) {
    let mut highest = 0;
    while !stop.load(Ordering::SeqCst) {
        match client.increment("expiring", 1) {
            Ok(count) => {
                assert!((1..=highest + 1).contains(&count), "{count} follows {highest}");
                highest = highest.max(count);
            }
            // The period expired while the request waited for a leader.
            Err(error) => assert_eq!(error.code(), Some(ErrorCode::NoPeriod), "{error}"),
        }
    }
}

fn finalize(cluster: &Cluster, timeout: &str) -> Output {
    let endpoints = cluster.endpoints().join(",");
    Command::new(dkc())
        .args(["--endpoints", &endpoints, "--timeout", timeout, "cluster", "finalize"])
        .output()
        .expect("dkc runs")
}

/// Runs `dkc` as an admin, with one node as its endpoint.
fn operate(cluster: &Cluster, node: usize, command: &str) -> Output {
    operate_with(dkc(), cluster, node, command)
}

/// The same with any `dkc` program.
fn operate_with(program: &Path, cluster: &Cluster, node: usize, command: &str) -> Output {
    let mut dkc = Command::new(program);
    dkc.env("DKC_OPERATOR_KEY", cluster.operator_key().to_string()).env("DKC_ENDPOINTS", &cluster.endpoints()[node]);
    dkc.args(command.split(' ')).output().expect("dkc runs")
}

/// A quota stops the new keys of its namespace. The load is in other namespaces.
fn assert_quotas_work(cluster: &Cluster) {
    for command in ["namespace create full", "-n full incr known", "cluster set --memory-quota full=1B"] {
        stdout(&operate(cluster, 0, command));
    }
    let mut keys = 0..;
    await_that("new keys are refused", || {
        let output = operate(cluster, 0, &format!("-n full --timeout 1 incr {}", keys.next().expect("endless")));
        String::from_utf8_lossy(&output.stderr).contains("memory quota")
    });
    assert_eq!(stdout(&operate(cluster, 0, "-n full incr known")), "2\n");
}

fn daily_bucket() -> Throttle {
    Throttle::new(1, Duration::from_secs(86_400), 5).expect("valid")
}

/// Delivers the same event as each earlier call.
fn assert_event_counts_once(cluster: &Cluster) {
    let mut events = EventBatch::new(EventOptions::default()).expect("valid");
    events.push(b"event", 1, b"id").expect("it fits");
    let mut client = cluster.client(TEST_TIMEOUT);
    client.increment_events(events).expect("counted");
    assert_eq!(client.get(&["event"]), Ok(vec![Some(1)]));
}

/// Each node answers reads by rank and by prefix, whatever its version and the format level.
fn assert_ranks_work(cluster: &Cluster) {
    let mut client = cluster.client(TEST_TIMEOUT);
    let board = client.create_namespace(Namespace { name: "board".into(), ..Namespace::default() }).expect("created");
    client.select(board.scope());
    let members: Vec<_> = (0..300).map(|number| (format!("m{number:03}"), 0)).collect();
    client.increment_many(&members).expect("counted");

    assert_eq!(client.rank("m200").map(|rank| rank.map(|rank| rank.position)), Ok(Some(201)));
    assert_eq!(client.range(200, 1).map(|range| range.rows), Ok(vec![(b"m200".to_vec(), 0)]));
    assert_eq!(client.items("m1").collect::<Result<Vec<_>, _>>().expect("listed").len(), 100);
    for address in cluster.endpoints() {
        let mut redis = RedisClient::connect(&address);
        await_that("a node has a Redis rank", || redis.ask("ZREVRANK board m200") == ":99");
        await_that("a node has a Redis range", || redis.ask("ZREVRANGE board 0 0").contains("m299"));
    }
}

/// The format level of a new cluster.
fn format_level(cluster: &Cluster) -> FormatLevel {
    // An increment opens a session, so the meta shard has applied its level by then.
    cluster.client(TEST_TIMEOUT).increment("first", 0).expect("the cluster serves");
    let stores = (0..cluster.len()).flat_map(|node| cluster.connect(node).status().expect("it replies").stores);
    stores.flat_map(|store| store.shards).map(|shard| shard.level).max().expect("it has shards")
}

/// Adds a fourth node, and waits until each node has about a quarter of the 39 replicas and of the 13 leaders.
/// Balancing evens out stores, so a node with two of them may get as few as eight replicas.
fn grow(cluster: &mut Cluster) {
    cluster.join(0, None);
    let (mut client, mut shares) = (cluster.client(TEST_TIMEOUT), Vec::new());
    await_that("four nodes are balanced", || {
        let Ok(status) = client.cluster_status() else { return false };
        shares = status.nodes.iter().map(|node| (node.replicas, node.leaders)).collect();
        is_settled(&status) && shares.len() == 4 && shares.iter().all(|share| matches!(share, (8..=11, 2..=5)))
    });
    println!("a fourth node has joined; replicas and leaders of each node: {shares:?}");
}

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn a_cluster_is_upgraded_under_load_and_no_count_is_wrong() {
    let mut cluster = Cluster::start(Setup { shards: 12, checkpoints: true, older: true, ..Setup::default() });
    assert_eq!(format_level(&cluster), FormatLevel::OLDEST);
    assert_event_counts_once(&cluster);

    let load = Load::start(&cluster);
    cluster.await_progress();
    cluster.change_program(0, false);
    cluster.await_progress();
    assert_event_counts_once(&cluster);
    assert_ranks_work(&cluster);
    let refused = finalize(&cluster, "5");
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && text.contains("older version"), "{text}");
    println!("one of three is upgraded; finalize says: {}", text.trim());
    cluster.change_program(1, false);
    cluster.await_progress();
    cluster.change_program(0, true);
    cluster.await_progress();
    println!("the first node was downgraded");
    cluster.change_program(0, false);
    cluster.await_progress();
    cluster.change_program(2, false);
    cluster.await_progress();
    println!("all are upgraded; finalize says: {}", stdout(&finalize(&cluster, "60")).trim());
    stdout(&finalize(&cluster, "60"));
    cluster.terminate(1);
    cluster.set_program(1, true);
    let text = cluster.refusal(1);
    assert!(text.contains("node.toml has format"), "{text}");
    println!("the older version says: {}", text.trim());
    cluster.change_program(1, false);
    cluster.await_progress();
    grow(&mut cluster);
    assert_eq!(cluster.client(TEST_TIMEOUT).throttle("bucket", daily_bucket()).map(|taken| taken.remaining), Ok(4));
    assert_event_counts_once(&cluster);
    assert_ranks_work(&cluster);
    assert_quotas_work(&cluster);
    let counted = load.finish(&cluster);
    cluster.await_agreement();
    println!("{counted} increments, all counted once");
}
