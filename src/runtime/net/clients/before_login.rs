//! What happens before a client is served: the TLS handshake, the limits until its login, and the refusal of plain
//! text.

use std::mem;

use super::{Clients, TurnBudget, connection_mut, mark_dirty, schedule_timeout_check};
use crate::gateway::{ConnectionId, Gateway};
use crate::runtime::net::cause::Cause;
use crate::runtime::net::connection::{Connection, ConnectionPhase, Protocol};
use crate::runtime::reactor::source::Source;
use crate::store::peer::handshake::PortSecurity;
use crate::types::error::ErrorCode;
use crate::types::ids::Micros;
use crate::types::limits::BEFORE_LOGIN_BYTES_MAX;
use crate::wire::frame::Decoder;
use crate::wire::plain_text::{self, Refused};

impl Clients {
    /// Lets one TLS handshake take one step. A step costs as much as a hundred increments, so a turn has only one,
    /// after all other inputs. Returns whether there was one.
    pub fn advance_handshake(&mut self, now: Micros, gateway: &mut Gateway) -> bool {
        let mut has_worked = false;
        while !has_worked && let Some(id) = self.handshakes.pop_front() {
            has_worked = self.step_handshake(now, id, gateway);
        }
        if !self.handshakes.is_empty() {
            self.inbox.wake(Source::Continue);
        }
        has_worked
    }

    /// How many clients have begun a TLS handshake that ended without success.
    #[must_use]
    pub fn failed_handshakes(&self) -> u64 {
        self.failed_handshakes
    }

    /// False if the connection has sent nothing new.
    fn step_handshake(&mut self, now: Micros, id: ConnectionId, gateway: &mut Gateway) -> bool {
        let Some(connection) = connection_mut(&mut self.slots, id) else { return false };
        connection.protocol = Protocol::Handshake { is_queued: false };
        if connection.state != ConnectionPhase::Open {
            return false;
        }
        let mut decoder = self.decoders.resume(mem::take(&mut connection.unfinished));
        let has_worked = connection.shake_hands(self.security.tls.client_acceptor(), &mut decoder);
        connection.unfinished = self.decoders.suspend(decoder);
        self.failed_handshakes += u64::from(connection.has_failed_handshake());
        if matches!(connection.protocol, Protocol::Unknown) {
            connection.no_frame_left(now, false);
            gateway.connect(id, connection.origin());
        }
        // More may have arrived, which is not reported again.
        if has_worked && connection.state == ConnectionPhase::Open {
            self.inbox.wake(Source::Connection(id));
        }
        connection.charge(&mut self.account);
        schedule_timeout_check(&mut self.timeout_checks, &self.limits, id, connection);
        mark_dirty(&mut self.dirty, id, connection, false);
        has_worked
    }

    /// After a visit of a connection that had not logged in: lifts its limits, or applies them.
    #[cold]
    pub(super) fn check_login(&mut self, id: ConnectionId, gateway: &mut Gateway) {
        let Some(connection) = connection_mut(&mut self.slots, id) else { return };
        if gateway.is_logged_in(id) {
            connection.awaits_login = false;
            connection.was_admitted = true;
            self.evictable.remove(&(connection.accepted_at, id));
        } else if connection.partial_bytes() > BEFORE_LOGIN_BYTES_MAX {
            let text = format!("before the login, a request may have at most {BEFORE_LOGIN_BYTES_MAX} bytes");
            self.note(id, Cause::LargeBeforeLogin);
            self.close(id, ErrorCode::Unauthenticated, &text, gateway);
        }
    }

    /// The number of connections that a secure port would refuse: they have no login, or have sent it in plain text.
    #[must_use]
    pub fn anonymous(&self, gateway: &Gateway) -> usize {
        let connections =
            (0..).zip(&self.slots).filter_map(|(index, slot)| Some((slot.id(index), slot.connection.as_ref()?)));
        connections.filter(|(id, connection)| self.is_anonymous(*id, connection, gateway)).count()
    }

    pub(super) fn is_anonymous(&self, id: ConnectionId, connection: &Connection, gateway: &Gateway) -> bool {
        let is_protected = connection.is_encrypted() && gateway.is_logged_in(id);
        self.security.client_port == PortSecurity::Open && connection.has_spoken && !is_protected
    }
}

impl Connection {
    /// Whether a connection without a login has sent as much of one request as it may. Then no more is read.
    pub(super) fn is_at_login_limit(&self, id: ConnectionId, decoder: &Decoder, gateway: &Gateway) -> bool {
        self.awaits_login && decoder.pending().len() > BEFORE_LOGIN_BYTES_MAX && !gateway.is_logged_in(id)
    }

    /// Refuses one request that has come to a secure port in plain text. Returns whether bytes are lacking for that.
    #[cold]
    pub(super) fn refuse_plain_text(
        &mut self,
        now: Micros,
        id: ConnectionId,
        decoder: &mut Decoder,
        gateway: &mut Gateway,
        left: &mut TurnBudget,
    ) -> bool {
        let is_redis = matches!(self.protocol, Protocol::Refused { is_redis: true });
        let refuse = if is_redis { plain_text::refuse_command } else { plain_text::refuse_frame };
        let Some(Refused { bytes, token, closes }) = refuse(decoder.pending(), self.replies()) else { return true };
        decoder.consume(bytes);
        self.no_frame_left(now, false);
        left.spend(bytes);
        gateway.audit_plain_text(now, id, token);
        if closes {
            self.state = ConnectionPhase::Closing;
        }
        false
    }
}
