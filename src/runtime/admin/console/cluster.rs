//! The reply to `/console/cluster`: health, load, nodes, shards, memory quotas and users. It has no keys. It may
//! name namespaces and users, as `/metrics` does for the same viewers.
//!
//! Rates and latencies are those since the previous survey. The browser keeps their history.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::users::UsersView;
use crate::client::blocking::health::{Finding, Health, Leader};
use crate::client::blocking::{NodeReport, QuotaReport, Survey};
use crate::cluster::state::ClusterState;
use crate::types::cluster::{NodeState, NodeStatus};
use crate::types::escape::{escape, escape_for_display};
use crate::types::ids::{NodeId, NodeNumber, ShardId, StoreId};
use crate::types::latency::LatencyHistogram;
use crate::types::status::{PeerStatus, StoreStatus};
use crate::wire::calls::user_load::UserLoadList;
use crate::wire::client::Status;

/// Maximum number of findings in a reply.
const FINDINGS_MAX: usize = 8;
/// While all nodes are reachable, a shard may lack a leader for this long before that is a problem.
const ELECTION_MICROS_MAX: u64 = 3_000_000;

/// `page.js` has the same types.
#[derive(Serialize)]
struct ClusterView {
    /// The node that has made the view, and how long it has been running.
    node: NodeNumber,
    uptime_micros: u64,
    cluster_id: String,
    summary: String,
    findings: Vec<Finding>,
    findings_omitted: usize,
    load: Option<LoadView>,
    /// From the controller, like all that is about moves.
    splits_pending: u32,
    is_balancing: bool,
    nodes: Vec<NodeView>,
    shards: Vec<ShardView>,
    /// The shards that have only just lost their leader.
    electing: BTreeSet<ShardId>,
    quotas: Vec<QuotaView>,
    users: UsersView,
}

/// A memory quota in its fullest store.
#[derive(Serialize)]
struct QuotaView {
    /// Empty for the default namespace.
    pattern: String,
    size: String,
    node: NodeNumber,
    store: StoreId,
    /// Bytes used, and the store's part of the quota.
    memory: (u64, u64),
    state: &'static str,
}

impl QuotaView {
    fn of(QuotaReport { node, usage, .. }: &QuotaReport) -> QuotaView {
        let state = match usage {
            _ if usage.is_reached() => "reached",
            _ if usage.is_almost_reached() => "almost reached",
            _ => "",
        };
        QuotaView {
            pattern: escape_for_display(usage.quota.pattern.as_str().as_bytes()),
            size: usage.quota.size.to_string(),
            node: *node,
            store: usage.store,
            memory: (usage.used_bytes, usage.bytes_max),
            state,
        }
    }
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct LoadView {
    /// Keys per second.
    increments: u64,
    reads: u64,
    /// The 99th percentiles, microseconds. `None` if there was nothing to measure.
    increment_p99: Option<u64>,
    log_p99: Option<u64>,
}

#[derive(Serialize)]
struct NodeView {
    number: NodeNumber,
    address: String,
    zone: String,
    state: &'static str,
    /// Replicas and bytes that still have to reach or leave it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending: Option<(u32, u64)>,
    #[serde(flatten)]
    reply: NodeReply,
}

#[derive(Serialize)]
#[serde(untagged)]
enum NodeReply {
    /// Memory is bytes used and their limit; disk is bytes free and in all.
    Status {
        version: String,
        uptime_seconds: u64,
        memory: (u64, u64),
        disk: (u64, u64),
        load: Option<LoadView>,
    },
    Unreachable {
        error: String,
        last_seen_seconds: Option<u64>,
    },
}

/// A shard, its leader, its number of keys, and the nodes of its other replicas: voters, learners, and missing ones.
/// It is an array, because there may be thousands.
#[derive(Serialize)]
struct ShardView(ShardId, Option<NodeNumber>, u64, Vec<NodeNumber>, Vec<NodeNumber>, Vec<NodeNumber>);

/// What nodes have done between two surveys.
#[derive(Default)]
struct Load {
    increments_per_second: f64,
    reads_per_second: f64,
    increment_latency: LatencyHistogram,
    log_write_latency: LatencyHistogram,
}

impl Load {
    /// Adds a node. Returns `None` if it has restarted.
    fn add(&mut self, earlier: &Status, later: &Status) -> Option<()> {
        let micros = later.uptime_micros.checked_sub(earlier.uptime_micros).filter(|micros| *micros > 0)?;
        let seconds = micros as f64 / 1e6;
        for store in &later.stores {
            let Some(before) = earlier.stores.iter().find(|before| before.store == store.store) else { continue };
            self.increments_per_second +=
                store.keys_incremented.saturating_sub(before.keys_incremented) as f64 / seconds;
            self.reads_per_second += store.keys_read.saturating_sub(before.keys_read) as f64 / seconds;
            self.increment_latency.add_difference(&before.increment_latency, &store.increment_latency);
            self.log_write_latency.add_difference(&before.log_write_latency, &store.log_write_latency);
        }
        Some(())
    }

