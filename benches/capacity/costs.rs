//! What a request costs on three nodes, for `cargo xtask instructions`.
//!
//! The loads are those of `dkc-bench`: a closed loop, with a session on each connection. A connection sends keys of all
//! shards to one gateway, and gets the counts back. Requests are encoded before a measurement, and replies are decoded
//! after it. So only the work of gateways, stores and the peer encoding is counted.

use std::collections::VecDeque;

use dkc::gateway::ConnectionId;
use dkc::types::consistency::ReadConsistency;
use dkc::types::ids::Sequence;
use dkc::types::keys::PackedKeys;
use dkc::types::limits::{LIGHT_CLIENT_MICROS, REQUEST_WAIT_MICROS_MAX};
use dkc::types::prng::{Prng, mix};
use dkc::wire::client::{Encoder, Reply, SessionStamp};

use crate::allocator::allocations;
use crate::callgrind;
use crate::cluster::Cluster;
use crate::connections::{COMMIT_UPDATE_MICROS, Connection, open_sessions, take_replies};
use crate::loads::BATCH_KEYS;

const ZIPF_EXPONENT: f64 = 0.99;
/// The requests of all connections take at least this many rounds to arrive. Real clients do not send in step, and
/// requests that arrive together share entries and messages.
const ARRIVAL_ROUNDS_MIN: usize = 6;

/// How clients send.
#[derive(Clone, Copy)]
struct Shape {
    /// Each has one request in flight.
    connections: usize,
    request_keys: usize,
    /// The time of a round, in which each busy node runs one turn.
    round_micros: u64,
    /// A measurement on existing keys has one request for this many keys of the table.
    table_keys_per_request: usize,
}

const BATCHES: Shape =
    Shape { connections: 8, request_keys: BATCH_KEYS, round_micros: 1_000, table_keys_per_request: 4 * BATCH_KEYS };
const SINGLES: Shape = Shape { connections: 50, request_keys: 1, round_micros: 200, table_keys_per_request: 128 };

/// A kind of requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    /// Batches of keys that do not exist yet.
    NewKeys,
    /// Batches of existing keys, all equally likely.
    Uniform,
    /// Batches of existing keys, by Zipf's law.
    Zipf,
    /// Single increments of existing keys.
    Increment,
    /// Linearizable reads of single existing keys.
    Get,
}

impl Load {
    fn name(self) -> &'static str {
        match self {
            Load::NewKeys => "new-keys",
            Load::Uniform => "uniform",
            Load::Zipf => "zipf",
            Load::Increment => "increment",
            Load::Get => "get",
        }
    }

    fn shape(self) -> Shape {
        match self {
            Load::NewKeys | Load::Uniform | Load::Zipf => BATCHES,
            Load::Increment | Load::Get => SINGLES,
        }
    }
}

/// Chooses the keys of requests. Keys have numbers, from 0.
struct Keys {
    existing: u64,
    /// For each key, the sum of the weights up to it.
    zipf_bounds: Vec<f64>,
    prng: Prng,
}

impl Keys {
    fn new(table_keys: usize) -> Keys {
        let add_weight = |sum: &mut f64, rank: usize| {
            *sum += (rank as f64).powf(-ZIPF_EXPONENT);
            Some(*sum)
        };
        Keys { existing: 0, zipf_bounds: (1..=table_keys).scan(0.0, add_weight).collect(), prng: Prng::new(1) }
    }

    /// A key like those of `dkc-bench`: a prefix of 8 bytes, and the scrambled number.
    fn next(&mut self, load: Load) -> [u8; 16] {
        let number = match load {
            Load::NewKeys => {
                self.existing += 1;
                self.existing - 1
            }
            Load::Zipf => {
                let unit = (self.prng.bits() >> 11) as f64 / (1u64 << 53) as f64;
                let weight = unit * self.zipf_bounds[self.existing as usize - 1];
                self.zipf_bounds.partition_point(|bound| *bound <= weight) as u64
            }
            Load::Uniform | Load::Increment | Load::Get => self.prng.below(self.existing),
        };
        let mut key = *b"0123abcd________";
        key[8..].copy_from_slice(&mix(number).to_le_bytes());
        key
    }
}

/// A connection with its session.
struct Client {
    connection: Connection,
    /// The stamp of its last increment.
    stamp: SessionStamp,
    /// Its encoded requests.
    frames: Vec<Vec<u8>>,
    /// How many of the frames were sent.
    sent: usize,
}

/// What a cluster has done so far.
struct Totals {
    parts: u64,
    entries: u64,
    messages: u64,
}

impl Totals {
    fn of(cluster: &Cluster) -> Totals {
        let entries = cluster.leaders().values().map(|(_, group)| group.last().0).sum();
        Totals { parts: cluster.host.parts_taken, entries, messages: cluster.host.peer_frames }
    }
}

/// A cluster and its clients.
struct Bench {
    cluster: Cluster,
    clients: Vec<Client>,
    /// The clients without a request in flight, in the order in which they send.
    ready: VecDeque<usize>,
    keys: Keys,
}

