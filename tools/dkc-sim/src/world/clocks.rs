//! Clocks. Each machine has a wall clock of its own, and each process a monotonic one. The world has the true time.
//!
//! Some machines have *faulty* clocks, which show another time after each start and each step: seconds to years from the true
//! time, ahead or behind. The others are within a tenth of a second. Such a fault may move to another node. A machine
//! may also be *shifted*: both its clocks stop or jump together, so that it sees no step. Or it is *suspended*: only its
//! monotonic clock stops, and that excuses no local read for a wrong age.
//!
//! The laws:
//!
//! - While only a minority of the clocks is faulty, no store has a wrong time. It may have none.
//! - In a healed world, a shifted machine gives no other node a wrong time, and gets the true time back. During faults it
//!   may be the only node that another one can ask, so there a shift suspends the first law. So does a step that
//!   cancels a leap of the true time, which to that machine is a pause.
//! - A single server deletes nothing by a time that has not been steady yet, except to make room for writes.
//! - With enough memory, nothing is deleted that only a jump has made expire (`clocks/wrong_clock.rs`).
//! - No leader sweeps event ids by a time that it has not reached.
//! - In a healed world every store gets the true time, and due keys and event ids go without any request.

mod holds;
mod wrong_clock;

use std::collections::BTreeMap;
use std::ops::Range;

use super::World;
use crate::model::PausedRead;
use crate::workload::CountersAsked;
use dkc_engine::store::meta::cluster_clock::OWN_STEP_MICROS_MIN;
use dkc_engine::store::part::{PartReply, PartResult};
use dkc_types::clock::WallClock;
use dkc_types::cluster::NodeState;
use dkc_types::held_back::ClockRecord;
use dkc_types::ids::{FormatLevel, Micros, ShardId, UnixMillis};
use dkc_types::limits::{CLOCK_SKEW_MICROS_MAX, DRIVER_SLEEP_MICROS_MAX};
use dkc_types::namespace::Periods;
use dkc_types::prng::{Prng, mix};

/// When simulated worlds begin, in microseconds since 1970.
const WORLD_BEGINS: u64 = 1_700_000_000_000_000;
/// How far right clocks are from the true time, at most.
const RIGHT_MICROS_MAX: u64 = 100_000;
/// How far a store's time may be from the true time. Each store that passes a time on may add half of the largest skew.
const ERROR_MICROS_MAX: u64 = 3 * CLOCK_SKEW_MICROS_MAX;
/// The shortest leap of the true time.
const LEAP_MICROS_MIN: u64 = 2_000_000;
/// For how long keys go on expiring while no request comes.
const QUIET_MICROS: u64 = 300_000;
/// The longest stall of network and disks during which stores lack the time. Leaders outlast it.
const STALL_MICROS_MAX: u64 = 160_000;
/// The shortest TTL of an event id. A new time need not hold for longer than the TTL.
const ID_TTL_MICROS_MIN: u64 = 1_000_000;
/// Within this many polls, the controller has sampled all clocks and every store has asked it for the time.
const SETTLE_POLLS: u64 = 3;
/// Periods that are kept for longer than any hold.
const DAILY: Periods = Periods { seconds: 86_400, kept: 1 };

/// The true time, and which clocks are faulty.
#[derive(Default)]
pub(super) struct Clocks {
    /// How many times faster than in the world the time of day passes.
    pace: u64,
    /// Sometimes the time of day leaps ahead by this much at most, as if all machines were suspended. 0 if it never does.
    leap_micros_max: u64,
    /// The sum of these leaps.
    leaped_micros: u64,
    /// The nodes with faulty clocks.
    faulty: Vec<usize>,
    /// Whether half of the voters or more may have had faulty clocks, or a machine was shifted during faults. Then stores
    /// may have a wrong time.
    may_be_wrong: bool,
    /// The node that was shifted in a healed world. Only its stores may have a wrong time.
    shifted: Option<usize>,
    /// For how long a new time must hold before periods are deleted by it.
    pub(super) steady_micros_min: u64,
    /// Whether data is held back after a jump. Otherwise the operator accepts each jump at once: at a
    /// faster pace, every turn is one.
    pub(super) keeps_jumps: bool,
    /// What each node has saved about the cluster's clock.
    pub(super) saved: BTreeMap<usize, ClockRecord>,
    /// How far the clocks that are not faulty are ahead.
    ahead_micros: i64,
}

