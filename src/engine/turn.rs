//! The turn: one iteration of the event loop of a CPU core. Server, simulator and benchmarks all run this code.
//!
//! | step | the caller |
//! |---|---|
//! | 1 | calls [`Core::begin_turn`] |
//! | 2 | gives the input that has arrived to store, gateway, [`Core::take_part`] or [`Core::take_broadcast`] |
//! | 3 | calls [`Core::tick`], [`Core::run_without_jobs`] if [`Core::should_answer_first`], and [`Core::run`] |
//! | 4 | calls [`Core::run_background_work`] after all urgent work, and again while that does a step and [`Core::may_continue_background_work`] |
//! | 5 | sleeps until more input arrives, or until [`Core::deadline`]; not while [`Core::has_work`] |
//!
//! Effects leave through a [`Host`], in the order of [`Core::run`]. It is a trait, and no returned struct, so that the
//! disk can write while the store applies entries.
//!
//! A turn has one budget for applying entries, long reads and background jobs ([`crate::store::budget`]). The rest
//! waits for the next turn. While there are light clients, turns are *short*: they have a smaller budget, and send what
//! is ready before they spend it.

use crate::gateway::{Gateway, GatewayMessage, GatewayOutput, GatewayTiming};
use crate::store::Store;
use crate::store::budget::{Job, TurnLength};
use crate::store::input::Input;
use crate::store::output::{Broadcast, Output};
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult, RequestClass};
use dkc_mutant::mutant;
use dkc_types::clock::WallClock;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Micros, NodeId, StoreId};
use dkc_types::limits::{SUSPENDED_MICROS_MIN, TURN_WORK_MAX};
use dkc_types::location::StoreLocation;
use dkc_wal::DiskOp;

/// The replies of a turn may have this many bytes for each unit of its work budget. That is 128 KiB: the results of
/// about as many operations as a turn applies.
const REPLY_BYTES_PER_WORK: usize = 32;

/// The surroundings of a [`Core`]: disk, other stores and clients. No method waits.
pub trait Host {
    /// The current time, in a turn that `began` earlier. The process may have been suspended since.
    fn current_time(&self, began: Micros) -> Micros;

    /// The format level that the node has saved durably.
    fn adopted_level(&self) -> FormatLevel;

    /// Begins to save a higher format level.
    fn adopt_level(&mut self, level: FormatLevel);

    /// Sees each part for this core's store before the store does. A test returns an error code to refuse it.
    fn inspect_part(&mut self, _part: &PartRequest) -> Option<ErrorCode> {
        None
    }

    /// Sees each reply of this core's store before it is delivered, and may add to it.
    fn inspect_reply(&mut self, reply: &mut PartReply);

    /// Starts an operation on the log.
    fn submit(&mut self, op: DiskOp);

    /// Starts the disk operations of an output, sends its messages, and reports its events. It leaves events,
    /// broadcasts and replies in place: the core delivers them.
    fn perform(&mut self, now: Micros, store: &Store, output: &mut Output);

    /// Sends a broadcast to the other cores of the node.
    fn broadcast(&mut self, now: Micros, broadcast: &Broadcast);

    /// Sends a part to another store. Returns the reply if it cannot be sent.
    fn send_part(&mut self, now: Micros, to: StoreLocation, part: PartRequest) -> Option<PartReply>;

    /// Sends a reply to the gateway of another core.
    fn send_reply(&mut self, reply: PartReply);

    /// Sends a message to the gateway of another core of the node.
    fn send_to_gateway(&mut self, to: StoreId, message: GatewayMessage);

    /// Queues the gateway's frames for clients, and logs its audit events.
    fn reply_to_clients(&mut self, now: Micros, core: &Core, output: &GatewayOutput);
}

/// The engine of one CPU core: a store, its gateway, and their deadlines.
pub struct Core {
    /// The shards and their log.
    pub store: Store,
    /// The requests of clients.
    pub gateway: Gateway,
    /// The work budget of a turn: [`TURN_WORK_MAX`] except in tests.
    pub work_max: usize,
    store_deadline: Option<Micros>,
    gateway_deadline: Option<Micros>,
    has_background_work: bool,
    /// When the last turn began.
    last_turn: Micros,
    timeouts_extended_until: Micros,
    /// Empty between two rounds of [`Core::run`].
    log_ops: Vec<DiskOp>,
    remote_parts: Vec<(StoreLocation, PartRequest)>,
}

impl Core {
    /// A core whose first turn is due.
    #[must_use]
    pub fn new(store: Store, gateway: Gateway, now: Micros) -> Core {
        Core {
            store,
            gateway,
            work_max: TURN_WORK_MAX,
            store_deadline: None,
            gateway_deadline: Some(now),
            has_background_work: false,
            last_turn: now,
            timeouts_extended_until: Micros(0),
            log_ops: Vec::new(),
            remote_parts: Vec::new(),
        }
    }

