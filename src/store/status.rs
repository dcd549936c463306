//! The warnings of a store: all its states that need an operator.

use std::collections::BTreeMap;

use crate::store::Store;
use crate::store::replica::Replica;
use crate::types::ids::{NodeId, NodeNumber};
use crate::types::warning::{Warning, WarningKind};

impl Store {
    /// What needs an operator now.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        if self.memory.is_full(self.config.memory_bytes_max) {
            let text = "memory is full, and new keys are refused: raise --memory-max, add a node, or delete keys";
            warnings.push(Warning { kind: WarningKind::MemoryFull, text: text.into() });
        }
        warnings.extend(self.clock_warning().map(|text| Warning { kind: WarningKind::ClockSkew, text }));
        if self.checkpoints.transfers.lacks_disk_space(self.now) {
            let text = "no disk space to receive replicas: free or add space";
            warnings.push(Warning { kind: WarningKind::DiskSpace, text: text.into() });
        }
        warnings.extend(self.elections.warning(self.now));
        warnings.extend(self.read_only_warning());
        warnings.extend(self.damage_warning());
        warnings.extend(self.replicas.iter().filter_map(Replica::check_warning));
        warnings.extend(self.cluster_warnings());
        warnings.extend(self.restore_warning());
        warnings
    }

    /// Whether the planner should send this store no replicas.
    pub(crate) fn lacks_disk_for_replicas(&self) -> bool {
        self.is_disk_full() || self.is_read_only() || self.checkpoints.transfers.lacks_disk_space(self.now)
    }

    /// The number of each node, by which operators know it. Empty at format level 0.
    #[must_use]
    pub fn node_numbers(&self) -> BTreeMap<NodeId, NodeNumber> {
        self.cluster.state.nodes().map(|(number, node)| (node.description.node, number)).collect()
    }
}
