//! The calls that ask all shards about closings: which periods are closed, and how many holds a closing waits for.

use std::collections::BTreeMap;

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, fb, finish};
use crate::client::namespaces::{decode_closing, encode_closing};
use crate::payload::{PayloadError, expect_length, root};
use dkc_mutant::mutant;
use dkc_types::closing::Closing;
use dkc_types::ids::{NamespaceId, Revision, UnixSeconds};
use dkc_types::limits::NAMESPACES_MAX;

/// Reads the closings that all shards have applied. The meta shard may know newer ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadClosings;

/// The closings in a shard's list of namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClosingList {
    /// The revision of that list.
    pub revision: Revision,
    /// Without the namespaces that were never closed.
    pub closings: BTreeMap<NamespaceId, Closing>,
}

impl ClosingList {
    /// Maximum size when encoded.
    pub const BYTES_MAX: usize = NAMESPACES_MAX * (size_of::<u32>() + size_of::<fb::Closing>()) + 64;

    /// The closing of a namespace.
    #[must_use]
    pub fn of(&self, id: NamespaceId) -> Closing {
        self.closings.get(&id).copied().unwrap_or_default()
    }
}

impl Control for ReadClosings {
    type Reply = ClosingList;

    fn combine(first: ClosingList, next: ClosingList) -> ClosingList {
        if (next.revision < first.revision) != mutant!("backups-trust-the-newest-shard") { next } else { first }
    }
}

impl Payload for ReadClosings {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Result<ReadClosings, PayloadError> {
        Ok(ReadClosings)
    }
}

impl Payload for ClosingList {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::ClosingListArgs {
            revision: self.revision.0,
            namespaces: Some(builder.create_vector_from_iter(self.closings.keys().map(|id| id.0))),
            closings: Some(builder.create_vector_from_iter(self.closings.values().map(encode_closing))),
        };
        let table = fb::ClosingList::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ClosingList, PayloadError> {
        let table: fb::ClosingList<'_> = root(bytes, 1)?;
        let (ids, closings) = (table.namespaces(), table.closings());
        expect_length("closings", closings.len(), ids.len())?;
        let closings = ids.iter().map(NamespaceId).zip(closings.iter().map(decode_closing)).collect();
        Ok(ClosingList { revision: Revision(table.revision()), closings })
    }
}

/// Counts the holds in the closing periods of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CountHolds {
    /// The namespace.
    pub namespace: NamespaceId,
    /// Only periods that begin up to this time count.
    pub through: UnixSeconds,
}

/// The holds that a closing waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemainingHolds {
    /// The oldest list of namespaces in any shard. A shard counts by the closing in its own list.
    pub revision: Revision,
    /// Their number.
    pub holds: u64,
    /// Their latest deadline.
    pub until: UnixSeconds,
}

impl RemainingHolds {
    /// A shard looks at the deadlines of this many holds. If it has more, `until` may be too early.
    pub const DEADLINES_MAX: usize = 16_384;
}

impl Control for CountHolds {
    type Reply = RemainingHolds;

    fn combine(first: RemainingHolds, next: RemainingHolds) -> RemainingHolds {
        RemainingHolds {
            revision: first.revision.min(next.revision),
            holds: first.holds.saturating_add(next.holds),
            until: first.until.max(next.until),
        }
    }
}

impl Payload for CountHolds {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::CountHoldsArgs { namespace: self.namespace.0, through: self.through.0 };
        let table = fb::CountHolds::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<CountHolds, PayloadError> {
        let table: fb::CountHolds<'_> = root(bytes, 1)?;
        Ok(CountHolds { namespace: NamespaceId(table.namespace()), through: UnixSeconds(table.through()) })
    }
}

impl Payload for RemainingHolds {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::RemainingHoldsArgs { revision: self.revision.0, holds: self.holds, until: self.until.0 };
        let table = fb::RemainingHolds::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<RemainingHolds, PayloadError> {
        let table: fb::RemainingHolds<'_> = root(bytes, 1)?;
        Ok(RemainingHolds {
            revision: Revision(table.revision()),
            holds: table.holds(),
            until: UnixSeconds(table.until()),
        })
    }
}
