//! What one client may see.
//!
//! 1. Each reply belongs to a request that was sent, and is correct. Redis replies come in order.
//! 2. The server acts on a timeout or a limit only if the client and the node have given it that reason.
//! 3. A connection ends only for such a reason, or because the client has asked for it. After a timeout, it does end.
//! 4. A refused increment is not applied. An applied one is answered, unless the connection was cut off.
//! 5. A stop ends a Redis connection between pipelines: after a pause and a round trip, and with replies to all that
//!    has arrived.

use std::fmt;
use std::ops::Range;

use super::coverage::reach_size;
use super::node::Applied;
use super::script::{Expected, Request, Script, count_of};
use super::shape::{DISTANT_MICROS, Shape};
use crate::runtime::net::cause::Cause;
use crate::runtime::net::clients::Capacity;
use crate::runtime::net::clients::stop::{STOP_INPUT_MICROS, STOP_NEW_BATCHES_MICROS, STOP_WAIT_MICROS_MAX};
use crate::runtime::net::connection::Timeout;
use crate::runtime::net::last_pipeline::SHORT_PAUSE_MICROS;
use crate::runtime::tests::seeds::Run;
use crate::types::error::ErrorCode;
use crate::types::ids::Micros;
use crate::types::limits::{
    BEFORE_LOGIN_BYTES_MAX, FRAME_HEADER_BYTES, MEMORY_STALL_MICROS, REDIS_REPLY_MICROS_MAX, REPLY_BYTES_MAX,
};
use crate::wire::client::{Reply, decode_reply};
use crate::wire::frame::Frame;

/// No request to a shard fails sooner than this, unless the node is cut off.
const SHARD_TIMEOUT_MICROS_MIN: u64 = 1_000_000;
/// Nor is a request refused for memory sooner than this after its connection was opened.
const MEMORY_REFUSAL_MICROS_MIN: u64 = 1_000_000;
/// If this many commands are written together, the server reads several of them together.
const PIPELINE_COMMANDS_MIN: usize = 8;

/// What a model knows of the world.
pub(super) struct Scene<'a> {
    pub(super) now: Micros,
    pub(super) shape: &'a Shape,
    pub(super) stopped_at: Option<Micros>,
    /// Whether the random steps are over.
    pub(super) is_finishing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Succeeded,
    NotApplied,
    Unknown,
}

pub(super) struct Model {
    pub(super) script: Script,
    connected_at: Micros,
    /// When the client began to send each request, as far as it has come.
    sent_at: Vec<Micros>,
    outcomes: Vec<Option<Outcome>>,
    replies: usize,
    /// Received bytes that are not a whole reply yet.
    unparsed: Vec<u8>,
    causes: Vec<Cause>,
    /// The server has said that it closes, and applies nothing from this request on.
    refused_from: Option<usize>,
    /// Whether the connection may have been cut off, when it ended.
    may_lack_replies: bool,
    has_abandoned_handshake: bool,
    pub(super) has_half_closed: bool,
    /// Whether the client has broken the connection itself.
    pub(super) has_misbehaved: bool,
    pub(super) has_ended: bool,
    pub(super) wrote_after_stop: bool,
    /// How many whole requests are known to have reached the server's kernel.
    arrived: usize,
    /// When the client last wrote many requests together, and how many it had written by then.
    last_pipeline: Option<(Micros, usize)>,
    /// How many replies the stop owes it.
    owed_by_stop: usize,
}

impl Model {
    pub(super) fn new(script: Script, now: Micros) -> Model {
        Model {
            outcomes: vec![None; script.requests.len()],
            script,
            connected_at: now,
            sent_at: Vec::new(),
            replies: 0,
            unparsed: Vec::new(),
            causes: Vec::new(),
            refused_from: None,
            may_lack_replies: false,
            has_abandoned_handshake: false,
            has_half_closed: false,
            has_misbehaved: false,
            has_ended: false,
            wrote_after_stop: false,
            arrived: 0,
            last_pipeline: None,
            owed_by_stop: 0,
        }
    }

    /// The client will not get as far as its script.
    pub(super) fn abandon_handshake(&mut self) {
        self.has_abandoned_handshake = true;
        self.script.requests.clear();
        self.outcomes.clear();
    }

    pub(super) fn sent_up_to(&mut self, now: Micros, position: usize) {
        let begun = self.script.requests.partition_point(|request| request.bytes.start < position);
        self.sent_at.resize(begun, now);
    }

