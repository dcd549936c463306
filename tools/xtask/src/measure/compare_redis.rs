//! `cargo xtask compare-redis`: drives this server, Redis and Valkey with redis-benchmark.
//!
//! All count on one thread, and make each increment durable on the same disk before they answer. They take turns, so
//! that all meet the same noise.

use crate::process::{self, cargo, output};
use crate::reserved_address::ReservedAddress;
use crate::server::{Server, empty_folder};
use anyhow::{Context, Result};
use clap::Args;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A load of redis-benchmark with 50 connections.
struct Load {
    /// The keys to choose from, and the command. Single quotes enclose a word with spaces.
    command: &'static str,
    pipeline: u64,
    /// The multiple of `--requests` that a turn sends.
    multiple: u64,
    /// A command that prepares the load and is not measured, and how often it is sent.
    fill: Option<(&'static str, u64)>,
}

const INCREMENT: &str = "-r 100000 INCRBY key:__rand_int__ 1";
const INCREMENT_MEMBER: &str = "-r 1000000 ZINCRBY set 1 member:__rand_int__";
const GET: &str = "-r 100000 GET key:__rand_int__";
const SET: &str = "-r 100000 SET ttl:__rand_int__ 1 EX 60";
/// A rate limiter with a fixed window.
const LIMITER: &str = "-r 100000 EVAL 'local c=redis.call(\"incrby\",KEYS[1],1) if c==1 then \
                       redis.call(\"expire\",KEYS[1],ARGV[1]) end return c' 1 l:__rand_int__ 60";
/// A token bucket that gains 10 tokens a minute, and holds 5. The peers run [`GCRA_SCRIPT`] instead.
const BUCKET: &str = "-r 100000 CL.THROTTLE b:__rand_int__ 4 10 60";
/// The same bucket, with the same arguments and replies. Its key has the time at which it is full, in microseconds.
const GCRA_SCRIPT: &str = r#"
local clock = redis.call("TIME")
local now = clock[1] * 1000000 + clock[2]
local burst, interval = ARGV[1] + 1, ARGV[3] * 1000000 / ARGV[2]
local debt = math.max((redis.call("GET", KEYS[1]) or 0) - now, 0)
local wait = debt + interval - burst * interval
if wait > 0 then return {1, burst, 0, math.ceil(wait / 1000000), math.ceil(debt / 1000000)} end
debt = debt + interval
redis.call("SET", KEYS[1], now + debt, "PX", math.ceil(debt / 1000))
return {0, burst, math.floor(-wait / interval), -1, math.ceil(debt / 1000000)}"#;
/// Puts 100 members ahead. Otherwise chance would decide how many members tie for rank ten, and so the cost of a reply.
const INCREMENT_LEADER: &str = "-r 100 ZINCRBY set 1 member:__rand_int__";
/// The sorted set comes last: a peer that rewrites its log would write it too, and count more slowly.
const LOADS: [Load; 12] = [
    Load { command: INCREMENT, pipeline: 1, multiple: 1, fill: Some((INCREMENT, 400_000)) },
    Load { command: INCREMENT, pipeline: 16, multiple: 6, fill: None },
    Load { command: INCREMENT, pipeline: 128, multiple: 16, fill: None },
    Load { command: GET, pipeline: 1, multiple: 1, fill: Some((INCREMENT, 400_000)) },
    Load { command: GET, pipeline: 64, multiple: 16, fill: None },
    Load { command: LIMITER, pipeline: 1, multiple: 1, fill: Some((LIMITER, 400_000)) },
    Load { command: LIMITER, pipeline: 16, multiple: 6, fill: None },
    Load { command: BUCKET, pipeline: 1, multiple: 1, fill: Some((BUCKET, 400_000)) },
    Load { command: BUCKET, pipeline: 16, multiple: 6, fill: None },
    Load { command: SET, pipeline: 16, multiple: 6, fill: Some((SET, 400_000)) },
    Load { command: INCREMENT_MEMBER, pipeline: 128, multiple: 8, fill: Some((INCREMENT_MEMBER, 2_000_000)) },
    Load { command: "ZREVRANGE set 0 9 WITHSCORES", pipeline: 1, multiple: 1, fill: Some((INCREMENT_LEADER, 100_000)) },
];

/// Compare a release build with redis-server and valkey-server (appendfsync always), using redis-benchmark with 50
/// connections. These binaries are looked up in PATH; Valkey is optional.
#[derive(Args)]
pub(crate) struct Flags {
    /// Number of rounds per workload; every server has one turn in each.
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Requests per turn for workloads without pipelining. Pipelined workloads send 6 to 16 times as many.
    #[arg(long, value_name = "N", default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1_000..100_000_000))]
    requests: u64,
    /// Measure only the workloads that use these commands. EVAL runs a rate limiter script. For CL.THROTTLE, Redis and
    /// Valkey run an equivalent script.
    #[arg(long, value_name = "COMMAND,...", value_delimiter = ',', value_parser = ["INCRBY", "GET", "EVAL", "CL.THROTTLE", "SET", "ZINCRBY"])]
    only: Vec<String>,
    /// Use the `dkc-server` and `dkc-bench` in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Run `dkc-bench compare` instead, to compare a three-node cluster with Redis and Valkey, each with two replicas.
    #[arg(long, conflicts_with_all = ["requests", "only"])]
    replicated: bool,
    /// Measure a freshly started dkc. By default, it is first warmed up until every store's log has wrapped.
    #[arg(long)]
    fresh: bool,
}

/// A running server of a comparison.
pub(crate) struct Contestant {
    /// Its product and version.
    name: String,
    pub(crate) server: Server,
}

/// What redis-benchmark has measured.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Turn {
    rate: f64,
    p99_millis: f64,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    if flags.replicated {
        return super::replicated::run(flags.programs.as_deref(), flags.rounds, flags.fresh);
    }
    if flags.programs.is_none() {
        cargo(&["build", "--release", "--target-dir", "target"])?;
    }
    let programs = flags.programs.as_deref().unwrap_or(Path::new("target/release"));
    let folder = empty_folder("compare-redis")?;
    let mut contestants = vec![start_dkc(programs, &folder)?, start_peer("redis-server", &folder)?];
    if Command::new("valkey-server").arg("--version").output().is_ok() {
        contestants.push(start_peer("valkey-server", &folder)?);
    } else {
        println!("valkey-server is not in PATH, so Valkey does not take part");
    }
    if flags.fresh {
        println!("state of dkc: freshly started, without a warm-up of its log");
    } else {
        let warm_up = ["warm-up", "--endpoints", &contestants[0].server.address.to_string()];
        process::run(&programs.join("dkc-bench").to_string_lossy(), &warm_up, &[("DKC_CREDENTIALS", "")])?;
    }
    let has_command = |load: &Load| flags.only.iter().any(|name| words(load.command).contains(&name.as_str()));
    let mut loads = LOADS.iter().filter(|load| flags.only.is_empty() || has_command(load));
    loads.try_for_each(|load| measure(flags, &contestants, load))?;
    drop(contestants);
    std::fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))
}

