//! Replays the log: what each entry did, by rules that are implemented a second time and as simply as possible.
//!
//! This shares nothing with the engine but the encoding of entries and the cluster state. Its sessions are maps that
//! never forget. So it still knows what the engine may drop (outcomes that the client has acknowledged, and the
//! deduplication tables of expired sessions), and notices if such a request is applied a second time.

use std::collections::{BTreeMap, BTreeSet};

use super::deadlines::fingerprint;
use super::events::LoggedEvent;
use super::tables::{ReplayTables, Stage};
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::Encode;
use dkc_cluster::state::ClusterCommand;
use dkc_engine::sessions::ended::SessionRange;
use dkc_engine::sessions::registry::name_version;
use dkc_engine::store::command::{self, Batch, Command, CommandPart, HoldSweep, IdSweep, MetaPart};
use dkc_engine::store::meta::MetaShard;
use dkc_types::cluster::ClusterChange;
use dkc_types::ids::{
    FormatLevel, Index, NameVersion, OpeningId, Sequence, SessionEpoch, SessionId, ShardId, UnixMillis, UnixSeconds,
};
use dkc_types::namespace::{Limit, NamespaceList, TableKey};
use dkc_types::operation::{Case, Operation, OperationKind};
use dkc_types::session::{RequestSeq, SavedName, namespace_of_session};
use dkc_types::throttle::Throttle;
use dkc_types::update::{Bounds, OwnBound, Update};
use dkc_wal::Record;
use dkc_wire::calls::backups::RestoreNames;
use dkc_wire::calls::{AnyControl, Payload};

/// A request of a session: its idempotency key.
pub(super) type RequestKey = (SessionId, Sequence);

/// An increment or another update that an entry applied, or refused because of the key's count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AppliedIncrement {
    /// Its position in the entry.
    pub(super) position: u32,
    /// The counters.
    pub(super) table: TableKey,
    pub(super) key: Vec<u8>,
    pub(super) update: Update,
    /// The bounds of its namespace, if they apply.
    pub(super) bounds: Bounds,
    /// Whether a cap at those bounds leaves a count that is beyond them.
    pub(super) keeps_excess: bool,
    /// Whether it follows the rule of format level 13: a cap keeps to the direction of its delta, a set sees holds, and a
    /// refused increment with a TTL starts its window.
    pub(super) has_rule_13: bool,
    /// Whether it follows the rules of format level 14: a refusal starts no window and ends no hold, and a short id TTL
    /// flags no key.
    pub(super) has_rule_14: bool,
    /// Whether a refusal reports its limit.
    reports_limit: bool,
    /// The end of its period, or of the first slot of a calendar period.
    period_end: Option<UnixSeconds>,
    /// For a conditional operation, the hash of its cases.
    pub(super) delta: i64,
    /// The cases, if it is a conditional operation.
    pub(super) cases: Option<Vec<Case>>,
    /// The throttle, if it is one. Then it has no cases.
    pub(super) throttle: Option<Throttle>,
    /// Whether the bucket of the throttle stores its rate.
    pub(super) stores_rate: bool,
    /// Its event id. A duplicate is in the log like any other event.
    pub(super) event: Option<LoggedEvent>,
    /// The time by which its entry deletes due keys.
    pub(super) millis: Option<UnixMillis>,
    /// The request that it belongs to, if that has a sequence number.
    pub(super) number: Option<RequestKey>,
    /// Whether its period is closed. Then it is an event, or an operation that only reads.
    pub(super) is_closed: bool,
    /// Whether that closing is incomplete, so that a live hold can settle.
    pub(super) is_closing: bool,
}

