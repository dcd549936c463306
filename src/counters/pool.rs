//! The memory pool: pages get the memory for their counters, indexes and long keys from it.
//!
//! ```text
//!   frame    64 KiB, from a `FrameSource`: 63 units of 1,040 bytes
//!   block    1 unit                        table entries
//!   piece    1, 3, 6 or 12 units           an index, long keys, or a leaf of an ordered index
//! ```
//!
//! An index has 3, 6 or 12 KiB, and 16 bytes. A unit is 16 bytes larger than a block, so that an index needs no further
//! unit. The runtime or the simulator supplies the frames, because the engine cannot map memory. Create one pool per
//! thread.
//!
//! **Blocks and pieces are exclusive references**, and their holders own them. So a page accesses its counters
//! directly, without a lookup in the pool and without `unsafe`.
//!
//! **First fit.** An allocation gets the first place that is free, in the order of the frames. Free units have no size
//! class, so freed blocks serve indexes, and freed indexes serve blocks.
//!
//! **Defragmentation.** Free units may be too scattered for a piece, and they are of no use to the heap. So holders can
//! move their blocks and pieces to earlier places. Once every block has had that chance, no unit before a block is
//! free. The last frames become empty, and [`Pool::shrink`] returns them to their source.

mod free_units;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::rc::Rc;

use super::compression::SymbolStore;
use dkc_mutant::mutant;
use dkc_types::limits::BLOCK_BYTES;
use free_units::{FRAME_UNITS, FreeUnits, Place, SIZE_UNITS};

/// A pool grows and shrinks by this many bytes.
pub const FRAME_BYTES: usize = 64 << 10;
/// Addresses of blocks and pieces are multiples of this.
pub(super) const ALIGNMENT: usize = 16;
/// Size of the smallest piece without padding.
pub(super) const UNIT_BYTES: usize = BLOCK_BYTES + ALIGNMENT;
/// Size of the largest piece.
pub(super) const PIECE_BYTES_MAX: usize = SIZE_UNITS[SIZE_UNITS.len() - 1] * UNIT_BYTES;

const _: () = assert!(ALIGNMENT + FRAME_UNITS * UNIT_BYTES <= FRAME_BYTES && UNIT_BYTES.is_multiple_of(ALIGNMENT));

/// Memory for a pool. Its holder owns it.
pub type Frame = &'static mut [u8; FRAME_BYTES];

/// Memory for table entries. Its holder owns it. A block from the pool has arbitrary content.
pub(super) type Block = &'static mut [u8; BLOCK_BYTES];

