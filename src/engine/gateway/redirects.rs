//! Parts that come back, because another replica has to answer them or because their shard was split.
//!
//! While a shard has no leader, its parts wait in `timers` and are retried. After some election timeouts (`timing`)
//! they are refused. Once the shard is known to be lost (`routing/losses`), a part is refused after one attempt.

use super::requests::RequestState;
use super::routing::children::parts_for_children;
use super::timers::Timer;
use super::wait::Wait;
use super::{ConnectionId, Gateway};
use crate::store::part::{PartBody, PartRequest, PartResult};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NodeId, ShardId};
use dkc_types::limits::LEADER_WAIT_MICROS_MAX;
use dkc_types::location::StoreLocation;

/// How many redirects of a part a gateway follows at once. After that it waits before each retry.
const REDIRECTS_AT_ONCE: u32 = 3;
/// First pause before a gateway retries a part whose shard has no known leader. It doubles with each retry.
const LEADER_RETRY_MICROS_MIN: u64 = 500;
/// Longest such pause while few parts wait.
const LEADER_RETRY_MICROS_MAX: u64 = 20_000;
/// After this many redirects, the pause of a part grows with the number of parts that wait. A new leader is announced,
/// and that ends the pause.
const SHORT_PAUSES_MAX: u32 = 12;
const PAUSE_MICROS_PER_PART: u64 = 1_250;
const LONG_PAUSE_MICROS_MAX: u64 = 250_000;
/// A large part pauses longer, because each retry carries it there and back.
const RETRY_BYTES_PER_MICRO: u64 = 2;

/// The pause before a redirected part is sent again: the longest of an exponential backoff, a pause for the number of
/// parts that wait for a leader, and a pause for the part's size.
fn retry_pause_micros(body: &PartBody, redirects: u32, waiting_parts: u64, micros_left: u64) -> u64 {
    let backoff = (LEADER_RETRY_MICROS_MIN << redirects.min(16)).min(LEADER_RETRY_MICROS_MAX);
    let for_load = match redirects > SHORT_PAUSES_MAX {
        true => (waiting_parts * PAUSE_MICROS_PER_PART).min(LONG_PAUSE_MICROS_MAX).min(micros_left),
        false => 0,
    };
    let for_size = match body {
        PartBody::Increment { encoded, .. } => encoded.len() as u64 / RETRY_BYTES_PER_MICRO,
        _ => 0,
    };
    backoff.max(for_load).max(for_size)
}

impl Gateway {
    /// Follows a redirect: sends the part to the leader if it is known, else retries after a pause. A part that has
    /// waited too long is refused: it was not applied, and never will be.
    pub(super) fn follow_redirect(
        &mut self,
        part: PartRequest,
        leader: Option<StoreLocation>,
        members: Vec<StoreLocation>,
    ) {
        if self.router.routes.map().is_split(part.shard) {
            return self.follow_split(part);
        }

        // Only a client can name such a shard.
        if part.shard != ShardId::META && !self.router.routes.map().contains(part.shard) {
            return self.merge(part.ticket, part.shard, PartResult::Refused { code: ErrorCode::WrongShard });
        }

        // Update the route even if the request has ended: later requests use the route too.
        let now = self.now;
        let is_from_replica = !members.is_empty() || mutant!("old-routes-taken-for-losses");
        let knows_leader = self.router.routes.redirected(now, part.shard, leader, members);
        if !knows_leader && self.router.routes.needs_lookup(now, part.shard) {
            self.router.look_up(now);
        }

        // A few redirects are normal. With more, or without a leader, the request counts as waiting for a leader.
        let Some(pending) = self.in_flight.get(part.ticket) else { return self.redirect_probe(part) };
        let redirects = pending.redirects.entry(part.ticket.part).or_default();
        *redirects += 1;
        let redirects = *redirects;
        if !knows_leader || redirects > REDIRECTS_AT_ONCE {
            pending.context.info.wait = Wait::Leader;
        }

        // A store probes while the cluster starts. The first client must still wait for the election.
        if is_from_replica && !knows_leader && pending.context.connection != ConnectionId::PROBE {
            self.losses.note_no_leader(now, part.shard, self.timing.leader_wait_micros());
        }
        // A read first goes to a replica on this node, which may be the only one that knows no leader.
        let has_tried = redirects > 1 || !part.body.is_read();
        let is_lost = !knows_leader && has_tried && self.losses.is_lost(now, part.shard);

        // Give up before the request times out: the part was not applied, so the client can get a definite error.
        let is_translated = self.connections.is_translated(&pending.context);
        let until = match is_translated {
            // The timeout of a Redis command is fixed, and runs from its arrival. After it, a write would be `UNKNOWN`.
            true => pending.context.info.since.plus(LEADER_WAIT_MICROS_MAX),
            false => pending.started.plus(self.timing.leader_wait_micros()),
        };
        if until <= now || (is_lost && !mutant!("lost-shards-polled")) {
            if is_translated {
                self.hung.note_timeout(now);
            }
            // A leader keeps sending the part back. If it knew the time, this node would have learned it by now.
            if knows_leader && part.shard != ShardId::META && self.view.clock.is_none() {
                pending.context.info.wait = Wait::Clock;
            }
            return self.merge(part.ticket, part.shard, PartResult::Refused { code: ErrorCode::Unavailable });
        }

        // Back off, so that a part does not circle between replicas during an election.
        if knows_leader && redirects <= REDIRECTS_AT_ONCE {
            self.resend(part);
        } else {
            let waiting_parts = if knows_leader { 0 } else { self.timers.len() as u64 };
            let pause = retry_pause_micros(&part.body, redirects, waiting_parts, until.0 - now.0);
            self.timers.set(now.plus(pause), Timer::Resend(part));
        }
    }

