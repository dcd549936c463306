//! Server processes: the loop iterations of their stores, crashes, and restarts from the disks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use super::clocks::ProcessClocks;
use super::handshakes::{PeerMemory, StartFiles};
use super::levels::NodeLevels;
use super::operators::OPERATOR_SLOT;
use super::peers::pings::Pings;
use super::peers::wires::Content;
use super::users::SECRET;
use super::{CLUSTER, World};
use crate::disk::SimDisk;
use crate::lineage::check_cover;
use crate::physics::{DiskQueue, LinkSpeed};
use crate::replay::RequestKey;
use crate::sabotage::Sabotage;
use dkc_cluster::state::ClusterState;
use dkc_counters::{Compression, HashSecret, Pool};
use dkc_engine::gateway::routing::SEARCH_PARTS;
use dkc_engine::gateway::{ConnectionId, Gateway, GatewayConfig, GatewayMessage, Sharing};
use dkc_engine::host::Outbox;
use dkc_engine::store::checkpoint::PurgeDelay;
use dkc_engine::store::checkpoint::{CheckpointNotice, FileAction};
use dkc_engine::store::input::Input;
use dkc_engine::store::output::Broadcast;
use dkc_engine::store::part::{PartReply, PartRequest, PartResult};
use dkc_engine::store::peer::{PeerMessage, RemoteParts};
use dkc_engine::store::scrub::ScrubTarget;
use dkc_engine::store::{OpenError, RecoveryReport, Store, StoreConfig, digest_of_log};
use dkc_engine::turn::Core;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Index, Micros, NodeId, ShardId, StoreId};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{DRIVER_SLEEP_MICROS_MAX, LIGHT_KEYS_MAX, REPLY_BYTES_MAX, REQUEST_BYTES_MAX, TURN_WORK_MAX};
use dkc_types::location::{StoreAddress, StoreLocation};
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operations};
use dkc_types::prng::mix;
use dkc_wal::{DiskAction, GroupState, Record, WalIdentity, recover};
use dkc_wire::client::{Encoder, Reply, Request, SessionStamp, decode_reply, decode_request};
use dkc_wire::frame::{Frame, FrameKind};

/// A healed store with more waiting inputs takes half of them in a loop iteration, as a real one takes larger batches under
/// load. A few at a time are too few for the controller of a large world with short polls: it would never catch up.
const BACKLOG_MAX: usize = 64;
/// A healed store that has had committed entries to apply for this long runs turn after turn. A server does that at once
/// (`Core::has_work`), and applies the largest backlog that it admits in about a tenth of a second. With a tiny budget and
/// random turns, a store applies ten entries per second, which the retries of a few clients outrun forever.
const APPLYING_MICROS_MAX: u64 = 2_000_000;
/// The most turns in such a row.
const APPLYING_TURNS_MAX: usize = 1_000;

/// A node with its disks, whether its process runs or not.
pub(super) struct SimNode {
    pub(super) id: NodeId,
    pub(super) disks: Vec<SimDisk>,
    pub(super) disk_queue: DiskQueue,
    pub(super) link_speed: LinkSpeed,
    /// Whether all of its stores have had a durable log.
    pub(super) opened: bool,
    pub(super) process: Option<Process>,
    pub(super) zone: String,
    /// The number in its address for other nodes. A rebuild keeps it.
    pub(super) machine: u64,
    /// How often it was restarted with a new address.
    pub(super) moves: u32,
    /// The nodes of the cluster, as it has saved them.
    pub(super) saved_cluster: Arc<ClusterState>,
    /// It was removed from the cluster, and knows it.
    pub(super) is_removed: bool,
    pub(super) levels: NodeLevels,
    pub(super) starts: StartFiles,
    /// The memory of each of its stores, if that is limited.
    pub(super) memory_bytes_max: Option<u64>,
}

/// A server process. Everything in it is lost in a crash.
pub(super) struct Process {
    pub(super) stores: Vec<SimCore>,
    /// Frames that raw clients have sent, with the store that they go to; and answers to raw clients.
    pub(super) to_server: VecDeque<(usize, ConnectionId, OwnedFrame)>,
    pub(super) to_client: VecDeque<(ConnectionId, Vec<u8>)>,
    /// Until then it is suspended, and its input waits.
    pub(super) suspended_until: Micros,
    pub(super) clocks: ProcessClocks,
    /// Connections of raw clients.
    pub(super) raw_connections: BTreeSet<ConnectionId>,
    /// The session and sequence number of each request under way that has them.
    numbers: BTreeMap<(ConnectionId, u64), RequestKey>,
    /// Connections on which a sequence number was reused for another request.
    pub(super) reusing_connections: BTreeSet<ConnectionId>,
    /// Parts that were sent to other nodes.
    pub(super) remote_parts: RemoteParts,
    /// Whether only its forwarders send parts to other nodes.
    pub(super) forwards: bool,
    /// The addresses of nodes that have connected since.
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// Its connections to stores of other nodes: from which store to which.
    pub(super) connected: BTreeSet<(StoreId, StoreLocation)>,
    /// What its links know of other nodes.
    pub(super) peers: PeerMemory,
}

