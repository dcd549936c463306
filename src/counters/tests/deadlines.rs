//! Keys with deadlines, compared with the reference implementation.

use crate::archive::{self, DeadlinePagePiece, EnvelopeContent};
use crate::checkpoint::{AppliedUpTo, CountersRestore, Extent};
use crate::simple::SimpleStates;
use crate::*;
use dkc_testkit::mutant;
use dkc_types::held_back::Jumps;
use dkc_types::ids::HashRange;
use dkc_types::limits::DEADLINE_MILLIS_MAX;
use dkc_types::prng::Prng;

/// A routing hash with few different values, so that keys collide and pages become subtables.
fn colliding_hash(_: u64, key: &[u8]) -> KeyHash {
    KeyHash(u64::from(key[0] % 7) << 61 | u64::from(key[0] % 3) << 55 | u64::from(key[0] % 2))
}

/// What a log entry does.
#[derive(Clone)]
pub(super) enum Change {
    Update(Update, Vec<(Vec<u8>, i64)>),
    Set(Vec<u8>, Option<KeyState>),
    Expire(Vec<u8>, Option<UnixMillis>),
    Sweep(PackedKeys),
}

/// Short keys, keys with a length byte, and keys that are stored out of line.
pub(super) fn key(number: u64) -> Vec<u8> {
    let mut key = number.to_le_bytes()[..2].to_vec();
    key.resize([2, 16, 30, 31, 126, 127][(number % 6) as usize], 7);
    key
}

/// A random change of some of these keys.
pub(super) fn change(prng: &mut Prng, keys: &[Vec<u8>], now: UnixMillis) -> Change {
    let key = |prng: &mut Prng| keys[prng.below(keys.len() as u64) as usize].clone();
    let count = |prng: &mut Prng| if prng.chance(1, 5) { prng.bits() as i64 >> prng.below(64) } else { 1 };
    let deadline = match prng.below(6) {
        0 => None,
        1 => Some(UnixMillis(DEADLINE_MILLIS_MAX)),
        _ => Some(UnixMillis(now.0 + 1 + prng.below(300))),
    };
    let updates = [Update::Add, Update::Add, Update::Delete, Update::AddWithin((0..=3).into())];
    match prng.below(10) as usize {
        nth @ 0..4 => Change::Update(updates[nth], (0..=prng.below(6)).map(|_| (key(prng), count(prng))).collect()),
        4 => Change::Set(key(prng), None),
        5..8 => Change::Set(key(prng), Some(KeyState { count: count(prng), deadline })),
        _ => Change::Expire(key(prng), deadline),
    }
}

/// Counters and their reference.
pub(super) struct Pair {
    pub(super) counters: Counters,
    pub(super) simple: SimpleStates,
    pub(super) config: CountersConfig,
    pub(super) route: RoutingHash,
}

impl Pair {
    /// Small pages and a small candidate set. Keys collide for odd seeds.
    pub(super) fn new(seed: u64, hashes: HashRange) -> Pair {
        let route = if seed.is_multiple_of(2) { KeyHash::of } else { colliding_hash };
        let (page_keys_max, secret) = (2 + (seed % 13) as usize, HashSecret([seed, 3]));
        let config = CountersConfig {
            page_keys_max,
            secret,
            compression: super::compression_of(seed),
            ..CountersConfig::new(hashes, 0, 4)
        };
        Pair { counters: Counters::with_hash(config.clone(), route), simple: SimpleStates::default(), config, route }
    }

    /// Applies a log entry to both, and compares the outcomes.
    pub(super) fn apply(&mut self, index: Index, now: UnixMillis, change: &Change) {
        self.counters.begin_entry(index, Some(UnixSeconds(now.0 / 1_000)));
        self.counters.set_entry_millis(Some(now));
        let mut operate = |key: &[u8], change: &dyn Fn(Option<KeyState>) -> Option<KeyState>| {
            let before = self.counters.operate((self.route)(0, key), key, change);
            assert_eq!(before, self.simple.operate(key, now, change));
        };
        match change {
            Change::Set(key, state) => operate(key, &|_| *state),
            Change::Expire(key, deadline) => operate(key, &|state| Some(KeyState { deadline: *deadline, ..state? })),
            Change::Sweep(keys) => keys.iter().for_each(|key| operate(key, &|state| state)),
            Change::Update(update, batch) => {
                let increments =
                    batch.iter().map(|(key, delta)| Increment { hash: (self.route)(0, key), key, delta: *delta });
                let mut outcomes = Vec::new();
                self.counters.update(*update, &increments.collect::<Vec<_>>(), &mut outcomes);
                let expected = batch.iter().map(|(key, delta)| self.simple.update(*update, key, *delta, now));
                assert_eq!(outcomes, expected.collect::<Vec<_>>());
            }
        }
    }

