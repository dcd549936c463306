//! What a store does about namespaces: it puts their settings and expired periods into the logs of the shards that it
//! leads, and decides which requests have to wait.
//!
//! A request waits while a clear or a drop of its namespace is not settled (`cluster/namespaces.rs`), and until its
//! shard knows the settings. It waits in its gateway: the store redirects it to the same leader.
//!
//! The gateway that got a clear or a drop settles it. In case that gateway fails, stores reply to each poll of the
//! controller with the list that their shards know, for as long as something is unsettled.

use std::collections::{BTreeMap, VecDeque};

use crate::store::command::{self, ExpiredPeriods};
use crate::store::counting::CountingShard;
use crate::store::machine::StateMachine;
use crate::store::meta::cluster_clock::ClusterTime;
use crate::store::part::{PartBody, PartResult};
use crate::store::replica::{Replica, WaitingPart};
use dkc_cluster::FoundingMap;
use dkc_cluster::namespaces::Namespaces;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_mutant::mutant;
use dkc_raft::{Effects, Group};
use dkc_types::cluster::ClusterChange;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Index, Micros, NamespaceId, Revision, ShardId, Term, UnixSeconds};
use dkc_types::namespace::{PartScope, Periods, TableKey};
use dkc_wire::calls::AnyControl;

/// A leader's proposals about namespaces. Not part of the replicated state.
#[derive(Default)]
pub(in crate::store) struct NamespaceProposals {
    /// The last list that it has proposed.
    list: ProposedList,
    /// The newest list of format level 4 that a gateway has sent. This store may not know it otherwise.
    received: Revision,
    /// Its last entry that deletes periods or settles changes. One is under way at a time.
    entry_index: Index,
    /// The term of that entry.
    entry_term: Term,
    /// Since when it has seen each period that lies in the future.
    ahead_since: BTreeMap<TableKey, Micros>,
    /// In the meta shard: the list that each shard knows.
    known: BTreeMap<ShardId, Revision>,
}

/// A list of namespaces that a leader has proposed.
#[derive(Default, PartialEq, Eq)]
struct ProposedList {
    term: Term,
    version: (Revision, bool),
}

/// Why a read of a namespace is not answered from the present state.
pub(crate) enum ReadObstacle {
    /// Its gateway tries again in a moment.
    Wait,
    /// Its period is not kept.
    NoPeriod,
}

/// Whether a part may join a leader's queue, as far as namespaces are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Now,
    /// Once the list of namespaces is in the shard's log.
    AfterList,
    /// Its gateway has to try again.
    Later,
}

impl Admission {
    fn now_if(is_admitted: bool) -> Admission {
        if is_admitted { Admission::Now } else { Admission::Later }
    }
}

/// Whether a clear or a drop of a namespace may have reached only some shards. `known` is what the store knows.
fn is_unsettled(known: &Namespaces, shard: &CountingShard, id: NamespaceId) -> bool {
    let namespace = known.find(id);
    let list = &shard.tables.list;
    let cleared = namespace.map(|namespace| namespace.cleared).or((id > known.last()).then_some(Revision(0)));
    let shard_is_ahead = list.settings.is_some() && list.revision > known.revision() && list.cleared(id) != cleared;
    let is_unsettled = shard_is_ahead || namespace.is_some_and(|namespace| known.is_unsettled(namespace));
    is_unsettled && !mutant!("clears-seen-before-they-are-settled")
}

/// Whether the store knows a higher retention of a namespace that the shard has yet to learn.
pub(super) fn has_newer_retention(known: &Namespaces, shard: &CountingShard, id: NamespaceId) -> bool {
    let list = &shard.tables.list;
    let in_store = known.find(id).and_then(|namespace| Some(namespace.periods?.kept));
    let in_shard = list.settings_of(id).and_then(|settings| Some(settings.periods?.kept));
    known.revision() > list.revision && in_store > in_shard
}

