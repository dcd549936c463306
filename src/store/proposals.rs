//! Proposals: which waiting parts become log entries (group commit), and which are refused because queues, memory or the
//! disk are full (backpressure).

use std::collections::{BTreeSet, VecDeque};

use crate::raft::PeerView;
use crate::store::Store;
use crate::store::command;
use crate::store::counting::CountingShard;
use crate::store::part::{PartAnswer, PartBody, Ticket};
use crate::store::replica::WaitingPart;
use crate::types::error::ErrorCode;
use crate::types::limits::ENTRY_BYTES_TARGET;
use crate::wal::record::RECORD_HEADER_BYTES;

/// Bytes of an entry besides its parts, at most.
const ENTRY_OVERHEAD_BYTES: usize = 16;
/// A replica can take over the leadership if it has answered within this time.
const ANSWERED_MICROS_MAX: u64 = 1_000_000;

impl Store {
    /// Queues a part that changes something, or returns the answer that refuses or redirects it.
    pub(super) fn queue(&mut self, position: usize, ticket: Ticket, body: PartBody) -> Result<(), PartAnswer> {
        let replica = &mut self.replicas[position];
        let refused = |code| Err(PartAnswer::Refused { code });
        let hands_over = replica.group.is_transferring() || replica.checks.is_quarantined;
        if !replica.group.is_leader() || hands_over || (self.shutdown.is_some() && replica.has_peers()) {
            if let Some(shutdown) = self.shutdown.as_mut().filter(|_| ticket.origin.node != self.here.node) {
                shutdown.linger(self.now, self.latencies.timing());
            }
            return Err(replica.redirect(body));
        }
        if self.shutdown.is_some() {
            return refused(ErrorCode::ShuttingDown);
        }
        // An entry without a time admits every period.
        if matches!(&body, PartBody::Increment { encoded, .. } if command::is_for_retries_only(encoded))
            && self.entry_time().is_none()
        {
            return refused(ErrorCode::Unavailable);
        }
        if let PartBody::Call(call) = &body
            && let Some(answer) = self.lead_call(position, call)
        {
            return Err(answer);
        }
        match self.ask_controller(position, &body) {
            // The controller has just begun to lead.
            Some(PartAnswer::Refused { code: ErrorCode::Unavailable }) => {
                return Err(self.replicas[position].postpone(body));
            }
            Some(answer) => return Err(answer),
            None if !self.admits_to_queue(position, &body) => return Err(self.replicas[position].postpone(body)),
            None => {}
        }
        let replica = &mut self.replicas[position];
        let has_room = match &body {
            PartBody::Increment { stamp: Some(stamp), .. } | PartBody::Resolve(stamp) => replica.has_room_for(stamp),
            PartBody::Attach { session, .. } => replica.has_room_for_session(*session),
            PartBody::OpenSession { name, .. } => replica.has_room_to_open(name),
            _ => true,
        };
        let Ok(part) = WaitingPart::new(ticket, body, replica.machine.level()) else {
            return refused(ErrorCode::Unsupported);
        };
        if RECORD_HEADER_BYTES + part.encoded.len() + ENTRY_OVERHEAD_BYTES > self.wal.record_bytes_max() {
            return refused(ErrorCode::TooLarge);
        }
        if !has_room || !replica.has_room_to_wait(part.encoded.len()) {
            return refused(ErrorCode::Overloaded);
        }
        if !replica.has_waiting() {
            self.proposing.push_back(replica.shard);
        }
        replica.queue(part);
        Ok(())
    }

