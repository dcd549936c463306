//! The results of a run, second by second. They show stalls and failovers, which the percentiles of a whole run hide.
//!
//! A request belongs to the interval in which its reply arrives. Intervals are one second long. In a long run,
//! neighbouring intervals are merged, so memory is bounded.

use crate::load::tally::histogram;
use dkc::types::error::ErrorCode;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// When a run has more intervals, their length doubles.
const INTERVALS_MAX: usize = 2_048;
/// Range and precision of an interval's latencies. They are coarser than those of the run, and take 11 KiB.
const LATENCY_NANOS: (u64, u64) = (1_000, 120_000_000_000);
const LATENCY_DIGITS: u8 = 2;

/// What happened in one interval.
#[derive(Clone, Debug)]
pub(crate) struct Interval {
    requests: u64,
    keys: u64,
    over_limit: u64,
    refused: u64,
    unknown: u64,
    latency: Histogram<u32>,
    latency_nanos_max: u64,
}

/// An interval in a result file.
#[derive(Deserialize, Serialize)]
pub(crate) struct SavedInterval<N = u64> {
    #[serde(rename = "start_seconds")]
    pub(crate) start: f64,
    pub(crate) seconds: f64,
    pub(crate) requests: N,
    keys: N,
    /// Keys that a bound or a token bucket has refused. Older versions met neither, and do not record it.
    #[serde(default)]
    pub(crate) over_limit: N,
    pub(crate) refused: N,
    pub(crate) unknown: N,
    /// Latencies in microseconds, if there was a reply.
    #[serde(rename = "p50_micros")]
    pub(crate) p50: Option<f64>,
    #[serde(rename = "p99_micros")]
    pub(crate) p99: Option<f64>,
    #[serde(rename = "max_micros")]
    pub(crate) max: Option<f64>,
}

impl Interval {
    fn new() -> Interval {
        let latency = Histogram::new_with_bounds(LATENCY_NANOS.0, LATENCY_NANOS.1, LATENCY_DIGITS);
        let latency = latency.expect("constant bounds, in order, with a valid number of digits");
        Interval { requests: 0, keys: 0, over_limit: 0, refused: 0, unknown: 0, latency, latency_nanos_max: 0 }
    }

    /// Records a reply.
    #[inline]
    pub(crate) fn note_answer(&mut self, latency: Duration) {
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.requests += 1;
        self.latency.saturating_record(nanos);
        self.latency_nanos_max = self.latency_nanos_max.max(nanos);
    }

    /// Records the result of `count` keys.
    #[inline]
    pub(crate) fn note_keys(&mut self, code: ErrorCode, count: u64) {
        match code {
            ErrorCode::Ok => self.keys += count,
            ErrorCode::OutOfBounds => self.over_limit += count,
            ErrorCode::Unknown => self.unknown += count,
            _ => self.refused += count,
        }
    }

    fn merge(&mut self, other: &Interval) {
        self.requests += other.requests;
        self.keys += other.keys;
        self.over_limit += other.over_limit;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.latency.add(&other.latency).expect("all histograms have the same bounds");
        self.latency_nanos_max = self.latency_nanos_max.max(other.latency_nanos_max);
    }

    /// The maximum is rounded as `run_latency` would, so the highest one equals that of the whole run.
    fn saved(&self, run_latency: &Histogram<u64>, start: f64, seconds: f64) -> SavedInterval {
        let max = run_latency.highest_equivalent(self.latency_nanos_max);
        let micros = |nanos: u64| (self.requests > 0).then(|| nanos.min(max) as f64 / 1e3);
        let Interval { requests, keys, over_limit, refused, unknown, .. } = *self;
        let [p50, p99] = [50.0, 99.0].map(|percent| micros(self.latency.value_at_percentile(percent)));
        SavedInterval { start, seconds, requests, keys, over_limit, refused, unknown, p50, p99, max: micros(max) }
    }
}

/// Consecutive intervals of equal length.
#[derive(Clone, Debug)]
pub(crate) struct Timeline {
    start: Instant,
    /// An interval has 2^`doublings` seconds.
    doublings: u32,
    intervals: Vec<Interval>,
}

impl Timeline {
    pub(crate) fn new(start: Instant) -> Timeline {
        Timeline { start, doublings: 0, intervals: Vec::new() }
    }

