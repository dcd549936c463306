//! The leaders that the links know of, by which they tell a misdirected part.

use std::collections::BTreeMap;

use crate::store::part::{PartReply, PartRequest, PartResult, Target, Ticket};
use crate::types::ids::{Micros, ShardId};
use crate::types::location::StoreLocation;

/// The last known leader of each shard.
#[derive(Default)]
pub(super) struct Leaders {
    pub(super) known: BTreeMap<ShardId, StoreLocation>,
}

/// Parts that were sent to other stores than the leader of their shard.
pub(super) struct Misdirected {
    pub(super) shard: ShardId,
    pub(super) parts: Vec<(Ticket, StoreLocation)>,
    pub(super) since: Micros,
    /// Whether the leader was reported after they were sent. Otherwise the gateway may know a newer one.
    pub(super) is_superseded: bool,
}

impl Leaders {
    /// Only new leaders are announced to a node without a replica. It learns the first one from a reply.
    pub(super) fn note_reply(&mut self, from: StoreLocation, reply: &PartReply) {
        if matches!(reply.body, PartResult::Incremented { .. }) {
            self.known.entry(reply.shard).or_insert(from);
        }
    }

    /// Whether a part is for a shard that another store is known to lead.
    pub(super) fn is_misdirected(&self, part: &PartRequest, to: StoreLocation) -> bool {
        self.known.get(&part.shard).is_some_and(|leader| *leader != to) && part.body.spec().target != Target::Store
    }
}
