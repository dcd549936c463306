//! The driver of one store: its event loop.
//!
//! One iteration of the loop, a *turn*, takes what is ready, up to a limit, steps the engine with it, and carries out
//! what the engine decided. Nothing inside a turn waits: a store sleeps only between two turns, in `Driver::sleep`.
//! `Driver::run_engine` defines the order of the effects.

mod shard_events;
mod slow_log;
mod warning_log;

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use crate::gateway::{Gateway, ReplyFrame};
use crate::raft::Message;
use crate::runtime::config::audit;
use crate::runtime::config::{LogFormat, logs};
use crate::runtime::data_dir::node::AdoptedLevel;
use crate::runtime::disk::Disk;
use crate::runtime::links::{LinkEvent, Links};
use crate::runtime::net::{Clients, Listener, Security, TurnBudget};
use crate::runtime::os::clock::Clock;
use crate::runtime::os::disk_space::DiskWatch;
use crate::runtime::os::tasks::ReplyTo;
use crate::runtime::reactor::fair_scheduler::FairScheduler;
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::lifecycle::{Lifecycle, Phase, ServerEvent};
use crate::runtime::reactor::mailbox::{Mail, Mailbox, MeshMessage, ScrubList, ScrubMessage};
use crate::runtime::reactor::mesh::Mesh;
use crate::runtime::reactor::metrics::{Metrics, StoreReport};
use crate::runtime::reactor::source::Source;
use crate::store::Store;
use crate::store::checkpoint::FileDone;
use crate::store::input::Input;
use crate::store::output::{Broadcast, Output};
use crate::store::part::{PartAnswer, PartBody, PartReply, PartRequest};
use crate::store::peer::PeerMessage;
use crate::types::error::ErrorCode;
use crate::types::ids::{Micros, StoreId};
use crate::types::limits::{DRIVER_SLEEP_MICROS_MAX, SUSPENDED_MICROS_MIN};
use crate::types::location::StoreLocation;
use crate::types::status::StoreStatus;
use crate::wal::DiskDone;
use shard_events::{log_checkpoint_notice, log_replica_event, log_scrub_notice};
use slow_log::SlowLog;
use warning_log::WarningLog;

/// Everything that belongs to a store, on the thread that owns it.
pub struct Driver {
    /// The store's number in its node.
    pub id: StoreId,
    /// The node and store where the replicas here are located.
    pub here: StoreLocation,
    /// The clock that all stores share.
    pub clock: Clock,
    /// The phase of the whole server.
    pub lifecycle: Arc<Lifecycle>,
    /// To the main thread.
    pub events: Sender<ServerEvent>,
    /// Log format of the message that explains a fatal error.
    pub log_format: LogFormat,
    /// Requests that take this long are logged; 0 is never.
    pub slow_request_micros: u64,
    /// The engine's part with the shards and their log.
    pub store: Store,
    /// The engine's part with the requests of clients.
    pub gateway: Gateway,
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
    /// For clients. It listens already, but is accepted from only in the phase `Serving`.
    pub listener: Option<TcpListener>,
    /// For stores of other nodes. It is accepted from since the phase `Starting`, because no leader can be elected
    /// without them.
    pub peer_listener: Option<TcpListener>,
}

/// How often the machine's clock is read, at most. After a suspension of the machine, the store has a wrong time until then.
const WALL_CLOCK_MICROS: u64 = 1_000;

/// State of the event loop.
#[derive(Default)]
struct LoopState {
    phase: Option<Phase>,
    /// When the next turn begins at the latest.
    wake_at: Micros,
    store_deadline: Option<Micros>,
    gateway_deadline: Option<Micros>,
    has_background_work: bool,
    /// When the last turn began, and until when the gateway's timeouts were last extended.
    last_turn: Micros,
    timeouts_extended_until: Micros,
    /// When the machine's clock was last read.
    clock_read_at: Option<Micros>,
    /// What was taken from the mailbox and not handled yet.
    mail: Mail,
    disk_done: Vec<DiskDone>,
    files_done: Vec<FileDone>,
    scheduler: FairScheduler,
    clients: Option<Listener>,
    peers: Option<Listener>,
    metrics: Metrics,
    warnings: WarningLog,
    slow_log: SlowLog,
    reported_log: bool,
    reported_ready: bool,
    reported_full: bool,
    reported_file_limit: bool,
    reported_quiet: bool,
}

