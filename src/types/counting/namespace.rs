//! Namespaces: separate sets of counters, each with its own highest counts and totals.
//!
//! A namespace can have *periods*: its counts reset each minute, hour, day or other span, and some finished periods
//! are kept. The default namespace has the number 0 and no settings.

use crate::calendar::SLOT_SECONDS;
use crate::closing::Closing;
use crate::hasher::KeyHasher;
use crate::ids::{NamespaceId, Revision, UnixSeconds};
use crate::limits::{EVENT_TTL_SECONDS_DEFAULT, EVENT_TTL_SECONDS_MAX};
use crate::metering::Metering;
use crate::update::{Bounds, Update};

/// A namespace and its settings. Its bounds, retention and id TTL can change; the length of its periods cannot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    /// Its number, which is never used again.
    pub id: NamespaceId,
    /// Its name.
    pub name: String,
    /// If its counts reset. For a calendar namespace, see [`NamespaceInfo`](crate::calendar::NamespaceInfo).
    pub periods: Option<Periods>,
    /// The lowest and the highest count of each key, unless an increment has bounds of its own.
    pub bounds: Bounds,
    /// How long event ids are kept at least, unless a request gives its own TTL: 24 hours by default. Creating a
    /// namespace with the default accepts any id TTL of an existing one.
    pub id_ttl_seconds: u32,
    /// The change that last deleted all its keys; 0 if none has.
    pub cleared: Revision,
    /// Its closed periods. Ignored when a namespace is created.
    pub closing: Closing,
    /// Its role in metering. Creating it with [`Metering::Usage`] also creates its companions.
    pub metering: Metering,
    /// Whether all its keys live in one shard. That makes ranks and ranges fast, but limits it to one core and to one
    /// store's memory. It never changes, and excludes metering. Creating a namespace without it accepts an existing one
    /// that has it.
    pub is_one_shard: bool,
}

impl Namespace {
    /// As the maximum with which a metered namespace is created: keys without a stored limit are unlimited.
    ///
    /// There, `i64::MAX` stands for a maximum that is not given. A new namespace then gets 0, so that a customer without
    /// a limit or a top-up can use nothing, and an existing one may have any maximum.
    pub const UNLIMITED: i64 = i64::MAX - 1;

    /// The bounds with which to create a namespace, for a caller that tells a missing maximum from `i64::MAX`.
    #[doc(hidden)]
    #[must_use]
    pub fn wanted_bounds(metering: Metering, minimum: i64, maximum: Option<i64>) -> Bounds {
        let none = if metering == Metering::Usage { Namespace::UNLIMITED } else { i64::MAX };
        Bounds { minimum, maximum: maximum.map_or(i64::MAX, |maximum| maximum.min(none)) }
    }

    /// Whether it has neither periods nor bounds, like a sorted set that `ZINCRBY` has created.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.periods.is_none() && self.bounds == Bounds::NONE && self.metering == Metering::Off
    }

    /// Whether it is metered and has no periods, so that usage and top-ups accumulate.
    #[must_use]
    pub fn is_prepaid(&self) -> bool {
        self.metering == Metering::Usage && self.periods.is_none()
    }

    /// The name by which permissions and memory quotas judge it: its own, or that of its parent if it is a companion.
    #[must_use]
    pub fn owner_name(&self) -> &str {
        self.name.strip_suffix(self.metering.suffix()).unwrap_or(&self.name)
    }

    /// How its keys are hashed.
    #[must_use]
    pub fn hasher(&self, seed_of_cluster: u64) -> KeyHasher {
        KeyHasher::new(self.id, self.metering, self.is_one_shard, seed_of_cluster)
    }

    /// The longest TTL of its event ids: 35 days, or as long as a period is kept if that is longer.
    #[must_use]
    pub fn id_ttl_seconds_max(&self) -> u32 {
        let (seconds, kept) = Periods::numbers(self.periods);
        seconds.saturating_mul(kept.saturating_add(1)).max(EVENT_TTL_SECONDS_MAX)
    }

    /// Whether it satisfies a creation that asks for this id TTL.
    #[must_use]
    pub fn accepts_id_ttl(&self, wanted_seconds: u32) -> bool {
        [self.id_ttl_seconds, EVENT_TTL_SECONDS_DEFAULT].contains(&wanted_seconds)
    }

    /// Whether it satisfies a creation that asks for one shard, or does not.
    #[must_use]
    pub fn accepts_layout(&self, wants_one_shard: bool) -> bool {
        self.is_one_shard || !wants_one_shard
    }

    /// Whether its periods can be the slots of a [calendar](crate::calendar).
    #[must_use]
    pub fn may_have_calendar(&self) -> bool {
        self.periods.is_some_and(|periods| periods.seconds == SLOT_SECONDS && periods.kept >= 86_400 / SLOT_SECONDS)
    }

    /// Its counters, and if it has periods, those of the current one.
    #[must_use]
    pub fn scope(&self) -> Scope {
        Scope { namespace: self.id, at: None }
    }

    /// Its counters in the period that this time belongs to, in seconds since 1970. Without periods, these are its only
    /// counters; [`Namespace::checked_at`] refuses that.
    #[must_use]
    pub fn at(&self, unix_seconds: u64) -> Scope {
        Scope { namespace: self.id, at: Some(UnixSeconds(unix_seconds)) }
    }

    /// Like [`Namespace::at`], but `None` if it has no periods.
    #[must_use]
    pub fn checked_at(&self, unix_seconds: u64) -> Option<Scope> {
        self.periods.map(|_| self.at(unix_seconds))
    }

    /// Whether it differs from `wanted` only in settings that can be changed, which are the bounds, the retention
    /// and the id TTL, and in living in one shard, which changes no reply.
    #[must_use]
    pub fn is_compatible_with(&self, wanted: &Namespace) -> bool {
        (&self.name, self.metering) == (&wanted.name, wanted.metering)
            && Periods::numbers(self.periods).0 == Periods::numbers(wanted.periods).0
    }
}

