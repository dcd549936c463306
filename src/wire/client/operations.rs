//! The request with conditional operations, and their outcomes in its reply.

use std::num::NonZero;

use flatbuffers::Vector;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::encode::session_stamp;
use super::{Encoder, PayloadError, Request, SessionStamp, fb, request_keys, scope, stamp};
use crate::frame::FrameKind;
use crate::payload::{Keys, create_bytes, elements, expect_length};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::UnixMillis;
use dkc_types::limits::{OPERATION_CASE_BYTES, OPERATION_CASES_MAX};
use dkc_types::namespace::Scope;
use dkc_types::operation::forms::{decode_maximum, encode_maximum};
use dkc_types::operation::{
    Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard, KeyState, Operation, OperationKind, Operations, Outcome,
    Verdict,
};
use dkc_types::prng::mix;
use dkc_types::throttle::Throttle;
use dkc_types::update::{Bounds, OwnBound};

const _: () = assert!(size_of::<fb::Case>() == OPERATION_CASE_BYTES);

/// What a request says besides its operations and its scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperateOptions {
    /// The session and number of the request. Without them a retry may be applied twice.
    pub stamp: Option<SessionStamp>,
    /// For sessions that track their input: digest of all input up to this request.
    pub input_digest: Option<NonZero<u64>>,
    /// Whether counts may leave the bounds of the namespace.
    pub unbounded: bool,
    /// With `unbounded`: the bound that the cases check themselves. The namespace's other bound then still applies,
    /// from format level 12 on. Only its side is sent, and the digest ignores it, because older servers do.
    pub own_bound: Option<OwnBound>,
}

/// A batch of conditional operations, in the client's order.
#[derive(Clone, Debug)]
pub struct OperateRequest<'a> {
    /// The operations.
    pub operations: Operations,
    /// Their keys, as they were received.
    pub keys: Keys<'a>,
    /// The counters.
    pub scope: Scope,
    /// Its session, and whose bounds apply.
    pub options: OperateOptions,
    /// Whether counts may leave the limits of a metered namespace.
    pub ignores_limits: bool,
    /// The other columns as they were received: cases, case ends.
    content: [&'a [u8]; 2],
}

impl OperateRequest<'_> {
    /// Equal for all attempts of a request. It covers the cases as they were sent, so it does not depend on the time.
    #[must_use]
    pub fn digest(&self) -> u64 {
        if let Some(digest) = self.options.input_digest {
            return digest.get();
        }
        let seed = mix(!u64::from(self.scope.namespace.0) ^ mix(self.scope.at.unwrap_or_default().0));
        let cases = if mutant!("cases-not-in-the-digest") { &[][..] } else { &self.content[..] };
        let columns = [self.keys.bytes(), self.keys.ends.as_flattened()].into_iter().chain(cases.iter().copied());
        columns.fold(seed ^ u64::from(self.options.unbounded), |seed, column| xxh3_64_with_seed(column, seed))
    }

    /// The cases of all operations. Throttles have none.
    pub fn cases(&self) -> impl Iterator<Item = &Case> {
        self.operations.iter().flat_map(|(_, cases)| cases)
    }
}

impl Encoder {
    /// A batch of conditional operations. With a stamp it is idempotent.
    pub fn operate(&mut self, out: &mut Vec<u8>, request_id: u64, operations: &Operations, options: OperateOptions) {
        let mut cases: Vec<fb::Case> = Vec::with_capacity(operations.encoded_cases());
        let mut case_ends = Vec::with_capacity(operations.len());
        let mut previous = Operation::Cases(&[]);
        for (_, operation) in operations.all() {
            match operation.kind() {
                _ if operation == previous => cases.extend_from_within(cases.len() - operation.encoded_cases()..),
                OperationKind::Cases(own) => cases.extend(own.iter().map(encode_case)),
                OperationKind::Throttle(throttle) => cases.push(encode_throttle(throttle)),
            }
            previous = operation;
            case_ends.push(cases.len() as u32);
        }

        let stamp = options.stamp.as_ref().map(session_stamp);
        let args = fb::OperateRequestArgs {
            cases: Some(self.builder.create_vector(&cases)),
            case_ends: Some(self.builder.create_vector(&case_ends)),
            key_ends: Some(self.builder.create_vector(&operations.keys().ends)),
            keys: Some(create_bytes(&mut self.builder, &operations.keys().bytes)),
            stamp: stamp.as_ref(),
            input_digest: options.input_digest.map_or(0, NonZero::get),
            namespace: self.scope.namespace.0,
            at: self.scope_at(),
            unbounded: options.unbounded,
            ignores_limits: self.ignores_limits,
            own_bound: fb::OwnBound(options.own_bound.map_or(0, |own| own.numbers().0)),
        };
        let root = fb::OperateRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Operate, request_id, root);
    }
}

