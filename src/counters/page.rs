//! A page: the counters whose positions share a prefix. Splitting or repacking one page is the longest single step.
//!
//! ```text
//!   index    HashTable<u16>    index hash → offset      3 bytes per bucket, at most 4,096 buckets
//!   arena    blocks of 1 KiB   offset → count, key      18 bytes for a 16-byte key
//! ```
//!
//! Hashes are not stored. They are computed again from the keys when the index grows, or when the page is repacked or
//! split. That costs a few nanoseconds per key and saves 8 bytes.

mod checkpoint;

use std::rc::Rc;

use hashbrown::HashTable;

use super::arena::{AddResult, Arena, Offsets, TableEntry};
use super::compression::{Compressor, KEY_BUFFER, KeyRef, Symbols};
use super::deadlines::{BlockDeadlines, PageDeadlines};
use super::hashing::{Bits, Hashing};
use super::index_memory::{self, IndexMemory};
use super::pool::Pool;
use super::prefetch::{CACHE_LINE_BYTES, prefetch};
use super::work::{COPIED_KEYS_PER_WORK, Meter};
use crate::EntryState;
use dkc_mutant::mutant;
use dkc_types::held_back::Jumps;
use dkc_types::ids::{Index, KeyHash, UnixMillis};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::PAGE_BLOCKS_MAX;
use dkc_types::totals::Totals;

/// What the pages of a table share.
pub(super) struct TableContext {
    pub(super) pool: Pool,
    pub(super) hashing: Hashing,
    /// The maximum number of keys in a page.
    pub(super) keys_max: usize,
    pub(super) nearly_full: NearlyFull,
    pub(super) compressor: Compressor,
    pub(super) meter: Meter,
}

/// The search for a hash looks at the tags of this many buckets at once.
const GROUP_BUCKETS: usize = 16;

/// How many keys of a page may collide in the index. With more than that, the keys were chosen by an attacker.
const COLLISIONS_MAX: usize = 64;

/// Every page keeps this fraction of its room for the next log entry.
const SPARE_DIVISOR: usize = 48;
/// A page of a small table keeps more, up to this fraction.
const SMALL_TABLE_SPARE_DIVISOR: usize = 4;

/// The size above which a page may become full within one log entry of the usual size.
#[derive(Clone, Copy)]
pub(super) struct NearlyFull {
    keys: usize,
    blocks: usize,
}

impl NearlyFull {
    /// The fewer pages a table has, the more keys of an entry each gets. So together they keep half a page more.
    pub(super) fn of(keys_max: usize, pages: usize) -> NearlyFull {
        let less_spare = |max: usize| max - max / SPARE_DIVISOR - max / SMALL_TABLE_SPARE_DIVISOR.max(2 * pages);
        NearlyFull { keys: less_spare(keys_max), blocks: less_spare(PAGE_BLOCKS_MAX) }
    }
}

/// The bits of a hash that an index of 4,096 buckets uses: the tag and the bucket.
const INDEX_BITS: u64 = 0x7f << 57 | 0xfff;

/// Where a page is in its table. The fields are those of [`Page`].
#[derive(Clone, Copy)]
pub(super) struct PagePlace {
    pub(super) subtable: Option<u32>,
    pub(super) prefix: u64,
    pub(super) depth: u32,
}

/// The counters whose positions begin with the top `depth` bits of `prefix`. Lookups use the first fields.
#[repr(C)]
pub(super) struct Page {
    /// Where the index ends with the values of its buckets and begins with their tags. Only for prefetching.
    tags: usize,
    /// The log index of the last change.
    changed: Index,
    /// The sum of the counts, so that a split of the shard need not read them.
    sum: i128,
    index: HashTable<u16, IndexMemory>,
    arena: Arena,
    deadlines: PageDeadlines,
    /// `None` if no key has had a deadline since the page was last repacked.
    block_deadlines: Option<Box<BlockDeadlines>>,
    prefix: u64,
    depth: u32,
    /// The subtable that the page belongs to, if any. Its positions are then secret hashes.
    subtable: Option<u32>,
}

const _: () = assert!(size_of::<Page>() <= 176);

