//! Follows the logs of the counting shards. Each write has a number in one session. A log says only when the write with
//! a number was applied, and to which of its keys; the model says what it did. It also shows what the gateway took
//! for the time and the format level, which must have been possible.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;

use super::model::{Expected, Moment, Settings, Stage, State};
use super::requests::{Action, Id, Key, Write};
use super::site::{PERIOD_SECONDS, Site};
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::Encode;
use dkc_engine::store::command::{self, Batch, Command, CommandPart, HoldSweep, Obeys};
use dkc_raft::Entry;
use dkc_types::hasher::KeyHasher;
use dkc_types::ids::{FormatLevel, Index, Micros, NamespaceId, ShardId};
use dkc_types::limits::CLOCK_SKEW_MICROS_MAX;
use dkc_types::metering::Metering;
use dkc_types::namespace::NamespaceList;

/// A write by its position in [`Logs::writes`], and the position of one of its keys.
pub(super) type WrittenKey = (usize, u32);

#[derive(Clone)]
struct Log {
    last: Index,
    /// The state from each of these entries on. A child has those of its ancestors too.
    history: Vec<(Index, State)>,
    /// The writes that it has applied.
    applied: BTreeSet<usize>,
    is_split: bool,
}

pub(super) struct Logs {
    map: Arc<FoundingMap>,
    usage: NamespaceId,
    is_prepaid: bool,
    hasher: KeyHasher,
    shards: BTreeMap<ShardId, Log>,
    /// The sequence number of each is its position plus 1.
    pub(super) writes: Vec<Rc<Write>>,
    /// For each write: the earliest time that the right clocks have shown since it was first sent, in microseconds.
    earliest: Vec<u64>,
    /// The latest time that they have ever shown.
    pub(super) latest: u64,
    /// When they were last set, and what they showed until then. A server reads its clock once per millisecond.
    last_jump: Option<(Micros, u64)>,
    /// The format levels that a node may take for that of the cluster.
    pub(super) levels: RangeInclusive<FormatLevel>,
    pub(super) late_events: u64,
    /// The writes that have a line in an audit log.
    pub(super) audited: BTreeSet<usize>,
    pub(super) results: BTreeMap<WrittenKey, Expected>,
    /// The keys of the parts that have met a closed period, and were refused as a whole.
    pub(super) too_late: BTreeSet<WrittenKey>,
}

impl Logs {
    /// The logs are followed after the entries in `begun`, up to which the shards know no namespace.
    pub(super) fn new(site: &Site, begun: Vec<(ShardId, Index)>) -> Logs {
        let map = Arc::clone(site.host.map.founding());
        let begin = |(shard, last)| {
            (shard, Log { last, history: vec![Default::default()], applied: BTreeSet::new(), is_split: false })
        };
        let usage = site.id(Metering::Usage);
        Logs {
            hasher: KeyHasher::new(usage, Metering::Usage, false, map.routing_seed),
            map,
            usage,
            shards: begun.into_iter().map(begin).collect(),
            is_prepaid: site.is_prepaid,
            writes: Vec::new(),
            earliest: Vec::new(),
            last_jump: None,
            latest: site.unix_micros(),
            levels: site.host.hosts[0].config.level..=site.host.hosts[0].config.level,
            late_events: 0,
            audited: BTreeSet::new(),
            results: BTreeMap::new(),
            too_late: BTreeSet::new(),
        }
    }

    /// A write is sent for the first time, at this time. Returns its number.
    pub(super) fn begin_write(&mut self, write: Write, now: Micros, unix_micros: u64) -> usize {
        self.writes.push(Rc::new(write));
        let unnoticed = self.last_jump.filter(|(at, _)| now <= at.plus(1_000));
        self.earliest.push(unnoticed.map_or(unix_micros, |(_, before)| before.min(unix_micros)));
        self.writes.len() - 1
    }

    /// The right clocks are about to be set. They show this time.
    pub(super) fn note_jump(&mut self, now: Micros, unix_micros: u64) {
        self.last_jump = Some((now, unix_micros));
    }

    /// The right clocks show this time.
    pub(super) fn note_time(&mut self, unix_micros: u64) {
        if unix_micros < self.latest {
            self.earliest.iter_mut().for_each(|earliest| *earliest = unix_micros.min(*earliest));
        }
        self.latest = self.latest.max(unix_micros);
    }

    /// The shards that are not split.
    pub(super) fn leaves(&self) -> impl Iterator<Item = ShardId> {
        self.shards.iter().filter(|(_, log)| !log.is_split).map(|(shard, _)| *shard)
    }

