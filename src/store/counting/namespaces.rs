//! What a store does about namespaces: it puts their settings and expired periods into the logs of the shards that it leads,
//! and decides which requests have to wait.
//!
//! A request waits while a clear or a drop of its namespace is not settled (`cluster/namespaces.rs`), and until its shard
//! knows the settings. It waits in its gateway: the store redirects it to the same leader.
//!
//! The gateway that was asked for a clear or a drop settles it. In case that one fails, stores answer each poll of the
//! controller with the list that their shards know, for as long as something is unsettled.

use std::collections::BTreeMap;

use crate::cluster::control::ControlMessage;
use crate::cluster::namespaces::Namespaces;
use crate::cluster::state::ClusterCommand;
use crate::mutant::mutant;
use crate::store::Store;
use crate::store::command::{self, BoundsFrom, ExpiredPeriods};
use crate::store::counting::CountingShard;
use crate::store::counting::tables::TableKey;
use crate::store::part::{PartAnswer, PartBody};
use crate::store::replica::Replica;
use crate::types::cluster::ClusterChange;
use crate::types::consistency::ReadConsistency;
use crate::types::error::ErrorCode;
use crate::types::ids::{Index, Micros, NamespaceId, Revision, ShardId, Term};
use crate::types::location::StoreLocation;
use crate::types::namespace::{PartScope, Periods};

/// What a replica has done about namespaces as a leader. Not part of the replicated state.
#[derive(Default)]
pub(crate) struct NamespaceProposals {
    /// The term in which it has last proposed a list, and the version of that list.
    list: (Term, (Revision, bool)),
    /// The newest list of format level 4 that a gateway has sent. This store may not have heard of it otherwise.
    received: Revision,
    /// Its last entry that deletes periods or settles changes. One is under way at a time.
    entry: (Term, Index),
    /// Since when it has seen each period that lies in the future.
    ahead_since: BTreeMap<TableKey, Micros>,
    /// In the meta shard: the list that each shard knows.
    known: BTreeMap<ShardId, Revision>,
}

/// Why a read of a namespace is not answered from the present state.
pub(crate) enum ReadObstacle {
    /// It has to be asked again in a moment.
    Wait,
    /// Its period is not kept.
    NoPeriod,
}

impl Replica {
    fn has_namespace_entry_under_way(&self) -> bool {
        let (term, index) = self.namespace_proposals.entry;
        term == self.group.term() && self.group.applied() < index
    }

    /// The answer to a read that has met an obstacle.
    pub(crate) fn answer_to(&self, obstacle: &ReadObstacle, body: PartBody) -> PartAnswer {
        match obstacle {
            ReadObstacle::Wait => self.postpone(body),
            ReadObstacle::NoPeriod => PartAnswer::Refused { code: ErrorCode::NoPeriod },
        }
    }
}

/// Whether a clear or a drop of a namespace may have reached only some shards. `known` is what the store knows.
fn is_unsettled(known: &Namespaces, shard: &CountingShard, id: NamespaceId) -> bool {
    let (namespace, list) = (known.find(id), &shard.tables.list);
    let cleared = namespace.map(|namespace| namespace.cleared).or((id > known.last()).then_some(Revision(0)));
    let shard_is_ahead = list.settings.is_some() && list.revision > known.revision() && list.cleared(id) != cleared;
    let is_unsettled = shard_is_ahead || namespace.is_some_and(|namespace| known.is_unsettled(namespace));
    is_unsettled && !mutant!("clears-seen-before-they-are-settled")
}

/// Whether the store knows a higher retention of a namespace that the shard has yet to learn.
fn has_newer_retention(known: &Namespaces, shard: &CountingShard, id: NamespaceId) -> bool {
    let list = &shard.tables.list;
    let in_store = known.find(id).and_then(|namespace| Some(namespace.periods?.kept));
    let in_shard = list.settings_of(id).and_then(|settings| Some(settings.periods?.kept));
    known.revision() > list.revision && in_store > in_shard
}

