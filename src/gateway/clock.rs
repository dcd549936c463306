//! Requests that need the time: those about a period or a window. They wait while the store does not know the cluster's clock,
//! which usually takes one round trip after a start. The clock of this node alone never chooses a period.

use super::{Arrival, Gateway, RequestInfo, Wait};
use crate::types::clock::WallClock;
use crate::types::error::ErrorCode;
use crate::types::ids::{Micros, UnixSeconds};
use crate::types::keys::PackedKeys;
use crate::types::limits::{LEADER_WAIT_MICROS_MAX, REQUEST_BYTES_MAX};
use crate::types::update::Update;
use crate::wire::client::{Request, decode_request};
use crate::wire::frame::Frame;

const NO_CLOCK: &str = "this node does not know the cluster's time yet, so it cannot choose a period or window: most nodes must \
                        be reachable, and their clocks must agree; nothing was done; see `dkc status`";

/// A request that waits for the time.
pub(super) struct AwaitsClock {
    arrival: Arrival,
    /// Its kind and payload as a frame.
    frame: (u8, Vec<u8>),
    asked: RequestInfo,
    /// What it holds of the gateway's limit.
    bytes: usize,
}

impl Gateway {
    /// Sets the cluster's clock. `None` while the store does not know it.
    pub fn set_clock(&mut self, clock: Option<WallClock>) {
        self.clock = clock;
    }

    /// The cluster's time. Requests that depend on it get here only if it is known.
    pub(super) fn unix_time(&self) -> UnixSeconds {
        self.clock.map_or(UnixSeconds(0), |clock| clock.seconds(self.now))
    }

    /// Whether a request has to wait for the time, or behind others that do.
    pub(super) fn must_await_clock(&self, request: &Request<'_>) -> bool {
        (self.clock.is_none() || !self.awaiting_clock.is_empty())
            && (matches!(request, Request::TopRecent { .. }) || self.has_periods(request.scope().namespace))
    }

    /// Keeps a request until the time is known. `payload` is that of its frame, if it came in one.
    pub(super) fn await_clock(
        &mut self,
        (arrival, payload): (Arrival, &[u8]),
        request: &Request<'_>,
        asked: RequestInfo,
        bytes: usize,
    ) {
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
        let asked = RequestInfo { wait: Wait::Clock, ..asked };
        self.awaiting_clock.push_back(AwaitsClock { arrival, frame, asked, bytes });
    }

    /// When [`Gateway::resume_with_clock`] has something to do.
    pub(super) fn clock_deadline(&self) -> Option<Micros> {
        let since = self.awaiting_clock.front()?.asked.since;
        Some(if self.clock.is_some() { since } else { since.plus(LEADER_WAIT_MICROS_MAX) })
    }

    /// Starts the requests that wait if the time is known, and refuses those that have waited too long.
    pub(super) fn resume_with_clock(&mut self) {
        let is_due = |waiting: &&AwaitsClock| {
            self.clock.is_some() || waiting.asked.since.plus(LEADER_WAIT_MICROS_MAX) <= self.now
        };
        let due = self.awaiting_clock.iter().take_while(is_due).count();
        for AwaitsClock { arrival, frame, asked, bytes } in self.awaiting_clock.drain(..due).collect::<Vec<_>>() {
            self.in_flight -= 1;
            self.in_flight_bytes -= bytes;
            let is_started = match decode_request(frame.0, &frame.1) {
                Ok(request) if self.clock.is_some() => self.start(self.now, arrival, request, (asked, bytes), None),
                Ok(_) => {
                    self.reply_error(arrival.connection, arrival.id, ErrorCode::Unavailable, NO_CLOCK, false);
                    false
                }
                Err(error) => {
                    self.reply_error(arrival.connection, arrival.id, error.code, &error.text, false);
                    false
                }
            };
            if !is_started {
                self.release(bytes, asked);
            }
        }
    }
}