    fn whole_requests_before(&self, position: usize) -> usize {
        let is_whole = |request: &Request| request.bytes.end <= position && request.expected != Expected::Nothing;
        self.script.requests.partition_point(is_whole)
    }

    /// The client has written this part of its script in one system call.
    pub(super) fn wrote_together(&mut self, now: Micros, piece: Range<usize>) {
        let written = self.whole_requests_before(piece.end);
        if written >= self.whole_requests_before(piece.start) + PIPELINE_COMMANDS_MIN {
            self.last_pipeline = Some((now, written));
        }
    }

    pub(super) fn arrived_up_to(&mut self, position: usize) {
        self.arrived = self.whole_requests_before(position);
    }

    /// Checks the moment at which a stop closes the connection.
    fn check_stop(&mut self, scene: &Scene<'_>, run: &mut Run) {
        let is_served = self.script.is_redis && self.has_login() && !self.has_misbehaved && !self.is_being_closed();
        let has_room = scene.shape.capacity.redis_reply_bytes == Capacity::DEFAULT.redis_reply_bytes;
        if !is_served || !has_room || has_stop_lasted(scene, STOP_INPUT_MICROS) {
            return;
        }
        self.owed_by_stop = self.arrived;
        run.reach_if(self.arrived > self.replies, "stop: commands that had arrived are answered");

        // A client that has ended the connection itself cannot continue its pipeline.
        if let Some((written_at, written)) = self.last_pipeline
            && written <= self.arrived
            && !(self.script.is_closed() || self.has_half_closed)
        {
            let round_trip_micros = if scene.shape.has_distant_clients { DISTANT_MICROS } else { 0 };
            let pause_end = written_at.plus(SHORT_PAUSE_MICROS + round_trip_micros);
            assert!(pause_end <= scene.now, "the stop has not waited for a pause: {self}");
            let has_waited = scene.stopped_at < Some(pause_end);
            run.reach_if(has_waited, "stop: it waits for a pause after a pipeline");
            run.reach_if(has_waited && round_trip_micros > 0, "stop: it waits for the round trip");
        }
    }

    fn has_partial_request(&self) -> bool {
        self.script.requests.last().is_some_and(|request| request.expected == Expected::Nothing)
    }

    fn has_all_replies(&self) -> bool {
        self.replies >= self.outcomes.len() - usize::from(self.has_partial_request())
    }

    fn is_being_closed(&self) -> bool {
        self.refused_from.is_some() || self.causes.iter().any(|cause| *cause != Cause::TimedOut(Timeout::Answer))
    }

    /// Whether the server owes this client nothing: no reply, and not the end of the connection.
    pub(super) fn is_satisfied(&self) -> bool {
        let must_end = self.script.is_closed() || self.has_half_closed || self.has_misbehaved || self.is_being_closed();
        self.has_all_replies() && !must_end
    }

    /// Whether a timeout must end the connection of a satisfied client.
    pub(super) fn must_time_out(&self, shape: &Shape) -> bool {
        let has_spoken_natively = !self.script.is_redis && self.replies > 0;
        self.script.lacks_login
            || self.has_partial_request()
            || self.has_abandoned_handshake
            || (has_spoken_natively && shape.limits.idle_micros.is_some())
    }

    /// Whether the client knows that it has a login, and keeps it.
    fn has_login(&self) -> bool {
        let mut answered = self.script.requests.iter().zip(&self.outcomes);
        let is_proof = |(request, outcome): (&Request, &Option<Outcome>)| {
            !request.lacks_login && *outcome == Some(Outcome::Succeeded)
        };
        !self.script.logs_out && answered.any(is_proof)
    }

