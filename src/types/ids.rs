//! A type of its own for every kind of number, so that the compiler refuses a term where an index belongs.
//!
//! On the wire and on disk all of them are plain little-endian integers of the width given here.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize))]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id! {
    /// A cluster. 128 random bits, drawn when it is created.
    ClusterId(u128)
}
id! {
    /// A node: one server process and its data directory. Never reused in a cluster.
    NodeId(u64)
}
id! {
    /// The number of a node in its cluster: 1, 2, 3 and so on, in the order in which the nodes joined. Never reused.
    NodeNumber(u32)
}
id! {
    /// A namespace. Never reused in a cluster. 0 is the default one, which always exists.
    NamespaceId(u32)
}
id! {
    /// Counts the changes of the cluster state: its nodes, settings and placements.
    Revision(u64)
}
id! {
    /// A store: the part of a node that belongs to one CPU core. Numbered from 0 within its node.
    StoreId(u16)
}
id! {
    /// A shard and its Raft group. Number 0 is the meta shard, which has no counters.
    ShardId(u32)
}
id! {
    /// A replica of a shard. Assigned when the replica is added to the group, and never reused there.
    ReplicaId(u64)
}
id! {
    /// A Raft term. 0 is before the first election.
    Term(u64)
}
id! {
    /// A position in one shard's Raft log. The first entry has index 1; 0 is before it.
    Index(u64)
}
id! {
    /// A log sequence number: a position in a store's write-ahead log, in bytes. It only grows. The LSN of a record is
    /// the position just past its last byte.
    Lsn(u64)
}
id! {
    /// The number of a round of heartbeats with which a leader checks that it still leads. Counted from 1 in each term.
    Round(u64)
}
id! {
    /// Identifies a local caller's read, to match it with its reply. Unique while the read waits.
    ReadToken(u64)
}
id! {
    /// The number of a follower's question to its leader: for a read index, or for the age of its state. Never reused,
    /// not even after a restart. 0 is "none".
    ReadNumber(u64)
}
id! {
    /// The number of an append message from a leader to one replica. Counted from 1 in each term.
    AppendNumber(u64)
}
id! {
    /// The number of a log segment, unique in its store, only ever growing. 0 is "none".
    SegmentEpoch(u64)
}
id! {
    /// The number of a checkpoint, unique in its store, only ever growing. 0 is "none".
    CheckpointNumber(u64)
}
id! {
    /// Identifies one opening of a named session, so that its copies are recognized. Drawn at random by the client. 0
    /// is "unknown".
    OpeningId(u64)
}
id! {
    /// The version of a session's name. It changes whenever the session is opened or closed, and never comes back. 0 is
    /// "not asked yet".
    NameVersion(u64)
}
id! {
    /// A client session, which makes requests idempotent. Assigned by the meta shard in ascending order, never reused.
    /// 0 is "no session": requests without one are not deduplicated.
    SessionId(u64)
}
id! {
    /// The number of a request within its session, starting at 1. 0 is "none".
    Sequence(u64)
}
id! {
    /// Counts the openings of a named session. A later opening fences the earlier ones. Sessions without a name stay at
    /// 1.
    SessionEpoch(u32)
}
id! {
    /// 128 bits that only the client that opened the session knows, so that no other client can use the session.
    SessionToken(u128)
}
id! {
    /// The version of a shard's hash range. Every log entry carries it. The first is 1.
    ShardEpoch(u64)
}
id! {
    /// The format level of a cluster: which formats its nodes may write. A format that an older version could not read
    /// is written only from its level on. An operator raises the level when every node runs the new version
    /// (`dkc cluster finalize`). It is never lowered.
    FormatLevel(u32)
}
id! {
    /// XXH3-64 of a key, with the cluster's routing seed. It decides shard, page and bucket.
    KeyHash(u64)
}
id! {
    /// Seconds since 1970, UTC.
    UnixSeconds(u64)
}
id! {
    /// Milliseconds since 1970, UTC.
    UnixMillis(u64)
}
id! {
    /// Microseconds of a monotonic clock with an arbitrary start. The runtime passes the time in.
    Micros(u64)
}

/// Identifies an entry of a Raft log by index and term. No other entry of the group ever has the same pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryId {
    /// The entry's index.
    pub index: Index,
    /// Its term.
    pub term: Term,
}

