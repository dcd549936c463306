//! The keys of a page that are too long for a table entry.
//!
//! They are packed into *slabs*, which are pieces of the pool, and never get an allocation of their own. So short and
//! long keys use the same memory, and what deleted keys of one length have freed serves keys of any other length.

use super::pool::{Piece, Pool};

/// Where a key is.
#[derive(Clone, Copy)]
struct Span {
    slab: u16,
    start: u16,
    bytes: u16,
}

/// The long keys of one page, by number. Call [`LongKeys::release`] before dropping it.
#[derive(Default)]
pub(super) struct LongKeys {
    slabs: Vec<Piece>,
    /// Bytes used in the last slab.
    fill: usize,
    /// Size of all slabs.
    slab_bytes: usize,
    /// Size of all keys.
    key_bytes: usize,
    /// Deleted keys keep their span until the page is repacked.
    spans: Vec<Span>,
}

impl LongKeys {
    /// Appends a key of at most a block's size.
    pub(super) fn push(&mut self, pool: &Pool, key: &[u8]) {
        if self.slabs.last().is_none_or(|last| self.fill + key.len() > last.len()) {
            // Slabs grow with the page, so that the unused end of the last one is a small part of all.
            let slab = pool.take_piece_up_to(self.slab_bytes / 4);
            self.fill = 0;
            self.slab_bytes += slab.len();
            self.slabs.push(slab);
        }
        let slab = self.slabs.len() - 1;
        self.slabs[slab][self.fill..self.fill + key.len()].copy_from_slice(key);
        self.spans.push(Span { slab: slab as u16, start: self.fill as u16, bytes: key.len() as u16 });
        self.fill += key.len();
        self.key_bytes += key.len();
    }

    pub(super) fn key(&self, number: u16) -> &[u8] {
        let Span { slab, start, bytes } = self.spans[usize::from(number)];
        &self.slabs[usize::from(slab)][usize::from(start)..][..usize::from(bytes)]
    }

    /// The number that the next key gets.
    pub(super) fn len(&self) -> usize {
        self.spans.len()
    }

    /// Size of all keys, including deleted ones.
    pub(super) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Bytes allocated.
    pub(super) fn heap_bytes(&self) -> usize {
        self.slab_bytes + self.slabs.capacity() * size_of::<Piece>() + self.spans.capacity() * size_of::<Span>()
    }

    /// Moves the slabs to earlier free places in the pool.
    pub(super) fn defragment(&mut self, pool: &Pool) {
        self.slabs.iter_mut().for_each(|slab| pool.defragment_piece(slab));
    }

    /// Returns all slabs to the pool.
    pub(super) fn release(&mut self, pool: &Pool) {
        std::mem::take(self).slabs.into_iter().for_each(|slab| pool.give_back_piece(slab));
    }
}
