//! The content of a checkpoint's envelopes: rkyv archives of plain numbers and vectors of them.
//!
//! Data is stored in columns, not rows: a vector is checked by its bounds alone, and equal neighbours compress well.
//! Decoding an archive proves only that its vectors lie within it. Code that restores state from an archive must check
//! their content.
//!
//! A is the last log entry that was applied when the checkpoint began, B when its last page was copied; see
//! `store::checkpoint`.

use rkyv::rancor::Error;
use rkyv::{Archive, Deserialize, Serialize};

/// The first archive of a checkpoint: where replay begins (A), and all small values as of A.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointHeader {
    /// Index of A.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// First and last key hash of the shard's range.
    pub range: [u64; 2],
    /// The shard's epoch.
    pub epoch: u64,
    /// Index of the entry that holds the configuration in force at A.
    pub configured_at: u64,
    /// That configuration, encoded as in its entry.
    pub configuration: Vec<u8>,
    /// The secret that determines the order of keys whose hashes collide.
    pub secret: [u64; 2],
    /// Sessions up to this id had expired.
    pub mark: u64,
    /// The meta shard: log time, microseconds.
    pub log_time: u64,
    /// The meta shard: the last session that was opened.
    pub last_session: u64,
    /// The meta shard: the cluster map, encoded as in the log.
    pub map: Vec<u8>,
}

/// Part of the deduplication table: what is remembered of requests, by session in ascending order. A session that is
/// too large for one archive continues in the next.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct DedupPiece {
    /// By session: its id.
    pub sessions: Vec<u64>,
    /// The epoch of its current opening.
    pub epochs: Vec<u32>,
    /// The client has had the answers to requests up to this number.
    pub acked_up_to: Vec<u64>,
    /// How many of the records belong to it.
    pub record_counts: Vec<u32>,
    /// By record: the request's number.
    pub sequences: Vec<u64>,
    /// Digest of the request's content.
    pub digests: Vec<u64>,
    /// Index of the entry that decided its outcome.
    pub indexes: Vec<u64>,
    /// The outcome: 0 applied, 1 applied with details, 2 fenced.
    pub outcomes: Vec<u8>,
    /// Position of the request's first increment in the entry; 0 if fenced.
    pub first_positions: Vec<u32>,
    /// Number of its increments; 0 if fenced.
    pub increments: Vec<u32>,
    /// By outcome with details: 0 if its increments are the whole request, else 1 plus the number of positions that
    /// follow.
    pub position_counts: Vec<u32>,
    /// How many increments overflowed.
    pub overflowed_counts: Vec<u32>,
    /// How many new counts are remembered.
    pub value_counts: Vec<u32>,
    /// Positions of the increments in the original requests.
    pub positions: Vec<u32>,
    /// Positions of the increments that overflowed.
    pub overflowed: Vec<u32>,
    /// New counts.
    pub values: Vec<i64>,
}

/// One page of the counter table: which part of the table it covers, the last entry that had been applied to it, and
/// its counters.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct PagePiece {
    /// Hash prefix and depth of the page. For a page of colliding keys, those of the group that it belongs to.
    pub position: u64,
    /// See `position`.
    pub depth: u32,
    /// 1 if the page holds keys whose hashes collide, which a second hash orders.
    pub crowded: u8,
    /// Prefix and depth of the second hash that such a page covers.
    pub second: u64,
    /// See `second`.
    pub second_depth: u32,
    /// Index of the last entry that had been applied when the page was copied (a in `store::checkpoint`).
    pub applied: u64,
    /// By counter: length of the key. Lengths and not end offsets, because equal ones compress to almost nothing.
    pub key_lengths: Vec<u16>,
    /// The keys, one after another.
    pub keys: Vec<u8>,
    /// The counts.
    pub counts: Vec<i64>,
}

