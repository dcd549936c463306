//! The leader's sweep. It runs in slices on the replica's timer, and waits for each entry before it makes the next one.
//! But an entry waits in the log behind the parts of clients, which may set deadlines. So while more bytes of such
//! parts are under way than of the sweep, the pass goes on with further entries. Otherwise a bulk load would outrun it.
//!
//! A *pass* goes through the tables that may have due keys, and skips pages by their bounds. Passes begin at each
//! maintenance tick, so keys go without any request. The table of a waiting read comes first. Nothing here is
//! replicated: if an entry is lost, the bounds still show its keys to the next pass.

use super::{ConfirmedRead, Due, ReadOutcome};
use crate::store::command::{self, CaseListsWriter};
use crate::store::counting::CountingShard;
use crate::store::counting::tables::Tables;
use crate::store::health::disks::DiskHealth;
use crate::store::meta::cluster_clock::ClusterTime;
use crate::store::replica::Replica;
use dkc_counters::PageCursor;
use dkc_mutant::mutant;
use dkc_raft::{Effects, Group};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Index, Micros, UnixMillis};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{ENTRY_BYTES_TARGET, MAINTENANCE_MICROS, REQUEST_WAIT_MICROS_MAX};
use dkc_types::namespace::{PartScope, TableKey};
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard};
use dkc_types::update::Update;
use dkc_wal::Wal;
use dkc_wal::record::RECORD_HEADER_BYTES;

/// How many reads of a shard may wait for a sweep.
const WAITING_READS_MAX: usize = 4_096;
/// How long a size read waits for a sweep.
const SIZE_WAIT_MICROS_MAX: u64 = 100_000;
/// Capacity that the list of waiting reads keeps while it is empty.
const IDLE_READS_CAPACITY: usize = 4;
/// Maximum keys per sweep entry. Applying them takes about a millisecond.
const ENTRY_KEYS_MAX: usize = 1_536;
/// A slice visits about as many keys as this many pages have.
const SLICE_PAGES_MAX: usize = 4;
/// The rate limit of a store's passes, in keys that they visit. It is about 5 % of a core.
const VISITS_PER_MICRO_MAX: usize = 5;
/// The rate limit does not apply while more than this fraction of the visited keys is due.
const DUE_DIVISOR: usize = 16;
/// The pause after an entry was not accepted, if reads wait.
const RETRY_MICROS: u64 = 5_000;
/// An entry that is not applied after this time counts as blocked, if the disk of another replica is full.
const BLOCKED_MICROS_MIN: u64 = 1_000_000;

/// A read that waits for a sweep.
pub(crate) struct WaitingRead {
    since: Micros,
    read: ConfirmedRead,
}

/// A table that waiting reads cover as a whole.
#[derive(Clone, Copy)]
struct WantedTable {
    table: TableKey,
    /// The latest time of these reads.
    time: UnixMillis,
}

/// What one slice of a search has seen, in keys.
#[derive(Default)]
struct Searched {
    visited: usize,
    due: usize,
}

/// The conditions under which a slice runs.
pub(crate) struct SweepConditions<'a> {
    pub(crate) time: ClusterTime<'a>,
    pub(crate) is_readable: bool,
    /// See [`Replica::is_sweep_blocked`].
    pub(crate) is_blocked: bool,
    pub(crate) is_stopping: bool,
    pub(crate) is_memory_full: bool,
    /// The namespace in which the sweep of event ids continues is over a quota. Unlike full memory, that does not end a
    /// pause for the clock: the operator can raise the quota.
    pub(crate) are_ids_over_quota: bool,
    /// The log is read-only, and no other replica could commit an entry.
    pub(crate) is_read_only: bool,
    pub(crate) log_can_grow: bool,
    /// Whether the log has room for a record of this size.
    pub(crate) log_accepts: &'a dyn Fn(usize) -> bool,
    pub(crate) record_bytes_max: usize,
    /// The size of the parts of clients that the replica has accepted, and not applied yet.
    pub(crate) accepted_bytes: usize,
}

