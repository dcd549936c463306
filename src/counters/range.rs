//! Reads by hash range, for backups and replica checks.
//!
//! Replicas have the same keys, but may divide them into other pages. So these reads are defined by hashes and keys
//! alone, and a reader can continue at any replica, after any change of the table.
//!
//! The pages of a subtable have no hash order, so its keys come from an index. A range can end anywhere in a subtable,
//! except between keys with the same hash.

use std::iter;

use super::table::Cursor;
use super::table::checkpoint::Extent;
use super::{Counter, Counters, KeyRef, PageCursor, PageView};
use dkc_mutant::mutant;
use dkc_types::hasher::Layout;
use dkc_types::ids::{HashRange, KeyHash};

/// Pages that one range spans, at most. A subtable counts as one. Deletes can leave any number of empty pages.
const RANGE_PAGES_MAX: usize = 64;

/// The result of [`Counters::read_range`].
#[derive(Debug, PartialEq, Eq)]
pub struct RangeRead<'a> {
    /// Ascending by hash and key. May be empty although more follow.
    pub counters: Vec<Counter<'a>>,
    /// Where the next read begins; `None` at the end of the shard. The key is empty unless the keys of one hash are too
    /// many for one read.
    pub next: Option<(KeyHash, KeyRef<'a>)>,
}

impl<'a> Counter<'a> {
    fn sort_key(&self) -> (KeyHash, KeyRef<'a>) {
        (self.hash, self.key)
    }
}

impl Counters {
    /// The next counters from a hash and a key on, including that key. It returns at most `keys_max` of them, whose
    /// keys take at most `key_bytes_max` bytes; but one counter always fits.
    #[must_use]
    pub fn read_range(&self, from: (KeyHash, &[u8]), keys_max: usize, key_bytes_max: usize) -> RangeRead<'_> {
        let keys_max = keys_max.max(1);
        let no_key = KeyRef::from(&[][..]);
        let from = (from.0, KeyRef::from(from.1)).max((self.hashes().first, no_key));
        let last = self.read_end(from.0, keys_max);

        // A range may have far more keys than fit, so the list is cut back whenever it has doubled.
        let mut counters = Vec::new();
        for counter in self.counters_in(HashRange { first: from.0, last }).filter(|counter| counter.sort_key() >= from)
        {
            // One more than fits is kept: the next read begins there.
            if counters.len() / 2 > keys_max {
                counters.select_nth_unstable_by_key(keys_max, Counter::sort_key);
                counters.truncate(keys_max + 1);
            }
            counters.push(counter);
        }
        counters.sort_unstable_by_key(Counter::sort_key);

