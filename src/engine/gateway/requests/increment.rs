//! Writes of keys: increments, events, other updates, and conditional operations. Each part is encoded as it goes into
//! its shard's log (`store/command/mod.rs`). Shards decide independently, so the reply has an outcome for each key.

use super::refusals::{Refusals, error_of};
use super::sessions::part_stamp;
use super::write_rule;
use crate::gateway::connections::Responder;
use crate::gateway::metering::LoneSubKeys;
use crate::gateway::output::Unencoded;
use crate::gateway::routing::PartSender;
use crate::gateway::routing::key_order::{KeyParts, PartEnds};
use crate::gateway::routing::split::SplitPart;
use crate::gateway::view::GatewayView;
use crate::store::command;
use crate::store::command::{CaseListsWriter, Original};
use crate::store::part::results::{ResultKind, Results};
use crate::store::part::{PartBody, PartResult};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::event::{EventDigest, EventOutcome};
use dkc_types::event_time::{AgeRule, EventTime, period_of};
use dkc_types::ids::{Index, NamespaceId, ShardId, UnixSeconds};
use dkc_types::limits::EVENT_TTL_SECONDS_MAX;
use dkc_types::load::{Load, RefusalReason};
use dkc_types::metering::{Metering, digest_in_group, group_of};
use dkc_types::namespace::{Limit, PartScope};
use dkc_types::operation::forms::ExpiringForm;
use dkc_types::operation::{Outcome, Verdict};
use dkc_types::reservation::{EventAction, HoldHandle};
use dkc_types::throttle::Throttle;
use dkc_types::update::{Bounds, Update};
use dkc_wire::client::{EventColumn, IncrementReply, IncrementRequest, Keys, OperateRequest};

pub(crate) struct PendingIncrement {
    namespace: NamespaceId,
    reply: IncrementReply,
    ends: PartEnds,
    update: Update,
    /// Whether bounds of the namespace apply to a part from before format level 4, which records none.
    has_bounds: bool,
    /// Of a saturating request; otherwise empty.
    deltas: Vec<i64>,
    /// The throttles among its operations, with their positions. An outcome alone does not show an empty bucket.
    throttles: Vec<(u32, Throttle)>,
    /// Whether its operations are increments with bounds and a TTL. Then a failed guard means a bound.
    guards_are_bounds: bool,
    kind: ResultKind,
    /// Whether each key has a limit of its own.
    uses_limits: bool,
    /// Only for writes without ids in a metered namespace.
    lone_sub_keys: Option<Box<LoneSubKeys>>,
    is_correction: bool,
    refused: Refusals,
}

impl PendingIncrement {
    pub(crate) fn start(
        sender: &mut PartSender<'_>,
        view: &GatewayView,
        request: &IncrementRequest<'_>,
        scope: PartScope,
    ) -> Self {
        // Group the keys by shard. `order` has the position of each key in the request, part after part.
        let (update, rule) = (request.update, write_rule::of_increments(view, sender.now, request, scope));
        let parts = sender.split_keys(scope, &request.keys);
        let want_values = request.want_values;
        let (order, ends) = sender.split().order();

        // With the digest, a shard can tell a retry from another request with the same number.
        let stamp = request.stamp.as_ref().map(part_stamp);
        let digest = if stamp.is_some() { request.digest() } else { 0 };

        // Encode each part as the log stores it, so that the leader only has to copy the bytes.
        let times = (request.events.as_ref())
            .map(|events| (times_of(view, events, request.scope.at, scope), ttl_of(view, events, scope.namespace)));
        let mut rest = &order[..];
        for part in 0..parts {
            let SplitPart { keys: count, key_bytes, .. } = sender.split().parts[part];
            // There is no order if the part is the whole request.
            let positions = rest.split_off(..count as usize);

            let stamped = stamp.as_ref().map(|stamp| (stamp, Original { digest, want_values, positions }));
            let mut encoded = Vec::with_capacity(command::part_bytes_usual(count as usize, key_bytes as usize));
            if let (Some(events), Some((times, ttl))) = (&request.events, &times) {
                push_events(&mut encoded, (&request.keys, scope.metering), events, times, *ttl, positions);
            }
            rule.push_tag(&mut encoded);
            command::push_scope(&mut encoded, scope);
            command::begin_part(&mut encoded, update, count, stamped);
            push_increments(&mut encoded, request, positions);
            sender.send_to_owner(part, PartBody::Increment { count, encoded, want_values, stamp });
        }

        // The request's frame is gone when the answers arrive, so keep what `merge` needs.
        let reply = IncrementReply { parts: sender.reply_parts(), order, ..IncrementReply::default() };
        let deltas = if update.saturates() { request.deltas().collect() } else { Vec::new() };
        let has_bounds = !request.unbounded
            && scope.namespace != NamespaceId::DEFAULT
            && view.namespaces.all().was_created_with_bounds(scope.namespace);
        let kind = match request.events {
            Some(_) => ResultKind::Events,
            None if update.saturates() => ResultKind::CappedIncrements,
            None if want_values => ResultKind::Increments,
            None => ResultKind::Nothing,
        };
        Self {
            namespace: scope.namespace,
            reply,
            ends,
            update,
            has_bounds,
            deltas,
            throttles: Vec::new(),
            guards_are_bounds: false,
            kind,
            uses_limits: rule.uses_limits(scope),
            lone_sub_keys: (rule.guards_sub_keys(scope) && kind == ResultKind::Nothing)
                .then(|| LoneSubKeys::of(request)),
            is_correction: request.events.is_some_and(|events| events.action == EventAction::Correct),
            refused: Refusals::default(),
        }
    }

