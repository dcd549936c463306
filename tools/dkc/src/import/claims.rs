//! Keeps two imports of the same keys from running concurrently, where each would find that the keys are new.
//!
//! Before an import looks for its keys, it claims the few with the lowest hashes. Two files with the same keys, in any
//! order and format, have the same claims, and files that share most of their keys almost certainly share one. Imports
//! that have no key in common never meet. Claims are taken in ascending order, so one of two rivals gets all of its own.
//!
//! A claim is a closed session without requests, whose input is the import that holds it. Closing has no effect if
//! another client has opened the session in between, which makes opening and closing a compare-and-swap.

use super::opened;
use super::target::default_name;
use crate::commands::{namespace, session};
use crate::requests::periods::selected_namespace;
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::Op;
use dkc::types::error::ErrorCode;
use dkc::types::session::InputProgress;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// Claims per import.
const CLAIMS: usize = 3;
/// How often a claim is tried while other imports try it, too.
const ATTEMPTS: u64 = 20;
/// The errors for a session that another client has opened or closed meanwhile.
const CONTENDED: [ErrorCode; 2] = [ErrorCode::SessionTaken, ErrorCode::SessionExpired];
/// The holder of a free claim.
const NOBODY: u64 = 0;

/// The lowest hashes of the keys of a file, in ascending order.
#[derive(Clone, Default)]
pub(crate) struct KeySample(Vec<u64>);

impl KeySample {
    pub(super) fn add(&mut self, key: &[u8]) {
        let hash = xxh3_64(key);
        if self.0.get(CLAIMS - 1).is_none_or(|highest| hash < *highest)
            && let Err(position) = self.0.binary_search(&hash)
        {
            self.0.insert(position, hash);
            self.0.truncate(CLAIMS);
        }
    }
}

/// The claims of an import.
#[derive(Default)]
pub(super) struct Claims {
    holder: u64,
    held: Vec<String>,
    /// The claims of other imports.
    foreign: Vec<String>,
}

impl Claims {
    /// Claims keys in the selected namespace and period, for the import with the session `name`. A run that repeats a
    /// killed one finds its claims again.
    pub(super) fn take(client: &mut Client, keys: &KeySample, name: &str) -> Result<Claims, ClientError> {
        let namespace = selected_namespace(client)?.unwrap_or_default();
        let mut claims = Claims { holder: xxh3_64(name.as_bytes()).max(NOBODY + 1), ..Claims::default() };
        for hash in &keys.0 {
            let claim = default_name(client, &namespace, &format!("import-key-{hash:016x}"), client.scope().at);
            // After a conflict, the other claims are only looked at.
            let wanted = if claims.foreign.is_empty() { claims.holder } else { NOBODY };
            let mut holder = swap(client, &claim, NOBODY, wanted);
            // A closing without an effect may look successful, so only the next opening tells who has won.
            while holder == Ok(NOBODY) && wanted != NOBODY {
                holder = swap(client, &claim, NOBODY, wanted);
            }
            match holder {
                Ok(NOBODY) => {}
                Ok(holder) if holder == claims.holder => claims.held.push(claim),
                Err(error) if error.code() != Some(ErrorCode::SessionExpired) => return Err(error),
                _ => claims.foreign.push(claim),
            }
        }
        Ok(claims)
    }

    /// Why the import must not begin, if another one has claimed one of its keys.
    pub(super) fn conflict(&self) -> Option<String> {
        let forget = session::forget_command(self.foreign.iter().map(String::as_bytes), &namespace::met());
        (!self.foreign.is_empty()).then(|| {
            format!(
                "another import with some of these keys is running; to add to its counts, use --add; if it was killed, \
                 run it again, or give it up: {forget}"
            )
        })
    }

    /// Frees the claims. If that fails, the next run of this import does it.
    pub(super) fn release(self, client: &mut Client) {
        let _ = self.held.iter().try_for_each(|claim| swap(client, claim, self.holder, NOBODY).map(drop));
    }
}

/// Gives a claim to `new` if `expected` holds it. Returns who held it.
fn swap(client: &mut Client, claim: &str, expected: u64, new: u64) -> Result<u64, ClientError> {
    let mut attempt = 0;
    loop {
        let result =
            client.call(Op::OpenTracked { name: claim.into() }).and_then(|answer| opened(&answer)).and_then(|named| {
                let holder = named.input.map_or(NOBODY, |input| input.digest);
                let digest = if holder == expected { new } else { holder };
                // A complete session without requests is forgotten.
                client.call(Op::CloseTracked { input: InputProgress { digest, is_complete: digest == NOBODY } })?;
                Ok(holder)
            });
        attempt += 1;
        match result {
            Err(error) if attempt < ATTEMPTS && error.code().is_some_and(|code| CONTENDED.contains(&code)) => {
                // Rivals wait for different times, so that one of them gets through.
                let random = RandomState::new().hash_one(attempt);
                std::thread::sleep(Duration::from_millis(random % (10 * attempt)));
            }
            result => return result,
        }
    }
}