impl SweepConditions<'_> {
    /// Whether passes wait because the clock may be wrong. They do not once memory is full: new keys would be refused.
    fn pause_passes(&self, tables: &Tables, millis: UnixMillis) -> bool {
        let overdue_millis = || {
            let earliest = tables.with_deadlines().filter_map(|(_, counters)| counters.earliest_deadline()).min();
            earliest.map_or(0, |earliest| millis.0.saturating_sub(earliest.0))
        };
        if self.is_memory_full {
            mutant!("no-sweeps-when-memory-is-full")
        } else {
            self.time.pauses_expiry(overdue_millis)
        }
    }
}

/// The state that the sweeps of a store share.
#[derive(Default)]
pub(crate) struct SweepTotals {
    /// The slices so far have used the rate limit up to this time. Each shard pauses behind the other shards, so they
    /// take turns.
    booked_until: Micros,
    /// How many keys their entries have named.
    pub(crate) keys: u64,
    /// How many keys their searches have visited.
    pub(crate) scanned_keys: u64,
    /// Whether a read has skipped a blocked sweep since the simulator last asked.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) was_skipped: bool,
    /// The latest time in a sweep of event ids since the simulator last asked.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) ids_swept_by: Option<dkc_types::ids::UnixSeconds>,
}

impl SweepTotals {
    /// Charges visits to the rate limit. Returns when the search may continue.
    pub(crate) fn book(&mut self, now: Micros, visited: usize) -> Micros {
        self.booked_until = self.booked_until.max(now).plus((visited / VISITS_PER_MICRO_MAX) as u64);
        self.booked_until
    }
}

/// The sweep of one replica.
#[derive(Default)]
pub(crate) struct Sweeper {
    /// When its next slice runs.
    pub(crate) run_at: Option<Micros>,
    /// In the order in which they came.
    reads: Vec<WaitingRead>,
    /// Reads that no longer wait. The store takes them after each slice.
    released: Vec<(ConfirmedRead, ReadOutcome)>,
    /// Its entry, until that is applied.
    entry: Option<Index>,
    proposed_at: Micros,
    /// The size of that entry, and of the further ones since.
    proposed_bytes: usize,
    search: Option<Search>,
    /// The last table that the present pass has begun.
    passed: Option<TableKey>,
    /// Its search does not continue before this time, unless a read waits for it.
    paused_until: Micros,
    /// The last entry of clients' parts that the replica has proposed with a time.
    last_timed: Index,
    /// The time of that entry.
    last_time: UnixMillis,
}

/// The search for the due keys of one table.
struct Search {
    table: TableKey,
    /// `None` after the last page.
    next: Option<PageCursor>,
    found: PackedKeys,
    /// How many of these keys entries have named.
    named: usize,
}

/// An entry of sweeps that is being written.
struct SweepEntry {
    time: UnixMillis,
    parts: Vec<u8>,
    keys: usize,
    bytes_max: usize,
}

impl SweepEntry {
    fn is_full(&self) -> bool {
        self.keys >= ENTRY_KEYS_MAX || self.parts.len() >= self.bytes_max
    }

    fn payload(&self, shard: &CountingShard) -> Vec<u8> {
        let mut payload = Vec::new();
        command::begin_batch_at(&mut payload, shard.epoch, self.time);
        payload.extend_from_slice(&self.parts);
        payload
    }

    /// Adds a part with the keys from position `first` on, as far as they fit. Returns the position of the first key
    /// left.
    fn add(&mut self, mut scope: PartScope, keys: &PackedKeys, first: usize) -> usize {
        // An operation without cases only deletes its key if that is due.
        let mut lists = CaseListsWriter::default();
        let deletion = [Case::new(Guard::Always, CountEffect::Delete, DeadlineEffect::Keep)];
        let offset = lists.add(if mutant!("sweeps-delete") { &deletion } else { &[] });

        let mut pairs = Vec::new();
        let mut end = first;
        while end < keys.len() && self.keys < ENTRY_KEYS_MAX && self.parts.len() + pairs.len() < self.bytes_max {
            command::push_increment(&mut pairs, keys.key(end), offset);
            end += 1;
            self.keys += 1;
        }

        if end > first {
            lists.lists().push_to(&mut self.parts);
            if mutant!("sweeps-take-namespaces-for-spread") {
                scope.is_one_shard = false;
            }
            command::push_scope(&mut self.parts, scope);
            command::begin_part(&mut self.parts, Update::Add, (end - first) as u32, None);
            self.parts.append(&mut pairs);
        }
        end
    }
}

