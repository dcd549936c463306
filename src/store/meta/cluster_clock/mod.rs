//! The cluster's clock: what time it is, although a minority of the nodes has wrong clocks.
//!
//! ```text
//! controller ── ClockRequest ──► every node       with each poll
//!            ◄── ClockReply ───                   what its own clock shows
//! every store ─ ClockRequest ──► controller       after each poll; also other nodes, while the store has no time
//!            ◄── ClockReply ───                   the cluster's time
//! ```
//!
//! Gateways choose periods by this clock, and leaders write it into their log entries. Each store runs it on the monotonic
//! clock of its process, and corrects it by these rules:
//!
//! - **A message gives bounds, not a time.** The other clock was read between request and reply. A clock moves only as far as
//!   it must to be within the bounds. So a late or repeated message never moves it.
//! - **The controller takes bounds of the median.** If a node is down and the others disagree, the bounds are wide, and the clock
//!   runs on unchanged (holdover).
//! - **A store starts without a time.** It takes its first time from any store that has one, or from narrow bounds of the
//!   median. Until then, requests that need the time wait (`gateway/clock.rs`). Only a single server trusts its own clock.
//! - **A step of the node's own clock is like a start.** The machine may have been suspended, and the monotonic clock with it.
//! - **Nothing is deleted by a new time** until it has held for a while ([`Store::retention_time`]). A single server cannot tell
//!   a wrong clock from a long stop, and neither can a cluster whose clocks are all wrong.
//!
//! Below [`FormatLevel::RETENTION`] other nodes may know only one-way messages, `Clock` and `Time`. Then the controller announces
//! the median of what it has heard, and a store uses its own clock until it is told.

#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::control::{ClockProbe, ClockReading, ControlMessage};
use crate::mutant::mutant;
use crate::store::Store;
use crate::types::clock::{ClockBounds, WallClock};
use crate::types::cluster::{NodeState, since};
use crate::types::ids::{FormatLevel, Micros, NodeId, ShardId, StoreId, UnixSeconds};
use crate::types::limits::{CLOCK_HOLD_MICROS, CLOCK_SKEW_MICROS_MAX};
use crate::types::location::StoreLocation;
use crate::types::namespace::Periods;
use crate::types::prng::mix;

/// The node's own clock has stepped if it has moved by more than this against the monotonic clock. NTP slews both alike.
const OWN_STEP_MICROS_MIN: u64 = 100_000;
/// A sample of a node's clock counts for this number of poll intervals.
const SAMPLE_POLLS_MAX: u64 = 5;
/// A store without a time asks again after a poll interval divided by these: first the one, and after some attempts the other.
const RETRY_DIVISORS: (u64, u64) = (64, 2);
/// A store warns once it has had no time for this number of poll intervals.
const SEARCH_POLLS_MAX: u64 = 2;
/// How many other nodes a store without a time asks at once, beside the controller.
const NODES_ASKED_AT_ONCE: usize = 2;
/// A leader without a time holds increments back for a poll interval divided by this. Then it logs them without a time.
const ENTRY_WAIT_DIVISOR: u64 = 2;

/// The clocks that a store knows.
pub(crate) struct ClusterClock {
    /// The clock of this node. `None` before the runtime has set it.
    own: Option<WallClock>,
    state: Synchronization,
    /// Whether the own clock has ever stepped by more than [`CLOCK_SKEW_MICROS_MAX`] in this process.
    has_jumped: bool,
    /// Differs after each start and each step of the own clock, so that earlier requests are not mistaken for new ones.
    epoch: u64,
    /// As the controller: the clocks of other nodes, and when each was sampled.
    samples: BTreeMap<NodeId, (Micros, ClockBounds)>,
    /// [`CLOCK_HOLD_MICROS`], except in simulations.
    hold_micros: u64,
    /// Below [`FormatLevel::RETENTION`]: what the controller has announced last.
    announced: Option<WallClock>,
    /// Below [`FormatLevel::RETENTION`], as the controller: what the nodes have reported.
    reported: BTreeMap<NodeId, WallClock>,
}

/// Whether a store knows the cluster's time.
enum Synchronization {
    Searching(Search),
    Synchronized {
        clock: WallClock,
        /// At the time `at`, the clock had run for `held_micros` without a step. `None` until the next tick.
        at: Option<Micros>,
        held_micros: u64,
    },
}

