//! What a connection holds of the node's memory account, and how it gets by with its share (`account.rs`).

use super::{Connection, Protocol};
use crate::runtime::net::account::{RoomWait, StoreAccount, Terms, UNLIMITED};
use crate::runtime::net::partial_frames::PartialFrame;
use crate::runtime::net::redis_front::RedisFront;
use crate::runtime::net::turn_budget::VISIT_BYTES_MAX;
use crate::types::error::ErrorCode;
use crate::types::ids::Micros;
use crate::types::limits::{BEFORE_LOGIN_BYTES_MAX, CONNECTION_RECEIVE_BYTES};
use crate::wire::client::Encoder;
use crate::wire::frame::{Decoder, frame_bytes_of, request_id_of};

/// Until it is answered, a request takes up to this many times its size: as received bytes, as parts, and in the log. A
/// Redis command is also kept as words, and translated into a frame.
const FRAME_COPIES: usize = 3;
const COMMAND_COPIES: usize = 6;

const NO_MEMORY: &str = "the server is short of memory for large requests; try again later, or send smaller ones";

impl Connection {
    /// Charges the account for what it holds now. The gateway counts its requests in flight, which can outlast it.
    #[inline]
    pub(in crate::runtime::net) fn charge(&mut self, account: &mut StoreAccount) {
        let (parsed_bytes, commands) = match &self.protocol {
            Protocol::Redis(session) => (session.memory_bytes(), session.batch_commands()),
            _ => (0, 0),
        };
        let bytes =
            self.unfinished.memory_bytes().max(self.granted_bytes) + parsed_bytes + self.socket.queue_memory_bytes();
        account.connection_bytes = account.connection_bytes + bytes - self.charged_bytes;
        self.charged_bytes = bytes;
        account.replace_batch(std::mem::replace(&mut self.charged_commands, commands), commands);
    }

    #[inline]
    pub(in crate::runtime::net) fn set_terms(&mut self, terms: &Terms) {
        self.share_bytes = terms.share_bytes;
        // The size of its batch limits a Redis client. Requests that have timed out must not hold up its next reply.
        self.waiting_bytes_max = match self.protocol {
            Protocol::Redis(_) => terms.request_bytes_max,
            _ => terms.request_bytes_max.min(terms.share_bytes),
        };
    }

    /// Gives up the bytes that were received and not taken, and the room for the rest of them.
    pub(in crate::runtime::net) fn take_input(&mut self) -> PartialFrame {
        self.granted_bytes = 0;
        self.room_wait = None;
        std::mem::take(&mut self.unfinished)
    }

    /// How many bytes may be received after the incomplete request in `pending`. With `None`, the connection is
    /// throttled. `waits_since` is the start of an earlier wait for the same request.
    #[inline]
    pub(in crate::runtime::net) fn receive_limit(
        &mut self,
        waits_since: Micros,
        pending: &[u8],
        account: &mut StoreAccount,
    ) -> Option<usize> {
        match self.share_bytes {
            UNLIMITED if pending.len() <= BEFORE_LOGIN_BYTES_MAX => Some(VISIT_BYTES_MAX),
            _ => self.receive_limit_with_room(waits_since, pending, account),
        }
    }

    /// The same for a large request, or while memory is short.
    #[inline(never)]
    fn receive_limit_with_room(
        &mut self,
        waits_since: Micros,
        pending: &[u8],
        account: &mut StoreAccount,
    ) -> Option<usize> {
        let is_short = self.share_bytes != UNLIMITED;
        let needs_room = !is_short || (self.is_large(pending) && self.socket.has_input());
        let (request_bytes, copies) = match &mut self.protocol {
            Protocol::Redis(_) if self.is_shedding => (0, 0),
            // Its next commands can wait in the socket.
            Protocol::Redis(session) if session.is_waiting() => {
                self.throttle();
                return None;
            }
            Protocol::Redis(session) if needs_room => (session.command_bytes_max(pending), COMMAND_COPIES),
            Protocol::Frames if needs_room => (frame_bytes_of(pending).unwrap_or(0), FRAME_COPIES),
            _ => (0, 0),
        };

        // An account that is not short has an eighth of its size left.
        let room_bytes = (request_bytes * copies).min(account.size_bytes() / 8).max(request_bytes);
        if room_bytes > self.granted_bytes && (!is_short || request_bytes > 2 * self.share_bytes) {
            if is_short && (account.has_waiters || !account.has_room_for(room_bytes - self.granted_bytes)) {
                account.has_waiters = true;
                self.room_wait = Some(RoomWait { since: waits_since, request_bytes: room_bytes });
                self.throttle();
                return None;
            }
            self.granted_bytes = room_bytes;
        }
        let missing_bytes = request_bytes.saturating_sub(pending.len());
        Some(if is_short { missing_bytes.clamp(self.share_bytes, CONNECTION_RECEIVE_BYTES) } else { VISIT_BYTES_MAX })
    }

