//! What the tables of a shard hold back after a jump of the clock ([`dkc_types::held_back`]).

use super::Tables;
use super::retention::{has_expired, is_held_back};
use dkc_counters::event_ids::IdKey;
use dkc_mutant::mutant;
use dkc_types::closing::Closing;
use dkc_types::held_back::{HeldBackKind, Jumps};
use dkc_types::ids::UnixSeconds;
use dkc_types::namespace::{Periods, TableKey};

/// How many event ids of a table are looked at, to estimate which share of them has expired.
const SAMPLED_IDS: usize = 64;

/// Expired data of one kind in a table, which a jump may keep from being deleted.
#[derive(Clone, Copy)]
pub(crate) struct Freeable {
    pub(crate) table: TableKey,
    pub(crate) kind: HeldBackKind,
    /// A positive number that changes whenever some of it is freed.
    pub(crate) amount: u64,
    /// An estimate of its memory.
    pub(crate) bytes: u64,
}

impl Tables {
    /// Gives all counters the store's clock jumps, if they have changed. Comes before each read and each sweep of keys.
    #[inline]
    pub(crate) fn hold_back(&mut self, jumps: &Jumps) {
        if self.jumps != *jumps {
            self.replace_jumps(jumps);
        }
    }

    #[cold]
    fn replace_jumps(&mut self, jumps: &Jumps) {
        self.jumps = jumps.clone();
        self.default.counters.hold_back(jumps);
        for (key, table) in &mut self.others {
            table.counters.hold_back(jumps);
            self.marks.note(*key, Some(table));
        }
    }

    /// Whether maintenance slices have to survey or scan a table.
    pub(crate) fn has_table_to_scan(&self) -> bool {
        self.default.counters.needs_maintenance() || !self.marks.scanning.is_empty()
    }

    /// Only ids with a deadline before this second can be held back.
    pub(crate) fn end_of_held_back_ids(&self, time: UnixSeconds) -> UnixSeconds {
        UnixSeconds(time.0.min(self.jumps.until().0 / 1_000 + 1))
    }

    /// The retention of a table, if its period has expired.
    fn expired_retention(&self, key: TableKey, time: UnixSeconds) -> Option<Periods> {
        self.list.settings_of(key.namespace)?.periods.filter(|periods| has_expired(*periods, key.period, time))
    }

    /// Whether there is anything that would be gone by now without the jumps.
    pub(crate) fn has_held_back(&self, time: UnixSeconds) -> bool {
        let old_time = UnixSeconds(time.0.saturating_sub(self.jumps.widest().delay_millis / 1_000));
        !self.jumps.is_empty()
            && self.iter().any(|(key, table)| {
                let is_kept = |periods| is_held_back(periods, key.period, time, &self.jumps);
                table.counters.hidden_keys() > 0
                    || self.expired_retention(key, time).is_some_and(is_kept)
                    || table.ids.has_deadline_within(old_time..self.end_of_held_back_ids(time))
            })
    }

    /// Whether an expired period must stay although memory is short. A shard remembers only the newest period that it
    /// has deleted, so all periods after such a one stay too. These are:
    ///
    /// - A closed or closing period, because somebody has yet to bill its counts.
    /// - The present period by the clock from before an unexplained jump. After the correction it would count from 0
    ///   again in some shards.
    pub(crate) fn spares(&self, period: u64, periods: Periods, closing: Closing, time: UnixSeconds) -> bool {
        let is_for_closing = closing
            .newest()
            .map(|start| periods.number(start))
            .is_some_and(|closed| period <= closed || is_held_back(periods, closed, time, &self.jumps));
        let old_time = UnixSeconds(time.0.saturating_sub(self.jumps.unexplained_millis() / 1_000));
        (is_for_closing && !mutant!("closed-periods-are-freed")) || period >= periods.number(old_time)
    }

    /// What may be deleted to make room, ascending by table.
    pub(crate) fn freeable(&self, time: UnixSeconds) -> impl Iterator<Item = Freeable> {
        self.iter().take_while(|_| !self.jumps.is_empty()).flat_map(move |(key, table)| {
            let keys = table.counters.hidden_keys() + u64::from(table.counters.may_find_hidden_keys());
            let ids_end = self.end_of_held_back_ids(time);
            let has_ids = table.ids.has_deadline_within(UnixSeconds(0)..ids_end);
            let may_go = |periods: Periods| {
                self.list
                    .settings_of(key.namespace)
                    .is_some_and(|own| !self.spares(key.period, periods, own.closing, time))
            };
            let period_may_go = self.expired_retention(key, time).is_some_and(may_go);

            // Ids are in the order of their hashes, so the first ones are a random sample.
            let sample = table.ids.iter_from(IdKey::FIRST).take(if has_ids { SAMPLED_IDS } else { 0 });
            let (sampled, due) = sample
                .fold((0, 0), |(all, due), id| (all + 1, due + u64::from(u64::from(id.record.deadline) < ids_end.0)));
            let share = |bytes: u64, part: u64, whole: u64| {
                (u128::from(bytes) * u128::from(part) / u128::from(whole.max(1))) as u64
            };
            let key_bytes = share(table.counters.memory_bytes(), table.counters.hidden_keys(), table.counters.len());
            let id_bytes = share(table.ids.memory_bytes(), due, sampled);

            let amounts = [
                (HeldBackKind::Keys, keys, key_bytes),
                (HeldBackKind::Ids, if has_ids { table.ids.len() } else { 0 }, id_bytes),
                (
                    HeldBackKind::Periods,
                    period_may_go.into(),
                    table.memory_bytes().saturating_sub(key_bytes + id_bytes),
                ),
            ];
            let present = amounts.into_iter().filter(|(_, amount, _)| *amount > 0);
            present.map(move |(kind, amount, bytes)| Freeable { table: key, kind, amount, bytes })
        })
    }
}
