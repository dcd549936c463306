//! Whether a node may be drained. Operators stop a drained node, so every shard must keep a majority without it, and
//! without all other drained nodes.
//!
//! Only reports that arrive after the request count: another node may have died a moment ago. Until they are there, the
//! request is refused as unavailable, and the client repeats it.

use super::Controller;
use dkc_cluster::FoundingMap;
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::cluster::since;
use dkc_types::ids::{Micros, NodeId, NodeNumber, ShardId};

/// Number of poll intervals that a check waits for reports, and for replicas to catch up.
const CHECK_POLLS_MAX: u64 = 2;
/// A check that began longer ago was abandoned by its client. The next request begins a new one.
const CHECK_MICROS_MAX: u64 = 8_000_000;

/// The result of a check.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DrainCheck {
    /// The node may be stopped.
    Safe,
    /// Not known yet.
    Pending,
    /// It may not be stopped, for this reason.
    Unsafe(String),
}

/// Why a voter does not count for the majority. Ascending by how soon that may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Absence {
    Drained,
    Unreachable,
    /// It has not reported since the check began.
    Unconfirmed,
    Leaderless,
    Behind,
}

impl Controller {
    /// Checks whether a node may be stopped. The state refuses nodes that do not exist.
    pub(super) fn check_drain(
        &mut self,
        now: Micros,
        state: &ClusterState,
        map: &FoundingMap,
        number: NodeNumber,
    ) -> DrainCheck {
        let Some(node) = state.node(number).map(|node| node.description.node) else { return DrainCheck::Safe };

        // A repeated request continues the check that its first attempt has begun.
        let began =
            self.drain_checks.remove(&number).filter(|began| since(now, *began) <= CHECK_MICROS_MAX).unwrap_or(now);
        let has_waited = since(now, began) >= CHECK_POLLS_MAX * self.poll_micros;

        // Each set of voters that includes the node needs a majority without it.
        let mut is_pending = false;
        for shard in std::iter::once(ShardId::META).chain(state.shards(map)) {
            for voters in self.present_and_next_voters(now, state, map, shard).iter().filter(|one| one.contains(&node))
            {
                let others = voters.iter().filter(|voter| **voter != node);
                let absent = others.filter_map(|voter| Some((self.absence(now, began, state, shard, *voter)?, *voter)));
                let mut absent: Vec<(Absence, NodeId)> = absent.collect();
                absent.sort_unstable();
                let has_majority_without = |absent: usize| 2 * (voters.len() - 1 - absent) > voters.len();
                if has_majority_without(absent.len()) {
                    continue;
                }

                // Drained and unreachable nodes are absent for sure. Other absences may end while the check waits.
                let certain = absent.iter().filter(|(why, _)| *why <= Absence::Unreachable).count();
                if has_waited || !has_majority_without(certain) {
                    let why = explain(state, shard, voters.len(), absent.first());
                    return DrainCheck::Unsafe(format!(
                        "node {number} is not safe to stop, so it was not drained: {why}"
                    ));
                }
                is_pending = true;
            }
        }

        if !is_pending {
            return DrainCheck::Safe;
        }
        self.drain_checks.insert(number, began);
        // The next run polls all stores.
        self.polled_at = Micros(0);
        DrainCheck::Pending
    }

    /// The nodes with the voters of a shard: now, and when it has reached its placement.
    fn present_and_next_voters(
        &self,
        now: Micros,
        state: &ClusterState,
        map: &FoundingMap,
        shard: ShardId,
    ) -> Vec<Vec<NodeId>> {
        let mut sets = self.possible_voters(now, state, map, shard);
        // Of two replicas only the first one votes.
        let next = state.placement(shard).map(|placement| match &placement.locations[..] {
            [first, _] => vec![first.node],
            all => all.iter().map(|at| at.node).collect(),
        });
        sets.extend(next);
        sets
    }

    /// Why a shard cannot count on its replica on a node, in a check that began at `began`.
    fn absence(
        &self,
        now: Micros,
        began: Micros,
        state: &ClusterState,
        shard: ShardId,
        node: NodeId,
    ) -> Option<Absence> {
        let is_fresh = |at: Micros| at > began || mutant!("drained-by-old-reports");
        if state.find(node).is_some_and(|(_, record)| record.drain_micros > 0) && !mutant!("drained-nodes-counted") {
            return Some(Absence::Drained);
        }
        if !self.heard(node).is_some_and(is_fresh) {
            return Some(if self.answers(now, node) { Absence::Unconfirmed } else { Absence::Unreachable });
        }
        let Some((_, _, load)) = self.shards.get(&shard).filter(|(at, ..)| is_fresh(*at)) else {
            return Some(Absence::Leaderless);
        };
        // A new replica becomes a voter only when it has caught up.
        let voter = load.members.iter().find(|member| member.location.node == node && member.is_voter);
        voter.is_some_and(|voter| !voter.is_caught_up).then_some(Absence::Behind)
    }
}

/// Why a shard with this number of voters needs the node, and what to do.
fn explain(state: &ClusterState, shard: ShardId, voters: usize, absent: Option<&(Absence, NodeId)>) -> String {
    let absent = if voters > 2 { absent } else { None };
    let Some((why, other)) = absent else {
        return format!(
            "shard {shard} has fewer than 3 replicas, and stops without it; first reach a replication factor of 3, or \
             stop the node without a drain and accept the outage"
        );
    };
    let other = state.find(*other).map_or(NodeNumber(0), |(number, _)| number);
    let why = match why {
        Absence::Drained => format!("node {other} is drained; first run `dkc node drain {other} --end`"),
        Absence::Unreachable | Absence::Unconfirmed => {
            format!("node {other} is unreachable; first start or replace it")
        }
        Absence::Leaderless => "the shard has no leader; see `dkc status`".to_owned(),
        Absence::Behind => format!("the replica on node {other} has not caught up; try again when it has"),
    };
    format!("shard {shard} needs it for a majority, because {why}")
}