    /// Turns waiting parts into entries, one entry per shard in turn, for as long as the log has room.
    pub(super) fn propose_waiting(&mut self) {
        if self.proposing.is_empty() {
            return;
        }
        let target = ENTRY_BYTES_TARGET.min(self.wal.record_bytes_max() / 2);
        let mut blocked = VecDeque::new();
        // Nothing is applied within this loop, so it stays true.
        let own_memory_full = self.memory.is_full(self.config.memory_bytes_max);
        let has_session_reserve = self.memory.has_session_reserve(self.config.session_limits.reserve_bytes);
        let routing_seed = self.cluster.map().routing_seed;
        let (time, millis) = (self.entry_time(), self.entry_millis());
        // The shards whose timed parts are postponed already. A shard may come up once for each of its parts.
        let mut untimed = BTreeSet::new();
        while let Some(shard) = self.proposing.pop_front() {
            let Some(position) = self.position_of(shard) else { continue };
            if time.is_none() && self.replicas[position].has_waiting() && self.entry_waits_for_clock(shard) {
                blocked.push_back(shard);
                continue;
            }
            if millis.is_none() {
                if untimed.insert(shard) {
                    let level = self.level();
                    self.replicas[position].postpone_timed_parts(routing_seed, level, &mut self.output.replies);
                }
                if self.replicas[position].has_waiting() && self.may_get_deadlines(&self.replicas[position]) {
                    blocked.push_back(shard);
                    continue;
                }
            }
            let replica = &self.replicas[position];
            // No follower waits for the entry, so it takes all parts that come until the next write can begin.
            let gathers = self.wal.is_writing() && !replica.has_peers();
            if gathers || replica.group.is_splitting() {
                blocked.push_back(shard);
                continue;
            }
            let memory_full = own_memory_full || self.memory.is_full_at_voter(self.now, replica);
            let Some(part) = replica.next_waiting() else { continue };
            let bytes = target.max(part.encoded.len()) + RECORD_HEADER_BYTES + ENTRY_OVERHEAD_BYTES;
            let no_growth = memory_full || self.checkpoints.scheduler.is_short_of_room();
            let needs_memory =
                |shard: &CountingShard| !shard.needs_no_memory(routing_seed, time, &part.encoded, has_session_reserve);
            let refusal = if !self.wal.accepts(bytes) {
                if self.wal.can_grow() {
                    blocked.push_back(shard);
                    continue;
                }
                Some(ErrorCode::DiskFull)
            } else if no_growth && replica.machine.counting().is_some_and(needs_memory) {
                Some(if memory_full { ErrorCode::MemoryFull } else { ErrorCode::DiskFull })
            } else {
                None
            };
            // Leadership is transferred to a store with room.
            let has_room = |peer: PeerView| {
                let location = replica.locate(peer.replica).filter(|location| !self.disk_health.is_full_at(*location));
                let votes = replica.group.configuration().1.votes(peer.replica);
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
            let replica = &mut self.replicas[position];
            match refusal {
                Some(code) => self.output.replies.extend(replica.refuse_waiting(code)),
                // While nothing may grow, each part is checked by itself, so each gets an entry of its own.
                None => {
                    let bytes = if no_growth { 0 } else { target };
                    replica.propose_waiting(
                        self.now,
                        (time, millis),
                        bytes,
                        &mut self.effects,
                        &mut self.output.replies,
                    );
                }
            }
            if self.replicas[position].has_waiting() {
                self.proposing.push_back(shard);
            }
            self.handle_effects(position);
        }
        self.proposing = blocked;
    }

    /// The first leader of the meta shard logs the format level and the cluster map that the cluster was created with.
    pub(super) fn write_map(&mut self, position: usize) {
        let replica = &mut self.replicas[position];
        let group = &mut replica.group;
        if replica.machine.lacks_map() && group.has_applied_own_term() && group.applied() == group.last() {
            if replica.machine.level() < self.config.level {
                let mut level = Vec::new();
                command::begin_meta(&mut level, 0);
                level.extend(command::level_part(self.config.level));
                let _ = group.propose(level, &mut self.effects);
            }
            let map = command::map(&self.config.founding_map.encode());
            // Refused only if this replica no longer leads. Then the next leader writes it.
            let _ = group.propose(map, &mut self.effects);
        }
    }
}
