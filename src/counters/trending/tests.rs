//! The sketch of trending keys, compared with the whole history.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::archive::EnvelopeContent;
use crate::checkpoint::CountersRestore;
use crate::{Counters, CountersConfig, HashSecret, Increment, TrendStep, TrendingTop, take_members_read};
use dkc_testkit::mutant;
use dkc_types::ids::{HashRange, Index, KeyHash, UnixSeconds};
use dkc_types::prng::Prng;
use dkc_types::update::Update;

/// A change of a count; a key that does not exist counts as 0.
type Change = (Vec<u8>, i64, i64);

/// Random increments and deletes over random spans of time, and every change so far.
struct World {
    prng: Prng,
    counters: Counters,
    counts: BTreeMap<Vec<u8>, i64>,
    /// The changes of each minute, in order.
    minutes: Vec<(u64, Vec<Change>)>,
    second: u64,
    pace: u64,
    spread: u64,
    keys: u64,
    index: u64,
}

fn setup(candidates: usize) -> CountersConfig {
    CountersConfig {
        secret: HashSecret([5, 6]),
        page_keys_max: 8,
        compression: crate::tests::compression_of(candidates as u64),
        ..CountersConfig::new(HashRange::ALL, 0, candidates)
    }
}

impl World {
    fn new(seed: u64) -> World {
        let mut prng = Prng::new(seed);
        World {
            counters: Counters::new(setup(4 + prng.below(12) as usize)),
            counts: BTreeMap::new(),
            minutes: Vec::new(),
            second: 1_700_000_000 + prng.below(100_000),
            pace: [1, 20, 90, 1_000, 9_000][prng.below(5) as usize],
            spread: 1 << prng.below(12),
            keys: 1 + prng.below(40),
            index: 0,
            prng,
        }
    }

    fn entry(&mut self) {
        self.entry_within(HashRange::ALL);
    }

    /// An entry of the shard that owns `hashes`.
    fn entry_within(&mut self, hashes: HashRange) {
        self.second += self.prng.below(2 * self.pace);
        self.index += 1;
        self.counters.begin_entry(Index(self.index), Some(UnixSeconds(self.second)));
        if self.minutes.last().is_none_or(|(minute, _)| *minute != self.second / 60) {
            self.minutes.push((self.second / 60, Vec::new()));
        }
        for _ in 0..self.prng.below(8) {
            let key = format!("key {}", self.prng.below(self.keys)).into_bytes();
            if !hashes.contains(KeyHash::of(0, &key)) {
                continue;
            }
            let (old, delta) = (self.counts.get(&key).copied(), self.prng.below(self.spread) as i64);
            let (update, delta) = match self.prng.below(16) {
                0 => (Update::Delete, 0),
                1..=3 => (Update::Add, -delta),
                _ => (Update::Add, delta),
            };
            let increment = Increment { hash: KeyHash::of(0, &key), key: &key, delta };
            self.counters.update(update, &[increment], &mut Vec::new());
            let new = (update == Update::Add).then(|| old.unwrap_or(0) + delta);
            match new {
                Some(new) => _ = self.counts.insert(key.clone(), new),
                None => _ = self.counts.remove(&key),
            }
            let changes = &mut self.minutes.last_mut().expect("it was just begun").1;
            changes.push((key, old.unwrap_or(0), new.unwrap_or(0)));
        }
    }

    /// The beginning of a window that a client may ask for.
    fn some_window(&mut self) -> UnixSeconds {
        let unit = [60, 3_600, 86_400][self.prng.below(3) as usize];
        let longest = [60, 24, 30][[60, 3_600, 86_400].iter().position(|one| *one == unit).expect("one of them")];
        let from = self.second - self.prng.below(longest + 1) * unit;
        UnixSeconds(from - from % unit)
    }

