//! What the simulator looks at in a store, and what it changes there.

use crate::sessions::ended::SessionRange;
use crate::store::Store;
use crate::store::counting::CountingShard;
use crate::store::counting::events::{IdKey, StoredId};
use crate::store::counting::tables::Table;
use crate::store::meta::cluster_view::MetaLeader;
use dkc_cluster::state::ClusterState;
use dkc_counters::Increment;
use dkc_raft::{Entry, Group};
use dkc_types::cluster::ClusterStatus;
use dkc_types::ids::{FormatLevel, Index, SessionId, ShardId, UnixMillis, UnixSeconds};
use dkc_types::namespace::{PartScope, Periods};
use dkc_types::update::Update;

impl Store {
    /// Whether a purge of deleted keys is under way.
    #[must_use]
    pub fn is_purging(&self) -> bool {
        self.checkpoints.scheduler.is_purging()
    }

    /// Changes `--scrub-every` while the store runs.
    pub fn set_scrub_every(&mut self, micros: u64) {
        self.config.scrub_every_micros = micros;
    }

    /// Changes one counter of a replica behind the back of its log. `choice` selects the table, whether a key is
    /// changed, deleted or added, and the key. In a table with event ids it may change the deadline of an id instead.
    pub fn forge(&mut self, shard: ShardId, choice: u64) {
        let Some(replica) = self.replicas.iter_mut().find(|replica| replica.shard == shard) else { return };
        let range = replica.range();
        let Some(shard) = replica.machine.counting_mut() else { return };
        let tables: Vec<_> = shard.tables.iter().map(|(key, _)| key).collect();
        let (table, choice) = (tables[choice as usize % tables.len()], choice as usize / tables.len());
        let Some(Table { counters, ids, .. }) = shard.tables.get_mut(table) else { return };
        let id = ids.iter_from(IdKey::FIRST).nth(choice % (2 * ids.len() as usize + 1));
        if let Some(mut id) = id.filter(|id| id.record.deadline < u32::MAX) {
            id.record.deadline = u32::MAX;
            return ids.entry(id.key()).set(id, 0);
        }
        let hasher = counters.hasher();
        let existing = counters.counters_in(range).nth(choice / 3 % counters.len().max(1) as usize);
        let mut new_keys = (0u64..).map(|number| format!("forged {number}").into_bytes());
        let (update, key, delta) = match (existing, choice % 3) {
            (Some(counter), 0) => (Update::Add, Some(counter.key.to_vec()), if counter.count > 0 { -1 } else { 1 }),
            (Some(counter), 1) => (Update::Delete, Some(counter.key.to_vec()), 0),
            _ => (Update::Add, new_keys.find(|key| range.contains(hasher.hash(key))), 1),
        };
        let key = key.unwrap_or_default();
        counters.update(update, &[Increment { hash: hasher.hash(&key), key: &key, delta }], &mut Vec::new());
    }

    /// The last applied entry and the state of a counting shard's replica, unless that is being loaded or divided.
    pub fn counting_state(&self, shard: ShardId) -> Option<(Index, &CountingShard)> {
        let replica = self.replicas.iter().find(|replica| replica.shard == shard && replica.machine.is_consistent())?;
        Some((replica.group.applied(), replica.machine.counting().filter(|state| !state.tables.is_dividing())?))
    }

    /// Whether the replica of a shard is quarantined here.
    #[must_use]
    pub fn is_quarantined(&self, shard: ShardId) -> bool {
        self.replicas.iter().any(|replica| replica.shard == shard && replica.checks.is_quarantined)
    }

    /// Whether the replica of a shard is a suspect here.
    #[must_use]
    pub fn is_suspect(&self, shard: ShardId) -> bool {
        self.replicas.iter().any(|replica| replica.shard == shard && replica.checks.is_suspect)
    }

    /// Whether a replica here has an event id or a hold that is due at `time`, or may have such a key by the bounds of its pages.
    #[must_use]
    pub fn may_have_due_keys(&self, shard: ShardId, time: UnixMillis) -> bool {
        let state = self.replicas.iter().find(|replica| replica.shard == shard).and_then(|one| one.machine.counting());
        let is_due = |id: StoredId| u64::from(id.record.deadline) < (time.0 / 1_000).min(u32::MAX.into());
        let mut tables = state.into_iter().flat_map(|state| state.tables.iter());
        tables.any(|(_, table)| {
            table.counters.may_have_due(time)
                || table.holds.has_due(dkc_types::ids::UnixSeconds(time.0 / 1_000))
                || table.ids.iter_from(IdKey::FIRST).any(is_due)
        })
    }

    /// The sum of the counts of the default namespace in all replicas here.
    #[must_use]
    pub fn sum_of_counts(&self) -> i128 {
        let shards = self.replicas.iter().filter_map(|replica| replica.machine.counting());
        shards.filter_map(|shard| shard.counters_of(PartScope::DEFAULT)).map(|counters| counters.totals().sum).sum()
    }

