//! The namespaces of the cluster: part of the cluster state, which every node knows.
//!
//! From format level 4 on, a clear or a drop takes effect in all shards at one moment:
//!
//! ```text
//! decided here ──► each shard deletes the keys ──► settled here
//!                  └── requests for the namespace wait ───────┘
//! ```
//!
//! So nobody sees the namespace empty while a shard still has its keys. A dropped namespace keeps its name until then.

mod calendars;
pub mod closing;
mod companions;
mod differences;

use std::collections::BTreeMap;

use super::codec::{DecodeError, Encode, Reader, encode_structs};
use super::state::ChangeError;
use closing::{ClosablePeriods, all_reopened};
use dkc_mutant::mutant;
use dkc_types::calendar::{Calendar, Calendars};
use dkc_types::closing::Closing;
use dkc_types::cluster::ClusterChange;
use dkc_types::ids::{NamespaceId, Revision};
use dkc_types::limits::{
    EVENT_TTL_SECONDS_DEFAULT, NAMESPACE_NAME_BYTES_MAX, NAMESPACE_PERIOD_SECONDS_MAX, NAMESPACE_PERIODS_MAX,
    NAMESPACES_MAX,
};
use dkc_types::metering::Metering;
use dkc_types::namespace::{Namespace, NamespaceChange, NamespaceList, NamespaceSettings, Periods};
use dkc_types::update::Bounds;
use dkc_wire::calls::Payload;

/// How many changes of settings are remembered, to recognize their retries.
const NONCES_MAX: usize = 64;

/// All namespaces but the default one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespaces {
    /// The last change.
    pub(super) revision: Revision,
    last: NamespaceId,
    /// Ascending by number.
    existing: Vec<Namespace>,
    /// `None` below format level 4.
    changes: Option<Changes>,
    /// Empty below format level 7.
    pub(super) calendars: Calendars,
}

/// What format level 4 adds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Changes {
    /// All shards have applied the clears and drops up to this revision.
    settled: Revision,
    /// Namespaces whose drop is not settled. Their `cleared` is the revision of the drop, or of a later clear.
    dropping: Vec<NamespaceId>,
    /// Namespaces whose settings were changed, and the retention that each was created with.
    first_kept: Vec<(NamespaceId, u32)>,
    /// Those of them that were created with bounds.
    first_bounded: Vec<NamespaceId>,
    /// The latest changes of settings, oldest first.
    nonces: Vec<u64>,
}

encode_structs! {
    Changes { settled dropping first_kept first_bounded nonces }
    Periods { seconds kept }
    Bounds { minimum maximum }
}

/// An id TTL, before a value whose first byte is never [`IdTtl::KIND`]. `None` takes no bytes, as below format level 13.
struct IdTtl(Option<u32>);

impl IdTtl {
    const KIND: u8 = 105;
}

impl Encode for IdTtl {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.into_iter().for_each(|seconds| (IdTtl::KIND, seconds).put(out));
    }

    fn take(rest: &mut Reader<'_>) -> Result<IdTtl, DecodeError> {
        rest.skip(IdTtl::KIND).then(|| u32::take(rest)).transpose().map(IdTtl)
    }
}

/// Whether a namespace lives in one shard, before a value whose first byte is never [`OneShard::KIND`]. False takes no
/// bytes, as below format level 14.
struct OneShard(bool);

impl OneShard {
    const KIND: u8 = 108;
}

impl Encode for OneShard {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.0.then_some(OneShard::KIND));
    }

    fn take(rest: &mut Reader<'_>) -> Result<OneShard, DecodeError> {
        Ok(OneShard(rest.skip(OneShard::KIND)))
    }
}

