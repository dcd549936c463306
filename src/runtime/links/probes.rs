//! Probes: connections that show who runs at the known address of a store (`store/peer/handshake/` says why).
//!
//! Nothing after the hello of a held connection is read. But it is welcomed, so two stores can probe each other at the
//! same time. Probes use the connection for checkpoints, so that no request is disturbed.

use super::outgoing::Outgoing;
use super::{Links, link_to};
use crate::runtime::reactor::source::{LinkId, Purpose, Route, Source};
use crate::store::peer::starts::Start;
use crate::types::ids::Micros;
use crate::types::limits::{LINK_BACK_OFF_MICROS_MIN, LINK_HANDSHAKE_MICROS_MAX};
use crate::types::location::StoreLocation;

/// Shortest time between two warnings of a store about a copy, which connects again and again.
const COPY_WARNING_MICROS: u64 = 10_000_000;

impl Links {
    /// Begins a probe, unless one is under way.
    pub(super) fn begin_probe(&mut self, now: Micros, to: StoreLocation) {
        self.probes.entry(to).or_insert_with(|| {
            // A connection that looks open may lead to a machine that has lost power.
            self.outgoing.remove(&Route { to, purpose: Purpose::Checkpoints });
            now.plus(LINK_HANDSHAKE_MICROS_MAX)
        });
    }

    /// Ends the probes that were answered or have timed out, and connects for the others.
    pub(super) fn advance_probes(&mut self, now: Micros) {
        for (to, until) in self.probes.clone() {
            let route = Route { to, purpose: Purpose::Checkpoints };
            let found = self.outgoing.get(&route).and_then(Outgoing::welcomed_by);
            let is_over = found.is_some() || until <= now;
            let path = self.relay_paths.path(to);
            if is_over || link_to(&mut self.outgoing, &self.addresses, &self.inbox, now, route, path).is_none() {
                self.end_probe(now, route, found);
            } else {
                self.schedule_tick(now.plus(LINK_BACK_OFF_MICROS_MIN));
            }
        }
    }

    /// This start of a store, or none, was found at its address. Does nothing unless the link is a probe.
    pub(super) fn end_probe(&mut self, now: Micros, route: Route, found: Option<Start>) {
        if route.purpose != Purpose::Checkpoints || self.probes.remove(&route.to).is_none() {
            return;
        }
        let mut copies = Vec::new();
        for &(_, id) in self.incoming_by_store.range((route.to, LinkId(0))..=(route.to, LinkId(u64::MAX))) {
            let Some(link) = self.incoming.get_mut(&id).filter(|link| link.is_held()) else { continue };
            let Some((from, start)) = link.from() else { continue };
            match self.greeter.handshake.probed(now, from, start, found) {
                Ok(()) => {
                    link.release();
                    self.inbox.wake(Source::LinkFrom(id));
                }
                Err(refusal) => copies.push((id, refusal)),
            }
        }
        for (id, refusal) in copies {
            self.end(id);
            self.warn_of_copy(now, &refusal.to_string());
        }
    }

    /// Logs that a copy was refused, here or by the other side.
    pub(super) fn warn_of_copy(&mut self, now: Micros, why: &str) {
        if self.next_copy_warning <= now {
            self.next_copy_warning = now.plus(COPY_WARNING_MICROS);
            tracing::warn!(why, "two processes run as the same node; the later one is refused");
        }
    }
}
