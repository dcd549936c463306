//! Counters and latencies of requests.

use crate::load::mix::Operation;
use crate::load::timeline::Timeline;
use dkc::types::error::ErrorCode;
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Range of latencies, from a tenth of a microsecond to two minutes, with a precision of three digits. Values beyond
/// the range count as its bounds.
const LATENCY_NANOS: (u64, u64) = (100, 120_000_000_000);
const LATENCY_DIGITS: u8 = 3;

/// An empty histogram of latencies in nanoseconds.
pub(crate) fn histogram() -> Histogram<u64> {
    let histogram = Histogram::new_with_bounds(LATENCY_NANOS.0, LATENCY_NANOS.1, LATENCY_DIGITS);
    histogram.expect("constant bounds, in order, with a valid number of digits")
}

/// Records a latency.
#[inline]
pub(crate) fn record(histogram: &mut Histogram<u64>, time: Duration) {
    histogram.saturating_record(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
}

/// The results of requests, and their latencies.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    /// Requests that were answered and not refused as a whole.
    pub(crate) requests: u64,
    /// Increments or events acknowledged, tokens taken, or keys read.
    pub(crate) keys: u64,
    /// How many of the keys read exist.
    pub(crate) found: u64,
    /// Keys that a bound or a token bucket has refused. That is an answer, and no failure.
    pub(crate) over_limit: u64,
    /// Other refused keys or increments, by the number of their [`ErrorCode`]. A top request counts as one key.
    pub(crate) refused: BTreeMap<u8, u64>,
    /// Increments with an unknown outcome, or reads without an answer.
    pub(crate) unknown: u64,
    /// Latencies of the answered requests, in nanoseconds.
    pub(crate) latency: Histogram<u64>,
}

impl Tally {
    pub(crate) fn new() -> Tally {
        Tally {
            requests: 0,
            keys: 0,
            found: 0,
            over_limit: 0,
            refused: BTreeMap::new(),
            unknown: 0,
            latency: histogram(),
        }
    }

    /// Records an answered request.
    #[inline]
    pub(crate) fn note_answer(&mut self, latency: Duration) {
        self.requests += 1;
        record(&mut self.latency, latency);
    }

    /// Records the result of `count` keys.
    #[inline]
    pub(crate) fn note_keys(&mut self, code: ErrorCode, count: u64) {
        match code {
            ErrorCode::Ok => self.keys += count,
            ErrorCode::OutOfBounds => self.over_limit += count,
            ErrorCode::Unknown => self.unknown += count,
            code => *self.refused.entry(code as u8).or_default() += count,
        }
    }

    /// Adds the figures of another tally.
    pub(crate) fn merge(&mut self, other: &Tally) {
        self.requests += other.requests;
        self.keys += other.keys;
        self.found += other.found;
        self.over_limit += other.over_limit;
        self.unknown += other.unknown;
        for (&code, &count) in &other.refused {
            *self.refused.entry(code).or_default() += count;
        }
        self.latency.add(&other.latency).expect("all histograms have the same bounds");
    }

    /// Refused keys, by the name of the error code.
    pub(crate) fn refused_by_name(&self) -> impl Iterator<Item = (String, u64)> + '_ {
        self.refused.iter().map(|(&number, &count)| {
            let name = ErrorCode::from_u8(number).and_then(name_of).map_or_else(|| number.to_string(), str::to_owned);
            (name, count)
        })
    }
}

/// The name of an error code in reports. Programs read it as JSON, so it must not change when the code's names do.
fn name_of(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::Ok => "Ok",
        ErrorCode::Malformed => "Malformed",
        ErrorCode::TooLarge => "TooLarge",
        ErrorCode::Unsupported => "Unsupported",
        ErrorCode::Overflow => "Overflow",
        ErrorCode::Overloaded => "Overloaded",
        ErrorCode::Unavailable => "Unavailable",
        ErrorCode::MemoryFull => "MemoryFull",
        ErrorCode::DiskFull => "DiskFull",
        ErrorCode::Unknown => "Unknown",
        ErrorCode::WrongShard => "WrongShard",
        ErrorCode::ShuttingDown => "ShuttingDown",
        ErrorCode::Forgotten => "Forgotten",
        ErrorCode::SessionExpired => "SessionExpired",
        ErrorCode::OtherContent => "OtherContent",
        ErrorCode::Fenced => "Fenced",
        ErrorCode::SessionTaken => "SessionTaken",
        ErrorCode::BadSession => "BadSession",
        ErrorCode::ScanLost => "ScanLost",
        ErrorCode::Refused => "Refused",
        ErrorCode::NodeRemoved => "NodeRemoved",
        ErrorCode::OutOfBounds => "OutOfBounds",
        ErrorCode::NoKey => "NoKey",
        ErrorCode::NoNamespace => "NoNamespace",
        ErrorCode::NoPeriod => "NoPeriod",
        ErrorCode::Forbidden => "Forbidden",
        ErrorCode::Unauthenticated => "Unauthenticated",
        ErrorCode::Duplicate => "Duplicate",
        ErrorCode::RefusedBefore => "RefusedBefore",
        ErrorCode::OtherDelta => "OtherDelta",
        ErrorCode::TooOld => "TooOld",
        ErrorCode::PeriodClosed => "PeriodClosed",
        ErrorCode::HoldsRemain => "HoldsRemain",
        ErrorCode::OmitsGroup => "OmitsGroup",
        ErrorCode::OmitsHeldKey => "OmitsHeldKey",
        _ => return None,
    })
}