    /// Checks a reason for which the server has just acted on the connection.
    pub(super) fn take_cause(&mut self, cause: Cause, scene: &Scene<'_>, run: &mut Run) {
        let Scene { now, shape, .. } = *scene;
        let limits = shape.limits;
        let is_older = |micros| self.connected_at.plus(micros) <= now;
        let may_lack_login = shape.is_secure && !self.has_login();
        let mut begun = self.script.requests.iter().take(self.sent_at.len());
        let is_justified = match cause {
            Cause::TimedOut(Timeout::Hello) => self.replies == 0 && is_older(limits.hello_micros),
            Cause::TimedOut(Timeout::Login) => may_lack_login && is_older(limits.hello_micros),
            Cause::TimedOut(Timeout::Frame) => {
                // A frame that is refused for memory has its reply before it is whole.
                let answered = self.outcomes.iter().take_while(|outcome| outcome.is_some()).count();
                let may_be_partial = !self.script.is_redis
                    && self.may_lack_memory(scene)
                    && self.outcomes[..answered].last() == Some(&Some(Outcome::NotApplied));
                let unfinished = self.sent_at.get(answered - usize::from(may_be_partial));
                let since = if self.replies == 0 { Some(&self.connected_at) } else { unfinished };
                since.is_some_and(|since| since.plus(limits.frame_micros) <= now)
            }
            Cause::TimedOut(Timeout::Reply) => {
                is_older(limits.reply_micros) || (may_lack_login && is_older(limits.hello_micros))
            }
            Cause::TimedOut(Timeout::Idle) => {
                let may_be_refused = shape.few_places.is_some() && (self.replies == 0 || may_lack_login);
                may_be_refused || (!self.script.is_redis && limits.idle_micros.is_some_and(is_older))
            }
            Cause::TimedOut(Timeout::Answer) => self.script.is_redis && is_older(REDIS_REPLY_MICROS_MAX),
            Cause::TimedOut(Timeout::Dismissal) => self.script.is_redis && shape.is_cut_off,
            Cause::LargeBeforeLogin => {
                begun.any(|request| request.lacks_login && request.bytes.len() > BEFORE_LOGIN_BYTES_MAX)
            }
            Cause::UnreadReplies => shape.little_memory.is_some() && is_older(MEMORY_STALL_MICROS),
            Cause::Evicted => {
                shape.few_places.is_some() && (self.replies == 0 || may_lack_login || self.is_being_closed())
            }
            Cause::Revoked => shape.few_places.is_some(),
            Cause::Stop => scene.stopped_at.is_some(),
            Cause::StopTimedOut => has_stop_lasted(scene, STOP_WAIT_MICROS_MAX),
        };
        assert!(is_justified, "{cause:?} has no reason: {self}");
        if cause == Cause::Stop {
            self.check_stop(scene, run);
        }
        self.causes.push(cause);
    }

    /// Checks the next bytes from the server.
    pub(super) fn receive(&mut self, bytes: &[u8], scene: &Scene<'_>, run: &mut Run) {
        let mut unparsed = std::mem::take(&mut self.unparsed);
        unparsed.extend_from_slice(bytes);
        let mut rest = &unparsed[..];
        let take = if self.script.is_redis { Model::take_text } else { Model::take_frame };
        while let Some(length) = take(self, rest, scene, run) {
            rest = &rest[length..];
        }
        self.unparsed = rest.to_vec();
    }

    /// Checks the first Redis reply, if it is whole. Returns its length.
    fn take_text(&mut self, bytes: &[u8], scene: &Scene<'_>, run: &mut Run) -> Option<usize> {
        let line = bytes.windows(2).position(|pair| pair == b"\r\n")?;
        let bulk = str::from_utf8(&bytes[..line]).ok().and_then(|line| line.strip_prefix('$')?.parse::<usize>().ok());
        let reply = bytes.get(..line + 2 + bulk.map_or(0, |length| length + 2))?;
        let shown = || String::from_utf8_lossy(&reply[..reply.len().min(200)]);
        assert!(self.refused_from.is_none(), "{:?} follows the last reply: {self}", shown());

        let position = self.replies;
        let count = count_of((self.script.caller, position)).to_string();
        let expected = self.script.requests.get(position).filter(|_| position < self.sent_at.len());
        let is_correct = match expected.map(|request| &request.expected) {
            Some(Expected::Text(text)) => reply.starts_with(text),
            Some(Expected::Incremented) => reply == format!(":{count}\r\n").as_bytes(),
            Some(Expected::Read) => reply == format!("${}\r\n{count}\r\n", count.len()).as_bytes(),
            _ => false,
        };
        let asks_shard =
            expected.is_some_and(|request| matches!(request.expected, Expected::Incremented | Expected::Read));

        if reply.ends_with(b"from here on were not applied\r\n") && self.is_being_closed() {
            self.refused_from = Some(position);
        } else if reply.starts_with(b"-ERR max number of clients") && position == 0 && scene.shape.few_places.is_some()
        {
            run.reach("reply: too many connections");
            self.refused_from = Some(0);
        } else if is_correct {
            self.record(position, Outcome::Succeeded, run);
        } else if reply.starts_with(b"-UNAVAILABLE the server is short")
            && expected.is_some()
            && self.may_lack_memory(scene)
        {
            run.reach("memory: a Redis command is refused");
            self.record(position, Outcome::NotApplied, run);
        } else if reply[0] == b'-' && asks_shard && self.may_shard_fail(position, scene) {
            run.reach("reply: the shard has not answered");
            let outcome = if reply.starts_with(b"-UNKNOWN") { Outcome::Unknown } else { Outcome::NotApplied };
            self.record(position, outcome, run);
        } else if reply.starts_with(b"-NOAUTH this port") && expected.is_some() && self.is_partial_and_plain() {
            self.refused_from = Some(position);
        } else {
            panic!("request {position} gets {:?}: {self}", shown());
        }
        Some(reply.len())
    }

