//! The arena of a page: its counters, packed into blocks. This is the byte layout:
//!
//! ```text
//!   offset    16 bits: number of the block in the page (6), position in the block (10)
//!   block     table entries one after another; none crosses the end of the block; the unused rest begins with a gap
//!
//!   entry     ┌────────┬──────────┬─────────────────┬────────────┬────────────────────┐
//!             │ header │ (length) │ count           │ (deadline) │ key                │
//!             │ 1      │ 0 or 1   │ 1, 2, 4 or 8    │ 0 or 6     │ its bytes, or 2    │
//!             └────────┴──────────┴─────────────────┴────────────┴────────────────────┘
//!   header    bit 7      1 if the key is in the candidate set
//!             bits 6–5   n: the count has 1 << n bytes, in two's complement, little-endian
//!             bits 4–0   1 to 30: the length of the key
//!                        31: a length byte follows
//!                        0: a gap, not an entry; the next byte is the length of the gap,
//!                           or the gap reaches to the end of the block if that byte is 0 or missing;
//!                           all its other bytes are 0
//!   length    1 to 126     the length of the key
//!             255          the key is stored out of line, and the two key bytes are its number in `long_keys`
//!             129 to 254   128 + the length of a key that has a deadline
//!             128          the key is stored out of line, and has a deadline
//!             127          a token bucket, from format level 12 on: it has a deadline, which is followed by its rate
//!                          (8 bytes of tokens, 6 of milliseconds) and by the real length, 1 to 126 or 255
//!   deadline  milliseconds since 1970, little-endian
//! ```
//!
//! A 16-byte key with a count below 128 takes 18 bytes. A block holds 56 of them and a gap of 16 bytes. With a deadline
//! it takes 25 bytes.
//!
//! **This is also a file format**, because checkpoints store blocks ([`image`]). A change needs a new format level.
//!
//! **Growing.** Table entries are only appended. When a count outgrows its width, its table entry is appended again
//! with a wider count, and the old one becomes a gap. The same happens when a key gains or loses a deadline, and a
//! deleted entry becomes a gap too. When gaps make up an eighth of the arena, the page is repacked, and counts become
//! as narrow as possible again. Table entries move only then and when the page splits.
//!
//! **Order.** Table entries are returned in the order in which they are stored. It depends only on the history of the
//! page.
//!
//! **Compression.** In an arena with a symbol table, the key bytes of an entry are codes ([`super::compression`]), and
//! the length is theirs. A key that is stored out of line is plain if its number has the bit [`PLAIN_KEY`]. Whether the
//! arena is full or fragmented goes by the layout that it would have with plain keys ([`PlainLayout`]). So its counters
//! always fit into an arena without compression, and pages split at the same moments with and without it. The exception
//! is a page whose codes need more blocks than a page may have: it is full earlier.

pub(super) mod image;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use super::compression::{KEY_BUFFER, KeyRef, Symbols};
use super::long_keys::LongKeys;
use super::pool::{Block, Pool};
use super::prefetch::{CACHE_LINE_BYTES, prefetch};
use crate::EntryState;
use dkc_mutant::mutant;
use dkc_types::ids::UnixMillis;
use dkc_types::limits::{BLOCK_BYTES, DEADLINE_MILLIS_MAX, KEY_BYTES_MAX, KEY_INLINE_BYTES_MAX, PAGE_BLOCKS_MAX};
use dkc_types::operation::KeyState;
use dkc_types::throttle::Rate;

const MEMBER: u8 = 0x80;
const WIDTH_SHIFT: u32 = 5;
const LENGTH_MASK: u8 = 0x1f;
/// Value of the header's length bits if the next byte is the length.
const LENGTH_FOLLOWS: u8 = 0x1f;
/// Value of the length byte if the key is stored out of line.
const OUT_OF_LINE: u8 = 0xff;
/// Bit of any other length byte if the entry has a deadline.
const HAS_DEADLINE: u8 = 0x80;
/// Value of the length byte if the entry has a deadline and a rate.
const BUCKET: u8 = 0x7f;
const DEADLINE_BYTES: usize = 6;
/// What a bucket has between its deadline and its key: tokens, period, and the length of the key.
const BUCKET_BYTES: usize = 8 + 6 + 1;
/// Size of the fixed-size copy from one arena to another.
const COPY_BYTES: usize = 32;
/// Size of the index of a key that is stored out of line.
const NUMBER_BYTES: usize = 2;
/// Bit of that index if the key is not encoded. Codes can be a byte longer than the longest key, and would fit into no
/// slab.
const PLAIN_KEY: u16 = 1 << 15;
/// Until an arena has this number of blocks, compressed long keys may be stored inline even without saved space.
const INLINE_CREDIT_BLOCKS: usize = 4;