/// A fault of both clocks of a machine, with its length in microseconds.
#[derive(Clone, Copy, Debug)]
enum Shift {
    /// The machine is paused, like a virtual machine whose clocks stop with it.
    Pause(u64),
    /// Its clock source jumps ahead.
    Jump(u64),
}

/// The clocks of a running process.
pub(super) struct ProcessClocks {
    /// What its monotonic clock shows at time 0 of the world.
    origin: i64,
    /// Until this time of the world, both clocks stand still at what they will show then.
    pub(super) stopped_until: Micros,
    /// When the machine was paused, in the time of the world and in order.
    pauses: Vec<Range<Micros>>,
    /// How far the wall clock is ahead of the true time.
    error_micros: i64,
    /// What each store has seen of the wall clock. A store misses a step that is undone before it reads the clock.
    seen: Vec<SeenClock>,
}

#[derive(Clone, Copy)]
struct SeenClock {
    error_micros: i64,
    /// The sum of the true time's leaps until then.
    leaped_micros: u64,
    origin: i64,
    /// The time of the world at which the process started, or the store last saw a step of more than the largest skew.
    stepped_at: Micros,
}

impl Clocks {
    /// The clocks of a world whose shards have `replicas` replicas each, on `nodes` nodes.
    pub(super) fn new(prng: &mut Prng, replicas: usize, nodes: usize) -> Clocks {
        let pace = [1, 60, 3_000, 100_000][prng.below(4) as usize];
        let faulty = match prng.below(8) {
            0..=1 => 0,
            2 => nodes,
            _ => ((replicas - 1) / 2).max(1),
        };
        let first = prng.below(nodes as u64) as usize;
        // Stores that synchronize would take a faster time of day for a step in each loop iteration.
        let leaps = nodes > 1;
        let steady_micros_min = if prng.chance(1, 2) { 0 } else { 10_000 << prng.below(8) };
        Clocks {
            pace: if leaps { 1 } else { pace },
            leap_micros_max: if leaps { (pace - 1) * 1_000_000 } else { 0 },
            leaped_micros: 0,
            faulty: (first..first + faulty).map(|node| node % nodes).collect(),
            may_be_wrong: false,
            shifted: None,
            steady_micros_min,
            keeps_jumps: pace == 1 && steady_micros_min > 0,
            saved: BTreeMap::new(),
            ahead_micros: 0,
        }
    }

    /// Clocks without faults.
    pub(super) fn right() -> Clocks {
        Clocks { pace: 1, ..Clocks::default() }
    }

    /// The true time, in microseconds since 1970.
    fn true_micros(&self, now: Micros) -> u64 {
        WORLD_BEGINS + self.pace * now.0 + self.leaped_micros
    }
}

impl ProcessClocks {
    /// What the monotonic clock shows at a time of the world.
    pub(super) fn monotonic(&self, now: Micros) -> Micros {
        Micros(now.max(self.stopped_until).0.saturating_add_signed(self.origin))
    }

    /// How much time has passed in the world, at most, while the monotonic clock measured its last `micros`.
    fn with_pauses(&self, now: Micros, micros: u64) -> u64 {
        self.pauses.iter().rev().fold(micros, |passed, pause| match now.0.saturating_sub(pause.end.0) <= passed {
            true => passed.saturating_add(pause.end.min(now).0.saturating_sub(pause.start.0)),
            false => passed,
        })
    }