impl FormatLevel {
    /// The formats of the first release (commit 0bcafbb).
    pub const FIRST: FormatLevel = FormatLevel(0);
    /// From this level on, sessions end when they are closed, named sessions can track their input, and nodes can join
    /// and leave.
    pub const CLUSTERS: FormatLevel = FormatLevel(1);
    /// From this level on, increments can have bounds, and keys can be deleted.
    pub const UPDATES: FormatLevel = FormatLevel(2);
    /// From this level on, log entries of counting shards have a time, so that clients can ask what is rising, and
    /// there are namespaces.
    pub const TIMES: FormatLevel = FormatLevel(3);
    /// The limits and the retention of a namespace can change, and plain namespaces can be dropped.
    pub const NAMESPACE_SETTINGS: FormatLevel = FormatLevel(4);
    /// From this level on, control requests travel as calls. They bring users, range reads, replica checks and
    /// invitations without the cluster's secret.
    pub const CALLS: FormatLevel = FormatLevel(5);
    /// From this level on, shards can split, and idle Raft groups send fewer heartbeats.
    pub const SPLITS: FormatLevel = FormatLevel(6);
    /// Clearing a namespace ends the names of its sessions.
    pub const CLEAR_ENDS_NAMES: FormatLevel = FormatLevel(7);
    /// Dropping a namespace forgets the names of its sessions.
    pub const DROP_ENDS_NAMES: FormatLevel = FormatLevel(8);
    /// The log reuses segment files without zero-filling them.
    pub const LOG_REUSE: FormatLevel = FormatLevel(11);
    /// The cluster state records which namespaces Redis clients have created.
    pub const REDIS_SETS: FormatLevel = FormatLevel(12);
    /// Settings can change one by one, and a replication factor that nobody has chosen grows with the cluster.
    pub const CHOSEN_SETTINGS: FormatLevel = FormatLevel(12);
    /// A shard applies inherited bounds to each key by itself, in capped increments and in operations.
    pub const BOUNDS_PER_KEY: FormatLevel = FormatLevel(12);
    /// Past periods of a namespace can be closed.
    pub const CLOSED_PERIODS: FormatLevel = FormatLevel(12);
    /// The lowest level at which a cluster serves. Older data is migrated to it when it is opened, so only decoders and
    /// the replay of old entries need the levels below.
    pub const OLDEST: FormatLevel = FormatLevel(13);
    /// A cap never moves a count against its delta, a set sees holds, and a refused increment with a TTL starts its
    /// window.
    pub const BOUNDS_RULE: FormatLevel = FormatLevel(13);
    /// Namespaces have an id TTL, and a key that loses an event id gets a marker.
    pub const ID_TTLS: FormatLevel = FormatLevel(13);
    /// A closing waits for the holds of its periods, and a namespace with closed periods cannot be cleared.
    pub const CLOSING_WAITS: FormatLevel = FormatLevel(13);
    /// Metered namespaces, linked calls, corrections, erasures, handles of holds, and the `bill` permission.
    pub const METERING: FormatLevel = FormatLevel(13);
    /// The rules for writes of version 0.13.0, metered namespaces without periods, and default limits.
    pub const WRITE_RULES: FormatLevel = FormatLevel(14);
    /// Namespaces that live in one shard.
    pub const ONE_SHARD: FormatLevel = FormatLevel(14);
    /// The highest level that this version knows.
    pub const NEWEST: FormatLevel = FormatLevel(14);
}

impl NamespaceId {
    /// The namespace of requests that name none.
    pub const DEFAULT: NamespaceId = NamespaceId(0);

    /// The seed with which its keys are hashed. Otherwise equal keys of all namespaces would belong to one shard.
    #[must_use]
    pub fn routing_seed(self, seed_of_cluster: u64) -> u64 {
        match self {
            NamespaceId::DEFAULT => seed_of_cluster,
            NamespaceId(id) => xxhash_rust::xxh3::xxh3_64_with_seed(&id.to_le_bytes(), seed_of_cluster),
        }
    }
}

impl ShardId {
    /// The meta shard: cluster map, node list, session registry.
    pub const META: ShardId = ShardId(0);
}

impl Term {
    /// The next term.
    #[must_use]
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

impl Index {
    /// The next index.
    #[must_use]
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }
}

impl Sequence {
    /// The next sequence.
    #[must_use]
    pub fn next(self) -> Sequence {
        Sequence(self.0 + 1)
    }
}

impl SessionId {
    /// No session.
    pub const NONE: SessionId = SessionId(0);
}

impl CheckpointNumber {
    /// The next number.
    #[must_use]
    pub fn next(self) -> CheckpointNumber {
        CheckpointNumber(self.0 + 1)
    }
}

impl Round {
    /// The next round.
    #[must_use]
    pub fn next(self) -> Round {
        Round(self.0 + 1)
    }
}

impl ReadNumber {
    /// The next number. The first one is random, so it may wrap around; 0 is left out.
    #[must_use]
    pub fn next(self) -> ReadNumber {
        ReadNumber(self.0.wrapping_add(1).max(1))
    }
}

impl AppendNumber {
    /// The next number.
    #[must_use]
    pub fn next(self) -> AppendNumber {
        AppendNumber(self.0 + 1)
    }
}

impl ReplicaId {
    /// No replica.
    pub const NONE: ReplicaId = ReplicaId(0);

    /// The next id.
    #[must_use]
    pub fn next(self) -> ReplicaId {
        ReplicaId(self.0 + 1)
    }
}

impl SegmentEpoch {
    /// The next epoch.
    #[must_use]
    pub fn next(self) -> SegmentEpoch {
        SegmentEpoch(self.0 + 1)
    }
}

