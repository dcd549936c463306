//! The id map: the event ids of one table, ordered by the hash of their key and their digest.
//!
//! ```text
//!   map ─► pages, a few thousand ids each ─► leaves ─► a block of the pool with up to 32 ids of 32 bytes
//! ```
//!
//! It is a B+-tree of fixed height. Ids are not stored with their counters, because one hot key may have millions of
//! them. The order gives splits, backups and checks a cursor that means the same on every replica. The layout may
//! differ between replicas, and no result depends on it.
//!
//! **Bounded work.** An insert rewrites at most five blocks. A sweep rebuilds the few pages of its range, which also
//! merges what has become sparse. A shard split rebuilds one page, and moves the others whole.
//!
//! A restore cannot tell which shard owns an id whose key was gone. All shards keep such *keyless* ids, at the start of
//! the map, until they expire. A split copies them.
//!
//! A sweep can leave one *marker* for each hash that loses ids ([`EventRecord::MARKER`]). A keyless marker stands for
//! all keys.

mod page;
mod stored;
#[cfg(test)]
mod tests;

pub use stored::{IdBytes, IdKey, StoredId};

use std::ops::{Range, RangeInclusive};

use super::work::VISITED_KEYS_PER_WORK;
use super::{CountersConfig, Pool};
use dkc_mutant::mutant;
use dkc_types::event::{EventDigest, EventRecord};
use dkc_types::held_back::Jump;
use dkc_types::ids::{HashRange, KeyHash, UnixSeconds};
use page::{IdPage, LEAF_IDS_MAX, LeafSearch, Slot};
use stored::{SortKey, is_due, release_time, sort_key};

/// One search for due ids skips at most this many pages by their earliest deadline.
const SKIPPED_PAGES_MAX: usize = 4_096;

/// How many pages [`IdMap::has_deadline_within`] reads. Ids are spread by their hashes, so all pages are much alike.
const PROBED_PAGES_MAX: usize = 32;

/// How many ids [`IdMap::prefetch`] takes. Their leaves fit into the first-level cache together.
pub const PREFETCHED_IDS_MAX: usize = 16;

/// The event ids of one table. An empty map allocates nothing.
pub struct IdMap {
    pool: Pool,
    pages: Vec<IdPage>,
    page_ids_max: usize,
    len: u64,
    page_bytes: usize,
    ttl_seconds_max: u32,
}

/// The place of an id in the map, whether the id is known or not.
pub struct IdEntry<'a> {
    map: &'a mut IdMap,
    page: usize,
    slot: Slot,
    found: Option<IdBytes>,
}

/// A range of about one page that may have due ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueIds {
    /// Its first and its last id.
    pub range: RangeInclusive<IdKey>,
    /// The number of its ids.
    pub len: usize,
    /// How many of them are due.
    pub due: usize,
    /// Their earliest deadline. An id that is held back counts at its release time.
    pub earliest: UnixSeconds,
}

impl IdEntry<'_> {
    /// The id, if it is known.
    #[must_use]
    pub fn stored(&self) -> Option<StoredId> {
        StoredId::of_bytes(self.found.as_ref()?)
    }

    /// Inserts or replaces the id. It must have the key of this entry.
    pub fn set(self, id: StoredId, ttl_seconds: u32) {
        let IdEntry { map, page, slot, found } = self;
        let id = id.to_bytes();
        map.ttl_seconds_max = map.ttl_seconds_max.max(ttl_seconds);
        match found {
            Some(_) => map.pages[page].replace(slot, &id),
            None if map.is_empty() => map.push(&id),
            None => map.grow(page, |page, pool| page.insert(pool, slot, &id)),
        }
    }
}

impl IdMap {
    /// An empty map for a table with this configuration.
    #[must_use]
    pub fn new(config: &CountersConfig) -> IdMap {
        IdMap::empty(config.pool.clone(), 2 * config.page_keys_max, 0)
    }

    fn empty(pool: Pool, page_ids_max: usize, ttl_seconds_max: u32) -> IdMap {
        IdMap { pool, pages: Vec::new(), page_ids_max, len: 0, page_bytes: 0, ttl_seconds_max }
    }

    fn sibling(&self) -> IdMap {
        IdMap::empty(self.pool.clone(), self.page_ids_max, self.ttl_seconds_max)
    }

