//! How a store learns that the cluster's clock has jumped, also across a restart. [`dkc_types::held_back`] says what
//! follows.
//!
//! A store that finds a time by itself compares it with its last one. That is a store of a single server, or a
//! controller that follows the median. A store that takes its time from another store takes the jumps with it. So a node
//! that was down or paused does not mistake its own absence for a jump, and a new node learns of earlier jumps.
//! After all nodes have restarted, the controller goes by the latest record among the nodes that reply to it.
//!
//! A single server has only one clock to start with, so it also holds back what has expired during a downtime. A
//! cluster believes a downtime of ordinary length, because most of its clocks agree on it.

use crate::store::meta::cluster_view::ClusterView;
use dkc_mutant::mutant;
use dkc_types::clock::WallClock;
use dkc_types::held_back::{ClockRecord, DOWNTIME_MILLIS_MAX, Jumps};
use dkc_types::ids::Micros;
use dkc_types::limits::{CLOCK_SKEW_MICROS_MAX, CLOCK_STEADY_MICROS, HOLD_TTL_SECONDS_MAX};

/// How often the time is saved.
const SAVE_MICROS: u64 = 5 * 60 * 1_000_000;
/// A single server believes a downtime of up to this length.
const RESTART_MICROS_MAX: u64 = CLOCK_STEADY_MICROS;
/// A hold may have been reserved by a clock that was this far ahead, without being shortened.
pub(super) const HOLD_SKEW_SECONDS: u64 = 60;

const _: () = assert!(2 * SAVE_MICROS < RESTART_MICROS_MAX);

/// The jumps of the cluster's clock.
#[derive(Default)]
pub(super) struct JumpTracker {
    pub(super) jumps: Jumps,
    /// The cluster's clock when this store last knew it.
    last: Option<WallClock>,
    /// How long the machine has slept, as far as `last` does not show it yet.
    slept_micros: u64,
    /// The latest record from before the start, until the store has a time.
    pub(super) restored: Option<ClockRecord>,
    /// The clock has gone back further than it had jumped ahead, so it may be behind. Until this moment, holds from
    /// before that may rightly be live.
    pub(super) spares_holds_until: Micros,
    /// The last record that was taken, and when.
    saved: Option<(Micros, ClockRecord)>,
}

impl JumpTracker {
    /// Takes a record that this node or another one has saved. It only matters for the first time.
    pub(super) fn restore(&mut self, record: ClockRecord) {
        if self.last.is_none() && self.restored.as_ref().is_none_or(|known| known.time < record.time) {
            self.restored = Some(record);
        }
    }

    pub(super) fn note_sleep(&mut self, micros: u64) {
        self.slept_micros = self.slept_micros.saturating_add(micros);
    }

    /// Whether this is the store's first time, or a step from its last one.
    pub(super) fn is_new(&self, clock: WallClock) -> bool {
        self.last.is_none_or(|last| clock.micros_ahead_of(last).unsigned_abs() > CLOCK_SKEW_MICROS_MAX)
    }

    /// Takes a new clock. Returns how far it is ahead of the last one, and whether a downtime explains that.
    fn replace_clock(&mut self, now: Micros, clock: WallClock) -> (i64, bool) {
        let mut micros = self.last.replace(clock).map_or(0, |last| clock.micros_ahead_of(last));
        let slept_micros = self.slept_micros.min(micros.max(0).unsigned_abs());
        self.slept_micros -= slept_micros;
        let mut was_down = slept_micros > 0 && micros.abs_diff(slept_micros as i64) <= CLOCK_SKEW_MICROS_MAX;
        if let Some(record) = self.restored.take().filter(|_| !mutant!("jumps-forgotten-at-a-restart")) {
            self.jumps = record.jumps;
            micros = clock.micros_ahead_of(WallClock::showing(now, record.time.0.saturating_mul(1_000)));
            was_down = true;
        }

        let explained_millis = self.jumps.widest().delay_millis.saturating_add(HOLD_SKEW_SECONDS * 1_000);
        if micros < 0 && micros.unsigned_abs() / 1_000 > explained_millis {
            self.spares_holds_until = now.plus(u64::from(HOLD_TTL_SECONDS_MAX) * 1_000_000);
        }
        (micros, was_down)
    }

    /// The store has found the time by itself.
    pub(super) fn note_time(&mut self, now: Micros, clock: WallClock, cluster: &ClusterView) {
        let (micros, was_down) = self.replace_clock(now, clock);
        let believed_micros = if cluster.is_single_server() { RESTART_MICROS_MAX } else { DOWNTIME_MILLIS_MAX * 1_000 };
        let is_believed = was_down && (0..=believed_micros as i64).contains(&micros);
        if micros.unsigned_abs() > CLOCK_SKEW_MICROS_MAX && !is_believed {
            let note = if was_down { Jumps::note_downtime } else { Jumps::note_jump };
            note(&mut self.jumps, clock.millis(now), micros / 1_000);
        }
        self.advance(now, clock, cluster);
    }

