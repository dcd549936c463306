//! A replica of a shard. It connects a Raft group, a state machine, and the requests that wait for
//! them.
//!
//! ```text
//! part ─► waiting ─► entry (all parts that wait) ─► Raft ─► committed ─► applied ─► replies
//! ```
//!
//! A part for which there is no room (in memory, on disk, in queues or in its session's window) is refused before it is
//! proposed: this is the store's backpressure. Everything else is decided by the state machine when the entry is
//! applied.

mod outcomes;
mod reads;
mod sessions;

pub use sessions::SessionLimits;

use std::collections::VecDeque;

use crate::store::applying::BacklogShare;
use crate::store::budget::{Job, WorkBudget, work_of_bytes};
use crate::store::counting::batch::{refused_positions, values};
use crate::store::counting::checks::ReplicaChecks;
use crate::store::counting::events::IdSweeper;
use crate::store::counting::expiry::Sweeper;
use crate::store::counting::holds::HoldSweeper;
use crate::store::counting::idle_sessions::AppliedHistory;
use crate::store::counting::memory_use::ReplicaMemory;
use crate::store::counting::namespaces::NamespaceProposals;
use crate::store::counting::scans::Scans;
use crate::store::counting::tables::key_of;
use crate::store::health::commits::CommitWatch;
use crate::store::machine::{ApplyError, EntryResults, PartOutcome, StateMachine};
use crate::store::meta::cluster_clock::ClusterTime;
use crate::store::part::{PartBody, PartReply, PartResult, Ticket};
use crate::store::split::{PendingSplit, SplitAttempts};
use crate::store::{calls, command};
use dkc_cluster::codec::Encode;
use dkc_cluster::state::ClusterCommand;
use dkc_mutant::mutant;
use dkc_raft::{Effects, Entry, Group, PeerView, Refusal};
use dkc_types::cluster::ClusterChange;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{EntryId, HashRange, Index, Micros, ReplicaId, SessionId, ShardId, UnixMillis, UnixSeconds};
use dkc_types::limits::{
    CAUGHT_UP_MICROS_MAX, ENTRY_KEYS_TARGET, ENTRY_TABLES_MAX, GROUP_MEMBERS_MAX, SHARD_UNCOMMITTED_BYTES_MAX,
    TRANSFER_PIN_MICROS_MAX,
};
use dkc_types::location::StoreLocation;
use dkc_types::status::{PeerStatus, ShardStatus};
use dkc_wire::calls::Payload;
use outcomes::Proposal;
use sessions::{InTerm, SessionProposals};

/// Bytes of an entry besides its parts, at most.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 16;
/// How long a leader leads, at least, before it transfers leadership to the preferred replica.
const LEADER_TRANSFER_MICROS_MIN: u64 = 5_000_000;
/// Longest pause between two attempts of a leadership transfer. The pause doubles with each attempt.
const LEADER_TRANSFER_MICROS_MAX: u64 = 300_000_000;

/// A part that changes something. It waits to be proposed, or has been.
#[derive(Debug)]
pub(super) struct WaitingPart {
    pub(super) ticket: Ticket,
    /// The part as it was asked, except for the increments, which are in `encoded`.
    pub(super) body: PartBody,
    /// In the log's encoding. It is kept after the proposal, because a deposed leader may have to redirect it.
    pub(super) encoded: Vec<u8>,
    /// Whether it counts against the window of bulk writes (`store/flow/mod.rs`).
    pub(super) is_bulk: bool,
}

/// The cluster's time for a new entry. A field is `None` if the time is not known.
#[derive(Clone, Copy)]
pub(super) struct EntryTime {
    /// For periods and windows.
    pub(super) seconds: Option<UnixSeconds>,
    /// For the deadlines of keys.
    pub(super) millis: Option<UnixMillis>,
}

/// The size of the parts that a replica has accepted, and not applied yet.
#[derive(Clone, Copy, Default)]
pub(super) struct AcceptedBytes {
    pub(super) all: usize,
    pub(super) bulk: usize,
}

impl AcceptedBytes {
    fn add(&mut self, part: &WaitingPart) {
        self.all += part.encoded.len();
        self.bulk += if part.is_bulk { part.encoded.len() } else { 0 };
    }

