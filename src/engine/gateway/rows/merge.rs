//! Merges the rows of all shards on either side of a place: an end of the ranking, a key, or a count.
//!
//! Each shard is asked for its share and a margin. One whose rows all made it into the answer may have more, and is
//! asked for twice as many. Its new list replaces the old one, so the answer shows one state of each shard.

use std::sync::Arc;

use super::step::{Asks, Progress};
use crate::gateway::top::merge::first_share;
use dkc_cluster::ShardMap;
use dkc_mutant::mutant;
use dkc_types::ids::ShardId;
use dkc_types::ranking::{Around, Ranking, TieOrder, Wanted};

/// A number of rows before the place, and one after it.
type Sides = [usize; 2];

/// A count and its key.
type Row<'a> = (i64, &'a [u8]);

/// Where the rows are.
pub(super) enum Origin {
    /// At the top. The answer skips this many.
    Top(usize),
    /// At the bottom. The answer is limited to this many rows, starting with the highest of the merged ones.
    Bottom(usize),
    /// Around a place with this count.
    Place(i64, Arc<Around>),
}

pub(super) struct Merge {
    ties: TieOrder,
    origin: Origin,
    wanted: Sides,
    /// What the current step asks of each shard.
    asked: Sides,
    lists: Vec<List>,
}

struct List {
    shard: ShardId,
    rows: Ranking,
    /// Whether the shard may have further rows for the answer, on each side.
    is_cut: [bool; 2],
}

impl List {
    fn row(&self, place: usize) -> Row<'_> {
        (self.rows.counts[place], self.rows.keys.key(place))
    }
}

impl Merge {
    pub(super) fn begin(map: &ShardMap, ties: TieOrder, origin: Origin, wanted: Sides, margin: usize) -> (Merge, Asks) {
        let asked = wanted.map(|rows| first_share(rows, map.shards().len(), margin));
        let merge = Merge { ties, origin, wanted, asked, lists: Vec::with_capacity(map.shards().len()) };
        let asks = merge.ask(map.ids());
        (merge, asks)
    }

    fn ask(&self, shards: impl Iterator<Item = ShardId>) -> Asks {
        let [before, after] = self.asked.map(|rows| rows as u32);
        let wanted = match &self.origin {
            Origin::Top(_) => Wanted::Range { start: 0, rows: after },
            Origin::Bottom(_) => Wanted::Range { start: -i64::from(before), rows: before },
            Origin::Place(count, around) => {
                Wanted::Around(Arc::new(Around { count: Some(*count), before, after, ..Around::clone(around) }))
            }
        };
        shards.map(|shard| (shard, wanted.clone())).collect()
    }

    fn precedes_place(&self, row: Row<'_>) -> bool {
        match &self.origin {
            Origin::Top(_) => false,
            Origin::Bottom(_) => true,
            Origin::Place(count, around) => self.ties.compare(row, (*count, &around.key)).is_lt(),
        }
    }

    /// Takes the replies of a step.
    pub(super) fn advance(&mut self, replies: Vec<(ShardId, Ranking)>) -> Progress {
        for (shard, rows) in replies {
            let before = rows.rows().take_while(|(key, count)| self.precedes_place((*count, key))).count();
            let found = [before, rows.counts.len() - before];
            let has_more = (rows.counts.len() as u64) < rows.total;
            let is_cut = [0, 1].map(|side| has_more && (self.asked[side]..self.wanted[side]).contains(&found[side]));
            self.lists.push(List { shard, rows, is_cut });
        }

        // The stable sort finds the sorted lists, and only merges them.
        let mut all = Vec::with_capacity(self.lists.iter().map(|list| list.rows.counts.len()).sum());
        self.lists.iter().for_each(|list| all.extend(list.rows.rows().map(|(key, count)| (count, key))));
        all.sort_by(|one, other| self.ties.compare(*one, *other));
        let split = all.partition_point(|row| self.precedes_place(*row));
        let (before, after) = all.split_at(split);
        let before = &before[before.len().saturating_sub(self.wanted[0])..];
        let after = &after[..after.len().min(self.wanted[1])];

        // A list that is cut has at least one row on that side.
        let precedes = |one: Row<'_>, other: Row<'_>| self.ties.compare(one, other).is_lt();
        let may_have_more = |list: &&List| {
            let has_more_before = || before.len() < self.wanted[0] || precedes(before[0], list.row(0));
            let last = || list.row(list.rows.counts.len() - 1);
            let has_more_after = || after.len() < self.wanted[1] || precedes(last(), after[after.len() - 1]);
            (list.is_cut[0] && has_more_before()) || (list.is_cut[1] && has_more_after())
        };
        let short: Vec<_> = self.lists.iter().filter(may_have_more).map(|list| list.shard).collect();
        if short.is_empty() || mutant!("merges-trust-the-first-share") {
            return Progress::Found(self.answer(before, after));
        }
        self.lists.retain(|list| !short.contains(&list.shard));
        self.asked = [0, 1].map(|side| self.wanted[side].min(2 * self.asked[side]));
        Progress::Ask(self.ask(short.into_iter()))
    }

    fn answer(&self, mut before: &[Row<'_>], after: &[Row<'_>]) -> Ranking {
        let sum = |of: fn(&Ranking) -> u64| self.lists.iter().map(|list| of(&list.rows)).fold(0, u64::saturating_add);
        let (total, position) = (sum(|rows| rows.total), sum(Ranking::position));
        let (skipped, position, own) = match &self.origin {
            Origin::Top(skipped) => (*skipped, total.min(*skipped as u64), None),
            Origin::Bottom(rows) => {
                let position = total.saturating_sub(before.len() as u64);
                before = &before[..before.len().min(*rows)];
                (0, position, None)
            }
            Origin::Place(count, around) => {
                (0, position, Some((*count, &around.key[..])).filter(|own| !own.1.is_empty()))
            }
        };
        let total = total.saturating_add(own.is_some().into());
        let mut answer = Ranking { total, positions: vec![position], ..Ranking::default() };
        before.iter().chain(&own).chain(after).skip(skipped).for_each(|(count, key)| answer.push(key, *count));
        answer
    }
}
