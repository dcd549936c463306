//! The measured latencies of network and disk, and the timeouts that follow from them.

use std::collections::BTreeMap;

use dkc_raft::Timing;
use dkc_types::ids::{Micros, NodeId};

/// A node's round-trip time is the shortest of this many samples. So a pause or a passing queue does not count.
const SAMPLES_MAX: usize = 8;
/// A node without a sample for this long no longer counts. It may have left the cluster.
const SAMPLE_AGE_MICROS_MAX: u64 = 60_000_000;
/// Longer round trips do not lengthen the timeouts further.
const ROUND_TRIP_MICROS_MAX: u64 = 1_000_000;
/// Slower log writes do not lengthen the timeouts further.
const SYNC_MICROS_MAX: u64 = 500_000;
/// The time of a larger log write depends on the disk's bandwidth, and says little about the fsync.
pub(super) const SMALL_WRITE_BYTES_MAX: usize = 512 << 10;
/// The fastest log write is remembered for one or two intervals of this length.
const FASTEST_WRITE_INTERVAL_MICROS: u64 = 500_000;

/// The fastest of the recent log writes. On a busy core most writes seem slow, because their end is noticed late.
#[derive(Default)]
struct FastestWrite {
    interval: u64,
    /// In that interval, and in the interval before it.
    micros: Option<[u64; 2]>,
}

impl FastestWrite {
    fn note(&mut self, now: Micros, micros: u64) {
        let interval = now.0 / FASTEST_WRITE_INTERVAL_MICROS;
        let passed = interval.saturating_sub(std::mem::replace(&mut self.interval, interval));
        self.micros = Some(match (self.micros, passed) {
            (Some([present, before]), 0) => [present.min(micros), before],
            (Some([before, _]), 1) => [micros, before],
            _ => [micros; 2],
        });
    }

    fn micros(&self) -> u64 {
        self.micros.map_or(0, |[present, before]| present.min(before))
    }
}

/// The latest round trips to one node.
struct Samples {
    micros: [u64; SAMPLES_MAX],
    measured_at: Micros,
}

/// What a store has measured.
pub struct Latencies {
    /// The value of `--election-timeout`.
    fixed_election_micros: Option<u64>,
    nodes: BTreeMap<NodeId, Samples>,
    last_write_micros: u64,
    base_sync_micros: u64,
    fastest_write: FastestWrite,
    /// The round-trip time within which half of the other nodes answer.
    median_round_trip_micros: u64,
    timing: Timing,
}

impl Latencies {
    pub(crate) fn new(fixed_election_micros: Option<u64>) -> Latencies {
        let mut timing = Timing::default();
        timing.election_micros = fixed_election_micros.unwrap_or(timing.election_micros);
        Latencies {
            fixed_election_micros,
            nodes: BTreeMap::new(),
            last_write_micros: 0,
            base_sync_micros: 0,
            fastest_write: FastestWrite::default(),
            median_round_trip_micros: 0,
            timing,
        }
    }

    /// The timing that fits the farthest node and the store's disk.
    #[must_use]
    pub fn timing(&self) -> Timing {
        self.timing
    }

    /// The duration of a small log write: the part of the disk's latency that less load would not shorten.
    #[must_use]
    pub fn base_sync_micros(&self) -> u64 {
        self.base_sync_micros
    }

    /// How long a commit takes without a queue, if the other nodes have disks like this store. Load must not
    /// lengthen it: flow control would then allow a larger backlog, which is more load.
    pub(crate) fn commit_micros(&self) -> u64 {
        self.fastest_write.micros().min(SYNC_MICROS_MAX) + self.median_round_trip_micros
    }

    /// The round-trip time to each node that the store talks to, in microseconds.
    pub fn round_trips(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.nodes.iter().map(|(node, samples)| (*node, samples.micros.into_iter().fold(u64::MAX, u64::min)))
    }

