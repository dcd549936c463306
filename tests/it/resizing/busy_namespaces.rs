//! Three nodes with many busy namespaces pass a full hour, checkpoints and a split. All tables of a store have work at
//! these moments, and none of it may cause an election or an error.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use dkc::client::Namespace;
use dkc::client::blocking::Client;
use dkc::types::ids::{ShardId, Term};
use dkc::types::namespace::Scope;
use dkc::types::prng::Prng;

use crate::admin::metric;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{TEST_TIMEOUT, await_that, faketime, run_dkc, variable};
use crate::resizing::grow::is_settled;

const SHARDS: u32 = 3;
const HOUR_SECONDS: u64 = 3_600;
const MEMBERS: u64 = 20_000;
/// The clock steps through the hour in this many steps. Each leaves a slice of trends in every table.
const CLOCK_STEPS: u64 = 12;
/// Clients that fill the namespaces side by side.
const FILLERS: usize = 8;
const PIPELINE_COMMANDS: usize = 20;
const SPLITS_TIMEOUT: Duration = Duration::from_secs(600);

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970").as_secs()
}

/// Moves the clocks of all nodes forward, and waits until the cluster has that time. The deadline of a new TTL shows it.
fn set_clock(file: &Path, redis: &mut RedisClient<TcpStream>, seconds: u64) {
    // The nodes must never read a file that is half written.
    let next = file.with_extension("next");
    std::fs::write(&next, format!("+{}\n", seconds - unix_seconds())).expect("written");
    std::fs::rename(next, file).expect("renamed");
    await_that("the cluster's clock has moved", || {
        let is_set = redis.ask("SET clock 0 EX 86400") == "+OK";
        is_set && redis.ask("EXPIRETIME clock")[1..].parse().is_ok_and(|at: u64| at >= seconds + 86_400)
    });
}

/// Gives each namespace a batch of random members.
fn fill(clients: &mut [Client], scopes: &[Scope], increments: u64, seed: u64) {
    std::thread::scope(|threads| {
        for (client, scopes) in clients.iter_mut().zip(scopes.chunks(scopes.len().div_ceil(FILLERS))) {
            threads.spawn(move || {
                let mut prng = Prng::new(seed);
                for scope in scopes {
                    let batch: Vec<_> =
                        (0..increments).map(|_| (format!("member:{}", prng.below(MEMBERS)), 1)).collect();
                    client.select(*scope);
                    client.increment_many(&batch).expect("counted");
                }
            });
        }
    });
}

/// Increments a member of each namespace. The Redis port repeats nothing for its client, so it shows every error.
fn increment_all(redis: &mut RedisClient<TcpStream>, names: &[String], rounds: &mut u64) {
    *rounds += 1;
    for names in names.chunks(PIPELINE_COMMANDS) {
        let commands: Vec<_> = names.iter().map(|name| array(["ZINCRBY", name, "1", "round"])).collect();
        for reply in redis.pipeline(&commands) {
            assert_eq!(reply.rsplit(' ').next(), Some(&*rounds.to_string()), "{reply}");
        }
    }
}

fn terms(cluster: &Cluster) -> BTreeMap<ShardId, Term> {
    let stores = cluster.statuses().into_iter().flat_map(|status| status.stores);
    stores.flat_map(|store| store.shards).map(|shard| (shard.shard, shard.term)).collect()
}

fn timeout_elections(cluster: &Cluster) -> f64 {
    let admins = cluster.servers().into_iter().map(|server| server.admin.clone().expect("it has an admin port"));
    admins.map(|admin| metric(&admin, "dkc_timeout_elections_total")).sum()
}

/// Whether every replica of a counting shard has a checkpoint, and there are this many shards.
fn have_checkpoints(cluster: &Cluster, shards: u32) -> bool {
    cluster.statuses().iter().all(|node| {
        let counting = node.stores.iter().flat_map(|store| &store.shards).filter(|shard| shard.shard != ShardId::META);
        counting.filter(|shard| shard.checkpoint_bytes > 0).count() == shards as usize
    })
}

#[test]
#[ignore = "1,000 namespaces on three nodes; needs optimized programs"]
fn busy_namespaces_pass_a_full_hour_checkpoints_and_a_split_without_an_election_at_full_size() {
    let library = match faketime() {
        Ok(library) => library,
        Err(advice) => return dkc_testkit::skip(advice),
    };
    let mut cluster = Cluster::start(Setup { shards: SHARDS, checkpoints: true, ..Setup::default() });
    let clock = cluster.path("clock");
    std::fs::write(&clock, "+0\n").expect("written");
    cluster.variables = vec![
        ("LD_PRELOAD", library),
        ("FAKETIME_TIMESTAMP_FILE", clock.to_str().expect("text").to_owned().leak()),
        ("FAKETIME_NO_CACHE", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    (0..cluster.len()).for_each(|node| cluster.terminate(node));
    (0..cluster.len()).for_each(|node| cluster.start_node(node));

    let mut clients: Vec<Client> = (0..FILLERS).map(|_| cluster.client(TEST_TIMEOUT)).collect();
    let names: Vec<String> = (0..variable("DKC_NAMESPACES", 1_000)).map(|number| format!("set-{number}")).collect();
    let mut create =
        |name: &String| clients[0].create_namespace(Namespace { name: name.clone(), ..Namespace::default() });
    let scopes: Vec<Scope> = names.iter().map(|name| create(name).expect("created").scope()).collect();
    let mut redis = RedisClient::connect(&cluster.endpoints()[0]);
    let start = (unix_seconds() + HOUR_SECONDS).next_multiple_of(HOUR_SECONDS);
    for step in 0..CLOCK_STEPS {
        set_clock(&clock, &mut redis, start + step * HOUR_SECONDS / CLOCK_STEPS);
        fill(&mut clients, &scopes, variable("DKC_SLICE_INCREMENTS", 1_000), step);
    }
    let (terms_before, elections_before) = (terms(&cluster), timeout_elections(&cluster));

    // The first increment after the full hour begins the merge of a table's slices.
    let mut rounds = 0;
    set_clock(&clock, &mut redis, start + HOUR_SECONDS);
    (0..3).for_each(|_| increment_all(&mut redis, &names, &mut rounds));
    assert_eq!(terms(&cluster), terms_before);

    // Both children of a split write checkpoints at once. They elect their first leaders without a timeout.
    let key = cluster.path("operator.key");
    std::fs::write(&key, cluster.operator_key().to_string()).expect("written");
    let (shards, key) = ((2 * SHARDS).to_string(), key.to_str().expect("text"));
    let set =
        run_dkc(cluster.node(0).expect("it runs"), &["cluster", "set", "--min-shards", &shards, "--operator-key", key]);
    assert!(set.status.success(), "{set:?}");
    let since = Instant::now();
    while !(clients[0].cluster_status().is_ok_and(|status| is_settled(&status))
        && have_checkpoints(&cluster, 2 * SHARDS))
    {
        assert!(since.elapsed() < SPLITS_TIMEOUT, "the splits do not end");
        increment_all(&mut redis, &names, &mut rounds);
    }
    increment_all(&mut redis, &names, &mut rounds);
    assert_eq!(timeout_elections(&cluster), elections_before);
    assert_eq!(terms(&cluster)[&ShardId::META], terms_before[&ShardId::META]);
    cluster.await_agreement();
}
