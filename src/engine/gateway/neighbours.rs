//! How the gateways of one node work together. They forward parts for each other, and share TopK rounds (`top`).
//!
//! If each store connected to each store of the other nodes, sockets would grow with the pairs of stores. So in a large
//! cluster each remote store has one *forwarder* on this node, and only the forwarder sends it parts:
//!
//! ```text
//! gateway ── Forward ──► forwarder ── link ──► remote store
//!         ◄── Reply ────           ◄──────────
//! ```
//!
//! The forwarder keeps no state, and decides nothing. It sends a part once, under a ticket of its own that names the
//! first gateway, and passes back whatever the link answers. So the rules of a link hold for both hops: a full or
//! closed link returns the part unsent, and a write that is lost on a link is `Unknown`. The remote store sees no
//! difference.
//!
//! Raft messages keep their direct links.

use std::collections::BTreeMap;

use super::top::passed::{PassedRound, RoundResult};
use crate::store::part::{PartReply, PartRequest, PartResult, Ticket};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NodeId, StoreId};
use dkc_types::limits::DIRECT_PAIRS_MAX;
use dkc_types::location::StoreLocation;

/// A message between two gateways of one node.
#[derive(Clone, Debug)]
pub enum GatewayMessage {
    /// A part that the receiver forwards to a store of another node.
    Forward(StoreLocation, PartRequest),
    /// The answer to a forwarded part.
    Reply(PartReply),
    /// A TopK round that the receiver runs for the sender.
    Round(PassedRound),
    /// The result of the passed round with this ticket.
    RoundEnded(Ticket, RoundResult),
}

impl GatewayMessage {
    /// The answer to a request that has not reached its receiver, because too many wait there. `None` for an answer.
    #[must_use]
    pub fn overloaded(&self) -> Option<GatewayMessage> {
        let code = ErrorCode::Overloaded;
        match *self {
            GatewayMessage::Forward(_, PartRequest { ticket, shard, .. }) => {
                Some(GatewayMessage::Reply(PartReply { ticket, shard, body: PartResult::Refused { code } }))
            }
            GatewayMessage::Round(round) => Some(GatewayMessage::RoundEnded(round.ticket, RoundResult::refused(code))),
            GatewayMessage::Reply(_) | GatewayMessage::RoundEnded(..) => None,
        }
    }

    /// Bytes of keys and counts in an answer: the cost of merging and sending it.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        match self {
            GatewayMessage::Reply(reply) => reply.bytes(),
            GatewayMessage::RoundEnded(_, result) => result.bytes(),
            GatewayMessage::Forward(..) | GatewayMessage::Round(_) => 0,
        }
    }
}

/// What the gateways of a node share. Only simulations and benchmarks change the default, for all stores of a node
/// alike.
#[derive(Clone, Copy, Debug)]
pub struct Sharing {
    /// Parts are forwarded if the stores of this node and those of all other nodes form more pairs than this.
    pub direct_pairs_max: usize,
    /// Whether one store runs all TopK rounds of a kind.
    pub shares_rounds: bool,
}

impl Sharing {
    /// Each gateway works alone, as in version 0.2.0.
    pub const NONE: Sharing = Sharing { direct_pairs_max: usize::MAX, shares_rounds: false };
}

impl Default for Sharing {
    fn default() -> Sharing {
        Sharing { direct_pairs_max: DIRECT_PAIRS_MAX, shares_rounds: true }
    }
}

/// The other gateways of the node, and the messages for them that wait for the runtime.
pub(crate) struct Neighbours {
    here: StoreLocation,
    /// The number of stores of this node.
    own_stores: u16,
    pub(super) sharing: Sharing,
    /// The number of stores of each other node, and their sum.
    other_nodes: BTreeMap<NodeId, u16>,
    remote_stores: usize,
    messages: Vec<(StoreId, GatewayMessage)>,
}

impl Neighbours {
    pub(crate) fn new(here: StoreLocation, all_stores: &[StoreLocation]) -> Neighbours {
        let own_stores = all_stores.iter().filter(|store| store.node == here.node).count();
        let mut neighbours = Neighbours {
            here,
            own_stores: own_stores.max(1) as u16,
            sharing: Sharing::default(),
            other_nodes: BTreeMap::new(),
            remote_stores: 0,
            messages: Vec::new(),
        };
        neighbours.learn_stores(all_stores);
        neighbours
    }