impl AppliedIncrement {
    /// What it does to a key with this count: the bounds of the namespace allow a step towards them.
    pub(super) fn update_of(&self, count: i64) -> Update {
        match self.update_in_any_direction(count) {
            // A bound that the count has passed in the direction of the step is where the count is.
            Update::Saturate(bounds) if self.has_rule_13 && self.delta > 0 && count > bounds.maximum => {
                Update::Saturate((bounds.minimum..=count).into())
            }
            Update::Saturate(bounds) if self.has_rule_13 && self.delta < 0 && count < bounds.minimum => {
                Update::Saturate((count..=bounds.maximum).into())
            }
            update => update,
        }
    }

    /// The limit that its refusal reports: its own bounds, and those of the namespace for the rest.
    pub(super) fn limit(&self) -> Option<Limit> {
        let Bounds { minimum: lowest, maximum: highest } = self.bounds;
        let bounds = match self.update {
            Update::AddWithin(own) | Update::Saturate(own) => own,
            Update::AddInheriting(OwnBound::Minimum(own)) => (own..=highest).into(),
            Update::AddInheriting(OwnBound::Maximum(own)) => (lowest..=own).into(),
            Update::SaturateInheriting(OwnBound::Minimum(own)) => (own.min(highest)..=highest).into(),
            Update::SaturateInheriting(OwnBound::Maximum(own)) => (lowest..=own.max(lowest)).into(),
            _ => self.bounds,
        };
        (self.reports_limit && bounds != Bounds::NONE).then_some(Limit { bounds, resets_at: self.period_end })
    }

    fn update_in_any_direction(&self, count: i64) -> Update {
        let Bounds { minimum, maximum } = self.bounds;
        if let Some(own) = self.update.own_bound() {
            return self.inheriting(own, count);
        }
        match self.bounds {
            Bounds::NONE => self.update,
            _ if count > maximum && self.delta < 0 => Update::AddWithin(Bounds { minimum, maximum: count }),
            _ if count < minimum && self.delta > 0 => Update::AddWithin(Bounds { minimum: count, maximum }),
            bounds => Update::AddWithin(bounds),
        }
    }

    /// The update with the bounds that it inherits. It shares no code with the shard.
    fn inheriting(&self, own: OwnBound, count: i64) -> Update {
        let Bounds { mut minimum, mut maximum } = self.bounds;
        if self.keeps_excess && self.update.saturates() {
            (minimum, maximum) = (minimum.min(count), maximum.max(count));
        }
        let lowest = if self.delta > 0 { i64::MIN } else { minimum };
        let highest = if self.delta < 0 { i64::MAX } else { maximum };
        match (own, self.update.saturates()) {
            (OwnBound::Neither, true) => Update::Saturate((minimum..=maximum).into()),
            (OwnBound::Minimum(own), true) => Update::Saturate((own.min(maximum)..=maximum).into()),
            (OwnBound::Maximum(own), true) => Update::Saturate((minimum..=own.max(minimum)).into()),
            (OwnBound::Neither, false) => Update::AddWithin((lowest..=highest).into()),
            (OwnBound::Minimum(own), false) => Update::AddWithin((own..=highest).into()),
            (OwnBound::Maximum(own), false) => Update::AddWithin((lowest..=own).into()),
            _ => panic!("the model does not know {own:?}"),
        }
    }
}

/// What an entry did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LoggedChange {
    Applied(AppliedIncrement),
    /// All keys are gone: the namespace was dropped or cleared, or the period is too old.
    Emptied(TableKey),
    /// The time windows of a table have forgotten all increases.
    WindowsReset(TableKey),
    /// Expired event ids are forgotten.
    IdsSwept(IdSweep),
    /// Due holds end.
    HoldsSwept(HoldSweep),
    /// A forced closing ends all holds of a table.
    HoldsEnded(TableKey),
    /// The closing of a table is complete.
    Closed(TableKey),
    /// The shard was split, and only the keys of this child are left.
    Divided(ShardId),
}

impl LoggedChange {
    /// The increment, if it is one.
    pub(super) fn applied(&self) -> Option<&AppliedIncrement> {
        match self {
            LoggedChange::Applied(applied) => Some(applied),
            _ => None,
        }
    }
}

