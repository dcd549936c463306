//! Moves a client off its first link. All clients are given the same endpoints, so they all begin at the same store.
//!
//! After some requests with keys or for a TopK, the client picks a random store of the same node. Once that store
//! serves, the first link gets no more requests, and is closed when it is idle. The client stays with the node, because
//! the user has named it: it may be the nearest node, or the one whose status is wanted.

use super::{Link, LinkId, Links};
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, NodeId};
use dkc_types::limits::CLIENT_DIAL_AFTER;
use std::sync::Arc;

/// A client moves after this many requests. For fewer, another connection is not worth its handshake.
pub(super) const MOVE_AFTER_REQUESTS: u32 = 16;

/// The link that came up while the client had no other one.
#[derive(Debug)]
pub(super) struct FirstLink {
    endpoint: Arc<str>,
    node: NodeId,
    stage: Stage,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// Counts the requests, and those whose keys the first link's store owns.
    Counting {
        requests: u32,
        owned: u32,
    },
    Kept,
    /// Waits until the link to the store at this address serves, and the first link is idle.
    Leaving {
        successor: Arc<str>,
    },
    Left,
}

impl FirstLink {
    pub(super) fn new(endpoint: Arc<str>, node: NodeId) -> FirstLink {
        FirstLink { endpoint, node, stage: Stage::Counting { requests: 0, owned: 0 } }
    }
}

impl Links {
    /// Counts a request for the shard at a position of the map, or for all shards. Begins the move when it is due.
    pub(in crate::core) fn count_for_move(&mut self, now: Micros, shard_position: Option<usize>) {
        let Some(FirstLink { endpoint, node, stage: Stage::Counting { requests, owned } }) = &mut self.first else {
            return;
        };
        let Some(map) = &self.map else { return };
        *requests += 1;
        let shard = shard_position.and_then(|position| map.shards.get(position));
        *owned += u32::from(shard.is_some_and(|shard| shard.owner.as_ref() == Some(endpoint)));
        if *requests < MOVE_AFTER_REQUESTS {
            return;
        }

        // A store that owns many of the keys would be dialled again at once.
        let is_needed = *owned >= CLIENT_DIAL_AFTER || mutant!("first-link-kept");
        let stores: Vec<&Arc<str>> = map.stores.iter().filter(|(of, _)| of == node).map(|(_, store)| store).collect();
        let picked = (!is_needed && stores.len() > 1).then(|| stores[self.prng.below(stores.len() as u64) as usize]);
        let Some(successor) = picked.filter(|picked| **picked != *endpoint).cloned() else {
            return self.set_stage(Stage::Kept);
        };
        self.dial_if_possible(now, &successor);
        self.set_stage(Stage::Leaving { successor });
    }

    fn set_stage(&mut self, stage: Stage) {
        if let Some(first) = &mut self.first {
            first.stage = stage;
        }
    }

    /// The first link, if its successor serves.
    pub(super) fn leaving_link(&self, now: Micros) -> Option<LinkId> {
        let FirstLink { endpoint, stage: Stage::Leaving { successor }, .. } = self.first.as_ref()? else { return None };
        let serves = self.current_link(successor).is_some_and(|link| link.has_room() && !link.is_avoided(now));
        if serves { self.endpoints.get(endpoint)?.link } else { None }
    }

    /// Closes the first link, if the client is leaving it and no reply is awaited.
    pub(in crate::core) fn close_first_link(&mut self, now: Micros) {
        let Some(id) = self.leaving_link(now) else { return };
        if self.links.get(&id).is_some_and(|link| self.may_close(link)) {
            self.close_unneeded(id);
            self.set_stage(Stage::Left);
        }
    }

    pub(super) fn is_on_first_node(&self, link: &Link) -> bool {
        self.first.as_ref().is_some_and(|first| link.node == Some(first.node))
    }

    /// Breaks ties for requests without keys; the lowest wins. They take the oldest link. After a move they stay with
    /// the first node, so the TopK requests of all clients share their rounds there.
    pub(super) fn seniority(&self, id: LinkId, link: &Link) -> (u8, u64) {
        let has_moved = matches!(&self.first, Some(FirstLink { stage: Stage::Leaving { .. } | Stage::Left, .. }));
        (u8::from(has_moved && !self.is_on_first_node(link)), id.0)
    }
}
