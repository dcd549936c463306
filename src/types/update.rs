//! What a request does to its keys.

use std::ops::{RangeFrom, RangeInclusive, RangeToInclusive};

/// What a request does to each of its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Update {
    /// Adds the delta.
    #[default]
    Add,
    /// Adds the delta if the new count is within bounds. Otherwise the count does not change, and a key that does not
    /// exist is not created; it counts as 0.
    AddWithin(Bounds),
    /// Adds the delta, but the new count is at least the lowest and at most the highest one.
    Saturate(Bounds),
    /// Deletes the key.
    Delete,
}

/// The lowest and the highest count that a request allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bounds {
    /// The lowest count.
    pub minimum: i64,
    /// The highest count.
    pub maximum: i64,
}

impl Bounds {
    /// No bounds but those of the type.
    pub const NONE: Bounds = Bounds { minimum: i64::MIN, maximum: i64::MAX };

    /// Whether a count is within the bounds.
    #[must_use]
    pub fn contains(self, count: i64) -> bool {
        (self.minimum..=self.maximum).contains(&count)
    }

    /// The bounds that a step of `delta` has to respect: only the one that it moves towards. So a count that is out of
    /// bounds can come back.
    #[must_use]
    pub fn ahead_of(self, delta: i64) -> Bounds {
        match delta {
            1.. => (..=self.maximum).into(),
            ..0 => (self.minimum..).into(),
            0 => self,
        }
    }

    /// What is added to `count` instead of `delta`, so that the sum is within the bounds. 0 if that has more than 64 bits.
    #[must_use]
    pub fn capped_delta(self, count: i64, delta: i64) -> i64 {
        let (minimum, maximum) = (i128::from(self.minimum), i128::from(self.maximum));
        let new = (i128::from(count) + i128::from(delta)).max(minimum).min(maximum);
        i64::try_from(new - i128::from(count)).unwrap_or(0)
    }

    /// The new count, if `added` was added instead of `delta`: the bound that was reached.
    #[must_use]
    pub fn reached(self, delta: i64, added: i64) -> i64 {
        if added < delta { self.maximum } else { self.minimum }
    }
}

impl From<RangeInclusive<i64>> for Bounds {
    fn from(range: RangeInclusive<i64>) -> Bounds {
        Bounds { minimum: *range.start(), maximum: *range.end() }
    }
}

impl From<RangeToInclusive<i64>> for Bounds {
    fn from(range: RangeToInclusive<i64>) -> Bounds {
        Bounds { maximum: range.end, ..Bounds::NONE }
    }
}

impl From<RangeFrom<i64>> for Bounds {
    fn from(range: RangeFrom<i64>) -> Bounds {
        Bounds { minimum: range.start, ..Bounds::NONE }
    }
}

impl Update {
    /// The bounds, if there are any.
    #[must_use]
    pub fn bounds(self) -> Option<Bounds> {
        match self {
            Update::AddWithin(bounds) | Update::Saturate(bounds) => Some(bounds),
            Update::Add | Update::Delete => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_capped_at_the_bounds() {
        let bounds = Bounds::from(0..=100);
        for (count, delta, added) in
            [(98, 5, 2), (100, 5, 0), (3, -5, -3), (0, -5, 0), (50, 7, 7), (50, 0, 0), (150, 5, -50), (-20, 5, 20)]
        {
            assert_eq!(bounds.capped_delta(count, delta), added, "{count} {delta}");
            assert!(added == delta || bounds.reached(delta, added) == count + added);
        }
        assert_eq!(Bounds::NONE.capped_delta(i64::MAX - 1, 5), 1);
        assert_eq!(Bounds::from(i64::MAX..=i64::MAX).capped_delta(i64::MIN, 1), 0);
    }
}
