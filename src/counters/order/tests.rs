//! Reads by rank and by prefix compared with a sorted model, and the life of an index.

use std::collections::BTreeMap;

use super::reads::{PASS_ROWS_MAX, first_margin};
use crate::tests::compression_of;
use crate::*;
use dkc_testkit::mutant::assert_caught;
use dkc_types::held_back::{Jump, Jumps};
use dkc_types::ids::{HashRange, Micros};
use dkc_types::limits::{INDEX_IDLE_MICROS_MAX, PREFIX_KEYS_MAX, SCANS_BEFORE_INDEX};
use dkc_types::prng::Prng;
use dkc_types::ranking::{
    Anchor, Around, Place, Positions, PrefixRows, RankQuery, RankWindow, TieOrder, Wanted, model,
};
use dkc_types::update::Bounds;

type Rows = BTreeMap<Vec<u8>, KeyState>;

/// A routing hash with few values, which also depend on the order of the keys. Pages become subtables, and are poor
/// samples.
fn colliding_hash(_: u64, key: &[u8]) -> KeyHash {
    KeyHash(u64::from(key[0] % 7) << 61 | u64::from(key[0] % 3))
}

#[derive(Debug)]
enum Query {
    Rank(RankQuery),
    Top(usize),
    Ranking(TieOrder, Wanted),
    Prefix(Vec<u8>, usize),
}

/// A read that is under way.
struct Reader {
    query: Query,
    progress: OrderedRead,
    /// The counts that the key of its anchor has had since it began.
    anchor_counts: Vec<i64>,
    /// Whether the keys of its prefix were too many at some time.
    was_too_many: bool,
}

/// A scan with a prefix: what it has to return, and what it has returned.
struct Listing {
    id: u64,
    expected: Rows,
    returned: Rows,
}

/// A table, its model, and the reads that are under way.
struct Subject {
    seed: u64,
    prng: Prng,
    config: CountersConfig,
    route: RoutingHash,
    counters: Counters,
    ledger: IndexLedger,
    model: Rows,
    /// Keys with a deadline up to this time are hidden. It is also the time of the entries.
    now: u64,
    is_holding_back: bool,
    key_count: u64,
    count_spread: u64,
    readers: Vec<Reader>,
    listings: Vec<Listing>,
}

impl Subject {
    fn new(seed: u64) -> Subject {
        let mut prng = Prng::new(seed);
        let config = CountersConfig {
            secret: HashSecret([seed, 7]),
            page_keys_max: [2, 5, 16, 150][prng.below(4) as usize],
            compression: compression_of(seed),
            pool: Pool::borrowed(),
            ..CountersConfig::new(HashRange::ALL, 0, 4)
        };
        let route = if seed % 5 == 4 { colliding_hash } else { KeyHash::of };
        Subject {
            seed,
            counters: Counters::with_hash(config.clone(), route),
            ledger: IndexLedger::new([1, 1, 3, u32::MAX][prng.below(4) as usize]),
            key_count: 1 + prng.below(40 * config.page_keys_max as u64).min(600),
            count_spread: [1, 4, 1_000][prng.below(3) as usize],
            model: Rows::new(),
            now: 1,
            is_holding_back: false,
            readers: Vec::new(),
            listings: Vec::new(),
            config,
            route,
            prng,
        }
    }

    /// Many keys are prefixes of others, and some have the maximum length.
    fn key(&mut self) -> Vec<u8> {
        let number = self.prng.below(self.key_count);
        let digits = std::iter::successors(Some(number), |rest| (*rest >= 5).then_some(rest / 5));
        let mut key: Vec<u8> = digits.map(|rest| [0, 1, b'a', 254, 255][rest as usize % 5]).collect();
        if number % 23 == 22 {
            key.resize(KEY_BYTES_MAX, 255);
        }
        key
    }

    fn count(&mut self) -> i64 {
        match self.prng.below(60) {
            0 => i64::MIN,
            1 => i64::MAX,
            _ => self.prng.below(self.count_spread) as i64 - self.count_spread as i64 / 2,
        }
    }

