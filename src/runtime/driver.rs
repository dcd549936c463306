//! The driver of one store: its event loop.
//!
//! One iteration of the loop, a *turn*, takes what is ready, up to a limit, steps the engine with it, and carries out
//! what the engine decided. Nothing inside a turn waits: a store sleeps only between two turns, in `Driver::sleep`.
//! [`Core::run`] defines the order of the effects.
//!
//! A store does not busy-poll: that takes the core that the kernel needs to finish a log write. A blocking write on the
//! store's thread, as in Redis, is no faster either.

pub mod handover;
mod host;
mod leader_log;
mod long_turns;
mod pauses;
mod shard_events;
mod slow_log;
mod status;
mod warning_log;
mod zone_check;

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use crate::cluster::FoundingMap;
use crate::runtime::config::{LogFormat, logs};
use crate::runtime::data_dir::clock_file::ClockFile;
use crate::runtime::data_dir::node::AdoptedLevel;
use crate::runtime::disk::Disk;
use crate::runtime::links::{LinkEvent, Links};
use crate::runtime::net::{ClientTurn, Clients, Listener, Security, TurnBudget};
use crate::runtime::os::c_library::{slept_micros, thread_cpu_micros};
use crate::runtime::os::clock::{Clock, SleepWatch};
use crate::runtime::os::disk_space::DiskWatch;
use crate::runtime::os::time_zones::ZoneReader;
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::lifecycle::{Lifecycle, Phase, ServerEvent};
use crate::runtime::reactor::mailbox::{Mail, Mailbox, MeshMessage, ScrubList, ScrubMessage};
use crate::runtime::reactor::mesh::Mesh;
use crate::runtime::reactor::metrics::Metrics;
use crate::runtime::reactor::source::Source;
use crate::store::checkpoint::FileDone;
use crate::store::input::Input;
use crate::store::output::Broadcast;
use crate::store::peer::PeerMessage;
use crate::turn::Core;
use crate::types::ids::{Micros, StoreId};
use crate::types::limits::DRIVER_SLEEP_MICROS_MAX;
use crate::types::location::StoreLocation;
use crate::types::viewer::Viewer;
use crate::types::warning::Warning;
use crate::wal::DiskDone;
use handover::Handover;
use leader_log::LeaderLog;
use long_turns::LongTurnLog;
use pauses::PauseMeter;
use slow_log::SlowLog;
use warning_log::WarningLog;
use zone_check::ZoneCheck;

/// How long the clients of a copied node wait for its acceptance. With running peers, that takes a few round trips.
const COPY_PATIENCE_MICROS: u64 = 3_000_000;
/// The I/O of a [`Core`], on the thread that owns it.
pub struct Driver {
    /// The store's number in its node.
    pub id: StoreId,
    /// The node and store where the replicas here are located.
    pub here: StoreLocation,
    /// The map with which the cluster was created. It gives the ancestors of each shard.
    pub founding_map: Arc<FoundingMap>,
    /// The clock that all stores share.
    pub clock: Clock,
    /// Where a single server saves its time. Only store 0 has it.
    pub clock_file: Option<ClockFile>,
    /// The phase of the whole server.
    pub lifecycle: Arc<Lifecycle>,
    /// To the main thread.
    pub events: Sender<ServerEvent>,
    /// Log format of the message that explains a fatal error.
    pub log_format: LogFormat,
    /// Requests that take this long are logged; 0 is never.
    pub slow_request_micros: u64,
    /// Performs the I/O of the log and of checkpoints.
    pub disk: Disk,
    /// The space of the data directory's file system.
    pub disk_watch: DiskWatch,
    /// The way to the other stores of this node.
    pub mesh: Mesh,
    /// What other threads tell this store.
    pub mailbox: Arc<Mailbox>,
    /// Connections with the stores of other nodes.
    pub links: Links,
    /// Connections of clients.
    pub clients: Clients,
    /// Sources that are ready.
    pub inbox: Rc<Inbox>,
    /// The node's certificates, and which of its ports are secure.
    pub security: Arc<Security>,
    /// The format level in the node file.
    pub adopted: Arc<AdoptedLevel>,
    /// Decides when a stopping store hands over its leaderships.
    pub handover: Handover,
    /// For clients. It listens already, but is accepted from only in the phase `Serving`.
    pub listener: Option<TcpListener>,
    /// For stores of other nodes. It is accepted from since the phase `Starting`, because no leader can be elected
    /// without them.
    pub peer_listener: Option<TcpListener>,
    /// State of the event loop. It begins with the default.
    pub state: LoopState,
}