impl Encode for NamespaceChange {
    fn put(&self, out: &mut Vec<u8>) {
        ((IdTtl(self.id_ttl_seconds), self.minimum), (self.maximum, self.kept)).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<NamespaceChange, DecodeError> {
        let ((IdTtl(id_ttl_seconds), minimum), (maximum, kept)) = Encode::take(rest)?;
        Ok(NamespaceChange { minimum, maximum, kept, id_ttl_seconds })
    }
}

impl Encode for Namespace {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.name.put(out);
        (self.metering, OneShard(self.is_one_shard)).put(out);
        IdTtl(Some(self.id_ttl_seconds).filter(|seconds| *seconds != EVENT_TTL_SECONDS_DEFAULT)).put(out);
        (ClosablePeriods(self.periods, self.closing), (self.bounds, self.cleared)).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<Namespace, DecodeError> {
        let ((id, name), (metering, OneShard(is_one_shard))) = Encode::take(rest)?;
        let id_ttl_seconds = IdTtl::take(rest)?.0.unwrap_or(EVENT_TTL_SECONDS_DEFAULT);
        let (ClosablePeriods(periods, closing), (bounds, cleared)) = Encode::take(rest)?;
        Ok(Namespace { id, name, periods, bounds, id_ttl_seconds, cleared, closing, metering, is_one_shard })
    }
}

impl Encode for NamespaceSettings {
    fn put(&self, out: &mut Vec<u8>) {
        let hashing = (self.metering, OneShard(self.is_one_shard));
        (((self.id, hashing), ClosablePeriods(self.periods, self.closing)), (self.bounds, self.first_kept)).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<NamespaceSettings, DecodeError> {
        let (id, (metering, OneShard(is_one_shard))) = Encode::take(rest)?;
        let (ClosablePeriods(periods, closing), (bounds, first_kept)) = Encode::take(rest)?;
        Ok(NamespaceSettings { id, periods, bounds, first_kept, closing, metering, is_one_shard })
    }
}

impl Encode for i64 {
    fn put(&self, out: &mut Vec<u8>) {
        (*self as u64).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<i64, DecodeError> {
        u64::take(rest).map(|number| number as i64)
    }
}

/// Below format level 4 the settings are left out, and nothing follows the value.
impl Encode for NamespaceList {
    fn put(&self, out: &mut Vec<u8>) {
        (self.revision, self.last).put(out);
        self.existing.put(out);
        self.settings.iter().for_each(|settings| settings.put(out));
    }

