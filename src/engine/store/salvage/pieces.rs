//! Divides the hashes of a replica by whether its checkpoint still had their pages.
//!
//! Each piece becomes a range of the file. So a restore can take only the damaged pieces from an older backup.

use crate::backup::Freshness;
use dkc_mutant::mutant;
use dkc_types::ids::{HashRange, Index, KeyHash};

/// With more pieces, the last one has all the rest, and counts as damaged. A file has a limited number of ranges.
const PIECES_MAX: usize = 64;

/// Consecutive hashes of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The first hash.
    pub first: KeyHash,
    /// The last hash.
    pub last: KeyHash,
    /// Whether keys may lack all that was counted before the checkpoint.
    pub is_damaged: bool,
}

impl Piece {
    /// How current it is, in a replica whose replay began after the entry `start`.
    pub(super) fn freshness(self, replica: Freshness, start: Index) -> Freshness {
        let entries_lost = replica.entries_lost.saturating_add(start.0);
        if self.is_damaged { Freshness { entries_lost, complete_before: None, ..replica } } else { replica }
    }
}

/// The pieces of a range, ascending. The `lost` ranges may overlap, and reach beyond it.
pub(super) fn divide(HashRange { first, last }: HashRange, mut lost: Vec<HashRange>) -> Vec<Piece> {
    lost.retain(|range| range.first <= last && first <= range.last && !mutant!("lost-pages-not-reported"));
    lost.sort_unstable();

    let mut pieces = Vec::<Piece>::new();
    // The first hash that is in no piece yet.
    let mut next = Some(first);
    for HashRange { first: start, last: end } in lost {
        let end = if pieces.len() + 3 >= PIECES_MAX { last } else { end.min(last) };
        let Some(first) = next.filter(|next| *next <= end) else { continue };
        if first < start {
            pieces.push(Piece { first, last: KeyHash(start.0 - 1), is_damaged: false });
        }
        // Damaged pieces that touch become one.
        let first = pieces.pop_if(|before| before.is_damaged).map_or(first.max(start), |before| before.first);
        pieces.push(Piece { first, last: end, is_damaged: true });
        next = (end < last).then(|| KeyHash(end.0 + 1));
    }
    pieces.extend(next.map(|first| Piece { first, last, is_damaged: false }));
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pieces(lost: impl IntoIterator<Item = (u64, u64)>) -> Vec<(u64, u64, bool)> {
        let lost =
            lost.into_iter().map(|(first, last)| HashRange { first: KeyHash(first), last: KeyHash(last) }).collect();
        divide(HashRange { first: KeyHash(10), last: KeyHash(999) }, lost)
            .iter()
            .map(|one| (one.first.0, one.last.0, one.is_damaged))
            .collect()
    }

    #[test]
    fn pieces_cover_the_range_once_and_their_number_is_limited() {
        let test = || {
            assert_eq!(pieces([(0, 9)]), [(10, 999, false)]);
            let expected = [(10, 12, true), (13, 19, false), (20, 40, true), (41, 999, false)];
            assert_eq!(pieces([(31, 40), (20, 30), (22, 23), (0, 12)]), expected);
            let many = pieces((11..400).step_by(2).map(|hash| (hash, hash)));
            assert!(many.len() <= PIECES_MAX && matches!(many.last(), Some((_, 999, true))));
        };
        test();
        dkc_testkit::mutant::assert_caught("lost-pages-not-reported", test);
    }
}
