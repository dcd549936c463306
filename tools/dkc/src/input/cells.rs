//! Splits the rows of a table or a log into cells.
//!
//! Quotes follow RFC 4180. Between spaces they follow the logs of servers: a quoted cell ends in its line, and a
//! backslash escapes the next byte. Such escapes stay in the cell, as in an access log.
//! With `--unescape`, the rules are those of [`escapes`](super::escapes) instead.

use crate::args::Separator;
use crate::input::columns::split_at_spaces;
use crate::input::escapes::{Delimiter, RowError, Unescaper};
use csv_core::{ReadRecordResult, ReaderBuilder, Terminator};

/// Why a row is skipped if it [`is_broken`](Cells::is_broken).
pub(super) const BROKEN_QUOTE: &str = "a quote is not closed at the end of its field";
/// Why input is refused if its last row [`ends_in_escape`](Cells::ends_in_escape).
pub(super) const ENDS_IN_ESCAPE: &str =
    "the last line ends with a backslash; if backslashes are plain characters, omit --unescape";
/// Why other formats are refused.
pub(super) const ONLY_TABLES: &str =
    "--unescape reads tables, not JSON, logs with named fields or the output of uniq -c; omit the option";

/// Splits the rows of a table into cells, one line at a time.
pub(super) struct Cells {
    pub(super) separator: Separator,
    has_quotes: bool,
    /// Only for RFC 4180.
    reader: Option<csv_core::Reader>,
    /// Only for `--unescape`.
    unescaper: Option<Unescaper>,
    /// The cells of the row, one after another.
    bytes: Vec<u8>,
    /// Where each cell ends.
    ends: Vec<usize>,
    /// Whether the row continues in the next line, within quotes or after a backslash.
    is_open: bool,
    is_broken: bool,
}

impl Cells {
    pub(super) fn new(separator: Separator, has_quotes: bool) -> Cells {
        let reader = || ReaderBuilder::new().delimiter(separator.byte()).terminator(Terminator::Any(b'\n')).build();
        let reader = (has_quotes && separator != Separator::Spaces).then(reader);
        Cells {
            separator,
            has_quotes,
            reader,
            unescaper: None,
            bytes: Vec::new(),
            ends: Vec::new(),
            is_open: false,
            is_broken: false,
        }
    }

    /// A splitter that decodes backslash escapes. Its lines end only at an LF, and include a CR before that.
    pub(super) fn unescaping(separator: Separator, has_quotes: bool) -> Cells {
        let delimiter = match separator {
            Separator::Spaces => Delimiter::Spaces,
            Separator::Byte(byte) => Delimiter::Byte(byte),
        };
        Cells { has_quotes, unescaper: Some(Unescaper::new(delimiter, has_quotes)), ..Cells::new(separator, false) }
    }

    /// Whether the rows have quotes, and a separator other than spaces.
    pub(super) fn is_csv(&self) -> bool {
        self.has_quotes && self.separator != Separator::Spaces
    }

    /// What is wrong with the escapes or quotes of the row, with `--unescape`.
    pub(super) fn error(&self) -> Option<RowError> {
        self.unescaper.as_ref()?.error()
    }

    /// Whether the row is open only because its last line ends with a backslash.
    pub(super) fn ends_in_escape(&self) -> bool {
        self.is_open && self.unescaper.as_ref().is_some_and(|unescaper| !unescaper.is_quoted())
    }

    /// Whether the quotes of the row do not show where its cells end.
    pub(super) fn is_broken(&self) -> bool {
        self.is_broken
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Bytes of memory that the row takes, about.
    pub(super) fn size(&self) -> usize {
        self.bytes.len() + self.ends.len()
    }

    /// Adds a line without its line ending. Unless a quote is open, it begins a new row, and must not be empty.
    pub(super) fn push_line(&mut self, line: &[u8]) {
        if !self.is_open {
            self.discard();
        }
        if let Some(unescaper) = &mut self.unescaper {
            self.is_open = unescaper.push_line(line, &mut self.bytes, &mut self.ends);
            return;
        }
        let mut push = |cell: &[u8]| {
            self.bytes.extend_from_slice(cell);
            self.ends.push(self.bytes.len());
        };
        match self.separator {
            Separator::Spaces if self.has_quotes => self.is_broken = self.push_words(line).is_none(),
            Separator::Spaces => split_at_spaces(line).for_each(push),
            Separator::Byte(byte) if self.reader.is_none() => line.split(|&it| it == byte).for_each(&mut push),
            Separator::Byte(_) => {
                self.parse(line);
                self.parse(b"\n");
            }
        }
    }

    /// Drops what was read of the row.
    pub(super) fn discard(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    /// Adds the cells between runs of spaces. `None` if a quote is broken.
    fn push_words(&mut self, line: &[u8]) -> Option<()> {
        let mut rest = line.trim_ascii_start();
        while !rest.is_empty() {
            let after = match rest.strip_prefix(b"\"") {
                Some(quoted) => self.push_quoted(quoted)?,
                None => {
                    let word = split_at_spaces(rest).next()?;
                    self.bytes.extend_from_slice(word);
                    &rest[word.len()..]
                }
            };
            self.ends.push(self.bytes.len());
            rest = after.trim_ascii_start();
        }
        Some(())
    }

    /// Adds the text before the closing quote, and returns what follows it.
    fn push_quoted<'a>(&mut self, mut text: &'a [u8]) -> Option<&'a [u8]> {
        loop {
            let at = memchr::memchr2(b'"', b'\\', text)?;
            self.bytes.extend_from_slice(&text[..at]);
            match &text[at..] {
                [b'\\', escaped, ..] => self.bytes.extend([b'\\', *escaped]),
                [b'"', b'"', ..] => self.bytes.push(b'"'),
                [b'"'] | [b'"', b' ' | b'\t', ..] => return Some(&text[at + 1..]),
                _ => return None,
            }
            text = &text[at + 2..];
        }
    }

    /// Ends a row whose last cell has an open quote.
    pub(super) fn close_quote(&mut self) {
        if std::mem::take(&mut self.is_open) {
            self.ends.push(self.bytes.len());
        }
    }

    fn parse(&mut self, input: &[u8]) {
        // For the reader, empty input is the end of the file.
        if input.is_empty() {
            return;
        }
        let Some(reader) = self.reader.as_mut() else { return };

        let bytes = self.bytes.len();
        let ends = self.ends.len();
        let separators = memchr::memchr_iter(self.separator.byte(), input).count();
        self.bytes.resize(bytes + input.len() + 1, 0);
        self.ends.resize(ends + separators + 2, 0);
        let (result, _, new_bytes, new_ends) =
            reader.read_record(input, &mut self.bytes[bytes..], &mut self.ends[ends..]);
        self.bytes.truncate(bytes + new_bytes);
        self.ends.truncate(ends + new_ends);
        self.is_open = result != ReadRecordResult::Record;
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn get(&self, index: usize) -> Option<&[u8]> {
        let end = *self.ends.get(index)?;
        Some(&self.bytes[index.checked_sub(1).map_or(0, |before| self.ends[before])..end])
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).filter_map(|index| self.get(index))
    }
}
