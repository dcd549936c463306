//! Why recovery removes a file.

use std::fmt;

/// Why recovery removes a file from the log's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It was still being prepared.
    Unfinished,
    /// The log begins after it.
    Obsolete,
    /// A later segment has its records.
    Merged,
    /// Nothing was ever written to it.
    Unused,
    /// Its first write is incomplete.
    TornHeader,
}

impl fmt::Display for Removal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Removal::Unfinished => "unfinished",
            Removal::Obsolete => "no longer needed",
            Removal::Merged => "merged into a later one",
            Removal::Unused => "prepared, never used",
            Removal::TornHeader => "its header never became durable",
        })
    }
}
