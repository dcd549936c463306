//! Chooses the store for a new replica.

use super::layout::{Layout, NodeEntry};
use super::problems::Obstacle;
use dkc_mutant::mutant;
use dkc_types::cluster::NodeState;
use dkc_types::ids::NodeNumber;

/// One of the stores that could get a replica. The smallest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    is_blocked: bool,
    /// Number of other replicas in its zone.
    in_zone: usize,
    /// Number of other replicas on its host.
    on_host: usize,
    /// False for the successor of the node that the replica leaves.
    is_elsewhere: bool,
    /// Its share of memory in use, rounded.
    level: u64,
    /// Nodes of other replicas with which its node has no shard in common yet.
    strangers: usize,
    /// The bits of its share of memory in use. They compare like the number, which is never negative.
    share_bits: u64,
    store: usize,
}

impl Layout {
    /// The best store for another replica of a shard that has some in the stores `others`. If a much better one only
    /// has to finish receiving, the shard waits for that, unless it is urgent: so nothing moves twice.
    pub(super) fn target(&self, shard: usize, others: &[usize], is_urgent: bool) -> Result<usize, Obstacle> {
        let successor = self.successor_for(shard, others);
        let mut candidates = self.candidates(shard, others, successor)?;

        // The replica waits out a passing fault rather than give a host the majority, and move again later.
        let mut obstacle = Obstacle::Nodes;
        if let Some(node) = self.awaited_node(shard, others) {
            candidates.retain(|candidate| !self.gives_host_majority(shard, candidate.on_host));
            obstacle = Obstacle::HostMajority(node);
        }

        // A forecast takes it that the successor starts.
        let best = *candidates.iter().min().ok_or(obstacle)?;
        if self.node_of(best.store).is_awaited && !self.is_forecast {
            return Err(Obstacle::Successor(self.node_of(best.store).number));
        }

        // Even an urgent replica waits for a busy store, rather than go to a blocked node, or to the host of another
        // replica: it would stay there or have to move again.
        let is_free =
            |one: &Candidate| !self.is_busy(one.store) && (self.node_of(one.store).is_usable || self.is_forecast);
        let is_as_safe = |free: &Candidate| free.is_blocked == best.is_blocked && free.on_host <= best.on_host;
        let free = candidates.into_iter().filter(is_free).min().filter(is_as_safe).ok_or(Obstacle::Busy)?;
        let excess = f64::from_bits(free.share_bits) - f64::from_bits(best.share_bits);

        // The stores of a node share its network and disk, so another one would not be done much earlier. And each has
        // only its part of the memory and of a quota. So they are filled evenly, unless the emptiest is held up.
        let emptiest = &self.stores[best.store];
        let is_worth_waiting =
            !emptiest.is_silent && (!emptiest.is_overdue || mutant!("overdue-moves-hold-up-repairs"));
        let is_uneven = emptiest.node == self.stores[free.store].node && excess > self.step();
        if is_uneven && is_worth_waiting && !mutant!("fast-stores-get-more") {
            return Err(Obstacle::Busy);
        }

        // A replica that may wait for a successor also waits while that is busy, or while a better zone is. From another
        // node, it would have to move again.
        let is_detour = (free.in_zone, free.is_elsewhere) > (best.in_zone, best.is_elsewhere);
        if successor.is_some() && is_detour && is_worth_waiting {
            return Err(Obstacle::Busy);
        }

        let is_much_fuller = excess > self.slack().max(self.share_of(shard, free.store));
        let is_worse = free.in_zone != best.in_zone || is_much_fuller;
        if is_worse && !is_urgent { Err(Obstacle::Busy) } else { Ok(free.store) }
    }

    /// The stores that could get the replica, busy or not. There is at least one.
    fn candidates(&self, shard: usize, others: &[usize], successor: Option<usize>) -> Result<Vec<Candidate>, Obstacle> {
        let step = self.step();
        let is_eligible = |node: usize| self.nodes[node].is_usable || successor == Some(node);
        // A node has only one replica of a shard.
        let is_other = |node: usize| others.iter().any(|other| self.stores[*other].node == node);

        let mut candidates = Vec::new();
        let mut obstacle = self.drained_without(shard).map_or(Obstacle::Nodes, Obstacle::Drained);
        for (at, node) in self.nodes.iter().enumerate().filter(|(at, _)| is_eligible(*at) && !is_other(*at)) {
            let is_blocked = node.is_blocked();
            let in_zone = self.in_zone(at, others.iter().copied());
            let on_host = self.on_host(at, others.iter().copied());
            let is_elsewhere = successor != Some(at);
            let strangers = self.strangers(at, others.iter().copied());
            for store in node.stores.clone().filter(|store| self.may_receive(*store, shard)) {
                if self.has_replica(shard, store) {
                    continue;
                }
                obstacle = Obstacle::Memory;
                if !self.has_room(shard, store) {
                    continue;
                }

                let share = self.share(store) + self.share_of(shard, store);
                let level = (share / step) as u64;
                let share_bits = share.to_bits();
                candidates.push(Candidate {
                    is_blocked,
                    in_zone,
                    on_host,
                    is_elsewhere,
                    level,
                    strangers,
                    share_bits,
                    store,
                });
            }
        }
        if candidates.is_empty() { Err(obstacle) } else { Ok(candidates) }
    }

    /// A drained node that has no replica of the shard.
    fn drained_without(&self, shard: usize) -> Option<NodeNumber> {
        let has_replica =
            |node: &NodeEntry| self.shards[shard].replicas.iter().any(|one| node.stores.contains(&one.store));
        let is_held_back = |node: &&NodeEntry| node.state == NodeState::Active && node.is_drained && !has_replica(node);
        self.nodes.iter().find(is_held_back).map(|node| node.number)
    }

    /// Whether the shard's placement includes this store.
    fn has_replica(&self, shard: usize, store: usize) -> bool {
        self.shards[shard].replicas.iter().any(|replica| replica.store == store)
    }

    /// Whether a store has memory for a replica of the shard. The meta shard has no counters.
    pub(super) fn has_room(&self, shard: usize, store: usize) -> bool {
        shard == 0 || self.has_replica(shard, store) || self.fits(store, self.shards[shard].bytes)
    }
}
