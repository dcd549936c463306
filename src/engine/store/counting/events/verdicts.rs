//! The verdicts of the events that are applied while a checkpoint is written: after its entry A, up to its entry B.
//!
//! Replay cannot decide these events again. A refusal depends on a count that replay may skip, and a duplicate on an id
//! that may have been swept before it was copied. So a checkpoint saves two bits for each event, and replay follows
//! them. Reservations get them too.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use dkc_counters::archive::VerdictsPiece;
use dkc_mutant::mutant;
use dkc_types::event::EventVerdict;
use dkc_types::ids::Index;

/// A piece takes no further entry once it has this many events.
const PIECE_EVENTS: u32 = 1 << 16;

/// What an event has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// It was a duplicate or too old, or its part was not applied.
    Nothing,
    /// Its id was new. `reservations` says what the verdicts mean for holds.
    New(EventVerdict),
}

/// The verdicts since a checkpoint began. Its builder owns them, so recording ends with it, also if it is abandoned.
pub(crate) type Recording = Rc<RefCell<Vec<VerdictsPiece>>>;

/// Records verdicts for a checkpoint that is being written, and replays the verdicts of a loaded one. Within an entry,
/// [`Verdicts::saved`] and [`Verdicts::record`] are called once for each event, in order.
#[derive(Default)]
pub(crate) struct Verdicts {
    recording: RefCell<Weak<RefCell<Vec<VerdictsPiece>>>>,
    saved: VecDeque<VerdictsPiece>,
    /// The entry that is being replayed.
    replayed: Index,
    /// How many of its verdicts were taken.
    taken: u32,
}

impl Verdicts {
    /// Records verdicts until the result is dropped.
    pub(crate) fn begin_recording(&self) -> Recording {
        let recording = Recording::default();
        let earlier = self.recording.replace(Rc::downgrade(&recording));
        assert_eq!(earlier.strong_count(), 0, "a shard writes one checkpoint at a time");
        recording
    }

    /// Adds a piece of a checkpoint that spans the entries after `from`, up to `to`.
    pub(crate) fn load(&mut self, piece: VerdictsPiece, from: Index, to: Index) -> Result<(), &'static str> {
        let after = self.saved.back().and_then(|last| last.indexes.last()).unwrap_or(&from.0);
        let is_valid = [after].into_iter().chain(&piece.indexes).is_sorted_by(|a, b| a < b)
            && piece.indexes.last().is_some_and(|last| *last <= to.0)
            && piece.ends.len() == piece.indexes.len()
            && piece.ends.is_sorted()
            && piece.codes.len() == event_count(&piece).div_ceil(4) as usize;
        if !is_valid {
            return Err("the verdicts of events are invalid");
        }
        self.saved.push_back(piece);
        Ok(())
    }

    /// The saved effect of the next event of an entry. `None` after B, and if salvage has lost it.
    pub(super) fn saved(&mut self, index: Index) -> Option<Effect> {
        while self.saved.pop_front_if(|piece| piece.indexes.last() < Some(&index.0)).is_some() {}
        let piece = self.saved.front()?;
        if mutant!("replay-decides-events-again") {
            return None;
        }

        let entry = piece.indexes.binary_search(&index.0).ok()?;
        let taken = if self.replayed == index { self.taken } else { 0 };
        self.replayed = index;
        self.taken = taken + 1;

        // A byte has the codes of four events.
        let start = entry.checked_sub(1).map_or(0, |before| piece.ends[before]);
        let at = (start..piece.ends[entry]).nth(taken as usize)? as usize;
        Some(EventVerdict::of_number(piece.codes[at / 4] >> (at % 4 * 2) & 3).map_or(Effect::Nothing, Effect::New))
    }

    /// Notes the effect of the next event of an entry.
    pub(super) fn record(&mut self, index: Index, effect: Effect) {
        let Some(recording) = self.recording.get_mut().upgrade() else { return };
        let mut pieces = recording.borrow_mut();

        // All events of an entry go into one piece.
        let has_entry = |piece: &VerdictsPiece| piece.indexes.last() == Some(&index.0);
        let mut piece = pieces.pop_if(|last| has_entry(last) || event_count(last) < PIECE_EVENTS).unwrap_or_default();
        let at = event_count(&piece);
        if has_entry(&piece) {
            piece.ends.pop();
        } else {
            piece.indexes.push(index.0);
        }
        piece.ends.push(at + 1);

        piece.codes.resize(at as usize / 4 + 1, 0);
        if let Effect::New(verdict) = effect {
            piece.codes[at as usize / 4] |= (verdict as u8) << (at % 4 * 2);
        }
        pieces.push(piece);
    }

    /// Passes over events that are not applied. So the position of a verdict depends only on the bytes of its entry.
    pub(crate) fn skip(&mut self, index: Index, events: u32) {
        for _ in 0..events {
            self.saved(index);
            self.record(index, Effect::Nothing);
        }
    }
}

fn event_count(piece: &VerdictsPiece) -> u32 {
    piece.ends.last().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(index: u64, nth: u32) -> Effect {
        EventVerdict::of_number(((index + u64::from(nth)) % 5) as u8).map_or(Effect::Nothing, Effect::New)
    }

    fn recorded(entries: &[(u64, u32)]) -> Vec<VerdictsPiece> {
        let mut verdicts = Verdicts::default();
        let recording = verdicts.begin_recording();
        for &(index, events) in entries {
            (0..events).for_each(|nth| verdicts.record(Index(index), effect(index, nth)));
        }
        recording.take()
    }

    #[test]
    fn verdicts_are_found_across_pieces_also_after_a_lost_entry() {
        let entries = [(2, 3), (3, 2), (5, PIECE_EVENTS), (6, 1), (9, 6)];
        let (pieces, mut verdicts) = (recorded(&entries), Verdicts::default());
        assert_eq!(pieces.len(), 2);
        pieces.into_iter().for_each(|piece| verdicts.load(piece, Index(1), Index(9)).unwrap());
        for (index, events) in entries.into_iter().filter(|(index, _)| *index != 3) {
            assert!((0..events).all(|nth| verdicts.saved(Index(index)) == Some(effect(index, nth))));
            assert_eq!(verdicts.saved(Index(index)), None);
        }
    }

    #[test]
    fn a_piece_that_contradicts_itself_or_its_checkpoint_is_refused() {
        let damages: [fn(&mut VerdictsPiece); 5] = [
            |piece| piece.indexes[0] = 1,
            |piece| piece.indexes[1] = 4,
            |piece| piece.ends[0] = 99,
            |piece| piece.indexes.truncate(1),
            |piece| piece.codes.truncate(1),
        ];
        for damage in damages {
            let mut piece = recorded(&[(2, 3), (3, 2)]).remove(0);
            damage(&mut piece);
            assert!(Verdicts::default().load(piece, Index(1), Index(3)).is_err());
        }
    }
}
