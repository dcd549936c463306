//! `Get`: reads the counts of keys. Each shard gets its keys, and the reply has the counts in the order of the request.
//! If any part is refused, the whole request is, except that a Redis session learns which keys are unavailable: its
//! request may stand for many commands. A lookup is a `Get` that also reads held amounts and event ids.

use std::sync::Arc;

use super::refusals::Refusals;
use super::series;
use crate::gateway::connections::Responder;
use crate::gateway::output::Unencoded;
use crate::gateway::routing::PartSender;
use crate::gateway::routing::key_order::{KeyParts, PartEnds};
use crate::gateway::routing::split::SplitPart;
use crate::gateway::view::GatewayView;
use crate::store::part::{PartBody, PartResult};
use dkc_types::error::ErrorCode;
use dkc_types::event::EventDigest;
use dkc_types::ids::{Index, ShardId, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::metering::{Metering, limit_of};
use dkc_types::namespace::PartScope;
use dkc_types::reservation::IdState;
use dkc_wire::client::{ExtraColumns, GetReply, GetRequest, Reply};

pub(crate) struct PendingGet {
    reply: GetReply,
    ends: PartEnds,
    refused: Refusals,
}

impl PendingGet {
    pub(crate) fn start(
        sender: &mut PartSender<'_>,
        view: &GatewayView,
        request: &GetRequest<'_>,
        scope: PartScope,
    ) -> Self {
        let keys = &request.keys;
        let reading = request.reading;

        // Group the keys by shard. The split has counted their bytes, so each buffer is allocated once.
        sender.split_keys(scope, keys);
        let empty = |part: &SplitPart| PackedKeys::with_capacity(part.keys as usize, part.key_bytes as usize);
        let mut packed: Vec<PackedKeys> = sender.split().parts.iter().map(empty).collect();
        for (position, key) in keys.iter().enumerate() {
            packed[sender.split().part(position)].push(key);
        }

        let time = scope.periods.map(|_| view.unix_time(sender.now));
        let earlier = time.map_or_else(Box::default, |now| series::earlier_periods(view, scope, request.earlier, now));
        match request.ids {
            Some(ids) => send_lookups(sender, keys.iter().zip(ids.iter()), packed, scope),
            None => {
                for (part, keys) in packed.into_iter().enumerate() {
                    sender.send_to_owner(part, PartBody::Get { keys, reading, earlier: earlier.clone() }.within(scope));
                }
            }
        }
        let lookups = if request.ids.is_some() { keys.len() } else { 0 };

        // Answers arrive in any order, so the reply has a place for each key from the start.
        let (order, ends) = sender.split().order();
        let extra = (lookups > 0 || !earlier.is_empty()).then(|| {
            Box::new(ExtraColumns {
                earlier_periods: earlier.iter().filter_map(|one| Some(scope.periods?.start(*one))).collect(),
                earlier_counts: vec![0; earlier.len() * keys.len()],
                held: vec![0; lookups],
                states: vec![IdState::Unknown; lookups],
                limits: if lookups > 0 { unstored_limits(view, request, scope, time) } else { Vec::new() },
            })
        });
        let reply = GetReply {
            parts: sender.reply_parts(),
            order,
            counts: vec![0; keys.len()],
            found: vec![0; keys.len()],
            age_micros: 0,
            period: scope.period_start(),
            time,
            deadlines: Vec::new(),
            millis_left: Vec::new(),
            extra,
        };
        PendingGet { reply, ends, refused: Refusals::default() }
    }

    pub(crate) fn merge(&mut self, part: usize, answer: PartResult) {
        let PendingGet { reply, ends, refused } = self;
        let PartResult::Counts { index, age_micros, counts, deadlines, time } = answer else {
            return refused.note_answer(&answer);
        };

        // The answer may come from another node, so its length is checked before it is used.
        let keys = reply.parts[part].keys as usize;
        let Some((counts, more)) = counts.split_at_checked(keys).filter(|_| deadlines.len() <= keys) else {
            return refused.note(ErrorCode::Unknown);
        };
        let is_lookup = !reply.extra().states.is_empty();
        let fits = if is_lookup {
            more.len() == 2 * keys || more.len() == 3 * keys
        } else {
            more.is_empty() || (reply.extra.is_some() && more.len().is_multiple_of(keys))
        };
        if !fits {
            return refused.note(ErrorCode::Unknown);
        }

        // The reply is as old as its oldest part.
        reply.age_micros = reply.age_micros.max(age_micros);
        reply.parts[part].applied_index = index;

        // Put each count at the position of its key in the request.
        let order = ends.positions(&reply.parts, &reply.order, part);
        for (offset, count) in counts.iter().enumerate() {
            let position = order.position(offset);
            reply.counts[position] = count.unwrap_or(0);
            reply.found[position] = u8::from(count.is_some());
        }

        // Most keys have no deadline, so these columns stay empty until a shard reports one.
        for (offset, deadline) in deadlines.into_iter().enumerate() {
            reply.deadlines.resize(reply.counts.len(), None);
            reply.millis_left.resize(reply.counts.len(), 0);
            let position = order.position(offset);
            reply.deadlines[position] = deadline;
            reply.millis_left[position] = deadline.map_or(0, |at| at.0.saturating_sub(time.0).max(1));
        }

        let Some(extra) = &mut reply.extra else { return };
        if is_lookup {
            for (offset, (held, state)) in more[..keys].iter().zip(&more[keys..]).enumerate() {
                let position = order.position(offset);
                extra.held[position] = held.unwrap_or(0);
                extra.states[position] = state.and_then(|state| IdState::of_number(state as u8)).unwrap_or_default();
                if let (Some(limit), Some(Some(reported))) =
                    (extra.limits.get_mut(position), more.get(2 * keys + offset))
                {
                    *limit = *reported;
                }
            }
        } else {
            series::merge(&mut extra.earlier_periods, &mut extra.earlier_counts, &order, keys, more);
        }
    }

    /// The shards that have not answered with counts.
    pub(crate) fn unread_shards(&self) -> impl Iterator<Item = ShardId> {
        self.reply.parts.iter().filter(|part| part.applied_index == Index(0)).map(|part| part.shard)
    }

    /// Stops waiting for the other shards.
    pub(crate) fn give_up(&mut self) {
        self.refused.note(ErrorCode::Unavailable);
    }

    #[inline]
    pub(crate) fn refusal(&self, is_framed: bool) -> Option<ErrorCode> {
        self.refused.code.filter(|code| {
            is_framed || *code != ErrorCode::Unavailable || self.unread_shards().count() == self.reply.parts.len()
        })
    }

    #[cold]
    fn reply_in_part(self, to: &mut Responder<'_>) {
        let GetReply { parts, order, counts, .. } = &self.reply;
        let mut unavailable = vec![false; counts.len()];
        for part in (0..parts.len()).filter(|part| parts[*part].applied_index == Index(0)) {
            let positions = self.ends.positions(parts, order, part);
            (0..parts[part].keys as usize).for_each(|offset| unavailable[positions.position(offset)] = true);
        }
        to.send_unencoded(Unencoded::PartlyRead(Box::new(Reply::Get(self.reply)), unavailable));
    }

    #[inline]
    pub(crate) fn reply(mut self, to: &mut Responder<'_>) {
        if self.refused.is_any() {
            return self.reply_in_part(to);
        }
        self.ends.sort(&mut self.reply.parts);
        match to.context.is_framed {
            true => to.send(|encoder, out, id| encoder.get_reply(out, id, &self.reply)),
            false => to.send_unencoded(Unencoded::Read(Arc::new(Reply::Get(self.reply)))),
        }
    }

    pub(crate) fn key_parts(&mut self) -> KeyParts<'_> {
        KeyParts { parts: &mut self.reply.parts, order: &mut self.reply.order, ends: &mut self.ends }
    }
}

