//! The protocol of dkc servers, for the generator and for the requests before and after a run.
//!
//! It uses the wire format directly, not the client library: a benchmark has to know when bytes are sent, and must
//! never retry. No other file of this tool knows the wire format, so this is the one to change when the protocol grows.

use crate::load::mix::Operation;
use crate::load::socket::{ConnectError, Socket};
use crate::plan::Plan;
use crate::protocol::{Answer, Protocol, Request};
use dkc::types::consistency::ReadConsistency;
use dkc::types::error::ErrorCode;
use dkc::types::ids::Sequence;
use dkc::types::keys::PackedKeys;
use dkc::types::limits::{CONNECTION_RECEIVE_BYTES, REPLY_BYTES_MAX, SESSION_SPAN_MAX};
use dkc::types::session::Credentials;
use dkc::wire::client::{
    GetReply, Hello, IncrementReply, PROTOCOL_VERSION, Reply, SessionStamp, Status, Welcome, decode_reply,
};
use dkc::wire::frame::{Decoder, Frame, FrameKind};
use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

pub(crate) use dkc::wire::client::Encoder;

/// Ids of the first requests of a connection. All later ids are higher, except that of the last request, which closes the
/// session and has the id of the one that opened it.
const HELLO_ID: u64 = 0;
const SESSION_ID: u64 = 1;

const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// One connection's state of the protocol.
#[derive(Debug)]
pub(crate) struct DkcProtocol {
    decoder: Decoder,
    session: Option<Session>,
    read_consistency: ReadConsistency,
}

/// The session of a connection, which numbers its increment requests. The load generator never retries, but servers do
/// not know that, and do all the work that exactly-once needs.
#[derive(Debug)]
struct Session {
    credentials: Credentials,
    /// Every request up to this number was answered.
    acked_up_to: u64,
    /// The requests after that, in order: their ids, and whether they were answered.
    waiting: VecDeque<(u64, bool)>,
}

impl Session {
    fn new(credentials: Credentials) -> Session {
        Session { credentials, acked_up_to: 0, waiting: VecDeque::new() }
    }

    /// The session, the number and the acknowledged number for the next request.
    fn stamp(&mut self, id: u64) -> SessionStamp {
        self.waiting.push_back((id, false));
        let sequence = self.acked_up_to + self.waiting.len() as u64;
        SessionStamp {
            credentials: self.credentials,
            sequence: Sequence(sequence),
            acked_up_to: Sequence(self.acked_up_to),
        }
    }

    /// Records an answer, if it is one to an increment.
    fn note_answer(&mut self, id: u64) {
        // Answers arrive nearly in order, so the search is short.
        if let Some((_, answered)) = self.waiting.iter_mut().find(|(each, _)| *each == id) {
            *answered = true;
        }
        while self.waiting.pop_front_if(|(_, answered)| *answered).is_some() {
            self.acked_up_to += 1;
        }
    }
}

impl DkcProtocol {
    fn new() -> DkcProtocol {
        DkcProtocol {
            decoder: Decoder::new(REPLY_BYTES_MAX),
            session: None,
            read_consistency: ReadConsistency::Linearizable,
        }
    }

    fn next_reply(&mut self) -> Result<Option<(u64, Reply)>, String> {
        while let Some(Frame { kind, request_id, payload }) =
            self.decoder.next_frame().map_err(|error| error.to_string())?
        {
            // Requests keep their connection after a change of the map: any store accepts them.
            if kind != FrameKind::MapChanged as u8 {
                return Ok(Some((request_id, decode_reply(kind, payload).map_err(|error| error.text)?)));
            }
        }
        Ok(None)
    }