const POSITION_BITS: u32 = BLOCK_BYTES.ilog2();
const _: () = {
    assert!(BLOCK_BYTES.is_power_of_two() && PAGE_BLOCKS_MAX << POSITION_BITS <= 1 << u16::BITS);
    assert!(KEY_BYTES_MAX <= BLOCK_BYTES);
    assert!(PAGE_BLOCKS_MAX * BLOCK_BYTES / (2 + 1 + NUMBER_BYTES) < PLAIN_KEY as usize);
    // The length of a gap fits into one byte, and so does that of a key.
    assert!(2 + 8 + DEADLINE_BYTES + BUCKET_BYTES + KEY_INLINE_BYTES_MAX <= u8::MAX as usize);
    assert!(KEY_INLINE_BYTES_MAX < BUCKET as usize);
    assert!(HAS_DEADLINE as usize + KEY_INLINE_BYTES_MAX < OUT_OF_LINE as usize);
    assert!(DEADLINE_MILLIS_MAX < 1 << (8 * DEADLINE_BYTES));
};

/// A counter in an arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TableEntry<'a> {
    pub(super) count: i64,
    /// Whether the key is in the candidate set. Owned by [`super::top`].
    pub(super) member: bool,
    pub(super) key: KeyRef<'a>,
    pub(super) deadline: Option<UnixMillis>,
    pub(super) rate: Option<Rate>,
}

impl<'a> TableEntry<'a> {
    /// The entry of a key that is not in the candidate set.
    #[inline]
    pub(super) fn new(key: &'a [u8], EntryState { count, deadline, rate }: EntryState) -> TableEntry<'a> {
        TableEntry { count, member: false, key: key.into(), deadline, rate }
    }

    #[inline]
    pub(super) fn state(self) -> EntryState {
        EntryState { count: self.count, deadline: self.deadline, rate: self.rate }
    }

    #[inline]
    pub(super) fn key_state(self) -> KeyState {
        self.state().key_state()
    }
}

/// The result of [`Arena::add`], with the old and the new count, and whether the key is in the candidate set.
pub(super) enum AddResult {
    Done {
        old: i64,
        new: i64,
        member: bool,
    },
    /// Nothing was changed, because the sum needs a wider count.
    NeedsWiderCount {
        old: i64,
        new: i64,
        member: bool,
    },
    /// Nothing was changed, because the sum does not fit into a signed 64-bit integer.
    Overflow,
}

/// Where the parts of a table entry are in its block.
struct EntryLayout {
    count: usize,
    /// Equal to `key` if there is no deadline.
    deadline: usize,
    key: usize,
    key_bytes: usize,
    out_of_line: bool,
}

impl EntryLayout {
    /// Decodes the layout of the table entry at a position in a block.
    #[inline]
    fn at(block: &[u8; BLOCK_BYTES], position: usize) -> EntryLayout {
        EntryLayout::of(position, block[position], |at| block[at])
    }

    /// The same, from its header. `byte_at` returns any other byte of the block.
    #[inline(always)]
    fn of(position: usize, header: u8, byte_at: impl Fn(usize) -> u8) -> EntryLayout {
        let width = width(header);
        let length = header & LENGTH_MASK;
        if length != LENGTH_FOLLOWS {
            let count = position + 1;
            let key = position + 1 + width;
            return EntryLayout { count, deadline: key, key, key_bytes: usize::from(length), out_of_line: false };
        }
        let count = position + 2;
        let deadline = count + width;
        let length = byte_at(position + 1);
        if length == BUCKET {
            let key = deadline + DEADLINE_BYTES + BUCKET_BYTES;
            let length = byte_at(key - 1);
            let out_of_line = length == OUT_OF_LINE;
            let key_bytes = if out_of_line { NUMBER_BYTES } else { usize::from(length) };
            return EntryLayout { count, deadline, key, key_bytes, out_of_line };
        }
        let out_of_line = matches!(length, OUT_OF_LINE | HAS_DEADLINE);
        let key_bytes = if out_of_line { NUMBER_BYTES } else { usize::from(length & !HAS_DEADLINE) };
        let key = deadline + if (HAS_DEADLINE..OUT_OF_LINE).contains(&length) { DEADLINE_BYTES } else { 0 };
        EntryLayout { count, deadline, key, key_bytes, out_of_line }
    }

    #[inline]
    fn has_deadline(&self) -> bool {
        self.deadline != self.key
    }

    #[inline]
    fn has_rate(&self) -> bool {
        self.key - self.deadline > DEADLINE_BYTES
    }

    #[inline(always)]
    fn state(&self, block: &[u8]) -> EntryState {
        let deadline = if self.has_deadline() { block.get(self.deadline..).and_then(read_deadline) } else { None };
        let rate = if self.has_rate() { block.get(self.deadline + DEADLINE_BYTES..).and_then(read_rate) } else { None };
        EntryState { count: read_count(&block[self.count..self.deadline]), deadline, rate }
    }

