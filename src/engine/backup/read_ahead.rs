//! Runs a [`Walk`] with many reads in flight, and returns its results in the order of the walk.
//!
//! A range read covers one table of one shard, so a cluster with many periods needs many small reads. The walk is split
//! into *lanes*, which advance together, one read in each round trip. Each range begins a lane. A range is split
//! further, at the tables just found in other shards: keys are spread evenly, so this shard probably has them, too. A
//! wrong guess costs one empty read, and leaves out nothing.
//!
//! Replies for a table have about the same size in all shards. So large tables are read almost one reply at a time, and
//! do not crowd a slow link.

use std::collections::{BTreeMap, BTreeSet};

use super::ids::{IdWalk, IdsLeftOut, Row};
use super::walk::{BadReply, Step, Walk};
use dkc_types::event::{EventDigest, EventRecord};
use dkc_types::ids::KeyHash;
use dkc_types::limits::{ROUND_REPLY_BYTES_TARGET, ROUND_REQUESTS_MAX};
use dkc_types::namespace::TableKey;
use dkc_wire::calls::backups::{RangeReply, ReadRange};
use dkc_wire::calls::event_ids::{EventIdsReply, ReadEventIds};

/// When results of this size wait for the first lane, the other lanes pause.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// The memory of a waiting result without its keys and ids, roughly.
const PIECE_BYTES: usize = 512;

/// What to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// All keys.
    Keys,
    /// All keys with their event ids, in a cluster with this routing seed.
    KeysAndIds(u64),
    /// Whether tables have event ids. Only the first keys of each table and shard are read.
    AnyId,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// A range read.
    Keys(ReadRange),
    /// A read of event ids.
    Ids(ReadEventIds),
}

/// The reply to a [`Read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The reply to a range read.
    Keys(RangeReply),
    /// The reply to a read of event ids.
    Ids(EventIdsReply),
}

/// The next result of a walk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Keys without event ids, or whose ids are not wanted.
    Keys(Step),
    /// Keys from a table that has event ids. With [`Wanted::KeysAndIds`], their rows follow.
    KeysWithIds(Step),
    /// The next of these keys, each before its ids.
    Rows(Vec<Row>),
}

/// Where a lane has begun: the first hash of a range, and a table. Lanes are in this order.
type LaneId = (KeyHash, TableKey);

/// A walk that reads ahead.
#[derive(Debug)]
pub struct ReadAhead {
    wanted: Wanted,
    /// The lanes that have not ended.
    lanes: BTreeMap<LaneId, Lane>,
    /// The requests of the present round.
    round: Vec<(LaneId, Read)>,
    /// Results with their sizes, by lane and number.
    waiting: BTreeMap<(LaneId, u64), (Piece, usize)>,
    waiting_bytes: usize,
    replies: u64,
    /// The tables that reads have found since a range was last split.
    found_tables: BTreeSet<TableKey>,
    /// The largest reply so far, for each [kind](Read::kind) of read.
    reply_bytes: BTreeMap<(TableKey, bool), usize>,
    left_out: IdsLeftOut,
}

impl ReadAhead {
    /// Begins a walk.
    #[must_use]
    pub fn new(walk: Walk, wanted: Wanted) -> ReadAhead {
        ReadAhead {
            wanted,
            lanes: Lane::of(walk).into_iter().collect(),
            round: Vec::new(),
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            replies: 0,
            found_tables: BTreeSet::new(),
            reply_bytes: BTreeMap::new(),
            left_out: IdsLeftOut::default(),
        }
    }

    /// The next result, if it has come. Otherwise run another round.
    pub fn pop(&mut self) -> Option<Piece> {
        let first_lane = self.lanes.keys().next();
        let next = self.waiting.first_entry().filter(|next| first_lane.is_none_or(|first| next.key().0 <= *first))?;
        let (piece, bytes) = next.remove();
        self.waiting_bytes -= bytes;
        Some(piece)
    }

    /// The next batch of requests to pipeline. It is empty when the walk has ended.
    pub fn begin_round(&mut self) -> Vec<Read> {
        self.round.clear();
        let mut bytes = 0;
        let mut unknown = BTreeSet::new();
        for (id, lane) in self.lanes.iter().take(ROUND_REQUESTS_MAX) {
            let Some(read) = lane.request() else { continue };

            // A new table may be large, so only one lane tries it.
            let expected = self.reply_bytes.get(&read.kind());
            if expected.is_none() && !unknown.insert(read.kind()) {
                continue;
            }

            // The first lane always advances. No lane passes one that has no room, or its results would fill the
            // memory.
            bytes += expected.unwrap_or(&0);
            let has_room = bytes <= ROUND_REPLY_BYTES_TARGET && self.waiting_bytes < WAITING_BYTES_MAX;
            if !has_room && !self.round.is_empty() {
                break;
            }
            self.round.push((*id, read));
        }
        self.round.iter().map(|(_, read)| read.clone()).collect()
    }

