//! Applies a part of conditional operations. Each one depends only on its key, the time of its entry, its key's holds,
//! and its bounds or its saved limit, so replay over a fuzzy checkpoint can skip it like an increment.

use crate::sessions::window::PackedResults;
use crate::store::command::{Batch, CaseLists, CommandError, Stamped, WriteRule};
use crate::store::counting::CountingShard;
use crate::store::counting::tables::{Table, key_of};
use crate::store::machine::PartOutcome;
use crate::store::part::results::KeyResult;
use dkc_counters::{EntryState, Increment};
use dkc_mutant::mutant;
use dkc_types::bounds::Limits;
use dkc_types::ids::{FormatLevel, Index, UnixMillis};
use dkc_types::metering::is_group;
use dkc_types::namespace::PartScope;
use dkc_types::operation::{
    Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, KeyState, Operation, Outcome, Verdict, evaluate,
};
use dkc_types::throttle::Throttle;
use dkc_types::update::Bounds;

/// The work of one operation: a lookup without prefetching, its cases, and the change.
pub(super) const OPERATION_WORK: usize = 3;

/// The head of a part of operations or events.
#[derive(Clone, Copy)]
pub(super) struct PartHead<'a> {
    pub(super) scope: PartScope,
    pub(super) rule: WriteRule,
    pub(super) count: u32,
    pub(super) stamped: Option<Stamped<'a>>,
    /// The position of its first item in the entry.
    pub(super) first_position: u32,
}

impl CountingShard {
    /// Applies the operations that come next in a batch. Their session, if any, has admitted them.
    #[inline(never)]
    pub(super) fn apply_operations(
        &mut self,
        routing_seed: u64,
        index: Index,
        batch: &mut Batch<'_>,
        head: &PartHead<'_>,
        lists: CaseLists<'_>,
    ) -> Result<PartOutcome, CommandError> {
        let PartHead { scope, rule, count, .. } = *head;
        let hasher = scope.hasher(routing_seed);
        let key_limits = self.limits_ahead(routing_seed, index, *batch, head)?;
        let own_maximum = rule.update.bounds().unwrap_or(Bounds::NONE).maximum;
        let time = batch.millis.unwrap_or_default();
        let level = if mutant!("sets-ignore-holds") { FormatLevel::BOUNDS_PER_KEY } else { rule.level };
        let mut limits = Limits { level, ..Limits::inheriting(self.bounds_of(scope, rule)) };
        let starts_windows = rule.level == FormatLevel::BOUNDS_RULE || mutant!("refusals-start-windows");
        let guards_sub_keys = rule.guards_sub_keys(scope);
        let Table { counters, holds, applied, .. } = self.tables.enter(scope, index, batch.time);
        let mut replay = self.replay.as_mut().zip(applied.as_ref());

        let mut values = Vec::new();
        let mut refused = Vec::new();
        let stores_rates = lists.stores_rates();
        let mut lists = lists.reader();
        for nth in 0..count {
            // In place of a delta, an operation has the offset of its cases in `lists`.
            let Increment { hash, key, delta: offset } = batch.next_increment(hasher)?;
            let (operation, window) = lists.read_explicit(offset)?;
            let maximum = key_limits.get(nth as usize).map(|limit| own_maximum.min(*limit));
            limits = maximum.map_or(limits, |maximum| limits.with_limit(maximum));
            let held = (!holds.is_empty() || maximum.is_some()).then(|| holds.held(counters.held_key(hash, key)));
            limits.held = held.filter(|_| !mutant!("operations-ignore-holds")).unwrap_or(0);

            // A replay skips the operation if the checkpoint has it already. Then its outcome is never read: the
            // sessions are replaced after the replay.
            let mut outcome = Outcome { before: None, time, verdict: Verdict::NoCase };
            let mut omits_group = false;
            if let Some((replay, applied)) = &mut replay
                && counters.already_includes(applied, hash, key, index)
                && !mutant!("operations-replayed-over-newer-pages")
            {
                replay.skipped += 1;
            } else if let (true, Operation::Throttle(throttle)) = (stores_rates, operation) {
                counters.operate_on_entry(hash, key, |stored| {
                    let after;
                    (outcome, after) = take_tokens(throttle, stored, time, &limits);
                    after
                });
            } else {
                counters.operate(hash, key, |stored| {
                    if guards_sub_keys && !is_group(key) && operation.raises(stored, time) {
                        outcome = Outcome { before: stored, time, verdict: Verdict::OutOfBounds };
                        omits_group = true;
                        return stored;
                    }
                    let after;
                    (outcome, after) = evaluate_with_mutants(operation, stored, time, &limits);
                    match window {
                        Some(window) if starts_windows => start_window(&mut outcome, after, window),
                        _ => after,
                    }
                });
            }
            let omits_group = guards_sub_keys.then_some(omits_group);
            KeyResult::Operation { outcome, held }.push_metered(maximum, omits_group, &mut values);
            refused.extend(outcome.is_refused().then_some(nth));
        }

        self.record_limits(index, head, &key_limits, &refused);
        self.tables.charge(count as usize * OPERATION_WORK);
        self.tables.account(key_of(scope));
        Ok(self.record_results(head, refused, values))
    }

