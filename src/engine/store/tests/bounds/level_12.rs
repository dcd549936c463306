//! How version 0.11.0 decided bounds. It must not change, and shares no logic with the rule.

use dkc_counters::IncrementOutcome;
use dkc_types::bounds::Refusal;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, KeyState, Verdict};
use dkc_types::update::{Bounds, OwnBound, Update};

type Decided = (IncrementOutcome, Option<i64>);

const NO_MAXIMUM: Bounds = Bounds { minimum: i64::MAX - 1, maximum: i64::MIN };

fn ahead_of(bounds: Bounds, delta: i64) -> Bounds {
    match delta {
        1.. => (..=bounds.maximum).into(),
        ..0 => (bounds.minimum..).into(),
        0 => bounds,
    }
}

fn beside_held(bounds: Bounds, count: i64, held: i64) -> Bounds {
    match bounds.maximum {
        i64::MAX => bounds,
        maximum => Bounds { maximum: maximum.saturating_sub(held).max(count.min(maximum)), ..bounds },
    }
}

fn bounds_in(update: Update, namespace: Bounds) -> Bounds {
    use OwnBound::{Maximum, Minimum};
    match update {
        Update::AddWithin(bounds) | Update::Saturate(bounds) => bounds,
        Update::AddInheriting(Minimum(minimum)) => Bounds { minimum, ..namespace },
        Update::AddInheriting(Maximum(maximum)) => Bounds { maximum, ..namespace },
        Update::SaturateInheriting(Minimum(own)) => Bounds { minimum: own.min(namespace.maximum), ..namespace },
        Update::SaturateInheriting(Maximum(own)) => Bounds { maximum: own.max(namespace.minimum), ..namespace },
        _ => namespace,
    }
}

fn add_within(bounds: Bounds, count: i64, delta: i64) -> Decided {
    let new = count.checked_add(delta).filter(|new| bounds.contains(*new));
    (new.map_or(IncrementOutcome::OutOfBounds(count), IncrementOutcome::Applied), new)
}

fn saturate(bounds: Bounds, count: i64, delta: i64) -> Decided {
    let new = (i128::from(count) + i128::from(delta)).max(bounds.minimum.into()).min(bounds.maximum.into());
    let added = i64::try_from(new - i128::from(count)).unwrap_or(0);
    let outcome = match count + added {
        new if added == delta => IncrementOutcome::Applied(new),
        new if !bounds.contains(new) => IncrementOutcome::TooFar(delta),
        _ => IncrementOutcome::Capped(added),
    };
    (outcome, Some(count + added))
}

/// An increment in a chunk.
pub(super) fn chunked(update: Update, namespace: Bounds, count: i64, delta: i64) -> Decided {
    match update.saturates() {
        true => saturate(bounds_in(update, namespace), count, delta),
        false => add_within(bounds_in(update, ahead_of(namespace, delta)), count, delta),
    }
}

/// An increment that is applied by itself. Entries of level 12 widen the bounds that a cap inherits.
pub(super) fn per_key(
    update: Update,
    namespace: Bounds,
    widens: bool,
    (count, delta, held): (i64, i64, i64),
) -> Decided {
    let inherited = match update.saturates() {
        true if widens => Bounds { minimum: namespace.minimum.min(count), maximum: namespace.maximum.max(count) },
        true => namespace,
        false => ahead_of(namespace, delta),
    };
    let bounds = beside_held(bounds_in(update, inherited), count, held);
    match update.saturates() {
        true => saturate(Bounds { minimum: bounds.minimum.min(bounds.maximum), ..bounds }, count, delta),
        false => add_within(bounds, count, delta),
    }
}

pub(super) fn event(update: Update, namespace: Bounds, (count, delta, held): (i64, i64, i64)) -> Decided {
    let bounds = bounds_in(update, ahead_of(namespace, delta));
    add_within(if held > 0 && delta > 0 { beside_held(bounds, i64::MIN, held) } else { bounds }, count, delta)
}

/// A reservation.
pub(super) fn fit(update: Update, namespace: Bounds, (count, amount, held): (i64, i64, i64)) -> Result<(), Refusal> {
    let maximum = bounds_in(update, namespace).maximum;
    let exceeds = i128::from(count) + i128::from(held) + i128::from(amount) > maximum.into();
    match held.checked_add(amount) {
        _ if amount <= 0 || (exceeds && maximum < i64::MAX) => Err(Refusal::OutOfBounds),
        Some(_) if !exceeds => Ok(()),
        _ => Err(Refusal::Overflow),
    }
}

/// The case that declares a maximum.
pub(super) fn declaration(maximum: i64, caps: bool) -> Case {
    let never = if maximum == i64::MAX { NO_MAXIMUM } else { Bounds { minimum: i64::MAX, maximum } };
    let count = if caps { CountEffect::Set(maximum) } else { CountEffect::Keep };
    Case::new(Guard::Exists(never, DeadlineGuard::Any), count, DeadlineEffect::Keep)
}

/// The maximum of the case at a position, and whether it is a cap.
fn own_maximum(cases: &[Case], position: usize) -> (i64, bool) {
    if let [.., without_ttl, with_ttl] = cases
        && cases.iter().all(|case| matches!(case.count, CountEffect::Add(_)) && case.until.is_none())
        && let (Guard::Exists(counts, DeadlineGuard::Any), CountEffect::Add(delta)) = (with_ttl.guard, with_ttl.count)
        && without_ttl.guard == Guard::Exists(counts, DeadlineGuard::Never)
        && counts.maximum < i64::MAX
    {
        return (counts.maximum.saturating_add(delta), false);
    }
    let declared = |case: &Case| {
        let maximum = match case.guard {
            Guard::Exists(NO_MAXIMUM, _) => i64::MAX,
            Guard::Exists(Bounds { minimum: i64::MAX, maximum }, _) if maximum < i64::MAX => maximum,
            _ => return None,
        };
        Some((maximum, matches!(case.count, CountEffect::Set(_))))
    };
    cases[position + 1..].iter().find_map(declared).unwrap_or((i64::MAX, false))
}

/// An operation that adds to or sets the count of a key without a deadline.
pub(super) fn operation(
    cases: &[Case],
    stored: Option<KeyState>,
    namespace: Bounds,
    held: i64,
) -> (Verdict, Option<KeyState>) {
    let count = stored.map_or(0, |state| state.count);
    let applies = |case: &Case| match case.guard {
        Guard::Exists(counts, _) => stored.is_some() && counts.contains(count),
        guard => guard == Guard::Always || stored.is_none(),
    };
    let Some(position) = cases.iter().position(applies) else { return (Verdict::NoCase, stored) };
    let (own, is_cap) = own_maximum(cases, position);
    let (mut new, bounds, inherited) = match cases[position].count {
        CountEffect::Add(delta) => match count.checked_add(delta) {
            Some(sum) => (sum, ahead_of(namespace, delta), namespace.maximum),
            None => return (Verdict::Overflow, stored),
        },
        CountEffect::Set(new) => (new, namespace, if is_cap { namespace.maximum } else { i64::MAX }),
        CountEffect::Keep | CountEffect::Delete => unreachable!("no such case can apply"),
    };
    if !bounds.contains(new) {
        return (Verdict::OutOfBounds, stored);
    }

    if held > 0 {
        let highest = |maximum| beside_held((..=maximum).into(), count, held).maximum.max(count);
        if is_cap {
            new = new.min(highest(own));
        }
        if new > highest(own.min(inherited)) {
            return (Verdict::OutOfBounds, stored);
        }
    }
    (Verdict::Applied(position as u8), Some(new.into()))
}