    pub(crate) fn note_round_trip(&mut self, now: Micros, node: NodeId, micros: u64) {
        self.nodes.retain(|_, samples| now < samples.measured_at.plus(SAMPLE_AGE_MICROS_MAX));
        let samples = self.nodes.entry(node).or_insert(Samples { micros: [micros; SAMPLES_MAX], measured_at: now });
        samples.micros.rotate_right(1);
        samples.micros[0] = micros;
        samples.measured_at = now;

        let mut sorted: Vec<u64> = self.round_trips().map(|(_, micros)| micros.min(ROUND_TRIP_MICROS_MAX)).collect();
        sorted.sort_unstable();
        self.median_round_trip_micros = sorted[(sorted.len() - 1) / 2];
        let fitting = Timing::for_round_trip(sorted[sorted.len() - 1]);
        self.timing.round_trip_micros = fitting.round_trip_micros;
        self.timing.election_micros = self.fixed_election_micros.unwrap_or(fitting.election_micros);
    }

    /// A log write has become durable after this time. A single slow write does not count.
    pub(crate) fn note_log_write(&mut self, now: Micros, bytes: usize, micros: u64) {
        self.fastest_write.note(now, micros);
        let previous = std::mem::replace(&mut self.last_write_micros, micros);
        self.timing.sync_micros = micros.min(previous).min(SYNC_MICROS_MAX);
        if bytes <= SMALL_WRITE_BYTES_MAX || self.timing.sync_micros < self.base_sync_micros {
            self.base_sync_micros = self.timing.sync_micros;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::store::health::latencies::*;

    #[test]
    fn the_election_timeout_follows_the_farthest_node_and_ignores_a_pause() {
        let mut latencies = Latencies::new(None);
        let mut after = |now, node, micros| {
            latencies.note_round_trip(Micros(now), NodeId(node), micros);
            latencies.timing().election_micros
        };
        assert_eq!([after(0, 1, 1_000), after(0, 1, 900_000), after(0, 2, 300_000)], [402_000, 402_000, 1_000_000]);
        assert_eq!(after(SAMPLE_AGE_MICROS_MAX, 1, 1_000), 402_000, "node 2 has left");
        let slower = [u64::MAX; SAMPLES_MAX].map(|micros| after(SAMPLE_AGE_MICROS_MAX, 1, micros));
        assert_eq!(slower[SAMPLES_MAX - 2..], [402_000, 2_400_000]);
    }

    #[test]
    fn a_commit_takes_an_fsync_and_the_round_trip_to_a_quorum() {
        let mut latencies = Latencies::new(None);
        (0..2).for_each(|_| latencies.note_log_write(Micros(0), 4_096, 8_000));
        latencies.note_round_trip(Micros(0), NodeId(1), 300_000);
        latencies.note_round_trip(Micros(0), NodeId(2), 1_000);
        assert_eq!(latencies.commit_micros(), 9_000);
    }

    #[test]
    fn load_does_not_lengthen_a_commit_but_a_disk_that_stays_slow_does() {
        let mut latencies = Latencies::new(None);
        let mut after = |millis: u64, micros| {
            latencies.note_log_write(Micros(millis * 1_000), 4_096, micros);
            latencies.commit_micros()
        };
        assert_eq!([after(0, 9_000), after(10, 700), after(20, 9_000), after(600, 9_000)], [9_000, 700, 700, 700]);
        assert_eq!([after(1_100, 9_000), after(1_200, 800), after(9_000, 7_000)], [9_000, 800, 7_000]);
    }

    #[test]
    fn the_setting_overrides_the_round_trips_and_a_slow_disk_lengthens_campaigns() {
        let mut latencies = Latencies::new(Some(200_000));
        latencies.note_round_trip(Micros(0), NodeId(1), 300_000);
        let campaigns = [1_500_000, 300_000].map(|micros| {
            latencies.note_log_write(Micros(0), 4_096, micros);
            latencies.timing().campaign_micros()
        });
        assert_eq!(campaigns, [200_000, 1_400_000]);
    }

    #[test]
    fn large_writes_lengthen_campaigns_but_can_only_lower_the_base_sync_time() {
        let mut latencies = Latencies::new(None);
        let mut after_two = |bytes, micros| {
            (0..2).for_each(|_| latencies.note_log_write(Micros(0), bytes, micros));
            (latencies.timing().sync_micros, latencies.base_sync_micros())
        };
        assert_eq!(after_two(4_096, 20_000), (20_000, 20_000));
        assert_eq!(after_two(2 << 20, 300_000), (300_000, 20_000));
        assert_eq!(after_two(2 << 20, 5_000), (5_000, 5_000));
    }
}