    #[inline]
    fn end(&self) -> usize {
        self.key + self.key_bytes
    }
}

fn width(header: u8) -> usize {
    1 << (header >> WIDTH_SHIFT & 3)
}

/// The header's width bits for a count.
#[inline]
fn width_bits(count: i64) -> u8 {
    let bits = match count {
        -0x80..=0x7f => 0,
        -0x8000..=0x7fff => 1,
        -0x8000_0000..=0x7fff_ffff => 2,
        _ => 3,
    };
    bits << WIDTH_SHIFT
}

#[inline]
fn read_count(bytes: &[u8]) -> i64 {
    match *bytes {
        [a] => i64::from(a as i8),
        [a, b] => i64::from(i16::from_le_bytes([a, b])),
        [a, b, c, d] => i64::from(i32::from_le_bytes([a, b, c, d])),
        [a, b, c, d, e, f, g, h] => i64::from_le_bytes([a, b, c, d, e, f, g, h]),
        _ => unreachable!("counts have four widths"),
    }
}

#[inline]
fn read_deadline(bytes: &[u8]) -> Option<UnixMillis> {
    let &[a, b, c, d, e, f] = bytes.first_chunk::<DEADLINE_BYTES>()?;
    Some(UnixMillis(u64::from_le_bytes([a, b, c, d, e, f, 0, 0])))
}

fn write_deadline(bytes: &mut [u8], deadline: UnixMillis) {
    debug_assert!(deadline.0 <= DEADLINE_MILLIS_MAX, "operations and the loader limit deadlines");
    bytes.copy_from_slice(&deadline.0.to_le_bytes()[..DEADLINE_BYTES]);
}

/// The period has the form of a deadline.
#[inline]
fn read_rate(bytes: &[u8]) -> Option<Rate> {
    let (tokens, period) = bytes.split_first_chunk()?;
    Rate::of_numbers([u64::from_le_bytes(*tokens), read_deadline(period)?.0])
}

fn write_rate(bytes: &mut [u8], rate: Rate) {
    let [tokens, period] = rate.numbers().map(u64::to_le_bytes);
    bytes[..8].copy_from_slice(&tokens);
    bytes[8..][..DEADLINE_BYTES].copy_from_slice(&period[..DEADLINE_BYTES]);
}

/// Bytes between the count and the key of a table entry.
#[inline]
fn timing_bytes(state: EntryState) -> usize {
    state.deadline.map_or(0, |_| DEADLINE_BYTES + state.rate.map_or(0, |_| BUCKET_BYTES))
}

/// Whether two keys of the same length are equal. Most have 8 to 16 bytes, and these are two words, which may overlap.
#[inline]
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    if one.len() <= 16
        && let (Some(first), Some(last)) = (one.first_chunk::<8>(), one.last_chunk::<8>())
        && let (Some(other_first), Some(other_last)) = (other.first_chunk::<8>(), other.last_chunk::<8>())
    {
        return first == other_first && last == other_last;
    }
    one == other
}

/// A key as a table entry stores it.
enum StoredKey<'a> {
    Inline(&'a [u8]),
    OutOfLine(u16),
}

/// Everything of a table entry but its key.
#[derive(Clone, Copy)]
struct Head {
    /// The header without its length bits.
    flags: u8,
    state: EntryState,
}

impl Head {
    /// With the narrowest count.
    #[inline]
    fn new(state: EntryState, member: bool) -> Head {
        Head { flags: width_bits(state.count) | if member { MEMBER } else { 0 }, state }
    }

    /// The size of the table entry with a plain key of this length.
    #[inline]
    fn plain_bytes(self, key_bytes: usize) -> usize {
        let has_deadline = self.state.deadline.is_some();
        let has_length_byte = has_deadline || !(1..usize::from(LENGTH_FOLLOWS)).contains(&key_bytes);
        let key_bytes = if fits_inline(key_bytes) { key_bytes } else { NUMBER_BYTES };
        1 + usize::from(has_length_byte) + width(self.flags) + timing_bytes(self.state) + key_bytes
    }
}

#[inline]
fn fits_inline(key_bytes: usize) -> bool {
    (1..=KEY_INLINE_BYTES_MAX).contains(&key_bytes)
}

/// How full an arena would be with plain keys.
#[derive(Clone, Copy, Default)]
struct PlainLayout {
    blocks: u16,
    /// Bytes that are free in the last block.
    room: u16,
    /// Bytes in gaps, which moved and deleted table entries have left, and in deleted long keys.
    gaps: u32,
    /// Bytes of the keys out of line, including deleted ones.
    long_key_bytes: u32,
}

impl PlainLayout {
    /// The layout with one more table entry. `None` if that would need more blocks than a page may have.
    #[inline]
    fn with_entry(self, bytes: usize) -> Option<PlainLayout> {
        if let Some(room) = self.room.checked_sub(bytes as u16) {
            return Some(PlainLayout { room, ..self });
        }
        let has_room = usize::from(self.blocks) < PAGE_BLOCKS_MAX || mutant!("pages-fill-by-codes");
        has_room.then_some(PlainLayout { blocks: self.blocks + 1, room: (BLOCK_BYTES - bytes) as u16, ..self })
    }