impl LoopState {
    fn listeners(&self) -> impl Iterator<Item = &Listener> {
        [&self.clients, &self.peers].into_iter().flatten()
    }
}

impl Driver {
    /// Runs until the phase [`Phase::Stopped`].
    ///
    /// # Errors
    /// If the user's limit of watched descriptors is reached.
    pub fn run(mut self) -> std::io::Result<()> {
        self.inbox.epoll().add_ring(self.disk.ring())?;
        self.inbox.epoll().add_eventfd(self.mailbox.eventfd())?;
        let slow_log = SlowLog::new(self.slow_request_micros);
        let mut state = LoopState { last_turn: self.clock.now(), slow_log, ..LoopState::default() };
        state.mail.phase = Some(self.lifecycle.phase());
        while state.phase != Some(Phase::Stopped) {
            self.sleep(&mut state);
            self.turn(&mut state);
        }
        Ok(())
    }

    /// Waits until there is something to do. Looks for news in any case, and does not sleep if there is work left.
    fn sleep(&mut self, state: &mut LoopState) {
        self.await_log_write(state);
        loop {
            let now = self.clock.now();
            // Under its lock the mailbox is found empty and told that the store sleeps, so no message is missed.
            let may_sleep = !self.has_work(state) && now < state.wake_at && self.mailbox.fall_asleep();
            let patience = if may_sleep { state.wake_at.0 - now.0 } else { 0 };
            self.inbox.wait(Duration::from_micros(patience));
            self.mailbox.take(&mut state.mail);
            self.disk.reap(&mut state.disk_done);
            self.disk.reap_files(&mut state.files_done);
            // The kernel also wakes the store to submit the sync of a log write, or for the first half of an operation.
            // That needs no turn.
            let has_ended = !(state.disk_done.is_empty() && state.files_done.is_empty());
            if has_ended || !self.inbox.is_empty() || !state.mail.is_empty() || state.wake_at <= self.clock.now() {
                return;
            }
        }
    }

    fn has_work(&mut self, state: &LoopState) -> bool {
        !self.inbox.is_empty() || !state.mail.is_empty() || !state.disk_done.is_empty() || self.disk.has_ended()
    }

    /// Interrupt coalescing: while increments gather behind a log write, only its end wakes the store. One turn for all
    /// of them costs much less than a turn for each, and none could be written sooner.
    fn await_log_write(&mut self, state: &mut LoopState) {
        if !self.store.is_gathering() {
            return;
        }
        let until = state.scheduler.gather_until(self.clock.now()).min(state.wake_at);
        while !self.has_work(state)
            && let Some(left @ 1..) = until.0.checked_sub(self.clock.now().0)
        {
            self.disk.wait(Duration::from_micros(left));
            self.disk.reap(&mut state.disk_done);
        }
    }

