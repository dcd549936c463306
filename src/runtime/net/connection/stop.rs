//! Decides how long a stopping server keeps reading a connection. `last_pipeline.rs` explains the method.

use std::mem;

use super::{Connection, Protocol};
use crate::runtime::net::buffered_socket::Arrived;
use crate::runtime::net::last_pipeline::{LastPipeline, PARTIAL_COMMAND_MICROS, Piece, SHORT_PAUSE_MICROS};
use crate::types::ids::Micros;

impl Connection {
    /// Notes commands that were taken, so that a stop knows whether a pipeline is under way.
    #[inline]
    pub(in crate::runtime::net) fn note_piece(&mut self, now: Micros, taken: Piece, has_input_left: bool) {
        let piece = Piece { commands: self.piece.commands + taken.commands, bytes: self.piece.bytes + taken.bytes };
        self.pipeline_until = self.pipeline_until.max(now.plus(piece.pause_micros()));
        self.piece = if has_input_left { piece } else { Piece::default() };
    }

    /// Begins to wait for the end of the client's pipeline, if it may be in the middle of one. Returns whether it did.
    pub(in crate::runtime::net) fn begin_last_pipeline(&mut self, now: Micros) -> bool {
        if !self.can_finish_pipeline() {
            return false;
        }
        let arrived = self.socket.arrived();
        if self.is_inside_pipeline(now, arrived) {
            self.last_pipeline = Some(Box::new(LastPipeline::new(now, arrived.bytes)));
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
            self.pipeline_until = self.pipeline_until.max(now.plus(SHORT_PAUSE_MICROS));
        }

        let pause_end = self.pause_end();
        if let Some(last) = &mut self.last_pipeline {
            last.trickle(now, pause_end, self.socket.queue());
        }
        self.can_finish_pipeline() && self.is_inside_pipeline(now, arrived)
    }

    /// Queues the replies that a session has written during a stop. Nothing is withheld once the connection ends,
    /// nor while the client waits for a later reply anyway.
    #[inline]
    pub(in crate::runtime::net) fn pass_on_replies(&mut self) {
        let Some(mut last) = self.last_pipeline.take() else { return };
        if self.is_ending() || matches!(&self.protocol, Protocol::Redis(session) if session.is_waiting()) {
            self.socket.queue().append(&mut last.withheld);
        }
        if !self.is_ending() {
            last.pass_on(self.socket.queue());
            self.last_pipeline = Some(last);
        }
    }

    /// Whether this is a Redis client that may count, and can get further replies.
    fn can_finish_pipeline(&self) -> bool {
        matches!(self.protocol, Protocol::Redis(_))
            && !self.awaits_login
            && !self.is_ending()
            && self.queue_bytes() < self.redis_reply_bytes_max
            && !self.socket.is_disconnected()
    }

    fn is_inside_pipeline(&self, now: Micros, arrived: Arrived) -> bool {
        let has_buffered_commands = self.unfinished.bytes().len() > self.partial_bytes();
        arrived.has_unread || has_buffered_commands || now < self.pause_end()
    }

    /// When the client has paused for long enough, unless it sends more.
    fn pause_end(&self) -> Micros {
        let rest_due = self.frame_since.map(|since| since.plus(PARTIAL_COMMAND_MICROS));
        self.pipeline_until.max(rest_due.unwrap_or_default())
    }
}
