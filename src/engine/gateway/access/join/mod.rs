//! The admission of a new node, from format level 5 on.
//!
//! An invitation does not contain the cluster's secret. The new node gets the secret in the reply to [`Admit`], and
//! only if all of this holds:
//!
//! | rule | without it |
//! |---|---|
//! | the connection is encrypted | the secret crosses the network in clear |
//! | a node with an accepted secret has made the invitation | anybody joins |
//! | the invitation has not expired, by the cluster's clock | a forgotten file is a key for ever |
//! | it expires within 25 hours | a clock that is ahead makes a key for as long |
//! | the node shows the proof of its id ([`identity_of`]) | a used invitation and the id of its node get the secret |
//! | no other node has used the invitation; the meta shard checks that | one invitation admits many nodes |
//! | this node is not in a rotation | an old disk invites itself, and gets the new secret |
//!
//! The gateway sends only the node's description to the meta shard, and adds the secret to the reply itself. So neither
//! the secret nor the proof crosses a link between nodes, or gets into the log.
//!
//! A node that rebuilds itself has the secret already, and gets none. So it is admitted during a rotation, too.
//! A node that is invited during a rotation gets the secrets from the operator, and sends the same request.

use crate::sessions::join::identity_of;
use crate::sessions::token::SessionSecret;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::{INVITATION_SECONDS, INVITATION_SECONDS_MAX};
use dkc_types::operator::InvitationPurpose;
use dkc_wire::calls::admission::{Admit, GrantedSecrets};

/// Why a gateway does not pass a request to join on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("a node is admitted only over TLS")]
    NotEncrypted,
    #[error(
        "no node of this cluster created this invitation, or the secret has been rotated; create a new one with \
         `dkc-server invite`"
    )]
    Forged,
    #[error(
        "the invitation has expired; create a new one with `dkc-server invite`. If the invitation is new, check the \
         clock of the inviting node"
    )]
    Expired,
    #[error(
        "the invitation comes from a clock that is {hours_ahead} h or more ahead of the cluster's; delete the file, \
         correct the clock of the inviting node, and create a new one with `dkc-server invite`"
    )]
    ClockAhead { hours_ahead: u64 },
    #[error("this node does not know the cluster's time yet, so it cannot check the invitation")]
    NoClock,
    #[error("the request has the id of another node")]
    WrongProof,
    #[error(
        "the cluster's secret is being rotated; create a new invitation with `dkc-server invite --secret FILE`, on a \
         node that has the new secret"
    )]
    Rotating,
}

impl JoinError {
    pub(crate) fn code(self) -> ErrorCode {
        if self == JoinError::NoClock { ErrorCode::Unavailable } else { ErrorCode::Refused }
    }
}

/// Checks a request for admission. `accepted` are the secrets of this node, and `now` is the cluster's time, if it is
/// known.
pub(crate) fn check(
    accepted: &[SessionSecret],
    now: Option<UnixSeconds>,
    is_encrypted: bool,
    call: &Admit,
) -> Result<(), JoinError> {
    let Admit { invitation, purpose, proof, description } = call;
    if !is_encrypted && !mutant!("admitted-in-plain-text") {
        return Err(JoinError::NotEncrypted);
    }
    if !accepted.iter().any(|secret| secret.has_issued(invitation, *purpose)) {
        return Err(JoinError::Forged);
    }
    if identity_of(*proof) != (description.node, description.incarnation) && !mutant!("id-taken-for-proof") {
        return Err(JoinError::WrongProof);
    }

    // A node that rebuilds itself gets no secret, so the remaining rules do not apply to it.
    let InvitationPurpose::Join { expires } = *purpose else { return Ok(()) };
    if accepted.len() > 1 && !mutant!("admitted-during-a-rotation") {
        return Err(JoinError::Rotating);
    }

    // The inviting node has chosen the expiry by its own clock, which may be wrong in either direction.
    let seconds_left = expires.0.saturating_sub(now.ok_or(JoinError::NoClock)?.0);
    if seconds_left == 0 && !mutant!("expired-invitations-accepted") {
        return Err(JoinError::Expired);
    }
    if seconds_left > INVITATION_SECONDS_MAX && !mutant!("long-invitations-accepted") {
        return Err(JoinError::ClockAhead { hours_ahead: (seconds_left - INVITATION_SECONDS) / 3_600 });
    }
    Ok(())
}

/// The secrets for a node that the meta shard has admitted.
pub(crate) fn grant(
    session: &SessionSecret,
    accepted: &[SessionSecret],
    purpose: InvitationPurpose,
) -> Option<GrantedSecrets> {
    match purpose {
        InvitationPurpose::Join { .. } => Some(GrantedSecrets { session: session.0, signing: accepted.first()?.0 }),
        InvitationPurpose::Rebuild => None,
    }
}

#[cfg(test)]
mod tests;
