//! The memory pool: pages get the memory for their counters from it, in blocks of one size.
//!
//! The runtime or the simulator creates the pool, because the engine cannot map memory. `Pool::new` takes a function
//! that returns one more region each time it is called. The pool cuts regions into blocks. It does not matter whether a
//! region is made of huge pages or of ordinary heap memory.
//!
//! **A block is an exclusive reference that lives as long as the process**, and its holder owns it. So a page accesses
//! its counters directly, without a lookup in the pool and without `unsafe`. The price is that regions are never
//! unmapped: a pool stays as large as its shards were at their largest. The memory of a dropped shard is used by the
//! next one. So create one pool per thread and share it.
//!
//! **One size.** The hash tables of a store grow at the same pace. With blocks of several sizes, the size that every
//! page has just outgrown would lie unused (6 of 26 bytes per counter in an experiment). With a single size, nothing is
//! left over.
//!
//! **Pieces** hold the indexes of pages ([`super::index_memory`]), in pools that support this. An index doubles when it
//! grows, so a piece has one, two or four units. A free piece is halved for smaller indexes, which pages need after
//! deletes, and is cut into blocks before the pool grows. So new keys can use all free pieces.
//!
//! **Slabs** hold long keys ([`super::long_keys`]). A slab is a piece, because less of it is left over. But blocks never become
//! pieces again, so a slab is a block while many blocks are free.

use std::cell::RefCell;
use std::rc::Rc;

use super::compression::SymbolStore;
use crate::types::limits::BLOCK_BYTES;

/// The block: the unit in which a pool hands out memory for counters.
pub type BlockBytes = [u8; BLOCK_BYTES];

/// Addresses of pieces are multiples of this.
pub(super) const PIECE_ALIGNMENT: usize = 16;
/// Size of the smallest piece: an index of 1,024 buckets.
const PIECE_UNIT_BYTES: usize = 1_024 * (size_of::<u16>() + 1) + PIECE_ALIGNMENT;
/// Number of sizes of pieces. Each is twice the one before.
const PIECE_SIZES: usize = 3;
/// Smaller indexes get no piece. They belong to tables that have only begun to grow.
const INDEX_BYTES_MIN: usize = 2 << 10;
/// Minimum size of a region in a pool that also holds indexes.
pub const REGION_BYTES_MIN: usize = 64 << 10;

/// Many blocks are free if they make up more than this fraction of the pool.
const MANY_FREE_DIVISOR: usize = 32;

/// Pages that split or are repacked leave fewer free pieces than this.
const FEW_PIECES: usize = 4;

const _: () = assert!(piece_bytes(PIECE_SIZES - 1) <= REGION_BYTES_MIN / 4);

/// A block. Its holder owns it. A block from the pool has arbitrary content.
pub(super) type Block = &'static mut BlockBytes;

/// The memory of an index. Its holder owns it.
pub(super) type Piece = &'static mut [u8];

/// Memory for long keys: a block or a piece. Its holder owns it.
pub(super) type Slab = &'static mut [u8];

const fn piece_bytes(size_class: usize) -> usize {
    PIECE_UNIT_BYTES << size_class
}

/// The memory for the counters of all shards of one thread. Clones share it.
#[derive(Clone)]
pub struct Pool {
    blocks: Rc<RefCell<PoolState>>,
    symbols: SymbolStore,
}

struct PoolState {
    more: Box<dyn FnMut() -> &'static mut [BlockBytes]>,
    /// Whether the pool also holds indexes.
    in_pieces: bool,
    /// The unused rest of the last region for blocks.
    fresh: std::slice::IterMut<'static, BlockBytes>,
    /// The unused rest of the last region for pieces.
    piece_region: &'static mut [u8],
    /// The size class of the last piece for which no free one was found.
    last_cut: Option<usize>,
    /// Bytes lost at the ends of regions and of pieces that became blocks, because they were too few to use.
    wasted_bytes: usize,
    /// Free pieces that were used before, by size class.
    pieces: [Vec<Piece>; PIECE_SIZES],
    /// Free blocks that were used before. The one that was returned last is used first.
    returned: Vec<Block>,
    regions_bytes: usize,
    /// The pool that gets all blocks when this one is dropped.
    lender: Option<Pool>,
}

