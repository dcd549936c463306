//! Tests of one store whose peers are played by the test: entries of other leaders, replicas that are removed, a full
//! disk.

use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::Arc;

use super::store::{Subject, config, increments, refusals, stamp};
use crate::host::{MemoryDir, StoreHost, Turn};
use crate::store::checkpoint::CheckpointConfig;
use crate::store::input::Input;
use crate::store::output::Output;
use crate::store::part::{PartReply, PartRequest, Ticket};
use crate::store::peer::PeerMessage;
use crate::store::{CONTROLLER_POLL_MICROS, OpenError, StoreConfig};
use dkc_cluster::FoundingMap;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_counters::Pool;
use dkc_raft::commit_coalescer::COMMIT_UPDATE_DELAY_MICROS_MAX;
use dkc_raft::configuration::{Change, Configuration, NO_OP};
use dkc_raft::heartbeats::HeartbeatFrame;
use dkc_raft::{Entry, Envelope, Message};
use dkc_testkit::mutant;
use dkc_types::cluster::{LoadReport, NodeDescription, Placement};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{
    AppendNumber, EntryId, Index, Micros, NodeId, ReadNumber, ReplicaId, Revision, Round, SessionEpoch, SessionId,
    ShardId, StoreId, Term,
};
use dkc_types::limits::{SESSIONS_MAX, WAL_PREPARE_RETRY_MICROS};
use dkc_types::location::StoreLocation;
use dkc_types::session::RequestSeq;

pub(super) const SHARD: ShardId = ShardId(1);
pub(super) const LEADER: StoreLocation = StoreLocation { node: NodeId(1), store: StoreId(0) };
pub(super) const STEP_MICROS: u64 = 50_000;

/// Makes no checkpoints of its own.
pub(super) fn quiet() -> StoreConfig {
    let checkpoints = CheckpointConfig::new(u64::MAX, 1);
    StoreConfig { checkpoints, page_keys_max: 4, ..config() }
}

pub(super) fn envelopes_of(message: PeerMessage) -> Vec<Envelope> {
    match message {
        PeerMessage::Raft(envelope) => vec![envelope],
        PeerMessage::Heartbeats { beats, .. } => HeartbeatFrame { to: LEADER, beats }.envelopes().collect(),
        _ => Vec::new(),
    }
}

pub(super) struct Follower {
    pub(super) host: StoreHost,
    pub(super) replies: Vec<PartReply>,
}

impl Deref for Follower {
    type Target = StoreHost;

    fn deref(&self) -> &StoreHost {
        &self.host
    }
}

impl DerefMut for Follower {
    fn deref_mut(&mut self) -> &mut StoreHost {
        &mut self.host
    }
}

impl Follower {
    pub(super) fn open(dir: MemoryDir, config: StoreConfig, now: Micros) -> Result<Follower, OpenError> {
        let host = StoreHost::start(Pool::borrowed(), StoreConfig { node: NodeId(2), ..config }, dir, now)?;
        let mut follower = Follower { host, replies: Vec::new() };
        follower.settle();
        Ok(follower)
    }

    pub(super) fn new(config: StoreConfig) -> Follower {
        Follower::open(MemoryDir::default(), config, Micros(1_000)).expect("an empty log opens")
    }

    pub(super) fn restart(&self) -> Follower {
        Follower::open(self.dir.clone(), quiet(), self.now).unwrap_or_else(|error| panic!("it starts again: {error}"))
    }

    pub(super) fn step(&mut self, input: Input) {
        self.host.step(input);
        self.settle();
    }

    pub(super) fn settle(&mut self) {
        loop {
            let Turn { output, had_work, had_files } = self.host.turn();
            assert_eq!(output.poisoned, None);
            self.replies.extend(output.replies);
            if self.store.checkpoints.transfers.is_decoding() {
                self.host.step(Input::Idle);
            } else if !had_work && !had_files {
                return;
            }
        }
    }

    /// The leader sends a message to the replica of this id.
    pub(super) fn hear(&mut self, to: u64, term: u64, message: Message) {
        let envelope = Envelope { shard: SHARD, from: ReplicaId(1), to: ReplicaId(to), term: Term(term), message };
        self.step(Input::Peer(LEADER, PeerMessage::Raft(envelope)));
    }