/// Memory for an index or for long keys. Its holder owns it, and cannot give back a part of it.
pub(super) struct Piece(&'static mut [u8]);

/// Where a pool gets its memory.
pub trait FrameSource {
    /// One more frame. It cannot refuse: memory limits are enforced earlier, before an increment is proposed.
    fn take(&mut self) -> Frame;

    /// Takes back the last frame that the pool has.
    fn give_back(&mut self, frame: Frame);
}

/// The memory for the counters of all shards of one thread. Clones share it.
#[derive(Clone)]
pub struct Pool {
    /// The only field, because every page holds a clone.
    state: Rc<RefCell<PoolState>>,
}

struct PoolState {
    source: Box<dyn FrameSource>,
    /// Each was a [`Frame`]. No reference points to a free unit.
    frames: Vec<NonNull<[u8; FRAME_BYTES]>>,
    /// The numbers of the frames, by the address of their first unit.
    frame_numbers: BTreeMap<usize, usize>,
    free: FreeUnits,
    /// Total length of the blocks and pieces in use.
    taken_bytes: usize,
    moved_bytes: u64,
    symbols: SymbolStore,
}

impl Pool {
    /// An empty pool.
    #[must_use]
    pub fn new(source: impl FrameSource + 'static) -> Pool {
        let state = PoolState {
            source: Box::new(source),
            frames: Vec::new(),
            frame_numbers: BTreeMap::new(),
            free: FreeUnits::default(),
            taken_bytes: 0,
            moved_bytes: 0,
            symbols: SymbolStore::default(),
        };
        Pool { state: Rc::new(RefCell::new(state)) }
    }

    /// A pool on the heap, for tools and simulators. When it is dropped, later pools of the thread get its frames.
    #[must_use]
    pub fn borrowed() -> Pool {
        thread_local! {
            static FRAMES: HeapFrames = HeapFrames::default();
        }
        Pool::new(FRAMES.with(HeapFrames::clone))
    }

    /// The symbol tables of all counters in this pool.
    pub(super) fn symbols(&self) -> SymbolStore {
        self.state.borrow().symbols.clone()
    }

    /// Size of the symbol tables. Shards share them, so no shard counts them.
    #[must_use]
    pub fn symbol_bytes(&self) -> usize {
        self.state.borrow().symbols.bytes()
    }

    /// Total size of all frames.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.state.borrow().frames.len() * FRAME_BYTES
    }

    /// Bytes that are in no block or piece: free units and padding.
    #[must_use]
    pub fn free_bytes(&self) -> usize {
        self.bytes() - self.state.borrow().taken_bytes
    }

    /// Bytes of the free units.
    #[must_use]
    pub fn reusable_bytes(&self) -> usize {
        self.state.borrow().free.len() * UNIT_BYTES
    }

    /// Bytes that defragmentation has moved so far.
    #[must_use]
    pub fn moved_bytes(&self) -> u64 {
        self.state.borrow().moved_bytes
    }

    /// Whether the last frame is empty.
    #[must_use]
    pub fn can_shrink(&self) -> bool {
        self.state.borrow().free.is_last_frame_empty()
    }

    /// Returns the last frame to its source, if it is empty. Returns whether it was.
    #[must_use]
    pub fn shrink(&self) -> bool {
        self.state.borrow_mut().shrink()
    }

    pub(super) fn take(&self) -> Block {
        self.state.borrow_mut().take(BLOCK_BYTES).try_into().expect("it has the requested length")
    }

    /// Takes back blocks of this pool.
    pub(super) fn give_back(&self, blocks: impl Iterator<Item = Block>) {
        blocks.for_each(|block| self.state.borrow_mut().give_back(block));
    }

    /// Allocates 1 to [`PIECE_BYTES_MAX`] bytes.
    pub(super) fn take_piece(&self, bytes: usize) -> Piece {
        Piece(self.state.borrow_mut().take(bytes))
    }

    /// Allocates the largest piece without padding that has at most `bytes_max`, but at least one unit.
    pub(super) fn take_piece_up_to(&self, bytes_max: usize) -> Piece {
        let sizes = SIZE_UNITS.map(|units| units * UNIT_BYTES);
        self.take_piece(sizes.into_iter().rfind(|bytes| *bytes <= bytes_max).unwrap_or(UNIT_BYTES))
    }

    /// Takes back a piece of this pool.
    #[expect(clippy::needless_pass_by_value, reason = "its holder must not use it again")]
    pub(super) fn give_back_piece(&self, piece: Piece) {
        self.state.borrow_mut().give_back(piece.0);
    }

    /// Moves a block to an earlier place, if one is free.
    pub(super) fn defragment_block(&self, block: &mut Block) {
        if self.begin_move(block.as_ptr().addr(), BLOCK_BYTES) {
            let old = std::mem::replace(block, self.take());
            if !mutant!("blocks-moved-without-content") {
                **block = *old;
            }
            self.state.borrow_mut().give_back(old);
        }
    }

    /// Moves a piece to an earlier place, if one is free.
    pub(super) fn defragment_piece(&self, piece: &mut Piece) {
        if self.begin_move(piece.as_ptr().addr(), piece.len()) {
            let mut new = self.take_piece(piece.len());
            new.copy_from_slice(piece);
            self.give_back_piece(std::mem::replace(piece, new));
        }
    }

    /// Whether the next allocation of `bytes` will be before `address`, which is in a block or piece of that length. If
    /// so, the caller must move it.
    pub(super) fn begin_move(&self, address: usize, bytes: usize) -> bool {
        let mut state = self.state.borrow_mut();
        let is_earlier = state.free.first(size_class(bytes)).is_some_and(|place| place < state.place_of(address));
        state.moved_bytes += if is_earlier { bytes as u64 } else { 0 };
        is_earlier
    }
}

