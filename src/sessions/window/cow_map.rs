//! A copy-on-write map by session id. Copying it is cheap, so that a checkpoint can copy a million windows between two
//! log entries.
//!
//! Neighbouring sessions are stored together in a block. A copy shares the blocks, and a shared block is cloned before
//! it changes.

use std::collections::BTreeMap;
use std::collections::btree_map::IntoValues;
use std::sync::Arc;

use crate::sessions::ended::SessionRange;
use crate::types::ids::SessionId;

/// Number of session ids per block. The first change of one session clones its whole block, and copying the map visits
/// every block.
const BLOCK_IDS: u64 = 16;

/// Sessions in ascending order. Never empty.
pub(super) type Block<T> = Vec<(SessionId, T)>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CowMap<T> {
    blocks: BTreeMap<u64, Arc<Block<T>>>,
    len: usize,
}

impl<T> Default for CowMap<T> {
    fn default() -> CowMap<T> {
        CowMap { blocks: BTreeMap::new(), len: 0 }
    }
}

fn find<T>(block: &Block<T>, session: SessionId) -> Result<usize, usize> {
    // Sessions mostly arrive in order.
    match block.last() {
        Some((last, _)) if *last < session => Err(block.len()),
        _ => block.binary_search_by_key(&session, |(session, _)| *session),
    }
}

impl<T: Clone> CowMap<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (SessionId, &T)> {
        self.blocks.values().flat_map(|block| block.iter()).map(|(session, value)| (*session, value))
    }

    pub(super) fn last(&self) -> Option<(SessionId, &T)> {
        let (session, value) = self.blocks.last_key_value()?.1.last()?;
        Some((*session, value))
    }

    pub(super) fn get(&self, session: SessionId) -> Option<&T> {
        let block = self.blocks.get(&(session.0 / BLOCK_IDS))?;
        Some(&block[find(block, session).ok()?].1)
    }

    pub(super) fn get_mut(&mut self, session: SessionId) -> Option<&mut T> {
        let block = self.blocks.get_mut(&(session.0 / BLOCK_IDS))?;
        let position = find(block, session).ok()?;
        Some(&mut Arc::make_mut(block)[position].1)
    }

    pub(super) fn get_or_insert_with(&mut self, session: SessionId, make: impl FnOnce() -> T) -> &mut T {
        let block = Arc::make_mut(self.blocks.entry(session.0 / BLOCK_IDS).or_default());
        let position = find(block, session).unwrap_or_else(|position| {
            self.len += 1;
            // With many shards, a block often has only one session.
            if block.is_empty() {
                block.reserve_exact(1);
            }
            block.insert(position, (session, make()));
            position
        });
        &mut block[position].1
    }

    /// Removes all sessions up to this id, and calls `visit` for each.
    pub(super) fn remove_up_to(&mut self, session: SessionId, mut visit: impl FnMut(&T)) {
        while let Some(mut first) = self.blocks.first_entry().filter(|first| first.get()[0].0 <= session) {
            let removed = first.get().partition_point(|(one, _)| *one <= session);
            first.get()[..removed].iter().for_each(|(_, value)| visit(value));
            self.len -= removed;
            if removed == first.get().len() {
                first.remove();
            } else {
                Arc::make_mut(first.get_mut()).drain(..removed);
            }
        }
    }

    /// Removes all sessions in a range, and calls `visit` for each.
    pub(super) fn remove_range(&mut self, (first, last): SessionRange, mut visit: impl FnMut(&T)) {
        let mut from = first.0 / BLOCK_IDS;
        let end_block = last.0 / BLOCK_IDS;
        while from <= end_block
            && let Some((&number, block)) = self.blocks.range_mut(from..=end_block).next()
        {
            let start = block.partition_point(|(one, _)| *one < first);
            let end = block.partition_point(|(one, _)| *one <= last);
            block[start..end].iter().for_each(|(_, value)| visit(value));
            self.len -= end - start;
            if end - start == block.len() {
                self.blocks.remove(&number);
            } else if start < end {
                Arc::make_mut(block).drain(start..end);
            }
            from = number + 1;
        }
    }

    /// The sessions in this range, in ascending order.
    pub(super) fn range(&self, (first, last): SessionRange) -> impl Iterator<Item = (SessionId, &T)> {
        let blocks = self.blocks.range(first.0 / BLOCK_IDS..=last.0 / BLOCK_IDS);
        let sessions = blocks.flat_map(|(_, block)| block.iter().map(|(session, value)| (*session, value)));
        sessions.filter(move |(session, _)| (first..=last).contains(session))
    }

    /// The blocks in order.
    pub(super) fn into_blocks(self) -> IntoValues<u64, Arc<Block<T>>> {
        self.blocks.into_values()
    }
}

#[cfg(test)]
mod tests {
    use crate::sessions::window::cow_map::*;
    use crate::types::prng::Prng;

    /// The map behaves like a plain map, and copies do not change.
    #[test]
    fn a_cow_map_behaves_like_a_btree_map_and_its_clones_do_not_change() {
        let mut prng = Prng::new(1);
        let (mut blocks, mut map) = (CowMap::default(), BTreeMap::new());
        let mut copies = Vec::new();
        let same = |blocks: &CowMap<u64>, map: &BTreeMap<SessionId, u64>| {
            assert!(blocks.iter().eq(map.iter().map(|(session, value)| (*session, value))));
            assert_eq!((blocks.len(), blocks.last().map(|last| last.0)), (map.len(), map.keys().last().copied()));
        };
        for step in 0..20_000 {
            let session = SessionId(1 + step / 20 + prng.below(400));
            match prng.below(100) {
                0 => {
                    let (mut removed, up_to) = (Vec::new(), SessionId(step / 20 + prng.below(100)));
                    blocks.remove_up_to(up_to, |value| removed.push(*value));
                    let rest = map.split_off(&SessionId(up_to.0 + 1));
                    assert!(removed.into_iter().eq(std::mem::replace(&mut map, rest).into_values()));
                }
                1 => copies.push((blocks.clone(), map.clone())),
                51 | 52 => {
                    let (mut removed, last) = (Vec::new(), SessionId(session.0 + prng.below(40)));
                    assert!(
                        blocks
                            .range((session, last))
                            .map(|(session, _)| session)
                            .eq(map.range(session..=last).map(|(session, _)| *session))
                    );
                    blocks.remove_range((session, last), |value| removed.push(*value));
                    assert!(map.extract_if(session..=last, |_, _| true).map(|(_, value)| value).eq(removed));
                }
                2..=50 => assert_eq!(
                    blocks.get_mut(session).map(|value| *value += 1),
                    map.get_mut(&session).map(|value| *value += 1)
                ),
                _ => assert_eq!(blocks.get_or_insert_with(session, || step), map.entry(session).or_insert(step)),
            }
            assert_eq!(blocks.get(session), map.get(&session));
        }
        copies.push((blocks, map));
        copies.iter().for_each(|(blocks, map)| same(blocks, map));
    }
}
