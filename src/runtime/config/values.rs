//! Parsers for the values of settings: addresses, sizes, durations, log filters.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::ops::RangeInclusive;

use tracing_subscriber::EnvFilter;

use crate::types::cluster::NodeDescription;
use crate::types::limits::{
    CHECKPOINT_LOG_BYTES_MIN, CHECKPOINT_RATE_MIN, MEMORY_BYTES_MIN, WAL_BLOCK_BYTES, WAL_SEGMENT_BYTES_MAX,
    WAL_SEGMENT_BYTES_MIN, ZONE_BYTES_MAX,
};
use crate::types::units::{parse_bytes, parse_micros, show_micros};

/// The address that clients are told to use: a host, and the port of store 0 if it differs from the one listened on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertise {
    /// A name or an address; IPv6 in brackets.
    pub host: String,
    /// Port of store 0; the other stores follow.
    pub port: Option<u16>,
}

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listen {
    /// An IP address and a port.
    Address(SocketAddr),
    /// A `host:port` with a host name. Each attempt to listen resolves it, because at boot its address may be missing
    /// or old.
    Name(String),
}

impl Listen {
    /// The address, if it is known.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Listen::Address(address) => Some(*address),
            Listen::Name(_) => None,
        }
    }

    /// The host name, if it has one.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Listen::Address(_) => None,
            Listen::Name(name) => name.rsplit_once(':').map(|(host, _)| host),
        }
    }

    /// Whether its port is 0, which picks free ports.
    pub(crate) fn has_any_port(&self) -> bool {
        match self {
            Listen::Address(address) => address.port() == 0,
            Listen::Name(name) => name.ends_with(":0"),
        }
    }
}

pub(super) fn parse_listen(text: &str) -> Result<Listen, String> {
    let is_numeric = |host: &str| host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_host = |host: &str| !is_numeric(host) && !host.contains([':', '[', ' ']);
    let is_name = text.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok());
    if is_name { Ok(Listen::Name(text.into())) } else { parse_socket_address(text).map(Listen::Address) }
}

pub(super) fn parse_socket_address(text: &str) -> Result<SocketAddr, String> {
    resolve(text).map_err(|error| format!("{error}; expected HOST:PORT"))
}

/// The address to listen on for a `host:port`.
pub(in crate::runtime) fn resolve(text: &str) -> io::Result<SocketAddr> {
    let addresses: Vec<SocketAddr> = text.to_socket_addrs()?.collect();
    preferred(&addresses).ok_or_else(|| io::Error::other("the host name has no address"))
}

/// The first address, but of loopback addresses that of IPv4. `dkc` and `redis-cli` connect to 127.0.0.1 by default,
/// and clients that are given `localhost` try both.
fn preferred(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    let first = addresses.first()?;
    let loopback = addresses.iter().find(|one| first.ip().is_loopback() && one.ip().is_loopback() && one.is_ipv4());
    Some(*loopback.unwrap_or(first))
}

pub(super) fn parse_advertise(text: &str) -> Result<Advertise, String> {
    let expected = || "expected HOST or HOST:PORT, an IPv6 address in brackets".to_string();
    // Colons inside the brackets of an IPv6 address do not separate a port.
    let host_end = if text.starts_with('[') { text.find(']').ok_or_else(expected)? + 1 } else { 0 };
    let (host, port) = match text[host_end..].find(':') {
        Some(colon) => (&text[..host_end + colon], Some(&text[host_end + colon + 1..])),
        None => (text, None),
    };
    let port = port.map(|port| port.parse().ok().filter(|&port| port > 0).ok_or_else(expected)).transpose()?;
    if host.is_empty() || (host_end > 0 && host_end != host.len()) {
        return Err(expected());
    }
    Ok(Advertise { host: host.into(), port })
}

/// The address of a node, as other nodes and clients use it. Only what no resolver accepts is refused here. The rules for
/// endpoints are stricter: they would refuse IPv6 addresses with a zone or without brackets, on which nodes may run.
pub(super) fn parse_address(text: &str) -> Result<String, String> {
    let address = text.trim();
    if address.is_empty() || address.contains(char::is_whitespace) {
        return Err("expected HOST:PORT, several separated by commas".into());
    }
    if address.contains(['/', '@']) {
        return Err("expected HOST:PORT, such as db1:7400, not a URL".into());
    }
    Ok(address.into())
}

/// The name of a zone.
pub(super) fn parse_zone(text: &str) -> Result<String, String> {
    let description = NodeDescription { zone: text.into(), ..NodeDescription::default() };
    match !text.is_empty() && description.has_valid_zone() {
        true => Ok(description.zone),
        false => Err(format!("expected a name of up to {ZONE_BYTES_MAX} bytes without commas")),
    }
}

fn parse_size(text: &str) -> Result<u64, String> {
    parse_bytes(text).ok_or_else(|| "expected an integer followed by B, KiB, MiB, GiB or TiB, such as 512MiB".into())
}

pub(super) fn parse_memory(text: &str) -> Result<u64, String> {
    at_least(parse_size(text)?, MEMORY_BYTES_MIN)
}

pub(super) fn parse_segment_size(text: &str) -> Result<u64, String> {
    let size = parse_size(text)?;
    if !(WAL_SEGMENT_BYTES_MIN..=WAL_SEGMENT_BYTES_MAX).contains(&size) || !size.is_multiple_of(WAL_BLOCK_BYTES as u64)
    {
        return Err(format!(
            "a log segment has between {} MiB and {} MiB, in steps of {} KiB",
            WAL_SEGMENT_BYTES_MIN >> 20,
            WAL_SEGMENT_BYTES_MAX >> 20,
            WAL_BLOCK_BYTES >> 10
        ));
    }
    Ok(size)
}

