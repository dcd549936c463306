//! Where all replicas are: the planner's tables of nodes, stores and shards, which refer to each other by position.

use std::collections::BTreeMap;
use std::ops::Range;

use super::leaders::leader_weight;
use super::problems::{Problem, Problems};
use super::{
    ANSWER_MICROS_MAX, FULL_PERCENT, NODE_UNREACHABLE_MICROS_MAX, Observed, PLACEMENTS_MAX, RECEIVED_BYTES_MAX,
    RECEIVED_REPLICAS_MAX, REPLICA_BYTES_MIN, RETURN_MICROS_MAX, SHARD_BYTES_MAX, TARGET_UNREACHABLE_MICROS_MAX,
    meta_nodes, meta_replicas, slow_move_micros,
};
use crate::FoundingMap;
use crate::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::cluster::{MemberLoad, NodeState, ShardLoad, address_of};
use dkc_types::ids::{NodeId, NodeNumber, Revision, ShardId};
use dkc_types::location::StoreLocation;

/// A node that was not removed.
pub(super) struct NodeEntry {
    pub(super) id: NodeId,
    pub(super) number: NodeNumber,
    pub(super) state: NodeState,
    /// Nodes of one zone have the same number. A node without a zone has a number of its own.
    pub(super) zone: usize,
    pub(super) zone_name: String,
    /// Nodes on one host have the same number. A node on loopback has a number of its own.
    pub(super) host: usize,
    pub(super) stores: Range<usize>,
    pub(super) is_drained: bool,
    pub(super) silent_micros: u64,
    /// How long ago it came back from an outage. `None` if it is unreachable or leaving, or was not away.
    returned_micros: Option<u64>,
    /// Whether it may get replicas and leaders: it is active and not drained, and answers.
    pub(super) is_usable: bool,
    /// Whether it has no disk space for replicas.
    pub(super) is_disk_full: bool,
    /// Whether it is marked for stalled links.
    pub(super) is_stalled: bool,
    /// Its address for other nodes, or nothing. Replicas need one also to move between the node's own stores.
    pub(super) peer_address: String,
    /// If it is leaving: the active node at its address.
    pub(super) successor: Option<usize>,
    /// Whether it is a successor that does not answer yet, and still has time to start.
    pub(super) is_awaited: bool,
    /// The weight of the leaders that should be here.
    pub(super) leader_weight: u64,
    /// Whether a shard has, had or should have a replica here.
    pub(super) has_replicas: bool,
}

impl NodeEntry {
    /// Whether a transfer to it is expected to fail. It then gets only replicas that must move and have no other place.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_disk_full || self.is_stalled
    }
}

/// A store of such a node.
pub(super) struct StoreEntry {
    pub(super) location: StoreLocation,
    pub(super) node: usize,
    /// Memory limit, bytes; 0: not known.
    pub(super) bytes_max: u64,
    /// The memory limit as a multiple of the mean.
    capacity: f64,
    /// Memory that it uses, bytes.
    used_bytes: u64,
    /// Replicas that it still has to receive, and their bytes.
    receiving: usize,
    receiving_bytes: u64,
    /// Whether a placement of this plan adds a replica here.
    receives_next: bool,
    /// Whether a replica here has not answered for long.
    pub(super) is_suspect: bool,
    /// Whether a replica here does not answer at the moment.
    pub(super) is_silent: bool,
    /// Whether a move to it is taking much longer than its size explains.
    pub(super) is_overdue: bool,
    /// The shards that should have a replica here, their bytes, and their weight for balancing.
    pub(super) shards: Vec<usize>,
    pub(super) bytes: u64,
    weight: f64,
    /// The weight of the leaders that should be here.
    pub(super) leader_weight: u64,
}

/// How well a replica does. Ascending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    /// It has been unreachable for so long that another one is needed.
    Dead,
    /// It does not answer at the moment.
    Silent,
    /// It answers, and lacks a part of the log.
    Behind,
    /// It answers, and has almost all of the log.
    Ready,
}

/// A replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReplicaEntry {
    pub(super) store: usize,
    pub(super) health: Health,
}