    /// What the replica has sent since the last call.
    pub(super) fn answers(&mut self) -> Vec<Message> {
        self.envelopes().into_iter().map(|envelope| envelope.message).collect()
    }

    pub(super) fn envelopes(&mut self) -> Vec<Envelope> {
        let said = std::mem::take(&mut self.said).into_iter();
        said.flat_map(|(_, message)| envelopes_of(message)).collect()
    }

    /// Makes it the leader of a group of three, whose first replica votes for it and accepts its entries.
    pub(super) fn lead(&mut self) {
        let third = StoreLocation { node: NodeId(3), store: StoreId(0) };
        let configuration =
            Configuration::initial(&[LEADER, StoreLocation { node: NodeId(2), store: StoreId(0) }, third]);
        let payload = Rc::new(configuration.expect("three places").encode());
        let entries = vec![Entry { term: Term(1), index: Index(1), payload }];
        let (number, previous) = (AppendNumber(1), EntryId::default());
        self.hear(2, 1, Message::Append { number, previous, commit: Index(1), entries });
        let end = self.now.plus(2_000_000);
        while !self.store.group(SHARD).expect("it lives here").has_applied_own_term() {
            assert!(self.now < end, "it is elected at once");
            self.now = self.now.plus(STEP_MICROS / 10);
            self.step(Input::Tick);
            for Envelope { to, term, message, .. } in self.envelopes() {
                let answer = match message {
                    _ if to != ReplicaId(1) => continue,
                    Message::PreVoteRequest { campaign, .. } => Message::PreVoteReply { campaign, granted: true },
                    Message::VoteRequest { .. } => Message::VoteReply { granted: true },
                    Message::Append { previous, entries, .. } => {
                        Message::Appended { matched: entries.last().map_or(previous.index, |entry| entry.index) }
                    }
                    _ => continue,
                };
                self.hear(2, term.0, answer);
            }
        }
    }

    /// Time passes, and the first replica answers, but does not take over leadership. Returns whether it was asked to.
    fn go_on_leading(&mut self) -> bool {
        self.now = self.now.plus(STEP_MICROS);
        self.step(Input::Tick);
        let mut is_offered = false;
        for Envelope { to, term, message, .. } in self.envelopes() {
            let answer = match message {
                _ if to != ReplicaId(1) => continue,
                Message::Heartbeat { round, .. } => {
                    Message::HeartbeatReply { round, verified: Index(0), question: ReadNumber(0) }
                }
                Message::Append { previous, entries, .. } => {
                    Message::Appended { matched: entries.last().map_or(previous.index, |entry| entry.index) }
                }
                Message::TimeoutNow { .. } => {
                    is_offered = true;
                    continue;
                }
                _ => continue,
            };
            self.hear(2, term.0, answer);
        }
        is_offered
    }

    /// Sends entries of these terms, which follow `previous`.
    pub(super) fn append(&mut self, to: u64, term: u64, previous: EntryId, commit: u64, terms: &[u64]) {
        let entry = |(index, &term)| {
            let first = || Configuration::initial(&[LEADER]).expect("one place").encode();
            let payload = if index == 1 { first() } else { NO_OP.to_vec() };
            Entry { term: Term(term), index: Index(index), payload: Rc::new(payload) }
        };
        let entries = (previous.index.0 + 1..).zip(terms).map(entry).collect();
        self.hear(to, term, Message::Append { number: AppendNumber(1), previous, commit: Index(commit), entries });
    }

    /// Sends one entry with this payload, which follows `previous`.
    pub(super) fn append_one(&mut self, term: u64, previous: EntryId, payload: &[u8]) {
        let entry = Entry { term: Term(term), index: previous.index.next(), payload: Rc::new(payload.to_vec()) };
        let (number, commit) = (AppendNumber(1), Index(0));
        self.hear(2, term, Message::Append { number, previous, commit, entries: vec![entry] });
    }

    pub(super) fn term(&self) -> Term {
        self.store.group(SHARD).expect("it lives here").term()
    }

