//! Makes the reply to a request whose parts are all answered.

use std::ops::Range;
use std::sync::Arc;

use super::operators;
use super::reply_builder::{ReplyBuilder, registry_refusal_text};
use super::{ConnectionId, Gateway, Pending, ReplyFrame, RequestInfo, Unencoded};
use crate::sessions::registry::Registered;
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, NameVersion};
use crate::types::session::{Credentials, InputProgress, Opened};
use crate::wire::client::{Encoder, Reply, ScanReply, Status};

impl Gateway {
    /// The session registry has done what was asked.
    fn registered(&mut self, connection: ConnectionId, id: u64, registered: Registered) {
        let age_micros_max = self.config.session_age_micros;
        let opened = match registered {
            Registered::Opened { session, epoch, progress, resumed, input } => {
                let token = self.config.session_secret.token(session, epoch);
                let credentials = Credentials { session, epoch, token };
                Opened { credentials, age_micros_max, progress, resumed, input }
            }
            Registered::Complete { progress, digest } => {
                let input = Some(InputProgress { digest, is_complete: true });
                Opened { credentials: Credentials::default(), age_micros_max, progress, resumed: false, input }
            }
            Registered::Forgotten { was_known } => {
                let version = NameVersion::default();
                return self.reply(connection, false, |encoder, out| {
                    encoder.forget_session_reply(out, id, was_known, version);
                });
            }
            Registered::NameVersion(version) => {
                return self
                    .reply(connection, false, |encoder, out| encoder.forget_session_reply(out, id, true, version));
            }
            _ => return self.reply(connection, false, |encoder, out| encoder.close_session_reply(out, id)),
        };
        self.reply(connection, false, |encoder, out| encoder.open_session_reply(out, id, &opened));
    }

    /// All parts are answered: sends the reply.
    pub(super) fn finish(&mut self, slot: u32) {
        let Some(pending) = self.close_slot(slot) else { return };
        let Pending { connection, request_id, bytes, asked, answer, is_framed, audit, .. } = pending;
        self.send_reply(connection, request_id, answer, (is_framed, asked));
        self.release(bytes, asked);
        if let Some(event) = audit {
            self.audit_outcome(*event, self.output.frames.last().and_then(|frame| frame.refused));
        }
    }

    #[inline]
    fn send_reply(
        &mut self,
        connection: ConnectionId,
        id: u64,
        answer: ReplyBuilder,
        (is_framed, asked): (bool, RequestInfo),
    ) {
        let refusal = answer.refusal();
        if let Some(code) = refusal {
            let text = match &answer {
                ReplyBuilder::Register { registered, .. } => registry_refusal_text(*registered, code),
                ReplyBuilder::Cluster { .. } => operators::refusal_text(code),
                _ => asked.wait.refusal_text(code),
            };
            return self.reply_error(connection, id, code, text, false);
        }
        match answer {
            ReplyBuilder::Increment { mut reply, ends, .. } if !is_framed => {
                ends.sort(&mut reply.parts);
                self.reply_unencoded(connection, id, Unencoded::Increment(reply));
            }
            ReplyBuilder::Increment { mut reply, ends, .. } => {
                ends.sort(&mut reply.parts);
                self.reply(connection, false, |encoder, out| encoder.increment_reply(out, id, &reply));
            }
            ReplyBuilder::Get { mut reply, ends, .. } if !is_framed => {
                ends.sort(&mut reply.parts);
                self.reply_unencoded(connection, id, Unencoded::Read(Arc::new(Reply::Get(reply))));
            }
            ReplyBuilder::Get { mut reply, ends, .. } => {
                ends.sort(&mut reply.parts);
                self.reply(connection, false, |encoder, out| encoder.get_reply(out, id, &reply));
            }
            ReplyBuilder::TopK(round) => self.finish_round(connection, id, (is_framed, asked), round),
            ReplyBuilder::Register { closes, registered: Some(registered), .. } => {
                if let Some(state) = self.connections.get_mut(&connection) {
                    state.registered(closes, registered);
                }
                self.registered(connection, id, registered);
            }
            ReplyBuilder::Register { registered: None, .. } | ReplyBuilder::AwaitsRound => {
                unreachable!("without a refusal there is an answer")
            }
            ReplyBuilder::Sessions { list, .. } => {
                let list = list.unwrap_or_default();
                self.reply(connection, false, |encoder, out| encoder.list_sessions_reply(out, id, &list));
            }
            ReplyBuilder::Attach { mut reply, .. } => {
                reply.parts.sort_by_key(|part| part.shard);
                self.reply(connection, false, |encoder, out| encoder.attach_session_reply(out, id, &reply));
            }
            ReplyBuilder::Resolve { mut reply, .. } => {
                reply.parts.sort_by_key(|part| part.shard);
                self.reply(connection, false, |encoder, out| encoder.resolve_reply(out, id, &reply));
            }
            ReplyBuilder::Scan { scan, prefix, location, reply, .. } => {
                let mut reply = reply.expect("without a refusal there is an answer");
                self.track_scan(connection, scan, location, &reply);
                keep_prefix(&mut reply, &prefix);
                self.reply(connection, false, |encoder, out| encoder.scan_reply(out, id, &reply));
            }
            ReplyBuilder::Call(call) => self.finish_call(connection, id, &call),
            ReplyBuilder::Users(change) => self.finish_users_change(connection, id, *change),
            ReplyBuilder::Namespaces(asked) => self.answer_about_namespaces(connection, id, asked, is_framed),
            ReplyBuilder::Finalize(finalizing) => {
                let reply = finalizing.into_reply();
                self.reply(connection, false, |encoder, out| encoder.finalize_reply(out, id, &reply));
            }
            ReplyBuilder::Cluster { asked, answer, .. } => {
                let answer = answer.expect("without a refusal there is an answer");
                self.answer_about_cluster(connection, id, asked, answer);
            }
            ReplyBuilder::Status { mut stores, .. } => {
                stores.sort_by_key(|store| store.store);
                let status = Status {
                    server_version: env!("CARGO_PKG_VERSION").to_string(),
                    cluster_id: self.config.cluster,
                    node: self.config.node,
                    uptime_micros: self.now.0 - self.started.0,
                    map_epoch: self.routes.map().epoch(),
                    level_newest: FormatLevel::NEWEST,
                    stores,
                };
                let disk_io = self.disk_io;
                self.reply(connection, false, |encoder, out| encoder.status_reply_with(out, id, &status, disk_io));
            }
        }
    }

