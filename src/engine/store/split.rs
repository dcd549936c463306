//! Splits: a counting shard ends, and two child shards begin in the same stores, each with half of its hashes. Nothing
//! is copied or sent.
//!
//! ```text
//! controller ── Split ──► leader: waits until every member has its log, and proposes the split entry (raft/split.rs)
//! each replica: reaches that entry, or is told of it ──► Record::Split, divides its state ──► two replicas
//!               ── Splits ──► the other members, and the controller
//! checkpoints of both children ──► Record::ReplicaRemoved frees the parent's log and checkpoints
//! ```
//!
//! The children begin with table 0, and take the tables of namespaces in steps (`counting/tables/division.rs`).
//! A request waits only for the tables of its own namespace, about 0.2 ms for each large one.
//!
//! A shard's number means one range of hashes for ever. Parts and reads for the parent go back to their gateways with
//! [`PartResult::Split`].
//!
//! The parent has no leader after the split, so nobody sends the entry to a replica that lags. Instead, a store that
//! knows of the split replies to every message for the parent with the id of the entry. The cluster state has that id
//! too, for a replica whose peers have all moved since.
//!
//! | a crash after | a start finds | what follows |
//! |---|---|---|
//! | the order | nothing | the controller repeats it |
//! | the split entry | an ordinary entry | the next leader commits or replaces it |
//! | the split, before its record is durable | the parent; the children have acknowledged nothing | it splits again |
//! | the record | the parent's checkpoint and log, then the children's entries | `recovery/splits.rs` divides the state |
//! | one child's checkpoint | that, and the parent for the other child | the other checkpoint is written |
//! | both checkpoints | both children; the parent is not read | the parent's files are freed |

use std::collections::BTreeMap;

use crate::store::Store;
use crate::store::budget::Job;
use crate::store::checkpoint::CheckpointScheduler;
use crate::store::groups::setup;
use crate::store::meta::cluster_view::{ClusterView, MetaLeader, Outgoing};
use crate::store::output::ReplicaEvent;
use crate::store::part::PartResult;
use crate::store::replica::{Replica, position_of};
use dkc_cluster::FoundingMap;
use dkc_cluster::control::ControlMessage;
use dkc_mutant::mutant;
use dkc_raft::{Envelope, PeerView};
use dkc_types::ids::{EntryId, Index, Micros, ReplicaId, ShardId};
use dkc_types::limits::MAINTENANCE_MICROS;
use dkc_types::location::StoreLocation;
use dkc_wal::{GroupState, Record, Wal};

/// The pause after the first attempt to split a shard. It doubles with each attempt, because increments wait during
/// one.
const SPLIT_PAUSE_MICROS_MIN: u64 = 1_000_000;
/// The longest pause between two attempts.
const SPLIT_PAUSE_MICROS_MAX: u64 = 60_000_000;
/// How many messages for its children a parent keeps while it applies its last entries.
const EARLY_MESSAGES_MAX: usize = 16;

/// The splits of a store's replicas.
pub(super) struct Splits {
    /// The split entry of each replica that was ever split here. The log's headers keep them.
    entries: BTreeMap<ShardId, EntryId>,
    /// The parents whose log and checkpoints are kept for their children.
    retained: BTreeMap<ShardId, ReplicaId>,
    /// Whether the cluster state may have splits that the replicas here have not been compared with.
    pub(super) has_news: bool,
}

/// A committed split of a replica that has not divided yet.
pub(super) struct PendingSplit {
    entry: EntryId,
    /// Messages for the children, from members that have divided already. Lost vote requests would cost an election
    /// timeout.
    early_messages: Vec<(StoreLocation, Envelope)>,
}

impl PendingSplit {
    pub(super) fn new(entry: EntryId) -> PendingSplit {
        PendingSplit { entry, early_messages: Vec::new() }
    }
}

/// A leader's attempts to split its shard.
#[derive(Default)]
pub(super) struct SplitAttempts {
    pause_micros: u64,
    next_at: Micros,
}

impl Splits {
    /// The splits that a start has found.
    pub(super) fn new(groups: &BTreeMap<ShardId, GroupState>, retained: BTreeMap<ShardId, ReplicaId>) -> Splits {
        let entries = groups.iter().filter_map(|(shard, group)| Some((*shard, group.split_entry()?))).collect();
        Splits { entries, retained, has_news: true }
    }

