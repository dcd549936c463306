//! Clients and their loads. Each store has one client with a session. The clients send their requests in waves, with the
//! same number of requests for each store, and wait for all replies of a wave.

use std::collections::BTreeMap;

use dkc::gateway::{ConnectionId, Sharing};
use dkc::types::consistency::ReadConsistency;
use dkc::types::ids::{KeyHash, Sequence, ShardId};
use dkc::types::keys::PackedKeys;
use dkc::types::prng::Prng;
use dkc::types::session::Credentials;
use dkc::wire::client::{Encoder, Reply, SessionStamp};

use crate::callgrind;
use crate::cluster::Cluster;
use crate::connections::{COMMIT_UPDATE_MICROS, Connection, Wave, open_sessions, send_wave, take_replies};

/// Keys in a batch.
pub(crate) const BATCH_KEYS: usize = 1_024;
/// The `k` of a TopK.
const TOP_KEYS: u32 = 100;
/// The same for dashboards, and their number at each node.
const DASHBOARD_KEYS: u32 = 10;
const DASHBOARDS: usize = 48;

/// A kind of requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Load {
    /// Batches whose keys are all of one shard, sent to its leader.
    BatchesByShard,
    /// Batches of random keys, sent to any gateway.
    RandomBatches,
    /// Single increments, sent to the leader of their shard.
    SingleIncrements,
    /// Linearizable TopK, sent to any gateway.
    TopK,
    /// Linearizable top tens, with [`DASHBOARDS`] in flight at each node, spread over its stores. They decline the parts.
    Dashboards,
    /// The same without what the gateways of a node share, and with the parts in each reply: as in version 0.2.0.
    DashboardsUnshared,
    /// Batches with one key of each shard.
    Parts,
}

impl Load {
    fn name(self) -> &'static str {
        match self {
            Load::BatchesByShard => "batches-by-shard",
            Load::RandomBatches => "random-batches",
            Load::SingleIncrements => "single-increments",
            Load::TopK => "top-k",
            Load::Dashboards => "top-ten",
            Load::DashboardsUnshared => "top-ten-unshared",
            Load::Parts => "parts",
        }
    }

    /// Requests in flight for each store, and the least number of requests in a measurement.
    fn sizes(self, stores_per_node: usize) -> (usize, usize) {
        match self {
            Load::Dashboards | Load::DashboardsUnshared => (DASHBOARDS.div_ceil(stores_per_node), 1),
            Load::BatchesByShard | Load::RandomBatches => (4, 96),
            Load::SingleIncrements => (16, 1_536),
            Load::TopK | Load::Parts => (1, 24),
        }
    }
}

/// A shard, as clients see it.
struct Shard {
    /// The site of its leader.
    leader: usize,
    keys: Vec<[u8; 16]>,
}

/// All requests for a gateway share one connection.
fn connection_to(site: usize) -> Connection {
    Connection { site, id: ConnectionId(1) }
}

/// The clients of a cluster whose shards and leaders do not change meanwhile.
pub(crate) struct Clients {
    /// For each client the site of its gateway, its session, and its last sequence number.
    sessions: Vec<(usize, Credentials, Sequence)>,
    shards: Vec<Shard>,
    encoder: Encoder,
    prng: Prng,
}

impl Clients {
    /// Connects a client to each of these gateways, and chooses `keys` keys of each shard.
    pub(crate) fn connect(cluster: &mut Cluster, sites: &[usize], keys: usize) -> Clients {
        let connections: Vec<Connection> = sites.iter().copied().map(connection_to).collect();
        let (welcome, credentials) = open_sessions(cluster, &connections);
        let sessions = sites.iter().zip(credentials).map(|(site, opened)| (*site, opened, Sequence(0))).collect();
        let leaders = cluster.leaders();
        let shard = |shard| Shard { leader: cluster.host.site(leaders[&shard].0), keys: Vec::new() };
        let mut shards: Vec<Shard> = welcome.shards.iter().map(|range| shard(range.shard)).collect();
        let (mut missing, mut number) = (shards.len() * keys, 0u128);
        while missing > 0 {
            number += 1;
            let hash = KeyHash::of(welcome.routing_seed, &number.to_be_bytes());
            let shard = &mut shards[welcome.shards.partition_point(|range| range.start <= hash) - 1];
            if shard.keys.len() < keys {
                shard.keys.push(number.to_be_bytes());
                missing -= 1;
            }
        }
        Clients { sessions, shards, encoder: Encoder::new(), prng: Prng::new(1) }
    }

    /// Connects a client to each gateway, and creates `keys` keys in each shard.
    pub(crate) fn prepare(cluster: &mut Cluster, keys: usize) -> Clients {
        let sites: Vec<usize> = cluster.host.stores().map(|(site, _)| site).collect();
        let mut clients = Clients::connect(cluster, &sites, keys);
        clients.run(cluster, Load::BatchesByShard);
        // Each gateway learns the leaders of all shards, and each shard the sessions.
        clients.run(cluster, Load::Parts);
        clients
    }

