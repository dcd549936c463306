//! What tests may change in the connections of a store, and check about them.

use super::{Capacity, Clients};
use crate::runtime::net::connection::{Connection, ConnectionPhase};
use crate::runtime::net::last_pipeline::RoundTripMeter;
use crate::runtime::net::lingering::Lingering;
use crate::runtime::net::partial_frames::PartialFrames;

impl Clients {
    /// Replaces the limits that have no setting. There must be no connection yet.
    pub(in crate::runtime::net) fn set_capacity(&mut self, capacity: Capacity) {
        self.capacity = capacity;
        self.partial_frames = PartialFrames::new(capacity.partial_frame_bytes);
        self.lingering = Lingering::new(self.inbox.clone(), self.limits.reply_micros, capacity.lingering_connections);
    }

    /// Replaces the kernel's measurement of round trips.
    pub(in crate::runtime::net) fn set_round_trip(&mut self, round_trip: RoundTripMeter) {
        self.round_trip = round_trip;
    }

    pub(in crate::runtime::net) fn connections(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().filter_map(|slot| slot.connection.as_ref())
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
        assert_eq!(self.unread.waiting_bytes, sum(|one| one.waiting_bytes), "bytes of requests in flight");
        assert_eq!(self.refusals.slots, sum(|one| one.is_refused.into()), "refused connections");
        assert_eq!(self.timeout_checks.len(), sum(|one| one.check_at.is_some().into()), "timeout checks");
        let sockets = self.count() + self.lingering.count() + usize::from(self.listener.is_some());
        assert_eq!(self.inbox.epoll().socket_count(), sockets, "watched sockets");

        // The bytes of a connection that has just moved here are counted by its first visit.
        let partial_bytes = self.partial_frames.memory_bytes;
        assert!(partial_bytes <= sum(|one| one.unfinished.memory_bytes()), "memory of partial frames");
        let ids = self.ids();
        let queued = self.evictable.iter().chain(&self.refusals.open);
        assert!(queued.into_iter().all(|(_, id)| ids.contains(id)), "only open connections can be evicted");

        for connection in self.connections() {
            assert_ne!(connection.state, ConnectionPhase::Broken, "a turn frees the connections that it cuts off");
            if let Some((due, what)) = connection.next_timeout(&self.limits) {
                let is_scheduled = connection.check_at.is_some_and(|at| at <= due || connection.was_late);
                assert!(is_scheduled, "the timeout {what:?} is scheduled");
            }
        }
    }
}
