//! Writes of keys: increments, events, other updates, and conditional operations. Each part is encoded as it goes into
//! its shard's log (`store/command/mod.rs`). Shards decide independently, so the reply has an outcome for each key.

use super::refusals::{Refusals, error_of};
use super::sessions::part_stamp;
use crate::gateway::connections::Responder;
use crate::gateway::output::Unencoded;
use crate::gateway::routing::PartSender;
use crate::gateway::routing::key_order::{KeyParts, PartEnds};
use crate::gateway::routing::split::SplitPart;
use crate::gateway::view::GatewayView;
use crate::mutant::mutant;
use crate::store::command;
use crate::store::command::{BoundsFrom, CaseListsWriter, Original};
use crate::store::part::{PartBody, PartResult};
use crate::types::error::ErrorCode;
use crate::types::event::{EventDigest, EventOutcome};
use crate::types::event_time::{AgeRule, EventTime, period_of};
use crate::types::ids::{FormatLevel, Index, NamespaceId, ShardId, UnixSeconds};
use crate::types::load::{Load, RefusalReason};
use crate::types::namespace::PartScope;
use crate::types::operation::{Outcome, Verdict, bounded_increment};
use crate::types::throttle::Throttle;
use crate::types::update::{Bounds, Update};
use crate::wire::client::{EventColumn, IncrementReply, IncrementRequest, Keys, OperateRequest};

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
    values: Values,
    refused: Refusals,
}

/// What a shard reports for each key. The discriminant is how many numbers that takes.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Values {
    None = 0,
    Counts = 1,
    Events = EventOutcome::WORDS as u8,
    Operations = Outcome::WORDS as u8,
}

impl PendingIncrement {
    pub(crate) fn start(
        sender: &mut PartSender<'_>,
        view: &GatewayView,
        request: &IncrementRequest<'_>,
        scope: PartScope,
        bounds: Bounds,
    ) -> Self {
        // Group the keys by shard. `order` has the position of each key in the request, part after part.
        let (update, bounds_from) = update_of(view, request, bounds);
        let parts = sender.split_keys(scope.namespace, &request.keys);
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
                push_events(&mut encoded, &request.keys, events, times, *ttl, positions);
            }
            command::push_bounds_from(&mut encoded, bounds_from);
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
        let values = match request.events {
            Some(_) => Values::Events,
            None if want_values => Values::Counts,
            None => Values::None,
        };
        Self {
            namespace: scope.namespace,
            reply,
            ends,
            update: request.update,
            has_bounds,
            deltas,
            throttles: Vec::new(),
            guards_are_bounds: false,
            values,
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
        let (update, bounds_from) = match (options.unbounded, options.own_bound) {
            _ if scope.is_default() => (Update::Add, BoundsFrom::Gateway),
            (true, Some(own)) if view.level() >= FormatLevel::BOUNDS_PER_KEY => {
                (Update::AddInheriting(own), BoundsFrom::NamespacePerKey)
            }
            (true, _) => (Update::Add, BoundsFrom::Request),
            (false, _) => (Update::Add, BoundsFrom::Namespace),
        };

        // Group the keys by shard, and stamp them, as for increments.
        let parts = sender.split_keys(scope.namespace, keys);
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
            let mut lists = CaseListsWriter::for_operations(operations, view.level());
            let mut pairs = Vec::new();
            let mut encoded = Vec::new();
            for nth in 0..count as usize {
                let position = positions.map_or(nth, |positions| positions[nth] as usize);
                command::push_increment(&mut pairs, keys.key(position), lists.add_any(operations.operation(position)));
            }

            lists.lists().push_to(&mut encoded);
            command::push_bounds_from(&mut encoded, bounds_from);
            command::push_scope(&mut encoded, scope);
            let stamped = stamp.as_ref().map(|stamp| (stamp, Original { digest, want_values: true, positions }));
            command::begin_part(&mut encoded, update, count, stamped);
            encoded.append(&mut pairs);
            sender.send_to_owner(part, PartBody::Increment { count, encoded, want_values: true, stamp });
        }