    /// Whether [`Store::continue_splits`] may have something to do.
    pub(super) fn has_work(&self) -> bool {
        self.has_news || !self.retained.is_empty()
    }

    /// The shards that were split here, and whose log and checkpoints are still kept for their children.
    pub(super) fn retained_parents(&self) -> impl Iterator<Item = ShardId> {
        self.retained.keys().copied()
    }

    /// The split entry of a shard, if this store knows that it was split.
    pub(super) fn entry(&self, cluster: &ClusterView, shard: ShardId) -> Option<EntryId> {
        self.entries.get(&shard).or_else(|| cluster.state.splits().get(&shard)).copied()
    }

    /// Tells another store the split entry of a shard, if it is known here.
    pub(super) fn tell(&self, cluster: &ClusterView, to: StoreLocation, shard: ShardId) -> Option<Outgoing> {
        let entry = self.entry(cluster, shard)?;
        if mutant!("splits-not-told") {
            return None;
        }
        Some((to, ControlMessage::Splits(vec![(shard, entry)])))
    }

    /// Tells the controller of the splits here that the cluster state lacks.
    pub(super) fn report(&self, cluster: &ClusterView) -> Option<Outgoing> {
        let (_, controller) = cluster.controller?;
        let logged = cluster.state.splits();
        let unlogged = self.entries.iter().filter(|(shard, _)| !logged.contains_key(shard));
        let unlogged: Vec<_> = unlogged.map(|(shard, entry)| (*shard, *entry)).collect();
        (!unlogged.is_empty()).then_some((controller, ControlMessage::Splits(unlogged)))
    }

    /// Whether splits allow a new, empty replica of a shard here. A split shard never begins again. A child does not
    /// begin beside its parent, whose split will create it.
    pub(super) fn allow_replica(&self, cluster: &ClusterView, replicas: &[Replica], shard: ShardId) -> bool {
        let map = cluster.map();
        let has_ancestor = map.ancestors_of(shard).any(|ancestor| position_of(replicas, ancestor).is_some());
        let has_descendant = replicas.iter().any(|other| map.ancestors_of(other.shard).any(|one| one == shard));
        let is_split = has_descendant || self.entry(cluster, shard).is_some();
        (!has_ancestor || mutant!("children-begin-beside-their-parent"))
            && (!is_split || mutant!("split-shards-begin-again"))
    }

    /// A new checkpoint usually frees an old one, but checkpoints of children free nothing until both exist. So on a
    /// full disk the parents give up their older checkpoints.
    fn make_room_for_children(&self, scheduler: &mut CheckpointScheduler, wal: &mut Wal) {
        for &shard in self.retained.keys() {
            if let Some(kept) = scheduler.without_older(shard) {
                let at = wal.append(Record::Checkpoint { shard, kept });
                scheduler.drop_older(shard, at);
            }
        }
    }

    /// A parent that no start would read: each of its children has a checkpoint, or has left this store.
    fn unneeded_parent(
        &self,
        map: &FoundingMap,
        replicas: &[Replica],
        scheduler: &CheckpointScheduler,
    ) -> Option<(ShardId, ReplicaId)> {
        let needs_parent = |child: ShardId, replica: ReplicaId| {
            let running = position_of(replicas, child).map(|position| replicas[position].group.replica());
            let split_again = if mutant!("grandparents-freed-early") { None } else { self.retained.get(&child) };
            running.or(split_again.copied()) == Some(replica) && scheduler.kept(child).newest.is_none()
        };
        let mut retained = self.retained.iter().map(|(shard, replica)| (*shard, *replica));
        retained.find(|&(shard, replica)| {
            let mut children = map.children_of(shard).into_iter().flatten();
            !children.any(|child| needs_parent(child, replica)) || mutant!("parents-freed-at-once")
        })
    }
}

impl Store {
    /// The controller orders a split. Only a leader whose members all keep up begins it.
    pub(super) fn begin_split(&mut self, shard: ShardId) {
        let Some(position) = self.position_of(shard).filter(|&position| self.may_split(&self.replicas[position]))
        else {
            return;
        };
        let replica = &mut self.replicas[position];
        if replica.group.begin_split(self.now).is_ok() {
            let pause_micros = 2 * replica.split_attempts.pause_micros;
            let pause_micros = pause_micros.clamp(SPLIT_PAUSE_MICROS_MIN, SPLIT_PAUSE_MICROS_MAX);
            replica.split_attempts = SplitAttempts { pause_micros, next_at: self.now.plus(pause_micros) };
            self.schedule.touch(replica);
        }
    }

