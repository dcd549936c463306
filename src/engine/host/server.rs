//! A server inside the process of a test or an example, for clients with real sockets. It runs the real gateway and
//! store, with the disk in memory. Between socket and gateway it injects faults: it breaks connections, holds replies
//! back, and refuses requests.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a server with a thread and sockets")]

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Instant, SystemTime};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::SECRET;
use super::cluster::{ClusterHost, SESSION_AGE_MICROS, STEP_MICROS_MAX};
use crate::gateway::ConnectionId;
use dkc_types::clock::WallClock;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, SessionEpoch, SessionId, ShardId, UnixSeconds};
use dkc_types::limits::{CLOCK_SKEW_MICROS_MAX, CONNECTION_RECEIVE_BYTES, REQUEST_BYTES_MAX};
use dkc_types::operator::OperatorKey;
use dkc_types::session::Credentials;
use dkc_wire::calls::AnyControl;
use dkc_wire::client::{Encoder, Request, ScanRequest, decode_request};
use dkc_wire::frame::{Decoder, Frame, FrameKind};

/// The server looks at its timers and at the commands of the test this often.
const TICK: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };

/// What a test wants done on the server's thread.
type Command = Box<dyn FnOnce(&mut EventLoop) + Send>;

/// A running server, or a cluster of several. It stops when this is dropped. If its thread has panicked, so does the
/// drop.
#[derive(Debug)]
pub struct Server {
    endpoints: Vec<String>,
    commands: Sender<Command>,
}

impl Server {
    /// Starts a server with one shard on a free port of loopback.
    #[must_use]
    pub fn start() -> Server {
        Server::start_cluster(1, 1)
    }

    /// Starts a server that breaks the connection at every increment request whose number is a multiple of
    /// `break_every`: in turns after and before it applies the request.
    #[must_use]
    pub fn start_breaking(break_every: u64) -> Server {
        let server = Server::start();
        server.run(move |server| server.faults.break_every = break_every);
        server
    }

    /// Starts a cluster. With three nodes or more, each shard has three replicas.
    ///
    /// # Panics
    /// If there is no free port.
    #[must_use]
    pub fn start_cluster(nodes: usize, shards: u32) -> Server {
        let listeners: Vec<_> = (0..nodes).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")).collect();
        let endpoints: Vec<_> = listeners.iter().map(|port| port.local_addr().expect("bound").to_string()).collect();
        let ((commands, received), addresses) = (channel(), endpoints.clone());
        std::thread::spawn(move || EventLoop::new(listeners, &addresses, shards).run(&received));
        let server = Server { endpoints, commands };
        server.run(|_| ());
        server
    }

