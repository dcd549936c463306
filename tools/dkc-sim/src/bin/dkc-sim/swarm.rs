//! Runs many seeds on several threads, until the limit is reached or a run finds a violation.

use std::fmt::Display;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Which seeds to run, and for how long. What is `None` has a default.
pub(crate) struct SeedRange {
    /// The first seed.
    pub(crate) first: Option<u64>,
    /// Runs, at most.
    pub(crate) runs: Option<u64>,
    /// Minutes, at most.
    pub(crate) minutes: Option<f64>,
    /// Runs, if neither `runs` nor `minutes` is set.
    pub(crate) runs_default: u64,
    /// Threads. Default: one per core.
    pub(crate) jobs: Option<usize>,
    /// Whether to go on after a violation.
    pub(crate) keep_going: bool,
}

/// The result of all runs.
pub(crate) struct SwarmResult<R, V> {
    pub(crate) runs: u64,
    pub(crate) report: R,
    pub(crate) violations: Vec<V>,
    pub(crate) seconds: f64,
    pub(crate) jobs: usize,
}

impl<R, V> SwarmResult<R, V> {
    fn nothing_yet(jobs: usize) -> SwarmResult<R, V>
    where
        R: Default,
    {
        SwarmResult { runs: 0, report: R::default(), violations: Vec::new(), seconds: 0.0, jobs }
    }
}

/// Runs the seeds of `range`, and prints violations when they are found. `add` adds up reports.
pub(crate) fn swarm<R: Default + Send, V: Display + Send>(
    range: &SeedRange,
    run: impl Fn(u64) -> Result<R, V> + Sync,
    add: impl Fn(&mut R, &R) + Sync,
) -> SwarmResult<R, V> {
    let started = Instant::now();
    let first = range.first.unwrap_or(0);
    let runs = range.runs.unwrap_or(if range.minutes.is_some() { u64::MAX } else { range.runs_default });
    let until = range.minutes.map(|minutes| started + Duration::from_secs_f64(minutes * 60.0));
    let jobs = range.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let total = Mutex::new(SwarmResult::nothing_yet(jobs));
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                let mut mine = SwarmResult::nothing_yet(jobs);
                while !stop.load(Ordering::Relaxed) && until.is_none_or(|until| Instant::now() < until) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= runs {
                        break;
                    }
                    mine.runs += 1;
                    match run(first + number) {
                        Ok(report) => add(&mut mine.report, &report),
                        Err(violation) => {
                            println!("{violation}");
                            mine.violations.push(violation);
                            stop.store(!range.keep_going, Ordering::Relaxed);
                        }
                    }
                }
                let mut total = total.lock().expect("no thread panics while it holds the lock");
                total.runs += mine.runs;
                add(&mut total.report, &mine.report);
                total.violations.extend(mine.violations);
            });
        }
    });
    let total = total.into_inner().expect("no thread panics while it holds the lock");
    SwarmResult { seconds: started.elapsed().as_secs_f64(), ..total }
}

/// Prints how often each rare event has happened, and points out those that never have.
pub(crate) fn print_event_counts(event_counts: impl IntoIterator<Item = (&'static str, u64)>) {
    for (what, count) in event_counts {
        println!("{count:>14} {what}{}", if count == 0 { "  <- never reached" } else { "" });
    }
}
