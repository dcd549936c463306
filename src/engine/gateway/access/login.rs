//! Logins: whose token it is, and which user a connection belongs to.
//!
//! A token carries the revision of the users in which it was created. So a node that is behind does not call a new
//! token wrong, which clients would take as final. It says that it cannot tell, and they try again.

use std::sync::Arc;

use crate::sessions::token::SessionSecret;
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::ids::Revision;
pub use dkc_types::user::{LoginError, NO_MAJORITY};
use dkc_types::user::{OPERATOR, Right, Rights, Token, User};

/// The user that a token belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The name.
    pub name: String,
    /// The rights.
    pub rights: Rights,
    /// The namespace of its Redis counters; `None` is the default namespace.
    pub home: Option<String>,
    /// Tells it from earlier and later users with this name.
    pub(in crate::gateway) revision: Revision,
    /// Whether it is the first token of the built-in user, at a node that has no cluster state. That token may have
    /// been replaced, so it has only the right `monitor` until the state arrives.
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
pub(crate) enum Login {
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

/// Finds the user of a token in a node's copy of the cluster state.
///
/// # Errors
/// The token is wrong, or the node cannot tell yet.
pub fn authenticate(secrets: &[SessionSecret], state: &ClusterState, token: Token) -> Result<Identity, LoginError> {
    let users = state.users();
    let lacks_state = state.is_empty() && !mutant!("lost-state-has-no-users");

    let revision = users.list().operator_revision;
    if secrets.iter().any(|secret| secret.is_operator(token.operator_key(), revision)) {
        return Ok(Identity::operator(revision, lacks_state));
    }
    if let Some(user) = users.with_hash(token.hash()) {
        return Ok(Identity::of(user));
    }

    // Clients take a wrong token as final, so a node that may lack the user does not say so.
    let is_behind = token.revision > users.revision() && !mutant!("new-tokens-called-wrong");
    Err(if is_behind || lacks_state { LoginError::NotYetKnown } else { LoginError::Wrong })
}

impl Identity {
    pub(super) fn of(user: &User) -> Identity {
        Identity {
            name: user.name.clone(),
            rights: user.rights.clone(),
            home: user.home().map(str::to_owned),
            revision: user.revision,
            is_provisional: false,
        }
    }

    pub(super) fn operator(revision: Revision, is_provisional: bool) -> Identity {
        let rights = Rights::of(if is_provisional { Right::Monitor } else { Right::Admin });
        Identity { name: OPERATOR.into(), rights, home: None, revision, is_provisional }
    }
}
