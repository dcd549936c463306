//! Which connection a message takes.
//!
//! While appends or parts flow to a store, heartbeats and votes have a connection of their own. So they wait behind no
//! data in the send queue, in the socket buffers of either kernel, or in a relay. Without data they use the main
//! connection, so an idle cluster keeps only one open. They also use it until their own has opened.

use super::outgoing::Outgoing;
use super::{Links, link_to};
use crate::runtime::reactor::source::{Purpose, Route};
use crate::store::peer::Lane;
use crate::store::peer::relay_paths::Path;
use crate::types::ids::Micros;
use crate::types::location::StoreLocation;

impl Links {
    /// The connection for the next message of a lane.
    pub(super) fn route(&mut self, now: Micros, to: StoreLocation, lane: Lane) -> Route {
        let main = Route { to, purpose: Purpose::Messages };
        match lane {
            Lane::Snapshots => Route { to, purpose: Purpose::Checkpoints },
            Lane::Control => self.control_route(now, main).unwrap_or(main),
            Lane::Data => {
                // The handshake is fastest before the data fills the link.
                if self.outgoing.get_mut(&main).is_some_and(|link| link.note_data(now)) {
                    self.control_route(now, main);
                }
                main
            }
        }
    }

    /// The control connection beside a main connection, if it is needed and open. Begins to connect if it is only
    /// needed.
    fn control_route(&mut self, now: Micros, main: Route) -> Option<Route> {
        let path = self.outgoing.get(&main).filter(|link| link.needs_control_connection(now)).map(Outgoing::path)?;
        let route = Route { purpose: Purpose::Control, ..main };
        link_to(&mut self.outgoing, &self.addresses, &self.inbox, now, route, path)?.is_open().then_some(route)
    }

    /// Closes the connections beside the main connection to a store, if they use a path that is given up.
    pub(super) fn close_side_connections(&mut self, to: StoreLocation, is_given_up: impl Fn(Path) -> bool) {
        for route in [Purpose::Control, Purpose::Checkpoints].map(|purpose| Route { to, purpose }) {
            if self.outgoing.get(&route).is_some_and(|link| is_given_up(link.path())) {
                self.outgoing.remove(&route);
            }
        }
    }
}