        let guards_are_bounds =
            options.unbounded && operations.iter().all(|(_, cases)| bounded_increment(cases).is_some());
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
            values: Values::Operations,
            refused: Refusals::default(),
        }
    }

    pub(crate) fn merge(&mut self, part: usize, answer: PartResult) {
        let PartResult::Incremented { index, first_position, refused, mut values, mut limit } = answer else {
            return self.refuse(part, error_of(&answer));
        };

        // The answer may come from another node, so its lengths are checked before they are used as indexes.
        let PendingIncrement { reply, ends, update, has_bounds, deltas, values: kind, .. } = self;
        let keys = reply.parts[part].keys;
        let inherits_caps = matches!(update, Update::SaturateInheriting(_));
        let width = if update.saturates() { 2 } else { *kind as usize };
        let held = take_last_column(&mut values, keys as usize, width + 1);
        let counts = if update.saturates() { take_last_column(&mut values, keys as usize, 2) } else { Vec::new() };
        let is_capping = inherits_caps || !counts.is_empty();
        if values.len() != keys as usize * *kind as usize || refused.iter().any(|offset| *offset >= keys) {
            return self.refuse(part, ErrorCode::Unknown);
        }

        // Clients before 0.11.0 cap only single keys at inherited bounds, and take the new count from the bounds.
        if let (Some(limit), [count], 1, true) = (&mut limit, &counts[..], deltas.len(), inherits_caps) {
            limit.bounds = limit.bounds.including(*count);
        }

        // While the settings change, shards may differ. The choice must not depend on which one answers first.
        reply.limit = reply.limit.max(limit.filter(|limit| limit.bounds != Bounds::NONE));
        reply.parts[part].applied_index = index;
        reply.parts[part].first_position = first_position;

        if held.iter().any(|held| *held != 0) {
            let order = ends.positions(&reply.parts, &reply.order, part);
            reply.held.resize(order.total, 0);
            held.into_iter().enumerate().for_each(|(offset, held)| reply.held[order.position(offset)] = held);
        }
        if matches!(kind, Values::Events | Values::Operations) {
            return self.note_outcomes(part, &values);
        }

        // The bounds may have changed since the first attempt, so the bounds that the shard has recorded decide.
        let refusal = refusal_code(*update, limit.map_or(*has_bounds, |limit| limit.bounds != Bounds::NONE));
        let order = ends.positions(&reply.parts, &reply.order, part);
        for &offset in &refused {
            reply.outcomes.resize(order.total, ErrorCode::Ok as u8);
            let position = order.position(offset as usize);
            reply.outcomes[position] = refusal as u8;
            // A saturating key that is refused, yet reports its whole delta, has overflowed.
            if let Some(added) = values.get_mut(offset as usize).filter(|added| deltas.get(position) == Some(&**added))
            {
                reply.outcomes[position] = ErrorCode::Overflow as u8;
                *added = 0;
            } else if is_capping {
                let bounds = limit.map_or(Bounds::NONE, |limit| limit.bounds);
                let at_bound = || bounds.reached(deltas[position], values[offset as usize]);
                reply.capped_counts.resize(order.total, 0);
                reply.capped_counts[position] = counts.get(offset as usize).copied().unwrap_or_else(at_bound);
            }
        }

        // A single part has its values in the order of the request already.
        if *kind == Values::Counts && reply.parts.len() == 1 {
            reply.values = values;
        } else if *kind == Values::Counts {
            reply.values.resize(order.total, 0);
            for (offset, value) in values.into_iter().enumerate() {
                reply.values[order.position(offset)] = value;
            }
        }
    }

    /// Puts the outcomes of a part's events or operations into the reply.
    fn note_outcomes(&mut self, part: usize, words: &[i64]) {
        let reply = &mut self.reply;
        let order = std::mem::take(&mut reply.order);
        let positions = self.ends.positions(&reply.parts, &order, part);
        if self.values == Values::Events {
            reply.values.resize(positions.total, 0);
            for (offset, words) in words.as_chunks().0.iter().enumerate() {
                note_event(reply, positions.position(offset), EventOutcome::of_words(*words));
            }
        } else {
            for (offset, words) in words.as_chunks().0.iter().enumerate() {
                note_operation(reply, positions.position(offset), Outcome::of_words(*words));
            }
        }
        reply.order = order;
    }

    /// Gives all keys of a part this outcome.
    fn refuse(&mut self, part: usize, code: ErrorCode) {
        let PendingIncrement { reply, ends, refused, .. } = self;
        refused.note(code);
        let order = ends.positions(&reply.parts, &reply.order, part);
        reply.outcomes.resize(order.total, ErrorCode::Ok as u8);
        for offset in 0..reply.parts[part].keys as usize {
            reply.outcomes[order.position(offset)] = code as u8;
        }
    }

    /// A write is refused as a whole only if every part was.
    pub(crate) fn refusal(&self) -> Option<ErrorCode> {
        if self.refused.parts == self.reply.parts.len() { self.refused.code } else { None }
    }

    #[inline]
    pub(crate) fn reply(mut self, to: &mut Responder<'_>, view: &GatewayView) {
        if (!self.reply.outcomes.is_empty() || !self.throttles.is_empty() || self.guards_are_bounds)
            && let Some(load) = to.load()
        {
            self.count_refusals(load);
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

    pub(crate) fn key_parts(&mut self) -> KeyParts<'_> {
        KeyParts { parts: &mut self.reply.parts, order: &mut self.reply.order, ends: &mut self.ends }
    }

    /// The shards that have not reported their parts as applied.
    pub(crate) fn unapplied_shards(&self) -> impl Iterator<Item = ShardId> {
        self.reply.parts.iter().filter(|part| part.applied_index == Index(0)).map(|part| part.shard)
    }
}

