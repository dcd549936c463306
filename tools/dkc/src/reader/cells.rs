//! Splits the rows of a table or a log into cells. A row without quotes and escapes is not copied.
//!
//! Quotes follow RFC 4180. Between spaces they follow the logs of servers: a quoted cell ends in its line, and a
//! backslash protects the next byte, but stays in the cell. With `--unescape`, these escapes are decoded:
//!
//! | in the file | in the cell |
//! |---|---|
//! | `\0`, `\b`, `\t`, `\n`, `\v`, `\f`, `\r`, `\Z` | the bytes 0, 8 to 13, and 26 |
//! | `\xNN` | that byte |
//! | a backslash before punctuation, a space, a control character or the separator | that character |
//! | `\N` as a whole cell, without quotes | nothing: it is null |
//!
//! There are no octal escapes. No database writes them, and MySQL writes a NUL before `12` as `\012`. Any other escape
//! is an error, because it shows that the file has plain backslashes.
//!
//! The `csv` crate accepts stray quotes silently, and knows neither these escapes nor runs of spaces.

use super::Error;
use super::text::{ROW_BYTES_MAX, Text};
use crate::args::Separator;
use memchr::{memchr, memchr_iter, memchr2, memchr3};
use std::borrow::Cow;

pub(super) const IF_UNQUOTED: &str = "if quotes are plain characters, use --no-quotes";
const IF_PLAIN: &str = "if backslashes are plain characters, omit --unescape";
/// Bytes that are searched together.
const CHUNK_BYTES: usize = 16;

/// How rows are split into cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) separator: Separator,
    pub(super) has_quotes: bool,
    /// Whether backslash escapes are decoded. Then a CR is data, because MySQL does not escape it.
    pub(super) has_escapes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quoting {
    None,
    Quoted,
    /// The cell begins with a quote, but does not end with the matching one.
    Stray,
}

#[derive(Clone, Copy)]
struct Cell {
    start: usize,
    end: usize,
    quoting: Quoting,
}

/// Why the cells of a row cannot be used.
#[derive(Clone, Copy)]
pub(super) enum Flaw {
    TooLong,
    /// This byte follows a backslash.
    UnknownEscape(u8),
}

impl Flaw {
    pub(super) fn reason(self) -> String {
        let escape = match self {
            Flaw::TooLong => return format!("it has over {ROW_BYTES_MAX} bytes"),
            Flaw::UnknownEscape(byte) if byte.is_ascii() => format!("\\{}", byte.escape_ascii()),
            Flaw::UnknownEscape(_) => "a backslash before a non-ASCII character".to_owned(),
        };
        format!("{escape} is not an escape that databases write; {IF_PLAIN}")
    }
}

#[derive(Clone)]
pub(super) struct Row<'a> {
    /// The line in which it begins.
    pub(super) line: u64,
    /// The row as it was written, without its line end.
    pub(super) text: Cow<'a, [u8]>,
    /// What `cells` point into.
    bytes: Cow<'a, [u8]>,
    cells: Cow<'a, [Cell]>,
    /// The number of cells without the blank ones at the end. It is 0 for an empty row.
    pub(super) filled: usize,
    /// Whether a cell begins with a quote.
    pub(super) has_quotes: bool,
    /// Whether its text is known to have no quote and no backslash.
    pub(super) is_plain: bool,
    pub(super) flaw: Option<Flaw>,
}

