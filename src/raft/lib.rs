//! Raft consensus for one shard: leader election, log replication, membership changes, linearizable reads, snapshot
//! transfer, splits.
//!
//! This crate may not do I/O, read a clock, or know what the payload of an entry means. Time and randomness are inputs.
//!
//! # Words
//!
//! - **Term**: a numbered period with at most one leader. Every message carries its sender's term.
//! - **Log**: the numbered entries that all replicas of a group apply in the same order.
//! - **Entry id** ([`EntryId`]): index and term of an entry. Logs that share an entry id are equal up to that index.
//! - **Quorum**: a majority of the voters.
//! - **Commit index**: a quorum has the entries up to here on disk, so they are never lost. **Applied index**: this
//!   replica's state machine has executed the entries up to here.
//! - **Learner**: a replica that gets the log, but has no vote.
//! - **Joint configuration**: while the voters change, elections and commits need a majority of the old voters and a
//!   majority of the new ones.
//! - **Linearizable read**: it sees every write that was answered before the read began. The leader asks a quorum
//!   whether it still leads (*read index*). It has no lease, so no clock has to be right.
//! - **Checkpoint**: a shard's state written to disk; Raft calls it a snapshot. **Snapshot transfer**: a leader sends
//!   its checkpoint to a follower that needs entries which are no longer in the leader's memory.
//!
//! # What this module does
//!
//! [`Group`] is one replica of one Raft group. It does no I/O and reads no clock. Its owner, a store or a test, passes
//! in the time, messages and finished work, and gets [`Effects`]: what to write, send and answer. Random numbers come
//! from a seed, so every run can be repeated exactly.
//!
//! ```text
//!  tick, receive, propose, read, change, transfer, chunk_stored …
//!       │
//!       ▼
//!  ┌─ Group ──────────────────────────────────────────────────────────────────────────┐
//!  │           election timeout               a quorum would vote          quorum     │
//!  │  follower ────────────────► pre-candidate ───────────────► candidate ──► leader  │
//!  │      ▲                                                                     │     │
//!  │      └──────── higher term, or no answers from a quorum ───────────────────┘     │
//!  └────┬───────────────────────┬───────────────────────────────────────────────┬─────┘
//!       │ next_committed        │ flush, once per loop iteration                │
//!       ▼                       ▼                                               ▼
//!  state machine      records ──► write-ahead log ──► fsync ──► send_after    send_now ──► peers
//! ```
//!
//! # Why it is correct
//!
//! - **Durability is one position in the store's write-ahead log.** A group is never told that "entry 7" is durable:
//!   after an overwrite, that could be taken for another entry 7. Messages that depend on the disk are in `send_after`,
//!   and the owner sends them when the log is durable up to the records of the same step. A leader acknowledges its own
//!   entries by such a message to itself.
//! - **What waits for fsync**: votes, acknowledgements, and vote *requests*. These state the term, the candidate's own
//!   vote and the end of its log, and all of that must survive a crash. What does not wait: a leader's appends (its
//!   term was durable before anybody could vote for it), heartbeats and pre-votes.
//! - **A leader counts its own copy of an entry only when it is durable**, in groups of any size. It may commit an
//!   entry before its own fsync has ended, if a quorum of other voters has it (Ongaro 10.2.1).
//! - **A configuration is in effect as soon as its entry is appended**; see [`configuration`].
//! - **Linearizable reads ask a quorum**, in rounds that the leader numbers; see [`reads`].
//! - **An entry that may still be committed is never reported as refused.** [`Group::propose`] refuses before it
//!   appends. Afterwards the outcome is committed or unknown.
//!
//! For each rule, [`proof`] names the tests, and the injected bugs that tests have to find.
//!
//! # What the owner does
//!
//! After one or more inputs it applies what [`Group::next_committed`] returns, calls [`Group::flush`] once, and takes
//! the [`Effects`]: `records` go to the write-ahead log, `send_now` to the peers, and `send_after` to the peers once
//! the records are durable. A group without input needs no call before [`Group::deadline`], so an idle group costs
//! almost nothing.
//!
//! A replica whose state contradicts the group's (it would have to remove a committed entry) marks itself as faulty. It
//! stops for good and reports [`Notice::Faulty`]; a debug build panics.
//!
//! # Sources
//!
//! Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (extended version, 2014); Ongaro,
//! "Consensus: Bridging Theory and Practice" (2014), chapters 3 to 6 and section 10.2.1.
//!
//! # Not done
//!
//! Letters and numbers are the rules in [`proof`].
//!
//! - **Merging shards** (H7).
//! - **Leader leases** (D5). A linearizable read costs a round of heartbeats, which it shares with other waiting reads.
//! - **Witnesses** (E10): voters that store no data.
//! - **Repair of single records from other replicas** (G4). A damaged node is rebuilt as a new one.
//! - **One failure detector per node** (I2), and **quiescence**: idle groups send fewer heartbeats, but never none
//!   (`idle.rs`). Heartbeats between two stores share frames; see [`heartbeats`].
//! - **Reading old log entries from disk.** A follower that needs entries which are no longer in memory gets a
//!   checkpoint.