/// A page in which a key has a deadline. From format level 6 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadlinePagePiece {
    /// The page without its deadlines.
    pub page: PagePiece,
    /// By counter: its deadline in milliseconds since 1970, or [`NO_DEADLINE`]. From format level 12 on, a deadline
    /// may have the bit [`HAS_RATE`]. The two numbers of each such rate follow the last deadline, in the same order.
    pub deadlines: Vec<u64>,
}

/// Stands for a key without a deadline in [`DeadlinePagePiece::deadlines`].
pub const NO_DEADLINE: u64 = u64::MAX;
/// Marks the deadline of a token bucket in [`DeadlinePagePiece::deadlines`].
pub const HAS_RATE: u64 = 1 << 62;

/// A page with compressed keys, as it is in memory. From format level 7 on.
///
/// Each image has its own copy of the symbols, about 1 KB. So a damaged envelope costs one page, and not all pages with
/// the same symbols.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct PageImage {
    /// Hash prefix of the page.
    pub position: u64,
    /// Index of the last entry that had been applied when the page was copied.
    pub applied: u64,
    /// Number of bits in the prefix.
    pub depth: u32,
    /// Number of counters.
    pub keys: u32,
    /// Size of a block. The last block may be shorter.
    pub block_bytes: u32,
    /// The symbols in the order of their codes: for each a length byte, and its bytes.
    pub symbols: Vec<u8>,
    /// The blocks, one after another. `counters::arena` draws their layout.
    pub blocks: Vec<u8>,
}

/// Sessions and session names of the meta shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistryPiece {
    /// Log time at which each session above `CheckpointHeader::mark` was opened, in the order of their ids, continuing
    /// the previous piece.
    pub opened: Vec<u64>,
    /// By name, ascending: its length.
    pub name_lengths: Vec<u8>,
    /// The names, one after another.
    pub names: Vec<u8>,
    /// The last session of that name.
    pub sessions: Vec<u64>,
    /// The epoch of that session's last opening.
    pub epochs: Vec<u32>,
    /// The client had the answers to requests up to this number when the session was last closed.
    pub acked_up_to: Vec<u64>,
    /// 1 if it was closed.
    pub closed: Vec<u8>,
    /// Ids of its last openings: the same number for each name, newest first.
    pub openings: Vec<u64>,
    /// Sessions above `CheckpointHeader::mark` that were opened by name, ascending.
    pub named_sessions: Vec<u64>,
    /// The position of that session's name among all names.
    pub named_positions: Vec<u32>,
}

/// Ended sessions above `CheckpointHeader::mark`, from format level 1 on. In a counting shard, those that it refuses.
/// In the meta shard, all that were issued and are not open; the column `opened` of [`RegistryPiece`] leaves them out.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct EndedPiece {
    /// The meta shard: the cluster's format level. Otherwise 0.
    pub level: u32,
    /// First session of each range, ascending, continuing the previous piece.
    pub firsts: Vec<u64>,
    /// Last session of each range.
    pub lasts: Vec<u64>,
}

/// What the meta shard remembers from format level 1 on: the inputs of named sessions that track their input, and
/// former openings.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct InputsPiece {
    /// The position of the session's name among all names, ascending.
    pub places: Vec<u32>,
    /// Digest of the input that has been acknowledged.
    pub digests: Vec<u64>,
    /// 1 if that is the complete input.
    pub complete: Vec<u8>,
    /// Ids of the last openings that no name remembers, oldest first, continuing the previous piece.
    pub openings: Vec<u64>,
}

/// Part of the cluster state of the meta shard, from format level 1 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterPiece {
    /// Encoded as in the log, continuing the previous piece.
    pub bytes: Vec<u8>,
}

/// Some records of restores in the meta shard, from format level 13 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoresPiece {
    /// A `RestoreList` of schema/client.fbs.
    pub page: Vec<u8>,
}

/// Which namespaces exist, as the shard knew it at A. From format level 3 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespacesPiece {
    /// Encoded as in the log.
    pub list: Vec<u8>,
}

/// The state of replica checks at A. From format level 5 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ChecksPiece {
    /// The namespace of the last check.
    pub namespace: u32,
    /// Its period.
    pub period: u64,
    /// Its first and last hash.
    pub range: [u64; 2],
    /// The replicas that have diverged.
    pub diverged: Vec<u64>,
}