    /// The interval that contains a moment.
    #[inline]
    pub(crate) fn at(&mut self, moment: Instant) -> &mut Interval {
        self.at_second(moment.saturating_duration_since(self.start).as_secs())
    }

    #[inline]
    fn at_second(&mut self, second: u64) -> &mut Interval {
        while second >> self.doublings >= INTERVALS_MAX as u64 {
            self.double();
        }
        let position = (second >> self.doublings) as usize;
        if position >= self.intervals.len() {
            self.intervals.resize_with(position + 1, Interval::new);
        }
        &mut self.intervals[position]
    }

    #[cold]
    fn double(&mut self) {
        self.intervals = self.intervals.chunks(2).map(sum).collect();
        self.doublings += 1;
    }

    /// Adds a timeline with the same start.
    pub(crate) fn merge(&mut self, other: &Timeline) {
        while self.doublings < other.doublings {
            self.double();
        }
        for (position, interval) in other.intervals.iter().enumerate() {
            self.at_second((position as u64) << other.doublings).merge(interval);
        }
    }

    /// The intervals of a run whose last reply arrived after `elapsed`. The last replies arrive a moment after the
    /// planned end. An interval of their own would have a meaningless rate, so a short rest joins the interval before it.
    pub(crate) fn saved(&self, elapsed: Duration) -> Vec<SavedInterval> {
        let length = (1u64 << self.doublings) as f64;
        let Some(last) = self.intervals.len().checked_sub(1) else { return Vec::new() };
        // Requests that time out are recorded after the last reply.
        let rest = Some(elapsed.as_secs_f64() - last as f64 * length).filter(|rest| *rest >= 0.0).unwrap_or(length);
        let (whole, rest) = if rest < length / 2.0 && last > 0 { (last - 1, length + rest) } else { (last, rest) };
        let run_latency = histogram();
        let saved = |at: usize, interval: &Interval, seconds| interval.saved(&run_latency, at as f64 * length, seconds);
        let intervals = self.intervals[..whole].iter().enumerate().map(|(at, interval)| saved(at, interval, length));
        intervals.chain([saved(whole, &sum(&self.intervals[whole..]), rest)]).collect()
    }
}

fn sum(intervals: &[Interval]) -> Interval {
    let mut sum = Interval::new();
    intervals.iter().for_each(|interval| sum.merge(interval));
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn column(json: &Value, name: &str) -> Value {
        json.as_array().expect("a list").iter().map(|interval| interval[name].clone()).collect()
    }

    #[test]
    fn replies_count_in_their_second_and_a_short_rest_joins_the_last_one() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut threads = [Timeline::new(start), Timeline::new(start)];
        threads[0].at(at(999)).note_answer(Duration::from_micros(200));
        threads[0].at(at(1_000)).note_keys(ErrorCode::Overloaded, 7);
        threads[1].at(at(2_500)).note_answer(Duration::from_millis(1_300));
        threads[1].at(at(3_250)).note_answer(Duration::from_micros(100));
        let [mut all, other] = threads;
        all.merge(&other);
        let json = json!(all.saved(Duration::from_millis(3_250)));
        assert_eq!(column(&json, "seconds"), json!([1.0, 1.0, 1.25]));
        assert_eq!(column(&json, "requests"), json!([1, 0, 2]));
        assert_eq!(column(&json, "refused"), json!([0, 7, 0]));
        let percent_of =
            |at: usize, micros: f64| json[at]["p99_micros"].as_f64().map(|p99| (100.0 * p99 / micros).round());
        assert_eq!([percent_of(0, 200.0), percent_of(1, 1.0), percent_of(2, 1.3e6)], [Some(100.0), None, Some(100.0)]);
        assert_eq!(json!(Timeline::new(start).saved(Duration::ZERO)), json!([]));
    }

    #[test]
    fn a_long_run_has_longer_intervals_and_loses_nothing() {
        let start = Instant::now();
        let (mut short, mut long) = (Timeline::new(start), Timeline::new(start));
        short.at_second(5).note_keys(ErrorCode::Ok, 1);
        long.at_second(6).note_keys(ErrorCode::Ok, 2);
        long.at_second(2 * INTERVALS_MAX as u64).note_keys(ErrorCode::Ok, 4);
        short.merge(&long);
        assert_eq!((short.doublings, short.intervals.len()), (2, INTERVALS_MAX / 2 + 1));
        assert_eq!((short.intervals[1].keys, short.intervals[INTERVALS_MAX / 2].keys), (3, 4));
    }
}
