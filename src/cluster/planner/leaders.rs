//! Balances leaders: first over nodes, by the number of their stores, and then over the stores of each node.
//!
//! Each step is a chain of leader transfers. A step between nodes lowers the sum of the squares of the nodes' weights,
//! each divided by the node's stores. A step between stores changes no node's weight, and lowers the sum of the squares
//! of the stores' weights. So balancing ends, and no step undoes another one.
//!
//! Only preferred leaders count. While a node is sick or restarts, other nodes lead its shards, and no placement
//! changes. The meta shard's leader stays: it is the controller, and a new one first has to collect reports.

use std::cmp::{Ordering, Reverse};

use super::PLACEMENTS_MAX;
use super::layout::{Health, Layout, ReplicaEntry};
use dkc_mutant::mutant;

/// The weight of a counting shard's leader.
const LEADER_WEIGHT: u64 = 2;
/// The meta shard's leader only breaks ties. With a full weight, its store could be left without a counting shard.
const META_LEADER_WEIGHT: u64 = 1;

/// The weight of the leader of the shard at a position.
pub(super) fn leader_weight(shard: usize) -> u64 {
    if shard == 0 { META_LEADER_WEIGHT } else { LEADER_WEIGHT }
}

/// A follower that can become the preferred leader.
#[derive(Clone, Copy)]
struct Successor {
    shard: usize,
    /// Which of the shard's replicas.
    replica: usize,
}

/// How the search for a chain between stores has reached a store.
#[derive(Clone, Copy)]
enum Reached {
    /// The store has too few leaders. The chain ends here.
    Receiver,
    /// The store gives a leader to this follower.
    Gives(Successor),
    /// The store gets a leader, and this busier store of its node gives one away.
    Relieves(usize),
}

impl Layout {
    /// Moves leaders away from drained nodes.
    pub(super) fn free_drained_nodes(&mut self) {
        for shard in 0..self.shards.len() {
            if self.shards[shard].replicas.first().is_some_and(|first| self.node_of(first.store).is_drained) {
                self.choose_other_leader(shard);
            }
        }
    }

    /// Balances the leaders of the counting shards.
    pub(super) fn balance_leaders(&mut self) {
        // A dead replica may stay for long, if no other node can take it. Elections do not spread its shards evenly.
        for shard in 1..self.shards.len() {
            if self.shards[shard].replicas.first().is_some_and(|first| first.health == Health::Dead) {
                self.choose_other_leader(shard);
            }
        }

        let successors = self.successors();
        self.balance_nodes(&successors);

        // Stores come last, because any other placement changes what is best for them.
        if self.placed.is_empty() && !mutant!("leaders-balanced-only-over-nodes") {
            (0..self.nodes.len()).for_each(|node| self.balance_stores(node, &successors));
        }
    }

    /// Prefers the follower whose node, and then whose store, has the fewest leaders.
    fn choose_other_leader(&mut self, shard: usize) {
        let replicas = &self.shards[shard].replicas;
        let store = |replica: &usize| &self.stores[replicas[*replica].store];
        let able = (1..replicas.len()).filter(|replica| self.is_open(shard) && self.may_lead(&replicas[*replica]));
        let fewest = able.min_by(|one, other| {
            let by_node = self.compare_receivers(store(one).node, store(other).node);
            by_node.then(store(one).leader_weight.cmp(&store(other).leader_weight))
        });
        if let Some(replica) = fewest {
            self.lead(Successor { shard, replica });
        }
    }

    /// For each store, its followers that can lead. An entry is valid as long as its shard is open.
    fn successors(&self) -> Vec<Vec<Successor>> {
        let mut successors = vec![Vec::new(); self.stores.len()];
        for (shard, entry) in self.shards.iter().enumerate().skip(1).filter(|(_, entry)| entry.is_settled) {
            let is_led = self.node_of(entry.replicas[0].store).is_usable;
            for (replica, follower) in entry.replicas.iter().enumerate().skip(1) {
                if is_led && self.may_lead(follower) {
                    successors[follower.store].push(Successor { shard, replica });
                }
            }
        }
        successors
    }

