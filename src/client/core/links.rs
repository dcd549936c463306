//! Links and failover: which servers the client connects to, and on which connection it sends a request.
//!
//! An *endpoint* is the address of a store: a seed that the client was given, or one that the shard map names. A *link*
//! is a connection to an endpoint, from the moment it is asked for:
//!
//! ```text
//!   dialling ── connected ──► greeting ── Welcome ──► up
//!      └───────────┴── failed, timed out, or broke the protocol ──┴──► removed; the endpoint is dialled later
//! ```
//!
//! Before *dialling*, a host name is *looked up*, with a timeout of its own: if the first name server does not answer,
//! a resolver asks the second one only after 5 s. If the client had to be connected by then, it would never connect.
//!
//! The shard map is only a hint. Any store takes any request, so if a store cannot be reached, its requests go to
//! another one. The client connects to a store only after several requests were meant for it.
//!
//! All clients run the same code, so a fixed order would send them all to the same store. Equally good links take
//! turns, and a client moves off its `first_link`.
//!
//! A server that is slow, or cut off from the others, is *avoided* for a while, and for longer each time. Envoy and
//! gRPC call this outlier detection. A link that serves nothing (see `health`) gets a `replacement`. If several
//! copies of a request are late, a `seed_probe` looks for a port that works.

mod dialling;
mod first_link;
mod health;
mod replacement;
mod seed_probe;
mod shares;

use super::LinkId;
use super::advertised::Advertised;
use super::hashers::Hashers;
use super::operation::Attempt;
use crate::options::Options;
use crate::pipeline::Pipeline;
use crate::{ClientError, TOO_LATE, Transport};
use dkc_mutant::mutant;
use dkc_types::ids::{ClusterId, KeyHash, Micros, NamespaceId, NodeId, ShardId, StoreId};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    CLIENT_AVOID_DOUBLINGS_MAX, CLIENT_AVOID_MICROS_MIN, CLIENT_DIAL_BACK_OFF_MICROS_MAX,
    CLIENT_DIAL_BACK_OFF_MICROS_MIN, CLIENT_DIAL_MICROS_MAX, CLIENT_DIAL_STAGGER_MICROS, CLIENT_SEEDS_MAX,
    CLIENT_SILENCE_MICROS_MAX, CONNECTION_REQUESTS_MAX,
};
use dkc_types::prng::Prng;
use dkc_types::ring_map::RingMap;
use dkc_wire::client::{PROTOCOL_VERSION, ShardRange, Welcome};
use first_link::FirstLink;
use health::Health;
pub(super) use health::ReplyKind;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum send queue of a client's connection, bytes. When it is full, requests use another connection or wait.
const CLIENT_LINK_BYTES_MAX: usize = 4 << 20;
/// Timeout for looking up a host name. glibc asks three name servers twice, and waits 5 s for each.
const LOOKUP_MICROS_MAX: u64 = 30_000_000;
/// How long a connection may take to be established before the same endpoint is dialled in parallel.
const REDIAL_MICROS_MIN: u64 = CLIENT_DIAL_BACK_OFF_MICROS_MAX / 2;
/// Maximum size of a server's address, bytes. A client ignores longer ones.
const CLIENT_ADDRESS_BYTES_MAX: usize = 300;
/// How many keys of a batch a client hashes to find the shard that most of them belong to.
const CLIENT_ROUTE_KEYS: usize = 32;

/// The state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    LookingUp { until: Micros },
    Dialling { until: Micros },
    Greeting { until: Micros },
    Up,
}

/// One connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) endpoint: Arc<str>,
    /// The `ip:port` that the endpoint has led to, if the caller has reported it.
    pub(super) remote: Option<String>,
    /// The node that the link leads to, once its welcome has come.
    pub(super) node: Option<NodeId>,
    phase: Phase,
    /// When the connection was asked for.
    dialled: Micros,
    pub(super) pipeline: Pipeline,
    /// The operation that each request belongs to. Requests of operations that have ended are removed.
    pub(super) operations: RingMap<u64, super::OpId>,
    /// The request for the shard map, if one is in flight.
    pub(super) greeting: Option<u64>,
    /// Why it is being closed, if no retry can change that.
    pub(super) rejection: Option<ClientError>,
    /// When bytes last came, or the server last took some of those that wait to be sent.
    pub(super) last_progress: Micros,
    /// The same, or when a request was sent while no other one was waiting: since then the server has been silent.
    silent_since: Micros,
    /// Until then other links are preferred. `times_avoided` says how often that was repeated, since the server last
    /// showed that it reaches the other nodes.
    avoided_until: Micros,
    times_avoided: u32,
    pub(super) health: Health,
    /// Its endpoint uses another link.
    is_spare: bool,
    /// The number of the last request with keys that it was chosen for.
    last_turn: u64,
}