/// A shard, and where its replicas should be.
pub(super) struct ShardEntry {
    pub(super) id: ShardId,
    pub(super) bytes: u64,
    /// The preferred leader is first.
    pub(super) replicas: Vec<ReplicaEntry>,
    /// Whether its leader reports that the replicas are where they should be, and it has no new placement yet.
    pub(super) is_settled: bool,
    /// The nodes that have returned within `dead-after`, and whose replica of the shard has not answered yet.
    returning: Vec<usize>,
}

/// A shard on its way to its newest placement that waits for stores that do not answer.
pub(super) struct Stuck {
    pub(super) shard: usize,
    /// Its replicas that vote.
    pub(super) voters: Vec<ReplicaEntry>,
    /// The stores that should have a replica, and do not answer.
    pub(super) lost: Vec<usize>,
}

/// A shard whose new replica cannot arrive, because the node has no disk space or has stalled links.
pub(super) struct Blocked {
    pub(super) shard: usize,
    /// Its replicas that vote.
    pub(super) voters: Vec<ReplicaEntry>,
    /// The store that should get the replica.
    pub(super) store: usize,
}

/// A replica that a new placement adds.
pub(super) struct AddedReplica {
    pub(super) store: usize,
    pub(super) bytes: u64,
}

/// All tables, and the placements that were decided.
pub(super) struct Layout {
    /// Ascending by id.
    pub(super) nodes: Vec<NodeEntry>,
    /// Ascending.
    pub(super) stores: Vec<StoreEntry>,
    /// Ascending by id, so the meta shard is first.
    pub(super) shards: Vec<ShardEntry>,
    pub(super) stuck: Vec<Stuck>,
    pub(super) blocked: Vec<Blocked>,
    /// How many replicas each counting shard should have.
    pub(super) replication_factor: usize,
    /// Whether that number will rise once the cluster has grown.
    pub(super) is_factor_automatic: bool,
    /// How many replicas the meta shard should have.
    pub(super) meta_replication_factor: usize,
    pub(super) dead_after_micros: u64,
    /// Share of its memory that each store would use if everything were spread evenly.
    pub(super) share_mean: f64,
    /// Whether every shard has reported a stable configuration that follows its newest placement.
    pub(super) is_all_reported: bool,
    /// The shards that have new placements.
    pub(super) placed: Vec<usize>,
    /// The shards that should split.
    pub(super) splits: Vec<ShardId>,
    pub(super) added: Vec<AddedReplica>,
    pub(super) problems: Problems,
    /// For each node a bit for each node with which it has a shard in common.
    near: Vec<u64>,
    /// Whether placements are only imagined: replicas are there at once.
    pub(super) is_forecast: bool,
}

impl Layout {
    /// Builds the tables. In a forecast, replicas that are being moved have arrived.
    pub(super) fn new(state: &ClusterState, map: &FoundingMap, observed: &Observed, is_forecast: bool) -> Layout {
        let settings = state.settings();
        let replication_factor = usize::from(settings.copies.max(1));
        let mut layout = Layout {
            nodes: Vec::new(),
            stores: Vec::new(),
            shards: Vec::with_capacity(map.shards.len() + state.splits().len() + 1),
            stuck: Vec::new(),
            blocked: Vec::new(),
            replication_factor,
            is_factor_automatic: state.is_factor_automatic(),
            meta_replication_factor: replication_factor,
            dead_after_micros: settings.dead_after_micros,
            share_mean: 0.0,
            is_all_reported: true,
            placed: Vec::new(),
            splits: Vec::new(),
            added: Vec::new(),
            problems: Problems::default(),
            near: Vec::new(),
            is_forecast,
        };
        layout.add_nodes(state, observed);
        layout.find_successors(observed);

        layout.meta_replication_factor = layout.meta_size();

        // The meta shard comes first: the planner knows it by position 0.
        for shard in std::iter::once(ShardId::META).chain(state.shards(map)) {
            let revision = state.placement(shard).map_or(Revision(0), |placement| placement.revision);
            layout.add_shard(shard, state.locations_of(map, shard), revision, observed);
        }
        layout.share_mean = layout.mean_share();
        layout
    }

