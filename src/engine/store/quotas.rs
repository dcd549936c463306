//! Memory quotas in a store: how much of each is used here, and which namespaces may not grow.
//!
//! ```text
//! cluster state ── quotas ──► Quotas::measure ── reached here ──┬─► a leader refuses new keys and ids (`Store::queue`)
//! tables ── sizes ──────────►                                   └─► heartbeats ──► so do the leaders in other stores
//! ```
//!
//! A part is refused before it is queued. So it gets no entry, and the parts of other namespaces still share theirs.
//! Applying never reads a quota: replicas cannot differ, and snapshots, moves and splits are never refused.
//!
//! To measure the use of the quotas, a store sums the memory of all its tables. It does that once a second. It does it
//! sooner if the tables have grown enough to reach a quota, or shrunk enough to fall below a quota, but only after a
//! change of at least `QUOTA_STEP_BYTES`. It also does it when the quotas change, or a namespace that had tables.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use crate::store::counting::CountingShard;
use crate::store::counting::memory_use::{FULL_MICROS_MAX, SessionRoom, TableChanges};
use crate::store::part::PartBody;
use crate::store::replica::{Replica, WaitingPart};
use crate::store::{Store, StoreConfig, command};
use dkc_cluster::namespaces::Namespaces;
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, NamespaceId, Revision};
use dkc_types::limits::QUOTA_STEP_BYTES;
use dkc_types::location::StoreLocation;
use dkc_types::namespace::Namespace;
use dkc_types::quota::{QuotaList, QuotaUse};
use dkc_types::viewer::Viewer;
use dkc_types::warning::{Warning, WarningKind};
use dkc_wire::calls::AnyControl;

/// The longest time between two measurements.
const MEASURE_MICROS: u64 = 1_000_000;
/// Each table adds this to [`QUOTA_STEP_BYTES`], so that measuring costs little beside the writes also with thousands.
const STEP_BYTES_PER_TABLE: u64 = 64;
/// A warning names this many quotas at most.
const NAMED_QUOTAS_MAX: usize = 3;

/// The quotas of a store.
#[derive(Default)]
pub(super) struct Quotas {
    /// By the revision of the quota.
    tracked: BTreeMap<Revision, TrackedQuota>,
    /// What `tracked` was made from.
    list: QuotaList,
    namespaces: Arc<Namespaces>,
    /// The memory of each namespace with tables, at the last measurement.
    namespace_bytes: BTreeMap<NamespaceId, u64>,
    /// The quotas that are reached in this store, ascending.
    reached: Vec<Revision>,
    /// The quotas that other stores have reached, and until when that counts.
    reports: BTreeMap<StoreLocation, (Micros, Vec<Revision>)>,
    /// The next measurement is due at this time, or when one of these totals is reached.
    measure_at: Micros,
    measure_after: TableChanges,
}

struct TrackedQuota {
    usage: QuotaUse,
    /// The namespaces that match its pattern, ascending.
    namespaces: Vec<NamespaceId>,
}

impl Quotas {
    /// Takes the quotas and the namespaces of a cluster state. Returns whether [`Quotas::measure`] has to follow.
    fn learn(&mut self, state: &ClusterState, config: &StoreConfig) -> bool {
        let before = mem::replace(&mut self.namespaces, Arc::clone(state.shared_namespaces()));
        if self.list != *state.quotas() {
            self.track_anew(state, config);
            return true;
        }
        if self.is_empty() {
            return false;
        }

        // The shards delete the tables of a clear before it is settled, which leaves the namespace as it is.
        let had_tables = |namespace: &Namespace| self.namespace_bytes.contains_key(&namespace.id);
        let mut is_outdated = before.all().iter().filter(|one| before.is_unsettled(one)).any(had_tables);
        for (old, new) in self.namespaces.differences(&before) {
            is_outdated |= old.or(new).is_some_and(had_tables);
            // A namespace keeps its name, so only one that comes or goes changes what a quota includes.
            let Some(namespace) = old.xor(new) else { continue };
            let quotas = self.tracked.values_mut();
            for quota in quotas.filter(|quota| quota.usage.quota.pattern.matches(Some(namespace.owner_name()))) {
                match quota.namespaces.binary_search(&namespace.id) {
                    Ok(position) => _ = quota.namespaces.remove(position),
                    Err(position) => quota.namespaces.insert(position, namespace.id),
                }
            }
        }
        is_outdated
    }

