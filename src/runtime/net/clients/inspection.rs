//! What tests may change in the connections of a store, and check about them.

use super::{Capacity, Clients, connection_mut};
use crate::gateway::ConnectionId;
use crate::runtime::net::connection::{Connection, ConnectionPhase};
use crate::runtime::net::last_pipeline::RoundTripMeter;
use crate::runtime::net::lingering::Lingering;

impl Clients {
    /// The bytes that the open connections have received so far.
    pub(in crate::runtime::net) fn received_bytes(&self) -> u64 {
        self.slots.iter().filter_map(|slot| slot.connection.as_ref()).map(|one| one.socket().received_bytes()).sum()
    }

    /// The bytes of their replies that the kernel has not taken.
    pub(in crate::runtime::net) fn queued_bytes(&self) -> usize {
        self.slots.iter().filter_map(|slot| slot.connection.as_ref()).map(|one| one.reply_bytes()).sum()
    }

    /// Begins to close a connection, as a timeout between its first visit and its move would.
    pub(in crate::runtime::net) fn close_for_test(&mut self, id: ConnectionId) {
        connection_mut(&mut self.slots, id).expect("it is open").state = ConnectionPhase::Closing;
    }
    /// Replaces the limits that have no setting. There must be no connection yet.
    pub(in crate::runtime::net) fn set_capacity(&mut self, capacity: Capacity) {
        self.capacity = capacity;
        self.lingering = Lingering::new(self.inbox.clone(), self.limits.reply_micros, capacity.lingering_connections);
    }

    /// Replaces the kernel's measurement of round trips.
    pub(in crate::runtime::net) fn set_round_trip(&mut self, round_trip: RoundTripMeter) {
        self.round_trip = round_trip;
    }

    pub(in crate::runtime::net) fn connections(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().filter_map(|slot| slot.connection.as_ref())
    }

    /// What the node's account has of this store.
    pub(in crate::runtime::net) fn published_bytes(&self) -> usize {
        self.account.published_bytes
    }

    pub(in crate::runtime::net) fn lingering_count(&self) -> usize {
        self.lingering.count()
    }

    pub(in crate::runtime::net) fn has_evicted_lingering(&self) -> bool {
        self.lingering.evictions > 0
    }

    /// Whether the kernel has taken all replies.
    pub(in crate::runtime::net) fn is_flushed(&self) -> bool {
        self.connections().all(|connection| connection.reply_bytes() == 0)
    }

    /// Compares the store's counters and indexes with its connections, at the end of a turn. So without connections,
    /// all of them must be zero or empty.
    pub(in crate::runtime::net) fn assert_consistent(&self) {
        let sum = |of: fn(&Connection) -> usize| self.connections().map(of).sum::<usize>();
        assert_eq!(self.count(), sum(|_| 1), "slots in use");
        assert_eq!(self.count(), self.slots.iter().filter(|slot| slot.place.is_some()).count(), "places of slots");
        assert_eq!(self.account.connection_bytes, sum(|one| one.charged_bytes), "charged bytes");
        assert_eq!(self.account.commands, sum(|one| one.charged_commands), "charged commands");
        assert_eq!(self.account.batches, sum(|one| (one.charged_commands > 0).into()), "charged batches");
        assert!(!self.account.has_changed(), "the balance is published");
        assert_eq!(self.refusals.slots, sum(|one| one.is_refused.into()), "refused connections");
        assert_eq!(self.timeout_checks.len(), sum(|one| one.check_at.is_some().into()), "timeout checks");
        let sockets = self.count() + self.lingering.count() + usize::from(self.listener.is_some());
        assert_eq!(self.inbox.epoll().socket_count(), sockets, "watched sockets");

        let ids = self.ids();
        let queued = self.evictable.iter().chain(&self.refusals.open);
        assert!(queued.into_iter().all(|(_, id)| ids.contains(id)), "only open connections can be evicted");

        for connection in self.connections() {
            assert_ne!(connection.state, ConnectionPhase::Broken, "a turn frees the connections that it cuts off");
            let awaits_review = connection.room_wait.is_some() || connection.is_paused_for_replies();
            assert!(!awaits_review || self.review_at.is_some(), "a wait for memory has an end");
            if let Some((due, what)) = connection.next_timeout(&self.limits) {
                let is_scheduled = connection.check_at.is_some_and(|at| at <= due || connection.was_late);
                assert!(is_scheduled, "the timeout {what:?} is scheduled");
            }
        }
    }
}
