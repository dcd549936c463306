//! Which counters of namespaces a shard has, by rules that are implemented a second time: see `store::tables`.

use std::collections::{BTreeMap, BTreeSet};

use dkc_engine::store::command::ExpiredPeriods;
use dkc_types::ids::{FormatLevel, NamespaceId, Revision, UnixSeconds};
use dkc_types::namespace::{NamespaceList, NamespaceSettings, PartScope, Periods, TableKey};
use dkc_types::update::Bounds;

/// This many seconds before its log entry a period may have begun by the clock of a gateway.
const SKEW_SECONDS: u64 = 60;
/// This many seconds after a period could last be read, an entry still counts in it.
const LATE_SECONDS: u64 = 40;
/// So many seconds after that moment an entry deletes it.
const GRACE_SECONDS: u64 = 50;

/// How far the closing of a period has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Open,
    /// Only live holds can settle.
    Closing,
    /// The same, but the holds are ended.
    Forced,
    Closed,
}

/// The tables of a shard.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplayTables {
    revision: Revision,
    last: NamespaceId,
    cleared: BTreeMap<NamespaceId, Revision>,
    tables: BTreeSet<TableKey>,
    periods: BTreeMap<NamespaceId, Periods>,
    /// From the first list of format level 4 on.
    settings: Option<BTreeMap<NamespaceId, NamespaceSettings>>,
    /// The newest period of each namespace that may have been deleted.
    deleted: BTreeMap<NamespaceId, u64>,
}

impl ReplayTables {
    /// The list of namespaces that the shard knows.
    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    /// The bounds of a namespace.
    pub(super) fn bounds(&self, id: NamespaceId) -> Bounds {
        self.settings_of(id).map_or(Bounds::NONE, |settings| settings.bounds)
    }

    fn settings_of(&self, id: NamespaceId) -> Option<&NamespaceSettings> {
        self.settings.as_ref()?.get(&id)
    }

    /// How far the closing of a period has got.
    pub(super) fn stage(&self, table: TableKey) -> Stage {
        let Some(NamespaceSettings { periods: Some(periods), closing, .. }) = self.settings_of(table.namespace) else {
            return Stage::Open;
        };
        let number = |UnixSeconds(start)| start / u64::from(periods.seconds);
        let is_closed = closing.through.is_some_and(|through| table.period <= number(through))
            && closing.reopened.map(number) != Some(table.period);
        match closing.pending.filter(|pending| table.period <= number(pending.through)) {
            _ if is_closed => Stage::Closed,
            Some(pending) if pending.is_forced => Stage::Forced,
            Some(_) => Stage::Closing,
            None => Stage::Open,
        }
    }

    /// Each table with its stage.
    pub(super) fn stages(&self) -> BTreeMap<TableKey, Stage> {
        self.tables.iter().map(|&table| (table, self.stage(table))).collect()
    }

    /// Whether an entry of this time may count there.
    pub(super) fn admit(&self, scope: PartScope, level: FormatLevel, time: Option<UnixSeconds>) -> bool {
        if scope.namespace == NamespaceId::DEFAULT {
            return true;
        }
        if scope.namespace <= self.last && !self.cleared.contains_key(&scope.namespace) {
            return false;
        }
        if level.0 >= 4 && (self.settings.is_none() || scope.namespace > self.last) {
            return false;
        }
        let Some(asked) = scope.periods else { return true };
        let Some(UnixSeconds(now)) = time else { return level.0 < 4 };
        let periods = self.settings_of(scope.namespace).and_then(|settings| settings.periods).unwrap_or(asked);
        let length = u64::from(periods.seconds);
        let has_begun = scope.period * length <= now + SKEW_SECONDS;
        // At first one more than are kept, because a period may end on the way.
        let is_late = now % length < LATE_SECONDS && asked.kept <= periods.kept;
        let is_kept = scope.period + u64::from(periods.kept) + u64::from(is_late) >= now / length;
        let deleted =
            self.deleted.get(&scope.namespace).filter(|deleted| (scope.period..now / length).contains(*deleted));
        has_begun && is_kept && (deleted.is_none() || self.tables.contains(&scope.table_key()))
    }

