//! Which units of a pool are free: a bitmap for each frame.
//!
//! An allocation begins at a multiple of its size, and each size divides the next. So free neighbours make room for the
//! next size, as in a buddy allocator.

use std::collections::BTreeSet;

/// Units in a frame.
pub(super) const FRAME_UNITS: usize = 63;
/// Units of an allocation, by size class.
pub(super) const SIZE_UNITS: [usize; 4] = [1, 3, 6, 12];

const EMPTY_FRAME: u64 = (1 << FRAME_UNITS) - 1;

/// A unit of a pool.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) frame: usize,
    pub(super) unit: usize,
}

/// The set of free units.
#[derive(Default)]
pub(super) struct FreeUnits {
    /// For each frame, a 1 for each free unit.
    bitmaps: Vec<u64>,
    /// For each size class, the frames that have room for it.
    with_room: [BTreeSet<usize>; SIZE_UNITS.len()],
    len: usize,
}

impl FreeUnits {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The first place with room for a size class.
    pub(super) fn first(&self, size_class: usize) -> Option<Place> {
        let frame = *self.with_room[size_class].first()?;
        Some(Place { frame, unit: starts(self.bitmaps[frame])[size_class].trailing_zeros() as usize })
    }

    /// Marks the units of an allocation as used.
    pub(super) fn remove(&mut self, place: Place, size_class: usize) {
        let bitmap = self.bitmaps[place.frame];
        let units = bitmap_of(place, size_class);
        assert!(bitmap & units == units, "only free units are allocated");
        self.set(place.frame, bitmap & !units);
    }

    /// Marks the units of an allocation as free.
    pub(super) fn insert(&mut self, place: Place, size_class: usize) {
        let bitmap = self.bitmaps[place.frame];
        let units = bitmap_of(place, size_class);
        assert!(bitmap & units == 0, "only used units are freed");
        self.set(place.frame, bitmap | units);
    }

    /// Appends an empty frame.
    pub(super) fn push_frame(&mut self) {
        self.bitmaps.push(0);
        self.set(self.bitmaps.len() - 1, EMPTY_FRAME);
    }

    pub(super) fn is_last_frame_empty(&self) -> bool {
        self.bitmaps.last() == Some(&EMPTY_FRAME)
    }

    /// Removes the last frame.
    pub(super) fn pop_frame(&mut self) {
        self.set(self.bitmaps.len() - 1, 0);
        self.bitmaps.pop();
    }

    fn set(&mut self, frame: usize, bitmap: u64) {
        let old = std::mem::replace(&mut self.bitmaps[frame], bitmap);
        self.len = self.len + bitmap.count_ones() as usize - old.count_ones() as usize;
        let before = starts(old);
        let after = starts(bitmap);
        for (size_class, frames) in self.with_room.iter_mut().enumerate() {
            match (before[size_class], after[size_class]) {
                (0, 1..) => _ = frames.insert(frame),
                (1.., 0) => _ = frames.remove(&frame),
                _ => {}
            }
        }
    }
}

fn bitmap_of(place: Place, size_class: usize) -> u64 {
    ((1 << SIZE_UNITS[size_class]) - 1) << place.unit
}

/// For each size class, the bitmap of the units where an allocation can begin.
fn starts(free: u64) -> [u64; SIZE_UNITS.len()] {
    // An octal digit is three units.
    let threes = free & (free >> 1) & (free >> 2) & 0o1_1111_1111_1111_1111_1111;
    let sixes = threes & (threes >> 3) & 0o0101_0101_0101_0101_0101;
    let twelves = sixes & (sixes >> 6) & 0o0001_0001_0001_0001_0001;
    [free, threes, sixes, twelves]
}