    /// How many replicas the meta shard should have. That depends on the nodes that are present.
    /// A drained or awaited node counts even if it is silent.
    fn meta_size(&self) -> usize {
        let is_present = |node: &&NodeEntry| {
            let is_expected = node.is_drained || node.is_awaited;
            node.state == NodeState::Active && (is_expected || node.silent_micros <= self.dead_after_micros)
        };
        let size_by = |domain: fn(&NodeEntry) -> usize| {
            let domains = self.nodes.iter().filter(is_present).map(domain).collect();
            meta_replicas(self.replication_factor, meta_nodes(domains))
        };

        // The loss of the third host must not let it grow on the other two, only to shrink when that host returns.
        let hosts = self.nodes.iter().filter(|node| node.state == NodeState::Active).map(|node| node.host).collect();
        let on_all_hosts = meta_replicas(self.replication_factor, meta_nodes(hosts));
        size_by(|node| node.zone).min(size_by(|node| node.host)).min(on_all_hosts)
    }

    /// Adds the nodes that were not removed, in the order of their ids, and their stores, as yet without replicas.
    fn add_nodes(&mut self, state: &ClusterState, observed: &Observed) {
        let mut present: Vec<_> = state.nodes().filter(|(_, record)| record.state != NodeState::Removed).collect();
        present.sort_unstable_by_key(|(_, record)| record.description.node);

        // A store's capacity is relative to the mean of the memory limits that are known.
        let known = present.iter().map(|(_, record)| &record.description).filter(|one| one.memory_bytes_max > 0);
        let (count, sum) = known.fold((0.0, 0.0), |(count, sum), one| (count + 1.0, sum + one.memory_bytes_max as f64));

        let mut zones = BTreeMap::new();
        let mut hosts = BTreeMap::new();
        for (at, (number, record)) in present.into_iter().enumerate() {
            let described = &record.description;
            let first = self.stores.len();
            self.stores.extend(described.locations().map(|location| StoreEntry {
                location,
                node: at,
                bytes_max: described.memory_bytes_max,
                capacity: match described.memory_bytes_max {
                    0 => 1.0,
                    bytes => bytes as f64 * count / sum,
                },
                used_bytes: observed.stores.get(&location).copied().unwrap_or(0),
                receiving: 0,
                receiving_bytes: 0,
                receives_next: false,
                is_suspect: false,
                is_silent: false,
                is_overdue: false,
                shards: Vec::new(),
                bytes: 0,
                weight: 0.0,
                leader_weight: 0,
            }));

            let silent_micros = observed.silent_micros.get(&described.node).copied().unwrap_or(u64::MAX);
            let is_drained = record.drain_micros > 0;
            // This limit is below the time after which a target is given up. Otherwise the same node could be chosen
            // again at once.
            let is_seen = silent_micros <= NODE_UNREACHABLE_MICROS_MAX.min(self.dead_after_micros / 2)
                && !observed.unseen.contains(&described.node);
            let returned_micros = observed.returned_micros.get(&described.node).copied();
            self.nodes.push(NodeEntry {
                id: described.node,
                number,
                state: record.state,
                zone: match described.zone.as_str() {
                    "" => at,
                    zone => *zones.entry(zone).or_insert(at),
                },
                zone_name: described.zone.clone(),
                host: described
                    .host()
                    .filter(|_| !mutant!("hosts-ignored"))
                    .map_or(at, |host| *hosts.entry(host).or_insert(at)),
                stores: first..self.stores.len(),
                is_drained,
                silent_micros,
                returned_micros: returned_micros.filter(|_| is_seen && record.state == NodeState::Active),
                is_usable: record.state == NodeState::Active && !is_drained && is_seen,
                is_disk_full: observed.disk_full.contains(&described.node),
                is_stalled: observed.stalled.contains(&described.node) && !mutant!("stalled-targets-awaited"),
                peer_address: described.peers.clone(),
                successor: None,
                is_awaited: false,
                leader_weight: 0,
                has_replicas: false,
            });
        }

        self.near = vec![0; self.nodes.len() * self.nodes.len().div_ceil(64)];
    }

