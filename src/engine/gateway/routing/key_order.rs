//! Where the keys of each part are in their request.
//!
//! A reply lists its parts, and in `order` the positions of their keys, part after part. `order` is empty if there is
//! only one part. While a request is pending, a part keeps its number, because its ticket names it. So the parts that a
//! split adds come last in the list, although their keys stay where those of the divided part were. [`PartEnds::sort`]
//! restores the order for the reply.

use dkc_types::ids::ShardId;
use dkc_wire::client::Part;

/// For each part, where its positions end in the order. Empty if the order is.
#[derive(Default)]
pub(crate) struct PartEnds(pub(crate) Vec<u32>);

/// The positions of one part's keys in the request.
pub(crate) struct Positions<'a> {
    /// `None` if the request has only one part.
    own: Option<&'a [u32]>,
    /// Number of keys in the whole request.
    pub(crate) total: usize,
}

impl Positions<'_> {
    /// The position in the request of the key at an offset in the part.
    #[inline]
    pub(crate) fn position(&self, offset: usize) -> usize {
        self.own.map_or(offset, |own| own[offset] as usize)
    }

    /// Writes a value for each key of the part into a column that has the length of the request.
    pub(crate) fn scatter<T: Copy>(&self, column: &mut [T], values: &[T]) {
        match self.own {
            Some(own) => own.iter().zip(values).for_each(|(position, value)| column[*position as usize] = *value),
            None => column[..values.len()].copy_from_slice(values),
        }
    }

    /// Sets the value of the key at an offset, in a column of the reply that is empty as long as all its values are 0.
    pub(crate) fn set<T: Clone + Default>(&self, column: &mut Vec<T>, offset: usize, value: T) {
        column.resize(self.total, T::default());
        column[self.position(offset)] = value;
    }
}

impl PartEnds {
    #[inline]
    pub(crate) fn positions<'a>(&self, parts: &[Part], order: &'a [u32], part: usize) -> Positions<'a> {
        let keys = parts[part].keys as usize;
        match self.0.get(part) {
            None => Positions { own: None, total: keys },
            Some(&end) => Positions { own: Some(&order[end as usize - keys..end as usize]), total: order.len() },
        }
    }

    /// Puts the parts in the order of their positions.
    #[inline]
    pub(crate) fn sort(&self, parts: &mut Vec<Part>) {
        if !self.0.is_sorted() {
            let mut by_end: Vec<_> = self.0.iter().zip(parts.drain(..)).collect();
            by_end.sort_unstable_by_key(|(end, _)| **end);
            parts.extend(by_end.into_iter().map(|(_, part)| part));
        }
    }
}

/// The parts of an unfinished reply, and the order of their keys.
pub(crate) struct KeyParts<'a> {
    pub(crate) parts: &'a mut Vec<Part>,
    pub(crate) order: &'a mut Vec<u32>,
    pub(crate) ends: &'a mut PartEnds,
}

impl KeyParts<'_> {
    /// Replaces a part by one for each of these shards, with the keys at these offsets. Returns their numbers.
    pub(crate) fn divide(self, part: usize, shares: &[(ShardId, Vec<u32>)]) -> Vec<usize> {
        let KeyParts { parts, order, ends: PartEnds(ends) } = self;
        let keys = parts[part].keys;
        if let [(shard, _)] = shares {
            parts[part].shard = *shard;
            return vec![part];
        }

        // A request with only one part has had no order so far.
        if order.is_empty() {
            order.extend(0..keys);
            ends.push(keys);
        }

        let mut end = ends[part] - keys;
        let before = order[end as usize..][..keys as usize].to_vec();

        // The first share keeps the number of the part, and the others get new numbers.
        let numbers: Vec<usize> = [part].into_iter().chain(parts.len()..).take(shares.len()).collect();
        parts.resize(parts.len() + shares.len() - 1, Part::default());
        ends.resize(parts.len(), 0);

        // The shares take the place of the part in the order, one after another.
        for (&number, (shard, offsets)) in numbers.iter().zip(shares) {
            for &offset in offsets {
                order[end as usize] = before[offset as usize];
                end += 1;
            }
            parts[number] = Part { shard: *shard, keys: offsets.len() as u32, ..Part::default() };
            ends[number] = end;
        }
        numbers
    }
}