impl Store {
    /// As a leader: whether a part may join the queue now, as far as namespaces are concerned.
    pub(crate) fn admits_to_queue(&mut self, position: usize, body: &PartBody) -> bool {
        match body {
            PartBody::Increment { encoded, .. } => command::scope_of_part(encoded)
                .is_none_or(|(scope, from)| self.admits_increments(position, scope, from)),
            PartBody::LearnNamespaces(list) if list.settings.is_some() => {
                let has_time = self.entry_time().is_some();
                let replica = &mut self.replicas[position];
                replica.namespace_proposals.received = list.revision.max(replica.namespace_proposals.received);
                has_time || replica.machine.counting().is_none_or(|shard| !shard.tables.needs_time_to_learn())
            }
            _ => true,
        }
    }

    fn admits_increments(&mut self, position: usize, scope: PartScope, from: BoundsFrom) -> bool {
        let (replica, known) = (&self.replicas[position], self.cluster.state.namespaces());
        let Some(shard) = replica.machine.counting() else { return true };
        let list = &shard.tables.list;
        // Otherwise the log may have a clear that neither the state nor this store knows.
        let knows_log = replica.group.has_applied_own_term()
            && replica.namespace_proposals.received <= list.revision.max(known.revision());
        let lacks_time = from != BoundsFrom::Gateway && scope.periods.is_some() && self.entry_time().is_none();
        if !knows_log || lacks_time || is_unsettled(known, shard, scope.namespace) {
            return false;
        }
        match list.settings_of(scope.namespace) {
            // A gateway that has not heard of format level 4 has put the first bounds into the part.
            Some(settings) => from != BoundsFrom::Gateway || settings.first_kept.is_none(),
            None if list.was_dropped(scope.namespace) => true,
            None if known.has_settings() && scope.namespace <= known.last() => {
                let is_proposed = self.propose_namespaces(position);
                self.handle_effects(position);
                is_proposed
            }
            None => from == BoundsFrom::Gateway,
        }
    }

    /// Why a read cannot be answered from the present state, if it cannot.
    pub(crate) fn read_obstacle(
        &self,
        position: usize,
        scope: PartScope,
        reading: ReadConsistency,
    ) -> Option<ReadObstacle> {
        let shard = self.replicas[position].machine.counting().filter(|_| !scope.is_default())?;
        let (known, id) = (self.cluster.state.namespaces(), scope.namespace);
        if reading == ReadConsistency::Linearizable && is_unsettled(known, shard, id) {
            return Some(ReadObstacle::Wait);
        }
        if scope.periods.is_none() || shard.tables.list.was_dropped(id) || known.was_dropped(id) {
            return None;
        }
        let in_shard = shard.tables.list.settings_of(id).map(|settings| settings.periods);
        let periods = in_shard.or_else(|| known.find(id).map(|namespace| namespace.periods)).flatten();
        match periods.zip(self.entry_time()) {
            Some((periods, time)) => shard.tables.lacks(scope, periods, time).then_some(ReadObstacle::NoPeriod),
            // Below format level 4 the gateway has checked the period.
            None => (known.has_settings() || in_shard.is_some()).then_some(ReadObstacle::Wait),
        }
    }

    /// As a leader: tells the shard the namespaces that this store knows. Returns whether its log has them now.
    pub(crate) fn propose_namespaces(&mut self, position: usize) -> bool {
        let (time, known) = (self.entry_time(), self.cluster.state.namespaces());
        let replica = &mut self.replicas[position];
        let Some(shard) = replica.machine.counting() else { return false };
        let proposal = (replica.group.term(), known.version());
        let is_known = known.last() == NamespaceId::DEFAULT || shard.tables.list.version() >= known.version();
        if is_known || replica.namespace_proposals.list == proposal {
            return true;
        }
        let needs_time = known.has_settings() && shard.tables.needs_time_to_learn();
        // Increments that were admitted before a clear was known have to come before it.
        let is_cleared = |(scope, _): (PartScope, _)| is_unsettled(known, shard, scope.namespace);
        let would_overtake =
            replica.waiting().any(|part| command::scope_of_part(&part.encoded).is_some_and(is_cleared));
        if would_overtake || (needs_time && time.is_none()) {
            return false;
        }
        let mut entry = Vec::new();
        command::begin_batch(&mut entry, shard.epoch, time.filter(|_| needs_time));
        entry.extend(command::namespaces_part(&known.list()));
        let is_proposed = replica.group.propose(entry, &mut self.effects).is_ok();
        if is_proposed {
            replica.namespace_proposals.list = proposal;
        }
        is_proposed
    }

