//! Follows the headers of received TLS records. rustls keeps an incomplete record, but does not say that it has one.
//!
//! ```text
//! record   │ type: 1 byte │ version: 2 │ length of the body: 2, big-endian │ body │
//! ```

const HEADER_BYTES: u8 = 5;

/// The position within the current record.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecordBoundary {
    /// How many bytes of an incomplete header have arrived.
    header_bytes: u8,
    /// What is missing of the body. Within a header, its last two bytes so far.
    missing_bytes: u16,
}

impl RecordBoundary {
    /// Takes the next bytes of the stream.
    #[inline]
    pub(super) fn advance(&mut self, mut wire: &[u8]) {
        while let [first, rest @ ..] = wire {
            wire = match (self.header_bytes, self.missing_bytes, wire) {
                (0, 0, [_, _, _, high, low, body @ ..]) => self.skip_body(u16::from_be_bytes([*high, *low]), body),
                (0, missing @ 1.., _) => self.skip_body(missing, wire),
                _ => {
                    self.header_bytes = (self.header_bytes + 1) % HEADER_BYTES;
                    self.missing_bytes = self.missing_bytes << 8 | u16::from(*first);
                    rest
                }
            };
        }
    }

    /// Skips up to `missing` bytes of a body, and returns what follows them.
    fn skip_body<'a>(&mut self, missing: u16, wire: &'a [u8]) -> &'a [u8] {
        let (body, rest) = wire.split_at(wire.len().min(missing.into()));
        self.missing_bytes = missing - body.len() as u16;
        rest
    }

    /// Whether the stream so far ends within a record.
    pub(super) fn is_inside_record(self) -> bool {
        self.header_bytes > 0 || self.missing_bytes > 0
    }
}

#[cfg(test)]
mod tests {
    use super::RecordBoundary;

    #[test]
    fn records_end_at_the_same_bytes_however_the_stream_is_cut() {
        let (mut wire, mut ends) = (Vec::new(), Vec::new());
        for length in [1_u16, 0, 300, 17, 256] {
            wire.extend([&[23, 3, 3][..], &length.to_be_bytes(), &vec![0; length.into()]].concat());
            ends.push(wire.len());
        }
        for chunk_bytes in 1..=wire.len() {
            let (mut boundary, mut position) = (RecordBoundary::default(), 0);
            for chunk in wire.chunks(chunk_bytes) {
                boundary.advance(chunk);
                position += chunk.len();
                assert_eq!(boundary.is_inside_record(), !ends.contains(&position), "{position}, by {chunk_bytes}");
            }
        }
    }
}
