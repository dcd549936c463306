//! Counts under the client's own session, which ends with the client.
//!
//! Keys are collected in one batch for each shard, so that each request goes directly to the store that owns its keys.
//! When one batch is full, or all together are large, all are sent, and always between two lines. So every request
//! belongs to a *group* of lines, and a later run can continue before any group: see [`groups`].
//!
//! Equal keys of a batch are sent as one sum ([`merging`]). If a sum is refused because of the key's count, a part of
//! it may fit. So it is sent again as single increments.
//!
//! Input that may pause, from a pipe or a terminal, is sent at most [`LINGER`] after it was read.

mod groups;
mod merging;

use crate::args::ResolveId;
use crate::input::progress::ReadState;
use crate::input::sink::{
    ClusterSink, EndReason, InputPosition, Outcome, REQUEST_KEYS, Sink, Stopped, WINDOW, depends_on_count,
    is_about_one_key,
};
use dkc::client::ClientError;
use dkc::client::batch::BatchError;
use dkc::client::blocking::{Client, Tally};
use dkc::client::core::{Answer, Delivery, Op, OpId};
use dkc::types::error::ErrorCode;
use dkc::types::limits::ENTRY_KEYS_TARGET;
use dkc::wire::client::IncrementReply;
use groups::{GroupNumber, Groups};
use merging::{INCREMENT_BYTES, KeyCache, Sums};
use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

/// How long keys wait for more, if the input pauses.
const LINGER: Duration = Duration::from_millis(100);

/// Requests in flight, or two groups if that is more. A batch has only the keys of one log entry, because other clients
/// wait while a store applies it.
const REQUESTS_IN_FLIGHT: usize = WINDOW * REQUEST_KEYS / ENTRY_KEYS_TARGET;
/// A group is sent when it has about this many bytes. So memory does not grow with the number of shards.
const GROUP_BYTES_MAX: usize = 32 << 20;

pub(crate) struct Unnamed<'a> {
    client: &'a mut Client,
    next: NextGroup,
    groups: Groups,
    /// Requests without an answer, with their groups.
    in_flight: BTreeMap<OpId, (GroupNumber, Sums)>,
    /// The first error.
    error: Option<ClientError>,
    /// Requests with an unknown outcome.
    unknown: Vec<ResolveId>,
}

/// The keys that were not sent yet.
#[derive(Default)]
struct NextGroup {
    /// The batch that is being filled, for each shard.
    batches: Vec<Sums>,
    /// Whether equal keys are merged.
    merges: bool,
    /// The cache of each batch, if they are.
    caches: Vec<KeyCache>,
    /// Batches that have reached the size limit of a request. Only a line with thousands of keys fills one.
    full: Vec<Sums>,
    /// The size of all batches, without merging.
    bytes: usize,
    /// It has enough keys, so it is sent before the next line.
    is_due: bool,
    /// How far the input was read before the first of the keys, and when that was added. `None` if there are no keys.
    begun: Option<(ReadState, Instant)>,
    /// The current line.
    line: InputPosition,
}

impl NextGroup {
    fn begin(&mut self, start: ReadState) {
        // A run can only continue before a line.
        self.begun = Some((start, Instant::now()));
        self.is_due = start.is_cut;
    }

    fn push(&mut self, shard: usize, key: &[u8], delta: i64) -> Result<(), BatchError> {
        if self.batches.len() <= shard {
            self.batches.resize_with(shard + 1, Sums::default);
            if self.merges {
                self.caches.resize_with(shard + 1, KeyCache::new);
            }
        }
        let batch = &mut self.batches[shard];
        match batch.push(key, delta, self.caches.get_mut(shard)) {
            Err(BatchError::Full) => {
                self.full.push(std::mem::take(batch));
                batch.push(key, delta, self.caches.get_mut(shard))?;
            }
            result => result?,
        }
        self.bytes += key.len() + INCREMENT_BYTES;
        self.is_due |= batch.occurrences() as usize >= ENTRY_KEYS_TARGET || self.bytes >= GROUP_BYTES_MAX;
        Ok(())
    }

    /// Takes all batches.
    fn take(&mut self) -> Vec<Sums> {
        self.begun = None;
        self.bytes = 0;
        let mut batches = std::mem::take(&mut self.full);
        batches.extend(self.batches.iter_mut().filter(|batch| batch.occurrences() > 0).map(std::mem::take));
        batches
    }
}

impl<'a> Unnamed<'a> {
    /// Under a maximum, keys are not merged: many sums would be refused, and sent again.
    pub(crate) fn new(client: &'a mut Client, has_maximum: bool) -> Unnamed<'a> {
        Unnamed {
            client,
            next: NextGroup { merges: !has_maximum, ..NextGroup::default() },
            groups: Groups::default(),
            in_flight: BTreeMap::new(),
            error: None,
            unknown: Vec::new(),
        }
    }

    /// Sends all keys, unless a request has failed before.
    fn send(&mut self) -> Result<(), Stopped> {
        // Nothing of a group is sent before there is room for all of it. So if a request fails meanwhile, none of the
        // group was counted.
        let requests = self.next.full.len() + self.next.batches.len();
        while !self.in_flight.is_empty() && self.in_flight.len() + requests > REQUESTS_IN_FLIGHT.max(2 * requests) {
            self.receive();
        }
        if self.has_failed() {
            return Err(Stopped);
        }
        let Some((start, _)) = self.next.begun else { return Ok(()) };
        let batches = self.next.take();
        let group = self.groups.begin(start, batches.len());
        batches.into_iter().for_each(|sums| self.submit(group, sums));
        Ok(())
    }

    fn submit(&mut self, group: GroupNumber, mut sums: Sums) {
        let batch = sums.take_request();
        match self.client.submit(Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce }) {
            Ok(id) => {
                self.in_flight.insert(id, (group, sums));
            }
            Err(error) => self.note(group, &sums, Err(error)),
        }
    }

