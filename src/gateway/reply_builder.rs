//! Unfinished replies: merges the answers to a request's parts into one reply.

use std::cmp::Ordering;

use super::access::users::UsersChange;
use super::calls::PendingCall;
use super::finalize::Finalization;
use super::key_order::PartEnds;
use super::namespaces::AskedNamespaces;
use super::operators::ClusterRequest;
use super::refusals::Refusals;
use super::round::TopRound;
use super::top_k::ShardTop;
use crate::sessions::registry::Registered;
use crate::sessions::window::RequestOutcome;
use crate::store::part::PartAnswer;
use crate::types::error::ErrorCode;
use crate::types::ids::{SessionId, ShardId};
use crate::types::location::StoreLocation;
use crate::types::operation::{Outcome, Verdict};
use crate::types::status::StoreStatus;
use crate::types::update::{Bounds, Update};
use crate::wire::client::{
    AttachReply, GetReply, IncrementReply, Part, Resolution, ResolveReply, ResolvedPart, ScanReply, SessionList,
};

/// The reply to a request while some of its parts are still unanswered.
pub(super) enum ReplyBuilder {
    Increment {
        reply: IncrementReply,
        ends: PartEnds,
        update: Update,
        /// Whether bounds of the namespace apply to a part from before format level 4, which records none.
        has_bounds: bool,
        /// Of a saturating request; otherwise empty.
        deltas: Vec<i64>,
        want_values: bool,
        refused: Refusals,
    },
    Get {
        reply: GetReply,
        ends: PartEnds,
        refused: Refusals,
    },
    TopK(TopRound),
    /// A TopK without parts of its own: its round has not begun, or another request carries it.
    AwaitsRound,
    Status {
        stores: Vec<StoreStatus>,
        refused: Refusals,
    },
    /// The opening or closing of a session, with the answer of the session registry.
    Register {
        /// The session to close.
        closes: Option<SessionId>,
        registered: Option<Registered>,
        refused: Refusals,
    },
    Sessions {
        list: Option<SessionList>,
        /// How many names the client wants.
        limit: u32,
        refused: Refusals,
    },
    Attach {
        reply: AttachReply,
        refused: Refusals,
    },
    Resolve {
        reply: ResolveReply,
        refused: Refusals,
    },
    Scan {
        /// The client's number for the scan.
        scan: u64,
        /// Only keys with this prefix are wanted.
        prefix: Vec<u8>,
        /// The replica that was asked last. It has the scan's state.
        location: StoreLocation,
        reply: Option<ScanReply>,
        refused: Refusals,
    },
    Call(PendingCall),
    Users(Box<UsersChange>),
    Finalize(Finalization),
    Namespaces(AskedNamespaces),
    Cluster {
        asked: ClusterRequest,
        answer: Option<PartAnswer>,
        refused: Refusals,
    },
}

impl ReplyBuilder {
    /// The parts of a request with keys, and the order of the keys.
    pub(super) fn key_parts(&mut self) -> Option<(&mut PartEnds, &mut Vec<Part>, &mut Vec<u32>)> {
        match self {
            ReplyBuilder::Increment { reply: IncrementReply { parts, order, .. }, ends, .. }
            | ReplyBuilder::Get { reply: GetReply { parts, order, .. }, ends, .. } => Some((ends, parts, order)),
            _ => None,
        }
    }

