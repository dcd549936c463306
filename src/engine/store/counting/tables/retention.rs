//! Retention: which periods a shard deletes, and when.
//!
//! From format level 4 on, only an entry that names them deletes periods ([`ExpiredPeriods`]). The leader chooses them:
//!
//! - A period goes when it has expired by a clock that is trusted. After a start or a jump, the clock is not.
//! - After a jump, an older period must also have expired by the clock from before the jump, unless writes need its
//!   memory (`counting/held_back.rs`).
//! - A period of the future was counted by a wrong clock, or the clock is wrong now. It goes when as much time has
//!   passed as a true one would have been kept.
//! - If too many wait for one of these, the last that were made go. So a wrong clock can only delete what it has
//!   counted.
//!
//! A shard remembers the newest period that it has deleted. If the retention is raised, that one and the older ones are
//! refused: they would look empty, and a limit would apply from 0 again.
//!
//! Until a shard has learned a list of format level 4, the time of any entry deletes periods. Old logs need those
//! rules.

use std::ops::RangeInclusive;

use super::{Tables, key_of};
use crate::store::command::ExpiredPeriods;
use dkc_mutant::mutant;
use dkc_types::held_back::Jumps;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::namespace::{NamespaceList, PartScope, Periods, TableKey};
use dkc_wire::calls::history::History;

/// Largest clock skew allowed between gateway and leader.
pub(super) const CLOCK_SKEW_SECONDS: u64 = 60;
/// How long after a period has ceased to be readable late increments still count in it; at most one period.
pub(super) const LATE_INCREMENT_SECONDS: u64 = 40;
/// How long after that moment its table goes; at most two periods. That is later, because the clock of the next leader
/// may be a little behind.
pub(super) const PERIOD_GRACE_SECONDS: u64 = 50;
/// Tables that a namespace has besides the periods that it keeps: the present one, the next one, and two in their grace
/// period.
pub(super) const EXTRA_PERIODS: usize = 4;

/// For how long a period has not been readable at this time. `None` if it is readable, or has not begun.
pub(super) fn unreadable_seconds(periods: Periods, period: u64, time: UnixSeconds) -> Option<u64> {
    time.0.checked_sub(periods.start(period.saturating_add(u64::from(periods.kept) + 1)).0)
}

/// How long late increments count.
pub(super) fn late_seconds(periods: Periods) -> u64 {
    LATE_INCREMENT_SECONDS.min(periods.seconds.into())
}

/// The newest period that a gateway can have chosen at this time.
pub(super) fn newest_period(periods: Periods, time: UnixSeconds) -> u64 {
    periods.number(UnixSeconds(time.0.saturating_add(CLOCK_SKEW_SECONDS)))
}

pub(super) fn has_expired(periods: Periods, period: u64, time: UnixSeconds) -> bool {
    let grace = PERIOD_GRACE_SECONDS.min(2 * u64::from(periods.seconds));
    unreadable_seconds(periods, period, time).is_some_and(|over| over >= grace)
}

/// Whether a period has expired by `time` only because the clock has jumped. That is so if it has begun by the old
/// clock, or had expired right after the jump.
pub(super) fn is_held_back(periods: Periods, period: u64, time: UnixSeconds, jumps: &Jumps) -> bool {
    jumps.iter().any(|jump| {
        let old_time = UnixSeconds(time.0.saturating_sub(jump.delay_millis.div_ceil(1_000)));
        let is_older =
            period <= periods.number(old_time) || has_expired(periods, period, UnixSeconds(jump.until.0 / 1_000));
        is_older && !has_expired(periods, period, old_time) && !mutant!("periods-not-held")
    })
}

/// The keys of all tables that a namespace can have.
fn all_periods(namespace: NamespaceId) -> RangeInclusive<TableKey> {
    TableKey { namespace, period: 0 }..=TableKey { namespace, period: u64::MAX }
}

impl Tables {
    /// Whether the period of a part is outside the retention `periods`, or was deleted. A gateway has checked the
    /// retention that is in its part, so only a higher one is checked again: the period may have ended on the way.
    pub(in crate::store) fn lacks(&self, scope: PartScope, periods: Periods, time: UnixSeconds) -> bool {
        let is_checked = scope.periods.is_none_or(|asked| asked.kept <= periods.kept);
        if !is_checked && unreadable_seconds(periods, scope.period, time).is_some() {
            return true;
        }
        // A mark in the future is from a wrong clock.
        let mark = self.deleted_below.get(&scope.namespace).filter(|mark| **mark <= periods.number(time));
        let was_deleted = mark.is_some_and(|mark| scope.period < *mark) && self.get(key_of(scope)).is_none();
        was_deleted && !mutant!("deleted-periods-are-empty")
    }

    /// What the shard has forgotten of a namespace.
    pub(in crate::store) fn history(&self, namespace: NamespaceId) -> History {
        History {
            namespace,
            cleared: self.list.cleared(namespace).unwrap_or_default(),
            deleted_below: self.deleted_below.get(&namespace).copied().unwrap_or(0),
            event_times: self.event_times.get(namespace).cloned().unwrap_or_default(),
        }
    }

