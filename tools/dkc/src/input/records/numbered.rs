//! Finds the lines in which the rows of a file begin, and keeps the text of the current row.
//!
//! The CSV reader counts only LFs, and for it a row with CRLF ends before the LF.

use memchr::memchr2_iter;
use std::io::{self, Read};
use std::ops::Range;

/// Passes on a file to the CSV reader, and counts its lines. A line ends with LF, CRLF or CR, as in most editors.
pub(super) struct Numbered<R> {
    source: R,
    /// What was read last, after the beginning of the current row. The CSV reader only reads when it has used
    /// everything before.
    chunk: Vec<u8>,
    /// Number of bytes before the chunk.
    offset: u64,
    /// How much of the chunk was counted.
    counted: usize,
    /// Number of line endings that were counted.
    ended: u64,
    /// Whether the last byte that was counted is a CR. An LF may follow and belong to it.
    after_cr: bool,
    /// The line in which the current row begins; `None` if only empty lines have come since the last row.
    row: Option<u64>,
    /// Where that row begins in the chunk.
    row_start: usize,
    /// Where the last complete row is in the chunk, until more is read.
    last_row: Range<usize>,
    has_ended: bool,
}

impl<R> Numbered<R> {
    pub(super) fn new(source: R) -> Numbered<R> {
        Numbered {
            source,
            chunk: Vec::new(),
            offset: 0,
            counted: 0,
            ended: 0,
            after_cr: false,
            row: None,
            row_start: 0,
            last_row: 0..0,
            has_ended: false,
        }
    }

    /// Tells that the last row has ended after this number of bytes.
    pub(super) fn end_row(&mut self, bytes: u64) {
        self.count((bytes - self.offset) as usize);
        self.last_row = self.row_start..self.counted;
        self.row = None;
        self.find_row();
    }

    /// The last complete row as it was written, with the byte that ends it.
    pub(super) fn last_row(&self) -> &[u8] {
        self.chunk.get(self.last_row.clone()).unwrap_or_default()
    }

    /// What was read of the current row.
    pub(super) fn current_row(&self) -> &[u8] {
        &self.chunk[self.row_start..]
    }

    /// The line in which the current row begins.
    pub(super) fn line(&self) -> u64 {
        self.row.unwrap_or(self.ended + 1)
    }

    /// Whether the CSV reader has asked for more than the file has.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    fn find_row(&mut self) {
        if self.row.is_none() {
            let start = self.chunk[self.counted..].iter().position(|byte| !matches!(byte, b'\r' | b'\n'));
            self.count(start.map_or(self.chunk.len(), |start| self.counted + start));
            self.row = start.map(|_| self.ended + 1);
            self.row_start = self.counted;
        }
    }

    /// Counts the line endings up to a position in the chunk.
    fn count(&mut self, end: usize) {
        let part = &self.chunk[self.counted..end];
        for position in memchr2_iter(b'\r', b'\n', part) {
            let after_cr = position.checked_sub(1).map_or(self.after_cr, |before| part[before] == b'\r');
            self.ended += u64::from(part[position] == b'\r' || !after_cr);
        }
        self.after_cr = part.last().map_or(self.after_cr, |last| *last == b'\r');
        self.counted = end;
    }
}

impl<R: Read> Read for Numbered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.has_ended = count == 0;
        self.count(self.chunk.len());
        self.offset += self.row_start as u64;
        self.chunk.drain(..self.row_start);
        self.row_start = 0;
        self.counted = self.chunk.len();
        self.chunk.extend_from_slice(&buffer[..count]);
        self.find_row();
        Ok(count)
    }
}
