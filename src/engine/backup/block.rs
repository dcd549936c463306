//! The encoding of a block.
//!
//! ```text
//!  0  u32  namespace            4  u32  seconds of a period, or 0      8  u32  periods kept
//! 12  u64  period              20  u64  last clear                    28  u32  number of keys
//! 32  for each key a u16: the bytes that it shares with the key before
//!     for each key a u16: its length
//!     for each key a u64: its count, zigzag-encoded
//!     only in a block with deadlines, for each key a u48: its deadline in milliseconds since 1970, or 0
//!     the bytes of all keys that are not shared
//! ```
//!
//! In a metered namespace or a companion, a u8 with its role follows the last clear. The kind of the envelope
//! says whether the namespace lives in one shard.
//!
//! Keys are sorted, so that neighbours share long prefixes (front coding). Each column of integers is stored as byte
//! planes: the lowest bytes of all numbers, then the next ones. Most planes have only zeros, which LZ4 removes.

use super::content::{Block, Table};
use super::envelope;
use dkc_types::ids::{NamespaceId, Revision, UnixMillis};
use dkc_types::keys::{first_bytes, shared_bytes};
use dkc_types::limits::{DEADLINE_MILLIS_MAX, KEY_BYTES_MAX};
use dkc_types::metering::Metering;
use dkc_types::namespace::{PartScope, Periods};
use dkc_types::operation::KeyState;

/// Maximum number of keys in a block. With the next limit, a block fits into one request.
pub const BLOCK_KEYS_MAX: usize = 4_096;
/// Maximum size of all keys of a block.
pub(super) const BLOCK_KEY_BYTES_MAX: usize = 256 << 10;

const LENGTH_PLANES: usize = 2;
const COUNT_PLANES: usize = 8;
const DEADLINE_PLANES: usize = 6;
const _: () = assert!(DEADLINE_MILLIS_MAX >> (8 * DEADLINE_PLANES) == 0);
pub(super) const TRUNCATED: &str = "a block is too short";

/// Replaces `out` by the encoded block. Returns the kind of its envelope: the oldest one that can hold it.
pub(super) fn encode(block: &Block, out: &mut Vec<u8>) -> u8 {
    out.clear();
    put_table(out, block.table);
    out.extend((block.keys.len() as u32).to_le_bytes());

    let rows = sorted_rows(block);
    let mut previous: &[u8] = &[];
    let mut shared = Vec::with_capacity(rows.len());
    for &(key, _) in &rows {
        shared.push(shared_bytes(previous, key));
        previous = key;
    }

    put_planes(out, LENGTH_PLANES, shared.iter().map(|shared| *shared as u64));
    put_planes(out, LENGTH_PLANES, rows.iter().map(|(key, _)| key.len() as u64));
    put_planes(out, COUNT_PLANES, rows.iter().map(|(_, KeyState { count, .. })| ((count << 1) ^ (count >> 63)) as u64));
    if !block.deadlines.is_empty() {
        put_planes(out, DEADLINE_PLANES, rows.iter().map(|(_, state)| state.deadline.map_or(0, |at| at.0.max(1))));
    }
    rows.iter().zip(shared).for_each(|((key, _), shared)| out.extend_from_slice(&key[shared..]));
    match (block.table.scope.metering, block.table.scope.is_one_shard) {
        (Metering::Off, false) if block.deadlines.is_empty() => envelope::BLOCK,
        (Metering::Off, false) => envelope::BLOCK_WITH_DEADLINES,
        (Metering::Off, true) if block.deadlines.is_empty() => envelope::ONE_SHARD_BLOCK,
        (Metering::Off, true) => envelope::ONE_SHARD_BLOCK_WITH_DEADLINES,
        _ => envelope::METERED_BLOCK,
    }
}

/// Most comparisons need only the eight bytes after the prefix that all keys share, as one number.
fn sorted_rows(block: &Block) -> Vec<(&[u8], KeyState)> {
    let keys = &block.keys;
    let common = keys.iter().reduce(|common, key| &common[..shared_bytes(common, key)]).map_or(0, <[u8]>::len);
    let mut order: Vec<(u64, usize)> = keys.iter().map(|key| first_bytes(&key[common..])).zip(0..).collect();
    order.sort_unstable_by(|one, other| one.0.cmp(&other.0).then_with(|| keys.key(one.1).cmp(keys.key(other.1))));
    order.into_iter().map(|(_, position)| block.row(position)).collect()
}

pub(super) fn put_table(out: &mut Vec<u8>, Table { scope, cleared }: Table) {
    let (seconds, kept) = Periods::numbers(scope.periods);
    out.extend([scope.namespace.0, seconds, kept].into_iter().flat_map(u32::to_le_bytes));
    out.extend([scope.period, cleared.0].into_iter().flat_map(u64::to_le_bytes));
    out.extend((scope.metering != Metering::Off).then_some(scope.metering as u8));
}

