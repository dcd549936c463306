//! What has to be done in any case: for lost replicas, leaving nodes, the number of replicas, zones and full stores.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::layout::{Blocked, Health, Layout, NodeEntry, ReplicaEntry, Stuck};
use super::problems::{Obstacle, Problem};
use dkc_mutant::mutant;
use dkc_types::cluster::NodeState;

/// A replica, and the store that it could move to.
#[derive(PartialEq, Eq)]
struct Move {
    shard: usize,
    /// Which of the shard's replicas.
    replica: usize,
    to: usize,
}

/// The nodes of a zone or of the cluster.
#[derive(Default)]
struct NodeCount {
    all: usize,
    unreachable: usize,
}

impl Layout {
    /// Finds other stores for replicas that were to go to stores that do not answer. A shard that has enough replicas
    /// without them stays where it is, and the next plan decides again. So does a shard whose move cannot go on because
    /// a voter is down.
    pub(super) fn give_up_targets(&mut self) {
        if mutant!("targets-never-given-up") {
            return;
        }
        for Stuck { shard, mut voters, lost } in std::mem::take(&mut self.stuck) {
            let mut replicas = self.shards[shard].replicas.clone();

            // To cancel the move, the present voters become the placement. That is not done if one of their nodes is
            // leaving.
            let is_active = |voter: &ReplicaEntry| self.node_of(voter.store).state == NodeState::Active;
            let is_lost = |voter: &ReplicaEntry| lost.contains(&voter.store);
            let has_enough = voters.len() >= replicas.len().min(self.replication_factor_of(shard));
            if (has_enough || voters.iter().any(is_lost)) && voters.iter().all(is_active) {
                // In the middle of a change, the number of voters can be even.
                if voters.len().is_multiple_of(2)
                    && let Some(at) = voters.iter().position(is_lost)
                {
                    voters.remove(at);
                }
                // The first voter becomes the preferred leader: if possible, one that was to stay anyway.
                voters.sort_by_key(|voter| replicas.iter().position(|one| one.store == voter.store).is_none());
                self.place(shard, voters);
                continue;
            }

            // Otherwise the move goes on, with other stores in place of the lost ones.
            for store in lost {
                let Some(at) = replicas.iter().position(|replica| replica.store == store) else { continue };
                // A target is given up soon, but a voter only when it counts as dead.
                if voters.iter().any(|voter| voter.store == store) && !self.may_replace(&replicas[at]) {
                    self.note_waiting(shard, store, Problem::Waiting);
                    continue;
                }
                let others = replicas.iter().map(|replica| replica.store).filter(|other| *other != store);
                match self.target(shard, &others.collect::<Vec<_>>(), true) {
                    Ok(found) => replicas[at].store = found,
                    // A shard that was to have more replicas than before needs no other one.
                    Err(_) if replicas.len() > self.replication_factor_of(shard) => _ = replicas.remove(at),
                    Err(why) => self.note_waiting(shard, store, |node| Problem::Awaited(node, why)),
                }
            }

            // An even number of voters tolerates no more failures than the odd number below it, so a new replica is
            // left out.
            let is_coming = |replica: &ReplicaEntry| voters.iter().all(|voter| voter.store != replica.store);
            if replicas.len().is_multiple_of(2)
                && let Some(last) = replicas.iter().rposition(is_coming)
            {
                replicas.remove(last);
            }
            if replicas != self.shards[shard].replicas && is_safe(&voters, &replicas) {
                self.place(shard, replicas);
            }
        }
    }

    /// Finds other stores for replicas whose target has no disk space or has stalled links. That may be the store that
    /// a replica was to leave. Without another store, the transfer is retried, so it succeeds once the fault is fixed.
    pub(super) fn redirect_blocked_moves(&mut self) {
        for Blocked { shard, voters, store } in std::mem::take(&mut self.blocked) {
            let mut replicas = self.shards[shard].replicas.clone();
            let Some(at) = replicas.iter().position(|replica| replica.store == store) else { continue };
            let Ok(found) = self.target(shard, &self.others(shard, at).collect::<Vec<_>>(), true) else { continue };
            replicas[at].store = found;
            let is_better = !self.node_of(found).is_blocked() && !mutant!("full-disks-awaited");
            if is_better && is_safe(&voters, &replicas) && !self.is_complete() {
                self.place(shard, replicas);
            }
        }
    }

