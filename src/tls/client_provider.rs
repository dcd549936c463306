//! The cryptography of clients: that of aws-lc-rs, with all random numbers straight from the kernel.
//!
//! A client runs inside an application, which may fork or exit while another thread shakes hands. AWS-LC's generator
//! survives neither: a child inherits its locks held, and after its destructor any use of it hangs or aborts. So
//! clients never use it. They draw a seed for each private key, and let a library make the key from that. aws-lc-rs
//! cannot do so for ML-KEM, which therefore comes from the `ml-kem` crate.

use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey};
use ml_kem::ml_kem_768::{Ciphertext, DecapsulationKey};
use ml_kem::{Decapsulate as _, KeyExport as _, Seed};
use rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, GetRandomFailed, SecureRandom, SharedSecret, SupportedKxGroup,
};
use rustls::{Error, NamedGroup, PeerMisbehaved};
use zeroize::Zeroizing;

const X25519_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

/// It offers only X25519MLKEM768, which every node prefers.
pub(super) fn client_provider() -> CryptoProvider {
    let default = rustls::crypto::aws_lc_rs::default_provider();
    CryptoProvider { secure_random: &Kernel, kx_groups: vec![&X25519MlKem768], ..default }
}

#[derive(Debug)]
struct Kernel;

impl SecureRandom for Kernel {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        getrandom::fill(bytes).map_err(|_| GetRandomFailed)
    }
}

/// The hybrid key exchange of TLS 1.3. In both key shares and in the secret, the ML-KEM part comes before the X25519
/// part.
#[derive(Debug)]
struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut seeds = Zeroizing::new([0; size_of::<Seed>() + X25519_BYTES]);
        Kernel.fill(&mut *seeds)?;
        let (ml_kem_seed, x25519_seed) = seeds.split_at(size_of::<Seed>());

        let ml_kem = DecapsulationKey::from_seed(ml_kem_seed.try_into().expect("it has the size of a seed"));
        let x25519 = PrivateKey::from_private_key(&agreement::X25519, x25519_seed).map_err(no_key)?;
        let public = x25519.compute_public_key().map_err(no_key)?;
        let share = [&ml_kem.encapsulation_key().to_bytes()[..], public.as_ref()].concat();
        Ok(Box::new(Exchange { ml_kem, x25519, share }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

fn no_key(error: impl std::fmt::Display) -> Error {
    Error::General(format!("cannot make an X25519 key: {error}"))
}

/// The private keys of one handshake.
struct Exchange {
    ml_kem: DecapsulationKey,
    x25519: PrivateKey,
    share: Vec<u8>,
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, public) = server_share.split_last_chunk::<X25519_BYTES>().ok_or(INVALID_SHARE)?;
        let ciphertext = Ciphertext::try_from(ciphertext).map_err(|_| INVALID_SHARE)?;
        let first = Zeroizing::new(self.ml_kem.decapsulate(&ciphertext));
        let public = UnparsedPublicKey::new(&agreement::X25519, public);
        agreement::agree(&self.x25519, public, INVALID_SHARE, |second| Ok([&first[..], second].concat().into()))
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_exchange_has_new_keys_and_agrees_with_that_of_rustls() {
        let start = || X25519MlKem768.start().expect("keys");
        let client = start();
        let (share, other) = (client.pub_key(), start());
        assert!(share.chunks(X25519_BYTES).zip(other.pub_key().chunks(X25519_BYTES)).all(|(one, two)| one != two));

        let server = rustls::crypto::aws_lc_rs::kx_group::X25519MLKEM768.start_and_complete(share).expect("valid");
        assert_eq!(client.complete(&server.pub_key).expect("valid").secret_bytes(), server.secret.secret_bytes());

        let low_order = vec![0; server.pub_key.len()];
        for invalid in [&[][..], &server.pub_key[1..], &low_order] {
            assert_eq!(start().complete(invalid).err(), Some(INVALID_SHARE));
        }
    }
}