    fn turn(&mut self, state: &mut LoopState) {
        let now = self.clock.now();
        self.extend_timeouts_after_suspension(now, state);
        if state.clock_read_at.is_none_or(|at| at.plus(WALL_CLOCK_MICROS) <= now) {
            state.clock_read_at = Some(now);
            self.store.set_wall_clock(self.clock.wall_clock());
        }
        self.gateway.set_clock(self.store.clock());
        let mut allowance = TurnBudget::of_a_turn();
        // Before clients: most of them wait for a log write to end, and the next write can start in this turn.
        self.take_disk_results(now, state);
        self.take_mail(now, state);
        self.take_arrived(now, state);
        let mut of_links = TurnBudget::of_a_turn();
        while of_links.is_left() {
            let Some(source) = self.inbox.next_link() else { break };
            self.handle_source(now, source, &mut of_links, state);
        }
        self.clients.receive_ahead();
        while allowance.is_left() {
            let Some(source) = self.inbox.next() else { break };
            match source {
                Source::Connection(id) if self.clients.defer_if_heavy(now, id) => {}
                source => self.handle_source(now, source, &mut allowance, state),
            }
        }
        // Some deferred connections are served in each turn, however much the others ask for.
        allowance = allowance.or_a_share();
        let turn_deadline = state.scheduler.turn_deadline(now);
        while let Some(source) = self.inbox.next_deferred() {
            self.handle_source(now, source, &mut allowance, state);
            if !allowance.is_left() || turn_deadline.is_some_and(|end| self.clock.now() >= end) {
                break;
            }
        }
        self.clients.advance_handshake(now, &mut self.gateway);
        if state.store_deadline.is_some_and(|deadline| deadline <= now) {
            self.store.step(now, Input::Tick);
        }
        if state.gateway_deadline.is_some_and(|deadline| deadline <= now) {
            self.gateway.tick(now);
        }
        self.clients.check_contact(now, || self.store.last_contact(now), &mut self.gateway);
        state.listeners().for_each(|listener| listener.retry(now, &self.inbox));
        if self.clients.deadline().is_some_and(|deadline| deadline <= now) {
            self.clients.close_timed_out(now, &mut self.gateway);
        }
        if self.links.deadline().is_some_and(|deadline| deadline <= now) {
            self.links.tick(now);
            self.take_arrived(now, state);
        }
        let has_read = self.run_engine(now, state);
        self.links.flush(now);
        self.clients.flush(now, turn_deadline.is_some(), &mut self.gateway);
        self.run_background_work(now, state);
        // Sending may have found broken links; the next turn handles that.
        if self.links.has_arrived() {
            self.inbox.wake(Source::Continue);
        }
        let ended = self.clock.now();
        state.metrics.turns += 1;
        state.metrics.busy_micros += ended.0 - now.0;
        state.slow_log.note_turn(now.min(state.wake_at), ended);
        let long_reads_from = self.schedule_long_reads(now, ended, has_read, state);
        let deadlines = [
            state.store_deadline,
            state.gateway_deadline,
            self.clients.deadline(),
            long_reads_from,
            state.has_background_work.then(|| state.scheduler.background_from()),
            self.links.deadline(),
            state.listeners().filter_map(Listener::deadline).min(),
        ];
        state.wake_at = deadlines.into_iter().flatten().fold(now.plus(DRIVER_SLEEP_MICROS_MAX), Micros::min);
        state.warnings.check(now, self.id, &self.store);
        self.report_to_main_thread(state);
    }

    /// If the process was suspended, answers may be waiting in its sockets, so requests get more time.
    fn extend_timeouts_after_suspension(&mut self, now: Micros, state: &mut LoopState) {
        let before = std::mem::replace(&mut state.last_turn, now);
        // Not twice in a row: if the store stands still again and again, requests must time out.
        if before.plus(SUSPENDED_MICROS_MIN) < now && state.timeouts_extended_until <= before {
            state.timeouts_extended_until = now.plus(SUSPENDED_MICROS_MIN);
            self.gateway.extend_timeouts(state.timeouts_extended_until);
        }
    }

    /// Gives the store what the disk has finished.
    fn take_disk_results(&mut self, now: Micros, state: &mut LoopState) {
        for done in state.disk_done.drain(..) {
            state.metrics.disk_operation_ended(&done.result);
            state.slow_log.note_log_write(now, self.disk.take_longest_append_micros());
            self.store.step(now, Input::Disk(done));
        }
        for done in state.files_done.drain(..) {
            state.metrics.disk_operation_ended(&done.result);
            self.store.step(now, Input::Checkpoint(done));
        }
    }

    /// Handles what other threads have told this store, as much as one turn may.
    fn take_mail(&mut self, now: Micros, state: &mut LoopState) {
        if let Some(phase) = state.mail.phase.take() {
            self.apply_phase(now, phase, state);
        }
        if !state.mail.status_requests.is_empty() {
            // The status of an idle store is out of date until the store is stepped.
            self.store.step(now, Input::Tick);
            let askers = std::mem::take(&mut state.mail.status_requests);
            self.report_status(&askers, state);
        }
        if !state.mail.scrub.is_empty() {
            state.mail.scrub.drain(..).for_each(|message| self.take_scrub_message(now, message));
        }
        let mut allowance = TurnBudget::of_a_turn();
        while allowance.is_left()
            && let Some((from, message)) = state.mail.messages.pop_front()
        {
            // A large answer is copied several times before it is sent.
            allowance.spend(if let MeshMessage::Reply(reply) = &message { reply.bytes() } else { 0 });
            self.take_message(now, from, message, state);
        }
    }

    fn take_scrub_message(&mut self, now: Micros, message: ScrubMessage) {
        match message {
            ScrubMessage::List(reply_to) => {
                reply_to.send(ScrubList { targets: self.store.scrub_targets(), direct_io: self.disk.direct_io() });
            }
            ScrubMessage::Report(report) => self.store.step(now, Input::Scrub(report)),
        }
    }

