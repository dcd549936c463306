//! A node's secrets in an invitation that is made during a rotation, encrypted with the new secret.
//!
//! During a rotation the cluster sends no secret to anybody, because an old disk can pose as either end of a
//! connection. So the operator carries the new secret to the new node, as to every other node. An old disk cannot open
//! the invitation.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use serde::{Deserialize, Serialize};

use crate::node_file::checksum::hex;
use crate::sessions::secrets::Secrets;
use crate::sessions::token::SessionSecret;

/// Separates this key from everything else that is derived from the secret.
const KEY_LABEL: &[u8] = b"dkc sealed invitation";

/// Three blocks of AES-256-GCM ciphertext, and their tag.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SealedSecrets([Block; 4]);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Block(#[serde(with = "hex")] u128);

impl SealedSecrets {
    /// `invitation` is the random number of the invitation.
    pub(super) fn seal(secrets: &Secrets, new: &SessionSecret, invitation: u64) -> SealedSecrets {
        let other = secrets.other().unwrap_or(secrets.signing());
        let mut bytes = [secrets.session().0, secrets.signing().0, other.0].concat();
        let (key, nonce) = derive_key(new, invitation);
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes).expect("three blocks are not too long");
        SealedSecrets(std::array::from_fn(|block| Block(u128::from_be_bytes(bytes.as_chunks().0[block]))))
    }

    /// `None` if they were sealed with another secret, or for another invitation.
    pub(super) fn open(&self, new: &SessionSecret, invitation: u64) -> Option<Secrets> {
        let mut blocks = self.0.map(|block| block.0.to_be_bytes());
        let (key, nonce) = derive_key(new, invitation);
        key.open_in_place(nonce, Aad::empty(), blocks.as_flattened_mut()).ok()?;
        let [session, signing, other, _tag] = blocks;
        let secrets = Secrets::of(SessionSecret(session), SessionSecret(signing), Some(SessionSecret(other)));
        Some(secrets.with_added(Some(new.clone())))
    }
}

/// Each invitation has its own key, which encrypts once. So the nonce can be fixed.
fn derive_key(new: &SessionSecret, invitation: u64) -> (LessSafeKey, Nonce) {
    let pseudorandom = Salt::new(HKDF_SHA256, &invitation.to_be_bytes()).extract(&new.0);
    let key = pseudorandom.expand(&[KEY_LABEL], &AES_256_GCM).expect("one key is not too long");
    (LessSafeKey::new(key.into()), Nonce::assume_unique_for_key([0; NONCE_LEN]))
}
