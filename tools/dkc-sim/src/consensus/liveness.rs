//! The second part of a run: all faults are healed, and every group must make progress. It elects a leader, commits a
//! proposal and applies it on all members, answers a read at each of them, leaves a joint configuration, and stops
//! electing new leaders. First it must do so without some stores, if every group has a quorum on the others; then all
//! stores run.

use super::group_model::is_quorum;
use super::world::World;
use dkc_types::ids::{Index, ReadToken, ReplicaId, Term};

/// Rounds within which every group must have done that. A round delivers all packets and completes all writes. Then
/// time goes on to the next heartbeat or election timeout.
const ROUNDS_MAX: usize = 400;
/// Packets delivered in a round, at most.
const ROUND_PACKETS_MAX: usize = 4_096;

/// What a group has done so far.
#[derive(Clone, Debug, Default)]
struct Goal {
    proposed: Option<(Index, Term)>,
    reads: Vec<(usize, ReadToken)>,
    read: bool,
}

impl World {
    /// Heals all faults, and runs until every group has made progress and is idle: without some stores, and with all.
    pub(super) fn recover(&mut self) -> Result<(), String> {
        self.trace(|| "everything is healed".into());
        self.network.heal();
        self.swarm.apply_paused = false;
        for at in 0..self.stores.len() {
            (self.stores[at].disk_hangs, self.stores[at].clock_stopped) = (false, false);
            self.start(at)?;
        }
        if self.stop_dispensable_stores()? {
            self.make_progress()?;
            for at in 0..self.stores.len() {
                self.start(at)?;
            }
        }
        self.make_progress()?;
        self.report.digest = self.digest();
        Ok(())
    }

    /// Runs until every group has made progress and is idle.
    fn make_progress(&mut self) -> Result<(), String> {
        let mut goals = vec![Goal::default(); self.models.len()];
        for _ in 0..ROUNDS_MAX {
            self.round()?;
            let mut rests = true;
            for (group, goal) in goals.iter_mut().enumerate() {
                rests &= self.pursue(group, goal)?;
            }
            if rests {
                return Ok(());
            }
            self.tick()?;
        }
        Err(format!("liveness: no rest within {ROUNDS_MAX} rounds: {}", self.state_of_all()))
    }

    /// Stops as many stores as the run has chosen, if every group can do without them. Returns whether any was stopped.
    fn stop_dispensable_stores(&mut self) -> Result<bool, String> {
        let mut stopped = 0;
        for at in 0..self.stores.len() {
            if stopped < self.swarm.absent && self.is_dispensable(at) {
                self.stores[at].crash(0)?;
                self.trace(|| format!("store {at} stays down"));
                stopped += 1;
            }
        }
        Ok(stopped > 0)
    }

    /// Whether every group keeps a quorum if this store stops, too. That must hold for each configuration that may be in
    /// force: the committed one, and those that replicas have in their logs.
    fn is_dispensable(&self, stopped: usize) -> bool {
        (0..self.models.len()).all(|group| {
            let stays = |voter: &ReplicaId| {
                let others = self.stores.iter().enumerate().filter(|(at, _)| *at != stopped);
                let mut replicas = others.filter_map(|(_, store)| store.replicas[group].as_ref());
                replicas.any(|replica| replica.group.replica() == *voter)
            };
            let (_, committed) = self.models[group].configuration_at(self.models[group].committed());
            let replicas = self.stores.iter().filter_map(|store| store.replicas[group].as_ref());
            let mut known =
                replicas.map(|replica| replica.group.current_configuration()).filter(|one| !one.members().is_empty());
            is_quorum(committed, stays) && known.all(|configuration| is_quorum(configuration, stays))
        })
    }

    /// Runs without faults until a group has a leader.
    pub(super) fn elect(&mut self, group: usize) -> Result<(), String> {
        for _ in 0..ROUNDS_MAX {
            self.round()?;
            if self.stores.iter().flat_map(|store| &store.replicas[group]).any(|replica| replica.group.is_leader()) {
                return Ok(());
            }
            self.tick()?;
        }
        Err("no leader emerges".into())
    }