/// The dispute of a shard's replicas at A, if there is one. From format level 13 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct DisputePiece {
    /// Encoded as in the log.
    pub entry: Vec<u8>,
}

/// What a shard has from the splits that led to it. From format level 6 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitPiece {
    /// Another shard reports the increments of the requests up to this index.
    pub inherited_up_to: u64,
}

/// Event ids of a table from the entries up to A. They follow its pages. From format level 7 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct EventIdsPiece {
    /// The namespace. Each piece names its table, so that salvage cannot take ids for another table's.
    pub namespace: u32,
    /// The period.
    pub period: u64,
    /// No id has had a longer TTL.
    pub ttl_seconds_max: u32,
    /// The ids, ascending, 32 bytes each (`counters/event_ids/stored.rs`).
    pub ids: Vec<u8>,
}

/// Holds of a table, as of A, ascending. From format level 12 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct HoldsPiece {
    /// The namespace.
    pub namespace: u32,
    /// The period.
    pub period: u64,
    /// By hold: the routing hash of its key.
    pub hashes: Vec<u64>,
    /// Its key's hash with the secret of the checkpoint.
    pub second_hashes: Vec<u64>,
    /// The digest of its key and its id.
    pub digests: Vec<[u8; 12]>,
    /// Its amount.
    pub amounts: Vec<i64>,
    /// The last second since 1970 in which it must last.
    pub deadlines: Vec<u32>,
}

/// The lengths of the keys that have holds in a table, as of A. From format level 13 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldKeysPiece {
    /// The namespace.
    pub namespace: u32,
    /// The period.
    pub period: u64,
    /// By key: its routing hash.
    pub hashes: Vec<u64>,
    /// Its hash with the secret of the checkpoint.
    pub second_hashes: Vec<u64>,
    /// Its length.
    pub key_bytes: Vec<u16>,
}

/// The times of a namespace's events, as of A. From format level 12 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct EventTimesPiece {
    /// The namespace.
    pub namespace: u32,
    /// As [`EventTimes::to_numbers`](dkc_types::event_time::EventTimes::to_numbers) returns them.
    pub spans: Vec<u32>,
}

/// What format level 13 adds to the [`EventTimesPiece`] before it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct RefinementPiece {
    /// The namespace.
    pub namespace: u32,
    /// As [`EventTimes::refinement_numbers`](dkc_types::event_time::EventTimes::refinement_numbers) returns them.
    pub numbers: Vec<u32>,
}

/// What the events of some entries between A and B have done. From format level 7 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct VerdictsPiece {
    /// The entries that have events, ascending.
    pub indexes: Vec<u64>,
    /// For each entry, the number of events in the piece up to its end.
    pub ends: Vec<u32>,
    /// Two bits for each event, the lowest first: its verdict if its id was new, otherwise 0. A reservation has 1 if it
    /// was granted, and 2 if its new hold is doubted.
    pub codes: Vec<u8>,
}

/// The limits that have refused or capped increments and operations between A and B. From format level 13 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct SeenLimitsPiece {
    /// For each, ascending and as varints: the index of its entry, its position in that entry, and the limit.
    pub records: Vec<u8>,
}

/// Announces a table of a metered namespace or of a companion. From format level 13 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct MeteredTablePiece {
    /// The table.
    pub table: TablePiece,
    /// The number of its [role](dkc_types::metering::Metering).
    pub metering: u8,
}

/// The pages that follow belong to this table, until the next one. All tables of namespaces that existed at A are
/// there.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct TablePiece {
    /// The namespace.
    pub namespace: u32,
    /// The number of the period; 0 without periods.
    pub period: u64,
    /// The length of a period in seconds; 0 without periods.
    pub period_seconds: u32,
    /// How many finished periods are kept.
    pub periods_kept: u32,
    /// Index of the entry that made it.
    pub born: u64,
    /// 1 if it was gone before all of its pages were copied. Those before this piece do not count.
    pub is_gone: u8,
}

