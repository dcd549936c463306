//! A symbol table, and the encoding of keys with it.
//!
//! This is FSST (Boncz, Neumann, Leis, "FSST: Fast Random Access String Compression", VLDB 2020). A *symbol* is a
//! string of 1 to 8 bytes, and its *code* is its number in the table. Each key is encoded by itself, as a string of
//! codes:
//!
//! ```text
//!   0 to 253   that symbol
//!   254        all bytes that follow stand for themselves; a key that does not shrink begins with it
//!   255        the next byte stands for itself
//! ```
//!
//! The reference implementation encodes with lookup tables of 150 KB. Here they take 6 KB, because each page encodes
//! new keys with its own symbol table, and a store has many.

use std::cmp::Ordering;

use dkc_mutant::mutant;
use dkc_types::limits::KEY_BYTES_MAX;

/// The code after which all bytes stand for themselves. Lower codes are symbols.
const LITERALS: u8 = 254;
/// The code after which one byte stands for itself. In the encoder's lookup tables it means "no symbol".
const ESCAPE: u8 = 255;

/// Maximum number of symbols in a table.
pub(super) const SYMBOLS_MAX: usize = LITERALS as usize;
/// Maximum length of a symbol.
pub(super) const WORD_BYTES: usize = 8;

/// Rows, and columns, of the matrix of two-byte symbols.
const PAIR_CLASSES: usize = 64;
/// Buckets for the symbols of three and more bytes.
const BUCKETS: usize = 1_024;
/// Maximum number of symbols in a bucket. The encoder may compare all of them.
const BUCKET_SYMBOLS_MAX: usize = 4;

/// The bits of a word that a symbol of each length uses.
const MASKS: [u64; 16] = {
    let mut masks = [u64::MAX; 16];
    let mut length = 0;
    while length < WORD_BYTES {
        masks[length] = (1 << (8 * length)) - 1;
        length += 1;
    }
    masks
};

/// Room for a key or for its codes. Symbols are written as whole words, so it is a word longer than a key.
pub type KeyBuffer = [u8; KEY_BYTES_MAX + WORD_BYTES];

/// A new [`KeyBuffer`].
pub const KEY_BUFFER: KeyBuffer = [0; KEY_BYTES_MAX + WORD_BYTES];

/// Most keys have at most this many bytes.
const SHORT_KEY_BYTES: usize = 64;

/// Room for such a key. It is much faster to clear than a [`KeyBuffer`].
pub(super) type ShortKeyBuffer = [u8; SHORT_KEY_BYTES + WORD_BYTES];

/// A string of 1 to 8 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Symbol {
    /// The bytes, little-endian. The unused ones are zero.
    pub(super) word: u64,
    pub(super) length: usize,
}

impl Symbol {
    /// The first `length` bytes of a word.
    #[inline]
    pub(super) fn of(word: u64, length: usize) -> Symbol {
        Symbol { word: word & MASKS[length % MASKS.len()], length }
    }
}

/// A symbol table. Once keys are encoded with it, it never changes.
#[derive(Clone)]
pub struct Symbols {
    /// The symbols by code. Decoding uses only these and their lengths.
    words: [u64; 256],
    /// 0 for a code that has no symbol.
    lengths: [u8; 256],
    count: usize,
    /// The code of each one-byte symbol.
    singles: [u8; 256],
    /// Whether a longer symbol begins with a byte.
    begins_longer: [bool; 256],
    /// The row of each first byte of a two-byte symbol, and the column of each second byte. Other bytes have 0.
    classes: [[u8; 256]; 2],
    /// How many rows and columns are in use.
    classes_used: [u8; 2],
    pairs: [[u8; PAIR_CLASSES]; PAIR_CLASSES],
    /// The longest symbol of each bucket. A symbol's first three bytes select its bucket.
    buckets: [u8; BUCKETS],
    /// For each code, the next symbol of its bucket, which is not longer.
    next: [u8; 256],
}

/// Tables with the same symbols under the same codes are equal. The encoder's lookup tables follow from the symbols.
impl Ord for Symbols {
    fn cmp(&self, other: &Symbols) -> Ordering {
        (&self.lengths, &self.words).cmp(&(&other.lengths, &other.words))
    }
}

