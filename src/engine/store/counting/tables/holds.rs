//! The holds of all tables of a shard together.

use std::iter;

use super::{Table, Tables};
use crate::store::command::HoldSweep;
use dkc_counters::event_ids::IdKey;
use dkc_counters::holds::HoldMap;
use dkc_mutant::mutant;
use dkc_types::closing::PendingClosing;
use dkc_types::event::EventDigest;
use dkc_types::ids::{KeyHash, UnixSeconds};
use dkc_types::namespace::TableKey;
use dkc_wire::calls::closings::{CountHolds, RemainingHolds};

/// The work of ending one hold.
const EXPIRY_WORK: usize = 2;
/// The search for due holds passes this many tables in one unit of work.
const TABLES_PER_WORK: usize = 4;

impl Tables {
    /// Whether any table has holds.
    #[inline]
    pub(crate) fn has_holds(&self) -> bool {
        !self.default.holds.is_empty() || self.others_sizes.holds > 0
    }

    /// The tables whose holds are chosen, ascending.
    fn with_holds(&self, is_chosen: impl Fn(&HoldMap) -> bool) -> impl Iterator<Item = TableKey> {
        let keys = iter::once(TableKey::DEFAULT).chain(self.marks.with_holds.iter().copied());
        keys.filter(move |key| self.get(*key).is_some_and(|table| is_chosen(&table.holds)))
    }

    /// Whether the deadline of any hold is before `time`.
    pub(crate) fn has_due_holds(&self, time: UnixSeconds) -> bool {
        self.with_holds(|holds| holds.has_due(time)).next().is_some()
    }

    /// Whether the deadline of any hold is after `time`.
    pub(crate) fn has_later_holds(&self, time: UnixSeconds) -> bool {
        self.with_holds(|holds| holds.has_later(time)).next().is_some()
    }

    /// The tables with holds whose periods are closing, each with its start and that closing.
    fn closing_with_holds(&self) -> impl Iterator<Item = (TableKey, &Table, UnixSeconds, PendingClosing)> {
        self.marks.with_holds.iter().filter_map(|&key| {
            let (table, closing) = (self.get(key)?, self.list.settings_of(key.namespace)?.closing);
            let start = table.periods?.start(key.period);
            Some((key, table, start, closing.pending.filter(|_| closing.is_pending(start))?))
        })
    }

    /// The holds that a closing waits for.
    pub(crate) fn remaining_holds(&self, CountHolds { namespace, through }: CountHolds) -> RemainingHolds {
        let maps = || {
            let wanted =
                self.closing_with_holds().filter(|(key, _, start, _)| key.namespace == namespace && *start <= through);
            wanted.map(|(_, table, ..)| &table.holds)
        };
        let first = IdKey { hash: KeyHash(0), digest: EventDigest::default() };
        let holds = maps().flat_map(|holds| holds.iter_from(first)).take(RemainingHolds::DEADLINES_MAX);
        let until = UnixSeconds(holds.map(|hold| hold.deadline.into()).max().unwrap_or(0));
        RemainingHolds { revision: self.list.revision, holds: maps().map(HoldMap::len).sum(), until }
    }

    /// Ends the holds of the periods that are being closed by force.
    pub(super) fn end_forced_holds(&mut self) {
        let forced = self.closing_with_holds().filter(|(.., pending)| pending.is_forced);
        for key in Vec::from_iter(forced.map(|(key, ..)| key)) {
            let ended = self.get_mut(key).map(|table| std::mem::take(&mut table.holds)).unwrap_or_default();
            self.free_holds(ended);
            self.account(key);
        }
    }

    /// Frees holds that belong to no table any more. Many of them are freed in the background.
    pub(crate) fn free_holds(&mut self, holds: HoldMap) {
        self.work += self.dropped.push_holds(holds);
    }

    /// Applies a sweep of holds. Returns how many have ended.
    pub(crate) fn sweep_holds(&mut self, HoldSweep { time, limit, latest }: HoldSweep) -> u64 {
        let time = UnixSeconds(time.0.saturating_add(mutant!("holds-swept-early").into()));
        let limit = limit as usize;
        let mut ended = 0;
        for key in self.with_holds(|holds| holds.has_due(time)).take(limit).collect::<Vec<_>>() {
            ended += self.get_mut(key).map_or(0, |table| table.holds.expire(time, limit - ended));
            self.account(key);
        }

        let mut shortened = 0;
        if let Some(latest) = latest {
            for key in self.with_holds(|holds| holds.has_later(latest)).take(limit).collect::<Vec<_>>() {
                shortened += self.get_mut(key).map_or(0, |table| table.holds.shorten(latest, limit - shortened));
                self.account(key);
            }
        }
        self.charge((ended + shortened) * EXPIRY_WORK + self.marks.with_holds.len() / TABLES_PER_WORK);
        ended as u64
    }
}