    /// The position of a store; `None` if its node was removed, or has no such store.
    fn position_of(&self, location: StoreLocation) -> Option<usize> {
        let node = self.nodes.binary_search_by_key(&location.node, |node| node.id).ok()?;
        self.nodes[node].stores.clone().nth(usize::from(location.store.0))
    }

    /// `revision` is that of its newest placement, and `locations` are the stores there.
    fn add_shard(&mut self, id: ShardId, locations: &[StoreLocation], revision: Revision, observed: &Observed) {
        let report = observed.shards.get(&id);
        let at = self.shards.len();
        let wanted: Vec<usize> = locations.iter().filter_map(|location| self.position_of(*location)).collect();
        let bytes = report.map_or(0, |(_, load)| load.bytes.min(SHARD_BYTES_MAX));
        let is_stable = report.is_some_and(|(_, load)| load.is_stable);
        let is_followed = is_stable && report.is_some_and(|(_, load)| load.revision == revision);
        self.is_all_reported &= is_followed || mutant!("removed-without-reports");

        let members = report.and_then(|report| self.members_of(report));
        if members.is_none() {
            // Nobody says where its replicas are. So they are taken to be where they should be.
            for store in &wanted {
                let node = self.stores[*store].node;
                self.nodes[node].has_replicas = true;
            }
            self.problems.add(Problem::Leaderless, id);
        }
        let is_current = members.is_some() && wanted.len() == locations.len();
        let members = members.unwrap_or_default();

        // Of two replicas only the first one votes.
        let voters = members.iter().filter(|(_, member)| member.is_voter || wanted.len() == 2);
        let voters =
            voters.map(|(store, member)| ReplicaEntry { store: *store, health: self.health_of(*store, member) });
        let voters: Vec<ReplicaEntry> = voters.collect();

        // The tables show the placement, so a replica that is still on its way counts as ready.
        let coming = |store: usize| ReplicaEntry { store, health: Health::Ready };
        let voter_at = |store: usize| voters.iter().find(|voter| voter.store == store);
        let replicas = wanted.iter().map(|store| voter_at(*store).copied().unwrap_or(coming(*store))).collect();
        let missing: Vec<usize> = wanted.iter().copied().filter(|store| voter_at(*store).is_none()).collect();
        let is_there = is_followed && members.len() == wanted.len() && missing.is_empty();
        let is_settled = is_current && !wanted.is_empty() && (is_there || self.is_forecast);
        let returning = members.iter().filter(|(store, member)| self.is_returning(*store, member, u64::MAX));
        let returning = returning.map(|(store, _)| self.stores[*store].node).collect();
        self.shards.push(ShardEntry { id, bytes, replicas, is_settled, returning });

        for store in &wanted {
            self.add_replica(at, *store);
        }
        if let Some(first) = wanted.first() {
            self.count_leader(at, *first, 1);
        }

        // Only a current report shows which replicas are still on their way, and what holds them up.
        if !is_current {
            return;
        }
        missing.iter().for_each(|store| self.receive(*store, bytes));
        let moving_micros = observed.moving_micros.get(&id).copied().unwrap_or(0);
        self.explain_delays(at, &members, &missing, moving_micros);
        self.find_stuck(at, &members, voters, is_stable);
    }

    /// How well a voter in this store does, by the report of its leader.
    fn health_of(&self, store: usize, member: &MemberLoad) -> Health {
        match member.silent_micros {
            _ if self.is_returning(store, member, RETURN_MICROS_MAX) && !mutant!("returning-replicas-replaced") => {
                Health::Silent
            }
            silent if silent > self.dead_after_of(store) => Health::Dead,
            silent if silent > ANSWER_MICROS_MAX => Health::Silent,
            _ if !member.is_caught_up => Health::Behind,
            _ => Health::Ready,
        }
    }

