//! Asks the controller where the replicas of all shards are, when the gateway has lost one of them, and before
//! its first client relies on its map.
//!
//! A gateway begins with the locations of the founding map. In a cluster that has grown, most of them are wrong, and to
//! try every store would take longer than a request may wait. No client waits for the lookup itself: the parts that
//! have caused it are retried as usual, and go to the new locations once the reply is here.

use std::sync::Arc;

use super::Router;
use crate::store::part::{PartBody, PartReply, PartResult, Ticket};
use dkc_cluster::state::ClusterState;
use dkc_types::ids::{Micros, ShardId};
use dkc_wire::calls::{LocateShards, Payload, ShardLocations};

/// Shortest time between two lookups that reach the controller.
const LOOKUP_MICROS_MIN: u64 = 1_000_000;
/// Pause before a lookup is sent again that has not reached the controller.
const LOOKUP_RETRY_MICROS: u64 = 10_000;
/// How often a lookup is sent at most, unless the gateway needs it again.
const LOOKUP_ATTEMPTS_MAX: u32 = 200;

/// The state of a gateway's lookups.
#[derive(Default)]
pub(crate) struct Lookups {
    /// Whether one is to be sent, and its earliest time.
    is_wanted: bool,
    not_before: Micros,
    attempts_left: u32,
    /// Whether the controller has ever answered.
    has_succeeded: bool,
}

impl Router {
    /// When the next lookup is due.
    pub(crate) fn deadline(&self) -> Option<Micros> {
        self.lookups.is_wanted.then_some(self.lookups.not_before)
    }

    /// Looks up the leaders because a client gets the map. The client routes by them, also for shards that this gateway
    /// has never used. No lookup is needed if every node has a replica of every shard: Raft then names all leaders.
    pub(crate) fn look_up_for_clients(&mut self, now: Micros, state: &ClusterState) {
        let is_large = || state.nodes().count() > usize::from(state.settings().copies);
        if !self.lookups.has_succeeded && self.routes.has_lookups && is_large() {
            self.look_up(now);
        }
    }

    /// Sends a lookup as soon as the last one is old enough.
    pub(crate) fn look_up(&mut self, now: Micros) {
        self.lookups.is_wanted = true;
        self.lookups.attempts_left = LOOKUP_ATTEMPTS_MAX;
        self.send_due_lookup(now);
    }

    pub(crate) fn send_due_lookup(&mut self, now: Micros) {
        if self.deadline().is_some_and(|due| due <= now) {
            self.lookups.is_wanted = false;
            self.lookups.not_before = now.plus(LOOKUP_MICROS_MIN);
            let ticket = Ticket { origin: self.routes.here, slot: Ticket::LOOKUP_SLOT, generation: 0, part: 0 };
            self.sender(now, ticket).send_to_meta(PartBody::Call(Arc::new(LocateShards.into())));
        }
    }

    /// Handles a reply of the meta shard if it belongs to a lookup. Returns whether it does.
    pub(crate) fn take_lookup(&mut self, now: Micros, reply: &PartReply) -> bool {
        if reply.ticket.slot != Ticket::LOOKUP_SLOT {
            return false;
        }

        match &reply.body {
            PartResult::Redirect { leader, members, .. } => {
                self.routes.answered(ShardId::META, false);
                self.routes.redirected(now, ShardId::META, *leader, members.clone());
                self.lookups.attempts_left = self.lookups.attempts_left.saturating_sub(1);
                self.lookups.is_wanted = self.lookups.attempts_left > 0;
                self.lookups.not_before = now.plus(LOOKUP_RETRY_MICROS);
            }
            PartResult::Called(bytes) => {
                self.routes.answered(ShardId::META, true);
                self.lookups.is_wanted = false;
                self.lookups.has_succeeded = true;
                let ShardLocations { replicas } = ShardLocations::decode(bytes).unwrap_or_default();
                for replicas in replicas.chunk_by(|one, next| one.0 == next.0) {
                    self.routes.located(replicas[0].0, replicas.iter().map(|(_, location)| *location).collect());
                }
            }
            _ => self.routes.answered(ShardId::META, false),
        }
        true
    }
}
