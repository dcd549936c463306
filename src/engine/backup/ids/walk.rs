//! Reads the event ids of one range read, and joins them with its keys. It holds one reply at a time.
//!
//! Keys and ids both come in the order of their hashes. If two keys have the same hash, the ids of that hash are read
//! again for the second key. So the keys fall into *runs* of different hashes, and each run has its own reads.

use super::{IdsLeftOut, hash_keys_max};
use crate::backup::BadReply;
use dkc_mutant::mutant;
use dkc_types::event::{EventDigest, EventRecord};
use dkc_types::hasher::KeyHasher;
use dkc_types::ids::KeyHash;
use dkc_wire::calls::backups::{RangeReply, ReadRange};
use dkc_wire::calls::event_ids::{EventIdsReply, ReadEventIds};

/// What comes next in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Row {
    /// The key at this position of the range read.
    Key(usize),
    /// An id of the last key.
    Id(EventRecord),
    /// An id under a hash that has no key.
    Keyless(KeyHash, EventRecord),
}

/// A walk over the event ids of a range read.
#[derive(Clone, Debug)]
pub struct IdWalk {
    /// The hash of each key.
    hashes: Vec<KeyHash>,
    /// A hash with more keys is crowded.
    keys_max: usize,
    /// The positions of the keys that the present run has not returned yet.
    run: std::ops::Range<usize>,
    /// The last hash that the range read has covered.
    last_hash: KeyHash,
    /// The hash within which the range read has begun. Its keys have filled the reply before.
    continued: Option<KeyHash>,
    request: Option<ReadEventIds>,
}

impl IdWalk {
    /// The walk after a range read without a prefix, in a cluster with this routing seed. `None` if there are no ids.
    #[must_use]
    pub fn after(routing_seed: u64, read: &ReadRange, reply: &RangeReply) -> Option<IdWalk> {
        let reply = reply.has_ids.then_some(reply)?;
        let hasher = KeyHasher::new(read.table.0, reply.metering, reply.is_one_shard, routing_seed);
        let last_hash = reply.last_hash_read();
        let hashes = reply.keys.iter().map(|key| hasher.hash(key)).collect();
        let continued = (!read.from.key.is_empty()).then_some(read.from.hash);
        let keys_max = hash_keys_max(reply.metering);
        let mut walk = IdWalk { hashes, keys_max, run: 0..0, last_hash, continued, request: None };
        let request = ReadEventIds { table: read.table, up_to: reply.applied.index, ..ReadEventIds::default() };
        walk.begin_run(request, read.from.hash);
        Some(walk)
    }

    /// The next request. `None` at the end: then all keys were returned.
    #[must_use]
    pub fn request(&self) -> Option<ReadEventIds> {
        self.request
    }

    /// Takes the reply to [`IdWalk::request`].
    ///
    /// # Errors
    /// The reply has other ids than were requested, or the walk would never end.
    pub fn advance(&mut self, reply: &EventIdsReply, left_out: &mut IdsLeftOut) -> Result<Vec<Row>, BadReply> {
        let request = self.request.ok_or(BadReply)?;
        let positions = reply.ids.iter().map(|(hash, id)| (*hash, id.digest)).chain(reply.next);
        let fits = self.hashes.is_sorted()
            && positions.clone().all(|at| at >= request.from && at.0 <= request.last_hash)
            && positions.is_sorted_by(|one, next| one < next)
            && reply.next != Some(request.from);
        if !fits {
            return Err(BadReply);
        }

        // Merge keys and ids by hash, so that each id follows its key.
        let mut rows = Vec::with_capacity(reply.ids.len());
        for &(hash, id) in &reply.ids {
            while !self.run.is_empty() && self.hashes[self.run.start] <= hash {
                rows.extend(self.run.next().map(Row::Key));
            }
            match self.keys_with(hash) {
                0 if mutant!("keyless-ids-left-out") => {}
                0 => rows.push(Row::Keyless(hash, id)),
                keys if left_out.note(keys, self.keys_max) => {}
                _ => rows.push(Row::Id(id)),
            }
        }

        // After the last reply of a run, its remaining keys have no ids.
        self.request = reply.next.map(|from| ReadEventIds { from, ..request });
        if self.request.is_none() {
            rows.extend(self.run.by_ref().map(Row::Key));
            if let Some(&hash) = self.hashes.get(self.run.end) {
                self.begin_run(request, hash);
            }
        }
        Ok(rows)
    }

    /// The number of keys with a hash, as far as it matters.
    fn keys_with(&self, hash: KeyHash) -> usize {
        let rest = self.hashes[self.hashes.partition_point(|other| *other < hash)..].iter().take(self.keys_max + 1);
        if self.continued == Some(hash) { usize::MAX } else { rest.take_while(|other| **other == hash).count() }
    }

    /// Begins the next run. It ends before the first key that repeats a hash, unless the ids of that hash are left out.
    fn begin_run(&mut self, request: ReadEventIds, first_hash: KeyHash) {
        let start = self.run.end;
        let hashes = &self.hashes;
        let repeats = |at: &usize| {
            hashes[*at] == hashes[at - 1]
                && self.keys_with(hashes[*at]) <= self.keys_max
                && !mutant!("ids-saved-for-one-key-of-a-hash")
        };
        let end = (start + 1..hashes.len()).find(repeats);
        let last_hash = end.map_or(self.last_hash, |end| hashes[end]);
        self.run = start..end.unwrap_or(hashes.len());
        self.request = Some(ReadEventIds { from: (first_hash, EventDigest::default()), last_hash, ..request });
    }
}
