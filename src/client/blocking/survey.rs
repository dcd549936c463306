//! Reads the status of every node of a cluster.

use super::Connection;
use crate::{ClientError, Options};
use dkc_types::cluster::ClusterStatus;
use dkc_types::disk_io::DiskIo;
use dkc_types::ids::{ClusterId, NodeId, NodeNumber, ShardId};
use dkc_types::quota::QuotaUse;
use dkc_types::user::Right;
use dkc_types::warning::WarningKind;
use dkc_wire::calls::Control;
use dkc_wire::calls::hot_keys::{HotKeyList, SampleKeys};
use dkc_wire::calls::local_state::{LocalState, ReadLocalState};
use dkc_wire::calls::quotas::{QuotaUseList, ReadQuotaUse};
use dkc_wire::calls::user_load::{ReadUserLoad, UserLoadList};
use dkc_wire::client::{STATUS_CLIENT_NAME, Status, Welcome};
use std::collections::{BTreeMap, BTreeSet};
use std::thread::Builder;
use std::time::Duration;

/// A node and its status.
#[derive(Debug)]
pub struct NodeReport {
    /// Its number in the cluster.
    pub number: NodeNumber,
    /// Its id.
    pub node: NodeId,
    /// Address of its first store (`host:port`).
    pub address: String,
    /// Its status, or why it could not be read.
    pub status: Result<Status, ClientError>,
}

impl NodeReport {
    /// Makes this node sample the keys that its clients send, or reads that sample, on a new connection.
    ///
    /// # Errors
    /// The node has not replied in the survey, or does not now. [`ClientError::Refused`] without the `admin`
    /// permission.
    pub fn sample_keys(&self, options: &Options, call: SampleKeys) -> Result<HotKeyList, ClientError> {
        let cluster = self.status.as_ref().map_err(Clone::clone)?.cluster_id;
        connect(options, cluster, self.node, self.address.clone())?.read_call(call)
    }
}

/// The status of a cluster.
#[derive(Debug)]
pub struct Survey {
    /// Its nodes, by number.
    pub nodes: Vec<NodeReport>,
    /// All its shards, including those without a replica on a node that replied. If any node has a child of a shard,
    /// the children are listed instead.
    pub shards: Vec<ShardId>,
    /// The controller's view. `None` if the meta shard has no leader, or the user lacks the `monitor` permission.
    pub status: Option<ClusterStatus>,
}

/// A memory quota, with its use in the fullest store of all nodes that have replied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaReport {
    /// The node of that store.
    pub node: NodeNumber,
    /// The quota and its use.
    pub usage: QuotaUse,
}

impl QuotaReport {
    /// The use of a quota on a node.
    #[must_use]
    pub fn new(node: NodeNumber, usage: QuotaUse) -> QuotaReport {
        QuotaReport { node, usage }
    }
}

/// Asks one of `endpoints` which nodes there are, and then reads the status of all of them in parallel. Takes at most
/// about five times `timeout`.
///
/// # Errors
/// None of the endpoints replied.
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
    quotas: Vec<QuotaReport>,
    reads_user_load: bool,
    user_load: BTreeMap<NodeId, UserLoadList>,
}

/// What one node says about itself.
struct NodeReply {
    status: Status,
    quota_use: QuotaUseList,
    user_load: Option<UserLoadList>,
}

impl Surveyor {
    /// It connects at the first survey. Nodes reply to its client name even at their connection limit.
    #[must_use]
    pub fn new(options: Options) -> Surveyor {
        let options = options.client_name(STATUS_CLIENT_NAME);
        Surveyor {
            options,
            connections: BTreeMap::new(),
            disk_io: BTreeMap::new(),
            quotas: Vec::new(),
            reads_user_load: false,
            user_load: BTreeMap::new(),
        }
    }

    /// Its surveys also read the busiest users of each node. That needs the `monitor` permission.
    #[must_use]
    pub fn with_user_load(self) -> Surveyor {
        Surveyor { reads_user_load: true, ..self }
    }

