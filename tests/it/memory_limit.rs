//! Resident memory against the limit of a container. The limit is shown to the server as LXC does it, and not enforced,
//! so an excess is measured instead of ending the process.
//!
//! `cargo test --workspace --test it memory_limit:: -- --ignored --nocapture --test-threads 1` prints the peak after each
//! load.

mod crowd;
mod full;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dkc::client::blocking::Client;
use dkc::client::{Namespace, Periods, Scope};
use dkc::types::ids::UnixSeconds;
use dkc::types::prng::Prng;

use crate::harness::redis_client::{RedisClient, array, repeated};
use crate::harness::server::{Server, command, showing_memory};

const CALLERS: usize = 360;
const UNFINISHED_COMMANDS: usize = 300;
/// Hundreds of large batches queue for an unoptimized server.
const PATIENCE: Duration = Duration::from_secs(300);

/// False if the test has to be skipped.
fn can_show_memory() -> bool {
    let folder = tempfile::tempdir().unwrap();
    let works = showing_memory(1, folder.path(), &Command::new("true")).status().is_ok_and(|status| status.success());
    if !works {
        dkc_testkit::skip("this needs root and unshare");
    }
    works
}

/// Starts a server that sees this much memory. `None` if the test has to be skipped.
fn start(folder: &Path, mebibytes: u64, stores: u16) -> Option<Server> {
    start_with(folder, mebibytes, stores, &[])
}

fn start_with(folder: &Path, mebibytes: u64, stores: u16, flags: &[&str]) -> Option<Server> {
    let mut server = showing_memory(mebibytes, folder, &command(&folder.join("data")));
    server.args(flags);
    can_show_memory().then(|| Server::await_ready(server.arg(format!("--stores={stores}")).arg("--shards=64")))
}

/// Adds members of about this size, which do not compress, to a sorted set.
fn add_members(client: &mut RedisClient<impl Read + Write>, set: &str, count: u64, bytes: usize) {
    for numbers in (0..count).collect::<Vec<_>>().chunks(200) {
        let mut words: Vec<Vec<u8>> = vec!["ZADD".into(), set.into()];
        for &number in numbers {
            let mut prng = Prng::new(number);
            words.extend([number.to_string().into(), (0..bytes / 8).flat_map(|_| prng.bits().to_le_bytes()).collect()]);
        }
        let reply = client.pipeline(&[array(words)]).remove(0);
        assert!(reply.starts_with(':'), "{reply}");
    }
}

fn client(server: &Server, timeout: Duration) -> Client {
    Client::connect(std::slice::from_ref(&server.address), timeout).expect("connected")
}

/// The memory that the counters use, and their limit.
fn counted_bytes(server: &Server) -> (u64, u64) {
    let stores = server.connect().status().expect("it answers").stores;
    (stores.iter().map(|store| store.memory_bytes).sum(), stores.iter().map(|store| store.memory_bytes_max).sum())
}

/// Calls `add` with 0, 1, 2 and so on, until the counters have nearly reached their limit.
fn fill(server: &Server, mut add: impl FnMut(u64)) {
    for round in 0.. {
        if round % 4 == 0 && matches!(counted_bytes(server), (used, limit) if used >= limit / 100 * 97) {
            return;
        }
        add(round);
    }
}

/// Nearly 1 MB of keys that do not compress.
fn large_batch(seed: u64) -> Vec<(Vec<u8>, i64)> {
    let mut prng = Prng::new(seed);
    (0..900).map(|_| ((0..125).flat_map(|_| prng.bits().to_le_bytes()).collect(), 1)).collect()
}