    fn round(&mut self) -> Result<(), String> {
        let reorders = std::mem::replace(&mut self.swarm.reorders, false);
        let mut packets = 0;
        loop {
            for at in 0..self.stores.len() {
                for group in 0..self.models.len() {
                    self.with(at, group, |_, _| {})?;
                }
                self.write(at)?;
            }
            if self.network.len() == 0 && self.stores.iter().all(|store| !store.has_unwritten() && !store.has_work()) {
                break;
            }
            let arrived = self.network.len();
            for _ in 0..arrived {
                self.deliver(false)?;
            }
            packets += arrived.max(1);
            if packets > ROUND_PACKETS_MAX {
                break;
            }
        }
        self.swarm.reorders = reorders;
        self.report.steps += packets as u64;
        Ok(())
    }

    /// The next step towards a group's goal. Returns whether it is reached.
    fn pursue(&mut self, group: usize, goal: &mut Goal) -> Result<bool, String> {
        let leads = |at: &usize| self.stores[*at].replicas[group].as_ref().is_some_and(|one| one.group.is_leader());
        let leaders: Vec<usize> = (0..self.stores.len()).filter(leads).collect();
        let newest =
            leaders.into_iter().max_by_key(|at| self.stores[*at].replicas[group].as_ref().map(|r| r.group.term()));
        let Some(leader) = newest else { return Ok(false) };
        let Some((index, _)) = goal.proposed else {
            if self.propose_at(leader, group)? {
                let Some(replica) = &self.stores[leader].replicas[group] else { return Ok(false) };
                goal.proposed = Some((replica.group.last(), replica.group.term()));
            }
            return Ok(false);
        };
        let Some(replica) = &self.stores[leader].replicas[group] else { return Ok(false) };
        let raft = &replica.group;
        if goal.proposed.is_some_and(|(_, term)| term != raft.term()) && raft.commit() < index {
            // Another leader may have truncated the proposal.
            goal.proposed = None;
            return Ok(false);
        }
        let (at, configuration) = raft.configuration();
        if configuration.is_joint() || at > raft.commit() {
            return Ok(false);
        }
        let (last, term) = (raft.last(), raft.term());
        let members: Vec<_> = configuration.members().iter().map(|member| member.replica).collect();
        let mut hosts = Vec::new();
        for member in members {
            let host = self.models[group].node_of(member).map(|node| node as usize - 1);
            if host.is_some_and(|host| !self.stores[host].is_up) {
                continue;
            }
            let replica = host.and_then(|host| self.stores[host].replicas[group].as_ref());
            let Some((host, replica)) = host.zip(replica.filter(|replica| replica.group.replica() == member)) else {
                return Ok(false);
            };
            let member = &replica.group;
            if member.applied() < last || member.last() != last || member.term() != term {
                return Ok(false);
            }
            hosts.push(host);
        }
        if !goal.read {
            goal.read = true;
            for host in hosts {
                let Some(token) = self.read_at(host, group)? else {
                    goal.read = false;
                    continue;
                };
                goal.reads.push((host, token));
            }
            return Ok(false);
        }
        let waits = |(host, token): &(usize, ReadToken)| {
            self.stores[*host].replicas[group].as_ref().is_some_and(|replica| replica.reads.contains_key(token))
        };
        Ok(!goal.reads.iter().any(waits))
    }

    fn state_of_all(&self) -> String {
        let mut state = String::new();
        for (at, store) in self.stores.iter().enumerate() {
            for replica in store.replicas.iter().flatten() {
                let raft = &replica.group;
                state += &format!(
                    "\n  store {at} group {} replica {}: {} term {} before {} commit {} last {} of {:?}",
                    raft.shard(),
                    raft.replica(),
                    raft.role_name(),
                    raft.term(),
                    raft.before().index,
                    raft.commit(),
                    raft.last(),
                    raft.current_configuration()
                        .members()
                        .iter()
                        .map(|m| (m.replica.0, m.incoming, m.outgoing))
                        .collect::<Vec<_>>(),
                );
            }
        }
        state
    }
}
