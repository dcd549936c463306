//! The load of a service: many callers share one client, and each waits for its call before it makes the next.
//!
//! Each language has a program with the arguments `event|throttle HOST:PORT CALLERS CALLS RUN`. The calls are numbered,
//! and go through 1,024 keys of 16 bytes. An event adds 1, and has the id `RUN:NUMBER`, which is kept for a minute. A
//! throttle takes one token from a bucket that has enough. The program makes `CALLS / 10 + 1` calls to warm up. Then it
//! prints the time for `CALLS` more and the CPU time of its process, in nanoseconds.

use super::{Bench, spread, take_turns, with_warm_up};
use crate::clients::go;
use anyhow::Result;
use std::path::PathBuf;
use std::time::Duration;

/// The kind of call, and the number of callers.
const LOADS: [(&str, u64); 4] = [("event", 50), ("event", 500), ("throttle", 50), ("throttle", 500)];

/// A client, and what was measured of it.
struct Contestant {
    name: &'static str,
    command: Vec<PathBuf>,
    /// The calls of a turn.
    calls: u64,
    /// For each load and round: the time and the CPU time for a call, in nanoseconds.
    nanos: [Vec<[f64; 2]>; LOADS.len()],
}

/// Measures for about this long, and prints a table. Returns how many events were sent.
pub(super) fn run(bench: &Bench, duration: Duration) -> Result<u64> {
    let c = bench.build_c("client_callers")?;
    let go = bench.build_go("go-callers", &format!("{}/callers", go::BENCHMARK), "", &[])?;
    let script = vec![bench.python.clone(), "-I".into(), "tools/clients/python/benchmark_callers.py".into()];
    let tokio = bench.programs.join("client_callers");
    let programs = [
        ("C", vec![c], 30_000),
        ("Go", vec![go], 30_000),
        ("Python, asyncio", script, 5_000),
        ("Rust, tokio", vec![tokio], 30_000),
    ];
    let mut contestants =
        programs.map(|(name, command, calls)| Contestant { name, command, calls, nanos: Default::default() });

    // Each turn has its own event ids, so that no event is a duplicate.
    let (mut turns, mut events) = (0, 0);
    let rounds = take_turns(duration, LOADS.len(), contestants.len(), |load, position| {
        let (kind, callers) = LOADS[load];
        let Contestant { command, calls, nanos, .. } = &mut contestants[position];
        turns += 1;
        let arguments =
            [kind.into(), bench.server.address.to_string(), callers.to_string(), calls.to_string(), turns.to_string()];
        nanos[load].push(bench.measure(command, &arguments)?.map(|total| total / *calls as f64));
        if kind == "event" {
            events += with_warm_up(*calls);
        }
        Ok(())
    })?;

    println!(
        "\nCallers of one client: calls a second, and the client's CPU time for a call. Medians of {rounds} rounds.\n"
    );
    print_table(&contestants);
    Ok(events)
}

/// Prints the rates as a Markdown table.
fn print_table(contestants: &[Contestant]) {
    let titles = LOADS.map(|(kind, callers)| format!("{kind}, {callers} callers"));
    println!("| client | {} |\n|---|{}", titles.join(" | "), "--:|".repeat(LOADS.len()));
    for contestant in contestants {
        let cells = contestant.nanos.each_ref().map(|rounds| {
            let [time, cpu_time] = [0, 1].map(|clock| spread(rounds.iter().map(|nanos| nanos[clock]).collect())[1]);
            format!("{:.0}; {:.1} µs", 1e9 / time, cpu_time / 1e3)
        });
        println!("| {} | {} |", contestant.name, cells.join(" | "));
    }
}
