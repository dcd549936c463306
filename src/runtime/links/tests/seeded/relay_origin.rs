//! The tested node as the origin of a relay path: it pings the destination, and gives up a relay that hangs.

use super::scripts::frame;
use super::*;
use crate::runtime::links::outgoing::{PING_MICROS, PINGS_UNANSWERED_MAX};
use crate::types::ids::FormatLevel;
use crate::wire::frame::FrameKind;

/// The model of an open link through a relay.
pub(super) struct RelayPath {
    /// Whether it answers no ping.
    hangs: bool,
    unanswered_pings: usize,
}

impl Connection {
    /// The node sends the first ping as soon as the link is open.
    pub(super) fn begin_pings(&mut self, run: &mut Run) {
        self.relay_path = Some(RelayPath { hangs: run.one_in(2), unanswered_pings: 1 });
        self.expect(&frame(FrameKind::PeerPing, &[]));
    }
}

impl World<'_> {
    /// Returns a store that the node tries to reach through `relay`. Direct connections to it hang.
    pub(super) fn hide_behind(&mut self, relay: StoreLocation) -> StoreLocation {
        let to = StoreLocation { node: NodeId(relay.node.0 - SCRIPT_NODES.start + HIDDEN_NODES.start), ..relay };
        self.ports[&to.node].listen(64).expect("it is bound");

        // The relay is chosen from a cluster without other nodes, so that no other script's port gets the connection.
        let links = &mut self.peer.links;
        let (_, record) = links.nodes.find(relay.node).expect("a founder");
        let mut candidates = ClusterState::default();
        candidates.apply(&ClusterCommand::Found(vec![record.description.clone()], 1)).expect("the first node");
        candidates.raise_level(FormatLevel::OLDEST);
        links.relay_paths.note_failure(self.now, to, Path::Direct, &candidates);
        self.ensure(self.peer.links.relay_paths.path(to) == Path::Via(relay), None, "it has no relay");
        to
    }

    /// The next ping is due. A relay path with too many unanswered ones ends instead.
    pub(super) fn expect_pings(&mut self) {
        for connection in self.connections.iter_mut().filter(|one| one.fate == Fate::Stays) {
            let Some(path) = &mut connection.relay_path else { continue };
            if path.unanswered_pings < PINGS_UNANSWERED_MAX {
                path.unanswered_pings += 1;
                connection.expect(&frame(FrameKind::PeerPing, &[]));
            } else {
                connection.ends(Loss::Nothing);
                connection.expect_lost_part(self.run, self.peer.at);
                self.run.reach("relay path hangs");
            }
        }
    }

    fn answer_pings(&mut self) {
        for connection in &mut self.connections {
            let Some(path) = connection.relay_path.as_mut().filter(|path| !path.hangs) else { continue };
            for _ in 0..std::mem::take(&mut path.unanswered_pings) {
                connection.remote.send(self.run, &frame(FrameKind::PeerPong, &[]));
                connection.arrivals.push_back(Arrival::RoundTrip);
                self.run.reach("relay path answers pings");
            }
        }
    }

    /// Moves the time from ping to ping, until the relay paths that hang have ended. The others must stay.
    pub(super) fn pass_ping_timeout(&mut self) -> Option<()> {
        for _ in 0..PINGS_UNANSWERED_MAX {
            self.answer_pings();
            self.settle()?;
            self.now = self.now.plus(PING_MICROS);
            self.expect_pings();
            self.settle()?;
        }
        Some(())
    }
}
