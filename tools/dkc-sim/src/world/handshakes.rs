//! Handshakes between stores, with the rules of the server (`store::peer::handshake`). The laws:
//!
//! - A node with its own disks is refused only while the other node does not know it, or after it was removed.
//! - A node that knows of a removal does not admit the removed node.
//! - A node with the wrong disks is refused by every node that has seen a later start or a longer log, however often it
//!   tries. A node that has seen neither cannot refuse it, and counts could be lost. This is a known limit, so here the
//!   two do not reach each other, unless the node has noticed a file copy and waits for its other peers (`old_disks.rs`).
//! - A copy of a running store is refused, if the original can be reached.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::node::Event;
use super::operators::is_removed;
use super::{CLUSTER, World};
use dkc_cluster::control::ControlMessage;
use dkc_engine::store::input::Input;
use dkc_engine::store::peer::PeerMessage;
use dkc_engine::store::peer::handshake::{Handshake, KnownPeers, PeerHello, Refusal};
use dkc_engine::store::peer::starts::{KnownStarts, Start, StartHistory};
use dkc_types::ids::{Lsn, NodeId};
use dkc_types::location::StoreLocation;

/// For the check, a second record of each store: its highest start, and the highest position in that start.
type Seen = BTreeMap<StoreLocation, (u64, Lsn)>;

/// What a process knows of other nodes.
pub(super) struct PeerMemory {
    pub(super) known: KnownPeers,
    seen: Seen,
}

/// The files about starts and identities in a data directory.
#[derive(Clone)]
pub(super) struct StartFiles {
    /// Of each store.
    pub(super) own: Vec<StartHistory>,
    incarnations: BTreeMap<NodeId, u64>,
    peers: (KnownStarts, Seen),
}

impl StartFiles {
    pub(super) fn new(stores: usize) -> StartFiles {
        StartFiles {
            own: vec![StartHistory::default(); stores],
            incarnations: BTreeMap::new(),
            peers: Default::default(),
        }
    }
}

/// Which side has ended a handshake, and why.
enum Failure {
    Acceptor(Refusal),
    Dialer(Refusal),
}

impl World {
    /// What a starting process reads from its data directory.
    pub(super) fn load_peers(&self, node: usize) -> PeerMemory {
        let StartFiles { incarnations, peers: (starts, seen), .. } = &self.nodes[node].starts;
        // Without a controller no node can join, so the cluster file names all.
        let founders = if self.has_controller() { self.config.founding_map.meta.len() } else { self.nodes.len() };
        let founders =
            self.nodes[..founders].iter().map(|founder| (founder.id, incarnations.get(&founder.id).copied()));
        let mut known = KnownPeers::new(founders, starts.clone());
        known.learn_cluster(&self.nodes[node].saved_cluster);
        PeerMemory { known, seen: seen.clone() }
    }

    fn save_peers(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        if let Some(process) = &node.process {
            node.starts.peers = (process.peers.known.starts().clone(), process.peers.seen.clone());
        }
    }

    /// The present start of a store, with how far its log is durable. Heartbeats carry that.
    pub(super) fn progress(&mut self, site: usize) -> Option<Start> {
        let position = self.core(site)?.store.durable();
        Some(Start { position, ..self.starts_of(site).current() })
    }

    pub(super) fn starts_of(&self, site: usize) -> &StartHistory {
        &self.nodes[site / self.stores].starts.own[site % self.stores]
    }

    /// A store gets a heartbeat of another store.
    pub(super) fn note_progress(&mut self, site: usize, from: StoreLocation, progress: Start) {
        let Some(process) = self.process_of(site) else { return };
        process.peers.known.note_durable(from, progress, progress.position);
        if let Some(seen) = process.peers.seen.get_mut(&from).filter(|seen| seen.0 == progress.number) {
            seen.1 = seen.1.max(progress.position);
        }
        if self.prng.chance(1, 64) {
            self.save_peers(site / self.stores);
        }
    }

