//! The counting state machine of one shard: a hash table of counters, and its top-k (the keys with the highest counts).
//!
//! This crate may not do I/O, read a clock, or know about Raft, the log or requests. It also has [`archive`], the
//! serialized parts of a checkpoint.
//!
//! | file | what it holds |
//! |---|---|
//! | `pool` | the memory pool: the allocator for blocks, indexes and long keys |
//! | `arena` | the byte layout of a counter |
//! | `compression` | compresses keys, with symbol tables that the tables of a namespace share |
//! | `page` | a page: a few thousand counters, an index over an arena |
//! | `index_memory` | the allocator that puts the pages' indexes into the pool |
//! | `hashing` | which bits of which hash decide what |
//! | `table` | the hash table: its directory, page splits, and batched lookups |
//! | `top` | the candidate set for top-k reads, its rules, and the proof that its answers are exact |
//! | `compaction` | shrinks a large candidate set in slices |
//! | `trending` | the keys whose counts rose most in the last minutes, hours or days |
//! | `deadlines` | keys that expire, and the search for due keys |
//! | `scan` | consistent snapshots that are read page by page while increments continue |
//! | `order` | reads by rank and by prefix, and the ordered indexes that a table builds for them |
//! | `range` | reads by hash range, which do not depend on the layout of pages |
//! | `checkpoint` | saves pages to a checkpoint, and restores counters from one |
//! | `divide` | divides the counters between the two children of a shard that splits |
//! | `event_ids` | the event ids of a table, which are kept beside its counters |
//! | `upkeep` | the work that a log entry leaves for the time before the next entry |
//! | `work` | the work meter, and the weights of all kinds of work |
//! | `simple` | a simple reference implementation, for tests and benches |
//!
//! A key is any bytes, a count is a signed 64-bit integer. The first increment creates a key, even if it adds 0 or a
//! negative number, and from then on the key takes part in [`Counters::top`]. An increment that would overflow its
//! count is refused alone: it changes nothing, and the increments after it in the batch are still applied. Whether it
//! is refused depends only on the count of its own key, so replaying a part of a log gives the same outcomes as
//! replaying all of it.
//!
//! **Deterministic.** The same increments in the same order give the same outcomes, the same answers and the same scan
//! order on every machine. Nothing here reads a clock, draws a random number or depends on the iteration order of a
//! hash index. Only one thing depends on the secret of the process: the scan order of keys that were chosen so that
//! their hashes collide. Compression changes no answer, and the scan order only if a page's codes need more room than
//! its keys.
//!
//! **Bounded work.** An increment touches one page. If that page is full, it splits or is repacked, which takes about
//! 0.1 ms. Most pages split earlier, between two log entries ([`Counters::run_upkeep_step`]).
//! Compacting the candidate set looks up twice as many keys as the set keeps. The exception is [`Counters::top`] after
//! counts were lowered, or for a k larger than the set: it may scan the whole table. [`Counters::top_step`] does the
//! same in bounded steps.
//!
//! **Memory.** Keys longer than [`KEY_INLINE_BYTES_MAX`] bytes are stored apart from their counts. The memory of
//! deleted keys returns to the pool when their page is repacked ([`Counters::repack_page`]). It is used for new ones of
//! any length and any shard of the store. For 16-byte keys, a counter takes this many bytes:
//!
//! ```text
//!   18     header, count, key; compression leaves 7 for a key like `key:000000000042`
//!   0.5    unused ends of blocks, the last block of each page, the page's list of blocks
//!   5      index: 3 bytes per bucket, at a load of 0.44 to 0.88
//!   0.4    padding in the pool
//!   0.1    page header, directory, candidate set
//!   7      more if the key has a deadline
//!  15      more if it is a token bucket
//! ```

pub mod archive;
mod arena;
pub mod checkpoint;
mod compaction;
mod compression;
mod deadlines;
mod divide;
mod entry_state;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
pub mod event_ids;
mod hashing;
pub mod holds;
mod index_memory;
mod long_keys;
mod order;
mod page;
mod pool;
mod prefetch;
mod range;
mod scan;
#[cfg(any(test, feature = "sim"))]
pub mod simple;
mod table;
#[cfg(test)]
mod tests;
mod top;
mod trending;
mod upkeep;
mod work;

use std::ops::RangeInclusive;

use xxhash_rust::xxh3::xxh3_64;

