//! The memory account of a node: all that the requests of clients make its stores hold.
//!
//! It covers received bytes, parsed commands, requests in flight with their largest replies, unread replies, and
//! scans. Its balance sets the [`Terms`] on which a store takes more:
//!
//! ```text
//! 0                                     short         limit       size
//! ├───────────── any connection ──────────┼─ 1/8 ───────┼─ reserve ─┤
//!                                          large requests  a share for each connection
//! ```
//!
//! While memory is *short*, a connection gets only its *share*, so it advances in small steps and TCP slows its client
//! down. The reserve holds the shares of all connections, so small requests never wait for other clients. A request or a
//! reply that exceeds a share waits for room below the limit (`clients/memory.rs`). Links between nodes are not charged,
//! so Raft never waits for the account.
//!
//! Buffers are charged by their capacity. A large request is charged before it is read, for all the copies that it will
//! need, so a request that has begun never waits for memory.
//!
//! A large account has room for more Redis commands than a store can answer in time. So each store also limits the
//! commands in flight, and more so while it is behind.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::gateway::ReadRoom;
use crate::runtime::os::memory::trim;
use crate::types::ids::Micros;
use crate::types::limits::{
    CONNECTION_RECEIVE_BYTES, CONNECTION_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX, STORE_REDIS_COMMANDS,
};

/// A store publishes its balance when that has changed by this much. So small requests touch nothing that stores share.
const STEP_BYTES_MAX: usize = 64 << 10;
/// What the reserve has for each connection, unless that would be over half of the account. A TLS record fits.
const RESERVED_BYTES: usize = 16 << 10;
/// A connection has a share for each of these: received bytes, parsed commands, and replies.
const SHARES_PER_CONNECTION: usize = 3;
const SHARE_BYTES_MIN: usize = 1 << 10;
/// A request in flight is charged this many times, because it is copied on its way, and so is its reply.
const COPIES: usize = 2;
/// While more than this fraction of the account is in use, freed buffers are returned to the kernel.
const TRIM_DIVISOR: usize = 4;

/// A store that is behind has this fraction of [`STORE_REDIS_COMMANDS`]. That many take a second only if they are
/// cheap, and if the store has its core to itself.
pub(super) const BEHIND_DIVISOR: usize = 8;

/// The share of a connection while memory is not short.
pub(super) const UNLIMITED: usize = usize::MAX;

/// The account of a node. Its counts guard no other memory, so they need no ordering.
#[derive(Debug)]
pub struct MemoryAccount {
    size_bytes: usize,
    step_bytes: usize,
    used_bytes: AtomicUsize,
    connections: AtomicUsize,
}

impl MemoryAccount {
    /// An empty account of this size.
    #[must_use]
    pub fn new(size_bytes: usize, stores: u16) -> Arc<MemoryAccount> {
        let step_bytes = (size_bytes / usize::from(stores.max(1)) / 64).clamp(1, STEP_BYTES_MAX);
        let (used_bytes, connections) = Default::default();
        Arc::new(MemoryAccount { size_bytes, step_bytes, used_bytes, connections })
    }

    fn balance(&self) -> Balance {
        Balance {
            used_bytes: self.used_bytes.load(Ordering::Relaxed),
            connections: self.connections.load(Ordering::Relaxed),
        }
    }

    /// The bytes that all stores have published, and the number of their connections.
    #[cfg(test)]
    pub(super) fn totals(&self) -> (usize, usize) {
        let Balance { used_bytes, connections } = self.balance();
        (used_bytes, connections)
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Balance {
    used_bytes: usize,
    connections: usize,
}

/// What a store may take at a balance.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// The share of each connection, or [`UNLIMITED`].
    pub(super) share_bytes: usize,
    /// What one connection may have in flight, besides its share.
    pub(super) request_bytes_max: usize,
    /// Large requests get room up to this balance.
    limit_bytes: usize,
    /// What is left below that limit.
    pub(super) free_bytes: usize,
    pub(super) read_room: ReadRoom,
}

impl Terms {
    fn new(size_bytes: usize, Balance { used_bytes, connections }: Balance) -> Terms {
        let reserve_bytes = (connections * RESERVED_BYTES).clamp(size_bytes / 8, size_bytes / 2);
        let limit_bytes = size_bytes - reserve_bytes;
        let free_bytes = limit_bytes.saturating_sub(used_bytes);
        let share_bytes = match free_bytes > size_bytes / 8 {
            true => UNLIMITED,
            false => (reserve_bytes / connections.max(1) / SHARES_PER_CONNECTION)
                .clamp(SHARE_BYTES_MIN, CONNECTION_RECEIVE_BYTES),
        };

        // A read that can wait takes at most half of what is free, so large ones leave room for smaller ones and for
        // writes. But the largest one fits into an account that is nearly empty.
        let idle_bytes = if used_bytes <= limit_bytes / 4 { ReadRoom::LARGEST_READ_BYTES } else { 0 };
        let read_room = ReadRoom {
            queued_bytes: (free_bytes / COPIES / 2).max(idle_bytes),
            other_bytes: size_bytes.saturating_sub(used_bytes) / COPIES,
        };
        let request_bytes_max = (free_bytes / COPIES / 4).clamp(REQUEST_BYTES_MAX, CONNECTION_REQUEST_BYTES_MAX);
        Terms { share_bytes, request_bytes_max, limit_bytes, free_bytes, read_room }
    }

