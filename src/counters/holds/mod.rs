//! The holds of one table: the amounts that are reserved under event ids, and their sum for each key.
//!
//! Both are in trees that are ordered by the key's hash, so a split divides them, and are copied on write, so a
//! checkpoint captures them between two entries. Keys are not stored. As in the TopK candidates, a key is identified by
//! its routing hash together with its secret hash, so nobody can choose two keys that share a sum.
//!
//! A settle is never refused for memory, and may create its key. So the length of each key counts as used memory for as
//! long as the key has holds.
//!
//! A third tree counts the holds of each linked call, so that a settle notices an omitted key without searching its group.
//! It follows from the holds, so checkpoints do not have it.

mod tree;

use xxhash_rust::xxh3::xxh3_64;

use super::Counters;
use super::event_ids::IdKey;
use crate::archive::{HeldKeysPiece, HoldsPiece};
use dkc_mutant::mutant;
use dkc_types::event::EventDigest;
use dkc_types::ids::{HashRange, KeyHash, UnixSeconds};
use dkc_types::limits::KEY_BYTES_MAX;
use dkc_types::reservation::HoldHandle;
use tree::{Item, Tree};

/// Identifies a key among the holds of its table. It differs between replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldKey {
    hash: KeyHash,
    second: u64,
}

impl HeldKey {
    const FIRST: HeldKey = HeldKey { hash: KeyHash(0), second: 0 };
}

impl Counters {
    /// How the holds of this table know a key.
    #[must_use]
    pub fn held_key(&self, hash: KeyHash, key: &[u8]) -> HeldKey {
        HeldKey { hash, second: self.table.hashing().secret_hash(key) }
    }
}

/// A live hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredHold {
    owner: HeldKey,
    digest: EventDigest,
    /// The last second since 1970 in which it must last.
    pub deadline: u32,
    /// It is positive.
    pub amount: i64,
}

impl StoredHold {
    /// A hold whose deadline is after the year 2106 never expires.
    #[must_use]
    pub fn new(owner: HeldKey, digest: EventDigest, amount: i64, deadline: UnixSeconds) -> StoredHold {
        StoredHold { owner, digest, deadline: seconds(deadline), amount }
    }

    /// Names it, together with the holds that are linked with it.
    #[must_use]
    pub fn handle(&self) -> HoldHandle {
        HoldHandle::of(self.digest)
    }

    /// Its key's hash, and its digest.
    #[must_use]
    pub fn id(&self) -> IdKey {
        IdKey { hash: self.owner.hash, digest: self.digest }
    }
}

impl Item for StoredHold {
    type Key = SortKey;

    fn key(&self) -> SortKey {
        self.id().sort_key()
    }

    fn deadline(&self) -> u32 {
        self.deadline
    }
}

/// An [`IdKey`] as numbers.
type SortKey = (u64, u64, u32);

/// The sum of a key's holds. It is positive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(Rust, packed(2))]
struct Sum {
    owner: HeldKey,
    held: i64,
    /// The length of the key. 0 if it was loaded from a checkpoint below format level 13.
    key_bytes: u16,
}

impl Item for Sum {
    type Key = HeldKey;

    fn key(&self) -> HeldKey {
        self.owner
    }

    fn charged_bytes(&self) -> usize {
        self.key_bytes.into()
    }
}

/// How many keys of a linked call have a hold. It is at least 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(Rust, packed(2))]
struct CallHolds {
    /// The first hash of the group.
    group: KeyHash,
    handle: HoldHandle,
    holds: u32,
}

impl CallHolds {
    /// The call of an id, without any holds.
    fn of(id: IdKey) -> CallHolds {
        CallHolds { group: id.hash.group_range().first, handle: HoldHandle::of(id.digest), holds: 0 }
    }
}

impl Item for CallHolds {
    type Key = (KeyHash, u64);

    fn key(&self) -> (KeyHash, u64) {
        let [a, b, c, d, e, f] = self.handle.0;
        (self.group, u64::from_le_bytes([a, b, c, d, e, f, 0, 0]))
    }
}

fn seconds(time: UnixSeconds) -> u32 {
    u32::try_from(time.0).unwrap_or(u32::MAX)
}

/// The holds of one table. An empty map allocates nothing, and a clone takes constant time.
#[derive(Clone, Default)]
pub struct HoldMap {
    holds: Tree<StoredHold>,
    sums: Tree<Sum>,
    /// Copies of the holds that began when their ids may have been forgotten. There are rarely any.
    doubted: Tree<StoredHold>,
    calls: Tree<CallHolds>,
}