use dkc_mutant::mutant;
use dkc_types::bounds::{Change, Excess, Limits};
use dkc_types::hasher::{KeyHasher, Layout};
use dkc_types::ids::{FormatLevel, HashRange, Index, KeyHash, UnixMillis, UnixSeconds};
use dkc_types::keys::PackedKeys;
#[cfg(doc)]
use dkc_types::limits::KEY_INLINE_BYTES_MAX;
use dkc_types::limits::{KEY_BYTES_MAX, PAGE_KEYS_MAX, TOP_SLICE_MEMBERS};
use dkc_types::operation::KeyState;
use dkc_types::prng::mix;
use dkc_types::totals::Totals;
use dkc_types::update::{Bounds, Update};

use arena::TableEntry;
use hashing::Hashing;
use order::Ordered;
use page::Page;
use scan::Scan;
use table::{CountChange, Cursor, EntryRef, Lookups, Table};
use top::CandidateSet;
use trending::Trending;
use work::UPDATE_WORK;

pub use compression::{Compression, KEY_BUFFER, KeyBuffer, KeyRef, Symbols};
pub use deadlines::DueSearch;
pub use entry_state::EntryState;
pub use hashing::{HashSecret, RoutingHash};
pub use order::{IndexContext, IndexLedger, IndexOrder, IndexTotals, IndexUse, OrderedRead, OrderedStep};
pub use pool::{FRAME_BYTES, Frame, FrameSource, Pool};
pub use range::RangeRead;
pub use scan::ScanProgress;
pub use table::dropped::DroppedCounters;
pub use top::candidates_per_large_table;
pub use top::{Top, candidates_per_shard};
#[cfg(any(test, feature = "sim"))]
pub use trending::take_members_read;
pub use trending::{TrendRead, TrendStep, TrendingTop};
pub use work::FREED_BYTES_PER_WORK;

/// An addition to one counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Increment<'a> {
    /// The hash of the key, in the shard's range. Equal keys have equal hashes.
    pub hash: KeyHash,
    /// The key, of at most [`KEY_BYTES_MAX`] bytes.
    pub key: &'a [u8],
    /// The number to add.
    pub delta: i64,
}

/// The result of an [`Increment`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncrementOutcome {
    /// It was added; this is the new count.
    Applied(i64),
    /// The sum does not fit into a signed 64-bit integer. The count was not changed.
    Overflow,
    /// The sum is outside the bounds. This is the unchanged count; 0 for a key that does not exist, and is not created.
    OutOfBounds(i64),
    /// This was added instead of the delta, because of the bounds.
    Capped(i64),
    /// The bounds are more than 64 bits away from the count, which was not changed. This is the delta.
    TooFar(i64),
    /// The key was deleted. This was its count.
    Deleted(i64),
    /// There was no such key to delete.
    NoKey,
}

impl IncrementOutcome {
    /// The outcome of adding `delta` to `count` within limits, and the new count. That is `None` if the increment is
    /// refused; a capped increment always creates its key.
    #[inline(always)]
    #[must_use]
    pub fn within(limits: &Limits, count: i64, delta: i64) -> (IncrementOutcome, Option<i64>) {
        match limits.decide(count, Change::Add(delta)) {
            Ok(new) if new - count == delta => (IncrementOutcome::Applied(new), Some(new)),
            Ok(new) => (IncrementOutcome::Capped(new - count), Some(new)),
            Err(_) if limits.excess == Excess::Capped => (IncrementOutcome::TooFar(delta), Some(count)),
            Err(_) => (IncrementOutcome::OutOfBounds(count), None),
        }
    }

    /// Whether something else was done than what was asked for.
    #[must_use]
    pub fn is_refused(self) -> bool {
        !matches!(self, IncrementOutcome::Applied(_) | IncrementOutcome::Deleted(_))
    }

    /// The number that the answer to a client has for it.
    #[must_use]
    pub fn value(self) -> i64 {
        match self {
            IncrementOutcome::Applied(value)
            | IncrementOutcome::OutOfBounds(value)
            | IncrementOutcome::Capped(value)
            | IncrementOutcome::Deleted(value) => value,
            IncrementOutcome::Overflow | IncrementOutcome::TooFar(_) | IncrementOutcome::NoKey => 0,
        }
    }
}

/// A position in the order of pages. It stays valid when pages split: every key stays on the same side of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageCursor(Cursor);

impl PageCursor {
    /// Before the first page.
    pub const START: PageCursor = PageCursor(Cursor::START);
}

