//! The gateway of a store: splits each client request into one part for each shard that it touches, and merges the
//! shards' answers into one reply. It keeps no counts and decides nothing about them.
//!
//! A `Get` takes these steps. Other requests differ only in their type, which has a file in `requests`. The type of a
//! TopK is in `top`, and that of reads by rank or prefix in `rows`.
//!
//! | step | function | file |
//! |---|---|---|
//! | decode | [`Gateway::request`] | `intake` |
//! | check rights and limits | `Gateway::dispatch`, `Gateway::check_admission` | `intake` |
//! | take a slot, with a timeout | `Gateway::start` | `intake` |
//! | split the keys, send the parts | `RequestState::start`, `PendingGet::start` | `requests`, `requests/get` |
//! | hand the parts to the runtime | [`Gateway::take_output`] | here |
//! | find the request of an answer | [`Gateway::on_reply`] | `progress` |
//! | send a returned part again | `Gateway::follow_redirect` | `redirects` |
//! | put the counts in order | `RequestState::merge`, `PendingGet::merge` | `requests`, `requests/get` |
//! | wait for a turn with room for the reply | `Gateway::finish` | `pacing` |
//! | free the slot, reply | `Gateway::reply`, `PendingGet::reply` | `progress`, `requests/get` |
//!
//! [`Gateway`] orders these steps. The state belongs to its components, which never call it:
//!
//! | component | owns |
//! |---|---|
//! | `view` | configuration, cluster state, namespaces, the cluster's clock |
//! | `access` | logins and the audit trail |
//! | `connections` | client connections and their outgoing replies |
//! | `fair_shares` | the shares by which `classes` tells light requests from bulk |
//! | `hot_keys` | a sample of the requested keys, while an admin asks for it |
//! | `hung` | the shards whose parts are refused at once for Redis clients |
//! | `in_flight` | slots, timeouts, the byte budget, parked requests |
//! | `neighbours` | messages to the node's other gateways, and which of them forwards a part |
//! | `routing` | probable leaders, lost shards and outgoing parts |
//! | `timers` | scheduled retries |
//! | `top` | TopK rounds, which several requests share |
//! | `user_load` | the requests, keys and refusals of each user |

mod access;
mod classes;
mod connections;
mod fair_shares;
mod hot_keys;
mod hung;
mod in_flight;
mod intake;
mod local_calls;
mod metering;
mod namespaces;
mod neighbours;
mod output;
mod pacing;
mod progress;
mod redirects;
mod requests;
pub mod routing;
mod rows;
#[cfg(test)]
mod tests;
mod timers;
mod timing;
mod top;
mod user_load;
mod view;
mod wait;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use crate::sessions::token::SessionSecret;
use crate::store::Store;
use crate::store::output::Broadcast;
use crate::store::part::Ticket;
use access::AccessControl;
pub use access::login::ClientOrigin;
use access::login::{Identity, Login};
pub use access::{audit, login};
use connections::{Connections, ReplyContext, Responder};
use dkc_cluster::FoundingMap;
use dkc_cluster::latest::LatestState;
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::calendar::Calendar;
use dkc_types::clock::WallClock;
use dkc_types::disk_io::DiskIo;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{ClusterId, FormatLevel, Micros, NodeId, ShardId, StoreId};
use dkc_types::limits::{REQUEST_BYTES_MAX, REQUEST_WAIT_MICROS_MAX};
use dkc_types::load::Load;
use dkc_types::location::{StoreAddress, StoreLocation};
use dkc_types::namespace::Namespace;
use dkc_types::user::{LoginError, Right, Token};
use hot_keys::KeySampler;
use hung::HungShards;
use in_flight::InFlight;
pub use in_flight::parked::ReadRoom;
pub use metering::MeteringCounts;
pub use neighbours::{GatewayMessage, Sharing};
pub use output::{Admission, GatewayOutput, ReplyFrame, RequestInfo, Unencoded};
use pacing::OwedReply;
use requests::RequestState;
use requests::scan::ScanTracker;
use routing::Router;
use routing::losses::Losses;
use routing::routes::Routes;
use timers::{Timers, earlier};
pub use timing::GatewayTiming;
use top::rounds::TopRounds;
use user_load::LoadMeter;
pub use user_load::{CONSOLE_CLIENT_NAME, NodeLoad};
use view::GatewayView;
pub use wait::Wait;

