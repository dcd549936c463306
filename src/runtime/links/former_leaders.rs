//! Parts that are at another store than the leader of their shard.
//!
//! That store answers or redirects them, unless it hangs or is cut off. An increment that is given up has the outcome
//! `Unknown`. So the store is pinged, and is given up only when it has been silent for an election timeout. A leader
//! that hangs has been silent for that long when it is replaced.
//!
//! A part gets there in two ways:
//!
//! - The shard gets a new leader after the part was sent.
//! - The gateway follows an outdated redirect, or tries the next replica because a redirect names no leader. That also
//!   happens during a leadership transfer that fails, so no new leader may ever be reported.

use super::leaders::Misdirected;
use super::outgoing::Outgoing;
use super::{LinkEvent, Links};
use crate::runtime::reactor::source::{Purpose, Route};
use crate::store::part::{PartRequest, Ticket};
use crate::store::peer::Lane;
use crate::types::ids::{Micros, ShardId};
use crate::types::location::StoreLocation;

/// The time between two checks.
pub(super) const FORMER_LEADER_CHECK_MICROS: u64 = 20_000;

impl Links {
    /// A shard, or a child of it, has a new leader. Limits the wait for the parts that other stores have.
    pub fn led_by(&mut self, now: Micros, shard: ShardId, new_leader: StoreLocation) {
        self.leaders.known.insert(shard, new_leader);
        let parts = self.remote_parts.sent_to_others(shard, new_leader);
        self.ping_stores(now, &parts);
        self.check_later(now, Misdirected { shard, parts, since: now, is_superseded: true });
    }

    /// Limits the wait for a misdirected part that has just been sent. Most come back before the first check and ping.
    #[cold]
    pub(super) fn watch_part(&mut self, now: Micros, to: StoreLocation, part: &PartRequest) {
        let parts = vec![(part.ticket, to)];
        self.check_later(now, Misdirected { shard: part.shard, parts, since: now, is_superseded: false });
    }

    /// Whether a store has been silent for an election timeout since it was sent a part. An idle store does not hang.
    pub(super) fn hangs(&self, now: Micros, to: StoreLocation) -> bool {
        let main = self.outgoing.get(&Route { to, purpose: Purpose::Messages });
        main.is_some_and(Outgoing::awaits_reply) && self.is_silent(now, to)
    }

    /// Gives up the parts that have waited long enough.
    pub(super) fn check_former_leaders(&mut self, now: Micros) {
        while let Some((_, mut due)) = self.misdirected.pop_front_if(|(check_at, _)| *check_at <= now) {
            let Some(&leader) = self.leaders.known.get(&due.shard) else { continue };
            due.parts.retain(|&(ticket, store)| store != leader && self.remote_parts.is_at(ticket, store));

            // A former leader that keeps sending is given up too: the link may be cut in one direction.
            let is_overdue = due.is_superseded && due.since.plus(self.timing.failover_micros()) <= now;
            let awaits_pong = now < due.since.plus(2 * self.timing.round_trip_micros);
            let is_lost = |store| !awaits_pong && (is_overdue || self.is_silent(now, store));
            let lost: Vec<_> = due.parts.extract_if(.., |(_, store)| is_lost(*store)).collect();
            self.arrived.extend(self.remote_parts.give_up(&lost, leader).into_iter().map(LinkEvent::Reply));

            self.ping_stores(now, &due.parts);
            self.check_later(now, due);
        }
    }

    fn ping_stores(&mut self, now: Micros, parts: &[(Ticket, StoreLocation)]) {
        for same_store in parts.chunk_by(|(_, one), (_, other)| one == other) {
            let route = self.route(now, same_store[0].1, Lane::Control);
            if let Some(link) = self.outgoing.get_mut(&route) {
                link.ping(now, &mut self.encoder);
                self.dirty_outgoing.insert(route);
            }
        }
    }

    fn check_later(&mut self, now: Micros, misdirected: Misdirected) {
        if !misdirected.parts.is_empty() {
            let check_at = now.plus(FORMER_LEADER_CHECK_MICROS);
            self.misdirected.push_back((check_at, misdirected));
            self.schedule_tick(check_at);
        }
    }

    fn is_silent(&self, now: Micros, to: StoreLocation) -> bool {
        let outgoing = [Purpose::Messages, Purpose::Control].map(|purpose| self.outgoing.get(&Route { to, purpose }));
        let incoming = self.incoming_from(to..=to).map(|(_, link)| link.last_seen_at());
        let mut silent_since = outgoing.into_iter().flatten().map(Outgoing::silent_since).chain(incoming);
        silent_since.all(|at| at.plus(self.timing.election_micros) <= now)
    }
}