/// What became of a request in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplayOutcome {
    Applied { index: Index, first_position: u32, increments: u32 },
    Fenced,
}

/// The replayed log of one shard. That of a child begins with all that its ancestors did, also to keys of other shards.
#[derive(Clone, Debug, Default)]
pub(super) struct Replay {
    /// The split entry of its parent; 0 for a founding shard.
    pub(super) origin: Index,
    /// Resolve reports no increments for requests up to this entry, because another shard reports them.
    pub(super) reported_elsewhere_up_to: Index,
    /// What each entry did.
    pub(super) entries: Vec<(Index, Vec<LoggedChange>)>,
    /// Which list of namespaces the shard knows from an entry on.
    pub(super) namespaces: BTreeMap<Index, NamespaceList>,
    tables: ReplayTables,
    /// When entries were written, by their leader's clock.
    pub(super) times: BTreeMap<Index, UnixSeconds>,
    /// The outcome of every request that was ever decided in this shard.
    pub(super) request_outcomes: BTreeMap<RequestKey, ReplayOutcome>,
    /// Copies that were not applied because the request had been applied before.
    pub(super) repeats: u64,
    /// Copies that were not applied because their session had expired or ended.
    pub(super) expired: u64,
    expired_up_to: SessionId,
    /// Sessions that have ended before they expired.
    ended: BTreeSet<SessionRange>,
    epochs: BTreeMap<SessionId, SessionEpoch>,
    acked_up_to: BTreeMap<SessionId, Sequence>,
}

impl Replay {
    /// What the shard did itself, without the entries of its ancestors.
    pub(super) fn own_changes(&self) -> impl Iterator<Item = &LoggedChange> {
        self.entries.iter().filter(|(index, _)| *index > self.origin).flat_map(|(_, changes)| changes)
    }

    /// The beginning of a child. The split entry has this index.
    fn child(&self, map: &FoundingMap, shard: ShardId, index: Index) -> Replay {
        let mut child = Replay { origin: index, repeats: 0, expired: 0, ..self.clone() };
        child.entries.push((index, vec![LoggedChange::Divided(shard)]));
        if map.is_upper_child(shard) {
            child.reported_elsewhere_up_to = index;
        }
        child
    }

    /// Whether each entry with increments has a time.
    pub(super) fn has_times(&self) -> bool {
        let has_time = |(index, items): &(Index, Vec<LoggedChange>)| {
            items.iter().all(|item| item.applied().is_none()) || self.times.contains_key(index)
        };
        self.entries.iter().all(has_time)
    }

    /// Whether a request of this session holder is admitted. It may also acknowledge earlier answers.
    fn admits(&mut self, session: SessionId, epoch: SessionEpoch, acked_up_to: Sequence) -> bool {
        if session <= self.expired_up_to || self.ended.iter().any(|(first, last)| (first..=last).contains(&&session)) {
            self.expired += 1;
            return false;
        }
        let newest = self.epochs.entry(session).or_default();
        if epoch < *newest {
            return false;
        }
        *newest = epoch;
        let acked = self.acked_up_to.entry(session).or_default();
        *acked = (*acked).max(acked_up_to);
        true
    }

    /// Whether the shard still has the answer to a request that it has applied.
    fn has_answer(&self, stamp: &RequestSeq) -> bool {
        let is_acked = self.acked_up_to.get(&stamp.session).is_some_and(|acked| stamp.sequence <= *acked);
        let outcome = self.request_outcomes.get(&(stamp.session, stamp.sequence));
        !is_acked && matches!(outcome, Some(ReplayOutcome::Applied { .. }))
    }

    fn applies(&mut self, stamp: &RequestSeq, request_outcome: ReplayOutcome) -> bool {
        let number = (stamp.session, stamp.sequence);
        if !self.admits(stamp.session, stamp.epoch, stamp.acked_up_to)
            || stamp.sequence <= self.acked_up_to[&stamp.session]
        {
            return false;
        }
        if self.request_outcomes.contains_key(&number) {
            self.repeats += 1;
            return false;
        }
        self.request_outcomes.insert(number, request_outcome);
        true
    }

