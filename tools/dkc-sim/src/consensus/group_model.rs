//! The reference model of a group: every entry ever appended, what is committed, who led, and who voted. Each law of
//! Raft is checked against it, by the simplest means, as soon as a step could have broken it.

use std::collections::{BTreeMap, BTreeSet};

use dkc_raft::Group;
use dkc_raft::configuration::Configuration;
use dkc_types::ids::{EntryId, Index, Micros, ReplicaId, Term};
use dkc_types::prng::mix;

/// An entry: its term, and the digest of its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryDigest {
    pub(super) term: Term,
    pub(super) digest: u64,
}

#[derive(Debug, Default)]
pub(super) struct GroupModel {
    /// The latest index at which a read was answered.
    pub(super) seen: Index,
    /// By index: every entry that any replica ever appended, with the term of the entry before it.
    written: Vec<Vec<(EntryDigest, Term)>>,
    /// The committed entries, from index 1 on.
    committed: Vec<EntryDigest>,
    /// The term of the leader that committed each of them.
    committed_in: Vec<Term>,
    /// When each of them was committed.
    committed_at: Vec<Micros>,
    /// The state after each committed entry. The first element is the state before any entry.
    states: Vec<u64>,
    /// The committed configurations, from the initial one on.
    configurations: Vec<(Index, Configuration)>,
    leaders: BTreeMap<Term, ReplicaId>,
    votes: BTreeMap<(Term, ReplicaId), ReplicaId>,
    /// The last event in which each voter accepted a heartbeat of the leader of a term.
    confirmed: BTreeMap<(Term, ReplicaId), u64>,
    /// The highest term of which each replica has told others after making it durable.
    promised: BTreeMap<ReplicaId, Term>,
    /// Proposals that were refused.
    refused: BTreeSet<u64>,
    /// The index at which each proposal was appended.
    proposed: BTreeMap<u64, Index>,
    /// The node of each replica that has started.
    places: BTreeMap<ReplicaId, u64>,
    /// The node of each replica according to the latest entry that names it, committed or not.
    claimed_nodes: BTreeMap<ReplicaId, u64>,
}

/// A quorum, by plain counting: more than half of the voters, in a joint configuration of both halves.
pub(super) fn is_quorum(configuration: &Configuration, has: impl Fn(&ReplicaId) -> bool) -> bool {
    let half = |half: Vec<ReplicaId>| 2 * half.iter().filter(|voter| has(voter)).count() > half.len();
    let members = configuration.members().iter();
    let voters = |outgoing: bool| {
        let votes = members.clone().filter(move |member| if outgoing { member.outgoing } else { member.incoming });
        votes.map(|member| member.replica).collect()
    };
    half(voters(false)) && (!configuration.is_joint() || half(voters(true)))
}

/// The digest of a payload.
pub(super) fn digest(payload: &[u8]) -> u64 {
    payload.chunks(8).fold(payload.len() as u64, |digest, chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        mix(digest ^ u64::from_le_bytes(word))
    })
}

/// The state after an entry.
pub(super) fn next_state(state: u64, index: Index, content: u64) -> u64 {
    mix(state ^ mix(index.0 ^ content))
}

impl GroupModel {
    pub(super) fn new(initial: Configuration) -> GroupModel {
        let places = initial.members().iter().map(|member| (member.replica, member.location.node.0)).collect();
        GroupModel { states: vec![0], configurations: vec![(Index(0), initial)], places, ..GroupModel::default() }
    }