/// Configuration of a gateway.
#[derive(Clone, Debug)]
pub struct GatewayConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// The store this gateway belongs to.
    pub store: StoreId,
    /// The founding map. The gateway learns of splits by itself.
    pub founding_map: Arc<FoundingMap>,
    /// Addresses at which clients reach the stores of the cluster.
    pub addresses: Vec<StoreAddress>,
    /// Key with which session tokens are computed.
    pub session_secret: SessionSecret,
    /// The secrets whose operator's key and invitations are accepted: the signing secret, and during a rotation
    /// another.
    pub operator_secrets: Vec<SessionSecret>,
    /// Whether the client port is secure, so that clients have to log in.
    pub requires_login: bool,
    /// Age at which sessions expire. Clients are told it when they open one.
    pub session_age_micros: u64,
    /// A TopK first asks each shard for its even share of the keys, and for a margin of this many standard deviations.
    /// The windows of a range have the same margin.
    /// It is [`TOP_FIRST_MARGIN`](dkc_types::limits::TOP_FIRST_MARGIN) except in simulations.
    pub top_margin: usize,
    /// The format level that the cluster was founded with.
    pub level: FormatLevel,
    /// Generation of the first tickets, drawn at random when the process starts: other nodes may still answer requests
    /// of the process before.
    pub first_generation: u64,
}

/// Identifies a client connection within its store. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// Stands for the store itself, when it checks whether it reaches any shard.
    pub const PROBE: ConnectionId = ConnectionId(u64::MAX);
    /// Stands for another gateway of the node, which has passed a TopK round. It gets no frames.
    const PASSED_ROUND: ConnectionId = ConnectionId(u64::MAX - 1);
}

/// The gateway of one store.
pub struct Gateway {
    /// The node's disk back end, for its status. A simulated node has none.
    pub disk_io: Option<DiskIo>,
    /// The time zones that the runtime has to read. `None` if it reads none, as in a simulated node.
    pub zone_reads: Option<Vec<(Ticket, String)>>,
    /// Shared with the stores of the node.
    latest: Arc<LatestState>,
    started: Micros,
    now: Micros,
    /// Until when this core counts as one with light clients.
    light_until: Micros,
    timing: GatewayTiming,
    view: GatewayView,
    access: AccessControl,
    connections: Connections,
    in_flight: InFlight,
    router: Router,
    losses: Losses,
    hung: HungShards,
    owed_replies: VecDeque<OwedReply>,
    timers: Timers,
    top_rounds: TopRounds,
    scans: ScanTracker,
    sampler: KeySampler,
    /// Empty buffers for the next output.
    spare_output: GatewayOutput,
}

impl Gateway {
    /// A gateway without connections.
    #[must_use]
    pub fn new(config: GatewayConfig, now: Micros) -> Gateway {
        let here = StoreLocation { node: config.node, store: config.store };
        let all_stores = config.addresses.iter().map(|at| StoreLocation { node: at.node, store: at.store }).collect();
        Gateway {
            disk_io: None,
            zone_reads: None,
            latest: Arc::default(),
            started: now,
            now,
            light_until: Micros(0),
            timing: GatewayTiming::default(),
            access: AccessControl::default(),
            connections: Connections::new(),
            in_flight: InFlight::new(here, config.first_generation),
            router: Router::new(Routes::new(&config.founding_map, all_stores, here)),
            losses: Losses::default(),
            hung: HungShards::default(),
            owed_replies: VecDeque::new(),
            timers: Timers::default(),
            top_rounds: TopRounds::new(config.top_margin),
            scans: ScanTracker::default(),
            sampler: KeySampler::new(Arc::default(), config.first_generation),
            spare_output: GatewayOutput::default(),
            view: GatewayView::new(config),
        }
    }

    /// Runs the timers that are due, and replies to requests that have timed out.
    pub fn tick(&mut self, now: Micros) {
        self.now = self.now.max(now);
        while let Some(unparked) = self.in_flight.unpark_for_clock(self.now, self.view.clock.is_some()) {
            self.resume(unparked);
        }
        self.router.send_due_lookup(self.now);
        while let Some(timer) = self.timers.pop_due(now) {
            self.run_timer(timer);
        }
        while let Some(ticket) = self.in_flight.pop_timed_out(now) {
            self.time_out(ticket);
        }
        if self.hung.deadline(self.in_flight.next_timeout()).is_some_and(|due| due <= self.now) {
            self.check_hung_shards();
        }
    }

