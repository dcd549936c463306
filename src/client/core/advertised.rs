//! Whether a client may use the addresses that a server advertises.
//!
//! A copy of a single server has the identity of the original, and often advertises its address: a cloned machine does,
//! and so does a container on another port. Requests for the copy must not reach the original. So the addresses of a
//! single server count only if a seed leads to the first of them. Otherwise the client stays with its seeds, where any
//! store takes any request.
//!
//! The addresses of a cluster always count. Failover needs them, and its nodes refuse a copy of one of them.

use dkc_wire::client::Welcome;

/// Which advertised addresses a client may use.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Advertised {
    Trusted,
    /// The seed may be an alias. It is one if the advertised host leads to this IP address, too.
    OnlyAt(String),
    Ignored,
}

impl Advertised {
    /// Judges the welcome of a seed, which was reached at `remote` (`ip:port`).
    pub(crate) fn judge(welcome: &Welcome, seeds: &[String], remote: Option<&str>) -> Advertised {
        let Some(first) = welcome.stores.first() else { return Advertised::Ignored };
        let is_cluster = welcome.stores.iter().any(|store| store.node != welcome.node);
        if is_cluster || seeds.contains(&first.address) {
            return Advertised::Trusted;
        }

        match remote.and_then(host_and_port).zip(host_and_port(&first.address)) {
            Some(((ip, port), (_, advertised_port))) if port == advertised_port => Advertised::OnlyAt(ip.to_owned()),
            _ => Advertised::Ignored,
        }
    }

    /// Whether anything may be sent on a connection to an advertised address, which has led to `remote`.
    pub(crate) fn allows(&self, remote: Option<&str>) -> bool {
        match self {
            Advertised::Trusted => true,
            Advertised::OnlyAt(ip) => remote.and_then(host_and_port).is_some_and(|(reached, _)| reached == ip),
            Advertised::Ignored => false,
        }
    }
}

fn host_and_port(address: &str) -> Option<(&str, &str)> {
    address.rsplit_once(':')
}
