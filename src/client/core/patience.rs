//! Whether a write that was refused for memory or disk space is retried, or ends with that refusal.
//!
//! A retry helps if space is freed before the deadline. But a quota may refuse new keys for hours, and a write that
//! waits costs other calls something. So with [`Patience::WhileHarmless`], it waits only while that cost is small:
//!
//! | the write | what it holds | it ends at a refusal if |
//! |---|---|---|
//! | was wholly refused | an in-flight slot | other stalled calls have half of their share of the slots |
//! | was partly applied | its number, so servers keep later outcomes | those exceed [`CLIENT_PINNED_BYTES_MAX`] |
//! | has an attempt in doubt | both | never: only a retry can find out what happened |

use super::operation::{Pending, Request};
use super::places::{Places, Taken};
use super::{Client, Delivery, OpId};
use dkc_mutant::mutant;
use dkc_types::limits::CLIENT_PINNED_BYTES_MAX;
use dkc_types::operation::Operations;

/// How long a write is retried after it was refused for memory or disk space.
///
/// Only writes with [`Delivery::ExactlyOnce`] end early, and only while none of their attempts is in doubt.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub enum Patience {
    /// Until its deadline. A client with a single caller needs this backpressure.
    #[default]
    UntilDeadline,
    /// While that does not harm the other calls of a client with these limits. A wholly refused write ends once other
    /// stalled calls hold half of their share. A partly applied batch ends once such batches pin more than
    /// [`CLIENT_PINNED_BYTES_MAX`] of outcomes on the servers.
    WhileHarmless(Places),
    /// Not at all.
    FailFast,
}

impl Pending {
    /// Whether it was refused for memory or disk space, and may end with that reply.
    fn may_end_early(&self) -> bool {
        !matches!(self.patience, Patience::UntilDeadline)
            && self.history.is_only_storage_full()
            && self.delivery() == Some(Delivery::ExactlyOnce)
            && (!self.history.is_in_doubt() || mutant!("writes-in-doubt-ended-early"))
    }

    /// Whether it waits for memory or disk space, but gives up its slot when other calls need it.
    pub(super) fn yields_slot(&self) -> bool {
        self.may_end_early() && !self.history.may_be_applied()
    }

    /// Whether it has a throttle, and memory or a disk is full. Retries would hold each worker of a web server until
    /// its timeout.
    fn is_throttle_without_room(&self) -> bool {
        let Request::Increment { batch, .. } = &self.request else { return false };
        self.history.is_storage_full() && batch.operations().and_then(Operations::first_throttle).is_some()
    }
}

impl Client {
    /// Sets how long a submitted write is retried after a refusal for memory or disk space. Other operations ignore it.
    pub fn set_patience(&mut self, id: OpId, patience: Patience) {
        if let Some(pending) = self.operations.get_mut(&id) {
            pending.patience = patience;
        }
    }

    /// Whether a write that was just refused temporarily ends now, instead of being retried.
    pub(super) fn ends_early(&self, id: OpId) -> bool {
        let Some(pending) = self.operations.get(&id) else { return false };
        if pending.is_throttle_without_room() {
            return true;
        }
        if !pending.may_end_early() {
            return false;
        }

        match pending.patience {
            Patience::UntilDeadline => false,
            Patience::WhileHarmless(places) if pending.yields_slot() => {
                places.is_share_short(self.waiting_besides(pending)) && !mutant!("refused-writes-fill-the-share")
            }
            Patience::WhileHarmless(_) => {
                self.pinned_bytes() > CLIENT_PINNED_BYTES_MAX && !mutant!("partial-batches-pin-without-limit")
            }
            Patience::FailFast => true,
        }
    }

    /// The waiting operations other than `pending`. A lone write harms nobody, however small the limits are.
    fn waiting_besides(&self, pending: &Pending) -> Taken {
        let all = self.waiting();
        match pending.waits_in {
            Some(_) => Taken { requests: all.requests - 1, bytes: all.bytes - pending.bytes },
            None => all,
        }
    }

    /// Estimated bytes of the outcomes that servers keep behind partly applied batches that wait for space.
    fn pinned_bytes(&self) -> usize {
        let is_pinning = |id| {
            self.operations.get(&id).is_some_and(|first| first.history.is_partial() && first.history.is_storage_full())
        };
        let pinned = self.sessions.values().filter(|numbers| numbers.first_operation().is_some_and(is_pinning));
        pinned.map(|numbers| numbers.window_bytes()).sum()
    }
}
