//! Checks that every count equals the acknowledged increments, with or without event ids.
//!
//! The requests of all connections are generated again and matched with their results. Events without an answer are
//! sent again. This gives each key two bounds: its acknowledged increments, and in addition those that may have been
//! applied although no answer came. Then all keys are read, also those that were never counted.

use crate::load::connection::Record;
use crate::load::ledger::Fate;
use crate::load::mix::Operation;
use crate::load::stream::{KeyColumn, RequestStream};
use crate::plan::Plan;
use crate::resend::{Unanswered, resend};
use crate::{control, namespace};
use anyhow::{Context, bail};
use dkc::client::blocking::Client;
use dkc::types::limits::{BATCH_KEYS_MAX, REQUEST_BYTES_MAX};

/// How many wrong counts are printed.
const SHOWN_MAX: usize = 10;

/// The expected count of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Expected {
    acknowledged: u64,
    unknown: u64,
}

impl Expected {
    fn allows(self, count: i64) -> bool {
        u64::try_from(count).is_ok_and(|count| (self.acknowledged..=self.acknowledged + self.unknown).contains(&count))
    }
}

/// The result of a validation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Validation {
    /// Acknowledged increments, including those of the warm-up.
    pub(crate) acknowledged: u64,
    /// Increments with an unknown outcome.
    pub(crate) unknown: u64,
    /// Events that were sent again, because they had no answer.
    pub(crate) resent: u64,
    /// Number of keys with a wrong count.
    pub(crate) wrong: u64,
    /// The first of them, one line each.
    pub(crate) shown: Vec<String>,
}

impl Validation {
    pub(crate) fn is_ok(&self) -> bool {
        self.wrong == 0
    }

    /// The verdict, in one line.
    pub(crate) fn verdict(&self) -> String {
        let Validation { acknowledged, unknown, resent, wrong, .. } = self;
        let retries = match resent {
            0 => String::new(),
            _ => format!(", after {resent} events without a reply were sent again"),
        };
        match (wrong, unknown) {
            (0, 0) => {
                format!("validated: {acknowledged} increments, every count equals what was acknowledged{retries}")
            }
            (0, _) => format!(
                "validated: {acknowledged} increments, every count has what was acknowledged, and at most its share of \
                 the {unknown} increments without a reply{retries}"
            ),
            _ => format!(
                "NOT VALID: {wrong} counts differ from what was acknowledged ({acknowledged} increments){retries}; has \
                 the prefix been counted before?"
            ),
        }
    }
}

/// Compares every count with the acknowledged increments.
///
/// # Errors
/// Reading the counts failed, or the list of refused increments reached its limit and is incomplete.
pub(crate) fn validate(plan: &Plan, records: &[Record]) -> anyhow::Result<Validation> {
    let (mut client, mut resent) = (control::client(plan), 0);
    let expected = expected(plan, records, |unanswered, fates| {
        resent += resend(plan, &mut client, unanswered, fates)?;
        Ok(())
    });
    // Retries have opened a session. If it cannot be closed, it expires.
    let _ = client.close();
    let expected = expected?;

    let mut validation = Validation {
        resent,
        acknowledged: expected.iter().map(|key| key.acknowledged).sum(),
        unknown: expected.iter().map(|key| key.unknown).sum(),
        ..Validation::default()
    };
    read_all(plan, expected.len() as u64, &mut control::client(plan), |number, count| {
        let expected = expected[number];
        if expected.allows(count) {
            return;
        }
        validation.wrong += 1;
        if validation.shown.len() < SHOWN_MAX {
            let Expected { acknowledged, unknown } = expected;
            let text = format!("key number {number}: count {count}, acknowledged {acknowledged}, unknown {unknown}");
            validation.shown.push(text);
        }
    })?;
    Ok(validation)
}

