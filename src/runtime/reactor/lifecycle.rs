//! The phases of a server, which the main thread sets, and the events that it is told.

use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError};

use crate::cluster::state::ClusterState;
use crate::runtime::reactor::mailbox::Mailbox;
pub use crate::runtime::reactor::phase::Phase;
use crate::types::ids::{FormatLevel, NodeId, StoreId};

/// How often background work checks whether the server has begun to serve.
pub(crate) const SERVING_CHECK_MICROS: u64 = 250_000;

/// What the stores and the signal handler tell the main thread.
#[derive(Debug)]
pub enum ServerEvent {
    /// The log of a store exists durably.
    LogCreated(StoreId),
    /// A store can read and write all of its shards, as far as that depends on this node. Follows `LogCreated`.
    Ready(StoreId),
    /// A draining store has finished everything that it had accepted.
    Quiet(StoreId),
    /// A store cannot open, its executor cannot start, or it must not serve because its directory is an old copy.
    Failed(StoreId, String),
    /// A store cannot open, because bytes of its files are damaged.
    Damaged(StoreId, String),
    /// Another node connected for the first time, with this incarnation.
    NewPeer(NodeId, u64),
    /// Another node refuses connections from this store.
    PeerRefuses,
    /// Another node has accepted a connection from this one.
    PeerWelcomes,
    /// The nodes of the cluster have changed. Every store says so.
    ClusterChanged(Arc<ClusterState>),
    /// This node was removed from the cluster: why that is known.
    NodeRemoved(String),
    /// The node file must keep programs from starting that do not know this format level.
    RaiseLevel(FormatLevel),
    /// The scrubber found a small file damaged, which has this path in the data directory. It waits until that is
    /// written.
    RewriteFile(String, Sender<()>),
    /// The process received a signal that asks it to end.
    Signal(i32),
}

/// The current phase, and the stores that have to know it.
#[derive(Debug)]
pub struct Lifecycle {
    phase: Mutex<Phase>,
    stores: Vec<Arc<Mailbox>>,
}

impl Lifecycle {
    /// A server that begins with this phase.
    #[must_use]
    pub fn new(phase: Phase, stores: Vec<Arc<Mailbox>>) -> Lifecycle {
        Lifecycle { phase: Mutex::new(phase), stores }
    }

    /// Moves on to a later phase and tells all stores.
    pub fn enter(&self, phase: Phase) {
        let before = std::mem::replace(&mut *self.phase.lock().unwrap_or_else(PoisonError::into_inner), phase);
        assert!(before < phase, "phases only move forward");
        self.stores.iter().for_each(|store| store.enter(phase));
    }

    /// The current phase.
    #[must_use]
    pub fn phase(&self) -> Phase {
        *self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