    /// The shard learns a list of namespaces.
    fn learn(&mut self, index: Index, list: NamespaceList, time: Option<UnixSeconds>) -> Vec<LoggedChange> {
        let before = self.tables.stages();
        let mut changes = Vec::from_iter(self.tables.learn(list.clone(), time).into_iter().map(LoggedChange::Emptied));
        changes.extend(self.tables.stages().into_iter().filter_map(|(table, stage)| match (before[&table], stage) {
            (_, Stage::Forced) => Some(LoggedChange::HoldsEnded(table)),
            (Stage::Closing, Stage::Closed) => Some(LoggedChange::Closed(table)),
            _ => None,
        }));
        if list.revision == self.tables.revision() {
            self.namespaces.insert(index, list);
        }
        changes
    }

    fn batch(&mut self, index: Index, mut batch: Batch<'_>) -> Result<(), String> {
        self.times.extend(batch.time.map(|time| (index, time)));
        let mut items: Vec<_> = self.tables.expire(batch.time).into_iter().map(LoggedChange::Emptied).collect();
        let (mut position, millis) = (0, batch.millis);
        let text = |error: command::CommandError| error.to_string();
        while let Some(part) = batch.next_part().map_err(text)? {
            match part {
                CommandPart::Increments { scope, rule, count, stamped, cases: lists, events } => {
                    let (update, level) = (rule.update, rule.level.0);
                    let request_outcome = ReplayOutcome::Applied { index, first_position: position, increments: count };
                    let was_applied = stamped.is_some_and(|stamped| self.has_answer(&stamped.stamp));
                    let lacks_time =
                        (lists.is_some() && !batch.applies_operations) || (events.is_some() && batch.time.is_none());
                    let stage = self.tables.stage(scope.table_key());
                    let is_closed = stage != Stage::Open;
                    let is_too_late = is_closed && events.is_none() && !only_reads(batch, count, lists)?;
                    let is_refused = !was_applied
                        && (lacks_time || is_too_late || !self.tables.admit(scope, rule.level, batch.time));
                    let applies =
                        !is_refused && stamped.is_none_or(|stamped| self.applies(&stamped.stamp, request_outcome));
                    let table = scope.table_key();
                    let overrides_both = matches!(update, Update::AddWithin(_) | Update::Saturate(_));
                    let is_bounded = rule.inherits() && !overrides_both;
                    let bounds = if is_bounded { self.tables.bounds(scope.namespace) } else { Bounds::NONE };
                    if applies && events.is_none_or(|events| !events.action.releases()) {
                        items.extend(self.tables.enter(scope, batch.time).into_iter().map(LoggedChange::Emptied));
                    }
                    let number = stamped.map(|stamped| (stamped.stamp.session, stamped.stamp.sequence));
                    let list = self.namespaces.values().next_back();
                    let cleared = list.and_then(|list| list.cleared(scope.namespace)).unwrap_or_default();
                    let mut events = events.into_iter().flat_map(|events| {
                        let (action, ttl_seconds) = (events.action, events.ttl_seconds);
                        let event = move |(nth, digest)| LoggedEvent {
                            action,
                            digest,
                            ttl_seconds,
                            rule: events.rule,
                            time: events.time(nth),
                            cleared,
                        };
                        events.digests().enumerate().map(event)
                    });
                    let stores_rate = lists.is_some_and(command::CaseLists::stores_rates);
                    let mut lists = lists.map(command::CaseLists::reader);
                    for _ in 0..count {
                        let one = batch.next_increment(0).map_err(text)?;
                        if applies {
                            let operation = lists.as_mut().map(|lists| lists.read(one.delta));
                            let operation = operation.transpose().map_err(text)?;
                            let (cases, throttle) = match operation.map(Operation::kind) {
                                Some(OperationKind::Cases(cases)) => (Some(cases.to_vec()), None),
                                Some(OperationKind::Throttle(throttle)) => (None, Some(throttle)),
                                None => (None, None),
                            };
                            let applied = AppliedIncrement {
                                position,
                                table,
                                key: one.key.to_vec(),
                                update,
                                bounds,
                                keeps_excess: level >= 12,
                                has_rule_13: level >= 13,
                                has_rule_14: level >= 14,
                                reports_limit: level >= 4,
                                period_end: scope.periods.map(|periods| periods.start(scope.period + 1)),
                                delta: operation.map_or(one.delta, fingerprint),
                                cases,
                                throttle,
                                stores_rate,
                                event: events.next(),
                                millis,
                                number,
                                is_closed,
                                is_closing: stage == Stage::Closing,
                            };
                            items.push(LoggedChange::Applied(applied));
                        }
                        position += 1;
                    }
                }
                CommandPart::Call(encoded) => {
                    if let AnyControl::ResetWindows(call) = decode_call(encoded)? {
                        let tables = call.namespaces.iter().map(|&namespace| TableKey { namespace, period: 0 });
                        items.extend(tables.map(LoggedChange::WindowsReset));
                    }
                }
                CommandPart::Namespaces(encoded) => {
                    let list = NamespaceList::decode(encoded).map_err(|error| error.to_string())?;
                    items.extend(self.learn(index, list, batch.time));
                }
                CommandPart::Attach { session, epoch } => {
                    self.admits(session, epoch, Sequence(0));
                }
                CommandPart::Resolve(stamp) => {
                    if self.admits(stamp.session, stamp.epoch, Sequence(0))
                        && stamp.sequence > self.acked_up_to[&stamp.session]
                    {
                        self.request_outcomes.entry((stamp.session, stamp.sequence)).or_insert(ReplayOutcome::Fenced);
                    }
                }
            }
        }
        self.entries.push((index, items));
        Ok(())
    }
}