/// An entry that deletes the first of these keys, as many as fit, if they are due at `time`. Returns their number, too.
pub(crate) fn sweep_entry(
    shard: &CountingShard,
    time: UnixMillis,
    (table, keys): (TableKey, &PackedKeys),
    record_bytes_max: usize,
) -> (Vec<u8>, usize) {
    let mut entry = SweepEntry { time, parts: Vec::new(), keys: 0, bytes_max: entry_bytes_max(record_bytes_max) };
    let named = entry.add(shard.tables.scope_of(table), keys, 0);
    (entry.payload(shard), named)
}

impl Sweeper {
    /// Whether reads wait.
    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// The replica no longer leads. The next slice redirects the reads.
    pub(crate) fn stop(&mut self, now: Micros) {
        *self = Sweeper {
            run_at: self.has_reads().then_some(now),
            reads: std::mem::take(&mut self.reads),
            ..Sweeper::default()
        };
    }

    /// Notes that the entry at `index` is about to be proposed. Returns its time: the present one, even if the clock
    /// has gone back. Otherwise one wrong time would postpone all later deadlines.
    #[inline]
    pub(crate) fn stamp(&mut self, index: Index, time: UnixMillis) -> UnixMillis {
        self.last_timed = index;
        self.last_time = if mutant!("entry-time-never-goes-back") { time.max(self.last_time) } else { time };
        self.last_time
    }

    /// The last entry of this term that may have set a deadline.
    pub(super) fn last_timed(&self) -> Index {
        self.last_timed
    }

