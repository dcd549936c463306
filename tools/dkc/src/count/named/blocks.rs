//! Compares the input of a named session with that of its earlier runs, and decides which blocks have to be sent.
//!
//! A *block* is the content of one request. Its number is its position in the input. The cluster remembers how far the
//! earlier runs came, and the [`Digest`] of their last block, which covers the whole input up to there.
//!
//! ```text
//! blocks  1 … last one answered │ … last one sent │ …
//!         skipped               │ held            │ sent
//!                                                 └ digests are compared here, before anything is sent
//! ```
//!
//! So if the input was changed anywhere before that point, it is refused, and nothing of it is counted. No earlier run
//! has counted what comes after it.

use super::period::Period;
use crate::input::sink::push_row;
use dkc::client::batch::Batch;
use dkc::types::ids::{Sequence, UnixMillis};
use dkc::types::keys::PackedKeys;
use dkc::types::operation::{KeyState, Operations};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// Identifies all input up to a block: XXH3-64 of the block's keys, their end offsets and the deltas, all
/// little-endian, with the digest of the previous block as the seed. The digest of an empty input is 0; no other input
/// has 0. The position and the deadline of each row that has one follow the deltas. If options select columns, the seed
/// of the first block is a hash of the selection. If the run has a [`Period`], the digest that leaves this module is
/// combined with its hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Digest(pub(crate) u64);

/// The bytes of a block that are hashed.
struct Columns<'a> {
    keys: &'a PackedKeys,
    ends: Vec<u8>,
    deltas: Vec<u8>,
    deadlines: Vec<Option<UnixMillis>>,
}

impl<'a> Columns<'a> {
    fn of(batch: &'a Batch) -> Columns<'a> {
        let ends = batch.keys().ends.iter().flat_map(|end| end.to_le_bytes()).collect();
        let deltas = batch.deltas().iter().flat_map(|delta| delta.to_le_bytes()).collect();
        Columns { keys: batch.keys(), ends, deltas, deadlines: deadlines_of(batch) }
    }

    /// The digest after the first `increments` of the block, which is at least one.
    fn digest(&self, before: Digest, increments: usize) -> Digest {
        let mut hasher = Xxh3::with_seed(before.0);
        hasher.update(&self.keys.bytes[..self.keys.ends[increments - 1] as usize]);
        hasher.update(&self.ends[..increments * size_of::<u32>()]);
        hasher.update(&self.deltas[..increments * size_of::<i64>()]);
        for (position, deadline) in (0u64..).zip(&self.deadlines).take(increments) {
            if let Some(deadline) = deadline {
                hasher.update(&position.to_le_bytes());
                hasher.update(&deadline.0.to_le_bytes());
            }
        }
        Digest(hasher.digest().max(1))
    }
}

/// The deadline of each row of a block. Empty if none has one.
fn deadlines_of(batch: &Batch) -> Vec<Option<UnixMillis>> {
    let operations = batch.operations().into_iter().flat_map(Operations::iter);
    operations.map(|(_, cases)| cases.first()?.until).collect()
}

/// What the cluster knows about earlier runs under the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EarlierRuns {
    /// Every block up to this one was counted.
    pub(crate) settled: Sequence,
    /// The last block that is known to have been sent. Never less than `settled`.
    pub(crate) last: Sequence,
    /// The digest up to that block.
    pub(crate) digest: Digest,
    /// The input ended there, and all of it was counted.
    pub(crate) is_complete: bool,
}

/// A request to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) number: Sequence,
    pub(crate) digest: Digest,
    pub(crate) batch: Batch,
}

/// What to do with the next block of the input.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BlockAction {
    /// Nothing: it was counted before, or is held until later blocks were compared.
    Wait,
    /// Send these blocks.
    Send(Vec<Block>),
    /// The input has grown: for an earlier run, it ended after this many increments of the block. Send these blocks,
    /// and nothing after them.
    Grown(Vec<Block>, usize),
    /// The input differs from that of earlier runs. Nothing was sent.
    Changed,
}

/// The result at the end of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InputEnd {
    /// When all requests are answered, everything up to this block is counted.
    Whole(Sequence, Digest),
    /// Earlier runs have counted all of it.
    AlreadyCounted,
    /// The input of earlier runs was longer. Nothing was sent.
    Shorter,
}

