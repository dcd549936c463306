//! Checks of the replica that a step has touched. The laws themselves are in `group_model`.

use super::group_model::{self, GroupModel};
use super::store::Store;
use super::world::{TIMING, World};
use dkc_raft::configuration::Configuration;
use dkc_raft::{Effects, Entry, Group};
use dkc_types::ids::{Index, Micros, ReplicaId};
use dkc_types::limits::RAFT_HEARTBEAT_MICROS;
use dkc_wal::Record;

impl World {
    /// After a tick, a replica may lead only if a quorum answers it. With a stalled disk it must be handing over, or be
    /// waiting for the other voters to commit an entry.
    pub(super) fn check_leader_may_stay(&self, at: usize, group: usize, log_stalled: bool) -> Result<(), String> {
        let Some(replica) = &self.stores[at].replicas[group] else { return Ok(()) };
        let raft = &replica.group;
        let configuration = raft.current_configuration();
        if !raft.is_leader() || configuration.is_sole_voter(raft.replica()) {
            return Ok(());
        }
        let has_sent_heartbeats = self.now.0.is_multiple_of(RAFT_HEARTBEAT_MICROS);
        if log_stalled && has_sent_heartbeats && raft.commit() == raft.last() && !raft.is_transferring() {
            return Err("a leader with a stalled log looks for no successor".into());
        }
        // The tick may have come before the next heartbeat was due, and voters of a new configuration need not have
        // been heard yet.
        if replica.seen.configured_at.plus(RAFT_HEARTBEAT_MICROS) >= self.now {
            return Ok(());
        }
        let limit = TIMING.quorum_micros() + RAFT_HEARTBEAT_MICROS;
        let is_heard = |voter: &ReplicaId| {
            let heard = replica.heard.get(voter).copied().unwrap_or_default();
            *voter == raft.replica() || heard.plus(limit) >= self.now
        };
        if group_model::is_quorum(configuration, is_heard) {
            return Ok(());
        }
        Err("a leader stays although no quorum answers".into())
    }

    pub(super) fn check_records(&mut self, at: usize, group: usize, effects: &Effects) -> Result<(), String> {
        let Some(replica) = &self.stores[at].replicas[group] else { return Ok(()) };
        let truth = &mut self.models[group];
        let raft = &replica.group;
        let mut before = None;
        for record in &effects.records {
            match record {
                Record::Entry { term, index, payload, .. } => {
                    let previous = before.or_else(|| raft.term_at(Index(index.0 - 1)));
                    // The previous entry may have been applied and dropped from memory in the same step.
                    let previous = previous.or_else(|| truth.term_of_committed(Index(index.0 - 1)));
                    let entry = Entry { term: *term, index: *index, payload: payload.clone() };
                    let previous = previous.ok_or("an entry is appended behind nothing")?;
                    truth.appended(entry.id(), previous, &entry.payload)?;
                    before = Some(*term);
                    self.report.entries += 1;
                }
                Record::Truncate { last, .. } => {
                    self.report.truncations += 1;
                    let durable = &self.stores[at].durable[group];
                    let known = |index: Index| durable.entries.iter().find(|entry| entry.index == index);
                    truth.truncated(last.index, |index| known(index).map(|entry| entry.term))?;
                    before = Some(last.term);
                    // The configuration in effect must come from the last entry that holds one, and that entry must
                    // still be in the log.
                    let held = (raft.before().index.0 + 1..=raft.last().0).rev().find(|index| {
                        let entry = raft.entry(Index(*index));
                        entry.is_some_and(|entry| Configuration::decode(&entry.payload).is_some())
                    });
                    let effective = raft.configuration().0;
                    if held.map_or(effective > raft.before().index, |held| effective != Index(held)) {
                        return Err(format!(
                            "the configuration of entry {effective} is in effect, which is not in the log"
                        ));
                    }
                }
                Record::ReceivedCheckpoint { kept, .. } => {
                    let from = kept.newest.map(|newest| newest.from).unwrap_or_default();
                    if self.stores[at].durable[group].holds(from) {
                        return Err("a checkpoint takes the place of a log that holds its entry".into());
                    }
                }
                Record::HardState { .. }
                | Record::Checkpoint { .. }
                | Record::ReplicaAdded { .. }
                | Record::ReplicaRemoved { .. }
                | Record::Split { .. } => {}
            }
        }
        Ok(())
    }

