//! The CPU time that the client of each language needs for an increment, with one request at a time.
//!
//! Each language has a program with the arguments `CLIENT HOST:PORT BATCH REQUESTS`. It has 1,024 keys of 16 bytes. With a
//! batch of 1, a request adds 1 to the next key. Otherwise it adds 1 to the first `BATCH` keys; Redis clients use a
//! pipeline. Each request waits for the new counts. The program sends `REQUESTS / 10 + 1` requests to warm up. Then it
//! prints the CPU time of its process for `REQUESTS` more, in nanoseconds, with the kernel's share.

use super::{Bench, KEYS, Target, spread, take_turns, with_warm_up};
use crate::clients::go;
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A client, and what was measured of it.
struct Contestant {
    name: &'static str,
    /// The program and its arguments up to `CLIENT`.
    command: Vec<PathBuf>,
    /// Single increments, and batches.
    loads: [Load; 2],
}

struct Load {
    batch: u64,
    /// The requests of a turn; 0 if the load is not measured.
    requests: u64,
    /// The CPU nanoseconds for a key, in each round.
    nanos: Vec<f64>,
}

/// Measures for about this long, and prints a table. Returns how many increments were sent.
pub(super) fn run(bench: &Bench, target: &Target, duration: Duration) -> Result<u64> {
    let mut contestants = build(bench)?;
    let mut sent = 0;
    let rounds = take_turns(duration, 2, contestants.len(), |load, position| {
        sent += contestants[position].measure(load, bench, target)?;
        Ok(())
    })?;
    println!(
        "\nThe client's CPU time: medians of {rounds} rounds. Ratios are to Rust in the same round, with their range.\n"
    );
    print_table(&contestants);
    Ok(sent)
}

/// Builds the programs in C and Go. Rust is first in the list.
fn build(bench: &Bench) -> Result<Vec<Contestant>> {
    let c = bench.build_c("client_cpu")?;
    let native_go = bench.build_go("go", go::BENCHMARK, "", &[])?;
    // Debian's go-redis is no module.
    let gopath = [("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode")];
    let go_redis = bench.build_go("go-redis", go::BENCHMARK, "redis", &gopath)?;
    let script = [bench.python.as_path(), Path::new("-I"), Path::new("tools/clients/python/benchmark.py")];
    Ok(vec![
        Contestant::new("Rust", &[&bench.programs.join("client_cpu")], "dkc", [1_000, 400]),
        Contestant::new("C", &[&c], "dkc", [1_000, 400]),
        Contestant::new("Python", &script, "dkc", [500, 150]),
        Contestant::new("Python, asyncio", &script, "dkc-asyncio", [500, 150]),
        Contestant::new("redis-py with hiredis", &script, "redis-py", [500, 25]),
        Contestant::new("Go", &[&native_go], "dkc", [500, 200]),
        Contestant::new("Go, 256 goroutines", &[&native_go], "dkc-goroutines", [20_000, 0]),
        Contestant::new("go-redis 5", &[&go_redis], "go-redis", [500, 75]),
    ])
}

impl Contestant {
    fn new(name: &'static str, program: &[&Path], client: &str, [singles, batches]: [u64; 2]) -> Contestant {
        let command = program.iter().map(PathBuf::from).chain([client.into()]).collect();
        let loads =
            [(1, singles), (KEYS, batches)].map(|(batch, requests)| Load { batch, requests, nanos: Vec::new() });
        Contestant { name, command, loads }
    }

    /// Runs one turn, and returns how many increments it has sent.
    fn measure(&mut self, load: usize, bench: &Bench, target: &Target) -> Result<u64> {
        let Load { batch, requests, ref mut nanos } = self.loads[load];
        if requests == 0 {
            return Ok(0);
        }
        let arguments = [target.server.address.to_string(), batch.to_string(), requests.to_string()];
        let [total] = bench.measure(target, &self.command, &arguments)?;
        nanos.push(total / (batch * requests) as f64);
        Ok(batch * with_warm_up(requests))
    }
}

/// Prints the CPU times as a Markdown table.
fn print_table(contestants: &[Contestant]) {
    println!("| client | one increment | ratio to Rust | a key of a batch | ratio to Rust |\n|---|---|---|---|---|");
    for contestant in contestants {
        let cells = |load: usize, unit_nanos: f64, unit: &str| {
            let nanos = &contestant.loads[load].nanos;
            if nanos.is_empty() {
                return "|".to_owned();
            }
            let ratios = nanos.iter().zip(&contestants[0].loads[load].nanos).map(|(own, rust)| own / rust);
            let ([_, time, _], [low, ratio, high]) = (spread(nanos.clone()), spread(ratios.collect()));
            format!("{:.1} {unit} | {ratio:.2} ({low:.2} to {high:.2})", time / unit_nanos)
        };
        println!("| {} | {} | {} |", contestant.name, cells(0, 1e3, "µs"), cells(1, 1.0, "ns"));
    }
}
