//! Reads the status of every node of a cluster.

use super::Connection;
use crate::client::{ClientError, Options};
use crate::types::ids::{NodeId, NodeNumber, ShardId};
use crate::wire::client::Status;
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
    /// All its shards, also those of which no node that answered has a replica.
    pub shards: Vec<ShardId>,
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
        let numbered = first.cluster_status().map(|status| status.nodes).unwrap_or_default();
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
    Ok(Survey { nodes: reports, shards })
}
