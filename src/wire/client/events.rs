//! The request with *events*: increments that have ids. It has a frame kind of its own, so an older server refuses it,
//! and does not count without the ids. Reservations and releases have the same columns, and frame kinds of their own.
//! So do linked calls, corrections and releases by handle, which share one kind.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::encode::session_stamp;
use super::{Encoder, IncrementRequest, PayloadError, Request, SessionStamp, fb, increments, request_keys, scope};
use crate::frame::FrameKind;
use crate::payload::{Keys, create_bytes, elements, expect_length};
use dkc_types::error::ErrorCode;
use dkc_types::event_time::TimePrecision;
use dkc_types::ids::UnixSeconds;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{BATCH_KEYS_MAX, EVENT_ID_BYTES_MAX, EVENT_TTL_SECONDS_DEFAULT, HOLD_TTL_SECONDS_MAX};
use dkc_types::metering::{calls, check_linked};
use dkc_types::reservation::{EventAction, HoldHandle};
use dkc_types::update::{Bounds, Update};

/// On the wire, a settle is an event with the widest bounds.
const SETTLE: Update = Update::AddWithin(Bounds::NONE);

/// The ids of a request's increments.
#[derive(Clone, Copy, Debug)]
pub struct EventColumn<'a> {
    /// One id for each key, of 1 to [`EVENT_ID_BYTES_MAX`] bytes.
    pub ids: Keys<'a>,
    /// How long new ids are kept at least. It is not 0.
    pub ttl_seconds: u32,
    /// Whether the namespace's id TTL replaces it, from format level 13 on.
    pub inherits_ttl: bool,
    /// How exact the times of the events are.
    pub precision: TimePrecision,
    /// The time of each event. Empty if all have the time of the request.
    times: &'a [[u8; 8]],
    /// What is done with the ids.
    pub action: EventAction,
    /// For each key, 1 if it belongs to the call of the key before it. Empty if no keys are linked.
    pub links: &'a [u8],
}

/// The ids of increments that are to be encoded. A pair of ids and their TTL converts into it.
#[derive(Clone, Copy, Debug)]
pub struct EventIds<'a> {
    /// One id for each key.
    pub ids: &'a PackedKeys,
    /// How long new ids are kept at least. `None` for the id TTL of the namespace.
    pub ttl_seconds: Option<u32>,
    /// How exact the times of the events are.
    pub precision: TimePrecision,
    /// The time of each event, in seconds since 1970. Empty if all have the time of the request.
    pub times: &'a [u64],
    /// What is done with the ids.
    pub action: EventAction,
    /// For each key, 1 if it belongs to the call of the key before it. Empty if no keys are linked.
    pub links: &'a [u8],
}