/// Replays the logs of all stores.
///
/// # Errors
/// An entry cannot be read, or the meta shard's log breaks a rule.
pub(super) fn replay_logs(map: &FoundingMap, records: &[Record]) -> Result<BTreeMap<ShardId, Replay>, String> {
    let (found, meta) = replay_entries(map, records)?;
    meta.check()?;
    Ok(found)
}

/// Replays entries of one counting shard and of its ancestors. They may end before the shard begins.
pub(super) fn replay_shard(map: &FoundingMap, shard: ShardId, entries: &[Record]) -> Result<Replay, String> {
    let (mut found, _) = replay_entries(map, entries)?;
    Ok(std::iter::once(shard).chain(map.ancestors_of(shard)).find_map(|one| found.remove(&one)).unwrap_or_default())
}

fn replay_entries(map: &FoundingMap, records: &[Record]) -> Result<(BTreeMap<ShardId, Replay>, ReplayMeta), String> {
    let mut found: BTreeMap<ShardId, Replay> = BTreeMap::new();
    let mut meta = ReplayMeta::default();
    for record in records {
        let Record::Entry { shard, index, payload, .. } = record else { continue };
        match command::decode(payload).map_err(|error| error.to_string())? {
            Command::Batch(batch) => found.entry(*shard).or_default().batch(*index, batch)?,
            Command::Expire(expired_up_to) => {
                let replay = found.entry(*shard).or_default();
                replay.expired_up_to = replay.expired_up_to.max(expired_up_to);
                replay.entries.push((*index, Vec::new()));
                meta.announced_expired.insert(expired_up_to);
            }
            Command::Ended(ranges) => {
                let replay = found.entry(*shard).or_default();
                replay.ended.extend(&ranges);
                replay.entries.push((*index, Vec::new()));
                meta.announced_ended.extend(ranges);
            }
            Command::Periods(expired) => {
                let replay = found.entry(*shard).or_default();
                let gone = replay.tables.delete(&expired)?;
                replay.entries.push((*index, gone.into_iter().map(LoggedChange::Emptied).collect()));
            }
            Command::IdSweep(sweep) => {
                found.entry(*shard).or_default().entries.push((*index, vec![LoggedChange::IdsSwept(sweep)]));
            }
            Command::HoldSweep(sweep) => {
                found.entry(*shard).or_default().entries.push((*index, vec![LoggedChange::HoldsSwept(sweep)]));
            }
            Command::Split => {
                let parent = found.entry(*shard).or_default();
                let children = map.children_of(*shard).ok_or_else(|| format!("shard {shard} cannot be split"))?;
                let children = children.map(|child| (child, parent.child(map, child, *index)));
                parent.entries.push((*index, Vec::new()));
                found.extend(children);
            }
            Command::Meta(batch) => meta.batch(batch)?,
            Command::NoOp | Command::Configuration | Command::Check(_) if *shard != ShardId::META => {
                found.entry(*shard).or_default().entries.push((*index, Vec::new()));
            }
            Command::NoOp | Command::Configuration | Command::Check(_) | Command::Map(_) => {}
        }
    }
    Ok((found, meta))
}

