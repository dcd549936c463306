//! What a query of a `ReadRankings` reads in one step, and what follows from the replies.

use dkc_types::error::ErrorCode;
use dkc_types::ids::ShardId;
use dkc_types::ranking::{Ranking, Wanted};

/// The reads of one step.
pub(super) type Asks = Vec<(ShardId, Wanted)>;

/// What follows a step.
pub(super) enum Progress {
    Ask(Asks),
    Found(Ranking),
    Failed(ErrorCode),
}