/// Decodes the table of an envelope of this kind.
pub(super) fn take_table(rest: &mut &[u8], kind: u8) -> Result<Table, &'static str> {
    let has_role = matches!(kind, envelope::METERED_BLOCK | envelope::METERED_KEYLESS_IDS);
    let is_one_shard = matches!(
        kind,
        envelope::ONE_SHARD_BLOCK | envelope::ONE_SHARD_BLOCK_WITH_DEADLINES | envelope::ONE_SHARD_KEYLESS_IDS
    );
    let namespace = NamespaceId(u32::from_le_bytes(take(rest)?));
    let periods = Periods::of_numbers(u32::from_le_bytes(take(rest)?), u32::from_le_bytes(take(rest)?));
    let (period, cleared) = (u64::from_le_bytes(take(rest)?), Revision(u64::from_le_bytes(take(rest)?)));
    let role = if has_role { u8::from_le_bytes(take(rest)?) } else { Metering::Off as u8 };
    let metering = Metering::of_number(role).ok_or("a block has an unknown role in metering")?;
    let scope = PartScope { namespace, periods, period, metering, is_one_shard };
    let table = Table { scope, cleared };
    let fits_role = match metering {
        Metering::Off => !has_role,
        _ => (periods.is_none() || metering != Metering::Limits) && metering.parent(namespace) != NamespaceId::DEFAULT,
    };
    if (scope.is_default() && table != Table::default()) || (periods.is_none() && period != 0) || !fits_role {
        return Err("a block names a table that cannot exist");
    }
    Ok(table)
}

fn put_planes(out: &mut Vec<u8>, planes: usize, numbers: impl Iterator<Item = u64>) {
    let numbers = Vec::from_iter(numbers);
    for plane in 0..planes {
        out.extend(numbers.iter().map(|number| (number >> (8 * plane)) as u8));
    }
}

/// Decodes a block, in the order of the drawing at the top of this file.
pub(super) fn decode(mut rest: &[u8], kind: u8) -> Result<Block, &'static str> {
    let table = take_table(&mut rest, kind)?;
    let keys = u32::from_le_bytes(take(&mut rest)?) as usize;
    if !(1..=BLOCK_KEYS_MAX).contains(&keys) {
        return Err("a block has too many keys, or none");
    }

    // The columns of integers.
    let shared = take_planes(&mut rest, LENGTH_PLANES, keys)?;
    let lengths = take_planes(&mut rest, LENGTH_PLANES, keys)?;
    let counts = take_planes(&mut rest, COUNT_PLANES, keys)?;
    let counts = counts.into_iter().map(|zigzag| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)).collect();
    let mut block = Block { table, counts, ..Block::default() };
    if matches!(kind, envelope::BLOCK_WITH_DEADLINES | envelope::ONE_SHARD_BLOCK_WITH_DEADLINES) {
        let deadlines = take_planes(&mut rest, DEADLINE_PLANES, keys)?;
        if table.scope.periods.is_some() {
            return Err("a period has keys with deadlines");
        }
        block.deadlines = deadlines.into_iter().map(|millis| (millis > 0).then_some(UnixMillis(millis))).collect();
    }

    // Each key is a prefix of the key before, and then its own bytes.
    let mut key = Vec::new();
    for (shared, length) in shared.into_iter().zip(lengths) {
        if shared > length.min(key.len() as u64) {
            return Err("a key shares more bytes than it or the key before has");
        }
        key.truncate(shared as usize);
        key.extend_from_slice(rest.split_off(..(length - shared) as usize).ok_or(TRUNCATED)?);
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) || block.keys.bytes.len() + key.len() > BLOCK_KEY_BYTES_MAX {
            return Err("a key is empty or too long");
        }
        block.keys.push(&key);
    }
    if rest.is_empty() { Ok(block) } else { Err("a block is too long") }
}

pub(super) fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], &'static str> {
    let (bytes, after) = rest.split_first_chunk().ok_or(TRUNCATED)?;
    *rest = after;
    Ok(*bytes)
}

fn take_planes(rest: &mut &[u8], planes: usize, count: usize) -> Result<Vec<u64>, &'static str> {
    let mut numbers = vec![0; count];
    for plane in 0..planes {
        for (number, byte) in numbers.iter_mut().zip(rest.split_off(..count).ok_or(TRUNCATED)?) {
            *number |= u64::from(*byte) << (8 * plane);
        }
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sorted_whatever_they_share() {
        for prefix in ["", "user:"] {
            let endings = ["b", "a\0", "a", "12345678z", "12345678", "12345678a", "\u{ff}", "a\0\0"];
            let mut block = Block::default();
            (0_i64..)
                .zip(endings)
                .for_each(|(count, end)| block.push(format!("{prefix}{end}").as_bytes(), count.into()));
            let mut expected = Vec::from_iter(block.rows());
            expected.sort_by_key(|(key, _)| *key);
            assert_eq!(sorted_rows(&block), expected);
        }
    }
}
