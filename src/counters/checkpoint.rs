//! Saves pages to a checkpoint, and restores counters from one. A checkpoint is what Raft calls a snapshot.
//!
//! A saved page consists of its position in the page order, the index a of the last log entry that had been applied to
//! it, and its counters in storage order. The flags of the candidate set are not restored. The highest keys are
//! selected again while the pages are restored, because a fuzzy checkpoint saves its pages at different log indexes
//! (rule C2).
//!
//! The pages are saved one by one while increments go on, so each has its own a. When the rest of the log is replayed,
//! [`AppliedUpTo`] says which entries a page already includes, and its keys skip those. It is looked up by a key's
//! position in the page order and not by its current page, so pages that have split since keep the right a (rule C6).

use std::cmp::Ordering;

use super::table::checkpoint::TableRestore;
use super::table::{Cursor, Table};
use super::top::{CandidateSet, Selection};
use super::trending::Trending;
use super::{Counters, CountersConfig, HashSecret, Hashing, Increment, KEY_BUFFER, PageView, RoutingHash};
use crate::EntryState;
use crate::archive::{
    ArchivedDeadlinePagePiece, ArchivedPageImage, DeadlinePagePiece, HAS_RATE, NO_DEADLINE, PageImage, SlicePiece,
};
use dkc_mutant::mutant;
use dkc_types::ids::{HashRange, Index, KeyHash, UnixMillis};
use dkc_types::throttle::Rate;

pub use super::table::checkpoint::{DirectorySizeCheck, Extent};

/// Trending slices in a checkpoint, at most: twice as many minutes, hours and days as are kept, and the open one.
const SLICES_MAX: usize = 1 + 2 * (60 + 24 + 30);

impl PageView<'_> {
    /// The part of the page order that the page covers.
    #[must_use]
    pub fn extent(self) -> Extent {
        self.table.extent(self.page)
    }

    /// Calls `each` with the key and the count of every counter, in storage order.
    pub fn for_each(self, mut each: impl FnMut(&[u8], i64)) {
        let mut buffer = KEY_BUFFER;
        for offset in self.page.offsets() {
            let entry = self.page.entry(offset);
            each(entry.key.decode(&mut buffer), entry.count);
        }
    }

    /// Copies the page as it is in memory into `image`, whose buffers are used again. Returns false if the page needs
    /// [`PageView::save`]: it is plain or very small, belongs to a subtable, or has keys out of line.
    #[must_use]
    pub fn save_image(self, applied: Index, image: &mut PageImage) -> bool {
        image.applied = applied.0;
        self.page.save_image(image)
    }

    /// Copies the page into `piece`, whose buffers are used again. The column of deadlines stays empty if no key has
    /// one.
    pub fn save(self, applied: Index, piece: &mut DeadlinePagePiece) {
        let DeadlinePagePiece { page, deadlines } = piece;
        let extent = self.extent();
        page.position = extent.position;
        page.depth = extent.depth;
        page.applied = applied.0;
        page.crowded = u8::from(extent.second.is_some());
        (page.second, page.second_depth) = extent.second.unwrap_or_default();

        page.key_lengths.clear();
        page.keys.clear();
        page.counts.clear();
        deadlines.clear();
        self.for_each(|key, count| {
            page.key_lengths.push(key.len() as u16);
            page.keys.extend_from_slice(key);
            page.counts.push(count);
        });
        if !self.page.deadlines().is_empty() && !mutant!("deadlines-not-saved") {
            let mut rates = Vec::new();
            for entry in self.page.offsets().map(|offset| self.page.entry(offset)) {
                let rate = entry.rate.filter(|_| !mutant!("rates-not-saved"));
                deadlines
                    .push(entry.deadline.map_or(NO_DEADLINE, |deadline| deadline.0 | rate.map_or(0, |_| HAS_RATE)));
                rates.extend(rate.map(Rate::numbers));
            }
            deadlines.extend(rates.as_flattened());
        }
    }
}

