//! The rules of metered namespaces, implemented a second time and as simply as possible. They see a write as its client
//! means it, so they check the gateway's encoding too.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::requests::{Action, Call, Id, Key, Write};
use super::site::PERIOD_SECONDS;
use dkc_types::closing::Closing;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Revision, UnixSeconds};
use dkc_types::metering::Metering;

/// One of the three namespaces, and a period. The limits have only period 0, like all three in a prepaid world.
pub(super) type TableName = (Metering, u64);

/// When a write takes effect.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub(super) period: u64,
    /// Whether that period had ended when the gateway got the write.
    pub(super) has_ended: bool,
    /// The time of its entry, in seconds.
    pub(super) time: u64,
    pub(super) level: FormatLevel,
}

/// Whether the rules of format level 14 apply.
fn is_strict(level: FormatLevel) -> bool {
    level.0 >= 14
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    pub(super) amount: i64,
    pub(super) deadline: u64,
}

/// What a key remembers of an event.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) amount: i64,
    pub(super) is_counted: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    pub(super) counts: BTreeMap<Key, i64>,
    pub(super) holds: BTreeMap<(Key, Id), Hold>,
    pub(super) ids: BTreeMap<(Key, Id), Known>,
}

impl Table {
    pub(super) fn count(&self, key: Key) -> i64 {
        self.counts.get(&key).copied().unwrap_or(0)
    }

    pub(super) fn holds_of(&self, key: Key) -> impl Iterator<Item = (Id, Hold)> {
        self.holds.range((key, Id(0))..=(key, Id(u32::MAX))).map(|((_, id), hold)| (*id, *hold))
    }

    pub(super) fn held(&self, key: Key) -> i64 {
        self.holds_of(key).map(|(_, hold)| hold.amount).sum()
    }

    /// How much a key may still rise. It is negative beyond the limit.
    fn room(&self, key: Key, limit: i64) -> i64 {
        if limit == i64::MAX { limit } else { limit - self.count(key) - self.held(key) }
    }

    pub(super) fn retain(&mut self, keeps_group: impl Fn(u8) -> bool) {
        self.counts.retain(|key, _| keeps_group(key.group));
        self.holds.retain(|(key, _), _| keeps_group(key.group));
        self.ids.retain(|(key, _), _| keeps_group(key.group));
    }

    /// Why a step of a call is refused for a key that it leaves out. If it `raises` usage, it needs the key of its
    /// group, unless it has a hold already.
    fn omission(&self, call: &Call, raises: bool) -> Option<ErrorCode> {
        let in_call = self.holds.keys().filter(|(key, id)| (key.group, *id) == (call.keys[0].group, call.id));
        let held = Vec::from_iter(in_call.map(|(key, _)| key));
        if held.iter().any(|key| !call.keys.contains(key)) {
            Some(ErrorCode::OmitsHeldKey)
        } else {
            (raises && held.is_empty() && call.keys.iter().all(|key| key.member > 0)).then_some(ErrorCode::OmitsGroup)
        }
    }

    fn end_call(&mut self, group: u8, id: Id) {
        self.holds.retain(|(key, other), _| (key.group, *other) != (group, id));
    }
}

/// The settings of the metered namespace. Its top-ups have none of their own.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) revision: Revision,
    pub(super) cleared: Revision,
    pub(super) maximum: i64,
    pub(super) closing: Closing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Open,
    /// Only calls with a hold can settle.
    Closing,
    Closed,
}

/// What a reply must say about a key. What is `None` is not checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expected {
    pub(super) code: ErrorCode,
    pub(super) count: Option<i64>,
    pub(super) held: Option<i64>,
    /// If the key has no room: its limit.
    pub(super) limit: Option<i64>,
}

/// The state of a shard. A clone shares the tables.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) settings: Option<Settings>,
    pub(super) tables: BTreeMap<TableName, Rc<Table>>,
}

impl State {
    pub(super) fn table(&self, name: TableName) -> Rc<Table> {
        self.tables.get(&name).cloned().unwrap_or_default()
    }

    pub(super) fn table_mut(&mut self, name: TableName) -> &mut Table {
        Rc::make_mut(self.tables.entry(name).or_default())
    }

    /// `i64::MAX` if the key is unlimited.
    pub(super) fn limit(&self, period: u64, key: Key, level: FormatLevel) -> i64 {
        let stored = |key: Key| self.table((Metering::Limits, 0)).counts.get(&key).copied();
        let of_kind = key.default_limit().filter(|_| is_strict(level)).and_then(stored);
        let maximum = self.settings.map(|settings| settings.maximum).filter(|most| key.member == 0 && *most < i64::MAX);
        match stored(key).or(of_kind) {
            Some(0) if is_strict(level) => 0,
            own => own.or(maximum).map_or(i64::MAX, |base| base + self.table((Metering::TopUps, period)).count(key)),
        }
    }

