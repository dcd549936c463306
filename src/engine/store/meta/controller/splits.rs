//! The controller's part in splits: it orders them, and logs the ones that stores report.
//!
//! An order is not logged, and proves nothing: the leader may refuse it or give up. Stores repeat their reports until
//! the cluster state has the split, so a new controller needs nothing from the one before it.

use super::Controller;
use dkc_cluster::FoundingMap;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_mutant::mutant;
use dkc_types::cluster::ShardLoad;
use dkc_types::ids::{EntryId, Micros, ShardId};
use dkc_types::location::StoreLocation;

/// Maximum number of splits in one log entry.
const SPLITS_AT_ONCE: usize = 256;

impl Controller {
    /// Notes the splits that a store has carried out.
    pub(crate) fn note_splits(&mut self, state: &ClusterState, map: &FoundingMap, splits: &[(ShardId, EntryId)]) {
        for &(parent, entry) in splits.iter().filter(|(parent, _)| !state.splits().contains_key(parent)) {
            let Some(children) = map.children_of(parent) else { continue };
            self.has_new_splits |= self.reported_splits.insert(parent, entry).is_none();
            // Until a child reports, it has the leader and the members of its parent. So nobody is warned of a shard
            // without a leader. It does not count as stable, so nothing is planned for it.
            let Some((at, leader, load)) = self.shards.get(&parent).cloned() else { continue };
            for shard in children {
                let half = ShardLoad { shard, bytes: load.bytes / 2, is_stable: false, ..load.clone() };
                self.shards.entry(shard).or_insert((at, leader, half));
            }
        }
    }

    /// The reported splits that the state lacks. A child's split follows that of its parent.
    pub(crate) fn splits_to_log(&mut self, state: &ClusterState, map: &FoundingMap) -> Vec<ClusterCommand> {
        self.reported_splits.retain(|parent, _| !state.splits().contains_key(parent));
        let command = |(&parent, &entry): (&ShardId, &EntryId)| {
            let children = map.children_of(parent)?;
            state.has_shard(map, parent).then_some(ClusterCommand::Split { parent, entry, children })
        };
        self.reported_splits.iter().filter_map(command).take(SPLITS_AT_ONCE).collect()
    }

    /// Notes the splits that a plan wants, and returns the order for the leader of each.
    pub(super) fn order_splits(&mut self, now: Micros, shards: &[ShardId]) -> Vec<(StoreLocation, ControlMessage)> {
        self.ordered_splits =
            shards.iter().map(|shard| (*shard, self.ordered_splits.get(shard).copied().unwrap_or(now))).collect();
        if mutant!("splits-logged-when-ordered") {
            self.reported_splits.extend(shards.iter().map(|shard| (*shard, EntryId::default())));
        }
        shards.iter().filter_map(|shard| Some((self.shards.get(shard)?.1, ControlMessage::Split(*shard)))).collect()
    }
}
