//! What a node knows of the identities of other nodes. All of its stores share it.
//!
//! A node that has joined the cluster is recognized by the incarnation in the cluster state. A node that the cluster
//! state does not have *yet* is refused only for the moment. A node that was removed is refused for ever.
//!
//! The founders have no incarnation there at first. For each of them, a node saves the first incarnation that it meets,
//! durably, before it exchanges anything else. A second incarnation with the same id has lost the disk with its votes
//! and acknowledgements, and could contradict them. So a founder is refused at the first contact, and connects again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Refusal;
use super::copy_check::CopyCheck;
use crate::store::peer::starts::{KnownStarts, Start};
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::cluster::NodeState;
use dkc_types::ids::{FormatLevel, Lsn, NodeId, StoreId};
use dkc_types::location::StoreLocation;

/// The incarnations of the other nodes, and the last starts of their stores.
#[derive(Clone, Debug)]
pub struct KnownPeers {
    /// The saved incarnation of each founder and of this node; `None` before the first contact.
    founders: BTreeMap<NodeId, Option<u64>>,
    /// The latest cluster state that any store of this node knows.
    cluster: Arc<ClusterState>,
    starts: KnownStarts,
    has_new_starts: bool,
    /// The id of the last confirmed start without a number, for the stores of copies that wait to be accepted.
    waiting_starts: BTreeMap<StoreLocation, u64>,
    /// While this node waits to be accepted.
    copy_check: Option<CopyCheck>,
}

impl KnownPeers {
    /// With what was saved before.
    #[must_use]
    pub fn new(founders: impl IntoIterator<Item = (NodeId, Option<u64>)>, starts: KnownStarts) -> KnownPeers {
        KnownPeers {
            founders: founders.into_iter().collect(),
            cluster: Arc::default(),
            starts,
            has_new_starts: false,
            waiting_starts: BTreeMap::new(),
            copy_check: None,
        }
    }

    /// The cluster state has changed. All stores of this node may report it, in any order.
    pub fn learn_cluster(&mut self, cluster: &Arc<ClusterState>) {
        if cluster.nodes_revision() > self.cluster.nodes_revision() || mutant!("removals-taken-back") {
            self.cluster = Arc::clone(cluster);
            self.update_copy_check(|_| {});
        }
    }

    /// The data directory of this node is a copy. It waits until its peers have accepted it (`copy_check.rs`).
    pub fn begin_copy_check(&mut self, node: NodeId, stores: u16) {
        if mutant!("copies-vote-at-once") {
            return;
        }
        self.copy_check = Some(CopyCheck::new(node, stores));
    }

    /// A store of this node has opened, and its Raft groups have these members.
    pub fn note_members(&mut self, store: StoreId, members: BTreeSet<StoreLocation>) {
        self.update_copy_check(|check| check.note_members(store, members));
    }

    pub(super) fn update_copy_check(&mut self, update: impl FnOnce(&mut CopyCheck)) {
        let Some(check) = &mut self.copy_check else { return };
        update(check);
        if check.is_passed(&self.cluster) {
            self.copy_check = None;
            self.has_new_starts = true;
        }
    }

    /// Whether this node is a copy that may only shake hands. Once that is false, it stays false.
    #[must_use]
    pub fn awaits_acceptance(&self) -> bool {
        self.copy_check.is_some()
    }

    /// The stores that a store of this node has to greet before the wait can end.
    #[must_use]
    pub fn awaited_by(&self, store: StoreId) -> Vec<StoreLocation> {
        self.copy_check.as_ref().map(|check| check.awaited_by(store, &self.cluster)).unwrap_or_default()
    }

    /// The nodes that have yet to accept this node. `None` if it does not wait.
    #[must_use]
    pub fn awaited_nodes(&self) -> Option<BTreeSet<NodeId>> {
        self.copy_check.as_ref().map(|check| check.awaited_nodes(&self.cluster))
    }

    /// The latest cluster state.
    #[must_use]
    pub fn cluster(&self) -> &Arc<ClusterState> {
        &self.cluster
    }

