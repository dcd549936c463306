//! Random commands, which `redis-server` and this server have to answer alike. CI runs this.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use dkc::client::Namespace;
use dkc::types::cluster::ClusterChange;
use dkc::types::prng::Prng;

use super::generator::{Generator, TIMES};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::SECURE;
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, run_dkc, stdout, variable};
use crate::harness::tls::Keys;

const PIPELINE_COMMANDS_MAX: u64 = 3_000;
const GAME_COMMANDS_MAX: u64 = 400;

/// A running `redis-server`.
struct Redis {
    process: Child,
    socket: PathBuf,
    _folder: tempfile::TempDir,
}

impl Redis {
    fn start() -> Redis {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("redis.sock");
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--save", "", "--dir"]).arg(folder.path()).arg("--unixsocket").arg(&socket);
        let redis =
            Redis { process: command.stdout(Stdio::null()).spawn().expect("it is installed"), socket, _folder: folder };
        await_that("redis-server listens", || UnixStream::connect(&redis.socket).is_ok());
        redis
    }

    fn connect(&self) -> RedisClient<UnixStream> {
        RedisClient::connect_to_socket(&self.socket)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Whether two replies are the same, but for the moments at which the servers have applied the commands, and for the
/// wording of errors in Lua.
fn is_alike(ours: &str, theirs: &str) -> bool {
    let time = |word: &str| word.strip_prefix(':')?.parse().ok().filter(|number| TIMES.contains(number));
    let is_same_word = |(ours, theirs): (&str, &str)| match (time(ours), time(theirs)) {
        // Five minutes, in seconds or in milliseconds.
        (Some(ours), Some(theirs)) => ours.abs_diff(theirs) < if ours < 1 << 30 { 300 } else { 300_000 },
        _ => ours == theirs,
    };
    let without_wording = |reply: &str| -> String {
        let mut parts = reply.split("-ERR user_script:");
        let first = parts.next().unwrap_or_default();
        [first].into_iter().chain(parts.filter_map(|error| Some(error.split_once(", on @user_script")?.1))).collect()
    };
    // Redis goes on to list the arguments.
    let is_unknown = ours.starts_with("-ERR unknown command") && theirs.starts_with(ours);
    let (ours, theirs) = (without_wording(ours), without_wording(theirs));
    is_unknown
        || (ours.split(' ').count() == theirs.split(' ').count()
            && ours.split(' ').zip(theirs.split(' ')).all(is_same_word))
}

/// Sends each pipeline to the next address, so that it meets a store that has not seen the last changes of sets. Redis
/// does not get what is refused, so later replies differ if a refusal has changed anything. Returns the first reply that says
/// that a shard did not answer. Goes on until it has sent `total` commands and `may_end`.
fn compare(addresses: &[String], total: usize, seed: u64, may_end: impl Fn() -> bool) -> Result<(), String> {
    compare_commands((addresses, RedisClient::connect), total, (seed, false), may_end)
}

/// The same, with `is_game` for the commands of leaderboards alone.
fn compare_commands<S: Read + Write>(
    (addresses, connect): (&[String], impl Fn(&str) -> RedisClient<S>),
    total: usize,
    (seed, is_game): (u64, bool),
    mut may_end: impl FnMut() -> bool,
) -> Result<(), String> {
    let redis = Redis::start();
    let has_increx = !redis.connect().ask("INCREX").starts_with("-ERR unknown command");
    let mut generator = Generator::new(seed, has_increx);
    generator.is_game = is_game;
    let (mut sent, mut refused) = (0, 0);
    for address in addresses.iter().cycle() {
        if sent >= total && may_end() {
            break;
        }
        generator.has_sets = sent > total / 5;
        let depth = 1 + generator.prng.below(if is_game { GAME_COMMANDS_MAX } else { PIPELINE_COMMANDS_MAX });
        let units: Vec<Vec<Vec<u8>>> = (0..depth).map(|_| generator.commands()).collect();
        let (mut theirs, mut ours) = (redis.connect(), connect(address));
        let hello = generator.pick(&["HELLO 2", "HELLO 3"]);
        assert!(!theirs.ask(hello).starts_with('-') && !ours.ask(hello).starts_with('-'));
        let mut all_replies = ours.pipeline(&units.concat()).into_iter();
        let mut compared = Vec::new();
        for commands in &units {
            let replies: Vec<String> = all_replies.by_ref().take(commands.len()).collect();
            let find = |code: &str| replies.iter().find(|reply| reply.starts_with(code));
            if let Some(reply) = find("-UNKNOWN").or(find("-UNAVAILABLE")) {
                return Err(reply.clone());
            }
            match find("-UNSUPPORTED") {
                Some(_) => refused += 1,
                None => compared.push((commands, replies.join(" "))),
            }
        }
        let accepted: Vec<Vec<u8>> = compared.iter().flat_map(|(commands, _)| commands.to_vec()).collect();
        let mut expected = theirs.pipeline(&accepted).into_iter();
        for (commands, ours) in compared {
            let theirs = expected.by_ref().take(commands.len()).collect::<Vec<_>>().join(" ");
            assert!(
                is_alike(&ours, &theirs),
                "seed {seed}: {}: {ours}, not {theirs}",
                commands.concat().escape_ascii()
            );
        }
        sent += units.len();
    }
    println!("{sent} commands, transactions and scripts; {refused} were refused; with INCREX: {has_increx}");
    assert!(refused < sent / 6, "most are compared");
    Ok(())
}

#[test]
#[ignore = "it needs redis-server: cargo xtask long outsiders::"]
fn deep_pipelines_get_the_replies_of_redis() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &["--stores", "2"]);
    let total = variable("DKC_COMMANDS", 100_000) as usize;
    compare(std::slice::from_ref(&server.address), total, variable("DKC_SEED", 1), || true)
        .expect("a single server answers");
}

