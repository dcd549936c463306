//! The shards that were split, and the lowest number of shards that operators want.
//!
//! The state learns a split from a report of a child shard, never from the controller's order: the parent's leader may
//! have given up. So the state can lag behind the shards, but it never ends a shard that still exists.

use std::collections::BTreeMap;

use super::{ChangeError, ClusterState};
use crate::FoundingMap;
use dkc_mutant::mutant;
use dkc_types::ids::{EntryId, FormatLevel, ShardId};
use dkc_types::limits::SHARDS_MAX;
use dkc_types::location::StoreLocation;

impl ClusterState {
    /// The shards that were split, each with the id of its split entry. The set only grows.
    #[must_use]
    pub fn splits(&self) -> &BTreeMap<ShardId, EntryId> {
        &self.splits
    }

    /// The counting shards that exist in this state, ascending by number. So the widest are first.
    pub fn shards<'a>(&'a self, founding: &'a FoundingMap) -> impl Iterator<Item = ShardId> + 'a {
        let children = self.splits.keys().filter_map(|parent| founding.children_of(*parent)).flatten();
        founding.shards.iter().map(|home| home.shard).chain(children).filter(|shard| !self.splits.contains_key(shard))
    }

    /// Whether a shard is the meta shard or one of [`ClusterState::shards`].
    #[must_use]
    pub fn has_shard(&self, founding: &FoundingMap, shard: ShardId) -> bool {
        !self.splits.contains_key(&shard)
            && founding.parent_of(shard).is_none_or(|parent| self.splits.contains_key(&parent))
    }

    /// Where the replicas of a shard should be: at its placement, or else where its founding ancestor was created.
    #[must_use]
    pub fn locations_of<'a>(&'a self, founding: &'a FoundingMap, shard: ShardId) -> &'a [StoreLocation] {
        self.placement(shard).map_or_else(|| founding.locations_of(shard), |placement| &placement.locations)
    }

    /// The planner splits shards until there are at least this many. 0: not set.
    #[must_use]
    pub fn min_shards(&self) -> u32 {
        self.min_shards
    }

    /// Records a split. Returns whether it is new.
    pub(super) fn split(
        &mut self,
        parent: ShardId,
        entry: EntryId,
        children: [ShardId; 2],
    ) -> Result<bool, ChangeError> {
        self.require_level(FormatLevel::SPLITS)?;
        if self.splits.contains_key(&parent) {
            return Ok(false);
        }
        if parent == ShardId::META || self.splits.len() >= SHARDS_MAX {
            return Err(ChangeError::Outdated);
        }
        self.splits.insert(parent, entry);
        // The children begin with the parent's configuration, which names the revision of the placement that it
        // follows.
        if let Some(placement) = self.placements.remove(&parent)
            && !mutant!("children-lose-the-placement")
        {
            self.placements.extend(children.map(|child| (child, placement.clone())));
        }
        Ok(true)
    }

    /// Returns whether the setting has changed.
    pub(super) fn set_min_shards(&mut self, shards: u32) -> Result<bool, ChangeError> {
        self.require_level(FormatLevel::SPLITS)?;
        if shards as usize > SHARDS_MAX {
            return Err(ChangeError::BadSetting(format!("a cluster has at most {SHARDS_MAX} shards, not {shards}")));
        }
        Ok(std::mem::replace(&mut self.min_shards, shards) != shards)
    }
}
