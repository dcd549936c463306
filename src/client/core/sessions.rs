//! The client's own sessions: when to open the next one, and which number an increment gets.
//!
//! Acknowledgements are cumulative, so servers keep the outcome of every write behind the first one without an answer.
//! If that write ends unknown, they keep them until they evict the session, and then it can no longer be resolved.
//! Three rules keep the outcomes of healthy writes from piling up behind a write that waits for a fault:
//!
//! 1. A write gives up its number when all its attempts were wholly refused. Its retry gets a new one.
//! 2. Waiting writes get their numbers in a *side session*. It holds few outcomes, and servers spare small sessions.
//! 3. A write that may have been applied must keep its number. If it holds up the *main session*, that is replaced.
//!
//! The meta shard may be lost too. So a session stays in use until its successor is open, and waiting writes use the
//! main session while they have no other.

use super::numbers::SequenceNumbers;
use super::operation::{Pending, Request, Stage};
use super::{Client, Closing, Delivery, OpId, SessionKey, SessionNumber};
use crate::pipeline::Expected;
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, Sequence};
use dkc_types::limits::{CLIENT_DIAL_MICROS_MAX, CLIENT_SESSION_WAIT_MICROS, CLIENT_SESSIONS_MAX, SESSION_SPAN_MAX};
use dkc_types::session::Credentials;

/// Timeout for opening a session. After it, another attempt begins if a session is still needed.
const OPENING_MICROS_MAX: u64 = 8 * CLIENT_DIAL_MICROS_MAX;
/// Sessions that wait to be closed, at most. If there are more, the oldest is dropped, and expires on the servers.
const SESSIONS_TO_CLOSE_MAX: usize = 64;
/// A main session that is held up is replaced once its outcomes take this much memory, by the client's estimate. That
/// is well below the size from which servers evict idle sessions.
const HELD_UP_BYTES_MAX: usize = 16 << 10;
/// After such an early replacement, only a full window causes another one within this time. Otherwise a steady trickle
/// of writes in doubt would use up the client's sessions.
const EARLY_REPLACEMENT_PAUSE_MICROS: u64 = 5_000_000;

/// Which writes a session is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Main,
    Side,
}

/// The sessions in which writes get new sequence numbers.
#[derive(Debug, Default)]
pub(super) struct CurrentSessions {
    pub(super) main: Option<SessionKey>,
    /// For writes that wait for a fault.
    pub(super) side: Option<SessionKey>,
    /// The role of the session that is being opened.
    next_role: Role,
    next_early_replacement: Micros,
}

impl CurrentSessions {
    /// Starts to use a session that was just opened. Returns the one that it replaces.
    pub(super) fn replace(&mut self, key: SessionKey) -> Option<SessionKey> {
        match self.next_role {
            Role::Main => self.main.replace(key),
            Role::Side => self.side.replace(key),
        }
    }

    fn remove(&mut self, key: SessionKey) {
        self.main.take_if(|main| *main == key);
        self.side.take_if(|side| *side == key);
    }

    fn contains(&self, key: SessionKey) -> bool {
        self.main == Some(key) || self.side == Some(key)
    }
}

/// The limits of a client's own sessions. The simulator lowers them, so that a few requests reach them.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct SessionSizes {
    /// Numbers in a window, at most.
    pub span_max: u64,
    /// Sessions at once, at most.
    pub sessions_max: usize,
}

impl Default for SessionSizes {
    fn default() -> SessionSizes {
        SessionSizes { span_max: SESSION_SPAN_MAX, sessions_max: CLIENT_SESSIONS_MAX }
    }
}

impl Client {
    /// Gives sequence numbers to the increments that wait for one, and sends them.
    pub(super) fn assign_numbers(&mut self, now: Micros) {
        self.session_wait_until = None;
        self.retire_unneeded_side_session(now);

        while let Some(&id) = self.unnumbered.front() {
            let Some(pending) = self.operations.get(&id).filter(|pending| pending.stage == Stage::Unnumbered) else {
                self.unnumbered.pop_front();
                continue;
            };

            let bytes = pending.outcome_bytes();
            let side = if pending.waits_in.is_some() { self.side_session_for(now, id, bytes) } else { None };
            let Some(key) = side.or_else(|| self.main_session_for(now, bytes)) else { return };

            // An increment gets its number only when it is first sent, so it needs a link first.
            let Some(link) = self.route(now, id) else {
                if self.step_aside(now, id) {
                    continue;
                }
                return;
            };
            self.unnumbered.pop_front();
            let number = self.sessions.get_mut(&key).map(|numbers| numbers.take_for(Some(id), bytes));
            if let Some(pending) = self.operations.get_mut(&id) {
                pending.number = number.map(|sequence| SessionNumber { key, sequence });
            }
            self.send_by(now, id, link);
        }
    }

