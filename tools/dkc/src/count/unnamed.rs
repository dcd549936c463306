//! Counts under the client's own session, which ends with the client.
//!
//! Keys are collected for a *group* of lines, and then sent in requests for one shard each, which go directly to the
//! stores that own them. A later run can continue before any group: see [`groups`].
//!
//! Equal keys of a group are sent as one sum ([`merging`]). If a sum is refused because of the key's count, a part of
//! it may fit. So it is sent again as single increments.
//!
//! Larger groups merge more, but a failure leaves more lines in doubt. So they start small, and grow only while
//! requests succeed.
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
use dkc::client::blocking::{Client, Tally};
use dkc::client::core::{Answer, Delivery, Op, OpId};
use dkc::types::error::ErrorCode;
use dkc::types::limits::ENTRY_KEYS_TARGET;
use dkc::wire::client::IncrementReply;
use groups::{GroupNumber, Groups};
use merging::{Merger, Sums};
use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

/// How long keys wait for more, if the input pauses.
const LINGER: Duration = Duration::from_millis(100);

/// Requests in flight, or two groups if that is more.
const REQUESTS_IN_FLIGHT: usize = WINDOW * REQUEST_KEYS / ENTRY_KEYS_TARGET;
/// The lines of the first group, per shard. Shards get unequal shares, and nearly all of these fit into one request.
const FIRST_KEYS_PER_SHARD: usize = ENTRY_KEYS_TARGET * 7 / 8;
/// A group is sent when it reaches one of these limits. Only a very long line takes it beyond, up to twice as far.
const GROUP_INCREMENTS_MAX: usize = WINDOW * REQUEST_KEYS;
const GROUP_OCCURRENCES_MAX: usize = 1 << 20;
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
struct NextGroup {
    keys: Merger,
    /// The size at which it is sent before the next line. It grows with each request that succeeds.
    occurrences_max: usize,
    increments_max: usize,
    /// How far the input was read before the first of the keys, and when that was added. `None` if there are no keys.
    begun: Option<(ReadState, Instant)>,
    /// The current line.
    line: InputPosition,
}

impl NextGroup {
    fn new(merges: bool, shards: usize) -> NextGroup {
        let occurrences_max = (FIRST_KEYS_PER_SHARD * shards.max(1)).min(GROUP_OCCURRENCES_MAX);
        let increments_max = GROUP_INCREMENTS_MAX.max(occurrences_max);
        let line = InputPosition::default();
        NextGroup { keys: Merger::new(merges), occurrences_max, increments_max, begun: None, line }
    }

    /// Whether it is sent before the next line. A run can only continue before a line, so a cut one ends its group.
    #[inline]
    fn is_due(&self) -> bool {
        self.keys.occurrences() >= self.occurrences_max
            || self.keys.increments() >= self.increments_max
            || self.keys.unmerged_bytes() >= GROUP_BYTES_MAX
            || self.begun.as_ref().is_some_and(|(start, _)| start.is_cut)
    }

    #[inline]
    fn is_overfull(&self) -> bool {
        self.keys.increments() >= 2 * self.increments_max || self.keys.unmerged_bytes() >= 2 * GROUP_BYTES_MAX
    }

    fn grow(&mut self, acknowledged: u64) {
        if self.keys.merges() {
            self.occurrences_max = GROUP_OCCURRENCES_MAX.min(self.occurrences_max + 4 * acknowledged as usize);
        }
    }
}

impl<'a> Unnamed<'a> {
    /// Under a maximum, keys are not merged: many sums would be refused, and sent again.
    pub(crate) fn new(client: &'a mut Client, has_maximum: bool) -> Unnamed<'a> {
        Unnamed {
            next: NextGroup::new(!has_maximum, client.shard_starts().len()),
            client,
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
        let batches = self.next.keys.requests(|key| self.client.shard_of(key));
        let requests = batches.len();
        while !self.in_flight.is_empty() && self.in_flight.len() + requests > REQUESTS_IN_FLIGHT.max(2 * requests) {
            self.receive();
        }
        if self.has_failed() {
            return Err(Stopped);
        }
        let Some((start, _)) = self.next.begun.take() else { return Ok(()) };
        self.next.keys.clear();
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
        self.next.grow(tally.acknowledged);
        self.groups.note(group, tally);
    }

    /// Returns the outcomes of a request's occurrences, except for those that it sends again.
    fn note_reply(&mut self, group: GroupNumber, sums: &Sums, reply: &IncrementReply) -> Tally {
        let mut tally = Tally::default();
        let mut singles = Sums::default();
        for position in 0..reply.len() {
            let repeats = sums.repeats(position);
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
        debug_assert_eq!(delta, 1, "a count adds 1 for each key");
        if self.next.begun.is_none() || self.next.is_overfull() {
            // A line has more keys than a group.
            self.send()?;
            let before = self.next.line.line.saturating_sub(1);
            self.next.begun = Some((ReadState::within(self.next.line.file, before), Instant::now()));
        }
        self.next.keys.push(key);
        Ok(())
    }
}

impl ClusterSink for Unnamed<'_> {
    #[inline]
    fn next_line(&mut self, line: InputPosition, read: impl FnOnce() -> ReadState) -> Result<(), Stopped> {
        if line == self.next.line {
            return Ok(());
        }
        self.next.line = line;
        if self.next.is_due() {
            self.send()?;
        }
        if self.next.begun.is_none() {
            self.next.begun = Some((read(), Instant::now()));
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
