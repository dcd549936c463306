//! The rate limit for filling new log segments with zeros.
//!
//! A log write waits for all zeros that are in the disk's queue or cache. The stores of a node share that disk, and
//! hashing makes them need new segments at the same time. So they share one pace. The first rule that applies decides:
//!
//! | when | a store writes |
//! |---|---|
//! | its log waits for the segment, or soon may | large pieces, without a pause |
//! | no log of the node is in use | its share of one large piece, without a pause |
//! | zeros are *due*: two for each byte of its log, and for each spare segment that it lacks | those, at once |
//! | otherwise | a small piece when it is its turn. The node has one turn for each `PAUSE` |
//!
//! A log is in use during a write, and for `IDLE_AFTER` after it. Otherwise a slow write would release the zeros of
//! all other stores, and these would slow down the next write.
//!
//! Turns are the minimum rate for quiet logs. A store that writes due zeros while it waits for its turn skips that turn.
//!
//! Due zeros alone complete the spare segments when half of the present one is used. A saturated disk takes one piece
//! for each log write. So after a large log write, a piece is larger than usual.
//!
//! A store holds no lock, and all that it claims expires. So it delays others only briefly if it hangs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use crate::types::ids::StoreId;
use crate::types::limits::{WAL_BLOCK_BYTES, WAL_SEGMENTS_AHEAD, WAL_WRITE_BYTES_MAX, WAL_ZERO_BYTES_MAX};

/// The time between two turns, and the first pause of a store with a quiet log.
const PAUSE: Duration = Duration::from_millis(4);
/// The shortest pause, however fast the log grows. Each pause costs a wakeup.
const PAUSE_MIN: Duration = Duration::from_micros(500);
/// The longest pause. After each pause, a store checks whether it may write.
const PAUSE_MAX: Duration = Duration::from_millis(32);
/// Size of a small piece.
const PIECE_BYTES_MIN: usize = 64 << 10;
/// Size of the piece after the largest log write.
pub(super) const PIECE_BYTES_MAX: usize = ZEROS_PER_LOG_BYTE * WAL_WRITE_BYTES_MAX;
/// Zeros to write for each byte of log, if one spare segment is missing.
const ZEROS_PER_LOG_BYTE: usize = 2;
/// After this time without a log write, other work of the disk delays nobody.
pub(super) const IDLE_AFTER: Duration = Duration::from_millis(20);
/// A log write keeps the node in use for this long at most, because its store may hang.
const APPEND_LEASE: Duration = Duration::from_secs(1);
/// After a piece of a store's first segment, the node counts as in use for this long, or until all stores have a log.
const FIRST_SEGMENT_LEASE: Duration = Duration::from_secs(1);

/// What the stores of a node share. Times are milliseconds since `origin`.
#[derive(Debug)]
pub struct NodeFillPace {
    origin: Instant,
    stores: usize,
    /// The stores that have not completed a log write since the start.
    starting_stores: AtomicUsize,
    first_segments_until: AtomicU64,
    appends_until: AtomicU64,
    /// One for each store.
    append_leases: Vec<AppendLease>,
    /// The latest turn that a store has taken.
    last_turn: AtomicU64,
}

/// Until when a store's log write keeps the node in use, or 0 between its writes. It changes with each write, so it has
/// its own cache line. Other stores read it only after [`IDLE_AFTER`] without the beginning or the end of any write.
#[derive(Debug, Default)]
#[repr(align(128))]
struct AppendLease(AtomicU64);

impl NodeFillPace {
    /// For a starting node with this many stores.
    #[must_use]
    pub fn new(stores: u16) -> Arc<NodeFillPace> {
        Arc::new(NodeFillPace {
            origin: Instant::now(),
            stores: stores.into(),
            starting_stores: AtomicUsize::new(stores.into()),
            first_segments_until: AtomicU64::new(0),
            appends_until: AtomicU64::new(0),
            append_leases: (0..stores).map(|_| AppendLease::default()).collect(),
            last_turn: AtomicU64::new(0),
        })
    }

