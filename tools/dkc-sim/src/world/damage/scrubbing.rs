//! In some worlds bits flip in the files of running stores, and a scrubber reads these files, long after it has listed
//! them. What must hold:
//!
//! - a store reports only files that are damaged;
//! - when it reports a repair, it can start from its disk without the damaged bytes;
//! - a healed store repairs all damage, without any request.

use crate::disk::SimDisk;
use crate::world::World;
use crate::world::node::Event;
use dkc_counters::Pool;
use dkc_engine::store::Store;
use dkc_engine::store::input::Input;
use dkc_engine::store::scrub::{ScrubNotice, ScrubReport, ScrubTarget};
use dkc_types::limits::WAL_BLOCK_BYTES;
use dkc_types::prng::mix;

impl World {
    /// Whether this run has scrubbers, and flipped bits for them to find.
    pub(in crate::world) fn is_scrubbed(&self) -> bool {
        mix(self.seed).is_multiple_of(4) && !self.is_slow()
    }

    /// A bit may flip, and the scrubber of a store takes a step.
    pub(in crate::world) fn scrub_event(&mut self, site: usize) {
        if !self.is_healed && self.prng.chance(1, 4) {
            let targets = self.core(site).map(|core| core.store.scrub_targets()).unwrap_or_default();
            if !targets.is_empty() {
                let target = targets[self.prng.below(targets.len() as u64) as usize];
                self.rot(site, &target);
            }
        }
        self.scrub_next_file(site);
    }

    /// In a healed world, bits flip in most files of one store. Runs until all stores have repaired all damage.
    pub(in crate::world) fn repair_all_damage(&mut self) -> Result<(), String> {
        let site = self.prng.below(self.sites() as u64) as usize;
        for target in self.core(site).map(|core| core.store.scrub_targets()).unwrap_or_default() {
            if self.prng.chance(3, 4) {
                self.rot(site, &target);
            }
        }
        for site in 0..self.sites() {
            // The rest of the current pass, and a whole one.
            for _ in 0..2 {
                while self.scrub_next_file(site) {}
            }
        }
        self.fast_forward("damage is not repaired", |world| (0..world.sites()).all(|site| !world.has_damage(site)))
    }

    /// Checks what a store says about damage.
    pub(in crate::world) fn check_scrub_notice(&mut self, site: usize, notice: &ScrubNotice) -> Result<(), String> {
        let (node, store) = (site / self.stores, site % self.stores);
        let disk = &mut self.nodes[node].disks[store];
        match notice {
            ScrubNotice::Damaged { file, what, .. } if !disk.is_rotten(file) => {
                Err(format!("store {site} reports damage in {file}, which has none: {what}"))
            }
            ScrubNotice::Damaged { .. } => Ok(()),
            ScrubNotice::Repaired { file, .. } => {
                disk.keep_rot(file);
                let mut copy = disk.idle_copy();
                copy.cancel_crash();
                self.report.files_repaired += 1;
                self.note(&format!("store {site} has repaired {file}"));
                let config = self.store_config(node, store);
                let damage = match Store::open(config, Pool::borrowed(), &mut copy, true, self.now, &mut |_| {}) {
                    Ok((_, found)) => {
                        found.shards.iter().flat_map(|shard| &shard.rejected).next().map(|(_, error)| error.to_string())
                    }
                    Err(error) => Some(error.to_string()),
                };
                damage
                    .map_or(Ok(()), |what| Err(format!("store {site} has repaired {file}, but a start finds: {what}")))
            }
        }
    }

    /// Flips a bit of a file that has no damage yet.
    fn rot(&mut self, site: usize, target: &ScrubTarget) {
        let disk = &mut self.nodes[site / self.stores].disks[site % self.stores];
        let Ok(used_bytes) = check(disk, target) else { return };
        let byte = self.prng.below(used_bytes);
        disk.rot(target.file(), byte as usize, 1 << self.prng.below(8));
        self.note(&format!("a bit flips at byte {byte} of {} of store {site}", target.file()));
    }

    /// Reads one file. Returns false if the pass has ended instead; then the files of the next pass are listed.
    fn scrub_next_file(&mut self, site: usize) -> bool {
        let (node, store) = (&mut self.nodes[site / self.stores], site % self.stores);
        let Some(core) = node.process.as_mut().map(|process| &mut process.stores[store]) else { return false };
        let target = core.to_scrub.pop();
        let report = match &target {
            Some(target) => {
                check(&node.disks[store], target).err().map(|what| ScrubReport::Damaged(target.file(), what))
            }
            None => {
                core.to_scrub = core.store.scrub_targets();
                Some(ScrubReport::PassEnded)
            }
        };
        core.inbox.extend(report.map(|report| Event::Input(Input::Scrub(report))));
        target.is_some()
    }

    fn has_damage(&self, site: usize) -> bool {
        let (node, store) = (&self.nodes[site / self.stores], site % self.stores);
        let Some(process) = &node.process else { return false };
        let (store, disk) = (&process.stores[store].store, &node.disks[store]);
        store.scrub_status().unrepaired_files > 0
            || store.scrub_targets().iter().any(|target| disk.is_rotten(&target.file()))
    }
}

/// Checks a file as the runtime does, and returns how many of its bytes are in use.
fn check(disk: &SimDisk, target: &ScrubTarget) -> Result<u64, String> {
    let content = disk.content(&target.file()).ok_or("it is missing")?;
    let mut check = target.begin_check(content.len() as u64)?;
    let mut blocks = content.chunks(WAL_BLOCK_BYTES);
    while !check.feed(blocks.next().unwrap_or_default())? {}
    Ok(check.offset())
}
