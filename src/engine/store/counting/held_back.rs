//! What a store does about held-back data ([`dkc_types::held_back`]): it reports it, and frees it when writes need
//! the memory.
//!
//! ```text
//! a voter is full, or over a quota ─┬─► each leader deletes held-back keys, then event ids, then open periods
//!                                   └─► writes that would be refused wait, for as long as that makes progress
//! ```
//!
//! Leaders delete with the entries of ordinary sweeps. Nothing here is replicated: the next review repeats a lost entry.

use std::collections::BTreeMap;

use crate::store::Store;
use crate::store::command::{ExpiredPeriods, IdSweep};
use crate::store::counting::CountingShard;
use crate::store::counting::expiry::sweep_entry;
use crate::store::counting::namespaces::has_newer_retention;
use crate::store::counting::tables::{Freeable, Table};
use crate::store::meta::cluster_clock::ClusterTime;
use crate::store::output::ReplicaEvent;
use dkc_counters::PageCursor;
use dkc_counters::event_ids::IdKey;
use dkc_mutant::mutant;
use dkc_types::held_back::{HeldBackKind, Jump, Jumps};
use dkc_types::ids::{Index, Micros, NamespaceId, ShardId, Term, UnixMillis, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::MAINTENANCE_MICROS;
use dkc_types::namespace::TableKey;
use dkc_types::warning::{Warning, WarningKind};
use dkc_wal::record::RECORD_HEADER_BYTES;

/// Jumps are reported from this length on. Shorter ones are over before an operator would act.
const REPORTED_MILLIS_MIN: u64 = 3_600_000;
/// Writes wait this long after the last progress. That covers the next review of a leader in another store.
const WAIT_MICROS_MAX: u64 = 3 * MAINTENANCE_MICROS;
/// The time between two reviews while data is being freed.
const STEP_MICROS: u64 = 2_000;
/// While nothing can be freed, refused writes cause a new assessment this often.
const ASSESS_MICROS: u64 = 20_000;
/// One review frees data in at most this many shards.
const STEP_SHARDS_MAX: usize = 4;
/// It visits at most this many pages of each.
const STEP_PAGES_MAX: usize = 8;
/// It stops once it has found this many keys.
const STEP_KEYS: usize = 1_024;
/// Or periods of this size.
const STEP_PERIOD_BYTES: u64 = 1 << 20;
/// The pause after periods were deleted. Their memory is freed in the background, and followers report it later.
const PERIOD_PAUSE_MICROS: u64 = 250_000;
/// The shortest time between two log lines about one kind.
const LOG_MICROS_MIN: u64 = 60_000_000;

/// The freeing of held-back data in one store.
#[derive(Default)]
pub(crate) struct Relief {
    /// When the next review runs.
    pub(crate) run_at: Option<Micros>,
    /// The jumps at the last review.
    jumps: Jumps,
    assessed_at: Micros,
    /// The namespaces that have had something to free, and until when writes may wait for each.
    namespaces: BTreeMap<NamespaceId, Micros>,
    /// About how much memory each namespace could free. Nothing that warns or moves a replica counts it.
    pub(in crate::store) bytes: BTreeMap<NamespaceId, u64>,
    /// While writes lack memory: the amount that is left to free for them, and when that last changed.
    shortage: Option<(u64, Micros)>,
    shards: BTreeMap<ShardId, Progress>,
    logged: BTreeMap<HeldBackKind, Micros>,
}

/// How far the leader of a shard has come.
struct Progress {
    term: Term,
    /// Its last entry, and when it was proposed.
    entry: (Index, Micros),
    paused_until: Micros,
    /// Where its searches continue.
    table: TableKey,
    next_keys: PageCursor,
    next_ids: IdKey,
}

impl Relief {
    /// Schedules a review if the jumps have changed.
    #[inline]
    pub(crate) fn note_jumps(&mut self, time: ClusterTime<'_>) {
        if self.jumps != *time.jumps() {
            self.run_at = Some(time.now);
        }
    }

    /// Whether a write that lacks memory would wait instead of being refused.
    pub(crate) fn is_making_room(&self, now: Micros) -> bool {
        self.namespaces.values().any(|until| now < *until) && !self.has_stalled(now)
    }

    fn has_stalled(&self, now: Micros) -> bool {
        self.shortage.is_some_and(|(_, changed_at)| changed_at.plus(WAIT_MICROS_MAX) <= now)
    }
}

impl Progress {
    fn new(term: Term, table: TableKey) -> Progress {
        let (entry, paused_until) = ((Index(0), Micros(0)), Micros(0));
        Progress { term, entry, paused_until, table, next_keys: PageCursor::START, next_ids: IdKey::FIRST }
    }

    /// The entry for the next held-back keys of the table, if this step finds any.
    fn free_keys(&mut self, shard: &CountingShard, time: UnixMillis, record_bytes_max: usize) -> Option<Vec<u8>> {
        let counters = &shard.tables.get(self.table)?.counters;
        let (mut keys, mut next) = (PackedKeys::default(), Some(self.next_keys));
        for _ in 0..STEP_PAGES_MAX {
            let Some(from) = next.filter(|_| keys.len() < STEP_KEYS) else { break };
            next = counters.find_hidden(from, &mut keys);
        }
        let (entry, named) = sweep_entry(shard, time, (self.table, &keys), record_bytes_max);
        if named == keys.len() {
            self.next_keys = next.unwrap_or(PageCursor::START);
        }
        (named > 0).then_some(entry)
    }

    /// The same for event ids.
    fn free_ids(&mut self, shard: &CountingShard, time: UnixSeconds) -> Option<Vec<u8>> {
        let (table, time, jump) = (self.table, shard.tables.end_of_held_back_ids(time), Jump::default());
        let stored = shard.tables.get(table)?;
        let (found, next) = stored.ids.find_due(self.next_ids, time, jump);
        self.next_ids = next.unwrap_or(IdKey::FIRST);
        let range = found.filter(|found| found.due > 0)?.range;
        Some(IdSweep { time, table, range, jump, leaves_markers: stored.sweeps_leave_markers() }.entry())
    }
}

/// The entry that deletes the first of these periods.
fn free_periods(shard: &CountingShard, time: UnixSeconds, tables: impl Iterator<Item = TableKey>) -> Vec<u8> {
    let mut bytes = 0;
    let is_needed = |key: &TableKey| {
        let own = shard.tables.get(*key).map_or(0, Table::memory_bytes);
        bytes += own;
        bytes == own || bytes <= STEP_PERIOD_BYTES
    };
    let periods = tables.take(ExpiredPeriods::PERIODS_MAX).take_while(is_needed).collect();
    ExpiredPeriods { time, revision: shard.tables.list.revision, periods }.entry()
}

/// Whether a downtime explains the jumps, except for some that are too short to be reported.
fn is_downtime(jumps: &Jumps) -> bool {
    jumps.unexplained_millis() < jumps.widest().delay_millis.min(REPORTED_MILLIS_MIN)
}

impl Store {
    /// About how much memory held-back data would give up for new writes.
    #[must_use]
    pub fn held_back_bytes(&self) -> u64 {
        self.relief.bytes.values().sum()
    }

    /// The memory in use without that, as the status and the controller get it.
    pub(in crate::store) fn reported_bytes(&self) -> u64 {
        self.memory.used_bytes().saturating_sub(self.held_back_bytes())
    }
    /// Whether a write that lacks memory should wait, because held-back data is about to be freed. `at_quota` is its
    /// namespace if it is a quota that refuses the write.
    #[cold]
    pub(in crate::store) fn awaits_relief(&mut self, at_quota: Option<NamespaceId>) -> bool {
        let has_jumps = !self.clock.at(self.now, &self.cluster).jumps().is_empty();
        if !has_jumps || self.shutdown.is_some() || mutant!("held-back-data-refuses-writes") {
            return false;
        }

        let has_stock = |store: &Store| {
            let shares_quota = |own, other| store.quotas.including([own, other]).next().is_some();
            let mut namespaces = store.relief.namespaces.iter().filter(|(_, until)| store.now < **until);
            namespaces.any(|(other, _)| at_quota.is_none_or(|own| shares_quota(own, *other)))
        };
        let pause_micros = if has_stock(self) { 0 } else { ASSESS_MICROS };
        if self.relief.shortage.is_none() || self.relief.assessed_at.plus(pause_micros) < self.now {
            self.assess_held_back();
        }

        let waits = has_stock(self) && !self.relief.has_stalled(self.now);
        if waits && self.relief.run_at.is_none_or(|at| at > self.now.plus(STEP_MICROS)) {
            self.relief.run_at = Some(self.now.plus(STEP_MICROS));
        }
        waits
    }

    /// Notes what could be freed. Returns what should be freed now, with the positions of its replicas.
    fn assess_held_back(&mut self) -> Vec<(usize, Freeable)> {
        let (now, clock) = (self.now, self.clock.at(self.now, &self.cluster));
        let time = clock.entry_time().unwrap_or_default();
        let known = self.cluster.state.namespaces();
        self.relief.bytes.clear();
        let mut wanted = Vec::new();
        let mut is_short = self.quotas.is_any_reached();
        for (position, replica) in self.replicas.iter_mut().enumerate() {
            replica.update_jumps(clock);
            let is_full =
                self.memory.is_full(self.config.memory_bytes_max) || self.memory.is_full_at_voter(now, replica);
            is_short |= is_full;
            let Some(shard) = replica.machine.counting() else { continue };
            if shard.tables.has_table_to_scan() {
                self.checkpoints.unfinished_tables.insert(replica.shard);
            }

            for item in shard.tables.freeable(time) {
                let TableKey { namespace, period } = item.table;
                // The shard's log may not have the latest closing or retention yet.
                let is_spared = || {
                    known.find(namespace).is_some_and(|own| {
                        own.periods.is_some_and(|periods| shard.tables.spares(period, periods, own.closing, time))
                    })
                };
                if item.kind == HeldBackKind::Periods && (is_spared() || has_newer_retention(known, shard, namespace)) {
                    continue;
                }

                self.relief.namespaces.insert(namespace, now.plus(WAIT_MICROS_MAX));
                *self.relief.bytes.entry(namespace).or_default() += item.bytes;
                if is_full || self.quotas.is_over(now, replica, namespace) {
                    wanted.push((position, item));
                }
            }
        }

        let amount = wanted.iter().map(|(_, item)| item.amount).sum();
        let unchanged = self.relief.shortage.filter(|(before, _)| *before == amount);
        self.relief.shortage = is_short.then(|| unchanged.unwrap_or((amount, now)));
        self.relief.namespaces.retain(|_, until| now < *until);
        self.relief.assessed_at = now;

        let first = wanted.iter().map(|(_, item)| item.kind).min();
        wanted.retain(|(_, item)| Some(item.kind) == first);
        wanted
    }

    /// Gives all replicas the present jumps, and frees some held-back data if memory is short.
    #[cold]
    pub(in crate::store) fn review_held_back(&mut self) {
        self.refresh_quotas();
        let wanted = self.assess_held_back();
        let jumps = self.clock.at(self.now, &self.cluster).jumps();
        if jumps.is_empty() {
            self.relief = Relief::default();
            return;
        }
        self.relief.jumps.clone_from(jumps);
        self.relief.run_at = Some(self.now.next_tick(MAINTENANCE_MICROS));
        if self.shutdown.is_some() || self.wal.poisoned().is_some() {
            return;
        }

        // The effects of an entry may remove a replica, which moves the others.
        let chunks = wanted.chunk_by(|(one, _), (next, _)| one == next);
        let shards: Vec<_> = chunks.map(|items| (self.replicas[items[0].0].shard, items)).collect();
        let mut steps = 0;
        for (shard, items) in shards {
            if steps < STEP_SHARDS_MAX
                && let Some(position) = self.position_of(shard)
            {
                steps += usize::from(self.free_held_back(position, items));
            }
        }
    }

    /// As a leader: does one step of freeing these items, which are of one kind. Returns false if it has to wait.
    fn free_held_back(&mut self, position: usize, items: &[(usize, Freeable)]) -> bool {
        let (now, replica) = (self.now, &mut self.replicas[position]);
        let Some(millis) = self.clock.at(now, &self.cluster).entry_millis() else { return false };
        let may_lead = replica.group.has_applied_own_term() && replica.is_readable();
        let Some(shard) = replica.machine.counting().filter(|_| may_lead) else { return false };

        let (term, Freeable { table, kind, .. }) = (replica.group.term(), items[0].1);
        let progress = self.relief.shards.entry(replica.shard).or_insert_with(|| Progress::new(term, table));
        let (index, proposed_at) = progress.entry;
        if progress.term == term && (replica.group.applied() < index || now < progress.paused_until) {
            if now < proposed_at.plus(WAIT_MICROS_MAX) {
                self.relief.run_at = Some(now.plus(STEP_MICROS));
            }
            return false;
        }
        if (progress.term, progress.table) != (term, table) {
            *progress = Progress::new(term, table);
        }

        let seconds = UnixSeconds(millis.0 / 1_000);
        let entry = match kind {
            HeldBackKind::Keys => progress.free_keys(shard, millis, self.wal.record_bytes_max()),
            HeldBackKind::Ids => progress.free_ids(shard, seconds),
            HeldBackKind::Periods => Some(free_periods(shard, seconds, items.iter().map(|(_, item)| item.table))),
        };
        if let Some(entry) = entry {
            let has_room = self.wal.accepts(entry.len() + RECORD_HEADER_BYTES);
            let Some(Ok(index)) = has_room.then(|| replica.group.propose(entry, &mut self.effects)) else {
                return false;
            };
            progress.entry = (index, now);
            if kind == HeldBackKind::Periods {
                progress.paused_until = now.plus(PERIOD_PAUSE_MICROS);
            }
            if self.relief.logged.get(&kind).is_none_or(|at| at.plus(LOG_MICROS_MIN) <= now) {
                self.relief.logged.insert(kind, now);
                self.output.events.push(ReplicaEvent::FreesHeldBack { shard: replica.shard, kind });
            }
            self.handle_effects(position);
        }
        self.relief.run_at = Some(now.plus(STEP_MICROS));
        true
    }

    /// A warning if a long jump holds data back here, or a notice if a downtime does. The text is the same in all stores.
    pub(in crate::store) fn held_back_warning(&self) -> Option<Warning> {
        let clock = self.clock.at(self.now, &self.cluster);
        let (jumps, time) = (clock.jumps(), clock.entry_time()?);
        let mut shards = self.replicas.iter().filter_map(|replica| replica.machine.counting());
        if jumps.widest().delay_millis < REPORTED_MILLIS_MIN || !shards.any(|shard| shard.tables.has_held_back(time)) {
            return None;
        }
        if is_downtime(jumps) {
            let text = "data that expired while the server was stopped or asleep is held back, in case the clock is \
                        wrong; it makes way for new writes, and `dkc cluster accept-time` deletes it immediately";
            return Some(Warning { kind: WarningKind::HeldBack, text: text.into() });
        }

        let hours = (jumps.unexplained_millis() + 1_800_000) / 3_600_000;
        let length = if hours < 48 { format!("{hours} h") } else { format!("{} days", (hours + 12) / 24) };
        let text = format!(
            "the clock has jumped ahead by {length}, and data that expired in the jump is held back: if the time is \
             wrong, correct it before new writes need that memory; otherwise run `dkc cluster accept-time`"
        );
        Some(Warning { kind: WarningKind::ClockSkew, text })
    }
}