    fn remove(&mut self, part: &WaitingPart) {
        self.all -= part.encoded.len();
        self.bulk -= if part.is_bulk { part.encoded.len() } else { 0 };
    }
}

impl WaitingPart {
    /// Encodes a part that changes something. Returns the body of any other part.
    pub(super) fn new(ticket: Ticket, mut body: PartBody) -> Result<WaitingPart, PartBody> {
        let encoded = match &mut body {
            PartBody::Increment { encoded, .. } => std::mem::take(encoded),
            PartBody::Attach { session, epoch } => command::attach_part(*session, *epoch),
            PartBody::Resolve(stamp) => command::resolve_part(stamp),

            PartBody::OpenSession { name, opening, tracks_input } => command::open_part(name, *opening, *tracks_input),
            PartBody::CloseSession { session, epoch, progress, input } => {
                command::leave_part(*session, *epoch, *progress, *input)
            }
            PartBody::ForgetSession { name, version } => command::forget_part(name, *version),

            PartBody::RaiseLevel(level) => command::level_part(*level),
            PartBody::ChangeCluster(change) => command::cluster_part(&ClusterCommand::Change(change.clone()).encode()),
            PartBody::LearnNamespaces(list) => command::namespaces_part(list),
            PartBody::Call(call) => command::call_part(&Payload::encode(&**call)),

            // These get no entry: reads, and parts for the store itself.
            PartBody::Scoped(..)
            | PartBody::ListNamespaces { .. }
            | PartBody::ListSessions { .. }
            | PartBody::Get { .. }
            | PartBody::Lookup { .. }
            | PartBody::TopK { .. }
            | PartBody::TopRecent { .. }
            | PartBody::Scan(..)
            | PartBody::Rank(_)
            | PartBody::Rankings(_)
            | PartBody::Prefix { .. }
            | PartBody::AskLevel(_)
            | PartBody::AdoptLevel(_)
            | PartBody::DescribeCluster
            | PartBody::Status(_) => return Err(body),
        };
        Ok(WaitingPart { ticket, body, encoded, is_bulk: false })
    }

    /// The part as it was asked.
    pub(super) fn into_body(self) -> PartBody {
        match self.body {
            PartBody::Increment { count, want_values, stamp, .. } => {
                PartBody::Increment { count, want_values, stamp, encoded: self.encoded }
            }
            body => body,
        }
    }

    fn keys(&self) -> usize {
        if let PartBody::Increment { count, .. } = self.body { count as usize } else { 0 }
    }

    fn wants_values(&self) -> bool {
        matches!(self.body, PartBody::Increment { want_values: true, .. })
    }
}

/// The position of a shard's replica among replicas that are sorted by shard.
#[inline]
pub(super) fn position_of(replicas: &[Replica], shard: ShardId) -> Option<usize> {
    replicas.binary_search_by_key(&shard, |replica| replica.shard).ok()
}

pub(super) struct Replica {
    pub(super) shard: ShardId,
    /// How many sessions there is room for.
    session_limits: SessionLimits,
    pub(super) group: Group,
    pub(super) machine: StateMachine,
    range: HashRange,
    waiting: VecDeque<WaitingPart>,
    proposed: VecDeque<Proposal>,
    /// Of waiting and proposed parts.
    accepted: AcceptedBytes,
    /// Memory of this replica that is included in the store's total.
    pub(super) accounted: ReplicaMemory,
    /// What it has proposed and announced about sessions as a leader.
    session_proposals: SessionProposals,
    applied_history: AppliedHistory,
    pub(super) scans: Scans,
    /// Where other replicas have sent messages from, the latest first. A replica that has just begun knows no other
    /// members.
    known_senders: Vec<(ReplicaId, StoreLocation)>,
    /// Whether its group is to be flushed at the end of the loop iteration.
    pub(super) is_touched: bool,
    /// When its group or its maintenance is due, as the store's timers know it.
    pub(super) timer: Option<Micros>,
    pub(super) maintenance_at: Micros,
    /// Which store was asked last whether this replica is still a member.
    pub(super) last_asked_store: usize,
    /// When it last asked other stores whether it is still a member.
    pub(super) asked_at: Micros,
    /// When this leader may try again to transfer leadership to the preferred leader. The pauses grow with the number
    /// of attempts.
    next_transfer_at: Micros,
    /// When it last became leader.
    leader_since: Micros,
    leader_transfers: u32,
    last_transfer_at: Micros,
    /// The leader that was last reported.
    reported_leader: Option<ReplicaId>,
    pub(super) namespace_proposals: NamespaceProposals,
    pub(super) checks: ReplicaChecks,
    pub(super) commits: CommitWatch,
    pub(super) sweeper: Sweeper,
    pub(super) id_sweeper: IdSweeper,
    pub(super) hold_sweeper: HoldSweeper,
    pub(super) split_attempts: SplitAttempts,
    /// Set when it knows of a committed split entry. The store divides it once the entries before that are applied.
    pub(super) split: Option<PendingSplit>,
    pub(super) backlog: BacklogShare,
    /// Whether its sweep is due, and waits for the budget.
    pub(super) is_sweep_queued: bool,
    /// Whether its maintenance waits for the budget, in the queue of sweeps.
    pub(super) is_maintenance_due: bool,
}