impl PartialOrd for Symbols {
    fn partial_cmp(&self, other: &Symbols) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Symbols {
    fn eq(&self, other: &Symbols) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Symbols {}

impl Symbols {
    /// A table without symbols.
    pub(super) const EMPTY: Symbols = Symbols {
        words: [0; 256],
        lengths: [0; 256],
        count: 0,
        singles: [ESCAPE; 256],
        begins_longer: [false; 256],
        classes: [[0; 256]; 2],
        classes_used: [0; 2],
        pairs: [[ESCAPE; PAIR_CLASSES]; PAIR_CLASSES],
        buckets: [ESCAPE; BUCKETS],
        next: [ESCAPE; 256],
    };

    /// Replaces `bytes` by the symbols in the order of their codes: for each a length byte, and its bytes.
    pub(crate) fn save(&self, bytes: &mut Vec<u8>) {
        bytes.clear();
        for (word, &length) in self.words.iter().zip(&self.lengths).take(self.count) {
            bytes.push(length);
            bytes.extend_from_slice(&word.to_le_bytes());
            bytes.truncate(bytes.len() - WORD_BYTES + usize::from(length));
        }
    }

    /// The opposite of [`Symbols::save`].
    pub(crate) fn load(mut bytes: &[u8]) -> Result<Symbols, &'static str> {
        let mut symbols = Symbols::EMPTY;
        while let Some((&length, rest)) = bytes.split_first() {
            let length = usize::from(length);
            if symbols.is_full() || !(1..=WORD_BYTES.min(rest.len())).contains(&length) {
                return Err("a symbol table is malformed");
            }
            let symbol = Symbol::of(Words::of(rest).at(0), length);
            // A symbol that the encoder has no room for is only decoded. So the lookup tables are no part of the
            // format.
            symbols.add_to_encoder(symbol);
            symbols.add_to_decoder(symbol);
            bytes = &rest[length..];
        }
        Ok(symbols)
    }

    pub(super) fn is_full(&self) -> bool {
        self.count == SYMBOLS_MAX
    }

    /// Adds a symbol, unless the encoder's lookup tables have no room for it.
    pub(super) fn add(&mut self, symbol: Symbol) {
        if self.add_to_encoder(symbol) {
            self.add_to_decoder(symbol);
        }
    }

    fn add_to_decoder(&mut self, Symbol { word, length }: Symbol) {
        self.words[self.count] = word;
        self.lengths[self.count] = length as u8;
        self.count += 1;
    }

    /// Enters the symbol with the next code into the lookup tables. Returns whether they have room for it.
    fn add_to_encoder(&mut self, Symbol { word, length }: Symbol) -> bool {
        assert!(!self.is_full() && (1..=WORD_BYTES).contains(&length), "a symbol has a code, and fits into a word");
        let code = self.count as u8;
        self.begins_longer[word as u8 as usize] |= length > 1;
        match length {
            1 => {
                self.singles[word as u8 as usize] = code;
                true
            }
            2 => self.add_pair([word as u8, (word >> 8) as u8], code),
            _ => self.add_to_bucket(word, length, code),
        }
    }

    fn add_pair(&mut self, bytes: [u8; 2], code: u8) -> bool {
        let mut place = [0; 2];
        for (side, byte) in bytes.into_iter().enumerate() {
            let class = &mut self.classes[side][usize::from(byte)];
            let used = &mut self.classes_used[side];
            if *class == 0 {
                if usize::from(*used) + 1 == PAIR_CLASSES {
                    return false;
                }
                *used += 1;
                *class = *used;
            }
            place[side] = usize::from(*class);
        }
        self.pairs[place[0]][place[1]] = code;
        true
    }

    fn add_to_bucket(&mut self, word: u64, length: usize, code: u8) -> bool {
        if self.bucket_codes(word).count() == BUCKET_SYMBOLS_MAX {
            return false;
        }
        let longer = self.bucket_codes(word).take_while(|&other| self.length(other) > length).last();
        let link = match longer {
            Some(longer) => &mut self.next[usize::from(longer)],
            None => &mut self.buckets[bucket(word)],
        };
        self.next[usize::from(code)] = std::mem::replace(link, code);
        true
    }

    /// The codes in the bucket for the first three bytes of a word, the longest symbol first.
    #[inline(always)]
    fn bucket_codes(&self, word: u64) -> impl Iterator<Item = u8> {
        let mut code = self.buckets[bucket(word)];
        std::iter::from_fn(move || {
            let next = self.next[usize::from(code)];
            (code != ESCAPE).then(|| std::mem::replace(&mut code, next))
        })
    }

    #[inline(always)]
    fn length(&self, code: u8) -> usize {
        usize::from(self.lengths[usize::from(code)])
    }

    /// The code and the length of the longest symbol that a word begins with. Only `left` bytes of the word are part of
    /// the key. Without such a symbol it is [`ESCAPE`] and 1.
    #[inline(always)]
    pub(super) fn longest(&self, word: u64, left: usize) -> (u8, usize) {
        // Most bytes of ids and hashes end here.
        let single = (self.singles[word as u8 as usize], 1);
        if !self.begins_longer[word as u8 as usize] {
            return single;
        }

        // The zeros after the end of a key must not be taken for a part of it.
        let left = if mutant!("symbols-match-past-the-key") { WORD_BYTES } else { left };
        for code in self.bucket_codes(word) {
            let length = self.length(code);
            if word & MASKS[length % MASKS.len()] == self.words[usize::from(code)] && length <= left {
                return (code, length);
            }
        }
        let class = |side: usize| usize::from(self.classes[side][(word >> (8 * side)) as u8 as usize]) % PAIR_CLASSES;
        match self.pairs[class(0)][class(1)] {
            code if code != ESCAPE && left >= 2 => (code, 2),
            _ => single,
        }
    }

    /// Encodes a key of at most [`KEY_BYTES_MAX`] bytes. The codes are at most one byte longer than the key.
    pub fn encode<'a>(&self, key: &[u8], codes: &'a mut [u8]) -> &'a [u8] {
        let words = Words::of(key);
        let mut at = 0;
        let mut length = 0;
        while at < key.len() && length < key.len() {
            let word = words.at(at);
            let (code, bytes) = self.longest(word, key.len() - at);
            codes[length] = code;
            at += bytes;
            length += 1;
            if code == ESCAPE {
                codes[length] = word as u8;
                length += 1;
            }
        }