    fn may_split(&self, replica: &Replica) -> bool {
        let is_allowed =
            self.config.founding_map.children_of(replica.shard).is_some() || mutant!("splits-at-any-width");

        // The children's checkpoints need disk space before the parent's are freed.
        let is_ready = |peer: PeerView| {
            let has_room = replica.locate(peer.replica).is_some_and(|at| !self.disk_health.is_full_at(at));
            has_room && self.followers(replica).keeps_up(peer.replica)
        };
        // A division has to finish the merges of trends while requests wait. A table merges only once an hour, so the
        // split can wait instead.
        let is_merging = replica.machine.counting().is_some_and(|shard| shard.tables.is_merging_trends());
        // Some requests wait until a child has all its tables. Several divisions at once would lengthen that wait.
        let is_dividing = |other: &Replica| other.machine.counting().is_some_and(|shard| shard.tables.is_dividing());

        is_allowed
            && !is_merging
            && !self.replicas.iter().any(is_dividing)
            && replica.split_attempts.next_at <= self.now
            && !(self.shutdown.is_some() || self.is_disk_full() || self.is_read_only())
            && (!replica.knows_mismatch() || mutant!("split-despite-a-mismatch"))
            && replica.group.peers().all(is_ready)
    }

    /// Another store says that shards were split.
    pub(super) fn take_splits(&mut self, from: StoreLocation, splits: &[(ShardId, EntryId)]) {
        if let Some(meta) = MetaLeader::find(&self.replicas)
            && self.is_controller()
        {
            // The controller's next run logs them.
            self.controller.note_splits(meta.state, self.cluster.map(), splits);
        }
        for &(shard, entry) in splits {
            let may_end = self.position_of(shard).is_some_and(|at| self.replicas[at].believes_removal(self.now, from));
            self.learn_split(shard, entry, may_end);
        }
    }

    /// A shard was split. A replica of it here splits too, if it was a member then. Otherwise it ends, if `may_end`.
    fn learn_split(&mut self, shard: ShardId, entry: EntryId, may_end: bool) {
        if self.config.founding_map.children_of(shard).is_none() {
            return;
        }

        let Some(position) = self.position_of(shard) else { return };
        let replica = &mut self.replicas[position];
        if replica.group.commit_before_split(entry) {
            replica.split.get_or_insert(PendingSplit::new(entry));
            self.apply_or_queue(position);
        } else if may_end {
            let id = replica.group.replica();
            self.end_replica(shard, id);
        }
    }

    /// Keeps a message for a shard that is not here, if its parent is about to divide.
    pub(super) fn keep_for_child(&mut self, from: StoreLocation, envelope: Envelope) {
        let parent = self.config.founding_map.parent_of(envelope.shard).and_then(|parent| self.position_of(parent));
        if let Some(split) = parent.and_then(|position| self.replicas[position].split.as_mut())
            && split.early_messages.len() < EARLY_MESSAGES_MAX
        {
            split.early_messages.push((from, envelope));
        }
    }

    /// Splits a replica with a pending split, once it has applied all entries before the split entry.
    #[cold]
    pub(super) fn split_if_applied(&mut self, position: usize) {
        let Replica { group, split, machine, .. } = &mut self.replicas[position];
        let is_applied = |split: &mut PendingSplit| {
            let last = Index(split.entry.index.0.saturating_sub(1)).min(group.commit());
            group.applied() >= last || mutant!("splits-before-applying")
        };
        let Some(PendingSplit { entry, early_messages }) = split.take_if(is_applied) else { return };
        // A follower that lags far behind may not have all tables of its own parent yet.
        while machine.counting_mut().is_some_and(|shard| shard.tables.run_division_step()) {}

        #[cfg(any(test, feature = "sim"))]
        if group.applied() < entry.index {
            let payload = dkc_raft::configuration::SPLIT.to_vec().into();
            self.applied_entries
                .push((group.shard(), dkc_raft::Entry { term: entry.term, index: entry.index, payload }));
        }
        self.split_replica(position, entry);
        early_messages.into_iter().for_each(|(from, envelope)| self.receive_raft(from, envelope));
    }