    /// Handles a message from another store of this node.
    fn take_message(&mut self, now: Micros, from: StoreId, message: MeshMessage, state: &mut LoopState) {
        match message {
            MeshMessage::Request(part) => {
                if !matches!(
                    part.body.question(),
                    PartBody::TopK { .. } | PartBody::TopRecent { .. } | PartBody::Scan(_)
                ) {
                    state.scheduler.note_light_request(now);
                }
                self.take_part(now, part, state);
            }
            MeshMessage::Reply(reply) => self.gateway.answer(reply),
            MeshMessage::Broadcast(broadcast) => self.deliver(now, broadcast),
            MeshMessage::Control(message) => {
                let from = StoreLocation { node: self.here.node, store: from };
                self.store.step(now, Input::Peer(from, PeerMessage::Control(message)));
            }
            MeshMessage::RedisClient(client, received) => {
                self.clients.admit_redis(now, *client, received, &mut self.gateway);
            }
        }
    }

    /// Handles one ready source.
    fn handle_source(&mut self, now: Micros, source: Source, allowance: &mut TurnBudget, state: &mut LoopState) {
        match source {
            Source::ClientListener => {
                let (clients, gateway) = (&mut self.clients, &mut self.gateway);
                let mut admit = |stream| clients.admit(now, stream, gateway);
                state.clients.iter_mut().for_each(|listener| listener.accept(now, &self.inbox, &mut admit));
            }
            Source::Connection(id) => {
                let visit = self.clients.visit(now, id, &mut self.gateway, allowance);
                if visit.is_light {
                    state.scheduler.note_light_request(now);
                }
                if visit.may_move
                    && let Some(store) = self.mesh.next_store()
                    && let Some((client, received)) = self.clients.release(id, &mut self.gateway)
                {
                    self.mesh.hand_over(store, client, received);
                }
            }
            Source::Lingering(id) => self.clients.visit_lingering(id),
            Source::PeerListener => {
                let links = &mut self.links;
                state.peers.iter_mut().for_each(|l| l.accept(now, &self.inbox, |stream| links.admit(now, stream)));
            }
            Source::LinkTo(route) => {
                self.links.visit_outgoing(now, route, allowance);
                self.take_arrived(now, state);
            }
            Source::LinkFrom(id) => {
                self.links.visit_incoming(now, id, allowance);
                self.take_arrived(now, state);
            }
            // Each turn continues long reads and background work.
            Source::Continue => {}
        }
    }

    /// Gives the store a part of a request. A local read says how old its state is, and the process may have been
    /// suspended since the turn began, so such a read needs the current time.
    fn step_part(&mut self, now: Micros, part: PartRequest) {
        let now = if part.body.is_local() { self.clock.now() } else { now };
        self.store.step(now, Input::Part(part));
    }

    /// Handles what came over links.
    fn take_arrived(&mut self, now: Micros, state: &mut LoopState) {
        for arrived in self.links.take_arrived() {
            match arrived {
                LinkEvent::Message(from, message) => {
                    if matches!(&message, PeerMessage::Raft(one) if matches!(one.message, Message::Append { .. })) {
                        state.scheduler.note_append(now);
                    }
                    self.store.step(now, Input::Peer(from, message));
                }
                LinkEvent::Part(part) => {
                    state.scheduler.note_light_request(now);
                    self.take_part(now, part, state);
                }
                LinkEvent::Reply(reply) => self.gateway.answer(reply),
                LinkEvent::NodeDown(node) => {
                    tracing::info!(store = self.id.0, node = node.0, "a peer node's process has ended");
                    self.store.step(now, Input::PeerDown(node));
                    self.gateway.peer_down(node);
                }
            }
        }
    }

    /// Handles a part of a request: gives it to the store, or, if it is about the node file, to the main thread.
    fn take_part(&mut self, now: Micros, part: PartRequest, state: &mut LoopState) {
        state.scheduler.note_part(now, &part.body);
        // Answers with the level that the node file has durably. The gateway asks again until that is high enough.
        let adopted = self.adopted.level();
        match part.body {
            PartBody::AskLevel(_) => {}
            PartBody::AdoptLevel(level) if adopted < level => self.notify_main_thread(ServerEvent::RaiseLevel(level)),
            PartBody::AdoptLevel(_) => {}
            _ => return self.step_part(now, part),
        }
        let PartRequest { ticket, shard, .. } = part;
        self.send_answer(PartReply { ticket, shard, body: PartAnswer::Level(adopted) }, state);
    }