/// Measures one load, and prints the results. The first contestant is dkc.
fn measure(flags: &Flags, contestants: &[Contestant], load: &Load) -> Result<()> {
    let Load { command, pipeline, multiple, fill } = *load;
    let run = |which: usize, command: &str, pipeline, requests| {
        let server = &contestants[which].server;
        let command = if command == BUCKET && which > 0 { bucket_script(server)? } else { command.to_owned() };
        turn(server, &command, pipeline, requests)
    };
    if let Some((command, requests)) = fill {
        let requests = requests.min(100 * flags.requests);
        (0..contestants.len()).try_for_each(|which| run(which, command, 128, requests).map(drop))?;
    }
    println!("redis-benchmark -c 50 -P {pipeline} {command}: median (range) of {} rounds", flags.rounds);
    let mut rounds = vec![vec![Turn::default(); contestants.len()]; flags.rounds as usize];
    for (number, round) in rounds.iter_mut().enumerate() {
        for which in (0..contestants.len()).map(|turn| (number + turn) % contestants.len()) {
            round[which] = run(which, command, pipeline, multiple * flags.requests)?;
        }
    }
    for (which, Contestant { name, .. }) in contestants.iter().enumerate() {
        let rate = summary(rounds.iter().map(|round| round[which].rate), 0);
        let p99 = summary(rounds.iter().map(|round| round[which].p99_millis), 2);
        println!("  {name:<20} {rate} requests/s, p99 {p99} ms");
    }
    for (which, Contestant { name, .. }) in contestants.iter().enumerate().skip(1) {
        let rate = summary(rounds.iter().map(|round| round[0].rate / round[which].rate), 2);
        let p99 = summary(rounds.iter().map(|round| round[0].p99_millis / round[which].p99_millis), 2);
        println!("  dkc / {name:<14} rate {rate}, p99 {p99}");
    }
    Ok(())
}

