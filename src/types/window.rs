//! A congestion window that follows the queueing delay, as in LEDBAT (RFC 6817). Gateways and clients have one for
//! writes.
//!
//! Without any delay, a window that is in use doubles in each round trip. It grows more slowly as the delay nears the
//! target, and above the target it shrinks. So it settles at the bytes that the cluster handles in a round trip plus
//! the target.

/// The largest window, bytes.
const WINDOW_BYTES_MAX: usize = 64 << 20;

/// A request counts at least one key for this many bytes. So light batches hold at most 48 KiB, which is below the
/// write queue's limit for light writes.
const BYTES_PER_KEY: usize = 96;

/// What a request counts against the fair share of its connection, in keys. Above its share it is bulk.
#[inline]
#[doc(hidden)]
pub fn weight_of(keys: u32, payload_bytes: usize) -> u32 {
    keys.max(1).max((payload_bytes / BYTES_PER_KEY) as u32)
}

/// Bytes in flight, and their limit.
#[derive(Debug)]
#[doc(hidden)]
pub struct CongestionWindow {
    bytes_min: usize,
    target_micros: u64,
    limit_bytes: usize,
    used_bytes: usize,
    /// The bytes in flight when the newest request had started.
    flight_bytes: usize,
}

impl CongestionWindow {
    /// A window that begins at its smallest size.
    #[doc(hidden)]
    pub fn new(bytes_min: usize, target_micros: u64) -> CongestionWindow {
        CongestionWindow { bytes_min, target_micros, limit_bytes: bytes_min, used_bytes: 0, flight_bytes: 0 }
    }

    /// Whether another request may start, whatever its size.
    #[inline]
    #[doc(hidden)]
    pub fn has_room(&self) -> bool {
        self.used_bytes < self.limit_bytes
    }

    /// Whether enough is in flight for delays to say something about the limit.
    #[inline]
    #[doc(hidden)]
    pub fn is_busy(&self) -> bool {
        self.used_bytes >= self.limit_bytes / 4
    }

    #[inline]
    #[doc(hidden)]
    pub fn acquire(&mut self, bytes: usize) {
        self.used_bytes += bytes;
        self.flight_bytes = self.used_bytes;
    }

    #[inline]
    #[doc(hidden)]
    pub fn release(&mut self, bytes: usize) {
        self.used_bytes -= bytes;
    }

    /// Adapts the limit to a request's latency, of which `transit_micros` are no queueing delay. Call it before the
    /// request's bytes are released.
    #[inline]
    #[doc(hidden)]
    pub fn adapt(&mut self, bytes: usize, latency_micros: u64, transit_micros: u64) {
        let delay = latency_micros.saturating_sub(transit_micros);
        let target = self.target_micros;
        let share = |part: u64, whole: u64| (bytes as u64 * part / whole) as usize;
        if delay > target {
            let excess = bytes - share(target + transit_micros, latency_micros);
            self.limit_bytes = self.limit_bytes.saturating_sub(excess).max(self.bytes_min);
        } else if self.is_busy() && self.delay_when_full(delay) <= target {
            // Once a queue builds up, long round trips need smaller steps, or the window would oscillate.
            let gain = share(target - delay, if delay < target / 4 { target } else { target + transit_micros });
            self.limit_bytes = (self.limit_bytes + gain).min(WINDOW_BYTES_MAX);
        }
    }

    /// The delay that a burst would cause by filling the window. A window that is partly used must not grow beyond the
    /// target.
    fn delay_when_full(&self, delay_micros: u64) -> u64 {
        delay_micros * self.limit_bytes as u64 / self.flight_bytes.max(1) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::CongestionWindow;

    /// The cluster handles a byte in each microsecond, so a full window of 100,000 bytes meets the target.
    #[test]
    fn a_partly_used_window_grows_only_as_far_as_the_target_allows() {
        for offered in [40, 80, 1_000] {
            let mut window = CongestionWindow::new(10_000, 100_000);
            for _ in 0..10_000 {
                while window.has_room() && window.used_bytes < offered * 1_000 {
                    window.acquire(1_000);
                }
                window.adapt(1_000, window.used_bytes as u64, 0);
                window.release(1_000);
            }
            assert!((98_000..=102_000).contains(&window.limit_bytes), "{offered} requests: {window:?}");
        }
    }
}
