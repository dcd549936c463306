//! The entries of replica checks (`store::counting::checks`). They need format level 5.

use super::{
    COMMAND_FORMAT, CommandError, CommandReader, KIND_CHECK, KIND_DISPUTED, KIND_DIVERGED, KIND_ID_CHECK, KIND_SETTLED,
    push_varint,
};
use dkc_types::event::EventDigest;
use dkc_types::ids::{KeyHash, NamespaceId, ReplicaId};
use dkc_types::namespace::TableKey;

/// An entry of replica checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckEntry {
    /// Each replica sends the leader a checksum of these counters.
    Range(CheckedRange),
    /// This replica has differed from a majority.
    Diverged(ReplicaId),
    /// Replaces the shard's dispute. Needs format level 13.
    Disputed(Dispute),
    /// No suspect is left. Needs format level 13.
    Settled,
}

/// Two replicas have differed, and no majority has shown which one is correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dispute {
    /// Where they have differed.
    pub range: CheckedRange,
    /// Each stays a suspect until it has been compared with a majority.
    pub suspects: [Option<ReplicaId>; 2],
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

impl CheckedRange {
    fn push(self, entry: &mut Vec<u8>) {
        entry.push(self.ids.map_or(KIND_CHECK, |_| KIND_ID_CHECK));
        for number in [self.table.namespace.0.into(), self.table.period, self.first.0, self.last.0] {
            push_varint(entry, number);
        }
        entry.extend(self.ids.iter().flatten().flat_map(|digest| digest.0));
    }

    fn read(kind: u8, rest: &mut CommandReader<'_>) -> Result<CheckedRange, CommandError> {
        let table = TableKey { namespace: NamespaceId(rest.count()?), period: rest.varint()? };
        let (first, last) = (KeyHash(rest.varint()?), KeyHash(rest.varint()?));
        let ids = match kind {
            KIND_CHECK => None,
            KIND_ID_CHECK => Some([rest.event_digest()?, rest.event_digest()?]),
            _ => return Err(CommandError("a dispute about an unknown kind of range")),
        };
        Ok(CheckedRange { table, first, last, ids })
    }
}

impl CheckEntry {
    /// The bytes of the entry.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let mut entry = vec![COMMAND_FORMAT];
        match self {
            CheckEntry::Range(range) => range.push(&mut entry),
            CheckEntry::Diverged(replica) => {
                entry.push(KIND_DIVERGED);
                push_varint(&mut entry, replica.0);
            }
            CheckEntry::Disputed(Dispute { range, suspects }) => {
                entry.push(KIND_DISPUTED);
                range.push(&mut entry);
                suspects.into_iter().flatten().for_each(|suspect| push_varint(&mut entry, suspect.0));
            }
            CheckEntry::Settled => entry.push(KIND_SETTLED),
        }
        entry
    }

    pub(super) fn read(kind: u8, mut rest: CommandReader<'_>) -> Result<CheckEntry, CommandError> {
        let entry = match kind {
            KIND_DIVERGED => CheckEntry::Diverged(ReplicaId(rest.varint()?)),
            KIND_DISPUTED => {
                let range = CheckedRange::read(rest.byte().unwrap_or_default(), &mut rest)?;
                let first = ReplicaId(rest.varint()?);
                let second = if rest.0.is_empty() { None } else { Some(ReplicaId(rest.varint()?)) };
                CheckEntry::Disputed(Dispute { range, suspects: [Some(first), second] })
            }
            KIND_SETTLED => CheckEntry::Settled,
            _ => CheckEntry::Range(CheckedRange::read(kind, &mut rest)?),
        };
        if rest.0.is_empty() { Ok(entry) } else { Err(CommandError("extra bytes after a replica check")) }
    }
}