/// How often the machine's clock is read, at most. After a suspension of the machine, the store has a wrong time until
/// then.
const WALL_CLOCK_MICROS: u64 = 1_000;

/// State of the event loop.
#[derive(Default)]
pub struct LoopState {
    phase: Option<Phase>,
    /// When the next turn begins at the latest.
    wake_at: Micros,
    /// When the machine's clock was last read.
    clock_read_at: Option<Micros>,
    sleep: SleepWatch,
    /// What was taken from the mailbox and not handled yet.
    mail: Mail,
    disk_done: Vec<DiskDone>,
    files_done: Vec<FileDone>,
    peers: Option<Listener>,
    metrics: Metrics,
    warnings: WarningLog,
    slow_log: SlowLog,
    long_turns: LongTurnLog,
    leaders: LeaderLog,
    pauses: PauseMeter,
    zones: ZoneReader,
    zone_check: ZoneCheck,
    /// Since when the node would serve if it were not a copy.
    copy_waits_since: Option<Micros>,
    reported_log: bool,
    reported_ready: bool,
    reported_full: bool,
    reported_file_limit: bool,
    reported_quiet: bool,
}

impl Driver {
    /// Runs until the phase [`Phase::Stopped`].
    ///
    /// # Errors
    /// If the user's limit of watched descriptors is reached.
    pub fn run(mut self, core: &mut Core) -> std::io::Result<()> {
        self.disk.register(self.inbox.epoll())?;
        self.inbox.epoll().add_eventfd(self.mailbox.eventfd())?;
        self.state.slow_log = SlowLog::new(self.slow_request_micros);
        core.gateway.zone_reads = Some(Vec::new());

        self.state.mail.phase = Some(self.lifecycle.phase());

        while self.state.phase != Some(Phase::Stopped) {
            self.sleep();
            self.turn(core);
        }
        Ok(())
    }

    /// Waits until there is something to do. Always polls for events, and does not sleep if there is work left.
    fn sleep(&mut self) {
        loop {
            let now = self.clock.now();

            // Under its lock the mailbox is found empty and told that the store sleeps, so no message is missed.
            let may_sleep = !self.has_work() && now < self.state.wake_at && self.mailbox.fall_asleep();
            let timeout_micros = if may_sleep { self.state.wake_at.0 - now.0 } else { 0 };
            self.inbox.wait(Duration::from_micros(timeout_micros));

            // Collect what has arrived during the wait, to learn whether it needs a turn.
            self.mailbox.take(&mut self.state.mail);
            self.disk.reap(&mut self.state.disk_done);
            self.disk.reap_files(&mut self.state.files_done);

            // The kernel also wakes the store to submit the sync of a log write, or for the first half of an operation.
            // That needs no turn.
            let has_ended = !(self.state.disk_done.is_empty() && self.state.files_done.is_empty());
            if has_ended
                || !self.inbox.is_empty()
                || !self.state.mail.is_empty()
                || self.state.wake_at <= self.clock.now()
            {
                return;
            }
        }
    }

    fn has_work(&mut self) -> bool {
        !self.inbox.is_empty()
            || !self.state.mail.is_empty()
            || !self.state.disk_done.is_empty()
            || self.disk.has_ended()
    }