    /// Whether a shard has a group, with its limits and its top-ups.
    fn owns(&self, shard: ShardId, group: u8) -> bool {
        let hash = self.hasher.hash(&Key { group, member: 0 }.name());
        self.map.range_of(shard).is_some_and(|range| range.contains(hash))
    }

    /// All states of a group's shard so far, each with its first entry.
    pub(super) fn history_of(&self, group: u8) -> &[(Index, State)] {
        self.leaves().find(|shard| self.owns(*shard, group)).map_or(&[], |shard| &self.shards[&shard].history)
    }

    /// The last entry that has changed a group's shard.
    pub(super) fn last_change_of(&self, group: u8) -> Index {
        self.history_of(group).last().map(|(index, _)| *index).unwrap_or_default()
    }

    /// The state of a shard after an entry. `None` if no replica was seen to apply that.
    pub(super) fn state_at(&self, shard: ShardId, index: Index) -> Option<&State> {
        let log = self.shards.get(&shard).filter(|log| index <= log.last)?;
        log.history.iter().rfind(|(from, _)| *from <= index).map(|(_, state)| state)
    }

    /// A replica has applied an entry.
    pub(super) fn add(&mut self, shard: ShardId, entry: &Entry) -> Result<(), String> {
        let Some(log) = self.shards.get_mut(&shard).filter(|log| entry.index > log.last && !log.is_split) else {
            return Ok(());
        };
        if entry.index != log.last.next() {
            return Err(format!("shard {shard} applies entry {} after entry {}", entry.index, log.last));
        }
        log.last = entry.index;
        let mut state = log.history.last().map(|(_, state)| state.clone()).unwrap_or_default();

        match command::decode(&entry.payload).map_err(|error| error.to_string())? {
            Command::Batch(batch) => self
                .apply_batch(shard, batch, &mut state)
                .map_err(|what| format!("shard {shard}, entry {}: {what}", entry.index))?,
            Command::HoldSweep(sweep) => self.sweep(sweep, &mut state),
            Command::Split => return self.split(shard, &state),
            _ => return Ok(()),
        }
        self.shards.entry(shard).and_modify(|log| log.history.push((entry.index, state)));
        Ok(())
    }

    fn split(&mut self, parent: ShardId, state: &State) -> Result<(), String> {
        for child in self.map.children_of(parent).ok_or_else(|| format!("shard {parent} cannot be split"))? {
            let (mut log, mut state) = (self.shards[&parent].clone(), state.clone());
            state.tables.values_mut().for_each(|table| Rc::make_mut(table).retain(|group| self.owns(child, group)));
            log.history.push((log.last, state));
            self.shards.insert(child, log);
        }
        self.shards.entry(parent).and_modify(|log| log.is_split = true);
        Ok(())
    }

    /// Ends the first due holds, in the order of the shard.
    fn sweep(&self, HoldSweep { time, limit, .. }: HoldSweep, state: &mut State) {
        let mut due = Vec::new();
        for (name, table) in &state.tables {
            let holds = table.holds.iter().filter(|(_, hold)| hold.deadline < time.0);
            let order = |&(key, id): &(Key, Id)| (self.hasher.hash(&key.name()), id.digest(name.0, key));
            due.extend(holds.map(|(hold, _)| (*name, order(hold), *hold)));
        }
        due.sort_unstable();
        due.into_iter().take(limit as usize).for_each(|(name, _, hold)| _ = state.table_mut(name).holds.remove(&hold));
    }

    fn apply_batch(&mut self, shard: ShardId, mut batch: Batch<'_>, state: &mut State) -> Result<(), String> {
        let text = |error: command::CommandError| error.to_string();
        while let Some(part) = batch.next_part().map_err(text)? {
            match part {
                CommandPart::Namespaces(encoded) => {
                    self.learn(&NamespaceList::decode(encoded).map_err(|error| error.to_string())?, state)?;
                }
                CommandPart::Increments { scope, rule, count, stamped: Some(stamped), cases, events, .. } => {
                    batch.skip_increments(count).map_err(text)?;
                    let number = stamped.stamp.sequence.0 as usize - 1;
                    let positions = stamped.positions().map_err(text)?.map_or_else(|| (0..count).collect(), Vec::from);
                    self.check_admission(number)?;

                    let needs_time = scope.periods.is_some() || events.is_some();
                    let is_unavailable = state.settings.is_none()
                        || (needs_time && batch.time.is_none())
                        || (cases.is_some() && !batch.applies_operations);
                    if !is_unavailable && !scope.is_for_retries_only() {
                        let time = batch.time.unwrap_or_default().0;
                        let has_ended = rule.obeys == Obeys::NamespaceMinimum;
                        // At level 13, a write that obeys no limits keeps the tag of an older level.
                        let level = rule.level.max(FormatLevel::OLDEST);
                        let moment = Moment { period: scope.period, has_ended, time, level };
                        self.apply_part(shard, (number, &positions), moment, state)?;
                    }
                }
                other => return Err(format!("no client has sent {other:?}")),
            }
        }
        Ok(())
    }

