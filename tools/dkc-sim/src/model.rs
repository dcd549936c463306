//! Checks the answers that clients got.
//!
//! The log is the reference: after every crash, and at the end, the simulator applies what recovery finds on disk to a
//! plain map. Every answer that any client ever got must agree with that map:
//!
//! 1. an acknowledged increment is in the log where its answer said, and each column of the answer is right (`columns`);
//! 2. no increment is in the log more often than it was requested, and none that was refused;
//! 3. a read saw exactly the state after the log index that it named, also in earlier periods (`series`);
//! 4. if an answer was given before a request was sent, the answer to that request comes from the same or a later point
//!    of the log;
//! 5. what was found after a crash is found again after every later one;
//! 6. every copy of a request with a sequence number gets the answer that the first copy got;
//! 7. a request that was resolved as applied is in the log where the resolution said; one resolved as not applied is
//!    never in it;
//! 8. an answer about a window of time has the right bounds for each key (`trending`);
//! 9. a local read is not older than it says: it has everything that was answered before its age, counted from when it
//!    was sent (`ages`);
//! 10. changes of namespaces take effect in all shards (`namespace_changes`);
//! 11. a range read has exactly the keys and event ids of its range, as of the log index that it named (`ranges`);
//! 12. a shard counts and reads only keys of its own range, and a TopK has each hash from exactly one shard;
//! 13. the totals of a TopK are those of the log;
//! 14. keys expire by the cluster's time (`deadlines`);
//! 15. an event counts once until its id is swept, and an old one also after that (`events`);
//! 16. ranks, ranges and prefixes are those of the sorted keys (`rows`);
//! 17. closed periods are final (`closed_periods`);
//! 18. every maximum sees the holds, and they end only when they should (`holds`).
//!
//! The log of a child goes on from that of its parent (`lineage`), so these rules also hold across splits.

mod ages;
mod closed_periods;
mod columns;
mod rows;
pub(super) mod series;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use ages::Ages;
pub(super) use ages::PausedRead;
use closed_periods::ClosedPeriods;
use columns::LoggedResult;
use rows::RowsChecks;
pub(super) use rows::{PREFIX_SCAN_IDS, prefix_of_scan};

use super::deadlines::{ClockLog, ClockMark, TimeSpan, check_column, check_get, check_none_due, is_keys_only};
use super::events::{ModelTimes, check_logged};
use super::hashes::may_have_keys;
use super::holds::{self, check_lookup};
use super::lineage::{check_read_shards, of_relatives, owns};
use super::namespace_changes::NamespaceChanges;
use super::ranges::RangeAnswer;
use super::replay::{LoggedChange, Replay, ReplayOutcome, RequestKey, replay_logs};
use super::trending::ShardWindow;
use super::workload::{ClientRequest, CountersAsked};
use dkc_cluster::FoundingMap;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Index, Micros, NamespaceId, Revision, Sequence, SessionId, ShardId};
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::TableKey;
use dkc_types::operation::Outcome;
use dkc_types::reservation::EventAction;
use dkc_types::totals::Totals;
use dkc_types::update::Update;
use dkc_wal::Record;
use dkc_wire::client::{
    IncrementReply, NamespacesRequest, Reply, Resolution, ResolvedPart, ScanReply, ScanRequest, TopKReply,
};
pub(super) use table::ModelTable;

/// A request and its answer.
#[derive(Debug)]
pub(super) struct ModelRequest {
    pub(super) ask: ClientRequest,
    /// The counters that it is about.
    pub(super) counters: CountersAsked,
    /// The last change that had deleted all keys of a namespace when this request was sent.
    cleared: Revision,
    /// For each shard, the last position in the log (index, position behind it in the entry) that any answer had named
    /// when this request was sent.
    pub(super) acked_up_to: BTreeMap<ShardId, (Index, u32)>,
    /// For a read by rank or by prefix: the last entry of each shard that any replica had applied before the reply.
    pub(super) applied_at_reply: BTreeMap<ShardId, Index>,
    asked_at: Micros,
    /// When it was sent. No two requests have the same mark.
    mark: ClockMark,
    /// The times that the stores had until it was answered.
    clocks: Option<TimeSpan>,
    pub(super) reply: Option<Reply>,
    pub(super) checked: bool,
    /// The whole result of a scan, if this is the request for its last piece.
    scanned: Option<ScanReply>,
}

type LogPosition = (Index, u32);

/// All requests and answers, and what the log held when it was last read.
#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) requests: Vec<ModelRequest>,
    now: Micros,
    pub(super) clocks: ClockLog,
    acked_up_to: BTreeMap<ShardId, LogPosition>,
    /// The last change that has deleted all keys of a namespace, in every shard.
    cleared: Revision,
    changes: NamespaceChanges,
    pub(super) closed_periods: ClosedPeriods,
    pub(super) ages: Ages,
    found: BTreeMap<ShardId, Replay>,
    /// The first answer to any copy of a request with a sequence number, by the position of the key in the request.
    first_answers: BTreeMap<(RequestKey, usize), KeyAnswer>,
    decided: BTreeSet<RequestKey>,
    /// The sequence number up to which each session's client has acknowledged the answers.
    acked_numbers: BTreeMap<SessionId, Sequence>,
    /// What requests of unknown outcome were resolved to.
    resolved: Vec<(RequestKey, Vec<ResolvedPart>)>,
    /// The pieces of each scan so far, separately for each cursor.
    scans: BTreeMap<(u64, u64), BTreeMap<u64, ScanReply>>,
    /// What had been acknowledged before the first piece of a scan was requested.
    acked_before_scan: BTreeMap<u64, BTreeMap<ShardId, LogPosition>>,
    /// Scans that returned a whole shard in several pieces.
    pub(super) whole_scans: u64,
    /// Whether the entries of all shards have had times from the beginning.
    has_times: bool,
    /// What shards have answered about windows of time, by the entry that they had applied.
    windows: BTreeMap<(ShardId, Index), Vec<ShardWindow>>,
    /// The range reads that were not checked yet, by the entry that their shard had applied.
    ranges: BTreeMap<(ShardId, Index), Vec<RangeAnswer>>,
}