    fn visible(&self) -> impl Iterator<Item = (&Vec<u8>, &KeyState)> {
        self.model.iter().filter(|(_, state)| !(self.is_holding_back && state.is_due(UnixMillis(self.now))))
    }

    fn with_prefix(&self, prefix: &[u8]) -> Rows {
        self.visible().filter(|(key, _)| key.starts_with(prefix)).map(|(key, state)| (key.clone(), *state)).collect()
    }

    fn sorted(&self, ties: TieOrder) -> Vec<(i64, &[u8])> {
        let mut rows: Vec<_> = self.visible().map(|(key, state)| (state.count, key.as_slice())).collect();
        if ties == TieOrder::Descending {
            rows.reverse();
        }
        rows.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
        rows
    }

    /// Adds to a key, sets it, deletes it, or sweeps it.
    fn change(&mut self) {
        let (key, count) = (self.key(), self.count());
        let hash = (self.route)(0, &key);
        if !self.config.hashes.contains(hash) {
            return;
        }
        self.counters.set_entry_millis(Some(UnixMillis(self.now)));
        let old = self.model.remove(&key).filter(|state| !state.is_due(UnixMillis(self.now)));
        let increment = [Increment { hash, key: &key, delta: count }];
        let new = match self.prng.below(8) {
            0 => {
                self.counters.update(Update::Delete, &increment, &mut Vec::new());
                None
            }
            1 => self.counters.operate(hash, &key, |state| state),
            2..=5 => {
                let deadline = self.prng.chance(1, 3).then(|| UnixMillis(self.now + 1 + self.prng.below(3)));
                self.counters.operate(hash, &key, |_| Some(KeyState { count, deadline }));
                Some(KeyState { count, deadline })
            }
            _ => {
                self.counters.apply_batch(&increment, &mut Vec::new());
                let old = old.unwrap_or(KeyState { count: 0, deadline: None });
                Some(KeyState { count: old.count.checked_add(count).unwrap_or(old.count), ..old })
            }
        };
        self.model.extend(new.map(|state| (key, state)));
        self.observe();
    }

    /// Notes what the reads under way may have seen of the current state.
    fn observe(&mut self) {
        let mut readers = std::mem::take(&mut self.readers);
        for reader in &mut readers {
            match &reader.query {
                Query::Rank(RankQuery { anchor: Anchor::Key(key), .. }) => {
                    reader.anchor_counts.extend(self.model.get(key).map(|state| state.count));
                }
                Query::Prefix(prefix, bytes_max) if *bytes_max < usize::MAX => {
                    let keys = self.visible().map(|(key, _)| key).filter(|key| key.starts_with(prefix));
                    reader.was_too_many |= keys.map(|key| PrefixRows::row_bytes(key)).sum::<usize>() > *bytes_max;
                }
                _ => {}
            }
        }
        self.readers = readers;
    }

    fn prefix(&mut self) -> Vec<u8> {
        let mut prefix = self.key();
        prefix.truncate([1, 1, 2, KEY_BYTES_MAX][self.prng.below(4) as usize]);
        prefix
    }

    /// A query about a row, an offset, or both.
    fn wanted(&mut self, (count, key): (i64, Vec<u8>), offset: u64, rows: u32) -> Wanted {
        match self.prng.below(5) {
            0 if rows.is_multiple_of(3) => Wanted::Range { start: -1 - i64::from(rows), rows },
            0 => Wanted::Range { start: offset as i64, rows },
            1 | 2 => {
                let mut keys = PackedKeys::default();
                [key, self.key(), self.key()].iter().for_each(|key| keys.push(key));
                let places = [Place::Row(count, 0), Place::Count(count), Place::Key(1), Place::Row(self.count(), 2)];
                Wanted::Positions(Positions { keys, places: places[..self.prng.below(5) as usize].to_vec() }.into())
            }
            kind => {
                let (key, counts) = match kind {
                    3 => (key, Bounds::NONE),
                    _ => (Vec::new(), Bounds { minimum: count.saturating_sub(2), maximum: count.saturating_add(1) }),
                };
                let before = self.prng.below(8) as u32;
                Wanted::Around(Around { key, count: Some(count), before, after: rows, counts }.into())
            }
        }
    }

