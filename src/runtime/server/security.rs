//! Makes a node's certificate, and decides which of its ports are secure.

use std::net::SocketAddr;
use std::sync::Arc;

use super::ports::Ports;
use super::serve_error::ServeError;
use crate::runtime::config::{Config, Listen};
use crate::runtime::data_dir::node::Node;
use crate::runtime::net::{CertificateFiles, Security, certificate_names};
use crate::tls::NodeTls;

/// `advertised` is the `HOST:PORT` that clients are told, and `bound` the address of the first client port.
pub(super) fn set_up(
    config: &Config,
    node: &Node,
    ports: &Ports,
    advertised: &str,
    bound: SocketAddr,
) -> Result<Arc<Security>, ServeError> {
    let settings = &config.security;
    let secrets = node.secrets()?;
    let listened = [&config.listen, &config.admin_listen].into_iter().flatten().map(|listen| match listen {
        Listen::Address(address) => address.to_string(),
        Listen::Name(name) => name.clone(),
    });
    let addresses: Vec<String> = listened.chain([advertised.to_owned(), bound.to_string()]).collect();
    let names = certificate_names(addresses.iter().map(String::as_str), &settings.tls_name);
    let accepted: Vec<[u8; 16]> = secrets.accepted().map(|secret| secret.0).collect();
    let tls = NodeTls::new(node.cluster, &secrets.signing().0, &accepted, &names)
        .map_err(|error| ServeError::Certificate(error.to_string()))?;
    tracing::debug!(?names, "made the certificate of this node");
    if let Some((certificate, key)) = settings.tls_certificate.as_ref().zip(settings.tls_key.as_ref()) {
        let files = CertificateFiles::load(certificate, key, &tls).map_err(ServeError::Certificate)?;
        files.watch().map_err(|error| ServeError::Process("start a thread", error))?;
    }
    let peers = ports.peers.iter().flatten().next().map_or(Ok(bound), |listener| listener.local_addr());
    let peers = peers.map_err(|error| ServeError::Process("read the address of a listening socket", error))?;
    let mut security = Security::new(tls, settings.of_port(bound), settings.of_port(peers), settings.insecure);
    security.names = names;
    Ok(Arc::new(security))
}