    /// A secure port can refuse a large request in plain text before it is whole.
    fn is_partial_and_plain(&self) -> bool {
        !self.script.is_encrypted && self.has_partial_request() && self.has_all_replies()
    }

    /// Checks the first frame, if it is whole. Returns its length.
    fn take_frame(&mut self, bytes: &[u8], scene: &Scene<'_>, run: &mut Run) -> Option<usize> {
        let frame = Frame::parse(bytes, REPLY_BYTES_MAX).unwrap_or_else(|error| panic!("{error}: {self}"))?;
        let reply = decode_reply(frame.kind, frame.payload).expect("an intact reply");
        let length = FRAME_HEADER_BYTES + frame.payload.len();
        let Some(position) = (frame.request_id as usize).checked_sub(1) else {
            assert!(matches!(reply, Reply::Error { .. }) && self.is_being_closed(), "{reply:?} has no request: {self}");
            return Some(length);
        };
        assert!(position < self.sent_at.len() && self.outcomes[position].is_none(), "a reply to {position}: {self}");

        let count = count_of((self.script.caller, position));
        let outcome = match (&self.script.requests[position].expected, &reply) {
            (Expected::Welcome, Reply::Welcome(_)) | (Expected::Error, Reply::Error { .. }) => Outcome::Succeeded,
            (Expected::Read, Reply::Get(reply)) if reply.counts[0] == count => Outcome::Succeeded,
            (Expected::Incremented, Reply::Increment(reply)) if reply.values == [count] => Outcome::Succeeded,
            (_, Reply::Error { code: ErrorCode::Overloaded, .. })
                if position == 0 && scene.shape.few_places.is_some() =>
            {
                run.reach("reply: too many connections");
                self.refused_from = Some(0);
                Outcome::NotApplied
            }
            (expected, Reply::Error { code: ErrorCode::Overloaded, text })
                if text.contains("short of memory") && self.may_lack_memory(scene) =>
            {
                run.reach("memory: a frame is refused");
                // The client still owes the rest of the frame.
                if *expected == Expected::Nothing {
                    return Some(length);
                }
                Outcome::NotApplied
            }
            (_, Reply::Error { code, .. }) if self.is_being_closed() || self.may_shard_fail(position, scene) => {
                if code.is_definite() { Outcome::NotApplied } else { Outcome::Unknown }
            }
            (Expected::Incremented, Reply::Increment(reply)) if self.may_shard_fail(position, scene) => {
                assert!(!reply.outcomes.is_empty(), "request {position} gets {reply:?}: {self}");
                Outcome::Unknown
            }
            (expected, _) => panic!("request {position} expects {expected:?}, and gets {reply:?}: {self}"),
        };
        self.record(position, outcome, run);
        Some(length)
    }

    fn may_lack_memory(&self, scene: &Scene<'_>) -> bool {
        scene.shape.little_memory.is_some() && self.connected_at.plus(MEMORY_REFUSAL_MICROS_MIN) <= scene.now
    }

    fn may_shard_fail(&self, position: usize, scene: &Scene<'_>) -> bool {
        scene.shape.is_cut_off
            || self.sent_at[position].plus(SHARD_TIMEOUT_MICROS_MIN) <= scene.now
            || (self.script.is_redis && has_stop_lasted(scene, STOP_NEW_BATCHES_MICROS))
    }

    fn record(&mut self, position: usize, outcome: Outcome, run: &mut Run) {
        self.outcomes[position] = Some(outcome);
        self.replies += 1;

        // A path is counted once per connection and login state, so that long pipelines stay cheap.
        let request = &self.script.requests[position];
        let protocol = if self.script.is_redis { "Redis" } else { "native" };
        reach_size(run, if self.script.is_redis { "Redis request" } else { "native request" }, request.bytes.len());
        run.reach_if(request.is_last, "reply: to a request that ends the connection");
        if position == 0 || self.script.requests[position - 1].lacks_login != request.lacks_login {
            let transport = if self.script.is_encrypted { "TLS" } else { "plain" };
            let login = match (self.script.requests[0].lacks_login, request.lacks_login) {
                (false, _) => "open port",
                (true, true) => "before the login",
                (true, false) => "after the login",
            };
            run.reach(&format!("reply: {protocol}, {transport}, {login}"));
        }
    }

