//! Proposals: which waiting parts become log entries (group commit), and which are refused because queues, memory, a
//! quota or the disk are full (backpressure).

use std::collections::BTreeSet;

use crate::store::counting::CountingShard;
use crate::store::counting::namespaces::Admission;
use crate::store::flow::FlowConditions;
use crate::store::part::{PartBody, PartResult, RequestClass, Ticket};
use crate::store::quotas::grown_namespace;
use crate::store::replica::{ENTRY_OVERHEAD_BYTES, EntryTime, WaitingPart};
use crate::store::{Store, command};
use dkc_mutant::mutant;
use dkc_raft::PeerView;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, ShardId};
use dkc_types::limits::ENTRY_BYTES_TARGET;
use dkc_wal::record::RECORD_HEADER_BYTES;

/// An entry adds at most about this many bytes of memory for each of its bytes. Short new keys come closest.
const MEMORY_PER_ENTRY_BYTE: u64 = 8;
/// A replica can take over the leadership if it has answered within this time.
const ANSWERED_MICROS_MAX: u64 = 1_000_000;

/// What has become of a part that was given to [`Store::queue`].
#[must_use]
pub(super) enum Intake {
    /// It waits for its entry.
    Queued,
    /// It gets no entry, and this is its result: a refusal, a redirect, or a reply of the leader.
    Answered(PartResult),
}

impl Store {
    /// Queues a part that changes something, unless it can be answered without an entry.
    pub(super) fn queue(&mut self, position: usize, ticket: Ticket, body: PartBody, class: RequestClass) -> Intake {
        let replica = &mut self.replicas[position];
        let refused = |code| Intake::Answered(PartResult::Refused { code });

        // Only a leader that will stay takes writes. The gateway tries another replica.
        let hands_over = replica.group.is_transferring() || replica.checks.is_out_of_service();
        let is_remote = ticket.origin.node != self.cluster.here.node;
        if !replica.group.is_leader() || hands_over || (self.shutdown.is_some() && replica.has_peers()) {
            if is_remote && let Some(shutdown) = &mut self.shutdown {
                shutdown.linger(self.now, self.latencies.timing());
            }
            return Intake::Answered(replica.redirect(body));
        }

        // A stopping store still takes parts of its own node: those gateways only finish the requests and
        // pipelines that clients have begun.
        if self.shutdown.is_some() && is_remote {
            return refused(ErrorCode::ShuttingDown);
        }

        // The meta shard's first format level lacks most entries. Its leader is about to raise the level.
        if replica.shard == ShardId::META && replica.machine.level() == FormatLevel::FIRST {
            return Intake::Answered(replica.postpone(body));
        }

        // This part names a period that never begins, so that it can only repeat an answer. An entry without a time
        // admits every period, and would count it.
        if matches!(&body, PartBody::Increment { encoded, .. } if command::is_for_retries_only(encoded))
            && self.clock.at(self.now, &self.cluster).entry_time().is_none()
        {
            return refused(ErrorCode::Unavailable);
        }

        // The leader answers some calls, and requests to the controller, without an entry.
        if let PartBody::Call(call) = &body
            && let Some(answer) = self.lead_call(position, call)
        {
            return Intake::Answered(answer);
        }
        match self.ask_controller(position, &body) {
            // The controller has just begun to lead.
            Some(PartResult::Refused { code: ErrorCode::Unavailable }) => {
                return Intake::Answered(self.replicas[position].postpone(body));
            }
            Some(answer) => return Intake::Answered(answer),
            None => {}
        }

        // The shard's log must have a namespace before any part that uses it.
        let clock = self.clock.at(self.now, &self.cluster);
        let replica = &mut self.replicas[position];
        let is_admitted = match replica.namespace_proposals.admit(clock, &replica.group, &replica.machine, &body) {
            Admission::Now => true,
            Admission::Later => false,
            Admission::AfterList => {
                let is_proposed = replica.propose_namespaces(clock, &mut self.effects);
                self.handle_effects(position);
                is_proposed
            }
        };
        let replica = &mut self.replicas[position];
        if !is_admitted {
            return Intake::Answered(replica.postpone(body));
        }

        // Refuse before proposing: once an entry is in the log, every replica has to apply it.
        let has_room = match &body {
            PartBody::Increment { stamp: Some(stamp), .. } | PartBody::Resolve(stamp) => replica.has_room_for(stamp),
            PartBody::Attach { session, .. } => replica.has_room_for_session(*session),
            PartBody::OpenSession { name, .. } => replica.has_room_to_open(name),
            _ => true,
        };
        let is_bulk = class != RequestClass::Light;
        let Ok(part) = WaitingPart::new(ticket, body) else {
            return refused(ErrorCode::Unsupported);
        };
        if RECORD_HEADER_BYTES + part.encoded.len() + ENTRY_OVERHEAD_BYTES > self.wal.record_bytes_max() {
            return refused(ErrorCode::TooLarge);
        }
        if !has_room || !replica.has_room_to_wait(part.encoded.len()) {
            return refused(ErrorCode::Overloaded);
        }

        // A quota is checked here, and not with full memory in `propose_waiting`: the parts of other namespaces must go
        // on sharing entries. A new leader may not have applied a key yet that its predecessor has acknowledged.
        self.refresh_quotas();
        if self.quotas.is_any_reached() && self.exceeds_quota(position, &part) {
            let waits = self.awaits_relief(grown_namespace(&part));
            let replica = &self.replicas[position];
            let knows_all_keys = replica.group.has_applied_own_term() && replica.is_readable();
            if !waits && (knows_all_keys || mutant!("new-leaders-refuse-known-keys")) {
                return refused(ErrorCode::MemoryFull);
            }
            return Intake::Answered(replica.postpone(part.into_body()));
        }

        // The part waits for `propose_waiting`, so that it shares an entry with other parts (group commit).
        let replica = &mut self.replicas[position];
        if !replica.has_waiting() {
            self.proposing.push_back(replica.shard);
        }
        replica.queue(WaitingPart { is_bulk, ..part });
        Intake::Queued
    }

