//! An ordered map for ids that are assigned in ascending order and removed soon after, such as those of requests in
//! flight.
//!
//! Recent ids index a ring buffer, so that a lookup is a subtraction, and steady use allocates nothing. An entry that
//! stays while many later ones come and go would make the ring grow without limit. So it moves to a B-tree.

use std::collections::{BTreeMap, VecDeque};
use std::marker::PhantomData;
use std::ops::Index;

/// The ring has at most this many slots for each of its entries, plus [`SPARE_SLOTS`], when an entry is added.
const SLOTS_PER_ENTRY_MAX: usize = 4;
const SPARE_SLOTS: usize = 64;
/// The ring of an empty map keeps at most this many slots.
const IDLE_SLOTS_MAX: usize = 1_024;

/// A key of a [`RingMap`].
pub trait Id: Copy {
    /// The number that orders it.
    fn number(self) -> u64;

    /// The id with this number.
    fn of_number(number: u64) -> Self;
}

impl Id for u64 {
    fn number(self) -> u64 {
        self
    }

    fn of_number(number: u64) -> u64 {
        number
    }
}

/// A map that iterates in the order of its ids. Ids may come in any order, but only ascending ones are fast.
#[derive(Debug)]
pub struct RingMap<K, V> {
    /// The entries with numbers below `first`.
    old: BTreeMap<u64, V>,
    /// The number of the first slot of `ring`.
    first: u64,
    /// Its first slot is never vacant.
    ring: VecDeque<Option<V>>,
    ring_entries: usize,
    key: PhantomData<K>,
}

impl<K, V> Default for RingMap<K, V> {
    fn default() -> Self {
        RingMap { old: BTreeMap::new(), first: 0, ring: VecDeque::new(), ring_entries: 0, key: PhantomData }
    }
}

impl<K: Id, V> RingMap<K, V> {
    /// Number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.old.len() + self.ring_entries
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The position of an id in the ring, which may be beyond its end. `None` if the id is older.
    #[inline]
    fn position(&self, id: K) -> Option<usize> {
        id.number().checked_sub(self.first).map(|offset| usize::try_from(offset).unwrap_or(usize::MAX))
    }

    /// The value of an id.
    #[inline]
    pub fn get(&self, id: &K) -> Option<&V> {
        match self.position(*id) {
            Some(position) => self.ring.get(position)?.as_ref(),
            None => self.old.get(&id.number()),
        }
    }

    /// The value of an id, to change it.
    #[inline]
    pub fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        match self.position(*id) {
            Some(position) => self.ring.get_mut(position)?.as_mut(),
            None => self.old.get_mut(&id.number()),
        }
    }

    /// Whether an id has a value.
    pub fn contains_key(&self, id: &K) -> bool {
        self.get(id).is_some()
    }

    /// Sets the value of an id.
    #[inline]
    pub fn insert(&mut self, id: K, value: V) {
        let Some(mut position) = self.position(id) else {
            self.old.insert(id.number(), value);
            return;
        };
        if let Some(slot) = self.ring.get_mut(position) {
            self.ring_entries += usize::from(slot.replace(value).is_none());
            return;
        }

        if self.ring.is_empty() || self.is_too_far(position) {
            position = self.advance_towards(id);
        }
        self.ring.resize_with(position, || None);
        self.ring.push_back(Some(value));
        self.ring_entries += 1;
    }

    fn is_too_far(&self, position: usize) -> bool {
        position > SLOTS_PER_ENTRY_MAX * self.ring_entries + SPARE_SLOTS
    }

    /// Moves the oldest entries out of the ring, until it can reach a new id. Returns the position of that id.
    fn advance_towards(&mut self, id: K) -> usize {
        while !self.ring.is_empty() {
            let position = self.position(id).expect("a new id is behind the ring");
            if !self.is_too_far(position) {
                return position;
            }
            let oldest = self.ring[0].take().expect("the first slot is never vacant");
            self.old.insert(self.first, oldest);
            self.note_removal();
        }
        self.first = id.number();
        0
    }

    /// Removes an id, and returns its value.
    #[inline]
    pub fn remove(&mut self, id: &K) -> Option<V> {
        let Some(position) = self.position(*id) else { return self.old.remove(&id.number()) };
        let value = self.ring.get_mut(position)?.take()?;
        self.note_removal();
        Some(value)
    }

    /// An entry was taken from its slot. Drops the vacant slots at the front, and the memory of a past burst.
    #[inline]
    fn note_removal(&mut self) {
        self.ring_entries -= 1;
        while self.ring.front().is_some_and(Option::is_none) {
            self.ring.pop_front();
            self.first = self.first.saturating_add(1);
        }
        if self.ring.is_empty() && self.ring.capacity() > IDLE_SLOTS_MAX {
            self.ring.shrink_to(IDLE_SLOTS_MAX);
        }
    }

    /// The entries, by ascending id.
    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        let old = self.old.iter().map(|(number, value)| (K::of_number(*number), value));
        old.chain(occupied(self.first, self.ring.iter().map(Option::as_ref)))
    }

    /// The same, to change the values.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        let old = self.old.iter_mut().map(|(number, value)| (K::of_number(*number), value));
        old.chain(occupied(self.first, self.ring.iter_mut().map(Option::as_mut)))
    }

    /// The same, to take the values.
    pub fn into_entries(self) -> impl Iterator<Item = (K, V)> {
        let old = self.old.into_iter().map(|(number, value)| (K::of_number(number), value));
        old.chain(occupied(self.first, self.ring.into_iter()))
    }

    /// The ids, ascending.
    pub fn keys(&self) -> impl Iterator<Item = K> {
        self.iter().map(|(id, _)| id)
    }

    /// The values, by ascending id.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