    fn begin_read(&mut self) {
        // Some runs stay near the top for a while, so that their index has a floor.
        let depth = if self.seed.is_multiple_of(2) && self.prng.chance(9, 10) { 3 } else { self.key_count + 3 };
        let (offset, after) = (self.prng.below(depth), self.prng.below(depth.min(30)) as u32);
        let ties = TieOrder::of(self.prng.chance(1, 2));
        let row = self.sorted(ties).get(offset as usize).map(|(count, key)| (*count, key.to_vec()));
        let (count, key) = row.filter(|_| self.prng.chance(9, 10)).unwrap_or_else(|| (self.count(), self.key()));
        let rank = |anchor| Query::Rank(RankQuery { anchor, ties, after });
        let query = match self.prng.below(9) {
            6..=8 => Query::Ranking(ties, self.wanted((count, key), offset, after)),
            0 => rank(Anchor::Key(key)),
            1 => rank(Anchor::Pair(count, key)),
            2 | 3 => rank(Anchor::Offset(offset)),
            4 => Query::Top(offset as usize),
            _ => Query::Prefix(self.prefix(), if self.prng.chance(1, 4) { 100 } else { usize::MAX }),
        };
        let progress = OrderedRead::default();
        self.readers.push(Reader { query, progress, anchor_counts: Vec::new(), was_too_many: false });
        self.observe();
    }

    /// Does a step of a read, and checks its answer. Returns whether it has ended.
    fn step(&mut self, reader: &mut Reader) -> bool {
        let context = IndexContext { ledger: &self.ledger, now: Micros(0) };
        let progress = &mut reader.progress;
        let step = match &reader.query {
            Query::Rank(query) => self.counters.rank_step(query, progress, context).map(|window| {
                assert!(window == self.expected(query, window.count, &reader.anchor_counts), "seed {}", self.seed);
            }),
            Query::Ranking(ties, wanted) => self.counters.ranking_step(*ties, wanted, progress, context).map(|found| {
                assert!(found == model::answer(&self.sorted(*ties), *ties, wanted, true), "seed {}", self.seed);
            }),
            Query::Top(k) => self.counters.top_descending_step(*k, progress, context).map(|top| {
                let sorted = self.sorted(TieOrder::Descending);
                let rows = top.counts.iter().copied().zip(top.keys.iter());
                assert!(rows.eq(sorted.iter().copied().take(*k)), "seed {}", self.seed);
                assert_eq!(top.exhausted, sorted.len() <= *k, "seed {}", self.seed);
            }),
            Query::Prefix(prefix, bytes_max) => {
                self.counters.prefix_step(prefix, *bytes_max, progress, context).map(|rows| {
                    let Some(rows) = rows else { return assert!(reader.was_too_many, "seed {}", self.seed) };
                    assert!(rows.keys.iter().map(PrefixRows::row_bytes).sum::<usize>() <= *bytes_max);
                    let mut returned = Rows::new();
                    add_rows(&mut returned, &rows.keys, &rows.counts, &rows.deadlines);
                    assert!(returned == self.with_prefix(prefix), "seed {}", self.seed);
                })
            }
        };
        assert_ne!(step, OrderedStep::Unsettled, "seed {}: {:?}", self.seed, reader.query);
        step != OrderedStep::Unfinished
    }

