//! The entries of replica checks (`store::counting::checks`). They need format level 5.

use super::{COMMAND_FORMAT, CommandError, CommandReader, KIND_CHECK, KIND_DIVERGED, KIND_ID_CHECK, push_varint};
use crate::types::event::EventDigest;
use crate::types::ids::{KeyHash, NamespaceId, ReplicaId};
use crate::types::namespace::TableKey;

/// An entry of replica checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckEntry {
    /// Each replica sends the leader a checksum of these counters.
    Range(CheckedRange),
    /// This replica has differed from a majority.
    Diverged(ReplicaId),
}

/// The counters or the event ids of one table whose hashes are in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckedRange {
    /// Namespace and period.
    pub table: TableKey,
    /// The first hash.
    pub first: KeyHash,
    /// The last hash.
    pub last: KeyHash,
    /// For event ids: the first digest of the first hash, and the last digest of the last hash. One hash may have
    /// millions of ids. Needs format level 7.
    pub ids: Option<[EventDigest; 2]>,
}

impl CheckEntry {
    /// The bytes of the entry.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let (kind, numbers) = match self {
            CheckEntry::Range(CheckedRange { table: TableKey { namespace, period }, first, last, ids }) => {
                (ids.map_or(KIND_CHECK, |_| KIND_ID_CHECK), vec![namespace.0.into(), period, first.0, last.0])
            }
            CheckEntry::Diverged(replica) => (KIND_DIVERGED, vec![replica.0]),
        };
        let mut entry = vec![COMMAND_FORMAT, kind];
        numbers.into_iter().for_each(|number| push_varint(&mut entry, number));
        if let CheckEntry::Range(CheckedRange { ids: Some(digests), .. }) = self {
            entry.extend(digests.iter().flat_map(|digest| digest.0));
        }
        entry
    }

    pub(super) fn read(kind: u8, mut rest: CommandReader<'_>) -> Result<CheckEntry, CommandError> {
        let entry = if kind == KIND_DIVERGED {
            CheckEntry::Diverged(ReplicaId(rest.varint()?))
        } else {
            let table = TableKey { namespace: NamespaceId(rest.count()?), period: rest.varint()? };
            let (first, last) = (KeyHash(rest.varint()?), KeyHash(rest.varint()?));
            let ids = if kind == KIND_ID_CHECK { Some([rest.event_digest()?, rest.event_digest()?]) } else { None };
            CheckEntry::Range(CheckedRange { table, first, last, ids })
        };
        if rest.0.is_empty() { Ok(entry) } else { Err(CommandError("extra bytes after a replica check")) }
    }
}
