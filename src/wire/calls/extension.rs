//! The newer parts of the cluster state. The rest of the state has an encoding that cannot gain fields
//! (`cluster/codec.rs`), so from format level 5 on this flatbuffer follows it.

use std::collections::{BTreeMap, BTreeSet};

use flatbuffers::FlatBufferBuilder;

use super::restores::EventBlock;
use super::users::UserList;
use super::{Payload, calendars, fb, finish, quotas};
use crate::payload::{PayloadError, root};
use dkc_types::calendar::Calendars;
use dkc_types::ids::{EntryId, Index, NamespaceId, NodeNumber, ShardId, Term};
use dkc_types::limits::{FLATBUFFER_TABLES_MAX, SHARDS_MAX};
use dkc_types::quota::QuotaList;

/// The part of the cluster state that is a flatbuffer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterExtension {
    /// The users, with their hashes.
    pub users: UserList,
    /// The invitations with which nodes have repeated their requests after their admission, and those nodes.
    pub further_invitations: Vec<(u64, NodeNumber)>,
    /// The shards that were split, each with the id of its split entry.
    pub splits: BTreeMap<ShardId, EntryId>,
    /// The lowest number of shards that operators want.
    pub min_shards: u32,
    /// The calendars of namespaces.
    pub calendars: Calendars,
    /// The memory quotas.
    pub quotas: QuotaList,
    /// The namespaces that only Redis clients have created.
    pub redis_sets: BTreeSet<NamespaceId>,
    /// Whether the replication factor grows with the cluster.
    pub is_factor_automatic: bool,
    /// The restores that block events.
    pub event_blocks: Vec<EventBlock>,
}

impl Payload for ClusterExtension {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let further = self.further_invitations.iter().map(|(number, node)| fb::FurtherInvitation::new(*number, node.0));
        let further_invitations = Some(builder.create_vector_from_iter(further));
        let splits = self.splits.iter().map(|(shard, entry)| fb::SplitShard::new(entry.index.0, entry.term.0, shard.0));
        let splits = (!self.splits.is_empty()).then(|| builder.create_vector_from_iter(splits));
        let users = Some(self.users.create(&mut builder));
        let calendars = (!self.calendars.is_empty()).then(|| calendars::create_list(&mut builder, &self.calendars));
        let quotas = (self.quotas != QuotaList::default()).then(|| quotas::create_list(&mut builder, &self.quotas));
        let redis_sets = self.redis_sets.iter().map(|id| id.0);
        let redis_sets = (!self.redis_sets.is_empty()).then(|| builder.create_vector_from_iter(redis_sets));
        let blocks: Vec<_> = self.event_blocks.iter().map(|block| block.create(&mut builder)).collect();
        let event_blocks = (!blocks.is_empty()).then(|| builder.create_vector(&blocks));
        let args = fb::ClusterExtensionArgs {
            users,
            further_invitations,
            splits,
            min_shards: self.min_shards,
            calendars,
            quotas,
            redis_sets,
            event_blocks,
            factor_is_automatic: self.is_factor_automatic,
        };
        let table = fb::ClusterExtension::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ClusterExtension, PayloadError> {
        let table: fb::ClusterExtension<'_> = root(bytes, FLATBUFFER_TABLES_MAX)?;
        let further = table.further_invitations().unwrap_or_default();
        let splits = table.splits().unwrap_or_default();
        if splits.len() > SHARDS_MAX {
            return Err(PayloadError::too_large("split shards", splits.len(), SHARDS_MAX));
        }
        let entry = |split: &fb::SplitShard| EntryId { index: Index(split.index()), term: Term(split.term()) };
        let blocks = table.event_blocks().into_iter().flatten().map(EventBlock::of_table);
        Ok(ClusterExtension {
            event_blocks: blocks.collect::<Result<_, _>>()?,
            splits: splits.iter().map(|split| (ShardId(split.shard()), entry(split))).collect(),
            min_shards: table.min_shards(),
            is_factor_automatic: table.factor_is_automatic(),
            redis_sets: table.redis_sets().unwrap_or_default().iter().map(NamespaceId).collect(),
            calendars: table.calendars().map(calendars::decode_list).transpose()?.unwrap_or_default(),
            quotas: table.quotas().map(quotas::decode_list).transpose()?.unwrap_or_default(),
            users: table.users().map(UserList::of_table).transpose()?.unwrap_or_default(),
            further_invitations: further.iter().map(|one| (one.invitation(), NodeNumber(one.node()))).collect(),
        })
    }
}
