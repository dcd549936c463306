//! Divides the sketch between the two children of its shard.
//!
//! Both get every slice with its floor, which still bounds the keys that are no members. Members go by their hashes.
//!
//! Each child's share of the sum at the beginning of a slice is unknown. So the upper child takes its present sum for all
//! slices, and the lower child the rest. The totals of a window are then right for both together.

use std::sync::Arc;

use hashbrown::HashTable;

use super::{ClosedSlice, OpenSlice, Recent, Ring, SliceMember};
use crate::counters::CountersConfig;
use crate::mutant::mutant;

impl Recent {
    /// The sketches of the lower and the upper child. `upper_sum` is the sum of the upper child's counts.
    pub(in crate::counters) fn divide(&self, children: &[CountersConfig; 2], upper_sum: i128) -> [Recent; 2] {
        let upper_sum = if mutant!("window-sums-not-divided") { None } else { Some(upper_sum) };
        [
            self.of_child(&children[0], |sum| sum.saturating_sub(upper_sum.unwrap_or(0))),
            self.of_child(&children[1], |sum| upper_sum.unwrap_or(sum)),
        ]
    }

    fn of_child(&self, config: &CountersConfig, share: impl Fn(i128) -> i128) -> Recent {
        let is_own = |member: &&SliceMember| config.hashes.contains(&member.key.hash);
        let open = self.open.as_ref().map(|open| {
            let mut members = HashTable::new();
            for member in open.members.iter().filter(is_own) {
                members.insert_unique(member.key.second(), *member, |member| member.key.second());
            }
            OpenSlice { sum_before: share(open.sum_before), members, ..*open }
        });
        let closed = |slice: &Arc<ClosedSlice>| {
            let mut members: Vec<SliceMember> = slice.members.iter().filter(is_own).copied().collect();
            members.shrink_to_fit();
            Arc::new(ClosedSlice { sum_before: share(slice.sum_before), members, ..**slice })
        };
        let rings =
            self.rings.each_ref().map(|ring| Ring { slices: ring.slices.iter().map(closed).collect(), ..*ring });
        Recent {
            members_max: Recent::new(config.sketch_members_max).members_max,
            open,
            closed_bytes: rings.iter().map(Ring::heap_bytes).sum(),
            rings,
            ..*self
        }
    }
}