/// The update of each key, and whose bounds apply. `bounds` are the namespace's, as far as this node knows.
fn update_of(view: &GatewayView, request: &IncrementRequest<'_>, bounds: Bounds) -> (Update, BoundsFrom) {
    let update = request.update;

    // The shard adds the namespace's bound on the side where the request names none.
    if update.own_bound().is_some() {
        let is_per_key = update.saturates() && view.level() >= FormatLevel::BOUNDS_PER_KEY;
        return (update, if is_per_key { BoundsFrom::NamespacePerKey } else { BoundsFrom::Namespace });
    }

    // The default namespace has no bounds of its own.
    if request.scope.namespace == NamespaceId::DEFAULT {
        let reports_overflows = matches!(update, Update::Saturate(_));
        return (update, if reports_overflows { BoundsFrom::Request } else { BoundsFrom::Gateway });
    }

    // Once settings can change, only the shard knows the bounds that hold at its entry.
    let has_none = update == Update::Add && !request.unbounded;
    match (view.namespaces.all().has_settings(), has_none) {
        (true, true) if mutant!("bounds-by-the-gateway") && bounds == Bounds::NONE => (update, BoundsFrom::Request),
        (true, true) => (update, BoundsFrom::Namespace),
        (true, false) => (update, BoundsFrom::Request),
        (false, true) if bounds != Bounds::NONE => (Update::AddWithin(bounds), BoundsFrom::Gateway),
        (false, _) => (update, BoundsFrom::Gateway),
    }
}

/// Takes out the last number of each key, if the shard has sent `width` numbers for each. It adds the new counts of
/// some capped increments (`store/counting/per_key.rs`), and then the held amounts in a table with holds.
#[inline]
fn take_last_column(values: &mut Vec<i64>, keys: usize, width: usize) -> Vec<i64> {
    if values.len() != keys * width || width < 2 {
        return Vec::new();
    }
    let column = values.chunks_exact(width).map(|row| row[width - 1]).collect();
    for key in 1..keys {
        values.copy_within(key * width..(key + 1) * width - 1, key * (width - 1));
    }
    values.truncate(keys * (width - 1));
    column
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

/// Only events in a namespace with periods have times.
#[inline(never)]
fn times_of(view: &GatewayView, events: &EventColumn<'_>, at: Option<UnixSeconds>, scope: PartScope) -> Times {
    let Some((periods, at)) = scope.periods.zip(at).filter(|_| view.level() >= FormatLevel::EVENT_TIMES) else {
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
    if view.level() < FormatLevel::ID_TTLS {
        (events.ttl_seconds, AgeRule::Level12)
    } else if events.inherits_ttl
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
    keys: &Keys<'_>,
    events: &EventColumn<'_>,
    times: &Times,
    (ttl_seconds, rule): (u32, AgeRule),
    positions: Option<&[u32]>,
) {
    let count = positions.map_or(keys.len(), <[u32]>::len);
    let positions = (0..count).map(|nth| positions.map_or(nth, |positions| positions[nth] as usize));
    command::push_action(encoded, events.action);
    match times {
        Times::Shared(time) => command::push_event_times(encoded, rule, time.iter().copied()),
        Times::Each(times) => {
            command::push_event_times(encoded, rule, positions.clone().map(|position| times[position]))
        }
    }
    let digest = |position: usize| {
        let key = if mutant!("ids-without-their-key") { &[][..] } else { keys.key(position) };
        EventDigest::of(key, events.ids.key(position))
    };
    command::push_events(encoded, ttl_seconds, positions.map(digest));
}

/// The outcome of the increments that a shard has refused because of their keys.
fn refusal_code(update: Update, namespace_has_bounds: bool) -> ErrorCode {
    match update {
        Update::Add if !namespace_has_bounds => ErrorCode::Overflow,
        Update::Delete => ErrorCode::NoKey,
        _ => ErrorCode::OutOfBounds,
    }
}

/// Puts the outcome of the operation at a position of the request into the reply.
fn note_operation(reply: &mut IncrementReply, position: usize, outcome: Outcome) {
    reply.operations[position] = Some(outcome);
    let code = match outcome.verdict {
        Verdict::Applied(_) | Verdict::NoCase => return,
        Verdict::OutOfBounds => ErrorCode::OutOfBounds,
        Verdict::Overflow => ErrorCode::Overflow,
    };
    reply.outcomes.resize(reply.operations.len(), ErrorCode::Ok as u8);
    reply.outcomes[position] = code as u8;
}

/// Puts the outcome of the event at a position of the request into the reply.
fn note_event(reply: &mut IncrementReply, position: usize, outcome: EventOutcome) {
    reply.values[position] = outcome.count;
    let code = match (outcome.code, outcome.is_new) {
        (ErrorCode::Ok, true) => return,
        (ErrorCode::Ok, false) => ErrorCode::Duplicate,
        (ErrorCode::OutOfBounds, false) => ErrorCode::RefusedBefore,
        // In a reply, `OtherContent` is a session's refusal of one attempt, and settles nothing.
        (ErrorCode::OtherContent, _) => ErrorCode::OtherDelta,
        (code, _) => code,
    };
    reply.outcomes.resize(reply.values.len(), ErrorCode::Ok as u8);
    reply.outcomes[position] = code as u8;
}