    fn check(&self, top: &TrendingTop) {
        let since = top.since.0 / 60;
        let in_window = |(minute, changes): &(u64, Vec<Change>)| (*minute >= since).then_some(changes.clone());
        let changes: Vec<Change> = self.minutes.iter().filter_map(in_window).flatten().collect();
        let total: i128 = changes.iter().map(|(_, old, new)| i128::from(*new) - i128::from(*old)).sum();
        assert_eq!(top.total, total, "the sum of all changes");
        let mut lowest = self.counts.clone();
        for (key, old, new) in changes {
            lowest.entry(key).and_modify(|lowest| *lowest = (*lowest).min(old).min(new));
        }
        for (key, count) in &self.counts {
            let truth = (count - lowest[key]) as u64;
            match top.keys.iter().position(|listed| listed == &key[..]) {
                Some(at) => {
                    let rise = top.rises[at] as u64;
                    assert!(rise > 0 && (rise..=rise + top.errors[at]).contains(&truth), "{key:?} rose by {truth}");
                }
                None => assert!(truth <= top.unlisted_max, "{key:?} rose by {truth}, and is not listed"),
            }
        }
        let rows: Vec<_> = top.rises.iter().map(|rise| -rise).zip(top.keys.iter()).collect();
        assert!(rows.is_sorted(), "highest first, ties by key");
    }
}

fn rises_are_within_their_bounds() {
    for seed in 0..400 {
        let mut world = World::new(seed);
        for _ in 0..300 {
            world.entry();
            if world.prng.chance(1, 20) {
                let (k, from) = (1 + world.prng.below(10) as usize, world.some_window());
                let top = world.counters.top_recent(k, from..=UnixSeconds(u64::MAX));
                assert!(top.since == from && top.rises.len() <= k);
                world.check(&top);
            }
        }
    }
}

#[test]
fn a_window_shows_what_rose_most() {
    rises_are_within_their_bounds();
    for name in ["falls-not-noted-in-slices", "slices-forget-what-they-missed", "floors-without-dropped-members"] {
        mutant::assert_caught(name, rises_are_within_their_bounds);
    }
}

#[test]
fn few_keys_are_exact() {
    let mut counters = Counters::new(setup(1_024));
    for minute in 0..50 {
        counters.begin_entry(Index(minute + 1), Some(UnixSeconds(60 * minute)));
        for number in 0..200u64 {
            let key = format!("key {number:03}").into_bytes();
            let increment = Increment { hash: KeyHash::of(0, &key), key: &key, delta: (number * minute % 7) as i64 };
            counters.apply_batch(&[increment], &mut Vec::new());
        }
    }
    let top = counters.top_recent(200, UnixSeconds(60 * 30)..=UnixSeconds(u64::MAX));
    assert_eq!((top.unlisted_max, top.errors.iter().sum::<u64>()), (0, 0));
    let rise = |number: u64| (30..50).map(|minute| (number * minute % 7) as i64).sum::<i64>();
    assert_eq!(top.rises.iter().sum::<i64>(), (0..200).map(rise).sum::<i64>());
    assert_eq!(top.total, i128::from(top.rises.iter().sum::<i64>()));
}

fn change(counters: &mut Counters, update: Update, key: &str, delta: i64) {
    let key = key.as_bytes();
    counters.update(update, &[Increment { hash: KeyHash::of(0, key), key, delta }], &mut Vec::new());
}

fn top_ten(counters: &Counters) -> TrendingTop {
    counters.top_recent(10, UnixSeconds(0)..=UnixSeconds(u64::MAX))
}

#[test]
fn a_key_that_rises_after_a_deleted_flood_is_listed() {
    let test = || {
        let mut counters = Counters::new(CountersConfig::of_shard(HashRange::ALL, 0, 4));
        counters.begin_entry(Index(1), Some(UnixSeconds(60)));
        for (update, delta) in [(Update::Add, 500), (Update::Delete, 0)] {
            (0..2_500).for_each(|number| change(&mut counters, update, &format!("spam:{number}"), delta));
        }
        counters.begin_entry(Index(2), Some(UnixSeconds(240)));
        change(&mut counters, Update::Add, "news", 300);
        change(&mut counters, Update::Add, "undone", 7);
        change(&mut counters, Update::Add, "undone", -7);

        let top = top_ten(&counters);
        assert_eq!(top.keys.iter().collect::<Vec<_>>(), [b"news"]);
        assert_eq!((top.rises, top.errors), (vec![300], vec![0]));
    };
    test();
    mutant::assert_caught("trends-hide-keys-below-the-floor", test);
}