/// A store's search for the time.
#[derive(Default)]
struct Search {
    /// When it sent its first request.
    began: Option<Micros>,
    retry_at: Micros,
    attempts: u32,
    /// Until when increments are held back. `None` before the first one.
    entries_wait_until: Option<Micros>,
}

impl Default for ClusterClock {
    fn default() -> ClusterClock {
        ClusterClock {
            own: None,
            state: Synchronization::Searching(Search::default()),
            has_jumped: false,
            epoch: 0,
            samples: BTreeMap::new(),
            hold_micros: CLOCK_HOLD_MICROS,
            announced: None,
            reported: BTreeMap::new(),
        }
    }
}

impl ClusterClock {
    fn synchronized(&self) -> Option<WallClock> {
        match self.state {
            Synchronization::Searching(_) => None,
            Synchronization::Synchronized { clock, .. } => Some(clock),
        }
    }

    /// For how long the clock has run without a step.
    fn held_micros(&self, now: Micros) -> u64 {
        match self.state {
            Synchronization::Searching(_) => 0,
            Synchronization::Synchronized { at, held_micros, .. } => {
                held_micros.saturating_add(at.map_or(0, |at| since(now, at)))
            }
        }
    }

    /// Brings the clock within bounds, or sets the first time if the bounds are narrow. `held_micros` is how long
    /// their source has run without a step.
    fn correct(&mut self, bounds: ClockBounds, held_micros: u64) {
        let corrected = match &mut self.state {
            Synchronization::Searching(_) => bounds.middle(CLOCK_SKEW_MICROS_MAX),
            Synchronization::Synchronized { clock, .. } => {
                let before = std::mem::replace(clock, bounds.nearest(*clock));
                Some(*clock).filter(|clock| clock.micros_ahead_of(before).unsigned_abs() > CLOCK_SKEW_MICROS_MAX)
            }
        };
        if let Some(clock) = corrected {
            self.state = Synchronization::Synchronized { clock, at: None, held_micros };
        }
    }
}

impl Store {
    /// Sets the clock of this node. It may jump.
    pub fn set_wall_clock(&mut self, own: WallClock) {
        let before = self.clock.own.replace(own);
        self.clock.has_jumped |=
            before.is_some_and(|before| own.micros_ahead_of(before).unsigned_abs() > CLOCK_SKEW_MICROS_MAX);
        let has_stepped = |before| own.micros_ahead_of(before).unsigned_abs() > OWN_STEP_MICROS_MIN;
        if before.is_none_or(|before| has_stepped(before) && !mutant!("suspension-not-noticed")) {
            self.clock.epoch = mix(self.clock.epoch ^ own.unix_micros(self.now)) ^ self.now.0;
            self.clock.state = Synchronization::Searching(Search::default());
            self.clock.samples.clear();
        }
        if self.is_single_server() {
            self.clock.correct(ClockBounds::exactly(own), 0);
        } else if self.level() < FormatLevel::RETENTION && self.clock.synchronized().is_some() {
            // Nodes have joined. Nothing would correct this clock until the level rises, and then it would be passed on.
            self.clock.state = Synchronization::Searching(Search::default());
        }
    }

    /// The cluster's clock. `None` while this store does not know it.
    #[must_use]
    pub fn clock(&self) -> Option<WallClock> {
        if mutant!("every-node-has-its-own-time") {
            return self.clock.own;
        }
        if self.level() >= FormatLevel::RETENTION || self.is_single_server() {
            return self.clock.synchronized().or(self.clock.own.filter(|_| mutant!("own-clock-used-after-a-start")));
        }
        // A node that has adopted the level may not have saved yet that the cluster has reached it.
        self.clock.announced.or(self.clock.own.filter(|_| self.config.adopted_level < FormatLevel::RETENTION))
    }

    /// How far the clock of this node is ahead of the cluster's, in microseconds. `None` while the cluster's is not known.
    #[must_use]
    pub fn clock_offset_micros(&self) -> Option<i64> {
        Some(self.clock.own?.micros_ahead_of(self.clock()?))
    }

