//! The buffers of small writes that have ended. The next writes fill them again, instead of allocating.

use dkc::client::batch::{Batch, BatchBuffers};
use dkc::types::limits::CLIENT_REQUESTS_DEFAULT;

/// For how many writes buffers are kept.
const SPARES_MAX: usize = CLIENT_REQUESTS_DEFAULT;
/// Larger buffers are freed. Their allocation costs little beside the work on their keys.
const SPARE_BYTES_MAX: usize = 1 << 10;

#[derive(Default)]
pub(super) struct Spares(Vec<BatchBuffers>);

impl Spares {
    pub(super) fn take(&mut self) -> BatchBuffers {
        self.0.pop().unwrap_or_default()
    }

    pub(super) fn keep(&mut self, batch: Batch) {
        let buffers = BatchBuffers::from(batch);
        if self.0.len() < SPARES_MAX && buffers.capacity_bytes() <= SPARE_BYTES_MAX {
            self.0.push(buffers);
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
        assert_eq!(spares.0.len(), SPARES_MAX);
        assert!(spares.take().capacity_bytes() >= 16);
    }
}
