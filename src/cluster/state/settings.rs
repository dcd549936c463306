//! The settings of the cluster, and whether anybody has chosen its replication factor.
//!
//! A cluster that begins with one or two nodes has fewer replicas only because it has no nodes for more. Its replication
//! factor is *automatic*: the planner raises it once, when three nodes have room. An operator's choice ends that.

use super::{ChangeError, ClusterState};
use dkc_mutant::mutant;
use dkc_types::cluster::ClusterSettings;
use dkc_types::ids::FormatLevel;
use dkc_types::limits::{DEAD_AFTER_MICROS_MAX, DEAD_AFTER_MICROS_MIN, GROUP_VOTERS_MAX};

/// What an automatic replication factor rises to.
pub const AUTOMATIC_FACTOR: u8 = 3;

impl ClusterState {
    /// Whether the replication factor rises to [`AUTOMATIC_FACTOR`] once enough nodes have room.
    #[must_use]
    pub fn is_factor_automatic(&self) -> bool {
        self.is_factor_automatic
    }

    /// Decides whether the factor is automatic, in a new cluster or at the upgrade that begins to record it. Fewer
    /// replicas than founders are a choice. So is the factor of a cluster that already has three nodes: its operator
    /// has not planned memory for three times the data.
    pub(super) fn infer_automatic_factor(&mut self) {
        let founders = self.nodes.iter().filter(|node| node.invitation == 0).count();
        let (copies, wanted) = (usize::from(self.settings.copies), usize::from(AUTOMATIC_FACTOR));
        self.is_factor_automatic = self.level >= FormatLevel::CHOSEN_SETTINGS
            && (founders..wanted).contains(&copies)
            && self.active() < wanted;
    }

    /// Raises an automatic factor, unless nodes have left since that was planned. Returns whether it has.
    pub(super) fn raise_factor(&mut self) -> bool {
        let raises = self.is_factor_automatic && self.active() >= usize::from(AUTOMATIC_FACTOR);
        if raises {
            (self.settings.copies, self.is_factor_automatic) = (AUTOMATIC_FACTOR, false);
        }
        raises
    }

    /// Replaces the settings. Returns whether anything has changed.
    pub(super) fn configure(&mut self, settings: ClusterSettings, chooses_factor: bool) -> Result<bool, ChangeError> {
        let ClusterSettings { copies, dead_after_micros, .. } = settings;
        let replication_factor_max = self.active().min(GROUP_VOTERS_MAX);
        if copies != self.settings.copies {
            if usize::from(copies) > replication_factor_max || copies == 0 {
                return Err(ChangeError::BadSetting(format!(
                    "each replica of a shard needs a node of its own: {replication_factor_max} replicas are possible \
                     now, not {copies}"
                )));
            }
            if copies % 2 == 0 {
                return Err(ChangeError::BadSetting(format!(
                    "{copies} replicas tolerate no more failures than {}; choose an odd number",
                    copies - 1
                )));
            }
        }
        if !(DEAD_AFTER_MICROS_MIN..=DEAD_AFTER_MICROS_MAX).contains(&dead_after_micros) {
            let (min, max) = (DEAD_AFTER_MICROS_MIN / 1_000_000, DEAD_AFTER_MICROS_MAX / 1_000_000);
            return Err(ChangeError::BadSetting(format!("dead-after is between {min} and {max} seconds")));
        }
        let stays_automatic = self.is_factor_automatic && (!chooses_factor || mutant!("chosen-factors-raised"));
        let changes = (self.settings, self.is_factor_automatic) != (settings, stays_automatic);
        (self.settings, self.is_factor_automatic) = (settings, stays_automatic);
        Ok(changes)
    }
}