    /// Whether a request has been in flight for a second, which is over a third of the time that a Redis client has.
    pub fn is_behind(&mut self, now: Micros) -> bool {
        const BEHIND_MICROS: u64 = 1_000_000;
        self.in_flight
            .next_timeout()
            .is_some_and(|timeout| timeout.plus(BEHIND_MICROS) <= now.plus(REQUEST_WAIT_MICROS_MAX))
    }

    /// Everything to be done since the last call.
    pub fn take_output(&mut self) -> GatewayOutput {
        if !self.owed_replies.is_empty() {
            self.make_owed_replies();
        }
        // The replies since the last call may have made room.
        if self.in_flight.awaits_room() {
            self.resume_with_room();
        }
        // Every open round has a deadline.
        if self.top_rounds.deadline().is_some() {
            self.top_rounds.begin_due(self.now, &mut self.in_flight, &mut self.router);
        }

        if self.hung.has_suspects() {
            self.refuse_for_hung_shards();
        }

        let mut output = mem::take(&mut self.spare_output);
        self.router.swap_parts(&mut output.parts);
        self.set_classes(&mut output.parts);
        self.router.neighbours.take_messages(&mut output.parts, &mut output.messages);
        self.connections.swap_replies(&mut output);
        self.access.swap_events(&mut output.audit);

        let timeout = self.in_flight.next_timeout();
        let queues = self.in_flight.deadline(self.now, self.view.clock.is_some());
        let requests = match self.owed_replies.is_empty() {
            true => earlier(earlier(timeout, queues), self.hung.deadline(timeout)),
            false => Some(self.now),
        };
        let retries = earlier(self.timers.deadline(), self.router.deadline());
        output.deadline = earlier(requests, earlier(retries, self.top_rounds.deadline()));
        output
    }

    /// Takes back the buffers of an output, to reuse them.
    pub fn recycle(&mut self, mut output: GatewayOutput) {
        output.parts.clear();
        output.messages.clear();
        output.bytes.clear();
        output.bytes.shrink_to(REQUEST_BYTES_MAX);
        output.unencoded.clear();
        output.frames.clear();
        output.audit.clear();
        self.spare_output = output;
    }

    /// Sets the measured latencies. The gateway's waits follow them.
    #[inline]
    pub fn set_timing(&mut self, timing: GatewayTiming) {
        self.timing = timing;
        self.router.routes.transit_micros = self.timing.transit_micros();
    }

    /// Sets what the node's memory account has left for large replies.
    #[inline]
    pub fn set_read_room(&mut self, room: ReadRoom) {
        self.in_flight.read_room = room;
    }

    /// What the requests in flight have reserved, with their largest replies.
    #[inline]
    #[must_use]
    pub fn reserved_bytes(&self) -> usize {
        self.in_flight.reserved_bytes()
    }

    /// Whether reads wait for memory.
    #[inline]
    #[must_use]
    pub fn awaits_memory(&self) -> bool {
        self.in_flight.awaits_memory()
    }

    /// Whether the next [`Gateway::take_output`] would start one of them.
    #[must_use]
    pub fn has_room_for_waiting_read(&self) -> bool {
        self.in_flight.has_room_for_waiting_top()
    }

    /// Sets what this gateway shares with the others of its node.
    pub fn set_sharing(&mut self, sharing: Sharing) {
        self.router.neighbours.sharing = sharing;
    }

    /// Counts the load of users, and samples keys, together with the other gateways of the node. Call it before the
    /// first request.
    pub fn share_load(&mut self, node: Arc<NodeLoad>) {
        self.sampler = KeySampler::new(Arc::clone(&node.sampling), self.view.config.first_generation);
        self.connections.meter = LoadMeter::new(node);
    }

    /// Lets this gateway and the store on its core share `latest` with the other cores of the node. Call it before the
    /// first turn.
    pub fn share_latest_state(&mut self, store: &mut Store, latest: Arc<LatestState>) {
        store.share_latest_state(Arc::clone(&latest));
        self.latest = latest;
    }

    /// Adds what a Redis session has counted to the present user of its connection.
    #[inline]
    pub fn add_load(&mut self, connection: ConnectionId, load: Load) {
        *self.connections.meter.of_open(connection) += load;
    }

    /// Lets the node's totals follow this gateway's counts. Call it in each turn.
    #[inline]
    pub fn publish_load_if_due(&mut self, now: Micros) {
        self.connections.meter.publish_if_due(now);
    }

