//! What the stores of a local cluster did during a load, and what has probably limited its rate.

use super::setup::options_of;
use crate::local_cluster::LocalCluster;
use anyhow::Context;
use dkc::client::blocking::survey_with;
use dkc::types::latency::LatencyHistogram;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// What is in use for this share of the time counts as saturated.
const SATURATED_PERCENT: f64 = 80.0;
/// The names of the stores' threads begin with this.
const STORE_THREAD: &str = "store";

/// What the stores have done since their start.
#[derive(Default)]
pub(super) struct Totals {
    /// By the folder of each store's thread in `/proc`. Empty if the kernel keeps no scheduler statistics.
    threads: BTreeMap<PathBuf, ThreadTimes>,
    /// For each store, the time in which a log write was in flight.
    log_writing: Vec<Duration>,
    /// Of all stores together.
    log_bytes: u64,
}

#[derive(Clone, Copy)]
struct ThreadTimes {
    running: Duration,
    /// Ready to run, while another thread had the CPU.
    waiting: Duration,
}

impl Totals {
    /// # Errors
    /// A node does not report its status.
    pub(super) fn read(cluster: &LocalCluster) -> anyhow::Result<Totals> {
        let mut totals = Totals { threads: store_thread_times(&cluster.nodes), ..Totals::default() };
        for node in survey_with(&options_of(&cluster.endpoint))?.nodes {
            let status = node.status.with_context(|| format!("cannot read the status of {}", node.address))?;
            for store in status.stores {
                totals.log_bytes += store.log_durable_bytes;
                totals.log_writing.push(sum_of(&store.log_write_latency));
            }
        }
        Ok(totals)
    }

    /// The usage by a load that ran for `elapsed` between two readings.
    pub(super) fn usage_since(&self, before: &Totals, elapsed: Duration) -> Usage {
        let seconds = elapsed.as_secs_f64().max(1e-9);
        let percent = |time: Duration| (100.0 * time.as_secs_f64() / seconds).min(100.0);
        let threads = self.threads.iter().filter_map(|(thread, now)| {
            let before = before.threads.get(thread)?;
            Some((now.running.saturating_sub(before.running), now.waiting.saturating_sub(before.waiting)))
        });
        // A store that lacks a CPU runs less than the others, and yet may limit the rate.
        let busiest =
            threads.max_by_key(|&(running, waiting)| (percent(running) >= SATURATED_PERCENT, running + waiting));
        let logs = self.log_writing.iter().zip(&before.log_writing).map(|(now, before)| now.saturating_sub(*before));
        Usage {
            busy_percent: busiest.map(|(running, _)| percent(running)),
            cpu_wait_percent: busiest.map(|(_, waiting)| percent(waiting)),
            log_writing_percent: percent(logs.max().unwrap_or_default()),
            log_bytes_per_second: self.log_bytes.saturating_sub(before.log_bytes) as f64 / seconds,
        }
    }
}

/// The times of all store threads of some processes.
fn store_thread_times(processes: &[u32]) -> BTreeMap<PathBuf, ThreadTimes> {
    let times = |thread: PathBuf| {
        let read = |file| fs::read_to_string(thread.join(file)).ok();
        read("comm").filter(|name| name.starts_with(STORE_THREAD))?;
        let statistics = read("schedstat")?;
        let mut fields = statistics.split(' ').map_while(|nanos| nanos.parse().ok()).map(Duration::from_nanos);
        let times = ThreadTimes { running: fields.next()?, waiting: fields.next()? };
        (!times.running.is_zero()).then_some((thread, times))
    };
    let threads = processes.iter().filter_map(|process| fs::read_dir(format!("/proc/{process}/task")).ok()).flatten();
    threads.filter_map(|thread| times(thread.ok()?.path())).collect()
}

/// The sum of all durations, each taken as the middle of its bucket.
fn sum_of(histogram: &LatencyHistogram) -> Duration {
    let total: u64 = histogram.counts().iter().sum();
    let (mut below, mut micros) = (0, 0);
    for &count in histogram.counts() {
        let middle = (below as f64 + count as f64 / 2.0) / total as f64;
        micros += count * histogram.quantile_micros(middle).unwrap_or(0);
        below += count;
    }
    Duration::from_micros(micros)
}

/// What the stores did during a load, with its warm-up. In a mean, stores without leaders would hide the limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    /// The busiest store ran on a CPU.
    pub(super) busy_percent: Option<f64>,
    /// It had work, but no CPU.
    pub(super) cpu_wait_percent: Option<f64>,
    /// The busiest log had a write in flight. It has at most one.
    pub(super) log_writing_percent: f64,
    /// Of all logs together, without the zeros of new segments.
    pub(super) log_bytes_per_second: f64,
}