    /// If two nodes have no shard in common, a third one takes a leader of one and gives another leader to the other.
    fn balance_nodes(&mut self, successors: &[Vec<Successor>]) {
        let mut open: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].is_usable).collect();
        let by_need =
            |layout: &Layout, one: usize, other: usize| layout.compare_receivers(one, other).then(one.cmp(&other));
        while let Some(at) = (0..open.len()).min_by(|one, other| by_need(self, open[*one], open[*other])) {
            if !(0..self.nodes.len()).any(|node| self.has_more_leaders(node, open[at])) {
                return;
            }
            let chain = self.chain_to_node(open[at], successors);
            if chain.is_empty() {
                open.swap_remove(at);
            }
            for (from, to) in chain {
                self.hand_over(from, to, successors);
            }
        }
    }

    /// Orders nodes by their need for another leader, the neediest first.
    fn compare_receivers(&self, one: usize, other: usize) -> Ordering {
        let weight = |node: usize| self.nodes[node].leader_weight + LEADER_WEIGHT / 2;
        let stores = |node: usize| self.nodes[node].stores.len() as u64;
        (weight(one) * stores(other)).cmp(&(weight(other) * stores(one)))
    }

    /// Whether it is better if one leader of `node` moves to `other`. Compares the weights for each store, halfway
    /// through the move.
    fn has_more_leaders(&self, node: usize, other: usize) -> bool {
        let from = &self.nodes[node];
        let to = &self.nodes[other];
        let from_weight = from.leader_weight.saturating_sub(LEADER_WEIGHT / 2);
        let to_weight = to.leader_weight + LEADER_WEIGHT / 2;
        from.is_usable && from_weight * to.stores.len() as u64 > to_weight * from.stores.len() as u64
    }

    /// The followers on a node that can lead now.
    fn successors_on<'a>(
        &'a self,
        node: usize,
        successors: &'a [Vec<Successor>],
    ) -> impl Iterator<Item = Successor> + 'a {
        let on_node = successors[self.nodes[node].stores.clone()].iter().flatten().copied();
        on_node.filter(|successor| self.is_open(successor.shard))
    }

    /// The shortest way for a leader from a node that has more of them: pairs of nodes with a shard in common.
    fn chain_to_node(&self, node: usize, successors: &[Vec<Successor>]) -> Vec<(usize, usize)> {
        let mut next = vec![None; self.nodes.len()];
        let mut reached = vec![node];
        let mut at = 0;
        while let Some(&to) = reached.get(at) {
            at += 1;
            for successor in self.successors_on(to, successors) {
                let mut from = self.stores[self.leader_store(successor)].node;
                if from == node || next[from].is_some() {
                    continue;
                }
                next[from] = Some(to);
                reached.push(from);
                if self.has_more_leaders(from, node) {
                    let mut chain = Vec::new();
                    while let Some(to) = next[from] {
                        chain.push((from, to));
                        from = to;
                    }
                    return chain;
                }
            }
        }
        Vec::new()
    }

    /// Lets one node lead a shard that another one leads: from the store with the most leaders to that with the fewest.
    fn hand_over(&mut self, from: usize, to: usize, successors: &[Vec<Successor>]) {
        let weight = |store: usize| self.stores[store].leader_weight as i64;
        let gain = |successor: Successor| weight(self.leader_store(successor)) - weight(self.store_of(successor));
        let is_led = |successor: &Successor| self.stores[self.leader_store(*successor)].node == from;
        let led = self.successors_on(to, successors).filter(is_led);
        if let Some(best) = led.max_by_key(|successor| (gain(*successor), Reverse(successor.shard))) {
            self.lead(best);
        }
    }

    /// Evens out the stores of a node. That is enough for all stores, because each node has its share of the leaders.
    fn balance_stores(&mut self, node: usize, successors: &[Vec<Successor>]) {
        let stores = self.nodes[node].stores.clone();
        let mut weight_min = 0;
        loop {
            let weights = self.stores[stores.clone()].iter().map(|store| store.leader_weight);
            let Some(lowest) = weights.clone().filter(|weight| *weight >= weight_min).min() else { return };
            if self.is_complete() || weights.max() <= Some(lowest + LEADER_WEIGHT) {
                return;
            }

            // If the idlest stores cannot get a leader, the next idlest may. Half a chain could make things worse.
            match self.chain_within_node(node, lowest, successors) {
                Some(chain) if self.placed.len() + chain.len() <= PLACEMENTS_MAX => {
                    chain.into_iter().for_each(|successor| self.lead(successor));
                }
                _ => weight_min = lowest + 1,
            }
        }
    }

    /// The shortest chain of transfers that moves a leader within a node: to a store with at most `weight_max`, from a
    /// store with over one leader more. The chain passes other nodes, because a node has one replica of a shard. Each
    /// of these nodes gets a leader and gives one, at the same store or at a busier store.
    fn chain_within_node(&self, node: usize, weight_max: u64, successors: &[Vec<Successor>]) -> Option<Vec<Successor>> {
        let weight = |store: usize| self.stores[store].leader_weight;
        let mut queue: Vec<usize> = self.nodes[node].stores.clone().filter(|at| weight(*at) <= weight_max).collect();
        let mut reached = vec![None; self.stores.len()];
        queue.iter().for_each(|store| reached[*store] = Some(Reached::Receiver));
        // For each node, the highest weight of a store that gives. A store with less has no new way to offer.
        let mut giver_weights = vec![0; self.nodes.len()];

        let mut at = 0;
        while let Some(&to) = queue.get(at) {
            at += 1;
            for &successor in successors[to].iter().filter(|successor| self.is_open(successor.shard)) {
                let from = self.leader_store(successor);
                if reached[from].is_some() {
                    continue;
                }
                reached[from] = Some(Reached::Gives(successor));
                queue.push(from);
                let giver = self.stores[from].node;
                if giver == node && weight(from) > weight_max + LEADER_WEIGHT {
                    return Some(self.chain_from(from, &reached));
                }

                if weight(from) > giver_weights[giver] {
                    giver_weights[giver] = weight(from);
                    for idler in self.nodes[giver].stores.clone() {
                        if reached[idler].is_none() && weight(idler) + LEADER_WEIGHT <= weight(from) {
                            reached[idler] = Some(Reached::Relieves(from));
                            queue.push(idler);
                        }
                    }
                }
            }
        }
        None
    }

    /// The transfers on the way from a store back to where the search began.
    fn chain_from(&self, mut store: usize, reached: &[Option<Reached>]) -> Vec<Successor> {
        let mut chain = Vec::new();
        loop {
            store = match reached[store] {
                Some(Reached::Gives(successor)) => {
                    chain.push(successor);
                    self.store_of(successor)
                }
                Some(Reached::Relieves(busier)) => busier,
                Some(Reached::Receiver) | None => return chain,
            };
        }
    }

    fn store_of(&self, successor: Successor) -> usize {
        self.shards[successor.shard].replicas[successor.replica].store
    }

    /// The store of the preferred leader that a follower would succeed.
    fn leader_store(&self, successor: Successor) -> usize {
        self.shards[successor.shard].replicas[0].store
    }

    fn may_lead(&self, replica: &ReplicaEntry) -> bool {
        replica.health == Health::Ready && self.node_of(replica.store).is_usable
    }

    /// Makes a follower the preferred leader.
    fn lead(&mut self, Successor { shard, replica }: Successor) {
        let mut replicas = self.shards[shard].replicas.clone();
        replicas[..=replica].rotate_right(1);
        self.place(shard, replicas);
    }
}
