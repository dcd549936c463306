//! The load of a service: many callers share one client, and each waits for its call before it makes the next.
//!
//! Each language has a program with the arguments `event|hold|throttle HOST:PORT CALLERS CALLS RUN`. The calls are
//! numbered, and go through 1,024 keys of 16 bytes. An event adds 1, and has the id `RUN:NUMBER`, which is kept for a
//! minute. A hold reserves 1 with that id, and then settles it. A throttle takes one token from a bucket that has enough.
//! The program makes `CALLS / 10 + 1` calls to warm up. Then it prints, in nanoseconds: the time for `CALLS` more, the
//! CPU time of its process, and the p50 and p99 of those calls. It takes its credentials from `DKC_CREDENTIALS`.
//!
//! For `cargo xtask instructions`, the C and Rust programs also have the kind `increment`, which adds 1 without an id,
//! and take the name of a namespace as a further argument.

use super::{Bench, Target, node_program, spread, take_turns, with_warm_up};
use crate::clients::go;
use anyhow::Result;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

const EVENTS: &[&str] = &["event"];
const ALL_KINDS: &[&str] = &["event", "hold", "throttle"];
/// The calls of one caller in a turn, at most. Otherwise the turns of a few callers would take too long.
const CALLS_PER_CALLER_MAX: u64 = 1_000;

/// The program of a client.
struct Program {
    name: &'static str,
    command: Vec<PathBuf>,
    /// The calls of a turn.
    calls: u64,
    /// The kinds of calls that it is measured with.
    kinds: &'static [&'static str],
}

/// The programs of all clients.
pub(super) struct Programs(Vec<Program>);

/// What was measured of a program in one turn, in nanoseconds: the time and the CPU time for a call, p50 and p99.
pub(super) type Turn = [f64; 4];

impl Programs {
    pub(super) fn build(bench: &Bench) -> Result<Programs> {
        let c = bench.build_c("client_callers")?;
        let go = bench.build_go("go-callers", &format!("{}/callers", go::BENCHMARK), "", &[])?;
        let script = vec![bench.python.clone(), "-I".into(), "tools/clients/python/benchmark_callers.py".into()];
        let programs = [
            ("C", vec![c], 30_000, ALL_KINDS),
            ("Go", vec![go.clone()], 30_000, ALL_KINDS),
            ("Go, ShareEvents", vec![go, "-share-events".into()], 30_000, EVENTS),
            ("Node.js", node_program("dkc"), 30_000, ALL_KINDS),
            ("Python, asyncio", script, 5_000, ALL_KINDS),
            ("Rust, tokio", vec![bench.programs.join("client_callers")], 30_000, ALL_KINDS),
        ];
        Ok(Programs(programs.map(|(name, command, calls, kinds)| Program { name, command, calls, kinds }).into()))
    }

    /// Measures for about this long, and prints a table. Returns how many events were sent.
    pub(super) fn run(
        &self,
        bench: &Bench,
        target: &Target,
        callers: &[NonZeroU64],
        duration: Duration,
    ) -> Result<u64> {
        let loads_of = |kind| callers.iter().map(move |callers| (kind, callers.get()));
        let loads: Vec<(&str, u64)> = ALL_KINDS.iter().copied().flat_map(loads_of).collect();
        // For each program and load: its turns.
        let mut measured = vec![vec![Vec::new(); loads.len()]; self.0.len()];

        // Each turn has its own event ids, so that no event is a duplicate.
        let (mut turns, mut events) = (0, 0);
        let rounds = take_turns(duration, loads.len(), self.0.len(), |load, position| {
            let ((kind, callers), program) = (loads[load], &self.0[position]);
            if !program.kinds.contains(&kind) {
                return Ok(());
            }
            turns += 1;
            let calls = program.calls.min(callers.saturating_mul(CALLS_PER_CALLER_MAX));
            let address = target.server.address.to_string();
            let arguments = [kind.into(), address, callers.to_string(), calls.to_string(), turns.to_string()];
            let [time, cpu_time, p50, p99] = bench.measure(target, &program.command, &arguments)?;
            measured[position][load].push([time / calls as f64, cpu_time / calls as f64, p50, p99]);
            if kind != "throttle" {
                events += with_warm_up(calls);
            }
            Ok(())
        })?;

        let names: Vec<&str> = self.0.iter().map(|program| program.name).collect();
        print_table(&target.title, rounds, &loads, &names, &measured);
        Ok(events)
    }
}

/// Prints the medians as a Markdown table. `measured` has the turns of each client and load.
pub(super) fn print_table(
    title: &str,
    rounds: u32,
    loads: &[(&str, u64)],
    names: &[&str],
    measured: &[Vec<Vec<Turn>>],
) {
    println!("\n{title}. Callers of one client, medians of {rounds} rounds:");
    println!("calls a second; the client's CPU time for a call; p50 and p99 of a call.\n");
    let titles: Vec<String> = loads.iter().map(|(kind, callers)| format!("{kind}, {callers} callers")).collect();
    println!("| client | {} |\n|---|{}", titles.join(" | "), "--:|".repeat(loads.len()));
    for (name, by_load) in names.iter().zip(measured) {
        let cells: Vec<String> = by_load.iter().map(|turns| describe(turns)).collect();
        println!("| {name} | {} |", cells.join(" | "));
    }
}

/// The medians of some turns. Empty without a turn.
fn describe(turns: &[Turn]) -> String {
    if turns.is_empty() {
        return String::new();
    }
    let [time, cpu_time, p50, p99] =
        [0, 1, 2, 3].map(|index| spread(turns.iter().map(|turn| turn[index]).collect())[1]);
    format!("{:.0}; {:.1} µs; {:.2}, {:.2} ms", 1e9 / time, cpu_time / 1e3, p50 / 1e6, p99 / 1e6)
}
