//! Looks for signs that a table has other rules for backslashes or quotes than those it is read with.
//!
//! The bytes cannot prove that: `SALES\tom` may have a tab, or be a user name. So a sign never changes a key. A file
//! gets at most one note, and its advice says when it applies.

use crate::args::Separator;
use crate::input::escapes::control_character;
use crate::output::keys::excerpt;
use memchr::{memchr, memchr2};

/// Advice that ends with the option, so that further options can follow.
pub(super) const IF_ESCAPED: &str =
    "if the file has backslash escapes, as from MySQL, PostgreSQL's COPY or ClickHouse's TSV, use --unescape";
/// Advice for programs whose text no option can read exactly.
pub(super) const IF_UNESCAPED: &str =
    "if the program that wrote the file escapes nothing, like psql -At and sqlite3, export the data as JSON instead";
const IF_FROM_R: &str = "if only its quotes are escaped, as by R, export the data as JSON instead";
const IF_FROM_CLICKHOUSE: &str = "if it is ClickHouse's CSV, export the data as JSON instead";

/// The rules that a table is read with.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    pub(super) separator: Separator,
    pub(super) has_quotes: bool,
    /// Whether `\\` is read as one backslash anyway.
    pub(super) halves_backslashes: bool,
}

/// What the rows of one file have shown so far.
pub(super) struct Signs {
    rules: Rules,
    /// The first row whose quotes were probably misread.
    quotes: Option<Misquoted>,
    /// The first selected cell that looks escaped.
    escape: Option<Example>,
    /// The first cell that ends with a backslash. If rows differ in width, it may escape a separator or a line end.
    dangling: Option<Example>,
    is_ragged: bool,
    /// The first line in which a selected cell is `\N`.
    null: Option<u64>,
    /// Whether a cell is quoted without need, as MySQL and ClickHouse write CSV, and as `dkc` never does.
    has_needless_quotes: bool,
    /// Whether there is a backslash that no database writes.
    has_plain_backslash: bool,
}

/// What to tell the user about the signs in a file.
pub(super) struct SignNote {
    pub(super) line: u64,
    pub(super) text: String,
    /// Whether its advice may lead to another file.
    pub(super) advises_export: bool,
}

struct Misquoted {
    line: u64,
    problem: String,
    has_escaped_quote: bool,
}

struct Example {
    line: u64,
    shown: String,
}

impl Signs {
    pub(super) fn new(rules: Rules) -> Signs {
        Signs {
            rules,
            quotes: None,
            escape: None,
            dangling: None,
            is_ragged: false,
            null: None,
            has_needless_quotes: false,
            has_plain_backslash: false,
        }
    }

    /// Looks at a row as it was written. `is_selected` says whether the column with an index is used.
    pub(super) fn inspect(&mut self, line: u64, text: &[u8], is_selected: impl Fn(usize) -> bool) {
        let Separator::Byte(separator) = self.rules.separator else { return };
        let mut rest = Some(text);
        let mut index = 0;
        while let Some(cells) = rest {
            let cell;
            (cell, rest) = WrittenCell::first(cells, separator, self.rules.has_quotes);

            // In another column, a stray quote matters only if it has joined several lines.
            if cell.has_stray_quote() && (is_selected(index) || memchr2(b'\n', b'\r', cell.text).is_some()) {
                self.note_stray_quote(line, text);
            }
            self.has_needless_quotes = self.has_needless_quotes || cell.has_needless_quotes();
            if memchr(b'\\', cell.text).is_some() {
                self.inspect_backslashes(line, cell.text, is_selected(index));
            }
            index += 1;
        }
    }

    /// Records a row with more or fewer cells than the others.
    pub(super) fn note_ragged_row(&mut self) {
        self.is_ragged = true;
    }

    /// Records a row with a quote that CSV does not allow there.
    pub(super) fn note_stray_quote(&mut self, line: u64, text: &[u8]) {
        self.note_quotes(line, text, || {
            format!("the quotes in {} break the rules of CSV, so a key may be changed or rows lost", as_written(text))
        });
    }

    /// Records a row whose quotes have this `problem`.
    pub(super) fn note_quotes(&mut self, line: u64, text: &[u8], problem: impl FnOnce() -> String) {
        self.quotes.get_or_insert_with(|| Misquoted {
            line,
            problem: problem(),
            has_escaped_quote: has_escaped_quote(text),
        });
    }

    /// The note for the rows so far. `null_options` are the further options that skip a null, each after a space.
    pub(super) fn note(&self, null_options: &str) -> Option<SignNote> {
        let if_escaped = || format!("{IF_ESCAPED}{}", if self.null.is_some() { null_options } else { "" });
        if let Some(Misquoted { line, problem, has_escaped_quote }) = &self.quotes {
            let advice =
                if *has_escaped_quote { format!("{}; {IF_FROM_R}", if_escaped()) } else { IF_UNESCAPED.to_owned() };
            return Some(SignNote { line: *line, text: format!("{problem}; {advice}"), advises_export: true });
        }

        // In CSV, ClickHouse writes a null like MySQL, but leaves the backslashes of keys as they are.
        let has_tabs = self.rules.separator == Separator::TAB;
        if let Some(line) = self.null.filter(|_| self.has_needless_quotes && !has_tabs) {
            let text = format!(r"\N is read as a key, but may be null; {}; {IF_FROM_CLICKHOUSE}", if_escaped());
            return Some(SignNote { line, text, advises_export: true });
        }

        let Example { line, shown } = (self.escape.as_ref().filter(|_| has_tabs || self.has_needless_quotes))
            .or(self.dangling.as_ref().filter(|_| self.is_ragged))
            .filter(|_| !self.has_plain_backslash)?;
        let text = format!("{shown} is read with its backslashes; {}", if_escaped());
        Some(SignNote { line: *line, text, advises_export: false })
    }