    /// Whether an answer can belong to this part. It may come from another node, so it is checked.
    fn fits(&self, part: usize, answer: &PartAnswer) -> bool {
        match (self, answer) {
            (_, PartAnswer::Refused { .. })
            // A call checks its answers itself.
            | (ReplyBuilder::Call(_) | ReplyBuilder::Users(_), _)
            | (ReplyBuilder::Status { .. }, PartAnswer::Status(_))
            | (ReplyBuilder::Finalize(_), PartAnswer::Level(_))
            | (ReplyBuilder::Register { .. }, PartAnswer::Registered(_))
            | (ReplyBuilder::Sessions { .. }, PartAnswer::Sessions(_))
            | (ReplyBuilder::Attach { .. }, PartAnswer::Attached { .. })
            | (ReplyBuilder::Resolve { .. }, PartAnswer::Resolved(_)) => true,
            (
                ReplyBuilder::Increment { reply, want_values, .. },
                PartAnswer::Incremented { overflowed, values, .. },
            ) => {
                let keys = reply.parts[part].keys;
                let width = if reply.operations.is_empty() { usize::from(*want_values) } else { Outcome::WORDS };
                let valued = keys as usize * width;
                values.len() == valued && overflowed.iter().all(|offset| *offset < keys)
            }
            (ReplyBuilder::Get { reply, .. }, PartAnswer::Counts { counts, .. }) => {
                counts.len() == reply.parts[part].keys as usize
            }
            (ReplyBuilder::TopK(round), PartAnswer::Top { keys, counts, window, .. }) => {
                keys.len() == counts.len() && window.is_some() == round.kind.has_window()
            }
            (ReplyBuilder::Scan { .. }, PartAnswer::Scanned(ScanReply { keys, counts, .. })) => {
                keys.len() == counts.len()
            }
            (ReplyBuilder::Cluster { asked, .. }, answer) => asked.fits(answer),
            (ReplyBuilder::Namespaces(asked), answer) => asked.fits(answer),
            _ => false,
        }
    }