impl Link {
    fn has_room(&self) -> bool {
        self.phase == Phase::Up
            && self.pipeline.unanswered() < CONNECTION_REQUESTS_MAX
            && self.pipeline.backlog_bytes() < CLIENT_LINK_BYTES_MAX
    }

    fn is_idle(&self) -> bool {
        self.phase == Phase::Up && self.load() == (0, 0)
    }

    fn is_less_than_half_full(&self) -> bool {
        let (requests, bytes) = self.load();
        self.phase == Phase::Up && requests < CONNECTION_REQUESTS_MAX / 2 && bytes < CLIENT_LINK_BYTES_MAX / 2
    }

    fn is_avoided(&self, now: Micros) -> bool {
        now < self.avoided_until || self.health.is_stalled || self.is_spare
    }

    /// Avoids this link for a while, and for longer the next time.
    fn extend_avoidance(&mut self, now: Micros) {
        self.avoided_until = now.plus(CLIENT_AVOID_MICROS_MIN << self.times_avoided);
        self.times_avoided = (self.times_avoided + 1).min(CLIENT_AVOID_DOUBLINGS_MAX);
    }

    /// The server has shown that it reaches the other nodes, so it is not avoided.
    fn stop_avoiding(&mut self) {
        self.avoided_until = Micros(0);
        self.times_avoided = 0;
    }

    /// Until when requests should wait for this link, rather than take one that is avoided. `None` if it is up.
    fn worth_waiting_until(&self) -> Option<Micros> {
        (self.phase != Phase::Up).then(|| self.dialled.plus(CLIENT_DIAL_STAGGER_MICROS))
    }

    /// Nothing waits for a replacement: the old link may just be slow.
    fn is_worth_waiting_for(&self, now: Micros) -> bool {
        !self.is_spare && self.worth_waiting_until().is_some_and(|until| now < until)
    }

    /// Call this before a request is queued.
    pub(super) fn note_request(&mut self, now: Micros) {
        if self.pipeline.unanswered() == 0 {
            self.silent_since = now;
        }
    }

    /// Records that bytes were sent. If more are waiting, this shows that the server reads.
    pub(super) fn note_sent(&mut self, now: Micros, count: usize) {
        self.pipeline.note_sent(count);
        if !self.pipeline.unsent().is_empty() {
            self.note_bytes(now);
            self.health.note_transfer(now);
        }
    }

    /// Records that the server has shown that it is there.
    pub(super) fn note_bytes(&mut self, now: Micros) {
        self.last_progress = now;
        self.silent_since = now;
    }

    /// When the server will have been silent for too long. Until then it answers each request, if only with an error.
    fn silence_deadline(&self) -> Option<Micros> {
        let waits = self.phase == Phase::Up && self.pipeline.unanswered() > 0;
        waits.then(|| self.silent_since.plus(CLIENT_SILENCE_MICROS_MAX))
    }

    /// The link's load: requests in flight, then bytes to send.
    fn load(&self) -> (usize, usize) {
        (self.pipeline.unanswered(), self.pipeline.backlog_bytes())
    }

    /// Whether the link takes no more requests because it waits for answers to operations that have ended.
    fn is_clogged(&self) -> bool {
        self.pipeline.unanswered() >= CONNECTION_REQUESTS_MAX && self.operations.len() < CONNECTION_REQUESTS_MAX / 2
    }

    /// Asks for the shard map. The first time, this also introduces the client.
    fn greet(&mut self, options: &Options, cluster: ClusterId) {
        self.greeting = Some(self.pipeline.hello(options, (cluster != ClusterId(0)).then_some(cluster)));
    }
}

/// The address of a store.
#[derive(Debug, Default)]
struct Endpoint {
    seed: bool,
    /// Whether `order` contains it.
    listed: bool,
    /// Whether the shard map names it. Then it leads to one node, and not to a load balancer.
    is_advertised: bool,
    /// The node that it belongs to, if that is known.
    node: Option<NodeId>,
    link: Option<LinkId>,
    /// Connections in a row that have answered no request.
    failures: u32,
    not_before: Micros,
    /// No replacement for its link is dialled before.
    redial_at: Micros,
    /// Replacements that were dialled to its node since that last served.
    redials: u32,
    /// Requests that were meant for this store and went to another one, since it was last dialled.
    wanted: u32,
    /// Why the last connection ended.
    error: Option<String>,
    /// The same, if no retry can change it.
    rejection: Option<ClientError>,
    /// The host name does not exist, or something else than a server of this protocol answers.
    misdirected: bool,
    /// Its host name has several addresses.
    has_other_addresses: bool,
    /// Dials since it last had no link.
    parallel_dials: u64,
}

impl Endpoint {
    fn may_be_dialled(&self, now: Micros) -> bool {
        self.link.is_none() && self.not_before <= now
    }
}

