//! Splits a table into rows and cells.

use super::numbered::Numbered;
use super::{RECORD_BYTES_MAX, RecordLimiter};
use crate::args::Separator;
use crate::input::cells::Cells;
use crate::input::columns::split_at_spaces;
use anyhow::{Context, bail};
use csv::{ByteRecord, ReaderBuilder, Terminator};
use std::cell::Cell;
use std::io::{Chain, Read};

/// How rows are split into cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) separator: Separator,
    pub(super) has_quotes: bool,
    /// Whether a CR ends a row. Otherwise it is part of the row.
    pub(super) cr_ends: bool,
}

impl Dialect {
    pub(super) const fn quoted(separator: Separator) -> Dialect {
        Dialect { separator, has_quotes: true, cr_ends: true }
    }

    pub(super) const fn unquoted(separator: Separator) -> Dialect {
        Dialect { separator, has_quotes: false, cr_ends: true }
    }

    /// Reads the rows of a file. `left` limits the size of a row.
    pub(super) fn rows<R: Read>(self, source: R, left: &Cell<usize>) -> RowReader<'_, R> {
        let terminator = if self.cr_ends { Terminator::CRLF } else { Terminator::Any(b'\n') };
        // With this line ending, only a row with an open quote reaches the end of the input.
        let source = source.chain(&b"\n"[..]);
        let words = (self.has_quotes && self.separator == Separator::Spaces).then(|| Cells::new(self.separator, true));
        let reader = ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(self.separator.byte())
            .quoting(self.has_quotes && words.is_none())
            .terminator(terminator)
            .from_reader(Numbered::new(RecordLimiter::new(source, left)));
        left.set(RECORD_BYTES_MAX);
        RowReader { reader, record: ByteRecord::new(), separator: self.separator, words, text: Vec::new(), left }
    }

    /// Joins cells with the separator.
    pub(super) fn join(self, cells: &[impl AsRef<[u8]>]) -> Vec<u8> {
        cells.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(&self.separator.byte())
    }
}

/// A row of a table.
#[derive(Clone)]
pub(super) struct Row<C> {
    /// The line in which it begins.
    pub(super) line: u64,
    /// Its cells, without empty ones at its end.
    pub(super) cells: Vec<C>,
    /// Number of cells, including the empty ones at its end.
    pub(super) width: usize,
}

impl Row<&[u8]> {
    pub(super) fn copied(&self) -> Row<Vec<u8>> {
        Row { line: self.line, cells: self.cells.iter().map(|cell| cell.to_vec()).collect(), width: self.width }
    }
}

/// The input with a final line end, with a limit for each row, and with line numbers.
type Lines<'a, R> = Numbered<RecordLimiter<'a, Chain<R, &'static [u8]>>>;

pub(super) struct RowReader<'a, R> {
    reader: csv::Reader<Lines<'a, R>>,
    record: ByteRecord,
    separator: Separator,
    /// Reads quotes between spaces, which do not follow RFC 4180.
    words: Option<Cells>,
    /// The current line, for `words`.
    text: Vec<u8>,
    left: &'a Cell<usize>,
}

impl<R: Read> RowReader<'_, R> {
    /// The next row; `None` at the end of the file.
    pub(super) fn next_row(&mut self) -> anyhow::Result<Option<Row<&[u8]>>> {
        let read = self.reader.read_byte_record(&mut self.record);
        let line = self.reader.get_ref().line();
        if !read.with_context(|| format!("line {line}: not CSV"))? {
            return Ok(None);
        }
        if self.reader.get_ref().has_ended() {
            bail!("line {line}: a quote is not closed before the end of the file");
        }
        self.left.set(RECORD_BYTES_MAX);
        let bytes = self.reader.position().byte();
        self.reader.get_mut().end_row(bytes);
        let mut cells: Vec<&[u8]> = match (&mut self.words, self.separator) {
            (Some(words), _) => {
                self.text = self.record.iter().collect::<Vec<_>>().join(&b' ');
                words.push_line(&self.text);
                // A line with a broken quote is one cell, so it fits no layout.
                if words.is_broken() { vec![self.text.trim_ascii()] } else { words.iter().collect() }
            }
            (None, Separator::Spaces) => self.record.iter().flat_map(split_at_spaces).collect(),
            (None, Separator::Byte(_)) => self.record.iter().collect(),
        };
        let width = cells.len();
        while cells.pop_if(|cell| cell.trim_ascii().is_empty()).is_some() {}
        Ok(Some(Row { line, cells, width }))
    }
}