/// A tally for each operation, and their sum second by second.
#[derive(Clone, Debug)]
pub(crate) struct Tallies {
    by_operation: Vec<Tally>,
    pub(crate) timeline: Timeline,
}

impl Tallies {
    /// Empty tallies for a measurement that begins at `start`.
    pub(crate) fn new(start: Instant) -> Tallies {
        Tallies { by_operation: vec![Tally::new(); Operation::ALL.len()], timeline: Timeline::new(start) }
    }

    pub(crate) fn of(&self, operation: Operation) -> &Tally {
        &self.by_operation[operation as usize]
    }

    pub(crate) fn of_mut(&mut self, operation: Operation) -> &mut Tally {
        &mut self.by_operation[operation as usize]
    }

    pub(crate) fn merge(&mut self, other: &Tallies) {
        self.by_operation.iter_mut().zip(&other.by_operation).for_each(|(tally, other)| tally.merge(other));
        self.timeline.merge(&other.timeline);
    }

    /// The sum over all operations.
    pub(crate) fn total(&self) -> Tally {
        let mut total = Tally::new();
        self.by_operation.iter().for_each(|tally| total.merge(tally));
        total
    }

    /// Records a reply that arrived at `now`.
    #[inline]
    pub(crate) fn note_answer(&mut self, operation: Operation, now: Instant, latency: Duration) {
        self.of_mut(operation).note_answer(latency);
        self.timeline.at(now).note_answer(latency);
    }

    /// Records the result of `count` keys, which became known at `now`.
    #[inline]
    pub(crate) fn note_keys(&mut self, operation: Operation, now: Instant, code: ErrorCode, count: u64) {
        self.of_mut(operation).note_keys(code, count);
        self.timeline.at(now).note_keys(code, count);
    }

    /// Records the result of each key of a request. The common results are summed first, because recording a key
    /// costs more than making it.
    pub(crate) fn note_each(&mut self, operation: Operation, now: Instant, codes: &[ErrorCode]) {
        const COMMON: [ErrorCode; 2] = [ErrorCode::Ok, ErrorCode::OutOfBounds];
        for common in COMMON {
            self.note_keys(operation, now, common, codes.iter().filter(|&&code| code == common).count() as u64);
        }
        for &code in codes.iter().filter(|code| !COMMON.contains(code)) {
            self.note_keys(operation, now, code, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tallies_add_up() {
        let mut tallies = Tallies::new(Instant::now());
        let tally = tallies.of_mut(Operation::Increment);
        tally.note_answer(Duration::from_micros(5));
        tally.note_keys(ErrorCode::Ok, 7);
        tally.note_keys(ErrorCode::Overloaded, 2);
        tally.note_keys(ErrorCode::Unknown, 1);
        let mut other = tallies.clone();
        other.of_mut(Operation::Increment).note_keys(ErrorCode::Overflow, 3);
        other.of_mut(Operation::Get).note_answer(Duration::MAX);
        tallies.merge(&other);
        let of = |operation| (tallies.of(operation).requests, tallies.of(operation).keys);
        assert_eq!(Operation::ALL.map(of), [(2, 14), (1, 0), (0, 0), (0, 0), (0, 0)]);
        let total = tallies.total();
        assert_eq!((total.requests, total.keys, total.unknown, total.latency.len()), (3, 14, 2, 3));
        let refused: Vec<_> = total.refused_by_name().collect();
        assert_eq!(refused, [("Overflow".to_owned(), 3), ("Overloaded".to_owned(), 4)]);
    }

    #[test]
    fn keys_over_a_limit_are_counted_apart_from_failures() {
        use ErrorCode::{MemoryFull, Ok, OutOfBounds, Unknown};
        let mut tallies = Tallies::new(Instant::now());
        tallies.note_each(Operation::Event, Instant::now(), &[OutOfBounds, Ok, MemoryFull, OutOfBounds, Unknown]);
        let total = tallies.total();
        assert_eq!((total.keys, total.over_limit, total.unknown), (1, 2, 1));
        assert_eq!(total.refused_by_name().collect::<Vec<_>>(), [("MemoryFull".to_owned(), 1)]);
    }

    #[test]
    fn every_error_code_has_a_name() {
        let codes: Vec<ErrorCode> = (0..).map_while(ErrorCode::from_u8).collect();
        assert!(codes.len() > 18 && codes.into_iter().all(|code| name_of(code).is_some()));
    }

    #[test]
    fn percentiles_are_right_to_three_digits_and_out_of_range_is_the_bound() {
        let mut latency = histogram();
        (1..=100_000u64).for_each(|micros| record(&mut latency, Duration::from_micros(micros)));
        for (percent, micros) in [(50.0, 50_000.0), (90.0, 90_000.0), (99.9, 99_900.0), (99.99, 99_990.0)] {
            let value = latency.value_at_percentile(percent) as f64 / 1e3;
            assert!((value / micros - 1.0).abs() <= 1e-3, "p{percent}: {value}");
        }
        assert!((latency.mean() / 1e3 / 50_000.5 - 1.0).abs() < 1e-3);
        record(&mut latency, Duration::from_secs(1_000_000));
        assert!(latency.max() >= LATENCY_NANOS.1);
    }
}