    fn take(rest: &mut Reader<'_>) -> Result<NamespaceList, DecodeError> {
        let ((revision, last), existing) = Encode::take(rest)?;
        let settings = if rest.is_empty() { None } else { Some(Encode::take(rest)?) };
        Ok(NamespaceList { revision, last, existing, settings })
    }
}

/// Nothing follows the value. It ends with the calendars, if there are any.
impl Encode for Namespaces {
    fn put(&self, out: &mut Vec<u8>) {
        self.put_without_calendars(out);
        if !self.calendars.is_empty() {
            out.extend(Payload::encode(&self.calendars));
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<Namespaces, DecodeError> {
        let mut all = Namespaces::take_without_calendars(rest)?;
        if !rest.is_empty() {
            all.calendars = Payload::decode(rest.take_rest()).map_err(|_| DecodeError("a calendar is invalid"))?;
        }
        Ok(all)
    }
}

impl Namespaces {
    /// The cluster state has the calendars in its extension. Below format level 4 nothing follows the value.
    pub(super) fn put_without_calendars(&self, out: &mut Vec<u8>) {
        (self.revision, self.last).put(out);
        self.existing.put(out);
        self.changes.iter().for_each(|changes| changes.put(out));
    }

    pub(super) fn take_without_calendars(rest: &mut Reader<'_>) -> Result<Namespaces, DecodeError> {
        let ((revision, last), existing) = Encode::take(rest)?;
        let changes = if rest.is_empty() { None } else { Some(Encode::take(rest)?) };
        Ok(Namespaces { revision, last, existing, changes, calendars: Calendars::new() })
    }

    /// All of them, by number.
    #[must_use]
    pub fn all(&self) -> &[Namespace] {
        &self.existing
    }

    /// The namespace with this name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Namespace> {
        self.existing.iter().find(|namespace| namespace.name == name)
    }

    /// The namespace with this number.
    #[must_use]
    pub fn find(&self, id: NamespaceId) -> Option<&Namespace> {
        self.existing.binary_search_by_key(&id, |namespace| namespace.id).ok().map(|at| &self.existing[at])
    }

    /// All but the namespaces whose drop is decided.
    pub fn staying(&self) -> impl Iterator<Item = &Namespace> {
        self.existing.iter().filter(|namespace| !self.is_dropping(namespace.id))
    }

    /// What shards have to know. For them a namespace is gone as soon as its drop is decided.
    #[must_use]
    pub fn list(&self) -> NamespaceList {
        let settings = |changes: &Changes| {
            let first_kept: BTreeMap<NamespaceId, u32> = changes.first_kept.iter().copied().collect();
            let of = |namespace: &Namespace| {
                let Namespace { id, periods, bounds, closing, metering, is_one_shard, .. } = *namespace;
                let first_kept = first_kept.get(&id).copied();
                let settings = NamespaceSettings { id, periods, bounds, first_kept, closing, metering, is_one_shard };
                (!namespace.is_plain() || is_one_shard || first_kept.is_some()).then_some(settings)
            };
            self.staying().filter_map(of).collect()
        };
        NamespaceList {
            revision: self.revision,
            last: self.last,
            existing: self.staying().map(|namespace| (namespace.id, namespace.cleared)).collect(),
            settings: self.changes.as_ref().map(settings),
        }
    }

    /// As [`NamespaceList::version`].
    #[must_use]
    pub fn version(&self) -> (Revision, bool) {
        (self.revision, self.has_settings())
    }

    /// Whether the cluster has format level 4, so that shards know the settings.
    #[must_use]
    pub fn has_settings(&self) -> bool {
        self.changes.is_some()
    }

    /// Whether a namespace was dropped, and that is settled.
    #[must_use]
    pub fn was_dropped(&self, id: NamespaceId) -> bool {
        id != NamespaceId::DEFAULT && id <= self.last && self.find(id).is_none()
    }

    /// Whether a clear or a drop is complete once all shards know the list with this revision.
    #[must_use]
    pub fn would_settle(&self, known: Revision) -> bool {
        self.existing.iter().any(|one| self.is_unsettled(one) && one.cleared <= known)
    }

    /// Whether a namespace was cleared or dropped, and some shard may still have its keys.
    #[must_use]
    pub fn is_unsettled(&self, namespace: &Namespace) -> bool {
        self.changes.as_ref().is_some_and(|changes| namespace.cleared > changes.settled)
    }

    /// The last clear or drop that is not settled.
    #[must_use]
    pub fn unsettled(&self) -> Option<Revision> {
        self.existing.iter().filter(|one| self.is_unsettled(one)).map(|one| one.cleared).max()
    }

    /// Whether the drop of a namespace is decided, but not settled.
    #[must_use]
    pub fn is_dropping(&self, id: NamespaceId) -> bool {
        self.changes.as_ref().is_some_and(|changes| changes.dropping.contains(&id))
    }

    /// How many namespaces there can be, with the present ones. Each takes a period, so long retentions leave room for
    /// fewer.
    #[must_use]
    pub fn capacity(&self) -> usize {
        let periods: usize = self.existing.iter().map(|one| period_count(one, self.calendars.get(&one.id))).sum();
        NAMESPACES_MAX.min(self.existing.len() + NAMESPACE_PERIODS_MAX.saturating_sub(periods))
    }

    /// The last number that was given out.
    #[must_use]
    pub fn last(&self) -> NamespaceId {
        self.last
    }

    /// The last change.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The cluster has format level 4.
    pub(super) fn allow_changes(&mut self) {
        self.changes.get_or_insert_with(|| Changes { settled: self.revision, ..Changes::default() });
    }

    /// Applies a change that is about namespaces. Returns whether anything has changed.
    pub(super) fn apply(&mut self, revision: Revision, change: &ClusterChange) -> Result<bool, ChangeError> {
        let subject = companions::subject_of(change);
        subject.map_or(Ok(()), |id| self.check_not_companion(id))?;
        let has_changed = match *change {
            ClusterChange::CreateNamespace(ref wanted) => self.create(wanted)?,
            ClusterChange::ClearNamespace { id, after } => self.clear(revision, id, after)?,
            ClusterChange::DropNamespace(id) => {
                self.companions_of(id).for_each(|companion| _ = self.remove(revision, companion));
                self.remove(revision, id)
            }
            ClusterChange::DropPlainNamespace(id) => match self.find(id).filter(|one| !one.is_plain()) {
                Some(namespace) => return Err(ChangeError::NamespaceNotPlain(namespace.name.clone())),
                None => self.remove(revision, id),
            },
            ClusterChange::SetNamespace { id, change, nonce } => {
                self.set(id, change, self.calendars.get(&id).cloned(), nonce)?
            }
            ClusterChange::SettleNamespaces(known) => self.settle(known),
            ClusterChange::ChangeClosing { id, change, after, now } => {
                self.set_closing(id, self.changed_closing(revision, id, change, after, now)?)
            }
            ClusterChange::CompleteClosing { id, through, after } => {
                self.set_closing(id, self.completed_closing(revision, id, through, after)?)
            }
            _ => false,
        };
        if has_changed {
            self.revision = revision;
            subject.into_iter().for_each(|id| self.align_top_ups(id));
        }
        Ok(has_changed)
    }

    /// Adds a namespace. The number and the revision of `wanted` are ignored.
    fn create(&mut self, wanted: &Namespace) -> Result<bool, ChangeError> {
        if self.named(&wanted.name).is_some_and(|known| self.is_dropping(known.id)) {
            return Err(ChangeError::NamespaceDropping(wanted.name.clone()));
        }
        if let Some(known) = self.existing.iter_mut().find(|known| known.name == wanted.name) {
            if mutant!("settings-of-namespaces-change") {
                known.periods = wanted.periods;
                known.bounds = wanted.bounds;
            }
            // A retry, or somebody was faster.
            let is_same = (known.periods, known.bounds, known.metering)
                == (wanted.periods, wanted.bounds, wanted.metering)
                && known.accepts_id_ttl(wanted.id_ttl_seconds)
                && known.accepts_layout(wanted.is_one_shard)
                && !self.calendars.contains_key(&known.id);
            return if is_same { Ok(false) } else { Err(ChangeError::NamespaceExists(wanted.name.clone())) };
        }
        self.add(wanted, None)
    }

    /// Adds a namespace whose name is free.
    fn add(&mut self, wanted: &Namespace, calendar: Option<Calendar>) -> Result<bool, ChangeError> {
        check(wanted)?;
        let id = NamespaceId(self.last.0 + 1);
        let created = Namespace { id, cleared: Revision(0), closing: Closing::default(), ..wanted.clone() };
        let companions = self.new_companions(&created)?;
        if self.existing.len() + companions.len() >= NAMESPACES_MAX {
            return Err(ChangeError::BadSetting(format!(
                "a cluster has at most {NAMESPACES_MAX} namespaces; drop one that is not needed"
            )));
        }
        self.check_periods(&created, calendar.as_ref())?;
        self.calendars.extend(calendar.map(|calendar| (id, calendar)));
        self.last = companions.last().map_or(id, |last| last.id);
        self.existing.push(created);
        self.existing.extend(companions);
        self.align_top_ups(id);
        Ok(true)
    }

    /// Checks that the periods of a namespace and its companions fit beside those of the others.
    fn check_periods(&self, wanted: &Namespace, calendar: Option<&Calendar>) -> Result<(), ChangeError> {
        let others = self.existing.iter().filter(|other| other.metering.parent(other.id) != wanted.id);
        let others: usize = others.map(|other| period_count(other, self.calendars.get(&other.id))).sum();
        // The top-ups have the same periods, and the limits take one.
        let (copies, limits) = if wanted.metering == Metering::Usage { (2, 1) } else { (1, 0) };
        let own = period_count(wanted, calendar);
        let advice = match NAMESPACE_PERIODS_MAX.saturating_sub(others + limits) / copies {
            free if own <= free => return Ok(()),
            0 => "lower the retention of another one with `dkc namespace set NAME --keep`".to_owned(),
            free => format!("keep at most {}", free - 1),
        };
        Err(ChangeError::BadSetting(format!(
            "all namespaces together have at most {NAMESPACE_PERIODS_MAX} periods, including the current ones; the \
             others have {others}, and this one would have {}; {advice}",
            own * copies + limits
        )))
    }

    /// Whether a namespace was created with bounds. Increments from before format level 4 had these.
    #[must_use]
    pub fn was_created_with_bounds(&self, id: NamespaceId) -> bool {
        match &self.changes {
            Some(changes) if changes.first_kept.iter().any(|(changed, _)| *changed == id) => {
                changes.first_bounded.contains(&id)
            }
            _ => self.find(id).is_some_and(|namespace| namespace.bounds != Bounds::NONE),
        }
    }

    fn is_retry(&self, nonce: u64) -> bool {
        self.changes.as_ref().is_some_and(|changes| changes.nonces.contains(&nonce))
            && !mutant!("late-changes-of-settings-applied")
    }

    /// Changes settings, unless this is a retry. The namespace gets `calendar`, with the new retention.
    fn set(
        &mut self,
        id: NamespaceId,
        change: NamespaceChange,
        mut calendar: Option<Calendar>,
        nonce: u64,
    ) -> Result<bool, ChangeError> {
        if self.is_retry(nonce) {
            return Ok(false);
        }

        let at = self.existing.iter().position(|namespace| namespace.id == id).ok_or(ChangeError::NoSuchNamespace)?;
        let mut wanted = self.existing[at].clone();
        if self.is_dropping(id) {
            return Err(ChangeError::NamespaceDropping(wanted.name));
        }

        // The change is made on a copy, so that a refusal leaves the namespace as it was.
        let (_, kept_before) = Periods::numbers(wanted.periods);
        wanted.bounds.minimum = change.minimum.unwrap_or(wanted.bounds.minimum);
        wanted.bounds.maximum = change.maximum.unwrap_or(wanted.bounds.maximum);
        if let Some(calendar) = &mut calendar {
            calendar.kept = change.kept.unwrap_or(calendar.kept);
            wanted.periods = Some(calendar.slots());
        } else if let Some(kept) = change.kept {
            let why = || format!("namespace {:?} has no periods to keep, and cannot get any", wanted.name);
            wanted.periods.as_mut().ok_or_else(|| ChangeError::BadSetting(why()))?.kept = kept;
        }
        // Ids end with their period, so a lower retention shortens their TTL.
        wanted.id_ttl_seconds = change.id_ttl_seconds.unwrap_or(wanted.id_ttl_seconds.min(wanted.id_ttl_seconds_max()));
        check(&wanted)?;
        self.check_periods(&wanted, calendar.as_ref())?;

        // The first change records the retention that the namespace was created with, and whether it had bounds.
        let Some(changes) = &mut self.changes else { return Ok(false) };
        if changes.first_kept.iter().all(|(changed, _)| *changed != id) {
            changes.first_kept.push((id, kept_before));
            changes.first_bounded.extend((self.existing[at].bounds != Bounds::NONE).then_some(id));
        }

        // A retry is recognised by its nonce.
        changes.nonces.push(nonce);
        changes.nonces.drain(..changes.nonces.len().saturating_sub(NONCES_MAX));

        self.existing[at] = wanted;
        self.calendars.extend(calendar.map(|calendar| (id, calendar)));
        Ok(true)
    }

    /// Deletes all keys of a namespace, unless that was done since the change `after`. Only at format level 12 can it
    /// meet closed periods, which it reopens.
    fn clear(&mut self, revision: Revision, id: NamespaceId, after: Revision) -> Result<bool, ChangeError> {
        let namespace = self.existing.iter_mut().find(|namespace| namespace.id == id);
        let namespace = namespace.ok_or(ChangeError::NoSuchNamespace)?;
        if namespace.is_prepaid() && !mutant!("prepaid-namespaces-are-cleared") {
            return Err(ChangeError::BadSetting(format!(
                "namespace {:?} is metered and has no periods, so clearing it would return all credit that was ever \
                 spent; erase single customers, or drop the namespace",
                namespace.name
            )));
        }
        let is_first = namespace.cleared == after;
        if is_first {
            namespace.cleared = revision;
            namespace.closing = all_reopened(namespace.closing, revision);
        }
        Ok(is_first)
    }

    /// Removes a namespace for ever: when that is settled, or at once below format level 4.
    fn remove(&mut self, revision: Revision, id: NamespaceId) -> bool {
        let Some(at) = self.existing.iter().position(|namespace| namespace.id == id) else { return false };
        match &mut self.changes {
            None => _ = self.existing.remove(at),
            Some(_) if mutant!("names-free-before-shards-know") => _ = self.existing.remove(at),
            Some(changes) if changes.dropping.contains(&id) => return false,
            Some(changes) => {
                changes.dropping.push(id);
                self.existing[at].cleared = revision;
            }
        }
        true
    }

    /// All shards have learned the list with this revision.
    fn settle(&mut self, known: Revision) -> bool {
        if !self.would_settle(known) {
            return false;
        }
        let Some(changes) = &mut self.changes else { return false };

        changes.settled = known.min(self.revision);
        let is_gone = |one: &mut Namespace| one.cleared <= known && changes.dropping.contains(&one.id);
        let gone: Vec<NamespaceId> = self.existing.extract_if(.., is_gone).map(|one| one.id).collect();
        changes.dropping.retain(|id| !gone.contains(id));
        changes.first_kept.retain(|(id, _)| !gone.contains(id));
        changes.first_bounded.retain(|id| !gone.contains(id));
        self.calendars.retain(|id, _| !gone.contains(id));
        true
    }
}

/// What a namespace takes of [`NAMESPACE_PERIODS_MAX`]: the periods that it keeps, and the present one.
fn period_count(namespace: &Namespace, calendar: Option<&Calendar>) -> usize {
    calendar.map_or(Periods::numbers(namespace.periods).1, |calendar| calendar.kept) as usize + 1
}

/// Checks a name and settings.
fn check(namespace @ Namespace { name, periods, bounds, id_ttl_seconds, .. }: &Namespace) -> Result<(), ChangeError> {
    let refused = |why: String| Err(ChangeError::BadSetting(why));
    if name.is_empty() || name.len() > NAMESPACE_NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return refused(format!(
            "the name of a namespace has from 1 to {NAMESPACE_NAME_BYTES_MAX} bytes, without control characters"
        ));
    }
    if namespace.is_one_shard && namespace.metering != Metering::Off {
        return refused("a metered namespace cannot live in one shard; it keeps each group of keys in one".to_owned());
    }
    if bounds.minimum > bounds.maximum {
        return refused(format!("the lowest count, {}, is above the highest one, {}", bounds.minimum, bounds.maximum));
    }
    let longest = namespace.id_ttl_seconds_max();
    if !(1..=longest).contains(id_ttl_seconds) {
        return refused(format!(
            "the id TTL of this namespace is from 1 to {longest} seconds, not {id_ttl_seconds}; only a retention of \
             more than 35 days allows a longer one"
        ));
    }
    match periods {
        Some(Periods { seconds, .. }) if !(1..=NAMESPACE_PERIOD_SECONDS_MAX).contains(seconds) => {
            refused(format!("a period has from 1 to {NAMESPACE_PERIOD_SECONDS_MAX} seconds"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
