//! The members of closed slices, packed. Keys recur from minute to minute, so a table stores their hashes once, in a
//! [`KeyList`].
//!
//! ```text
//!   member   ┌──────────────────────────────────────┬─────┬────────────┐
//!            │ number of its key − that of the last │ low │ high − low │     zigzag varints; differences wrap around
//!            └──────────────────────────────────────┴─────┴────────────┘
//! ```
//!
//! That is 3 to 6 bytes with counts below a million. The numbers appear in no file and no answer.

use std::rc::Rc;

use hashbrown::HashTable;

use super::SliceMember;
use crate::table::MemberHashes;
use dkc_types::ids::HashRange;
use dkc_types::varint::push_signed;

/// The keys of a table's closed slices, by number. A clone is cheap, and does not see later changes.
#[derive(Clone, Default)]
pub(super) struct KeyList {
    keys: Rc<Vec<MemberHashes>>,
    /// After a split: the hashes of the shard. Members with other hashes are skipped until [`KeyList::compact`] removes
    /// them.
    own_hashes: Option<HashRange>,
}

/// The members of a closed slice. A clone is cheap.
#[derive(Clone)]
pub(super) enum Members {
    /// Not known yet: the merge that selects them is not finished.
    Merging,
    /// Not packed yet.
    Plain(Rc<[SliceMember]>),
    Packed(Rc<[u8]>),
}

/// A position in [`Members`]. The default is the beginning.
#[derive(Clone, Copy, Default)]
pub(super) struct ReadPosition {
    /// In plain members or in packed bytes.
    offset: usize,
    /// The number of the last packed key.
    number: i64,
}

/// A member with the number of its key.
struct Numbered {
    number: usize,
    low: i64,
    high: i64,
}

impl KeyList {
    /// Packs the members of slices, in their order, and adds the keys that are new. It reads the whole list once: an
    /// index would save little time, and take memory.
    pub(super) fn pack(&mut self, slices: &[Vec<SliceMember>]) -> Vec<Members> {
        let mut numbers: HashTable<(MemberHashes, Option<usize>)> = HashTable::new();
        for &SliceMember { key, .. } in slices.iter().flatten() {
            numbers.entry(key.second(), |known| known.0 == key, |known| known.0.second()).or_insert((key, None));
        }
        for (number, key) in self.keys.iter().enumerate() {
            if let Some(known) = numbers.find_mut(key.second(), |known| known.0 == *key) {
                known.1 = Some(number);
            }
        }

        // A key that is not in the list gets the next number.
        let mut new_keys = Vec::new();
        let mut numbered = |&SliceMember { key, low, high }: &SliceMember| {
            let known = numbers.find_mut(key.second(), |known| known.0 == key).expect("it was inserted above");
            let number = *known.1.get_or_insert_with(|| {
                new_keys.push(key);
                self.keys.len() + new_keys.len() - 1
            });
            Numbered { number, low, high }
        };
        let packed = slices.iter().map(|members| members.iter().map(&mut numbered).collect()).collect();

        if !new_keys.is_empty() {
            let keys = Rc::make_mut(&mut self.keys);
            keys.reserve_exact(new_keys.len());
            keys.extend(new_keys);
        }
        packed
    }

    pub(super) fn unpack(&self, members: &Members) -> impl Iterator<Item = SliceMember> {
        let mut position = ReadPosition::default();
        std::iter::from_fn(move || self.read(members, &mut position))
    }

    /// Reads the next member, and advances the position.
    #[inline]
    pub(super) fn read(&self, members: &Members, position: &mut ReadPosition) -> Option<SliceMember> {
        loop {
            let member = match members {
                Members::Merging => unreachable!("a merge is finished before its slice is read"),
                Members::Plain(plain) => {
                    let member = *plain.get(position.offset)?;
                    position.offset += 1;
                    member
                }
                Members::Packed(bytes) => {
                    let Numbered { number, low, high } = read_packed(bytes, position)?;
                    SliceMember { key: self.keys[number], low, high }
                }
            };
            if self.is_own(member.key) {
                return Some(member);
            }
        }
    }

    /// Skips the members with other hashes from now on.
    pub(super) fn restrict(&mut self, hashes: HashRange) {
        self.own_hashes = Some(hashes);
    }

    fn is_own(&self, key: MemberHashes) -> bool {
        self.own_hashes.is_none_or(|hashes| hashes.contains(key.hash))
    }