    /// The answer for the current state, in which the key of an anchor has the count that the read has reported.
    fn expected(&self, query: &RankQuery, count: Option<i64>, anchor_counts: &[i64]) -> RankWindow {
        let mut sorted = self.sorted(query.ties);
        let total = sorted.len() as u64;
        let precede = |sorted: &[(i64, &[u8])], pair: (i64, &[u8])| {
            sorted.iter().filter(|row| query.ties.compare(**row, pair).is_lt()).count()
        };
        let (preceding, count) = match &query.anchor {
            Anchor::Offset(offset) => (total.min(*offset) as usize, None),
            Anchor::Pair(count, key) => (precede(&sorted, (*count, key)), None),
            Anchor::Key(key) => {
                let Some(position) = sorted.iter().position(|(_, other)| other == key) else {
                    return RankWindow { total, ..RankWindow::default() };
                };
                let count = count.filter(|count| anchor_counts.contains(count)).expect("a count that the key had");
                sorted.remove(position);
                let preceding = precede(&sorted, (count, key));
                sorted.insert(preceding, (count, key));
                (preceding, Some(count))
            }
        };
        let mut window = RankWindow { preceding: preceding as u64, total, count, ..RankWindow::default() };
        for (count, key) in sorted.iter().skip(preceding).take(query.after as usize) {
            window.keys.push(key);
            window.counts.push(*count);
        }
        window
    }

    fn step_readers(&mut self) {
        let mut readers = std::mem::take(&mut self.readers);
        readers.retain_mut(|reader| !self.step(reader));
        self.readers = readers;
    }

    fn step_listings(&mut self) {
        self.listings.retain_mut(|Listing { id, expected, returned }| {
            let (mut keys, mut counts, mut deadlines) = (PackedKeys::default(), Vec::new(), Vec::new());
            let progress = self.counters.scan_page_with_deadlines(*id, &mut keys, &mut counts, &mut deadlines);
            add_rows(returned, &keys, &counts, &deadlines);
            if progress != ScanProgress::Partly {
                assert!(progress == ScanProgress::Whole && returned == expected, "seed {}", self.seed);
                self.counters.note_whole_scan(*id, IndexContext { ledger: &self.ledger, now: Micros(0) });
                self.counters.end_scan(*id);
            }
            progress == ScanProgress::Partly
        });
    }

    /// Time passes, and the keys that are due by then are hidden or not.
    fn pass_time(&mut self) {
        self.now += 1;
        self.is_holding_back = self.prng.chance(1, 2);
        let jump = self.is_holding_back.then_some(Jump {
            until: UnixMillis(self.now),
            delay_millis: 1_000,
            is_downtime: false,
        });
        self.counters.hold_back(&jump.into_iter().collect::<Jumps>());
        self.observe();
    }

    /// Goes on with a child of the shard, or with an empty table. Reads keep their progress.
    fn replace_table(&mut self) {
        let empty = Counters::with_hash(self.config.clone(), self.route);
        let old = std::mem::replace(&mut self.counters, empty);
        self.listings.clear();
        self.is_holding_back = false;
        if self.config.hashes == HashRange::ALL && self.prng.chance(2, 3) {
            let children = self.config.of_children(KeyHash(1 << 63));
            ([self.counters, _], [self.config, _]) = (old.divide(&children), children);
            self.model.retain(|key, _| self.config.hashes.contains((self.route)(0, key)));
        } else {
            self.model.clear();
        }
        self.observe();
    }

    fn run(&mut self) {
        (0..2 * self.key_count).for_each(|_| self.change());
        let (changes, slices) = (self.prng.below(4), 1 + self.prng.below(12));
        for round in 0..400 {
            (0..self.prng.below(1 + changes)).for_each(|_| self.change());
            (0..self.prng.below(1 + slices)).for_each(|_| self.counters.run_index_slice(1 + round % 64));
            match self.prng.below(400) {
                0 => self.replace_table(),
                1..=3 => self.pass_time(),
                4..=8 => self.counters.drop_index([IndexOrder::ByCount, IndexOrder::ByKey][round % 2]),
                9..=12 => drop(self.readers.pop()),
                13..=50 if self.listings.len() < 2 => {
                    let (id, prefix) = (round as u64, self.prefix());
                    self.counters.begin_prefix_scan(id, &prefix);
                    self.listings.push(Listing { id, expected: self.with_prefix(&prefix), returned: Rows::new() });
                }
                51..=200 if self.readers.len() < 6 => self.begin_read(),
                _ => {}
            }
            (0..self.prng.below(4)).for_each(|_| self.step_readers());
            (0..self.prng.below(3)).for_each(|_| self.step_listings());
        }
        while !self.readers.is_empty() || !self.listings.is_empty() {
            self.step_readers();
            self.step_listings();
        }
        self.counters.index_invariants();
    }
}