    /// Searches all pages for due keys, and compares them with the due keys of the reference.
    pub(super) fn due_keys(&mut self, now: UnixMillis) -> PackedKeys {
        let (mut keys, mut cursor) = (PackedKeys::default(), Some(PageCursor::START));
        while let Some(from) = cursor {
            cursor = self.counters.find_due(now, from, &mut keys).next;
        }
        let mut found: Vec<&[u8]> = keys.iter().collect();
        found.sort_unstable();
        assert!(self.simple.states().filter(|(_, state)| state.is_due(now)).map(|(key, _)| key).eq(found));
        assert_eq!(self.counters.may_have_due(now), !keys.is_empty(), "all bounds up to now are exact");
        keys
    }

    /// The rest of an open scan. `between` runs before each page.
    fn scan(&mut self, id: u64, mut between: impl FnMut(&mut Pair)) -> Vec<(Vec<u8>, KeyState)> {
        let (mut keys, mut counts, mut deadlines) = (PackedKeys::default(), Vec::new(), Vec::new());
        let mut progress = ScanProgress::Partly;
        while progress == ScanProgress::Partly {
            between(self);
            progress = self.counters.scan_page_with_deadlines(id, &mut keys, &mut counts, &mut deadlines);
        }
        self.counters.end_scan(id);
        let states = counts.into_iter().zip(deadlines).map(|(count, deadline)| KeyState { count, deadline });
        let mut all: Vec<_> = keys.iter().map(<[u8]>::to_vec).zip(states).collect();
        all.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        all
    }

    fn expected(&self) -> Vec<(Vec<u8>, KeyState)> {
        self.simple.states().map(|(key, state)| (key.to_vec(), state)).collect()
    }

    /// Compares all kinds of reads.
    pub(super) fn check(&mut self) {
        self.counters.invariants();
        let expected = self.expected();
        let keys: Vec<_> = expected.iter().map(|(key, _)| ((self.route)(0, key), &key[..])).collect();
        let mut states = Vec::new();
        self.counters.states(&keys, &mut states);
        assert!(expected.iter().map(|(_, state)| Some(*state)).eq(states));
        assert_eq!(self.counters.totals(), self.simple.totals());
        let deadlines = expected.iter().filter_map(|(_, state)| state.deadline);
        assert_eq!(self.counters.deadline_count(), deadlines.clone().count() as u64);
        assert_eq!(self.counters.earliest_deadline().is_some(), self.counters.deadline_count() > 0);
        assert!(self.counters.earliest_deadline() <= deadlines.min());
        for k in [1, 4, 9] {
            let top = self.counters.top(k);
            assert_eq!(top.keys.iter().zip(top.counts.iter().copied()).collect::<Vec<_>>(), self.simple.top(k));
        }
        self.counters.begin_scan(9);
        assert_eq!(self.scan(9, |_| {}), expected);
        let (mut from, mut read) = (Some((self.config.hashes.first, KeyRef::from(&[][..]))), Vec::new());
        while let Some(start) = from {
            assert!(self.config.hashes.contains(start.0), "a range read ends at the last hash of the shard");
            let RangeRead { counters, next } = self.counters.read_range((start.0, &start.1.to_vec()), 40, usize::MAX);
            let state = |one: &Counter<'_>| (one.key.to_vec(), KeyState { count: one.count, deadline: one.deadline });
            read.extend(counters.iter().map(state));
            from = next;
        }
        read.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        assert_eq!(read, expected);
    }