    /// Checks the end of the stream, or a reset.
    pub(super) fn end(&mut self, scene: &Scene<'_>, run: &mut Run) {
        let shape = scene.shape;
        self.has_ended = true;

        // A lingering connection is cut off without a record: for its timeouts, or for another connection.
        let cuts_off = |cause: &Cause| {
            matches!(
                cause,
                Cause::TimedOut(Timeout::Reply) | Cause::UnreadReplies | Cause::Evicted | Cause::StopTimedOut
            )
        };
        let may_be_stranger = shape.is_secure && self.script.requests.get(1).is_none_or(|next| next.lacks_login);
        let may_be_stranger = (may_be_stranger || self.script.logs_out_early()) && !self.has_login();
        self.may_lack_replies = self.causes.iter().any(cuts_off)
            || self.connected_at.plus(shape.limits.reply_micros) <= scene.now
            || shape.few_places.is_some()
            || shape.capacity.lingering_connections < Capacity::DEFAULT.lingering_connections
            || has_stop_lasted(scene, STOP_WAIT_MICROS_MAX);

        let has_asked = self.script.is_closed() || self.has_half_closed;
        let has_reason = self.is_being_closed()
            || (has_asked && (self.has_all_replies() || self.may_lack_replies || may_be_stranger))
            || self.has_misbehaved
            || scene.stopped_at.is_some();
        let found_no_place = !has_reason && shape.few_places.is_some() && self.replies == 0;
        run.reach_if(found_no_place, "limit: no place for a refusal");
        assert!(has_reason || found_no_place, "the connection ends without a reason: {self}");
        let is_excused = self.may_lack_replies || may_be_stranger || self.has_misbehaved;
        assert!(self.unparsed.is_empty() || is_excused, "half a reply: {self}");
        // During a stop, the reply to a malformed command is recorded as a refusal.
        let refused = self.refused_from.and_then(|position| self.script.requests.get(position));
        let replies = self.replies + usize::from(refused.is_some_and(Request::is_malformed_command));
        assert!(replies >= self.owed_by_stop || is_excused, "the stop has cut a pipeline: {self}");
    }

    /// Compares the replies with what the shards have applied, at the end of the seed.
    pub(super) fn check_applied(&self, applied: &Applied, run: &mut Run) {
        let caller = self.script.caller;
        let mut is_any_applied = false;
        for &(_, position) in applied.range((caller, 0)..(caller + 1, 0)) {
            is_any_applied = true;
            let expected = self.script.requests.get(position).map(|request| &request.expected);
            let outcome = self.outcomes.get(position).copied().flatten();
            let is_refused = outcome == Some(Outcome::NotApplied) || self.refused_from.is_some_and(|at| at <= position);
            assert!(expected == Some(&Expected::Incremented) && !is_refused, "{position} must not be applied: {self}");
            let is_excused = self.may_lack_replies || self.has_misbehaved;
            assert!(outcome.is_some() || is_excused, "{position} is applied, but not answered: {self}");
        }
        let was_checked = is_any_applied && !self.may_lack_replies && !self.has_misbehaved;
        run.reach_if(was_checked && self.wrote_after_stop, "client: writes after the stop, and gets all replies");
    }
}

fn has_stop_lasted(scene: &Scene<'_>, micros: u64) -> bool {
    scene.stopped_at.is_some_and(|at| at.plus(micros) <= scene.now)
}

impl fmt::Display for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Script { caller, is_redis, is_encrypted, bytes, requests, .. } = &self.script;
        write!(f, "client {caller} (Redis: {is_redis}, TLS: {is_encrypted}, {} bytes) has sent ", bytes.len())?;
        write!(f, "{} of {} requests, and has {} replies; ", self.sent_at.len(), requests.len(), self.replies)?;
        let next = self.outcomes.iter().position(Option::is_none).map(|at| format!("{:?}", requests[at]));
        write!(f, "the server's causes are {:?}; the next request is {:.200}", self.causes, next.unwrap_or_default())
    }
}
