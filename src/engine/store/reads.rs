//! Reads: when one may be answered, and which reads wait.
//!
//! ```text
//! local ───────────────────────────────────────────────────────────────────► state
//! linearizable ─► a sole voter confirms it by itself ──────────────────────► state
//!            └──► its group confirms a read index, and the replica applies it ─► state
//! ```
//!
//! A read enters at `Store::read`, returns from its group at `read_confirmed`, and is served by `read_state`.
//! In a shard with deadlines, a linearizable read may also wait for a sweep (`counting/expiry/mod.rs`).
//!
//! Long reads (top-k, ranks, prefixes, scans and calls) are queued before they get to the state, and take turns within
//! the budget (`budget.rs`). `run_long_reads` gives each at most one step in a turn. A read that an index may answer
//! gets its first step immediately if it needs no confirmation and no other long read waits.

mod paced;
mod rankings;

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashTable;

use crate::store::Store;
use crate::store::budget::{Job, work_of_bytes};
use crate::store::counting::expiry::{ConfirmedRead, ReadOutcome};
use crate::store::counting::memory_use::MemoryUse;
use crate::store::counting::namespaces::ReadObstacle;
use crate::store::counting::reads::{OrderedQuery, TrendProgress};
use crate::store::counting::tables::key_of;
use crate::store::part::{PartBody, PartReply, PartResult, RequestClass, ShardQueries, Ticket};
use crate::store::replica::{Replica, position_of};
use dkc_cluster::state::ClusterState;
use dkc_counters::OrderedRead;
use dkc_mutant::mutant;
use dkc_raft::Refusal;
use dkc_raft::reads::ReadAnswer;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, ReadToken, ShardId, UnixMillis, UnixSeconds};
use dkc_types::limits::{REQUEST_WAIT_MICROS_MAX, SCAN_PAGES_MAX};
use dkc_types::namespace::PartScope;
use dkc_types::prng::mix;
use dkc_types::ranking::{RankQuery, TieOrder};
use dkc_wire::calls::AnyControl;
use dkc_wire::calls::rankings::RankingList;
use dkc_wire::client::ScanRequest;
use paced::{PacedRead, is_paced};

/// The search for an older read passes this many queued reads in one unit of work.
const QUEUED_READS_PER_UNIT: usize = 16;

/// A read of one shard that may take many steps, or a large one. It waits for `Input::RunLongReads`.
struct LongRead {
    shard: ShardId,
    scope: PartScope,
    ticket: Ticket,
    kind: LongReadKind,
    /// The time at which the read must show no due key. Only set in a shard with deadlines.
    time: Option<UnixMillis>,
    /// Set between the steps of a read of trending keys.
    trends: Option<TrendProgress>,
    /// The progress of a read by rank or by prefix.
    ordered: OrderedRead,
    /// From this time on its client no longer waits, so it is refused instead of waiting for a table scan.
    deadline: Micros,
    /// The answers so far, if it has many queries.
    answers: RankingList,
    /// How many steps the read has had.
    steps: u64,
}

#[derive(Clone)]
enum LongReadKind {
    Top { k: u32, reading: ReadConsistency, floor: Option<i64>, ties: TieOrder },
    TopRecent { k: u32, from: UnixSeconds, reading: ReadConsistency },
    Rank(Box<RankQuery>),
    Rankings(Arc<ShardQueries>),
    Prefix { prefix: Vec<u8>, bytes_max: u32 },
    Scan(ScanRequest, Vec<u8>),
    Call(Arc<AnyControl>),
}

/// A linearizable read that its group has not confirmed yet.
struct WaitingRead {
    token: ReadToken,
    shard: ShardId,
    ticket: Ticket,
    body: PartBody,
    class: RequestClass,
}

