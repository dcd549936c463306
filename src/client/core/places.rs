//! Backpressure for a client with many independent callers: which request gets one of its places.
//!
//! Requests that wait for a fault to end get only a share of the places. When that is taken, the caller of a further
//! one lets the others pass, and asks again after a pause. Shortly before its deadline it may take any place. So it is
//! tried within its timeout, and holds up the others only for that short time.

use dkc_types::limits::{CLIENT_LAST_CHANCE_MICROS, CLIENT_REQUESTS_DEFAULT, CLIENT_WAITING_REQUESTS_DEFAULT};

/// The in-flight slots that some requests hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Taken {
    /// Their number.
    pub requests: usize,
    /// Their estimated memory.
    pub bytes: usize,
}

/// The limits of a client's requests in flight.
#[derive(Clone, Copy, Debug)]
pub struct Places {
    requests_max: usize,
    /// Further places, only for requests that wait.
    extra: usize,
    bytes_max: usize,
}

impl Places {
    /// A `requests_max` counts every request, and so does `bytes_max`. The default has extra slots for stalled
    /// requests.
    #[must_use]
    pub fn new(requests_max: Option<usize>, bytes_max: usize) -> Places {
        let extra = if requests_max.is_some() { 0 } else { CLIENT_WAITING_REQUESTS_DEFAULT };
        Places { requests_max: requests_max.unwrap_or(CLIENT_REQUESTS_DEFAULT), extra, bytes_max }
    }

    /// Whether there is no room for another request. `waiting` is how many of the `requests` in flight are stalled, and
    /// `bytes` includes the new request.
    #[must_use]
    pub fn is_full(self, requests: usize, waiting: usize, bytes: usize) -> bool {
        requests.saturating_sub(waiting.min(self.extra)) >= self.requests_max
            || (requests > 0 && bytes > self.bytes_max)
    }

    /// Whether a request that would stall has to be held back, given the time left until its deadline.
    #[must_use]
    pub fn must_yield(self, waiting: Taken, micros_left: u64) -> bool {
        let share = self.share();
        (waiting.requests >= share.requests || waiting.bytes > share.bytes) && micros_left > CLIENT_LAST_CHANCE_MICROS
    }

    /// Whether waiting requests have half of their share. The other half is kept for those that cannot end early.
    pub(super) fn is_share_short(self, waiting: Taken) -> bool {
        let share = self.share();
        waiting.requests >= share.requests.div_ceil(2) || waiting.bytes > share.bytes / 2
    }

    /// What waiting requests may take.
    fn share(self) -> Taken {
        Taken { requests: self.extra + self.requests_max.div_ceil(2), bytes: self.bytes_max / 2 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_in_flight_limit_excludes_stalled_requests() {
        let [default, set] = [None, Some(1_024)].map(|limit| Places::new(limit, 100));
        assert!(set.is_full(1_024, 500, 0) && !set.is_full(1_023, 500, 0));
        assert!(default.is_full(1_524, 500, 0) && !default.is_full(1_523, 500, 0));
        assert!(default.is_full(1_024 + CLIENT_WAITING_REQUESTS_DEFAULT, usize::MAX, 0));
        assert!(default.is_full(1, 1, 101) && !default.is_full(1, 1, 100) && !default.is_full(0, 0, 101));
    }

    #[test]
    fn a_request_yields_once_half_of_the_slots_or_bytes_are_taken_unless_its_deadline_is_near() {
        let must_yield = |requests, bytes, left| Places::new(Some(8), 100).must_yield(Taken { requests, bytes }, left);
        let early = CLIENT_LAST_CHANCE_MICROS + 1;
        assert!(must_yield(4, 0, early) && must_yield(1, 51, early));
        assert!(!must_yield(3, 50, early) && !must_yield(8, 100, CLIENT_LAST_CHANCE_MICROS));
    }

    #[test]
    fn capacity_for_stalled_requests_counts_as_low_at_a_quarter_of_the_slots_or_bytes() {
        let is_short = |requests, bytes| Places::new(Some(8), 100).is_share_short(Taken { requests, bytes });
        assert!(is_short(2, 0) && is_short(1, 26) && !is_short(1, 25));
    }
}
