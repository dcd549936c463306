//! The rows that have no count, such as the footer of a report, or no key, such as the NULL group of a query.
//!
//! They are skipped if the user has chosen that column. If no row has a value in it, the choice was probably wrong.

use anyhow::bail;
use indicatif::HumanCount;

/// The rows with a count but without a key in one file.
#[derive(Default)]
pub(super) struct Keyless {
    rows: u64,
    /// The line or object of the first one.
    first: u64,
    /// The sum of their counts.
    sum: i128,
}

impl Keyless {
    pub(super) fn add(&mut self, line: u64, count: i64) {
        if self.rows == 0 {
            self.first = line;
        }
        self.rows += 1;
        self.sum += i128::from(count);
    }

    /// The note for the user, at the end of the file. `record` is what is numbered: lines or objects.
    ///
    /// # Errors
    /// Rows were skipped, and no other row had a key.
    pub(super) fn finish(&self, has_keys: bool, record: &str) -> anyhow::Result<Option<String>> {
        let Keyless { rows, first, sum } = *self;
        match rows {
            0 => Ok(None),
            _ if !has_keys => bail!("no row has a key: {record} {first}: the key is empty; check --key-column"),
            1 => Ok(Some(format!("1 row has no key and is skipped: {record} {first}, with a count of {sum}"))),
            _ => Ok(Some(format!(
                "{} rows have no key and are skipped, with a total count of {sum}; the first is {record} {first}",
                HumanCount(rows)
            ))),
        }
    }
}

/// The rows without a count in one file.
#[derive(Default)]
pub(super) struct Skipped {
    rows: u64,
    /// The line or object of the first one.
    first: u64,
    /// Why the file is refused if no other row has a count.
    refusal: Option<anyhow::Error>,
}

impl Skipped {
    pub(super) fn add(&mut self, line: u64) {
        if self.rows == 0 {
            self.first = line;
        }
        self.rows += 1;
    }

    /// Refuses the file unless some row has a count. The first reason is kept.
    pub(super) fn require_a_count(&mut self, reason: impl FnOnce() -> anyhow::Error) {
        self.refusal.get_or_insert_with(reason);
    }

    /// The note for the user, at the end of the file. `record` is what is numbered: lines or objects.
    ///
    /// # Errors
    /// A count was required, and no row had one.
    pub(super) fn finish(self, has_counts: bool, record: &str) -> anyhow::Result<Option<String>> {
        let first = self.first;
        match (self.refusal, self.rows) {
            (Some(reason), _) if !has_counts => Err(reason.context("no row has a count")),
            (_, 0) => Ok(None),
            (_, 1) => Ok(Some(format!("1 row has no count and is skipped: {record} {first}"))),
            (_, rows) => Ok(Some(format!(
                "{} rows have no count and are skipped; the first is {record} {first}",
                HumanCount(rows)
            ))),
        }
    }
}