    fn inspect_backslashes(&mut self, line: u64, cell: &[u8], is_selected: bool) {
        let example = || Example { line, shown: as_written(cell) };
        let has_tabs = self.rules.separator == Separator::TAB;
        let mut is_escaped = cell == br"\N";
        self.null = self.null.or((is_escaped && is_selected).then_some(line));

        let mut rest = if is_escaped || is_windows_path(cell) { &[] } else { cell };
        while let Some(at) = memchr(b'\\', rest) {
            match rest[at + 1..] {
                [] => drop(self.dangling.get_or_insert_with(example)),
                [b'\\', ..] => is_escaped |= !self.rules.halves_backslashes,
                // More likely a path, such as `photos\01.jpg`.
                [b'0', b'0'..=b'9', ..] => {}
                [b'0' | b'\n' | b'\r', ..] => is_escaped = true,
                // In CSV, no database writes these.
                [byte, ..] if byte == b'\'' || control_character(byte).is_some() => is_escaped |= has_tabs,
                [byte, ..] => self.has_plain_backslash |= byte.is_ascii_alphanumeric() || !byte.is_ascii(),
            }
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        if is_escaped && is_selected {
            self.escape.get_or_insert_with(example);
        }
    }
}

/// Whether a row needs to be [inspected](Signs::inspect).
#[inline]
pub(super) fn may_have_signs(text: &[u8]) -> bool {
    memchr2(b'"', b'\\', text).is_some()
}

/// Advice for a text that could not be split into the expected cells, if escapes would explain that.
pub(super) fn escape_advice(text: &[u8]) -> Option<String> {
    let escapes_a_delimiter = |line: &[u8]| {
        let is_delimiter = |at: usize| line.get(at + 1).is_none_or(|next| b"\t\r,;| ".contains(next));
        memchr::memchr_iter(b'\\', line).any(is_delimiter)
    };
    if has_escaped_quote(text) {
        return Some(format!("{IF_ESCAPED}; {IF_FROM_R}"));
    }
    text.split(|&byte| byte == b'\n').any(escapes_a_delimiter).then(|| IF_ESCAPED.to_owned())
}

pub(super) fn has_escaped_quote(text: &[u8]) -> bool {
    text.windows(2).any(|pair| pair == br#"\""#)
}

/// An excerpt for a message about backslashes, which must not be doubled there.
pub(super) fn as_written(text: &[u8]) -> String {
    excerpt(text).replace(r"\\", r"\")
}

/// Whether a cell begins like `C:\new` or `\\nas\team`. A database would have doubled that last backslash.
fn is_windows_path(cell: &[u8]) -> bool {
    let after_root = match cell.strip_prefix(b"\"").unwrap_or(cell) {
        [drive, b':', rest @ ..] if drive.is_ascii_alphabetic() => rest,
        [b'\\', b'\\', host, rest @ ..] if host.is_ascii_alphanumeric() => &rest[memchr(b'\\', rest).unwrap_or(0)..],
        _ => return false,
    };
    after_root.starts_with(b"\\") && !after_root.starts_with(br"\\")
}

/// A cell as it was written, with its quotes.
struct WrittenCell<'a> {
    text: &'a [u8],
    /// The position of its closing quote, if it is quoted.
    closing: Option<usize>,
}

impl<'a> WrittenCell<'a> {
    /// Finds the first cell as the CSV reader does. Also returns the cells after it.
    fn first(cells: &'a [u8], separator: u8, has_quotes: bool) -> (WrittenCell<'a>, Option<&'a [u8]>) {
        let closing = (has_quotes && cells.starts_with(b"\"")).then(|| closing_quote(cells));
        let from = closing.unwrap_or(0);
        let end = memchr(separator, &cells[from..]).map(|at| from + at);
        (WrittenCell { text: &cells[..end.unwrap_or(cells.len())], closing }, end.map(|end| &cells[end + 1..]))
    }

    /// Whether text follows its closing quote.
    fn has_stray_quote(&self) -> bool {
        self.closing.and_then(|at| self.text.get(at + 1..)).is_some_and(|after| !after.trim_ascii().is_empty())
    }

    fn has_needless_quotes(&self) -> bool {
        self.closing.is_some_and(|at| !self.text[1..at].iter().any(|byte| b",;\"\t\r\n".contains(byte)))
    }
}

/// The position of the quote that closes the one at the start of `text`, or the length of `text`.
fn closing_quote(text: &[u8]) -> usize {
    let mut quotes = memchr::memchr_iter(b'"', text).skip(1);
    while let Some(at) = quotes.next() {
        if text.get(at + 1) != Some(&b'"') {
            return at;
        }
        quotes.next();
    }
    text.len()
}