/// Runs a load while another client counts, and checks the server's peak.
fn measure(server: &Server, mebibytes: u64, what: &str, load: impl FnOnce()) {
    let is_done = AtomicBool::new(false);
    let mut other = client(server, PATIENCE);
    let first = other.increment("other", 1).expect("it is served");
    let answers = std::thread::scope(|scope| {
        let counting = scope.spawn(|| {
            let mut answers = 0;
            while !is_done.load(Ordering::Relaxed) {
                answers += 1;
                assert_eq!(other.increment("other", 1), Ok(first + answers));
                std::thread::sleep(Duration::from_millis(20));
            }
            answers
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(load));
        is_done.store(true, Ordering::Relaxed);
        result.map_or_else(|panic| std::panic::resume_unwind(panic), |()| counting.join().expect("it is served"))
    });
    let (counted, peak) = (counted_bytes(server).0 >> 20, server.peak_resident_bytes() >> 20);
    println!("  {what:<20} {counted:>4} MiB counted, peak {peak:>4} of {mebibytes} MiB, {answers} other answers");
    assert!(peak < mebibytes, "{what}");
}

fn small_tables(mebibytes: u64, stores: u16) {
    let folder = tempfile::tempdir().unwrap();
    let Some(server) = start(folder.path(), mebibytes, stores) else { return };
    let mut client = client(&server, Duration::from_secs(5));
    let periods = Some(Periods { seconds: 3_600, kept: 4_000 });
    let hours = client.create_namespace(Namespace { name: "hours".into(), periods, ..Namespace::default() }).unwrap();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let keys: Vec<_> = (0..300).map(|number| (format!("key-{number}"), 1)).collect();
    measure(&server, mebibytes, "small tables", || {
        fill(&server, |hour| {
            assert!(hour < 4_000, "the tables fill the memory");
            client.select(Scope { at: Some(UnixSeconds(now - hour * 3_600)), ..hours.scope() });
            // One store may be full before the others.
            _ = client.increment_many(&keys);
        });
    });
}

fn buffers(mebibytes: u64, stores: u16) {
    let folder = tempfile::tempdir().unwrap();
    let Some(server) = start(folder.path(), mebibytes, stores) else { return };
    let mut filler = client(&server, Duration::from_secs(5));
    measure(&server, mebibytes, "large keys", || fill(&server, |seed| _ = filler.increment_many(&large_batch(seed))));

    // They stay open during the next load.
    let mut unfinished = Vec::new();
    measure(&server, mebibytes, "unfinished commands", || {
        let command = [&b"*2\r\n$4\r\nECHO\r\n$1000000\r\n"[..], &vec![b'x'; 900_000]].concat();
        for _ in 0..UNFINISHED_COMMANDS {
            let mut stream = TcpStream::connect(&server.address).unwrap();
            stream.write_all(&command).unwrap();
            unfinished.push(stream);
        }
    });

    // The keys exist, so a full server takes them.
    let batch = large_batch(0);
    let callers: Vec<Client> = (0..CALLERS).map(|_| client(&server, PATIENCE)).collect();
    measure(&server, mebibytes, "large batches", || {
        std::thread::scope(|scope| {
            for mut caller in callers {
                let batch = &batch;
                scope.spawn(move || caller.increment_many(batch).expect("it is applied in the end"));
            }
        });
    });
    assert_eq!(filler.get(&[&batch[0].0]), Ok(vec![Some(1 + CALLERS as i64)]));
}

#[test]
fn the_default_limit_follows_the_memory_that_a_container_shows() {
    let folder = tempfile::tempdir().unwrap();
    let Some(server) = start(folder.path(), 1_024, 2) else { return };
    assert_eq!(counted_bytes(&server).1 >> 20, 409);
}

/// Opens connections, and sends the same bytes on each. Nothing is read.
fn send_on_many(server: &Server, connections: usize, bytes: &[u8]) -> Vec<RedisClient<TcpStream>> {
    let mut clients: Vec<_> = (0..connections).map(|_| RedisClient::connect(&server.address)).collect();
    clients.iter_mut().for_each(|client| client.send(bytes));
    clients
}

#[test]
fn a_small_server_closes_none_of_400_connections_with_whole_pipelines() {
    let folder = tempfile::tempdir().unwrap();
    let Some(server) = start(folder.path(), 256, 2) else { return };
    let mut applied = 0;
    for mut client in send_on_many(&server, 400, &repeated("INCRBY requests:today 1", 300).concat()) {
        for reply in (0..300).map(|_| client.reply().expect("the connection stays open")) {
            // A busy machine may make it refuse some.
            assert!(reply.starts_with(':') || reply.starts_with("-UNAVAILABLE"), "{reply}");
            applied += i64::from(reply.starts_with(':'));
        }
    }
    assert_eq!(client(&server, PATIENCE).get(&["requests:today"]), Ok(vec![Some(applied)]));
}

#[test]
fn the_longest_range_gets_through_a_small_idle_server() {
    let folder = tempfile::tempdir().unwrap();
    let Some(server) = start(folder.path(), 256, 2) else { return };
    let mut client = RedisClient::connect(&server.address);
    add_members(&mut client, "s", 10_001, 8);
    let reply = client.ask("ZRANGE s 0 9999");
    assert!(reply.starts_with("*10000 "), "{reply:.200}");
}

#[test]
#[ignore = "it sends some 100 MB"]
fn pipelines_of_ranks_and_unread_ranges_stay_within_256_mib() {
    let folder = tempfile::tempdir().unwrap();
    let Some(server) = start(folder.path(), 256, 1) else { return };
    let mut reader = RedisClient::connect(&server.address);
    add_members(&mut reader, "s", 9_000, 1_000);
    measure(&server, 256, "unread ranges", || {
        let mut clients = send_on_many(&server, 200, &repeated("ZREVRANGE s 0 8999", 3).concat());
        // Each range is answered or refused within 2.6 seconds.
        std::thread::sleep(Duration::from_secs(8));
        clients.clear();
    });
    measure(&server, 256, "pipelines of ranks", || {
        let mut clients = send_on_many(&server, 1_400, &repeated("ZREVRANK s member:#", 1_500).concat());
        clients.iter_mut().for_each(|client| assert!(client.reply().is_some()));
    });
}

#[test]
#[ignore = "a million commands"]
fn a_pipeline_of_a_million_commands_is_written_before_its_replies_are_read() {
    let folder = tempfile::tempdir().unwrap();
    let Some(server) = start(folder.path(), 256, 2) else { return };
    measure(&server, 256, "one long pipeline", || {
        let replies = RedisClient::connect(&server.address).pipeline(&repeated("INCRBY a 1000000000000", 1_000_000));
        assert!((1..).zip(replies).all(|(number, reply)| reply == format!(":{number}000000000000")));
    });
}

fn stays_within(mebibytes: u64, stores: u16) {
    println!("{mebibytes} MiB, --stores={stores}");
    small_tables(mebibytes, stores);
    buffers(mebibytes, stores);
}

#[test]
#[ignore = "it fills two servers, and sends some 700 MB"]
fn one_store_stays_within_256_mib() {
    stays_within(256, 1);
}

/// Four stores need 240 MiB beside the counters, and those get at least a quarter. With less, the server warns.
#[test]
#[ignore = "it fills two servers, and sends some 700 MB"]
fn four_stores_stay_within_328_mib() {
    stays_within(328, 4);
}

#[test]
#[ignore = "it fills two servers, and sends some 700 MB"]
fn one_store_stays_within_512_mib() {
    stays_within(512, 1);
}

#[test]
#[ignore = "it fills two servers, and sends some 700 MB"]
fn four_stores_stay_within_512_mib() {
    stays_within(512, 4);
}
