//! Applies increments whose results have more columns than a value (`store::part::results`): those that meet holds or
//! limits, and caps that can leave a count beyond its bounds. The others share chunks with the parts around them
//! (`batch`).

use crate::store::command::{Batch, CommandError, WriteRule};
use crate::store::counting::CountingShard;
use crate::store::counting::operations::{OPERATION_WORK, PartHead};
use crate::store::counting::tables::key_of;
use crate::store::machine::PartOutcome;
use crate::store::part::results::KeyResult;
use dkc_counters::{Increment, IncrementOutcome};
use dkc_mutant::mutant;
use dkc_types::bounds::Limits;
use dkc_types::ids::{FormatLevel, Index};
use dkc_types::limits::APPLY_CHUNK_KEYS;
use dkc_types::metering::is_group;
use dkc_types::namespace::PartScope;
use dkc_types::update::Bounds;

impl CountingShard {
    /// Whether a part has to be applied by [`CountingShard::apply_per_key`].
    #[inline]
    pub(super) fn has_bounds_per_key(&self, scope: PartScope, rule: WriteRule) -> bool {
        let reports_capped_counts = || {
            rule.level >= FormatLevel::BOUNDS_RULE
                || (rule.level == FormatLevel::BOUNDS_PER_KEY
                    && self.inherited_bounds(scope.namespace, true) != Bounds::NONE)
        };
        (rule.update.saturates() && reports_capped_counts())
            || (self.tables.has_holds() && self.meets_holds(scope, rule))
            || rule.uses_limits(scope)
    }

    /// Whether a part has a maximum, and its table has holds.
    #[inline(never)]
    fn meets_holds(&self, scope: PartScope, rule: WriteRule) -> bool {
        self.tables.get(key_of(scope)).is_some_and(|table| !table.holds.is_empty())
            && self.bounds_of(scope, rule).maximum < i64::MAX
            && !mutant!("increments-ignore-holds")
    }

    /// Applies the increments that come next in a batch. Their session, if any, has admitted them. `run` is an empty
    /// buffer.
    #[inline(never)]
    pub(super) fn apply_per_key<'a>(
        &mut self,
        routing_seed: u64,
        index: Index,
        batch: &mut Batch<'a>,
        head: &PartHead<'_>,
        run: &mut Vec<Increment<'a>>,
    ) -> Result<PartOutcome, CommandError> {
        let PartHead { scope, rule, count, stamped, .. } = *head;
        let (update, guards_sub_keys) = (rule.update, rule.guards_sub_keys(scope));
        let hasher = scope.hasher(routing_seed);
        let key_limits = self.limits_ahead(routing_seed, index, *batch, head)?;
        let inherited = self.inherited_bounds(scope.namespace, rule.inherits());
        let level = match rule.level {
            _ if mutant!("caps-erase-usage") => FormatLevel::FIRST,
            level if mutant!("caps-move-against-their-delta") => level.min(FormatLevel::BOUNDS_PER_KEY),
            level => level,
        };
        let table = self.tables.enter(scope, index, batch.time);
        let reports_held = !table.holds.is_empty() || !key_limits.is_empty();

        let count = count as usize;
        let mut values = Vec::with_capacity(count * (2 + usize::from(reports_held)));
        let (mut refused, mut nth) = (Vec::new(), 0);

        // Keys are looked up together, unless holds, limits or a replay make them differ.
        let run_keys = if reports_held || self.replay.is_some() { 1 } else { APPLY_CHUNK_KEYS };
        for first in (0..count).step_by(run_keys) {
            batch.next_increments(hasher, run_keys.min(count - first), run)?;
            let Increment { hash, key, delta } = run[0];
            let held = table.held(hash, key);
            let limits = Limits::of(update, inherited, held, level);
            // A cap with a delta of 0 lifts the count to its minimum.
            let lifts = || {
                delta == 0 && update.saturates() && table.counters.count(hash, key).unwrap_or(0) < limits.own.minimum
            };
            let omits_group = guards_sub_keys && !is_group(key) && (delta > 0 || lifts());
            let with_limit = key_limits.get(first).map(|limit| limits.with_limit(*limit));
            let mut push = |outcome: IncrementOutcome, new: Option<i64>| {
                let value = if let IncrementOutcome::TooFar(delta) = outcome { delta } else { outcome.value() };
                let capped_count = new.filter(|_| update.saturates());
                let result = KeyResult::Increment { value, capped_count, held: reports_held.then_some(held) };
                let maximum = with_limit.map(|limits| limits.maximum());
                result.push_metered(maximum, guards_sub_keys.then_some(omits_group), &mut values);
                refused.extend(outcome.is_refused().then_some(nth));
                nth += 1;
            };

            if let Some((replay, applied)) = self.replay.as_mut().zip(table.applied.as_ref())
                && table.counters.already_includes(applied, hash, key, index)
            {
                // The result of an increment that a replay skips is never read.
                replay.skipped += 1;
                push(IncrementOutcome::Applied(0), Some(0));
            } else if omits_group {
                push(IncrementOutcome::OutOfBounds(0), Some(0));
            } else {
                table.counters.add_within(&with_limit.unwrap_or(limits), run, push);
            }
            run.clear();
        }

        if stamped.is_some_and(|stamped| !stamped.want_values) {
            values.clear();
        }
        self.record_limits(index, head, &key_limits, &refused);
        self.tables.charge(count.div_ceil(run_keys) * OPERATION_WORK);
        self.tables.account(key_of(scope));
        Ok(self.record_results(head, refused, values))
    }
}
