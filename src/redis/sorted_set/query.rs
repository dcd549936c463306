//! What a command asks of a ranking, and what it gets.

use dkc_types::ranking::{Ranking, TieOrder};
use dkc_types::update::Bounds;

/// The order of equal scores in Redis, from the highest score on.
pub(super) const TIES: TieOrder = TieOrder::Descending;

/// What a command reads. A member is that of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Query {
    /// As in [`Wanted::Range`].
    Range {
        start: i64,
        rows: u32,
    },
    /// The first rows within these scores, from the highest or the lowest.
    Scores {
        scores: Bounds,
        is_ascending: bool,
        rows: u32,
    },
    /// The member, and this many rows on either side.
    Around(u32),
    Rank,
    /// The number of members within these scores.
    Count(Bounds),
}

impl Query {
    /// The number of all members.
    pub(crate) const SIZE: Query = Query::Count(Bounds::NONE);
}

/// A command's share of the answer to a query.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Found<'a> {
    Rows(&'a Ranking),
    /// `None` if the member is missing.
    Standing(Option<Standing>),
    Members(u64),
}

/// Where a member is in its set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standing {
    /// From the highest score on.
    pub(super) position: u64,
    pub(crate) score: i64,
    /// The size of the set.
    pub(super) members: u64,
}