/// A core, and the input that waits for it.
pub(super) struct SimCore {
    engine: Core,
    /// When its last turn began, by the clock of its process.
    last_turn: Micros,
    /// When it last had no committed entries left to apply, by the same clock.
    applied_at: Micros,
    pub(super) pings: Pings,
    pub(super) inbox: VecDeque<Event>,
    /// The files that its scrubber has listed and not read yet.
    pub(super) to_scrub: Vec<ScrubTarget>,
    /// Whether it has opened a segment of its own.
    has_segment: bool,
}

impl Deref for SimCore {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.engine
    }
}

impl DerefMut for SimCore {
    fn deref_mut(&mut self) -> &mut Core {
        &mut self.engine
    }
}

pub(super) enum Event {
    PeerDown(NodeId),
    Ping(StoreLocation, Micros),
    Pong(StoreLocation, Micros),
    Frame(ConnectionId, OwnedFrame),
    /// The client has closed the connection.
    Gone(ConnectionId),
    Input(Input),
    Broadcast(Broadcast),
    Part(PartRequest),
    Reply(PartReply),
    /// From another gateway of the node.
    Gateway(GatewayMessage),
}

/// A frame that a client sent.
#[derive(Clone)]
pub(super) struct OwnedFrame {
    kind: u8,
    request_id: u64,
    payload: Vec<u8>,
}

impl OwnedFrame {
    pub(super) fn new(frame: Frame<'_>) -> OwnedFrame {
        OwnedFrame { kind: frame.kind, request_id: frame.request_id, payload: frame.payload.to_vec() }
    }

    /// The frame that these bytes encode.
    pub(super) fn of_bytes(bytes: &[u8]) -> OwnedFrame {
        OwnedFrame::new(Frame::parse(bytes, REQUEST_BYTES_MAX).expect("our own encoding").expect("a whole frame"))
    }

    /// The session and sequence number of the request, if it has them.
    pub(super) fn stamp(&self) -> Option<SessionStamp> {
        match decode_request(self.kind, &self.payload) {
            Ok(Request::Increment(request)) => request.stamp,
            Ok(Request::Operate(request)) => request.options.stamp,
            _ => None,
        }
    }

    /// The idempotency key of the request, if it has one.
    pub(super) fn number(&self) -> Option<RequestKey> {
        self.stamp().map(|stamp| (stamp.credentials.session, stamp.sequence))
    }

    /// A different request with the same sequence number: the same keys, other deltas or cases.
    pub(super) fn with_other_deltas(&self, encoder: &mut Encoder) -> Option<OwnedFrame> {
        let mut frame = Vec::new();
        match decode_request(self.kind, &self.payload) {
            Ok(Request::Increment(request)) => {
                let mut keys = PackedKeys::default();
                request.keys.iter().for_each(|key| keys.push(key));
                let deltas: Vec<i64> = request.deltas().map(|delta| delta ^ 1).collect();
                let stamp = request.stamp.as_ref();
                encoder.within(request.scope);
                encoder.increment(&mut frame, self.request_id, &keys, &deltas, request.want_values, stamp);
            }
            Ok(Request::Operate(request)) => {
                let mut operations = Operations::default();
                let other = [Case::new(Guard::Missing, CountEffect::Set(0), DeadlineEffect::Keep)];
                request.keys.iter().for_each(|key| operations.push(key, &other));
                encoder.within(request.scope);
                encoder.operate(&mut frame, self.request_id, &operations, request.options);
            }
            _ => return None,
        }
        Some(OwnedFrame::of_bytes(&frame))
    }

    fn frame(&self) -> Frame<'_> {
        Frame { kind: self.kind, request_id: self.request_id, payload: &self.payload }
    }
}

impl World {
    /// Returns whether an operation was under way.
    pub(super) fn complete_disk_op(&mut self, site: usize) -> bool {
        let early = self.sabotage == Sabotage::WriteReportedEarly;
        let (node, store) = (&mut self.nodes[site / self.stores], site % self.stores);
        let Some(process) = &mut node.process else { return false };
        let disk = &mut node.disks[store];
        let Some(done) = (if early { disk.report_early(self.now) } else { disk.complete_one(self.now) }) else {
            return false;
        };
        process.stores[store].inbox.push_back(Event::Input(done));
        true
    }

    /// A process gets no processor time for a while, as if it, or its machine, were suspended.
    pub(super) fn suspend_process(&mut self, node: usize, micros: u64) {
        let until = self.now.plus(micros);
        let Some(process) = &mut self.nodes[node].process else { return };
        process.suspended_until = until.max(process.clocks.stopped_until);
        let now = process.clocks.monotonic(self.now);
        process.stores.iter_mut().for_each(|core| core.store.step(now, Input::Paused(micros)));
        self.report.suspensions += 1;
        self.note(&format!("node {node} is suspended until {until}"));
    }

