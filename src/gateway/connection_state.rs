//! The state of a client connection after `Hello`. It limits how many sessions the connection may open: a client that
//! opened one for each request would use up the slots of all others.

use std::collections::BTreeSet;

use super::access::login::Login;
use crate::sessions::registry::Registered;
use crate::types::ids::{Micros, SessionId};
use crate::types::limits::{CONNECTION_SESSIONS_MAX, SESSION_EVICTABLE_MICROS};

/// Shortest time between two notices to a connection that the map has changed. After each one the client fetches the whole
/// map, which is large in a large cluster.
const MAP_NOTICE_MICROS_MIN: u64 = 1_000_000;

/// A connection that has sent `Hello`.
#[derive(Default)]
pub(super) struct ConnectionState {
    pub(super) login: Login,
    /// Whether the client speaks the Redis protocol.
    pub(super) is_translated: bool,
    /// The value of `Routes::changes` when the client last got the map of shards, or was told to fetch it again.
    pub(super) routes_seen: u64,
    /// The earliest time of the next notice that the map has changed.
    next_map_notice: Micros,
    /// Requests in flight that open a session.
    pub(super) opening: usize,
    /// Sessions that were opened since `since`, and not closed.
    open: BTreeSet<SessionId>,
    since: Micros,
}

impl ConnectionState {
    /// Whether the client is told now that the map has changed. If it is too early, a later reply brings the notice.
    #[inline]
    pub(super) fn take_map_notice(&mut self, now: Micros, changes: u64) -> bool {
        let is_due = self.routes_seen != changes && self.next_map_notice <= now;
        if is_due {
            (self.routes_seen, self.next_map_notice) = (changes, now.plus(MAP_NOTICE_MICROS_MIN));
        }
        is_due
    }

    /// Counts a request that opens a session. False if the connection may not open another one. Those that were opened
    /// long ago do not count: the server may end them to make room.
    pub(super) fn begin_opening(&mut self, now: Micros) -> bool {
        if self.since.plus(SESSION_EVICTABLE_MICROS) <= now {
            self.since = now;
            self.open.clear();
        }
        let has_room = self.open.len() + self.opening < CONNECTION_SESSIONS_MAX as usize;
        self.opening += usize::from(has_room);
        has_room
    }

    /// The registry has opened a session for this connection, or has closed the session `closes`.
    pub(super) fn registered(&mut self, closes: Option<SessionId>, registered: Registered) {
        match (registered, closes) {
            (Registered::Opened { session, .. }, _) => {
                self.open.insert(session);
            }
            (Registered::Closed, Some(session)) => {
                self.open.remove(&session);
            }
            _ => {}
        }
    }
}