/// Decodes a batch of conditional operations. The cases of all operations are in one column, and `case_ends` says where
/// those of each key end.
pub(super) fn decode_request(table: fb::OperateRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let keys = request_keys(table.keys().bytes(), elements(table.key_ends()))?;
    let all = table.cases();
    let ends = table.case_ends();
    expect_length("case_ends", ends.len(), keys.len())?;

    let mut operations = Operations::with_capacity(keys.len(), keys.bytes().len(), all.len());
    let mut cases = Vec::new();
    let mut decoded = &[][..];
    let mut start = 0;
    for (key, end) in keys.iter().zip(ends.iter().map(|end| end as usize)) {
        if end < start || end > all.len() {
            return Err(PayloadError::malformed("`case_ends` must ascend, up to the length of `cases`"));
        }
        if end - start > OPERATION_CASES_MAX {
            return Err(PayloadError::too_large("cases of an operation", end - start, OPERATION_CASES_MAX));
        }

        // A throttle travels as a single case with a guard of its own.
        if end - start == 1 && all.get(start).guard() == fb::Guard::Throttle {
            operations.push_any(key, Operation::Throttle(decode_throttle(all.get(start))?));
            start = end;
            continue;
        }

        // Most operations have the cases of the operation before them.
        let encoded = &all.bytes()[start * OPERATION_CASE_BYTES..end * OPERATION_CASE_BYTES];
        if encoded != decoded {
            cases.clear();
            for position in start..end {
                cases.push(decode_case(all.get(position)).ok_or_else(|| refusal_of(all.get(position)))?);
            }
            decoded = encoded;
        }
        operations.push(key, &cases);
        start = end;
    }
    expect_length("cases", all.len(), start)?;

    let options = OperateOptions {
        stamp: table.stamp().map(stamp).transpose()?,
        input_digest: NonZero::new(table.input_digest()),
        unbounded: table.unbounded(),
        own_bound: match table.own_bound() {
            fb::OwnBound::Neither => None,
            fb::OwnBound::Minimum => Some(OwnBound::Minimum(i64::MIN)),
            fb::OwnBound::Maximum => Some(OwnBound::Maximum(i64::MAX)),
            _ => return Err(PayloadError::malformed("`own_bound` must be Neither, Minimum or Maximum")),
        },
    };
    let scope = scope(table.namespace(), table.at());
    let content = [all.bytes(), ends.bytes()];
    Ok(Request::Operate(Box::new(OperateRequest {
        ignores_limits: table.ignores_limits(),
        operations,
        keys,
        scope,
        options,
        content,
    })))
}

/// Why a case cannot be decoded.
fn refusal_of(case: &fb::Case) -> PayloadError {
    if case.guard() == fb::Guard::Throttle {
        return PayloadError::malformed("a throttle must be the only case of its operation");
    }
    let text = "a case has a guard or an effect that this server does not know; upgrade it".to_owned();
    PayloadError { code: ErrorCode::Unsupported, text }
}

fn encode_throttle(throttle: Throttle) -> fb::Case {
    let [rate, period_millis, burst, cost] = throttle.numbers();
    let mut case = fb::Case::default();
    case.set_guard(fb::Guard::Throttle);
    case.set_count_minimum(rate);
    case.set_millis(period_millis.cast_unsigned());
    case.set_count_maximum(burst);
    case.set_count(cost);
    case
}

fn decode_throttle(case: &fb::Case) -> Result<Throttle, PayloadError> {
    let numbers = [case.count_minimum(), case.millis().cast_signed(), case.count_maximum(), case.count()];
    Throttle::of_numbers(numbers).map_err(|error| PayloadError { code: ErrorCode::Malformed, text: error.to_string() })
}

