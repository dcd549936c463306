//! The controller's replies to operators: the status, a plan, and why a change of the nodes is refused.

use crate::store::meta::controller::Controller;
use crate::store::meta::controller::drain::DrainCheck;
use crate::store::meta::controller::progress::count_replicas;
use crate::store::meta::controller::warnings::count_under_replicated;
use crate::store::part::PartResult;
use dkc_cluster::FoundingMap;
use dkc_cluster::planner::{Observed, forecast, shards_max, splits_pending};
use dkc_cluster::state::{ClusterCommand, ClusterState, NodeRecord};
use dkc_types::cluster::{ClusterChange, ClusterStatus, NodeDescription, NodeState, NodeStatus, since};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, NodeId, NodeNumber};
use dkc_types::operator::{ClusterPlan, limit_problems};

/// A node that was seen within this number of intervals cannot be replaced, unless it counts as dead already.
const LAST_SEEN_POLLS: u64 = 5;

/// The reply that makes the gateway repeat the request.
const NOT_YET: PartResult = PartResult::Refused { code: ErrorCode::Unavailable };

impl Controller {
    /// Why a change must not be proposed, by what only the controller knows. `is_changing` says whether another change
    /// is on its way into the state.
    pub(crate) fn refusal(
        &mut self,
        now: Micros,
        state: &ClusterState,
        map: &FoundingMap,
        change: &ClusterChange,
        is_changing: bool,
    ) -> Option<PartResult> {
        // The request counts as contact with the new node, until that reports. But replicas wait for a successor from
        // this time on, and its retries must not prolong that.
        if let ClusterChange::Join { description, replaces, .. } = change
            && (replaces.is_none() || state.find(description.node).is_none())
        {
            self.admitted.insert(description.node, now);
        }

        match change {
            // It was admitted, and the reply was lost.
            ClusterChange::Join { description, .. } if state.find(description.node).is_some() => None,
            ClusterChange::Join { replaces: Some(replaced), .. } => {
                self.replacement_refusal(now, state, map, *replaced)
            }

            // The check counts the drained nodes, so it waits for a change that may drain another one.
            ClusterChange::Drain { micros: 1.., .. } if is_changing => Some(NOT_YET),
            ClusterChange::Drain { node, micros: 1.. } => match self.check_drain(now, state, map, *node) {
                DrainCheck::Safe => None,
                DrainCheck::Pending => Some(NOT_YET),
                DrainCheck::Unsafe(why) => Some(PartResult::ChangeRefused(why)),
            },

            ClusterChange::Decommission(number) => {
                self.removal_blocker(now, state, *number).map(PartResult::ChangeRefused)
            }

            ClusterChange::SetMinShards(shards) if *shards as usize > shards_max(map) => {
                let founding = map.shards.len();
                let max = shards_max(map);
                Some(PartResult::ChangeRefused(format!(
                    "splits double the {founding} shards that this cluster was created with, so it can have at most \
                     {max}"
                )))
            }

            _ => None,
        }
    }

    /// Why a new node may not replace this one.
    fn replacement_refusal(
        &self,
        now: Micros,
        state: &ClusterState,
        map: &FoundingMap,
        replaced: NodeNumber,
    ) -> Option<PartResult> {
        let node = state.node(replaced).filter(|node| node.state != NodeState::Removed)?;
        let heard = self.heard(node.description.node);
        let last_seen_max = (LAST_SEEN_POLLS * self.poll_micros).min(state.settings().dead_after_micros);
        if since(now, heard.unwrap_or(self.since)) >= last_seen_max {
            return self.why_irreplaceable(now, state, map, replaced).map(PartResult::ChangeRefused);
        }
        // A new controller does not know yet.
        if heard.is_none() {
            return Some(NOT_YET);
        }
        let seconds = last_seen_max.div_ceil(1_000_000);
        Some(PartResult::ChangeRefused(format!(
            "node {replaced} was seen in the last {seconds} seconds; if it still runs, stop it. Then wait for \
             {seconds} seconds, and run this command again"
        )))
    }

    /// Why an unreachable node cannot be replaced: a shard has no majority without it, so a successor would get no
    /// replica.
    pub(super) fn why_irreplaceable(
        &self,
        now: Micros,
        state: &ClusterState,
        map: &FoundingMap,
        number: NodeNumber,
    ) -> Option<String> {
        let node = state.node(number)?.description.node;
        let needs_it = |voters: &Vec<NodeId>| {
            let others = voters.iter().filter(|voter| **voter != node && self.answers(now, **voter));
            voters.contains(&node) && 2 * others.count() <= voters.len()
        };
        state.shards(map).find_map(|shard| {
            let voters = self.possible_voters(now, state, map, shard).into_iter().find(needs_it)?;
            let why = match voters.len() {
                1 => format!("it has the only replica of shard {shard}; start it from its data directory"),
                _ => format!("shard {shard} has no majority without it; first start the unreachable nodes"),
            };
            Some(format!(
                "node {number} cannot be replaced, because {why}. If that is impossible, run `dkc-server salvage` \
                 on each node that is left, and `dkc restore` the files into a new cluster"
            ))
        })
    }

