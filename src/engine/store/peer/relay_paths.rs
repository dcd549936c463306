//! Which path a store's connections to another store take.
//!
//! Two nodes may be unable to reach each other while both reach a third one. Then they connect through a *relay*: a
//! store of the third node, which copies bytes in both directions. Everything between the two stores takes this relay
//! path, including their handshake, so no other part of the program knows about it.
//!
//! ```text
//! direct ── fails ──► through the next relay ── fails ──► direct ── fails ──► ...
//!                          │ opens
//!                          ▼
//!                 in use, until a direct connection opens beside it
//! ```
//!
//! This module only decides. `runtime/links` and the simulator make the connections.

use std::collections::BTreeMap;

use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::cluster::NodeState;
use dkc_types::ids::{Micros, NodeId, StoreId};
use dkc_types::location::StoreLocation;
use dkc_types::prng::mix;

/// How long a node is not used as a relay after a direct connection to it has failed.
const RELAY_AVOID_MICROS: u64 = 3_000_000;

/// How a connection reaches its destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Path {
    /// At the destination's own address.
    #[default]
    Direct,
    /// Through this store of a third node.
    Via(StoreLocation),
}

/// The paths from one store to the stores of other nodes.
#[derive(Debug)]
pub struct RelayPaths {
    here: StoreLocation,
    /// The stores whose last direct connection has failed.
    unreachable: BTreeMap<StoreLocation, Unreachable>,
}

#[derive(Debug, Default)]
struct Unreachable {
    path: Path,
    /// When a direct connection last failed.
    failed_at: Micros,
    /// The node that was last tried as a relay.
    last_relay: Option<NodeId>,
}

impl RelayPaths {
    /// All paths are direct.
    #[must_use]
    pub fn new(here: StoreLocation) -> RelayPaths {
        RelayPaths { here, unreachable: BTreeMap::new() }
    }

    /// The path for the next connection to a store.
    #[must_use]
    pub fn path(&self, to: StoreLocation) -> Path {
        self.unreachable.get(&to).map_or(Path::Direct, |store| store.path)
    }

    /// A connection on this path did not reach the store, or no longer does.
    pub fn note_failure(&mut self, now: Micros, to: StoreLocation, path: Path, nodes: &ClusterState) {
        let next = match path {
            _ if path != self.path(to) => self.path(to),
            Path::Direct => self.next_relay(now, to, nodes).map_or(Path::Direct, Path::Via),
            Path::Via(_) => Path::Direct,
        };
        if path == Path::Direct {
            self.unreachable.entry(to).or_default().failed_at = now;
        }
        let Some(store) = self.unreachable.get_mut(&to) else { return };
        store.path = next;
        if let Path::Via(relay) = next {
            store.last_relay = Some(relay.node);
        }
    }

    /// The store can be reached directly, so its relay path ends.
    pub fn note_direct(&mut self, to: StoreLocation) {
        self.unreachable.remove(&to);
    }

    /// Tries the other nodes in turn. Each pair of stores has its own order, which spreads the load over the relays.
    fn next_relay(&self, now: Micros, to: StoreLocation, nodes: &ClusterState) -> Option<StoreLocation> {
        if mutant!("no-relays") {
            return None;
        }
        let stores = u64::from(self.here.store.0) << 16 | u64::from(to.store.0);
        let pair = mix(mix(mix(self.here.node.0) ^ to.node.0) ^ stores);
        let rank = |node: NodeId| mix(pair ^ node.0);
        let last = self.unreachable.get(&to).and_then(|store| store.last_relay).map(rank);
        let present = nodes.nodes().filter(|(_, record)| record.state != NodeState::Removed);
        let relay = present
            .map(|(_, record)| &record.description)
            .filter(|relay| ![self.here.node, to.node].contains(&relay.node) && !self.is_avoided(now, relay.node))
            .min_by_key(|relay| (Some(rank(relay.node)) <= last, rank(relay.node)))?;
        let store = pair.checked_rem(relay.stores.into())?;
        Some(StoreLocation { node: relay.node, store: StoreId(store as u16) })
    }

    fn is_avoided(&self, now: Micros, node: NodeId) -> bool {
        let of_node = StoreLocation { node, store: StoreId(0) }..=StoreLocation { node, store: StoreId(u16::MAX) };
        self.unreachable.range(of_node).any(|(_, store)| now < store.failed_at.plus(RELAY_AVOID_MICROS))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::store::peer::relay_paths::*;
    use dkc_cluster::state::ClusterCommand;
    use dkc_types::cluster::NodeDescription;

    const NOW: Micros = Micros(1);

    fn at(node: u64) -> StoreLocation {
        StoreLocation { node: NodeId(node), store: StoreId(0) }
    }

    fn cluster(nodes: u64) -> ClusterState {
        let describe = |node| NodeDescription { node: NodeId(node), stores: 1, ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.apply(&ClusterCommand::Found((1..=nodes).map(describe).collect(), 1)).expect("the first nodes");
        state
    }

    /// Lets the present path to node 2 fail, and returns the next one.
    fn fail(relay_paths: &mut RelayPaths, now: Micros, nodes: &ClusterState) -> Path {
        relay_paths.note_failure(now, at(2), relay_paths.path(at(2)), nodes);
        relay_paths.path(at(2))
    }

    #[test]
    fn every_other_node_is_tried_in_turn_with_a_direct_attempt_between() {
        let (mut relay_paths, nodes) = (RelayPaths::new(at(1)), cluster(5));
        for _ in 0..2 {
            let mut relays = BTreeSet::new();
            for _ in 0..3 {
                let Path::Via(relay) = fail(&mut relay_paths, NOW, &nodes) else { panic!("there are relays") };
                relays.insert(relay);
                assert_eq!(fail(&mut relay_paths, NOW, &nodes), Path::Direct);
            }
            assert_eq!(relays, BTreeSet::from([at(3), at(4), at(5)]));
        }
    }

    #[test]
    fn a_relay_path_lasts_until_a_direct_connection_opens() {
        let (mut relay_paths, nodes) = (RelayPaths::new(at(1)), cluster(4));
        let relayed = fail(&mut relay_paths, NOW, &nodes);
        relay_paths.note_failure(NOW, at(2), Path::Direct, &nodes);
        assert_eq!(relay_paths.path(at(2)), relayed);
        relay_paths.note_direct(at(2));
        relay_paths.note_failure(NOW, at(2), relayed, &nodes);
        assert_eq!(relay_paths.path(at(2)), Path::Direct);
    }

    #[test]
    fn an_unreachable_node_is_no_relay_for_a_while() {
        let (mut relay_paths, nodes) = (RelayPaths::new(at(1)), cluster(3));
        relay_paths.note_failure(NOW, at(3), Path::Direct, &nodes);
        assert_eq!(fail(&mut relay_paths, NOW, &nodes), Path::Direct);
        assert_eq!(fail(&mut relay_paths, NOW.plus(RELAY_AVOID_MICROS), &nodes), Path::Via(at(3)));
    }
}
