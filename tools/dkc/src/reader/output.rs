//! Passes on the keys of every layout, and decides about rows that lack a key or a count.
//!
//! A count skips and reports bad lines, because logs have them. An import refuses them. It skips a row without a key,
//! such as the NULL group of a query, or without a count, such as a footer, only if the user has chosen that column.

use super::cells::Flaw;
use super::text::{Line, Text};
use super::{Error, Event, Options, Receiver, Summary, Unit};
use dkc::types::limits::KEY_BYTES_MAX;
use dkc::types::operation::KeyState;
use indicatif::HumanCount;
use std::fmt::Display;

/// Bad lines that are reported with their reason, at most.
const REASONS_MAX: u64 = 5;

pub(super) struct Output<'a> {
    options: &'a Options,
    receiver: Receiver<'a>,
    pub(super) summary: Summary,
    /// What is numbered, for messages: lines or objects.
    pub(super) record: &'static str,
    /// Whether a row had a key, or for a count an empty field.
    has_keys: bool,
    is_encoding_reported: bool,
    bad: Skipped,
    countless: Skipped,
    keyless: Skipped,
    keyless_sum: i128,
}

/// The rows that were skipped for one reason.
#[derive(Default)]
struct Skipped {
    rows: u64,
    /// The line of the first one.
    first: u64,
    /// Why the input is refused if all its rows are skipped.
    reason: Option<String>,
}

impl Skipped {
    fn add(&mut self, line: u64, reason: impl FnOnce() -> Option<String>) {
        if self.rows == 0 {
            self.first = line;
            self.reason = reason();
        }
        self.rows += 1;
    }
}

