//! `DKC.AROUND`: a member's rank, and the members on either side of it.

use crate::redis::reply;
use crate::types::ids::UnixSeconds;
use crate::types::ranking::Ranking;
use crate::wire::resp::Replies;

/// A `DKC.AROUND`, without its set and its member.
#[derive(Clone, Copy, Debug)]
pub(in crate::redis) struct AroundMember {
    /// How many members on each side.
    pub(in crate::redis) rows: u32,
    /// The option `AT`.
    pub(in crate::redis) at: Option<UnixSeconds>,
}

/// Writes what `ZREVRANK` and `ZREVRANGE ... WITHSCORES` would, or nil if the member is missing.
pub(in crate::redis) fn reply(found: &Ranking, replies: &mut Replies<'_>) {
    let Some(rank) = found.positions.first() else { return replies.nil_array() };
    replies.array(2);
    replies.integer(rank.cast_signed());
    reply::members(&found.rows().collect::<Vec<_>>(), true, replies);
}
