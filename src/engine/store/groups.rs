//! The store's Raft groups: message routing, replicas that begin and end here, and timers.
//!
//! Every input for a group *touches* it, and touched groups are flushed once, at the end of the loop iteration.
//! [`Store::handle_effects`] handles the effects that a group asks for. It is the only place where a group's records
//! enter the log and its messages leave, in this order: the records first, then the messages that have to wait until
//! these are durable.
//!
//! **Beginning and ending** (rule R1). A replica begins when the leader that has added it writes to it. It does not
//! begin because its group is formatted elsewhere, nor by any other message. The log remembers its id for ever, so a
//! late message never brings a removed replica back. A replica that was removed while it was partitioned asks whether
//! it is still a member, and any store that has committed a configuration without it answers. One that does not ask
//! believes only its leader, and only if it has no vote.

use crate::store::Store;
use crate::store::checkpoint::ReceivedChunk;
use crate::store::checkpoints::Checkpoints;
use crate::store::counting::checks::Checksum;
use crate::store::machine::StateMachine;
use crate::store::meta::sessions::may_know_sessions;
use crate::store::output::{Broadcast, ReplicaEvent};
use crate::store::peer::PeerMessage;
use crate::store::peer::outbox::Shortages;
use crate::store::replica::Replica;
use dkc_mutant::mutant;
use dkc_raft::heartbeats::HeartbeatFrame;
use dkc_raft::snapshot_transfer::{CheckpointWork, Stored};
use dkc_raft::{
    CacheBudget, CacheLimits, Conditions, Effects, Envelope, Group, GroupSetup, Message, Notice, RecoveredReplica,
    Timing,
};
use dkc_types::ids::{Micros, NodeId, ReplicaId, ShardId};
use dkc_types::limits::{APPEND_BYTES_TARGET, APPEND_ENTRIES_MAX, MAINTENANCE_MICROS};
use dkc_types::location::StoreLocation;
use dkc_types::prng::mix;
use dkc_wal::Record;

/// How many replicas of a store may campaign at the same time.
const STORE_CAMPAIGNS_MAX: usize = 64;

/// The settings of a replica's Raft group.
pub(super) fn setup(here: StoreLocation, now: Micros, shard: ShardId, replica: ReplicaId) -> GroupSetup {
    // Two stores must not draw the same random numbers, nor two starts of one store.
    let seed = mix(now.0 ^ mix(here.node.0 ^ mix(u64::from(shard.0) << 16 | u64::from(here.store.0))));
    GroupSetup { shard, replica, timing: Timing::default(), batch_entries_max: APPEND_ENTRIES_MAX, seed }
}

impl Store {
    /// Handles a message of another store.
    pub(super) fn peer(&mut self, from: StoreLocation, message: PeerMessage) {
        if self.wal.poisoned().is_some() {
            return;
        }

        match message {
            PeerMessage::Raft(envelope) => self.receive_raft(from, envelope),
            PeerMessage::Heartbeats { beats, disk_full, memory_full, reached_quotas, backlog } => {
                self.flow.note_report(self.now, from, backlog, &self.latencies);
                self.memory.note_full(self.now, from, memory_full);
                self.quotas.note_report(self.now, from, reached_quotas);
                self.disk_health.note_full(from, disk_full);
                self.health.links.note_heartbeats(self.now, from);
                let frame = HeartbeatFrame { to: self.cluster.here, beats };
                frame.envelopes().for_each(|envelope| self.receive_raft(from, envelope));
            }

            // Sessions that are over. Only a store that may have a replica of the meta shard is believed.
            PeerMessage::SessionsExpired(_) | PeerMessage::SessionsEnded(_) if !may_know_sessions(from) => {}
            PeerMessage::SessionsExpired(expired_up_to) => {
                // Other stores of this node may know less than this one.
                self.output.broadcast(Broadcast::SessionsExpired(expired_up_to));
            }
            PeerMessage::SessionsEnded(ranges) => self.output.broadcast(Broadcast::SessionsEnded(ranges)),

            // Replicas that were removed from their group, or whose shard was split.
            PeerMessage::MembershipQuery { shard, replica } => {
                if self.position_of(shard).is_some_and(|at| self.replicas[at].has_removed(replica)) {
                    self.output.peers.push((from, PeerMessage::Removed { shard, replica }));
                }
                self.send_all(self.splits.tell(&self.cluster, from, shard));
            }
            PeerMessage::Removed { shard, replica } => {
                if self.position_of(shard).is_some_and(|at| self.replicas[at].believes_removal(self.now, from)) {
                    self.end_replica(shard, replica);
                }
            }

            PeerMessage::Leads { shard, term } => {
                self.output.events.extend(self.announcements.receive(&self.cluster, from, shard, term));
            }
            PeerMessage::Checksum { shard, replica, index, checksum } => {
                if let Some(position) = self.position_of(shard) {
                    let sum = Checksum { from, replica, index, checksum };
                    self.replicas[position].take_checksum(
                        sum,
                        &self.cluster,
                        &mut self.effects,
                        &mut self.output.events,
                    );
                    self.handle_effects(position);
                }
            }
            PeerMessage::Control(message) => self.control(from, message),
        }
    }