impl HoldMap {
    /// Number of holds.
    #[inline]
    #[must_use]
    pub fn len(&self) -> u64 {
        self.holds.len() as u64
    }

    /// Whether there are no holds.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes in use, and those of the keys that settles may create. Takes constant time.
    #[inline]
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let HoldMap { holds, sums, doubted, calls } = self;
        (holds.memory_bytes() + sums.memory_bytes() + doubted.memory_bytes() + calls.memory_bytes()) as u64
    }

    /// The sum of a key's holds.
    #[must_use]
    pub fn held(&self, owner: HeldKey) -> i64 {
        self.sums.get(owner).map_or(0, |sum| sum.held)
    }

    /// Looks up a hold.
    #[must_use]
    pub fn get(&self, id: IdKey) -> Option<StoredHold> {
        self.holds.get(id.sort_key())
    }

    /// In a metered namespace: how many keys of an id's group have a hold with that id.
    #[must_use]
    pub fn in_call(&self, id: IdKey) -> usize {
        self.calls.get(CallHolds::of(id).key()).map_or(0, |call| call.holds as usize)
    }

    /// Adds to the number of holds in the call of an id.
    #[inline]
    fn count_in_call(&mut self, id: IdKey, change: i32) {
        if id.hash.looks_grouped() {
            let empty = CallHolds::of(id);
            self.calls.edit(empty.key(), |call| {
                let holds = call.unwrap_or(empty).holds.saturating_add_signed(change);
                (holds > 0).then_some(CallHolds { holds, ..empty })
            });
        }
    }

    /// The holds from a position on, ascending.
    pub fn iter_from(&self, from: IdKey) -> impl Iterator<Item = StoredHold> {
        self.holds.iter_from(from.sort_key())
    }

    /// The holds of a key from a digest on, ascending.
    pub fn of_key(&self, owner: HeldKey, from: EventDigest) -> impl Iterator<Item = StoredHold> {
        let same_hash = self.iter_from(IdKey { hash: owner.hash, digest: from });
        same_hash.take_while(move |hold| hold.owner.hash == owner.hash).filter(move |hold| hold.owner == owner)
    }

    /// The holds of the keys with these hashes, ascending.
    pub fn in_range(&self, hashes: HashRange) -> impl Iterator<Item = StoredHold> {
        self.iter_from(IdKey::first_of(hashes.first)).take_while(move |hold| hold.owner.hash <= hashes.last)
    }

    /// Adds a hold. If its id has one already, that only gets the later of the two deadlines. Returns the key's sum, and
    /// changes nothing if that would overflow.
    pub fn put(&mut self, hold: StoredHold, key_bytes: usize) -> Option<i64> {
        let sums = &mut self.sums;
        let mut held = None;
        let before = self.holds.edit(hold.key(), |before| {
            let added = if before.is_some() && !mutant!("renewals-held-twice") { 0 } else { hold.amount };
            sums.edit(hold.owner, |sum| {
                held = sum.map_or(0, |sum| sum.held).checked_add(added);
                held.map(|held| Sum { owner: hold.owner, held, key_bytes: key_bytes as u16 }).or(sum)
            });
            let renewed = before.map(|before| StoredHold { deadline: before.deadline.max(hold.deadline), ..before });
            renewed.or(held.map(|_| hold))
        });
        if before.is_none() && held.is_some() {
            self.count_in_call(hold.id(), 1);
        }
        held
    }

    /// Notes that the event of a live hold may have been counted before.
    pub fn doubt(&mut self, id: IdKey) {
        let hold = self.get(id);
        self.doubted.edit(id.sort_key(), |_| hold);
    }

    /// Whether [`HoldMap::doubt`] was called for a live hold.
    #[inline]
    #[must_use]
    pub fn is_doubted(&self, id: IdKey) -> bool {
        self.doubted.len() > 0 && self.doubted.get(id.sort_key()).is_some()
    }

    /// The doubted holds alone, for [`HoldMap::into_pieces`].
    #[must_use]
    pub fn only_doubted(&self) -> HoldMap {
        HoldMap { holds: self.doubted.clone(), ..HoldMap::default() }
    }

    /// Ends a hold. Returns its key's sum afterwards, or `None` if there was no such hold.
    pub fn end(&mut self, id: IdKey) -> Option<i64> {
        let StoredHold { owner, amount, .. } = self.holds.edit(id.sort_key(), |_| None)?;
        self.count_in_call(id, -1);
        if self.is_doubted(id) {
            self.doubted.edit(id.sort_key(), |_| None);
        }
        let mut held = 0;
        self.sums.edit(owner, |sum| {
            held = sum.map_or(0, |sum| sum.held - amount);
            sum.filter(|_| held > 0).map(|sum| Sum { held, ..sum })
        });
        Some(held)
    }

    /// Whether the deadline of any hold is before `time`. Takes constant time.
    #[must_use]
    pub fn has_due(&self, time: UnixSeconds) -> bool {
        self.holds.earliest() < seconds(time)
    }

    /// Ends the first holds whose deadline is before `time`, at most `limit`. Returns their number.
    pub fn expire(&mut self, time: UnixSeconds, limit: usize) -> usize {
        std::iter::from_fn(|| self.end(self.holds.first_due(seconds(time))?.id())).take(limit).count()
    }

    /// Whether the deadline of any hold is after `time`.
    #[must_use]
    pub fn has_later(&self, time: UnixSeconds) -> bool {
        self.holds.first_later(seconds(time)).is_some()
    }

    /// Gives the first holds whose deadline is after `latest` that deadline, at most `limit`. Returns their number.
    pub fn shorten(&mut self, latest: UnixSeconds, limit: usize) -> usize {
        let deadline = seconds(latest);
        let shorten_next = || {
            let hold = self.holds.first_later(deadline)?;
            self.holds.edit(hold.key(), |_| Some(StoredHold { deadline, ..hold }))
        };
        std::iter::from_fn(shorten_next).take(limit).count()
    }

    /// The holds of the keys below a hash, and the others.
    #[must_use]
    pub fn divide(self, upper_first: KeyHash) -> [HoldMap; 2] {
        let [lower_holds, upper_holds] = self.holds.divide(IdKey::first_of(upper_first).sort_key());
        let [lower_sums, upper_sums] = self.sums.divide(HeldKey { hash: upper_first, second: 0 });
        let [lower_doubted, upper_doubted] = self.doubted.divide(IdKey::first_of(upper_first).sort_key());
        let [lower_calls, upper_calls] = self.calls.divide((upper_first, 0));
        [
            HoldMap { holds: lower_holds, sums: lower_sums, doubted: lower_doubted, calls: lower_calls },
            HoldMap { holds: upper_holds, sums: upper_sums, doubted: upper_doubted, calls: upper_calls },
        ]
    }

    /// A hash of a hold and its key's sum, which is the same on all replicas. Replicas of different versions compare
    /// it, so it must never change.
    #[must_use]
    pub fn checksum(&self, hold: StoredHold) -> u64 {
        let StoredHold { owner, digest, deadline, amount } = hold;
        let (high, low) = (xxh3_64(&digest.0), u64::from(deadline));
        let words = [owner.hash.0, high, low, amount.cast_unsigned(), self.held(owner).cast_unsigned()];
        xxh3_64(words.map(u64::to_le_bytes).as_flattened()) ^ u64::from(self.is_doubted(hold.id()))
    }

    /// A hash of all holds, for comparing replicas. It is 0 for an empty map.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.iter_from(IdKey::FIRST).map(|hold| self.checksum(hold)).fold(0, u64::wrapping_add)
    }

    /// Takes the next few thousand holds out of a map that nobody reads any more, such as a checkpoint's clone.
    /// Returns false if none were left.
    pub fn take_slice(&mut self, mut each: impl FnMut(StoredHold)) -> bool {
        let had_any = self.memory_bytes() > 0;
        self.sums.take_slice();
        self.doubted.take_slice();
        self.calls.take_slice();
        self.holds.take_slice().iter_from(IdKey::FIRST.sort_key()).for_each(&mut each);
        had_any
    }

    /// The pieces of a checkpoint, without the name of their table.
    pub fn into_pieces(mut self) -> impl Iterator<Item = HoldsPiece> {
        let pieces = std::iter::from_fn(move || {
            let mut piece = HoldsPiece::default();
            let had_any = self.take_slice(|hold| {
                piece.hashes.push(hold.owner.hash.0);
                piece.second_hashes.push(hold.owner.second);
                piece.digests.push(hold.digest.0);
                piece.amounts.push(hold.amount);
                piece.deadlines.push(hold.deadline);
            });
            had_any.then_some(piece)
        });
        pieces.filter(|piece| !piece.hashes.is_empty())
    }

    /// Adds a piece of a checkpoint of a shard with these hashes.
    ///
    /// # Errors
    /// Its holds are invalid, repeated, or of another shard.
    pub fn load(&mut self, own: HashRange, piece: &HoldsPiece) -> Result<(), &'static str> {
        let HoldsPiece { hashes, second_hashes, digests, amounts, deadlines, .. } = piece;
        if [second_hashes.len(), digests.len(), amounts.len(), deadlines.len()] != [hashes.len(); 4] {
            return Err("the columns of holds have contradictory lengths");
        }
        for (at, hash) in hashes.iter().copied().map(KeyHash).enumerate() {
            let owner = HeldKey { hash, second: second_hashes[at] };
            let hold =
                StoredHold { owner, digest: EventDigest(digests[at]), deadline: deadlines[at], amount: amounts[at] };
            if !own.contains(hash) || hold.amount <= 0 || self.get(hold.id()).is_some() || self.put(hold, 0).is_none() {
                return Err("a hold is invalid, repeated, or of another shard");
            }
        }
        Ok(())
    }

    /// Adds a piece of a checkpoint that names the doubted holds. It follows the pieces of all holds.
    pub fn load_doubted(&mut self, piece: &HoldsPiece) {
        for (hash, digest) in piece.hashes.iter().zip(&piece.digests) {
            self.doubt(IdKey { hash: KeyHash(*hash), digest: EventDigest(*digest) });
        }
    }

    /// The lengths of the keys, as pieces of a checkpoint without the name of their table.
    pub fn key_pieces(&self) -> impl Iterator<Item = HeldKeysPiece> + use<> {
        let mut sums = self.sums.clone();
        std::iter::from_fn(move || {
            let mut piece = HeldKeysPiece::default();
            for Sum { owner, key_bytes, .. } in sums.take_slice().iter_from(HeldKey::FIRST) {
                piece.hashes.push(owner.hash.0);
                piece.second_hashes.push(owner.second);
                piece.key_bytes.push(key_bytes);
            }
            (!piece.hashes.is_empty()).then_some(piece)
        })
    }

    /// Adds such a piece, after the holds.
    ///
    /// # Errors
    /// A length is invalid, or its key has no hold.
    pub fn load_keys(&mut self, piece: &HeldKeysPiece) -> Result<(), &'static str> {
        let HeldKeysPiece { hashes, second_hashes, key_bytes, .. } = piece;
        if [second_hashes.len(), key_bytes.len()] != [hashes.len(); 2] {
            return Err("the columns of held keys have contradictory lengths");
        }
        for ((&hash, &second), &key_bytes) in hashes.iter().zip(second_hashes).zip(key_bytes) {
            let owner = HeldKey { hash: KeyHash(hash), second };
            let before = self.sums.edit(owner, |sum| sum.map(|sum| Sum { key_bytes, ..sum }));
            if before.is_none() || usize::from(key_bytes) > KEY_BYTES_MAX {
                return Err("a held key is too long, or has no hold");
            }
        }
        Ok(())
    }

    /// Checks the sums and the calls against the holds.
    ///
    /// # Panics
    /// If they disagree.
    pub fn invariants(&self) {
        let mut sums = std::collections::BTreeMap::<HeldKey, i64>::new();
        self.iter_from(IdKey::FIRST).for_each(|hold| *sums.entry(hold.owner).or_default() += hold.amount);
        let stored = self.sums.iter_from(HeldKey::FIRST);
        assert!(stored.map(|sum| (sum.owner, sum.held)).eq(sums), "a key's held amount is the sum of its holds");

        let mut calls = std::collections::BTreeMap::<_, u32>::new();
        let grouped = self.iter_from(IdKey::FIRST).map(|hold| hold.id()).filter(|id| id.hash.looks_grouped());
        grouped.for_each(|id| *calls.entry(CallHolds::of(id).key()).or_default() += 1);
        let stored = self.calls.iter_from((KeyHash(0), 0));
        assert!(stored.map(|call| (call.key(), call.holds)).eq(calls), "a call knows the number of its holds");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_types::prng::mix;

    fn hold(hash: u64, second: u64, id: u64, amount: i64) -> StoredHold {
        let digest = EventDigest(std::array::from_fn(|at| mix(id).to_le_bytes()[at % 8]));
        StoredHold::new(HeldKey { hash: KeyHash(hash), second }, digest, amount, UnixSeconds(id % 10))
    }

    #[test]
    fn keys_whose_routing_hashes_collide_have_their_own_sums() {
        let mut map = HoldMap::default();
        let sums = [hold(5, 1, 1, 10), hold(5, 2, 2, 20), hold(5, 1, 3, 30)].map(|hold| map.put(hold, 0));
        assert_eq!(sums, [Some(10), Some(20), Some(40)]);
        assert_eq!((map.put(hold(5, 1, 4, i64::MAX), 0), map.len()), (None, 3));
        assert_eq!(map.expire(UnixSeconds(3), 9), 2);
        assert_eq!([1, 2].map(|second| map.held(hold(5, second, 0, 0).owner)), [30, 0]);
        map.invariants();
    }

    #[test]
    fn a_hold_takes_under_100_bytes_even_with_a_key_of_its_own_and_survives_a_checkpoint() {
        let mut map = HoldMap::default();
        (0..30_000).for_each(|id| _ = map.put(hold(mix(!id), 1, id, 1), 0));
        let mut loaded = HoldMap::default();
        map.clone().into_pieces().for_each(|piece| loaded.load(HashRange::ALL, &piece).unwrap());
        assert_eq!(loaded.digest(), map.digest());

        for mut map in [map, loaded] {
            assert!(map.memory_bytes() < 100 * map.len(), "{}", map.memory_bytes() / map.len());
            assert_eq!(map.expire(UnixSeconds(9), usize::MAX), 27_000);
            assert!(map.memory_bytes() < 125 * map.len(), "{}", map.memory_bytes() / map.len());
            map.invariants();
            map.expire(UnixSeconds(10), usize::MAX);
            assert_eq!(map.memory_bytes(), 0);
        }
    }

    #[test]
    fn a_key_counts_as_used_memory_once_while_it_has_holds_even_after_a_checkpoint_or_a_split() {
        const KEYS: u64 = 5_000;
        let mut map = HoldMap::default();
        (0..2 * KEYS).for_each(|id| _ = map.put(hold(mix(id / 2), 1, id, 1), 1_000));
        let mut loaded = HoldMap::default();
        map.clone().into_pieces().for_each(|piece| loaded.load(HashRange::ALL, &piece).unwrap());
        map.key_pieces().for_each(|piece| loaded.load_keys(&piece).unwrap());
        assert!(map.key_pieces().all(|piece| HoldMap::default().load_keys(&piece).is_err()));

        for maps in [map.divide(KeyHash(1 << 63)).to_vec(), vec![loaded]] {
            let bytes: u64 = maps.iter().map(HoldMap::memory_bytes).sum();
            assert!((1_100 * KEYS..1_200 * KEYS).contains(&bytes), "{bytes}");
            for mut map in maps {
                map.expire(UnixSeconds(10), usize::MAX);
                assert_eq!(map.memory_bytes(), 0);
            }
        }
    }

    #[test]
    fn a_call_knows_how_many_holds_it_has_after_renewals_expiries_checkpoints_and_splits() {
        let linked = |key: &str, id| hold(KeyHash::grouped(1, key.as_bytes()).0, 1, id, 1);
        let mut map = HoldMap::default();
        for (key, id) in [("acme", 1), ("acme/red", 1), ("acme/red", 1), ("acme/blue", 1), ("acme", 2), ("bolt", 1)] {
            map.put(linked(key, id), 0);
        }
        map.end(linked("acme/blue", 1).id());
        let calls = [("acme/new", 1), ("acme", 2), ("acme", 3), ("bolt", 1)].map(|(key, id)| linked(key, id).id());
        let mut loaded = HoldMap::default();
        map.clone().into_pieces().for_each(|piece| loaded.load(HashRange::ALL, &piece).unwrap());
        assert_eq!(calls.map(|id| loaded.in_call(id)), [2, 1, 0, 1]);

        let [lower, upper] = loaded.divide(calls[0].hash.max(calls[3].hash).group_range().first);
        assert_eq!(calls.map(|id| lower.in_call(id) + upper.in_call(id)), [2, 1, 0, 1]);
        [lower, upper].iter().for_each(HoldMap::invariants);
        map.expire(UnixSeconds(2), 9);
        assert_eq!(calls.map(|id| map.in_call(id)), [0, 1, 0, 0]);
    }

    #[test]
    fn a_piece_that_contradicts_itself_or_its_shard_is_refused() {
        let damages: [fn(&mut HoldsPiece); 5] = [
            |piece| piece.deadlines.truncate(1),
            |piece| piece.amounts[0] = 0,
            |piece| piece.amounts[0] = i64::MAX,
            |piece| piece.digests[0] = piece.digests[1],
            |piece| piece.hashes[1] = 10,
        ];
        let own = HashRange { first: KeyHash(0), last: KeyHash(9) };
        let mut map = HoldMap::default();
        (1..=2).for_each(|id| _ = map.put(hold(5, 1, id, 1), 0));
        let piece = map.into_pieces().next().unwrap();
        assert_eq!(HoldMap::default().load(own, &piece), Ok(()));
        for damage in damages {
            let mut piece = piece.clone();
            damage(&mut piece);
            assert!(HoldMap::default().load(own, &piece).is_err());
        }
    }
}