    /// The incarnation of a founder is durable now, after a [`Refusal::FirstContact`].
    pub fn remember(&mut self, node: NodeId, incarnation: u64) {
        self.founders.insert(node, Some(incarnation));
    }

    /// The incarnation of a node, if it is known.
    #[must_use]
    pub fn incarnation(&self, node: NodeId) -> Option<u64> {
        self.listed_incarnation(node).or_else(|| *self.founders.get(&node)?)
    }

    /// What is remembered of the starts of all stores.
    #[must_use]
    pub fn starts(&self) -> &KnownStarts {
        &self.starts
    }

    pub(super) fn starts_mut(&mut self) -> &mut KnownStarts {
        &mut self.starts
    }

    /// Whether a connection has to be held for a probe: its start is not remembered, and an earlier one may still run.
    /// A copy that waits to be accepted gives only the id of its start.
    #[must_use]
    pub fn needs_probe(&self, from: StoreLocation, start: Start) -> bool {
        let is_new_copy = start.number == 0 && start.id != 0 && self.waiting_starts.get(&from) != Some(&start.id);
        (is_new_copy || start.number > self.starts.last_start(from).number.max(1)) && !mutant!("new-starts-not-probed")
    }

    /// A store has gone on after it was told which of its starts is remembered, so it is no old copy.
    pub fn start_confirmed(&mut self, from: StoreLocation, start: Start) {
        // A probe is a new connection, so two waiting copies would otherwise probe each other forever.
        if start.number == 0 {
            self.waiting_starts.insert(from, start.id);
        }
        self.has_new_starts |= self.starts.start_confirmed(from, start);
    }

    /// Whether a new start was confirmed since the last call, or this node was accepted. That should be saved soon.
    pub fn take_new_starts(&mut self) -> bool {
        std::mem::take(&mut self.has_new_starts)
    }

    /// A heartbeat of this start says how far its log is durable.
    pub fn note_durable(&mut self, from: StoreLocation, start: Start, durable: Lsn) {
        self.starts.note_durable(from, start.id, durable);
    }

    /// Whether an open link may stay open, with a node whose program knows this format level. If not, its next
    /// handshake fails.
    #[must_use]
    pub fn keeps_link(&self, node: NodeId, level: FormatLevel) -> bool {
        !self.is_removed(node) && level >= self.level()
    }

    /// Checks the identity of a node, and that its program can read what the cluster writes.
    pub(super) fn check_node(&self, node: NodeId, incarnation: u64, known: FormatLevel) -> Result<(), Refusal> {
        self.check_identity(node, incarnation)?;
        let level = self.level();
        if known < level { Err(Refusal::OldProgram { node, level }) } else { Ok(()) }
    }

    /// The format level that a peer's program must know. A cluster below the oldest level is about to be migrated.
    fn level(&self) -> FormatLevel {
        if mutant!("older-programs-join-the-migration") {
            return self.cluster.level();
        }
        self.cluster.level().max(FormatLevel::OLDEST)
    }

    pub(super) fn check_identity(&self, node: NodeId, incarnation: u64) -> Result<(), Refusal> {
        if self.is_removed(node) {
            return Err(Refusal::Removed(node));
        }
        let listed = self.listed_incarnation(node);
        let saved = self.founders.get(&node).copied();
        if [listed, saved.flatten()].into_iter().flatten().any(|known| known != incarnation) {
            return Err(Refusal::Reformatted(node));
        }
        match (saved, listed) {
            (Some(None), _) => Err(Refusal::FirstContact { node, incarnation }),
            (None, None) if mutant!("unknown-taken-for-removed") => Err(Refusal::Removed(node)),
            (None, None) => Err(Refusal::UnknownNode(node)),
            (Some(Some(_)), _) | (None, Some(_)) => Ok(()),
        }
    }

    fn is_removed(&self, node: NodeId) -> bool {
        let record = self.cluster.find(node);
        record.is_some_and(|(_, record)| record.state == NodeState::Removed) && !mutant!("removed-nodes-admitted")
    }

    fn listed_incarnation(&self, node: NodeId) -> Option<u64> {
        self.cluster.find(node).map(|(_, record)| record.description.incarnation).filter(|known| *known != 0)
    }
}