    /// Handles a Raft message for a replica here.
    pub(super) fn receive_raft(&mut self, from: StoreLocation, mut envelope: Envelope) {
        let shard = envelope.shard;
        let known = self.position_of(shard).filter(|&position| self.replicas[position].group.replica() >= envelope.to);

        // A message may begin a new replica, but not of a split shard, nor of a child whose parent is still here.
        if known.is_none() && !self.splits.allow_replica(&self.cluster, &self.replicas, shard) {
            self.keep_for_child(from, envelope);
            return self.send_all(self.splits.tell(&self.cluster, from, shard));
        }

        // A store receives one checkpoint at a time. The leader sends a dropped chunk again.
        if let Message::Chunk(chunk) = &envelope.message {
            let needs_it = known.is_none_or(|position| self.replicas[position].group.commit() < chunk.from.index);
            if needs_it && !self.checkpoints.transfers.accepts_chunk(self.now, shard) {
                return;
            }
        }

        // Entries must not pile up in memory behind a stalled log, nor take the reserve of a full disk.
        if let Message::Append { entries, .. } = &envelope.message {
            self.outbox.backlog.note_append(from);
            if self.disk_health.drops_append(self.now, !entries.is_empty()) {
                return;
            }
            if !self.has_room_for_entries() {
                let Some(position) = known else { return };
                self.replicas[position].group.strip_for_full_disk(&mut envelope);
            }
        }

        // A message for an earlier replica of the shard is dropped.
        let Some(position) = known.or_else(|| self.begin_replica(&envelope)) else { return };
        let replica = &mut self.replicas[position];
        if envelope.to != replica.group.replica() {
            return;
        }
        replica.note_location(envelope.from, from);
        self.deliver(position, envelope);
    }

    /// Gives a group a message, and applies what that commits. Afterwards the position may belong to another replica.
    #[inline]
    fn deliver(&mut self, position: usize, envelope: Envelope) {
        let group = &mut self.replicas[position].group;
        group.set_timing(self.latencies.timing());
        group.receive(self.now, envelope, &mut self.effects);
        self.apply_or_queue(position);
    }

    /// Whether a leader's entries can be accepted. On a full disk the remaining room is for records that free space,
    /// and for what a group cannot work without: terms, votes, which checkpoints are in force, and the first entry of a
    /// new leader.
    fn has_room_for_entries(&self) -> bool {
        self.wal.can_grow() || self.wal.accepts(APPEND_BYTES_TARGET) || mutant!("reserve-taken-by-leaders")
    }

    /// Begins a replica that the group's leader has added and now writes to. Returns its position.
    fn begin_replica(&mut self, envelope: &Envelope) -> Option<usize> {
        let shard = envelope.shard;
        let replica = envelope.to;
        let range = self.cluster.map().range_of(shard)?;
        let writes = matches!(envelope.message, Message::Append { .. } | Message::Chunk(_));
        let was_here = self.membership.was_removed(shard, replica);
        if !writes || (was_here && !mutant!("removed-replicas-begin-again")) {
            return None;
        }

        // The new replica replaces an earlier replica of the shard, and its checkpoints.
        let at = self.wal.append(Record::ReplicaAdded { shard, replica });
        if let Some(position) = self.position_of(shard) {
            let dropped = self.drop_replica(position);
            self.memory.free_later(dropped.machine);
        }
        self.checkpoints.scheduler.forget(shard, at);

        // It begins empty, and gets its state from the leader.
        let nothing = RecoveredReplica::default();
        let mut group = Group::new(&setup(self.cluster.here, self.now, shard, replica), nothing, self.now);
        group.share_links(&self.outbox.links);
        let machine = StateMachine::new(shard, self.wanted(shard).setup);
        let position = self.replicas.partition_point(|other| other.shard < shard);
        self.replicas.insert(position, Replica::new(shard, group, machine, range, self.config.session_limits));
        self.memory.update(&mut self.replicas[position]);
        self.divide_cache();
        self.output.events.push(ReplicaEvent::Begins { shard, replica });
        Some(position)
    }

