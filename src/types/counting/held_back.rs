//! How deletions are delayed after the cluster's clock has jumped ahead.
//!
//! Nobody can tell at once whether the new time is wrong. So whatever has expired because of the jump is *held back*
//! until it has also expired by the old clock, which runs on with the monotonic clock. If the jump is undone, it is all
//! still there, unless writes have needed its memory (`store/counting/held_back.rs`).
//!
//! ```text
//!            old time                    new time = until
//! ──────────────┼───────────── delay ──────────┼──────────────────────► deadlines
//!               └── deleted `delay` later ─────┴── deleted on time ──
//! ```

use crate::ids::UnixMillis;
use crate::limits::CLOCK_SKEW_MICROS_MAX;

/// With more jumps, the two oldest become one that covers both.
const JUMPS_MAX: usize = 8;
/// If the clock is this much later after a shutdown or a sleep, it is more likely wrong.
pub const DOWNTIME_MILLIS_MAX: u64 = 35 * 86_400_000;

/// One jump of the clock. The default holds nothing back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Jump {
    /// The time right after the jump. Later deadlines are not held back.
    pub until: UnixMillis,
    /// How far the clock is ahead of the clock from before the jump.
    pub delay_millis: u64,
    /// Whether a shutdown or a sleep of ordinary length explains it.
    pub is_downtime: bool,
}

/// What can be held back, in the order in which it is freed for writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HeldBackKind {
    /// Keys with a deadline.
    Keys,
    /// Event ids.
    Ids,
    /// The tables of periods.
    Periods,
}

impl Jump {
    /// When something with this deadline may be deleted.
    #[must_use]
    pub fn release_time(self, deadline: UnixMillis) -> UnixMillis {
        if deadline <= self.until { UnixMillis(deadline.0.saturating_add(self.delay_millis)) } else { deadline }
    }
}

/// The jumps that still hold data back, oldest first. The oldest has the longest delay, and the newest the latest end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Jumps(Vec<Jump>);

impl Jumps {
    /// No jumps.
    pub const NONE: &Jumps = &Jumps(Vec::new());

    /// Whether nothing is held back.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The jumps, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Jump> {
        self.0.iter().copied()
    }

    /// No later deadline is held back. It is never in the future, so whatever is held back has expired.
    #[inline]
    #[must_use]
    pub fn until(&self) -> UnixMillis {
        self.0.last().map_or(UnixMillis(0), |jump| jump.until)
    }

    /// One jump that covers all.
    #[must_use]
    pub fn widest(&self) -> Jump {
        let delay_millis = self.0.first().map_or(0, |jump| jump.delay_millis);
        Jump { until: self.until(), delay_millis, is_downtime: false }
    }

    /// How far the clock has moved in one jump. Its delay includes the later jumps.
    fn length_millis(&self, at: usize) -> u64 {
        self.0[at].delay_millis.saturating_sub(self.0.get(at + 1).map_or(0, |next| next.delay_millis))
    }

    /// The length of the jumps that no downtime explains.
    #[must_use]
    pub fn unexplained_millis(&self) -> u64 {
        let unexplained = (0..self.0.len()).filter(|at| !self.0[*at].is_downtime);
        unexplained.map(|at| self.length_millis(at)).fold(0, u64::saturating_add)
    }

    /// When something with this deadline may be deleted.
    #[inline]
    #[must_use]
    pub fn release_time(&self, deadline: UnixMillis) -> UnixMillis {
        self.0.iter().find(|jump| deadline <= jump.until).map_or(deadline, |jump| jump.release_time(deadline))
    }

    /// The clock has jumped to `now`, ahead or back. A jump back ends the jumps that it undoes.
    pub fn note_jump(&mut self, now: UnixMillis, millis_ahead: i64) {
        self.shift(now, millis_ahead, false);
    }

    /// The clock shows `now` after a shutdown or a sleep, which is this much later or earlier than before.
    pub fn note_downtime(&mut self, now: UnixMillis, millis_ahead: i64) {
        let length = millis_ahead.unsigned_abs();
        self.shift(now, millis_ahead, length < DOWNTIME_MILLIS_MAX);
        if millis_ahead < 0 {
            // The clock was corrected meanwhile. What remains of a jump is the length of the downtime.
            let remains = self.0.iter_mut().filter(|jump| jump.delay_millis < length.min(DOWNTIME_MILLIS_MAX));
            remains.for_each(|jump| jump.is_downtime = true);
        }
    }

    fn shift(&mut self, now: UnixMillis, millis_ahead: i64, is_downtime: bool) {
        if millis_ahead > 0 {
            self.0.push(Jump { until: now, delay_millis: 0, is_downtime });
        }
        self.0.iter_mut().for_each(|jump| jump.delay_millis = jump.delay_millis.saturating_add_signed(millis_ahead));
        self.0.retain(|jump| jump.delay_millis >= CLOCK_SKEW_MICROS_MAX / 1_000);
        while self.0.len() > JUMPS_MAX {
            let longer = usize::from(self.length_millis(1) > self.length_millis(0));
            self.0[0].is_downtime = self.0[longer].is_downtime;
            self.0[0].until = self.0.remove(1).until;
        }
    }

    /// Forgets the jumps that a downtime explains.
    pub fn forget_downtimes(&mut self) {
        self.0.retain(|jump| !jump.is_downtime);
    }

    /// The clock shows `now`. A jump is forgotten when the old clock has reached the new time.
    pub fn advance(&mut self, now: UnixMillis) {
        self.0.iter_mut().for_each(|jump| jump.until = jump.until.min(now));
        self.0.retain(|jump| now <= jump.release_time(jump.until));
    }
}