    /// Matches all quotas against all namespaces.
    fn track_anew(&mut self, state: &ClusterState, config: &StoreConfig) {
        self.list.clone_from(state.quotas());
        self.tracked.clear();
        for quota in &state.quotas().quotas {
            let default = quota.pattern.matches(None).then_some(NamespaceId::DEFAULT);
            let named = state.namespaces().all().iter().filter(|one| quota.pattern.matches(Some(one.owner_name())));
            let namespaces = default.into_iter().chain(named.map(|namespace| namespace.id)).collect();
            let bytes_max = quota.size.store_bytes(config.description.stores, config.memory_bytes_max);
            let usage = QuotaUse::of_quota(quota.clone(), config.store, 0, bytes_max);
            self.tracked.insert(quota.revision, TrackedQuota { usage, namespaces });
        }
    }

    /// Whether the cluster has no quota.
    #[inline]
    fn is_empty(&self) -> bool {
        self.tracked.is_empty()
    }

    /// Whether the last measurement may be out of date.
    #[inline]
    fn is_due(&self, now: Micros, changes: TableChanges) -> bool {
        let has_moved = || {
            let has_grown = changes.grown_bytes >= self.measure_after.grown_bytes;
            let has_shrunk = changes.freed_bytes >= self.measure_after.freed_bytes;
            (has_grown || has_shrunk) && !mutant!("quotas-measured-only-by-the-clock")
        };
        !self.is_empty() && (now >= self.measure_at || has_moved())
    }

    /// Sums the memory of each quota. Returns whether other quotas are reached than before.
    fn measure(&mut self, now: Micros, changes: TableChanges, replicas: &[Replica]) -> bool {
        self.namespace_bytes.clear();
        let mut step_bytes = QUOTA_STEP_BYTES;
        if !self.is_empty() {
            for shard in replicas.iter().filter_map(|replica| replica.machine.counting()) {
                shard.tables.visit_sizes(|namespace, bytes| {
                    *self.namespace_bytes.entry(namespace).or_default() += bytes;
                    step_bytes += STEP_BYTES_PER_TABLE;
                });
            }
        }

        // No quota can be crossed before the tables have grown by the least room, or shrunk by the least excess.
        let mut reached = Vec::new();
        let mut room_bytes = u64::MAX;
        let mut excess_bytes = u64::MAX;
        for (revision, TrackedQuota { usage, namespaces }) in &mut self.tracked {
            usage.used_bytes = namespaces.iter().filter_map(|namespace| self.namespace_bytes.get(namespace)).sum();
            if usage.is_reached() {
                reached.push(*revision);
                excess_bytes = excess_bytes.min(usage.used_bytes - usage.bytes_max);
            } else {
                room_bytes = room_bytes.min(usage.bytes_max - usage.used_bytes);
            }
        }
        self.measure_at = now.plus(MEASURE_MICROS);
        self.measure_after = TableChanges {
            grown_bytes: changes.grown_bytes.saturating_add(room_bytes.max(step_bytes)),
            freed_bytes: changes.freed_bytes.saturating_add(excess_bytes.max(step_bytes)),
        };

        self.reports.retain(|_, (until, _)| now < *until);
        let has_changed = reached != self.reached;
        self.reached = reached;
        has_changed
    }