pub(super) fn parse_checkpoint_log(text: &str) -> Result<u64, String> {
    at_least(parse_size(text)?, CHECKPOINT_LOG_BYTES_MIN)
}

pub(super) fn parse_checkpoint_rate(text: &str) -> Result<u64, String> {
    at_least(parse_size(text)?, CHECKPOINT_RATE_MIN)
}

fn at_least(size: u64, least: u64) -> Result<u64, String> {
    if size < least { Err(format!("expected at least {} MiB", least >> 20)) } else { Ok(size) }
}

pub(super) fn parse_filter(text: &str) -> Result<String, String> {
    EnvFilter::try_new(text).map(|_| text.into()).map_err(|error| error.to_string())
}

/// A duration in microseconds, from a whole number and its unit.
pub(super) fn parse_duration(text: &str, allowed: RangeInclusive<u64>) -> Result<u64, String> {
    let micros = parse_micros(text).ok_or("expected an integer followed by ms, s, m, h or d, such as 90s or 24h")?;
    if !allowed.contains(&micros) {
        return Err(format!(
            "expected a time from {} to {}",
            show_micros(*allowed.start()),
            show_micros(*allowed.end())
        ));
    }
    Ok(micros)
}

#[cfg(test)]
mod tests {
    use crate::runtime::config::values::*;

    #[test]
    fn sizes_have_binary_units() {
        for (text, size) in [("1", 1), ("17B", 17), ("1KiB", 1_024), ("512MiB", 512 << 20), ("2 GiB", 2 << 30)] {
            assert_eq!(parse_size(text), Ok(size), "{text}");
        }
        for text in ["2G", "2GB", "2GiB", "2Gi", "2g", "2gb", "2048m"] {
            assert_eq!(parse_size(text), Ok(2 << 30), "{text}");
        }
        for text in ["", "0", "1.5GiB", "-1", "MiB", "99999999999TiB", "1x", "1 0", "1gigabyte"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
        assert_eq!(parse_memory("10"), Err("expected at least 1 MiB".into()));
        assert_eq!(parse_memory("1M"), Ok(1 << 20));
    }

    #[test]
    fn localhost_is_where_clients_look_by_default() {
        let chosen = |addresses: [&str; 2]| {
            preferred(&addresses.map(|one| one.parse().expect("an address"))).expect("there is one").to_string()
        };
        assert_eq!(chosen(["[::1]:1", "127.0.0.1:1"]), "127.0.0.1:1");
        assert_eq!(chosen(["[::1]:1", "192.0.2.1:1"]), "[::1]:1");
        assert_eq!(chosen(["[2001:db8::1]:1", "127.0.0.1:1"]), "[2001:db8::1]:1");
    }

    #[test]
    fn addresses_of_nodes_have_no_spaces() {
        assert_eq!(parse_address(" db2:7400"), Ok("db2:7400".into()));
        for text in ["", " ", "db1 db2:7400"] {
            assert!(parse_address(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn addresses_of_nodes_are_not_urls() {
        for text in ["http://db1:7400", "redis://db1", "db1:7400/0", "//db1:7400", "admin@db1:7400"] {
            assert!(parse_address(text).is_err_and(|error| error.ends_with("not a URL")), "{text:?}");
        }
        for text in
            ["db_1.example.:7400", "10.0.0.1:7400", "[::1]:7400", "::1:7400", "[fe80::1%2]:7400", "fe80::1%eth0:7400"]
        {
            assert_eq!(parse_address(text), Ok(text.into()));
        }
    }

    #[test]
    fn zones_have_short_names() {
        assert_eq!(parse_zone("rack 7"), Ok("rack 7".into()));
        for text in ["", "a,b", "a\nb", &"x".repeat(65)] {
            assert!(parse_zone(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn advertised_hosts_may_have_ports() {
        let parsed = |text| parse_advertise(text).map(|a| (a.host, a.port));
        assert_eq!(parsed("db1"), Ok(("db1".into(), None)));
        assert_eq!(parsed("db1:80"), Ok(("db1".into(), Some(80))));
        assert_eq!(parsed("[2001:db8::1]"), Ok(("[2001:db8::1]".into(), None)));
        assert_eq!(parsed("[2001:db8::1]:80"), Ok(("[2001:db8::1]".into(), Some(80))));
        for text in ["", ":80", "db1:", "db1:0", "db1:70000", "2001:db8::1", "[::1", "[::1]x"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_have_units_and_bounds() {
        let parsed = |text| parse_duration(text, 1_000..=100 * 86_400_000_000);
        for (text, micros) in [
            ("1ms", 1_000),
            ("90s", 90_000_000),
            ("15m", 900_000_000),
            ("24h", 86_400_000_000),
            ("100d", 8_640_000_000_000),
        ] {
            assert_eq!(parsed(text), Ok(micros), "{text}");
            assert_eq!(parse_duration(&show_micros(micros), 0..=u64::MAX), Ok(micros), "{text}");
        }
        for text in ["", "s", "1", "0s", "0ms", "-1s", "1.5h", "1 s", "101d", "99999999999999999999d", "1y", "1S"] {
            assert!(parsed(text).is_err(), "{text}");
        }
        assert_eq!(parsed("101d"), Err("expected a time from 1ms to 100d".into()));
    }

    #[test]
    fn a_name_to_listen_on_stays_a_name() {
        assert_eq!(parse_listen("localhost:7"), Ok(Listen::Name("localhost:7".into())));
        assert_eq!(parse_listen("0.0.0.0:7"), Ok(Listen::Address(([0, 0, 0, 0], 7).into())));
        assert!(parse_listen("localhost:0").is_ok_and(|listen| listen.has_any_port()));
    }
}