    /// Begins a turn. `wall_clock` is the machine's clock, if it was read again.
    pub fn begin_turn(&mut self, now: Micros, wall_clock: Option<WallClock>) {
        let length = if self.gateway.has_light_clients(now) { TurnLength::Short } else { TurnLength::Full };
        self.store.begin_turn(self.work_max, length);
        self.gateway.begin_turn(self.work_max.saturating_mul(REPLY_BYTES_PER_WORK));

        // After a suspension, replies may be waiting in sockets, so requests get more time. Not twice in a row: if the
        // process is paused repeatedly, requests must time out.
        let before = std::mem::replace(&mut self.last_turn, now);
        if before.plus(SUSPENDED_MICROS_MIN) < now {
            self.store.note_gap(now);
            if self.timeouts_extended_until <= before {
                self.timeouts_extended_until = now.plus(SUSPENDED_MICROS_MIN);
                self.gateway.extend_timeouts(self.timeouts_extended_until);
            }
        }

        if let Some(wall_clock) = wall_clock {
            self.store.set_wall_clock(wall_clock);
            // A request waits several election timeouts for a leader. Votes need an fsync, so a stalled disk makes an
            // election take longer.
            let timing = self.store.latencies().timing();
            let election_micros = timing.campaign_micros() + self.store.recent_log_wait_micros(now) / 2;
            // Use the fsync time of small writes. That of large writes would make the gateway's write window admit
            // still larger ones.
            let sync_micros = self.store.latencies().base_sync_micros();
            let round_trip_micros = timing.round_trip_micros;
            self.gateway.set_timing(GatewayTiming { round_trip_micros, sync_micros, election_micros });
        }
        self.gateway.set_clock(self.store.clock());
        self.gateway.set_sick_nodes(self.store.sick_nodes(now));
    }

    /// Handles a part of a request from any gateway.
    pub fn take_part(&mut self, now: Micros, part: PartRequest, host: &mut impl Host) {
        if part.class == RequestClass::Light && part.ticket.origin != self.store.location() {
            self.gateway.note_light_request(now);
        }

        // The saved format level belongs to the node, so the host answers parts about it. The store gets all other
        // parts.
        let body = match (host.inspect_part(&part), &part.body) {
            (Some(code), _) => PartResult::Refused { code },
            (None, PartBody::AskLevel(_)) => PartResult::Level(host.adopted_level()),
            (None, &PartBody::AdoptLevel(level)) => {
                // The gateway asks again until the saved level is high enough.
                let adopted = host.adopted_level();
                if adopted < level {
                    host.adopt_level(level);
                }
                PartResult::Level(adopted)
            }
            (None, body) => {
                // A local read reports the age of its state, so it needs the current time.
                let now = if body.is_local() { host.current_time(now) } else { now };
                return self.store.step(now, Input::Part(part));
            }
        };

        self.deliver_reply(PartReply { ticket: part.ticket, shard: part.shard, body }, host);
    }

    /// Handles a broadcast of any core of the node.
    pub fn take_broadcast(&mut self, now: Micros, broadcast: Broadcast) {
        self.gateway.deliver(now, &mut self.store, broadcast);
    }

    /// Handles the news that the process of another node has ended.
    pub fn peer_down(&mut self, now: Micros, node: NodeId) {
        self.store.step(now, Input::PeerDown(node));
        self.gateway.peer_down(node);
    }

    /// Runs the timers of store and gateway, if their deadlines have come.
    pub fn tick(&mut self, now: Micros) {
        if self.store_deadline.is_some_and(|deadline| deadline <= now) {
            self.store.step(now, Input::Tick);
        }
        // The store may have learned the time in this turn, and requests may be waiting for it.
        self.gateway.set_clock(self.store.clock());
        if self.gateway_deadline.is_some_and(|deadline| deadline <= now) {
            self.gateway.tick(now);
        }
        self.gateway.publish_load_if_due(now);
    }

