//! What the gateways of a node tell each other about a TopK round.

use std::sync::Arc;

use super::kind::RoundKind;
use super::merge::MergedTop;
use crate::gateway::wait::Wait;
use crate::store::part::Ticket;
use dkc_types::error::ErrorCode;
use dkc_types::ids::Micros;

/// A round that a gateway passes to the store that runs its kind. Rights were checked, and the kind is complete.
#[derive(Clone, Copy, Debug)]
pub struct PassedRound {
    pub(crate) ticket: Ticket,
    pub(crate) kind: RoundKind,
    /// The highest `k` of its requests.
    pub(crate) k: u32,
    /// When its newest request arrived. That decides how long a Redis command waits for a leader.
    pub(crate) since: Micros,
}

/// What a round has found. All its requests share it, also those at other gateways.
#[derive(Clone, Debug)]
pub struct RoundResult {
    pub(super) top: Result<Arc<MergedTop>, ErrorCode>,
    /// For the slow log: what the round has waited for, and the shard that replied last.
    pub(super) wait: Wait,
    pub(super) last_shard: u16,
}

impl RoundResult {
    pub(crate) fn refused(code: ErrorCode) -> RoundResult {
        RoundResult { top: Err(code), wait: Wait::Shard, last_shard: 0 }
    }

    /// Bytes of its keys and counts.
    pub(crate) fn bytes(&self) -> usize {
        self.top.as_ref().map_or(0, |top| top.bytes())
    }
}