    /// Whether a node closes its links with another node.
    pub(super) fn closes_links(&self, by: StoreLocation, with: StoreLocation) -> bool {
        let level = self.nodes[self.site(with) / self.stores].levels.program;
        let process = &self.nodes[self.site(by) / self.stores].process;
        process.as_ref().is_some_and(|process| !process.peers.known.keeps_link(with.node, level))
    }

    /// A store connects to another store. Returns whether the connection opens.
    pub(super) fn shake_hands(&mut self, from: StoreLocation, to: StoreLocation) -> Result<bool, String> {
        let (dialer, acceptor) = (self.site(from), self.site(to));
        if self.process_of(dialer).is_none() || self.process_of(acceptor).is_none() {
            return Ok(false);
        }
        let mut wrong_disk = None;
        let has_waiting_copy = self.awaits_acceptance(dialer) || self.awaits_acceptance(acceptor);
        for (site, other) in [(dialer, acceptor), (acceptor, dialer)] {
            let Some(end) = self.end_of_old_disk(site) else { continue };
            let at = self.location(site);
            let seen = self.seen_by(other, at);
            if seen <= end && has_waiting_copy {
                continue;
            }
            if seen <= end {
                return Ok(false);
            }
            wrong_disk = Some(format!("store {other} has seen {seen:?} of store {site}, whose disk ends at {end:?}"));
        }
        match (self.exchange_greetings(&self.handshake_of(dialer), acceptor), wrong_disk) {
            (Ok(()), Some(what)) => Err(format!("{what}, and accepts it")),
            (Ok(()), None) if has_waiting_copy => {
                self.report.waiting_copies_welcomed += 1;
                self.check_file_copy().map(|()| false)
            }
            (Ok(()), None) => self.opened(dialer, acceptor).map(|()| true),
            (Err(Failure::Acceptor(refusal)), _) => self.refused(acceptor, dialer, refusal, true).map(|()| false),
            (Err(Failure::Dialer(refusal)), _) => self.refused(dialer, acceptor, refusal, false).map(|()| false),
        }
    }

    /// The highest start and position of another store that a store's node has seen, even if that node is down.
    pub(super) fn seen_by(&self, site: usize, of: StoreLocation) -> (u64, Lsn) {
        let node = &self.nodes[site / self.stores];
        let seen = node.process.as_ref().map_or(&node.starts.peers.1, |process| &process.peers.seen);
        seen.get(&of).copied().unwrap_or_default()
    }

    fn memory(&mut self, site: usize) -> &mut PeerMemory {
        &mut self.process_of(site).expect("only running stores shake hands").peers
    }

    fn handshake_of(&self, site: usize) -> Handshake {
        let (node, starts) = (site / self.stores, self.starts_of(site).clone());
        let hello = PeerHello::new(CLUSTER, self.location(site), self.nodes[node].id.0, 0);
        Handshake::new(PeerHello { level: self.nodes[node].levels.program, start: starts.current(), ..hello }, starts)
    }

    /// Hello and welcome. After a first contact the identity is saved, and the store connects again.
    fn exchange_greetings(&mut self, handshake: &Handshake, acceptor: usize) -> Result<(), Failure> {
        let (now, dialer, to) = (self.now, self.site(handshake.here.from), self.location(acceptor));
        let hello = handshake.hello(&self.memory(dialer).known, to);
        let admitted = self.handshake_of(acceptor).admit(now, &mut self.memory(acceptor).known, &hello);
        let result = admitted.map_err(Failure::Acceptor).and_then(|welcome| {
            handshake.welcomed(now, &mut self.memory(dialer).known, to, &welcome).map_err(Failure::Dialer)
        });
        let (site, node, incarnation) = match result {
            Err(Failure::Acceptor(Refusal::FirstContact { node, incarnation })) => (acceptor, node, incarnation),
            Err(Failure::Dialer(Refusal::FirstContact { node, incarnation })) => (dialer, node, incarnation),
            other => return other,
        };
        self.nodes[site / self.stores].starts.incarnations.insert(node, incarnation);
        self.memory(site).known.remember(node, incarnation);
        self.exchange_greetings(handshake, acceptor)
    }