    /// Proposes an increment as a leader. Both other replicas accept it, and the output after that is returned.
    fn commit_increment(&mut self) -> Output {
        self.commit_increment_of(None)
    }

    fn commit_increment_of(&mut self, stamp: Option<RequestSeq>) -> Output {
        let ticket = Ticket { origin: LEADER, slot: 1, generation: 0, part: 0 };
        self.step(Input::Part(PartRequest::new(ticket, SHARD, increments(&[("a", 1)], stamp))));
        let matched = self.store.group(SHARD).expect("it lives here").last();
        for node in [1, 3] {
            let (from, message) = (ReplicaId(node), Message::Appended { matched });
            let envelope = Envelope { shard: SHARD, from, to: ReplicaId(2), term: self.term(), message };
            let from = StoreLocation { node: NodeId(node), store: StoreId(0) };
            self.host.step(Input::Peer(from, PeerMessage::Raft(envelope)));
        }
        assert_eq!(self.store.group(SHARD).expect("it lives here").commit(), matched);
        *self.store.take_output()
    }

    /// Steps at each deadline that the store's outputs name, until this time. Returns the appends in all of them.
    fn appends_until(&mut self, end: Micros, mut output: Output) -> Vec<SentAppend> {
        let mut appends = Vec::new();
        loop {
            appends.extend(appends_in(self.now, std::mem::take(&mut output.peers)));
            match output.deadline {
                Some(deadline) if deadline <= end => self.now = deadline,
                _ => return appends,
            }
            self.host.step(Input::Tick);
            output = *self.store.take_output();
        }
    }
}

/// An append: when it left, to which replica, with which commit index, and with how many entries.
type SentAppend = (Micros, ReplicaId, Index, usize);

fn appends_in(now: Micros, peers: Vec<(StoreLocation, PeerMessage)>) -> Vec<SentAppend> {
    let append = |envelope: Envelope| match envelope.message {
        Message::Append { commit, entries, .. } => Some((now, envelope.to, commit, entries.len())),
        _ => None,
    };
    peers.into_iter().flat_map(|(_, message)| envelopes_of(message)).filter_map(append).collect()
}

/// The store has to name that time as a deadline. Otherwise the update would leave with the next heartbeat.
#[test]
fn a_commit_index_leaves_after_a_few_milliseconds() {
    let mut leader = Follower::new(quiet());
    leader.lead();
    let output = leader.commit_increment();
    leader.appends_until(leader.now.plus(COMMIT_UPDATE_DELAY_MICROS_MAX), output);
    let output = leader.commit_increment();
    let commit = leader.store.group(SHARD).expect("it lives here").commit();
    let due = leader.now.plus(COMMIT_UPDATE_DELAY_MICROS_MAX);
    let sent = leader.appends_until(due, output);
    assert_eq!(sent, [(due, ReplicaId(1), commit, 0), (due, ReplicaId(3), commit, 0)]);
}

#[test]
fn a_commit_index_travels_with_the_next_entries() {
    let mut leader = Follower::new(quiet());
    leader.lead();
    let output = leader.commit_increment();
    leader.appends_until(leader.now.plus(COMMIT_UPDATE_DELAY_MICROS_MAX), output);
    let output = leader.commit_increment();
    assert_eq!(appends_in(leader.now, output.peers), []);
    let first = leader.store.group(SHARD).expect("it lives here").commit();
    leader.now = leader.now.plus(1_000);
    leader.said.clear();
    let output = leader.commit_increment();
    let (now, said) = (leader.now, std::mem::take(&mut leader.said));
    assert_eq!(appends_in(now, said), [(now, ReplicaId(1), first, 1), (now, ReplicaId(3), first, 1)]);
    let sent = leader.appends_until(now.plus(COMMIT_UPDATE_DELAY_MICROS_MAX), output);
    assert!(sent.iter().all(|(_, _, commit, _)| *commit == first.next()), "{sent:?}");
}

#[test]
fn late_messages_do_not_revive_a_removed_replica() {
    mutant::assert_caught(
        "removed-replicas-begin-again",
        appends_to_a_removed_replica_are_ignored_even_after_a_restart,
    );
}

