//! The pool as an allocator: no overlaps, reuse across sizes, and defragmentation.

use crate::pool::*;
use dkc_types::prng::Prng;

#[test]
fn freed_blocks_serve_pieces_and_freed_pieces_serve_blocks() {
    let pool = Pool::borrowed();
    for (bytes, per_frame) in [(BLOCK_BYTES, 63), (12_304, 5), (3_088, 21), (6_160, 10), (BLOCK_BYTES, 63)] {
        let pieces: Vec<Piece> = (0..3 * per_frame).map(|_| pool.take_piece(bytes)).collect();
        assert_eq!((pool.bytes(), pool.free_bytes()), (3 * FRAME_BYTES, 3 * (FRAME_BYTES - per_frame * bytes)));
        assert!(!pool.shrink());
        pieces.into_iter().for_each(|piece| pool.give_back_piece(piece));
    }
    assert_eq!([(); 4].map(|()| pool.shrink()), [true, true, true, false]);
    assert_eq!((pool.bytes(), pool.reusable_bytes()), (0, 0));
}

#[test]
fn pieces_keep_their_content_and_end_up_in_few_frames() {
    let (pool, mut prng) = (Pool::borrowed(), Prng::new(1));
    let mut pieces: Vec<(u8, Piece)> = Vec::new();
    for _ in 0..8 {
        for _ in 0..1_000 {
            let bytes_max = [BLOCK_BYTES, PIECE_BYTES_MAX][usize::from(prng.chance(1, 4))];
            let (mark, mut piece) = (prng.bits() as u8, pool.take_piece(1 + prng.below(bytes_max as u64) as usize));
            assert!(piece.as_ptr().addr().is_multiple_of(ALIGNMENT));
            piece.fill(mark);
            pieces.push((mark, piece));
        }
        pieces.extract_if(.., |_| prng.chance(2, 3)).for_each(|(_, piece)| pool.give_back_piece(piece));
        for _ in 0..3 {
            pieces.iter_mut().for_each(|(_, piece)| pool.defragment_piece(piece));
        }
        while pool.shrink() {}
        assert!(pool.reusable_bytes() <= 2 * FRAME_BYTES, "{} of {} bytes", pool.reusable_bytes(), pool.bytes());
        assert!(pieces.iter().all(|(mark, piece)| **piece == vec![*mark; piece.len()]));
    }
}

#[test]
fn the_next_pool_gets_the_frames_of_a_dropped_pool_unless_they_are_in_use() {
    let first = Pool::borrowed();
    let block = first.take();
    let address = block.as_ptr();
    first.give_back([block].into_iter());
    drop(first);
    let kept = Pool::borrowed().take();
    assert_eq!(kept.as_ptr(), address);
    assert_ne!(Pool::borrowed().take().as_ptr(), address);
}

#[test]
#[should_panic(expected = "only one pool")]
fn a_block_of_another_pool_is_refused() {
    let pools = [Pool::borrowed(), Pool::borrowed()];
    let [_, other] = pools.each_ref().map(Pool::take);
    pools[0].give_back([other].into_iter());
}
