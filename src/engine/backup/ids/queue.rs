//! Divides the event ids of a restore into requests, each for one shard.
//!
//! Each reply says where its shard ends. Ids beyond that are sent again, and later requests end there. So the queue
//! needs no map of the cluster, and splits do no harm.

use std::collections::BTreeSet;

use crate::backup::BadReply;
use dkc_mutant::mutant;
use dkc_types::event::EventRecord;
use dkc_types::hasher::Layout;
use dkc_types::ids::KeyHash;
use dkc_types::limits::SHARDS_MAX;
use dkc_types::namespace::Namespace;
use dkc_wire::calls::event_ids::{CALL_IDS_MAX, HashedId, IdsRestored, RestoreEventIds};

/// The event ids that a restore has yet to send.
#[derive(Clone, Debug)]
pub struct IdQueue {
    routing_seed: u64,
    /// The last hashes of the shards that have replied.
    shard_ends: BTreeSet<KeyHash>,
    waiting: Vec<RestoreEventIds>,
}

impl IdQueue {
    /// An empty queue for the cluster with this routing seed.
    #[must_use]
    pub fn new(routing_seed: u64) -> IdQueue {
        IdQueue { routing_seed, shard_ends: BTreeSet::new(), waiting: Vec::new() }
    }

    /// Adds ids, each with its key, for a namespace of that cluster.
    pub fn push<'a>(&mut self, to: &Namespace, period: u64, ids: impl Iterator<Item = (&'a [u8], EventRecord)>) {
        let mut hasher = to.hasher(self.routing_seed ^ u64::from(mutant!("restored-ids-have-foreign-hashes")));
        if mutant!("restored-ids-not-grouped") {
            hasher.layout = Layout::Spread;
        }
        self.push_hashed(to, period, ids.map(|(key, id)| (hasher.hash(key), id)).collect());
    }

    /// The same for ids under the hashes that their keys have in that namespace.
    pub fn push_hashed(&mut self, to: &Namespace, period: u64, mut ids: Vec<HashedId>) {
        ids.sort_unstable();
        let call = |ids: &[_]| RestoreEventIds { table: (to.id, period), cleared: to.cleared, ids: ids.to_vec() };
        self.waiting.extend(ids.chunks(CALL_IDS_MAX).map(call));
    }

    /// The next request. Several may be in flight.
    pub fn pop(&mut self) -> Option<RestoreEventIds> {
        let mut call = self.waiting.pop()?;
        if let Some(&last_hash) = self.shard_ends.range(call.first_hash()..).next() {
            self.take_back(&mut call, last_hash);
        }
        Some(call)
    }

    /// Takes the reply to a request.
    ///
    /// # Errors
    /// With such replies, the restore would never end.
    pub fn replied(&mut self, mut call: RestoreEventIds, reply: IdsRestored) -> Result<(), BadReply> {
        self.shard_ends.insert(reply.last_hash);
        if reply.last_hash < call.first_hash() || self.shard_ends.len() > SHARDS_MAX {
            return Err(BadReply);
        }
        self.take_back(&mut call, reply.last_hash);
        Ok(())
    }

    /// Moves the ids after a hash from a request into the queue.
    fn take_back(&mut self, call: &mut RestoreEventIds, last_hash: KeyHash) {
        let ids = call.ids.split_off(call.ids.partition_point(|(hash, _)| *hash <= last_hash));
        if !ids.is_empty() {
            self.waiting.push(RestoreEventIds { ids, ..*call });
        }
    }
}
