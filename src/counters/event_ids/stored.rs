//! An event id in the map, and its 32 bytes in memory and in checkpoints.
//!
//! ```text
//!  0  u64 hash of the key, big-endian │ 8  EventRecord: digest, deadline, verdict │ 27  low 40 bits of the log index
//! ```

use xxhash_rust::xxh3::xxh3_64;

use dkc_types::event::{EventDigest, EventRecord};
use dkc_types::held_back::Jump;
use dkc_types::ids::{Index, KeyHash, UnixMillis, UnixSeconds};

/// An encoded [`StoredId`].
pub type IdBytes = [u8; 32];

/// An [`IdKey`] as numbers, which compare faster than bytes.
pub(super) type SortKey = (u64, u64, u32);

const RECORD_AT: usize = 8;
const DEADLINE_AT: usize = RECORD_AT + EventDigest::BYTES;
const INDEX_AT: usize = RECORD_AT + EventRecord::BYTES;
/// Indexes are compared modulo 2⁴⁰. A shard would need 35,000 entries a second to go round within a year.
const INDEX_MASK: u64 = (1 << 40) - 1;
/// No reader of the map is more entries behind than this.
const READER_LAG_MAX: u64 = 1 << 32;

/// The position of an id in its map. The ids of one key are neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdKey {
    /// The hash of the counter's key.
    pub hash: KeyHash,
    /// The digest of key and id.
    pub digest: EventDigest,
}

impl IdKey {
    /// The first position of any map.
    pub const FIRST: IdKey = IdKey::first_of(KeyHash(0));
    /// The last position of any map.
    pub const LAST: IdKey = IdKey::last_of(KeyHash(u64::MAX));

    /// The first position with this hash.
    #[must_use]
    pub const fn first_of(hash: KeyHash) -> IdKey {
        IdKey { hash, digest: EventDigest([0; EventDigest::BYTES]) }
    }

    /// The last position with this hash.
    #[must_use]
    pub const fn last_of(hash: KeyHash) -> IdKey {
        IdKey { hash, digest: EventDigest([u8::MAX; EventDigest::BYTES]) }
    }

    pub(super) fn of(bytes: &IdBytes) -> IdKey {
        IdKey { hash: KeyHash(u64::from_be_bytes(field(bytes, 0))), digest: EventDigest(field(bytes, RECORD_AT)) }
    }

    pub(crate) fn sort_key(self) -> SortKey {
        (self.hash.0, u64::from_be_bytes(field(&self.digest.0, 0)), u32::from_be_bytes(field(&self.digest.0, 8)))
    }
}

/// What a shard remembers of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredId {
    /// The hash of the counter's key.
    pub hash: KeyHash,
    /// The part that does not depend on the cluster.
    pub record: EventRecord,
    pub(super) index_bits: u64,
}

impl StoredId {
    /// An id that the entry at `index` has decided.
    #[must_use]
    pub fn new(hash: KeyHash, record: EventRecord, index: Index) -> StoredId {
        StoredId { hash, record, index_bits: index.0 & INDEX_MASK }
    }

    /// An id from a backup that lacks its key. It has the hash 0 and the index 0, and every shard keeps it.
    #[must_use]
    pub fn keyless(record: EventRecord) -> StoredId {
        StoredId::new(KeyHash(0), record, Index(0))
    }

    /// The marker that a sweep leaves. It has the index 0, so it is the same whichever sweep has come first.
    #[must_use]
    pub fn marker(hash: KeyHash) -> StoredId {
        StoredId::new(hash, EventRecord::MARKER, Index(0))
    }

    pub(super) fn is_keyless(self) -> bool {
        self == StoredId::keyless(self.record)
    }

    /// Its position in the map.
    #[must_use]
    pub fn key(self) -> IdKey {
        IdKey { hash: self.hash, digest: self.record.digest }
    }

    /// Whether an entry after `applied` has decided it. A marker stands for ids of any earlier entry.
    #[must_use]
    pub fn is_after(self, applied: Index) -> bool {
        (1..=READER_LAG_MAX).contains(&(self.index_bits.wrapping_sub(applied.0) & INDEX_MASK))
            && self != StoredId::marker(self.hash)
    }

    /// A hash of all its fields. Replicas of different versions compare sums of these, so it must never change.
    #[must_use]
    pub fn checksum(self) -> u64 {
        xxh3_64(&self.to_bytes())
    }

    /// Encodes it.
    #[must_use]
    pub fn to_bytes(self) -> IdBytes {
        let mut bytes = IdBytes::default();
        bytes[..RECORD_AT].copy_from_slice(&self.hash.0.to_be_bytes());
        bytes[RECORD_AT..INDEX_AT].copy_from_slice(&self.record.to_bytes());
        bytes[INDEX_AT..].copy_from_slice(&self.index_bits.to_le_bytes()[..5]);
        bytes
    }

    pub(super) fn of_bytes(bytes: &IdBytes) -> Option<StoredId> {
        let record = EventRecord::of_bytes(&field(bytes, RECORD_AT))?;
        let index_bits = u64::from_le_bytes(field(bytes, INDEX_AT - 3)) >> 24;
        Some(StoredId { hash: IdKey::of(bytes).hash, record, index_bits })
    }
}

pub(super) fn sort_key(bytes: &IdBytes) -> SortKey {
    IdKey::of(bytes).sort_key()
}

pub(super) fn deadline(bytes: &IdBytes) -> u32 {
    u32::from_le_bytes(field(bytes, DEADLINE_AT))
}

/// The deadline of an id, or a later time if the id is held back.
pub(super) fn release_time(bytes: &IdBytes, jump: Jump) -> u32 {
    let time = jump.release_time(UnixMillis(u64::from(deadline(bytes)) * 1_000));
    time.0.div_ceil(1_000).try_into().unwrap_or(u32::MAX)
}

/// Whether an id may be forgotten. The highest deadline stands for all later times, and is never due.
pub(super) fn is_due(deadline: u32, time: UnixSeconds) -> bool {
    u64::from(deadline) < time.0.min(u32::MAX.into())
}

#[inline]
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("the offsets are constants within the record")
}
