//! The limits of the keys of a metered namespace. Its companions hash keys alike, so this shard has their tables too.

use crate::store::command::{Batch, CommandError, Obeys};
use crate::store::counting::CountingShard;
use crate::store::counting::operations::PartHead;
use crate::store::counting::tables::Tables;
use dkc_counters::{Counters, Increment};
use dkc_mutant::mutant;
use dkc_types::hasher::KeyHasher;
use dkc_types::ids::{FormatLevel, Index, KeyHash};
use dkc_types::metering::{Metering, WILDCARD, kind_of, limit_of};
use dkc_types::namespace::{PartScope, TableKey};

/// The work of finding one key's limit and top-ups.
const LIMIT_WORK: usize = 2;

/// The limits of one period of a metered namespace.
pub(super) struct PeriodLimits<'a> {
    stored: Option<&'a Counters>,
    top_ups: Option<&'a Counters>,
    namespace_maximum: i64,
    hasher: KeyHasher,
    /// The format level whose rules apply.
    level: FormatLevel,
    /// Reused for the key of each default limit.
    pattern: Vec<u8>,
}

impl PeriodLimits<'_> {
    /// The limit of a key; `i64::MAX` if it has none.
    pub(super) fn of(&mut self, hash: KeyHash, key: &[u8]) -> i64 {
        let count = |counters: Option<&Counters>| counters?.count(hash, key);
        let mut stored = count(self.stored);
        if self.level >= FormatLevel::WRITE_RULES {
            stored = stored.or_else(|| self.default_of(key));
            if let Some(blocked @ ..=0) = stored
                && !mutant!("top-ups-unblock-keys")
            {
                return blocked;
            }
        }
        if mutant!("maxima-of-0-block") && stored.is_none() && limit_of(key, None, 0, self.namespace_maximum) == 0 {
            return 0;
        }
        limit_of(key, stored, count(self.top_ups).unwrap_or(0), self.namespace_maximum)
    }

    /// The limit that is stored for all keys of a key's kind.
    fn default_of(&mut self, key: &[u8]) -> Option<i64> {
        let (stored, kind) = self.stored.zip(kind_of(key))?;
        if mutant!("default-limits-ignored") {
            return None;
        }
        self.pattern.clear();
        self.pattern.extend(kind.iter().chain(&[WILDCARD]));
        stored.count(self.hasher.hash(&self.pattern), &self.pattern)
    }
}

impl Tables {
    /// The limits in the period of a metered namespace. `None` if the shard does not know the namespace yet.
    pub(super) fn limits(&self, routing_seed: u64, scope: PartScope, level: FormatLevel) -> Option<PeriodLimits<'_>> {
        let companion = |role: Metering, period| {
            self.get(TableKey { namespace: role.id(scope.namespace), period }).map(|table| &table.counters)
        };
        Some(PeriodLimits {
            stored: companion(Metering::Limits, 0),
            top_ups: companion(Metering::TopUps, scope.period).filter(|_| !mutant!("top-ups-ignored")),
            namespace_maximum: self.list.settings_of(scope.namespace)?.bounds.maximum,
            hasher: scope.hasher(routing_seed),
            level,
            pattern: Vec::new(),
        })
    }
}

impl CountingShard {
    /// The limit of each of these keys of a part. Empty if the part uses no limits. A part writes no companion, so they
    /// hold for all its keys.
    pub(super) fn limits_of(&mut self, routing_seed: u64, head: &PartHead<'_>, keys: &[Increment<'_>]) -> Vec<i64> {
        if !head.rule.uses_limits(head.scope) {
            return Vec::new();
        }
        self.tables.charge(keys.len() * LIMIT_WORK);
        match self.tables.limits(routing_seed, head.scope, head.rule.level) {
            Some(mut limits) if head.rule.obeys == Obeys::Namespace => {
                keys.iter().map(|one| limits.of(one.hash, one.key)).collect()
            }
            _ => vec![i64::MAX; keys.len()],
        }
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
        if head.rule.uses_limits(head.scope) {
            batch.next_increments(head.scope.hasher(routing_seed), head.count as usize, &mut keys)?;
        }
        let mut limits = self.limits_of(routing_seed, head, &keys);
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
