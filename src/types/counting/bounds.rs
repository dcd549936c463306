//! The rule for bounds. [`Limits::decide`] is the only place that says whether a count may change: increments, events,
//! reservations and conditional operations all ask it.
//!
//! | limit | refuses a change | caps an increment |
//! |---|---|---|
//! | a bound of the request | that ends beyond it | at the bound |
//! | an inherited bound | that ends beyond it, except for an addition that moves towards it | at the bound, or at a count that is beyond it |
//! | the held amount | that raises the count above a maximum minus that amount | there, or at a count that is higher |
//!
//! A cap never moves a count against the sign of its delta. A delta of 0 has none, so it clamps the count.
//!
//! Log entries must replay as they were first applied, so the rule depends on the format level of the entry. Below level
//! 13, a cap ignores the sign, and a set sees holds only below a maximum of its own. Below level 12, a cap also pulls a
//! count back to an inherited bound.

use crate::ids::FormatLevel;
use crate::update::{Bounds, OwnBound, Update};

/// What is to happen to a count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// This is added.
    Add(i64),
    /// This replaces it.
    Set(i64),
}

/// Why a count stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The new count would cross a bound, or rise into what is held.
    OutOfBounds,
    /// The new count, or the step to a cap, has more than 64 bits.
    Overflow,
}

/// What happens to a change that does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excess {
    /// It is refused.
    Refused,
    /// An addition stops at the limits. If the bounds cross, the inherited one wins.
    Capped,
    /// It stops at the own maximum minus the held amount. The inherited bounds refuse it.
    CappedAtOwnMaximum,
}

/// Everything that limits a change of one key's count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The bounds of the request.
    pub own: Bounds,
    /// The bounds of the namespace, on the sides that the request does not override.
    pub inherited: Bounds,
    /// The sum of the key's holds. Without a maximum, it has no effect.
    pub held: i64,
    /// What happens to a change that does not fit.
    pub excess: Excess,
    /// The format level whose rule applies.
    pub level: FormatLevel,
}

impl Limits {
    /// No limits but those of the type.
    pub const NONE: Limits = Limits::inheriting(Bounds::NONE);

    /// Only the bounds of a namespace.
    #[must_use]
    pub const fn inheriting(inherited: Bounds) -> Limits {
        Limits { own: Bounds::NONE, inherited, held: 0, excess: Excess::Refused, level: FormatLevel::NEWEST }
    }

    /// The limits of an update of a key that inherits these bounds.
    #[inline]
    #[must_use]
    pub fn of(update: Update, inherited: Bounds, held: i64, level: FormatLevel) -> Limits {
        let inherited = match update.own_bound() {
            Some(OwnBound::Minimum(_)) => (..=inherited.maximum).into(),
            Some(OwnBound::Maximum(_)) => (inherited.minimum..).into(),
            None if update != Update::Add => Bounds::NONE,
            Some(OwnBound::Neither) | None => inherited,
        };
        let excess = if update.saturates() { Excess::Capped } else { Excess::Refused };
        Limits { own: update.bounds().unwrap_or(Bounds::NONE), inherited, held, excess, level }
    }

    /// These limits for a key of a metered namespace. The key's limit replaces the namespace's maximum, and a maximum of
    /// the request can only lower it.
    #[inline]
    #[must_use]
    pub fn with_limit(self, limit: i64) -> Limits {
        Limits { inherited: Bounds { maximum: limit, ..self.inherited }, ..self }
    }

    /// The lower of the two maxima.
    #[must_use]
    pub fn maximum(&self) -> i64 {
        self.own.maximum.min(self.inherited.maximum)
    }

    /// The new count of a key. A missing key has a `count` of 0.
    ///
    /// # Errors
    /// The change is refused.
    #[inline(always)]
    pub fn decide(&self, count: i64, change: Change) -> Result<i64, Refusal> {
        let wanted = match change {
            Change::Add(delta) => count.checked_add(delta),
            Change::Set(new) => Some(new),
        };
        let both = Bounds { minimum: self.own.minimum.max(self.inherited.minimum), maximum: self.maximum() };
        match wanted {
            Some(new) if self.held == 0 && both.contains(new) => Ok(new),
            _ => self.decide_near_a_limit(count, change, wanted),
        }
    }

    #[inline(never)]
    fn decide_near_a_limit(&self, count: i64, change: Change, wanted: Option<i64>) -> Result<i64, Refusal> {
        let Limits { own, inherited, held, excess, level } = *self;
        // Holds keep a count from rising, but never force it down.
        let highest =
            |maximum: i64| if maximum == i64::MAX { maximum } else { maximum.saturating_sub(held).max(count) };

        let inherited = match change {
            Change::Add(delta) if excess == Excess::Capped => {
                // A cap at a bound that has changed would erase usage.
                let inherited =
                    if level >= FormatLevel::BOUNDS_PER_KEY { inherited.including(count) } else { inherited };
                let maximum = own.maximum.max(inherited.minimum).min(inherited.maximum);
                let raised = count.saturating_add(delta).max(own.minimum).max(inherited.minimum);
                let new = match (raised.min(maximum).min(highest(maximum)), delta.signum()) {
                    (new, 1) if level >= FormatLevel::BOUNDS_RULE => new.max(count),
                    (new, -1) if level >= FormatLevel::BOUNDS_RULE => new.min(count),
                    (new, _) => new,
                };
                return match new.checked_sub(count) {
                    Some(_) => Ok(new),
                    None if delta == 0 => Ok(count),
                    None => Err(Refusal::Overflow),
                };
            }
            Change::Add(delta) => inherited.ahead_of(delta),
            Change::Set(_) => inherited,
        };

        let wanted = wanted.ok_or(Refusal::Overflow)?;
        let new = if excess == Excess::CappedAtOwnMaximum { wanted.min(highest(own.maximum)) } else { wanted };
        let is_plain_set = matches!(change, Change::Set(_)) && excess == Excess::Refused;
        let maximum = if is_plain_set && level < FormatLevel::BOUNDS_RULE { own.maximum } else { self.maximum() };
        let fits = inherited.contains(wanted) && own.contains(new) && new <= highest(maximum);
        if fits { Ok(new) } else { Err(Refusal::OutOfBounds) }
    }

    /// Whether there is room for a new hold: for an addition of `amount`, if all other holds were counted too.
    ///
    /// # Errors
    /// There is none, or the amount is not positive.
    pub fn reserve(&self, count: i64, amount: i64) -> Result<(), Refusal> {
        match self.decide(count, Change::Add(amount)) {
            _ if amount <= 0 => Err(Refusal::OutOfBounds),
            Err(_) if self.maximum() < i64::MAX => Err(Refusal::OutOfBounds),
            Ok(new) if new.max(amount).checked_add(self.held).is_some() => Ok(()),
            _ => Err(Refusal::Overflow),
        }
    }

    /// These limits for a case of an operation that declares a maximum. Its guard keeps the count within that maximum,
    /// so the maximum only has to keep the count from rising into holds.
    #[must_use]
    pub fn declaring(self, maximum: i64, caps: bool, count: i64) -> Limits {
        let excess = if caps { Excess::CappedAtOwnMaximum } else { Excess::Refused };
        Limits { own: (..=maximum.max(count)).into(), excess, ..self }
    }
}