/// The reads that wait.
#[derive(Default)]
pub(super) struct Reads {
    /// Linearizable reads that wait until their group confirms them. Each group limits its own.
    waiting: HashTable<WaitingRead>,
    last_token: ReadToken,
    /// Reads that may cost as much as a thousand increments, in the order they came. Gateways limit how many there are.
    long: VecDeque<LongRead>,
    paced: VecDeque<PacedRead>,
    paced_go_first: bool,
    /// Shards with a scan under way.
    scanning: Vec<ShardId>,
    /// How many keys table scans have visited for top-k reads.
    pub(super) top_scanned_keys: u64,
}

impl Reads {
    /// Whether no read waits.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && !self.has_long()
    }

    /// Whether reads wait for the budget.
    pub(super) fn has_long(&self) -> bool {
        !(self.long.is_empty() && self.paced.is_empty())
    }

    /// Shards with a scan under way.
    pub(super) fn scanning(&self) -> impl Iterator<Item = ShardId> + Clone {
        self.scanning.iter().copied()
    }

    fn set_scanning(&mut self, shard: ShardId, is_scanning: bool) {
        self.scanning.retain(|other| *other != shard);
        self.scanning.extend(is_scanning.then_some(shard));
    }

    /// Takes out the waiting reads of a shard, and notes that the shard's scans have ended.
    fn take_of_shard(&mut self, shard: ShardId) -> Vec<(Ticket, PartBody)> {
        self.set_scanning(shard, false);
        let mut waiting: Vec<_> = self.waiting.extract_if(|read| read.shard == shard).collect();
        waiting.sort_unstable_by_key(|read| read.token);
        let mut taken: Vec<_> = waiting.into_iter().map(|read| (read.ticket, read.body)).collect();
        let (paced, others): (VecDeque<_>, _) =
            std::mem::take(&mut self.paced).into_iter().partition(|read| read.shard == shard);
        self.paced = others;
        taken.extend(paced.into_iter().map(|read| (read.ticket, read.body)));

        let long = std::mem::take(&mut self.long).into_iter();
        let (of_shard, others): (VecDeque<_>, VecDeque<_>) = long.partition(|read| read.shard == shard);
        self.long = others;
        taken.extend(of_shard.into_iter().map(|read| (read.ticket, read.kind.body().within(read.scope))));
        taken
    }

    /// Ends scans whose clients have not asked for the next piece for too long.
    pub(super) fn end_idle_scans(&mut self, now: Micros, replicas: &mut [Replica], memory: &mut MemoryUse) {
        self.scanning.retain(|&shard| {
            let Some(position) = position_of(replicas, shard) else { return false };
            let replica = &mut replicas[position];
            replica.end_idle_scans(now);
            memory.update(replica);
            replica.scans.deadline().is_some()
        });
    }
}

impl Store {
    /// Answers a read, or asks its group to confirm it first.
    pub(super) fn read(&mut self, position: usize, ticket: Ticket, body: PartBody, class: RequestClass) {
        let replica = &mut self.replicas[position];

        // This replica may have wrong counts, so another one has to answer.
        if replica.checks.is_out_of_service() && !mutant!("quarantined-replicas-are-read") {
            return self.output.replies.push(PartReply { ticket, shard: replica.shard, body: replica.redirect(body) });
        }

        // A local read needs no confirmation, unless the state is not consistent yet. All further pieces of a scan show
        // the state at the first piece's index.
        let is_local = body.is_local() || matches!(body.unscoped(), PartBody::Scan(scan, _) if scan.piece > 0);
        let is_local = is_local
            || (mutant!("lookups-answered-by-followers") && matches!(body.unscoped(), PartBody::Lookup { .. }));
        let is_readable = replica.is_readable() || mutant!("unfinished-states-are-read");
        if (is_local || mutant!("every-read-is-local")) && is_readable {
            // The age of the state stays low for as long as it is read.
            if replica.group.is_idle() && !mutant!("local-reads-wake-no-group") {
                replica.group.wake(self.now);
                self.schedule.touch(replica);
            }
            return self.read_immediately(position, ticket, body, class, ReadConsistency::Local);
        }

        // A sole voter that has applied its log needs nobody's confirmation.
        if replica.group.sole_voter_read_index().is_some() {
            return self.read_immediately(position, ticket, body, class, ReadConsistency::Linearizable);
        }

        // ReadIndex: the read waits until the leader has confirmed its commit index, and that index is applied here.
        self.reads.last_token.0 += 1;
        let token = self.reads.last_token;
        match replica.group.read(token) {
            Ok(()) => {
                let read = WaitingRead { token, shard: replica.shard, ticket, body, class };
                self.reads.waiting.insert_unique(mix(token.0), read, |read| mix(read.token.0));
                self.schedule.touch(replica);
            }
            Err(refusal) => self.refuse_read(position, ticket, body, refusal),
        }
    }

