//! Connections for which there is no room: how they are refused, and how the operator learns of it.
//!
//! A refused connection gets a place from a small reserve, until it has been told why. A client that only reads the
//! status is answered from that place. So `dkc status` works on a full node, and names the limit.
//!
//! A node whose copied data directory is not accepted yet refuses all connections in the same way.
//!
//! A client on a busy machine can be slow, so it has `--hello-timeout` for a request. But all stores share the reserve,
//! and each can evict only its own connections. So the second half of the reserve has a short timeout until TLS begins.

use super::{Clients, FoundPlace};
use crate::gateway::Gateway;
use crate::runtime::net::connection::{Connection, ConnectionPhase, UNCONFIRMED_COPY};
use crate::runtime::net::refusals::Limit;
use crate::runtime::reactor::places::Place;
use crate::types::error::ErrorCode;
use crate::types::ids::{Micros, StoreId};
use crate::types::warning::{Warning, WarningKind};
use crate::wire::calls::AnyControl;
use crate::wire::client::{Encoder, Request, STATUS_CLIENT_NAME, decode_request};
use crate::wire::frame::Frame;

/// How many requests a status client without a place may send: its hello, the status of the node and of the cluster,
/// the use of the quotas, and the load of the users.
const STATUS_REQUESTS_MAX: u8 = 5;
/// How long the warning lasts after a refusal. Otherwise the log could miss a short burst.
const WARNING_MICROS: u64 = 10_000_000;

impl Clients {
    /// Begins or ends the refusal of all new connections.
    pub fn refuse_all(&mut self, refuses: bool) {
        self.refusals.are_all_refused = refuses;
    }

    /// See [`Clients::refuse_all`].
    #[must_use]
    pub fn refuses_all(&self) -> bool {
        self.refusals.are_all_refused
    }

    /// Finds a place for a new connection, and says whether it is refused. `own` is the place that it has brought from
    /// another store. With `None` the socket is closed at once, and the client gets no reason.
    pub(super) fn find_place(&mut self, now: Micros, own: Option<Place>, gateway: &mut Gateway) -> Option<FoundPlace> {
        let has_slot = self.served() < self.limits.connections && !self.refuses_all();
        let place = own.or_else(|| has_slot.then(|| self.places.take_served()).flatten());
        if has_slot && place.as_ref().is_some_and(Place::is_served) {
            return place.map(|place| FoundPlace { place, is_refused: false });
        }
        if !self.refuses_all() {
            self.refusals.last = Some((now, if has_slot { Limit::OpenFiles } else { Limit::Store }));
        }

        // If the reserve is full, evict the oldest refused connection. Otherwise a client that leaks connections would
        // fill the reserve, and `dkc status` could not connect.
        let has_room = self.count() < self.limits.connections + self.capacity.refused_connections
            || self.drop_oldest_refused(gateway);
        let place = place.or_else(|| self.places.take_refused()).or_else(|| {
            let has_freed = self.lingering.free_place(false) || self.drop_oldest_refused(gateway);
            has_freed.then(|| self.places.take_refused()).flatten()
        });

        let place = if has_room { place } else { None };
        self.refusals.count += u64::from(place.is_none());
        place.map(|place| FoundPlace { place, is_refused: true })
    }

    /// Evicts the oldest refused connection that is still open. Returns whether a connection was evicted.
    fn drop_oldest_refused(&mut self, gateway: &mut Gateway) -> bool {
        self.refusals.open.pop_first().is_some_and(|(_, oldest)| self.evict(oldest, gateway))
    }

    /// How many connections the store has refused for lack of room.
    #[must_use]
    pub fn refused_connections(&self) -> u64 {
        self.refusals.count
    }

    /// A warning from seven eighths of a limit on. Its text has no current numbers, so equal stores share one line.
    #[must_use]
    pub fn warning(&self, now: Micros) -> Option<Warning> {
        // All stores share the open files, so only the first one warns before a refusal.
        let served = self.places.served();
        let served_max = self.places.served_max();
        let is_almost_full = |count: usize, count_max: usize| count >= count_max - count_max / 8;
        let (state, limit) = match self.refusals.last {
            Some((at, limit)) if now < at.plus(WARNING_MICROS) => ("new clients are refused", limit),
            _ if is_almost_full(self.served(), self.limits.connections) => {
                ("connections are almost used up", Limit::Store)
            }
            _ if self.store == StoreId(0) && is_almost_full(served, served_max) => {
                ("connections are almost used up", Limit::OpenFiles)
            }
            _ => return None,
        };

        let (cause, remedy) = match limit {
            Limit::Store => (
                format!("--connections-max allows {} connections for each store", self.limits.connections),
                "raise it if it was lowered, or add a node",
            ),
            Limit::OpenFiles => (
                format!("the limit of open files allows {served_max} client connections"),
                "or raise `ulimit -n` or LimitNOFILE and restart",
            ),
        };
        let text = format!("{state}: {cause}; find clients that leak connections with `ss -tn`, {remedy}");
        Some(Warning { kind: WarningKind::Connections, text })
    }
}

impl Connection {
    /// Counts a request of a refused connection, if it is answered nevertheless. Returns whether it is.
    #[cold]
    pub(super) fn count_status_request(&mut self, frame: Frame<'_>) -> bool {
        let is_answered = match (self.status_requests, decode_request(frame.kind, frame.payload)) {
            (0, Ok(Request::Hello(hello) | Request::Login(hello, _))) => hello.client_name == STATUS_CLIENT_NAME,
            (1..STATUS_REQUESTS_MAX, Ok(Request::Status | Request::ClusterStatus)) => true,
            (
                1..STATUS_REQUESTS_MAX,
                Ok(Request::Call(
                    AnyControl::ReadQuotaUse(_) | AnyControl::ReadLocalState(_) | AnyControl::ReadUserLoad(_),
                )),
            ) => true,
            _ => false,
        };
        self.status_requests += u8::from(is_answered);
        is_answered
    }

    /// Answers a request of a refused connection, and closes it. Released clients would take an error without the
    /// request's id for a violation of the protocol.
    #[cold]
    pub(super) fn refuse(&mut self, request_id: u64) {
        let (code, text) = match self.meets_copy {
            true => (ErrorCode::Unavailable, UNCONFIRMED_COPY),
            false => (
                ErrorCode::Overloaded,
                "too many connections; connect to another node, or try again later; `dkc status` names the limit",
            ),
        };
        Encoder::new().error(self.replies(), request_id, code, text);
        self.state = ConnectionPhase::Closing;
    }
}
