//! The ordered indexes of a store: when their slices run, and which of them fit into memory.
//!
//! Indexes get only the room that counters and sessions leave, under the store's limit and under each quota of their
//! namespace. Their memory is counted apart from that of their tables. So nothing that refuses a write, moves a replica
//! or warns ever sees it. Instead a *review* drops the indexes that no longer fit.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::store::Store;
use crate::store::budget::Job;
use crate::store::replica::{Replica, position_of};
use dkc_counters::{Counters, IndexContext, IndexLedger, IndexTotals, IndexUse};
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, ShardId};
use dkc_types::limits::QUOTA_STEP_BYTES;
use dkc_types::namespace::TableKey;

/// The longest time between two reviews. It bounds how long an index outlasts its idle time, or a lowered quota.
const REVIEW_MICROS: u64 = 10_000_000;
/// Keys that one slice of a build inserts.
const SLICE_KEYS: usize = 64;
/// The same in a short turn without other work. That takes about as long as a lone read.
const SHORT_SLICE_KEYS: usize = 16;
/// A short turn inserts one more key for this many units of its other work, so that a busy store gets its index, too.
const WORK_PER_EXTRA_KEY: usize = 8;

type TableOfShard = (ShardId, TableKey);

/// The tables of a store that were recently read in order. Some of them may be gone.
pub(in crate::store) struct Indexes {
    ledger: IndexLedger,
    tables: BTreeSet<TableOfShard>,
    /// Those that are building an index. One is finished before the next continues, so that reads benefit early.
    building: Vec<TableOfShard>,
    /// The next review is due at this time, or when tables and indexes together have grown by this total.
    review_at: Micros,
    review_after_bytes: u64,
}

fn counters_of(replicas: &mut [Replica], (shard, table): TableOfShard) -> Option<&mut Counters> {
    let position = position_of(replicas, shard)?;
    Some(&mut replicas[position].machine.counting_mut()?.tables.get_mut(table)?.counters)
}

impl Indexes {
    pub(in crate::store) fn new(scans_before_index: u32) -> Indexes {
        Indexes {
            ledger: IndexLedger::new(scans_before_index),
            tables: BTreeSet::new(),
            building: Vec::new(),
            review_at: Micros(0),
            review_after_bytes: u64::MAX,
        }
    }

    pub(in crate::store) fn context(&self, now: Micros) -> IndexContext<'_> {
        IndexContext { ledger: &self.ledger, now }
    }

    /// Has to follow each step of a read in order, which may have begun a build.
    pub(in crate::store) fn note_read(&mut self, counters: &Counters, table: TableOfShard) {
        if counters.is_read_in_order() {
            self.tables.insert(table);
        }
        if counters.is_building_index() && !self.building.contains(&table) {
            self.building.push(table);
            self.review_after_bytes = 0;
        }
    }

    /// Whether [`Store::run_index_slice`] has work.
    pub(in crate::store) fn has_work(&self) -> bool {
        !self.building.is_empty() || self.ledger.totals().dropped_bytes > 0
    }

    /// When the next review is due.
    pub(in crate::store) fn deadline(&self) -> Option<Micros> {
        (!self.tables.is_empty()).then_some(self.review_at)
    }
}

impl Store {
    /// The memory and the history of the ordered indexes.
    #[must_use]
    pub fn index_totals(&self) -> IndexTotals {
        self.indexes.ledger.totals()
    }

    /// The store's memory limit, less what indexes and scans hold of it. Spare memory is kept only within this.
    pub(in crate::store) fn bytes_max_without_indexes(&self) -> u64 {
        let IndexTotals { bytes, dropped_bytes, .. } = self.index_totals();
        self.config.memory_bytes_max.saturating_sub(bytes + dropped_bytes + self.memory.scans.uncharged_bytes())
    }

    /// Frees a slice of a dropped index, or else builds a slice of one. While light clients wait for the end of a
    /// turn, it gets only one small slice.
    pub(in crate::store) fn run_index_slice(&mut self) {
        let keys_max = match self.budget.is_short() {
            true if self.budget.has_run(Job::Indexes) => return,
            true => SHORT_SLICE_KEYS + self.budget.spent() / WORK_PER_EXTRA_KEY,
            false => SLICE_KEYS,
        };
        if let Some(work) = self.indexes.ledger.free_slice() {
            return self.budget.charge(Job::Indexes, work);
        }
        let Some(&table) = self.indexes.building.first() else { return };
        match counters_of(&mut self.replicas, table).filter(|counters| counters.is_building_index()) {
            Some(counters) => {
                counters.run_index_slice(keys_max);
                self.budget.charge(Job::Indexes, counters.take_work());
            }
            None => _ = self.indexes.building.remove(0),
        }
    }

    fn grown_bytes(&self) -> u64 {
        self.memory.table_changes().grown_bytes + self.index_totals().grown_bytes
    }

    /// Reviews the indexes if that is due.
    #[inline]
    pub(in crate::store) fn bound_indexes(&mut self) {
        if !self.indexes.tables.is_empty()
            && (self.now >= self.indexes.review_at
                || self.grown_bytes() >= self.indexes.review_after_bytes
                || self.index_totals().bytes > self.memory.room_for_indexes(self.config.memory_bytes_max))
        {
            self.review_indexes();
        }
    }

    /// Drops the indexes that are idle or do not fit. Complete ones get room first, so that two indexes do not displace
    /// each other in turns. Among equals, the one that was read last stays.
    #[cold]
    fn review_indexes(&mut self) {
        let mut indexes: Vec<(TableOfShard, IndexUse)> = Vec::new();
        self.indexes.tables.retain(|&table| {
            counters_of(&mut self.replicas, table).is_some_and(|counters| {
                counters.forget_idle_reads(self.now);
                indexes.extend(counters.indexes().map(|index| (table, index)));
                counters.is_read_in_order()
            })
        });
        indexes.sort_by_key(|(_, index)| (index.is_building, Reverse(index.last_read)));
        if !indexes.is_empty() {
            self.measure_quotas();
        }

        // No quota can be crossed before the store has grown by the least room that an index has left under one.
        let mut store_room = self.memory.room_for_indexes(self.config.memory_bytes_max);
        let mut quota_rooms: Vec<_> = self.quotas.rooms().filter(|_| !mutant!("indexes-ignore-quotas")).collect();
        let mut least_room = u64::MAX;
        for (table @ (_, TableKey { namespace, .. }), IndexUse { order, bytes, .. }) in indexes {
            let own = quota_rooms.iter_mut().filter(|(namespaces, _)| namespaces.binary_search(&namespace).is_ok());
            let own: Vec<&mut u64> = own.map(|(_, room)| room).collect();
            if bytes <= store_room && own.iter().all(|room| bytes <= **room) {
                store_room -= bytes;
                for room in own {
                    *room -= bytes;
                    least_room = least_room.min(*room);
                }
            } else if let Some(counters) = counters_of(&mut self.replicas, table) {
                counters.drop_index(order);
            }
        }
        self.indexes.review_at = self.now.plus(REVIEW_MICROS);
        self.indexes.review_after_bytes = self.grown_bytes().saturating_add(least_room.max(QUOTA_STEP_BYTES));
    }
}
