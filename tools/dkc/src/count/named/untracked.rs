//! Handles a named session that a version before 0.1 began. It has no digest of its input, so nothing is sent under it.
//!
//! If it has ended, only the number of its requests can be compared with the input. If it has not, the run is refused.

use crate::commands::session;
use crate::input::sink::{ClusterSink, Difference, EndReason, Outcome, REQUEST_KEYS, Sink, Stopped, push_row};
use dkc::client::ClientError;
use dkc::client::batch::{Batch, BatchError};
use dkc::client::blocking::Client;
use dkc::client::core::Named;
use dkc::types::error::ErrorCode;
use dkc::types::limits::SESSION_NAME_BYTES_MAX;
use dkc::types::operation::KeyState;
use dkc::types::session::SESSION_SUCCESSOR_MARK;
use dkc::wire::client::NamedState;
use std::os::fd::BorrowedFd;
use xxhash_rust::xxh3::xxh3_128;

/// The name under which versions 0.1 to 0.10 continued such a session, if they read other keys in its input.
fn successor(name: &str) -> Vec<u8> {
    const END: &str = SESSION_SUCCESSOR_MARK;
    if name.len() + END.len() <= SESSION_NAME_BYTES_MAX {
        return format!("{name}{END}").into_bytes();
    }
    format!("{:032x}{END}", xxh3_128(name.as_bytes())).into_bytes()
}

pub(crate) struct Untracked<'a> {
    client: &'a mut Client,
    /// The requests of the session that the input has not matched yet.
    requests_left: u64,
    batch: Batch,
    outcome: Outcome,
}

impl<'a> Untracked<'a> {
    /// Takes a session that was just opened.
    pub(crate) fn new(client: &'a mut Client, name: &str, named: &Named) -> Untracked<'a> {
        let mut run = Untracked { client, requests_left: 0, batch: Batch::new(), outcome: Outcome::default() };
        run.outcome.is_input_unknown = true;
        match requests_of_ended(run.client, name, named) {
            Ok(Some(requests)) => run.requests_left = requests,
            Ok(None) => drop(run.refuse(Difference::Unfinished)),
            Err(error) => run.outcome.error = Some(error),
        }
        run
    }

    fn refuse(&mut self, difference: Difference) -> Stopped {
        let code = ErrorCode::OtherContent;
        self.outcome.error = Some(ClientError::Refused { code, text: code.advice().to_owned() });
        self.outcome.difference = Some(difference);
        Stopped
    }

    fn end_request(&mut self) -> Result<(), Stopped> {
        if self.has_failed() {
            return Err(Stopped);
        }
        self.requests_left = self.requests_left.checked_sub(1).ok_or_else(|| self.refuse(Difference::Longer))?;
        self.outcome.counted_before += self.batch.len() as u64;
        self.batch.clear();
        Ok(())
    }
}

/// The number of requests of a session and its successor; `None` if one of them is unfinished.
fn requests_of_ended(client: &mut Client, name: &str, named: &Named) -> Result<Option<u64>, ClientError> {
    if named.resumed {
        return Ok(None);
    }
    // If it stayed open, it would look unfinished.
    client.close()?;
    let successor = successor(name);
    let listed = session::with_prefix_if_permitted(client, &successor[..successor.len() - 1])?;
    Ok(match listed.iter().find(|session| session.name == successor) {
        None => Some(named.settled.0),
        Some(session) => (session.state == NamedState::Closed).then_some(named.settled.0 + session.progress.0),
    })
}

impl Sink for Untracked<'_> {
    fn add(&mut self, key: &[u8], delta: i64) -> Result<(), Stopped> {
        self.add_row(key, KeyState { count: delta, deadline: None })
    }

    fn add_row(&mut self, key: &[u8], row: KeyState) -> Result<(), Stopped> {
        match push_row(&mut self.batch, key, row) {
            Err(BatchError::Full) => self.end_request().and_then(|()| self.add_row(key, row)),
            _ if self.batch.len() < REQUEST_KEYS => Ok(()),
            _ => self.end_request(),
        }
    }
}

impl ClusterSink for Untracked<'_> {
    fn wait(&mut self, files: &[BorrowedFd<'_>]) -> Result<(), Stopped> {
        while !self.has_failed() && !self.client.wait_readable(files, None) {}
        if self.has_failed() { Err(Stopped) } else { Ok(()) }
    }

    fn has_failed(&self) -> bool {
        self.outcome.error.is_some()
    }

    fn finish(mut self, end: EndReason) -> Outcome {
        let is_whole = end == EndReason::Whole && !self.has_failed();
        if is_whole && (self.batch.is_empty() || self.end_request().is_ok()) && self.requests_left > 0 {
            self.refuse(Difference::Shorter);
        }
        self.outcome.unsent = self.batch.len() as u64;
        self.outcome
    }
}
