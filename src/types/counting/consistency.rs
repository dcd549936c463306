//! Read consistency.

/// Read consistency: what a read has to see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Every increment that was acknowledged before the read was sent.
    #[default]
    Linearizable,
    /// Whatever the replica has applied. It replies even if it cannot reach any other replica, and says how old its
    /// state may be.
    Local,
}

impl ReadConsistency {
    /// The consistency that a request asks for by its flag `local`.
    #[must_use]
    pub fn of(local: bool) -> ReadConsistency {
        if local { ReadConsistency::Local } else { ReadConsistency::Linearizable }
    }
}