    /// Notes on the last frame which request it answers and how many bytes it releases.
    pub(super) fn release(&mut self, bytes: usize, asked: RequestInfo) {
        if let Some(frame) = self.output.frames.last_mut() {
            (frame.released, frame.asked) = (bytes, asked);
        }
    }

    #[inline]
    pub(super) fn reply_unencoded(&mut self, connection: ConnectionId, id: u64, reply: Unencoded) {
        let unencoded = Some(self.output.unencoded.len() as u32);
        self.output.unencoded.push((id, reply));
        self.output.frames.push(ReplyFrame { unencoded, ..frame(connection, 0..0, true, false) });
    }

    pub(super) fn reply_error(&mut self, connection: ConnectionId, id: u64, code: ErrorCode, text: &str, close: bool) {
        self.reply(connection, close, |encoder, out| encoder.error(out, id, code, text));
        if let Some(frame) = self.output.frames.last_mut() {
            frame.refused = Some(code);
        }
    }

    pub(super) fn reply(
        &mut self,
        connection: ConnectionId,
        close: bool,
        encode: impl FnOnce(&mut Encoder, &mut Vec<u8>),
    ) {
        let changes = self.routes.changes;
        let state = self.connections.get_mut(&connection);
        if state.is_some_and(|state| state.take_map_notice(self.now, changes)) {
            let start = self.output.bytes.len();
            self.encoder.map_changed(&mut self.output.bytes);
            let range = start..self.output.bytes.len();
            self.output.frames.push(frame(connection, range, false, false));
        }
        let start = self.output.bytes.len();
        encode(&mut self.encoder, &mut self.output.bytes);
        let range = start..self.output.bytes.len();
        self.output.frames.push(frame(connection, range, true, close));
    }
}

fn frame(connection: ConnectionId, range: Range<usize>, answers: bool, close: bool) -> ReplyFrame {
    let (asked, refused) = (RequestInfo::default(), None);
    ReplyFrame { connection, range, unencoded: None, answers, asked, refused, released: 0, close }
}

/// Leaves out keys without the prefix.
fn keep_prefix(reply: &mut ScanReply, prefix: &[u8]) {
    if !prefix.is_empty() {
        let (keys, counts) = (std::mem::take(&mut reply.keys), std::mem::take(&mut reply.counts));
        let deadlines = std::mem::take(&mut reply.deadlines);
        for (position, key) in keys.iter().enumerate().filter(|(_, key)| key.starts_with(prefix)) {
            reply.keys.push(key);
            reply.counts.push(counts[position]);
            reply.deadlines.extend(deadlines.get(position));
        }
    }
}