    /// Answers from the present state, or queues a long read. A read that has waited for a sweep has a `time`.
    fn read_state(
        &mut self,
        position: usize,
        ticket: Ticket,
        body: PartBody,
        class: RequestClass,
        reading: ReadConsistency,
        time: Option<UnixMillis>,
    ) {
        let replica = &self.replicas[position];
        let shard = replica.shard;
        if replica.machine.counting().is_some_and(|state| state.tables.is_dividing() && state.lacks_tables_for(&body)) {
            return self.reads.paced.push_back(PacedRead { shard, ticket, body, class, time });
        }
        let (scope, body) = body.scope_and_read();

        // The namespace or the period may not be readable. `check_long_read` checks that for long reads.
        if matches!(body, PartBody::Get { .. } | PartBody::Lookup { .. })
            && let Some(obstacle) =
                ReadObstacle::find(self.clock.at(self.now, &self.cluster), &replica.machine, scope, reading)
        {
            let body = obstacle.reply(replica, body.within(scope));
            return self.output.replies.push(PartReply { ticket, shard, body });
        }

        // A Get and the lists of the meta shard are answered here. Long reads go on to the queue.
        let kind = match body {
            PartBody::Get { keys, earlier, .. } if !earlier.is_empty() && scope.periods.is_some() => {
                let mut body =
                    replica.get(self.cluster.map().routing_seed, scope, &keys, replica.age_micros(self.now, reading));
                if let (PartResult::Counts { counts, .. }, Some(state)) = (&mut body, replica.machine.counting()) {
                    state.read_earlier(self.clock.at(self.now, &self.cluster), scope, &keys, &earlier, counts);
                }
                return self.output.replies.push(PartReply { ticket, shard, body });
            }
            PartBody::Get { keys, .. } if !replica.has_deadlines() => {
                let body =
                    replica.get(self.cluster.map().routing_seed, scope, &keys, replica.age_micros(self.now, reading));
                return self.output.replies.push(PartReply { ticket, shard, body });
            }
            PartBody::Get { .. } | PartBody::Lookup { .. } => {
                self.replicas[position].update_jumps(self.clock.at(self.now, &self.cluster));
                // A linearizable Get of a due key waits for a sweep. Then `resume_reads` brings the Get back here.
                let read = ConfirmedRead::new(ticket, scope, body, time);
                let read = if reading == ReadConsistency::Local { Some(read) } else { self.admit_read(position, read) };
                let clock = self.clock.at(self.now, &self.cluster);
                let replica = &mut self.replicas[position];
                return self.output.replies.extend(read.and_then(|read| read.get(clock, replica, reading)));
            }
            PartBody::ListSessions { after, limit } => {
                let refused = PartResult::Refused { code: ErrorCode::WrongShard };
                let body = replica.sessions(&after, limit).map_or(refused, PartResult::Sessions);
                return self.output.replies.push(PartReply { ticket, shard, body });
            }
            PartBody::ListNamespaces { known } => {
                let body = match replica.machine.cluster().map(ClusterState::shared_namespaces) {
                    None => PartResult::Refused { code: ErrorCode::WrongShard },
                    Some(all) if known.0 > 0 && known >= all.revision() => PartResult::NamespacesLearned,
                    Some(all) => PartResult::Namespaces(all.clone()),
                };
                return self.output.replies.push(PartReply { ticket, shard, body });
            }
            PartBody::TopK { k, floor, ties, .. } => LongReadKind::Top { k, reading, floor, ties },
            PartBody::TopRecent { k, from, .. } => LongReadKind::TopRecent { k, from, reading },
            PartBody::Rank(query) => LongReadKind::Rank(query),
            PartBody::Rankings(list) => LongReadKind::Rankings(list),
            PartBody::Prefix { prefix, bytes_max } => LongReadKind::Prefix { prefix, bytes_max },
            PartBody::Scan(scan, prefix) => LongReadKind::Scan(scan, prefix),
            PartBody::Call(call) => LongReadKind::Call(call),
            // `Store::route_part` sends none of these parts here.
            PartBody::Increment { .. }
            | PartBody::Attach { .. }
            | PartBody::Resolve(_)
            | PartBody::OpenSession { .. }
            | PartBody::CloseSession { .. }
            | PartBody::ForgetSession { .. }
            | PartBody::Scoped(..)
            | PartBody::LearnNamespaces(_)
            | PartBody::Status(_)
            | PartBody::AskLevel(_)
            | PartBody::AdoptLevel(_)
            | PartBody::RaiseLevel(_)
            | PartBody::DescribeCluster
            | PartBody::ChangeCluster(_) => {
                let body = PartResult::Refused { code: ErrorCode::Unsupported };
                return self.output.replies.push(PartReply { ticket, shard, body });
            }
        };

        let deadline = self.now.plus(match class {
            RequestClass::Bulk { wait_micros } => wait_micros.into(),
            RequestClass::Light => REQUEST_WAIT_MICROS_MAX,
        });
        let (ordered, answers) = Default::default();
        self.reads.long.push_back(LongRead {
            shard,
            scope,
            ticket,
            kind,
            time,
            trends: None,
            ordered,
            answers,
            deadline,
            steps: 0,
        });
    }

