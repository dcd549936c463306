//! Tables with compressed keys: their memory, and that nothing else differs from tables with plain keys.

use super::images::restarted;
use crate::checkpoint::CountersRestore;
use crate::*;
use dkc_testkit::mutant;
use dkc_types::ids::HashRange;
use dkc_types::prng::Prng;

/// Generates a key from its number and the total number of keys.
pub(super) type Keys = fn(u64, u64) -> Vec<u8>;

pub(super) const NUMBERS: Keys = |number, _| format!("key:{number:012}").into_bytes();
const ADDRESSES: Keys = |number, _| {
    let [a, b, c, d] = (mix(number) as u32).to_be_bytes();
    format!("rate:login:{a}.{b}.{c}.{d}").into_bytes()
};
const ARTICLES: Keys = |number, count| {
    let (article, metric) = (10_000_000 + mix(number) % 90_000_000, ["views", "likes", "shares"][number as usize % 3]);
    format!("article:{article}:{metric}:2026-12-{:02}", 1 + number * 28 / count).into_bytes()
};
pub(super) const USERS: Keys = |number, _| {
    let hex = format!("{:016x}{:016x}", mix(number), mix(!number));
    format!("user:{}-{}-4{}-a{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..]).into_bytes()
};
/// From 50 to 200 bytes, so some are too long to be inline.
const URLS: Keys = |number, _| {
    const WORDS: [&str; 8] = ["products", "category", "images", "2026", "reviews", "en-us", "documentation", "search"];
    let mut prng = Prng::new(number);
    let path: Vec<&str> = (0..2 + prng.below(16)).map(|_| WORDS[prng.below(8) as usize]).collect();
    format!("https://www.example.org/{}?id={number}", path.join("/")).into_bytes()
};
const BASE64: Keys = |number, _| {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    random_bytes(number, 22).into_iter().map(|byte| DIGITS[usize::from(byte % 64)]).collect()
};
const RANDOM: Keys = |number, _| random_bytes(number, 16);

fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut prng = Prng::new(seed);
    (0..length).map(|_| prng.bits() as u8).collect()
}

pub(super) fn config(compression: Option<Compression>) -> CountersConfig {
    CountersConfig { compression, pool: Pool::borrowed(), ..CountersConfig::new(HashRange::ALL, 0, 16) }
}

pub(super) fn update(counters: &mut Counters, update: Update, key: &[u8], delta: i64) {
    counters.update(update, &[Increment { hash: KeyHash::of(0, key), key, delta }], &mut Vec::new());
}

pub(super) fn filled(config: &CountersConfig, keys: impl Iterator<Item = Vec<u8>>) -> Counters {
    let mut counters = Counters::new(config.clone());
    keys.for_each(|key| update(&mut counters, Update::Add, &key, 1));
    counters
}

/// Like [`filled`], but the keys after the first `earlier` are one log entry. So their pages fill up completely.
fn filled_by_one_entry(config: &CountersConfig, earlier: usize, mut keys: impl Iterator<Item = Vec<u8>>) -> Counters {
    let mut counters = filled(config, keys.by_ref().take(earlier));
    counters.begin_entry(Index(1), None);
    keys.for_each(|key| update(&mut counters, Update::Add, &key, 1));
    counters
}

/// The counters after a checkpoint with plain keys and a start with another configuration.
fn restored(counters: &Counters, config: &CountersConfig) -> Counters {
    let mut restore = CountersRestore::new(config.clone());
    for page in counters.pages() {
        let saved: Vec<_> = page.counters().map(|one| (one.key.to_vec(), one.count, one.deadline)).collect();
        let saved = saved.iter().map(|&(ref key, count, deadline)| (&key[..], KeyState { count, deadline }));
        restore.page(page.extent(), Index(1), page.len(), saved).expect("a saved page fits");
    }
    restore.finish().expect("all pages are there").0
}