/// A change of the settings of a namespace. What is `None` stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceChange {
    /// The lowest count of each key. `i64::MIN` removes the limit.
    pub minimum: Option<i64>,
    /// The highest count of each key. `i64::MAX` removes the limit.
    pub maximum: Option<i64>,
    /// The retention: how many finished periods can be read. Periods that were deleted do not come back.
    pub kept: Option<u32>,
    /// The TTL of the event ids that arrive from now on.
    pub id_ttl_seconds: Option<u32>,
}

/// What has refused an increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Limit {
    /// The bounds of the request, or those that the namespace had at that moment.
    pub bounds: Bounds,
    /// The end of the period, if the namespace has periods.
    pub resets_at: Option<UnixSeconds>,
}

impl Limit {
    /// The numbers in messages and files: minimum, maximum, and the end of the period or 0.
    #[must_use]
    pub fn numbers(self) -> [i64; 3] {
        [self.bounds.minimum, self.bounds.maximum, self.resets_at.unwrap_or_default().0 as i64]
    }

    /// The opposite of [`Limit::numbers`].
    #[must_use]
    pub fn of_numbers([minimum, maximum, end]: [i64; 3]) -> Limit {
        Limit { bounds: Bounds { minimum, maximum }, resets_at: (end != 0).then_some(UnixSeconds(end as u64)) }
    }

    /// The limit that has applied to an update, given the one in its reply.
    #[must_use]
    pub fn of(update: Update, reported: Option<Limit>) -> Limit {
        let Limit { bounds, resets_at } = reported.unwrap_or(Limit { bounds: Bounds::NONE, resets_at: None });
        // The reported maximum is the lower one only if it is a key's limit, which a request cannot raise.
        let own = update.bounds_in(bounds);
        Limit { bounds: Bounds { maximum: own.maximum.min(bounds.maximum), ..own }, resets_at }
    }

    /// Why a key with this count was not changed, for people.
    #[must_use]
    pub fn explain(self, count: i64) -> String {
        let rule = match self.bounds {
            Bounds { minimum: i64::MIN, maximum } => format!("may not go above {maximum}"),
            Bounds { minimum, maximum: i64::MAX } => format!("may not go below {minimum}"),
            Bounds { minimum, maximum } => format!("may not go below {minimum} or above {maximum}"),
        };
        format!("the count is {count}, and {rule}{}", self.period_note())
    }

    /// Like [`Limit::explain`], for a key that may have holds.
    #[must_use]
    pub fn explain_with_holds(self, count: i64, held: i64) -> String {
        match held {
            0 => self.explain(count),
            _ => format!("{held} of the maximum is held; {}", self.explain(count)),
        }
    }