    /// Carries out the output of gateway and store in rounds, until neither has any. `front` is the gateway's output.
    ///
    /// The order within a round: log writes first, because acknowledgements wait for them and the disk works on them
    /// while committed entries are applied; then messages; then parts for other stores, whose cores may be idle; then
    /// replies. The gateway turns replies into frames and further parts in the next round. Each round finishes parts of
    /// requests under way, so there are few rounds.
    pub fn run(&mut self, now: Micros, host: &mut impl Host) {
        let here = self.store.location();
        self.store.set_log_level(host.adopted_level());
        let mut has_read = false;
        loop {
            let mut front = self.gateway.take_output();
            self.gateway_deadline = if mutant!("gateway-never-woken") { None } else { front.deadline };
            let is_idle = front.parts.is_empty() && front.frames.is_empty() && front.audit.is_empty();
            if !front.messages.is_empty() {
                front.messages.drain(..).for_each(|(to, message)| host.send_to_gateway(to, message));
            }

            // Parts for this store go straight to it, so they can join this turn's log write. Parts for other stores
            // wait until that write has started.
            for (to, part) in front.parts.drain(..) {
                if to == here {
                    self.take_part(now, part, host);
                } else {
                    self.remote_parts.push((to, part));
                }
            }

            // Long reads get one step in a turn. A local read reports the age of its state, so it needs the current
            // time.
            if !std::mem::replace(&mut has_read, true) {
                let now = if self.store.has_reads_waiting() { host.current_time(now) } else { now };
                self.store.step(now, Input::RunLongReads);
            }

            // The disk writes the new entries while the store applies the committed ones.
            self.store.take_log_ops(&mut self.log_ops);
            self.log_ops.drain(..).for_each(|op| host.submit(op));
            let mut output = self.store.take_output();

            // A round without output gives neither side new input, so the turn's work is done.
            let is_done = is_idle && output.is_empty();
            if is_done {
                self.note_deadline(&output);
            } else {
                self.perform(now, &mut output, host);
                host.reply_to_clients(now, self, &front);
            }
            self.store.recycle(output);
            self.gateway.recycle(front);
            if is_done {
                return;
            }
        }
    }

    /// Whether earlier turns have left entries to apply or long reads. [`Core::run`] may then spend the whole budget.
    #[must_use]
    pub fn has_jobs_waiting(&self) -> bool {
        self.store.has_backlog() || self.store.has_reads_waiting()
    }

    /// Whether a light request may have waited for the jobs of the last turn. It need not wait for those of this turn
    /// too.
    #[must_use]
    pub fn should_answer_first(&self, now: Micros) -> bool {
        self.has_jobs_waiting() && self.gateway.has_light_clients(now)
    }

    /// Like [`Core::run`], but without the jobs of the budget. So the caller can send what is ready before they run.
    pub fn run_without_jobs(&mut self, now: Micros, host: &mut impl Host) {
        self.store.pause_jobs(true);
        self.run(now, host);
        self.store.pause_jobs(false);
    }

    /// Gives each background job a step, as far as the budget allows.
    pub fn run_background_work(&mut self, now: Micros, host: &mut impl Host) {
        self.store.step(now, Input::Idle);
        let mut output = self.store.take_output();
        self.note_deadline(&output);

        // These are input for gateway or store, whose output only the next turn takes.
        if !(output.replies.is_empty() && output.broadcasts.is_empty() && output.events.is_empty()) {
            self.gateway_deadline = Some(now);
        }
        if !output.is_empty() {
            self.perform(now, &mut output, host);
        }
        self.store.recycle(output);
    }

    /// Whether [`Core::run_background_work`] has more to do, and the budget of this turn allows that.
    #[must_use]
    pub fn may_continue_background_work(&self) -> bool {
        self.has_background_work && self.store.budget().allows(Job::Checkpoints)
    }

    /// When the next turn must begin, if no input arrives.
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        self.store_deadline.into_iter().chain(self.gateway_deadline).min()
    }

    /// Whether [`Core::run_background_work`] has more to do.
    #[must_use]
    pub fn has_background_work(&self) -> bool {
        self.has_background_work
    }

    /// Whether a turn is due without any input: for a deadline, or for work that the last turn has left.
    #[must_use]
    pub fn has_work(&self, now: Micros) -> bool {
        self.has_background_work || self.has_jobs_waiting() || self.deadline().is_some_and(|at| at <= now)
    }

    fn note_deadline(&mut self, output: &Output) {
        self.store_deadline = output.deadline;
        self.has_background_work = output.has_background_work;
    }

    fn perform(&mut self, now: Micros, output: &mut Output, host: &mut impl Host) {
        // Disks and other replicas come first: commits wait for them.
        host.perform(now, &self.store, output);

        // A broadcast is for all cores of the node, including this core.
        for broadcast in output.broadcasts.drain(..) {
            host.broadcast(now, &broadcast);
            self.take_broadcast(now, broadcast);
        }

        // A part that cannot be sent is answered at once, so its request does not wait for a timeout.
        for (to, part) in self.remote_parts.drain(..) {
            if let Some(refusal) = host.send_part(now, to, part) {
                self.gateway.on_reply(refusal);
            }
        }
        for reply in output.replies.drain(..) {
            self.deliver_reply(reply, host);
        }

        // Some events, such as a new leader, concern the other cores too.
        for broadcast in output.events.iter().filter_map(|event| event.broadcast()) {
            host.broadcast(now, &broadcast);
            self.take_broadcast(now, broadcast);
        }
    }

    fn deliver_reply(&mut self, mut reply: PartReply, host: &mut impl Host) {
        host.inspect_reply(&mut reply);
        if reply.ticket.origin == self.store.location() {
            self.gateway.on_reply(reply);
        } else {
            host.send_reply(reply);
        }
    }
}