/// The pool that the shards of a thread share by default.
impl Default for Pool {
    fn default() -> Pool {
        thread_local! {
            static SHARED: Pool = Pool::borrowed();
        }
        SHARED.with(Pool::clone)
    }
}

impl PoolState {
    fn take(&mut self, bytes: usize) -> &'static mut [u8] {
        let size_class = size_class(bytes);
        let place = self.free.first(size_class).unwrap_or_else(|| self.grow());
        self.free.remove(place, size_class);
        self.taken_bytes += bytes;
        let start = first_unit(self.frames[place.frame]).wrapping_add(place.unit * UNIT_BYTES);
        // SAFETY: the bytes are in units of a frame, which is initialized and valid for ever. `remove` has checked that
        // the units were free, so nothing else refers to them. They stay in use until `give_back` consumes this
        // reference.
        unsafe { std::slice::from_raw_parts_mut(start, bytes) }
    }

    /// `memory` is all that a call of `take` returned: the types of blocks and pieces ensure that.
    fn give_back(&mut self, memory: &'static mut [u8]) {
        self.free.insert(self.place_of(memory.as_ptr().addr()), size_class(memory.len()));
        self.taken_bytes -= memory.len();
    }

    /// The unit that contains an address.
    fn place_of(&self, address: usize) -> Place {
        let before = self.frame_numbers.range(..=address).next_back();
        let place = before.map(|(start, &frame)| Place { frame, unit: (address - start) / UNIT_BYTES });
        place.filter(|place| place.unit < FRAME_UNITS).expect("a table uses only one pool")
    }

    /// Adds a frame, and returns its first unit.
    fn grow(&mut self) -> Place {
        let frame = NonNull::from(self.source.take());
        let number = self.frames.len();
        self.frames.push(frame);
        self.frame_numbers.insert(first_unit(frame).addr(), number);
        self.free.push_frame();
        Place { frame: number, unit: 0 }
    }

    fn shrink(&mut self) -> bool {
        if !self.free.is_last_frame_empty() {
            return false;
        }
        let Some(mut frame) = self.frames.pop() else { return false };
        self.frame_numbers.remove(&first_unit(frame).addr());
        self.free.pop_frame();
        // SAFETY: the pointer was a `Frame`. All its units were free, so nothing refers to it, and the pool has
        // forgotten it.
        self.source.give_back(unsafe { frame.as_mut() });
        true
    }
}

impl Drop for PoolState {
    fn drop(&mut self) {
        // Tables hold a clone of the pool, so by now all of their memory is back.
        while self.shrink() {}
    }
}

fn first_unit(frame: NonNull<[u8; FRAME_BYTES]>) -> *mut u8 {
    frame.as_ptr().cast::<u8>().map_addr(|address| address.next_multiple_of(ALIGNMENT))
}

fn size_class(bytes: usize) -> usize {
    SIZE_UNITS.iter().position(|units| bytes <= units * UNIT_BYTES).expect("no piece exceeds PIECE_BYTES_MAX")
}

impl Piece {
    pub(super) fn into_raw(self) -> NonNull<[u8]> {
        NonNull::from(self.0)
    }

    /// The opposite of [`Piece::into_raw`].
    ///
    /// # Safety
    /// `memory` is a result of `into_raw`, its bytes are initialized, and the caller gives it up.
    pub(super) unsafe fn from_raw(mut memory: NonNull<[u8]>) -> Piece {
        // SAFETY: the caller guarantees it.
        Piece(unsafe { memory.as_mut() })
    }
}

impl Deref for Piece {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0
    }
}

impl DerefMut for Piece {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.0
    }
}

/// Frames on the heap that no pool has. They are never freed.
#[derive(Clone, Default)]
struct HeapFrames(Rc<RefCell<Vec<Frame>>>);

impl FrameSource for HeapFrames {
    fn take(&mut self) -> Frame {
        self.0.borrow_mut().pop().unwrap_or_else(|| &mut vec![0; FRAME_BYTES].leak().as_chunks_mut().0[0])
    }

    fn give_back(&mut self, frame: Frame) {
        self.0.borrow_mut().push(frame);
    }
}
