//! Random commands, which `redis-server` and this server have to answer alike. `cargo xtask outsiders` runs this.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use dkc::types::prng::Prng;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, variable};

const PIPELINE_COMMANDS_MAX: u64 = 3_000;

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

/// Makes commands whose replies Redis defines. No name is used for both a counter and a set, which Redis refuses.
struct Generator {
    prng: Prng,
    /// Redis has it since 8.8.
    has_increx: bool,
    /// Until the first set exists, `DBSIZE` is comparable: Redis counts sets, too.
    has_sets: bool,
}

impl Generator {
    fn pick<'a>(&mut self, words: &[&'a str]) -> &'a str {
        words[self.prng.below(words.len() as u64) as usize]
    }

    /// Few names are hot. Some need quotes in a line.
    fn name(&mut self, prefix: &str) -> String {
        let range = if self.prng.below(3) == 0 { 3 } else { 40 };
        let suffix = self.pick(&["", "", "", "", " x", "\"", "'", "\\n", "é", "\r\n"]);
        format!("{prefix}{}{suffix}", self.prng.below(range))
    }

    fn number(&mut self) -> String {
        (self.prng.below(21) as i64 - 8).to_string()
    }

    fn words(&mut self) -> Vec<String> {
        let (key, other, member) = (self.name("c"), self.name("c"), self.name("m"));
        let (set, number, second) = (format!("s{}", self.prng.below(6)), self.number(), self.number());
        let words: Vec<&str> = match self.prng.below(if self.has_sets { 200 } else { 100 }) {
            0..20 => vec![self.pick(&["INCR", "incr", "DECR"]), &key],
            20..35 => vec![self.pick(&["INCRBY", "DECRBY"]), &key, &number],
            35..38 => vec!["INCRBY", &key, self.pick(&["9223372036854775807", "1.5", "", "x", "+1"])],
            38..55 => vec!["GET", &key],
            55..62 => vec!["MGET", &key, "", &other, &key],
            62..68 => vec!["EXISTS", &key, &other, &set, &key],
            68..76 => vec![self.pick(&["DEL", "UNLINK"]), &key],
            76..80 => vec!["DEL", &key, "", &other, &key],
            80..86 if self.has_increx => vec!["INCREX", &key, "BYINT", &number, "LBOUND", "-5", "UBOUND", "9"],
            86..88 if self.has_increx => vec!["INCREX", &key, "UBOUND", "9", self.pick(&["SATURATE", "UBOUND"])],
            88..90 if !self.has_sets => vec!["DBSIZE"],
            90..93 => vec![self.pick(&["GET", "INCRBY", "MGET", "ZCARD", "nonsense"])],
            93..96 => vec!["CLIENT", "SETNAME", &member],
            96..98 => vec!["CLIENT", "GETNAME"],
            80..100 => vec![self.pick(&["PING", "ECHO"]), &key],
            100..150 => vec!["ZINCRBY", &set, &number, &member],
            150..160 => vec!["ZSCORE", &set, &member],
            160..168 => vec!["ZMSCORE", &set, "m1", "", &member],
            168..180 => vec!["ZREM", &set, &member, "m0", &member],
            180..186 => vec!["ZCARD", &set],
            186..190 => vec!["ZRANGE", &set, &number, &second, "REV"],
            190..197 => vec!["ZREVRANGE", &set, &number, &second, "WITHSCORES"],
            197 => vec!["DEL", &key, &set, "s0"],
            _ => vec!["DEL", &set],
        };
        words.into_iter().map(str::to_owned).collect()
    }

    /// A command as an array, or as a line with any quotes.
    fn command(&mut self) -> Vec<u8> {
        let words = self.words();
        if self.prng.below(2) == 0 {
            return array(words);
        }
        let mut line = String::new();
        for word in words {
            line += self.pick(&[" ", " ", "  ", "\t"]);
            line += &match self.prng.below(4) {
                0 | 1 if !word.is_empty() && !word.contains([' ', '"', '\'', '\n']) => word,
                2 if !word.contains('\n') => format!("'{}'", word.replace('\'', "\\'")),
                _ => format!("\"{}\"", word.as_bytes().escape_ascii()),
            };
        }
        (line + self.pick(&["\n", "\r\n"])).into_bytes()
    }
}

/// Sends each pipeline to the next address, so that it meets a store that has not seen the last changes of sets. Returns the
/// first reply that says that a shard did not answer.
fn compare(addresses: &[String], total: usize, seed: u64) -> Result<(), String> {
    let redis = Redis::start();
    let has_increx = !redis.connect().ask("INCREX").starts_with("-ERR unknown command");
    let mut generator = Generator { prng: Prng::new(seed), has_increx, has_sets: false };
    let mut sent = 0;
    for address in addresses.iter().cycle() {
        if sent >= total {
            break;
        }
        generator.has_sets = sent > total / 5;
        let depth = 1 + generator.prng.below(PIPELINE_COMMANDS_MAX);
        let commands: Vec<Vec<u8>> = (0..depth).map(|_| generator.command()).collect();
        let (mut theirs, mut ours) = (redis.connect(), RedisClient::connect(address));
        let hello = generator.pick(&["HELLO 2", "HELLO 3"]);
        assert!(!theirs.ask(hello).starts_with('-') && !ours.ask(hello).starts_with('-'));
        for ((command, expected), reply) in
            commands.iter().zip(theirs.pipeline(&commands)).zip(ours.pipeline(&commands))
        {
            if reply.starts_with("-UNKNOWN") || reply.starts_with("-UNAVAILABLE") {
                return Err(reply);
            }
            // Redis goes on to list the arguments.
            let is_unknown = reply.starts_with("-ERR unknown command") && expected.starts_with(&reply);
            assert!(
                reply == expected || is_unknown,
                "seed {seed}: {}: {reply}, not {expected}",
                command.escape_ascii()
            );
        }
        sent += commands.len();
    }
    println!("{sent} commands got the same replies; with INCREX: {has_increx}");
    Ok(())
}

#[test]
#[ignore = "it needs redis-server: cargo xtask outsiders"]
fn deep_pipelines_get_the_replies_of_redis() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &["--stores", "2"]);
    compare(std::slice::from_ref(&server.address), 50_000, variable("DKC_SEED", 1)).expect("a single server answers");
}

/// A leader may change on a busy machine, and leave commands without a result. Only then the test starts again.
#[test]
#[ignore = "it needs redis-server: cargo xtask outsiders"]
fn deep_pipelines_get_the_replies_of_redis_in_a_cluster() {
    for _ in 0..3 {
        let cluster = Cluster::start(Setup::default());
        let terms = || -> Vec<_> {
            let stores = cluster.statuses().into_iter().flat_map(|node| node.stores);
            stores.flat_map(|store| store.shards).map(|shard| shard.term).collect()
        };
        cluster.client(TEST_TIMEOUT).namespaces().expect("the cluster serves");
        let before = terms();
        let Err(error) = compare(&cluster.endpoints(), 10_000, variable("DKC_SEED", 2)) else { return };
        assert_ne!(terms(), before, "without an election: {error}");
        println!("after an election: {error}");
    }
    panic!("leaders change all the time");
}

/// Redis closes the connection after unbalanced quotes, so these lines are sent one at a time.
#[test]
#[ignore = "it needs redis-server: cargo xtask outsiders"]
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