/// The shard map, as a server sent it.
#[derive(Debug)]
struct Map {
    epoch: u64,
    routing_seed: u64,
    /// In ascending order of their ranges.
    shards: Vec<Shard>,
    /// The addresses of the stores, each with its node. Sorted by node.
    stores: Vec<(NodeId, Arc<str>)>,
}

impl Map {
    /// The position of the shard that owns a hash.
    #[inline]
    fn position_of(&self, hash: KeyHash) -> Option<usize> {
        self.shards.partition_point(|shard| shard.start <= hash).checked_sub(1)
    }
}

#[derive(Debug)]
struct Shard {
    id: ShardId,
    /// Where its range starts.
    start: KeyHash,
    /// Address of the store that owns it: that of its leader.
    owner: Option<Arc<str>>,
    /// The node of its leader.
    node: NodeId,
}

/// Whether one of these attempts was sent on a link.
fn is_tried(attempts: &[Attempt], id: LinkId) -> bool {
    attempts.iter().any(|attempt| attempt.link == id)
}

/// All links of a client.
#[derive(Debug)]
pub(super) struct Links {
    pub(super) options: Options,
    prng: Prng,
    cluster: ClusterId,
    map: Option<Map>,
    pub(super) hashers: Hashers,
    advertised: Advertised,
    endpoints: BTreeMap<Arc<str>, Endpoint>,
    /// The order in which endpoints are dialled.
    order: Vec<Arc<str>>,
    links: BTreeMap<LinkId, Link>,
    /// The number of the newest link.
    pub(super) last_link: u64,
    last_dial: Option<Micros>,
    /// The shortest timeout of an operation since the client was last idle.
    pub(super) timeout_micros_min: u64,
    /// No replacement for any link is dialled before.
    redial_at: Micros,
    /// A replacement that gets the next request, to show whether it serves.
    on_trial: Option<LinkId>,
    first: Option<FirstLink>,
    /// The number of the last request with keys that a link was chosen for.
    last_turn: u64,
    /// Connections that the caller has to establish.
    pub(super) dials: Vec<(LinkId, Arc<str>)>,
    /// Connections that the caller has to close.
    pub(super) closes: Vec<LinkId>,
}

impl Links {
    pub(super) fn new(options: Options, prng: Prng) -> Links {
        let seeds: Vec<Arc<str>> =
            options.endpoints().iter().take(CLIENT_SEEDS_MAX).map(|seed| seed.as_str().into()).collect();
        let mut links = Links {
            cluster: options.cluster.unwrap_or(ClusterId(0)),
            options,
            prng,
            map: None,
            hashers: Hashers::default(),
            advertised: Advertised::Ignored,
            endpoints: BTreeMap::new(),
            order: Vec::new(),
            links: BTreeMap::new(),
            last_link: 0,
            last_dial: None,
            timeout_micros_min: u64::MAX,
            redial_at: Micros(0),
            on_trial: None,
            first: None,
            last_turn: 0,
            dials: Vec::new(),
            closes: Vec::new(),
        };

        for seed in seeds {
            links.order.push(Arc::clone(&seed));
            links.endpoints.insert(seed, Endpoint { seed: true, listed: true, ..Endpoint::default() });
        }
        links
    }

    pub(super) fn get(&self, link: LinkId) -> Option<&Link> {
        self.links.get(&link)
    }

    pub(super) fn get_mut(&mut self, link: LinkId) -> Option<&mut Link> {
        self.links.get_mut(&link)
    }

    /// The ids of all links.
    pub(super) fn ids(&self) -> impl Iterator<Item = LinkId> {
        self.links.keys().copied()
    }

    /// The host name of a link is being looked up.
    pub(super) fn lookup_started(&mut self, now: Micros, id: LinkId) {
        if let Some(Link { phase: phase @ Phase::Dialling { .. }, .. }) = self.links.get_mut(&id) {
            *phase = Phase::LookingUp { until: now.plus(LOOKUP_MICROS_MAX) };
        }
    }

    /// The host name of a link was looked up: the timeout for connecting starts now.
    pub(super) fn lookup_ended(&mut self, now: Micros, id: LinkId) {
        if let Some(Link { phase: phase @ (Phase::LookingUp { .. } | Phase::Dialling { .. }), .. }) =
            self.links.get_mut(&id)
        {
            *phase = Phase::Dialling { until: now.plus(CLIENT_DIAL_MICROS_MAX) };
        }
    }

    /// A connection is established.
    ///
    /// # Errors
    /// It may lead to another server than the seeds do, or its TLS handshake cannot begin.
    pub(super) fn connected(&mut self, now: Micros, id: LinkId) -> Result<(), ClientError> {
        let is_astray = |link: &Link| !self.is_seed(&link.endpoint) && !self.advertised.allows(link.remote.as_deref());
        if self.links.get(&id).is_some_and(is_astray) {
            self.list_only_seeds();
            return Err(ClientError::Unreachable { reason: "it is not the expected server".to_owned() });
        }

        let Some(link) = self.links.get_mut(&id) else { return Ok(()) };
        if let Phase::Dialling { until } = link.phase {
            link.pipeline = Pipeline::new(Transport::new(&self.options)?);
            // If the time is over, the connection has waited for a caller that has paused.
            link.phase = Phase::Greeting { until: if until <= now { now.plus(CLIENT_DIAL_MICROS_MAX) } else { until } };
            link.note_bytes(now);
            link.greet(&self.options, self.cluster);
        }
        Ok(())
    }

