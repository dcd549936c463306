//! A cluster with one metered namespace and its users. Each request has a connection of its own.

use super::requests::{REQUEST_ID, User};
use dkc_counters::HashSecret;
use dkc_engine::gateway::ConnectionId;
use dkc_engine::gateway::login::ClientOrigin;
use dkc_engine::host::{ClusterHost, SECRET};
use dkc_engine::store::StoreConfig;
use dkc_engine::store::checkpoint::CheckpointConfig;
use dkc_types::clock::WallClock;
use dkc_types::ids::{FormatLevel, Micros, NamespaceId, UnixSeconds};
use dkc_types::limits::{RAFT_HEARTBEAT_MICROS, REPLY_BYTES_MAX, REQUEST_BYTES_MAX, STORE_CACHE_BYTES_MAX};
use dkc_types::metering::Metering;
use dkc_types::namespace::{Namespace, Periods, Scope};
use dkc_types::prng::Prng;
use dkc_types::user::{self, NamespaceFilter, Right, Rights, Token};
use dkc_wal::WalConfig;
use dkc_wire::calls::users::CreateUser;
use dkc_wire::calls::{Control, Payload};
use dkc_wire::client::{Encoder, Hello, NamespacesRequest, Reply, decode_reply};
use dkc_wire::frame::{Frame, FrameKind};

/// Several periods begin in each world.
pub(super) const PERIOD_SECONDS: u64 = 3;
/// No period expires in a world.
const PERIODS_KEPT: u32 = 200;
/// A request that waits for its reply is sent at most this often.
const ATTEMPTS_MAX: usize = 100;

pub(super) struct Site {
    pub(super) host: ClusterHost,
    /// Whether the metered namespace has no periods.
    pub(super) is_prepaid: bool,
    usage: NamespaceId,
    /// By [`User`].
    tokens: [Token; User::ALL.len()],
    last_connection: u64,
}

impl Site {
    /// Founds a cluster with small pages and frequent, slow checkpoints.
    pub(super) fn found(prng: &mut Prng, nodes: usize, unix_micros: u64, level: FormatLevel) -> Site {
        let rate = 1 << (16 + prng.below(6));
        let checkpoints = CheckpointConfig::new(256 << prng.below(8), rate);
        let (page_keys_max, secret) = (1 + prng.below(6) as usize, HashSecret([prng.bits(), prng.bits()]));
        // A follower that lags a little may need a checkpoint.
        let cache_bytes_max = if prng.chance(1, 2) { STORE_CACHE_BYTES_MAX } else { 1 << (8 + prng.below(6)) };
        let tune = |config| StoreConfig {
            wal: WalConfig { segment_bytes: 512 << 10, write_bytes_max: 64 << 10, keeps_all: false },
            election_micros: Some(3 * RAFT_HEARTBEAT_MICROS),
            checkpoints,
            page_keys_max,
            cache_bytes_max,
            secret,
            level,
            adopted_level: level,
            ..config
        };

        let addresses = Vec::from_iter((0..nodes).map(|node| format!("node{node}:7400")));
        let clock = WallClock::showing(Micros(0), unix_micros);
        let host = ClusterHost::found(&addresses, 1 + prng.below(2) as u32, clock, tune);
        let tokens = [SECRET.operator_key().into(); User::ALL.len()];
        Site { host, is_prepaid: false, usage: NamespaceId::DEFAULT, tokens, last_connection: 0 }
    }

    /// Creates the metered namespace after `others`, which gives it another number, and so other hashes.
    pub(super) fn create_namespace(&mut self, others: u64, maximum: i64, is_prepaid: bool) -> Result<(), String> {
        self.is_prepaid = is_prepaid;
        let periods = (!is_prepaid).then_some(Periods { seconds: PERIOD_SECONDS as u32, kept: PERIODS_KEPT });
        let (name, bounds) = ("tokens".to_owned(), (..=maximum).into());
        let metered = Namespace { name, periods, bounds, metering: Metering::Usage, ..Namespace::default() };
        let others = (0..others).map(|number| Namespace { name: format!("other{number}"), ..Namespace::default() });

        for request in others.chain([metered]).map(NamespacesRequest::Create) {
            let reply = self.ask(|encoder, out| encoder.namespaces(out, REQUEST_ID, &request))?;
            let Reply::Namespaces(all) = reply else { return Err(format!("{request:?} gets {reply:?}")) };
            self.usage = all.iter().find(|one| one.metering == Metering::Usage).map_or(self.usage, |one| one.id);
        }
        Ok(())
    }