impl<'a> From<(&'a PackedKeys, u32)> for EventIds<'a> {
    fn from((ids, ttl_seconds): (&'a PackedKeys, u32)) -> EventIds<'a> {
        EventIds::new(ids, Some(ttl_seconds))
    }
}

impl<'a> EventIds<'a> {
    /// The ids of events that are counted, and have the time of the request.
    #[must_use]
    pub fn new(ids: &'a PackedKeys, ttl_seconds: Option<u32>) -> EventIds<'a> {
        EventIds {
            ids,
            ttl_seconds,
            precision: TimePrecision::Inferred,
            times: &[],
            action: EventAction::Count,
            links: &[],
        }
    }
}

impl EventColumn<'_> {
    /// The timestamp of each event. Empty if all events use the request's timestamp.
    pub fn times(&self) -> impl ExactSizeIterator<Item = UnixSeconds> {
        self.times.iter().map(|time| UnixSeconds(u64::from_le_bytes(*time)))
    }

    /// Continues the digest of the request's other columns. It leaves out the precision, the times and
    /// `inherits_ttl`, because a retry must match what a server without these fields has recorded.
    pub(super) fn digest(&self, seed: u64) -> u64 {
        let seed = match self.action {
            EventAction::Count | EventAction::Settle => seed,
            EventAction::Reserve { ttl_seconds } => xxh3_64_with_seed(&ttl_seconds.to_le_bytes(), seed),
            EventAction::Release => !seed,
            EventAction::ReleaseHandle => xxh3_64_with_seed(b"handle", seed),
            EventAction::Correct => xxh3_64_with_seed(b"correction", seed),
        };
        let seed = if self.links.is_empty() { seed } else { xxh3_64_with_seed(self.links, seed) };
        let columns = [self.ids.bytes(), self.ids.ends.as_flattened(), &self.ttl_seconds.to_le_bytes()];
        columns.iter().fold(seed, |seed, column| xxh3_64_with_seed(column, seed))
    }
}

impl Encoder {
    /// A batch of increments with ids. Each key needs one delta and one id.
    ///
    /// # Panics
    /// If `update` caps counts or deletes keys.
    pub fn events<'a>(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        (keys, deltas): (&PackedKeys, &[i64]),
        ids: impl Into<EventIds<'a>>,
        update: Update,
        stamp: Option<&SessionStamp>,
    ) {
        let EventIds { ids, ttl_seconds, precision, times, action, links } = ids.into();

        // A bound that is left out is that of the namespace.
        let update = if action == EventAction::Settle { SETTLE } else { update };
        let (minimum, maximum) = update.adds_within().expect("an event only adds");
        let (kind, action, hold_ttl_seconds) = match action {
            EventAction::Count | EventAction::Settle => (FrameKind::Events, fb::EventAction::Count, 0),
            EventAction::Reserve { ttl_seconds } => (FrameKind::Reserve, fb::EventAction::Reserve, ttl_seconds),
            EventAction::Release => (FrameKind::Release, fb::EventAction::Release, 0),
            EventAction::ReleaseHandle => (FrameKind::LinkedEvents, fb::EventAction::ReleaseHandle, 0),
            EventAction::Correct => (FrameKind::LinkedEvents, fb::EventAction::Correct, 0),
        };
        let kind = if links.is_empty() { kind } else { FrameKind::LinkedEvents };
        let precision = fb::TimePrecision(precision.number());

        let stamp = stamp.map(session_stamp);
        let args = fb::EventsRequestArgs {
            times: (!times.is_empty()).then(|| self.builder.create_vector(times)),
            deltas: Some(self.builder.create_vector(deltas)),
            key_ends: Some(self.builder.create_vector(&keys.ends)),
            id_ends: Some(self.builder.create_vector(&ids.ends)),
            keys: Some(create_bytes(&mut self.builder, &keys.bytes)),
            ids: Some(create_bytes(&mut self.builder, &ids.bytes)),
            id_ttl_seconds: ttl_seconds.unwrap_or(EVENT_TTL_SECONDS_DEFAULT),
            inherits_id_ttl: ttl_seconds.is_none(),
            minimum,
            maximum,
            stamp: stamp.as_ref(),
            namespace: self.scope.namespace.0,
            at: self.scope_at(),
            precision,
            hold_ttl_seconds,
            action: if kind == FrameKind::LinkedEvents { action } else { fb::EventAction::default() },
            links: (!links.is_empty()).then(|| create_bytes(&mut self.builder, links)),
        };
        let root = fb::EventsRequest::create(&mut self.builder, &args);
        self.finish(out, kind, request_id, root);
    }
}

pub(super) fn decode_request(kind: FrameKind, table: fb::EventsRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let keys = request_keys(table.keys().bytes(), elements(table.key_ends()))?;
    let request = increments(keys, elements(table.deltas()), table.stamp())?;

    expect_length("id_ends", table.id_ends().len(), keys.len())?;
    let ids = ids(table.ids().bytes(), elements(table.id_ends()))?;
    let ttl_seconds = table.id_ttl_seconds();
    if ttl_seconds == 0 {
        let text = "the TTL of an event id is at least 1 second".to_owned();
        return Err(PayloadError { code: ErrorCode::TooLarge, text });
    }

    let update = Update::adding(table.minimum(), table.maximum());
    if update.bounds().is_some_and(|bounds| bounds.minimum > bounds.maximum) {
        return Err(PayloadError::malformed("the lowest count is above the highest one"));
    }

    let times = table.times().map(elements).unwrap_or_default();
    if !times.is_empty() {
        expect_length("times", times.len(), keys.len())?;
    }
    let precision = match table.precision() {
        fb::TimePrecision::Second => TimePrecision::Second,
        fb::TimePrecision::Day => TimePrecision::Day,
        fb::TimePrecision::Period => TimePrecision::Period,
        _ => TimePrecision::Inferred,
    };

    let scope = scope(table.namespace(), table.at());
    let action = action(kind, &table, request.deltas())?;
    let links = table.links().map_or(&[][..], |links| links.bytes());
    let events =
        EventColumn { ids, ttl_seconds, inherits_ttl: table.inherits_id_ttl(), precision, times, action, links };
    if kind == FrameKind::LinkedEvents {
        check_calls(&request, &events)?;
    } else if !links.is_empty() {
        return Err(PayloadError::malformed("only a request of kind 28 has `links`"));
    }
    let events = Some(events);
    Ok(Request::Increment(IncrementRequest { update, want_values: true, scope, events, ..request }))
}