    /// Adds the shards without a leader to a status. Nobody reports them, but their replicas are needed most.
    pub(super) fn count_leaderless(
        &self,
        now: Micros,
        state: &ClusterState,
        map: &FoundingMap,
        observed: &Observed,
        status: &mut ClusterStatus,
    ) {
        for shard in state.shards(map).filter(|shard| !observed.shards.contains_key(shard)) {
            let voters = self.possible_voters(now, state, map, shard).concat();
            status.shards_lacking_copies += u32::from(voters.iter().any(|voter| !self.answers(now, *voter)));
            for node in &mut status.nodes {
                node.replicas += u32::from(voters.contains(&node.description.node));
            }
        }
    }

    /// Why a node that answers has to stay: the others that answer are too few for the replicas. Its own ones could not
    /// leave, and those of unreachable nodes could not be re-replicated to it.
    pub(super) fn removal_blocker(&self, now: Micros, state: &ClusterState, number: NodeNumber) -> Option<String> {
        let answers = |node: &NodeRecord| node.state == NodeState::Active && self.answers(now, node.description.node);
        // If none is unreachable, the cluster state decides, and has the better advice.
        state.nodes().find(|(_, node)| node.state == NodeState::Active && !answers(node))?;
        state.node(number).filter(|node| answers(node))?;
        let left = state.nodes().filter(|(_, node)| answers(node)).count() - 1;
        let copies = state.settings().copies;
        (left < usize::from(copies)).then(|| {
            format!(
                "each shard has {copies} replicas on nodes of their own, and only {left} reachable nodes would be \
                 left; start the unreachable ones, or add a node first"
            )
        })
    }

    /// What would move if nodes left and joined.
    pub(crate) fn plan_cluster(
        &self,
        now: Micros,
        state: &ClusterState,
        map: &FoundingMap,
        without: &[NodeNumber],
        with: &[NodeDescription],
    ) -> ClusterPlan {
        let mut hypothetical = state.clone();
        let mut problems = apply_hypothetical(&mut hypothetical, without, with);
        let mut observed = self.observed(now, state, map);
        // Nodes that a new controller has not heard yet may answer in a moment. Hypothetical nodes answer.
        observed.unseen.clear();
        for (_, node) in hypothetical.nodes() {
            observed.silent_micros.entry(node.description.node).or_insert(0);
        }
        let forecast = forecast(&hypothetical, map, &observed);
        problems.extend(forecast.problems);
        limit_problems(&mut problems);
        ClusterPlan {
            replicas: forecast.replicas,
            bytes: forecast.bytes,
            busiest_bytes: forecast.store_bytes_max,
            problems,
            splits: forecast.splits,
        }
    }

    /// What `dkc node list` shows.
    pub(crate) fn status(&self, now: Micros, state: &ClusterState, map: &FoundingMap) -> ClusterStatus {
        let observed = self.observed(now, state, map);
        let shards = state.shards(map).count() + 1;
        let mut status = ClusterStatus {
            revision: state.revision(),
            settings: *state.settings(),
            nodes: state.nodes().map(|(number, node)| self.node_status(now, &observed, number, node)).collect(),
            shards: shards as u32,
            shards_lacking_copies: count_under_replicated(state, &observed) as u32,
            shards_without_leader: shards.saturating_sub(observed.shards.len()) as u32,
            problems: self.problems.lines(),
            min_shards: state.min_shards(),
            splits: state.splits().len() as u32,
            splits_pending: splits_pending(state, map),
        };
        count_replicas(state, &observed, &mut status.nodes);
        self.count_leaderless(now, state, map, &observed, &mut status);
        status
    }

    fn node_status(&self, now: Micros, observed: &Observed, number: NodeNumber, record: &NodeRecord) -> NodeStatus {
        let node = record.description.node;
        let mut status = NodeStatus {
            number,
            description: record.description.clone(),
            state: record.state,
            silent_micros: observed.silent_micros.get(&node).copied().unwrap_or_default(),
            ..NodeStatus::default()
        };
        if record.drain_micros > 0 {
            let until = self.drains.get(&(number, record.drained_at));
            status.drained_micros = until.map_or(record.drain_micros, |until| since(*until, now)).max(1);
        }
        status.memory_bytes = record.description.locations().filter_map(|at| observed.stores.get(&at)).sum();
        status
    }
}

/// Applies hypothetical changes of the nodes. Returns why some are impossible.
fn apply_hypothetical(state: &mut ClusterState, without: &[NodeNumber], with: &[NodeDescription]) -> Vec<String> {
    let joins = with.iter().zip(1..).map(|(description, nth)| {
        // Such ids and addresses belong to nobody.
        let description = NodeDescription { node: NodeId(u64::MAX - nth), incarnation: nth, ..description.clone() };
        ClusterChange::Join { invitation: u64::MAX - nth, replaces: None, description }
    });
    let changes = joins.chain(without.iter().map(|node| ClusterChange::Decommission(*node)));
    changes.filter_map(|change| state.apply(&ClusterCommand::Change(change)).err()).map(|why| why.to_string()).collect()
}