impl Row<'_> {
    /// The number of cells.
    #[inline]
    pub(super) fn width(&self) -> usize {
        self.cells.len()
    }

    /// The text of a cell. It is empty beyond the end of the row.
    #[inline]
    pub(super) fn cell(&self, index: usize) -> &[u8] {
        self.cells.get(index).map_or(&[], |cell| &self.bytes[cell.start..cell.end])
    }

    #[inline]
    pub(super) fn quoting(&self, index: usize) -> Quoting {
        self.cells.get(index).map_or(Quoting::None, |cell| cell.quoting)
    }

    pub(super) fn has_stray_quote(&self) -> bool {
        self.has_quotes && self.cells.iter().any(|cell| cell.quoting == Quoting::Stray)
    }

    /// The cells without the blank ones at the end.
    pub(super) fn cells(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        (0..self.filled).map(|index| self.cell(index))
    }

    pub(super) fn into_owned(self) -> Row<'static> {
        let Row { line, text, bytes, cells, filled, has_quotes, is_plain, flaw } = self;
        let [text, bytes] = [text, bytes].map(|part| Cow::Owned(part.into_owned()));
        Row { line, text, bytes, cells: Cow::Owned(cells.into_owned()), filled, has_quotes, is_plain, flaw }
    }
}

/// Splits one row after another, and reuses its buffers.
pub(super) struct Splitter {
    pub(super) dialect: Dialect,
    cells: Vec<Cell>,
    /// The cells of a row with quotes or escapes, one after another.
    decoded: Vec<u8>,
    is_decoded: bool,
    is_plain: bool,
    is_in_quotes: bool,
    flaw: Option<Flaw>,
    /// With escapes: whether the first row ended with CRLF. Then all rows do.
    pub(super) has_crlf: Option<bool>,
}

impl Splitter {
    pub(super) fn new(dialect: Dialect) -> Splitter {
        let (cells, decoded) = Default::default();
        Splitter {
            dialect,
            cells,
            decoded,
            is_decoded: false,
            is_plain: false,
            is_in_quotes: false,
            flaw: None,
            has_crlf: None,
        }
    }