    /// The address of the first node (`host:port`).
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.endpoints[0].clone()
    }

    /// The addresses of all nodes, in the order of their numbers.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// The operator's key.
    #[must_use]
    pub fn operator_key(&self) -> OperatorKey {
        SECRET.operator_key()
    }

    /// The credentials that the first client of a session has got.
    #[must_use]
    pub fn credentials_of(&self, session: SessionId) -> Credentials {
        let epoch = SessionEpoch(1);
        Credentials { session, epoch, token: SECRET.token(session, epoch) }
    }

    /// Holds the replies to increments back while `hold` is true. The increments are applied meanwhile.
    pub fn hold_answers(&self, hold: bool) {
        self.run(move |server| server.faults.held = hold.then_some((FrameKind::Increment, 0)));
    }

    /// Sends `replies` more replies to requests of this kind, and holds all later ones back. Releases those that were
    /// held so far.
    pub fn hold_answers_after(&self, kind: FrameKind, replies: u64) {
        self.run(move |server| {
            server.connections.values_mut().for_each(|connection| connection.unsent.append(&mut connection.held));
            server.faults.held = Some((kind, replies));
        });
    }

    /// Whether it is holding a reply back.
    ///
    /// # Panics
    /// If the server has stopped.
    #[must_use]
    pub fn has_held_answers(&self) -> bool {
        let (sender, receiver) = channel();
        self.run(move |server| {
            sender.send(server.connections.values().any(|one| !one.held.is_empty())).expect("the test waits");
        });
        receiver.recv().expect("the server runs")
    }

    /// Serves `requests` more requests of this kind, and splits all shards before the next one.
    pub fn split_after(&self, kind: FrameKind, requests: u64) {
        self.run(move |server| server.faults.split_after = Some((kind, requests)));
    }

    /// How many increments all requests so far have had.
    ///
    /// # Panics
    /// If the server has stopped.
    #[must_use]
    pub fn increments_received(&self) -> usize {
        let (sender, receiver) = channel();
        self.run(move |server| sender.send(server.faults.keys).expect("the test waits"));
        receiver.recv().expect("the server runs")
    }

    /// The number of shards after the splits of [`Server::split_after`].
    ///
    /// # Panics
    /// If the server has stopped.
    #[must_use]
    pub fn shards(&self) -> usize {
        let (sender, receiver) = channel();
        self.run(move |server| sender.send(server.cluster.map.shards().len()).expect("the test waits"));
        receiver.recv().expect("the server runs")
    }

    /// Refuses the next `count` requests that continue a scan, finalize an upgrade, or restore event ids.
    pub fn refuse_next(&self, count: usize, code: ErrorCode) {
        self.run(move |server| server.faults.refusals = vec![code; count]);
    }

    /// Refuses increments as if memory was full, once it has received `requests` requests with increments. `None` frees
    /// the memory.
    pub fn fill_memory_after(&self, requests: Option<u64>) {
        self.run(move |server| server.faults.full_after = requests);
    }

    /// From now on one shard refuses increments, as if its disk was full.
    pub fn fill_disk_of(&self, shard: ShardId) {
        self.run(move |server| server.cluster.refusing = Some((shard, ErrorCode::DiskFull)));
    }

    /// Stops all timers while `stop` is true, so that the controller moves nothing. Requests are still served.
    pub fn stop_timers(&self, stop: bool) {
        self.run(move |server| server.faults.are_timers_stopped = stop);
    }

    /// Sets the clock, and waits until all nodes use it. Until then it has the time of the system.
    pub fn set_time(&self, time: UnixSeconds) {
        self.run(move |EventLoop { cluster, .. }| {
            let clock = WallClock::showing(cluster.now, time.0 * 1_000_000);
            cluster.wall_clock = Some(clock);
            cluster.advance(STEP_MICROS_MAX);
            // A node can get the old time from a peer that has not read its clock yet. A later poll corrects that.
            let is_set = |used: WallClock| used.micros_ahead_of(clock).unsigned_abs() <= CLOCK_SKEW_MICROS_MAX;
            cluster.run_until(|cluster| cluster.stores().all(|(_, store)| store.clock().is_some_and(is_set)));
        });
    }

    /// Lets time pass, in steps so that background work runs.
    pub fn pass(&self, seconds: u64) {
        self.run(move |EventLoop { cluster, .. }| (0..seconds).for_each(|_| cluster.advance(1_000_000)));
    }

    /// Lets so much time pass that all open sessions expire.
    pub fn expire_sessions(&self) {
        self.run(|server| server.cluster.advance(2 * SESSION_AGE_MICROS));
    }

    /// Runs a command on the server's thread, and waits for it.
    fn run(&self, command: impl FnOnce(&mut EventLoop) + Send + 'static) {
        let (done, is_done) = channel();
        let command = move |server: &mut EventLoop| {
            command(server);
            done.send(()).expect("the test waits");
        };
        self.commands.send(Box::new(command)).expect("the server runs");
        is_done.recv().expect("the server runs");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // A client that was meant to get an error cannot tell that from a crash.
        if !std::thread::panicking() {
            self.run(|_| ());
        }
    }
}

/// The faults that a test has asked for.
#[derive(Default)]
struct Faults {
    /// Requests with increments or operations so far.
    increments: u64,
    /// The keys of the requests with increments.
    keys: usize,
    /// 0: never.
    break_every: u64,
    full_after: Option<u64>,
    refusals: Vec<ErrorCode>,
    /// Replies to requests of this kind are held back, after this many more.
    held: Option<(FrameKind, u64)>,
    /// All shards are split after this many more requests of this kind.
    split_after: Option<(FrameKind, u64)>,
    are_timers_stopped: bool,
}

/// What happens to a request.
enum Treatment {
    Serve,
    Refuse(ErrorCode),
    Break { is_applied: bool },
}

impl Faults {
    fn treat(&mut self, frame: Frame<'_>) -> Treatment {
        match decode_request(frame.kind, frame.payload) {
            Ok(request @ (Request::Increment(_) | Request::Operate(_))) => {
                self.increments += 1;
                if let Request::Increment(request) = request {
                    self.keys += request.deltas().len();
                }
                if self.increments.is_multiple_of(self.break_every) {
                    Treatment::Break { is_applied: self.increments / self.break_every % 2 == 1 }
                } else if self.full_after.is_some_and(|requests| self.increments > requests) {
                    Treatment::Refuse(ErrorCode::MemoryFull)
                } else {
                    Treatment::Serve
                }
            }
            Ok(
                Request::Scan { request: ScanRequest { piece: 1.., .. }, .. }
                | Request::Finalize { .. }
                | Request::Call(AnyControl::RestoreEventIds(_)),
            ) => self.refusals.pop().map_or(Treatment::Serve, Treatment::Refuse),
            _ => Treatment::Serve,
        }
    }

    /// Whether to split all shards before a request of this kind.
    fn splits_before(&mut self, kind: u8) -> bool {
        let Some((wanted, left)) = self.split_after.take_if(|(wanted, _)| *wanted as u8 == kind) else { return false };
        self.split_after = left.checked_sub(1).map(|left| (wanted, left));
        left == 0
    }

    /// Whether to hold back the reply to a request of this kind.
    fn holds_reply(&mut self, kind: u8) -> bool {
        let Some((_, to_send)) = self.held.as_mut().filter(|(held, _)| *held as u8 == kind) else { return false };
        std::mem::replace(to_send, to_send.saturating_sub(1)) == 0
    }
}