impl ArchivedPageImage {
    /// The part of the page order that the page covers.
    #[must_use]
    pub fn extent(&self) -> Extent {
        Extent { position: self.position.to_native(), depth: self.depth.to_native(), second: None }
    }
}

impl ArchivedDeadlinePagePiece {
    /// The counters, as keys and states.
    ///
    /// # Errors
    /// The columns have contradictory lengths, or a rate is out of range.
    pub fn counters(&self) -> Result<impl Iterator<Item = (&[u8], EntryState)>, &'static str> {
        const LENGTHS: &str = "the columns of a page have contradictory lengths";
        let has_rate = |word: u64| word != NO_DEADLINE && word & HAS_RATE != 0;
        let (deadlines, rates) = self.deadlines.split_at_checked(self.page.counts.len()).ok_or(LENGTHS)?;
        if rates.len() != 2 * deadlines.iter().filter(|word| has_rate(word.to_native())).count() {
            return Err(LENGTHS);
        }
        let mut rates = rates.as_chunks().0.iter().map(|pair| Rate::of_numbers(pair.map(|word| word.to_native())));
        if rates.clone().any(|rate| rate.is_none()) {
            return Err("the rate of a token bucket is out of range");
        }
        Ok(self.page.counters()?.zip(deadlines).map(move |((key, count), word)| {
            let word = word.to_native();
            let deadline = (word != NO_DEADLINE).then_some(UnixMillis(word & !HAS_RATE));
            let rate = if has_rate(word) { rates.next().flatten() } else { None };
            (key, EntryState { count, deadline, rate })
        }))
    }
}

/// For each part of a restored table: the last log entry that had been applied when its page was saved.
#[derive(Debug, Default)]
pub struct AppliedUpTo {
    /// The start of each part and its log index, in ascending order. The first part begins at the start of the table.
    parts: Vec<(Cursor, Index)>,
}

impl AppliedUpTo {
    /// Whether all pages were saved between these two entries.
    #[must_use]
    pub fn lies_within(&self, first: Index, last: Index) -> bool {
        self.parts.iter().all(|(_, applied)| (first..=last).contains(applied))
    }

    fn at(&self, cursor: Cursor) -> Index {
        let after = self.parts.partition_point(|(start, _)| *start <= cursor);
        after.checked_sub(1).map_or(Index(0), |place| self.parts[place].1)
    }
}

impl Counters {
    /// Whether the saved pages of these keys already include this log entry. `includes` has room for all answers.
    /// Replay asks for all entries in order.
    pub fn already_include(
        &self,
        applied: &AppliedUpTo,
        increments: &[Increment<'_>],
        index: Index,
        includes: &mut [bool],
    ) {
        increments.iter().for_each(|increment| self.table.page_of(increment.hash, increment.key).prefetch());
        for (increment, includes) in increments.iter().zip(includes) {
            *includes = self.already_includes(applied, increment.hash, increment.key, index);
        }
    }

    /// Like [`Counters::already_include`], for one key.
    #[must_use]
    pub fn already_includes(&self, applied: &AppliedUpTo, hash: KeyHash, key: &[u8], index: Index) -> bool {
        // A restored page was last changed when it was saved. After that only later entries change it, in order.
        match self.table.page_of(hash, key).changed().cmp(&index) {
            Ordering::Less => false,
            Ordering::Greater => true,
            // Either it was saved then, or another increment of this entry has changed it.
            Ordering::Equal => applied.at(self.table.cursor_of(hash, key)) >= index,
        }
    }

    /// The key of the secret hash. It decides the order of pages in subtables.
    #[must_use]
    pub fn secret(&self) -> HashSecret {
        self.table.hashing().secret()
    }

    /// The check for a checkpoint of these counters, before its first page.
    #[must_use]
    pub fn directory_size_check(&self) -> DirectorySizeCheck {
        DirectorySizeCheck::after_splits(self.table.hashing().splits())
    }

    /// Number of pages.
    #[must_use]
    pub fn page_count(&self) -> usize {
        self.table.page_count()
    }

    /// The sketch of trending keys, as it is now. Cheap, unless [`Counters::is_merging_trends`].
    pub fn slices(&self) -> impl Iterator<Item = SlicePiece> + use<> {
        self.trending.pieces(&self.table)
    }

    /// All entries that a checkpoint spans have been replayed.
    pub fn end_replay(&mut self) {
        let lowest = self.trending.lowest();
        if let Some(trending) = self.trending_at_end.take()
            && !mutant!("slices-at-the-end-ignored")
        {
            self.trending = trending;
        }
        self.trending.resume(lowest);
    }
}

const SURPLUS_PAGE: &str = "pages are missing, overlapping or repeated";

/// Restores counters from the pages of a checkpoint.
pub struct CountersRestore {
    setup: CountersConfig,
    /// The pages so far and their highest keys. `None` after the last page.
    loading: Option<(TableRestore, Selection)>,
    /// The restored table. An error until its last page is loaded.
    loaded: Result<(Table, CandidateSet), &'static str>,
    applied: AppliedUpTo,
    /// The lowest count, if below 0.
    lowest: i64,
    slices: Vec<SlicePiece>,
    /// The sketch of `slices`, if it is built already.
    trending: Option<Trending>,
}

impl CountersRestore {
    /// Begins without pages. `setup` must have the secret with which the pages were saved.
    #[must_use]
    pub fn new(setup: CountersConfig) -> CountersRestore {
        let route = setup.route();
        CountersRestore::hashed_by(setup, route)
    }

