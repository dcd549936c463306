//! The certificate authority (CA) of a cluster, derived from its secret.
//!
//! The key and the subject are a format: clients keep the CA certificate, and nodes of different versions have to
//! accept each other. The signature in the certificate differs from one call to the next, which does no harm.

use std::fmt;

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::{agreement, digest, hkdf};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::{CLUSTER_NAME, TlsError};
use dkc_types::ids::ClusterId;

/// Separates the CA key from everything else that is derived from the secret.
const KEY_LABEL: &[u8] = b"dkc certificate authority";

/// Names a CA, and so a secret, without revealing it: the first 8 bytes of the SHA-256 of its public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub u64);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The CA of one cluster and one secret. Its `Debug` output does not reveal the key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: Certificate,
    fingerprint: Fingerprint,
}

impl Authority {
    /// Every node of a cluster gets the same CA from the same secret.
    ///
    /// # Panics
    /// If the crypto library cannot sign with a valid key.
    #[must_use]
    pub fn derive(cluster: ClusterId, secret: &[u8; 16]) -> Authority {
        let key = derive_key(cluster, secret);
        let hash = digest::digest(&digest::SHA256, key.public_key_raw());
        let first = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        let fingerprint = Fingerprint(u64::from_be_bytes(*first));

        // Verifiers look a CA up by its subject, so two CAs of one cluster need different ones.
        let mut params = params(&format!("dkc CA {fingerprint}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        // Strict verifiers, such as Python's, refuse a CA without this usage.
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];

        let certificate = params.self_signed(&key).expect("the key and the fields are valid");
        Authority { issuer: Issuer::new(params, key), certificate, fingerprint }
    }

    /// The certificate that clients trust, as PEM with a final newline.
    #[must_use]
    pub fn certificate_pem(&self) -> String {
        self.certificate.pem()
    }

    /// The fingerprint of the key.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    pub(super) fn certificate_der(&self) -> CertificateDer<'static> {
        self.certificate.der().clone()
    }

    /// Makes a new key and a certificate for a node, valid for [`CLUSTER_NAME`] and for these names and IP addresses.
    pub(super) fn issue(
        &self,
        names: &[String],
    ) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), TlsError> {
        let failed = |error| TlsError::configuration("cannot make the certificate of this node", error);
        let names: Vec<String> = [CLUSTER_NAME.to_owned()].into_iter().chain(names.iter().cloned()).collect();

        let mut params = params("dkc node");
        params.subject_alt_names = CertificateParams::new(names).map_err(failed)?.subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        // Strict verifiers need this, too.
        params.use_authority_key_identifier_extension = true;

        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok((certificate.der().clone(), key.into()))
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Authority({})", self.fingerprint)
    }
}

/// Certificates never expire. A thief of a node's key gets the secret, too, so an expiry would protect nothing,
/// and a wrong clock would stop the cluster.
fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

/// A P-256 key from HKDF-SHA-256 (RFC 5869). One in 2^32 outputs is no valid key; then the next counter is tried.
fn derive_key(cluster: ClusterId, secret: &[u8; 16]) -> KeyPair {
    let pseudorandom = hkdf::Salt::new(hkdf::HKDF_SHA256, &cluster.0.to_be_bytes()).extract(secret);
    let candidate = |counter: u8| {
        let mut scalar = [0; 32];
        pseudorandom.expand(&[KEY_LABEL, &[counter]], hkdf::HKDF_SHA256).ok()?.fill(&mut scalar).ok()?;
        // Only the API for key agreement makes a key from a scalar alone.
        let key = agreement::PrivateKey::from_private_key(&agreement::ECDH_P256, &scalar).ok()?;
        let der = AsDer::<Pkcs8V1Der<'static>>::as_der(&key).ok()?;
        KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(der.as_ref()), &PKCS_ECDSA_P256_SHA256).ok()
    };
    (0..=u8::MAX).find_map(candidate).expect("nearly every scalar is a valid key")
}