/// The counters of each page, in the order of a scan.
pub(super) fn layout(counters: &Counters) -> Vec<Vec<Counter<'_>>> {
    counters.pages().map(|page| page.counters().collect()).collect()
}

/// Bytes per counter, before and after a restart, of a store with `count` keys in this many shards. The free memory of its pool
/// is included.
fn bytes_per_counter(compression: Option<Compression>, keys: Keys, count: u64, shards: usize) -> [f64; 2] {
    let pools = [Pool::borrowed(), Pool::borrowed()];
    let width = u64::MAX / shards as u64;
    let config = |shard: usize, pool: &Pool| {
        let first = shard as u64 * width;
        let last = if shard + 1 == shards { u64::MAX } else { first + width - 1 };
        let hashes = HashRange { first: KeyHash(first), last: KeyHash(last) };
        CountersConfig { compression, pool: pool.clone(), ..CountersConfig::of_shard(hashes, 0, shards) }
    };
    let mut live: Vec<Counters> = (0..shards).map(|shard| Counters::new(config(shard, &pools[0]))).collect();
    for key in (0..count).map(|number| keys(number, count)) {
        let shard = (KeyHash::of(0, &key).0 / width) as usize;
        update(&mut live[shard.min(shards - 1)], Update::Add, &key, 1);
    }
    let again: Vec<Counters> = (0..shards).map(|shard| restarted(&live[shard], &config(shard, &pools[1]))).collect();
    [(&live, &pools[0]), (&again, &pools[1])].map(|(tables, pool)| {
        let bytes =
            tables.iter().map(Counters::memory_bytes).sum::<u64>() + (pool.symbol_bytes() + pool.free_bytes()) as u64;
        bytes as f64 / tables.iter().map(Counters::len).sum::<u64>() as f64
    })
}

#[test]
#[ignore = "takes a minute"]
fn common_keys_take_no_more_memory_than_promised_at_full_size() {
    for shards in [4, 12] {
        let measure = |compression, keys| bytes_per_counter(compression, keys, 2_000_000, shards);
        let plain = |keys| measure(None, keys)[0];
        for (name, keys, bytes_max) in [
            ("numbers", NUMBERS, 14.0),
            ("addresses", ADDRESSES, 17.5),
            ("articles", ARTICLES, 18.5),
            ("users", USERS, 32.0),
            ("URLs", URLS, plain(URLS) / 2.0),
            ("base64", BASE64, plain(BASE64) * 1.01),
            ("random", RANDOM, plain(RANDOM) * 1.01),
        ] {
            let bytes = measure(Some(Compression::DEFAULT), keys);
            println!("{name}, {shards} shards: {bytes:.1?} bytes a counter, at most {bytes_max:.1}");
            assert!(bytes.iter().all(|bytes| *bytes <= bytes_max), "{name}");
        }
    }
}

#[test]
fn a_large_table_trains_in_short_steps_when_its_keys_change() {
    let config = config(Some(Compression::DEFAULT));
    let mut counters = filled(&config, (0..100_000).map(|number| NUMBERS(number, 0)));
    let bytes_before = counters.memory_bytes();
    counters.take_work();

    let mut was_sample_counted = false;
    for number in 0..60_000 {
        update(&mut counters, Update::Add, &ARTICLES(number, 60_000), 1);
        let work = counters.take_work();
        assert!(work <= 3 * dkc_types::limits::TURN_WORK_MAX / 2, "one key takes {work} units of work");
        was_sample_counted |= !config.pool.symbol_bytes().is_multiple_of(size_of::<Symbols>());
    }

    // With the symbols of the numbers, an article would take over 40 bytes.
    let bytes_per_article = (counters.memory_bytes() - bytes_before) / 60_000;
    assert!(bytes_per_article <= 30 && was_sample_counted, "{bytes_per_article} bytes");
    drop(counters);
    assert_eq!(config.pool.symbol_bytes(), 0);
}

