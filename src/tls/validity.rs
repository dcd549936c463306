//! When a certificate is valid. Clients check both ends for every certificate in the path (RFC 5280, 6.1.3).

use std::fmt;
use std::time::Duration;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};

use super::TlsError;
use dkc_types::ids::UnixSeconds;

/// The validity period of a certificate, or of a whole chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Validity {
    /// The first valid second.
    pub not_before: UnixSeconds,
    /// The last valid second.
    pub not_after: UnixSeconds,
}

impl Validity {
    /// rustls reports an end of the period only when it verifies at a time beyond that end.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Result<Validity, TlsError> {
        let verify_at = |time| {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let time = UnixTime::since_unix_epoch(time);
            verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], time, &[])
        };

        let not_after = match verify_at(Duration::MAX) {
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => not_after.as_secs(),
            Err(error) => return Err(TlsError::configuration("the certificate cannot be used", error)),
            Ok(()) => return Err(TlsError::Configuration("the certificate has no end of validity".into())),
        };
        let not_before = match verify_at(Duration::ZERO) {
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. })) => {
                not_before.as_secs()
            }
            _ => 0,
        };
        Ok(Validity { not_before: UnixSeconds(not_before), not_after: UnixSeconds(not_after) })
    }

    /// The period in which both are valid.
    pub(super) fn intersect(self, other: Validity) -> Validity {
        Validity { not_before: self.not_before.max(other.not_before), not_after: self.not_after.min(other.not_after) }
    }

    /// Whether a time is in the period.
    #[must_use]
    pub fn contains(self, time: UnixSeconds) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date =
            |time: UnixSeconds| jiff::Timestamp::from_second(time.0.cast_signed()).unwrap_or(jiff::Timestamp::MAX);
        write!(f, "from {:.0} to {:.0}", date(self.not_before), date(self.not_after))
    }
}
