//! `cargo xtask instructions`: counts what requests cost on three nodes and in the clients, and compares that with the
//! committed counts.
//!
//! Times depend on what else the machine does; these counts hardly do. The servers' loads are in
//! `benches/capacity/costs.rs`, and those of the clients in [`client_calls`].

use super::capacity::{Measurement, measure};
use super::client_calls::{self, CallCost};
use crate::executables::benchmark;
use crate::process::output;
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::collections::BTreeMap;
use std::fs;

/// The committed counts.
const FILE: &str = "benches/instructions.txt";
/// By how many percent instructions may grow. The compiler and the processor's features have some influence on them.
const INSTRUCTIONS_TOLERANCE_PERCENT: f64 = 3.0;
/// By how many percent the other counts may grow. They are the same in each run.
const EXACT_TOLERANCE_PERCENT: f64 = 1.0;
/// By how many percent the counts of a client may grow. They depend a little on timing. One more allocation in each call
/// is above this.
const CLIENT_TOLERANCE_PERCENT: f64 = 5.0;
/// The keys of each cluster. Instructions do not depend on caches, so a small table is enough.
const TABLE_KEYS: &str = "262144";
/// The shards of the clusters.
const SHARDS: [&str; 2] = ["12", "96"];
/// What TLS adds: its benchmark, its load, and how often that runs. The count depends on the processor's instructions
/// for AES, so it has a limit instead of a committed value.
const TLS_LOAD: (&str, &str, u64) = ("tls", "tls", 2_000);
const TLS_INSTRUCTIONS_MAX: u64 = 10_000;
/// Idle groups that slow down must run fewer instructions by this factor.
const IDLE_FACTOR_MIN: u64 = 4;
/// How long idle groups run, in simulated seconds.
const IDLE_SECONDS: u64 = 4;
/// Dividing a table of 10 million keys takes at most this many instructions.
const DIVIDE_INSTRUCTIONS_MAX: u64 = 20_000_000;

/// Use valgrind to measure what requests cost on three nodes: instructions, allocations, log entries and messages.
/// Also measure the instructions and allocations of a small call in libdkc and the tokio client. Fails if a count exceeds
/// its committed value by more than a small tolerance.
#[derive(Args)]
pub(crate) struct Flags {
    /// Write the new counts to `benches/instructions.txt`.
    #[arg(long)]
    save: bool,
    /// Instead, compare the bytes and instructions that 1,000 idle Raft groups use when they slow down and when they
    /// keep running at full rate.
    #[arg(long, conflicts_with = "save")]
    idle: bool,
    /// Instead, count the instructions needed to divide 10 million keys between a shard's children when it splits.
    #[arg(long, conflicts_with_all = ["save", "idle"])]
    divide: bool,
    /// Instead, count the instructions in the longest event loop turn under each workload, and repeat with four times
    /// as many keys, shards or namespaces.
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
    compare_costs(flags.save)
}

/// One figure of one load.
#[derive(Debug, PartialEq)]
struct Count {
    /// The load, its shards, and what is counted.
    name: String,
    /// Rounded to the two decimals of the file.
    value: f64,
    tolerance_percent: f64,
}

impl Count {
    fn new(load: &str, figure: &str, value: f64, tolerance_percent: f64) -> Count {
        Count { name: format!("{load} {figure}"), value: (100.0 * value).round() / 100.0, tolerance_percent }
    }
}

fn compare_costs(saves: bool) -> Result<()> {
    let committed = fs::read_to_string(FILE).with_context(|| format!("cannot read {FILE}"))?;
    let committed = parse(&committed)?;
    let sizes: Vec<String> = [TABLE_KEYS].into_iter().chain(SHARDS).map(str::to_owned).collect();

    let mut text = String::new();
    let mut failed = Vec::new();
    let mut check = |name: &str, profile: &str, counts: Vec<Count>| {
        println!("{name}: callgrind_annotate {profile}");
        for count in counts {
            let (change, fails) = compare(&count, committed.get(count.name.as_str()).copied());
            println!("  {:<40} {:>10.2}  {change}", count.name, count.value);
            text += &format!("{} {:.2}\n", count.name, count.value);
            failed.extend(fails.then_some(count.name));
        }
    };
    for measurement in measure("costs", &sizes)? {
        check(measurement.text("name"), &measurement.profile, counts_of(&measurement));
    }
    for cost in client_calls::measure()? {
        check(&cost.name, &cost.profile.to_string_lossy(), counts_of_call(&cost));
    }

    let tls = per_repetition(TLS_LOAD)?;
    println!("tls: {tls} more instructions an increment at the server, limit {TLS_INSTRUCTIONS_MAX}");
    ensure!(tls <= TLS_INSTRUCTIONS_MAX, "TLS takes too many instructions");
    if saves {
        return fs::write(FILE, text).with_context(|| format!("cannot write {FILE}"));
    }
    ensure!(
        failed.is_empty(),
        "higher than in {FILE}, or missing: {}; find out why, or --save them",
        failed.join(", ")
    );
    Ok(())
}

