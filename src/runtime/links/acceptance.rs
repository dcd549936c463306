//! The links of a node that waits until its peers accept its copied data directory
//! (`store/peer/handshake/copy_check.rs`).
//!
//! To its engine, such a node is cut off. Its links only shake hands, and pass on where the nodes are.

use super::{LinkEvent, Links, copy_marker, link_to};
use crate::cluster::control::ControlMessage;
use crate::runtime::reactor::source::{Purpose, Route};
use crate::store::peer::{PeerMessage, unsent};
use crate::types::ids::Micros;
use crate::types::warning::{Warning, WarningKind};

impl Links {
    /// Whether this node is a copy that its peers have yet to accept.
    #[must_use]
    pub fn awaits_acceptance(&self) -> bool {
        self.awaits_acceptance
    }

    /// Names the nodes that this copy waits for, and how an operator ends the wait.
    #[must_use]
    pub fn acceptance_warning(&self) -> Option<Warning> {
        let identities = &self.greeter.identities;
        let awaited = identities.with(|known| known.awaited_nodes())?;
        let nodes: Vec<u32> = awaited.iter().filter_map(|node| identities.number_of(*node)).collect();
        let text = format!(
            "its data directory is a copy, so it neither votes nor serves until these nodes confirm that the copy is \
             up to date: {nodes:?}; start them. If one is lost, and this node has not run since the copy was made, \
             delete {} from the data directory and restart the node",
            copy_marker::FILE
        );
        Some(Warning { kind: WarningKind::UnconfirmedCopy, text })
    }

    /// Connects to the peers that have not accepted this store's handshake. Stops waiting once all have.
    pub(super) fn seek_acceptance(&mut self, now: Micros) {
        let store = self.greeter.handshake.here.from.store;
        let awaited = self.greeter.identities.with(|known| known.awaits_acceptance().then(|| known.awaited_by(store)));
        let Some(awaited) = awaited else {
            self.awaits_acceptance = false;
            // New handshakes tell the other stores this start.
            return self.outgoing.clear();
        };
        for to in awaited {
            let route = Route { to, purpose: Purpose::Messages };
            link_to(&mut self.outgoing, &self.addresses, &self.inbox, now, route, self.relay_paths.path(to));
        }
    }

    /// Drops the messages that have arrived from position `first` on, and returns the parts to their gateways.
    pub(super) fn withhold_arrivals(&mut self, first: usize) {
        for event in self.arrived.split_off(first) {
            match event {
                LinkEvent::Message(_, PeerMessage::Control(ControlMessage::Cluster(_))) => self.arrived.push(event),
                LinkEvent::Part(part) => self.reply(&unsent(part)),
                _ => {}
            }
        }
    }
}
