//! Converts UTF-16 to UTF-8.

use std::io::{self, ErrorKind, Read};

/// Bytes per read.
const CHUNK_BYTES: usize = 64 << 10;

/// Which byte of a unit comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ByteOrder {
    Little,
    Big,
}

/// Reads UTF-16 that starts with a byte order mark. Returns UTF-8 without the mark.
pub(super) struct Utf16<R> {
    source: R,
    order: ByteOrder,
    /// Bytes that were read and not decoded yet: after a read, less than one character.
    raw: Vec<u8>,
    /// Number of decoded bytes, for error messages.
    offset: u64,
    text: String,
    /// How much of the text was returned.
    taken: usize,
    has_ended: bool,
}

impl<R: Read> Utf16<R> {
    pub(super) fn new(source: R, order: ByteOrder) -> Utf16<R> {
        Utf16 { source, order, raw: Vec::new(), offset: 0, text: String::new(), taken: 0, has_ended: false }
    }

    fn fill(&mut self) -> io::Result<()> {
        let held = self.raw.len();
        self.raw.resize(CHUNK_BYTES, 0);
        let read = self.source.read(&mut self.raw[held..]);
        self.raw.truncate(held + read.as_ref().unwrap_or(&0));
        self.has_ended = read? == 0;

        self.text.clear();
        self.taken = 0;
        let order = self.order;
        let raw = &self.raw;
        let units = raw.chunks_exact(2).map(|pair| match order {
            ByteOrder::Little => u16::from_le_bytes([pair[0], pair[1]]),
            ByteOrder::Big => u16::from_be_bytes([pair[0], pair[1]]),
        });
        let mut used = 0;
        for character in char::decode_utf16(units) {
            let Ok(character) = character else { break };
            if self.offset + used as u64 > 0 {
                self.text.push(character);
            }
            used += 2 * character.len_utf16();
        }

        self.raw.drain(..used);
        self.offset += used as u64;
        // Half of a surrogate pair may wait for the other half.
        if self.raw.len() >= 4 || (self.has_ended && !self.raw.is_empty()) {
            let text = format!("the UTF-16 text is damaged at byte {}: save it as UTF-8", self.offset);
            return Err(io::Error::new(ErrorKind::InvalidData, text));
        }
        Ok(())
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.text.len() && !self.has_ended {
            self.fill()?;
        }
        let count = (&self.text.as_bytes()[self.taken..]).read(buffer)?;
        self.taken += count;
        Ok(count)
    }
}