    /// Adds the answer to one part.
    pub(super) fn take(&mut self, part: usize, shard: ShardId, answer: PartAnswer) {
        // An answer of the wrong kind says nothing: the part may have been applied.
        let answer = if self.fits(part, &answer) { answer } else { PartAnswer::Refused { code: ErrorCode::Unknown } };
        match (self, answer) {
            (
                ReplyBuilder::Increment { reply, ends, .. },
                PartAnswer::Incremented { index, first_position, values, limit, .. },
            ) if !reply.operations.is_empty() => {
                reply.limit = reply.limit.max(limit.filter(|limit| limit.bounds != Bounds::NONE));
                (reply.parts[part].applied_index, reply.parts[part].first_position) = (index, first_position);
                let order = std::mem::take(&mut reply.order);
                let positions = ends.positions(&reply.parts, &order, part);
                for (offset, words) in values.as_chunks().0.iter().enumerate() {
                    note_outcome(reply, positions.position(offset), Outcome::of_words(*words));
                }
                reply.order = order;
            }
            (
                ReplyBuilder::Increment { reply, ends, update, has_bounds, deltas, want_values, .. },
                PartAnswer::Incremented { index, first_position, overflowed, mut values, limit },
            ) => {
                // The bounds may have changed since the first attempt, so those that the shard has recorded decide.
                let refusal = refusal_code(*update, limit.map_or(*has_bounds, |limit| limit.bounds != Bounds::NONE));
                // While the settings change, shards may differ. The choice must not depend on which one answers first.
                reply.limit = reply.limit.max(limit.filter(|limit| limit.bounds != Bounds::NONE));
                reply.parts[part].applied_index = index;
                reply.parts[part].first_position = first_position;
                let order = ends.positions(&reply.parts, &reply.order, part);
                for &offset in &overflowed {
                    reply.outcomes.resize(order.total, ErrorCode::Ok as u8);
                    let position = order.position(offset as usize);
                    reply.outcomes[position] = refusal as u8;
                    if let Some(added) =
                        values.get_mut(offset as usize).filter(|added| deltas.get(position) == Some(&**added))
                    {
                        (reply.outcomes[position], *added) = (ErrorCode::Overflow as u8, 0);
                    }
                }
                if *want_values && reply.parts.len() == 1 {
                    reply.values = values;
                } else if *want_values {
                    reply.values.resize(order.total, 0);
                    for (offset, value) in values.into_iter().enumerate() {
                        reply.values[order.position(offset)] = value;
                    }
                }
            }
            (ReplyBuilder::Increment { reply, ends, refused, .. }, PartAnswer::Refused { code }) => {
                refused.note(code);
                let order = ends.positions(&reply.parts, &reply.order, part);
                reply.outcomes.resize(order.total, ErrorCode::Ok as u8);
                for offset in 0..reply.parts[part].keys as usize {
                    reply.outcomes[order.position(offset)] = code as u8;
                }
            }
            (
                ReplyBuilder::Get { reply, ends, .. },
                PartAnswer::Counts { index, age_micros, counts, deadlines, time },
            ) => {
                reply.age_micros = reply.age_micros.max(age_micros);
                reply.parts[part].applied_index = index;
                let order = ends.positions(&reply.parts, &reply.order, part);
                for (offset, count) in counts.into_iter().enumerate() {
                    let position = order.position(offset);
                    reply.counts[position] = count.unwrap_or(0);
                    reply.found[position] = u8::from(count.is_some());
                }
                for (offset, deadline) in deadlines.into_iter().enumerate() {
                    reply.deadlines.resize(reply.counts.len(), None);
                    reply.millis_left.resize(reply.counts.len(), 0);
                    let position = order.position(offset);
                    reply.deadlines[position] = deadline;
                    reply.millis_left[position] = deadline.map_or(0, |at| at.0.saturating_sub(time.0).max(1));
                }
            }
            (
                ReplyBuilder::TopK(TopRound { tops, .. }),
                PartAnswer::Top { index, age_micros, keys, counts, exhausted, totals, expiring, window },
            ) => tops.take(ShardTop { shard, index, keys, counts, exhausted, totals, expiring, window }, age_micros),
            (ReplyBuilder::Call(call), answer) => call.take(answer),
            (ReplyBuilder::Users(change), answer) => change.call.take(answer),
            (ReplyBuilder::Finalize(finalizing), answer) => finalizing.take(part, &answer),
            (ReplyBuilder::Namespaces(asked), answer) => asked.take(answer),
            (ReplyBuilder::Status { stores, .. }, PartAnswer::Status(status)) => stores.push(*status),
            (ReplyBuilder::Register { registered, .. }, PartAnswer::Registered(said)) => *registered = Some(said),
            (ReplyBuilder::Attach { reply, .. }, PartAnswer::Attached { index, attachment }) => {
                reply.parts.push(Part { shard, applied_index: index, ..Part::default() });
                reply.floor = reply.floor.max(attachment.floor);
                reply.fenced = reply.fenced.max(attachment.fenced);
                // All shards that the last request touched have the same digest for it, except those that fenced it.
                reply.input_digest = match attachment.reached.cmp(&reply.reached) {
                    Ordering::Greater => attachment.digest,
                    Ordering::Equal => reply.input_digest.max(attachment.digest),
                    Ordering::Less => reply.input_digest,
                };
                reply.reached = reply.reached.max(attachment.reached);
            }
            (ReplyBuilder::Resolve { reply, .. }, PartAnswer::Resolved(fate)) => {
                reply.parts.push(resolved(shard, fate));
            }
            (ReplyBuilder::Scan { reply, .. }, PartAnswer::Scanned(piece)) => *reply = Some(piece),
            (ReplyBuilder::Sessions { list, .. }, PartAnswer::Sessions(said)) => *list = Some(said),
            (
                ReplyBuilder::Get { refused, .. }
                | ReplyBuilder::Scan { refused, .. }
                | ReplyBuilder::TopK(TopRound { refused, .. })
                | ReplyBuilder::Status { refused, .. }
                | ReplyBuilder::Register { refused, .. }
                | ReplyBuilder::Sessions { refused, .. }
                | ReplyBuilder::Attach { refused, .. }
                | ReplyBuilder::Resolve { refused, .. }
                | ReplyBuilder::Cluster { refused, .. },
                PartAnswer::Refused { code },
            ) => refused.note(code),
            (ReplyBuilder::Cluster { answer, .. }, said) => *answer = Some(said),
            (ReplyBuilder::AwaitsRound, _) => {}
            (_, _) => unreachable!("an answer fits its question"),
        }
    }

