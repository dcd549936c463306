//! The leader's sweep. It runs in slices on the replica's timer, and has at most one entry under way.
//!
//! A *pass* goes through the tables that may have due keys, and skips pages by their bounds. Passes begin at each
//! maintenance tick, so keys go without any request. The table of a waiting read comes first. Nothing here is replicated:
//! if an entry is lost, the bounds still show its keys to the next pass.

use super::{ConfirmedRead, Due};
use crate::counters::PageCursor;
use crate::mutant::mutant;
use crate::store::Store;
use crate::store::command::{self, CaseListsWriter};
use crate::store::counting::tables::{TableKey, Tables};
use crate::store::part::{PartAnswer, PartReply};
use crate::store::replica::Replica;
use crate::types::consistency::ReadConsistency;
use crate::types::error::ErrorCode;
use crate::types::ids::{Index, Micros, UnixMillis};
use crate::types::keys::PackedKeys;
use crate::types::limits::{ENTRY_BYTES_TARGET, MAINTENANCE_MICROS, REQUEST_WAIT_MICROS_MAX};
use crate::types::namespace::PartScope;
use crate::types::operation::{Case, CountEffect, DeadlineEffect, Guard};
use crate::types::update::Update;
use crate::wal::record::RECORD_HEADER_BYTES;

/// Keys that one entry names, at most. Applying them takes well under a millisecond.
const ENTRY_KEYS_MAX: usize = 4_096;
/// Pages that one slice visits, at most.
const SLICE_PAGES_MAX: usize = 4;
/// The rate limit of a store's passes, in keys that they visit. It is about 5 % of a core.
const VISITS_PER_MICRO_MAX: usize = 5;
/// The rate limit does not apply while more than this fraction of the visited keys is due.
const DUE_DIVISOR: usize = 16;
/// The pause after an entry was not accepted, if reads wait.
const RETRY_MICROS: u64 = 5_000;
/// An entry that is not applied after this time counts as blocked, if the disk of another replica is full.
const BLOCKED_MICROS_MIN: u64 = 1_000_000;

/// A read that waits for a sweep, and since when.
type WaitingRead = (Micros, ConfirmedRead);

/// What the sweeps of a store share.
#[derive(Default)]
pub(crate) struct SweepTotals {
    /// The slices so far have used the rate limit up to this time. Each shard pauses behind the others, so they take turns.
    booked_until: Micros,
    /// How many keys their entries have named.
    pub(crate) keys: u64,
    /// Whether a read has skipped a blocked sweep since the simulator last asked.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) was_skipped: bool,
}

/// The sweep of one replica.
#[derive(Default)]
pub(crate) struct Sweeper {
    /// When its next slice runs.
    pub(crate) run_at: Option<Micros>,
    /// In the order in which they came.
    pub(super) reads: Vec<WaitingRead>,
    /// Its entry, until that is applied.
    entry: Option<Index>,
    proposed_at: Micros,
    search: Option<Search>,
    /// The last table that the present pass has begun.
    passed: Option<TableKey>,
    /// Its search does not go on before this time, unless a read waits for it.
    paused_until: Micros,
    /// The last entry of clients' parts that the replica has proposed with a time, and that time.
    last_timed: (Index, UnixMillis),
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
    parts: Vec<u8>,
    keys: usize,
    bytes_max: usize,
}

impl SweepEntry {
    fn is_full(&self) -> bool {
        self.keys >= ENTRY_KEYS_MAX || self.parts.len() >= self.bytes_max
    }

    /// Adds a part with the keys from position `first` on, as far as they fit. Returns the position of the first key left.
    fn add(&mut self, (namespace, period): TableKey, keys: &PackedKeys, first: usize) -> usize {
        let (mut lists, mut pairs, mut end) = (CaseListsWriter::default(), Vec::new(), first);
        let deletion = [Case::new(Guard::Always, CountEffect::Delete, DeadlineEffect::Keep)];
        let offset = lists.add(if mutant!("sweeps-delete") { &deletion } else { &[] });
        while end < keys.len() && self.keys < ENTRY_KEYS_MAX && self.parts.len() + pairs.len() < self.bytes_max {
            command::push_increment(&mut pairs, keys.key(end), offset);
            (end, self.keys) = (end + 1, self.keys + 1);
        }
        if end > first {
            lists.lists().push_to(&mut self.parts);
            // Tables with periods have no deadlines.
            command::push_scope(&mut self.parts, PartScope { namespace, periods: None, period });
            command::begin_part(&mut self.parts, Update::Add, (end - first) as u32, None);
            self.parts.append(&mut pairs);
        }
        end
    }
}

impl Sweeper {
    /// Makes a read wait for the next slice.
    pub(super) fn wait(&mut self, now: Micros, read: ConfirmedRead) {
        self.reads.push((now, read));
        if self.entry.is_none() {
            self.run_at = Some(now);
        }
    }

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

