//! Graceful stops, in simulated time: three stores with a replica of each shard, and a network without delay.

use crate::host::{ClusterHost, location};
use crate::store::input::Input;
use dkc_cluster::FoundingMap;
use dkc_raft::Timing;
use dkc_types::ids::{FormatLevel, Micros, ShardId};

const SHARDS: u32 = 48;
const SECOND: u64 = 1_000_000;
const STEP_MICROS: u64 = 10_000;

fn running_cluster() -> ClusterHost {
    let map = FoundingMap::formatted(0, &[0, 1, 2].map(|site| (location(site).node, 1)), SHARDS, 3);
    let mut cluster = ClusterHost::of_stores(map, 3, FormatLevel::NEWEST, |config| config);
    (cluster.step_micros, cluster.wait_micros_max) = (STEP_MICROS, 5 * SECOND);
    cluster.advance(2 * SECOND);
    cluster
}

/// How long a store waits for its handovers if its runtime sets no earlier limit.
fn handover_micros_max() -> u64 {
    let timing = Timing::default();
    timing.election_micros + 2 * timing.campaign_micros()
}

fn led_shards(cluster: &ClusterHost, site: usize) -> usize {
    (0..=SHARDS).filter(|shard| cluster.leader(ShardId(*shard)) == Some(site)).count()
}

/// A stopping replica accepts leadership and passes it on at its next maintenance, so some shard is always in transit.
#[test]
fn stores_that_stop_together_give_up_passing_leadership_around() {
    for limit_micros in [SECOND / 2, 4 * SECOND] {
        let mut cluster = running_cluster();
        let until = cluster.now.plus(limit_micros);
        (0..3).for_each(|site| cluster.input(site, Input::Drain { until }));
        cluster.advance(limit_micros.min(handover_micros_max()));
        for (site, store) in cluster.stores() {
            assert!(store.is_quiet(), "store {site} still waits, and leads {} shards", led_shards(&cluster, site));
        }
    }
}

#[test]
fn a_stopping_store_waits_for_a_handover_until_the_deadline() {
    let mut cluster = running_cluster();
    let give_up_at = cluster.now.plus(handover_micros_max());
    (0..3).for_each(|site| cluster.input(site, Input::Drain { until: Micros(u64::MAX) }));
    let mut checked = 0;
    while cluster.now < give_up_at {
        for (site, store) in cluster.stores().filter(|(site, _)| led_shards(&cluster, *site) > 0) {
            assert!(!store.is_quiet(), "store {site} leads, and would exit at {}", cluster.now);
            checked += 1;
        }
        cluster.step();
    }
    assert!(checked > 0, "no store has led anything");
}

#[test]
fn a_store_that_stops_alone_hands_over_all_shards_long_before_the_deadline() {
    let mut cluster = running_cluster();
    assert!(led_shards(&cluster, 0) > 0);
    cluster.input(0, Input::Drain { until: Micros(u64::MAX) });
    cluster.settle();
    let micros = cluster.run_until(|cluster| cluster.hosts[0].store.is_quiet());
    assert_eq!(led_shards(&cluster, 0), 0);
    assert!(micros < handover_micros_max() / 4, "{micros} us");
}