#[test]
fn common_keys_shrink_and_stay_small_after_a_restart_and_a_split() {
    for (keys, count, percent_max) in [(NUMBERS, 60_000, 65), (ARTICLES, 30_000, 55), (URLS, 10_000, 45)] {
        let all = || (0..count).map(|number| keys(number, count));
        let config = config(Some(Compression::DEFAULT));
        let plain = filled(&CountersConfig { compression: None, ..config.clone() }, all());
        let live = filled(&config, all());
        let again = restored(&plain, &CountersConfig { pool: Pool::borrowed(), ..config.clone() });
        assert!(layout(&live) == layout(&plain) && layout(&again) == layout(&plain));
        let children = restored(&live, &config).divide(&config.of_children(KeyHash(u64::MAX / 3)));
        for tables in [&[live][..], &[again], &children] {
            tables.iter().for_each(Counters::invariants);
            let sum = |of: fn(&Counters) -> u64| tables.iter().map(of).fold(0, u64::wrapping_add);
            let percent = |bytes: u64| bytes * 100 / plain.memory_bytes();
            let (bytes, saved_bytes) = (sum(Counters::memory_bytes), sum(Counters::saved_bytes));
            assert!(percent(bytes) <= percent_max, "{} % for {count} keys", percent(bytes));
            assert!((88..=102).contains(&percent(bytes + saved_bytes)), "{} %", percent(bytes + saved_bytes));
            assert_eq!(sum(Counters::digest), plain.digest());
        }
    }
}

#[test]
fn keys_that_do_not_shrink_and_small_tables_cost_nothing_extra() {
    for (keys, count) in [(BASE64, 20_000), (RANDOM, 20_000), (NUMBERS, 4_000)] {
        let all = || (0..count).map(|number| keys(number, count));
        let [on, off] = [Some(Compression::DEFAULT), None].map(|compression| filled(&config(compression), all()));
        assert_eq!((on.memory_bytes(), on.saved_bytes()), (off.memory_bytes(), 0));
    }
}

#[test]
fn a_small_store_stays_plain_unless_its_memory_limit_is_small_too() {
    for (memory_bytes_max, count, is_compressed) in
        [(1 << 30, 30_000, false), (1 << 30, 80_000, true), (4 << 20, 30_000, true)]
    {
        let config = config(Some(Compression::for_store(memory_bytes_max)));
        let counters = filled(&config, (0..count).map(|number| NUMBERS(number, count)));
        assert_eq!(counters.saved_bytes() > 0, is_compressed, "{count} keys in {memory_bytes_max} bytes");
    }
}

/// Each of the 16 shards has less than a namespace needs for its first training.
#[test]
fn the_same_keys_take_the_same_memory_after_splits_restarts_and_a_restore() {
    let all = || {
        (0..12_000).map(|number| format!("https://shop.example/catalog/item-{number:09}/reviews?sort=new").into_bytes())
    };
    let new_store = || config(Some(Compression::DEFAULT));
    let split = |root: &CountersConfig, counters: Counters| {
        let halves = |(config, counters): (CountersConfig, Counters)| {
            let children = config.of_children(KeyHash(config.hashes.first.0.midpoint(config.hashes.last.0) + 1));
            children.clone().into_iter().zip(counters.divide(&children))
        };
        (0..4).fold(vec![(root.clone(), counters)], |shards, _| shards.into_iter().flat_map(halves).collect())
    };
    let bytes = |shards: &[(CountersConfig, Counters)]| {
        shards.iter().for_each(|(_, counters)| counters.invariants());
        assert_eq!(shards.iter().map(|(_, counters)| counters.len()).sum::<u64>(), 12_000);
        shards.iter().map(|(_, counters)| counters.memory_bytes()).sum::<u64>() + shards[0].0.pool.symbol_bytes() as u64
    };
    let root = new_store();
    let live = split(&root, filled(&root, all()));
    assert!(bytes(&live) < 12_000 * 36, "{} bytes", bytes(&live));
    for start in [restarted, restored] {
        let pool = Pool::borrowed();
        let again = live.iter().map(|(config, counters)| {
            let config = CountersConfig { pool: pool.clone(), ..config.clone() };
            (config.clone(), start(counters, &config))
        });
        let again = bytes(&again.collect::<Vec<_>>());
        assert!(again <= bytes(&live) * 6 / 5, "{again} bytes after a start, {} before", bytes(&live));
    }
    let root = new_store();
    let mut shards = split(&root, Counters::new(root.clone()));
    all().for_each(|key| update(&mut shards[(KeyHash::of(0, &key).0 >> 60) as usize].1, Update::Add, &key, 1));
    assert!(
        bytes(&shards) <= bytes(&live) * 6 / 5,
        "{} bytes after a restore, {} before",
        bytes(&shards),
        bytes(&live)
    );
}