    /// Carries out what the gateway and the store want done, until neither wants anything more.
    ///
    /// The order within a round: disk writes first, because acknowledgements wait for them and the kernel works on them
    /// from then on, while committed entries are applied; then messages; then parts for other stores, whose cores may be
    /// idle; then answers. Replies to clients are only queued: each socket is written once, at the end of the turn. A
    /// round ends with answers for the gateway, and what the gateway makes of them, replies and further parts, is the
    /// work of the next round. Each round finishes parts of requests under way, so there are not many rounds.
    ///
    /// Long reads continue once a turn, after new parts have reached the store. Returns whether there were any.
    fn run_engine(&mut self, now: Micros, state: &mut LoopState) -> bool {
        let may_read = now >= state.scheduler.long_reads_from();
        let (mut begins, mut has_read) = (true, false);
        loop {
            let mut asked = self.gateway.take_output();
            state.gateway_deadline = asked.deadline;
            asked.audit.iter().for_each(audit::log);
            let idle = asked.parts.is_empty() && asked.frames.is_empty();
            let mut for_neighbours = Vec::new();
            for (store, part) in asked.parts.drain(..) {
                if store == self.here {
                    self.take_part(now, part, state);
                } else {
                    state.scheduler.note_part(now, &part.body);
                    for_neighbours.push((store, part));
                }
            }
            if std::mem::take(&mut begins) && may_read {
                has_read = self.store.has_reads_waiting();
                self.store.step(if has_read { self.clock.now() } else { now }, Input::RunLongReads);
            }
            self.store.take_log_ops().into_iter().for_each(|op| self.disk.submit(op));
            let output = self.store.take_output();
            if idle && output.is_empty() {
                state.store_deadline = output.deadline;
                state.has_background_work = output.has_background_work;
                self.gateway.recycle(asked);
                return has_read;
            }
            self.perform(now, output, for_neighbours, state);
            if !asked.frames.is_empty() {
                self.measure_replies(now, &asked.frames, state);
            }
            self.clients.queue(now, &asked);
            self.gateway.recycle(asked);
        }
    }

    /// Counts the replies of the turn that `began`, and logs a slow one.
    fn measure_replies(&self, began: Micros, frames: &[ReplyFrame], state: &mut LoopState) {
        let now = self.clock.now();
        let oldest = state.metrics.answered(now, frames);
        if state.slow_log.is_slow(now.0 - oldest.0)
            && let Some(slow) = state.slow_log.line(began.min(state.wake_at), now, frames)
        {
            let leader = slow.shard().map(|shard| self.gateway.leader(shard).node);
            slow.log(self.id, leader.and_then(|node| self.store.node_numbers().get(&node).copied()));
        }
    }

    /// Carries out what the store wants done, in order.
    fn perform(
        &mut self,
        now: Micros,
        output: Output,
        for_neighbours: Vec<(StoreLocation, PartRequest)>,
        state: &mut LoopState,
    ) {
        let Output {
            peers,
            events,
            disk,
            checkpoint,
            notices,
            scrub,
            replies,
            broadcasts,
            neighbours,
            has_background_work: _,
            deadline,
            poisoned,
        } = output;
        if let Some(reason) = poisoned {
            logs::fatal(self.log_format, self.id.0, &reason);
        }
        disk.into_iter().for_each(|op| self.disk.submit(op));
        checkpoint.into_iter().for_each(|op| self.disk.submit_file(op));
        self.links.log_is_durable(self.store.durable());
        for (to, message) in peers {
            self.links.send(now, to, &message);
        }
        for (to, message) in neighbours {
            self.mesh.control(to, message);
        }
        for broadcast in broadcasts {
            if let Broadcast::Cluster(state) = &broadcast {
                self.links.cluster_changed(state);
                self.notify_main_thread(ServerEvent::ClusterChanged(Arc::clone(state)));
            }
            self.broadcast(now, broadcast);
        }
        for (location, part) in for_neighbours {
            self.send_part(now, location, part);
        }
        for reply in replies {
            self.send_answer(reply, state);
        }
        notices.iter().for_each(|notice| log_checkpoint_notice(self.id, notice));
        scrub.iter().for_each(|notice| log_scrub_notice(self.id, notice));
        for event in events {
            if let Some(broadcast) = event.broadcast() {
                self.broadcast(now, broadcast);
            }
            state.metrics.note(&event);
            log_replica_event(self.id, &event);
        }
        state.store_deadline = deadline;
    }

