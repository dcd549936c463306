//! Access control. The requests of all protocols pass the gateway, so rights are checked here, and nowhere else.
//!
//! | file | what it decides |
//! |---|---|
//! | `mod` | whether a connection may send a request, by the request's row in `wire::spec` |
//! | `login` | whose token it is, and when a login ends |
//! | `listing` | which names of sessions a user sees |
//! | `users` | when a change of the users has reached every node |
//! | `audit` | what goes into the audit log |
//!
//! A node decides by its own copy of the cluster state, so it needs no quorum for that. A request that was admitted before
//! its user was dropped runs to its end.

pub mod audit;
mod listing;
pub mod login;
pub(super) mod users;

use super::{ConnectionId, Gateway, admission};
use crate::mutant::mutant;
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, NamespaceId};
use crate::types::operator::{Invitation, OperatorKey};
use crate::types::session::namespace_of_session;
use crate::types::user::{LoginError, Right, Rights};
use crate::wire::calls::admission::Admit;
use crate::wire::client::Request;
use crate::wire::spec::Access;
use login::{Identity, Login};

/// Why a request is not admitted.
pub(super) struct Denial {
    pub(super) code: ErrorCode,
    pub(super) text: String,
}

impl Denial {
    fn new(code: ErrorCode, text: impl Into<String>) -> Denial {
        Denial { code, text: text.into() }
    }

    /// It does not name the namespace: the user may know only its number.
    fn forbidden(user: &Identity, right: Right, place: &str) -> Denial {
        let text = format!(
            "user {} lacks the right `{}`{place}; an admin can create a user that has it",
            user.name,
            right.name()
        );
        Denial::new(ErrorCode::Forbidden, text)
    }
}

impl From<LoginError> for Denial {
    fn from(error: LoginError) -> Denial {
        let code = match error {
            LoginError::Wrong => ErrorCode::Unauthenticated,
            LoginError::NotYetKnown => ErrorCode::Unavailable,
        };
        Denial::new(code, error.to_string())
    }
}

impl Gateway {
    /// Whether a connection has a right in the namespace with this name; `None` is the default namespace.
    #[must_use]
    pub fn may(&self, connection: ConnectionId, right: Right, namespace: Option<&str>) -> bool {
        self.satisfies(connection, |rights| rights.has_in(right, namespace))
    }

    /// Whether the rights of a connection pass a test. On an open port, a client without a login passes every one.
    fn satisfies(&self, connection: ConnectionId, test: impl FnOnce(&Rights) -> bool) -> bool {
        match self.login_of(connection) {
            Login::Anonymous => !self.config.requires_login,
            Login::User(user) => test(&user.rights),
            Login::Revoked(_) => false,
        }
    }

    /// Decides whether a connection with this login may send a request.
    #[inline]
    pub(super) fn authorize(
        &self,
        (connection, login): (ConnectionId, &Login),
        request: &Request<'_>,
        access: Access<'_>,
    ) -> Result<(), Denial> {
        match login {
            Login::Anonymous if !self.config.requires_login || connection == ConnectionId::PROBE => {
                self.authorize_on_open_port(connection, access)
            }
            Login::Anonymous => self.authorize_before_login(connection, access),
            // Enough to see why the cluster has not formed, and to give a cluster of the first format level its state.
            Login::User(user) if user.is_provisional => match request {
                Request::Status | Request::Finalize { .. } => Ok(()),
                _ => Err(LoginError::NotYetKnown.into()),
            },
            Login::User(user) => self.authorize_user(connection, user, access),
            Login::Revoked(_) => Err(LoginError::Wrong.into()),
        }
    }

    #[inline]
    fn authorize_on_open_port(&self, connection: ConnectionId, access: Access<'_>) -> Result<(), Denial> {
        match access {
            Access::Anyone
            | Access::AnyUser
            | Access::Cluster(_)
            | Access::Namespace(..)
            | Access::NamespaceNamed(..)
            | Access::AllNamespaces(_)
            | Access::SessionName(_) => Ok(()),
            Access::Operator => Err(Denial::new(
                ErrorCode::Forbidden,
                "this needs a login as an admin; on a node of this cluster, `dkc-server credentials` prints one",
            )),
            Access::OperatorKey(key) => self.check_operator_key(key),
            Access::Invitation(invitation) => self.check_invitation(invitation),
            Access::Admission(call) => self.check_admission(connection, call),
        }
    }

    fn authorize_before_login(&self, connection: ConnectionId, access: Access<'_>) -> Result<(), Denial> {
        match access {
            Access::Anyone => Ok(()),
            Access::Invitation(invitation) => self.check_invitation(invitation),
            Access::Admission(call) => self.check_admission(connection, call),
            Access::AnyUser
            | Access::Cluster(_)
            | Access::Namespace(..)
            | Access::NamespaceNamed(..)
            | Access::AllNamespaces(_)
            | Access::SessionName(_)
            | Access::Operator
            | Access::OperatorKey(_) => Err(Denial::new(
                ErrorCode::Unauthenticated,
                "this port needs a login; use the credentials that `dkc user create` or `dkc-server credentials` prints",
            )),
        }
    }

