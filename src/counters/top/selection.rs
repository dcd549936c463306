//! Selects the best keys of a table while it is restored, so that the candidate set needs no scan.

use super::{Boundary, CandidateSet, Pairs};
use crate::CountersConfig;
use crate::table::Table;
use dkc_mutant::mutant;

/// Copies of all offered pairs that are not below a boundary. At twice the target, the boundary rises.
pub(crate) struct Selection {
    /// Enough for a large table, because the size of the table is not known yet.
    target: usize,
    boundary: Boundary,
    pairs: Pairs,
}

impl Selection {
    pub(crate) fn new(config: &CountersConfig) -> Selection {
        let target = config.candidates.max(config.candidates_if_large);
        Selection { target, boundary: Boundary::MINUS_INFINITY, pairs: Pairs::default() }
    }

    /// Considers a restored key. Every key of the table must be offered.
    #[inline(always)]
    pub(crate) fn offer(&mut self, count: i64, key: &[u8]) {
        if !self.boundary.is_above_plain(count, key) {
            self.keep(count, key);
        }
    }

    #[cold]
    fn keep(&mut self, count: i64, key: &[u8]) {
        if mutant!("restored-ties-dropped") && count == self.boundary.count {
            return;
        }
        self.pairs.push(count, key);
        if self.pairs.len() >= self.target.saturating_mul(2) {
            self.cut_to(self.target);
        }
    }

    /// Keeps only the best pairs.
    fn cut_to(&mut self, kept: usize) {
        let Some((count, key)) = self.pairs.select(kept) else { return };
        self.boundary = Boundary::new(count, key.into());
        for (count, key) in std::mem::take(&mut self.pairs).iter() {
            if !self.boundary.is_above_plain(count, key) {
                self.pairs.push(count, key);
            }
        }
    }

    /// The candidate set of the restored table, in which no key is flagged yet.
    pub(crate) fn finish(mut self, config: &CountersConfig, table: &mut Table) -> CandidateSet {
        let mut set = CandidateSet::for_shard(config);
        if table.len() >= set.grows_at_keys {
            set = set.into_large();
        }
        if self.pairs.len() >= set.target.saturating_mul(2) {
            self.cut_to(set.target);
        }
        set.admission = self.boundary.clone();
        set.certification = self.boundary;
        let skipped = if mutant!("candidates-of-some-pages") { self.pairs.len() / 2 } else { 0 };
        for (_, key) in self.pairs.iter().take(self.pairs.len() - skipped) {
            let hash = table.hashing().hash(key);
            let entry_ref = table.find(hash, key).expect("a restore checks that each key is in its page, or ends");
            set.admit(table, entry_ref, hash, key);
        }
        set
    }
}
