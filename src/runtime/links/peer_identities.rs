//! The identities of the other nodes, shared by all stores of this one.
//!
//! A node that has joined the cluster is recognized by the incarnation that the cluster state has for it. A node that
//! the cluster state does not have *yet* is refused only for the moment. One that was removed is refused for ever.
//!
//! The nodes that the cluster was created with have no incarnation there at first. For each of them, this one saves the
//! first incarnation that it meets, durably, before it exchanges anything else with it. A second incarnation under the
//! same id has lost the disk with its votes and acknowledgements, and could contradict them. The main thread does the
//! saving, so a node that is met for the first time is refused once, and connects again a moment later.
//!
//! The last start of each store is saved, too, but a moment later (`starts_file.rs`).

use std::collections::BTreeMap;
use std::sync::mpsc::{Sender, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::cluster::state::ClusterState;
use crate::mutant::mutant;
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::store::peer::starts::{KnownStarts, Start};
use crate::types::cluster::NodeState;
use crate::types::ids::{Lsn, NodeId};
use crate::types::location::StoreLocation;

/// The result of comparing a node's incarnation with the saved one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityCheck {
    /// It is the saved one.
    Known,
    /// None is saved yet; the main thread is told to save this one.
    New,
    /// Another incarnation is known.
    Different,
    /// This node has not learned yet that the cluster has such a node.
    Unknown,
    /// It was removed from the cluster.
    Removed,
}

/// The incarnations of the other nodes, and the last starts of their stores.
#[derive(Debug)]
pub struct PeerIdentities {
    /// The nodes that the cluster was created with, and this one: the incarnation of each; `None` if it was never met.
    met: Mutex<BTreeMap<NodeId, Option<u64>>>,
    /// The latest cluster state that any store of this node knows.
    nodes: Mutex<Arc<ClusterState>>,
    /// The last start of each of their stores.
    memory: Mutex<KnownStarts>,
    /// Tells the thread that saves `memory` to do so now.
    save_requests: SyncSender<()>,
}

impl PeerIdentities {
    /// With what was saved before.
    #[must_use]
    pub fn new(
        met: impl IntoIterator<Item = (NodeId, Option<u64>)>,
        memory: KnownStarts,
        save_requests: SyncSender<()>,
    ) -> PeerIdentities {
        PeerIdentities {
            met: Mutex::new(met.into_iter().collect()),
            nodes: Mutex::default(),
            memory: Mutex::new(memory),
            save_requests,
        }
    }

    /// The nodes of the cluster have changed. All stores of this node may say so, in any order.
    pub fn learn_cluster(&self, nodes: &Arc<ClusterState>) {
        let mut known = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        if nodes.nodes_revision() > known.nodes_revision() || mutant!("removals-taken-back") {
            *known = Arc::clone(nodes);
        }
    }

