//! The TLS configurations of a node: for clients, and for both directions between nodes.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::{
    Acceptor, Authority, CLUSTER_NAME, Connector, Fingerprint, TlsError, Validity, client_builder, parse_certificates,
    provider, roots,
};
use dkc_types::ids::{ClusterId, UnixSeconds};

/// What a node needs for TLS. Its key exists only in memory.
#[derive(Clone, Debug)]
pub struct NodeTls {
    certificates: Arc<Certificates>,
    client_acceptor: Acceptor,
    peer_acceptor: Acceptor,
    peer_connector: Connector,
    fingerprints: Vec<Fingerprint>,
}

impl NodeTls {
    /// Makes a key and a certificate, signed by the CA of the secret `signing`. Other nodes may have a certificate from
    /// that CA, or from the CA of a secret in `accepted`. `names` are the host names and IP addresses by which clients
    /// may know this node.
    ///
    /// # Errors
    /// If a name is not ASCII.
    pub fn new(
        cluster: ClusterId,
        signing: &[u8; 16],
        accepted: &[[u8; 16]],
        names: &[String],
    ) -> Result<NodeTls, TlsError> {
        let failed = |error: &dyn std::fmt::Display| TlsError::configuration("cannot set up TLS", error);
        let authority = Authority::derive(cluster, signing);
        let others = accepted.iter().filter(|secret| *secret != signing);
        let others: Vec<Authority> = others.map(|secret| Authority::derive(cluster, secret)).collect();
        let trusted = || [&authority].into_iter().chain(&others);
        let roots = roots(trusted().map(Authority::certificate_der).collect())?;

        let (certificate, key) = authority.issue(names)?;
        let own =
            Arc::new(CertifiedKey::from_der(vec![certificate], key, &provider()).map_err(|error| failed(&error))?);
        let only_own = Arc::new(SingleCertAndKey::from(Arc::clone(&own)));
        let certificates = Arc::new(Certificates { own, public: RwLock::default() });

        // Only clients may get a public certificate. Between nodes, both sides show their own and check the other's.
        let nodes_only = WebPkiClientVerifier::builder_with_provider(Arc::new(roots.clone()), provider());
        Ok(NodeTls {
            client_acceptor: acceptor(WebPkiClientVerifier::no_client_auth(), certificates.clone()),
            peer_acceptor: acceptor(nodes_only.build().map_err(|error| failed(&error))?, only_own.clone()),
            peer_connector: Connector::with(client_builder(provider(), roots).with_client_cert_resolver(only_own)),
            certificates,
            fingerprints: trusted().map(Authority::fingerprint).collect(),
        })
    }

    /// The fingerprints of the CAs that this node accepts. The first has signed its certificate.
    #[must_use]
    pub fn fingerprints(&self) -> &[Fingerprint] {
        &self.fingerprints
    }

    /// For the client port and the admin port. It asks for no certificate.
    #[must_use]
    pub fn client_acceptor(&self) -> &Acceptor {
        &self.client_acceptor
    }

    /// For the peer port. It accepts only nodes of this cluster.
    #[must_use]
    pub fn peer_acceptor(&self) -> &Acceptor {
        &self.peer_acceptor
    }

    /// For connections to the peer ports of other nodes.
    #[must_use]
    pub fn peer_connector(&self) -> &Connector {
        &self.peer_connector
    }

    /// From now on, new clients get this certificate, unless they ask for [`CLUSTER_NAME`].
    pub fn serve(&self, certificate: PublicCertificate) {
        *self.certificates.public.write().unwrap_or_else(PoisonError::into_inner) = Some(certificate);
    }

    /// When the certificate expires that [`NodeTls::serve`] got last.
    #[must_use]
    pub fn public_certificate_expiry(&self) -> Option<UnixSeconds> {
        self.public_certificate().map(|public| public.expiry())
    }

    /// The certificate that [`NodeTls::serve`] got last.
    #[must_use]
    pub fn public_certificate(&self) -> Option<PublicCertificate> {
        self.certificates.public.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn acceptor(verifier: Arc<dyn ClientCertVerifier>, certificates: Arc<dyn ResolvesServerCert>) -> Acceptor {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("aws-lc-rs has TLS 1.3")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificates);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Acceptor(Arc::new(config))
}

/// Checks a name for a node's certificate.
///
/// # Errors
/// If it is no IP address, no host name, and no host name behind `*.`.
pub fn check_name(name: &str) -> Result<(), TlsError> {
    match (ServerName::try_from(name), name.strip_prefix("*.").map(ServerName::try_from)) {
        (Ok(_), _) | (_, Some(Ok(ServerName::DnsName(_)))) => Ok(()),
        _ => Err(TlsError::Configuration("expected a host name or an IP address, without a port".into())),
    }
}

/// The certificates for clients.
#[derive(Debug)]
struct Certificates {
    own: Arc<CertifiedKey>,
    public: RwLock<Option<PublicCertificate>>,
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let public = self.public.read().unwrap_or_else(PoisonError::into_inner);
        // Clients with a credentials file or an invitation ask for the cluster's name, and trust only the cluster's CA.
        if let Some(public) = public.as_ref()
            && hello.server_name() != Some(CLUSTER_NAME)
        {
            return Some(Arc::clone(&public.key));
        }
        Some(Arc::clone(&self.own))
    }
}

/// A certificate from another CA than the cluster's, such as a company's, with its chain and its key.
#[derive(Clone, Debug)]
pub struct PublicCertificate {
    key: Arc<CertifiedKey>,
    validity: Validity,
    chain_validity: Validity,
}

impl PublicCertificate {
    /// Parses two PEM files: the certificate followed by its intermediates, and the private key.
    ///
    /// # Errors
    /// If either is damaged, or the key does not belong to the certificate.
    pub fn parse(chain: &[u8], key: &[u8]) -> Result<PublicCertificate, TlsError> {
        let chain = parse_certificates(chain)?;
        let validity = Validity::of(&chain[0])?;
        // Clients may accept what rustls cannot parse, such as a root of X.509 version 1.
        let issuers = chain[1..].iter().filter_map(|issuer| Validity::of(issuer).ok());
        let chain_validity = issuers.fold(validity, Validity::intersect);

        // The parser's error is dropped, because it may quote a line of the key.
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| TlsError::Configuration("there is no unencrypted PEM private key".into()))?;
        match CertifiedKey::from_der(chain, key, &provider()) {
            Ok(key) => Ok(PublicCertificate { key: Arc::new(key), validity, chain_validity }),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err(TlsError::Configuration("the key does not belong to the certificate".into()))
            }
            Err(error) => Err(TlsError::configuration("the key cannot be used", error)),
        }
    }

    /// The end of its validity.
    #[must_use]
    pub fn expiry(&self) -> UnixSeconds {
        self.validity.not_after
    }

    /// When the certificate and all its intermediates are valid.
    #[must_use]
    pub fn chain_validity(&self) -> Validity {
        self.chain_validity
    }

    /// Whether clients that accept the dates of `other` may refuse this certificate's. No client accepts an invalid
    /// leaf, but some find a path around an invalid intermediate.
    #[must_use]
    pub fn is_worse_than(&self, other: &PublicCertificate, now: UnixSeconds) -> bool {
        let rank = |one: &PublicCertificate| (one.validity.contains(now), one.chain_validity.contains(now));
        rank(self) < rank(other)
    }
}
