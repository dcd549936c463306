//! What the stores have taken for the cluster's time, over a whole run.

use std::collections::BTreeSet;

use dkc_types::clock::WallClock;
use dkc_types::held_back::Jump;
use dkc_types::ids::{Micros, UnixMillis, UnixSeconds};

/// The earliest and the latest time that any store had during a part of the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeSpan {
    pub(super) earliest: UnixMillis,
    pub(super) latest: UnixMillis,
    /// Whether a store has answered a scan or a range read without its sweep.
    pub(super) has_skipped_sweep: bool,
}

impl TimeSpan {
    pub(crate) fn contains(self, time: UnixMillis) -> bool {
        (self.earliest..=self.latest).contains(&time)
    }

    fn join(self, other: TimeSpan) -> TimeSpan {
        TimeSpan {
            earliest: self.earliest.min(other.earliest),
            latest: self.latest.max(other.latest),
            has_skipped_sweep: self.has_skipped_sweep || other.has_skipped_sweep,
        }
    }
}

/// A point of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClockMark(usize);

/// The times of all stores. It stays empty for real servers, whose clocks are not known.
#[derive(Debug, Default)]
pub(crate) struct ClockLog {
    /// From each mark to the next.
    spans: Vec<Option<TimeSpan>>,
    shown: BTreeSet<UnixMillis>,
    /// The times up to which a store has hidden keys after a jump of the clock.
    hidden: BTreeSet<UnixMillis>,
    /// Whether any disk has been full or read-only.
    has_disk_failed: bool,
}

impl ClockLog {
    /// Notes the clock of a store, whenever the store may use it.
    pub(crate) fn note(&mut self, clock: Option<WallClock>, now: Micros) {
        let Some(time) = clock.map(|clock| UnixMillis(clock.unix_micros(now) / 1_000)) else { return };
        self.shown.insert(time);
        if let Some(span) = self.spans.last_mut() {
            let point = TimeSpan { earliest: time, latest: time, has_skipped_sweep: false };
            *span = Some(span.map_or(point, |span| span.join(point)));
        }
    }

    /// Notes, after the clock of a store, whether its disk is full or read-only, and whether it has skipped a sweep.
    pub(crate) fn note_sweeps(&mut self, has_disk_failed: bool, has_skipped: bool) {
        self.has_disk_failed |= has_disk_failed;
        if let Some(Some(span)) = self.spans.last_mut() {
            span.has_skipped_sweep |= has_skipped && self.has_disk_failed;
        }
    }

    /// Notes up to which deadline a store hides keys.
    pub(crate) fn note_hidden(&mut self, until: Option<UnixMillis>) {
        self.hidden.extend(until);
    }

    /// The deadlines up to which a read with these clocks may have omitted all keys.
    pub(crate) fn hidden(&self, clocks: Option<TimeSpan>) -> impl Iterator<Item = UnixMillis> {
        self.hidden.iter().copied().filter(move |until| clocks.is_some_and(|clocks| *until <= clocks.latest))
    }

    /// The present point of the run.
    pub(crate) fn mark(&mut self) -> ClockMark {
        self.spans.push(None);
        ClockMark(self.spans.len() - 1)
    }

    /// The times since a mark. `None` if no store had one.
    pub(crate) fn since(&self, mark: ClockMark) -> Option<TimeSpan> {
        self.spans[mark.0..].iter().flatten().copied().reduce(TimeSpan::join)
    }

    /// Whether an entry can have a time in this second.
    pub(crate) fn admits_second(&self, UnixSeconds(second): UnixSeconds) -> bool {
        self.shown.is_empty()
            || self.shown.range(UnixMillis(second * 1_000)..UnixMillis((second + 1) * 1_000)).next().is_some()
    }

    /// The same for a sweep of event ids. One that frees held-back ids stops at the end of their jump, which has passed.
    /// It holds nothing back itself.
    pub(crate) fn admits_id_sweep(&self, time: UnixSeconds, jump: Jump) -> bool {
        let ends_jump = jump == Jump::default() && self.hidden.iter().any(|until| until.0 / 1_000 + 1 == time.0);
        self.admits_second(time) || (ends_jump && self.shown.last().is_some_and(|latest| time.0 <= latest.0 / 1_000))
    }

    /// Whether an entry can have this time.
    pub(crate) fn admits(&self, time: UnixMillis) -> bool {
        self.shown.is_empty() || self.shown.contains(&time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_of_ids_has_a_time_that_was_shown_or_the_end_of_a_past_jump() {
        let mut log = ClockLog::default();
        log.note(Some(WallClock::showing(Micros(0), 20_500_000)), Micros(0));
        [10_500, 20_400].into_iter().for_each(|until| log.note_hidden(Some(UnixMillis(until))));
        let admitted = |jump| Vec::from_iter((0..30).filter(|second| log.admits_id_sweep(UnixSeconds(*second), jump)));
        assert_eq!(admitted(Jump::default()), [11, 20]);
        assert_eq!(admitted(Jump { delay_millis: 1, ..Jump::default() }), [20]);
    }
}