/// A counter, as [`PageView::counters`] returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counter<'a> {
    /// The hash of the key.
    pub hash: KeyHash,
    /// The key.
    pub key: KeyRef<'a>,
    /// Its count.
    pub count: i64,
    /// When it expires; `None` if it never does.
    pub deadline: Option<UnixMillis>,
}

impl Counter<'_> {
    /// A hash of key, count and deadline. The wrapping sum of these is the digest of a set of counters. Replicas of
    /// different versions compare such sums, so it must never change.
    #[must_use]
    pub fn digest(self) -> u64 {
        // The count is mixed separately: as a seed of the hash it would cancel against the bytes of short keys.
        let digest = mix(self.key.with(xxh3_64) ^ mix(self.count as u64));
        self.deadline.map_or(digest, |deadline| mix(digest ^ mix(!deadline.0)))
    }
}

/// The counters of one page.
#[derive(Clone, Copy)]
pub struct PageView<'a> {
    table: &'a Table,
    page: &'a Page,
}

impl<'a> PageView<'a> {
    /// The page's counters. Their order is deterministic: it depends only on the history of the page.
    pub fn counters(self) -> impl Iterator<Item = Counter<'a>> {
        let PageView { table, page } = self;
        page.offsets().map(move |offset| {
            let TableEntry { key, count, deadline, .. } = page.entry(offset);
            Counter { hash: key.with(|key| table.hashing().hash(key)), key, count, deadline }
        })
    }

    /// Number of counters.
    #[must_use]
    pub fn len(self) -> usize {
        self.page.len()
    }

    /// Whether the page has no counters.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The log index, as given to [`Counters::begin_entry`], of the last change to the page. A split counts as a
    /// change of both halves.
    #[must_use]
    pub fn last_change(self) -> Index {
        self.page.changed()
    }

    /// The cursor of the next page; `None` after the last page.
    #[must_use]
    pub fn next(self) -> Option<PageCursor> {
        self.table.end_of(self.page).map(PageCursor)
    }
}

/// The configuration of a shard's counters.
#[derive(Clone)]
pub struct CountersConfig {
    /// The range of hashes that the shard owns. It has at least one hash.
    pub hashes: HashRange,
    /// The range of the shard's founding ancestor; `None` if that is `hashes`.
    pub founding_hashes: Option<HashRange>,
    /// With how many shards the cluster was founded. If it is known, each split reduces `candidates` and
    /// `sketch_members_max`.
    pub founding_shards: Option<usize>,
    /// The cluster's seed for hashing keys.
    pub routing_seed: u64,
    /// Which hash the keys have.
    pub layout: Layout,
    /// Random bits of the process, unknown outside it. They protect against hash flooding. No answer depends on them,
    /// except for the scan order of keys that were chosen so that their hashes collide.
    pub secret: HashSecret,
    /// The number of highest keys to certify, at least 1. While counts only rise, [`Counters::top`] answers for up to
    /// this many keys without scanning the table.
    pub candidates: usize,
    /// The number of highest keys to certify once the table is large, if that is more.
    pub candidates_if_large: usize,
    /// The memory pool.
    pub pool: Pool,
    /// Members of the candidate set that one slice of a compaction looks at. Only a set of up to four times as many may
    /// be compacted in one go.
    pub top_slice_members: usize,
    /// The maximum number of keys in a page. It changes no answer, only the extent of pages and the scan order.
    pub page_keys_max: usize,
    /// Members of the open slice of the sketch of trending keys, at most. Fewer make windows of time less exact.
    pub sketch_members_max: usize,
    /// How keys are compressed; `None` if they are not. It changes no answer.
    pub compression: Option<Compression>,
}

impl CountersConfig {
    /// This configuration for a table whose keys have this hasher.
    ///
    /// The table of a one-shard namespace is set up like the only shard of a cluster that has just its hashes. So its keys
    /// are spread over all positions, and it has candidates for a whole TopK.
    #[must_use]
    pub fn hashed_by(&self, hasher: KeyHasher) -> CountersConfig {
        let config = CountersConfig { routing_seed: hasher.seed, layout: hasher.layout, ..self.clone() };
        match hasher.layout {
            Layout::Spread | Layout::Grouped => config,
            Layout::OneShard => {
                CountersConfig { hashes: hasher.hashes(), founding_hashes: None, ..config }.sized_for(1)
            }
        }
    }

