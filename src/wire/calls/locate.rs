//! The call by which a gateway finds shards whose replicas have moved.

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, root};
use dkc_types::ids::{NodeId, ShardId, StoreId};
use dkc_types::limits::{GROUP_MEMBERS_MAX, SHARDS_MAX};
use dkc_types::location::StoreLocation;

/// Asks the controller where the replicas of all shards are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocateShards;

/// The reply to [`LocateShards`]. It comes from reports, so it may be a few seconds old, and may lack shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardLocations {
    /// The replicas of one shard after another. A shard's leader comes first.
    pub replicas: Vec<(ShardId, StoreLocation)>,
}

impl ShardLocations {
    /// Maximum number of replicas in a reply.
    pub const REPLICAS_MAX: usize = (SHARDS_MAX + 1) * GROUP_MEMBERS_MAX;
    /// Size of the replicas of one shard in a reply, at most.
    pub const SHARD_BYTES_MAX: usize = GROUP_MEMBERS_MAX * size_of::<fb::ReplicaLocation>();
}

impl Control for LocateShards {
    type Reply = ShardLocations;
}

impl Payload for LocateShards {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Result<LocateShards, PayloadError> {
        Ok(LocateShards)
    }
}

impl Payload for ShardLocations {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let replica =
            |(shard, at): &(ShardId, StoreLocation)| fb::ReplicaLocation::new(at.node.0, shard.0, at.store.0, 0);
        let replicas = Some(builder.create_vector_from_iter(self.replicas.iter().map(replica)));
        let table = fb::ShardLocations::create(&mut builder, &fb::ShardLocationsArgs { replicas });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ShardLocations, PayloadError> {
        let table: fb::ShardLocations<'_> = root(bytes, 1)?;
        let replicas = table.replicas().unwrap_or_default();
        if replicas.len() > ShardLocations::REPLICAS_MAX {
            return Err(PayloadError::too_large("replicas", replicas.len(), ShardLocations::REPLICAS_MAX));
        }
        let replica = |replica: &fb::ReplicaLocation| {
            (ShardId(replica.shard()), StoreLocation { node: NodeId(replica.node()), store: StoreId(replica.store()) })
        };
        Ok(ShardLocations { replicas: replicas.iter().map(replica).collect() })
    }
}