    /// The error code, if the request is refused as a whole. Increments are refused as a whole only if every part was;
    /// other requests if any part was.
    pub(super) fn refusal(&self) -> Option<ErrorCode> {
        match self {
            ReplyBuilder::Increment { reply, refused, .. } if refused.parts == reply.parts.len() => refused.code,
            ReplyBuilder::Get { refused, .. }
            | ReplyBuilder::Scan { refused, .. }
            | ReplyBuilder::Status { refused, .. }
            | ReplyBuilder::Sessions { refused, .. }
            | ReplyBuilder::Attach { refused, .. }
            | ReplyBuilder::Resolve { refused, .. }
            | ReplyBuilder::Cluster { refused, .. }
            | ReplyBuilder::Namespaces(AskedNamespaces { refused, .. }) => refused.code,
            ReplyBuilder::Register { registered, refused, .. } => match registered {
                Some(Registered::Expired) => Some(ErrorCode::SessionExpired),
                Some(Registered::Taken | Registered::NameChanged) => Some(ErrorCode::SessionTaken),
                Some(Registered::InputTracked) => Some(ErrorCode::Unsupported),
                Some(_) | None => refused.code,
            },
            // It ends by itself only if another node has answered a part that was never sent.
            ReplyBuilder::AwaitsRound => Some(ErrorCode::Unavailable),
            ReplyBuilder::Increment { .. }
            | ReplyBuilder::TopK(_)
            | ReplyBuilder::Finalize(_)
            | ReplyBuilder::Call(_)
            | ReplyBuilder::Users(_) => None,
        }
    }
}

/// The outcome of the increments that a shard has refused because of their keys.
fn refusal_code(update: Update, namespace_has_bounds: bool) -> ErrorCode {
    match update {
        Update::Add if !namespace_has_bounds => ErrorCode::Overflow,
        Update::Delete => ErrorCode::NoKey,
        _ => ErrorCode::OutOfBounds,
    }
}

/// What to do if some node might still run an older program.
pub(super) const LEVEL_TOO_LOW: &str =
    "the cluster's format level is too low for this; finish the upgrade with `dkc cluster finalize`";

/// A text that explains a refusal by the session registry where the advice of the error code would mislead.
pub(super) fn registry_refusal_text(registered: Option<Registered>, code: ErrorCode) -> &'static str {
    match (registered, code) {
        (Some(Registered::InputTracked), _) => {
            "this session name tracks its input, and this client does not support that; use a newer client or another \
             name"
        }
        (Some(Registered::NameChanged), _) => {
            "the session was opened or closed after this was asked, so its name is not forgotten now; an earlier attempt may have done it; \
             `dkc session list` shows the names"
        }
        (_, ErrorCode::Overloaded) => {
            "no room for another session: too many clients have opened one in the last minutes and not closed it, or \
             too many names are remembered; `dkc session list` shows the names, `dkc session forget` frees them"
        }
        (_, ErrorCode::Unsupported) => LEVEL_TOO_LOW,
        _ => code.advice(),
    }
}

fn resolved(shard: ShardId, fate: RequestOutcome) -> ResolvedPart {
    let part = ResolvedPart { shard, ..ResolvedPart::default() };
    match fate {
        RequestOutcome::Applied { index, first_position, increments, overflowed } => ResolvedPart {
            resolution: Resolution::Applied,
            applied_index: index,
            first_position,
            increments,
            overflowed,
            ..part
        },
        RequestOutcome::Fenced(index) => ResolvedPart { resolution: Resolution::Fenced, applied_index: index, ..part },
        RequestOutcome::Forgotten => ResolvedPart { resolution: Resolution::Forgotten, ..part },
    }
}

/// Puts the outcome of the operation at a position of the request into the reply.
fn note_outcome(reply: &mut IncrementReply, position: usize, outcome: Outcome) {
    reply.operations[position] = Some(outcome);
    let code = match outcome.verdict {
        Verdict::Applied(_) | Verdict::NoCase => return,
        Verdict::OutOfBounds => ErrorCode::OutOfBounds,
        Verdict::Overflow => ErrorCode::Overflow,
    };
    reply.outcomes.resize(reply.operations.len(), ErrorCode::Ok as u8);
    reply.outcomes[position] = code as u8;
}