mod age;
mod cache;
mod candidate;
pub mod commit_coalescer;
pub mod configuration;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
mod follower;
pub mod heartbeats;
mod idle;
mod leader;
mod log;
mod message;
mod progress;
pub mod proof;
pub mod quorum;
pub mod reads;
pub mod snapshot_transfer;
mod split;
#[cfg(test)]
mod tests;
mod timing;
mod view;
mod window;

use std::collections::VecDeque;
use std::rc::Rc;

use age::Age;
pub use cache::{CacheBudget, CacheLimits};
use candidate::Votes;
use configuration::{Configuration, ConfigurationError, ConfigurationHistory};
use dkc_mutant::mutant;
use dkc_types::ids::{EntryId, Index, Micros, ReplicaId, Round, ShardId, Term};
use dkc_types::prng::Prng;
use dkc_wal::Record;
use follower::Heartbeat;
use leader::{HeartbeatReply, Leader};
use log::Log;
pub use message::{Chunk, Effects, Entry, Envelope, Message, Notice};
use reads::OwnerReads;
use snapshot_transfer::{CheckpointReceiver, ChunkAck};
pub use timing::Timing;
pub use view::PeerView;
pub use window::LinkWindows;

/// A replica that should lead last waits this many election timeouts longer than others before it campaigns. By then
/// the timeouts of all other replicas have ended.
const ELECTIONS_DEFERRED: u64 = 2;
/// The longest delay of a campaign after the leader's process has ended.
const FAILOVER_JITTER_MICROS_MAX: u64 = 18_750;
/// How often the election timeout doubles after failed elections. A vote takes two writes, one at each side, and a slow
/// disk may need a second for each.
const ELECTION_DOUBLINGS_MAX: u32 = 3;

/// The settings of one replica.
#[derive(Clone, Copy, Debug)]
pub struct GroupSetup {
    /// The shard. Each has one Raft group.
    pub shard: ShardId,
    /// The replica's id.
    pub replica: ReplicaId,
    /// Heartbeat interval and election timeout.
    pub timing: Timing,
    /// Maximum number of entries in one message: [`APPEND_ENTRIES_MAX`](dkc_types::limits::APPEND_ENTRIES_MAX)
    /// except in tests.
    pub batch_entries_max: usize,
    /// Seed for election timeouts and read numbers. It has to be different in each run of the process.
    pub seed: u64,
}

/// The state of a replica as its store has recovered it from log and checkpoints.
#[derive(Debug, Default)]
pub struct RecoveredReplica {
    /// Its term.
    pub term: Term,
    /// The replica that it voted for in that term.
    pub vote: ReplicaId,
    /// An index that is known to be committed.
    pub commit: Index,
    /// The owner's state includes the entries up to here.
    pub applied: Index,
    /// The owner's state is consistent once the entries up to here are applied: the pages of a checkpoint were written
    /// at different moments. 0 if the state is consistent anyway.
    pub consistent_from: Index,
    /// The entry before `entries`. Its index is at most `applied`.
    pub before: EntryId,
    /// The configuration in effect at `before`, and the index of its entry.
    pub configuration: (Index, Configuration),
    /// The entries after `before`, up to the end of the log.
    pub entries: VecDeque<Entry>,
}

/// The condition of a store, which decides whether its replicas may lead or campaign.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The write-ahead log has made no progress for too long although writes are waiting. Then no replica of the store
    /// campaigns, except sole voters, and leaders look for a successor.
    pub log_stalled: bool,
    /// The store's limit of concurrent campaigns is reached. This replica has to wait; if it campaigns itself, it stops
    /// and lets another replica try.
    pub campaigns_full: bool,
    /// The replica campaigns only if no other one does: its store's disk is full, or its state has diverged.
    pub leads_last: bool,
    /// A group without work may slow its heartbeats down: all replicas run a version that knows idle groups.
    pub may_idle: bool,
}

