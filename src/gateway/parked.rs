//! Requests that have passed all checks and cannot start yet. They wait for the clock, for memory, or in the throttle.
//! Nothing of them has been sent, so a refusal is definite.

use super::{Arrival, Gateway, RequestInfo};
use crate::types::error::ErrorCode;
use crate::types::keys::PackedKeys;
use crate::types::limits::REQUEST_BYTES_MAX;
use crate::types::update::Update;
use crate::wire::client::{Request, decode_request};
use crate::wire::frame::Frame;

/// A request that waits. It counts as in flight.
pub(super) struct Parked {
    pub(super) arrival: Arrival,
    /// Its kind and payload as a frame.
    frame: (u8, Vec<u8>),
    pub(super) info: RequestInfo,
    /// Reserved bytes.
    pub(super) bytes: usize,
}

impl Gateway {
    /// Copies a request. `payload` is that of its frame, if it came in one.
    #[cold]
    pub(super) fn park(
        &mut self,
        (arrival, payload): (Arrival, &[u8]),
        request: &Request<'_>,
        (info, bytes): (RequestInfo, usize),
    ) -> Parked {
        let frame = match request {
            Request::Increment(increment) if !arrival.is_framed => {
                let (mut keys, mut encoded) = (PackedKeys::default(), Vec::new());
                increment.keys.iter().for_each(|key| keys.push(key));
                let (deltas, stamp): (Vec<i64>, _) = (increment.deltas().collect(), increment.stamp.as_ref());
                self.encoder.within(increment.scope);
                match increment.update {
                    Update::Add => self.encoder.increment(&mut encoded, 0, &keys, &deltas, true, stamp),
                    update => self.encoder.update(&mut encoded, 0, (&keys, &deltas), update, stamp),
                }
                // One that is too large for a frame is refused when it is decoded.
                let frame = Frame::parse(&encoded, REQUEST_BYTES_MAX).ok().flatten();
                frame.map_or((arrival.kind, Vec::new()), |frame| (frame.kind, frame.payload.to_vec()))
            }
            _ => (arrival.kind, payload.to_vec()),
        };
        self.in_flight += 1;
        self.in_flight_bytes += bytes;
        Parked { arrival, frame, info, bytes }
    }

    /// Starts a parked request, unless it needs the clock and that is not known.
    pub(super) fn start_parked(&mut self, parked: Parked) {
        let Parked { arrival, info, bytes, .. } = parked;
        match decode_request(parked.frame.0, &parked.frame.1) {
            Ok(request) if self.clock.is_none() && self.must_await_clock(&request) => self.await_clock(parked),
            Ok(request) => {
                self.in_flight -= 1;
                self.in_flight_bytes -= bytes;
                if !self.start(self.now, arrival, request, (info, bytes), None) {
                    self.release(bytes, info);
                }
            }
            Err(error) => self.refuse_parked(&parked, error.code, &error.text),
        }
    }

    pub(super) fn refuse_parked(&mut self, parked: &Parked, code: ErrorCode, text: &str) {
        self.in_flight -= 1;
        self.in_flight_bytes -= parked.bytes;
        self.reply_error(parked.arrival.connection, parked.arrival.id, code, text, false);
        self.release(parked.bytes, parked.info);
    }
}
