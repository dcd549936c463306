//! The stores of a node: their real connections, gateways and mailboxes, and shards whose answers the test makes up.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use socket2::SockRef;

use super::script::{RequestName, count_of, request_of};
use super::shape::{DISTANT_MICROS, Shape};
use crate::gateway::{Gateway, GatewayConfig};
use crate::runtime::net::connection::{Connection, ConnectionPhase, Protocol};
use crate::runtime::net::tests::gateway_config;
use crate::runtime::net::{ClientTurn, Clients, MemoryAccount, RedisShared, Security, bind};
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::mailbox::{Mail, Mailbox, MeshMessage};
use crate::runtime::reactor::mesh::Mesh;
use crate::runtime::reactor::places::ClientPlaces;
use crate::runtime::tests::seeds::Run;
use crate::store::command::{Batch, CommandPart};
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult};
use crate::store::peer::handshake::PortSecurity;
use crate::types::ids::{Index, Micros, StoreId, UnixMillis};
use crate::types::limits::{CONNECTION_RECEIVE_BYTES, CONNECTION_REQUESTS_MAX, PARTIAL_FRAME_BYTES_COPIED};

/// For an open and for a secure port. Making certificates would take longer than a seed.
static SECURITY: LazyLock<[Arc<Security>; 2]> =
    LazyLock::new(|| [PortSecurity::Open, PortSecurity::Secure].map(Security::for_tests));

/// The increments that shards have applied.
pub(super) type Applied = BTreeSet<RequestName>;

pub(super) struct Node {
    /// Empty once the process has exited.
    pub(super) stores: Vec<Store>,
    pub(super) places: Arc<ClientPlaces>,
    account: Arc<MemoryAccount>,
}

pub(super) struct Store {
    pub(super) address: SocketAddr,
    pub(super) clients: Clients,
    pub(super) gateway: Gateway,
    pub(super) inbox: Rc<Inbox>,
    mailbox: Arc<Mailbox>,
    mesh: Mesh,
    /// Parts that wait for their shard.
    parts: Vec<PartRequest>,
    is_stopping: bool,
    /// Whether it has told the main thread that the process may exit. It says so only once.
    pub(super) has_drained: bool,
}

/// What a store is told in a turn.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    pub(super) now: Micros,
    pub(super) is_stopping: bool,
    pub(super) is_cut_off: bool,
    /// Whether the turn takes so long that it may end early.
    pub(super) is_slow: bool,
}

impl Node {
    pub(super) fn start(shape: &Shape) -> Node {
        let places = ClientPlaces::new(shape.stores);
        let (served, refused) = shape.few_places.unwrap_or((1_000, 1_000));
        places.resize(served, refused);
        let account = MemoryAccount::new(shape.little_memory.unwrap_or(1 << 30), shape.stores);
        let redis_shared = Arc::new(RedisShared::new(shape.stores.into()));
        let mailboxes: Vec<_> = (0..shape.stores).map(|_| Arc::new(Mailbox::new().expect("a descriptor"))).collect();
        let listeners = bind("--listen", ([127, 0, 0, 1], 0).into(), shape.stores, 0).expect("free ports");

        let stores = (0..).map(StoreId).zip(listeners).map(|(id, listener)| {
            // Accepted sockets inherit the buffers. One receive must be able to fill the store's decoder.
            let socket = SockRef::from(&listener);
            socket.set_send_buffer_size(shape.send_buffer_bytes).expect("set");
            socket.set_recv_buffer_size(3 * CONNECTION_RECEIVE_BYTES).expect("set");
            let address = listener.local_addr().expect("bound");

            let inbox = Rc::new(Inbox::new().expect("a descriptor"));
            let security = SECURITY[usize::from(shape.is_secure)].clone();
            let (places, account, redis_shared) = (places.clone(), account.clone(), redis_shared.clone());
            let mut clients = Clients::new(inbox.clone(), shape.limits, places, account, id, redis_shared, security);
            clients.set_capacity(shape.capacity);
            clients.set_round_trip(if shape.has_distant_clients { |_| DISTANT_MICROS } else { |_| 0 });
            clients.listen(listener).expect("room");
            Store {
                address,
                clients,
                gateway: crate::runtime::net::tests::start_gateway(
                    GatewayConfig { requires_login: shape.is_secure, ..gateway_config() },
                    Micros(0),
                ),
                inbox,
                mailbox: mailboxes[usize::from(id.0)].clone(),
                mesh: Mesh::new(id, mailboxes.clone()),
                parts: Vec::new(),
                is_stopping: false,
                has_drained: false,
            }
        });
        Node { stores: stores.collect(), places, account }
    }

    /// Checks what the stores share, between two turns.
    pub(super) fn assert_consistent(&self) {
        if !self.stores.is_empty() {
            let sum = |of: fn(&Clients) -> usize| self.stores.iter().map(|store| of(&store.clients)).sum();
            assert_eq!(self.account.totals(), (sum(Clients::published_bytes), sum(Clients::count)), "the account");
        }
    }

    /// Whether any connection still takes requests.
    pub(super) fn reads_requests(&self) -> bool {
        self.stores.iter().flat_map(|store| store.clients.connections()).any(|connection| !connection.is_ending())
    }

    /// Whether no connection, place or request is left. [`Clients::assert_consistent`] ties all counters to these.
    pub(super) fn is_at_rest(&self) -> bool {
        let is_empty = |store: &Store| store.clients.is_drained() && store.gateway.in_flight() == 0;
        self.places.taken() == 0 && self.stores.iter().all(is_empty)
    }
}

