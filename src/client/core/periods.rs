//! Requests for a period that has not begun, as from a caller whose clock is ahead.
//!
//! `NoPeriod` means too old or too new, and the client has no wall clock. So it sends a *probe* to the server that has
//! refused: a local read of the present period, whose reply has the cluster's time. The request is retried if the
//! cluster reaches the request's time before the deadline. Otherwise the refusal is final, and says which case it is.

use super::operation::{Attempt, Pending, Request, Stage};
use super::{Client, Delivery, LinkId, OpId};
use dkc_types::calendar::show_utc;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::Micros;
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::Scope;
use dkc_wire::client::Reply;
use std::collections::BTreeMap;

const SECOND_MICROS: u64 = 1_000_000;

/// The probes without a reply, by link and request id. An operation has at most one.
pub(super) type Probes = BTreeMap<(LinkId, u64), Probe>;

#[derive(Debug)]
pub(super) struct Probe {
    operation: OpId,
    /// When the refused attempt was sent.
    attempted: Micros,
    /// The message of the refusal.
    text: String,
}

impl Pending {
    /// Whether a refusal with `NoPeriod` needs a probe.
    pub(super) fn may_be_early(&self) -> bool {
        self.scope.at.is_some()
            && match self.request {
                // Of several attempts, the last refusal decides.
                Request::Increment { delivery, .. } => delivery != Delivery::AtMostOnce && self.unanswered.is_empty(),
                Request::Get { .. } | Request::Lookup(_) | Request::TopK { .. } | Request::Scan { .. } => true,
                _ => self.wanted_rows().is_some() || self.rankings().is_some(),
            }
    }

    /// Sets the error with which it ends, unless another attempt is sent.
    fn note_missing_period(&mut self, text: String) {
        self.history.note_refusal(ErrorCode::NoPeriod, text.clone());
        self.refusal = Some((ErrorCode::NoPeriod, text));
    }
}

impl Client {
    /// An attempt was refused with `NoPeriod`. If the probe gets no reply, the operation is retried.
    pub(super) fn send_probe(&mut self, now: Micros, id: OpId, attempt: Attempt, text: String) {
        self.probes.retain(|_, probe| probe.operation != id && self.operations.contains_key(&probe.operation));
        let (Some(pending), Some(link)) = (self.operations.get_mut(&id), self.links.get_mut(attempt.link)) else {
            return;
        };

        pending.history.not_applied();
        pending.note_missing_period(text.clone());
        pending.stage = Stage::BackOff;

        // Any key will do: only the time in the reply is used.
        let mut keys = PackedKeys::default();
        keys.push(b"?");
        link.note_request(now);
        link.pipeline.within(Scope { at: None, ..pending.scope });
        let request_id = link.pipeline.get(&keys, ReadConsistency::Local, 0);
        self.probes.insert((attempt.link, request_id), Probe { operation: id, attempted: attempt.sent, text });

        let retry_at = now.plus(pending.answer_timeout(pending.attempts));
        self.set_timer(id, retry_at);
    }

    /// Retries or ends the operation of a probe.
    pub(super) fn probed(&mut self, now: Micros, Probe { operation: id, attempted, text }: Probe, reply: &Reply) {
        let Some(pending) = self.operations.get_mut(&id).filter(|pending| pending.stage == Stage::BackOff) else {
            return;
        };
        if matches!(reply, Reply::Error { code, .. } if code.is_transient()) {
            pending.stage = Stage::InFlight;
            return self.back_off(now, id);
        }

        let time = if let Reply::Get(reply) = reply { reply.time } else { None };
        let Some((at, time)) = pending.scope.at.zip(time) else { return self.give_up(id) };
        // The period may have begun since the refusal.
        let was_past = at.0.saturating_add(now.0.saturating_sub(attempted.0) / SECOND_MICROS) < time.0;
        let wait_micros = at.0.saturating_sub(time.0).saturating_mul(SECOND_MICROS);
        if !was_past && wait_micros < pending.deadline.0.saturating_sub(now.0) {
            pending.stage = Stage::InFlight;
            return self.back_off(now, id);
        }

        let side = if was_past { "behind" } else { "ahead of" };
        let [at, time] = [at, time].map(show_utc);
        pending.note_missing_period(format!("{text}: {at} is {side} the cluster's clock, which shows {time}"));
        self.give_up(id);
    }
}
