//! Reuses the memory of operations that have ended, so that a small call allocates little.

use super::operation::{Attempt, Pending, Request};
use super::{Answer, Client, Op, OpId};
use crate::ClientError;
use dkc_types::limits::CLIENT_REQUESTS_DEFAULT;
use std::collections::VecDeque;
use std::mem;

/// For how many operations a client keeps memory while they are not in flight.
pub(super) const SPARES_MAX: usize = CLIENT_REQUESTS_DEFAULT;

/// What is left of operations that have ended.
#[derive(Debug, Default)]
pub(super) struct Recycler {
    /// They hold no request.
    #[expect(clippy::vec_box, reason = "the boxes are what is reused")]
    spares: Vec<Box<Pending>>,
    /// The requests that the caller has asked to get back, in the order in which they ended.
    returned: VecDeque<(OpId, Op)>,
}

impl Recycler {
    /// Moves a new operation to the heap. Every field of a reused box is overwritten.
    #[inline]
    pub(super) fn boxed(&mut self, pending: Pending) -> Box<Pending> {
        let Some(mut spare) = self.spares.pop() else { return Box::new(pending) };
        let unanswered: Vec<Attempt> = mem::take(&mut spare.unanswered);
        *spare = pending;
        spare.unanswered = unanswered;
        spare
    }

    /// Takes an operation that has ended.
    pub(super) fn recycle(&mut self, id: OpId, mut pending: Box<Pending>) {
        match mem::replace(&mut pending.request, Request::Connect) {
            Request::Increment { batch, want_values, delivery } if pending.is_returned => {
                self.returned.push_back((id, Op::Increment { batch, want_values, delivery }));
            }
            Request::Get { keys, reading, earlier: 0 } if pending.is_returned => {
                self.returned.push_back((id, Op::Get { keys, reading }));
            }
            _ => {}
        }

        // After a refusal, it may still hold a reply or a message of any size.
        let is_bare = pending.history.is_bare() && pending.refusal.is_none() && pending.final_refusal.is_none();
        if is_bare && self.spares.len() < SPARES_MAX {
            pending.unanswered.clear();
            self.spares.push(pending);
        }
    }

    #[cfg(test)]
    pub(super) fn spares(&self) -> usize {
        self.spares.len()
    }
}

impl Client {
    /// Asks to get an [`Op::Increment`] or an [`Op::Get`] back when it has ended. Other operations ignore this.
    pub(crate) fn return_request(&mut self, id: OpId) {
        if let Some(pending) = self.operations.get_mut(&id) {
            pending.is_returned = true;
        }
    }

    /// Takes such an operation. Call this for each result, in their order.
    pub(crate) fn take_request(&mut self, id: OpId) -> Option<Op> {
        self.recycler.returned.pop_front_if(|(returned, _)| *returned == id).map(|(_, op)| op)
    }

    /// Takes back the list of results of an [`Output`](super::Output), once that is empty.
    pub(crate) fn recycle_results(&mut self, results: Vec<(OpId, Result<Answer, ClientError>)>) {
        if results.is_empty() && results.capacity() <= SPARES_MAX && self.output.done.is_empty() {
            self.output.done = results;
        }
    }
}