    /// Frees the memory that its empty queue has kept.
    pub(in crate::runtime::net) fn free_empty_queue(&mut self, account: &mut StoreAccount) {
        if self.queue_bytes() == 0 && self.socket.queue_memory_bytes() > 0 {
            self.socket.shrink_queue();
            self.charge(account);
        }
    }

    /// Whether these bytes of an incomplete request exceed the share. A request that is legal before a login never does.
    fn is_large(&self, pending: &[u8]) -> bool {
        pending.len() > self.share_bytes.max(BEFORE_LOGIN_BYTES_MAX)
    }

    /// Whether the client has sent nothing for this long, in the middle of a request that exceeds its share.
    pub(in crate::runtime::net) fn has_not_sent_for(&self, now: Micros, micros: u64) -> bool {
        self.frame_since.is_some()
            && matches!(self.protocol, Protocol::Frames | Protocol::Redis(_))
            && (self.is_large(self.unfinished.bytes()) || self.granted_bytes > self.share_bytes)
            && self.read_at.plus(micros) <= now
            && !self.socket.has_input()
    }

    /// Whether the client has read none of its waiting replies for this long.
    pub(in crate::runtime::net) fn has_not_read_for(&mut self, now: Micros, micros: u64) -> bool {
        let is_due = |one: &Connection| one.undelivered.is_some_and(|replies| replies.deadline(micros) <= now);
        if !is_due(self) {
            return false;
        }
        self.poll_undelivered(now);
        // If the kernel has delivered everything, it is the store that is late.
        is_due(self) && self.socket.unacknowledged_bytes() > 0
    }

    /// Whether it has replies to commands that were refused unread, and has not written them yet.
    pub(in crate::runtime::net) fn owes_refusals(&self) -> bool {
        matches!(&self.protocol, Protocol::Redis(session) if session.owes_refusals())
    }

    /// Whether this is a Redis client that is not read, because the account has no room for more of its replies.
    pub(in crate::runtime::net) fn is_paused_for_replies(&self) -> bool {
        matches!(self.protocol, Protocol::Redis(_))
            && !(self.awaits_login || self.is_ending() || self.has_room())
            && (self.queue_bytes() >= self.share_bytes || self.owes_refusals())
    }

    /// Refuses the incomplete request, and frees its memory. Its remaining bytes are skipped as they arrive.
    pub(in crate::runtime::net) fn refuse_incomplete(&mut self, redis: &mut RedisFront) {
        let input = self.take_input();
        let bytes = input.bytes();
        if let Protocol::Redis(session) = &mut self.protocol {
            self.unfinished = PartialFrame::of(&bytes[redis.shed(session, bytes).taken..]);
        } else if let Some((request_id, frame_bytes)) = request_id_of(bytes).zip(frame_bytes_of(bytes)) {
            self.skipped_bytes = frame_bytes - bytes.len();
            Encoder::new().error(self.replies(), request_id, ErrorCode::Overloaded, NO_MEMORY);
        }
        self.throttle();
    }

    /// Skips more of a frame that was refused. Returns whether bytes of it are still to come.
    #[cold]
    pub(in crate::runtime::net) fn skip_frame(&mut self, now: Micros, decoder: &mut Decoder) -> bool {
        let count = self.skipped_bytes.min(decoder.pending().len());
        decoder.consume(count);
        self.skipped_bytes -= count;
        if self.skipped_bytes == 0 {
            self.frame_taken(now, 0);
        }
        self.skipped_bytes > 0
    }
}
