//! Divides the memory that the counters leave to a node.
//!
//! ```text
//! the process's limit   counters │ overhead │ log cache │ the account for the requests of clients
//! ```
//!
//! The log cache is apart from the account (`net/account.rs`), so that replication never waits for clients. Both have a
//! minimum, even if the node then needs more memory than it has.

use crate::types::limits::{
    REDIS_REPLY_BYTES_MAX, REQUEST_BYTES_MAX, SCAN_REPLY_BYTES_MAX, STORE_CACHE_BYTES_MAX, STORE_REPLY_BYTES_MAX,
    STORE_REQUEST_BYTES_MAX,
};

/// What no budget covers: the program, and for each store its log writes, checkpoints and sessions.
const NODE_OVERHEAD_BYTES: u64 = 20 << 20;
const STORE_OVERHEAD_BYTES: u64 = 10 << 20;
/// The allocator and the sessions of a full store add about this fraction to the counters.
const COUNTER_OVERHEAD_DIVISOR: u64 = 16;

/// An account should have this much, and [`STORE_ACCOUNT_BYTES`] for each store.
const NODE_ACCOUNT_BYTES: usize = REDIS_REPLY_BYTES_MAX + (12 << 20);
const STORE_ACCOUNT_BYTES: usize = 23 << 20;
/// The smallest account. It has room for one Redis pipeline at its limit, or for the largest reply.
pub(in crate::runtime) const ACCOUNT_BYTES_MIN: usize = NODE_ACCOUNT_BYTES + STORE_ACCOUNT_BYTES;
/// The most that a store adds to the account.
const STORE_ACCOUNT_BYTES_MAX: usize = 2 * STORE_REQUEST_BYTES_MAX + STORE_REPLY_BYTES_MAX;
/// This fraction of what the account could have is left for the allocator's holes between its buffers.
const HOLES_DIVISOR: usize = 8;

const CACHE_BYTES_MIN: usize = 2 * REQUEST_BYTES_MAX;

/// The budget of a node, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// For all stores together: what the requests of clients make them hold.
    pub account_bytes: usize,
    /// Per store: the applied log entries that are kept for lagging followers.
    pub cache_bytes: usize,
}

impl MemoryBudget {
    /// The budget of a process with this memory limit, of which the counters may use `counter_bytes`.
    #[must_use]
    pub fn new(process_bytes: u64, counter_bytes: u64, stores: u16) -> MemoryBudget {
        let spare = process_bytes.saturating_sub(bytes_without_buffers(counter_bytes, stores));
        let (spare, stores) = (usize::try_from(spare).unwrap_or(usize::MAX), usize::from(stores.max(1)));
        let extra = spare.saturating_sub(buffer_bytes_needed(stores)) / stores;
        let cache_bytes = (CACHE_BYTES_MIN + extra / 4).min(STORE_CACHE_BYTES_MAX);
        let rest = spare.saturating_sub(cache_bytes * stores);
        let account_bytes = (rest - rest / HOLES_DIVISOR).clamp(ACCOUNT_BYTES_MIN, STORE_ACCOUNT_BYTES_MAX * stores);
        MemoryBudget { account_bytes, cache_bytes }
    }

    /// What the scans of one store may take of the account. A scan keeps its last piece, and builds the next.
    #[must_use]
    pub fn scan_bytes_max(self, stores: u16) -> usize {
        (self.account_bytes / 4 / usize::from(stores.max(1))).max(2 * SCAN_REPLY_BYTES_MAX)
    }
}

fn buffer_bytes_needed(stores: usize) -> usize {
    NODE_ACCOUNT_BYTES + stores * (STORE_ACCOUNT_BYTES + CACHE_BYTES_MIN)
}

fn bytes_without_buffers(counter_bytes: u64, stores: u16) -> u64 {
    let overhead =
        NODE_OVERHEAD_BYTES + u64::from(stores) * STORE_OVERHEAD_BYTES + counter_bytes / COUNTER_OVERHEAD_DIVISOR;
    counter_bytes.saturating_add(overhead)
}

/// The memory that a node needs with a small budget, including its counters.
pub(crate) fn needed_bytes(counter_bytes: u64, stores: u16) -> u64 {
    bytes_without_buffers(counter_bytes, stores).saturating_add(buffer_bytes_needed(stores.into()) as u64)
}

/// The most that counters can have beside that budget, in a process with this memory limit.
pub(super) fn counter_bytes_max(process_bytes: u64, stores: u16) -> u64 {
    process_bytes.saturating_sub(needed_bytes(0, stores)) / (COUNTER_OVERHEAD_DIVISOR + 1) * COUNTER_OVERHEAD_DIVISOR
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::os::memory::default_for_counters;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_budget_fits_beside_the_counters_whenever_the_node_has_what_it_needs() {
        for (limit, stores) in [200, 256, 300, 512, 1_000, 8_192, 1 << 20]
            .into_iter()
            .flat_map(|limit| [1, 2, 4, 64].map(|stores| (limit * MIB, stores)))
        {
            let counters = default_for_counters(limit, stores);
            let budget = MemoryBudget::new(limit, counters, stores);
            let total = (budget.account_bytes + budget.cache_bytes * usize::from(stores)) as u64;
            let used = bytes_without_buffers(counters, stores) + total;
            assert!(used <= limit.max(needed_bytes(counters, stores)), "{used} of {limit} with {stores} stores");
        }
    }

    #[test]
    fn the_budget_grows_with_the_memory_from_its_minimum_to_its_maximum() {
        let mebibytes = |limit, stores| {
            let budget = MemoryBudget::new(limit * MIB, default_for_counters(limit * MIB, stores), stores);
            [budget.account_bytes, budget.cache_bytes].map(|bytes| bytes >> 20)
        };
        assert_eq!(mebibytes(256, 1), [99, 6]);
        assert_eq!(mebibytes(1 << 20, 2), [2_048, 64]);
        let smallest = MemoryBudget { account_bytes: ACCOUNT_BYTES_MIN, cache_bytes: CACHE_BYTES_MIN };
        assert_eq!(MemoryBudget::new(256 * MIB, u64::MAX, 4), smallest);
    }
}
