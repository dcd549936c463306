//! Reads the status of every node of a cluster.

use super::Connection;
use crate::client::{ClientError, Options};
use crate::types::cluster::ClusterStatus;
use crate::types::disk_io::DiskIo;
use crate::types::ids::{ClusterId, NodeId, NodeNumber, ShardId};
use crate::types::warning::WarningKind;
use crate::wire::client::{STATUS_CLIENT_NAME, Status};
use std::collections::{BTreeMap, BTreeSet};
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
    Surveyor::new(options.clone()).survey()
}

/// Makes one survey after another. It keeps its connections, so a node does not have to accept a new one each time.
#[derive(Debug)]
pub struct Surveyor {
    options: Options,
    connections: BTreeMap<NodeId, Connection>,
    disk_io: BTreeMap<NodeId, DiskIo>,
}

impl Surveyor {
    /// It connects at the first survey. Its client name is one that even a node without room for connections answers.
    #[must_use]
    pub fn new(options: Options) -> Surveyor {
        let options = options.client_name(STATUS_CLIENT_NAME);
        Surveyor { options, connections: BTreeMap::new(), disk_io: BTreeMap::new() }
    }

    /// The disk back end of each node that has named it in the last survey.
    #[must_use]
    pub fn disk_io(&self) -> &BTreeMap<NodeId, DiskIo> {
        &self.disk_io
    }

    /// Like [`survey`]. Reports a node as unreachable if its connection has broken since the last call.
    ///
    /// # Errors
    /// None of the endpoints replied.
    pub fn survey(&mut self) -> Result<Survey, ClientError> {
        // Only a new connection gets the present nodes and shards.
        let mut first = Connection::open(&self.options)?;
        let welcome = first.welcome().clone();
        let mut nodes: Vec<(NodeId, &str)> = Vec::new();
        for store in &welcome.stores {
            if nodes.iter().all(|(node, _)| *node != store.node) {
                nodes.push((store.node, &store.address));
            }
        }

        // Each other node gets a thread, so that all silent ones together cost one timeout.
        let (mut kept, options) = (std::mem::take(&mut self.connections), &self.options);
        let (mut replies, mut status) = (Vec::new(), None);
        std::thread::scope(|scope| {
            let request = |&(node, address): &(NodeId, &str)| {
                let (connection, address, cluster) = (kept.remove(&node), address.to_owned(), welcome.cluster_id);
                let endpoint = address.clone();
                let read = move || {
                    let mut connection = connection.map_or_else(|| connect(options, cluster, node, endpoint), Ok)?;
                    connection.status().map(|status| (status, connection))
                };
                (node, address, Builder::new().spawn_scoped(scope, read))
            };
            let threads: Vec<_> = nodes.iter().filter(|(node, _)| *node != welcome.node).map(request).collect();
            // The address that has worked counts, even if the cluster knows this node by another one.
            replies.push((welcome.node, first.endpoint().to_owned(), first.status()));
            // An error is no failure: the cluster may have format level 0, or no leader of the meta shard.
            status = first.cluster_status().ok();
            for (node, address, thread) in threads {
                // The process may have reached its limit of threads.
                let no_thread =
                    |error| ClientError::Unreachable { reason: format!("cannot start a thread to ask it: {error}") };
                let reply = thread.map_err(no_thread).and_then(|thread| thread.join().expect("reading does not panic"));
                let keep = |(status, connection)| {
                    self.connections.insert(node, connection);
                    status
                };
                replies.push((node, address, reply.map(keep)));
            }
        });
        let connections = self.connections.iter().chain([(&welcome.node, &first)]);
        self.disk_io = connections.filter_map(|(node, connection)| Some((*node, connection.disk_io()?))).collect();

        // A node without room closes the connection after one survey.
        for (node, ..) in replies.iter().filter(|(.., status)| status.as_ref().is_ok_and(lacks_connections)) {
            self.connections.remove(node);
        }

        // Without the controller's view, a node's number is its position in the welcome.
        let numbered = status.as_ref().map_or(&[][..], |status| &status.nodes);
        let number_of = |node: NodeId| {
            let known = numbered.iter().find(|known| known.description.node == node).map(|known| known.number);
            let position = nodes.iter().position(|(other, _)| *other == node).map_or(0, |position| position as u32 + 1);
            known.unwrap_or(NodeNumber(position))
        };
        let report = |(node, address, status)| NodeReport { number: number_of(node), node, address, status };
        let mut reports: Vec<NodeReport> = replies.into_iter().map(report).collect();
        reports.sort_by_key(|report| report.number);

        // Shards may have split since the welcome.
        let stores = reports.iter().flat_map(|report| &report.status).flat_map(|status| &status.stores);
        let replicas = stores.flat_map(|store| &store.shards).map(|replica| replica.shard);
        let shards = welcome.shards.iter().map(|range| range.shard).collect();
        let shards = after_splits(shards, welcome.map_epoch.saturating_sub(1), replicas);
        Ok(Survey { nodes: reports, shards, status })
    }
}

fn lacks_connections(status: &Status) -> bool {
    status.stores.iter().flat_map(|store| &store.warnings).any(|warning| warning.kind == WarningKind::Connections)
}

/// Connects to one node, and checks that no other node has its address now.
fn connect(options: &Options, cluster: ClusterId, node: NodeId, address: String) -> Result<Connection, ClientError> {
    let connection = Connection::open(&options.clone().with_endpoints(&[address]))?;
    let there = connection.welcome();
    if (there.cluster_id, there.node) != (cluster, node) {
        let reason = format!("node {} of cluster {:032x} answered instead", there.node, there.cluster_id.0);
        return Err(ClientError::Unreachable { reason });
    }
    Ok(connection)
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
