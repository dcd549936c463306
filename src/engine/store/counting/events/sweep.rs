//! The leader's search for expired event ids. A pass over all tables begins at a maintenance tick if an id may be due,
//! and runs in slices.
//!
//! Ids are spread by their hashes, so under a steady load every page has a few due ids all the time. A page gets an
//! entry when enough of it is due, or when an id has waited long enough. Nothing here is replicated: the next pass
//! repeats a lost entry.

use crate::store::command::IdSweep;
use crate::store::counting::expiry::{SweepConditions, SweepTotals};
use crate::store::counting::tables::{Table, Tables};
use crate::store::meta::cluster_clock::ClusterTime;
use dkc_counters::event_ids::{DueIds, IdKey, IdMap};
use dkc_mutant::mutant;
use dkc_raft::{Effects, Group};
use dkc_types::held_back::Jump;
use dkc_types::ids::{Index, Micros, NamespaceId, UnixSeconds};
use dkc_types::namespace::TableKey;
use dkc_wal::record::RECORD_HEADER_BYTES;

/// Sweeps under way. With only one, a slow disk could take ids faster than it forgets them.
const ENTRIES_MAX: usize = 8;
/// A range is swept at once if this fraction of it is due.
const DUE_DIVISOR: usize = 8;
/// Other ranges wait so long that a table needs about this many entries a second for them.
const SPARSE_ENTRIES_PER_SECOND: u64 = 4;

/// A lower bound of the deadlines of some ids. The default is 0, for ids that are unknown.
#[derive(Clone, Copy, Default)]
pub(crate) struct EarliestDeadline(UnixSeconds);

impl EarliestDeadline {
    const NO_IDS: EarliestDeadline = EarliestDeadline(UnixSeconds(u64::MAX));

    pub(super) fn note(&mut self, deadline: UnixSeconds) {
        self.0 = self.0.min(deadline);
    }
}

/// The id sweep of one replica.
#[derive(Default)]
pub(crate) struct IdSweeper {
    /// When its next slice runs.
    pub(crate) run_at: Option<Micros>,
    /// Where the present pass continues.
    next: Option<(TableKey, IdKey)>,
    /// Its entries that are not applied yet.
    entries: Vec<Index>,
    /// Of the ids that the last pass has found, and of newer ids. Swept ids count too: their entry may be lost.
    earliest: EarliestDeadline,
    /// The jump by which `earliest` was found.
    jump: Jump,
}

impl IdSweeper {
    /// Begins a pass if an id may be due, unless one is under way. Resumes a pass that had to stop.
    pub(crate) fn tick(&mut self, time: ClusterTime<'_>, tables: &mut Tables) {
        self.earliest.note(std::mem::replace(&mut tables.new_ids, EarliestDeadline::NO_IDS).0);
        if std::mem::replace(&mut self.jump, time.id_jump()) != self.jump {
            self.earliest = EarliestDeadline::default();
        }
        if self.run_at.is_some() || !self.entries.is_empty() {
            return;
        }
        if self.next.is_none() && time.id_sweep_time(0).is_some_and(|now| self.earliest.0 <= now) {
            self.earliest = EarliestDeadline::NO_IDS;
            self.next = first_ids(tables, Some(TableKey::DEFAULT));
        }
        self.run_at = self.next.map(|_| time.now);
    }

    /// Entries up to `applied` were applied. A pass that has waited for them continues.
    #[inline]
    pub(crate) fn note_applied(&mut self, now: Micros, applied: Index) {
        if self.entries.first().is_some_and(|first| *first <= applied) {
            self.entries.retain(|index| *index > applied);
            self.run_at = self.run_at.or(self.next.map(|_| now));
        }
    }

    /// The namespace in which the present pass continues.
    pub(crate) fn next_namespace(&self) -> Option<NamespaceId> {
        self.next.map(|(table, _)| table.namespace)
    }

    /// The replica no longer leads.
    pub(crate) fn stop(&mut self) {
        *self = IdSweeper::default();
    }

    /// Runs one slice: looks at the next range of ids of the pass, and proposes its sweep if that is worthwhile.
    pub(crate) fn run(
        &mut self,
        conditions: &SweepConditions<'_>,
        totals: &mut SweepTotals,
        group: &mut Group,
        tables: &Tables,
        effects: &mut Effects,
    ) {
        self.run_at = None;
        let may_run = conditions.is_readable && !conditions.is_stopping && self.entries.len() < ENTRIES_MAX;
        let Some((table, from)) = self.next else { return };
        if !may_run || mutant!("event-ids-never-swept") {
            return;
        }

        let mut run_at = conditions.time.now;
        let mut next = None;
        let jump = conditions.time.id_jump();
        // Full memory is no reason to trust the clock: an id that goes early lets its event count twice.
        if let Some(stored @ Table { ids, .. }) = tables.get(table)
            && let ttl_seconds = if mutant!("id-sweeps-ignore-ttls") { 0 } else { ids.ttl_seconds_max() }
            // Without a trusted time nothing is due, and the pass only finds the earliest deadline.
            && let time = conditions.time.id_sweep_time(ttl_seconds).unwrap_or_default()
            && let time = UnixSeconds(time.0 + u64::from(mutant!("ids-swept-a-second-early")))
            && let (Some(DueIds { range, len, due, earliest }), after) = self.find_due(ids, from, time, jump)
        {
            let is_dense = due * DUE_DIVISOR >= len;
            let has_waited = earliest.0 + ids.page_count() as u64 / SPARSE_ENTRIES_PER_SECOND < time.0;
            if due > 0 && (is_dense || has_waited || conditions.is_memory_full || conditions.are_ids_over_quota) {
                let leaves_markers = stored.sweeps_leave_markers();
                let entry = IdSweep { time, table, range, jump, leaves_markers }.entry();
                let has_room = (conditions.log_accepts)(entry.len() + RECORD_HEADER_BYTES);
                let Some(Ok(index)) = has_room.then(|| group.propose(entry, effects)) else { return };
                self.entries.push(index);
                #[cfg(any(test, feature = "sim"))]
                {
                    totals.ids_swept_by = totals.ids_swept_by.max(Some(time));
                }
            }

            // Only the search through ranges with few due ids is rate limited.
            if !is_dense {
                run_at = totals.book(run_at, len);
            }
            next = after;
        }

        // At the end of a table, the pass goes on with the next table that has ids.
        self.next = next.map(|key| (table, key)).or_else(|| first_ids(tables, tables.key_after(table)));
        self.run_at = self.next.map(|_| run_at);
    }

    /// As [`IdMap::find_due`], and notes the deadlines on the way.
    fn find_due(&mut self, ids: &IdMap, from: IdKey, time: UnixSeconds, jump: Jump) -> (Option<DueIds>, Option<IdKey>) {
        let (found, after) = ids.find_due(from, time, jump);
        for deadline in found.iter().map(|found| found.earliest).chain(ids.earliest_skipped(from, time)) {
            self.earliest.note(deadline);
        }
        (found, after)
    }
}

impl Table {
    /// Whether its keys get markers when they lose ids. Only the events of periods have times, and can be too old.
    pub(in crate::store) fn sweeps_leave_markers(&self) -> bool {
        self.periods.is_some()
    }
}

/// The beginning of the first table with ids, from a table on.
fn first_ids(tables: &Tables, from: Option<TableKey>) -> Option<(TableKey, IdKey)> {
    tables.iter_from(from?).find(|(_, table)| !table.ids.is_empty()).map(|(key, _)| (key, IdKey::FIRST))
}
