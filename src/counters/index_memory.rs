//! The allocator for the indexes of pages: from the pool, or from the heap if they are small.
//!
//! Every access to a page reads its index, each time in a different spot. With 4 KiB memory pages nearly every such
//! read also misses the processor's TLB, and on a virtual machine that miss alone costs more than the cache miss. So
//! huge pages help the indexes as much as the arenas. Only a custom allocator can put a hashbrown table there.

use std::ops::RangeInclusive;
use std::ptr::NonNull;

use allocator_api2::alloc::{AllocError, Allocator, Global, Layout};
use hashbrown::HashTable;

use super::pool::{ALIGNMENT, PIECE_BYTES_MAX, Piece, Pool};

/// The sizes of indexes in the pool. Smaller indexes would waste much of a piece.
const POOLED_BYTES: RangeInclusive<usize> = 2_048..=PIECE_BYTES_MAX;

/// Allocates the indexes of pages from a pool.
#[derive(Clone)]
pub(super) struct IndexMemory(Pool);

impl IndexMemory {
    pub(super) fn of(pool: &Pool) -> IndexMemory {
        IndexMemory(pool.clone())
    }
}

/// Moves an index to an earlier place in its pool, if one is free. Returns what was added to its address, wrapping
/// around.
pub(super) fn defragment(index: &mut HashTable<u16, IndexMemory>) -> usize {
    let address =
        |index: &HashTable<u16, IndexMemory>| index.iter().next().map(|first| std::ptr::from_ref(first).addr());
    let bytes = index.allocation_size();
    let Some(old) = address(index) else { return 0 };
    if !POOLED_BYTES.contains(&bytes) {
        return 0;
    }

    if index.allocator().0.begin_move(old, bytes) {
        // A clone has the same buckets, so no key is hashed.
        let moved = index.clone();
        *index = moved;
    }
    address(index).map_or(0, |new| new.wrapping_sub(old))
}

fn is_pooled(layout: Layout) -> bool {
    POOLED_BYTES.contains(&layout.size()) && layout.align() <= ALIGNMENT
}

// SAFETY:
// - A piece is an exclusive reference until it is given back, even if the pool, its clones and this allocator are moved
//   or dropped. So no two pieces in use overlap.
// - A piece has the requested size, and is aligned to `ALIGNMENT`.
// - Whether memory is a piece or comes from the heap depends only on the layout. All clones share the pool. So memory
//   goes back to where it came from.
unsafe impl Allocator for IndexMemory {
    fn allocate(&self, layout: Layout) -> Result<NonNull<[u8]>, AllocError> {
        if is_pooled(layout) { Ok(self.0.take_piece(layout.size()).into_raw()) } else { Global.allocate(layout) }
    }

    unsafe fn deallocate(&self, memory: NonNull<u8>, layout: Layout) {
        if is_pooled(layout) {
            // SAFETY: `allocate` decides in the same way, so the memory was a piece of this size, and the caller gives
            // it up. The bytes are initialized again before they are a slice.
            self.0.give_back_piece(unsafe {
                memory.write_bytes(0, layout.size());
                Piece::from_raw(NonNull::slice_from_raw_parts(memory, layout.size()))
            });
        } else {
            // SAFETY: likewise, the memory is from the heap. The caller guarantees the rest.
            unsafe { Global.deallocate(memory, layout) }
        }
    }
}