/// The retention and the time by which reads of a namespace are checked. The shard's own settings decide, or else the
/// settings that the store knows.
pub(super) fn retention(
    clock: ClusterTime<'_>,
    shard: &CountingShard,
    id: NamespaceId,
) -> Option<(Periods, UnixSeconds)> {
    let in_shard = shard.tables.list.settings_of(id).map(|settings| settings.periods);
    let periods = in_shard.or_else(|| clock.cluster.state.namespaces().find(id).map(|namespace| namespace.periods));
    periods.flatten().zip(clock.entry_time())
}

impl ReadObstacle {
    /// Why a read cannot be answered from the present state, if it cannot.
    pub(crate) fn find(
        clock: ClusterTime<'_>,
        machine: &StateMachine,
        scope: PartScope,
        reading: ReadConsistency,
    ) -> Option<ReadObstacle> {
        let shard = machine.counting()?;
        if scope.is_default() {
            return None;
        }
        let known = clock.cluster.state.namespaces();
        let id = scope.namespace;

        // A clear or a drop must not be seen in one shard and then missed in another.
        if reading == ReadConsistency::Linearizable && is_unsettled(known, shard, id) {
            return Some(ReadObstacle::Wait);
        }

        // A period must still be kept.
        if scope.periods.is_none() || shard.tables.list.was_dropped(id) || known.was_dropped(id) {
            return None;
        }
        match retention(clock, shard, id) {
            Some((periods, time)) => shard.tables.lacks(scope, periods, time).then_some(ReadObstacle::NoPeriod),
            // Below format level 4 the gateway has checked the period.
            None => (known.has_settings() || shard.tables.list.settings_of(id).is_some()).then_some(ReadObstacle::Wait),
        }
    }

    /// The reply to a read that has met this obstacle.
    pub(in crate::store) fn reply(&self, replica: &Replica, body: PartBody) -> PartResult {
        match self {
            ReadObstacle::Wait => replica.postpone(body),
            ReadObstacle::NoPeriod => PartResult::Refused { code: ErrorCode::NoPeriod },
        }
    }
}