    /// Removes a link. Its endpoint is dialled again only after a back-off.
    pub(super) fn remove(&mut self, now: Micros, id: LinkId, reason: &str) -> Option<Link> {
        let link = self.links.remove(&id)?;
        if link.is_spare {
            return Some(link);
        }

        let back_off = CLIENT_DIAL_BACK_OFF_MICROS_MIN;
        if let Some(endpoint) = self.endpoints.get_mut(&link.endpoint) {
            endpoint.link = None;
            let wait = back_off << endpoint.failures.min(16);
            let wait = wait.min(CLIENT_DIAL_BACK_OFF_MICROS_MAX);
            endpoint.not_before = now.plus(wait / 2 + self.prng.below(wait / 2 + 1));
            endpoint.failures += 1;
            endpoint.rejection.clone_from(&link.rejection);
            endpoint.error = Some(reason.chars().take(super::REASON_CHARACTERS_MAX).collect());
        }

        let spares = self.links.iter().filter(|(_, spare)| spare.endpoint == link.endpoint);
        if let Some((&spare, _)) = spares.max_by_key(|(_, spare)| spare.phase == Phase::Up) {
            self.promote(spare);
        }
        self.drop_unlisted_endpoints();
        Some(link)
    }

    /// Marks the endpoint of a link as wrong: its host name does not exist, or something else than a server of this
    /// protocol answers.
    pub(super) fn note_misdirection(&mut self, id: LinkId) {
        if let Some(link) = self.links.get(&id)
            && let Some(endpoint) = self.endpoints.get_mut(&link.endpoint)
        {
            endpoint.misdirected = true;
        }
    }

    /// Whether no server was ever reached, and all endpoints are marked as wrong.
    pub(super) fn is_misdirected(&self) -> bool {
        let is_marked_wrong =
            |address: &Arc<str>| self.endpoints.get(address).is_some_and(|endpoint| endpoint.misdirected);
        self.map.is_none() && !self.order.is_empty() && self.order.iter().all(is_marked_wrong)
    }

    /// Why no connection can be made, if retries cannot help (see `rejection`). Later calls need new evidence.
    pub(super) fn take_rejection(&mut self) -> Option<ClientError> {
        let rejections = || self.order.iter().map(|address| self.endpoints.get(address)?.rejection.as_ref());
        let of_token = rejections().flatten().find(|error| error.code().is_some() && self.options.token.is_some());
        let of_all = || rejections().collect::<Option<Vec<_>>>()?.first().copied();
        let rejection = of_token.or_else(of_all)?;
        if self.is_any_up() {
            return None;
        }

        let rejection = rejection.clone();
        self.forget_rejections();
        Some(rejection)
    }

    pub(super) fn forget_rejections(&mut self) {
        self.endpoints.values_mut().for_each(|endpoint| endpoint.rejection = None);
    }

    /// The links that are connected, including those that still wait for their welcome.
    pub(super) fn established(&self) -> Vec<LinkId> {
        let links = self.links.iter().filter(|(_, link)| matches!(link.phase, Phase::Greeting { .. } | Phase::Up));
        links.map(|(id, _)| *id).collect()
    }

