//! Thousands of connections that pipeline every kind of command. `DKC_CONNECTIONS` sets their number, and `DKC_ROUNDS`
//! the pipelines of each. Run them on an optimized build, with a limit of open files above twice the connections.
//! The servers need the CPUs for themselves: a node that is not scheduled for seconds loses its leaderships.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dkc::types::consistency::ReadConsistency::Linearizable;
use dkc::types::error::ErrorCode;
use dkc::types::ids::Term;
use dkc::types::keys::PackedKeys;
use dkc::types::limits::REPLY_BYTES_MAX;
use dkc::wire::client::{Encoder, Hello, Reply, decode_reply};
use dkc::wire::frame::{Decoder, FrameKind};

use super::full::{ask_largest_mget, in_parallel, largest_mget};
use super::{PATIENCE, add_members, can_show_memory, large_batch};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::SECURE;
use crate::harness::redis_client::{RedisClient, array, repeated};
use crate::harness::server::await_that;
use crate::harness::tls::{Keys, TlsStream};

/// After this time without a reply, redis-py sends its pipeline again.
const LIBRARY_TIMEOUT: Duration = Duration::from_secs(5);
/// The room for the keys and sessions of the crowd in a store. When they need more, new keys are refused.
const CROWD_BYTES: u64 = 6 << 20;
const COMMANDS: &str = "INCR OWN, GET OWN, INCR OWN, MGET OWN a b, ZINCRBY board 1 OWN, ZSCORE board OWN, INCR OWN, \
                        ZREVRANK board OWN, ZREVRANGE board 0 9, SET OWN:# 5 EX 60, TTL OWN:#, EXISTS OWN:#, DEL OWN:#, \
                        MULTI, INCR OWN:t, EXPIRE OWN:t 60, EXEC, CL.THROTTLE OWN:b 9 9 60, ZCARD board, PING";

trait Stream: Read + Write + Send {}
impl<S: Read + Write + Send> Stream for S {}

/// What one client has seen.
#[derive(Default)]
struct Tally {
    /// The increments of its own key that were applied, and those that may have been.
    applied: i64,
    unknown: i64,
    replies: usize,
    refused: usize,
}