impl Store {
    /// Takes the same steps as a turn of the driver.
    pub(super) fn turn(&mut self, turn: Turn, shape: &Shape, run: &mut Run) {
        let Turn { now, .. } = turn;
        self.inbox.wait(Duration::ZERO);
        if turn.is_stopping && !std::mem::replace(&mut self.is_stopping, true) {
            self.clients.stop(now);
        }
        self.take_mail(now, run);

        let clock = &|| now.plus(if turn.is_slow { 1_000 } else { 0 });
        let (gateway, mesh) = (&mut self.gateway, &mut self.mesh);
        let in_a_hurry = self.clients.visit_ready(ClientTurn { now, clock, gateway, mesh, accept_peers: &mut |_| {} });
        if shape.has_request_timeouts {
            self.gateway.tick(now);
        }
        self.clients.check_contact(now, || (!turn.is_cut_off).then_some(now), &mut self.gateway);
        self.clients.run_timers(now, &mut self.gateway);

        let mut output = self.gateway.take_output();
        self.parts.extend(output.parts.drain(..).map(|(_, part)| part));
        self.clients.queue(now, &output);
        self.mesh.flush();
        self.clients.flush(now, in_a_hurry, &mut self.gateway);

        self.clients.assert_consistent();
        self.count_paths(shape, run);
        self.has_drained |= self.is_stopping && self.gateway.in_flight() == 0 && self.clients.is_drained();
    }

    fn take_mail(&mut self, now: Micros, run: &mut Run) {
        let mut mail = Mail::default();
        self.mailbox.take(&mut mail);
        for (_, message) in mail.messages {
            let MeshMessage::RedisClient(socket, received) = message else { continue };
            run.reach(if socket.tunnel.is_some() { "handover: TLS" } else { "handover: plain" });
            run.reach(match received.len() {
                bytes if bytes <= PARTIAL_FRAME_BYTES_COPIED => "handover: a small buffer",
                bytes if bytes <= CONNECTION_RECEIVE_BYTES => "handover: a large buffer",
                _ => "handover: more than one receive",
            });
            run.reach_if(self.is_stopping, "handover: to a stopping store");
            self.clients.admit_redis(now, *socket, &received, &mut self.gateway);
        }
    }

    fn count_paths(&self, shape: &Shape, run: &mut Run) {
        for connection in self.clients.connections() {
            let has_replies = connection.reply_bytes() > 0;
            run.reach_if(has_replies, "state: replies wait for a slow reader");
            let is_closing = connection.state == ConnectionPhase::Closing;
            run.reach_if(has_replies && is_closing, "state: closing while replies wait");
            if connection.throttled && !connection.has_room() {
                run.reach(limit_reached_by(connection));
            }
            run.reach_if(connection.room_wait.is_some(), "memory: a request waits for room");
            run.reach_if(connection.granted_bytes > 0, "memory: a request has got room");
            run.reach_if(connection.owes_refusals(), "memory: commands are shed");
            if connection.is_refused {
                let is_store_full = self.clients.count() > shape.limits.connections;
                run.reach(if is_store_full {
                    "limit: connections of a store"
                } else {
                    "limit: connections of the node"
                });
            }
        }
        let lingering = self.clients.lingering_count();
        run.reach_if(lingering > 0 && self.is_stopping, "state: lingering during a stop");
        run.reach_if(self.clients.has_evicted_lingering(), "limit: lingering connections");
    }

    /// Lets the shards answer the parts that `is_due` selects. Returns whether there was one.
    pub(super) fn answer(&mut self, applied: &mut Applied, mut is_due: impl FnMut() -> bool) -> bool {
        let before = self.parts.len();
        for PartRequest { ticket, shard, body, .. } in self.parts.extract_if(.., |_| is_due()) {
            self.gateway.on_reply(PartReply { ticket, shard, body: result_of(&body, applied) });
        }
        self.parts.len() < before
    }
}

fn limit_reached_by(connection: &Connection) -> &'static str {
    match connection.protocol {
        _ if connection.waiting >= CONNECTION_REQUESTS_MAX => "limit: requests in flight",
        _ if connection.waiting_bytes >= connection.waiting_bytes_max => "limit: bytes in flight",
        _ if connection.queue_bytes() >= connection.share_bytes => "memory: replies exceed the share",
        _ if connection.awaits_login => "limit: replies before the login",
        Protocol::Redis(_) => "limit: replies of a Redis client",
        _ => "limit: replies of a native client",
    }
}

/// What a shard answers.
fn result_of(body: &PartBody, applied: &mut Applied) -> PartResult {
    match body {
        PartBody::Get { keys, .. } => PartResult::Counts {
            index: Index(1),
            age_micros: 0,
            counts: keys.iter().map(|key| request_of(key).map(count_of)).collect(),
            deadlines: Vec::new(),
            time: UnixMillis(0),
        },
        PartBody::Increment { encoded, .. } => {
            let mut batch = Batch::of_part(encoded);
            let Ok(Some(CommandPart::Increments { count, .. })) = batch.next_part() else { panic!("no increments") };
            let apply = |_| {
                let request = request_of(batch.next_increment(0).expect("intact").key).expect("a key of a script");
                assert!(applied.insert(request), "request {request:?} is applied twice");
                count_of(request)
            };
            let values = (0..count).map(apply).collect();
            PartResult::Incremented { index: Index(1), first_position: 0, refused: Vec::new(), values, limit: None }
        }
        other => panic!("no script asks for {other:?}"),
    }
}