impl Replica {
    /// A replica of the shard with this range of hashes. No requests wait for it yet.
    pub(super) fn new(
        shard: ShardId,
        group: Group,
        machine: StateMachine,
        range: HashRange,
        session_limits: SessionLimits,
    ) -> Replica {
        Replica {
            shard,
            session_limits,
            checks: ReplicaChecks::new(&group, &machine),
            group,
            machine,
            range,
            waiting: VecDeque::new(),
            proposed: VecDeque::new(),
            accepted: AcceptedBytes::default(),
            accounted: ReplicaMemory::default(),
            session_proposals: SessionProposals::default(),
            applied_history: AppliedHistory::default(),
            scans: Scans::default(),
            known_senders: Vec::new(),
            is_touched: false,
            timer: None,
            maintenance_at: Micros(0),
            last_asked_store: 0,
            asked_at: Micros(0),
            leader_since: Micros(0),
            next_transfer_at: Micros(0),
            leader_transfers: 0,
            last_transfer_at: Micros(0),
            reported_leader: None,
            namespace_proposals: NamespaceProposals::default(),
            commits: CommitWatch::default(),
            sweeper: Sweeper::default(),
            id_sweeper: IdSweeper::default(),
            hold_sweeper: HoldSweeper::default(),
            split_attempts: SplitAttempts::default(),
            split: None,
            backlog: BacklogShare::default(),
            is_sweep_queued: false,
            is_maintenance_due: false,
        }
    }

    /// It has become leader. If it transferred leadership away a short while ago, the other replica may be unfit to
    /// keep it, so the pauses stay long.
    pub(super) fn became_leader(&mut self, now: Micros) {
        if self.last_transfer_at.plus(LEADER_TRANSFER_MICROS_MAX) < now {
            self.leader_transfers = 0;
        }
        self.leader_since = now;
        self.next_transfer_at = now.plus(self.transfer_pause());
    }

    /// The shard has a new placement. The pauses protect against a preferred leader that keeps failing, and this may be
    /// another one.
    pub(super) fn end_transfer_pause(&mut self) {
        self.leader_transfers = 0;
        self.next_transfer_at = Micros(0);
    }

    /// Whether it became leader only a short while ago.
    pub(super) fn is_new_leader(&self, now: Micros) -> bool {
        now < self.leader_since.plus(TRANSFER_PIN_MICROS_MAX)
    }

    fn transfer_pause(&self) -> u64 {
        (LEADER_TRANSFER_MICROS_MIN << self.leader_transfers.min(16)).min(LEADER_TRANSFER_MICROS_MAX)
    }

    /// Whether this leader may transfer leadership now. Nothing is proposed during an attempt, so attempts become rarer
    /// and rarer.
    pub(super) fn may_transfer_leadership(&self, now: Micros) -> bool {
        self.next_transfer_at < now
    }

    /// Notes that it tries to transfer leadership.
    pub(super) fn note_leader_transfer(&mut self, now: Micros) {
        self.leader_transfers += 1;
        self.last_transfer_at = now;
        self.next_transfer_at = now.plus(self.transfer_pause());
    }

