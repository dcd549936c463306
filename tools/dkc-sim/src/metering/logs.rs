//! Follows the logs of the counting shards. Each write has a number in one session. A log says only when the write with
//! a number was applied, and to which of its keys; the model says what it did.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use super::model::{Expected, Settings, Stage, State};
use super::requests::{Action, Id, Key, Write};
use super::site::Site;
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::Encode;
use dkc_engine::store::command::{self, Batch, Command, CommandPart, HoldSweep};
use dkc_raft::Entry;
use dkc_types::ids::{Index, NamespaceId, ShardId};
use dkc_types::metering::{KeyHasher, Metering};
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
    hasher: KeyHasher,
    shards: BTreeMap<ShardId, Log>,
    /// The sequence number of each is its position plus 1.
    pub(super) writes: Vec<Rc<Write>>,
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
            hasher: Metering::Usage.hasher(usage, map.routing_seed),
            map,
            usage,
            shards: begun.into_iter().map(begin).collect(),
            writes: Vec::new(),
            audited: BTreeSet::new(),
            results: BTreeMap::new(),
            too_late: BTreeSet::new(),
        }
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
                CommandPart::Increments { scope, count, stamped: Some(stamped), cases, events, .. } => {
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
                        self.apply_part(shard, (number, &positions), (scope.period, time), state)?;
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

    fn apply_part(
        &mut self,
        shard: ShardId,
        (number, positions): (usize, &[u32]),
        (period, time): (u64, u64),
        state: &mut State,
    ) -> Result<(), String> {
        let write = Rc::clone(&self.writes[number]);
        let owned = (0..).zip(write.keys()).filter(|(_, (key, _))| self.owns(shard, key.group));
        if !owned.map(|(position, _)| position).eq(positions.iter().copied()) {
            return Err(format!("it has the keys {positions:?} of {write:?}, and not those of its groups"));
        }
        if write.period.is_some_and(|asked| asked != period) {
            return Err(format!("it has period {period} for {write:?}"));
        }

        let written = positions.iter().map(|position| (number, *position));
        if self.shards[&shard].applied.contains(&number) {
            return Ok(());
        }
        let passes_closings = write.action.on_ids().is_some() || write.action == Action::Erase;
        if state.stage((write.role, period)) != Stage::Open && !passes_closings {
            self.too_late.extend(written);
            return Ok(());
        }

        self.shards.entry(shard).and_modify(|log| _ = log.applied.insert(number));
        let calls = write.calls.iter().filter(|call| self.owns(shard, call.keys[0].group));
        let results = Vec::from_iter(calls.flat_map(|call| state.apply(&write, call, period, time)));
        self.results.extend(written.zip(results));
        Ok(())
    }
}
