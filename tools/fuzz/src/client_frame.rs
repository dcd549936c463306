//! Target `client_frame`: bytes from untrusted clients, or from something that is not a server.
//!
//! ```text
//! u8 form │ u8 slice bytes │ form even: the stream
//!                          │ form odd:  frames to the end, each  u8 kind │ u16 bytes │ payload
//! ```
//!
//! A fuzzer cannot guess checksums. So in the odd form the frames are made here, and only their payloads come from the
//! fuzzer.

use dkc::types::error::ErrorCode;
use dkc::types::keys::PackedKeys;
use dkc::types::limits::{
    FLATBUFFER_TABLE_OVERHEAD_BYTES, FLATBUFFER_TABLES_MAX, FRAME_HEADER_BYTES, REQUEST_BYTES_MAX,
};
use dkc::types::update::Update;
use dkc::wire::client::{Encoder, Keys, Reply, Request, decode_reply, decode_request};
use dkc::wire::frame::{Decoder, FrameError, FrameKind, push_frame};

use crate::allocator::peak_of;
use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

/// Memory that decoding a request may allocate. The request itself is read in place, so this is only for the text of an
/// error.
const REQUEST_MEMORY_BYTES_MAX: usize = 16 << 10;
/// Memory that decoding a reply may allocate for each byte of its payload.
const REPLY_MEMORY_FACTOR: usize = 16;
/// Additional memory that decoding a reply may allocate, because its tables may share data.
const REPLY_MEMORY_BYTES_MAX: usize = FLATBUFFER_TABLES_MAX * 2 * FLATBUFFER_TABLE_OVERHEAD_BYTES;

/// The form of an input whose frames are made here.
pub(crate) const FRAMED: u8 = 1;

/// Runs the target; the module documentation describes the input.
pub fn client_frame(input: &[u8], fault: Fault) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let mut script = Script::new(input);
    let (form, slice) = (script.byte(), 1 + usize::from(script.byte()));
    let stream = if form & FRAMED == 0 { script.rest().to_vec() } else { framed(&mut script) };
    let payload_bytes_max = if form & 2 == 0 { REQUEST_BYTES_MAX } else { 256 };
    let whole = frames(&stream, stream.len().max(1), payload_bytes_max);
    assert_eq!(frames(&stream, slice, payload_bytes_max), whole, "a slicing changes what is read");
    for (kind, payload) in &whole.0 {
        check_request(*kind, payload, fault);
        check_reply(*kind, payload);
    }
}

/// Frames of any kind with the payloads of the script. Their checksums are correct.
fn framed(script: &mut Script<'_>) -> Vec<u8> {
    let mut stream = Vec::new();
    while !script.is_empty() {
        let kind = script.byte();
        let length = script.short();
        let start = stream.len();
        push_frame(&mut stream, FrameKind::Status, u64::from(kind) << 40, script.take(length));
        let header = &mut stream[start..start + FRAME_HEADER_BYTES];
        header[5] = kind;
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&header[0..12]);
        hasher.update(&header[16..24]);
        header[12..16].copy_from_slice(&hasher.finalize().to_le_bytes());
    }
    stream
}

/// Decodes a stream that arrives in slices.
fn frames(stream: &[u8], slice: usize, payload_bytes_max: usize) -> (Vec<(u8, Vec<u8>)>, Option<FrameError>) {
    let decode = || {
        let mut decoder = Decoder::new(payload_bytes_max);
        let mut frames = Vec::new();
        for piece in stream.chunks(slice) {
            decoder.space(piece.len())[..piece.len()].copy_from_slice(piece);
            decoder.filled(piece.len());
            loop {
                match decoder.next_frame() {
                    Ok(Some(frame)) => frames.push((frame.kind, frame.payload.to_vec())),
                    Ok(None) => break,
                    Err(error) => {
                        assert_eq!(decoder.next_frame(), Err(error), "a failed stream stays failed");
                        return (frames, Some(error));
                    }
                }
            }
        }
        (frames, None)
    };
    let (result, peak) = peak_of(decode);
    // The list of frames, of which the smallest have no payload, and the decoder's buffer while it grows.
    let peak_max = 16 * (stream.len() + slice) + 1_024;
    assert!(peak <= peak_max, "{peak} bytes of memory for a stream of {}", stream.len());
    result
}