/// Why a request was refused. It has no effect, now or later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This replica is not the leader.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if this replica knows it.
        leader: Option<ReplicaId>,
    },
    /// A leadership transfer is in progress.
    #[error("a leadership transfer is in progress")]
    Transferring,
    /// A split is in progress.
    #[error("a split is in progress")]
    Splitting,
    /// Too many requests or bytes are waiting already.
    #[error("too much under way")]
    Overloaded,
    /// Another membership change is in progress, or the leader has not committed an entry of its own term yet.
    #[error("another change is under way")]
    ChangeUnderWay,
    /// The change was computed from a configuration that is no longer in effect.
    #[error("the configuration has changed")]
    StaleConfiguration,
    /// A replica that would become a voter is too far behind.
    #[error("a replica is not up to date")]
    NotCaughtUp,
    /// The group's configuration does not allow the request.
    #[error(transparent)]
    Impossible(ConfigurationError),
    /// The replica is faulty and has stopped for good.
    #[error("the replica is faulty")]
    Faulty,
}

/// The role of a replica in its current term.
#[derive(Debug)]
enum Role {
    /// Has a leader, or waits for one.
    Follower,
    /// Asks the voters whether it would win an election (pre-vote).
    PreCandidate(Votes),
    /// Has begun a term and collects votes.
    Candidate(Votes),
    /// Appends new entries and replicates them.
    Leader(Box<Leader>),
}

/// A replica that should lead last skips one election after each loss of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deferral {
    /// It will skip the next election.
    Due,
    /// Its election timeout has ended, and it waits for the others.
    Running,
    /// It campaigns like any other replica.
    Over,
}

/// One replica of a Raft group.
#[derive(Debug)]
pub struct Group {
    shard: ShardId,
    me: ReplicaId,
    timing: Timing,
    links: LinkWindows,
    batch_entries_max: usize,
    prng: Prng,
    role: Role,
    term: Term,
    vote: ReplicaId,
    /// Term or vote have changed since they were last recorded.
    unsaved: bool,
    /// The leader of this term, if known.
    leader: Option<ReplicaId>,
    /// When the last message of that leader arrived.
    last_contact: Micros,
    /// That leader has said that the group is idle.
    is_leader_idle: bool,
    /// The last term whose leader or candidate was reported dead. Each link to its node reports that again.
    orphaned_term: Option<Term>,
    age: Age,
    /// When the election timeout ends.
    election_at: Micros,
    /// Terms that this replica has begun since it last had a leader or was one: failed elections.
    failed_elections: u32,
    deferral: Deferral,
    /// The replicas that have campaigned with a shorter log since the group last had a leader.
    lagging_candidates: Vec<ReplicaId>,
    log: Log,
    history: ConfigurationHistory,
    /// The log is known to match the log of this term's leader up to here.
    verified: Index,
    /// The newest heartbeat round of that leader.
    round: Round,
    commit: Index,
    applied: Index,
    /// The size of the entries that are committed and not applied.
    unapplied_bytes: usize,
    consistent_from: Index,
    /// The snapshot transfer from the leader, if one is under way.
    receiving: Option<CheckpointReceiver>,
    /// Reads that this replica's owner has asked for.
    pending: OwnerReads,
    cache: CacheLimits,
    faulty: Option<&'static str>,
}