/// The answer to one increment: the position of its part in the log, its outcome and its value. A split changes which
/// shard gives it, and nothing else.
type KeyAnswer = (LogPosition, ErrorCode, Option<i64>, Option<Outcome>, [i64; 2]);

/// For each TopK: the totals of the shards that were checked so far, and how many of their keys have a deadline.
/// `None` if the reply does not show which held keys a shard has omitted.
type TopTotals = BTreeMap<ClockMark, Option<(Totals, u64)>>;

impl Model {
    /// Sets the time of the requests and answers that follow. It never goes back.
    pub(super) fn set_time(&mut self, now: Micros) {
        self.now = now;
    }

    pub(super) fn ask(&mut self, ask: ClientRequest) -> usize {
        self.ask_within(CountersAsked::default(), ask)
    }

    /// A request about the counters of a namespace.
    pub(super) fn ask_within(&mut self, counters: CountersAsked, ask: ClientRequest) -> usize {
        if let ClientRequest::Scan(ScanRequest { scan, piece: 0, .. }) = &ask {
            self.acked_before_scan.entry(*scan).or_insert_with(|| self.acked_up_to.clone());
        }
        let (acked_up_to, asked_at) = (self.acked_up_to.clone(), self.now);
        let (reply, checked, scanned, cleared) = (None, false, None, self.cleared);
        let (mark, clocks) = (self.clocks.mark(), None);
        self.requests.push(ModelRequest {
            ask,
            counters,
            cleared,
            acked_up_to,
            applied_at_reply: BTreeMap::new(),
            asked_at,
            mark,
            clocks,
            reply,
            checked,
            scanned,
        });
        self.requests.len() - 1
    }

    pub(super) fn answer(&mut self, op: usize, reply: Reply) -> Result<(), String> {
        let ModelRequest { ask, counters, .. } = &self.requests[op];
        if let Reply::Error { code: code @ (ErrorCode::NoNamespace | ErrorCode::NoPeriod), .. } = reply
            && counters.namespace == NamespaceId::DEFAULT
            && !matches!(ask, ClientRequest::Namespaces(_))
        {
            return Err(format!("{code:?} answers a request about the default namespace: {ask:?}"));
        }
        let parts = match &reply {
            Reply::Increment(reply) => &reply.parts[..],
            Reply::Get(reply) => &reply.parts,
            Reply::TopK(reply) => &reply.parts,
            _ => &[],
        };
        for part in parts.iter().filter(|part| part.applied_index > Index(0)) {
            let past = if matches!(reply, Reply::Increment(_)) { part.first_position + part.keys } else { u32::MAX };
            let acked_up_to = self.acked_up_to.entry(part.shard).or_default();
            if part.applied_index > acked_up_to.0 {
                self.ages.note_shown(self.now, part.shard, part.applied_index);
            }
            *acked_up_to = (*acked_up_to).max((part.applied_index, past));
        }
        if let Reply::Scan(piece) = &reply {
            self.scanned(op, piece)?;
        }
        self.changes.answered(op, &self.requests, &reply);
        self.closed_periods.answered(op, &self.requests, &reply)?;
        let clear_of = |request: &ModelRequest| match request.ask {
            ClientRequest::Namespaces(NamespacesRequest::Clear { id, after }) => Some((id, after)),
            ClientRequest::Namespaces(NamespacesRequest::Drop(id) | NamespacesRequest::DropPlain(id)) => {
                Some((id, Revision(u64::MAX)))
            }
            _ => None,
        };
        // The reply has the newest state. If a later clear or drop was sent, that may be in it and not be settled yet.
        if let (Some((id, after)), Reply::Namespaces(all)) = (clear_of(&self.requests[op]), &reply)
            && let Some(namespace) = all.iter().find(|one| one.id == id)
            && !self.requests.iter().filter_map(clear_of).any(|later| later.0 == id && later.1 > after)
        {
            self.cleared = self.cleared.max(namespace.cleared);
        }
        // A scan begins with the first request for it.
        let scan_of = |one: &ModelRequest| if let ClientRequest::Scan(scan) = one.ask { Some(scan.scan) } else { None };
        let first =
            scan_of(&self.requests[op]).and_then(|id| self.requests.iter().find(|one| scan_of(one) == Some(id)));
        let clocks = self.clocks.since(first.unwrap_or(&self.requests[op]).mark);
        let op = &mut self.requests[op];
        op.clocks = clocks;
        if op.reply.replace(reply).is_some() {
            return Err("a request was answered twice".into());
        }
        Ok(())
    }

    /// A shard has answered a gateway about a window of time.
    pub(super) fn shard_answered(&mut self, shard: ShardId, index: Index, answer: ShardWindow) {
        self.windows.entry((shard, index)).or_default().push(answer);
    }

