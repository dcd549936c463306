//! The interface between `dkc count` and `dkc import`, which read keys, and the sinks that send them.

use crate::args::ResolveId;
use crate::input::progress::ReadState;
use dkc::client::ClientError;
use dkc::client::batch::{Batch, BatchError};
use dkc::client::blocking::Tally;
use dkc::types::error::ErrorCode;
use dkc::types::operation::KeyState;
use std::os::fd::BorrowedFd;

/// Increments per request. Under a named session this must never change: the number of a request identifies its
/// increments.
pub(crate) const REQUEST_KEYS: usize = 4_096;
/// Requests in flight.
pub(crate) const WINDOW: usize = 16;

/// No more input is accepted. The reason is in the [`Outcome`].
pub(crate) struct Stopped;

/// Receives keys.
pub(crate) trait Sink {
    /// Adds `delta` to a key.
    fn add(&mut self, key: &[u8], delta: i64) -> Result<(), Stopped>;
    /// Adds a row of an import, which may have a deadline. Only the sinks of `dkc import` need that.
    fn add_row(&mut self, key: &[u8], row: KeyState) -> Result<(), Stopped> {
        self.add(key, row.count)
    }
    /// Tells the line that the next keys are from. Some callers do not do this.
    fn begin_line(&mut self, _: InputPosition) {}
    /// Tells which columns or fields the keys are from, if options select them. Called before the first key.
    fn select_columns(&mut self, _identity: &str) {}
}

/// Adds a row of an import or a restore to a batch. Its deadline goes only to a key that it creates, and the shard
/// decides whether that has passed. So the batches depend on no clock, and a resumed run sends the same ones.
#[inline]
pub(crate) fn push_row(batch: &mut Batch, key: &[u8], row: KeyState) -> Result<(), BatchError> {
    match row.deadline {
        None => batch.push(key, row.count),
        Some(deadline) => batch.push_expiring(key, row.count, deadline),
    }
}

/// A position in the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InputPosition {
    /// Index of the file, from 0.
    pub(crate) file: usize,
    /// Number of the line, from 1.
    pub(crate) line: u64,
}

/// Why the input ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndReason {
    /// All input was read.
    Whole,
    /// A signal came. What was read may still be sent.
    Interrupted,
    /// The sink accepted no more, or the input could not be read.
    Failed,
}

/// A sink that sends its keys to the cluster.
pub(crate) trait ClusterSink: Sink {
    /// Tells the line that the next keys are from. `read` returns how far the input was read before that line.
    fn next_line(&mut self, line: InputPosition, _read: impl FnOnce() -> ReadState) -> Result<(), Stopped> {
        self.begin_line(line);
        Ok(())
    }
    /// Waits until one of the files is readable. Meanwhile it processes answers and sends what is due.
    fn wait(&mut self, files: &[BorrowedFd<'_>]) -> Result<(), Stopped>;
    /// Whether it accepts no more keys.
    fn has_failed(&self) -> bool;
    /// Sends the rest if that is still useful, and waits for all answers.
    fn finish(self, end: EndReason) -> Outcome;
}

/// The results of the increments of a run.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) tally: Tally,
    /// Increments that an earlier run of the session has counted.
    pub(crate) counted_before: u64,
    /// Increments under a named session that were read but never sent.
    pub(crate) unsent: u64,
    /// Without a named session: where a later run has to continue, if a request has failed. The other results are those
    /// of the input before that.
    pub(crate) rest: Option<ReadState>,
    /// The first error.
    pub(crate) error: Option<ClientError>,
    /// How the input differs from that of earlier runs, if that is the error.
    pub(crate) difference: Option<Difference>,
    /// Requests with an unknown outcome.
    pub(crate) unknown: Vec<ResolveId>,
}

impl Outcome {
    /// Whether earlier runs had already counted everything.
    pub(crate) fn was_counted_before(&self) -> bool {
        self.counted_before > 0 && self.unsent == 0 && self.error.is_none() && self.tally == Tally::default()
    }
}

/// How the input differs from that of earlier runs under the same session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    /// There is a difference somewhere up to this line.
    Changed { up_to: InputPosition },
    /// The input has grown: it is the same before this line. If `is_cut`, a part of the line was counted, too.
    Grown { from: InputPosition, is_cut: bool },
    /// It has fewer requests.
    Shorter,
    /// The name of the session proves that the file is the same. So earlier runs have read it in another way.
    SameFile,
    /// The input is the same, but went into the period `since` this time, which the option `at` selects.
    OtherPeriod { since: String, at: String },
}

/// Whether an error concerns only the count or the name of one key, so that other keys can still be counted.
pub(crate) fn is_about_one_key(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { code, .. } if depends_on_count(*code) || *code == ErrorCode::OmitsGroup)
}

/// Whether an increment is refused with this code because of the key's count.
pub(crate) fn depends_on_count(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Overflow | ErrorCode::OutOfBounds)
}
