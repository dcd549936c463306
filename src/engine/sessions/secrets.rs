//! The secrets of a node, and the steps of their rotation.
//!
//! A new cluster has one secret. The cluster's CA, the operator's key, the codes of invitations and the session tokens
//! are all derived from it. A rotation replaces it for everything but the session tokens, which are no login: sessions
//! outlive the rotation.
//!
//! | after the step | signs with | also accepts |
//! |---|---|---|
//! | | old | |
//! | `add` | old | new |
//! | `use` | new | old |
//! | `prune` | new | |
//!
//! Every node finishes a step before any node takes the next one. So each node always accepts what the others sign.
//!
//! The new secret travels in a file. Over a link or through the log, an old disk that poses as a node would learn it.

use super::token::SessionSecret;
use dkc_mutant::mutant;

/// The secrets of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secrets {
    session: SessionSecret,
    signing: SessionSecret,
    /// Differs from `signing`.
    other: Option<SessionSecret>,
    /// Equals `signing` or `other`.
    added: Option<SessionSecret>,
}

/// Why a step of a rotation was refused. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RotationError {
    /// A node has two secrets at most.
    #[error("this node has two other secrets already; finish that rotation first, with `dkc-server secret prune`")]
    Unfinished,
    /// `use` came before `add`.
    #[error("this node does not have that secret; run `dkc-server secret add` on every node first")]
    NotAdded,
}

impl Secrets {
    /// The secrets of a cluster that was never rotated.
    #[must_use]
    pub fn new(first: SessionSecret) -> Secrets {
        Secrets { signing: first.clone(), session: first, other: None, added: None }
    }

    /// Secrets as they were saved or received.
    #[must_use]
    pub fn of(session: SessionSecret, signing: SessionSecret, other: Option<SessionSecret>) -> Secrets {
        Secrets { session, other: other.filter(|other| *other != signing), signing, added: None }
    }

    /// Marks the new secret of an unfinished rotation, as it was saved or received.
    #[must_use]
    pub fn with_added(self, added: Option<SessionSecret>) -> Secrets {
        let added = added.filter(|added| self.other.is_some() && self.accepted().any(|accepted| accepted == added));
        Secrets { added, ..self }
    }

    /// The new secret of an unfinished rotation. Node files below format level 7 do not record it.
    #[must_use]
    pub fn added(&self) -> Option<&SessionSecret> {
        self.added.as_ref()
    }

    /// The secret that an unfinished rotation replaces, if that is known. The cluster's first secret is never new.
    #[must_use]
    pub fn replaced(&self) -> Option<&SessionSecret> {
        [&self.signing, self.other.as_ref()?].into_iter().find(|secret| match &self.added {
            Some(added) => *secret != added,
            None => **secret == self.session,
        })
    }

    /// The key of session tokens: the cluster's first secret.
    #[must_use]
    pub fn session(&self) -> &SessionSecret {
        &self.session
    }

    /// The secret behind this node's certificate, and behind the invitations and the operator's key that it prints.
    #[must_use]
    pub fn signing(&self) -> &SessionSecret {
        &self.signing
    }

    /// The second accepted secret, during a rotation.
    #[must_use]
    pub fn other(&self) -> Option<&SessionSecret> {
        self.other.as_ref()
    }

    /// The secrets whose certificates, invitations and operator's keys are accepted. The signing secret is the first.
    pub fn accepted(&self) -> impl Iterator<Item = &SessionSecret> {
        let first = if mutant!("first-secret-accepted-for-ever") { Some(&self.session) } else { None };
        [&self.signing].into_iter().chain(&self.other).chain(first)
    }

    /// Accepts a new secret, too. Does nothing if it is accepted already.
    ///
    /// # Errors
    /// If another rotation is unfinished.
    pub fn add(&mut self, new: &SessionSecret) -> Result<(), RotationError> {
        if self.signing == *new || self.other.as_ref() == Some(new) {
            return Ok(());
        }
        if self.other.is_some() {
            return Err(RotationError::Unfinished);
        }
        self.other = Some(new.clone());
        self.added = Some(new.clone());
        Ok(())
    }

    /// Signs with a secret that was added, and still accepts the previous one.
    ///
    /// # Errors
    /// If it was not added.
    pub fn sign_with(&mut self, new: &SessionSecret) -> Result<(), RotationError> {
        match &mut self.other {
            Some(other) if other == new => std::mem::swap(other, &mut self.signing),
            _ if self.signing == *new => {}
            _ => return Err(RotationError::NotAdded),
        }
        Ok(())
    }

    /// Drops the secret that this node does not sign with, and returns it.
    pub fn prune(&mut self) -> Option<SessionSecret> {
        self.added = None;
        self.other.take()
    }
}

#[cfg(test)]
mod tests {
    use crate::sessions::secrets::*;

    const OLD: SessionSecret = SessionSecret([1; 16]);
    const NEW: SessionSecret = SessionSecret([2; 16]);
    const THIRD: SessionSecret = SessionSecret([3; 16]);

    #[test]
    fn each_step_can_be_repeated_and_none_can_be_skipped() {
        let mut secrets = Secrets::new(OLD);
        assert_eq!(secrets.sign_with(&NEW), Err(RotationError::NotAdded));
        for _ in 0..2 {
            assert_eq!(secrets.add(&NEW), Ok(()));
            assert!(secrets.accepted().eq([&OLD, &NEW]));
        }
        assert_eq!(secrets.add(&THIRD), Err(RotationError::Unfinished));
        assert_eq!(secrets.sign_with(&THIRD), Err(RotationError::NotAdded));
        for _ in 0..2 {
            assert_eq!((secrets.sign_with(&NEW), secrets.add(&NEW)), (Ok(()), Ok(())));
            assert!(secrets.accepted().eq([&NEW, &OLD]));
        }
        assert_eq!([secrets.prune(), secrets.prune()], [Some(OLD), None]);
        assert!(secrets.accepted().eq([&NEW]));
        assert_eq!(secrets.session(), &OLD);
    }

    #[test]
    fn the_first_secret_is_not_accepted_after_a_rotation() {
        dkc_testkit::mutant::assert_caught(
            "first-secret-accepted-for-ever",
            each_step_can_be_repeated_and_none_can_be_skipped,
        );
    }

    #[test]
    fn a_rotation_is_undone_by_its_steps_in_reverse() {
        let mut secrets = Secrets::of(OLD, NEW, Some(OLD));
        assert_eq!(secrets.sign_with(&OLD), Ok(()));
        assert_eq!(secrets.prune(), Some(NEW));
        assert_eq!(secrets, Secrets::new(OLD));
    }
}