    /// Lets background work continue, now that everything urgent of this turn is on its way.
    fn run_background_work(&mut self, now: Micros, state: &mut LoopState) {
        let began = self.clock.now();
        if began < state.scheduler.background_from() {
            // Only the slice itself finds out whether a rate limit allows more. Its deadline must not make the store spin.
            state.store_deadline = state.store_deadline.map(|at| at.max(state.scheduler.background_from()));
            return;
        }
        self.store.step(now, Input::Idle);
        state.scheduler.note_background_work(began, self.clock.now());
        let output = self.store.take_output();
        state.has_background_work = output.has_background_work;
        // The gateway handles answers to parts in the next turn.
        if !output.replies.is_empty() {
            self.inbox.wake(Source::Continue);
        }
        self.perform(now, output, Vec::new(), state);
    }

    /// Called at the end of a turn. Returns when the long reads that still wait may continue.
    fn schedule_long_reads(&self, began: Micros, now: Micros, has_read: bool, state: &mut LoopState) -> Option<Micros> {
        if has_read {
            state.scheduler.note_long_reads(began, now);
        }
        let long_reads_from = state.scheduler.long_reads_from();
        if !self.store.has_reads_waiting() {
            return None;
        }
        if long_reads_from <= now {
            self.inbox.wake(Source::Continue);
        }
        Some(long_reads_from)
    }

    /// Sends a broadcast to all stores of the node, including the sender.
    fn broadcast(&mut self, now: Micros, broadcast: Broadcast) {
        self.mesh.broadcast(&broadcast);
        self.deliver(now, broadcast);
    }

    /// Handles a broadcast of any store of the node.
    fn deliver(&mut self, now: Micros, broadcast: Broadcast) {
        if let Broadcast::Leader(shard, leader) = broadcast {
            self.links.led_by(now, shard, leader);
        }
        self.gateway.deliver(now, &mut self.store, broadcast);
    }

    /// Sends a part of a request to another store.
    fn send_part(&mut self, now: Micros, location: StoreLocation, part: PartRequest) {
        if location.node != self.here.node {
            if let Err(answer) = self.links.request(now, location, part) {
                self.gateway.answer(answer);
            }
            return;
        }
        if let Err(PartRequest { ticket, shard, .. }) = self.mesh.request(location.store, part) {
            let body = PartAnswer::Refused { code: ErrorCode::Overloaded };
            self.gateway.answer(PartReply { ticket, shard, body });
        }
    }

    fn send_answer(&mut self, mut reply: PartReply, state: &LoopState) {
        if let PartAnswer::Status(status) = &mut reply.body {
            self.add_runtime_status(status, state);
        }
        let origin = reply.ticket.origin;
        if origin == self.here {
            self.gateway.answer(reply);
        } else if origin.node == self.here.node {
            self.mesh.reply(reply);
        } else {
            self.links.reply(&reply);
        }
    }

    /// Adds what only the runtime knows.
    fn add_runtime_status(&self, status: &mut StoreStatus, state: &LoopState) {
        state.metrics.add_load(status);
        status.log_write_latency = self.disk.append_times().coarse();
        status.connections = self.clients.count() as u32;
        status.ports = self.security.status();
        status.secret_fingerprints = self.security.tls.fingerprints().iter().map(ToString::to_string).collect();
        status.direct_io = self.disk.direct_io();
        status.log_in_memory = self.disk.is_in_memory();
        if let Some(space) = self.disk_watch.space() {
            (status.disk_free_bytes, status.disk_total_bytes) = (space.free_bytes, space.total_bytes);
        }
    }

