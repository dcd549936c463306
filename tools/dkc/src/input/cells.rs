//! Splits the rows of a table or a log into cells.
//!
//! Quotes follow RFC 4180. Between spaces they follow the logs of servers: a quoted cell ends in its line, and a
//! backslash escapes the next byte. Such escapes stay in the cell, as in an access log.

use crate::args::Separator;
use crate::input::columns::split_at_spaces;
use csv_core::{ReadRecordResult, ReaderBuilder, Terminator};

/// Why a row is skipped if it [`is_broken`](Cells::is_broken).
pub(super) const BROKEN_QUOTE: &str = "a quote is not closed at the end of its field";

/// Splits the rows of a table into cells, one line at a time.
pub(super) struct Cells {
    pub(super) separator: Separator,
    has_quotes: bool,
    /// Only for RFC 4180.
    reader: Option<csv_core::Reader>,
    /// The cells of the row, one after another.
    bytes: Vec<u8>,
    /// Where each cell ends.
    ends: Vec<usize>,
    /// Whether the row continues in the next line, within quotes.
    is_open: bool,
    is_broken: bool,
}

impl Cells {
    pub(super) fn new(separator: Separator, has_quotes: bool) -> Cells {
        let reader = || ReaderBuilder::new().delimiter(separator.byte()).terminator(Terminator::Any(b'\n')).build();
        let reader = (has_quotes && separator != Separator::Spaces).then(reader);
        Cells { separator, has_quotes, reader, bytes: Vec::new(), ends: Vec::new(), is_open: false, is_broken: false }
    }

    /// Whether the rows follow RFC 4180.
    pub(super) fn is_csv(&self) -> bool {
        self.reader.is_some()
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
            self.bytes.clear();
            self.ends.clear();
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
