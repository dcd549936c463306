//! The limits of the keys of a metered namespace. Its companions hash keys alike, so this shard has their tables too.

use crate::store::command::{Batch, CommandError};
use crate::store::counting::CountingShard;
use crate::store::counting::operations::PartHead;
use crate::store::counting::tables::Tables;
use dkc_counters::{Counters, Increment};
use dkc_mutant::mutant;
use dkc_types::ids::{Index, KeyHash};
use dkc_types::metering::{Metering, limit_of};
use dkc_types::namespace::{PartScope, TableKey};

/// The work of finding one key's limit and top-ups.
const LIMIT_WORK: usize = 2;

/// The limits of one period of a metered namespace.
pub(super) struct PeriodLimits<'a> {
    stored: Option<&'a Counters>,
    top_ups: Option<&'a Counters>,
    namespace_maximum: i64,
}

impl PeriodLimits<'_> {
    /// The limit of a key; `i64::MAX` if it has none.
    pub(super) fn of(&self, hash: KeyHash, key: &[u8]) -> i64 {
        let count = |counters: Option<&Counters>| counters?.count(hash, key);
        limit_of(key, count(self.stored), count(self.top_ups).unwrap_or(0), self.namespace_maximum)
    }
}

impl Tables {
    /// The limits in the period of a metered namespace with this maximum.
    pub(super) fn limits(&self, scope: PartScope, namespace_maximum: i64) -> PeriodLimits<'_> {
        let companion = |role: Metering, period| {
            self.get(TableKey { namespace: role.id(scope.namespace), period }).map(|table| &table.counters)
        };
        let (stored, top_ups) = (companion(Metering::Limits, 0), companion(Metering::TopUps, scope.period));
        if mutant!("top-ups-ignored") {
            return PeriodLimits { stored, top_ups: None, namespace_maximum };
        }
        PeriodLimits { stored, top_ups, namespace_maximum }
    }
}

impl CountingShard {
    /// The limit of each of these keys of a part. Empty if the part uses no limits. A part writes no companion, so they
    /// hold for all its keys.
    pub(super) fn limits_of(&mut self, head: &PartHead<'_>, keys: &[Increment<'_>]) -> Vec<i64> {
        if !head.bounds_from.uses_limits(head.scope) {
            return Vec::new();
        }
        self.tables.charge(keys.len() * LIMIT_WORK);
        let limits = self.tables.limits(head.scope, self.inherited_bounds(head.scope.namespace, true).maximum);
        keys.iter().map(|one| limits.of(one.hash, one.key)).collect()
    }

    /// Like [`CountingShard::limits_of`], for the increments or operations that come next in the batch at `index`. A
    /// replay gets the limits that they have seen the first time.
    #[inline(never)]
    pub(super) fn limits_ahead(
        &mut self,
        routing_seed: u64,
        index: Index,
        mut batch: Batch<'_>,
        head: &PartHead<'_>,
    ) -> Result<Vec<i64>, CommandError> {
        let mut keys = Vec::new();
        if head.bounds_from.uses_limits(head.scope) {
            batch.next_increments(head.scope.hasher(routing_seed), head.count as usize, &mut keys)?;
        }
        let mut limits = self.limits_of(head, &keys);
        if mutant!("replay-reads-newer-limits") {
            return Ok(limits);
        }
        if self.replay.is_some() {
            for (position, limit) in (head.first_position..).zip(&mut limits) {
                *limit = self.seen_limits.replayed((index, position), *limit);
            }
        }
        Ok(limits)
    }

    /// Saves the limits of the `refused` writes of a part for the checkpoint that is being written, if any.
    pub(super) fn record_limits(&mut self, index: Index, head: &PartHead<'_>, limits: &[i64], refused: &[u32]) {
        if mutant!("seen-limits-not-saved") {
            return;
        }
        for (offset, limit) in refused.iter().filter_map(|offset| Some((offset, limits.get(*offset as usize)?))) {
            self.seen_limits.record((index, head.first_position + offset), *limit);
        }
    }
}