    /// Like `read_state`, for a read that has just arrived. An index answers as fast as a Get, so a read that may meet
    /// one gets its first step now, unless it would overtake others. A read that has waited does not: it may resume
    /// within the step of another job, which the budget has not been charged for yet.
    #[inline]
    fn read_immediately(
        &mut self,
        position: usize,
        ticket: Ticket,
        body: PartBody,
        class: RequestClass,
        reading: ReadConsistency,
    ) {
        let is_first = !self.reads.has_long();
        self.read_state(position, ticket, body, class, reading, None);
        if is_first
            && self.reads.long.front().is_some_and(|read| read.kind.may_use_index())
            && self.budget.allows(Job::LongReads)
            && let Some(read) = self.reads.long.pop_front()
        {
            self.run_long_read(position, read);
        }
    }

    /// Returns a read, with its time, if no due key is in its way. Otherwise the read waits for a sweep, or is
    /// redirected or refused.
    pub(super) fn admit_read(&mut self, position: usize, read: ConfirmedRead) -> Option<ConfirmedRead> {
        let clock = self.clock.at(self.now, &self.cluster);
        let replica = &mut self.replicas[position];

        // A backup or an export must work while disks block sweeps, so it may then show due keys.
        let may_skip = read.is_copy() && replica.is_sweep_blocked(self.now, &self.wal, &self.disk_health);

        // The sweeper keeps a read that has to wait. The replica's timer starts the sweep.
        let Some(shard) = replica.machine.counting() else { return Some(read) };
        let Some((read, outcome)) = replica.sweeper.admit(clock, &replica.group, shard, read, may_skip) else {
            self.schedule.set_timer(self.now, replica);
            return None;
        };

        #[cfg(any(test, feature = "sim"))]
        {
            self.sweeps.was_skipped |= outcome == ReadOutcome::SkipsSweep;
        }
        read.resolve(outcome, replica, &mut self.output.replies)
    }

