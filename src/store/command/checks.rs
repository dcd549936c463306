//! The entries of replica checks (`store::counting::checks`). They need format level 5.

use super::{COMMAND_FORMAT, CommandError, CommandReader, KIND_CHECK, KIND_DIVERGED, push_varint};
use crate::types::ids::{KeyHash, NamespaceId, ReplicaId};

/// An entry of replica checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckEntry {
    /// Each replica sends the leader a checksum of these counters.
    Range(CheckedRange),
    /// This replica has differed from a majority.
    Diverged(ReplicaId),
}

/// The counters of one table whose hashes are in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckedRange {
    /// Namespace and period.
    pub table: (NamespaceId, u64),
    /// The first hash.
    pub first: KeyHash,
    /// The last hash.
    pub last: KeyHash,
}

impl CheckEntry {
    /// The bytes of the entry.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let (kind, numbers) = match self {
            CheckEntry::Range(CheckedRange { table: (namespace, period), first, last }) => {
                (KIND_CHECK, vec![namespace.0.into(), period, first.0, last.0])
            }
            CheckEntry::Diverged(replica) => (KIND_DIVERGED, vec![replica.0]),
        };
        let mut entry = vec![COMMAND_FORMAT, kind];
        numbers.into_iter().for_each(|number| push_varint(&mut entry, number));
        entry
    }

    pub(super) fn read(kind: u8, mut rest: CommandReader<'_>) -> Result<CheckEntry, CommandError> {
        let entry = if kind == KIND_CHECK {
            let table = (NamespaceId(rest.count()?), rest.varint()?);
            CheckEntry::Range(CheckedRange { table, first: KeyHash(rest.varint()?), last: KeyHash(rest.varint()?) })
        } else {
            CheckEntry::Diverged(ReplicaId(rest.varint()?))
        };
        if rest.0.is_empty() { Ok(entry) } else { Err(CommandError("extra bytes after a replica check")) }
    }
}
