//! A key as a page stores it.

use std::cmp::Ordering;
use std::fmt;

use super::symbols::{KEY_BUFFER, KeyBuffer, ShortKeyBuffer, Symbols};
use dkc_mutant::mutant;

/// A borrowed key that may be encoded. Comparisons are those of the plain keys.
#[derive(Clone, Copy)]
pub struct KeyRef<'a> {
    /// The key, or its codes.
    stored: &'a [u8],
    /// The table that it is encoded with.
    symbols: Option<&'a Symbols>,
}

impl<'a> KeyRef<'a> {
    /// `stored` is the key compressed with `symbols`, or the plain key if `symbols` is `None`.
    #[inline(always)]
    pub(crate) fn new(stored: &'a [u8], symbols: Option<&'a Symbols>) -> KeyRef<'a> {
        KeyRef { stored, symbols }
    }

    /// The key's codes, if it is encoded with this very table.
    #[inline]
    pub(crate) fn codes_of(self, symbols: &Symbols) -> Option<&'a [u8]> {
        self.symbols.is_some_and(|own| std::ptr::eq(own, symbols)).then_some(self.stored)
    }

    /// How many bytes are stored for the key.
    pub(crate) fn stored_len(self) -> usize {
        self.stored.len()
    }

    /// The length of the plain key.
    #[must_use]
    pub fn plain_len(self) -> usize {
        self.symbols.map_or(self.stored.len(), |symbols| symbols.decoded_len(self.stored))
    }

    /// The plain key. For loops, which use one buffer for all keys.
    #[inline(always)]
    pub fn decode<'b>(self, buffer: &'b mut KeyBuffer) -> &'b [u8]
    where
        'a: 'b,
    {
        let Some(symbols) = self.symbols else { return self.stored };
        let short = buffer.first_chunk_mut().expect("it has room for any key");
        match symbols.decode_short(self.stored, short).map(<[u8]>::len) {
            Some(length) => &buffer[..length],
            None => decode_any(symbols, self.stored, buffer),
        }
    }

    /// Calls a function with the plain key.
    #[inline(always)]
    pub fn with<T>(self, function: impl FnOnce(&[u8]) -> T) -> T {
        let (mut short, mut long);
        function(match self.symbols {
            None => self.stored,
            Some(symbols) => {
                short = [0; size_of::<ShortKeyBuffer>()];
                if let Some(key) = symbols.decode_short(self.stored, &mut short) {
                    key
                } else {
                    long = KEY_BUFFER;
                    decode_any(symbols, self.stored, &mut long)
                }
            }
        })
    }

    /// A copy of the plain key.
    #[must_use]
    pub fn to_vec(self) -> Vec<u8> {
        self.with(<[u8]>::to_vec)
    }
}

#[inline(never)]
fn decode_any<'a>(symbols: &Symbols, codes: &[u8], buffer: &'a mut KeyBuffer) -> &'a [u8] {
    symbols.decode(codes, buffer).expect("the codes were made from a key")
}

impl<'a> From<&'a [u8]> for KeyRef<'a> {
    #[inline(always)]
    fn from(key: &'a [u8]) -> KeyRef<'a> {
        KeyRef { stored: key, symbols: None }
    }
}

impl Ord for KeyRef<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if self.symbols.is_none() && other.symbols.is_none() || mutant!("ties-ordered-by-codes") {
            return self.stored.cmp(other.stored);
        }
        let by_symbols = self.symbols.and_then(|symbols| symbols.compare(self.stored, other.codes_of(symbols)?));
        by_symbols.unwrap_or_else(|| compare_decoded(*self, *other))
    }
}

fn compare_decoded(one: KeyRef<'_>, other: KeyRef<'_>) -> Ordering {
    one.with(|one| other.with(|other| one.cmp(other)))
}

impl PartialOrd for KeyRef<'_> {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for KeyRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for KeyRef<'_> {}

impl fmt::Debug for KeyRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.with(|key| write!(f, "\"{}\"", key.escape_ascii()))
    }
}