    /// Whether a server would run a turn of this core.
    pub(super) fn is_awake(&self, site: usize) -> bool {
        let Some(process) = &self.nodes[site / self.stores].process else { return false };
        let (core, now) = (&process.stores[site % self.stores], process.clocks.monotonic(self.now));
        process.suspended_until <= self.now
            && (!core.inbox.is_empty() || core.has_work(now) || core.last_turn.plus(DRIVER_SLEEP_MICROS_MAX) <= now)
    }

    /// Runs all timers of a core that sleeps. If that has an effect, a deadline was not reported. On a server this is only
    /// a delay, until something else wakes the core.
    pub(super) fn check_sleep(&mut self, site: usize) -> Result<(), String> {
        let (is_awake, node) = (self.is_awake(site), &mut self.nodes[site / self.stores]);
        let Some(process) = node.process.as_mut().filter(|one| !is_awake && one.suspended_until <= self.now) else {
            return Ok(());
        };
        let (core, now) = (&mut process.stores[site % self.stores], process.clocks.monotonic(self.now));
        let mut outbox = Outbox::new(node.levels.adopted);
        let clock = core.store.clock();
        core.store.step(now, Input::Tick);
        core.gateway.tick(now);
        core.run(now, &mut outbox);
        self.check_id_sweeps(site, clock)?;
        if outbox.is_empty() { Ok(()) } else { Err(format!("store {site} sleeps although it has work: {outbox:?}")) }
    }

    /// One loop iteration of a store: takes some of its input, steps the engine, performs its output.
    pub(super) fn turn(&mut self, site: usize) -> Result<(), String> {
        let (take, idle_steps) = (self.prng.below(8) as usize, 1 + self.prng.below(3));
        let waiting = self.core(site).map_or(0, |core| core.inbox.len());
        let take = if self.is_healed && waiting > BACKLOG_MAX { waiting / 2 } else { take };
        self.turn_with(site, take, idle_steps)?;

        let is_behind = |core: &mut SimCore| core.applied_at.plus(APPLYING_MICROS_MAX) < core.last_turn;
        for _ in 0..APPLYING_TURNS_MAX {
            if !(self.is_healed && self.is_awake(site) && self.core(site).is_some_and(is_behind)) {
                break;
            }
            self.turn_with(site, 0, 1)?;
        }
        Ok(())
    }

    /// A loop iteration that takes this many inputs at most, and does this many pieces of background work.
    pub(super) fn turn_with(&mut self, site: usize, take: usize, idle_steps: u64) -> Result<(), String> {
        let now = self.now;
        if !self.is_awake(site) {
            return Ok(());
        }
        let (store, Some(wall_clock)) = (site % self.stores, self.wall_clock(site / self.stores)) else {
            return Ok(());
        };
        let pass_micros = self.pass_micros();
        let mut outbox = Outbox::new(self.nodes[site / self.stores].levels.adopted);
        outbox.traffic.get_or_insert_default();
        let Some(process) = self.nodes[site / self.stores].process.as_mut() else { return Ok(()) };
        let now = process.clocks.monotonic(now);
        let core = &mut process.stores[store];
        core.last_turn = now;
        let SimCore { engine: core, inbox, pings, applied_at, .. } = core;
        let mut pongs = Vec::new();
        let (segment, indexes_before) = (core.store.segment(), core.store.index_totals());
        core.store.set_scrub_every(pass_micros);
        core.begin_turn(now, Some(wall_clock));
        if !self.clocks.keeps_jumps {
            core.store.forget_clock_jumps();
        }
        self.model.clocks.note(core.store.clock(), now);
        let mut latest_clock = core.store.clock();
        for event in inbox.drain(..take.min(inbox.len())) {
            match event {
                Event::Frame(connection, frame) => {
                    if let Some(stamp) = frame.stamp() {
                        let session = stamp.credentials.session;
                        process.numbers.insert((connection, frame.request_id), (session, stamp.sequence));
                        self.model.answers_acknowledged(session, stamp.acked_up_to);
                    }
                    core.gateway.request(now, connection, frame.frame());
                }
                Event::Gone(connection) => core.gateway.disconnect(connection),
                Event::Input(input) => core.store.step(now, input),
                Event::Ping(from, sent_at) => pongs.push((from, Content::Pong(sent_at))),
                Event::Pong(from, sent_at) => {
                    pings.note_pong(from, sent_at);
                    core.store.step(now, Input::RoundTrip(from.node, self.now.0 - sent_at.0));
                }
                Event::PeerDown(node) => core.peer_down(now, node),
                Event::Broadcast(broadcast) => core.take_broadcast(now, broadcast),
                Event::Part(part) => core.take_part(now, part, &mut outbox),
                Event::Reply(reply) => core.gateway.on_reply(reply),
                Event::Gateway(message) => core.gateway.receive(now, message),
            }
            self.model.clocks.note(core.store.clock(), now);
            self.model.clocks.note_hidden(core.store.hidden_until());
            latest_clock = latest_clock.max(core.store.clock());
        }
        core.tick(now);
        self.model.clocks.note(core.store.clock(), now);
        if core.should_answer_first(now) {
            core.run_without_jobs(now, &mut outbox);
        }
        core.run(now, &mut outbox);
        (0..idle_steps).for_each(|_| core.run_background_work(now, &mut outbox));
        if !core.store.budget().is_kept() {
            return Err(format!("store {site} has exceeded its budget by more than a step: {:?}", core.store.budget()));
        }
        self.report.note_indexes(indexes_before, core.store.index_totals());
        self.report.backlogs += u64::from(core.store.has_backlog());
        if !core.store.has_backlog() {
            *applied_at = now;
        }
        let has_rotated = core.store.segment() > segment;
        pongs.into_iter().for_each(|(to, pong)| self.send_packet(self.location(site), to, pong));
        self.note_store_clock(site);
        self.check_time(site)?;
        self.check_id_sweeps(site, latest_clock)?;
        self.end_turn(site, outbox, has_rotated)
    }

