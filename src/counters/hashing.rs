//! Which bits of which hash decide what.
//!
//! ```text
//!   key ── XXH3-64, the cluster's seed ──► hash ─┬─ − start, << shift, skew ──► position  top bits: directory
//!                                                └─ × an odd constant ──► index hash      low bits: bucket, top 7: tag
//!   key ── SipHash-2-4, the process's secret ──► secret hash, replaces `hash` for keys in a subtable
//! ```
//!
//! **Position.** A shard owns a contiguous range of the hash space, so its hashes share their top bits. A directory
//! indexed by those bits would use only a fraction of its slots. Therefore the directory uses a hash's *position*: its
//! distance from the start of the range, shifted left until the last hash of the range uses the top bit. Positions keep
//! the order of hashes, so pages in order of position are in hash order, and a split of the shard cuts between pages or
//! through one page. If the size of the range is not a power of two, the positions past the last hash stay empty, at
//! most half of them. That wastes a few directory slots, and in exchange the mapping is one subtraction and one shift.
//! The child of a split keeps the positions of its founding ancestor, so that pages can change owners as they are.
//! The table of a one-shard namespace takes its positions from the namespace's range instead, in any shard.
//!
//! **Skew.** If positions were as uniform as hashes, all pages would fill, split and double their indexes at the same
//! time. The memory per counter would swing by 4 bytes between one doubling of the table and the next, and inserts
//! would stall in the same rhythm. (Splitting pages at different sizes does not help: a page with half the keys has
//! half the index.) So positions are skewed: y = x + x (1 − x) / 3, whose slope falls from 4/3 to 2/3. Then there are
//! pages between half full and full at any time, and the memory per counter stays at the mean.
//!
//! **Independent bits.** All hashes of a page begin with the same bits. hashbrown takes its tag from the top bits of a
//! hash and its bucket from the low bits. If the tag came from the same bits as the directory slot, all keys of a page
//! would have the same tag, and a lookup would compare the key with every entry on its probe sequence: measured five
//! times slower. The multiplication mixes all bits into the tag and leaves the low ones, which the directory never
//! uses, to the bucket.
//!
//! **Hash flooding.** Every client knows the seed of the routing hash, so an attacker can choose keys whose hashes
//! agree in any number of bits. Such keys are distributed by a second hash, whose key is a secret of the process
//! ([`super::table`]). It is SipHash, a pseudo-random function. A second XXH3 would not do, because XXH3 promises
//! nothing against chosen input.

use siphasher::sip::SipHasher24;

use super::CountersConfig;
use dkc_types::hasher::{KeyHasher, Layout};
use dkc_types::ids::{HashRange, KeyHash};

/// The key of the secret hash: 128 random bits of the process. No answer depends on them.
#[derive(Clone, Copy, Default)]
pub struct HashSecret(pub [u64; 2]);

impl std::fmt::Debug for HashSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HashSecret")
    }
}

/// The hash functions for the keys of one shard.
#[derive(Clone)]
pub(super) struct Hashing {
    /// The hash with position 0: the first of the founding ancestor.
    start: u64,
    shift: u32,
    /// The shard's own range.
    first: u64,
    last: u64,
    /// Splits since the founding ancestor.
    splits: u32,
    routing_seed: u64,
    secret: HashSecret,
    /// [`KeyHash::of`]. Only tests replace it, to choose hashes themselves.
    route: RoutingHash,
    layout: Layout,
}

/// A routing hash function. It takes the cluster's seed and a key.
pub type RoutingHash = fn(u64, &[u8]) -> KeyHash;

/// What decides where a key is stored: `position` selects the page, `index` the bucket and the tag in the page's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bits {
    pub(super) position: u64,
    pub(super) index: u64,
}

impl Hashing {
    pub(super) fn new(hashes: HashRange, routing_seed: u64, secret: HashSecret, route: RoutingHash) -> Hashing {
        let (start, last) = (hashes.first.0, hashes.last.0);
        assert!(start <= last, "a shard owns at least one hash");
        let shift = (last - start).leading_zeros();
        Hashing { start, shift, first: start, last, splits: 0, routing_seed, secret, route, layout: Layout::Spread }
    }

    /// For a founding shard, or for a descendant of one.
    pub(super) fn of_shard(config: &CountersConfig, route: RoutingHash) -> Hashing {
        let founding = config.founding_hashes.unwrap_or(config.hashes);
        Hashing::new(founding, config.routing_seed, config.secret, route).of_child(config)
    }

    /// The same hash functions and positions, for a part of the range.
    pub(super) fn of_child(&self, config: &CountersConfig) -> Hashing {
        let (first, last) = (config.hashes.first.0, config.hashes.last.0);
        assert!(
            self.first <= first && first <= last && last <= self.last,
            "a child owns a part of its parent's hashes"
        );
        Hashing { first, last, splits: config.splits(), layout: config.layout, ..self.clone() }
    }

    /// Splits since the founding ancestor. After each, half of the positions belong to another shard.
    pub(super) fn splits(&self) -> u32 {
        self.splits
    }

    /// Whether the shard owns all hashes with the positions from `first` up to, but without, `end`.
    pub(super) fn owns_positions(&self, first: u64, end: Option<u64>) -> bool {
        self.position(KeyHash(self.first)) < first && end.is_some_and(|end| end <= self.position(self.last()))
    }

