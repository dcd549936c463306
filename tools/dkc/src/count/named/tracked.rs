//! Counts under a named session that tracks its input: other input under the same name is refused before any of it is
//! sent.

use super::Requests;
use super::blocks::{self, BlockAction, Blocks, Digest, EarlierRuns};
use super::period::PeriodTarget;
use crate::input::sink::{
    ClusterSink, Difference, EndReason, InputPosition, Outcome, REQUEST_KEYS, Sink, Stopped, WINDOW, push_row,
};
use crate::warn;
use dkc::client::batch::{Batch, BatchError};
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Named, Op};
use dkc::client::{ClientError, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::ids::Sequence;
use dkc::types::limits::CLIENT_SESSION_MICROS_MIN;
use dkc::types::operation::KeyState;
use dkc::types::session::InputProgress;
use dkc::types::update::{Bounds, Update};
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

pub(crate) struct Tracked<'a> {
    requests: Requests<'a>,
    name: &'a str,
    blocks: Blocks,
    target: PeriodTarget,
    ignores_limits: bool,
    batch: Batch,
    /// The lines that the increments of the batch come from.
    lines: Vec<BatchLine>,
    line: InputPosition,
    /// Whether an increment of the current line was already added.
    is_line_begun: bool,
    /// The last request that this run has sent or that is known from earlier runs.
    last: Sequence,
    /// The digest of the input up to that request.
    last_digest: Digest,
    /// Every request up to this number was sent by this run, or answered in earlier ones.
    sent: Sequence,
    /// Earlier runs have counted everything, so no session was opened.
    is_complete: bool,
    /// No earlier run has sent anything.
    is_new: bool,
    /// The input of earlier runs ended before this one does.
    has_grown: bool,
    /// When to change to a new session, long before this one may expire.
    renew_at: Instant,
}

/// A line of the input that increments of the batch come from.
#[derive(Clone, Copy, Debug, Default)]
struct BatchLine {
    position: InputPosition,
    /// Position of its first increment in the batch.
    first: usize,
    /// Whether the line began in an earlier batch.
    is_continued: bool,
}

