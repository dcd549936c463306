//! TLS without I/O: bytes of a socket go in, plaintext comes out, and the reverse.
//!
//! This crate may not touch a socket or a file, or know what the plaintext means.
//!
//! ```text
//! cluster secret ──HKDF──► CA key ──signs──► node certificate     made in memory at each start
//!                            │
//!                            └──► CA certificate ──► clients      the only thing that they trust
//! ```
//!
//! - **Nothing is copied or renewed.** Every node has the cluster's secret, so every node has the CA.
//! - **One name.** Nodes and native clients verify only [`CLUSTER_NAME`], so a node may move, or be behind NAT. A
//!   certificate proves that its owner is a node of the cluster; the handshake between stores checks which one.
//! - **TLS 1.3 only**, without resumption. Early data could be replayed, and an increment would count twice.
//! - **No process-wide provider.** Each configuration names aws-lc-rs, so an application may install another one.

#[cfg(feature = "server")]
mod authority;
mod client_provider;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
#[cfg(feature = "server")]
mod node;
mod record_boundary;
#[cfg(test)]
mod tests;
mod tunnel;
#[cfg(feature = "server")]
mod validity;

use std::fmt;
use std::sync::Arc;

use rustls::client::{Resumption, WantsClientCert};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{
    AlertDescription, ClientConfig, ClientConnection, ConfigBuilder, InvalidMessage, RootCertStore, ServerConfig,
    ServerConnection,
};

#[cfg(feature = "server")]
pub use authority::{Authority, Fingerprint};
#[cfg(feature = "server")]
pub use node::{NodeTls, PublicCertificate, check_name};
pub use tunnel::Tunnel;
#[cfg(feature = "server")]
pub use validity::Validity;

/// The name in every node's certificate, and the only one that nodes and native clients verify.
pub const CLUSTER_NAME: &str = "cluster.dkc.internal";

/// Whether a connection that begins with these bytes speaks TLS. `None` if they are too few to tell.
///
/// A handshake record begins with `16 03` and a minor version of 1 or more. A frame begins with its length, and a valid
/// first frame is shorter than 64 KiB, so its third byte is 0.
#[must_use]
pub fn is_tls(first_bytes: &[u8]) -> Option<bool> {
    match first_bytes {
        [] | [0x16] | [0x16, 0x03] => None,
        [0x16, 0x03, minor, ..] => Some(*minor != 0),
        _ => Some(false),
    }
}

/// Why TLS cannot be set up, or why a connection cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// The other side sends plain text.
    #[error("the other side does not speak TLS")]
    NotTls,
    /// This side refuses the certificate of the other side, or there is none.
    #[error("the other side has no certificate of this cluster ({0})")]
    UntrustedCertificate(String),
    /// The other side refuses the certificate of this side.
    #[error("the other side does not trust the certificate of this side")]
    CertificateRefused,
    /// The two sides have no version or cipher in common, or bytes were damaged.
    #[error("TLS failed: {0}")]
    Protocol(String),
    /// A certificate, a key or a name cannot be used.
    #[error("{0}")]
    Configuration(String),
}

impl TlsError {
    fn of(error: &rustls::Error) -> TlsError {
        use AlertDescription::{BadCertificate, CertificateRequired, CertificateUnknown, UnknownCA};
        use rustls::Error;
        match error {
            Error::InvalidMessage(InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion) => {
                TlsError::NotTls
            }
            Error::InvalidCertificate(why) => TlsError::UntrustedCertificate(why.to_string()),
            Error::NoCertificatesPresented => TlsError::UntrustedCertificate("it has sent none".into()),
            Error::AlertReceived(BadCertificate | CertificateRequired | CertificateUnknown | UnknownCA) => {
                TlsError::CertificateRefused
            }
            other => TlsError::Protocol(other.to_string()),
        }
    }

    fn configuration(what: &str, error: impl fmt::Display) -> TlsError {
        TlsError::Configuration(format!("{what}: {error}"))
    }
}

/// Begins connections to the nodes of one cluster. Clones are cheap.
#[derive(Clone)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// Trusts the PEM certificates in `text`, and no others. Other lines are ignored, so a credentials file will do.
    ///
    /// # Errors
    /// If there is no certificate, or one is damaged.
    pub fn new(text: &str) -> Result<Connector, TlsError> {
        let roots = roots(parse_certificates(text.as_bytes())?)?;
        Ok(Connector::with(client_builder(Arc::new(client_provider::client_provider()), roots).with_no_client_auth()))
    }

    fn with(mut config: ClientConfig) -> Connector {
        config.resumption = Resumption::disabled();
        Connector(Arc::new(config))
    }

    /// Begins a handshake, and appends its first message to `wire`.
    ///
    /// # Errors
    /// If the system gives no random numbers.
    pub fn connect(&self, wire: &mut Vec<u8>) -> Result<Tunnel, TlsError> {
        let name = ServerName::try_from(CLUSTER_NAME).expect("the constant is a host name");
        let connection = ClientConnection::new(Arc::clone(&self.0), name).map_err(|error| TlsError::of(&error))?;
        let mut tunnel = Tunnel::new(connection.into());
        tunnel.take_records(wire);
        Ok(tunnel)
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}

/// Accepts connections with the certificate of a node. Clones are cheap.
#[derive(Clone)]
pub struct Acceptor(Arc<ServerConfig>);

impl Acceptor {
    /// A tunnel that waits for the first message of a handshake.
    ///
    /// # Errors
    /// If rustls refuses the configuration.
    pub fn accept(&self) -> Result<Tunnel, TlsError> {
        let connection = ServerConnection::new(Arc::clone(&self.0)).map_err(|error| TlsError::of(&error))?;
        Ok(Tunnel::new(connection.into()))
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Acceptor")
    }
}

#[cfg(feature = "server")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

fn client_builder(provider: Arc<CryptoProvider>, roots: RootCertStore) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("aws-lc-rs has TLS 1.3")
        .with_root_certificates(roots)
}

/// The certificates in a text with PEM sections; at least one.
fn parse_certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(text)
        .collect::<Result<_, _>>()
        .map_err(|error| TlsError::configuration("a PEM certificate is damaged", error))?;
    if certificates.is_empty() {
        return Err(TlsError::Configuration("there is no PEM certificate (-----BEGIN CERTIFICATE-----)".into()));
    }
    Ok(certificates)
}

fn roots(certificates: Vec<CertificateDer<'static>>) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate).map_err(|error| TlsError::configuration("a CA certificate is damaged", error))?;
    }
    Ok(roots)
}