    /// The last entry of each shard that a client has seen.
    pub(super) fn last_seen(&self) -> BTreeMap<ShardId, Index> {
        self.acked_up_to.iter().map(|(shard, (index, _))| (*shard, *index)).collect()
    }

    /// A client has got the reply to a range read.
    pub(super) fn range_answered(&mut self, answer: RangeAnswer) {
        self.ranges.entry((answer.reply.shard, answer.reply.applied.index)).or_default().push(answer);
    }

    /// A local read must have everything that any client had seen before the age that the read reports.
    fn check_age(&self, map: &FoundingMap, op: &ModelRequest) -> Result<(), String> {
        let Some(reply) = &op.reply else { return Ok(()) };
        let (parts, age_micros) = match (&op.ask, reply) {
            (ClientRequest::Get { local: true, .. }, Reply::Get(reply)) => (&reply.parts, reply.age_micros),
            (
                ClientRequest::TopK { local: true, .. } | ClientRequest::TopRecent { local: true, .. },
                Reply::TopK(reply),
            ) => (&reply.parts, reply.age_micros),
            _ => return Ok(()),
        };
        parts.iter().try_for_each(|part| self.ages.check(map, op.asked_at, age_micros, part))
    }

    /// Records a piece of a scan, which must be the same each time that it is requested. With the last piece the scan
    /// is complete. It must show a state no older than what was acknowledged before its first piece was requested.
    fn scanned(&mut self, op: usize, reply: &ScanReply) -> Result<(), String> {
        let ClientRequest::Scan(ScanRequest { shard, scan, piece, .. }) = self.requests[op].ask else {
            return Err("a piece of a scan answers another request".into());
        };
        if reply.shard != shard {
            return Err(format!("shard {} answers a scan of shard {shard}", reply.shard));
        }
        let pieces = self.scans.entry((scan, reply.cursor)).or_default();
        // The server remembers nothing of a scan without keys. A copy of the request begins it again.
        if reply.last && reply.keys_total == 0 {
            pieces.remove(&piece);
        }
        let first = pieces.entry(piece).or_insert_with(|| reply.clone());
        if first != reply {
            return Err(format!("piece {piece} of a scan was {first:?} and then {reply:?}"));
        }
        if reply.last && pieces.len() as u64 == piece + 1 {
            let mut whole = ScanReply { keys: PackedKeys::default(), counts: Vec::new(), ..reply.clone() };
            whole.deadlines.clear();
            for part in pieces.values() {
                whole.deadlines.resize(whole.counts.len(), None);
                whole.deadlines.extend(&part.deadlines);
                part.keys.iter().for_each(|key| whole.keys.push(key));
                whole.counts.extend(&part.counts);
            }
            self.whole_scans += u64::from(piece > 0);
            self.requests[op].acked_up_to = self.acked_before_scan.get(&scan).cloned().unwrap_or_default();
            self.requests[op].scanned = Some(whole);
        }
        Ok(())
    }

    /// A request of a named session has ended, for its client or for one that took the session over. Both must get the
    /// same answer.
    pub(super) fn answer_again(&mut self, op: usize, reply: Reply) -> Result<(), String> {
        match (&self.requests[op].reply, &reply) {
            (None, _) => self.answer(op, reply),
            (Some(Reply::Increment(before)), Reply::Increment(now)) if !is_same_answer(before, now) => {
                Err(format!("a repeated request was answered {now:?} after {before:?}"))
            }
            _ => Ok(()),
        }
    }

    /// A client has acknowledged the answers up to this sequence number.
    pub(super) fn answers_acknowledged(&mut self, session: SessionId, acked_up_to: Sequence) {
        let sent = self.acked_numbers.entry(session).or_default();
        *sent = (*sent).max(acked_up_to);
    }

    /// A copy of a request with a sequence number was answered. The answer must be that of the first copy. `Forgotten`
    /// is allowed only after the client has acknowledged the answer.
    pub(super) fn copy_answered(&mut self, number: RequestKey, reply: &Reply) -> Result<(), String> {
        let forgotten = match reply {
            Reply::Error { code, .. } => *code == ErrorCode::Forgotten,
            Reply::Increment(reply) => reply.outcomes.contains(&(ErrorCode::Forgotten as u8)),
            _ => false,
        };
        if forgotten && self.acked_numbers.get(&number.0).is_none_or(|sent| number.1 > *sent) {
            return Err(format!("{number:?} is forgotten, although its client has not acknowledged the answer"));
        }
        let Reply::Increment(reply) = reply else { return Ok(()) };
        for (position, now) in key_answers(reply).into_iter().filter(|(_, ((index, _), ..))| *index > Index(0)) {
            let first = *self.first_answers.entry((number, position)).or_insert(now);
            if first != now {
                return Err(format!("key {position} of a copy of {number:?} got {now:?}, the first got {first:?}"));
            }
        }
        if reply.parts.iter().all(|part| part.applied_index > Index(0)) {
            self.decided.insert(number);
        }
        Ok(())
    }

    /// Whether every shard of a request has applied it. From then on copies of it may arrive at any time. Before that
    /// only its client sends it again, and the client keeps track of its copies.
    pub(super) fn is_decided(&self, number: RequestKey) -> bool {
        self.decided.contains(&number)
    }

    /// A request of unknown outcome was resolved.
    pub(super) fn resolved(&mut self, number: RequestKey, parts: Vec<ResolvedPart>) {
        self.resolved.push((number, parts));
    }

