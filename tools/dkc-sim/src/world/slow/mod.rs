//! Slow worlds have no faults. Their links and disks are as slow as is supported, processes pause, all disks stall, and a
//! bulk load fills the links. Shards split, and a node joins. Light clients on every founder go on all the time.
//!
//! Slow must not be taken for dead. Once the cluster serves:
//!
//! - every request succeeds, also without a session;
//! - no leader is deposed, with one exception (`elections`), and no heartbeat waits behind data;
//! - entries, chunks and the batches of clients are not sent again needlessly;
//! - a core that sleeps has nothing to do. So it has reported every deadline.
//!
//! Time passes in even steps, and nothing is delayed but by `physics`. Some slow worlds have a `sick` node instead.

mod elections;
mod short_timeouts;
mod sick;
mod traffic;

pub(super) use sick::is_sick;
pub use sick::sick_seed;
pub(super) use traffic::Traffic;

use self::elections::Circumstances;
use super::World;
use super::clocks::Clocks;
use super::raw_clients::RawClient;
use crate::workload::{ClientRequest, CountersAsked};
use dkc_engine::store::checkpoint::CheckpointConfig;
use dkc_engine::store::{CONTROLLER_POLL_MICROS, SessionLimits, StoreConfig};
use dkc_raft::Envelope;
use dkc_types::cluster::ClusterChange;
use dkc_types::error::ErrorCode;
use dkc_types::limits::{
    CHECKPOINT_LOG_BYTES_MIN, CHECKPOINT_RATE_DEFAULT, DISK_STALL_MICROS_MAX, KEY_BYTES_MAX, PAGE_KEYS_MAX,
    REQUEST_WAIT_MICROS_MAX, SESSION_AGE_MICROS_DEFAULT, STORE_CACHE_BYTES_MAX,
};
use dkc_types::update::Update;
use dkc_wal::{Record, WalConfig};
use dkc_wire::client::Reply;

/// One of this many worlds is slow.
const SLOW_EVERY: u64 = 8;
const STEP_MICROS: u64 = 2_000;
/// The longest time for one phase.
const PHASE_MICROS_MAX: u64 = 120_000_000;
/// The longest pause of a process that is supported.
const PAUSE_MICROS_MAX: u64 = 250_000;
/// The time after a pause or a stall in which no other begins.
const RECOVERY_MICROS: u64 = 1_000_000;
/// The mean time between two requests of light clients, and between two attempts of an operator.
const LIGHT_INTERVAL_MICROS: u64 = 80_000;
const OPERATOR_INTERVAL_MICROS: u64 = 500_000;
/// A bulk load has batches of 128 KiB, and all are submitted at once. The largest fills the slowest link for 1.7 s.
const BATCH_KEYS: usize = 128;
const BATCHES_MAX: u64 = 32;
/// The applications of a slow world.
const LIGHT_APPLICATION: usize = 0;
const BULK_APPLICATION: usize = 1;

/// The seed of a slow world. Different numbers give different worlds.
#[must_use]
pub fn slow_seed(number: u64) -> u64 {
    number.wrapping_mul(SLOW_EVERY) + 6
}

pub(super) fn is_slow(seed: u64) -> bool {
    seed % SLOW_EVERY == slow_seed(0)
}

/// The timeout of an application's requests. That of a batch includes the wait for all batches before it.
pub(super) fn timeout_micros(application: usize) -> u64 {
    if application == BULK_APPLICATION { PHASE_MICROS_MAX / 2 } else { REQUEST_WAIT_MICROS_MAX }
}

impl World {
    pub(super) fn is_slow(&self) -> bool {
        is_slow(self.seed)
    }

    pub(super) fn run_slow_phases(&mut self) -> Result<(), String> {
        if is_sick(self.seed) {
            return self.run_sick_phases();
        }
        self.report.slow_worlds = 1;
        let batches = if self.prng.chance(1, 2) { BATCHES_MAX >> self.prng.below(3) } else { 0 };
        self.start_slow_cluster(batches > 0)?;
        self.traffic = Some(Traffic::default());
        let outcome = self.run_slow_loads(batches);
        let mut complaints: Vec<String> = self.traffic.take().iter().flat_map(Traffic::complaints).collect();
        complaints.extend(
            [self.failed_requests(0).filter(|_| outcome.is_ok()), self.repeated_batches(batches), outcome.err()]
                .into_iter()
                .flatten(),
        );
        if complaints.is_empty() { self.check_at_end() } else { Err(complaints.join("; ")) }
    }

    /// The store at one site sends a Raft message to another. `had_leader` says whether the term before had a leader.
    pub(super) fn note_traffic(&mut self, sites: [usize; 2], envelope: &Envelope, had_leader: bool) {
        let [from, to] = sites.map(|site| &self.nodes[site / self.stores]);
        let round_micros = from.disk_queue.sync_micros() + 2 * from.link_speed.slower(to.link_speed).delay_micros;
        if let Some(traffic) = &mut self.traffic {
            traffic.note(envelope, Circumstances { now: self.now, had_leader, round_micros });
        }
    }