fn variable(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn is_native(number: usize) -> bool {
    number % 4 == 3
}

fn own_key(number: usize) -> String {
    format!("own:{number}")
}

fn connect(address: &str, keys: Option<&Keys>) -> Box<dyn Stream> {
    match keys {
        Some(keys) => Box::new(TlsStream::connect(address, &keys.connector)),
        None => Box::new(TcpStream::connect(address).expect("it listens")),
    }
}

fn greeting(keys: Option<&Keys>) -> String {
    keys.map_or("PING".to_owned(), |keys| format!("AUTH {}", keys.token))
}

fn redis_commands(number: usize) -> Vec<Vec<u8>> {
    let mut commands = repeated(&COMMANDS.replace("OWN", &own_key(number)), 200);
    commands.extend(match number % 50 {
        0 => vec![array(["ECHO", &"x".repeat(500_000)]); 4],
        1 => repeated("ZRANGE large 0 -1, INFO, DBSIZE, COMMAND DOCS", 4),
        2 => vec![largest_mget()],
        _ => vec![array(["INCR", &own_key(number)]); 300],
    });
    commands
}

fn pipeline_in_redis(
    client: &mut RedisClient<Box<dyn Stream>>,
    number: usize,
    commands: &[Vec<u8>],
    tally: &mut Tally,
) {
    let increment = array(["INCR", &own_key(number)]);
    client.send(commands.concat());
    tally.replies += commands.len();
    for command in commands {
        let reply = client.reply().expect("a client that reads is not disconnected");
        let is_refused = ["-UNAVAILABLE", "-EXECABORT", "-OOM"].iter().any(|error| reply.starts_with(error));
        let is_unknown = reply.starts_with("-UNKNOWN");
        assert!(!reply.starts_with('-') || is_refused || is_unknown, "{reply}");
        tally.refused += usize::from(is_refused);
        if *command == increment {
            tally.applied += i64::from(reply.starts_with(':'));
            tally.unknown += i64::from(is_unknown);
        }
    }
}

/// The next reply of the native protocol.
fn next_reply(stream: &mut dyn Stream, decoder: &mut Decoder) -> (u64, Reply) {
    loop {
        match decoder.next_frame().expect("intact") {
            Some(frame) if frame.kind == FrameKind::MapChanged as u8 => {}
            Some(frame) => return (frame.request_id, decode_reply(frame.kind, frame.payload).expect("valid")),
            None => {
                let count = stream.read(decoder.space(16 << 10)).expect("it replies");
                assert!(count > 0, "a client that reads is not disconnected");
                decoder.filled(count);
            }
        }
    }
}

fn pipeline_in_frames(stream: &mut dyn Stream, decoder: &mut Decoder, number: usize, tally: &mut Tally) {
    const INCREMENTS: u64 = 20;
    let (mut encoder, mut bytes, mut own, mut many) =
        (Encoder::new(), Vec::new(), PackedKeys::default(), PackedKeys::default());
    own.push(own_key(number).as_bytes());
    (0..if number % 50 == 3 { 900 } else { 20 }).for_each(|key| many.push(format!("{key:.<1000}").as_bytes()));
    (0..INCREMENTS).for_each(|id| encoder.increment(&mut bytes, id, &own, &[1], true, None));
    encoder.increment(&mut bytes, INCREMENTS, &many, &vec![1; many.len()], true, None);
    encoder.get(&mut bytes, INCREMENTS + 1, &many, Linearizable);
    encoder.top_k(&mut bytes, INCREMENTS + 2, 100, Linearizable);
    encoder.top_recent(&mut bytes, INCREMENTS + 3, 10, 60, Linearizable);
    encoder.status(&mut bytes, INCREMENTS + 4);
    stream.write_all(&bytes).expect("the server reads");
    for _ in 0..INCREMENTS + 5 {
        let (id, reply) = next_reply(stream, decoder);
        tally.replies += 1;
        let code = match reply {
            Reply::Increment(reply) => reply.outcome(0),
            Reply::Error { code, .. } => code,
            _ => ErrorCode::Ok,
        };
        let is_refused = matches!(code, ErrorCode::Overloaded | ErrorCode::Unavailable | ErrorCode::MemoryFull);
        assert!(is_refused || matches!(code, ErrorCode::Ok | ErrorCode::Unknown), "{code:?}");
        tally.refused += usize::from(is_refused);
        tally.applied += i64::from(id < INCREMENTS && code == ErrorCode::Ok);
        tally.unknown += i64::from(id < INCREMENTS && code == ErrorCode::Unknown);
    }
}

/// Connects and logs in. The decoder is for the replies of a native client.
fn log_in(address: &str, keys: Option<&Keys>, is_native: bool) -> (Box<dyn Stream>, Option<Decoder>) {
    let mut stream = connect(address, keys);
    if !is_native {
        let reply = RedisClient::over(&mut stream).ask(&greeting(keys));
        assert!(reply.starts_with('+'), "{reply}");
        return (stream, None);
    }
    let (mut decoder, mut login) = (Decoder::new(REPLY_BYTES_MAX), Vec::new());
    Encoder::new().login(&mut login, 0, &Hello::new("crowd"), keys.map(|keys| keys.token));
    stream.write_all(&login).expect("the server reads");
    let welcome = next_reply(&mut *stream, &mut decoder).1;
    assert!(matches!(welcome, Reply::Welcome(_)), "{welcome:?}");
    (stream, Some(decoder))
}

/// Runs one client. A client that stalls returns its connection, so that it stays open.
fn run_client(
    number: usize,
    (mut stream, decoder): (Box<dyn Stream>, Option<Decoder>),
    stalls: bool,
    start: &Barrier,
) -> (Tally, Option<RedisClient<Box<dyn Stream>>>) {
    // This lowers the priority of one thread. Otherwise thousands of them leave the servers hardly any CPU time.
    rustix::process::nice(19).expect("any thread may yield");
    let (mut tally, rounds) = (Tally::default(), variable("DKC_ROUNDS", 3));
    if let Some(mut decoder) = decoder {
        start.wait();
        (0..rounds).for_each(|_| pipeline_in_frames(&mut *stream, &mut decoder, number, &mut tally));
        return (tally, None);
    }

    let (mut client, commands) = (RedisClient::over(stream), redis_commands(number));
    start.wait();
    match (stalls, number % 10 < 5) {
        (false, _) => (0..rounds).for_each(|_| pipeline_in_redis(&mut client, number, &commands, &mut tally)),
        // If all its ranges are refused, it has no unread replies. So it also stops inside a command.
        (true, true) => client.send([repeated("ZRANGE large 0 -1", 10).concat(), b"*1\r\n".to_vec()].concat()),
        (true, false) => client.send(&array(["ECHO", &"x".repeat(1_000_000)])[..900_000]),
    }
    (tally, stalls.then_some(client))
}

/// Sends pipelines until the crowd has ended, and returns the longest wait for a reply. The clients of the crowd cannot
/// measure that, because they wait for a CPU for seconds. They also hold the allocator's locks meanwhile, so this client
/// parses no reply.
fn longest_silence(address: &str, keys: Option<&Keys>, has_ended: &AtomicBool) -> Duration {
    let mut stream = connect(address, keys);
    let commands = [repeated(&greeting(keys), 1), redis_commands(usize::MAX), repeated("ECHO end", 1)];
    let (pipeline, mut replies, mut longest) = (commands.concat().concat(), vec![1; 1 << 20], Duration::ZERO);
    while !has_ended.load(Ordering::Relaxed) {
        stream.write_all(&pipeline).expect("the server reads");
        let mut received = 0;
        while !replies[..received].ends_with(b"$3\r\nend\r\n") {
            let since = Instant::now();
            let count = stream.read(&mut replies[received..]).expect("it replies");
            assert!(count > 0, "a client that reads is not disconnected");
            (received, longest) = (received + count, longest.max(since.elapsed()));
        }
    }
    longest
}

/// The longest wait of a native client for a single increment, until the crowd has ended.
fn longest_native_wait(cluster: &Cluster, has_ended: &AtomicBool) -> Duration {
    let (mut client, mut longest) = (cluster.client(PATIENCE), Duration::ZERO);
    while !has_ended.load(Ordering::Relaxed) {
        let since = Instant::now();
        client.increment("witness", 1).expect("it is served");
        longest = longest.max(since.elapsed());
        // This sets the rate of the load. It waits for no event.
        std::thread::sleep(Duration::from_millis(10));
    }
    longest
}

/// Fills the counters, except for the room that the crowd's own keys need.
fn fill(cluster: &Cluster) {
    let mut client = cluster.client(PATIENCE);
    client.increment("witness", 1).expect("there is room");
    let room_bytes = |node| {
        let stores = cluster.connect(node).status().expect("it answers").stores;
        stores.iter().map(|store| store.memory_bytes_max.saturating_sub(store.memory_bytes)).min().expect("a store")
    };
    let mut seeds = 0..;
    while let Some(room) = (0..cluster.len()).map(room_bytes).min().filter(|room| *room > CROWD_BYTES) {
        for seed in seeds.by_ref().take(((room - CROWD_BYTES) >> 21) as usize + 1) {
            client.increment_many(&large_batch(seed)).expect("there is room");
        }
    }
}

fn terms(cluster: &Cluster) -> Vec<Term> {
    let stores = (0..cluster.len()).flat_map(|node| cluster.connect(node).status().expect("it answers").stores);
    stores.flat_map(|store| store.shards).map(|shard| shard.term).collect()
}

/// Waits until each node has only the connection that asks.
fn await_disconnections(cluster: &Cluster) {
    for node in 0..cluster.len() {
        let mut observer = cluster.connect(node);
        await_that("the clients that stall are disconnected", || {
            observer.status().expect("it answers").stores.iter().map(|store| store.connections).sum::<u32>() <= 1
        });
    }
}

fn serve_a_crowd(mebibytes: u64, nodes: usize, has_stalls: bool) {
    if !can_show_memory() {
        return;
    }
    let setup =
        Setup { nodes, copies: nodes, shards: 6, mebibytes: Some(mebibytes), checkpoints: true, ..Setup::default() };
    let cluster = if nodes > 1 { Cluster::with_login(Setup { flags: SECURE, ..setup }) } else { Cluster::start(setup) };
    let (keys, addresses) = ((nodes > 1).then(|| Keys::of(&cluster.data_dir(0))), cluster.endpoints());
    cluster.await_leaders();
    // A transfer of leadership begins a term, too.
    await_that("the leaders settle", || cluster.has_preferred_leaders(setup.stores, setup.shards));
    match &keys {
        Some(keys) => {
            addresses.iter().for_each(|address| add_members(&mut keys.log_in(address), "large", 2_000, 1_000));
        }
        None => add_members(&mut RedisClient::connect(&addresses[0]), "large", 2_000, 1_000),
    }

    fill(&cluster);
    let (connections, terms_before) = (variable("DKC_CONNECTIONS", 4_000), terms(&cluster));
    let stalls = |number: usize| has_stalls && number % 5 == 4;
    // A server allows ten seconds for a login, and one of thousands of threads may wait longer than that for a CPU.
    let log_in =
        |number: usize| log_in(&addresses[number % nodes], keys.as_ref(), is_native(number) && !stalls(number));
    let logged_in: Vec<_> = (0..connections).map(log_in).collect();
    let (start, has_ended) = (Barrier::new(connections), AtomicBool::new(false));
    let (clients, silence, native_wait): (Vec<_>, _, _) = std::thread::scope(|scope| {
        let spawn = |(number, connection)| {
            let start = &start;
            let run = move || run_client(number, connection, stalls(number), start);
            std::thread::Builder::new().stack_size(512 << 10).spawn_scoped(scope, run).expect("a thread")
        };
        let threads: Vec<_> = logged_in.into_iter().enumerate().map(spawn).collect();
        let witness = scope.spawn(|| longest_silence(&addresses[0], keys.as_ref(), &has_ended));
        let native_witness = scope.spawn(|| longest_native_wait(&cluster, &has_ended));
        let ended: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
        has_ended.store(true, Ordering::Relaxed);
        (
            ended.into_iter().map(|client| client.expect("it is served")).collect(),
            witness.join().expect("it is served"),
            native_witness.join().expect("it is served"),
        )
    });

    await_disconnections(&cluster);
    let peak = cluster.servers().iter().map(|server| server.peak_resident_bytes() >> 20).max().expect("a node");
    let sum = |of: fn(&Tally) -> usize| clients.iter().map(|(tally, _)| of(tally)).sum::<usize>();
    let [replies, refused, unknown] = [sum(|one| one.replies), sum(|one| one.refused), sum(|one| one.unknown as usize)];
    println!(
        "{connections} connections to {nodes} nodes, stalls: {has_stalls}: peak {peak} of {mebibytes} MiB; {replies} \
         replies, {refused} refused, {unknown} increments in doubt; longest silence {silence:.1?}, native {native_wait:.1?}"
    );

    let counts = cluster.client(PATIENCE).get(&(0..connections).map(own_key).collect::<Vec<_>>()).expect("it reads");
    for ((Tally { applied, unknown, .. }, _), count) in clients.iter().zip(counts) {
        assert!((*applied..=applied + unknown).contains(&count.unwrap_or(0)), "{count:?} after {applied} replies");
    }
    assert!(peak < mebibytes && refused < replies / 10);
    assert_eq!(terms(&cluster), terms_before, "no election");
    assert!(silence < LIBRARY_TIMEOUT, "a library would send its pipeline again");
    assert!(native_wait < LIBRARY_TIMEOUT, "a native client would time out");
}

#[test]
#[ignore = "4,000 threads"]
fn one_node_of_256_mib() {
    [false, true].into_iter().for_each(|has_stalls| serve_a_crowd(256, 1, has_stalls));
}

#[test]
#[ignore = "4,000 threads"]
fn one_node_of_2_gib() {
    [false, true].into_iter().for_each(|has_stalls| serve_a_crowd(2_048, 1, has_stalls));
}

#[test]
#[ignore = "4,000 threads"]
fn three_nodes_of_256_mib_with_tls() {
    [false, true].into_iter().for_each(|has_stalls| serve_a_crowd(256, 3, has_stalls));
}

#[test]
#[ignore = "4,000 threads"]
fn three_nodes_of_2_gib_with_tls() {
    [false, true].into_iter().for_each(|has_stalls| serve_a_crowd(2_048, 3, has_stalls));
}

#[test]
#[ignore = "1,400 threads"]
fn the_largest_commands_on_one_of_three_nodes_cause_no_election() {
    let setup = Setup { shards: 6, ..Setup::default() };
    let cluster = Cluster::start(setup);
    cluster.await_leaders();
    await_that("the leaders settle", || cluster.has_preferred_leaders(setup.stores, setup.shards));
    let (terms_before, address, mget) = (terms(&cluster), &cluster.endpoints()[0], largest_mget());
    let answered = AtomicUsize::new(0);
    in_parallel(1_400, || _ = answered.fetch_add(ask_largest_mget(address, &mget).into(), Ordering::Relaxed));
    println!("{answered:?} of 1,400 were answered, and the others refused");
    assert!(answered.into_inner() > 0);
    assert_eq!(terms(&cluster), terms_before, "no election");
}