    /// Copies in the log that were not applied: those of requests that had been applied before, and those of expired
    /// sessions.
    pub(super) fn copies(&self) -> (u64, u64) {
        let sum = |count: fn(&Replay) -> u64| self.found.values().map(count).sum();
        (sum(|replay| replay.repeats), sum(|replay| replay.expired))
    }

    /// Conditional operations in the log: those of clients, and those that only delete a due key.
    pub(super) fn operations(&self) -> (u64, u64) {
        let applied = || self.found.values().flat_map(Replay::own_changes).filter_map(LoggedChange::applied);
        let sweeps = applied().filter(|item| item.is_sweep()).count() as u64;
        (applied().filter(|item| item.cases.is_some()).count() as u64 - sweeps, sweeps)
    }

    /// Throttles in the log.
    pub(super) fn throttles(&self) -> u64 {
        let applied = self.found.values().flat_map(Replay::own_changes).filter_map(LoggedChange::applied);
        applied.filter(|item| item.throttle.is_some()).count() as u64
    }

    /// Events that were reported as copies, and sweeps of event ids.
    pub(super) fn events(&self) -> (u64, u64) {
        let copies = |op: &ModelRequest| match &op.reply {
            Some(Reply::Increment(reply)) => {
                (0..reply.len()).filter(|at| is_of_a_copy(reply.outcome(*at))).count() as u64
            }
            _ => 0,
        };
        let changes = self.found.values().flat_map(Replay::own_changes);
        let sweeps = changes.filter(|change| matches!(change, LoggedChange::IdsSwept(_))).count();
        (self.requests.iter().map(copies).sum(), sweeps as u64)
    }

    /// Reserves in the log, and sweeps of holds.
    pub(super) fn holds(&self) -> (u64, u64) {
        let changes = || self.found.values().flat_map(Replay::own_changes);
        let events = changes().filter_map(|change| change.applied()?.event);
        let reserves = events.filter(|event| matches!(event.action, EventAction::Reserve { .. })).count();
        (reserves as u64, changes().filter(|change| matches!(change, LoggedChange::HoldsSwept(_))).count() as u64)
    }

    /// How often all keys of a namespace or of a period were deleted in a shard.
    pub(super) fn tables_emptied(&self) -> u64 {
        let changes = self.found.values().flat_map(Replay::own_changes);
        changes.filter(|change| matches!(change, LoggedChange::Emptied(_))).count() as u64
    }

    /// Checks every answer so far against the records that recovery found in all stores.
    pub(super) fn check(&mut self, map: &FoundingMap, records: &[Record]) -> Result<(), String> {
        let found = replay_logs(map, records)?;
        for (shard, before) in &self.found {
            let now = found.get(shard).map_or(&[][..], |replay| &replay.entries[..]);
            if now.len() < before.entries.len() || now[..before.entries.len()] != before.entries[..] {
                return Err(format!(
                    "shard {shard}: entries that were found after an earlier crash are gone or changed"
                ));
            }
        }
        self.check_no_duplicates(&found)?;
        self.changes.check(&self.requests, &found)?;
        self.closed_periods.check(&self.requests, &found)?;
        for (number, parts) in &self.resolved {
            parts.iter().try_for_each(|part| check_resolved(*number, part, found.get(&part.shard)))?;
            check_resolved_sum(*number, parts, &found)?;
        }
        for op in self.requests.iter().filter(|op| !op.checked) {
            self.check_age(map, op)?;
            if let Some(Reply::TopK(reply)) = &op.reply {
                let shards = reply.parts.iter().map(|part| part.shard);
                check_read_shards(map, op.counters.namespace, shards).map_err(|what| format!("TopK: {what}"))?;
            }
            // The gateway answers for a shard that cannot have keys of the namespace.
            if let Some(whole) =
                op.scanned.as_ref().filter(|whole| !may_have_keys(map, whole.shard, op.counters.namespace))
                && (whole.applied_index, whole.keys.len()) != (Index(0), 0)
            {
                return Err(format!("shard {} was scanned for a namespace that lives in another one", whole.shard));
            }
        }
        self.has_times = found.values().all(Replay::has_times);
        let mut totals = TopTotals::new();
        let mut rows = RowsChecks::new(map, &self.clocks, &self.requests, &found)?;
        for (shard, replay) in &found {
            check_owner(map, *shard, replay)?;
            self.check_shard(map, (*shard, replay), &found, &mut totals, &mut rows)?;
        }
        rows.finish()?;
        for (shard, index) in std::mem::take(&mut self.ranges).into_keys() {
            if found.get(&shard).is_none_or(|replay| replay.entries.iter().all(|(entry, _)| *entry != index)) {
                return Err(format!("shard {shard}: a range read has seen entry {index}, which is lost"));
            }
        }
        for op in &mut self.requests {
            let parts = match &op.reply {
                Some(Reply::Increment(reply)) => &reply.parts[..],
                Some(Reply::Get(reply)) => &reply.parts,
                Some(Reply::TopK(reply)) => &reply.parts,
                _ => &[],
            };
            for part in parts.iter().filter(|part| part.applied_index > Index(0)) {
                let last = found.get(&part.shard).and_then(|replay| replay.entries.last()).map(|entry| entry.0);
                if last.is_none_or(|last| last < part.applied_index) {
                    return Err(format!("shard {}: acknowledged index {} is lost", part.shard, part.applied_index));
                }
                let known =
                    found.get(&part.shard).and_then(|replay| replay.namespaces.range(..=part.applied_index).last());
                if !is_local(&op.ask) && known.map_or(Revision(0), |(_, list)| list.revision) < op.cleared {
                    let (shard, index, cleared) = (part.shard, part.applied_index, op.cleared);
                    return Err(format!(
                        "shard {shard}: a request at {index} comes before {cleared}, which deleted keys"
                    ));
                }
            }
            check_totals(op, &totals)?;
            op.checked |= op.reply.is_some();
        }
        self.windows.values_mut().flatten().for_each(|answer| answer.checked = true);
        self.found = found;
        Ok(())
    }

