//! The sizes, settings and hardware that a seed chooses for its world.

use std::sync::Arc;

use super::levels::Levels;
use super::slow::{is_sick, is_slow};
use super::{AMPLE_MEMORY_BYTES, CLUSTER};
use crate::disk::Faults;
use crate::physics::{Hardware, LinkSpeed};
use dkc_cluster::FoundingMap;
use dkc_counters::HashSecret;
use dkc_engine::store::checkpoint::CheckpointConfig;
use dkc_engine::store::checkpoint::PurgeDelay;
use dkc_engine::store::{CONTROLLER_POLL_MICROS, SessionLimits, StoreConfig};
use dkc_types::cluster::NodeDescription;
use dkc_types::ids::{FormatLevel, NodeId, StoreId};
use dkc_types::limits::{PAGE_KEYS_MAX, RAFT_HEARTBEAT_MICROS, SESSION_AGE_MICROS_DEFAULT, STORE_CACHE_BYTES_MAX};
use dkc_types::location::StoreLocation;
use dkc_types::prng::{Prng, mix};
use dkc_wal::WalConfig;

#[derive(Clone, Copy)]
pub(super) struct Shape {
    /// The replication factor, and the number of founders.
    pub(super) copies: usize,
    /// Nodes that may join.
    pub(super) spare: usize,
    /// Stores of each node.
    pub(super) stores: usize,
    pub(super) shards: u32,
    pub(super) faults: Faults,
    pub(super) levels: Levels,
}

impl Shape {
    pub(super) fn new(seed: u64, prng: &mut Prng) -> Shape {
        if is_slow(seed) {
            return Shape {
                copies: if prng.chance(1, 8) { 5 } else { 3 },
                spare: prng.below(2) as usize,
                stores: if prng.chance(1, 4) { 2 } else { 1 },
                shards: 2 + prng.below(3) as u32,
                faults: Faults::default(),
                levels: Levels { present: FormatLevel::NEWEST, last: FormatLevel::NEWEST, has_begun: false },
            };
        }
        let copies = if has_one_node(seed) { 1 } else { 3 + 2 * prng.below(2) as usize };
        Shape {
            copies,
            spare: if copies > 1 { prng.below(3) as usize } else { 0 },
            stores: 1 + prng.below(2) as usize,
            shards: 1 + prng.below(4) as u32,
            faults: Faults {
                failures_per_10k: if prng.chance(1, 4) { 1 + prng.below(60) } else { 0 },
                full: prng.chance(1, 4),
                bit_flips: prng.chance(1, 4),
            },
            levels: Levels::new(prng),
        }
    }
}

/// The hardware of each node. In many worlds with faults only the scheduler delays things, so more happens between two faults.
pub(super) fn hardware(seed: u64, nodes: usize) -> Vec<Hardware> {
    let prng = &mut Prng::new(mix(seed ^ 0x4a2d));
    match if is_slow(seed) { 0 } else { prng.below(16) } {
        0 if is_sick(seed) => vec![Hardware::random(prng, 16); nodes],
        0 => Hardware::of_nodes(prng, nodes, 1),
        1..=5 => Hardware::of_nodes(prng, nodes, 16),
        _ => vec![Hardware::default(); nodes],
    }
}

/// Short timeouts let more happen in the same time, but only fast links allow them.
pub(super) fn fit_timing(seed: u64, nodes: usize, config: &mut StoreConfig) {
    let slowest = hardware(seed, nodes).iter().fold(LinkSpeed::default(), |speed, node| speed.slower(node.link));
    if slowest.is_instant() && !mix(seed ^ 0xe1ec).is_multiple_of(4) {
        config.election_micros = Some(3 * RAFT_HEARTBEAT_MICROS);
    }
    // The interval of a server is a constant, and longer than two of the longest round trips.
    if config.controller_poll_micros < 4 * slowest.delay_micros {
        config.controller_poll_micros = CONTROLLER_POLL_MICROS;
    }
}

/// Every fourth world has one node.
pub(super) fn has_one_node(seed: u64) -> bool {
    seed.is_multiple_of(4)
}