impl Pool {
    /// A pool that calls `more` when it is out of blocks. `more` must return a region of at least one block and cannot
    /// refuse: memory limits are enforced earlier, before an increment is proposed.
    #[must_use]
    pub fn new(more: impl FnMut() -> &'static mut [BlockBytes] + 'static) -> Pool {
        Pool::cut(Box::new(more), false)
    }

    /// A pool that also holds the indexes of pages, in regions of their own. Regions have at least [`REGION_BYTES_MIN`]
    /// bytes.
    #[must_use]
    pub fn with_indexes(more: impl FnMut() -> &'static mut [BlockBytes] + 'static) -> Pool {
        Pool::cut(Box::new(more), true)
    }

    fn cut(more: Box<dyn FnMut() -> &'static mut [BlockBytes]>, in_pieces: bool) -> Pool {
        let blocks = PoolState {
            more,
            in_pieces,
            fresh: [].iter_mut(),
            piece_region: &mut [],
            last_cut: None,
            wasted_bytes: 0,
            pieces: Default::default(),
            returned: Vec::new(),
            regions_bytes: 0,
            lender: None,
        };
        Pool { blocks: Rc::new(RefCell::new(blocks)), symbols: SymbolStore::default() }
    }

    /// The symbol tables of all counters in this pool.
    pub(super) fn symbols(&self) -> &SymbolStore {
        &self.symbols
    }

    /// Size of the symbol tables. Shards share them, so no shard counts them.
    #[must_use]
    pub fn symbol_bytes(&self) -> usize {
        self.symbols.bytes()
    }

    /// A pool of ordinary heap memory. Its regions begin small and double in size.
    #[must_use]
    pub fn heap() -> Pool {
        const BLOCKS_MIN: usize = 16;
        const BLOCKS_MAX: usize = (256 << 10) / BLOCK_BYTES;
        let mut blocks = BLOCKS_MIN;
        Pool::new(move || {
            let region = vec![[0; BLOCK_BYTES]; blocks].leak();
            blocks = (2 * blocks).min(BLOCKS_MAX);
            region
        })
    }

    /// A pool that takes each block from this thread's shared pool and returns them all when it is dropped. For
    /// simulators that create and drop many stores. It counts only its own blocks.
    #[must_use]
    pub fn borrowed() -> Pool {
        let lender = Pool::default();
        let door = lender.clone();
        let pool = Pool::new(move || std::slice::from_mut(door.take()));
        pool.blocks.borrow_mut().lender = Some(lender);
        pool
    }

    /// Total size of all regions.
    #[must_use]
    pub fn regions_bytes(&self) -> usize {
        self.blocks.borrow().regions_bytes
    }

    /// Bytes of free blocks and pieces. New keys get them before the pool grows.
    #[must_use]
    pub fn reusable_bytes(&self) -> usize {
        let blocks = self.blocks.borrow();
        let pieces = blocks.pieces.iter().enumerate().map(|(size_class, free)| free.len() * piece_bytes(size_class));
        (blocks.fresh.len() + blocks.returned.len()) * BLOCK_BYTES + pieces.sum::<usize>()
    }

    /// Bytes of all free memory: blocks, pieces, unusable rests, and the lists of free blocks and pieces.
    #[must_use]
    pub fn free_bytes(&self) -> usize {
        let blocks = self.blocks.borrow();
        self.reusable_bytes()
            + blocks.returned.capacity() * size_of::<Block>()
            + blocks.pieces.iter().map(|free| free.capacity() * size_of::<Piece>()).sum::<usize>()
            + blocks.piece_region.len()
            + blocks.wasted_bytes
    }

    /// Size of the piece for an index of this many bytes. `None` if the pool has no pieces for it.
    pub(super) fn piece_bytes(&self, index_bytes: usize) -> Option<usize> {
        self.blocks.borrow().size_class(index_bytes).map(piece_bytes)
    }

    /// Allocates a piece of [`Pool::piece_bytes`].
    pub(super) fn take_piece(&self, index_bytes: usize) -> Option<Piece> {
        let mut blocks = self.blocks.borrow_mut();
        blocks.size_class(index_bytes).map(|size_class| blocks.take_piece(size_class))
    }

