//! Parts that are at another store when their shard gets a new leader.
//!
//! That store answers or redirects them, unless it hangs or is cut off. To give up an increment makes its outcome `Unknown`. So
//! a silent store is waited for only briefly, and a store that keeps sending for longer: it is just busy.

use super::outgoing::Outgoing;
use super::{LinkEvent, Links, Superseded};
use crate::runtime::reactor::source::{Lane, Route};
use crate::types::ids::{Micros, ShardId};
use crate::types::location::StoreLocation;

/// The shortest wait, and the time between two checks. It is longer than a round trip on a network for which the election
/// timeout fits.
pub(super) const FORMER_LEADER_CHECK_MICROS: u64 = 20_000;
/// A store that has sent nothing for this long is given up. A leader that hangs has been silent for longer when it is replaced.
pub(super) const FORMER_LEADER_SILENCE_MICROS_MAX: u64 = 125_000;
/// The longest wait. A link may be cut in one direction only.
pub(super) const FORMER_LEADER_WAIT_MICROS_MAX: u64 = 500_000;

impl Links {
    /// A shard has a new leader. Limits the wait for the parts that other stores have.
    pub fn led_by(&mut self, now: Micros, shard: ShardId, new_leader: StoreLocation) {
        let parts = self.forwarded.sent_to_others(shard, new_leader);
        self.check_later(now, Superseded { since: now, check_at: now, parts, new_leader });
    }

    /// Gives up the parts that have waited long enough.
    pub(super) fn check_former_leaders(&mut self, now: Micros) {
        while let Some(due) = self.superseded.pop_front_if(|one| one.check_at <= now) {
            let may_wait = now < due.since.plus(FORMER_LEADER_WAIT_MICROS_MAX);
            let (parts, lost): (Vec<_>, Vec<_>) =
                due.parts.iter().copied().partition(|(_, store)| may_wait && self.is_sending(now, *store));
            self.arrived.extend(self.forwarded.give_up(&lost, due.new_leader).into_iter().map(LinkEvent::Reply));
            self.check_later(now, Superseded { parts, ..due });
        }
    }

    fn check_later(&mut self, now: Micros, superseded: Superseded) {
        if !superseded.parts.is_empty() {
            let check_at = now.plus(FORMER_LEADER_CHECK_MICROS);
            self.superseded.push_back(Superseded { check_at, ..superseded });
            self.schedule_tick(check_at);
        }
    }

    fn is_sending(&self, now: Micros, store: StoreLocation) -> bool {
        let replies = self.outgoing.get(&Route { to: store, lane: Lane::Messages }).map(Outgoing::last_seen_at);
        let mut seen = self.incoming_from(store..=store).map(|(_, link)| link.last_seen_at()).chain(replies);
        seen.any(|at| now < at.plus(FORMER_LEADER_SILENCE_MICROS_MAX))
    }
}