impl<'a> Output<'a> {
    pub(super) fn new(options: &'a Options, receiver: Receiver<'a>) -> Output<'a> {
        Output {
            options,
            receiver,
            summary: Summary::default(),
            record: "line",
            has_keys: false,
            is_encoding_reported: false,
            bad: Skipped::default(),
            countless: Skipped::default(),
            keyless: Skipped::default(),
            keyless_sum: 0,
        }
    }

    #[inline]
    pub(super) fn send(&mut self, event: Event<'_>) -> Result<(), Error> {
        (self.receiver)(event)
    }

    pub(super) fn note(&mut self, text: &str) -> Result<(), Error> {
        self.send(Event::Note(text))
    }

    pub(super) fn refusal(&self, line: u64, reason: impl Display) -> Error {
        Error::Refused(format!("{} {line}: {reason}", self.record))
    }

    /// Whether `--skip-lines` leaves out this line.
    #[inline]
    pub(super) fn skips(&self, line: u64) -> bool {
        line <= self.options.skip_lines
    }

    /// Calls `each` with the number and the text of every line that is not blank.
    #[inline]
    pub(super) fn each_line(
        &mut self,
        text: &mut Text<'_>,
        cr_ends: bool,
        mut each: impl FnMut(&mut Self, u64, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while let Some(Line { number, text }) = text.next_line(cr_ends)? {
            match text {
                Some(text) if text.trim_ascii().is_empty() => {}
                Some(text) => each(self, number, text)?,
                None => self.bad(number, || Flaw::TooLong.reason())?,
            }
            self.summary.lines = number;
        }
        Ok(())
    }

    /// Removes the spaces around a key, if the user wants that.
    #[inline]
    pub(super) fn trimmed<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        if self.options.reading.trim { key.trim_ascii() } else { key }
    }

    /// Passes on a key without a deadline.
    #[inline]
    pub(super) fn key(&mut self, line: u64, key: &[u8], count: i64) -> Result<(), Error> {
        self.exact_key(line, self.trimmed(key), KeyState { count, deadline: None })
    }

    /// Passes on a key that is not trimmed any further.
    #[inline]
    pub(super) fn exact_key(&mut self, line: u64, key: &[u8], state: KeyState) -> Result<(), Error> {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return self.invalid_key(line, key.len(), state.count);
        }
        self.has_keys = true;
        if !self.options.is_import() && !self.is_encoding_reported && is_other_encoding(key) {
            self.is_encoding_reported = true;
            self.send(Event::NotUtf8 { line })?;
        }
        self.send(Event::Key { line, key, state })
    }

    fn invalid_key(&mut self, line: u64, length: usize, count: i64) -> Result<(), Error> {
        self.has_keys |= !self.options.is_import();
        match (self.options.unit, length) {
            (Unit::Rows, 0) if self.options.keys.is_empty() => {
                Err(self.refusal(line, "the key is empty; with --key-column, such rows are skipped"))
            }
            (Unit::Rows, 0) => self.no_key(line, count, || "the key is empty; check --key-column".to_owned()),
            (Unit::Rows, _) => {
                Err(self.refusal(line, format!("a key of {length} bytes; 1 to {KEY_BYTES_MAX} are allowed")))
            }
            (Unit::Fields, 0) => self.send(Event::EmptyField),
            (_, 0) => Ok(()),
            _ => self.send(Event::TooLong { line }),
        }
    }

    /// Handles a line that does not fit the layout.
    pub(super) fn bad(&mut self, line: u64, reason: impl FnOnce() -> String) -> Result<(), Error> {
        if self.options.is_import() {
            return Err(self.refusal(line, reason()));
        }
        if self.skips(line) {
            return Ok(());
        }
        let reason = (self.bad.rows < REASONS_MAX).then(reason);
        self.bad.add(line, || reason.clone());
        self.send(Event::NoField { line, reason: reason.as_deref() })
    }

    /// Skips a row that lacks the key which the user has selected.
    pub(super) fn no_key(&mut self, line: u64, count: i64, reason: impl FnOnce() -> String) -> Result<(), Error> {
        if !self.options.is_import() {
            return self.bad(line, reason);
        }
        self.keyless.add(line, || Some(reason()));
        self.keyless_sum += i128::from(count);
        Ok(())
    }

    /// Handles a row of an import that has no count.
    pub(super) fn no_count(&mut self, line: u64, reason: impl FnOnce() -> String) -> Result<(), Error> {
        if self.options.count.is_none() {
            return Err(self.refusal(line, format!("{}; with --count-column, such rows are skipped", reason())));
        }
        self.countless.add(line, || Some(reason()));
        Ok(())
    }

    /// Skips a line of a log whose count is `-`. That is their regular mark for no value, so it needs no option.
    pub(super) fn no_logged_count(&mut self, line: u64) {
        self.countless.add(line, || None);
    }

    /// Reports the skipped rows. If no row had a key and a count, the columns were probably the wrong ones.
    pub(super) fn finish(&mut self) -> Result<(), Error> {
        let record = self.record;
        for (skipped, before, after) in [
            (&self.bad, "", "; no other line has the field either; use --field and --separator"),
            (&self.keyless, "no row has a key: ", ""),
            (&self.countless, "no row has a count: ", ""),
        ] {
            if let Some(reason) = skipped.reason.as_ref().filter(|_| !self.has_keys) {
                return Err(Error::Refused(format!("{before}{record} {}: {reason}{after}", skipped.first)));
            }
        }

        let mut notes = Vec::new();
        let sum = format!(", with a total count of {}", self.keyless_sum);
        for (Skipped { rows, first, .. }, what, sum) in [(&self.countless, "count", ""), (&self.keyless, "key", &*sum)]
        {
            notes.extend(match *rows {
                0 => None,
                1 => Some(format!("1 row has no {what} and is skipped{sum}: {record} {first}")),
                rows => Some(format!(
                    "{} rows have no {what} and are skipped{sum}; the first is {record} {first}",
                    HumanCount(rows)
                )),
            });
        }
        if self.options.is_import() && !self.has_keys {
            notes.push("the file contains no keys".to_owned());
        }
        notes.iter().try_for_each(|note| self.note(note))
    }
}

/// Whether a key looks like text in another encoding than UTF-8. With control characters, it is binary data.
#[inline]
pub(super) fn is_other_encoding(key: &[u8]) -> bool {
    !key.is_ascii() && str::from_utf8(key).is_err() && !key.iter().any(u8::is_ascii_control)
}