    /// The stores of the cluster have changed. The stores of this node never change.
    pub(crate) fn learn_stores(&mut self, all_stores: &[StoreLocation]) {
        self.other_nodes.clear();
        self.remote_stores = 0;
        for store in all_stores.iter().filter(|store| store.node != self.here.node) {
            *self.other_nodes.entry(store.node).or_default() += 1;
            self.remote_stores += 1;
        }
    }

    /// The store that runs the rounds of a kind with this hash. `None` if it is this store.
    pub(crate) fn round_runner(&self, kind_hash: u64) -> Option<StoreId> {
        let store = StoreId((kind_hash % u64::from(self.own_stores)) as u16);
        (self.sharing.shares_rounds && self.own_stores > 1 && store != self.here.store).then_some(store)
    }

    pub(crate) fn send(&mut self, to: StoreId, message: GatewayMessage) {
        self.messages.push((to, message));
    }

    /// Exchanges the messages for an empty buffer. `parts` are about to leave: those for other forwarders become
    /// messages.
    #[inline]
    pub(crate) fn take_messages(
        &mut self,
        parts: &mut Vec<(StoreLocation, PartRequest)>,
        messages: &mut Vec<(StoreId, GatewayMessage)>,
    ) {
        if self.own_stores == 1 {
            return;
        }
        std::mem::swap(&mut self.messages, messages);
        if usize::from(self.own_stores) * self.remote_stores <= self.sharing.direct_pairs_max {
            return;
        }

        // The stores of a node learn of a join at different times. A part is forwarded once, so it cannot circle
        // meanwhile.
        let needs_forwarder = |(to, part): &mut (StoreLocation, PartRequest)| {
            to.node != self.here.node && part.ticket.first_ticket().is_none() && self.forwarder(*to) != self.here.store
        };
        let forward = |(to, part)| (self.forwarder(to), GatewayMessage::Forward(to, part));
        messages.extend(parts.extract_if(.., needs_forwarder).map(forward));
    }

    fn forwarder(&self, to: StoreLocation) -> StoreId {
        forwarder(self.own_stores, to, self.other_nodes.get(&to.node).copied().unwrap_or(self.own_stores))
    }

    /// Passes the answer to a forwarded part back to the gateway that has the ticket `first`.
    pub(crate) fn pass_back(&mut self, first: Ticket, mut reply: PartReply) {
        if mutant!("forwarder-refuses-lost-parts") && reply.body == (PartResult::Refused { code: ErrorCode::Unknown }) {
            reply.body = PartResult::Refused { code: ErrorCode::Unavailable };
        }
        // The ticket comes from another node, so it is checked.
        if first.origin.store.0 < self.own_stores && first.origin.store != self.here.store {
            self.send(first.origin.store, GatewayMessage::Reply(PartReply { ticket: first, ..reply }));
        }
    }
}

/// Which of this node's stores forwards to a store of a node with `their_stores` stores.
///
/// Two stores are paired only if their numbers are equal modulo the smaller node's size. So both directions use the
/// same pairs. The larger node has a choice, and spreads the other nodes over its stores.
fn forwarder(own_stores: u16, to: StoreLocation, their_stores: u16) -> StoreId {
    let smaller = own_stores.min(their_stores);
    let lowest = to.store.0 % smaller;
    let choices = (own_stores - lowest).div_ceil(smaller);
    StoreId(lowest + smaller * (to.node.0 % u64::from(choices)) as u16)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn at(node: u64, store: u16) -> StoreLocation {
        StoreLocation { node: NodeId(node), store: StoreId(store) }
    }

    #[test]
    fn both_directions_use_the_same_pairs() {
        for (larger, smaller) in [(1, 1), (32, 32), (32, 4), (7, 3), (256, 1), (256, 255)] {
            let to_smaller = (0..smaller).map(|store| (forwarder(larger, at(5, store), smaller).0, store));
            let to_larger = (0..larger).map(|store| (store, forwarder(smaller, at(9, store), larger).0));
            let pairs: BTreeSet<(u16, u16)> = to_smaller.chain(to_larger).collect();
            assert_eq!(pairs.len(), usize::from(larger), "{larger} and {smaller} stores");
            assert!(pairs.iter().all(|(one, other)| *one < larger && *other < smaller));
        }
    }

    #[test]
    fn a_large_node_spreads_small_nodes_over_all_its_stores() {
        let remote = (0..8).flat_map(|node| (0..4).map(move |store| at(node, store)));
        let forwarders: BTreeSet<StoreId> = remote.map(|to| forwarder(32, to, 4)).collect();
        assert_eq!(forwarders.len(), 32);
    }
}