    /// Creates the users. With a `pattern`, their permissions are limited to the namespaces that match it.
    pub(super) fn create_users(&mut self, pattern: Option<&str>) -> Result<(), String> {
        for (user, right) in User::ALL.into_iter().zip([Right::Increment, Right::Count, Right::Bill]) {
            let mut token = Token { secret: user as u128 + 1, ..self.tokens[user as usize] };
            let namespaces = pattern.map(|one| NamespaceFilter { patterns: vec![one.to_owned()], has_default: false });
            let rights = Rights { namespaces, ..Rights::of(right) };
            let new = user::User { name: right.name().into(), hash: token.hash(), rights, ..Default::default() };
            token.revision = self.call(CreateUser { user: new, last_drop: Default::default() })?.revision;
            self.tokens[user as usize] = token;
        }
        Ok(())
    }

    pub(super) fn id(&self, role: Metering) -> NamespaceId {
        role.id(self.usage)
    }

    /// A namespace as a node knows it.
    pub(super) fn namespace(&self, node: usize, role: Metering) -> Option<&Namespace> {
        self.host.hosts[node].store.known_cluster().namespaces().find(self.id(role))
    }

    pub(super) fn scope(&self, role: Metering, period: Option<u64>) -> Scope {
        let at = period
            .filter(|_| role != Metering::Limits && !self.is_prepaid)
            .map(|period| UnixSeconds(period * PERIOD_SECONDS));
        Scope { namespace: self.id(role), at }
    }

    pub(super) fn routing_seed(&self) -> u64 {
        self.host.map.founding().routing_seed
    }

    /// The time that most clocks show.
    pub(super) fn unix_micros(&self) -> u64 {
        self.host.wall_clock.expect("the cluster was founded with a clock").unix_micros(self.host.now)
    }

    pub(super) fn current_period(&self) -> u64 {
        if self.is_prepaid { 0 } else { self.unix_micros() / 1_000_000 / PERIOD_SECONDS }
    }

    /// Logs in on a new connection, and sends a request. The audit log shows the `address`.
    pub(super) fn send(&mut self, node: usize, user: User, address: String, request: &[u8]) -> ConnectionId {
        self.last_connection += 1;
        let (connection, mut login) = (ConnectionId(self.last_connection), Vec::new());
        Encoder::new().login(&mut login, 0, &Hello::new("sim"), Some(self.tokens[user as usize]));
        self.host.hosts[node].gateway.connect(connection, ClientOrigin { address, is_encrypted: true });
        [&login[..], request]
            .iter()
            .for_each(|frame| self.host.request(node, connection, parse(frame, REQUEST_BYTES_MAX)));
        connection
    }

    /// Takes the reply on a connection, or the error of its login, and closes the connection.
    pub(super) fn take_reply(&mut self, node: usize, connection: ConnectionId) -> Result<Option<Reply>, String> {
        let frames = self.host.frames.extract_if(.., |(frame, _)| frame.connection == connection);
        for (_, bytes) in Vec::from_iter(frames) {
            let frame = parse(&bytes, REPLY_BYTES_MAX);
            if frame.kind == FrameKind::MapChanged as u8 {
                continue;
            }
            let reply =
                decode_reply(frame.kind, frame.payload).map_err(|error| format!("a reply is invalid: {error:?}"))?;
            if !matches!(reply, Reply::Welcome(_)) {
                self.host.hosts[node].gateway.disconnect(connection);
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    /// The operator sends a request to the first node, and the cluster runs without faults until it has a final reply.
    pub(super) fn ask(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Result<Reply, String> {
        let mut request = Vec::new();
        encode(&mut Encoder::new(), &mut request);
        for _ in 0..ATTEMPTS_MAX {
            let connection = self.send(0, User::Operator, String::new(), &request);
            self.host.settle();
            self.host.run_until(|host| {
                host.frames.iter().any(|(frame, bytes)| {
                    let is_last = || frame.refused.is_some() || parse(bytes, REPLY_BYTES_MAX).request_id == REQUEST_ID;
                    frame.connection == connection && is_last()
                })
            });
            match self.take_reply(0, connection)? {
                Some(Reply::Error { code, .. }) if code.is_transient() => self.host.advance(100_000),
                reply => return reply.ok_or_else(|| "a reply is missing".to_owned()),
            }
        }
        Err("a cluster without faults keeps refusing a request".to_owned())
    }

    pub(super) fn call<C: Control>(&mut self, call: C) -> Result<C::Reply, String> {
        let call = call.into();
        match self.ask(|encoder, out| encoder.control(out, REQUEST_ID, &call))? {
            Reply::Call(bytes) => Payload::decode(&bytes).map_err(|error| format!("a reply is invalid: {error:?}")),
            other => Err(format!("{} gets {other:?}", call.name())),
        }
    }

    /// Prepares a store that has started. It trusts its clock soon, so that it sweeps event ids.
    pub(super) fn watch(&mut self, node: usize) {
        let store = &mut self.host.hosts[node].store;
        store.keep_applied_entries();
        store.set_clock_steady_micros(100_000);
    }
}

fn parse(bytes: &[u8], bytes_max: usize) -> Frame<'_> {
    Frame::parse(bytes, bytes_max).expect("our own encoding").expect("a whole frame")
}
