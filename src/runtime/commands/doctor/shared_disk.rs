//! Checks whether the disk has enough IOPS for the logs of all stores.
//!
//! Each store has one log write in flight. Once the disk is saturated, more stores only make its queue longer, so every
//! increment waits longer and throughput falls. The check runs one writer per store, and compares it with a single one.
//!
//! It compares means, because a throttled disk may complete most writes immediately and then pause. A virtual disk
//! is often throttled by a token bucket, which is full after a pause, so the check first uses up that burst.

use std::fs;
use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::finding::Finding;
use super::scratch_log::ScratchLog;

/// The size of each writer's file. It is small so that the maximum number of stores needs only 16 MiB.
const FILE_BLOCKS: usize = 16;
/// A trial ends after this many writes per writer, this many in total, or this time, whichever comes first.
const WRITER_WRITES_MAX: u32 = 500;
const TRIAL_WRITES_MAX: u32 = 6_000;
const TRIAL_TIME_MAX: Duration = Duration::from_secs(1);
/// How long the writers run before the first trial that can lead to a warning.
const WARM_UP: Duration = Duration::from_secs(2);
/// A warning needs this many slow trials in a row, so that one stall does not cause it.
const TRIALS_MAX: usize = 3;
/// Concurrent writes may take this many times as long as those of a single writer.
const SLOWDOWN_MAX: f64 = 2.0;
/// The suggested number of stores aims at this slowdown, which leaves some IOPS for checkpoints.
const SLOWDOWN_SUGGESTED: f64 = 1.5;
/// A faster single writer counts as this slow. Otherwise an SSD would get a warning for going from 20 to 100 µs.
const BASELINE_MIN: Duration = Duration::from_millis(1);
/// A disk with this many durable writes per second gets no warning. At such rates, the queue may just as well be in the
/// kernel's or the hypervisor's I/O threads, whose lack of CPU time the writers cannot see.
const FAST_IOPS: f64 = 20_000.0;

/// What some concurrent writers have measured.
#[derive(Clone, Copy, Debug)]
struct Trial {
    /// Durable writes per second, of all writers together.
    iops: f64,
    /// The mean time for which a write waited for the disk.
    disk_wait: Duration,
    /// The mean time for which it used a CPU or waited for one.
    cpu_time: Duration,
}

impl Trial {
    fn is_limited_by_cpu(&self) -> bool {
        self.cpu_time > self.disk_wait
    }

    fn is_limited_by_disk(&self, baseline: Duration) -> bool {
        self.iops < FAST_IOPS && !self.is_limited_by_cpu() && self.disk_wait > baseline.mul_f64(SLOWDOWN_MAX)
    }
}

pub(super) fn iops(directory: &Path, stores: u16) -> Finding {
    judge(stores, |writers, warm_up| run_trial(directory, writers, warm_up)).unwrap_or_else(|error| {
        Finding::Warning(format!(
            "cannot run {stores} writers in {}: {error}; check the free space, `ulimit -n` and `ulimit -u`",
            directory.display()
        ))
    })
}

/// `measure` runs a trial with a number of writers, after a warm-up.
fn judge(stores: u16, mut measure: impl FnMut(u16, Duration) -> io::Result<Trial>) -> io::Result<Finding> {
    // A fast disk passes with its first trial, and needs no comparison. For any other, that trial may show only a burst.
    let mut trial = measure(stores, Duration::ZERO)?;
    let mut alone = Duration::ZERO;
    if trial.iops < FAST_IOPS {
        // The single writer comes before the warm-up, because the bucket refills while it runs.
        alone = measure(1, Duration::ZERO)?.disk_wait;
        trial = measure(stores, WARM_UP)?;
    }

    let baseline = alone.max(BASELINE_MIN);
    for _ in 1..TRIALS_MAX {
        if trial.is_limited_by_disk(baseline) {
            trial = measure(stores, Duration::ZERO)?;
        }
    }

    let found = format!("{:.0} durable writes per second with {stores} writers", trial.iops);
    if !trial.is_limited_by_disk(baseline) {
        let remark =
            if trial.is_limited_by_cpu() { "; the CPUs were too busy to find the limit of the disk" } else { "" };
        return Ok(Finding::Passed(format!("{found}{remark}")));
    }

    // By Little's law, a write to a saturated disk takes `stores / iops` seconds.
    let suggested = ((trial.iops * baseline.as_secs_f64() * SLOWDOWN_SUGGESTED) as u16).min(stores - 1).max(1);
    let [together, alone] = [trial.disk_wait, alone].map(|time| time.as_secs_f64() * 1e3);
    Ok(Finding::Warning(format!(
        "{found}, and each waits {together:.2} ms instead of {alone:.2} ms with one writer. The disk is too slow for \
         {stores} stores, or busy with other work; use a disk with more IOPS, or `--stores {suggested}` (for an \
         existing node, see docs/operating/change-stores.md)"
    )))
}

