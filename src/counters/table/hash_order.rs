//! The keys of all subtables in the order of their routing hashes.
//!
//! The pages of a subtable are in the order of the secret hash. Without this index, every range read in a large group
//! of a metered namespace would visit the whole group. It is a B-tree, so no choice of keys slows it down.

use std::collections::BTreeSet;

use super::{MemberHashes, Table};
use crate::Counter;
use crate::arena::TableEntry;
use crate::work::TREE_WORK;
use dkc_types::ids::{HashRange, KeyHash};

/// The memory for each key: its two hashes, in a tree whose nodes are about two thirds full.
const KEY_BYTES: usize = 28;
/// How many keys a read looks up together.
const LOOKED_UP_KEYS_MAX: usize = 256;

/// Both hashes of every key in a subtable.
#[derive(Default)]
pub(super) struct HashOrder(BTreeSet<MemberHashes>);

impl HashOrder {
    pub(super) fn heap_bytes(&self) -> usize {
        self.0.len() * KEY_BYTES
    }

    /// Moves the keys from a hash on into a new index.
    pub(super) fn split_off(&mut self, hash: KeyHash) -> HashOrder {
        HashOrder(self.0.split_off(&MemberHashes { hash, second: 0 }))
    }

    /// Frees about this many bytes. Returns whether any are left.
    pub(super) fn free(&mut self, bytes: usize) -> bool {
        (0..bytes / KEY_BYTES).all(|_| self.0.pop_last().is_some()) && !self.0.is_empty()
    }

    fn within(&self, HashRange { first, last }: HashRange) -> impl Iterator<Item = MemberHashes> {
        self.0.range(MemberHashes { hash: first, second: 0 }..).copied().take_while(move |key| key.hash <= last)
    }
}

impl Table {
    /// Notes a new key of a subtable.
    #[inline(never)]
    pub(super) fn add_to_hash_order(&mut self, hash: KeyHash, key: &[u8]) {
        self.charge(TREE_WORK);
        self.hash_order.0.insert(self.member_hashes(hash, key));
    }

    /// Notes that a key of a subtable is deleted.
    #[inline(never)]
    pub(super) fn remove_from_hash_order(&mut self, hash: KeyHash, key: &[u8]) {
        self.charge(TREE_WORK);
        self.hash_order.0.remove(&self.member_hashes(hash, key));
    }

    /// Notes the keys of a page that was restored or converted, if it is in a subtable.
    pub(super) fn add_page_to_hash_order(&mut self, number: usize) {
        let keys = self.hashes_in_subtable_page(number);
        self.charge(keys.len() * TREE_WORK);
        self.hash_order.0.extend(keys);
    }

    /// Sorted, so that neighbouring inserts share their path in the tree.
    fn hashes_in_subtable_page(&self, number: usize) -> Vec<MemberHashes> {
        let page = &self.pages[number];
        if page.subtable().is_none() {
            return Vec::new();
        }
        let hashes = |key: &[u8]| self.member_hashes(self.hashing().hash(key), key);
        let mut keys: Vec<_> = page.offsets().map(|offset| page.key(offset).with(hashes)).collect();
        keys.sort_unstable();
        keys
    }

    /// The hash of each key in a subtable, ascending within a range.
    pub(crate) fn hashes_in_subtables(&self, hashes: HashRange) -> impl Iterator<Item = KeyHash> {
        self.hash_order.within(hashes).map(|key| key.hash)
    }

    /// The counters in subtables that have these hashes. A key that was damaged in memory is not found.
    pub(crate) fn counters_in_subtables(&self, hashes: HashRange) -> impl Iterator<Item = Counter<'_>> {
        let mut rest = self.hash_order.within(hashes).fuse();
        let next_keys =
            move || Some(Vec::from_iter(rest.by_ref().take(LOOKED_UP_KEYS_MAX))).filter(|keys| !keys.is_empty());
        let found = std::iter::from_fn(next_keys).flat_map(move |keys| self.look_up(&keys).into_iter().zip(keys));
        found.filter_map(move |(entry_ref, MemberHashes { hash, .. })| {
            let TableEntry { key, count, deadline, .. } = self.entry(entry_ref?);
            Some(Counter { hash, key, count, deadline })
        })
    }

    /// Panics unless the index has exactly the keys of the subtables.
    pub(super) fn hash_order_invariants(&self) {
        let keys = (0..self.pages.len()).flat_map(|number| self.hashes_in_subtable_page(number));
        assert!(self.hash_order.0 == keys.collect(), "the hash order has the keys of the subtables");
    }
}