    /// Continues the reads that no longer wait for a sweep.
    pub(super) fn resume_reads(&mut self, position: usize) {
        for (read, outcome) in self.replicas[position].sweeper.take_released() {
            let ready = read.resolve(outcome, &self.replicas[position], &mut self.output.replies);
            let Some(ConfirmedRead { ticket, scope, body, time, .. }) = ready else { continue };
            self.read_state(
                position,
                ticket,
                body.within(scope),
                RequestClass::Light,
                ReadConsistency::Linearizable,
                time,
            );
        }
    }

    /// A group has confirmed a read, and applied everything that it has to see; or it has refused the read.
    pub(super) fn read_confirmed(&mut self, position: usize, answer: ReadAnswer) {
        let waiting = self.reads.waiting.find_entry(mix(answer.token.0), |read| read.token == answer.token);
        let Ok((WaitingRead { shard, ticket, body, class, .. }, _)) = waiting.map(|entry| entry.remove()) else {
            return;
        };
        match answer.result {
            Ok(_) if is_paced(&body, class) => {
                self.reads.paced.push_back(PacedRead { shard, ticket, body, class, time: None });
            }
            Ok(_) => self.read_state(position, ticket, body, class, ReadConsistency::Linearizable, None),
            Err(refusal) => self.refuse_read(position, ticket, body, refusal),
        }
    }

    fn refuse_read(&mut self, position: usize, ticket: Ticket, body: PartBody, refusal: Refusal) {
        let replica = &self.replicas[position];
        let answer = match refusal {
            Refusal::Overloaded => PartResult::Refused { code: ErrorCode::Overloaded },
            _ => replica.redirect(body),
        };
        self.output.replies.push(PartReply { ticket, shard: replica.shard, body: answer });
    }

    /// The replica of a shard is removed, or its state replaced: the reads that wait for it are redirected.
    pub(super) fn redirect_reads(&mut self, position: usize) {
        self.replicas[position].sweeper.release(ReadOutcome::Postponed, |_| true);
        self.resume_reads(position);
        let replica = &self.replicas[position];
        let shard = replica.shard;
        let redirect = |(ticket, body)| PartReply { ticket, shard, body: replica.redirect(body) };
        self.output.replies.extend(self.reads.take_of_shard(shard).into_iter().map(redirect));
    }

    /// Gives the waiting long reads a step each, as far as the budget allows.
    pub(super) fn run_long_reads(&mut self) {
        // The two queues take turns at going first, so that neither starves.
        self.reads.paced_go_first = !self.reads.paced_go_first;
        if self.reads.paced_go_first {
            self.run_paced_reads();
        }
        self.step_long_reads();
        if !self.reads.paced_go_first {
            self.run_paced_reads();
        }
    }

    fn step_long_reads(&mut self) {
        for _ in 0..self.reads.long.len() {
            if !self.budget.allows(Job::LongReads) {
                return;
            }
            let Some(read) = self.reads.long.pop_front() else { return };
            if let Some(position) = self.position_of(read.shard) {
                self.run_long_read(position, read);
            }
        }
    }

    /// Gives a long read a step, and charges it.
    fn run_long_read(&mut self, position: usize, read: LongRead) {
        // The check of a range read for due keys costs as much as the read.
        let check_work = if matches!(read.kind, LongReadKind::Call(_)) { self.config.page_keys_max } else { 0 };
        let work = self.check_long_read(position, read).map_or(check_work, |read| self.step_long_read(position, read));
        // A list of queries that has spent the budget has charged them itself.
        if work > 0 || self.budget.allows(Job::LongReads) {
            self.budget.charge(Job::LongReads, work);
        }
    }

