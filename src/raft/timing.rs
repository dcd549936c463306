//! The timeouts of a group. They grow with the round-trip time and the fsync time, so that slow is not taken for dead.
//! Only availability depends on them: there are no leases.

use dkc_mutant::mutant;
use dkc_types::limits::{DISK_STALL_MICROS_MAX, RAFT_ELECTION_MICROS, RAFT_HEARTBEAT_MICROS, RAFT_IDLE_FACTOR};

/// The fsyncs of an election. Candidate and voter each wait for the write in progress, and then for their own.
const ELECTION_SYNCS: u64 = 4;
/// How many read rounds may begin within one round trip.
const READ_ROUNDS_PER_ROUND_TRIP: u64 = 16;
/// The shortest time between two read rounds that overlap. On a local network a round ends sooner, so reads share it.
const READ_PAUSE_MICROS_MIN: u64 = 1_000;
/// How long the bytes in flight may queue in front of a slow link.
const QUEUE_MICROS_TARGET: u64 = 200_000;
/// A round trip that takes this long, with its fsync, noticeably delays a failover.
const SLOW_ROUND_MICROS_MIN: u64 = 20_000;

/// The times from which all timeouts of a group follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Time from one heartbeat to the next.
    pub heartbeat_micros: u64,
    /// The election timeout. A follower without contact to a leader campaigns after a random time between this and
    /// twice this; after failed elections it waits longer.
    pub election_micros: u64,
    /// The round-trip time to the farthest peer.
    pub round_trip_micros: u64,
    /// The duration of a log write with its fsync.
    pub sync_micros: u64,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing::for_round_trip(0)
    }
}

impl Timing {
    /// The timing for a network. TCP needs up to two more round trips to repair a lost heartbeat.
    #[must_use]
    pub fn for_round_trip(round_trip_micros: u64) -> Timing {
        let election_micros = match mutant!("timeouts-fit-only-a-local-network") {
            true => 3 * RAFT_HEARTBEAT_MICROS,
            false => RAFT_ELECTION_MICROS + 2 * round_trip_micros,
        };
        Timing { heartbeat_micros: RAFT_HEARTBEAT_MICROS, election_micros, round_trip_micros, sync_micros: 0 }
    }

    /// How long a leader leads without replies from a quorum. Followers that can do better replace it sooner.
    #[must_use]
    pub fn quorum_micros(self) -> u64 {
        if mutant!("timeouts-fit-only-a-local-network") { self.election_micros } else { self.election_micros * 5 / 2 }
    }

    /// How long an election or a leadership transfer may take.
    #[must_use]
    pub fn campaign_micros(self) -> u64 {
        self.election_micros + ELECTION_SYNCS * self.sync_micros
    }

    /// How long it may take until a lost leader has a successor that has committed an entry, with one failed election.
    #[must_use]
    pub fn failover_micros(self) -> u64 {
        2 * self.election_micros + 3 * self.campaign_micros()
    }

    /// The heartbeat interval of an idle group.
    pub(super) fn idle_heartbeat_micros(self) -> u64 {
        self.heartbeat_micros * RAFT_IDLE_FACTOR
    }

    /// The time from one read round to the next, while the first is in flight.
    pub(super) fn read_pause_micros(self) -> u64 {
        (self.round_trip_micros / READ_ROUNDS_PER_ROUND_TRIP).max(READ_PAUSE_MICROS_MIN)
    }

    /// The time within which the bytes in flight should be acknowledged.
    pub(super) fn delivery_micros(self) -> u64 {
        QUEUE_MICROS_TARGET + 2 * (self.round_trip_micros + self.sync_micros)
    }

    /// Whether clients notice one more round of messages and fsyncs.
    pub(super) fn has_slow_rounds(self) -> bool {
        self.round_trip_micros + self.sync_micros >= SLOW_ROUND_MICROS_MIN
    }

    /// How much longer the election of a leadership transfer may take. It has no rival, so a late vote waits for a
    /// disk. Where rounds are fast, a second election costs less than this wait does after a crash.
    pub(super) fn transfer_extension_micros(self) -> u64 {
        if self.has_slow_rounds() { DISK_STALL_MICROS_MAX } else { 0 }
    }

    /// The number of heartbeat intervals that cover a time.
    pub(super) fn intervals(self, micros: u64) -> u32 {
        micros.div_ceil(self.heartbeat_micros) as u32
    }
}
