//! Large requests and unread replies on a server whose counters are full, so that no unused share hides an excess.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use dkc_testkit::size;
use socket2::{Domain, Socket, Type};

use super::{PATIENCE, add_members, client, fill, large_batch, measure, start_with};
use crate::harness::redis_client::{RedisClient, array, repeated};
use crate::harness::server::{Server, await_that};

/// The observer's connection, and one to each store for the client that fills and for that of `measure`.
const SIDE_CONNECTIONS_MAX: u32 = 5;

/// An `MGET` of 16,000 keys and 900 KB.
pub(super) fn largest_mget() -> Vec<u8> {
    array(["MGET".to_owned()].into_iter().chain((0..16_000).map(|key| format!("{key:049}"))))
}

/// Runs `each` on this many threads.
pub(super) fn in_parallel(threads: usize, each: impl Fn() + Sync) {
    std::thread::scope(|scope| {
        for _ in 0..threads {
            let yielding = || {
                // Lower the priority, so that these threads do not starve the server of CPU time.
                rustix::process::nice(19).expect("any thread may yield");
                each();
            };
            std::thread::Builder::new().stack_size(512 << 10).spawn_scoped(scope, yielding).expect("a thread");
        }
    });
}

/// Sends the largest `MGET`, and checks that it is answered or refused.
pub(super) fn ask_largest_mget(address: &str, command: &[u8]) -> bool {
    let mut client = RedisClient::connect(address);
    client.send(command);
    let reply = client.reply().expect("a client that reads is not disconnected");
    assert!(reply.starts_with("*16000 ") || reply.starts_with("-UNAVAILABLE"), "{reply:.200}");
    reply.starts_with('*')
}

/// Sends a pipeline on many connections, reads nothing, and waits until the server has disconnected some of them.
fn stop_reading(server: &Server, connections: usize, pipeline: &[Vec<u8>]) {
    let mut observer = server.connect();
    let mut open = || observer.status().expect("it answers").stores.iter().map(|store| store.connections).sum::<u32>();
    // A connection of the previous load that ends late would pass for one of these.
    await_that("earlier connections end", || open() <= SIDE_CONNECTIONS_MAX);
    let connect = |_| {
        // With the defaults of loopback, the kernel would take megabytes of replies off the server.
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a descriptor");
        socket.set_tcp_mss(1_400).and_then(|()| socket.set_recv_buffer_size(16 << 10)).expect("set");
        socket.connect(&server.address.parse::<SocketAddr>().expect("an address").into()).expect("it listens");
        let mut stream = TcpStream::from(socket);
        // With its first command it may move to another store, and meanwhile none counts it.
        assert_eq!(RedisClient::over(&mut stream).ask("PING"), "+PONG");
        stream
    };
    let mut clients: Vec<_> = (0..connections).map(connect).collect();
    let before = open();
    clients.iter_mut().for_each(|client| client.write_all(&pipeline.concat()).expect("the kernel takes it"));
    await_that("a client that reads nothing is disconnected", || open() < before);
    drop(clients);
    await_that("the connections end", || open() <= SIDE_CONNECTIONS_MAX);
}

fn stays_within(mebibytes: u64, connections: usize) {
    let folder = tempfile::tempdir().unwrap();
    // Unread replies that leave the account some room stay until this timeout.
    let Some(server) = start_with(folder.path(), mebibytes, 2, &["--reply-timeout=7s"]) else { return };
    add_members(&mut RedisClient::connect(&server.address), "s", 1_000, 1_000);
    let mut filler = client(&server, Duration::from_secs(5));
    measure(&server, mebibytes, "full counters", || {
        fill(&server, |seed| _ = filler.increment_many(&large_batch(seed)));
    });

    let mget = largest_mget();
    measure(&server, mebibytes, "unfinished, batches", || {
        let unfinished = |_| {
            let mut stream = TcpStream::connect(&server.address).unwrap();
            stream.write_all(&mget[..mget.len() - 100]).unwrap();
            stream
        };
        let _open: Vec<_> = (0..connections / 5).map(unfinished).collect();
        // The keys exist, so a full server takes them.
        let batch = large_batch(0);
        in_parallel(connections / 4, || _ = client(&server, PATIENCE).increment_many(&batch).expect("it is applied"));
    });
    measure(&server, mebibytes, "unread ranges", || {
        stop_reading(&server, connections * 4 / 15, &repeated("ZREVRANGE s 0 999", 10));
    });
    measure(&server, mebibytes, "largest MGET", || {
        in_parallel(connections, || _ = ask_largest_mget(&server.address, &mget));
    });
    measure(&server, mebibytes, "unread COMMAND DOCS", || {
        stop_reading(&server, connections, &repeated("COMMAND DOCS", 100));
    });
    assert!(ask_largest_mget(&server.address, &mget), "the server recovers");
}

#[test]
fn a_full_server_stays_within_256_mib() {
    stays_within(256, size(300, 1_500));
}

#[test]
#[ignore = "it fills a server of 1 GiB"]
fn a_full_server_stays_within_1_gib() {
    stays_within(1_024, 2_000);
}
