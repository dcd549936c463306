//! Finds lines. In text, a line ends with LF, CRLF or, on old Macs, CR. In lines with other bytes, a CR is an ordinary
//! byte.

use super::SplitEvent;
use crate::input::byte_order_mark::{BYTE_ORDER_MARK, describe_key};
use dkc::types::limits::KEY_BYTES_MAX;
use memchr::memchr;

/// A longer line without an LF is either too long for a key, or several lines that end with CR.
const LINE_BYTES_MAX: usize = KEY_BYTES_MAX + "\r".len();

#[derive(Debug, Default)]
pub(crate) struct Lines {
    /// The beginning of an incomplete line.
    held: Vec<u8>,
    long: Option<Long>,
    /// Number of complete lines.
    ended: u64,
    /// Number of lines at the start that are left out.
    skip: u64,
    /// Whether the first line ended with CRLF. Then all lines do, whatever bytes they have.
    is_windows: Option<bool>,
    /// Whether text that is not UTF-8 was already reported.
    is_reported: bool,
    /// Whether a CR has ended a line.
    is_difference_reported: bool,
    is_mark_reported: bool,
}

/// A line that is longer than [`LINE_BYTES_MAX`] so far.
#[derive(Clone, Copy, Debug)]
struct Long {
    is_text: bool,
    /// Whether the part after the last CR is too long for a key.
    is_skipped: bool,
    /// Whether the last byte was a CR. An LF may follow and belong to it.
    after_cr: bool,
}

impl Lines {
    pub(super) fn new(skip: u64) -> Lines {
        Lines { skip, ..Lines::default() }
    }

    pub(super) fn ended(&self) -> u64 {
        self.ended
    }

    pub(super) fn feed<E>(
        &mut self,
        chunk: &[u8],
        mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let is_plain = chunk.is_ascii() && memchr(b'\r', chunk).is_none();
        let mut rest = chunk;
        while let Some(length) = memchr(b'\n', rest) {
            let line = &rest[..length];
            if self.held.is_empty() && self.long.is_none() && length <= LINE_BYTES_MAX {
                if is_plain && self.is_windows.is_some() {
                    self.key(line, true, &mut sink)?;
                } else {
                    self.line(line, &mut sink)?;
                }
                self.ended += 1;
            } else {
                self.hold(line, &mut sink)?;
                self.end_held(&mut sink)?;
            }
            rest = &rest[length + 1..];
        }
        self.hold(rest, &mut sink)
    }

    pub(super) fn finish<E>(&mut self, mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        self.end_held(&mut sink)
    }

    #[cfg(test)]
    pub(super) fn held(&self) -> usize {
        self.held.capacity()
    }

    /// Adds a part of an incomplete line.
    fn hold<E>(&mut self, part: &[u8], sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        if self.long.is_some() {
            return self.hold_long(part, sink);
        }
        let (fits, over) = part.split_at(part.len().min(LINE_BYTES_MAX - self.held.len()));
        self.held.extend_from_slice(fits);
        if over.is_empty() {
            return Ok(());
        }
        let start = std::mem::take(&mut self.held);
        self.long = Some(Long { is_text: is_text(&start, true), is_skipped: false, after_cr: false });
        self.hold_long(&start, sink)?;
        self.hold_long(over, sink)
    }

    fn hold_long<E>(&mut self, part: &[u8], sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        let mut rest = part;
        while let Some(mut long) = self.long
            && !rest.is_empty()
        {
            let end = if long.is_text { memchr(b'\r', rest) } else { None };
            let run = &rest[..end.unwrap_or(rest.len())];
            if self.held.len() + run.len() > KEY_BYTES_MAX {
                long.is_skipped = true;
                self.held.clear();
            } else if !long.is_skipped {
                self.held.extend_from_slice(run);
            }
            long.after_cr = end.is_some();
            self.long = Some(long);
            let Some(end) = end else { break };
            self.report_difference(sink)?;
            self.end_long(long.is_skipped, sink)?;
            self.long = Some(Long { is_skipped: false, ..long });
            rest = &rest[end + 1..];
        }
        Ok(())
    }