    /// Returns a long read if the present state can serve it. The state may have changed while the read was queued.
    fn check_long_read(&mut self, position: usize, read: LongRead) -> Option<LongRead> {
        let LongRead { shard, scope, ticket, time, .. } = read;
        self.replicas[position].update_jumps(self.clock.at(self.now, &self.cluster));
        let replica = &self.replicas[position];

        // A snapshot has replaced the state, and is not consistent yet. During a division, `read_state` has checked the tables.
        if !replica.is_readable() && !replica.machine.counting().is_some_and(|state| state.tables.is_dividing()) {
            let body = replica.redirect(read.kind.body().within(scope));
            self.output.replies.push(PartReply { ticket, shard, body });
            return None;
        }

        // The namespace or the period is not here, or no longer.
        let clock = self.clock.at(self.now, &self.cluster);
        let reading = read.kind.consistency();
        if let Some(obstacle) = reading.and_then(|reading| ReadObstacle::find(clock, &replica.machine, scope, reading))
        {
            let body = obstacle.reply(replica, read.kind.body().within(scope));
            self.output.replies.push(PartReply { ticket, shard, body });
            return None;
        }

        // A linearizable read shows no due key, so it may have to wait for a sweep.
        if replica.has_deadlines() && reading == Some(ReadConsistency::Linearizable) {
            let admitted =
                self.admit_read(position, ConfirmedRead::new(ticket, scope, read.kind.clone().body(), time))?;
            return Some(LongRead { time: admitted.time, ..read });
        }
        Some(read)
    }

    /// Answers a long read, or does one step of it and queues it again. Returns the work of the step.
    fn step_long_read(&mut self, position: usize, mut read: LongRead) -> usize {
        let LongRead { shard, scope, ticket, .. } = read;
        let (page_work, linearizable) = (self.config.page_keys_max, ReadConsistency::Linearizable);
        let replica = &mut self.replicas[position];

        // Calls and scans without a prefix visit a page or a few. Other reads count their own work.
        let (body, work) = match read.kind {
            LongReadKind::Top { k, reading, ties, .. } => {
                (self.read_in_order(position, scope, OrderedQuery::Top { k, ties }, reading, &mut read.ordered), 0)
            }
            LongReadKind::Rank(ref query) => {
                (self.read_in_order(position, scope, OrderedQuery::Rank(query), linearizable, &mut read.ordered), 0)
            }
            LongReadKind::Rankings(ref list) => {
                (self.answer_queries(position, list, &mut read.answers, &mut read.ordered), 0)
            }
            LongReadKind::Prefix { ref prefix, bytes_max } => {
                let query = OrderedQuery::Prefix { prefix, bytes_max };
                (self.read_in_order(position, scope, query, linearizable, &mut read.ordered), 0)
            }
            LongReadKind::TopRecent { .. } if read.awaits_older_trend_read(&self.reads.long) => {
                (None, self.reads.long.len() / QUEUED_READS_PER_UNIT)
            }
            LongReadKind::TopRecent { k, from, reading } => {
                let until = self.clock.at(self.now, &self.cluster).entry_time();
                let age_micros = replica.age_micros(self.now, reading);
                (replica.top_recent(scope, (k, from..=until.unwrap_or(from)), age_micros, &mut read.trends), 0)
            }
            LongReadKind::Scan(scan, ref prefix) => {
                let answer = replica.scan(scope, &scan, prefix, self.indexes.context(self.now));
                self.reads.set_scanning(shard, replica.scans.deadline().is_some());
                if let Some(counters) = replica.machine.counting().and_then(|state| state.counters_of(scope)) {
                    self.indexes.note_read(counters, (shard, key_of(scope)));
                }
                (answer, if prefix.is_empty() { SCAN_PAGES_MAX * page_work } else { 0 })
            }
            LongReadKind::Call(ref call) => (Some(self.read_call(position, call)), page_work),
        };
        self.memory.update(&mut self.replicas[position]);
        // The tables count keys, whatever their length.
        let work = work.max(work_of_bytes(body.as_ref().map_or(0, PartResult::bytes)));

        // A TopK with a floor learns only from its answer which due keys it waits for. An unfinished read goes to the
        // back of the queue.
        match body {
            Some(body) if matches!(read.kind, LongReadKind::Top { floor: Some(_), .. }) => {
                let read = ConfirmedRead::new(ticket, scope, read.kind.body(), read.time);
                self.reply_without_due_keys(position, read, body);
            }
            Some(body) => self.output.replies.push(PartReply { ticket, shard, body }),
            // A scan that has begun goes on, because completed scans make the table build an index.
            None if read.deadline <= self.now && read.ordered.awaits_pass() => {
                let body = PartResult::Refused { code: ErrorCode::Overloaded };
                self.output.replies.push(PartReply { ticket, shard, body });
            }
            None => self.reads.long.push_back(LongRead { steps: read.steps + 1, ..read }),
        }
        work + self.replicas[position].machine.take_work()
    }

