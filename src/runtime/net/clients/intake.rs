//! Reads the requests of one connection, in the protocol that it speaks, and gives them to the gateway.

use std::ops::ControlFlow;

use crate::gateway::{Admission, ConnectionId, Gateway};
use crate::redis;
use crate::runtime::net::account::StoreAccount;
use crate::runtime::net::connection::{Connection, ConnectionPhase, Protocol};
use crate::runtime::net::last_pipeline::ClientWrite;
use crate::runtime::net::redis_front::RedisFront;
use crate::runtime::net::turn_budget::{TurnBudget, VISIT_BYTES_MAX};
use crate::store::peer::handshake::PortSecurity;
use crate::tls::is_tls;
use crate::types::ids::Micros;
use crate::wire::frame::{Decoder, FrameError};
use dkc_mutant::mutant;

/// Fairness: how often one connection is read before the others get their turn. TLS records may be mostly padding, so
/// the size of requests does not limit this.
const VISIT_RECEIVES_MAX: usize = 64;

/// What a connection has asked for while it was handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Visit {
    /// Whether a request was taken.
    pub asked: bool,
    /// Whether a request was no read.
    pub has_write: bool,
    /// Whether a request was bulk.
    pub has_bulk_request: bool,
    /// Whether it has just turned out to speak the Redis protocol, so that any store could serve it. Until the next
    /// visit nothing is taken from it.
    pub may_move: bool,
}

/// State while requests of a connection are taken.
pub(super) struct Intake<'a> {
    /// What is left of the connection's share.
    pub(super) left: TurnBudget,
    pub(super) visit: Visit,
    pub(super) account: &'a mut StoreAccount,
    /// Since when its incomplete request has lacked room in the account, if it lacks any.
    pub(super) waits_since: Micros,
}

/// Gives requests to the gateway until none is left, a limit of the connection is reached, or its share is used up.
pub(super) fn take_requests(
    now: Micros,
    id: ConnectionId,
    connection: &mut Connection,
    decoder: &mut Decoder,
    gateway: &mut Gateway,
    redis: &mut RedisFront,
    intake: &mut Intake<'_>,
) -> Result<(), FrameError> {
    let mut receives = 0;
    while connection.state == ConnectionPhase::Open && intake.left.is_left() {
        let has_room = connection.has_room();
        if !has_room && !connection.is_shedding {
            connection.throttle();
            break;
        }

        // Take one request from the bytes that have arrived.
        let lacks_bytes = match &mut connection.protocol {
            _ if !has_room => match shed_commands(now, connection, decoder, redis, intake) {
                ControlFlow::Continue(()) => true,
                ControlFlow::Break(()) => break,
            },
            Protocol::Frames if connection.skipped_bytes > 0 => connection.skip_frame(now, decoder),
            Protocol::Frames => match decoder.next_frame()? {
                Some(frame) if connection.is_refused && !connection.count_status_request(frame) => {
                    connection.refuse(frame.request_id);
                    false
                }
                Some(frame) => {
                    note_request(now, connection, gateway.request(now, id, frame), intake);
                    false
                }
                None => true,
            },
            Protocol::Unknown => match detect_protocol(now, (id, connection), decoder.pending(), redis, intake) {
                ControlFlow::Continue(lacks_bytes) => lacks_bytes,
                ControlFlow::Break(()) => break,
            },
            Protocol::Handshake { .. } => break,
            Protocol::Refused { .. } => connection.refuse_plain_text(now, id, decoder, gateway, &mut intake.left),
            Protocol::Redis(_) => match take_commands(now, id, connection, decoder, gateway, redis, intake) {
                ControlFlow::Continue(lacks_bytes) => lacks_bytes,
                ControlFlow::Break(()) => break,
            },
        };
        if !lacks_bytes {
            continue;
        }

        // The socket is read only when no whole request is left, so the buffer stays small.
        receives += 1;
        let has_had_share = receives > VISIT_RECEIVES_MAX;
        if has_had_share {
            intake.left.spend(VISIT_BYTES_MAX);
        }
        let Some(bytes_max) = connection.receive_limit(intake.waits_since, decoder.pending(), intake.account) else {
            break;
        };
        let pending_bytes = decoder.pending().len();
        if has_had_share
            || connection.is_at_login_limit(id, decoder, gateway)
            || !connection.receive(decoder, bytes_max)
        {
            connection.no_frame_left(now, !decoder.is_empty());
            break;
        }
        if !mutant!("partial-requests-are-free") {
            intake.left.spend_bytes(decoder.pending().len() - pending_bytes);
        }
        intake.waits_since = now;
    }
    Ok(())
}

