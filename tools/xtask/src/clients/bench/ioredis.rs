//! The Node.js client against dkc, compared with ioredis against a Redis that also syncs before it replies.
//!
//! The program takes the name of a client, and then the arguments of [`callers`](super::callers). It has one more kind:
//! a `batch` has 100 events. Redis runs the scripts of `dkc-bench events`. The program checks the counts itself.

use super::callers::{Turn, print_table};
use super::{Bench, Target, node_program, take_turns};
use crate::measure::compare_redis::start_peer;
use anyhow::{Context, Result};
use std::num::NonZeroU64;
use std::time::Duration;

/// The title of each client, and its name for the program.
const CLIENTS: [(&str, &str); 3] =
    [("Node.js", "dkc"), ("ioredis", "ioredis"), ("ioredis, enableAutoPipelining", "ioredis-pipelining")];
/// Each kind, with the calls of a turn for one caller and for several.
const KINDS: [(&str, u64, u64); 3] = [("event", 2_000, 100_000), ("hold", 1_000, 50_000), ("batch", 500, 2_000)];

/// Measures one caller and each number of `callers` for about this long, and prints a table.
pub(super) fn run(bench: &Bench, stores: u16, callers: &[NonZeroU64], duration: Duration) -> Result<()> {
    let redis = start_peer("redis-server", &bench.folder).context("the comparison with ioredis needs redis-server")?;
    let dkc = Target::start_single(bench, "beside-redis", stores)?;

    let callers: Vec<u64> = [1].into_iter().chain(callers.iter().map(|one| one.get()).filter(|one| *one > 1)).collect();
    let loads: Vec<(&str, u64)> =
        KINDS.iter().flat_map(|(kind, ..)| callers.iter().map(|callers| (*kind, *callers))).collect();
    let mut measured: Vec<Vec<Vec<Turn>>> = vec![vec![Vec::new(); loads.len()]; CLIENTS.len()];
    let mut turns = 0;
    let rounds = take_turns(duration, loads.len(), CLIENTS.len(), |load, position| {
        let ((kind, alone, together), callers) = (KINDS[load / callers.len()], loads[load].1);
        let (client, calls) = (CLIENTS[position].1, if callers == 1 { alone } else { together });
        let address = if client == "dkc" { dkc.server.address } else { redis.server.address };
        turns += 1;
        let arguments = [kind.into(), address.to_string(), callers.to_string(), calls.to_string(), turns.to_string()];
        let [time, cpu_time, p50, p99] = bench.measure(&dkc, &node_program(client), &arguments)?;
        measured[position][load].push([time / calls as f64, cpu_time / calls as f64, p50, p99]);
        Ok(())
    })?;

    print_table(&format!("{}, and Redis", dkc.title), rounds, &loads, &CLIENTS.map(|(title, _)| title), &measured);
    dkc.server.stop()
}
