//! The cost of many Raft groups, idle and busy, without disks and network. The reported messages and bytes are those that
//! real connections would carry.
//!
//! `cargo bench --bench groups`; in test mode it does a little of each. `cargo bench --bench groups -- LOAD SECONDS` only lets
//! 1,000 idle groups run, for `cargo xtask instructions --idle`.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a benchmark reads clocks")]

mod mode;
mod store_cluster;

use std::time::{Duration, Instant};

use dkc::types::ids::FormatLevel;
use mode::is_measuring;
use store_cluster::{Cost, StoreCluster};

/// Each load: its name, its format level, and its dead store. Below [`FormatLevel::SPLITS`] groups never slow down.
const IDLE_LOADS: [(&str, FormatLevel, Option<usize>); 4] = [
    ("full-rate", FormatLevel::CALLS, None),
    ("slowed", FormatLevel::SPLITS, None),
    ("full-rate-one-dead", FormatLevel::CALLS, Some(2)),
    ("slowed-one-dead", FormatLevel::SPLITS, Some(2)),
];
/// Idle groups that slow down must send fewer bytes by this factor.
const BYTES_FACTOR_MIN: u64 = 8;

/// The bytes that groups without work send in some seconds.
fn idle_bytes(groups: u32, (_, level, dead): (&str, FormatLevel, Option<usize>), seconds: u64) -> u64 {
    let mut cluster = StoreCluster::new(groups, level);
    if dead.is_some() {
        cluster.dead = dead;
        // Time for elections, and to become idle again.
        cluster.pass(Duration::from_secs(8));
    }
    cluster.cost = Cost::default();
    cluster.pass(Duration::from_secs(seconds));
    cluster.cost.bytes
}

fn compare_idle_bytes(groups: u32) {
    const SECONDS: u64 = 8;
    for pair in IDLE_LOADS.chunks(2) {
        let [before, after] = [pair[0], pair[1]].map(|load| idle_bytes(groups, load, SECONDS) / SECONDS);
        println!("{groups:>5} groups idle, bytes a second: {} {before}, {} {after}", pair[0].0, pair[1].0);
        assert!(BYTES_FACTOR_MIN * after <= before, "idle groups send too much");
    }
}

fn main() {
    let mut words = std::env::args().skip(1).filter(|word| !word.starts_with('-'));
    if let (Some(name), Some(seconds)) = (words.next(), words.next()) {
        let load = IDLE_LOADS.into_iter().find(|(load, ..)| *load == name).expect("there is such a load");
        return println!("{} bytes", idle_bytes(1_000, load, seconds.parse().expect("SECONDS is a number")));
    }
    compare_idle_bytes(if is_measuring() { 1_000 } else { 30 });
    let (seconds, increments) = if is_measuring() { (20, 300_000) } else { (1, 1_000) };
    println!("3 stores with a replica of every group each; the figures are totals");
    for groups in [1, 100, 1_000] {
        let mut cluster = StoreCluster::new(groups, FormatLevel::NEWEST);
        cluster.cost = Cost::default();
        let began = Instant::now();
        cluster.pass(Duration::from_secs(seconds));
        let (core, cost) = (began.elapsed().as_secs_f64() / seconds as f64 * 100.0, cluster.cost);
        println!(
            "{groups:>5} groups idle, in a second: {:>6} steps, {:>5} messages, {:>7} bytes, {core:.3} % of a core",
            cost.steps / seconds,
            cost.messages / seconds,
            cost.bytes / seconds
        );
        cluster.cost = Cost::default();
        let began = Instant::now();
        let rounds = (increments / groups).max(1);
        (0..rounds).for_each(|_| cluster.increment_each(groups));
        let (time, cost) = (began.elapsed(), cluster.cost);
        let each = |count: u64| count as f64 / f64::from(rounds * groups);
        assert_eq!(cost.answers, u64::from(rounds * groups), "each increment is answered");
        println!(
            "{groups:>5} groups busy, an increment:   {:>6.2} steps, {:>5.2} messages, {:>7.0} bytes, {:.2} us",
            each(cost.steps),
            each(cost.messages),
            each(cost.bytes),
            time.as_secs_f64() * 1e6 / f64::from(rounds * groups)
        );
    }
}