/// A slice of the trending sketch (`counters::trending`), as of B. The open slice comes first, then the minutes,
/// hours and days, each with the oldest first. From format level 3 on.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct SlicePiece {
    /// The namespace.
    pub namespace: u32,
    /// 0: the open slice; 1: a minute; 2: an hour; 3: a day.
    pub length: u8,
    /// When it began, in seconds since 1970.
    pub start: u64,
    /// The sum of all counts at its beginning.
    pub sum_low: u64,
    /// See `sum_low`.
    pub sum_high: i64,
    /// By how much keys rose at most that are not listed; in the open slice without what they rose since the last step.
    pub floor: u64,
    /// The open slice, like all up to `dropped`: log2 of the step.
    pub step_bits: u32,
    /// The time of the last entry.
    pub last_second: u64,
    /// The lowest count that any key has ever had, if below 0.
    pub lowest: i64,
    /// 1 if there were counts before the first slice.
    pub has_past: u8,
    /// How many minutes, hours and days are part of a longer slice, too.
    pub merged: [u32; 3],
    /// 1 if there were more minutes, hours and days than there are now.
    pub dropped: [u8; 3],
    /// By member: its routing hash.
    pub hashes: Vec<u64>,
    /// Its hash with the secret of the checkpoint.
    pub second_hashes: Vec<u64>,
    /// The lowest count that it had in the slice is not below this,
    pub lows: Vec<i64>,
    /// and not above this.
    pub highs: Vec<i64>,
}

/// The last archive of a checkpoint: its totals, and where it ends (B).
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointFooter {
    /// Index of B.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// Sessions up to this id had expired at B.
    pub mark: u64,
    /// Number of pages.
    pub pages: u64,
    /// Number of counters in them.
    pub keys: u64,
}

/// A type that can be stored in an envelope.
pub trait EnvelopeContent: Sized {
    /// Encodes it.
    fn archive(&self) -> rkyv::util::AlignedVec<16>;

    /// Decodes it. `bytes` must be aligned to 16.
    ///
    /// # Errors
    /// The bytes are not an archive of this type.
    fn restore(bytes: &[u8]) -> Result<Self, &'static str>;
}

macro_rules! archived {
    ($($name:ident)*) => {$(
        impl EnvelopeContent for $name {
            fn archive(&self) -> rkyv::util::AlignedVec<16> {
                rkyv::to_bytes::<Error>(self).expect("vectors of numbers are always archived, memory permitting")
            }

            fn restore(bytes: &[u8]) -> Result<Self, &'static str> {
                rkyv::from_bytes::<$name, Error>(bytes).map_err(|_| NOT_AN_ARCHIVE)
            }
        }
    )*};
}

archived! {
    RestoresPiece SeenLimitsPiece MeteredTablePiece
    CheckpointHeader DedupPiece PagePiece PageImage RegistryPiece EndedPiece InputsPiece ClusterPiece SlicePiece
    NamespacesPiece TablePiece ChecksPiece DisputePiece DeadlinePagePiece SplitPiece CheckpointFooter
    EventIdsPiece VerdictsPiece EventTimesPiece RefinementPiece HoldsPiece HeldKeysPiece
}

const NOT_AN_ARCHIVE: &str = "an envelope's content does not match its type";

/// Accesses a page without copying it. `bytes` must be aligned to 16.
///
/// # Errors
/// The bytes are not an archive of a page.
pub fn page(bytes: &[u8]) -> Result<&ArchivedPagePiece, &'static str> {
    rkyv::access::<ArchivedPagePiece, Error>(bytes).map_err(|_| NOT_AN_ARCHIVE)
}

/// Like [`page`], for a page with deadlines.
///
/// # Errors
/// The bytes are not an archive of such a page.
pub fn deadline_page(bytes: &[u8]) -> Result<&ArchivedDeadlinePagePiece, &'static str> {
    rkyv::access::<ArchivedDeadlinePagePiece, Error>(bytes).map_err(|_| NOT_AN_ARCHIVE)
}