    /// Replaces replicas that have been unreachable for too long. Shards that have the fewest left come first.
    pub(super) fn replace_dead(&mut self) {
        let is_dead = |replica: &&ReplicaEntry| replica.health == Health::Dead;
        let lacking = (0..self.shards.len()).filter_map(|shard| {
            let replicas = &self.shards[shard].replicas;
            let dead = replicas.iter().filter(is_dead).count();
            let is_lacking = dead > 0 && replicas.len() <= self.replication_factor_of(shard) && self.is_open(shard);
            is_lacking.then_some((replicas.len() - dead, shard))
        });
        let mut lacking: Vec<(usize, usize)> = lacking.collect();
        lacking.sort_unstable();

        // Many unreachable nodes suggest a network partition. Then only the replicas of leaving nodes are replaced.
        let paused = if lacking.is_empty() { None } else { self.unreachable_nodes() };
        for (_, shard) in lacking {
            let replicas = self.shards[shard].replicas.iter().enumerate().filter(|(_, replica)| is_dead(replica));
            let replicas = replicas.map(|(at, replica)| (at, self.node_of(replica.store)));
            // Replace a leaving node's replica first, even if the node is drained.
            let is_leaving = |node: &NodeEntry| node.state == NodeState::Leaving;
            let replaceable = replicas.filter(|(_, node)| is_leaving(node) || !node.is_drained);
            let Some((at, node)) = replaceable.max_by_key(|(_, node)| is_leaving(node)) else { continue };

            let number = node.number;
            let id = self.shards[shard].id;
            if let Some(silent) = paused
                && !is_leaving(node)
            {
                self.problems.add(Problem::Paused(silent), id);
            } else if let Err(why) = self.replace(shard, at, true) {
                self.problems.add(Problem::Dead(number, why), id);
            }
        }
    }

    /// Whether a dead voter may be replaced: its node is leaving, or it is neither drained nor one of many.
    fn may_replace(&self, voter: &ReplicaEntry) -> bool {
        let node = self.node_of(voter.store);
        let is_wanted = node.state == NodeState::Active && (node.is_drained || self.unreachable_nodes().is_some());
        voter.health == Health::Dead && !is_wanted
    }

    /// The number of unreachable nodes, if it is high enough to suggest a network partition. That means all nodes of
    /// a zone with several, or more than a tenth of all, but at least two. Nodes without replicas do not count, and
    /// neither do those that are leaving or drained.
    fn unreachable_nodes(&self) -> Option<usize> {
        let concerned = self.nodes.iter().filter(|node| node.has_replicas && node.state == NodeState::Active);
        let mut cluster = NodeCount::default();
        let mut zones: BTreeMap<usize, NodeCount> = BTreeMap::new();
        for node in concerned {
            let is_unreachable = !node.is_drained && node.silent_micros > self.dead_after_micros;
            for count in [zones.entry(node.zone).or_default(), &mut cluster] {
                count.all += 1;
                count.unreachable += usize::from(is_unreachable);
            }
        }

        let is_zone_unreachable = zones.values().any(|zone| zone.all > 1 && zone.all == zone.unreachable);
        let is_paused = is_zone_unreachable || cluster.unreachable > (cluster.all / 10).max(1);
        (is_paused && !mutant!("replaced-whatever-is-silent")).then_some(cluster.unreachable)
    }

    /// Moves replicas away from leaving nodes. The preferred leader goes last.
    pub(super) fn empty_leaving_nodes(&mut self) {
        if self.nodes.iter().all(|node| node.state != NodeState::Leaving) {
            return;
        }
        for shard in 0..self.shards.len() {
            let replicas = &self.shards[shard].replicas;
            if !self.is_open(shard) || replicas.len() > self.replication_factor_of(shard) {
                continue;
            }
            let leaves = |replica: &ReplicaEntry| {
                replica.health != Health::Dead && self.node_of(replica.store).state == NodeState::Leaving
            };
            let Some(at) = replicas.iter().rposition(leaves) else { continue };
            let number = self.node_of(replicas[at].store).number;
            if let Err(why) = self.replace(shard, at, false) {
                self.problems.add(Problem::Leaving(number, why), self.shards[shard].id);
            }
        }
    }

    /// Adds or removes replicas where the number is not the one that was set. Shards with the fewest come first.
    pub(super) fn set_replication_factor(&mut self) {
        let count = |shard: usize| self.shards[shard].replicas.len();
        let wrong = (0..self.shards.len()).filter(|shard| count(*shard) != self.replication_factor_of(*shard));
        let mut wrong: Vec<(usize, usize)> = wrong.map(|shard| (count(shard), shard)).collect();
        wrong.sort_unstable();
        for (count, shard) in wrong {
            if !self.is_open(shard) {
                continue;
            }
            if count > self.replication_factor_of(shard) {
                self.remove_replicas(shard);
            } else if let Err(why) = self.add_replicas(shard) {
                self.problems.add(Problem::Copies(count, why), self.shards[shard].id);
            }
        }
    }

