//! Requests that need the time: those about a period or a window. They wait while the store does not know the cluster's clock,
//! which usually takes one round trip after a start. The clock of this node alone never chooses a period.

use super::parked::Parked;
use super::{Gateway, Wait};
use crate::types::clock::WallClock;
use crate::types::error::{ErrorCode, NO_CLUSTER_TIME};
use crate::types::ids::{Micros, UnixSeconds};
use crate::types::limits::LEADER_WAIT_MICROS_MAX;
use crate::wire::client::Request;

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

    /// Keeps a request until the time is known.
    pub(super) fn await_clock(&mut self, mut parked: Parked) {
        parked.info.wait = Wait::Clock;
        self.awaiting_clock.push_back(parked);
    }

    /// When [`Gateway::resume_with_clock`] has something to do.
    pub(super) fn clock_deadline(&self) -> Option<Micros> {
        let since = self.awaiting_clock.front()?.info.since;
        Some(if self.clock.is_some() { since } else { since.plus(LEADER_WAIT_MICROS_MAX) })
    }

    /// Starts the requests that wait if the time is known, and refuses those that have waited too long.
    pub(super) fn resume_with_clock(&mut self) {
        while self.clock_deadline().is_some_and(|at| at <= self.now)
            && let Some(parked) = self.awaiting_clock.pop_front()
        {
            let arrival = parked.arrival;
            if self.clock.is_none() {
                self.refuse_parked(&parked, ErrorCode::Unavailable, NO_CLUSTER_TIME);
            } else if arrival.is_read || self.throttle.may_start(arrival.connection, arrival.bytes) {
                self.start_parked(parked);
            } else {
                self.throttle.push(parked);
            }
        }
    }
}