    /// The latest nodes of the cluster, for a store that does not know this one yet.
    pub(super) fn nodes(&self) -> Arc<ClusterState> {
        Arc::clone(&self.nodes.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// What is remembered of all stores.
    #[must_use]
    pub fn memory(&self) -> KnownStarts {
        self.remembered().clone()
    }

    /// What is remembered of one store.
    pub(super) fn last_start(&self, location: StoreLocation) -> Start {
        self.remembered().last_start(location)
    }

    /// The incarnation of a node, if it is known.
    pub(super) fn incarnation(&self, node: NodeId) -> Option<u64> {
        let nodes = self.nodes();
        let listed = nodes.find(node).map(|(_, record)| record.description.incarnation).filter(|known| *known != 0);
        listed.or_else(|| *self.met.lock().unwrap_or_else(PoisonError::into_inner).get(&node)?)
    }

    /// As [`KnownStarts::on_hello`].
    pub(super) fn on_hello(
        &self,
        location: StoreLocation,
        start: Start,
        answers: impl FnOnce(Start) -> bool,
    ) -> Option<Start> {
        self.remembered().on_hello(location, start, answers)
    }

    /// As [`KnownStarts::start_confirmed`].
    pub(super) fn start_confirmed(&self, location: StoreLocation, start: Start) {
        if self.remembered().start_confirmed(location, start) {
            // If the channel is full, the thread has yet to handle an earlier signal, and will save this, too.
            let _ = self.save_requests.try_send(());
        }
    }

    /// As [`KnownStarts::note_durable`].
    pub(super) fn note_durable(&self, location: StoreLocation, start: Start, durable: Lsn) {
        self.remembered().note_durable(location, start.id, durable);
    }

    fn remembered(&self) -> MutexGuard<'_, KnownStarts> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks a node that introduces itself. If it is met for the first time, tells the main thread.
    pub(super) fn check_identity(&self, node: NodeId, incarnation: u64, events: &Sender<ServerEvent>) -> IdentityCheck {
        let nodes = self.nodes();
        let record = nodes.find(node).map(|(_, record)| record);
        if record.is_some_and(|record| record.state == NodeState::Removed) && !mutant!("removed-nodes-admitted") {
            return IdentityCheck::Removed;
        }
        let listed = record.map(|record| record.description.incarnation).filter(|known| *known != 0);
        if listed.is_some_and(|known| known != incarnation) {
            return IdentityCheck::Different;
        }
        let met = self.met.lock().unwrap_or_else(PoisonError::into_inner);
        match met.get(&node) {
            Some(Some(known)) if *known == incarnation => IdentityCheck::Known,
            Some(Some(_)) => IdentityCheck::Different,
            Some(None) => {
                // The receiver is gone only when the main thread has ended, and the process with it.
                let _ = events.send(ServerEvent::NewPeer(node, incarnation));
                IdentityCheck::New
            }
            None if listed.is_some() => IdentityCheck::Known,
            None if mutant!("unknown-taken-for-removed") => IdentityCheck::Removed,
            None => IdentityCheck::Unknown,
        }
    }

    /// The incarnation of a node is saved.
    pub fn remember(&self, node: NodeId, incarnation: u64) {
        self.met.lock().unwrap_or_else(PoisonError::into_inner).insert(node, Some(incarnation));
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::state::ClusterCommand;
    use crate::runtime::links::peer_identities::*;
    use crate::types::cluster::{ClusterChange, NodeDescription};
    use crate::types::ids::NodeNumber;

    #[test]
    fn only_the_first_incarnation_of_a_node_is_accepted() {
        let (events, heard) = std::sync::mpsc::channel();
        let (save_requests, _heard) = std::sync::mpsc::sync_channel(1);
        let peer_identities =
            PeerIdentities::new([(NodeId(1), None), (NodeId(2), Some(5))], KnownStarts::default(), save_requests);
        let check_identity = |node, incarnation| peer_identities.check_identity(NodeId(node), incarnation, &events);
        assert_eq!(
            [check_identity(2, 5), check_identity(2, 6), check_identity(3, 1)],
            [IdentityCheck::Known, IdentityCheck::Different, IdentityCheck::Unknown]
        );
        assert_eq!(check_identity(1, 8), IdentityCheck::New);
        assert!(matches!(heard.try_recv(), Ok(ServerEvent::NewPeer(NodeId(1), 8))));
        peer_identities.remember(NodeId(1), 8);
        assert_eq!([check_identity(1, 8), check_identity(1, 9)], [IdentityCheck::Known, IdentityCheck::Different]);
        assert!(heard.try_recv().is_err());
    }

    #[test]
    fn the_cluster_state_says_who_has_joined_and_who_was_removed() {
        let (events, heard) = std::sync::mpsc::channel();
        let (save_requests, _heard) = std::sync::mpsc::sync_channel(1);
        // Node 1 is this one. Nodes 2 and 3 are founders: the first was met before, the other one was not.
        let met = [(NodeId(1), Some(1)), (NodeId(2), Some(5)), (NodeId(3), None)];
        let identities = PeerIdentities::new(met, KnownStarts::default(), save_requests);
        let check = |node, incarnation| identities.check_identity(NodeId(node), incarnation, &events);
        assert_eq!(check(4, 8), IdentityCheck::Unknown, "not yet");
        let describe = |node, incarnation| NodeDescription {
            node: NodeId(node),
            incarnation,
            stores: 1,
            ..NodeDescription::default()
        };
        let mut nodes = ClusterState::default();
        let join = ClusterChange::Join { invitation: 1, replaces: None, description: describe(4, 8) };
        let founders = vec![describe(1, 1), describe(2, 0), describe(3, 7)];
        for command in [ClusterCommand::Found(founders, 1), ClusterCommand::Change(join)] {
            nodes.apply(&command).expect("possible");
        }
        identities.learn_cluster(&Arc::new(nodes.clone()));
        assert_eq!([check(4, 8), check(4, 9)], [IdentityCheck::Known, IdentityCheck::Different]);
        assert_eq!([check(2, 5), check(2, 6)], [IdentityCheck::Known, IdentityCheck::Different], "as before");
        assert_eq!([check(3, 6), check(3, 7)], [IdentityCheck::Different, IdentityCheck::New]);
        assert!(matches!(heard.try_recv(), Ok(ServerEvent::NewPeer(NodeId(3), 7))));
        let before = Arc::new(nodes.clone());
        nodes.apply(&ClusterCommand::Change(ClusterChange::Decommission(NodeNumber(4)))).expect("possible");
        nodes.apply(&ClusterCommand::Remove(NodeNumber(4), nodes.revision())).expect("it is empty");
        identities.learn_cluster(&Arc::new(nodes));
        identities.learn_cluster(&before);
        assert_eq!([check(4, 8), check(4, 9)], [IdentityCheck::Removed; 2], "for ever");
    }

    #[test]
    fn wrong_answers_about_removals_are_noticed() {
        crate::mutant::assert_caught(
            "unknown-taken-for-removed",
            the_cluster_state_says_who_has_joined_and_who_was_removed,
        );
        crate::mutant::assert_caught(
            "removed-nodes-admitted",
            the_cluster_state_says_who_has_joined_and_who_was_removed,
        );
        crate::mutant::assert_caught("removals-taken-back", the_cluster_state_says_who_has_joined_and_who_was_removed);
    }
}