/// A case as a struct of fixed size: its guard, its effect on the count, and its effect on the deadline.
fn encode_case(case: &Case) -> fb::Case {
    let (guard, counts, deadlines) = match case.guard {
        Guard::Always => (fb::Guard::Always, Bounds::NONE, Bounds::NONE),
        Guard::Missing => (fb::Guard::Missing, Bounds::NONE, Bounds::NONE),
        Guard::Exists(counts, DeadlineGuard::Any) => (fb::Guard::Exists, counts, Bounds::NONE),
        Guard::Exists(counts, DeadlineGuard::Never) => (fb::Guard::NoDeadline, counts, Bounds::NONE),
        Guard::Exists(counts, DeadlineGuard::Left(left)) => (fb::Guard::TimeLeft, counts, left),
        Guard::Exists(counts, DeadlineGuard::At(at)) => (fb::Guard::Deadline, counts, at),
        Guard::Maximum(maximum) => (fb::Guard::Exists, encode_maximum(maximum), Bounds::NONE),
    };

    let (count_effect, count) = match case.count {
        CountEffect::Keep => (fb::CountEffect::Keep, 0),
        CountEffect::Add(delta) => (fb::CountEffect::Add, delta),
        CountEffect::Set(count) => (fb::CountEffect::Set, count),
        CountEffect::Delete => (fb::CountEffect::Delete, 0),
    };
    let (deadline_effect, millis) = match case.deadline {
        DeadlineEffect::Keep => (fb::DeadlineEffect::Keep, 0),
        DeadlineEffect::Clear => (fb::DeadlineEffect::Clear, 0),
        DeadlineEffect::In(millis) => (fb::DeadlineEffect::After, millis),
        DeadlineEffect::At(at) => (fb::DeadlineEffect::At, at.0),
    };

    // On the wire 0 means any time, so 1970 begins with millisecond 1.
    let until = case.until.map_or(0, |until| until.0.max(1));
    fb::Case::new(
        counts.minimum,
        counts.maximum,
        deadlines.minimum,
        deadlines.maximum,
        until,
        count,
        millis,
        guard,
        count_effect,
        deadline_effect,
        0,
        0,
    )
}

fn decode_case(case: &fb::Case) -> Option<Case> {
    let counts = Bounds { minimum: case.count_minimum(), maximum: case.count_maximum() };
    let deadlines = Bounds { minimum: case.millis_minimum(), maximum: case.millis_maximum() };
    let guard = match case.guard() {
        fb::Guard::Always => Guard::Always,
        fb::Guard::Missing => Guard::Missing,
        fb::Guard::Exists => Guard::Exists(counts, DeadlineGuard::Any),
        fb::Guard::NoDeadline => Guard::Exists(counts, DeadlineGuard::Never),
        fb::Guard::TimeLeft => Guard::Exists(counts, DeadlineGuard::Left(deadlines)),
        fb::Guard::Deadline => Guard::Exists(counts, DeadlineGuard::At(deadlines)),
        _ => return None,
    };
    let count = match case.count_effect() {
        fb::CountEffect::Keep => CountEffect::Keep,
        fb::CountEffect::Add => CountEffect::Add(case.count()),
        fb::CountEffect::Set => CountEffect::Set(case.count()),
        fb::CountEffect::Delete => CountEffect::Delete,
        _ => return None,
    };
    let deadline = match case.deadline_effect() {
        fb::DeadlineEffect::Keep => DeadlineEffect::Keep,
        fb::DeadlineEffect::Clear => DeadlineEffect::Clear,
        fb::DeadlineEffect::After => DeadlineEffect::In(case.millis()),
        fb::DeadlineEffect::At => DeadlineEffect::At(UnixMillis(case.millis())),
        _ => return None,
    };
    Some(Case { guard: decode_maximum(guard), until: millis(case.until()), count, deadline })
}

fn millis(number: u64) -> Option<UnixMillis> {
    (number > 0).then_some(UnixMillis(number))
}

pub(super) fn encode_outcome(outcome: Option<Outcome>) -> fb::OperationOutcome {
    let Some(Outcome { before, time, verdict }) = outcome else { return fb::OperationOutcome::default() };
    let (verdict, case) = match verdict {
        Verdict::Applied(case) => (fb::Verdict::Applied, case),
        Verdict::NoCase => (fb::Verdict::NoCase, 0),
        Verdict::OutOfBounds => (fb::Verdict::OutOfBounds, 0),
        Verdict::Overflow => (fb::Verdict::Overflow, 0),
    };
    let KeyState { count, deadline } = before.unwrap_or_default();
    fb::OperationOutcome::new(count, deadline.unwrap_or_default().0, time.0, before.is_some(), verdict, case, 0, 0)
}