fn check_request(kind: u8, payload: &[u8], fault: Fault) {
    let (request, peak) = peak_of(|| decode_request(kind, payload));
    assert!(peak <= REQUEST_MEMORY_BYTES_MAX, "{peak} bytes of memory for a request of {}", payload.len());
    let request = match request {
        Ok(request) => request,
        Err(error) => return assert!(!error.text.contains('\n'), "the text of an error is one line"),
    };
    let mut bytes = Vec::new();
    encode_request(&mut bytes, &request, fault);
    let (kind_again, again) = only_frame(&bytes);
    // A request that needs nothing of its kind gets an older one.
    assert!(kind_again == kind || kind == FrameKind::LinkedEvents as u8, "a request changes its kind");
    check_same(&request, &decode_request(kind_again, &again).expect("what was encoded decodes"));
}

fn check_reply(kind: u8, payload: &[u8]) {
    let (reply, peak) = peak_of(|| decode_reply(kind, payload));
    let peak_max = REPLY_MEMORY_FACTOR * payload.len() + REPLY_MEMORY_BYTES_MAX;
    assert!(peak <= peak_max, "{peak} bytes of memory for a reply of {}", payload.len());
    let Ok(reply) = reply else { return };
    let mut bytes = Vec::new();
    encode_reply(&mut bytes, &reply);
    let (kind_again, again) = only_frame(&bytes);
    assert_eq!(kind_again, kind, "a reply changes its kind");
    assert_eq!(decode_reply(kind, &again), Ok(reply), "a reply changes by being encoded");
}

/// The kind and the payload, if the bytes are a single frame.
pub(crate) fn only_frame(bytes: &[u8]) -> (u8, Vec<u8>) {
    match frames(bytes, bytes.len(), bytes.len()) {
        (mut frames, None) if frames.len() == 1 => frames.remove(0),
        other => panic!("not one frame: {other:?}"),
    }
}

fn packed(keys: &Keys<'_>) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.iter().for_each(|key| packed.push(key));
    packed
}

fn ignores_limits(request: &Request<'_>) -> bool {
    match request {
        Request::Increment(increment) => increment.ignores_limits,
        Request::Operate(operate) => operate.ignores_limits,
        _ => false,
    }
}

