//! The catalog of a salvaged node: namespaces, settings, users and session names.
//!
//! The meta shard numbers sessions and namespaces in the order of its log. After a lost entry all later numbers may be
//! wrong, and counts would be restored under the name of another namespace. So the cluster state is taken from before
//! the loss, or from the node's saved copy if that is newer. Session names that changed after the loss are in doubt.

use crate::backup::{Catalog, Freshness, SavedRestore};
use crate::sessions::registry::SessionRegistry;
use crate::store::meta::MetaShard;
use dkc_cluster::state::ClusterState;
use dkc_types::session::SavedName;

/// The state of the meta shard before the first entry that it has lost.
pub(super) struct MetaBeforeLoss {
    cluster: ClusterState,
    /// Ascending by name.
    names: Vec<SavedName>,
}

impl MetaBeforeLoss {
    pub(super) fn of(meta: &MetaShard) -> MetaBeforeLoss {
        MetaBeforeLoss { cluster: meta.cluster.clone(), names: meta.registry.saved_names(&[]).collect() }
    }

    fn has(&self, name: &SavedName) -> bool {
        self.names.binary_search_by(|other| other.name.cmp(&name.name)).is_ok_and(|at| self.names[at] == *name)
    }
}

/// The newest cluster state and the newest replica of the meta shard so far.
#[derive(Default)]
pub(super) struct CatalogSources {
    cluster: ClusterState,
    replica: Option<MetaReplica>,
}

/// What the catalog needs of a replica of the meta shard.
#[derive(Default)]
struct MetaReplica {
    freshness: Freshness,
    registry: SessionRegistry,
    restores: Vec<SavedRestore>,
    before_loss: Option<MetaBeforeLoss>,
}

impl CatalogSources {
    pub(super) fn add_cluster_state(&mut self, state: ClusterState) {
        if state.nodes_revision() > self.cluster.nodes_revision() {
            self.cluster = state;
        }
    }

    pub(super) fn add_replica(&mut self, freshness: Freshness, meta: MetaShard, before_loss: Option<MetaBeforeLoss>) {
        self.add_cluster_state(before_loss.as_ref().map_or(meta.cluster, |before| before.cluster.clone()));
        let is_better = |MetaReplica { freshness: best, .. }: &MetaReplica| {
            let is_newer = freshness.rank() > best.rank() && !best.certainly_has_more_than(&freshness);
            is_newer || freshness.certainly_has_more_than(best)
        };
        if self.replica.as_ref().is_none_or(is_better) {
            let restores = meta.restores.records.iter().map(SavedRestore::from).collect();
            self.replica = Some(MetaReplica { freshness, registry: meta.registry, restores, before_loss });
        }
    }

    /// `None` if the node knows nothing of the meta shard.
    pub(super) fn finish(self) -> Option<Catalog> {
        if self.replica.is_none() && self.cluster.is_empty() {
            return None;
        }
        let MetaReplica { freshness, registry, restores, before_loss } = self.replica.unwrap_or_default();
        let mut catalog = Catalog { restores, ..Catalog::of_replica(freshness, &self.cluster, &registry) };
        if let Some(before_loss) = before_loss {
            catalog.names.iter_mut().filter(|name| !before_loss.has(name)).for_each(|name| name.closed = None);
        }
        Some(catalog)
    }
}
