//! Encodes the increments of a part, and their positions in the request. These loops run for every key of a batch.

use super::{increment_bytes_max, push_varint, zigzag};

/// A key up to this length is copied as a block of this size, which needs no call and no branch on its length.
const SHORT_KEY_BYTES: usize = 32;

/// Bytes to reserve for a part with `count` increments whose keys have `key_bytes` together. That is enough for small
/// deltas.
#[must_use]
pub fn part_bytes_usual(count: usize, key_bytes: usize) -> usize {
    64 + key_bytes + 4 * count + increment_bytes_max(SHORT_KEY_BYTES)
}

/// Does what [`push_increment`](super::push_increment) does, for many. Each comes as the bytes of a column from the
/// start of its key on, the length of the key, and the delta.
#[inline]
pub fn push_increments<'a>(encoded: &mut Vec<u8>, increments: impl Iterator<Item = (&'a [u8], usize, i64)>) {
    let mut end = encoded.len();
    encoded.resize(encoded.capacity(), 0);
    for (column, key_bytes, delta) in increments {
        // What a block has behind the key is overwritten next, or cut off at the end.
        if key_bytes <= SHORT_KEY_BYTES
            && let small @ 0..0x80 = zigzag(delta)
            && let Some(block) = column.first_chunk::<SHORT_KEY_BYTES>()
            && let Some(out) = encoded[end..].first_chunk_mut::<{ SHORT_KEY_BYTES + 2 }>()
        {
            out[0] = key_bytes as u8;
            out[1..=SHORT_KEY_BYTES].copy_from_slice(block);
            out[1 + key_bytes] = small as u8;
            end += key_bytes + 2;
        } else {
            end = write_increment(encoded, end, &column[..key_bytes], delta);
        }
    }
    encoded.truncate(end);
}

/// Writes any increment at a position, and returns where it ends.
#[inline]
fn write_increment(encoded: &mut Vec<u8>, start: usize, key: &[u8], delta: i64) -> usize {
    let end_max = start + increment_bytes_max(key.len());
    if encoded.len() < end_max {
        encoded.resize(end_max.max(2 * encoded.len()), 0);
    }
    let at = write_varint(encoded, start, key.len() as u64);
    encoded[at..at + key.len()].copy_from_slice(key);
    write_varint(encoded, at + key.len(), zigzag(delta))
}

/// Writes a varint at a position, and returns where it ends.
#[inline]
fn write_varint(out: &mut [u8], mut at: usize, mut value: u64) -> usize {
    while value >= 0x80 {
        out[at] = value as u8 | 0x80;
        at += 1;
        value >>= 7;
    }
    out[at] = value as u8;
    at + 1
}

/// Encodes ascending positions as distances, behind their size in bytes.
pub(super) fn push_positions(part: &mut Vec<u8>, positions: &[u32]) {
    let Some((&first, rest)) = positions.split_first() else { return part.push(0) };
    let distances = || rest.iter().zip(positions).map(|(position, before)| position - before - 1);

    // With few shards each distance takes one byte, and both loops use vector instructions.
    if distances().fold(first, |bits, distance| bits | distance) < 0x80 {
        push_varint(part, positions.len() as u64);
        part.push(first as u8);
        return part.extend(distances().map(|distance| distance as u8));
    }

    let all = || [first].into_iter().chain(distances());
    push_varint(part, all().map(|distance| u64::from((distance | 1).ilog2() / 7 + 1)).sum());
    all().for_each(|distance| push_varint(part, distance.into()));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::sessions::window::PackedResults;
    use crate::store::command::increments::*;
    use crate::store::command::{CommandReader, Stamped, push_increment};
    use dkc_types::ids::{Sequence, SessionEpoch, SessionId};
    use dkc_types::limits::{BATCH_KEYS_MAX, KEY_BYTES_MAX};
    use dkc_types::session::RequestSeq;

    proptest! {
        #[test]
        fn many_increments_are_encoded_like_single_ones(
            increments in prop::collection::vec(
                (prop_oneof![9 => 1..40usize, 1 => 1..=KEY_BYTES_MAX], prop_oneof![3 => -70..70i64, 1 => any::<i64>()]),
                0..20,
            ),
            capacity in 0..1_000usize,
        ) {
            let column: Vec<u8> = (0..increments.iter().map(|(bytes, _)| bytes).sum()).map(|at: usize| at as u8).collect();
            let (mut rest, mut expected, mut items) = (&column[..], vec![7], Vec::new());
            for (bytes, delta) in increments {
                items.push((rest, bytes, delta));
                push_increment(&mut expected, rest.split_off(..bytes).expect("the column has it"), delta);
            }
            let mut encoded = Vec::with_capacity(capacity);
            encoded.push(7);
            push_increments(&mut encoded, items.into_iter());
            prop_assert_eq!(encoded, expected);
        }

        #[test]
        fn positions_round_trip(
            positions in prop_oneof![Just(140), Just(BATCH_KEYS_MAX as u32)]
                .prop_flat_map(|end| prop::collection::btree_set(0..end, 1..10)),
        ) {
            let (positions, mut part) = (Vec::from_iter(positions), Vec::new());
            push_positions(&mut part, &positions);
            let mut reader = CommandReader(&part);
            let bytes = reader.sized().expect("their size is right");
            let stamp = RequestSeq { session: SessionId(1), epoch: SessionEpoch(1), sequence: Sequence(1), acked_up_to: Sequence(0) };
            let stamped = Stamped { stamp, digest: 0, want_values: false, positions: bytes };
            let packed = PackedResults::new(stamped.encoded_positions(), &[], [].into_iter(), None);
            prop_assert_eq!(packed.unpack().positions, Some(positions[..].into()));
            prop_assert_eq!((stamped.positions(), reader.0), (Ok(Some(positions.into())), &[][..]));
        }
    }
}