    /// Does one step of a read in order, and notes the background work that it leaves.
    fn read_in_order(
        &mut self,
        position: usize,
        scope: PartScope,
        query: OrderedQuery<'_>,
        reading: ReadConsistency,
        progress: &mut OrderedRead,
    ) -> Option<PartResult> {
        let replica = &mut self.replicas[position];
        let age_micros = replica.age_micros(self.now, reading);
        let answer = replica.read_in_order(scope, query, age_micros, progress, self.indexes.context(self.now));
        self.note_ordered_read(position, scope);
        answer
    }

    fn note_ordered_read(&mut self, position: usize, scope: PartScope) {
        let replica = &mut self.replicas[position];
        let shard = replica.shard;
        if let Some(counters) = replica.machine.counting_mut().and_then(|state| state.counters_of_mut(scope)) {
            self.reads.top_scanned_keys += counters.take_scanned_keys();
            self.checkpoints.unfinished_tables.extend(counters.needs_maintenance().then_some(shard));
            self.indexes.note_read(counters, (shard, key_of(scope)));
        }
    }
}

impl LongRead {
    /// A table has one read of trending keys at a time. The read that has waited longest is the next, so none starves.
    fn awaits_older_trend_read(&self, queued: &VecDeque<LongRead>) -> bool {
        let is_older = |other: &LongRead| {
            let is_of_same_table = other.shard == self.shard && other.scope == self.scope;
            is_of_same_table && matches!(other.kind, LongReadKind::TopRecent { .. }) && other.steps > self.steps
        };
        self.trends.is_none() && queued.iter().any(is_older)
    }
}

impl LongReadKind {
    /// The consistency of the read. `None` for a later piece of a scan, which shows the state at the first piece.
    fn consistency(&self) -> Option<ReadConsistency> {
        match *self {
            LongReadKind::Call(_) | LongReadKind::Rank(_) | LongReadKind::Rankings(_) | LongReadKind::Prefix { .. } => {
                Some(ReadConsistency::Linearizable)
            }
            LongReadKind::Top { reading, .. } | LongReadKind::TopRecent { reading, .. } => Some(reading),
            LongReadKind::Scan(scan, _) => (scan.piece == 0).then_some(ReadConsistency::Linearizable),
        }
    }

    fn may_use_index(&self) -> bool {
        use LongReadKind::{Prefix, Rank, Rankings, Top};
        matches!(self, Rank(_) | Rankings(_) | Prefix { .. } | Top { ties: TieOrder::Descending, .. })
    }

    fn body(self) -> PartBody {
        match self {
            LongReadKind::Top { k, reading, floor, ties } => PartBody::TopK { k, reading, floor, ties },
            LongReadKind::TopRecent { k, from, reading } => PartBody::TopRecent { k, from, reading },
            LongReadKind::Rank(query) => PartBody::Rank(query),
            LongReadKind::Rankings(list) => PartBody::Rankings(list),
            LongReadKind::Prefix { prefix, bytes_max } => PartBody::Prefix { prefix, bytes_max },
            LongReadKind::Scan(scan, prefix) => PartBody::Scan(scan, prefix),
            LongReadKind::Call(call) => PartBody::Call(call),
        }
    }
}
