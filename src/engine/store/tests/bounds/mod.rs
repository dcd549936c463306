//! Compares the rule with the five that version 0.11.0 had, on all boundary values. Entries of that version must replay
//! as they were first applied.

mod level_12;

use crate::store::command::CaseListsWriter;
use dkc_counters::IncrementOutcome;
use dkc_types::bounds::*;
use dkc_types::ids::{FormatLevel, UnixMillis};
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, KeyState, Operation, Verdict};
use dkc_types::update::{Bounds, OwnBound, Update};

const LEVEL_12: FormatLevel = FormatLevel(12);
/// Sums and differences of these meet each bound exactly, and miss it by one on each side.
const NUMBERS: [i64; 9] = [i64::MIN, i64::MIN + 1, -1, 0, 1, 2, 3, i64::MAX - 1, i64::MAX];
const BOUNDS: [i64; 7] = [i64::MIN, i64::MIN + 1, -1, 0, 2, i64::MAX - 1, i64::MAX];
const HELD: [i64; 4] = [0, 1, 2, i64::MAX];

fn all_bounds() -> impl Iterator<Item = Bounds> {
    let pairs = BOUNDS.into_iter().flat_map(|minimum| BOUNDS.map(|maximum| Bounds { minimum, maximum }));
    pairs.filter(|bounds| bounds.minimum <= bounds.maximum)
}

/// Each update with each pair of bounds that its namespace can pass on to it.
fn all_updates() -> impl Iterator<Item = (Update, Bounds)> {
    let own = BOUNDS.into_iter().flat_map(|bound| [OwnBound::Minimum(bound), OwnBound::Maximum(bound)]);
    let inheriting =
        own.chain([OwnBound::Neither]).flat_map(|own| [Update::AddInheriting(own), Update::SaturateInheriting(own)]);
    let inheriting =
        inheriting.chain([Update::Add]).flat_map(|update| all_bounds().map(move |bounds| (update, bounds)));
    let complete = all_bounds().flat_map(|bounds| [Update::AddWithin(bounds), Update::Saturate(bounds)]);
    inheriting.chain(complete.map(|update| (update, Bounds::NONE)))
}

/// Each count, delta and held amount.
fn all_steps() -> impl Iterator<Item = (i64, i64, i64)> {
    let pairs = NUMBERS.into_iter().flat_map(|count| NUMBERS.map(|delta| (count, delta)));
    pairs.flat_map(|(count, delta)| HELD.map(|held| (count, delta, held)))
}

fn for_each_increment(mut check: impl FnMut(Update, Bounds, (i64, i64, i64))) {
    for (update, namespace) in all_updates() {
        all_steps().for_each(|step| check(update, namespace, step));
    }
}

#[test]
fn increments_events_and_reservations_of_old_entries_are_decided_as_they_were() {
    for_each_increment(|update, namespace, step @ (count, delta, held)| {
        let case = (update, namespace, step);
        let limits = |level| Limits::of(update, namespace, held, level);
        let decided = |level| IncrementOutcome::within(&limits(level), count, delta);
        assert_eq!(decided(FormatLevel::FIRST), level_12::per_key(update, namespace, false, step), "{case:?}");
        assert_eq!(decided(LEVEL_12), level_12::per_key(update, namespace, true, step), "{case:?}");
        if held == 0 {
            assert_eq!(decided(FormatLevel::FIRST), level_12::chunked(update, namespace, count, delta), "{case:?}");
        }
        if !update.saturates() {
            assert_eq!(decided(FormatLevel::FIRST), level_12::event(update, namespace, step), "{case:?}");
        }
        // A reservation has no minimum of its own.
        if !update.saturates() && update.bounds().is_none_or(|own| own.minimum == i64::MIN) {
            assert_eq!(limits(LEVEL_12).reserve(count, delta), level_12::fit(update, namespace, step), "{case:?}");
        }
    });
}