    /// Whether a connection has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.endpoints.values().any(|endpoint| endpoint.error.is_some())
    }

    /// Whether the client is connected to a server.
    pub(super) fn is_any_up(&self) -> bool {
        self.links.values().any(|link| link.phase == Phase::Up)
    }

    /// Asks the server of a link for the shard map, unless such a request is in flight.
    pub(super) fn ask_for_map(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id)
            && link.greeting.is_none()
        {
            link.greet(&self.options, self.cluster);
        }
    }

    /// A server has answered a request, so its endpoint needs no back-off. If the answer shows that it reaches the
    /// other nodes, it is not avoided.
    pub(super) fn note_answer(&mut self, id: LinkId, reaches_others: bool) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if reaches_others {
            link.stop_avoiding();
        }
        let Some(endpoint) = self.endpoints.get_mut(&link.endpoint) else { return };
        endpoint.failures = 0;
        if reaches_others && endpoint.redials > 0 {
            let address = Arc::clone(&link.endpoint);
            self.set_redials(&address, 0, Micros(0));
        }
    }

    /// A server was too slow, or could not serve a request: it may be cut off from the nodes that it needs. Avoids it
    /// for a while, and connects to another one if there is none.
    pub(super) fn avoid(&mut self, now: Micros, id: LinkId) {
        if self.links.get(&id).is_some_and(|link| !link.is_avoided(now)) {
            self.extend_avoidance(now, id);
            self.dial_next(now);
        }
    }

    /// Avoids all links to the same node, because a problem of one of its stores usually affects all of them.
    fn extend_avoidance(&mut self, now: Micros, id: LinkId) {
        let node = self.links.get(&id).and_then(|link| link.node);
        let is_same = |other: &LinkId, link: &Link| *other == id || (node.is_some() && link.node == node);
        let same = self.links.iter_mut().filter(|(other, link)| is_same(other, link) && !link.is_avoided(now));
        same.for_each(|(_, link)| link.extend_avoidance(now));
    }

    /// Whether a request can be sent on a link that it has not used yet, now or in a moment. Avoided links count, too:
    /// if all are avoided, that says nothing about any of them.
    pub(super) fn has_untried(&self, now: Micros, attempts: &[Attempt]) -> bool {
        self.links
            .iter()
            .any(|(id, link)| !is_tried(attempts, *id) && (link.is_worth_waiting_for(now) || link.has_room()))
    }

    /// A server has said which node it is, and has sent the shard map.
    ///
    /// # Errors
    /// Why the server cannot be used.
    pub(super) fn welcomed(&mut self, now: Micros, id: LinkId, welcome: Welcome) -> Result<(), String> {
        if welcome.protocol != PROTOCOL_VERSION {
            return Err("the server chose a protocol that was not offered".to_owned());
        }
        if self.cluster != ClusterId(0) && welcome.cluster_id != self.cluster {
            return Err(format!("the server belongs to another cluster, {:032x}", welcome.cluster_id.0));
        }
        self.cluster = welcome.cluster_id;

        if self.links.get(&id).is_some_and(|link| link.is_spare && link.phase != Phase::Up) {
            self.spare_welcomed(now, id);
        }

        if let Some(link) = self.links.get(&id)
            && !self.is_any_up()
        {
            self.first = Some(FirstLink::new(Arc::clone(&link.endpoint), welcome.node));
        }

        let node = Some(welcome.node);
        let of_node = self.links.iter().filter(|(other, link)| **other != id && link.node == node);
        let avoided = of_node.map(|(_, link)| (link.avoided_until, link.times_avoided)).max();
        if let Some(link) = self.links.get_mut(&id) {
            if link.phase != Phase::Up {
                // A problem of one store of a node usually affects all of them.
                (link.avoided_until, link.times_avoided) = avoided.unwrap_or((Micros(0), 0));
            }
            link.phase = Phase::Up;
            link.greeting = None;
            link.node = node;
            if let Some(endpoint) = self.endpoints.get_mut(&link.endpoint) {
                endpoint.node = node;
                endpoint.misdirected = false;
                endpoint.rejection = None;
            }
        }

        self.judge_advertised(id, &welcome);
        if self.map.as_ref().is_none_or(|map| map.epoch <= welcome.map_epoch) {
            self.take_map(welcome);
        }
        Ok(())
    }

    /// Decides whether the addresses in a welcome may be used. Trust lasts: a cluster may shrink to one node that is no
    /// seed.
    fn judge_advertised(&mut self, id: LinkId, welcome: &Welcome) {
        let Some(link) = self.links.get(&id) else { return };
        if self.advertised == Advertised::Trusted {
            return;
        }
        let judged = Advertised::judge(welcome, self.options.endpoints(), link.remote.as_deref());

        // Any link may report that the server has grown into a cluster. Only a seed shows where the named server is.
        if judged == Advertised::Trusted || self.is_seed(&link.endpoint) {
            self.advertised = judged;
        }
    }

    fn is_seed(&self, address: &str) -> bool {
        self.endpoints.get(address).is_some_and(|endpoint| endpoint.seed)
    }

    fn list_only_seeds(&mut self) {
        self.order.retain(|address| self.endpoints.get(address).is_some_and(|endpoint| endpoint.seed));
        self.endpoints.values_mut().for_each(|endpoint| endpoint.listed = endpoint.seed);
    }

    /// Replaces the shard map, and the endpoints that the former map has named.
    fn take_map(&mut self, welcome: Welcome) {
        let mut addresses: BTreeMap<(NodeId, StoreId), Arc<str>> = BTreeMap::new();
        for store in welcome.stores {
            if (1..=CLIENT_ADDRESS_BYTES_MAX).contains(&store.address.len()) {
                addresses.insert((store.node, store.store), store.address.into());
            }
        }
        // A copy of a single server may advertise the address of the original (see `advertised`).
        addresses.retain(|_, address| self.advertised != Advertised::Ignored || self.is_seed(address));

        // In the order of dialling, the seeds come before the stores of this map.
        self.list_only_seeds();
        self.endpoints.values_mut().for_each(|endpoint| endpoint.is_advertised = false);
        for ((node, _), address) in &addresses {
            let endpoint = self.endpoints.entry(Arc::clone(address)).or_default();
            endpoint.node = Some(*node);
            endpoint.is_advertised = true;
            if !std::mem::replace(&mut endpoint.listed, true) {
                self.order.push(Arc::clone(address));
            }
        }

        let shard = |range: &ShardRange| {
            let owner = addresses.get(&(range.node, range.store)).cloned();
            Shard { id: range.shard, start: range.start, owner, node: range.node }
        };
        let shards = welcome.shards.iter().map(shard).collect();
        let sender = welcome.node;
        let stores = addresses.into_iter().map(|((node, _), address)| (node, address)).collect();
        let map = Map { epoch: welcome.map_epoch, routing_seed: welcome.routing_seed, shards, stores };

        let before = self.map.replace(map);
        self.stop_avoiding_new_leaders(before.as_ref(), sender);
        self.drop_unlisted_endpoints();
    }

    /// If the leader of a shard has changed, the new one was just elected, so it reaches a majority and is not avoided.
    /// What a server says about itself proves nothing: a leader that is cut off still says for a while that it leads.
    fn stop_avoiding_new_leaders(&mut self, before: Option<&Map>, sender: NodeId) {
        let (Some(before), Some(map)) = (before, &self.map) else { return };
        let owner_before = |shard: &Shard| before.shards[before.position_of(shard.start)?].owner.as_ref();
        let changed = map.shards.iter().filter(|shard| owner_before(shard) != shard.owner.as_ref());
        for owner in changed.filter_map(|shard| shard.owner.as_ref()) {
            let id = self.endpoints.get(owner).and_then(|endpoint| endpoint.link);
            if let Some(link) = id.and_then(|id| self.links.get_mut(&id)).filter(|link| link.node != Some(sender)) {
                link.stop_avoiding();
            }
        }
    }

    /// Drops endpoints that are neither seeds nor in the shard map.
    fn drop_unlisted_endpoints(&mut self) {
        self.endpoints.retain(|_, endpoint| endpoint.link.is_some() || endpoint.listed);
    }

    /// Position in the shard map of the shard that owns a key of a namespace, if the map is known.
    pub(super) fn shard_of(&self, namespace: NamespaceId, key: &[u8]) -> Option<usize> {
        let map = self.map.as_ref()?;
        map.position_of(self.hashers.of(namespace, map.routing_seed).hash(key))
    }

    /// The shard that owns all these keys, judged by a sample of them.
    pub(super) fn sole_shard(&self, namespace: NamespaceId, keys: &PackedKeys) -> Option<ShardId> {
        let mut sample = self.sample_shards(namespace, keys);
        let first = sample.next()?;
        let shard = self.map.as_ref()?.shards.get(first)?;
        sample.all(|other| other == first).then_some(shard.id)
    }

    /// The position of the shard that owns most of these keys, judged by a sample of them. In a tie, the shard of the
    /// earliest key wins. A fixed order of the shards would send the ties of all clients to the same shard.
    pub(super) fn majority_shard(&self, namespace: NamespaceId, keys: &PackedKeys) -> Option<usize> {
        if keys.len() == 1 {
            return self.shard_of(namespace, keys.key(0));
        }

        // Sorted by shard and then by place in the sample, each shard's keys form a run that begins with its earliest.
        let mut numbered: Vec<(usize, usize)> = self.sample_shards(namespace, keys).zip(0..).collect();
        numbered.sort_unstable();
        let by_shard = numbered.chunk_by(|(one, _), (other, _)| one == other).map(|run| (run.len(), run[0]));
        let most = by_shard.max_by_key(|(count, (_, earliest))| (*count, Reverse(*earliest)));
        most.map(|(_, (shard_position, _))| shard_position)
    }

    /// The positions of the shards of a sample of keys.
    fn sample_shards(&self, namespace: NamespaceId, keys: &PackedKeys) -> impl Iterator<Item = usize> {
        let stride = keys.len().div_ceil(CLIENT_ROUTE_KEYS).max(1);
        keys.iter().step_by(stride).filter_map(move |key| self.shard_of(namespace, key))
    }

    /// The owner of the shard at a position of the map.
    fn owner(&self, shard_position: usize) -> Option<Arc<str>> {
        self.map.as_ref()?.shards.get(shard_position)?.owner.clone()
    }

    /// The shards of the map, each with the first hash of its range.
    pub(super) fn shard_starts(&self) -> impl Iterator<Item = (ShardId, KeyHash)> {
        self.map.iter().flat_map(|map| &map.shards).map(|shard| (shard.id, shard.start))
    }

    /// The epoch of the map, if there is one.
    pub(super) fn map_epoch(&self) -> Option<u64> {
        self.map.as_ref().map(|map| map.epoch)
    }

    /// Chooses the link for a request: that of its shard's owner if possible, otherwise the one with the least load
    /// among those that are not slow. A link to the owner's node is preferred, because it saves a hop.
    ///
    /// Links that already carry the request come last, and so do those that are avoided, which are used only if no
    /// other link is about to be up.
    pub(super) fn choose(
        &mut self,
        now: Micros,
        shard_position: Option<usize>,
        attempts: &[Attempt],
    ) -> Option<LinkId> {
        if let Some(id) = self.take_trial(attempts) {
            return Some(id);
        }

        if let Some(shard_position) = shard_position {
            self.count_for_move(now, Some(shard_position));
        }
        let leaving = self.leaving_link(now);
        if let Some(owner) = shard_position.and_then(|shard_position| self.owner(shard_position)) {
            let id = self.endpoints.get(&owner).and_then(|endpoint| endpoint.link).filter(|id| Some(*id) != leaving);
            let serves =
                |link: &Link| link.has_room() && !link.is_avoided(now) && !self.is_risky_for_last_copy(link, attempts);
            if let Some(id) = id.filter(|id| self.links.get(id).is_some_and(serves) && !is_tried(attempts, *id)) {
                self.note_turn(id);
                return Some(self.probe_if_avoided(now, id));
            }
            self.dial_owner(now, &owner);
        }

        // After a fault, the owner's node is no better than another one.
        let shard = shard_position.and_then(|shard_position| self.map.as_ref()?.shards.get(shard_position));
        let owner_node = if attempts.is_empty() { shard.map(|shard| shard.node) } else { None };
        let is_near = |link: &Link| link.node == owner_node && link.times_avoided == 0 && !link.is_avoided(now);

        let fastest_micros = self.fastest_micros(now);
        let able = self.links.iter().filter(|(_, link)| link.has_room());
        let rank = |(id, link): &(&LinkId, &Link)| {
            let is_risky = self.is_risky_for_last_copy(link, attempts);
            let faults = (link.health.is_stalled, link.is_spare, is_risky, link.is_avoided(now));
            let is_slow = link.health.is_slow(now, fastest_micros);
            let place = (Some(**id) == leaving, !is_near(link));
            let tie = if shard_position.is_some() && !mutant!("oldest-link-wins-ties") {
                (0, link.last_turn)
            } else {
                self.seniority(**id, link)
            };
            (is_tried(attempts, **id), faults, is_slow, link.times_avoided > 0, place, link.load(), tie)
        };
        let (&id, best) = able.min_by_key(rank)?;

        if best.is_avoided(now) {
            // The request waits for a link that is about to be up, unless a dial is overdue. Behind a load balancer,
            // one dial of an advertised address follows another, and none succeeds.
            let waits = self.links.values().any(|link| link.is_worth_waiting_for(now))
                && !self.links.values().any(|link| link.is_overdue(now));
            return (!waits).then_some(id);
        }
        if shard_position.is_some() {
            self.note_turn(id);
        }
        Some(self.probe_if_avoided(now, id))
    }

    /// A link was chosen for a request with keys. The next tie goes to another link.
    fn note_turn(&mut self, id: LinkId) {
        self.last_turn += 1;
        if let Some(link) = self.links.get_mut(&id) {
            link.last_turn = self.last_turn;
        }
    }

    fn take_trial(&mut self, attempts: &[Attempt]) -> Option<LinkId> {
        let id = self.on_trial.take().filter(|id| !is_tried(attempts, *id))?;
        self.links.get(&id).is_some_and(|link| link.has_room() && !link.is_spare).then_some(id)
    }

    /// The lowest latency of a link that is not avoided.
    fn fastest_micros(&self, now: Micros) -> Option<u64> {
        let usable = self.links.values().filter(|link| link.has_room() && !link.is_avoided(now));
        usable.map(|link| link.health.latency_micros).min()
    }

    /// Uses a link. If it was avoided before, this request is a probe, as in a circuit breaker that is half open: the
    /// link stays avoided for others until the answer shows that the server works again.
    fn probe_if_avoided(&mut self, now: Micros, id: LinkId) -> LinkId {
        if self.links.get(&id).is_some_and(|link| link.times_avoided > 0) {
            self.extend_avoidance(now, id);
        }
        id
    }

    /// Chooses the link for a request that any server can answer by itself. Each attempt goes to another server.
    pub(super) fn choose_any(
        &mut self,
        now: Micros,
        shard_position: Option<usize>,
        attempts: &[Attempt],
    ) -> Option<LinkId> {
        if let Some(id) = self.take_trial(attempts) {
            return Some(id);
        }

        if let Some(shard_position) = shard_position {
            self.count_for_move(now, Some(shard_position));
        }
        let leaving = self.leaving_link(now);
        let fastest_micros = self.fastest_micros(now);
        let owner = shard_position
            .and_then(|shard_position| self.owner(shard_position))
            .and_then(|owner| self.endpoints.get(&owner)?.link);

        let able = self.links.iter().filter(|(_, link)| link.has_room());
        let rank = |(id, link): &(&LinkId, &Link)| {
            // A server that is cut off can still answer.
            let is_stalled = link.health.is_stalled && !link.health.is_cut_off;
            let faults = (link.is_spare, is_stalled, self.is_risky_for_last_copy(link, attempts));
            let is_slow = link.health.is_slow(now, fastest_micros);
            let place = (Some(**id) == leaving, Some(**id) != owner);
            let tie = match shard_position {
                Some(_) => (u8::from(!self.is_on_first_node(link)), link.last_turn),
                None => self.seniority(**id, link),
            };
            (is_tried(attempts, **id), faults, place, is_slow, link.load(), tie)
        };
        let (&id, _) = able.min_by_key(rank)?;
        if shard_position.is_some() {
            self.note_turn(id);
        }
        Some(id)
    }

    /// Chooses the link for a message that may get lost.
    pub(super) fn choose_least_loaded(&self, now: Micros) -> Option<LinkId> {
        let able = self.links.iter().filter(|(_, link)| link.has_room());
        able.min_by_key(|(id, link)| (link.is_avoided(now), link.load(), **id)).map(|(id, _)| *id)
    }

    /// Chooses the link for a request that waits for a fault to end. Links take turns, and half of each stays free for
    /// other requests.
    pub(super) fn choose_for_waiting(&mut self, now: Micros, attempts: &[Attempt]) -> Option<LinkId> {
        let able = self.links.iter().filter(|(_, link)| link.is_less_than_half_full());
        let rank = |(id, link): &(&LinkId, &Link)| {
            (is_tried(attempts, **id), link.health.is_stalled, link.is_avoided(now), link.load(), link.last_turn)
        };
        let (&id, _) = able.min_by_key(rank)?;
        self.note_turn(id);
        Some(id)
    }

    /// Whether a link is idle, and the only one of its endpoint.
    fn may_close(&self, link: &Link) -> bool {
        link.is_idle() && !self.links.values().any(|spare| spare.is_spare && spare.endpoint == link.endpoint)
    }

    /// Closes such a link. That is no failure of its endpoint.
    fn close_unneeded(&mut self, id: LinkId) {
        if let Some(endpoint) = self.links.remove(&id).and_then(|link| self.endpoints.get_mut(&link.endpoint)) {
            endpoint.link = None;
            endpoint.wanted = 0;
        }
        self.closes.push(id);
    }

    /// Links to give up, with the reason: those that take too long to be up, are silent, or take no more requests.
    pub(super) fn links_to_close(&self, now: Micros) -> Vec<(LinkId, &'static str)> {
        let reason = |link: &Link| match link.phase {
            Phase::LookingUp { until } if until <= now => Some("timed out while looking up the host name"),
            Phase::Dialling { until } if until <= now => Some("timed out while connecting"),
            Phase::Greeting { until } if until <= now => Some("timed out waiting for the server's welcome"),
            Phase::Up if link.is_clogged() => Some("most requests got no reply"),
            Phase::Up if link.silence_deadline().is_some_and(|until| until <= now) => {
                Some("the server did not reply in time")
            }
            _ => None,
        };
        self.links.iter().filter_map(|(id, link)| Some((*id, reason(link)?))).collect()
    }

    /// When the next link times out.
    pub(super) fn deadline(&self) -> Option<Micros> {
        let until = |link: &Link| match link.phase {
            Phase::LookingUp { until } | Phase::Dialling { until } | Phase::Greeting { until } => Some(until),
            Phase::Up => link.silence_deadline(),
        };
        self.links.values().filter_map(until).min()
    }

    /// Why no server can be reached, for each endpoint.
    pub(super) fn unreachable_reason(&self) -> String {
        let reason = |address: &Arc<str>| {
            let endpoint = self.endpoints.get(address)?;
            let reason = match (&endpoint.error, endpoint.link) {
                (Some(error), _) => error.as_str(),
                (None, Some(id)) if self.is_looking_up(id) => "the host name is still being looked up",
                (None, Some(_)) => TOO_LATE,
                (None, None) => return None,
            };
            Some(format!("{address}: {reason}"))
        };
        let reasons: Vec<String> = self.order.iter().filter_map(reason).take(super::REASONS_MAX).collect();
        match reasons.as_slice() {
            [] if self.order.is_empty() => "no endpoint is given".to_owned(),
            [] => TOO_LATE.to_owned(),
            reasons => reasons.join("; "),
        }
    }

    fn is_looking_up(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(|link| matches!(link.phase, Phase::LookingUp { .. }))
    }

    /// How many links, endpoints and unsent bytes there are, to test their bounds.
    #[cfg(test)]
    pub(super) fn sizes(&self) -> (usize, usize, usize) {
        let unsent = self.links.values().map(|link| link.pipeline.backlog_bytes()).sum();
        (self.links.len(), self.endpoints.len(), unsent)
    }
}
