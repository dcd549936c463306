//! A producer: it sends many single increments in batches.

use super::Client;
use crate::ClientError;
use crate::batch::Batch;
use crate::batcher::{BATCH_KEYS_DEFAULT, Batcher};
use crate::core::{Answer, Delivery, Op, OpId};
use crate::process::Process;
use dkc_types::error::ErrorCode;
use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

/// Unless configured otherwise, the increments in flight fill this many batches at most.
const FULL_REQUESTS_DEFAULT: usize = 64;
/// Requests in flight, at most, unless configured otherwise. A large cluster gets many small ones, one for each shard.
const REQUESTS_DEFAULT: usize = 256;

/// How many increments had which outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Counted, exactly once.
    pub acknowledged: u64,
    /// Not counted.
    pub refused: u64,
    /// Counted once or not at all.
    pub unknown: u64,
}

/// An increment that was not acknowledged.
#[derive(Debug)]
pub struct Failed<'a> {
    /// Its key.
    pub key: &'a [u8],
    /// Its delta: the sum, if increments of the same key are merged.
    pub delta: i64,
    /// The reason. [`ClientError::Unknown`] means that it may have been counted.
    pub error: &'a ClientError,
}

/// Sends single increments in batches, one for each shard, with several requests in flight. Increments of the same key
/// keep their order only within a batch.
///
/// Call [`finish`](Producer::finish) at the end. Increments that are still in a batch when the producer is dropped are
/// never sent; each is reported as failed.
///
/// ```
/// # use dkc::client::blocking::Client;
/// # use std::time::Duration;
/// # let server = dkc::host::Server::start();
/// # let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(10))?;
/// let mut producer = client.producer(|failed| eprintln!("{:?}: {}", failed.key, failed.error));
/// for word in ["one", "two", "two"] {
///     producer.push(word.as_bytes(), 1)?;
/// }
/// assert_eq!(producer.finish().acknowledged, 3);
/// assert_eq!(client.get(&["two"])?, [Some(2)]);
/// # Ok::<(), dkc::client::ClientError>(())
/// ```
#[derive(Debug)]
pub struct Producer<'a, F> {
    client: &'a mut Client,
    requests_max: usize,
    keys_in_flight_max: usize,
    in_flight: BTreeMap<OpId, Batch>,
    tally: Tally,
    unsent: Unsent<F>,
    /// When to look again for batches that have waited long enough.
    next_check: Instant,
}