    /// Checks a turn, and carries out its effects. `has_rotated` says whether the log has begun a new segment.
    fn end_turn(&mut self, site: usize, mut outbox: Outbox, has_rotated: bool) -> Result<(), String> {
        self.note_one_shard_namespaces(site);
        self.check_applied(site)?;
        if let Some(core) = self.core(site).filter(|_| has_rotated) {
            // The segments that this segment's header frees still exist, so this is the time to read the log. Not
            // before the first segment of a life: the log has just been read then, and ends there, although more of a
            // dead process's last write may have reached the file since.
            let is_first = !std::mem::replace(&mut core.has_segment, true);
            self.report.rotations += 1;
            if !is_first && !self.is_cluster() {
                self.record_log(site)?;
            }
        }
        let traffic = outbox.traffic.take().unwrap_or_default();
        traffic.parts.iter().for_each(|part| self.note_window_asked(part));
        traffic.parts.iter().for_each(|part| self.note_part_for_quotas(part));
        traffic.replies.iter().try_for_each(|reply| self.check_refusal_for_quota(reply))?;
        traffic.replies.iter().for_each(|reply| self.note_reply(site, reply));
        self.perform(site, outbox)
    }

    /// A store has answered a part.
    fn note_reply(&mut self, site: usize, reply: &PartReply) {
        if reply.ticket.slot == OPERATOR_SLOT {
            return self.answer_operator(site, reply);
        }
        self.note_window_answered(reply);
        self.note_paused_read(site, reply);
        self.report.scan_pieces_found +=
            u64::from(SEARCH_PARTS.contains(&reply.ticket.part) && matches!(reply.body, PartResult::Scanned(_)));
        self.report.parts_split += u64::from(matches!(reply.body, PartResult::Split { .. }));
        self.report.memory_full += u64::from(matches!(reply.body, PartResult::Refused { code: ErrorCode::MemoryFull }));
    }

    /// Carries out the effects of a turn.
    fn perform(&mut self, site: usize, outbox: Outbox) -> Result<(), String> {
        let Outbox { output, parts, messages, frames, adopting, .. } = outbox;
        let (node, store) = (site / self.stores, site % self.stores);
        self.nodes[node].levels.adopting = self.nodes[node].levels.adopting.max(adopting);
        for op in output.disk {
            self.report.recycled +=
                u64::from(matches!(op.action, DiskAction::Zero { recycle: Some(_), .. } | DiskAction::Remove { .. }));
            if matches!(&op.action, DiskAction::Zero { recycle: Some(old), .. } if !old.keep.is_empty()) {
                if self.nodes[node].levels.adopted < FormatLevel::LOG_REUSE {
                    return Err(format!(
                        "node {node} reuses a segment, which a program that may start there cannot read"
                    ));
                }
                self.report.reused += 1;
            }
            let due = self.nodes[node].disk_queue.submit(self.now, &op.action);
            self.nodes[node].disks[store].submit(op, due);
        }
        for op in output.checkpoint {
            self.report.purges += u64::from(matches!(op.action, FileAction::ReplaceReserve { .. }));
            let due = self.nodes[node].disk_queue.submit_file(self.now, &op.action);
            self.nodes[node].disks[store].submit_file(op, due);
        }
        for notice in output.notices {
            match &notice {
                &CheckpointNotice::Completed { images, .. } => {
                    self.report.page_images += images;
                    self.report.checkpoints += 1;
                    if self.core(site).is_some_and(|core| core.store.retained_parents().next().is_some()) {
                        self.aim_fault_sometimes(node);
                    }
                }
                CheckpointNotice::Failed { .. } => self.report.checkpoints_failed += 1,
                CheckpointNotice::ReserveFailed { .. } => {}
            }
            self.note(&format!("store {site}: {notice:?}"));
        }
        output.scrub.iter().try_for_each(|notice| self.check_scrub_notice(site, notice))?;
        for event in output.events {
            self.handle_store_event(site, event)?;
        }
        for (to, message) in output.peers {
            self.send_to_peer(site, to, message);
        }
        output.broadcasts.iter().for_each(|broadcast| self.broadcast(site, broadcast));
        let id = self.nodes[node].id;
        let Some(process) = self.process_of(site) else { return Ok(()) };
        for (to, message) in output.neighbours {
            let from = StoreLocation { node: id, store: StoreId(store as u16) };
            process.stores[usize::from(to.0)]
                .inbox
                .push_back(Event::Input(Input::Peer(from, PeerMessage::Control(message))));
        }
        let has_logs = process.stores.iter().all(|core| core.store.has_durable_log());
        self.nodes[node].opened |= has_logs;
        parts.into_iter().for_each(|(to, part)| self.send_part(site, to, part));
        output.replies.into_iter().for_each(|reply| self.answer_part(site, reply));
        messages.into_iter().for_each(|(to, message)| self.send_to_gateway(site, to, message));
        for (frame, bytes) in frames {
            self.send_reply(site, frame.connection, &bytes, frame.close)?;
        }
        if let Some(why) = output.poisoned {
            self.report.logs_poisoned += 1;
            self.note(&format!("the log of store {site} is poisoned: {why}"));
            if self.is_cluster() && !why.contains("injected") {
                return Err(format!("store {site} stops although no operation failed: {why}"));
            }
            let power = self.prng.chance(1, 2);
            return self.crash(node, power);
        }
        for broadcast in &output.broadcasts {
            let Broadcast::Cluster(nodes) = broadcast else { continue };
            self.note(&format!("store {site} learns of revision {} of the nodes", nodes.nodes_revision()));
            self.check_logged_splits(nodes)?;
            self.save_cluster(node, nodes);
            self.check_level(node, nodes.level(), "a cluster state")?;
        }
        if self.nodes[node].is_removed {
            return self.crash(node, false);
        }
        Ok(())
    }

