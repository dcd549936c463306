//! Chooses the routing hash of a namespace.

use crate::ids::{HashRange, KeyHash, NamespaceId};
use crate::metering::Metering;

/// How the keys of a namespace are divided among the shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// Each key by itself: [`KeyHash::of`].
    #[default]
    Spread,
    /// Each group as a whole: [`KeyHash::grouped`].
    Grouped,
    /// Not at all: [`KeyHash::in_one_shard`].
    OneShard,
}

/// Hashes the keys of one namespace. A seed converts into the hasher of a spread namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHasher {
    /// The routing seed of the namespace, or of its parent.
    pub seed: u64,
    /// Which hash it uses.
    pub layout: Layout,
}

impl From<u64> for KeyHasher {
    #[inline]
    fn from(seed: u64) -> KeyHasher {
        KeyHasher { seed, layout: Layout::Spread }
    }
}

impl KeyHasher {
    /// The hasher of the namespace with this number and these settings.
    #[inline]
    #[must_use]
    pub fn new(id: NamespaceId, metering: Metering, is_one_shard: bool, seed_of_cluster: u64) -> KeyHasher {
        let (id, layout) = match metering {
            Metering::Off => (id, if is_one_shard { Layout::OneShard } else { Layout::Spread }),
            _ => (metering.parent(id), Layout::Grouped),
        };
        KeyHasher { seed: id.routing_seed(seed_of_cluster), layout }
    }

    /// The routing hash of a key.
    #[inline]
    #[must_use]
    pub fn hash(self, key: &[u8]) -> KeyHash {
        if self.layout == Layout::Spread { KeyHash::of(self.seed, key) } else { self.hash_unevenly(key) }
    }

    #[inline(never)]
    fn hash_unevenly(self, key: &[u8]) -> KeyHash {
        if self.layout == Layout::Grouped {
            KeyHash::grouped(self.seed, key)
        } else {
            KeyHash::in_one_shard(self.seed, key)
        }
    }

    /// The hashes that its keys can have.
    #[inline]
    #[must_use]
    pub fn hashes(self) -> HashRange {
        if self.layout == Layout::OneShard { HashRange::of_one_shard(self.seed) } else { HashRange::ALL }
    }
}
