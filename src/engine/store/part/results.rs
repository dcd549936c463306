//! What a shard reports for each key of a write, and its only encoding. Replies, messages between nodes and the saved
//! replies of sessions have one row of numbers per key:
//!
//! | kind | outcome | capped count | held amount |
//! |---|---|---|---|
//! | increment or delete | its value | | if its table has holds and it has a maximum |
//! | capped increment | its value | if the bounds may not show it | likewise |
//! | event, reservation, release | [`EventOutcome::WORDS`] numbers | | if its table has holds, and for all but events |
//! | conditional operation | [`Outcome::WORDS`] numbers | | if its table has holds |
//!
//! If the part uses the limits of a metered namespace, each row has all columns of its kind, and then the key's maximum.
//! From format level 14 on, a write without an id has one more column there: 1 if it was refused for raising a sub-key.
//! The reason is saved with the result, because the gateway of a retry may know another level than the first one did.
//!
//! All rows of a part have the same columns, but two parts of a request may differ.

use dkc_types::event::EventOutcome;
use dkc_types::operation::Outcome;

/// The result for one key.
pub(crate) enum KeyResult {
    /// The value is the new count. `schema/client.fbs` says what it is after a refusal, a cap or a delete. A capped
    /// increment that would overflow has its own delta, which no other one that is refused can have.
    Increment {
        value: i64,
        capped_count: Option<i64>,
        held: Option<i64>,
    },
    Event {
        outcome: EventOutcome,
        held: Option<i64>,
    },
    Operation {
        outcome: Outcome,
        held: Option<i64>,
    },
}

impl KeyResult {
    /// Appends its row.
    #[inline(always)]
    pub(crate) fn push_to(self, words: &mut Vec<i64>) {
        let (Self::Increment { held, .. } | Self::Event { held, .. } | Self::Operation { held, .. }) = self;
        match self {
            Self::Increment { value, capped_count, .. } => words.extend([value].into_iter().chain(capped_count)),
            Self::Event { outcome, .. } => words.extend(outcome.to_words()),
            Self::Operation { outcome, .. } => words.extend(outcome.to_words()),
        }
        words.extend(held);
    }

    /// Appends its row, with the key's maximum if its part uses limits, and `omits_group` if it guards sub-keys too.
    #[inline(always)]
    pub(crate) fn push_metered(self, maximum: Option<i64>, omits_group: Option<bool>, words: &mut Vec<i64>) {
        self.push_to(words);
        if let Some(maximum) = maximum {
            words.push(maximum);
            words.extend(omits_group.map(i64::from));
        }
    }
}

/// What a request expects for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResultKind {
    /// Increments whose counts are not wanted.
    Nothing,
    Increments,
    CappedIncrements,
    Events,
    Operations,
}

/// The results of a part, by column.
pub(crate) struct Results {
    words: Vec<i64>,
    /// Numbers per key.
    width: usize,
    /// Where the held amount is in a row, if the rows are long enough.
    held_column: usize,
}

impl Results {
    /// `None` if the numbers are not the results of this many keys. They may come from another node.
    #[inline]
    pub(crate) fn decode(kind: ResultKind, uses_limits: bool, keys: usize, words: Vec<i64>) -> Option<Results> {
        let (required, held_column) = match kind {
            ResultKind::Nothing => return words.is_empty().then_some(Results { words, width: 1, held_column: 1 }),
            ResultKind::Increments => (1, 1),
            ResultKind::CappedIncrements => (1, 2),
            ResultKind::Events => (EventOutcome::WORDS, EventOutcome::WORDS),
            ResultKind::Operations => (Outcome::WORDS, Outcome::WORDS),
        };
        let width = words.len().checked_div(keys)?;
        let widths = if uses_limits { held_column + 2..=held_column + 3 } else { required..=held_column + 1 };
        let is_valid = width * keys == words.len() && widths.contains(&width);
        is_valid.then_some(Results { words, width, held_column })
    }

    /// `N` numbers of each row, from this position on.
    #[inline]
    fn column<const N: usize>(&self, first: usize) -> impl Iterator<Item = [i64; N]> {
        self.words.chunks_exact(self.width).map_while(move |row| row.get(first..)?.first_chunk().copied())
    }

    /// The value of each increment. Empty if the counts are not wanted.
    #[inline]
    pub(crate) fn into_values(self) -> Vec<i64> {
        if self.width == 1 { self.words } else { self.column(0).map(|[value]| value).collect() }
    }

    /// The value of the capped increment at an offset, and its new count if the shard has reported that.
    pub(crate) fn capped(&self, offset: usize) -> (i64, Option<i64>) {
        let row = &self.words[offset * self.width..][..self.width];
        (row[0], row.get(1).copied())
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = EventOutcome> {
        self.column(0).map(EventOutcome::of_words)
    }

    pub(crate) fn operations(&self) -> impl Iterator<Item = Outcome> {
        self.column(0).map(Outcome::of_words)
    }

    /// The maximum of the key at an offset, if its part uses limits and its counts are wanted.
    pub(crate) fn maximum(&self, offset: usize) -> Option<i64> {
        self.words.chunks_exact(self.width).nth(offset)?.get(self.held_column + 1).copied()
    }

    /// Whether the write at an offset was refused for raising a sub-key without its group.
    pub(crate) fn omits_group(&self, offset: usize) -> bool {
        self.words.chunks_exact(self.width).nth(offset).and_then(|row| row.get(self.held_column + 2)) == Some(&1)
    }

    /// The held amount of each key, if the shard has reported them.
    #[inline]
    pub(crate) fn held(&self) -> Option<impl Iterator<Item = i64>> {
        (self.width > self.held_column).then(|| self.column(self.held_column).map(|[held]| held))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_accepts_only_its_own_rows() {
        use ResultKind::{CappedIncrements, Events, Increments, Nothing, Operations};
        for (kind, lengths) in [
            (Nothing, &[0][..]),
            (Increments, &[2, 4]),
            (CappedIncrements, &[2, 4, 6]),
            (Events, &[4, 6]),
            (Operations, &[6, 8]),
        ] {
            let valid: Vec<_> =
                (0..12).filter(|length| Results::decode(kind, false, 2, vec![0; *length]).is_some()).collect();
            assert_eq!(valid, lengths, "{kind:?}");
        }
    }

    #[test]
    fn a_metered_row_omits_its_group_only_if_its_last_column_says_so() {
        for omits_group in [None, Some(false), Some(true)] {
            let mut words = Vec::new();
            let result = KeyResult::Increment { value: 1, capped_count: None, held: Some(1) };
            result.push_metered(Some(1), omits_group, &mut words);
            let results = Results::decode(ResultKind::Increments, true, 1, words).unwrap();
            assert_eq!((results.maximum(0), results.omits_group(0)), (Some(1), omits_group == Some(true)));
        }
    }

    #[test]
    fn the_second_number_is_a_count_only_for_capped_increments() {
        let mut words = Vec::new();
        KeyResult::Increment { value: 5, capped_count: Some(100), held: Some(7) }.push_to(&mut words);
        assert_eq!(words, [5, 100, 7]);
        let held = |kind, words: &[i64]| Results::decode(kind, false, 1, words.into())?.held()?.next();
        assert_eq!(held(ResultKind::CappedIncrements, &words), Some(7));
        assert_eq!(held(ResultKind::CappedIncrements, &words[..2]), None);
        assert_eq!(held(ResultKind::Increments, &words[..2]), Some(100));
    }
}
