//! The calls of backup and restore.

use flatbuffers::{FlatBufferBuilder, ForwardsUOffset, Vector, WIPOffset};

use super::{Control, Payload, fb, finish};
use crate::client::{cluster, namespaces};
use crate::payload::{
    PayloadError, cluster_id, create_bytes, create_deadlines, deadlines, expect_length, integers, number, owned_keys,
    root,
};
use dkc_types::cluster::ClusterSettings;
use dkc_types::ids::{
    ClusterId, EntryId, FormatLevel, Index, KeyHash, NamespaceId, Revision, Sequence, SessionId, ShardId, Term,
    UnixMillis, UnixSeconds,
};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{KEY_BYTES_MAX, NAMESPACES_MAX, SESSION_NAME_BYTES_MAX, SESSIONS_LISTED_MAX};
use dkc_types::metering::Metering;
use dkc_types::namespace::{Namespace, Periods};
use dkc_types::session::{ClosedSession, InputProgress, SavedName};

/// A position among the keys of a table, which are ordered by hash and then by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RangePosition {
    /// The hash.
    pub hash: KeyHash,
    /// Empty, unless the position is between two keys with the same hash.
    pub key: Vec<u8>,
}

impl RangePosition {
    /// Before all keys with this hash.
    #[must_use]
    pub fn at(hash: KeyHash) -> RangePosition {
        RangePosition { hash, key: Vec::new() }
    }
}

/// A range read: the next keys of a table, from the shard that owns the first hash. It is linearizable, and the server
/// keeps no state for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadRange {
    /// Namespace and period.
    pub table: (NamespaceId, u64),
    /// The first position, inclusive.
    pub from: RangePosition,
    /// Only keys that begin with these bytes.
    pub prefix: Vec<u8>,
    /// Whether to omit the expired keys that are held back after a jump of the clock. A backup needs them.
    pub omits_held_back: bool,
}

/// The reply to [`ReadRange`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeReply {
    /// The shard.
    pub shard: ShardId,
    /// The last hash that it owns.
    pub last_hash: KeyHash,
    /// The last entry that it has applied.
    pub applied: EntryId,
    /// The periods that the table was created with.
    pub periods: Option<Periods>,
    /// The role of the table's namespace, which decides how its keys are hashed.
    pub metering: Metering,
    /// Whether that namespace lives in one shard, which decides that too.
    pub is_one_shard: bool,
    /// The last clear of the namespace that the shard has applied.
    pub cleared: Revision,
    /// All keys up to `next`. There may be none although more follow.
    pub keys: PackedKeys,
    /// The count of each key.
    pub counts: Vec<i64>,
    /// The deadline of each key. Empty if no key has one.
    pub deadlines: Vec<Option<UnixMillis>>,
    /// Where the next read begins. `None` at the end of the shard.
    pub next: Option<RangePosition>,
    /// The next table that the shard has.
    pub next_table: Option<(NamespaceId, u64)>,
    /// Whether there are event ids under the hashes that the read has covered.
    pub has_ids: bool,
}

impl RangeReply {
    /// Maximum number of keys in a reply.
    pub const KEYS_MAX: usize = 8_192;
    /// Maximum size of these keys together.
    pub const KEY_BYTES_MAX: usize = 256 << 10;
    /// Maximum size of an encoded reply.
    pub const BYTES_MAX: usize = Self::KEY_BYTES_MAX + Self::KEYS_MAX * 20 + 2 * KEY_BYTES_MAX;

    /// The last hash that the read has covered, wholly or in part.
    #[must_use]
    pub fn last_hash_read(&self) -> KeyHash {
        match &self.next {
            None => self.last_hash,
            Some(next) if next.key.is_empty() => KeyHash(next.hash.0.saturating_sub(1)),
            Some(next) => next.hash,
        }
    }
}

