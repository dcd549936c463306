//! How a read of a ranking is sent: alone, in the list of its round, or first among the writes of its set.

use super::{Form, Listing, Task};
use crate::reply::{Failure, Outcome, ReadKind};
use crate::request::{Arguments, Call};
use crate::sorted_set::MemberRank;
use crate::sorted_set::query::Query;
use crate::work::Work;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};

impl Task {
    /// Lets it travel in a list, if it reads the ranking of a sorted set.
    pub(crate) fn join_lists(&mut self, arguments: &Arguments<'_>) {
        self.listing = match &self.work {
            work if work.reads_rows() => Listing::Long,
            work if work.reads_positions() && arguments.set.is_some() => Listing::Short,
            _ => Listing::Alone,
        };
    }

    /// Whether it is a `ZSCORE` that a query for the member's rank can answer.
    pub(crate) fn is_listable_score(&self, arguments: &Arguments<'_>) -> bool {
        matches!(self.work, Work::Read(ReadKind::Score, None)) && arguments.valid_keys().next().is_some()
    }

    /// Whether it searches the current period by score, without a timeline.
    pub(crate) fn searches_present(&self) -> bool {
        matches!(self.work, Work::Rank(_) | Work::Count(_)) && self.work.read_time().is_none() && self.moment.is_none()
    }

    /// Whether it is sent only when the earlier commands have their replies, or are about to.
    pub(crate) fn has_long_reply(&self) -> bool {
        match self.listing {
            Listing::Alone => self.work.has_long_reply(),
            listing => listing == Listing::Long,
        }
    }

    /// Whether a timeline can answer it: it counts members in the current period.
    pub(crate) fn is_mergeable_rank(&self, arguments: &Arguments<'_>) -> bool {
        let has_valid_keys = || arguments.keys().all(|key| !key.is_empty());
        self.work.reads_positions() && arguments.set.is_some() && self.work.read_time().is_none() && has_valid_keys()
    }

    /// Whether it is a rank or a count that travels with the writes of its set.
    pub(crate) fn is_merged_rank(&self) -> bool {
        self.form == Form::Merged && self.listing != Listing::Alone
    }

    pub(super) fn ranking_call(
        &mut self,
        namespace: NamespaceId,
        period: Option<UnixSeconds>,
        arguments: &Arguments<'_>,
    ) -> Call {
        // Another set may have taken the name since the writes.
        self.moment.take_if(|moment| moment.timeline.scope.namespace != namespace);
        let member = arguments.valid_keys().next();
        let query = match (&self.work, self.listing) {
            _ if self.is_merged_rank() => return Call::Operate(namespace),
            (Work::Rank(_) | Work::Around(_), _) if member.is_none() => return Call::Read(namespace, period),

            // A lone read costs less in a request of its own kind, and concurrent ranges share a TopK.
            (Work::Rank(_), Listing::Alone) => return MemberRank::call(namespace, period, member.unwrap_or_default()),
            (Work::Range(range), Listing::Alone) => return range.call(namespace, period),
            (Work::Size(_), Listing::Alone) => return Call::size_of(namespace, period),

            (Work::Range(range), _) => range.query(),
            (Work::Scores(range), _) => range.query(),
            (Work::Around(around), _) => Query::Around(around.rows),
            (Work::Count(count), _) => Query::Count(count.scores),
            (Work::Rank(_), _) => Query::Rank,
            _ => Query::SIZE,
        };
        Call::Query(namespace, self.moment.as_ref().map_or(period, |moment| moment.timeline.scope.at), query)
    }

    /// Whether a listed read needs another round after this outcome, whatever its set has become.
    pub(super) fn reads_again(&mut self, call: &Call, outcome: Outcome<'_>) -> bool {
        match (call, outcome) {
            // Its batch has given it its moment, unless the request has failed as a whole.
            (Call::Operate(_), _) => {
                let is_clean = self.moment.as_ref().is_some_and(|moment| !moment.timeline.has_refusals);
                self.form = if is_clean { Form::Own } else { Form::Refused };
                true
            }
            // The period of the writes has ended and is not kept. The next one has none of them.
            (_, Outcome::Failed(Failure::Code(ErrorCode::NoPeriod))) => self.moment.take().is_some(),
            _ => false,
        }
    }
}
