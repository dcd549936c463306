//! Divides the sketch between the two children of its shard.
//!
//! Both get every slice with its floor, which still bounds the keys that are no members. Members go by their hashes.
//!
//! Each child's share of the sum at the beginning of a slice is unknown. So the upper child takes its present sum for
//! all slices, and the lower child the rest. The totals of a window are then right for both together.
//!
//! The split itself copies nothing. A child takes its share before it first changes or reads the sketch, and skips the
//! packed members of its sibling until they are removed in the background.

use std::rc::Rc;

use hashbrown::HashTable;

use super::deferred::SEQUENTIAL_PER_UNIT;
use super::{CLOSED_DIVISOR, Trending};
use crate::CountersConfig;
use crate::table::Table;
use dkc_mutant::mutant;
use dkc_types::ids::HashRange;

/// What a child owns of its parent's sketch.
#[derive(Clone)]
pub(super) struct Division {
    hashes: HashRange,
    is_upper: bool,
    /// The sum of the upper child's counts at the split.
    upper_sum: i128,
}

impl Division {
    /// The child's share of the sum at the beginning of a slice.
    fn share(&self, sum: i128) -> i128 {
        match self.is_upper {
            _ if mutant!("window-sums-not-divided") => sum,
            true => self.upper_sum,
            false => sum.saturating_sub(self.upper_sum),
        }
    }
}

impl Trending {
    /// Finishes the deferred work that cannot wait until after a split: a merge needs the counts of both children.
    pub(crate) fn prepare_division(&mut self, table: &Table) {
        self.take_share();
        self.finish_merges(table);
    }

    /// The sketches of the lower and the upper child. `upper_sum` is the sum of the upper child's counts.
    pub(crate) fn divide(&self, children: &[CountersConfig; 2], upper_sum: i128) -> [Trending; 2] {
        assert!(self.division.is_none() && !self.is_merging(), "a division is prepared");
        let child = |config: &CountersConfig, is_upper| Trending {
            members_max: config.sketch_members_max.max(CLOSED_DIVISOR),
            division: self.open.is_some().then_some(Division { hashes: config.hashes, is_upper, upper_sum }),
            // The children share this memory.
            closed_bytes: self.closed_bytes / 2,
            work: if is_upper { 0 } else { self.work },
            ..self.clone()
        };
        [child(&children[0], false), child(&children[1], true)]
    }

    /// Takes the child's share of the sums and of the open slice, if the sketch is still that of the parent.
    pub(super) fn take_share(&mut self) {
        let Some(division) = self.division.take() else { return };
        if let Some(open) = &mut self.open {
            let mut members = HashTable::new();
            for member in open.members.iter().filter(|member| division.hashes.contains(member.key.hash)) {
                members.insert_unique(member.key.second(), *member, |member| member.key.second());
            }
            self.work += open.members.len() / SEQUENTIAL_PER_UNIT;
            open.members = Rc::new(members);
            open.sum_before = division.share(open.sum_before);
        }
        for slice in Rc::make_mut(&mut self.rings).iter_mut().flat_map(|ring| &mut ring.slices) {
            slice.sum_before = division.share(slice.sum_before);
            self.work += 1;
        }
        self.keys.restrict(division.hashes);
        self.has_unused_keys = true;
    }
}
