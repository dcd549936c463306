//! Counts under the client's own session, which ends with the client.
//!
//! Keys are collected in one batch for each shard, so that each request goes directly to the store that owns its keys.
//! When one batch is full, or all together are large, all are sent, and always between two lines. So every request belongs to a *group* of lines,
//! and a later run can continue before any group: see [`groups`].
//!
//! Input that may pause, from a pipe or a terminal, is sent at most [`LINGER`] after it was read.

mod groups;

use crate::input::key_reader::ReadState;
use crate::input::sink::{
    ClusterSink, EndReason, InputPosition, Outcome, REQUEST_KEYS, Sink, Stopped, WINDOW, is_about_one_key,
};
use dkc::client::ClientError;
use dkc::client::batch::{Batch, BatchError};
use dkc::client::blocking::{Client, Tally};
use dkc::client::core::{Answer, Delivery, Op, OpId};
use dkc::client::request_id::RequestId;
use dkc::types::error::ErrorCode;
use dkc::types::limits::ENTRY_KEYS_TARGET;
use groups::{GroupNumber, Groups};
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
/// Bytes that an increment takes in a batch besides its key.
const INCREMENT_BYTES: usize = 12;

pub(crate) struct Unnamed<'a> {
    client: &'a mut Client,
    next: NextGroup,
    groups: Groups,
    /// Requests without an answer, with their group and number of increments.
    in_flight: BTreeMap<OpId, (GroupNumber, u64)>,
    /// The first error.
    error: Option<ClientError>,
    /// Requests with an unknown outcome.
    unknown: Vec<RequestId>,
}

/// The keys that were not sent yet.
#[derive(Default)]
struct NextGroup {
    /// The batch that is being filled, for each shard.
    batches: Vec<Batch>,
    /// Batches that have reached the size limit of a request. Only a line with thousands of keys fills one.
    full: Vec<Batch>,
    /// The size of all batches.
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
        (self.begun, self.is_due) = (Some((start, Instant::now())), start.is_cut);
    }

    fn push(&mut self, shard: usize, key: &[u8], delta: i64) -> Result<(), BatchError> {
        if self.batches.len() <= shard {
            self.batches.resize_with(shard + 1, Batch::new);
        }
        let batch = &mut self.batches[shard];
        match batch.push(key, delta) {
            Err(BatchError::Full) => {
                self.full.push(std::mem::take(batch));
                batch.push(key, delta)?;
            }
            result => result?,
        }
        self.bytes += key.len() + INCREMENT_BYTES;
        self.is_due |= batch.len() >= ENTRY_KEYS_TARGET || self.bytes >= GROUP_BYTES_MAX;
        Ok(())
    }

    /// Takes all batches.
    fn take(&mut self) -> Vec<Batch> {
        (self.begun, self.bytes) = (None, 0);
        let mut batches = std::mem::take(&mut self.full);
        batches.extend(self.batches.iter_mut().filter(|batch| !batch.is_empty()).map(std::mem::take));
        batches
    }
}

impl<'a> Unnamed<'a> {
    pub(crate) fn new(client: &'a mut Client) -> Unnamed<'a> {
        Unnamed {
            client,
            next: NextGroup::default(),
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
        for batch in batches {
            let increments = batch.len() as u64;
            match self.client.submit(Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce }) {
                Ok(id) => {
                    self.in_flight.insert(id, (group, increments));
                }
                Err(error) => self.note(group, increments, Err(error)),
            }
        }
        Ok(())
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
        if let Some((group, increments)) = self.in_flight.remove(&id) {
            self.note(group, increments, result);
        }
    }

    fn note(&mut self, group: GroupNumber, increments: u64, result: Result<Answer, ClientError>) {
        let mut tally = Tally::default();
        match result {
            Ok(Answer::Incremented(reply)) => {
                for code in (0..reply.len()).map(|position| reply.outcome(position)) {
                    if code == ErrorCode::Ok {
                        tally.acknowledged += 1;
                    } else {
                        tally.refused += 1;
                        self.note_error(ClientError::Refused { code, text: code.advice().to_owned() });
                    }
                }
            }
            Ok(_) => {}
            Err(error) => {
                if let ClientError::Unknown { id, .. } = &error {
                    tally.unknown = increments;
                    self.unknown.extend(id);
                } else {
                    tally.refused = increments;
                }
                self.note_error(error);
            }
        }
        self.groups.note(group, tally);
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