/// What a request of this kind does with its ids, if its other fields allow for that.
fn action(
    kind: FrameKind,
    table: &fb::EventsRequest<'_>,
    mut deltas: impl Iterator<Item = i64>,
) -> Result<EventAction, PayloadError> {
    let action = match (kind, table.action()) {
        (FrameKind::LinkedEvents, action) => action,
        (FrameKind::Events, fb::EventAction::Count) => fb::EventAction::Count,
        (FrameKind::Reserve, fb::EventAction::Count) => fb::EventAction::Reserve,
        (FrameKind::Release, fb::EventAction::Count) => fb::EventAction::Release,
        _ => return Err(PayloadError::malformed("only a request of kind 28 has an `action`")),
    };
    let has_bounds = table.minimum().or(table.maximum()).is_some();
    match (action, table.hold_ttl_seconds()) {
        (fb::EventAction::Reserve, _) if table.minimum().is_some() || !deltas.all(i64::is_positive) => {
            Err(PayloadError::malformed("a reservation needs positive amounts, and has no minimum"))
        }
        (fb::EventAction::Reserve, ttl_seconds @ 1..=HOLD_TTL_SECONDS_MAX) => Ok(EventAction::Reserve { ttl_seconds }),
        (fb::EventAction::Reserve, seconds) => {
            let text = format!("the TTL of a hold has from 1 to {HOLD_TTL_SECONDS_MAX} seconds, not {seconds}");
            Err(PayloadError { code: ErrorCode::TooLarge, text })
        }
        (_, 1..) => Err(PayloadError::malformed("only a reservation has `hold_ttl_seconds`")),
        (fb::EventAction::Count, _) if Update::adding(table.minimum(), table.maximum()) == SETTLE => {
            Ok(EventAction::Settle)
        }
        (fb::EventAction::Count, _) => Ok(EventAction::Count),
        (fb::EventAction::Correct, _) if has_bounds => Err(PayloadError::malformed("a correction has no bounds")),
        (fb::EventAction::Correct, _) => Ok(EventAction::Correct),
        (fb::EventAction::Release | fb::EventAction::ReleaseHandle, _)
            if has_bounds || deltas.any(|delta| delta != 0) =>
        {
            Err(PayloadError::malformed("a release has neither amounts nor bounds"))
        }
        (fb::EventAction::Release, _) => Ok(EventAction::Release),
        (fb::EventAction::ReleaseHandle, _) => Ok(EventAction::ReleaseHandle),
        _ => {
            let text = "this action on event ids is not known to this server; upgrade it".to_owned();
            Err(PayloadError { code: ErrorCode::Unsupported, text })
        }
    }
}

/// Checks the calls of a request of kind 28.
#[inline(never)]
fn check_calls(request: &IncrementRequest<'_>, events: &EventColumn<'_>) -> Result<(), PayloadError> {
    let (EventColumn { ids, action, links, .. }, keys) = (events, request.keys);
    if !links.is_empty() {
        expect_length("links", links.len(), keys.len())?;
    }
    if links.first() == Some(&1) || links.iter().any(|link| *link > 1) {
        return Err(PayloadError::malformed("`links` must begin with 0, and have only 0 and 1"));
    }

    // A release by handle searches the holds of a whole group, and each correction is a line of the audit log.
    if *action == EventAction::ReleaseHandle && (keys.len() > 1 || ids.key(0).len() != HoldHandle::BYTES) {
        return Err(PayloadError::malformed("a release by handle has one key, and an id of 6 bytes"));
    }
    if *action == EventAction::Correct && calls(links, keys.len()).nth(1).is_some() {
        return Err(PayloadError::malformed("a request has at most one correction"));
    }

    for call in calls(links, keys.len()) {
        let content = |position| (request.delta(position), ids.key(position));
        if call.clone().any(|position| content(position) != content(call.start)) {
            return Err(PayloadError::malformed("linked keys must have the same delta and the same id"));
        }
        check_linked(call.map(|position| keys.key(position)))
            .map_err(|error| PayloadError { code: ErrorCode::Refused, text: error.to_string() })?;
    }
    Ok(())
}

