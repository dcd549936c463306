//! The state machine of the meta shard: the founding map, the cluster state and the session registry. Also what its
//! leader does for the whole cluster.
//!
//! | file | what it decides |
//! |---|---|
//! | `controller` | where the replicas of all shards should be |
//! | `control` | when the controller runs |
//! | `cluster_view` | what every store knows of the cluster |
//! | `messages` | where control messages go, and what a store reports |
//! | `cluster_clock` | what time it is, by the clocks of most nodes |
//! | `backups` | what a backup reads here, and which session names a restore adds |
//! | `calendars` | what the calls about calendar namespaces do |
//! | `clears` | what the clear of a namespace does to session names |
//! | `quotas` | what the calls about memory quotas do |
//! | `restores` | how the records of restores begin, change and end |
//! | `sessions` | how all shards learn which sessions have expired or ended |
//! | `users` | what the calls about users do |

pub(super) mod backups;
pub(super) mod calendars;
mod clears;
pub mod cluster_clock;
pub(super) mod cluster_view;
mod control;
pub(super) mod controller;
mod messages;
#[cfg(test)]
mod migration_tests;
pub(super) mod quotas;
pub(super) mod restores;
pub(super) mod sessions;
pub(super) mod users;

use std::sync::Arc;

use crate::sessions::registry::{Registered, SessionRegistry};
use crate::store::checkpoint::loader::LoadedMeta;
use crate::store::command::{Command, MetaBatch, MetaPart};
use crate::store::machine::{ApplyError, EntryResults, PartOutcome};
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::Encode;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_types::error::ErrorCode;
use dkc_types::ids::FormatLevel;
use dkc_wire::calls::restores::RestoreList;

/// The replicated state of the meta shard.
#[derive(Debug, Default)]
pub struct MetaShard {
    /// The founding map, once it is in the log.
    pub(crate) map: Option<FoundingMap>,
    /// The sessions and their names.
    pub registry: SessionRegistry,
    /// Empty at format level 0.
    pub cluster: ClusterState,
    /// A checkpoint that is being written shares them.
    pub(crate) restores: Arc<RestoreList>,
}

impl MetaShard {
    /// The state of a checkpoint.
    pub(crate) fn of_checkpoint(loaded: LoadedMeta) -> MetaShard {
        let LoadedMeta { registry, map, mut cluster, restores } = loaded;
        // A cluster state without nodes is not in the checkpoint.
        cluster.note_level(registry.level());
        MetaShard { map: Some(map), registry, cluster, restores: Arc::new(restores) }
    }

    /// Applies one committed entry.
    pub(crate) fn apply(&mut self, command: &Command<'_>, results: &mut EntryResults) -> Result<(), ApplyError> {
        match command {
            Command::NoOp | Command::Configuration => {}
            Command::Map(encoded) => self.map = Some(FoundingMap::decode(encoded).map_err(ApplyError::Map)?),
            Command::Meta(batch) => self.apply_batch(*batch, results)?,
            Command::Batch(_)
            | Command::Expire(_)
            | Command::Ended(_)
            | Command::Periods(_)
            | Command::IdSweep(_)
            | Command::HoldSweep(_)
            | Command::Check(_)
            | Command::Split => {
                return Err(ApplyError::WrongShard);
            }
        }
        Ok(())
    }

    /// Applies the parts of an entry in order. Each part that a client waits for adds its outcome to `results`.
    fn apply_batch(&mut self, mut batch: MetaBatch<'_>, results: &mut EntryResults) -> Result<(), ApplyError> {
        // Sessions age by the time that leaders have measured and logged, so all replicas agree on their age.
        self.registry.advance(batch.elapsed_micros);

        while let Some(part) = batch.next_part()? {
            let registered = match part {
                // Requests about sessions. The registry answers them.
                MetaPart::Open { name: &[], .. } => self.registry.open(),
                MetaPart::Open { name, .. } if clears::delays_opening(self, name) => {
                    results.part_outcomes.push(PartOutcome::Refused(ErrorCode::Unavailable));
                    continue;
                }
                MetaPart::Open { name, opening, tracks_input } => self.registry.open_named(name, opening, tracks_input),
                MetaPart::Close { session, epoch, progress } => {
                    self.registry.close_keeping_slot(session, epoch, progress)
                }
                MetaPart::Leave { session, epoch, progress, input } => {
                    self.registry.close_and_free_slot(session, epoch, progress, input)
                }
                MetaPart::Forget { name, version } => {
                    let registered = self.registry.forget(name, version);
                    if registered == (Registered::Forgotten { was_known: true }) {
                        restores::note_forgotten_name(self, name);
                    }
                    registered
                }

                // The leader proposes these by itself, so they have no outcome.
                MetaPart::Expire(expired_up_to) => {
                    self.registry.expire(expired_up_to);
                    continue;
                }
                MetaPart::Evict(session) => {
                    self.registry.evict(session);
                    continue;
                }

                // The format level, calls and the cluster state. Each has its own kind of outcome.
                MetaPart::Level(level) if level > FormatLevel::NEWEST => return Err(ApplyError::Level(level)),
                MetaPart::Level(level) => {
                    self.registry.raise_level(level);
                    self.cluster.raise_level(self.registry.level());
                    results.part_outcomes.push(PartOutcome::Level(self.registry.level()));
                    continue;
                }
                MetaPart::Call(encoded) => {
                    results.part_outcomes.push(PartOutcome::Called(self.apply_call(encoded)?));
                    continue;
                }
                MetaPart::Cluster(bytes) => {
                    let command = ClusterCommand::decode(bytes).map_err(ApplyError::Cluster)?;
                    results.part_outcomes.push(PartOutcome::Cluster(clears::change_cluster(self, &command)));
                    continue;
                }
            };
            results.part_outcomes.push(PartOutcome::Registered(registered));
        }
        Ok(())
    }
}
