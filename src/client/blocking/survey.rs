//! Reads the status of every node of a cluster.

use super::Connection;
use crate::client::{ClientError, Options};
use crate::types::cluster::ClusterStatus;
use crate::types::ids::{NodeId, NodeNumber, ShardId};
use crate::wire::client::Status;
use std::collections::BTreeSet;
use std::thread::Builder;
use std::time::Duration;

/// A node and its status.
#[derive(Debug)]
pub struct NodeReport {
    /// Its number in the cluster. Below format level 1, its position in `cluster.toml`.
    pub number: NodeNumber,
    /// Its id.
    pub node: NodeId,
    /// Address of its first store (`host:port`).
    pub address: String,
    /// Its status, or why it could not be read.
    pub status: Result<Status, ClientError>,
}

/// The status of a cluster.
#[derive(Debug)]
pub struct Survey {
    /// Its nodes, by number.
    pub nodes: Vec<NodeReport>,
    /// All its shards, also those of which no node that answered has a replica. If any node has a child of a shard, the
    /// children are listed instead.
    pub shards: Vec<ShardId>,
    /// The controller's view. `None` if the meta shard has no leader, or the cluster has format level 0.
    pub status: Option<ClusterStatus>,
}

/// Asks one of `endpoints` which nodes there are, and then reads the status of all of them in parallel. Takes at most
/// about three times `timeout`.
///
/// # Errors
/// None of the endpoints answered.
pub fn survey(endpoints: &[String], timeout: Duration) -> Result<Survey, ClientError> {
    survey_with(&Options::new(endpoints).timeout(timeout))
}

/// Like [`survey`], with any options.
///
/// # Errors
/// None of the endpoints replied.
pub fn survey_with(options: &Options) -> Result<Survey, ClientError> {
    let mut first = Connection::open(options)?;
    let shards = first.welcome().shards.iter().map(|range| range.shard).collect();
    let (splits, mut status) = (first.welcome().map_epoch.saturating_sub(1), None);
    let mut nodes: Vec<(NodeId, String)> = Vec::new();
    for store in &first.welcome().stores {
        if nodes.iter().all(|(node, _)| *node != store.node) {
            nodes.push((store.node, store.address.clone()));
        }
    }
    let order: Vec<NodeId> = nodes.iter().map(|(node, _)| *node).collect();
    // This node is asked at the address that worked, even if the cluster knows it by another.
    let (node, address) = (first.welcome().node, first.endpoint().to_owned());
    nodes.retain(|(other, _)| *other != node);
    let cluster = first.welcome().cluster_id;
    let ask = |node: NodeId, address: &String| {
        let mut connection = Connection::open(&options.clone().with_endpoints(std::slice::from_ref(address)))?;
        let there = connection.welcome();
        if (there.cluster_id, there.node) != (cluster, node) {
            let reason = format!("node {} of cluster {:032x} answered instead", there.node, there.cluster_id.0);
            return Err(ClientError::Unreachable { reason });
        }
        connection.status()
    };
    let mut reports: Vec<NodeReport> = std::thread::scope(|scope| {
        let asked: Vec<_> = nodes
            .iter()
            .map(|(node, address)| (*node, address, Builder::new().spawn_scoped(scope, move || ask(*node, address))))
            .collect();
        let own = (node, address, first.status());
        // An answer without nodes is no failure: the cluster may have format level 0, or no leader of the meta shard.
        status = first.cluster_status().ok();
        let numbered = status.as_ref().map_or(&[][..], |status| &status.nodes);
        let number_of = |node: NodeId| {
            let known = numbered.iter().find(|known| known.description.node == node).map(|known| known.number);
            let position = order.iter().position(|other| *other == node).map_or(0, |position| position as u32 + 1);
            known.unwrap_or(NodeNumber(position))
        };
        let others = asked.into_iter().map(|(node, address, answer)| {
            let status = match answer {
                Ok(answer) => answer.join().expect("asking does not panic"),
                // The process may have reached its limit of threads.
                Err(error) => {
                    Err(ClientError::Unreachable { reason: format!("cannot start a thread to ask it: {error}") })
                }
            };
            (node, address.clone(), status)
        });
        let report = |(node, address, status)| NodeReport { number: number_of(node), node, address, status };
        others.chain([own]).map(report).collect()
    });
    reports.sort_by_key(|report| report.number);
    let stores = reports.iter().flat_map(|report| &report.status).flat_map(|status| &status.stores);
    let shards = after_splits(shards, splits, stores.flat_map(|store| &store.shards).map(|replica| replica.shard));
    Ok(Survey { nodes: reports, shards, status })
}

/// The shards of a map that has had this number of splits, after the further splits that the `replicas` prove. With N
/// founding shards, the children of shard n are N + 2n − 1 and N + 2n.
fn after_splits(mut shards: Vec<ShardId>, splits: u64, replicas: impl Iterator<Item = ShardId>) -> Vec<ShardId> {
    let Some(founders) = (shards.len() as u64).checked_sub(splits).filter(|founders| *founders > 0) else {
        return shards;
    };
    let parent_of =
        |shard: &u64| shard.checked_sub(founders).filter(|beyond| *beyond > 0).map(|beyond| beyond.div_ceil(2));
    let ancestors = |replica: ShardId| std::iter::successors(parent_of(&replica.0.into()), parent_of);
    let split: BTreeSet<u64> = replicas.flat_map(ancestors).collect();
    let mut at = 0;
    while let Some(shard) = shards.get(at).map(|shard| u64::from(shard.0)) {
        match u32::try_from(founders + 2 * shard) {
            Ok(upper) if split.contains(&shard) => drop(shards.splice(at..=at, [ShardId(upper - 1), ShardId(upper)])),
            _ => at += 1,
        }
    }
    shards
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_that_split_during_a_survey_are_replaced_by_their_children() {
        let ids = |numbers: &[u32]| numbers.iter().copied().map(ShardId).collect::<Vec<_>>();
        // Of two founding shards the map knows that the first was split. One node still has its replica.
        let after = |replicas: &[u32]| after_splits(ids(&[3, 4, 2]), 1, ids(replicas).into_iter());
        assert_eq!(after(&[0, 1, 2, 3]), ids(&[3, 4, 2]));
        assert_eq!(after(&[2, 13]), ids(&[3, 4, 5, 13, 14]));
    }
}