    /// Takes a whole piece back.
    pub(super) fn give_back_piece(&self, piece: Piece) {
        let mut blocks = self.blocks.borrow_mut();
        let size_class = blocks.size_class(piece.len()).expect("it is a piece of this pool");
        blocks.pieces[size_class].push(piece);
    }

    /// Allocates a slab of at most `bytes_max`, but at least a block.
    pub(super) fn take_slab(&self, bytes_max: usize) -> Slab {
        let mut blocks = self.blocks.borrow_mut();
        let are_many_free = blocks.returned.len() * BLOCK_BYTES > blocks.regions_bytes / MANY_FREE_DIVISOR;
        let size_class = (0..PIECE_SIZES).rfind(|size_class| piece_bytes(*size_class) <= bytes_max);
        let Some(size_class) = size_class.filter(|_| blocks.in_pieces && !are_many_free) else { return blocks.take() };
        blocks.take_piece(size_class)
    }

    /// Takes a slab back.
    pub(super) fn give_back_slab(&self, slab: Slab) {
        match slab.len() {
            BLOCK_BYTES => self.blocks.borrow_mut().cut_into_blocks(slab),
            _ => self.give_back_piece(slab),
        }
    }

    /// Whether the next pieces would probably make the pool grow, however many blocks are free.
    #[must_use]
    pub fn lacks_pieces(&self) -> bool {
        let blocks = self.blocks.borrow();
        blocks.last_cut.is_some_and(|class| blocks.pieces[class..].iter().map(Vec::len).sum::<usize>() < FEW_PIECES)
    }

    pub(super) fn take(&self) -> Block {
        self.blocks.borrow_mut().take()
    }

    pub(super) fn give_back(&self, blocks: impl Iterator<Item = Block>) {
        self.blocks.borrow_mut().returned.extend(blocks);
    }
}

impl PoolState {
    fn take(&mut self) -> Block {
        loop {
            if let Some(block) = self.returned.pop().or_else(|| self.fresh.next()) {
                return block;
            }
            match self.pieces.iter_mut().find_map(Vec::pop) {
                Some(piece) => self.cut_into_blocks(piece),
                None => self.fresh = self.region().iter_mut(),
            }
        }
    }

    fn cut_into_blocks(&mut self, bytes: &'static mut [u8]) {
        let (blocks, rest) = bytes.as_chunks_mut();
        self.returned.extend(blocks);
        self.wasted_bytes += rest.len();
    }

    fn region(&mut self) -> &'static mut [BlockBytes] {
        let region = (self.more)();
        assert!(!region.is_empty(), "the runtime's regions have at least one block");
        self.regions_bytes += size_of_val(region);
        region
    }

    fn size_class(&self, index_bytes: usize) -> Option<usize> {
        let fits = |size_class: &usize| (INDEX_BYTES_MIN..=piece_bytes(*size_class)).contains(&index_bytes);
        (0..PIECE_SIZES).find(fits).filter(|_| self.in_pieces)
    }

    fn take_piece(&mut self, size_class: usize) -> Piece {
        if let Some(piece) = self.take_free_piece(size_class) {
            return piece;
        }
        let bytes = piece_bytes(size_class);
        self.last_cut = Some(size_class);
        if self.piece_region.len() < bytes {
            let rest = std::mem::take(&mut self.piece_region);
            self.cut_into_blocks(rest);
            let region = self.region().as_flattened_mut();
            let skipped = region.as_ptr().align_offset(PIECE_ALIGNMENT);
            self.wasted_bytes += skipped;
            self.piece_region = &mut region[skipped..];
        }
        self.piece_region.split_off_mut(..bytes).expect("a region is larger than a piece")
    }

    /// A piece that was used before, or half of a larger one.
    fn take_free_piece(&mut self, size_class: usize) -> Option<Piece> {
        if let Some(piece) = self.pieces.get_mut(size_class)?.pop() {
            return Some(piece);
        }
        let (half, other) = self.take_free_piece(size_class + 1)?.split_at_mut(piece_bytes(size_class));
        self.pieces[size_class].push(other);
        Some(half)
    }
}

impl Drop for PoolState {
    fn drop(&mut self) {
        // Tables hold a clone of the pool, so by now all of their blocks are back.
        if let Some(lender) = &self.lender {
            lender.give_back(self.returned.drain(..));
        }
    }
}

