//! Balances memory over stores.

use super::layout::Layout;
use super::problems::Problem;
use dkc_mutant::mutant;

/// A replica moves only if two stores differ by more than this multiple of its size. With less they would only swap
/// their roles.
const DIFFERENCE_FACTOR_MIN: f64 = 1.25;

/// A replica that could move to an emptier store. The smallest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Donation {
    /// How much emptier its store is than the fullest one, rounded.
    level: u64,
    /// Whether the move leaves as many replicas together on a host as before.
    keeps_neighbours: bool,
    /// Nodes of other replicas with which the receiving node has no shard in common yet.
    strangers: usize,
    /// The preferred leader stays if possible: leaders are balanced by themselves, and that costs less.
    leads: bool,
    shard: usize,
    /// Which of the shard's replicas.
    replica: usize,
}

impl Layout {
    /// Moves replicas from the fullest stores to the emptiest. A move makes the two shares more equal, so this ends.
    pub(super) fn balance_bytes(&mut self) {
        // A single server that gets other nodes keeps its shards until they have more replicas. Otherwise the failure
        // of any new node would stop some of them.
        if let Some(node) = self.single_server_among_others() {
            let number = self.nodes[node].number;
            let problem =
                if self.is_factor_automatic { Problem::Growing(number) } else { Problem::SingleServer(number) };
            self.shards.iter().for_each(|shard| self.problems.add(problem.clone(), shard.id));
            return;
        }

        // A successor only looks empty. It needs its room for the replicas of the old node.
        let mut is_done = vec![false; self.nodes.len()];
        self.unfilled_successors().for_each(|node| is_done[node] = true);

        let mut is_busy = vec![false; self.stores.len()];
        // Whether an emptier store has to finish receiving. Until then only what would go there in the end moves.
        let mut is_waiting = false;
        loop {
            let usable = (0..self.stores.len()).filter(|store| self.node_of(*store).is_usable);
            let fullest = usable.clone().map(|store| self.share(store)).fold(0.0, f64::max);
            let open = usable.filter(|store| !is_busy[*store] && !is_done[self.stores[*store].node]);
            let Some(emptiest) = open.min_by_key(|store| self.share(*store).to_bits()) else { return };
            if self.is_complete() || fullest - self.share(emptiest) <= self.slack() {
                return;
            }

            if self.is_busy(emptiest) {
                is_busy[emptiest] = true;
                is_waiting = true;
                continue;
            }
            match self.donation(emptiest, fullest, is_waiting) {
                Some(Donation { shard, replica, .. }) => self.move_replica(shard, replica, emptiest),
                // What cannot go to this store cannot go to the fuller stores of its node either.
                None => is_done[self.stores[emptiest].node] = true,
            }
        }
    }

    /// The node that has the only replica of every shard, if another one could get some.
    fn single_server_among_others(&self) -> Option<usize> {
        let mut used = self.stores.iter().filter(|store| !store.shards.is_empty());
        let node = used.next()?.node;
        let has_one_replica = self.replication_factor == 1 && self.meta_replication_factor == 1;
        let is_single = has_one_replica && used.all(|store| store.node == node);
        let has_others = self.nodes.iter().enumerate().any(|(at, other)| at != node && other.is_usable);
        (is_single && has_others && !mutant!("single-server-gives-shards-away")).then_some(node)
    }

    /// The best replica to move to a store.
    fn donation(&self, receiver: usize, fullest: f64, is_waiting: bool) -> Option<Donation> {
        let mut best: Option<Donation> = None;
        let share = self.share(receiver);
        if is_waiting && share >= self.share_mean {
            return None;
        }

        for (from, donor) in self.stores.iter().enumerate() {
            let difference = self.share(from) - share;
            let level = ((fullest - self.share(from)) / self.step()) as u64;
            let is_enough = difference > self.slack() && !(is_waiting && self.share(from) <= self.share_mean);
            if !is_enough || !self.nodes[donor.node].is_usable || best.is_some_and(|best| best.level < level) {
                continue;
            }

            for &shard in donor.shards.iter().filter(|shard| **shard != 0) {
                let size = (self.share_of(shard, from) + self.share_of(shard, receiver)) / 2.0;
                let overshoots = is_waiting && share + self.share_of(shard, receiver) / 2.0 >= self.share_mean;
                let is_worth_it = difference > DIFFERENCE_FACTOR_MIN * size && !overshoots;
                if !is_worth_it || !self.is_open(shard) || !self.is_healthy(shard) {
                    continue;
                }
                if let Some(replica) = self.may_move(shard, from, receiver) {
                    let strangers = self.strangers(self.stores[receiver].node, self.others(shard, replica));
                    let on_host = |store: usize| self.on_host(self.stores[store].node, self.others(shard, replica));
                    let keeps_neighbours = on_host(receiver) == on_host(from);
                    let donation = Donation { level, keeps_neighbours, strangers, leads: replica == 0, shard, replica };
                    best = Some(best.map_or(donation, |best| best.min(donation)));
                }
            }
        }
        best
    }

    /// The shard's replica in one store, if it can move to another one: that has room, its node has no other replica,
    /// and no more replicas than before share a zone or a host.
    fn may_move(&self, shard: usize, from: usize, to: usize) -> Option<usize> {
        let replica = self.shards[shard].replicas.iter().position(|replica| replica.store == from)?;
        let others = self.others(shard, replica);
        let node = self.stores[to].node;
        let is_free = others.clone().all(|other| self.stores[other].node != node);
        let donor = self.stores[from].node;
        let keeps_zones = self.in_zone(node, others.clone()) <= self.in_zone(donor, others.clone());
        let keeps_hosts = self.on_host(node, others.clone()) <= self.on_host(donor, others);
        let has_room = !self.nodes[node].is_blocked() && self.fits(to, self.shards[shard].bytes);
        let may = is_free && keeps_zones && keeps_hosts && has_room && self.may_receive(to, shard);
        may.then_some(replica)
    }
}