    /// Checks everything that a step of one replica can have broken.
    pub(super) fn check(&mut self, at: usize, group: usize) -> Result<(), String> {
        check_commit(&mut self.models[group], &self.stores, at, group, self.now)?;
        let Some(replica) = &mut self.stores[at].replicas[group] else { return Ok(()) };
        let raft = &replica.group;
        raft.check()?;
        if let Some(what) = raft.faulty() {
            return Err(format!("a replica is faulty: {what}"));
        }
        // The age of a local read: at that moment the replica must have had everything that was committed before it.
        if let Some(current) = raft.caught_up_at(self.now) {
            let committed = self.models[group].committed_before(current);
            if raft.applied() < committed {
                let (age, applied) = (self.now.0 - current.0, raft.applied());
                return Err(format!(
                    "a replica reports an age of {age} us and has applied {applied}, but {committed} was committed before that"
                ));
            }
        }
        let seen = &mut replica.seen;
        let vote_moves = raft.term() == seen.term && seen.vote != ReplicaId::NONE && raft.vote() != seen.vote;
        if raft.term() < seen.term || vote_moves {
            return Err("a term went back, or a vote changed in its term".into());
        }
        if raft.commit() < seen.commit || raft.applied() < seen.applied {
            return Err("what was committed or applied went back".into());
        }
        if replica.kept_from > raft.applied() {
            return Err("a checkpoint is ahead of what is applied".into());
        }
        if raft.applied() > seen.applied {
            let known = self.models[group].configuration_at(raft.applied());
            let (index, configuration) = raft.configuration_at(raft.applied());
            if (index, configuration) != (known.0, &known.1) && raft.applied() >= raft.before().index {
                return Err("another configuration was in force at what is applied".into());
            }
        }
        let (at_index, configuration) = raft.configuration();
        let dismissed = at_index <= raft.commit() && !configuration.votes(raft.replica());
        if raft.is_leader() && dismissed && raft.term() == seen.leads_in && seen.commit >= at_index {
            return Err("a leader stays although a configuration without it is committed".into());
        }
        let began = raft.is_leader() && seen.leads_in != raft.term();
        (seen.term, seen.vote, seen.commit, seen.applied) = (raft.term(), raft.vote(), raft.commit(), raft.applied());
        if began {
            seen.leads_in = raft.term();
            let configuration = raft.current_configuration();
            replica.heard = configuration.members().iter().map(|member| (member.replica, self.now)).collect();
            self.models[group].leads(&replica.group)?;
        }
        let (configured, configuration) = replica.group.configuration();
        if configured != replica.seen.configured {
            (replica.seen.configured, replica.seen.configured_at) = (configured, self.now);
            for member in configuration.members() {
                replica.heard.entry(member.replica).or_insert(self.now);
            }
        }
        self.report.term_max = self.report.term_max.max(replica.group.term().0);
        Ok(())
    }
}

/// Checks newly committed entries. Every replica must commit the same entries, and the first one to commit an entry
/// must find it in the durable logs of a quorum of its configuration, by plain counting.
pub(super) fn check_commit(
    truth: &mut GroupModel,
    stores: &[Store],
    at: usize,
    group: usize,
    now: Micros,
) -> Result<(), String> {
    let Some(replica) = &stores[at].replicas[group] else { return Ok(()) };
    let raft = &replica.group;
    if raft.commit() == replica.seen.commit {
        return Ok(());
    }
    let mut newest = None;
    for index in replica.seen.commit.0.max(raft.before().index.0) + 1..=raft.commit().0 {
        let entry = raft.entry(Index(index)).ok_or("a committed entry is not there")?;
        let content = group_model::EntryDigest { term: entry.term, digest: group_model::digest(&entry.payload) };
        let configuration = || Configuration::decode(&entry.payload).and_then(Result::ok);
        if truth.commits(entry.index, content, (raft.term(), now), configuration)? {
            newest = Some(entry.id());
        }
    }
    let Some(point) = newest else { return Ok(()) };
    if !raft.is_leader() && raft.leader() != Some(raft.replica()) && !was_deposed_by_itself(raft) {
        return Err(format!("a follower is the first to hold entry {} for committed", point.index));
    }
    if raft.is_leader() && point.term != raft.term() {
        return Err(format!(
            "a leader of term {} commits entry {} of term {} by counting",
            raft.term(),
            point.index,
            point.term
        ));
    }
    let configuration = raft.current_configuration();
    let holds = |configuration: &Configuration, voter: &ReplicaId| {
        let place = configuration.member(*voter).map(|member| member.location.node.0);
        let store = place.and_then(|node| stores.get(node as usize - 1));
        store.is_some_and(|store| store.durable[group].replica == *voter && store.durable[group].holds(point))
    };
    // A leader that leaves a joint configuration in the same step has committed the entry under that configuration.
    let by = |configuration: &Configuration| group_model::is_quorum(configuration, |voter| holds(configuration, voter));
    let (at_point, before) = raft.configuration_at(point.index);
    if by(configuration) || (at_point == point.index && by(before)) {
        return Ok(());
    }
    Err(format!("entry {} is held for committed, and is not durable on a quorum", point.index))
}

/// A leader that is not in the configuration it has just committed becomes a follower by the end of the step.
fn was_deposed_by_itself(raft: &Group) -> bool {
    !raft.current_configuration().votes(raft.replica())
}