    /// What is wrong with the time of this node. Only its first store says so.
    pub(crate) fn clock_warning(&self) -> Option<String> {
        if self.here.store != StoreId(0) {
            return None;
        }
        if let Synchronization::Searching(Search { began: Some(began), .. }) = self.clock.state {
            let text = "the cluster's time is not known here, so requests about periods, windows and keys with a TTL are refused; \
                        most nodes must be reachable, and their clocks must agree: start the missing nodes, and check NTP";
            return (since(self.now, began) > SEARCH_POLLS_MAX * self.config.controller_poll_micros)
                .then(|| text.into());
        }
        let offset = self.clock_offset_micros().filter(|micros| micros.unsigned_abs() > CLOCK_SKEW_MICROS_MAX)?;
        let (seconds, side) = (offset.unsigned_abs() / 1_000_000, if offset > 0 { "ahead of" } else { "behind" });
        Some(format!(
            "clock skew: this node's clock is {seconds} s {side} the cluster's, which is used instead; check NTP"
        ))
    }

    /// The time by which periods of this kind may be deleted. `None` until the clock has run without a step for
    /// [`CLOCK_HOLD_MICROS`], or for as long as such periods are kept: then all from before the step have expired by any clock.
    #[must_use]
    pub fn retention_time(&self, periods: Periods) -> Option<UnixSeconds> {
        if self.level() < FormatLevel::RETENTION && !self.is_single_server() {
            // Any entry deletes periods at this level, so nothing is gained by waiting.
            return self.clock.announced.map(|clock| clock.seconds(self.now));
        }
        let kept_micros = (u64::from(periods.kept) + 1).saturating_mul(u64::from(periods.seconds) * 1_000_000);
        let has_held = self.clock.held_micros(self.now) >= kept_micros.min(self.clock.hold_micros);
        self.clock
            .synchronized()
            .filter(|_| has_held || mutant!("new-time-deletes"))
            .map(|clock| clock.seconds(self.now))
    }

    /// Whether a single server must not delete keys unasked, because its clock has jumped and not held since. It cannot see a
    /// jump before its start. It assumes one if a key is overdue by more than [`CLOCK_HOLD_MICROS`].
    pub(crate) fn distrusts_clock(&self, overdue_millis: impl FnOnce() -> u64) -> bool {
        let hold_micros = self.clock.hold_micros;
        self.is_single_server()
            && self.clock.held_micros(self.now) < hold_micros
            && (self.clock.has_jumped || overdue_millis() > hold_micros / 1_000)
            && !mutant!("sweeps-right-after-a-jump")
    }

    /// The clock of this node, which may be wrong.
    pub(crate) fn own_clock(&self) -> Option<WallClock> {
        self.clock.own
    }

    /// Replaces [`CLOCK_HOLD_MICROS`].
    #[cfg(any(test, feature = "sim"))]
    pub fn set_clock_hold(&mut self, micros: u64) {
        self.clock.hold_micros = micros;
    }

    /// The time for new log entries, if it is known and the cluster's format level allows for one.
    pub(crate) fn entry_time(&self) -> Option<UnixSeconds> {
        self.clock().filter(|_| self.level() >= FormatLevel::TIMES).map(|clock| clock.seconds(self.now))
    }

    /// Whether a shard's next entry should wait for the time. An entry without one would count in the window of the entry before
    /// it. The wait is short, because counting must go on without any clock.
    pub(crate) fn entry_waits_for_clock(&mut self, shard: ShardId) -> bool {
        let (now, wait_micros) = (self.now, self.config.controller_poll_micros / ENTRY_WAIT_DIVISOR);
        let may_wait = shard != ShardId::META && self.probes_clocks() && self.shutdown.is_none();
        match &mut self.clock.state {
            Synchronization::Searching(search) if may_wait => {
                now < *search.entries_wait_until.get_or_insert(now.plus(wait_micros))
            }
            _ => false,
        }
    }

    /// The cluster's format level, as far as this store knows.
    pub(crate) fn level(&self) -> FormatLevel {
        self.config.level.max(self.cluster.state.level())
    }

    pub(in crate::store) fn is_single_server(&self) -> bool {
        let stores = self.cluster.stores();
        [stores.first(), stores.last()].into_iter().flatten().all(|store| store.node == self.here.node)
    }

    fn probes_clocks(&self) -> bool {
        self.clock.own.is_some() && self.level() >= FormatLevel::RETENTION && !self.is_single_server()
    }