    /// From an odd number to the next one in a single step. An even number of voters tolerates no more failures than
    /// one voter less, and two voters none at all.
    fn add_replicas(&mut self, shard: usize) -> Result<(), Obstacle> {
        let before = &self.shards[shard].replicas;
        let step = if mutant!("second-replica-votes-alone") { 1 } else { 1 + before.len() % 2 };
        let count = (before.len() + step).min(self.replication_factor_of(shard));
        let mut replicas = before.clone();
        while replicas.len() < count {
            let others: Vec<usize> = replicas.iter().map(|replica| replica.store).collect();
            replicas.push(ReplicaEntry { store: self.target(shard, &others, false)?, health: Health::Ready });
        }
        if !is_safe(before, &replicas) {
            return Err(Obstacle::Members);
        }
        self.place(shard, replicas);
        Ok(())
    }

    /// Removes the surplus replicas. It prefers to keep, in this order: healthy ones, those on nodes that are neither
    /// leaving nor drained, those in different zones and on different hosts, and those in the
    /// emptiest stores.
    fn remove_replicas(&mut self, shard: usize) {
        let before = &self.shards[shard].replicas;
        let mut replicas = before.clone();
        while replicas.len() > self.replication_factor_of(shard) {
            let value = |at: &usize| {
                let ReplicaEntry { store, health } = replicas[*at];
                let others = replicas.iter().map(|replica| replica.store).filter(|other| *other != store);
                let entry = &self.stores[store];
                let is_staying = self.nodes[entry.node].state == NodeState::Active;
                let share = Reverse(self.share(store).to_bits());
                let is_drained = self.nodes[entry.node].is_drained;
                let neighbours = (self.in_zone(entry.node, others.clone()), self.on_host(entry.node, others));
                (health, is_staying, !is_drained, Reverse(neighbours), share, Reverse(*at))
            };
            let Some(worst) = (0..replicas.len()).min_by_key(value) else { return };
            replicas.remove(worst);
        }
        if let Some(node) = self.awaited_voter(shard, &replicas) {
            self.problems.add(Problem::Surplus(Obstacle::HostMajority(node)), self.shards[shard].id);
        } else if is_safe(before, &replicas) {
            self.place(shard, replicas);
        }
    }

