//! The client's own sessions: when to open the next one, and which number an increment gets.
//!
//! A write that waits for a fault keeps the first number of its session's window, so the window fills. The client then
//! opens the next session. It keeps the old one until that has succeeded, because the meta shard may be lost too.
//!
//! Each such session keeps a window of outcomes on the servers, so their number is limited. From half of that limit on,
//! a write gives up its number when all its attempts were refused. Its retry gets a new one.

use super::numbers::SequenceNumbers;
use super::operation::{Pending, Request, Stage};
use super::{Client, Closing, Delivery, OpId, SessionKey, SessionNumber};
use crate::client::pipeline::Expected;
use crate::mutant::mutant;
use crate::types::ids::{Micros, Sequence};
use crate::types::limits::{CLIENT_DIAL_MICROS_MAX, CLIENT_SESSION_WAIT_MICROS, CLIENT_SESSIONS_MAX, SESSION_SPAN_MAX};
use crate::types::session::Credentials;

/// Timeout for opening a session. After it, another attempt begins if a session is still needed.
const OPENING_MICROS_MAX: u64 = 8 * CLIENT_DIAL_MICROS_MAX;
/// Sessions that wait to be closed, at most. If there are more, the oldest is dropped, and expires on the servers.
const SESSIONS_TO_CLOSE_MAX: usize = 64;

/// The limits of a client's own sessions. The simulator lowers them, so that a few requests reach them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionSizes {
    /// Numbers in a window, at most.
    pub(crate) span_max: u64,
    /// Sessions at once, at most.
    pub(crate) sessions_max: usize,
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
        while let Some(&id) = self.unnumbered.front() {
            let Some(pending) = self.operations.get(&id).filter(|pending| pending.stage == Stage::Unnumbered) else {
                self.unnumbered.pop_front();
                continue;
            };

            let bytes = pending.outcome_bytes();
            let current = self.current.and_then(|key| Some((key, self.sessions.get(&key)?)));
            let Some((key, numbers)) = current else { return self.open_session(now) };
            let is_due = numbers.rotate_at <= now;
            let is_stale = numbers.stale_at <= now;

            // Answers make room in a full window, unless its first number is unresolved or waits for a fault.
            if !numbers.has_room(bytes) {
                if let Some(first) = numbers.first_operation().filter(|_| mutant!("full-windows-move-their-writes")) {
                    return self.renumber(first);
                }
                let is_held_up = self.is_held_up(now, numbers);
                if numbers.is_stuck() || (is_held_up && mutant!("full-sessions-retired-first")) {
                    self.retire(key);
                    continue;
                }
                if is_held_up && !self.is_opening_refused() {
                    self.open_session(now);
                }
                return;
            }

            // The old session is used while the next one is opened. But servers may have evicted a stale one, so
            // increments then wait a while for the next.
            if is_due {
                self.open_session(now);
            }
            if is_stale && !mutant!("stale-sessions-used") {
                self.session_wait_until = self.new_session_deadline().filter(|by| now < *by);
                if self.session_wait_until.is_some() {
                    return;
                }
            }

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

    /// Whether the first write of a window waits for a fault. If all writes are slow, another session would not help.
    fn is_held_up(&self, now: Micros, numbers: &SequenceNumbers) -> bool {
        let Some(first) = numbers.first_operation().and_then(|id| self.operations.get(&id)) else { return false };
        (first.has_met_fault() || (self.waiting.is_lost(now, first) && numbers.has_many_answered()))
            && !mutant!("waiting-writes-fill-the-window")
    }

    /// Frees the number of a refused write, if the client is short of sessions. No attempt under that number was
    /// applied or will be, so the retry still counts once.
    pub(super) fn release_number(&mut self, id: OpId) {
        let Some(pending) = self.operations.get_mut(&id) else { return };
        let is_refused = !pending.history.may_be_applied() || mutant!("writes-in-doubt-renumbered");
        if is_refused
            && pending.delivery() == Some(Delivery::ExactlyOnce)
            && self.sessions.len() >= self.session_sizes.sessions_max / 2
            && let Some(SessionNumber { key, sequence }) = pending.number.take()
            && let Some(numbers) = self.sessions.get_mut(&key)
        {
            numbers.mark_answered(sequence);
            self.drop_unused_session(key);
        }
    }

    /// Whether the last attempt to open a session was refused for good.
    fn is_opening_refused(&self) -> bool {
        self.opening_refusal.as_ref().is_some_and(|(code, _)| !code.is_transient())
    }

    /// Starts to open the next session, unless that is in progress or the client has too many.
    fn open_session(&mut self, now: Micros) {
        if self.opening.is_some() || self.sessions.len() >= self.session_sizes.sessions_max {
            return;
        }
        let id = self.next_operation();
        let pending = Pending::new(Request::OpenSession, 0, now, now.plus(OPENING_MICROS_MAX));
        self.timers.insert((pending.wake, id));
        self.operations.insert(id, Box::new(pending));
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
        if self.current == Some(key) {
            self.current = None;
        }
        self.drop_unused_session(key);
    }

    pub(super) fn drop_unused_session(&mut self, key: SessionKey) {
        let in_use = self.current == Some(key) || self.named == Some(key);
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