    /// Takes the input that is ready, steps the engine with it, and carries out what the engine has decided.
    fn turn(&mut self, core: &mut Core) {
        // The engine has no clock of its own. The wall clock and the timeouts change slowly, so few turns read them.
        let now = self.clock.now();
        let reads_clock = self.state.clock_read_at.is_none_or(|at| at.plus(WALL_CLOCK_MICROS) <= now);
        if reads_clock {
            self.state.clock_read_at = Some(now);
            self.links.set_timing(core.store.latencies().timing());
        }
        let wall_clock = reads_clock.then(|| self.clock.wall_clock());
        if let Some(micros) = wall_clock.and_then(|clock| self.state.sleep.observe(clock, slept_micros)) {
            core.store.note_sleep(micros);
        }
        core.begin_turn(now, wall_clock);

        // Disks and other stores come before clients: most clients wait for them, and the next log write can start in
        // this turn.
        self.take_disk_results(now, core);
        self.take_mail(now, core);
        self.open_to_clients(now);
        self.take_link_events(now, core);

        // Links, mail and clients each have a `TurnBudget`. It bounds input; the store's budget bounds the work.
        let mut of_links = TurnBudget::of_a_turn();
        while of_links.is_left() {
            let Some(source) = self.inbox.next_link() else { break };
            self.visit_link(now, source, &mut of_links, core);
        }
        let has_light_client = self.visit_clients(now, core);

        // Timers come after the input, which may make them needless.
        self.run_timers(now, core);

        if core.should_answer_first(now) {
            core.run_without_jobs(now, self);
            self.flush(now, has_light_client, core);
        }

        // `Core::run` only queues messages and replies (`driver/host.rs`). Then each mailbox and each socket gets one
        // write, with all that the engine has for it.
        core.run(now, self);
        self.flush(now, has_light_client, core);

        // Everything urgent is on its way now.
        self.run_background_work(now, core);

        // Only the runtime can read the file of a time zone. The offsets come back as mail.
        while let Some((ticket, zone)) = core.gateway.zone_reads.as_mut().and_then(Vec::pop) {
            let mailbox = Arc::clone(&self.mailbox);
            let id = self.id;
            self.state.zones.read(zone, move |offsets| mailbox.send(id, MeshMessage::Zone(ticket, offsets)));
        }

        // Sending may have found broken links; the next turn handles that.
        if self.links.has_arrived() {
            self.inbox.wake(Source::Continue);
        }

        self.handover.end_turn(now, self.disk.is_appending());
        self.measure_turn(now, core);
        self.state.wake_at = self.next_turn_at(now, core);
        if self.state.warnings.is_due(now) {
            self.check_warnings(now, core);
            self.log_leaders(now);
            if let Some(file) = &mut self.clock_file {
                file.save(|| core.store.take_clock_record(now));
            }
        }
        self.report_to_main_thread(core);
    }

    /// Sends what the engine has queued for other stores, other nodes and clients.
    fn flush(&mut self, now: Micros, has_light_client: bool, core: &mut Core) {
        self.mesh.flush();
        self.links.flush(now);
        self.clients.charge_scans(core.store.charged_scan_bytes());
        self.clients.flush(now, has_light_client, &mut core.gateway);
    }

    /// Gives the gateway the requests of clients, as many as one turn may. Returns whether there is a light client.
    fn visit_clients(&mut self, now: Micros, core: &mut Core) -> bool {
        let accept_peers = &mut |allowance: &mut TurnBudget| {
            let Some(listener) = &mut self.state.peers else { return };
            listener.accept(now, &self.inbox, |stream| {
                allowance.spend(0);
                self.links.admit(now, stream);
            });
        };
        let clock = &|| self.clock.now();
        self.clients.visit_ready(ClientTurn {
            now,
            clock,
            gateway: &mut core.gateway,
            mesh: &mut self.mesh,
            accept_peers,
        })
    }

    /// Runs the timers of the engine, the listeners, the clients and the links that are due.
    fn run_timers(&mut self, now: Micros, core: &mut Core) {
        if let Some(drain) = self.handover.take_due(now) {
            core.store.step(now, drain);
        }
        core.tick(now);
        self.clients.check_contact(now, || core.store.last_contact(now), &mut core.gateway);
        self.clients.run_timers(now, &mut core.gateway);
        self.state.peers.iter().for_each(|listener| listener.retry(now, &self.inbox));
        if self.links.deadline().is_some_and(|deadline| deadline <= now) {
            self.links.tick(now);
            self.take_link_events(now, core);
        }
    }

