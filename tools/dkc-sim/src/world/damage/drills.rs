//! When a world runs a disaster drill ([`crate::disasters`]). A drill works on copies of the disks, with random
//! numbers of its own, so the world goes on as it would without it.

use crate::disasters::{Drill, Survivor};
use crate::sabotage::Sabotage;
use crate::world::World;
use dkc_types::prng::{Prng, mix};
use dkc_wal::Record;

/// A drill may begin after this many events.
const DRILL_INTERVAL_EVENTS: u64 = 16;
/// Drills in one world, at most.
const DRILLS_MAX: u64 = 3;

impl World {
    /// Sometimes runs a drill.
    pub(in crate::world) fn drill_sometimes(&mut self) -> Result<(), String> {
        let is_due = self.report.events.is_multiple_of(DRILL_INTERVAL_EVENTS) && self.report.drills < DRILLS_MAX;
        if !is_due || !self.can_drill() {
            return Ok(());
        }
        let mut prng = Prng::new(mix(self.seed ^ mix(self.report.events)));
        let odds = match (self.is_cluster(), self.is_healed) {
            (false, _) => 32,
            (true, false) => 512,
            (true, true) => 8_192,
        };
        let everyone = 0..self.nodes.len();
        let (nodes, damages_files): (Vec<usize>, bool) = match self.deposed_leader_and_successor() {
            Some(nodes) if prng.chance(1, 2) => (nodes.into(), prng.chance(1, 4)),
            _ if !prng.chance(1, odds) => return Ok(()),
            _ if !self.is_cluster() || prng.chance(1, 8) => (everyone.collect(), prng.chance(3, 4)),
            _ => (everyone.filter(|_| prng.chance(2, 5)).collect(), prng.chance(3, 4)),
        };
        self.drill(nodes, damages_files, prng)
    }

    /// Wrong disks, forged counts and a broken runtime leave no trace in a store's own files.
    pub(in crate::world) fn can_drill(&self) -> bool {
        !self.mistakes_disks && !self.will_forge() && self.sabotage == Sabotage::None
    }

    /// Salvages copies of the disks of these nodes.
    pub(in crate::world) fn drill(
        &mut self,
        nodes: Vec<usize>,
        damages_files: bool,
        mut prng: Prng,
    ) -> Result<(), String> {
        let running = self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(|process| &process.stores);
        running.for_each(|core| self.ledger.note_unapplied(&core.store));
        let (is_single, all_survive) = (!self.is_cluster(), nodes.len() == self.nodes.len());
        let survivors = nodes.into_iter().map(|node| &self.nodes[node]).map(|node| {
            let stores = node.disks.iter().map(|disk| disk.image(prng.chance(1, 2))).collect();
            Survivor { id: node.id, opened: node.opened, stores }
        });
        let survivors = survivors.collect();
        let (config, ledger, report) = (&self.config, &self.ledger, &mut self.report);
        Drill { config, ledger, is_single, all_survive, damages_files, prng, report }.run(survivors)
    }

    /// Two nodes whose choice is hard: the first has at least as many entries of a shard, but only the second has the
    /// last committed one. The first may be down.
    fn deposed_leader_and_successor(&mut self) -> Option<[usize; 2]> {
        for (node, process) in self.nodes.iter().enumerate().filter_map(|(at, node)| Some((at, node.process.as_ref()?)))
        {
            let groups = |shard| process.stores.iter().filter_map(move |core| core.store.group(shard));
            let ends =
                self.shards().skip(1).flat_map(groups).map(|group| ((group.shard(), node), group.last_entry_id()));
            let ends: Vec<_> = ends.collect();
            self.log_ends.extend(ends);
        }
        self.log_ends.iter().find_map(|(&(shard, deposed), stale)| {
            let Some(&Record::Entry { term, index, .. }) = self.ledger.entries(shard).last() else { return None };
            let mut others = self.log_ends.range((shard, 0)..=(shard, usize::MAX)).filter(|_| stale.term < term);
            let ((_, successor), _) =
                others.find(|(_, end)| end.term >= term && (index..=stale.index).contains(&end.index))?;
            Some([deposed, *successor])
        })
    }
}
