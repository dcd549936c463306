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
    /// Adds the delta, but the new count is at least the lowest and at most the highest one. From format level 13 on,
    /// a count stays where it is instead of moving against the sign of the delta.
    Saturate(Bounds),
    /// Deletes the key.
    Delete,
    /// Like [`Update::AddWithin`], but the shard fills in the other bound from the namespace. That bound allows a step
    /// towards it. Needs format level 7.
    AddInheriting(OwnBound),
    /// Like [`Update::Saturate`], but the shard fills in missing bounds from the namespace. If the bounds cross, the
    /// namespace's bound wins. From format level 12 on, an inherited bound does not pull back a count that is beyond it.
    SaturateInheriting(OwnBound),
    /// Like [`Update::Delete`], but also ends the key's holds, and works in closed periods. Needs format level 13 and
    /// the `bill` permission.
    Erase,
}

/// An [`Update`] without its bounds. Codecs and permissions match on it, so they do not compile until they cover a new
/// kind; a match on `Update` needs a wildcard in other crates.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateKind {
    Add,
    AddWithin,
    Saturate,
    Delete,
    AddInheriting,
    SaturateInheriting,
    Erase,
}

/// The bound that a request names, if it inherits the rest from its namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum OwnBound {
    /// It inherits both bounds.
    Neither,
    /// The lowest count.
    Minimum(i64),
    /// The highest count.
    Maximum(i64),
}

impl OwnBound {
    /// The bounds of the namespace, with this bound in its place.
    #[must_use]
    pub fn or(self, namespace: Bounds) -> Bounds {
        match self {
            OwnBound::Neither => namespace,
            OwnBound::Minimum(minimum) => Bounds { minimum, ..namespace },
            OwnBound::Maximum(maximum) => Bounds { maximum, ..namespace },
        }
    }

    /// The numbers in messages and files: the side (0 neither, 1 minimum, 2 maximum), and the bound.
    #[doc(hidden)]
    pub fn numbers(self) -> (u8, i64) {
        match self {
            OwnBound::Neither => (0, 0),
            OwnBound::Minimum(minimum) => (1, minimum),
            OwnBound::Maximum(maximum) => (2, maximum),
        }
    }

    /// The opposite of [`OwnBound::numbers`].
    #[doc(hidden)]
    pub fn of_numbers(side: u8, bound: i64) -> Option<OwnBound> {
        [OwnBound::Neither, OwnBound::Minimum(bound), OwnBound::Maximum(bound)].get(usize::from(side)).copied()
    }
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

    /// The bounds, widened as far as needed to contain `count`.
    #[must_use]
    pub fn including(self, count: i64) -> Bounds {
        Bounds { minimum: self.minimum.min(count), maximum: self.maximum.max(count) }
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
    #[doc(hidden)]
    pub fn kind(self) -> UpdateKind {
        match self {
            Update::Add => UpdateKind::Add,
            Update::AddWithin(_) => UpdateKind::AddWithin,
            Update::Saturate(_) => UpdateKind::Saturate,
            Update::Delete => UpdateKind::Delete,
            Update::AddInheriting(_) => UpdateKind::AddInheriting,
            Update::SaturateInheriting(_) => UpdateKind::SaturateInheriting,
            Update::Erase => UpdateKind::Erase,
        }
    }

    /// Adds within these bounds. A missing bound is the namespace's.
    #[doc(hidden)]
    pub fn adding(minimum: Option<i64>, maximum: Option<i64>) -> Update {
        match (minimum, maximum) {
            (Some(minimum), Some(maximum)) => Update::AddWithin(Bounds { minimum, maximum }),
            (Some(minimum), None) => Update::AddInheriting(OwnBound::Minimum(minimum)),
            (None, Some(maximum)) => Update::AddInheriting(OwnBound::Maximum(maximum)),
            (None, None) => Update::Add,
        }
    }

    /// The opposite of [`Update::adding`]: the minimum and the maximum. `None` if the update is not of that form.
    #[doc(hidden)]
    pub fn adds_within(self) -> Option<(Option<i64>, Option<i64>)> {
        match self {
            Update::Add | Update::AddInheriting(OwnBound::Neither) => Some((None, None)),
            Update::AddInheriting(OwnBound::Minimum(minimum)) => Some((Some(minimum), None)),
            Update::AddInheriting(OwnBound::Maximum(maximum)) => Some((None, Some(maximum))),
            Update::AddWithin(bounds) => Some((Some(bounds.minimum), Some(bounds.maximum))),
            Update::Saturate(_) | Update::SaturateInheriting(_) | Update::Delete | Update::Erase => None,
        }
    }

    /// The bounds that the request itself names, if it is of a kind that has bounds.
    #[must_use]
    pub fn bounds(self) -> Option<Bounds> {
        match self {
            Update::AddWithin(bounds) | Update::Saturate(bounds) => Some(bounds),
            Update::AddInheriting(own) | Update::SaturateInheriting(own) => Some(own.or(Bounds::NONE)),
            Update::Add | Update::Delete | Update::Erase => None,
        }
    }

    /// The request's own bound, if it inherits the rest.
    #[must_use]
    pub fn own_bound(self) -> Option<OwnBound> {
        match self {
            Update::AddInheriting(own) | Update::SaturateInheriting(own) => Some(own),
            Update::Add | Update::AddWithin(_) | Update::Saturate(_) | Update::Delete | Update::Erase => None,
        }
    }

    /// Whether it deletes keys.
    #[must_use]
    pub fn deletes(self) -> bool {
        matches!(self, Update::Delete | Update::Erase)
    }

    /// Whether it caps a count instead of refusing it.
    #[must_use]
    pub fn saturates(self) -> bool {
        matches!(self, Update::Saturate(_) | Update::SaturateInheriting(_))
    }

    /// The bounds that apply in a namespace with these bounds.
    #[must_use]
    pub fn bounds_in(self, namespace: Bounds) -> Bounds {
        match self {
            Update::Add | Update::SaturateInheriting(OwnBound::Neither) => namespace,
            Update::AddWithin(bounds) | Update::Saturate(bounds) => bounds,
            Update::AddInheriting(own) => own.or(namespace),
            Update::SaturateInheriting(OwnBound::Minimum(own)) => {
                Bounds { minimum: own.min(namespace.maximum), ..namespace }
            }
            Update::SaturateInheriting(OwnBound::Maximum(own)) => {
                Bounds { maximum: own.max(namespace.minimum), ..namespace }
            }
            Update::Delete | Update::Erase => Bounds::NONE,
        }
    }
}