    /// Like [`Limit::explain`], for an increment: it names the delta, and the bound that the sum would have crossed.
    #[must_use]
    pub fn explain_increment(self, count: i64, delta: i64) -> String {
        let Bounds { minimum, maximum } = self.bounds;
        let result = match i128::from(count) + i128::from(delta) {
            sum if sum > maximum.into() => format!("exceed {maximum}"),
            sum if sum < minimum.into() => format!("go below {minimum}"),
            // A reply has one limit for all of its keys, and the namespace's bounds may have changed between them.
            _ => return self.explain(count),
        };
        format!("adding {delta} to {count} would {result}{}", self.period_note())
    }

    /// Like [`Limit::explain_increment`], for a key that may have holds.
    #[must_use]
    pub fn explain_held(self, count: i64, held: i64, delta: i64) -> String {
        let maximum = self.bounds.maximum;
        if held == 0 || delta <= 0 || i128::from(count) + i128::from(held) + i128::from(delta) <= maximum.into() {
            return self.explain_increment(count, delta);
        }
        format!("adding {delta} to {count}, with {held} held, would exceed {maximum}{}", self.period_note())
    }

    fn period_note(self) -> String {
        self.resets_at.map_or(String::new(), |end| format!("; the period ends at Unix time {}", end.0))
    }
}

/// When the counts of a namespace reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Periods {
    /// The length of a period. The first one began in 1970.
    pub seconds: u32,
    /// How many finished periods can be read.
    pub kept: u32,
}

impl Periods {
    /// From the numbers in messages and files: the length in seconds, 0 without periods, and how many are kept.
    #[must_use]
    pub fn of_numbers(seconds: u32, kept: u32) -> Option<Periods> {
        (seconds > 0).then_some(Periods { seconds, kept })
    }

    /// The opposite of [`Periods::of_numbers`].
    #[must_use]
    pub fn numbers(periods: Option<Periods>) -> (u32, u32) {
        periods.map_or((0, 0), |periods| (periods.seconds, periods.kept))
    }

    /// The number of the period that a time belongs to.
    #[must_use]
    pub fn number(self, time: UnixSeconds) -> u64 {
        time.0 / u64::from(self.seconds.max(1))
    }

    /// When a period begins.
    #[must_use]
    pub fn start(self, number: u64) -> UnixSeconds {
        UnixSeconds(number.saturating_mul(self.seconds.into()))
    }
}

/// Which counters a request of a client is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// The namespace.
    pub namespace: NamespaceId,
    /// A time in the period; `None` for the current one. Ignored if the namespace has no periods.
    pub at: Option<UnixSeconds>,
}

/// Names a table of a shard: the counters of one namespace in one period. Tables sort by namespace, and then by period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableKey {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The number of the period; 0 without periods.
    pub period: u64,
}

impl TableKey {
    /// The table of the default namespace.
    pub const DEFAULT: TableKey = TableKey { namespace: NamespaceId::DEFAULT, period: 0 };
}

// The calls in `wire::calls` were released with pairs.
impl From<(NamespaceId, u64)> for TableKey {
    #[inline]
    fn from((namespace, period): (NamespaceId, u64)) -> TableKey {
        TableKey { namespace, period }
    }
}

impl From<TableKey> for (NamespaceId, u64) {
    #[inline]
    fn from(table: TableKey) -> (NamespaceId, u64) {
        (table.namespace, table.period)
    }
}

/// Which counters of a shard a part of a request is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartScope {
    /// The namespace.
    pub namespace: NamespaceId,
    /// Its periods, if it has any.
    pub periods: Option<Periods>,
    /// The number of the period; 0 without periods.
    pub period: u64,
    /// The role of the namespace, which decides how its keys are hashed.
    pub metering: Metering,
    /// Whether the namespace lives in one shard, which decides that too.
    pub is_one_shard: bool,
}

impl PartScope {
    /// The counters that every shard has.
    pub const DEFAULT: PartScope = PartScope {
        namespace: NamespaceId::DEFAULT,
        periods: None,
        period: 0,
        metering: Metering::Off,
        is_one_shard: false,
    };

    /// How its keys are hashed.
    #[inline]
    #[must_use]
    pub fn hasher(self, seed_of_cluster: u64) -> KeyHasher {
        KeyHasher::new(self.namespace, self.metering, self.is_one_shard, seed_of_cluster)
    }

    /// The table of its namespace and period.
    #[inline]
    #[must_use]
    pub fn table_key(self) -> TableKey {
        TableKey { namespace: self.namespace, period: self.period }
    }

    /// The same namespace in a period that never begins. A shard counts nothing there, but it repeats the reply to a
    /// request that it has applied before.
    #[must_use]
    pub fn for_retries_only(self) -> PartScope {
        let never = UnixSeconds(i64::MAX as u64);
        PartScope { period: self.periods.map_or(0, |periods| periods.number(never)), ..self }
    }

