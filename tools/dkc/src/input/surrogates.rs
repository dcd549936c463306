//! Reads JSON with lone surrogates, such as `"hi \ud83d"`. JavaScript writes them if a text was cut within an emoji.
//!
//! `serde_json` refuses the whole value. But only the selected fields matter, so each lone surrogate is replaced with
//! a marker before parsing, and a selected field that has the marker is refused.

use serde_json::Value;
use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

/// A noncharacter, which Unicode reserves for such internal uses.
const MARKER: char = '\u{fdd0}';
/// As long as what it replaces, so that errors have the correct column.
const ESCAPED_MARKER: &[u8; ESCAPE_BYTES] = br"\ufdd0";
const ESCAPE_BYTES: usize = 6;

/// A JSON value.
pub(super) struct Parsed {
    pub(super) value: Value,
    /// Whether a lone surrogate in it was replaced.
    pub(super) is_masked: bool,
}

impl Parsed {
    pub(super) fn from_line(line: &[u8]) -> serde_json::Result<Parsed> {
        let is_masked = Cell::new(false);
        let value = serde_json::from_slice(line).or_else(|error| {
            serde_json::from_reader(Masker::new(line, &is_masked))
                .map_err(|other| if is_masked.get() { other } else { error })
        })?;
        Ok(Parsed { value, is_masked: is_masked.get() })
    }

    /// Checks the text of one of its fields.
    ///
    /// # Errors
    /// The text had a lone surrogate. The error continues the sentence "field NAME is".
    pub(super) fn check(&self, text: &str) -> Result<(), &'static str> {
        if self.is_masked && text.contains(MARKER) {
            return Err("not valid text: it has a lone surrogate (\\ud800 to \\udfff), which is half of a character; \
                         remove that escape");
        }
        Ok(())
    }
}

/// Passes on JSON text, with the marker in place of each lone surrogate.
pub(super) struct Masker<'a, R> {
    source: R,
    /// Bytes that were read to see the end of an escape.
    ahead: VecDeque<u8>,
    /// How many of them belong to an escape that was already checked.
    checked: usize,
    has_masked: &'a Cell<bool>,
}

impl<'a, R: BufRead> Masker<'a, R> {
    pub(super) fn new(source: R, has_masked: &'a Cell<bool>) -> Masker<'a, R> {
        Masker { source, ahead: VecDeque::new(), checked: 0, has_masked }
    }

    /// Checks the escape at the start of `ahead`. Returns how many bytes need no further check.
    fn check_escape(&mut self) -> io::Result<usize> {
        let missing = 2 * ESCAPE_BYTES - self.ahead.len();
        io::copy(&mut (&mut self.source).take(missing as u64), &mut self.ahead)?;
        let text = self.ahead.make_contiguous();
        Ok(match (code_unit(text), text.get(ESCAPE_BYTES..).and_then(code_unit)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => 2 * ESCAPE_BYTES,
            (Some(0xd800..0xe000), _) => {
                text[..ESCAPE_BYTES].copy_from_slice(ESCAPED_MARKER);
                self.has_masked.set(true);
                ESCAPE_BYTES
            }
            // The next byte may be an escaped backslash.
            _ => text.len().min(2),
        })
    }
}

impl<R: BufRead> Read for Masker<'_, R> {
    /// Reads one byte, which is all that `serde_json` asks for.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(out) = buffer.first_mut() else { return Ok(0) };
        if self.ahead.is_empty() {
            let Some(&byte) = self.source.fill_buf()?.first() else { return Ok(0) };
            self.source.consume(1);
            if byte != b'\\' {
                *out = byte;
                return Ok(1);
            }
            self.ahead.push_back(byte);
        }
        if self.checked == 0 && self.ahead[0] == b'\\' {
            self.checked = self.check_escape()?;
        }
        self.checked = self.checked.saturating_sub(1);
        self.ahead.read(std::slice::from_mut(out))
    }
}

/// The value of the escape `\uXXXX` at the start of a text.
fn code_unit(text: &[u8]) -> Option<u32> {
    let digits = text.get(..ESCAPE_BYTES)?.strip_prefix(br"\u")?;
    digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)?))
}