    /// Both sides have accepted each other, and the dialer sends its first message.
    fn opened(&mut self, dialer: usize, acceptor: usize) -> Result<(), String> {
        if !self.passes_probe(&self.handshake_of(dialer), acceptor) {
            return Err(format!("store {acceptor} takes store {dialer} for a copy of itself"));
        }
        for (site, other) in [(dialer, acceptor), (acceptor, dialer)] {
            let (at, start) = (self.location(other), self.starts_of(other).current());
            let memory = self.memory(site);
            if is_removed(memory.known.cluster(), at.node) {
                return Err(format!("store {site} knows that the node of store {other} was removed, and admits it"));
            }
            let seen = memory.seen.entry(at).or_default();
            *seen = (*seen).max((start.number, start.position));
            // A process may die before it has saved that.
            if memory.known.take_new_starts() && self.prng.chance(3, 4) {
                self.save_peers(site / self.stores);
            }
        }
        if self.prng.chance(1, 16) { self.start_duplicate(dialer, acceptor) } else { Ok(()) }
    }

    /// If a start is new, the acceptor looks who runs at the store's address. Returns whether the connection goes on.
    fn passes_probe(&mut self, dialer: &Handshake, acceptor: usize) -> bool {
        let PeerHello { from, start, .. } = dialer.here;
        let (now, found) = (self.now, self.starts_of(self.site(from)).current());
        let is_held = self.memory(acceptor).known.needs_probe(from, start);
        let passes = !is_held || self.handshake_of(acceptor).probed(now, from, start, Some(found)).is_ok();
        if passes {
            self.memory(acceptor).known.start_confirmed(from, start);
        }
        passes
    }

    /// A copy of a running store is started elsewhere, connects once, and is stopped.
    fn start_duplicate(&mut self, original: usize, acceptor: usize) -> Result<(), String> {
        let (Some(progress), mut copy) = (self.progress(original), self.handshake_of(original)) else { return Ok(()) };
        copy.here.start = copy.starts.begin(self.prng.bits(), progress.position);
        if self.exchange_greetings(&copy, acceptor).is_ok() && self.passes_probe(&copy, acceptor) {
            return Err(format!("store {acceptor} accepts a copy of store {original}, which runs"));
        }
        self.report.duplicates_refused += 1;
        Ok(())
    }

    /// The store `by` has ended a handshake with `other`. Only an acceptor sends its reason.
    fn refused(&mut self, by: usize, other: usize, refusal: Refusal, is_sent: bool) -> Result<(), String> {
        self.note(&format!("store {by} ends a handshake with store {other}: {refusal}"));
        let other_node = other / self.stores;
        match refusal {
            _ if refusal.is_fatal() && self.has_old_disks(by / self.stores) => return self.stop_old_disks(by),
            Refusal::UnknownNode(node) if self.memory(by).known.cluster().find(node).is_none() => {
                let cluster = Arc::clone(self.memory(other).known.cluster());
                // A node with the wrong disks gets no further than the handshake.
                let is_apart = [by, other].iter().any(|site| self.has_old_disks(site / self.stores));
                let (from, message) = (self.location(other), PeerMessage::Control(ControlMessage::Cluster(cluster)));
                if let Some(core) = self.core(by).filter(|_| is_sent && !is_apart) {
                    core.inbox.push_back(Event::Input(Input::Peer(from, message)));
                }
                self.report.unknown_nodes_refused += 1;
            }
            Refusal::Removed(_) if self.was_removed(other_node) && is_sent => self.remove_node(other_node),
            // An upgrade does not wait for nodes that were removed.
            Refusal::Removed(_) | Refusal::OldProgram { .. } if self.was_removed(other_node) => {}
            _ => return Err(format!("store {by} ends a handshake with store {other} without cause: {refusal}")),
        }
        Ok(())
    }
}
