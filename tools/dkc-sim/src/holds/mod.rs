//! Holds, implemented a second time. The model keeps whole keys, adds up a key's holds whenever it needs their sum, and
//! knows no checkpoints. Each reply must agree with it, so these laws hold through all faults:
//!
//! 1. the held amount of a key is the sum of its holds, also after recovery from any checkpoint and after splits;
//! 2. no reserve, increment or set with a maximum takes the count plus the held amount above that maximum;
//! 3. a settle counts at most once, in any order with its reserve and its release, until its id is swept;
//! 4. a hold ends only by its event, its release, its table, a forced closing or a sweep at which it is due. Once the
//!    faults have stopped, due holds go (`world::clocks::holds`);
//! 5. a lookup shows the state after the log index that it names;
//! 6. a hold can settle while its period is closing, and the closing is complete only when no hold is left.

mod workload;

use std::collections::BTreeMap;

use super::deadlines::KeyOutcome;
use super::events::ModelIds;
use super::hashes::hash_of;
use super::lineage::owns;
use super::replay::AppliedIncrement;
use dkc_cluster::FoundingMap;
use dkc_counters::simple::updated;
use dkc_engine::store::command::HoldSweep;
use dkc_types::error::ErrorCode;
use dkc_types::event::EventDigest;
use dkc_types::ids::{NamespaceId, ShardId, UnixMillis, UnixSeconds};
use dkc_types::namespace::TableKey;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, KeyState, Outcome, Verdict};
use dkc_types::reservation::IdState;
use dkc_types::update::{Bounds, Update};
use dkc_wire::client::{GetReply, IncrementReply};
pub(super) use workload::Meter;

struct Hold {
    amount: i64,
    deadline: UnixSeconds,
}

/// The holds of one table.
#[derive(Default)]
pub(super) struct ModelHolds<'a>(BTreeMap<(&'a [u8], EventDigest), Hold>);

impl<'a> ModelHolds<'a> {
    /// The sum of a key's holds.
    pub(super) fn held(&self, key: &[u8]) -> i64 {
        self.0.iter().filter(|((own, _), _)| *own == key).map(|(_, hold)| hold.amount).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, key: &[u8], digest: EventDigest) -> bool {
        self.0.contains_key(&(key, digest))
    }

    /// Returns whether there was such a hold.
    pub(super) fn end(&mut self, key: &'a [u8], digest: EventDigest) -> bool {
        self.0.remove(&(key, digest)).is_some()
    }

    /// The outcome of a reserve whose id has a hold already. `None` if it has none.
    pub(super) fn renew(
        &mut self,
        item: &'a AppliedIncrement,
        digest: EventDigest,
        deadline: UnixSeconds,
    ) -> Option<ErrorCode> {
        let hold = self.0.get_mut(&(&item.key[..], digest))?;
        if hold.amount != item.delta {
            return Some(ErrorCode::OtherDelta);
        }
        hold.deadline = hold.deadline.max(deadline);
        Some(ErrorCode::Ok)
    }

    /// The outcome of a reserve with a new id.
    pub(super) fn reserve(
        &mut self,
        item: &'a AppliedIncrement,
        count: i64,
        digest: EventDigest,
        deadline: UnixSeconds,
    ) -> ErrorCode {
        let held = i128::from(self.held(&item.key)) + i128::from(item.delta);
        let (total, maximum) = (i128::from(count) + held, maximum_of(item.update_of(count)));
        if maximum.is_some_and(|maximum| total > maximum.into()) {
            return ErrorCode::OutOfBounds;
        }
        if held.max(total) > i64::MAX.into() {
            return ErrorCode::Overflow;
        }
        self.0.insert((&item.key, digest), Hold { amount: item.delta, deadline });
        ErrorCode::Ok
    }

    /// What an increment or an operation makes of a key that is not due. Holds can only keep its count from rising.
    pub(super) fn apply(&self, item: &AppliedIncrement, before: Option<KeyState>) -> (Option<KeyState>, KeyOutcome) {
        let ttl = item.cases.as_deref().and_then(first_increment_of_window).map(|case| case.deadline);
        match (self.apply_to_count(item, before), ttl) {
            // At format level 13, a rate limit that refuses a key without a deadline starts its window, and shows that.
            (
                (Some(KeyState { count, deadline: None }), KeyOutcome::Operation(outcome)),
                Some(DeadlineEffect::In(millis)),
            ) if item.has_rule_13 && !item.has_rule_14 && !matches!(outcome.verdict, Verdict::Applied(_)) => {
                let started = Some(KeyState { count, deadline: Some(UnixMillis(outcome.time.0 + millis)) });
                (started, KeyOutcome::Operation(Outcome { before: started, ..outcome }))
            }
            (result, _) => result,
        }
    }