    /// Starts the nodes with the settings of a server. Only the log's segments and writes are smaller, to save time.
    fn start_slow_cluster(&mut self, has_bulk: bool) -> Result<(), String> {
        let write_bytes_max = if has_bulk { 512 << 10 } else { 32 << 10 };
        self.config = StoreConfig {
            wal: WalConfig { segment_bytes: 8 * write_bytes_max as u64, write_bytes_max, keeps_all: false },
            checkpoints: CheckpointConfig::new(CHECKPOINT_LOG_BYTES_MIN, CHECKPOINT_RATE_DEFAULT),
            controller_poll_micros: CONTROLLER_POLL_MICROS,
            page_keys_max: PAGE_KEYS_MAX,
            cache_bytes_max: STORE_CACHE_BYTES_MAX,
            session_age_micros: SESSION_AGE_MICROS_DEFAULT,
            session_limits: SessionLimits::default(),
            ..self.config.clone()
        };
        (self.is_healed, self.clocks) = (true, Clocks::right());
        self.peers.heal();
        self.peers.is_fifo = true;
        self.raw_clients.clear();
        self.open_all()?;
        self.raw_clients = (0..self.config.founders.len() * self.stores).map(RawClient::new).collect();
        self.connect_raw_clients();
        self.fast_forward("the slow cluster does not start", |world| {
            world.agree() && world.cluster_state().is_some_and(|state| !state.is_empty())
        })
    }

    fn run_slow_loads(&mut self, batches: u64) -> Result<(), String> {
        self.serve_for(RECOVERY_MICROS)?;
        (0..batches).try_for_each(|_| self.submit_batch())?;
        for _ in 0..self.prng.below(4) {
            self.pause_or_stall()?;
        }
        self.serve_until("the bulk load does not end", |world| world.applications[BULK_APPLICATION].is_done())?;
        self.report.bulk_batches += batches;
        if self.prng.chance(1, 2) {
            self.split_and_join()?;
        }
        let deadline = self.now.plus(PHASE_MICROS_MAX);
        while !(self.is_answered() && self.raw_clients.iter().all(|client| client.waiting.is_empty()))
            && self.now < deadline
        {
            self.slow_step()?;
        }
        Ok(())
    }

    /// The children of a split have no log from the beginning, so they move by snapshots.
    fn split_and_join(&mut self) -> Result<(), String> {
        let shards = self.config.founding_map.shards.len();
        self.ask_for(ClusterChange::SetMinShards(2 * shards as u32));
        self.serve_until("the shards do not split", |world| {
            world.asked_change.is_none() && world.splits.count() >= shards as u64
        })?;
        let node = self.config.founders.len();
        if node == self.nodes.len() {
            return Ok(());
        }
        self.ask_for(ClusterChange::Join { invitation: 0, replaces: None, description: self.description(node) });
        self.serve_until("no replica moves to a new node", |world| world.report.replicas_ended > 0 && world.is_placed())
    }

    /// Some processes pause, or all disks stall.
    fn pause_or_stall(&mut self) -> Result<(), String> {
        let before = self.prng.below(RECOVERY_MICROS / 2);
        self.serve_for(before)?;
        if self.prng.chance(1, 3) {
            return self.stall_all_disks();
        }
        for node in 0..self.nodes.len() {
            if self.prng.chance(1, 2) {
                self.suspend_process(node, PAUSE_MICROS_MAX);
            }
        }
        self.serve_for(PAUSE_MICROS_MAX + RECOVERY_MICROS)
    }

    fn stall_all_disks(&mut self) -> Result<(), String> {
        let until = self.now.plus(DISK_STALL_MICROS_MAX);
        self.nodes.iter_mut().for_each(|node| node.disk_queue.stall(until));
        self.traffic.iter_mut().for_each(|traffic| traffic.elections.note_stall(self.now..until));
        self.report.disk_stalls += 1;
        self.note(&format!("all disks stall until {until}"));
        self.serve_for(DISK_STALL_MICROS_MAX + RECOVERY_MICROS)
    }

    /// The keys are long and random, so that few of them make a large snapshot.
    fn submit_batch(&mut self) -> Result<(), String> {
        let mut key =
            || (0..KEY_BYTES_MAX / 8).map(|_| self.prng.bits().to_le_bytes()).collect::<Vec<_>>().into_flattened();
        let items = (0..BATCH_KEYS).map(|_| (key(), -1)).collect();
        self.submit_exactly_once(
            BULK_APPLICATION,
            ClientRequest::Increment { items, update: Update::Add, want_values: false },
        )
    }