    fn millis(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.origin).as_millis() as u64
    }

    fn note_append(&self, now: Instant) {
        // Most calls only read, so the cache line does not move between the cores with each log write.
        let until = self.millis(now + IDLE_AFTER);
        if self.appends_until.load(Relaxed) < until {
            self.appends_until.fetch_max(until, Relaxed);
        }
    }

    fn note_first_segment(&self, now: Instant) {
        self.first_segments_until.fetch_max(self.millis(now + FIRST_SEGMENT_LEASE), Relaxed);
    }

    fn is_idle(&self, now: Instant) -> bool {
        let now = self.millis(now);
        let is_starting = self.starting_stores.load(Relaxed) > 0 && now < self.first_segments_until.load(Relaxed);
        let is_over = |until: &AtomicU64| until.load(Relaxed) <= now;
        !is_starting && is_over(&self.appends_until) && self.append_leases.iter().all(|lease| is_over(&lease.0))
    }

    /// The time of the next free turn. A store takes one turn at a time, so it waits one pause for each store at most.
    fn take_turn(&self, now: Instant) -> Instant {
        self.last_turn.fetch_max(self.millis(now), Relaxed);
        let before = self.last_turn.fetch_add(PAUSE.as_millis() as u64, Relaxed);
        self.origin + Duration::from_millis(before) + PAUSE
    }
}

/// A store's place in the node's queue for small pieces.
#[derive(Debug)]
struct Turn {
    at: Instant,
    is_skipped: bool,
}

/// When one store writes zeros, and how many.
#[derive(Debug)]
pub struct FillPace {
    node: Arc<NodeFillPace>,
    store: StoreId,
    /// Whether a log write has ended since the start.
    has_log: bool,
    is_appending: bool,
    last_append_bytes: usize,
    /// How much of its present segment the log has used.
    used_bytes: u64,
    /// The spare segments that were missing when the log began that segment.
    missing_segments: usize,
    /// Whether a spare segment has failed since then. The log may be read-only until the next attempt succeeds.
    has_failed: bool,
    due_bytes: usize,
    turn: Option<Turn>,
    /// The last pause since the last piece.
    last_pause: Duration,
    /// When the last pause began, and the zeros that have become due since then.
    paused_at: Instant,
    newly_due_bytes: usize,
}

impl FillPace {
    /// For a store of this node.
    #[must_use]
    pub fn new(node: Arc<NodeFillPace>, store: StoreId) -> FillPace {
        let paused_at = node.origin;
        FillPace {
            node,
            store,
            has_log: false,
            is_appending: false,
            last_append_bytes: 0,
            used_bytes: 0,
            missing_segments: 0,
            has_failed: false,
            due_bytes: 0,
            turn: None,
            last_pause: Duration::ZERO,
            paused_at,
            newly_due_bytes: 0,
        }
    }

    /// The log begins a segment, and has this many spare ones left.
    pub(super) fn begin_segment(&mut self, now: Instant, spare_segments: usize) {
        self.used_bytes = 0;
        self.missing_segments = WAL_SEGMENTS_AHEAD.saturating_sub(spare_segments);
        self.has_failed = false;

        // Logs grow in step. With equal head starts, or turns left from the last fill, all stores would write at once.
        self.turn.take_if(|turn| turn.at <= now);
        self.due_bytes = PIECE_BYTES_MIN * usize::from(self.store.0) / self.node.stores;
    }

    /// A segment could not be prepared.
    pub(super) fn note_failure(&mut self) {
        self.has_failed = true;
    }

    /// A log write begins.
    pub(super) fn begin_append(&mut self, now: Instant, bytes: usize) {
        self.is_appending = true;
        self.last_append_bytes = bytes;
        self.used_bytes += bytes as u64;
        let zeros = self.missing_segments * ZEROS_PER_LOG_BYTE * bytes;
        self.due_bytes = self.due_bytes.saturating_add(zeros);
        self.newly_due_bytes = self.newly_due_bytes.saturating_add(zeros);
        self.node.note_append(now);
        self.set_lease(self.node.millis(now + APPEND_LEASE));
    }

