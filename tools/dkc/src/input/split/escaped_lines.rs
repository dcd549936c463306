//! Finds lines and decodes their backslash escapes, for `dkc count --unescape` without a field.

use super::SplitEvent;
use crate::args::Separator;
use crate::input::byte_order_mark::{BYTE_ORDER_MARK, describe_key};
use crate::input::cells::{Cells, ENDS_IN_ESCAPE};
use dkc::types::limits::KEY_BYTES_MAX;
use std::mem::{replace, take};

/// The longest line that can be a key: each byte as `\xNN`, and a CR.
const LINE_BYTES_MAX: usize = 4 * KEY_BYTES_MAX + 1;

pub(crate) struct EscapedLines {
    /// The beginning of an incomplete line.
    held: Vec<u8>,
    /// The current key, as a row with one cell.
    row: Cells,
    /// Whether parts of that key were dropped, because it is too long.
    is_long: bool,
    /// Number of lines that have ended.
    lines: u64,
    /// Number of lines up to the end of the last key. A key may have escaped line breaks.
    ended: u64,
    /// Number of lines at the start that are left out.
    skip: u64,
    is_mark_reported: bool,
    is_encoding_reported: bool,
}

impl EscapedLines {
    pub(super) fn new(skip: u64) -> EscapedLines {
        let row = Cells::unescaping(Separator::Byte(b'\n'), false);
        EscapedLines {
            held: Vec::new(),
            row,
            is_long: false,
            lines: 0,
            ended: 0,
            skip,
            is_mark_reported: false,
            is_encoding_reported: false,
        }
    }

    pub(super) fn ended(&self) -> u64 {
        self.ended
    }

    pub(super) fn feed<E>(
        &mut self,
        chunk: &[u8],
        mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for part in chunk.split_inclusive(|&byte| byte == b'\n') {
            let line_end = part.strip_suffix(b"\n");
            self.hold(line_end.unwrap_or(part));
            if line_end.is_some() {
                self.end_line(&mut sink)?;
            }
        }
        Ok(())
    }

    pub(super) fn finish<E>(&mut self, mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        if self.is_long || !self.held.is_empty() {
            self.end_line(&mut sink)?;
        }
        if self.row.is_open() {
            sink(SplitEvent::Refused { line: self.ended + 1, reason: ENDS_IN_ESCAPE })?;
        }
        Ok(())
    }

    fn hold(&mut self, part: &[u8]) {
        for &byte in part {
            // Of a long line, only the end matters: it may escape the line break. So keep an incomplete escape.
            if self.held.len() == LINE_BYTES_MAX {
                let backslashes = self.held.iter().rev().take_while(|&&byte| byte == b'\\').count();
                self.held.clear();
                self.held.resize(backslashes % 2, b'\\');
                self.is_long = true;
            }
            self.held.push(byte);
        }
    }

    fn end_line<E>(&mut self, sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        self.row.push_line(&self.held);
        self.held.clear();
        self.lines += 1;
        if self.row.is_open() {
            if self.row.size() > KEY_BYTES_MAX {
                self.is_long = true;
                self.row.discard();
            }
            return Ok(());
        }

        let line = replace(&mut self.ended, self.lines) + 1;
        let key = self.row.get(0).unwrap_or_default();
        let is_long = take(&mut self.is_long) || key.len() > KEY_BYTES_MAX;
        match self.row.error() {
            _ if line <= self.skip => Ok(()),
            _ if is_long => sink(SplitEvent::TooLong { line }),
            Some(error) => sink(SplitEvent::Refused { line, reason: &error.to_string() }),
            None if key.is_empty() => Ok(()),
            None => {
                if str::from_utf8(key).is_err() && !replace(&mut self.is_encoding_reported, true) {
                    sink(SplitEvent::NotUtf8 { line })?;
                }
                if key.starts_with(BYTE_ORDER_MARK) && !replace(&mut self.is_mark_reported, true) {
                    sink(SplitEvent::ByteOrderMark { line, effect: &describe_key(key) })?;
                }
                sink(SplitEvent::Key { key, line })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys with their lines, and the other events.
    fn events(skip: u64, text: &str) -> Vec<String> {
        let mut lines = EscapedLines::new(skip);
        let mut events = Vec::new();
        let mut sink = |event: SplitEvent<'_>| {
            events.push(match event {
                SplitEvent::Key { key, line } => format!("{line} {}", key.escape_ascii()),
                SplitEvent::Refused { line, .. } => format!("{line} refused"),
                other => format!("{other:?}"),
            });
            Ok::<(), ()>(())
        };
        assert_eq!(lines.feed(text.as_bytes(), &mut sink).and_then(|()| lines.finish(sink)), Ok(()));
        assert!(lines.held.capacity() + lines.row.size() <= 4 * LINE_BYTES_MAX, "memory is bounded");
        events
    }

    #[test]
    fn a_key_has_the_line_in_which_it_begins() {
        let text = "a\\\nb\n\\N\n\nc\\td";
        assert_eq!(events(0, text), [r"1 a\nb", r"5 c\td"]);
        assert_eq!(events(2, text), [r"5 c\td"]);
        assert_eq!(events(0, "a\nSALES\\kim\n"), ["1 a", "2 refused"]);
        assert_eq!(events(0, "a\nb\\\n"), ["1 a", "2 refused"]);
    }

    #[test]
    fn the_first_mark_and_the_first_invalid_key_are_reported() {
        let events = events(0, "\\xff\n\\xfe\n\u{feff}a\n\u{feff}b\n");
        let reports: Vec<_> = events.iter().filter_map(|event| Some(event.split_once(" { ")?.0)).collect();
        assert_eq!((reports, events.len()), (vec!["NotUtf8", "ByteOrderMark"], 6));
    }

    #[test]
    fn a_long_key_is_skipped_with_all_its_lines() {
        assert_eq!(events(0, &r"\x41".repeat(KEY_BYTES_MAX)), [format!("1 {}", "A".repeat(KEY_BYTES_MAX))]);
        for long in [
            "k".repeat(KEY_BYTES_MAX + 1),
            "k\\\n".repeat(50_000),
            r"\\".repeat(50_000),
            r"\\".repeat(50_000) + "\\\nk",
        ] {
            let next = format!("{} b", long.matches('\n').count() + 2);
            assert_eq!(events(0, &format!("{long}\nb\n")), ["TooLong { line: 1 }", &next]);
        }
    }
}