/// Looks at the first bytes, on the socket or inside TLS. Breaks if the connection has to wait for its turn or may
/// move; otherwise says whether it lacks bytes.
#[cold]
fn detect_protocol(
    now: Micros,
    (id, connection): (ConnectionId, &mut Connection),
    first: &[u8],
    redis: &RedisFront,
    intake: &mut Intake<'_>,
) -> ControlFlow<(), bool> {
    let begins_tls = if connection.is_encrypted() { Some(false) } else { is_tls(first) };
    let Some((begins_tls, is_redis)) = begins_tls.zip(redis::Session::detect(first)) else {
        return ControlFlow::Continue(true);
    };
    let is_redis = is_redis && redis.is_enabled;
    let port = if connection.awaits_login { PortSecurity::Secure } else { PortSecurity::Open };
    if begins_tls {
        connection.protocol = Protocol::Handshake { is_queued: false };
        connection.no_frame_left(now, true);
    } else if port.accepts(connection.is_encrypted()) {
        // The bytes may be whole commands, however many receives it took to tell their protocol.
        if is_redis && !mutant!("first-pipeline-taken-for-partial") {
            connection.no_frame_left(now, false);
            connection.active_at = now;
        }
        connection.begin(id, is_redis);
        intake.visit.may_move = is_redis && connection.state == ConnectionPhase::Open;
    } else {
        connection.protocol = Protocol::Refused { is_redis };
    }
    if intake.visit.may_move { ControlFlow::Break(()) } else { ControlFlow::Continue(false) }
}

/// Lets the session of a Redis client take one step. Breaks if it waits for answers; otherwise says whether it lacks
/// bytes.
fn take_commands(
    now: Micros,
    id: ConnectionId,
    connection: &mut Connection,
    decoder: &mut Decoder,
    gateway: &mut Gateway,
    redis: &mut RedisFront,
    intake: &mut Intake<'_>,
) -> ControlFlow<(), bool> {
    let share_bytes = connection.share_bytes;
    let Some((session, out)) = connection.redis() else { return ControlFlow::Break(()) };
    session.limit_batches(share_bytes, intake.account.batch_commands_max());

    // The session translates commands. Scripts are charged by their steps, because a short script can take long.
    let commands_before = session.commands();
    let (queued_bytes, room_bytes) = (out.len(), share_bytes.max(intake.account.terms.free_bytes));
    let (count, next) = redis.next(now, (id, session), decoder.pending(), (gateway, room_bytes), out);
    intake.left.spend_bytes(count + session.take_steps() + out.len() - queued_bytes);
    let commands = session.commands() - commands_before;
    connection.end_session_step(now);
    decoder.consume(count);
    if count > 0 {
        connection.note_progress(now);
        connection.note_write(now, ClientWrite { commands, bytes: count }, !decoder.is_empty());
    }

    // A session has one batch of commands in flight. Later commands wait for its replies, which keeps their order.
    let taken = match next {
        redis::Next::Request(frame) => gateway.translated(now, id, frame),
        redis::Next::Increments(request_id, request) => gateway.increment(now, id, request_id, request),
        redis::Next::Namespaces(request_id, request) => gateway.namespaces(now, id, request_id, request),
        redis::Next::Again | redis::Next::Bytes => {
            // Commands without requests take time, too.
            if count > 0 || matches!(next, redis::Next::Again) {
                intake.left.spend(0);
            }
            return ControlFlow::Continue(matches!(next, redis::Next::Bytes));
        }
        redis::Next::Answer => {
            connection.throttle();
            return ControlFlow::Break(());
        }
        redis::Next::Close => {
            connection.state = ConnectionPhase::Closing;
            return ControlFlow::Break(());
        }
    };
    note_request(now, connection, taken, intake);
    ControlFlow::Continue(false)
}

/// Refuses the commands that have arrived. Breaks if more bytes would not help.
#[cold]
fn shed_commands(
    now: Micros,
    connection: &mut Connection,
    decoder: &mut Decoder,
    redis: &mut RedisFront,
    intake: &mut Intake<'_>,
) -> ControlFlow<()> {
    let Some((session, _)) = connection.redis() else { return ControlFlow::Break(()) };
    let redis::Shed { taken, lacks_bytes } = redis.shed(session, decoder.pending());
    if taken > 0 {
        decoder.consume(taken);
        connection.frame_taken(now, 0);
        intake.left.spend(taken);
    }
    if lacks_bytes {
        return ControlFlow::Continue(());
    }
    connection.throttle();
    ControlFlow::Break(())
}

/// The gateway has taken a request.
fn note_request(now: Micros, connection: &mut Connection, taken: Admission, intake: &mut Intake<'_>) {
    connection.waiting += 1;
    connection.frame_taken(now, taken.in_flight_bytes);
    intake.left.spend(taken.bytes);
    intake.visit.asked = true;
    intake.visit.has_write |= !taken.is_read;
    intake.visit.has_bulk_request |= taken.is_bulk;
    if taken.close {
        connection.state = ConnectionPhase::Closing;
    }
}