impl<'a> Tracked<'a> {
    pub(crate) fn new(
        client: &'a mut Client,
        name: &'a str,
        named: &Named,
        input: InputProgress,
        target: PeriodTarget,
    ) -> Tracked<'a> {
        let last = named.reached;
        let digest = Digest(input.digest);
        let known = EarlierRuns { settled: named.settled, last, digest, is_complete: input.is_complete };
        let mut blocks = Blocks::new(known);
        blocks.select_period(target.selected, target.candidates());
        let mut run = Tracked {
            requests: Requests::new(client),
            name,
            blocks,
            target,
            ignores_limits: false,
            batch: Batch::new(),
            lines: Vec::new(),
            line: InputPosition::default(),
            is_line_begun: false,
            last,
            last_digest: digest,
            sent: named.settled,
            is_complete: input.is_complete,
            is_new: last == Sequence(0),
            has_grown: false,
            renew_at: Instant::now() + if named.resumed { Duration::ZERO } else { session_age_max(named) },
        };
        // A request that was resolved as not applied stays that way, which would leave a gap in the input. And no run
        // sends further ahead than this.
        let code = match last.0 - named.settled.0 {
            _ if named.fenced > named.settled => ErrorCode::Fenced,
            0..=WINDOW_NUMBERS => return run,
            _ => ErrorCode::BadSession,
        };
        run.requests.stop(ClientError::Refused { code, text: code.advice().to_owned() });
        run
    }

    /// Counts may leave the bounds of the namespace: they did so when they were exported. In a metered namespace they
    /// ignore its limits too, which needs the `count` permission.
    pub(crate) fn restoring(mut self, is_metered: bool) -> Tracked<'a> {
        self.ignores_limits = is_metered;
        if self.requests.client.scope() != Scope::default() {
            self.batch = Batch::of(Update::AddWithin(Bounds::NONE));
        }
        self
    }

    /// Passes the collected increments on as the next block.
    fn take(&mut self) -> Result<(), Stopped> {
        let batch = self.batch.take();
        let lines = std::mem::take(&mut self.lines);
        if self.requests.has_failed() {
            return Err(Stopped);
        }

        let (blocks, counted) = match self.blocks.take(batch) {
            BlockAction::Wait => return Ok(()),
            BlockAction::Send(blocks) => (blocks, None),
            BlockAction::Grown(blocks, counted) => (blocks, Some(counted)),
            BlockAction::Changed => {
                self.requests.outcome.difference = Some(Difference::Changed { up_to: self.line });
                return Err(self.requests.refuse_input());
            }
        };

        self.follow_period()?;

        // The report names the line at which the input of earlier runs ended.
        if let Some(counted) = counted {
            self.has_grown = true;
            let line = lines.into_iter().rfind(|line| line.first <= counted).unwrap_or_default();
            let is_cut = line.is_continued || line.first < counted;
            self.requests.outcome.difference = Some(Difference::Grown { from: line.position, is_cut });
        }

        for block in blocks {
            self.renew_if_due()?;
            let delivery = Delivery::Tracked { number: block.number, input_digest: block.digest.0 };
            self.requests.send(block.batch.ignoring_limits(self.ignores_limits), delivery)?;
            self.sent = block.number;
            if block.number > self.last {
                self.last = block.number;
                self.last_digest = block.digest;
            }
        }
        if self.has_grown { Err(Stopped) } else { Ok(()) }
    }

    /// Moves to the period of the earlier runs, or refuses the input.
    fn follow_period(&mut self) -> Result<(), Stopped> {
        let Some(earlier) = self.blocks.period().filter(|period| self.target.selected != Some(*period)) else {
            return Ok(());
        };
        match self.target.follow(earlier) {
            Ok(note) => note.iter().for_each(|note| warn(note)),
            Err(difference) => {
                self.requests.outcome.difference = Some(difference);
                return Err(self.requests.refuse_input());
            }
        }
        self.target.selected = Some(earlier);
        let client = &mut *self.requests.client;
        client.select(Scope { at: Some(earlier.start), ..client.scope() });
        Ok(())
    }

    /// Frees the name of a session that has counted nothing, so that it does not look unfinished. If this fails, the
    /// session stays open, and the next run continues it.
    fn free_if_unused(&mut self) {
        use ErrorCode::{BadSession, Fenced, OtherContent, SessionExpired, SessionTaken};
        let Outcome { tally, error, .. } = &self.requests.outcome;
        let is_still_ours = error.as_ref().is_none_or(|error| {
            let has_lost = |code| matches!(code, BadSession | Fenced | OtherContent | SessionExpired | SessionTaken);
            matches!(error, ClientError::Refused { code, .. } if !has_lost(*code))
        });
        if !self.is_new || !is_still_ours || tally.acknowledged + tally.unknown > 0 {
            return;
        }
        // Shards do not record a request that they refuse as a whole, and opening the session again proves that.
        let client = &mut *self.requests.client;
        let mut reopen = || client.call(Op::OpenTracked { name: self.name.into() });
        if self.sent == Sequence(0) || matches!(reopen(), Ok(Answer::Opened(named)) if named.reached == Sequence(0)) {
            let _ = client.call(Op::CloseTracked { input: InputProgress { digest: 0, is_complete: true } });
        }
    }

    /// If the session is old, closes it and continues under a new one.
    fn renew_if_due(&mut self) -> Result<(), Stopped> {
        if Instant::now() < self.renew_at || !self.can_renew() {
            return Ok(());
        }
        self.requests.receive_all()?;
        let settled = self.last;
        let input = InputProgress { digest: self.last_digest.0, is_complete: false };
        let closed = self.requests.client.call(Op::CloseTracked { input });
        let opened = closed.and_then(|_| self.requests.client.call(Op::OpenTracked { name: self.name.into() }));
        match opened {
            // Otherwise, another run has opened the session in between.
            Ok(Answer::Opened(named))
                if (named.resumed, named.settled, named.input) == (false, settled, Some(input)) =>
            {
                self.renew_at = Instant::now() + session_age_max(&named);
                Ok(())
            }
            Ok(_) => {
                let code = ErrorCode::SessionTaken;
                Err(self.requests.stop(ClientError::Refused { code, text: code.advice().to_owned() }))
            }
            Err(error) => Err(self.requests.stop(error)),
        }
    }

    /// Whether everything that earlier runs sent was sent again. Closing the session earlier would forget those
    /// requests, and they would count twice.
    fn can_renew(&self) -> bool {
        !self.is_complete && self.blocks.is_compared() && self.sent == self.last
    }

    /// Sends the rest, waits for the answers, and closes the session.
    fn close(&mut self) -> Result<(), Stopped> {
        if !self.has_grown && !self.batch.is_empty() {
            // This may also find that the input has grown, which is not an error yet.
            let _ = self.take();
        }
        if self.requests.has_failed() {
            return Err(Stopped);
        }
        self.requests.receive_all()?;
        match self.blocks.end() {
            blocks::InputEnd::AlreadyCounted => {}
            blocks::InputEnd::Shorter => {
                self.requests.outcome.difference = Some(Difference::Shorter);
                return Err(self.requests.refuse_input());
            }
            blocks::InputEnd::Whole(_, digest) => {
                let input = InputProgress { digest: digest.0, is_complete: true };
                let closed = self.requests.client.call(Op::CloseTracked { input });
                closed.map_err(|error| self.requests.stop(error))?;
            }
        }
        if self.has_grown { Err(self.requests.refuse_input()) } else { Ok(()) }
    }
}