/// Reads what a backup needs from the meta shard, with some of the session names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadFullCatalog {
    /// Only names after this name.
    pub after: Vec<u8>,
    /// The highest format level that the client knows. A cluster with a higher one refuses the call.
    pub level: FormatLevel,
}

impl Default for ReadFullCatalog {
    fn default() -> ReadFullCatalog {
        ReadFullCatalog::after(Vec::new())
    }
}

impl ReadFullCatalog {
    /// Reads the session names after this one.
    #[must_use]
    pub fn after(name: Vec<u8>) -> ReadFullCatalog {
        ReadFullCatalog { after: name, level: FormatLevel::NEWEST }
    }
}

/// The reply to [`ReadFullCatalog`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CatalogReply {
    /// The cluster.
    pub cluster: ClusterId,
    /// The seed with which it hashes keys.
    pub routing_seed: u64,
    /// The last entry that the meta shard has applied.
    pub applied: EntryId,
    /// The cluster's time, if it is known.
    pub time: Option<UnixSeconds>,
    /// The settings of the cluster.
    pub settings: ClusterSettings,
    /// The last number that was given to a namespace.
    pub last_namespace: NamespaceId,
    /// The namespaces. Empty unless `is_last`.
    pub namespaces: Vec<Namespace>,
    /// The last session that was opened.
    pub last_session: SessionId,
    /// Up to [`SESSIONS_LISTED_MAX`] names, in ascending order.
    pub names: Vec<SavedName>,
    /// Whether there are no further names.
    pub is_last: bool,
}

impl CatalogReply {
    /// Maximum size of an encoded reply.
    pub const BYTES_MAX: usize = (SESSIONS_LISTED_MAX + NAMESPACES_MAX) * (SESSION_NAME_BYTES_MAX + 96);
}

/// Adds the session names of a backup. Names that exist stay as they are. One that is in doubt is added as expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreNames {
    /// The session of the restore. Names are added only while it is open, so a late attempt revives no forgotten name.
    pub session: SessionId,
    /// Up to [`SESSIONS_LISTED_MAX`] names. They get new sessions.
    pub names: Vec<SavedName>,
}

/// Makes the time windows of namespaces forget all increases so far. Otherwise restored counts would look like a trend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResetWindows {
    /// The namespaces.
    pub namespaces: Vec<NamespaceId>,
}

impl Control for ReadRange {
    type Reply = RangeReply;
}

impl Control for ReadFullCatalog {
    type Reply = CatalogReply;
}

impl Control for RestoreNames {
    type Reply = ();
}

impl Control for ResetWindows {
    type Reply = ();
}

impl Payload for ReadRange {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::ReadRangeArgs {
            table_id: Some(create_table_id(&mut builder, self.table)),
            from: Some(create_position(&mut builder, &self.from)),
            prefix: Some(create_bytes(&mut builder, &self.prefix)),
            omits_held_back: self.omits_held_back,
        };
        let table = fb::ReadRange::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ReadRange, PayloadError> {
        let table: fb::ReadRange<'_> = root(bytes, 3)?;
        let prefix = limited(table.prefix(), "bytes of a prefix", KEY_BYTES_MAX)?;
        Ok(ReadRange {
            table: table_id(table.table_id()),
            from: position(table.from())?,
            prefix,
            omits_held_back: table.omits_held_back(),
        })
    }
}