    fn session(&self, key: Option<SessionKey>) -> Option<(SessionKey, &SequenceNumbers)> {
        Some((key?, self.sessions.get(&key?)?))
    }

    /// The main session, if it can take a write whose outcome has `bytes`. Opens its successor when that is due.
    fn main_session_for(&mut self, now: Micros, bytes: usize) -> Option<SessionKey> {
        let Some((key, numbers)) = self.session(self.current.main) else {
            self.open_session(now, Role::Main);
            return None;
        };

        // Answers make room in a full window, unless its first number is unresolved or waits for a fault.
        if !numbers.has_room(bytes) {
            if let Some(first) = numbers.first_operation().filter(|_| mutant!("full-windows-move-their-writes")) {
                self.renumber(first);
                return None;
            }
            let is_held_up = self.is_held_up(now, numbers);
            if numbers.is_stuck() || (is_held_up && mutant!("full-sessions-retired-first")) {
                self.retire(key);
                self.open_session(now, Role::Main);
            } else if is_held_up && !self.is_opening_refused() {
                self.open_session(now, Role::Main);
            }
            return None;
        }

        // The old session is used while the next one is opened.
        let is_stale = numbers.stale_at <= now;
        if numbers.rotate_at <= now {
            self.open_session(now, Role::Main);
        } else if numbers.window_bytes() > HELD_UP_BYTES_MAX && (numbers.is_stuck() || self.is_held_up(now, numbers)) {
            self.replace_main_session_early(now);
        }

        // Servers may have evicted a stale session, so increments wait a while for the next.
        if is_stale && !mutant!("stale-sessions-used") {
            self.session_wait_until = self.new_session_deadline().filter(|by| now < *by);
        }
        self.session_wait_until.is_none().then_some(key)
    }

    /// Replaces a main session that is held up, before its window is full.
    fn replace_main_session_early(&mut self, now: Micros) {
        let is_due = self.current.next_early_replacement <= now && !mutant!("held-up-sessions-filled");
        // With long timeouts, replaced sessions stay busy. Half of the limit is left for windows that are really full.
        let has_sessions_to_spare = self.sessions.len() < self.session_sizes.sessions_max.div_ceil(2);
        if !is_due || !has_sessions_to_spare || !self.may_open_extra_session(now) {
            return;
        }

        // The side session comes first, or the next waiting write would hold up the new main session too.
        if self.current.side.is_none() && self.waiting().requests > 0 {
            return self.open_session(now, Role::Side);
        }
        self.current.next_early_replacement = now.plus(EARLY_REPLACEMENT_PAUSE_MICROS);
        self.open_session(now, Role::Main);
    }

    /// The side session, if it can take this waiting write. Opens one when that is due.
    fn side_session_for(&mut self, now: Micros, id: OpId, bytes: usize) -> Option<SessionKey> {
        let pending = self.operations.get(&id).filter(|_| !mutant!("waiting-writes-share-the-session"))?;

        // Servers may have evicted a stale session, so it is used only if no other can be opened.
        let side = self.session(self.current.side).filter(|(_, numbers)| {
            numbers.has_room(bytes) && (now < numbers.stale_at || self.opening_refusal.is_some())
        });
        let key = side.map(|(key, _)| key);

        // The successor is opened ahead of time, so that no write needs the main session meanwhile. A shard that is
        // only slow is no reason for another session.
        let is_due = side.is_none_or(|(_, numbers)| numbers.rotate_at <= now || numbers.is_nearly_full());
        let has_fault = pending.has_met_fault() || self.waiting.is_lost(now, pending);
        if is_due && has_fault && self.may_open_extra_session(now) {
            self.open_session(now, Role::Side);
        }
        key
    }

    /// Whether to open a session that only saves memory on the servers. While no call succeeds there are no outcomes
    /// to keep, and the attempts would only add load to a cluster that is down.
    fn may_open_extra_session(&self, now: Micros) -> bool {
        self.opening.is_none() && !self.is_opening_refused() && self.waiting.has_recent_result(now)
    }

    /// The side session outlasts its fault until it is due, so that a fault that comes and goes needs few sessions.
    fn retire_unneeded_side_session(&mut self, now: Micros) {
        if let Some((key, numbers)) = self.session(self.current.side)
            && numbers.rotate_at <= now
            && self.waiting().requests == 0
        {
            self.retire(key);
        }
    }

    /// Whether the client has a side session. The simulator reports how often it gets that far.
    #[doc(hidden)]
    pub fn has_side_session(&self) -> bool {
        self.current.side.is_some()
    }

