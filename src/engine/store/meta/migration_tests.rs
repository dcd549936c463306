//! The migration of a cluster below [`FormatLevel::OLDEST`], with a crash after each of its steps.

use std::sync::Arc;

use crate::host::ClusterHost;
use crate::store::StoreConfig;
use dkc_cluster::FoundingMap;
use dkc_testkit::mutant::assert_caught;
use dkc_types::cluster::NodeDescription;
use dkc_types::ids::{FormatLevel, NodeId, ShardId};

/// A cluster that was created at an older format level, just after all its nodes have restarted with this version.
fn restarted(level: FormatLevel, nodes: usize) -> ClusterHost {
    let describe = |node| NodeDescription { node: NodeId(node), stores: 1, ..NodeDescription::default() };
    let founders: Arc<[NodeDescription]> = (1..=nodes as u64).map(describe).collect();
    let stores: Vec<_> = founders.iter().map(|founder| (founder.node, 1)).collect();
    let map = FoundingMap::formatted_at(level, 1, &stores, 1, nodes);
    let mut cluster = ClusterHost::of_stores(map, nodes, level, |config| StoreConfig {
        founders: Arc::clone(&founders),
        description: describe(config.node.0),
        ..config
    });
    cluster.run_until(|cluster| cluster.leader(ShardId::META).is_some());
    cluster.advance(100_000);
    assert!(cluster.hosts.iter().all(|host| host.gateway.level() == level));

    for site in 0..nodes {
        cluster.hosts[site].config.adopted_level = FormatLevel::OLDEST;
        cluster.restart(site);
    }
    cluster
}

fn serves(cluster: &ClusterHost) -> bool {
    cluster.hosts.iter().all(|host| host.gateway.level() >= FormatLevel::OLDEST && host.store.is_ready())
}

/// Runs turns of single stores, and lets time pass whenever none has anything to do. Returns whether the cluster serves.
fn run_turns(cluster: &mut ClusterHost, mut turns: usize) -> bool {
    let began = cluster.now;
    while !serves(cluster) {
        let mut has_worked = false;
        for site in 0..cluster.hosts.len() {
            if turns == 0 {
                return false;
            }
            let is_step = cluster.turn(site);
            turns -= usize::from(is_step);
            has_worked |= is_step;
        }
        if !has_worked {
            cluster.now = cluster.now.plus(10_000);
            assert!(cluster.now < began.plus(60_000_000), "the migration does not end");
        }
    }
    true
}

fn migrate(level: FormatLevel, nodes: usize) {
    for turns in 0.. {
        let mut cluster = restarted(level, nodes);
        let is_last = run_turns(&mut cluster, turns);
        (0..nodes).for_each(|site| cluster.restart(site));
        assert!(run_turns(&mut cluster, usize::MAX));
        let levels: Vec<_> = cluster.hosts.iter().map(|host| host.gateway.level()).collect();
        assert_eq!(levels, vec![FormatLevel::OLDEST; nodes], "level {level}, crash after {turns} turns");
        if is_last {
            return assert!(turns > 0, "the cluster served before it was migrated");
        }
    }
}

#[test]
fn the_next_start_completes_an_interrupted_migration() {
    (0..FormatLevel::OLDEST.0).for_each(|level| migrate(FormatLevel(level), 1));
    [FormatLevel::FIRST, FormatLevel::TIMES, FormatLevel(12)].into_iter().for_each(|level| migrate(level, 3));
    for mutant in ["old-data-not-migrated", "migrated-to-the-newest-level"] {
        assert_caught(mutant, || migrate(FormatLevel::FIRST, 1));
    }
}