    /// Delivers a broadcast to the other cores of a node.
    fn broadcast(&mut self, site: usize, broadcast: &Broadcast) {
        let (sender, sabotage) = (site % self.stores, self.sabotage);
        let Some(process) = self.process_of(site) else { return };
        let mut is_shared = true;
        match broadcast {
            Broadcast::SessionsExpired(_) if sabotage == Sabotage::ExpiryNotShared => return,
            Broadcast::Cluster(state) => {
                is_shared = sabotage != Sabotage::NodesNotShared;
                process.peers.known.learn_cluster(state);
            }
            _ => {}
        }
        for (number, core) in process.stores.iter_mut().enumerate() {
            if number != sender && is_shared {
                core.inbox.push_back(Event::Broadcast(broadcast.clone()));
            }
        }
    }

    /// Adds the records of a store's log to the ledger.
    fn record_log(&mut self, site: usize) -> Result<(), String> {
        let mut records = Vec::new();
        let mut visit = |record| {
            records.push(record);
            Ok(())
        };
        let place = self.location(site);
        let identity = WalIdentity { cluster: CLUSTER, node: place.node, store: place.store };
        let mut idle_copy = self.nodes[0].disks[site].idle_copy();
        idle_copy.cancel_crash();
        recover(&mut idle_copy, identity, self.config.wal, false, &mut visit)
            .map_err(|error| format!("the log of store {site} cannot be read while it is written: {error}"))?;
        self.ledger.add(&records)
    }

    /// The gateway sends an answer. All copies of a request with a sequence number must get the same answer, from
    /// any connection.
    fn send_reply(&mut self, site: usize, connection: ConnectionId, bytes: &[u8], close: bool) -> Result<(), String> {
        if self.process_of(site).is_none() {
            return Ok(());
        }
        let frame = Frame::parse(bytes, REPLY_BYTES_MAX).map_err(|error| error.to_string())?;
        let frame = frame.ok_or("half a frame was sent")?;
        if self.answer_admin(connection, frame)? {
            return Ok(());
        }
        if frame.kind == FrameKind::FinalizeReply as u8
            && let Ok(Reply::Finalize(reply)) = decode_reply(frame.kind, frame.payload)
        {
            self.finalize_answered(&reply);
            return Ok(());
        }
        if frame.kind == FrameKind::AttachSessionReply as u8
            && let Ok(Reply::AttachSession(reply)) = decode_reply(frame.kind, frame.payload)
        {
            let shards = reply.parts.iter().map(|part| part.shard);
            check_cover(&self.config.founding_map, shards).map_err(|what| format!("a session is attached: {what}"))?;
        }
        let Some(process) = self.nodes[site / self.stores].process.as_mut() else { return Ok(()) };
        if let Some(number) = process.numbers.remove(&(connection, frame.request_id)) {
            let reply = decode_reply(frame.kind, frame.payload).map_err(|error| error.text)?;
            match process.reusing_connections.contains(&connection) {
                true => check_reuse_refused(number, &reply)?,
                false => self.model.copy_answered(number, &reply)?,
            }
        }
        if !self.network.reply(connection, bytes, close) {
            process.to_client.push_back((connection, bytes.to_vec()));
        }
        Ok(())
    }