/// Whether the next `count` items of a batch are operations whose cases leave their keys as they are.
fn only_reads(mut batch: Batch<'_>, count: u32, lists: Option<command::CaseLists<'_>>) -> Result<bool, String> {
    let Some(mut lists) = lists.map(command::CaseLists::reader) else { return Ok(false) };
    let text = |error: command::CommandError| error.to_string();
    (0..count).try_fold(true, |so_far, _| {
        let operation = lists.read(batch.next_increment(0).map_err(text)?.delta).map_err(text)?;
        Ok(so_far && matches!(operation, Operation::Cases(cases) if cases.iter().all(Case::is_read)))
    })
}

fn decode_call(encoded: &[u8]) -> Result<AnyControl, String> {
    Payload::decode(encoded).map_err(|error| error.to_string())
}

/// How many openings a name remembers.
const NAME_OPENINGS: usize = 4;

/// The sessions according to the meta shard's log.
#[derive(Debug, Default)]
struct ReplayMeta {
    /// Only for its cluster state, which tells when a clear begins and ends.
    engine: MetaShard,
    clears_end_names: bool,
    /// The last session that was opened.
    last: u64,
    expired_up_to: SessionId,
    /// Sessions that have not ended, and whether closing a session ends it.
    open: BTreeSet<SessionId>,
    ends_when_closed: bool,
    names: BTreeMap<Vec<u8>, ReplayName>,
    /// Openings that no name remembers. Copies of them open nothing.
    former_openings: BTreeSet<OpeningId>,
    /// Up to which sessions the shards have expired.
    announced_expired: BTreeSet<SessionId>,
    /// The other sessions that the shards refuse because they have ended.
    announced_ended: BTreeSet<SessionRange>,
}

/// A session name, and the last session that had it.
#[derive(Debug, Default)]
struct ReplayName {
    session: SessionId,
    epoch: u32,
    closed: bool,
    tracks_input: bool,
    progress: Sequence,
    /// Whether the whole input of the named job was counted.
    complete: bool,
    openings: Vec<OpeningId>,
}

impl ReplayName {
    fn version(&self) -> (SessionId, NameVersion) {
        let opening = self.openings.last().copied().unwrap_or_default();
        (self.session, name_version((self.session, SessionEpoch(self.epoch)), self.closed, opening))
    }
}