    /// Operations travel like increments, with their cases in front (`store/command/operations.rs`).
    pub(crate) fn start_operations(
        sender: &mut PartSender<'_>,
        view: &GatewayView,
        request: OperateRequest<'_>,
        scope: PartScope,
    ) -> Self {
        let OperateRequest { operations, keys, options, .. } = &request;
        let rule = write_rule::of_operations(view, &request, scope);

        // Group the keys by shard, and stamp them, as for increments.
        let parts = sender.split_keys(scope, keys);
        let (order, ends) = sender.split().order();
        let stamp = options.stamp.as_ref().map(part_stamp);
        let digest = if stamp.is_some() { request.digest() } else { 0 };

        let mut rest = &order[..];
        for part in 0..parts {
            let count = sender.split().parts[part].keys;
            // There is no order if the part is the whole request.
            let positions = rest.split_off(..count as usize);

            // The cases come first in the encoding, but are known only after all keys. So the keys get a buffer of
            // their own.
            let mut lists = CaseListsWriter::for_operations(operations);
            let mut pairs = Vec::new();
            let mut encoded = Vec::new();
            for nth in 0..count as usize {
                let position = positions.map_or(nth, |positions| positions[nth] as usize);
                command::push_increment(&mut pairs, keys.key(position), lists.add_any(operations.operation(position)));
            }

            lists.lists().push_to(&mut encoded);
            rule.push_tag(&mut encoded);
            command::push_scope(&mut encoded, scope);
            let stamped = stamp.as_ref().map(|stamp| (stamp, Original { digest, want_values: true, positions }));
            command::begin_part(&mut encoded, rule.update, count, stamped);
            encoded.append(&mut pairs);
            sender.send_to_owner(part, PartBody::Increment { count, encoded, want_values: true, stamp });
        }

        let guards_are_bounds =
            options.unbounded && operations.iter().all(|(_, cases)| ExpiringForm::of(cases).is_some());
        let operations = vec![None; keys.len()];
        let reply = IncrementReply { parts: sender.reply_parts(), order, operations, ..IncrementReply::default() };

        Self {
            namespace: scope.namespace,
            reply,
            ends,
            update: Update::Add,
            has_bounds: false,
            deltas: Vec::new(),
            throttles: request.operations.into_throttles(),
            guards_are_bounds,
            kind: ResultKind::Operations,
            uses_limits: rule.uses_limits(scope),
            lone_sub_keys: None,
            is_correction: false,
            refused: Refusals::default(),
        }
    }