    /// Ends one of several lines that end with CR.
    fn end_long<E>(
        &mut self,
        is_skipped: bool,
        sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if is_skipped && self.ended >= self.skip {
            sink(SplitEvent::TooLong { line: self.ended + 1 })?;
        } else if !is_skipped {
            let key = std::mem::take(&mut self.held);
            self.key(&key, false, sink)?;
            self.held = key;
            self.held.clear();
        }
        self.ended += 1;
        Ok(())
    }

    fn end_held<E>(&mut self, sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        match self.long.take() {
            None => {
                let line = std::mem::take(&mut self.held);
                self.line(&line, sink)?;
                // At the end of the stream, there may be nothing after the last line ending.
                self.ended += u64::from(!line.is_empty());
                self.held = line;
                self.held.clear();
                Ok(())
            }
            Some(Long { after_cr: true, .. }) => Ok(()),
            Some(Long { is_skipped, .. }) => self.end_long(is_skipped, sink),
        }
    }

    /// Processes the bytes before an LF, or before the end of the stream.
    fn line<E>(&mut self, line: &[u8], sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        if memchr(b'\r', line).is_none() {
            self.is_windows.get_or_insert(false);
            return self.key(line, false, sink);
        }

        let is_text = is_text(line, false);
        let without = line.strip_suffix(b"\r");
        // The first line may be text in a Windows code page.
        let ends_with_crlf = is_text || self.is_windows.unwrap_or_else(|| !has_controls(line));
        let line = if ends_with_crlf { without.unwrap_or(line) } else { line };
        self.is_windows.get_or_insert(ends_with_crlf && without.is_some());
        if (ends_with_crlf && without.is_some()) || (is_text && memchr(b'\r', line).is_some()) {
            self.report_difference(sink)?;
        }

        if !is_text {
            return self.key(line, false, sink);
        }
        let mut parts = line.split(|&byte| byte == b'\r').peekable();
        while let Some(part) = parts.next() {
            self.key(part, false, sink)?;
            self.ended += u64::from(parts.peek().is_some());
        }
        Ok(())
    }

    fn report_difference<E>(&mut self, sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        let was_changed = std::mem::replace(&mut self.is_difference_reported, true);
        if was_changed { Ok(()) } else { sink(SplitEvent::LegacyDiffers) }
    }

    #[inline]
    fn key<E>(
        &mut self,
        key: &[u8],
        is_ascii: bool,
        sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.ended < self.skip {
            return Ok(());
        }
        let line = self.ended + 1;
        if !is_ascii && !self.is_reported && str::from_utf8(key).is_err() && !has_controls(key) {
            self.is_reported = true;
            sink(SplitEvent::NotUtf8 { line })?;
        }
        if !is_ascii && !self.is_mark_reported && key.starts_with(BYTE_ORDER_MARK) && key.len() <= KEY_BYTES_MAX {
            self.is_mark_reported = true;
            sink(SplitEvent::ByteOrderMark { line, effect: &describe_key(key) })?;
        }
        match key.len() {
            0 => Ok(()),
            1..=KEY_BYTES_MAX => sink(SplitEvent::Key { key, line }),
            _ => sink(SplitEvent::TooLong { line }),
        }
    }
}

/// Whether bytes are text in UTF-8. If `may_be_cut`, the last character may be incomplete.
fn is_text(bytes: &[u8], may_be_cut: bool) -> bool {
    let is_utf8 = str::from_utf8(bytes).map_or_else(|error| may_be_cut && error.error_len().is_none(), |_| true);
    is_utf8 && !has_controls(bytes)
}

/// Whether there are control characters that do not occur in text.
fn has_controls(bytes: &[u8]) -> bool {
    let is_usual = |byte: u8| matches!(byte, b'\t' | b'\r' | b'\x08' | b'\x0b' | b'\x0c' | b'\x1b');
    bytes.iter().any(|&byte| byte.is_ascii_control() && !is_usual(byte))
}