fn ids<'a>(bytes: &'a [u8], ends: &'a [[u8; 4]]) -> Result<Keys<'a>, PayloadError> {
    let mut start = 0;
    for (position, end) in ends.iter().map(|end| u32::from_le_bytes(*end) as usize).enumerate() {
        match end.checked_sub(start) {
            Some(1..=EVENT_ID_BYTES_MAX) => start = end,
            Some(length) => {
                let text =
                    format!("event id {position} has {length} bytes, from 1 to {EVENT_ID_BYTES_MAX} are allowed");
                return Err(PayloadError { code: ErrorCode::TooLarge, text });
            }
            None => return Err(PayloadError::malformed("`id_ends` must ascend")),
        }
    }
    expect_length("ids", bytes.len(), start)?;
    Keys::new(bytes, ends, BATCH_KEYS_MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use dkc_types::limits::FRAME_HEADER_BYTES;

    /// Encodes and decodes two events. Returns the update and the digest.
    fn decoded(ids: &[u8], ends: &[u32], ttl_seconds: u32, update: Update) -> Result<(Update, u64), ErrorCode> {
        let keys = PackedKeys { bytes: b"ab".to_vec(), ends: vec![1, 2] };
        let (ids, mut frame) = (PackedKeys { bytes: ids.to_vec(), ends: ends.to_vec() }, Vec::new());
        Encoder::new().events(&mut frame, 1, (&keys, &[5, -5]), (&ids, ttl_seconds), update, None);
        let request = super::super::decode_request(FrameKind::Events as u8, &frame[FRAME_HEADER_BYTES..]);
        let Request::Increment(request) = request.map_err(|error| error.code)? else { panic!("another request") };
        let events = request.events.expect("it has ids");
        assert!(events.ids.iter().eq(ids.iter()) && events.ttl_seconds == ttl_seconds);
        Ok((request.update, request.digest()))
    }

    #[test]
    fn a_missing_bound_differs_from_the_widest_bound() {
        for minimum in [None, Some(0), Some(i64::MIN)] {
            for update in [None, Some(0), Some(i64::MAX)].map(|maximum| Update::adding(minimum, maximum)) {
                assert_eq!(decoded(b"xy", &[1, 2], 1, update).map(|(update, _)| update), Ok(update));
            }
        }
    }

    #[test]
    fn the_digest_covers_the_ids_and_their_ttl() {
        let requests = [(b"xyz", 1, 1), (b"xyw", 1, 1), (b"xyz", 2, 1), (b"xyz", 1, 2)];
        let digests = requests.map(|(ids, end, ttl)| decoded(ids, &[end, 3], ttl, Update::Add).expect("valid"));
        assert_eq!(BTreeSet::from(digests).len(), requests.len());
    }

    #[test]
    fn invalid_ids_ttls_and_bounds_are_refused() {
        let longest = EVENT_ID_BYTES_MAX as u32;
        let refusal = |bytes: u32, ends: &[u32], ttl| decoded(&vec![0; bytes as usize], ends, ttl, Update::Add).err();
        assert_eq!(refusal(longest + 1, &[1, longest + 1], u32::MAX), None);
        for (end, ttl) in [(1, 1), (longest + 2, 1), (2, 0)] {
            assert_eq!(refusal(end, &[1, end], ttl), Some(ErrorCode::TooLarge), "{end} {ttl}");
        }
        for ends in [&[3][..], &[1, 2, 3], &[1, 2], &[1, 4], &[4, 3]] {
            assert_eq!(refusal(3, ends, 1), Some(ErrorCode::Malformed), "{ends:?}");
        }
        assert_eq!(decoded(b"xy", &[1, 2], 1, Update::adding(Some(1), Some(0))), Err(ErrorCode::Malformed));
    }

    #[test]
    fn a_request_of_an_older_client_has_an_inferred_precision_and_does_not_know_too_old() {
        let mut builder = flatbuffers::FlatBufferBuilder::new();
        let (bytes, ends) = (Some(create_bytes(&mut builder, b"a")), Some(builder.create_vector(&[1u32])));
        let deltas = Some(builder.create_vector(&[1i64]));
        let args = fb::EventsRequestArgs {
            keys: bytes,
            key_ends: ends,
            ids: bytes,
            id_ends: ends,
            deltas,
            ..Default::default()
        };
        let root = fb::EventsRequest::create(&mut builder, &args);
        builder.finish_minimal(root);

        let request = super::super::decode_request(FrameKind::Events as u8, builder.finished_data());
        let Ok(Request::Increment(IncrementRequest { events: Some(events), .. })) = request else {
            panic!("no events")
        };
        assert_eq!((events.precision, events.times().len()), (TimePrecision::Inferred, 0));
    }

    #[test]
    fn reservations_and_releases_have_only_the_fields_that_they_use_and_digests_of_their_own() {
        let keys = PackedKeys { bytes: b"a".to_vec(), ends: vec![1] };
        let digest = |action, delta, update| {
            let mut frame = Vec::new();
            let ids = EventIds { action, ..(&keys, 60).into() };
            Encoder::new().events(&mut frame, 1, (&keys, &[delta]), ids, update, None);
            let frame = crate::frame::Frame::parse(&frame, 1 << 10).unwrap().unwrap();
            let request = super::super::decode_request(frame.kind, frame.payload).map_err(|error| error.code)?;
            let Request::Increment(request) = request else { panic!("another request") };
            assert_eq!(request.events.map(|events| events.action), Some(action));
            Ok(request.digest())
        };
        let reserve = |ttl_seconds| EventAction::Reserve { ttl_seconds };
        let (count, release) = (EventAction::Count, EventAction::Release);

        let valid = [(count, 0), (release, 0), (count, 1), (reserve(1), 1), (reserve(HOLD_TTL_SECONDS_MAX), 1)];
        assert_eq!(BTreeSet::from(valid.map(|(action, delta)| digest(action, delta, Update::Add).unwrap())).len(), 5);
        for (action, delta, update, code) in [
            (reserve(0), 1, Update::Add, ErrorCode::TooLarge),
            (reserve(HOLD_TTL_SECONDS_MAX + 1), 1, Update::Add, ErrorCode::TooLarge),
            (reserve(1), 0, Update::Add, ErrorCode::Malformed),
            (reserve(1), 1, Update::adding(Some(0), None), ErrorCode::Malformed),
            (release, 1, Update::Add, ErrorCode::Malformed),
            (release, 0, Update::adding(None, Some(0)), ErrorCode::Malformed),
        ] {
            assert_eq!(digest(action, delta, update), Err(code), "{action:?} {delta} {update:?}");
        }
    }

    #[test]
    fn for_a_server_that_ignores_the_flag_a_request_without_a_ttl_is_one_with_the_default_ttl() {
        let keys = PackedKeys { bytes: b"a".to_vec(), ends: vec![1] };
        let [inheriting, own] = [None, Some(EVENT_TTL_SECONDS_DEFAULT)].map(|ttl_seconds| {
            let mut frame = Vec::new();
            Encoder::new().events(&mut frame, 1, (&keys, &[1]), EventIds::new(&keys, ttl_seconds), Update::Add, None);
            let request = super::super::decode_request(FrameKind::Events as u8, &frame[FRAME_HEADER_BYTES..]);
            let Ok(Request::Increment(request)) = request else { panic!("another request") };
            let events = request.events.expect("it has ids");
            assert_eq!(events.inherits_ttl, ttl_seconds.is_none());
            (events.ttl_seconds, request.digest())
        });
        assert_eq!(inheriting, own);
    }

    #[test]
    fn the_schema_has_the_default_ttl() {
        assert_eq!(fb::EventsRequestArgs::default().id_ttl_seconds, EVENT_TTL_SECONDS_DEFAULT);
    }
}