    /// Whether it is the result of [`PartScope::for_retries_only`].
    #[must_use]
    pub fn is_for_retries_only(self) -> bool {
        self.periods.is_some() && self == self.for_retries_only()
    }

    /// When its period begins, if the namespace has periods.
    #[must_use]
    pub fn period_start(self) -> Option<UnixSeconds> {
        self.periods.map(|periods| periods.start(self.period))
    }

    /// Whether it is the default namespace.
    #[must_use]
    pub fn is_default(self) -> bool {
        self.namespace == NamespaceId::DEFAULT
    }
}

impl Default for Namespace {
    fn default() -> Namespace {
        Namespace {
            id: NamespaceId::DEFAULT,
            name: String::new(),
            periods: None,
            bounds: Bounds::NONE,
            id_ttl_seconds: EVENT_TTL_SECONDS_DEFAULT,
            cleared: Revision(0),
            closing: Closing::default(),
            metering: Metering::Off,
            is_one_shard: false,
        }
    }
}

/// The namespaces that exist, as shards have to know them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceList {
    /// Counts the changes. A shard ignores an older list.
    pub revision: Revision,
    /// The last number that was given to a namespace.
    pub last: NamespaceId,
    /// The number of each namespace, ascending, and when it was last cleared.
    pub existing: Vec<(NamespaceId, Revision)>,
    /// From format level 4 on: the settings of the namespaces that have or had any, ascending by number.
    pub settings: Option<Vec<NamespaceSettings>>,
}

/// The settings of a namespace, as shards have to know them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamespaceSettings {
    /// The namespace.
    pub id: NamespaceId,
    /// Its periods and its retention.
    pub periods: Option<Periods>,
    /// Its bounds.
    pub bounds: Bounds,
    /// If its settings were ever changed: the retention that it was created with.
    pub first_kept: Option<u32>,
    /// Its closed periods.
    pub closing: Closing,
    /// Its role in metering.
    pub metering: Metering,
    /// Whether it lives in one shard.
    pub is_one_shard: bool,
}

impl NamespaceList {
    /// Orders lists. Raising the format level adds the settings without a new revision.
    #[must_use]
    pub fn version(&self) -> (Revision, bool) {
        (self.revision, self.settings.is_some())
    }

    /// The settings of a namespace. `None` if it is not in the list, or the list is from below format level 4.
    #[must_use]
    pub fn settings_of(&self, id: NamespaceId) -> Option<NamespaceSettings> {
        let all = self.settings.as_ref()?;
        let plain = NamespaceSettings {
            id,
            periods: None,
            bounds: Bounds::NONE,
            first_kept: None,
            closing: Closing::default(),
            metering: Metering::Off,
            is_one_shard: false,
        };
        self.cleared(id).map(|_| all.binary_search_by_key(&id, |one| one.id).map_or(plain, |at| all[at]))
    }

    /// When a namespace was last cleared. `None` if it does not exist.
    #[must_use]
    pub fn cleared(&self, id: NamespaceId) -> Option<Revision> {
        let position = self.existing.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(self.existing[position].1)
    }

    /// Whether a namespace was dropped.
    #[must_use]
    pub fn was_dropped(&self, id: NamespaceId) -> bool {
        id != NamespaceId::DEFAULT && id <= self.last && self.cleared(id).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_increment_names_its_delta_and_the_bound_that_it_would_cross() {
        let limit = Limit::of_numbers([0, 700, 0]);
        assert_eq!(limit.explain_increment(0, 701), "adding 701 to 0 would exceed 700");
        assert_eq!(limit.explain_increment(7, -9), "adding -9 to 7 would go below 0");
        assert_eq!(limit.explain_increment(900, -1), "adding -1 to 900 would exceed 700");
        assert!(limit.explain_increment(1, i64::MAX).ends_with("would exceed 700"), "the sum does not wrap");
        assert_eq!(
            Limit::of_numbers([0, 700, 60]).explain_increment(700, 1),
            "adding 1 to 700 would exceed 700; the period ends at Unix time 60"
        );
    }

    #[test]
    fn a_sum_within_the_bounds_is_not_said_to_cross_one() {
        let limit = Limit::of_numbers([0, 700, 0]);
        for delta in [-5, 695] {
            assert_eq!(limit.explain_increment(5, delta), "the count is 5, and may not go below 0 or above 700");
        }
    }
}
