//! Parts that are at another store when their shard gets a new leader.
//!
//! That store answers or redirects them, unless it hangs or is cut off. To give up an increment makes its outcome `Unknown`.
//! So the store is pinged, and is given up only when it has been silent for an election timeout. A leader that hangs has
//! been silent for that long when it is replaced.

use super::outgoing::Outgoing;
use super::{LinkEvent, Links, Superseded};
use crate::runtime::reactor::source::{Purpose, Route};
use crate::store::peer::Lane;
use crate::types::ids::{Micros, ShardId};
use crate::types::location::StoreLocation;

/// The time between two checks.
pub(super) const FORMER_LEADER_CHECK_MICROS: u64 = 20_000;

impl Links {
    /// A shard, or a child of it, has a new leader. Limits the wait for the parts that other stores have.
    pub fn led_by(&mut self, now: Micros, shard: ShardId, new_leader: StoreLocation) {
        let parts = self.forwarded.sent_to_others(shard, new_leader);
        self.check_later(now, Superseded { since: now, check_at: now, parts, new_leader });
    }

    /// Gives up the parts that have waited long enough.
    pub(super) fn check_former_leaders(&mut self, now: Micros) {
        while let Some(due) = self.superseded.pop_front_if(|one| one.check_at <= now) {
            let awaits_pong = now < due.since.plus(2 * self.timing.round_trip_micros);
            // A store that keeps sending is given up too: the link may be cut in one direction.
            let may_wait = now < due.since.plus(self.timing.failover_micros());
            let unanswered = due.parts.iter().copied().filter(|(ticket, store)| self.forwarded.is_at(*ticket, *store));
            let (parts, lost): (Vec<_>, Vec<_>) =
                unanswered.partition(|(_, store)| awaits_pong || (may_wait && !self.is_silent(now, *store)));
            self.arrived.extend(self.forwarded.give_up(&lost, due.new_leader).into_iter().map(LinkEvent::Reply));
            self.check_later(now, Superseded { parts, ..due });
        }
    }

    fn check_later(&mut self, now: Micros, superseded: Superseded) {
        if superseded.parts.is_empty() {
            return;
        }
        for same_store in superseded.parts.chunk_by(|(_, one), (_, other)| one == other) {
            let route = self.route(now, same_store[0].1, Lane::Control);
            if let Some(link) = self.outgoing.get_mut(&route) {
                link.ping(now, &mut self.encoder);
                self.dirty_outgoing.insert(route);
            }
        }
        let check_at = now.plus(FORMER_LEADER_CHECK_MICROS);
        self.superseded.push_back(Superseded { check_at, ..superseded });
        self.schedule_tick(check_at);
    }

    fn is_silent(&self, now: Micros, to: StoreLocation) -> bool {
        let outgoing = [Purpose::Messages, Purpose::Control].map(|purpose| self.outgoing.get(&Route { to, purpose }));
        let incoming = self.incoming_from(to..=to).map(|(_, link)| link.last_seen_at());
        let mut silent_since = outgoing.into_iter().flatten().map(Outgoing::silent_since).chain(incoming);
        silent_since.all(|at| at.plus(self.timing.election_micros) <= now)
    }
}
