//! A replica and sessions: how many there is room for, and what leaders write into their logs on their own.
//!
//! The leader of the meta shard expires sessions by age, evicts some when there is no room, and tells all nodes which
//! have ended. The leader of a counting shard writes what it is told into its own log, because applying an entry may
//! depend on nothing else.

use std::collections::BTreeSet;

use super::Replica;
use crate::sessions::ended::SessionRange;
use crate::sessions::registry::SessionRegistry;
use crate::store::command;
use crate::store::counting::idle_sessions::{SessionBudget, ShardWindows};
use crate::store::meta::sessions::reachable_from;
use dkc_mutant::mutant;
use dkc_raft::Effects;
use dkc_types::ids::{FormatLevel, Index, Micros, SessionId, Term};
use dkc_types::limits::{
    CAUGHT_UP_MICROS_MAX, LOG_TIME_STEP_MICROS_MAX, MAINTENANCE_MICROS, SESSION_EVICTABLE_MICROS,
    SESSION_EXPIRY_MICROS, SESSION_NAMES_MAX, SESSION_RANGES_MAX, SESSION_RESERVE_BYTES_MIN, SESSION_RESERVE_DIVISOR,
    SESSION_SLACK_DIVISOR, SESSIONS_MAX, SHARD_SESSIONS_MAX,
};
use dkc_types::session::{NamedSession, RequestSeq};
use dkc_wire::client::SessionList;

/// From format level 1 on, this many slots are kept free for new sessions: the oldest sessions without a name are ended
/// for that.
const SESSION_SLOTS_FREE: usize = 4_096;

/// Sessions that one entry evicts, at most.
const EVICTED_AT_ONCE: usize = 1_024;
/// Idle sessions that wait for their eviction, at most. Stores report the others again.
const IDLE_WAITING_MAX: usize = 64 * EVICTED_AT_ONCE;
/// A smaller session may belong to a Redis client that is only quiet. It stays unless counts need its memory.
const SMALL_SESSION_BYTES: u64 = 32 << 10;
/// One entry expires or ends this fraction of the sessions that a shard may have, at most. Clients wait while it is
/// applied.
const DROPPED_AT_ONCE_DIVISOR: usize = 512;

/// How many sessions there is room for, and which the meta shard may evict when there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// Open sessions, at most.
    pub open_max: usize,
    /// Slots that are kept free by evicting the oldest sessions without a name.
    pub spare: usize,
    /// Age from which they may be evicted.
    pub evictable_micros: u64,
    /// Sessions that a counting shard remembers, at most.
    pub shard_max: usize,
    /// While the store must not grow, its shards accept new sessions until all that they remember of sessions takes so
    /// many bytes.
    pub reserve_bytes: u64,
    /// If the sessions of a store use more bytes, the largest idle sessions are evicted. It is half of the reserve, so
    /// that new sessions find room.
    pub idle_bytes_max: u64,
}

impl SessionLimits {
    /// The limits of a store that may use this much memory.
    #[must_use]
    pub fn of_store(memory_bytes_max: u64) -> SessionLimits {
        let reserve_bytes = (memory_bytes_max / SESSION_RESERVE_DIVISOR).max(SESSION_RESERVE_BYTES_MIN);
        SessionLimits { reserve_bytes, idle_bytes_max: reserve_bytes / 2, ..SessionLimits::default() }
    }

    /// The budget of sessions, if counters leave `room_bytes` of a store's memory. Half of the room stays free for new
    /// keys. Below the minimum, evictions would free too little to help.
    pub(crate) fn budget(&self, session_bytes: u64, room_bytes: u64) -> SessionBudget {
        let is_memory_short = session_bytes > room_bytes / 2;
        SessionBudget {
            total_bytes: (room_bytes / 2).clamp(self.idle_bytes_max / 8, self.idle_bytes_max),
            spared_bytes: if is_memory_short { 0 } else { SMALL_SESSION_BYTES.min(self.idle_bytes_max) },
        }
    }
}

impl Default for SessionLimits {
    fn default() -> SessionLimits {
        SessionLimits {
            open_max: SESSIONS_MAX,
            spare: SESSION_SLOTS_FREE,
            evictable_micros: SESSION_EVICTABLE_MICROS,
            shard_max: SHARD_SESSIONS_MAX,
            reserve_bytes: SESSION_RESERVE_BYTES_MIN,
            idle_bytes_max: SESSION_RESERVE_BYTES_MIN / 2,
        }
    }
}

/// Something that a leader has noted in one term. It does not count in a later term.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct InTerm<T> {
    term: Term,
    value: T,
}