    pub(crate) fn merge(&mut self, part: usize, answer: PartResult) {
        let PartResult::Incremented { index, first_position, refused, values, limit } = answer else {
            return self.refuse(part, error_of(&answer));
        };

        // The answer may come from another node, so its lengths are checked before they are used as indexes.
        let keys = self.reply.parts[part].keys;
        let results = Results::decode(self.kind, self.uses_limits, keys as usize, values);
        let Some(results) = results.filter(|_| refused.iter().all(|offset| *offset < keys)) else {
            return self.refuse(part, ErrorCode::Unknown);
        };

        let limit = if self.uses_limits { self.merge_limits(part, &results, &refused, limit) } else { limit };

        // While the settings change, shards may differ. The choice must not depend on which one answers first.
        let reply = &mut self.reply;
        reply.limit = reply.limit.max(limit.filter(|limit| limit.bounds != Bounds::NONE));
        reply.parts[part].applied_index = index;
        reply.parts[part].first_position = first_position;

        let order = self.ends.positions(&reply.parts, &reply.order, part);
        if let Some(held) = results.held() {
            held.enumerate().filter(|(_, held)| *held != 0).for_each(|(at, held)| order.set(&mut reply.held, at, held));
        }
        let mut refuse = |offset, code| {
            if code != ErrorCode::Ok {
                order.set(&mut reply.outcomes, offset, code as u8);
            }
        };

        let values = match self.kind {
            ResultKind::Events => {
                reply.values.resize(order.total, 0);
                return results.events().enumerate().for_each(|(offset, outcome)| {
                    reply.values[order.position(offset)] = outcome.count;
                    refuse(offset, code_of_event(outcome));
                });
            }
            ResultKind::Operations => {
                return results.operations().enumerate().for_each(|(offset, outcome)| {
                    reply.operations[order.position(offset)] = Some(outcome);
                    refuse(offset, code_of_operation(outcome));
                });
            }
            ResultKind::CappedIncrements => {
                let bounds = self.update.bounds_in(limit.map_or(Bounds::NONE, |limit| limit.bounds));
                let capped: Vec<_> =
                    refused.iter().map(|&offset| (offset as usize, results.capped(offset as usize))).collect();
                let mut values = results.into_values();
                for (offset, (added, count)) in capped {
                    let delta = self.deltas[order.position(offset)];
                    if added == delta {
                        refuse(offset, ErrorCode::Overflow);
                        values[offset] = 0;
                    } else {
                        refuse(offset, ErrorCode::OutOfBounds);
                        order.set(&mut reply.capped_counts, offset, count.unwrap_or(bounds.reached(delta, added)));
                    }
                }
                values
            }
            ResultKind::Increments | ResultKind::Nothing => {
                for &offset in &refused {
                    // The bounds may have changed since the first attempt, so those that the shard has recorded decide.
                    let has_bounds = limit.map_or(self.has_bounds, |limit| limit.bounds != Bounds::NONE);
                    let has_limit = self.uses_limits && results.maximum(offset as usize) != Some(i64::MAX);
                    refuse(offset as usize, refusal_code(self.update, has_bounds || has_limit));
                }
                results.into_values()
            }
        };

        // A single part has its values in the order of the request already.
        if reply.parts.len() == 1 {
            reply.values = values;
        } else if !values.is_empty() {
            reply.values.resize(order.total, 0);
            order.scatter(&mut reply.values, &values);
        }
    }

    /// Notes the limits of a part's keys in a metered namespace, if any key was `refused`. Returns the part's `limit` with
    /// the lowest maximum of such a key.
    #[inline(never)]
    fn merge_limits(&mut self, part: usize, results: &Results, refused: &[u32], limit: Option<Limit>) -> Option<Limit> {
        let refused = refused.iter().map(|offset| *offset as usize);
        let IncrementReply { parts, order, key_limits, .. } = &mut self.reply;
        let order = self.ends.positions(parts, order, part);
        for offset in refused.clone().filter(|offset| results.omits_group(*offset)) {
            self.lone_sub_keys.get_or_insert_default().0.push(order.position(offset));
        }

        let (limit, maximum) = limit.zip(refused.clone().filter_map(|offset| results.maximum(offset)).min())?;
        let key_limits = key_limits.get_or_insert_default();
        key_limits.maxima.resize(order.total, i64::MAX);
        for offset in refused {
            key_limits.maxima[order.position(offset)] = results.maximum(offset)?;
            order.set(&mut key_limits.lacks_room, offset, 1);
        }
        Some(Limit { bounds: Bounds { maximum, ..limit.bounds }, ..limit })
    }

    /// Gives all keys of a part this outcome.
    fn refuse(&mut self, part: usize, code: ErrorCode) {
        let PendingIncrement { reply, ends, refused, .. } = self;
        refused.note(code);
        let order = ends.positions(&reply.parts, &reply.order, part);
        (0..reply.parts[part].keys as usize).for_each(|offset| order.set(&mut reply.outcomes, offset, code as u8));
    }

