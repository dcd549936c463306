//! Redis connections that move between the stores of a real server, a stop in the middle of a pipeline, and the memory
//! of a server whose clients come and go. `src/runtime/net/tests/seeded` tries many more cases without a process.
//!
//! `DKC_SECONDS` sets the length of the long test.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use dkc::types::prng::Prng;
use rustix::net::sockopt::set_socket_linger;

use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, variable};
use crate::harness::tls::{Keys, TlsStream};

const STORES: usize = 4;

fn start(folder: &tempfile::TempDir, flags: &[&str]) -> Server {
    Server::start(folder.path(), &[&["--stores", &STORES.to_string()], flags].concat())
}

/// Increments of keys with 14 to 125 bytes.
fn increments(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|number| array(["INCR", &format!("{number:0width$}", width = 14 + number % 112)])).collect()
}

#[test]
fn connections_that_begin_with_a_large_pipeline_are_answered_on_every_store() {
    let folder = tempfile::tempdir().unwrap();
    let server = start(&folder, &[]);
    let commands = increments(6_000);
    for count in 1..=3 * STORES {
        let replies = RedisClient::connect(&server.address).pipeline(&commands);
        assert!(replies.iter().all(|reply| *reply == format!(":{count}")), "connection {count}");
    }
}

#[test]
fn a_first_pipeline_on_a_secure_port_is_served_with_a_login_and_refused_without() {
    let folder = tempfile::tempdir().unwrap();
    let server = start(&folder, &["--tls=always"]);
    let keys = Keys::of(folder.path());
    let mut bystander = keys.log_in(&server.address);
    let connect = || TlsStream::connect(&server.address, &keys.connector);

    for count in 1..=STORES {
        // The server reads no further while it has replies that the stranger has not read.
        let mut stranger = RedisClient::over(connect());
        for commands in increments(2_400).chunks(1_200) {
            assert!(stranger.pipeline(commands).iter().all(|reply| reply.starts_with("-NOAUTH")));
        }

        // The first byte does not show the protocol. The bystander's round trip lets the server receive it alone.
        let commands = [vec![array(["AUTH", &keys.token.to_string()])], increments(300)].concat().concat();
        let mut user = RedisClient::over(connect());
        user.send(&commands[..1]);
        assert_eq!(bystander.ask("INCR bystander"), format!(":{count}"));
        user.send(&commands[1..]);
        assert_eq!(user.reply().as_deref(), Some("+OK"));
        assert!((0..300).all(|_| user.reply() == Some(format!(":{count}"))), "connection {count}");
    }
}

#[test]
fn a_stop_answers_every_increment_that_it_has_counted_although_the_client_reads_late() {
    let folder = tempfile::tempdir().unwrap();
    let server = start(&folder, &[]);
    let stream = TcpStream::connect(&server.address).expect("it listens");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("set");
    let count_at = |server: &Server| server.connect().get(&["a"]).expect("it answers")[0].unwrap_or(0);

    let answered = std::thread::scope(|scope| {
        scope.spawn(|| while (&stream).write_all("INCR a\r\n".repeat(1_000).as_bytes()).is_ok() {});
        await_that("more replies wait than the client's socket holds", || count_at(&server) >= 60_000);
        server.signal();
        // This is the client's behaviour, not a wait for an event.
        std::thread::sleep(Duration::from_millis(500));
        let replies = BufReader::new(&stream).lines().map_while(Result::ok);
        let answered = replies.zip(1..).take_while(|(reply, count)| *reply == format!(":{count}")).count();
        // It ends the writer. It fails if the server has reset the connection, which ends the writer too.
        let _ = stream.shutdown(Shutdown::Both);
        answered as i64
    });

    assert!({ server }.wait().success());
    assert_eq!(count_at(&start(&folder, &[])), answered);
}

#[test]
fn a_stop_answers_both_writes_of_a_pipeline() {
    let folder = tempfile::tempdir().unwrap();
    let server = start(&folder, &[]);
    let mut client = RedisClient::connect(&server.address);

    // Each pair needs a log write of its own, so the second write is still unread at the signal.
    client.send("INCR k\r\nGET k\r\n".repeat(100));
    assert_eq!(client.reply().as_deref(), Some(":1"));
    client.send("INCR k\r\n".repeat(100));
    server.signal();

    // A very slow disk makes the server refuse the last commands.
    let replies: Vec<String> = std::iter::from_fn(|| client.reply()).collect();
    assert_eq!(replies.len(), 299);
    let applied = 1 + replies.iter().filter(|reply| reply.starts_with(':')).count() as i64;
    assert!({ server }.wait().success());
    assert_eq!(start(&folder, &[]).connect().get(&["k"]).expect("it answers"), [Some(applied)]);
}

/// Makes one connection that ends in one of several ways.
fn visit_briefly(server: &Server, keys: &Keys, prng: &mut Prng) {
    let key = format!("key{}", prng.below(100));
    let commands = format!("INCR {key}\r\nGET {key}\r\n").repeat(1 << prng.below(6));
    match prng.below(8) {
        0 => drop(server.connect().get(&[key]).expect("it answers")),
        1 => assert!(keys.log_in(&server.address).ask(&format!("INCR {key}")).starts_with(':')),
        way => {
            let mut stream = TcpStream::connect(&server.address).expect("it listens");
            let last = ["QUIT\r\n", "QUIT\r\n", "*x\r\n", "*2\r\n$4\r\nECHO\r\n$9000\r\nunfinished", "", "*"]
                [way as usize - 2];
            stream.write_all((commands + last).as_bytes()).expect("the server reads");
            if last.ends_with('\n') {
                stream.read_to_end(&mut Vec::new()).expect("replies, and the end");
            }
            // A reset leaves no port in `TIME_WAIT`.
            set_socket_linger(&stream, Some(Duration::ZERO)).expect("set");
        }
    }
}

/// The first half of the time fills the caches. In the second, a leak of 16 bytes per connection would show.
#[test]
#[ignore = "runs for DKC_SECONDS, by default for 20 minutes"]
fn the_memory_of_a_server_with_short_connections_levels_off() {
    const SAMPLES: u32 = 20;
    const NOISE_BYTES: u64 = 2 << 20;
    let folder = tempfile::tempdir().unwrap();
    let server = start(&folder, &["--checkpoint-log", "16MiB"]);
    let keys = Keys::of(folder.path());
    let sockets = server.open_sockets();
    let interval = Duration::from_secs(variable("DKC_SECONDS", 1_200)) / SAMPLES;

    let (mut prng, mut connections, mut samples) = (Prng::new(1), 0, Vec::new());
    for sample in 1..=SAMPLES {
        let end = Instant::now() + interval;
        while Instant::now() < end {
            visit_briefly(&server, &keys, &mut prng);
            connections += 1;
        }
        await_that("the server has closed all connections", || server.open_sockets() <= sockets);
        samples.push((connections, server.resident_bytes()));
        println!(
            "{:>5} s {connections:>9} connections {:>7} KiB",
            (interval * sample).as_secs(),
            server.resident_bytes() >> 10
        );
    }

    let (halfway, last) = (samples[samples.len() / 2], samples[samples.len() - 1]);
    let growth_max = NOISE_BYTES.max(16 * (last.0 - halfway.0));
    assert!(last.1 <= halfway.1 + growth_max, "from {halfway:?} to {last:?}");
}