impl<T> InTerm<T> {
    pub(super) fn new(term: Term, value: T) -> InTerm<T> {
        InTerm { term, value }
    }
}

/// What a leader has proposed and announced about sessions, so that it does not repeat itself before that is applied.
#[derive(Debug, Default)]
pub(super) struct SessionProposals {
    /// The last session up to which it has proposed to expire all, and the term in which it did.
    expired_up_to: InTerm<SessionId>,
    /// When it last proposed that.
    expiry_proposed_at: Micros,
    /// Up to when, and in which term, this leader of the meta shard has measured log time.
    pub(super) measured: InTerm<Micros>,
    /// The last session that it has considered for eviction.
    considered: InTerm<SessionId>,
    /// The last entry that evicts sessions.
    evicted: InTerm<Index>,
    /// When it looks for sessions to evict again, after it has found none.
    evicts_at: Micros,
    /// Sessions that stores have reported as idle, until their eviction is proposed.
    idle: BTreeSet<SessionId>,
    /// The last entry that it has proposed to refuse ended sessions.
    ended: InTerm<Index>,
    /// Ended sessions that it has been told of, and has yet to propose.
    ended_waiting: Vec<SessionRange>,
    /// Where the next announcement of ended sessions continues.
    next_ended: SessionId,
}

impl SessionProposals {
    fn may_propose(&self, term: Term, expired_up_to: SessionId) -> bool {
        self.expired_up_to.term != term || self.expired_up_to.value < expired_up_to
    }
}

impl Replica {
    fn registry(&self) -> Option<&SessionRegistry> {
        self.machine.meta().map(|meta| &meta.registry)
    }

    /// Whether the shard has room to remember a request's outcome.
    pub(crate) fn has_room_for(&self, stamp: &RequestSeq) -> bool {
        let Some(shard) = self.machine.counting() else { return false };
        shard.windows.has_room(stamp) && self.has_room_for_session(stamp.session)
    }

    /// Whether the shard remembers a session already, or has room for one more.
    pub(crate) fn has_room_for_session(&self, session: SessionId) -> bool {
        let Some(shard) = self.machine.counting() else { return false };
        shard.windows.len() < self.session_limits.shard_max || shard.windows.knows(session)
    }

    /// Whether the meta shard has room for one more session, with this name if it is not empty. Sessions with a name
    /// are never evicted for others, so they may take half of the slots at most.
    pub(crate) fn has_room_to_open(&self, name: &[u8]) -> bool {
        let Some(registry) = self.registry() else { return false };
        let under_way = self.waiting.len() + self.proposed.iter().map(|proposal| proposal.parts.len()).sum::<usize>();
        let open_max = self.session_limits.open_max;
        let named_max = open_max / 2;
        let has_name_left = registry.knows(name) || registry.names() + under_way < SESSION_NAMES_MAX;
        let is_admitted = name.is_empty() || (has_name_left && registry.named_open() + under_way < named_max);
        is_admitted && registry.len() + under_way < open_max
    }

    /// As the leader of the meta shard: the oldest sessions without a name, if there is hardly any room left. One entry
    /// that evicts some is under way at a time, because the registry counts them until it is applied.
    fn evictable(&mut self, now: Micros) -> Vec<SessionId> {
        let SessionLimits { open_max, spare, evictable_micros, .. } = self.session_limits;
        let Some(registry) = self.registry().filter(|registry| registry.level() > FormatLevel::FIRST) else {
            return Vec::new();
        };
        let wanted = (registry.len() + spare).saturating_sub(open_max).min(EVICTED_AT_ONCE);
        if wanted == 0 || now < self.session_proposals.evicts_at || self.is_under_way(self.session_proposals.evicted) {
            return Vec::new();
        }

        let term = self.group.term();
        let considered = self.session_proposals.considered;
        let after = if considered.term == term { considered.value } else { SessionId::NONE };
        let (evicted, last) = registry.evictable(after, self.elapsed(now), evictable_micros, wanted);
        if last == after {
            self.session_proposals.evicts_at = now.plus(MAINTENANCE_MICROS);
        } else if evicted.is_empty() {
            // All of these have names.
            self.session_proposals.considered = InTerm::new(term, last);
        }
        evicted
    }