        let mut key_bytes = 0;
        let fits = |counter: &&Counter<'_>| {
            key_bytes += counter.key.plain_len();
            key_bytes <= key_bytes_max
        };
        let count = counters.iter().take(keys_max).take_while(fits).count().max(1);

        // A linked call changes several keys of a group, so a group that fits into one read is not divided.
        let next_group = counters.get(count).map(|next| next.hash.group_range().first);
        if let Some(first) = next_group.filter(|first| self.is_grouped() && counters[0].hash < *first)
            && !mutant!("ranges-end-within-a-group")
        {
            counters.truncate(counters.partition_point(|one| one.hash < first));
            return RangeRead { counters, next: Some((first, no_key)) };
        }

        // The keys of a hash share their event ids, so a backup needs them from the same moment.
        let whole = counters.get(count).map_or(count, |next| counters.partition_point(|one| one.hash < next.hash));
        let count = if whole == 0 || mutant!("ranges-end-within-a-hash") { count } else { whole };

        let next = match counters.get(count) {
            Some(next) if next.hash == counters[count - 1].hash => Some(next.sort_key()),
            Some(next) => Some((next.hash, no_key)),
            None => (last < self.table.hashing().last()).then(|| (KeyHash(last.0 + 1), no_key)),
        };
        counters.truncate(count);
        RangeRead { counters, next }
    }

    /// As [`Counters::range_end`], but it ends within a group only after more than `keys_max` of its keys.
    fn read_end(&self, first: KeyHash, keys_max: usize) -> KeyHash {
        let last = self.range_end(first, keys_max);
        let group = last.group_range();
        let group_last = group.last.min(self.table.hashing().last());
        if !self.is_grouped() || last == group_last {
            last
        } else if first < group.first {
            KeyHash(group.first.0 - 1)
        } else {
            self.table.hashes_in_subtables(HashRange { first, last: group_last }).nth(keys_max).unwrap_or(group_last)
        }
    }

    fn is_grouped(&self) -> bool {
        self.hasher().layout == Layout::Grouped
    }

    /// The last hash of a range that begins at `first`. It has as many pages as hold `keys_max` keys together, but at
    /// least one. Or it ends in a subtable, after that many keys. It ends within
    /// [`Counters::hashes`], even if it begins outside.
    #[must_use]
    pub fn range_end(&self, first: KeyHash, keys_max: usize) -> KeyHash {
        let hashing = self.table.hashing();
        let first = first.clamp(self.hashes().first, hashing.last());
        let (mut last, mut keys) = (first, 0);
        for (taken, (page, extent)) in self.pages_from(first).take(RANGE_PAGES_MAX).enumerate() {
            let page_last = extent.next_position().map_or(hashing.last(), |next| hashing.last_before(next));
            if extent.second.is_some() {
                let from = if taken == 0 { first } else { KeyHash(last.0.saturating_add(1)) };
                for hash in self.table.hashes_in_subtables(HashRange { first: from, last: page_last }) {
                    keys += 1;
                    if keys > keys_max {
                        return hash;
                    }
                }
            } else {
                keys += page.len();
                if taken > 0 && keys > keys_max {
                    break;
                }
            }
            last = page_last;
        }
        last
    }

    /// The counters with these hashes, in no particular order.
    pub fn counters_in(&self, hashes: HashRange) -> impl Iterator<Item = Counter<'_>> {
        let own = self.hashes();
        let [first, last] = [hashes.first, hashes.last].map(|hash| hash.clamp(own.first, own.last));
        let last = self.table.hashing().position(last);
        let pages = self.pages_from(first).take_while(move |(_, extent)| extent.position <= last);
        let ordered = pages.filter(|(_, extent)| extent.second.is_none()).flat_map(|(page, _)| page.counters());
        ordered.filter(move |counter| hashes.contains(counter.hash)).chain(self.table.counters_in_subtables(hashes))
    }

    /// The pages from the one with this hash on. Of a subtable, only the first page.
    fn pages_from(&self, first: KeyHash) -> impl Iterator<Item = (PageView<'_>, Extent)> {
        let at = move |position| {
            let page = self.page(PageCursor(Cursor::at(position)));
            (page, page.extent())
        };
        iter::successors(Some(at(self.table.hashing().position(first))), move |(_, extent)| {
            extent.next_position().map(at)
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::range::*;
    use crate::{CountersConfig, HashSecret, Increment};
    use dkc_types::ids::{HashRange, KeyHash};
    use dkc_types::prng::Prng;
    use dkc_types::update::Update;

    /// A routing hash for tests: the first eight bytes of the key.
    fn first_bytes(_: u64, key: &[u8]) -> KeyHash {
        KeyHash(u64::from_be_bytes(key[..8].try_into().expect("test keys begin with their hash")))
    }

    fn update(counters: &mut Counters, update: Update, keys: &[Vec<u8>]) {
        let increments: Vec<_> =
            keys.iter().map(|key| Increment { hash: first_bytes(0, key), key, delta: 1 }).collect();
        counters.update(update, &increments, &mut Vec::new());
    }

    fn replica((first, last): (u64, u64), page_keys_max: usize, keys: &[Vec<u8>]) -> Counters {
        let config = CountersConfig::new(HashRange { first: KeyHash(first), last: KeyHash(last) }, 0, 4);
        let secret = HashSecret([page_keys_max as u64, 1]);
        let compression = crate::tests::compression_of(page_keys_max as u64);
        let mut counters =
            Counters::with_hash(CountersConfig { page_keys_max, secret, compression, ..config }, first_bytes);
        update(&mut counters, Update::Add, keys);
        counters
    }

    /// Keys at both ends of the range, random ones, many with one hash, and many with nearly the same.
    fn keys((first, last): (u64, u64)) -> Vec<Vec<u8>> {
        let mut prng = Prng::new(first ^ last);
        let width = u128::from(last - first) + 1;
        let random: Vec<u64> = (0..300).map(|_| first + ((u128::from(prng.bits()) * width) >> 64) as u64).collect();
        let colliding = (0..60).flat_map(|nth| [random[0], random[1].saturating_add(nth).min(last)]);
        let hashes = [first, last].into_iter().chain(colliding).chain(random.iter().copied());
        hashes.zip(0u32..).map(|(hash, nth)| [&hash.to_be_bytes()[..], &nth.to_le_bytes()].concat()).collect()
    }

    const RANGES: [(u64, u64); 5] =
        [(0, u64::MAX), (5, 5), (0, 999), (u64::MAX - 1_000, u64::MAX), (3 << 61, (5 << 61) + 12_345)];

    #[test]
    fn reads_return_each_key_once_although_they_alternate_between_replicas() {
        for range in RANGES {
            let mut keys = keys(range);
            let replicas = [4, 16, 7].map(|page_keys_max| replica(range, page_keys_max, &keys));
            keys.sort();
            for (keys_max, key_bytes_max) in [(1, 1_000), (10, 1_000), (50, 30), (50, 0), (1_000, usize::MAX)] {
                let (mut from, mut found) = (Some((KeyHash(range.0), KeyRef::from(&[][..]))), Vec::new());
                for replica in replicas.iter().cycle() {
                    let Some(start) = from else { break };
                    let RangeRead { counters, next } =
                        replica.read_range((start.0, &start.1.to_vec()), keys_max, key_bytes_max);
                    assert!(counters.len() <= keys_max.min(key_bytes_max / 12).max(1));
                    assert!(next.is_none_or(|next| next > start), "each read makes progress");
                    found.extend(counters.iter().map(|counter| counter.key.to_vec()));
                    from = next;
                }
                assert_eq!(found, keys, "{range:?}, {keys_max} keys at a time");
            }
        }
    }

    #[test]
    fn a_range_of_one_replica_has_the_same_counters_on_another() {
        for range in RANGES {
            let keys = keys(range);
            let (leader, follower) = (replica(range, 16, &keys), replica(range, 5, &keys));
            let (mut first, mut total) = (Some(range.0), 0);
            while let Some(start) = first.map(KeyHash) {
                let last = leader.range_end(start, 20);
                let expected = keys.iter().filter(|key| (start..=last).contains(&first_bytes(0, key))).count();
                assert_eq!(
                    [&leader, &follower].map(|one| one.counters_in(HashRange { first: start, last }).count()),
                    [expected; 2]
                );
                (first, total) = ((last.0 < range.1).then(|| last.0 + 1), total + expected);
            }
            assert_eq!(total, keys.len());
        }
    }

    #[test]
    fn a_read_skips_a_bounded_number_of_empty_pages() {
        let keys = keys(RANGES[0]);
        let mut counters = replica(RANGES[0], 2, &keys);
        update(&mut counters, Update::Delete, &keys);
        let read = counters.read_range((KeyHash(0), &[]), 100, 1_000);
        assert!(read.counters.is_empty() && read.next.is_some());
    }
}