    /// Counts the turn that `began`, and reports it if it was long.
    fn measure_turn(&mut self, began: Micros, core: &mut Core) {
        let ended = self.clock.now();
        let micros = ended.0 - began.0;
        self.state.metrics.turns.record(micros);

        // A turn in which the thread did not run is a pause. It says something about the machine, not about a job.
        let due_at = began.min(self.state.wake_at);
        self.state.slow_log.note_turn(due_at, ended);
        if let Some(micros) = self.state.pauses.note_turn(due_at, ended, thread_cpu_micros) {
            core.store.step(began, Input::Paused(micros));
        } else if let Some(turn) = self.state.long_turns.note(ended, micros, || core.store.budget().costliest_job()) {
            turn.log(self.id);
        }
    }

    /// When the next turn must begin, if no input arrives.
    fn next_turn_at(&self, now: Micros, core: &Core) -> Micros {
        let deadlines = [
            if core.has_work(now) { Some(now) } else { core.deadline() },
            self.clients.deadline(),
            self.links.deadline(),
            self.handover.deadline(),
            self.state.peers.as_ref().and_then(Listener::deadline),
        ];
        deadlines.into_iter().flatten().fold(now.plus(DRIVER_SLEEP_MICROS_MAX), Micros::min)
    }

    /// Gives the store what the disk has finished.
    fn take_disk_results(&mut self, now: Micros, core: &mut Core) {
        for done in self.state.disk_done.drain(..) {
            self.state.metrics.disk_operation_ended(&done.result);
            self.state.slow_log.note_log_write(now, self.disk.take_longest_append_micros());
            if done.buffer.is_some() {
                self.handover.note_log_write();
            }
            core.store.step(now, Input::Disk(done));
        }
        for done in self.state.files_done.drain(..) {
            self.state.metrics.disk_operation_ended(&done.result);
            core.store.step(now, Input::Checkpoint(done));
        }
    }

    /// Handles what other threads have told this store, as much as one turn may.
    fn take_mail(&mut self, now: Micros, core: &mut Core) {
        // Phases, status requests and scrub messages are rare, so they need no budget.
        if let Some(phase) = self.state.mail.phase.take() {
            self.apply_phase(now, phase, core);
        }
        if !self.state.mail.status_requests.is_empty() {
            // The status of an idle store is out of date until the store is stepped.
            core.store.step(now, Input::Tick);
            // A scrape reads the load of the users after all stores have answered.
            core.gateway.publish_load();
            let askers = std::mem::take(&mut self.state.mail.status_requests);
            self.report_status(askers, core);
        }
        if !self.state.mail.scrub.is_empty() {
            let messages = std::mem::take(&mut self.state.mail.scrub);
            messages.into_iter().for_each(|message| self.take_scrub_message(now, message, core));
        }

        // Messages over the budget stay queued, so that busy neighbours cannot keep clients waiting.
        let mut allowance = TurnBudget::of_a_turn();
        while allowance.is_left()
            && let Some((from, message)) = self.state.mail.messages.pop_front()
        {
            // A large answer is copied several times before it is sent.
            allowance.spend(message.reply_bytes());
            self.take_message(now, from, message, core);
        }
    }

    fn take_scrub_message(&mut self, now: Micros, message: ScrubMessage, core: &mut Core) {
        match message {
            ScrubMessage::List(reply_to) => {
                let list = ScrubList { targets: core.store.scrub_targets(), direct_io: self.disk.direct_io() };
                // The scrubber may have stopped waiting.
                let _ = reply_to.send(list);
            }
            ScrubMessage::Report(report) => core.store.step(now, Input::Scrub(report)),
        }
    }

    /// Handles a message from another store of this node.
    fn take_message(&mut self, now: Micros, from: StoreId, message: MeshMessage, core: &mut Core) {
        match message {
            MeshMessage::Request(part) => core.take_part(now, part, self),
            MeshMessage::Reply(reply) => core.gateway.on_reply(reply),
            MeshMessage::Gateway(message) => core.gateway.receive(now, message),
            MeshMessage::Zone(ticket, offsets) => core.gateway.zone_read(ticket, offsets),
            MeshMessage::Broadcast(broadcast) => {
                self.note_leader(now, &broadcast);
                core.take_broadcast(now, broadcast);
            }
            MeshMessage::Control(message) => {
                let from = StoreLocation { node: self.here.node, store: from };
                core.store.step(now, Input::Peer(from, PeerMessage::Control(message)));
            }
            MeshMessage::RedisClient(client, received) => {
                self.clients.admit_redis(now, *client, &received, &mut core.gateway);
            }
        }
    }