    /// Whether a silent replica may still answer, because its node has returned within this time, and within
    /// `dead-after`. A replica that has lost its log never will.
    fn is_returning(&self, store: usize, member: &MemberLoad, within_micros: u64) -> bool {
        let is_recent = |micros| micros <= within_micros.min(self.dead_after_micros);
        let is_silent = member.silent_micros > ANSWER_MICROS_MAX && member.silent_micros != u64::MAX;
        is_silent && self.node_of(store).returned_micros.is_some_and(is_recent)
    }

    /// How long a store has not replied to the leader of a shard with these members.
    fn silent_micros(&self, members: &[(usize, &MemberLoad)], store: usize) -> u64 {
        let member = members.iter().find(|(at, _)| *at == store);
        member.map_or(self.node_of(store).silent_micros, |(_, member)| member.silent_micros)
    }

    /// Notes why replicas on running nodes make no progress. `missing` are the stores that still have to get one.
    fn explain_delays(
        &mut self,
        shard: usize,
        members: &[(usize, &MemberLoad)],
        missing: &[usize],
        moving_micros: u64,
    ) {
        let ShardEntry { id, bytes, .. } = self.shards[shard];
        for at in 0..self.shards[shard].replicas.len() {
            let store = self.shards[shard].replicas[at].store;
            let node = self.node_of(store);
            let problem = match self.silent_micros(members, store) {
                // A replica that has lost its log has an alarm of its own.
                u64::MAX => continue,
                _ if node.silent_micros > NODE_UNREACHABLE_MICROS_MAX => continue,
                silent if silent > NODE_UNREACHABLE_MICROS_MAX => {
                    // Each store has a port of its own, and a firewall may open only some.
                    let address = address_of(&node.peer_address, self.stores[store].location.store);
                    Problem::PortClosed(node.number, address.unwrap_or_default())
                }
                _ if !missing.contains(&store) => continue,
                _ if node.is_disk_full => Problem::DiskFull(node.number),
                _ if node.is_stalled => Problem::Stalled(node.number),
                _ if moving_micros > slow_move_micros(bytes) => Problem::Slow(node.number),
                _ => continue,
            };
            self.stores[store].is_overdue |= matches!(problem, Problem::Slow(_));
            self.problems.add(problem, id);
        }
    }

    /// Notes a shard that cannot reach its placement.
    fn find_stuck(
        &mut self,
        shard: usize,
        members: &[(usize, &MemberLoad)],
        voters: Vec<ReplicaEntry>,
        is_stable: bool,
    ) {
        let wanted: Vec<usize> = self.shards[shard].replicas.iter().map(|replica| replica.store).collect();
        let votes = |store: &usize| voters.iter().any(|voter| voter.store == *store);

        // If a shard only drops replicas, nothing was copied for it, so another choice costs nothing.
        let shrinks = wanted.len() < voters.len() && wanted.iter().all(votes);
        let timeout = if shrinks { ANSWER_MICROS_MAX } else { TARGET_UNREACHABLE_MICROS_MAX };
        let is_lost = |store| self.silent_micros(members, store) >= timeout.min(self.dead_after_of(store));
        let lost = awaited(&wanted, &voters, is_lost);
        let can_change = is_stable && !voters.is_empty();
        if can_change && !lost.is_empty() {
            return self.stuck.push(Stuck { shard, voters, lost });
        }

        let silent =
            awaited(&wanted, &voters, |store| self.silent_micros(members, store) > NODE_UNREACHABLE_MICROS_MAX);
        if !self.is_forecast {
            silent.into_iter().for_each(|store| self.note_waiting(shard, store, Problem::Waiting));
        }

        let blocked = wanted.iter().find(|store| !votes(store) && self.node_of(**store).is_blocked());
        if can_change && let Some(&store) = blocked {
            self.blocked.push(Blocked { shard, voters, store });
        }
    }

    /// Notes that a shard waits for a store's node, unless that node runs: then the advice to start it would mislead.
    pub(super) fn note_waiting(&mut self, shard: usize, store: usize, problem: impl FnOnce(NodeNumber) -> Problem) {
        let node = self.node_of(store);
        if node.silent_micros > NODE_UNREACHABLE_MICROS_MAX {
            self.problems.add(problem(node.number), self.shards[shard].id);
        }
    }

