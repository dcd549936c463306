//! Divides the counters of a shard between its two children.
//!
//! Pages change owners whole, so the work is a step for each page and not for each key. That is possible because a
//! child keeps the positions ([`super::hashing`]) of its founding ancestor: cursors and saved pages mean the same in
//! both. A few empty pages cover the positions that the child does not own.
//!
//! ```text
//!   parent   │ a │ b │ c   ╎ │ d │ e │        c has the cut, and is divided key by key
//!   lower    │ a │ b │ c     │ empty │
//!   upper    │ empty │      c│ d │ e │
//! ```
//!
//! The result depends only on the replicated state, so all replicas get the same children.

use super::table::HeldBack;
use super::{Counters, CountersConfig, candidates_per_large_table, candidates_per_shard, trending};
use dkc_types::held_back::Jumps;
use dkc_types::ids::{HashRange, KeyHash};

impl CountersConfig {
    /// The configuration of the child shard, or later descendant, that owns `hashes`.
    #[must_use]
    pub fn of_descendant(&self, hashes: HashRange) -> CountersConfig {
        let founding_hashes = Some(self.founding_hashes.unwrap_or(self.hashes));
        let config = CountersConfig { hashes, founding_hashes, ..self.clone() };
        // Not from the present number of shards: replicas learn that at different times.
        let shards = self.founding_shards.unwrap_or(1).saturating_mul(2usize.saturating_pow(config.splits()));
        config.sized_for(shards)
    }

    /// With the candidates and the sketch of one of this many shards, unless they were chosen without regard to shards.
    pub(super) fn sized_for(mut self, shards: usize) -> CountersConfig {
        if self.founding_shards.is_some() {
            self.candidates = candidates_per_shard(shards);
            self.sketch_members_max = trending::members_per_shard(shards);
            self.candidates_if_large = candidates_per_large_table(shards);
        }
        self
    }

    /// The configurations of the lower and the upper child. `upper_first` must be a hash of the shard, and not its
    /// first.
    #[must_use]
    pub fn of_children(&self, upper_first: KeyHash) -> [CountersConfig; 2] {
        let HashRange { first, last } = self.hashes;
        assert!(first < upper_first && upper_first <= last, "each child owns a hash");
        let lower = HashRange { first, last: KeyHash(upper_first.0 - 1) };
        let upper = HashRange { first: upper_first, last };
        [lower, upper].map(|hashes| self.of_descendant(hashes))
    }

    /// How often the founding range was halved to give the shard's range.
    pub(super) fn splits(&self) -> u32 {
        let founding = self.founding_hashes.unwrap_or(self.hashes).width();
        let own = self.hashes.width();
        // Rounded, because a range with an odd width has unequal halves.
        ((founding + own / 2) / own).max(1).ilog2()
    }
}

impl Counters {
    /// The counters of a one-shard namespace, for the child that owns their hashes. As in [`Counters::divide`], open scans
    /// end, and ordered indexes are dropped.
    #[must_use]
    pub fn inherited(self) -> Counters {
        Counters { scans: Vec::new(), ordered: None, is_watched: false, entry_millis: None, ..self }
    }

    /// The counters of the lower and the upper child, whose configurations are from [`CountersConfig::of_children`].
    /// Open scans end, and ordered indexes are dropped.
    /// After a restore, [`Counters::end_replay`] must have been called.
    #[must_use]
    pub fn divide(mut self, children: &[CountersConfig; 2]) -> [Counters; 2] {
        debug_assert!(self.trending_at_end.is_none(), "the replay over a checkpoint has ended");
        self.trending.prepare_division(&self.table);
        let was_held_back = self.table.held_back.is_some();
        let mut tables = self.table.divide(children);
        // The pages and the candidates are as the parent's clock jumps have left them.
        tables.iter_mut().for_each(|table| table.held_back = was_held_back.then(|| HeldBack::new(Jumps::default())));
        let [lower, upper] = self.trending.divide(children, tables[1].totals().sum);
        let child = |table, trending, config| Counters {
            table,
            candidates: self.candidates.of_child(config),
            scans: Vec::new(),
            ordered: None,
            is_watched: false,
            trending,
            trending_at_end: None,
            entry_millis: None,
        };
        let [lower_table, upper_table] = tables;
        [child(lower_table, lower, &children[0]), child(upper_table, upper, &children[1])]
    }
}