    /// Waits for an answer.
    fn receive(&mut self) {
        match self.client.next_done() {
            Some((id, result)) => self.take(id, result),
            // Never happens: the client keeps each result until it is taken.
            None => self.in_flight.clear(),
        }
    }

    fn take(&mut self, id: OpId, result: Result<Answer, ClientError>) {
        if let Some((group, sums)) = self.in_flight.remove(&id) {
            self.note(group, &sums, result);
        }
    }

    fn note(&mut self, group: GroupNumber, sums: &Sums, result: Result<Answer, ClientError>) {
        let mut tally = Tally::default();
        match result {
            Ok(Answer::Incremented(reply)) => tally = self.note_reply(group, sums, &reply),
            Ok(_) => {}
            Err(error) => {
                if let ClientError::Unknown { id, .. } = &error {
                    tally.unknown = sums.occurrences().into();
                    self.unknown.extend(id.map(|id| ResolveId::new(id, sums.occurrences())));
                } else {
                    tally.refused = sums.occurrences().into();
                }
                self.note_error(error);
            }
        }
        self.groups.note(group, tally);
    }

    /// Returns the outcomes of a request's occurrences, except for those that it sends again.
    fn note_reply(&mut self, group: GroupNumber, sums: &Sums, reply: &IncrementReply) -> Tally {
        let mut tally = Tally::default();
        let mut singles = Sums::default();
        for position in 0..reply.len() {
            let repeats = u64::from(sums.repeats(position));
            match reply.outcome(position) {
                ErrorCode::Ok => tally.acknowledged += repeats,
                // After a failure nothing more is sent: each request could take the whole timeout.
                code if repeats > 1 && depends_on_count(code) && !self.has_failed() => {
                    sums.unmerge(position, &mut singles);
                }
                code => {
                    tally.refused += repeats;
                    self.note_error(ClientError::from_code(code, code.advice().to_owned(), 1));
                }
            }
        }

        // The single increments are of the same lines, so their group is not final before their reply.
        if singles.occurrences() > 0 {
            self.groups.add_request(group);
            self.submit(group, singles);
        }
        tally
    }

    /// Keeps the first error, and the first that ends the run.
    fn note_error(&mut self, error: ClientError) {
        if self.error.is_none() || (!self.has_failed() && !is_about_one_key(&error)) {
            self.error = Some(error);
        }
    }
}

impl Sink for Unnamed<'_> {
    #[inline]
    fn add(&mut self, key: &[u8], delta: i64) -> Result<(), Stopped> {
        if self.next.begun.is_none() || self.next.full.len() >= WINDOW {
            // A line has more keys than a group.
            self.send()?;
            let before = self.next.line.line.saturating_sub(1);
            self.next.begin(ReadState::within(self.next.line.file, before));
        }
        let shard = self.client.shard_of(key);
        self.next.push(shard, key, delta).map_err(|error| {
            self.note_error(error.into());
            Stopped
        })
    }
}

impl ClusterSink for Unnamed<'_> {
    #[inline]
    fn next_line(&mut self, line: InputPosition, read: impl FnOnce() -> ReadState) -> Result<(), Stopped> {
        if line == self.next.line {
            return Ok(());
        }
        self.next.line = line;
        if self.next.is_due {
            self.send()?;
        }
        if self.next.begun.is_none() {
            self.next.begin(read());
        }
        Ok(())
    }

    fn wait(&mut self, files: &[BorrowedFd<'_>]) -> Result<(), Stopped> {
        loop {
            if self.has_failed() {
                return Err(Stopped);
            }
            let until = self.next.begun.map(|(_, begun)| begun + LINGER);
            if until.is_some_and(|until| until <= Instant::now()) {
                self.send()?;
            } else if self.client.wait_readable(files, until) {
                return Ok(());
            }
            while let Some((id, result)) = self.client.try_done() {
                self.take(id, result);
            }
        }
    }

    fn has_failed(&self) -> bool {
        self.error.as_ref().is_some_and(|error| !is_about_one_key(error))
    }

    fn finish(mut self, _: EndReason) -> Outcome {
        // Also after a signal, because the input was read. If this fails, a later run counts it.
        let _ = self.send();
        while !self.in_flight.is_empty() {
            self.receive();
        }
        let unsent = self.next.begun.map(|(start, _)| start);
        let (tally, rest) = if self.has_failed() { self.groups.end_early(unsent) } else { (self.groups.end(), None) };
        Outcome { tally, rest, error: self.error, unknown: self.unknown, ..Outcome::default() }
    }
}