    /// Connects and performs the handshake. Also returns the server's welcome.
    fn greet(endpoint: &str, deadline: Instant) -> Result<(Socket, DkcProtocol, Welcome), ConnectError> {
        let (mut socket, mut protocol) = (Socket::connect(endpoint, deadline)?, DkcProtocol::new());
        let hello = Hello {
            protocol_min: PROTOCOL_VERSION,
            protocol_max: PROTOCOL_VERSION,
            cluster_id: None,
            client_name: concat!("dkc-bench ", env!("CARGO_PKG_VERSION")),
        };
        let mut bytes = Vec::new();
        Encoder::new().hello(&mut bytes, HELLO_ID, &hello);
        socket.push(&mut bytes);
        match protocol.wait(&mut socket, deadline).map_err(|reason| ConnectError::unreachable(endpoint, reason))? {
            (HELLO_ID, Reply::Welcome(welcome)) if welcome.protocol == PROTOCOL_VERSION => {
                Ok((socket, protocol, welcome))
            }
            (_, Reply::Error { code, text }) => Err(ConnectError::refused(endpoint, format!("{code:?}: {text}"))),
            _ => Err(ConnectError::refused(endpoint, "unexpected answer to the handshake")),
        }
    }

    fn wait(&mut self, socket: &mut Socket, deadline: Instant) -> Result<(u64, Reply), String> {
        loop {
            if let Some(reply) = self.next_reply()? {
                return Ok(reply);
            }
            let count = socket.exchange(self.space(), deadline)?;
            self.filled(count);
        }
    }
}

impl Protocol for DkcProtocol {
    type Writer = Encoder;

    fn open(plan: &Plan, endpoint: &str, deadline: Instant) -> Result<(Socket, DkcProtocol), ConnectError> {
        let (mut socket, mut protocol, _) = DkcProtocol::greet(endpoint, deadline)?;
        protocol.read_consistency = plan.read_consistency;
        if plan.sessions && plan.mix.has(Operation::Increment) {
            let mut bytes = Vec::new();
            Encoder::new().open_session(&mut bytes, SESSION_ID, None);
            socket.push(&mut bytes);
            match protocol.wait(&mut socket, deadline).map_err(|reason| ConnectError::unreachable(endpoint, reason))? {
                (SESSION_ID, Reply::OpenSession(opened)) => protocol.session = Some(Session::new(opened.credentials)),
                (_, reply) => return Err(ConnectError::refused(endpoint, unexpected(&reply))),
            }
        }
        Ok((socket, protocol))
    }

    fn has_free_slot(&self) -> bool {
        self.session.as_ref().is_none_or(|session| (session.waiting.len() as u64) < SESSION_SPAN_MAX)
    }

    fn write(&mut self, encoder: &mut Encoder, out: &mut Vec<u8>, id: u64, request: &Request<'_>) {
        match request.operation {
            Operation::Increment => {
                let stamp = self.session.as_mut().map(|session| session.stamp(id));
                encoder.increment(out, id, request.keys, request.deltas, request.want_values, stamp.as_ref());
            }
            Operation::Get => encoder.get(out, id, request.keys, self.read_consistency),
            Operation::Top => encoder.top_k(out, id, request.top_keys, self.read_consistency),
        }
    }

    fn space(&mut self) -> &mut [u8] {
        self.decoder.space(CONNECTION_RECEIVE_BYTES)
    }

    fn filled(&mut self, count: usize) {
        self.decoder.filled(count);
    }

    fn next_answer(&mut self) -> Result<Option<(u64, Answer)>, String> {
        let Some((id, reply)) = self.next_reply()? else { return Ok(None) };
        if let Some(session) = &mut self.session {
            session.note_answer(id);
        }
        let answer = match reply {
            Reply::Increment(reply) => increments(&reply),
            Reply::Get(reply) => counts(&reply),
            Reply::TopK(reply) => Answer::Top { keys: reply.counts.len() },
            Reply::Error { code, text } if id == HELLO_ID => {
                return Err(format!("the server closed the connection with {code:?}: {text}"));
            }
            Reply::Error { code, .. } => Answer::Refused(code),
            _ => return Err(format!("unexpected type of answer to request {id}")),
        };
        Ok(Some((id, answer)))
    }

    fn close(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(session) = &self.session else { return false };
        Encoder::new().close_session(out, SESSION_ID, &session.credentials, Sequence(session.acked_up_to));
        true
    }

    fn finish_close(&mut self, socket: &mut Socket, deadline: Instant) -> Result<(), String> {
        match self.wait(socket, deadline)? {
            (SESSION_ID, Reply::CloseSession) => Ok(()),
            (_, reply) => Err(unexpected(&reply).to_string()),
        }
    }
}

