//! Connections that the server has closed, while their clients read the last replies.
//!
//! If a socket is closed with unread input, or input arrives afterwards, the kernel resets the connection and discards
//! the replies that it has not delivered. So the server only shuts down its own direction, and discards input until:
//!
//! | end | when it applies |
//! |---|---|
//! | the client resets the connection | always |
//! | the client closes | always; but a stopping server first delivers the replies, as its network may go away with it |
//! | the client has read nothing for `--reply-timeout` | while replies are undelivered |
//! | [`LINGER_MICROS`] have passed | once they are delivered, or if the client has never logged in |
//! | the client has paused for [`STOP_PAUSE_MICROS`] | instead, if the server is stopping |

use std::collections::BTreeMap;
use std::net::Shutdown;
use std::rc::Rc;

use super::buffered_socket::{BufferedSocket, Received};
use super::connection::Connection;
use super::turn_budget::{TurnBudget, VISIT_BYTES_MAX};
use super::undelivered::Undelivered;
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::places::Place;
use crate::runtime::reactor::source::{LingeringId, Source};
use crate::types::ids::Micros;

/// How long a client may go on sending once its replies are delivered.
pub(super) const LINGER_MICROS: u64 = 1_000_000;
/// A stopping server does not wait for a client that has its replies and has been silent this long.
const STOP_PAUSE_MICROS: u64 = 100_000;
/// How often lingering connections are checked. The kernel reports no event when it has delivered everything.
const SWEEP_MICROS: u64 = 50_000;

/// The lingering connections of a store.
pub(super) struct Lingering {
    inbox: Rc<Inbox>,
    /// The oldest has the lowest id.
    sockets: BTreeMap<LingeringId, ClosedSocket>,
    last_id: u64,
    sweep_at: Micros,
    rules: Rules,
    /// How many were cut off because there were too many.
    #[cfg(test)]
    pub(super) evictions: u64,
}

#[derive(Clone, Copy)]
struct Rules {
    reply_micros: u64,
    /// Beyond this many, one is cut off. It does not apply to a stop, which closes all connections together.
    count_max: usize,
    is_stopping: bool,
}

struct ClosedSocket {
    socket: BufferedSocket,
    place: Place,
    /// `None` once the replies are delivered, and for a client without a login.
    undelivered: Option<Undelivered>,
    /// The bytes behind the last reply: `close_notify` and the FIN. A client that has vanished never acknowledges them.
    trailer_bytes: usize,
    closed_at: Micros,
    /// When it was closed, or last had undelivered replies.
    since: Micros,
    /// When the client was last active. `None` if a stop need not wait for its input: it has no login, or has closed.
    active_at: Option<Micros>,
}

impl ClosedSocket {
    /// Whether the socket can be closed.
    fn is_over(&mut self, now: Micros, rules: Rules) -> bool {
        // After a reset, the kernel still counts the replies that it has discarded as unacknowledged.
        if self.socket.is_disconnected() {
            return true;
        }
        if let Some(undelivered) = &mut self.undelivered {
            let kernel_bytes = self.socket.unacknowledged_bytes();
            if kernel_bytes > self.trailer_bytes {
                undelivered.poll(now, kernel_bytes);
                self.since = now;
                return undelivered.deadline(rules.reply_micros) <= now;
            }
            self.undelivered = None;
        }
        match rules.is_stopping {
            true => self.active_at.is_none_or(|at| at.plus(STOP_PAUSE_MICROS) <= now),
            false => self.since.plus(LINGER_MICROS) <= now,
        }
    }
}