impl Group {
    /// Creates a replica from the state that its store has recovered.
    #[must_use]
    pub fn new(setup: &GroupSetup, restored: RecoveredReplica, now: Micros) -> Group {
        let RecoveredReplica { term, vote, commit, applied, consistent_from, before, configuration, entries } =
            restored;
        let mut prng = Prng::new(setup.seed);

        // A configuration is in effect as soon as its entry is in the log, committed or not.
        let (configured_at, configuration) = configuration;
        let mut history = ConfigurationHistory::new(configured_at, configuration);
        for entry in &entries {
            note_configuration(&mut history, entry);
        }

        // Read numbers begin at random, so that a reply to a request from before a restart matches no new request.
        let pending = OwnerReads::new(if mutant!("read-numbers-begin-at-one") { 1 } else { prng.bits() });

        let log = Log::new(before, entries);
        // The replica that made a checkpoint had applied all entries up to its end, so they are committed.
        let commit = commit.max(applied).max(consistent_from.min(log.last().index));
        let unapplied_bytes = log.bytes_between(applied, commit);

        let mut group = Group {
            shard: setup.shard,
            me: setup.replica,
            timing: setup.timing,
            links: LinkWindows::default(),
            batch_entries_max: setup.batch_entries_max,
            prng,
            role: Role::Follower,
            term,
            vote,
            unsaved: false,
            leader: None,
            last_contact: Micros(0),
            is_leader_idle: false,
            orphaned_term: None,
            age: Age::default(),
            election_at: now,
            failed_elections: 0,
            deferral: Deferral::Due,
            lagging_candidates: Vec::new(),
            log,
            history,
            verified: Index(0),
            round: Round(0),
            commit,
            applied,
            unapplied_bytes,
            consistent_from,
            receiving: None,
            pending,
            cache: CacheLimits::default(),
            faulty: None,
        };
        group.reset_election_timer(now);
        group.assert_invariants();
        group
    }

    /// Lets the group share the flow control of each link with the other groups of its store. Call it before the
    /// replica leads.
    pub fn share_links(&mut self, links: &LinkWindows) {
        self.links = links.clone();
    }

    /// Sets the timing for the timeouts that begin from now on.
    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// Handles the passing of time: sends heartbeats that are due, and starts elections.
    pub fn tick(&mut self, now: Micros, conditions: Conditions, effects: &mut Effects) {
        if self.faulty.is_some() {
            return;
        }
        self.pending.expire(now, self.leader, effects);
        match self.role {
            Role::Leader(_) => self.tick_leader(now, conditions, effects),
            _ if now < self.election_at || !self.is_promotable() => {}
            _ if self.is_leader_idle && mutant!("idle-followers-never-campaign") => self.reset_election_timer(now),
            _ if conditions.leads_last && self.deferral == Deferral::Due => self.defer_to_others(now),
            _ if self.awaits_disk() => self.reset_election_timer(now),
            _ if conditions.campaigns_full && mutant!("lost-campaigns-keep-their-turn") => {
                self.reset_election_timer(now);
            }
            // A replica whose campaign has failed lets others try.
            _ if conditions.log_stalled || conditions.campaigns_full => self.become_follower(now, None, effects),
            _ => self.pre_campaign(now, effects),
        }
        self.finish(effects);
    }

    /// Handles a message. One that is for another replica or out of date changes nothing.
    pub fn receive(&mut self, now: Micros, envelope: Envelope, effects: &mut Effects) {
        if (envelope.shard, envelope.to) != (self.shard, self.me) || self.faulty.is_some() {
            return;
        }
        // No number of elections leads to such a term, and after the last term there could be no election.
        if envelope.term > Term(u64::MAX / 2) {
            return;
        }
        if envelope.from == self.me {
            self.note_age_if_sole_voter(now);
        }
        if self.check_term(now, &envelope, effects) {
            self.dispatch(now, envelope, effects);
        }
        self.finish(effects);
    }

    /// Compares the message's term with that of this replica. Returns whether the message is to be handled.
    fn check_term(&mut self, now: Micros, envelope: &Envelope, effects: &mut Effects) -> bool {
        let Envelope { from, term, ref message, .. } = *envelope;
        match message {
            // Pre-votes are about a future term, which their field `campaign` names.
            Message::PreVoteRequest { .. } | Message::PreVoteReply { granted: true, .. } => return true,
            Message::VoteReply { .. } if mutant!("late-votes-count") => return true,
            Message::Appended { .. } if mutant!("late-acknowledgements-count") => return true,
            _ => {}
        }

        // A message of an older term is dropped. An old leader or candidate is told the term, so that it steps down.
        if term < self.term {
            match message {
                Message::Append { .. } | Message::Heartbeat { .. } | Message::Chunk(_)
                    if !mutant!("old-leaders-not-answered") =>
                {
                    self.send_after(from, Message::StaleTerm, effects);
                }
                Message::VoteRequest { .. } => self.send_after(from, Message::VoteReply { granted: false }, effects),
                _ => {}
            }
            return false;
        }

        if term > self.term {
            // A candidate that cannot reach the leader must not depose it while others can (leader stickiness).
            if let Message::VoteRequest { transfer: false, .. } = message
                && self.has_active_leader(now)
                && !mutant!("candidates-depose-a-heard-leader")
            {
                return false;
            }
            self.enter_term(now, term, effects);
        }
        true
    }