    /// The counters of saved pages.
    pub(super) fn restore(&self, pieces: Vec<DeadlinePagePiece>) -> Result<(Counters, AppliedUpTo), &'static str> {
        let mut restore = CountersRestore::hashed_by(self.config.clone(), self.route);
        for mut piece in pieces {
            let page = &piece.page;
            let second = (page.crowded != 0).then_some((page.second, page.second_depth));
            let extent = Extent { position: page.position, depth: page.depth, second };
            let (applied, keys) = (Index(page.applied), page.counts.len());
            piece.deadlines.resize(keys, archive::NO_DEADLINE);
            let bytes = piece.archive();
            restore.page(extent, applied, keys, archive::deadline_page(&bytes)?.counters()?)?;
        }
        for slice in self.counters.slices() {
            restore.slice(slice)?;
        }
        restore.finish()
    }
}

pub(super) fn saved(page: PageView<'_>, applied: Index) -> DeadlinePagePiece {
    let mut piece = DeadlinePagePiece::default();
    page.save(applied, &mut piece);
    piece
}

/// A log of random entries. Its time goes back now and then.
struct Log {
    prng: Prng,
    keys: Vec<Vec<u8>>,
    now: UnixMillis,
    entries: Vec<(UnixMillis, Change)>,
}

impl Log {
    fn new(seed: u64) -> Log {
        let mut prng = Prng::new(seed);
        let keys = (0..=prng.below(150)).map(key).collect();
        Log { prng, keys, now: UnixMillis(1 << 40), entries: Vec::new() }
    }

    fn last(&self) -> Index {
        Index(self.entries.len() as u64)
    }

    fn step(&mut self, pair: &mut Pair) {
        self.now = UnixMillis(self.now.0 + self.prng.below(12) - 4);
        let change = match self.prng.below(20) {
            // The entry of this sweep is lost.
            0 => return drop(pair.due_keys(self.now)),
            1 => Change::Sweep(pair.due_keys(self.now)),
            _ => change(&mut self.prng, &self.keys, self.now),
        };
        self.entries.push((self.now, change.clone()));
        pair.apply(self.last(), self.now, &change);
    }
}

#[test]
fn reads_and_scans_equal_the_reference_while_keys_expire() {
    for seed in 0..26 {
        let (mut pair, mut log) = (Pair::new(seed, HashRange::ALL), Log::new(seed));
        for _ in 0..5 {
            (0..80).for_each(|_| log.step(&mut pair));
            pair.check();
            let expected = pair.expected();
            pair.counters.begin_scan(1);
            assert_eq!(pair.scan(1, |pair| log.step(pair)), expected, "seed {seed}");
        }
    }
}

#[test]
fn a_fuzzy_checkpoint_and_the_rest_of_the_log_restore_deadlines() {
    for seed in 0..26 {
        let (mut pair, mut log) = (Pair::new(seed, HashRange::ALL), Log::new(seed));
        (0..300).for_each(|_| log.step(&mut pair));
        let (start, mut pieces, mut cursor) = (log.entries.len(), Vec::new(), Some(PageCursor::START));
        while let Some(page) = cursor.map(|at| pair.counters.page(at)) {
            pieces.push(saved(page, log.last()));
            cursor = page.next();
            (0..3).for_each(|_| log.step(&mut pair));
        }
        let (mut counters, applied) = pair.restore(pieces).expect("the pages tile the table");
        for (index, (now, change)) in (1..).map(Index).zip(&log.entries).skip(start) {
            counters.begin_entry(index, None);
            counters.set_entry_millis(Some(*now));
            replay(&mut counters, (&applied, index), pair.route, change);
        }
        assert_eq!(counters.digest(), pair.counters.digest(), "seed {seed}");
        pair.counters = counters;
        pair.check();
    }
}

/// Applies a change to the keys whose saved pages lack it.
fn replay(counters: &mut Counters, (applied, index): (&AppliedUpTo, Index), route: RoutingHash, change: &Change) {
    let mut operate = |key: &[u8], change: &dyn Fn(Option<KeyState>) -> Option<KeyState>| {
        if !counters.already_includes(applied, route(0, key), key, index) {
            counters.operate(route(0, key), key, change);
        }
    };
    match change {
        Change::Set(key, state) => operate(key, &|_| *state),
        Change::Expire(key, deadline) => operate(key, &|state| Some(KeyState { deadline: *deadline, ..state? })),
        Change::Sweep(keys) => keys.iter().for_each(|key| operate(key, &|state| state)),
        Change::Update(update, batch) => {
            let left = batch.iter().map(|(key, delta)| Increment { hash: route(0, key), key, delta: *delta });
            let left: Vec<_> =
                left.filter(|one| !counters.already_includes(applied, one.hash, one.key, index)).collect();
            counters.update(*update, &left, &mut Vec::new());
        }
    }
}

