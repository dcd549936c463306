//! When a world runs a disaster drill ([`crate::sim::disasters`]). A drill works on copies of the disks, with random
//! numbers of its own, so the world goes on as it would without it.

use super::World;
use crate::sim::disasters::{Drill, Survivor};
use crate::sim::sabotage::Sabotage;
use crate::types::ids::{EntryId, ShardId};
use crate::types::prng::{Prng, mix};

/// A drill may begin after this many events.
const DRILL_INTERVAL_EVENTS: u64 = 64;
/// Drills in one world, at most.
const DRILLS_MAX: u64 = 2;

impl World {
    /// Sometimes runs a drill.
    pub(super) fn drill_sometimes(&mut self) -> Result<(), String> {
        let is_due = self.report.events.is_multiple_of(DRILL_INTERVAL_EVENTS) && self.report.drills < DRILLS_MAX;
        // Wrong disks and a broken runtime lose acknowledged entries without a trace.
        if !is_due || self.mistakes_disks || self.sabotage != Sabotage::None {
            return Ok(());
        }
        let mut prng = Prng::new(mix(self.seed ^ mix(self.report.events)));
        let has_stale_log = self.has_longer_log_of_lower_term();
        if !has_stale_log && !prng.chance(1, if self.is_cluster() { 128 } else { 8 }) {
            return Ok(());
        }
        let all_survive = !self.is_cluster() || prng.chance(1, if has_stale_log { 2 } else { 8 });
        let mut survivors = Vec::new();
        for node in &self.nodes {
            if all_survive || prng.chance(2, 5) {
                let stores = node.disks.iter().map(|disk| disk.image(prng.chance(1, 2))).collect();
                survivors.push(Survivor { id: node.id, opened: node.opened, stores });
            }
        }
        let (is_single, damages_files) = (!self.is_cluster(), prng.chance(if has_stale_log { 1 } else { 3 }, 4));
        let (config, ledger, report) = (&self.config, &self.ledger, &mut self.report);
        Drill { config, ledger, is_single, all_survive, damages_files, prng, report }.run(survivors)
    }

    /// Whether a running replica has more entries than another one, but of a lower term, as a deposed leader may have.
    fn has_longer_log_of_lower_term(&self) -> bool {
        (1..=self.shards as u32).map(ShardId).any(|shard| {
            let stores = self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(|process| &process.stores);
            let ends: Vec<EntryId> = stores.filter_map(|core| Some(core.store.group(shard)?.last_entry_id())).collect();
            ends.iter().any(|one| ends.iter().any(|other| one.term < other.term && one.index > other.index))
        })
    }
}