    /// The log write has ended.
    pub(super) fn end_append(&mut self, now: Instant) {
        self.is_appending = false;
        self.node.note_append(now);
        self.set_lease(0);
        if !std::mem::replace(&mut self.has_log, true) {
            self.node.starting_stores.fetch_sub(1, Relaxed);
        }
    }

    /// Whether a log write of this store is in flight.
    pub(super) fn is_appending(&self) -> bool {
        self.is_appending
    }

    fn set_lease(&self, until_millis: u64) {
        self.node.append_leases[usize::from(self.store.0)].0.store(until_millis, Relaxed);
    }

    /// Size of the next piece of a segment, in whole blocks. `None` if a [pause](FillPace::next_pause) comes first.
    pub(super) fn next_piece(&mut self, now: Instant, segment_bytes: u64) -> Option<usize> {
        let is_first_segment = self.used_bytes == 0;
        if is_first_segment {
            self.node.note_first_segment(now);
        }

        let least = if is_first_segment || self.has_failed || self.used_bytes > segment_bytes / 2 {
            WAL_ZERO_BYTES_MAX
        } else if !self.is_appending && self.node.is_idle(now) {
            // The next log write may come at any time, and finds a piece of each store before it.
            PIECE_BYTES_MIN.max(WAL_ZERO_BYTES_MAX / self.node.stores)
        } else if self.due_bytes >= PIECE_BYTES_MIN {
            if let Some(turn) = &mut self.turn {
                turn.is_skipped = true;
            }
            PIECE_BYTES_MIN
        } else if self.use_turn(now) {
            PIECE_BYTES_MIN
        } else {
            return None;
        };
        let most = WAL_ZERO_BYTES_MAX.max(ZEROS_PER_LOG_BYTE * self.last_append_bytes);
        let bytes = self.due_bytes.clamp(least, most).next_multiple_of(WAL_BLOCK_BYTES);
        self.due_bytes = self.due_bytes.saturating_sub(bytes);
        self.last_pause = Duration::ZERO;
        Some(bytes)
    }

