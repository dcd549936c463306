//! Event ids: the application names an increment, and it is applied only once within the id's TTL.
//!
//! An id belongs to its key and its table. Shards see only a digest of key and id.

use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_128;

use crate::error::ErrorCode;
use crate::ids::UnixSeconds;

/// The first 96 bits of the SHA-256 of a key and an event id. It is the same in every cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventDigest(pub [u8; EventDigest::BYTES]);

impl EventDigest {
    /// Its size.
    pub const BYTES: usize = 12;

    /// Hashes the length of the key (32 bits, little-endian), the key, and the id.
    #[must_use]
    pub fn of(key: &[u8], id: &[u8]) -> EventDigest {
        // Without SHA instructions, AWS-LC's vectorized assembly takes about 0.6 of the time of `sha2`. With them, `sha2`
        // uses them too, and needs no copy of the input.
        #[cfg(all(feature = "aws-lc", target_arch = "x86_64"))]
        if !std::arch::is_x86_feature_detected!("sha") {
            return EventDigest::with_aws_lc(key, id);
        }
        EventDigest::with_sha2(key, id)
    }

    fn with_sha2(key: &[u8], id: &[u8]) -> EventDigest {
        let length = (key.len() as u32).to_le_bytes();
        let hash = Sha256::new().chain_update(length).chain_update(key).chain_update(id).finalize();
        EventDigest(std::array::from_fn(|nth| hash[nth]))
    }

    #[cfg(all(feature = "aws-lc", target_arch = "x86_64"))]
    #[inline(never)]
    fn with_aws_lc(key: &[u8], id: &[u8]) -> EventDigest {
        use aws_lc_rs::digest::{SHA256, digest};
        const STACK_BYTES: usize = 256;

        // AWS-LC's incremental interface costs more than joining the parts.
        let parts = [&(key.len() as u32).to_le_bytes(), key, id];
        let hash = if parts.iter().map(|part| part.len()).sum::<usize>() <= STACK_BYTES {
            let mut input = [0; STACK_BYTES];
            let mut end = 0;
            for part in parts {
                input[end..end + part.len()].copy_from_slice(part);
                end += part.len();
            }
            digest(&SHA256, &input[..end])
        } else {
            digest(&SHA256, &parts.concat())
        };
        EventDigest(std::array::from_fn(|nth| hash.as_ref()[nth]))
    }
}

/// How the first copy of an event was decided. All later copies get the same verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum EventVerdict {
    /// Its delta was added.
    Counted = 1,
    /// The count would have left its bounds.
    OutOfBounds = 2,
    /// The count would have overflowed.
    Overflow = 3,
}

impl EventVerdict {
    /// The opposite of `as u8`.
    #[must_use]
    pub fn of_number(number: u8) -> Option<EventVerdict> {
        [Self::Counted, Self::OutOfBounds, Self::Overflow].into_iter().find(|verdict| *verdict as u8 == number)
    }

    /// The code in a reply.
    #[must_use]
    pub fn code(self) -> ErrorCode {
        match self {
            EventVerdict::Counted => ErrorCode::Ok,
            EventVerdict::OutOfBounds => ErrorCode::OutOfBounds,
            EventVerdict::Overflow => ErrorCode::Overflow,
        }
    }
}

/// A shard's outcome for one increment with an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventOutcome {
    /// The count of the key afterwards; 0 if the key does not exist.
    pub count: i64,
    /// Whether the id was stored. Otherwise nothing has changed.
    pub is_new: bool,
    /// The code of the [`EventVerdict`], [`ErrorCode::OtherContent`] if the first copy had another delta, or the
    /// reason why the event was not decided, such as [`ErrorCode::TooOld`].
    pub code: ErrorCode,
}

impl EventOutcome {
    /// How many numbers an outcome takes among the values of a reply.
    pub const WORDS: usize = 2;

    /// The count, and then twice the code, plus 1 if the id was new.
    #[must_use]
    pub fn to_words(self) -> [i64; Self::WORDS] {
        [self.count, (self.code as i64) << 1 | i64::from(self.is_new)]
    }

    /// The opposite of [`EventOutcome::to_words`]. Any other code becomes [`ErrorCode::Unknown`].
    #[must_use]
    pub fn of_words([count, flags]: [i64; Self::WORDS]) -> EventOutcome {
        let codes = [
            ErrorCode::Ok,
            ErrorCode::NoKey,
            ErrorCode::OutOfBounds,
            ErrorCode::Overflow,
            ErrorCode::OtherContent,
            ErrorCode::TooOld,
            ErrorCode::PeriodClosed,
            ErrorCode::OmitsGroup,
            ErrorCode::OmitsHeldKey,
        ];
        let code = codes.into_iter().find(|code| *code as i64 == flags >> 1).unwrap_or(ErrorCode::Unknown);
        EventOutcome { count, is_new: flags & 1 == 1, code }
    }
}

/// What is remembered of an event. It means the same in every cluster.
///
/// ```text
/// digest │ u32 deadline │ u24: verdict (bits 0 and 1), check of the delta (the rest)      little-endian
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventRecord {
    /// Names the event.
    pub digest: EventDigest,
    /// The last second since 1970 in which the id must be known.
    pub deadline: u32,
    /// How it was decided.
    pub verdict: EventVerdict,
    delta_check: u32,
}

