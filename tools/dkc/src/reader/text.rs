//! A window on the decoded input, from which lines and rows are borrowed.

use super::decode::Decompressed;
use super::{HasMore, Options};
use memchr::{memchr, memchr2, memrchr2};
use std::io::{self, ErrorKind, Read};

/// The mark in UTF-8. Files that were joined have one at the start of each part.
pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Maximum size of a line, a row or a JSON object.
pub const ROW_BYTES_MAX: usize = 1 << 20;
/// Bytes per read.
pub(super) const CHUNK_BYTES: usize = 128 << 10;
/// Bytes at the start of an input that decide its layout.
pub(super) const SAMPLE_BYTES: usize = 16 << 10;

pub(super) struct Text<'a> {
    /// `None` at the end of the input.
    source: Option<Box<dyn Read + 'a>>,
    /// The bytes from `start` to `end` were read, and not taken yet.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// The number of lines that were taken.
    lines: u64,
    /// Whether the last line ended with a CR. An LF may follow and belong to it.
    after_cr: bool,
    last_byte: u8,
    keeps_marks: bool,
    is_converted: bool,
    /// Whether the input may have been cut off without a trace, except in its last line.
    may_be_cut: bool,
    /// Whether a last line without a line end is an error.
    needs_line_end: bool,
    has_more: Option<HasMore<'a>>,
    /// The error that has ended a sample. It is reported once the text before it was used.
    failure: Option<io::Error>,
}

/// A line without its line end.
pub(super) struct Line<'a> {
    pub(super) number: u64,
    /// `None` if it is longer than [`ROW_BYTES_MAX`].
    pub(super) text: Option<&'a [u8]>,
}