    /// Saves the results of a part for its retries, and returns them.
    pub(super) fn record_results(&mut self, head: &PartHead<'_>, refused: Vec<u32>, values: Vec<i64>) -> PartOutcome {
        let PartHead { scope, rule, stamped, first_position, .. } = *head;
        let limit = if refused.is_empty() { None } else { self.limit(scope, rule) };
        if let Some(stamped) = stamped {
            let results = PackedResults::new(stamped.encoded_positions(), &refused, values.iter().copied(), limit);
            self.windows.record(stamped.stamp.session, stamped.stamp.sequence, results);
        }
        PartOutcome::Operated { first_position, refused, values, limit }
    }
}

/// Whether the operation with the list at an offset can create its key. True if there is no such list.
pub(super) fn may_create(lists: CaseLists<'_>, offset: i64) -> bool {
    match lists.reader().read(offset) {
        Ok(Operation::Throttle(_)) if mutant!("buckets-need-no-memory") => false,
        Ok(operation) => operation.creates(),
        Err(_) => true,
    }
}

/// The rule of format level 13: a refused increment with a TTL gives a deadline to a key that has none.
fn start_window(outcome: &mut Outcome, after: Option<KeyState>, window: DeadlineEffect) -> Option<KeyState> {
    if matches!(outcome.verdict, Verdict::Applied(_)) {
        return after;
    }
    let start = Case::new(Guard::Exists(Bounds::NONE, DeadlineGuard::Never), CountEffect::Keep, window);
    let (_, started) = evaluate([start], after, outcome.time, &Limits::NONE);
    // A window that has ended already must not let a refused write delete the key.
    outcome.before = started.or(after);
    outcome.before
}

/// Applies a throttle to a bucket that stores its rate. The outcome shows the bucket at the throttle's rate, so clients
/// need not know of a change. A refused throttle changes the rate too, or the bucket would go on filling at the old one.
#[inline]
fn take_tokens(
    throttle: Throttle,
    stored: Option<EntryState>,
    time: UnixMillis,
    limits: &Limits,
) -> (Outcome, Option<EntryState>) {
    let rate = throttle.rate();
    let before = stored.map(|stored| match stored.rate {
        Some(old) if old != rate && !mutant!("buckets-ignore-their-rate") => {
            throttle.converted(stored.key_state(), old, time)
        }
        _ => stored.key_state(),
    });
    let (outcome, after) = evaluate_with_mutants(Operation::Throttle(throttle), before, time, limits);
    (outcome, if throttle.is_peek() { stored } else { after.map(|after| EntryState::new(after, Some(rate))) })
}

/// [`Operation::evaluate`], with the injected bugs of token buckets.
#[inline]
fn evaluate_with_mutants(
    operation: Operation<'_>,
    stored: Option<KeyState>,
    time: UnixMillis,
    limits: &Limits,
) -> (Outcome, Option<KeyState>) {
    match operation {
        Operation::Throttle(throttle) if mutant!("buckets-drop-the-remainder") => {
            let seen = stored.map(|state| KeyState { count: 0, ..state });
            evaluate(throttle.case(seen, time), stored, time, &Limits::NONE)
        }
        Operation::Throttle(throttle) if mutant!("throttles-expire-counters") => {
            let seen = stored.filter(|state| state.deadline.is_some());
            evaluate(throttle.case(seen, time), stored, time, &Limits::NONE)
        }
        Operation::Throttle(throttle) if mutant!("buckets-have-the-bounds-of-their-namespace") => {
            evaluate(throttle.case(stored, time), stored, time, limits)
        }
        _ => operation.evaluate(stored, time, limits),
    }
}
