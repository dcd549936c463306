//! The members that a query for positions names. Shards leave them out, so each reply has to add those before its place.

use super::query::TIES;
use super::timeline::Moment;
use dkc_types::keys::PackedKeys;

/// A score and its member.
type Row<'a> = (i64, &'a [u8]);

/// The named members, as the current command sees them.
pub(super) struct NamedMembers<'a> {
    members: &'a PackedKeys,
    scores: Vec<Option<i64>>,
    /// Those that exist, in the order of the ranking.
    rows: Vec<Row<'a>>,
    /// How many changes of their timeline they show.
    changes: usize,
}

impl<'a> NamedMembers<'a> {
    /// `scores` has one for each member. Those of a timeline replace the first.
    pub(super) fn new(members: &'a PackedKeys, scores: &[Option<i64>], moment: Option<&Moment>) -> NamedMembers<'a> {
        let initial = moment.map_or(&[][..], |moment| &moment.timeline.initial);
        let scores = [initial, &scores[initial.len()..]].concat();
        let mut rows = Vec::with_capacity(scores.len());
        rows.extend(scores.iter().zip(members.iter()).filter_map(|(score, member)| Some(((*score)?, member))));
        rows.sort_unstable_by(|one, other| TIES.compare(*one, *other));
        NamedMembers { members, scores, rows, changes: 0 }
    }

    /// Goes forward to the moment of a later command.
    pub(super) fn advance(&mut self, moment: &Moment) {
        for change in moment.changes().iter().skip(self.changes) {
            self.changes += 1;
            let (member, old) = (self.members.key(change.member), self.scores[change.member]);
            if old == change.score {
                continue;
            }
            self.scores[change.member] = change.score;
            if let Some(score) = old {
                self.rows.remove(self.preceding((score, member)));
            }
            if let Some(score) = change.score {
                self.rows.insert(self.preceding((score, member)), (score, member));
            }
        }
    }

    /// `None` if the member is missing.
    pub(super) fn row(&self, member: usize) -> Option<Row<'a>> {
        Some((self.scores[member]?, self.members.key(member)))
    }

    /// How many exist.
    pub(super) fn existing(&self) -> usize {
        self.rows.len()
    }

    /// How many precede a row.
    pub(super) fn preceding(&self, row: Row<'_>) -> usize {
        self.rows.partition_point(|other| TIES.compare(*other, row).is_lt())
    }
}
