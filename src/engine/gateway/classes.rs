//! Decides once whether a request is *light* or *bulk*. Its parts carry the class.
//!
//! A request is light if its connection, with this request, has no more than its fair share in flight. So a large batch
//! is bulk, however many shards divide it, and so is a deep pipeline of small requests. Long reads are always bulk.
//!
//! | where | light | bulk |
//! |---|---|---|
//! | sockets | read first | read in the rest of a turn |
//! | the write queue of a gateway | passes the queue | waits for the window |
//! | a leader (`store/flow`) | is proposed at once | waits for the backlog of the voters |
//! | turns | makes them short for a while | |

use super::Gateway;
use super::connections::ReplyContext;
use crate::store::part::{PartRequest, RequestClass};
use dkc_types::ids::Micros;
use dkc_types::limits::{LEADER_WAIT_MICROS_MAX, LIGHT_CLIENT_MICROS, PART_WAIT_MICROS_MAX, REDIS_REPLY_MICROS_MAX};
use dkc_types::location::StoreLocation;

/// This much of a native write's wait in the write queue does not shorten its hold. Its refusal is then still in time.
const QUEUED_MICROS_SPARED: u64 = REDIS_REPLY_MICROS_MAX - LEADER_WAIT_MICROS_MAX;

impl Gateway {
    /// Sets the largest share of a connection. It is `LIGHT_KEYS_MAX` except in simulations.
    pub fn set_light_keys_max(&mut self, keys_max: u32) {
        self.connections.shares.keys_max = keys_max;
    }

    /// A light request has arrived at this core, or a part of one.
    #[inline]
    pub fn note_light_request(&mut self, now: Micros) {
        self.light_until = now.plus(LIGHT_CLIENT_MICROS);
    }

    /// Whether a light request has arrived a moment ago, so that the next one may follow.
    #[inline]
    #[must_use]
    pub fn has_light_clients(&self, now: Micros) -> bool {
        now < self.light_until
    }

    /// Decides the class of an admitted request. It counts against the share of its connection until its reply.
    #[inline]
    pub(super) fn classify(&mut self, context: &mut ReplyContext, is_long: bool) {
        context.is_bulk = self.connections.add_request(context) || is_long;
        if !context.is_bulk {
            self.note_light_request(self.now);
        }
    }

    /// Gives the parts that leave the class of their requests. That includes parts that are sent again.
    #[inline]
    pub(super) fn set_classes(&mut self, parts: &mut [(StoreLocation, PartRequest)]) {
        for (_, part) in parts {
            // A forwarded part has no request here, and keeps its class.
            let Some(pending) = self.in_flight.get(part.ticket) else { continue };
            if !pending.context.is_bulk {
                part.class = RequestClass::Light;
                continue;
            }

            // A store must refuse a held part before its client gives up. So a wait in the write queue shortens the
            // hold.
            let since = pending.context.info.since;
            let until = match self.connections.get(pending.context.connection).is_some_and(|state| state.is_translated)
            {
                // A late read does no harm, so it may wait for as long as its client does.
                true if pending.context.is_read => since.plus(REDIS_REPLY_MICROS_MAX),
                false if pending.context.is_read => since.plus(PART_WAIT_MICROS_MAX),
                true => since.plus(LEADER_WAIT_MICROS_MAX),
                false => pending.started.min(since.plus(QUEUED_MICROS_SPARED)).plus(self.timing.leader_wait_micros()),
            };
            part.class = RequestClass::Bulk { wait_micros: until.0.saturating_sub(self.now.0) as u32 };
        }
    }
}
