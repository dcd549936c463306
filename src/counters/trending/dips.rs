//! Where a window begins, if the clock was behind for a short while.
//!
//! Such a *dip* leaves slices that seem to be older than the window, behind slices that are in it:
//!
//! ```text
//! 09:50  09:58 │ 08:00  08:01 │ 10:03        a window from 09:55 on has the last four slices
//!              └──── dip ─────┘
//! ```
//!
//! Dips are found when a window is read, and change nothing that is stored.

use std::ops::RangeInclusive;

use super::Ring;
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::CLOCK_STEADY_MICROS;

/// The longest dip. An earlier time that holds for longer is taken for the right one.
const DIP_SECONDS_MAX: u64 = CLOCK_STEADY_MICROS / 1_000_000;

/// The beginning of a window, for a walk from the newest slice to the oldest.
#[derive(Clone)]
pub(super) struct WindowStart {
    from: UnixSeconds,
    /// The first slice of each dip that the walk has not passed.
    dips: Vec<UnixSeconds>,
}

impl WindowStart {
    /// `open` is the minute of the open slice.
    pub(super) fn find(rings: &[Ring], open: UnixSeconds, window: &RangeInclusive<UnixSeconds>) -> WindowStart {
        let from = *window.start();
        let mut dips = Vec::new();
        // After a smaller step back, a corrected clock could have run into the window by itself.
        let is_dip = |(before, next): &(UnixSeconds, UnixSeconds)| {
            window.contains(before) && next.0.saturating_add(2 * DIP_SECONDS_MAX) < from.0
        };
        for (length, ring) in rings.iter().enumerate() {
            let starts = ring.slices.iter().map(|slice| slice.start).chain((length == 0).then_some(open));
            // Slices of the future are from a clock that was ahead.
            let starts = starts.filter(|start| start <= window.end());
            dips.extend(starts.clone().zip(starts.skip(1)).filter(is_dip).map(|(_, next)| next));
        }
        WindowStart { from, dips }
    }

    /// Whether the next slice of the walk is still in the window.
    pub(super) fn admits(&mut self, start: UnixSeconds) -> bool {
        let has_it = |dip: &UnixSeconds| start.0.checked_sub(dip.0).is_some_and(|later| later <= DIP_SECONDS_MAX);
        let is_admitted = start >= self.from || self.dips.iter().any(has_it);
        self.dips.retain(|dip| *dip != start);
        is_admitted
    }
}
