//! Long network faults in a healed cluster, and the progress that it must make during them.
//!
//! - One link is down, in one direction or both. Every store must serve all keys, the controller must hear of every
//!   shard, and a decommission must end.
//! - A leader is cut off. Every gateway must learn that it was replaced, without losing a request to it.

use super::World;
use crate::workload::{ClientRequest, CountersAsked};
use dkc_engine::gateway::ConnectionId;
use dkc_raft::Group;
use dkc_types::cluster::{ClusterChange, ClusterSettings, NodeState};
use dkc_types::ids::FormatLevel;
use dkc_types::ids::{NodeId, ShardId};
use dkc_types::update::Update;
use dkc_wire::client::Reply;

/// How long a link is down before requests must succeed. Reports from before the fault have expired by then.
const SETTLE_POLLS: u64 = 6;
/// How often a request may be sent. One attempt can meet a transfer of leadership.
const ATTEMPTS_MAX: usize = 4;
/// Keys of a request: enough to touch every shard in almost all worlds.
const KEYS: usize = 16;

impl World {
    /// Runs these phases in some worlds.
    pub(super) fn break_links(&mut self) -> Result<(), String> {
        if self.seed % 8 != 3 || self.levels.present < FormatLevel::OLDEST {
            return Ok(());
        }
        self.come_to_rest()?;
        self.fast_forward("there is no controller", |world| world.cluster_state().is_some())?;
        let nodes = self.active_nodes();
        if nodes.len() < 3 {
            return Ok(());
        }
        self.report.links_cut += 1;
        self.cut_off_a_leader(&nodes)?;
        self.serve_without_a_link(&nodes)
    }

    pub(super) fn active_nodes(&self) -> Vec<NodeId> {
        let nodes = self.cluster_state().into_iter().flat_map(|state| state.nodes());
        nodes.filter(|(_, node)| node.state == NodeState::Active).map(|(_, node)| node.description.node).collect()
    }

    /// The sites of the stores of some nodes.
    fn sites_of(&self, nodes: &[NodeId]) -> Vec<usize> {
        (0..self.sites()).filter(|site| nodes.contains(&self.location(*site).node)).collect()
    }

    fn cut_off_a_leader(&mut self, nodes: &[NodeId]) -> Result<(), String> {
        if nodes.len() == 3 {
            return Ok(());
        }
        // So some node has no replica of the shard. Its gateway learns the present leader from a request.
        let settings = ClusterSettings { copies: 3, ..ClusterSettings::default() };
        self.replication_factor_min = self.replication_factor_min.min(3);
        self.ask_and_wait(Some(ClusterChange::Configure(settings)))?;
        self.settle()?;
        self.come_to_rest()?;
        self.sites_of(nodes).into_iter().try_for_each(|site| self.check_serves(site))?;
        let Some(shard) = self.shards().nth(1) else { return Ok(()) };
        let has_three_voters = |group: &Group| {
            let members = group.current_configuration().members();
            members.len() == 3 && members.iter().all(|member| member.incoming)
        };
        let Some((store, _)) = self.leader_of(shard).filter(|(_, group)| has_three_voters(group)) else {
            return Ok(());
        };
        let leader = store.location().node;
        let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != leader).collect();
        self.note(&format!("node {leader} is cut off"));
        others.iter().for_each(|other| self.peers.cut_link(leader, *other, false));
        let sites = self.sites_of(&others);
        self.fast_forward("a gateway does not learn of the new leader", |world| {
            sites.iter().all(|site| {
                let process = world.nodes[site / world.stores].process.as_ref();
                process.is_some_and(|one| one.stores[site % world.stores].gateway.leader(shard).node != leader)
            })
        })?;
        self.peers.heal();
        self.settle()
    }

    fn serve_without_a_link(&mut self, nodes: &[NodeId]) -> Result<(), String> {
        let controller = self.leader_of(ShardId::META).map(|(store, _)| store.location().node);
        let random = nodes[self.prng.below(nodes.len() as u64) as usize];
        let one = controller.filter(|_| self.prng.chance(3, 4)).unwrap_or(random);
        let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != one).collect();
        let other = others[self.prng.below(others.len() as u64) as usize];
        let (from, to) = if self.prng.chance(1, 2) { (one, other) } else { (other, one) };
        let one_way = self.prng.chance(1, 2);
        self.peers.cut_link(from, to, one_way);
        self.note(&format!("the link from node {from} to node {to} is down for long, one way: {one_way}"));
        let settled = self.now.plus(SETTLE_POLLS * self.config.controller_poll_micros);
        self.fast_forward("time does not pass", |world| world.now >= settled)?;
        self.fast_forward("with one link down, the controller lacks a leader's report", |world| {
            let status = world.leader_of(ShardId::META).and_then(|(store, _)| store.controller_status());
            status.is_some_and(|status| status.shards_without_leader == 0)
        })?;
        self.sites_of(nodes).into_iter().try_for_each(|site| self.check_serves(site))?;
        // Three nodes must stay, or there would be no relay.
        if nodes.len() > 3 {
            let leaving = self.cluster_state().and_then(|state| state.find(random)).map(|(number, _)| number);
            self.ask_and_wait(leaving.map(ClusterChange::Decommission))?;
        }
        self.settle()?;
        self.peers.heal();
        self.await_ends()
    }

    /// A client of this store must be able to increment and to read keys of all shards.
    pub(super) fn check_serves(&mut self, site: usize) -> Result<(), String> {
        (self.raw_clients[0].store, self.raw_clients[0].connection) = (site, ConnectionId(0));
        self.connect_raw_clients();
        let keys: Vec<Vec<u8>> = (0..KEYS).map(|key| format!("link {key}").into_bytes()).collect();
        let items = keys.iter().map(|key| (key.clone(), 1)).collect();
        let increment = ClientRequest::Increment { items, update: Update::Add, want_values: false };
        [increment, ClientRequest::Get { keys, local: false }].iter().try_for_each(|request| self.check_served(request))
    }

    fn check_served(&mut self, request: &ClientRequest) -> Result<(), String> {
        let mut reply = None;
        for _ in 0..ATTEMPTS_MAX {
            let op = self.model.requests.len();
            self.ask(0, CountersAsked::default(), request.clone());
            self.fast_forward("a request gets no reply", |world| world.raw_clients[0].waiting.is_empty())?;
            reply = self.model.requests[op].reply.clone();
            match &reply {
                Some(Reply::Increment(reply)) if reply.outcomes.is_empty() => return Ok(()),
                Some(Reply::Get(_)) => return Ok(()),
                _ => {}
            }
        }
        Err(format!("store {} reaches a majority, and replies {reply:?}", self.raw_clients[0].store))
    }
}