    /// The namespaces of each quota, ascending, and how many bytes it had left at the last measurement.
    pub(super) fn rooms(&self) -> impl Iterator<Item = (&[NamespaceId], u64)> {
        let room = |usage: &QuotaUse| usage.bytes_max.saturating_sub(usage.used_bytes);
        self.tracked.values().map(move |quota| (quota.namespaces.as_slice(), room(&quota.usage)))
    }

    /// The quotas that are reached in this store.
    pub(super) fn reached(&self) -> &[Revision] {
        &self.reached
    }

    /// Another store says which quotas it has reached. A quota gets a new revision with each size, so an old report
    /// does not hold back a raised quota.
    #[inline]
    pub(super) fn note_report(&mut self, now: Micros, store: StoreLocation, reached: Vec<Revision>) {
        if !reached.is_empty() {
            self.reports.insert(store, (now.plus(FULL_MICROS_MAX), reached));
        } else if !self.reports.is_empty() {
            self.reports.remove(&store);
        }
    }

    /// Whether any store has reached a quota, as far as this store knows.
    #[inline]
    pub(super) fn is_any_reached(&self) -> bool {
        !self.is_empty() && (!self.reached.is_empty() || !self.reports.is_empty())
    }

    /// Whether a namespace is over a quota in this store.
    pub(super) fn is_over_here(&self, namespace: NamespaceId) -> bool {
        self.any_includes(&self.reached, namespace)
    }

    /// Whether a namespace is over a quota here, or at a voter of a shard. All voters have the same keys of that shard,
    /// but each store has other shards too.
    pub(super) fn is_over(&self, now: Micros, replica: &Replica, namespace: NamespaceId) -> bool {
        let voters = replica.group.current_configuration().members().iter().filter(|member| member.incoming);
        let mut reports = voters.filter_map(|voter| self.reports.get(&voter.location));
        let is_over_at_voter = reports.any(|(until, reached)| now < *until && self.any_includes(reached, namespace));
        self.is_over_here(namespace) || (is_over_at_voter && !mutant!("quotas-of-followers-ignored"))
    }

    /// The use of each quota that includes all these namespaces.
    pub(super) fn including<const N: usize>(&self, namespaces: [NamespaceId; N]) -> impl Iterator<Item = &QuotaUse> {
        let includes =
            move |quota: &&TrackedQuota| namespaces.iter().all(|id| quota.namespaces.binary_search(id).is_ok());
        self.tracked.values().filter(includes).map(|quota| &quota.usage)
    }

    /// Whether one of the quotas with these revisions includes a namespace.
    fn any_includes(&self, revisions: &[Revision], namespace: NamespaceId) -> bool {
        let mut quotas = revisions.iter().filter_map(|revision| self.tracked.get(revision));
        quotas.any(|quota| {
            quota.namespaces.binary_search(&namespace).is_ok() || mutant!("one-quota-stops-all-namespaces")
        })
    }

    /// The use of each quota, by pattern.
    fn uses(&self) -> Vec<QuotaUse> {
        let mut uses: Vec<QuotaUse> = self.tracked.values().map(|quota| quota.usage.clone()).collect();
        uses.sort_unstable_by(|one, other| one.quota.pattern.cmp(&other.quota.pattern));
        uses
    }

    /// The warning about quotas of which seven eighths are used. It has no figures, so that it is the same in all
    /// stores, and is not logged again each minute.
    pub(super) fn warning(&self, viewer: &Viewer) -> Option<Warning> {
        let mut high: Vec<&QuotaUse> = self.tracked.values().map(|quota| &quota.usage).collect();
        high.retain(|usage| usage.is_almost_reached() && viewer.may_see_quota(&usage.quota.pattern));
        high.sort_by_key(|usage| !usage.is_reached());
        if high.is_empty() {
            return None;
        }

        let describe = |usage: &&QuotaUse| {
            let state = if usage.is_reached() { "reached, so new keys and ids are refused" } else { "almost reached" };
            format!("the memory quota of {} is {state}", usage.quota.pattern)
        };
        let mut lines: Vec<String> = high.iter().take(NAMED_QUOTAS_MAX).map(describe).collect();
        if high.len() > NAMED_QUOTAS_MAX {
            lines.push(format!("{} more are at seven eighths or above", high.len() - NAMED_QUOTAS_MAX));
        }
        let mut text = format!(
            "{}: delete keys, clear a namespace, or raise it with `dkc cluster set --memory-quota`",
            lines.join("; ")
        );
        if let Some(Namespace { name, .. }) =
            self.one_shard_filler(high[0]).filter(|one| viewer.may_see(Some(&one.name)))
        {
            text += &format!(
                ". The namespace {name:?} lives in one shard, so it gets only one store's share of the quota; to spread \
                 it over all stores, {}",
                dkc_types::way_to_spread!()
            );
        }
        Some(Warning { kind: WarningKind::MemoryQuota, text })
    }

