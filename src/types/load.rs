//! What a user asks of a node: requests, keys, and refusals by reason. `gateway::user_load` keeps these counts.

use std::ops::AddAssign;

use crate::error::ErrorCode;

/// Why a key was refused. Duplicates and failed conditions are normal results, and failures such as a lost leader are
/// not the user's doing. So neither has a reason here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusalReason {
    /// The count would have left its bounds.
    Bound,
    /// A token bucket had too few tokens.
    Bucket,
    /// The namespace or the period does not exist, or the event is too old.
    Namespace,
    /// The memory limit or a memory quota is reached.
    Memory,
    /// The client does not have a permission, or is not logged in.
    Right,
    /// The node is overloaded.
    Overload,
    /// The period is closed.
    Closed,
}

/// The number of reasons.
const REASONS: usize = 7;

impl RefusalReason {
    /// All reasons, in the order of their counts on the wire.
    pub const ALL: &[RefusalReason] = &[
        RefusalReason::Bound,
        RefusalReason::Bucket,
        RefusalReason::Namespace,
        RefusalReason::Memory,
        RefusalReason::Right,
        RefusalReason::Overload,
        RefusalReason::Closed,
    ];

    /// Its name in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            RefusalReason::Bound => "bound",
            RefusalReason::Bucket => "bucket",
            RefusalReason::Namespace => "namespace",
            RefusalReason::Memory => "memory",
            RefusalReason::Right => "right",
            RefusalReason::Overload => "overload",
            RefusalReason::Closed => "closed",
        }
    }

    /// The reason that an error code stands for, if any. An empty bucket has no code.
    #[inline]
    #[must_use]
    pub fn of(code: ErrorCode) -> Option<RefusalReason> {
        match code {
            ErrorCode::OutOfBounds | ErrorCode::Overflow => Some(RefusalReason::Bound),
            ErrorCode::NoNamespace
            | ErrorCode::NoPeriod
            | ErrorCode::TooOld
            | ErrorCode::OmitsGroup
            | ErrorCode::OmitsHeldKey => Some(RefusalReason::Namespace),
            ErrorCode::MemoryFull => Some(RefusalReason::Memory),
            ErrorCode::Forbidden | ErrorCode::Unauthenticated => Some(RefusalReason::Right),
            ErrorCode::Overloaded => Some(RefusalReason::Overload),
            ErrorCode::PeriodClosed => Some(RefusalReason::Closed),
            _ => None,
        }
    }
}

/// Counts of requests, keys and refusals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Load {
    /// Native requests and Redis commands, also those that were refused.
    pub requests: u64,
    /// The keys in them.
    pub keys: u64,
    refusals: [u64; REASONS],
}

impl Load {
    /// How many counts it has.
    #[doc(hidden)]
    pub const COUNTS: usize = 2 + REASONS;

    /// The keys that were refused for a reason.
    #[must_use]
    pub fn refusals(&self, reason: RefusalReason) -> u64 {
        self.refusals[reason as usize]
    }

    /// Counts refused keys. A request without keys counts as one key.
    #[inline]
    #[doc(hidden)]
    pub fn refuse(&mut self, reason: RefusalReason, keys: usize) {
        self.refusals[reason as usize] += keys.max(1) as u64;
    }

    /// Counts keys with this outcome, if it is a refusal.
    #[inline]
    #[doc(hidden)]
    pub fn note(&mut self, code: ErrorCode, keys: usize) {
        if let Some(reason) = RefusalReason::of(code) {
            self.refuse(reason, keys);
        }
    }

    /// Requests, keys, and the refusals for each reason.
    #[doc(hidden)]
    pub fn counts(&self) -> [u64; Load::COUNTS] {
        let [bound, bucket, namespace, memory, right, overload, closed] = self.refusals;
        [self.requests, self.keys, bound, bucket, namespace, memory, right, overload, closed]
    }

    /// The opposite of [`Load::counts`].
    #[doc(hidden)]
    pub fn of_counts([requests, keys, refusals @ ..]: [u64; Load::COUNTS]) -> Load {
        Load { requests, keys, refusals }
    }
}

impl AddAssign for Load {
    #[inline]
    fn add_assign(&mut self, other: Load) {
        let [own, more] = [self.counts(), other.counts()];
        *self = Load::of_counts(std::array::from_fn(|at| own[at].wrapping_add(more[at])));
    }
}

/// The load of one user.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserLoad {
    /// The user's name. Clients without a login share the empty name.
    pub user: String,
    /// Its counts.
    pub load: Load,
}

impl UserLoad {
    #[doc(hidden)]
    pub fn new(user: String, load: Load) -> UserLoad {
        UserLoad { user, load }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_has_its_own_count() {
        let load = Load::of_counts([1, 2, 3, 4, 5, 6, 7, 8, 9]);
        assert!(RefusalReason::ALL.iter().map(|reason| load.refusals(*reason)).eq(3..=9));
        assert_eq!(load.counts(), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    }
}