    fn route(&self) -> RoutingHash {
        match self.layout {
            Layout::Spread => KeyHash::of,
            Layout::Grouped => KeyHash::grouped,
            Layout::OneShard => KeyHash::in_one_shard,
        }
    }

    /// The default configuration for one of this many founding shards of a cluster.
    #[must_use]
    pub fn of_shard(hashes: HashRange, routing_seed: u64, shards: usize) -> CountersConfig {
        let sketch_members_max = trending::members_per_shard(shards);
        CountersConfig {
            sketch_members_max,
            founding_shards: Some(shards),
            candidates_if_large: candidates_per_large_table(shards),
            ..CountersConfig::new(hashes, routing_seed, candidates_per_shard(shards))
        }
    }

    /// The default configuration for a shard that owns `hashes`: pages of the usual size, in this thread's pool.
    #[must_use]
    pub fn new(hashes: HashRange, routing_seed: u64, candidates: usize) -> CountersConfig {
        CountersConfig {
            hashes,
            founding_hashes: None,
            founding_shards: None,
            routing_seed,
            layout: Layout::Spread,
            secret: HashSecret::default(),
            candidates,
            candidates_if_large: 0,
            pool: Pool::default(),
            top_slice_members: TOP_SLICE_MEMBERS,
            page_keys_max: PAGE_KEYS_MAX,
            sketch_members_max: candidates,
            compression: Some(Compression::DEFAULT),
        }
    }
}

/// The counters of one shard.
pub struct Counters {
    table: Table,
    candidates: CandidateSet,
    scans: Vec<Scan>,
    ordered: Option<Box<Ordered>>,
    /// Whether a scan, a pass or an ordered index has to learn of changes.
    is_watched: bool,
    trending: Trending,
    /// The sketch at the end of a checkpoint, until the entries up to there have been replayed.
    trending_at_end: Option<Trending>,
    /// The time by which the present log entry deletes due keys.
    entry_millis: Option<UnixMillis>,
}

impl Counters {
    /// An empty set of counters.
    #[must_use]
    pub fn new(setup: CountersConfig) -> Counters {
        let route = setup.route();
        Counters::hashed_by(setup, route)
    }

