//! Divides the memory that the counters leave to a node among its buffers.
//!
//! ```text
//! the process's limit   counters │ overhead │ requests │ partial frames │ log cache │ unread replies
//! of the rest                                  1/4          1/4            1/8         what is left
//! ```
//!
//! Each budget has a maximum, which a store with about 1 GiB for buffers reaches. It also has a minimum that fits the
//! largest request or reply, even if the node then needs more memory than it has.

use crate::types::limits::{
    REDIS_REPLY_BYTES_MAX, REPLY_BYTES_MAX, REQUEST_BYTES_MAX, STORE_CACHE_BYTES_MAX, STORE_PARTIAL_FRAME_BYTES_MAX,
    STORE_REPLY_BYTES_MAX, STORE_REQUEST_BYTES_MAX,
};

/// What no budget covers: the program, and for each store its log writes, checkpoints and sessions.
const NODE_OVERHEAD_BYTES: u64 = 20 << 20;
const STORE_OVERHEAD_BYTES: u64 = 10 << 20;
/// The allocator and the sessions of a full store add about this fraction to the counters.
const COUNTER_OVERHEAD_DIVISOR: u64 = 16;

/// The budgets of a node, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferBudget {
    /// Per store: the requests in flight, with the largest replies that they may get.
    pub request_bytes: usize,
    /// Per store: the requests that have not fully arrived.
    pub partial_frame_bytes: usize,
    /// Per store: the applied log entries that are kept for lagging followers.
    pub cache_bytes: usize,
    /// For all stores together: the replies that clients have not read.
    pub reply_bytes: usize,
}

impl BufferBudget {
    /// A partial frame takes up to twice its size. The replies have room for one Redis pipeline at its limit, and for the
    /// longest reply behind that.
    const MIN: BufferBudget = BufferBudget {
        request_bytes: REQUEST_BYTES_MAX + REPLY_BYTES_MAX,
        partial_frame_bytes: 6 * REQUEST_BYTES_MAX,
        cache_bytes: 2 * REQUEST_BYTES_MAX,
        reply_bytes: REDIS_REPLY_BYTES_MAX + (12 << 20),
    };

    /// The budgets of a process with this memory limit, of which the counters may use `counter_bytes`.
    #[must_use]
    pub fn new(process_bytes: u64, counter_bytes: u64, stores: u16) -> BufferBudget {
        let spare = process_bytes.saturating_sub(bytes_without_buffers(counter_bytes, stores));
        let (spare, stores) = (usize::try_from(spare).unwrap_or(usize::MAX), usize::from(stores.max(1)));
        let min = BufferBudget::MIN;

        // Each budget takes its share only if that leaves the later ones their minimum.
        let mut extra = spare.saturating_sub(min.total_bytes(stores)) / stores;
        let mut take = |divisor: usize, min: usize, max: usize| {
            let bytes = (spare / stores / divisor).clamp(min, max).min(min + extra);
            extra -= bytes - min;
            bytes
        };
        BufferBudget {
            request_bytes: take(4, min.request_bytes, STORE_REQUEST_BYTES_MAX),
            partial_frame_bytes: take(4, min.partial_frame_bytes, STORE_PARTIAL_FRAME_BYTES_MAX),
            cache_bytes: take(8, min.cache_bytes, STORE_CACHE_BYTES_MAX),
            reply_bytes: (min.reply_bytes + extra * stores).min(STORE_REPLY_BYTES_MAX * stores),
        }
    }

    fn total_bytes(self, stores: usize) -> usize {
        (self.request_bytes + self.partial_frame_bytes + self.cache_bytes) * stores + self.reply_bytes
    }
}

fn bytes_without_buffers(counter_bytes: u64, stores: u16) -> u64 {
    let overhead =
        NODE_OVERHEAD_BYTES + u64::from(stores) * STORE_OVERHEAD_BYTES + counter_bytes / COUNTER_OVERHEAD_DIVISOR;
    counter_bytes.saturating_add(overhead)
}

/// The memory that a node needs with the smallest budgets, including its counters.
pub(crate) fn needed_bytes(counter_bytes: u64, stores: u16) -> u64 {
    bytes_without_buffers(counter_bytes, stores).saturating_add(BufferBudget::MIN.total_bytes(stores.into()) as u64)
}

/// The most that counters can have beside the smallest budgets, in a process with this memory limit.
pub(super) fn counter_bytes_max(process_bytes: u64, stores: u16) -> u64 {
    process_bytes.saturating_sub(needed_bytes(0, stores)) / (COUNTER_OVERHEAD_DIVISOR + 1) * COUNTER_OVERHEAD_DIVISOR
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::os::memory::default_for_counters;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_budgets_fit_beside_the_counters_whenever_the_smallest_ones_do() {
        for (limit, stores) in [200, 256, 300, 512, 1_000, 8_192, 1 << 20]
            .into_iter()
            .flat_map(|limit| [1, 2, 4, 64].map(|stores| (limit * MIB, stores)))
        {
            let counters = default_for_counters(limit, stores);
            let total = BufferBudget::new(limit, counters, stores).total_bytes(stores.into()) as u64;
            let used = bytes_without_buffers(counters, stores) + total;
            assert!(used <= limit.max(needed_bytes(counters, stores)), "{used} of {limit} with {stores} stores");
        }
    }

    #[test]
    fn budgets_grow_with_the_memory_from_their_minimum_to_their_maximum() {
        let mebibytes = |limit, stores| {
            let budget = BufferBudget::new(limit * MIB, default_for_counters(limit * MIB, stores), stores);
            [budget.request_bytes, budget.partial_frame_bytes, budget.cache_bytes, budget.reply_bytes]
                .map(|bytes| bytes >> 20)
        };
        assert_eq!(mebibytes(256, 1), [29, 9, 2, 76]);
        assert_eq!(mebibytes(1 << 20, 2), [256, 128, 64, 1_024]);
        assert_eq!(BufferBudget::new(256 * MIB, u64::MAX, 4), BufferBudget::MIN);
    }
}
