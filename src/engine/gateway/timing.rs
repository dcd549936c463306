//! The gateway's waits that depend on network and disks.

use dkc_types::limits::{LEADER_WAIT_MICROS_MAX, PART_WAIT_MICROS_MAX, RAFT_ELECTION_MICROS};

/// Syncs up to this time count as queueing delay, because large writes make them longer. Slower syncs count less and
/// less, and not at all from three times this time on: no window would shorten them.
const FAST_SYNC_MICROS_MAX: u64 = 60_000;
/// A request waits this many election timeouts for a leader.
const LEADER_WAIT_ELECTIONS: u64 = 5;

/// The latencies that the gateway's store has measured.
#[derive(Clone, Copy, Debug)]
pub struct GatewayTiming {
    /// The round trip to the farthest peer.
    pub round_trip_micros: u64,
    /// The duration of a log write with its fsync.
    pub sync_micros: u64,
    /// How long an election may take.
    pub election_micros: u64,
}

impl Default for GatewayTiming {
    fn default() -> GatewayTiming {
        GatewayTiming { round_trip_micros: 0, sync_micros: 0, election_micros: RAFT_ELECTION_MICROS }
    }
}

impl GatewayTiming {
    /// The share of a write's latency that is not queueing delay: a round trip to the leader, one to its followers, and
    /// two slow syncs.
    #[inline]
    pub(super) fn transit_micros(self) -> u64 {
        let syncs = (3 * self.sync_micros.saturating_sub(FAST_SYNC_MICROS_MAX)).min(2 * self.sync_micros);
        2 * self.round_trip_micros + syncs
    }

    /// How long a request waits for a leader.
    pub(super) fn leader_wait_micros(self) -> u64 {
        (LEADER_WAIT_ELECTIONS * self.election_micros).clamp(LEADER_WAIT_MICROS_MAX, PART_WAIT_MICROS_MAX)
    }
}
