//! Which counters of namespaces a shard has, by rules that are implemented a second time: see `store::tables`.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::ids::{NamespaceId, Revision, UnixSeconds};
use crate::types::namespace::{NamespaceList, PartScope, Periods};

/// Namespace and period.
pub(super) type TableKey = (NamespaceId, u64);

/// The counters of the default namespace.
pub(super) const DEFAULT_TABLE: TableKey = (NamespaceId::DEFAULT, 0);

/// So many seconds before its log entry a period may have begun by the clock of a gateway.
const SKEW_SECONDS: u64 = 60;
/// So many seconds after a period could last be read, an entry still counts in it.
const LATE_SECONDS: u64 = 40;
/// So many seconds after that moment an entry deletes it.
const GRACE_SECONDS: u64 = 50;

/// The tables of a shard.
#[derive(Debug, Default)]
pub(super) struct ReplayTables {
    revision: Revision,
    last: NamespaceId,
    cleared: BTreeMap<NamespaceId, Revision>,
    tables: BTreeSet<TableKey>,
    periods: BTreeMap<NamespaceId, Periods>,
}

impl ReplayTables {
    /// The list of namespaces that the shard knows.
    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    /// Whether an entry of this time may count there.
    pub(super) fn admit(&self, scope: PartScope, time: Option<UnixSeconds>) -> bool {
        if scope.namespace == NamespaceId::DEFAULT {
            return true;
        }
        if scope.namespace <= self.last && !self.cleared.contains_key(&scope.namespace) {
            return false;
        }
        let (Some(periods), Some(UnixSeconds(now))) = (scope.periods, time) else { return true };
        let length = u64::from(periods.seconds);
        let has_begun = scope.period * length <= now + SKEW_SECONDS;
        // At first one more than are kept, because a period may end on the way.
        let is_kept = scope.period + u64::from(periods.kept) + u64::from(now % length < LATE_SECONDS) >= now / length;
        has_begun && is_kept
    }

    /// An entry of this time begins. Returns the periods that have to go.
    pub(super) fn expire(&mut self, time: Option<UnixSeconds>) -> Vec<TableKey> {
        let Some(UnixSeconds(now)) = time else { return Vec::new() };
        let expired = self.periods.iter().filter_map(|(id, periods)| {
            let length = u64::from(periods.seconds);
            let period = (now / length).checked_sub(u64::from(periods.kept) + 1)?;
            (now % length >= GRACE_SECONDS).then_some((*id, period))
        });
        expired.filter(|key| self.tables.remove(key)).collect()
    }

    /// Something is counted there. Returns the periods that have to go for it.
    pub(super) fn enter(&mut self, scope: PartScope, time: Option<UnixSeconds>) -> Vec<TableKey> {
        let key = (scope.namespace, scope.period);
        let mut gone = Vec::new();
        if key == DEFAULT_TABLE || !self.tables.insert(key) {
            return gone;
        }
        let Some(periods) = scope.periods else { return gone };
        self.periods.insert(scope.namespace, periods);
        let present = time.map_or(scope.period, |UnixSeconds(now)| now / u64::from(periods.seconds));
        loop {
            let own: Vec<TableKey> = self.tables.iter().copied().filter(|(id, _)| *id == scope.namespace).collect();
            if own.len() <= periods.kept as usize + 2 {
                return gone;
            }
            let mut others: Vec<TableKey> = own.into_iter().filter(|one| *one != key).collect();
            others.sort_by_key(|(_, period)| (period.abs_diff(present), *period));
            let farthest = others.pop().expect("there are more than two");
            self.tables.remove(&farthest);
            gone.push(farthest);
        }
    }

    /// The shard is told which namespaces exist. Returns the tables that have to go.
    pub(super) fn learn(&mut self, list: NamespaceList) -> Vec<TableKey> {
        if list.revision <= self.revision {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.cleared, list.existing.into_iter().collect());
        (self.revision, self.last) = (list.revision, list.last);
        let stays = |(id, _): &TableKey| match self.cleared.get(id) {
            Some(cleared) => *cleared <= before.get(id).copied().unwrap_or_default(),
            None => *id > self.last,
        };
        let (stay, gone): (Vec<_>, Vec<_>) = self.tables.iter().copied().partition(stays);
        self.tables = stay.into_iter().collect();
        gone
    }
}
