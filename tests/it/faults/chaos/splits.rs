//! An operator who doubles the number of shards several times in a round, each time just before a fault.

use std::time::{Duration, Instant};

use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::cluster::{ClusterChange, ClusterStatus};
use dkc::types::operator::OperatorKey;
use dkc::types::prng::Prng;

use super::Report;
use crate::harness::cluster::Cluster;
use crate::harness::server::{TEST_TIMEOUT, await_that};

/// The shards are doubled at most this often in a round.
const DOUBLINGS_MAX: u32 = 4;
/// The shortest time between two doublings.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// The longest time from the request to the next fault. A few splits take about as long.
const HEAD_START_MICROS_MAX: u64 = 30_000;

pub(super) struct Splitter {
    client: Client,
    key: OperatorKey,
    /// The numbers of shards that are still to be requested, each with its time. The next one is last.
    schedule: Vec<(Instant, u32)>,
}

impl Splitter {
    /// For a round that begins now with this number of shards.
    pub(super) fn new(cluster: &Cluster, shards: u32, lasts: Duration) -> Splitter {
        let (began, interval) = (Instant::now(), (lasts / DOUBLINGS_MAX).max(INTERVAL_MIN));
        let schedule = (0..DOUBLINGS_MAX).rev().map(|nth| (began + nth * interval, shards << (nth + 1))).collect();
        Splitter { client: cluster.client(TEST_TIMEOUT), key: cluster.operator_key(), schedule }
    }

    fn status(&mut self) -> ClusterStatus {
        self.client.cluster_status().expect("the controller answers in time")
    }

    /// To be called before each fault.
    pub(super) fn split_if_due(&mut self, prng: &mut Prng, report: &mut Report) {
        if let Some((_, shards)) = self.schedule.pop_if(|(at, _)| *at <= Instant::now()) {
            await_that("the lowest number of shards is set", || {
                let result = self.client.change_cluster(self.key, ClusterChange::SetMinShards(shards));
                assert!(result.as_ref().err().is_none_or(ClientError::may_be_done), "{result:?}");
                result.is_ok()
            });
            std::thread::sleep(Duration::from_micros(prng.below(HEAD_START_MICROS_MAX)));
        }
        report.faults_during_splits += u64::from(self.status().splits_pending > 0);
    }

    /// Waits until no split is pending, and counts all of the round.
    pub(super) fn finish(mut self, report: &mut Report) {
        await_that("all shards are split", || self.status().splits_pending == 0);
        report.splits += u64::from(self.status().splits);
    }
}
