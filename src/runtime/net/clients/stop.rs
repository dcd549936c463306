//! The graceful stop of a store's connections.
//!
//! | time since the stop began | what happens |
//! |---|---|
//! | 0 | all connections are closed, except those of Redis clients in the middle of a pipeline (`last_pipeline.rs`) |
//! | [`STOP_INPUT_MICROS`] | a client that still sends is closed; the others get replies to all that they have sent |
//! | up to 250 ms later | the node hands over its leaderships, or earlier if it has no work (`driver/handover.rs`) |
//! | [`STOP_NEW_BATCHES_MICROS`] | commands that were not read yet are refused, so that their pipeline is not resent |
//! | [`STOP_REQUESTS_MICROS`] | so are commands that wait for earlier ones in their batch |
//! | [`STOP_WAIT_MICROS_MAX`] | the remaining connections are cut off |
//!
//! A closed connection still gets the replies to its requests in flight.

use std::mem;

use super::{Clients, Stop, connection_mut, mark_dirty};
use crate::gateway::{ConnectionId, Gateway};
use crate::runtime::net::cause::Cause;
use crate::runtime::net::connection::{ConnectionPhase, Protocol};
use crate::types::ids::Micros;
use crate::types::limits::{LEADER_WAIT_MICROS_MAX, REDIS_REPLY_MICROS_MAX, SHUTDOWN_MICROS_MAX};
use dkc_mutant::mutant;

/// How long a Redis client may take to send the rest of its pipeline. A shared connection may never pause.
pub(in crate::runtime) const STOP_INPUT_MICROS: u64 = 1_000_000;
/// A batch that began much later might still be waiting for its shards at the end of the stop. And if one batch has
/// waited for a leader since before the stop, the next one should not wait again.
pub(in crate::runtime::net) const STOP_NEW_BATCHES_MICROS: u64 = LEADER_WAIT_MICROS_MAX - 200_000;
const _: () = assert!(STOP_NEW_BATCHES_MICROS + REDIS_REPLY_MICROS_MAX < STOP_WAIT_MICROS_MAX);
/// A batch can need thousands of log writes in a row. Its last replies need the remaining time.
pub(in crate::runtime::net) const STOP_REQUESTS_MICROS: u64 = STOP_WAIT_MICROS_MAX - 400_000;
/// How long a stopping store waits for its clients. The process needs the rest of its time to exit.
pub(in crate::runtime::net) const STOP_WAIT_MICROS_MAX: u64 = SHUTDOWN_MICROS_MAX - 400_000;
/// How often Redis connections are checked. A pause causes no event, so the store has to poll.
pub(in crate::runtime::net) const STOP_CHECK_MICROS: u64 = 5_000;
/// The interval is at least this long per connection that is still read, so that checks leave CPU time for pipelines.
const CHECK_MICROS_PER_CONNECTION: u64 = 20;

impl Clients {
    /// Begins a graceful stop: accepts no more connections, and closes each one as soon as that harms no pipeline.
    pub fn stop(&mut self, now: Micros) {
        if self.stop.is_some() {
            return;
        }
        self.listener = None;
        self.lingering.stop();

        let mut sessions = Vec::new();
        for id in self.ids() {
            let Some(connection) = connection_mut(&mut self.slots, id) else { continue };
            sessions.extend(matches!(connection.protocol, Protocol::Redis(_)).then_some(id));
            if !connection.begin_last_pipeline(now, self.round_trip) || mutant!("stops-cut-pipelines") {
                self.close_for_stop(id);
            }
        }
        self.stop = Some(Stop { began: now, sessions, check_at: now.plus(STOP_CHECK_MICROS) });
    }

    /// When to call [`Clients::advance_stop`].
    pub(super) fn stop_deadline(&self) -> Option<Micros> {
        let stop = self.stop.as_ref()?;
        let give_up_at = stop.began.plus(STOP_WAIT_MICROS_MAX);
        let due = if stop.sessions.is_empty() { give_up_at } else { give_up_at.min(stop.check_at) };
        (!self.is_drained()).then_some(due)
    }

    /// Takes the steps of the stop that are due.
    pub(super) fn advance_stop(&mut self, now: Micros, gateway: &mut Gateway) {
        let is_due = self.stop_deadline().is_some_and(|due| due <= now);
        let (true, Some(stop)) = (is_due, &mut self.stop) else { return };
        let began = stop.began;
        if began.plus(STOP_WAIT_MICROS_MAX) <= now {
            return self.give_up(gateway);
        }

        let is_first_check = stop.check_at == began.plus(STOP_CHECK_MICROS);
        let mut sessions = mem::take(&mut stop.sessions);
        sessions.retain(|id| self.check_session(now, began, *id));

        // The second check releases the last replies to lone commands, so it does not wait for many busy connections.
        let is_read = |id: &&ConnectionId| connection_mut(&mut self.slots, **id).is_some_and(|one| !one.is_ending());
        let busy_connections = if is_first_check { 0 } else { sessions.iter().filter(is_read).count() as u64 };
        let interval = STOP_CHECK_MICROS.max(busy_connections * CHECK_MICROS_PER_CONNECTION);
        self.stop = Some(Stop { began, sessions, check_at: now.plus(interval) });
    }

    /// Applies the limits of a stop that `began` then to a Redis connection. Returns whether to check it again.
    fn check_session(&mut self, now: Micros, began: Micros, id: ConnectionId) -> bool {
        let Some(connection) = connection_mut(&mut self.slots, id) else { return false };
        let (ConnectionPhase::Open, Protocol::Redis(session)) = (connection.state, &mut connection.protocol) else {
            return false;
        };
        if began.plus(STOP_NEW_BATCHES_MICROS) <= now {
            session.refuse_new_commands();
        }
        if began.plus(STOP_REQUESTS_MICROS) <= now {
            session.refuse_unsent_commands();
        }

        if connection.is_ending() || connection.continue_last_pipeline(now, now < began.plus(STOP_INPUT_MICROS)) {
            mark_dirty(&mut self.dirty, id, connection, false);
        } else {
            self.close_for_stop(id);
        }
        true
    }

    /// The client gets no error: a library could take that for the reply to its next request, and not reconnect.
    pub(super) fn close_for_stop(&mut self, id: ConnectionId) {
        self.note(id, Cause::Stop);
        let Some(connection) = connection_mut(&mut self.slots, id) else { return };
        connection.take_input();
        if !connection.was_admitted && connection.reply_bytes() > 0 {
            // A client without a login must not be able to delay the stop.
            connection.abort();
        } else if connection.tell_session(|session, _| session.finish()) {
            connection.throttle();
        } else if connection.state == ConnectionPhase::Open {
            connection.state = ConnectionPhase::Closing;
        }
        mark_dirty(&mut self.dirty, id, connection, true);
    }

    /// Whether no client is left. After [`stop`](Clients::stop), the process can then exit without losing a reply.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.count() == 0 && (self.lingering.count() == 0 || mutant!("stops-do-not-linger"))
    }

    /// Cuts off the remaining clients, because the time for a stop is over.
    fn give_up(&mut self, gateway: &mut Gateway) {
        tracing::warn!(
            store = self.store.0,
            connections = self.count() + self.lingering.count(),
            "stopping without waiting longer for clients; they may not get their last replies"
        );
        self.lingering.clear();
        for id in self.ids() {
            self.note(id, Cause::StopTimedOut);
            self.free_slot(id, gateway);
        }
    }
}
