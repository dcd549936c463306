//! What the checks report.

use std::fmt::Display;

/// The result of a check: what was found, and unless it passed, what to do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Passed(String),
    /// A server works, but slower or with a risk.
    Warning(String),
    /// A server does not start, or loses data.
    Failed(String),
}

impl Finding {
    pub(super) fn failed(error: impl Display) -> Finding {
        Finding::Failed(error.to_string())
    }
}

/// A size for people.
pub(super) fn show_bytes(bytes: u64) -> String {
    match bytes >> 30 {
        0 => format!("{} MiB", bytes >> 20),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}