    /// Handles a link that is ready. `allowance` limits how much is read from it in this turn.
    fn visit_link(&mut self, now: Micros, source: Source, allowance: &mut TurnBudget, core: &mut Core) {
        match source {
            Source::LinkTo(route) => self.links.visit_outgoing(now, route, allowance),
            Source::LinkFrom(id) => self.links.visit_incoming(now, id, allowance),
            // They are in the clients' queue.
            Source::ClientListener
            | Source::Connection(_)
            | Source::Lingering(_)
            | Source::PeerListener
            | Source::Continue => {}
        }
        self.take_link_events(now, core);
    }

    /// Handles what came over links.
    fn take_link_events(&mut self, now: Micros, core: &mut Core) {
        let mut events = self.links.take_events();
        for arrived in events.drain(..) {
            match arrived {
                LinkEvent::Message(from, message) => {
                    self.handover.note_message(now, &message);
                    core.store.step(now, Input::Peer(from, message));
                }
                LinkEvent::Part(part) => core.take_part(now, part, self),
                LinkEvent::Reply(reply) => core.gateway.on_reply(reply),
                LinkEvent::RoundTrip(node, micros) => core.store.step(now, Input::RoundTrip(node, micros)),
                LinkEvent::TimedOut { to, age_micros } => core.store.step(now, Input::LinkTimedOut { to, age_micros }),
                LinkEvent::NodeDown(node) => {
                    let number = self.links.number_of(node);
                    tracing::info!(
                        store = self.id.0,
                        node = number,
                        node_id = node.0,
                        "a peer node's process has ended"
                    );
                    core.peer_down(now, node);
                }
            }
        }
        self.links.recycle(events);
    }

    /// Lets the background jobs use their share of the turn.
    fn run_background_work(&mut self, now: Micros, core: &mut Core) {
        // A round without a step ends the loop, so it is bounded by the budget.
        loop {
            let spent = core.store.budget().spent();
            core.run_background_work(now, self);
            if core.store.budget().spent() == spent || !core.may_continue_background_work() {
                break;
            }
        }

        // A decoded chunk of a snapshot is acknowledged now, and a page of a scan is sent.
        self.mesh.flush();
        if self.links.has_queued() {
            self.links.flush(now);
        }
    }

    /// Tells the links of a new leader.
    fn note_leader(&mut self, now: Micros, broadcast: &Broadcast) {
        if let Broadcast::Leader(shard, leader) = *broadcast {
            // Parts that were sent before a split wait under the number of the parent.
            for shard in self.founding_map.ancestors_of(shard).chain([shard]) {
                self.links.led_by(now, shard, leader);
            }
        }
    }

    /// Updates the warnings, and logs their changes.
    fn check_warnings(&mut self, now: Micros, core: &Core) {
        if self.id == StoreId(0)
            && let Some(clock) = core.store.clock()
        {
            self.state.zone_check.run(now, clock.seconds(now), core.store.namespaces(), &mut self.state.zones);
        }
        let mut warnings = core.store.warnings();
        warnings.extend(self.runtime_warnings(&Viewer::Operator));
        self.state.warnings.check(now, self.id, &warnings);
    }

    /// Logs which shards this store has taken over. A server without peers always leads all, so it logs nothing.
    fn log_leaders(&mut self, now: Micros) {
        if self.state.peers.is_some()
            && let Some(elected) = self.state.leaders.take_line(now)
        {
            elected.log(self.id);
        }
    }

    fn runtime_warnings(&self, viewer: &Viewer) -> impl Iterator<Item = Warning> {
        let connections = self.clients.warning(self.clock.now());
        let warnings =
            [self.security.warning(), self.state.zone_check.warning(viewer), self.disk_watch.warning(), connections];
        let copy = self.clients.refuses_all().then(|| self.links.acceptance_warning()).flatten();
        warnings.into_iter().flatten().chain(copy)
    }

