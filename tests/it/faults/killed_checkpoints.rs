//! `kill -9` while a checkpoint is being written, again and again: the sums are exact, and the incomplete checkpoint
//! does no harm.
//!
//! Checkpoints are written as slowly and begun as often as the configuration allows, so that one is nearly always being
//! written. The server is killed when a random part of a checkpoint has been written. Afterwards the files show whether
//! that succeeded: there is a checkpoint that the log does not name.
//!
//! Short by default; `cargo xtask long killed_checkpoints::` kills more often (variable `DKC_KILLS`).

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use dkc::client::batch::Batch;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Op};
use dkc::runtime::disk::checkpoint_dir::CheckpointDirectory;
use dkc::runtime::disk::segment_dir::LogDirectory;
use dkc::store::checkpoint::CheckpointDir;
use dkc::types::ids::{ShardId, StoreId};
use dkc::types::prng::{Prng, mix};
use dkc::wal::LogSummary;
use dkc::wal::inspection::read_headers;

use crate::harness::server::{ReservedAddress, Server, TEST_TIMEOUT, command};

/// One store, because each kill is timed by the progress of one store's checkpoint.
const SETTINGS: [&str; 6] = ["--stores", "1", "--checkpoint-log", "16MiB", "--checkpoint-rate", "1MiB"];
/// The keys are divided into groups. A batch increments one group.
const GROUPS: u64 = 8;
const GROUP_KEYS: u64 = 4_000;
/// Batches that are under way at the same time.
const WINDOW: u64 = 4;

/// The keys of each group. They are long and hardly compressible, so that logs and checkpoints grow quickly.
static KEYS: LazyLock<Vec<Vec<String>>> = LazyLock::new(|| {
    let key = |seed: u64| (0..6).map(|part| format!("{:016x}", mix(seed * 8 + part))).collect();
    let group = |group: u64| (group * GROUP_KEYS..(group + 1) * GROUP_KEYS).map(key).collect();
    (0..GROUPS).map(group).collect()
});

/// Batch `number` adds this to every key of its group.
fn delta(number: u64) -> i64 {
    1 + (number % 3) as i64
}

/// The count of each key of a group after this many batches.
fn expected(group: u64, batches: u64) -> i64 {
    (0..batches).filter(|number| number % GROUPS == group).map(delta).sum()
}

fn batch(number: u64) -> Batch {
    let mut batch = Batch::new();
    for key in &KEYS[(number % GROUPS) as usize] {
        batch.push(key.as_bytes(), delta(number)).expect("there is room");
    }
    batch
}

/// Sends batches until told to stop, and checks some counts whenever none is under way. Returns the number of batches.
fn work(mut client: Client, stop: &AtomicBool, acknowledged: &AtomicU64) -> (Client, u64) {
    let mut batches = 0;
    while !stop.load(Ordering::SeqCst) {
        for number in batches..batches + WINDOW {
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
        batches += WINDOW;
        let keys: Vec<&String> = KEYS.iter().map(|keys| &keys[(batches % GROUP_KEYS) as usize]).collect();
        let counts = client.get(&keys).expect("the server comes back in time");
        for (group, count) in (0..).zip(counts) {
            assert_eq!(count.unwrap_or(0), expected(group, batches), "group {group} after {batches} batches");
        }
    }
    (client, batches)
}

/// Whether there is a checkpoint that the log does not name.
fn has_unnamed_checkpoint(data: &Path) -> bool {
    let mut log = LogDirectory::open_read_only(data, StoreId(0)).expect("it can be read").expect("it is there");
    let files = CheckpointDirectory::open_read_only(log.path(), rustix::fs::OFlags::empty())
        .expect("it can be read")
        .expect("it is there")
        .list();
    let owner = read_headers(&mut log).expect("it is listed").owner;
    let (identity, config) = owner.expect("the log has a header");
    let survey =
        LogSummary::read(&mut log, identity, config, true).expect("a killed server leaves a log that can be trusted");
    let named = |file: &dkc::wal::CheckpointFile| {
        survey.end().get(&file.shard).is_some_and(|group| group.kept.iter().any(|one| one.number == file.number))
    };
    files.expect("they are listed").iter().any(|file| !named(file))
}

/// Waits until a random part of a checkpoint has been written. False if the worker has failed.
fn wait_for_checkpoint(server: &Server, prng: &mut Prng, failed: impl Fn() -> bool) -> bool {
    let mut connection = server.connect();
    let percent = prng.below(75);
    let began = Instant::now();
    while !failed() {
        let store = connection.status().expect("the server answers").stores.remove(0);

        // The size of a checkpoint depends on shards and compression, so the earlier checkpoints tell it.
        let sizes =
            store.shards.iter().filter(|shard| shard.shard != ShardId::META).map(|shard| shard.checkpoint_bytes);
        let wanted = sizes.min().expect("there are counting shards") * percent / 100;
        assert!(began.elapsed() < TEST_TIMEOUT, "no checkpoint comes to {wanted} bytes");

        let checkpoints = store.checkpoints;
        if checkpoints.running.is_some() && checkpoints.running_bytes > 0 && checkpoints.running_bytes >= wanted {
            return true;
        }
    }
    false
}

#[test]
fn sums_are_exact_through_kills_while_checkpoints_are_written() {
    let kills: u64 = std::env::var("DKC_KILLS").map_or(2, |kills| kills.parse().expect("DKC_KILLS is a number"));
    let folder = tempfile::tempdir().unwrap();
    let mut prng = Prng::new(kills);
    let claim = ReservedAddress::new();
    let address = claim.address.to_string();
    let mut server = Server::start_again(folder.path(), &address, &SETTINGS);
    let client = Client::connect(std::slice::from_ref(&address), TEST_TIMEOUT).expect("the server answers");
    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let worker = std::thread::spawn({
        let (stop, acknowledged) = (Arc::clone(&stop), Arc::clone(&acknowledged));
        move || work(client, &stop, &acknowledged)
    });
    let mut hits = 0;
    // On a busy machine, a checkpoint may end just before its kill.
    let mut kill = 0;
    while kill < kills + if hits == 0 { 20 } else { 0 } {
        if !wait_for_checkpoint(&server, &mut prng, || worker.is_finished()) {
            break;
        }
        server.kill();
        kill += 1;
        let hit = has_unnamed_checkpoint(folder.path());
        hits += u64::from(hit);
        let look = command(folder.path()).args(SETTINGS).arg("--verify").output().expect("the server's binary runs");
        assert!(look.status.success(), "kill {kill}: {look:?}");
        server = Server::start_again(folder.path(), &address, &SETTINGS);
    }
    stop.store(true, Ordering::SeqCst);
    let (mut client, batches) = worker.join().expect("every batch is counted");
    for (group, keys) in (0..).zip(KEYS.iter()) {
        let count = (batches > group).then_some(expected(group, batches));
        assert_eq!(client.get(keys).unwrap(), vec![count; keys.len()], "group {group} after {batches} batches");
    }
    let acknowledged = acknowledged.load(Ordering::SeqCst);
    assert_eq!(acknowledged, batches);
    println!("{kill} kills, {hits} of them while a checkpoint was under way: {batches} batches, each counted once");
    assert!(hits > 0, "kills are aimed at checkpoints");
}