    /// Like [`PlainLayout::with_entry`], for a key that is new in the arena.
    #[inline(always)]
    fn with_key(self, head: Head, key_bytes: usize) -> Option<PlainLayout> {
        let mut plain = self.with_entry(head.plain_bytes(key_bytes))?;
        if !fits_inline(key_bytes) {
            plain.long_key_bytes += key_bytes as u32;
        }
        Some(plain)
    }

    #[inline]
    fn bytes(self) -> usize {
        usize::from(self.blocks) * BLOCK_BYTES + self.long_key_bytes as usize
    }
}

/// The packed counters of one page. Call [`Arena::release`] before dropping it, to return its blocks to the pool.
/// Lookups use the first fields.
#[derive(Default)]
#[repr(C)]
pub(super) struct Arena {
    blocks: Vec<Block>,
    /// The symbol table that the keys are encoded with.
    symbols: Option<Rc<Symbols>>,
    /// The keys that are stored out of line. Most pages have none.
    long_keys: Option<Box<LongKeys>>,
    plain: PlainLayout,
    /// Bytes used in the last block.
    fill: u16,
}

impl Arena {
    /// An empty arena that encodes its keys with these symbols.
    pub(super) fn new(symbols: Option<Rc<Symbols>>) -> Arena {
        Arena { symbols, ..Arena::default() }
    }

    /// Moves the blocks and the long keys to earlier free places in the pool. Offsets stay valid.
    pub(super) fn defragment(&mut self, pool: &Pool) {
        self.blocks.iter_mut().for_each(|block| pool.defragment_block(block));
        self.long_keys.iter_mut().for_each(|keys| keys.defragment(pool));
    }

    /// Returns all blocks to the pool and leaves the arena empty.
    pub(super) fn release(&mut self, pool: &Pool) {
        pool.give_back(self.blocks.drain(..));
        self.long_keys.iter_mut().for_each(|keys| keys.release(pool));
        *self = Arena::default();
    }

    /// The symbol table that the keys are encoded with.
    pub(super) fn symbols(&self) -> Option<&Rc<Symbols>> {
        self.symbols.as_ref()
    }

    /// Copies the plain layout, with its gaps, from `original`. Call it after copying all entries of `original`.
    pub(super) fn keep_plain_layout(&mut self, original: &Arena) {
        self.plain = original.plain;
    }

