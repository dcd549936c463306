//! The memory in which the stores of a starting node merge their log segments. They share one budget.

use std::sync::{Condvar, Mutex, PoisonError};

/// The bytes of records that all stores merge at a time. A single larger merge runs alone.
const MERGE_BYTES_MAX: u64 = 32 << 20;

static RESERVED_BYTES: Mutex<u64> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

/// A share of the budget. Dropping it releases the share.
pub(super) struct MergeMemory {
    bytes: u64,
}

impl MergeMemory {
    /// Waits for the merges of other stores to make room. They wait only for their disk.
    pub(super) fn reserve(bytes: u64) -> MergeMemory {
        let bytes = bytes.min(MERGE_BYTES_MAX);
        let reserved = RESERVED_BYTES.lock().unwrap_or_else(PoisonError::into_inner);
        let with_room = RELEASED.wait_while(reserved, |reserved| *reserved + bytes > MERGE_BYTES_MAX);
        *with_room.unwrap_or_else(PoisonError::into_inner) += bytes;
        MergeMemory { bytes }
    }
}

impl Drop for MergeMemory {
    fn drop(&mut self) {
        *RESERVED_BYTES.lock().unwrap_or_else(PoisonError::into_inner) -= self.bytes;
        RELEASED.notify_all();
    }
}