    fn apply_phase(&mut self, now: Micros, phase: Phase, core: &Core) {
        let before = self.state.phase.replace(phase);
        if before == Some(phase) {
            return;
        }

        // A store may skip a phase, so each step tests whether its phase was passed.
        if phase >= Phase::Starting && before.is_none_or(|before| before < Phase::Starting) {
            self.links.start();
            let listener = self.peer_listener.take().map(|port| Listener::new(port, &self.inbox, Source::PeerListener));
            self.state.peers = listener.transpose().unwrap_or_else(|error| self.fail_to_listen(&error));
        }

        // A stopping store accepts nothing new, and finishes what it has accepted.
        if phase >= Phase::Draining {
            self.listener = None;
            self.clients.stop(now);
            self.handover.schedule(now, core.store.has_other_nodes());
        }
    }

    /// Begins to accept clients, once the node serves. A copy waits until its peers have accepted it, because it would
    /// serve the shards that have no other replica. If that takes long, it tells its clients why it refuses them.
    fn open_to_clients(&mut self, now: Micros) {
        if self.listener.is_none() && !self.clients.refuses_all() {
            return;
        }
        let is_serving = self.state.phase == Some(Phase::Serving);
        let waits = is_serving && self.links.awaits_acceptance();
        let is_overdue = waits && self.state.copy_waits_since.get_or_insert(now).plus(COPY_PATIENCE_MICROS) <= now;
        self.clients.refuse_all(is_overdue);
        let serves = is_serving && (!waits || is_overdue);
        if let Some(listener) = self.listener.take_if(|_| serves) {
            self.clients.listen(listener).unwrap_or_else(|error| self.fail_to_listen(&error));
        }
    }

    /// A store that cannot accept connections is of no use.
    fn fail_to_listen(&self, error: &std::io::Error) -> ! {
        logs::fatal(self.log_format, self.id.0, &format!("cannot watch its port: {error}"))
    }

    /// Tells the main thread, once each, that this store has a log, that it is ready, and that it has finished
    /// draining.
    fn report_to_main_thread(&mut self, core: &Core) {
        if !self.state.reported_log && core.store.has_durable_log() {
            self.state.reported_log = true;
            self.notify_main_thread(ServerEvent::LogCreated(self.id));
        }
        if !self.state.reported_ready && self.state.reported_log && core.store.is_ready() {
            self.state.reported_ready = true;
            self.notify_main_thread(ServerEvent::Ready(self.id));
        }

        // A lack of files looks like a full disk to the store, but needs other advice.
        let store = self.id.0;
        if !self.state.reported_file_limit && self.state.metrics.file_limit_errors > 0 {
            self.state.reported_file_limit = true;
            tracing::warn!(
                store,
                "too many open files: no log segment or checkpoint can be created, as on a full disk; raise the limit \
                 (ulimit -n, LimitNOFILE, sysctl fs.file-max)"
            );
        } else if !self.state.reported_full && core.store.is_disk_full() && !self.state.metrics.lacks_files {
            self.state.reported_full = true;
            match self.state.reported_ready {
                true => tracing::warn!(
                    store,
                    "disk full: no space for another log segment; once the last one is full, increments are refused"
                ),
                false => tracing::warn!(store, "disk full: no space for a log segment; the store serves once there is"),
            }
        }

        let draining = self.state.phase.is_some_and(|phase| phase >= Phase::Draining);
        if draining && !self.state.reported_quiet && self.is_quiet(core) {
            self.state.reported_quiet = true;
            self.notify_main_thread(ServerEvent::Quiet(self.id));
        }
    }

    /// Whether everything accepted is finished and answered. Other stores may still send parts; then it is not until
    /// those are answered.
    fn is_quiet(&self, core: &Core) -> bool {
        core.gateway.in_flight() == 0
            && self.handover.deadline().is_none()
            && core.store.is_quiet()
            && self.links.is_flushed()
            && self.clients.is_drained()
            && self.inbox.is_empty()
    }

    fn notify_main_thread(&self, event: ServerEvent) {
        // The receiver is gone only when the main thread has ended, and the process with it.
        let _ = self.events.send(event);
    }
}