    pub(super) fn stage(&self, (role, period): TableName) -> Stage {
        let start = UnixSeconds(period * PERIOD_SECONDS);
        match self.settings.map(|settings| settings.closing) {
            _ if role == Metering::Limits => Stage::Open,
            Some(Closing { through: Some(last), reopened, .. }) if start <= last && reopened != Some(start) => {
                Stage::Closed
            }
            Some(Closing { pending: Some(pending), .. }) if start <= pending.through => Stage::Closing,
            _ => Stage::Open,
        }
    }

    /// A clear keeps the companions, and a forced closing ends holds.
    pub(super) fn learn(&mut self, settings: Settings) {
        if self.settings.is_some_and(|known| known.revision >= settings.revision) {
            return;
        }
        if self.settings.replace(settings).is_some_and(|known| known.cleared != settings.cleared) {
            self.tables.retain(|(role, _), _| *role != Metering::Usage);
        }
        if settings.closing.pending.is_some_and(|pending| pending.is_forced) {
            let closing =
                Vec::from_iter(self.tables.keys().copied().filter(|name| self.stage(*name) == Stage::Closing));
            closing.into_iter().for_each(|name| self.table_mut(name).holds.clear());
        }
    }

    /// Applies a call of a write. Returns the result for each of its keys.
    pub(super) fn apply(&mut self, write: &Write, call: &Call, moment: Moment) -> Vec<Expected> {
        let Moment { period, has_ended, time, level } = moment;
        let (name, is_usage, is_strict) = ((write.role, period), write.role == Metering::Usage, is_strict(level));
        let has_limits = match write.action {
            Action::Settle | Action::Correct | Action::Import => false,
            Action::Event if has_ended && is_strict => false,
            _ => is_usage,
        };
        let own_maximum = write.maximum.map_or(i64::MAX, |(maximum, _)| maximum);
        let limit = |key: &Key| if has_limits { self.limit(period, *key, level) } else { i64::MAX };
        let limits = Vec::from_iter(call.keys.iter().map(|key| limit(key).min(own_maximum)));
        let stage = if write.action == Action::Correct { Stage::Open } else { self.stage(name) };
        let table = self.table_mut(name);

        let raises = match write.action {
            Action::Correct | Action::Import => false,
            Action::Set => call.amount > table.count(call.keys[0]),
            _ => call.amount > 0,
        };
        let omission = table.omission(call, raises).filter(|_| is_usage && is_strict);

        let mut results = match write.action {
            Action::Event | Action::Settle | Action::Correct => count(table, call, &limits, stage, omission, is_strict),
            Action::Reserve { ttl_seconds } => {
                reserve(table, call, &limits, stage, omission, time + u64::from(ttl_seconds))
            }
            Action::Release if let Some(code) = omission => vec![outcome(code); call.keys.len()],
            Action::Release => {
                let release = |key: &Key| release_outcome(table.holds.remove(&(*key, call.id)).is_some());
                call.keys.iter().map(release).collect()
            }
            Action::ReleaseHandle => {
                let is_held = table.holds.contains_key(&(call.keys[0], call.id));
                if is_held {
                    table.end_call(call.keys[0].group, call.id);
                }
                vec![release_outcome(is_held)]
            }
            Action::Erase => return vec![erase(table, call.keys[0], is_strict)],
            _ if let Some(code) = omission => return vec![outcome(code)],
            action => return vec![change(table, action, call, limits[0], own_maximum)],
        };
        for (result, key) in results.iter_mut().zip(&call.keys) {
            (result.count, result.held) = (Some(table.count(*key)), Some(table.held(*key)));
        }
        results
    }
}

fn outcome(code: ErrorCode) -> Expected {
    Expected { code, count: None, held: None, limit: None }
}

fn release_outcome(was_held: bool) -> Expected {
    outcome(if was_held { ErrorCode::Ok } else { ErrorCode::NoKey })
}

/// The limit of each key that needs room for a call, and has none.
fn without_room(table: &Table, call: &Call, limits: &[i64], needs_room: impl Fn(Key) -> bool) -> Vec<Option<i64>> {
    let lacks_room = |key: Key, limit: i64| needs_room(key) && call.amount > table.room(key, limit);
    call.keys.iter().zip(limits).map(|(key, limit)| lacks_room(*key, *limit).then_some(*limit)).collect()
}