    /// Like [`Counters::new`], with another routing hash, such as one that an attacker would like.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub fn with_hash(setup: CountersConfig, route: RoutingHash) -> Counters {
        Counters::hashed_by(setup, route)
    }

    fn hashed_by(setup: CountersConfig, route: RoutingHash) -> Counters {
        let hashing = Hashing::of_shard(&setup, route);
        Counters {
            candidates: CandidateSet::for_shard(&setup),
            table: Table::new(hashing, setup.pool, setup.page_keys_max, setup.compression),
            scans: Vec::new(),
            ordered: None,
            is_watched: false,
            trending: Trending::new(setup.sketch_members_max),
            trending_at_end: None,
            entry_millis: None,
        }
    }

    /// How its keys are hashed.
    #[must_use]
    pub fn hasher(&self) -> KeyHasher {
        self.table.hashing().hasher()
    }

    /// The hashes that its keys can have: those of the shard, or those of a one-shard namespace.
    #[must_use]
    pub fn hashes(&self) -> HashRange {
        self.table.hashing().hashes()
    }

    /// The increments of another log entry are applied from now on. The index is for [`PageView::last_change`], the
    /// time for [`Counters::top_recent`]: entries without one are not in its answers.
    pub fn begin_entry(&mut self, index: Index, time: Option<UnixSeconds>) {
        if index != self.table.applying() {
            self.finish_upkeep();
        }
        self.table.set_applying(index);
        self.entry_millis = None;
        if let Some(time) = time {
            self.trending.begin_entry(&self.table, time);
        }
    }

    /// Applies `update` to each key, in order, and appends an outcome for each. A due key is deleted first. Whatever is
    /// done depends only on the key itself and on the time of the entry.
    pub fn update(&mut self, update: Update, batch: &[Increment<'_>], outcomes: &mut Vec<IncrementOutcome>) {
        self.update_within(update, Bounds::NONE, 0, batch, outcomes);
    }

    /// Like [`Counters::update`], for keys that all inherit these bounds and have this amount held. Caps follow the
    /// rule of the first format level, in which the bounds show the new count.
    #[inline]
    pub fn update_within(
        &mut self,
        update: Update,
        inherited: Bounds,
        held: i64,
        batch: &[Increment<'_>],
        outcomes: &mut Vec<IncrementOutcome>,
    ) {
        match update {
            Update::Add if inherited == Bounds::NONE => self.apply_batch(batch, outcomes),
            Update::Delete | Update::Erase => self.delete(batch, outcomes),
            _ => {
                let limits = Limits::of(update, inherited, held, FormatLevel::FIRST);
                self.add_within(&limits, batch, |outcome, _| outcomes.push(outcome));
            }
        }
    }

    /// Applies increments that have the same limits, in order. `each` gets what [`IncrementOutcome::within`] returns.
    pub fn add_within(
        &mut self,
        limits: &Limits,
        batch: &[Increment<'_>],
        mut each: impl FnMut(IncrementOutcome, Option<i64>),
    ) {
        self.table.charge(batch.len() * UPDATE_WORK);
        self.change_each(batch, |counters, increment, entry_ref| {
            let count = entry_ref.map_or(0, |entry_ref| counters.table.entry(entry_ref).count);
            let (outcome, new) = IncrementOutcome::within(limits, count, increment.delta);
            if let Some(new) = new {
                counters.apply(&Increment { delta: new - count, ..*increment }, entry_ref);
            }
            each(outcome, new);
        });
    }

    fn delete(&mut self, batch: &[Increment<'_>], outcomes: &mut Vec<IncrementOutcome>) {
        self.table.charge(batch.len() * UPDATE_WORK);
        self.change_each(batch, |counters, increment, entry_ref| {
            let count = entry_ref.map(|entry_ref| counters.remove(increment.hash, increment.key, entry_ref));
            outcomes.push(count.map_or(IncrementOutcome::NoKey, IncrementOutcome::Deleted));
        });
    }

    /// Deletes a key, and returns its count.
    fn remove(&mut self, hash: KeyHash, key: &[u8], entry_ref: EntryRef) -> i64 {
        let TableEntry { count, member, .. } = self.table.entry(entry_ref);
        if self.is_watched {
            self.announce_change(hash, key, Some(entry_ref), None);
        }
        if member {
            self.candidates.delete(self.table.member(entry_ref));
        }
        self.table.remove(entry_ref, hash, key);
        if self.trending.concerns(count, 0) {
            self.trending.changed(&self.table, hash, key, count, 0);
        }
        count
    }

    /// Applies increments in order and appends an outcome for each. A due key is deleted first.
    pub fn apply_batch(&mut self, batch: &[Increment<'_>], outcomes: &mut Vec<IncrementOutcome>) {
        self.table.charge(batch.len());
        // `Counters::apply` by itself would be called through a shim, which costs 3 % of a batch's instructions.
        self.change_each(
            batch,
            #[inline(always)]
            |counters, increment, entry_ref| outcomes.push(counters.apply(increment, entry_ref)),
        );
    }

    /// Looks up the keys of a batch, and changes them in order.
    #[inline(always)]
    fn change_each(
        &mut self,
        batch: &[Increment<'_>],
        mut change: impl FnMut(&mut Counters, &Increment<'_>, Option<EntryRef>),
    ) {
        self.candidates.note_increments(batch.len());
        self.delete_due(batch);
        if let [increment] = batch {
            let entry_ref = self.table.find(increment.hash, increment.key);
            change(self, increment, entry_ref);
            return self.end_batch();
        }

        // The lookups of a batch overlap, so that they wait for memory at the same time.
        let mut lookups = Lookups::of(batch.len());
        for step in lookups.steps() {
            let key = |number: usize| (batch[number].hash, batch[number].key);
            if let Some(number) = self.table.look_ahead_for(&mut lookups, step, key) {
                let increment = &batch[number];
                let entry_ref = self.table.finish(lookups.probe(number), increment.hash, increment.key);
                change(self, increment, entry_ref);
            }
        }
        self.end_batch();
    }

    /// Prefetches the table entries of a few keys that are about to be changed one by one. It changes nothing.
    pub fn prefetch(&self, batch: &[Increment<'_>]) {
        let mut lookups = Lookups::of(batch.len());
        for step in lookups.steps() {
            self.table.look_ahead_for(&mut lookups, step, |number| (batch[number].hash, batch[number].key));
        }
    }

    /// Applies the first increment of a key.
    #[inline(never)]
    fn create(&mut self, &Increment { hash, key, delta }: &Increment<'_>) -> IncrementOutcome {
        self.insert(hash, key, delta.into());
        IncrementOutcome::Applied(delta)
    }

    #[inline(always)]
    fn insert(&mut self, hash: KeyHash, key: &[u8], state: EntryState) {
        let entry_ref = self.table.insert(hash, key, state);
        let count = state.count;
        if self.trending.concerns(0, count) {
            self.trending.created(&self.table, hash, key, count);
        }
        if self.candidates.may_admit(count, key) && !(mutant!("birth-below-zero-not-tested") && count < 0) {
            self.candidates.consider(&mut self.table, entry_ref, hash, key);
        }
    }

    #[inline(always)]
    fn apply(&mut self, increment: &Increment<'_>, entry_ref: Option<EntryRef>) -> IncrementOutcome {
        let &Increment { hash, key, delta } = increment;
        debug_assert!(key.len() <= KEY_BYTES_MAX, "the wire refuses longer keys");
        debug_assert_eq!(hash, self.table.hashing().hash(key), "the hash is that of the key");
        if self.is_watched {
            self.announce_increment(increment, entry_ref);
        }
        let Some(entry_ref) = entry_ref else { return self.create(increment) };
        let Some(change) = self.table.add(entry_ref, hash, delta) else { return IncrementOutcome::Overflow };
        self.report(hash, key, change, delta >= 0);
        IncrementOutcome::Applied(change.new)
    }

    /// Tells the sketch and the candidate set that a count has changed.
    #[inline(always)]
    fn report(&mut self, hash: KeyHash, key: &[u8], change: CountChange, has_risen: bool) {
        let CountChange { entry_ref, old, new, member } = change;
        if self.trending.concerns(old, new) {
            self.trending.changed(&self.table, hash, key, old, new);
        }
        // Nearly every increment ends at one of these comparisons: a cold key in the first call, a hot key in the
        // second.
        if has_risen {
            if !member {
                if self.candidates.may_admit(new, key) {
                    self.candidates.consider(&mut self.table, entry_ref, hash, key);
                }
            } else if self.candidates.may_change_reads(old, new) {
                self.candidates.risen(&self.table, entry_ref, old);
            }
        } else if member {
            self.candidates.lowered(new);
        }
    }

    fn update_watch(&mut self) {
        self.is_watched = !self.scans.is_empty() || self.ordered.as_deref().is_some_and(Ordered::follows_changes);
    }

    #[cold]
    fn announce_increment(&mut self, &Increment { hash, key, delta }: &Increment<'_>, entry_ref: Option<EntryRef>) {
        let missing = KeyState { count: 0, deadline: None };
        let old = entry_ref.map_or(missing, |entry_ref| self.table.entry(entry_ref).key_state());
        if let Some(count) = old.count.checked_add(delta) {
            self.announce_change(hash, key, entry_ref, Some(KeyState { count, ..old }));
        }
    }

    /// Tells the scans, passes and ordered indexes that a key is about to change, or to be deleted if `new` is `None`.
    #[cold]
    fn announce_change(&mut self, hash: KeyHash, key: &[u8], entry_ref: Option<EntryRef>, new: Option<KeyState>) {
        let at = self.table.cursor_of(hash, key);
        let old = entry_ref.map(|entry_ref| self.table.entry(entry_ref).key_state());
        for scan in &mut self.scans {
            match (old, new) {
                (Some(old), None) => scan.save_deleted(at, key, old),
                _ => scan.save_old_state([at, self.table.cursor_in_page(hash)], key, old),
            }
        }
        let visible = |state: Option<KeyState>| Some(state.filter(|state| !self.is_hidden(state.deadline))?.count);
        let [old, new] = [old, new].map(visible);
        self.change_order(key, at, old, new);
    }

    /// The count of a key; `None` if it was never incremented.
    #[must_use]
    pub fn count(&self, hash: KeyHash, key: &[u8]) -> Option<i64> {
        self.table.find(hash, key).map(|entry_ref| self.table.entry(entry_ref).count)
    }

    /// Appends the count of each key. Faster than calling [`Counters::count`] for each, because lookups are batched.
    pub fn counts(&self, keys: &[(KeyHash, &[u8])], counts: &mut Vec<Option<i64>>) {
        self.look_up(keys, |entry| counts.push(entry.map(|entry| entry.count)));
    }

    /// Calls `each` with the table entry of each key, in order.
    #[inline]
    fn look_up(&self, keys: &[(KeyHash, &[u8])], mut each: impl FnMut(Option<TableEntry<'_>>)) {
        let mut lookups = Lookups::of(keys.len());
        for step in lookups.steps() {
            if let Some(number) = self.table.look_ahead_for(&mut lookups, step, |number| keys[number]) {
                let (hash, key) = keys[number];
                let entry_ref = self.table.finish(lookups.probe(number), hash, key);
                each(entry_ref.map(|entry_ref| self.table.entry(entry_ref)));
            }
        }
    }

    /// Calls `each` with the state of each key, in order. The keys must exist.
    fn look_up_keys(&self, keys: &PackedKeys, mut each: impl FnMut(KeyState)) {
        let hashed: Vec<_> = keys.iter().map(|key| (self.table.hashing().hash(key), key)).collect();
        self.table.charge(keys.len());
        self.look_up(&hashed, |entry| each(entry.expect("indexes and passes follow every delete").key_state()));
    }

    /// The `k` highest counts, exact; fewer if there are fewer keys. The caller must limit `k`. If the candidate set
    /// cannot certify that many, this scans the whole table first.
    pub fn top(&mut self, k: usize) -> Top {
        while self.continue_survey().is_some() {}
        self.candidates.top(&mut self.table, k)
    }

    /// One step of [`Counters::top`]. `None` if the read needs more steps. A step visits one page, or looks up a few
    /// thousand candidates besides the `k` that it returns.
    pub fn top_step(&mut self, k: usize) -> Option<Top> {
        if self.continue_survey().is_some() { None } else { self.candidates.top_step(&mut self.table, k) }
    }

    /// Like [`Counters::top_step`], but never scans the table. If the candidate set cannot certify that many keys, a
    /// table scan is under way afterwards, and [`Counters::run_maintenance_slice`] continues it.
    pub fn try_top(&mut self, k: usize) -> Option<Top> {
        if self.continue_survey().is_some() { None } else { self.candidates.try_top(&self.table, k) }
    }

    /// The keys whose counts rose most in a window that ends now, at most `k`. It begins with a minute, or, if more
    /// than an hour ago, with an hour, or, if more than a day ago, with a day.
    #[must_use]
    pub fn top_recent(&self, k: usize, window: RangeInclusive<UnixSeconds>) -> TrendingTop {
        self.trending.top(&self.table, k, window)
    }

    /// Begins [`Counters::top_recent`] in bounded steps. The answer shows this moment, whatever changes meanwhile.
    /// `None` if the read has to be tried again: another one is under way, or deferred work comes first.
    pub fn begin_trend_read(&mut self, k: usize, window: &RangeInclusive<UnixSeconds>) -> Option<TrendRead> {
        self.trending.begin_read(&self.table, k, window)
    }

    /// Does one step of a read of trending keys.
    pub fn continue_trend_read(&mut self, read: &TrendRead) -> TrendStep {
        self.trending.continue_read(&self.table, read)
    }

    /// Whether [`Counters::run_trend_step`] has work.
    #[must_use]
    pub fn has_trend_work(&self) -> bool {
        self.trending.has_deferred_work()
    }

    /// Whether that work includes a merge, which [`Counters::slices`] and [`Counters::divide`] would finish at once.
    #[must_use]
    pub fn is_merging_trends(&self) -> bool {
        self.trending.is_merging()
    }

    /// Does one step of the work that the trends have deferred. It changes no answer. Returns
    /// [`Counters::take_trend_work`].
    pub fn run_trend_step(&mut self) -> usize {
        self.trending.run_step(&self.table);
        self.take_trend_work()
    }

    /// The work for trends since the last call. A unit takes about as long as an increment in a batch.
    pub fn take_trend_work(&mut self) -> usize {
        self.trending.take_work()
    }

    /// Forgets all increases so far: time windows begin again with the last entry.
    pub fn reset_windows(&mut self) {
        self.trending.reset(&self.table);
    }

    /// How many keys table scans have visited for top-k reads since the last call.
    pub fn take_scanned_keys(&mut self) -> u64 {
        std::mem::take(&mut self.candidates.scanned_keys)
    }

    /// The work since the last call, in units of one increment in a batch. The callers of [`Counters::operate`], of
    /// lookups, scans and searches for due keys count these themselves.
    #[inline]
    pub fn take_work(&mut self) -> usize {
        self.table.take_work() + self.trending.take_work()
    }

    /// Whether [`Counters::run_maintenance_slice`] has work. Even a read that was answered may leave some.
    #[must_use]
    pub fn needs_maintenance(&self) -> bool {
        self.candidates.needs_maintenance() || self.table.needs_survey()
    }

    /// Does one slice of background work, about one page of it, if a table scan or a survey is under way. Returns
    /// whether there is more to do. It changes no answers, only how soon they are available.
    pub fn run_maintenance_slice(&mut self) -> bool {
        self.continue_survey().is_some() || self.candidates.run_maintenance_slice(&mut self.table)
    }

    /// Whether deletes or new deadlines have left memory that [`Counters::repack_page`] would free.
    #[inline]
    #[must_use]
    pub fn needs_repack(&self) -> bool {
        self.table.needs_repack()
    }

    /// Frees the gaps of one page. It changes no answer, but can change when the page splits, and so the scan order.
    pub fn repack_page(&mut self) {
        self.table.repack_page();
    }

    /// Begins a scan: a consistent snapshot of the current counters. `id` must differ from those of all other open
    /// scans.
    pub fn begin_scan(&mut self, id: u64) {
        self.begin_prefix_scan(id, &[]);
    }

    /// Like [`Counters::begin_scan`], for only the keys with a prefix. The scan uses an index by key if there is one.
    pub fn begin_prefix_scan(&mut self, id: u64, prefix: &[u8]) {
        debug_assert!(self.scans.iter().all(|scan| scan.id != id), "scan ids are unique");
        self.scans.push(Scan::begin(id, prefix).hiding(self.table.hidden_until()));
        self.update_watch();
    }

    /// Appends the keys of the scan's next page, with their counts as of the beginning of the scan. A scan that is not
    /// open is reported as lost.
    pub fn scan_page(&mut self, id: u64, keys: &mut PackedKeys, counts: &mut Vec<i64>) -> ScanProgress {
        self.scan_page_with_deadlines(id, keys, counts, &mut Vec::new())
    }

    /// Like [`Counters::scan_page`], and also appends the deadline of each key.
    pub fn scan_page_with_deadlines(
        &mut self,
        id: u64,
        keys: &mut PackedKeys,
        counts: &mut Vec<i64>,
        deadlines: &mut Vec<Option<UnixMillis>>,
    ) -> ScanProgress {
        self.continue_scan(id, |key, state| {
            keys.push(key);
            counts.push(state.count);
            deadlines.push(state.deadline);
        })
    }

    /// Ends a scan and frees its memory.
    pub fn end_scan(&mut self, id: u64) {
        self.scans.retain(|scan| scan.id != id);
        self.update_watch();
    }

    /// Bytes that the open scans use to remember old counts.
    #[must_use]
    pub fn scans_bytes(&self) -> usize {
        self.scans.iter().map(Scan::memory_bytes).sum()
    }

    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.table.len()
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of keys, and the sum of their counts.
    #[must_use]
    pub fn totals(&self) -> Totals {
        self.table.totals()
    }

    /// Bytes in use by the directory, pages and their indexes, blocks, keys out of line, and the candidate set.
    /// Not counted: the allocator's overhead, scans, ordered indexes, and the pool's free memory and symbol tables. Takes
    /// constant time.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        (self.table.memory_bytes() + self.candidates.memory_bytes() + self.trending.memory_bytes()) as u64
    }

    /// How many more bytes the counters would use without compression. Takes constant time.
    #[must_use]
    pub fn saved_bytes(&self) -> u64 {
        self.table.saved_bytes() as u64
    }

    /// The page at a cursor. Going from [`PageCursor::START`] along [`PageView::next`] visits pages in hash order and
    /// returns each key that existed at the start exactly once, even if increments are applied in between. Keys that
    /// were chosen to have nearly the same hash may be spread over several pages.
    #[must_use]
    pub fn page(&self, cursor: PageCursor) -> PageView<'_> {
        PageView { table: &self.table, page: self.table.page_at(cursor.0) }
    }

    /// All pages in hash order.
    pub fn pages(&self) -> impl Iterator<Item = PageView<'_>> {
        std::iter::successors(Some(self.page(PageCursor::START)), |page| page.next().map(|cursor| self.page(cursor)))
    }

    /// A hash of all keys, counts and deadlines. It does not depend on their order or memory layout, so replicas can
    /// compare it. Visits all keys.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.pages().flat_map(PageView::counters).map(Counter::digest).fold(0, u64::wrapping_add)
    }

    /// Checks the invariants of the table and the candidate set, and panics if one is violated. Visits all keys.
    pub fn invariants(&self) {
        self.table.invariants();
        self.index_invariants();
        if !self.table.needs_survey() {
            self.candidates.invariants(&self.table);
        }
    }
}