    /// Notes that the entry at `index` is about to be proposed. Returns its time: the present one, even if the clock has gone
    /// back. Otherwise one wrong time would postpone all later deadlines.
    #[inline]
    pub(crate) fn stamp(&mut self, index: Index, time: UnixMillis) -> UnixMillis {
        self.last_timed =
            (index, if mutant!("entry-time-never-goes-back") { time.max(self.last_timed.1) } else { time });
        self.last_timed.1
    }

    /// The last entry that may have set a deadline, of those that the replica has proposed in its term.
    pub(super) fn last_timed(&self) -> Index {
        self.last_timed.0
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

    /// Continues the search. Keys go into the entry once there are enough for one, and at the end of the table. Returns how
    /// many keys were visited, and how many of them are due.
    fn search(&mut self, tables: &mut Tables, time: UnixMillis, entry: &mut SweepEntry) -> (usize, usize) {
        let Some(search) = &mut self.search else { return (0, 0) };
        let (mut visited, before) = (0, search.found.len());
        for _ in 0..SLICE_PAGES_MAX {
            let Some(from) = search.next.filter(|_| search.found.len() < ENTRY_KEYS_MAX) else { break };
            let slice =
                tables.get_mut(search.table).map(|table| table.counters.find_due(time, from, &mut search.found));
            search.next = slice.and_then(|slice| slice.next);
            visited += slice.map_or(0, |slice| slice.visited);
        }
        let due = search.found.len() - before;
        if search.next.is_none() || search.found.len() >= ENTRY_KEYS_MAX {
            search.named = entry.add(search.table, &search.found, search.named);
        }
        if search.named == search.found.len() {
            (search.found, search.named) = (PackedKeys::default(), 0);
            self.search.take_if(|search| search.next.is_none());
        }
        (visited, due)
    }
}

impl Replica {
    /// Entries were applied. Schedules the sweep if its entry was among them, or if the shard has got its first deadline.
    #[inline]
    pub(crate) fn schedule_sweep(&mut self, now: Micros) {
        let applied = self.group.applied();
        let is_applied = self.sweeper.entry.take_if(|index| *index <= applied).is_some();
        if is_applied || (self.sweeper.run_at.is_none() && self.has_deadlines() && self.group.is_leader()) {
            self.sweeper.run_at = Some(now);
        }
    }
}

impl Store {
    /// Runs one slice of a replica's sweep.
    pub(crate) fn run_sweep(&mut self, position: usize) {
        let (now, time) = (self.now, self.entry_millis());
        let (replica, tick) = (&mut self.replicas[position], now.next_tick(MAINTENANCE_MICROS));
        let leads = replica.group.is_leader();
        replica.sweeper.run_at = (leads && (replica.has_deadlines() || replica.sweeper.has_reads())).then_some(tick);
        let Some(time) = time.filter(|_| leads && replica.is_readable()) else {
            return self.redirect_sweep_reads(position);
        };
        self.refuse_sweep_reads(position, ErrorCode::Unavailable, |since| since.plus(REQUEST_WAIT_MICROS_MAX) <= now);
        if self.is_sweep_blocked(&self.replicas[position]) {
            self.resume_copies(position);
        }
        if self.replicas[position].sweeper.entry.is_some() {
            if self.is_read_only() && !self.replicas[position].has_peers() {
                // The entry waits for the log.
                self.refuse_sweep_reads(position, ErrorCode::DiskFull, |_| true);
            }
            return;
        }
        let mut entry = SweepEntry { parts: Vec::new(), keys: 0, bytes_max: self.sweep_bytes_max() };
        let wanted = self.resume_reads(position, time, &mut entry);
        let continue_at = self.continue_pass(position, time, wanted, &mut entry);
        let continue_at = if entry.keys > 0 { self.propose_sweep(position, time, entry) } else { continue_at };
        if let Some(at) = continue_at {
            self.replicas[position].sweeper.run_at = Some(at.min(tick));
        }
    }

    fn sweep_bytes_max(&self) -> usize {
        ENTRY_BYTES_TARGET.min(self.wal.record_bytes_max() / 4)
    }

    /// Whether full or read-only disks, here or at other replicas, keep a leader's sweep from being committed.
    pub(super) fn is_sweep_blocked(&self, replica: &Replica) -> bool {
        let is_late =
            replica.sweeper.entry.is_some() && replica.sweeper.proposed_at.plus(BLOCKED_MICROS_MIN) <= self.now;
        // The last key of an entry goes beyond its limit.
        let lacks_room = !self.wal.can_grow() && !self.wal.accepts(2 * self.sweep_bytes_max());
        lacks_room || (is_late && replica.members().into_iter().any(|at| self.disk_health.is_full_at(at)))
    }

    /// Lets the scans and range reads go on that wait for a blocked sweep.
    fn resume_copies(&mut self, position: usize) {
        let reads = &mut self.replicas[position].sweeper.reads;
        let copies: Vec<WaitingRead> = reads.extract_if(.., |(_, read)| read.is_copy()).collect();
        for (_, ConfirmedRead { ticket, scope, body, time }) in copies {
            self.read_state(position, ticket, body.within(scope), ReadConsistency::Linearizable, time);
        }
    }