    /// How long the store waits before it asks for a piece again.
    pub(super) fn next_pause(&mut self, now: Instant) -> Duration {
        // Pauses in a row double, so a store with a quiet log seldom wakes up before its turn.
        let until_turn = self.turn.as_ref().map_or(now, |turn| turn.at).saturating_duration_since(now);
        let mut pause = (2 * self.last_pause).min(until_turn).clamp(PAUSE, PAUSE_MAX);

        // A store with a busy log wakes up when a small piece should be due. Later, the piece would be larger, and a
        // log write would wait for all of it.
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.paused_at, now));
        let newly_due_bytes = std::mem::take(&mut self.newly_due_bytes);
        if newly_due_bytes > 0 {
            let lacking_bytes = PIECE_BYTES_MIN.saturating_sub(self.due_bytes);
            pause = pause.min(elapsed.mul_f64(lacking_bytes as f64 / newly_due_bytes as f64));
        }
        self.last_pause = pause.max(PAUSE_MIN);
        self.last_pause
    }

    /// Whether the store's turn has come. If not, it queues for one unless it has one.
    fn use_turn(&mut self, now: Instant) -> bool {
        if self.turn.take_if(|turn| turn.at <= now).is_some_and(|turn| !turn.is_skipped) {
            return true;
        }
        self.turn.get_or_insert_with(|| Turn { at: self.node.take_turn(now), is_skipped: false });
        false
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::disk::fill_pace::*;

    const SEGMENT_BYTES: u64 = 64 << 20;

    fn starting(stores: u16) -> (Vec<FillPace>, Instant) {
        let node = NodeFillPace::new(stores);
        ((0..stores).map(|store| FillPace::new(node.clone(), StoreId(store))).collect(), node.origin)
    }

    /// Stores that have just begun a segment, and have one spare segment left.
    fn serving(stores: u16) -> (Vec<FillPace>, Instant) {
        let (mut paces, now) = starting(stores);
        for pace in &mut paces {
            rotate(pace, now, 1);
        }
        (paces, now)
    }

    fn rotate(pace: &mut FillPace, now: Instant, spare_segments: usize) {
        pace.begin_segment(now, spare_segments);
        append(pace, now, WAL_BLOCK_BYTES);
    }

    fn append(pace: &mut FillPace, now: Instant, bytes: usize) {
        pace.begin_append(now, bytes);
        pace.end_append(now);
    }

    /// The zeros that a store writes before its next pause.
    fn burst(pace: &mut FillPace, now: Instant) -> usize {
        let pieces: Vec<usize> = std::iter::from_fn(|| pace.next_piece(now, SEGMENT_BYTES)).take(100).collect();
        assert!(pieces.len() < 100, "it never pauses");
        pieces.iter().sum()
    }

    /// A second in which the log grows by a block in each `interval`. Returns the burst before each pause.
    fn steady_second(pace: &mut FillPace, start: Instant, interval: Duration) -> Vec<usize> {
        let (mut now, mut next_append, mut bursts) = (start, start, Vec::new());
        while now < start + Duration::from_secs(1) {
            while next_append <= now {
                append(pace, next_append, WAL_BLOCK_BYTES);
                next_append += interval;
            }
            bursts.push(burst(pace, now));
            now += pace.next_pause(now);
        }
        bursts
    }

    #[test]
    fn zero_filling_writes_one_small_piece_at_a_time_while_the_log_is_busy() {
        for micros in [130, 200, 330, 450] {
            let (mut paces, start) = serving(1);
            let bursts = steady_second(&mut paces[0], start, Duration::from_micros(micros));
            let largest = *bursts.iter().max().expect("it has paused");
            assert!((PIECE_BYTES_MIN..=PIECE_BYTES_MIN * 3 / 2).contains(&largest), "{micros} µs: {largest} bytes");
            assert!(bursts.len() <= 3 * bursts.iter().filter(|bytes| **bytes > 0).count(), "{micros} µs: wakeups");
        }
    }

    #[test]
    fn the_minimum_fill_rate_applies_only_while_the_log_is_quiet() {
        let (mut paces, start) = serving(1);
        let pieces = |bursts: Vec<usize>| bursts.iter().sum::<usize>() / PIECE_BYTES_MIN;
        let busy = pieces(steady_second(&mut paces[0], start, Duration::from_micros(250)));
        assert!((498..=500).contains(&busy), "{busy} pieces for 4,000 blocks");
        let quiet = pieces(steady_second(&mut paces[0], start + Duration::from_secs(1), Duration::from_millis(10)));
        assert!((245..=250).contains(&quiet), "{quiet} pieces in 250 turns");
    }

    #[test]
    fn a_short_pause_without_a_log_write_leads_to_no_long_pause() {
        for micros in (510..900).step_by(10) {
            // The other stores' turns come first.
            let (mut paces, start) = serving(256);
            paces[1..].iter_mut().for_each(|pace| assert!(!pace.use_turn(start)));
            let bursts = steady_second(&mut paces[0], start, Duration::from_micros(micros));
            let largest = *bursts.iter().max().expect("it has paused");
            assert!(largest <= 2 * PIECE_BYTES_MIN, "{micros} µs: {largest} bytes");
        }
    }

    #[test]
    fn the_fastest_log_has_the_shortest_pause() {
        let (mut paces, now) = serving(1);
        append(&mut paces[0], now, WAL_WRITE_BYTES_MAX);
        burst(&mut paces[0], now + PAUSE);
        assert_eq!(paces[0].next_pause(now + PAUSE), PAUSE_MIN);
        assert_eq!(paces[0].next_pause(now + PAUSE + PAUSE_MIN), PAUSE, "it has stopped");
    }

    #[test]
    fn while_any_log_is_in_use_the_stores_that_fill_share_one_rate_equally() {
        for filling in [1, 2, 16] {
            let (mut paces, start) = serving(32);
            let mut zeros = vec![0; filling];
            for now in (0..=160).map(|pauses| start + pauses * PAUSE) {
                append(&mut paces[31], now, WAL_BLOCK_BYTES);
                zeros.iter_mut().zip(&mut paces).for_each(|(zeros, pace)| *zeros += burst(pace, now));
            }
            assert_eq!(zeros, vec![160 * PIECE_BYTES_MIN / filling; filling]);
        }
    }

    #[test]
    fn a_store_backs_off_until_its_turn_to_fill_and_then_resets_its_backoff() {
        let (mut paces, mut now) = serving(32);
        now += PAUSE;
        assert!(paces[..24].iter_mut().all(|pace| burst(pace, now) == 0));
        let mut pauses = Vec::new();
        while burst(&mut paces[24], now) == 0 {
            let pause = paces[24].next_pause(now);
            pauses.push(pause.as_millis());
            now += pause;
            append(&mut paces[0], now, WAL_BLOCK_BYTES);
        }
        assert_eq!(pauses, [4, 8, 16, 32, 32, 8]);
        assert_eq!(paces[24].next_pause(now), PAUSE);
    }

    #[test]
    fn the_stores_of_an_idle_node_share_one_large_piece_and_never_pause() {
        for (stores, bytes) in [(1, WAL_ZERO_BYTES_MAX), (4, WAL_ZERO_BYTES_MAX / 4), (64, PIECE_BYTES_MIN)] {
            let (mut paces, now) = serving(stores);
            assert_eq!([(); 3].map(|()| paces[0].next_piece(now + IDLE_AFTER, SEGMENT_BYTES)), [Some(bytes); 3]);
        }
    }

    #[test]
    fn zero_filling_is_staggered_across_logs_that_grow_at_the_same_rate() {
        let (mut paces, now) = serving(32);
        for _ in 0..100 {
            let zeros = paces.iter_mut().map(|pace| {
                let before = burst(pace, now);
                append(pace, now, WAL_BLOCK_BYTES);
                before
            });
            assert!(zeros.sum::<usize>() <= 5 * PIECE_BYTES_MIN);
        }
    }

    #[test]
    fn a_slow_log_write_releases_no_zeros_of_idle_stores() {
        let (mut paces, start) = serving(64);
        paces[0].begin_append(start, WAL_BLOCK_BYTES);
        // Without the head starts, only turns allow zeros.
        paces.iter_mut().for_each(|pace| pace.due_bytes = 0);
        let mut zeros = 0;
        for now in (0..=100).map(|pauses| start + pauses * PAUSE) {
            zeros += paces[1..].iter_mut().map(|pace| burst(pace, now)).sum::<usize>();
        }
        assert_eq!(zeros, 100 * PIECE_BYTES_MIN, "one piece per turn");

        // The lease ends with the write.
        let end = start + 100 * PAUSE;
        paces[0].end_append(end);
        assert_eq!([(); 3].map(|()| paces[1].next_piece(end + IDLE_AFTER, SEGMENT_BYTES)), [Some(PIECE_BYTES_MIN); 3]);
    }

    #[test]
    fn a_slow_log_write_does_not_delay_the_zeros_that_another_log_needs() {
        let (mut paces, now) = serving(2);
        paces[0].begin_append(now, WAL_BLOCK_BYTES);
        append(&mut paces[1], now, WAL_WRITE_BYTES_MAX);
        assert!(burst(&mut paces[1], now + 5 * IDLE_AFTER) >= 2 * WAL_WRITE_BYTES_MAX);
    }

    #[test]
    fn a_log_write_that_hangs_holds_back_other_stores_only_briefly() {
        let (mut paces, now) = serving(2);
        paces[0].begin_append(now, WAL_BLOCK_BYTES);
        let later = now + APPEND_LEASE;
        assert_eq!(burst(&mut paces[0], later), 0, "a log whose write waits is not idle");
        assert_eq!(paces[1].next_piece(later, SEGMENT_BYTES), Some(WAL_ZERO_BYTES_MAX / 2));
        paces[0].end_append(later);
        assert_eq!(burst(&mut paces[1], later), 0);
        assert_eq!(burst(&mut paces[1], later + 2 * PAUSE), PIECE_BYTES_MIN, "the turn before it was not used");
    }

    #[test]
    fn first_segments_come_before_spare_ones_while_they_make_progress() {
        let (mut paces, mut now) = starting(2);
        let unpaced = Some(WAL_ZERO_BYTES_MAX / 2);
        rotate(&mut paces[0], now, 0);
        now += IDLE_AFTER;
        assert_eq!(paces[0].next_piece(now, SEGMENT_BYTES), unpaced, "the other store still recovers");

        assert_eq!(paces[1].next_piece(now, SEGMENT_BYTES), Some(WAL_ZERO_BYTES_MAX));
        assert_eq!(burst(&mut paces[0], now + FIRST_SEGMENT_LEASE / 2), 0);
        now += FIRST_SEGMENT_LEASE;
        assert_eq!(paces[0].next_piece(now, SEGMENT_BYTES), unpaced, "the other store hangs");

        append(&mut paces[0], now, WAL_BLOCK_BYTES);
        assert_eq!(paces[1].next_piece(now, SEGMENT_BYTES), Some(WAL_ZERO_BYTES_MAX), "also beside a log in use");
        rotate(&mut paces[1], now, 0);
        assert_eq!(paces[0].next_piece(now + IDLE_AFTER, SEGMENT_BYTES), unpaced, "all stores have a log");
    }

    #[test]
    fn a_log_that_may_wait_for_its_segment_gets_it_at_full_speed() {
        let use_half: fn(&mut FillPace) = |pace| pace.used_bytes += SEGMENT_BYTES / 2;
        for cause in [FillPace::note_failure, use_half] {
            let (mut paces, now) = serving(32);
            cause(&mut paces[0]);
            assert_eq!([(); 3].map(|()| paces[0].next_piece(now, SEGMENT_BYTES)), [Some(WAL_ZERO_BYTES_MAX); 3]);
            rotate(&mut paces[0], now, 1);
            assert_eq!(burst(&mut paces[0], now), 0);
        }
    }

    #[test]
    fn one_piece_for_each_log_write_keeps_ahead_of_the_log() {
        for write_time in [Duration::ZERO, 5 * IDLE_AFTER] {
            let (mut paces, now) = serving(32);
            append(&mut paces[0], now, WAL_WRITE_BYTES_MAX);
            assert_eq!(paces[0].next_piece(now + write_time, SEGMENT_BYTES), Some(2 * WAL_WRITE_BYTES_MAX));
        }
    }

    #[test]
    fn zero_filling_does_not_pause_while_it_lags_behind_the_log() {
        for (blocks, missing) in [1, 7, 8, 9, 100, 512].into_iter().flat_map(|blocks| [(blocks, 1), (blocks, 2)]) {
            let ((mut paces, now), mut zeros) = (serving(32), 0);
            paces[0].begin_segment(now, WAL_SEGMENTS_AHEAD - missing);
            let bytes = blocks * WAL_BLOCK_BYTES;
            for appends in 1..=SEGMENT_BYTES as usize / 2 / bytes {
                append(&mut paces[0], now, bytes);
                zeros += burst(&mut paces[0], now);
                assert!(zeros.abs_diff(2 * missing * appends * bytes) < PIECE_BYTES_MIN, "{blocks} blocks");
            }
        }
    }
}
