//! Tells an export which keys to protect, so that an import reads them back without a doubt.

use super::columns::looks_like_number;
use super::table::doubts::{joins_rows, may_be_quoted};
use super::totals::Label;
use crate::args::Separator;

/// Whether a CSV field needs quotes that RFC 4180 does not require: it looks padded, or like a key and a number with
/// another separator.
#[must_use]
pub fn needs_quotes(field: &[u8]) -> bool {
    let last_separator = |separator| memchr::memrchr(separator, field);
    field.trim_ascii().len() < field.len()
        || b";\t|".iter().filter_map(|byte| last_separator(*byte)).any(|at| looks_like_number(&field[at + 1..]))
}

/// Whether the line breaks of a key need escapes in CSV, because its lines look like rows between stray quotes.
#[must_use]
pub fn looks_like_rows(key: &str) -> bool {
    let row = || format!("\"{}\",0", key.replace('"', "\"\""));
    key.contains(['\r', '\n']) && joins_rows(row().as_bytes(), Separator::COMMA, 2, Some(1))
}

/// The rows that an export has written so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct EarlierRows {
    has_rows: bool,
    sum: i128,
}

impl EarlierRows {
    /// Adds a row. Returns whether the first byte of its key needs an escape, because the row looks like a total, or
    /// its key like a quoted cell between tabs.
    pub fn add(&mut self, key: &[u8], count: i64, has_tabs: bool) -> bool {
        // Whether a row is the last one, and the sum of the rows after the first, are not known yet.
        let is_total = Label::of(key).is_some_and(|label| match self.has_rows {
            true => label == Label::Grand || self.sum == i128::from(count),
            false => label >= Label::Start,
        });
        let is_quoted = has_tabs && may_be_quoted(key, !self.has_rows);
        *self = EarlierRows { has_rows: true, sum: self.sum + i128::from(count) };
        is_total || is_quoted
    }
}

/// Whether [`EarlierRows::add`] may have asked to escape the first byte of a key that continues with `rest`.
pub(crate) fn may_escape_start(first: u8, rest: &[u8]) -> bool {
    (first == b'"' && rest.ends_with(b"\"")) || Label::of(&[&[first], rest].concat()).is_some()
}