    pub(super) fn hashed_by(setup: CountersConfig, route: RoutingHash) -> CountersRestore {
        let hashing = Hashing::of_shard(&setup, route);
        let pages = TableRestore::new(hashing, setup.pool.clone(), setup.page_keys_max, setup.compression);
        CountersRestore {
            loading: Some((pages, Selection::new(&setup))),
            loaded: Err("the last pages are missing"),
            setup,
            applied: AppliedUpTo::default(),
            lowest: 0,
            slices: Vec::new(),
            trending: None,
        }
    }

    /// Adds the next page in page order. It has `keys` counters.
    ///
    /// # Errors
    /// It is not the next page, or its counters cannot belong to it.
    pub fn page<'a, S: Into<EntryState>>(
        &mut self,
        extent: Extent,
        applied: Index,
        keys: usize,
        counters: impl Iterator<Item = (&'a [u8], S)>,
    ) -> Result<(), &'static str> {
        let (pages, best) = self.loading.as_mut().ok_or(SURPLUS_PAGE)?;
        let lowest = &mut self.lowest;
        let counters = counters.map(|(key, state)| (key, state.into()));
        let counters = counters.inspect(|(key, state): &(&[u8], EntryState)| {
            *lowest = (*lowest).min(state.count);
            best.offer(state.count, key);
        });
        let start = pages.push(extent, applied, keys, counters)?;
        self.end_page(start, applied);
        Ok(())
    }