/// The expected counts by key number: all keys of the plan, and the keys that were added during the run. `settle` may
/// correct the fates of events without an answer.
fn expected(
    plan: &Plan,
    records: &[Record],
    mut settle: impl FnMut(&Unanswered<'_>, &mut [Fate]) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<Expected>> {
    if records.iter().any(|record| record.ledger.is_incomplete) {
        bail!("cannot validate: too many increments were refused to record them all; use a shorter run");
    }
    let count = usize::try_from(plan.keys).context("too many keys to validate")?;
    let mut expected: Vec<Expected> = Vec::new();
    expected.try_reserve_exact(count).context("not enough memory to validate this many keys")?;
    expected.resize(count, Expected::default());

    let (mut numbers, mut fates) = (Vec::with_capacity(plan.batch), Vec::with_capacity(plan.batch));
    for (connection, Record { sent, ledger, .. }) in records.iter().enumerate() {
        let mut stream = RequestStream::new(plan, connection);
        for request in 0..*sent {
            numbers.clear();
            if !stream.next(|number| numbers.push(number)).is_some_and(Operation::counts) {
                continue;
            }

            fates.clear();
            fates.extend((request * plan.batch as u64..).take(numbers.len()).map(|serial| ledger.fate(serial)));
            if let Some(attempt) = ledger.unanswered(request) {
                settle(&Unanswered { connection, request, attempt, numbers: &numbers }, &mut fates)?;
            }

            for (&number, fate) in numbers.iter().zip(&fates) {
                let number = number as usize;
                if number >= expected.len() {
                    expected.resize(number + 1, Expected::default());
                }
                expected[number].acknowledged += u64::from(fate.is_acknowledged);
                expected[number].unknown += u64::from(fate.is_unknown);
            }
        }
    }
    Ok(expected)
}

/// Reads the counts of all keys, and calls `each` with the key's number and its count in all periods of the run.
fn read_all(plan: &Plan, key_count: u64, client: &mut Client, mut each: impl FnMut(usize, i64)) -> anyhow::Result<()> {
    let scopes = namespace::scopes_of_run(plan, client)
        .context("cannot validate: cannot read all periods of the run; the namespace's --keep must cover them")?;

    // Half of the maximum request size, which leaves room for the other columns, whatever the length of keys.
    let batch = (REQUEST_BYTES_MAX / 2 / plan.key_bytes.max(16)).min(BATCH_KEYS_MAX) as u64;
    let mut column = KeyColumn::new(plan);
    let mut start = 0;
    while start < key_count {
        let end = (start + batch).min(key_count);
        column.clear();
        (start..end).for_each(|number| column.push(number));
        let keys: Vec<&[u8]> = column.keys().iter().collect();
        let mut sums = vec![0_i64; keys.len()];
        for &scope in &scopes {
            client.select(scope);
            let counts = client.get(&keys).context("cannot read the counts for the validation")?;
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(count.unwrap_or(0)));
        }
        (start..end).zip(sums).for_each(|(number, sum)| each(number as usize, sum));
        start = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::Clock;
    use dkc::client::{Namespace, Periods};
    use dkc::host::Server;
    use dkc::types::error::ErrorCode;
    use dkc::types::ids::UnixSeconds;

    fn expected_of(plan: &Plan, record: Record) -> Vec<Expected> {
        expected(plan, &[record], |_, _| bail!("only events are sent again")).expect("few refusals")
    }

    #[test]
    fn expected_counts_follow_what_became_of_each_increment() {
        let plan = Plan::parse(&["--keys", "5", "--batch", "3"]).expect("valid");
        let mut record = Record { sent: 5, ..Record::default() };
        record.ledger.note(3, [ErrorCode::Ok, ErrorCode::OutOfBounds, ErrorCode::Unknown]);
        record.ledger.note(6, [ErrorCode::Overloaded; 3]);
        record.ledger.note(9, [ErrorCode::Unknown; 3]);
        let mut by_hand = vec![Expected::default(); 5];
        let mut stream = RequestStream::new(&plan, 0);
        let mut position = 0;
        for _ in 0..5 {
            stream.next(|number| {
                match position {
                    0..=3 | 12..=14 => by_hand[number as usize].acknowledged += 1,
                    5 | 9..=11 => by_hand[number as usize].unknown += 1,
                    _ => {}
                }
                position += 1;
            });
        }
        assert_eq!(expected_of(&plan, record), by_hand);
    }

    #[test]
    fn only_increments_count_and_new_keys_are_known() {
        let arguments =
            ["--keys", "50", "--batch", "4", "--mix", "increment=1,get=1,top=1", "--distribution", "latest"];
        let plan = Plan::parse(&arguments).expect("valid");
        let (mut stream, mut increments) = (RequestStream::new(&plan, 0), 0);
        for _ in 0..300 {
            increments += if stream.next(|_| ()) == Some(Operation::Increment) { 4 } else { 0 };
        }
        let expected = expected_of(&plan, Record { sent: 300, ..Record::default() });
        assert!(expected.len() > 50, "keys were added");
        assert_eq!(expected.iter().map(|key| key.acknowledged).sum::<u64>(), increments);
    }

    #[test]
    fn the_counts_of_all_periods_of_a_run_are_added() {
        const HOUR: u64 = 3_600;
        const START: u64 = 700_000 * HOUR;
        let server = Server::start();
        server.set_time(UnixSeconds(START + HOUR / 2));
        let mut plan = Plan::parse(&["--endpoints", &server.endpoint()]).expect("valid");
        let mut client = control::client(&plan);
        let periods = Some(Periods { seconds: HOUR as u32, kept: 1 });
        let hours = Namespace { name: "hours".to_owned(), periods, ..Namespace::default() };
        plan.namespace = client.create_namespace(hours).expect("new");
        plan.clock = Clock::read(&plan).expect("known");

        let mut column = KeyColumn::new(&plan);
        column.push(1);
        client.select(plan.namespace.scope());
        assert_eq!(client.increment(&column.keys().bytes, 3), Ok(3));
        server.set_time(UnixSeconds(START + HOUR + HOUR / 2));
        assert_eq!(client.increment(&column.keys().bytes, 4), Ok(4));

        let mut counts = Vec::new();
        read_all(&plan, 2, &mut client, |number, count| counts.push((number, count))).expect("kept");
        assert_eq!(counts, [(0, 0), (1, 7)]);
    }

    #[test]
    fn a_count_may_exceed_the_acknowledged_increments_only_by_the_unknown_ones() {
        let expected = Expected { acknowledged: 3, unknown: 2 };
        let allowed: Vec<i64> = (-1..8).filter(|&count| expected.allows(count)).collect();
        assert_eq!(allowed, [3, 4, 5]);
    }

    #[test]
    fn the_verdict_tells_the_cases_apart() {
        let valid = Validation { acknowledged: 9, ..Validation::default() };
        assert_eq!(valid.verdict(), "validated: 9 increments, every count equals what was acknowledged");
        assert!(Validation { unknown: 1, ..valid.clone() }.verdict().starts_with("validated: 9 increments"));
        assert!(Validation { wrong: 1, ..valid }.verdict().starts_with("NOT VALID: 1 counts"));
    }
}
