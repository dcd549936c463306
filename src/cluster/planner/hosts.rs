//! Keeps the majority of a shard's replicas off any one host.
//!
//! A replica moves for this only if the cluster has enough hosts to end the majority, and never to a zone with more
//! replicas. So nothing moves in a cluster on one or two hosts.
//!
//! Rather than give a host the majority, and move the replica again later, a shard waits for a node with a passing
//! fault. It waits as long as that node has stalled links, but only a minute for one that is unreachable.
//! A full disk is not expected to pass, and to drain or decommission the node ends the wait.

use std::cmp::Reverse;

use super::layout::{Health, Layout, ReplicaEntry};
use dkc_mutant::mutant;
use dkc_types::cluster::NodeState;
use dkc_types::ids::NodeNumber;

impl Layout {
    /// Moves one replica of each shard off the host that has its majority.
    pub(super) fn spread_hosts(&mut self) {
        let mut hosts: Vec<usize> = self.nodes.iter().filter(|node| node.is_usable).map(|node| node.host).collect();
        hosts.sort_unstable();
        let nodes_per_host: Vec<usize> = hosts.chunk_by(|one, other| one == other).map(<[usize]>::len).collect();
        let can_spread = |factor: usize| {
            let minority = (factor - 1) / 2;
            let places: usize = nodes_per_host.iter().map(|nodes| minority.min(*nodes)).sum();
            places >= factor || mutant!("replicas-move-between-two-hosts")
        };
        let (meta, counting) = (can_spread(self.meta_replication_factor), can_spread(self.replication_factor));

        for shard in 0..self.shards.len() {
            let has_hosts = if shard == 0 { meta } else { counting };
            if has_hosts
                && self.is_open(shard)
                && self.is_healthy(shard)
                && let Some((at, store)) = self.move_off_crowded_host(shard)
                && !mutant!("hosts-keep-majorities")
            {
                self.move_replica(shard, at, store);
            }
        }
    }

    /// A replica on the host with the shard's majority, and a better store for it. The fullest store is tried first.
    fn move_off_crowded_host(&self, shard: usize) -> Option<(usize, usize)> {
        let replicas = &self.shards[shard].replicas;
        let on_host = |at: usize, store: usize| self.on_host(self.stores[store].node, self.others(shard, at));
        let in_zone = |at: usize, store: usize| self.in_zone(self.stores[store].node, self.others(shard, at));
        let is_crowded = |at: &usize| self.gives_host_majority(shard, on_host(*at, replicas[*at].store));
        let mut crowded: Vec<usize> = (0..replicas.len()).filter(is_crowded).collect();
        crowded.sort_by_key(|at| Reverse((self.share(replicas[*at].store).to_bits(), *at)));

        crowded.into_iter().find_map(|at| {
            let to = self.target(shard, &self.others(shard, at).collect::<Vec<_>>(), false).ok()?;
            let keeps_zones = in_zone(at, to) <= in_zone(at, replicas[at].store);
            let is_better = keeps_zones && !self.gives_host_majority(shard, on_host(at, to));
            (is_better && !self.node_of(to).is_blocked()).then_some((at, to))
        })
    }

    /// Whether a replica gives its host the majority, if that host has `on_host` other replicas of the shard.
    pub(super) fn gives_host_majority(&self, shard: usize, on_host: usize) -> bool {
        2 * (on_host + 1) > self.replication_factor_of(shard)
    }

    /// A node with a passing fault that could later take the replica which is not in the stores `others`.
    pub(super) fn awaited_node(&self, shard: usize, others: &[usize]) -> Option<NodeNumber> {
        // Waiting gains nothing if a host has the majority anyway.
        let on_host = |store: &usize| self.on_host(self.stores[*store].node, others.iter().copied());
        if others.iter().any(|store| 2 * on_host(store) > self.replication_factor_of(shard)) {
            return None;
        }
        let faulty = self.nodes.iter().filter(|node| node.is_stalled || !node.is_usable);
        let mut free = faulty.filter(|node| !others.iter().any(|other| node.stores.contains(other)));
        let could_take = |store| self.has_room(shard, store) && self.is_worth_awaiting(shard, store, others);
        free.find(|node| node.stores.clone().any(could_take)).map(|node| node.number)
    }

    /// If a shard kept only these replicas: a node whose passing fault would leave the majority to another host.
    pub(super) fn awaited_voter(&self, shard: usize, kept: &[ReplicaEntry]) -> Option<NodeNumber> {
        let kept: Vec<usize> = kept.iter().map(|replica| replica.store).collect();
        let on_host = |store: &usize| self.on_host(self.stores[*store].node, kept.iter().copied());
        if kept.iter().all(|store| 2 * on_host(store) <= kept.len()) {
            return None;
        }
        let mut dropped = self.shards[shard].replicas.iter().filter(|replica| !kept.contains(&replica.store));
        // A replica that only lags has no fault that is known to pass.
        let is_faulty = |one: &ReplicaEntry| {
            one.health < Health::Behind || (one.health == Health::Behind && self.node_of(one.store).is_stalled)
        };
        let awaited = dropped.find(|one| is_faulty(one) && self.is_worth_awaiting(shard, one.store, &kept));
        awaited.map(|replica| self.node_of(replica.store).number)
    }

    /// Whether a faulty store is expected to recover, and a replica there would not give its own host the majority.
    fn is_worth_awaiting(&self, shard: usize, store: usize, others: &[usize]) -> bool {
        let node = self.node_of(store);
        let is_wanted = node.state == NodeState::Active && !node.is_drained && !node.is_disk_full;
        // The reports of a node with stalled links may be too large to arrive.
        let is_alive = node.is_stalled || node.silent_micros < self.target_unreachable_max();
        let on_host = self.on_host(self.stores[store].node, others.iter().copied());
        is_wanted
            && is_alive
            && !self.stores[store].is_suspect
            && !self.gives_host_majority(shard, on_host)
            && !mutant!("faults-give-hosts-majorities")
    }
}