    /// Answers all status requests.
    fn report_status(&self, askers: &[ReplyTo<StoreReport>], state: &LoopState) {
        let (status, namespaces) = (self.store.status(), self.store.namespace_sizes());
        let mut metrics = state.metrics.clone();
        (metrics.expiring_keys, metrics.swept_keys) = (self.store.expiring_keys(), self.store.swept_keys());
        metrics.compression_saved_bytes = self.store.compression_saved_bytes();
        let mut report = StoreReport {
            status,
            metrics,
            namespaces,
            node_numbers: self.store.node_numbers(),
            clock_offset_micros: self.store.clock_offset_micros(),
            scrub: self.store.scrub_status(),
            map_epoch: self.gateway.map_epoch(),
        };
        self.add_runtime_status(&mut report.status, state);
        report.metrics.log_writes = self.disk.append_times().clone();
        let calls = self.inbox.epoll().calls();
        report.metrics.waits = calls.waits.get();
        report.metrics.receives = calls.receives.get();
        report.metrics.sends = calls.sends.get();
        report.metrics.submissions = self.disk.submissions();
        report.metrics.detours = self.links.detours() as u64;
        report.metrics.anonymous_connections = self.clients.anonymous(&self.gateway) as u64;
        report.metrics.anonymous_connections_closed = self.security.anonymous_connections();
        report.metrics.certificate_seconds_left = self.security.certificate_seconds_left();
        report.metrics.wakeups = self.mailbox.wakeups();
        report.metrics.refused_commands = self.clients.refused_commands();
        askers.iter().for_each(|reply_to| reply_to.send(report.clone()));
    }

    fn apply_phase(&mut self, now: Micros, phase: Phase, state: &mut LoopState) {
        let before = state.phase.replace(phase);
        if before == Some(phase) {
            return;
        }
        if phase >= Phase::Starting && before.is_none_or(|before| before < Phase::Starting) {
            self.links.start();
            let listener = self.peer_listener.take();
            state.peers = self.listen(listener, Source::PeerListener);
        }
        if phase >= Phase::Serving && before.is_none_or(|before| before < Phase::Serving) {
            let listener = self.listener.take();
            state.clients = self.listen(listener, Source::ClientListener);
        }
        if phase >= Phase::Draining {
            state.clients = None;
            self.clients.stop_receiving();
            self.store.step(now, Input::Drain);
        }
    }

    /// Begins to accept connections. Without that the store is of no use, so a failure is fatal.
    fn listen(&self, listener: Option<TcpListener>, source: Source) -> Option<Listener> {
        let listener = listener.map(|listener| Listener::new(listener, &self.inbox, source));
        listener.map(|listener| {
            let failed = |error| logs::fatal(self.log_format, self.id.0, &format!("cannot watch its port: {error}"));
            listener.unwrap_or_else(failed)
        })
    }

    /// Tells the main thread, once each, that this store has a log, that it is ready, and that it has finished
    /// draining.
    fn report_to_main_thread(&self, state: &mut LoopState) {
        if !state.reported_log && self.store.has_durable_log() {
            state.reported_log = true;
            self.notify_main_thread(ServerEvent::LogCreated(self.id));
        }
        if !state.reported_ready && state.reported_log && self.store.is_ready() {
            state.reported_ready = true;
            self.notify_main_thread(ServerEvent::Ready(self.id));
        }
        let store = self.id.0;
        if !state.reported_file_limit && state.metrics.file_limit_errors > 0 {
            state.reported_file_limit = true;
            tracing::warn!(
                store,
                "too many open files: no log segment or checkpoint can be created, as on a full disk; raise the limit \
                 (ulimit -n, LimitNOFILE, sysctl fs.file-max)"
            );
        } else if !state.reported_full && self.store.is_disk_full() && !state.metrics.lacks_files {
            state.reported_full = true;
            match state.reported_ready {
                true => tracing::warn!(
                    store,
                    "disk full: no space for another log segment; once the last one is full, increments are refused"
                ),
                false => tracing::warn!(store, "disk full: no space for a log segment; the store serves once there is"),
            }
        }
        let draining = state.phase.is_some_and(|phase| phase >= Phase::Draining);
        if draining && !state.reported_quiet && self.is_quiet() {
            state.reported_quiet = true;
            self.notify_main_thread(ServerEvent::Quiet(self.id));
        }
    }

    /// Whether everything accepted is finished and answered. Other stores may still send parts; then it is not until
    /// those are answered.
    fn is_quiet(&self) -> bool {
        self.gateway.in_flight() == 0
            && self.store.is_quiet()
            && self.links.is_flushed()
            && self.clients.is_flushed()
            && self.inbox.is_empty()
    }

    fn notify_main_thread(&self, event: ServerEvent) {
        // The receiver is gone only when the main thread has ended, and the process with it.
        let _ = self.events.send(event);
    }
}
