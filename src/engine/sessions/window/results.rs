//! The results of the single increments of a request, which a shard keeps for its retries.
//!
//! Every replica stores them for every part that returns counts, and hardly any is read. So they are packed into one
//! allocation, and the positions keep the encoding of the log:
//!
//! ```text
//!   u8 flags │ u32 values │ u32 refused │ values × i64 │ refused × u32 │ (limit: 3 × i64) │ (positions)
//!   positions: for each a varint, the number of positions that are skipped before it
//! ```

use std::sync::Arc;

use dkc_types::namespace::Limit;
use dkc_types::prng::mix;
use dkc_types::varint::push_varint;

const HAS_POSITIONS: u8 = 1;
const HAS_LIMIT: u8 = 2;
const HEADER_BYTES: usize = 9;
const LIMIT_WORDS: usize = 3;
/// The reference counts, and the allocator's header.
const ALLOCATION_BYTES: usize = 32;

/// Results of single increments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncrementResults {
    /// Positions of the increments in the original request, ascending. `None` if they are the whole request.
    pub positions: Option<Box<[u32]>>,
    /// Which of the increments here were refused: their positions among them, ascending.
    pub refused: Box<[u32]>,
    /// The new count after each increment, if the client asked for counts; 0 if the increment was refused. A
    /// conditional operation has several numbers.
    pub values: Box<[i64]>,
    /// From format level 4 on: what has refused increments. It may have changed by the time of a retry.
    pub limit: Option<Limit>,
}

impl IncrementResults {
    /// Columns of other lengths have another digest, even if their values in a row are the same.
    pub(super) fn digest(&self) -> u64 {
        let column = |hash: u64, values: &mut dyn ExactSizeIterator<Item = u64>| {
            let length = values.len() as u64;
            values.fold(mix(hash ^ length), |hash, value| mix(hash ^ value))
        };
        let hash = column(u64::from(self.positions.is_some()), &mut self.values.iter().map(|&value| value as u64));
        let hash = column(hash, &mut self.refused.iter().map(|&at| u64::from(at)));
        let hash = self.limit.iter().flat_map(|limit| limit.numbers()).fold(hash, |hash, one| mix(hash ^ one as u64));
        column(hash, &mut self.positions.as_deref().unwrap_or_default().iter().map(|&at| u64::from(at)))
    }
}

/// [`IncrementResults`] as a window stores them. A clone shares the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedResults(Arc<[u8]>);

impl PackedResults {
    /// Packs results whose positions are encoded already.
    #[must_use]
    pub fn new(
        positions: Option<&[u8]>,
        refused: &[u32],
        values: impl ExactSizeIterator<Item = i64>,
        limit: Option<Limit>,
    ) -> PackedResults {
        let flags = positions.map_or(0, |_| HAS_POSITIONS) | limit.map_or(0, |_| HAS_LIMIT);
        let positions = positions.unwrap_or_default();
        let value_bytes = 8 * values.len();
        let limit_bytes = limit.map_or(0, |_| 8 * LIMIT_WORDS);
        let bytes = HEADER_BYTES + value_bytes + size_of_val(refused) + limit_bytes + positions.len();

        // The iterator knows its length, so this allocates once.
        let mut packed: Arc<[u8]> = std::iter::repeat_n(0, bytes).collect();
        let mut rest = Arc::get_mut(&mut packed).expect("it is not shared yet");
        let mut take = |bytes| rest.split_off_mut(..bytes).expect("its size was counted");
        take(1)[0] = flags;
        write(take(8), [values.len(), refused.len()].map(|count| (count as u32).to_le_bytes()));
        write(take(value_bytes), values.map(i64::to_le_bytes));
        write(take(size_of_val(refused)), refused.iter().map(|position| position.to_le_bytes()));
        if let Some(limit) = limit {
            write(take(limit_bytes), limit.numbers().map(i64::to_le_bytes));
        }
        take(positions.len()).copy_from_slice(positions);
        PackedResults(packed)
    }

    /// The results that were packed.
    #[must_use]
    pub fn unpack(&self) -> IncrementResults {
        let mut rest = &self.0[..];
        let flags = read(&mut rest, 1, u8::from_le_bytes)[0];
        let counts = read(&mut rest, 2, u32::from_le_bytes);
        let values = read(&mut rest, counts[0] as usize, i64::from_le_bytes);
        let refused = read(&mut rest, counts[1] as usize, u32::from_le_bytes);
        let limit = read(&mut rest, if flags & HAS_LIMIT == 0 { 0 } else { LIMIT_WORDS }, i64::from_le_bytes);
        let limit = limit.first_chunk().copied().map(Limit::of_numbers);
        let positions = (flags & HAS_POSITIONS != 0).then(|| decode_positions(rest));
        IncrementResults { positions, refused, values, limit }
    }

    /// Their memory.
    pub(super) fn bytes(&self) -> usize {
        ALLOCATION_BYTES + self.0.len()
    }
}

impl From<IncrementResults> for PackedResults {
    fn from(IncrementResults { positions, refused, values, limit }: IncrementResults) -> PackedResults {
        let positions = positions.as_deref().map(encode_positions);
        PackedResults::new(positions.as_deref(), &refused, values.iter().copied(), limit)
    }
}

#[inline]
fn write<const N: usize>(column: &mut [u8], items: impl IntoIterator<Item = [u8; N]>) {
    column.as_chunks_mut().0.iter_mut().zip(items).for_each(|(place, item)| *place = item);
}

fn read<const N: usize, T>(rest: &mut &[u8], count: usize, decode: fn([u8; N]) -> T) -> Box<[T]> {
    let column = rest.split_off(..count * N).expect("`PackedResults::new` wrote it");
    column.as_chunks().0.iter().copied().map(decode).collect()
}

/// The distances wrap around, so positions from a file need not ascend.
fn encode_positions(positions: &[u32]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(positions.len());
    let mut next = 0;
    for &position in positions {
        push_varint(&mut bytes, position.wrapping_sub(next).into());
        next = position.wrapping_add(1);
    }
    bytes
}

fn decode_positions(bytes: &[u8]) -> Box<[u32]> {
    let mut next = 0u32;
    let position = |varint: &[u8]| {
        let distance = varint.iter().rfold(0, |number, byte| number << 7 | u32::from(byte & 0x7f));
        let position = next.wrapping_add(distance);
        next = position.wrapping_add(1);
        position
    };
    bytes.split_inclusive(|byte| *byte < 0x80).map(position).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_results_round_trip_through_packing(
            positions: Option<Vec<u32>>, refused: Vec<u32>, values: Vec<i64>, limit: Option<[i64; 3]>,
        ) {
            let positions = positions.map(Into::into);
            let limit = limit.map(Limit::of_numbers);
            let results = IncrementResults { positions, refused: refused.into(), values: values.into(), limit };
            prop_assert_eq!(PackedResults::from(results.clone()).unpack(), results);
        }
    }
}
