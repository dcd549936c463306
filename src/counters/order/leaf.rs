//! A leaf of the tree: ascending byte strings in one unit of the pool. Each string omits the bytes that it shares with
//! the one before it (front coding).
//!
//! ```text
//!   entry    │ shared │ length │ suffix ... │
//!   number   0nnnnnnn, or 1nnnnnnn nnnnnnnn with the low bits first
//! ```
//!
//! `shared` is always the whole common prefix. A search relies on that to pass most entries without comparing them.

use std::ops::{ControlFlow, Range};

use crate::pool::{Piece, Pool, UNIT_BYTES};
use dkc_types::keys::shared_bytes;
use dkc_types::limits::KEY_BYTES_MAX;

/// The longest string: a count and a key.
pub(super) const STRING_BYTES_MAX: usize = size_of::<i64>() + KEY_BYTES_MAX;
const HEADER_BYTES_MAX: usize = 4;
const SHORT_SUFFIX_BYTES: usize = 32;

const _: () = assert!(HEADER_BYTES_MAX + STRING_BYTES_MAX <= UNIT_BYTES, "an empty leaf has room for any string");

/// Ascending strings. It must be given back with [`Leaf::release`].
pub(super) struct Leaf {
    bytes: Piece,
    used: usize,
}

/// A string does not fit into its leaf.
pub(super) struct Full;

struct Entry {
    shared: usize,
    suffix: Range<usize>,
}

/// Where a string is, or belongs.
pub(super) struct Place {
    /// How many strings are less.
    pub(super) position: usize,
    pub(super) is_found: bool,
    offset: usize,
    /// The lengths of its common prefixes with the entry before `offset`, and with the entry at `offset`.
    with_previous: usize,
    with_next: usize,
}

/// The encoded numbers of an entry.
#[derive(Default)]
struct Header {
    bytes: [u8; HEADER_BYTES_MAX],
    len: usize,
}

