//! Brings the logs of a cluster into their steady state, and tells which state a benchmark has measured.
//!
//! A store that has just started first writes into segments that it prepared at startup, which is cheaper than normal.
//! Then it zero-fills a new file for each segment, which is more expensive than normal. Only when its log has wrapped
//! does it reuse files, as a long-running server does.
//!
//! The warm-up deletes long keys that do not exist. Deletions pass through the log like increments, but leave nothing in
//! the tables, the key compression or the trending keys that could influence a measurement.

use crate::plan::random_prefix;
use crate::warn;
use anyhow::Context;
use dkc::client::Options;
use dkc::client::blocking::{Client, survey_with};
use dkc::types::ids::{NodeId, ShardId, StoreId};
use dkc::types::limits::{KEY_BYTES_MAX, WAL_SEGMENTS_AHEAD};
use dkc::types::plural::counted;
use dkc::wire::client::Status;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

/// The warm-up gives up after this time, or when it has sent this much per store. Default settings need about 1 GiB.
const TIME_MAX: Duration = Duration::from_secs(600);
const STORE_BYTES_MAX: u64 = 4 << 30;
const BATCH_KEYS: u64 = 512;
/// The logs are checked after this many batches.
const STEP_BATCHES: u64 = 32;
const STEP_BYTES: u64 = STEP_BATCHES * BATCH_KEYS * KEY_BYTES_MAX as u64;
/// The number of a new store's first segment.
const FIRST_SEGMENT: u64 = 1;

/// The state of the logs when a measurement began. The state of several logs is the minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogState {
    Fresh,
    /// The logs have wrapped, but maybe before a restart. A store reuses only files that it has written since startup.
    Unknown,
    Steady,
}

impl LogState {
    /// The name in JSON.
    pub(crate) fn name(self) -> &'static str {
        match self {
            LogState::Fresh => "fresh",
            LogState::Unknown => "unknown",
            LogState::Steady => "steady",
        }
    }

    pub(crate) fn named(name: &str) -> LogState {
        [LogState::Fresh, LogState::Steady].into_iter().find(|state| state.name() == name).unwrap_or(LogState::Unknown)
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            LogState::Fresh => "freshly started, not every store's log had wrapped",
            LogState::Unknown => "unknown, the logs may not have wrapped since the last restart",
            LogState::Steady => "steady state, every store's log had wrapped",
        }
    }

    /// Prints one line.
    pub(crate) fn text(self, out: &mut impl Write) -> io::Result<()> {
        writeln!(out, "state of dkc: {}", self.description())
    }
}

/// The flag of the commands that warm up by default.
#[derive(clap::Args, Debug)]
pub(crate) struct WarmUpArgs {
    /// Skip the log warm-up, to measure a freshly started server. By default, every dkc store first writes until its log
    /// has wrapped (up to about 1 GiB)
    #[arg(long)]
    fresh: bool,
}

impl WarmUpArgs {
    /// Warms a cluster up, unless the flag says otherwise.
    pub(crate) fn prepare(&self, options: &Options) -> anyhow::Result<LogState> {
        if self.fresh {
            return Ok(Logs::read(options)?.state_since_creation().min(LogState::Unknown));
        }
        warm_up(options).context("cannot warm up the logs; --fresh skips that")
    }
}

struct Log {
    /// The number of the segment that is being written.
    segment: u64,
    files: u32,
}

/// The logs of all reachable stores that hold counters. No load would advance the others.
pub(crate) struct Logs(BTreeMap<(NodeId, StoreId), Log>);

impl Logs {
    pub(crate) fn read(options: &Options) -> anyhow::Result<Logs> {
        Ok(Logs::of(survey_with(options)?.statuses()))
    }

    fn of<'a>(statuses: impl IntoIterator<Item = &'a Status>) -> Logs {
        let mut logs = BTreeMap::new();
        for status in statuses {
            for store in &status.stores {
                if store.shards.iter().any(|replica| replica.shard != ShardId::META) {
                    logs.insert((status.node, store.store), Log { segment: store.segment, files: store.segments });
                }
            }
        }
        Logs(logs)
    }

    /// The state of a cluster that has never been restarted.
    pub(crate) fn state_since_creation(&self) -> LogState {
        self.state_since(&Logs(BTreeMap::new()), 0)
    }

    /// A log has wrapped when it has advanced by as many segments as it has files, plus `margin`.
    fn state_since(&self, before: &Logs, margin: u64) -> LogState {
        let states = self.0.iter().map(|(store, log)| {
            let first = before.0.get(store).map_or(FIRST_SEGMENT, |log| log.segment.max(FIRST_SEGMENT));
            if log.segment.saturating_sub(first) >= u64::from(log.files) + margin {
                LogState::Steady
            } else {
                LogState::Fresh
            }
        });
        states.min().unwrap_or(LogState::Unknown)
    }
}