impl Lingering {
    pub(super) fn new(inbox: Rc<Inbox>, reply_micros: u64, count_max: usize) -> Lingering {
        let rules = Rules { reply_micros, count_max, is_stopping: false };
        Lingering {
            inbox,
            sockets: BTreeMap::new(),
            last_id: 0,
            sweep_at: Micros(0),
            rules,
            #[cfg(test)]
            evictions: 0,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.sockets.len()
    }

    /// The server is stopping.
    pub(super) fn stop(&mut self) {
        self.rules.is_stopping = true;
    }

    /// Shuts down the server's side of a connection whose replies the kernel has taken.
    pub(super) fn add(&mut self, now: Micros, connection: Connection, place: Place) {
        let active_at = connection.was_admitted.then_some(connection.active_at);
        let mut socket = connection.into_socket();
        let trailer_bytes = socket.close_tls() + 1;
        if socket.stream().shutdown(Shutdown::Write).is_err() {
            return;
        }

        if self.sockets.is_empty() {
            self.sweep_at = now.plus(SWEEP_MICROS);
        } else if self.count() >= self.rules.count_max && !self.rules.is_stopping {
            self.evict();
        }
        self.last_id += 1;
        let id = LingeringId(self.last_id);
        socket.set_source(Source::Lingering(id));
        let undelivered = active_at.map(|_| Undelivered::new(now));
        self.sockets.insert(
            id,
            ClosedSocket { socket, place, undelivered, trailer_bytes, closed_at: now, since: now, active_at },
        );

        // What has come already is not reported again. Most of it is left to a visit, which has a budget.
        self.discard(now, id, 1);
    }

    /// Cuts off one connection: if possible one that loses no reply. Otherwise the newest, so that a burst of closes
    /// does not hit a slow reader.
    fn evict(&mut self) {
        if self.sockets.extract_if(.., |_, closed| closed.undelivered.is_none()).next().is_none() {
            self.sockets.pop_last();
        }
        #[cfg(test)]
        {
            self.evictions += 1;
        }
    }

    /// Discards the input of a connection that can be read.
    pub(super) fn visit(&mut self, now: Micros, id: LingeringId, allowance: &mut TurnBudget) {
        allowance.spend(self.discard(now, id, VISIT_BYTES_MAX));
    }

    /// Discards about `bytes_max` bytes at most, and returns their number.
    fn discard(&mut self, now: Micros, id: LingeringId, bytes_max: usize) -> usize {
        let Some(closed) = self.sockets.get_mut(&id) else { return 0 };
        let (received, bytes) = closed.socket.discard(bytes_max);
        match received {
            Received::End => closed.active_at = None,
            _ if bytes > 0 => closed.active_at = closed.active_at.map(|_| now),
            _ => {}
        }

        let is_over = match received {
            Received::Broken => true,
            // Idle connections must not delay a stop, so they do not wait for a sweep.
            _ if self.rules.is_stopping => closed.is_over(now, self.rules),
            // No input can follow, so the kernel delivers the rest by itself.
            received => received == Received::End,
        };
        if is_over {
            self.sockets.remove(&id);
        } else if received == Received::Some {
            self.inbox.wake_deferred(Source::Lingering(id));
        }
        bytes
    }

    /// When to call [`Lingering::sweep`].
    pub(super) fn deadline(&self) -> Option<Micros> {
        (!self.sockets.is_empty()).then_some(self.sweep_at)
    }

    /// Closes the sockets whose time is over, if a check is due.
    pub(super) fn sweep(&mut self, now: Micros) {
        if self.sweep_at <= now {
            self.sweep_at = now.plus(SWEEP_MICROS);
            self.sockets.retain(|_, closed| !closed.is_over(now, self.rules));
        }
    }

    /// Cuts off the oldest connection that has a place of a served, or of a refused client. Returns whether there was
    /// one.
    pub(super) fn free_place(&mut self, is_served: bool) -> bool {
        self.sockets.extract_if(.., |_, closed| closed.place.is_served() == is_served).next().is_some()
    }

    /// Cuts off a slow reader whose place a new client needs. Others end within [`LINGER_MICROS`] anyway.
    pub(super) fn free_overdue_place(&mut self, now: Micros) {
        let is_overdue = |closed: &ClosedSocket| closed.place.is_served() && closed.closed_at.plus(LINGER_MICROS) < now;
        self.sockets.extract_if(.., |_, closed| is_overdue(closed)).next();
    }

    /// Cuts off all connections.
    pub(super) fn clear(&mut self) {
        self.sockets.clear();
    }
}
