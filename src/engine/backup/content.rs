//! What a backup file holds, as plain values, and how they are encoded.

use std::collections::BTreeMap;

use crate::sessions::registry::SessionRegistry;
use dkc_cluster::codec::{DecodeError, Encode, Reader};
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::calendar::Calendars;
use dkc_types::closing::Closing;
use dkc_types::cluster::ClusterSettings;
use dkc_types::ids::{
    ClusterId, EntryId, Index, KeyHash, NamespaceId, NodeId, Revision, SessionId, ShardId, Term, UnixMillis,
    UnixSeconds,
};
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::{Namespace, NamespaceList, PartScope, TableKey};
use dkc_types::operation::KeyState;
use dkc_types::quota::Quota;
use dkc_types::session::SavedName;
use dkc_types::user::User;
use dkc_wire::calls::restores::RestoreRecord;

/// Where a file comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster that had the counts.
    pub cluster: ClusterId,
    /// The seed with which that cluster hashes keys. The hashes in the file depend on it.
    pub routing_seed: u64,
    /// The stopped node that was salvaged. `None` for a backup of a running cluster.
    pub salvaged: Option<NodeId>,
}

/// How current the state of a shard is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freshness {
    /// The last log entry that is included. A backup of a running cluster may also include later ones.
    pub last: EntryId,
    /// The last of these entries that is known to be committed.
    pub committed: Index,
    /// How many entries up to `last` were lost to damage.
    pub entries_lost: u64,
    /// Whether damage may have taken further entries, of which nothing is known.
    pub may_lack_more: bool,
    /// Everything that was acknowledged before this time is included. `None` if no such time is known.
    pub complete_before: Option<UnixSeconds>,
}

impl Freshness {
    /// The state of a running shard that has applied this entry.
    #[must_use]
    pub fn of_applied(last: EntryId, complete_before: Option<UnixSeconds>) -> Freshness {
        Freshness { last, committed: last.index, complete_before, ..Freshness::default() }
    }

    /// Whether it has every entry up to its last.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.entries_lost == 0 && self.last.index > Index(0)
    }

    /// Whether it has more committed entries than another state has entries at all. Then it is better despite a lower
    /// term.
    #[must_use]
    pub fn certainly_has_more_than(&self, other: &Freshness) -> bool {
        self.committed.0.saturating_sub(self.entries_lost) > other.rank().1.0
    }

    /// Orders the states of one hash range: the greatest is the newest. The term comes first, because a deposed leader
    /// can have a longer log that lacks acknowledged entries.
    #[must_use]
    pub fn rank(&self) -> (Term, Index) {
        let term = if mutant!("sources-ranked-by-index") { Term(0) } else { self.last.term };
        (term, Index(self.last.index.0.saturating_sub(self.entries_lost)))
    }
}

/// A range of hashes. The blocks that follow it in the file have all its keys, of all tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// Its first hash.
    pub first: KeyHash,
    /// Its last hash.
    pub last: KeyHash,
    /// The shard that owned it, for messages.
    pub shard: ShardId,
    /// How current its counts are.
    pub freshness: Freshness,
    /// The newest session that has counted in a salvaged shard. 0 in a backup of a running cluster.
    pub last_session: SessionId,
    /// The namespaces that a salvaged shard knew. Empty in a backup of a running cluster.
    pub namespaces: NamespaceList,
    /// The newest list that a salvaged shard knew to be committed. A file has it only if the shard knew a closing.
    pub committed_list: Revision,
    /// The closings in that list. A file has them under the same condition.
    pub committed_closings: BTreeMap<NamespaceId, Closing>,
    /// How many replicas of a salvaged shard are a majority of its voters; 0 if this replica was not one of them, or
    /// that is unknown. A file has it under the same condition.
    pub quorum: u8,
}

/// The counters of one namespace and period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Table {
    /// The namespace and the period.
    pub scope: PartScope,
    /// The last clear of the namespace that the shard had applied. A later clear has deleted these counters.
    pub cleared: Revision,
}

/// Some keys of one table and range, in no particular order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// The table.
    pub table: Table,
    /// The keys.
    pub keys: PackedKeys,
    /// The count of each key.
    pub counts: Vec<i64>,
    /// The deadline of each key. Empty if no key has one.
    pub deadlines: Vec<Option<UnixMillis>>,
}

impl Block {
    /// Each key with its count and deadline.
    pub fn rows(&self) -> impl Iterator<Item = (&[u8], KeyState)> {
        (0..self.keys.len()).map(|position| self.row(position))
    }

    /// The key at a position, with its count and deadline.
    ///
    /// # Panics
    /// If there are not as many keys.
    #[must_use]
    pub fn row(&self, position: usize) -> (&[u8], KeyState) {
        let deadline = self.deadlines.get(position).copied().flatten();
        (self.keys.key(position), KeyState { count: self.counts[position], deadline })
    }

    /// Adds a key.
    pub fn push(&mut self, key: &[u8], state: KeyState) {
        if state.deadline.is_some() || !self.deadlines.is_empty() {
            self.deadlines.resize(self.counts.len(), None);
            self.deadlines.push(state.deadline);
        }
        self.keys.push(key);
        self.counts.push(state.count);
    }
}

