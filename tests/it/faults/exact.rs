//! A client that retries, while the server is killed again and again: the sums are exact.
//!
//! Short by default; the variable `DKC_KILLS` makes it longer, as for `kill.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dkc::client::batch::Batch;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Op};
use dkc::types::prng::Prng;

use crate::harness::server::{ReservedAddress, Server, TEST_TIMEOUT};

const HOT_KEYS: u64 = 8;
const BATCH: u64 = 32;
const WINDOW: u64 = 16;

/// A batch adds 1 to keys that all batches share, and its own number to keys that no other batch has.
fn batch(number: u64) -> Batch {
    let mut batch = Batch::new();
    for position in 0..BATCH / 2 {
        batch.push(format!("hot-{}", position % HOT_KEYS).as_bytes(), 1).expect("there is room");
        batch.push(format!("own-{number}-{position}").as_bytes(), number as i64).expect("there is room");
    }
    batch
}

/// Sends batches until told to stop. After each window of batches it sends one increment whose new count shows that
/// none was lost or counted twice. Returns the number of windows.
fn work(mut client: Client, stop: &AtomicBool, acknowledged: &AtomicU64) -> (Client, u64) {
    let mut windows = 0;
    while !stop.load(Ordering::SeqCst) {
        for number in windows * WINDOW..(windows + 1) * WINDOW {
            let op = Op::Increment { batch: batch(number), want_values: false, delivery: Delivery::ExactlyOnce };
            client.submit(op).expect("there is room");
        }
        while let Some((_, result)) = client.next_done() {
            match result.expect("the server comes back in time") {
                Answer::Incremented(reply) => assert!(reply.outcomes.is_empty(), "{reply:?}"),
                other => panic!("an increment was answered with {other:?}"),
            }
            acknowledged.fetch_add(1, Ordering::SeqCst);
        }
        windows += 1;
        assert_eq!(client.increment("windows", 1), Ok(windows as i64), "the original answer, whatever was repeated");
    }
    (client, windows)
}

#[test]
fn sums_are_exact_through_one_kill_after_another() {
    let kills: u64 = std::env::var("DKC_KILLS").map_or(5, |kills| kills.parse().expect("DKC_KILLS is a number"));
    let folder = tempfile::tempdir().unwrap();
    let mut prng = Prng::new(kills);
    let claim = ReservedAddress::new();
    let address = claim.address.to_string();
    let mut server = Server::start_again(folder.path(), &address, &["--shards", "3"]);
    let client = Client::connect(std::slice::from_ref(&address), TEST_TIMEOUT).expect("the server answers");
    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let worker = std::thread::spawn({
        let (stop, acknowledged) = (Arc::clone(&stop), Arc::clone(&acknowledged));
        move || work(client, &stop, &acknowledged)
    });
    for _ in 0..kills {
        let until = acknowledged.load(Ordering::SeqCst) + 1 + prng.below(300);
        while acknowledged.load(Ordering::SeqCst) < until && !worker.is_finished() {
            std::thread::yield_now();
        }
        server.kill();
        server = Server::start_again(folder.path(), &address, &[]);
    }
    stop.store(true, Ordering::SeqCst);
    let (mut client, windows) = worker.join().expect("every batch is counted");
    let keys: Vec<String> = (0..HOT_KEYS).map(|key| format!("hot-{key}")).collect();
    let expected = windows * WINDOW * BATCH / 2 / HOT_KEYS;
    assert_eq!(client.get(&keys).unwrap(), vec![Some(expected as i64); keys.len()], "{windows} windows");
    for number in 0..windows * WINDOW {
        let keys: Vec<String> = (0..BATCH / 2).map(|position| format!("own-{number}-{position}")).collect();
        assert_eq!(client.get(&keys).unwrap(), vec![Some(number as i64); keys.len()], "batch {number}");
    }
    println!("{kills} kills: {} batches, each counted once", windows * WINDOW);
}