    /// A process crashes. A single node is restarted at once, nodes of a cluster some time later.
    pub(super) fn crash(&mut self, node: usize, power: bool) -> Result<(), String> {
        if self.nodes[node].process.is_none() {
            return Ok(());
        }
        self.note(&format!("{} of node {node}", if power { "the power" } else { "the process" }));
        if power {
            self.report.power_cuts += 1;
        } else {
            self.report.kills += 1;
        }
        // Records what was applied since the last loop iteration.
        for store in 0..self.stores {
            self.check_applied(node * self.stores + store)?;
        }
        if let Some(mut process) = self.nodes[node].process.take() {
            process.stores.iter().for_each(|core| self.ledger.note_commits(&core.store));
            let unfinished = |core: &&SimCore| core.store.status().checkpoints.running.is_some();
            self.report.checkpoints_unfinished += process.stores.iter().filter(unfinished).count() as u64;
            // What had left the process may still arrive.
            while !power && self.prng.chance(1, 2) {
                let Some((connection, frame)) = process.to_client.pop_front() else { break };
                self.handle_answer(connection, &frame)?;
            }
        }
        let sites = node * self.stores..(node + 1) * self.stores;
        self.network.server_crashed(sites, power, &mut self.prng);
        for disk in &mut self.nodes[node].disks {
            if power {
                disk.cut_power();
            } else {
                disk.kill();
            }
            disk.maybe_flip_bit();
        }
        if self.is_cluster() {
            self.node_crashed(self.nodes[node].id);
            self.connect_raw_clients();
            return Ok(());
        }
        self.open(node)
    }

    /// Starts a node from its disks. It may crash in the middle of that and start again.
    pub(super) fn open(&mut self, node: usize) -> Result<(), String> {
        self.move_sometimes(node);
        self.choose_program(node);
        loop {
            if !self.is_healed && self.prng.chance(1, 6) {
                let most = if self.prng.chance(1, 2) { 8 } else { 32 };
                let calls = 1 + self.prng.below(most) as u32;
                let store = self.prng.below(self.stores as u64) as usize;
                self.nodes[node].disks[store].crash_after_calls(calls);
            }
            match self.try_open(node)? {
                Some(mut process) => {
                    self.notice_file_copy(node, &mut process);
                    self.nodes[node].disks.iter_mut().for_each(SimDisk::cancel_crash);
                    self.nodes[node].process = Some(process);
                    self.check_file_copy()?;
                    self.connect_raw_clients();
                    return self.warm_up(node);
                }
                None => {
                    let power = self.prng.chance(1, 2);
                    for disk in &mut self.nodes[node].disks {
                        if power {
                            disk.cut_power();
                        } else {
                            disk.kill();
                        }
                    }
                }
            }
        }
    }

    /// Often the stores get some loop iterations before anything else happens, so that not every life is short.
    fn warm_up(&mut self, node: usize) -> Result<(), String> {
        if self.prng.chance(1, 4) {
            return Ok(());
        }
        for _ in 0..self.prng.below(16) {
            for site in node * self.stores..(node + 1) * self.stores {
                self.turn(site)?;
                self.complete_disk_op(site);
            }
        }
        Ok(())
    }

    /// The restored state must be the same as if the whole log were applied from its beginning.
    pub(super) fn check_state(&self, store: &Store) -> Result<(), String> {
        for (shard, applied, digest) in store.digests() {
            let known = self.ledger.entries(shard);
            if (known.len() as u64) < applied.0 {
                return Err(format!("shard {shard}: entry {applied} is restored as applied, and was never committed"));
            }
            let entries = known.iter().take(applied.0 as usize);
            let expected = digest_of_log(&self.config, shard, entries)?;
            if digest != expected {
                return Err(format!("shard {shard}: the state restored at entry {applied} is not that of the log"));
            }
        }
        Ok(())
    }

    pub(super) fn store_config(&self, node: usize, store: usize) -> StoreConfig {
        let one = &self.nodes[node];
        StoreConfig {
            node: one.id,
            store: StoreId(store as u16),
            description: self.description(node),
            cluster_state: Arc::clone(&one.saved_cluster),
            memory_bytes_max: one.memory_bytes_max.unwrap_or(u64::MAX),
            adopted_level: one.levels.adopted,
            compression: self.compression(node),
            purge_delay: PurgeDelay { turn_micros: 50_000 * store as u64, ..self.config.purge_delay },
            ..self.config.clone()
        }
    }

    /// In most worlds, most starts of a node compress keys, with symbol tables that change after a few new keys. Often that is
    /// one key, or worlds with few keys would have no page images.
    fn compression(&self, node: usize) -> Option<Compression> {
        let HashSecret([of_world, seed]) = self.config.secret;
        let of_start = mix(seed ^ mix(self.now.0) ^ node as u64);
        (!of_world.is_multiple_of(4) && !self.is_slow() && !of_start.is_multiple_of(4))
            .then(|| Compression::restless([1, 1, 1, 1, 2, 3, 7, 16][(of_start >> 2) as usize % 8]))
    }

