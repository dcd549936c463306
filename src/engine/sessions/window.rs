//! The deduplication table: what one shard remembers about the requests of sessions, so that they are idempotent. It is
//! part of the replicated state, so only log entries change it. It does not depend on any counter.
//!
//! ```text
//!   expired up to ── sessions up to this id are refused and have no window
//!   ended ────────── so are the sessions in these ranges above it
//!   session ─► epoch │ acknowledged up to │ sequence number ─► digest, outcome      ascending
//! ```
//!
//! Each session has a window. It is sparse: the requests of a session go to many shards, and each shard keeps only the
//! numbers that it has received.

mod checkpoint;
mod results;

use std::collections::VecDeque;

use super::chunked_map::ChunkedMap;
use super::ended::{EndedSessions, SessionRange};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Index, Sequence, SessionEpoch, SessionId};
use dkc_types::limits::SESSION_WINDOW_BYTES_MAX;
use dkc_types::prng::mix;
use dkc_types::session::RequestSeq;
pub use results::{IncrementResults, PackedResults};

/// The size at which a chunk of windows is split. During a checkpoint, the first change of a window clones its chunk.
const CHUNK_WINDOWS_MAX: usize = 32;
/// Memory for a window in the map besides the window itself: its key and its share of a chunk.
const WINDOW_ENTRY_BYTES: usize = 48;
/// A window that has held more outcomes than this keeps capacity for this many.
const RECORDS_KEPT: usize = 16;

/// What the shard must do with a request of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Apply it. Its sequence number is now used.
    Apply,
    /// It was applied before. Send the original answer again.
    Repeat,
    /// Do not apply it.
    Refuse(ErrorCode),
}

/// The outcome of a request that was applied in this shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Index of the log entry that applied it.
    pub index: Index,
    /// Position of its first increment in the entry.
    pub first_position: u32,
    /// Number of its increments in this shard.
    pub increments: u32,
    /// Results of single increments. `None` if all were applied and the client did not ask for the new counts.
    pub detail: Option<PackedResults>,
}

/// What earlier owners of a session have done in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attachment {
    /// They have received all answers up to this sequence number.
    pub floor: Sequence,
    /// The highest sequence number that was decided. From now on no request of theirs is applied.
    pub reached: Sequence,
    /// Digest of the request with that number, or 0 if it was not applied. If the session tracks its input, the digest
    /// covers all input up to there.
    pub digest: u64,
    /// The highest sequence number that was fenced and is not acknowledged; 0 if there is none.
    pub fenced: Sequence,
}

/// The outcome of a request, after [`DedupTable::resolve`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOutcome {
    /// It was applied.
    Applied {
        /// Index of the log entry that applied it.
        index: Index,
        /// Position of its first increment in the entry.
        first_position: u32,
        /// Number of its increments.
        increments: u32,
        /// How many of them were refused.
        refused: u32,
    },
    /// It was not applied and never will be, because of a fence in the log entry at this index.
    Fenced(Index),
    /// The client has acknowledged it, so its outcome was dropped.
    Forgotten,
}

