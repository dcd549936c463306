//! A scan: a consistent snapshot of a shard's counters, read page by page while increments go on.
//!
//! It is copy-on-write: nothing is copied when a scan begins. Its cursor goes through the pages in order. Before a key
//! *ahead* of the cursor changes for the first time, its old count is saved, or that it did not exist. When the cursor
//! reaches the key's page, the scan returns the saved count instead of the current one. So memory use depends on how
//! many keys change ahead of the cursor, not on the size of the table. Beyond a limit the scan is lost, and reports
//! that. Several scans can be open, and each saves its own counts.
//!
//! **Why it is exact.** Call a key *passed* if its position in the page order is before the cursor. Cursors are page
//! boundaries, and a page boundary stays one for ever. So a page is passed as a whole or not at all, even after a
//! split. For every key that is not passed, at any time: if it has changed since the beginning, its old count is saved;
//! if not, the table still has that count. Both hold at the beginning, and every change is noted before it is made.
//! When the cursor reaches the key's page, the key is returned once, with its old count. Then it is passed, and later
//! changes do not matter.
//!
//! A deleted key is in no page, so its old count is saved with its position, and returned when the cursor passes that.
//!
//! All that is said here of a count also holds for a deadline.
//!
//! **Prefixes.** A scan with a prefix ignores all other keys. While the table has an index by key, the scan takes its
//! keys from there in ascending order, and the cursor stays at the start. A key is then passed once it is *listed*: not
//! greater than the last one taken. Deleted keys are returned at the end. If the index is dropped meanwhile, the cursor
//! goes through the pages for the keys that are not listed yet.

use std::collections::BTreeMap;

use super::compression::KEY_BUFFER;
use super::table::{Cursor, Table};
use super::work::VISITED_KEYS_PER_WORK;
use super::{Counters, IndexContext};
use dkc_mutant::mutant;
use dkc_types::ids::UnixMillis;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{KEY_BYTES_MAX, SCAN_CHANGES_BYTES_MAX};
use dkc_types::operation::KeyState;

/// Approximate memory for a saved count, without the bytes of the key.
const CHANGE_BYTES: usize = 80;

/// The progress of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanProgress {
    /// There are more pages.
    Partly,
    /// That was the last page.
    Whole,
    /// Too many keys have changed ahead of the cursor. The scan cannot continue.
    Lost,
}

/// An open scan.
pub(super) struct Scan {
    pub(super) id: u64,
    /// The next page to return; `None` after the last.
    cursor: Option<Cursor>,
    /// Old counts of the keys ahead of the cursor that have changed since the beginning. `None` if the key did not
    /// exist.
    before: BTreeMap<Box<[u8]>, Option<KeyState>>,
    /// Positions and old counts of the keys ahead of the cursor that have been deleted since the beginning, and do not
    /// exist now.
    deleted: BTreeMap<(Cursor, Box<[u8]>), KeyState>,
    bytes: usize,
    bytes_max: usize,
    /// Keys with a deadline up to this time were hidden when it began (`table/held_back.rs`).
    hidden_until: Option<UnixMillis>,
    wanted: Wanted,
    /// How many keys it has returned, and whether it has visited a page.
    returned: u64,
    has_visited_pages: bool,
}

/// The keys that a scan has yet to return, wherever they are.
#[derive(Clone)]
struct Wanted {
    prefix: Box<[u8]>,
    /// The last key that was taken from an index.
    listed: Option<Box<[u8]>>,
}

impl Wanted {
    #[inline]
    fn has(&self, key: &[u8]) -> bool {
        let is_listed = |listed: &[u8]| key <= listed && !mutant!("listed-keys-are-scanned-again");
        self.prefix.is_empty() || (key.starts_with(&self.prefix) && !self.listed.as_deref().is_some_and(is_listed))
    }
}

impl Counters {
    /// Calls `each` for the keys of a scan's next page, or for as many from the index.
    pub(super) fn continue_scan(&mut self, id: u64, each: impl FnMut(&[u8], KeyState)) -> ScanProgress {
        let Some(number) = self.scans.iter().position(|scan| scan.id == id) else { return ScanProgress::Lost };
        let scan = &self.scans[number];
        let wanted = scan.may_list(&self.table).then(|| scan.wanted.clone());
        let Some((keys, is_last)) = wanted.and_then(|wanted| self.list(&wanted.prefix, wanted.listed.as_deref()))
        else {
            return self.scans[number].page(&self.table, each);
        };
        let mut states = Vec::with_capacity(keys.len());
        self.look_up_keys(&keys, |state| states.push(state));
        self.scans[number].list(&self.table, (&keys, &states), is_last, each)
    }

