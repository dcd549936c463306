//! One large group of a metered namespace keeps every count and every event id through a split, a backup, a salvage and
//! a restore.

use std::fs;
use std::path::Path;

use dkc::client::blocking::Client;
use dkc::client::{BoundedCount, EventBatch, EventOptions, Linked, Metering, Namespace, Periods};

use super::backups::{connect, last_two_periods, run, start};
use super::salvage::salvaged;
use crate::harness::cluster::Cluster;
use crate::harness::server::{Server, await_that, variable};

const BATCH_EVENTS: usize = 2_000;

/// Delivers one event for each key, and checks its count. Returns how many events were new. In a metered namespace, each
/// is linked with the key of the group.
fn deliver(server: &Server, keys: u64) -> u64 {
    let (mut client, mut new) = (connect(server), 0);
    let tokens = client.namespace("tokens").unwrap();
    let [present, _] = last_two_periods(&mut client, &tokens);
    client.select(present);
    for first in (0..keys).step_by(BATCH_EVENTS) {
        let (numbers, mut batch) =
            ((first..keys).take(BATCH_EVENTS), EventBatch::new(EventOptions::default()).unwrap());
        for number in numbers.clone() {
            let call =
                Linked::new(format!("acme/user:{number}"), (tokens.metering == Metering::Usage).then_some("acme"));
            batch.push_call(&call, number as i64, &number.to_le_bytes()).unwrap();
        }
        for (outcome, number) in client.increment_events(batch).unwrap().into_iter().zip(numbers) {
            let outcome = outcome.unwrap();
            assert_eq!(outcome.count, BoundedCount::Applied(number as i64));
            new += u64::from(outcome.is_new);
        }
    }
    new
}

fn split(cluster: &Cluster, client: &mut Client) {
    let key = cluster.path("operator-key");
    fs::write(&key, cluster.operator_key().to_string()).unwrap();
    run(cluster.node(0).unwrap(), &format!("cluster set --min-shards 4 --operator-key {}", key.display()));
    await_that("the shards are split", || client.cluster_status().is_ok_and(|status| status.splits >= 2));
}

/// Runs `dkc`. Returns its CPU seconds and those of the server, if no other test ends a process meanwhile.
fn command(server: &Server, verb: &str, file: &Path) -> f64 {
    let seconds = || {
        let stat = fs::read_to_string("/proc/self/stat").unwrap();
        let of_children = stat.rsplit_once(") ").unwrap().1.split(' ').skip(13).take(2);
        server.cpu_seconds() + of_children.map(|ticks| ticks.parse::<f64>().unwrap() / 100.0).sum::<f64>()
    };
    let before = seconds();
    run(server, &format!("{verb} {}", file.display()));
    seconds() - before
}

/// Returns the CPU seconds of counting, splitting, the backup and the restore.
fn life_cycle(keys: u64, metering: Metering) -> [f64; 4] {
    let mut cluster = Cluster::start_single(2);
    let [file, saved] = ["backup", "saved"].map(|name| cluster.path(name));
    let server = cluster.node(0).unwrap();
    let (mut client, periods) = (connect(server), Some(Periods { seconds: 366 * 86_400, kept: 1 }));
    let bounds = Namespace::wanted_bounds(metering, i64::MIN, Some(i64::MAX));
    let tokens = Namespace { name: "tokens".into(), periods, bounds, metering, ..Namespace::default() };
    client.create_namespace(tokens).unwrap();

    let started = server.cpu_seconds();
    assert_eq!(deliver(server, keys), keys);
    let counted = server.cpu_seconds();
    split(&cluster, &mut client);
    assert_eq!(deliver(server, keys), 0);
    let split = server.cpu_seconds();
    let backup = command(server, "backup", &file);
    cluster.kill(0);
    salvaged(&cluster.data_dir(0), &saved);

    let [restore, _] = [file, saved].map(|file| {
        let folder = tempfile::tempdir().unwrap();
        let target = start(folder.path(), "target");
        let seconds = command(&target, "restore", &file);
        assert_eq!(deliver(&target, keys), 0, "{}", file.display());
        seconds
    });
    [counted - started, split - counted, backup, restore]
}

#[test]
fn a_large_group_keeps_every_id() {
    life_cycle(20_000, Metering::Usage);
}

/// It also prints the CPU time, compared with the same keys in an ordinary namespace. [`super::groups`] checks the work
/// without a clock. The variable `DKC_KEYS` sets the number of keys.
#[test]
#[ignore = "a million keys"]
fn a_group_of_a_million_keys_keeps_every_id() {
    let keys = variable("DKC_KEYS", 1_000_000);
    let [grouped, spread] = [Metering::Usage, Metering::Off].map(|metering| life_cycle(keys, metering));
    for (nth, step) in ["counting", "a split, and duplicates", "a backup", "a restore"].into_iter().enumerate() {
        println!("{step}: {:.2} s of CPU time, and {:.2} s with spread keys", grouped[nth], spread[nth]);
    }
}