    fn send_light_request(&mut self) -> Result<(), String> {
        let keys = (0..=self.prng.below(3)).map(|_| format!("key {}", self.prng.below(64)).into_bytes());
        let keys: Vec<Vec<u8>> = keys.collect();
        let request = match self.prng.below(16) {
            0 => ClientRequest::TopK { k: 2, local: false },
            1..=5 => ClientRequest::Get { keys, local: false },
            _ => {
                let items = keys.into_iter().map(|key| (key, 1)).collect();
                ClientRequest::Increment { items, update: Update::Add, want_values: true }
            }
        };
        if self.prng.chance(1, 4) {
            return self.submit_exactly_once(LIGHT_APPLICATION, request);
        }
        let client = self.prng.below(self.raw_clients.len() as u64) as usize;
        self.ask(client, CountersAsked::default(), request);
        Ok(())
    }

    fn serve_for(&mut self, micros: u64) -> Result<(), String> {
        let until = self.now.plus(micros);
        self.serve_until("time does not pass", |world| world.now >= until)
    }

    /// Serves light clients until a condition holds. `what` is wrong if it never does.
    fn serve_until(&mut self, what: &str, is_done: impl Fn(&World) -> bool) -> Result<(), String> {
        for _ in 0..PHASE_MICROS_MAX / STEP_MICROS {
            if self.prng.chance(STEP_MICROS, LIGHT_INTERVAL_MICROS) {
                if is_done(self) {
                    return Ok(());
                }
                self.send_light_request()?;
            }
            if self.prng.chance(STEP_MICROS, OPERATOR_INTERVAL_MICROS) {
                self.operate_sometimes();
            }
            self.slow_step()?;
        }
        Err(what.into())
    }

    fn slow_step(&mut self) -> Result<(), String> {
        self.timed_step(STEP_MICROS)?;
        if self.prng.chance(1, 4) {
            let site = self.prng.below(self.sites() as u64) as usize;
            self.check_sleep(site)?;
            self.applications_tick()?;
        }
        self.deliver_to_sockets()
    }

    /// Describes the errors of the requests from the `first` on. A missing reply is an error.
    fn failed_requests(&self, first: usize) -> Option<String> {
        let error_of = |reply: &Option<Reply>| match reply {
            Some(Reply::Increment(reply)) => {
                (0..reply.len()).map(|key| reply.outcome(key)).find(|code| *code != ErrorCode::Ok)
            }
            Some(Reply::Error { code, .. }) => Some(*code),
            Some(_) => None,
            None => Some(ErrorCode::Unknown),
        };
        let mut errors = self.model.requests[first..].iter().filter_map(|request| error_of(&request.reply));
        let first = errors.next()?;
        Some(format!(
            "requests fail: {} of {}, the first with {first:?}",
            1 + errors.count(),
            self.model.requests.len()
        ))
    }

    /// A batch that a client sends again is logged again. Hedged requests and light clients may add half of the load.
    fn repeated_batches(&self, batches: u64) -> Option<String> {
        let size = |record: &Record| if let Record::Entry { payload, .. } = record { payload.len() } else { 0 };
        let logged: usize = self.ledger.records().iter().map(size).sum();
        let submitted = batches as usize * BATCH_KEYS * KEY_BYTES_MAX;
        (batches > 0 && 2 * logged > 3 * submitted)
            .then(|| format!("batches are sent again: {logged} bytes are logged for {submitted}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sabotage::Sabotage;
    use dkc_types::ids::NodeNumber;

    /// A node is drained, and all disks stall as soon as the vote requests of its first transfer are sent.
    fn stall_during_a_transfer(world: &mut World) -> Result<Vec<String>, String> {
        world.start_slow_cluster(false)?;
        world.serve_for(5 * RECOVERY_MICROS)?;
        world.traffic = Some(Traffic::default());
        world.ask_for(ClusterChange::Drain { node: NodeNumber(1), micros: PHASE_MICROS_MAX });
        let deadline = world.now.plus(PHASE_MICROS_MAX);
        while !world.traffic.iter().any(|traffic| traffic.elections.transfers_won().next().is_some()) {
            assert!(world.now < deadline, "seed {}: no leadership is transferred", world.seed);
            if world.prng.chance(STEP_MICROS, OPERATOR_INTERVAL_MICROS) {
                world.operate_sometimes();
            }
            world.slow_step()?;
        }
        world.stall_all_disks()?;
        let traffic = world.traffic.as_ref().expect("it was just set");
        assert!(traffic.elections.transfers_won().all(|won| won), "seed {}: a transfer has failed", world.seed);
        Ok(traffic.complaints().collect())
    }

    /// Random worlds rarely get there. It fails unless voters extend the election of a transfer.
    #[test]
    fn voters_with_slow_disks_wait_for_a_stall_during_a_transfer() {
        let has_slow_disks = |world: &World| world.nodes.iter().all(|node| node.disk_queue.sync_micros() >= 50_000);
        let seeds = (0..).map(slow_seed).filter(|seed| !is_sick(*seed));
        for mut world in seeds.map(|seed| World::new(seed, Sabotage::None, None)).filter(has_slow_disks).take(4) {
            assert_eq!(stall_during_a_transfer(&mut world), Ok(Vec::new()), "seed {}", world.seed);
        }
    }
}
