//! Requests about sessions. The registry in the meta shard opens, closes and lists them. Each counting shard knows
//! which requests of a session it has applied, so attach and resolve go there.

use std::cmp::Ordering;

use super::refusals::{Refusals, error_of};
use crate::gateway::GatewayConfig;
use crate::gateway::access::rights::Caller;
use crate::gateway::connections::Responder;
use crate::gateway::routing::PartSender;
use crate::gateway::view::GatewayView;
use crate::sessions::registry::Registered;
use crate::sessions::window::RequestOutcome;
use crate::store::part::{PartBody, PartResult};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NameVersion, SessionId, ShardId};
use dkc_types::limits::SESSIONS_LISTED_MAX;
use dkc_types::namespace::PartScope;
use dkc_types::session::{Credentials, InputProgress, Opened, RequestSeq};
use dkc_wire::client::{AttachReply, Keys, Part, Resolution, ResolveReply, ResolvedPart, SessionList, SessionStamp};

/// Opens or closes a session, or forgets its name.
pub(crate) struct PendingRegister {
    /// The session to close.
    closes: Option<SessionId>,
    result: Result<Registered, ErrorCode>,
}

impl PendingRegister {
    pub(crate) fn start(sender: &mut PartSender<'_>, body: PartBody) -> Self {
        let closes = if let PartBody::CloseSession { session, .. } = body { Some(session) } else { None };
        sender.send_to_meta(body);
        PendingRegister { closes, result: Err(ErrorCode::Unknown) }
    }

    pub(crate) fn merge(&mut self, answer: &PartResult) {
        self.result = if let PartResult::Registered(result) = answer { Ok(*result) } else { Err(error_of(answer)) };
    }

    pub(crate) fn reply(self, to: &mut Responder<'_>, config: &GatewayConfig) {
        let code = match self.result {
            Err(code) => code,
            Ok(Registered::Expired) => ErrorCode::SessionExpired,
            Ok(Registered::Taken | Registered::NameChanged) => ErrorCode::SessionTaken,
            Ok(Registered::InputTracked) => ErrorCode::Unsupported,
            Ok(registered) => return self.confirm(to, config, registered),
        };
        to.error(code, registry_refusal_text(self.result.ok(), code));
    }

    /// Replies to a request that the registry has accepted.
    fn confirm(self, to: &mut Responder<'_>, config: &GatewayConfig, registered: Registered) {
        if let Some(connection) = to.connection() {
            connection.registered(self.closes, registered);
        }

        let age_micros_max = config.session_age_micros;
        let opened = match registered {
            Registered::Opened { session, epoch, progress, resumed, input } => {
                let token = config.session_secret.token(session, epoch);
                let credentials = Credentials { session, epoch, token };
                Opened { credentials, age_micros_max, progress, resumed, input }
            }
            Registered::Complete { progress, digest } => {
                let input = Some(InputProgress { digest, is_complete: true });
                Opened { credentials: Credentials::default(), age_micros_max, progress, resumed: false, input }
            }
            Registered::Forgotten { was_known } => {
                let version = NameVersion::default();
                return to.send(|encoder, out, id| encoder.forget_session_reply(out, id, was_known, version));
            }
            Registered::NameVersion(version) => {
                return to.send(|encoder, out, id| encoder.forget_session_reply(out, id, true, version));
            }
            _ => return to.send(|encoder, out, id| encoder.close_session_reply(out, id)),
        };
        to.send(|encoder, out, id| encoder.open_session_reply(out, id, &opened));
    }
}

/// A text that explains a refusal by the session registry where the advice of the error code would mislead.
fn registry_refusal_text(registered: Option<Registered>, code: ErrorCode) -> &'static str {
    match (registered, code) {
        (Some(Registered::InputTracked), _) => {
            "this session name tracks its input, and this client does not support that; use a newer client or another \
             name"
        }
        (Some(Registered::NameChanged), _) => {
            "the session was opened or closed after this was asked, so its name is not forgotten now; an earlier \
             attempt may have done it; `dkc session list` shows the names"
        }
        (_, ErrorCode::Overloaded) => {
            "no room for another session: too many clients have opened one in the last minutes and not closed it, or \
             too many names are remembered; `dkc session list` shows the names, `dkc session forget` frees them"
        }
        _ => code.advice(),
    }
}

/// Lists the session names in the namespaces that the user may read.
pub(crate) struct PendingSessionList {
    page: Option<SessionList>,
    /// How many names the client wants.
    limit: usize,
    pub(super) refused: Refusals,
}

impl PendingSessionList {
    pub(crate) fn start(sender: &mut PartSender<'_>, after: &[u8], limit: u32) -> Self {
        sender.send_to_meta(PartBody::ListSessions { after: after.to_vec(), limit });
        PendingSessionList { page: None, limit: limit as usize, refused: Refusals::default() }
    }

    pub(crate) fn merge(&mut self, answer: PartResult) {
        let PartResult::Sessions(page) = answer else { return self.refused.note_answer(&answer) };
        self.page = Some(page);
    }

