//! The allocator for the indexes of pages: from the pool if it supports that, else from the heap.
//!
//! Every access to a page reads its index, each time in a different spot. With 4 KiB memory pages nearly every such
//! read also misses the processor's TLB, and on a virtual machine that miss alone costs more than the cache miss. So
//! huge pages help the indexes as much as the arenas. Only a custom allocator can put a hashbrown table there. Its
//! trait is `unsafe` to implement, and that is the only `unsafe` code here.

use std::ptr::NonNull;

use allocator_api2::alloc::{AllocError, Allocator, Global, Layout};

use super::pool::{PIECE_ALIGNMENT, Pool};

/// Allocates the indexes of pages from a pool.
#[derive(Clone)]
pub(super) struct IndexMemory(Pool);

impl IndexMemory {
    pub(super) fn of(pool: &Pool) -> IndexMemory {
        IndexMemory(pool.clone())
    }
}

// SAFETY:
// - A piece is an exclusive reference for the life of the process. So it is valid for longer than the pool, its clones
//   and this allocator can live or be moved, and no two pieces in use overlap.
// - A piece has at least the requested size, and is aligned to `PIECE_ALIGNMENT`.
// - Whether memory is a piece or comes from the heap depends only on the layout and on how the pool was created, which
//   never changes. All clones share the pool. So memory goes back to where it came from.
unsafe impl Allocator for IndexMemory {
    fn allocate(&self, layout: Layout) -> Result<NonNull<[u8]>, AllocError> {
        let piece = if layout.align() <= PIECE_ALIGNMENT { self.0.take_piece(layout.size()) } else { None };
        match piece {
            // With the requested size, so that it is also freed with that size.
            Some(piece) => Ok(NonNull::slice_from_raw_parts(NonNull::from(piece).cast(), layout.size())),
            None => Global.allocate(layout),
        }
    }

    unsafe fn deallocate(&self, memory: NonNull<u8>, layout: Layout) {
        match self.0.piece_bytes(layout.size()).filter(|_| layout.align() <= PIECE_ALIGNMENT) {
            // SAFETY: `allocate` decides in the same way, so the pointer was made from an exclusive reference to a whole
            // piece of this length, and the caller gives it up. The bytes are initialized again before they are a slice.
            Some(bytes) => self.0.give_back_piece(unsafe {
                memory.write_bytes(0, bytes);
                NonNull::slice_from_raw_parts(memory, bytes).as_mut()
            }),
            // SAFETY: likewise, the memory is from the heap. The caller guarantees the rest.
            None => unsafe { Global.deallocate(memory, layout) },
        }
    }
}
