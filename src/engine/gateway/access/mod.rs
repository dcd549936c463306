//! Access control. The requests of all protocols pass the gateway, so rights are checked here, and nowhere else.
//!
//! | file | what it decides |
//! |---|---|
//! | `rights` | whether a connection may send a request, by the request's row in `wire::spec` |
//! | `login` | whose token it is |
//! | `join` | whether a new node may join |
//! | `audit` | what goes into the audit log |
//! | `billing` | the audit of the requests that need `bill` |
//!
//! A node decides by its own copy of the cluster state, so it needs no quorum for that. A request that was admitted
//! before its user was changed or dropped runs to its end.

pub mod audit;
pub(super) mod billing;
pub(crate) mod join;
pub mod login;
pub(crate) mod rights;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use super::ConnectionId;
use super::view::GatewayView;
use audit::{AuditEvent, AuditKind, AuditTrail, describe};
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::Micros;
use dkc_types::namespace::PartScope;
use dkc_types::user::LoginError;
use dkc_wire::client::Request;
use login::{ClientOrigin, Identity, Login};
use rights::Caller;

/// How many connections that have ended with requests in flight are remembered.
const ABANDONED_CONNECTIONS_MAX: usize = 256;

/// The connections that a change of the users may have to end.
#[derive(Default)]
pub(crate) struct ReviewedLogins {
    /// Their users were dropped.
    pub(crate) revoked: BTreeSet<ConnectionId>,
    /// Their users have another home namespace.
    pub(crate) moved: Vec<ConnectionId>,
}

/// The state of a closing that has begun. Its client repeats it until it is complete.
const WAITS_FOR_HOLDS: &str = "begun, waits for holds";

/// The logins and origins of connections, and the audit trail.
#[derive(Default)]
pub(crate) struct AccessControl {
    /// Anonymous connections have no entry.
    logins: BTreeMap<ConnectionId, Login>,
    /// Where connections come from, as far as the runtime has said.
    origins: BTreeMap<ConnectionId, ClientOrigin>,
    /// The user and the address of the latest connections that have ended with requests in flight. A client that gives
    /// up a slow request often disconnects, and the slow log still has to name it.
    abandoned: VecDeque<(ConnectionId, Option<String>, String)>,
    trail: AuditTrail,
    /// Lines of the audit log that wait for the runtime.
    events: Vec<AuditEvent>,
}

impl AccessControl {
    pub(crate) fn connect(&mut self, connection: ConnectionId, origin: ClientOrigin) {
        self.origins.insert(connection, origin);
    }

    pub(crate) fn disconnect(&mut self, connection: ConnectionId, has_requests: bool) {
        if has_requests {
            if self.abandoned.len() == ABANDONED_CONNECTIONS_MAX {
                self.abandoned.pop_front();
            }
            let user = self.user_of(connection).map(str::to_owned);
            self.abandoned.push_back((connection, user, self.address_of(connection).to_owned()));
        }
        self.log_out(connection);
        self.origins.remove(&connection);
    }

    /// Records the result of an attempt to log in. After an error the previous login stays.
    pub(crate) fn log_in(
        &mut self,
        now: Micros,
        connection: ConnectionId,
        user: Result<Identity, LoginError>,
    ) -> Result<(), LoginError> {
        if let Err(error) = &user {
            // The name that the client claims is left out: it may be a token in the wrong field.
            let detail = match error {
                LoginError::Wrong => "wrong token",
                LoginError::NotYetKnown => "a token that this node cannot check yet",
            };
            self.audit(now, AuditEvent::new(AuditKind::FailedLogin, None, self.address_of(connection), detail.into()));
        }
        let user = user?;
        let address = self.origins.get(&connection).map_or("", |origin| &origin.address);
        self.events.extend(self.trail.admit_login(now, &user, address, "client port"));
        self.logins.insert(connection, Login::User(Arc::new(user)));
        Ok(())
    }

    pub(crate) fn log_out(&mut self, connection: ConnectionId) {
        self.logins.remove(&connection);
    }

    #[inline]
    pub(crate) fn login_of(&self, connection: ConnectionId) -> &Login {
        self.logins.get(&connection).unwrap_or(&Login::Anonymous)
    }

    /// The rights of a connection.
    #[inline]
    pub(crate) fn caller<'a>(&'a self, now: Micros, view: &'a GatewayView, connection: ConnectionId) -> Caller<'a> {
        Caller { now, view, connection, login: self.login_of(connection), origins: &self.origins }
    }