/// The size and the last use of a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowUsage {
    /// Its session.
    pub session: SessionId,
    /// Its memory.
    pub bytes: u64,
    /// The log entry that decided its newest request; 0 if it has no request.
    pub last_index: Index,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum StoredOutcome {
    Applied(Applied),
    Fenced(Index),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct RequestRecord {
    sequence: Sequence,
    digest: u64,
    outcome: StoredOutcome,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Window {
    epoch: SessionEpoch,
    acked_up_to: Sequence,
    /// In ascending order of sequence numbers, all after the acknowledged ones.
    records: VecDeque<RequestRecord>,
    detail_bytes: usize,
}

/// The deduplication table of one shard: a window for each session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DedupTable {
    expired_up_to: SessionId,
    /// The sessions above the expired ones that have ended.
    ended: EndedSessions,
    windows: ChunkedMap<SessionId, Window, CHUNK_WINDOWS_MAX>,
    /// Sum of [`Window::bytes`].
    bytes: usize,
}

impl Applied {
    /// The answer to a retry whose increments here had these positions in the original request: which of them
    /// were refused, and the new counts. Increments that this shard did not decide are left out; another shard did,
    /// before a split.
    #[must_use]
    pub fn answer_to(&self, positions: Option<&[u32]>) -> (Vec<u32>, Vec<i64>) {
        let Some(detail) = self.detail.as_ref().map(PackedResults::unpack) else { return (Vec::new(), Vec::new()) };
        if detail.positions.as_deref() == positions {
            return (detail.refused.into(), detail.values.into());
        }

        // The retry has other increments here than the original had, so each is found by its position in the request.
        let stored = |position: u32| match &detail.positions {
            Some(positions) => positions.binary_search(&position).ok(),
            None => Some(position as usize),
        };
        let mut refused = Vec::new();
        let mut values = Vec::new();
        let asked = positions.unwrap_or_default();
        let width = detail.values.len() / (self.increments as usize).max(1);
        for (i, at) in asked.iter().enumerate().filter_map(|(i, &position)| Some((i, stored(position)?))) {
            if detail.refused.binary_search(&(at as u32)).is_ok() {
                refused.push(i as u32);
            }
            values.extend(detail.values.iter().skip(at * width).take(width));
        }
        (refused, values)
    }
}

/// A clone keeps the capacity, because it may replace a window whose size has been counted.
impl Clone for Window {
    fn clone(&self) -> Window {
        let mut records = VecDeque::with_capacity(self.records.capacity());
        records.extend(self.records.iter().cloned());
        Window { records, ..*self }
    }
}

impl Window {
    fn bytes(&self) -> usize {
        size_of::<Window>()
            + WINDOW_ENTRY_BYTES
            + self.records.capacity() * size_of::<RequestRecord>()
            + self.detail_bytes
    }

    /// The position of a sequence number's record, or where to insert it. Numbers mostly arrive in order.
    fn find(&self, sequence: Sequence) -> Result<usize, usize> {
        match self.records.back() {
            None => Err(0),
            Some(last) if last.sequence < sequence => Err(self.records.len()),
            Some(_) => self.records.binary_search_by_key(&sequence, |record| record.sequence),
        }
    }

    fn acknowledge_up_to(&mut self, acked_up_to: Sequence) {
        if acked_up_to <= self.acked_up_to {
            return;
        }
        self.acked_up_to = acked_up_to;
        while let Some(record) = self.records.pop_front_if(|record| record.sequence <= acked_up_to) {
            if let StoredOutcome::Applied(Applied { detail: Some(detail), .. }) = &record.outcome {
                self.detail_bytes -= detail.bytes();
            }
        }
        if self.records.capacity() > RECORDS_KEPT && self.records.len() < self.records.capacity() / 4 {
            self.records.shrink_to(RECORDS_KEPT.max(2 * self.records.len()));
        }
    }

    fn digest(&self, session: SessionId) -> u64 {
        let mut hash = mix(session.0 ^ mix(u64::from(self.epoch.0) ^ mix(self.acked_up_to.0)));
        for record in &self.records {
            let outcome = match &record.outcome {
                StoredOutcome::Fenced(index) => mix(index.0),
                StoredOutcome::Applied(Applied { index, first_position, increments, detail }) => {
                    let increments_at = u64::from(*first_position) << 32 | u64::from(*increments);
                    detail.as_ref().map_or(0, |detail| detail.unpack().digest()) ^ mix(mix(!index.0) ^ increments_at)
                }
            };
            hash = mix(hash ^ mix(record.sequence.0 ^ mix(record.digest ^ mix(outcome))));
        }
        hash
    }
}

impl DedupTable {
    /// Decides whether to apply a request. This depends only on its session. If it is applied, its increments have the
    /// positions from `first_position` on in the entry at `index`, and [`DedupTable::record`] can add their results.
    pub fn decide(
        &mut self,
        stamp: &RequestSeq,
        digest: u64,
        index: Index,
        first_position: u32,
        increments: u32,
    ) -> Decision {
        let applied = Applied { index, first_position, increments, detail: None };
        self.change(stamp.session, stamp.epoch, |window| {
            // Acknowledged requests have no records any more, so a late copy must be refused.
            window.acknowledge_up_to(stamp.acked_up_to);
            if stamp.sequence <= window.acked_up_to {
                return match mutant!("forgotten-applied") {
                    true => Decision::Apply,
                    false => Decision::Refuse(ErrorCode::Forgotten),
                };
            }

            // A known number with the same content is a retry. A new request gets a record, which its retries find.
            match window.find(stamp.sequence) {
                Ok(i) => match &window.records[i] {
                    RequestRecord { outcome: StoredOutcome::Fenced(_), .. } => Decision::Refuse(ErrorCode::Fenced),
                    record if record.digest != digest && !mutant!("content-not-compared") => {
                        Decision::Refuse(ErrorCode::OtherContent)
                    }
                    _ if mutant!("retry-applied-again") => Decision::Apply,
                    _ => Decision::Repeat,
                },
                Err(i) => {
                    let outcome = StoredOutcome::Applied(applied);
                    window.records.insert(i, RequestRecord { sequence: stamp.sequence, digest, outcome });
                    if mutant!("unacknowledged-outcomes-dropped") && stamp.sequence == window.acked_up_to.next() {
                        window.acknowledge_up_to(stamp.sequence);
                    }
                    Decision::Apply
                }
            }
        })
        .unwrap_or_else(Decision::Refuse)
    }

    /// Stores the results of single increments of a request that [`DedupTable::decide`] has admitted. Does nothing if
    /// the client has acknowledged the request since.
    pub fn record(&mut self, session: SessionId, sequence: Sequence, detail: impl Into<PackedResults>) {
        let Some(window) = self.windows.get_mut(&session) else { return };
        let Ok(i) = window.find(sequence) else { return };
        if mutant!("values-not-kept") {
            return;
        }
        if let StoredOutcome::Applied(applied) = &mut window.records[i].outcome {
            let bytes = applied.detail.insert(detail.into()).bytes();
            window.detail_bytes += bytes;
            self.bytes += bytes;
        }
    }

    /// The outcome of a request, if it was applied.
    #[must_use]
    pub fn applied(&self, session: SessionId, sequence: Sequence) -> Option<&Applied> {
        let window = self.windows.get(&session)?;
        match &window.records[window.find(sequence).ok()?].outcome {
            StoredOutcome::Applied(applied) => Some(applied),
            StoredOutcome::Fenced(_) => None,
        }
    }

    /// Begins an epoch of a session: refuses requests of earlier owners from now on, and returns what they have done.
    ///
    /// # Errors
    /// The session has expired, or it already has a later epoch.
    pub fn attach(&mut self, session: SessionId, epoch: SessionEpoch) -> Result<Attachment, ErrorCode> {
        self.change(session, epoch, |window| {
            let last = window.records.back();
            let fenced = window.records.iter().rev().find(|record| matches!(record.outcome, StoredOutcome::Fenced(_)));
            Attachment {
                floor: window.acked_up_to,
                reached: last.map_or(window.acked_up_to, |last| last.sequence),
                digest: last.map_or(0, |last| last.digest),
                fenced: fenced.map_or(Sequence(0), |fenced| fenced.sequence),
            }
        })
    }

    /// Makes sure that a request has an outcome. If it was not applied yet, it is fenced and never will be.
    ///
    /// # Errors
    /// The session has expired, or it already has a later epoch.
    pub fn resolve(&mut self, stamp: &RequestSeq, index: Index) -> Result<(), ErrorCode> {
        self.change(stamp.session, stamp.epoch, |window| {
            if mutant!("fence-forgets-repeats")
                && let Ok(i) = window.find(stamp.sequence)
            {
                window.records[i].outcome = StoredOutcome::Fenced(index);
            }
            if stamp.sequence > window.acked_up_to
                && !mutant!("resolve-without-fence")
                && let Err(i) = window.find(stamp.sequence)
            {
                let outcome = StoredOutcome::Fenced(index);
                window.records.insert(i, RequestRecord { sequence: stamp.sequence, digest: 0, outcome });
            }
        })
    }

    /// The outcome of a request, after a call of [`DedupTable::resolve`].
    #[must_use]
    pub fn fate(&self, session: SessionId, sequence: Sequence) -> RequestOutcome {
        let window = self.windows.get(&session);
        match window.and_then(|window| Some(&window.records[window.find(sequence).ok()?].outcome)) {
            None if mutant!("resolve-without-fence") => RequestOutcome::Fenced(Index(0)),
            None => RequestOutcome::Forgotten,
            Some(StoredOutcome::Fenced(index)) => RequestOutcome::Fenced(*index),
            Some(StoredOutcome::Applied(Applied { index, first_position, increments, detail })) => {
                RequestOutcome::Applied {
                    index: *index,
                    first_position: *first_position,
                    increments: *increments,
                    refused: detail.as_ref().map_or(0, |detail| detail.unpack().refused.len() as u32),
                }
            }
        }
    }

    /// Expires all sessions up to this id: drops their windows and refuses their requests from now on.
    pub fn expire(&mut self, expired_up_to: SessionId) {
        if expired_up_to <= self.expired_up_to {
            return;
        }
        self.expired_up_to = expired_up_to;
        self.ended.remove_up_to(expired_up_to);
        self.windows.remove_range(SessionId::NONE..=expired_up_to, |window| self.bytes -= window.bytes());
    }

    /// Ends the sessions in these ranges: drops their windows and refuses their requests from now on.
    pub fn end(&mut self, ranges: &[SessionRange]) {
        for &(first, last) in ranges {
            let first = first.max(SessionId(self.expired_up_to.0 + 1));
            if first > last {
                continue;
            }
            self.windows.remove_range(first..=last, |window| self.bytes -= window.bytes());
            if !mutant!("ended-sessions-forgotten") {
                self.ended.insert((first, last));
            }
        }
    }

    /// Whether any session in these ranges has a window.
    #[must_use]
    pub fn keeps_any(&self, ranges: &[SessionRange]) -> bool {
        self.sessions_in(ranges).next().is_some()
    }

    /// The sessions in these ranges that have a window.
    pub fn sessions_in(&self, ranges: &[SessionRange]) -> impl Iterator<Item = SessionId> {
        ranges.iter().flat_map(|&(first, last)| self.windows.range(first..=last)).map(|(session, _)| *session)
    }

    /// The size and the last use of each window in a range, in ascending order.
    pub fn usage(&self, (first, last): SessionRange) -> impl Iterator<Item = WindowUsage> {
        self.windows.range(first..=last).map(|(&session, window)| {
            let last_index = window.records.back().map_or(Index(0), |record| match record.outcome {
                StoredOutcome::Applied(Applied { index, .. }) | StoredOutcome::Fenced(index) => index,
            });
            WindowUsage { session, bytes: window.bytes() as u64, last_index }
        })
    }

    /// The sessions above the expired ones that have ended.
    #[must_use]
    pub fn ended(&self) -> &EndedSessions {
        &self.ended
    }

    /// Whether there is room to remember one more request. There always is for the first request that the client has
    /// not acknowledged, because its answer lets the client acknowledge more and so frees memory. A retry needs no
    /// room.
    #[must_use]
    pub fn has_room(&self, stamp: &RequestSeq) -> bool {
        self.has_room_within(stamp, SESSION_WINDOW_BYTES_MAX)
    }

    /// Like [`DedupTable::has_room`], with another limit for the size of a window.
    #[must_use]
    pub fn has_room_within(&self, stamp: &RequestSeq, bytes_max: usize) -> bool {
        let Some(window) = self.windows.get(&stamp.session) else { return true };
        window.bytes() <= bytes_max || stamp.sequence == stamp.acked_up_to.next() || window.find(stamp.sequence).is_ok()
    }

    /// Whether a session has a window.
    #[must_use]
    pub fn knows(&self, session: SessionId) -> bool {
        self.windows.contains_key(&session)
    }

    /// All sessions up to this id have expired.
    #[must_use]
    pub fn expired_up_to(&self) -> SessionId {
        self.expired_up_to
    }

    /// The newest session that has a window.
    #[must_use]
    pub fn newest(&self) -> SessionId {
        self.windows.last_key_value().map_or(SessionId::NONE, |(session, _)| *session)
    }

    /// Number of windows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.windows.len()
    }

    /// Whether no session has a window.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.windows.is_empty()
    }

    /// Approximate memory in use.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// A hash of the table, for comparing replicas.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let ended =
            self.ended.iter().fold(mix(self.expired_up_to.0), |hash, (first, last)| mix(hash ^ first.0) ^ last.0);
        self.windows.iter().fold(ended, |hash, (session, window)| mix(hash ^ window.digest(*session)))
    }

    /// Changes the window of a session on behalf of an epoch. Creates the window if necessary.
    fn change<T>(
        &mut self,
        session: SessionId,
        epoch: SessionEpoch,
        change: impl FnOnce(&mut Window) -> T,
    ) -> Result<T, ErrorCode> {
        if (session <= self.expired_up_to || self.ended.contains(session)) && !mutant!("expired-taken-for-new") {
            return Err(ErrorCode::SessionExpired);
        }
        if mutant!("window-evicted") && self.windows.len() > 2 && !self.knows(session) {
            let first = self.windows.first_key_value().map_or(session, |(first, _)| *first);
            self.windows.remove_range(first..=first, |window| self.bytes -= window.bytes());
        }

        let bytes = &mut self.bytes;
        let window = self.windows.get_or_insert_with(session, || {
            let window = Window::default();
            *bytes += window.bytes();
            window
        });
        if epoch < window.epoch && !mutant!("former-holder-admitted") {
            return Err(ErrorCode::SessionTaken);
        }
        window.epoch = epoch.max(window.epoch);

        let before = window.bytes();
        let changed = change(window);
        self.bytes = self.bytes - before + window.bytes();
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use crate::sessions::window::*;

    fn stamp(session: u64, sequence: u64, acked_up_to: u64) -> RequestSeq {
        RequestSeq {
            session: SessionId(session),
            epoch: SessionEpoch(1),
            sequence: Sequence(sequence),
            acked_up_to: Sequence(acked_up_to),
        }
    }

    fn decide(windows: &mut DedupTable, stamp: RequestSeq, digest: u64) -> Decision {
        windows.decide(&stamp, digest, Index(10 + stamp.sequence.0), 3, 2)
    }

    fn bytes_add_up(windows: &DedupTable) {
        let sum: usize = windows.windows.iter().map(|(_, window)| window.bytes()).sum();
        assert_eq!(windows.bytes, sum, "the sum is that of the windows");
        for (_, window) in windows.windows.iter() {
            assert!(window.records.iter().is_sorted_by(|a, b| a.sequence < b.sequence), "ascending");
            assert!(
                window.records.front().is_none_or(|record| record.sequence > window.acked_up_to),
                "not acknowledged"
            );
        }
    }

    #[test]
    fn a_number_is_applied_once_whatever_order_it_comes_in() {
        let mut windows = DedupTable::default();
        for sequence in [5, 1, 9, 3] {
            assert_eq!(decide(&mut windows, stamp(7, sequence, 0), sequence), Decision::Apply);
            assert_eq!(decide(&mut windows, stamp(7, sequence, 0), sequence), Decision::Repeat);
            bytes_add_up(&windows);
        }
        let applied = windows.applied(SessionId(7), Sequence(9)).expect("kept");
        assert_eq!((applied.index, applied.first_position, applied.increments), (Index(19), 3, 2));
        assert_eq!(decide(&mut windows, stamp(8, 5, 0), 5), Decision::Apply, "another session");
    }

    /// H6: the same sequence number with other content is not a retry.
    #[test]
    fn other_content_under_the_same_number_is_refused() {
        let mut windows = DedupTable::default();
        assert_eq!(decide(&mut windows, stamp(7, 1, 0), 1), Decision::Apply);
        assert_eq!(decide(&mut windows, stamp(7, 1, 0), 2), Decision::Refuse(ErrorCode::OtherContent));
        assert_eq!(decide(&mut windows, stamp(7, 1, 0), 1), Decision::Repeat);
    }

    /// S2: only the client acknowledges requests, and a retry of an acknowledged request never succeeds.
    #[test]
    fn only_acknowledged_outcomes_are_forgotten() {
        let mut windows = DedupTable::default();
        for sequence in 1..=100 {
            assert_eq!(decide(&mut windows, stamp(7, sequence, 0), 0), Decision::Apply);
        }
        assert_eq!(decide(&mut windows, stamp(7, 1, 0), 0), Decision::Repeat, "nothing slides by itself");
        assert_eq!(decide(&mut windows, stamp(7, 101, 60), 0), Decision::Apply);
        assert_eq!(decide(&mut windows, stamp(7, 60, 0), 0), Decision::Refuse(ErrorCode::Forgotten));
        assert_eq!(decide(&mut windows, stamp(7, 61, 0), 0), Decision::Repeat);
        assert_eq!(decide(&mut windows, stamp(7, 200, 199), 0), Decision::Apply);
        assert_eq!(windows.windows.get(&SessionId(7)).map(|window| window.records.len()), Some(1));
        bytes_add_up(&windows);
    }

    /// S1: a shard drops the windows of exactly the expired sessions, and refuses exactly these sessions.
    #[test]
    fn expiry_ends_the_sessions_up_to_its_id_and_no_other() {
        let mut windows = DedupTable::default();
        for session in 1..=4 {
            assert_eq!(decide(&mut windows, stamp(session, 1, 0), 0), Decision::Apply);
        }
        windows.expire(SessionId(2));
        windows.expire(SessionId(1));
        assert_eq!((windows.len(), windows.expired_up_to()), (2, SessionId(2)));
        for session in 1..=2 {
            let refused = Decision::Refuse(ErrorCode::SessionExpired);
            assert_eq!(decide(&mut windows, stamp(session, 1, 0), 0), refused, "never taken for new");
        }
        assert_eq!(windows.attach(SessionId(1), SessionEpoch(9)), Err(ErrorCode::SessionExpired));
        assert_eq!(windows.resolve(&stamp(2, 5, 4), Index(1)), Err(ErrorCode::SessionExpired));
        assert_eq!(decide(&mut windows, stamp(3, 1, 0), 0), Decision::Repeat);
        bytes_add_up(&windows);
    }

    /// N1: an ended session is refused for ever, whatever happens to the sessions around it.
    #[test]
    fn ended_sessions_are_dropped_and_refused() {
        let mut windows = DedupTable::default();
        for session in 1..=9 {
            assert_eq!(decide(&mut windows, stamp(session, 1, 0), 0), Decision::Apply);
        }
        let range = |first, last| (SessionId(first), SessionId(last));
        assert!(windows.keeps_any(&[range(3, 4)]) && !windows.keeps_any(&[range(10, 90)]));
        windows.end(&[range(2, 2), range(4, 6)]);
        assert!(!windows.keeps_any(&[range(4, 6)]));
        bytes_add_up(&windows);
        for session in [2, 4, 5, 6] {
            assert_eq!(decide(&mut windows, stamp(session, 2, 0), 0), Decision::Refuse(ErrorCode::SessionExpired));
        }
        for session in [1, 3, 7, 9] {
            assert_eq!(decide(&mut windows, stamp(session, 1, 0), 0), Decision::Repeat);
        }
        windows.expire(SessionId(4));
        assert_eq!(windows.ended().iter().collect::<Vec<_>>(), [range(5, 6)]);
        windows.end(&[range(1, 3)]);
        assert_eq!((windows.len(), windows.ended().len()), (3, 1));
        bytes_add_up(&windows);
    }

    #[test]
    fn attaching_tells_what_the_last_request_was_and_whether_any_was_fenced() {
        let mut windows = DedupTable::default();
        assert_eq!(decide(&mut windows, stamp(7, 3, 2), 33), Decision::Apply);
        assert_eq!(windows.resolve(&stamp(7, 4, 0), Index(9)), Ok(()));
        assert_eq!(decide(&mut windows, stamp(7, 5, 2), 55), Decision::Apply);
        let attachment = Attachment { floor: Sequence(2), reached: Sequence(5), digest: 55, fenced: Sequence(4) };
        assert_eq!(windows.attach(SessionId(7), SessionEpoch(2)), Ok(attachment));
    }

    /// S4: a request that was resolved as not applied is never applied later, even if its session had no window.
    #[test]
    fn resolving_fences_what_was_not_applied() {
        let mut windows = DedupTable::default();
        assert_eq!(windows.resolve(&stamp(7, 2, 0), Index(50)), Ok(()));
        assert_eq!(windows.fate(SessionId(7), Sequence(2)), RequestOutcome::Fenced(Index(50)));
        assert_eq!(decide(&mut windows, stamp(7, 2, 0), 0), Decision::Refuse(ErrorCode::Fenced));
        assert_eq!(decide(&mut windows, stamp(7, 3, 0), 0), Decision::Apply);
        assert_eq!(windows.resolve(&stamp(7, 3, 0), Index(51)), Ok(()));
        let fate = RequestOutcome::Applied { index: Index(13), first_position: 3, increments: 2, refused: 0 };
        assert_eq!(windows.fate(SessionId(7), Sequence(3)), fate);
        assert_eq!(decide(&mut windows, stamp(7, 9, 8), 0), Decision::Apply);
        assert_eq!(windows.resolve(&stamp(7, 3, 0), Index(52)), Ok(()));
        assert_eq!(windows.fate(SessionId(7), Sequence(3)), RequestOutcome::Forgotten);
        bytes_add_up(&windows);
    }

    #[test]
    fn attaching_with_a_newer_epoch_fences_the_previous_holder() {
        let mut windows = DedupTable::default();
        assert_eq!(decide(&mut windows, stamp(7, 3, 2), 0), Decision::Apply);
        assert_eq!(
            windows.attach(SessionId(7), SessionEpoch(2)),
            Ok(Attachment { floor: Sequence(2), reached: Sequence(3), digest: 0, fenced: Sequence(0) })
        );
        assert_eq!(decide(&mut windows, stamp(7, 3, 2), 0), Decision::Refuse(ErrorCode::SessionTaken));
        assert_eq!(windows.attach(SessionId(7), SessionEpoch(1)), Err(ErrorCode::SessionTaken));
        let later = RequestSeq { epoch: SessionEpoch(2), ..stamp(7, 3, 2) };
        assert_eq!(decide(&mut windows, later, 0), Decision::Repeat);
    }

    /// S3: outcomes are stored by original position, so a retry that was split differently gets the right ones.
    #[test]
    fn outcomes_are_found_by_original_position() {
        let detail = |positions: Option<&[u32]>| IncrementResults {
            positions: positions.map(Into::into),
            refused: [1].into(),
            values: [10, 0, 30].into(),
            limit: None,
        };
        let applied = |positions| Applied {
            index: Index(1),
            first_position: 0,
            increments: 3,
            detail: Some(detail(positions).into()),
        };
        let whole = applied(None);
        assert_eq!(whole.answer_to(None), (vec![1], vec![10, 0, 30]));
        assert_eq!(whole.answer_to(Some(&[1, 2])), (vec![0], vec![0, 30]));
        let part = applied(Some(&[4, 7, 9]));
        assert_eq!(part.answer_to(Some(&[4, 7, 9])), (vec![1], vec![10, 0, 30]));
        assert_eq!(part.answer_to(Some(&[7])), (vec![0], vec![0]));
        assert_eq!(part.answer_to(Some(&[5, 9])), (vec![], vec![30]));
    }

    #[test]
    fn a_full_window_still_accepts_retries_and_the_oldest_unacknowledged_request() {
        let mut windows = DedupTable::default();
        let values = vec![0; SESSION_WINDOW_BYTES_MAX / 8].into_boxed_slice();
        assert_eq!(decide(&mut windows, stamp(7, 2, 0), 0), Decision::Apply);
        windows.record(SessionId(7), Sequence(2), IncrementResults { values, ..IncrementResults::default() });
        bytes_add_up(&windows);
        assert!(!windows.has_room(&stamp(7, 3, 0)));
        assert!(windows.has_room(&stamp(7, 1, 0)), "it is the first request without an acknowledged answer");
        assert!(windows.has_room(&stamp(7, 2, 0)), "it was decided before");
        assert!(windows.has_room(&stamp(8, 3, 0)), "another session's");
        assert_eq!(decide(&mut windows, stamp(7, 3, 2), 0), Decision::Apply);
        assert!(windows.has_room(&stamp(7, 4, 2)));
        bytes_add_up(&windows);
    }

    #[test]
    fn equal_histories_have_equal_digests() {
        let history = |last: u64| {
            let mut windows = DedupTable::default();
            (1..=last).for_each(|sequence| {
                decide(&mut windows, stamp(7, sequence, sequence / 2), sequence);
            });
            windows.digest()
        };
        assert_eq!(history(9), history(9));
        assert_ne!(history(9), history(10));
    }

    #[test]
    fn replicas_that_answer_a_retry_differently_have_other_digests() {
        /// Positions, refused positions, values.
        type Results = (Option<&'static [u32]>, &'static [u32], &'static [i64]);
        let mut digests = std::collections::BTreeSet::new();
        let all: [Results; 8] = [
            (None, &[], &[]),
            (None, &[1], &[]),
            (None, &[], &[1]),
            (None, &[1], &[1]),
            (None, &[1, 1], &[]),
            (Some(&[]), &[], &[]),
            (Some(&[1]), &[], &[]),
            (Some(&[2]), &[], &[]),
        ];
        for (positions, refused, values) in all {
            let mut windows = DedupTable::default();
            assert_eq!(decide(&mut windows, stamp(7, 1, 0), 0), Decision::Apply);
            let positions = positions.map(Into::into);
            let results = IncrementResults { positions, refused: refused.into(), values: values.into(), limit: None };
            windows.record(SessionId(7), Sequence(1), results);
            digests.insert(windows.digest());
        }
        assert_eq!(digests.len(), all.len());
    }
}