fn run_trial(directory: &Path, writers: u16, warm_up: Duration) -> io::Result<Trial> {
    // All files are ready before the first timed write, so that their allocation is not measured.
    let logs = concurrently(0..writers, |_| ScratchLog::create(directory, FILE_BLOCKS))?;
    let warm_at = Instant::now() + warm_up;
    concurrently(&logs, |log| write_until(log, u32::MAX, warm_at))?;

    let writes_max = WRITER_WRITES_MAX.min(TRIAL_WRITES_MAX / u32::from(writers));
    let began = Instant::now();
    let totals = concurrently(&logs, |log| write_until(log, writes_max, began + TRIAL_TIME_MAX))?;
    let elapsed = began.elapsed();

    let writes: u32 = totals.iter().map(|writer| writer.writes).sum();
    let cpu_time: Duration = totals.iter().map(|writer| writer.cpu_time).sum();
    let disk_wait = totals.iter().map(|writer| writer.elapsed).sum::<Duration>().saturating_sub(cpu_time);
    let iops = f64::from(writes) / elapsed.as_secs_f64();
    Ok(Trial { iops, disk_wait: disk_wait / writes, cpu_time: cpu_time / writes })
}

/// Runs `work` on one thread per item.
fn concurrently<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> io::Result<T> + Sync,
) -> io::Result<Vec<T>> {
    let work = &work;
    thread::scope(|scope| {
        let spawn = |item| thread::Builder::new().spawn_scoped(scope, move || work(item));
        let threads = items.into_iter().map(spawn).collect::<io::Result<Vec<_>>>()?;
        threads.into_iter().map(|thread| thread.join().expect("a panic ends the process")).collect()
    })
}

struct WriterTotals {
    /// At least 1.
    writes: u32,
    elapsed: Duration,
    cpu_time: Duration,
}

fn write_until(log: &ScratchLog, writes_max: u32, deadline: Instant) -> io::Result<WriterTotals> {
    let cpu_before = runnable_time();
    let began = Instant::now();
    let mut writes = 0;
    while writes == 0 || (writes < writes_max && Instant::now() < deadline) {
        log.write_block(writes as usize)?;
        writes += 1;
    }
    let elapsed = began.elapsed();
    Ok(WriterTotals { writes, elapsed, cpu_time: runnable_time().saturating_sub(cpu_before) })
}

