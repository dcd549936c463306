//! The hash table: extendible hashing over pages of bounded size.
//!
//! ```text
//!   position ── its top bits ──► directory ─┬─► page
//!                                           └─► subtable ── top bits of the secret hash ──► page
//! ```
//!
//! Source: Fagin, Nievergelt, Pippenger, Strong, "Extendible Hashing" (ACM TODS 1979).
//!
//! **Growth.** A page that fills up splits in two. No step rehashes more than one page. Only the directory (4 bytes per
//! slot) and the vector of page headers (176 bytes per page, moved but not rehashed) double in size. Together they are
//! a thousandth of the table.
//!
//! **Upkeep.** Pages become full at random, so some log entries would split many. Therefore a page that is nearly full
//! splits between two entries ([`upkeep`]). Only a page that becomes full within one entry splits at once.
//!
//! **Depth limit and subtables.** The seed of the routing hash is public, so an attacker can choose keys that share a
//! long prefix (hash flooding). Each split that leaves all keys on one side would then double the directory for
//! nothing. So the depth never exceeds log2(keys / page limit) + [`DIRECTORY_DEPTH_SLACK`], which uniform hashes do not
//! reach. A page that is full at this limit becomes a *subtable*: the keys of its prefix are from then on distributed
//! by a second hash, keyed with a secret of the process, and the subtable has a small directory of its own. Nobody can
//! choose keys against a secret hash, so a subtable behaves like a table of uniform keys and needs no depth limit. A
//! page also becomes a subtable when more than a few dozen of its keys collide in its index, because every search for
//! one of them compares all of them. So an attacker can only cause the cost of those comparisons, and of a second hash.
//!
//! **Splits of the shard.** A child uses only half of its parent's positions, so each split raises the depth limit by
//! one.
//!
//! **Deletes** leave gaps, and so do new deadlines. A page that has lost an eighth of its bytes is *fragmented*, and
//! waits for [`Table::repack_page`]. It is repacked at once only if it is full, or mostly gaps. So a run of deletes
//! copies at most about one key for each. Pages are never merged: an empty one keeps its header. The depth limit
//! follows the largest number of keys that the table has had.
//!
//! A subtable is never turned back into a page. Its pages are ordered by (prefix, prefix of the secret hash), so a
//! cursor keeps every key on the same side for ever. A large group of a metered namespace is in a subtable too.
//! Range reads find its keys through [`hash_order`].
//!
//! **Batches.** A single lookup waits for memory four times: for the page's header, for its index, for the address of
//! the block, and for the table entry. So the lookups of a batch overlap ([`Lookups`]): each step begins one, and
//! prefetches for three earlier ones what they need next. Meanwhile the increments whose lookups are complete are
//! applied. The result of a lookup is a hint, and must be compared with the key.

mod across;
pub(super) mod checkpoint;
mod defragment;
mod divide;
pub(super) mod dropped;
mod hash_order;
mod held_back;
#[cfg(test)]
mod tests;
mod upkeep;

pub(super) use held_back::HeldBack;

use std::collections::BTreeSet;
use std::ops::Range;

use super::arena::{AddResult, TableEntry};
use super::compression::{Compression, Compressor, KeyRef};
use super::deadlines::{PageDeadlines, TableDeadlines};
use super::hashing::{Hashing, index_hash};
use super::page::{NearlyFull, Page, TableContext, end};
use super::pool::Pool;
use super::work::{INSERT_WORK, Meter};
use crate::EntryState;
use dkc_types::held_back::Jumps;
use dkc_types::ids::{Index, KeyHash, UnixMillis};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::DIRECTORY_DEPTH_SLACK;
use dkc_types::totals::Totals;
use hash_order::HashOrder;
use upkeep::{PageTask, Upkeep};

/// Where a table entry is stored. It becomes invalid when table entries move: after an insert, or when a count outgrows
/// its width.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryRef {
    page: u32,
    offset: u16,
}

/// A position in the order of pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cursor {
    position: u64,
    /// Position in the subtable, if the directory has one at `position`.
    second: u64,
}

impl Cursor {
    pub(super) const START: Cursor = Cursor { position: 0, second: 0 };

    /// The cursor of the page with a position. In a subtable, that of its first page.
    pub(super) fn at(position: u64) -> Cursor {
        Cursor { position, second: 0 }
    }
}

/// Identifies a key of the candidate set by its hashes, because table entries move too often.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberHashes {
    pub(super) hash: KeyHash,
    second: u64,
}