/// The outcomes of a request with `count` operations. Empty if the column is absent.
pub(super) fn decode_outcomes(
    outcomes: Option<Vector<'_, fb::OperationOutcome>>,
    count: usize,
) -> Result<Vec<Option<Outcome>>, PayloadError> {
    let Some(outcomes) = outcomes else { return Ok(Vec::new()) };
    expect_length("operations", outcomes.len(), count)?;
    let decode = |outcome: &fb::OperationOutcome| {
        let verdict = match outcome.verdict() {
            fb::Verdict::Applied => Verdict::Applied(outcome.case_applied()),
            fb::Verdict::NoCase => Verdict::NoCase,
            fb::Verdict::OutOfBounds => Verdict::OutOfBounds,
            fb::Verdict::Overflow => Verdict::Overflow,
            _ => return None,
        };
        let state = KeyState { count: outcome.count(), deadline: millis(outcome.deadline()) };
        Some(Outcome { before: outcome.existed().then_some(state), time: UnixMillis(outcome.time()), verdict })
    };
    Ok(outcomes.iter().map(decode).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Frame;
    use dkc_types::ids::{Sequence, SessionId};
    use dkc_types::limits::{OPERATIONS_BYTES_MAX, REQUEST_BYTES_MAX};
    use dkc_types::session::Credentials;

    /// Decodes a request with two keys and these columns.
    fn decode(cases: &[fb::Case], case_ends: &[u32]) -> Result<Operations, ErrorCode> {
        let mut builder = flatbuffers::FlatBufferBuilder::new();
        let args = fb::OperateRequestArgs {
            keys: Some(builder.create_vector(b"ab")),
            key_ends: Some(builder.create_vector(&[1u32, 2])),
            cases: Some(builder.create_vector(cases)),
            case_ends: Some(builder.create_vector(case_ends)),
            ..Default::default()
        };
        let root = fb::OperateRequest::create(&mut builder, &args);
        builder.finish_minimal(root);
        decoded(builder.finished_data())
    }

    fn decoded(payload: &[u8]) -> Result<Operations, ErrorCode> {
        match super::super::decode_request(FrameKind::Operate as u8, payload) {
            Ok(Request::Operate(request)) => Ok(request.operations),
            other => Err(other.expect_err("it is no other request").code),
        }
    }

    #[test]
    fn invalid_columns_of_cases_are_refused() {
        let (case, mut unknown) = (fb::Case::default(), fb::Case::default());
        unknown.set_guard(fb::Guard(7));
        assert_eq!(decode(&[case; 2], &[0, 2]).map(|operations| operations.cases(1).len()), Ok(2));
        for ends in [&[2][..], &[2, 1], &[1, 3], &[1, 1], &[u32::MAX, 2]] {
            assert_eq!(decode(&[case; 2], ends), Err(ErrorCode::Malformed), "{ends:?}");
        }
        assert_eq!(decode(&[case; 65], &[0, 65]), Err(ErrorCode::TooLarge));
        assert_eq!(decode(&[case, unknown], &[1, 2]), Err(ErrorCode::Unsupported));
    }

    #[test]
    fn a_throttle_is_the_only_case_of_its_operation_and_has_valid_numbers() {
        let throttle = Throttle::of_numbers([2, 3, 4, -5]).expect("valid");
        let valid = encode_throttle(throttle);
        let operations = decode(&[fb::Case::default(), valid], &[1, 2]).expect("valid");
        assert_eq!((operations.cases(0).len(), operations.operation(1)), (1, Operation::Throttle(throttle)));
        assert_eq!(decode(&[fb::Case::default(), valid], &[0, 2]), Err(ErrorCode::Malformed));

        let breaks: [fn(&mut fb::Case); 4] = [
            |case| case.set_count_minimum(0),
            |case| case.set_millis(u64::MAX),
            |case| case.set_count_maximum(-1),
            |case| case.set_count_maximum(i64::MAX),
        ];
        for break_case in breaks {
            let mut broken = valid;
            break_case(&mut broken);
            assert_eq!(decode(&[valid, broken], &[1, 2]), Err(ErrorCode::Malformed), "{broken:?}");
        }
    }

    #[test]
    fn the_largest_batch_fits_in_a_frame_and_is_decoded_as_it_was() {
        let guards = [
            DeadlineGuard::Any,
            DeadlineGuard::Never,
            DeadlineGuard::Left((1..).into()),
            DeadlineGuard::At((..=9).into()),
        ];
        let case =
            |deadline| Case::new(Guard::Exists((3..=4).into(), deadline), CountEffect::Set(5), DeadlineEffect::In(6));
        let (mut operations, cases) = (Operations::default(), guards.map(case));
        while operations.bytes() + Operations::bytes_of(1_000, 4) <= OPERATIONS_BYTES_MAX {
            operations.push(&[7; 500], &cases);
        }
        operations.push(&vec![7; OPERATIONS_BYTES_MAX - operations.bytes() - Operations::bytes_of(0, 4)], &cases);
        let (credentials, sequence) = (Credentials { session: SessionId(1), ..Credentials::default() }, Sequence(1));
        let stamp = Some(SessionStamp { credentials, sequence, acked_up_to: Sequence(0) });
        let (mut frame, options) = (
            Vec::new(),
            OperateOptions {
                stamp,
                input_digest: NonZero::new(1),
                unbounded: true,
                own_bound: Some(OwnBound::Maximum(i64::MAX)),
            },
        );
        let scope = scope(1, 1);
        Encoder::new().within(scope).operate(&mut frame, 1, &operations, options);
        let frame = Frame::parse(&frame, REQUEST_BYTES_MAX).expect("it fits").expect("whole");
        assert_eq!(decoded(frame.payload), Ok(operations));
    }
}
