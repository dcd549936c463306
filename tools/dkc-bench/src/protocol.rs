//! What the generator needs of a server's protocol: encoding requests, and decoding answers.
//!
//! There is no I/O here. [`crate::dkc_protocol`] implements it for dkc, [`crate::compare::redis`] for Redis. The same loop
//! drives both, so its cost is the same for both.

use crate::load::mix::Operation;
use crate::load::socket::Socket;
use crate::plan::Plan;
use dkc::client::ClientError;
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::types::keys::PackedKeys;
use dkc::wire::frame::Decoder;
use std::time::Instant;

/// A request to encode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    pub(crate) operation: Operation,
    /// Empty for a top request.
    pub(crate) keys: &'a PackedKeys,
    /// One for each key of an increment or event.
    pub(crate) deltas: &'a [i64],
    /// Only for the operation `event`.
    pub(crate) events: Option<Events<'a>>,
    /// Whether the answer to an increment has the new counts.
    pub(crate) want_values: bool,
    /// Number of keys that a top request asks for.
    pub(crate) top_keys: u32,
}

/// What events have besides their keys and deltas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Events<'a> {
    /// One for each key.
    pub(crate) ids: &'a PackedKeys,
    /// When they happened, if the namespace has periods.
    pub(crate) time: Option<UnixSeconds>,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// All increments or events were acknowledged.
    Acknowledged { keys: usize },
    /// A code for each increment, event or throttle. A bucket that lacks tokens gives `OutOfBounds`, like a bound.
    Each(Vec<ErrorCode>),
    /// Number of counts that were read, and how many of these keys exist.
    Counts { keys: usize, found: usize },
    /// Number of keys in the answer to a top request.
    Top { keys: usize },
    /// The request was refused as a whole.
    Refused(ErrorCode),
}

impl Answer {
    /// Whether this can be the answer to a request with this operation and number of keys.
    pub(crate) fn fits(&self, operation: Operation, asked: usize) -> bool {
        match self {
            Answer::Acknowledged { keys } => operation.counts() && *keys == asked,
            Answer::Each(codes) => operation.writes() && codes.len() == asked,
            Answer::Counts { keys, .. } => operation == Operation::Get && *keys == asked,
            Answer::Top { .. } => operation == Operation::Top,
            Answer::Refused(_) => true,
        }
    }
}

/// One connection's state of a protocol.
pub(crate) trait Protocol: Sized + Send + 'static {
    /// Buffers for encoding, which connections can share.
    type Writer: Default;

    /// Connects, and does what is needed before the first request.
    ///
    /// # Errors
    /// The connection failed.
    fn open(plan: &Plan, endpoint: &str, deadline: Instant) -> Result<(Socket, Self), ClientError>;

    /// Whether the protocol allows another request before more answers arrive.
    fn has_free_slot(&self) -> bool {
        true
    }

    /// Appends an encoded request. No other request in flight has the same id.
    fn write(&mut self, writer: &mut Self::Writer, out: &mut Vec<u8>, id: u64, request: &Request<'_>);

    /// Takes the next complete answer from the received bytes. Returns it with the id of its request.
    ///
    /// # Errors
    /// The server violated the protocol, or ended the connection with a reason.
    fn next_answer(&mut self, received: &mut Decoder) -> Result<Option<(u64, Answer)>, String>;

    /// Appends the request that ends the connection's session, if it has one. Returns whether there will be an answer.
    /// The request may go through another connection, whose [`next_answer`](Self::next_answer) skips that answer.
    fn close(&mut self, _out: &mut Vec<u8>) -> bool {
        false
    }

    /// Waits for the answer to [`close`](Self::close).
    ///
    /// # Errors
    /// There was none.
    fn finish_close(&mut self, _socket: &mut Socket, _deadline: Instant) -> Result<(), String> {
        Ok(())
    }
}
