//! Reads a snapshot of a shard: all keys with a prefix, and their counts at one applied index.

use anyhow::bail;
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Op};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{KeyHash, ShardId};
use dkc::types::operation::KeyState;
use dkc::wire::client::ScanRequest;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

/// How often a shard is scanned before a command fails: several restarts of a rolling upgrade may hit the same one.
const SCANS_PER_SHARD_MAX: u32 = 10;

/// The shards that are still to be scanned. Together they own each of the remaining hashes once, also after splits.
#[derive(Clone)]
pub(crate) struct Shards {
    /// Each with its first hash, in the order of their ranges.
    remaining: VecDeque<(ShardId, KeyHash)>,
    /// Lost scans of the first one.
    lost: u32,
}

impl Shards {
    /// All shards of the cluster. They come from the map, because no single node needs to have a replica of each.
    ///
    /// # Errors
    /// No server answers.
    pub(crate) fn all(client: &mut Client) -> anyhow::Result<Shards> {
        client.call(Op::Connect)?;
        let remaining = VecDeque::from(client.shard_starts());
        if remaining.is_empty() {
            bail!("the server reported no shards");
        }
        Ok(Shards { remaining, lost: 0 })
    }

    /// The shard to scan now.
    pub(crate) fn current(&self) -> Option<ShardId> {
        self.remaining.front().map(|(shard, _)| *shard)
    }

    /// Number of shards that are not complete.
    pub(crate) fn len(&self) -> usize {
        self.remaining.len()
    }

    /// The scan of the current shard is complete.
    pub(crate) fn advance(&mut self) {
        self.remaining.pop_front();
        self.lost = 0;
    }

    /// The scan of the current shard has failed. Returns whether its hashes can be scanned again: in its children if it was
    /// split, else in the same shard.
    ///
    /// The client has requested the map only now. So the first retry after a split may fail too, which it does at once.
    pub(crate) fn retry(&mut self, client: &Client, error: &anyhow::Error) -> bool {
        let is_lost = matches!(error.downcast_ref(), Some(ClientError::Refused { code: ErrorCode::ScanLost, .. }));
        self.lost += 1;
        self.follow_split(&client.shard_starts());
        is_lost && self.lost < SCANS_PER_SHARD_MAX
    }

    /// Replaces the current shard by its descendants, if a map has any. The map may be of a server that knows of fewer
    /// splits.
    fn follow_split(&mut self, map: &[(ShardId, KeyHash)]) {
        let Some(&(_, first)) = self.remaining.front() else { return };
        let end = self.remaining.get(1).map(|(_, start)| *start);
        let is_within = |(_, start): &&(ShardId, KeyHash)| first <= *start && end.is_none_or(|end| *start < end);
        let descendants: Vec<_> = map.iter().filter(is_within).copied().collect();
        if descendants.len() > 1 && descendants[0].1 == first {
            self.advance();
            descendants.into_iter().rev().for_each(|shard| self.remaining.push_front(shard));
        }
    }
}

/// Gives the keys of a shard that begin with `prefix` to `each`, piece by piece, with their counts and deadlines.
///
/// # Errors
/// Those of the cluster and of `each`. [`Shards::retry`] says whether the scan can begin again.
pub(crate) fn read(
    client: &mut Client,
    shard: ShardId,
    prefix: &[u8],
    mut each: impl FnMut(&mut Client, &[(&[u8], KeyState)]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // A random id, so that concurrent scans do not read from each other.
    let scan = RandomState::new().hash_one(shard.0);
    let mut cursor = 0;
    for piece in 0.. {
        let scan = ScanRequest { shard, scan, piece, cursor };
        let op = if prefix.is_empty() { Op::Scan(scan) } else { Op::ScanPrefix { scan, prefix: prefix.to_vec() } };
        let Answer::Scanned(reply) = client.call(op)? else { bail!("unexpected answer to a scan") };
        cursor = reply.cursor;
        // An older server returns all keys.
        let deadlines = reply.deadlines.iter().copied().chain(std::iter::repeat(None));
        let states = reply.counts.iter().zip(deadlines).map(|(&count, deadline)| KeyState { count, deadline });
        let all = reply.keys.iter().zip(states);
        let found: Vec<(&[u8], KeyState)> = all.filter(|(key, _)| key.starts_with(prefix)).collect();
        each(client, &found)?;
        if reply.last {
            return Ok(());
        }
    }
    bail!("a scan does not end")
}

#[cfg(test)]
mod tests {
    use crate::requests::scan::*;

    #[test]
    fn a_split_shard_is_replaced_by_exactly_its_descendants() {
        let map = |shards: &[(u32, u64)]| -> Vec<_> {
            shards.iter().map(|&(shard, start)| (ShardId(shard), KeyHash(start))).collect()
        };
        let mut shards = Shards { remaining: map(&[(4, 40), (2, 80)]).into(), lost: 3 };
        for older in [&[(1, 0), (2, 80)][..], &[(3, 0), (4, 40), (5, 80), (6, 120)]] {
            shards.follow_split(&map(older));
            assert_eq!((shards.current(), shards.len(), shards.lost), (Some(ShardId(4)), 2, 3));
        }
        shards.follow_split(&map(&[(7, 0), (8, 20), (9, 40), (21, 60), (22, 70), (5, 80), (6, 120)]));
        assert_eq!((shards.remaining, shards.lost), (map(&[(9, 40), (21, 60), (22, 70), (2, 80)]).into(), 0));
    }
}