/// What the stores of this many nodes, with this many stores each, have in common.
pub(super) fn store_config(
    prng: &mut Prng,
    map: Arc<FoundingMap>,
    (nodes, stores): (usize, usize),
    level: FormatLevel,
) -> StoreConfig {
    StoreConfig {
        cluster: CLUSTER,
        node: NodeId(1),
        store: StoreId(0),
        founding_map: map,
        stores: (1..=nodes as u64)
            .flat_map(|node| (0..stores).map(move |store| (NodeId(node), StoreId(store as u16))))
            .map(|(node, store)| StoreLocation { node, store })
            .collect(),
        founders: Arc::new([]),
        is_factor_chosen: false,
        description: NodeDescription::default(),
        cluster_state: Arc::default(),
        controller_poll_micros: 40_000 << prng.below(6),
        wal: WalConfig { segment_bytes: 64 << 10, write_bytes_max: 8 << 10, keeps_all: false },
        checkpoints: checkpoints(prng),
        purge_delay: PurgeDelay { steady_micros: 200_000, turn_micros: 0 },
        scrub_every_micros: 0,
        election_micros: None,
        page_keys_max: if prng.chance(1, 4) { PAGE_KEYS_MAX } else { 1 + prng.below(5) as usize },
        // A run has few reads of each table, and most of them should meet an index or its build.
        scans_before_index: 1,
        sketch_members_max: prng.chance(7, 8).then(|| 4 << prng.below(5).saturating_sub(2)),
        // Each start of a node chooses its own.
        compression: None,
        // In most runs a follower that lags only a little already needs a checkpoint.
        cache_bytes_max: if prng.chance(1, 4) { STORE_CACHE_BYTES_MAX } else { 1 << prng.below(14) },
        memory_bytes_max: u64::MAX,
        secret: HashSecret([prng.bits(), prng.bits()]),
        session_age_micros: if prng.chance(1, 2) { 1_000_000 << prng.below(5) } else { SESSION_AGE_MICROS_DEFAULT },
        session_limits: session_limits(prng),
        level,
        adopted_level: level,
    }
}

/// The memory of each node's stores. In some worlds it differs, and some nodes have too little.
pub(super) fn memory_limits(prng: &mut Prng, nodes: usize) -> Vec<Option<u64>> {
    let kind = prng.below(16);
    let limit = |_| match kind {
        0 => Some(1),
        1..=2 if prng.chance(1, 3) => Some(1 << (10 + prng.below(8))),
        1..=3 => Some(AMPLE_MEMORY_BYTES << prng.below(3)),
        _ => None,
    };
    (0..nodes).map(limit).collect()
}

/// Mostly room for few sessions, or for few of their replies.
fn session_limits(prng: &mut Prng) -> SessionLimits {
    match prng.below(4) {
        0 => SessionLimits::default(),
        1 => SessionLimits {
            evictable_micros: 1_000_000 << prng.below(4),
            idle_bytes_max: 0,
            ..SessionLimits::default()
        },
        _ => {
            let evictable_micros = 1_000_000 << prng.below(4);
            SessionLimits { open_max: 8, spare: 2, evictable_micros, ..SessionLimits::default() }
        }
    }
}

/// Mostly small and frequent checkpoints, sometimes slow ones, or none at all.
fn checkpoints(prng: &mut Prng) -> CheckpointConfig {
    let log_bytes = if prng.chance(1, 6) { u64::MAX } else { 256 << prng.below(6) };
    // Even the slowest rate sends the chunks of a checkpoint before followers stop waiting for them. `limits.rs`
    // asserts the same of the rates that can be configured.
    let exponent = 13 + prng.below(21);
    // Half of the worlds have a hard limit. The others have the default mode of a node with 64 stores.
    let headroom = if exponent.is_multiple_of(2) { 1 } else { 8 };
    CheckpointConfig { log_bytes, bytes_per_second: headroom << exponent, share_bytes_per_second: 1 << exponent }
}
