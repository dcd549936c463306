//! Connections that go through a relay, as their origin sees them. `store/peer/relay_paths.rs` chooses the paths.
//!
//! - The main connection decides the path, and the connections of the other lanes follow it.
//! - A relay that hangs keeps its connections open. So the destination is pinged, and missing replies end the
//!   connection.
//! - With each ping a direct connection is tried. Once one opens, the relay path takes no new parts,
//!   and is closed when those under way are answered. A part that outlasts that wait is `Unknown`.

use std::io::ErrorKind;

use super::outgoing::Outgoing;
use super::{Links, link_to};
use crate::runtime::reactor::source::{Purpose, Route};
use crate::store::peer::relay_paths::Path;
use crate::types::ids::Micros;
use crate::types::limits::LEADER_WAIT_MICROS_MAX;
use crate::types::location::StoreLocation;

/// How long a relay path that is no longer needed waits for its answers, unless the quorum timeout is longer. New parts
/// for shards wait meanwhile, so it is shorter than their wait for a leader.
const DRAIN_MICROS: u64 = LEADER_WAIT_MICROS_MAX * 3 / 4;

impl Links {
    /// The number of stores that this store reaches only through a relay.
    #[must_use]
    pub fn relayed_peers(&self) -> usize {
        let for_messages = self.outgoing.iter().filter(|(route, _)| route.purpose == Purpose::Messages);
        for_messages.filter(|(_, link)| link.is_open() && link.path() != Path::Direct).count()
    }

    /// A connection did not reach its destination, or no longer does.
    pub(super) fn path_failed(&mut self, now: Micros, route: Route) {
        let Some(link) = self.outgoing.get_mut(&route) else { return };
        let path = link.path();
        // Not when the relay path opens: a node that has just started is often reached through a relay first.
        if route.purpose == Purpose::DirectTrial && link.note_failure(&ErrorKind::TimedOut.into()) {
            let node = self.greeter.identities.number_of(route.to.node);
            let store = route.to.store.0;
            let address = self.addresses.address(route.to);
            tracing::warn!(node, store, address, "another store is reachable only through a relay; check the network");
        }
        if matches!(route.purpose, Purpose::Messages | Purpose::DirectTrial) {
            self.relay_paths.note_failure(now, route.to, path, &self.nodes);
        }
        if route.purpose == Purpose::Messages && path != Path::Direct {
            self.outgoing.remove(&Route { purpose: Purpose::DirectTrial, ..route });
            self.close_side_connections(route.to, |other| other == path);
        }
    }

    /// The destination has welcomed a connection.
    pub(super) fn path_opened(&mut self, now: Micros, route: Route) {
        let Some(path) = self.outgoing.get(&route).map(Outgoing::path) else { return };
        let node = self.greeter.identities.number_of(route.to.node);
        let store = route.to.store.0;
        match (route.purpose, path) {
            (Purpose::Control | Purpose::Checkpoints, _) => {}
            (Purpose::Messages, Path::Direct) => self.relay_paths.note_direct(route.to),
            (Purpose::Messages, Path::Via(_)) => self.watch(route),
            (Purpose::DirectTrial, _) => {
                tracing::info!(node, store, "another store is directly reachable again");
                self.outgoing.remove(&route);
                self.relay_paths.note_direct(route.to);
                let drain_micros = DRAIN_MICROS.max(self.timing.quorum_micros());
                let until = *self.draining.entry(route.to).or_insert(now.plus(drain_micros));
                self.schedule_tick(until);
            }
        }
    }

    /// It is time to ping through a relay path, and to try the direct path.
    pub(super) fn check_relay_path(&mut self, now: Micros, route: Route) {
        let Some(link) = self.outgoing.get_mut(&route) else { return };
        if !link.keep_alive(now, &mut self.encoder) {
            return self.reconnect(now, route);
        }
        self.dirty_outgoing.insert(route);
        if !self.draining.contains_key(&route.to) {
            let trial = Route { purpose: Purpose::DirectTrial, ..route };
            link_to(&mut self.outgoing, &self.addresses, &self.inbox, now, trial, Path::Direct);
        }
    }

    /// Replaces relay paths that are no longer needed by direct connections, once their parts are answered.
    pub(super) fn end_drained_relay_paths(&mut self, now: Micros) {
        let is_drained = |to: &StoreLocation, until: &mut Micros| *until <= now || !self.remote_parts.waits_for(*to);
        let drained: Vec<StoreLocation> = self.draining.extract_if(.., is_drained).map(|(to, _)| to).collect();
        for to in drained {
            self.close_side_connections(to, |path| path != Path::Direct);
            let route = Route { to, purpose: Purpose::Messages };
            if self.outgoing.get(&route).is_some_and(|link| link.path() != Path::Direct) {
                self.outgoing.remove(&route);
                self.lose_parts(|location| location == to);
                link_to(&mut self.outgoing, &self.addresses, &self.inbox, now, route, Path::Direct);
            }
        }
    }
}
