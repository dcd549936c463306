//! The escaped form of keys, in which people see and type them.
//!
//! A key may have any bytes, and some would disturb a terminal. The escaped form is reversible: printable UTF-8 stands
//! for itself, a backslash is `\\`, and every other byte (not UTF-8, or part of a control character, a
//! bidirectional control or a byte order mark) is `\xNN`.
//!
//! **In files**, other programs write a backslash as it is, and a file does not tell which program wrote it. So a field
//! is taken as escaped only if `dkc` could have written all its backslashes ([`is_escaped`]), and keys that would be
//! misread are written escaped.

use crate::args::UsageError;
use crate::reader::exports::may_escape_start;
pub use dkc::types::escape::escape;
use dkc::types::limits::KEY_BYTES_MAX;
use memchr::memchr;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Spreadsheets run a field that begins with one of these as a formula.
pub const FORMULA_STARTS: [u8; 4] = *b"=+-@";

/// Whether all bytes of a key pass a test. Unlike [`Iterator::all`], it has no early exit, so it is vectorized.
#[inline]
pub fn has_only(key: &[u8], is_allowed: impl Fn(u8) -> bool) -> bool {
    let all = |bytes: &[u8]| bytes.iter().fold(true, |all, byte| all & is_allowed(*byte));
    match key.last_chunk::<16>() {
        Some(last) => all(last) && key.as_chunks::<16>().0.iter().all(|chunk| all(chunk)),
        None => all(key),
    }
}

/// The key for an escaped form. Bytes that need no escape may be escaped, too.
pub fn unescape(escaped: &[u8]) -> Result<Vec<u8>, UsageError> {
    let mut key = Vec::with_capacity(escaped.len());
    let mut rest = escaped;
    loop {
        match rest {
            [] => return Ok(key),
            [b'\\', b'\\', after @ ..] => {
                key.push(b'\\');
                rest = after;
            }
            [b'\\', b'x', high, low, after @ ..] if hex(*high, *low).is_some() => {
                key.extend(hex(*high, *low));
                rest = after;
            }
            [b'\\', ..] => {
                return Err(UsageError("a backslash must be followed by another backslash or by xNN".to_owned()));
            }
            [byte, after @ ..] => {
                key.push(*byte);
                rest = after;
            }
        }
    }
}

fn hex(high: u8, low: u8) -> Option<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    u8::try_from(digit(high)? << 4 | digit(low)?).ok()
}

/// Whether a field is in escaped form: it has backslashes, and [`escape`] or an export could have
/// written all of them.
pub fn is_escaped(field: &[u8]) -> bool {
    let mut rest = field;
    let mut has_escapes = false;
    while let Some(position) = memchr(b'\\', rest) {
        let is_start = position == 0 && rest.len() == field.len();
        rest = match &rest[position + 1..] {
            [b'\\', after @ ..] => after,
            [b'x', high, low, after @ ..] => match hex(*high, *low) {
                Some(0x20..=0x7e) if !is_start => return false,
                Some(byte @ 0x20..=0x7e) if !FORMULA_STARTS.contains(&byte) && !may_escape_start(byte, after) => {
                    return false;
                }
                Some(_) => after,
                None => return false,
            },
            _ => return false,
        };
        has_escapes = true;
    }
    has_escapes
}

/// Whether a field in escaped form has an escape `\xNN`, and not only doubled backslashes.
pub fn has_hex_escapes(field: &[u8]) -> bool {
    let mut rest = field;
    while let Some(position) = memchr(b'\\', rest) {
        let [_, b'\\', after @ ..] = &rest[position..] else { return true };
        rest = after;
    }
    false
}

/// A quoted excerpt of the input, for messages.
pub fn excerpt(text: &[u8]) -> String {
    const BYTES_SHOWN: usize = 60;
    let (shown, dots) = text.get(..BYTES_SHOWN).map_or((text, ""), |start| (start, "..."));
    format!("\"{}{dots}\"", escape(shown))
}

/// Reads a key from an argument, which may be in escaped form.
pub fn from_argument(argument: &OsStr, escaped: bool) -> Result<Vec<u8>, UsageError> {
    let key = if escaped { unescape(argument.as_bytes())? } else { argument.as_bytes().to_vec() };
    match key.len() {
        0 => Err(UsageError("a key must have at least one byte".to_owned())),
        1..=KEY_BYTES_MAX => Ok(key),
        length => Err(UsageError(format!("the key has {length} bytes, at most {KEY_BYTES_MAX} are allowed"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn what_a_terminal_could_misread_is_escaped() {
        assert_eq!(escape("the Größe".as_bytes()), "the Größe");
        assert_eq!(escape(b"C:\\x41"), "C:\\\\x41");
        assert_eq!(escape(b"\x1b[31m\n\t\0\x7f"), "\\x1b[31m\\x0a\\x09\\x00\\x7f");
        assert_eq!(escape("\u{9b}".as_bytes()), "\\xc2\\x9b");
        assert_eq!(escape("a\u{202e}b".as_bytes()), "a\\xe2\\x80\\xaeb");
        assert_eq!(escape(b"a\xff\xc3"), "a\\xff\\xc3");
    }

    #[test]
    fn backslashes_of_other_programs_are_told_from_escapes() {
        for plain in ["C:\\temp", "C:\\x64", "a\\", "a", "", "\\\\a\\b", "a\\x3db", "\\x41", "\\xg0", "\\x-1"] {
            assert!(!is_escaped(plain.as_bytes()), "{plain}");
        }
        for escaped in ["C:\\\\temp", "\\xff", "a\\x0a\\\\", "\\x3d1+1", "\\x2dx\\x7f"] {
            assert!(is_escaped(escaped.as_bytes()), "{escaped}");
        }
    }

    #[test]
    fn broken_escapes_and_impossible_keys_are_refused() {
        assert_eq!(unescape(b"\\x41\\xfF").expect("valid"), b"A\xff");
        for broken in ["\\", "\\n", "\\x", "\\x4", "\\x4g", "\\x+1"] {
            assert!(unescape(broken.as_bytes()).is_err(), "{broken}");
        }
        assert_eq!(from_argument(OsStr::new("\\x41"), false).expect("valid"), b"\\x41");
        assert!(from_argument(OsStr::new(""), false).is_err());
        assert!(from_argument(OsStr::new(&"k".repeat(1_025)), false).is_err());
        assert!(from_argument(OsStr::new(&"\\x00".repeat(1_024)), true).is_ok());
    }

    proptest! {
        #[test]
        fn escaping_is_reversible(key in prop::collection::vec(prop_oneof![any::<u8>(), Just(b'\\'), Just(b'x')], 0..50)) {
            let escaped = escape(&key);
            prop_assert!(!escaped.chars().any(char::is_control));
            prop_assert_eq!(unescape(escaped.as_bytes()).expect("just escaped"), key.clone());
            prop_assert_eq!(is_escaped(escaped.as_bytes()), escaped.as_bytes() != key);
        }
    }
}
