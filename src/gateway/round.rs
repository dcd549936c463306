//! One TopK round: what it reads, and for which requests. `top_rounds` decides when rounds begin.

use super::refusals::Refusals;
use super::top_k::TopKMerge;
use crate::store::part::{PartBody, Ticket};
use crate::types::consistency::ReadConsistency;
use crate::types::ids::UnixSeconds;
use crate::types::namespace::PartScope;

/// What the requests of a round have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RoundKind {
    pub(super) scope: PartScope,
    /// Where the window begins, for trending keys.
    from: Option<UnixSeconds>,
    is_local: bool,
    /// `k`, rounded up to a power of two. A round reads the highest `k` of its requests, and a much higher one would
    /// delay the others.
    pub(super) k_max: u32,
}

impl RoundKind {
    pub(super) fn new(scope: PartScope, from: Option<UnixSeconds>, reading: ReadConsistency, k: u32) -> RoundKind {
        RoundKind { scope, from, is_local: reading == ReadConsistency::Local, k_max: k.next_power_of_two() }
    }

    pub(super) fn has_window(&self) -> bool {
        self.from.is_some()
    }

    /// The part that asks a shard for `k` keys.
    pub(super) fn part(&self, k: u32) -> PartBody {
        let reading = ReadConsistency::of(self.is_local);
        let body = self.from.map_or(PartBody::TopK { k, reading }, |from| PartBody::TopRecent { k, from, reading });
        body.within(self.scope)
    }
}

/// A request of a round.
#[derive(Clone, Copy)]
pub(super) struct Member {
    pub(super) ticket: Ticket,
    pub(super) k: u32,
}

/// A running round. It is the unfinished reply of its newest request.
pub(super) struct TopRound {
    pub(super) kind: RoundKind,
    pub(super) tops: TopKMerge,
    pub(super) refused: Refusals,
    /// The `k` of the newest request.
    pub(super) own_k: u32,
    /// The other requests, the oldest first.
    pub(super) others: Vec<Member>,
}