    /// In half of the worlds with faults, most starts of a node have a tiny budget. So applying pauses. Its share for light
    /// requests shrinks alike, so parts are held.
    fn work_max(&self, node: usize) -> usize {
        let HashSecret([of_world, seed]) = self.config.secret;
        if (of_world >> 8).is_multiple_of(2) || self.is_slow() {
            return TURN_WORK_MAX;
        }
        [4, 16, 64, TURN_WORK_MAX][mix(!seed ^ mix(self.now.0) ^ node as u64) as usize % 4]
    }

    /// Worlds are too small for forwarding, so most starts of a node forward at any size.
    fn sharing(&self, node: usize) -> Sharing {
        let HashSecret([_, seed]) = self.config.secret;
        let forwards = !mix(seed.rotate_left(7) ^ mix(self.now.0) ^ node as u64).is_multiple_of(4);
        if forwards { Sharing { direct_pairs_max: 0, ..Sharing::default() } } else { Sharing::default() }
    }

    fn try_open(&mut self, node: usize) -> Result<Option<Process>, String> {
        let clocks = self.boot_clocks(node);
        let now = clocks.monotonic(self.now);
        let is_alone = !self.is_cluster();
        let mut records = Vec::new();
        // Entries that a start may remove from the log, because both checkpoints contain them.
        let mut released = Vec::new();
        let mut ends = BTreeMap::new();
        let mut stores = Vec::new();
        let addresses: Vec<StoreAddress> = (0..self.sites())
            .map(|site| {
                let place = self.location(site);
                StoreAddress { node: place.node, store: place.store, address: format!("store:{}", site + 1) }
            })
            .collect();
        let (id, opened_before) = (self.nodes[node].id, self.nodes[node].opened);
        let saved_cluster = Arc::clone(&self.nodes[node].saved_cluster);
        for place in 0..self.stores {
            let config = self.store_config(node, place);
            let disk = &mut self.nodes[node].disks[place];
            // A copy of the disk is read first, to know what the store is about to find.
            let identity = WalIdentity { cluster: CLUSTER, node: id, store: config.store };
            let before = records.len();
            let mut visit = |record| {
                records.push(record);
                Ok(())
            };
            let read = recover(&mut disk.idle_copy(), identity, config.wal, opened_before, &mut visit);
            if let Ok(read) = read.as_ref().map(|read| &read.groups) {
                released.extend(records[before..].iter().filter(|record| is_released(read, record)).cloned());
            }
            let ends_in_stale = read.as_ref().is_ok_and(|read| disk.has_stale_sector_at(config.store, read.end));
            let opened = Store::open(config.clone(), Pool::borrowed(), disk, opened_before, now, &mut |_| {});
            if disk.has_crashed() {
                self.report.deaths_in_recovery += 1;
                if is_alone {
                    self.ledger.add(&released)?;
                }
                return Ok(None);
            }
            let (mut store, found) = match opened {
                Ok(opened) => opened,
                Err(error) if disk.has_flipped_bit() => {
                    self.report.flips_refused += 1;
                    let (OpenError::Log(_) | OpenError::NoCheckpoint(..)) = &error else {
                        return Err(format!("a flipped bit was not named: {error}"));
                    };
                    disk.restore_flipped_bit();
                    self.note(&format!("store {place} of node {node} refuses: {error}"));
                    if is_alone {
                        self.ledger.add(&released)?;
                    }
                    return Ok(None);
                }
                Err(error) => {
                    return Err(format!("store {place} of node {node} refuses although nothing was damaged: {error}"));
                }
            };
            assert_eq!(
                found.log.records as usize,
                records.len() - before,
                "the copy and the disk hold the same records"
            );
            store.set_clock_steady_micros(self.clocks.steady_micros_min);
            self.clocks.saved.get(&node).into_iter().for_each(|record| store.restore_clock(record.clone()));
            let flipped = disk.has_flipped_bit();
            disk.restore_flipped_bit();
            check_restored(place, &found, flipped)?;
            if !is_alone {
                self.ledger.add_replayed(&store, &records[before..])?;
            }
            self.report.restored(&found, ends_in_stale);
            self.report.starts_with_parents += u64::from(store.retained_parents().next().is_some());
            let recovered = found.log;
            ends.extend(recovered.groups.clone());
            let (case, count) = (recovered.case, recovered.records);
            self.note(&format!("store {place} of node {node} opens: {case:?}, {count} records"));
            self.nodes[node].starts.own[place].begin(self.prng.bits(), recovered.lsn);
            let level = self.gateway_level(node);
            let gateway = GatewayConfig { level, ..gateway_config(&config, addresses.clone(), self.prng.bits()) };
            let mut gateway = Gateway::new(gateway, now);
            gateway.cluster_changed(&saved_cluster);
            gateway.set_sharing(self.sharing(node));
            store.keep_applied_entries();
            let mut engine = Core::new(store, gateway, now);
            engine.work_max = self.work_max(node);
            engine.gateway.set_light_keys_max((LIGHT_KEYS_MAX as usize * engine.work_max / TURN_WORK_MAX) as u32);
            stores.push(SimCore {
                engine,
                last_turn: now,
                applied_at: now,
                pings: Pings::default(),
                inbox: VecDeque::new(),
                to_scrub: Vec::new(),
                has_segment: false,
            });
        }
        // The log of a single voter is the reference. Of other replicas only what they apply is known to be committed.
        if is_alone {
            self.ledger.add(&records)?;
            self.ledger.check_ends(&ends)?;
        }
        self.splits.note(self.ledger.splits());
        self.model.check(&self.config.founding_map, &self.ledger.records())?;
        for core in &stores {
            self.check_state(&core.store)?;
        }
        Ok(Some(Process {
            stores,
            to_server: VecDeque::new(),
            to_client: VecDeque::new(),
            clocks,
            suspended_until: Micros(0),
            raw_connections: BTreeSet::new(),
            numbers: BTreeMap::new(),
            reusing_connections: BTreeSet::new(),
            remote_parts: RemoteParts::default(),
            forwards: self.sharing(node).direct_pairs_max == 0,
            addresses: BTreeMap::new(),
            connected: BTreeSet::new(),
            peers: self.load_peers(node),
        }))
    }
}

