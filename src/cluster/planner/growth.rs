//! Decides when an automatic replication factor rises.
//!
//! A higher factor is never lowered again, and a cluster cannot shrink below it. So it rises only if every shard can get
//! its replicas now.

use super::layout::{Layout, NodeEntry};
use super::problems::Problem;
use super::{FORECAST_PLANS_MAX, Observed};
use crate::FoundingMap;
use crate::state::{AUTOMATIC_FACTOR, ClusterCommand, ClusterState};
use dkc_mutant::mutant;

/// Whether the replication factor can rise.
pub(super) enum Growth {
    /// It was chosen, or too few nodes answer, or too little is known.
    NotDue,
    /// There are enough nodes, but they lack memory or disk space.
    LacksRoom,
    /// It can. This is the state afterwards.
    Ready(Box<ClusterState>),
}

impl Layout {
    /// Tries the higher factor on a copy of the cluster.
    pub(super) fn growth(&self, state: &ClusterState, map: &FoundingMap, observed: &Observed) -> Growth {
        if !state.is_factor_automatic() || mutant!("grown-servers-keep-one-replica") {
            return Growth::NotDue;
        }

        // A limit that is not known yet would count as unlimited, and a shard without a report as empty.
        let usable: Vec<&NodeEntry> = self.nodes.iter().filter(|node| node.is_usable && !node.is_stalled).collect();
        let limits = usable.iter().filter(|node| self.stores[node.stores.start].bytes_max > 0).count();
        let knows_limits = limits == 0 || limits == usable.len() || self.is_forecast;
        let knows_shards = self.shards.iter().all(|shard| shard.is_settled);
        let mut raised = Box::new(state.clone());
        let is_due = usable.len() >= usize::from(AUTOMATIC_FACTOR) && knows_limits && knows_shards;
        if !is_due || raised.apply(&ClusterCommand::RaiseFactor).is_err() {
            return Growth::NotDue;
        }

        let mut trial = Layout::new(&raised, map, observed, true);
        trial.nodes.iter_mut().for_each(|node| node.is_usable &= !node.is_blocked());
        for _ in 0..FORECAST_PLANS_MAX {
            trial.set_replication_factor();
            if trial.placed.is_empty() {
                break;
            }
            trial.follow();
        }
        let fits = trial.shards.iter().all(|shard| shard.replicas.len() >= trial.replication_factor);
        if fits || mutant!("factors-raised-without-room") { Growth::Ready(raised) } else { Growth::LacksRoom }
    }

    /// Reports why the shards keep too few replicas.
    pub(super) fn note_lack_of_room(&mut self) {
        self.shards.iter().for_each(|shard| self.problems.add(Problem::NoRoomToGrow, shard.id));
    }
}
