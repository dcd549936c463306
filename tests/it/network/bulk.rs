//! A bulk load over a full link. The kernel shapes the loopback interface of a network namespace, so clients and nodes
//! share one queue, which drops packets. The bytes sent include headers and retransmissions.

use std::collections::BTreeSet;
use std::time::Instant;

use dkc::types::prng::Prng;

use super::light_clients::{self, LightClients};
use super::namespace::Namespace;
use super::report::{Report, figure};
use super::site::{ALL, Site};
use crate::harness::cluster::Setup;
use crate::harness::server::dkc;

/// Distinct keys that hardly compress. All begin with `k`.
pub(super) fn random_keys(total_bytes: usize, key_bytes: usize) -> Vec<String> {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut prng = Prng::new(1);
    let mut letter = |position| if position == 0 { 'k' } else { char::from(LETTERS[prng.below(64) as usize]) };
    (0..total_bytes / key_bytes).map(|_| (0..key_bytes).map(&mut letter).collect()).collect()
}

fn loopback_bytes() -> u64 {
    let devices = std::fs::read_to_string("/proc/net/dev").expect("the kernel lists its devices");
    let bytes = devices.split_once("lo:").and_then(|(_, counters)| counters.split_whitespace().next()?.parse().ok());
    bytes.expect("there is a loopback interface")
}

/// `dkc count` of a file, beside a Redis client on each node.
pub(super) fn count(report: &mut Report, mbit: u32, input_bytes: usize, key_bytes: usize) {
    let Some(namespace) = Namespace::enter(report) else { return };
    namespace.run(&format!("tc qdisc add dev lo root tbf rate {mbit}mbit burst 256k latency 20ms"));

    let (keys, input) =
        (random_keys(input_bytes, key_bytes), tempfile::NamedTempFile::new().expect("a temporary file"));
    std::fs::write(&input, keys.join("\n") + "\n").expect("written");
    let site = Site::start_balanced(report, Setup::default());
    let clients = LightClients::start_with(&site, &ALL, light_clients::Command::Incr, ALL.len());
    let (began, bytes_before) = (Instant::now(), loopback_bytes());
    let counted = site.tool(dkc()).arg("count").arg(input.path()).output().expect("dkc runs");
    report.check("dkc count", format!("{} after {:.1?}", counted.status, began.elapsed()), counted.status.success());
    if !counted.status.success() {
        figure("its message", String::from_utf8_lossy(&counted.stderr).trim());
    }
    clients.stop().check_no_error(report);
    // The bytes for the slowest replica count, too.
    site.cluster.await_agreement();
    report.at_most(
        "bytes sent for a byte of input",
        (loopback_bytes() - bytes_before) as f64 / input_bytes as f64,
        5.0,
    );

    let exported = site.tool(dkc()).args(["export", "-o", "csv"]).output().expect("dkc runs");
    let exported = String::from_utf8_lossy(&exported.stdout);
    let once: BTreeSet<&str> = exported.lines().filter_map(|row| row.strip_suffix(",1")).collect();
    report.at_most("keys whose count is not 1", keys.iter().filter(|key| !once.contains(key.as_str())).count(), 0);
    site.check_no_election(report);
}