    /// When [`Store::run_clock`] has something to do.
    pub(crate) fn clock_deadline(&self) -> Option<Micros> {
        match &self.clock.state {
            Synchronization::Searching(search) => {
                let entries = search.entries_wait_until.filter(|until| self.now < *until);
                self.probes_clocks().then(|| entries.map_or(search.retry_at, |until| until.min(search.retry_at)))
            }
            Synchronization::Synchronized { at, .. } => at.is_none().then_some(self.now),
        }
    }

    /// Asks for the time while this store has none.
    pub(crate) fn run_clock(&mut self) {
        let (now, poll_micros, probes) = (self.now, self.config.controller_poll_micros, self.probes_clocks());
        let search = match &mut self.clock.state {
            Synchronization::Synchronized { at, .. } => {
                at.get_or_insert(now);
                return;
            }
            Synchronization::Searching(search) if probes && search.retry_at <= now => search,
            Synchronization::Searching(_) => return,
        };
        let pause = ((poll_micros / RETRY_DIVISORS.0) << search.attempts.min(8)).min(poll_micros / RETRY_DIVISORS.1);
        let turn = search.attempts as usize * NODES_ASKED_AT_ONCE;
        search.began.get_or_insert(now);
        (search.retry_at, search.attempts) = (now.plus(pause), search.attempts.wrapping_add(1));
        let mut targets = self.other_nodes();
        if !self.leads_meta() {
            // Each node begins with its successors, so that no node is asked by all.
            let first = targets.partition_point(|at| at.node < self.here.node) + turn;
            let first = first.checked_rem(targets.len()).unwrap_or(0);
            targets.rotate_left(first);
            targets.truncate(NODES_ASKED_AT_ONCE);
            targets.extend(self.cluster.controller.map(|(_, at)| at).filter(|at| !targets.contains(at)));
        }
        targets.into_iter().for_each(|to| self.request_clock(to));
    }

    /// Store 0 of each other node.
    fn other_nodes(&self) -> Vec<StoreLocation> {
        let stores = self.cluster.stores().iter().copied();
        stores.filter(|at| at.store == StoreId(0) && at.node != self.here.node).collect()
    }

    fn request_clock(&mut self, to: StoreLocation) {
        if to != self.here {
            self.send_control(
                to,
                ControlMessage::ClockRequest(ClockProbe { epoch: self.clock.epoch, sent: self.now.0 }),
            );
        }
    }

    /// The controller has polled this store.
    pub(crate) fn synchronize_with(&mut self, controller: StoreLocation) {
        if self.probes_clocks() {
            self.request_clock(controller);
        } else if let Some(own) = self.clock.own.filter(|_| self.level() == FormatLevel::TIMES) {
            self.send_control(controller, ControlMessage::Clock(own.unix_micros(self.now)));
        }
    }

    /// As the controller: samples the clocks of all nodes if `is_poll`, and otherwise those that have no sample.
    pub(crate) fn sample_clocks(&mut self, is_poll: bool) {
        if self.level() == FormatLevel::TIMES && is_poll {
            self.announce_time();
        }
        if !self.probes_clocks() {
            return;
        }
        self.follow_median();
        for to in self.other_nodes() {
            if is_poll || !self.clock.samples.contains_key(&to.node) {
                self.request_clock(to);
            }
        }
    }

    /// Another store asks what the clocks here show.
    pub(crate) fn answer_clock_request(&mut self, from: StoreLocation, probe: ClockProbe) {
        let Some(own) = self.clock.own else { return };
        let cluster = self.clock.synchronized();
        let reading = ClockReading {
            probe,
            own: own.unix_micros(self.now),
            is_synchronized: cluster.is_some(),
            cluster: cluster.map_or(0, |clock| clock.unix_micros(self.now)),
            held_micros: self.clock.held_micros(self.now),
        };
        self.send_control(from, ControlMessage::ClockReply(reading));
    }

