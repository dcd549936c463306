//! Warnings: states that need an operator. Each is a line of `dkc status`, sets the metric `dkc_warning`, and is
//! logged when it begins and ends. The client's `Health` decides how urgent it is.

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
    /// A node's clock differs from the cluster's, or the cluster's has jumped ahead and data is held back.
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
    /// A kind that only a newer version knows.
    Other,
    /// Leaders keep timing out although their processes run.
    FrequentElections,
    /// The certificate of `--tls-certificate` has expired, or is not valid yet.
    CertificateInvalid,
    /// A store refuses all writes, because its files are lost or cannot be written.
    ReadOnly,
    /// A calendar has other rules for its time zone than the node's tz database.
    TimeZoneRules,
    /// Most session names are used.
    SessionNames,
    /// Most node numbers are used.
    NodeNumbers,
    /// A node runs but should not lead: its links stall, it flaps, or it is much slower than its peers.
    SickNode,
    /// A shard has a leader, and commits nothing.
    CommitsStalled,
    /// A node or a store has most of the client connections that it may have, or refuses new ones.
    Connections,
    /// The cluster has most of the namespaces that it can have.
    Namespaces,
    /// Seven eighths of a memory quota are used in a store.
    MemoryQuota,
    /// A node's data directory is a copy, and it waits until other nodes confirm that the copy is up to date.
    UnconfirmedCopy,
    /// Data that expired during a shutdown or a sleep is held back. This is only a notice.
    HeldBack,
}

impl WarningKind {
    /// All kinds that this version reports.
    pub fn known() -> impl Iterator<Item = WarningKind> {
        [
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
            WarningKind::ReadOnly,
            WarningKind::CertificateInvalid,
            WarningKind::TimeZoneRules,
            WarningKind::SessionNames,
            WarningKind::NodeNumbers,
            WarningKind::SickNode,
            WarningKind::CommitsStalled,
            WarningKind::Connections,
            WarningKind::Namespaces,
            WarningKind::MemoryQuota,
            WarningKind::UnconfirmedCopy,
            WarningKind::HeldBack,
        ]
        .into_iter()
    }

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
            WarningKind::ReadOnly => "read_only",
            WarningKind::CertificateInvalid => "certificate_invalid",
            WarningKind::TimeZoneRules => "time_zone_rules",
            WarningKind::SessionNames => "session_names",
            WarningKind::NodeNumbers => "node_numbers",
            WarningKind::SickNode => "sick_node",
            WarningKind::CommitsStalled => "commits_stalled",
            WarningKind::Connections => "connections",
            WarningKind::Namespaces => "namespaces",
            WarningKind::MemoryQuota => "memory_quota",
            WarningKind::UnconfirmedCopy => "unconfirmed_copy",
            WarningKind::HeldBack => "held_back",
            WarningKind::Other => "other",
        }
    }

    /// The kind with this name.
    #[must_use]
    pub fn from_name(name: &str) -> WarningKind {
        WarningKind::known().find(|kind| kind.name() == name).unwrap_or(WarningKind::Other)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_kinds_keep_the_released_numbers_and_have_their_own_names() {
        assert_eq!(WarningKind::Other as usize, 11, "new kinds come last");
        assert!(WarningKind::known().all(|kind| WarningKind::from_name(kind.name()) == kind));
    }
}