    /// Filters the page. If no name is left, it reads the next page: clients continue after the last name that they
    /// have got, so they cannot go on from an empty page.
    pub(crate) fn next_step(&mut self, sender: &mut PartSender<'_>, caller: &Caller<'_>) -> bool {
        let Some(page) = &mut self.page else { return false };
        let end = page.names.last().map(|session| session.name.clone());
        page.names.retain(|session| caller.may_see_session(&session.name));
        page.last &= page.names.len() <= self.limit;
        page.names.truncate(self.limit);

        let Some(after) = end else { return false };
        if !page.names.is_empty() || page.last || !caller.is_logged_in() {
            return false;
        }
        self.page = None;
        sender.send_to_meta(PartBody::ListSessions { after, limit: SESSIONS_LISTED_MAX as u32 });
        true
    }

    pub(crate) fn reply(self, to: &mut Responder<'_>) {
        to.send(|encoder, out, id| encoder.list_sessions_reply(out, id, &self.page.unwrap_or_default()));
    }
}

/// Attaches a session at every shard, and finds how far it has come.
#[derive(Default)]
pub(crate) struct PendingAttach {
    reply: AttachReply,
    pub(super) refused: Refusals,
}

impl PendingAttach {
    pub(crate) fn start(sender: &mut PartSender<'_>, credentials: &Credentials) -> Self {
        sender.send_to_all_shards(&PartBody::Attach { session: credentials.session, epoch: credentials.epoch });
        Self::default()
    }

    pub(crate) fn merge(&mut self, shard: ShardId, answer: &PartResult) {
        let PartResult::Attached { index, attachment } = answer else { return self.refused.note_answer(answer) };
        let reply = &mut self.reply;
        reply.parts.push(Part { shard, applied_index: *index, ..Part::default() });
        reply.floor = reply.floor.max(attachment.floor);
        reply.fenced = reply.fenced.max(attachment.fenced);
        // All shards that the last request touched have the same digest for it, unless they have fenced it.
        reply.input_digest = match attachment.reached.cmp(&reply.reached) {
            Ordering::Greater => attachment.digest,
            Ordering::Equal => reply.input_digest.max(attachment.digest),
            Ordering::Less => reply.input_digest,
        };
        reply.reached = reply.reached.max(attachment.reached);
    }

    pub(crate) fn reply(mut self, to: &mut Responder<'_>) {
        self.reply.parts.sort_by_key(|part| part.shard);
        to.send(|encoder, out, id| encoder.attach_session_reply(out, id, &self.reply));
    }
}

/// Finds the outcome of a write that is in doubt.
#[derive(Default)]
pub(crate) struct PendingResolve {
    reply: ResolveReply,
    pub(super) refused: Refusals,
}

impl PendingResolve {
    pub(crate) fn start(
        sender: &mut PartSender<'_>,
        view: &GatewayView,
        stamp: &SessionStamp,
        keys: Option<&Keys<'_>>,
    ) -> Self {
        let body = PartBody::Resolve(part_stamp(stamp));
        // The shard of a key depends on its namespace, which a resolve does not name. After a split only the lower
        // child reports what the parent has applied, even if it owns none of the keys.
        let has_splits = sender.map().splits().len() > 0 && !mutant!("resolve-follows-keys-after-a-split");
        match keys {
            Some(keys) if !view.namespaces.were_used() && !has_splits => {
                let parts = sender.split_keys(PartScope::DEFAULT, keys);
                (0..parts).for_each(|part| sender.send_to_owner(part, body.clone()));
            }
            _ => sender.send_to_all_shards(&body),
        }
        Self::default()
    }

    pub(crate) fn merge(&mut self, shard: ShardId, answer: &PartResult) {
        let PartResult::Resolved(outcome) = *answer else { return self.refused.note_answer(answer) };
        self.reply.parts.push(resolved(shard, outcome));
    }

    pub(crate) fn reply(mut self, to: &mut Responder<'_>) {
        self.reply.parts.sort_by_key(|part| part.shard);
        to.send(|encoder, out, id| encoder.resolve_reply(out, id, &self.reply));
    }
}

fn resolved(shard: ShardId, outcome: RequestOutcome) -> ResolvedPart {
    let part = ResolvedPart { shard, ..ResolvedPart::default() };
    match outcome {
        RequestOutcome::Applied { index, first_position, increments, refused } => ResolvedPart {
            resolution: Resolution::Applied,
            applied_index: index,
            first_position,
            increments,
            overflowed: refused,
            ..part
        },
        RequestOutcome::Fenced(index) => ResolvedPart { resolution: Resolution::Fenced, applied_index: index, ..part },
        RequestOutcome::Forgotten => ResolvedPart { resolution: Resolution::Forgotten, ..part },
    }
}

/// The request's session and number without the token, which this gateway has checked.
pub(crate) fn part_stamp(stamp: &SessionStamp) -> RequestSeq {
    let Credentials { session, epoch, .. } = stamp.credentials;
    RequestSeq { session, epoch, sequence: stamp.sequence, acked_up_to: stamp.acked_up_to }
}