/// How long this thread has run on a CPU or waited for one. Zero if the kernel keeps no scheduler statistics.
fn runnable_time() -> Duration {
    let statistics = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    statistics.split(' ').take(2).filter_map(|nanos| nanos.parse().ok()).map(Duration::from_nanos).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk with a latency and an IOPS limit, on a machine with enough CPUs.
    fn disk(latency_millis: f64, iops_max: f64) -> impl FnMut(u16, Duration) -> io::Result<Trial> {
        disk_with_bucket(latency_millis, iops_max, 0.0)
    }

    /// The same, with a token bucket that allows a burst of `bucket` writes, and is full at first.
    fn disk_with_bucket(
        latency_millis: f64,
        iops_max: f64,
        bucket: f64,
    ) -> impl FnMut(u16, Duration) -> io::Result<Trial> {
        let mut tokens = bucket;
        move |writers, warm_up| {
            let writes_max = f64::from((WRITER_WRITES_MAX * u32::from(writers)).min(TRIAL_WRITES_MAX));
            let unthrottled_iops = f64::from(writers) * 1e3 / latency_millis;
            tokens = (tokens + (iops_max - unthrottled_iops) * warm_up.as_secs_f64()).clamp(0.0, bucket);

            let seconds = (writes_max / unthrottled_iops).max((writes_max - tokens) / iops_max);
            let seconds = seconds.min(TRIAL_TIME_MAX.as_secs_f64());
            let writes = (unthrottled_iops * seconds).min(tokens + iops_max * seconds);
            tokens = (tokens + iops_max * seconds - writes).min(bucket);

            let iops = writes / seconds;
            Ok(Trial { iops, disk_wait: Duration::from_secs_f64(f64::from(writers) / iops), cpu_time: Duration::ZERO })
        }
    }

    fn suggestion(stores: u16, measure: impl FnMut(u16, Duration) -> io::Result<Trial>) -> Option<u16> {
        let Finding::Warning(text) = judge(stores, measure).expect("measured") else { return None };
        let number = text.split('`').find_map(|part| part.strip_prefix("--stores ")?.parse().ok());
        Some(number.expect("a warning suggests a number"))
    }

    #[test]
    fn a_saturated_disk_gets_a_number_of_stores_that_passes() {
        for (stores, millis, iops, expected) in
            [(8, 1.0, 3e3, 4), (256, 1.0, 3e3, 4), (16, 0.1, 3e3, 4), (64, 1.0, 15e3, 22), (4, 8.0, 125.0, 1)]
        {
            assert_eq!(suggestion(stores, disk(millis, iops)), Some(expected), "{stores} stores, {iops} IOPS");
            assert_eq!(suggestion(expected, disk(millis, iops)), None);
        }
    }

    #[test]
    fn a_short_burst_does_not_change_the_verdict() {
        for (stores, expected) in [(4, None), (8, Some(4)), (10, Some(4)), (12, Some(4)), (16, Some(4))] {
            for bucket in [0.0, 3e3, 6e3] {
                let found = suggestion(stores, disk_with_bucket(0.9, 3e3, bucket));
                assert_eq!(found, expected, "{stores} stores, a bucket of {bucket}");
            }
        }
    }

    #[test]
    fn a_fast_disk_needs_only_one_trial() {
        let mut trials = Vec::new();
        let found = suggestion(16, |writers, warm_up| {
            trials.push((writers, warm_up));
            disk(0.1, 1e5)(writers, warm_up)
        });
        assert_eq!((found, trials), (None, vec![(16, Duration::ZERO)]));
    }

    #[test]
    fn a_disk_passes_if_it_is_fast_or_if_fewer_stores_would_not_help() {
        for (stores, millis, iops) in [(64, 0.02, 4e5), (256, 0.1, 3e4), (16, 0.1, 1e4), (16, 5.0, 1e4)] {
            assert_eq!(suggestion(stores, disk(millis, iops)), None, "{stores} stores, {iops} IOPS");
        }
    }

    #[test]
    fn waiting_for_a_cpu_is_no_limit_of_the_disk() {
        let busy = |writers: u16, _| {
            let disk_wait = Duration::from_micros(50 * u64::from(writers));
            Ok(Trial { iops: 4e3, disk_wait, cpu_time: 4 * disk_wait })
        };
        assert!(
            matches!(judge(64, busy), Ok(Finding::Passed(text)) if text.ends_with("the CPUs were too busy to find the limit of the disk"))
        );
    }

    #[test]
    fn only_a_disk_that_is_slow_in_every_trial_gets_a_warning() {
        for slow_trials in 0..=TRIALS_MAX {
            // The trials count from the warm-up on.
            let mut trials = 0;
            let found = suggestion(16, |writers, warm_up| {
                trials += usize::from(trials > 0 || warm_up == WARM_UP);
                disk(0.1, if trials <= slow_trials { 3e3 } else { 1e5 })(writers, warm_up)
            });
            assert_eq!((found.is_some(), trials), (slow_trials == TRIALS_MAX, TRIALS_MAX.min(slow_trials + 1)));
        }
    }
}
