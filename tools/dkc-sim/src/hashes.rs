//! The routing hashes that the checks expect. They are implemented a second time: see `dkc_types::one_shard`.
//!
//! The checks know a namespace only by its number, also long after it was dropped. So this module remembers which
//! numbers have lived in one shard. A thread runs one world at a time, as it has one injected bug at a time.

use std::cell::RefCell;
use std::collections::BTreeSet;

use dkc_cluster::FoundingMap;
use dkc_types::ids::{KeyHash, NamespaceId, ShardId};
use dkc_types::namespace::Namespace;

thread_local! {
    /// The routing seeds of the one-shard namespaces in the world of this thread.
    static ONE_SHARD: RefCell<BTreeSet<u64>> = const { RefCell::new(BTreeSet::new()) };
}

/// A new world begins.
pub(crate) fn forget_namespaces() {
    ONE_SHARD.take();
}

/// A store knows these namespaces.
pub(crate) fn note_namespaces(map: &FoundingMap, all: &[Namespace]) {
    let seeds = all.iter().filter(|one| one.is_one_shard).map(|one| one.id.routing_seed(map.routing_seed));
    ONE_SHARD.with_borrow_mut(|known| known.extend(seeds));
}

/// Whether a namespace lives in one shard.
pub(crate) fn is_one_shard(map: &FoundingMap, namespace: NamespaceId) -> bool {
    ONE_SHARD.with_borrow(|known| known.contains(&namespace.routing_seed(map.routing_seed)))
}

/// The hash of a key.
pub(crate) fn hash_of(map: &FoundingMap, namespace: NamespaceId, key: &[u8]) -> KeyHash {
    let seed = namespace.routing_seed(map.routing_seed);
    let KeyHash(whole) = KeyHash::of(seed, key);
    KeyHash(if is_one_shard(map, namespace) { (seed >> 52 << 52) + (1 << 51) + whole % (1 << 39) } else { whole })
}

/// Whether a shard can have keys of a namespace.
pub(crate) fn may_have_keys(map: &FoundingMap, shard: ShardId, namespace: NamespaceId) -> bool {
    !is_one_shard(map, namespace)
        || map.range_of(shard).is_some_and(|range| range.contains(hash_of(map, namespace, b"")))
}
