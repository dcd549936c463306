//! The members of closed slices, packed. Keys recur from minute to minute, so a table stores their hashes once, in a [`KeyList`].
//!
//! ```text
//!   member   ┌──────────────────────────────────────┬─────┬────────────┐
//!            │ number of its key − that of the last │ low │ high − low │     zigzag varints; differences wrap around
//!            └──────────────────────────────────────┴─────┴────────────┘
//! ```
//!
//! That is 3 to 6 bytes with counts below a million. The numbers appear in no file and no answer.

use std::sync::Arc;

use hashbrown::HashTable;

use super::SliceMember;
use crate::counters::table::MemberHashes;

/// The keys of a table's closed slices, by number. A clone is cheap, and does not see later changes.
#[derive(Clone, Default)]
pub(super) struct KeyList(Arc<Vec<MemberHashes>>);

/// The members of a closed slice. A clone is cheap.
#[derive(Clone)]
pub(super) struct PackedMembers(Arc<[u8]>);

/// A member with the number of its key.
struct Numbered {
    number: usize,
    low: i64,
    high: i64,
}

impl KeyList {
    /// Packs the members of slices, in their order, and adds the keys that are new. It reads the whole list once: an index would
    /// save little time, and take memory.
    pub(super) fn pack(&mut self, slices: &[Vec<SliceMember>]) -> Vec<PackedMembers> {
        let mut numbers: HashTable<(MemberHashes, Option<usize>)> = HashTable::new();
        for &SliceMember { key, .. } in slices.iter().flatten() {
            numbers.entry(key.second(), |known| known.0 == key, |known| known.0.second()).or_insert((key, None));
        }
        for (number, key) in self.0.iter().enumerate() {
            if let Some(known) = numbers.find_mut(key.second(), |known| known.0 == *key) {
                known.1 = Some(number);
            }
        }
        let mut new_keys = Vec::new();
        let mut numbered = |&SliceMember { key, low, high }: &SliceMember| {
            let known = numbers.find_mut(key.second(), |known| known.0 == key).expect("it was inserted above");
            let number = *known.1.get_or_insert_with(|| {
                new_keys.push(key);
                self.0.len() + new_keys.len() - 1
            });
            Numbered { number, low, high }
        };
        let packed = slices.iter().map(|members| members.iter().map(&mut numbered).collect()).collect();
        if !new_keys.is_empty() {
            let keys = Arc::make_mut(&mut self.0);
            keys.reserve_exact(new_keys.len());
            keys.extend(new_keys);
        }
        packed
    }

    pub(super) fn unpack(&self, members: &PackedMembers) -> impl Iterator<Item = SliceMember> {
        members.iter().map(|Numbered { number, low, high }| SliceMember { key: self.0[number], low, high })
    }

    /// Removes the keys that are in no slice or are not wanted, with their members. `slices` are all that use the list.
    pub(super) fn retain(&mut self, slices: Vec<&mut PackedMembers>, is_wanted: impl Fn(MemberHashes) -> bool) {
        let mut is_used = vec![false; self.0.len()];
        slices.iter().flat_map(|members| members.iter()).for_each(|member| is_used[member.number] = true);
        let mut keys = Vec::new();
        let new_number = |(&key, is_used): (&MemberHashes, bool)| {
            (is_used && is_wanted(key)).then(|| {
                keys.push(key);
                keys.len() - 1
            })
        };
        let numbers: Vec<Option<usize>> = self.0.iter().zip(is_used).map(new_number).collect();
        if keys.len() == self.0.len() {
            return;
        }
        for members in slices {
            *members =
                members.iter().filter_map(|old| Some(Numbered { number: numbers[old.number]?, ..old })).collect();
        }
        keys.shrink_to_fit();
        self.0 = Arc::new(keys);
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.capacity() * size_of::<MemberHashes>()
    }
}

impl PackedMembers {
    fn iter(&self) -> impl Iterator<Item = Numbered> {
        let (mut rest, mut number) = (&self.0[..], 0);
        std::iter::from_fn(move || {
            number += take_varint(&mut rest)?;
            let low = take_varint(&mut rest)?;
            Some(Numbered { number: number as usize, low, high: low.wrapping_add(take_varint(&mut rest)?) })
        })
    }

    /// Bytes allocated, with the two reference counts.
    pub(super) fn heap_bytes(&self) -> usize {
        2 * size_of::<usize>() + self.0.len()
    }
}

impl FromIterator<Numbered> for PackedMembers {
    fn from_iter<I: IntoIterator<Item = Numbered>>(members: I) -> PackedMembers {
        let (mut bytes, mut last) = (Vec::new(), 0);
        for Numbered { number, low, high } in members {
            for value in [number as i64 - last, low, high.wrapping_sub(low)] {
                push_varint(&mut bytes, value);
            }
            last = number as i64;
        }
        PackedMembers(bytes.into())
    }
}

fn push_varint(out: &mut Vec<u8>, value: i64) {
    let mut zigzag = ((value << 1) ^ (value >> 63)) as u64;
    while zigzag >= 0x80 {
        out.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

/// Reads what [`push_varint`] wrote. `None` at the end.
fn take_varint(rest: &mut &[u8]) -> Option<i64> {
    let (mut zigzag, mut shift) = (0, 0);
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
    use crate::counters::recent::packed::*;
    use crate::types::ids::KeyHash;

    #[test]
    fn any_counts_survive_packing_and_the_removal_of_other_keys() {
        let member = |hash, low, high| SliceMember { key: MemberHashes::of_parts(KeyHash(hash), 7), low, high };
        let old = vec![member(9, 0, 0), member(5, 63, 64), member(4, 1, 1)];
        let new = vec![member(1, i64::MIN, i64::MAX), member(5, i64::MAX, -65), member(4, -1, 1 << 40)];
        let mut keys = KeyList::default();
        let packed_old = keys.pack(std::slice::from_ref(&old)).remove(0);
        let snapshot = keys.clone();
        let mut packed_new = keys.pack(std::slice::from_ref(&new)).remove(0);
        assert_eq!((keys.unpack(&packed_new).collect::<Vec<_>>(), keys.0.len()), (new.clone(), 4));
        keys.retain(vec![&mut packed_new], |key| key.hash != KeyHash(4));
        assert_eq!((keys.unpack(&packed_new).collect::<Vec<_>>(), keys.0.len()), (new[..2].to_vec(), 2));
        assert_eq!(snapshot.unpack(&packed_old).collect::<Vec<_>>(), old);
    }
}