    fn learn(&self, list: &NamespaceList, state: &mut State) -> Result<(), String> {
        if [Metering::Usage, Metering::Limits, Metering::TopUps]
            .iter()
            .any(|role| list.was_dropped(role.id(self.usage)))
        {
            return Err("a namespace is dropped, although no user who may do that has asked for it".to_owned());
        }
        if let Some((settings, cleared)) = list.settings_of(self.usage).zip(list.cleared(self.usage)) {
            if self.is_prepaid && state.settings.is_some_and(|known| known.cleared != cleared) {
                return Err("a namespace with prepaid credit is cleared".to_owned());
            }
            let (maximum, closing) = (settings.bounds.maximum, settings.closing);
            state.learn(Settings { revision: list.revision, cleared, maximum, closing });
        }
        Ok(())
    }

    /// Checks that a write may be in a log.
    fn check_admission(&self, number: usize) -> Result<(), String> {
        let write = &self.writes[number];
        if write.user < write.needs() || write.is_invalid() {
            Err(format!("write {number} had to be refused before the log: {write:?}"))
        } else if matches!(write.action, Action::Correct | Action::Erase) && !self.audited.contains(&number) {
            Err(format!("write {number} is in the log before it is audited: {write:?}"))
        } else {
            Ok(())
        }
    }

    /// Checks what the gateway and the leader have decided about a write by their clocks and their format level.
    fn check_moment(&self, number: usize, Moment { period, has_ended, time, level }: Moment) -> Result<(), String> {
        let write = &self.writes[number];
        let [earliest, latest] = [self.earliest[number] - CLOCK_SKEW_MICROS_MAX, self.latest + CLOCK_SKEW_MICROS_MAX]
            .map(|micros| micros / 1_000_000);
        let has_periods = !self.is_prepaid && write.role != Metering::Limits;
        let current = if has_periods { earliest / PERIOD_SECONDS..=latest / PERIOD_SECONDS } else { 0..=0 };
        let can_be_late = write.role == Metering::Usage && write.action == Action::Event && level.0 >= 14;

        let fault = match () {
            () if !self.levels.contains(&level) => format!("the rules of level {level}"),
            () if time > 0 && !(earliest..=latest).contains(&time) => format!("the time {time}"),
            () if !write.period.map_or(current.contains(&period), |asked| asked == period) => {
                format!("period {period}")
            }
            () if has_ended && !(can_be_late && period < *current.end()) => "no limits".to_owned(),
            () if !has_ended && can_be_late && period < *current.start() => "limits in an ended period".to_owned(),
            () => return Ok(()),
        };
        Err(format!("it has {fault} for {write:?}, between the times {earliest} and {latest}"))
    }

    fn apply_part(
        &mut self,
        shard: ShardId,
        (number, positions): (usize, &[u32]),
        moment: Moment,
        state: &mut State,
    ) -> Result<(), String> {
        let write = Rc::clone(&self.writes[number]);
        let owned = (0..).zip(write.keys()).filter(|(_, (key, _))| self.owns(shard, key.group));
        if !owned.map(|(position, _)| position).eq(positions.iter().copied()) {
            return Err(format!("it has the keys {positions:?} of {write:?}, and not those of its groups"));
        }
        self.check_moment(number, moment)?;

        let written = positions.iter().map(|position| (number, *position));
        if self.shards[&shard].applied.contains(&number) {
            return Ok(());
        }
        let passes_closings = write.action.on_ids().is_some() || write.action == Action::Erase;
        if state.stage((write.role, moment.period)) != Stage::Open && !passes_closings {
            self.too_late.extend(written);
            return Ok(());
        }

        self.shards.entry(shard).and_modify(|log| _ = log.applied.insert(number));
        let calls = write.calls.iter().filter(|call| self.owns(shard, call.keys[0].group));
        let results = Vec::from_iter(calls.flat_map(|call| state.apply(&write, call, moment)));
        self.late_events += u64::from(moment.has_ended);
        self.results.extend(written.zip(results));
        Ok(())
    }
}