#[test]
fn the_key_that_rose_most_stays_listed_during_a_stream_of_new_keys() {
    let test = || {
        let mut counters = Counters::new(CountersConfig::of_shard(HashRange::ALL, 0, 4));
        for minute in 1..=6 {
            counters.begin_entry(Index(minute), Some(UnixSeconds(60 * minute)));
            if minute == 1 {
                change(&mut counters, Update::Add, "star", 25);
            }
            (0..750).for_each(|number| change(&mut counters, Update::Add, &format!("{minute}:{number}"), 10));

            let top = top_ten(&counters);
            assert_eq!((top.keys.iter().next(), top.rises.first()), (Some(&b"star"[..]), Some(&25)), "{minute}");
            assert!(top.unlisted_max >= 10, "the bound covers the keys that are left out");
        }
    };
    test();
    mutant::assert_caught("trends-hide-keys-below-the-floor", test);
}

#[test]
fn a_checkpoint_keeps_the_slices() {
    for seed in 0..60 {
        let mut world = World::new(seed);
        (0..200).for_each(|_| world.entry());
        // Another version may have written it, with a smaller or a larger sketch.
        let members = [world.counters.trending.members_max, 4, 64][seed as usize % 3];
        let mut restoring = CountersRestore::new(setup(members));
        for page in world.counters.pages() {
            let mut counters = Vec::new();
            page.for_each(|key, count| counters.push((key.to_vec(), count)));
            let all = counters.iter().map(|(key, count)| (&key[..], *count));
            restoring.page(page.extent(), Index(world.index), counters.len(), all).expect("the next page");
        }
        world.counters.slices().for_each(|slice| restoring.slice(slice).expect("not too many"));
        let (mut restored, _) = restoring.finish().expect("complete");
        restored.end_replay();
        let (before, from) = (std::mem::replace(&mut world.counters, restored), world.some_window());
        assert_eq!(
            before.top_recent(9, from..=UnixSeconds(u64::MAX)),
            world.counters.top_recent(9, from..=UnixSeconds(u64::MAX)),
            "seed {seed}"
        );
        for _ in 0..50 {
            world.entry();
            let from = world.some_window();
            let top = world.counters.top_recent(9, from..=UnixSeconds(u64::MAX));
            world.check(&top);
        }
    }
}

/// Checkpoints of older programs have no slices.
#[test]
fn without_slices_a_window_begins_with_the_next_entry() {
    let mut counters = Counters::new(setup(16));
    let add = |counters: &mut Counters, delta| {
        let increment = Increment { hash: KeyHash::of(0, b"a"), key: b"a", delta };
        counters.apply_batch(&[increment], &mut Vec::new());
    };
    counters.begin_entry(Index(1), None);
    add(&mut counters, 70);
    counters.begin_entry(Index(2), Some(UnixSeconds(6_025)));
    add(&mut counters, 5);
    let top = counters.top_recent(1, UnixSeconds(5_400)..=UnixSeconds(u64::MAX));
    assert_eq!((top.since, top.rises, top.total), (UnixSeconds(6_025), vec![5], 5));
    counters.begin_entry(Index(3), Some(UnixSeconds(6_090)));
    add(&mut counters, 2);
    let top = counters.top_recent(1, UnixSeconds(6_060)..=UnixSeconds(u64::MAX));
    assert_eq!((top.since, top.rises, top.total), (UnixSeconds(6_060), vec![2], 2));
}

#[test]
fn slices_that_a_restart_loses_are_noticed() {
    mutant::assert_caught("slices-at-the-end-ignored", a_checkpoint_keeps_the_slices);
}

#[test]
fn a_thousand_keys_are_exact_with_the_sizes_of_a_server() {
    for shards in [1, 4, 12, 64] {
        let setup = CountersConfig::of_shard(HashRange::ALL, 0, shards);
        let mut all: Vec<_> = (0..shards).map(|_| Counters::new(setup.clone())).collect();
        for key in (0..1_000u32).map(u32::to_le_bytes) {
            let hash = KeyHash::of(0, &key);
            let counters = &mut all[hash.0 as usize % shards];
            counters.begin_entry(Index(1), Some(UnixSeconds(60)));
            counters.apply_batch(&[Increment { hash, key: &key, delta: 1 }], &mut Vec::new());
        }
        for mut counters in all {
            counters.begin_entry(Index(2), Some(UnixSeconds(120)));
            let top = counters.top_recent(1_000, UnixSeconds(60)..=UnixSeconds(u64::MAX));
            assert_eq!((top.rises.len() as u64, top.unlisted_max), (counters.len(), 0), "{shards} shards");
        }
    }
}

