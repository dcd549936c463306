//! Holds: how a single server delays deletions after its clock has jumped ahead.
//!
//! The server cannot tell a wrong clock from a long shutdown. So whatever has expired because of the jump stays until
//! it has also expired by the old clock, which runs on with the monotonic clock. If the jump is undone, it is all still
//! there.
//!
//! ```text
//!            old time                    new time = until
//! ──────────────┼───────────── delay ──────────┼──────────────────────► deadlines
//!               └── deleted `delay` later ─────┴── deleted on time ──
//! ```

use crate::types::ids::UnixMillis;
use crate::types::limits::CLOCK_SKEW_MICROS_MAX;

/// With more jumps, the two oldest holds become one that covers both.
const HOLDS_MAX: usize = 8;

/// The hold of one jump. The default holds nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// The time right after the jump. Later deadlines are not held.
    pub until: UnixMillis,
    /// How far the clock is ahead of the clock from before the jump.
    pub delay_millis: u64,
}

impl Hold {
    /// When something with this deadline may be deleted.
    #[must_use]
    pub fn release_time(self, deadline: UnixMillis) -> UnixMillis {
        if deadline <= self.until { UnixMillis(deadline.0.saturating_add(self.delay_millis)) } else { deadline }
    }
}

/// The holds of all jumps, oldest first. The oldest has the longest delay, and the newest the latest end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holds(Vec<Hold>);

impl Holds {
    /// Whether nothing is held.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The holds, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Hold> {
        self.0.iter().copied()
    }

    /// No later deadline is held. It is never in the future, so whatever is held has expired.
    #[inline]
    #[must_use]
    pub fn until(&self) -> UnixMillis {
        self.0.last().map_or(UnixMillis(0), |hold| hold.until)
    }

    /// One hold that covers all.
    #[must_use]
    pub fn widest(&self) -> Hold {
        Hold { until: self.until(), delay_millis: self.0.first().map_or(0, |hold| hold.delay_millis) }
    }

    /// When something with this deadline may be deleted.
    #[inline]
    #[must_use]
    pub fn release_time(&self, deadline: UnixMillis) -> UnixMillis {
        self.0.iter().find(|hold| deadline <= hold.until).map_or(deadline, |hold| hold.release_time(deadline))
    }

    /// The clock has jumped to `now`, ahead or back. A jump back ends the holds that it undoes.
    pub fn note_jump(&mut self, now: UnixMillis, millis_ahead: i64) {
        if millis_ahead > 0 {
            self.0.push(Hold { until: now, delay_millis: 0 });
        }
        self.0.iter_mut().for_each(|hold| hold.delay_millis = hold.delay_millis.saturating_add_signed(millis_ahead));
        self.0.retain(|hold| hold.delay_millis >= CLOCK_SKEW_MICROS_MAX / 1_000);
        while self.0.len() > HOLDS_MAX {
            self.0[0].until = self.0.remove(1).until;
        }
    }

    /// The clock shows `now`. A hold ends when the old clock has reached the new time.
    pub fn advance(&mut self, now: UnixMillis) {
        self.0.iter_mut().for_each(|hold| hold.until = hold.until.min(now));
        self.0.retain(|hold| now <= hold.release_time(hold.until));
    }
}

impl FromIterator<Hold> for Holds {
    fn from_iter<I: IntoIterator<Item = Hold>>(holds: I) -> Holds {
        Holds(holds.into_iter().collect())
    }
}

/// What a single server saves about its clock, so that it notices a jump across a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockRecord {
    /// What the clock showed. The server may have run for some minutes longer.
    pub time: UnixMillis,
    /// The holds at that time.
    pub holds: Holds,
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn jump(holds: &mut Holds, from: u64, to: u64) {
        holds.note_jump(UnixMillis(to * HOUR), (to as i64 - from as i64) * HOUR as i64);
        holds.advance(UnixMillis(to * HOUR));
    }

    fn release_hours<const N: usize>(holds: &Holds, deadlines: [u64; N]) -> [u64; N] {
        deadlines.map(|hour| holds.release_time(UnixMillis(hour * HOUR)).0 / HOUR)
    }

    #[test]
    fn each_deadline_is_delayed_by_the_jump_that_passed_it_and_all_later_ones() {
        let mut holds = Holds::default();
        jump(&mut holds, 100, 200);
        assert_eq!(release_hours(&holds, [101, 200, 201]), [201, 300, 201]);
        jump(&mut holds, 210, 215);
        assert_eq!(release_hours(&holds, [150, 212, 216]), [255, 217, 216]);

        jump(&mut holds, 216, 211);
        assert_eq!(release_hours(&holds, [150, 212]), [250, 212], "the second jump is undone");
        jump(&mut holds, 211, 160);
        assert_eq!(release_hours(&holds, [150, 161]), [199, 161], "the first one only in part");
        holds.advance(UnixMillis(209 * HOUR));
        assert!(!holds.is_empty());
        holds.advance(UnixMillis(210 * HOUR));
        assert!(holds.is_empty());
    }

    #[test]
    fn many_jumps_release_nothing_early() {
        let mut holds = Holds::default();
        (1..=20).for_each(|day| jump(&mut holds, 24 * day, 24 * day + 23));
        assert_eq!(holds.iter().count(), HOLDS_MAX);
        for day in 1..=20 {
            let [released] = release_hours(&holds, [24 * day + 5]);
            assert!(released >= 24 * day + 5 + 23 * (21 - day), "{day}");
        }
    }
}