impl Micros {
    /// This time plus a number of microseconds, saturating.
    #[must_use]
    pub fn plus(self, micros: u64) -> Micros {
        Micros(self.0.saturating_add(micros))
    }

    /// The earliest of these deadlines, if there is any.
    #[inline]
    #[must_use]
    pub fn earliest<const N: usize>(deadlines: [Option<Micros>; N]) -> Option<Micros> {
        let earliest = deadlines.iter().fold(u64::MAX, |earliest, at| at.map_or(earliest, |at| earliest.min(at.0)));
        deadlines.iter().any(Option::is_some).then_some(Micros(earliest))
    }

    /// The first multiple of an interval after this time. Timers that use it fire together.
    #[must_use]
    pub fn next_tick(self, interval_micros: u64) -> Micros {
        Micros((self.0 / interval_micros + 1) * interval_micros)
    }
}

impl KeyHash {
    /// Hashes a key for routing and for the table: XXH3-64 with the cluster's seed.
    #[inline]
    #[must_use]
    pub fn of(routing_seed: u64, key: &[u8]) -> KeyHash {
        KeyHash(xxhash_rust::xxh3::xxh3_64_with_seed(key, routing_seed))
    }
}

/// Consecutive hashes, such as those that a shard owns. Ranges sort by their first hash, and then by their last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HashRange {
    /// The lowest hash in the range.
    pub first: KeyHash,
    /// The highest hash in the range.
    pub last: KeyHash,
}

impl HashRange {
    /// All hashes.
    pub const ALL: HashRange = HashRange { first: KeyHash(0), last: KeyHash(u64::MAX) };

    /// Whether a hash is in the range.
    #[inline]
    #[must_use]
    pub fn contains(self, hash: KeyHash) -> bool {
        self.first <= hash && hash <= self.last
    }

    /// The hashes that are in both ranges. The result may be empty.
    #[must_use]
    pub fn within(self, other: HashRange) -> HashRange {
        HashRange { first: self.first.max(other.first), last: self.last.min(other.last) }
    }

    /// Whether it ends before it begins.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.last < self.first
    }

    /// The number of hashes. The range must not be empty.
    #[inline]
    #[must_use]
    pub fn width(self) -> u128 {
        u128::from(self.last.0 - self.first.0) + 1
    }
}

#[cfg(test)]
mod tests {
    use crate::ids::*;

    // The routing hash is part of the disk format: these values must never change.
    #[test]
    fn routing_hash_is_pinned() {
        assert_eq!(KeyHash::of(0, b"").0, 0x2d06_8005_38d3_94c2);
        assert_eq!(KeyHash::of(0, b"a").0, 0xe6c6_32b6_1e96_4e1f);
        assert_eq!(KeyHash::of(7, b"the quick brown fox"), KeyHash::of(7, b"the quick brown fox"));
        assert_ne!(KeyHash::of(7, b"a"), KeyHash::of(8, b"a"));
    }

    /// XXH3 has separate code for keys of 1 to 3, 4 to 8, 9 to 16, 17 to 128, 129 to 240 and more bytes, and all of it
    /// mixes in the seed. The table has lengths on both sides of each limit, and lengths at which longer keys take
    /// another step. The values are those of the reference implementation (xxHash 0.8).
    const BY_LENGTH: &[(usize, u64)] = &[
        (0, 0x602b_0e2c_d666_2c8b),
        (1, 0x1b4c_4660_9816_0569),
        (3, 0xa8ba_cd84_7619_199e),
        (4, 0xe1c5_8532_9cf1_878e),
        (8, 0xbc53_d62e_02f6_70a4),
        (9, 0xd4fb_426f_424e_6e62),
        (16, 0x7775_d233_37d7_96b5),
        (17, 0x7d18_72b1_361c_0fa6),
        (32, 0x136a_6f04_9431_0a0d),
        (33, 0x3ffc_244b_c1e2_a4dc),
        (64, 0xd6ae_0d10_7b90_f16f),
        (65, 0xde42_05e0_85dc_5c98),
        (96, 0x77ae_b3e8_0dc4_3abc),
        (97, 0xa725_18fc_62ab_e6bf),
        (128, 0xe9e2_3944_0dac_1b3c),
        (129, 0xb114_55ab_08c5_06d4),
        (144, 0x0d28_30e6_f9c1_77bf),
        (240, 0x6ea7_3b2b_e19b_57c5),
        (241, 0xa046_2d39_7650_b282),
        (256, 0xe043_7e43_7071_b601),
        (257, 0x0d7d_a850_5253_47d7),
        (300, 0x53d0_44a0_b402_bb24),
    ];

    #[test]
    fn routing_hash_is_pinned_for_every_key_length_with_its_own_code_path() {
        let key: Vec<u8> = (0..300u32).map(|place| (7 * place + 3) as u8).collect();
        for &(length, hash) in BY_LENGTH {
            assert_eq!(KeyHash::of(0x9e37_79b9_7f4a_7c15, &key[..length]).0, hash, "{length} bytes");
        }
    }
}
