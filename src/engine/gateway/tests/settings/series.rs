//! Reads of several periods at once.

use super::*;
use dkc_types::limits::{BATCH_KEYS_MAX, CLOCK_STEADY_MICROS};

/// An earlier period: its start, and the count of each key.
type Row = (u64, Vec<i64>);

impl Server {
    pub(super) fn earlier(&mut self, gateway: usize, count: usize, wanted: u32) -> Vec<Row> {
        let keys = packed(&keys(count));
        match self.ask(gateway, |encoder, out| encoder.series(out, 1, &keys, ReadConsistency::Linearizable, wanted)) {
            Reply::Get(reply) => reply.earlier().map(|(start, counts)| (start.0, counts.to_vec())).collect(),
            other => panic!("{other:?}"),
        }
    }

    /// Keeps four days. The keys are in all shards, and have no counts two days ago.
    fn with_days() -> Server {
        let mut server = Server::with(Some(Periods { seconds: DAY as u32, kept: 4 }), Bounds::NONE);
        for age in [0, 1, 3, 4] {
            server.at = Some(START - age * DAY);
            let (keys, deltas) = (packed(&keys(20)), row(age).1);
            server.ask(OPERATOR, |encoder, out| encoder.increment(out, 1, &keys, &deltas, true, None));
        }
        server.at = None;
        server
    }
}

fn row(age: u64) -> Row {
    (START - age * DAY, (0..20).map(|key| if age == 2 { 0 } else { 100 * age as i64 + key }).collect())
}

#[test]
fn a_series_has_the_periods_that_are_wanted_and_kept() {
    let mut server = Server::with_days();
    assert_eq!(server.earlier(OPERATOR, 20, 0), []);
    assert_eq!(server.earlier(OPERATOR, 20, 3), [1, 2, 3].map(row));
    assert_eq!(server.earlier(OPERATOR, 20, u32::MAX), [1, 2, 3, 4].map(row));
    assert_eq!(server.earlier(OPERATOR, 1, 4), [1, 2, 3, 4].map(row).map(|(start, counts)| (start, vec![counts[0]])));
    server.at = Some(START - 2 * DAY + 5);
    assert_eq!(server.earlier(OPERATOR, 20, 9), [3, 4].map(row));
}

#[test]
fn a_series_has_no_more_counts_than_a_batch() {
    let mut server = Server::with_days();
    let periods = [3, 2].map(|share| server.earlier(OPERATOR, BATCH_KEYS_MAX / share + 1, 4).len());
    assert_eq!(periods, [1, 0]);
}

#[test]
fn a_series_ends_before_a_period_that_is_no_longer_kept() {
    let mut server = Server::with_days();
    server.set(1, None, Some(1));
    assert_eq!(server.earlier(STALE, 20, 4), [row(1)], "the gateway knows only the old retention");
    server.pass(CLOCK_STEADY_MICROS / 1_000_000 + 60);
    server.set(2, None, Some(4));
    assert_eq!(server.earlier(OPERATOR, 20, 4), [1, 2].map(row), "the older periods were deleted");
}

#[test]
fn deleted_periods_in_a_series_are_noticed() {
    dkc_testkit::mutant::assert_caught(
        "series-pass-the-retention",
        a_series_ends_before_a_period_that_is_no_longer_kept,
    );
}

#[test]
fn without_periods_a_series_is_a_plain_read() {
    assert_eq!(Server::with(None, Bounds::NONE).earlier(OPERATOR, 1, 3), []);
}