impl<'a> Text<'a> {
    pub(super) fn open(
        source: impl Read + 'a,
        options: &Options,
        has_more: Option<HasMore<'a>>,
    ) -> io::Result<Text<'a>> {
        let source = Decompressed::open(source, options.reading.encoding)?;
        Ok(Text {
            is_converted: source.is_converted(),
            may_be_cut: options.may_be_cut && !options.reading.accept_last_line && !source.is_compressed(),
            source: Some(source.decoded()),
            keeps_marks: options.is_export,
            has_more,
            ..Text::of_bytes(b"")
        })
    }

    /// A text that is already in memory.
    pub(super) fn of_bytes(bytes: &[u8]) -> Text<'a> {
        Text {
            source: None,
            buffer: bytes.to_vec(),
            start: 0,
            end: bytes.len(),
            lines: 0,
            after_cr: false,
            last_byte: b'\n',
            keeps_marks: false,
            is_converted: false,
            may_be_cut: false,
            needs_line_end: false,
            has_more: None,
            failure: None,
        }
    }

    /// The bytes that were read and not taken yet.
    #[inline]
    pub(super) fn rest(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Whether [`rest`](Self::rest) is all that is left.
    pub(super) fn is_at_end(&self) -> bool {
        self.source.is_none() && !self.is_cut()
    }

    /// From here on, reading a last line without a line end fails, if the input may have been cut off there.
    pub(super) fn require_line_end(&mut self) {
        self.needs_line_end = self.may_be_cut;
    }

    /// Whether the input has ended without the line end that it needs.
    pub(super) fn is_cut(&self) -> bool {
        self.needs_line_end && self.source.is_none() && !matches!(self.last_byte, b'\n' | b'\r')
    }

    pub(super) fn lines(&self) -> u64 {
        self.lines
    }

    /// Whether the text comes from another encoding, so that it may turn out to be damaged.
    pub(super) fn is_converted(&self) -> bool {
        self.is_converted
    }

    /// Whether the line before ended with a CR. After [`begin_line`](Self::begin_line), no LF has followed that.
    pub(super) fn follows_cr(&self) -> bool {
        self.after_cr
    }

    /// The last byte that was read; an LF if there is none.
    pub(super) fn last_byte(&self) -> u8 {
        self.last_byte
    }

    /// Reads once more. Returns false at the end of the input.
    pub(super) fn fill(&mut self) -> io::Result<bool> {
        if let Some(error) = self.failure.take() {
            return Err(error);
        }
        if let Some(source) = &mut self.source {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= std::mem::take(&mut self.start);
            self.buffer.resize(self.buffer.len().max(self.end + CHUNK_BYTES), 0);
            let count = loop {
                match source.read(&mut self.buffer[self.end..self.end + CHUNK_BYTES]) {
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    result => break result?,
                }
            };
            if count > 0 {
                self.end += count;
                self.last_byte = self.buffer[self.end - 1];
                return Ok(true);
            }
            self.source = None;
        }
        if self.is_cut() { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(false) }
    }

    /// The next whole lines, up to [`SAMPLE_BYTES`] or the end of the first one, which has this `length`. It waits for
    /// a pipe that pauses only until the lines so far are `enough`.
    pub(super) fn sample(&mut self, length: usize, is_enough: impl Fn(&[u8]) -> bool) -> Vec<u8> {
        let limit = SAMPLE_BYTES.max(length + 1);
        let whole_lines = |bytes: &[u8]| memrchr2(b'\n', b'\r', bytes).map_or(0, |last| last + 1);
        while self.rest().len() < limit && self.source.is_some() && self.failure.is_none() {
            let rest = &self.buffer[self.start..self.end];
            if let Some(has_more) = &mut self.has_more
                && is_enough(&rest[..whole_lines(rest)])
                && !has_more()
            {
                break;
            }
            self.failure = self.fill().err();
        }
        let bytes = &self.rest()[..limit.min(self.rest().len())];
        let is_all = bytes.len() < limit && self.source.is_none();
        bytes[..if is_all { bytes.len() } else { whole_lines(bytes) }].to_vec()
    }

    /// The next `bytes` bytes, or fewer at the end of the input.
    pub(super) fn peek(&mut self, bytes: usize) -> io::Result<&[u8]> {
        while self.rest().len() < bytes && self.fill()? {}
        Ok(&self.rest()[..bytes.min(self.rest().len())])
    }

    /// Moves to the start of the next line's text, after any byte order mark. Returns false at the end of the input.
    #[inline]
    pub(super) fn begin_line(&mut self) -> io::Result<bool> {
        loop {
            match *self.rest() {
                [b'\n', ..] if self.after_cr => {
                    self.after_cr = false;
                    self.start += 1;
                }
                [0xef, 0xbb, 0xbf, ..] if !self.keeps_marks => self.start += BYTE_ORDER_MARK.len(),
                [] | [0xef] | [0xef, 0xbb] => {
                    if !self.fill()? {
                        return Ok(self.start < self.end);
                    }
                }
                _ => return Ok(true),
            }
        }
    }

    /// The length of the next line; `None` if that is over `bytes_max`. With `cr_ends`, a CR ends a line too.
    #[inline]
    pub(super) fn line_length(&mut self, cr_ends: bool, bytes_max: usize) -> io::Result<Option<usize>> {
        let mut searched = 0;
        loop {
            let new = &self.rest()[searched..];
            let found = if cr_ends { memchr2(b'\n', b'\r', new) } else { memchr(b'\n', new) };
            searched += found.unwrap_or(new.len());
            if found.is_some() || searched > bytes_max || !self.fill()? {
                return Ok((searched <= bytes_max).then_some(searched));
            }
        }
    }

    /// Takes bytes without counting their lines.
    pub(super) fn take(&mut self, length: usize) -> &[u8] {
        self.start += length;
        &self.buffer[self.start - length..self.start]
    }

    /// Takes a text that spans this many `lines`, and the byte that ends it.
    #[inline]
    pub(super) fn take_lines(&mut self, length: usize, lines: u64) -> &[u8] {
        let start = self.start;
        self.after_cr = self.rest().get(length) == Some(&b'\r');
        self.start = self.end.min(start + length + 1);
        self.lines += lines;
        &self.buffer[start..start + length]
    }

    /// Takes the line that has begun.
    #[inline]
    pub(super) fn take_line(&mut self, cr_ends: bool) -> io::Result<Line<'_>> {
        let number = self.lines + 1;
        let mut is_long = false;
        loop {
            match self.line_length(cr_ends, ROW_BYTES_MAX)? {
                Some(length) => {
                    return Ok(Line { number, text: (!is_long).then_some(self.take_lines(length, 1)) });
                }
                None => self.start += ROW_BYTES_MAX,
            }
            is_long = true;
        }
    }

    /// Takes the next line; `None` at the end of the input.
    #[inline]
    pub(super) fn next_line(&mut self, cr_ends: bool) -> io::Result<Option<Line<'_>>> {
        if self.begin_line()? { self.take_line(cr_ends).map(Some) } else { Ok(None) }
    }
}
