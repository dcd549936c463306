//! Backpressure while the node's memory account is short (`account.rs`). No wait for memory is long, because a Redis
//! library that times out sends its pipeline again, and the commands that were applied would count twice.
//!
//! | a connection that needs more than its share | at first | then |
//! |---|---|---|
//! | is in the middle of a large request | waits for room, in the order of arrival | the request is refused and skipped |
//! | has stopped sending in the middle of one | keeps its room | the same |
//! | has unread replies, and may still be writing a Redis pipeline | is not read | further commands are refused unread |
//! | has unread replies, and neither reads nor sends | is not read | is disconnected |

use super::{Clients, connection_mut, mark_dirty, wake_deferred};
use crate::gateway::{ConnectionId, Gateway};
use crate::runtime::net::account::RoomWait;
use crate::runtime::net::cause::Cause;
use crate::runtime::reactor::source::Source;
use crate::types::ids::Micros;
use crate::types::limits::{MEMORY_STALL_MICROS, MEMORY_WAIT_MICROS_MAX};

/// How often a store reviews its connections while memory is short. Memory that other stores free causes no event.
pub(in crate::runtime::net) const REVIEW_MICROS: u64 = 10_000;
/// How long a client may pause in the middle of a large request. Those that wait for its room wait longer.
const SENDER_PAUSE_MICROS_MAX: u64 = MEMORY_WAIT_MICROS_MAX * 2 / 3;
/// How long a Redis client may read nothing before its commands are refused. Finding that out takes a quarter more.
const READER_PAUSE_MICROS_MAX: u64 = MEMORY_WAIT_MICROS_MAX * 4 / 5;

impl Clients {
    /// Charges the account for the memory of the store's scans.
    #[inline]
    pub fn charge_scans(&mut self, bytes: usize) {
        self.account.scan_bytes = bytes;
    }

    /// Updates the terms of the account, and passes them on to the gateway.
    #[inline]
    pub(super) fn settle_account(&mut self, now: Micros, gateway: &mut Gateway) {
        self.account.settle();
        self.account.is_behind = gateway.is_behind(now);
        gateway.set_read_room(self.account.terms.read_room);
        if self.account.terms.is_short() || gateway.awaits_memory() {
            self.review_at.get_or_insert(now.plus(REVIEW_MICROS));
            if gateway.has_room_for_waiting_read() {
                self.inbox.wake(Source::Continue);
            }
        }
    }

    /// Lets connections go on for which there is memory again, and ends the waits that have lasted too long.
    #[cold]
    pub(super) fn review_memory(&mut self, now: Micros, gateway: &mut Gateway) {
        self.review_at = None;
        self.settle_account(now, gateway);
        let mut waiters = Vec::new();
        let mut is_shedding = false;
        for id in self.ids() {
            self.review_connection(now, id);
            let Some(connection) = connection_mut(&mut self.slots, id) else { continue };
            waiters.extend(connection.room_wait.map(|wait| (wait, id)));
            is_shedding |= connection.is_shedding || connection.owes_refusals();
        }

        waiters.sort_unstable();
        self.account.has_waiters = false;
        for (wait, id) in waiters {
            self.review_wait(now, id, wait);
        }
        if is_shedding || self.account.has_waiters {
            self.review_at.get_or_insert(now.plus(REVIEW_MICROS));
        }
    }

    fn review_connection(&mut self, now: Micros, id: ConnectionId) {
        let Some(connection) = connection_mut(&mut self.slots, id) else { return };
        let had_room = connection.has_room();
        connection.set_terms(&self.account.terms);
        if self.account.terms.is_short() {
            connection.free_empty_queue(&mut self.account);
        }
        let is_paused = connection.is_paused_for_replies();
        if connection.is_shedding && !is_paused {
            connection.end_shedding();
        } else if connection.has_not_sent_for(now, SENDER_PAUSE_MICROS_MAX) {
            connection.refuse_incomplete(&mut self.redis);
        } else if is_paused && !connection.is_shedding {
            if connection.has_not_read_for(now, READER_PAUSE_MICROS_MAX) {
                // The time for which the server has not read the client is no stall of the client.
                connection.is_shedding = true;
                connection.active_at = now;
                wake_deferred(&self.inbox, id, connection);
            }
            return;
        } else if connection.queue_bytes() > connection.share_bytes
            && connection.active_at.plus(MEMORY_STALL_MICROS) <= now
            && connection.has_not_read_for(now, MEMORY_STALL_MICROS)
        {
            return self.cut_off_stalled(id);
        } else if had_room || !connection.has_room() {
            return;
        }
        connection.charge(&mut self.account);
        mark_dirty(&mut self.dirty, id, connection, true);
    }

    /// Gives a large request its room, or refuses it, or lets it wait on.
    fn review_wait(&mut self, now: Micros, id: ConnectionId, RoomWait { since, request_bytes }: RoomWait) {
        let Some(connection) = connection_mut(&mut self.slots, id) else { return };
        let is_next = !self.account.has_waiters && self.account.has_room_for(request_bytes);
        if is_next || !self.account.terms.is_short() {
            connection.room_wait = None;
            connection.granted_bytes = if is_next { request_bytes } else { 0 };
        } else if since.plus(MEMORY_WAIT_MICROS_MAX) <= now {
            connection.refuse_incomplete(&mut self.redis);
        } else {
            self.account.has_waiters = true;
            return;
        }
        connection.charge(&mut self.account);
        mark_dirty(&mut self.dirty, id, connection, true);
    }

    fn cut_off_stalled(&mut self, id: ConnectionId) {
        self.note(id, Cause::UnreadReplies);
        let Some(connection) = connection_mut(&mut self.slots, id) else { return };
        tracing::warn!(
            address = %connection.address,
            bytes = connection.reply_bytes(),
            "client disconnected: it has read none of its replies for {} seconds, and the node's {} MiB for requests \
             are nearly used up",
            MEMORY_STALL_MICROS / 1_000_000,
            self.account.size_bytes() >> 20
        );
        connection.abort();
        mark_dirty(&mut self.dirty, id, connection, false);
    }
}
