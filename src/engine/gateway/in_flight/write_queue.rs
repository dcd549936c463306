//! Admission control for writes. Under overload they wait here, where they can still be refused, and not in links and
//! logs.
//!
//! - The *write window*, a [`CongestionWindow`], limits the bytes that have started. It keeps their queueing delay near
//!   [`DELAY_MICROS_TARGET`].
//! - Further writes wait in a queue for each connection. Connections get equal shares of bytes (self-clocked fair
//!   queueing, Golestani 1994). A light write of a connection without a queue starts at once.
//! - A write is refused with `Overloaded` after [`WRITE_QUEUE_MICROS_MAX`], or at once if the queues are full.
//!
//! Sockets are still read. A request that stayed in its socket would be in doubt for its client.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::parked::Parked;
use crate::gateway::ConnectionId;
use crate::gateway::connections::ReplyContext;
use dkc_types::ids::Micros;
use dkc_types::limits::WRITE_QUEUE_MICROS_MAX;
use dkc_types::window::CongestionWindow;

/// The delay that heavy clients may cause for light ones. Round trips and slow syncs come on top.
const DELAY_MICROS_TARGET: u64 = 150_000;
/// The first and smallest window, bytes. A link of 20 Mbit/s carries it in 50 ms.
const WINDOW_BYTES_MIN: usize = 128 << 10;
/// Maximum size of the light writes in flight that may start although the window is full, bytes. The rest of the
/// smallest window is the minimum share of bulk writes.
const LIGHT_BYTES_MAX: usize = WINDOW_BYTES_MIN / 2;
/// Maximum size of all queues, bytes. Light writes, and the first of a connection, are accepted up to twice that.
pub(crate) const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Interval of ticks while the window is busy. Replies carry no time, so this is the precision of measured delays.
const TICK_MICROS: u64 = 10_000;
/// Interval of the checks for writes that have waited too long.
const CHECK_MICROS: u64 = 50_000;

/// The window and the queues of one gateway.
pub(crate) struct WriteQueue {
    window: CongestionWindow,
    /// The light writes among the window's bytes.
    light_bytes: usize,
    /// No queue is empty.
    queues: BTreeMap<ConnectionId, VecDeque<Parked>>,
    /// Each connection with a queue, by the virtual time at which its first write is due.
    schedule: BTreeSet<(u64, ConnectionId)>,
    /// The virtual time of the write that last left a queue. It counts bytes.
    virtual_time: u64,
    queued_bytes: usize,
    check_at: Micros,
}

impl WriteQueue {
    pub(crate) fn new() -> WriteQueue {
        WriteQueue {
            window: CongestionWindow::new(WINDOW_BYTES_MIN, DELAY_MICROS_TARGET),
            light_bytes: 0,
            queues: BTreeMap::new(),
            schedule: BTreeSet::new(),
            virtual_time: 0,
            queued_bytes: 0,
            check_at: Micros(0),
        }
    }

    /// Whether a new write may start without waiting.
    #[inline]
    pub(crate) fn may_start(&self, write: &ReplyContext) -> bool {
        (self.window.has_room() && !self.has_queue())
            || (!write.is_bulk && self.light_bytes < LIGHT_BYTES_MAX && !self.queues.contains_key(&write.connection))
    }

    /// Whether the queues have room for another write.
    pub(crate) fn may_queue(&self, write: &ReplyContext) -> bool {
        let is_further_bulk = write.is_bulk && self.queues.contains_key(&write.connection);
        self.queued_bytes < if is_further_bulk { QUEUE_BYTES_MAX } else { 2 * QUEUE_BYTES_MAX }
    }

    #[inline]
    pub(crate) fn has_queue(&self) -> bool {
        !self.queues.is_empty()
    }

    pub(crate) fn push(&mut self, write: Parked) {
        let connection = write.context.connection;
        let bytes = write.context.payload_bytes;
        let queue = self.queues.entry(connection).or_default();
        if queue.is_empty() {
            self.schedule.insert((self.virtual_time + bytes as u64, connection));
        }
        self.queued_bytes += bytes;
        queue.push_back(write);
    }

    /// The next write to start, if the window has room.
    pub(crate) fn pop(&mut self) -> Option<Parked> {
        if !self.window.has_room() {
            return None;
        }

        let (due, connection) = self.schedule.pop_first()?;
        let queue = self.queues.get_mut(&connection)?;
        let write = queue.pop_front()?;
        if let Some(next) = queue.front() {
            self.schedule.insert((due + next.context.payload_bytes as u64, connection));
        } else {
            self.queues.remove(&connection);
        }

        self.virtual_time = due;
        self.queued_bytes -= write.context.payload_bytes;
        Some(write)
    }

    /// Removes the writes that have waited too long. `None` if no check is due.
    pub(crate) fn check(&mut self, now: Micros) -> Option<Vec<Parked>> {
        if !self.has_queue() || now < self.check_at {
            return None;
        }
        self.check_at = now.plus(CHECK_MICROS);

        let mut expired = Vec::new();
        self.queues.retain(|_, queue| {
            while let Some(write) =
                queue.pop_front_if(|write| write.context.info.since.plus(WRITE_QUEUE_MICROS_MAX) <= now)
            {
                self.queued_bytes -= write.context.payload_bytes;
                expired.push(write);
            }
            !queue.is_empty()
        });
        self.schedule.retain(|(_, connection)| self.queues.contains_key(connection));
        Some(expired)
    }

    /// A write has started.
    #[inline]
    pub(crate) fn acquire(&mut self, bytes: usize, is_bulk: bool) {
        self.window.acquire(bytes);
        self.light_bytes += if is_bulk { 0 } else { bytes };
    }

    /// Records the latency of a write that has gone through a log, and the share that is no queueing delay.
    #[inline]
    pub(crate) fn measured(&mut self, bytes: usize, latency_micros: u64, transit_micros: u64) {
        self.window.adapt(bytes, latency_micros, transit_micros);
    }

    /// A write leaves the window.
    #[inline]
    pub(crate) fn release(&mut self, bytes: usize, is_bulk: bool) {
        self.window.release(bytes);
        self.light_bytes -= if is_bulk { 0 } else { bytes };
    }

    /// When the gateway needs its next tick. The window is busy whenever writes wait.
    #[inline]
    pub(crate) fn deadline(&self, now: Micros) -> Option<Micros> {
        let tick = self.window.is_busy().then(|| now.plus(TICK_MICROS))?;
        Some(if self.has_queue() { tick.min(self.check_at) } else { tick })
    }
}
