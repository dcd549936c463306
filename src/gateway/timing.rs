//! The gateway's waits that depend on the network.

use crate::types::limits::{LEADER_WAIT_MICROS_MAX, RAFT_ELECTION_MICROS, REQUEST_WAIT_MICROS_MAX};

/// A request waits this many election timeouts for a leader.
const LEADER_WAIT_ELECTIONS: u64 = 5;
/// Upper limit of that wait. A part must be refused before its request times out as `Unknown`.
const LEADER_WAIT_MICROS_CEILING: u64 = REQUEST_WAIT_MICROS_MAX / 5 * 4;

/// The round trip to the farthest peer, and the election timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    pub(super) round_trip_micros: u64,
    pub(super) election_micros: u64,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing { round_trip_micros: 0, election_micros: RAFT_ELECTION_MICROS }
    }
}

impl Timing {
    /// The network's share of a write's latency: one round trip to the leader, and one to its followers.
    #[inline]
    pub(super) fn transit_micros(self) -> u64 {
        2 * self.round_trip_micros
    }

    /// How long a request waits for a leader.
    pub(super) fn leader_wait_micros(self) -> u64 {
        (LEADER_WAIT_ELECTIONS * self.election_micros).clamp(LEADER_WAIT_MICROS_MAX, LEADER_WAIT_MICROS_CEILING)
    }
}