/// [`WINDOW`] as a number of requests.
const WINDOW_NUMBERS: u64 = WINDOW as u64;

/// Maximum time that a run uses one session, whatever maximum age the server reports.
const SESSION_MICROS_MAX: u64 = 366 * 86_400 * 1_000_000;

/// How long a run uses one session: half of its maximum age.
fn session_age_max(named: &Named) -> Duration {
    Duration::from_micros((named.age_micros_max / 2).clamp(CLIENT_SESSION_MICROS_MIN, SESSION_MICROS_MAX))
}

impl Sink for Tracked<'_> {
    #[inline]
    fn add(&mut self, key: &[u8], delta: i64) -> Result<(), Stopped> {
        self.add_row(key, KeyState { count: delta, deadline: None })
    }

    #[inline]
    fn add_row(&mut self, key: &[u8], row: KeyState) -> Result<(), Stopped> {
        match push_row(&mut self.batch, key, row) {
            Ok(()) => {}
            Err(BatchError::Full) => {
                self.take()?;
                return self.add_row(key, row);
            }
            Err(error) => return Err(self.requests.stop(error.into())),
        }
        if self.lines.last().is_none_or(|line| line.position != self.line) {
            let first = self.batch.len() - 1;
            let is_continued = self.is_line_begun;
            self.lines.push(BatchLine { position: self.line, first, is_continued });
        }
        self.is_line_begun = true;
        if self.batch.len() < REQUEST_KEYS { Ok(()) } else { self.take() }
    }

    fn select_columns(&mut self, identity: &str) {
        self.blocks.select_columns(identity);
    }

    fn begin_line(&mut self, line: InputPosition) {
        if line != self.line {
            self.line = line;
            self.is_line_begun = false;
        }
    }
}

impl ClusterSink for Tracked<'_> {
    fn wait(&mut self, files: &[BorrowedFd<'_>]) -> Result<(), Stopped> {
        loop {
            if self.has_failed() {
                return Err(Stopped);
            }
            self.renew_if_due()?;
            let until = self.can_renew().then_some(self.renew_at);
            if self.requests.wait_readable(files, until)? {
                return Ok(());
            }
        }
    }

    fn has_failed(&self) -> bool {
        self.has_grown || self.requests.has_failed()
    }

    fn finish(mut self, end: EndReason) -> Outcome {
        let is_whole = (end == EndReason::Whole || self.has_grown) && !self.requests.has_failed();
        if !is_whole || self.close().is_err() {
            self.requests.outcome.unsent = self.batch.len() as u64;
            self.requests.drain();
            if end != EndReason::Interrupted {
                self.free_if_unused();
            }
        }
        self.requests.outcome.counted_before = self.blocks.before();
        self.requests.outcome
    }
}