    /// Lets the held parts of bulk writes go on, as far as flow control allows.
    fn release_bulk(&mut self) {
        let conditions = FlowConditions {
            now: self.now,
            replicas: &self.replicas,
            budget: &self.budget,
            marks: &self.health.marks,
            cluster: &self.cluster,
            timing: self.latencies.timing(),
            has_backlog: !self.backlog.is_empty(),
            is_congested: self.outbox.backlog.is_congested(),
        };
        for part in self.flow.release(&conditions, &mut self.output.replies) {
            self.route_part(part);
        }
    }

    /// Turns waiting parts into entries, one entry per shard in turn, for as long as the log has room.
    pub(super) fn propose_waiting(&mut self) {
        if self.flow.has_held() {
            self.release_bulk();
        }
        if self.proposing.is_empty() {
            return;
        }

        let target = ENTRY_BYTES_TARGET.min(self.wal.record_bytes_max() / 2);
        let mut blocked = Vec::new();

        // Nothing is applied within this loop, so memory use cannot change.
        let own_memory_full = self.memory.is_full(self.config.memory_bytes_max);
        let backlog_memory = MEMORY_PER_ENTRY_BYTE * self.backlog.bytes() as u64;
        let backlog_may_fill_memory =
            backlog_memory > 0 && self.memory.is_full(self.config.memory_bytes_max.saturating_sub(backlog_memory));
        let session_room = self.memory.session_room(self.config.session_limits.reserve_bytes);

        // All entries of this call get the same time.
        let routing_seed = self.cluster.map().routing_seed;
        let clock = self.clock.at(self.now, &self.cluster);
        let time = EntryTime { seconds: clock.entry_time(), millis: clock.entry_millis() };

        // The shards whose timed parts are postponed already. A shard may come up once for each of its parts.
        let mut untimed = BTreeSet::new();
        while let Some(shard) = self.proposing.pop_front() {
            let Some(position) = self.position_of(shard) else { continue };

            // Periods and deadlines need the cluster's time in the entry. Without it, parts wait or go back to their
            // gateways.
            let lacks_time = time.seconds.is_none() && shard != ShardId::META && self.shutdown.is_none();
            if lacks_time && self.replicas[position].has_waiting() && self.clock.delays_entry(self.now, &self.cluster) {
                blocked.push(shard);
                continue;
            }
            if time.millis.is_none() {
                let replica = &mut self.replicas[position];
                if untimed.insert(shard) {
                    replica.postpone_timed_parts(routing_seed, &mut self.output.replies);
                }
                if replica.has_waiting() && replica.may_get_deadlines(self.clock.at(self.now, &self.cluster)) {
                    blocked.push(shard);
                    continue;
                }
            }

            let replica = &self.replicas[position];
            // No follower waits for the entry, and the log is busy. So the parts wait, and share an entry with later
            // parts.
            let gathers = self.wal.is_writing() && !replica.has_peers();
            // Whether there is memory for a part must not depend on where applying has paused.
            let awaits_backlog = backlog_may_fill_memory && replica.group.unapplied_bytes() > 0;
            if gathers || awaits_backlog || replica.group.is_splitting() {
                blocked.push(shard);
                continue;
            }

            // Refuse before proposing: applying an entry must never depend on free space.
            let memory_full = own_memory_full || self.memory.is_full_at_voter(self.now, replica);
            let Some(part) = replica.next_waiting() else { continue };
            let bytes = target.max(part.encoded.len()) + RECORD_HEADER_BYTES + ENTRY_OVERHEAD_BYTES;
            let no_growth = memory_full || self.checkpoints.scheduler.is_short_of_room();
            let needs_memory =
                |shard: &CountingShard| !shard.needs_no_memory(routing_seed, time.seconds, &part.encoded, session_room);
            let refusal = if !self.wal.accepts(bytes) {
                if self.wal.can_grow() {
                    blocked.push(shard);
                    continue;
                }
                Some(ErrorCode::DiskFull)
            } else if no_growth && replica.machine.counting().is_some_and(needs_memory) {
                Some(if memory_full { ErrorCode::MemoryFull } else { ErrorCode::DiskFull })
            } else {
                None
            };

            // If a voter has disk space, leadership will move there. So the part is redirected instead of refused.
            let has_room = |peer: PeerView| {
                let location = replica.locate(peer.replica).filter(|location| !self.disk_health.is_full_at(*location));
                let votes = replica.group.current_configuration().votes(peer.replica);
                location.is_some() && votes && peer.last_contact.plus(ANSWERED_MICROS_MAX) >= self.now
            };
            if refusal == Some(ErrorCode::DiskFull) && replica.group.peers().any(has_room) {
                let replica = &mut self.replicas[position];
                self.output.replies.extend(replica.redirect_waiting());
                if replica.has_waiting() {
                    self.proposing.push_back(shard);
                }
                continue;
            }

            if refusal == Some(ErrorCode::MemoryFull) && self.awaits_relief(None) {
                blocked.push(shard);
                continue;
            }

            let replica = &mut self.replicas[position];
            match refusal {
                Some(code) => self.output.replies.extend(replica.refuse_waiting(code)),
                // While nothing may grow, each part is checked by itself, so each gets an entry of its own.
                None => {
                    let bytes = if no_growth { 0 } else { target };
                    replica.propose_waiting(self.now, time, bytes, &mut self.effects, &mut self.output.replies);
                }
            }

            // The shard queues again at the back, so that a busy shard cannot take all the room in the log.
            if self.replicas[position].has_waiting() {
                self.proposing.push_back(shard);
            }
            self.handle_effects(position);
        }

        self.proposing.extend(blocked);
    }

    /// The leader of the meta shard logs what a cluster needs before it can serve: the format level that it was created
    /// with or is migrated to, and the cluster map.
    pub(super) fn write_level_and_map(&mut self, position: usize) {
        let level = self.config.starting_level();
        let replica = &mut self.replicas[position];
        let lacks_level = replica.shard == ShardId::META && replica.machine.level() < level;
        let group = &mut replica.group;
        if !(lacks_level || replica.machine.lacks_map())
            || !group.has_applied_own_term()
            || group.applied() < group.last()
        {
            return;
        }

        // These are refused only if this replica no longer leads. Then the next leader writes them.
        if lacks_level && !mutant!("old-data-not-migrated") {
            let mut entry = Vec::new();
            command::begin_meta(&mut entry, 0);
            entry.extend(command::level_part(level));
            let _ = group.propose(entry, &mut self.effects);
        }
        if replica.machine.lacks_map() {
            let _ = group.propose(command::map(&self.config.founding_map.encode()), &mut self.effects);
        }
    }
}
