//! The memory of small requests that have ended. The next requests fill it again, instead of allocating.

use super::Pending;
use dkc::client::batch::{Batch, BatchBuffers};
use dkc::types::limits::CLIENT_REQUESTS_DEFAULT;

/// For how many writes buffers are kept.
const SPARES_MAX: usize = CLIENT_REQUESTS_DEFAULT;
/// Larger buffers are freed. Their allocation costs little beside the work on their keys.
const SPARE_BYTES_MAX: usize = 1 << 10;

#[derive(Default)]
pub(super) struct Spares {
    buffers: Vec<BatchBuffers>,
    #[allow(clippy::vec_box, reason = "the allocations are what is kept")]
    boxes: Vec<Box<Pending>>,
}

impl Spares {
    pub(super) fn take(&mut self) -> BatchBuffers {
        self.buffers.pop().unwrap_or_default()
    }

    pub(super) fn keep(&mut self, batch: Batch) {
        let buffers = BatchBuffers::from(batch);
        if self.buffers.len() < SPARES_MAX && buffers.capacity_bytes() <= SPARE_BYTES_MAX {
            self.buffers.push(buffers);
        }
    }

    /// A request passes through several queues, and copying it each time would cost more than its box.
    #[inline]
    pub(super) fn boxed(&mut self, pending: Pending) -> Box<Pending> {
        let Some(mut spare) = self.boxes.pop() else { return Box::new(pending) };
        *spare = pending;
        spare
    }

    pub(super) fn keep_box(&mut self, pending: Box<Pending>) {
        if self.boxes.len() < SPARES_MAX && pending.report.is_none() && pending.bytes <= SPARE_BYTES_MAX {
            self.boxes.push(pending);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch_with_key_of(bytes: usize) -> Batch {
        let mut batch = Batch::new();
        batch.push(&vec![b'k'; bytes], 1).expect("it fits");
        batch
    }

    #[test]
    fn only_a_limited_number_of_small_buffers_is_kept() {
        let mut spares = Spares::default();
        spares.keep(batch_with_key_of(SPARE_BYTES_MAX));
        assert_eq!(spares.take().capacity_bytes(), 0);

        (0..=SPARES_MAX).for_each(|_| spares.keep(batch_with_key_of(16)));
        assert_eq!(spares.buffers.len(), SPARES_MAX);
        assert!(spares.take().capacity_bytes() >= 16);
    }
}