    /// Like [`CountersRestore::page`], for an image.
    ///
    /// # Errors
    /// It is malformed or not the next page, or its counters cannot belong to it.
    pub fn image(&mut self, image: &ArchivedPageImage) -> Result<(), &'static str> {
        let (pages, best) = self.loading.as_mut().ok_or(SURPLUS_PAGE)?;
        let start = pages.push_image(image, |key, state| {
            self.lowest = self.lowest.min(state.count);
            best.offer(state.count, key);
        })?;
        self.end_page(start, Index(image.applied.to_native()));
        Ok(())
    }

    /// Completes the table with its last page. A checkpoint may have thousands of tables: their selections must not
    /// pile up in memory, nor be admitted in one step.
    fn end_page(&mut self, start: Cursor, applied: Index) {
        self.applied.parts.push((start, applied));
        if let Some((pages, best)) = self.loading.take_if(|(pages, _)| pages.missing_before(None).is_none()) {
            self.loaded = pages.finish().map(|mut table| {
                let candidates = best.finish(&self.setup, &mut table);
                (table, candidates)
            });
        }
    }

    /// Whether the table has all its pages.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.loading.is_none()
    }

    /// Adds empty pages in the place of lost ones: up to the page `until`, or to the end of the table. Returns the
    /// parts of the shard's `range` that they cover.
    ///
    /// # Errors
    /// No such page can exist.
    pub fn fill_gap(
        &mut self,
        until: Option<Extent>,
        applied: Index,
        range: HashRange,
    ) -> Result<Vec<HashRange>, &'static str> {
        let mut hashes = Vec::new();
        while let Some((pages, _)) = &self.loading
            && let Some(extent) = pages.missing_before(until)
        {
            hashes.extend(pages.hashes_of(extent, range));
            self.page(extent, applied, 0, std::iter::empty::<(&[u8], i64)>())?;
        }
        Ok(hashes)
    }

    /// Adds the next slice of the sketch of trending keys.
    ///
    /// # Errors
    /// There are too many.
    pub fn slice(&mut self, slice: SlicePiece) -> Result<(), &'static str> {
        if self.slices.len() >= SLICES_MAX {
            return Err("there are too many slices of recent rises");
        }
        self.slices.push(slice);
        self.trending = None;
        Ok(())
    }

    /// Builds the sketch now, so that the end of a checkpoint need not build those of all tables.
    /// [`CountersRestore::finish`] reports invalid slices.
    pub fn end_slices(&mut self) {
        self.trending = Trending::of_pieces(self.setup.sketch_members_max, &self.slices).ok();
    }

    /// Whether there are slices already. Pages come before them.
    #[must_use]
    pub fn has_slices(&self) -> bool {
        !self.slices.is_empty()
    }

    /// Returns the counters, and what each page already includes, for replaying the rest of the log. After that,
    /// [`Counters::end_replay`] has to be called.
    ///
    /// # Errors
    /// The pages do not form a complete table.
    pub fn finish(self) -> Result<(Counters, AppliedUpTo), &'static str> {
        let (table, candidates) = self.loaded?;
        let trending = Trending::paused(self.setup.sketch_members_max, self.lowest);
        let at_end =
            self.trending.map_or_else(|| Trending::of_pieces(self.setup.sketch_members_max, &self.slices), Ok)?;
        let trending_at_end = if self.slices.is_empty() { None } else { Some(at_end) };
        let counters = Counters {
            table,
            candidates,
            scans: Vec::new(),
            ordered: None,
            is_watched: false,
            trending,
            trending_at_end,
            entry_millis: None,
        };
        Ok((counters, self.applied))
    }

    /// The counters of a table of a namespace. Without pages if it was gone when its turn came.
    ///
    /// # Errors
    /// The pages do not form a complete table.
    pub fn finish_table(self, is_gone: bool) -> Result<(Counters, AppliedUpTo), &'static str> {
        if !is_gone {
            return self.finish();
        }
        Ok((Counters::new(self.setup), AppliedUpTo::default()))
    }
}

#[cfg(test)]
mod tests {
    use crate::checkpoint::*;
    use crate::{HashSecret, IncrementOutcome, PageCursor, Pool};
    use dkc_testkit::mutant;
    use dkc_types::ids::{HashRange, KeyHash};
    use dkc_types::prng::Prng;
    use dkc_types::update::Update;

    struct Image {
        extent: Extent,
        applied: Index,
        counters: Vec<(Vec<u8>, i64)>,
    }

    fn take(page: PageView<'_>, applied: Index) -> Image {
        let mut counters = Vec::new();
        page.for_each(|key, count| counters.push((key.to_vec(), count)));
        Image { extent: page.extent(), applied, counters }
    }

    fn setup(keys_max: usize) -> CountersConfig {
        let hashes = HashRange::ALL;
        CountersConfig {
            page_keys_max: keys_max,
            secret: HashSecret([3, 4]),
            pool: Pool::default(),
            ..CountersConfig::new(hashes, 9, 4)
        }
    }