/// Counts 1, 2, 4 and so on at these minutes, and returns what a window of the last `last` minutes has at the minute `now`.
fn total_of_window(minutes: &[u64], now: u64, last: u64) -> i128 {
    let mut counters = Counters::new(setup(16));
    for (number, minute) in (0..).zip(minutes) {
        counters.begin_entry(Index(number + 1), Some(UnixSeconds(minute * 60)));
        let increment = Increment { hash: KeyHash::of(0, b"a"), key: b"a", delta: 1 << number.min(8) };
        counters.apply_batch(&[increment], &mut Vec::new());
    }
    let top = counters.top_recent(1, UnixSeconds((now - last) * 60)..=UnixSeconds(now * 60));
    assert_eq!(top.rises.iter().map(|rise| i128::from(*rise)).sum::<i128>(), top.total);
    top.total
}

#[test]
fn a_short_time_with_a_wrong_clock_hides_no_increase() {
    const DAY: u64 = 24 * 60;
    const NOW: u64 = 20_000 * DAY;
    for behind in [120, 8 * DAY, 365 * DAY] {
        let (before, wrong) = (NOW - 9, NOW - 8 - behind);
        assert_eq!(total_of_window(&[before, wrong], NOW, 10), 3, "nothing was counted since");
        assert_eq!(total_of_window(&[before, wrong, wrong + 1, NOW], NOW, 10), 15);
        assert_eq!(total_of_window(&[before, wrong, wrong + 1, NOW], NOW, 5), 8);
        assert_eq!(total_of_window(&[NOW - 30, before, wrong, NOW], NOW, 10), 14);
        // Only slices of hours and days remember it.
        let minutes: Vec<u64> = [before, wrong].into_iter().chain((0..200).map(|nth| NOW + 10 * nth)).collect();
        let all = total_of_window(&minutes, NOW + 2 * DAY, 7 * DAY);
        assert_eq!(all, 255 + 194 * 256);
    }
    let ahead = NOW + 5 * 365 * DAY;
    assert_eq!(total_of_window(&[NOW - 30, ahead, NOW - 20, NOW], NOW, 10), 8, "the future is in no later window");
    assert_eq!(total_of_window(&[NOW - 5, ahead, NOW - 365 * DAY], NOW, 10), 7, "two wrong boots in a row");
    assert_eq!(total_of_window(&[NOW - 5, NOW - 120, NOW - 60, NOW], NOW, 10), 8, "the earlier time has held");
    assert_eq!(total_of_window(&[NOW - 115, NOW - 2, NOW - 120, NOW], NOW, 5), 14, "the first one is before the dip");
    let corrected = [NOW - 2, NOW - 12, NOW - 8, NOW - 4, NOW];
    assert_eq!(total_of_window(&corrected, NOW, 5), 24, "a clock that was ten minutes ahead has been corrected");
}

/// Increments 250 keys from `first_key(minute)` on in each minute. Returns the sketch's bytes a key after each.
fn bytes_per_key(minutes: impl Iterator<Item = u64>, first_key: fn(u64) -> u64) -> Vec<usize> {
    const KEYS: usize = 250;
    let mut counters = Counters::new(CountersConfig::of_shard(HashRange::ALL, 0, 4));
    let count = |minute| {
        counters.begin_entry(Index(minute + 1), Some(UnixSeconds(60 * minute)));
        for key in (first_key(minute)..).take(KEYS).map(u64::to_le_bytes) {
            counters.apply_batch(&[Increment { hash: KeyHash::of(0, &key), key: &key, delta: 1_000 }], &mut Vec::new());
        }
        finish_steps(&mut counters);
        counters.trending.memory_bytes() / KEYS
    };
    minutes.map(count).collect()
}

/// Two minutes of each day for a month, of each hour for two days, and then every minute: all rings fill up.
fn minutes_of_a_month() -> impl Iterator<Item = u64> {
    let hours = (0..31).map(|day| 24 * day).chain(31 * 24..33 * 24 - 1);
    hours.flat_map(|hour| [60 * hour, 60 * hour + 1]).chain(60 * (33 * 24 - 1)..60 * 33 * 24)
}

