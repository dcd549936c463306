//! The sequence numbers of one session: which are in use, up to which all are answered, and whether there is room for
//! more.
//!
//! ```text
//!   … answered │ 41 answered │ 42 in flight │ 43 answered │ 44 unresolved │ next: 45
//!              └ acknowledged up to 41: the highest number with all up to it answered
//! ```
//!
//! A number is *answered* when the client needs to know nothing more about its request: it had its answer, or was never
//! applied and never will be. A number is *unresolved* when its request has ended with an unknown outcome. The client
//! does not acknowledge it, so the shards keep its outcome, and a later `resolve` finds it. The window of numbers that
//! are not acknowledged is bounded. So an unresolved number fills it in the end, and the client opens a new session.
//! No number is used for two requests.

use super::OpId;
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, Sequence};
use dkc_types::limits::{CLIENT_WINDOW_BYTES_MAX, SESSION_SPAN_MAX};
use dkc_types::session::Credentials;
use std::collections::VecDeque;

/// The state of a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NumberState {
    /// Its request is in flight.
    Open,
    /// Its request has ended, and may have been applied, or may be sent again.
    Unresolved,
    /// The client needs to know nothing more about its request.
    Answered,
}

#[derive(Debug)]
struct WindowItem {
    number_state: NumberState,
    /// Estimated bytes that a shard keeps for its outcome.
    bytes: u32,
    /// The operation that has the number. Named sessions do not need it.
    operation: Option<OpId>,
}

/// The numbers of one session.
#[derive(Debug)]
pub(super) struct SequenceNumbers {
    pub(super) credentials: Credentials,
    /// When to replace the session by a new one.
    pub(super) rotate_at: Micros,
    /// From then on servers may have evicted the session to make room for others.
    pub(super) stale_at: Micros,
    /// Whether the client closes the session when it stops using it. Not a named one, which the application closes, nor
    /// one that has ended.
    pub(super) auto_close: bool,
    acked_up_to: Sequence,
    /// The numbers above `acked_up_to`, in order.
    window: VecDeque<WindowItem>,
    window_bytes: usize,
    /// Numbers in the window, at most.
    pub(super) span_max: u64,
    open: usize,
    /// The session is being closed. The server was told which number is the last, so no more can be used.
    pub(super) closing: bool,
    /// The highest number that an earlier holder of the session used. If the session were closed at a lower one, the
    /// requests above that would count again in the next session.
    pub(super) reached: Sequence,
    /// Requests acknowledge no higher number, so that the shards keep the later outcomes.
    pub(super) acknowledged_max: Option<Sequence>,
}

impl SequenceNumbers {
    /// The first number is the one after `settled`.
    pub(super) fn new(credentials: Credentials, settled: Sequence, rotate_at: Micros) -> SequenceNumbers {
        let window = VecDeque::new();
        SequenceNumbers {
            credentials,
            rotate_at,
            stale_at: Micros(u64::MAX),
            auto_close: false,
            acked_up_to: settled,
            window,
            window_bytes: 0,
            span_max: SESSION_SPAN_MAX,
            open: 0,
            closing: false,
            reached: settled,
            acknowledged_max: None,
        }
    }

    /// The highest number with all up to it answered.
    pub(super) fn acked_up_to(&self) -> Sequence {
        self.acked_up_to
    }

    /// The number that requests acknowledge.
    pub(super) fn acknowledged(&self) -> Sequence {
        self.acknowledged_max.map_or(self.acked_up_to, |max| max.min(self.acked_up_to))
    }

    /// The next unused number.
    pub(super) fn next(&self) -> Sequence {
        Sequence(self.acked_up_to.0 + self.window.len() as u64 + 1)
    }

    /// The state of a number that was used.
    pub(super) fn number_state(&self, number: Sequence) -> Option<NumberState> {
        if number <= self.acked_up_to {
            return Some(NumberState::Answered);
        }
        Some(self.window.get(self.index(number))?.number_state)
    }