fn encode_request(out: &mut Vec<u8>, request: &Request<'_>, fault: Fault) {
    let mut encoder = Encoder::new();
    encoder.within(request.scope()).ignoring_limits(ignores_limits(request));
    match request {
        Request::Hello(hello) => encoder.hello(out, 1, hello),
        Request::Login(hello, token) => encoder.login(out, 1, hello, Some(*token)),
        Request::Call(call) => encoder.control(out, 1, call),
        Request::Increment(increment) if let Some(events) = increment.events => {
            let deltas: Vec<i64> = increment.deltas().collect();
            let (increments, ids) =
                ((&packed(&increment.keys), &deltas[..]), (&packed(&events.ids), events.ttl_seconds));
            let ids = dkc::wire::client::EventIds { action: events.action, links: events.links, ..ids.into() };
            encoder.events(out, 1, increments, ids, increment.update, increment.stamp.as_ref());
        }
        Request::Increment(increment) if increment.update != Update::Add => {
            let deltas: Vec<i64> = increment.deltas().collect();
            let increments = (&packed(&increment.keys), &deltas[..]);
            encoder.update(out, 1, increments, increment.update, increment.stamp.as_ref());
        }
        Request::Increment(increment) => {
            let deltas: Vec<i64> = increment.deltas().collect();
            encoder.increment(
                out,
                1,
                &packed(&increment.keys),
                &deltas,
                increment.want_values,
                increment.stamp.as_ref(),
            );
        }
        Request::Operate(operate) => encoder.operate(out, 1, &operate.operations, operate.options),
        Request::Get(get) if let Some(asked) = get.ids => {
            let mut ids = PackedKeys::default();
            asked.iter().for_each(|id| ids.push(id));
            encoder.lookup(out, 1, &packed(&get.keys), &ids);
        }
        Request::Get(get) => encoder.series(out, 1, &packed(&get.keys), get.reading, get.earlier),
        // The planted fault: a large k is encoded as a smaller one.
        Request::TopK { k: 0, reading, .. } => encoder.size(out, 1, *reading),
        Request::TopK { k, reading, .. } if fault.is_planted() => encoder.top_k(out, 1, (*k).min(64), *reading),
        Request::TopK { k, reading, .. } => encoder.top_k(out, 1, *k, *reading),
        Request::TopRecent { k, last_seconds, reading, .. } => encoder.top_recent(out, 1, *k, *last_seconds, *reading),
        Request::Namespaces(request) => encoder.namespaces(out, 1, request),
        Request::Status => encoder.status(out, 1),
        Request::Finalize { without } => encoder.finalize_without(out, 1, without),
        Request::ClusterStatus => encoder.cluster_status(out, 1),
        Request::ChangeCluster { key, change } => encoder.change_cluster(out, 1, *key, change),
        Request::PlanCluster { leaving, joining } => encoder.plan_cluster(out, 1, leaving, joining),
        Request::OpenSession { named: Some((name, opening)), tracks_input: true } => {
            encoder.open_tracked_session(out, 1, name, *opening);
        }
        Request::OpenSession { named, .. } => encoder.open_session(out, 1, *named),
        Request::ListSessions { after, limit } => encoder.list_sessions(out, 1, after, *limit),
        Request::ForgetSession { name, version } => encoder.forget_session(out, 1, name, *version),
        Request::AttachSession(credentials) => encoder.attach_session(out, 1, credentials),
        Request::CloseSession { credentials, progress, input } => {
            encoder.close_tracked_session(out, 1, credentials, *progress, input.unwrap_or_default());
        }
        Request::Scan { request, prefix, .. } => encoder.scan(out, 1, request, prefix),
        Request::Resolve { stamp, keys } => encoder.resolve(out, 1, stamp, keys.as_ref().map(packed).as_ref()),
    }
}