    /// A write is refused as a whole only if every part was.
    pub(crate) fn refusal(&self) -> Option<ErrorCode> {
        if self.refused.parts == self.reply.parts.len() { self.refused.code } else { None }
    }

    /// Whether its namespace lives in one shard.
    pub(crate) fn is_one_shard(&self, view: &GatewayView) -> bool {
        view.namespaces.all().find(self.namespace).is_some_and(|namespace| namespace.is_one_shard)
    }

    #[inline]
    pub(crate) fn reply(mut self, to: &mut Responder<'_>, view: &GatewayView) {
        if let Some(keys) = &self.lone_sub_keys {
            keys.explain(&mut self.reply);
        }
        if (!self.reply.outcomes.is_empty() || !self.throttles.is_empty() || self.guards_are_bounds)
            && let Some(load) = to.load()
        {
            self.count_refusals(load);
        }
        if self.is_correction || self.reply.key_limits.is_some() {
            to.metering_counts().note(&self.reply, self.is_correction);
        }

        // Of a calendar period, a shard knows only the first slot. The gateway has the calendar.
        if let Some(end) = self.reply.limit.as_mut().and_then(|limit| limit.resets_at.as_mut()) {
            *end = view.namespaces.period_end(self.namespace, *end);
        }

        // Parts that a shard's split has added are last in the list. The reply needs them in the order of their
        // positions.
        self.ends.sort(&mut self.reply.parts);
        match to.context.is_framed {
            true => to.send(|encoder, out, id| encoder.increment_reply(out, id, &self.reply)),
            false => to.send_unencoded(Unencoded::Increment(self.reply)),
        }
    }

    /// Counts the keys that were refused, although the request as a whole was not.
    fn count_refusals(&self, load: &mut Load) {
        for position in 0..self.reply.outcomes.len() {
            load.note(self.reply.outcome(position), 1);
        }
        if self.guards_are_bounds {
            let failed = self.reply.operations.iter().flatten().filter(|outcome| outcome.verdict == Verdict::NoCase);
            failed.for_each(|_| load.refuse(RefusalReason::Bound, 1));
        }
        for (position, throttle) in &self.throttles {
            if let Some(Outcome { before, time, verdict: Verdict::NoCase }) = self.reply.operation(*position as usize)
                && throttle.lacks_tokens(before, time)
            {
                load.refuse(RefusalReason::Bucket, 1);
            }
        }
    }

    /// The outcomes so far.
    pub(crate) fn outcomes(&self) -> &IncrementReply {
        &self.reply
    }

    pub(crate) fn key_parts(&mut self) -> KeyParts<'_> {
        KeyParts { parts: &mut self.reply.parts, order: &mut self.reply.order, ends: &mut self.ends }
    }

    /// The shards that have not reported their parts as applied.
    pub(crate) fn unapplied_shards(&self) -> impl Iterator<Item = ShardId> {
        self.reply.parts.iter().filter(|part| part.applied_index == Index(0)).map(|part| part.shard)
    }
}

/// Encodes the increments at these positions of a request, or all.
fn push_increments(encoded: &mut Vec<u8>, request: &IncrementRequest<'_>, positions: Option<&[u32]>) {
    let increment = |position: usize| {
        let (onwards, key_bytes) = request.keys.key_onwards(position);
        (onwards, key_bytes, request.delta(position))
    };
    match positions {
        Some(positions) => command::push_increments(encoded, positions.iter().map(|&at| increment(at as usize))),
        None => command::push_increments(encoded, (0..request.keys.len()).map(increment)),
    }
}

/// The times of a request's events, as far as the log gets them.
enum Times {
    Shared(Option<EventTime>),
    Each(Vec<EventTime>),
}