    fn authorize_user(&self, connection: ConnectionId, user: &Identity, access: Access<'_>) -> Result<(), Denial> {
        let rights = &user.rights;
        let require =
            |has_it: bool, right, place| if has_it { Ok(()) } else { Err(Denial::forbidden(user, right, place)) };
        match access {
            Access::Anyone | Access::AnyUser => Ok(()),
            Access::Cluster(right) => require(rights.has(right), right, ""),
            Access::AllNamespaces(right) => require(rights.has_everywhere(right), right, " in all namespaces"),
            Access::NamespaceNamed(right, name) => {
                require(rights.has_in(right, Some(name)), right, " in this namespace")
            }
            Access::Namespace(right, id) => {
                // The number of a dropped namespace is never used again. The request gets the usual reply.
                let has_it = self.has_in(rights, right, id)?.unwrap_or(true);
                require(
                    has_it,
                    right,
                    if id == NamespaceId::DEFAULT { " in the default namespace" } else { " in this namespace" },
                )
            }
            Access::SessionName(_) if mutant!("session-names-belong-to-all") => Ok(()),
            Access::SessionName(name) => {
                let has_it = self.has_in(rights, Right::Count, namespace_of_session(name))?.unwrap_or(false);
                require(has_it, Right::Count, " in the namespace of this session name")
            }
            Access::OperatorKey(key) if self.check_operator_key(key).is_ok() => Ok(()),
            Access::Operator | Access::OperatorKey(_) => require(rights.has(Right::Admin), Right::Admin, ""),
            Access::Invitation(invitation) => self.check_invitation(invitation),
            Access::Admission(call) => self.check_admission(connection, call),
        }
    }

    /// Whether a user has a right in a namespace. `None` if that depends on its name, and it was dropped.
    ///
    /// # Errors
    /// It depends on the name, which this node has not learned yet.
    fn has_in(&self, rights: &Rights, right: Right, id: NamespaceId) -> Result<Option<bool>, Denial> {
        if id == NamespaceId::DEFAULT || rights.has_everywhere(right) || !rights.has(right) {
            return Ok(Some(rights.has_in(right, None)));
        }
        match self.namespaces.all().find(id) {
            Some(namespace) => Ok(Some(rights.has_in(right, Some(&namespace.name)))),
            None if self.namespaces.all().was_dropped(id) || mutant!("unknown-namespaces-passed-on") => Ok(None),
            None => {
                Err(Denial::new(ErrorCode::Unavailable, "this node has not yet learned of the namespace; try again"))
            }
        }
    }

    fn check_operator_key(&self, key: OperatorKey) -> Result<(), Denial> {
        match self.authenticate(key.into()) {
            Ok(user) if user.is_provisional => Err(LoginError::NotYetKnown.into()),
            Ok(user) if user.rights.has(Right::Admin) => Ok(()),
            Ok(_) | Err(_) => Err(Denial::new(
                ErrorCode::Refused,
                "the operator's key is wrong; on a node of this cluster, `dkc-server operator-key` prints it",
            )),
        }
    }

    fn check_invitation(&self, invitation: &Invitation) -> Result<(), Denial> {
        // Such a code never expires, and it has crossed the network in clear.
        // A node that has lost its cluster state still knows the level that it has adopted.
        if self.level().max(self.config.adopted_level) >= FormatLevel::CALLS && !mutant!("old-invitations-accepted") {
            let text = "this invitation is from before the upgrade; make another one with `dkc-server invite`";
            return Err(Denial::new(ErrorCode::Refused, text));
        }
        if self.config.operator_secrets.iter().any(|secret| secret.has_made(invitation)) {
            return Ok(());
        }
        let text = "no node of this cluster has made this invitation; make one with `dkc-server invite`";
        Err(Denial::new(ErrorCode::Refused, text))
    }

    #[cold]
    fn check_admission(&self, connection: ConnectionId, call: &Admit) -> Result<(), Denial> {
        let now = self.clock.map(|_| self.unix_time());
        admission::check(&self.config.operator_secrets, now, self.is_encrypted(connection), call)
            .map_err(|error| Denial::new(error.code(), error.to_string()))
    }

    /// Refuses a request that was not admitted.
    #[cold]
    pub(super) fn deny(&mut self, connection: ConnectionId, id: u64, request: &Request<'_>, denial: &Denial) {
        if !denial.code.is_transient() {
            self.audit_denial(connection, request, denial.code);
        }
        self.reply_error(connection, id, denial.code, &denial.text, denial.code == ErrorCode::Unauthenticated);
    }
}