fn count(
    table: &mut Table,
    call: &Call,
    limits: &[i64],
    stage: Stage,
    omission: Option<ErrorCode>,
    is_strict: bool,
) -> Vec<Expected> {
    let &Call { ref keys, id, amount } = call;
    let has_hold = keys.iter().any(|key| table.holds.contains_key(&(*key, id)));
    let is_open = stage == Stage::Open || (stage == Stage::Closing && has_hold);

    let known = Vec::from_iter(keys.iter().filter_map(|key| table.ids.get(&(*key, id))));
    let refusal = match () {
        () if known.iter().any(|first| first.amount != amount) => Some(ErrorCode::OtherDelta),
        () if known.iter().any(|first| !first.is_counted) => Some(ErrorCode::RefusedBefore),
        () if known.len() == keys.len() => Some(ErrorCode::Duplicate),
        () => omission.or((!is_open).then_some(ErrorCode::PeriodClosed)),
    };
    for key in keys {
        let stores_id = refusal.is_none() && !table.ids.contains_key(&(*key, id));
        if stores_id || (is_open && !is_strict) {
            table.holds.remove(&(*key, id));
        }
    }
    if let Some(code) = refusal {
        return vec![outcome(code); keys.len()];
    }

    let is_new = !is_strict || !table.ids.contains_key(&(Key { member: 0, ..keys[0] }, id)) || keys.len() == 1;
    let full = without_room(table, call, limits, |key| !table.ids.contains_key(&(key, id)));
    let is_counted = full.iter().all(Option::is_none);
    let apply = |(key, limit): (&Key, Option<i64>)| {
        if table.ids.contains_key(&(*key, id)) {
            return outcome(ErrorCode::Duplicate);
        }
        table.ids.insert((*key, id), Known { amount, is_counted });
        if !is_counted {
            return Expected { limit, ..outcome(ErrorCode::OutOfBounds) };
        }
        *table.counts.entry(*key).or_default() += amount;
        outcome(if is_new { ErrorCode::Ok } else { ErrorCode::Duplicate })
    };
    keys.iter().zip(full).map(apply).collect()
}

fn reserve(
    table: &mut Table,
    call: &Call,
    limits: &[i64],
    stage: Stage,
    omission: Option<ErrorCode>,
    deadline: u64,
) -> Vec<Expected> {
    let &Call { ref keys, id, amount } = call;
    let known = Vec::from_iter(keys.iter().filter_map(|key| table.ids.get(&(*key, id))));
    let mut holds = keys.iter().filter_map(|key| table.holds.get(&(*key, id)));
    let refusal = match () {
        () if known.iter().any(|first| !first.is_counted) => Some(ErrorCode::RefusedBefore),
        () if !known.is_empty() => Some(ErrorCode::Duplicate),
        () if stage != Stage::Open => omission.or(Some(ErrorCode::PeriodClosed)),
        () if holds.any(|hold| hold.amount != amount) => Some(ErrorCode::OtherDelta),
        () => omission,
    };
    if let Some(code) = refusal {
        return vec![outcome(code); keys.len()];
    }

    let full = without_room(table, call, limits, |key| !table.holds.contains_key(&(key, id)));
    if full.iter().any(Option::is_some) {
        return full.into_iter().map(|limit| Expected { limit, ..outcome(ErrorCode::OutOfBounds) }).collect();
    }
    for key in keys {
        let hold = table.holds.entry((*key, id)).or_insert(Hold { amount, deadline });
        hold.deadline = hold.deadline.max(deadline);
    }
    vec![outcome(ErrorCode::Ok); keys.len()]
}

fn erase(table: &mut Table, key: Key, is_strict: bool) -> Expected {
    for (id, _) in Vec::from_iter(table.holds_of(key)) {
        table.holds.remove(&(key, id));
        if is_strict || key.member == 0 {
            table.end_call(key.group, id);
        }
    }
    table.counts.remove(&key);
    outcome(ErrorCode::Ok)
}

/// A write without an id.
fn change(table: &mut Table, action: Action, call: &Call, limit: i64, own_maximum: i64) -> Expected {
    let (key, amount) = (call.keys[0], call.amount);
    let (before, room) = (table.count(key), table.room(key, limit).max(0));
    let (after, fits) = match action {
        Action::Delete => {
            table.counts.remove(&key);
            return outcome(ErrorCode::Ok);
        }
        Action::Set => (amount, amount <= limit && amount - before <= room),
        // A step towards a limit is allowed, but it has to end within the request's own maximum.
        _ => (before + amount, amount <= room && before + amount <= own_maximum),
    };
    let after = match action {
        _ if fits => after,
        Action::Cap => before + room,
        _ => return Expected { limit: Some(limit), ..outcome(ErrorCode::OutOfBounds) },
    };
    table.counts.insert(key, after);
    let code = if fits { ErrorCode::Ok } else { ErrorCode::OutOfBounds };
    Expected { code, count: Some(after), held: None, limit: (!fits).then_some(limit) }
}
