//! Finds byte order marks inside the input, which come from joining files that each begin with one.
//!
//! Such a mark becomes part of a key. It only causes a warning: a session's digest covers the keys, so without the mark
//! a run that an earlier version began would not resume. `dkc export` escapes a mark that belongs to a key, so only raw
//! marks count.

use crate::output::keys::excerpt;
use std::cell::Cell;
use std::io::{self, Read};

/// The mark in UTF-8. Input in UTF-16 has been converted by then.
pub(crate) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Says what is wrong with a key that begins with the mark.
pub(super) fn describe_key(key: &[u8]) -> String {
    format!("the key {} begins with a byte order mark, so it differs from the key without one", excerpt(key))
}

/// Whether a text has a raw mark.
pub(super) fn has_mark(text: &[u8]) -> bool {
    memchr::memmem::find(text, BYTE_ORDER_MARK).is_some()
}

/// Notes raw marks in the bytes that a parser reads. Its results do not show whether a mark was escaped.
pub(super) struct MarkFinder<'a, R> {
    source: R,
    last_bytes: [u8; 3],
    has_found: &'a Cell<bool>,
}

impl<'a, R> MarkFinder<'a, R> {
    pub(super) fn new(source: R, has_found: &'a Cell<bool>) -> MarkFinder<'a, R> {
        MarkFinder { source, last_bytes: [0; 3], has_found }
    }
}

impl<R: Read> Read for MarkFinder<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        for &byte in &buffer[..count] {
            self.last_bytes = [self.last_bytes[1], self.last_bytes[2], byte];
            if self.last_bytes == BYTE_ORDER_MARK {
                self.has_found.set(true);
            }
        }
        Ok(count)
    }
}
