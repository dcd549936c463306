//! Logins: whose token it is, and which user a connection belongs to.
//!
//! A token carries the revision of the users in which it was created. So a node that is behind does not call a new token
//! wrong, which clients would take as final. It says that it cannot tell, and they try again.

use std::sync::Arc;

use super::Denial;
use super::audit::{AuditEvent, AuditKind};
use crate::cluster::state::ClusterState;
use crate::gateway::{ConnectionId, Gateway};
use crate::mutant::mutant;
use crate::sessions::token::SessionSecret;
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, Revision};
pub use crate::types::user::LoginError;
use crate::types::user::{OPERATOR, Right, Rights, Token};

/// The user that a token belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The name.
    pub name: String,
    /// The rights.
    pub rights: Rights,
    /// Tells it from earlier and later users with this name.
    revision: Revision,
    /// Whether it is the first token of the built-in user, at a node that has no cluster state. That token may have been
    /// replaced, so it has only the right `monitor` until the state arrives.
    pub is_provisional: bool,
}

/// Where a connection comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientOrigin {
    /// The client's address, for the audit log.
    pub address: String,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
}

/// The login state of a connection.
#[derive(Clone, Debug, Default)]
pub(in crate::gateway) enum Login {
    #[default]
    Anonymous,
    User(Arc<Identity>),
    /// The user with this name was dropped. The connection is about to be closed.
    Revoked(String),
}

/// The present token of the built-in user. It follows from the secret, and changes each time that user is dropped.
#[must_use]
pub fn operator_token(secret: &SessionSecret, state: &ClusterState) -> Token {
    let revision = state.users().list().operator_revision;
    Token { revision, secret: secret.operator_key_at(revision).0 }
}

/// Finds the user of a token in a node's copy of the cluster state. `adopted_level` is the format level that the node
/// has saved: it shows whether a node without a copy may have lost users.
///
/// # Errors
/// The token is wrong, or the node cannot tell yet.
pub fn authenticate(
    secrets: &[SessionSecret],
    state: &ClusterState,
    adopted_level: FormatLevel,
    token: Token,
) -> Result<Identity, LoginError> {
    let users = state.users();
    let lacks_state = state.is_empty() && adopted_level >= FormatLevel::CALLS && !mutant!("lost-state-has-no-users");
    let revision = users.list().operator_revision;
    if secrets.iter().any(|secret| secret.is_operator(token.operator_key(), revision)) {
        return Ok(Identity::operator(revision, lacks_state));
    }
    if let Some(user) = users.with_hash(token.hash()) {
        let (name, rights) = (user.name.clone(), user.rights.clone());
        return Ok(Identity { name, rights, revision: user.revision, is_provisional: false });
    }
    let is_behind = token.revision > users.revision() && !mutant!("new-tokens-called-wrong");
    Err(if is_behind || lacks_state { LoginError::NotYetKnown } else { LoginError::Wrong })
}

impl Identity {
    fn operator(revision: Revision, is_provisional: bool) -> Identity {
        let rights = Rights::of(if is_provisional { Right::Monitor } else { Right::Admin });
        Identity { name: OPERATOR.into(), rights, revision, is_provisional }
    }
}

impl Gateway {
    /// Notes where a connection comes from. It may be called again when more is known.
    pub fn connect(&mut self, connection: ConnectionId, origin: ClientOrigin) {
        self.origins.insert(connection, origin);
    }

    /// Whether a connection uses TLS.
    #[must_use]
    pub fn is_encrypted(&self, connection: ConnectionId) -> bool {
        self.origins.get(&connection).is_some_and(|origin| origin.is_encrypted)
    }

