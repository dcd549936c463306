//! Sends parts to replicas.
//!
//! `split` assigns keys to shards, and `key_order` remembers their positions. `routes` chooses a replica of each shard,
//! with the help of `lookups`. `children` divides a part whose shard was split.

pub(crate) mod children;
pub(crate) mod key_order;
mod lookups;
pub(super) mod losses;
pub(crate) mod routes;
pub(crate) mod split;

use std::mem;
use std::ops::Range;

use super::neighbours::Neighbours;
use crate::gateway::GatewayConfig;
use crate::store::part::{PartBody, PartRequest, Ticket};
use dkc_cluster::ShardMap;
use dkc_types::ids::{Index, Micros, ShardId};
use dkc_types::limits::GROUP_MEMBERS_MAX;
use dkc_types::location::StoreLocation;
use dkc_types::namespace::PartScope;
use dkc_wire::client::{Keys, Part};
use lookups::Lookups;
use routes::Routes;
use split::{Split, SplitPart};

/// The part number of the second pass of a TopK. No part of the first pass has it: a read that was sent again can be
/// answered twice, and the late, short list must not be taken for the whole list.
pub(crate) const SECOND_PASS_PART: u16 = u16::MAX;
/// The part numbers of the search for a scan, one for each of [`Routes::replicas`]. No other part has them, so even a
/// late answer is not taken for an answer of the leader.
pub const SEARCH_PARTS: Range<u16> = SECOND_PASS_PART - 2 * GROUP_MEMBERS_MAX as u16..SECOND_PASS_PART;

/// The routes, and the parts that wait for the runtime.
pub(crate) struct Router {
    pub(crate) routes: Routes,
    pub(crate) neighbours: Neighbours,
    lookups: Lookups,
    split: Split,
    parts: Vec<(StoreLocation, PartRequest)>,
}

impl Router {
    pub(crate) fn new(routes: Routes) -> Router {
        let neighbours = Neighbours::new(routes.here, &routes.all_stores);
        Router { routes, neighbours, lookups: Lookups::default(), split: Split::default(), parts: Vec::new() }
    }

    #[inline]
    pub(crate) fn sender(&mut self, now: Micros, ticket: Ticket) -> PartSender<'_> {
        PartSender { now, ticket, first: self.parts.len(), router: self }
    }

    /// Sends a part to the right replica: a read to the nearest one, anything else to the leader. Scans go to the
    /// leader too, because one replica keeps the scan's state: every gateway then finds that replica for the next
    /// piece, without a search. Returns the location of the replica.
    pub(crate) fn send(&mut self, now: Micros, part: PartRequest) -> StoreLocation {
        let near = part.body.is_read() && !matches!(part.body.unscoped(), PartBody::Scan(..));
        let to = match near {
            true => self.routes.route_to_nearest(now, part.shard),
            false => self.routes.route_to_leader(now, part.shard),
        };
        self.parts.push((to, part));
        to
    }

    pub(crate) fn send_to(&mut self, to: StoreLocation, part: PartRequest) {
        self.parts.push((to, part));
    }

    /// Takes back some of the last `count` parts, before they leave.
    #[cold]
    pub(crate) fn recall(&mut self, count: usize, mut filter: impl FnMut(&PartRequest) -> bool) -> Vec<PartRequest> {
        self.parts.extract_if(self.parts.len() - count.., |(_, part)| filter(part)).map(|(_, part)| part).collect()
    }

    /// Exchanges the parts for an empty buffer.
    pub(crate) fn swap_parts(&mut self, parts: &mut Vec<(StoreLocation, PartRequest)>) {
        mem::swap(&mut self.parts, parts);
    }
}

/// Sends and counts the parts of one step of a request.
pub(crate) struct PartSender<'a> {
    pub(crate) now: Micros,
    pub(crate) ticket: Ticket,
    router: &'a mut Router,
    /// The position of its first part in the router.
    first: usize,
}

impl PartSender<'_> {
    pub(crate) fn sent(&self) -> usize {
        self.router.parts.len() - self.first
    }

    pub(crate) fn map(&self) -> &ShardMap {
        self.router.routes.map()
    }

    /// Sends the part with this number to a shard. Returns the location of the chosen replica.
    #[inline]
    pub(crate) fn send(&mut self, part: u16, shard: ShardId, body: PartBody) -> StoreLocation {
        self.router.send(self.now, PartRequest::new(Ticket { part, ..self.ticket }, shard, body))
    }

    pub(crate) fn send_to_all_shards(&mut self, body: &PartBody) {
        for part in 0..self.map().shards().len() {
            self.send(part as u16, self.map().shards()[part].shard, body.clone());
        }
    }

    /// Sends a part to each shard that can have keys of a namespace.
    pub(crate) fn send_to_shards_of(&mut self, scope: PartScope, body: &PartBody) {
        match self.map().shards_of(scope) {
            &[only] => _ = self.send(0, only.shard, body.clone()),
            _ => self.send_to_all_shards(body),
        }
    }

    /// Sends a part to the leader of the meta shard, even if it is a read.
    pub(crate) fn send_to_meta(&mut self, body: PartBody) {
        let leader = self.router.routes.route_to_leader(self.now, ShardId::META);
        self.send_to_store(0, leader, body);
    }

    /// Sends a part to each store of the gateway's node.
    pub(crate) fn send_to_own_stores(&mut self, config: &GatewayConfig, body: &PartBody) {
        for (part, at) in (0..).zip(config.addresses.iter().filter(|at| at.node == config.node)) {
            self.send_to_store(part, StoreLocation { node: at.node, store: at.store }, body.clone());
        }
    }

    pub(crate) fn send_to_store(&mut self, part: u16, to: StoreLocation, body: PartBody) {
        self.router.send_to(to, PartRequest::new(Ticket { part, ..self.ticket }, ShardId::META, body));
    }

    /// Assigns keys to parts, for the methods below. Returns the number of parts.
    #[inline]
    pub(crate) fn split_keys(&mut self, scope: PartScope, keys: &Keys<'_>) -> usize {
        self.router.split.keys(self.router.routes.map(), scope, keys);
        self.split().parts.len()
    }

    pub(crate) fn split(&self) -> &Split {
        &self.router.split
    }

    /// Sends a part to the shard that owns its keys.
    #[inline]
    pub(crate) fn send_to_owner(&mut self, part: usize, body: PartBody) {
        self.send(part as u16, self.map().shards()[self.split().parts[part].position].shard, body);
    }

    /// The parts as a reply lists them, not yet applied.
    pub(crate) fn reply_parts(&self) -> Vec<Part> {
        let part = |&SplitPart { position, keys, .. }: &SplitPart| Part {
            shard: self.map().shards()[position].shard,
            keys,
            applied_index: Index(0),
            first_position: 0,
        };
        self.split().parts.iter().map(part).collect()
    }
}