/// The pool that the shards of a thread share by default.
impl Default for Pool {
    fn default() -> Pool {
        thread_local! {
            static SHARED: Pool = Pool::heap();
        }
        SHARED.with(Pool::clone)
    }
}

#[cfg(test)]
mod tests {
    use crate::counters::pool::*;

    #[test]
    fn blocks_come_from_regions_and_are_used_again() {
        let pool = Pool::new(|| vec![[0; BLOCK_BYTES]; 3].leak());
        let blocks: Vec<Block> = (0..4).map(|_| pool.take()).collect();
        assert_eq!(pool.regions_bytes(), 6 * BLOCK_BYTES);
        assert_eq!(pool.free_bytes(), 2 * BLOCK_BYTES);
        pool.give_back(blocks.into_iter());
        let again: Vec<Block> = (0..6).map(|_| pool.clone().take()).collect();
        assert_eq!(pool.regions_bytes(), 6 * BLOCK_BYTES);
        assert!(pool.free_bytes() < BLOCK_BYTES, "only the list is left");
        drop(again);
    }

    fn pool_with_indexes() -> Pool {
        Pool::with_indexes(|| vec![[0; BLOCK_BYTES]; REGION_BYTES_MIN / BLOCK_BYTES].leak())
    }

    fn pieces(pool: &Pool, sizes: impl Iterator<Item = usize>) -> Vec<Piece> {
        sizes.map(|size| pool.take_piece(size).expect("it is the size of an index")).collect()
    }

    #[test]
    fn pieces_are_cut_from_regions_of_their_own_and_used_again() {
        let pool = pool_with_indexes();
        assert!([1_552, 24_592].iter().all(|&size| pool.take_piece(size).is_none()));
        assert!(Pool::heap().take_piece(12_304).is_none(), "a pool without pieces");
        let sizes = || [12_304, 3_088, 6_160].into_iter().cycle().take(60);
        let taken = pieces(&pool, sizes());
        for (piece, size) in taken.iter().zip(sizes()) {
            assert!((size..size + 64).contains(&piece.len()) && pool.piece_bytes(size) == Some(piece.len()));
            assert_eq!(piece.as_ptr().align_offset(PIECE_ALIGNMENT), 0);
        }
        let regions_bytes = pool.regions_bytes();
        assert!(regions_bytes <= 2 * sizes().sum::<usize>());
        taken.into_iter().for_each(|piece| pool.give_back_piece(piece));
        assert!(pool.free_bytes() >= regions_bytes);
        pieces(&pool, sizes());
        assert_eq!(pool.regions_bytes(), regions_bytes, "all were used again");
    }

    #[test]
    fn free_pieces_become_smaller_ones_and_blocks_before_the_pool_grows() {
        let pool = pool_with_indexes();
        pieces(&pool, [12_304; 100].into_iter()).into_iter().for_each(|piece| pool.give_back_piece(piece));
        let regions_bytes = pool.regions_bytes();
        assert!(pool.reusable_bytes() >= 100 * 12_304);
        let smaller = pieces(&pool, [3_088; 100].into_iter().chain([6_160; 50]));
        assert!(smaller.iter().all(|piece| piece.as_ptr().align_offset(PIECE_ALIGNMENT) == 0));
        let blocks: Vec<Block> = (0..50 * 12).map(|_| pool.take()).collect();
        assert_eq!((blocks.len(), pool.regions_bytes()), (600, regions_bytes));
    }

    #[test]
    fn what_was_borrowed_goes_back() {
        let shared = Pool::default();
        for _ in 0..3 {
            let pool = Pool::borrowed();
            let blocks: Vec<Block> = (0..10).map(|_| pool.take()).collect();
            assert_eq!((pool.regions_bytes(), pool.free_bytes()), (10 * BLOCK_BYTES, 0));
            pool.give_back(blocks.into_iter());
            assert!(pool.free_bytes() >= 10 * BLOCK_BYTES);
            let regions_bytes = shared.regions_bytes();
            drop(pool);
            assert_eq!(shared.regions_bytes(), regions_bytes);
            assert!(shared.free_bytes() >= 10 * BLOCK_BYTES);
        }
    }
}
