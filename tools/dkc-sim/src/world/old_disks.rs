//! Nodes that are started from the wrong disks: wiped ones, or an image that was made earlier.
//!
//! Other nodes have to refuse them (`handshakes.rs`). In the end the node gets its own disks back, or they are lost.
//!
//! Half of the images are file copies, which a node notices. Such a node must keep waiting as long as any node that
//! shares a shard with it has seen a later state, even if that node is down.

use std::collections::BTreeSet;
use std::mem::swap;
use std::sync::Arc;

use super::World;
use super::handshakes::StartFiles;
use super::node::{Process, SimNode};
use super::operators::is_removed;
use crate::disk::{Faults, SimDisk};
use dkc_cluster::state::ClusterState;
use dkc_types::ids::Lsn;
use dkc_types::location::StoreLocation;

/// A data directory that is not in use.
struct Directory {
    disks: Vec<SimDisk>,
    opened: bool,
    starts: StartFiles,
    saved_cluster: Arc<ClusterState>,
}

impl Directory {
    fn exchange(&mut self, node: &mut SimNode) {
        swap(&mut self.disks, &mut node.disks);
        swap(&mut self.opened, &mut node.opened);
        swap(&mut self.starts, &mut node.starts);
        swap(&mut self.saved_cluster, &mut node.saved_cluster);
    }
}

/// The wrong disks of a node. A world has one set at a time.
pub(super) struct OldDisks {
    node: usize,
    /// The wrong directory; while that is in use, the right one.
    aside: Directory,
    is_in_use: bool,
    /// How many starts of each store both directories list.
    common_starts: Vec<u64>,
    is_file_copy: bool,
    /// The members of each store's groups, if the running process has noticed the copy.
    members: Vec<BTreeSet<StoreLocation>>,
}

impl World {
    /// Whether a node has the wrong disks now.
    pub(super) fn has_old_disks(&self, node: usize) -> bool {
        self.old_disks.as_ref().is_some_and(|old| old.is_in_use && old.node == node)
    }

    /// The next step of the mistake: the wrong disks are made, are put into the node, or are taken out again.
    pub(super) fn mistake_disks(&mut self) -> Result<(), String> {
        let Some(&OldDisks { node, is_in_use, .. }) = self.old_disks.as_ref() else {
            self.make_old_disks();
            return Ok(());
        };
        if is_in_use {
            self.return_own_disks()?;
            return if self.prng.chance(1, 8) { self.lose_disks(node) } else { Ok(()) };
        }
        // A sole voter asks nobody.
        if self.replication_factor_min < 3 || self.nodes[node].is_removed {
            return Ok(());
        }
        self.crash(node, false)?;
        if let Some(old) = &mut self.old_disks {
            old.aside.exchange(&mut self.nodes[node]);
            old.is_in_use = true;
        }
        self.note(&format!("node {node} gets the wrong disks"));
        self.open(node)
    }

    fn make_old_disks(&mut self) {
        let node = self.prng.below(self.nodes.len() as u64) as usize;
        let SimNode { disks, opened, starts, saved_cluster, process: Some(_), .. } = &self.nodes[node] else { return };
        let aside = if self.prng.chance(1, 4) {
            let disks =
                disks.iter().map(|_| SimDisk::new(self.prng.bits(), Faults::default(), self.sabotage)).collect();
            Directory { disks, opened: false, starts: StartFiles::new(self.stores), saved_cluster: Arc::default() }
        } else {
            // An image of a running node has what a power failure would leave.
            let mut disks: Vec<SimDisk> = disks.iter().map(SimDisk::idle_copy).collect();
            disks.iter_mut().for_each(SimDisk::cut_power);
            Directory { disks, opened: *opened, starts: starts.clone(), saved_cluster: Arc::clone(saved_cluster) }
        };
        let common_starts: Vec<u64> = aside.starts.own.iter().map(|starts| starts.current().number).collect();
        self.note(&format!("there are other disks for node {node}, with {common_starts:?} starts"));
        let is_file_copy = aside.opened && self.report.events.is_multiple_of(2);
        self.old_disks =
            Some(OldDisks { node, aside, is_in_use: false, common_starts, is_file_copy, members: Vec::new() });
    }

    /// A starting process looks at its copy marker.
    pub(super) fn notice_file_copy(&mut self, node: usize, process: &mut Process) {
        let Some(old) = self.old_disks.as_mut().filter(|old| old.is_in_use && old.node == node) else { return };
        old.members.clear();
        if old.is_file_copy {
            process.peers.known.begin_copy_check(self.nodes[node].id, self.stores as u16);
            for core in &process.stores {
                old.members.push(core.store.group_members());
                process.peers.known.note_members(core.store.location().store, core.store.group_members());
            }
        }
    }

    /// Whether a store belongs to a file copy that waits to be accepted.
    pub(super) fn awaits_acceptance(&self, site: usize) -> bool {
        self.nodes[site / self.stores].process.as_ref().is_some_and(|process| process.peers.known.awaits_acceptance())
    }

    /// If a file copy has ended its wait, no node that shares a shard with it may know that it is old.
    pub(super) fn check_file_copy(&self) -> Result<(), String> {
        let Some(old) = self.old_disks.as_ref().filter(|old| old.is_in_use) else { return Ok(()) };
        let Some(process) = self.nodes[old.node].process.as_ref() else { return Ok(()) };
        let known = &process.peers.known;
        for (site, members) in (old.node * self.stores..).zip(&old.members).filter(|_| !known.awaits_acceptance()) {
            let at = self.location(site);
            let mut peers =
                members.iter().filter(|peer| peer.node != at.node && !is_removed(known.cluster(), peer.node));
            if let Some(peer) =
                peers.find(|peer| Some(self.seen_by(self.site(**peer), at)) > self.end_of_old_disk(site))
            {
                return Err(format!("store {site} is an old file copy, and would vote without having asked {peer:?}"));
            }
        }
        Ok(())
    }

    /// If a node has the wrong disks, it is stopped and gets its own ones back.
    pub(super) fn return_own_disks(&mut self) -> Result<(), String> {
        let Some(mut old) = self.old_disks.take_if(|old| old.is_in_use) else { return Ok(()) };
        self.crash(old.node, false)?;
        old.aside.exchange(&mut self.nodes[old.node]);
        self.note(&format!("node {} has its own disks again", old.node));
        Ok(())
    }

    /// If a store has the wrong disk: the last start and the last position that it shares with the right one.
    pub(super) fn end_of_old_disk(&self, site: usize) -> Option<(u64, Lsn)> {
        let old = self.old_disks.as_ref().filter(|_| self.has_old_disks(site / self.stores))?;
        let common = old.common_starts[site % self.stores];
        let next = self.starts_of(site).iter().find(|start| start.number > common);
        Some((common, next.map_or(Lsn(0), |next| next.position)))
    }

    /// A store has learned that it has the wrong disk, so its process ends.
    pub(super) fn stop_old_disks(&mut self, site: usize) -> Result<(), String> {
        let is_wiped = self.end_of_old_disk(site).is_some_and(|(common, _)| common == 0);
        self.report.wiped_disks_refused += u64::from(is_wiped);
        self.report.images_refused += u64::from(!is_wiped);
        self.crash(site / self.stores, false)
    }
}