    /// The index of the last committed entry.
    pub(super) fn committed(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// The last entry that was committed before `moment`.
    pub(super) fn committed_before(&self, moment: Micros) -> Index {
        Index(self.committed_at.partition_point(|at| *at < moment) as u64)
    }

    /// The term of a committed entry.
    pub(super) fn term_of_committed(&self, index: Index) -> Option<Term> {
        let place = (index.0 as usize).checked_sub(1);
        place.map_or(Some(Term(0)), |place| self.committed.get(place).map(|content| content.term))
    }

    /// The state after a committed entry.
    pub(super) fn state_at(&self, index: Index) -> Option<u64> {
        self.states.get(index.0 as usize).copied()
    }

    /// The configuration in force at a committed index.
    pub(super) fn configuration_at(&self, index: Index) -> &(Index, Configuration) {
        self.configurations.iter().rfind(|(at, _)| *at <= index).expect("the initial one is at index 0")
    }

    /// The node of a replica. If the replica has not started, the node that an entry names for it.
    pub(super) fn node_of(&self, replica: ReplicaId) -> Option<u64> {
        self.places.get(&replica).or_else(|| self.claimed_nodes.get(&replica)).copied()
    }

    /// A new replica starts on a node. Its id must be unique, and a committed configuration must contain it.
    pub(super) fn begins(&mut self, replica: ReplicaId, node: u64) -> Result<(), String> {
        if !self.configurations.iter().any(|(_, configuration)| configuration.member(replica).is_some()) {
            return Err(format!("replica {replica} begins, and the entry that adds it may yet get lost"));
        }
        match self.places.insert(replica, node) {
            Some(other) if other != node => Err(format!("replica {replica} lives on nodes {other} and {node}")),
            _ => Ok(()),
        }
    }

    /// Log matching: entries with equal index and term have equal content, and so have all entries before them. It
    /// suffices to compare the term of the previous entry, by induction.
    pub(super) fn appended(&mut self, at: EntryId, before: Term, payload: &[u8]) -> Result<(), String> {
        let content = EntryDigest { term: at.term, digest: digest(payload) };
        if self.refused.contains(&content.digest) {
            return Err(format!("entry {} holds a proposal that was refused", at.index));
        }
        if let Some(Ok(configuration)) = Configuration::decode(payload) {
            let places = configuration.members().iter().map(|member| (member.replica, member.location.node.0));
            self.claimed_nodes.extend(places);
        }
        let place = at.index.0 as usize;
        if self.written.len() <= place {
            self.written.resize(place + 1, Vec::new());
        }
        match self.written[place].iter().find(|(known, _)| known.term == at.term) {
            Some(known) if *known == (content, before) => Ok(()),
            Some(_) => Err(format!("log matching: two entries {} of term {}", at.index, at.term)),
            None => {
                self.written[place].push((content, before));
                Ok(())
            }
        }
    }

    /// A proposal was accepted: it is at this index, and at no other.
    pub(super) fn took(&mut self, payload: &[u8], index: Index) -> Result<(), String> {
        match self.proposed.insert(digest(payload), index) {
            None => Ok(()),
            Some(other) => Err(format!("a proposal stands at {other} and at {index}")),
        }
    }

    /// A proposal was refused: it must not be in any log, now or later.
    pub(super) fn refused(&mut self, payload: &[u8]) -> Result<(), String> {
        let digest = digest(payload);
        self.refused.insert(digest);
        if self.written.iter().flatten().any(|(content, _)| content.digest == digest) {
            return Err("a proposal was refused although it had been appended".into());
        }
        Ok(())
    }

    /// Entries behind `last` were truncated. None of them may be committed.
    pub(super) fn truncated(&self, last: Index, term_of: impl Fn(Index) -> Option<Term>) -> Result<(), String> {
        for index in last.0 + 1..=self.committed().0 {
            match term_of(Index(index)) {
                Some(term) if term == self.committed[index as usize - 1].term => {
                    return Err(format!("entry {index} was taken back, and is committed"));
                }
                Some(_) => {}
                None => break,
            }
        }
        Ok(())
    }

    /// Election safety: one leader per term. Leader completeness: the leader has all committed entries.
    pub(super) fn leads(&mut self, group: &Group) -> Result<(), String> {
        let (term, replica) = (group.term(), group.replica());
        let known = *self.leaders.entry(term).or_insert(replica);
        if known != replica {
            return Err(format!("election safety: replicas {known} and {replica} lead in term {term}"));
        }
        let voted = |voter: &ReplicaId| self.votes.get(&(term, *voter)) == Some(&replica);
        if !is_quorum(group.current_configuration(), voted) {
            return Err(format!("the leader of term {term} has no quorum's votes"));
        }
        // Late votes may still make a leader of an earlier term, which need not have what later terms have committed.
        // The terms in `committed_in` ascend.
        let committed = self.committed_in.partition_point(|by| *by < term) as u64;
        if group.last() < Index(committed) {
            return Err(format!("leader completeness: the leader of term {term} lacks entry {committed}"));
        }
        for index in group.before().index.0.max(1)..=committed {
            if group.term_at(Index(index)) != Some(self.committed[index as usize - 1].term) {
                return Err(format!("leader completeness: the leader of term {term} has another entry {index}"));
            }
        }
        Ok(())
    }

    /// A replica votes once per term, also across crashes.
    pub(super) fn votes(&mut self, term: Term, voter: ReplicaId, candidate: ReplicaId) -> Result<(), String> {
        let known = *self.votes.entry((term, voter)).or_insert(candidate);
        if known == candidate {
            Ok(())
        } else {
            Err(format!("replica {voter} voted for {known} and for {candidate} in term {term}"))
        }
    }

    /// Whether a leader of `term` may change the configuration of entry `based_on`.
    pub(super) fn may_change(&self, based_on: Index, term: Term) -> bool {
        based_on <= self.committed() && self.committed.last().is_some_and(|content| content.term >= term)
    }

    /// A voter has accepted a heartbeat of the leader of a term, in this event.
    pub(super) fn confirms(&mut self, term: Term, voter: ReplicaId, event: u64) {
        self.confirmed.insert((term, voter), event);
    }

    /// Whether a quorum has confirmed the leader since an event.
    pub(super) fn is_confirmed(&self, leader: &Group, since: u64) -> bool {
        let confirmed = |voter: &ReplicaId| self.confirmed.get(&(leader.term(), *voter)).is_some_and(|at| *at >= since);
        is_quorum(leader.current_configuration(), |voter| *voter == leader.replica() || confirmed(voter))
    }

    /// A replica has told others of a term after making it durable. It must never return to an earlier one.
    pub(super) fn promises(&mut self, replica: ReplicaId, term: Term) {
        let promised = self.promised.entry(replica).or_default();
        *promised = term.max(*promised);
    }

    /// A replica starts again after a crash.
    pub(super) fn restarts(&self, replica: ReplicaId, term: Term) -> Result<(), String> {
        match self.promised.get(&replica) {
            Some(promised) if *promised > term => {
                Err(format!("replica {replica} was in term {promised}, and came back in {term}"))
            }
            _ => Ok(()),
        }
    }

    /// A replica considers an entry committed. Returns whether it is the first to do so. If it is not, the entry must
    /// be the same.
    pub(super) fn commits(
        &mut self,
        index: Index,
        content: EntryDigest,
        (by, now): (Term, Micros),
        payload: impl FnOnce() -> Option<Configuration>,
    ) -> Result<bool, String> {
        let place = index.0 as usize - 1;
        match self.committed.get(place) {
            Some(known) if *known == content => Ok(false),
            Some(known) => {
                let (before, now) = (known.term, content.term);
                Err(format!("entry {index} was committed with term {before}, and is now with term {now}"))
            }
            None if place > self.committed.len() => Err(format!("entry {index} is committed before the one before it")),
            None => {
                self.states.push(next_state(self.states[place], index, content.digest));
                self.committed.push(content);
                self.committed_in.push(by);
                self.committed_at.push(now);
                if let Some(configuration) = payload() {
                    let followed = self.configurations.last().map(|(_, before)| before.placement());
                    if followed > Some(configuration.placement()) {
                        return Err(format!("entry {index} returns to an older placement than the group follows"));
                    }
                    self.configurations.push((index, configuration));
                }
                Ok(true)
            }
        }
    }
}