#[test]
fn only_tables_of_one_namespace_share_symbols_and_the_last_table_frees_them() {
    let config = config(Some(Compression::DEFAULT));
    let keys = |count| (0..count).map(|number| NUMBERS(number, 0));
    let large = filled(&config, keys(5_000));
    let small = filled(&config, keys(500));
    let mut other = Counters::new(CountersConfig { routing_seed: 1, ..config.clone() });
    for key in keys(500) {
        other.apply_batch(&[Increment { hash: KeyHash::of(1, &key), key: &key, delta: 1 }], &mut Vec::new());
    }
    assert!(small.saved_bytes() > 0 && other.saved_bytes() == 0);
    drop(large);
    assert_eq!(config.pool.symbol_bytes(), size_of::<Symbols>());
    drop(small);
    assert_eq!(config.pool.symbol_bytes(), 0);
}

#[test]
fn a_table_that_is_too_small_to_train_stays_compressed_after_a_restart() {
    let [before, after] = [(); 2].map(|()| config(Some(Compression::DEFAULT)));
    let [_large, small] = [5_000, 70].map(|count| filled(&before, (0..count).map(|number| NUMBERS(number, 0))));
    assert_eq!((small.saved_bytes(), restarted(&small, &after).saved_bytes()), (1_024, 1_024));
}

#[test]
fn keys_are_compressed_soon_after_keys_that_did_not_shrink() {
    let random = || (0..70_000).map(|number| RANDOM(number, 0));
    let mut counters = filled(&config(Some(Compression::DEFAULT)), random());
    random().for_each(|key| update(&mut counters, Update::Delete, &key, 0));
    (0..60_000).for_each(|number| update(&mut counters, Update::Add, &NUMBERS(number, 0), 1));
    assert!(counters.saved_bytes() > 60_000 * 8, "{} bytes", counters.saved_bytes());
}

/// Keys of another kind replace the first ones, and the table does not grow.
#[test]
fn compression_adapts_when_the_kind_of_keys_changes() {
    let count = 20_000;
    let mut counters = filled(&config(Some(Compression::DEFAULT)), (0..count).map(|number| USERS(number, count)));
    for number in 0..count {
        update(&mut counters, Update::Delete, &USERS(number, count), 0);
        update(&mut counters, Update::Add, &ARTICLES(number, count), 1);
    }
    counters.invariants();
    let bytes = counters.memory_bytes() / count;
    assert!(bytes <= 26, "{bytes} bytes a counter");
}

/// Mostly keys that shrink, on both sides of each length at which the layout of an entry changes.
fn mixed_key(number: u64) -> Vec<u8> {
    const LENGTHS: [usize; 16] = [4, 5, 16, 29, 30, 31, 32, 63, 64, 73, 125, 126, 127, 300, 1_023, 1_024];
    let length = LENGTHS[mix(number) as usize % LENGTHS.len()];
    if number.is_multiple_of(5) {
        return random_bytes(number, length);
    }
    format!("{number:04}").bytes().chain(b"-some/text".iter().copied().cycle()).take(length).collect()
}