    /// Takes the replies to [`ReadAhead::begin_round`], in the same order.
    ///
    /// # Errors
    /// A reply does not fit its request.
    pub fn end_round(&mut self, replies: Vec<Reply>) -> Result<(), BadReply> {
        for ((id, read), reply) in std::mem::take(&mut self.round).into_iter().zip(replies) {
            // Replies tell which tables other shards will have, and how large they are.
            let bytes = reply.bytes();
            let largest = self.reply_bytes.entry(read.kind()).or_default();
            *largest = bytes.max(*largest);
            if let (Read::Keys(read), Reply::Keys(range)) = (&read, &reply)
                && (range.periods.is_some() || !range.keys.is_empty())
            {
                self.found_tables.insert(read.table.into());
            }

            // The result waits until all earlier lanes have ended.
            let mut lane = self.lanes.remove(&id).ok_or(BadReply)?;
            if let Some(piece) = lane.advance(reply, self.wanted, &mut self.left_out)? {
                self.replies += 1;
                self.waiting_bytes += bytes + PIECE_BYTES;
                self.waiting.insert((id, self.replies), (piece, bytes + PIECE_BYTES));
            }

            // The first reply of a range has said where the range ends, so the rest of the walk can begin.
            if let Some(others) = lane.walk.split_off(&self.found_tables) {
                self.lanes.extend(others.into_iter().filter_map(Lane::of));
                self.found_tables.clear();
            }
            if lane.request().is_some() {
                self.lanes.insert(id, lane);
            }
        }
        Ok(())
    }

    /// The hash that the first lane has reached, for a progress bar.
    #[must_use]
    pub fn position(&self) -> KeyHash {
        let next = self.lanes.values().find_map(|lane| lane.walk.request());
        next.map_or(KeyHash(u64::MAX), |next| next.from.hash)
    }

    /// The event ids that were left out so far.
    #[must_use]
    pub fn left_out(&self) -> IdsLeftOut {
        self.left_out
    }
}

impl Read {
    /// The table, and whether it reads ids.
    fn kind(&self) -> (TableKey, bool) {
        match self {
            Read::Keys(read) => (read.table.into(), false),
            Read::Ids(read) => (read.table.into(), true),
        }
    }
}

impl Reply {
    fn bytes(&self) -> usize {
        match self {
            Reply::Keys(range) => {
                range.keys.size_bytes() + size_of_val(&range.counts[..]) + size_of_val(&range.deadlines[..])
            }
            Reply::Ids(reply) => reply.ids.len() * size_of::<(KeyHash, EventRecord)>(),
        }
    }
}

/// A part of a walk. It has one read in flight at most.
#[derive(Debug)]
struct Lane {
    walk: Walk,
    /// What is left to do for the last range read.
    ids: Option<IdReads>,
}

#[derive(Debug)]
enum IdReads {
    /// Reads all ids of its keys.
    All(IdWalk),
    /// Looks for an id in the rest of its shard.
    Any(ReadEventIds, Box<Step>),
}

impl Lane {
    fn of(walk: Walk) -> Option<(LaneId, Lane)> {
        let id = walk.request().map(|first| (first.from.hash, first.table.into()))?;
        Some((id, Lane { walk, ids: None }))
    }

    fn request(&self) -> Option<Read> {
        match &self.ids {
            None => self.walk.request().cloned().map(Read::Keys),
            Some(IdReads::All(ids)) => ids.request().map(Read::Ids),
            Some(IdReads::Any(read, _)) => Some(Read::Ids(*read)),
        }
    }

    fn advance(&mut self, reply: Reply, wanted: Wanted, left_out: &mut IdsLeftOut) -> Result<Option<Piece>, BadReply> {
        match (self.ids.take(), reply) {
            (None, Reply::Keys(reply)) => self.take_keys(reply, wanted),
            (Some(IdReads::All(mut ids)), Reply::Ids(reply)) => {
                let rows = ids.advance(&reply, left_out)?;
                self.ids = ids.request().is_some().then_some(IdReads::All(ids));
                Ok(Some(Piece::Rows(rows)))
            }
            (Some(IdReads::Any(read, step)), Reply::Ids(reply)) => match reply.next {
                _ if !reply.ids.is_empty() => Ok(Some(Piece::KeysWithIds(*step))),
                None => Ok(Some(Piece::Keys(*step))),
                Some(from) if from > read.from => {
                    self.ids = Some(IdReads::Any(ReadEventIds { from, ..read }, step));
                    Ok(None)
                }
                Some(_) => Err(BadReply),
            },
            _ => Err(BadReply),
        }
    }

    fn take_keys(&mut self, mut reply: RangeReply, wanted: Wanted) -> Result<Option<Piece>, BadReply> {
        let read = self.walk.request().ok_or(BadReply)?;
        let mut search = None;
        match wanted {
            Wanted::Keys => reply.has_ids = false,
            Wanted::KeysAndIds(seed) => self.ids = IdWalk::after(seed, read, &reply).map(IdReads::All),
            // The other keys are skipped. One read of ids covers them all.
            Wanted::AnyId => {
                if let Some(next) = reply.next.take()
                    && !reply.has_ids
                {
                    search = Some(ReadEventIds {
                        table: read.table,
                        from: (next.hash, EventDigest::default()),
                        last_hash: reply.last_hash,
                        up_to: reply.applied.index,
                    });
                }
            }
        }

        let has_ids = reply.has_ids;
        let step = self.walk.advance(reply)?;
        if let Some(search) = search {
            self.ids = Some(IdReads::Any(search, Box::new(step)));
            return Ok(None);
        }
        Ok(Some(if has_ids { Piece::KeysWithIds(step) } else { Piece::Keys(step) }))
    }
}

#[cfg(test)]
mod tests;