#[test]
fn appends_to_a_removed_replica_are_ignored_even_after_a_restart() {
    let mut follower = Follower::new(quiet());
    follower.append(2, 1, EntryId::default(), 1, &[1, 1]);
    follower.step(Input::Peer(LEADER, PeerMessage::Removed { shard: SHARD, replica: ReplicaId(2) }));
    let mut again = follower.restart();
    for follower in [&mut follower, &mut again] {
        assert!(follower.store.group(SHARD).is_none());
        follower.append(2, 1, EntryId::default(), 1, &[1, 1]);
        assert!(follower.store.group(SHARD).is_none());
        follower.append(4, 1, EntryId::default(), 1, &[1, 1]);
        assert_eq!(follower.store.group(SHARD).expect("another begins").replica(), ReplicaId(4));
    }
}

/// A faulty store must not be able to delete the replicas of others.
#[test]
fn a_replica_with_a_leader_believes_no_other_store_that_it_was_removed() {
    mutant::assert_caught(
        "removals-not-questioned",
        a_removal_notice_is_trusted_only_from_the_leader_or_after_a_membership_query,
    );
}

#[test]
fn a_removal_notice_is_trusted_only_from_the_leader_or_after_a_membership_query() {
    let at = |node| StoreLocation { node: NodeId(node), store: StoreId(0) };
    let initial = Configuration::initial(&[LEADER, at(2), at(3)]).expect("three places");
    let learns = initial.changed(&Change::Voters(vec![ReplicaId(1), ReplicaId(3)])).expect("it leaves").leave_joint();
    for (configuration, believed) in [(&initial, None), (&learns, Some(LEADER))] {
        let mut follower = Follower::new(quiet());
        follower.append_one(1, EntryId::default(), &configuration.encode());
        let is_there = |follower: &Follower| follower.store.group(SHARD).is_some();
        for from in [at(3), LEADER] {
            follower.step(Input::Peer(from, PeerMessage::Removed { shard: SHARD, replica: ReplicaId(2) }));
            assert_eq!(is_there(&follower), believed != Some(from), "{from:?} says so");
        }
        if !is_there(&follower) {
            continue;
        }
        // It hears no leader any more. So it asks, and believes the answer.
        follower.said.clear();
        while !follower.said.iter().any(|(_, said)| matches!(said, PeerMessage::MembershipQuery { .. })) {
            assert!(follower.now < Micros(60_000_000), "it asks");
            follower.now = follower.now.plus(STEP_MICROS);
            follower.step(Input::Tick);
        }
        follower.step(Input::Peer(at(3), PeerMessage::Removed { shard: SHARD, replica: ReplicaId(2) }));
        assert!(!is_there(&follower));
    }
}

/// While its node was cut off, its group moved to a node that had just joined, and all members that it knew have gone.
#[test]
fn a_replica_learns_from_a_node_that_has_joined_that_it_was_removed() {
    let at = |node| StoreLocation { node: NodeId(node), store: StoreId(0) };
    let mut follower = Follower::new(quiet());
    let configuration = Configuration::initial(&[LEADER, at(2), at(3)]).expect("three places");
    follower.append_one(1, EntryId::default(), &configuration.encode());
    let describe = |node| NodeDescription {
        node: NodeId(node),
        incarnation: node,
        stores: 1,
        peers: format!("node{node}:8400"),
        ..NodeDescription::default()
    };
    let mut nodes = ClusterState::default();
    nodes.apply(&ClusterCommand::Found(vec![describe(2), describe(9)], 1)).expect("two nodes");
    follower.step(Input::Cluster(Arc::new(nodes)));
    let is_asked = |(to, said): &(_, PeerMessage)| *to == at(9) && matches!(said, PeerMessage::MembershipQuery { .. });
    while !follower.said.iter().any(is_asked) {
        assert!(follower.now < Micros(60_000_000), "it asks");
        follower.now = follower.now.plus(STEP_MICROS);
        follower.step(Input::Tick);
    }
    follower.step(Input::Peer(at(9), PeerMessage::Removed { shard: SHARD, replica: ReplicaId(2) }));
    assert!(follower.store.group(SHARD).is_none());
}