    /// Removes the keys that are in no slice or belong to another shard, with their members. `slices` are all that use
    /// the list, and are packed. Returns how many keys and members it has visited.
    pub(super) fn compact(&mut self, slices: Vec<&mut Members>) -> usize {
        let mut visited = self.keys.len();
        let mut is_used = vec![false; self.keys.len()];
        for member in slices.iter().flat_map(|members| members.numbered()) {
            is_used[member.number] = true;
            visited += 1;
        }

        let mut keys = Vec::new();
        let new_number = |(&key, is_used): (&MemberHashes, bool)| {
            (is_used && self.is_own(key)).then(|| {
                keys.push(key);
                keys.len() - 1
            })
        };
        let numbers: Vec<Option<usize>> = self.keys.iter().zip(is_used).map(new_number).collect();
        self.own_hashes = None;
        if keys.len() == self.keys.len() {
            return visited;
        }

        let renumbered = |old: Numbered| Some(Numbered { number: numbers[old.number]?, ..old });
        for members in slices {
            *members = members.numbered().filter_map(renumbered).collect();
        }
        keys.shrink_to_fit();
        self.keys = Rc::new(keys);
        visited
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.keys.capacity() * size_of::<MemberHashes>()
    }
}

impl Members {
    pub(super) fn is_plain(&self) -> bool {
        matches!(self, Members::Plain(_))
    }

    fn numbered(&self) -> impl Iterator<Item = Numbered> {
        let Members::Packed(bytes) = self else { unreachable!("all slices are packed before keys are renumbered") };
        let mut position = ReadPosition::default();
        std::iter::from_fn(move || read_packed(bytes, &mut position))
    }

    /// Bytes allocated, with the two reference counts.
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Members::Merging => 0,
            Members::Plain(plain) => 2 * size_of::<usize>() + size_of_val(&plain[..]),
            Members::Packed(bytes) => 2 * size_of::<usize>() + bytes.len(),
        }
    }
}

#[inline]
fn read_packed(bytes: &[u8], position: &mut ReadPosition) -> Option<Numbered> {
    let mut rest = &bytes[position.offset..];
    let number = position.number + take_varint(&mut rest)?;
    let low = take_varint(&mut rest)?;
    let high = low.wrapping_add(take_varint(&mut rest)?);
    *position = ReadPosition { offset: bytes.len() - rest.len(), number };
    // Benchmarks have the feature too, and must not pay for this.
    #[cfg(all(any(test, feature = "sim"), debug_assertions))]
    MEMBERS_READ.set(MEMBERS_READ.get() + 1);
    Some(Numbered { number: number as usize, low, high })
}

#[cfg(any(test, feature = "sim"))]
std::thread_local! {
    static MEMBERS_READ: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// How many packed members this thread has read since the last call.
#[cfg(any(test, feature = "sim"))]
pub fn take_members_read() -> usize {
    MEMBERS_READ.take()
}

impl FromIterator<Numbered> for Members {
    fn from_iter<I: IntoIterator<Item = Numbered>>(members: I) -> Members {
        let mut bytes = Vec::new();
        let mut last = 0;
        for Numbered { number, low, high } in members {
            for value in [number as i64 - last, low, high.wrapping_sub(low)] {
                push_signed(&mut bytes, value);
            }
            last = number as i64;
        }
        Members::Packed(bytes.into())
    }
}

/// Reads what [`push_signed`] wrote. `None` at the end.
fn take_varint(rest: &mut &[u8]) -> Option<i64> {
    let mut zigzag = 0;
    let mut shift = 0;
    loop {
        let byte = *rest.split_off_first()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use crate::trending::packed::*;
    use dkc_types::ids::{HashRange, KeyHash};

    #[test]
    fn any_counts_survive_packing_and_the_removal_of_other_keys() {
        let member = |hash, low, high| SliceMember { key: MemberHashes::of_parts(KeyHash(hash), 7), low, high };
        let old = vec![member(9, 0, 0), member(5, 63, 64), member(4, 1, 1)];
        let new = vec![member(1, i64::MIN, i64::MAX), member(5, i64::MAX, -65), member(4, -1, 1 << 40)];
        let mut keys = KeyList::default();
        let packed_old = keys.pack(std::slice::from_ref(&old)).remove(0);
        let snapshot = keys.clone();
        let mut packed_new = keys.pack(std::slice::from_ref(&new)).remove(0);
        assert_eq!((keys.unpack(&packed_new).collect::<Vec<_>>(), keys.len()), (new.clone(), 4));
        keys.restrict(HashRange { first: KeyHash(0), last: KeyHash(4) });
        keys.compact(vec![&mut packed_new]);
        assert_eq!((keys.unpack(&packed_new).collect::<Vec<_>>(), keys.len()), (vec![new[0], new[2]], 2));
        assert_eq!(snapshot.unpack(&packed_old).collect::<Vec<_>>(), old);
    }
}