/// What the meta shard stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// How current it is.
    pub freshness: Freshness,
    /// The settings of the cluster.
    pub settings: ClusterSettings,
    /// The memory quotas, by pattern.
    pub quotas: Vec<Quota>,
    /// The last number that was given to a namespace. A number up to it that is not in `namespaces` was dropped.
    pub last_namespace: NamespaceId,
    /// The namespaces, without the default one.
    pub namespaces: Vec<Namespace>,
    /// Their calendars.
    pub calendars: Calendars,
    /// The periods that expired while the file was written. Their blocks are incomplete.
    pub expired: Vec<TableKey>,
    /// The last session that was opened.
    pub last_session: SessionId,
    /// The session names, in ascending order.
    pub names: Vec<SavedName>,
    /// The users, with the hashes of their tokens. `None` if the writer was not allowed to read them.
    pub users: Option<Vec<User>>,
    /// The restores that the cluster had records of.
    pub restores: Vec<SavedRestore>,
}

/// What a backup keeps of the record of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedRestore {
    /// Its id.
    pub id: u64,
    /// Hashes of the ids of the clusters whose counts it has brought.
    pub clusters: Vec<u64>,
}

impl From<&RestoreRecord> for SavedRestore {
    fn from(record: &RestoreRecord) -> SavedRestore {
        SavedRestore { id: record.id, clusters: record.clusters.iter().copied().collect() }
    }
}

impl Catalog {
    /// The catalog of a stopped replica of the meta shard. Its open sessions are in doubt.
    #[must_use]
    pub fn of_replica(freshness: Freshness, cluster: &ClusterState, registry: &SessionRegistry) -> Catalog {
        let calendar = |one: &Namespace| Some((one.id, cluster.namespaces().calendars().get(&one.id)?.clone()));
        Catalog {
            freshness,
            settings: *cluster.settings(),
            quotas: cluster.quotas().quotas.clone(),
            last_namespace: cluster.namespaces().last(),
            namespaces: cluster.namespaces().staying().cloned().collect(),
            calendars: cluster.namespaces().staying().filter_map(calendar).collect(),
            expired: Vec::new(),
            last_session: registry.last_session(),
            names: registry.saved_names(&[]).collect(),
            users: Some(cluster.users().all().to_vec()),
            restores: Vec::new(),
        }
    }
}

/// What is known once a whole file has been written or read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Number of blocks.
    pub blocks: u64,
    /// Number of keys in all blocks.
    pub keys: u64,
    /// Number of event ids.
    pub ids: u64,
    /// Size of the file.
    pub bytes: u64,
    /// A checksum of the whole file.
    pub digest: u64,
}

impl Encode for Header {
    fn put(&self, out: &mut Vec<u8>) {
        (self.cluster.0 as u64, (self.cluster.0 >> 64) as u64).put(out);
        self.routing_seed.put(out);
        self.salvaged.put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<Header, DecodeError> {
        let (low, high) = <(u64, u64)>::take(rest)?;
        let cluster = ClusterId(u128::from(high) << 64 | u128::from(low));
        Ok(Header { cluster, routing_seed: Encode::take(rest)?, salvaged: Encode::take(rest)? })
    }
}

impl Encode for Freshness {
    fn put(&self, out: &mut Vec<u8>) {
        (self.last.term, self.last.index.0).put(out);
        self.committed.0.put(out);
        (self.entries_lost, self.may_lack_more).put(out);
        self.complete_before.map(|time| time.0).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<Freshness, DecodeError> {
        Ok(Freshness {
            last: EntryId { term: Encode::take(rest)?, index: Index(Encode::take(rest)?) },
            committed: Index(Encode::take(rest)?),
            entries_lost: Encode::take(rest)?,
            may_lack_more: Encode::take(rest)?,
            complete_before: <Option<u64> as Encode>::take(rest)?.map(UnixSeconds),
        })
    }
}

/// Without what is known to be committed, which only some kinds of envelopes have.
impl Encode for Range {
    fn put(&self, out: &mut Vec<u8>) {
        (self.first.0, self.last.0).put(out);
        self.shard.put(out);
        self.freshness.put(out);
        self.last_session.0.put(out);
        self.namespaces.put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<Range, DecodeError> {
        Ok(Range {
            first: KeyHash(Encode::take(rest)?),
            last: KeyHash(Encode::take(rest)?),
            shard: Encode::take(rest)?,
            freshness: Encode::take(rest)?,
            last_session: SessionId(Encode::take(rest)?),
            namespaces: Encode::take(rest)?,
            ..Range::default()
        })
    }
}

/// Without the quotas, the calendars, the names, the users and the restores, which have envelopes of their own.
impl Encode for Catalog {
    fn put(&self, out: &mut Vec<u8>) {
        self.freshness.put(out);
        self.settings.put(out);
        self.last_namespace.put(out);
        self.namespaces.put(out);
        self.expired.put(out);
        self.last_session.0.put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<Catalog, DecodeError> {
        Ok(Catalog {
            freshness: Encode::take(rest)?,
            settings: Encode::take(rest)?,
            last_namespace: Encode::take(rest)?,
            namespaces: Encode::take(rest)?,
            expired: Encode::take(rest)?,
            last_session: SessionId(Encode::take(rest)?),
            ..Catalog::default()
        })
    }
}

impl Encode for SavedRestore {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.clusters.put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<SavedRestore, DecodeError> {
        Ok(SavedRestore { id: Encode::take(rest)?, clusters: Encode::take(rest)? })
    }
}
