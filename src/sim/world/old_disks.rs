//! Nodes that are started from the wrong disks: wiped ones, or an image that was made earlier.
//!
//! All stores list their starts and remember those of others, with the code of the server (`store::starts`). Two laws:
//!
//! - a node with its own disks is never refused;
//! - one with the wrong disks is refused by every node that has heard of a later start or a longer log, however often it
//!   tries.
//!
//! A node that has heard of neither cannot refuse it, and counts could be lost. This is a known limit, so here the two do
//! not reach each other. In the end the node gets its own disks back, or they are lost.

use std::collections::BTreeMap;
use std::mem::swap;
use std::sync::Arc;

use super::World;
use super::node::SimNode;
use crate::cluster::state::ClusterState;
use crate::sim::disk::{Faults, SimDisk};
use crate::store::peer::starts::{KnownStarts, Start, StartHistory};
use crate::types::ids::Lsn;
use crate::types::location::StoreLocation;

/// What a node remembers of the stores of others.
#[derive(Clone, Default)]
pub(super) struct PeerMemory {
    known: KnownStarts,
    /// The same a second time, for the check: the highest start, and the highest position in it.
    heard: BTreeMap<StoreLocation, (u64, Lsn)>,
}

/// The files about starts in a data directory.
#[derive(Clone)]
pub(super) struct StartFiles {
    /// Of each store.
    pub(super) own: Vec<StartHistory>,
    pub(super) peers: PeerMemory,
}

impl StartFiles {
    pub(super) fn new(stores: usize) -> StartFiles {
        StartFiles { own: vec![StartHistory::default(); stores], peers: PeerMemory::default() }
    }
}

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
        if self.copies_least < 3 || self.nodes[node].is_removed {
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
        self.old_disks = Some(OldDisks { node, aside, is_in_use: false, common_starts });
    }

    /// If a node has the wrong disks, it is stopped and gets its own ones back.
    pub(super) fn return_own_disks(&mut self) -> Result<(), String> {
        let Some(mut old) = self.old_disks.take_if(|old| old.is_in_use) else { return Ok(()) };
        self.crash(old.node, false)?;
        old.aside.exchange(&mut self.nodes[old.node]);
        self.note(&format!("node {} has its own disks again", old.node));
        Ok(())
    }

    /// The present start of a store, with how far its log is durable. Heartbeats carry that.
    pub(super) fn progress(&mut self, site: usize) -> Option<Start> {
        let position = self.core(site)?.store.durable();
        Some(Start { position, ..self.starts_of(site).current() })
    }

    fn starts_of(&self, site: usize) -> &StartHistory {
        &self.nodes[site / self.stores].starts.own[site % self.stores]
    }

    /// A store gets a heartbeat of another one.
    pub(super) fn note_progress(&mut self, site: usize, from: StoreLocation, progress: Start) {
        let node = &mut self.nodes[site / self.stores];
        let Some(process) = &mut node.process else { return };
        process.peers.known.note_durable(from, progress.id, progress.position);
        if let Some(heard) = process.peers.heard.get_mut(&from).filter(|heard| heard.0 == progress.number) {
            heard.1 = heard.1.max(progress.position);
        }
        if self.prng.chance(1, 64) {
            node.starts.peers = process.peers.clone();
        }
    }

    /// One half of a handshake: a store is told what another one remembers of it, and compares that with its own list.
    pub(super) fn introduce(&mut self, site: usize, other: usize) -> Result<(), String> {
        if self.process_of(site).is_none() || self.has_old_disks(other / self.stores) {
            return Ok(());
        }
        let (at, start) = (self.location(site), self.starts_of(site).current());
        let old = self.old_disks.as_ref().filter(|_| self.has_old_disks(site / self.stores));
        // The last start and the last position that the wrong disk knows of.
        let old_end = old.map(|old| {
            let common = old.common_starts[site % self.stores];
            let next = self.starts_of(site).iter().find(|start| start.number > common);
            (common, next.map_or(Lsn(0), |next| next.position))
        });
        let Some(process) = self.process_of(other) else { return Ok(()) };
        let heard = process.peers.heard.get(&at).copied().unwrap_or_default();
        if old_end.is_some_and(|end| heard <= end) {
            return Ok(());
        }
        let remembered = process.peers.known.on_hello(at, start, |_| false).unwrap_or_default();
        match (self.starts_of(site).check(remembered), old_end) {
            (Ok(()), None) => self.confirm_start(other / self.stores, at, start),
            (Err(why), None) => {
                return Err(format!("store {site} has its own disk, and is refused by store {other}: {why}"));
            }
            (Ok(()), Some(end)) => {
                return Err(format!(
                    "store {other} has heard of {heard:?} of store {site}, and accepts a disk that ends at {end:?}"
                ));
            }
            (Err(why), Some((common, _))) => {
                self.report.wiped_disks_refused += u64::from(common == 0);
                self.report.images_refused += u64::from(common > 0);
                self.note(&format!("store {site} is refused by store {other}: {why}"));
                self.crash(site / self.stores, false)?;
            }
        }
        Ok(())
    }

    fn confirm_start(&mut self, node: usize, at: StoreLocation, start: Start) {
        let node = &mut self.nodes[node];
        let Some(process) = &mut node.process else { return };
        let heard = process.peers.heard.entry(at).or_default();
        *heard = (*heard).max((start.number, start.position));
        // A process may die before it has saved that.
        if process.peers.known.start_confirmed(at, start) && self.prng.chance(3, 4) {
            node.starts.peers = process.peers.clone();
        }
    }
}