    /// The busiest users of each node that has replied in the last survey.
    #[must_use]
    pub fn user_load(&self) -> &BTreeMap<NodeId, UserLoadList> {
        &self.user_load
    }

    /// The disk back end of each node that has named it in the last survey.
    #[must_use]
    pub fn disk_io(&self) -> &BTreeMap<NodeId, DiskIo> {
        &self.disk_io
    }

    /// The memory quotas in the last survey, by pattern. Users without the `monitor` permission get only their own.
    #[must_use]
    pub fn quotas(&self) -> &[QuotaReport] {
        &self.quotas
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
        let mut kept = std::mem::take(&mut self.connections);
        let options = &self.options;
        let reads_user_load = self.reads_user_load;
        self.user_load.clear();
        let mut replies = Vec::new();
        let mut status = None;
        let mut quota_uses = BTreeMap::new();
        std::thread::scope(|scope| {
            let request = |&(node, address): &(NodeId, &str)| {
                let connection = kept.remove(&node);
                let address = address.to_owned();
                let cluster = welcome.cluster_id;
                let endpoint = address.clone();
                let read = move || {
                    let mut connection = connection.map_or_else(|| connect(options, cluster, node, endpoint), Ok)?;
                    read_node(&mut connection, reads_user_load).map(|reply| (reply, connection))
                };
                (node, address, Builder::new().spawn_scoped(scope, read))
            };
            let threads: Vec<_> = nodes.iter().filter(|(node, _)| *node != welcome.node).map(request).collect();
            // The address that has worked counts, even if the cluster knows this node by another one.
            let mut note = |node, NodeReply { status, quota_use, user_load }| {
                quota_uses.insert(node, quota_use);
                self.user_load.extend(user_load.map(|list| (node, list)));
                status
            };
            let reply = read_node(&mut first, reads_user_load).map(|reply| note(welcome.node, reply));
            replies.push((welcome.node, first.endpoint().to_owned(), reply));
            // An error is no failure: the meta shard may have no leader. But a request without the permission
            // would be audited.
            if !first.lacks_permission(Right::Monitor) {
                status = first.cluster_status().ok();
            }
            for (node, address, thread) in threads {
                // The process may have reached its limit of threads.
                let no_thread =
                    |error| ClientError::Unreachable { reason: format!("cannot start a thread to ask it: {error}") };
                let reply = thread.map_err(no_thread).and_then(|thread| thread.join().expect("reading does not panic"));
                let keep = |(reply, connection)| {
                    self.connections.insert(node, connection);
                    note(node, reply)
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

        // Without the controller's view, the numbers come from the first node's copy of the cluster state. If that node
        // has none, a number is the position in the welcome, as in a cluster that has never lost a node.
        let numbered = status.as_ref().map_or(&[][..], |status| &status.nodes);
        let reported = |node| numbered.iter().find(|known| known.description.node == node).map(|known| known.number);
        let lacks_numbers = nodes.iter().any(|(node, _)| reported(*node).is_none());
        let has_replied = replies.first().is_some_and(|(.., status)| status.is_ok());
        let copy = if lacks_numbers && has_replied { read_numbers(options, &first) } else { None };
        let number_of = |node: NodeId| {
            let known = reported(node).or_else(|| copy.as_ref()?.number_of(node));
            let position = nodes.iter().position(|(other, _)| *other == node).map_or(0, |position| position as u32 + 1);
            known.unwrap_or(NodeNumber(position))
        };
        let report = |(node, address, status)| NodeReport { number: number_of(node), node, address, status };
        let mut reports: Vec<NodeReport> = replies.into_iter().map(report).collect();
        reports.sort_by_key(|report| report.number);
        self.quotas = fullest_stores(&quota_uses.into_iter().map(|(node, uses)| (number_of(node), uses)).collect());

        // Shards may have split since the welcome.
        let stores = reports.iter().flat_map(|report| &report.status).flat_map(|status| &status.stores);
        let replicas = stores.flat_map(|store| &store.shards).map(|replica| replica.shard);
        let shards = welcome.shards.iter().map(|range| range.shard).collect();
        let shards = after_splits(shards, welcome.map_epoch.saturating_sub(1), replicas);
        Ok(Survey { nodes: reports, shards, status })
    }
}

/// Reads the status of a node, its use of the memory quotas, and its busiest users.
fn read_node(connection: &mut Connection, reads_user_load: bool) -> Result<NodeReply, ClientError> {
    let status = connection.status()?;
    let quota_use = unless_refused(connection.quota_use())?;
    let user_load = reads_user_load.then(|| unless_refused(connection.read_call(ReadUserLoad))).transpose()?;
    Ok(NodeReply { status, quota_use, user_load })
}

/// The reply to a call, or an empty one if the node has refused it.
fn unless_refused<T: Default>(result: Result<T, ClientError>) -> Result<T, ClientError> {
    match result {
        Err(ClientError::Refused { .. } | ClientError::Unavailable { .. }) => Ok(T::default()),
        result => result,
    }
}

/// Reads the numbers of all nodes from the node of a connection. It connects again, because a request that has timed
/// out ends its connection.
fn read_numbers(options: &Options, earlier: &Connection) -> Option<LocalState> {
    let Welcome { cluster_id, node, .. } = *earlier.welcome();
    let mut connection = connect(options, cluster_id, node, earlier.endpoint().to_owned()).ok()?;
    connection.read_call(ReadLocalState::Nodes).ok()
}

/// Finds the fullest store of each quota, in the replies of all nodes.
fn fullest_stores(nodes: &BTreeMap<NodeNumber, QuotaUseList>) -> Vec<QuotaReport> {
    let fullest = nodes.values().cloned().fold(QuotaUseList::default(), ReadQuotaUse::combine);
    let report = |usage: QuotaUse| {
        let (node, _) = nodes.iter().find(|(_, uses)| uses.quotas.contains(&usage))?;
        Some(QuotaReport::new(*node, usage))
    };
    fullest.quotas.into_iter().filter_map(report).collect()
}

fn lacks_connections(status: &Status) -> bool {
    status.stores.iter().flat_map(|store| &store.warnings).any(|warning| warning.kind == WarningKind::Connections)
}

/// Connects to one node, and checks that no other node has its address now.
fn connect(options: &Options, cluster: ClusterId, node: NodeId, address: String) -> Result<Connection, ClientError> {
    let connection = Connection::open(&options.clone().with_endpoints(&[address]))?;
    let there = connection.welcome();
    if (there.cluster_id, there.node) != (cluster, node) {
        let reason = format!("node {} of cluster {:032x} replied instead", there.node, there.cluster_id.0);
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
    use dkc_types::ids::StoreId;
    use dkc_types::quota::QuotaSize;

    #[test]
    fn each_quota_is_reported_with_its_fullest_store() {
        let used = |pattern: &str, used_bytes, bytes_max| {
            QuotaUse::new(pattern.parse().expect("a pattern"), QuotaSize::Share(100), StoreId(0), used_bytes, bytes_max)
        };
        let nodes = [
            (1, vec![used("a", 50, 100), used("b", 9, 100)]),
            (2, vec![]),
            (3, vec![used("a", 60, 200), used("b", 20, 200)]),
        ];
        let nodes = nodes.map(|(number, quotas)| (NodeNumber(number), QuotaUseList::new(quotas)));
        let expected = [(1, used("a", 50, 100)), (3, used("b", 20, 200))];
        assert_eq!(
            fullest_stores(&nodes.into()),
            expected.map(|(node, usage)| QuotaReport::new(NodeNumber(node), usage))
        );
    }

    #[test]
    fn shards_that_split_during_a_survey_are_replaced_by_their_children() {
        let ids = |numbers: &[u32]| numbers.iter().copied().map(ShardId).collect::<Vec<_>>();
        // Of two founding shards the map knows that the first was split. One node still has its replica.
        let after = |replicas: &[u32]| after_splits(ids(&[3, 4, 2]), 1, ids(replicas).into_iter());
        assert_eq!(after(&[0, 1, 2, 3]), ids(&[3, 4, 2]));
        assert_eq!(after(&[2, 13]), ids(&[3, 4, 5, 13, 14]));
    }
}
