//! How the cluster state and its changes are encoded in checkpoints and in the log.

use super::{ClusterCommand, ClusterState, NodeRecord};
use crate::codec::{DecodeError, Encode, Reader, encode_structs};
use crate::namespaces::Namespaces;
use crate::users::Users;
use dkc_types::cluster::Placement;
use dkc_types::ids::{FormatLevel, ShardId};
use dkc_wire::calls::Payload;
use dkc_wire::calls::extension::ClusterExtension;
use std::sync::Arc;

encode_structs! {
    NodeRecord { description state invitation drain_micros drained_at }
}

impl Encode for ClusterState {
    fn put(&self, out: &mut Vec<u8>) {
        self.revision.put(out);
        self.nodes_revision.put(out);
        self.settings.put(out);
        self.nodes.put(out);
        (self.placements.len() as u64).put(out);
        for (shard, placement) in &self.placements {
            shard.put(out);
            placement.put(out);
        }
        if self.level >= FormatLevel::UPDATES {
            self.level.put(out);
        }
        if self.level >= FormatLevel::TIMES {
            self.namespaces.put_without_calendars(out);
        }
        if self.level >= FormatLevel::CALLS {
            out.extend(Payload::encode(&ClusterExtension {
                users: self.users.list().clone(),
                further_invitations: self.further_invitations.clone(),
                splits: self.splits.clone(),
                min_shards: self.min_shards,
                calendars: self.namespaces.calendars.clone(),
                quotas: self.quotas().clone(),
                redis_sets: self.redis_sets.clone(),
                event_blocks: self.event_blocks.clone(),
                is_factor_automatic: self.is_factor_automatic,
            }));
        }
    }

    /// The state is always the last value.
    fn take(rest: &mut Reader<'_>) -> Result<ClusterState, DecodeError> {
        let revision = Encode::take(rest)?;
        let nodes_revision = Encode::take(rest)?;
        let settings = Encode::take(rest)?;
        let nodes = Encode::take(rest)?;
        let count = u64::take(rest)?;
        let placements = (0..count).map(|_| Ok((ShardId::take(rest)?, Placement::take(rest)?)));
        let placements = placements.collect::<Result<_, DecodeError>>()?;

        // The format level says which of the later parts follow.
        let level = if rest.is_empty() { FormatLevel::FIRST } else { Encode::take(rest)? };
        let mut namespaces =
            if level < FormatLevel::TIMES { Namespaces::default() } else { Namespaces::take_without_calendars(rest)? };
        let extension = if level < FormatLevel::CALLS {
            Ok(ClusterExtension::default())
        } else {
            Payload::decode(rest.take_rest())
        };
        let ClusterExtension {
            users,
            further_invitations,
            splits,
            min_shards,
            calendars,
            quotas,
            redis_sets,
            event_blocks,
            is_factor_automatic,
        } = extension.map_err(|_| DecodeError("its extension is invalid"))?;
        namespaces.calendars = calendars;

        Ok(ClusterState {
            revision,
            nodes_revision,
            settings,
            is_factor_automatic,
            nodes,
            placements,
            level,
            namespaces: Arc::new(namespaces),
            users: Users::of(users),
            further_invitations,
            splits,
            min_shards,
            quotas: Arc::new(quotas),
            redis_sets,
            event_blocks,
        })
    }
}

const CHANGE: u8 = 0;
const FOUND: u8 = 1;
const DESCRIBE: u8 = 2;
const PLACE: u8 = 3;
const REMOVE: u8 = 4;
const END_DRAIN: u8 = 5;
const SPLIT: u8 = 6;
const RAISE_FACTOR: u8 = 7;

impl Encode for ClusterCommand {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            ClusterCommand::Change(change) => {
                out.push(CHANGE);
                change.put(out);
            }
            ClusterCommand::Found(nodes, copies) => {
                out.push(FOUND);
                nodes.put(out);
                copies.put(out);
            }
            ClusterCommand::Describe(description) => {
                out.push(DESCRIBE);
                description.put(out);
            }
            ClusterCommand::Place { shard, locations, after } => {
                out.push(PLACE);
                shard.put(out);
                locations.put(out);
                after.put(out);
            }
            ClusterCommand::Remove(node, after) | ClusterCommand::EndDrain(node, after) => {
                out.push(if matches!(self, ClusterCommand::Remove(..)) { REMOVE } else { END_DRAIN });
                node.put(out);
                after.put(out);
            }
            ClusterCommand::Split { parent, entry, children: [lower, upper] } => {
                out.push(SPLIT);
                (*parent, *entry).put(out);
                (*lower, *upper).put(out);
            }
            ClusterCommand::RaiseFactor => out.push(RAISE_FACTOR),
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<ClusterCommand, DecodeError> {
        Ok(match u8::take(rest)? {
            CHANGE => ClusterCommand::Change(Encode::take(rest)?),
            FOUND => ClusterCommand::Found(Encode::take(rest)?, Encode::take(rest)?),
            DESCRIBE => ClusterCommand::Describe(Encode::take(rest)?),
            PLACE => ClusterCommand::Place {
                shard: Encode::take(rest)?,
                locations: Encode::take(rest)?,
                after: Encode::take(rest)?,
            },
            REMOVE => ClusterCommand::Remove(Encode::take(rest)?, Encode::take(rest)?),
            END_DRAIN => ClusterCommand::EndDrain(Encode::take(rest)?, Encode::take(rest)?),
            SPLIT => ClusterCommand::Split {
                parent: Encode::take(rest)?,
                entry: Encode::take(rest)?,
                children: [Encode::take(rest)?, Encode::take(rest)?],
            },
            RAISE_FACTOR => ClusterCommand::RaiseFactor,
            _ => return Err(DecodeError("unknown kind of cluster command")),
        })
    }
}
