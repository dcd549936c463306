//! A client's socket: how it cuts its script into TLS records and chunks, how it reads, and how it leaves.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::LazyLock;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};

use super::coverage::{RECORD_BYTES_MAX, reach_size};
use super::model::{Model, Scene};
use super::script::Script;
use super::shape::draw_size;
use crate::runtime::net::clients::Capacity;
use crate::runtime::os::tcp::unacknowledged_bytes;
use crate::runtime::tests::seeds::Run;
use crate::tls::{Authority, Connector, Tunnel};
use crate::types::ids::ClusterId;
use crate::types::limits::CONNECTION_RECEIVE_BYTES;

static CONNECTOR: LazyLock<Connector> =
    LazyLock::new(|| Connector::new(&Authority::derive(ClusterId(1), &[0; 16]).certificate_pem()).expect("a CA"));

/// When a client reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    Promptly,
    /// A few bytes at a time, until the seed's random steps are over.
    Slowly,
    /// Not until those steps are over.
    Late,
    /// Not until it has written everything, as many Redis libraries do.
    AfterWriting,
}

/// How a client ends its connection, unless the server does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leaving {
    /// It stays until all timeouts have passed.
    Last,
    HalfClose,
    /// With TLS, the half-close is a `close_notify` without a FIN.
    CloseNotify,
    CloseWithoutReading,
    /// At a random step.
    Reset,
    /// With TLS, it flips a bit.
    DamagedRecord,
    /// With TLS, it sends only the first bytes of the handshake.
    UnfinishedHandshake,
}

pub(super) struct Caller {
    pub(super) model: Model,
    pub(super) address: SocketAddr,
    /// `None` once the client has closed it.
    stream: Option<TcpStream>,
    tunnel: Option<Tunnel>,
    /// Bytes that the kernel has not taken yet.
    wire: Vec<u8>,
    /// How much of the script was moved to `wire`.
    position: usize,
    /// Whether it writes nothing more.
    has_written_all: bool,
    has_said_goodbye: bool,
    /// Whether it tries to write its whole script at a time.
    writes_much: bool,
    reading: Reading,
    leaving: Leaving,
}

impl Caller {
    pub(super) fn connect(number: usize, to: SocketAddr, scene: &Scene<'_>, run: &mut Run) -> Caller {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a descriptor");
        socket.set_tcp_nodelay(true).expect("set");
        if run.one_in(2) {
            // With the segment size of loopback, a small window would open again only by the kernel's timers.
            socket.set_tcp_mss(1_400).and_then(|()| socket.set_recv_buffer_size(8 << 10)).expect("set");
        }
        // The server's causes name a client by its address. Connections to different stores may get the same port.
        socket.bind(&SocketAddr::from(([127, 0, 1, 1 + number as u8], 0)).into()).expect("a free port");
        socket.connect(&to.into()).expect("it listens");
        socket.set_nonblocking(true).expect("set");
        let stream = TcpStream::from(socket);

        let script = Script::draw(number, scene.shape, run);
        let mut wire = Vec::new();
        let tunnel = script.is_encrypted.then(|| CONNECTOR.connect(&mut wire).expect("a tunnel"));
        let leaving = match run.below(20) {
            0..=3 => Leaving::HalfClose,
            4 if script.is_encrypted => Leaving::CloseNotify,
            5 => Leaving::CloseWithoutReading,
            6 => Leaving::Reset,
            7 if script.is_encrypted => Leaving::DamagedRecord,
            8 if script.is_encrypted && run.one_in(2) => Leaving::UnfinishedHandshake,
            _ => Leaving::Last,
        };

        // The server promises to read a whole pipeline only of a Redis client with a login, and up to its limit.
        let has_login = !script.logs_out && script.requests.iter().skip(1).all(|request| !request.lacks_login);
        let has_room = scene.shape.capacity.redis_reply_bytes == Capacity::DEFAULT.redis_reply_bytes;
        let reading = match run.pick(&[Reading::Promptly, Reading::Slowly, Reading::Late, Reading::AfterWriting]) {
            Reading::AfterWriting if !(script.is_redis && has_login && has_room) => Reading::Promptly,
            reading => reading,
        };

        let mut caller = Caller {
            model: Model::new(script, scene.now),
            address: stream.local_addr().expect("bound"),
            stream: Some(stream),
            tunnel,
            wire,
            position: 0,
            has_written_all: false,
            has_said_goodbye: false,
            writes_much: run.one_in(2),
            reading,
            leaving,
        };
        if leaving == Leaving::UnfinishedHandshake {
            caller.wire.truncate(1 + run.below(100));
            caller.model.abandon_handshake();
        }
        caller
    }

    /// Whether it has done all that it can do without time passing.
    pub(super) fn is_done(&self) -> bool {
        self.model.has_ended || (self.has_written_all && self.model.is_satisfied())
    }

    pub(super) fn describe(&self) -> String {
        let Caller { address, position, has_written_all, reading, leaving, .. } = self;
        let unsent = self.wire.len();
        format!("{address} {reading:?} {leaving:?} at {position}, {unsent} unsent, {has_written_all}: {}", self.model)
    }

