//! Splits without faults, in a world whose disks and network take a fixed time.

use crate::workload::{ClientRequest, CountersAsked};
use crate::world::splits::*;
use dkc_types::ids::FormatLevel;
use dkc_types::limits::{SESSION_AGE_MICROS_DEFAULT, STORE_CACHE_BYTES_MAX, TURN_WORK_MAX};
use dkc_types::update::Update;
use dkc_wire::client::Reply;

/// The time of a sync, and of one way through the network.
const STEP_MICROS: u64 = 250;
/// A request may wait for 12 syncs and 12 round trips.
const WAIT_STEPS_MAX: u64 = 12 * 3;
/// Requests in flight for each client.
const REQUESTS_IN_FLIGHT: usize = 2;
const STEPS_MAX: u64 = 20_000;
/// The further turns of all stores within one step.
const TURNS_MAX: usize = 16;

impl World {
    /// Completes the disk operations and delivers the messages that were under way, and runs each store once.
    fn step_with_clients(&mut self) -> Result<(), String> {
        (0..8).try_for_each(|_| self.deliver_to_sockets())?;
        self.timed_step(STEP_MICROS)?;
        // Within a node, events take no time. A store with work left runs its next turn at once, as a server does.
        for _ in 0..TURNS_MAX {
            while let Some(site) =
                (0..self.sites()).find(|site| self.core(*site).is_some_and(|core| !core.inbox.is_empty()))
            {
                self.turn_with(site, usize::MAX, 0)?;
            }
            if let Some(site) = (0..self.sites()).find(|site| self.is_awake(*site)) {
                self.turn_with(site, usize::MAX, 1)?;
            }
        }
        self.applications_tick()
    }

    fn increment_of_some_keys(&mut self) -> ClientRequest {
        let items = (0..4).map(|_| (format!("key {}", self.prng.below(64)).into_bytes(), 1)).collect();
        ClientRequest::Increment { items, update: Update::Add, want_values: true }
    }

    /// Keeps a client with a session and one without busy, until a condition holds. Returns the longest wait of a request,
    /// in steps.
    fn run_under_load(&mut self, is_done: impl Fn(&World) -> bool) -> Result<u64, String> {
        let (mut waiting, mut longest) = (Vec::new(), 0);
        for step in 0..STEPS_MAX {
            if is_done(self) && waiting.is_empty() {
                return Ok(longest);
            }
            if !is_done(self) && self.raw_clients[0].waiting.len() < REQUESTS_IN_FLIGHT {
                waiting.push((self.model.requests.len(), step));
                let read = ClientRequest::TopK { k: 5, local: false };
                let request = if self.prng.chance(1, 4) { read } else { self.increment_of_some_keys() };
                self.ask(0, CountersAsked::default(), request);
            }
            if !is_done(self) && waiting.len() < self.raw_clients[0].waiting.len() + REQUESTS_IN_FLIGHT {
                waiting.push((self.model.requests.len(), step));
                let request = self.increment_of_some_keys();
                self.submit_exactly_once(0, request)?;
            }
            self.step_with_clients()?;
            for (request, sent) in waiting.extract_if(.., |(request, _)| self.model.requests[*request].reply.is_some())
            {
                longest = longest.max(step - sent);
                match &self.model.requests[request].reply {
                    Some(Reply::Increment(reply)) if reply.outcomes.is_empty() => {}
                    Some(Reply::TopK(_)) => {}
                    other => return Err(format!("a client sees {other:?}")),
                }
            }
        }
        Err(format!("the load does not end; {}", self.describe_waiting_clients()))
    }
}

/// Lets the planner split all shards of a healthy cluster under load.
fn split_under_load(mut world: World) -> Result<(), String> {
    world.config.cache_bytes_max = STORE_CACHE_BYTES_MAX;
    world.config.session_age_micros = SESSION_AGE_MICROS_DEFAULT;
    world.config.controller_poll_micros = 40_000;
    world.peers.is_fifo = true;
    world.heal()?;
    world.away.clear();
    world.repair_clocks();
    world.fast_forward("the cluster does not start", |world| world.agree() && world.is_placed())?;
    // The limit of the wait is for the budget of a server.
    for site in 0..world.sites() {
        world.core(site).expect("all nodes run").work_max = TURN_WORK_MAX;
    }
    let warm = world.now.plus(100 * STEP_MICROS);
    world.run_under_load(|world| world.now >= warm)?;
    let shards = world.splits.present.shards().len() as u64;
    let installed = world.report.installed;
    world.ask_for(ClusterChange::SetMinShards(2 * shards as u32));
    let longest = world.run_under_load(|world| world.splits.count() == shards)?;
    println!("seed {}: the longest wait is {longest} steps", world.seed);
    assert!(longest <= WAIT_STEPS_MAX, "a request has waited for {longest} steps");
    assert_eq!(world.report.installed, installed, "nothing is sent as a snapshot");
    world.check_at_end()
}

#[test]
fn shards_split_under_load_without_errors_snapshots_or_long_waits() {
    let worlds = (0..).map(|seed| World::new(seed, Sabotage::None, None));
    let is_fit = |world: &World| {
        world.is_cluster()
            && world.nodes.iter().all(|node| node.link_speed.is_instant())
            && world.nodes.len() == world.config.founders.len()
            && world.levels.present >= FormatLevel::OLDEST
            && world.splits.present.shards().len() > 1
    };
    for world in worlds.filter(is_fit).take(2) {
        let seed = world.seed;
        assert_eq!(split_under_load(world), Ok(()), "seed {seed}");
    }
}
