//! The health of one connection. Every reply counts, also if its operation has ended, so short timeouts change nothing.
//!
//! A link *serves* a request if the reply does not say that the server is cut off. An overloaded server serves, too. A
//! link is *stalled* if it was asked and has served nothing for much longer than usual.

use crate::core::operation::Pending;
use dkc_mutant::mutant;
use dkc_types::ids::Micros;
use dkc_types::ring_map::RingMap;

/// No link is stalled sooner. This is twice the longest supported pause of a server.
const STALL_MICROS_MIN: u64 = 500_000;
/// A link is slow if its latency is more than this many times that of the fastest one, plus the margin.
const SLOW_FACTOR: u64 = 3;
const SLOW_MARGIN_MICROS: u64 = 10_000;
/// After this time without a reply, a slow link gets a request again.
const SLOW_MICROS_MAX: u64 = 30_000_000;

/// What a reply says about its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum ReplyKind {
    Result,
    Refusal,
    CutOff,
}

#[derive(Debug)]
struct Awaited {
    sent: Micros,
    is_local: bool,
}

#[derive(Clone, Copy, Debug)]
struct LongTransfer {
    request_id: u64,
    /// How long it may make no progress.
    stall_micros: u64,
}

#[derive(Debug, Default)]
pub(in crate::core) struct Health {
    /// The requests without a reply, by id.
    awaited: RingMap<u64, Awaited>,
    /// The last long transfer, while it is awaited.
    long_transfer: Option<LongTransfer>,
    /// The smoothed latency of results.
    pub(super) latency_micros: u64,
    pub(super) unserved_since: Option<Micros>,
    pub(super) first_served: Option<Micros>,
    last_served: Option<Micros>,
    /// A request that was sent after the link last served has found the server cut off.
    pub(super) is_cut_off: bool,
    /// Only a tick sets this: before it, replies may wait for a caller that has paused.
    pub(super) is_stalled: bool,
}

impl Health {
    pub(in crate::core) fn note_request(&mut self, now: Micros, request_id: u64, pending: &Pending) {
        self.awaited.insert(request_id, Awaited { sent: now, is_local: pending.is_local() });
        self.unserved_since.get_or_insert(now);
        if pending.is_long_transfer() {
            // A replacement must be up by the time of the retry.
            self.long_transfer = Some(LongTransfer { request_id, stall_micros: pending.answer_timeout(0) / 2 });
        }
    }

    /// A part of a request or of a reply was transferred. A long transfer on a slow link shows nothing else for long.
    pub(in crate::core) fn note_transfer(&mut self, now: Micros) {
        if self.long_transfer.is_some() && !self.is_cut_off {
            self.unserved_since = Some(now);
        }
    }

    /// Returns whether the link has served.
    pub(super) fn note_reply(&mut self, now: Micros, request_id: u64, kind: ReplyKind) -> bool {
        let Some(request) = self.awaited.remove(&request_id) else { return false };
        self.long_transfer.take_if(|transfer| transfer.request_id == request_id);
        if kind == ReplyKind::CutOff && !mutant!("errors-taken-for-service") {
            self.is_cut_off |= self.last_served <= Some(request.sent);
            return false;
        }

        // A server that is cut off still answers local reads.
        if request.is_local && (self.is_cut_off || self.awaited.values().any(|other| !other.is_local)) {
            return false;
        }

        // The sample is limited, because the reply may have waited for a caller that has paused.
        if kind == ReplyKind::Result {
            let micros = now.0.saturating_sub(request.sent.0).min(2 * self.stall_micros());
            self.latency_micros = self.latency_micros - self.latency_micros / 4 + micros / 4;
        }

        self.unserved_since = (!self.awaited.is_empty()).then_some(now);
        self.first_served.get_or_insert(now);
        self.last_served = Some(now);
        self.is_cut_off = false;
        self.is_stalled = false;
        true
    }

    fn stall_micros(&self) -> u64 {
        STALL_MICROS_MIN.max(2 * self.latency_micros)
    }

    /// When the link becomes stalled, unless it serves before.
    pub(super) fn stalls_at(&self) -> Option<Micros> {
        let since = self.unserved_since?;
        if self.is_stalled || mutant!("silent-connections-kept") {
            return None;
        }

        let transfer_micros = self.long_transfer.map_or(0, |transfer| transfer.stall_micros);
        Some(since.plus(self.stall_micros().max(transfer_micros)))
    }

    pub(super) fn is_slow(&self, now: Micros, fastest_micros: Option<u64>) -> bool {
        fastest_micros.is_some_and(|fastest| self.latency_micros > SLOW_FACTOR * fastest + SLOW_MARGIN_MICROS)
            && self.last_served.is_some_and(|at| now < at.plus(SLOW_MICROS_MAX))
    }
}