    /// Where the group's leader is, if that has changed since the last call.
    pub(super) fn take_leader_change(&mut self) -> Option<StoreLocation> {
        let leader = self.group.leader();
        if leader == self.reported_leader {
            return None;
        }
        self.reported_leader = leader;
        leader.and_then(|leader| self.locate(leader))
    }

    /// Notes where another replica of the group has sent a message from.
    pub(super) fn note_location(&mut self, replica: ReplicaId, location: StoreLocation) {
        if self.known_senders.first() == Some(&(replica, location)) {
            return;
        }
        self.known_senders.retain(|(known, _)| *known != replica);
        self.known_senders.truncate(GROUP_MEMBERS_MAX - 1);
        self.known_senders.insert(0, (replica, location));
    }

    /// Where another replica of the group is, as far as this replica knows: where it last sent a message from, if it
    /// has. The configuration is less reliable, because it may never be committed, and the same id may then belong to a
    /// replica elsewhere.
    pub(super) fn locate(&self, replica: ReplicaId) -> Option<StoreLocation> {
        let written = self.known_senders.iter().find(|(known, _)| *known == replica).map(|(_, location)| *location);
        written.or_else(|| self.group.current_configuration().member(replica).map(|member| member.location))
    }

    /// The location of the group's leader, if it is known.
    pub(super) fn leader_location(&self) -> Option<StoreLocation> {
        self.locate(self.group.leader()?)
    }

    /// Where other replicas have sent messages from.
    pub(super) fn known_senders(&self) -> impl Iterator<Item = (ReplicaId, StoreLocation)> {
        self.known_senders.iter().copied()
    }

    /// Where the group's replicas are, as far as this replica knows.
    pub(super) fn members(&self) -> Vec<StoreLocation> {
        let members = self.group.current_configuration().members().iter().map(|member| member.location);
        if members.len() > 0 {
            members.collect()
        } else {
            self.known_senders.iter().map(|(_, location)| *location).collect()
        }
    }

    /// Whether the group has other members, or may have.
    pub(super) fn has_peers(&self) -> bool {
        self.group.current_configuration().members().len() != 1
    }

    /// Whether it needs periodic maintenance. The meta shard always does, because its leader tells other nodes which
    /// sessions have expired.
    pub(super) fn needs_maintenance(&self) -> bool {
        self.machine.counting().is_none_or(|shard| self.has_peers() || shard.tables.needs_maintenance())
    }

    /// The redirect for a part that another replica has to answer. It returns the part itself.
    pub(super) fn redirect(&self, body: PartBody) -> PartResult {
        let leader = self.group.leader().filter(|leader| *leader != self.group.replica());
        let leader = leader.and_then(|leader| self.locate(leader));
        let mut members = self.members();
        // Otherwise the gateways of this node would send each read here first.
        if self.checks.is_out_of_service()
            && let Some(own) = self.locate(self.group.replica())
        {
            members.retain(|member| *member != own);
        }
        PartResult::Redirect { leader, members, body: Box::new(body) }
    }

    /// The redirect for a part that cannot be answered yet. It names the leader even if that is this replica, so the
    /// gateway asks there again after a pause.
    pub(super) fn postpone(&self, body: PartBody) -> PartResult {
        PartResult::Redirect { leader: self.leader_location(), members: self.members(), body: Box::new(body) }
    }

    /// When the next slice of a sweep is due, unless it is queued already.
    pub(super) fn sweep_at(&self) -> Option<Micros> {
        if self.is_sweep_queued {
            return None;
        }
        self.sweeper.run_at.into_iter().chain(self.id_sweeper.run_at).chain(self.hold_sweeper.run_at).min()
    }

    /// The hashes that the shard owns.
    pub(super) fn range(&self) -> HashRange {
        self.range
    }

    /// Memory that it uses at present.
    pub(super) fn memory(&self) -> ReplicaMemory {
        let session_bytes = self.machine.counting().map_or(0, |shard| shard.windows.memory_bytes());
        let bytes = self.machine.memory_bytes();
        ReplicaMemory { bytes, session_bytes, saved_bytes: self.machine.saved_bytes() }
    }