/// Measures each load on a new cluster, whose table grows to `table_keys`. Prints a line for each.
pub(crate) fn measure(mut cluster: Cluster, table_keys: usize) {
    let connect = |number| Connection { site: number % cluster.nodes(), id: ConnectionId(number as u64) };
    let connections: Vec<Connection> = (0..SINGLES.connections).map(connect).collect();
    let (welcome, sessions) = open_sessions(&mut cluster, &connections);
    let client = |(connection, credentials)| {
        let stamp = SessionStamp { credentials, sequence: Sequence(0), acked_up_to: Sequence(0) };
        Client { connection, stamp, frames: Vec::new(), sent: 0 }
    };
    let clients = connections.into_iter().zip(sessions).map(client).collect();
    let mut bench = Bench { cluster, clients, ready: VecDeque::new(), keys: Keys::new(table_keys) };

    for load in [Load::NewKeys, Load::Uniform, Load::Zipf, Load::Increment, Load::Get] {
        // Pages split in waves, so the cost of a new key is even only over a doubling of the table.
        let requests = match load {
            Load::NewKeys => table_keys / 2 / BATCH_KEYS,
            _ => table_keys / load.shape().table_keys_per_request,
        };
        bench.measure(load, requests.max(1), welcome.shards.len());
    }
}

impl Bench {
    /// Sends a load twice, and counts the second time.
    fn measure(&mut self, load: Load, requests: usize, shards: usize) {
        // The first time lets buffers and windows grow. Earlier requests no longer count as light clients by then.
        self.cluster.pass(LIGHT_CLIENT_MICROS);
        self.encode(load, requests);
        self.send(load, requests);
        self.check_replies(load, requests);

        self.encode(load, requests);
        let name = format!("{}/{shards}", load.name());
        let before = Totals::of(&self.cluster);
        let mut allocated = 0;
        callgrind::profile(&name, || {
            let allocations_before = allocations();
            self.send(load, requests);
            allocated = allocations() - allocations_before;
        });
        let after = Totals::of(&self.cluster);

        // The host copies each reply into a vector of its own. A server writes it into the buffer of its socket.
        allocated -= self.cluster.host.frames.len() as u64;
        self.check_replies(load, requests);
        println!(
            "name={name} requests={requests} keys={} parts={} allocations={allocated} entries={} messages={}",
            requests * load.shape().request_keys,
            after.parts - before.parts,
            after.entries - before.entries,
            after.messages - before.messages,
        );
    }

    /// Gives the clients their next requests, and makes room for the replies.
    fn encode(&mut self, load: Load, requests: usize) {
        let Shape { connections, request_keys, .. } = load.shape();
        for client in &mut self.clients {
            client.frames.clear();
            client.sent = 0;
        }
        self.ready = (0..connections).collect();
        self.cluster.host.frames.reserve(requests);

        let mut encoder = Encoder::new();
        let deltas = vec![1; request_keys];
        for number in 0..requests {
            let Client { stamp, frames, .. } = &mut self.clients[number % connections];
            let mut keys = PackedKeys::default();
            (0..request_keys).for_each(|_| keys.push(&self.keys.next(load)));
            let mut frame = Vec::new();
            if load == Load::Get {
                encoder.get(&mut frame, number as u64 + 1, &keys, ReadConsistency::Linearizable);
            } else {
                stamp.acked_up_to = stamp.sequence;
                stamp.sequence.0 += 1;
                encoder.increment(&mut frame, number as u64 + 1, &keys, &deltas, true, Some(&*stamp));
            }
            frames.push(frame);
        }
    }

    /// Runs the closed loop until all requests are answered, and all replicas have applied them. It allocates nothing itself.
    fn send(&mut self, load: Load, requests: usize) {
        let Bench { cluster, clients, ready, .. } = self;
        let Shape { connections, round_micros, .. } = load.shape();
        let mut answered = 0;
        let mut answered_at = cluster.host.now;
        while answered < requests {
            let arrivals = ready.len().min(connections.div_ceil(ARRIVAL_ROUNDS_MIN));
            for number in ready.drain(..arrivals) {
                let client = &mut clients[number];
                if let Some(frame) = client.frames.get(client.sent) {
                    client.connection.send(cluster, frame);
                    client.sent += 1;
                }
            }

            let first = cluster.host.frames.len();
            cluster.host.now = cluster.host.now.plus(round_micros);
            cluster.host.run_due_once();

            for (frame, _) in cluster.host.frames[first..].iter().filter(|(frame, _)| frame.answers) {
                ready.push_back(frame.connection.0 as usize);
                answered += 1;
                answered_at = cluster.host.now;
            }
            assert!(cluster.host.now < answered_at.plus(2 * REQUEST_WAIT_MICROS_MAX), "each request gets a reply");
        }
        cluster.pass(COMMIT_UPDATE_MICROS);
    }

    /// Each request must have a reply, with a count for each of its keys.
    fn check_replies(&mut self, load: Load, requests: usize) {
        let replies = take_replies(&mut self.cluster);
        assert_eq!(replies.len(), requests, "each request has one reply");
        for reply in &replies {
            let counts = match reply {
                Reply::Increment(reply) => &reply.values,
                Reply::Get(reply) => &reply.counts,
                other => panic!("the reply has no counts: {other:?}"),
            };
            let is_right = |count: &i64| match load {
                Load::NewKeys => *count == 1,
                Load::Get => *count >= 1,
                Load::Uniform | Load::Zipf | Load::Increment => *count >= 2,
            };
            assert_eq!(counts.iter().filter(|count| is_right(count)).count(), load.shape().request_keys, "{reply:?}");
        }
    }
}