/// Another leader may yet truncate the entry that removes it.
#[test]
fn a_replica_counts_as_removed_only_once_that_is_committed() {
    mutant::assert_caught(
        "removed-before-that-is-committed",
        a_membership_query_reports_a_removal_only_once_it_is_committed,
    );
}

#[test]
fn a_membership_query_reports_a_removal_only_once_it_is_committed() {
    let third = StoreLocation { node: NodeId(3), store: StoreId(0) };
    let initial =
        Configuration::initial(&[LEADER, StoreLocation { node: NodeId(2), store: StoreId(0) }]).expect("two places");
    let added = initial.changed(&Change::Add(third)).expect("there is room");
    let removed = added.changed(&Change::Remove(ReplicaId(3))).expect("it does not vote");
    let entry = |(index, configuration): (u64, &Configuration)| Entry {
        term: Term(1),
        index: Index(index),
        payload: Rc::new(configuration.encode()),
    };
    let mut follower = Follower::new(quiet());
    let entries: Vec<Entry> = (1..).zip([&initial, &added, &removed]).map(entry).collect();
    let previous = EntryId::default();
    for (commit, knows) in [(2, false), (3, true)] {
        let (number, entries, commit) = (AppendNumber(commit), entries.clone(), Index(commit));
        follower.hear(2, 1, Message::Append { number, previous, commit, entries });
        follower.said.clear();
        follower.step(Input::Peer(third, PeerMessage::MembershipQuery { shard: SHARD, replica: ReplicaId(3) }));
        assert_eq!(follower.said.iter().any(|(_, said)| matches!(said, PeerMessage::Removed { .. })), knows);
    }
}

/// All members that it knows were removed with it and are gone, so others have to tell it.
#[test]
fn a_replica_without_a_leader_asks_all_stores_whether_it_is_a_member() {
    let nodes = [1, 2, 3, 4].map(|node| (NodeId(node), 1));
    let map = Arc::new(FoundingMap::formatted(9, &nodes, 4, 3));
    let mut follower =
        Follower::new(StoreConfig { stores: map.stores().into(), founding_map: Arc::clone(&map), ..quiet() });
    follower.append(2, 9, EntryId::default(), 1, &[1, 1]);
    let mut asked = std::collections::BTreeSet::new();
    for _ in 0..2_000 {
        follower.now = follower.now.plus(STEP_MICROS);
        follower.host.step(Input::Tick);
        let about = |(to, message)| matches!(message, PeerMessage::MembershipQuery { .. }).then_some(to);
        follower.turn();
        asked.extend(follower.said.drain(..).filter_map(about));
    }
    let others: Vec<StoreLocation> = map.stores().into_iter().filter(|location| location.node != NodeId(2)).collect();
    assert_eq!(asked.into_iter().collect::<Vec<_>>(), others);
}

/// One of them is the controller, which learns the new address of a node from its report.
#[test]
fn a_node_that_the_controller_does_not_reach_reports_to_all_others_again_and_again() {
    let node = |node| NodeDescription { node: NodeId(node), stores: 1, ..NodeDescription::default() };
    let mut nodes = ClusterState::default();
    nodes.apply(&ClusterCommand::Found((1..=12).map(node).collect(), 3)).expect("the first nodes");
    let mut follower = Follower::new(StoreConfig { cluster_state: Arc::new(nodes), ..quiet() });
    let mut told = std::collections::BTreeMap::new();
    for _ in 0..12 * CONTROLLER_POLL_MICROS / STEP_MICROS * 2 {
        follower.now = follower.now.plus(STEP_MICROS);
        follower.host.step(Input::Tick);
        follower.turn();
        for (to, message) in follower.said.drain(..) {
            if matches!(message, PeerMessage::Control(ControlMessage::Report(_))) {
                *told.entry(to.node.0).or_insert(0) += 1;
            }
        }
    }
    assert_eq!(told.keys().copied().collect::<Vec<u64>>(), [1, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]);
    assert!(told.values().all(|times| *times > 1), "the first message between two nodes is lost: {told:?}");
}