/// The increments that were not sent yet. Those that are left when it is dropped are reported as failed.
#[derive(Debug)]
struct Unsent<F> {
    process: Process,
    batcher: Batcher,
    on_failure: F,
    /// Calls `on_failure`. `Drop` needs it, because it cannot require that `F` is a function.
    report: fn(&mut F, Failed<'_>),
}

impl<F> Drop for Unsent<F> {
    fn drop(&mut self) {
        // In a forked process they belong to the parent. During a panic, a second one would abort the process.
        if !self.process.is_current() || std::thread::panicking() {
            return;
        }
        let reason = "not sent: the producer was dropped without a call of finish".to_owned();
        let error = &ClientError::Unreachable { reason };
        for batch in self.batcher.drain() {
            for (key, &delta) in batch.keys().iter().zip(batch.deltas()) {
                (self.report)(&mut self.on_failure, Failed { key, delta, error });
            }
        }
    }
}

impl<'a, F: FnMut(Failed<'_>)> Producer<'a, F> {
    pub(super) fn new(client: &'a mut Client, on_failure: F) -> Producer<'a, F> {
        let process = Process::current();
        let batcher = Batcher::new();
        let unsent = Unsent { process, batcher, on_failure, report: |on_failure, failed| on_failure(failed) };
        Producer {
            client,
            requests_max: REQUESTS_DEFAULT,
            keys_in_flight_max: FULL_REQUESTS_DEFAULT * BATCH_KEYS_DEFAULT,
            in_flight: BTreeMap::new(),
            tally: Tally::default(),
            unsent,
            next_check: Instant::now(),
        }
    }

    /// Starts over in a forked process: what was added and sent before belongs to the parent.
    #[inline]
    fn notice_fork(&mut self) {
        if !self.unsent.process.is_current() {
            self.unsent.process = Process::current();
            self.unsent.batcher.drain().for_each(drop);
            self.in_flight.clear();
            self.tally = Tally::default();
        }
    }

    #[cfg(test)]
    pub(super) fn set_process(&mut self, process: Process) {
        self.unsent.process = process;
    }

    /// Merges increments of the same key that are in a batch together. They are then one increment, which succeeds or
    /// fails as a whole, is counted once in the [`Tally`], and costs less.
    #[must_use]
    pub fn merging(mut self) -> Self {
        self.unsent.batcher.set_merging(true);
        self
    }

    /// Sets how many increments a request has at most, and how many requests are in flight at most.
    #[must_use]
    pub fn limits(mut self, request_keys_max: usize, requests_max: usize) -> Self {
        self.unsent.batcher.set_keys_max(request_keys_max);
        self.requests_max = requests_max.max(1);
        self.keys_in_flight_max = usize::MAX;
        self
    }

    /// Adds an increment. Waits while too many requests are in flight (backpressure).
    ///
    /// # Errors
    /// The key breaks a limit.
    #[inline]
    pub fn push(&mut self, key: &[u8], delta: i64) -> Result<(), ClientError> {
        self.notice_fork();
        let shard = self.client.core.shard_of(key);
        if let Some(batch) = self.unsent.batcher.push(shard, key, delta)? {
            self.send(batch);
        }
        Ok(())
    }

    /// Sends all batches, also those that are not full. Waits only while too many requests are in flight.
    pub fn flush(&mut self) {
        self.notice_fork();
        let batches: Vec<Batch> = self.unsent.batcher.drain().collect();
        batches.into_iter().for_each(|batch| self.send(batch));
    }

    /// Waits until one of `files` is readable, for input that may pause, such as a pipe. Meanwhile replies are handled,
    /// and no increment waits longer than `linger` to be sent (as with Kafka's `linger.ms`), unless too many requests
    /// are in flight. Call it before each read.
    ///
    /// Returns whether a file is readable. If not, there were replies, and failures may have been reported: call it
    /// again to continue.
    pub fn wait_readable(&mut self, files: &[BorrowedFd<'_>], linger: Duration) -> bool {
        self.notice_fork();
        loop {
            let now = Instant::now();
            if now >= self.next_check {
                // A batch is sent at the second check after it was begun. So there are two checks in each `linger`.
                self.next_check = now + linger / 2;
                let batches: Vec<Batch> = self.unsent.batcher.drain_waiting().collect();
                batches.into_iter().for_each(|batch| self.send(batch));
            }

            let until = (self.unsent.batcher.len() > 0).then_some(self.next_check);
            let is_readable = self.client.wait_readable(files, until);
            let mut answered = false;
            while let Some((id, result)) = self.client.try_done() {
                answered = true;
                self.take(id, &result);
            }
            if is_readable || answered {
                return is_readable;
            }
        }
    }

    /// Sends all batches, and waits for all replies.
    pub fn finish(mut self) -> Tally {
        self.flush();
        self.settle();
        self.tally
    }

    /// Waits for the replies to everything that was sent. Increments that were not sent are dropped.
    pub fn abandon(mut self) -> Tally {
        self.settle();
        self.unsent.batcher.drain().for_each(drop);
        self.tally
    }

    /// Waits for the replies to everything that was sent.
    pub fn settle(&mut self) {
        self.notice_fork();
        while !self.in_flight.is_empty() {
            self.take_one();
        }
    }

    /// Increments that were added and not sent yet.
    #[must_use]
    pub fn unsent(&self) -> usize {
        self.unsent.batcher.len()
    }

    /// How many of the increments completed so far had which outcome.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.tally
    }

    fn send(&mut self, batch: Batch) {
        while self.in_flight.len() >= self.requests_max
            || self.in_flight.values().map(Batch::len).sum::<usize>() >= self.keys_in_flight_max
        {
            self.take_one();
        }
        let copy = batch.clone();
        match self.client.submit(Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce }) {
            Ok(id) => {
                self.in_flight.insert(id, copy);
            }
            Err(error) => self.note(&copy, &Err(error)),
        }
    }

    fn take_one(&mut self) {
        match self.client.next_done() {
            Some((id, result)) => self.take(id, &result),
            // Never happens: the client keeps each result until it is taken.
            None => {
                for batch in std::mem::take(&mut self.in_flight).into_values() {
                    let reason = "the result was lost".to_owned();
                    let increments = batch.len() as u64;
                    self.note(&batch, &Err(ClientError::Unknown { increments, reason, last: None, id: None }));
                }
            }
        }
    }

    fn take(&mut self, id: OpId, result: &Result<Answer, ClientError>) {
        // Results of operations that were submitted before this producer was created are ignored.
        if let Some(batch) = self.in_flight.remove(&id) {
            self.note(&batch, result);
        }
    }

    fn note(&mut self, batch: &Batch, result: &Result<Answer, ClientError>) {
        let increments = || batch.keys().iter().zip(batch.deltas());
        match result {
            Ok(Answer::Incremented(reply)) => {
                for (position, (key, &delta)) in increments().enumerate() {
                    let code = reply.outcome(position);
                    self.tally.acknowledged += u64::from(code == ErrorCode::Ok);
                    self.tally.refused += u64::from(code != ErrorCode::Ok);
                    if code != ErrorCode::Ok {
                        let error = ClientError::from_code(code, code.advice().to_owned(), 1);
                        (self.unsent.on_failure)(Failed { key, delta, error: &error });
                    }
                }
            }
            Ok(_) => {}
            Err(error) => {
                let count = batch.len() as u64;
                match error {
                    ClientError::Unknown { .. } => self.tally.unknown += count,
                    _ => self.tally.refused += count,
                }
                increments().for_each(|(key, &delta)| (self.unsent.on_failure)(Failed { key, delta, error }));
            }
        }
    }
}
