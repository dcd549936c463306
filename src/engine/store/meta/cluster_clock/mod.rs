//! The cluster's clock: what time it is, although a minority of the nodes has wrong clocks.
//!
//! ```text
//! controller ── ClockRequest ──► every node       with each poll
//!            ◄── ClockReply ───                   what its own clock shows
//! every store ─ ClockRequest ──► controller       after each poll; also other nodes, while the store has no time
//!            ◄── ClockReply ───                   the cluster's time
//! ```
//!
//! Gateways choose periods by this clock, and leaders write it into their log entries. Each store runs it on the
//! monotonic clock of its process, and corrects it by these rules:
//!
//! - **A message gives bounds, not a time.** The other clock was read between request and reply. A clock moves only as
//!   far as it must to be within the bounds. So a late or repeated message never moves it.
//! - **The controller takes bounds of the median.** If a node is down and the others disagree, the bounds are wide, and
//!   the clock runs on unchanged (holdover).
//! - **A step needs a majority at one moment.** Otherwise the old sample of a clock that was corrected, and the new
//!   sample of another wrong clock, would outvote the right clocks.
//! - **A store withholds a time that is in doubt**, because its machine may have been paused, or both its clocks may
//!   have jumped (`confirmation.rs`).
//! - **A store starts without a time.** It takes its first time from any store that has one, or from narrow bounds of
//!   the median. It prefers a time that agrees with its own clock. Until then, requests that need the time wait
//!   (`gateway/in_flight/parked.rs`). Only a single server trusts its own clock.
//! - **A step of the node's own clock is like a start.** The machine may have been suspended, and the monotonic clock
//!   with it.
//! - **Nothing is deleted by a new time** until it has been steady for a while ([`ClusterTime::retention_time`]). What a
//!   jump has made expire is held back until it has also expired by the old clock (`jumps.rs`).

#[cfg(test)]
mod cluster_tests;
mod confirmation;
mod jumps;
#[cfg(test)]
mod tests;
mod time;

pub(crate) use time::ClusterTime;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::store::meta::cluster_view::{ClusterView, MetaLeader, Outgoing};
use confirmation::Confirmation;
use dkc_cluster::control::{ClockProbe, ClockReading, ControlMessage};
use dkc_mutant::mutant;
use dkc_types::clock::{ClockBounds, WallClock};
use dkc_types::cluster::since;
use dkc_types::held_back::{ClockRecord, Jumps};
use dkc_types::ids::{Micros, NodeId, ShardId, Term};
use dkc_types::limits::{CLOCK_SKEW_MICROS_MAX, CLOCK_STEADY_MICROS};
use dkc_types::location::StoreLocation;
use dkc_types::prng::mix;
use jumps::JumpTracker;

/// The node's own clock has stepped if it has moved by more than this against the monotonic clock. NTP slews both
/// alike.
pub const OWN_STEP_MICROS_MIN: u64 = 100_000;
/// A sample of a node's clock counts for this number of poll intervals.
const SAMPLE_POLLS_MAX: u64 = 5;
/// The first backoff of a store without a time is the poll interval divided by this.
const FIRST_BACKOFF_DIVISOR: u64 = 64;
/// The same for its longest backoff.
const LONGEST_BACKOFF_DIVISOR: u64 = 2;
/// For a poll interval divided by this, which covers its first two attempts, a store accepts only a time that agrees with
/// its own clock. So a correct node wins against a node that has just been paused, whichever replies first.
const HEAD_START_DIVISOR: u64 = 24;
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
    tracker: JumpTracker,
    /// Differs after each start and each step of the own clock, so that earlier requests are not mistaken for new ones.
    epoch: u64,
    /// As the controller: the clocks of other nodes.
    samples: BTreeMap<NodeId, Sample>,
    /// The term in which this store last acted as the controller, and when.
    led: Option<(Term, Micros)>,
    confirmation: Confirmation,
    /// [`CLOCK_STEADY_MICROS`], except in simulations.
    pub(crate) steady_micros_min: u64,
}

