//! Counts under a named session, which outlives the run, so that the next run can resume.
//!
//! The input alone decides how keys are grouped into requests: each has [`REQUEST_KEYS`] keys, or as many as fit, in
//! the order of the input. So request n has the same content in every run over the same input, and counts once, however
//! many runs send it.
//!
//! | file | what it does |
//! |---|---|
//! | `blocks` | compares the input with that of earlier runs, without I/O |
//! | `period` | keeps all runs in one period |
//! | `tracked` | counts under a session that tracks its input |
//! | `untracked` | counts nothing under a session that does not |

mod blocks;
#[cfg(test)]
mod blocks_tests;
mod period;
mod tracked;
mod untracked;

pub(crate) use period::PeriodTarget;
pub(crate) use tracked::Tracked;
pub(crate) use untracked::count_nothing;

#[cfg(doc)]
use crate::input::sink::REQUEST_KEYS;
use crate::input::sink::{Outcome, Stopped, WINDOW, is_about_one_key};
use dkc::client::ClientError;
use dkc::client::batch::Batch;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Op, OpId};
use dkc::types::error::ErrorCode;
use dkc::wire::client::IncrementReply;
use std::collections::VecDeque;
use std::os::fd::BorrowedFd;
use std::time::Instant;

/// The requests of a run, and their results.
struct Requests<'a> {
    client: &'a mut Client,
    /// The requests from the first one without an answer on, and whether each was answered.
    window: VecDeque<(OpId, bool)>,
    outcome: Outcome,
}

impl<'a> Requests<'a> {
    fn new(client: &'a mut Client) -> Requests<'a> {
        Requests { client, window: VecDeque::new(), outcome: Outcome::default() }
    }

    /// Sends a request, at most [`WINDOW`] ahead of the first one without an answer: the next run has to hold that many
    /// until it has compared them.
    fn send(&mut self, batch: Batch, delivery: Delivery) -> Result<(), Stopped> {
        while self.window.len() >= WINDOW {
            self.receive()?;
        }
        match self.client.submit(Op::Increment { batch, want_values: false, delivery }) {
            Ok(id) => self.window.push_back((id, false)),
            Err(error) => return Err(self.stop(error)),
        }
        Ok(())
    }

    /// Waits for an answer.
    fn receive(&mut self) -> Result<(), Stopped> {
        match self.client.next_done() {
            Some((id, result)) => self.note(id, result),
            None => {
                self.window.clear();
                Ok(())
            }
        }
    }

    /// Waits for all answers.
    fn receive_all(&mut self) -> Result<(), Stopped> {
        while !self.window.is_empty() {
            self.receive()?;
        }
        Ok(())
    }

    /// Waits for all answers, even after errors. The first error is kept.
    fn drain(&mut self) {
        while !self.window.is_empty() {
            let _ = self.receive();
        }
    }

    /// Processes answers until one of the files is readable, or until `until`. Returns whether a file is readable.
    fn wait_readable(&mut self, files: &[BorrowedFd<'_>], until: Option<Instant>) -> Result<bool, Stopped> {
        while !self.client.wait_readable(files, until) {
            match self.client.try_done() {
                Some((id, result)) => self.note(id, result)?,
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    fn note(&mut self, id: OpId, result: Result<Answer, ClientError>) -> Result<(), Stopped> {
        if let Some((_, is_answered)) = self.window.iter_mut().find(|(sent, _)| *sent == id) {
            *is_answered = true;
        }
        while self.window.pop_front_if(|(_, is_answered)| *is_answered).is_some() {}
        match result {
            Ok(Answer::Incremented(reply)) => self.note_reply(&reply),
            Ok(_) => Ok(()),
            Err(error) => {
                if let ClientError::Unknown { increments, .. } = &error {
                    self.outcome.tally.unknown += increments;
                }
                Err(self.stop(error))
            }
        }
    }

    fn note_reply(&mut self, reply: &IncrementReply) -> Result<(), Stopped> {
        let codes = (0..reply.len()).map(|position| reply.outcome(position));
        let refused: Vec<ErrorCode> = codes.filter(|code| *code != ErrorCode::Ok).collect();
        self.outcome.tally.acknowledged += (reply.len() - refused.len()) as u64;
        self.outcome.tally.refused += refused.len() as u64;
        let errors = refused.iter().map(|&code| ClientError::from_code(code, code.advice().to_owned(), 1));
        match errors.min_by_key(is_about_one_key) {
            Some(error) if is_about_one_key(&error) => {
                self.outcome.error.get_or_insert(error);
                Ok(())
            }
            Some(error) => Err(self.stop(error)),
            None => Ok(()),
        }
    }

    /// Records the error that ends the run. Only the first one is kept.
    fn stop(&mut self, error: ClientError) -> Stopped {
        if !self.has_failed() {
            self.outcome.error = Some(error);
        }
        Stopped
    }

    /// Ends the run because its input differs from that of earlier runs.
    fn refuse_input(&mut self) -> Stopped {
        let code = ErrorCode::OtherContent;
        self.stop(ClientError::Refused { code, text: code.advice().to_owned() })
    }

    fn has_failed(&self) -> bool {
        self.outcome.error.as_ref().is_some_and(|error| !is_about_one_key(error))
    }
}