fn increments(reply: &IncrementReply) -> Answer {
    let keys = reply.len();
    if reply.outcomes.is_empty() {
        return Answer::Acknowledged { keys };
    }
    let codes: Vec<ErrorCode> = (0..keys).map(|position| reply.outcome(position)).collect();
    Answer::Each(codes)
}

fn counts(reply: &GetReply) -> Answer {
    Answer::Counts { keys: reply.counts.len(), found: reply.found.iter().map(|&found| usize::from(found)).sum() }
}

/// A connection for requests before and after a run, one at a time.
#[derive(Debug)]
pub(crate) struct ControlConnection {
    pub(crate) endpoint: String,
    pub(crate) welcome: Welcome,
    socket: Socket,
    protocol: DkcProtocol,
    encoder: Encoder,
    timeout: Duration,
    last_id: u64,
}

impl ControlConnection {
    /// Connects to the first endpoint that answers. Each attempt has `dial_timeout`; each later answer has `timeout`.
    ///
    /// # Errors
    /// The error of the last endpoint.
    pub(crate) fn connect(
        endpoints: &[String],
        dial_timeout: Duration,
        timeout: Duration,
    ) -> Result<ControlConnection, ConnectError> {
        let mut failure = ConnectError::unreachable("any server", "no endpoint is given");
        for endpoint in endpoints {
            match DkcProtocol::greet(endpoint, Instant::now() + dial_timeout) {
                Ok((socket, protocol, welcome)) => {
                    let (endpoint, encoder) = (endpoint.clone(), Encoder::new());
                    return Ok(ControlConnection {
                        endpoint,
                        welcome,
                        socket,
                        protocol,
                        encoder,
                        timeout,
                        last_id: HELLO_ID,
                    });
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Connects again. The server may be restarting, so this retries for as long as it would wait for an answer.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub(crate) fn reconnect(
        &self,
        endpoints: &[String],
        dial_timeout: Duration,
    ) -> Result<ControlConnection, ConnectError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match ControlConnection::connect(endpoints, dial_timeout, self.timeout) {
                // There is no notification when a server begins to listen.
                Err(error) if error.is_unreachable && Instant::now() < deadline => thread::sleep(RECONNECT_PAUSE),
                result => return result,
            }
        }
    }

    /// The addresses of all stores, as the server sent them.
    pub(crate) fn store_addresses(&self) -> impl Iterator<Item = &str> {
        self.welcome.stores.iter().map(|store| store.address.as_str())
    }

    /// The server's status.
    ///
    /// # Errors
    /// The request failed.
    pub(crate) fn status(&mut self) -> anyhow::Result<Status> {
        match self.call(|encoder, out, id| encoder.status(out, id))? {
            Reply::Status(status) => Ok(status),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Reads counts; 0 for a key that does not exist.
    ///
    /// # Errors
    /// The request failed.
    pub(crate) fn get(&mut self, keys: &PackedKeys) -> anyhow::Result<Vec<i64>> {
        match self.call(|encoder, out, id| encoder.get(out, id, keys, ReadConsistency::Linearizable))? {
            Reply::Get(reply) if reply.counts.len() == keys.len() => Ok(reply.counts),
            reply => Err(unexpected(&reply)),
        }
    }

    fn call(&mut self, write: impl FnOnce(&mut Encoder, &mut Vec<u8>, u64)) -> anyhow::Result<Reply> {
        self.last_id += 1;
        let mut bytes = Vec::new();
        write(&mut self.encoder, &mut bytes, self.last_id);
        self.socket.push(&mut bytes);
        let (id, reply) =
            self.protocol.wait(&mut self.socket, Instant::now() + self.timeout).map_err(anyhow::Error::msg)?;
        anyhow::ensure!(id == self.last_id, "an answer with the id of another request");
        Ok(reply)
    }
}

fn unexpected(reply: &Reply) -> anyhow::Error {
    match reply {
        Reply::Error { code, text } => anyhow::anyhow!("refused with {code:?}: {text}"),
        _ => anyhow::anyhow!("unexpected type of answer"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::ids::{SessionEpoch, SessionId, SessionToken};
    use dkc::wire::client::{Part, TopKReply};

    fn answers(write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Result<Option<(u64, Answer)>, String> {
        let (mut protocol, mut bytes) = (DkcProtocol::new(), Vec::new());
        write(&mut Encoder::new(), &mut bytes);
        protocol.space()[..bytes.len()].copy_from_slice(&bytes);
        protocol.filled(bytes.len());
        protocol.next_answer()
    }

    #[test]
    fn replies_become_answers() {
        let parts = vec![Part { keys: 2, ..Part::default() }];
        let acknowledged = IncrementReply { parts: parts.clone(), ..IncrementReply::default() };
        let mixed = IncrementReply { outcomes: vec![0, ErrorCode::Overflow as u8], ..acknowledged.clone() };
        let read = GetReply {
            parts,
            order: vec![],
            counts: vec![7, 0],
            found: vec![1, 0],
            age_micros: 0,
            period: None,
            time: None,
        };
        let answered = |write: &dyn Fn(&mut Encoder, &mut Vec<u8>)| answers(write).expect("valid").expect("whole").1;
        assert_eq!(answered(&|e, out| e.increment_reply(out, 3, &acknowledged)), Answer::Acknowledged { keys: 2 });
        let each = Answer::Each(vec![ErrorCode::Ok, ErrorCode::Overflow]);
        assert_eq!(answered(&|e, out| e.increment_reply(out, 3, &mixed)), each);
        assert_eq!(answered(&|e, out| e.get_reply(out, 3, &read)), Answer::Counts { keys: 2, found: 1 });
        assert_eq!(answered(&|e, out| e.top_k_reply(out, 3, &TopKReply::default())), Answer::Top { keys: 0 });
        let refused = Answer::Refused(ErrorCode::DiskFull);
        assert_eq!(answered(&|e, out| e.error(out, 3, ErrorCode::DiskFull, "")), refused);
    }

    #[test]
    fn the_low_water_mark_is_under_the_first_request_without_an_answer() {
        let credentials = Credentials { session: SessionId(5), epoch: SessionEpoch(1), token: SessionToken(7) };
        let mut session = Session::new(credentials);
        let stamped = |session: &mut Session, id| {
            let stamp = session.stamp(id);
            (stamp.sequence.0, stamp.acked_up_to.0)
        };
        assert_eq!([10, 20, 30].map(|id| stamped(&mut session, id)), [(1, 0), (2, 0), (3, 0)]);
        session.note_answer(20);
        session.note_answer(99);
        assert_eq!(stamped(&mut session, 40), (4, 0));
        session.note_answer(10);
        assert_eq!(stamped(&mut session, 50), (5, 2));
        [30, 50, 40].iter().for_each(|&id| session.note_answer(id));
        assert_eq!(stamped(&mut session, 60), (6, 5));
    }

    #[test]
    fn what_ends_a_connection_is_no_answer() {
        assert!(answers(|e, out| e.error(out, HELLO_ID, ErrorCode::ShuttingDown, "bye")).is_err());
        assert!(answers(|e, out| e.status_reply(out, 3, &Status::default())).is_err());
        assert!(answers(|_, out| out.extend([0; 64])).is_err());
        assert_eq!(answers(|_, out| out.extend([0; 5])), Ok(None));
    }

    #[test]
    fn answers_have_to_fit() {
        assert!(Answer::Acknowledged { keys: 2 }.fits(Operation::Increment, 2));
        assert!(!Answer::Acknowledged { keys: 1 }.fits(Operation::Increment, 2));
        assert!(!Answer::Acknowledged { keys: 2 }.fits(Operation::Get, 2));
        assert!(!Answer::Each(vec![ErrorCode::Ok]).fits(Operation::Increment, 2));
        assert!(!Answer::Counts { keys: 2, found: 2 }.fits(Operation::Top, 2));
        assert!(Answer::Refused(ErrorCode::Overloaded).fits(Operation::Top, 0));
    }
}