    /// As a leader: deletes the periods that are due (`tables/retention.rs`).
    pub(crate) fn propose_expired_periods(&mut self, position: usize) {
        let replica = &self.replicas[position];
        let (Some(shard), Some(time)) = (replica.machine.counting(), self.entry_time()) else { return };
        if replica.has_namespace_entry_under_way() {
            return;
        }
        let (mut entry, mut ahead_since) = (Vec::new(), BTreeMap::new());
        if !shard.tables.deletes_by_entry_time() {
            let has_outlived = |key, periods: Periods| {
                let since = replica.namespace_proposals.ahead_since.get(&key).copied().unwrap_or(self.now);
                ahead_since.insert(key, since);
                (self.now.0 - since.0) / 1_000_000 > periods.start(u64::from(periods.kept) + 1).0
            };
            let mut periods = shard.tables.due(time, |periods| self.retention_time(periods), has_outlived);
            periods.retain(|(id, _)| !has_newer_retention(self.cluster.state.namespaces(), shard, *id));
            if !periods.is_empty() {
                entry = ExpiredPeriods { time, revision: shard.tables.list.revision, periods }.entry();
            }
        } else if shard.tables.expired(time).any(|(_, periods)| self.retention_time(periods).is_some()) {
            command::begin_batch(&mut entry, shard.epoch, Some(time));
        }
        let replica = &mut self.replicas[position];
        replica.namespace_proposals.ahead_since = ahead_since;
        if !entry.is_empty()
            && let Ok(index) = replica.group.propose(entry, &mut self.effects)
        {
            replica.namespace_proposals.entry = (replica.group.term(), index);
        }
    }

    /// The controller polls this store. If a clear or a drop is not settled, says which list the shards here know.
    pub(crate) fn report_namespaces(&mut self, controller: StoreLocation) {
        if self.cluster.state.namespaces().unsettled().is_none() || mutant!("only-gateways-settle") {
            return;
        }
        let led = self.replicas.iter().filter(|replica| replica.group.is_leader());
        let known: Vec<_> =
            led.filter_map(|replica| Some((replica.shard, replica.machine.counting()?.tables.list.revision))).collect();
        // A shard with one replica and no tables has no maintenance that would do it.
        for (shard, _) in &known {
            if let Some(position) = self.position_of(*shard) {
                self.propose_namespaces(position);
                self.handle_effects(position);
            }
        }
        self.send_control(controller, ControlMessage::NamespacesKnown(known));
    }

    /// As the controller: settles what all shards know.
    pub(crate) fn settle_namespaces(&mut self, reported: &[(ShardId, Revision)]) {
        let Some(position) = self.position_of(ShardId::META) else { return };
        let (meta, map) = (&mut self.replicas[position], self.cluster.map());
        let known = &mut meta.namespace_proposals.known;
        for &(shard, revision) in reported.iter().filter(|(shard, _)| !map.locations_of(*shard).is_empty()) {
            let known = known.entry(shard).or_default();
            *known = revision.max(*known);
        }
        let Some(state) = meta.machine.cluster() else { return };
        // If the state lacks a split, the parent's last report counts: its children know at least as much.
        let by_all = state.shards(map).map(|shard| known.get(&shard).copied().unwrap_or_default()).min();
        let by_all = by_all.unwrap_or_default();
        if !state.namespaces().would_settle(by_all) || meta.has_namespace_entry_under_way() {
            return;
        }
        let settle = ClusterCommand::Change(ClusterChange::SettleNamespaces(by_all));
        if let Some(index) = meta.propose_cluster(self.now, &[settle], &mut self.effects) {
            meta.namespace_proposals.entry = (meta.group.term(), index);
        }
        self.handle_effects(position);
    }
}