    /// Moves a replica out of the zone that has the most, if a zone with fewer has room. Reports shards that one zone
    /// can stop, unless the whole cluster is in one zone.
    pub(super) fn spread_zones(&mut self) {
        let has_zones = self.nodes.windows(2).any(|pair| pair[0].zone != pair[1].zone);
        // One node stands for each zone.
        let mut zones: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].is_usable).collect();
        zones.sort_unstable_by_key(|node| self.nodes[*node].zone);
        zones.dedup_by_key(|node| self.nodes[*node].zone);

        for shard in 0..self.shards.len() {
            let replicas = &self.shards[shard].replicas;
            let neighbours = |at: usize| self.in_zone(self.stores[replicas[at].store].node, self.others(shard, at));
            // The fuller store gives its replica away.
            let crowded =
                (0..replicas.len()).map(|at| (neighbours(at), self.share(replicas[at].store).to_bits(), at)).max();
            let Some((neighbours @ 1.., _, at)) = crowded else { continue };
            if !self.is_open(shard) {
                continue;
            }

            let others: Vec<usize> = self.others(shard, at).collect();
            let is_better = |node: usize| self.in_zone(node, others.iter().copied()) < neighbours;
            if self.is_healthy(shard) && zones.iter().copied().any(is_better) {
                match self.target(shard, &others, false) {
                    Ok(store) if is_better(self.stores[store].node) && !self.node_of(store).is_blocked() => {
                        self.move_replica(shard, at, store);
                        continue;
                    }
                    Err(Obstacle::Busy) => continue,
                    Ok(_) | Err(_) => {}
                }
            }

            // The replica does not move now. If its zone has at least half of the replicas, the loss of that zone stops
            // the shard.
            if has_zones && replicas.len() >= 3 && 2 * (neighbours + 1) >= replicas.len() {
                let zone = self.node_of(replicas[at].store).zone_name.clone();
                self.problems.add(Problem::Zone(zone), self.shards[shard].id);
            }
        }
    }

    /// Moves replicas away from stores that use more than 85 % of their memory.
    pub(super) fn relieve_full_stores(&mut self) {
        for store in 0..self.stores.len() {
            let excess = self.excess_bytes(store);
            let node = &self.nodes[self.stores[store].node];
            if excess == 0 || !node.is_usable {
                continue;
            }
            let number = node.number;

            let movable = |shard: &usize| *shard != 0 && self.is_open(*shard) && self.is_healthy(*shard);
            let mut shards: Vec<usize> = self.stores[store].shards.iter().copied().filter(movable).collect();
            // First the smallest shard whose move frees enough memory. If none does, the largest one.
            shards.sort_by_key(|shard| match self.shards[*shard].bytes {
                bytes if bytes >= excess => (0, bytes),
                bytes => (1, u64::MAX - bytes),
            });

            let Some(smallest) = shards.iter().copied().min_by_key(|shard| self.shards[*shard].bytes) else { continue };
            // If the smallest shard fits nowhere, the others do not either.
            let mut found = self.elsewhere(smallest, store);
            if found != Err(Obstacle::Memory) {
                let places = shards.iter().map(|shard| self.elsewhere(*shard, store));
                found = places.into_iter().find(|found| matches!(found, Ok(_) | Err(Obstacle::Busy))).unwrap_or(found);
            }
            match found {
                Ok(Move { shard, replica, to }) => self.move_replica(shard, replica, to),
                Err(Obstacle::Busy) => {}
                Err(_) => match self.oversized_shard(store) {
                    Some(shard) => self.problems.add(Problem::Oversized(number), self.shards[shard].id),
                    None => self.problems.add(Problem::Full(number), self.shards[smallest].id),
                },
            }
        }
    }

    /// The shard that would fill a store even if the store had no other, and after any number of splits. Hashing makes
    /// shards equally large, so what one has beyond the median stays whole.
    fn oversized_shard(&self, store: usize) -> Option<usize> {
        let own = &self.stores[store].shards;
        let largest = own.iter().copied().max_by_key(|shard| self.shards[*shard].bytes)?;
        let mut sizes: Vec<u64> = self.shards[1..].iter().map(|shard| shard.bytes).collect();
        sizes.sort_unstable();
        let median = *sizes.get(sizes.len().saturating_sub(1) / 2)?;
        let all: u64 = own.iter().map(|shard| self.shards[*shard].bytes).sum();
        let divisible = all - self.shards[largest].bytes.saturating_sub(median);
        (divisible < self.excess_bytes(store)).then_some(largest)
    }

    /// Where the shard's replica in this store could go.
    fn elsewhere(&self, shard: usize, store: usize) -> Result<Move, Obstacle> {
        let at = self.shards[shard].replicas.iter().position(|replica| replica.store == store);
        let at = at.ok_or(Obstacle::Nodes)?;
        let others: Vec<usize> = self.others(shard, at).collect();
        let target = self.target(shard, &others, false)?;
        if self.node_of(target).is_blocked() {
            Err(Obstacle::Nodes)
        } else {
            Ok(Move { shard, replica: at, to: target })
        }
    }

    /// Moves a replica to the best store. Nothing is done while too few others answer.
    fn replace(&mut self, shard: usize, at: usize, is_urgent: bool) -> Result<(), Obstacle> {
        let replicas = &self.shards[shard].replicas;
        let mut staying = replicas.clone();
        staying.remove(at);
        if !is_safe(&staying, replicas) {
            return Err(Obstacle::Members);
        }
        let others: Vec<usize> = staying.iter().map(|replica| replica.store).collect();
        let store = self.target(shard, &others, is_urgent)?;
        self.move_replica(shard, at, store);
        Ok(())
    }

    /// Moves a replica to this store. If it was the preferred leader, the new one will be.
    pub(super) fn move_replica(&mut self, shard: usize, at: usize, store: usize) {
        let mut replicas = self.shards[shard].replicas.clone();
        replicas[at] = ReplicaEntry { store, health: Health::Ready };
        self.place(shard, replicas);
    }
}

/// Whether the voters can change in one step: those that stay and answer are a majority of the new ones. If another one
/// fails in the middle, the shard can still go on. A single voter that becomes one of three cannot be a majority; then
/// all that stay have to answer.
fn is_safe(before: &[ReplicaEntry], after: &[ReplicaEntry]) -> bool {
    let stays = |voter: &&ReplicaEntry| after.iter().any(|replica| replica.store == voter.store);
    let staying = before.iter().filter(stays).count();
    let answering = before.iter().filter(stays).filter(|voter| voter.health >= Health::Behind).count();
    answering >= staying.min(after.len() / 2 + 1) || mutant!("moved-without-a-majority")
}