    /// The store has taken the time from a store with these jumps.
    pub(super) fn adopt(&mut self, now: Micros, clock: WallClock, jumps: &Jumps) {
        self.replace_clock(now, clock);
        if !mutant!("jumps-not-passed-on") {
            self.jumps.clone_from(jumps);
        }
        self.jumps.advance(clock.millis(now));
    }

    /// Forgets the jumps that hold nothing back any more.
    pub(super) fn advance(&mut self, now: Micros, clock: WallClock, cluster: &ClusterView) {
        if self.jumps.is_empty() {
            return;
        }
        self.jumps.advance(clock.millis(now));
        if !cluster.is_single_server() {
            self.jumps.forget_downtimes();
        }
    }

    /// Returns the record if it is due to be saved: at first, when the jumps have changed, and at intervals.
    pub(super) fn take_record(&mut self, now: Micros, clock: WallClock) -> Option<ClockRecord> {
        let record = ClockRecord { time: clock.millis(now), jumps: self.jumps.clone() };
        let is_current = |(at, saved): &(Micros, ClockRecord)| {
            now < at.plus(SAVE_MICROS) && saved.jumps == record.jumps && saved.time <= record.time
        };
        if self.saved.as_ref().is_some_and(is_current) {
            return None;
        }
        self.saved = Some((now, record.clone()));
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::fixtures::view_of;

    const MINUTE: u64 = 60_000_000;
    const DAY: u64 = 1_440 * MINUTE;

    fn clock(micros_ahead: u64) -> WallClock {
        WallClock::showing(Micros(0), 20_000 * DAY + micros_ahead)
    }

    /// The longest delay, and how much of it no downtime explains, in minutes.
    fn minutes(tracker: &JumpTracker) -> (u64, u64) {
        (tracker.jumps.widest().delay_millis * 1_000 / MINUTE, tracker.jumps.unexplained_millis() * 1_000 / MINUTE)
    }

    /// Stops at one time, and starts at another.
    fn restart(tracker: &mut JumpTracker, nodes: u64, from: u64, to: u64) -> (u64, u64) {
        *tracker = JumpTracker { restored: tracker.take_record(Micros(0), clock(from)), ..JumpTracker::default() };
        tracker.note_time(Micros(0), clock(to), &view_of(nodes));
        minutes(tracker)
    }

    #[test]
    fn a_single_server_holds_back_what_expired_in_a_long_stop() {
        let mut tracker = JumpTracker::default();
        assert_eq!(restart(&mut tracker, 1, 0, 15 * MINUTE), (0, 0));
        assert_eq!(restart(&mut tracker, 1, 0, DAY), (1_440, 0));
        assert_eq!(restart(&mut tracker, 1, DAY, DAY + MINUTE), (1_440, 0), "the jump is saved");
        assert_eq!(restart(&mut tracker, 1, DAY, 0), (0, 0), "the clock was corrected");
        assert_eq!(restart(&mut tracker, 1, 0, 36 * DAY), (51_840, 51_840));
        assert_eq!(restart(&mut tracker, 1, 36 * DAY, 2 * DAY), (2_880, 0), "it was corrected over a weekend");
    }

    #[test]
    fn a_cluster_believes_a_stop_of_up_to_35_days() {
        let mut tracker = JumpTracker::default();
        assert_eq!(restart(&mut tracker, 3, 0, 34 * DAY), (0, 0));
        assert_eq!(restart(&mut tracker, 3, 0, 36 * DAY), (51_840, 51_840));
        assert_eq!(restart(&mut tracker, 3, 36 * DAY, 37 * DAY), (51_840, 51_840));
        assert_eq!(restart(&mut tracker, 3, 37 * DAY, 3 * DAY), (0, 0));
    }

    #[test]
    fn a_sleep_is_a_downtime_and_a_step_of_the_same_length_is_not() {
        for (nodes, slept, expected) in [(1, DAY, (1_440, 0)), (3, DAY, (0, 0)), (3, MINUTE, (1_440, 1_440))] {
            let mut tracker = JumpTracker::default();
            tracker.note_time(Micros(0), clock(0), &view_of(nodes));
            tracker.note_sleep(slept);
            tracker.note_time(Micros(0), clock(DAY), &view_of(nodes));
            assert_eq!(minutes(&tracker), expected);
            tracker.note_time(Micros(0), clock(2 * DAY), &view_of(nodes));
            assert_eq!(minutes(&tracker), (expected.0 + 1_440, expected.1 + 1_440));
        }
    }

    #[test]
    fn the_record_is_saved_at_first_after_a_jump_and_every_five_minutes() {
        let mut tracker = JumpTracker::default();
        let readings = [(0, DAY), (1, DAY), (2, 2 * DAY), (6, 2 * DAY), (7, 2 * DAY), (8, DAY), (9, 0)];
        let is_saved = readings.map(|(minute, ahead)| {
            tracker.note_time(Micros(minute * MINUTE), clock(ahead), &view_of(1));
            tracker.take_record(Micros(minute * MINUTE), clock(ahead)).is_some()
        });
        assert_eq!(is_saved, [true, false, true, false, true, true, true]);
    }
}