/// Receives the blocks of an input, one after another.
#[derive(Debug)]
pub(crate) struct Blocks {
    known: EarlierRuns,
    taken: Sequence,
    digest: Digest,
    /// The seed of the first block.
    seed: Digest,
    /// The period of this run, and once the input was compared, that of the earlier runs.
    period: Option<Period>,
    /// The periods that earlier runs may have had, by their hashes.
    candidates: BTreeMap<u64, Option<Period>>,
    /// Blocks that may not have been counted, up to the last one known. A run sends only a few blocks ahead of its
    /// first one without an answer, so there are few.
    held: Vec<Block>,
    /// Increments that earlier runs have counted.
    before: u64,
}

impl Blocks {
    pub(crate) fn new(known: EarlierRuns) -> Blocks {
        let digest = Digest::default();
        let candidates = BTreeMap::from([(0, None)]);
        Blocks {
            known,
            taken: Sequence(0),
            digest,
            seed: digest,
            period: None,
            candidates,
            held: Vec::new(),
            before: 0,
        }
    }

    /// Makes the period a part of the digest. Call this before the first block.
    pub(crate) fn select_period(&mut self, period: Option<Period>, candidates: impl Iterator<Item = Period>) {
        self.period = period;
        if !self.is_compared() {
            self.candidates.extend(candidates.map(|period| (period.hash(), Some(period))));
        }
    }

    pub(crate) fn period(&self) -> Option<Period> {
        self.period
    }

    fn with_period(&self, digest: Digest) -> Digest {
        Digest(digest.0 ^ self.period.map_or(0, Period::hash))
    }

    /// Makes the selection of columns a part of the digest. Call this before the first block.
    pub(crate) fn select_columns(&mut self, identity: &str) {
        self.seed = Digest(xxh3_64(identity.as_bytes()));
    }

    /// Increments of this input that earlier runs have counted.
    pub(crate) fn before(&self) -> u64 {
        self.before
    }

    /// Whether everything that earlier runs sent was compared, and is the same.
    pub(crate) fn is_compared(&self) -> bool {
        self.taken >= self.known.last
    }

    /// Processes the next block. It is not empty.
    pub(crate) fn take(&mut self, batch: Batch) -> BlockAction {
        let EarlierRuns { settled, last, digest: known, is_complete } = self.known;
        if is_complete && self.taken == last {
            return BlockAction::Grown(Vec::new(), 0);
        }

        let number = self.taken.next();
        let columns = Columns::of(&batch);
        let before = if self.taken == Sequence(0) { self.seed } else { self.digest };
        let digest = columns.digest(before, batch.len());
        if number == last {
            let period_of = |digest: Digest| self.candidates.get(&(digest.0 ^ known.0)).copied();
            let Some(period) = period_of(digest) else {
                // The last block of an earlier run may have been shorter, if the input ended there.
                let fitting = (1..batch.len()).find(|&count| period_of(columns.digest(before, count)).is_some());
                return fitting.map_or(BlockAction::Changed, |count| self.cut(number, &batch, count));
            };
            self.period = period;
        }

        self.taken = number;
        self.digest = digest;
        if number <= settled {
            self.before += batch.len() as u64;
        } else {
            self.held.push(Block { number, digest, batch });
        }
        if number < last {
            return BlockAction::Wait;
        }
        let held = std::mem::take(&mut self.held).into_iter();
        BlockAction::Send(held.map(|block| Block { digest: self.with_period(block.digest), ..block }).collect())
    }

    /// Processes only the first `count` increments of a block, after which the input of an earlier run ended.
    fn cut(&mut self, number: Sequence, batch: &Batch, count: usize) -> BlockAction {
        let mut first = Batch::of(batch.update());
        let deadlines = deadlines_of(batch);
        for (position, (key, delta)) in batch.keys().iter().zip(batch.deltas()).enumerate().take(count) {
            let deadline = deadlines.get(position).copied().flatten();
            push_row(&mut first, key, KeyState { count: *delta, deadline }).expect("it had room for more");
        }
        let BlockAction::Send(blocks) = self.take(first) else {
            unreachable!("block {number} is the last known one, and fits")
        };
        BlockAction::Grown(blocks, count)
    }

    /// Call this after the last block.
    pub(crate) fn end(&self) -> InputEnd {
        match self.known {
            EarlierRuns { last, .. } if self.taken < last => InputEnd::Shorter,
            EarlierRuns { last, is_complete: true, .. } if self.taken == last => InputEnd::AlreadyCounted,
            _ => InputEnd::Whole(self.taken, self.with_period(self.digest)),
        }
    }
}