impl Usage {
    /// What has probably limited a load that always had batches waiting. `None` if nothing was saturated.
    pub(super) fn limit(&self, was_generator_saturated: bool) -> Option<Limit> {
        if was_generator_saturated {
            return Some(Limit::Generator);
        }

        // Group commit keeps a log writing on a fast disk too. So the disk is the limit only if the stores sleep.
        let shares = [
            (Limit::Stores, self.busy_percent?),
            (Limit::Cores, self.busy_percent? + self.cpu_wait_percent?),
            (Limit::Disk, self.log_writing_percent),
        ];
        shares.into_iter().find(|(_, percent)| *percent >= SATURATED_PERCENT).map(|(limit, _)| limit)
    }
}

/// What limits a rate. Only with [`Limit::Stores`] does a speed-up show what cores give.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    Stores,
    /// The stores share their cores with other threads.
    Cores,
    Disk,
    Generator,
}

impl Limit {
    pub(super) fn name(self) -> &'static str {
        match self {
            Limit::Stores => "stores",
            Limit::Cores => "cores",
            Limit::Disk => "disk",
            Limit::Generator => "generator",
        }
    }

    pub(super) fn advice(self) -> &'static str {
        match self {
            Limit::Stores => "they were busy, so the rate shows what their cores can do",
            Limit::Cores => "the stores shared their cores; stop other programs, or use fewer --stores",
            Limit::Disk => "the stores slept during log writes; choose a faster disk with --dir",
            Limit::Generator => "one of its threads used a whole core; use more --threads",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_that_of_the_busiest_store_between_two_readings() {
        let totals = |running, waiting, log_bytes, writes: &[(u64, u64)]| {
            let [running, waiting] = [running, waiting].map(Duration::from_secs);
            let mut log_writes = LatencyHistogram::default();
            writes.iter().for_each(|&(micros, count)| log_writes.record(micros, count));
            // The other store was busy only before the first reading.
            let earlier = Duration::from_secs(100);
            let threads = [
                ("1".into(), ThreadTimes { running, waiting }),
                ("2".into(), ThreadTimes { running: earlier, waiting: earlier }),
            ];
            Totals { threads: threads.into(), log_writing: vec![sum_of(&log_writes), earlier], log_bytes }
        };
        let before = totals(7, 3, 500, &[(960, 50)]);
        // The one stall is a fifth of the time of all writes.
        let after = totals(13, 4, 2_500, &[(960, 4_050), (983_040, 1)]);
        let usage = after.usage_since(&before, Duration::from_secs(8));
        assert_eq!((usage.busy_percent, usage.cpu_wait_percent), (Some(75.0), Some(12.5)));
        assert_eq!((usage.log_writing_percent.round(), usage.log_bytes_per_second), (60.0, 250.0));
        assert_eq!(after.usage_since(&after, Duration::from_secs(2)).log_writing_percent, 0.0);
    }

    #[test]
    fn any_store_can_be_the_limit() {
        let totals = |stores: [[u64; 2]; 2]| {
            let times = stores
                .map(|store| store.map(Duration::from_secs))
                .map(|[running, waiting]| ThreadTimes { running, waiting });
            Totals { threads: ["1", "2"].map(PathBuf::from).into_iter().zip(times).collect(), ..Totals::default() }
        };
        let limit = |stores| totals(stores).usage_since(&totals([[0; 2]; 2]), Duration::from_secs(100)).limit(false);
        assert_eq!(limit([[65, 2], [50, 50]]), Some(Limit::Cores));
        assert_eq!(limit([[85, 2], [50, 50]]), Some(Limit::Stores));
        assert_eq!(limit([[65, 2], [50, 20]]), None);
    }

    #[test]
    fn the_disk_is_the_limit_only_if_the_stores_sleep_while_their_logs_write() {
        let usage = |busy, waiting, log_writing_percent| Usage {
            busy_percent: Some(busy),
            cpu_wait_percent: Some(waiting),
            log_writing_percent,
            log_bytes_per_second: 0.0,
        };
        assert_eq!(usage(95.0, 1.0, 99.0).limit(false), Some(Limit::Stores));
        assert_eq!(usage(45.0, 50.0, 99.0).limit(false), Some(Limit::Cores));
        assert_eq!(usage(20.0, 1.0, 99.0).limit(false), Some(Limit::Disk));
        assert_eq!(usage(20.0, 1.0, 99.0).limit(true), Some(Limit::Generator));
        assert_eq!(usage(20.0, 1.0, 30.0).limit(false), None);
        assert_eq!(Usage { busy_percent: None, ..usage(0.0, 0.0, 99.0) }.limit(false), None);
    }
}
