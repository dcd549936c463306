//! Divides the sketch between the two children of its shard.
//!
//! Both get every slice with its floor, which still bounds the keys that are no members. Members go by their hashes.
//!
//! Each child's share of the sum at the beginning of a slice is unknown. So the upper child takes its present sum for all
//! slices, and the lower child the rest. The totals of a window are then right for both together.

use hashbrown::HashTable;

use super::{OpenSlice, Recent, SliceMember};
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
        let members_max = Recent::new(config.sketch_members_max).members_max;
        let mut child = Recent { members_max, open, rings: self.rings.clone(), keys: self.keys.clone(), ..*self };
        for slice in child.rings.iter_mut().flat_map(|ring| &mut ring.slices) {
            slice.sum_before = share(slice.sum_before);
        }
        child.retain_keys(|key| config.hashes.contains(&key.hash));
        child.count_closed_bytes();
        child
    }
}