    /// Ends a replica that was removed from its group for good.
    pub(super) fn end_replica(&mut self, shard: ShardId, replica: ReplicaId) {
        let Some(position) =
            self.position_of(shard).filter(|&position| self.replicas[position].group.replica() == replica)
        else {
            return;
        };

        let at = self.wal.append(Record::ReplicaRemoved { shard, replica });
        self.membership.removed.insert(shard, replica);
        let dropped = self.drop_replica(position);
        self.memory.free_later(dropped.machine);
        self.checkpoints.scheduler.forget(shard, at);
        self.divide_cache();
        self.output.events.push(ReplicaEvent::Ends { shard, replica });
    }

    /// Takes a replica out of the store, and redirects the requests that waited for it.
    pub(super) fn drop_replica(&mut self, position: usize) -> Replica {
        self.redirect_reads(position);
        let mut replica = self.replicas.remove(position);
        let shard = replica.shard;
        replica.give_up_parts(&mut self.output.replies);
        self.memory.forget(&replica);
        self.backlog.forget(&replica);
        self.checkpoints.transfers.forget(shard);
        self.proposing.retain(|other| *other != shard);
        self.schedule.forget(&replica);
        self.membership.placements.remove(&shard);
        replica
    }

    /// Divides the memory for lagging followers among the groups.
    pub(super) fn divide_cache(&mut self) {
        (0..self.replicas.len()).for_each(|position| self.set_cache(position));
    }

    /// Sets how many applied entries a group keeps in memory for lagging followers.
    pub(super) fn set_cache(&mut self, position: usize) {
        let budget = CacheBudget {
            reserved_bytes: self.config.cache_bytes_max,
            replicas: self.replicas.len(),
            state_bytes: self.memory.replica_bytes(),
            free_bytes: self.bytes_max_without_indexes().saturating_sub(self.memory.bytes()),
        };

        // No checkpoint of the meta shard can be made before it has the cluster map. So its first entries stay in
        // memory.
        let Replica { group, machine, .. } = &mut self.replicas[position];
        let limits = if machine.lacks_map() { CacheLimits::default() } else { budget.limits(machine.memory_bytes()) };
        group.set_cache(limits);
    }

    /// Another node's process is down: it refused a new connection. Failover begins at once for the groups that it led
    /// or was about to lead.
    pub(super) fn peer_down(&mut self, node: NodeId) {
        self.elections.expect(self.now);
        self.health.links.note_process_end(node);
        for position in 0..self.replicas.len() {
            let replica = &mut self.replicas[position];
            let leader = replica.group.expected_leader().and_then(|leader| replica.locate(leader));
            if leader.is_some_and(|leader| leader.node == node) {
                replica.group.leader_is_gone(self.now, &mut self.effects);
                self.handle_effects(position);
            } else if replica.group.is_transferring() {
                replica.group.cancel_transfer_to(node);
                self.handle_effects(position);
            }
        }
    }

    /// Runs the timers of all replicas that are due. A replica has one timer, for the earliest of three things: its
    /// Raft group, its periodic maintenance, and its sweep (the search for expired keys and event ids).
    pub(super) fn run_timers(&mut self) {
        if self.wal.poisoned().is_some() {
            return;
        }

        let log_stalled = self.disk_health.log_stalls(self.now);
        let disk_full = self.disk_health.was_full_lately(self.now);

        while let Some(shard) = self.schedule.next_due(self.now) {
            let Some(position) = self.position_of(shard) else { continue };

            // The group knows nothing of the store around it, so it is told the conditions.
            let campaigns_full = self.schedule.campaigns_besides(shard) >= STORE_CAMPAIGNS_MAX;
            let must_stay_active = shard == ShardId::META && self.cluster.must_replace_controller_fast();
            let may_idle = !must_stay_active && !mutant!("groups-never-idle");
            let is_sick = self.health.marks.of(self.now, self.cluster.here.node).is_some();
            let replica = &mut self.replicas[position];
            let leads_last = disk_full || is_sick || replica.checks.is_quarantined;
            let conditions = Conditions { log_stalled, campaigns_full, leads_last, may_idle };
            replica.timer = None;
            replica.group.set_timing(self.latencies.timing());
            if replica.group.deadline().is_some_and(|deadline| deadline <= self.now) {
                replica.group.tick(self.now, conditions, &mut self.effects);
            }

            if replica.needs_maintenance() && replica.maintenance_at <= self.now {
                // A timer this late means that the store was paused. Its peers must not be blamed for the silence.
                if replica.maintenance_at.plus(self.latencies.timing().election_micros) < self.now {
                    self.health.links.note_resume(self.now);
                }
                // All idle groups of a store use the same tick, which is also that of their heartbeats.
                replica.maintenance_at = match replica.group.is_idle() {
                    true => self.now.next_tick(MAINTENANCE_MICROS),
                    false => self.now.plus(MAINTENANCE_MICROS),
                };
                self.maintain_or_queue(position);
            }

            if self.replicas[position].sweep_at().is_some_and(|at| at <= self.now) {
                self.schedule.queue_sweep(&mut self.replicas[position]);
            }

            self.handle_effects(position);
        }

        self.run_sweeps();
    }