impl Payload for RangeReply {
    fn encode(&self) -> Vec<u8> {
        let mut builder =
            FlatBufferBuilder::with_capacity(self.keys.size_bytes() + 8 * self.counts.len() + 2 * KEY_BYTES_MAX);
        let (period_seconds, periods_kept) = Periods::numbers(self.periods);
        let args = fb::RangeReplyArgs {
            shard: self.shard.0,
            last_hash: self.last_hash.0,
            applied_term: self.applied.term.0,
            applied_index: self.applied.index.0,
            period_seconds,
            periods_kept,
            cleared: self.cleared.0,
            keys: Some(create_bytes(&mut builder, &self.keys.bytes)),
            key_ends: Some(builder.create_vector(&self.keys.ends)),
            counts: Some(builder.create_vector(&self.counts)),
            deadlines: create_deadlines(&mut builder, &self.deadlines),
            next: self.next.as_ref().map(|next| create_position(&mut builder, next)),
            next_table: self.next_table.map(|next| create_table_id(&mut builder, next)),
            has_ids: self.has_ids,
            metering: fb::Metering(self.metering as u8),
            is_one_shard: self.is_one_shard,
        };
        let table = fb::RangeReply::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<RangeReply, PayloadError> {
        let table: fb::RangeReply<'_> = root(bytes, 3)?;
        let keys = owned_keys(table.keys(), table.key_ends(), RangeReply::KEYS_MAX)?;
        expect_length("counts", table.counts().len(), keys.len())?;
        Ok(RangeReply {
            shard: ShardId(table.shard()),
            last_hash: KeyHash(table.last_hash()),
            applied: EntryId { term: Term(table.applied_term()), index: Index(table.applied_index()) },
            periods: Periods::of_numbers(table.period_seconds(), table.periods_kept()),
            metering: namespaces::decode_metering(table.metering().0)?,
            is_one_shard: table.is_one_shard(),
            cleared: Revision(table.cleared()),
            deadlines: deadlines(table.deadlines(), keys.len())?,
            keys,
            counts: integers(table.counts()),
            next: table.next().map(position).transpose()?,
            next_table: table.next_table().map(table_id),
            has_ids: table.has_ids(),
        })
    }
}

impl Payload for ReadFullCatalog {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let after = Some(create_bytes(&mut builder, &self.after));
        let knows_metering = self.level >= FormatLevel::METERING;
        let args = fb::ReadCatalogArgs { after, knows_closed_periods: true, knows_metering, level: self.level.0 };
        let table = fb::ReadCatalog::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ReadFullCatalog, PayloadError> {
        let table: fb::ReadCatalog<'_> = root(bytes, 1)?;
        let after = limited(table.after(), "bytes of a session name", SESSION_NAME_BYTES_MAX)?;
        let level = match table.level() {
            0 if table.knows_metering() => FormatLevel::METERING,
            level => FormatLevel(level),
        };
        Ok(ReadFullCatalog { after, level })
    }
}

impl Payload for CatalogReply {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::CatalogReplyArgs {
            cluster_id: Some(create_bytes(&mut builder, &self.cluster.0.to_le_bytes())),
            routing_seed: self.routing_seed,
            applied_term: self.applied.term.0,
            applied_index: self.applied.index.0,
            time: self.time.unwrap_or_default().0,
            settings: Some(cluster::create_settings(&mut builder, &self.settings)),
            last_namespace: self.last_namespace.0,
            namespaces: Some(namespaces::create_reply(&mut builder, &self.namespaces)),
            last_session: self.last_session.0,
            names: Some(create_names(&mut builder, &self.names)),
            is_last: self.is_last,
        };
        let table = fb::CatalogReply::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<CatalogReply, PayloadError> {
        let table: fb::CatalogReply<'_> = root(bytes, 3 + NAMESPACES_MAX + SESSIONS_LISTED_MAX)?;
        Ok(CatalogReply {
            cluster: cluster_id(table.cluster_id())?,
            routing_seed: table.routing_seed(),
            applied: EntryId { term: Term(table.applied_term()), index: Index(table.applied_index()) },
            time: (table.time() > 0).then(|| UnixSeconds(table.time())),
            settings: cluster::decode_settings(table.settings()),
            last_namespace: NamespaceId(table.last_namespace()),
            namespaces: namespaces::decode_reply(table.namespaces())?,
            last_session: SessionId(table.last_session()),
            names: table.names().iter().map(saved_name).collect::<Result<_, _>>()?,
            is_last: table.is_last(),
        })
    }
}

impl Payload for RestoreNames {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args =
            fb::RestoreNamesArgs { session: self.session.0, names: Some(create_names(&mut builder, &self.names)) };
        let table = fb::RestoreNames::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<RestoreNames, PayloadError> {
        let table: fb::RestoreNames<'_> = root(bytes, 1 + SESSIONS_LISTED_MAX)?;
        let names = table.names().iter().map(saved_name).collect::<Result<_, _>>()?;
        Ok(RestoreNames { session: SessionId(table.session()), names })
    }
}

impl Payload for ResetWindows {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let namespaces = Some(builder.create_vector_from_iter(self.namespaces.iter().map(|id| id.0)));
        let table = fb::ResetWindows::create(&mut builder, &fb::ResetWindowsArgs { namespaces });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ResetWindows, PayloadError> {
        let namespaces = root::<fb::ResetWindows<'_>>(bytes, 1)?.namespaces();
        // With the default namespace.
        if namespaces.len() > NAMESPACES_MAX + 1 {
            return Err(PayloadError::too_large("namespaces", namespaces.len(), NAMESPACES_MAX + 1));
        }
        Ok(ResetWindows { namespaces: namespaces.iter().map(NamespaceId).collect() })
    }
}

fn limited(bytes: Option<Vector<'_, u8>>, what: &str, length_max: usize) -> Result<Vec<u8>, PayloadError> {
    match bytes.map_or(&[][..], |bytes| bytes.bytes()) {
        bytes if bytes.len() > length_max => Err(PayloadError::too_large(what, bytes.len(), length_max)),
        bytes => Ok(bytes.to_vec()),
    }
}

pub(super) fn create_table_id<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    (namespace, period): (NamespaceId, u64),
) -> WIPOffset<fb::TableId<'a>> {
    fb::TableId::create(builder, &fb::TableIdArgs { namespace: namespace.0, period })
}