    /// Answers the reads that no longer wait, and adds the due keys of the others to the entry. Returns the first table that
    /// a read covers as a whole, with the latest time of its reads.
    fn resume_reads(
        &mut self,
        position: usize,
        now: UnixMillis,
        entry: &mut SweepEntry,
    ) -> Option<(TableKey, UnixMillis)> {
        let (seed, mut wanted) = (self.config.founding_map.routing_seed, None);
        for (since, mut read) in std::mem::take(&mut self.replicas[position].sweeper.reads) {
            let replica = &mut self.replicas[position];
            if entry.is_full() {
                replica.sweeper.reads.push((since, read));
                continue;
            }
            match replica.machine.counting().and_then(|shard| read.find_due(shard, seed, Some(now))) {
                None => {
                    let ConfirmedRead { ticket, scope, body, time } = read;
                    self.read_state(position, ticket, body.within(scope), ReadConsistency::Linearizable, time);
                    continue;
                }
                Some(Due::Unknown) => {}
                Some(Due::Keys(table, keys)) => _ = entry.add(table, &keys, 0),
                Some(Due::Table(table, time)) => match &mut wanted {
                    None => wanted = Some((table, time)),
                    Some((first, latest)) if *first == table => *latest = time.max(*latest),
                    Some(_) => {}
                },
            }
            replica.sweeper.reads.push((since, read));
        }
        wanted
    }

    /// Does one slice of the search for due keys, if one is due or a read `wanted` it. Returns when the next one is due,
    /// unless the pass has ended.
    fn continue_pass(
        &mut self,
        position: usize,
        now: UnixMillis,
        wanted: Option<(TableKey, UnixMillis)>,
        entry: &mut SweepEntry,
    ) -> Option<Micros> {
        let paused_until = self.replicas[position].sweeper.paused_until;
        if wanted.is_none() && self.now < paused_until {
            return Some(paused_until);
        }
        if wanted.is_none() && (self.shutdown.is_some() || self.pauses_sweep(position, now)) {
            return None;
        }
        let Replica { machine, sweeper, .. } = &mut self.replicas[position];
        let (tables, time) = (&mut machine.counting_mut()?.tables, wanted.map_or(now, |(_, time)| time));
        if !sweeper.choose_table(tables, time, wanted.map(|(table, _)| table)) {
            sweeper.paused_until = self.now.next_tick(MAINTENANCE_MICROS);
            return None;
        }
        let (visited, due) = sweeper.search(tables, time, entry);
        if wanted.is_none() && due * DUE_DIVISOR <= visited {
            sweeper.paused_until = self.sweeps.booked_until.max(self.now).plus((visited / VISITS_PER_MICRO_MAX) as u64);
            self.sweeps.booked_until = sweeper.paused_until;
        }
        Some(self.now)
    }

    /// Whether passes wait because the clock may be wrong. They do not once memory is full: new keys would be refused.
    fn pauses_sweep(&self, position: usize, now: UnixMillis) -> bool {
        let is_full = self.memory.is_full(self.config.memory_bytes_max);
        let overdue_millis = || {
            let tables =
                self.replicas[position].machine.counting().into_iter().flat_map(|shard| shard.tables.with_deadlines());
            let earliest = tables.filter_map(|(_, counters)| counters.earliest_deadline()).min();
            earliest.map_or(0, |earliest| now.0.saturating_sub(earliest.0))
        };
        if is_full { mutant!("no-sweeps-when-memory-is-full") } else { self.distrusts_clock(overdue_millis) }
    }

    /// Proposes an entry, also when memory is full. Returns when to try again, if it was not accepted and reads wait.
    fn propose_sweep(&mut self, position: usize, time: UnixMillis, mut entry: SweepEntry) -> Option<Micros> {
        let replica = &mut self.replicas[position];
        let mut payload = Vec::new();
        command::begin_batch_at(&mut payload, replica.machine.counting()?.epoch, time);
        payload.append(&mut entry.parts);
        if self.wal.accepts(payload.len() + RECORD_HEADER_BYTES) {
            replica.sweeper.entry = replica.group.propose(payload, &mut self.effects).ok();
            replica.sweeper.proposed_at = self.now;
        } else if !self.wal.can_grow() {
            self.refuse_sweep_reads(position, ErrorCode::DiskFull, |_| true);
        }
        let sweeper = &mut self.replicas[position].sweeper;
        if sweeper.entry.is_some() {
            self.sweeps.keys += entry.keys as u64;
            return None;
        }
        sweeper.search = None;
        sweeper.has_reads().then(|| self.now.plus(RETRY_MICROS))
    }

    /// Refuses waiting reads, chosen by the time since which they wait.
    fn refuse_sweep_reads(&mut self, position: usize, code: ErrorCode, is_chosen: impl Fn(Micros) -> bool) {
        let Replica { shard, sweeper, .. } = &mut self.replicas[position];
        let refusal = |(_, read): WaitingRead| PartReply {
            ticket: read.ticket,
            shard: *shard,
            body: PartAnswer::Refused { code },
        };
        self.output.replies.extend(sweeper.reads.extract_if(.., |(since, _)| is_chosen(*since)).map(refusal));
    }
}