    /// Whether the window has room for another request, whose outcome takes `bytes`.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.window.is_empty()
            || ((self.window.len() as u64) < self.span_max && self.window_bytes + bytes <= CLIENT_WINDOW_BYTES_MAX)
    }

    /// Whether more than three quarters of the window are used.
    pub(super) fn is_nearly_full(&self) -> bool {
        4 * self.window.len() as u64 > 3 * self.span_max || 4 * self.window_bytes > 3 * CLIENT_WINDOW_BYTES_MAX
    }

    /// Estimated bytes of the outcomes that are not acknowledged.
    pub(super) fn window_bytes(&self) -> usize {
        self.window_bytes
    }

    /// Whether it is useless to wait for room, because the window begins with an unresolved number.
    pub(super) fn is_stuck(&self) -> bool {
        self.window.front().is_some_and(|item| item.number_state == NumberState::Unresolved)
    }

    /// The operation that has the first number of the window.
    pub(super) fn first_operation(&self) -> Option<OpId> {
        self.window.front()?.operation
    }

    /// Whether a quarter of the window's requests have ended.
    pub(super) fn has_many_answered(&self) -> bool {
        4 * self.open <= 3 * self.window.len()
    }

    /// Whether requests are in flight.
    pub(super) fn is_busy(&self) -> bool {
        self.open > 0
    }

    /// Whether every request is answered, so that the session can be closed. While a number is unresolved, the servers
    /// must keep its outcome.
    pub(super) fn is_all_answered(&self) -> bool {
        self.window.is_empty() || mutant!("closed-before-all-is-known")
    }

    /// Takes the next number.
    pub(super) fn take(&mut self, bytes: usize) -> Sequence {
        self.take_for(None, bytes)
    }

    /// The same, and remembers the operation.
    pub(super) fn take_for(&mut self, operation: Option<OpId>, bytes: usize) -> Sequence {
        let number = self.next();
        self.window.push_back(WindowItem { number_state: NumberState::Open, bytes: bytes as u32, operation });
        self.window_bytes += bytes;
        self.open += 1;
        number
    }

    /// Uses an unresolved number again.
    pub(super) fn reuse(&mut self, number: Sequence) {
        self.change(number, NumberState::Open);
    }

    /// Marks a number as answered.
    pub(super) fn mark_answered(&mut self, number: Sequence) {
        self.change(number, NumberState::Answered);
        let over = |item: &mut WindowItem| {
            item.number_state == NumberState::Answered
                || (mutant!("low-water-past-unknown") && item.number_state == NumberState::Unresolved)
        };
        while let Some(item) = self.window.pop_front_if(over) {
            self.acked_up_to = self.acked_up_to.next();
            self.window_bytes -= item.bytes as usize;
        }
    }

    /// Marks a number as unresolved.
    pub(super) fn mark_unresolved(&mut self, number: Sequence) {
        self.change(number, NumberState::Unresolved);
    }

    fn change(&mut self, number: Sequence, number_state: NumberState) {
        let index = self.index(number);
        let item = &mut self.window[index];
        self.open -= usize::from(item.number_state == NumberState::Open);
        self.open += usize::from(number_state == NumberState::Open);
        item.number_state = number_state;
    }

    fn index(&self, number: Sequence) -> usize {
        (number.0 - self.acked_up_to.0 - 1) as usize
    }
}

#[cfg(test)]
mod tests {
    use crate::core::numbers::*;
    use dkc_types::ids::{SessionEpoch, SessionId, SessionToken};

    fn numbers(settled: u64) -> SequenceNumbers {
        let credentials = Credentials { session: SessionId(1), epoch: SessionEpoch(1), token: SessionToken(0) };
        SequenceNumbers::new(credentials, Sequence(settled), Micros(0))
    }

    #[test]
    fn the_acknowledged_number_never_passes_one_without_an_answer() {
        let mut numbers = numbers(40);
        let taken: Vec<u64> = (0..5).map(|_| numbers.take(10).0).collect();
        assert_eq!(taken, [41, 42, 43, 44, 45]);
        numbers.mark_answered(Sequence(43));
        numbers.mark_answered(Sequence(41));
        assert_eq!(numbers.acked_up_to(), Sequence(41));
        numbers.mark_answered(Sequence(42));
        assert_eq!(numbers.acked_up_to(), Sequence(43));
        numbers.mark_unresolved(Sequence(44));
        numbers.mark_answered(Sequence(45));
        assert_eq!((numbers.acked_up_to(), numbers.next()), (Sequence(43), Sequence(46)));
        assert!(numbers.is_stuck() && !numbers.is_busy() && !numbers.is_all_answered());
        numbers.reuse(Sequence(44));
        assert!(numbers.is_busy() && !numbers.is_stuck());
        numbers.mark_answered(Sequence(44));
        assert_eq!((numbers.acked_up_to(), numbers.next()), (Sequence(45), Sequence(46)));
        assert!(numbers.is_all_answered());
        assert_eq!(numbers.window_bytes, 0);
        assert_eq!(numbers.number_state(Sequence(44)), Some(NumberState::Answered));
        assert_eq!(numbers.number_state(Sequence(46)), None);
    }

    #[test]
    fn a_window_is_bounded_in_numbers_and_bytes() {
        let mut narrow = numbers(0);
        (0..SESSION_SPAN_MAX).for_each(|_| {
            assert!(narrow.has_room(1));
            narrow.take(1);
        });
        assert!(!narrow.has_room(1));
        narrow.mark_answered(Sequence(2));
        assert!(!narrow.has_room(1), "the first holds up the mark");
        narrow.mark_answered(Sequence(1));
        assert!(narrow.has_room(1));
        let mut heavy = numbers(0);
        assert!(heavy.has_room(2 * CLIENT_WINDOW_BYTES_MAX), "one always has room");
        heavy.take(CLIENT_WINDOW_BYTES_MAX);
        assert!(!heavy.has_room(1));
    }
}
