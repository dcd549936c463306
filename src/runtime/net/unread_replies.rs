//! The memory for replies that clients have not read: one budget for all stores of a node.
//!
//! Beyond it, the clients with the most unread replies are disconnected. A store can close only its own connections. So
//! each one publishes the size of its largest queue, and a store with only small ones wakes the store with the largest.
//!
//! Requests in flight soon become replies. So once those of a store reach its share of the memory, it also reads fewer
//! requests of each connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::connection::Connection;
use crate::gateway::ConnectionId;
use crate::types::ids::StoreId;
use crate::types::limits::{CONNECTION_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX, STORE_REQUEST_BYTES_MAX};

/// Queues are charged in whole units of this size. So small replies never touch what the stores share.
const UNIT_BYTES: usize = 4 << 10;

/// The budget of a node. The counts guard no other memory, so they need no ordering.
#[derive(Debug)]
pub struct ReplyMemory {
    bytes_max: usize,
    bytes: AtomicUsize,
    /// The largest queue of each store, in bytes.
    largest: Vec<AtomicUsize>,
}

impl ReplyMemory {
    /// A budget of this many bytes.
    #[must_use]
    pub fn new(bytes_max: usize, stores: u16) -> Arc<ReplyMemory> {
        let largest = (0..stores).map(|_| AtomicUsize::new(0)).collect();
        Arc::new(ReplyMemory { bytes_max, bytes: AtomicUsize::new(0), largest })
    }

    /// The bytes that all stores have charged.
    #[cfg(test)]
    pub(super) fn charged_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Where the connection is that has to be closed.
pub(super) enum LargestReader {
    Here(ConnectionId),
    At(StoreId),
}

/// A store's part of the budget.
pub(super) struct UnreadReplies {
    memory: Arc<ReplyMemory>,
    store: StoreId,
    /// The connections that are charged for anything, by their bytes.
    by_size: BTreeSet<(usize, ConnectionId)>,
    /// What the requests in flight of all connections have reserved, with their largest replies.
    pub(super) waiting_bytes: usize,
    /// From here on each connection may have only a little in flight.
    waiting_bytes_max: usize,
    /// The most that one connection may have in flight.
    connection_bytes_max: usize,
}

impl UnreadReplies {
    pub(super) fn new(memory: Arc<ReplyMemory>, store: StoreId) -> UnreadReplies {
        // A reply exists twice for a moment: in the output of the gateway, and in its queue.
        let waiting_bytes_max = memory.bytes_max / memory.largest.len() / 2;
        UnreadReplies {
            memory,
            store,
            by_size: BTreeSet::new(),
            waiting_bytes: 0,
            waiting_bytes_max,
            connection_bytes_max: CONNECTION_REQUEST_BYTES_MAX,
        }
    }

    /// Follows the gateway's budget for requests, so that a few connections are slowed down instead of refused.
    pub(super) fn limit_requests(&mut self, store_bytes: usize) {
        self.waiting_bytes_max = self.waiting_bytes_max.min(store_bytes);
        let share = store_bytes / (STORE_REQUEST_BYTES_MAX / CONNECTION_REQUEST_BYTES_MAX);
        self.connection_bytes_max = share.max(REQUEST_BYTES_MAX);
    }

    /// The budget of the node, in bytes.
    pub(super) fn bytes_max(&self) -> usize {
        self.memory.bytes_max
    }

    /// How many bytes a connection may have in flight, if it has `own_bytes` now.
    pub(super) fn request_bytes_max(&self, own_bytes: usize) -> usize {
        let free_bytes = self.waiting_bytes_max.saturating_sub(self.waiting_bytes - own_bytes);
        free_bytes.clamp(REQUEST_BYTES_MAX, self.connection_bytes_max)
    }

    /// Charges a connection for its queue. Returns whether the charge has grown.
    #[inline]
    pub(super) fn charge(&mut self, id: ConnectionId, connection: &mut Connection) -> bool {
        let bytes = connection.queue_bytes() / UNIT_BYTES * UNIT_BYTES;
        let before = std::mem::replace(&mut connection.charged_bytes, bytes);
        if bytes != before {
            self.replace(id, before, bytes);
        }
        bytes > before
    }

    /// Changes the charge of a connection.
    pub(super) fn replace(&mut self, id: ConnectionId, before: usize, bytes: usize) {
        self.by_size.remove(&(before, id));
        if bytes > 0 {
            self.by_size.insert((bytes, id));
        }

        // The sum wraps, so this also subtracts.
        self.memory.bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        let largest = self.by_size.last().map_or(0, |(bytes, _)| *bytes);
        self.memory.largest[usize::from(self.store.0)].store(largest, Ordering::Relaxed);
    }

    /// The connection to close, if the node is over its budget.
    pub(super) fn largest_over_limit(&self) -> Option<LargestReader> {
        if self.memory.bytes.load(Ordering::Relaxed) <= self.memory.bytes_max {
            return None;
        }

        // Half of the largest is large enough. Many stores that took turns would be slower than their queues grow.
        let sizes = self.memory.largest.iter().map(|bytes| bytes.load(Ordering::Relaxed));
        let (largest, store) = sizes.zip(0..).max()?;
        Some(match self.by_size.last() {
            Some(&(bytes, id)) if bytes >= largest / 2 => LargestReader::Here(id),
            _ => LargestReader::At(StoreId(store)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_in_flight_limit_of_a_connection_shrinks_as_others_use_the_reply_budget() {
        let mut replies = UnreadReplies::new(ReplyMemory::new(76 << 20, 1), StoreId(0));
        for (others, expected) in [(0, 32), (30, 8), (100, 1)] {
            replies.waiting_bytes = (others + 2) << 20;
            assert_eq!(replies.request_bytes_max(2 << 20), expected << 20);
        }
        replies.waiting_bytes = 0;
        replies.limit_requests(32 << 20);
        assert_eq!(replies.request_bytes_max(0), 4 << 20);
    }
}