#[test]
fn a_key_that_moves_to_another_block_is_found_when_due() {
    let mut counters = Counters::new(CountersConfig { compression: None, ..CountersConfig::new(HashRange::ALL, 0, 4) });
    let mut set = |number: u128, deadline: Option<UnixMillis>| {
        let key = number.to_le_bytes();
        counters.operate(KeyHash::of(0, &key), &key, |_| Some(KeyState { count: 1, deadline }));
    };
    (0..200).for_each(|number| set(number, None));
    // With a deadline, the first table entry is appended again.
    set(0, Some(UnixMillis(5)));
    let mut due = PackedKeys::default();
    let search = counters.find_due(UnixMillis(5), PageCursor::START, &mut due);
    assert_eq!(due.len(), 1);
    assert!(search.visited <= 56, "only one block is visited");
}

#[test]
fn bugs_with_deadlines_are_noticed() {
    for name in ["due-keys-are-incremented", "bound-without-due-keys", "block-bounds-not-lowered", "set-not-reported"] {
        mutant::assert_caught(name, reads_and_scans_equal_the_reference_while_keys_expire);
    }
    mutant::assert_caught("deadline-noted-in-the-old-block", a_key_that_moves_to_another_block_is_found_when_due);
    mutant::assert_caught("deadlines-not-saved", a_fuzzy_checkpoint_and_the_rest_of_the_log_restore_deadlines);
}

#[test]
fn windows_follow_counts_that_are_set_or_expire() {
    let (mut pair, now) = (Pair::new(0, HashRange::ALL), UnixMillis(6_000_000));
    let set = |number, count, deadline| Change::Set(key(number), Some(KeyState { count, deadline }));
    let changes = [set(1, 5, None), set(1, 90, None), set(2, 70, Some(UnixMillis(now.0 + 4)))];
    let last = Change::Update(Update::Add, vec![(key(2), 3)]);
    for (nth, change) in (1..).zip(changes.iter().chain([&last])) {
        pair.apply(Index(nth), UnixMillis(now.0 + nth), change);
    }
    let top = pair.counters.top_recent(5, UnixSeconds(6_000)..=UnixSeconds(6_000));
    assert_eq!((top.rises, top.total), (vec![90, 3], 93));
}

#[test]
fn an_entry_without_a_time_deletes_nothing() {
    let mut pair = Pair::new(0, HashRange::ALL);
    let (key, deadline) = (key(1), Some(UnixMillis(5)));
    pair.apply(Index(1), UnixMillis(1), &Change::Set(key.clone(), Some(KeyState { count: 2, deadline })));
    pair.counters.set_entry_millis(Some(UnixMillis(9)));
    pair.counters.begin_entry(Index(2), None);
    let hash = KeyHash::of(0, &key);
    pair.counters.apply_batch(&[Increment { hash, key: &key, delta: 1 }], &mut Vec::new());
    assert_eq!(pair.counters.state(hash, &key), Some(KeyState { count: 3, deadline }));
}

#[test]
fn a_digest_includes_the_deadline_and_is_unchanged_without_one() {
    let counter = Counter { hash: KeyHash(0), key: b"a"[..].into(), count: 5, deadline: None };
    assert_eq!(counter.digest(), mix(xxh3_64(b"a") ^ mix(5)));
    let [first, second] = [0, 1].map(|millis| Counter { deadline: Some(UnixMillis(millis)), ..counter }.digest());
    assert!(first != counter.digest() && first != second);
}

#[test]
fn a_saved_deadline_beyond_the_limit_is_refused() {
    let mut pair = Pair::new(0, HashRange::ALL);
    pair.apply(Index(1), UnixMillis(1), &Change::Set(key(1), Some(1.into())));
    let mut piece = saved(pair.counters.page(PageCursor::START), Index(1));
    assert!(piece.deadlines.is_empty(), "a page without deadlines is saved as it always was");
    piece.deadlines = vec![DEADLINE_MILLIS_MAX + 1];
    assert_eq!(pair.restore(vec![piece]).err(), Some("a deadline is too late"));
}