    /// Takes the next row; `None` at the end of the input.
    #[inline]
    pub(super) fn next_row<'a>(&'a mut self, text: &'a mut Text<'_>) -> Result<Option<Row<'a>>, Error> {
        if !text.begin_line()? {
            return Ok(None);
        }
        let line = text.lines() + 1;
        let cr_ends = !self.dialect.has_escapes;
        let length = loop {
            let is_full = text.rest().len() > ROW_BYTES_MAX;
            let window = &text.rest()[..text.rest().len().min(ROW_BYTES_MAX + 1)];
            if let Some(length) = self.split(window, text.is_at_end() && !is_full) {
                break length;
            }
            if is_full && text.line_length(cr_ends, ROW_BYTES_MAX)?.is_none() {
                text.take_line(cr_ends)?;
                self.cells.clear();
                self.flaw = Some(Flaw::TooLong);
                return Ok(Some(self.row(line, b"")));
            }
            if is_full || text.is_at_end() {
                return Err(Error::at(line, self.open_reason(is_full)));
            }
            text.fill()?;
        };

        let mut lines = 1;
        if self.is_decoded {
            let written = &text.rest()[..length];
            let is_lone_cr = |&at: &usize| cr_ends && written.get(at + 1) != Some(&b'\n');
            lines += memchr_iter(b'\n', written).chain(memchr_iter(b'\r', written).filter(is_lone_cr)).count() as u64;
        }
        Ok(Some(self.row(line, text.take_lines(length, lines))))
    }

    /// Splits a single line. If it ends within a cell, that cell has a stray quote.
    pub(super) fn split_line<'a>(&'a mut self, line: u64, text: &'a [u8]) -> Row<'a> {
        if self.split(text, true).is_none() {
            let start = self.cells.last().map_or(0, |cell| cell.end);
            self.cells.push(Cell { start, end: self.decoded.len(), quoting: Quoting::Stray });
        }
        self.row(line, text)
    }

    fn open_reason(&self, is_full: bool) -> String {
        match (self.is_in_quotes, is_full) {
            (true, true) => format!("a quote is not closed within {ROW_BYTES_MAX} bytes; {IF_UNQUOTED}"),
            (true, false) => format!("a quote is not closed before the end of the file; {IF_UNQUOTED}"),
            (false, true) => format!("a row has over {ROW_BYTES_MAX} bytes"),
            (false, false) => format!("the last line ends with a backslash; {IF_PLAIN}"),
        }
    }

    #[inline]
    fn row<'a>(&'a self, line: u64, text: &'a [u8]) -> Row<'a> {
        let bytes = if self.is_decoded { &self.decoded } else { text };
        // An escaped key may be only white space, but a blank line is not a row.
        let keeps_spaces = self.dialect.has_escapes && !text.trim_ascii().is_empty();
        let is_filled =
            |cell: &Cell| bytes[cell.start..cell.end].iter().any(|byte| keeps_spaces || !byte.is_ascii_whitespace());
        Row {
            line,
            text: text.into(),
            bytes: bytes.into(),
            cells: self.cells.as_slice().into(),
            filled: self.cells.iter().rposition(is_filled).map_or(0, |last| last + 1),
            has_quotes: self.is_decoded && self.cells.iter().any(|cell| cell.quoting != Quoting::None),
            is_plain: self.is_plain,
            flaw: self.flaw,
        }
    }

    /// Splits the row at the start of `bytes`, and returns its length. `None` if it does not end there.
    #[inline]
    fn split(&mut self, bytes: &[u8], is_last: bool) -> Option<usize> {
        self.flaw = None;
        self.is_in_quotes = false;
        self.is_decoded = false;
        let length = self.split_plain(bytes);
        self.is_plain = length.is_some();
        length.or_else(|| self.split_any(bytes, is_last))
    }

    /// Splits the usual row in one pass. Its cells are too short to be worth a call of `memchr` each. `None` if it has
    /// a quote or a backslash, or does not end in a whole chunk.
    #[inline]
    fn split_plain(&mut self, bytes: &[u8]) -> Option<usize> {
        let Dialect { separator: Separator::Byte(separator), has_escapes: false, .. } = self.dialect else {
            return None;
        };
        self.cells.clear();
        let mut start = 0;
        for (offset, chunk) in (0..).step_by(CHUNK_BYTES).zip(bytes.as_chunks().0) {
            let stops = positions(chunk, |byte| (byte == b'\n') | (byte == b'\r') | (byte == b'"') | (byte == b'\\'));
            // Each separator before the first stop ends a cell, and so does that stop.
            let mut ends = (positions(chunk, |byte| byte == separator) | stops) & (stops ^ stops.wrapping_sub(1));
            while ends != 0 {
                let end = offset + ends.trailing_zeros() as usize;
                self.cells.push(Cell { start, end, quoting: Quoting::None });
                (start, ends) = (end + 1, ends & (ends - 1));
            }
            if stops != 0 {
                return matches!(bytes[start - 1], b'\n' | b'\r').then_some(start - 1);
            }
        }
        None
    }

    /// Like [`split`](Self::split), for the other rows.
    fn split_any(&mut self, bytes: &[u8], is_last: bool) -> Option<usize> {
        self.cells.clear();
        let Dialect { separator, has_quotes, has_escapes } = self.dialect;
        let found = if has_quotes { memchr3(b'\n', b'\r', b'"', bytes) } else { memchr2(b'\n', b'\r', bytes) };
        self.is_decoded = has_escapes || found.is_some_and(|at| bytes[at] == b'"');
        if self.is_decoded {
            return self.decode(bytes, is_last);
        }

        let line = &bytes[..found.or(is_last.then_some(bytes.len()))?];
        let mut start = 0;
        let mut end_cell = |end: usize| {
            if end > start || separator != Separator::Spaces {
                self.cells.push(Cell { start, end, quoting: Quoting::None });
            }
            start = end + 1;
        };
        match separator {
            Separator::Spaces => memchr::memchr2_iter(b' ', b'\t', line).for_each(&mut end_cell),
            Separator::Byte(byte) => memchr_iter(byte, line).for_each(&mut end_cell),
        }
        end_cell(line.len());
        Some(line.len())
    }

    /// Like [`split`](Self::split), for a row with quotes or escapes.
    fn decode(&mut self, bytes: &[u8], is_last: bool) -> Option<usize> {
        let Dialect { separator, has_quotes, has_escapes } = self.dialect;
        let has_spaces = separator == Separator::Spaces;
        self.decoded.clear();
        let mut rest = bytes;
        loop {
            let start = self.decoded.len();
            let cell_bytes = rest.len();
            let mut quoting = Quoting::None;
            match rest {
                [b'"', inner @ ..] if has_quotes && has_spaces && !has_escapes => match self.push_word(inner) {
                    Some(after) => (rest, quoting) = (after, Quoting::Quoted),
                    None => quoting = Quoting::Stray,
                },
                [b'"', inner @ ..] if has_quotes => (rest, quoting) = (self.push_quoted(inner)?, Quoting::Quoted),
                [b'\\', b'N', after @ ..] if has_escapes && self.ends_cell(after, false) => rest = after,
                _ => {}
            }
            if quoting == Quoting::Stray {
                self.decoded.truncate(start);
            }

            let closed = self.decoded.len();
            let is_after_quote = quoting == Quoting::Quoted;
            while !self.ends_cell(rest, is_after_quote) {
                rest = match rest {
                    [b'\\', after @ ..] if has_escapes => self.push_escaped(after)?,
                    _ => {
                        self.decoded.push(rest[0]);
                        &rest[1..]
                    }
                };
            }
            if is_after_quote && self.decoded[closed..].iter().all(|byte| *byte == b' ') {
                self.decoded.truncate(closed);
            } else if is_after_quote {
                quoting = Quoting::Stray;
            }
            if !has_spaces || rest.len() < cell_bytes {
                self.cells.push(Cell { start, end: self.decoded.len(), quoting });
            }

            match rest {
                [] | [b'\r'] if !is_last && (has_escapes || rest.is_empty()) => return None,
                [] | [b'\n' | b'\r', ..] => {
                    self.has_crlf.get_or_insert(rest.starts_with(b"\r"));
                    return Some(bytes.len() - rest.len());
                }
                [_, after @ ..] => rest = after,
            }
        }
    }

    fn is_separator(&self, byte: u8) -> bool {
        match self.dialect.separator {
            Separator::Spaces => matches!(byte, b' ' | b'\t'),
            Separator::Byte(separator) => byte == separator,
        }
    }

    #[inline]
    fn ends_cell(&self, rest: &[u8], is_after_quote: bool) -> bool {
        match rest {
            [] | [b'\n', ..] => true,
            [b'\r'] | [b'\r', b'\n', ..] if self.has_crlf != Some(false) || is_after_quote => true,
            [b'\r', ..] => !self.dialect.has_escapes,
            [byte, ..] => self.is_separator(*byte),
        }
    }

    /// Adds the text before the closing quote, and returns what follows that.
    fn push_quoted<'a>(&mut self, mut rest: &'a [u8]) -> Option<&'a [u8]> {
        self.is_in_quotes = true;
        loop {
            let found = if self.dialect.has_escapes { memchr2(b'"', b'\\', rest) } else { memchr(b'"', rest) };
            let (plain, special) = rest.split_at(found.unwrap_or(rest.len()));
            self.decoded.extend_from_slice(plain);
            rest = match special {
                [] => return None,
                [b'\\', after @ ..] => self.push_escaped(after)?,
                [_, b'"', after @ ..] => {
                    self.decoded.push(b'"');
                    after
                }
                [_, after @ ..] => {
                    self.is_in_quotes = false;
                    return Some(after);
                }
            };
        }
    }

    /// The same between spaces. `None` if the quote is not closed at the end of a word in this line.
    fn push_word<'a>(&mut self, mut rest: &'a [u8]) -> Option<&'a [u8]> {
        loop {
            let (plain, special) = rest.split_at(rest.iter().position(|byte| b"\"\\\r\n".contains(byte))?);
            self.decoded.extend_from_slice(plain);
            match special {
                [b'\\', escaped, ..] if !b"\r\n".contains(escaped) => self.decoded.extend([b'\\', *escaped]),
                [b'"', b'"', ..] => self.decoded.push(b'"'),
                [b'"', after @ ..] if self.ends_cell(after, true) => return Some(after),
                _ => return None,
            }
            rest = &special[2..];
        }
    }

    /// Adds the byte that the text after a backslash stands for, and returns the rest. `None` if the row must continue.
    fn push_escaped<'a>(&mut self, escape: &'a [u8]) -> Option<&'a [u8]> {
        let digit = |index: usize| char::from(*escape.get(index)?).to_digit(16);
        let (byte, length) = match (escape, digit(1), digit(2)) {
            ([] | [b'\n'] | [b'\r'] | [b'\r', b'\n'], ..) => return None,
            ([b'x', ..], Some(high), Some(low)) => ((high << 4 | low) as u8, 3),
            ([b'\r', b'\n', ..], ..) => {
                self.decoded.push(b'\r');
                (b'\n', 2)
            }
            (&[byte, ..], ..) => {
                let is_literal = (byte.is_ascii() && !byte.is_ascii_alphanumeric()) || self.is_separator(byte);
                if !is_literal && control_character(byte).is_none() {
                    self.flaw.get_or_insert(Flaw::UnknownEscape(byte));
                }
                (control_character(byte).unwrap_or(byte), 1)
            }
        };
        self.decoded.push(byte);
        Some(&escape[length..])
    }
}