    /// Number of ids and markers.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether there are no ids.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Number of pages.
    #[must_use]
    pub fn page_count(&self) -> usize {
        self.pages.len()
    }

    /// How many ids one slice of background work should visit: as many as fit in a page.
    #[must_use]
    pub fn slice_ids(&self) -> usize {
        self.page_ids_max
    }

    /// No id has had a longer TTL. The bound may differ between replicas.
    #[must_use]
    pub fn ttl_seconds_max(&self) -> u32 {
        self.ttl_seconds_max
    }

    /// Bytes in use. Takes constant time.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        (self.page_bytes + self.pages.capacity() * size_of::<IdPage>()) as u64
    }

    /// Looks up an id.
    #[must_use]
    pub fn get(&self, key: IdKey) -> Option<StoredId> {
        let (_, _, found) = self.find(key.sort_key());
        StoredId::of_bytes(found?)
    }

    /// Looks up an id among the keyless ones.
    #[must_use]
    #[inline]
    pub fn keyless(&self, digest: EventDigest) -> Option<StoredId> {
        let has_any = self.pages.first().is_some_and(|page| page.first.0 == 0);
        if has_any { self.get(IdKey { hash: KeyHash(0), digest }) } else { None }
    }

    /// Whether a sweep that leaves markers may have forgotten an id of a key with this hash.
    #[must_use]
    pub fn is_marked(&self, hash: KeyHash) -> bool {
        self.get(IdKey::last_of(hash)).is_some()
            || (self.keyless(EventRecord::MARKER.digest).is_some() && !mutant!("keyless-markers-ignored"))
    }

    /// Looks up an id, in order to insert it.
    pub fn entry(&mut self, key: IdKey) -> IdEntry<'_> {
        let (page, slot, found) = self.find(key.sort_key());
        IdEntry { found: found.copied(), map: self, page, slot }
    }

    /// Prefetches the leaves of up to [`PREFETCHED_IDS_MAX`] ids that are about to be looked up. It changes nothing.
    pub fn prefetch(&self, keys: impl Iterator<Item = IdKey>) {
        if self.pages.is_empty() {
            return;
        }
        let mut searches = [LeafSearch::default(); PREFETCHED_IDS_MAX];
        let mut count = 0;
        for (search, key) in searches.iter_mut().zip(keys.map(IdKey::sort_key)) {
            *search = self.pages[self.page_of(key)].search(key);
            count += 1;
        }

        // The searches take turns, so that they wait for memory at the same time.
        let searches = &mut searches[..count];
        let mut is_searching = true;
        while is_searching {
            is_searching = false;
            for search in &mut *searches {
                is_searching |= search.step();
            }
        }
        searches.iter().for_each(LeafSearch::prefetch_leaf);
    }

    /// The ids from a position on, ascending.
    pub fn iter_from(&self, from: IdKey) -> impl Iterator<Item = StoredId> {
        let (page, mut slot, _) = self.find(from.sort_key());
        let ids = self.pages[page..].iter().flat_map(move |page| page.ids_from(std::mem::take(&mut slot)));
        ids.filter_map(StoredId::of_bytes)
    }

    /// A hash of all ids, for comparing replicas. It is 0 for an empty map.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.iter_from(IdKey::FIRST).map(StoredId::checksum).fold(0, u64::wrapping_add)
    }

    /// Appends encoded ids from a checkpoint of a shard with these hashes.
    ///
    /// # Errors
    /// They are invalid, not ascending, or of another shard.
    pub fn load(&mut self, hashes: HashRange, bytes: &[u8], ttl_seconds_max: u32) -> Result<(), &'static str> {
        let (ids, []) = bytes.as_chunks() else { return Err("an event id is truncated") };
        let mut last = self.pages.last().and_then(|page| page.ids().next_back()).map(sort_key);
        self.ttl_seconds_max = self.ttl_seconds_max.max(ttl_seconds_max);
        for id in ids {
            let is_valid = StoredId::of_bytes(id).is_some_and(|id| hashes.contains(id.hash) || id.is_keyless());
            if !is_valid || last.replace(sort_key(id)) >= Some(sort_key(id)) {
                return Err("an event id is invalid, out of order, or of another shard");
            }
            self.push(id);
        }
        Ok(())
    }

    /// One slice of the search for due ids. Returns the range that it has visited, if any, and where the search
    /// continues.
    #[must_use]
    pub fn find_due(&self, from: IdKey, time: UnixSeconds, jump: Jump) -> (Option<DueIds>, Option<IdKey>) {
        let (_, rest) = self.skip_pages(from, time);
        let mut len = 0;
        let fits = |page: &&IdPage| {
            len += page.len;
            len == page.len || len <= self.page_ids_max
        };
        let (pages, rest) = rest.split_at(rest.iter().take_while(fits).count());
        let ids = || pages.iter().flat_map(IdPage::ids);
        let found = ids().next().zip(ids().next_back()).map(|(first, last)| DueIds {
            range: IdKey::of(first)..=IdKey::of(last),
            len: pages.iter().map(|page| page.len).sum(),
            due: ids().filter(|id| is_due(release_time(id, jump), time)).count(),
            earliest: UnixSeconds(ids().map(|id| release_time(id, jump)).fold(u32::MAX, u32::min).into()),
        });
        (found, rest.first().and_then(|page| page.ids().next()).map(IdKey::of))
    }

    /// Whether an id has a deadline in this range. It looks into only the first pages whose bounds allow for that.
    #[must_use]
    pub fn has_deadline_within(&self, range: std::ops::Range<UnixSeconds>) -> bool {
        let pages = self.pages.iter().filter(|page| is_due(page.earliest, range.end)).take(PROBED_PAGES_MAX);
        let mut deadlines = pages.flat_map(IdPage::ids).map(stored::deadline);
        deadlines.any(|deadline| is_due(deadline, range.end) && !is_due(deadline, range.start))
    }

    /// A lower bound of the deadlines in the pages that [`IdMap::find_due`] skips.
    pub fn earliest_skipped(&self, from: IdKey, time: UnixSeconds) -> Option<UnixSeconds> {
        let (skipped, _) = self.skip_pages(from, time);
        skipped.iter().map(|page| UnixSeconds(page.earliest.into())).min()
    }

    /// The next pages without due ids, and all pages after them.
    fn skip_pages(&self, from: IdKey, time: UnixSeconds) -> (&[IdPage], &[IdPage]) {
        let rest = &self.pages[self.page_of(from.sort_key())..];
        rest.split_at(rest.iter().take(SKIPPED_PAGES_MAX).take_while(|page| !is_due(page.earliest, time)).count())
    }

    /// Forgets the ids of a range that are due and not held back.
    /// Returns its work, as [`Counters::take_work`](super::Counters::take_work) counts it.
    pub fn sweep(
        &mut self,
        range: &RangeInclusive<IdKey>,
        time: UnixSeconds,
        jump: Jump,
        leaves_markers: bool,
    ) -> usize {
        if self.is_empty() || range.is_empty() {
            return 0;
        }
        let (first, last) = (range.start().sort_key(), range.end().sort_key());
        let pages = self.page_of(first)..self.page_of(last) + 1;
        let visited: usize = self.pages[pages.clone()].iter().map(|page| page.len).sum();

        let mut kept = self.sibling();
        // The marker of the hash that has lost an id last, until the walk gets to its position.
        let mut pending: Option<IdKey> = None;
        for id in self.pages[pages.clone()].iter().flat_map(IdPage::ids) {
            let key = sort_key(id);
            if let Some(marker) = pending.take_if(|marker| marker.sort_key() <= key)
                && marker.sort_key() < key
            {
                kept.push(&StoredId::marker(marker.hash).to_bytes());
            }
            if !is_due(release_time(id, jump), time) || !(first..=last).contains(&key) {
                kept.push(id);
            } else if leaves_markers && !mutant!("sweeps-leave-no-markers") {
                pending = Some(IdKey::last_of(KeyHash(key.0)));
            }
        }
        self.replace(pages, kept);

        // The ids of the last hash may continue in later pages.
        if let Some(marker) = pending.filter(|marker| self.get(*marker).is_none()) {
            self.entry(marker).set(StoredId::marker(marker.hash), 0);
        }
        visited.div_ceil(VISITED_KEYS_PER_WORK)
    }

    /// The ids below a hash, and the others. Both get the keyless ids.
    #[must_use]
    pub fn divide(mut self, upper_first: KeyHash) -> [IdMap; 2] {
        let cut = IdKey::first_of(upper_first).sort_key();
        let shared = self.page_of(cut)..(self.page_of(cut) + 1).min(self.pages.len());
        let lower = self.copy(shared.clone(), |id| sort_key(id) < cut);
        let is_keyless = |id: &IdBytes| sort_key(id) < cut && StoredId::of_bytes(id).is_some_and(StoredId::is_keyless);
        let mut upper = self.copy(0..self.pages.partition_point(|page| page.first.0 == 0), is_keyless);
        let own = self.pages[shared.clone()].iter().flat_map(IdPage::ids);
        own.filter(|id| sort_key(id) >= cut).for_each(|id| upper.push(id));
        for page in self.pages.drain(shared.end..) {
            self.len -= page.len as u64;
            self.page_bytes -= page.heap_bytes();
            upper.push_page(page);
        }
        self.replace(shared, lower);
        [self, upper]
    }

    /// Frees one page of a map that nobody reads any more. Returns whether any are left.
    pub fn free_slice(&mut self) -> bool {
        self.replace(self.pages.len().saturating_sub(1)..self.pages.len(), self.sibling());
        !self.is_empty()
    }

    /// As [`Counters::defragment_page`](super::Counters::defragment_page).
    pub fn defragment_page(&mut self, number: usize) -> Option<usize> {
        let page = self.pages.get_mut(number)?;
        page.defragment(&self.pool);
        Some(page.heap_bytes())
    }

    /// The index of the page for a key; 0 in an empty map.
    fn page_of(&self, key: SortKey) -> usize {
        self.pages.partition_point(|page| page.first <= key).saturating_sub(1)
    }

    fn find(&self, key: SortKey) -> (usize, Slot, Option<&IdBytes>) {
        let page = self.page_of(key);
        let (slot, found) = self.pages.get(page).map(|page| page.find(key)).unwrap_or_default();
        (page, slot, found)
    }

    /// Appends an id that follows all others.
    fn push(&mut self, id: &IdBytes) {
        match self.pages.len().checked_sub(1) {
            Some(last) => self.grow(last, |page, pool| page.push(pool, id)),
            None => self.push_page(IdPage::new(&self.pool, id)),
        }
    }

    fn push_page(&mut self, page: IdPage) {
        self.len += page.len as u64;
        self.page_bytes += page.heap_bytes();
        self.pages.push(page);
    }

    /// Adds one id to a page, and splits the page if it is too large then.
    fn grow(&mut self, at: usize, add: impl FnOnce(&mut IdPage, &Pool)) {
        let page = &mut self.pages[at];
        self.page_bytes -= page.heap_bytes();
        add(page, &self.pool);
        let upper = page.split_above(self.page_ids_max.div_ceil(LEAF_IDS_MAX));
        self.len += 1;
        self.page_bytes += page.heap_bytes();
        if let Some(upper) = upper {
            self.page_bytes += upper.heap_bytes();
            self.pages.insert(at + 1, upper);
        }
    }

    /// A packed copy of the chosen ids of some pages.
    fn copy(&self, pages: Range<usize>, is_chosen: impl Fn(&IdBytes) -> bool) -> IdMap {
        let mut copy = self.sibling();
        self.pages[pages].iter().flat_map(IdPage::ids).filter(|id| is_chosen(id)).for_each(|id| copy.push(id));
        copy
    }

    /// Frees some pages, and puts the pages of another map in their place.
    fn replace(&mut self, pages: Range<usize>, mut new: IdMap) {
        self.len += new.len;
        self.page_bytes += new.page_bytes;
        for page in self.pages.splice(pages, new.pages.drain(..)) {
            self.len -= page.len as u64;
            self.page_bytes -= page.heap_bytes();
            page.release(&self.pool);
        }
        if self.pages.len() <= self.pages.capacity() / 4 {
            self.pages.shrink_to(2 * self.pages.len());
        }
        if self.is_empty() {
            self.ttl_seconds_max = 0;
        }
    }
}

impl Drop for IdMap {
    fn drop(&mut self) {
        self.pages.drain(..).for_each(|page| page.release(&self.pool));
    }
}
