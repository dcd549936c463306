//! Warnings: states that need an operator. Each is a line of `dkc status` and makes its exit code 1, sets the metric
//! `dkc_warning`, and is logged when it begins and ends.

/// What a warning is about. Alarms use the kind, never the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum WarningKind {
    /// A store refuses new keys.
    MemoryFull,
    /// A store is almost full, and no other store can take a replica from it.
    MemoryLow,
    /// A store has no disk space to receive replicas.
    DiskSpace,
    /// A node's clock differs from the cluster's.
    ClockSkew,
    /// A shard has no leader.
    Leaderless,
    /// A shard has fewer replicas than it should.
    UnderReplicated,
    /// A shard would stop if one zone failed.
    Zones,
    /// A replica should move, and cannot.
    MoveBlocked,
    /// A restore has begun and not finished.
    RestoreUnfinished,
    /// Scrubbing has found a damaged file. The text says whether it is repaired.
    DamagedFile,
    /// The replicas of a shard have different counters.
    ReplicaMismatch,
    /// Leaders keep timing out although their processes run.
    FrequentElections,
    /// A kind that only a newer version knows.
    Other,
}

impl WarningKind {
    /// All kinds that this version reports.
    pub const ALL: [WarningKind; 12] = [
        WarningKind::MemoryFull,
        WarningKind::MemoryLow,
        WarningKind::DiskSpace,
        WarningKind::ClockSkew,
        WarningKind::Leaderless,
        WarningKind::UnderReplicated,
        WarningKind::Zones,
        WarningKind::MoveBlocked,
        WarningKind::DamagedFile,
        WarningKind::RestoreUnfinished,
        WarningKind::ReplicaMismatch,
        WarningKind::FrequentElections,
    ];

    /// Its name in metrics, JSON and the protocol. A name never changes.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            WarningKind::MemoryFull => "memory_full",
            WarningKind::MemoryLow => "memory_low",
            WarningKind::DiskSpace => "disk_space",
            WarningKind::ClockSkew => "clock_skew",
            WarningKind::Leaderless => "leaderless",
            WarningKind::UnderReplicated => "under_replicated",
            WarningKind::Zones => "zones",
            WarningKind::MoveBlocked => "move_blocked",
            WarningKind::RestoreUnfinished => "restore_unfinished",
            WarningKind::DamagedFile => "damaged_file",
            WarningKind::ReplicaMismatch => "replica_mismatch",
            WarningKind::FrequentElections => "frequent_elections",
            WarningKind::Other => "other",
        }
    }

    /// The kind with this name.
    #[must_use]
    pub fn from_name(name: &str) -> WarningKind {
        WarningKind::ALL.into_iter().find(|kind| kind.name() == name).unwrap_or(WarningKind::Other)
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for WarningKind {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// A state that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Warning {
    /// What it is about.
    pub kind: WarningKind,
    /// One line for people: what is wrong, and what to do.
    pub text: String,
}
