//! Ids of ended sessions, as ranges.
//!
//! Session ids only grow and are never reused. So to refuse late copies of requests for ever, a shard only has to know
//! which ids have ended: all ids up to the expired one, and above it those in these ranges. When ranges are recorded,
//! there is an open session between every two of them. So the number of sessions that are open at a time limits the
//! number of ranges.

use std::collections::BTreeMap;

use dkc_counters::archive::EndedPiece;
use dkc_types::ids::{FormatLevel, SessionId};
use dkc_types::limits::ARCHIVE_PIECE_BYTES;

/// A range of session ids: the first and the last one.
pub type SessionRange = (SessionId, SessionId);

/// A set of session ids, stored as ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndedSessions {
    /// The last id of each range, by its first id.
    ranges: BTreeMap<SessionId, SessionId>,
}

impl EndedSessions {
    /// Whether a session has ended.
    #[must_use]
    pub fn contains(&self, session: SessionId) -> bool {
        // This is checked for every request, and mostly there are no ranges.
        !self.ranges.is_empty() && self.ranges.range(..=session).next_back().is_some_and(|(_, last)| session <= *last)
    }

    /// Adds a range, and merges it with the ranges that it overlaps or touches.
    pub fn insert(&mut self, (mut first, mut last): SessionRange) {
        if first > last {
            return;
        }
        // Ranges that begin inside the new one or right after it.
        let behind = SessionId(last.0.saturating_add(1));
        while let Some((&start, &end)) = self.ranges.range(..=behind).next_back()
            && end.0.saturating_add(1) >= first.0
        {
            self.ranges.remove(&start);
            first = first.min(start);
            last = last.max(end);
        }
        self.ranges.insert(first, last);
    }

    /// Removes all ids up to this one.
    pub fn remove_up_to(&mut self, expired_up_to: SessionId) {
        while let Some(range) = self.ranges.first_entry().filter(|range| *range.key() <= expired_up_to) {
            let last = range.remove();
            if last > expired_up_to {
                self.ranges.insert(SessionId(expired_up_to.0 + 1), last);
            }
        }
    }

    /// All ranges, ascending.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = SessionRange> + '_ {
        self.ranges.iter().map(|(first, last)| (*first, *last))
    }

    /// The ranges that begin at `from` or later.
    pub fn from(&self, from: SessionId) -> impl Iterator<Item = SessionRange> + '_ {
        self.ranges.range(from..).map(|(first, last)| (*first, *last))
    }

    /// Number of ranges.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Whether there are no ranges.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Adds a range from a checkpoint. It must come after all existing ones, with a gap in between.
    ///
    /// # Errors
    /// It does not.
    pub fn push(&mut self, (first, last): SessionRange) -> Result<(), &'static str> {
        let after = self.ranges.last_key_value().map_or(0, |(_, last)| last.0);
        if first > last || (first.0 <= after.saturating_add(1) && after > 0) || first == SessionId::NONE {
            return Err("ranges of ended sessions are out of order");
        }
        self.ranges.insert(first, last);
        Ok(())
    }
}

/// Maximum number of ranges in one piece of a checkpoint.
const PIECE_RANGES: usize = ARCHIVE_PIECE_BYTES / 16;

/// Splits ranges into pieces of bounded size for a checkpoint. Empty if there are no ranges and the level is the first
/// one.
pub fn pieces(ranges: &[SessionRange], level: FormatLevel) -> Vec<EndedPiece> {
    let piece = |ranges: &[SessionRange]| EndedPiece {
        level: level.0,
        firsts: ranges.iter().map(|(first, _)| first.0).collect(),
        lasts: ranges.iter().map(|(_, last)| last.0).collect(),
    };
    let mut pieces: Vec<EndedPiece> = ranges.chunks(PIECE_RANGES).map(piece).collect();
    if pieces.is_empty() && level > FormatLevel::FIRST {
        pieces.push(piece(&[]));
    }
    pieces
}

impl EndedSessions {
    /// Adds the ranges of the next piece.
    ///
    /// # Errors
    /// Its columns have different lengths, or its ranges do not come after the existing ones.
    pub fn add(&mut self, piece: &EndedPiece) -> Result<(), &'static str> {
        if piece.firsts.len() != piece.lasts.len() {
            return Err("the columns of ended sessions have inconsistent lengths");
        }
        let mut ranges = piece.firsts.iter().zip(&piece.lasts);
        ranges.try_for_each(|(&first, &last)| self.push((SessionId(first), SessionId(last))))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::sessions::ended::*;
    use dkc_types::prng::Prng;

    #[test]
    fn ranges_are_the_set_of_their_ids() {
        for seed in 0..200 {
            let mut prng = Prng::new(seed);
            let (mut ended, mut ids) = (EndedSessions::default(), BTreeSet::new());
            for _ in 0..60 {
                let first = 1 + prng.below(80);
                let span_max = if prng.chance(1, 4) { 30 } else { 2 };
                let last = first + prng.below(span_max);
                if prng.chance(1, 12) {
                    ended.remove_up_to(SessionId(first));
                    ids.retain(|id| *id > first);
                    continue;
                }
                ended.insert((SessionId(first), SessionId(last)));
                ids.extend(first..=last);
                assert!((0..120).all(|id| ended.contains(SessionId(id)) == ids.contains(&id)), "seed {seed}");
                let ranges: Vec<SessionRange> = ended.iter().collect();
                assert!(ranges.windows(2).all(|pair| pair[0].1.0 + 1 < pair[1].0.0), "a gap lies between two ranges");
                let mut again = EndedSessions::default();
                assert!(ranges.into_iter().all(|range| again.push(range).is_ok()));
                assert_eq!(again, ended);
            }
        }
    }

    #[test]
    fn ranges_that_overlap_or_touch_are_refused() {
        let range = |first, last| (SessionId(first), SessionId(last));
        let mut ended = EndedSessions::default();
        assert!(ended.push(range(0, 3)).is_err() && ended.push(range(5, 4)).is_err());
        assert!(ended.push(range(1, 3)).is_ok());
        assert!(
            ended.push(range(4, 4)).is_err() && ended.push(range(2, 9)).is_err() && ended.push(range(5, 9)).is_ok()
        );
        ended.insert(range(u64::MAX, u64::MAX));
        assert!(ended.contains(SessionId(u64::MAX)) && !ended.contains(SessionId(10)));
    }
}