impl Page {
    /// An empty page, without any allocation. Bits of `prefix` after the first `depth` are zero.
    pub(super) fn empty(pool: &Pool, subtable: Option<u32>, prefix: u64, depth: u32) -> Page {
        let index = HashTable::new_in(IndexMemory::of(pool));
        Page {
            tags: 0,
            index,
            arena: Arena::default(),
            changed: Index(0),
            sum: 0,
            deadlines: PageDeadlines::NONE,
            block_deadlines: None,
            prefix,
            depth,
            subtable,
        }
    }

    /// Gives up the page's blocks and its symbol table.
    pub(super) fn release(&mut self, shared: &TableContext) {
        let symbols = self.symbols().cloned();
        self.arena.release(&shared.pool);
        shared.compressor.release(symbols);
    }

    /// Moves the page's memory to earlier free places in the pool. Offsets stay valid.
    pub(super) fn defragment(&mut self, pool: &Pool) {
        self.arena.defragment(pool);
        self.tags = self.tags.wrapping_add(index_memory::defragment(&mut self.index));
    }

    /// The first position that belongs to the page.
    pub(super) fn prefix(&self) -> u64 {
        self.prefix
    }

    /// How many top bits of a position select the page.
    pub(super) fn depth(&self) -> u32 {
        self.depth
    }

    /// The first position after the page; `None` if the page is the last one.
    pub(super) fn end(&self) -> Option<u64> {
        end(self.prefix, self.depth)
    }

    /// The subtable that the page belongs to.
    pub(super) fn subtable(&self) -> Option<u32> {
        self.subtable
    }

    /// Sets the number that the page's subtable has in another table.
    pub(super) fn renumber_subtable(&mut self, subtable: Option<u32>) {
        debug_assert_eq!(self.subtable.is_some(), subtable.is_some(), "the positions of its keys stay");
        self.subtable = subtable;
    }

    /// The log index of the last change.
    pub(super) fn changed(&self) -> Index {
        self.changed
    }

    /// Sets the log index of the last change.
    #[inline]
    pub(super) fn set_changed(&mut self, index: Index) {
        self.changed = index;
    }

    /// Number of counters in the page.
    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    /// Number of counters in the page, and the sum of their counts.
    pub(super) fn totals(&self) -> Totals {
        Totals { keys: self.len() as u64, sum: self.sum }
    }

    /// The summary of the page's deadlines.
    #[inline]
    pub(super) fn deadlines(&self) -> PageDeadlines {
        self.deadlines
    }

    /// Appends the keys that are due, and returns how many keys it has visited. Without due keys, the bound of the
    /// deadlines is then after `now`.
    pub(super) fn visit_deadlines(&mut self, now: UnixMillis, jumps: &Jumps, due: &mut PackedKeys) -> usize {
        let Some(blocks) = &mut self.block_deadlines else { return 0 };
        let visited = blocks.visit(&self.arena, now, jumps, due);
        self.deadlines.set_bound(blocks.earliest());
        visited
    }

    /// Makes all bounds exact, whatever they were.
    pub(super) fn renew_deadline_bounds(&mut self, jumps: &Jumps) {
        if let Some(blocks) = &mut self.block_deadlines {
            blocks.lower_all();
            self.visit_deadlines(UnixMillis(0), jumps, &mut PackedKeys::default());
        }
    }

