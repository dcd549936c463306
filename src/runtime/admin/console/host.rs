//! Checks the header `Host`, against DNS rebinding.
//!
//! A foreign site can point its own name at 127.0.0.1. A browser then lets that site's scripts read the replies of the
//! admin port. Such a request has the foreign name as its host. An IP address cannot be rebound, so every one is
//! accepted: behind NAT or a tunnel, a node does not know all its addresses.

use std::net::{Ipv4Addr, Ipv6Addr};

/// Whether the value of the header is an IP address, or matches one of the node's `names`. A name may begin with `*.`.
pub(super) fn is_own(header: &str, names: &[String]) -> bool {
    let has_port = |(_, port): &(&str, &str)| port.bytes().all(|byte| byte.is_ascii_digit());
    let host = header.rsplit_once(':').filter(has_port).map_or(header, |(host, _)| host);
    if let Some(address) = host.strip_prefix('[') {
        return address.strip_suffix(']').is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    }
    let matches = |name: &String| match name.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => host.eq_ignore_ascii_case(name),
    };
    host.parse::<Ipv4Addr>().is_ok() || names.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use crate::runtime::admin::console::host::*;

    #[test]
    fn only_addresses_and_names_of_the_node_are_accepted() {
        let names = ["localhost", "db1", "*.dkc.example"].map(String::from);
        for own in ["127.0.0.1:9400", "192.0.2.1", "[::1]:9400", "[::1]", "LocalHost:1", "db1", "a.dkc.example:443"] {
            assert!(is_own(own, &names), "{own}");
        }
        for foreign in [
            "",
            "other.example:9400",
            "localhost.other.example",
            "127.0.0.1.other.example",
            "db1:9400.other.example",
            "dkc.example",
            "a.b.dkc.example",
            "[other.example]",
        ] {
            assert!(!is_own(foreign, &names), "{foreign}");
        }
    }
}
