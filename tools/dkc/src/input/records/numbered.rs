//! Finds the lines in which the rows of a file begin.
//!
//! The CSV reader counts only LFs, and for it a row with CRLF ends before the LF.

use memchr::memchr2_iter;
use std::io::{self, Read};

/// Passes on a file to the CSV reader, and counts its lines. A line ends with LF, CRLF or CR, as in most editors.
pub(super) struct Numbered<R> {
    source: R,
    /// What was read last. The CSV reader only reads when it has used everything before.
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
            has_ended: false,
        }
    }

    /// Tells that the last row has ended after this number of bytes.
    pub(super) fn end_row(&mut self, bytes: u64) {
        self.count((bytes - self.offset) as usize);
        self.row = None;
        self.find_row();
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
        self.offset += self.chunk.len() as u64;
        self.chunk.clear();
        self.chunk.extend_from_slice(&buffer[..count]);
        self.counted = 0;
        self.find_row();
        Ok(count)
    }
}