/// If the controller and a node have both moved while they were apart, only the others know where both are.
#[test]
fn a_node_that_has_missed_changes_learns_them_from_any_other() {
    let node = |node| NodeDescription { node: NodeId(node), stores: 1, ..NodeDescription::default() };
    let mut nodes = ClusterState::default();
    nodes.apply(&ClusterCommand::Found((1..=3).map(node).collect(), 3)).expect("the first nodes");
    let present = nodes.nodes_revision();
    let mut follower = Follower::new(StoreConfig { cluster_state: Arc::new(nodes), ..quiet() });
    let from = StoreLocation { node: NodeId(3), store: StoreId(0) };
    for (revision, learns) in [(Revision(0), true), (present, false)] {
        let report = LoadReport { revision, description: node(3), memory_bytes: 0, shards: Vec::new() };
        follower.said.clear();
        follower.step(Input::Peer(from, PeerMessage::Control(ControlMessage::Report(Arc::new(report)))));
        follower.turn();
        let is_nodes = |message: &PeerMessage| matches!(message, PeerMessage::Control(ControlMessage::Cluster(_)));
        assert_eq!(follower.said.iter().any(|(to, message)| *to == from && is_nodes(message)), learns);
    }
}

/// Also if the meta shard has a single replica, which sends messages to no other.
#[test]
fn other_nodes_are_told_which_sessions_have_expired() {
    let map = Arc::new(FoundingMap::formatted(9, &[(NodeId(1), 1), (NodeId(2), 1)], 2, 1));
    let mut subject = Subject::open(MemoryDir::default(), StoreConfig { founding_map: map, ..quiet() });
    subject.session(b"");
    let mut told = SessionId::NONE;
    for _ in 0..1_000 {
        subject.now = subject.now.plus(STEP_MICROS);
        subject.step(Input::Tick);
        subject.turn();
        for (_, message) in subject.said.drain(..) {
            if let PeerMessage::SessionsExpired(mark) = message {
                told = told.max(mark);
            }
        }
    }
    assert_eq!(told, SessionId(1));
}

#[test]
fn a_late_message_about_expired_sessions_does_not_replace_a_newer_one() {
    let mut follower = Follower::new(quiet());
    for expired_up_to in [10, 8] {
        let message = PeerMessage::SessionsExpired(SessionId(expired_up_to));
        follower.host.step(Input::Peer(LEADER, message));
    }
    let newer = crate::store::output::Broadcast::SessionsExpired(SessionId(10));
    assert!(follower.store.take_output().broadcasts.contains(&newer));
}

/// A shard refuses expired sessions for ever. So a faulty store must not be able to expire all that will ever be
/// opened.
#[test]
fn a_wrong_message_expires_few_sessions() {
    mutant::assert_caught("sessions-expired-by-any-store", a_claim_that_all_sessions_have_expired_has_a_limited_effect);
    mutant::assert_caught("sessions-expired-at-any-step", a_claim_that_all_sessions_have_expired_has_a_limited_effect);
    mutant::assert_caught("sessions-expired-at-any-step", a_claim_that_all_sessions_have_ended_has_a_limited_effect);
}

#[test]
fn a_claim_that_all_sessions_have_expired_has_a_limited_effect() {
    let mut leader = Follower::new(quiet());
    leader.lead();
    let expired = |leader: &Follower| leader.store.status().shards.iter().map(|shard| shard.session_mark).max();
    let all = PeerMessage::SessionsExpired(SessionId(1 << 60));
    leader.step(Input::Peer(StoreLocation { store: StoreId(1), ..LEADER }, all.clone()));
    leader.commit_increment();
    leader.settle();
    assert_eq!(expired(&leader), Some(SessionId::NONE), "no replica of the meta shard is there");
    leader.step(Input::Peer(LEADER, all));
    leader.commit_increment();
    leader.settle();
    assert_eq!(expired(&leader), Some(SessionId(SESSIONS_MAX as u64)));
}

