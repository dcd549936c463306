//! Parts that come back because another replica has to answer them, and parts that wait for a leader.

use super::reply_builder::ReplyBuilder;
use super::{Gateway, Pending, Wait};
use crate::store::part::{PartAnswer, PartBody, PartRequest};
use crate::types::error::ErrorCode;
use crate::types::ids::{NodeId, ShardId};
use crate::types::limits::LEADER_WAIT_MICROS_MAX;
use crate::types::location::StoreLocation;

/// How many redirects of a part a gateway follows at once. After that it waits before each retry.
const REDIRECTS_AT_ONCE: u32 = 3;
/// First pause before a gateway retries a part whose shard has no known leader. It doubles with each retry.
const LEADER_RETRY_MICROS_MIN: u64 = 500;
/// Longest pause before a gateway retries a part whose shard has no known leader.
const LEADER_RETRY_MICROS_MAX: u64 = 20_000;
/// A large part pauses longer, because each retry carries it there and back.
const RETRY_BYTES_PER_MICRO: u64 = 2;

impl Gateway {
    /// Follows a redirect: sends the part to the leader if it is known, else retries after a pause. A part that has
    /// waited too long is refused: it was not applied, and never will be.
    pub(super) fn follow_redirect(
        &mut self,
        part: PartRequest,
        leader: Option<StoreLocation>,
        members: Vec<StoreLocation>,
    ) {
        if self.routes.map().is_split(part.shard) {
            return self.follow_split(part);
        }
        // Only a client can name such a shard.
        if part.shard != ShardId::META && !self.routes.map().contains(part.shard) {
            return self.take_answer(part.ticket, part.shard, PartAnswer::Refused { code: ErrorCode::WrongShard });
        }
        let now = self.now;
        let known = self.routes.redirected(now, part.shard, leader, members);
        if !known && self.routes.needs_lookup(now, part.shard) {
            self.look_up();
        }
        let Some(pending) = self.pending(part.ticket) else { return };
        let redirects = pending.redirects.entry(part.ticket.part).or_default();
        *redirects += 1;
        let redirects = *redirects;
        if !known || redirects > REDIRECTS_AT_ONCE {
            pending.asked.wait = Wait::Leader;
        }
        let (connection, arrived, started) = (pending.connection, pending.asked.since, pending.started);
        let until = match self.connections.get(&connection).is_some_and(|state| state.is_translated) {
            // The timeout of a Redis command is fixed, and runs from its arrival. After it, a write would be `UNKNOWN`.
            true => arrived.plus(LEADER_WAIT_MICROS_MAX),
            false => started.plus(self.timing.leader_wait_micros()),
        };
        if until <= now {
            // A leader keeps sending the part back. If it knew the time, this node would have learned it by now.
            if known
                && part.shard != ShardId::META
                && self.clock.is_none()
                && let Some(pending) = self.pending(part.ticket)
            {
                pending.asked.wait = Wait::Clock;
            }
            return self.take_answer(part.ticket, part.shard, PartAnswer::Refused { code: ErrorCode::Unavailable });
        }
        if known && redirects <= REDIRECTS_AT_ONCE {
            self.resend(part);
        } else {
            let wait = (LEADER_RETRY_MICROS_MIN << redirects.min(16)).min(LEADER_RETRY_MICROS_MAX);
            let wait = match &part.body {
                PartBody::Increment { encoded, .. } => wait.max(encoded.len() as u64 / RETRY_BYTES_PER_MICRO),
                _ => wait,
            };
            self.last_retry += 1;
            self.retries.insert((now.plus(wait), self.last_retry), part);
        }
    }

    /// Sends a redirected part again. A read is not recorded as sent to the leader: any replica may answer it, so its
    /// answer would not show that the leader is alive.
    pub(super) fn resend(&mut self, part: PartRequest) {
        if self.routes.map().is_split(part.shard) {
            return self.follow_split(part);
        }
        let leader = match part.body.is_read() {
            true => self.routes.leader(part.shard),
            false => self.routes.route_to_leader(self.now, part.shard),
        };
        self.send_again(leader, part);
    }

    fn send_again(&mut self, to: StoreLocation, part: PartRequest) {
        if let Some(Pending { answer: ReplyBuilder::Scan { location, .. }, .. }) = self.pending(part.ticket) {
            *location = to;
        }
        self.output.parts.push((to, part));
    }

    /// A replica on this node has learned who leads its shard. Parts that wait for a leader are sent there at once.
    pub fn leader_changed(&mut self, shard: ShardId, leader: StoreLocation) {
        // A child with a leader shows that its parent was split.
        self.routes.add_splits(self.config.founding_map.parent_of(shard));
        self.routes.redirected(self.now, shard, Some(leader), Vec::new());
        self.stalled.remove(&shard);
        let waiting = self.retries.extract_if(.., |_, part| part.shard == shard);
        let parts: Vec<_> = waiting.map(|(_, part)| (leader, part)).collect();
        for (leader, part) in parts {
            if self.pending(part.ticket).is_some() {
                self.send_again(leader, part);
            }
        }
    }

    /// The process of another node has died, so its shards need new leaders.
    pub fn peer_down(&mut self, node: NodeId) {
        self.routes.peer_down(self.now, node);
    }
}
