//! Namespaces that live in one shard, so that a rank or a range takes one read.
//!
//! All keys of such a namespace hash into one narrow range, which no shard boundary cuts. Everything that goes by hash
//! therefore works as for other namespaces: backups, replica checks, event ids and holds.

use crate::ids::{HashRange, KeyHash};
use crate::limits::SHARDS_MAX;

/// The bits of the hash that come from the namespace.
const NAMESPACE_BITS: u32 = 12;
/// The bits that come from the key. Among 100 million keys, the chance that five share a hash is about 10⁻⁹.
const KEY_BITS: u32 = 39;
const KEY_MASK: u64 = (1 << KEY_BITS) - 1;
const _: () = assert!(NAMESPACE_BITS + 1 + SHARDS_MAX.next_power_of_two().ilog2() + KEY_BITS <= u64::BITS);

/// How to give a one-shard namespace more room. It is a macro, so that constant texts can include it.
#[macro_export]
#[doc(hidden)]
macro_rules! way_to_spread {
    () => {
        "stop its writers, run `dkc backup`, drop it, create it without --one-shard, and run `dkc restore`"
    };
}

/// Why a write to a one-shard namespace has found no memory.
pub const NO_ROOM: &str = concat!(
    "the memory limit or a memory quota has been reached; `dkc status` says which. This namespace lives in one shard, so \
     it can use only one store's share of either. Raise the limit, delete keys, or spread the namespace: ",
    way_to_spread!()
);

impl HashRange {
    /// The hashes of the one-shard namespace with this routing seed.
    #[inline]
    #[must_use]
    pub fn of_one_shard(routing_seed: u64) -> HashRange {
        let middle = 1 << (u64::BITS - NAMESPACE_BITS - 1);
        let first = routing_seed & !(2 * middle - 1) | middle;
        HashRange { first: KeyHash(first), last: KeyHash(first | KEY_MASK) }
    }
}

impl KeyHash {
    /// Hashes a key of a one-shard namespace.
    ///
    /// ```text
    /// the top 12 bits of the routing seed │ 1 │ 12 zeros │ 39 bits of the key's hash
    /// ```
    ///
    /// No shard boundary cuts these hashes, for the reason that [`KeyHash::grouped`] gives.
    #[inline]
    #[must_use]
    pub fn in_one_shard(routing_seed: u64, key: &[u8]) -> KeyHash {
        KeyHash(HashRange::of_one_shard(routing_seed).first.0 | KeyHash::of(routing_seed, key).0 & KEY_MASK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The hash is part of the disk format.
    #[test]
    fn the_hash_is_pinned() {
        assert_eq!(KeyHash::of(0, b"a").0, 0xe6c6_32b6_1e96_4e1f);
        assert_eq!(KeyHash::in_one_shard(0, b"a").0, 0x0008_0036_1e96_4e1f);
        let HashRange { first, last } = HashRange::of_one_shard(0xabcd_ef01_2345_6789);
        assert_eq!((first.0, last.0), (0xabc8_0000_0000_0000, 0xabc8_007f_ffff_ffff));
    }
}