#[test]
#[ignore = "it needs redis-server: cargo xtask long outsiders::"]
fn deep_pipelines_get_the_replies_of_redis_across_a_split() {
    let single = Cluster::start_single(1);
    let addresses = single.endpoints();
    let is_split = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let may_end = || is_split.load(Ordering::Relaxed);
        let comparing = scope.spawn(move || compare(&addresses, 10_000, variable("DKC_SEED", 4), may_end));
        let mut client = single.client(TEST_TIMEOUT);
        await_that("there are sorted sets", || client.namespaces().is_ok_and(|sets| !sets.is_empty()));
        single.split_into(4);
        is_split.store(true, Ordering::Relaxed);
        comparing.join().expect("the replies are alike").expect("a single server answers");
    });
}

#[test]
#[ignore = "it needs redis-server: cargo xtask long outsiders::"]
fn pipelines_of_leaderboards_get_the_replies_of_redis() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &["--stores", "2"]);
    let (total, seed) = (variable("DKC_COMMANDS", 20_000) as usize, variable("DKC_SEED", 6));
    compare_commands((std::slice::from_ref(&server.address), RedisClient::connect), total, (seed, true), || true)
        .expect("a single server answers");
}

#[test]
#[ignore = "it needs redis-server: cargo xtask long outsiders::"]
fn pipelines_of_leaderboards_get_the_replies_of_redis_in_a_cluster_with_tls_and_64_shards() {
    let start = || Cluster::with_login(Setup { flags: SECURE, shards: 64, ..Setup::default() });
    let connect = |cluster: &Cluster, address: &str| Keys::of(&cluster.data_dir(0)).log_in(address);
    compare_in_a_cluster(start, connect, 5_000, (variable("DKC_SEED", 7), true));
}

#[test]
#[ignore = "it needs redis-server: cargo xtask long outsiders::"]
fn deep_pipelines_get_the_replies_of_redis_in_a_cluster() {
    let start = || Cluster::start(Setup::default());
    compare_in_a_cluster(start, |_, address| RedisClient::connect(address), 10_000, (variable("DKC_SEED", 2), false));
}

/// Two of the three sets live in one shard. Between pipelines a node is killed, and the shards split while they run.
#[test]
#[ignore = "it needs redis-server: cargo xtask long outsiders::"]
fn one_shard_sets_get_the_replies_of_redis_through_kills_and_splits() {
    const ROUND_PIPELINES: usize = 12;
    let attempt = |nodes: usize| {
        let mut cluster =
            Cluster::start(Setup { nodes, copies: nodes, shards: 2, checkpoints: true, ..Setup::default() });
        let (mut client, addresses) = (cluster.client(TEST_TIMEOUT), cluster.endpoints());
        for name in ["s0", "s1"] {
            client
                .create_namespace(Namespace { name: name.into(), is_one_shard: true, ..Namespace::default() })
                .unwrap();
        }
        let mut pipelines = 0;
        let disturb = || {
            pipelines += 1;
            let (round, shards) = (pipelines / ROUND_PIPELINES, 4 << (pipelines / ROUND_PIPELINES));
            match pipelines % ROUND_PIPELINES {
                2 => _ = client.change_cluster(cluster.operator_key(), ClusterChange::SetMinShards(shards)).unwrap(),
                9 => {
                    cluster.split_into(shards);
                    cluster.kill(round % nodes);
                    cluster.start_node(round % nodes);
                    cluster.await_leaders();
                    for address in &addresses {
                        await_that("the node serves", || RedisClient::connect(address).ask("DBSIZE").starts_with(':'));
                    }
                }
                _ => {}
            }
            round == 3
        };
        compare_commands((&addresses, RedisClient::connect), 0, (variable("DKC_SEED", 8), true), disturb)
    };
    attempt(1).expect("a single server answers");
    // An election on a busy machine may leave a command without a result.
    assert!((0..3).any(|_| attempt(3).inspect_err(|error| println!("{error}")).is_ok()), "leaders change all the time");
}