    fn apply_to_count(&self, item: &AppliedIncrement, before: Option<KeyState>) -> (Option<KeyState>, KeyOutcome) {
        let (after, outcome) = item.apply(before);
        let (count, held) = (before.unwrap_or_default().count, self.held(&item.key));
        let exceeds = |new: i64, maximum: i64| new > count && i128::from(new) + i128::from(held) > maximum.into();

        match (outcome, &item.cases) {
            (KeyOutcome::Operation(outcome @ Outcome { verdict: Verdict::Applied(chosen), .. }), Some(cases)) => {
                let (own, is_cap) = own_maximum(cases, chosen.into());
                let (new, inherited) = match cases[usize::from(chosen)].count {
                    CountEffect::Add(delta) => (count + delta, item.bounds.maximum),
                    CountEffect::Set(new) if is_cap || item.has_rule_13 => (new, item.bounds.maximum),
                    CountEffect::Set(new) => (new, i64::MAX),
                    CountEffect::Keep | CountEffect::Delete => (count, i64::MAX),
                };
                let is_capped = held > 0 && is_cap && own < i64::MAX && exceeds(new, own);
                let new = if is_capped { own.saturating_sub(held).max(count) } else { new };
                let maximum = own.min(inherited);
                if held > 0 && maximum < i64::MAX && exceeds(new, maximum) {
                    return (before, KeyOutcome::Operation(Outcome { verdict: Verdict::OutOfBounds, ..outcome }));
                }
                (after.map(|state| KeyState { count: new, ..state }), KeyOutcome::Operation(outcome))
            }
            (KeyOutcome::Increment(_), _) if held > 0 => {
                let update = item.update_of(count);
                let new = after.unwrap_or_default().count;
                let Some(maximum) = maximum_of(update).filter(|maximum| exceeds(new, *maximum)) else {
                    return (after, outcome);
                };
                let highest = maximum.saturating_sub(held).max(count);
                let bounds =
                    Bounds { minimum: update.bounds().unwrap_or(Bounds::NONE).minimum.min(highest), maximum: highest };
                let update = if update.saturates() { Update::Saturate(bounds) } else { Update::AddWithin(bounds) };
                let (count, outcome) = updated(update, before.map(|state| state.count), item.delta);
                (count.map(|count| KeyState { count, ..before.unwrap_or_default() }), KeyOutcome::Increment(outcome))
            }
            _ => (after, outcome),
        }
    }

    /// Keeps what a child gets of them.
    pub(super) fn divide(&mut self, map: &FoundingMap, child: ShardId, namespace: NamespaceId) {
        self.0.retain(|(key, _), _| owns(map, child, namespace, key));
    }
}

/// The case with which a rate limit counts in a key that has no window yet. No other operation of the workloads adds to
/// a key only if it has no deadline.
fn first_increment_of_window(cases: &[Case]) -> Option<&Case> {
    cases
        .iter()
        .find(|case| matches!((case.guard, case.count), (Guard::Exists(_, DeadlineGuard::Never), CountEffect::Add(_))))
}

/// The maximum that an operation has for a case, and whether it is a cap. That of a rate limit is the highest count that
/// it can produce.
fn own_maximum(cases: &[Case], chosen: usize) -> (i64, bool) {
    let of_case = |case: &Case| match (case.guard, case.count) {
        (Guard::Maximum(maximum), effect) => Some((maximum, effect != CountEffect::Keep)),
        _ => None,
    };
    match first_increment_of_window(cases).map(|case| (case.guard, case.count)) {
        Some((Guard::Exists(counts, _), CountEffect::Add(delta))) if counts.maximum < i64::MAX => {
            (counts.maximum.saturating_add(delta), false)
        }
        _ => cases[chosen..].iter().find_map(of_case).unwrap_or((i64::MAX, false)),
    }
}

fn maximum_of(update: Update) -> Option<i64> {
    update.bounds().map(|bounds| bounds.maximum).filter(|maximum| *maximum < i64::MAX)
}

/// Applies a sweep to all tables of a shard, which come in the order of their keys.
pub(super) fn sweep<'t, 'a: 't>(
    map: &FoundingMap,
    sweep: &HoldSweep,
    tables: impl Iterator<Item = (&'t TableKey, &'t mut ModelIds<'a>)>,
) {
    let (mut left, mut left_to_shorten) = (sweep.limit as usize, sweep.limit as usize);
    for (table, ModelIds { holds, .. }) in tables {
        let mut due: Vec<_> =
            holds.0.iter().filter(|(_, hold)| hold.deadline < sweep.time).map(|(id, _)| *id).collect();
        due.sort_by_key(|(key, digest)| (hash_of(map, table.namespace, key), *digest));
        due.truncate(left);
        left -= due.len();
        holds.0.retain(|id, _| !due.contains(id));

        let Some(latest) = sweep.latest else { continue };
        let mut late: Vec<_> = holds.0.iter_mut().filter(|(_, hold)| hold.deadline > latest).collect();
        late.sort_by_key(|((key, digest), _)| (hash_of(map, table.namespace, key), *digest));
        late.truncate(left_to_shorten);
        left_to_shorten -= late.len();
        late.into_iter().for_each(|(_, hold)| hold.deadline = latest);
    }
}

/// Checks the held amount in the reply to a write. Only a write that no hold can refuse may omit it.
pub(super) fn check_held(
    (reply, position): (&IncrementReply, usize),
    logged: &AppliedIncrement,
    held: i64,
) -> Result<(), String> {
    let meets_maximum = logged.delta > 0 && maximum_of(logged.update_of(0)).is_some() && !reply.values.is_empty();
    let is_needed = logged.event.is_some() || reply.operation(position).is_some() || meets_maximum;
    match reply.held(position) {
        shown if shown == held || (shown == 0 && !is_needed) => Ok(()),
        shown => Err(format!("{shown} are reported as held, the log says {held} after {logged:?}")),
    }
}

/// Checks what a lookup says of the holds of one key, and of its id, unless that is empty.
pub(super) fn check_lookup(
    (reply, position): (&GetReply, usize),
    (key, id): (&[u8], &[u8]),
    ids: &ModelIds<'_>,
) -> Result<(), String> {
    let digest = EventDigest::of(key, id);
    let state = match ids.state(key, digest) {
        _ if id.is_empty() => IdState::Unknown,
        IdState::Unknown if ids.holds.has(key, digest) => IdState::Held,
        state => state,
    };
    let (shown, logged) = (reply.lookup(position), (ids.holds.held(key), state));
    if shown == Some(logged) { Ok(()) } else { Err(format!("a lookup shows {shown:?}, the log says {logged:?}")) }
}
