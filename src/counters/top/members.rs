//! The list of the members of a candidate set.

use std::ops::Deref;

use hashbrown::HashTable;

use crate::table::MemberHashes;

/// A list of up to this many members is searched without an index.
const UNINDEXED_MAX: usize = 512;

/// An unordered list of members, with removal in constant time.
#[derive(Default)]
pub(crate) struct Members {
    list: Vec<MemberHashes>,
    /// The positions in `list`, by secret hash. The first removal from a long list builds it, so a table without
    /// deletes has none.
    index: Option<HashTable<u32>>,
}

impl Members {
    pub(super) fn push(&mut self, member: MemberHashes) {
        let Members { list, index } = self;
        if list.len() == list.capacity() {
            // Doubling would waste much: the list is compacted soon after it has reached its limit.
            list.reserve_exact(4 + list.len() / 8);
        }
        list.push(member);
        if let Some(index) = index {
            add_to_index(index, list, list.len() - 1);
        }
    }

    /// Removes one occurrence of a member. The last member takes its position.
    pub(super) fn remove(&mut self, member: MemberHashes) {
        let Members { list, index } = self;
        if index.is_none() && list.len() > UNINDEXED_MAX {
            let index = index.insert(HashTable::with_capacity(list.len()));
            (0..list.len()).for_each(|position| add_to_index(index, list, position));
        }
        let position = match index {
            Some(index) => index.find(member.second(), |&at| list[at as usize] == member).map(|&at| at as usize),
            None => list.iter().position(|other| *other == member),
        };
        self.swap_remove(position.expect("every member is in the list"));
        if self.list.capacity() > UNINDEXED_MAX.max(4 * self.list.len()) {
            self.shrink();
        }
    }

    /// Removes the member at a position. The last member takes the position.
    pub(crate) fn swap_remove(&mut self, position: usize) {
        let removed = self.list.swap_remove(position);
        let Some(index) = &mut self.index else { return };
        index.find_entry(removed.second(), |&at| at as usize == position).expect("every position is indexed").remove();
        if let Some(moved) = self.list.get(position) {
            let slot = index.find_mut(moved.second(), |&at| at as usize == self.list.len());
            *slot.expect("every position is indexed") = position as u32;
        }
    }

    /// Frees the index and the unused capacity.
    pub(crate) fn shrink(&mut self) {
        self.list.shrink_to_fit();
        self.index = None;
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.list.capacity() * size_of::<MemberHashes>() + self.index.as_ref().map_or(0, HashTable::allocation_size)
    }
}

fn add_to_index(index: &mut HashTable<u32>, list: &[MemberHashes], position: usize) {
    index.insert_unique(list[position].second(), position as u32, |&at| list[at as usize].second());
}

impl Deref for Members {
    type Target = [MemberHashes];

    fn deref(&self) -> &[MemberHashes] {
        &self.list
    }
}

impl FromIterator<MemberHashes> for Members {
    fn from_iter<I: IntoIterator<Item = MemberHashes>>(members: I) -> Members {
        let mut list = Vec::from_iter(members);
        list.shrink_to_fit();
        Members { list, index: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_types::ids::KeyHash;
    use dkc_types::prng::{Prng, mix};

    #[test]
    fn a_list_with_an_index_equals_a_plain_list_and_frees_its_memory() {
        let member = |number| MemberHashes::of_parts(KeyHash(number), mix(number / 2));
        let mut plain: Vec<_> = (0..2_000).map(member).collect();
        let (mut members, mut prng): (Members, _) = (plain.iter().copied().collect(), Prng::new(1));
        let mut was_indexed = false;
        for number in 2_000..4_000 {
            plain.push(member(number));
            members.push(member(number));
            members.remove(plain.swap_remove(prng.below(plain.len() as u64) as usize));
            let position = prng.below(plain.len() as u64) as usize;
            plain.swap_remove(position);
            members.swap_remove(position);
            assert_eq!(members[..], plain[..]);
            was_indexed |= members.index.is_some();
        }
        assert!(was_indexed && members.heap_bytes() <= UNINDEXED_MAX * size_of::<MemberHashes>());
    }
}