impl MemberHashes {
    /// The secret hash.
    pub(super) fn second(self) -> u64 {
        self.second
    }

    /// Both hashes, for a checkpoint.
    pub(super) fn parts(self) -> (KeyHash, u64) {
        (self.hash, self.second)
    }

    /// The opposite of [`MemberHashes::parts`].
    pub(super) fn of_parts(hash: KeyHash, second: u64) -> MemberHashes {
        MemberHashes { hash, second }
    }
}

/// The result of [`Table::add`] and [`Table::set`].
#[derive(Clone, Copy)]
pub(super) struct CountChange {
    pub(super) entry_ref: EntryRef,
    pub(super) old: i64,
    pub(super) new: i64,
    /// Whether the key is in the candidate set.
    pub(super) member: bool,
}

/// What a lookup has found out about a key.
#[derive(Clone, Copy, Default)]
pub(super) struct Probe {
    index_hash: u64,
    /// [`Table::layout_version`] when it began.
    layout_version: u64,
    page: u32,
    candidate: Option<u16>,
}

/// The lookups of a batch. They go through four stages, and [`Table::look_ahead`] takes each of them one stage further
/// every few steps.
pub(super) struct Lookups {
    probes: [Probe; LOOKUPS_MAX],
    count: usize,
    /// Steps from one stage to the next.
    distance: usize,
}

/// How many lookups of a batch can be under way. Twice as many make a batch of 200 keys 5 to 9 % slower.
const LOOKUPS_MAX: usize = 32;
const LOOKUP_STAGES: usize = 4;

impl Lookups {
    /// Lookups of `count` keys. None has begun.
    pub(super) fn of(count: usize) -> Lookups {
        // The last stage ends before the probe's place is used again.
        let distance = count.min((LOOKUPS_MAX - 1) / LOOKUP_STAGES);
        Lookups { probes: [Probe::default(); LOOKUPS_MAX], count, distance }
    }

    /// The steps that complete all of them.
    pub(super) fn steps(&self) -> Range<usize> {
        0..self.count + LOOKUP_STAGES * self.distance
    }

    /// The lookup that reaches a stage in this step.
    #[inline]
    fn at(&self, step: usize, stage: usize) -> Option<usize> {
        Some(step.wrapping_sub(stage * self.distance)).filter(|&number| number < self.count)
    }

    /// A lookup that is complete.
    #[inline]
    pub(super) fn probe(&self, number: usize) -> &Probe {
        &self.probes[number % LOOKUPS_MAX]
    }

    #[inline]
    fn probe_mut(&mut self, number: usize) -> &mut Probe {
        &mut self.probes[number % LOOKUPS_MAX]
    }
}

/// Maps the top bits of a position to a page.
struct Directory {
    depth: u32,
    /// `1 << depth` page numbers. In the main directory also numbers of subtables, marked with [`SUBTABLE`].
    slots: Vec<u32>,
}

const SUBTABLE: u32 = 1 << 31;

/// The pages of one prefix, distributed by the secret hash.
struct Subtable {
    prefix: u64,
    depth: u32,
    directory: Directory,
}

impl Directory {
    fn new(page: u32) -> Directory {
        Directory { depth: 0, slots: vec![page] }
    }

    #[inline]
    fn slot(&self, position: u64) -> u32 {
        self.slots[top_bits(position, self.depth)]
    }

    /// Sets all slots of a prefix to `value`.
    fn set(&mut self, prefix: u64, depth: u32, value: u32) {
        while depth > self.depth {
            self.slots = self.slots.iter().flat_map(|&slot| [slot, slot]).collect();
            self.depth += 1;
        }
        let first = top_bits(prefix, self.depth);
        self.slots[first..first + (1 << (self.depth - depth))].fill(value);
    }

    fn heap_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<u32>()
    }
}

/// What a page adds to the sums of its table.
#[derive(Clone, Copy)]
struct PageSums {
    bytes: usize,
    saved_bytes: usize,
    deadlines: PageDeadlines,
}

impl PageSums {
    #[inline(always)]
    fn of(page: &Page) -> PageSums {
        PageSums { bytes: page.heap_bytes(), saved_bytes: page.saved_bytes(), deadlines: page.deadlines() }
    }
}

