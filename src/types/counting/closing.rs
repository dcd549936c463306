//! Closed periods: past periods of a namespace whose counts are final.
//!
//! Shards refuse writes by the closing in their own log. So every write either precedes the closing and is in the
//! counts, or follows it and changes nothing. The exception is work that is still running:
//!
//! ```text
//! open ── close ──► closing ── every shard knows that, and has no hold left ──► closed
//!                   └── only live holds can settle; none is granted or renewed
//! ```
//!
//! A shard without holds in a closing period cannot get one, so its counts are final from then on.

use crate::ids::{Revision, UnixSeconds};

/// Which periods of a namespace are closed. Each period is named by its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Closing {
    /// The newest closed period. All earlier periods are closed too, except `reopened`.
    pub through: Option<UnixSeconds>,
    /// The one period up to `through` that is open again.
    pub reopened: Option<UnixSeconds>,
    /// The last change; 0 if no period was ever closed.
    pub revision: Revision,
    /// The last change that opened a closed or closing period; 0 if none has.
    pub opened: Revision,
    /// A closing that has begun, and is not complete.
    pub pending: Option<PendingClosing>,
}

/// A closing that waits for shards or for holds. The counts of its periods can still change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingClosing {
    /// The newest period that it closes, together with all earlier ones.
    pub through: UnixSeconds,
    /// Whether it ends their holds.
    pub is_forced: bool,
}

impl PendingClosing {
    #[doc(hidden)]
    pub fn new(through: UnixSeconds, is_forced: bool) -> PendingClosing {
        PendingClosing { through, is_forced }
    }
}

/// A change of the closed periods. A time stands for the period that contains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClosingChange {
    /// Closes this period and all earlier ones.
    Close(UnixSeconds),
    /// Like `Close`, but ends the holds of these periods instead of waiting for them.
    ForceClose(UnixSeconds),
    /// Reopens this period, and cancels a pending closing.
    Reopen(UnixSeconds),
    /// Reopens all periods.
    ReopenAll,
}

impl ClosingChange {
    /// The time through which it closes periods. `None` if it reopens them.
    #[must_use]
    pub fn closes_through(self) -> Option<UnixSeconds> {
        match self {
            ClosingChange::Close(time) | ClosingChange::ForceClose(time) => Some(time),
            ClosingChange::Reopen(_) | ClosingChange::ReopenAll => None,
        }
    }
}

impl Closing {
    /// Nothing is pending in it.
    #[doc(hidden)]
    pub fn new(
        through: Option<UnixSeconds>,
        reopened: Option<UnixSeconds>,
        revision: Revision,
        opened: Revision,
    ) -> Closing {
        Closing { through, reopened, revision, opened, pending: None }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_pending(self, pending: Option<PendingClosing>) -> Closing {
        Closing { pending, ..self }
    }

    /// Whether the period with this start is closed.
    #[inline]
    #[must_use]
    pub fn covers(self, start: UnixSeconds) -> bool {
        Some(start) <= self.through && Some(start) != self.reopened
    }

    /// Whether that period and all earlier ones are closed.
    #[must_use]
    pub fn covers_through(self, start: UnixSeconds) -> bool {
        Some(start) <= self.through && self.reopened.is_none_or(|reopened| reopened > start)
    }

    /// Whether the period with this start is closed or closing.
    #[inline]
    #[must_use]
    pub fn refuses_writes(self, start: UnixSeconds) -> bool {
        self.covers(start) || self.pending.is_some_and(|pending| start <= pending.through)
    }

    /// Whether the closing of the period with this start has begun, and is not complete.
    #[must_use]
    pub fn is_pending(self, start: UnixSeconds) -> bool {
        self.refuses_writes(start) && !self.covers(start)
    }

    /// The newest period that is closed or closing.
    #[must_use]
    pub fn newest(self) -> Option<UnixSeconds> {
        self.through.max(self.pending.map(|pending| pending.through))
    }

    /// Whether any period is closed or closing.
    #[must_use]
    pub fn refuses_any(self) -> bool {
        self.newest().is_some()
    }

    /// Whether both close the same periods.
    #[must_use]
    pub fn has_periods_of(self, other: Closing) -> bool {
        (self.through, self.reopened) == (other.through, other.reopened)
    }

    /// The same revisions, without a closed or closing period.
    #[must_use]
    pub fn without_periods(self) -> Closing {
        Closing { through: None, reopened: None, pending: None, ..self }
    }

    /// The closing for a copy of the counts that began when `earlier` was in force, and ended while this one was. A
    /// period has its final counts in the copy only if it was closed all that time.
    #[must_use]
    pub fn held_since(self, earlier: Closing) -> Closing {
        // Without a reopening in between, the closed periods have only grown.
        if earlier.opened == self.opened && earlier.revision <= self.revision {
            Closing { through: earlier.through, reopened: earlier.reopened, pending: None, ..self }
        } else {
            self.without_periods()
        }
    }
}
