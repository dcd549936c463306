//! What this node knows of other nodes, behind a lock, because all of its stores share it.

use std::collections::BTreeSet;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, PoisonError};

use crate::cluster::state::ClusterState;
use crate::store::peer::handshake::KnownPeers;
use crate::store::peer::starts::KnownStarts;
use crate::types::ids::{NodeId, StoreId};
use crate::types::location::StoreLocation;

/// The node's [`KnownPeers`]. The main thread saves incarnations; another thread saves starts (`starts_file.rs`).
#[derive(Debug)]
pub struct PeerIdentities {
    known: Mutex<KnownPeers>,
    /// In the order of the cluster file, which gives them their numbers.
    founders: Vec<NodeId>,
    /// Tells the thread that saves the starts to do so now.
    save_requests: SyncSender<()>,
}

impl PeerIdentities {
    /// With what was saved before.
    #[must_use]
    pub fn new(
        founders: impl IntoIterator<Item = (NodeId, Option<u64>)>,
        starts: KnownStarts,
        save_requests: SyncSender<()>,
    ) -> PeerIdentities {
        let met: Vec<_> = founders.into_iter().collect();
        let founders = met.iter().map(|(node, _)| *node).collect();
        PeerIdentities { known: Mutex::new(KnownPeers::new(met, starts)), founders, save_requests }
    }

    /// The number by which commands name a node, for the log. It is also known before the cluster has formed.
    #[must_use]
    pub fn number_of(&self, node: NodeId) -> Option<u32> {
        let cluster = self.cluster();
        if cluster.is_empty() {
            return (1..).zip(&self.founders).find(|(_, founder)| **founder == node).map(|(number, _)| number);
        }
        cluster.find(node).map(|(number, _)| number.0)
    }

    /// Runs `access` under the lock. If it has confirmed a new start, that is saved soon.
    pub(super) fn with<T>(&self, access: impl FnOnce(&mut KnownPeers) -> T) -> T {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let result = access(&mut known);
        if known.take_new_starts() {
            // If the channel is full, the thread has yet to handle an earlier request, and will save this, too.
            let _ = self.save_requests.try_send(());
        }
        result
    }

    /// As [`KnownPeers::learn_cluster`].
    pub fn learn_cluster(&self, cluster: &Arc<ClusterState>) {
        self.with(|known| known.learn_cluster(cluster));
    }

    /// As [`KnownPeers::note_members`].
    pub fn note_members(&self, store: StoreId, members: BTreeSet<StoreLocation>) {
        self.with(|known| known.note_members(store, members));
    }

    /// As [`KnownPeers::remember`].
    pub fn remember(&self, node: NodeId, incarnation: u64) {
        self.with(|known| known.remember(node, incarnation));
    }

    /// What is remembered of the starts of all stores.
    #[must_use]
    pub fn memory(&self) -> KnownStarts {
        self.with(|known| known.starts().clone())
    }

    /// The latest cluster state that any store of this node knows.
    pub(super) fn cluster(&self) -> Arc<ClusterState> {
        self.with(|known| Arc::clone(known.cluster()))
    }
}