/// Like [`page`], for a page image.
///
/// # Errors
/// The bytes are not an archive of a page image.
pub fn page_image(bytes: &[u8]) -> Result<&ArchivedPageImage, &'static str> {
    rkyv::access::<ArchivedPageImage, Error>(bytes).map_err(|_| NOT_AN_ARCHIVE)
}

impl ArchivedPagePiece {
    /// The counters, as keys and counts.
    ///
    /// # Errors
    /// The columns have contradictory lengths.
    pub fn counters(&self) -> Result<impl Iterator<Item = (&[u8], i64)>, &'static str> {
        let bytes: u64 = self.key_lengths.iter().map(|length| u64::from(length.to_native())).sum();
        if self.key_lengths.len() != self.counts.len() || bytes != self.keys.len() as u64 {
            return Err("the columns of a page have contradictory lengths");
        }
        let mut rest = self.keys.as_slice();
        Ok(self.key_lengths.iter().zip(self.counts.iter()).map(move |(length, count)| {
            let (key, after) = rest.split_at(usize::from(length.to_native()));
            rest = after;
            (key, count.to_native())
        }))
    }
}

#[cfg(test)]
mod tests {
    use crate::archive::*;

    fn sample() -> PagePiece {
        PagePiece {
            position: 5 << 60,
            depth: 4,
            applied: 77,
            key_lengths: vec![1, 3],
            keys: b"axyz".to_vec(),
            counts: vec![i64::MIN, 9],
            ..PagePiece::default()
        }
    }

    #[test]
    fn archives_round_trip() {
        let page_piece = sample();
        let bytes = page_piece.archive();
        assert_eq!(PagePiece::restore(&bytes), Ok(page_piece));
        let found = page(&bytes).expect("an archive");
        let counters: Vec<_> = found.counters().expect("columns").collect();
        assert_eq!(counters, [(&b"a"[..], i64::MIN), (b"xyz", 9)]);
        let head =
            CheckpointHeader { index: 3, configuration: vec![1, 2], map: vec![7; 33], ..CheckpointHeader::default() };
        assert_eq!(CheckpointHeader::restore(&head.archive()), Ok(head));
    }

    /// The layout is a format on disk, so it must not change unnoticed.
    #[test]
    fn the_layout_is_pinned() {
        let bytes = sample().archive();
        assert_eq!(format!("{:08x} {}", crc32fast::hash(&bytes), bytes.len()), "e7d2b6e2 88");
        let bytes = DeadlinePagePiece { page: sample(), deadlines: vec![NO_DEADLINE, 5] }.archive();
        assert_eq!(format!("{:08x} {}", crc32fast::hash(&bytes), bytes.len()), "c25396c8 112");
    }

    #[test]
    fn cut_and_flipped_archives_never_panic() {
        let bytes = sample().archive();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let read = page(&flipped).and_then(|found| found.counters().map(|all| all.count()));
            assert!(read.is_err() || read.is_ok_and(|count| count <= 16));
        }
        for len in 0..bytes.len() {
            let mut cut = rkyv::util::AlignedVec::<16>::new();
            cut.extend_from_slice(&bytes[..len]);
            let _any = page(&cut).map(|found| found.counters().map(|all| all.count()));
        }
    }

    #[test]
    fn columns_of_other_lengths_are_refused() {
        for change in [
            |page: &mut PagePiece| page.counts.truncate(1),
            |page: &mut PagePiece| page.keys.push(0),
            |page: &mut PagePiece| page.key_lengths[0] = u16::MAX,
        ] {
            let mut changed = sample();
            change(&mut changed);
            let bytes = changed.archive();
            assert!(page(&bytes).expect("an archive").counters().is_err());
        }
        let bytes = DeadlinePagePiece { page: sample(), deadlines: vec![5] }.archive();
        assert!(deadline_page(&bytes).expect("an archive").counters().is_err());
    }
}