    /// Sends a load, and checks the replies.
    pub(crate) fn run(&mut self, cluster: &mut Cluster, load: Load) {
        self.waves(cluster, load).into_iter().for_each(|wave| send_wave(cluster, wave));
        cluster.pass(COMMIT_UPDATE_MICROS);
        take_replies(cluster);
    }

    /// Sends a load twice, and has callgrind count the second time. Prints a line with the sizes of the measurement.
    /// Clients encode their requests before it, and decode the replies after it.
    pub(crate) fn measure(&mut self, cluster: &mut Cluster, load: Load) {
        cluster.set_sharing(if load == Load::DashboardsUnshared { Sharing::NONE } else { Sharing::default() });
        self.run(cluster, load);
        let parts_before = cluster.host.parts_taken;
        let (waves, nodes, shards) = (self.waves(cluster, load), cluster.nodes(), self.shards.len());
        let name = format!("{}/{nodes}/{shards}", load.name());
        callgrind::profile(&name, || {
            waves.into_iter().for_each(|wave| send_wave(cluster, wave));
            cluster.pass(COMMIT_UPDATE_MICROS);
        });
        let replies = take_replies(cluster);
        let parts = cluster.host.parts_taken - parts_before;
        let mut keys = BTreeMap::new();
        for reply in &replies {
            if let Reply::Increment(reply) = reply {
                reply.parts.iter().for_each(|part| *keys.entry(part.shard).or_default() += u64::from(part.keys));
            }
        }
        println!(
            "name={name} load={} nodes={nodes} stores={} shards={shards} requests={} parts={parts} keys={} busiest={:.2}",
            load.name(),
            self.sessions.len(),
            replies.len(),
            keys.values().sum::<u64>(),
            busiest_store(cluster, &keys),
        );
    }

    fn waves(&mut self, cluster: &Cluster, load: Load) -> Vec<Wave> {
        let (in_flight, least) = load.sizes(cluster.stores_per_node.into());
        let in_wave = in_flight * self.sessions.len();
        let requests = match load {
            // All shards get the same number of keys.
            Load::BatchesByShard | Load::SingleIncrements => least.max(in_wave).next_multiple_of(self.shards.len()),
            _ => least.next_multiple_of(in_wave),
        };
        let mut waves = Vec::new();
        for first in (0..requests).step_by(in_wave) {
            let acked: Vec<Sequence> = self.sessions.iter().map(|(.., sequence)| *sequence).collect();
            let numbers = first..requests.min(first + in_wave);
            waves.push(numbers.map(|number| self.request(load, number, acked[number % acked.len()])).collect());
        }
        waves
    }

    fn request(&mut self, load: Load, number: usize, acked_up_to: Sequence) -> (Connection, Vec<u8>) {
        let Clients { sessions, shards, encoder, prng } = self;
        let (client, shard) = (number % sessions.len(), &shards[number % shards.len()]);
        let (gateway, credentials, sequence) = &mut sessions[client];
        let (mut keys, mut frame) = (PackedKeys::default(), Vec::new());
        let mut any = |count: usize| prng.below(count as u64) as usize;
        match load {
            Load::BatchesByShard => shard.keys.iter().for_each(|key| keys.push(key)),
            Load::SingleIncrements => keys.push(&shard.keys[any(shard.keys.len())]),
            Load::Parts => shards.iter().for_each(|shard| keys.push(&shard.keys[any(shard.keys.len())])),
            Load::RandomBatches => {
                (0..BATCH_KEYS).for_each(|_| keys.push(&shards[any(shards.len())].keys[any(shard.keys.len())]));
            }
            Load::TopK | Load::Dashboards | Load::DashboardsUnshared => {
                let k = if load == Load::TopK { TOP_KEYS } else { DASHBOARD_KEYS };
                encoder.set_top_parts(load != Load::Dashboards);
                encoder.top_k(&mut frame, number as u64 + 1, k, ReadConsistency::Linearizable);
                return (connection_to(*gateway), frame);
            }
        }
        sequence.0 += 1;
        let stamp = SessionStamp { credentials: *credentials, sequence: *sequence, acked_up_to };
        // Equal counts would make all keys of a shard candidates for a TopK.
        let deltas: Vec<i64> = keys.ends.iter().map(|_| 1 + any(1_000) as i64).collect();
        encoder.increment(&mut frame, number as u64 + 1, &keys, &deltas, false, Some(&stamp));
        let is_routed = matches!(load, Load::BatchesByShard | Load::SingleIncrements);
        (connection_to(if is_routed { shard.leader } else { *gateway }), frame)
    }
}

/// The keys that the busiest store has applied, divided by the mean of all stores. `keys` has those of each shard.
fn busiest_store(cluster: &Cluster, keys: &BTreeMap<ShardId, u64>) -> f64 {
    let applied: Vec<u64> = cluster
        .host
        .stores()
        .map(|(_, store)| keys.iter().filter(|(shard, _)| store.group(**shard).is_some()).map(|(_, keys)| keys).sum())
        .collect();
    let (most, all) = (applied.iter().max().copied().unwrap_or(0), applied.iter().sum::<u64>());
    if all == 0 { 1.0 } else { (most * applied.len() as u64) as f64 / all as f64 }
}