    /// Notes that a scan has returned its last page. Scans with a prefix make the table build an index, and keep it.
    pub fn note_whole_scan(&mut self, id: u64, context: IndexContext<'_>) {
        if let Some(scan) = self.scans.iter().find(|scan| scan.id == id && !scan.wanted.prefix.is_empty()) {
            self.note_listing(scan.returned, !scan.has_visited_pages, context);
        }
    }
}

impl Scan {
    /// Begins a scan of the current counters whose keys have a prefix.
    pub(super) fn begin(id: u64, prefix: &[u8]) -> Scan {
        Scan {
            id,
            cursor: Some(Cursor::START),
            before: BTreeMap::new(),
            deleted: BTreeMap::new(),
            bytes: 0,
            bytes_max: SCAN_CHANGES_BYTES_MAX,
            hidden_until: None,
            wanted: Wanted { prefix: prefix.into(), listed: None },
            returned: 0,
            has_visited_pages: false,
        }
    }

    /// The same scan, without the keys whose deadlines are not after this time.
    pub(super) fn hiding(self, hidden_until: Option<UnixMillis>) -> Scan {
        Scan { hidden_until, ..self }
    }

    #[cfg(test)]
    pub(super) fn with_limit(id: u64, bytes_max: usize) -> Scan {
        Scan { bytes_max, ..Scan::begin(id, &[]) }
    }

    /// Bytes used for old counts.
    pub(super) fn memory_bytes(&self) -> usize {
        if self.is_lost() { 0 } else { self.bytes }
    }

    /// Saves the count of a key that is about to change; `None` if it does not exist yet. The key is at the first of
    /// the positions. It was at the second one before its page became a subtable.
    pub(super) fn save_old_state(&mut self, at: [Cursor; 2], key: &[u8], state: Option<KeyState>) {
        if !self.is_ahead(at[0], key) || self.before.contains_key(key) || mutant!("scan-shows-changes") {
            return;
        }
        // It may have been deleted, and is created again.
        let deleted = if self.deleted.is_empty() || state.is_some() { None } else { self.take_deleted(at, key) };
        self.bytes += key.len() + CHANGE_BYTES;
        self.before.insert(key.into(), deleted.or(state));
        self.forget_if_lost();
    }

    /// Saves the count of a key that is about to be deleted.
    pub(super) fn save_deleted(&mut self, at: Cursor, key: &[u8], state: KeyState) {
        if self.is_ahead(at, key)
            && let Some(state) = self.take_old_state(key).unwrap_or(Some(state))
            && !mutant!("scan-lacks-deleted-keys")
        {
            self.bytes += key.len() + CHANGE_BYTES;
            self.deleted.insert((at, key.into()), state);
            self.forget_if_lost();
        }
    }

    fn is_ahead(&self, at: Cursor, key: &[u8]) -> bool {
        self.cursor.is_some_and(|cursor| at >= cursor) && !self.is_lost() && self.wanted.has(key)
    }

    fn take_deleted(&mut self, at: [Cursor; 2], key: &[u8]) -> Option<KeyState> {
        let state = at.into_iter().find_map(|at| self.deleted.remove(&(at, key.into())))?;
        self.bytes -= key.len() + CHANGE_BYTES;
        Some(state)
    }

    /// Once the scan is lost, the saved counts are useless. `bytes` stays above the limit, which marks the scan as
    /// lost.
    fn forget_if_lost(&mut self) {
        if self.is_lost() {
            self.before = BTreeMap::new();
            self.deleted = BTreeMap::new();
        }
    }

    /// Calls `each` for the keys of the next page, with their states as of the beginning of the scan.
    fn page(&mut self, table: &Table, mut each: impl FnMut(&[u8], KeyState)) -> ScanProgress {
        let Some(cursor) = self.cursor else { return ScanProgress::Whole };
        if self.is_lost() {
            return ScanProgress::Lost;
        }

        let page = table.page_at(cursor);
        let mut buffer = KEY_BUFFER;
        for entry in page.offsets().map(|offset| page.entry(offset)) {
            let key = entry.key.decode(&mut buffer);
            if self.wanted.has(key) {
                self.return_present(key, entry.key_state(), &mut each);
            }
        }
        self.has_visited_pages = true;
        if !self.wanted.prefix.is_empty() {
            table.charge(1 + 2 * page.len() / VISITED_KEYS_PER_WORK);
        }

        // Deleted keys are in no page. They are returned when the cursor passes their position.
        self.cursor = table.end_of(page);
        while self.deleted.first_key_value().is_some_and(|((at, _), _)| self.cursor.is_none_or(|next| *at < next)) {
            self.return_deleted(&mut each);
        }
        self.progress()
    }