impl NamespaceProposals {
    /// Decides whether a part may join the queue.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        clock: ClusterTime<'_>,
        group: &Group,
        machine: &StateMachine,
        body: &PartBody,
    ) -> Admission {
        let Some(shard) = machine.counting() else { return Admission::Now };
        match body {
            PartBody::Increment { encoded, .. } => command::scope_of_part(encoded)
                .map_or(Admission::Now, |(scope, level)| self.admit_increments(clock, group, shard, scope, level)),
            PartBody::LearnNamespaces(list) if list.settings.is_some() => {
                self.received = list.revision.max(self.received);
                Admission::now_if(clock.entry_time().is_some() || !shard.tables.needs_time_to_learn())
            }
            // A restore may be the first to use a namespace in this shard.
            PartBody::Call(call) => {
                let namespace = match &**call {
                    AnyControl::RestoreKeylessIds(call) => call.0.table.0,
                    AnyControl::RestoreHistory(call) => call.0.namespace,
                    _ => return Admission::Now,
                };
                match (PartScope { namespace, ..PartScope::DEFAULT }) {
                    PartScope::DEFAULT => Admission::Now,
                    scope => self.admit_increments(clock, group, shard, scope, FormatLevel::OLDEST),
                }
            }
            _ => Admission::Now,
        }
    }

    fn admit_increments(
        &self,
        clock: ClusterTime<'_>,
        group: &Group,
        shard: &CountingShard,
        scope: PartScope,
        level: FormatLevel,
    ) -> Admission {
        let needs_settings = level >= FormatLevel::NAMESPACE_SETTINGS;
        let known = clock.cluster.state.namespaces();
        let list = &shard.tables.list;
        // Otherwise the log may have a clear that neither the state nor this store knows.
        let knows_log = group.has_applied_own_term() && self.received <= list.revision.max(known.revision());
        let lacks_time = needs_settings && scope.periods.is_some() && clock.entry_time().is_none();
        if !knows_log || lacks_time || is_unsettled(known, shard, scope.namespace) {
            return Admission::Later;
        }

        match list.settings_of(scope.namespace) {
            // A gateway that does not know of format level 4 has put the first bounds into the part.
            Some(settings) => Admission::now_if(needs_settings || settings.first_kept.is_none()),
            None if list.was_dropped(scope.namespace) => Admission::Now,
            None if known.has_settings() && scope.namespace <= known.last() => Admission::AfterList,
            None => Admission::now_if(!needs_settings),
        }
    }

    /// As a leader: tells the shard the namespaces that this store knows. Returns whether its log has them now.
    pub(crate) fn propose_list(
        &mut self,
        clock: ClusterTime<'_>,
        group: &mut Group,
        shard: &CountingShard,
        waiting: &VecDeque<WaitingPart>,
        effects: &mut Effects,
    ) -> bool {
        let time = clock.entry_time();
        let known = clock.cluster.state.namespaces();
        let proposal = ProposedList { term: group.term(), version: known.version() };
        let is_known = known.last() == NamespaceId::DEFAULT || shard.tables.list.version() >= known.version();
        if is_known || self.list == proposal {
            return true;
        }

        let needs_time = known.has_settings() && shard.tables.needs_time_to_learn();
        // Increments that were admitted before a clear was known have to come before it.
        let is_cleared = |(scope, _): (PartScope, _)| is_unsettled(known, shard, scope.namespace);
        let would_overtake = waiting.iter().any(|part| command::scope_of_part(&part.encoded).is_some_and(is_cleared));
        if would_overtake || (needs_time && time.is_none()) {
            return false;
        }

        let mut entry = Vec::new();
        command::begin_batch(&mut entry, shard.epoch, if needs_time { time } else { None });
        entry.extend(command::namespaces_part(&known.list()));
        let is_proposed = group.propose(entry, effects).is_ok();
        if is_proposed {
            self.list = proposal;
        }
        is_proposed
    }

    /// As a leader: deletes the periods that are due (`tables/retention.rs`).
    pub(crate) fn propose_expired_periods(
        &mut self,
        clock: ClusterTime<'_>,
        group: &mut Group,
        shard: &CountingShard,
        effects: &mut Effects,
    ) {
        let Some(time) = clock.entry_time() else { return };
        if self.has_entry_under_way(group) {
            return;
        }

        let mut entry = Vec::new();
        let mut ahead_since = BTreeMap::new();
        if !shard.tables.deletes_by_entry_time() {
            // The entry names the periods. A period in the future goes once this leader has seen it for as long as a
            // true one would be kept.
            let has_outlived = |key, periods: Periods| {
                let since = self.ahead_since.get(&key).copied().unwrap_or(clock.now);
                ahead_since.insert(key, since);
                (clock.now.0 - since.0) / 1_000_000 > periods.start(u64::from(periods.kept) + 1).0
            };
            let mut periods =
                shard.tables.due(time, clock.jumps(), |periods| clock.retention_time(periods), has_outlived);
            periods.retain(|key| !has_newer_retention(clock.cluster.state.namespaces(), shard, key.namespace));
            if !periods.is_empty() {
                entry = ExpiredPeriods { time, revision: shard.tables.list.revision, periods }.entry();
            }
        } else if shard.tables.expired(time).any(|(_, periods)| clock.retention_time(periods).is_some()) {
            // At format level 3 the time of any entry deletes periods, so an empty batch is enough.
            command::begin_batch(&mut entry, shard.epoch, Some(time));
        }
        self.ahead_since = ahead_since;

        if !entry.is_empty()
            && let Ok(index) = group.propose(entry, effects)
        {
            self.note_entry(group, index);
        }
    }

    /// In the meta shard: notes which lists shards know. Returns the command that settles what all shards know, if one
    /// is due.
    pub(crate) fn settle(
        &mut self,
        group: &Group,
        state: &ClusterState,
        map: &FoundingMap,
        reported: &[(ShardId, Revision)],
    ) -> Option<ClusterCommand> {
        for &(shard, revision) in reported.iter().filter(|(shard, _)| !map.locations_of(*shard).is_empty()) {
            let known = self.known.entry(shard).or_default();
            *known = revision.max(*known);
        }

        // If the state lacks a split, the parent's last report counts: its children know at least as much.
        let by_all = state.shards(map).map(|shard| self.known.get(&shard).copied().unwrap_or_default()).min();
        let by_all = by_all.unwrap_or_default();
        let is_due = state.namespaces().would_settle(by_all) && !self.has_entry_under_way(group);
        is_due.then_some(ClusterCommand::Change(ClusterChange::SettleNamespaces(by_all)))
    }

    /// An entry that deletes periods or settles changes was proposed.
    pub(crate) fn note_entry(&mut self, group: &Group, index: Index) {
        self.entry_term = group.term();
        self.entry_index = index;
    }

    fn has_entry_under_way(&self, group: &Group) -> bool {
        self.entry_term == group.term() && group.applied() < self.entry_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::meta::cluster_view::ClusterView;
    use crate::store::tests::fixtures::{NOW, TestGroup, clock_of, view_of};
    use dkc_types::cluster::NodeDescription;
    use dkc_types::ids::FormatLevel;
    use dkc_types::namespace::Namespace;
    use std::sync::Arc;

    const SCOPE: PartScope = PartScope { namespace: NamespaceId(1), periods: None, period: 0, ..PartScope::DEFAULT };

    /// A cluster with one namespace, whose clear may be under way.
    fn with_namespace(is_cleared: bool) -> ClusterView {
        let (mut cluster, mut state) = (view_of(1), ClusterState::default());
        state.apply(&ClusterCommand::Found(vec![NodeDescription::default()], 1)).unwrap();
        state.raise_level(FormatLevel::NEWEST);
        let create = ClusterChange::CreateNamespace(Namespace { name: "a".into(), ..Namespace::default() });
        let clear = ClusterChange::ClearNamespace { id: SCOPE.namespace, after: Revision(0) };
        for change in [create].into_iter().chain(is_cleared.then_some(clear)) {
            state.apply(&ClusterCommand::Change(change)).unwrap();
        }
        cluster.state = Arc::new(state);
        cluster
    }

    fn admit(cluster: &ClusterView, leader: &Replica) -> Admission {
        let (clock, shard) = (clock_of(cluster, 100), leader.machine.counting().unwrap());
        leader.namespace_proposals.admit_increments(
            clock.at(NOW, cluster),
            &leader.group,
            shard,
            SCOPE,
            FormatLevel::FIRST,
        )
    }

    #[test]
    fn the_list_is_proposed_once_before_the_first_increment() {
        let (cluster, mut all) = (with_namespace(false), TestGroup::elect());
        let (clock, last) = (clock_of(&cluster, 100), all.replicas[0].group.last());
        assert_eq!(admit(&cluster, &all.replicas[0]), Admission::AfterList);
        assert!((0..2).all(|_| all.replicas[0].propose_namespaces(clock.at(NOW, &cluster), &mut all.effects)));
        all.replicate();
        assert_eq!((admit(&cluster, &all.replicas[0]), all.replicas[0].group.last()), (Admission::Now, last.next()));
    }

    #[test]
    fn increments_and_linearizable_reads_wait_for_a_clear() {
        let (cluster, [leader, ..]) = (with_namespace(true), TestGroup::elect().replicas);
        assert_eq!(admit(&cluster, &leader), Admission::Later);
        let clock = clock_of(&cluster, 100);
        let waits = |reading| ReadObstacle::find(clock.at(NOW, &cluster), &leader.machine, SCOPE, reading).is_some();
        assert_eq!([ReadConsistency::Linearizable, ReadConsistency::Local].map(waits), [true, false]);
    }

    #[test]
    fn a_clear_is_settled_by_one_entry_once_all_shards_know_it() {
        let (cluster, [Replica { group, .. }, ..]) = (with_namespace(true), TestGroup::elect().replicas);
        let (mut proposals, cleared) = (NamespaceProposals::default(), cluster.state.namespaces().revision());
        let settles = |proposals: &mut NamespaceProposals, known| {
            proposals.settle(&group, &cluster.state, cluster.map(), &[(ShardId(1), known)]).is_some()
        };
        assert!(!settles(&mut proposals, Revision(cleared.0 - 1)));
        assert!(settles(&mut proposals, cleared));
        proposals.note_entry(&group, group.last().next());
        assert!(!settles(&mut proposals, cleared));
    }
}
