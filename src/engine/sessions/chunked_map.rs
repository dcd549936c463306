//! An ordered map that is cheap to copy, so that a checkpoint can copy a million sessions between two log entries.
//!
//! Entries are stored in sorted chunks. A copy shares the chunks, and a shared chunk is cloned before it changes.

use std::borrow::Borrow;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Entries in ascending order. Never empty.
pub(super) type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// A chunk has fewer than `CHUNK_MAX` entries. Copying the map visits every chunk, and the first change of an entry then
/// clones its chunk, so values that are costly to clone need small chunks.
#[derive(Clone, Debug)]
pub(super) struct ChunkedMap<K, V, const CHUNK_MAX: usize = 512> {
    chunks: Vec<Chunk<K, V>>,
    len: usize,
}

impl<K, V, const CHUNK_MAX: usize> Default for ChunkedMap<K, V, CHUNK_MAX> {
    fn default() -> Self {
        ChunkedMap { chunks: Vec::new(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone, const CHUNK_MAX: usize> ChunkedMap<K, V, CHUNK_MAX> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.iter_from(0, 0)
    }

    /// The entries with higher keys than `key`, ascending.
    pub(super) fn after<Q: Ord + ?Sized>(&self, key: &Q) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V, Q, CHUNK_MAX>
    where
        K: Borrow<Q>,
    {
        let (chunk, found) = self.find(key);
        self.iter_from(chunk, found.map_or_else(|place| place, |place| place + 1))
    }

    /// The entries from `key` on, ascending.
    pub(super) fn at_or_after<Q: Ord + ?Sized>(
        &self,
        key: &Q,
    ) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V, Q, CHUNK_MAX>
    where
        K: Borrow<Q>,
    {
        let (chunk, Ok(place) | Err(place)) = self.find(key);
        self.iter_from(chunk, place)
    }

    /// The entries in a range, ascending.
    pub(super) fn range(&self, keys: RangeInclusive<K>) -> impl Iterator<Item = (&K, &V)> {
        self.at_or_after(keys.start()).take_while(move |(key, _)| *key <= keys.end())
    }

    fn iter_from(&self, chunk: usize, place: usize) -> impl Iterator<Item = (&K, &V)> {
        let first = self.chunks.get(chunk).map_or(&[][..], |entries| &entries[place..]);
        let later = self.chunks.iter().skip(chunk + 1).flat_map(|entries| entries.iter());
        first.iter().chain(later).map(|(key, value)| (key, value))
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.chunks.iter_mut().flat_map(Arc::make_mut).map(|(_, value)| value)
    }

    pub(super) fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub(super) fn last_key_value(&self) -> Option<(&K, &V)> {
        self.chunks.last()?.last().map(|(key, value)| (key, value))
    }

    pub(super) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, found) = self.find(key);
        found.ok().map(|place| &self.chunks[chunk][place].1)
    }

    pub(super) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, found) = self.find(key);
        let place = found.ok()?;
        Some(&mut Arc::make_mut(&mut self.chunks[chunk])[place].1)
    }

    pub(super) fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let (chunk, place) = match self.find(&key) {
            (chunk, Ok(place)) => (chunk, place),
            (chunk, Err(place)) => self.insert_at(chunk, place, (key, make())),
        };
        &mut Arc::make_mut(&mut self.chunks[chunk])[place].1
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        match self.find(&key) {
            (chunk, Ok(place)) => Arc::make_mut(&mut self.chunks[chunk])[place].1 = value,
            (chunk, Err(place)) => _ = self.insert_at(chunk, place, (key, value)),
        }
    }

    /// Returns the entry's chunk and place, which differ from the given ones if the chunk was split below it.
    fn insert_at(&mut self, chunk: usize, place: usize, entry: (K, V)) -> (usize, usize) {
        if self.chunks.is_empty() {
            self.chunks.push(Arc::default());
        }
        let entries = Arc::make_mut(&mut self.chunks[chunk]);
        entries.insert(place, entry);
        self.len += 1;
        if entries.len() < CHUNK_MAX {
            return (chunk, place);
        }

        let upper = entries.split_off(CHUNK_MAX / 2);
        entries.shrink_to_fit();
        self.chunks.insert(chunk + 1, Arc::new(upper));
        place.checked_sub(CHUNK_MAX / 2).map_or((chunk, place), |place| (chunk + 1, place))
    }

    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (chunk, found) = self.find(key);
        let place = found.ok()?;
        let (_, value) = Arc::make_mut(&mut self.chunks[chunk]).remove(place);
        self.len -= 1;

        // Small neighbours are joined, or a map with few entries could keep many chunks.
        if self.chunks[chunk].is_empty() {
            self.chunks.remove(chunk);
        } else {
            self.join_if_small(chunk + 1);
        }
        self.join_if_small(chunk);
        Some(value)
    }

    /// Removes the entries in a range, and calls `visit` for each. A shared chunk that goes as a whole is not cloned.
    pub(super) fn remove_range(&mut self, keys: RangeInclusive<K>, mut visit: impl FnMut(&V)) {
        if self.range(keys.clone()).next().is_none() {
            return;
        }
        let (low, high) = (self.find(keys.start()).0, self.find(keys.end()).0);
        let emptied = self.chunks.extract_if(low..=high, |entries| {
            let start = entries.partition_point(|(key, _)| key < keys.start());
            let end = entries.partition_point(|(key, _)| key <= keys.end());
            entries[start..end].iter().for_each(|(_, value)| visit(value));
            self.len -= end - start;
            let is_whole = end - start == entries.len();
            if start < end && !is_whole {
                Arc::make_mut(entries).drain(start..end);
            }
            is_whole
        });
        emptied.for_each(drop);

        // At most two of those chunks are left.
        (low..=low + 2).rev().for_each(|chunk| self.join_if_small(chunk));
    }

    /// Appends a chunk to the one before, if both together are at most half full.
    fn join_if_small(&mut self, chunk: usize) {
        if (1..self.chunks.len()).contains(&chunk)
            && self.chunks[chunk - 1].len() + self.chunks[chunk].len() <= CHUNK_MAX / 2
        {
            let upper = Arc::unwrap_or_clone(self.chunks.remove(chunk));
            Arc::make_mut(&mut self.chunks[chunk - 1]).extend(upper);
        }
    }

    /// The chunk for a key, and the place that the key has or would get there.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        let chunk = self.chunks.partition_point(|entries| entries[0].0.borrow() <= key).saturating_sub(1);
        let search = |entries: &Chunk<K, V>| entries.binary_search_by(|(known, _)| known.borrow().cmp(key));
        (chunk, self.chunks.get(chunk).map_or(Err(0), search))
    }

    /// The chunks as they are now, ascending.
    pub(super) fn chunks(&self) -> std::vec::IntoIter<Chunk<K, V>> {
        self.chunks.clone().into_iter()
    }

    /// All entries as they are now, ascending, in groups of at most `entries_max`. An empty map has one empty group.
    pub(super) fn groups(&self, entries_max: usize) -> impl Iterator<Item = Vec<(K, V)>> + use<K, V, CHUNK_MAX> {
        let mut entries = self.chunks().flat_map(Arc::unwrap_or_clone);
        (0..self.len.div_ceil(entries_max).max(1)).map(move |_| entries.by_ref().take(entries_max).collect())
    }

    /// A function that returns how many keys of the map, as it is now, are lower than a key.
    pub(super) fn ranks(&self) -> impl Fn(&K) -> usize + use<K, V, CHUNK_MAX> {
        let map = self.clone();
        let mut before = vec![0];
        for entries in &self.chunks {
            before.push(before[before.len() - 1] + entries.len());
        }
        move |key| {
            let (chunk, Ok(place) | Err(place)) = map.find(key);
            before[chunk] + place
        }
    }
}