/// The hash table of one shard's counters.
pub(super) struct Table {
    shared: TableContext,
    directory: Directory,
    pages: Vec<Page>,
    subtables: Vec<Subtable>,
    hash_order: HashOrder,
    /// The numbers of all fragmented pages, and of some that were split since.
    fragmented: BTreeSet<u32>,
    totals: Totals,
    deadlines: TableDeadlines,
    /// The largest number of keys that the table has had.
    keys_peak: u64,
    /// Total of [`Page::heap_bytes`] over all pages, and of the subtables' directories.
    page_bytes: usize,
    /// Total of [`Page::saved_bytes`] over all pages.
    saved_bytes: usize,
    /// Counts how often keys have changed their page, or pages were packed.
    layout_version: u64,
    /// The log index of the entry that is being applied.
    applying: Index,
    upkeep: Upkeep,
    /// Set while expired keys are held back.
    pub(super) held_back: Option<Box<HeldBack>>,
}

impl Table {
    /// An empty table. Its pages hold at most `keys_max` keys.
    pub(super) fn new(hashing: Hashing, pool: Pool, keys_max: usize, compression: Option<Compression>) -> Table {
        assert!((1..=usize::from(u16::MAX)).contains(&keys_max), "a page holds at least one key");
        let compressor = Compressor::new(&pool.symbols(), hashing.routing_seed(), compression);
        let nearly_full = NearlyFull::of(keys_max, 1);
        let shared = TableContext { pool, hashing, keys_max, nearly_full, compressor, meter: Meter::default() };
        let first = Page::empty(&shared.pool, None, 0, 0);
        Table {
            shared,
            directory: Directory::new(0),
            pages: vec![first],
            subtables: Vec::new(),
            hash_order: HashOrder::default(),
            fragmented: BTreeSet::new(),
            totals: Totals::default(),
            deadlines: TableDeadlines::default(),
            keys_peak: 0,
            page_bytes: 0,
            saved_bytes: 0,
            layout_version: 0,
            applying: Index(0),
            upkeep: Upkeep::default(),
            held_back: None,
        }
    }

    /// The log index of the entry that is being applied, or was applied last.
    #[inline]
    pub(super) fn applying(&self) -> Index {
        self.applying
    }

    /// Sets the log index that pages record as their last change from now on.
    pub(super) fn set_applying(&mut self, index: Index) {
        self.applying = index;
    }

    /// Counts work that was done with the table.
    #[inline]
    pub(super) fn charge(&self, work: usize) {
        self.shared.meter.charge(work);
    }

    /// The work since the last call.
    #[inline]
    pub(super) fn take_work(&self) -> usize {
        self.shared.meter.take()
    }

    /// The maximum number of keys in a page.
    pub(super) fn page_keys_max(&self) -> usize {
        self.shared.keys_max
    }

    /// Number of keys in the table.
    pub(super) fn len(&self) -> u64 {
        self.totals.keys
    }

    /// Number of keys, and the sum of their counts.
    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    /// The summary of all deadlines.
    #[inline]
    pub(super) fn deadlines(&self) -> &TableDeadlines {
        &self.deadlines
    }

    /// The pool that it takes its memory from.
    pub(super) fn pool(&self) -> &Pool {
        &self.shared.pool
    }

    /// The table's hash functions.
    pub(super) fn hashing(&self) -> &Hashing {
        &self.shared.hashing
    }

    /// Bytes in use, without the free memory and the symbol tables of the pool.
    pub(super) fn memory_bytes(&self) -> usize {
        self.page_bytes
            + self.pages.capacity() * size_of::<Page>()
            + self.directory.heap_bytes()
            + self.subtables.capacity() * size_of::<Subtable>()
            + self.hash_order.heap_bytes()
    }

    /// How many more bytes the table would use without compression.
    pub(super) fn saved_bytes(&self) -> usize {
        self.saved_bytes
    }