    /// Writes one chunk. Returns whether anything has changed.
    pub(super) fn write(&mut self, scene: &Scene<'_>, run: &mut Run) -> bool {
        if self.has_written_all || self.model.has_ended {
            return false;
        }
        if self.leaving == Leaving::Reset && run.one_in(5) {
            run.reach("client: reset");
            self.abort();
            return true;
        }
        let piece_start = self.position;
        if self.wire.is_empty() && self.leaving != Leaving::UnfinishedHandshake {
            self.fill_wire(scene, run);
        }
        if self.wire.is_empty() {
            return self.leave(run);
        }

        let bytes =
            if self.writes_much && !run.one_in(3) { usize::MAX } else { draw_size(run, CONNECTION_RECEIVE_BYTES) };
        let Some(stream) = &mut self.stream else { return false };
        match stream.write(&self.wire[..bytes.min(self.wire.len())]) {
            Ok(count) => {
                reach_size(run, "chunk", count);
                self.model.wrote_after_stop |= scene.stopped_at.is_some();
                self.wire.drain(..count);
                if self.wire.is_empty() {
                    self.model.wrote_together(scene.now, piece_start..self.position);
                }
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
            // The replies that have arrived can still be read.
            Err(_) => self.has_written_all = true,
        }
        true
    }

    /// Tells the model if the server's kernel has acknowledged everything that was written.
    pub(super) fn check_arrival(&mut self) {
        let is_written = self.wire.is_empty() && !self.tunnel.as_ref().is_some_and(Tunnel::is_handshaking);
        if is_written && self.stream.as_ref().is_some_and(|stream| unacknowledged_bytes(stream.as_fd()) == 0) {
            self.model.arrived_up_to(self.position);
        }
    }

    /// Moves the next piece of the script to `wire`. During a TLS handshake, the tunnel holds it back.
    fn fill_wire(&mut self, scene: &Scene<'_>, run: &mut Run) {
        let rest = &self.model.script.bytes[self.position..];
        let bytes =
            if self.writes_much && !run.one_in(3) { usize::MAX } else { draw_size(run, CONNECTION_RECEIVE_BYTES) };
        let mut piece = &rest[..bytes.min(rest.len())];
        self.position += piece.len();
        match &mut self.tunnel {
            None => self.wire.extend_from_slice(piece),
            Some(tunnel) => {
                while !piece.is_empty() {
                    let record;
                    (record, piece) = piece.split_at(draw_size(run, RECORD_BYTES_MAX).min(piece.len()));
                    reach_size(run, "TLS record", record.len());
                    tunnel.seal(record, &mut self.wire).expect("sealed");
                }
            }
        }
        self.model.sent_up_to(scene.now, self.position);

        if self.leaving == Leaving::DamagedRecord && !self.wire.is_empty() && run.one_in(3) {
            run.reach("client: damaged TLS record");
            *self.wire.last_mut().expect("not empty") ^= 1;
            self.model.has_misbehaved = true;
        }
    }

    /// Acts on the end of the script. Returns whether anything has changed.
    fn leave(&mut self, run: &mut Run) -> bool {
        let is_handshaking = self.tunnel.as_ref().is_some_and(Tunnel::is_handshaking);
        match (self.leaving, &mut self.tunnel) {
            (Leaving::UnfinishedHandshake, _) => run.reach("client: unfinished handshake"),
            _ if is_handshaking => return false,
            (Leaving::CloseNotify, Some(tunnel)) if !self.has_said_goodbye => {
                run.reach("client: close_notify");
                tunnel.close(&mut self.wire);
                self.has_said_goodbye = true;
                self.model.has_half_closed = true;
                return true;
            }
            (Leaving::HalfClose, _) => {
                run.reach("client: half-close");
                // It fails if the server has reset the connection.
                let _ = self.stream.as_ref().map(|stream| stream.shutdown(Shutdown::Write));
                self.model.has_half_closed = true;
            }
            (Leaving::CloseWithoutReading, _) => {
                run.reach("client: close without reading");
                self.stream = None;
                self.abort();
            }
            _ => {}
        }
        run.reach_if(self.reading == Reading::AfterWriting, "client: reads after it has written everything");
        self.has_written_all = true;
        true
    }

    /// Resets the connection. That also keeps its port from waiting for a minute in `TIME_WAIT`.
    pub(super) fn abort(&mut self) {
        if let Some(stream) = self.stream.take() {
            SockRef::from(&stream).set_linger(Some(Duration::ZERO)).expect("set");
        }
        self.model.has_misbehaved |= !self.model.has_ended;
        self.model.has_ended = true;
    }

    /// Reads once, if its habits allow that. Returns whether anything has changed.
    pub(super) fn read(&mut self, scene: &Scene<'_>, run: &mut Run) -> bool {
        let is_handshaking = self.tunnel.as_ref().is_some_and(Tunnel::is_handshaking);
        let bytes = match self.reading {
            _ if self.model.has_ended => return false,
            _ if is_handshaking => draw_size(run, RECORD_BYTES_MAX),
            Reading::AfterWriting if !self.has_written_all => return false,
            Reading::Late if !scene.is_finishing => return false,
            Reading::Slowly if !scene.is_finishing => draw_size(run, 256),
            _ => CONNECTION_RECEIVE_BYTES,
        };
        let Some(stream) = &mut self.stream else { return false };

        // A delayed acknowledgement would make the test wait in real time.
        SockRef::from(&*stream).set_tcp_quickack(true).expect("set");
        let mut received = vec![0; bytes];
        match stream.read(&mut received) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
            Ok(count @ 1..) => received.truncate(count),
            Ok(0) | Err(_) => {
                self.model.end(scene, run);
                // A connection pool does not notice the end, and leaves the server to stop lingering.
                if !run.one_in(3) {
                    self.abort();
                }
                return true;
            }
        }

        if let Some(tunnel) = &mut self.tunnel {
            let opened = tunnel.open(&std::mem::take(&mut received), &mut received, &mut self.wire);
            assert!(opened.is_ok() || self.model.has_misbehaved, "{opened:?}");
            self.has_written_all |= opened.is_err();
        }
        self.model.receive(&received, scene, run);
        true
    }
}