    /// Bytes allocated, without the arena's own fields and the symbol table.
    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        self.blocks.len() * BLOCK_BYTES
            + self.blocks.capacity() * size_of::<Block>()
            + self.long_keys.as_ref().map_or(0, |keys| size_of::<LongKeys>() + keys.heap_bytes())
    }

    /// Bytes that the table entries would take with plain keys.
    #[inline]
    pub(super) fn plain_bytes(&self) -> usize {
        self.plain.bytes()
    }

    /// How many more bytes the table entries would take with plain keys.
    #[inline]
    pub(super) fn saved_bytes(&self) -> usize {
        let long_key_bytes = self.long_keys.as_ref().map_or(0, |keys| keys.key_bytes());
        self.plain.bytes().saturating_sub(self.blocks.len() * BLOCK_BYTES + long_key_bytes)
    }

    /// Whether a key without a deadline fits into the last block, whatever its count and its codes are. That must also
    /// hold for the plain layout.
    #[inline]
    pub(super) fn has_spare_room(&self, key_bytes: usize) -> bool {
        // Codes may be a byte longer than their key.
        let bytes = 2 + size_of::<i64>() + key_bytes + 1;
        (1..KEY_INLINE_BYTES_MAX).contains(&key_bytes)
            && !self.blocks.is_empty()
            && usize::from(self.fill) + bytes <= BLOCK_BYTES
            && usize::from(self.plain.room) >= bytes
    }

    /// How many blocks the arena would have begun with plain keys.
    #[inline]
    pub(super) fn plain_blocks(&self) -> usize {
        usize::from(self.plain.blocks)
    }

    /// Whether the arena is so fragmented that it should be repacked.
    pub(super) fn is_fragmented(&self) -> bool {
        self.plain.gaps as usize * 8 > self.plain.bytes()
    }

    /// Whether more than half of the bytes are gaps.
    pub(super) fn is_mostly_gaps(&self) -> bool {
        self.plain.gaps as usize * 2 > self.plain.bytes()
    }

    /// The key of a table entry with this layout.
    #[inline(always)]
    fn key_at<'a>(&'a self, block: &'a [u8; BLOCK_BYTES], layout: &EntryLayout) -> KeyRef<'a> {
        let bytes = &block[layout.key..layout.end()];
        if layout.out_of_line { self.long_key(number(bytes)) } else { KeyRef::new(bytes, self.symbols.as_deref()) }
    }

    /// The key that is stored out of line under a number.
    fn long_key(&self, number: u16) -> KeyRef<'_> {
        let stored = self.long_keys.as_ref().expect("an entry names a long key").key(number & !PLAIN_KEY);
        let symbols = if number & PLAIN_KEY == 0 { self.symbols.as_deref() } else { None };
        KeyRef::new(stored, symbols)
    }

    /// The table entry at an offset that [`Arena::push`], [`Arena::rewrite`] or [`Arena::offsets`] returned.
    #[inline(always)]
    pub(super) fn entry(&self, offset: u16) -> TableEntry<'_> {
        let (block, position) = self.at(offset);
        let layout = EntryLayout::at(block, position);
        let key = self.key_at(block, &layout);
        let EntryState { count, deadline, rate } = layout.state(block);
        TableEntry { count, member: block[position] & MEMBER != 0, key, deadline, rate }
    }

    /// The key of the table entry at an offset.
    #[inline(always)]
    pub(super) fn key(&self, offset: u16) -> KeyRef<'_> {
        let (block, position) = self.at(offset);
        self.key_at(block, &EntryLayout::at(block, position))
    }

    /// The rest of the table entry at an offset.
    #[inline(always)]
    fn head(&self, offset: u16) -> Head {
        let (block, position) = self.at(offset);
        Head { flags: block[position] & !LENGTH_MASK, state: EntryLayout::at(block, position).state(block) }
    }

    /// Whether the key of the table entry at an offset is in the candidate set.
    #[inline(always)]
    pub(super) fn is_member(&self, offset: u16) -> bool {
        let (block, position) = self.at(offset);
        block[position] & MEMBER != 0
    }

    /// Whether the table entry at an offset has this key.
    #[inline(always)]
    pub(super) fn is_of(&self, offset: u16, key: &[u8]) -> bool {
        let (block, position) = self.at(offset);
        let header = block[position];
        let length = usize::from(header & LENGTH_MASK);
        if length == usize::from(LENGTH_FOLLOWS) {
            return self.is_of_any(offset, key);
        }
        let start = position + 1 + width(header);
        let stored = KeyRef::new(&block[start..start + length], self.symbols.as_deref());
        stored.with(|own| own.len() == key.len() && are_equal(own, key))
    }

    /// Like [`Arena::is_of`], for any layout.
    #[inline(never)]
    fn is_of_any(&self, offset: u16, key: &[u8]) -> bool {
        self.key(offset).with(|own| own == key)
    }

    /// Prefetches the address of the block that has an offset. Any offset is allowed.
    #[inline]
    pub(super) fn prefetch_block(&self, offset: u16) {
        prefetch(self.blocks.as_ptr().addr() + usize::from(offset >> POSITION_BITS) * size_of::<Block>());
    }

    /// Prefetches the table entry at an offset. Any offset is allowed.
    #[inline]
    pub(super) fn prefetch(&self, offset: u16) {
        if let Some(block) = self.blocks.get(usize::from(offset >> POSITION_BITS)) {
            let address = block.as_ptr().addr() + usize::from(offset) % BLOCK_BYTES;
            prefetch(address);
            // Most table entries are short, but the end may be in the next cache line.
            prefetch(address + 20);
        }
    }

    /// Approximately the offset of the next table entry.
    #[inline]
    pub(super) fn end(&self) -> u16 {
        (self.blocks.len().wrapping_sub(1) << POSITION_BITS) as u16 | (self.fill % BLOCK_BYTES as u16)
    }

    /// Sets whether the key of a table entry is in the candidate set.
    pub(super) fn set_member(&mut self, offset: u16, member: bool) {
        let (block, position) = self.at_mut(offset);
        block[position] = block[position] & !MEMBER | if member { MEMBER } else { 0 };
    }

    /// Adds to the count of a table entry, if the sum fits into the current width.
    #[inline(always)]
    pub(super) fn add(&mut self, offset: u16, delta: i64) -> AddResult {
        let (block, position) = self.at_mut(offset);
        let header = block[position];
        let member = header & MEMBER != 0;
        let from = position + 1 + usize::from(header & LENGTH_MASK == LENGTH_FOLLOWS);

        // The count is read as the low end of a word. That avoids a branch for each width, which could not be
        // predicted.
        if let Some(bytes) = block[from..].first_chunk_mut::<8>() {
            let word = i64::from_le_bytes(*bytes);
            let unused = 64 - 8 * width(header);
            let old = word << unused >> unused;
            if let Some(new) = old.checked_add(delta).filter(|new| new << unused >> unused == *new) {
                *bytes = (word ^ (old ^ new) & (u64::MAX >> unused) as i64).to_le_bytes();
                return AddResult::Done { old, new, member };
            }
        }

        // The slow path: the count is near the end of the block, or the sum does not fit into its width.
        let to = from + width(header);
        let count = &mut block[from..to];
        let old = read_count(count);
        let Some(new) = old.checked_add(delta) else { return AddResult::Overflow };
        if width(width_bits(new)) > count.len() {
            return AddResult::NeedsWiderCount { old, new, member };
        }
        copy_short(count, new.to_le_bytes());
        AddResult::Done { old, new, member }
    }

    /// Replaces the count and the deadline of a table entry, if they fit into its layout. Returns whether they did.
    pub(super) fn overwrite(&mut self, offset: u16, state: EntryState) -> bool {
        let (block, position) = self.at_mut(offset);
        let layout = EntryLayout::at(block, position);
        if width(width_bits(state.count)) > width(block[position])
            || timing_bytes(state) != layout.key - layout.deadline
        {
            return false;
        }
        copy_short(&mut block[layout.count..layout.deadline], state.count.to_le_bytes());
        if let Some(deadline) = state.deadline {
            write_deadline(&mut block[layout.deadline..][..DEADLINE_BYTES], deadline);
        }
        if let Some(rate) = state.rate {
            write_rate(&mut block[layout.deadline + DEADLINE_BYTES..], rate);
        }
        true
    }

    /// Appends a table entry with the narrowest count. `key` is its plain key. `None` if the arena is full.
    #[inline(always)]
    pub(super) fn push(&mut self, pool: &Pool, entry: TableEntry<'_>, key: &[u8]) -> Option<u16> {
        self.store(pool, Head::new(entry.state(), entry.member), entry.key, key)
    }

    /// Appends a table entry. `key` is what `source` stands for. `None` if the arena is full; then nothing has changed.
    #[inline(always)]
    fn store(&mut self, pool: &Pool, head: Head, source: KeyRef<'_>, key: &[u8]) -> Option<u16> {
        let plain = self.plain.with_key(head, key.len())?;
        let (mut short, mut long);
        let stored = match self.symbols.as_deref() {
            None => key,
            Some(symbols) => match source.codes_of(symbols) {
                Some(codes) => codes,
                None if key.len() < COPY_BYTES * 2 => {
                    short = [0; COPY_BYTES * 2];
                    symbols.encode(key, &mut short)
                }
                None => {
                    long = KEY_BUFFER;
                    symbols.encode(key, &mut long)
                }
            },
        };

        // A key out of line is encoded only if that makes it shorter.
        let offset = if fits_inline(stored.len()) && (fits_inline(key.len()) || self.has_room_for_long_keys()) {
            self.append(pool, &StoredKey::Inline(stored), head)?
        } else if stored.len() < key.len() {
            self.append_out_of_line(pool, head, stored, 0)?
        } else {
            self.append_out_of_line(pool, head, key, PLAIN_KEY)?
        };
        self.plain = plain;
        Some(offset)
    }

    /// Whether the codes of a long key may be stored inline, although the plain key would be out of line. Such codes
    /// may use only the space that compression has saved. Otherwise the blocks would run out before the page is full.
    fn has_room_for_long_keys(&self) -> bool {
        self.blocks.len() < usize::from(self.plain.blocks).max(INLINE_CREDIT_BLOCKS)
    }

    fn append_out_of_line(&mut self, pool: &Pool, head: Head, stored: &[u8], flag: u16) -> Option<u16> {
        let number = self.long_keys.as_ref().map_or(0, |keys| keys.len()) as u16;
        let offset = self.append(pool, &StoredKey::OutOfLine(number | flag), head)?;
        self.long_keys.get_or_insert_default().push(pool, stored);
        Some(offset)
    }

    /// Appends the table entry at an offset again, with another state, and leaves a gap where it was. `None` if the
    /// arena is full; then nothing has changed.
    pub(super) fn rewrite(&mut self, pool: &Pool, offset: u16, state: EntryState) -> Option<u16> {
        let old = self.head(offset);
        let key_bytes = self.key(offset).plain_len();
        let head = Head::new(state, old.flags & MEMBER != 0);
        let plain = self.plain.with_entry(head.plain_bytes(key_bytes))?;

        let (block, position) = self.at(offset);
        let layout = EntryLayout::at(block, position);
        let mut copy = [0; KEY_INLINE_BYTES_MAX];
        let copy = &mut copy[..layout.key_bytes];
        copy.copy_from_slice(&block[layout.key..layout.end()]);
        let new = if layout.out_of_line {
            self.append(pool, &StoredKey::OutOfLine(number(copy)), head)?
        } else if fits_inline(key_bytes) || self.has_room_for_long_keys() {
            self.append(pool, &StoredKey::Inline(copy), head)?
        } else {
            self.append_out_of_line(pool, head, copy, 0)?
        };

        self.plain = PlainLayout { gaps: plain.gaps + old.plain_bytes(key_bytes) as u32, ..plain };
        self.leave_gap(offset);
        Some(new)
    }

    /// Removes the table entry at an offset, and leaves a gap. Its plain key has `key_bytes`.
    pub(super) fn remove(&mut self, offset: u16, key_bytes: usize) {
        let out_of_line_bytes = if fits_inline(key_bytes) { 0 } else { key_bytes };
        self.plain.gaps += (self.head(offset).plain_bytes(key_bytes) + out_of_line_bytes) as u32;
        self.leave_gap(offset);
    }

    fn leave_gap(&mut self, offset: u16) {
        let (block, position) = self.at_mut(offset);
        let bytes = EntryLayout::at(block, position).end() - position;
        if !mutant!("gaps-keep-their-keys") {
            block[position..position + bytes].fill(0);
        }
        block[position..position + 2].copy_from_slice(&[0, bytes as u8]);
    }

    #[inline(always)]
    fn append(&mut self, pool: &Pool, key: &StoredKey<'_>, Head { flags, state }: Head) -> Option<u16> {
        let EntryState { count, deadline, rate } = state;

        // Only a short key without a deadline has its length in the header. Every other entry has a length byte.
        let mut header = [flags, 0];
        let number;
        let (header_bytes, key) = match *key {
            StoredKey::Inline(key) if key.len() < usize::from(LENGTH_FOLLOWS) && deadline.is_none() => {
                header[0] |= key.len() as u8;
                (1, key)
            }
            StoredKey::Inline(key) => {
                header = [header[0] | LENGTH_FOLLOWS, key.len() as u8 | deadline.map_or(0, |_| HAS_DEADLINE)];
                (2, key)
            }
            StoredKey::OutOfLine(value) => {
                header = [header[0] | LENGTH_FOLLOWS, deadline.map_or(OUT_OF_LINE, |_| HAS_DEADLINE)];
                number = value.to_le_bytes();
                (2, number.as_slice())
            }
        };

        // No table entry crosses the end of a block.
        let count_bytes = width(header[0]);
        let bytes = header_bytes + count_bytes + timing_bytes(state) + key.len();
        if self.blocks.is_empty() || usize::from(self.fill) + bytes > BLOCK_BYTES {
            self.begin_block(pool)?;
        }

        let position = usize::from(self.fill);
        let block = self.blocks.len() - 1;
        let (start, rest) = self.blocks[block][position..position + bytes].split_at_mut(header_bytes);
        copy_short(start, header);
        let (count_field, mut rest) = rest.split_at_mut(count_bytes);
        copy_short(count_field, count.to_le_bytes());
        if let Some(deadline) = deadline {
            write_deadline(&mut rest[..DEADLINE_BYTES], deadline);
            rest = &mut rest[DEADLINE_BYTES..];
            if let Some(rate) = rate {
                start[1] = BUCKET;
                write_rate(rest, rate);
                rest[BUCKET_BYTES - 1] = if header[1] == HAS_DEADLINE { OUT_OF_LINE } else { key.len() as u8 };
                rest = &mut rest[BUCKET_BYTES..];
            }
        }
        rest.copy_from_slice(key);
        self.fill += bytes as u16;
        Some((block << POSITION_BITS | position) as u16)
    }

    /// Copies a table entry from another arena, with the width of its count. `key` is its plain key. Returns its offset
    /// and its state; `None` if the arena is full.
    #[inline(always)]
    pub(super) fn copy(&mut self, pool: &Pool, from: &Arena, offset: u16, key: &[u8]) -> Option<(u16, EntryState)> {
        let (source, start) = from.at(offset);
        let layout = EntryLayout::at(source, start);
        let head = from.head(offset);
        let has_same_symbols = self.symbols().map(Rc::as_ptr) == from.symbols().map(Rc::as_ptr);
        if layout.out_of_line
            || !fits_inline(key.len())
            || !(has_same_symbols || mutant!("codes-copied-to-new-symbols"))
        {
            return Some((self.store(pool, head, from.key_at(source, &layout), key)?, head.state));
        }
        let plain = self.plain.with_key(head, key.len())?;
        let copied = self.append_bytes(pool, source[start], &source[start..], layout.end() - start)?;
        self.plain = plain;
        Some((copied, head.state))
    }

    /// Appends the table entry in the first `bytes` of `source`, with this header.
    #[inline(always)]
    fn append_bytes(&mut self, pool: &Pool, header: u8, source: &[u8], bytes: usize) -> Option<u16> {
        if self.blocks.is_empty() || usize::from(self.fill) + bytes > BLOCK_BYTES {
            self.begin_block(pool)?;
        }
        let position = usize::from(self.fill);
        let number = self.blocks.len() - 1;
        let block = &mut *self.blocks[number];
        // Most table entries are short, and a copy of a fixed size needs no function call. The extra bytes are
        // overwritten later or never read.
        match (block[position..].first_chunk_mut::<COPY_BYTES>(), source.first_chunk::<COPY_BYTES>()) {
            (Some(to), Some(from)) if bytes <= COPY_BYTES => *to = *from,
            _ => block[position..position + bytes].copy_from_slice(&source[..bytes]),
        }
        block[position] = header;
        self.fill += bytes as u16;
        Some((number << POSITION_BITS | position) as u16)
    }

    fn begin_block(&mut self, pool: &Pool) -> Option<()> {
        if self.blocks.len() == PAGE_BLOCKS_MAX {
            return None;
        }
        if let Some(last) = self.blocks.last_mut() {
            // The rest of the block becomes a gap. It may hold keys of the block's last owner.
            let end = if mutant!("block-ends-keep-old-keys") { usize::from(self.fill) + 2 } else { BLOCK_BYTES };
            last[usize::from(self.fill)..end.min(BLOCK_BYTES)].fill(0);
        }
        if self.blocks.len() == self.blocks.capacity() {
            // Capacity grows by a quarter, not by doubling, because the number of blocks is limited.
            self.blocks.reserve_exact(1 + self.blocks.len() / 4);
        }
        let block = pool.take();
        // Splits and restores fill the whole block at once.
        block.chunks(CACHE_LINE_BYTES).for_each(|line| prefetch(line.as_ptr().addr()));
        self.blocks.push(block);
        self.fill = 0;
        Some(())
    }

    /// The offsets of all table entries, in storage order.
    pub(super) fn offsets(&self) -> Offsets<'_> {
        Offsets { arena: self, block: 0, position: 0 }
    }

    /// The offsets of the table entries of one block.
    pub(super) fn offsets_in(&self, block: usize) -> impl Iterator<Item = u16> {
        Offsets { arena: self, block, position: 0 }.take_while(move |offset| Arena::block_of(*offset) == block)
    }

    /// The number of the block that has an offset.
    pub(super) fn block_of(offset: u16) -> usize {
        usize::from(offset >> POSITION_BITS)
    }

    fn at(&self, offset: u16) -> (&[u8; BLOCK_BYTES], usize) {
        (self.blocks[usize::from(offset >> POSITION_BITS)], usize::from(offset) % BLOCK_BYTES)
    }

    fn at_mut(&mut self, offset: u16) -> (&mut [u8; BLOCK_BYTES], usize) {
        (self.blocks[usize::from(offset >> POSITION_BITS)], usize::from(offset) % BLOCK_BYTES)
    }

    /// Checks the sums against the table entries, and panics if they differ.
    pub(super) fn invariants(&self) {
        let out_of_line_keys = self.offsets().filter(|&offset| {
            let (block, position) = self.at(offset);
            EntryLayout::at(block, position).out_of_line
        });
        let long_keys = self.long_keys.as_ref().map_or(0, |keys| keys.len());
        assert!(out_of_line_keys.count() <= long_keys, "a key out of line belongs to one entry");
        assert!(self.blocks.len() <= PAGE_BLOCKS_MAX, "offsets reach every block");
        let plain = self.offsets().try_fold(PlainLayout::default(), |plain, offset| {
            plain.with_entry(self.head(offset).plain_bytes(self.key(offset).plain_len()))
        });
        let plain_blocks = usize::from(self.plain.blocks);
        assert!(plain.is_some_and(|plain| plain.blocks <= self.plain.blocks), "the plain layout has every entry");
        assert!(plain_blocks <= PAGE_BLOCKS_MAX, "the entries fit into a page without compression");
        assert!(self.symbols.is_some() || self.blocks.len() <= plain_blocks, "plain keys fit into the plain layout");
    }
}