    /// Reads a table entry.
    #[inline]
    pub(super) fn entry(&self, entry_ref: EntryRef) -> TableEntry<'_> {
        self.pages[entry_ref.page as usize].entry(entry_ref.offset)
    }

    /// Reads only the key of a table entry.
    #[inline]
    pub(super) fn key(&self, entry_ref: EntryRef) -> KeyRef<'_> {
        self.pages[entry_ref.page as usize].key(entry_ref.offset)
    }

    /// The hashes that identify a key in the candidate set.
    pub(super) fn member(&self, entry_ref: EntryRef) -> MemberHashes {
        self.key(entry_ref).with(|key| self.member_hashes(self.shared.hashing.hash(key), key))
    }

    /// Like [`Table::member`], for a key whose routing hash is known.
    pub(super) fn member_hashes(&self, hash: KeyHash, key: &[u8]) -> MemberHashes {
        MemberHashes { hash, second: self.shared.hashing.secret_hash(key) }
    }

    /// Sets whether a key is in the candidate set.
    pub(super) fn set_member(&mut self, entry_ref: EntryRef, member: bool) {
        self.pages[entry_ref.page as usize].set_member(entry_ref.offset, member);
    }

    /// Takes the lookups of a batch one step further. `locate` is [`Table::locate`] for the key with a number. Returns
    /// the number of the lookup that is complete now, if any.
    #[inline]
    pub(super) fn look_ahead(
        &self,
        lookups: &mut Lookups,
        step: usize,
        locate: impl FnOnce(usize) -> (u32, u64),
    ) -> Option<usize> {
        Table::look_ahead_in(|_| self, lookups, step, locate)
    }

    /// The same if each lookup has its own table.
    #[inline(always)]
    fn look_ahead_in<'t>(
        table: impl Fn(usize) -> &'t Table,
        lookups: &mut Lookups,
        step: usize,
        locate: impl FnOnce(usize) -> (u32, u64),
    ) -> Option<usize> {
        let page = |number: usize, probe: &Probe| &table(number).pages[probe.page as usize];
        if let Some(number) = lookups.at(step, 0) {
            let (at, index_hash) = locate(number);
            let probe = Probe { index_hash, layout_version: table(number).layout_version, page: at, candidate: None };
            page(number, &probe).prefetch();
            *lookups.probe_mut(number) = probe;
        }
        if let Some(number) = lookups.at(step, 1) {
            let probe = lookups.probe(number);
            page(number, probe).prefetch_index(probe.index_hash);
        }
        if let Some(number) = lookups.at(step, 2) {
            let probe = lookups.probe_mut(number);
            probe.candidate = page(number, probe).first_candidate(probe.index_hash);
            page(number, probe).prefetch_block(probe.candidate);
        }
        if let Some(number) = lookups.at(step, 3) {
            let probe = lookups.probe(number);
            page(number, probe).prefetch_entry(probe.candidate);
        }
        lookups.at(step, LOOKUP_STAGES)
    }

    /// Like [`Table::look_ahead`], for keys.
    #[inline]
    pub(super) fn look_ahead_for<'a>(
        &self,
        lookups: &mut Lookups,
        step: usize,
        key: impl FnOnce(usize) -> (KeyHash, &'a [u8]),
    ) -> Option<usize> {
        self.look_ahead(lookups, step, |number| {
            let (hash, key) = key(number);
            self.locate(hash, || self.shared.hashing.secret_hash(key))
        })
    }

    /// The end of a lookup. The table may have changed since it began.
    #[inline(always)]
    pub(super) fn finish(&self, probe: &Probe, hash: KeyHash, key: &[u8]) -> Option<EntryRef> {
        if probe.layout_version != self.layout_version {
            return self.find(hash, key);
        }
        let page = &self.pages[probe.page as usize];
        // If the candidate was deleted or its count was widened, there is a gap now, which has no key.
        let offset = match probe.candidate {
            Some(candidate) if page.is_of(candidate, key) => candidate,
            _ => page.find(probe.index_hash, key)?,
        };
        Some(EntryRef { page: probe.page, offset })
    }

    /// Finds a key.
    #[inline]
    pub(super) fn find(&self, hash: KeyHash, key: &[u8]) -> Option<EntryRef> {
        let (page, index_hash) = self.locate(hash, || self.shared.hashing.secret_hash(key));
        self.pages[page as usize].find(index_hash, key).map(|offset| EntryRef { page, offset })
    }

    /// The page of a key.
    #[inline]
    pub(super) fn page_of(&self, hash: KeyHash, key: &[u8]) -> &Page {
        let (page, _) = self.locate(hash, || self.shared.hashing.secret_hash(key));
        &self.pages[page as usize]
    }

    /// The page of a key, and the hash to look for in the page's index.
    #[inline]
    fn locate(&self, hash: KeyHash, second: impl FnOnce() -> u64) -> (u32, u64) {
        let slot = self.directory.slot(self.shared.hashing.position(hash));
        if slot & SUBTABLE == 0 {
            return (slot, index_hash(hash.0));
        }
        let second = second();
        (self.subtables[(slot ^ SUBTABLE) as usize].directory.slot(second), index_hash(second))
    }

    /// Calls `each` for every member in turn, with the result of its probe.
    pub(super) fn probe_members(&self, members: &[MemberHashes], mut each: impl FnMut(MemberHashes, Probe)) {
        let mut lookups = Lookups::of(members.len());
        for step in lookups.steps() {
            let locate = |number: usize| self.locate(members[number].hash, || members[number].second);
            if let Some(number) = self.look_ahead(&mut lookups, step, locate) {
                each(members[number], *lookups.probe(number));
            }
        }
    }

    /// The members of the candidate set that a search finds: all with the hash of the probe, and perhaps others.
    #[inline]
    pub(super) fn flagged(&self, probe: Probe) -> impl Iterator<Item = (EntryRef, TableEntry<'_>)> {
        let number = probe.page;
        let page = &self.pages[number as usize];
        page.members(probe.index_hash).map(move |offset| (EntryRef { page: number, offset }, page.entry(offset)))
    }

    /// Finds keys by their hashes.
    pub(super) fn look_up(&self, keys: &[MemberHashes]) -> Vec<Option<EntryRef>> {
        let mut found = Vec::with_capacity(keys.len());
        self.probe_members(keys, |member, Probe { page, index_hash, .. }| {
            let offsets = self.pages[page as usize].same_hash(index_hash);
            let has_hashes = |offset: &u16| self.has_hashes(self.pages[page as usize].key(*offset), member);
            found.push(offsets.copied().find(has_hashes).map(|offset| EntryRef { page, offset }));
        });
        found
    }

    /// Whether a key has both hashes of a member.
    pub(super) fn has_hashes(&self, key: KeyRef<'_>, member: MemberHashes) -> bool {
        let hashing = &self.shared.hashing;
        key.with(|key| hashing.hash(key) == member.hash && hashing.secret_hash(key) == member.second)
    }

    /// The members of the candidate set that have both hashes of `member`.
    pub(super) fn members(&self, member: MemberHashes) -> impl Iterator<Item = (EntryRef, TableEntry<'_>)> {
        let (page, index_hash) = self.locate(member.hash, || member.second);
        self.flagged(Probe { page, index_hash, ..Probe::default() })
            .filter(move |(_, entry)| self.has_hashes(entry.key, member))
    }

    /// The largest number of keys that one search may have to compare.
    #[cfg(test)]
    pub(super) fn collisions_max(&self) -> usize {
        let pages = self.pages.iter().filter(|page| page.subtable().is_none());
        pages.map(|page| page.collisions_max(&self.shared)).max().unwrap_or(0)
    }

    /// Adds a key that [`Table::find`] did not find. This makes every earlier [`EntryRef`] invalid.
    pub(super) fn insert(&mut self, hash: KeyHash, key: &[u8], state: EntryState) -> EntryRef {
        self.charge(INSERT_WORK);
        self.upkeep.needs_review |= self.count_new_keys(1, key.len());
        loop {
            let (number, index_hash) = self.locate(hash, || self.shared.hashing.secret_hash(key));
            let page = &self.pages[number as usize];
            let is_in_subtable = page.subtable().is_some();
            if !is_in_subtable && page.has_many_collisions(&self.shared, index_hash) {
                self.split_or_convert(number);
                continue;
            }

            // Most inserts fill a block that is there, and so change none of the table's sums of pages.
            let before = (!page.has_spare_room(key.len(), state)).then(|| (PageSums::of(page), page.plain_bytes()));
            let inserted = self.pages[number as usize].insert(&self.shared, index_hash, key, state);
            if let Some((sums, _)) = before {
                self.replace_sums(sums, number);
            }
            if let Some(offset) = inserted {
                self.pages[number as usize].set_changed(self.applying);
                self.totals.keys += 1;
                self.totals.sum += i128::from(state.count);
                self.keys_peak = self.keys_peak.max(self.totals.keys);
                if is_in_subtable {
                    self.add_to_hash_order(hash, key);
                }

                let page = &self.pages[number as usize];
                if page.is_nearly_full(&self.shared) {
                    self.upkeep.add(PageTask::MakeRoom(number));
                }
                if before.is_some_and(|(_, plain_bytes)| has_grown_a_step(plain_bytes, page.plain_bytes()))
                    && (self.upkeep.needs_review || !self.shared.compressor.has_newest(page))
                {
                    self.upkeep.add(PageTask::UpdateSymbols(number));
                }
                return EntryRef { page: number, offset };
            }
            self.make_room(number);
        }
    }

    /// Changes a page, and keeps the table's sums of bytes and deadlines up to date.
    #[inline(always)]
    fn change_page<T>(&mut self, number: u32, change: impl FnOnce(&mut Page, &TableContext) -> T) -> T {
        let page = &mut self.pages[number as usize];
        let before = PageSums::of(page);
        let result = change(page, &self.shared);
        self.replace_sums(before, number);
        result
    }

    /// Brings the table's sums up to date after a page has changed.
    #[inline(always)]
    fn replace_sums(&mut self, before: PageSums, number: u32) {
        let after = PageSums::of(&self.pages[number as usize]);
        self.page_bytes = self.page_bytes + after.bytes - before.bytes;
        self.saved_bytes = self.saved_bytes + after.saved_bytes - before.saved_bytes;
        self.deadlines.replace(before.deadlines, after.deadlines);
    }

    /// Appends a page that no directory names yet, and returns its number. Its keys are not added to the totals.
    fn push_page(&mut self, page: Page) -> u32 {
        let number = self.pages.len() as u32;
        assert!(number < SUBTABLE, "2^31 page headers would be 352 GiB");
        self.page_bytes += page.heap_bytes();
        self.saved_bytes += page.saved_bytes();
        self.deadlines.replace(PageDeadlines::NONE, page.deadlines());
        self.fragmented.extend(page.is_fragmented().then_some(number));
        self.pages.push(page);
        self.shared.nearly_full = NearlyFull::of(self.shared.keys_max, self.pages.len());
        number
    }

    /// Adds to the count of a key and returns where it is stored now. If the count had to be widened, every earlier
    /// [`EntryRef`] is invalid. `None` if the sum does not fit into a signed 64-bit integer; then nothing has changed.
    #[inline(always)]
    pub(super) fn add(&mut self, entry_ref: EntryRef, hash: KeyHash, delta: i64) -> Option<CountChange> {
        let page = &mut self.pages[entry_ref.page as usize];
        match page.add(entry_ref.offset, delta) {
            AddResult::Done { old, new, member } => {
                page.set_changed(self.applying);
                self.totals.sum += i128::from(delta);
                Some(CountChange { entry_ref, old, new, member })
            }
            AddResult::NeedsWiderCount { old, new, member } => {
                Some(CountChange { entry_ref: self.widen(entry_ref, hash, new), old, new, member })
            }
            AddResult::Overflow => None,
        }
    }

    #[cold]
    fn widen(&mut self, entry_ref: EntryRef, hash: KeyHash, count: i64) -> EntryRef {
        let entry_ref = self.set(entry_ref, hash, EntryState { count, ..self.entry(entry_ref).state() }).entry_ref;
        // Counts widen all over a table, so waiting would save no repack.
        if self.pages[entry_ref.page as usize].is_fragmented() {
            self.upkeep.add(PageTask::MakeRoom(entry_ref.page));
        }
        entry_ref
    }

    /// Replaces the count and the deadline of a key. This makes every earlier [`EntryRef`] invalid.
    pub(super) fn set(&mut self, mut entry_ref: EntryRef, hash: KeyHash, state: EntryState) -> CountChange {
        let TableEntry { count: old, member, .. } = self.entry(entry_ref);
        self.totals.sum += i128::from(state.count) - i128::from(old);
        self.pages[entry_ref.page as usize].set_changed(self.applying);

        // If the entry has to move and the page is full, the page gets room, and the entry is tried again.
        let mut is_stored = false;
        while !is_stored {
            let second = || self.key(entry_ref).with(|key| self.shared.hashing.secret_hash(key));
            let (number, index_hash) = self.locate(hash, second);
            debug_assert_eq!(number, entry_ref.page, "the place is that of the key");
            let offset = self.change_page(number, |page, shared| page.set(shared, index_hash, entry_ref.offset, state));
            is_stored = offset.is_some();
            let has_moved = offset != Some(entry_ref.offset);
            entry_ref.offset = offset.unwrap_or(entry_ref.offset);
            if !is_stored || self.note_gaps(number) {
                entry_ref = self.make_room_around(entry_ref, hash);
            } else if has_moved && self.pages[number as usize].is_nearly_full(&self.shared) {
                self.upkeep.add(PageTask::MakeRoom(number));
            }
        }
        CountChange { entry_ref, old, new: state.count, member }
    }

    /// Makes room in the page of a key, and returns where the key is afterwards.
    fn make_room_around(&mut self, entry_ref: EntryRef, hash: KeyHash) -> EntryRef {
        let key = self.key(entry_ref).to_vec();
        self.make_room(entry_ref.page);
        self.find(hash, &key).expect("packing and splitting lose no key")
    }

    /// Deletes a key. This makes every earlier [`EntryRef`] invalid.
    pub(super) fn remove(&mut self, entry_ref: EntryRef, hash: KeyHash, key: &[u8]) {
        let (number, index_hash) = self.locate(hash, || self.shared.hashing.secret_hash(key));
        debug_assert_eq!(number, entry_ref.page, "the place is that of the key");
        if self.held_back.is_some() {
            self.note_deleted_if_hidden(entry_ref, hash, key);
        }
        if self.pages[number as usize].subtable().is_some() {
            self.remove_from_hash_order(hash, key);
        }
        self.totals.keys -= 1;
        self.totals.sum -= i128::from(self.entry(entry_ref).count);
        self.change_page(number, |page, _| page.remove(index_hash, entry_ref.offset, key));
        self.pages[number as usize].set_changed(self.applying);
        if self.note_gaps(number) {
            self.pack(number);
        }
    }

    /// Remembers a page if it is fragmented. Returns whether its repack cannot wait.
    fn note_gaps(&mut self, number: u32) -> bool {
        let page = &self.pages[number as usize];
        if page.is_fragmented() {
            self.fragmented.insert(number);
        }
        page.is_mostly_gaps()
    }

    /// Whether pages wait for [`Table::repack_page`].
    #[inline]
    pub(super) fn needs_repack(&self) -> bool {
        !self.fragmented.is_empty()
    }

    /// Repacks one fragmented page. This makes every earlier [`EntryRef`] invalid.
    pub(super) fn repack_page(&mut self) {
        self.charge(1);
        if let Some(number) = self.fragmented.pop_first()
            && self.pages[number as usize].is_fragmented()
        {
            self.pack(number);
        }
    }

    /// Appends the due keys of the page at a cursor, raises its bound, and returns how many keys it has visited.
    pub(super) fn visit_deadlines(&mut self, cursor: Cursor, now: UnixMillis, due: &mut PackedKeys) -> usize {
        let jumps = self.jumps();
        self.change_page(self.page_number(cursor), |page, _| page.visit_deadlines(now, &jumps, due))
    }

    /// Makes the bounds of the page at a cursor exact, after the jumps have changed.
    pub(super) fn renew_deadline_bounds(&mut self, cursor: Cursor) {
        let jumps = self.jumps();
        self.change_page(self.page_number(cursor), |page, _| page.renew_deadline_bounds(&jumps));
    }

    fn jumps(&self) -> Jumps {
        self.held_back.as_ref().map(|held_back| held_back.jumps.clone()).unwrap_or_default()
    }

    /// Makes room in a page, by repacking or splitting it.
    fn make_room(&mut self, number: u32) {
        if self.pages[number as usize].is_fragmented() {
            self.pack(number);
        } else {
            self.split_or_convert(number);
        }
    }

    fn pack(&mut self, number: u32) {
        self.layout_version += 1;
        self.fragmented.remove(&number);
        self.change_page(number, Page::pack);
    }

    /// Splits a page, or makes it a subtable if the directory is at its depth limit. An insert of one of its keys must
    /// then locate its page again.
    fn split_or_convert(&mut self, number: u32) {
        self.layout_version += 1;
        let depth_max = self.depth_max();
        let page = &mut self.pages[number as usize];
        page.set_changed(self.applying);

        match page.subtable() {
            None if page.depth() >= depth_max => {
                // Uniform hashes do not reach the depth limit. These keys may be chosen to collide, so a secret hash
                // distributes them from now on.
                let subtable = self.subtables.len() as u32;
                let (prefix, depth) = (page.prefix(), page.depth());
                self.change_page(number, |page, shared| page.begin_subtable(shared, subtable));
                self.add_page_to_hash_order(number as usize);
                let directory = Directory::new(number);
                self.page_bytes += directory.heap_bytes();
                self.subtables.push(Subtable { prefix, depth, directory });
                self.directory.set(prefix, depth, SUBTABLE | subtable);
            }
            subtable => {
                let upper = self.change_page(number, Page::split);
                let (prefix, depth) = (upper.prefix(), upper.depth());
                let upper_number = self.push_page(upper);

                // The lower half keeps the page's number, so only the slots of the upper half change.
                match subtable {
                    None => self.directory.set(prefix, depth, upper_number),
                    Some(subtable) => {
                        let directory = &mut self.subtables[subtable as usize].directory;
                        let bytes_before = directory.heap_bytes();
                        directory.set(prefix, depth, upper_number);
                        self.page_bytes = self.page_bytes + directory.heap_bytes() - bytes_before;
                    }
                }
            }
        }
    }

    /// The depth limit for the table's largest size so far.
    fn depth_max(&self) -> u32 {
        let full_pages = self.keys_peak / self.shared.keys_max as u64;
        full_pages.checked_ilog2().unwrap_or(0) + DIRECTORY_DEPTH_SLACK + self.shared.hashing.splits()
    }

    /// The page at a cursor.
    pub(super) fn page_at(&self, cursor: Cursor) -> &Page {
        &self.pages[self.page_number(cursor) as usize]
    }

    fn page_number(&self, cursor: Cursor) -> u32 {
        let slot = self.directory.slot(cursor.position);
        if slot & SUBTABLE == 0 {
            slot
        } else {
            self.subtables[(slot ^ SUBTABLE) as usize].directory.slot(cursor.second)
        }
    }

    /// The cursor at which a page begins.
    fn start_of(&self, page: &Page) -> Cursor {
        match page.subtable() {
            None => Cursor { position: page.prefix(), second: 0 },
            Some(subtable) => Cursor { position: self.subtables[subtable as usize].prefix, second: page.prefix() },
        }
    }

    /// The cursor after a page; `None` after the last.
    pub(super) fn end_of(&self, page: &Page) -> Option<Cursor> {
        let position = match page.subtable().map(|subtable| &self.subtables[subtable as usize]) {
            None => page.end()?,
            Some(subtable) => match page.end() {
                Some(second) => return Some(Cursor { position: subtable.prefix, second }),
                None => end(subtable.prefix, subtable.depth)?,
            },
        };
        Some(Cursor { position, second: 0 })
    }

    /// All table entries of the page at a cursor.
    pub(super) fn entries_at(&self, cursor: Cursor) -> impl Iterator<Item = (EntryRef, TableEntry<'_>)> {
        let number = self.page_number(cursor);
        let page = &self.pages[number as usize];
        page.offsets().map(move |offset| (EntryRef { page: number, offset }, page.entry(offset)))
    }

    /// Checks the directories, the pages and the sums, and panics if they disagree.
    pub(super) fn invariants(&self) {
        assert_eq!(self.directory.slots.len(), 1 << self.directory.depth, "the directory has a slot for every prefix");
        assert!(self.directory.depth <= self.depth_max(), "the directory is in proportion to the keys");

        let mut pages = 0;
        let mut totals = Totals::default();
        let mut bytes = 0;
        let mut deadlines = TableDeadlines::default();
        let mut cursor = Some(Cursor::START);
        while let Some(start) = cursor {
            let page = self.page_at(start);
            page.invariants(&self.shared, (!self.needs_survey()).then_some(&self.jumps()));
            assert_eq!(self.start_of(page), start, "pages tile the positions");
            let directory =
                page.subtable().map_or(&self.directory, |subtable| &self.subtables[subtable as usize].directory);
            let first = top_bits(page.prefix(), directory.depth);
            let slots = &directory.slots[first..first + (1 << (directory.depth - page.depth()))];
            assert!(slots.iter().all(|&slot| slot == slots[0]), "the slots of a page name it");
            assert!(page.len() <= self.shared.keys_max, "no page outgrows the limit");

            pages += 1;
            totals = totals + page.totals();
            deadlines.replace(PageDeadlines::NONE, page.deadlines());
            bytes += page.heap_bytes();
            cursor = self.end_of(page);
        }

        bytes += self.subtables.iter().map(|subtable| subtable.directory.heap_bytes()).sum::<usize>();
        assert_eq!(pages, self.pages.len(), "every page is in a directory");
        assert_eq!((totals, bytes), (self.totals, self.page_bytes), "the sums are those of the pages");
        assert_eq!(deadlines, self.deadlines, "the deadlines are those of the pages");
        assert_eq!(
            self.saved_bytes,
            self.pages.iter().map(Page::saved_bytes).sum::<usize>(),
            "the savings are those of the pages"
        );
        self.shared.compressor.invariants(&self.pages);
        self.hash_order_invariants();
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        for page in &mut self.pages {
            page.release(&self.shared);
        }
    }
}

/// Whether a size has passed one of two steps per doubling: whether its two highest bits have changed.
#[inline]
fn has_grown_a_step(before: usize, after: usize) -> bool {
    before != after && (before ^ after).leading_zeros() < after.leading_zeros() + 2
}

/// The `count` top bits of a position, as a number.
#[inline]
fn top_bits(position: u64, count: u32) -> usize {
    position.checked_shr(u64::BITS - count).unwrap_or(0) as usize
}