/// Loads [`GCRA_SCRIPT`] into a peer. Returns the command that stands for [`BUCKET`] there: the script's hash, as libraries
/// send it.
fn bucket_script(peer: &Server) -> Result<String> {
    let port = peer.address.port().to_string();
    let hash = output("redis-cli", &["-h", "127.0.0.1", "-p", &port, "SCRIPT", "LOAD", GCRA_SCRIPT])?;
    Ok(BUCKET.replace("CL.THROTTLE", &format!("EVALSHA {} 1", hash.trim())))
}

/// Starts the `dkc-server` of `programs` with its data in `folder`. It has one store, because Redis uses one core.
pub(crate) fn start_dkc(programs: &Path, folder: &Path) -> Result<Contestant> {
    let program = programs.join("dkc-server");
    let name = output(&program.to_string_lossy(), &["--version"])?.trim().replace("-server", "");
    let reserved = ReservedAddress::new()?;
    let (mut command, address) = (Command::new(program), reserved.address);
    command.args(["--listen", &address.to_string(), "--admin-listen", "127.0.0.1:0", "--stores", "1"]);
    let server = Server::start(command.arg("--data-dir").arg(folder.join("dkc")), address, &folder.join("dkc.log"))?;
    Ok(Contestant { name, server })
}

/// Starts `redis-server` or `valkey-server` so that it is as durable as dkc, with its data in `folder`.
pub(crate) fn start_peer(program: &str, folder: &Path) -> Result<Contestant> {
    let version = output(program, &["--version"])?;
    let name = product(&version).with_context(|| format!("{program} printed no version: {version}"))?;
    let reserved = ReservedAddress::new()?;
    let (mut command, address, data) = (Command::new(program), reserved.address, folder.join(program));
    std::fs::create_dir(&data).with_context(|| format!("cannot make {}", data.display()))?;
    command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
    command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
    let server = Server::start(command.arg("--dir").arg(&data), address, &data.with_extension("log"))?;
    Ok(Contestant { name, server })
}

/// The product and its version, from what `--version` prints. Some packages of Valkey install it as `redis-server` too.
fn product(version: &str) -> Option<String> {
    let mut words = version.split(' ');
    Some(format!("{} {}", words.next()?, words.find_map(|word| word.strip_prefix("v="))?))
}

fn turn(server: &Server, command: &str, pipeline: u64, requests: u64) -> Result<Turn> {
    let port = server.address.port();
    let args = format!("-h 127.0.0.1 -p {port} -c 50 -P {pipeline} -n {requests} --csv {command}");
    let csv = output("redis-benchmark", &words(&args))?;
    parse(&csv).with_context(|| format!("redis-benchmark printed no rate and p99: {csv}"))
}

/// Splits a command line at the spaces outside single quotes.
fn words(line: &str) -> Vec<&str> {
    let parts = line.split('\'').zip([false, true].into_iter().cycle());
    let words = parts.flat_map(|(part, is_quoted)| part.split(move |letter| letter == ' ' && !is_quoted));
    words.filter(|word| !word.is_empty()).collect()
}

/// Reads the columns from the right, because the first has the command, with its commas and quotes unescaped.
fn parse(csv: &str) -> Option<Turn> {
    let mut rows = csv.lines().rev().map(|line| line.rsplit(',').map(|cell| cell.trim_matches('"')));
    let columns: Vec<(&str, &str)> = rows.next()?.zip(rows.next()?).collect();
    let value = |wanted: &str| columns.iter().find(|(_, name)| *name == wanted)?.0.parse().ok();
    Some(Turn { rate: value("rps")?, p99_millis: value("p99_latency_ms")? })
}

/// The median and the range of at least one value.
fn summary(values: impl Iterator<Item = f64>, digits: usize) -> String {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    let median = values[last / 2].midpoint(values[last.div_ceil(2)]);
    format!("{median:.digits$} ({:.digits$} to {:.digits$})", values[0], values[last])
}

#[cfg(test)]
mod tests {
    use super::{Turn, parse, product, words};

    #[test]
    fn a_script_is_one_word_and_one_column() {
        assert_eq!(words("EVAL 'return f(1, 2)' 1 k"), ["EVAL", "return f(1, 2)", "1", "k"]);
        let csv = [r#""test","rps","p99_latency_ms""#, r#""EVAL f("a",7,8) 0","20.5","1.5""#].join("\n");
        assert_eq!(parse(&csv), Some(Turn { rate: 20.5, p99_millis: 1.5 }));
    }

    #[test]
    fn a_peer_is_named_by_its_own_version() {
        let version = "Valkey server v=9.1.0 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64\n";
        assert_eq!((product(version).as_deref(), product("usage")), (Some("Valkey 9.1.0"), None));
    }
}