fn add_rows(rows: &mut Rows, keys: &PackedKeys, counts: &[i64], deadlines: &[Option<UnixMillis>]) {
    for (number, key) in keys.iter().enumerate() {
        let state = KeyState { count: counts[number], deadline: deadlines[number] };
        assert!(rows.insert(key.to_vec(), state).is_none(), "no key is returned twice");
    }
}

#[test]
fn every_answer_is_that_of_a_sorted_model() {
    let mut all = IndexTotals::default();
    for seed in 0..150 {
        let mut subject = Subject::new(seed);
        subject.run();
        let Subject { counters, ledger, config, .. } = subject;
        assert_eq!(ledger.totals().bytes, counters.indexes().map(|index| index.bytes).sum::<u64>());
        drop(counters);
        while ledger.free_slice().is_some() {}
        let IndexTotals { bytes, dropped_bytes, pass_rows, builds, reads, scans, .. } = ledger.totals();
        assert_eq!((bytes, dropped_bytes, pass_rows), (0, 0, 0), "seed {seed}");
        assert_eq!(config.pool.free_bytes(), config.pool.bytes(), "seed {seed}");
        all = IndexTotals { builds: all.builds + builds, reads: all.reads + reads, scans: all.scans + scans, ..all };
    }
    assert!(all.builds > 200 && all.reads > 2_000 && all.scans > 2_000, "{all:?}");
}

#[test]
fn an_index_or_a_pass_that_loses_track_of_its_table_is_noticed() {
    for mutant in [
        "positions-count-their-own-keys",
        "rows-around-a-key-have-it-twice",
        "builds-miss-changes",
        "stale-copies-are-indexed",
        "deleted-keys-stay-indexed",
        "index-read-below-its-floor",
        "index-cuts-ties-descending",
        "passes-miss-changes",
        "indexes-outlast-a-jump",
        "listed-keys-are-scanned-again",
    ] {
        assert_caught(mutant, every_answer_is_that_of_a_sorted_model);
    }
}

/// A table with pages of the usual size.
struct Large {
    counters: Counters,
    ledger: IndexLedger,
    now: Micros,
}

const LARGE_KEYS: u64 = 40_000;

fn large_key(number: u64) -> Vec<u8> {
    format!("customer:{:05}:item:{:02}", number / 100, number % 100).into_bytes()
}

impl Large {
    fn new(count_of: impl Fn(u64) -> i64) -> Large {
        let counters = Counters::new(CountersConfig::new(HashRange::ALL, 0, 100));
        let mut large = Large { counters, ledger: IndexLedger::new(SCANS_BEFORE_INDEX), now: Micros(0) };
        (0..LARGE_KEYS).for_each(|number| large.add(number, count_of(number)));
        large
    }

    fn add(&mut self, number: u64, delta: i64) {
        let key = large_key(number);
        self.counters.apply_batch(&[Increment { hash: KeyHash::of(0, &key), key: &key, delta }], &mut Vec::new());
    }

