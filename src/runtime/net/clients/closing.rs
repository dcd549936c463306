//! When and how the server ends a connection: for a timeout or for a limit. `stop.rs` has the graceful stop.
//!
//! A connection is either *closed* or *cut off*. A closed one takes no further request, gets the replies to those that
//! were taken, and then lingers. One that is cut off gets nothing more. Neither ever continues.

use std::mem;

use super::{Clients, Slot, connection_mut, mark_dirty, schedule_timeout_check};
use crate::gateway::{ConnectionId, Gateway};
use crate::runtime::net::cause::Cause;
use crate::runtime::net::connection::{ConnectionPhase, Protocol, Timeout};
use crate::runtime::net::listen::Listener;
use crate::runtime::reactor::source::Source;
use crate::types::error::ErrorCode;
use crate::types::ids::Micros;

/// When a connection has timed out, it is checked once more after this time before it is closed.
const TIMEOUT_GRACE_MICROS: u64 = 20_000;
/// How many connections are checked for timeouts in one loop iteration of a store.
const TURN_TIMEOUT_CHECKS_MAX: usize = 512;
/// How many connections a store closes in one loop iteration if the node has too many.
const TURN_REVOCATIONS_MAX: usize = 64;

impl Clients {
    /// When to call [`run_timers`](Clients::run_timers), at the latest.
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        let timeout_check = self.timeout_checks.first().map(|&(check_at, _)| check_at);
        let accept_retry = self.listener.as_ref().and_then(Listener::deadline);
        Micros::earliest([timeout_check, self.lingering.deadline(), self.stop_deadline(), accept_retry, self.review_at])
    }

    /// Closes the connections that have timed out, or that the node has no places for.
    pub fn run_timers(&mut self, now: Micros, gateway: &mut Gateway) {
        self.close_excess(gateway);
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        self.listener.iter().for_each(|listener| listener.retry(now, &self.inbox));
        self.lingering.sweep(now);
        if self.review_at.is_some_and(|at| at <= now) {
            self.review_memory(now, gateway);
        }
        self.check_timeouts(now, gateway);
        self.advance_stop(now, gateway);
    }

    /// Checks the connections whose time has come, and closes those that have timed out. Each one is checked twice: if
    /// this process was suspended for a while, bytes that the client has sent meanwhile are still on their way.
    fn check_timeouts(&mut self, now: Micros, gateway: &mut Gateway) {
        for _ in 0..TURN_TIMEOUT_CHECKS_MAX {
            let Some(&(_, id)) = self.timeout_checks.first().filter(|(check_at, _)| *check_at <= now) else { return };
            self.timeout_checks.pop_first();

            // The connection may have been active since this check was scheduled.
            let connection = connection_mut(&mut self.slots, id).expect("only connections that exist are looked at");
            connection.check_at = None;
            connection.poll_undelivered(now);
            let Some((_, what)) = connection.next_timeout(&self.limits).filter(|(due, _)| *due <= now) else {
                connection.was_late = false;
                schedule_timeout_check(&mut self.timeout_checks, &self.limits, id, connection);
                continue;
            };

            if mem::replace(&mut connection.was_late, true) {
                connection.was_late = false;
                self.time_out(now, id, what, gateway);
            } else {
                let again = now.plus(TIMEOUT_GRACE_MICROS);
                connection.check_at = Some(again);
                self.timeout_checks.insert((again, id));
            }
        }
    }

    fn time_out(&mut self, now: Micros, id: ConnectionId, what: Timeout, gateway: &mut Gateway) {
        self.note(id, Cause::TimedOut(what));
        let Some(connection) = connection_mut(&mut self.slots, id) else { return };
        match what {
            Timeout::Hello => self.close(id, ErrorCode::Malformed, "timed out waiting for Hello", gateway),
            Timeout::Login if matches!(connection.protocol, Protocol::Frames) => {
                let text = "timed out waiting for a login; --hello-timeout sets this limit";
                self.close(id, ErrorCode::Unauthenticated, text, gateway);
            }
            Timeout::Frame => {
                let text = "timed out waiting for the rest of a frame or command; --frame-timeout sets this limit";
                self.close(id, ErrorCode::Malformed, text, gateway);
            }
            // A client that does not read its replies would not read an error either.
            Timeout::Reply => connection.state = ConnectionPhase::Broken,
            // No request is under way that an error could answer. The end of the stream tells the client.
            Timeout::Idle | Timeout::Dismissal | Timeout::Login => {
                connection.state = ConnectionPhase::Closing;
                connection.take_input();
            }
            Timeout::Answer => {
                gateway.redis_timed_out(now);
                connection.tell_session(|session, out| session.time_out(now, out));
            }
        }

        if let Some(connection) = connection_mut(&mut self.slots, id) {
            schedule_timeout_check(&mut self.timeout_checks, &self.limits, id, connection);
            mark_dirty(&mut self.dirty, id, connection, true);
        }
    }

    /// Closes connections while the node has more than its places. It has fewer places when its cluster has grown.
    fn close_excess(&mut self, gateway: &mut Gateway) {
        // Connections that are closed already go first.
        while self.places.is_overfull() && self.lingering.free_place(true) {}
        if !self.places.is_overfull() {
            return;
        }

        // Then idle ones: a request in flight would be left in doubt.
        let mut revoked = Vec::new();
        for takes_busy in [false, true] {
            let is_idle = |slot: &Slot| slot.connection.as_ref().is_none_or(|connection| connection.waiting == 0);
            let slots = self.slots.iter_mut().enumerate().rev().filter(|(_, slot)| takes_busy || is_idle(slot));
            let ids = slots.filter_map(|(index, slot)| slot.place.as_mut()?.revoke().then(|| slot.id(index as u32)));
            let room = TURN_REVOCATIONS_MAX - revoked.len();
            revoked.extend(ids.take(room));
        }

        for id in revoked {
            self.note(id, Cause::Revoked);
            let text = "too many connections: the node needs their file descriptors for new nodes; try again later";
            self.close(id, ErrorCode::Overloaded, text, gateway);
            self.inbox.wake(Source::Continue);
        }
    }

    /// Closes a connection with an error, as the answer to the unfinished request if its id is known.
    pub(super) fn close(&mut self, id: ConnectionId, code: ErrorCode, text: &str, gateway: &mut Gateway) {
        let Some(connection) = connection_mut(&mut self.slots, id) else { return };
        let request_id = connection.take_input().request_id();

        // A connection that is cut off has lost replies, so it must not get another one.
        if connection.state != ConnectionPhase::Open {
            return;
        }

        // A Redis session closes by itself, behind the replies that it still owes.
        if connection.tell_session(|session, _| session.close(&format!("ERR {text}"))) {
            connection.throttle();
        } else {
            // A client that may speak TLS or the Redis protocol could not read a frame.
            if matches!(connection.protocol, Protocol::Frames | Protocol::Refused { is_redis: false }) {
                gateway.frame_error(id, Some(request_id.unwrap_or(0)), code, text);
            }
            connection.state = ConnectionPhase::Closing;
        }
        mark_dirty(&mut self.dirty, id, connection, true);
    }

    /// Cuts off a connection whose place a newer one needs. Returns whether it existed.
    pub(super) fn evict(&mut self, id: ConnectionId, gateway: &mut Gateway) -> bool {
        self.note(id, Cause::Evicted);
        self.free_slot(id, gateway).is_some()
    }

    /// Ends a connection that is over.
    pub(super) fn end(&mut self, now: Micros, id: ConnectionId, gateway: &mut Gateway) {
        let Some((connection, place)) = self.free_slot(id, gateway) else { return };
        match connection.state {
            ConnectionPhase::Closing => self.lingering.add(now, connection, place),
            ConnectionPhase::Finishing if self.stop.is_some() => self.lingering.add(now, connection, place),
            ConnectionPhase::Finishing => _ = connection.into_socket().close_tls(),
            ConnectionPhase::Open | ConnectionPhase::Broken => {}
        }
    }

    /// Logs why the server acts on a connection.
    #[cold]
    pub(super) fn note(&mut self, id: ConnectionId, cause: Cause) {
        let Some(connection) = connection_mut(&mut self.slots, id) else { return };
        tracing::debug!(address = %connection.address, ?cause, "a client has timed out or is disconnected");
        #[cfg(test)]
        self.causes.push((connection.address, cause));
    }
}
