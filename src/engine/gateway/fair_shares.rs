//! How much a connection may have in flight and be light (`classes.rs`).
//!
//! The share is counted in keys. With few busy connections it is [`LIGHT_KEYS_MAX`], which is enough for hundreds of
//! callers that share one client. With many it shrinks, but never below a few keys.

use dkc_types::limits::{LIGHT_KEYS_MAX, LIGHT_KEYS_MIN};

/// Up to this many busy connections get the largest share.
const FULL_SHARES: u32 = 8;

/// The fair shares of the connections of one gateway.
pub(crate) struct FairShares {
    /// The largest share.
    pub(super) keys_max: u32,
    /// Connections with requests in flight.
    busy_connections: u32,
}

impl Default for FairShares {
    fn default() -> FairShares {
        FairShares { keys_max: LIGHT_KEYS_MAX, busy_connections: 0 }
    }
}

impl FairShares {
    /// Adds a request to the weight that its connection has in flight. Returns whether that exceeds the share.
    #[inline]
    pub(crate) fn add(&mut self, in_flight: &mut u32, weight: u32) -> bool {
        self.busy_connections += u32::from(*in_flight == 0);
        *in_flight += weight;
        let is_above_share = || *in_flight > self.keys_max * FULL_SHARES / self.busy_connections.max(FULL_SHARES);
        *in_flight > (self.keys_max / (LIGHT_KEYS_MAX / LIGHT_KEYS_MIN)).max(1) && is_above_share()
    }

    /// Requests of this weight are no longer in flight.
    #[inline]
    pub(crate) fn remove(&mut self, in_flight: &mut u32, weight: u32) {
        *in_flight -= weight;
        self.busy_connections -= u32::from(weight > 0 && *in_flight == 0);
    }
}