    /// The load of these nodes together. `None` if that of none is known.
    fn of<'a>(nodes: impl IntoIterator<Item = &'a Status>, previous: &BTreeMap<NodeId, Status>) -> Option<LoadView> {
        let mut load = Load::default();
        let known = nodes.into_iter().filter_map(|status| load.add(previous.get(&status.node)?, status)).count();
        (known > 0).then(|| LoadView {
            increments: load.increments_per_second.round() as u64,
            reads: load.reads_per_second.round() as u64,
            increment_p99: load.increment_latency.quantile_micros(0.99),
            log_p99: load.log_write_latency.quantile_micros(0.99),
        })
    }
}

/// Turns one survey after another into JSON.
pub(super) struct Viewer {
    own: NodeId,
    previous: BTreeMap<NodeId, Status>,
    /// The uptime of this node when each shard without a leader was first seen so.
    leaderless_since: BTreeMap<ShardId, u64>,
}

impl Viewer {
    /// For the console of this node.
    pub(super) fn new(own: NodeId) -> Viewer {
        Viewer { own, previous: BTreeMap::new(), leaderless_since: BTreeMap::new() }
    }

    /// `state` is the node's copy of the cluster state. It has numbers and zones also when there is no controller.
    pub(super) fn render(
        &mut self,
        mut survey: Survey,
        quotas: &[QuotaReport],
        user_load: &BTreeMap<NodeId, UserLoadList>,
        state: &ClusterState,
    ) -> String {
        let mut numbers = BTreeMap::new();
        for node in &mut survey.nodes {
            let number = state.find(node.node).map_or(node.number, |(number, _)| number);
            numbers.insert(node.number, number);
            node.number = number;
        }
        let mut quotas = quotas.to_vec();
        quotas.iter_mut().for_each(|quota| quota.node = numbers.get(&quota.node).copied().unwrap_or(quota.node));

        survey.nodes.sort_by_key(|node| node.number);
        let users = UsersView::of(&survey, user_load);
        let json = serde_json::to_string(&self.cluster(&survey, &quotas, users, state))
            .expect("numbers and text are always JSON");
        self.previous = survey.nodes.into_iter().filter_map(|node| Some((node.node, node.status.ok()?))).collect();
        json
    }

    /// Notes which shards have no leader. Returns those for which that is still normal.
    fn track_elections(&mut self, survey: &Survey, now_micros: u64) -> BTreeSet<ShardId> {
        let leaderless = survey.shard_leaders().into_iter().filter(|(_, leader)| leader.is_none());
        let since = |(id, _)| (id, self.leaderless_since.get(&id).copied().unwrap_or(now_micros));
        self.leaderless_since = leaderless.map(since).collect();
        let are_reachable = survey.nodes.iter().all(|node| node.status.is_ok());
        let is_normal = |since: u64| are_reachable && now_micros.saturating_sub(since) < ELECTION_MICROS_MAX;
        self.leaderless_since.iter().filter(|(_, since)| is_normal(**since)).map(|(id, _)| *id).collect()
    }