/// The limits of a lookup's keys while nothing is stored for them. Empty unless it is about the current period of a
/// metered namespace, because limits have no history.
#[inline(never)]
fn unstored_limits(
    view: &GatewayView,
    request: &GetRequest<'_>,
    scope: PartScope,
    now: Option<UnixSeconds>,
) -> Vec<i64> {
    let is_shown = scope.metering == Metering::Usage && view.namespaces.is_current(scope, now.unwrap_or_default());
    let Some(namespace) = view.namespaces.all().find(scope.namespace).filter(|_| is_shown) else { return Vec::new() };
    request.keys.iter().map(|key| limit_of(key, None, 0, namespace.bounds.maximum)).collect()
}

/// Sends the keys of each part with the digests of their ids. `asked` has the request's keys and ids, in order.
#[inline(never)]
fn send_lookups<'a>(
    sender: &mut PartSender<'_>,
    asked: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    parts: Vec<PackedKeys>,
    scope: PartScope,
) {
    let mut digests: Vec<Vec<EventDigest>> = parts.iter().map(|keys| Vec::with_capacity(keys.len())).collect();
    for (position, (key, id)) in asked.enumerate() {
        let digest = if id.is_empty() { EventDigest::default() } else { scope.metering.digest(key, id) };
        digests[sender.split().part(position)].push(digest);
    }
    for (part, (keys, digests)) in parts.into_iter().zip(digests).enumerate() {
        sender.send_to_owner(part, PartBody::Lookup { keys, digests: digests.into() }.within(scope));
    }
}
