//! The totals of many counters, and what is known of those that a reply leaves out.

use std::ops::Add;

use crate::ids::UnixSeconds;

/// Number of keys, and the sum of their counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Totals {
    /// Number of keys.
    pub keys: u64,
    /// Sum of their counts.
    pub sum: i128,
}

/// What a reply about a window of time says besides the keys and by how much they rose.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopWindow {
    /// When the window begins.
    pub since: UnixSeconds,
    /// For each key: it may have risen by this much more than the reply says.
    pub errors: Vec<u64>,
    /// No key that is not listed rose by more.
    pub unlisted_max: u64,
}

impl Totals {
    /// The sum as two words, the low one first.
    #[must_use]
    pub fn sum_words(self) -> (u64, i64) {
        (self.sum as u64, (self.sum >> u64::BITS) as i64)
    }

    /// The opposite of [`Totals::sum_words`].
    #[must_use]
    pub fn of_words(keys: u64, (low, high): (u64, i64)) -> Totals {
        Totals { keys, sum: i128::from(high) << u64::BITS | i128::from(low) }
    }
}

impl Add for Totals {
    type Output = Totals;

    /// Sums that only damaged messages can reach stay at the limit.
    fn add(self, other: Totals) -> Totals {
        Totals { keys: self.keys.saturating_add(other.keys), sum: self.sum.saturating_add(other.sum) }
    }
}
