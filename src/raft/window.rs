//! Flow control: how many bytes may be in flight to a follower, and on the link to its store.
//!
//! A link's limit follows its delivery rate, so its queue is bounded in time. All groups of a store share that limit.
//! But a group with nothing in flight may always send one small append. So no group starves, and each is woken by its
//! own acknowledgements.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use super::Timing;
use dkc_mutant::mutant;
use dkc_types::ids::{Index, Micros};
use dkc_types::limits::{
    APPEND_BYTES_TARGET, APPEND_WINDOW_BYTES_MAX, APPEND_WINDOW_MESSAGES_MAX, APPEND_WINDOW_MESSAGES_MIN,
    LINK_WINDOW_BYTES_MAX, LINK_WINDOW_BYTES_MIN,
};
use dkc_types::location::StoreLocation;

/// The size of the one append that a group may send on a full link, give or take one entry.
const FULL_LINK_APPEND_BYTES_TARGET: usize = 16 << 10;
/// One more append may be in flight to a follower for each such part of the round-trip time.
const MICROS_PER_APPEND: u64 = 2_000;

/// Measures how many bytes a link delivers within [`Timing::delivery_micros`].
#[derive(Debug, Default)]
pub(super) struct DeliveryRate {
    previous_bytes: usize,
    current_bytes: usize,
    period_ends_at: Micros,
}

impl DeliveryRate {
    /// The receiver has acknowledged bytes.
    pub(super) fn note(&mut self, now: Micros, timing: Timing, bytes: usize) {
        if self.period_ends_at <= now {
            self.previous_bytes = std::mem::take(&mut self.current_bytes);
            self.period_ends_at = now.plus(timing.delivery_micros());
        }
        self.current_bytes += bytes;
    }

    /// The limit of the bytes in flight. A period has several round trips, so the limit grows until the link is full.
    pub(super) fn window_bytes(&self) -> usize {
        (LINK_WINDOW_BYTES_MIN + self.previous_bytes.max(self.current_bytes)).min(LINK_WINDOW_BYTES_MAX)
    }
}

/// The appends of all groups from one store to another.
#[derive(Debug, Default)]
struct Link {
    in_flight_bytes: usize,
    rate: DeliveryRate,
}

/// The links of one store. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LinkWindows(Rc<RefCell<BTreeMap<StoreLocation, Rc<RefCell<Link>>>>>);

impl LinkWindows {
    /// An empty window for a follower in another store.
    pub(super) fn open(&self, to: StoreLocation) -> AppendWindow {
        let link = Rc::clone(self.0.borrow_mut().entry(to).or_default());
        AppendWindow { appends: VecDeque::new(), bytes: 0, link }
    }
}

/// The appends with entries that one follower has not acknowledged. Dropping the window frees its share of the link.
#[derive(Debug)]
pub(super) struct AppendWindow {
    /// The last index and the size of each append.
    appends: VecDeque<(Index, usize)>,
    bytes: usize,
    link: Rc<RefCell<Link>>,
}

impl AppendWindow {
    pub(super) fn len(&self) -> usize {
        self.appends.len()
    }

    /// The size of the next append. `None` if the window is full.
    pub(super) fn room(&self, timing: Timing) -> Option<usize> {
        let appends_max = APPEND_WINDOW_MESSAGES_MIN + (timing.round_trip_micros / MICROS_PER_APPEND) as usize;
        let is_full =
            self.len() >= appends_max.min(APPEND_WINDOW_MESSAGES_MAX) || self.bytes >= APPEND_WINDOW_BYTES_MAX;
        if is_full && !mutant!("window-ignored") {
            return None;
        }
        let link = self.link.borrow();
        if link.in_flight_bytes < link.rate.window_bytes() {
            return Some(APPEND_BYTES_TARGET);
        }
        self.appends.is_empty().then_some(FULL_LINK_APPEND_BYTES_TARGET)
    }

    /// An append with entries up to `last` is sent.
    pub(super) fn push(&mut self, last: Index, bytes: usize) {
        self.appends.push_back((last, bytes));
        self.bytes += bytes;
        self.link.borrow_mut().in_flight_bytes += bytes;
    }

    /// The follower has the log up to `matched`.
    pub(super) fn acknowledge(&mut self, now: Micros, timing: Timing, matched: Index) {
        while let Some((_, bytes)) = self.appends.pop_front_if(|(last, _)| *last <= matched) {
            let mut link = self.link.borrow_mut();
            self.bytes -= bytes;
            link.in_flight_bytes -= bytes;
            link.rate.note(now, timing, bytes);
        }
    }

    /// The appends in flight count as lost.
    pub(super) fn clear(&mut self) {
        self.appends.clear();
        self.link.borrow_mut().in_flight_bytes -= std::mem::take(&mut self.bytes);
    }
}

impl Drop for AppendWindow {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use crate::window::*;
    use dkc_types::ids::NodeId;

    /// Sends appends of at most `bytes_max` until the window is full. Returns their bytes.
    fn fill(window: &mut AppendWindow, timing: Timing, bytes_max: usize) -> usize {
        while let Some(bytes) = window.room(timing) {
            window.push(Index(1), bytes.min(bytes_max));
        }
        window.bytes
    }

    #[test]
    fn groups_share_the_limit_of_a_link_and_none_starves() {
        let (links, timing, to) = (LinkWindows::default(), Timing::default(), StoreLocation::default());
        let (mut first, mut second) = (links.open(to), links.open(to));
        assert_eq!(fill(&mut first, timing, usize::MAX), LINK_WINDOW_BYTES_MIN);
        assert_eq!(fill(&mut second, timing, usize::MAX), FULL_LINK_APPEND_BYTES_TARGET);
        let mut elsewhere = links.open(StoreLocation { node: NodeId(9), ..to });
        assert_eq!(fill(&mut elsewhere, timing, usize::MAX), LINK_WINDOW_BYTES_MIN);
        drop(first);
        assert_eq!(second.room(timing), Some(APPEND_BYTES_TARGET), "a deposed leader holds nothing");
    }

    #[test]
    fn a_longer_round_trip_allows_more_appends_up_to_the_limits() {
        let open = || LinkWindows::default().open(StoreLocation::default());
        let appends = [0, 30_000, 900_000].map(|micros| fill(&mut open(), Timing::for_round_trip(micros), 1));
        assert_eq!(appends, [APPEND_WINDOW_MESSAGES_MIN, APPEND_WINDOW_MESSAGES_MIN + 15, APPEND_WINDOW_MESSAGES_MAX]);
        let (mut window, timing) = (open(), Timing::for_round_trip(300_000));
        for round_trip in 1..6 {
            fill(&mut window, timing, usize::MAX);
            window.acknowledge(Micros(round_trip * 300_000), timing, Index(1));
        }
        assert_eq!(fill(&mut window, timing, usize::MAX), APPEND_WINDOW_BYTES_MAX);
    }

    #[test]
    fn the_limit_follows_the_delivery_rate() {
        let (mut rate, mut now) = (DeliveryRate::default(), Micros(0));
        let limits = [1_000_000, 2_500].map(|bytes_per_millisecond| {
            for _ in 0..1_000 {
                now = now.plus(1_000);
                rate.note(now, Timing::default(), bytes_per_millisecond);
            }
            rate.window_bytes()
        });
        assert_eq!(limits, [LINK_WINDOW_BYTES_MAX, LINK_WINDOW_BYTES_MIN + 200 * 2_500]);
    }
}
