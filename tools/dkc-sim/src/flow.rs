//! Checks the two promises of flow control, under loads that never pause:
//!
//! 1. What a light request waits for does not grow with the bulk load in flight, the shards or the nodes.
//! 2. A bulk load gets its share, however many light clients there are.
//!
//! Stores run one turn in each round, so their budget is their speed. One store has half the budget: it skips every second
//! round. A wait is measured in keys that stores apply meanwhile, so no result depends on the machine.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use dkc_engine::gateway::ConnectionId;
use dkc_engine::host::ClusterHost;
use dkc_engine::store::StoreConfig;
use dkc_testkit::mutant::assert_caught;
use dkc_types::clock::WallClock;
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::{KeyHash, Micros, ShardId};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{PAGE_KEYS_MAX, REQUEST_BYTES_MAX, TURN_WORK_MAX};
use dkc_types::prng::Prng;
use dkc_wal::WalConfig;
use dkc_wire::client::{Encoder, Hello};
use dkc_wire::frame::Frame;

/// About the time of a short turn.
const ROUND_MICROS: u64 = 250;
const WARMUP_ROUNDS: u64 = 300;
const MEASURED_ROUNDS: u64 = 900;
/// The store with half the budget.
const SLOW_SITE: usize = 0;
const KEYS: u128 = 8_192;
const BATCH_KEYS: usize = 1_024;

/// A cluster and its load.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    nodes: usize,
    shards: u32,
    /// The batches in flight at each node.
    batches: usize,
    /// Further clients of each node, with one increment in flight each.
    crowd: usize,
}

const USUAL: Scenario = Scenario { nodes: 3, shards: 12, batches: 16, crowd: 0 };
static USUAL_OUTCOME: LazyLock<Outcome> = LazyLock::new(|| measure(USUAL));

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    /// The light clients whose waits are measured.
    Reader,
    Writer,
    Loader,
    Crowd,
}

/// What the clients of one role have got since the warm-up.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    replies: u64,
    /// For the measured clients: the keys that the busiest store has applied while their requests waited.
    waited_keys: u64,
}

struct Client {
    site: usize,
    role: Role,
    /// The keys that each store had applied when the last request was sent.
    applied_before: Vec<i128>,
}

struct Run {
    cluster: ClusterHost,
    /// By connection.
    clients: Vec<Client>,
    tallies: BTreeMap<Role, Tally>,
    keys: Vec<[u8; 16]>,
    /// The keys of the shards that the slow store does not lead. Only its reports can pace a load of these keys.
    keys_led_elsewhere: Vec<[u8; 16]>,
    encoder: Encoder,
    prng: Prng,
}

impl Run {
    fn start(scenario: Scenario) -> Run {
        let addresses: Vec<String> = (0..scenario.nodes).map(|node| format!("node{node}:7400")).collect();
        let wal = WalConfig { segment_bytes: 8 << 20, write_bytes_max: 1 << 20, keeps_all: false };
        let tune = |config| StoreConfig { wal, page_keys_max: PAGE_KEYS_MAX, ..config };
        let mut cluster = ClusterHost::found(&addresses, scenario.shards, WallClock::showing(Micros(0), 1 << 50), tune);
        cluster.hosts.iter_mut().for_each(|host| host.discards_log = true);

        // Leaders move to their preferred stores.
        cluster.advance(6_000_000);
        let map = &cluster.hosts[0].config.founding_map;
        let keys: Vec<[u8; 16]> = (0..KEYS).map(u128::to_be_bytes).collect();
        let is_led_elsewhere = |key: &[u8; 16]| {
            let hash = KeyHash::of(map.routing_seed, key);
            let owns = |shard: &ShardId| map.range_of(*shard).is_some_and(|range| range.contains(hash));
            cluster.leader((1..=scenario.shards).map(ShardId).find(owns).expect("a shard")) != Some(SLOW_SITE)
        };
        let keys_led_elsewhere = keys.iter().copied().filter(is_led_elsewhere).collect();

        let (clients, tallies) = Default::default();
        let mut run =
            Run { cluster, clients, tallies, keys, keys_led_elsewhere, encoder: Encoder::new(), prng: Prng::new(1) };
        for site in 0..scenario.nodes {
            run.connect(site, Role::Loader, scenario.batches);
            run.connect(site, Role::Reader, 1);
            run.connect(site, Role::Writer, 1);
            (0..scenario.crowd).for_each(|_| run.connect(site, Role::Crowd, 1));
        }
        run
    }

    fn connect(&mut self, site: usize, role: Role, requests: usize) {
        let connection = self.clients.len();
        self.clients.push(Client { site, role, applied_before: Vec::new() });
        let mut frame = Vec::new();
        let hello = Hello::new("");
        self.encoder.hello(&mut frame, 1, &hello);
        self.deliver(connection, &frame);
        (0..requests).for_each(|_| self.send(connection));
    }

    fn send(&mut self, connection: usize) {
        let role = self.clients[connection].role;
        let count = if role == Role::Loader { BATCH_KEYS } else { 1 };
        let mut keys = PackedKeys::default();
        let is_apart = role == Role::Loader && self.clients[connection].site != SLOW_SITE;
        let pool = if is_apart { &self.keys_led_elsewhere } else { &self.keys };
        (0..count).for_each(|_| keys.push(&pool[self.prng.below(pool.len() as u64) as usize]));

        let mut frame = Vec::new();
        match role {
            Role::Reader => self.encoder.get(&mut frame, 2, &keys, ReadConsistency::Linearizable),
            _ => self.encoder.increment(&mut frame, 2, &keys, &vec![1; count], false, None),
        }
        if matches!(role, Role::Reader | Role::Writer) {
            self.clients[connection].applied_before = self.applied_keys();
        }
        self.deliver(connection, &frame);
    }