fn check_same(one: &Request<'_>, other: &Request<'_>) {
    let keys = |keys: &Keys<'_>| keys.iter().map(<[u8]>::to_vec).collect::<Vec<_>>();
    assert_eq!((one.scope(), ignores_limits(one)), (other.scope(), ignores_limits(other)));
    match (one, other) {
        (Request::Hello(one), Request::Hello(other)) => assert_eq!(one, other),
        (Request::Login(one, token), Request::Login(other, again)) => assert_eq!((one, token), (other, again)),
        (Request::Call(one), Request::Call(other)) => assert_eq!(one, other),
        (Request::Increment(one), Request::Increment(other)) => {
            assert_eq!(keys(&one.keys), keys(&other.keys));
            assert!(one.deltas().eq(other.deltas()), "deltas change by being encoded");
            assert_eq!((one.want_values, one.stamp, one.digest()), (other.want_values, other.stamp, other.digest()));
            assert_eq!(one.deltas().len(), one.keys.len(), "one delta for each key");
            assert!(one.events.is_none_or(|events| events.ids.len() == one.keys.len()), "one id for each key");
        }
        (Request::Operate(one), Request::Operate(other)) => {
            assert_eq!((&one.operations, one.options), (&other.operations, other.options));
        }
        (Request::Get(one), Request::Get(other)) => {
            assert_eq!((keys(&one.keys), one.reading, one.earlier), (keys(&other.keys), other.reading, other.earlier));
        }
        (Request::TopK { k: one, reading, .. }, Request::TopK { k: other, reading: same, .. }) => {
            assert_eq!((one, reading), (other, same));
        }
        (
            Request::TopRecent { k: one, last_seconds, reading, .. },
            Request::TopRecent { k: other, last_seconds: again, reading: same, .. },
        ) => assert_eq!((one, last_seconds, reading), (other, again, same)),
        (Request::Namespaces(one), Request::Namespaces(other)) => assert_eq!(one, other),
        (Request::Finalize { without }, Request::Finalize { without: again }) => assert_eq!(without, again),
        (Request::Status, Request::Status) | (Request::ClusterStatus, Request::ClusterStatus) => {}
        (Request::ChangeCluster { key, change }, Request::ChangeCluster { key: same, change: again }) => {
            assert_eq!((key, change), (same, again));
        }
        (Request::PlanCluster { leaving, joining }, Request::PlanCluster { leaving: same, joining: again }) => {
            assert_eq!((leaving, joining), (same, again));
        }
        (
            Request::OpenSession { named: one, tracks_input },
            Request::OpenSession { named: other, tracks_input: again },
        ) => assert_eq!((one, tracks_input), (other, again)),
        (Request::ListSessions { after: one, limit }, Request::ListSessions { after: other, limit: again }) => {
            assert_eq!((one, limit), (other, again));
        }
        (Request::ForgetSession { name: one, version }, Request::ForgetSession { name: other, version: again }) => {
            assert_eq!((one, version), (other, again));
        }
        (Request::AttachSession(one), Request::AttachSession(other)) => assert_eq!(one, other),
        (
            Request::CloseSession { credentials: one, progress, input },
            Request::CloseSession { credentials: other, progress: progress_again, input: input_again },
        ) => assert_eq!((one, progress, input), (other, progress_again, input_again)),
        (Request::Scan { request: one, prefix, .. }, Request::Scan { request: other, prefix: again, .. }) => {
            assert_eq!((one, prefix), (other, again));
        }
        (Request::Resolve { stamp: one, keys: some }, Request::Resolve { stamp: other, keys: others }) => {
            assert_eq!((one, some.as_ref().map(keys)), (other, others.as_ref().map(keys)));
        }
        _ => panic!("{one:?} becomes {other:?}"),
    }
}

fn encode_reply(out: &mut Vec<u8>, reply: &Reply) {
    let mut encoder = Encoder::new();
    match reply {
        Reply::Welcome(welcome) => encoder.welcome(out, 1, welcome),
        Reply::Increment(reply) => {
            for position in 0..reply.len() {
                assert_eq!(
                    reply.outcome(position) == ErrorCode::Ok,
                    reply.outcomes.get(position).is_none_or(|&o| o == 0)
                );
            }
            encoder.increment_reply(out, 1, reply);
        }
        Reply::Get(reply) => encoder.get_reply(out, 1, reply),
        Reply::TopK(reply) => encoder.top_k_reply(out, 1, reply),
        Reply::Namespaces(all) => encoder.namespaces_reply(out, 1, all),
        Reply::Status(status) => encoder.status_reply(out, 1, status),
        Reply::Finalize(reply) => encoder.finalize_reply(out, 1, reply),
        Reply::ClusterStatus(status) => encoder.cluster_status_reply(out, 1, status),
        Reply::ChangeCluster(node) => encoder.change_cluster_reply(out, 1, *node),
        Reply::Call(reply) => encoder.call_reply(out, 1, reply),
        Reply::PlanCluster(plan) => encoder.plan_cluster_reply(out, 1, plan),
        Reply::OpenSession(opened) => encoder.open_session_reply(out, 1, opened),
        Reply::AttachSession(reply) => encoder.attach_session_reply(out, 1, reply),
        Reply::CloseSession => encoder.close_session_reply(out, 1),
        Reply::ListSessions(list) => encoder.list_sessions_reply(out, 1, list),
        Reply::ForgetSession { was_known, version } => encoder.forget_session_reply(out, 1, *was_known, *version),
        Reply::Resolve(reply) => encoder.resolve_reply(out, 1, reply),
        Reply::Scan(reply) => encoder.scan_reply(out, 1, reply),
        Reply::Error { code, text } => encoder.error(out, 1, *code, text),
    }
}
