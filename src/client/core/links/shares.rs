//! Which stores get a link, if a cluster has more stores than a client has links.
//!
//! Each node has a share of the links, by its number of stores. The share of a node that is down stays free. Otherwise
//! the node would get all its requests through a few stores after it returns.

use super::first_link::MOVE_AFTER_REQUESTS;
use super::{Link, Links, Map};
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, NodeId};
use dkc_types::limits::{CLIENT_DIAL_AFTER, CLIENT_LINKS_MAX};
use std::sync::Arc;

impl Map {
    /// A node's share of the links.
    fn share_of(&self, node: Option<NodeId>) -> usize {
        let first = self.stores.partition_point(|(other, _)| Some(*other) < node);
        let stores = self.stores.partition_point(|(other, _)| Some(*other) <= node) - first;
        (CLIENT_LINKS_MAX * stores / self.stores.len()).max(1)
    }
}

impl Links {
    /// A request goes to another store than its owner.
    ///
    /// If the client cannot have links to all stores, it picks at random. Otherwise clients that go through the shards
    /// in order would all fill their links with the same stores. One such pass is about enough to fill them.
    pub(super) fn dial_owner(&mut self, now: Micros, address: &Arc<str>) {
        let Some(map) = self.map.as_ref().filter(|map| map.stores.len() > CLIENT_LINKS_MAX) else {
            return self.dial_when_wanted(now, address);
        };
        let requests_per_dial = (map.shards.len() / CLIENT_LINKS_MAX).max(CLIENT_DIAL_AFTER as usize);
        if self.last_turn < u64::from(MOVE_AFTER_REQUESTS) || !self.prng.chance(1, requests_per_dial as u64) {
            return;
        }
        if mutant!("links-not-shared-by-node") {
            return self.dial_if_possible(now, address);
        }

        let Some(endpoint) = self.endpoints.get(address).filter(|endpoint| endpoint.may_be_dialled(now)) else {
            return;
        };
        let mut nodes: Vec<Option<NodeId>> = self.links.values().map(|link| self.node_of(link)).collect();
        if nodes.iter().filter(|node| **node == endpoint.node).count() >= map.share_of(endpoint.node) {
            return;
        }

        // After a node has joined, others have more than their share. They give up an idle link.
        if nodes.len() >= CLIENT_LINKS_MAX {
            nodes.sort_unstable();
            let over_share = nodes.chunk_by(PartialEq::eq).filter(|links| links.len() > map.share_of(links[0]));
            let idle_link = |node| self.links.iter().find(|(_, link)| link.node == node && self.may_close(link));
            if let Some((&id, _)) = over_share.map(|links| links[0]).find_map(idle_link) {
                self.close_unneeded(id);
            }
        }
        self.dial_if_possible(now, address);
    }

    /// The node that a link leads to, also before its welcome.
    fn node_of(&self, link: &Link) -> Option<NodeId> {
        link.node.or_else(|| self.endpoints.get(&link.endpoint)?.node)
    }

    fn dial_when_wanted(&mut self, now: Micros, address: &Arc<str>) {
        let Some(endpoint) = self.endpoints.get_mut(address) else { return };
        endpoint.wanted = endpoint.wanted.saturating_add(1);
        if endpoint.wanted >= CLIENT_DIAL_AFTER {
            self.dial_if_possible(now, address);
        }
    }
}
