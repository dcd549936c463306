//! The kind of a TopK round. Only requests of one kind share a round.

use crate::store::part::PartBody;
use dkc_mutant::mutant;
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::TREND_SPANS;
use dkc_types::namespace::PartScope;
use dkc_types::prng::mix;
use dkc_types::ranking::TieOrder;

/// The properties that the requests of a round share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RoundKind {
    pub(super) scope: PartScope,
    /// Where the window begins, for trending keys.
    pub(super) from: Option<UnixSeconds>,
    is_local: bool,
    /// Size reads have their own rounds, because a TopK waits longer for a sweep.
    is_size: bool,
    /// Whether the shards wait only for due keys that can be in the answer.
    has_floor: bool,
    pub(super) ties: TieOrder,
    /// Redis commands have their own rounds, because they wait less for a leader, and not at all for a hung shard.
    pub(crate) is_translated: bool,
    /// `k`, rounded up to a power of two. A round reads the highest `k` of its requests, and a much higher one would
    /// delay the others.
    pub(crate) k_max: u32,
}

impl RoundKind {
    pub(crate) fn new(scope: PartScope, from: Option<UnixSeconds>, reading: ReadConsistency, k: u32) -> RoundKind {
        let is_size = k == 0 && !mutant!("sizes-share-rounds-with-tops");
        RoundKind {
            scope,
            from,
            is_size,
            has_floor: false,
            ties: TieOrder::Ascending,
            is_translated: false,
            is_local: reading == ReadConsistency::Local,
            k_max: k.next_power_of_two(),
        }
    }

    /// The kind for requests that need no exact totals. Local reads and size reads hardly wait anyway.
    pub(crate) fn with_floor(self) -> RoundKind {
        RoundKind { has_floor: !self.is_local && !self.is_size, ..self }
    }

    /// The kind for requests with this order of equal counts.
    pub(crate) fn with_ties(self, ties: TieOrder) -> RoundKind {
        RoundKind { ties, ..self }
    }

    /// Spreads the kinds over the stores of a node.
    pub(super) fn hash(&self) -> u64 {
        let flags = u64::from(self.is_local) | u64::from(self.is_size) << 1 | u64::from(self.has_floor) << 2;
        let from = self.from.map_or(0, |from| from.0);
        let fields = [self.scope.namespace.0.into(), self.scope.period, from, flags, self.k_max.into()];
        fields.into_iter().fold(0, |hash, field| mix(hash ^ field))
    }

    /// The part that asks a shard for `k` keys.
    pub(super) fn part(&self, k: u32, floor: i64) -> PartBody {
        let reading = ReadConsistency::of(self.is_local);
        let body = match self.from {
            None => PartBody::TopK { k, reading, floor: self.has_floor.then_some(floor), ties: self.ties },
            Some(from) => PartBody::TopRecent { k, from, reading },
        };
        body.within(self.scope)
    }
}

/// When a window of the last seconds begins: with a whole minute, hour or day, depending on its length.
pub(crate) fn window_start(now: UnixSeconds, last_seconds: u32) -> UnixSeconds {
    // Use the shortest slices that reach back far enough.
    let [.., longest] = TREND_SPANS;
    let covers_window = |&(seconds, kept): &(u64, usize)| seconds * kept as u64 >= u64::from(last_seconds);
    let (unit, _) = TREND_SPANS.into_iter().find(covers_window).unwrap_or(longest);
    let start = now.0.saturating_sub(last_seconds.into());
    UnixSeconds(start - start % unit)
}