    /// Adds a history from a backup.
    pub(in crate::store) fn add_history(&mut self, history: &History) {
        self.event_times.change(history.namespace, |times| times.merge(&history.event_times));
        if history.deleted_below > 0 {
            let mark = self.deleted_below.entry(history.namespace).or_default();
            *mark = history.deleted_below.max(*mark);
        }
    }

    /// The periods that a leader has to delete when the cluster's clock shows `time`. `trusted` gives the time by which
    /// periods may expire. `has_outlived` says whether a period of the future has been one for its whole retention.
    pub(in crate::store) fn due(
        &self,
        time: UnixSeconds,
        jumps: &Jumps,
        trusted: impl Fn(Periods) -> Option<UnixSeconds>,
        mut has_outlived: impl FnMut(TableKey, Periods) -> bool,
    ) -> Vec<TableKey> {
        let mut due = Vec::new();
        let all = self.list.settings.iter().flatten();
        for (namespace, periods) in all.filter_map(|settings| Some((settings.id, settings.periods?))) {
            let trusted = trusted(periods);
            let mut waiting = Vec::new();
            for (&key, table) in self.others.range(all_periods(namespace)) {
                let is_ahead = key.period > newest_period(periods, time);
                let is_expired = |time| has_expired(periods, key.period, time);
                let may_go = |time| is_expired(time) && !is_held_back(periods, key.period, time, jumps);
                if trusted.is_some_and(may_go) || (is_ahead && has_outlived(key, periods)) {
                    due.push(key);
                } else if is_ahead || is_expired(time) {
                    waiting.push((table.born, key));
                }
            }

            // There is room for the periods from before a long stop, and for those since.
            waiting.sort_unstable();
            due.extend(waiting.into_iter().skip(2 * (periods.kept as usize + EXTRA_PERIODS)).map(|(_, key)| key));
        }
        due.truncate(ExpiredPeriods::PERIODS_MAX);
        due
    }

    /// Deletes the periods that an entry names.
    pub(in crate::store) fn expire(&mut self, expired: &ExpiredPeriods) {
        if expired.revision != self.list.revision && !mutant!("expiry-by-an-older-retention") {
            return;
        }
        for &key in &expired.periods {
            let TableKey { namespace, period } = key;
            let Some(periods) = self.get(key).and_then(|table| table.periods) else { continue };
            self.remove(key);
            let present = periods.number(expired.time);
            if period < present {
                let mark = self.deleted_below.entry(namespace).or_default();
                *mark = if *mark > present { period + 1 } else { (period + 1).max(*mark) };
            }
        }
    }

    /// Whether the next list is the first of format level 4, and the shard may have deleted periods without a mark. Its
    /// entry needs a time then.
    pub(in crate::store) fn needs_time_to_learn(&self) -> bool {
        self.list.settings.is_none() && self.list.last != NamespaceId::DEFAULT
    }

    /// Marks all periods that the old rules can have deleted by this time.
    pub(super) fn note_earlier_deletions(&mut self, list: &NamespaceList, time: UnixSeconds) {
        for settings in list.settings.iter().flatten().filter(|settings| settings.id <= self.list.last) {
            let Some(periods) = settings.periods else { continue };
            let present = periods.number(UnixSeconds(time.0.saturating_sub(late_seconds(periods))));
            let kept = settings.first_kept.unwrap_or(periods.kept);
            self.deleted_below.insert(settings.id, present.saturating_sub(kept.into()));
        }
    }

    /// Whether the rules of format level 3 apply, which follow.
    pub(in crate::store) fn deletes_by_entry_time(&self) -> bool {
        self.list.settings.is_none() || mutant!("entries-delete-by-their-time")
    }

    /// Level 3: the periods that an entry of this time deletes. Much older ones stay, because the time may be wrong.
    pub(in crate::store) fn expired(&self, time: UnixSeconds) -> impl Iterator<Item = (TableKey, Periods)> {
        let is_expired = move |periods: Periods, period| {
            let over = unreadable_seconds(periods, period, time);
            over.is_some_and(|over| (PERIOD_GRACE_SECONDS..periods.seconds.into()).contains(&over))
        };
        let all = self.iter().filter_map(|(key, table)| Some((key, table.periods?)));
        all.filter(move |(key, periods)| is_expired(*periods, key.period))
    }

    /// Level 3: deletes the periods that have expired by the time of an entry.
    pub(super) fn expire_by_entry_time(&mut self, time: Option<UnixSeconds>) {
        if let Some(time) = time.filter(|time| self.none_expired_at != Some(*time) && self.deletes_by_entry_time()) {
            self.expired(time).collect::<Vec<_>>().into_iter().for_each(|(key, _)| self.remove(key));
            self.none_expired_at = Some(time);
        }
    }

    /// Level 3: removes the periods that are farthest from the present one, if there are too many. The new one stays.
    pub(super) fn limit_periods(&mut self, namespace: NamespaceId, periods: Periods, present: u64, new: TableKey) {
        let all = all_periods(namespace);
        let kept = periods.kept as usize + 2;
        let present = if mutant!("oldest-period-goes") { u64::MAX } else { present };
        while self.others.range(all.clone()).count() > kept {
            let others = self.others.range(all.clone()).map(|(key, _)| *key).filter(|key| *key != new);
            let Some(farthest) = others.max_by_key(|key| key.period.abs_diff(present)) else { return };
            self.remove(farthest);
        }
    }
}