    /// Whether a step of the wall clock has cancelled a leap since a store's last reading. Then neither clock shows
    /// that time has passed, as on a machine that was paused.
    fn hides_leap(&mut self, store: usize, leaped_micros: u64) -> bool {
        let seen = &mut self.seen[store];
        let leap = leaped_micros - std::mem::replace(&mut seen.leaped_micros, leaped_micros);
        let jump = self.origin - std::mem::replace(&mut seen.origin, self.origin);
        let step = leap as i64 + self.error_micros - seen.error_micros;
        leap > 0 && [step, jump].iter().all(|micros| micros.unsigned_abs() <= OWN_STEP_MICROS_MIN)
    }

    /// A store has read the wall clock. Returns when it last saw a step.
    fn note_reading(&mut self, store: usize, now: Micros) -> Micros {
        let seen = &mut self.seen[store];
        if std::mem::replace(&mut seen.error_micros, self.error_micros).abs_diff(self.error_micros) > ERROR_MICROS_MAX {
            seen.stepped_at = now;
        }
        seen.stepped_at
    }
}

impl World {
    /// The clocks with which a node starts.
    pub(super) fn boot_clocks(&mut self, node: usize) -> ProcessClocks {
        let (origin, error_micros) = (1 << self.prng.below(40), self.clock_error(node));
        ProcessClocks {
            origin,
            stopped_until: Micros(0),
            pauses: Vec::new(),
            error_micros,
            seen: vec![
                SeenClock {
                    error_micros,
                    leaped_micros: self.clocks.leaped_micros,
                    origin,
                    stepped_at: self.now
                };
                self.stores
            ],
        }
    }

    fn clock_error(&mut self, node: usize) -> i64 {
        let micros = match self.prng.below(4) {
            _ if !self.clocks.faulty.contains(&node) => {
                return self.prng.below(RIGHT_MICROS_MAX) as i64 + self.clocks.ahead_micros;
            }
            0 => return 0,
            1 => self.prng.below(1 << 34),
            _ => {
                self.report.jumping_worlds = u64::from(self.levels.last == FormatLevel::NEWEST);
                (1 << 46) + self.prng.below(1 << 49)
            }
        };
        if self.prng.chance(1, 2) { micros as i64 } else { -(micros as i64) }
    }

    /// What the wall clock of a running node shows.
    pub(super) fn wall_clock(&self, node: usize) -> Option<WallClock> {
        let clocks = &self.nodes[node].process.as_ref()?.clocks;
        let shown =
            self.clocks.true_micros(self.now.max(clocks.stopped_until)).saturating_add_signed(clocks.error_micros);
        Some(WallClock::showing(clocks.monotonic(self.now), shown))
    }

    /// The wall clock of a machine steps to another time.
    fn step_wall_clock(&mut self, node: usize) {
        let error_micros = self.clock_error(node);
        let Some(process) = &mut self.nodes[node].process else { return };
        process.clocks.error_micros = error_micros;
        self.note(&format!("the wall clock of node {node} is {error_micros} us ahead"));
    }

    /// The time of day leaps ahead, and no monotonic clock does.
    fn leap(&mut self) {
        if self.clocks.leap_micros_max > 0 {
            let micros = LEAP_MICROS_MIN + self.prng.below(self.clocks.leap_micros_max);
            self.clocks.leaped_micros += micros;
            self.note(&format!("the true time leaps by {micros} us"));
        }
    }