    /// No increment is in the log more often than it was requested, and none that was refused.
    fn check_no_duplicates(&self, found: &BTreeMap<ShardId, Replay>) -> Result<(), String> {
        let mut allowed: BTreeMap<(NamespaceId, &[u8], Update, i64), usize> = BTreeMap::new();
        for op in &self.requests {
            let Some((items, update)) = op.ask.writes() else { continue };
            for (position, (key, delta)) in items.iter().enumerate() {
                let refused = match &op.reply {
                    Some(Reply::Error { code, .. }) => code.is_definite(),
                    Some(Reply::Increment(reply)) => reply
                        .outcomes
                        .get(position)
                        .and_then(|&outcome| ErrorCode::from_u8(outcome))
                        .is_some_and(|code| code.is_definite() && !depends_on_count(code)),
                    _ => false,
                };
                *allowed.entry((op.counters.namespace, key, update, *delta)).or_default() += usize::from(!refused);
            }
        }
        let changes = found.values().flat_map(Replay::own_changes);
        // What passes in a closed period changes nothing, however often it comes.
        for item in changes.filter_map(LoggedChange::applied).filter(|item| !item.is_sweep() && !item.is_closed) {
            match allowed.get_mut(&(item.table.namespace, &item.key[..], item.update, item.delta)) {
                Some(left) if *left > 0 => *left -= 1,
                _ => {
                    let asks = |op: &&ModelRequest| {
                        op.ask.writes().is_some_and(|(items, _)| items.contains(&(item.key.clone(), item.delta)))
                    };
                    let holds = |(index, changes): &(Index, Vec<LoggedChange>)| {
                        changes.iter().any(|change| change.applied() == Some(item)).then_some(*index)
                    };
                    let places: Vec<_> = found
                        .iter()
                        .map(|(shard, replay)| (*shard, replay.entries.iter().filter_map(holds).collect::<Vec<_>>()))
                        .collect();
                    let replies: Vec<_> = self.requests.iter().filter(asks).map(|op| &op.reply).collect();
                    return Err(format!(
                        "an increment was refused, but applied, or was applied twice: {item:?} in {places:?}, answered {replies:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_shard(
        &self,
        map: &FoundingMap,
        (shard, replay): (ShardId, &Replay),
        found: &BTreeMap<ShardId, Replay>,
        totals: &mut TopTotals,
        rows: &mut RowsChecks<'_>,
    ) -> Result<(), String> {
        let mut tables: BTreeMap<TableKey, ModelTable<'_>> = BTreeMap::new();
        let nothing = ModelTable::default();
        let mut times = ModelTimes::default();
        let mut outcomes: BTreeMap<LogPosition, LoggedResult<'_>> = BTreeMap::new();
        let mut reads: BTreeMap<Index, Vec<&ModelRequest>> = BTreeMap::new();
        for op in self.requests.iter().filter(|op| !op.checked) {
            // The gateway has answered such a scan by itself.
            if op.scanned.is_some() && !may_have_keys(map, shard, op.counters.namespace) {
                continue;
            }
            for index in read_points(op, shard) {
                reads.entry(index).or_default().push(op);
            }
        }
        for (index, changes) in &replay.entries {
            let time = replay.times.get(index).copied();
            let located = |what| format!("shard {shard} at {index}: {what}");
            tables.entry(TableKey::DEFAULT).or_default().begin_entry(time);
            for change in changes {
                let item = match change {
                    LoggedChange::Applied(item) => item,
                    LoggedChange::Emptied(table) => {
                        tables.remove(table);
                        continue;
                    }
                    LoggedChange::Divided(child) => {
                        tables.iter_mut().for_each(|(key, table)| table.divide(map, *child, key.namespace));
                        continue;
                    }
                    LoggedChange::IdsSwept(sweep) if !self.clocks.admits_id_sweep(sweep.time, sweep.jump) => {
                        return Err(located(format!("{sweep:?} lacks the cluster's time")));
                    }
                    LoggedChange::IdsSwept(sweep) => {
                        times.sweep(sweep);
                        tables.entry(sweep.table).and_modify(|table| table.ids.sweep(map, sweep));
                        continue;
                    }
                    LoggedChange::HoldsSwept(sweep) if !self.clocks.admits_second(sweep.time) => {
                        return Err(located(format!("{sweep:?} lacks the cluster's time")));
                    }
                    LoggedChange::HoldsSwept(sweep) => {
                        holds::sweep(map, sweep, tables.iter_mut().map(|(key, table)| (key, &mut table.ids)));
                        continue;
                    }
                    LoggedChange::HoldsEnded(table) => {
                        tables.entry(*table).and_modify(|table| table.ids.holds = holds::ModelHolds::default());
                        continue;
                    }
                    LoggedChange::Closed(table) if tables.get(table).is_some_and(|one| !one.ids.holds.is_empty()) => {
                        return Err(located(format!("{table:?} is closed, although it has holds that could settle")));
                    }
                    LoggedChange::Closed(_) => continue,
                    LoggedChange::WindowsReset(table) => {
                        tables.entry(*table).and_modify(|table| table.history.reset(&table.counts));
                        continue;
                    }
                };
                // A release creates no table, so it begins no window in one that is created later.
                let mut missing;
                let releases = item.event.as_ref().is_some_and(|event| event.action.releases());
                let table = if releases && !tables.contains_key(&item.table) {
                    missing = ModelTable::default();
                    &mut missing
                } else {
                    tables.entry(item.table).or_default()
                };
                table.begin_entry(time);
                let outcome = table.apply(item, &mut times, &self.clocks).map_err(located)?;
                let (count, held) = (table.state(&item.key).unwrap_or_default().count, table.ids.holds.held(&item.key));
                outcomes.insert((*index, item.position), LoggedResult { item, outcome, count, held });
            }
            rows.offer(shard, *index, &tables);
            let windows = self.windows.get(&(shard, *index)).map_or(&[][..], |windows| windows);
            for answer in windows.iter().filter(|answer| !answer.checked) {
                let ModelTable { counts, history, .. } = tables.get(&answer.asked.table).unwrap_or(&nothing);
                history.check_shard(answer, counts).map_err(located)?;
            }
            for answer in self.ranges.get(&(shard, *index)).into_iter().flatten() {
                let table = TableKey::from(answer.request.table);
                let cleared =
                    replay.namespaces.range(..=index).last().and_then(|(_, list)| list.cleared(table.namespace));
                let next =
                    tables.iter().find(|(other, one)| **other > table && !one.counts.is_empty()).map(|(next, _)| *next);
                let state = tables.get(&table).unwrap_or(&nothing);
                let check = |shown: &ModelTable<'_>| answer.check(map, shown, cleared.unwrap_or_default(), next);
                self.check_shown(state, answer.clocks, check).map_err(located)?;
                answer.check_ids(map, &state.ids, found).map_err(located)?;
            }
            for op in reads.remove(index).unwrap_or_default() {
                let key = TableKey { namespace: op.counters.namespace, period: op.counters.period.unwrap_or(0) };
                let table = tables.get(&key).unwrap_or(&nothing);
                check_freshness(map, op, shard, *index)?;
                series::check(op, shard, &tables).map_err(located)?;
                let answers: Vec<_> = windows.iter().filter(|answer| answer.asked.table == key).collect();
                let check = |shown: &ModelTable<'_>| self.check_read(map, op, (shard, table), shown, &answers);
                let shown = self.check_shown(table, op.clocks, check).map_err(located)?;
                let sums = totals.entry(op.mark).or_insert(Some(Default::default()));
                *sums = sums.zip(shown).map(|(sums, shown)| (sums.0 + shown.0, sums.1 + shown.1));
            }
        }
        for op in self.requests.iter().filter(|op| !op.checked) {
            check_increments(map, op, (shard, replay.origin), &outcomes)?;
        }
        Ok(())
    }

    /// A read must fit a table, or the table without the keys that a store has hidden. Returns the totals of
    /// what it fits, unless these are ambiguous.
    fn check_shown(
        &self,
        table: &ModelTable<'_>,
        clocks: Option<TimeSpan>,
        check: impl Fn(&ModelTable<'_>) -> Result<(), String>,
    ) -> Result<Option<(Totals, u64)>, String> {
        let fit = |shown: &ModelTable<'_>| check(shown).map(|()| (shown.totals(), shown.deadlines.len() as u64));
        let whole = fit(table);
        let parts = self.clocks.hidden(clocks).filter_map(|until| fit(&table.without_due(until)?).ok());
        let fits: Vec<_> = whole.iter().copied().chain(parts).collect();
        match fits.split_first() {
            Some((first, others)) => Ok(others.iter().all(|other| other == first).then_some(*first)),
            None => whole.map(Some),
        }
    }

    /// Checks a read against the keys that are `shown` of a table of one shard. `windows` are the shard's answers about that table in this state.
    fn check_read(
        &self,
        map: &FoundingMap,
        op: &ModelRequest,
        (shard, table): (ShardId, &ModelTable<'_>),
        shown: &ModelTable<'_>,
        windows: &[&ShardWindow],
    ) -> Result<(), String> {
        let ModelTable { counts, deadlines, .. } = shown;
        if let (ClientRequest::TopK { k, local: false }, Some(Reply::TopK(reply))) = (&op.ask, &op.reply)
            && is_keys_only(*k)
        {
            check_none_due(reply.keys.iter().filter_map(|key| deadlines.get(key).copied()), op.clocks)?;
        } else if !is_local(&op.ask)
            && !matches!(op.ask, ClientRequest::Get { .. } | ClientRequest::Lookup { .. } | ClientRequest::Scan(_))
        {
            check_none_due(deadlines.values().copied(), op.clocks)?;
        }
        match (&op.ask, &op.reply) {
            (ClientRequest::Get { keys, local }, Some(Reply::Get(reply))) => {
                for position in part_positions(&reply.parts, &reply.order, shard) {
                    if !owns(map, shard, op.counters.namespace, &keys[position]) {
                        return Err("a key of another shard was read".into());
                    }
                    check_get((reply, position), shown.state(&keys[position]), *local, op.clocks)?;
                }
                Ok(())
            }
            (ClientRequest::Lookup { keys, ids }, Some(Reply::Get(reply))) => {
                part_positions(&reply.parts, &reply.order, shard).into_iter().try_for_each(|position| {
                    // The reply to a lookup has no deadlines.
                    let stored = shown.state(&keys[position]);
                    check_get((reply, position), stored.map(|state| state.count.into()), false, op.clocks)?;
                    check_none_due(stored.and_then(|state| state.deadline), op.clocks)?;
                    check_lookup((reply, position), (&keys[position], &ids[position]), &table.ids)
                })
            }
            (ClientRequest::TopK { k, .. }, Some(Reply::TopK(reply))) => check_top(*k as usize, reply, shard, counts),
            (ClientRequest::TopRecent { k, .. }, Some(Reply::TopK(reply))) => {
                let own = reply.parts.iter().find(|part| part.shard == shard).map_or(0, |part| part.keys);
                table.history.check_merged(reply, (*k as usize, own as usize), windows, !self.has_times, &table.counts)
            }
            (ClientRequest::Scan(scan), Some(Reply::Scan(_))) => {
                let whole = op.scanned.as_ref().ok_or("a scan that is not whole")?;
                let mut shown: Vec<(&[u8], i64)> = whole.keys.iter().zip(whole.counts.iter().copied()).collect();
                shown.sort_unstable();
                let matching = counts.iter().filter(|(key, _)| key.starts_with(prefix_of_scan(scan.scan)));
                if !shown.iter().copied().eq(matching.map(|(key, count)| (*key, *count))) {
                    return Err(format!("a scan shows {shown:?}, the log says {counts:?}"));
                }
                check_column(&whole.keys, &whole.deadlines, deadlines, op.clocks)
            }
            _ => Err("an answer of another kind than its request".into()),
        }
    }
}

/// The totals of a TopK are the sums over its shards.
fn check_totals(op: &ModelRequest, totals: &TopTotals) -> Result<(), String> {
    let (ClientRequest::TopK { .. }, Some(Reply::TopK(reply))) = (&op.ask, &op.reply) else { return Ok(()) };
    match ((reply.totals, reply.expiring), totals.get(&op.mark).and_then(Option::as_ref)) {
        (shown, Some(logged)) if shown != *logged => {
            Err(format!("a TopK has the totals {shown:?}, the log says {logged:?}"))
        }
        _ => Ok(()),
    }
}

/// A shard applies only increments of keys in its range.
fn check_owner(map: &FoundingMap, shard: ShardId, replay: &Replay) -> Result<(), String> {
    let mut applied = replay.own_changes().filter_map(LoggedChange::applied);
    match applied.find(|item| !owns(map, shard, item.table.namespace, &item.key)) {
        Some(item) => Err(format!("shard {shard} has applied an increment of another shard: {item:?}")),
        None => Ok(()),
    }
}

/// Clients add up the increments of the resolved parts. The sum must be what all shards have applied.
fn check_resolved_sum(
    number: RequestKey,
    parts: &[ResolvedPart],
    found: &BTreeMap<ShardId, Replay>,
) -> Result<(), String> {
    let applied = found.values().flat_map(Replay::own_changes).filter_map(LoggedChange::applied);
    let logged = applied.filter(|item| item.number == Some(number)).count();
    let sum: u32 = parts.iter().filter(|part| part.resolution == Resolution::Applied).map(|part| part.increments).sum();
    match sum as usize == logged {
        true => Ok(()),
        false => Err(format!("{number:?} was resolved to {parts:?}, and the logs have {logged} of its increments")),
    }
}

/// A resolution must agree with the log.
fn check_resolved(number: RequestKey, part: &ResolvedPart, replay: Option<&Replay>) -> Result<(), String> {
    let request_outcome = replay.and_then(|replay| replay.request_outcomes.get(&number)).copied();
    let agrees = match part.resolution {
        Resolution::Applied => {
            let is_reported_here = replay.is_some_and(|replay| part.applied_index > replay.reported_elsewhere_up_to);
            matches!(request_outcome, Some(ReplayOutcome::Applied { index, first_position, increments })
                if (index, first_position) == (part.applied_index, part.first_position)
                    && part.increments == if is_reported_here { increments } else { 0 }
                    && part.overflowed <= part.increments)
        }
        Resolution::Fenced => request_outcome == Some(ReplayOutcome::Fenced),
        Resolution::Forgotten => true,
    };
    if agrees { Ok(()) } else { Err(format!("{number:?} was resolved to {part:?}, the log says {request_outcome:?}")) }
}

fn read_points(op: &ModelRequest, shard: ShardId) -> Vec<Index> {
    let parts = match &op.reply {
        Some(Reply::Get(reply)) => &reply.parts,
        Some(Reply::TopK(reply)) => &reply.parts,
        Some(Reply::Scan(_)) => {
            let whole = op.scanned.iter().filter(|whole| whole.shard == shard);
            return whole.map(|whole| whole.applied_index).collect();
        }
        _ => return Vec::new(),
    };
    parts.iter().filter(|part| part.shard == shard).map(|part| part.applied_index).collect()
}

fn is_local(ask: &ClientRequest) -> bool {
    matches!(
        ask,
        ClientRequest::Get { local: true, .. }
            | ClientRequest::TopK { local: true, .. }
            | ClientRequest::TopRecent { local: true, .. }
    )
}

/// A linearizable read must see what was acknowledged before it.
fn check_freshness(map: &FoundingMap, op: &ModelRequest, shard: ShardId, index: Index) -> Result<(), String> {
    if !is_local(&op.ask) && of_relatives(map, shard, &op.acked_up_to).any(|acked_up_to| index < acked_up_to.0) {
        return Err(format!("shard {shard}: a read at {index} does not see what was acknowledged before it"));
    }
    Ok(())
}

/// Of the keys in a TopK answer, those of one shard must be the shard's highest, in order and with the right counts. No
/// key that is missing may rank before the last one of the answer.
fn check_top(k: usize, reply: &TopKReply, shard: ShardId, state: &BTreeMap<&[u8], i64>) -> Result<(), String> {
    let mut expected: Vec<(i64, &[u8])> = state.iter().map(|(key, count)| (*count, *key)).collect();
    expected.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(b.1)));
    let all: Vec<(i64, &[u8])> = reply.counts.iter().copied().zip(reply.keys.iter()).collect();
    let own: Vec<(i64, &[u8])> = all.iter().filter(|(_, key)| state.contains_key(key)).copied().collect();
    let wrong = |what: &str| Err(format!("TopK {what}"));
    if !all.is_sorted_by(|a, b| (b.0, a.1) < (a.0, b.1)) || all.len() > k {
        return wrong("is out of order or too long");
    }
    let claimed = reply.parts.iter().find(|part| part.shard == shard).map_or(0, |part| part.keys);
    if own.len() != claimed as usize || own[..] != expected[..own.len()] {
        return wrong("has other keys or counts than the log");
    }
    let next = expected.get(own.len());
    let missing = match (next, all.last()) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(next), Some(last)) => all.len() < k || (last.0, next.1) < (next.0, last.1),
    };
    if missing { wrong("lacks a key") } else { Ok(()) }
}

/// `origin` is the split entry of the shard's parent.
fn check_increments(
    map: &FoundingMap,
    op: &ModelRequest,
    (shard, origin): (ShardId, Index),
    outcomes: &BTreeMap<LogPosition, LoggedResult<'_>>,
) -> Result<(), String> {
    let (Some((items, _)), Some(Reply::Increment(reply))) = (op.ask.writes(), &op.reply) else { return Ok(()) };
    let want_values = matches!(
        op.ask,
        ClientRequest::Increment { want_values: true, .. } | ClientRequest::Events { .. } | ClientRequest::Holds { .. }
    );
    let Some(part) = reply.parts.iter().find(|part| part.shard == shard && part.applied_index > Index(0)) else {
        return Ok(());
    };
    let index = part.applied_index;
    if of_relatives(map, shard, &op.acked_up_to).any(|acked_up_to| (index, part.first_position) < *acked_up_to) {
        return Err(format!("shard {shard}: an increment at {index} lies before what was acknowledged before it"));
    }
    // An ancestor has applied the part, together with keys that other shards have now.
    let is_foreign = |point: &LogPosition| {
        index <= origin
            && outcomes
                .get(point)
                .is_some_and(|LoggedResult { item, .. }| !owns(map, shard, item.table.namespace, &item.key))
    };
    let points = (part.first_position..).map(|position| (index, position)).filter(|point| !is_foreign(point));
    for (position, point) in part_positions(&reply.parts, &reply.order, shard).into_iter().zip(points) {
        let (key, delta) = &items[position];
        match outcomes.get(&point) {
            Some(result @ LoggedResult { item: logged, .. })
                if (&logged.key, logged.delta) == (key, *delta) && op.counters.include(logged.table) =>
            {
                check_logged(op, position, logged)?;
                result
                    .check(reply, position, want_values)
                    .map_err(|what| format!("shard {shard} at {point:?}: {what}"))?;
                if let Some((time, clocks)) = logged.millis.zip(op.clocks).filter(|(time, all)| !all.contains(*time)) {
                    return Err(format!(
                        "shard {shard} at {point:?} has the time {time}; the clocks showed {clocks:?}"
                    ));
                }
            }
            other => {
                let what = (key, delta, &reply);
                return Err(format!("shard {shard} at {point:?}: {what:?} was acknowledged, the log says {other:?}"));
            }
        }
    }
    Ok(())
}

/// The answer to each increment, by its position in the request.
fn key_answers(reply: &IncrementReply) -> BTreeMap<usize, KeyAnswer> {
    let mut answers = BTreeMap::new();
    for part in &reply.parts {
        for position in part_positions(&reply.parts, &reply.order, part.shard) {
            let point = (part.applied_index, part.first_position);
            let value = reply.values.get(position).copied();
            let others = [reply.capped_counts.get(position).copied().unwrap_or(0), reply.held(position)];
            answers.insert(position, (point, reply.outcome(position), value, reply.operation(position), others));
        }
    }
    answers
}

/// Whether two replies are equal, except that a shard may have been split in between.
fn is_same_answer(one: &IncrementReply, other: &IncrementReply) -> bool {
    key_answers(one) == key_answers(other) && (one.limit, &one.values) == (other.limit, &other.values)
}

/// Whether an outcome says that an entry has decided about the key, and something else was done than asked for.
fn depends_on_count(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Overflow | ErrorCode::OutOfBounds | ErrorCode::NoKey) || is_of_a_copy(code)
}

/// Whether an outcome says that the id of an event was known, or may have been.
fn is_of_a_copy(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Duplicate | ErrorCode::RefusedBefore | ErrorCode::OtherDelta | ErrorCode::TooOld)
}

/// Positions in the request of the keys that belong to a shard.
fn part_positions(parts: &[dkc_wire::client::Part], order: &[u32], shard: ShardId) -> Vec<usize> {
    let mut start = 0;
    for part in parts {
        let end = start + part.keys as usize;
        if part.shard == shard {
            let position = |offset: usize| if order.is_empty() { offset } else { order[offset] as usize };
            return (start..end).map(position).collect();
        }
        start = end;
    }
    Vec::new()
}