/// The entries among the slots of a ring that begins with the number `first`.
fn occupied<K: Id, V>(first: u64, slots: impl Iterator<Item = Option<V>>) -> impl Iterator<Item = (K, V)> {
    slots.zip(first..=u64::MAX).filter_map(|(slot, number)| Some((K::of_number(number), slot?)))
}

impl<K: Id, V> Index<&K> for RingMap<K, V> {
    type Output = V;

    fn index(&self, id: &K) -> &V {
        self.get(id).expect("the id has a value")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    #[test]
    fn it_behaves_like_an_ordered_map() {
        for seed in 0..40 {
            let mut prng = Prng::new(seed);
            let (mut map, mut model) = (RingMap::<u64, u64>::default(), BTreeMap::new());
            let mut newest = 0;
            for value in 0..1_000 {
                // Most ids are recent. Some skip ahead, and some are long past.
                let reach = if prng.chance(1, 30) { 300 } else { 3 };
                let past = newest - prng.below(reach).min(newest);
                match prng.below(8) {
                    0..3 => {
                        newest += 1 + prng.below(reach);
                        map.insert(newest, value);
                        model.insert(newest, value);
                    }
                    3 => {
                        map.insert(past, value);
                        model.insert(past, value);
                    }
                    4 => {
                        let oldest = model.keys().next().copied().unwrap_or(0);
                        assert_eq!(map.remove(&oldest), model.remove(&oldest));
                    }
                    _ => assert_eq!(map.remove(&past), model.remove(&past)),
                }
                assert_eq!((map.len(), map.get(&past)), (model.len(), model.get(&past)));
                assert_eq!(map.get_mut(&past), model.get_mut(&past));
            }
            assert!(map.iter().eq(model.iter().map(|(id, value)| (*id, value))));
            assert!(map.iter_mut().eq(model.iter_mut().map(|(id, value)| (*id, value))));
            assert!(map.into_entries().eq(model));
        }
    }

    #[test]
    fn an_entry_that_stays_does_not_make_the_ring_grow() {
        let mut map = RingMap::<u64, ()>::default();
        for id in 0..10_000 {
            map.insert(id, ());
            if id > 10 {
                map.remove(&(id - 10));
            }
        }
        assert_eq!(map.old.keys().collect::<Vec<_>>(), [&0], "only that entry has left the ring");
        assert!(map.ring.capacity() <= 2 * (SLOTS_PER_ENTRY_MAX * map.len() + SPARE_SLOTS));

        map.insert(u64::MAX, ());
        assert_eq!((map.ring.len(), map.keys().last()), (1, Some(u64::MAX)));
    }

    #[test]
    fn the_memory_of_a_burst_is_released() {
        let mut map = RingMap::<u64, ()>::default();
        (0..10_000).for_each(|id| map.insert(id, ()));
        assert!((0..10_000).all(|id| map.remove(&id).is_some()));
        assert!(map.ring.capacity() <= IDLE_SLOTS_MAX);
    }
}