    fn deliver(&mut self, connection: usize, bytes: &[u8]) {
        let frame = Frame::parse(bytes, REQUEST_BYTES_MAX).expect("our own encoding").expect("a whole frame");
        self.cluster.request(self.clients[connection].site, ConnectionId(connection as u64), frame);
    }

    /// Each increment adds 1, so the counts of a store tell how many keys it has applied.
    fn applied_keys(&self) -> Vec<i128> {
        self.cluster.stores().map(|(_, store)| store.sum_of_counts()).collect()
    }

    /// Runs rounds. Each client sends its next request as soon as it has a reply.
    fn run(&mut self, rounds: u64) {
        self.tallies.clear();
        for round in 0..rounds {
            self.cluster.now = self.cluster.now.plus(ROUND_MICROS);
            for site in (0..self.cluster.hosts.len()).filter(|site| *site != SLOW_SITE || round % 2 == 0) {
                self.cluster.turn(site);
            }

            for (frame, _) in std::mem::take(&mut self.cluster.frames) {
                assert_eq!(frame.refused, None);
                if frame.answers && frame.asked.keys > 0 {
                    self.note_reply(frame.connection.0 as usize);
                    self.send(frame.connection.0 as usize);
                }
            }
        }
    }

    fn note_reply(&mut self, connection: usize) {
        let Client { site, role, ref applied_before } = self.clients[connection];
        let is_measured = !applied_before.is_empty();
        if is_measured && site != SLOW_SITE {
            return;
        }

        let applied = if is_measured { self.applied_keys() } else { Vec::new() };
        let waited_keys = applied.iter().zip(applied_before).map(|(now, before)| now - before).max();
        let tally = self.tallies.entry(role).or_default();
        tally.replies += 1;
        tally.waited_keys += waited_keys.unwrap_or(0) as u64;
    }
}

/// What a scenario has shown.
#[derive(Debug)]
struct Outcome {
    /// The mean keys that a Get and an increment at the slow store have waited behind.
    waited_keys: [u64; 2],
    /// The keys that the bulk load and the crowd have counted.
    bulk_keys: u64,
    crowd_keys: u64,
}

fn measure(scenario: Scenario) -> Outcome {
    let mut run = Run::start(scenario);
    run.run(WARMUP_ROUNDS);
    run.run(MEASURED_ROUNDS);

    let tally = |role| run.tallies.get(&role).copied().unwrap_or_default();
    let mean_wait = |role| tally(role).waited_keys.checked_div(tally(role).replies).expect("light clients get replies");
    let outcome = Outcome {
        waited_keys: [Role::Reader, Role::Writer].map(mean_wait),
        bulk_keys: tally(Role::Loader).replies * BATCH_KEYS as u64,
        crowd_keys: tally(Role::Crowd).replies,
    };
    println!("{scenario:?}: {outcome:?}");
    outcome
}

/// Asserts that light requests wait behind at most a quarter more keys than usually.
fn assert_no_longer_wait(scenario: Scenario) {
    let other = measure(scenario);
    assert!(2 * other.bulk_keys >= USUAL_OUTCOME.bulk_keys, "the bulk load goes on");
    let [usual, other] = [USUAL_OUTCOME.waited_keys, other.waited_keys];
    assert!((0..2).all(|kind| 4 * other[kind] <= 5 * usual[kind]), "{other:?} keys instead of {usual:?}");
}

#[test]
fn a_light_request_waits_for_two_full_turns_at_most() {
    fn assert_short(outcome: &Outcome) {
        assert!(outcome.bulk_keys > 0 && outcome.waited_keys.iter().all(|keys| *keys <= 2 * TURN_WORK_MAX as u64));
    }
    assert_short(&USUAL_OUTCOME);
    assert_caught("bulk-ignores-followers", || assert_short(&measure(USUAL)));
}

#[test]
fn a_light_request_waits_no_longer_beside_four_times_the_bulk_load() {
    assert_no_longer_wait(Scenario { batches: 4 * USUAL.batches, ..USUAL });
}

#[test]
fn a_light_request_waits_no_longer_with_sixteen_times_the_shards() {
    assert_no_longer_wait(Scenario { shards: 16 * USUAL.shards, ..USUAL });
}

#[test]
fn a_light_request_waits_no_longer_with_nine_nodes() {
    assert_no_longer_wait(Scenario { nodes: 9, shards: 3 * USUAL.shards, ..USUAL });
}

#[test]
fn a_bulk_load_gets_its_share_beside_thousands_of_light_clients() {
    let test = || {
        let Outcome { bulk_keys, crowd_keys, .. } = measure(Scenario { crowd: 1_000, ..USUAL });
        assert!(3 * bulk_keys >= crowd_keys && 3 * crowd_keys >= bulk_keys, "{bulk_keys} and {crowd_keys} keys");
    };
    test();
    assert_caught("bulk-has-no-share", test);
}
