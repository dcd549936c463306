//! `cargo xtask capacity`: counts the instructions that whole clusters take for a key or a request.
//!
//! `benches/capacity` runs under callgrind, and has it write a profile of each measurement. *Work* is the instructions of
//! all stores and gateways for one key or request. *Capacity* is stores divided by work, relative to the smallest cluster.

use crate::executables::benchmark;
use crate::process::output;
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::collections::BTreeMap;
use std::fs;

/// Where the profiles are written.
const PROFILES: &str = "target/capacity";

/// Use valgrind to count the instructions per key or request in clusters of 3 to 100 nodes.
#[derive(Args)]
pub(crate) struct Flags {
    /// Cluster sizes to measure with one store per node, in ascending order.
    #[arg(long, value_delimiter = ',', default_value = "3,10,30,100")]
    nodes: Vec<String>,
    /// Create a new cluster of each size, with 4 shards per store, instead of letting the planner grow one cluster.
    #[arg(long)]
    founded: bool,
    /// Cluster sizes to measure with several stores per node, in ascending order.
    #[arg(long, value_delimiter = ',', default_value = "3,10,30")]
    large_nodes: Vec<String>,
    /// Number of stores per node for --large-nodes.
    #[arg(long, default_value = "8")]
    stores: String,
    /// Shard counts at which to measure the cost of a part (the portion of a request that goes to one shard).
    #[arg(long, value_delimiter = ',', default_value = "192,1536")]
    shards: Vec<String>,
}

/// One load on one cluster.
pub(super) struct Measurement {
    /// What the benchmark has printed about it, by name.
    fields: BTreeMap<String, String>,
    instructions: u64,
    /// The path of its profile, for `callgrind_annotate`.
    pub(super) profile: String,
}

impl Measurement {
    pub(super) fn text(&self, field: &str) -> &str {
        self.fields.get(field).map_or("", String::as_str)
    }

    pub(super) fn number(&self, field: &str) -> f64 {
        self.text(field).parse().unwrap_or(f64::NAN)
    }

    /// Instructions for each of the keys, requests or parts.
    pub(super) fn work(&self, unit: &str) -> f64 {
        self.instructions as f64 / self.number(unit)
    }
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    output("valgrind", &["--version"]).context("install valgrind: apt-get install valgrind")?;
    println!("Nodes with one store");
    print_curves(&measure(if flags.founded { "founded" } else { "grown" }, &flags.nodes)?);

    println!("\nNodes with {} stores", flags.stores);
    print_curves(&measure("cores", &[std::slice::from_ref(&flags.stores), &flags.large_nodes].concat())?);

    let parts = measure("parts", &flags.shards)?;
    for (load, measurements) in by_load(&parts) {
        println!("\n{load}: work is instructions divided by parts\nshards        work  relative  profile");
        for one in &measurements {
            let (work, relative) = (one.work("parts"), one.work("parts") / measurements[0].work("parts"));
            println!("{:>6} {work:>11.0} {relative:>9.2}  {}", one.text("shards"), one.profile);
        }
    }
    Ok(())
}

/// Prints for each load how work and capacity change with the nodes.
fn print_curves(curves: &[Measurement]) {
    for (load, measurements) in by_load(curves) {
        let first = measurements[0];
        let unit = if load.starts_with("top-") { "requests" } else { "keys" };
        println!("\n{load}: work is instructions divided by {unit}");
        println!("nodes  shards  parts a request        work  relative  capacity  busiest store  profile");
        for one in measurements {
            let relative = one.work(unit) / first.work(unit);
            let capacity = one.number("stores") / first.number("stores") / relative;
            let (nodes, shards, busiest) = (one.text("nodes"), one.text("shards"), one.text("busiest"));
            let (parts, work) = (one.number("parts") / one.number("requests"), one.work(unit));
            println!(
                "{nodes:>5} {shards:>7} {parts:>16.1} {work:>11.0} {relative:>9.2} {capacity:>9.2} {busiest:>14}  {}",
                one.profile
            );
        }
    }
}

fn by_load(measurements: &[Measurement]) -> BTreeMap<&str, Vec<&Measurement>> {
    let mut loads: BTreeMap<&str, Vec<&Measurement>> = BTreeMap::new();
    measurements.iter().for_each(|one| loads.entry(one.text("load")).or_default().push(one));
    loads
}

/// Does one run of the benchmark under callgrind.
pub(super) fn measure(run: &str, sizes: &[String]) -> Result<Vec<Measurement>> {
    fs::create_dir_all(PROFILES).with_context(|| format!("cannot create {PROFILES}"))?;
    let program = benchmark("capacity")?;
    let program = program.to_string_lossy();
    let profiles = format!("--callgrind-out-file={PROFILES}/{run}");
    let mut arguments = vec!["-q", "--tool=callgrind", "--instr-atstart=no", &profiles, &program, run];
    arguments.extend(sizes.iter().map(String::as_str));
    let printed = output("valgrind", &arguments)?;
    // Callgrind numbers the profiles of a run from 1.
    let read = |(line, number): (&str, u32)| {
        let profile = format!("{PROFILES}/{run}.{number}");
        let text = fs::read_to_string(&profile).with_context(|| format!("cannot read {profile}; is this x86-64?"))?;
        parse(line, profile, &text)
    };
    printed.lines().zip(1..).map(read).collect()
}

/// Joins a line of the benchmark with the text of its profile.
pub(super) fn parse(line: &str, profile: String, text: &str) -> Result<Measurement> {
    let pairs = line.split(' ').filter_map(|field| field.split_once('='));
    let fields: BTreeMap<String, String> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let value = |prefix: &str| text.lines().find_map(|line| line.strip_prefix(prefix));
    let name = value("desc: Trigger: Client Request: ");
    ensure!(name.is_some() && name == fields.get("name").map(String::as_str), "{profile} is not of {line:?}");
    let total = value("totals: ").and_then(|total| total.trim().parse().ok());
    let instructions = total.with_context(|| format!("{profile} has no count of instructions"))?;
    Ok(Measurement { fields, instructions, profile })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_line_is_matched_only_with_its_own_profile() {
        let text = "part: 1\ndesc: Trigger: Client Request: parts/3/12\nevents: Ir\ntotals: 600\n";
        let measurement = parse("name=parts/3/12 keys=20", String::new(), text).expect("they belong together");
        assert_eq!(measurement.work("keys").round() as u64, 30);
        assert!(parse("name=top-k/3/12 keys=20", String::new(), text).is_err());
    }
}