    /// Keeps a read if it has to wait for a sweep. Otherwise returns it, with its time. A read `may_skip` a blocked
    /// sweep if it copies deadlines.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        time: ClusterTime<'_>,
        group: &Group,
        shard: &CountingShard,
        mut read: ConfirmedRead,
        may_skip: bool,
    ) -> Option<(ConfirmedRead, ReadOutcome)> {
        let has_waited = read.time.is_some();
        let is_full = self.reads.len() >= WAITING_READS_MAX;
        let outcome = match read.find_due(shard, time.entry_millis()) {
            None => ReadOutcome::Ready,
            Some(due) if matches!(due, Due::Unknown) || !group.is_leader() => ReadOutcome::Postponed,
            Some(_) if may_skip => ReadOutcome::SkipsSweep,
            Some(_) if read.is_size() && (has_waited || is_full) => ReadOutcome::Ready,
            Some(_) if is_full => ReadOutcome::Refused(ErrorCode::Overloaded),
            Some(_) => {
                if self.entry.is_none() {
                    self.run_at = Some(time.now);
                } else if read.is_size() {
                    self.run_at = self.run_at.into_iter().chain([time.now.plus(SIZE_WAIT_MICROS_MAX)]).min();
                }
                self.reads.push(WaitingRead { since: time.now, read });
                return None;
            }
        };
        Some((read, outcome))
    }

    /// Runs one slice. Afterwards [`Sweeper::take_released`] has the reads that no longer wait.
    ///
    /// A *size read* wants only the totals of a table, and a *copy* is a read for a backup or an export. Both may be
    /// answered although keys are due.
    pub(crate) fn run(
        &mut self,
        conditions: &SweepConditions<'_>,
        totals: &mut SweepTotals,
        group: &mut Group,
        shard: &mut CountingShard,
        effects: &mut Effects,
    ) {
        let SweepConditions { time, is_readable, .. } = *conditions;
        let now = time.now;

        // A leader with deadlines or waiting reads runs again by the next maintenance tick, or earlier if the wait of a
        // size read ends.
        let size_reads = self.reads.iter().filter(|waiting| waiting.read.is_size());
        let wait_ends = size_reads.map(|waiting| waiting.since.plus(SIZE_WAIT_MICROS_MAX));
        let tick = wait_ends.filter(|end| *end > now).fold(now.next_tick(MAINTENANCE_MICROS), Micros::min);
        self.run_at = (group.is_leader() && (shard.tables.has_deadlines() || self.has_reads())).then_some(tick);

        // Only a leader that knows the time and may read its state can sweep. Otherwise the gateways try again.
        let millis = match time.entry_millis() {
            Some(millis) if group.is_leader() && is_readable => millis,
            _ => return self.release(ReadOutcome::Postponed, |_| true),
        };

        // Release the reads that have waited long enough, or that need not wait for a blocked sweep.
        self.release(ReadOutcome::Ready, |WaitingRead { since, read }| {
            read.is_size() && since.plus(SIZE_WAIT_MICROS_MAX) <= now
        });
        let has_timed_out = |waiting: &WaitingRead| waiting.since.plus(REQUEST_WAIT_MICROS_MAX) <= now;
        self.release(ReadOutcome::Refused(ErrorCode::Unavailable), has_timed_out);
        if conditions.is_blocked {
            // A backup must be possible without a log write.
            self.release(ReadOutcome::Ready, |WaitingRead { read, .. }| read.is_copy() || read.is_size());
        }

        // An entry is *further* if an earlier one is not applied yet.
        let is_further = self.entry.is_some();
        if is_further {
            // On a read-only log the entry would keep the reads waiting until they time out.
            self.release(ReadOutcome::Refused(ErrorCode::DiskFull), |WaitingRead { read, .. }| {
                conditions.is_read_only && !read.is_size()
            });
            if !self.may_propose_further(conditions) {
                return;
            }
        }

        // The keys of waiting reads come first. The pass gets the rest of the entry.
        let bytes_max = entry_bytes_max(conditions.record_bytes_max);
        let mut entry = SweepEntry { time: millis, parts: Vec::new(), keys: 0, bytes_max };
        let wanted = if is_further { None } else { self.resume_reads(shard, &mut entry) };
        let mut continue_at = self.continue_pass(conditions, totals, &mut shard.tables, wanted, &mut entry);

        if entry.keys > 0 {
            // Full memory does not stop the entry, because it frees memory.
            let payload = entry.payload(shard);
            let bytes = payload.len();
            let has_room = (conditions.log_accepts)(bytes + RECORD_HEADER_BYTES);
            if !has_room && !conditions.log_can_grow {
                self.release(ReadOutcome::Refused(ErrorCode::DiskFull), |WaitingRead { read, .. }| !read.is_size());
            }

            if let Some(Ok(index)) = has_room.then(|| group.propose(payload, effects)) {
                if !is_further {
                    self.entry = Some(index);
                    self.proposed_at = now;
                    self.proposed_bytes = 0;
                }
                self.proposed_bytes += bytes;
                totals.keys += entry.keys as u64;
                if continue_at.is_some() && self.may_propose_further(conditions) {
                    self.run_at = continue_at;
                }
                self.run_at = self.run_at.map(|at| at.min(tick));
                return;
            }

            // The search has passed the keys of the refused entry, so it has to begin again.
            self.search = None;
            continue_at = self.has_reads().then(|| now.plus(RETRY_MICROS));
        }
        self.run_at = continue_at.map(|at| at.min(tick)).or(self.run_at);
    }

    /// Whether the pass goes on although its entry is not applied yet.
    fn may_propose_further(&self, conditions: &SweepConditions<'_>) -> bool {
        self.proposed_bytes < conditions.accepted_bytes
            && !(conditions.is_blocked || conditions.is_read_only || mutant!("one-sweep-entry-at-a-time"))
    }

    /// Takes the reads that no longer wait.
    pub(crate) fn take_released(&mut self) -> Vec<(ConfirmedRead, ReadOutcome)> {
        // A burst of reads must leave no large buffer behind.
        self.reads.shrink_to(2 * self.reads.len() + IDLE_READS_CAPACITY);
        std::mem::take(&mut self.released)
    }

    /// Ends the wait of the chosen reads.
    pub(crate) fn release(&mut self, outcome: ReadOutcome, is_chosen: impl Fn(&WaitingRead) -> bool) {
        let chosen = self.reads.extract_if(.., |waiting| is_chosen(waiting));
        self.released.extend(chosen.map(|waiting| (waiting.read, outcome)));
    }

    /// Releases the reads without due keys, and adds the due keys of the other reads to the entry. Returns the first
    /// table that a read covers as a whole, with the latest time of its reads.
    fn resume_reads(&mut self, shard: &CountingShard, entry: &mut SweepEntry) -> Option<WantedTable> {
        let mut wanted: Option<WantedTable> = None;
        let is_ready = |WaitingRead { read, .. }: &mut WaitingRead| {
            if entry.is_full() {
                return false;
            }
            match read.find_due(shard, Some(entry.time)) {
                None => return true,
                Some(Due::Unknown) => {}
                Some(Due::Keys(table, keys)) => _ = entry.add(shard.tables.scope_of(table), &keys, 0),
                Some(Due::Table(table, time, keys)) => {
                    entry.add(shard.tables.scope_of(table), &keys, 0);
                    match &mut wanted {
                        None => wanted = Some(WantedTable { table, time }),
                        Some(first) if first.table == table => first.time = time.max(first.time),
                        Some(_) => {}
                    }
                }
            }
            false
        };

        self.released.extend(self.reads.extract_if(.., is_ready).map(|waiting| (waiting.read, ReadOutcome::Ready)));
        wanted
    }

    /// Does one slice of the search for due keys, if one is due or a read `wanted` it. Returns when the next one is
    /// due, unless the pass has ended.
    fn continue_pass(
        &mut self,
        conditions: &SweepConditions<'_>,
        totals: &mut SweepTotals,
        tables: &mut Tables,
        wanted: Option<WantedTable>,
        entry: &mut SweepEntry,
    ) -> Option<Micros> {
        let now = conditions.time.now;
        let time = wanted.map_or(entry.time, |wanted| wanted.time);

        // The pauses apply only if no read waits for the search.
        if wanted.is_none() && now < self.paused_until {
            return Some(self.paused_until);
        }
        if wanted.is_none() && (conditions.is_stopping || conditions.pause_passes(tables, time)) {
            return None;
        }

        if !self.choose_table(tables, time, wanted.map(|wanted| wanted.table)) {
            self.paused_until = now.next_tick(MAINTENANCE_MICROS);
            return None;
        }

        let Searched { visited, due } = self.search(tables, time, entry);
        totals.scanned_keys += visited as u64;
        if wanted.is_none() && due * DUE_DIVISOR <= visited {
            self.paused_until = totals.book(now, visited);
        }
        Some(now)
    }

    /// Begins the search of the next table, unless one is under way. Returns false at the end of the pass.
    fn choose_table(&mut self, tables: &Tables, time: UnixMillis, wanted: Option<TableKey>) -> bool {
        self.search.take_if(|search| wanted.is_some_and(|table| table != search.table));
        if self.search.is_none() {
            let is_next = |table: &TableKey| self.passed.is_none_or(|passed| passed < *table);
            let mut due = tables.with_deadlines().filter(|(_, counters)| counters.may_have_due(time));
            let table = wanted.or_else(|| due.by_ref().map(|(table, _)| table).find(is_next));
            if wanted.is_none() {
                self.passed = table;
            }
            let search =
                |table| Search { table, next: Some(PageCursor::START), found: PackedKeys::default(), named: 0 };
            self.search = table.map(search);
        }
        self.search.is_some()
    }

    /// Continues the search. Keys go into the entry once there are enough for one, and at the end of the table.
    fn search(&mut self, tables: &mut Tables, time: UnixMillis, entry: &mut SweepEntry) -> Searched {
        let Some(search) = &mut self.search else { return Searched::default() };
        let before = search.found.len();
        let mut visited = 0;
        for _ in 0..SLICE_PAGES_MAX {
            let Some(from) = search.next else { break };
            if search.found.len() >= ENTRY_KEYS_MAX {
                break;
            }
            let slice =
                tables.get_mut(search.table).map(|table| table.counters.find_due(time, from, &mut search.found));
            search.next = slice.and_then(|slice| slice.next);
            visited += slice.map_or(0, |slice| slice.visited);
        }
        let due = search.found.len() - before;
        // A survey of held-back keys changes the candidate set.
        tables.account(search.table);

        if search.next.is_none() || search.found.len() >= ENTRY_KEYS_MAX {
            search.named = entry.add(tables.scope_of(search.table), &search.found, search.named);
        }
        if search.named == search.found.len() {
            search.found = PackedKeys::default();
            search.named = 0;
            self.search.take_if(|search| search.next.is_none());
        }
        Searched { visited, due }
    }
}

