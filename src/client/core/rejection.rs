//! Connections that fail for a reason that no retry changes: the token is wrong, or the server is not trusted.
//!
//! Operations then end at once, and not at their deadline:
//!
//! - if a server refuses the client's token, and no other connection is up. All nodes have the same users, and one that
//!   is behind replies `Unavailable`.
//! - otherwise only if all endpoints are rejected. One address may belong to another cluster by now, and while a
//!   cluster becomes secure, some of its nodes still serve clients without a login.
//!
//! A rejection says nothing about earlier attempts. If one of them had no reply, the outcome is unknown.
//!
//! A credentials file may have changed meanwhile, so the client asks its options to reload it. That is the only I/O
//! that the core causes. All connections use the same credentials: a change closes those that have begun their
//! handshake, and their requests are retried. So a server that was verified with a pruned CA loses the client within
//! two checks, and never sees a new token. The client's cluster stays the same, so no write is retried in another
//! one.

use super::{Client, LinkId, OpId};
use crate::ClientError;
use dkc_types::error::ErrorCode;
use dkc_types::ids::Micros;

/// How often a client that is in use checks its credentials file.
pub(super) const RELOAD_MICROS: u64 = 1_000_000;

impl Client {
    /// Follows the credentials file if the last check found a change, and starts the next check. Checks run on another
    /// thread, one at a time, so a file system that stalls delays no call on an open connection.
    #[cold]
    pub(super) fn check_credentials(&mut self, now: Micros) {
        self.reload_at = now.plus(RELOAD_MICROS);
        if !self.is_connected() {
            // Connecting reads the file.
            return;
        }
        match self.file_check.as_deref().map(|check| check.get().copied()) {
            Some(None) => return,
            Some(Some(true)) => _ = self.follow_credentials(now),
            Some(Some(false)) | None => {}
        }
        self.file_check = self.links.options.check_credentials();
    }

    /// Reads the credentials file, if there is one. Returns whether it has changed.
    #[cold]
    pub(super) fn follow_credentials(&mut self, now: Micros) -> bool {
        if !self.links.options.reload_credentials() {
            return false;
        }
        for id in self.links.established() {
            self.break_link(now, id, "the credentials have changed", true);
        }
        self.links.forget_rejections();
        true
    }

    /// Closes a link because of what its server has sent.
    pub(super) fn fail_link(&mut self, now: Micros, id: LinkId, error: &ClientError) {
        let is_rejection =
            matches!(error, ClientError::Tls { .. } | ClientError::Refused { code: ErrorCode::Unauthenticated, .. });
        if is_rejection && self.follow_credentials(now) {
            // The server has judged the previous credentials.
            return self.break_link(now, id, error.reason(), true);
        }
        if is_rejection && let Some(link) = self.links.get_mut(id) {
            link.rejection = Some(error.clone().at(&link.endpoint));
        }

        let refused = if error.code().is_some() { "refused: " } else { "" };
        self.break_link(now, id, &format!("{refused}{}", error.reason()), true);
        if is_rejection {
            self.end_rejected();
        }
    }

    /// Ends all operations, if no connection can be made for a lasting reason. The next operation tries again.
    fn end_rejected(&mut self) {
        let Some(rejection) = self.links.take_rejection() else { return };
        for id in self.operations.keys().collect::<Vec<OpId>>() {
            self.give_up(id);
            match self.output.done.last_mut().filter(|(done, _)| *done == id) {
                Some((_, Err(ClientError::Unknown { reason, last, .. } | ClientError::InDoubt { reason, last }))) => {
                    *reason = format!("the connection was lost, and the next one failed: {}", rejection.reason());
                    *last = rejection.code().or(*last);
                }
                Some((_, Err(error))) => *error = rejection.clone(),
                // Some shards have applied their part, and the reply says which.
                Some((_, Ok(_))) | None => {}
            }
        }
    }
}