    pub(super) fn is_short(&self) -> bool {
        self.share_bytes != UNLIMITED
    }
}

/// A large request that is not read further until the account has room for all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RoomWait {
    pub(super) since: Micros,
    pub(super) request_bytes: usize,
}

/// A store's part of the account.
pub(super) struct StoreAccount {
    node: Arc<MemoryAccount>,
    /// What its connections are charged.
    pub(super) connection_bytes: usize,
    /// The number of Redis pipeline batches in flight, and of the commands in them.
    pub(super) batches: usize,
    pub(super) commands: usize,
    /// Whether a request has been in flight for long.
    pub(super) is_behind: bool,
    /// What the gateway has reserved for requests in flight.
    pub(super) request_bytes: usize,
    pub(super) scan_bytes: usize,
    /// What the node's balance has of these.
    pub(super) published_bytes: usize,
    /// The balance that `terms` belong to.
    seen: Balance,
    pub(super) terms: Terms,
    /// Whether connections wait for room. Others must not overtake them.
    pub(super) has_waiters: bool,
}

impl StoreAccount {
    pub(super) fn new(node: Arc<MemoryAccount>) -> StoreAccount {
        let seen = Balance::default();
        StoreAccount {
            terms: Terms::new(node.size_bytes, seen),
            node,
            connection_bytes: 0,
            batches: 0,
            commands: 0,
            is_behind: false,
            request_bytes: 0,
            scan_bytes: 0,
            published_bytes: 0,
            seen,
            has_waiters: false,
        }
    }

    /// The size of the node's account.
    pub(super) fn size_bytes(&self) -> usize {
        self.node.size_bytes
    }

    pub(super) fn add_connection(&self) {
        self.node.connections.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn remove_connection(&mut self, charged_bytes: usize, charged_commands: usize) {
        self.node.connections.fetch_sub(1, Ordering::Relaxed);
        self.connection_bytes -= charged_bytes;
        self.replace_batch(charged_commands, 0);
    }

    /// Updates the totals when a connection's in-flight batch changes from `before` to `now` commands. 0 means no batch.
    #[inline]
    pub(super) fn replace_batch(&mut self, before: usize, now: usize) {
        self.commands = self.commands + now - before;
        self.batches = self.batches + usize::from(now > 0) - usize::from(before > 0);
    }

    /// How many commands the next batch of a Redis connection may have.
    #[inline]
    pub(super) fn batch_commands_max(&self) -> usize {
        let commands_max = STORE_REDIS_COMMANDS / if self.is_behind { BEHIND_DIVISOR } else { 1 };
        if self.commands < commands_max { UNLIMITED } else { commands_max / self.batches }
    }

    #[inline]
    fn own_bytes(&self) -> usize {
        self.connection_bytes + COPIES * self.request_bytes + self.scan_bytes
    }

    /// Whether the other stores should learn this store's balance.
    #[inline]
    pub(super) fn has_changed(&self) -> bool {
        self.own_bytes().abs_diff(self.published_bytes) >= self.node.step_bytes
    }

    /// Exchanges balances with the other stores, and updates the terms.
    #[inline]
    pub(super) fn settle(&mut self) {
        if self.has_changed() {
            // The sum wraps, so this also subtracts.
            let bytes = self.own_bytes();
            self.node.used_bytes.fetch_add(bytes.wrapping_sub(self.published_bytes), Ordering::Relaxed);
            self.published_bytes = bytes;
        }
        let balance = self.node.balance();
        if balance != self.seen {
            self.seen = balance;
            self.terms = Terms::new(self.node.size_bytes, balance);
            if balance.used_bytes > self.node.size_bytes / TRIM_DIVISOR {
                trim::return_soon();
            }
        }
    }

    /// Whether there is room for a large request of this size.
    pub(super) fn has_room_for(&self, bytes: usize) -> bool {
        self.node.balance().used_bytes - self.published_bytes + self.own_bytes() + bytes <= self.terms.limit_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::os::memory::budget::ACCOUNT_BYTES_MIN;
    use crate::types::limits::{REDIS_REPLY_BYTES_MAX, REPLY_BYTES_MAX, STORE_CONNECTIONS_MAX};

    fn terms(used_bytes: usize, connections: usize) -> Terms {
        Terms::new(ACCOUNT_BYTES_MIN, Balance { used_bytes, connections })
    }

    #[test]
    fn the_smallest_account_has_room_for_the_largest_reply_and_the_longest_pipeline() {
        for connections in [1, 4_000, STORE_CONNECTIONS_MAX] {
            let idle = terms(1 << 20, connections);
            assert!(!idle.is_short() && idle.read_room.queued_bytes > REPLY_BYTES_MAX, "{idle:?}");
        }
        assert!(!terms(REDIS_REPLY_BYTES_MAX + 2 * REQUEST_BYTES_MAX, 100).is_short());
    }

    #[test]
    fn the_shares_of_all_connections_fit_above_the_limit() {
        for connections in [1, 400, 4_000, STORE_CONNECTIONS_MAX] {
            let Terms { share_bytes, limit_bytes, .. } = terms(ACCOUNT_BYTES_MIN, connections);
            assert!(limit_bytes + connections * SHARES_PER_CONNECTION * share_bytes <= ACCOUNT_BYTES_MIN);
        }
    }
}
