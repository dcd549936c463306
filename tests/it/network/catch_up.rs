//! The cost of a restart, during which a node misses many writes.

use dkc::types::prng::Prng;

use super::report::{Report, figure};
use super::site::Site;
use super::times;
use crate::harness::cluster::Setup;
use crate::harness::server::TEST_TIMEOUT;
use crate::harness::slow_link::LinkSpeed;

const KEY_BYTES: usize = 1_000;
/// The keys of a batch are a megabyte.
const BATCH_KEYS: usize = 1_000;
const WRITERS: usize = 4;
const ABSENT: usize = 2;

/// Increments the first megabytes of a fixed list of keys that do not compress.
fn count(site: &Site, megabytes: usize) {
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let mut client = site.cluster.client(TEST_TIMEOUT);
            scope.spawn(move || {
                for batch in (writer..megabytes).step_by(WRITERS) {
                    let mut prng = Prng::new(batch as u64);
                    let mut bytes = vec![0; BATCH_KEYS * KEY_BYTES];
                    bytes.as_chunks_mut().0.fill_with(|| prng.bits().to_le_bytes());
                    let increments: Vec<(&[u8], i64)> = bytes.chunks(KEY_BYTES).map(|key| (key, 1)).collect();
                    client.increment_many(&increments).expect("counted");
                }
            });
        }
    });
}

/// A node with this much data stops gracefully, and misses log of a fifth of that.
pub(super) fn restart(report: &mut Report, megabytes: u64) {
    let megabytes = times(megabytes);
    let mut site = Site::start_balanced(report, Setup { proxied: true, ..Setup::default() });
    count(&site, megabytes);
    site.cluster.await_agreement();
    figure("data of the node, MB", site.metric(ABSENT, "dkc_memory_bytes") / 1_000_000);

    site.cluster.terminate(ABSENT);
    let missed_megabytes = megabytes.div_ceil(5);
    count(&site, missed_megabytes);

    // Only slow links count their bytes.
    site.cluster.network.slow_down(LinkSpeed { round_trip_millis: 0, mbit_per_second: 10_000 });
    site.cluster.start_node(ABSENT);
    site.cluster.await_agreement();

    // Fewer bytes sent than missed would mean that some were not counted.
    let sent = site.cluster.network.bytes_sent_to(site.cluster.id(ABSENT)) as f64 / 1e6;
    let missed = missed_megabytes as f64;
    report.check("MB missed, and sent", format!("{missed}, {sent:.1}"), sent >= missed);
    report.at_most("bytes sent for a byte missed", sent / missed, 1.3);
    report.at_most("snapshot transfers", site.metric(ABSENT, "dkc_snapshot_transfers_received_total"), 0);
}