    /// Confirms provisional logins, updates those of changed users, and revokes those of dropped users.
    pub(crate) fn review_logins(&mut self, state: &ClusterState) -> ReviewedLogins {
        let mut reviewed = ReviewedLogins::default();
        for (connection, login) in &mut self.logins {
            let Login::User(user) = login else { continue };
            if state.users().revision_of(&user.name) != Some(user.revision) && !mutant!("dropped-users-stay-connected")
            {
                *login = Login::Revoked(user.name.clone());
                reviewed.revoked.insert(*connection);
            } else if user.is_provisional {
                *login = Login::User(Arc::new(Identity::operator(user.revision, false)));
            } else if let Some(current) = state.users().list().named(&user.name)
                && (current.rights != user.rights || current.home() != user.home.as_deref())
            {
                if mutant!("connections-keep-their-permissions") {
                    continue;
                }
                reviewed.moved.extend((current.home() != user.home.as_deref()).then_some(*connection));
                *login = Login::User(Arc::new(Identity::of(current)));
            }
        }
        reviewed
    }

    /// Reports plain text on a secure port. `user` is the owner of the token in it.
    pub(crate) fn audit_plain_text(&mut self, now: Micros, connection: ConnectionId, user: Option<Identity>) {
        let address = self.address_of(connection);
        let event = match user {
            Some(user) => AuditEvent::new(AuditKind::LeakedToken, Some(&user.name), address, "drop this user".into()),
            None => AuditEvent::new(AuditKind::Refusal, None, address, "plain text on a secure port".into()),
        };
        self.audit(now, event);
    }

    /// The event for a request of a connection, without the outcome.
    #[cold]
    pub(crate) fn audit_event(
        &self,
        view: &GatewayView,
        connection: ConnectionId,
        request: &Request<'_>,
    ) -> Box<AuditEvent> {
        let user = self.user_of(connection);
        let detail = describe(view.namespaces.all(), request);
        Box::new(AuditEvent::new(AuditKind::of(request), user, self.address_of(connection), detail))
    }

    /// Reports a request that needs `bill`, and is about to be forwarded. Returns the event for its outcome.
    #[cold]
    pub(crate) fn announce(
        &mut self,
        now: Micros,
        view: &GatewayView,
        connection: ConnectionId,
        request: &Request<'_>,
        scope: PartScope,
    ) -> Option<Box<AuditEvent>> {
        if mutant!("amendments-not-audited") {
            return None;
        }
        let detail = billing::describe(view.namespaces.all(), request, scope);
        let event = AuditEvent::new(AuditKind::Change, self.user_of(connection), self.address_of(connection), detail);
        let event = AuditEvent { was_announced: true, ..event };
        if !self.trail.is_waiting(&event.with(WAITS_FOR_HOLDS)) {
            self.audit(now, event.with("requested"));
        }
        Some(Box::new(event))
    }

    /// Reports an event, with the error code of its reply.
    pub(crate) fn audit_outcome(&mut self, now: Micros, event: &AuditEvent, code: Option<ErrorCode>) {
        match code {
            None => self.audit_result(now, event, "ok"),
            Some(ErrorCode::HoldsRemain) => {
                self.events.extend(self.trail.admit_waiting_closing(event.with(WAITS_FOR_HOLDS)));
            }
            Some(code) => {
                let kind = if code.is_definite() && !event.was_announced { AuditKind::Refusal } else { event.kind };
                self.audit(now, AuditEvent { kind, ..event.with(&format!("{code:?}")) });
            }
        }
    }

    /// Reports an event whose request was not refused as a whole.
    pub(crate) fn audit_result(&mut self, now: Micros, event: &AuditEvent, result: &str) {
        self.audit(now, event.with(result));
    }

    fn audit(&mut self, now: Micros, event: AuditEvent) {
        self.events.extend(self.trail.admit(now, event));
    }

    /// Exchanges the lines of the audit log for an empty buffer.
    pub(crate) fn swap_events(&mut self, events: &mut Vec<AuditEvent>) {
        mem::swap(&mut self.events, events);
    }

    /// The user and the address of a connection that is open, or has ended with requests in flight.
    pub(crate) fn client_of(&self, connection: ConnectionId) -> (Option<&str>, &str) {
        match self.abandoned.iter().find(|(ended, ..)| *ended == connection) {
            Some((_, user, address)) => (user.as_deref(), address),
            None => (self.user_of(connection), self.address_of(connection)),
        }
    }

    fn user_of(&self, connection: ConnectionId) -> Option<&str> {
        match self.login_of(connection) {
            Login::Anonymous => None,
            Login::User(user) => Some(&user.name),
            Login::Revoked(name) => Some(name),
        }
    }

    fn address_of(&self, connection: ConnectionId) -> &str {
        self.origins.get(&connection).map_or("", |origin| &origin.address)
    }
}