impl Header {
    fn new(shared: usize, suffix_len: usize) -> Header {
        let mut header = Header::default();
        for number in [shared, suffix_len] {
            let is_long = number >= 0x80;
            header.bytes[header.len] = number as u8 | u8::from(is_long) << 7;
            header.bytes[header.len + 1] = (number >> 7) as u8;
            header.len += 1 + usize::from(is_long);
        }
        header
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Leaf {
    pub(super) fn new(pool: &Pool) -> Leaf {
        Leaf { bytes: pool.take_piece(UNIT_BYTES), used: 0 }
    }

    pub(super) fn release(self, pool: &Pool) {
        pool.give_back_piece(self.bytes);
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used
    }

    #[inline(always)]
    fn entry_at(&self, mut offset: usize) -> Option<Entry> {
        if offset == self.used {
            return None;
        }
        let mut number = || {
            let low = usize::from(self.bytes[offset]);
            offset += 1;
            if low < 0x80 {
                return low;
            }
            offset += 1;
            low & 0x7f | usize::from(self.bytes[offset - 1]) << 7
        };
        let (shared, length) = (number(), number());
        Some(Entry { shared, suffix: offset..offset + length })
    }

    /// Moves a place past the entries whose first three bytes show that they are less than the string. Most do.
    /// Returns the entry that follows them.
    #[inline(always)]
    fn pass_lesser(&self, place: &mut Place, string: &[u8]) -> Option<Entry> {
        let order = |shared: usize, first: u8| shared << 8 | usize::from(!first);
        let own = order(place.with_previous, string.get(place.with_previous).copied().unwrap_or(0));
        let mut rest = &self.bytes[place.offset..self.used];
        // Only the empty string has no suffix, and it is less than any string that a byte is less than.
        while let &[shared, length, first, ..] = rest
            && (shared | length) < 0x80
            && order(shared.into(), first) > own
        {
            rest = &rest[2 + usize::from(length)..];
            place.position += 1;
        }
        place.offset = self.used - rest.len();
        self.entry_at(place.offset)
    }

    pub(super) fn find(&self, string: &[u8]) -> Place {
        let mut place = Place { position: 0, is_found: false, offset: 0, with_previous: 0, with_next: 0 };
        while let Some(Entry { shared, suffix }) = self.pass_lesser(&mut place, string) {
            // An entry that leaves its predecessor earlier than the string does is greater. One that leaves it later is
            // less.
            if shared < place.with_previous {
                return Place { with_next: shared, ..place };
            }
            if shared == place.with_previous {
                let (rest, stored) = (&string[shared..], &self.bytes[suffix.clone()]);
                let common = shared_bytes(rest, stored);
                if rest.get(common) <= stored.get(common) {
                    return Place { is_found: common == stored.len(), with_next: shared + common, ..place };
                }
                place.with_previous += common;
            }
            place.offset = suffix.end;
            place.position += 1;
        }
        place
    }

    /// Whether the strings before and after that of a place may begin with the same `bytes` bytes as it. Those in other
    /// leaves may.
    pub(super) fn may_share(&self, place: &Place, bytes: usize) -> [bool; 2] {
        let with_next = self.entry_at(place.offset).and_then(|entry| match place.is_found {
            true => self.entry_at(entry.suffix.end).map(|next| next.shared),
            false => Some(place.with_next),
        });
        [place.position == 0 || place.with_previous >= bytes, with_next.is_none_or(|shared| shared >= bytes)]
    }

    /// Replaces a range of the bytes by the concatenation of `parts`.
    fn splice(&mut self, range: Range<usize>, parts: &[&[u8]]) -> Result<(), Full> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let used = self.used - range.len() + length;
        if used > UNIT_BYTES {
            return Err(Full);
        }
        self.bytes.copy_within(range.end..self.used, range.start + length);
        let mut offset = range.start;
        for part in parts {
            self.bytes[offset..offset + part.len()].copy_from_slice(part);
            offset += part.len();
        }
        self.used = used;
        Ok(())
    }

    /// Returns whether the string is new.
    pub(super) fn insert(&mut self, string: &[u8]) -> Result<bool, Full> {
        let Place { is_found, offset, with_previous, with_next, .. } = self.find(string);
        if is_found {
            return Ok(false);
        }
        let suffix = &string[with_previous..];
        let header = Header::new(with_previous, suffix.len());

        // The next entry may share more with the new string than with its former predecessor.
        let (end, next_header) = self.entry_at(offset).map_or((offset, Header::default()), |next| {
            let omitted = with_next - next.shared;
            (next.suffix.start + omitted, Header::new(with_next, next.suffix.len() - omitted))
        });
        self.splice(offset..end, &[header.bytes(), suffix, next_header.bytes()]).map(|()| true)
    }

    /// Returns whether the string was there.
    pub(super) fn remove(&mut self, string: &[u8]) -> bool {
        let Place { is_found, offset, .. } = self.find(string);
        let Some(entry) = self.entry_at(offset).filter(|_| is_found) else { return false };
        let Some(next) = self.entry_at(entry.suffix.end) else {
            self.used = offset;
            return true;
        };

        // Prefix compression: the next entry must now store the bytes that only the removed entry supplied.
        let shared = entry.shared.min(next.shared);
        let inherited = &string[shared..next.shared];
        let header = Header::new(shared, inherited.len() + next.suffix.len());
        let spliced = self.splice(offset..next.suffix.start, &[header.bytes(), inherited]);
        assert!(spliced.is_ok(), "a removal frees at least the bytes that the next entry inherits");
        true
    }

    /// Calls `each` with the strings from a position on.
    pub(super) fn visit(&self, from: usize, each: &mut impl FnMut(&[u8]) -> ControlFlow<()>) -> ControlFlow<()> {
        let mut string = [0; STRING_BYTES_MAX + SHORT_SUFFIX_BYTES];
        let (mut offset, mut position) = (0, 0);
        while let Some(Entry { shared, suffix }) = self.entry_at(offset) {
            let length = shared + suffix.len();
            offset = suffix.end;
            // A copy of a fixed length needs no call. It may also copy bytes that follow the suffix.
            match self.bytes[suffix.start..].first_chunk::<SHORT_SUFFIX_BYTES>() {
                Some(bytes) if suffix.len() <= SHORT_SUFFIX_BYTES => {
                    string[shared..shared + SHORT_SUFFIX_BYTES].copy_from_slice(bytes);
                }
                _ => string[shared..length].copy_from_slice(&self.bytes[suffix]),
            }
            if position >= from {
                each(&string[..length])?;
            }
            position += 1;
        }
        ControlFlow::Continue(())
    }

    /// Moves the upper half of the bytes to an empty leaf, to make room for a string. Returns how many strings stay, and
    /// a separator: those are less than it, and the others are not. A lone string is separated from the new one.
    pub(super) fn split(&mut self, upper: &mut Leaf, new: &[u8]) -> (usize, Box<[u8]>) {
        let mut string = Vec::new();
        let (mut offset, mut position) = (0, 0);
        let first_moved = loop {
            let entry = self.entry_at(offset).expect("a full leaf has entries, and the loop ends at the last one");
            string.truncate(entry.shared);
            string.extend_from_slice(&self.bytes[entry.suffix.clone()]);
            if 2 * offset >= self.used || entry.suffix.end == self.used {
                break entry;
            }
            (offset, position) = (entry.suffix.end, position + 1);
        };
        if position == 0 && new > string.as_slice() {
            return (1, new.into());
        }

        let header = Header::new(0, string.len());
        let spliced = upper.splice(0..0, &[header.bytes(), &string, &self.bytes[first_moved.suffix.end..self.used]]);
        assert!(spliced.is_ok(), "the entries that stay have the bytes that the first moved one omitted");
        self.used = offset;
        let separator_len = if position == 0 { string.len() } else { first_moved.shared + 1 };
        (position, string[..separator_len].into())
    }

    /// Appends the strings of a leaf, which are all greater. The bytes of both must fit into one leaf.
    pub(super) fn append(&mut self, upper: &Leaf) {
        let Some(first) = upper.entry_at(0) else { return };
        let shared = self.find(&upper.bytes[first.suffix.clone()]).with_previous;
        let header = Header::new(shared, first.suffix.len() - shared);
        let rest = &upper.bytes[first.suffix.start + shared..upper.used];
        assert!(self.splice(self.used..self.used, &[header.bytes(), rest]).is_ok(), "the caller has checked the size");
    }
}