    /// The one-shard namespace that has most of the memory that a quota counts here.
    fn one_shard_filler(&self, usage: &QuotaUse) -> Option<&Namespace> {
        let has_most =
            |id: &&NamespaceId| self.namespace_bytes.get(id).is_some_and(|bytes| *bytes > usage.used_bytes / 2);
        let id = self.tracked.get(&usage.quota.revision)?.namespaces.iter().find(has_most)?;
        self.namespaces.find(*id).filter(|namespace| namespace.is_one_shard)
    }
}

/// The namespace to which a part may add keys or event ids.
pub(super) fn grown_namespace(part: &WaitingPart) -> Option<NamespaceId> {
    Some(match &part.body {
        PartBody::Increment { .. } => {
            command::scope_of_part(&part.encoded).map_or(NamespaceId::DEFAULT, |(scope, _)| scope.namespace)
        }
        PartBody::Call(call) if let AnyControl::RestoreEventIds(call) = &**call => call.table.0,
        PartBody::Call(call) if let AnyControl::RestoreKeylessIds(call) = &**call => call.0.table.0,
        _ => return None,
    })
}

impl Store {
    /// Takes the quotas and the namespaces of the store's cluster state.
    pub(super) fn learn_quotas(&mut self) {
        if self.quotas.learn(&self.cluster.state, &self.config) {
            self.measure_quotas();
        }
    }

    /// Measures the quotas if that is due.
    #[inline]
    pub(super) fn refresh_quotas(&mut self) {
        if self.quotas.is_due(self.now, self.memory.table_changes()) {
            self.measure_quotas();
        }
    }

    /// Measures the quotas. Leaders learn of a change at once: until the next heartbeat they could add megabytes.
    #[cold]
    pub(super) fn measure_quotas(&mut self) {
        if self.quotas.measure(self.now, self.memory.table_changes(), &self.replicas) {
            let leaders = self.replicas.iter().filter_map(Replica::leader_location);
            leaders.filter(|leader| *leader != self.cluster.here).for_each(|leader| self.outbox.report_to(leader));
        }
    }

    /// As a leader: whether a part would add keys or event ids to a namespace that is over a quota.
    #[cold]
    pub(super) fn exceeds_quota(&self, position: usize, part: &WaitingPart) -> bool {
        let Some(namespace) = grown_namespace(part) else { return false };
        let replica = &self.replicas[position];
        if !self.quotas.is_over(self.now, replica, namespace) {
            return false;
        }

        // A session belongs to no namespace, so no quota limits it.
        let routing_seed = self.cluster.map().routing_seed;
        let time = self.clock.at(self.now, &self.cluster).entry_time();
        let adds_nothing = |shard: &CountingShard| {
            shard.needs_no_memory(routing_seed, time, &part.encoded, SessionRoom::Unlimited)
                && !mutant!("quotas-refuse-known-keys")
        };
        !replica.machine.counting().is_none_or(adds_nothing)
    }

    /// The use of each quota in this store, by pattern.
    #[must_use]
    pub fn quota_uses(&self) -> Vec<QuotaUse> {
        self.quotas.uses()
    }
}