/// Equal maps may have different chunks.
impl<K: Ord + Clone, V: Clone + PartialEq, const CHUNK_MAX: usize> PartialEq for ChunkedMap<K, V, CHUNK_MAX> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone + Eq, const CHUNK_MAX: usize> Eq for ChunkedMap<K, V, CHUNK_MAX> {}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for ChunkedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> ChunkedMap<K, V> {
        let mut map = ChunkedMap::default();
        entries.into_iter().for_each(|(key, value)| map.insert(key, value));
        map
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::sessions::chunked_map::*;
    use dkc_types::prng::Prng;

    #[test]
    fn a_chunked_map_behaves_like_a_btree_map_and_its_snapshots_do_not_change() {
        compare_with_a_btree_map::<8>();
        compare_with_a_btree_map::<512>();
    }

    fn compare_with_a_btree_map<const CHUNK_MAX: usize>() {
        let mut prng = Prng::new(1);
        let mut chunked = ChunkedMap::<u64, u64, CHUNK_MAX>::default();
        let mut map = BTreeMap::<u64, u64>::new();
        let mut copies = Vec::new();
        for step in 0..40_000u64 {
            // The map grows and shrinks in turns.
            let inserts = if step / 10_000 % 2 == 0 { 8 } else { 0 };
            let key = prng.below(3_000);
            let keys = key..=key + prng.below(3 * CHUNK_MAX as u64);
            match prng.below(10) {
                8 if prng.chance(1, CHUNK_MAX as _) => {
                    assert!(chunked.range(keys.clone()).eq(map.range(keys.clone())));
                    let mut removed = Vec::new();
                    chunked.remove_range(keys.clone(), |value| removed.push(*value));
                    assert!(map.extract_if(keys, |_, _| true).map(|(_, value)| value).eq(removed));
                }
                0..4 if inserts > 0 => {
                    assert_eq!(chunked.get_or_insert_with(key, || step), map.entry(key).or_insert(step));
                }
                9 => assert_eq!(
                    chunked.get_mut(&key).map(|value| *value += 1),
                    map.get_mut(&key).map(|value| *value += 1)
                ),
                choice if choice < inserts => {
                    chunked.insert(key, step);
                    map.insert(key, step);
                }
                _ => assert_eq!(chunked.remove(&key), map.remove(&key)),
            }
            assert_eq!((chunked.len(), chunked.last_key_value()), (map.len(), map.last_key_value()));
            assert_eq!(chunked.after(&key).next(), map.range(key + 1..).next());
            assert_eq!(chunked.at_or_after(&key).next(), map.range(key..).next());
            assert!(chunked.chunks.len() <= 1 + 4 * map.len() / CHUNK_MAX, "small chunks are joined");
            if step % 2_000 == 0 {
                copies.push((chunked.groups(100), chunked.ranks(), map.clone()));
            }
        }
        for (groups, rank, map) in copies {
            assert!(map.keys().map(rank).eq(0..map.len()));
            assert!(groups.flatten().eq(map));
        }
    }
}
