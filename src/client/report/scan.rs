//! Reads all shards, one after another and piece by piece. The pieces of a shard are a snapshot at one applied index.

use super::ShardStarts;
use crate::core::{Answer, Op};
use crate::{ClientError, unexpected_reply};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{KeyHash, ShardId};
use dkc_types::operation::KeyState;
use dkc_types::prng::Prng;
use dkc_wire::client::{ScanReply, ScanRequest};
use std::collections::VecDeque;

/// How often a shard is scanned before that fails: several restarts of a rolling upgrade may hit the same shard.
const SCANS_PER_SHARD_MAX: u32 = 10;

/// The progress of a scan of all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// The shards that are not complete. Together they own each of the remaining hashes once, even after splits.
    remaining: VecDeque<(ShardId, KeyHash)>,
    /// Lost scans of the current shard.
    lost: u32,
    // As in `ScanRequest`.
    id: u64,
    piece: u64,
    cursor: u64,
}

impl Scan {
    /// `seed` is random, so that concurrent scans do not read from each other. Fails if the map is empty.
    pub fn new(shards: &ShardStarts, seed: u64) -> Result<Scan, ClientError> {
        if shards.is_empty() {
            return Err(ClientError::Protocol { reason: "it reported no shards".to_owned() });
        }
        Ok(Scan { remaining: shards.iter().copied().collect(), id: seed, ..Scan::default() })
    }

    /// The shard to read now; `None` at the end.
    #[must_use]
    pub fn current(&self) -> Option<ShardId> {
        self.remaining.front().map(|(shard, _)| *shard)
    }

    /// The number of shards that are not complete.
    #[must_use]
    pub fn shards_left(&self) -> usize {
        self.remaining.len()
    }

    /// Whether some pieces of the current shard were read.
    pub(super) fn is_within_shard(&self) -> bool {
        self.piece > 0
    }

    /// The request for the next piece; `None` at the end.
    #[must_use]
    pub fn request(&self, prefix: &[u8]) -> Option<Op> {
        let scan = ScanRequest { shard: self.current()?, scan: self.id, piece: self.piece, cursor: self.cursor };
        Some(Op::ScanPrefix { scan, prefix: prefix.to_vec() })
    }

    /// The requests for the first pieces of the current shard and the following ones. They are those that
    /// [`Scan::request`] will return, unless a shard starts again.
    pub fn first_requests(&self, prefix: &[u8]) -> impl Iterator<Item = (ShardId, Op)> {
        let ids = std::iter::successors(Some(self.id), |id| Some(Prng::new(*id).bits()));
        self.remaining.iter().zip(ids).map(|(&(shard, _), scan)| {
            (shard, Op::ScanPrefix { scan: ScanRequest { shard, scan, piece: 0, cursor: 0 }, prefix: prefix.to_vec() })
        })
    }

    /// Takes the reply to [`Scan::request`]. After a shard's last piece, the next shard is current.
    pub fn advance(&mut self, answer: Answer) -> Result<ScanReply, ClientError> {
        let Answer::Scanned(reply) = answer else { return Err(unexpected_reply()) };
        self.piece = self.piece.saturating_add(1);
        self.cursor = reply.cursor;
        if reply.last {
            self.end_shard();
        }
        Ok(reply)
    }

    /// The rows of a piece.
    pub fn rows(piece: &ScanReply) -> impl Iterator<Item = (&[u8], KeyState)> {
        let deadlines = piece.deadlines.iter().copied().chain(std::iter::repeat(None));
        let states = piece.counts.iter().zip(deadlines).map(|(&count, deadline)| KeyState { count, deadline });
        piece.keys.iter().zip(states)
    }

    /// A request has failed. Returns whether the current shard starts again; if it was split, its children do.
    ///
    /// The client has requested the map only now. So the first retry after a split may fail too, which it does
    /// immediately.
    pub fn retry(&mut self, error: &ClientError, shards: &ShardStarts) -> bool {
        self.id = Prng::new(self.id).bits();
        self.piece = 0;
        self.lost += 1;
        self.follow_split(shards);
        error.code() == Some(ErrorCode::ScanLost) && self.lost < SCANS_PER_SHARD_MAX
    }

    /// The progress as numbers, for a cursor.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        let shards = self.remaining.iter().flat_map(|(shard, start)| [shard.0.into(), start.0]);
        [self.id, self.piece, self.cursor].into_iter().chain(shards)
    }

    /// The opposite of [`Scan::numbers`], for a scan that has not ended.
    pub(super) fn of_numbers(numbers: &[u64]) -> Option<Scan> {
        let (&[id, piece, cursor], shards) = numbers.split_first_chunk()?;
        let (shards @ [_, ..], []) = shards.as_chunks::<2>() else { return None };
        let shards = shards.iter().map(|&[shard, start]| Some((ShardId(shard.try_into().ok()?), KeyHash(start))));
        Some(Scan { remaining: shards.collect::<Option<_>>()?, lost: 0, id, piece, cursor })
    }

    fn end_shard(&mut self) {
        self.remaining.pop_front();
        self.id = Prng::new(self.id).bits();
        self.piece = 0;
        self.lost = 0;
    }

    /// Replaces the current shard by its descendants, if a map has any. The map may be of a server that knows of fewer
    /// splits.
    fn follow_split(&mut self, map: &ShardStarts) {
        let Some(&(_, first)) = self.remaining.front() else { return };
        let end = self.remaining.get(1).map(|(_, start)| *start);
        let is_within = |(_, start): &&(ShardId, KeyHash)| first <= *start && end.is_none_or(|end| *start < end);
        let descendants: Vec<_> = map.iter().filter(is_within).copied().collect();
        if descendants.len() > 1 && descendants[0].1 == first {
            self.end_shard();
            descendants.into_iter().rev().for_each(|shard| self.remaining.push_front(shard));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_shard_is_replaced_by_exactly_its_descendants() {
        let map = |shards: &[(u32, u64)]| -> Vec<_> {
            shards.iter().map(|&(shard, start)| (ShardId(shard), KeyHash(start))).collect()
        };
        let mut shards = Scan { remaining: map(&[(4, 40), (2, 80)]).into(), lost: 3, ..Scan::default() };
        for older in [&[(1, 0), (2, 80)][..], &[(3, 0), (4, 40), (5, 80), (6, 120)]] {
            shards.follow_split(&map(older));
            assert_eq!((shards.current(), shards.shards_left(), shards.lost), (Some(ShardId(4)), 2, 3));
        }
        shards.follow_split(&map(&[(7, 0), (8, 20), (9, 40), (21, 60), (22, 70), (5, 80), (6, 120)]));
        assert_eq!((shards.remaining, shards.lost), (map(&[(9, 40), (21, 60), (22, 70), (2, 80)]).into(), 0));
    }
}
