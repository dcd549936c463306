//! Applies capped increments that inherit bounds from their namespace.
//!
//! A count can be beyond those bounds, because they were changed or because another request had its own. A cap at such
//! a bound would erase usage, so for each key the bounds are widened to include its count. The new count then does not
//! follow from the bounds, and the result of each key has it as a second number.

use crate::counters::{Increment, IncrementOutcome};
use crate::mutant::mutant;
use crate::store::command::{Batch, BoundsFrom, CommandError};
use crate::store::counting::CountingShard;
use crate::store::counting::operations::{OPERATION_WORK, PartHead};
use crate::store::counting::tables::{Table, key_of};
use crate::store::machine::PartOutcome;
use crate::types::ids::Index;
use crate::types::namespace::PartScope;
use crate::types::operation::KeyState;
use crate::types::update::{Bounds, Update};

impl CountingShard {
    /// The bounds of the namespace, if the part has to be applied by [`CountingShard::apply_capped`].
    #[inline]
    pub(super) fn inherited_caps(&self, scope: PartScope, update: Update, from: BoundsFrom) -> Option<Bounds> {
        if from != BoundsFrom::NamespacePerKey || !update.saturates() {
            return None;
        }
        Some(self.tables.list.settings_of(scope.namespace)?.bounds).filter(|bounds| *bounds != Bounds::NONE)
    }

    /// Applies the capped increments that come next in a batch. Their session, if any, has admitted them.
    #[inline(never)]
    pub(super) fn apply_capped(
        &mut self,
        routing_seed: u64,
        index: Index,
        batch: &mut Batch<'_>,
        head: &PartHead<'_>,
        namespace: Bounds,
    ) -> Result<PartOutcome, CommandError> {
        let PartHead { scope, update, count, .. } = *head;
        let seed = scope.namespace.routing_seed(routing_seed);
        let Table { counters, applied, .. } = self.tables.enter(scope, index, batch.time);
        let mut replay = self.replay.as_mut().zip(applied.as_ref());

        let mut values = Vec::with_capacity(2 * count as usize);
        let mut refused = Vec::new();
        for nth in 0..count {
            let Increment { hash, key, delta } = batch.next_increment(seed)?;

            // The result of an increment that a replay skips is never read.
            let (mut outcome, mut new) = (IncrementOutcome::Applied(0), 0);
            if let Some((replay, applied)) = &mut replay
                && counters.already_includes(applied, hash, key, index)
            {
                replay.skipped += 1;
            } else {
                counters.operate(hash, key, |stored| {
                    let state = stored.unwrap_or_default();
                    let widened =
                        if mutant!("caps-erase-usage") { namespace } else { namespace.including(state.count) };
                    (outcome, new) = IncrementOutcome::of_cap(state.count, delta, update.bounds_in(widened));
                    Some(KeyState { count: new, ..state })
                });
            }

            // As in `batch::values`, a key that has overflowed reports its whole delta.
            let value = if let IncrementOutcome::TooFar(delta) = outcome { delta } else { outcome.value() };
            values.extend([value, new]);
            refused.extend(outcome.is_refused().then_some(nth));
        }

        self.tables.charge(count as usize * OPERATION_WORK);
        self.tables.account(key_of(scope));
        Ok(self.record_results(head, refused, values))
    }
}
