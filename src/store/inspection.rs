//! What the simulator looks at in a store at the end of a run.

use crate::cluster::state::ClusterState;
use crate::sessions::ended::SessionRange;
use crate::store::Store;
use crate::types::cluster::ClusterStatus;
use crate::types::ids::{FormatLevel, SessionId};
use crate::types::location::StoreLocation;

impl Store {
    /// The location of this store.
    #[must_use]
    pub fn location(&self) -> StoreLocation {
        self.here
    }

    /// What `dkc node list` would show, if this store is the controller.
    #[must_use]
    pub fn controller_status(&self) -> Option<ClusterStatus> {
        self.controlled_state().map(|state| self.controller.status(self.now, state, self.cluster.map()))
    }

    /// The nodes and settings that this store knows.
    #[must_use]
    pub fn known_cluster(&self) -> &ClusterState {
        &self.cluster.state
    }

    /// The sessions that have expired, if the meta shard has a replica here. `with_ended` adds those that ended earlier.
    #[must_use]
    pub fn sessions_over(&self, with_ended: bool) -> Vec<SessionRange> {
        let Some(meta) = self.replicas.first().and_then(|replica| replica.machine.meta()) else {
            return Vec::new();
        };
        let mut over = vec![(SessionId::NONE, meta.registry.expired_up_to())];
        if with_ended && meta.registry.level() > FormatLevel::FIRST {
            over.extend(meta.registry.ended_after(SessionId::NONE, usize::MAX).0);
        }
        over
    }

    /// Whether a replica here has the deduplication window of one of these sessions.
    #[must_use]
    pub fn keeps_windows(&self, sessions: &[SessionRange]) -> bool {
        self.replicas
            .iter()
            .filter_map(|replica| replica.machine.counting())
            .any(|shard| shard.windows.keeps_any(sessions))
    }
}
