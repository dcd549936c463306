//! The rights of a connection, and the requests that they allow.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::join;
use super::login::{ClientOrigin, Identity, Login, NO_MAJORITY};
use crate::gateway::ConnectionId;
use crate::gateway::view::GatewayView;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, NamespaceId};
use dkc_types::namespace::Namespace;
use dkc_types::operator::OperatorKey;
use dkc_types::session::namespace_of_session;
use dkc_types::user::{LoginError, Right, Rights};
use dkc_types::viewer::Viewer;
use dkc_wire::calls::admission::Admit;
use dkc_wire::client::Request;
use dkc_wire::spec::Access;

/// Why a request is not admitted.
pub(crate) struct Denial {
    pub(crate) code: ErrorCode,
    pub(crate) text: String,
}

impl Denial {
    fn new(code: ErrorCode, text: impl Into<String>) -> Denial {
        Denial { code, text: text.into() }
    }

    /// It does not name the namespace: the user may know only its number.
    fn forbidden(user: &Identity, right: Right, place: &str) -> Denial {
        let only_increments = user.rights.has(Right::Increment) && !user.rights.has(Right::Count);
        let why = match right {
            Right::Count if only_increments => ", which is needed to lower, cap, set, expire or delete",
            // A session is opened before the first write, whose namespace it does not know.
            Right::Increment if place.is_empty() => {
                ", which every write needs; setting or deleting counts needs `count`, and changing limits and top-ups \
                 needs `bill`"
            }
            Right::Bill => ", which is needed to close, correct or erase, and to change limits and top-ups",
            _ => "",
        };
        let text = format!(
            "user {} does not have the `{}` permission{place}{why}; an admin can grant it with `dkc user set`",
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

/// A connection with its login.
pub(crate) struct Caller<'a> {
    pub(super) now: Micros,
    pub(super) view: &'a GatewayView,
    pub(super) connection: ConnectionId,
    pub(super) login: &'a Login,
    pub(super) origins: &'a BTreeMap<ConnectionId, ClientOrigin>,
}

impl Caller<'_> {
    pub(crate) fn is_logged_in(&self) -> bool {
        matches!(self.login, Login::User(_))
    }

    pub(crate) fn is_revoked(&self) -> bool {
        matches!(self.login, Login::Revoked(_))
    }

    /// Whether the connection may read the namespace of a session name.
    pub(crate) fn may_see_session(&self, name: &[u8]) -> bool {
        self.satisfies(|rights| matches!(self.has_in(rights, Right::Read, namespace_of_session(name)), Ok(Some(true))))
    }

    /// Whether the connection has a right in the namespace with this name; `None` is the default namespace.
    pub(crate) fn may(&self, right: Right, namespace: Option<&str>) -> bool {
        self.satisfies(|rights| {
            let (owner, is_companion) = namespace.map(|name| self.view.namespaces.owner_of(name)).unzip();
            rights.has_in(if is_companion == Some(true) { right.in_companion() } else { right }, owner)
        })
    }

    /// For each of [`Right::ALL`], whether the user is known to lack it. A provisional login may still gain all.
    pub(crate) fn missing_rights(&self) -> [bool; Right::ALL.len()] {
        Right::ALL
            .map(|right| matches!(self.login, Login::User(user) if !user.is_provisional && !user.rights.has(right)))
    }

    /// The connection as the reader of a status.
    pub(crate) fn viewer(&self) -> Viewer {
        match self.login {
            Login::User(user) => Viewer::User(Arc::new(user.rights.clone())),
            Login::Anonymous if !self.view.config.requires_login => Viewer::Operator,
            Login::Anonymous | Login::Revoked(_) => Viewer::User(Arc::default()),
        }
    }

    /// Whether the rights of the connection pass a test. On an open port, a client without a login passes every one.
    fn satisfies(&self, test: impl FnOnce(&Rights) -> bool) -> bool {
        match self.login {
            Login::Anonymous => !self.view.config.requires_login,
            Login::User(user) => test(&user.rights),
            Login::Revoked(_) => false,
        }
    }

    /// Decides whether the connection may send a request.
    #[inline]
    pub(crate) fn authorize(&self, request: &Request<'_>, access: Access<'_>) -> Result<(), Denial> {
        match self.login {
            Login::Anonymous if !self.view.config.requires_login || self.connection == ConnectionId::PROBE => {
                self.authorize_on_open_port(access)
            }
            Login::Anonymous => self.authorize_before_login(access),
            // Enough to see why the cluster has not formed, and to give a cluster of the first format level its state.
            Login::User(user) if user.is_provisional => match request {
                Request::Status | Request::Finalize { .. } => Ok(()),
                _ => Err(Denial::new(ErrorCode::Unavailable, NO_MAJORITY)),
            },
            Login::User(user) => self.authorize_user(user, access),
            Login::Revoked(_) => Err(LoginError::Wrong.into()),
        }
    }

    #[inline]
    fn authorize_on_open_port(&self, access: Access<'_>) -> Result<(), Denial> {
        match access {
            Access::Anyone
            | Access::AnyUser
            | Access::Cluster(_)
            | Access::Namespace(..)
            | Access::Queries(_)
            | Access::NamespaceNamed(..)
            | Access::AllNamespaces(_)
            | Access::SessionName(..) => Ok(()),
            Access::Operator => Err(Denial::new(
                ErrorCode::Forbidden,
                "this needs a login as an admin; on a node of this cluster, `dkc-server credentials` prints one",
            )),
            Access::OperatorKey(key) => self.check_operator_key(key),
            Access::Join(call) => self.check_join(call),
        }
    }

    fn authorize_before_login(&self, access: Access<'_>) -> Result<(), Denial> {
        match access {
            Access::Anyone => Ok(()),
            Access::Join(call) => self.check_join(call),
            Access::AnyUser
            | Access::Cluster(_)
            | Access::Namespace(..)
            | Access::Queries(_)
            | Access::NamespaceNamed(..)
            | Access::AllNamespaces(_)
            | Access::SessionName(..)
            | Access::Operator
            | Access::OperatorKey(_) => Err(Denial::new(
                ErrorCode::Unauthenticated,
                "this port needs a login; use the credentials that `dkc user create` or `dkc-server credentials` \
                 prints",
            )),
        }
    }

    /// Decides by the rights of a user that has logged in. A denial names the missing right, and where it is missing.
    fn authorize_user(&self, user: &Identity, access: Access<'_>) -> Result<(), Denial> {
        let rights = &user.rights;
        let require =
            |has_it: bool, right, place| if has_it { Ok(()) } else { Err(Denial::forbidden(user, right, place)) };

        match access {
            Access::Anyone | Access::AnyUser => Ok(()),
            Access::Cluster(right) => require(rights.has(right), right, ""),
            Access::AllNamespaces(right) => require(rights.has_everywhere(right), right, " in all namespaces"),

            // Rights in one namespace.
            Access::NamespaceNamed(right, name) => {
                require(rights.has_in(right, Some(name)), right, " in this namespace")
            }
            Access::Namespace(right, id) => {
                let right = self.needed_in(rights, right, id)?;
                // The number of a dropped namespace is never used again. The request gets the usual reply.
                let has_it = self.has_in(rights, right, id)?.unwrap_or(true);
                require(
                    has_it,
                    right,
                    if id == NamespaceId::DEFAULT { " in the default namespace" } else { " in this namespace" },
                )
            }
            Access::Queries(call) => {
                let mut namespaces = call.queries.iter().map(|(scope, _)| scope.namespace);
                namespaces.try_for_each(|id| self.authorize_user(user, Access::Namespace(Right::Read, id)))
            }
            Access::SessionName(..) if mutant!("session-names-belong-to-all") => Ok(()),
            Access::SessionName(right, name) => {
                let has_it = self.has_in(rights, right, namespace_of_session(name))?.unwrap_or(false);
                require(has_it, right, " in the namespace of this session name")
            }

            // Requests of operators and of new nodes. An admin needs no operator's key.
            Access::OperatorKey(key) if self.check_operator_key(key).is_ok() => Ok(()),
            Access::Operator | Access::OperatorKey(_) => require(rights.has(Right::Admin), Right::Admin, ""),
            Access::Join(call) => self.check_join(call),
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
        Ok(self.find(id)?.map(|namespace| rights.has_in(right, Some(namespace.owner_name()))))
    }

    /// The right that a request needs in a namespace, if it needs `right` in an ordinary one.
    ///
    /// # Errors
    /// It depends on the role of the namespace, which this node has not learned yet.
    #[inline]
    fn needed_in(&self, rights: &Rights, right: Right, id: NamespaceId) -> Result<Right, Denial> {
        if id == NamespaceId::DEFAULT || right.in_companion() == right || rights.has(Right::Bill) {
            return Ok(right);
        }
        if mutant!("companions-need-only-count") {
            return Ok(right);
        }
        // A user who is refused in any namespace need not wait until this node knows the role.
        let namespace = if rights.has(right) { self.find(id)? } else { self.view.namespaces.all().find(id) };
        Ok(if namespace.is_some_and(|one| one.metering.is_companion()) { right.in_companion() } else { right })
    }

    /// A namespace, or `None` if it was dropped.
    ///
    /// # Errors
    /// This node has not learned of it yet.
    fn find(&self, id: NamespaceId) -> Result<Option<&Namespace>, Denial> {
        match self.view.namespaces.all().find(id) {
            None if !self.view.namespaces.all().was_dropped(id) && !mutant!("unknown-namespaces-passed-on") => {
                Err(Denial::new(ErrorCode::Unavailable, "this node has not yet learned of the namespace; try again"))
            }
            found => Ok(found),
        }
    }

    fn check_operator_key(&self, key: OperatorKey) -> Result<(), Denial> {
        match self.view.authenticate(key.into()) {
            Ok(user) if user.is_provisional => Err(Denial::new(ErrorCode::Unavailable, NO_MAJORITY)),
            Ok(user) if user.rights.has(Right::Admin) => Ok(()),
            Ok(_) | Err(_) => Err(Denial::new(
                ErrorCode::Refused,
                "the operator's key is wrong; on a node of this cluster, `dkc-server operator-key` prints it",
            )),
        }
    }

    #[cold]
    fn check_join(&self, call: &Admit) -> Result<(), Denial> {
        let now = self.view.clock.map(|clock| clock.seconds(self.now));
        let is_encrypted = self.origins.get(&self.connection).is_some_and(|origin| origin.is_encrypted);
        join::check(&self.view.config.operator_secrets, now, is_encrypted, call)
            .map_err(|error| Denial::new(error.code(), error.to_string()))
    }
}