/// The connection of a client.
struct Connection {
    node: usize,
    stream: TcpStream,
    decoder: Decoder,
    unsent: Vec<u8>,
    held: Vec<u8>,
    /// It takes no more requests and no more replies, and is closed once `unsent` is sent.
    is_closing: bool,
}

/// The thread of a server.
struct EventLoop {
    cluster: ClusterHost,
    faults: Faults,
    listeners: Vec<TcpListener>,
    connections: BTreeMap<ConnectionId, Connection>,
    last_connection: u64,
}

impl EventLoop {
    fn new(listeners: Vec<TcpListener>, addresses: &[String], shards: u32) -> EventLoop {
        listeners.iter().for_each(|listener| listener.set_nonblocking(true).expect("a socket"));
        let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let wall_clock = WallClock::showing(Micros(0), since_1970.as_micros() as u64);
        let cluster = ClusterHost::found(addresses, shards, wall_clock, |config| config);
        EventLoop { cluster, faults: Faults::default(), listeners, connections: BTreeMap::new(), last_connection: 0 }
    }

    fn run(mut self, commands: &Receiver<Command>) {
        let mut last_turn = Instant::now();
        loop {
            match commands.try_recv() {
                Ok(command) => command(&mut self),
                Err(TryRecvError::Empty) => self.wait(),
                Err(TryRecvError::Disconnected) => return,
            }
            // If the thread gets no processor for a while, the time of the cluster stands still.
            let passed = std::mem::replace(&mut last_turn, Instant::now()).elapsed().as_micros() as u64;
            self.cluster.step_by(if self.faults.are_timers_stopped { 0 } else { passed.min(STEP_MICROS_MAX) });
            self.accept();
            self.connections.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.receive(id));
            self.take_replies();
            self.send();
        }
    }

    fn wait(&self) {
        let mut events: Vec<_> = self.listeners.iter().map(|listener| PollFd::new(listener, PollFlags::IN)).collect();
        for Connection { stream, unsent, .. } in self.connections.values() {
            events.push(PollFd::new(stream, if unsent.is_empty() { PollFlags::IN } else { PollFlags::OUT }));
        }
        // After a signal the loop comes back.
        let _ = poll(&mut events, Some(&TICK));
    }

    fn accept(&mut self) {
        for (node, listener) in self.listeners.iter().enumerate() {
            while let Ok((stream, _)) = listener.accept() {
                stream.set_nonblocking(true).and_then(|()| stream.set_nodelay(true)).expect("a socket");
                let (decoder, unsent, held) = (Decoder::new(REQUEST_BYTES_MAX), Vec::new(), Vec::new());
                self.last_connection += 1;
                let connection = Connection { node, stream, decoder, unsent, held, is_closing: false };
                self.connections.insert(ConnectionId(self.last_connection), connection);
            }
        }
    }

    /// Reads from a connection, and serves its requests one after another.
    fn receive(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match connection.stream.read(connection.decoder.space(CONNECTION_RECEIVE_BYTES)) {
            Ok(count @ 1..) => connection.decoder.filled(count),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => connection.is_closing = true,
        }
        while let Some(connection) = self.connections.get_mut(&id).filter(|connection| !connection.is_closing) {
            let Some(frame) = connection.decoder.next_frame().expect("the client sends frames") else { return };
            if self.faults.splits_before(frame.kind) {
                self.cluster.split_all();
            }
            let treatment = self.faults.treat(frame);
            if let Treatment::Serve | Treatment::Break { is_applied: true } = treatment {
                self.cluster.request(connection.node, id, frame);
            }
            match treatment {
                Treatment::Serve => {}
                Treatment::Refuse(code) => {
                    Encoder::new().error(&mut connection.unsent, frame.request_id, code, code.advice());
                }
                Treatment::Break { .. } => connection.is_closing = true,
            }
            self.cluster.settle();
            self.take_replies();
        }
    }

    fn take_replies(&mut self) {
        for (frame, bytes) in self.cluster.frames.drain(..) {
            if let Some(connection) = self.connections.get_mut(&frame.connection).filter(|open| !open.is_closing) {
                let is_held = self.faults.holds_reply(frame.asked.kind);
                if is_held { &mut connection.held } else { &mut connection.unsent }.extend(bytes);
                connection.is_closing = frame.close;
            }
        }
    }

    fn send(&mut self) {
        self.connections.retain(|id, connection| {
            if self.faults.held.is_none() {
                connection.unsent.append(&mut connection.held);
            }
            let is_open = match connection.stream.write(&connection.unsent) {
                Ok(count) => {
                    connection.unsent.drain(..count);
                    !(connection.is_closing && connection.unsent.is_empty())
                }
                Err(error) => error.kind() == ErrorKind::WouldBlock,
            };
            if !is_open {
                self.cluster.hosts[connection.node].gateway.disconnect(*id);
            }
            is_open
        });
    }
}