    /// Both clocks of a machine stop or jump. Its wall clock stays wrong until it steps.
    fn shift_machine(&mut self, node: usize, shift: Shift) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let micros = match shift {
            Shift::Pause(micros) => {
                let begins_at = process.clocks.stopped_until.max(self.now);
                process.clocks.stopped_until = begins_at.plus(micros);
                process.clocks.pauses.push(begins_at..process.clocks.stopped_until);
                process.suspended_until = process.suspended_until.max(process.clocks.stopped_until);
                -(micros as i64)
            }
            Shift::Jump(micros) => micros as i64,
        };
        process.clocks.origin += micros;
        process.clocks.error_micros += micros;
        self.report.clock_shifts += 1;
        self.note(&format!("both clocks of node {node}: {shift:?}"));
    }

    /// Suspends a machine. Its monotonic clock pauses, while its wall clock keeps running.
    fn suspend_machine(&mut self, node: usize, micros: u64) {
        let Some(process) = &mut self.nodes[node].process else { return };
        process.clocks.stopped_until = process.clocks.stopped_until.max(self.now).plus(micros);
        process.suspended_until = process.suspended_until.max(process.clocks.stopped_until);
        process.clocks.origin -= micros as i64;
        self.note(&format!("the machine of node {node} sleeps for {micros} us"));
    }

    /// A faulty wall clock is corrected, and at the same moment that of this node goes wrong.
    fn move_clock_fault(&mut self, node: usize) {
        if self.clocks.faulty.is_empty() || self.clocks.faulty.contains(&node) {
            return;
        }
        let corrected = self.clocks.faulty.remove(0);
        self.clocks.faulty.push(node);
        self.step_wall_clock(corrected);
        self.step_wall_clock(node);
        self.report.clock_faults_moved += 1;
    }

    /// A fault of one node's clocks. Mostly the monotonic clock jumps ahead, and the wall clock steps.
    pub(super) fn disturb_clocks(&mut self, node: usize) {
        // Few worlds have shifts during faults, because the times of their stores cannot be checked afterwards.
        if self.is_cluster() && mix(self.seed ^ 0x5417).is_multiple_of(6) {
            let shift = match self.prng.chance(1, 2) {
                true => Shift::Pause(1 << (18 + self.prng.below(4))),
                false => Shift::Jump(1 << (18 + self.prng.below(16))),
            };
            self.clocks.may_be_wrong = true;
            self.clocks.faulty.retain(|faulty| *faulty != node);
            self.clocks.faulty.push(node);
            return self.shift_machine(node, shift);
        }
        if self.is_cluster() && mix(self.seed ^ self.now.0).is_multiple_of(8) {
            let micros = 1 << (18 + self.prng.below(4));
            return self.suspend_machine(node, micros);
        }
        if self.is_cluster() && self.prng.chance(1, 2) {
            self.move_clock_fault(node);
        }

        let micros = 1 << self.prng.below(38);
        if let Some(process) = &mut self.nodes[node].process {
            // For all that the process can tell, this time has passed.
            process.clocks.origin += micros;
            process.clocks.seen.iter_mut().for_each(|seen| seen.stepped_at = Micros(0));
            self.report.clock_jumps += 1;
            self.note(&format!("the monotonic clock of node {node} jumps by {micros} us"));
        }
        self.step_wall_clock(node);
        if self.prng.chance(1, 4) {
            self.leap();
        }
    }

    /// The last phase of some worlds: clock faults in a cluster that has no other fault.
    pub(super) fn shift_one_machine_sometimes(&mut self) -> Result<(), String> {
        if self.is_cluster() && self.prng.chance(1, 4) { self.shift_one_machine() } else { Ok(()) }
    }

    /// A wrong wall clock moves from node to node. Then a machine is shifted, mostly that of the controller.
    fn shift_one_machine(&mut self) -> Result<(), String> {
        // The correct clocks must be a majority, and stay one.
        self.come_to_rest()?;
        let state_of = |node: usize| self.roster.find(self.nodes[node].id).map(|(_, record)| record.state);
        let members: Vec<usize> = (0..self.nodes.len()).filter(|node| self.is_member(*node)).collect();
        let serves = |node: &usize| self.nodes[*node].process.is_some() && state_of(*node) == Some(NodeState::Active);
        if members.len() < 3 || !members.iter().all(serves) {
            return Ok(());
        }
        let random_member = |world: &mut World| members[world.prng.below(members.len() as u64) as usize];
        let poll_micros = self.config.controller_poll_micros;

        self.clocks.faulty = vec![random_member(self)];
        for _ in 0..6 {
            let node = random_member(self);
            self.move_clock_fault(node);
            let micros = self.prng.below(poll_micros);
            self.let_pass(micros)?;
        }

        // The last move is from a node that stops replying, so the controller keeps the sample of its wrong clock.
        self.let_pass(poll_micros)?;
        let (corrected, node) = (self.clocks.faulty[0], random_member(self));
        self.move_clock_fault(node);
        self.suspend_process(corrected, SETTLE_POLLS * poll_micros);
        self.let_pass(SETTLE_POLLS * poll_micros)?;
        self.repair_clocks();
        self.await_true_time()?;
        self.let_pass(SETTLE_POLLS * poll_micros)?;

        let controller = self.leader_of(ShardId::META).map(|(store, _)| self.site(store.location()) / self.stores);
        let node = controller.filter(|_| self.prng.chance(3, 4)).unwrap_or_else(|| random_member(self));
        let micros = ERROR_MICROS_MAX + CLOCK_SKEW_MICROS_MAX;
        self.clocks.shifted = Some(node);
        if self.prng.chance(1, 2) {
            self.shift_machine(node, Shift::Pause(micros));
            self.let_pass(micros)?;
        } else {
            let micros = micros << (5 * self.prng.below(3));
            self.shift_machine(node, Shift::Jump(micros));
        }
        self.await_true_time()?;
        self.let_pass(poll_micros)?;

        // Its wall clock is still wrong, so from now on it counts as faulty.
        self.clocks.faulty.extend(self.clocks.shifted.take());
        Ok(())
    }

    fn let_pass(&mut self, micros: u64) -> Result<(), String> {
        let until = self.now.plus(micros);
        self.fast_forward("time does not pass", |world| world.now >= until)
    }

    /// All faulty clocks step, and the true time leaps.
    pub(super) fn step_all_clocks(&mut self) {
        self.clocks.faulty.clone().into_iter().for_each(|node| self.step_wall_clock(node));
        self.leap();
    }

    /// The world heals. Faulty clocks stay only if the right ones are still a majority when some nodes stay away.
    pub(super) fn heal_clocks(&mut self) {
        self.note_clock_majority();
        if self.is_cluster() && (self.clocks.may_be_wrong || !self.away.is_empty()) {
            self.repair_clocks();
        }
    }

    /// No clock is faulty any more.
    pub(super) fn repair_clocks(&mut self) {
        std::mem::take(&mut self.clocks.faulty).into_iter().for_each(|node| self.step_wall_clock(node));
    }

    /// Nodes with replicas always vote on the time. Others may not.
    fn note_clock_majority(&mut self) {
        let voters_min = self.config.founding_map.meta.len().min(self.replication_factor_min);
        self.clocks.may_be_wrong |= 2 * self.clocks.faulty.len() >= voters_min;
    }

    fn is_member(&self, node: usize) -> bool {
        self.roster.find(self.nodes[node].id).is_some_and(|(_, record)| record.state != NodeState::Removed)
    }

    /// How far the time of a running store is from that of the clocks that are not faulty. `None` if it has none.
    fn time_error_micros(&self, site: usize) -> Option<u64> {
        let process = self.nodes[site / self.stores].process.as_ref()?;
        let shown = process.stores[site % self.stores].store.clock()?.unix_micros(process.clocks.monotonic(self.now));
        Some(shown.abs_diff(self.clocks.true_micros(self.now).saturating_add_signed(self.clocks.ahead_micros)))
    }

    /// Tells the model which time a running store has.
    pub(super) fn note_store_clock(&mut self, site: usize) {
        if let Some(process) = &mut self.nodes[site / self.stores].process {
            let store = &mut process.stores[site % self.stores].store;
            self.model.clocks.note(store.clock(), process.clocks.monotonic(self.now));
            self.model.clocks.note_hidden(store.hidden_until());
            if site.is_multiple_of(self.stores)
                && let Some(record) = store.take_clock_record(process.clocks.monotonic(self.now))
            {
                self.clocks.saved.insert(site / self.stores, record);
            }
            self.model.clocks.note_sweeps(store.is_disk_full() || store.is_read_only(), store.take_skipped_sweep());
        }
    }

    /// Tells the model if a store has served a local read whose age omits a pause of its machine.
    pub(super) fn note_paused_read(&mut self, site: usize, reply: &PartReply) {
        let (PartResult::Counts { index, age_micros, .. } | PartResult::Top { index, age_micros, .. }) = reply.body
        else {
            return;
        };
        let Some(process) = &self.nodes[site / self.stores].process else { return };
        let true_age_micros = process.clocks.with_pauses(self.now, age_micros);
        if true_age_micros > age_micros {
            self.model.ages.note_paused_read(reply.shard, index, PausedRead { served_at: self.now, true_age_micros });
        }
    }

    /// Checks the time of a store that has just read its wall clock.
    pub(super) fn check_time(&mut self, site: usize) -> Result<(), String> {
        self.note_clock_majority();
        let is_cluster = self.is_cluster();
        let Some(process) = &mut self.nodes[site / self.stores].process else { return Ok(()) };
        self.clocks.may_be_wrong |= process.clocks.hides_leap(site % self.stores, self.clocks.leaped_micros);
        let stepped_at = process.clocks.note_reading(site % self.stores, self.now);
        let store = &process.stores[site % self.stores].store;
        if !is_cluster && self.now < stepped_at.plus(self.clocks.steady_micros_min) {
            let is_trusted =
                stepped_at > Micros(0) && store.retention_time(DAILY).or(store.id_sweep_time(DAILY.seconds)).is_some();
            return if is_trusted {
                Err(format!("store {site} would delete by a time that has not held"))
            } else {
                Ok(())
            };
        }
        let node = site / self.stores;
        let may_be_wrong = match self.clocks.shifted {
            Some(shifted) => node == shifted || !self.is_member(node),
            None => self.clocks.may_be_wrong,
        };
        if !is_cluster || may_be_wrong {
            return Ok(());
        }
        let error = self.time_error_micros(site);
        self.report.times_checked += u64::from(error.is_some() && !self.clocks.faulty.is_empty());
        match error {
            Some(micros) if micros > ERROR_MICROS_MAX => Err(format!("the time of store {site} is {micros} us off")),
            _ => Ok(()),
        }
    }

    /// Checks the sweeps of event ids that a store has proposed in a turn. `clock` is the latest that its timers can have seen.
    pub(super) fn check_id_sweeps(&mut self, site: usize, clock: Option<WallClock>) -> Result<(), String> {
        let (is_cluster, store) = (self.is_cluster(), site % self.stores);
        let Some(process) = &mut self.nodes[site / self.stores].process else { return Ok(()) };
        let Some(swept_by) = process.stores[store].store.take_ids_swept_by() else { return Ok(()) };
        let time = clock.map(|clock| clock.seconds(process.clocks.monotonic(self.now)));
        if time < Some(swept_by) {
            return Err(format!("store {site} sweeps event ids by {swept_by}, but its time is {time:?}"));
        }
        let stepped_at = process.clocks.seen[store].stepped_at;
        let held_at = stepped_at.plus(self.clocks.steady_micros_min.min(ID_TTL_MICROS_MIN));
        if !is_cluster && stepped_at > Micros(0) && self.now < held_at {
            return Err(format!("store {site} sweeps event ids by a time that has not held"));
        }
        Ok(())
    }

    /// Whether clients give their keys deadlines.
    #[cfg(test)]
    pub(crate) fn has_deadlines(&self) -> bool {
        self.workload.has_deadlines()
    }

    /// Network and disks stall, and all stores lose the time. So leaders get writes without a time, and sometimes have unapplied
    /// entries that set deadlines. Random faults rarely lead there.
    pub(super) fn write_without_time(&mut self) -> Result<(), String> {
        // Leaders wait for the time for a part of this interval.
        let micros = self.config.controller_poll_micros;
        if !self.workload.has_deadlines() || self.clocks.leap_micros_max == 0 || micros > STALL_MICROS_MAX {
            return Ok(());
        }
        if self.prng.chance(1, 2) {
            self.ask_during_stall(0)?;
        }
        self.leap();
        self.ask_during_stall(micros)?;
        self.fast_forward("a request is not answered", |world| world.raw_clients[0].waiting.is_empty())?;
        self.await_true_time()
    }

    /// Sends some requests. Only clients and cores make progress.
    fn ask_during_stall(&mut self, micros: u64) -> Result<(), String> {
        const REQUESTS: u64 = 8;
        for _ in 0..REQUESTS {
            let ask = self.workload.next(&mut self.prng);
            self.ask(0, CountersAsked::default(), ask);
            self.advance_clock(micros / REQUESTS);
            for site in 0..self.sites() {
                while self.deliver_frame_to(site / self.stores) {}
                if self.is_awake(site) {
                    self.turn_with(site, usize::MAX, 1)?;
                }
            }
        }
        Ok(())
    }

    /// In a healed world with right clocks, leaders delete due keys, event ids and holds by themselves.
    pub(super) fn await_sweeps(&mut self) -> Result<(), String> {
        // The operator accepts the time.
        self.clocks.keeps_jumps = false;
        // A single server takes a faster time of day for one jump after another, and pauses its sweep.
        let has_ttls = self.workload.has_deadlines() || self.workload.has_events();
        if !has_ttls || (self.clocks.pace > 1 && self.clocks.steady_micros_min > 0) {
            return Ok(());
        }
        let due_at = UnixMillis(self.clocks.true_micros(self.now.plus(QUIET_MICROS)) / 1_000);
        let is_swept = |world: &World, shard| {
            world.leader_of(shard).is_some_and(|(store, _)| !store.may_have_due_keys(shard, due_at))
        };
        self.fast_forward("due keys or event ids stay", |world| world.shards().all(|shard| is_swept(world, shard)))?;
        self.await_expiry_of_holds()
    }

    /// In a healed world with right clocks, every running store of the cluster gets the true time.
    pub(super) fn await_true_time(&mut self) -> Result<(), String> {
        if !self.is_cluster() {
            return Ok(());
        }
        let is_right = |world: &World, site: usize| {
            let node = &world.nodes[site / world.stores];
            node.process.is_none()
                || !world.is_member(site / world.stores)
                || world.time_error_micros(site).is_some_and(|micros| micros <= ERROR_MICROS_MAX)
        };
        // Each store reads its wall clock first.
        let awake = self.now.plus(DRIVER_SLEEP_MICROS_MAX);
        self.fast_forward("a store does not get the true time", |world| {
            world.now >= awake && (0..world.sites()).all(|at| is_right(world, at))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sabotage::Sabotage;
    use crate::workload::ClientRequest;
    use crate::world::raw_clients::RawClient;
    use dkc_testkit::mutant::assert_caught;
    use dkc_types::update::Update;

    /// Runs only the phase with clock faults, in this many clusters.
    fn shift_machines(worlds: usize) {
        let fits = |world: &World| world.is_cluster() && !world.is_slow() && !world.levels.is_upgrading();
        for mut world in (0..).map(|seed| World::new(seed, Sabotage::None, None)).filter(fits).take(worlds) {
            let mut run = || {
                world.repair_clocks();
                world.heal()?;
                world.away.clear();
                world.shift_one_machine()
            };
            assert_eq!(run(), Ok(()), "seed {}", world.seed);
        }
    }

    #[test]
    fn only_the_pauses_within_a_measured_time_lengthen_it() {
        let pauses = vec![Micros(100)..Micros(300), Micros(400)..Micros(500)];
        let clocks = ProcessClocks { origin: 0, stopped_until: Micros(500), pauses, error_micros: 0, seen: Vec::new() };
        let passed = [99, 100, 199, 200].map(|measured| clocks.with_pauses(Micros(600), measured));
        assert_eq!(passed, [99, 200, 299, 500]);
        assert_eq!(clocks.with_pauses(Micros(450), 10), 60, "the pause continues");
    }

    #[test]
    fn only_a_step_that_cancels_a_leap_hides_it() {
        let hides = |leaped_micros, error_micros, origin| {
            let seen = vec![SeenClock { error_micros: 56_500_000, leaped_micros: 7, origin: 0, stepped_at: Micros(0) }];
            ProcessClocks { origin, stopped_until: Micros(0), pauses: Vec::new(), error_micros, seen }
                .hides_leap(0, leaped_micros)
        };
        assert_eq!([hides(56_450_000, 0, 0), hides(56_450_000, 0, 200_000)], [true, false]);
        assert_eq!([hides(56_300_000, 0, 0), hides(56_450_000, 56_500_000, 0), hides(7, 56_500_000, 0)], [false; 3]);
    }

    /// The node of client 0 sleeps while client 1 counts. Its first request after that is a local read.
    fn read_after_a_suspension() {
        let fits = |world: &World| {
            let is_plain = world.is_cluster() && !world.is_slow() && !world.levels.is_upgrading();
            is_plain && world.sites() == 3 && world.config.founding_map.meta.len() == 3 && world.raw_clients.len() > 1
        };
        let mut world = (0..).map(|seed| World::new(seed, Sabotage::None, None)).find(fits).expect("there is one");
        world.repair_clocks();
        world.is_healed = true;
        world.nodes.iter_mut().flat_map(|node| &mut node.disks).for_each(crate::disk::SimDisk::heal);
        let mut run = || {
            world.open_all()?;
            (world.raw_clients[0], world.raw_clients[1]) = (RawClient::new(0), RawClient::new(1));
            world.connect_raw_clients();
            world.let_pass(3_000_000)?;
            world.suspend_machine(0, 8_000_000);
            // The read makes the gateway find the new leaders, because an increment is not sent twice.
            let keys: Vec<Vec<u8>> = (b'a'..b'g').map(|key| vec![key]).collect();
            world.ask(1, CountersAsked::default(), ClientRequest::Get { keys: keys.clone(), local: false });
            world.let_pass(5_000_000)?;
            for key in &keys {
                let items = vec![(key.clone(), 1)];
                let increment = ClientRequest::Increment { items, update: Update::Add, want_values: false };
                world.ask(1, CountersAsked::default(), increment);
            }
            world.let_pass(2_900_000)?;
            world.advance_clock(200_000);

            // The request overtakes the entries that have arrived meanwhile.
            world.ask(0, CountersAsked::default(), ClientRequest::Get { keys, local: true });
            while world.deliver_frame_to(0) {}
            world.core(0).expect("it runs").inbox.rotate_right(1);
            world.turn_with(0, 1, 1)?;
            world.let_pass(3_000_000)?;
            world.check_at_end()
        };
        assert_eq!(run(), Ok(()));
    }

    #[test]
    fn a_local_read_after_a_suspension_claims_no_age_that_it_lacks() {
        read_after_a_suspension();
        assert_caught("ages-outlast-a-clock-step", read_after_a_suspension);
    }

    #[test]
    fn clock_faults_of_one_machine_give_no_other_node_a_wrong_time() {
        shift_machines(3);
    }

    #[test]
    #[ignore = "takes long"]
    fn the_phase_with_clock_faults_passes_in_many_worlds_and_finds_injected_bugs() {
        shift_machines(400);
        for mutant in ["new-controller-trusts-its-time", "corrected-clocks-still-vote"] {
            assert_caught(mutant, || shift_machines(400));
        }
    }
}
