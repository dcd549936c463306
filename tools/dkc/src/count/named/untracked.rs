//! Counts under a named session that does not track its input. Servers compare only the requests that they still
//! remember, so a changed input may go unnoticed.
//!
//! **Compatibility.** Versions before 0.1 split some inputs into other keys, for example lines that end with CRLF, or
//! words with accents. Requests with the same keys in all versions use the session's name, all later ones use
//! [`successor`]. So the progress of the first session shows how much an old version has counted, and neither version
//! counts again what the other has counted.

use super::Requests;
use crate::input::sink::{ClusterSink, Difference, EndReason, Outcome, REQUEST_KEYS, Sink, Stopped, push_row};
use dkc::client::batch::{Batch, BatchError};
use dkc::client::blocking::Client;
use dkc::client::core::{Delivery, Named};
use dkc::types::ids::Sequence;
use dkc::types::limits::SESSION_NAME_BYTES_MAX;
use dkc::types::operation::KeyState;
use dkc::types::session::SESSION_SUCCESSOR_MARK;
use std::os::fd::BorrowedFd;
use xxhash_rust::xxh3::xxh3_128;

/// The name of the session for keys that versions before 0.1 do not find.
pub(crate) fn successor(name: &str) -> Vec<u8> {
    const END: &str = SESSION_SUCCESSOR_MARK;
    if name.len() + END.len() <= SESSION_NAME_BYTES_MAX {
        return format!("{name}{END}").into_bytes();
    }
    format!("{:032x}{END}", xxh3_128(name.as_bytes())).into_bytes()
}

pub(crate) struct Untracked<'a> {
    requests: Requests<'a>,
    name: &'a str,
    /// Whether the input has reached keys that versions before 0.1 do not find.
    differs_from_legacy: bool,
    /// An earlier run may have sent requests up to this number.
    reached: Sequence,
    settled: Sequence,
    /// An earlier run has counted all of its input, which ended at `settled`.
    was_closed: bool,
    next: Sequence,
    batch: Batch,
}

impl<'a> Untracked<'a> {
    pub(crate) fn new(client: &'a mut Client, name: &'a str, named: &Named) -> Untracked<'a> {
        let mut run = Untracked {
            requests: Requests::new(client),
            name,
            differs_from_legacy: false,
            reached: Sequence(0),
            settled: Sequence(0),
            was_closed: false,
            next: Sequence(1),
            batch: Batch::new(),
        };
        run.begin(named);
        run
    }

    /// Starts counting under a session that was just opened.
    fn begin(&mut self, named: &Named) {
        self.settled = named.settled;
        self.reached = named.reached;
        self.next = Sequence(1);
        self.was_closed = !named.resumed && named.settled > Sequence(0);
        self.requests.outcome.is_input_unknown = self.was_closed;
        // Close it at once, whatever the input is. If it stayed open, it would look as if the earlier run had not
        // counted everything.
        if self.was_closed
            && let Err(error) = self.requests.client.close()
        {
            self.requests.stop(error);
        }
    }

    /// Closes the first session, and continues under the next one with the request that is being filled.
    fn open_successor(&mut self) -> Result<(), Stopped> {
        if self.next <= self.settled.max(self.reached) {
            self.requests.outcome.difference = Some(Difference::ReadOtherwise);
            return Err(self.requests.refuse_input());
        }
        self.requests.receive_all()?;
        if !self.was_closed {
            self.requests.client.close().map_err(|error| self.requests.stop(error))?;
        }
        let opened = self.requests.client.open(&successor(self.name));
        let named = opened.map_err(|error| self.requests.stop(error))?;
        self.begin(&named);
        if self.requests.has_failed() { Err(Stopped) } else { Ok(()) }
    }

    /// Sends the collected increments as the next request, unless an earlier run has counted it.
    fn send(&mut self) -> Result<(), Stopped> {
        let number = self.next;
        let batch = std::mem::take(&mut self.batch);
        self.next = number.next();
        if number <= self.settled {
            self.requests.outcome.counted_before += batch.len() as u64;
            return Ok(());
        }
        if self.was_closed {
            self.requests.outcome.difference = Some(Difference::Longer);
            return Err(self.requests.refuse_input());
        }
        self.requests.send(batch, Delivery::Numbered(number))
    }

    /// Sends the rest, waits for the answers, and closes the session.
    fn close(&mut self) -> Result<(), Stopped> {
        if !self.batch.is_empty() {
            self.send()?;
        }
        self.requests.receive_all()?;
        if self.next <= self.settled {
            self.requests.outcome.difference = Some(Difference::Shorter);
            return Err(self.requests.refuse_input());
        }
        if self.was_closed {
            return Ok(());
        }
        self.requests.client.close().map_err(|error| self.requests.stop(error))
    }
}

impl Sink for Untracked<'_> {
    #[inline]
    fn add(&mut self, key: &[u8], delta: i64) -> Result<(), Stopped> {
        self.add_row(key, KeyState { count: delta, deadline: None })
    }

    #[inline]
    fn add_row(&mut self, key: &[u8], row: KeyState) -> Result<(), Stopped> {
        match push_row(&mut self.batch, key, row) {
            Ok(()) if self.batch.len() < REQUEST_KEYS => Ok(()),
            Ok(()) => self.send(),
            Err(BatchError::Full) => {
                self.send()?;
                self.add_row(key, row)
            }
            Err(error) => Err(self.requests.stop(error.into())),
        }
    }
}

impl ClusterSink for Untracked<'_> {
    fn wait(&mut self, files: &[BorrowedFd<'_>]) -> Result<(), Stopped> {
        self.requests.wait_readable(files, None).map(|_| ())
    }

    fn note_legacy_difference(&mut self) -> Result<(), Stopped> {
        if std::mem::replace(&mut self.differs_from_legacy, true) { Ok(()) } else { self.open_successor() }
    }

    fn has_failed(&self) -> bool {
        self.requests.has_failed()
    }

    fn finish(mut self, end: EndReason) -> Outcome {
        if end != EndReason::Whole || self.close().is_err() {
            self.requests.outcome.unsent = self.batch.len() as u64;
            self.requests.drain();
        }
        self.requests.outcome
    }
}
