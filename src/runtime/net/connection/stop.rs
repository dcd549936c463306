//! Decides how long a stopping server keeps reading a connection. `last_pipeline.rs` explains the method.

use std::mem;

use super::{Connection, Protocol};
use crate::runtime::net::buffered_socket::Arrived;
use crate::runtime::net::last_pipeline::{
    ACK_PAUSE_MICROS, ClientWrite, LastPipeline, PARTIAL_COMMAND_MICROS, RoundTripMeter, SHORT_PAUSE_MICROS,
    network_delay_micros,
};
use crate::types::ids::Micros;

impl Connection {
    /// Notes commands that were taken, so that a stop knows whether a pipeline is under way.
    #[inline]
    pub(in crate::runtime::net) fn note_write(&mut self, now: Micros, taken: ClientWrite, has_input_left: bool) {
        let write =
            ClientWrite { commands: self.write.commands + taken.commands, bytes: self.write.bytes + taken.bytes };
        self.extend_pause(now, write.pause_micros());
        if let Some(last) = &mut self.last_pipeline {
            last.has_pipeline |= write.pause_micros() > 0;
        }
        self.write = if has_input_left { write } else { ClientWrite::default() };
    }

    /// Begins to wait for the end of the client's pipeline, if it may be in the middle of one. Returns whether it did.
    pub(in crate::runtime::net) fn begin_last_pipeline(&mut self, now: Micros, round_trip: RoundTripMeter) -> bool {
        if !self.can_finish_pipeline() {
            return false;
        }
        let arrived = self.socket.arrived();
        let has_partial_input = self.frame_since.is_some() || self.socket.has_partial_record();
        let has_replied = !(self.is_session_waiting() || self.has_untaken_input(arrived) || has_partial_input);
        let mut last = LastPipeline::new(now, arrived.bytes, network_delay_micros(round_trip(self.socket.fd())));
        last.acknowledged_bytes = self.socket.received_bytes();
        last.has_pipeline = now < self.pipeline_until;
        self.last_pipeline = Some(Box::new(last));

        // The last reply has carried an ACK, and what that has released may still be on its way.
        if has_replied {
            self.extend_pause(self.active_at, ACK_PAUSE_MICROS);
        } else {
            self.acknowledge_input(now);
        }

        if !self.is_inside_pipeline(now, arrived) {
            self.last_pipeline = None;
        }
        self.last_pipeline.is_some()
    }

    /// Returns whether the client's pipeline may still continue. Unless `accepts_more`, new input ends the wait.
    pub(in crate::runtime::net) fn continue_last_pipeline(&mut self, now: Micros, accepts_more: bool) -> bool {
        let Some(last) = &mut self.last_pipeline else { return false };
        let arrived = self.socket.arrived();
        if mem::replace(&mut last.arrived_bytes, arrived.bytes) < arrived.bytes {
            if !accepts_more {
                return false;
            }
            if last.has_pipeline {
                self.extend_pause(now, SHORT_PAUSE_MICROS);
            }
        }

        let pause_end = self.pause_end();
        if let Some(last) = &mut self.last_pipeline {
            last.trickle(now, pause_end, self.socket.queue());
        }
        self.can_finish_pipeline() && self.is_inside_pipeline(now, arrived)
    }

    /// Ends a step of the session. During a stop, it acknowledges what was read, and queues the replies.
    #[inline]
    pub(in crate::runtime::net) fn end_session_step(&mut self, now: Micros) {
        let Some(last) = &self.last_pipeline else { return };
        if last.acknowledged_bytes < self.socket.received_bytes() {
            self.acknowledge_input(now);
        }
        self.pass_on_replies();
    }

    /// Queues the replies that a session has written during a stop. Nothing is withheld once the connection ends,
    /// nor while the client waits for a later reply anyway.
    #[inline]
    pub(in crate::runtime::net) fn pass_on_replies(&mut self) {
        let Some(mut last) = self.last_pipeline.take() else { return };
        if self.is_ending() || self.is_session_waiting() {
            self.socket.queue().append(&mut last.withheld);
        }
        if !self.is_ending() {
            last.pass_on(self.socket.queue());
            self.last_pipeline = Some(last);
        }
    }

    /// Sends the ACK that the kernel would delay, and waits for the input that it releases.
    #[cold]
    fn acknowledge_input(&mut self, now: Micros) {
        let Some(last) = &mut self.last_pipeline else { return };
        last.acknowledged_bytes = self.socket.received_bytes();
        self.socket.acknowledge();
        self.extend_pause(now, ACK_PAUSE_MICROS);
    }

    #[inline]
    fn extend_pause(&mut self, since: Micros, micros: u64) {
        self.pipeline_until = self.pipeline_until.max(since.plus(micros));
    }

    /// Whether this is a Redis client that may count, and can get further replies.
    fn can_finish_pipeline(&self) -> bool {
        matches!(self.protocol, Protocol::Redis(_))
            && !self.awaits_login
            && !self.is_ending()
            && self.queue_bytes() < self.redis_reply_bytes_max
            && !self.socket.is_disconnected()
    }

    fn is_session_waiting(&self) -> bool {
        matches!(&self.protocol, Protocol::Redis(session) if session.is_waiting())
    }

    /// Whether input has arrived that the session has not seen yet.
    fn has_untaken_input(&self, arrived: Arrived) -> bool {
        arrived.has_unread || self.unfinished.bytes().len() > self.partial_bytes()
    }

    fn is_inside_pipeline(&self, now: Micros, arrived: Arrived) -> bool {
        self.has_untaken_input(arrived) || now < self.pause_end()
    }

    /// When the client has paused for long enough, unless it sends more.
    fn pause_end(&self) -> Micros {
        let Some(last) = &self.last_pipeline else { return Micros(0) };
        let partial_since = self.frame_since.max(self.socket.has_partial_record().then_some(self.read_at));
        let rest_due = partial_since.map(|since| since.plus(PARTIAL_COMMAND_MICROS));
        self.pipeline_until.max(rest_due.unwrap_or_default()).plus(last.network_delay_micros)
    }
}