    /// Replaces a replica with those of its children. It has applied all entries before the split entry, and none after
    /// it.
    fn split_replica(&mut self, position: usize, entry: EntryId) {
        let Replica { shard, ref group, ref machine, .. } = self.replicas[position];
        assert!(
            group.applied().next() >= entry.index.min(group.commit().next()),
            "M14: a replica divides only after it has applied every entry before the split entry"
        );
        let replica = group.replica();
        let children = match self.config.founding_map.children_of(shard) {
            Some(children) if machine.is_consistent() && self.wal.poisoned().is_none() => children,
            _ => return self.wal.poison(format!("shard {shard} cannot be split at entry {}", entry.index)),
        };

        // A start divides the state at this record. It needs the parent's files until the children have checkpoints.
        self.wal.append(Record::Split { shard, replica, entry, children });
        self.splits.entries.insert(shard, entry);
        self.splits.retained.insert(shard, replica);
        if !mutant!("checkpoint-outlives-its-shard") {
            self.checkpoints.scheduler.cancel(shard);
        }

        // The parts and reads that waited for the parent are redirected. No replica of the parent can answer them, so
        // each redirect becomes a reply that sends the gateway to the children.
        let replied = self.output.replies.len();
        self.replicas[position].redirect_superseded(entry, &mut self.output.replies);
        let parent = self.drop_replica(position);
        let returned: Vec<_> = self.output.replies.drain(replied..).collect();
        for mut reply in returned {
            if let PartResult::Redirect { body, .. } = reply.body {
                reply.body = PartResult::Split { body };
            }
            self.output.replies.push(reply);
        }

        // The other members have to split before the children's vote requests arrive.
        let here = self.cluster.here;
        for to in parent.members().into_iter().filter(|member| *member != here) {
            self.send_all(self.splits.tell(&self.cluster, to, shard));
        }

        self.output.events.push(ReplicaEvent::Split { shard, entry, children });
        self.begin_children(parent, entry, children);
        self.send_all(self.splits.report(&self.cluster));
    }

    /// Divides the parent's state, and adds a replica for each half. The children of a leader campaign at once.
    fn begin_children(&mut self, parent: Replica, entry: EntryId, children: [ShardId; 2]) {
        let Replica { group, machine, checks, .. } = parent;
        let campaigns = group.is_leader() || group.current_configuration().is_sole_voter(group.replica());
        let machines = machine.begin_division(&self.config.founding_map, group.shard(), entry);
        for (shard, machine) in children.into_iter().zip(machines.expect("a shard with children is a counting shard")) {
            let range = self.config.founding_map.range_of(shard).expect("a child has a range");
            let group = group.child(&setup(self.cluster.here, self.now, shard, group.replica()), entry, self.now);
            let mut child = Replica::new(shard, group, machine, range, self.config.session_limits);
            child.checks.is_quarantined |= checks.is_quarantined;
            child.maintenance_at = self.now.plus(MAINTENANCE_MICROS);
            if campaigns {
                child.group.campaign_after_split(self.now, &mut self.effects);
            }

            self.budget.bill(Job::Applying, child.machine.take_work());
            self.memory.update(&mut child);
            self.checkpoints.adopt_child(&self.wal, shard, entry);
            self.checkpoints.unfinished_tables.insert(shard);
            let position = self.replicas.partition_point(|other| other.shard < shard);
            self.replicas.insert(position, child);
            self.handle_effects(position);
        }
        self.divide_cache();
    }

    /// Follows the splits in the cluster state, and frees the parents that no child needs any more.
    #[cold]
    pub(super) fn continue_splits(&mut self) {
        if std::mem::take(&mut self.splits.has_news) && !mutant!("logged-splits-ignored") {
            let state = self.cluster.state.clone();
            state.splits().iter().for_each(|(shard, entry)| self.learn_split(*shard, *entry, true));
        }

        let map = self.cluster.map();
        let scheduler = &mut self.checkpoints.scheduler;
        while let Some((shard, replica)) = self.splits.unneeded_parent(map, &self.replicas, scheduler) {
            let at = self.wal.append(Record::ReplicaRemoved { shard, replica });
            self.splits.retained.remove(&shard);
            self.membership.removed.insert(shard, replica);
            scheduler.forget(shard, at);
        }

        if self.is_disk_full() && !mutant!("parents-keep-two-checkpoints") {
            self.splits.make_room_for_children(&mut self.checkpoints.scheduler, &mut self.wal);
        }
    }
}