#[test]
fn a_claim_that_all_sessions_have_ended_has_a_limited_effect() {
    let mut leader = Follower::new(quiet());
    leader.lead();
    let stamp = |session| Some(stamp((SessionId(session), SessionEpoch(1)), 1, 0));
    assert_eq!(refusals(&leader.commit_increment_of(stamp(5)).replies), []);
    let all = Arc::new([(SessionId(1), SessionId(1 << 60))]);
    leader.step(Input::Peer(LEADER, PeerMessage::SessionsEnded(all)));
    leader.commit_increment();
    assert_eq!(refusals(&leader.commit_increment_of(stamp(6)).replies), [ErrorCode::SessionExpired]);
    assert_eq!(refusals(&leader.commit_increment_of(stamp(1 << 40)).replies), []);
}

/// Each store has its own memory limit, and a follower cannot refuse what is committed.
#[test]
fn a_leader_refuses_new_keys_while_a_voter_has_no_memory() {
    mutant::assert_caught("memory-of-followers-ignored", a_voter_says_that_its_memory_is_full);
}

#[test]
fn a_voter_says_that_its_memory_is_full() {
    let mut leader = Follower::new(quiet());
    leader.lead();
    leader.commit_increment();
    let mut refusals_of = |key, memory_full, waits| {
        leader.now = leader.now.plus(waits);
        if let Some(memory_full) = memory_full {
            let said = PeerMessage::Heartbeats {
                beats: Vec::new(),
                disk_full: false,
                memory_full,
                reached_quotas: Vec::new(),
                backlog: Default::default(),
            };
            leader.step(Input::Peer(LEADER, said));
        }
        leader.settle();
        leader.replies.clear();
        let ticket = Ticket { origin: LEADER, slot: 1, generation: 0, part: 0 };
        leader.step(Input::Part(PartRequest::new(ticket, SHARD, increments(&[(key, 1)], None))));
        leader.settle();
        refusals(&leader.replies)
    };
    assert_eq!(refusals_of("new", Some(true), 0), [ErrorCode::MemoryFull]);
    assert_eq!(refusals_of("a", None, 0), [], "the key is there already");
    assert_eq!(refusals_of("new", Some(false), 0), []);
    assert_eq!(refusals_of("newer", Some(true), 0), [ErrorCode::MemoryFull]);
    assert_eq!(refusals_of("newer", None, 5_000_000), [], "it does not answer any more");
}

/// An entry that was never committed may give a replica another location, because its id was given to another one.
#[test]
fn replies_go_where_a_replica_last_sent_from() {
    let at = |node| StoreLocation { node: NodeId(node), store: StoreId(0) };
    let mut follower = Follower::new(quiet());
    let configuration = Configuration::initial(&[LEADER, at(2), at(3), at(5)]).expect("four places");
    let entries = vec![Entry { term: Term(1), index: Index(1), payload: Rc::new(configuration.encode()) }];
    let (number, previous) = (AppendNumber(1), EntryId::default());
    follower.hear(2, 1, Message::Append { number, previous, commit: Index(0), entries });
    follower.said.clear();
    let previous = EntryId { index: Index(7), term: Term(2) };
    let message = Message::Append { number, previous, commit: Index(7), entries: Vec::new() };
    let envelope = Envelope { shard: SHARD, from: ReplicaId(4), to: ReplicaId(2), term: Term(2), message };
    follower.step(Input::Peer(at(4), PeerMessage::Raft(envelope)));
    let answered: Vec<StoreLocation> = follower.said.iter().map(|(to, _)| *to).collect();
    assert_eq!(answered, [at(4)]);
}

/// A leader proposes nothing during a leadership transfer.
#[test]
fn failed_leadership_transfers_become_rare() {
    let mut leader = Follower::new(quiet());
    leader.lead();
    let (mut offers, end) = (Vec::new(), leader.now.plus(60_000_000));
    while leader.now < end {
        if leader.go_on_leading() {
            offers.push(leader.now.0);
        }
    }
    offers.dedup_by(|later, earlier| *later - *earlier < 400_000);
    assert!((2..=4).contains(&offers.len()), "{offers:?}");
}

