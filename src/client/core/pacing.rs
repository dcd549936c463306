//! Flow control for large batches of increments. Only as many are in flight as the cluster handles in about half a
//! second.
//!
//! The others wait here, in order. They cost no bandwidth, and are not in doubt when their deadline comes.

use std::collections::VecDeque;
use std::mem;

use super::operation::{self, OPERATION_BYTES, Pending, Request, Stage};
use super::{AnyOp, Client, Delivery, Op, OpId};
use dkc_types::ids::Micros;
use dkc_types::limits::LIGHT_KEYS_MIN;
use dkc_types::window::{CongestionWindow, weight_of};

/// The first and smallest window, bytes.
pub(super) const WINDOW_BYTES_MIN: usize = 512 << 10;
/// The queueing delay to aim for. It is above that of a gateway's window, and far below the wait after which it
/// refuses.
const DELAY_MICROS_TARGET: u64 = 500_000;

/// The window of a client, and the increments that wait for it.
#[derive(Debug)]
pub(super) struct Pacer {
    window: CongestionWindow,
    /// It may still list operations that have ended.
    pub(super) held: VecDeque<OpId>,
    /// The lowest latency of a reply that needed a leader. It stands for the network's round trips.
    latency_micros_min: u64,
    /// Since when a caller has waited for room, if no batch was applied meanwhile.
    waiting_since: Option<Micros>,
}

impl Pacer {
    pub(super) fn new() -> Pacer {
        Pacer {
            window: CongestionWindow::new(WINDOW_BYTES_MIN, DELAY_MICROS_TARGET),
            held: VecDeque::new(),
            latency_micros_min: u64::MAX,
            waiting_since: None,
        }
    }

    /// Records the latency of a reply. `window_bytes` are those that its operation holds.
    pub(super) fn replied(&mut self, window_bytes: usize, micros: u64) {
        self.latency_micros_min = self.latency_micros_min.min(micros);
        if window_bytes > 0 {
            self.waiting_since = None;
        }
        self.window.adapt(window_bytes, micros, self.latency_micros_min);
    }

    /// Takes an operation's bytes out of the window.
    pub(super) fn release(&mut self, window_bytes: &mut usize) {
        self.window.release(mem::take(window_bytes));
    }
}

/// Whether a gateway may take a batch for bulk although it is alone on its connection.
fn may_be_bulk(keys: usize, operation_bytes: usize) -> bool {
    weight_of(keys as u32, operation_bytes.saturating_sub(OPERATION_BYTES)) > LIGHT_KEYS_MIN
}

impl Pending {
    /// Whether it needs room in the window.
    pub(super) fn is_paced(&self) -> bool {
        matches!(&self.request, Request::Increment { batch, .. } if may_be_bulk(batch.len(), self.bytes))
    }
}

impl Client {
    /// Whether a caller that can wait should do so before it submits this operation, and starts its timeout. It should
    /// if the window is full. But a cluster that applies no batch for a third of the timeout may be down rather than
    /// slow.
    pub(crate) fn should_wait(&mut self, now: Micros, op: &AnyOp, timeout_micros: u64) -> bool {
        let AnyOp::Op(op @ Op::Increment { batch, .. }) = op else { return false };
        !self.pacer.window.has_room()
            && may_be_bulk(batch.len(), operation::bytes(op))
            && now < self.pacer.waiting_since.get_or_insert(now).plus(timeout_micros / 3)
    }

    /// Passes on the held increments that fit into the window.
    pub(super) fn release_held(&mut self, now: Micros) {
        while let Some(&id) = self.pacer.held.front() {
            // One that is nearly out of time stays unsent until its deadline.
            if let Some(pending) = self.operations.get_mut(&id).filter(|pending| !pending.is_nearly_over(now)) {
                if pending.is_paced() {
                    if !self.pacer.window.has_room() {
                        return;
                    }
                    pending.window_bytes = pending.bytes;
                    self.pacer.window.acquire(pending.bytes);
                }

                let (stage, queue) = match pending.delivery() {
                    Some(Delivery::ExactlyOnce) => (Stage::Unnumbered, &mut self.unnumbered),
                    _ => (Stage::Ready, &mut self.ready),
                };
                pending.stage = stage;
                queue.push_back(id);
            }
            self.pacer.held.pop_front();
        }
    }
}
