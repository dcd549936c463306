//! The calls that back up and restore event ids.

use flatbuffers::{FlatBufferBuilder, WIPOffset};

use super::backups::{create_table_id, table_id};
use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, create_bytes, expect_length, root};
use dkc_types::event::{EventDigest, EventRecord};
use dkc_types::ids::{Index, KeyHash, NamespaceId, Revision};

/// Maximum number of ids in a request or a reply.
pub const CALL_IDS_MAX: usize = 4_096;

/// An event id under the hash of its key.
pub type HashedId = (KeyHash, EventRecord);
/// A position among the ids of a table, which are ordered by the key's hash and then by digest.
pub type IdPosition = (KeyHash, EventDigest);

/// Reads the next event ids of a table, from the shard that owns the first hash. It is linearizable, and the server
/// keeps no state for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadEventIds {
    /// Namespace and period.
    pub table: (NamespaceId, u64),
    /// The first position, inclusive.
    pub from: IdPosition,
    /// The last hash, inclusive.
    pub last_hash: KeyHash,
    /// Only ids of log entries up to this index.
    pub up_to: Index,
}

/// The reply to [`ReadEventIds`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventIdsReply {
    /// In ascending order. There may be none although more follow.
    pub ids: Vec<HashedId>,
    /// Where the next read begins, perhaps in another shard. `None` after the last hash of the request.
    pub next: Option<IdPosition>,
}

impl EventIdsReply {
    /// Maximum size of an encoded reply.
    pub const BYTES_MAX: usize = CALL_IDS_MAX * (size_of::<KeyHash>() + EventRecord::BYTES) + 256;
}

/// Adds event ids to a table whose counts were restored. The shard that owns the first hash takes the ids of its range.
/// Known ids stay as they are. A table that is gone takes none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreEventIds {
    /// Namespace and period.
    pub table: (NamespaceId, u64),
    /// The last clear of the namespace. A later clear has deleted the counts, so a late attempt adds no ids.
    pub cleared: Revision,
    /// Up to [`CALL_IDS_MAX`] ids, in ascending order.
    pub ids: Vec<HashedId>,
}

impl RestoreEventIds {
    /// The hash by which it is routed.
    #[must_use]
    pub fn first_hash(&self) -> KeyHash {
        self.ids.first().map_or(KeyHash(0), |(hash, _)| *hash)
    }
}

/// Adds event ids whose keys are unknown to a table, in all shards. Their hashes are ignored. It also creates the table,
/// unless its namespace was cleared or its period is over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreKeylessIds(pub RestoreEventIds);

/// The reply to [`RestoreEventIds`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdsRestored {
    /// The last hash that the shard owns. Later ids need another request.
    pub last_hash: KeyHash,
}

impl Control for ReadEventIds {
    type Reply = EventIdsReply;
}

impl Control for RestoreEventIds {
    type Reply = IdsRestored;
}

impl Control for RestoreKeylessIds {
    type Reply = ();
}

impl Payload for RestoreKeylessIds {
    fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    fn decode(bytes: &[u8]) -> Result<RestoreKeylessIds, PayloadError> {
        RestoreEventIds::decode(bytes).map(RestoreKeylessIds)
    }
}

impl Payload for ReadEventIds {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::ReadEventIdsArgs {
            table_id: Some(create_table_id(&mut builder, self.table)),
            from: Some(create_position(&mut builder, self.from)),
            last_hash: self.last_hash.0,
            up_to: self.up_to.0,
        };
        let table = fb::ReadEventIds::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ReadEventIds, PayloadError> {
        let table: fb::ReadEventIds<'_> = root(bytes, 3)?;
        Ok(ReadEventIds {
            table: table_id(table.table_id()),
            from: position(table.from())?,
            last_hash: KeyHash(table.last_hash()),
            up_to: Index(table.up_to()),
        })
    }
}

impl Payload for EventIdsReply {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::EventIdsReplyArgs {
            ids: Some(create_ids(&mut builder, &self.ids)),
            next: self.next.map(|next| create_position(&mut builder, next)),
        };
        let table = fb::EventIdsReply::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<EventIdsReply, PayloadError> {
        let table: fb::EventIdsReply<'_> = root(bytes, 3)?;
        Ok(EventIdsReply { ids: ids(table.ids())?, next: table.next().map(position).transpose()? })
    }
}

impl Payload for RestoreEventIds {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::RestoreEventIdsArgs {
            table_id: Some(create_table_id(&mut builder, self.table)),
            cleared: self.cleared.0,
            ids: Some(create_ids(&mut builder, &self.ids)),
        };
        let table = fb::RestoreEventIds::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<RestoreEventIds, PayloadError> {
        let table: fb::RestoreEventIds<'_> = root(bytes, 3)?;
        let cleared = Revision(table.cleared());
        Ok(RestoreEventIds { table: table_id(table.table_id()), cleared, ids: ids(table.ids())? })
    }
}

impl Payload for IdsRestored {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = fb::IdsRestored::create(&mut builder, &fb::IdsRestoredArgs { last_hash: self.last_hash.0 });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<IdsRestored, PayloadError> {
        Ok(IdsRestored { last_hash: KeyHash(root::<fb::IdsRestored<'_>>(bytes, 1)?.last_hash()) })
    }
}

fn create_position<'a>(builder: &mut FlatBufferBuilder<'a>, at: IdPosition) -> WIPOffset<fb::IdPosition<'a>> {
    let (hash, digest) = at;
    let args = fb::IdPositionArgs { hash: hash.0, digest: Some(create_bytes(builder, &digest.0)) };
    fb::IdPosition::create(builder, &args)
}

fn position(table: fb::IdPosition<'_>) -> Result<IdPosition, PayloadError> {
    let digest =
        table.digest().bytes().try_into().map_err(|_| PayloadError::malformed("a digest has a wrong length"))?;
    Ok((KeyHash(table.hash()), EventDigest(digest)))
}

fn create_ids<'a>(builder: &mut FlatBufferBuilder<'a>, ids: &[HashedId]) -> WIPOffset<fb::HashedIds<'a>> {
    let records: Vec<u8> = ids.iter().flat_map(|(_, record)| record.to_bytes()).collect();
    let args = fb::HashedIdsArgs {
        hashes: Some(builder.create_vector_from_iter(ids.iter().map(|(hash, _)| hash.0))),
        records: Some(create_bytes(builder, &records)),
    };
    fb::HashedIds::create(builder, &args)
}

fn ids(table: fb::HashedIds<'_>) -> Result<Vec<HashedId>, PayloadError> {
    let hashes = table.hashes();
    let records = table.records().bytes();
    if hashes.len() > CALL_IDS_MAX {
        return Err(PayloadError::too_large("event ids of a call", hashes.len(), CALL_IDS_MAX));
    }
    expect_length("records", records.len(), hashes.len() * EventRecord::BYTES)?;
    let pairs = hashes.iter().zip(records.as_chunks().0);
    let ids: Option<Vec<_>> = pairs.map(|(hash, bytes)| Some((KeyHash(hash), EventRecord::of_bytes(bytes)?))).collect();
    ids.filter(|ids| ids.is_sorted()).ok_or_else(|| PayloadError::malformed("event ids are invalid, or out of order"))
}
