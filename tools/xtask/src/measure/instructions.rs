//! `cargo xtask instructions`: counts the processor's instructions for an increment, and compares them with the last
//! count that was committed.
//!
//! Times depend on what else the machine does; these counts do not. Each load runs twice, once with more increments, and
//! the difference is theirs alone. The compiler and the processor's features have some influence, hence the tolerance.

use crate::executables::benchmark;
use crate::process::output;
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::collections::BTreeMap;
use std::fs;

/// The committed counts.
const FILE: &str = "benches/instructions.txt";
/// By how many percent a count may be higher.
const TOLERANCE_PERCENT: f64 = 3.0;
/// Each load: its benchmark, its name, how often it runs, and the increments of one run.
const LOADS: [(&str, &str, u64, u64); 4] = [
    ("turn", "single", 2_000, 1),
    ("turn", "batch", 100, 1_024),
    ("turn", "new-keys", 200, 1_024),
    ("turn", "uniform-keys", 200, 1_024),
];
/// The same for what TLS adds. The count depends on the processor's instructions for AES, so it has a limit instead of
/// a committed value.
const TLS_LOAD: (&str, &str, u64, u64) = ("tls", "tls", 2_000, 1);
const TLS_INSTRUCTIONS_MAX: u64 = 10_000;
/// Idle groups that slow down must run fewer instructions by this factor.
const IDLE_FACTOR_MIN: u64 = 4;
/// How long idle groups run, in simulated seconds.
const IDLE_SECONDS: u64 = 4;
/// Dividing a table of 10 million keys takes at most this many instructions.
const DIVIDE_INSTRUCTIONS_MAX: u64 = 20_000_000;

/// Counts the instructions of an increment with valgrind, on one core and three replicas, and fails if there are more
/// than before.
#[derive(Args)]
pub(crate) struct Flags {
    /// Writes the new counts to `benches/instructions.txt`.
    #[arg(long)]
    save: bool,
    /// Instead, compares the bytes and instructions of 1,000 idle groups with those of groups that never slow down.
    #[arg(long, conflicts_with = "save")]
    idle: bool,
    /// Instead, counts the instructions of dividing 10 million keys between the children of a shard.
    #[arg(long, conflicts_with_all = ["save", "idle"])]
    divide: bool,
    /// Instead, counts the longest turn under each load, also with four times the keys, shards or namespaces.
    #[arg(long, conflicts_with_all = ["save", "idle", "divide"])]
    turns: bool,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    output("valgrind", &["--version"]).context("install valgrind: apt-get install valgrind")?;
    if flags.idle {
        return compare_idle_groups();
    }
    if flags.divide {
        return count_division();
    }
    if flags.turns {
        return super::longest_turn::run();
    }
    let before = fs::read_to_string(FILE).unwrap_or_default();
    let before = parse(&before)?;
    let (mut text, mut risen) = (String::new(), Vec::new());
    for load in LOADS {
        let (now, (_, load, ..)) = (per_increment(load)?, load);
        text += &format!("{load} {now}\n");
        let (change, has_risen) = compare(now, before.get(load).copied());
        println!("{load}: {now} instructions an increment, {change}");
        risen.extend(has_risen.then_some(load));
    }
    let tls = per_increment(TLS_LOAD)?;
    println!("tls: {tls} more instructions an increment at the server, limit {TLS_INSTRUCTIONS_MAX}");
    ensure!(tls <= TLS_INSTRUCTIONS_MAX, "TLS takes too many instructions");
    if flags.save {
        return fs::write(FILE, text).with_context(|| format!("cannot write {FILE}"));
    }
    ensure!(risen.is_empty(), "more instructions than in {FILE}: {}; find out why, or --save them", risen.join(", "));
    Ok(())
}

/// Describes the change from the committed count, and tells whether it is beyond the tolerance.
fn compare(now: u64, committed: Option<u64>) -> (String, bool) {
    let Some(committed) = committed else { return ("no committed count; add one with --save".to_owned(), false) };
    let percent = 100.0 * (now as f64 / committed as f64 - 1.0);
    (format!("{percent:+.1} %"), percent > TOLERANCE_PERCENT)
}

fn compare_idle_groups() -> Result<()> {
    // The benchmark itself checks the bytes.
    println!("{}", output(&benchmark("groups")?.to_string_lossy(), &["--bench"])?);
    for [full_rate, slowed] in [["full-rate", "slowed"], ["full-rate-one-dead", "slowed-one-dead"]] {
        let per_second = |load| per_increment(("groups", load, IDLE_SECONDS, 1));
        let (before, after) = (per_second(full_rate)?, per_second(slowed)?);
        println!("1000 groups idle, instructions a second: {full_rate} {before}, {slowed} {after}");
        ensure!(IDLE_FACTOR_MIN * after <= before, "idle groups run too many instructions");
    }
    Ok(())
}

fn count_division() -> Result<()> {
    let instructions = count("divide", "splits", 1)?.saturating_sub(count("divide", "splits", 0)?);
    println!("dividing 10 million keys: {instructions} instructions, limit {DIVIDE_INSTRUCTIONS_MAX}");
    ensure!(instructions <= DIVIDE_INSTRUCTIONS_MAX, "dividing a table takes too many instructions");
    Ok(())
}

fn per_increment((bench, load, times, increments): (&str, &str, u64, u64)) -> Result<u64> {
    Ok(count(bench, load, 2 * times)?.saturating_sub(count(bench, load, times)?) / (times * increments))
}

/// The instructions of one run.
fn count(bench: &str, load: &str, times: u64) -> Result<u64> {
    let program = benchmark(bench)?;
    let options = ["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null", "--log-fd=1"];
    let command = [&*program.to_string_lossy(), load, &times.to_string(), "--bench"];
    let printed = output("valgrind", &[options, command].concat())?;
    instructions(&printed).with_context(|| format!("valgrind printed no count of instructions:\n{printed}"))
}

/// The number in a line like `==1== I refs:  1,234`.
fn instructions(printed: &str) -> Option<u64> {
    let line = printed.lines().find(|line| line.contains("refs:"))?;
    line.rsplit(' ').next()?.replace(',', "").parse().ok()
}

fn parse(text: &str) -> Result<BTreeMap<&str, u64>> {
    let line = |line| {
        let (load, count) = str::split_once(line, ' ').with_context(|| format!("{FILE}: no count in {line:?}"))?;
        Ok((load, count.parse().with_context(|| format!("{FILE}: no number in {line:?}"))?))
    };
    text.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rise_beyond_the_tolerance_fails() {
        assert_eq!(compare(1_029, Some(1_000)), ("+2.9 %".to_owned(), false));
        assert_eq!(compare(1_031, Some(1_000)), ("+3.1 %".to_owned(), true));
        assert_eq!(compare(500, Some(1_000)), ("-50.0 %".to_owned(), false));
        assert_eq!(compare(500, None), ("no committed count; add one with --save".to_owned(), false));
    }

    #[test]
    fn counts_are_found_in_what_valgrind_prints_and_in_the_file() {
        assert_eq!(instructions("==7== Cachegrind\n==7== \n==7== I refs:        12,345,678\n"), Some(12_345_678));
        assert_eq!(instructions("==7== Cachegrind\n"), None);
        assert_eq!(parse("single 20\nbatch 3\n").expect("valid"), BTreeMap::from([("single", 20), ("batch", 3)]));
        assert!(parse("single").is_err() && parse("single many").is_err());
    }
}