    /// Flushes the touched groups at the end of a loop iteration, until nothing is left that could leave now.
    pub(super) fn flush_groups(&mut self) {
        loop {
            self.release_synced();
            let Some(shard) = self.schedule.next_touched() else { break };
            let Some(position) = self.position_of(shard) else { continue };
            let replica = &mut self.replicas[position];
            replica.is_touched = false;
            replica.group.flush(self.now, &mut self.effects);
            self.dispatch_effects(position);
        }

        // Followers report only entries that they know to be committed. Late updates would give them bursts.
        if self.flow.has_held() {
            self.outbox.commit_updates.hasten(self.now);
        }

        // Heartbeats tell the leaders what this store has no room for.
        self.refresh_quotas();
        let shortages = Shortages {
            disk_full: self.disk_health.was_full_lately(self.now),
            memory_full: self.memory.is_full(self.config.memory_bytes_max),
            reached_quotas: self.quotas.reached(),
        };
        self.outbox.flush(self.now, shortages, &mut self.output.peers);
    }

    /// Delivers the messages whose position in the log has become durable, to replicas here or elsewhere. While the
    /// backlog is full they wait, as for a slow disk: without acknowledgements, leaders stop sending entries.
    pub(super) fn release_synced(&mut self) {
        while !self.backlog.is_full(&self.budget)
            && let Some(envelope) = self.outbox.next_synced(self.wal.durable())
        {
            let Some(position) = self.position_of(envelope.shard) else { continue };
            let me = self.replicas[position].group.replica();
            if envelope.from != me {
                // Its sender is no longer here.
                continue;
            }
            if envelope.to == me {
                self.deliver(position, envelope);
            } else {
                self.send(position, envelope);
            }
        }
    }

    /// Sends a message to another replica, if its location is known.
    fn send(&mut self, position: usize, envelope: Envelope) {
        let Some(to) = self.replicas[position].locate(envelope.to) else { return };
        self.outbox.send(self.now, to, envelope, &mut self.output.peers);
    }

    /// Handles the effects that a group asks for, and marks the group to be flushed.
    pub(super) fn handle_effects(&mut self, position: usize) {
        self.dispatch_effects(position);
        self.schedule.touch(&mut self.replicas[position]);
    }

    /// Appends the records of a group, and sends its messages. Those that depend on the records wait for the fsync.
    fn drain_effects(&mut self, position: usize) {
        let mut effects = std::mem::take(&mut self.effects);
        let Effects { records, send_now, send_after, reads, checkpoints: _, notices } = &mut effects;
        notices.drain(..).for_each(|notice| self.notice(position, notice));
        for record in records.drain(..) {
            self.wal.append(record);
        }
        if !send_after.is_empty() {
            self.outbox.hold(self.wal.appended(), send_after.drain(..));
        }
        send_now.drain(..).for_each(|envelope| self.send(position, envelope));
        reads.drain(..).for_each(|answer| self.read_confirmed(position, answer));
        self.effects = effects;
        if !self.effects.checkpoints.is_empty() {
            for work in std::mem::take(&mut self.effects.checkpoints) {
                self.checkpoint_work(position, work);
            }
        }
    }