/// One bit for each wanted byte of a chunk. If `is_wanted` has no branches, this compiles to a few vector instructions.
#[inline]
fn positions(chunk: &[u8; CHUNK_BYTES], is_wanted: impl Fn(u8) -> bool) -> u16 {
    chunk.iter().enumerate().fold(0, |bits, (at, byte)| bits | u16::from(is_wanted(*byte)) << at)
}

/// The control character that databases write as a backslash and this letter.
pub(super) fn control_character(letter: u8) -> Option<u8> {
    b"0btnvfrZ".iter().position(|known| *known == letter).map(|index| b"\0\x08\t\n\x0b\x0c\r\x1a"[index])
}

/// The text of a cell that is in quotes as a whole, with each quote inside doubled.
pub(super) fn unquote(cell: &[u8]) -> Option<Vec<u8>> {
    let mut inner = cell.strip_prefix(b"\"")?.strip_suffix(b"\"")?.iter();
    let mut text = Vec::with_capacity(inner.len());
    while let Some(&byte) = inner.next() {
        if byte == b'"' && inner.next() != Some(&b'"') {
            return None;
        }
        text.push(byte);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::prng::Prng;

    #[test]
    fn the_pass_for_plain_rows_finds_the_same_cells() {
        let (mut prng, mut plain_rows) = (Prng::new(1), 0);
        for round in 0..20_000 {
            let alphabet = b"\n\r\"\\,,,,,,,,;; \taaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\x80\xff";
            let text =
                Vec::from_iter((0..prng.below(90)).map(|_| alphabet[prng.below(alphabet.len() as u64) as usize]));
            let separator = Separator::Byte(b",;\t\"\\"[round % 5]);
            let mut splitter = Splitter::new(Dialect { separator, has_quotes: round % 2 == 0, has_escapes: false });
            let Some(length) = splitter.split_plain(&text) else { continue };
            let cells = |splitter: &Splitter| Vec::from_iter(splitter.cells.iter().map(|cell| cell.start..cell.end));
            let found = cells(&splitter);
            assert_eq!((splitter.split_any(&text, false), cells(&splitter)), (Some(length), found), "{text:?}");
            assert_eq!(memchr2(b'"', b'\\', &text[..length]), None);
            plain_rows += usize::from(length > 2 * CHUNK_BYTES);
        }
        assert!(plain_rows > 100, "{plain_rows}");
    }
}
