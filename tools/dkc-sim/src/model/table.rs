//! One table of a shard, as the replayed log makes it.

use std::collections::BTreeMap;

use crate::deadlines::{ClockLog, Deadlines, KeyOutcome, ModelBuckets};
use crate::events::{ModelIds, ModelTimes};
use crate::hashes::is_one_shard;
use crate::lineage::owns;
use crate::replay::AppliedIncrement;
use crate::trending::History;
use dkc_cluster::FoundingMap;
use dkc_types::ids::{NamespaceId, ShardId, UnixMillis, UnixSeconds};
use dkc_types::operation::KeyState;
use dkc_types::totals::Totals;

/// The counters of a namespace, or of one of its periods.
#[derive(Default)]
pub(crate) struct ModelTable<'a> {
    pub(crate) counts: BTreeMap<&'a [u8], i64>,
    pub(crate) deadlines: Deadlines<'a>,
    pub(crate) ids: ModelIds<'a>,
    pub(super) history: History<'a>,
    buckets: ModelBuckets<'a>,
}

impl<'a> ModelTable<'a> {
    pub(super) fn state(&self, key: &[u8]) -> Option<KeyState> {
        self.counts.get(key).map(|&count| KeyState { count, deadline: self.deadlines.get(key).copied() })
    }

    pub(super) fn totals(&self) -> Totals {
        Totals { keys: self.counts.len() as u64, sum: self.counts.values().copied().map(i128::from).sum() }
    }

    /// Its keys, without those that are due at a time. `None` if none is.
    pub(super) fn without_due(&self, time: UnixMillis) -> Option<ModelTable<'a>> {
        self.deadlines.values().any(|deadline| *deadline <= time).then(|| {
            let (mut counts, mut deadlines) = (self.counts.clone(), self.deadlines.clone());
            counts.retain(|key, _| deadlines.get(key).is_none_or(|deadline| *deadline > time));
            deadlines.retain(|_, deadline| *deadline > time);
            ModelTable { counts, deadlines, ..ModelTable::default() }
        })
    }

    pub(super) fn begin_entry(&mut self, time: Option<UnixSeconds>) {
        self.history.begin_entry(time, &self.counts);
    }

    /// Applies an increment or an operation, and checks the time of its entry.
    pub(super) fn apply(
        &mut self,
        item: &'a AppliedIncrement,
        times: &mut ModelTimes,
        clocks: &ClockLog,
    ) -> Result<KeyOutcome, String> {
        let needs_time = self.deadlines.contains_key(&item.key[..]) || item.names_a_time() || item.event.is_some();
        if !item.millis.map_or(!needs_time, |time| clocks.admits(time)) {
            return Err(format!("an entry lacks the cluster's time: {item:?}"));
        }
        if item.throttle.is_some() && item.table.period > 0 {
            return Err(format!("a period has a token bucket: {item:?}"));
        }

        let stored = self.state(&item.key);
        let before = item.unless_due(stored);
        if before != stored {
            self.set(&item.key, None);
        }
        let (after, outcome) = self.buckets.apply(item, before, || self.ids.apply(item, before, times));
        self.set(&item.key, after);
        Ok(outcome)
    }

    fn set(&mut self, key: &'a [u8], state: Option<KeyState>) {
        self.history.changed(key, self.counts.remove(key).unwrap_or(0), state.map_or(0, |state| state.count));
        self.counts.extend(state.map(|state| (key, state.count)));
        self.deadlines.remove(key);
        self.deadlines.extend(state.and_then(|state| Some((key, state.deadline?))));
    }

    /// Keeps what a child gets of it.
    pub(super) fn divide(&mut self, map: &FoundingMap, child: ShardId, namespace: NamespaceId) {
        self.counts.retain(|key, _| owns(map, child, namespace, key));
        self.deadlines.retain(|key, _| self.counts.contains_key(key));
        self.ids.holds.divide(map, child, namespace);
        // A table that lives in one shard is not divided: it goes to its child with its sums.
        let has_sums = match is_one_shard(map, namespace) {
            true => owns(map, child, namespace, b""),
            false => !map.is_upper_child(child),
        };
        if !has_sums {
            self.history.restart_sums();
        }
    }
}