    fn restoring(images: &[Image], keys_max: usize) -> Result<CountersRestore, &'static str> {
        let mut restoring = CountersRestore::new(setup(keys_max));
        for image in images {
            let counters = image.counters.iter().map(|(key, count)| (&key[..], *count));
            restoring.page(image.extent, image.applied, image.counters.len(), counters)?;
        }
        Ok(restoring)
    }

    fn restored(images: &[Image], keys_max: usize) -> Result<(Counters, AppliedUpTo), &'static str> {
        restoring(images, keys_max)?.finish()
    }

    /// Random increments, one per log entry. The lowest delta stands for a delete. The first entry has index 1.
    fn history(seed: u64, keys: u64, entries: u64) -> Vec<(Vec<u8>, i64)> {
        let mut prng = Prng::new(seed);
        (0..entries)
            .map(|_| {
                let delta = match prng.below(12) {
                    0 => i64::MAX - prng.below(3) as i64,
                    1 => i64::MIN,
                    _ => prng.below(600) as i64 - 200,
                };
                (format!("key {}", prng.below(keys)).into_bytes(), delta)
            })
            .collect()
    }

    fn apply(
        counters: &mut Counters,
        index: u64,
        (key, delta): &(Vec<u8>, i64),
        up_to: Option<&AppliedUpTo>,
    ) -> IncrementOutcome {
        let increment = Increment { hash: KeyHash::of(9, key), key, delta: *delta };
        if let Some(up_to) = up_to {
            let mut includes = [false];
            counters.already_include(up_to, &[increment], Index(index), &mut includes);
            let place = counters.table.cursor_of(increment.hash, key);
            assert_eq!(includes[0], up_to.at(place) >= Index(index), "the page knows what it was saved with");
            if includes[0] {
                return IncrementOutcome::Applied(0);
            }
        }
        let mut outcomes = Vec::new();
        counters.begin_entry(Index(index), None);
        let update = if *delta == i64::MIN { Update::Delete } else { Update::Add };
        counters.update(update, &[increment], &mut outcomes);
        outcomes[0]
    }

    /// Tests the proof in `store::checkpoint`: saves pages between increments, restores them and replays the rest of
    /// the log.
    #[test]
    fn pages_saved_during_increments_and_the_rest_of_the_log_restore_the_counters() {
        for seed in 0..150 {
            let mut prng = Prng::new(seed);
            let (keys, keys_max) = (1 + prng.below(200), 1 + prng.below(6) as usize);
            let history = history(seed, keys, 600);
            let (start, pace) = (prng.below(400), 1 + prng.below(4));
            let mut live = Counters::new(setup(keys_max));
            let mut images = Vec::new();
            let mut cursor = Some(PageCursor::START);
            for (index, entry) in (1..).zip(&history) {
                apply(&mut live, index, entry, None);
                if let Some(at) = cursor.filter(|_| index > start && index % pace == 0) {
                    let page = live.page(at);
                    images.push(take(page, Index(index)));
                    cursor = page.next();
                }
            }
            if cursor.is_some() {
                continue;
            }
            let (mut again, up_to) = restored(&images, keys_max).expect("the images of a walk tile the table");
            again.candidates.invariants(&again.table);
            for (index, entry) in (1..).zip(&history).skip(start as usize) {
                apply(&mut again, index, entry, Some(&up_to));
            }
            assert_eq!(again.digest(), live.digest(), "seed {seed}");
            again.invariants();
            assert_eq!(again.top(10), live.top(10), "seed {seed}");
        }
    }

    /// C2: a key that rose after other pages were saved, but before its own page was, is found among the highest.
    #[test]
    fn the_highest_keys_are_found_again() {
        let mut live = Counters::new(setup(4));
        let history: Vec<_> = (0..200u64).map(|number| (number.to_be_bytes().to_vec(), number as i64)).collect();
        for (index, entry) in (1..).zip(&history) {
            apply(&mut live, index, entry, None);
        }
        let mut images: Vec<Image> = live.pages().map(|page| take(page, Index(200))).collect();
        let last = images.last_mut().expect("there are pages");
        last.applied = Index(201);
        last.counters[0].1 += 1_000_000;
        let risen = last.counters[0].0.clone();
        let (mut again, up_to) = restored(&images, 4).expect("whole");
        assert_eq!(apply(&mut again, 201, &(risen.clone(), 1_000_000), Some(&up_to)), IncrementOutcome::Applied(0));
        assert_eq!(again.top(1).keys.key(0), risen);
        assert_eq!(again.take_scanned_keys(), 0);
        again.invariants();
        let mutant = mutant::caught_here("candidates-of-some-pages");
        let (mut wrong, _) = mutant::with(mutant, || restored(&images, 4)).expect("whole");
        assert_ne!(wrong.top(1).keys.key(0), risen, "the test notices the bug");
    }

    /// C6: pages that do not cover the table exactly once are refused.
    #[test]
    fn a_missing_a_repeated_and_a_misplaced_page_are_refused() {
        let mut live = Counters::new(setup(3));
        for (index, entry) in (1..).zip(&history(5, 100, 300)) {
            apply(&mut live, index, entry, None);
        }
        let images = || live.pages().map(|page| take(page, Index(300))).collect::<Vec<_>>();
        let count = images().len();
        assert!(count > 20 && restored(&images(), 3).is_ok());
        for place in 0..count {
            let mut missing = images();
            missing.remove(place);
            assert!(restored(&missing, 3).is_err(), "without page {place}");
            let mut repeated = images();
            repeated.insert(place, take(live.pages().nth(place).expect("a page"), Index(300)));
            assert!(restored(&repeated, 3).is_err(), "page {place} twice");
            let mut moved = images();
            if let Some(counter) = moved[place].counters.pop() {
                moved[(place + 1) % count].counters.push(counter);
                assert!(restored(&moved, 3).is_err(), "a counter of page {place} in another");
            }
        }
        let mut twice = images();
        let full = twice.iter().position(|image| (1..3).contains(&image.counters.len())).expect("a page with room");
        let again = twice[full].counters[0].clone();
        twice[full].counters.push(again);
        assert!(restored(&twice, 3).is_err());
    }

    #[test]
    fn pages_of_subtables_are_restored() {
        let same = |_: u64, _: &[u8]| KeyHash(5);
        let mut live = Counters::with_hash(setup(3), same);
        let key = |number: u64| number.to_be_bytes();
        let mut outcomes = Vec::new();
        for number in 0..200 {
            live.apply_batch(&[Increment { hash: KeyHash(5), key: &key(number), delta: 1 }], &mut outcomes);
        }
        let hashing = Hashing::new(HashRange::ALL, 9, HashSecret([3, 4]), same);
        let mut pages = TableRestore::new(hashing, Pool::default(), 3, None);
        for page in live.pages() {
            let image = take(page, Index(1));
            let counters = image.counters.iter().map(|(key, count)| (&key[..], (*count).into()));
            pages.push(image.extent, image.applied, image.counters.len(), counters).expect("the next page");
        }
        let table = pages.finish().expect("whole");
        table.invariants();
        assert_eq!(table.len(), 200);
    }

    #[test]
    fn a_gap_has_the_hashes_of_its_pages_and_leaves_the_other_keys() {
        let colliding: RoutingHash = |seed, key| KeyHash(KeyHash::of(seed, key).0 & 3 << 62);
        for (route, is_exact) in [(KeyHash::of as RoutingHash, true), (colliding, false)] {
            let mut live = Counters::with_hash(setup(3), route);
            for key in (0..60u64).map(u64::to_be_bytes) {
                live.apply_batch(&[Increment { hash: route(9, &key), key: &key, delta: 1 }], &mut Vec::new());
            }
            let images: Vec<_> = live.pages().map(|page| take(page, Index(1))).collect();
            for lost in (0..images.len()).map(|first| first..=first + first % 3) {
                let (mut restoring, mut gaps, mut kept) = (CountersRestore::hashed_by(setup(3), route), Vec::new(), 0);
                let all = HashRange::ALL;
                for (_, image) in images.iter().enumerate().filter(|(place, _)| !lost.contains(place)) {
                    gaps.extend(restoring.fill_gap(Some(image.extent), Index(1), all).unwrap());
                    let counters = image.counters.iter().map(|(key, count)| (&key[..], *count));
                    restoring.page(image.extent, image.applied, image.counters.len(), counters).unwrap();
                    kept += image.counters.len() as u64;
                }
                gaps.extend(restoring.fill_gap(None, Index(1), all).unwrap());
                assert_eq!(restoring.finish().unwrap().0.len(), kept);
                for (place, image) in images.iter().enumerate().filter(|(place, _)| is_exact || lost.contains(place)) {
                    for hash in image.counters.iter().map(|(key, _)| route(9, key)) {
                        assert_eq!(gaps.iter().any(|gap| gap.contains(hash)), lost.contains(&place));
                    }
                }
            }
        }
    }

    /// They would be counted, but no lookup would find them.
    #[test]
    fn keys_of_another_subtable_are_refused() {
        let fits = |key: u64| {
            let extent = Extent { position: 0, depth: 1, second: Some((0, 0)) };
            let key = key.to_be_bytes();
            CountersRestore::new(setup(3)).page(extent, Index(1), 1, [(&key[..], 1i64)].into_iter()).is_ok()
        };
        let fitting = (0..100).filter(|&key| fits(key)).count();
        assert!((20..80).contains(&fitting), "{fitting} of 100 keys belong to one half");
    }

    #[test]
    fn directories_out_of_proportion_are_refused() {
        // Each page covers half of what is left, so a few pages need a deep directory.
        let image = |position, depth| Image {
            extent: Extent { position, depth, second: None },
            applied: Index(1),
            counters: Vec::new(),
        };
        let chain = |deepest: u32| {
            let halves = (1..=deepest).rev().map(|depth| image(1 << (u64::BITS - depth), depth));
            std::iter::once(image(0, deepest)).chain(halves).collect::<Vec<Image>>()
        };
        assert!(restored(&chain(3), 3).is_ok());
        assert!(restored(&chain(60), 3).is_err());
    }

    /// Each subtable alone is within the limit for all pages, but together they would need far too much memory.
    #[test]
    fn many_deep_subtables_are_refused() {
        const PREFIXES: u32 = 64;
        for (subtables, deepest, fine) in [(1, 20, true), (2, 20, false), (PREFIXES, 20, false), (PREFIXES, 10, true)] {
            let extents = (0..PREFIXES).flat_map(|number| {
                let position = u64::from(number) << (u64::BITS - PREFIXES.ilog2());
                let halves = (1..=deepest).rev().map(|depth| Some((1 << (u64::BITS - depth), depth)));
                let subtable: Vec<_> = std::iter::once(Some((0, deepest))).chain(halves).collect();
                let seconds = if number < subtables { subtable } else { vec![None] };
                seconds.into_iter().map(move |second| Extent { position, depth: PREFIXES.ilog2(), second })
            });
            let mut proportion = DirectorySizeCheck::default();
            let mut restoring = CountersRestore::new(setup(3));
            for extent in extents {
                proportion.note(extent);
                restoring.page(extent, Index(1), 0, std::iter::empty::<(&[u8], i64)>()).expect("the next page");
            }
            assert_eq!(
                (proportion.is_within_limit(), restoring.finish().is_ok()),
                (fine, fine),
                "{subtables} subtables of {deepest}"
            );
        }
        let mut proportion = DirectorySizeCheck::default();
        proportion.note(Extent { position: 0, depth: 0, second: Some((0, u64::BITS)) });
        assert!(!proportion.is_within_limit(), "no directory is that deep");
    }
}