    /// Passes a message to its handler, after `check_term` has accepted it.
    fn dispatch(&mut self, now: Micros, envelope: Envelope, effects: &mut Effects) {
        let Envelope { from, message, .. } = envelope;
        match message {
            // Elections.
            Message::PreVoteRequest { campaign, last } => self.on_pre_vote_request(now, from, campaign, last, effects),
            Message::PreVoteReply { campaign, granted } => {
                self.on_pre_vote_reply(now, from, campaign, granted, effects);
            }
            Message::VoteRequest { last, transfer } => self.on_vote_request(now, from, last, transfer, effects),
            Message::VoteReply { granted } => self.on_vote_reply(now, from, granted, effects),

            // From the leader to a follower.
            Message::Append { number, previous, commit, entries } => {
                if self.accept_leader(now, from, effects) {
                    if !entries.is_empty() {
                        self.set_leader_idle(now, false);
                    }
                    self.on_append(from, number, previous, commit, entries, effects);
                }
            }
            Message::Heartbeat { round, commit, answered, is_idle } => {
                if self.accept_leader(now, from, effects) {
                    self.set_leader_idle(now, is_idle);
                    self.on_heartbeat(now, from, Heartbeat { round, commit, answered }, effects);
                }
            }
            Message::Chunk(chunk) => {
                if self.accept_leader(now, from, effects) {
                    self.on_chunk(from, *chunk, effects);
                }
            }
            Message::TimeoutNow { last, round } => self.on_timeout_now(now, from, last, round, effects),

            // From a follower to the leader.
            Message::Appended { matched } => self.on_appended(now, from, matched, effects),
            Message::Rejected { number, previous, hint, last } => {
                self.on_rejected(now, from, number, previous, hint, last, effects);
            }
            Message::HeartbeatReply { round, verified, question } => {
                self.on_heartbeat_reply(now, from, HeartbeatReply { round, verified, question });
            }
            Message::ChunkReply { checkpoint, wanted, is_bad, window_bytes } => {
                self.on_chunk_reply(now, from, ChunkAck { checkpoint, wanted, is_bad, window_bytes }, effects);
            }

            // Reads at a follower.
            Message::ReadRequest { number } => self.on_read_request(now, from, number, effects),
            Message::ReadReply { number, index } => self.on_read_reply(now, number, index, effects),

            // `check_term` has adopted the higher term.
            Message::StaleTerm => {}
        }
    }

    /// Sends what has accumulated: entries to followers, heartbeats that confirm reads, and answers to reads. To be
    /// called once after a batch of inputs, when the committed entries have been applied.
    pub fn flush(&mut self, now: Micros, effects: &mut Effects) {
        if self.faulty.is_some() {
            return;
        }
        self.flush_leader(now, effects);
        self.forward_reads(now, effects);
        self.answer_reads(effects);
        self.finish(effects);
    }