    /// The windows of a counting shard, and which of them are idle. Has to be called every few seconds.
    pub(crate) fn sample_windows(&mut self, now: Micros) -> Option<ShardWindows<'_>> {
        let idle_micros = self.session_limits.evictable_micros;
        let idle_up_to = self.applied_history.advance(now, self.group.applied(), idle_micros);
        // To a replica that gets no entries, all sessions seem idle.
        let is_current = self.group.caught_up_at(now).is_some_and(|at| now <= at.plus(CAUGHT_UP_MICROS_MAX));
        let idle_up_to = if is_current { idle_up_to } else { None };
        Some(ShardWindows { windows: &self.machine.counting()?.windows, idle_up_to })
    }

    /// As the leader of the meta shard: notes idle sessions for eviction, unless they are young or have a name.
    pub(crate) fn note_idle_sessions(&mut self, now: Micros, mut sessions: Vec<SessionId>) {
        let Some(registry) = self.registry() else { return };
        let age_micros = self.session_limits.evictable_micros;
        sessions.retain(|session| registry.is_evictable(*session, self.elapsed(now), age_micros));
        sessions.truncate(IDLE_WAITING_MAX - self.session_proposals.idle.len());
        self.session_proposals.idle.extend(sessions);
    }

    /// As the leader of the meta shard: proposes to evict the next idle sessions. One eviction is under way at a time.
    fn evict_idle_sessions(&mut self, now: Micros, effects: &mut Effects) {
        if self.is_under_way(self.session_proposals.evicted) {
            return;
        }
        let mut payload = Vec::new();
        self.begin_entry(&mut payload, now, None);
        let sessions = std::iter::from_fn(|| self.session_proposals.idle.pop_first()).take(EVICTED_AT_ONCE);
        payload.extend(sessions.flat_map(command::evict_part));
        match self.propose_entry(now, payload, effects) {
            Ok(index) => self.session_proposals.evicted = InTerm::new(self.group.term(), index),
            Err(_) => self.session_proposals.idle.clear(),
        }
    }

    /// Whether an entry that this leader has proposed is not applied yet.
    fn is_under_way(&self, entry: InTerm<Index>) -> bool {
        entry.term == self.group.term() && self.group.applied() < entry.value
    }

    /// Time since this leader's last entry; 0 before its first.
    pub(super) fn elapsed(&self, now: Micros) -> u64 {
        let InTerm { term, value: at } = self.session_proposals.measured;
        if term == self.group.term() { now.0.saturating_sub(at.0) } else { 0 }
    }

    /// As the leader of the meta shard: proposes to expire sessions that are old enough, to evict some if there is no
    /// room, or to advance log time when that is due. Returns when to check again.
    ///
    /// Sessions age in *log time*: each entry says how much time its leader has measured since the entry before it.
    pub(crate) fn maintain_sessions(&mut self, now: Micros, age_micros: u64, effects: &mut Effects) -> Option<Micros> {
        // Until a leader has applied an entry of its own term, it may not have applied everything that it inherited.
        if !self.group.has_applied_own_term() {
            // By its next term, the reported sessions may be active again.
            self.session_proposals.idle.clear();
            return None;
        }

        if !self.session_proposals.idle.is_empty() {
            self.evict_idle_sessions(now, effects);
        }
        let evicted = self.evictable(now);
        let registry = self.registry()?;

        // Sessions that are due soon after the oldest expire together with it, because each expiry is an entry in the
        // log of every shard.
        let slack = (age_micros / SESSION_SLACK_DIVISOR).min(SESSION_EXPIRY_MICROS);
        let by_age = registry.micros_until_due(age_micros.saturating_add(slack));
        let by_end =
            registry.can_expire_ended().then(|| self.session_proposals.expiry_proposed_at.plus(SESSION_EXPIRY_MICROS));
        if by_age.is_none() && by_end.is_none() {
            return None;
        }

        // A new leader begins to measure log time now. The age that is left counts from the last measurement.
        let term = self.group.term();
        if self.session_proposals.measured.term != term {
            self.session_proposals.measured = InTerm::new(term, now);
        }
        let by_age = by_age.map(|next| self.session_proposals.measured.value.plus(next));
        let at = by_age.into_iter().chain(by_end).min()?;
        if now < at && evicted.is_empty() {
            return Some(at);
        }

        // One entry has the expiry and the evictions. Without either, it only advances log time.
        let elapsed = self.elapsed(now);
        let due = self.registry()?.due(elapsed, age_micros);
        let due = due.filter(|&expired_up_to| at <= now && self.session_proposals.may_propose(term, expired_up_to));
        if due.is_some() || !evicted.is_empty() || elapsed >= LOG_TIME_STEP_MICROS_MAX {
            let mut payload = Vec::new();
            self.begin_entry(&mut payload, now, None);
            payload.extend(due.into_iter().flat_map(command::expire_part));
            payload.extend(evicted.iter().flat_map(|session| command::evict_part(*session)));
            let Ok(index) = self.propose_entry(now, payload, effects) else {
                // It may be in a leadership transfer that fails, and then goes on.
                return Some(now.plus(MAINTENANCE_MICROS));
            };

            if let Some(expired_up_to) = due {
                self.session_proposals.expired_up_to = InTerm::new(term, expired_up_to);
                self.session_proposals.expiry_proposed_at = now;
            }
            if let Some(last) = evicted.last() {
                self.session_proposals.considered = InTerm::new(term, *last);
                self.session_proposals.evicted = InTerm::new(term, index);
            }
        }

        // The proposal changes the registry when it is applied, and then this is called again.
        None
    }

    /// Up to which session one entry may drop these sessions, which are in ascending order. At most up to `last`.
    fn end_of_step(&self, mut sessions: impl Iterator<Item = SessionId>, last: SessionId) -> SessionId {
        let step = self.session_limits.shard_max / DROPPED_AT_ONCE_DIVISOR;
        sessions.nth(step + 1).map_or(last, |next| last.min(SessionId(next.0 - 1)))
    }

    /// As a leader: writes the next step of the expiry of sessions into this shard's log, unless it is there already.
    /// Also goes on with sessions that have ended.
    pub(crate) fn propose_expiry(&mut self, expired_up_to: SessionId, effects: &mut Effects) {
        self.propose_ended_waiting(effects);
        if mutant!("mark-not-logged")
            && let Some(shard) = self.machine.counting_mut()
        {
            return shard.windows.expire(expired_up_to);
        }
        let Some(shard) = self.machine.counting() else { return };
        if !self.group.is_leader() || shard.windows.expired_up_to() >= expired_up_to {
            return;
        }

        let up_to = self.end_of_step(shard.windows.sessions_in(&[(SessionId::NONE, expired_up_to)]), expired_up_to);
        let term = self.group.term();
        if self.session_proposals.may_propose(term, up_to)
            && self.group.propose(command::expire(up_to), effects).is_ok()
        {
            self.session_proposals.expired_up_to = InTerm::new(term, up_to);
        }
    }

    /// As a leader: refuses ended sessions from now on, if the shard remembers any of them. What it leaves out is
    /// announced again.
    pub(crate) fn propose_ended(&mut self, ranges: &[SessionRange], effects: &mut Effects) {
        let Some(shard) = self.machine.counting() else { return };
        if self.group.is_leader() {
            self.session_proposals.ended_waiting = cut_after(ranges, reachable_from(shard.windows.newest()));
            self.propose_ended_waiting(effects);
        }
    }

    /// Proposes the next step of the ended sessions. One such entry is under way at a time.
    fn propose_ended_waiting(&mut self, effects: &mut Effects) {
        if self.session_proposals.ended_waiting.is_empty() || self.is_under_way(self.session_proposals.ended) {
            return;
        }
        let waiting = std::mem::take(&mut self.session_proposals.ended_waiting);
        let Some(shard) = self.machine.counting() else { return };
        if !shard.windows.keeps_any(&waiting) {
            return;
        }

        let end = self.end_of_step(shard.windows.sessions_in(&waiting), SessionId(u64::MAX));
        if let Ok(index) = self.group.propose(command::ended(&cut_after(&waiting, end)), effects) {
            let rest = waiting.into_iter().filter(|(_, last)| *last > end);
            let rest = rest.map(|(first, last)| (first.max(SessionId(end.0 + 1)), last));
            self.session_proposals.ended = InTerm::new(self.group.term(), index);
            self.session_proposals.ended_waiting = rest.collect();
        }
    }

    /// As the leader of the meta shard: the next ended sessions to announce. After the last ones it starts over,
    /// because a shard may have a new leader since they were announced.
    pub(crate) fn next_ended(&mut self) -> Vec<SessionRange> {
        let after = self.session_proposals.next_ended;
        let Some(registry) = self.registry().filter(|registry| registry.level() > FormatLevel::FIRST) else {
            return Vec::new();
        };
        let (ranges, next) = registry.ended_after(after, SESSION_RANGES_MAX);
        self.session_proposals.next_ended = next.unwrap_or_default();
        ranges
    }

    /// Names of sessions after this name. `None` if this is no replica of the meta shard.
    pub(crate) fn sessions(&self, after: &[u8], limit: u32) -> Option<SessionList> {
        let registry = self.registry()?;
        let (names, last): (Vec<NamedSession>, bool) = registry.names_after(after, limit as usize);
        Some(SessionList { names, last, open: registry.len() as u64, open_max: self.session_limits.open_max as u64 })
    }
}

/// The parts of these ranges up to a session.
fn cut_after(ranges: &[SessionRange], end: SessionId) -> Vec<SessionRange> {
    ranges.iter().filter(|(first, _)| *first <= end).map(|&(first, last)| (first, last.min(end))).collect()
}