        // The codes are already as long as the key, and part of it is not encoded yet. So the key is stored as it is.
        if at < key.len() {
            codes[0] = LITERALS;
            length = 1 + key.len();
            codes[1..length].copy_from_slice(key);
        }
        &codes[..length]
    }

    /// Decodes a key into a buffer that is at least a word longer. `None` if it is shorter, a code has no symbol, or
    /// the codes end with an escape.
    #[inline(always)]
    pub fn decode<'a>(&self, codes: &[u8], buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let mut codes = codes.iter();
        let mut length = 0;
        while let Some(&code) = codes.next() {
            let room = buffer.get_mut(length..length + WORD_BYTES)?.first_chunk_mut::<WORD_BYTES>()?;
            if usize::from(code) < self.count {
                *room = self.words[usize::from(code)].to_le_bytes();
                length += self.length(code);
            } else if code == ESCAPE {
                room[0] = *codes.next()?;
                length += 1;
            } else if code != LITERALS {
                return None;
            } else {
                let key = buffer.get_mut(..length + codes.len())?;
                key[length..].copy_from_slice(codes.as_slice());
                return Some(key);
            }
        }
        buffer.get(..length)
    }

    /// Like [`Symbols::decode`], for a key of up to [`SHORT_KEY_BYTES`]. Every lookup does this, so the loop checks no
    /// bounds: a longer key wraps around in the buffer, and gives `None`. So do codes with [`LITERALS`].
    #[inline(always)]
    pub(super) fn decode_short<'a>(&self, codes: &[u8], buffer: &'a mut ShortKeyBuffer) -> Option<&'a [u8]> {
        let mut codes = codes.iter();
        let mut length = 0;
        while let Some(&code) = codes.next() {
            let room = &mut buffer[length % SHORT_KEY_BYTES..][..WORD_BYTES];
            room.copy_from_slice(&self.words[usize::from(code)].to_le_bytes());
            length += match self.length(code) {
                0 if code == ESCAPE => {
                    room[0] = *codes.next()?;
                    1
                }
                0 => return None,
                bytes => bytes,
            };
        }
        buffer[..SHORT_KEY_BYTES].get(..length)
    }

    /// The order of two keys, if their first different symbols decide it. Nothing is decoded.
    #[inline]
    pub(super) fn compare(&self, one: &[u8], other: &[u8]) -> Option<Ordering> {
        let (&one, &other) = one.iter().zip(other).find(|(one, other)| one != other || **one >= LITERALS)?;
        // A code that is no symbol has length 0, and decides nothing.
        let common = MASKS[self.length(one).min(self.length(other)) % MASKS.len()];
        let bytes = |code: u8| (self.words[usize::from(code)] & common).swap_bytes();
        Some(bytes(one).cmp(&bytes(other))).filter(|order| order.is_ne())
    }

    /// The length of the key that these codes stand for.
    pub fn decoded_len(&self, codes: &[u8]) -> usize {
        let mut codes = codes.iter();
        let mut length = 0;
        while let Some(&code) = codes.next() {
            match code {
                LITERALS => return length + codes.len(),
                ESCAPE => length += usize::from(codes.next().is_some()),
                _ => length += self.length(code),
            }
        }
        length
    }
}

/// The bucket for the first three bytes of a word.
#[inline(always)]
fn bucket(word: u64) -> usize {
    ((word as u32).wrapping_mul(0x3779_b100) >> (u32::BITS - BUCKETS.ilog2())) as usize
}

/// Reads a key eight bytes at a time, from any position.
pub(super) struct Words<'a> {
    key: &'a [u8],
    /// The last eight bytes, or the whole key if it is shorter.
    tail: u64,
    tail_start: usize,
}

impl<'a> Words<'a> {
    #[inline(always)]
    pub(super) fn of(key: &'a [u8]) -> Words<'a> {
        match key.last_chunk() {
            Some(tail) => Words { key, tail: u64::from_le_bytes(*tail), tail_start: key.len() - WORD_BYTES },
            None => Words { key, tail: key.iter().rfold(0, |tail, &byte| tail << 8 | u64::from(byte)), tail_start: 0 },
        }
    }

    /// The bytes from a position on, filled up with zeros. Arbitrary for a position outside the key.
    #[inline(always)]
    pub(super) fn at(&self, position: usize) -> u64 {
        match self.key.get(position..).and_then(<[u8]>::first_chunk) {
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => self.tail.wrapping_shr(8 * (position - self.tail_start) as u32),
        }
    }
}
