//! The table of shards in `dkc status`: the leader of each, and how far the other replicas lag.

use super::status::printable;
use dkc::client::blocking::Survey;
use dkc::client::blocking::health::Leader;
use dkc::types::ids::{NodeId, ShardId, Term};
use dkc::types::plural::counted;
use dkc::types::status::PeerStatus;
use indicatif::HumanCount;
use std::collections::BTreeMap;
use std::io::{self, Write};

/// If there are more shards, only those with a problem are listed.
const SHARDS_LISTED_MAX: usize = 64;
/// Maximum number of shards with a problem that are listed then.
const PROBLEMS_LISTED_MAX: usize = 20;

/// Prints the table. With `details` it has every shard.
pub(super) fn write(out: &mut impl Write, cluster: &Survey, details: bool) -> io::Result<()> {
    let rows = cluster.shard_leaders();
    if details || rows.len() <= SHARDS_LISTED_MAX {
        return write_rows(out, cluster, rows.into_iter());
    }

    let leaderless = cluster.leaderless_shards();
    let unseen = rows.values().filter(|leader| leader.is_none()).count() - leaderless.len();
    let has_problem = |shard: &ShardId, leader: &Leader<'_>| {
        leaderless.contains(shard) || leader.is_some_and(|(_, status)| status.is_under_replicated())
    };
    let problems = rows.iter().filter(|(shard, leader)| has_problem(shard, leader)).count();
    let shards = rows.len();
    let keys = counted(HumanCount(rows.values().flatten().map(|(_, status)| status.keys).sum()), "key");
    if problems == 0 && unseen > 0 {
        return writeln!(out, "\n{unseen} of {shards} shards cannot be checked from here; --details lists all shards");
    }
    if problems == 0 {
        return writeln!(
            out,
            "\n{shards} shards with {keys}, all with a leader and all replicas; --details lists them"
        );
    }
    write_rows(
        out,
        cluster,
        rows.into_iter().filter(|(shard, leader)| has_problem(shard, leader)).take(PROBLEMS_LISTED_MAX),
    )?;
    writeln!(out, "{problems} of {shards} shards lack a leader or a replica; --details lists all shards")
}

/// Prints a table with a line for each shard: its leader, and how far the other replicas are behind.
fn write_rows<'a>(
    out: &mut impl Write,
    cluster: &Survey,
    rows: impl Iterator<Item = (ShardId, Leader<'a>)>,
) -> io::Result<()> {
    // The leaders that followers report. Such a leader may itself not answer.
    let mut reported_leaders: BTreeMap<ShardId, (Term, NodeId)> = BTreeMap::new();
    for shard in cluster.statuses().flat_map(|status| &status.stores).flat_map(|store| &store.shards) {
        if let Some(leader) = shard.leader {
            let known = reported_leaders.entry(shard.shard).or_default();
            *known = (*known).max((shard.term, leader.node));
        }
    }

    let address = |node: NodeId| {
        let known = cluster.nodes.iter().find(|report| report.node == node);
        known.map_or_else(|| node.to_string(), |report| printable(&report.address))
    };

    writeln!(
        out,
        "\n{:>5} {:>22} {:>6} {:>14} {:>14}  other replicas",
        "shard", "led by", "term", "committed", "keys"
    )?;
    let leaderless = cluster.leaderless_shards();
    for (shard, leader) in rows {
        let Some((node, status)) = leader else {
            match reported_leaders.get(&shard) {
                Some((_, node)) => writeln!(out, "{shard:>5} {:>22}  reported by followers", address(*node))?,
                None if leaderless.contains(&shard) => writeln!(out, "{shard:>5} {:>22}", "NO LEADER")?,
                None => writeln!(out, "{shard:>5} {:>22}", "not known here")?,
            }
            continue;
        };

        let peer = |peer: &PeerStatus| {
            let node = address(peer.place.node);
            let behind = status.last_index.0.saturating_sub(peer.matched_index.0);
            match peer {
                PeerStatus { is_lost: true, .. } => format!("{node} HAS LOST ITS LOG"),
                _ if !peer.is_present() => format!("{node} UNREACHABLE for {} s", peer.silent_micros / 1_000_000),
                _ if behind == 0 => format!("{node} up to date"),
                _ => format!("{node} {} behind", HumanCount(behind)),
            }
        };
        writeln!(
            out,
            "{shard:>5} {:>22} {:>6} {:>14} {:>14}  {}",
            address(node),
            status.term.0,
            HumanCount(status.commit_index.0).to_string(),
            HumanCount(status.keys).to_string(),
            status.peers.iter().map(peer).collect::<Vec<_>>().join(", ")
        )?;
    }
    Ok(())
}