    fn cluster(
        &mut self,
        survey: &Survey,
        quotas: &[QuotaReport],
        users: UsersView,
        state: &ClusterState,
    ) -> ClusterView {
        let numbers: BTreeMap<NodeId, NodeNumber> = survey.nodes.iter().map(|node| (node.node, node.number)).collect();
        let own = survey.statuses().find(|status| status.node == self.own);
        let uptime_micros = own.map_or(0, |status| status.uptime_micros);
        let electing = self.track_elections(survey, uptime_micros);
        let Health { summary, mut findings } = Health::with_quotas(survey, &electing, quotas);
        let findings_omitted = findings.split_off(findings.len().min(FINDINGS_MAX)).len();
        let reported = |node: NodeId| survey.status.as_ref()?.nodes.iter().find(|known| known.description.node == node);
        ClusterView {
            node: numbers.get(&self.own).copied().unwrap_or_default(),
            uptime_micros,
            cluster_id: format!("{:032x}", survey.statuses().next().map_or(0, |status| status.cluster_id.0)),
            summary,
            findings,
            findings_omitted,
            load: Load::of(survey.statuses(), &self.previous),
            splits_pending: survey.status.as_ref().map_or(0, |status| status.splits_pending),
            is_balancing: survey.status.as_ref().is_none_or(|status| status.settings.balance),
            nodes: survey.nodes.iter().map(|node| self.node(node, reported(node.node), state)).collect(),
            shards: survey.shard_leaders().into_iter().map(|(id, leader)| shard(id, leader, &numbers)).collect(),
            electing,
            quotas: quotas.iter().map(QuotaView::of).collect(),
            users,
        }
    }

    /// The view of one node. `node` has the node's own reply, and `reported` is what the controller knows of it.
    fn node(&self, node: &NodeReport, reported: Option<&NodeStatus>, state: &ClusterState) -> NodeView {
        let record = state.find(node.node).map(|(_, record)| record);
        let advertised = record.map(|record| &record.description.clients).filter(|address| !address.is_empty());
        let state = match record.map(|record| record.state) {
            _ if node.status.is_err() => "unreachable",
            Some(NodeState::Leaving | NodeState::Removed) => "leaving",
            _ if reported.is_some_and(|reported| reported.drained_micros > 0) => "drained",
            _ => "active",
        };

        let reply = match &node.status {
            Ok(status) => {
                let sum = |of: fn(&StoreStatus) -> u64| status.stores.iter().map(of).fold(0, u64::saturating_add);
                NodeReply::Status {
                    version: escape(status.server_version.as_bytes()),
                    uptime_seconds: status.uptime_micros / 1_000_000,
                    memory: (sum(|store| store.memory_bytes), sum(|store| store.memory_bytes_max)),
                    disk: status.stores.first().map_or((0, 0), |store| (store.disk_free_bytes, store.disk_total_bytes)),
                    load: Load::of([status], &self.previous),
                }
            }
            Err(error) => NodeReply::Unreachable {
                error: escape(error.to_string().as_bytes()),
                last_seen_seconds: reported.map(|reported| reported.silent_micros / 1_000_000),
            },
        };

        let moving = reported.filter(|reported| reported.pending_replicas > 0);
        NodeView {
            number: node.number,
            address: escape(advertised.unwrap_or(&node.address).as_bytes()),
            zone: escape(record.map_or(&[][..], |record| record.description.zone.as_bytes())),
            state,
            pending: moving.map(|reported| (reported.pending_replicas, reported.pending_bytes)),
            reply,
        }
    }
}

fn shard(id: ShardId, leader: Leader<'_>, numbers: &BTreeMap<NodeId, NodeNumber>) -> ShardView {
    let number = |node: NodeId| numbers.get(&node).copied().unwrap_or_default();
    let nodes = |test: fn(&PeerStatus) -> bool| {
        let peers = leader.iter().flat_map(|(_, status)| &status.peers);
        peers.filter(|peer| test(peer)).map(|peer| number(peer.place.node)).collect()
    };
    ShardView(
        id,
        leader.map(|(node, _)| number(node)),
        leader.map_or(0, |(_, status)| status.keys),
        nodes(|peer| peer.is_present() && peer.is_voter),
        nodes(|peer| peer.is_present() && !peer.is_voter),
        nodes(|peer| !peer.is_present()),
    )
}

#[cfg(test)]
mod tests;