fn counts_of(measurement: &Measurement) -> Vec<Count> {
    let count = |figure: &str, value, tolerance| Count::new(measurement.text("name"), figure, value, tolerance);
    let exact = |figure: &str, total: &str, unit: &str| {
        count(figure, measurement.number(total) / measurement.number(unit), EXACT_TOLERANCE_PERCENT)
    };
    let mut counts = vec![
        count("instructions/key", measurement.work("keys"), INSTRUCTIONS_TOLERANCE_PERCENT),
        exact("entries/request", "entries", "requests"),
        exact("messages/request", "messages", "requests"),
        exact("allocations/request", "allocations", "requests"),
    ];
    let has_batches = measurement.number("keys") > measurement.number("requests");
    counts.extend(has_batches.then(|| exact("allocations/part", "allocations", "parts")));
    counts
}

fn counts_of_call(cost: &CallCost) -> Vec<Count> {
    let figures = [("instructions/call", cost.instructions), ("allocations/call", cost.allocations)];
    figures.map(|(figure, value)| Count::new(&cost.name, figure, value, CLIENT_TOLERANCE_PERCENT)).into()
}

/// Describes the change from the committed value, and tells whether the check fails.
fn compare(count: &Count, committed: Option<f64>) -> (String, bool) {
    let Some(committed) = committed else { return ("no committed count".to_owned(), true) };
    // A Get makes no entries, so both may be 0.
    let percent = if count.value == committed { 0.0 } else { 100.0 * (count.value / committed - 1.0) };
    (format!("{percent:+.1} %"), percent.is_nan() || percent > count.tolerance_percent)
}

fn compare_idle_groups() -> Result<()> {
    // The benchmark itself checks the bytes.
    println!("{}", output(&benchmark("groups")?.to_string_lossy(), &["--bench"])?);
    for [full_rate, slowed] in [["full-rate", "slowed"], ["full-rate-one-dead", "slowed-one-dead"]] {
        let per_second = |load| per_repetition(("groups", load, IDLE_SECONDS));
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

/// The instructions of one repetition of a load. The load runs twice, and the difference leaves out its preparation.
fn per_repetition((bench, load, times): (&str, &str, u64)) -> Result<u64> {
    Ok(count(bench, load, 2 * times)?.saturating_sub(count(bench, load, times)?) / times)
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

fn parse(text: &str) -> Result<BTreeMap<&str, f64>> {
    let line = |line| {
        let (name, count) = str::rsplit_once(line, ' ').with_context(|| format!("{FILE}: no count in {line:?}"))?;
        Ok((name, count.parse().with_context(|| format!("{FILE}: no number in {line:?}"))?))
    };
    text.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rise_beyond_the_tolerance_fails_and_so_does_a_missing_count() {
        let change =
            |value, committed| compare(&Count { name: String::new(), value, tolerance_percent: 3.0 }, committed);
        assert_eq!(change(1_029.0, Some(1_000.0)), ("+2.9 %".to_owned(), false));
        assert_eq!(change(1_031.0, Some(1_000.0)), ("+3.1 %".to_owned(), true));
        assert_eq!(change(500.0, Some(1_000.0)), ("-50.0 %".to_owned(), false));
        assert_eq!(change(0.0, Some(0.0)), ("+0.0 %".to_owned(), false));
        assert_eq!(change(500.0, None), ("no committed count".to_owned(), true));
        assert!(change(0.01, Some(0.0)).1 && change(f64::NAN, Some(1.0)).1);
    }

    #[test]
    fn only_batches_have_allocations_for_each_part() {
        let counts = |sizes: &str| {
            let line = format!("name=load/12 {sizes} allocations=100 entries=6 messages=9");
            let profile = "desc: Trigger: Client Request: load/12\ntotals: 600\n";
            let measurement = crate::measure::capacity::parse(&line, String::new(), profile).expect("valid");
            counts_of(&measurement).iter().map(|count| format!("{} {}", count.name, count.value)).collect::<Vec<_>>()
        };
        let of_batches = [
            "load/12 instructions/key 20",
            "load/12 entries/request 2",
            "load/12 messages/request 3",
            "load/12 allocations/request 33.33",
            "load/12 allocations/part 5",
        ];
        assert_eq!(counts("requests=3 keys=30 parts=20"), of_batches);
        assert_eq!(counts("requests=3 keys=3 parts=3")[1..], of_batches[1..4]);
    }

    #[test]
    fn counts_are_found_in_what_valgrind_prints_and_in_the_file() {
        assert_eq!(instructions("==7== Cachegrind\n==7== \n==7== I refs:        12,345,678\n"), Some(12_345_678));
        assert_eq!(instructions("==7== Cachegrind\n"), None);
        let counts = BTreeMap::from([("get/12 messages/request", 0.25), ("batch", 3.0)]);
        assert_eq!(parse("get/12 messages/request 0.25\nbatch 3\n").expect("valid"), counts);
        assert!(parse("single").is_err() && parse("single many").is_err());
    }
}
