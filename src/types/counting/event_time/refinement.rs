//! What [`EventTimes`](super::EventTimes) knows besides its spans, from format level 13 on.

use super::Span;
use crate::limits::EVENT_TTL_SECONDS_DEFAULT;

/// Maximum number of TTLs that are told apart.
const TTLS_MAX: usize = 8;

/// Narrows down which events may have lost their ids. Like the spans, it errs only towards too many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Refinement {
    /// The first and the last time of the events whose ids may have gone without leaving a marker.
    unmarked: Option<[u32; 2]>,
    /// TTLs, each with the latest time of an event that has had it. Both ascend: a longer TTL matters only for later
    /// times.
    ttls: Vec<[u32; 2]>,
}

impl Refinement {
    /// Maximum length of [`Refinement::to_numbers`].
    pub(super) const NUMBERS_MAX: usize = 2 + 2 * TTLS_MAX;

    /// What has to be assumed of spans without a refinement: no id has left a marker, and all had the default TTL.
    pub(super) fn assumed(all: &[Span], forgotten: &[Span]) -> Refinement {
        let ttls = all.iter().map(|span| [EVENT_TTL_SECONDS_DEFAULT, span.last]).max().into_iter().collect();
        let mut assumed = Refinement { unmarked: None, ttls };
        forgotten.iter().for_each(|span| assumed.note_unmarked([span.first, span.last]));
        assumed
    }

    pub(super) fn note_unmarked(&mut self, [first, last]: [u32; 2]) {
        self.unmarked = Some(self.unmarked.map_or([first, last], |[from, to]| [from.min(first), to.max(last)]));
    }

    pub(super) fn is_unmarked(&self, (first, last): (u32, u32)) -> bool {
        self.unmarked.is_some_and(|[from, to]| from <= last && first <= to)
    }

    #[inline]
    pub(super) fn note_ttl(&mut self, ttl_seconds: u32, time: u32) {
        match self.ttls.last_mut() {
            Some([longest, latest]) if *longest == ttl_seconds => *latest = time.max(*latest),
            _ => self.insert_ttl(ttl_seconds, time),
        }
    }

    fn insert_ttl(&mut self, ttl_seconds: u32, time: u32) {
        if self.shortest_ttl(time).is_some_and(|shortest| shortest <= ttl_seconds) {
            return;
        }
        self.ttls.retain(|&[other, latest]| other < ttl_seconds || latest > time);
        self.ttls.insert(self.ttls.partition_point(|[other, _]| *other < ttl_seconds), [ttl_seconds, time]);
        if self.ttls.len() > TTLS_MAX {
            let [shortest, _] = self.ttls.remove(0);
            self.ttls[0][0] = shortest;
        }
    }

    /// The shortest TTL of the events with this time or a later one. `None` if there were none.
    pub(super) fn shortest_ttl(&self, time: u32) -> Option<u32> {
        self.ttls.iter().find(|[_, latest]| *latest >= time).map(|[ttl_seconds, _]| *ttl_seconds)
    }

    pub(super) fn merge(&mut self, other: &Refinement) {
        other.unmarked.into_iter().for_each(|times| self.note_unmarked(times));
        other.ttls.iter().for_each(|&[ttl_seconds, time]| self.note_ttl(ttl_seconds, time));
    }

    /// The unmarked times, or 1 and 0 for an empty range. Then each TTL with its time.
    pub(super) fn to_numbers(&self) -> Vec<u32> {
        [&self.unmarked.unwrap_or([1, 0]), self.ttls.as_flattened()].concat()
    }

    /// The opposite of [`Refinement::to_numbers`]. `None` if the numbers are invalid.
    pub(super) fn of_numbers(numbers: &[u32]) -> Option<Refinement> {
        let ([unmarked, ttls @ ..], []) = numbers.as_chunks::<2>() else { return None };
        let is_valid = ttls.len() <= TTLS_MAX && ttls.is_sorted_by(|one, next| one[0] < next[0] && one[1] < next[1]);
        let unmarked = Some(*unmarked).filter(|[first, last]| first <= last);
        is_valid.then(|| Refinement { unmarked, ttls: ttls.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    #[test]
    fn the_shortest_ttl_is_exact_for_a_few_ttls_and_never_too_long_for_many() {
        for different in [3, TTLS_MAX as u64, 100] {
            let (mut prng, mut refinement, mut noted) = (Prng::new(different), Refinement::default(), Vec::new());
            for step in 0..300 {
                let ttl_seconds = 1 + (step * different / 300 + prng.below(2)).min(different - 1) as u32;
                let time = (step + prng.below(20)) as u32;
                refinement.note_ttl(ttl_seconds, time);
                noted.push((ttl_seconds, time));
                assert_eq!(Refinement::of_numbers(&refinement.to_numbers()).as_ref(), Some(&refinement));
            }
            for time in 0..330 {
                let exact = noted.iter().filter(|(_, other)| *other >= time).map(|(ttl, _)| *ttl).min();
                let found = refinement.shortest_ttl(time);
                assert!(found == exact || (different > TTLS_MAX as u64 && found.is_some() && found < exact), "{time}");
            }
        }
        assert_eq!([&[][..], &[1, 0, 5], &[1, 0, 5, 9, 6, 9]].map(Refinement::of_numbers), [None, None, None]);
    }
}
