//! Calls: the gateway sends each one where its row in `wire::spec` says, and passes the reply on without decoding it.

use std::sync::Arc;

use super::refusals::Refusals;
use crate::gateway::connections::Responder;
use crate::gateway::routing::PartSender;
use crate::gateway::view::GatewayView;
use crate::store::part::{PartBody, PartResult};
use dkc_types::error::ErrorCode;
use dkc_wire::calls::AnyControl;
use dkc_wire::frame::{FrameKind, push_frame};
use dkc_wire::spec::Route;

/// A call that has no reply yet.
pub(crate) struct PendingCall {
    call: Arc<AnyControl>,
    /// The kind of the reply's frame. A request that is older than calls has its own.
    reply_kind: FrameKind,
    /// The replies so far, merged.
    reply: Option<Vec<u8>>,
    refused: Refusals,
    /// Why a handler has refused it.
    reason: Option<(ErrorCode, String)>,
}

impl PendingCall {
    pub(crate) fn start(
        sender: &mut PartSender<'_>,
        view: &GatewayView,
        call: AnyControl,
        reply_kind: FrameKind,
    ) -> Self {
        let call = Arc::new(call);
        let body = PartBody::Call(Arc::clone(&call));
        match call.spec().route {
            Route::Meta | Route::MetaThenAllStores | Route::Controller => sender.send_to_meta(body),
            Route::AllShards => sender.send_to_all_shards(&body),
            Route::Store => sender.send_to_store(0, sender.ticket.origin, body),
            Route::Owner(hash) => _ = sender.send(0, sender.map().shard_of(hash), body),
            Route::Shard(shard) => _ = sender.send(0, shard, body),
            Route::OwnStores => sender.send_to_own_stores(&view.config, &body),
            Route::Gateway | Route::AllNodes | Route::Keys => unreachable!("no call has this route"),
        }
        PendingCall { call, reply_kind, reply: None, refused: Refusals::default(), reason: None }
    }

    pub(crate) fn merge(&mut self, answer: PartResult) {
        match (answer, &self.reply) {
            (PartResult::Called(reply), None) => self.reply = Some(reply),
            (PartResult::Called(next), Some(first)) => match self.call.merge(first, &next) {
                Ok(merged) => self.reply = Some(merged),
                Err(_) => self.refused.note(ErrorCode::Unknown),
            },
            (PartResult::CallRefused { code, text }, _) => {
                self.refused.note(code);
                self.reason = Some((code, text));
            }
            (other, _) => self.refused.note_answer(&other),
        }
    }

    /// The encoded reply, or the refusal, once all parts are answered.
    pub(crate) fn result(&self) -> Result<&[u8], (ErrorCode, &str)> {
        let code = match (self.refused.code, &self.reply) {
            (None, Some(reply)) => return Ok(reply),
            (Some(code), reply) if reply.is_none() || self.call.spec().is_read => code,
            // Only some shards have applied it.
            _ => ErrorCode::Unknown,
        };
        let reason = self.reason.as_ref().filter(|(refused, _)| *refused == code);
        Err((code, reason.map_or(code.advice(), |(_, text)| text)))
    }

    pub(crate) fn reply(self, to: &mut Responder<'_>) {
        match self.result() {
            Ok(reply) => to.send(|_, out, id| push_frame(out, self.reply_kind, id, reply)),
            Err((code, text)) => to.error(code, text),
        }
    }
}