    fn dispatch_effects(&mut self, position: usize) {
        if !self.effects.is_empty() {
            self.drain_effects(position);
        }

        // Even without effects, the group may have a new leader, new committed entries or another deadline.
        let replica = &mut self.replicas[position];
        if let Some(leader) = replica.take_leader_change() {
            self.output.events.push(ReplicaEvent::Follows { shard: replica.shard, leader });
            if let Some(shutdown) = &mut self.shutdown
                && leader != self.cluster.here
            {
                shutdown.note_leader(self.now, self.latencies.timing(), replica.shard);
            }
            // The new leader may have had no heartbeats from this store so far.
            if !self.quotas.reached().is_empty() && leader != self.cluster.here {
                self.outbox.report_to(leader);
            }
        }
        self.backlog.update(replica);
        self.schedule.note_campaign(replica);
        self.schedule.set_timer(self.now, replica);
    }

    /// Handles what a group reports about its role or its members.
    pub(super) fn notice(&mut self, position: usize, notice: Notice) {
        let replica = &mut self.replicas[position];
        let shard = replica.shard;
        match notice {
            Notice::Campaigns => self.elections.note(self.now),
            Notice::Leads => {
                replica.became_leader(self.now);
                let term = replica.group.term();
                self.output.events.push(ReplicaEvent::Leads { shard, term });
                self.announcements.begin(self.now, shard, term);
                self.announce_leader(position);
            }
            Notice::SteppedDown => {
                replica.sweeper.stop(self.now);
                replica.id_sweeper.stop();
                replica.hold_sweeper.stop();
                replica.lost_leadership(
                    self.now.plus(self.latencies.timing().failover_micros()),
                    &mut self.output.replies,
                );
            }
            Notice::Lost(replica) => self.output.events.push(ReplicaEvent::Lost { shard, replica }),
            Notice::DamagedCheckpoints(replica) => {
                self.output.events.push(ReplicaEvent::DamagedCheckpoints { shard, replica });
            }
            Notice::Faulty(what) => {
                self.wal.poison(format!("the replica of shard {shard} contradicts its Raft group: {what}"));
            }
        }
    }

    /// Handles what a group asks about checkpoints, which are its snapshots.
    fn checkpoint_work(&mut self, position: usize, work: CheckpointWork) {
        let shard = self.replicas[position].shard;
        // Wrong counts must not spread to other replicas. A new leader may not have applied a dispute yet.
        if matches!(work, CheckpointWork::Wanted { .. }) {
            self.replicas[position].review_suspicion(&self.cluster);
        }
        let checks = &self.replicas[position].checks;
        let may_send = !checks.is_out_of_service()
            || (checks.is_quarantined && mutant!("quarantined-replicas-send-snapshots"))
            || (checks.is_suspect && mutant!("suspects-send-snapshots"));

        match work {
            // Sending: the group chooses a checkpoint for a follower, and reads it in chunks.
            CheckpointWork::Wanted { .. } if !may_send => {}
            CheckpointWork::Wanted { from } => {
                self.set_cache(position);
                let newest = self.checkpoints.snapshot_of(&self.replicas[position], from);
                let Some(newest) = newest else { return self.checkpoints.request_now(shard) };
                let group = &mut self.replicas[position].group;
                group.offer(newest.number, newest.from, newest.to, newest.bytes, &mut self.effects);
                self.handle_effects(position);
            }
            CheckpointWork::Read { to, checkpoint, offset } => {
                let kept = self.checkpoints.scheduler.kept(shard);
                match kept.iter().find(|one| one.number == checkpoint.number && may_send) {
                    Some(one) => self.checkpoints.transfers.read(self.now, shard, to, checkpoint, one.bytes, offset),
                    None => {
                        let group = &mut self.replicas[position].group;
                        group.chunk(to, checkpoint, offset, None, &mut self.effects);
                        self.handle_effects(position);
                    }
                }
            }

            // Receiving: the chunks are stored, and then the checkpoint replaces the state.
            CheckpointWork::Store { checkpoint, span, offset, bytes, last } => {
                let chunk = ReceivedChunk { checkpoint, span, offset, bytes, last };
                let wanted = self.wanted(shard);
                let Checkpoints { scheduler, transfers, .. } = &mut self.checkpoints;
                if !transfers.store(self.now, shard, chunk, &wanted, || scheduler.number()) {
                    let group = &mut self.replicas[position].group;
                    group.chunk_stored(checkpoint, offset, Stored::Failed, &mut self.effects);
                    self.handle_effects(position);
                }
            }
            CheckpointWork::Adopt { checkpoint, from: _ } => self.adopt(position, checkpoint),

            CheckpointWork::MarkCorrupt { number } => self.checkpoints.mark_corrupt(&mut self.wal, shard, number),
        }
    }
}
