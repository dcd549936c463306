//! Which time may be used for what: log entries, deadlines, and the deletion of periods and event ids.

use super::confirmation::Verdict;
use super::jumps::HOLD_SKEW_SECONDS;
use super::{ClusterClock, Search, Synchronization};
use crate::store::meta::cluster_view::ClusterView;
use dkc_mutant::mutant;
use dkc_types::clock::WallClock;
use dkc_types::cluster::since;
use dkc_types::held_back::{Jump, Jumps};
use dkc_types::ids::{Micros, StoreId, UnixMillis, UnixSeconds};
use dkc_types::limits::{CLOCK_SKEW_MICROS_MAX, HOLD_TTL_SECONDS_MAX};
use dkc_types::namespace::Periods;

/// A store warns once it has had no time for this number of poll intervals.
const SEARCH_POLLS_MAX: u64 = 2;

/// The cluster's clock at one moment.
#[derive(Clone, Copy)]
pub(crate) struct ClusterTime<'a> {
    /// The monotonic clock.
    pub(crate) now: Micros,
    pub(crate) cluster: &'a ClusterView,
    pub(super) clock: &'a ClusterClock,
}

impl<'a> ClusterTime<'a> {
    /// The cluster's clock. `None` while this store does not know it.
    pub(crate) fn clock(self) -> Option<WallClock> {
        if mutant!("every-node-has-its-own-time") {
            return self.clock.own;
        }
        let fallback = if mutant!("own-clock-used-after-a-start") { self.clock.own } else { None };
        self.clock.synchronized().or(fallback)
    }

    /// The clock of this node, which may be wrong.
    pub(crate) fn own_clock(self) -> Option<WallClock> {
        self.clock.own
    }

    /// The time for new log entries, if it is known.
    pub(crate) fn entry_time(self) -> Option<UnixSeconds> {
        Some(self.clock()?.seconds(self.now))
    }

    /// The time by which keys expire, if it is known.
    pub(crate) fn entry_millis(self) -> Option<UnixMillis> {
        let fallback = || if mutant!("keys-expire-by-the-own-clock") { self.own_clock() } else { None };
        Some(self.clock().or_else(fallback)?.millis(self.now))
    }

    /// The time by which periods of this kind may be deleted. `None` until the clock has run without a step for
    /// `CLOCK_STEADY_MICROS`, or for as long as such periods are kept: then all from before the step have expired by any
    /// clock.
    pub(crate) fn retention_time(self, periods: Periods) -> Option<UnixSeconds> {
        let kept_micros = (u64::from(periods.kept) + 1).saturating_mul(u64::from(periods.seconds) * 1_000_000);
        self.trusted_time(if mutant!("new-time-deletes") { 0 } else { kept_micros })
    }

    /// The same for event ids with at most this TTL.
    pub(crate) fn id_sweep_time(self, ttl_seconds: u32) -> Option<UnixSeconds> {
        self.trusted_time(if mutant!("ids-swept-by-a-new-time") { 0 } else { u64::from(ttl_seconds) * 1_000_000 })
    }

    /// The jumps that hold data back. Empty without a time, because reads could not tell which keys they hide.
    pub(crate) fn jumps(self) -> &'a Jumps {
        if self.clock.synchronized().is_some() { &self.clock.tracker.jumps } else { Jumps::NONE }
    }

    /// The same for event ids.
    pub(crate) fn id_jump(self) -> Jump {
        if mutant!("ids-not-held") { Jump::default() } else { self.jumps().widest() }
    }

    /// The latest deadline that a hold can have by a clock that is steady. A later one is from a wrong clock.
    pub(crate) fn latest_hold_deadline(self) -> Option<UnixSeconds> {
        let time = self.trusted_time(u64::MAX).filter(|_| self.clock.tracker.spares_holds_until <= self.now)?;
        Some(UnixSeconds(time.0 + u64::from(HOLD_TTL_SECONDS_MAX) + HOLD_SKEW_SECONDS))
    }

    fn trusted_time(self, kept_micros: u64) -> Option<UnixSeconds> {
        let is_steady = self.clock.steady_micros(self.now) >= kept_micros.min(self.clock.steady_micros_min);
        let clock = self.clock.synchronized()?;
        is_steady.then(|| clock.seconds(self.now))
    }

    /// Whether a single server must pause background expiry, because its clock has jumped and not been steady since.
    /// That protects the keys that are not held back. It assumes a jump before its start if a key is overdue by more
    /// than `CLOCK_STEADY_MICROS`.
    pub(crate) fn pauses_expiry(self, overdue_millis: impl FnOnce() -> u64) -> bool {
        let steady_micros_min = self.clock.steady_micros_min;
        self.cluster.is_single_server()
            && self.clock.steady_micros(self.now) < steady_micros_min
            && (self.clock.has_jumped || overdue_millis() > steady_micros_min / 1_000)
            && !mutant!("sweeps-right-after-a-jump")
    }

    /// How far the clock of this node is ahead of the cluster's, in microseconds. `None` while the cluster's is not
    /// known.
    pub(crate) fn offset_micros(self) -> Option<i64> {
        Some(self.clock.own?.micros_ahead_of(self.clock()?))
    }

    /// A warning about the time of this node. Only its first store reports it.
    pub(crate) fn warning(self) -> Option<String> {
        if self.cluster.here.store != StoreId(0) {
            return None;
        }
        if let Synchronization::Searching(Search { began: Some(began), .. }) = self.clock.state {
            // Elections need no clock. So without a controller, the clocks are not the cause.
            let text = if self.cluster.controller.is_none() {
                "this node has not reached a majority since it started, so the cluster's time is not known here: start \
                 the other nodes and check the peer ports"
            } else {
                "the cluster's time is not known here, so requests about periods, windows and keys with a TTL are \
                 refused; most nodes must be reachable, and their clocks must agree: start the missing nodes, and \
                 check NTP"
            };
            return (since(self.now, began) > SEARCH_POLLS_MAX * self.cluster.poll_micros).then(|| text.into());
        }

        let is_controller = self.cluster.controller.is_some_and(|(_, at)| at == self.cluster.here);
        if is_controller && self.clock.confirmation.verdict() == Verdict::Disputed {
            let text = "the nodes disagree about the cluster's time, and too few are reachable to tell which is correct; \
                        a machine may have been paused: start the missing nodes, and check NTP";
            return Some(text.into());
        }

        let offset = self.offset_micros().filter(|micros| micros.unsigned_abs() > CLOCK_SKEW_MICROS_MAX)?;
        let seconds = offset.unsigned_abs() / 1_000_000;
        let side = if offset > 0 { "ahead of" } else { "behind" };
        Some(format!(
            "clock skew: this node's clock is {seconds} s {side} the cluster's, which is used instead; check NTP"
        ))
    }
}
