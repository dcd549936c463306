//! After a restore, all events are delivered again, and each has counted once.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dkc::client::blocking::Client;
use dkc::client::{EventBatch, EventOptions, Scope};

use super::backups::{connect, last_two_periods, run, start};
use super::salvage::salvaged;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{Server, await_that, run_dkc, variable};
use crate::harness::set_on_drop;

const BATCH_EVENTS: u64 = 200;
/// The events take turns between the default namespace and two periods.
const TABLES: u64 = 3;
const KEYS: u64 = 10_007;

/// Half of the events are of one key.
fn key_of(event: u64) -> u64 {
    if event.is_multiple_of(2) { 0 } else { event % KEYS }
}

fn delta_of(event: u64) -> i64 {
    1 + (event % 7) as i64
}

struct Consumer {
    client: Client,
    scopes: [Scope; TABLES as usize],
}

impl Consumer {
    fn of(server: &Server) -> Consumer {
        let mut client = connect(server);
        let usage = client.namespace("usage").unwrap();
        let [present, past] = last_two_periods(&mut client, &usage);
        Consumer { client, scopes: [Scope::default(), present, past] }
    }

    /// Returns how many events were new.
    fn deliver(&mut self, batches: Range<u64>) -> u64 {
        let mut new = 0;
        for number in batches {
            let mut batch = EventBatch::new(EventOptions::default()).unwrap();
            for event in number * BATCH_EVENTS..(number + 1) * BATCH_EVENTS {
                batch.push(&key_of(event).to_le_bytes(), delta_of(event), &event.to_le_bytes()).unwrap();
            }
            self.client.select(self.scopes[(number % TABLES) as usize]);
            new += self
                .client
                .increment_events(batch)
                .unwrap()
                .into_iter()
                .map(|one| u64::from(one.unwrap().is_new))
                .sum::<u64>();
        }
        new
    }

    /// Delivers all events again, and checks all counts. Returns how many events were new.
    fn redeliver(mut self, batches: u64) -> u64 {
        let (new, keys) = (self.deliver(0..batches), Vec::from_iter((0..KEYS).map(u64::to_le_bytes)));
        for (table, scope) in (0..).zip(self.scopes) {
            let mut expected = vec![None; keys.len()];
            for event in (0..batches * BATCH_EVENTS).filter(|event| event / BATCH_EVENTS % TABLES == table) {
                *expected[key_of(event) as usize].get_or_insert(0) += delta_of(event);
            }
            self.client.select(scope);
            let counts = self.client.get(&keys).unwrap();
            assert_eq!(counts.iter().zip(&expected).filter(|(count, expected)| count != expected).count(), 0);
        }
        new
    }
}

/// Returns the number of batches that were delivered before, during and after the backup.
fn back_up_under_load(server: &Server, file: &Path, batches_before: u64) -> u64 {
    let (mut consumer, batches, is_stopped) =
        (Consumer::of(server), AtomicU64::new(batches_before), AtomicBool::new(false));
    consumer.deliver(0..batches_before);
    std::thread::scope(|scope| {
        let _stop = set_on_drop(&is_stopped);
        scope.spawn(|| {
            while !is_stopped.load(Ordering::SeqCst) {
                let number = batches.fetch_add(1, Ordering::SeqCst);
                consumer.deliver(number..number + 1);
            }
        });
        run(server, &format!("backup {}", file.display()));
        let at_end = batches.load(Ordering::SeqCst);
        await_that("the load goes on", || batches.load(Ordering::SeqCst) > at_end);
    });
    batches.into_inner()
}

#[test]
fn events_count_once_after_a_backup_under_load_a_second_backup_and_a_salvage() {
    let folder = tempfile::tempdir().unwrap();
    let [loaded, second, saved] = ["loaded", "second", "saved"].map(|name| folder.path().join(name));
    let (first, mut cluster) = (start(folder.path(), "first"), Cluster::start(Setup::default()));
    run(&first, "namespace create usage --every 366d --keep 2");
    let before = variable("DKC_EVENTS", 30_000) / BATCH_EVENTS;
    let batches = back_up_under_load(&first, &loaded, before);
    drop(first);

    let three = cluster.node(0).unwrap();
    run(three, &format!("restore {}", loaded.display()));
    run(three, &format!("backup {}", second.display()));
    let missing = Consumer::of(three).redeliver(batches);
    assert!((1..=(batches - before) * BATCH_EVENTS).contains(&missing), "{missing} events were not in the backup");

    run(three, "incr deleted --id 1");
    run(three, "delete deleted");
    cluster.await_agreement();
    (0..3).for_each(|node| cluster.kill(node));
    let report = salvaged(&cluster.data_dir(2), &saved);
    assert!(report.contains(&format!("salvaged {} event ids", batches * BATCH_EVENTS + 1)), "{report}");
    for (name, file, new) in [("from second", second, missing), ("from saved", saved, 0)] {
        let server = start(folder.path(), name);
        run(&server, &format!("restore {}", file.display()));
        assert_eq!(Consumer::of(&server).redeliver(batches), new, "{name}");

        // Only the salvaged file knows the event of the deleted key.
        run(&server, "incr deleted --id 1");
        assert_eq!(connect(&server).get(&["deleted"]).unwrap(), [(new > 0).then_some(1)], "{name}");
    }
}

#[test]
fn copies_of_the_ids_of_deleted_keys_do_not_fill_the_memory_of_a_server() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(&folder.path().join("data"), &["--shards", "12", "--memory-max", "32MiB"]);
    run(&server, "namespace create shop");
    run(&server, "-n shop incr kept");
    let mut client = connect(&server);
    let shop = client.namespace("shop").unwrap();
    client.select(shop.scope());
    for first in (0..100_000).step_by(5_000) {
        let mut events = EventBatch::new(EventOptions::default()).unwrap();
        (first..first + 5_000).for_each(|key| events.push(format!("gone{key}").as_bytes(), 1, b"e").unwrap());
        client.increment_events(events).unwrap();
    }
    let file = folder.path().join("file").display().to_string();
    for line in ["-n shop delete --prefix gone", &format!("backup {file}"), "namespace drop shop"] {
        run(&server, line);
    }

    let refused = run_dkc(&server, &["restore", &file, "-n", "shop"]);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(4) && said.contains("that are left of its memory"), "{said}");
    assert_eq!(run(&server, "namespace list") + &run(&server, "restore --list"), "");
    run(&server, &format!("restore {file} -n shop --partial"));
    assert_eq!(["-n shop get kept", "incr new"].map(|line| run(&server, line).trim().to_owned()), ["1"; 2]);
}