impl ReplayMeta {
    fn batch(&mut self, mut batch: command::MetaBatch<'_>) -> Result<(), String> {
        while let Some(part) = batch.next_part().map_err(|error| error.to_string())? {
            match part {
                MetaPart::Open { name: &[], .. } => drop(self.open_unnamed()),
                MetaPart::Open { name, opening, tracks_input } => self.open_named(name, opening, tracks_input),
                MetaPart::Close { session, epoch, .. } if !self.ends_when_closed => {
                    if let Some((_, name)) = self.holder(session, epoch) {
                        name.closed = true;
                    }
                }
                MetaPart::Close { session, epoch, progress } => self.leave(session, epoch, progress, false),
                MetaPart::Leave { session, epoch, progress, input } => {
                    self.leave(session, epoch, progress, input.is_some_and(|input| input.is_complete));
                }
                MetaPart::Evict(session) => {
                    if self.names.values().any(|name| name.session == session) {
                        return Err(format!("session {session} has a name, and was evicted"));
                    }
                    self.open.remove(&session);
                }
                MetaPart::Forget { name: text, version } => {
                    if let Some((session, _)) =
                        self.names.get(text).map(ReplayName::version).filter(|(_, v)| *v == version)
                    {
                        self.open.remove(&session);
                        self.remove_name(text);
                    }
                }
                MetaPart::Level(level) => {
                    self.ends_when_closed = true;
                    self.clears_end_names |= level >= FormatLevel::CLEAR_ENDS_NAMES;
                    self.engine.registry.raise_level(level);
                    self.engine.cluster.raise_level(self.engine.registry.level());
                }
                MetaPart::Cluster(bytes) => {
                    self.change_cluster(&ClusterCommand::decode(bytes).map_err(|error| error.to_string())?);
                }
                MetaPart::Call(encoded) => {
                    if let AnyControl::RestoreNames(call) = decode_call(encoded)? {
                        self.restore_names(call);
                    } else {
                        _ = self.engine.apply_call(encoded);
                    }
                }
                MetaPart::Expire(expired_up_to) => {
                    if expired_up_to < self.expired_up_to {
                        return Err(format!(
                            "the last expired session goes back from {} to {expired_up_to}",
                            self.expired_up_to
                        ));
                    }
                    self.expired_up_to = expired_up_to;
                    self.open = self.open.split_off(&SessionId(expired_up_to.0 + 1));
                }
            }
        }
        Ok(())
    }

    /// A clear forgets the names of its namespace. A name that is in use expires. A drop forgets all of them.
    fn change_cluster(&mut self, command: &ClusterCommand) {
        if let ClusterCommand::Change(ClusterChange::ClearNamespace { id, after }) = *command
            && self.engine.cluster.namespaces().find(id).is_some_and(|namespace| namespace.cleared == after)
            && self.clears_end_names
        {
            let texts: Vec<_> = self.names.keys().filter(|text| namespace_of_session(text) == id).cloned().collect();
            for text in texts {
                if !self.open.remove(&self.names[&text].session) {
                    self.remove_name(&text);
                }
            }
        }
        let before = self.engine.cluster.namespaces().all().len();
        _ = self.engine.cluster.apply(command);

        let namespaces = self.engine.cluster.namespaces();
        if namespaces.all().len() < before && self.engine.registry.level() >= FormatLevel::DROP_ENDS_NAMES {
            let dropped = self.names.keys().filter(|text| namespaces.was_dropped(namespace_of_session(text)));
            for text in dropped.cloned().collect::<Vec<_>>() {
                self.open.remove(&self.names[&text].session);
                self.remove_name(&text);
            }
        }
    }

    /// A client closes its session, which ends. `complete` says that this was the whole input.
    fn leave(&mut self, session: SessionId, epoch: SessionEpoch, progress: Sequence, complete: bool) {
        let is_open = self.open.contains(&session);
        if self.names.values().all(|name| name.session != session) {
            self.open.remove(&session);
        } else if let Some((text, name)) = self.holder(session, epoch).filter(|_| is_open) {
            name.closed = true;
            name.progress = name.progress.max(progress);
            name.complete = name.tracks_input && complete;
            let (text, is_free) = (text.clone(), name.complete && name.progress == Sequence(0));
            self.open.remove(&session);
            if is_free {
                self.remove_name(&text);
            }
        }
    }