    fn progress(&self) -> ScanProgress {
        if self.cursor.is_some() { ScanProgress::Partly } else { ScanProgress::Whole }
    }

    /// Whether an index can supply its next keys. An index omits the keys that are hidden now.
    fn may_list(&self, table: &Table) -> bool {
        let is_at_start = self.cursor == Some(Cursor::START) && !self.is_lost();
        !self.wanted.prefix.is_empty() && is_at_start && self.hidden_until == table.hidden_until()
    }

    /// Like [`Scan::page`], for the next keys of an index and their current states.
    fn list(
        &mut self,
        table: &Table,
        (keys, states): (&PackedKeys, &[KeyState]),
        is_last: bool,
        mut each: impl FnMut(&[u8], KeyState),
    ) -> ScanProgress {
        keys.iter().zip(states).for_each(|(key, state)| self.return_present(key, *state, &mut each));
        if let Some(last) = keys.len().checked_sub(1) {
            self.wanted.listed = Some(keys.key(last).into());
        }
        if is_last {
            let deleted = self.deleted.len().min(table.page_keys_max() - keys.len());
            (0..deleted).for_each(|_| self.return_deleted(&mut each));
            self.cursor.take_if(|_| self.deleted.is_empty());
        }
        self.progress()
    }

    /// Returns a key of the table with the state that it had when the scan began. A key that is newer is left out.
    #[inline(always)]
    fn return_present(&mut self, key: &[u8], state: KeyState, each: &mut impl FnMut(&[u8], KeyState)) {
        let old_state = if self.before.is_empty() { None } else { self.take_old_state(key) };
        if let Some(state) = old_state.unwrap_or(Some(state)) {
            self.return_visible(key, state, each);
        }
    }

    /// Returns the first of the deleted keys.
    fn return_deleted(&mut self, each: &mut impl FnMut(&[u8], KeyState)) {
        if let Some(((_, key), state)) = self.deleted.pop_first() {
            self.bytes -= key.len() + CHANGE_BYTES;
            self.return_visible(&key, state, each);
        }
    }

    #[inline(always)]
    fn return_visible(&mut self, key: &[u8], state: KeyState, each: &mut impl FnMut(&[u8], KeyState)) {
        if !self.hidden_until.is_some_and(|until| state.is_due(until)) {
            self.returned += 1;
            each(key, state);
        }
    }

    fn take_old_state(&mut self, key: &[u8]) -> Option<Option<KeyState>> {
        let state = self.before.remove(key)?;
        self.bytes -= key.len() + CHANGE_BYTES;
        Some(state)
    }

    fn is_lost(&self) -> bool {
        self.bytes > self.bytes_max
    }
}

const _: () = assert!(SCAN_CHANGES_BYTES_MAX > KEY_BYTES_MAX + CHANGE_BYTES);

#[cfg(test)]
mod tests {
    use crate::scan::*;
    use crate::{CountersConfig, HashSecret, Increment};
    use dkc_types::ids::{HashRange, KeyHash};
    use dkc_types::prng::Prng;
    use dkc_types::update::Update;

    /// The counts when a scan began, and the keys and counts that it has returned since.
    type Reading = (BTreeMap<Vec<u8>, i64>, PackedKeys, Vec<i64>);

    /// A routing hash with few different values, so that many keys share one and pages become subtables.
    fn colliding_hash(_: u64, key: &[u8]) -> KeyHash {
        KeyHash(u64::from(key[0] % 7) << 61 | u64::from(key[0] % 3))
    }

    fn increment(prng: &mut Prng, counters: &mut Counters, route: fn(u64, &[u8]) -> KeyHash, keys: u64) {
        let batch: Vec<(Vec<u8>, i64)> = (0..1 + prng.below(20))
            .map(|_| (prng.below(keys).to_le_bytes()[..3].to_vec(), prng.below(2_000) as i64 - 900))
            .collect();
        let batch: Vec<Increment<'_>> =
            batch.iter().map(|(key, delta)| Increment { hash: route(0, key), key, delta: *delta }).collect();
        let update = if prng.chance(1, 4) { Update::Delete } else { Update::Add };
        counters.update(update, &batch, &mut Vec::new());
    }