    /// Bytes allocated by the page, without its header.
    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        self.index.allocation_size()
            + self.arena.heap_bytes()
            + self.block_deadlines.as_deref().map_or(0, BlockDeadlines::bytes)
    }

    /// Bytes that the table entries would take with plain keys.
    #[inline]
    pub(super) fn plain_bytes(&self) -> usize {
        self.arena.plain_bytes()
    }

    /// How many more bytes the page would take with plain keys.
    #[inline]
    pub(super) fn saved_bytes(&self) -> usize {
        self.arena.saved_bytes()
    }

    /// The symbol table that the keys are encoded with.
    pub(super) fn symbols(&self) -> Option<&Rc<Symbols>> {
        self.arena.symbols()
    }

    /// The table entry at an offset that [`Page::find`], [`Page::insert`] or [`Page::offsets`] returned.
    #[inline]
    pub(super) fn entry(&self, offset: u16) -> TableEntry<'_> {
        self.arena.entry(offset)
    }

    /// The key of the table entry at an offset.
    #[inline]
    pub(super) fn key(&self, offset: u16) -> KeyRef<'_> {
        self.arena.key(offset)
    }

    /// The offsets of all entries, in the arena's order.
    pub(super) fn offsets(&self) -> Offsets<'_> {
        self.arena.offsets()
    }

    /// Finds the offset of a key.
    #[inline]
    pub(super) fn find(&self, index_hash: u64, key: &[u8]) -> Option<u16> {
        self.index.find(index_hash, |&offset| self.arena.is_of(offset, key)).copied()
    }

    /// Prefetches the fields that lookups and increments use.
    #[inline]
    pub(super) fn prefetch(&self) {
        let address = std::ptr::from_ref(self).addr();
        prefetch(address);
        prefetch(address + CACHE_LINE_BYTES);
        prefetch(address + 2 * CACHE_LINE_BYTES - 1);
    }

    /// Prefetches where the search for a hash begins: tags, and the values of the buckets.
    #[inline]
    pub(super) fn prefetch_index(&self, index_hash: u64) {
        let bucket = index_hash as usize & self.index.num_buckets().wrapping_sub(1);
        // Both ends, because a group often lies in two cache lines.
        for bucket in [bucket, bucket + GROUP_BUCKETS - 1] {
            prefetch(self.tags.wrapping_add(bucket));
            prefetch(self.tags.wrapping_sub((bucket + 1) * size_of::<u16>()));
        }
    }

    /// The first offset that a search for a hash would compare.
    #[inline]
    pub(super) fn first_candidate(&self, index_hash: u64) -> Option<u16> {
        // Not `iter_hash`, which is a function call.
        self.index.find(index_hash, |_| true).copied()
    }

    /// Prefetches the address of the block with the candidate's key, or with the end of the arena, where an insert
    /// would write.
    #[inline]
    pub(super) fn prefetch_block(&self, candidate: Option<u16>) {
        self.arena.prefetch_block(candidate.unwrap_or_else(|| self.arena.end()));
    }

    /// Prefetches the key itself, or the end of the arena.
    #[inline]
    pub(super) fn prefetch_entry(&self, candidate: Option<u16>) {
        self.arena.prefetch(candidate.unwrap_or_else(|| self.arena.end()));
    }

    /// The offsets of members of the candidate set that the index may store under a hash: all members with that hash,
    /// and perhaps others.
    pub(super) fn members(&self, index_hash: u64) -> impl Iterator<Item = u16> {
        self.index.iter_hash(index_hash).copied().filter(|&offset| self.arena.is_member(offset))
    }

    /// The offsets that the index may store under a hash: all keys with that hash, and perhaps others.
    pub(super) fn same_hash(&self, index_hash: u64) -> impl Iterator<Item = &u16> {
        self.index.iter_hash(index_hash)
    }

    /// Whether more keys collide in the index than chance would explain. The result does not depend on the memory
    /// layout.
    #[inline]
    pub(super) fn has_many_collisions(&self, shared: &TableContext, index_hash: u64) -> bool {
        self.first_candidate(index_hash).is_some()
            && self.index.iter_hash(index_hash).nth(COLLISIONS_MAX).is_some()
            && self.colliding(shared, index_hash).nth(COLLISIONS_MAX).is_some()
    }

    /// The keys that collide with a hash even in the largest index.
    fn colliding(&self, shared: &TableContext, index_hash: u64) -> impl Iterator<Item = u16> {
        let bits = |offset| self.key(offset).with(|key| shared.hashing.bits(self.subtable.is_some(), key).index);
        self.index.iter_hash(index_hash).copied().filter(move |&offset| (bits(offset) ^ index_hash) & INDEX_BITS == 0)
    }

    /// The largest number of keys that collide with each other.
    #[cfg(test)]
    pub(super) fn collisions_max(&self, shared: &TableContext) -> usize {
        let bits = |offset| self.key(offset).with(|key| shared.hashing.bits(self.subtable.is_some(), key).index);
        self.offsets().map(|offset| self.colliding(shared, bits(offset)).count()).max().unwrap_or(0)
    }

    /// Whether inserting a key leaves the page's bytes and deadlines as they are.
    #[inline]
    pub(super) fn has_spare_room(&self, key_bytes: usize, state: EntryState) -> bool {
        state.deadline.is_none() && self.index.len() < self.index.capacity() && self.arena.has_spare_room(key_bytes)
    }

    /// Adds a key that is not in the page and returns its offset. `None` if the page is full.
    #[inline(always)]
    pub(super) fn insert(
        &mut self,
        shared: &TableContext,
        index_hash: u64,
        key: &[u8],
        state: EntryState,
    ) -> Option<u16> {
        if self.len() >= shared.keys_max {
            return None;
        }
        let offset = self.arena.push(&shared.pool, TableEntry::new(key, state), key)?;
        if self.index.len() == self.index.capacity() {
            shared.meter.charge(self.len() / COPIED_KEYS_PER_WORK);
        }
        self.add_to_index(shared, index_hash, offset);
        self.add_to_sums(offset, state);
        Some(offset)
    }

    #[inline]
    fn add_to_sums(&mut self, offset: u16, state: EntryState) {
        self.sum += i128::from(state.count);
        if let Some(deadline) = state.deadline {
            self.add_deadline(offset, deadline);
        }
    }

    #[inline(never)]
    fn add_deadline(&mut self, offset: u16, deadline: UnixMillis) {
        self.deadlines.add(Some(deadline));
        self.block_deadlines.get_or_insert_default().add(offset, deadline);
    }

    fn remove_from_sums(&mut self, state: EntryState) {
        self.sum -= i128::from(state.count);
        self.deadlines.remove(state.deadline);
        if self.deadlines.is_empty()
            && let Some(blocks) = &mut self.block_deadlines
        {
            blocks.clear();
        }
    }

    /// Adds a table entry to the index.
    #[inline(always)]
    fn add_to_index(&mut self, shared: &TableContext, index_hash: u64, offset: u16) {
        let arena = &self.arena;
        let in_subtable = self.subtable.is_some();
        let hasher = |&offset: &u16| arena.key(offset).with(|key| shared.hashing.bits(in_subtable, key).index);
        let entry = self.index.insert_unique(index_hash, offset, hasher);
        self.tags = std::ptr::from_ref(entry.get()).addr() + (entry.bucket_index() + 1) * size_of::<u16>();
    }

    /// Sets whether a key is in the candidate set.
    pub(super) fn set_member(&mut self, offset: u16, member: bool) {
        self.arena.set_member(offset, member);
    }

    /// Adds to a count, if the sum fits into the current width.
    #[inline(always)]
    pub(super) fn add(&mut self, offset: u16, delta: i64) -> AddResult {
        let result = self.arena.add(offset, delta);
        if matches!(result, AddResult::Done { .. }) {
            self.sum += i128::from(delta);
        }
        result
    }

    /// Whether the table entry at an offset has this key.
    #[inline(always)]
    pub(super) fn is_of(&self, offset: u16, key: &[u8]) -> bool {
        self.arena.is_of(offset, key)
    }

    /// Replaces the count and the deadline of a table entry, and returns its offset. It moves if they need another
    /// layout. `None` if the arena is full; then nothing has changed.
    pub(super) fn set(
        &mut self,
        shared: &TableContext,
        index_hash: u64,
        offset: u16,
        state: EntryState,
    ) -> Option<u16> {
        let before = self.entry(offset).state();
        let mut new = offset;
        if !self.arena.overwrite(offset, state) {
            new = self.arena.rewrite(&shared.pool, offset, state)?;
            let slot = self.index.find_mut(index_hash, |&slot| slot == offset);
            *slot.expect("an entry is in the index") = new;
        }
        self.remove_from_sums(before);
        self.add_to_sums(if mutant!("deadline-noted-in-the-old-block") { offset } else { new }, state);
        Some(new)
    }

    /// Removes the table entry at an offset, which has this key.
    pub(super) fn remove(&mut self, index_hash: u64, offset: u16, key: &[u8]) {
        let slot = self.index.find_entry(index_hash, |&slot| slot == offset);
        slot.expect("an entry is in the index").remove();
        self.remove_from_sums(self.entry(offset).state());
        self.arena.remove(offset, key.len());
    }

    /// Whether the page should split before the next log entry.
    #[inline]
    pub(super) fn is_nearly_full(&self, shared: &TableContext) -> bool {
        self.len() > shared.nearly_full.keys || self.arena.plain_blocks() > shared.nearly_full.blocks
    }

    /// Whether the arena is so fragmented that it should be repacked.
    pub(super) fn is_fragmented(&self) -> bool {
        self.arena.is_fragmented()
    }

    /// Whether more than half of the arena is gaps.
    pub(super) fn is_mostly_gaps(&self) -> bool {
        self.arena.is_mostly_gaps()
    }

    /// Repacks the table entries, without gaps and with counts as narrow as possible. All offsets change.
    pub(super) fn pack(&mut self, shared: &TableContext) {
        self.repack(shared, self.place(), shared.compressor.choose_for(self, &shared.meter));
    }

    /// Makes the page the first page of a subtable: from now on its positions are secret hashes. All offsets change.
    pub(super) fn begin_subtable(&mut self, shared: &TableContext, subtable: u32) {
        let place = PagePlace { subtable: Some(subtable), prefix: 0, depth: 0 };
        self.repack(shared, place, shared.compressor.choose_for(self, &shared.meter));
    }

    /// Encodes the keys with the newest symbol table. All offsets change. The plain layout stays, so the page
    /// becomes full or fragmented at the same moment as it would without this call.
    pub(super) fn encode_again(&mut self, shared: &TableContext) {
        let symbols = shared.compressor.newest();
        let [mut page] = self.rebuild(shared, [self.place()], self.len(), symbols, |[page], offset, key| {
            page.copy(shared, self, offset, key, shared.hashing.bits(self.subtable.is_some(), key))
        });
        page.arena.keep_plain_layout(&self.arena);
        self.replace(shared, page);
    }

    /// Copies the table entry at an offset of another page, which has this plain key. `None` if the page is full.
    #[inline(always)]
    fn copy(&mut self, shared: &TableContext, from: &Page, offset: u16, key: &[u8], bits: Bits) -> Option<()> {
        let (copied, state) = self.arena.copy(&shared.pool, &from.arena, offset, key)?;
        self.add_to_index(shared, bits.index, copied);
        self.add_to_sums(copied, state);
        Some(())
    }

    fn place(&self) -> PagePlace {
        PagePlace { subtable: self.subtable, prefix: self.prefix, depth: self.depth }
    }

    fn repack(&mut self, shared: &TableContext, place: PagePlace, symbols: Option<Rc<Symbols>>) {
        let [packed] = self.rebuild(shared, [place], self.len(), symbols, |[page], offset, key| {
            let entry = self.entry(offset);
            let pushed = page.arena.push(&shared.pool, entry, key)?;
            page.add_to_index(shared, shared.hashing.bits(page.subtable.is_some(), key).index, pushed);
            page.add_to_sums(pushed, entry.state());
            Some(())
        });
        self.replace(shared, packed);
    }

    /// Splits the page by the next bit of the positions. The lower half stays, the upper half is returned. Both keep
    /// the order of their table entries.
    pub(super) fn split(&mut self, shared: &TableContext) -> Page {
        assert!(self.depth < u64::BITS, "64 bits of a hash have told all keys apart");
        let depth = self.depth + 1;
        let bit = 1 << (u64::BITS - depth);
        let symbols = shared.compressor.choose_for(self, &shared.meter);
        self.partition(shared, self.prefix | bit, depth, symbols, |bits, _| bits.position & bit != 0)
    }

    /// Moves the keys with hashes from `upper_first` on to another page with the same positions, and returns that. Both
    /// pages keep the symbols: a shard split divides a page of every table, and the children's writes wait for it.
    pub(super) fn divide(&mut self, shared: &TableContext, upper_first: KeyHash) -> Page {
        let symbols = self.symbols().cloned();
        self.partition(shared, self.prefix, self.depth, symbols, |_, key| shared.hashing.hash(key) >= upper_first)
    }

    /// Moves the keys that `is_upper` chooses to a new page with `upper_prefix`. Both pages get `depth`.
    fn partition(
        &mut self,
        shared: &TableContext,
        upper_prefix: u64,
        depth: u32,
        symbols: Option<Rc<Symbols>>,
        is_upper: impl Fn(Bits, &[u8]) -> bool,
    ) -> Page {
        // Room for about half of the keys on each side.
        let keys = self.len() / 2 + self.len() / 32;
        let places = [self.prefix, upper_prefix].map(|prefix| PagePlace { subtable: self.subtable, prefix, depth });
        let [lower, upper] = self.rebuild(shared, places, keys, symbols, |halves, offset, key| {
            let bits = shared.hashing.bits(self.subtable.is_some(), key);
            halves[usize::from(is_upper(bits, key))].copy(shared, self, offset, key, bits)
        });
        self.replace(shared, lower);
        upper
    }

    /// Builds the replacements for this page, each with index capacity for `keys` keys. `add` adds the table entry at
    /// an offset, with its plain key, to one of them. It returns `None` if that page is full.
    ///
    /// Codes may be longer than keys. If they do not fit, the pages become plain. Then there is always room: blocks are
    /// filled in order ("next fit"), and leaving out or shortening table entries never makes that need more blocks.
    fn rebuild<const N: usize>(
        &self,
        shared: &TableContext,
        places: [PagePlace; N],
        keys: usize,
        symbols: Option<Rc<Symbols>>,
        add: impl Fn(&mut [Page; N], u16, &[u8]) -> Option<()>,
    ) -> [Page; N] {
        let mut buffer = KEY_BUFFER;
        for symbols in [symbols, None] {
            let encodes = symbols.as_ref().map(Rc::as_ptr) != self.symbols().map(Rc::as_ptr);
            let copied = self.len() + self.deadlines.len();
            shared.meter.charge(copied.div_ceil(COPIED_KEYS_PER_WORK) + if encodes { self.len() } else { 0 });
            let mut pages = places.map(|place| Page::with_capacity(shared, place, self.changed, keys, symbols.clone()));
            if self.offsets().all(|offset| add(&mut pages, offset, self.key(offset).decode(&mut buffer)).is_some()) {
                return pages;
            }
            pages.iter_mut().for_each(|page| page.release(shared));
        }
        unreachable!("some of the entries of a page fit into a plain page")
    }

    /// An empty page with index capacity for `keys` keys.
    fn with_capacity(
        shared: &TableContext,
        PagePlace { subtable, prefix, depth }: PagePlace,
        changed: Index,
        keys: usize,
        symbols: Option<Rc<Symbols>>,
    ) -> Page {
        let index = HashTable::with_capacity_in(keys, IndexMemory::of(&shared.pool));
        Page { index, arena: Arena::new(symbols), changed, ..Page::empty(&shared.pool, subtable, prefix, depth) }
    }

    fn replace(&mut self, shared: &TableContext, page: Page) {
        self.release(shared);
        *self = page;
    }

    /// Checks that the index and the arena agree, and panics if they do not.
    /// The bounds of deadlines are checked only if their `jumps` are known.
    pub(super) fn invariants(&self, shared: &TableContext, jumps: Option<&Jumps>) {
        self.arena.invariants();
        assert_eq!(self.index.len(), self.offsets().count(), "every entry is in the index once");
        let mut sum = 0;
        let mut deadlines = PageDeadlines::NONE;
        let mut buffer = KEY_BUFFER;
        for offset in self.offsets() {
            let TableEntry { key, count, deadline, .. } = self.entry(offset);
            let key = key.decode(&mut buffer);
            sum += i128::from(count);
            let release_time = |deadline| jumps.map_or(UnixMillis(u64::MAX), |jumps| jumps.release_time(deadline));
            let deadline = deadline.map(release_time);
            deadlines.add(deadline);
            let is_covered =
                |deadline| self.block_deadlines.as_ref().is_some_and(|blocks| blocks.covers(offset, deadline));
            assert!(deadline.is_none_or(is_covered), "no deadline is below the bound of its block");
            let bits = shared.hashing.bits(self.subtable.is_some(), key);
            assert_eq!(self.find(bits.index, key), Some(offset), "an entry is found under its key");
            let shared_bits = (bits.position ^ self.prefix).leading_zeros();
            assert!(shared_bits >= self.depth, "an entry lies in the page of its prefix");
        }
        assert_eq!(self.sum, sum, "the sum is that of the counts");
        assert!(self.deadlines.covers(deadlines), "no deadline is below the bound, and all are counted");
    }
}

/// The first position after those that begin with the top `depth` bits of `prefix`; `None` if there is none.
pub(super) fn end(prefix: u64, depth: u32) -> Option<u64> {
    let positions = 1u64.checked_shl(u64::BITS - depth)?;
    prefix.checked_add(positions)
}
