//! Saves the sketch of trending keys to a checkpoint, and restores it.

use std::iter;
use std::rc::Rc;

use hashbrown::HashTable;

use super::{ClosedSlice, KeyList, NO_STEP, OpenSlice, SPANS, SliceMember, Trending};
use crate::archive::SlicePiece;
use crate::table::{MemberHashes, Table};
use dkc_types::ids::{KeyHash, UnixSeconds};

/// Part of the checkpoint format: released versions refuse a ring with more slices than this.
const RING_SLICES_MAX: usize = 120;

// A ring holds the slices that it keeps, and up to as many again that are not merged yet.
const _: () = {
    let [(_, minutes), (_, hours), (_, days)] = SPANS;
    let kept_max = RING_SLICES_MAX / 2;
    assert!(minutes <= kept_max && hours <= kept_max && days <= kept_max, "more slices need a new format level");
};

impl SlicePiece {
    fn push(&mut self, member: &SliceMember) {
        let (KeyHash(hash), second) = member.key.parts();
        self.hashes.push(hash);
        self.second_hashes.push(second);
        self.lows.push(member.low);
        self.highs.push(member.high);
    }

    fn members(&self) -> Result<Vec<SliceMember>, &'static str> {
        let columns = [self.second_hashes.len(), self.lows.len(), self.highs.len()];
        if columns != [self.hashes.len(); 3] {
            return Err("the columns of a slice have contradictory lengths");
        }
        let member = |at: usize| SliceMember {
            key: MemberHashes::of_parts(KeyHash(self.hashes[at]), self.second_hashes[at]),
            low: self.lows[at],
            high: self.highs[at],
        };
        Ok((0..self.hashes.len()).map(member).collect())
    }

    fn sum_before(&self) -> i128 {
        i128::from(self.sum_high) << u64::BITS | i128::from(self.sum_low)
    }
}

fn of_closed(keys: &KeyList, length: usize, slice: &ClosedSlice) -> SlicePiece {
    let mut piece = SlicePiece {
        length: length as u8,
        start: slice.start.0,
        sum_low: slice.sum_before as u64,
        sum_high: (slice.sum_before >> u64::BITS) as i64,
        floor: slice.floor,
        ..SlicePiece::default()
    };
    keys.unpack(&slice.members).for_each(|member| piece.push(&member));
    piece
}

impl Trending {
    /// The sketch as it is now, the open slice first. Nothing if there was no entry with a time yet.
    ///
    /// The call takes constant time, unless a merge is not finished. The iterator unpacks a slice at a time.
    pub(crate) fn pieces(&self, table: &Table) -> impl Iterator<Item = SlicePiece> + use<> {
        let mut copy = self.clone();
        copy.finish_merges(table);
        iter::once(copy).flat_map(Trending::into_pieces)
    }

    fn into_pieces(mut self) -> impl Iterator<Item = SlicePiece> {
        self.take_share();
        let open = self.open.as_ref().map(|open| {
            let mut piece = SlicePiece {
                start: open.start.0,
                sum_low: open.sum_before as u64,
                sum_high: (open.sum_before >> u64::BITS) as i64,
                floor: open.boundary,
                step_bits: self.step_bits,
                last_second: self.second.0,
                lowest: self.lowest,
                has_past: u8::from(self.has_past),
                merged: self.rings.each_ref().map(|ring| ring.merged as u32),
                dropped: self.rings.each_ref().map(|ring| u8::from(ring.has_dropped)),
                ..SlicePiece::default()
            };
            open.sorted_members().iter().for_each(|member| piece.push(member));
            piece
        });

        let Trending { rings, keys, .. } = self;
        let places = (0..SPANS.len()).flat_map(|ring| (0..rings[ring].slices.len()).map(move |slice| (ring, slice)));
        let places: Vec<(usize, usize)> = places.collect();
        let closed =
            places.into_iter().map(move |(ring, slice)| of_closed(&keys, ring + 1, &rings[ring].slices[slice]));
        open.into_iter().chain(closed)
    }

    /// The opposite of [`Trending::pieces`].
    ///
    /// # Errors
    /// They are not what that returns.
    pub(crate) fn of_pieces(members_max: usize, pieces: &[SlicePiece]) -> Result<Trending, &'static str> {
        let Some((head, closed)) = pieces.split_first() else { return Ok(Trending::new(members_max)) };
        if head.length != 0 || head.step_bits >= NO_STEP {
            return Err("the slices do not begin with the open one");
        }

        // The piece of the open slice also has the values of the whole sketch.
        let mut members = HashTable::new();
        for member in head.members()? {
            members.insert_unique(member.key.parts().1, member, |member| member.key.parts().1);
        }
        let mut trending = Trending {
            open: Some(OpenSlice {
                start: UnixSeconds(head.start),
                sum_before: head.sum_before(),
                members: Rc::new(members),
                boundary: head.floor,
            }),
            step_bits: head.step_bits,
            has_past: head.has_past != 0,
            lowest: head.lowest,
            second: UnixSeconds(head.last_second),
            ..Trending::new(members_max)
        };

        // The closed slices come ring by ring. They are packed together, because each packing reads the whole key list.
        let rings = Rc::make_mut(&mut trending.rings);
        let mut previous_length = 0;
        let members = closed.iter().map(SlicePiece::members).collect::<Result<Vec<_>, _>>()?;
        for (piece, members) in closed.iter().zip(trending.keys.pack(&members)) {
            let ring = usize::from(piece.length).checked_sub(1).and_then(|at| rings.get_mut(at));
            let ring = ring.filter(|ring| piece.length >= previous_length && ring.slices.len() < RING_SLICES_MAX);
            let slice = ClosedSlice {
                start: UnixSeconds(piece.start),
                sum_before: piece.sum_before(),
                floor: piece.floor,
                members,
            };
            ring.ok_or("there are too many slices, or they are out of order")?.slices.push_back(slice);
            previous_length = piece.length;
        }

        for (ring, (merged, dropped)) in rings.iter_mut().zip(head.merged.into_iter().zip(head.dropped)) {
            ring.merged = merged as usize;
            ring.has_dropped = dropped != 0;
            if ring.merged > ring.slices.len() {
                return Err("more slices were merged than there are");
            }
        }
        trending.count_closed_bytes();
        Ok(trending)
    }
}