/// A leader may change on a busy machine, and leave commands without a result. Only then it starts again.
fn compare_in_a_cluster<S: Read + Write>(
    start: fn() -> Cluster,
    connect: fn(&Cluster, &str) -> RedisClient<S>,
    total: usize,
    commands: (u64, bool),
) {
    for _ in 0..3 {
        let cluster = start();
        let terms = || -> Vec<_> {
            let stores = cluster.statuses().into_iter().flat_map(|node| node.stores);
            stores.flat_map(|store| store.shards).map(|shard| shard.term).collect()
        };
        cluster.client(TEST_TIMEOUT).namespaces().expect("the cluster serves");
        let before = terms();
        let servers = (&cluster.endpoints()[..], |address: &str| connect(&cluster, address));
        let Err(error) = compare_commands(servers, total, commands, || true) else { return };
        assert_ne!(terms(), before, "without an election: {error}");
        println!("after an election: {error}");
    }
    panic!("leaders change all the time");
}

/// The set is far larger than a TopK, and most of its members tie. Writes go on between the reads.
#[test]
#[ignore = "it needs redis-server: cargo xtask long outsiders::"]
fn ranks_and_ranges_of_a_large_set_are_those_of_redis() {
    compare_a_large_set("namespace create s");
    compare_a_large_set("namespace create s --one-shard");
}

fn compare_a_large_set(creation: &str) {
    const MEMBERS: u64 = 30_000;
    let (redis, data) = (Redis::start(), tempfile::tempdir().unwrap());
    let server = Server::start(data.path(), &["--stores", "2"]);
    stdout(&run_dkc(&server, &Vec::from_iter(creation.split(' '))));
    let (mut theirs, mut ours) = (redis.connect(), RedisClient::connect(&server.address));
    let mut compare = |commands: Vec<String>| {
        let lines: Vec<Vec<u8>> = commands.iter().map(|command| format!("{command}\r\n").into_bytes()).collect();
        for ((ours, theirs), command) in ours.pipeline(&lines).iter().zip(&theirs.pipeline(&lines)).zip(&commands) {
            assert_eq!(ours, theirs, "{command}");
        }
    };

    let mut prng = Prng::new(variable("DKC_SEED", 5));
    compare((0..MEMBERS).map(|member| format!("ZINCRBY s {} m{member}", member % 3 / 2)).collect());
    let command = |_| {
        let member = prng.below(MEMBERS + 100);
        let depth = [20, 2 * MEMBERS + 20][prng.below(2) as usize];
        let start = prng.below(depth) as i64 - depth as i64 / 2;
        let length = if prng.chance(1, 100) { 9_999 } else { prng.below(20) as i64 };
        let stop = if start < 0 { (start + length).min(-1) } else { start + length };
        let direction = ["Z", "ZREV"][prng.below(2) as usize];
        match prng.below(10) {
            8 => format!("ZCOUNT s ({} +inf", start % 3),
            9 => format!("ZRANGE s 1 {} BYSCORE REV LIMIT {} 20", start % 2, member % 9_000),
            0 => format!("ZREM s m{member}"),
            1 | 2 => format!("ZINCRBY s {} m{member}", prng.below(5) as i64 - 2),
            3 | 4 => format!("{direction}RANK s m{member}"),
            _ => format!("{direction}RANGE s {start} {stop} WITHSCORES"),
        }
    };
    compare((0..2_000).map(command).collect());
}

/// Redis closes the connection after unbalanced quotes, so these lines are sent one at a time.
#[test]
#[ignore = "it needs redis-server: cargo xtask long outsiders::"]
fn random_lines_are_split_as_redis_splits_them() {
    const BYTES: &[u8] = b"\"\"\"''\\\\\\xx4fFanrtbg  \t\r\x0b\x0c\xc3";
    let (redis, data) = (Redis::start(), tempfile::tempdir().unwrap());
    let server = Server::start(data.path(), &[]);
    let (mut theirs, mut ours) = (redis.connect(), RedisClient::connect(&server.address));
    let mut prng = Prng::new(variable("DKC_SEED", 3));
    for _ in 0..20_000 {
        let quote: &[u8] = [&b""[..], b"\"", b"'"][prng.below(3) as usize];
        let text: Vec<u8> = (0..prng.below(9)).map(|_| BYTES[prng.below(BYTES.len() as u64) as usize]).collect();
        let line = [[b"ECHO ", quote, &text, quote, b"\r\n"].concat()];
        let expected = theirs.pipeline(&line);
        assert_eq!(ours.pipeline(&line), expected, "{}", line[0].escape_ascii());
        if expected[0].starts_with("-ERR Protocol error") {
            theirs = redis.connect();
        }
    }
}