impl EventRecord {
    /// Its encoded size.
    pub const BYTES: usize = EventDigest::BYTES + 7;
    /// The largest prime below 2²². Two deltas have the same check only if they differ by a multiple of it.
    const DELTA_MODULUS: i64 = 4_194_301;

    /// The tombstone of a key's forgotten ids: it *marks* the key as one that has lost an id in its period. It has the
    /// highest digest, which no event has, so it follows the key's ids, and it never expires. It is stored, divided,
    /// checked and backed up like an id.
    pub const MARKER: EventRecord = EventRecord {
        digest: EventDigest([u8::MAX; EventDigest::BYTES]),
        deadline: u32::MAX,
        verdict: EventVerdict::OutOfBounds,
        delta_check: 0,
    };

    /// The *flag* of a key that has had an event with a short TTL of its own in its period. It is an id that never
    /// expires, and only entries of format level 13 store it.
    #[must_use]
    pub fn short_ttl_flag(key: &[u8]) -> EventRecord {
        let hash = xxh3_128(key).to_le_bytes();
        EventRecord { digest: EventDigest(std::array::from_fn(|nth| hash[nth])), ..EventRecord::MARKER }
    }

    /// The record of a new event. An id whose deadline is after the year 2106 never expires.
    #[must_use]
    pub fn new(digest: EventDigest, delta: i64, verdict: EventVerdict, deadline: UnixSeconds) -> EventRecord {
        let deadline = u32::try_from(deadline.0).unwrap_or(u32::MAX);
        EventRecord { digest, deadline, verdict, delta_check: delta.rem_euclid(Self::DELTA_MODULUS) as u32 }
    }

    /// Makes the deadline later, for a restore. A counted event gets a deadline below the highest one, which clients'
    /// top-ups and corrections have, so that a restore can tell its ids from replayed ones.
    pub fn delay(&mut self, seconds: u32) {
        let deadline_max = u32::MAX - u32::from(self.verdict == EventVerdict::Counted);
        self.deadline = self.deadline.saturating_add(seconds).min(deadline_max);
    }

    /// Whether a copy with this delta passes for the same event.
    #[must_use]
    pub fn has_delta(self, delta: i64) -> bool {
        i64::from(self.delta_check) == delta.rem_euclid(Self::DELTA_MODULUS)
    }

    /// Its bytes in checkpoints and backups.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let word = u64::from(self.deadline) | (self.verdict as u64) << 32 | u64::from(self.delta_check) << 34;
        let mut bytes = [0; Self::BYTES];
        bytes[..EventDigest::BYTES].copy_from_slice(&self.digest.0);
        bytes[EventDigest::BYTES..].copy_from_slice(&word.to_le_bytes()[..7]);
        bytes
    }

    /// The opposite of [`EventRecord::to_bytes`]. `None` if the bytes have no verdict.
    #[must_use]
    pub fn of_bytes(bytes: &[u8; Self::BYTES]) -> Option<EventRecord> {
        let word = u64::from_le_bytes(*bytes.last_chunk()?) >> 8;
        Some(EventRecord {
            digest: EventDigest(*bytes.first_chunk()?),
            deadline: word as u32,
            verdict: EventVerdict::of_number((word >> 32) as u8 & 3)?,
            delta_check: (word >> 34) as u32,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_fixed_and_separates_key_and_id() {
        assert_eq!(EventDigest::of(b"acme", b"evt-81").0, [120, 156, 143, 142, 200, 177, 219, 21, 245, 96, 247, 19]);
        assert_ne!(EventDigest::of(b"ab", b"c"), EventDigest::of(b"a", b"bc"));
    }

    #[test]
    #[cfg(all(feature = "aws-lc", target_arch = "x86_64"))]
    fn both_implementations_give_the_same_digest() {
        use crate::limits::{EVENT_ID_BYTES_MAX, KEY_BYTES_MAX};

        let bytes: Vec<u8> = (0..=250).cycle().take(KEY_BYTES_MAX + EVENT_ID_BYTES_MAX).collect();
        for key_bytes in 0..=KEY_BYTES_MAX {
            for id_bytes in [0, 1, 36, EVENT_ID_BYTES_MAX] {
                let (key, id) = bytes[..key_bytes + id_bytes].split_at(key_bytes);
                assert_eq!(
                    EventDigest::with_aws_lc(key, id),
                    EventDigest::with_sha2(key, id),
                    "{key_bytes}, {id_bytes}"
                );
            }
        }
    }

    #[test]
    fn a_record_round_trips_and_tells_deltas_apart() {
        let deltas = [i64::MIN, -1, 0, 1, 1 << 22, 1 << 32, i64::MAX];
        for delta in deltas {
            let record = EventRecord::new(EventDigest([7; 12]), delta, EventVerdict::Overflow, UnixSeconds(1 << 32));
            assert_eq!((EventRecord::of_bytes(&record.to_bytes()), record.deadline), (Some(record), u32::MAX));
            assert_eq!(deltas.map(|other| record.has_delta(other)), deltas.map(|other| other == delta));
        }
        assert_eq!(EventRecord::of_bytes(&[0; EventRecord::BYTES]), None);
    }
}
