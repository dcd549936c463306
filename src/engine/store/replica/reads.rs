//! Reads from the applied state of a replica. `store::reads` decides when they may run.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use crate::store::counting::reads::{OrderedQuery, ReadAt, TrendProgress};
use crate::store::counting::scans::ScanContext;
use crate::store::part::PartResult;
use crate::store::replica::Replica;
use dkc_counters::{Counters, IndexContext, OrderedRead};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Index, Micros, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::PartScope;
use dkc_wire::client::ScanRequest;

/// The reply of the meta shard to a read of counters.
const WRONG_SHARD: PartResult = PartResult::Refused { code: ErrorCode::WrongShard };

impl Replica {
    /// Whether there is a consistent state to answer reads from, linearizable or not.
    pub(crate) fn is_readable(&self) -> bool {
        self.machine.is_consistent() && self.group.applied() > Index(0)
    }

    /// The replica lag that readers are told: how long ago, at most, this replica had everything that was committed.
    /// Linearizable reads have none.
    pub(crate) fn age_micros(&self, now: Micros, reading: ReadConsistency) -> u64 {
        match reading {
            ReadConsistency::Linearizable => 0,
            ReadConsistency::Local => self.group.caught_up_at(now).map_or(u64::MAX, |at| now.0.saturating_sub(at.0)),
        }
    }

    /// The counts of keys.
    pub(crate) fn get(&self, routing_seed: u64, scope: PartScope, keys: &PackedKeys, age_micros: u64) -> PartResult {
        let Some(shard) = self.machine.counting() else { return WRONG_SHARD };
        let at = ReadAt { index: self.group.applied(), age_micros };
        shard.get(routing_seed, self.range, scope, keys, at)
    }

    /// A read in order. `None` if it continues in a later step, with the same `progress`.
    pub(crate) fn read_in_order(
        &mut self,
        scope: PartScope,
        query: OrderedQuery<'_>,
        age_micros: u64,
        progress: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> Option<PartResult> {
        let Some(shard) = self.machine.counting_mut() else { return Some(WRONG_SHARD) };
        let at = ReadAt { index: self.group.applied(), age_micros };
        shard.read_in_order(scope, query, at, progress, context)
    }

    /// The trending keys of a window that ends now. `None` if the read continues later, with the same `progress`.
    pub(crate) fn top_recent(
        &mut self,
        scope: PartScope,
        asked: (u32, RangeInclusive<UnixSeconds>),
        age_micros: u64,
        progress: &mut Option<TrendProgress>,
    ) -> Option<PartResult> {
        let Some(shard) = self.machine.counting_mut() else { return Some(WRONG_SHARD) };
        let at = ReadAt { index: self.group.applied(), age_micros };
        let (k, window) = asked;
        shard.top_recent(scope, k, window, at, progress)
    }

    /// A piece of a scan of the keys with a prefix. `None` if the piece continues in a later step.
    pub(crate) fn scan(
        &mut self,
        scope: PartScope,
        request: &ScanRequest,
        prefix: &[u8],
        indexes: IndexContext<'_>,
    ) -> Option<PartResult> {
        let Some(shard) = self.machine.counting_mut() else { return Some(WRONG_SHARD) };
        let context =
            ScanContext { indexes, shard: self.shard, replica: self.group.replica(), applied: self.group.applied() };
        let piece = self.scans.piece(context, shard, scope, request, prefix).transpose()?;
        Some(piece.map_or_else(|code| PartResult::Refused { code }, PartResult::Scanned))
    }

    /// Memory of its scans, in bytes: the old counts that they need, and the replies that are kept.
    pub(crate) fn scans_bytes(&self) -> usize {
        let scanned: BTreeSet<PartScope> = self.scans.scopes().collect();
        let counters = scanned.into_iter().filter_map(|scope| self.machine.counting()?.counters_of(scope));
        counters.map(Counters::scans_bytes).sum::<usize>() + self.scans.answers_bytes()
    }

    /// Ends scans whose clients have been idle for too long.
    pub(crate) fn end_idle_scans(&mut self, now: Micros) {
        if let Some(shard) = self.machine.counting_mut() {
            self.scans.end_idle(now, shard);
        }
    }

    /// Ends the scan that was idle longest.
    pub(crate) fn end_idlest_scan(&mut self) {
        if let Some(shard) = self.machine.counting_mut() {
            self.scans.end_idlest(shard);
        }
    }
}
