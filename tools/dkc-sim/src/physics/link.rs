//! One direction of the network between two nodes, with TCP connections on it.
//!
//! ```text
//!  send buffer ─┐
//!  send buffer ─┼─ a packet each, in turn ─► bottleneck queue ─ bandwidth ─► delay ─► receiver
//!  send buffer ─┘
//! ```
//!
//! Congestion control is ideal: it keeps the bottleneck queue full, and loses nothing. So a message waits for all earlier
//! ones of its connection, but for other connections only as long as that queue takes. Slow start is not modelled.

use std::collections::VecDeque;

use dkc_types::ids::Micros;

const PACKET_BYTES: u64 = 1_500;

/// The speed of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkSpeed {
    /// Half of a round trip.
    pub(crate) delay_micros: u64,
    pub(crate) nanos_per_byte: u64,
    /// How long a packet waits in the full bottleneck queue.
    pub(crate) queue_micros: u64,
}

impl LinkSpeed {
    pub(crate) fn is_instant(self) -> bool {
        self.delay_micros == 0 && self.nanos_per_byte == 0
    }

    /// The worse value of each property.
    pub(crate) fn slower(self, other: LinkSpeed) -> LinkSpeed {
        LinkSpeed {
            delay_micros: self.delay_micros.max(other.delay_micros),
            nanos_per_byte: self.nanos_per_byte.max(other.nanos_per_byte),
            queue_micros: self.queue_micros.max(other.queue_micros),
        }
    }
}

struct SendBuffer<C, M> {
    connection: C,
    /// Each with the number of its bytes that have not left.
    messages: VecDeque<(u64, M)>,
    bytes: u64,
}

/// Carries messages `M` on connections `C`.
pub(crate) struct Link<C, M> {
    speed: LinkSpeed,
    /// The buffers that are not empty. The first one sends next.
    buffers: VecDeque<SendBuffer<C, M>>,
    /// When the bottleneck queue is empty.
    drained_at_nanos: u64,
    /// Messages that have left their buffers, with their arrival times.
    in_flight: VecDeque<(Micros, M)>,
}

impl<C: PartialEq + Copy, M> Link<C, M> {
    pub(crate) fn new(speed: LinkSpeed) -> Self {
        Link { speed, buffers: VecDeque::new(), drained_at_nanos: 0, in_flight: VecDeque::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buffers.is_empty() && self.in_flight.is_empty()
    }

    /// The bytes in the send buffer of a connection.
    pub(crate) fn waiting_bytes(&self, connection: C) -> u64 {
        self.buffers.iter().find(|buffer| buffer.connection == connection).map_or(0, |buffer| buffer.bytes)
    }

    pub(crate) fn send(&mut self, now: Micros, connection: C, bytes: u64, message: M) {
        self.fill_queue(now);
        self.drained_at_nanos = self.drained_at_nanos.max(now.0 * 1_000);
        match self.buffers.iter_mut().find(|buffer| buffer.connection == connection) {
            Some(buffer) => {
                buffer.messages.push_back((bytes, message));
                buffer.bytes += bytes;
            }
            None => self.buffers.push_back(SendBuffer { connection, messages: [(bytes, message)].into(), bytes }),
        }
    }

    /// The next message that has arrived completely.
    pub(crate) fn receive(&mut self, now: Micros) -> Option<M> {
        self.fill_queue(now);
        self.in_flight.pop_front_if(|(arrival, _)| *arrival <= now).map(|(_, message)| message)
    }

    /// Loses all other messages.
    pub(crate) fn retain(&mut self, keep: impl Fn(&M) -> bool) {
        self.in_flight.retain(|(_, message)| keep(message));
        self.buffers.retain_mut(|buffer| {
            buffer.messages.retain(|(_, message)| keep(message));
            buffer.bytes = buffer.messages.iter().map(|(bytes, _)| bytes).sum();
            !buffer.messages.is_empty()
        });
    }

    /// Sends the packets for which the bottleneck queue has had room until now.
    fn fill_queue(&mut self, now: Micros) {
        while self.drained_at_nanos <= now.plus(self.speed.queue_micros).0 * 1_000
            && let Some(mut buffer) = self.buffers.pop_front()
        {
            let mut bytes = buffer.bytes.min(PACKET_BYTES);
            buffer.bytes -= bytes;
            self.drained_at_nanos += bytes * self.speed.nanos_per_byte;
            let arrival = Micros(self.drained_at_nanos.div_ceil(1_000) + self.speed.delay_micros);
            while let Some((rest, message)) = buffer.messages.pop_front_if(|(rest, _)| *rest <= bytes) {
                bytes -= rest;
                self.in_flight.push_back((arrival, message));
            }
            if let Some((rest, _)) = buffer.messages.front_mut() {
                *rest -= bytes;
                self.buffers.push_back(buffer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::physics::link::*;

    /// The millisecond in which each message arrives, at 1 MB/s. Messages are pairs of a connection and a size.
    fn arrivals<const N: usize>(messages: [(u8, u64); N]) -> [u64; N] {
        let mut link = Link::new(LinkSpeed { delay_micros: 100_000, nanos_per_byte: 1_000, queue_micros: 30_000 });
        for (position, (connection, bytes)) in messages.into_iter().enumerate() {
            link.send(Micros(0), connection, bytes, position);
        }
        let mut arrivals = [0; N];
        for millis in 0..4_000 {
            while let Some(position) = link.receive(Micros(millis * 1_000)) {
                arrivals[position] = millis;
            }
        }
        arrivals
    }

    #[test]
    fn a_message_waits_for_its_own_connection_and_for_the_bottleneck_queue() {
        assert_eq!(arrivals([(0, 1_500_000), (0, 1_000)]), [1_600, 1_601]);
        assert_eq!(arrivals([(0, 1_500_000), (1, 1_000)]), [1_601, 134]);
    }

    #[test]
    fn connections_share_the_bandwidth() {
        assert_eq!(arrivals([(0, 1_500_000), (1, 1_500_000)]), [3_067, 3_100]);
    }
}