/// Pages fill by bytes here, and counts and deadlines move entries.
#[test]
fn pages_split_and_are_repacked_as_without_compression() {
    let often = Some(Compression::restless(150));
    let mut twins = [often, None].map(|compression| Counters::new(config(compression)));
    let mut prng = Prng::new(1);
    for step in 1..=16_000 {
        twins.iter_mut().for_each(|counters| counters.begin_entry(Index(step / 100), None));
        let key = mixed_key(prng.below(7_000));
        let deadline = prng.chance(1, 3).then_some(UnixMillis(step));
        let state = (!prng.chance(1, 8)).then(|| KeyState { count: prng.bits() as i64 >> prng.below(64), deadline });
        let before = twins.each_mut().map(|counters| counters.operate(KeyHash::of(0, &key), &key, |_| state));
        assert_eq!(before[0], before[1]);
        if step % 4_000 == 0 {
            twins[0].invariants();
            assert!(layout(&twins[0]) == layout(&twins[1]), "step {step}");
        }
    }
    assert!(twins[0].saved_bytes() > 0 && twins[0].page_count() > 2);
    assert!(layout(&restored(&twins[0], &config(None))) == layout(&twins[1]));
    assert!(layout(&restarted(&twins[0], &config(often))) == layout(&twins[1]));
}

#[test]
fn equal_counts_are_ordered_by_plain_keys() {
    let config = CountersConfig { page_keys_max: 16, ..config(Some(Compression::restless(10))) };
    let mut keys: Vec<Vec<u8>> = (0..300).map(|number| ADDRESSES(number, 0)).collect();
    let mut counters = filled(&config, keys.iter().cloned());
    keys.sort();
    assert!(counters.top(100).keys.iter().eq(&keys[..100]));

    // Answers are ranked by plain copies, but boundaries are compared with the stored keys.
    let mut stored: Vec<_> = counters.pages().flat_map(PageView::counters).map(|counter| counter.key).collect();
    stored.sort();
    assert!(stored.into_iter().map(KeyRef::to_vec).eq(keys));
}

#[test]
fn bugs_of_compression_are_noticed() {
    mutant::assert_caught("pages-fill-by-codes", a_full_page_of_codes_fits_without_compression);
    mutant::assert_caught("codes-copied-to-new-symbols", equal_counts_are_ordered_by_plain_keys);
    mutant::assert_caught("ties-ordered-by-codes", equal_counts_are_ordered_by_plain_keys);
}

#[test]
fn a_full_page_of_codes_fits_without_compression() {
    let keys = (0..9_000).map(|number| format!("{number:0120}").into());
    let counters = filled_by_one_entry(&config(Some(Compression::DEFAULT)), 2_000, keys);
    assert!(counters.saved_bytes() > 0);
    assert_eq!(restored(&counters, &config(None)).digest(), counters.digest());
}

/// A page that is full to the last byte, whose keys get a byte longer with the symbols of the pages before it.
#[test]
fn a_page_whose_codes_do_not_fit_stays_plain() {
    let in_quarter = |quarter: u64| move |key: &Vec<u8>| KeyHash::of(0, key).0 >> 62 == quarter;
    let lower = (0..).map(|number| format!("{number:0200}").into_bytes()).filter(in_quarter(0)).take(2_000);
    let upper = (0..).map(|number| random_bytes(number, 30)).filter(in_quarter(3)).take(2_048);
    let plain = filled_by_one_entry(&config(None), 0, lower.chain(upper));
    assert_eq!(plain.pages().map(PageView::len).collect::<Vec<_>>(), [2_000, 2_048]);
    let mut counters = restored(&plain, &config(Some(Compression::DEFAULT)));
    counters.invariants();
    assert!(counters.saved_bytes() > 0 && layout(&counters) == layout(&plain));
    // The halves of the full page, and all later ones, take codes or stay plain, and lose no key.
    let more = || (10_000..16_000).map(|number| random_bytes(number, 30));
    more().for_each(|key| update(&mut counters, Update::Add, &key, 1));
    counters.invariants();
    assert!(more().all(|key| counters.count(KeyHash::of(0, &key), &key) == Some(1)));
}
