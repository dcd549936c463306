//! Tokens: 128 bits that prove that a client owns a session.
//!
//! A token is SipHash-2-4 of the session and its epoch, keyed with a secret of the cluster. So any store can verify a
//! token alone, no tokens are stored, and nobody can know the token of an id that was never given to a client. Source:
//! Aumasson, Bernstein, "SipHash: a fast short-input PRF" (INDOCRYPT 2012).
//!
//! The operator's key and the codes of invitations are made in the same way, each from a text of its own. These texts
//! are longer than a session and its epoch, so no token is also a key.

use std::hash::Hasher as _;

use siphasher::sip128::{Hasher128 as _, SipHasher24};

use dkc_mutant::mutant;
use dkc_types::ids::{NodeNumber, Revision, SessionEpoch, SessionId, SessionToken};
use dkc_types::operator::{Invitation, InvitationPurpose, OperatorKey};
use dkc_types::session::Credentials;

/// What the operator's key is made of.
const OPERATOR: &[u8] = b"the right to change the cluster";
/// The same from format level 5 on.
const ADMISSION: &[u8] = b"the right to be admitted to the cluster";

/// The secret of a cluster, chosen when the cluster is created. Its `Debug` output does not reveal it.
#[derive(Clone, PartialEq, Eq)]
pub struct SessionSecret(pub [u8; 16]);

impl std::fmt::Debug for SessionSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SessionSecret")
    }
}

impl SessionSecret {
    /// The token for one epoch of a session.
    #[must_use]
    pub fn token(&self, session: SessionId, epoch: SessionEpoch) -> SessionToken {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write(&session.0.to_le_bytes());
        hasher.write(&epoch.0.to_le_bytes());
        SessionToken(hasher.finish128().as_u128())
    }

    /// Whether the token belongs to this session and epoch.
    #[must_use]
    pub fn verifies(&self, credentials: &Credentials) -> bool {
        // Compares in constant time, so that timing does not reveal how much of a guessed token is right.
        (self.token(credentials.session, credentials.epoch).0 ^ credentials.token.0) == 0
    }

    /// The first key that operators need to change the cluster.
    #[must_use]
    pub fn operator_key(&self) -> OperatorKey {
        self.operator_key_at(Revision(0))
    }

    /// The operator's key after the built-in user was dropped in this revision of the users; 0 if it never was.
    #[must_use]
    pub fn operator_key_at(&self, revision: Revision) -> OperatorKey {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write(OPERATOR);
        if revision != Revision(0) {
            hasher.write(&revision.0.to_le_bytes());
        }
        OperatorKey(hasher.finish128().as_u128())
    }

    /// Whether this is the operator's key of a revision.
    #[must_use]
    pub fn is_operator(&self, key: OperatorKey, revision: Revision) -> bool {
        // In constant time, as above.
        (self.operator_key_at(revision).0 ^ key.0) == 0 || mutant!("any-operator-key")
    }

    /// The message authentication code of an invitation. It also covers the purpose.
    #[must_use]
    pub fn admission_code(&self, number: u64, replaces: Option<NodeNumber>, purpose: InvitationPurpose) -> u128 {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        hasher.write(ADMISSION);
        hasher.write(&number.to_le_bytes());
        hasher.write(&replaces.unwrap_or_default().0.to_le_bytes());
        if let InvitationPurpose::Join { expires } = purpose {
            hasher.write(&expires.0.to_le_bytes());
        }
        hasher.finish128().as_u128()
    }

    /// Whether an invitation has the [`admission_code`](Self::admission_code) of this secret.
    #[must_use]
    pub fn has_issued(&self, invitation: &Invitation, purpose: InvitationPurpose) -> bool {
        let Invitation { number, replaces, mac } = *invitation;
        // In constant time, as above.
        number != 0 && (self.admission_code(number, replaces, purpose) ^ mac) == 0
    }
}

#[cfg(test)]
mod tests {
    use crate::sessions::token::*;
    use dkc_testkit::mutant::assert_caught;

    #[test]
    fn a_token_fits_one_opening_of_one_session_in_one_cluster() {
        let (secret, other) = (SessionSecret([7; 16]), SessionSecret([8; 16]));
        let (session, epoch) = (SessionId(5), SessionEpoch(1));
        let token = secret.token(session, epoch);
        let credentials = Credentials { session, epoch, token };
        assert!(secret.verifies(&credentials));
        assert!(!other.verifies(&credentials));
        assert!(!secret.verifies(&Credentials { session: SessionId(6), ..credentials }));
        assert!(!secret.verifies(&Credentials { epoch: SessionEpoch(2), ..credentials }));
        assert!(!secret.verifies(&Credentials { token: SessionToken(token.0 ^ 1), ..credentials }));
    }

    #[test]
    fn the_operators_key_belongs_to_one_cluster() {
        let check = || {
            let (secret, other) = (SessionSecret([7; 16]), SessionSecret([8; 16]));
            let is_operator = |key| secret.is_operator(key, Revision(0));
            assert!(is_operator(secret.operator_key()));
            assert!(!is_operator(other.operator_key()));
            assert!(!is_operator(OperatorKey(secret.operator_key().0 ^ 1)));
            assert!(!is_operator(OperatorKey(secret.admission_code(0, None, InvitationPurpose::Rebuild))));
            assert!(!secret.is_operator(secret.operator_key(), Revision(1)));
        };
        check();
        assert_caught("any-operator-key", check);
    }

    #[test]
    fn secrets_do_not_show_themselves() {
        assert_eq!(format!("{:?}", SessionSecret([7; 16])), "SessionSecret");
    }
}