    /// Whether no accepted part waits for its answer.
    pub(super) fn is_quiet(&self) -> bool {
        self.waiting.is_empty() && self.proposed.is_empty() && !self.sweeper.has_reads()
    }

    /// The size of the parts that it has accepted, and not applied yet.
    pub(super) fn accepted_bytes(&self) -> AcceptedBytes {
        self.accepted
    }

    /// Whether a part of this size may wait as well.
    pub(super) fn has_room_to_wait(&self, bytes: usize) -> bool {
        self.accepted.all + bytes <= SHARD_UNCOMMITTED_BYTES_MAX
    }

    /// Queues a part.
    pub(super) fn queue(&mut self, part: WaitingPart) {
        self.accepted.add(&part);
        self.waiting.push_back(part);
    }

    /// Whether parts wait to be proposed.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The parts that wait to be proposed.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &WaitingPart> {
        self.waiting.iter()
    }

    /// The part that has waited longest.
    pub(super) fn next_waiting(&self) -> Option<&WaitingPart> {
        self.waiting.front()
    }

    /// Takes out the part that has waited longest, and refuses it.
    pub(super) fn refuse_waiting(&mut self, code: ErrorCode) -> Option<PartReply> {
        let part = self.waiting.pop_front()?;
        self.accepted.remove(&part);
        Some(PartReply { ticket: part.ticket, shard: self.shard, body: PartResult::Refused { code } })
    }

    /// Redirects the part that has waited longest.
    pub(super) fn redirect_waiting(&mut self) -> Option<PartReply> {
        let part = self.waiting.pop_front()?;
        self.accepted.remove(&part);
        Some(PartReply { ticket: part.ticket, shard: self.shard, body: self.redirect(part.into_body()) })
    }

    /// Sends the waiting parts that are chosen back to their gateways, which try again after a pause.
    pub(super) fn postpone_waiting(
        &mut self,
        is_chosen: impl Fn(&Replica, &WaitingPart) -> bool,
        replies: &mut Vec<PartReply>,
    ) {
        for part in std::mem::take(&mut self.waiting) {
            if is_chosen(self, &part) {
                self.accepted.remove(&part);
                replies.push(PartReply {
                    ticket: part.ticket,
                    shard: self.shard,
                    body: self.postpone(part.into_body()),
                });
            } else {
                self.waiting.push_back(part);
            }
        }
    }

    /// As a leader: tells the shard the namespaces that this store knows. Returns whether its log has them now.
    pub(super) fn propose_namespaces(&mut self, time: ClusterTime<'_>, effects: &mut Effects) -> bool {
        let Some(shard) = self.machine.counting() else { return false };
        self.namespace_proposals.propose_list(time, &mut self.group, shard, &self.waiting, effects)
    }

    /// Proposes one entry of the parts that have waited longest: as many as fit in `bytes_target`, but at least one.
    pub(super) fn propose_waiting(
        &mut self,
        now: Micros,
        time: EntryTime,
        bytes_target: usize,
        effects: &mut Effects,
        replies: &mut Vec<PartReply>,
    ) {
        // The leader writes the time into the header, so that no replica needs its own clock to apply the entry.
        let (count, bytes) = self.next_entry_size(bytes_target.saturating_sub(ENTRY_OVERHEAD_BYTES));
        let mut payload = Vec::with_capacity(ENTRY_OVERHEAD_BYTES + bytes);
        match (&self.machine, time.millis) {
            (StateMachine::Counters(shard), Some(millis)) => {
                command::begin_batch_at(
                    &mut payload,
                    shard.epoch,
                    self.sweeper.stamp(self.group.last().next(), millis),
                );
            }
            (StateMachine::Counters(shard), None)
                if self.waiting().any(|part| command::has_operations(&part.encoded)) =>
            {
                command::begin_untimed_batch(&mut payload, shard.epoch);
            }
            _ => self.begin_entry(&mut payload, now, time.seconds),
        }

        // The parts have the log's encoding already.
        let parts: Vec<WaitingPart> = self.waiting.drain(..count).collect();
        parts.iter().for_each(|part| payload.extend_from_slice(&part.encoded));

        // The parts are kept until the entry is applied. Then they get their answers.
        match self.propose_entry(now, payload, effects) {
            Ok(index) => {
                let entry = EntryId { index, term: self.group.term() };
                self.proposed.push_back(Proposal { entry, parts, give_up_at: None });
            }
            // The entry is in no log, and never will be.
            Err(refusal) => {
                parts.iter().for_each(|part| self.accepted.remove(part));
                match refusal {
                    Refusal::Overloaded => self.refuse(parts, ErrorCode::Overloaded, replies),
                    _ => self.redirect_parts(parts, replies),
                }
            }
        }
    }

    /// How many waiting parts the next entry takes, and their bytes. Applying the entry must be a short step.
    fn next_entry_size(&self, bytes_target: usize) -> (usize, usize) {
        if self.waiting.len() == 1 {
            return (1, self.waiting[0].encoded.len());
        }

        let has_holds = self.machine.counting().is_some_and(|shard| shard.tables.has_holds());
        let mut tables = Vec::new();
        let mut keys = 0;
        let mut bytes = 0;
        for (count, part) in self.waiting.iter().enumerate() {
            if let Some((scope, _)) = command::scope_of_part(&part.encoded)
                && part.keys() > 0
                && !tables.contains(&key_of(scope))
            {
                tables.push(key_of(scope));
            }

            keys += part.keys();

            // The first part is taken whatever its size. Otherwise a large part would wait for ever.
            let is_too_large = bytes + part.encoded.len() > bytes_target
                || keys > ENTRY_KEYS_TARGET
                || tables.len() > ENTRY_TABLES_MAX;
            // Only the first part can end holds in steps (`counting/erasure.rs`).
            if count > 0 && (is_too_large || (has_holds && command::is_erasure(&part.encoded))) {
                return (count, bytes);
            }
            bytes += part.encoded.len();
        }
        (self.waiting.len(), bytes)
    }

    /// Redirects parts that were not applied, and never will be.
    fn redirect_parts(&self, parts: impl IntoIterator<Item = WaitingPart>, replies: &mut Vec<PartReply>) {
        let back = |part: WaitingPart| PartReply {
            ticket: part.ticket,
            shard: self.shard,
            body: self.redirect(part.into_body()),
        };
        replies.extend(parts.into_iter().map(back));
    }

    fn refuse(&self, parts: impl IntoIterator<Item = WaitingPart>, code: ErrorCode, replies: &mut Vec<PartReply>) {
        let refused = |part: WaitingPart| PartReply {
            ticket: part.ticket,
            shard: self.shard,
            body: PartResult::Refused { code },
        };
        replies.extend(parts.into_iter().map(refused));
    }

    /// Begins an entry. `time` is that of the cluster, if entries have a time already.
    fn begin_entry(&self, payload: &mut Vec<u8>, now: Micros, time: Option<UnixSeconds>) {
        match &self.machine {
            StateMachine::Counters(shard) => command::begin_batch(payload, shard.epoch, time),
            StateMachine::Meta(_) => command::begin_meta(payload, self.elapsed(now)),
        }
    }

    /// Proposes an entry that was begun at this time. If it is refused, the time since the last entry goes into the
    /// next one. Otherwise sessions would live longer.
    fn propose_entry(&mut self, now: Micros, payload: Vec<u8>, effects: &mut Effects) -> Result<Index, Refusal> {
        let index = self.group.propose(payload, effects)?;
        self.session_proposals.measured = InTerm::new(self.group.term(), now);
        Ok(index)
    }

    /// As the leader of the meta shard: proposes changes of the cluster state. Returns the index of their entry.
    pub(super) fn propose_cluster(
        &mut self,
        now: Micros,
        commands: &[ClusterCommand],
        effects: &mut Effects,
    ) -> Option<Index> {
        let mut payload = Vec::new();
        self.begin_entry(&mut payload, now, None);
        payload.extend(commands.iter().flat_map(|command| command::cluster_part(&command.encode())));
        self.propose_entry(now, payload, effects).ok()
    }

    /// Whether an operator's change of the cluster waits, or is in the log and not applied yet.
    pub(super) fn has_cluster_change_under_way(&self) -> bool {
        let proposed = self.proposed.iter().flat_map(|proposal| &proposal.parts);
        self.waiting.iter().chain(proposed).any(|part| matches!(part.body, PartBody::ChangeCluster(_)))
    }

    /// Applies committed entries in up to `steps_max` steps while the budget allows, and answers the parts in them.
    /// `watch` is called with each entry. The meta shard never pauses: the cluster state must not wait behind counting.
    pub(super) fn apply_committed(
        &mut self,
        routing_seed: u64,
        steps_max: usize,
        budget: &mut WorkBudget,
        results: &mut EntryResults,
        replies: &mut Vec<PartReply>,
        watch: &mut dyn FnMut(ShardId, &Entry),
    ) -> Result<(), ApplyError> {
        let mut steps = 0;
        while self.shard == ShardId::META || (steps < steps_max && budget.allows(Job::Applying)) {
            steps += 1;

            // The tables first split the pages that the last entry has nearly filled.
            if self.group.unapplied_bytes() > 0
                && let Some(shard) = self.machine.counting_mut().filter(|shard| shard.tables.needs_upkeep())
            {
                if shard.tables.has_large_step() && !budget.allows_large_step() {
                    break;
                }
                shard.tables.run_upkeep_step();
                budget.charge(Job::Applying, shard.take_work());
                continue;
            }

            if let Some(shard) = self.machine.counting_mut().filter(|shard| shard.may_prepare())
                && self.group.peek_committed().is_some_and(|entry| shard.prepare(routing_seed, entry))
            {
                budget.charge(Job::Applying, shard.take_work());
                continue;
            }

            let Some(entry) = self.group.next_committed() else { break };
            self.machine.apply(routing_seed, &entry, results)?;
            watch(self.shard, &entry);
            if let Some(shard) = self.machine.counting_mut() {
                budget.charge(Job::Applying, shard.take_work() + work_of_bytes(entry.payload.len()));
            }

            // The split entry is the last one of the shard. A replica check sums the state right after its entry.
            if entry.is_split() {
                self.split.get_or_insert(PendingSplit::new(entry.id()));
                if !mutant!("entries-follow-the-split") {
                    break;
                }
            }
            if let Some(check) = results.check.take() {
                self.note_check(&entry, check, replies);
            }

            // Only the replica that has proposed the entry has parts to answer.
            let Some(proposal) = self.take_proposal(entry.id(), replies) else { continue };
            debug_assert_eq!(
                proposal.parts.len(),
                results.part_outcomes.len(),
                "every part of an entry has an outcome"
            );
            replies.reserve(proposal.parts.len());
            for (part, part_outcome) in proposal.parts.into_iter().zip(results.part_outcomes.drain(..)) {
                let mut body = answer(entry.index, part.wants_values(), part_outcome, &results.outcomes);
                if let (PartResult::ClusterChanged { state, .. }, Some(cluster)) = (&mut body, self.machine.cluster())
                    && let PartBody::ChangeCluster(change) = &part.body
                {
                    *state = match change {
                        ClusterChange::Join { .. } => cluster.without_placements().encode(),
                        change if change.namespaces_level().is_some() => cluster.namespaces().encode(),
                        _ => Vec::new(),
                    };
                }
                replies.push(PartReply { ticket: part.ticket, shard: self.shard, body });
            }
        }
        Ok(())
    }

    /// All sessions up to this id have expired, as far as this shard knows.
    pub(super) fn expired_up_to(&self) -> SessionId {
        match &self.machine {
            StateMachine::Counters(shard) => shard.windows.expired_up_to(),
            StateMachine::Meta(meta) => meta.registry.expired_up_to(),
        }
    }

    /// What operators see of this replica. The store adds the figures of its checkpoint.
    pub(super) fn status(&self, now: Micros) -> ShardStatus {
        let (keys, sessions, sessions_max) = match &self.machine {
            StateMachine::Counters(shard) => {
                (shard.tables.key_count(), shard.windows.len(), self.session_limits.shard_max)
            }
            StateMachine::Meta(meta) => (0, meta.registry.len(), self.session_limits.open_max),
        };
        let configuration = self.group.current_configuration();

        let peer = |peer: PeerView| PeerStatus {
            replica: peer.replica,
            place: self.locate(peer.replica).unwrap_or_default(),
            is_voter: configuration.member(peer.replica).is_some_and(|member| member.incoming),
            matched_index: peer.matched,
            silent_micros: now.0.saturating_sub(peer.last_contact.0),
            is_lost: peer.is_lost,
        };

        ShardStatus {
            shard: self.shard,
            role: self.group.role_name().to_string(),
            leader: self.group.leader().and_then(|leader| self.locate(leader)),
            word_micros: now.0.saturating_sub(self.group.last_contact(now).0),
            peers: self.group.peers().map(peer).collect(),
            term: self.group.term(),
            last_index: self.group.last(),
            commit_index: self.group.commit(),
            in_step: self.group.caught_up_at(now).is_some_and(|at| now <= at.plus(CAUGHT_UP_MICROS_MAX)),
            applied_index: self.group.applied(),
            range_start: self.range.first,
            range_end: self.range.last,
            keys,
            memory_bytes: self.machine.memory_bytes(),
            sessions: sessions as u64,
            sessions_max: sessions_max as u64,
            level: self.machine.level(),
            session_mark: self.expired_up_to(),
            checkpoint_index: Index(0),
            checkpoint_bytes: 0,
        }
    }
}

