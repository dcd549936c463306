//! Answers a [`Wanted`] for a table that has all keys of its namespace.
//!
//! Elsewhere the gateway first reads the counts of the keys that are places, and completes the answer in the end. Here
//! the shard does both, so the query takes one part.

use std::sync::Arc;

use super::{IndexContext, OrderedRead, OrderedStep};
use crate::Counters;
use dkc_mutant::mutant;
use dkc_types::ranking::{Around, Place, Positions, Ranking, TieOrder, Wanted};

impl Counters {
    /// Like [`Counters::ranking_step`], but the answer is the one for the client.
    pub fn whole_ranking_step(
        &mut self,
        ties: TieOrder,
        wanted: &Wanted,
        read: &mut OrderedRead,
        context: IndexContext<'_>,
    ) -> OrderedStep<Ranking> {
        // The counts are read once, because a pass looks for fixed places.
        let Some(placed) = read.placed.take().or_else(|| self.with_counts(wanted)) else {
            return OrderedStep::Answered(Ranking::default());
        };
        let step = self.ranking_step(ties, &placed, read, context).map(|answer| match (wanted, &placed) {
            (Wanted::Positions(asked), Wanted::Positions(placed)) => with_read_counts(answer, asked, placed),
            (_, Wanted::Around(around)) => with_own_row(answer, ties, around),
            _ => answer,
        });
        read.placed = matches!(step, OrderedStep::Unfinished).then_some(placed);
        step
    }

    /// The same answer where there is no table.
    #[must_use]
    pub fn whole_ranking_of_nothing(ties: TieOrder, wanted: &Wanted) -> Ranking {
        match wanted {
            Wanted::Around(around) if around.count.is_none() => Ranking::default(),
            Wanted::Around(around) => with_own_row(Ranking::of_nothing(wanted), ties, around),
            Wanted::Range { .. } | Wanted::Positions(_) => Ranking::of_nothing(wanted),
        }
    }

    /// The query with the counts of the keys that are places. `None` for the rows around a missing key.
    fn with_counts(&self, wanted: &Wanted) -> Option<Wanted> {
        let mut placed = wanted.clone();
        match &mut placed {
            Wanted::Positions(positions) if positions.places.iter().any(|place| matches!(place, Place::Key(_))) => {
                let Positions { keys, places } = Arc::make_mut(positions);
                for place in places {
                    if let Place::Key(key) = *place
                        && let Some(count) = self.visible_count(keys.key(key as usize))
                    {
                        *place = Place::Row(count, key);
                    }
                }
            }
            Wanted::Around(around) if around.count.is_none() => {
                Arc::make_mut(around).count = Some(self.visible_count(&around.key)?);
            }
            Wanted::Range { .. } | Wanted::Positions(_) | Wanted::Around(_) => {}
        }
        Some(placed)
    }
}

/// Reports the counts that the positions belong to, and no others.
fn with_read_counts(mut answer: Ranking, asked: &Positions, placed: &Positions) -> Ranking {
    answer.key_counts.fill(None);
    for places in asked.places.iter().zip(&placed.places) {
        if let (Place::Key(_), &Place::Row(count, key)) = places {
            answer.key_counts[key as usize] = Some(count);
        }
    }
    answer
}

/// Puts the key in the middle among the rows around it.
fn with_own_row(mut answer: Ranking, ties: TieOrder, around: &Around) -> Ranking {
    let Some(count) = around.count.filter(|_| !around.key.is_empty()) else { return answer };
    if mutant!("one-shard-omits-the-middle-row") {
        return answer;
    }
    let others = Ranking {
        keys: std::mem::take(&mut answer.keys),
        counts: std::mem::take(&mut answer.counts),
        ..Ranking::default()
    };
    let before = others.rows().take_while(|row| ties.compare((row.1, row.0), (count, &around.key)).is_lt()).count();
    let rows = others.rows().take(before).chain([(&around.key[..], count)]).chain(others.rows().skip(before));
    rows.for_each(|(key, count)| answer.push(key, count));
    answer.total += 1;
    answer
}
