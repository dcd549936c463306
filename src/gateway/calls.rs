//! Calls: the gateway sends each one where its row in `wire::spec` says, and passes the reply on without decoding it.

use std::sync::Arc;

use super::refusals::Refusals;
use super::{ConnectionId, Gateway};
use crate::store::part::{PartAnswer, PartBody, PartRequest, Ticket};
use crate::types::error::ErrorCode;
use crate::types::ids::ShardId;
use crate::wire::calls::AnyCall;
use crate::wire::frame::{FrameKind, push_frame};
use crate::wire::spec::Route;

/// A call that has no reply yet.
pub(super) struct PendingCall {
    call: Arc<AnyCall>,
    /// The kind of the reply's frame. A request that is older than calls has its own.
    reply_kind: FrameKind,
    /// The replies so far, merged.
    reply: Option<Vec<u8>>,
    refused: Refusals,
    /// Why a handler has refused it.
    reason: Option<(ErrorCode, String)>,
}

impl PendingCall {
    pub(super) fn new(call: AnyCall, reply_kind: FrameKind) -> PendingCall {
        PendingCall { call: Arc::new(call), reply_kind, reply: None, refused: Refusals::default(), reason: None }
    }

    /// Adds the answer to one part.
    pub(super) fn take(&mut self, answer: PartAnswer) {
        match (answer, &self.reply) {
            (PartAnswer::Called(reply), None) => self.reply = Some(reply),
            (PartAnswer::Called(next), Some(first)) => match self.call.merge(first, &next) {
                Ok(merged) => self.reply = Some(merged),
                Err(_) => self.refused.note(ErrorCode::Unknown),
            },
            (PartAnswer::CallRefused { code, text }, _) => {
                self.refused.note(code);
                self.reason = Some((code, text));
            }
            (PartAnswer::Refused { code }, _) => self.refused.note(code),
            // An answer of the wrong kind says nothing: the part may have been applied.
            _ => self.refused.note(ErrorCode::Unknown),
        }
    }

    /// The encoded reply, or the refusal, once all parts are answered.
    pub(super) fn result(&self) -> Result<&[u8], (ErrorCode, &str)> {
        let code = match (self.refused.code, &self.reply) {
            (None, Some(reply)) => return Ok(reply),
            (Some(code), reply) if reply.is_none() || self.call.spec().is_read => code,
            // Only some shards have applied it.
            _ => ErrorCode::Unknown,
        };
        let reason = self.reason.as_ref().filter(|(refused, _)| *refused == code);
        Err((code, reason.map_or(code.advice(), |(_, text)| text)))
    }
}

impl Gateway {
    /// Sends the parts of a call. Returns their number.
    pub(super) fn send_call(&mut self, ticket: Ticket, pending: &PendingCall) -> usize {
        let body = PartBody::Call(Arc::clone(&pending.call));
        let shard = match pending.call.spec().route {
            Route::Meta | Route::MetaThenAllStores | Route::Controller => return self.ask_meta(ticket, body),
            Route::AllShards => return self.ask_all(ticket, &body),
            Route::Store => {
                self.output.parts.push((ticket.origin, PartRequest { ticket, shard: ShardId::META, body }));
                return 1;
            }
            Route::Owner(hash) => self.routes.map().shard_of(hash),
            Route::Shard(shard) => shard,
            Route::Gateway | Route::OwnStores | Route::AllNodes | Route::Keys => unreachable!("no call has this route"),
        };
        self.route(PartRequest { ticket, shard, body });
        1
    }

    /// Sends the reply to a call.
    pub(super) fn finish_call(&mut self, connection: ConnectionId, id: u64, pending: &PendingCall) {
        match pending.result() {
            Ok(reply) => self.reply(connection, false, |_, out| push_frame(out, pending.reply_kind, id, reply)),
            Err((code, text)) => self.reply_error(connection, id, code, text, false),
        }
    }
}