/// Otherwise a node that has joined would lead its share only minutes later.
#[test]
fn a_new_placement_ends_the_pause_between_leadership_transfers() {
    let mut leader = Follower::new(quiet());
    leader.lead();
    let at = |node| StoreLocation { node: NodeId(node), store: StoreId(0) };
    let placement = Placement { revision: Revision(1), locations: vec![at(1), at(2), at(3)] };
    let offers_within_two_seconds = |leader: &mut Follower| {
        leader.step(Input::Relocate { shard: SHARD, placement: placement.clone() });
        (0..2_000_000 / STEP_MICROS).filter(|_| leader.go_on_leading()).count()
    };
    assert!(offers_within_two_seconds(&mut leader) > 0);
    assert_eq!(offers_within_two_seconds(&mut leader), 0, "the controller only repeats the placement");
}

/// The shard may not apply anything else for a long time.
#[test]
fn an_expiry_that_was_refused_during_a_leadership_transfer_is_proposed_again() {
    let mut leader = Follower::new(quiet());
    leader.lead();
    let end = leader.now.plus(60_000_000);
    while !leader.go_on_leading() {
        assert!(leader.now < end, "the preferred leader is asked to take over");
    }
    let expired = |leader: &Follower| leader.store.status().shards.iter().map(|shard| shard.session_mark).max();
    leader.step(Input::SessionsExpired(SessionId(5)));
    leader.go_on_leading();
    assert_eq!(expired(&leader), Some(SessionId::NONE), "nothing is proposed now");
    while expired(&leader) != Some(SessionId(5)) {
        assert!(leader.now < end, "it is proposed again");
        leader.go_on_leading();
    }
}

/// A follower must not accept entries on a full disk until there is no room for what frees space.
#[test]
fn a_follower_does_not_use_the_reserve_of_a_full_disk() {
    mutant::assert_caught(
        "reserve-taken-by-leaders",
        a_follower_with_a_full_disk_refuses_entries_but_still_logs_new_terms,
    );
}

#[test]
fn a_follower_with_a_full_disk_refuses_entries_but_still_logs_new_terms() {
    let mut follower = Follower::new(quiet());
    follower.dir.log.full = true;
    let last =
        |follower: &Follower| follower.store.group(SHARD).map_or(EntryId::default(), |group| group.last_entry_id());
    let write = |follower: &mut Follower| {
        let before = last(follower);
        follower.append_one(1, before, &[9; 5_000]);
        last(follower) != before
    };
    follower.append(2, 1, EntryId::default(), 0, &[1]);
    let taken = (0..1_000).take_while(|_| write(&mut follower)).count();
    assert!((1..1_000).contains(&taken), "{taken} times");
    // What must be logged in any case still fits.
    for term in 2..10 {
        follower.hear(
            2,
            term,
            Message::Heartbeat { round: Round(0), commit: Index(0), answered: ReadNumber(0), is_idle: false },
        );
    }
    follower.now = follower.now.plus(STEP_MICROS);
    follower.step(Input::Tick);
    assert_eq!(follower.store.status().log_waits_micros, 0);
    // A new leader begins, and finds out where the logs agree.
    let end = last(&follower);
    follower.answers();
    let beyond = EntryId { index: end.index.next().next(), term: Term(10) };
    follower.append_one(10, beyond, &[9; 5_000]);
    assert!(follower.answers().iter().any(|answer| matches!(answer, Message::Rejected { .. })));
    follower.append_one(10, end, &NO_OP);
    let begun = last(&follower);
    assert_eq!(begun, EntryId { index: end.index.next(), term: Term(10) });
    follower.answers();
    // Entries for which there is no room are not rejected, or they would be sent again and again.
    for previous in [begun, beyond] {
        follower.append_one(10, previous, &[9; 5_000]);
        assert_eq!(last(&follower), begun);
        let answers = follower.answers();
        assert!(matches!(answers[..], [Message::Appended { matched }] if matched == begun.index), "{answers:?}");
    }
    follower.dir.log.full = false;
    follower.now = follower.now.plus(WAL_PREPARE_RETRY_MICROS);
    follower.step(Input::Tick);
    let before = last(&follower);
    follower.append(2, 10, before, 0, &[10]);
    assert_ne!(last(&follower), before);
}