    /// After how much silence a replica in this store counts as dead. A leaving node gets the short timeout.
    fn dead_after_of(&self, store: usize) -> u64 {
        let is_leaving = self.node_of(store).state == NodeState::Leaving && !mutant!("leaving-nodes-awaited");
        if is_leaving { ANSWER_MICROS_MAX } else { self.dead_after_micros }
    }

    /// How long a store that should get a replica may be unreachable. A dead node gets none, however short `dead-after`
    /// is.
    pub(super) fn target_unreachable_max(&self) -> u64 {
        TARGET_UNREACHABLE_MICROS_MAX.min(self.dead_after_micros)
    }

    /// The replicas that a shard has, if the report is not outdated.
    fn members_of<'a>(
        &mut self,
        (leader, load): &'a (StoreLocation, ShardLoad),
    ) -> Option<Vec<(usize, &'a MemberLoad)>> {
        let known = load.members.iter().filter_map(|member| Some((self.position_of(member.location)?, member)));
        let known: Vec<(usize, &MemberLoad)> = known.collect();
        for (store, _) in &known {
            let node = self.stores[*store].node;
            self.nodes[node].has_replicas = true;
        }
        let leader = self.node_of(self.position_of(*leader)?);
        if leader.silent_micros > NODE_UNREACHABLE_MICROS_MAX {
            return None;
        }
        let unreachable_max = self.target_unreachable_max();
        for (store, member) in &known {
            self.stores[*store].is_suspect |= member.silent_micros >= unreachable_max;
            self.stores[*store].is_silent |= member.silent_micros > ANSWER_MICROS_MAX;
        }
        (known.len() == load.members.len()).then_some(known)
    }

    /// Puts a shard into the list of a store.
    fn add_replica(&mut self, shard: usize, store: usize) {
        let bytes = self.shards[shard].bytes;
        let weight = self.weight(shard);
        let entry = &mut self.stores[store];
        entry.shards.push(shard);
        entry.bytes += bytes;
        entry.weight += weight;
        let node = entry.node;
        self.nodes[node].has_replicas = true;
        for at in 0..self.shards[shard].replicas.len() {
            let other = self.stores[self.shards[shard].replicas[at].store].node;
            self.set_near(node, other);
            self.set_near(other, node);
        }
    }

    fn remove_replica(&mut self, shard: usize, store: usize) {
        let bytes = self.shards[shard].bytes;
        let weight = self.weight(shard);
        let entry = &mut self.stores[store];
        entry.shards.retain(|other| *other != shard);
        entry.bytes -= bytes;
        entry.weight -= weight;
        if self.is_forecast {
            entry.used_bytes = entry.used_bytes.saturating_sub(bytes);
        }
    }

    fn receive(&mut self, store: usize, bytes: u64) {
        let entry = &mut self.stores[store];
        if self.is_forecast {
            entry.used_bytes = entry.used_bytes.saturating_add(bytes);
        } else {
            entry.receiving += 1;
            entry.receiving_bytes = entry.receiving_bytes.saturating_add(bytes);
        }
    }

    fn count_leader(&mut self, shard: usize, store: usize, sign: i64) {
        let change = sign * leader_weight(shard) as i64;
        let entry = &mut self.stores[store];
        entry.leader_weight = entry.leader_weight.wrapping_add_signed(change);
        let node = &mut self.nodes[entry.node];
        node.leader_weight = node.leader_weight.wrapping_add_signed(change);
    }

    fn set_near(&mut self, node: usize, other: usize) {
        let words = self.nodes.len().div_ceil(64);
        self.near[node * words + other / 64] |= 1 << (other % 64);
    }

    fn is_near(&self, node: usize, other: usize) -> bool {
        let words = self.nodes.len().div_ceil(64);
        self.near[node * words + other / 64] & (1 << (other % 64)) != 0
    }

    /// What a replica of the shard counts for balancing. Small shards are all equal, and the meta shard counts nothing.
    pub(super) fn weight(&self, shard: usize) -> f64 {
        if shard == 0 { 0.0 } else { self.shards[shard].bytes.max(REPLICA_BYTES_MIN) as f64 }
    }

    /// How full a store is: weight of its replicas by its capacity.
    pub(super) fn share(&self, store: usize) -> f64 {
        self.stores[store].weight / self.stores[store].capacity
    }

    /// What a replica adds to a store's share.
    pub(super) fn share_of(&self, shard: usize, store: usize) -> f64 {
        self.weight(shard) / self.stores[store].capacity
    }

    /// Replicas on unreachable and drained nodes stay there, so they are left out.
    fn mean_share(&self) -> f64 {
        let mut weight = 0.0;
        let mut capacity = 0.0;
        for store in &self.stores {
            let node = &self.nodes[store.node];
            if node.is_usable {
                capacity += store.capacity;
            }
            if node.is_usable || node.state == NodeState::Leaving {
                weight += store.weight;
            }
        }
        if capacity > 0.0 { weight / capacity } else { 0.0 }
    }

    /// Whether a store has room for more: it stays less than 85 % full. Its last report may lack what has just arrived.
    pub(super) fn fits(&self, store: usize, bytes: u64) -> bool {
        let store = &self.stores[store];
        let used = store.used_bytes.saturating_add(store.receiving_bytes).max(store.bytes);
        let sum = u128::from(used) + u128::from(bytes);
        let max = u128::from(store.bytes_max) * u128::from(FULL_PERCENT) / 100;
        store.bytes_max == 0 || sum < max || mutant!("placed-where-it-does-not-fit")
    }

    /// How many bytes a store has above 85 % of its memory. Its replicas alone must have this many, because other
    /// memory does not become free when they leave.
    pub(super) fn excess_bytes(&self, store: usize) -> u64 {
        let store = &self.stores[store];
        let max = u128::from(store.bytes_max) * u128::from(FULL_PERCENT) / 100;
        if store.bytes_max == 0 { 0 } else { store.used_bytes.min(store.bytes).saturating_sub(max as u64) }
    }

    /// Whether a store should not be sent another replica now.
    pub(super) fn is_busy(&self, store: usize) -> bool {
        let store = &self.stores[store];
        let is_receiving = store.receiving_bytes >= RECEIVED_BYTES_MAX || store.receiving >= RECEIVED_REPLICAS_MAX;
        !self.is_forecast && (is_receiving || store.receives_next && !mutant!("stores-receive-all-at-once"))
    }

    /// Whether a store may have a replica of the shard, and works or is awaited.
    pub(super) fn may_receive(&self, store: usize, shard: usize) -> bool {
        let StoreEntry { node, is_suspect, .. } = self.stores[store];
        if self.shards[shard].returning.contains(&node) && !mutant!("returning-nodes-copy-their-replicas") {
            return false;
        }
        let node = &self.nodes[node];
        // The nodes that a dry run imagines have no addresses.
        let has_links = !node.peer_address.is_empty() || self.nodes.len() > 1;
        // The meta shard is in the first store of each node.
        (node.is_usable || node.is_awaited) && has_links && !is_suspect && (shard != 0 || store == node.stores.start)
    }

    /// How many of these stores are in the same zone as the node.
    pub(super) fn in_zone(&self, node: usize, others: impl Iterator<Item = usize>) -> usize {
        others.filter(|other| self.node_of(*other).zone == self.nodes[node].zone).count()
    }

    /// How many of these stores are on the same host as the node.
    pub(super) fn on_host(&self, node: usize, others: impl Iterator<Item = usize>) -> usize {
        others.filter(|other| self.node_of(*other).host == self.nodes[node].host).count()
    }

    /// How many of these stores are on nodes that have no shard in common with the node.
    pub(super) fn strangers(&self, node: usize, others: impl Iterator<Item = usize>) -> usize {
        others.filter(|other| !self.is_near(node, self.stores[*other].node)).count()
    }

    /// The stores of the other replicas.
    pub(super) fn others(&self, shard: usize, replica: usize) -> impl Iterator<Item = usize> + Clone {
        let replicas = self.shards[shard].replicas.iter().enumerate();
        replicas.filter(move |(at, _)| *at != replica).map(|(_, other)| other.store)
    }

    /// The node of a store.
    pub(super) fn node_of(&self, store: usize) -> &NodeEntry {
        &self.nodes[self.stores[store].node]
    }

    /// By how much the shares of two stores may differ before something moves: a tenth of the mean.
    pub(super) fn slack(&self) -> f64 {
        self.share_mean / 10.0
    }

    /// Stores whose shares differ by less are considered equal, if another property is better.
    pub(super) fn step(&self) -> f64 {
        (self.slack() / 2.0).max(1.0)
    }

    /// Whether the plan has as many placements as it may have.
    pub(super) fn is_complete(&self) -> bool {
        self.placed.len() >= PLACEMENTS_MAX
    }

    /// Whether a new placement can be decided for a shard.
    pub(super) fn is_open(&self, shard: usize) -> bool {
        self.shards[shard].is_settled && !self.is_complete()
    }

    /// Whether all replicas of a shard do well, so that one can move without need.
    pub(super) fn is_healthy(&self, shard: usize) -> bool {
        let ShardEntry { replicas, is_settled, .. } = &self.shards[shard];
        *is_settled
            && replicas.len() == self.replication_factor_of(shard)
            && replicas.iter().all(|replica| replica.health == Health::Ready)
    }

    /// How many replicas a shard should have.
    pub(super) fn replication_factor_of(&self, shard: usize) -> usize {
        if shard == 0 { self.meta_replication_factor } else { self.replication_factor }
    }

    /// Decides a new placement.
    pub(super) fn place(&mut self, shard: usize, replicas: Vec<ReplicaEntry>) {
        let before = std::mem::replace(&mut self.shards[shard].replicas, replicas);
        let is_in = |replicas: &[ReplicaEntry], store: usize| replicas.iter().any(|replica| replica.store == store);
        for ReplicaEntry { store, .. } in &before {
            if !is_in(&self.shards[shard].replicas, *store) {
                self.remove_replica(shard, *store);
            }
        }

        for at in 0..self.shards[shard].replicas.len() {
            let store = self.shards[shard].replicas[at].store;
            if !is_in(&before, store) {
                self.add_replica(shard, store);
                self.receive(store, self.shards[shard].bytes);
                self.stores[store].receives_next = true;
                self.added.push(AddedReplica { store, bytes: self.shards[shard].bytes });
                if self.node_of(store).is_disk_full {
                    self.problems.add(Problem::DiskFull(self.node_of(store).number), self.shards[shard].id);
                }
            }
        }

        if let Some(first) = before.first() {
            self.count_leader(shard, first.store, -1);
        }
        self.count_leader(shard, self.shards[shard].replicas[0].store, 1);

        self.shards[shard].is_settled = false;
        self.placed.push(shard);
    }

    /// In a forecast: all placements are followed, and the next ones can be decided.
    pub(super) fn follow(&mut self) {
        for shard in self.placed.drain(..) {
            self.shards[shard].is_settled = true;
        }
        self.problems.begin_again();
    }
}

/// The wanted stores that are down, and without which the voters cannot become the wanted ones.
fn awaited(wanted: &[usize], voters: &[ReplicaEntry], is_down: impl Fn(usize) -> bool) -> Vec<usize> {
    let votes = |store: usize| voters.iter().any(|voter| voter.store == store);
    let is_changing = voters.len() != wanted.len() || !wanted.iter().all(|store| votes(*store));
    // A voter that is down can stop a change, too: it is complete only with a majority of voters that stay.
    let staying = wanted.iter().filter(|store| votes(**store) && !is_down(**store));
    let is_blocked = is_changing && 2 * staying.count() <= wanted.len();
    wanted.iter().copied().filter(|store| (is_blocked || !votes(*store)) && is_down(*store)).collect()
}
