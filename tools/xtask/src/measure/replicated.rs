//! `cargo xtask compare-redis --replicated`: runs `dkc-bench compare` on three nodes, beside Redis and Valkey with two
//! replicas each. One connection is measured beside a bare write to three files instead.

use super::compare_redis::{Contestant, start_peer};
use crate::process::{self, cargo};
use crate::server::{Server, empty_folder};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The longest wait for the replicas of a peer to synchronize.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// The length of a round. A peer's replicas may acknowledge only once a second, so each of its 15 slices is longer.
/// A stable p99 also needs many samples, because one stall delays the requests of all 50 connections.
const ROUND_SECONDS: u32 = 60;

pub(super) fn run(programs: Option<&Path>, rounds: u32, fresh: bool) -> Result<()> {
    if programs.is_none() {
        cargo(&["build", "--release", "--target-dir", "target"])?;
    }
    let programs = programs.unwrap_or(Path::new("target/release"));
    let folder = empty_folder("replicated")?;
    let data = empty_folder("replicated/data")?;

    let mut local = Command::new(programs.join("dkc-server"));
    local.args(["local", "--listen", "127.0.0.1:0", "--data-dir"]).arg(data.join("dkc"));
    let dkc = Server::start_local(&mut local, &data.join("dkc.log"))?;
    let redis = start_with_replicas("redis-server", &data)?;
    let valkey = start_with_replicas("valkey-server", &data)?;

    // `WAITAOF` blocks its connection, so a second batch in flight would only help dkc.
    let compare = format!(
        "compare --values --wait-replicas --replicas 3 --batch-connections 8 --batch-depth 1 --rounds {rounds} \
         --seconds {} --endpoints {} --redis {} --valkey {}",
        rounds.saturating_mul(ROUND_SECONDS),
        dkc.address,
        redis[0].server.address,
        valkey[0].server.address,
    );
    let disk = data.to_string_lossy();
    let results = folder.join("compare.json");
    let results = results.to_string_lossy();
    let mut args: Vec<&str> = compare.split(' ').chain(["--dir", &disk, "--save", &results]).collect();
    args.extend(fresh.then_some("--fresh"));
    process::run(&programs.join("dkc-bench").to_string_lossy(), &args, &[])?;

    drop((dkc, redis, valkey));
    fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))
}

/// Starts a primary and two replicas, and waits until both replicas sync its writes. The primary is the first.
fn start_with_replicas(program: &str, data: &Path) -> Result<Vec<Contestant>> {
    let start = |role: &str| {
        let folder = data.join(role);
        fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
        start_peer(program, &folder)
    };
    let servers = ["primary", "replica-1", "replica-2"].into_iter().map(start).collect::<Result<Vec<_>>>()?;

    let primary = &servers[0].server;
    expect(primary, "CONFIG SET repl-diskless-sync-delay 0", &["+OK"])?;
    for replica in &servers[1..] {
        expect(&replica.server, &format!("REPLICAOF 127.0.0.1 {}", primary.address.port()), &["+OK"])?;
    }

    // A write before a replica has connected does not reach it through the stream, so it would prove nothing.
    let millis = SYNC_TIMEOUT.as_millis();
    let commands = format!("WAIT 2 {millis}\r\nSET ready 1\r\nWAITAOF 1 2 {millis}");
    let synced = expect(primary, &commands, &[":2", "+OK", "*2", ":1", ":2"]);
    synced
        .with_context(|| format!("the replicas of {program} do not synchronize; see the logs in {}", data.display()))?;
    Ok(servers)
}

/// Sends inline commands, and compares the lines of the replies.
fn expect(server: &Server, commands: &str, expected: &[&str]) -> Result<()> {
    let mut stream = TcpStream::connect(server.address)?;
    stream.set_read_timeout(Some(2 * SYNC_TIMEOUT))?;
    stream.write_all(format!("{commands}\r\n").as_bytes())?;
    let mut lines = BufReader::new(stream).lines();
    for wanted in expected {
        let line = lines.next().transpose()?.unwrap_or_default();
        ensure!(line == *wanted, "{} replies {line:?} instead of {wanted:?} to {commands:?}", server.address);
    }
    Ok(())
}