    /// Sends a redirected part again. A read is not recorded as sent to the leader: any replica may answer it, so its
    /// answer would not show that the leader is alive.
    pub(super) fn resend(&mut self, part: PartRequest) {
        if self.router.routes.map().is_split(part.shard) {
            return self.follow_split(part);
        }
        let leader = match part.body.is_read() {
            true => self.router.routes.leader(part.shard),
            false => self.router.routes.route_to_leader(self.now, part.shard),
        };
        self.send_again(leader, part);
    }

    fn send_again(&mut self, to: StoreLocation, part: PartRequest) {
        if let Some(RequestState::Scan(scan)) = self.in_flight.state(part.ticket) {
            scan.location = to;
        }
        self.router.send_to(to, part);
    }

    /// A part has come back because its shard was split: notes the split, and sends the part to the children.
    #[cold]
    pub(super) fn follow_split(&mut self, part: PartRequest) {
        self.router.routes.add_splits([part.shard]);
        let ticket = part.ticket;
        let parent = part.shard;
        let Some(pending) = self.in_flight.get(ticket) else { return };
        pending.redirects.remove(&ticket.part);

        match parts_for_children(self.router.routes.map(), part, pending.state.key_parts()) {
            Err(code) => self.merge(ticket, parent, PartResult::Refused { code }),
            Ok(parts) => {
                pending.parts_outstanding = pending.parts_outstanding - 1 + parts.len();
                for part in parts {
                    self.router.send(self.now, part);
                }
                if pending.parts_outstanding == 0 {
                    self.continue_or_finish(ticket);
                }
            }
        }
    }

    /// A replica on this node has learned who leads its shard. Parts that wait for a leader are sent there at once.
    pub fn leader_changed(&mut self, shard: ShardId, leader: StoreLocation) {
        // A child with a leader shows that its parent was split.
        self.router.routes.add_splits(self.view.config.founding_map.parent_of(shard));
        self.router.routes.announced(self.now, shard, leader);
        self.losses.note_leader(shard);
        self.in_flight.end_stall(shard);
        self.hung.probe(self.now, &mut self.router, shard);
        for part in self.timers.take_parts(shard) {
            if self.in_flight.get(part.ticket).is_some() {
                self.send_again(leader, part);
            }
        }
    }

    /// Sets the nodes that are marked as sick. This node is left out, because its own replicas need no link.
    #[inline]
    pub(crate) fn set_sick_nodes(&mut self, nodes: impl Iterator<Item = NodeId>) {
        let routes = &mut self.router.routes;
        routes.sick_nodes.clear();
        routes.sick_nodes.extend(nodes.filter(|node| *node != routes.here.node));
    }

    /// The process of another node has died, so its shards need new leaders.
    pub fn peer_down(&mut self, node: NodeId) {
        self.router.routes.peer_down(self.now, node);
    }
}