pub(super) fn table_id(table: fb::TableId<'_>) -> (NamespaceId, u64) {
    (NamespaceId(table.namespace()), table.period())
}

fn create_position<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    position: &RangePosition,
) -> WIPOffset<fb::RangePosition<'a>> {
    let args = fb::RangePositionArgs { hash: position.hash.0, key: Some(create_bytes(builder, &position.key)) };
    fb::RangePosition::create(builder, &args)
}

fn position(table: fb::RangePosition<'_>) -> Result<RangePosition, PayloadError> {
    Ok(RangePosition { hash: KeyHash(table.hash()), key: limited(table.key(), "bytes of a key", KEY_BYTES_MAX)? })
}

fn create_names<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    names: &[SavedName],
) -> WIPOffset<Vector<'a, ForwardsUOffset<fb::SavedName<'a>>>> {
    let create = |saved: &SavedName| {
        let input = saved.closed.and_then(|closed| closed.input);
        let args = fb::SavedNameArgs {
            name: Some(create_bytes(builder, &saved.name)),
            session: saved.session.0,
            is_closed: saved.closed.is_some(),
            progress: saved.closed.map_or(0, |closed| closed.progress.0),
            tracks_input: input.is_some(),
            input_digest: input.unwrap_or_default().digest,
            is_complete: input.unwrap_or_default().is_complete,
        };
        fb::SavedName::create(builder, &args)
    };
    let names: Vec<_> = names.iter().map(create).collect();
    builder.create_vector(&names)
}

fn saved_name(table: fb::SavedName<'_>) -> Result<SavedName, PayloadError> {
    let name = limited(Some(table.name()), "bytes of a session name", SESSION_NAME_BYTES_MAX)?;
    if name.is_empty() {
        return Err(PayloadError::malformed("a session name is empty"));
    }
    let input = InputProgress { digest: table.input_digest(), is_complete: table.is_complete() };
    let closed =
        ClosedSession { progress: Sequence(number(table.progress())?), input: table.tracks_input().then_some(input) };
    Ok(SavedName { name, session: SessionId(table.session()), closed: table.is_closed().then_some(closed) })
}