impl Replica {
    /// Entries were applied. Schedules the sweep if its entry was among them, or if the shard has got its first
    /// deadline.
    #[inline]
    pub(crate) fn schedule_sweep(&mut self, now: Micros) {
        let applied = self.group.applied();
        self.id_sweeper.note_applied(now, applied);
        self.hold_sweeper.note_applied(now, applied);
        let is_applied = self.sweeper.entry.take_if(|index| *index <= applied).is_some();
        if is_applied || (self.sweeper.run_at.is_none() && self.has_deadlines() && self.group.is_leader()) {
            self.sweeper.run_at = Some(now);
        }
    }

    /// Whether full or read-only disks, here or at other replicas, keep a leader's sweep from being committed.
    pub(crate) fn is_sweep_blocked(&self, now: Micros, wal: &Wal, disks: &DiskHealth) -> bool {
        let is_late = self.sweeper.entry.is_some() && self.sweeper.proposed_at.plus(BLOCKED_MICROS_MIN) <= now;
        // The last key of an entry goes beyond its limit.
        let lacks_room = !wal.can_grow() && !wal.accepts(2 * entry_bytes_max(wal.record_bytes_max()));
        lacks_room || (is_late && self.members().into_iter().any(|at| disks.is_full_at(at)))
    }
}