impl FromIterator<Jump> for Jumps {
    fn from_iter<I: IntoIterator<Item = Jump>>(jumps: I) -> Jumps {
        Jumps(jumps.into_iter().collect())
    }
}

/// What a node saves about the cluster's clock, so that it notices a jump across a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockRecord {
    /// What the clock showed. The server may have run for some minutes longer.
    pub time: UnixMillis,
    /// The jumps at that time.
    pub jumps: Jumps,
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn step(jumps: &mut Jumps, from: u64, to: u64) {
        jumps.note_jump(UnixMillis(to * HOUR), (to as i64 - from as i64) * HOUR as i64);
        jumps.advance(UnixMillis(to * HOUR));
    }

    fn release_hours<const N: usize>(jumps: &Jumps, deadlines: [u64; N]) -> [u64; N] {
        deadlines.map(|hour| jumps.release_time(UnixMillis(hour * HOUR)).0 / HOUR)
    }

    #[test]
    fn each_deadline_is_delayed_by_the_jump_that_passed_it_and_all_later_ones() {
        let mut jumps = Jumps::default();
        step(&mut jumps, 100, 200);
        assert_eq!(release_hours(&jumps, [101, 200, 201]), [201, 300, 201]);
        step(&mut jumps, 210, 215);
        assert_eq!(release_hours(&jumps, [150, 212, 216]), [255, 217, 216]);

        step(&mut jumps, 216, 211);
        assert_eq!(release_hours(&jumps, [150, 212]), [250, 212], "the second jump is undone");
        step(&mut jumps, 211, 160);
        assert_eq!(release_hours(&jumps, [150, 161]), [199, 161], "the first one only in part");
        jumps.advance(UnixMillis(209 * HOUR));
        assert!(!jumps.is_empty());
        jumps.advance(UnixMillis(210 * HOUR));
        assert!(jumps.is_empty());
    }

    #[test]
    fn downtimes_do_not_add_up_to_an_unexplained_jump() {
        let mut jumps = Jumps::default();
        jumps.note_jump(UnixMillis(HOUR), 2_000);
        (1..=100).for_each(|day| jumps.note_downtime(UnixMillis(24 * day * HOUR), 23 * HOUR as i64));
        assert_eq!(jumps.unexplained_millis(), 0, "the short step has merged with a long downtime");
        jumps.note_jump(UnixMillis(2_402 * HOUR), 2 * HOUR as i64);
        jumps.note_downtime(UnixMillis(2_410 * HOUR), 8 * HOUR as i64);
        assert_eq!(jumps.unexplained_millis(), 2 * HOUR);
    }

    #[test]
    fn many_jumps_release_nothing_early() {
        let mut jumps = Jumps::default();
        (1..=20).for_each(|day| step(&mut jumps, 24 * day, 24 * day + 23));
        assert_eq!(jumps.iter().count(), JUMPS_MAX);
        for day in 1..=20 {
            let [released] = release_hours(&jumps, [24 * day + 5]);
            assert!(released >= 24 * day + 5 + 23 * (21 - day), "{day}");
        }
    }
}
