//! The cost of many Raft groups, idle and busy, without disks and network. The reported messages and bytes are those that
//! real connections would carry.
//!
//! `cargo bench --bench groups`; in test mode it does a little of each. `cargo bench --bench groups -- LOAD SECONDS` only lets
//! 1,000 idle groups run, for `cargo xtask instructions --idle`.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a benchmark reads clocks")]

mod filter;
mod mode;

use std::time::Instant;

use dkc::cluster::FoundingMap;
use dkc::host::{ClusterHost, location};
use dkc::store::StoreConfig;
use dkc::store::command::{begin_part, push_increment};
use dkc::store::part::{PartBody, PartResult};
use dkc::types::clock::WallClock;
use dkc::types::ids::{FormatLevel, KeyHash, Micros, ShardId};
use dkc::types::limits::WAL_SEGMENT_BYTES_DEFAULT;
use dkc::types::update::Update;
use dkc::wal::WalConfig;
use dkc_testkit::mutant;
use mode::is_measuring;

const NODES: usize = 3;
const SECOND_MICROS: u64 = 1_000_000;
const STEP_MICROS: u64 = 1_000;
/// Each load: its name, whether its groups slow down, and its dead store.
const IDLE_LOADS: [(&str, bool, Option<usize>); 4] = [
    ("full-rate", false, None),
    ("slowed", true, None),
    ("full-rate-one-dead", false, Some(2)),
    ("slowed-one-dead", true, Some(2)),
];
/// Idle groups that slow down must send fewer bytes by this factor.
const BYTES_FACTOR_MIN: u64 = 8;

/// Three stores with leaders. `groups` is the number of shards without the meta shard.
fn start(groups: u32) -> ClusterHost {
    let nodes: Vec<_> = (0..NODES).map(|site| (location(site).node, 1)).collect();
    let mut cluster = ClusterHost::empty(FoundingMap::formatted(0, &nodes, groups, 3), 1);
    cluster.now = Micros(1);
    cluster.step_micros = STEP_MICROS;
    cluster.scheduler = ClusterHost::run_due;
    for _ in 0..NODES {
        let wal = WalConfig::with_segments_of(WAL_SEGMENT_BYTES_DEFAULT);
        let core = cluster.add_store(FormatLevel::NEWEST, |config| StoreConfig { wal, ..config });
        core.discards_log = true;
        core.store.set_wall_clock(WallClock::showing(Micros(1), 1_800_000_000_000_000));
    }

    // Time for elections, and for leaders to move to their preferred stores.
    cluster.advance(12 * SECOND_MICROS);
    cluster
}

/// The messages and the bytes that the nodes send to each other during `work`.
fn traffic(cluster: &mut ClusterHost, work: impl FnOnce(&mut ClusterHost)) -> (u64, u64) {
    cluster.peer_frames = 0;
    cluster.peer_bytes = 0;
    work(cluster);
    (cluster.peer_frames, cluster.peer_bytes)
}

/// For each shard, the part that increments one of its keys.
fn increments_of(map: &FoundingMap) -> Vec<PartBody> {
    let mut parts = vec![None; map.shards.len()];
    let mut left = parts.len();
    for key in (0u64..).map(|number| format!("key {number:012}")) {
        let part = &mut parts[map.position_of(KeyHash::of(map.routing_seed, key.as_bytes()))];
        if part.is_none() {
            let mut encoded = Vec::new();
            begin_part(&mut encoded, Update::Add, 1, None);
            push_increment(&mut encoded, key.as_bytes(), 1);
            *part = Some(PartBody::Increment { count: 1, encoded, want_values: false, stamp: None });
            left -= 1;
        }
        if left == 0 {
            break;
        }
    }
    parts.into_iter().flatten().collect()
}

/// Sends each shard's leader its part, and waits for the replies.
fn increment_each(cluster: &mut ClusterHost, parts: &[PartBody]) {
    for (shard, part) in (1..).map(ShardId).zip(parts) {
        cluster.ask_shard(cluster.leader(shard).expect("somebody leads"), shard, part.clone());
    }
    cluster.run_queued();
    cluster.run_until(|cluster| cluster.replies.len() == parts.len());
    for reply in cluster.replies.drain(..) {
        assert!(matches!(reply.body, PartResult::Incremented { .. }), "an increment has failed: {reply:?}");
    }
}

/// The bytes that groups without work send in some seconds.
fn idle_bytes(groups: u32, (name, slows_down, dead): (&str, bool, Option<usize>), seconds: u64) -> u64 {
    if !slows_down {
        let full_rate = mutant::all().find(|mutant| mutant.name == "groups-never-idle").expect("it is listed");
        return mutant::with(full_rate, || idle_bytes(groups, (name, true, dead), seconds));
    }
    let mut cluster = start(groups);
    if let Some(site) = dead {
        cluster.down.insert(site);
        // Time for elections, and to become idle again.
        cluster.advance(8 * SECOND_MICROS);
    }
    let (_, bytes) = traffic(&mut cluster, |cluster| cluster.advance(seconds * SECOND_MICROS));
    bytes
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
    let load = words.next().and_then(|name| IDLE_LOADS.into_iter().find(|(load, ..)| *load == name));
    let seconds = words.next().and_then(|word| word.parse::<u64>().ok());
    if let (Some(load), Some(seconds)) = (load, seconds) {
        return println!("{} bytes", idle_bytes(1_000, load, seconds));
    }
    if filter::matches_nothing(&["groups"]) {
        return;
    }
    compare_idle_bytes(if is_measuring() { 1_000 } else { 30 });
    let (seconds, increments) = if is_measuring() { (20, 300_000) } else { (1, 1_000) };
    println!("3 stores with a replica of every group each; the figures are totals");
    for groups in [1, 100, 1_000] {
        let mut cluster = start(groups);
        let began = Instant::now();
        let (messages, bytes) = traffic(&mut cluster, |cluster| cluster.advance(seconds * SECOND_MICROS));
        let core = began.elapsed().as_secs_f64() / seconds as f64 * 100.0;
        println!(
            "{groups:>5} groups idle, in a second:  {:>5} messages, {:>7} bytes, {core:.3} % of a core",
            messages / seconds,
            bytes / seconds
        );

        let parts = increments_of(cluster.map.founding());
        let rounds = (increments / groups).max(1);
        let began = Instant::now();
        let (messages, bytes) =
            traffic(&mut cluster, |cluster| (0..rounds).for_each(|_| increment_each(cluster, &parts)));
        let each = |total: f64| total / f64::from(rounds * groups);
        println!(
            "{groups:>5} groups busy, an increment: {:>5.2} messages, {:>7.0} bytes, {:.2} us",
            each(messages as f64),
            each(bytes as f64),
            each(began.elapsed().as_secs_f64() * 1e6)
        );
    }
}