    /// The load of the node's users, with all that this gateway has counted so far.
    pub fn publish_load(&mut self) -> &NodeLoad {
        self.connections.meter.publish()
    }

    /// Sets the cluster's clock. `None` while the store does not know it.
    pub fn set_clock(&mut self, clock: Option<WallClock>) {
        self.view.clock = clock;
    }

    /// This store was stalled. Answers that arrived meanwhile are still unread, so no request times out before `until`.
    pub fn extend_timeouts(&mut self, until: Micros) {
        self.in_flight.extend_timeouts(until);
    }

    /// Hands a broadcast within the node to this gateway, and to the store on its core.
    pub fn deliver(&mut self, now: Micros, store: &mut Store, broadcast: Broadcast) {
        match &broadcast {
            Broadcast::Cluster(state) => self.cluster_changed(state),
            Broadcast::Leader(shard, leader) => self.leader_changed(*shard, *leader),
            Broadcast::UsersSaved(_)
            | Broadcast::SessionsExpired(_)
            | Broadcast::SessionsEnded(_)
            | Broadcast::TimeAccepted
            | Broadcast::DiskFull => {}
        }
        if let Some(input) = broadcast.into_input() {
            store.step(now, input);
        }
    }

    /// The nodes of the cluster have changed. Clients learn it with their next reply. An empty state changes nothing:
    /// then only the configured nodes are known.
    pub fn cluster_changed(&mut self, state: &Arc<ClusterState>) {
        let Some(before) = self.view.learn(state) else { return };
        if before.is_empty() || before.users().revision() != state.users().revision() {
            self.review_logins();
            self.connections.meter.forget_dropped(state.users());
        }

        let routes = &mut self.router.routes;
        if state.splits().len() > before.splits().len() {
            routes.add_splits(state.splits().keys().copied());
        }
        routes.all_stores = state.stores();
        self.router.neighbours.learn_stores(&routes.all_stores);
        routes.has_lookups = !mutant!("moved-shards-searched");
        routes.changes += u64::from(self.view.update_addresses());
    }

    /// Lets open connections follow a change of the users.
    fn review_logins(&mut self) {
        let access::ReviewedLogins { mut revoked, moved } = self.access.review_logins(&self.view.state);

        // A Redis connection selects its namespace when it logs in. Libraries connect again by themselves.
        for connection in moved {
            if self.connections.get(connection).is_some_and(|state| state.is_translated) {
                let text = "the user of this connection has another home namespace";
                self.frame_error(connection, Some(0), ErrorCode::Unauthenticated, text);
            }
        }

        if revoked.is_empty() {
            return;
        }
        // An admin may drop its own user, and has to learn whether that has reached all nodes.
        for pending in self.in_flight.iter_mut().filter(|pending| matches!(pending.state, RequestState::Users(_))) {
            revoked.remove(&pending.context.connection);
        }
        let text = "the user of this connection was dropped";
        for connection in revoked {
            self.frame_error(connection, Some(0), ErrorCode::Unauthenticated, text);
        }
    }

    /// Notes where a connection comes from. It may be called again when more is known.
    pub fn connect(&mut self, connection: ConnectionId, origin: ClientOrigin) {
        self.access.connect(connection, origin);
    }

    /// A connection has ended. Its requests go on; the runtime drops their replies.
    pub fn disconnect(&mut self, connection: ConnectionId) {
        self.access.disconnect(connection, self.connections.is_waiting(connection));
        self.connections.remove(connection);
        self.scans.cancel_all(&mut self.router, connection);
    }

    /// Logs in a client of the Redis protocol, which has sent `Hello` before. `name` is the user that it claims to be,
    /// if any. `token` is `None` if its password is not even a token. After an error the previous login stays.
    ///
    /// # Errors
    /// The token is wrong or belongs to another user, or this node cannot tell yet.
    pub fn log_in(
        &mut self,
        connection: ConnectionId,
        name: Option<&[u8]>,
        token: Option<Token>,
    ) -> Result<(), LoginError> {
        let user =
            token.ok_or(LoginError::Wrong).and_then(|token| self.authenticate(token)).and_then(|user| match name {
                Some(name) if name != user.name.as_bytes() => Err(LoginError::Wrong),
                // Redis libraries do not repeat a command, but they do connect again.
                _ if user.is_provisional => Err(LoginError::NotYetKnown),
                _ => Ok(user),
            });
        self.set_user(connection, user)?;
        self.connections.open(connection);
        Ok(())
    }

