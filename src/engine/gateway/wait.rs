//! Why a request was slow, for the slow log and for the text of its error.

use dkc_types::error::{ErrorCode, NO_CLUSTER_TIME};

/// What a request had to wait for, as far as the gateway knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wait {
    /// Only the replies of its shards.
    #[default]
    Shard,
    /// A shard without a known leader.
    Leader,
    /// The cluster's time.
    Clock,
    /// A reply that did not come in time.
    Timeout,
}

impl Wait {
    /// The text of the error for a request that has waited for this. A wait for the clock that has ended is not the
    /// cause.
    pub(super) fn refusal_text(self, code: ErrorCode, has_clock: bool) -> &'static str {
        let lacks_time = self == Wait::Clock && !has_clock;
        if lacks_time && code == ErrorCode::Unavailable { NO_CLUSTER_TIME } else { code.advice() }
    }
}
