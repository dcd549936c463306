//! `DKC.AROUND`: a member's rank, and the members on either side of it.

use crate::reply;
use dkc_types::ids::UnixSeconds;
use dkc_types::ranking::Ranking;
use dkc_wire::resp::Replies;

/// A `DKC.AROUND`, without its set and its member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AroundMember {
    /// How many members on each side.
    pub(crate) rows: u32,
    /// The option `AT`.
    pub(crate) at: Option<UnixSeconds>,
}

/// Writes what `ZREVRANK` and `ZREVRANGE ... WITHSCORES` would, or nil if the member is missing.
pub(crate) fn reply(found: &Ranking, replies: &mut Replies<'_>) {
    let Some(rank) = found.positions.first() else { return replies.nil_array() };
    replies.array(2);
    replies.integer(rank.cast_signed());
    reply::members(&found.rows().collect::<Vec<_>>(), true, replies);
}