    fn all(counters: &Counters) -> BTreeMap<Vec<u8>, i64> {
        let pages = counters.pages().flat_map(crate::PageView::counters);
        pages.map(|counter| (counter.key.to_vec(), counter.count)).collect()
    }

    #[test]
    fn a_scan_returns_a_point_in_time_view_despite_concurrent_writes() {
        for seed in 0..300 {
            let mut prng = Prng::new(seed);
            let route = if seed % 2 == 0 { KeyHash::of } else { colliding_hash };
            let all_hashes = HashRange::ALL;
            let setup = CountersConfig {
                secret: HashSecret([seed, 7]),
                page_keys_max: 8,
                compression: crate::tests::compression_of(seed),
                ..CountersConfig::new(all_hashes, 0, 4)
            };
            let mut counters = Counters::with_hash(setup, route);
            let keys = 1 + prng.below(400);
            for _ in 0..prng.below(60) {
                increment(&mut prng, &mut counters, route, keys);
            }
            let expected = all(&counters);
            counters.begin_scan(1);
            let (mut packed, mut counts) = (PackedKeys::default(), Vec::new());
            // A second scan begins at some point, with the counts of that time.
            let mut other: Option<Reading> = None;
            let busy = prng.below(4);
            loop {
                for _ in 0..prng.below(1 + 3 * busy) {
                    increment(&mut prng, &mut counters, route, 2 * keys);
                }
                if other.is_none() && prng.chance(1, 4) {
                    other = Some((all(&counters), PackedKeys::default(), Vec::new()));
                    counters.begin_scan(2);
                }
                if let Some((_, packed, counts)) = other.as_mut().filter(|_| prng.chance(1, 2)) {
                    assert_ne!(
                        counters.scan_page(2, packed, counts),
                        ScanProgress::Lost,
                        "seed {seed}: the limit is far"
                    );
                }
                match counters.scan_page(1, &mut packed, &mut counts) {
                    ScanProgress::Partly => {}
                    ScanProgress::Whole => break,
                    ScanProgress::Lost => panic!("seed {seed}: the limit is far"),
                }
            }
            if let Some((expected, mut packed, mut counts)) = other {
                while counters.scan_page(2, &mut packed, &mut counts) == ScanProgress::Partly {
                    increment(&mut prng, &mut counters, route, 2 * keys);
                }
                let shown: BTreeMap<Vec<u8>, i64> = packed.iter().map(<[u8]>::to_vec).zip(counts).collect();
                assert_eq!((shown.len(), &shown), (packed.len(), &expected), "seed {seed}: the second one");
            }
            let shown: BTreeMap<Vec<u8>, i64> = packed.iter().map(<[u8]>::to_vec).zip(counts).collect();
            assert_eq!((shown.len(), &shown), (packed.len(), &expected), "seed {seed}");
            for scan in &counters.scans {
                assert_eq!((scan.bytes, scan.before.len()), (0, 0), "seed {seed}: nothing is remembered for nothing");
            }
        }
    }

    #[test]
    fn a_scan_that_forgets_changes_is_noticed() {
        for mutant in ["scan-shows-changes", "scan-lacks-deleted-keys"] {
            dkc_testkit::mutant::assert_caught(mutant, a_scan_returns_a_point_in_time_view_despite_concurrent_writes);
        }
    }

    #[test]
    fn a_scan_that_cannot_remember_all_changes_is_lost_and_holds_nothing() {
        let mut counters =
            Counters::new(CountersConfig { page_keys_max: 8, ..CountersConfig::new(HashRange::ALL, 0, 4) });
        let mut prng = Prng::new(1);
        for _ in 0..50 {
            increment(&mut prng, &mut counters, KeyHash::of, 1_000);
        }
        counters.scans.push(Scan::with_limit(1, 1_000));
        counters.update_watch();
        let (mut keys, mut counts) = (PackedKeys::default(), Vec::new());
        assert_eq!(counters.scan_page(1, &mut keys, &mut counts), ScanProgress::Partly);
        for _ in 0..20 {
            increment(&mut prng, &mut counters, KeyHash::of, 1_000);
        }
        let shown = counts.len();
        assert_eq!(counters.scan_page(1, &mut keys, &mut counts), ScanProgress::Lost);
        assert_eq!(counts.len(), shown);
        assert!(counters.scans[0].before.is_empty() && counters.scans_bytes() == 0);
        counters.end_scan(1);
        assert_eq!(counters.scan_page(1, &mut keys, &mut counts), ScanProgress::Lost);
    }
}