    /// Another store says what its clocks showed.
    pub(crate) fn take_clock_reply(&mut self, from: StoreLocation, reading: ClockReading) {
        let (now, sent) = (self.now, Micros(reading.probe.sent));
        if reading.probe.epoch != self.clock.epoch || now < sent || !self.probes_clocks() {
            return;
        }
        let sent = if mutant!("delay-of-the-time-ignored") { now } else { sent };
        let was_searching = self.clock.synchronized().is_none();
        let is_controller = self.leads_meta();
        let is_from_controller = !is_controller && self.cluster.controller.is_some_and(|(_, at)| at == from);
        if reading.is_synchronized && (was_searching || is_from_controller) {
            self.clock.correct(ClockBounds::of_round_trip(sent, now, reading.cluster), reading.held_micros);
        }
        let is_newest = self.clock.samples.get(&from.node).is_none_or(|(known, _)| *known < sent);
        if is_controller && is_newest {
            self.clock.samples.insert(from.node, (sent, ClockBounds::of_round_trip(sent, now, reading.own)));
            if was_searching {
                self.follow_median();
            }
        }
    }

    /// As the controller: corrects the cluster's clock by the clocks of the nodes.
    fn follow_median(&mut self) {
        let (now, poll_micros) = (self.now, self.config.controller_poll_micros);
        let (Some(own), Some(state)) = (self.clock.own, self.replicas[0].machine.cluster()) else { return };
        self.clock.samples.retain(|_, (at, _)| since(now, *at) <= SAMPLE_POLLS_MAX * poll_micros);
        self.clock.samples.insert(self.here.node, (now, ClockBounds::exactly(own)));
        // The failure of a node without replicas must stop nothing. So it has no vote once it has had time to answer.
        let has_waited = match &self.clock.state {
            Synchronization::Searching(search) => search.began.is_some_and(|began| since(now, began) > poll_micros),
            Synchronization::Synchronized { .. } => true,
        };
        let map = self.cluster.map();
        // Mostly all nodes have answered, so the shards need not be visited.
        let with_replicas = LazyCell::new(|| -> BTreeSet<NodeId> {
            let shards = state.shards(map).chain([ShardId::META]);
            shards.flat_map(|shard| state.locations_of(map, shard)).map(|at| at.node).collect()
        });
        let votes =
            |node: &NodeId| !has_waited || self.clock.samples.contains_key(node) || with_replicas.contains(node);
        let nodes = self.cluster.stores().iter().filter(|at| at.store == StoreId(0)).map(|at| at.node);
        let voters: Vec<NodeId> = nodes.filter(votes).collect();
        let samples: Vec<_> =
            voters.iter().filter_map(|node| self.clock.samples.get(node)).map(|(_, at)| *at).collect();
        let voters = if mutant!("median-of-those-that-answer") { samples.len() } else { voters.len() };
        let Some(bounds) = ClockBounds::of_median(&samples, voters) else { return };
        let was_searching = self.clock.synchronized().is_none();
        self.clock.correct(bounds, 0);
        if was_searching && self.clock.synchronized().is_some() {
            // Each store answers a poll by asking for the time.
            let term = self.replicas[0].group.term();
            self.cluster.stores().clone().iter().for_each(|to| self.send_control(*to, ControlMessage::Poll(term)));
        }
    }

    /// As the controller at [`FormatLevel::TIMES`]: a node says what its clock shows.
    pub(crate) fn note_clock(&mut self, node: NodeId, unix_micros: u64) {
        self.clock.reported.insert(node, WallClock::showing(self.now, unix_micros));
    }

    /// As the controller at [`FormatLevel::TIMES`]: tells all stores the median, once most nodes have reported their clocks.
    fn announce_time(&mut self) {
        let Some(state) = self.replicas[0].machine.cluster() else { return };
        let reported = std::mem::take(&mut self.clock.reported);
        let nodes = state.nodes().filter(|(_, node)| node.state != NodeState::Removed);
        let clocks: Vec<Option<WallClock>> =
            nodes.map(|(_, node)| reported.get(&node.description.node).copied()).collect();
        let known: Vec<WallClock> = clocks.iter().flatten().copied().collect();
        let is_majority = 2 * known.len() > clocks.len();
        let Some(median) = WallClock::median(known).filter(|_| is_majority) else { return };
        for store in state.stores() {
            self.send_control(store, ControlMessage::Time(median.unix_micros(self.now)));
        }
    }

    /// At [`FormatLevel::TIMES`]: the controller says what time it is.
    pub(crate) fn set_time(&mut self, from: StoreLocation, unix_micros: u64) {
        if self.cluster.controller.is_some_and(|(_, controller)| controller == from) {
            self.clock.announced = Some(WallClock::showing(self.now, unix_micros));
        }
    }
}