/// What the controller knows of a node's own clock.
#[derive(Clone)]
struct Sample {
    bounds: ClockBounds,
    /// What the node takes for the cluster's time, if it has one.
    cluster: Option<ClockBounds>,
    /// The jumps that have led to that time.
    jumps: Jumps,
    /// When the request was sent.
    sent: Micros,
    /// From this time until `sent`, no sample has shown a step. It may be after `sent` until a second sample agrees.
    steady_since: Micros,
}

/// Whether a store knows the cluster's time.
enum Synchronization {
    Searching(Search),
    Synchronized {
        clock: WallClock,
        /// At the time `at`, the clock had run for `steady_micros` without a step. `None` until the next tick.
        at: Option<Micros>,
        steady_micros: u64,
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
            tracker: JumpTracker::default(),
            epoch: 0,
            samples: BTreeMap::new(),
            led: None,
            confirmation: Confirmation::default(),
            steady_micros_min: CLOCK_STEADY_MICROS,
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
    fn steady_micros(&self, now: Micros) -> u64 {
        match self.state {
            Synchronization::Searching(_) => 0,
            Synchronization::Synchronized { at, steady_micros, .. } => {
                steady_micros.saturating_add(at.map_or(0, |at| since(now, at)))
            }
        }
    }

    /// Brings the clock within bounds, or sets the first time if the bounds are narrow. `steady_micros` is how long
    /// their source has run without a step.
    fn correct(&mut self, bounds: ClockBounds, steady_micros: u64) {
        let corrected = match &mut self.state {
            Synchronization::Searching(_) => bounds.middle(CLOCK_SKEW_MICROS_MAX),
            Synchronization::Synchronized { clock, .. } => {
                let before = std::mem::replace(clock, bounds.nearest(*clock));
                Some(*clock).filter(|clock| clock.micros_ahead_of(before).unsigned_abs() > CLOCK_SKEW_MICROS_MAX)
            }
        };
        if let Some(clock) = corrected {
            self.state = Synchronization::Synchronized { clock, at: None, steady_micros };
        }
    }

    /// Reads the clock.
    pub(crate) fn at<'a>(&'a self, now: Micros, cluster: &'a ClusterView) -> ClusterTime<'a> {
        ClusterTime { now, cluster, clock: self }
    }

    /// Sets the clock of this node. It may jump. Returns whether it has stepped.
    pub(crate) fn set_own(&mut self, now: Micros, cluster: &ClusterView, own: WallClock) -> bool {
        let before = self.own.replace(own);
        self.has_jumped |=
            before.is_some_and(|before| own.micros_ahead_of(before).unsigned_abs() > CLOCK_SKEW_MICROS_MAX);
        let has_stepped = before.is_some_and(|before| own.micros_ahead_of(before).unsigned_abs() > OWN_STEP_MICROS_MIN);
        if before.is_none() || (has_stepped && !mutant!("suspension-not-noticed")) {
            self.epoch = mix(self.epoch ^ own.unix_micros(now)) ^ now.0;
            self.state = Synchronization::Searching(Search::default());
            self.samples.clear();
            self.confirmation.begin_round(now);
        }
        if cluster.is_single_server() {
            self.tracker.note_time(now, own, cluster);
            self.correct(ClockBounds::exactly(own), 0);
        } else if let Some(clock) = self.synchronized() {
            self.tracker.advance(now, clock, cluster);
        }
        has_stepped
    }

    /// Takes what the last process has saved. Comes before the clock is first set.
    pub(crate) fn restore(&mut self, record: ClockRecord) {
        self.tracker.restore(record);
    }

    /// The machine has slept for this long. Comes before the reading of its clock that shows it.
    pub(crate) fn note_sleep(&mut self, micros: u64) {
        self.tracker.note_sleep(micros);
    }

    /// What the node has to save, if that is due.
    pub(crate) fn take_record(&mut self, now: Micros) -> Option<ClockRecord> {
        self.tracker.take_record(now, self.synchronized()?)
    }

    /// Releases all that is held back since a jump.
    pub(crate) fn forget_jumps(&mut self) {
        self.tracker.jumps = Jumps::default();
    }

    /// An operator confirms the time, so everything may be deleted by it.
    pub(crate) fn accept(&mut self) {
        self.forget_jumps();
        self.raise_steady_micros(self.steady_micros_min);
    }

    fn raise_steady_micros(&mut self, micros: u64) {
        if let Synchronization::Synchronized { steady_micros, .. } = &mut self.state {
            *steady_micros = micros.max(*steady_micros);
        }
    }

    /// The monotonic clock has moved on without any turn: the process was stalled, or both clocks have jumped. The
    /// store keeps using its time, because most stalls are harmless, but passes it on only once it is confirmed.
    pub(crate) fn note_gap(&mut self, now: Micros) {
        if !mutant!("time-shared-after-a-gap") {
            self.confirmation.begin_round(now);
        }
    }

    /// Whether a shard's next entry should wait for the time. An entry without one would count in the window of the
    /// entry before it. The wait is short, because counting must go on without any clock.
    pub(crate) fn delays_entry(&mut self, now: Micros, cluster: &ClusterView) -> bool {
        let wait_micros = cluster.poll_micros / ENTRY_WAIT_DIVISOR;
        let may_wait = self.probes_clocks(cluster);
        match &mut self.state {
            Synchronization::Searching(search) if may_wait => {
                now < *search.entries_wait_until.get_or_insert(now.plus(wait_micros))
            }
            _ => false,
        }
    }

    fn probes_clocks(&self, cluster: &ClusterView) -> bool {
        self.own.is_some() && !cluster.is_single_server()
    }

    /// When [`ClusterClock::tick`] has something to do.
    pub(crate) fn deadline(&self, now: Micros, cluster: &ClusterView) -> Option<Micros> {
        match &self.state {
            Synchronization::Searching(search) => {
                let entries = search.entries_wait_until.filter(|until| now < *until);
                self.probes_clocks(cluster).then(|| entries.map_or(search.retry_at, |until| until.min(search.retry_at)))
            }
            Synchronization::Synchronized { at, .. } => at.is_none().then_some(now),
        }
    }

    /// Asks for the time while this store has none.
    pub(crate) fn tick(&mut self, now: Micros, cluster: &ClusterView, is_controller: bool) -> Vec<Outgoing> {
        let poll_micros = cluster.poll_micros;
        let probes = self.probes_clocks(cluster);
        let search = match &mut self.state {
            Synchronization::Synchronized { at, .. } => {
                at.get_or_insert(now);
                return Vec::new();
            }
            Synchronization::Searching(search) if probes && search.retry_at <= now => search,
            Synchronization::Searching(_) => return Vec::new(),
        };

        let backoff = (poll_micros / FIRST_BACKOFF_DIVISOR) << search.attempts.min(8);
        let pause = backoff.min(poll_micros / LONGEST_BACKOFF_DIVISOR);
        let turn = search.attempts as usize * NODES_ASKED_AT_ONCE;
        search.began.get_or_insert(now);
        search.retry_at = now.plus(pause);
        search.attempts = search.attempts.wrapping_add(1);

        // The controller needs the median, so it asks all nodes. Any other store needs only one that has the time.
        let mut targets: Vec<_> = cluster.other_nodes().collect();
        if !is_controller {
            // Each node begins with its successors, so that no node is asked by all.
            let first = targets.partition_point(|at| at.node < cluster.here.node) + turn;
            let first = first.checked_rem(targets.len()).unwrap_or(0);
            targets.rotate_left(first);
            targets.truncate(NODES_ASKED_AT_ONCE);
            targets.extend(cluster.controller.map(|(_, at)| at).filter(|at| !targets.contains(at)));
        }
        targets.into_iter().filter(|to| *to != cluster.here).map(|to| self.request(now, to)).collect()
    }

    fn request(&self, now: Micros, to: StoreLocation) -> Outgoing {
        (to, ControlMessage::ClockRequest(ClockProbe { epoch: self.epoch, sent: now.0 }))
    }

    /// The message with which a store follows a poll of the controller.
    pub(crate) fn reply_to_poll(
        &self,
        now: Micros,
        cluster: &ClusterView,
        controller: StoreLocation,
    ) -> Option<Outgoing> {
        (self.probes_clocks(cluster) && controller != cluster.here).then(|| self.request(now, controller))
    }

    /// The term in which this store last acted as the controller, unless all samples from then have expired.
    fn recent_term(&self, now: Micros, cluster: &ClusterView) -> Option<Term> {
        let (term, at) = self.led?;
        (since(now, at) <= SAMPLE_POLLS_MAX * cluster.poll_micros).then_some(term)
    }

    /// Comes before anything that this store does as the controller. Discards the samples unless it has been the
    /// controller all along: they age by the monotonic clock, so they would look fresh after a pause.
    fn lead(&mut self, now: Micros, cluster: &ClusterView, term: Term) {
        let is_new = self.recent_term(now, cluster) != Some(term);
        self.led = Some((term, now));
        if is_new {
            self.samples.clear();
            self.confirmation = Confirmation::default();
            if !mutant!("new-controller-trusts-its-time") {
                self.confirmation.begin_round(now);
            }
        }
    }

    /// As the controller: samples the clocks of all nodes if `is_poll` or while its time is in doubt, and otherwise only
    /// the clocks without a sample.
    pub(crate) fn sample(
        &mut self,
        now: Micros,
        cluster: &ClusterView,
        meta: MetaLeader<'_>,
        is_poll: bool,
    ) -> Vec<Outgoing> {
        if !self.probes_clocks(cluster) {
            return Vec::new();
        }
        self.lead(now, cluster, meta.term);
        let mut messages = self.follow_median(now, cluster, meta);
        let asks_all = is_poll || !self.confirmation.is_trusted();
        let nodes = cluster.other_nodes().filter(|to| asks_all || !self.samples.contains_key(&to.node));
        messages.extend(nodes.map(|to| self.request(now, to)));
        messages
    }

    /// Another store asks what the clocks here show.
    pub(crate) fn reply(
        &mut self,
        now: Micros,
        cluster: &ClusterView,
        meta: Option<MetaLeader<'_>>,
        from: StoreLocation,
        probe: ClockProbe,
    ) -> Vec<Outgoing> {
        let Some(own) = self.own else { return Vec::new() };
        let mut messages = Vec::new();
        let shares_time = if let Some(meta) = meta.filter(|_| self.probes_clocks(cluster)) {
            self.lead(now, cluster, meta.term);
            if self.confirmation.note_request(now, from, probe) {
                messages.extend(cluster.other_nodes().map(|to| self.request(now, to)));
            }
            self.confirmation.is_trusted()
        } else {
            // A controller that resumes after a pause may send a poll, and step down before the requests arrive.
            let is_former_controller = self.recent_term(now, cluster).is_some();
            let is_in_doubt = !self.confirmation.is_trusted()
                || self.confirmation.is_in_step(now, from, probe) == Some(false)
                || (is_former_controller && !self.confirmation.knows(from) && !mutant!("unknown-askers-are-in-step"));
            !is_in_doubt || cluster.controller.is_some_and(|(_, at)| at == from)
        };

        let jumps = &self.tracker.jumps;
        let shared = self.synchronized().filter(|_| shares_time);
        let reading = ClockReading {
            probe,
            own: own.unix_micros(now),
            is_synchronized: shared.is_some(),
            cluster: shared.map_or(0, |clock| clock.unix_micros(now)),
            steady_micros: self.steady_micros(now),
        };
        let record = match shared {
            Some(clock) => (!jumps.is_empty()).then(|| ClockRecord { time: clock.millis(now), jumps: jumps.clone() }),
            None => self.tracker.restored.clone(),
        };
        messages.push((from, ControlMessage::ClockReply(reading, record)));
        messages
    }

    fn agrees_with_own(&self, bounds: ClockBounds) -> bool {
        self.own.is_some_and(|own| bounds.gap_micros(ClockBounds::exactly(own)) <= CLOCK_SKEW_MICROS_MAX)
    }

    /// Another store says what its clocks showed.
    pub(crate) fn take_reply(
        &mut self,
        now: Micros,
        cluster: &ClusterView,
        meta: Option<MetaLeader<'_>>,
        from: StoreLocation,
        (reading, mut record): (ClockReading, Option<ClockRecord>),
    ) -> Vec<Outgoing> {
        let sent = Micros(reading.probe.sent);
        if reading.probe.epoch != self.epoch || now < sent || !self.probes_clocks(cluster) {
            return Vec::new();
        }
        let sent = if mutant!("delay-of-the-time-ignored") { now } else { sent };
        if let Some(saved) = record.take_if(|_| !reading.is_synchronized) {
            self.tracker.restore(saved);
        }
        let jumps = record.map(|record| record.jumps).unwrap_or_default();

        // A store without a time takes it from any store. Afterwards it follows only the controller.
        let was_searching = self.synchronized().is_none();
        let is_from_controller = meta.is_none() && cluster.controller.is_some_and(|(_, at)| at == from);
        let offered = reading.is_synchronized.then(|| ClockBounds::of_round_trip(sent, now, reading.cluster));
        let is_accepted = |time: &ClockBounds| match &self.state {
            Synchronization::Searching(search) => {
                let head_start = cluster.poll_micros / HEAD_START_DIVISOR;
                let has_waited = search.began.is_some_and(|began| since(sent, began) >= head_start);
                has_waited || self.agrees_with_own(*time) || mutant!("first-reply-sets-the-time")
            }
            Synchronization::Synchronized { .. } => is_from_controller,
        };
        if let Some(time) = offered.filter(is_accepted) {
            self.correct(time, reading.steady_micros);
            if let Some(clock) = self.synchronized() {
                // The operator may have accepted the time at the controller.
                if jumps.is_empty() && !self.tracker.jumps.is_empty() {
                    self.raise_steady_micros(reading.steady_micros);
                }
                self.tracker.adopt(now, clock, &jumps);
            }
            // A first time ends all doubts, and so does the controller's reply to a request that was sent after they
            // arose.
            let is_first = was_searching && meta.is_none() && self.synchronized().is_some();
            if is_first || (is_from_controller && self.confirmation.is_fresh(sent)) {
                self.confirmation = Confirmation::default();
                self.led = None;
            }
        }

        // The controller keeps the newest sample of each node's own clock.
        let Some(meta) = meta else { return Vec::new() };
        self.lead(now, cluster, meta.term);
        let known = self.samples.get(&from.node);
        if known.is_some_and(|known| sent <= known.sent) {
            return Vec::new();
        }
        let bounds = ClockBounds::of_round_trip(sent, now, reading.own);
        let agrees = self.agrees_with_own(bounds) || mutant!("one-round-is-one-moment");
        let steady_since = match known {
            Some(known) if known.bounds.gap_micros(bounds) <= CLOCK_SKEW_MICROS_MAX => known.steady_since,
            // Requests wait for the first time. So for it, prompt replies that agree with the own clock count as one
            // moment. Outvoting the own clock takes a second round, because a fault may move between two replies.
            _ if self.synchronized().is_none() && agrees && since(now, sent) <= CLOCK_SKEW_MICROS_MAX => sent,
            _ => now,
        };
        self.samples.insert(from.node, Sample { bounds, cluster: offered, jumps, sent, steady_since });
        if was_searching || !self.confirmation.is_trusted() {
            self.follow_median(now, cluster, meta)
        } else {
            Vec::new()
        }
    }

    /// As the controller: corrects the cluster's clock by the clocks of the nodes, and decides whether to pass it on.
    fn follow_median(&mut self, now: Micros, cluster: &ClusterView, meta: MetaLeader<'_>) -> Vec<Outgoing> {
        let state = meta.state;
        let poll_micros = cluster.poll_micros;
        let Some(own) = self.own else { return Vec::new() };
        self.samples.retain(|_, sample| since(now, sample.sent) <= SAMPLE_POLLS_MAX * poll_micros);
        // A step of the own clock clears all samples.
        let bounds = ClockBounds::exactly(own);
        let own_sample = Sample { bounds, cluster: None, jumps: Jumps::default(), sent: now, steady_since: Micros(0) };
        self.samples.insert(cluster.here.node, own_sample);

        // The failure of a node without replicas must stop nothing. So it has no vote once it has had time to reply.
        let has_waited = match &self.state {
            Synchronization::Searching(search) => search.began.is_some_and(|began| since(now, began) > poll_micros),
            Synchronization::Synchronized { .. } => !self.confirmation.awaits_replies(now),
        };
        let map = cluster.map();
        // Mostly all nodes have replied, so the shards need not be visited.
        let with_replicas = LazyCell::new(|| -> BTreeSet<NodeId> {
            let shards = state.shards(map).chain([ShardId::META]);
            shards.flat_map(|shard| state.locations_of(map, shard)).map(|at| at.node).collect()
        });
        let votes = |node: &NodeId| !has_waited || self.samples.contains_key(node) || with_replicas.contains(node);
        let voters: Vec<NodeId> = cluster.first_stores().map(|at| at.node).filter(votes).collect();

        let samples: Vec<_> = voters.iter().filter_map(|node| self.samples.get(node)).cloned().collect();
        let voters = if mutant!("median-of-those-that-answer") { samples.len() } else { voters.len() };
        let was_searching = self.synchronized().is_none();
        self.correct_by_median(&samples, voters);

        let Some(clock) = self.synchronized() else { return Vec::new() };

        // If another node has this time already, only this store was behind, and that node knows what has happened.
        let is_near = |time: ClockBounds| time.gap_micros(ClockBounds::exactly(clock)) <= CLOCK_SKEW_MICROS_MAX;
        let witness = samples.iter().find(|sample| sample.cluster.is_some_and(is_near));
        match witness.filter(|_| self.tracker.is_new(clock) && !mutant!("a-paused-controller-sees-a-jump")) {
            Some(witness) => self.tracker.adopt(now, clock, &witness.jumps),
            None => self.tracker.note_time(now, clock, cluster),
        }

        // Each store replies to a poll by asking for the time.
        let mut waiting = self.confirmation.judge(now, clock, &samples, voters);
        if was_searching {
            waiting.extend(cluster.stores().iter());
        }
        waiting.into_iter().map(|to| (to, ControlMessage::Poll(meta.term))).collect()
    }

    /// Brings the clock within the bounds of the median of `voters` clocks, if a majority has samples.
    fn correct_by_median(&mut self, samples: &[Sample], voters: usize) {
        let median = |counts: &dyn Fn(&Sample) -> bool| {
            let bounds: Vec<_> = samples.iter().filter(|sample| counts(sample)).map(|sample| sample.bounds).collect();
            ClockBounds::of_median(&bounds, voters)
        };
        let Some(bounds) = median(&|_| true) else { return };

        // A step or a first time tries each moment, so that a clock that keeps jumping cannot block the majority.
        let is_near = |clock| bounds.gap_micros(ClockBounds::exactly(clock)) <= CLOCK_SKEW_MICROS_MAX;
        if self.synchronized().is_some_and(is_near) || mutant!("corrected-clocks-still-vote") {
            self.correct(bounds, 0);
        } else {
            for moment in samples.iter().map(|sample| sample.sent).collect::<BTreeSet<_>>() {
                if let Some(bounds) = median(&|sample| (sample.steady_since..=sample.sent).contains(&moment)) {
                    self.correct(bounds, 0);
                }
            }
        }
    }
}