    /// Whether the client port is secure, so that clients have to log in.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.config.requires_login
    }

    /// Whether a connection belongs to a user.
    #[must_use]
    pub fn is_logged_in(&self, connection: ConnectionId) -> bool {
        matches!(self.login_of(connection), Login::User(_))
    }

    /// Finds the user of a token. Nobody is logged in.
    ///
    /// # Errors
    /// The token is wrong, or this node cannot tell yet.
    pub fn authenticate(&self, token: Token) -> Result<Identity, LoginError> {
        authenticate(&self.config.operator_secrets, &self.cluster, self.config.adopted_level, token)
    }

    /// Logs in a client of the Redis protocol, which has sent `Hello` before. `name` is the user that it claims to be, if
    /// any. `token` is `None` if its password is not even a token. After an error the previous login stays.
    ///
    /// # Errors
    /// The token is wrong or belongs to another user, or this node cannot tell yet.
    pub fn log_in(
        &mut self,
        connection: ConnectionId,
        name: Option<&[u8]>,
        token: Option<Token>,
    ) -> Result<(), LoginError> {
        let user =
            token.ok_or(LoginError::Wrong).and_then(|token| self.authenticate(token)).and_then(|user| match name {
                Some(name) if name != user.name.as_bytes() => Err(LoginError::Wrong),
                // Redis libraries do not repeat a command, but they do connect again.
                _ if user.is_provisional => Err(LoginError::NotYetKnown),
                _ => Ok(user),
            });
        self.finish_login(connection, user)
    }

    /// The connection becomes anonymous again.
    pub fn log_out(&mut self, connection: ConnectionId) {
        if let Some(state) = self.connections.get_mut(&connection) {
            state.login = Login::Anonymous;
        }
    }

    /// Logs in with the token of a `Hello`. Returns false if it has refused the request, and closed the connection.
    pub(in crate::gateway) fn log_in_by_hello(&mut self, connection: ConnectionId, id: u64, token: Token) -> bool {
        let Err(error) = self.finish_login(connection, self.authenticate(token)) else { return true };
        let Denial { code, text } = error.into();
        self.reply_error(connection, id, code, &text, true);
        false
    }

    fn finish_login(&mut self, connection: ConnectionId, user: Result<Identity, LoginError>) -> Result<(), LoginError> {
        if let Err(error) = &user {
            // The name that the client claims is left out: it may be a token in the wrong field.
            let detail = match error {
                LoginError::Wrong => "wrong token",
                LoginError::NotYetKnown => "a token that this node does not know yet",
            };
            self.audit(AuditEvent::new(AuditKind::FailedLogin, None, self.address_of(connection), detail.into()));
        }
        let login = Login::User(Arc::new(user?));
        self.connections.entry(connection).or_default().login = login;
        Ok(())
    }

    pub(super) fn login_of(&self, connection: ConnectionId) -> &Login {
        self.connections.get(&connection).map_or(&Login::Anonymous, |state| &state.login)
    }

    pub(super) fn user_name(&self, connection: ConnectionId) -> Option<&str> {
        match self.login_of(connection) {
            Login::Anonymous => None,
            Login::User(user) => Some(&user.name),
            Login::Revoked(name) => Some(name),
        }
    }

    pub(super) fn address_of(&self, connection: ConnectionId) -> &str {
        self.origins.get(&connection).map_or("", |origin| &origin.address)
    }

    /// The cluster state has changed. Closes the connections of dropped users, and confirms provisional logins.
    pub(in crate::gateway) fn review_logins(&mut self) {
        let mut revoked = Vec::new();
        for (connection, state) in &mut self.connections {
            let Login::User(user) = &state.login else { continue };
            if self.cluster.users().revision_of(&user.name) != Some(user.revision)
                && !mutant!("dropped-users-stay-connected")
            {
                state.login = Login::Revoked(user.name.clone());
                revoked.push(*connection);
            } else if user.is_provisional {
                state.login = Login::User(Arc::new(Identity::operator(user.revision, false)));
            }
        }
        if revoked.is_empty() {
            return;
        }
        // An admin may drop its own user, and has to learn whether that has reached all nodes.
        let waiting = self.connections_changing_users();
        for connection in revoked.into_iter().filter(|connection| !waiting.contains(connection)) {
            self.frame_error(
                connection,
                Some(0),
                ErrorCode::Unauthenticated,
                "the user of this connection was dropped",
            );
        }
    }
}