    /// Whether the first write of a window waits for a fault. If all writes are slow, another session would not help.
    fn is_held_up(&self, now: Micros, numbers: &SequenceNumbers) -> bool {
        let Some(first) = numbers.first_operation().and_then(|id| self.operations.get(&id)) else { return false };
        (first.has_met_fault() || (self.waiting.is_lost(now, first) && numbers.has_many_answered()))
            && !mutant!("waiting-writes-fill-the-window")
    }

    /// Frees the number of a write in back-off, if all its attempts were wholly refused. No attempt under that number
    /// was applied or will be, so the retry still counts once.
    pub(super) fn release_number(&mut self, id: OpId) {
        let Some(pending) = self.operations.get(&id) else { return };
        let is_refused = !pending.history.may_be_applied() || mutant!("writes-in-doubt-renumbered");
        if is_refused
            && pending.stage == Stage::BackOff
            && pending.delivery() == Some(Delivery::ExactlyOnce)
            && let Some(SessionNumber { key, sequence }) = pending.number
            && !(self.is_short_of_numbers(key) || mutant!("refused-writes-keep-their-numbers"))
            && let (Some(pending), Some(numbers)) = (self.operations.get_mut(&id), self.sessions.get_mut(&key))
        {
            pending.number = None;
            numbers.mark_answered(sequence);
            self.drop_unused_session(key);
        }
    }

    /// Whether a write in doubt holds up a session that cannot be replaced. New numbers for retries would then only use
    /// up the rest of the window, which healthy writes need.
    fn is_short_of_numbers(&self, key: SessionKey) -> bool {
        let Some(numbers) = self.sessions.get(&key).filter(|_| self.opening_refusal.is_some()) else { return false };
        let first = numbers.first_operation().and_then(|id| self.operations.get(&id));
        let is_in_doubt = first.is_some_and(|first| first.stage == Stage::BackOff && first.history.may_be_applied());
        (numbers.is_stuck() || is_in_doubt) && !mutant!("retries-use-up-the-last-window")
    }

    /// Whether the last attempt to open a session was refused for good.
    fn is_opening_refused(&self) -> bool {
        self.opening_refusal.as_ref().is_some_and(|(code, _)| !code.is_transient())
    }

    /// Starts to open the next session, unless that is in progress or the client has too many. An opening in progress
    /// takes the new role, so the main session never waits behind the side session.
    fn open_session(&mut self, now: Micros, role: Role) {
        self.current.next_role = role;
        if self.opening.is_some() || self.sessions.len() >= self.session_sizes.sessions_max {
            return;
        }
        let id = self.next_operation();
        let pending = Pending::new(Request::OpenSession, 0, now, now.plus(OPENING_MICROS_MAX));
        self.operations.insert(id, self.recycler.boxed(pending));
        self.set_timer(id, Micros(u64::MAX));
        self.opening = Some(id);
        if !self.send(now, id) {
            self.push_ready(id);
        }
    }

    /// Until when to wait for the next session. `None` if none will come.
    fn new_session_deadline(&self) -> Option<Micros> {
        if self.is_opening_refused() {
            return None;
        }

        let opening = self.operations.get(&self.opening?)?;
        // Counted from when it was sent: there may have been no link before.
        let asked = opening.unanswered.first().map_or(opening.submitted, |attempt| attempt.sent);
        Some(asked.plus(CLIENT_SESSION_WAIT_MICROS))
    }

    /// Closes old sessions. Nobody waits for the answers: a session that is not closed expires on the servers.
    pub(super) fn close_old_sessions(&mut self, now: Micros) {
        while let Some(Closing { credentials, progress }) = self.sessions_to_close.front()
            && let Some(id) = self.links.choose_least_loaded(now)
            && let Some(link) = self.links.get_mut(id)
        {
            link.note_request(now);
            link.pipeline.request(Expected::Closing, |encoder, out, id| {
                encoder.close_session(out, id, credentials, *progress);
            });
            self.sessions_to_close.pop_front();
        }
    }

    /// Queues a session to be closed.
    pub(super) fn close_later(&mut self, credentials: Credentials, progress: Sequence) {
        if self.sessions_to_close.len() == SESSIONS_TO_CLOSE_MAX {
            self.sessions_to_close.pop_front();
        }
        self.sessions_to_close.push_back(Closing { credentials, progress });
    }

    /// Uses a session for no further requests. It is kept while requests in it are in flight.
    pub(super) fn retire(&mut self, key: SessionKey) {
        self.current.remove(key);
        self.drop_unused_session(key);
    }

    pub(super) fn drop_unused_session(&mut self, key: SessionKey) {
        let in_use = self.current.contains(key) || self.named == Some(key);
        if !in_use
            && self.sessions.get(&key).is_some_and(|numbers| !numbers.is_busy())
            && let Some(numbers) = self.sessions.remove(&key)
            && numbers.auto_close
            && numbers.is_all_answered()
        {
            self.close_later(numbers.credentials, numbers.acked_up_to());
        }
    }
}