/// The manual has these figures under "Size a cluster".
#[test]
fn a_trending_key_takes_a_few_bytes_a_minute() {
    let hour = bytes_per_key(0..60, |_| 0);
    assert!(hour[0] <= 70 && hour[5] <= hour[0] + 5 * 10 && hour[59] <= 400, "{hour:?}");
    let month = bytes_per_key(minutes_of_a_month(), |_| 0);
    assert!(month.iter().all(|bytes| *bytes <= 1_200), "{month:?}");
}

#[test]
fn the_keys_of_dropped_slices_are_forgotten() {
    let bytes = bytes_per_key((0..130).map(|day| day * 24 * 60), |minute| minute);
    assert!(bytes[129] <= bytes[65] + 16, "{bytes:?}");
}

/// A hash of the slices and of some windows, in worlds that are split twice. `between` is called between the entries.
fn digest_of_worlds(between: impl Fn(&mut Counters, &mut Prng)) -> u64 {
    let mut digest = 0;
    for seed in 0..40 {
        let mut world = World::new(seed);
        let mut schedule = Prng::new(seed);
        let mut config = setup(world.counters.trending.members_max);
        for entry in 1..=300 {
            world.entry_within(config.hashes);
            between(&mut world.counters, &mut schedule);
            if entry % 120 == 0 {
                let middle = KeyHash(config.hashes.first.0.midpoint(config.hashes.last.0) + 1);
                let children = config.of_children(middle);
                let side = world.prng.below(2) as usize;
                world.counters = world.counters.divide(&children).into_iter().nth(side).expect("there are two");
                config = children[side].clone();
            }
            if entry % 10 == 0 {
                let from = world.some_window();
                let top = world.counters.top_recent(9, from..=UnixSeconds(u64::MAX));
                let mut bytes = format!("{:?}", (top.rises, top.errors, top.unlisted_max, top.total)).into_bytes();
                for slice in world.counters.slices().filter(|_| entry % 30 == 0) {
                    bytes.extend_from_slice(&slice.archive());
                }
                digest = xxh3_64_with_seed(&bytes, digest);
            }
        }
    }
    digest
}

fn finish_steps(counters: &mut Counters) {
    while counters.has_trend_work() {
        counters.run_trend_step();
    }
}

/// Replicas of all versions must have the same slices. The digest is that of version 0.3.0, which defers nothing. It
/// also covers reads, so the mutant makes them leave out the keys that this version left out.
#[test]
fn the_slices_are_those_of_released_versions() {
    let old_reads = mutant::caught_here("trends-hide-keys-below-the-floor");
    assert_eq!(mutant::with(old_reads, || digest_of_worlds(|_, _| {})), 16_403_828_770_556_614_394);
}

#[test]
fn no_result_depends_on_when_deferred_steps_run() {
    let without_steps = digest_of_worlds(|_, _| {});
    assert_eq!(digest_of_worlds(|counters, _| finish_steps(counters)), without_steps);
    let some_steps = |counters: &mut Counters, prng: &mut Prng| {
        (0..prng.below(3)).for_each(|_| _ = counters.run_trend_step());
    };
    assert_eq!(digest_of_worlds(some_steps), without_steps);
}

#[test]
fn merges_that_read_later_counts_are_noticed() {
    mutant::assert_caught("merges-read-later-counts", no_result_depends_on_when_deferred_steps_run);
}

const BUSY_KEYS: u64 = 250;

fn add_one(counters: &mut Counters, number: u64) {
    let key = number.to_le_bytes();
    counters.apply_batch(&[Increment { hash: KeyHash::of(0, &key), key: &key, delta: 1 }], &mut Vec::new());
}

/// A table of one of 4 shards in the last minute of a day, after an hour with 250 of 5,000 keys in each minute.
fn after_a_busy_hour() -> (Counters, CountersConfig) {
    let config = CountersConfig::of_shard(HashRange::ALL, 0, 4);
    let mut counters = Counters::new(config.clone());
    let mut prng = Prng::new(1);
    for minute in 23 * 60..24 * 60 {
        counters.begin_entry(Index(minute), Some(UnixSeconds(60 * minute)));
        (0..BUSY_KEYS).for_each(|_| add_one(&mut counters, prng.below(5_000)));
        finish_steps(&mut counters);
    }
    counters.take_trend_work();
    take_members_read();
    (counters, config)
}