/// The answer to a part of the entry at `index`. `all` has the outcomes of all increments of that entry.
fn answer(
    index: Index,
    want_values: bool,
    part_outcome: PartOutcome,
    all: &[dkc_counters::IncrementOutcome],
) -> PartResult {
    match part_outcome {
        PartOutcome::Applied { outcomes, first_position, limit, has_no_refusals } => {
            let outcomes = &all[outcomes];
            let refused = if has_no_refusals { Vec::new() } else { refused_positions(outcomes) };
            let limit = if refused.is_empty() { None } else { limit };
            let values = if want_values { values(outcomes, limit).collect() } else { Vec::new() };
            PartResult::Incremented { index, first_position, refused, values, limit }
        }
        PartOutcome::Repeated { index, first_position, refused, values, limit } => {
            PartResult::Incremented { index, first_position, refused, values, limit }
        }
        PartOutcome::Operated { first_position, refused, values, limit } => {
            let values = if want_values { values } else { Vec::new() };
            PartResult::Incremented { index, first_position, refused, values, limit }
        }

        PartOutcome::Refused(code) => PartResult::Refused { code },
        PartOutcome::Attached(attachment) => PartResult::Attached { index, attachment },
        PartOutcome::Resolved(fate) => PartResult::Resolved(fate),
        PartOutcome::Registered(registered) => PartResult::Registered(registered),
        PartOutcome::Level(level) => PartResult::Level(level),
        PartOutcome::NamespacesLearned => PartResult::NamespacesLearned,
        PartOutcome::Called(result) => calls::answer(result),
        PartOutcome::Cluster(Ok(node)) => PartResult::ClusterChanged { node, state: Vec::new() },
        PartOutcome::Cluster(Err(why)) => PartResult::ChangeRefused(why.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use crate::store::replica::*;
    use dkc_raft::{GroupSetup, RecoveredReplica, Timing};
    use dkc_types::ids::{HashRange, OpeningId};

    #[test]
    fn log_time_goes_on_when_an_entry_is_refused() {
        let shard = ShardId::META;
        let replica = ReplicaId(1);
        let setup = GroupSetup { shard, replica, timing: Timing::default(), batch_entries_max: 1, seed: 0 };
        let group = Group::new(&setup, RecoveredReplica::default(), Micros(0));
        let range = HashRange::ALL;
        let mut replica = Replica::new(shard, group, StateMachine::new(shard, None), range, SessionLimits::default());
        let body = PartBody::OpenSession { name: Vec::new(), opening: OpeningId(0), tracks_input: false };
        let ticket = Ticket { origin: StoreLocation::default(), slot: 0, generation: 0, part: 0 };
        replica.queue(WaitingPart::new(ticket, body).expect("it changes something"));
        let mut replies = Vec::new();
        let time = EntryTime { seconds: None, millis: None };
        replica.propose_waiting(Micros(700), time, 0, &mut Effects::default(), &mut replies);
        assert!(matches!(replies[..], [PartReply { body: PartResult::Redirect { .. }, .. }]), "it does not lead");
        assert_eq!(replica.elapsed(Micros(1_000)), 1_000);
    }
}