    /// The seed of the routing hash. Each namespace has its own.
    pub(super) fn routing_seed(&self) -> u64 {
        self.routing_seed
    }

    pub(super) fn hasher(&self) -> KeyHasher {
        KeyHasher { seed: self.routing_seed, layout: self.layout }
    }

    /// The hashes that the keys can have.
    pub(super) fn hashes(&self) -> HashRange {
        HashRange { first: KeyHash(self.first), last: KeyHash(self.last) }
    }

    /// The key of the secret hash.
    pub(super) fn secret(&self) -> HashSecret {
        self.secret
    }

    /// The routing hash of a key.
    #[inline]
    pub(super) fn hash(&self, key: &[u8]) -> KeyHash {
        (self.route)(self.routing_seed, key)
    }

    /// The routing hash of a key, unless another shard owns it.
    pub(super) fn own_hash(&self, key: &[u8]) -> Option<KeyHash> {
        Some(self.hash(key)).filter(|hash| (self.first..=self.last).contains(&hash.0))
    }

    /// The secret hash of a key.
    pub(super) fn secret_hash(&self, key: &[u8]) -> u64 {
        SipHasher24::new_with_keys(self.secret.0[0], self.secret.0[1]).hash(key)
    }

    /// The position of a hash: its rank in the order of pages.
    #[inline]
    pub(super) fn position(&self, hash: KeyHash) -> u64 {
        debug_assert!(hash.0 >= self.start, "the hash is in the shard's range");
        // A range of one hash has a shift of 64 and a single position.
        skew(hash.0.wrapping_sub(self.start).checked_shl(self.shift).unwrap_or(0))
    }

    /// The last hash of the shard's range.
    pub(super) fn last(&self) -> KeyHash {
        KeyHash(self.last)
    }

    /// The last hash of the shard's range whose position is below the given position, which is not 0. Found by
    /// bisection.
    pub(super) fn last_before(&self, position: u64) -> KeyHash {
        let (mut low, mut high) = (self.first, self.last);
        while low < high {
            let middle = high - (high - low) / 2;
            if self.position(KeyHash(middle)) < position {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        KeyHash(low)
    }

    /// Whether the shard owns a key, and its position begins with the same `depth` bits as `prefix`.
    pub(super) fn has_prefix(&self, key: &[u8], prefix: u64, depth: u32) -> bool {
        let hash = self.hash(key);
        (self.first..=self.last).contains(&hash.0) && (self.position(hash) ^ prefix).leading_zeros() >= depth
    }

    /// Where a key is stored. `in_subtable` says whether it is in a subtable.
    #[inline]
    pub(super) fn bits(&self, in_subtable: bool, key: &[u8]) -> Bits {
        if in_subtable {
            let second = self.secret_hash(key);
            Bits { position: second, index: index_hash(second) }
        } else {
            let hash = self.hash(key);
            Bits { position: self.position(hash), index: index_hash(hash.0) }
        }
    }
}

/// Maps a uniform position to a skewed one. It keeps the order: from one position to the next, the high half of the
/// product changes by at most 1, so a third of it, rounded down, never falls by more than the position has risen.
#[inline]
fn skew(x: u64) -> u64 {
    let product = ((u128::from(x) * u128::from(!x)) >> 64) as u64;
    x + product / 3
}

/// The hash that is passed to hashbrown.
#[inline]
pub(super) fn index_hash(hash: u64) -> u64 {
    hash.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use crate::hashing::*;
    use dkc_types::ids::{HashRange, KeyHash};
    use dkc_types::prng::Prng;

    #[test]
    fn the_secret_hash_is_siphash_2_4() {
        // The first two vectors of the reference implementation: key 00 01 .. 0f, empty input and input 00.
        let secret = HashSecret([0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908]);
        let hashing = Hashing::new(HashRange::ALL, 0, secret, KeyHash::of);
        assert_eq!(hashing.secret_hash(&[]), 0x726f_db47_dd0e_0e31);
        assert_eq!(hashing.secret_hash(&[0]), 0x74f8_39c5_93dc_67fd);
    }

    #[test]
    fn positions_keep_the_order_of_hashes_and_use_the_top_bit() {
        for (start, last) in [(0, u64::MAX), (5, 5), (7, 8), (3 << 61, (5 << 61) + 12_345), (1 << 63, u64::MAX)] {
            let hashing = Hashing::new(
                HashRange { first: KeyHash(start), last: KeyHash(last) },
                0,
                HashSecret::default(),
                KeyHash::of,
            );
            assert_eq!(hashing.position(KeyHash(start)), 0);
            let last_position = hashing.position(KeyHash(last));
            assert!(start == last || last_position >= 1 << 63);
        }
    }

    #[test]
    fn skewed_positions_keep_the_order_of_neighbours_too() {
        let mut prng = Prng::new(1);
        let edges = [0, 1 << 63, u64::MAX - 2_000, (1 << 63) - 1_000, 1 << 62];
        for start in edges.into_iter().chain((0..2_000).map(|_| prng.bits() >> prng.below(64))) {
            let positions = start..start.saturating_add(1_000);
            assert!(positions.clone().map(skew).is_sorted(), "from {start}");
            assert!(positions.is_empty() || skew(positions.end) - skew(start) >= (positions.end - start) * 2 / 3);
        }
        assert_eq!((skew(0), skew(u64::MAX)), (0, u64::MAX));
    }
}
