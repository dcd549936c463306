//! What became of the lines that were sent, without I/O.
//!
//! The keys of a group of lines are sent in several requests, and several groups are in flight. When a request fails,
//! the run ends, and some groups behind it may have been counted already:
//!
//! ```text
//! groups  counted │ unknown │ refused │ counted │ refused │ not sent
//!                                               └ a later run continues here
//! ```
//!
//! The results before that point are reported. After it, nothing was counted, and nothing ever will be.

use crate::input::progress::ReadState;
use dkc::client::blocking::Tally;
use std::collections::VecDeque;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupNumber(u64);

struct Group {
    /// How far the input was read before these lines.
    start: ReadState,
    /// Requests without an answer.
    unanswered: usize,
    tally: Tally,
}

impl Group {
    /// Whether some of it was counted, or may have been.
    fn may_be_counted(&self) -> bool {
        self.tally.acknowledged + self.tally.unknown > 0
    }
}

/// The groups of a run.
#[derive(Default)]
pub(super) struct Groups {
    /// All groups from the first one on whose results are not final.
    groups: VecDeque<Group>,
    /// The number of the first of them.
    first: u64,
    /// The sum of the groups before.
    tally: Tally,
}

impl Groups {
    /// Begins a group, which is sent in this many requests.
    pub(super) fn begin(&mut self, start: ReadState, requests: usize) -> GroupNumber {
        self.groups.push_back(Group { start, unanswered: requests, tally: Tally::default() });
        GroupNumber(self.first + self.groups.len() as u64 - 1)
    }

    /// Adds a request to a group that still waits for an answer.
    pub(super) fn add_request(&mut self, number: GroupNumber) {
        self.group_mut(number).unanswered += 1;
    }

    fn group_mut(&mut self, number: GroupNumber) -> &mut Group {
        let index = usize::try_from(number.0 - self.first).expect("it is the index of a group that has no reply");
        &mut self.groups[index]
    }

    /// Records the results of a request.
    pub(super) fn note(&mut self, number: GroupNumber, results: Tally) {
        let group = self.group_mut(number);
        add(&mut group.tally, results);
        group.unanswered -= 1;
        // If none of a group was counted, the run may have to continue before it.
        while let Some(group) = self.groups.pop_front_if(|group| group.unanswered == 0 && group.may_be_counted()) {
            add(&mut self.tally, group.tally);
            self.first += 1;
        }
    }

    /// Returns the results of all groups. All requests were answered.
    pub(super) fn end(self) -> Tally {
        self.groups.into_iter().fold(self.tally, |mut sum, group| {
            add(&mut sum, group.tally);
            sum
        })
    }

    /// Leaves the groups at the end of which nothing was counted to a later run. Returns the results of the others, and
    /// where the later run continues; `None` if that is at the end of what was read. `unsent` is the start of the lines
    /// that were not sent.
    pub(super) fn end_early(mut self, unsent: Option<ReadState>) -> (Tally, Option<ReadState>) {
        let mut rest = unsent;
        while let Some(group) = self.groups.pop_back_if(|group| !group.may_be_counted()) {
            rest = Some(group.start);
        }
        (self.end(), rest)
    }
}

fn add(sum: &mut Tally, tally: Tally) {
    sum.acknowledged += tally.acknowledged;
    sum.refused += tally.refused;
    sum.unknown += tally.unknown;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::progress::KeyCounts;
    use proptest::prelude::*;
    use proptest::sample::Index;

    const COUNTED: Tally = Tally { acknowledged: 10, refused: 0, unknown: 0 };
    const REFUSED: Tally = Tally { acknowledged: 0, refused: 10, unknown: 0 };
    const UNKNOWN: Tally = Tally { acknowledged: 0, refused: 0, unknown: 10 };
    const MIXED: Tally = Tally { acknowledged: 4, refused: 6, unknown: 0 };

    fn after(lines: u64) -> ReadState {
        ReadState { file: 0, lines, is_cut: false, keys: KeyCounts { lines, taken: lines, ..KeyCounts::default() } }
    }

    fn sum(tally: Tally) -> u64 {
        tally.acknowledged + tally.refused + tally.unknown
    }

    /// Ends a run in which each group has ten lines and one request, and in which further lines were not sent.
    fn end(results: &[Tally]) -> (u64, Option<u64>) {
        let mut groups = Groups::default();
        let numbers: Vec<GroupNumber> = (0..results.len()).map(|at| groups.begin(after(10 * at as u64), 1)).collect();
        numbers.iter().zip(results).for_each(|(number, result)| groups.note(*number, *result));
        let (tally, rest) = groups.end_early(Some(after(10 * results.len() as u64)));
        (sum(tally), rest.map(|rest| rest.lines))
    }

    #[test]
    fn a_run_goes_on_after_the_last_group_that_may_have_been_counted() {
        for (why, results, lines) in [
            ("the first request failed", &[][..], 0),
            ("no answer came in time", &[COUNTED, UNKNOWN, UNKNOWN], 30),
            ("no server was reached any more", &[COUNTED, UNKNOWN, REFUSED, REFUSED], 20),
            ("memory is full", &[COUNTED, REFUSED, REFUSED], 10),
            ("memory is full for new keys", &[COUNTED, REFUSED, COUNTED, REFUSED, MIXED, REFUSED], 50),
            ("nothing was counted", &[REFUSED, REFUSED], 0),
        ] {
            assert_eq!(end(results), (lines, Some(lines)), "{why}");
        }
    }

    proptest! {
        #[test]
        fn every_line_is_in_the_results_or_left_to_the_next_run(
            groups in prop::collection::vec(prop::collection::vec(0_usize..4, 1..4), 0..12),
            order in prop::collection::vec(any::<Index>(), 40),
            is_all_sent in any::<bool>(),
        ) {
            let (mut run, mut requests, mut lines) = (Groups::default(), Vec::new(), 0);
            let mut counted_up_to = 0;
            for results in &groups {
                let number = run.begin(after(lines), results.len());
                let results = results.iter().map(|result| [COUNTED, REFUSED, UNKNOWN, MIXED][*result]);
                results.clone().for_each(|result| requests.push((number, result)));
                lines += results.clone().map(sum).sum::<u64>();
                counted_up_to = if results.clone().all(|result| result == REFUSED) { counted_up_to } else { lines };
            }
            // Answers come in any order.
            for index in order.iter().take(requests.len()) {
                let (number, result) = requests.swap_remove(index.index(requests.len()));
                run.note(number, result);
            }
            let (tally, rest) = run.end_early((!is_all_sent).then(|| after(lines)));
            let from = rest.map_or(lines, |rest| rest.lines);
            prop_assert_eq!((sum(tally), from), (counted_up_to, counted_up_to));
        }
    }
}