    /// Runs a read, and then the build that it has begun. Returns the answer and its number of steps.
    fn read<T>(
        &mut self,
        step: impl Fn(&mut Counters, &mut OrderedRead, IndexContext<'_>) -> OrderedStep<T>,
    ) -> (T, usize) {
        let (mut read, context) = (OrderedRead::default(), IndexContext { ledger: &self.ledger, now: self.now });
        let answer = (1..).find_map(|steps| match step(&mut self.counters, &mut read, context) {
            OrderedStep::Answered(answer) => Some((answer, steps)),
            OrderedStep::Unfinished => None,
            OrderedStep::Unsettled => panic!("nothing changes"),
        });
        while self.counters.is_building_index() {
            self.counters.take_work();
            self.counters.run_index_slice(64);
            assert!(self.counters.take_work() <= 1 + PAGE_KEYS_MAX / 4, "a slice fits into a short turn");
        }
        answer.expect("the search ends only with an answer")
    }

    /// The count at an offset, and the steps that it took.
    fn count_at(&mut self, offset: u64) -> (i64, usize) {
        let query = RankQuery { anchor: Anchor::Offset(offset), ties: TieOrder::Descending, after: 1 };
        let (window, steps) = self.read(|counters, read, context| counters.rank_step(&query, read, context));
        (window.counts[0], steps)
    }

    /// Reads until there is a new build. Returns how many reads that took.
    fn build(&mut self, offset: u64) -> u32 {
        let builds = self.ledger.totals().builds;
        let is_built = |_: &u32| {
            self.count_at(offset);
            self.ledger.totals().builds > builds
        };
        (1..1_000).find(is_built).expect("repeated scans lead to a build")
    }
}

#[test]
fn repeated_reads_build_an_index_that_is_only_as_deep_as_they_need() {
    let mut large = Large::new(|number| -(number as i64));
    let (memory_bytes, pages) = (large.counters.memory_bytes(), large.counters.page_count());
    assert!(!large.counters.is_read_in_order());
    let (count, steps) = large.count_at(100);
    assert_eq!((count, steps, large.ledger.totals().bytes), (-100, pages, 0));

    assert_eq!(large.build(100), SCANS_BEFORE_INDEX - 1);
    assert_eq!(large.count_at(150), (-150, 1));
    let shallow_bytes = large.ledger.totals().bytes;

    let (count, steps) = large.count_at(30_000);
    assert!(count == -30_000 && steps < 2 * pages, "a sample and one pass find a deep offset, not {steps} steps");
    large.build(30_000);
    assert_eq!(large.count_at(LARGE_KEYS - 1), (1 - LARGE_KEYS as i64, 1));
    let whole_bytes = large.ledger.totals().bytes;
    assert!(20 * shallow_bytes < whole_bytes && whole_bytes < 48 * LARGE_KEYS, "{shallow_bytes}, {whole_bytes}");
    assert_eq!(large.counters.memory_bytes(), memory_bytes);
    large.counters.invariants();
}

#[test]
fn an_index_stays_while_reads_pay_for_its_changes_and_returns_later_if_they_did_not() {
    let mut large = Large::new(|_| 1);
    assert_eq!(large.build(5), SCANS_BEFORE_INDEX);
    (0..LARGE_KEYS).for_each(|number| large.add(number, 1));
    assert_eq!((large.ledger.totals().drops, large.ledger.totals().bytes, large.counters.is_watched), (1, 0, false));
    assert!(large.ledger.free_slice().is_some() && large.ledger.totals().dropped_bytes > 0, "it is freed in slices");

    assert_eq!(large.build(5), 2 * SCANS_BEFORE_INDEX);
    for number in 0..LARGE_KEYS {
        large.add(number, 1);
        assert!(number % 500 > 0 || large.count_at(5).1 == 1);
    }
    large.counters.drop_index(IndexOrder::ByCount);
    assert_eq!(large.build(5), SCANS_BEFORE_INDEX, "the last index has paid for its build");
}

#[test]
fn a_table_that_is_no_longer_read_has_no_state_for_it() {
    let mut large = Large::new(|_| 1);
    large.now = Micros(7);
    large.build(5);
    large.counters.forget_idle_reads(Micros(6 + INDEX_IDLE_MICROS_MAX));
    assert_eq!(large.counters.indexes().count(), 1);
    large.counters.forget_idle_reads(Micros(7 + INDEX_IDLE_MICROS_MAX));
    assert!(!large.counters.is_read_in_order() && !large.counters.is_watched && large.ledger.totals().bytes == 0);
}

#[test]
fn passes_that_keep_many_rows_wait_for_each_other_but_a_rank_does_not() {
    let mut large = Large::new(|number| number as i64);
    let context = IndexContext { ledger: &large.ledger, now: Micros(0) };
    let range = RankQuery { anchor: Anchor::Offset(5_000), ties: TieOrder::Ascending, after: 10_000 };
    let rank = RankQuery { anchor: Anchor::Key(large_key(7)), after: 0, ..range };
    let mut reads = Vec::from([&range, &range, &rank].map(|query| (query, OrderedRead::default())));
    let (mut left_after_passes, mut most_rows) = (Vec::new(), 0);
    for _ in 0..2 {
        for _ in 0..large.counters.page_count() {
            reads.retain_mut(|(query, read)| large.counters.rank_step(query, read, context) == OrderedStep::Unfinished);
            most_rows = most_rows.max(large.ledger.totals().pass_rows);
        }
        left_after_passes.push(reads.len());
    }
    assert_eq!(left_after_passes, [1, 0]);

    // The pass of one range reaches the limit, so only the rank's single row joins it.
    let one_range = 5_000 + 10_000 + 2 * first_margin(u64::MAX, 10_000);
    assert!((PASS_ROWS_MAX..=one_range + 1).contains(&most_rows), "{most_rows} rows, {one_range} for one range");
}

#[test]
fn ranks_that_wait_for_a_pass_share_the_next_one() {
    let mut large = Large::new(|number| number as i64);
    let ledger = IndexLedger::new(u32::MAX);
    let context = IndexContext { ledger: &ledger, now: Micros(0) };
    let mut reads: Vec<_> = (0..300).map(|number| (number * 100, OrderedRead::default())).collect();
    let mut steps = 0;
    while !reads.is_empty() {
        steps += 1;
        reads.retain_mut(|(number, read)| {
            let ties = TieOrder::of(*number % 200 == 0);
            let query = RankQuery { anchor: Anchor::Key(large_key(*number)), ties, after: 0 };
            let OrderedStep::Answered(window) = large.counters.rank_step(&query, read, context) else { return true };
            assert_eq!((window.preceding, window.count), (LARGE_KEYS - 1 - *number, Some(*number as i64)));
            false
        });
        // A key that rises during its pass is ranked by its earlier count.
        if steps == 1 {
            large.add(0, 50);
        }
    }
    assert!(steps < large.counters.page_count() + 10, "{steps} steps");
}

#[test]
fn only_a_long_tie_makes_a_descending_top_build_an_index() {
    for (tie, builds) in [(5, 0), (LARGE_KEYS, 1)] {
        let mut large = Large::new(|number| (number / tie) as i64);
        for _ in 0..2 * SCANS_BEFORE_INDEX {
            let (top, _) = large.read(|counters, read, context| counters.top_descending_step(8, read, context));
            assert!(top.keys.iter().eq((1..=8).map(|rank| large_key(LARGE_KEYS - rank))));
        }
        assert_eq!(large.ledger.totals().builds, builds);
    }
}

#[test]
fn an_index_by_key_makes_a_listing_cost_what_it_returns() {
    let mut large = Large::new(|_| 1);
    let mut list =
        |prefix: &[u8]| large.read(|counters, read, context| counters.prefix_step(prefix, usize::MAX, read, context)).0;
    assert!(LARGE_KEYS > PREFIX_KEYS_MAX as u64 && list(b"customer").is_none());
    (0..SCANS_BEFORE_INDEX).for_each(|_| assert_eq!(list(b"customer:00042:").unwrap().keys.len(), 100));
    assert!(large.ledger.totals().bytes < 8 * LARGE_KEYS, "{:?}", large.ledger.totals());

    large.counters.take_work();
    large.counters.begin_prefix_scan(1, b"customer:00042:");
    let mut counts = Vec::new();
    assert_eq!(large.counters.scan_page(1, &mut PackedKeys::default(), &mut counts), ScanProgress::Whole);
    assert_eq!((counts.len(), large.counters.take_work()), (100, 100));
}