    /// Takes the result of an attempt to log in. After an error the previous login stays.
    fn set_user(&mut self, connection: ConnectionId, user: Result<Identity, LoginError>) -> Result<(), LoginError> {
        if let Ok(user) = &user {
            self.connections.meter.log_in(connection, user);
        }
        self.access.log_in(self.now, connection, user)
    }

    /// The connection becomes anonymous again.
    pub fn log_out(&mut self, connection: ConnectionId) {
        self.access.log_out(connection);
        self.connections.meter.log_out(connection);
    }

    /// Finds the user of a token, without logging it in.
    ///
    /// # Errors
    /// The token is wrong, or this node cannot tell yet.
    pub fn authenticate(&self, token: Token) -> Result<Identity, LoginError> {
        self.view.authenticate(token)
    }

    /// A secure port has refused a request in plain text, which had this token in it.
    pub fn audit_plain_text(&mut self, now: Micros, connection: ConnectionId, token: Option<Token>) {
        let user = token.and_then(|token| self.authenticate(token).ok());
        self.access.audit_plain_text(now, connection, user);
    }

    /// Whether the client port is secure, so that clients have to log in.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.view.config.requires_login
    }

    /// Whether a connection belongs to a user.
    #[must_use]
    pub fn is_logged_in(&self, connection: ConnectionId) -> bool {
        matches!(self.access.login_of(connection), Login::User(_))
    }

    /// The user and the address of a connection, for the slow log. The connection may have just ended.
    #[must_use]
    pub fn client_of(&self, connection: ConnectionId) -> (Option<&str>, &str) {
        self.access.client_of(connection)
    }

    /// Whether a connection has a right in the namespace with this name; `None` is the default namespace.
    #[must_use]
    pub fn may(&self, connection: ConnectionId, right: Right, namespace: Option<&str>) -> bool {
        self.access.caller(self.now, &self.view, connection).may(right, namespace)
    }

    /// The user that a connection has logged in as.
    #[must_use]
    pub fn user_of(&self, connection: ConnectionId) -> Option<&Identity> {
        let Login::User(user) = self.access.login_of(connection) else { return None };
        Some(user)
    }

    /// The namespace with this name, as far as this node knows. It knows all that were listed or created through it.
    #[must_use]
    pub fn namespace_named(&self, name: &str) -> Option<&Namespace> {
        self.view.namespaces.named(name)
    }

    /// Whether it is certain that [`Gateway::namespace_named`] knows every namespace that a client can have seen.
    #[inline]
    #[must_use]
    pub fn knows_all_namespaces(&self) -> bool {
        self.latest.is(&self.view.state)
    }

    /// The cluster's time, if it is known.
    #[must_use]
    pub fn cluster_time(&self, now: Micros) -> Option<dkc_types::ids::UnixSeconds> {
        self.view.clock.map(|clock| clock.seconds(now))
    }

    /// The calendar of a namespace, if it has one.
    #[must_use]
    pub fn calendar(&self, namespace: &Namespace) -> Option<&Calendar> {
        self.view.namespaces.calendar(namespace.id)
    }

    /// The cluster's format level, as far as this node knows.
    #[must_use]
    pub fn level(&self) -> FormatLevel {
        self.view.level()
    }

    /// The epoch of the map that clients get: 1, plus the number of splits that this gateway knows.
    #[must_use]
    pub fn map_epoch(&self) -> u64 {
        self.router.routes.map().epoch()
    }

    /// Where this gateway would send a part for the leader of a shard.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> StoreLocation {
        self.router.routes.leader(shard)
    }

    /// How long a failover may take.
    #[must_use]
    pub fn leader_wait_micros(&self) -> u64 {
        self.timing.leader_wait_micros()
    }

    /// How many TopK rounds this gateway has run, each with a part for every shard.
    #[must_use]
    pub fn top_rounds(&self) -> u64 {
        self.top_rounds.run_here
    }

    /// Its refusals by limit, and its corrections.
    #[must_use]
    pub fn metering_counts(&self) -> MeteringCounts {
        self.connections.metering_counts
    }

    /// Number of requests that wait for parts.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight.requests()
    }

    #[inline]
    fn reply_to<'a>(&'a mut self, context: &'a ReplyContext) -> Responder<'a> {
        self.connections.responder(self.now, self.router.routes.changes, context)
    }
}