    /// When [`Group::tick`] has to be called at the latest; `None` if nothing will be due.
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        if self.faulty.is_some() {
            return None;
        }
        let own = match &self.role {
            Role::Leader(leader) => leader.deadline(),
            _ if self.is_promotable() => Some(self.election_at),
            _ => None,
        };
        own.into_iter().chain(self.pending.deadline()).min()
    }

    /// Returns the next committed entry that has not been applied, and counts it as applied. The owner may leave
    /// entries for later: nothing here expects that all committed entries are applied.
    pub fn next_committed(&mut self) -> Option<Entry> {
        let mut is_caught_up = self.applied == self.commit;
        if is_caught_up && mutant!("applied-before-committed") && self.applied < self.log.last().index {
            is_caught_up = false;
        }
        if is_caught_up {
            return None;
        }

        let entry = self.log.get(self.applied.next()).expect("entries above applied are in memory").clone();
        self.applied = entry.index;
        self.unapplied_bytes = self.unapplied_bytes.saturating_sub(log::bytes_of(&entry));
        self.trim(log::bytes_of(&entry));
        Some(entry)
    }

    /// The entry that [`Group::next_committed`] will return.
    #[must_use]
    pub fn peek_committed(&self) -> Option<&Entry> {
        self.log.get(self.applied.next()).filter(|_| self.applied < self.commit)
    }

    /// The replica that this follower waits to hear from: its leader, or else the candidate that has its vote.
    #[must_use]
    pub fn expected_leader(&self) -> Option<ReplicaId> {
        if !matches!(self.role, Role::Follower) {
            return None;
        }
        // A replica that defers to others has already given up on the one that it voted for.
        let awaits_candidate =
            self.vote != ReplicaId::NONE && self.deferral != Deferral::Running && self.orphaned_term != Some(self.term);
        self.leader.or((awaits_candidate && !mutant!("dead-candidates-awaited")).then_some(self.vote))
    }

    /// The process of the [expected leader](Group::expected_leader) has died: this replica may campaign, or vote for
    /// another, without waiting for the election timeout. Only a connection that was refused to this store itself is
    /// evidence enough. A report by others could depose a leader that is alive.
    pub fn leader_is_gone(&mut self, now: Micros, effects: &mut Effects) {
        if self.faulty.is_none() && self.expected_leader().is_some() {
            self.orphaned_term = Some(self.term);
            self.become_follower(now, None, effects);
            // A random delay: if all followers campaigned at once, they would split the votes.
            self.election_at = now.plus(self.prng.below(FAILOVER_JITTER_MICROS_MAX + 1));
        }
    }

    /// Enters a later term, as a follower that has not voted.
    fn enter_term(&mut self, now: Micros, term: Term, effects: &mut Effects) {
        debug_assert!(term > self.term, "terms only grow");
        self.term = term;
        self.vote = ReplicaId::NONE;
        self.unsaved = true;
        self.become_follower(now, None, effects);
    }

    fn become_follower(&mut self, now: Micros, leader: Option<ReplicaId>, effects: &mut Effects) {
        if let Role::Leader(led) = &mut self.role {
            led.refuse_reads(effects, leader);
            effects.notices.push(Notice::SteppedDown);
        }
        if self.leader != leader {
            self.verified = Index(0);
            self.round = Round(0);
            self.age.reset_question();
            if leader.is_some() {
                self.pending.ask_again();
            }
        }
        if mutant!("vote-cleared-in-its-term") {
            self.vote = ReplicaId::NONE;
        }
        self.role = Role::Follower;
        self.leader = leader;
        self.is_leader_idle = false;
        self.reset_election_timer(now);
    }

    /// Restarts the election timeout, with a random length. It is longer after failed elections: with disks that are
    /// slower than elections, no replica would ever lead otherwise.
    fn reset_election_timer(&mut self, now: Micros) {
        if self.deferral == Deferral::Running {
            self.deferral = Deferral::Over;
        }

        let doublings =
            if mutant!("elections-never-slow-down") { 0 } else { self.failed_elections.min(ELECTION_DOUBLINGS_MAX) };
        let election = self.timing.election_micros << doublings;
        // Heartbeats wait for no disk. But without a leader an election may be in progress, and votes do.
        let expects_heartbeat = self.leader.is_some_and(|leader| !self.hands_over_slowly(leader));
        let fixed = if expects_heartbeat { election } else { election.max(self.timing.campaign_micros()) };
        self.election_at = now.plus(self.idle_extension_micros() + fixed + self.prng.below(election));
    }

    /// A leader that is being removed falls silent when it names its successor, whose vote requests then wait for a
    /// slow disk.
    fn hands_over_slowly(&self, leader: ReplicaId) -> bool {
        self.timing.has_slow_rounds() && !self.history.current().votes(leader)
    }

    /// Skips one election, so that a fitter replica can lead. It skips only one, because no other replica may be
    /// able to win.
    fn defer_to_others(&mut self, now: Micros) {
        self.deferral = Deferral::Running;
        let election = self.timing.election_micros;
        self.election_at = now.plus(ELECTIONS_DEFERRED * election + self.prng.below(election));
    }

    /// The group has a leader, so the next elections begin afresh.
    fn end_elections(&mut self) {
        self.failed_elections = 0;
        self.deferral = Deferral::Due;
        self.lagging_candidates.clear();
    }

    /// Whether there is a leader that others should not depose: this replica leads, or has had contact with the leader
    /// within the election timeout.
    fn has_active_leader(&self, now: Micros) -> bool {
        let extension = if mutant!("idle-followers-grant-pre-votes") { 0 } else { self.idle_extension_micros() };
        match self.role {
            Role::Leader(_) => true,
            _ => self.leader.is_some() && now < self.last_contact.plus(self.timing.election_micros + extension),
        }
    }

    /// Whether this replica may lead: it votes in the configuration in effect, or did before a change that it does not
    /// know to be committed. The voters that the change keeps may lack its entry. Then their logs are too old to win,
    /// and a voter that the change removes has to lead (Ongaro 4.2.2).
    fn is_promotable(&self) -> bool {
        if mutant!("dismissed-voters-do-not-lead") && !self.history.current().votes(self.me) {
            return false;
        }
        self.history.since(self.commit).any(|(_, configuration)| configuration.votes(self.me))
    }

    /// Raises the commit index.
    fn commit_to(&mut self, index: Index) {
        if index > self.commit {
            let commit = index.min(self.log.last().index);
            self.unapplied_bytes += self.log.bytes_between(self.commit.max(self.applied), commit);
            self.commit = commit;
        }
    }

    /// Appends an entry to the log, and its record to the effects. A new term is recorded before its entries.
    fn append_entry(&mut self, entry: Entry, effects: &mut Effects) {
        self.save(effects);
        effects.records.push(Record::Entry {
            shard: self.shard,
            term: entry.term,
            index: entry.index,
            commit: self.commit.min(Index(entry.index.0 - 1)),
            payload: Rc::clone(&entry.payload),
        });
        note_configuration(&mut self.history, &entry);
        self.log.append(entry);
    }

    /// Records term and vote if they have changed.
    fn save(&mut self, effects: &mut Effects) {
        let mut has_changed = std::mem::take(&mut self.unsaved);
        if has_changed && mutant!("terms-not-saved") && self.vote == ReplicaId::NONE {
            has_changed = false;
        }
        if has_changed {
            let Group { shard, term, vote, commit, .. } = *self;
            effects.records.push(Record::HardState { shard, term, vote, commit });
        }
    }

    fn finish(&mut self, effects: &mut Effects) {
        self.save(effects);
        self.assert_invariants();
    }

    fn envelope(&self, to: ReplicaId, message: Message) -> Envelope {
        Envelope { shard: self.shard, from: self.me, to, term: self.term, message }
    }

    fn send_now(&self, to: ReplicaId, message: Message, effects: &mut Effects) {
        effects.send_now.push(self.envelope(to, message));
    }

    fn send_after(&self, to: ReplicaId, message: Message, effects: &mut Effects) {
        effects.send_after.push(self.envelope(to, message));
    }

    /// Stops this replica for good: its state contradicts that of the group.
    fn fault(&mut self, what: &'static str, effects: &mut Effects) {
        if cfg!(debug_assertions) && !cfg!(any(test, feature = "sim")) {
            panic!("shard {}, replica {}: {what}", self.shard, self.me);
        }
        self.mark_faulty(what, effects);
    }

    fn mark_faulty(&mut self, what: &'static str, effects: &mut Effects) {
        if self.faulty.is_none() {
            self.faulty = Some(what);
            effects.notices.push(Notice::Faulty(what));
        }
    }

    fn assert_invariants(&self) {
        if cfg!(debug_assertions)
            && !cfg!(any(test, feature = "sim"))
            && let Err(what) = self.check()
        {
            panic!("shard {}, replica {}: {what}", self.shard, self.me);
        }
    }

    /// Checks the invariants that hold between any two steps.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub fn check(&self) -> Result<(), &'static str> {
        let last = self.log.last();
        if self.applied > self.commit {
            return Err("applied index after commit index");
        }
        if self.commit > last.index {
            return Err("commit index after last index");
        }
        if last.term > self.term {
            return Err("last entry of a term ahead of the current one");
        }
        if self.log.before().index > self.applied {
            return Err("an entry is gone from memory before it was applied");
        }
        if let Role::Leader(leader) = &self.role {
            leader.check(last.index, self.commit)?;
        }
        self.log.check()
    }
}

/// Remembers the configuration that an entry holds, if it holds one.
fn note_configuration(history: &mut ConfigurationHistory, entry: &Entry) {
    // Unreadable configurations are refused when they arrive. Those in the log were readable when they were appended.
    if let Some(Ok(configuration)) = Configuration::decode(&entry.payload) {
        history.append(entry.index, configuration);
    }
}