/// Operations that add or set `number`, in each form of stating a maximum, as a log entry has them.
fn all_operations(number: i64) -> Vec<Vec<Case>> {
    let case = |guard, count| Case::new(guard, count, DeadlineEffect::Keep);
    let mut all = Vec::new();
    for count in [CountEffect::Add(number), CountEffect::Set(number)] {
        let always = case(Guard::Always, count);
        all.push(vec![always]);
        for maximum in BOUNDS {
            let declared = |caps| level_12::declaration(maximum, caps);
            let exists = |deadline| case(Guard::Exists((..=maximum).into(), deadline), count);
            let missing = case(Guard::Missing, count);
            all.push(vec![always, declared(true)]);
            all.push(vec![missing, level_12::declaration(2, false), always, declared(false)]);
            all.push(vec![missing, exists(DeadlineGuard::Never), exists(DeadlineGuard::Any)]);
        }
    }
    all
}

/// Calls `check` with the cases as they were sent, as a shard decodes them, a key, and its limits at level 12.
fn for_each_operation(mut check: impl FnMut(&[Case], Operation<'_>, Option<KeyState>, Limits)) {
    for cases in NUMBERS.into_iter().flat_map(all_operations) {
        let mut writer = CaseListsWriter::default();
        let offset = writer.add(&cases);
        let mut reader = writer.lists().reader();
        let (decoded, _) = reader.read_explicit(offset).expect("it was just written");
        for stored in NUMBERS.map(|count| Some(KeyState::from(count))).into_iter().chain([None]) {
            for (namespace, held) in all_bounds().flat_map(|bounds| HELD.map(|held| (bounds, held))) {
                check(&cases, decoded, stored, Limits { held, level: LEVEL_12, ..Limits::inheriting(namespace) });
            }
        }
    }
}

#[test]
fn operations_of_old_entries_are_decided_as_they_were() {
    for_each_operation(|cases, decoded, stored, limits| {
        let (outcome, after) = decoded.evaluate(stored, UnixMillis(1), &limits);
        let expected = level_12::operation(cases, stored, limits.inherited, limits.held);
        assert_eq!((outcome.verdict, after), expected, "{cases:?} {stored:?} {limits:?}");
    });
}

#[test]
fn level_13_changes_only_the_increments_that_a_cap_moved_against_their_delta() {
    let mut changed = 0;
    for_each_increment(|update, namespace, step @ (count, delta, held)| {
        let old = level_12::per_key(update, namespace, true, step);
        // A cap that was too far away to reach lay in the wrong direction, if the count is beyond it.
        let is_beyond = |bounds: Bounds| if delta > 0 { count > bounds.maximum } else { count < bounds.minimum };
        let moved_against = match old {
            (IncrementOutcome::Capped(added), _) => added.signum() * delta.signum() < 0,
            (IncrementOutcome::TooFar(_), _) => is_beyond(update.bounds_in(namespace.including(count))),
            _ => false,
        };
        changed += usize::from(moved_against);

        let limits = Limits::of(update, namespace, held, FormatLevel::BOUNDS_RULE);
        let expected = if moved_against { (IncrementOutcome::Capped(0), Some(count)) } else { old };
        assert_eq!(IncrementOutcome::within(&limits, count, delta), expected, "{limits:?} {step:?}");
    });
    assert!(changed > 0);
}

#[test]
fn level_13_changes_only_the_sets_that_raised_a_count_into_holds() {
    let mut changed = 0;
    for_each_operation(|cases, decoded, stored, limits| {
        let old = level_12::operation(cases, stored, limits.inherited, limits.held);
        let [count, new] = [stored, old.1].map(|state| i128::from(state.unwrap_or_default().count));
        let maximum = limits.inherited.maximum;
        let raised_into_holds = new > count && maximum < i64::MAX && new + i128::from(limits.held) > maximum.into();
        assert!(!raised_into_holds || matches!(cases[0].count, CountEffect::Set(_)), "{cases:?} {limits:?}");
        changed += usize::from(raised_into_holds);

        let (outcome, after) =
            decoded.evaluate(stored, UnixMillis(1), &Limits { level: FormatLevel::BOUNDS_RULE, ..limits });
        let expected = if raised_into_holds { (Verdict::OutOfBounds, stored) } else { old };
        assert_eq!((outcome.verdict, after), expected, "{cases:?} {stored:?} {limits:?}");
    });
    assert!(changed > 0);
}