#[test]
fn a_key_of_16_bytes_with_a_deadline_takes_at_most_38_bytes() {
    const KEYS: u64 = 60_000;
    // An increment and then a deadline leaves a gap for each key, which is the worst case.
    let bytes = |deadline| {
        let mut counters = Counters::new(CountersConfig::new(HashRange::ALL, 0, 16));
        for number in 0..KEYS {
            let key = u128::from(number).to_le_bytes();
            let hash = KeyHash::of(0, &key);
            counters.apply_batch(&[Increment { hash, key: &key, delta: 1 }], &mut Vec::new());
            counters.operate(hash, &key, |_| Some(KeyState { count: 1, deadline }));
        }
        counters.memory_bytes() as f64 / KEYS as f64
    };
    let (plain, expiring) = (bytes(None), bytes(Some(UnixMillis(9))));
    println!("bytes a key: {plain:.2} without a deadline, {expiring:.2} with one");
    assert!(plain <= 24.5 && expiring <= 38.0);
}

/// Compares the reads of counters that have these holds with the reference.
fn check_held(pair: &mut Pair, jumps: &Jumps, now: UnixMillis) {
    let is_visible = |state: &KeyState| jumps.is_empty() || !state.is_due(jumps.until());
    let visible: Vec<_> = pair.expected().into_iter().filter(|(_, state)| is_visible(state)).collect();
    let mut ranked: Vec<_> = visible.iter().map(|(key, state)| (std::cmp::Reverse(state.count), &key[..])).collect();
    ranked.sort_unstable();
    for k in [1, 9, 200] {
        let top = pair.counters.top(k);
        assert!(
            top.counts.iter().copied().map(std::cmp::Reverse).zip(top.keys.iter()).eq(ranked.iter().copied().take(k))
        );
        assert_eq!(top.exhausted, k >= ranked.len());
    }
    pair.counters.invariants();

    let (totals, expiring) = pair.counters.visible_totals();
    let sum: i128 = visible.iter().map(|(_, state)| i128::from(state.count)).sum();
    assert_eq!((totals.keys, totals.sum), (visible.len() as u64, sum));
    assert_eq!(expiring, visible.iter().filter(|(_, state)| state.deadline.is_some()).count() as u64);
    pair.counters.begin_scan(9);
    assert_eq!(pair.scan(9, |_| {}), visible);

    let (mut keys, mut cursor) = (PackedKeys::default(), Some(PageCursor::START));
    while let Some(from) = cursor {
        cursor = pair.counters.find_due(now, from, &mut keys).next;
    }
    let mut found: Vec<&[u8]> = keys.iter().collect();
    found.sort_unstable();
    let is_released = |state: &KeyState| state.deadline.is_some_and(|deadline| jumps.release_time(deadline) <= now);
    assert!(pair.simple.states().filter(|(_, state)| is_released(state)).map(|(key, _)| key).eq(found));
    assert_eq!(pair.counters.may_have_due(now), !keys.is_empty(), "held keys keep no read waiting");
}

#[test]
fn held_keys_are_hidden_from_reads_and_change_no_outcome() {
    for seed in 0..40 {
        let (mut pair, prng) = (Pair::new(seed, HashRange::ALL), &mut Prng::new(seed));
        let keys: Vec<_> = (0..=prng.below(150)).map(key).collect();
        let (mut now, mut jumps) = (UnixMillis(1 << 40), Jumps::default());
        for index in 1..600 {
            let before = jumps.clone();
            now.0 += prng.below(3);
            if prng.chance(1, 60) {
                // A jump back mostly undoes the jumps so far.
                let back = -(jumps.widest().delay_millis.max(100) as i64);
                let millis = if prng.chance(1, 2) { 1_000 + prng.below(300) as i64 } else { back };
                now.0 = now.0.saturating_add_signed(millis);
                jumps.note_jump(now, millis);
            }
            jumps.advance(now);
            if jumps != before {
                pair.counters.hold_back(&jumps);
            }

            // Entries come between the steps of a survey.
            pair.apply(Index(index), now, &change(prng, &keys, now));
            match prng.below(24) {
                0 => check_held(&mut pair, &jumps, now),
                1..8 => drop(pair.counters.top_step(3)),
                _ => {}
            }
        }
    }
}
