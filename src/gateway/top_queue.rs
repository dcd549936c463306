//! Backpressure for TopK requests. Each reserves memory for `k` keys of the maximum size, so a few dozen large ones reach the
//! gateway's limit. Further ones wait here, in order, until earlier requests are answered. They leave room for other requests.

use std::collections::VecDeque;

use super::parked::Parked;
use super::{Gateway, OVERLOADED};
use crate::types::error::ErrorCode;
use crate::types::ids::Micros;
use crate::types::limits::STORE_REQUEST_BYTES_MAX;
use crate::wire::client::Request;

/// A TopK waits if the requests in flight would reserve more than this with it.
pub(super) const TOP_BYTES_MAX: usize = STORE_REQUEST_BYTES_MAX / 8 * 7;
/// A TopK that has waited this long is refused.
pub(super) const TOP_QUEUE_MICROS_MAX: u64 = 2_000_000;

/// The TopK requests that wait for memory.
#[derive(Default)]
pub(super) struct TopQueue {
    /// The oldest first.
    waiting: VecDeque<Parked>,
    /// The size of their replies. Their connections are charged for it, but the gateway has not reserved it yet.
    reply_bytes: usize,
}

impl TopQueue {
    /// Keeps a TopK until there is memory for its reply.
    pub(super) fn push(&mut self, top: Parked) {
        self.reply_bytes += top.bytes - top.arrival.bytes;
        self.waiting.push_back(top);
    }

    /// When the oldest request is refused.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.waiting.front().map(|top| top.info.since.plus(TOP_QUEUE_MICROS_MAX))
    }
}

impl Gateway {
    /// How much of the gateway's limit is in use.
    #[inline]
    pub(super) fn reserved_bytes(&self) -> usize {
        self.in_flight_bytes - self.top_queue.reply_bytes
    }

    /// Whether a request is a TopK that has to wait. A small TopK may skip the queue.
    #[inline]
    pub(super) fn must_queue(&self, request: &Request<'_>, bytes: usize) -> bool {
        matches!(request, Request::TopK { .. } | Request::TopRecent { .. })
            && self.reserved_bytes() + bytes > TOP_BYTES_MAX
    }

    /// Starts the requests for which there is memory now, and refuses those that have waited too long.
    #[cold]
    pub(super) fn resume_tops(&mut self) {
        while let Some(first) = self.top_queue.waiting.front() {
            let reply_bytes = first.bytes - first.arrival.bytes;
            let fits = self.reserved_bytes() + reply_bytes <= TOP_BYTES_MAX;
            let is_due = fits || self.top_queue.deadline().is_some_and(|at| at <= self.now);
            let Some(top) = self.top_queue.waiting.pop_front_if(|_| is_due) else { return };
            self.top_queue.reply_bytes -= reply_bytes;
            match fits {
                true => self.start_parked(top),
                false => self.refuse_parked(&top, ErrorCode::Overloaded, OVERLOADED),
            }
        }
    }
}