/// Whether an entry is in both checkpoints of its shard, or its shard was split.
fn is_released(groups: &BTreeMap<ShardId, GroupState>, record: &Record) -> bool {
    let up_to = |group: &GroupState| group.split_entry().map_or(group.kept.released(), |split| split.index);
    let released = |shard| groups.get(shard).map_or(Index(0), up_to);
    matches!(record, Record::Entry { shard, index, .. } if *index <= released(shard))
}

/// The settings of a store's gateway.
fn gateway_config(config: &StoreConfig, addresses: Vec<StoreAddress>, first_generation: u64) -> GatewayConfig {
    GatewayConfig {
        cluster: CLUSTER,
        node: config.node,
        store: config.store,
        founding_map: Arc::clone(&config.founding_map),
        addresses,
        operator_secrets: vec![SECRET],
        requires_login: false,
        session_secret: SECRET,
        session_age_micros: config.session_age_micros,
        top_margin: 0,
        level: config.level,
        first_generation,
    }
}

/// Every checkpoint in force must be readable, unless one of its bits was flipped.
fn check_restored(store: usize, found: &RecoveryReport, flipped: bool) -> Result<(), String> {
    if let Some(note) = found.log.junk_notes().next().filter(|_| !flipped) {
        return Err(format!("store {store} warns although nothing was damaged: {note}"));
    }
    match found.shards.iter().flat_map(|shard| &shard.rejected).next() {
        Some((_, error)) if !flipped => Err(format!("store {store} rejects what nothing has damaged: {error}")),
        _ => Ok(()),
    }
}

/// A request that reuses a sequence number with other content must not be applied.
fn check_reuse_refused(number: RequestKey, reply: &Reply) -> Result<(), String> {
    match reply {
        Reply::Increment(reply) if reply.parts.iter().any(|part| part.applied_index > Index(0)) => {
            Err(format!("other content under {number:?} is answered {reply:?}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::workload::{ClientRequest, CountersAsked};
    use crate::world::node::*;
    use dkc_types::update::Update;

    #[test]
    fn a_healed_store_keeps_up_with_many_inputs() {
        let mut world = World::new(1, Sabotage::None, None);
        world.is_healed = true;
        world.nodes.iter_mut().flat_map(|node| &mut node.disks).for_each(SimDisk::heal);
        world.open(0).expect("the disks are empty");
        for _ in 0..100 {
            let inbox = &mut world.core(0).expect("it runs").inbox;
            inbox.extend((0..20).map(|_| Event::Input(Input::Tick)));
            world.turn(0).expect("no check fails");
        }
        assert!(world.core(0).expect("it runs").inbox.len() <= BACKLOG_MAX);
    }

    #[test]
    fn a_healed_store_with_a_tiny_budget_keeps_up_with_its_log() {
        const STEP_MICROS: u64 = 100_000;
        let fits = |world: &World| world.sites() == 1 && !world.is_slow() && world.shards().count() > 3;
        let mut world = (0..).map(|seed| World::new(seed, Sabotage::None, None)).find(fits).expect("there is one");
        world.is_healed = true;
        world.nodes[0].disks[0].heal();
        world.open(0).expect("the disk is empty");
        world.fast_forward("the server does not start", |world| world.now > Micros(1_000_000)).expect("time passes");
        world.core(0).expect("it runs").work_max = 4;

        // Each step brings an entry for every shard, and a turn applies at most one.
        let mut longest_micros = 0;
        for _ in 0..60 {
            let items = (0..20).map(|key| (vec![b'a' + key], 1)).collect();
            let ask = ClientRequest::Increment { items, update: Update::Add, want_values: false };
            world.ask(0, CountersAsked::default(), ask);
            while world.deliver_frame_to(0) {}
            while world.complete_disk_op(0) {}
            world.turn(0).expect("no check fails");
            let core = world.core(0).expect("it runs");
            longest_micros = longest_micros.max(core.last_turn.0 - core.applied_at.0);
            world.advance_clock(STEP_MICROS);
        }
        assert_eq!(longest_micros, APPLYING_MICROS_MAX);
    }
}