    /// Each new name gets a session that has ended.
    fn restore_names(&mut self, call: RestoreNames) {
        for SavedName { name, closed, .. } in call.names {
            if self.open.contains(&call.session) && !self.names.contains_key(&name) {
                self.last += 1;
                let (session, progress) = (SessionId(self.last), closed.map_or(Sequence(0), |closed| closed.progress));
                let restored =
                    ReplayName { session, epoch: 1, closed: closed.is_some(), progress, ..ReplayName::default() };
                self.names.insert(name, restored);
            }
        }
    }

    fn open_unnamed(&mut self) -> SessionId {
        self.last += 1;
        self.open.insert(SessionId(self.last));
        SessionId(self.last)
    }

    fn remove_name(&mut self, text: &[u8]) {
        let openings = self.names.remove(text).map(|name| name.openings).unwrap_or_default();
        let remembered = openings.into_iter().rev().take(NAME_OPENINGS).filter(|opening| *opening != OpeningId(0));
        self.former_openings.extend(remembered.filter(|_| self.ends_when_closed));
    }

    /// The name that a session belongs to, if this is its last holder and has not closed it.
    fn holder(&mut self, session: SessionId, epoch: SessionEpoch) -> Option<(&Vec<u8>, &mut ReplayName)> {
        let holds = |name: &ReplayName| (name.session, name.epoch, name.closed) == (session, epoch.0, false);
        self.names.iter_mut().find(|(_, name)| holds(name))
    }

    fn open_named(&mut self, text: &[u8], opening: OpeningId, tracks_input: bool) {
        let all = self.engine.cluster.namespaces();
        let is_unsettled = all.find(namespace_of_session(text)).is_some_and(|namespace| all.is_unsettled(namespace));
        if self.former_openings.contains(&opening) || (self.clears_end_names && is_unsettled) {
            return;
        }
        if let Some(name) = self.names.get_mut(text) {
            let is_expired = !name.closed && !self.open.contains(&name.session);
            let is_copy = opening != OpeningId(0) && {
                name.openings.iter().rev().take(NAME_OPENINGS).any(|one| *one == opening)
            };
            if (name.tracks_input && !tracks_input) || is_expired || is_copy {
                return;
            }
            name.openings.push(opening);
            let replaced = name.openings.iter().rev().nth(NAME_OPENINGS).filter(|opening| **opening != OpeningId(0));
            self.former_openings.extend(replaced.filter(|_| self.ends_when_closed));
            if name.closed && name.complete {
                return;
            }
            if !name.closed {
                name.epoch += 1;
                return;
            }
        }
        let session = self.open_unnamed();
        let mut name = self.names.remove(text).unwrap_or_else(|| ReplayName { tracks_input, ..ReplayName::default() });
        if self.ends_when_closed {
            self.open.remove(&name.session);
        }
        if name.openings.is_empty() {
            name.openings.push(opening);
        }
        (name.session, name.epoch, name.closed) = (session, 1, false);
        self.names.insert(text.to_vec(), name);
    }

    /// Shards may refuse only sessions that have expired or ended in the meta shard.
    fn check(&self) -> Result<(), String> {
        if let Some((first, last)) = self
            .announced_ended
            .iter()
            .find(|(first, last)| last.0 > self.last || self.open.range(*first..=*last).next().is_some())
        {
            return Err(format!("a shard refuses sessions {first} to {last}, and some of them are open"));
        }
        match self.announced_expired.last() {
            Some(announced_expired) if *announced_expired > self.expired_up_to => Err(format!(
                "a shard expired sessions up to {announced_expired}, the meta shard to {}",
                self.expired_up_to
            )),
            _ if self.expired_up_to.0 > self.last => {
                Err(format!("session {} has expired and was never opened", self.expired_up_to))
            }
            _ => Ok(()),
        }
    }
}