/// Only events in a namespace with periods have times. Top-ups and corrections need none, because their ids are never
/// forgotten.
#[inline(never)]
fn times_of(view: &GatewayView, events: &EventColumn<'_>, at: Option<UnixSeconds>, scope: PartScope) -> Times {
    let keeps_ids = scope.metering == Metering::TopUps || events.action == EventAction::Correct;
    let Some((periods, at)) = scope.periods.zip(at).filter(|_| !keeps_ids) else {
        return Times::Shared(None);
    };
    let calendar = view.namespaces.calendar(scope.namespace);
    let time_of = |time| EventTime::of(time, events.precision, periods, calendar);
    let Some(first) = events.times().next() else { return Times::Shared(Some(time_of(at))) };

    // A time after the period would keep its id for too long.
    let period = period_of(at, periods, calendar);
    let time_of = |time: UnixSeconds| time_of(UnixSeconds(time.0.min(period.end.saturating_sub(1)).max(period.start)));
    match events.times().all(|time| time == first) {
        true => Times::Shared(Some(time_of(first))),
        false => Times::Each(events.times().map(time_of).collect()),
    }
}

/// The TTL of a request's ids, and how their age is judged. This node may have an outdated setting. That is safe, because
/// shards note which TTL each time has had.
#[inline]
fn ttl_of(view: &GatewayView, events: &EventColumn<'_>, namespace: NamespaceId) -> (u32, AgeRule) {
    if events.inherits_ttl
        && let Some(namespace) = view.namespaces.all().find(namespace)
    {
        (namespace.id_ttl_seconds, AgeRule::NamespaceTtl)
    } else {
        (events.ttl_seconds, AgeRule::RequestTtl)
    }
}

/// Encodes the ids at these positions of a request, or all.
#[inline(never)]
fn push_events(
    encoded: &mut Vec<u8>,
    (keys, metering): (&Keys<'_>, Metering),
    events: &EventColumn<'_>,
    times: &Times,
    (ttl_seconds, rule): (u32, AgeRule),
    positions: Option<&[u32]>,
) {
    let count = positions.map_or(keys.len(), <[u32]>::len);
    let positions = (0..count).map(|nth| positions.map_or(nth, |positions| positions[nth] as usize));
    if !events.links.is_empty() {
        command::push_links(encoded, positions.clone().map(|position| events.links[position]));
    }
    command::push_action(encoded, events.action);
    match times {
        Times::Shared(time) => command::push_event_times(encoded, rule, time.iter().copied()),
        Times::Each(times) => {
            command::push_event_times(encoded, rule, positions.clone().map(|position| times[position]));
        }
    }
    // The log allows a longer TTL only together with times.
    let ttl_seconds =
        if matches!(times, Times::Shared(None)) { ttl_seconds.min(EVENT_TTL_SECONDS_MAX) } else { ttl_seconds };

    // The keys of a call share the digest of their group, which is computed once.
    let mut of_group = EventDigest::default();
    let digest = |position: usize| {
        let key = if mutant!("ids-without-their-key") { &[][..] } else { keys.key(position) };
        let id = events.ids.key(position);
        match metering {
            _ if events.action == EventAction::ReleaseHandle => {
                HoldHandle(id.try_into().unwrap_or_default()).first_digest()
            }
            Metering::Usage => {
                if events.links.get(position) != Some(&1) {
                    of_group = EventDigest::of(group_of(key), id);
                }
                digest_in_group(of_group, key)
            }
            _ => EventDigest::of(key, id),
        }
    };
    command::push_events(encoded, ttl_seconds, positions.map(digest));
}

/// The outcome of the increments that a shard has refused because of their keys.
fn refusal_code(update: Update, namespace_has_bounds: bool) -> ErrorCode {
    match update {
        Update::Add if !namespace_has_bounds => ErrorCode::Overflow,
        Update::Delete | Update::Erase => ErrorCode::NoKey,
        _ => ErrorCode::OutOfBounds,
    }
}

fn code_of_operation(outcome: Outcome) -> ErrorCode {
    match outcome.verdict {
        Verdict::Applied(_) | Verdict::NoCase => ErrorCode::Ok,
        Verdict::OutOfBounds => ErrorCode::OutOfBounds,
        Verdict::Overflow => ErrorCode::Overflow,
    }
}

fn code_of_event(outcome: EventOutcome) -> ErrorCode {
    match (outcome.code, outcome.is_new) {
        (ErrorCode::Ok, false) => ErrorCode::Duplicate,
        (ErrorCode::OutOfBounds, false) => ErrorCode::RefusedBefore,
        // In a reply, `OtherContent` is a session's refusal of one attempt, and settles nothing.
        (ErrorCode::OtherContent, _) => ErrorCode::OtherDelta,
        (code, _) => code,
    }
}