/// Writes until every store's log has wrapped. If that takes too long, it warns and returns the state that it reached.
///
/// # Errors
/// The cluster is unreachable, or refuses a request.
pub(crate) fn warm_up(options: &Options) -> anyhow::Result<LogState> {
    let before = Logs::read(options)?;
    warn(&format!("warming up the logs of {}", counted(before.0.len(), "store")));

    let prefix = random_prefix().map_err(anyhow::Error::msg)?;
    let mut keys = (0u64..).map(|number| {
        let mut key = format!("dkc-bench-warm-up:{prefix}:{number}").into_bytes();
        key.resize(KEY_BYTES_MAX, b'.');
        key
    });
    let mut client = Client::with_options(options);
    repeat_until_wrapped(&before, TIME_MAX, || {
        for _ in 0..STEP_BATCHES {
            client.delete(&keys.by_ref().take(BATCH_KEYS as usize).collect::<Vec<_>>())?;
        }
        Logs::read(options)
    })
}

/// `step` sends [`STEP_BYTES`], and reads the logs again.
fn repeat_until_wrapped(
    before: &Logs,
    time_max: Duration,
    mut step: impl FnMut() -> anyhow::Result<Logs>,
) -> anyhow::Result<LogState> {
    let began = Instant::now();
    let mut sent_bytes = 0;
    loop {
        // Spare segments count as files only once they are ready. Without a margin for them, a log that has just wrapped
        // could look fresh again a moment later.
        let logs = step()?;
        if logs.state_since(before, WAL_SEGMENTS_AHEAD as u64) == LogState::Steady {
            return Ok(LogState::Steady);
        }

        sent_bytes += STEP_BYTES;
        if sent_bytes >= STORE_BYTES_MAX * before.0.len() as u64 || began.elapsed() >= time_max {
            warn(&format!(
                "not every log has wrapped after {} MiB and {} s; use fewer stores, a faster disk, or a lower \
                 --checkpoint-log on the servers",
                sent_bytes >> 20,
                began.elapsed().as_secs()
            ));
            return Ok(logs.state_since_creation().min(LogState::Unknown));
        }
    }
}

/// `dkc-bench warm-up`. Returns whether the steady state was reached.
pub(crate) fn execute(options: &Options) -> anyhow::Result<bool> {
    let state = warm_up(options)?;
    // If nobody reads the output, the exit code still tells the result.
    let _ = state.text(&mut io::stdout());
    Ok(state == LogState::Steady)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::status::{ShardStatus, StoreStatus};

    /// One node for each of these segments. Each has a store with ten files, and an idle store without counters.
    fn logs(segments: &[u64]) -> Logs {
        let store = |store, shard, segment| {
            let shards = vec![ShardStatus { shard, ..ShardStatus::default() }];
            StoreStatus { store: StoreId(store), segment, segments: 10, shards, ..StoreStatus::default() }
        };
        let statuses = (1..).zip(segments).map(|(node, &segment)| {
            let stores = vec![store(0, ShardId::META, 1), store(1, ShardId(1), segment)];
            Status { node: NodeId(node), stores, ..Status::default() }
        });
        Logs::of(&statuses.collect::<Vec<_>>())
    }

    #[test]
    fn the_state_is_steady_once_the_last_store_with_counters_has_wrapped() {
        let states = [&[10, 30][..], &[11, 30], &[]].map(|segments| logs(segments).state_since_creation());
        assert_eq!(states, [LogState::Fresh, LogState::Steady, LogState::Unknown]);
    }

    #[test]
    fn a_warm_up_does_not_count_segments_that_may_be_from_before_a_restart() {
        let mut segment = 500;
        let state = repeat_until_wrapped(&logs(&[segment]), Duration::MAX, || {
            segment += 1;
            Ok(logs(&[segment]))
        });
        assert_eq!((state.ok(), segment), (Some(LogState::Steady), 512));
    }

    #[test]
    fn a_log_stays_steady_when_its_spare_segments_become_ready_after_the_warm_up() {
        let mut segment = FIRST_SEGMENT;
        let step = || {
            segment += 1;
            Ok(logs(&[segment]))
        };
        repeat_until_wrapped(&logs(&[FIRST_SEGMENT]), Duration::MAX, step).expect("no step fails");
        let mut later = logs(&[segment]);
        later.0.values_mut().for_each(|log| log.files += WAL_SEGMENTS_AHEAD as u32);
        assert_eq!(later.state_since_creation(), LogState::Steady);
    }

    #[test]
    fn a_warm_up_is_bounded_and_then_claims_no_steady_state() {
        for (segment, time_max, state, bytes) in
            [(1, Duration::MAX, LogState::Fresh, STORE_BYTES_MAX), (500, Duration::ZERO, LogState::Unknown, STEP_BYTES)]
        {
            let mut sent_bytes = 0;
            let reached = repeat_until_wrapped(&logs(&[segment]), time_max, || {
                sent_bytes += STEP_BYTES;
                Ok(logs(&[segment]))
            });
            assert_eq!((reached.ok(), sent_bytes), (Some(state), bytes));
        }
    }
}
