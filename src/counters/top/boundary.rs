//! A position in the order of (count, key) pairs, and fast comparisons with it.

use std::cmp::Ordering;

use crate::compression::KeyRef;
use dkc_types::keys::first_bytes;

/// A pair that other pairs are compared with. Without a key it is minus infinity.
#[derive(Clone)]
pub(crate) struct Boundary {
    /// `i64::MIN` for minus infinity, so that no count is below it.
    pub(super) count: i64,
    /// [`prefix`] of the key, or the maximum for minus infinity. Among equal counts, a key with a greater prefix is
    /// below the boundary.
    pub(super) prefix: u128,
    pub(super) key: Option<Box<[u8]>>,
}

impl Boundary {
    pub(super) const MINUS_INFINITY: Boundary = Boundary { count: i64::MIN, prefix: u128::MAX, key: None };

    pub(crate) fn new(count: i64, key: KeyRef<'_>) -> Boundary {
        key.with(|key| Boundary { count, prefix: prefix(key), key: Some(key.into()) })
    }

    /// Whether the boundary is above the pair.
    pub(crate) fn is_above(&self, count: i64, key: KeyRef<'_>) -> bool {
        match count.cmp(&self.count) {
            Ordering::Less => true,
            Ordering::Greater => false,
            Ordering::Equal => self.key.as_deref().is_some_and(|boundary| key > boundary.into()),
        }
    }

    /// Like [`Boundary::is_above`], for loops over plain keys whose counts may all be equal.
    #[inline(always)]
    pub(crate) fn is_above_plain(&self, count: i64, key: &[u8]) -> bool {
        count < self.count || count == self.count && self.key.as_deref().is_some_and(|own| sorts_after(key, own))
    }

    /// Whether the boundary is above another one.
    pub(super) fn is_above_boundary(&self, other: &Boundary) -> bool {
        other.key.as_deref().map_or(self.is_finite(), |key| self.is_above_plain(other.count, key))
    }

    pub(super) fn is_finite(&self) -> bool {
        self.key.is_some()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.key.as_ref().map_or(0, |key| key.len())
    }
}

/// Like [`first_bytes`], for 16 bytes: keys often share the first eight.
#[inline]
pub(super) fn prefix(key: &[u8]) -> u128 {
    u128::from(first_bytes(key)) << 64 | u128::from(first_bytes(key.get(8..).unwrap_or_default()))
}

/// `key > other`, word by word and without a function call.
#[inline(always)]
fn sorts_after(key: &[u8], other: &[u8]) -> bool {
    let shared = key.len().min(other.len());
    let (words, rest) = key[..shared].as_chunks::<8>();
    let (other_words, other_rest) = other[..shared].as_chunks::<8>();
    if let Some((word, other)) = words.iter().zip(other_words).find(|(word, other)| word != other) {
        return u64::from_be_bytes(*word) > u64::from_be_bytes(*other);
    }
    let difference = rest.iter().zip(other_rest).find(|(byte, other)| byte != other);
    difference.map_or(key.len() > other.len(), |(byte, other)| byte > other)
}

#[cfg(test)]
mod tests {
    use super::sorts_after;

    #[test]
    fn keys_compare_by_words_as_by_bytes() {
        let with_one_at =
            |length: usize| (0..=length).map(move |one| (0..length).map(|at| u8::from(at == one)).collect());
        let keys: Vec<Vec<u8>> = (0..20).flat_map(with_one_at).collect();
        for key in &keys {
            keys.iter().for_each(|other| assert_eq!(sorts_after(key, other), key > other));
        }
    }
}