fn entry_bytes_max(record_bytes_max: usize) -> usize {
    ENTRY_BYTES_TARGET.min(record_bytes_max / 4)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::part::{PartBody, Ticket};
    use crate::store::tests::fixtures::{NOW, TestGroup, clock_of, node_at, view_of};
    use dkc_types::consistency::ReadConsistency;
    use dkc_types::ids::ShardEpoch;
    use dkc_types::ranking::TieOrder;

    /// A shard with one key, which is due from second 101 on.
    fn with_deadline() -> TestGroup {
        let (mut all, mut lists, mut entry) = (TestGroup::elect(), CaseListsWriter::default(), Vec::new());
        let offset = lists.add(&[Case::new(Guard::Always, CountEffect::Add(1), DeadlineEffect::In(1_000))]);
        command::begin_batch_at(&mut entry, ShardEpoch(1), UnixMillis(100_000));
        lists.lists().push_to(&mut entry);
        command::begin_part(&mut entry, Update::Add, 1, None);
        command::push_increment(&mut entry, b"a", offset);
        all.replicas[0].group.propose(entry, &mut all.effects).unwrap();
        all.replicate();
        all
    }

    /// Begins a TopK. Returns `None` if it waits.
    fn read(replica: &mut Replica, k: u32, unix_seconds: u64) -> Option<ReadOutcome> {
        let (cluster, ticket) = (view_of(1), Ticket { origin: node_at(1), slot: 0, generation: 0, part: 0 });
        let body = PartBody::TopK { k, reading: ReadConsistency::Linearizable, floor: None, ties: TieOrder::Ascending };
        let read = ConfirmedRead::new(ticket, PartScope::DEFAULT, body, None);
        let (clock, shard) = (clock_of(&cluster, unix_seconds), replica.machine.counting().unwrap());
        Some(replica.sweeper.admit(clock.at(NOW, &cluster), &replica.group, shard, read, false)?.1)
    }

    /// Runs a few slices in second 102. Returns the number of swept keys, and the outcomes of reads.
    fn sweep(all: &mut TestGroup, has_room: bool) -> (u64, Vec<ReadOutcome>) {
        let (cluster, mut totals) = (view_of(1), SweepTotals::default());
        let clock = clock_of(&cluster, 102);
        let conditions = SweepConditions {
            time: clock.at(NOW, &cluster),
            is_readable: true,
            is_blocked: !has_room,
            is_stopping: false,
            is_memory_full: false,
            are_ids_over_quota: false,
            is_read_only: false,
            log_can_grow: has_room,
            log_accepts: &|_| has_room,
            record_bytes_max: 4_096,
            accepted_bytes: 0,
        };
        for _ in 0..3 {
            let Replica { sweeper, group, machine, .. } = &mut all.replicas[0];
            sweeper.run(&conditions, &mut totals, group, machine.counting_mut().unwrap(), &mut all.effects);
            all.replicate();
        }
        (totals.keys, all.replicas[0].sweeper.take_released().into_iter().map(|(_, outcome)| outcome).collect())
    }

    #[test]
    fn an_expired_key_is_swept_without_being_read() {
        let mut all = with_deadline();
        assert_eq!(sweep(&mut all, true), (1, vec![]));
        assert!(!all.replicas[0].has_deadlines());
    }

    #[test]
    fn a_read_of_a_due_key_waits_for_the_sweep() {
        let mut all = with_deadline();
        assert_eq!([100, 102].map(|second| read(&mut all.replicas[0], 1, second)), [Some(ReadOutcome::Ready), None]);
        assert_eq!(sweep(&mut all, true), (1, vec![ReadOutcome::Ready]));
    }

    #[test]
    fn a_size_is_read_although_the_disk_is_full() {
        let mut all = with_deadline();
        assert_eq!(read(&mut all.replicas[0], 0, 102), None);
        assert_eq!(sweep(&mut all, false), (0, vec![ReadOutcome::Ready]));
    }

    #[test]
    fn a_full_disk_refuses_waiting_reads() {
        let mut all = with_deadline();
        assert_eq!(read(&mut all.replicas[0], 1, 102), None);
        assert_eq!(sweep(&mut all, false), (0, vec![ReadOutcome::Refused(ErrorCode::DiskFull)]));
    }

    /// Otherwise expiring keys would delay the stop of a node without clients.
    #[test]
    fn only_the_operations_of_a_sweep_are_not_writes_of_clients() {
        let mut sweep = SweepEntry { time: UnixMillis(1), parts: Vec::new(), keys: 0, bytes_max: 1_000 };
        let mut keys = PackedKeys::default();
        keys.push(b"key");
        sweep.add(PartScope::DEFAULT, &keys, 0);

        let (mut lists, mut deletion) = (CaseListsWriter::default(), Vec::new());
        let offset = lists.add(&[Case::new(Guard::Always, CountEffect::Delete, DeadlineEffect::Keep)]);
        lists.lists().push_to(&mut deletion);
        command::begin_part(&mut deletion, Update::Add, 1, None);
        command::push_increment(&mut deletion, b"key", offset);

        for (mut parts, is_of_client) in [(sweep.parts, false), (deletion, true)] {
            let mut entry = Vec::new();
            command::begin_batch_at(&mut entry, ShardEpoch(1), sweep.time);
            entry.append(&mut parts);
            assert_eq!(command::has_client_writes(&entry), is_of_client);
        }
    }
}