    /// An entry names periods to delete. Returns those that go.
    ///
    /// # Errors
    /// One of them can still be read.
    pub(super) fn delete(&mut self, expired: &ExpiredPeriods) -> Result<Vec<TableKey>, String> {
        let mut gone = Vec::new();
        for &key in &expired.periods {
            let TableKey { namespace: id, period } = key;
            if expired.revision != self.revision || !self.tables.remove(&key) {
                continue;
            }
            let periods = self.settings_of(id).and_then(|settings| settings.periods);
            let Periods { seconds, kept } = periods.ok_or("a period is deleted by unknown settings")?;
            let present = expired.time.0 / u64::from(seconds);
            if (period..=period + u64::from(kept)).contains(&present) {
                return Err(format!(
                    "period {period} of namespace {id} is deleted in period {present}; {kept} are kept"
                ));
            }
            if period < present {
                let before = self.deleted.get(&id).copied().filter(|deleted| *deleted < present);
                self.deleted.insert(id, period.max(before.unwrap_or(0)));
            }
            gone.push(key);
        }
        Ok(gone)
    }

    /// An entry of this time begins. Returns the periods that have to go.
    pub(super) fn expire(&mut self, time: Option<UnixSeconds>) -> Vec<TableKey> {
        let Some(UnixSeconds(now)) = time.filter(|_| self.settings.is_none()) else { return Vec::new() };
        let expired = self.periods.iter().filter_map(|(id, periods)| {
            let length = u64::from(periods.seconds);
            let period = (now / length).checked_sub(u64::from(periods.kept) + 1)?;
            (now % length >= GRACE_SECONDS).then_some(TableKey { namespace: *id, period })
        });
        expired.filter(|key| self.tables.remove(key)).collect()
    }

    /// Something is counted there. Returns the periods that have to go for it.
    pub(super) fn enter(&mut self, scope: PartScope, time: Option<UnixSeconds>) -> Vec<TableKey> {
        let key = scope.table_key();
        let mut gone = Vec::new();
        if key == TableKey::DEFAULT || !self.tables.insert(key) {
            return gone;
        }
        let Some(periods) = scope.periods.filter(|_| self.settings.is_none()) else { return gone };
        self.periods.insert(scope.namespace, periods);
        let present = time.map_or(scope.period, |UnixSeconds(now)| now / u64::from(periods.seconds));
        loop {
            let own: Vec<TableKey> =
                self.tables.iter().copied().filter(|one| one.namespace == scope.namespace).collect();
            if own.len() <= periods.kept as usize + 2 {
                return gone;
            }
            let mut others: Vec<TableKey> = own.into_iter().filter(|one| *one != key).collect();
            others.sort_by_key(|other| (other.period.abs_diff(present), other.period));
            let farthest = others.pop().expect("there are more than two");
            self.tables.remove(&farthest);
            gone.push(farthest);
        }
    }

    /// The shard is told which namespaces exist. Returns the tables that have to go.
    pub(super) fn learn(&mut self, list: NamespaceList, time: Option<UnixSeconds>) -> Vec<TableKey> {
        let is_upgrade = self.settings.is_none() && list.settings.is_some();
        if list.revision < self.revision || (list.revision == self.revision && !is_upgrade) {
            return Vec::new();
        }
        // The rules before the upgrade may have deleted any period in which an entry cannot count any more.
        for settings in list.settings.iter().flatten().filter(|settings| is_upgrade && settings.id <= self.last) {
            let (Some(Periods { seconds, kept }), Some(UnixSeconds(now))) = (settings.periods, time) else { continue };
            let (length, kept) = (u64::from(seconds), u64::from(settings.first_kept.unwrap_or(kept)));
            let newest = (now / length).checked_sub(kept + 1 + u64::from(now % length < LATE_SECONDS));
            self.deleted.extend(newest.map(|newest| (settings.id, newest)));
        }
        self.settings = list.settings.map(|all| all.into_iter().map(|settings| (settings.id, settings)).collect());
        let before = std::mem::replace(&mut self.cleared, list.existing.into_iter().collect());
        (self.revision, self.last) = (list.revision, list.last);
        let stays = |id: &NamespaceId| match self.cleared.get(id) {
            Some(cleared) => *cleared <= before.get(id).copied().unwrap_or_default(),
            None => *id > self.last,
        };
        self.deleted.retain(|id, _| stays(id));
        let (stay, gone): (Vec<_>, Vec<_>) = self.tables.iter().copied().partition(|key| stays(&key.namespace));
        self.tables = stay.into_iter().collect();
        gone
    }
}