    /// What `dkc node list` would show, if this store is the controller.
    #[must_use]
    pub fn controller_status(&self) -> Option<ClusterStatus> {
        self.controlled_state().map(|state| self.controller.status(self.now, state, self.cluster.map()))
    }

    /// The nodes and settings that this store knows.
    #[must_use]
    pub fn known_cluster(&self) -> &ClusterState {
        &self.cluster.state
    }

    /// The sessions that have expired, if the meta shard has a replica here. `with_ended` adds those that ended
    /// earlier.
    #[must_use]
    pub fn sessions_over(&self, with_ended: bool) -> Vec<SessionRange> {
        let Some(meta) = self.replicas.first().and_then(|replica| replica.machine.meta()) else {
            return Vec::new();
        };
        let mut over = vec![(SessionId::NONE, meta.registry.expired_up_to())];
        if with_ended && meta.registry.level() > FormatLevel::FIRST {
            over.extend(meta.registry.ended_after(SessionId::NONE, usize::MAX).0);
        }
        over
    }

    /// Whether a scan or a range read has skipped a blocked sweep since the last call.
    pub fn take_skipped_sweep(&mut self) -> bool {
        std::mem::take(&mut self.sweeps.was_skipped)
    }

    /// The latest time in the sweeps of event ids that were proposed since the last call.
    pub fn take_ids_swept_by(&mut self) -> Option<UnixSeconds> {
        self.sweeps.ids_swept_by.take()
    }

    /// Whether a replica here has the deduplication window of one of these sessions.
    #[must_use]
    pub fn keeps_windows(&self, sessions: &[SessionRange]) -> bool {
        self.replicas
            .iter()
            .filter_map(|replica| replica.machine.counting())
            .any(|shard| shard.windows.keeps_any(sessions))
    }

    /// Replaces `CLOCK_STEADY_MICROS`.
    pub fn set_clock_steady_micros(&mut self, micros: u64) {
        self.clock.steady_micros_min = micros;
    }

    /// Releases what is held back since a jump of the clock.
    pub fn forget_clock_jumps(&mut self) {
        self.clock.forget_jumps();
    }

    /// Keys with a deadline up to this time are hidden, if any are.
    #[must_use]
    pub fn hidden_until(&self) -> Option<UnixMillis> {
        let jumps = self.clock.at(self.now, &self.cluster).jumps();
        (!jumps.is_empty()).then(|| jumps.until())
    }

    /// For each table of a period here: when it can no longer be read, and its namespace.
    pub fn period_expiries(&self) -> impl Iterator<Item = (UnixSeconds, dkc_types::ids::NamespaceId)> {
        let shards = self.replicas.iter().filter_map(|replica| replica.machine.counting());
        let tables = shards.flat_map(|shard| shard.tables.iter().map(|(key, _)| (&shard.tables.list, key)));
        tables.filter_map(|(list, key)| {
            // A table has the retention that it was created with, which may have changed since.
            let periods = list.settings_of(key.namespace)?.periods?;
            Some((periods.start(key.period.saturating_add(u64::from(periods.kept) + 1)), key.namespace))
        })
    }

    /// The time by which periods of this kind may be deleted, if any.
    #[must_use]
    pub fn retention_time(&self, periods: Periods) -> Option<UnixSeconds> {
        self.clock.at(self.now, &self.cluster).retention_time(periods)
    }

    /// The time by which event ids with this TTL may be swept, if any.
    #[must_use]
    pub fn id_sweep_time(&self, ttl_seconds: u32) -> Option<UnixSeconds> {
        self.clock.at(self.now, &self.cluster).id_sweep_time(ttl_seconds)
    }

    /// From now on, applied entries are kept for [`Store::take_applied_entries`].
    pub fn keep_applied_entries(&mut self) {
        self.keeps_applied_entries = true;
    }

    /// The entries applied since this was last called, in order.
    pub fn take_applied_entries(&mut self) -> Vec<(ShardId, Entry)> {
        std::mem::take(&mut self.applied_entries)
    }

    /// The segment that the log is written to.
    #[must_use]
    pub fn segment(&self) -> dkc_types::ids::SegmentEpoch {
        self.wal.segment()
    }

    /// The group of a shard's replica, if there is one here.
    #[must_use]
    pub fn group(&self, shard: ShardId) -> Option<&Group> {
        self.position_of(shard).map(|position| &self.replicas[position].group)
    }

    /// The cluster state, if this store is the controller.
    #[must_use]
    pub fn controlled_state(&self) -> Option<&ClusterState> {
        MetaLeader::find(&self.replicas).filter(|_| self.is_controller()).map(|meta| meta.state)
    }

    /// What the controller cannot do, and why.
    #[must_use]
    pub fn planning_problems(&self) -> Vec<String> {
        self.controller.problems()
    }

    /// The shards that were split here, and whose log and checkpoints are still kept for their children.
    pub fn retained_parents(&self) -> impl Iterator<Item = ShardId> {
        self.splits.retained_parents()
    }
}