/// Copies the first bytes of `from` into a short slice. A slice of one byte is the most common case.
#[inline]
fn copy_short<const N: usize>(to: &mut [u8], from: [u8; N]) {
    match to {
        [one] => *one = from[0],
        more => more.copy_from_slice(&from[..more.len()]),
    }
}

/// The index of a key that is stored out of line.
fn number(bytes: &[u8]) -> u16 {
    bytes.try_into().map(u16::from_le_bytes).expect("a number has two bytes")
}

/// The iterator of [`Arena::offsets`].
#[derive(Clone)]
pub(super) struct Offsets<'a> {
    arena: &'a Arena,
    block: usize,
    position: usize,
}

impl Iterator for Offsets<'_> {
    type Item = u16;

    #[inline(always)]
    fn next(&mut self) -> Option<u16> {
        loop {
            let block = self.arena.blocks.get(self.block)?;
            let is_last = self.block + 1 == self.arena.blocks.len();
            let end = if is_last { usize::from(self.arena.fill) } else { BLOCK_BYTES };
            if self.position >= end {
                self.block += 1;
                self.position = 0;
                continue;
            }
            if block[self.position] & LENGTH_MASK == 0 {
                match block.get(self.position + 1) {
                    None | Some(0) => self.position = BLOCK_BYTES,
                    Some(&bytes) => self.position += usize::from(bytes),
                }
                continue;
            }
            let offset = (self.block << POSITION_BITS | self.position) as u16;
            self.position = EntryLayout::at(block, self.position).end();
            return Some(offset);
        }
    }
}