#[test]
fn the_full_hour_is_merged_in_bounded_steps() {
    let (mut counters, _) = after_a_busy_hour();
    counters.begin_entry(Index(2_000), Some(UnixSeconds(86_400)));
    assert_eq!(take_members_read(), 0, "the entry merges nothing");
    assert!((200..400).contains(&counters.take_trend_work()));

    let read = |counters: &Counters, from| counters.top_recent(20, UnixSeconds(from)..=UnixSeconds(86_400));
    let before = read(&counters, 0);
    let mut total = 0;
    while counters.has_trend_work() {
        take_members_read();
        let is_merging = counters.is_merging_trends();
        let work = counters.run_trend_step();
        assert!(work <= 2_600 && (!is_merging || take_members_read() <= 2 * 60 * 33), "{work}");
        total += work;
    }
    assert!(total > 14_000, "every member is charged: {total}");
    assert_eq!(read(&counters, 0), before);
}

#[test]
fn increments_finish_a_merge_before_it_saves_many_counts() {
    let (mut counters, _) = after_a_busy_hour();
    counters.begin_entry(Index(2_000), Some(UnixSeconds(86_400)));
    (0..15_000).for_each(|number| add_one(&mut counters, number));
    assert!(!counters.is_merging_trends());
}

#[test]
fn a_split_rewrites_no_slice_and_its_children_free_their_siblings_keys_later() {
    let (counters, config) = after_a_busy_hour();
    let bytes = counters.trending.memory_bytes();
    let mut children = counters.divide(&config.of_children(KeyHash(1 << 63)));
    for child in &mut children {
        child.begin_entry(Index(2_000), Some(UnixSeconds(86_399)));
    }
    assert_eq!(take_members_read(), 0);
    for child in &mut children {
        finish_steps(child);
        assert!(child.trending.memory_bytes() < bytes * 6 / 10);
    }
}

#[test]
fn a_read_in_steps_shows_the_moment_at_which_it_began() {
    let test = || {
        let mut unfinished_steps = 0;
        for seed in 0..60 {
            let mut world = World::new(seed);
            for _ in 0..20 {
                (0..8).for_each(|_| world.entry());
                let (k, window) = (1 + world.prng.below(9) as usize, world.some_window()..=UnixSeconds(u64::MAX));
                let read = (0..1_000).find_map(|_| world.counters.begin_trend_read(k, &window));
                let (read, expected) =
                    (read.expect("deferred work ends"), world.counters.top_recent(k, window.clone()));
                assert!(world.counters.begin_trend_read(k, &window).is_none(), "a table has one read at a time");
                loop {
                    world.entry();
                    match world.counters.continue_trend_read(&read) {
                        TrendStep::Unfinished => unfinished_steps += 1,
                        step => break assert_eq!(step, TrendStep::Answered(expected)),
                    }
                }
            }
        }
        assert!(unfinished_steps > 100, "{unfinished_steps}");
    };
    test();
    mutant::assert_caught("trend-reads-see-later-counts", test);
}

#[test]
fn dropped_reads_leave_the_trends_as_in_a_replica_without_reads() {
    let test = || {
        for seed in 0..200 {
            let [mut read, mut unread] = [seed; 2].map(World::new);
            for _ in 0..100 {
                let window = UnixSeconds(read.second / 60 * 60)..=UnixSeconds(u64::MAX);
                drop(read.counters.begin_trend_read(1, &window));
                read.entry();
                unread.entry();
                assert_eq!(read.counters.top_recent(40, window.clone()), unread.counters.top_recent(40, window));
            }
        }
    };
    test();
    mutant::assert_caught("dropped-reads-change-trends", test);
}

#[test]
fn a_read_ends_when_it_is_dropped_or_its_trends_are_reset() {
    let mut world = World::new(1);
    world.entry();
    let window = UnixSeconds(0)..=UnixSeconds(u64::MAX);
    drop(world.counters.begin_trend_read(1, &window).expect("there is no deferred work"));
    let read = world.counters.begin_trend_read(1, &window).expect("the first read has ended");
    world.counters.reset_windows();
    assert_eq!(world.counters.continue_trend_read(&read), TrendStep::Lost);
}
