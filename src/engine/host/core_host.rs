//! A store and its gateway, with their disk: a member of a [`ClusterHost`](super::ClusterHost).

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use super::{MemoryDir, Outbox, StoreHost};
use crate::gateway::{Gateway, GatewayConfig};
use crate::peer_wire::{self, PeerFrame};
use crate::sessions::token::SessionSecret;
use crate::store::checkpoint::FileDone;
use crate::store::input::Input;
use crate::store::output::Broadcast;
use crate::store::part::PartRequest;
use crate::store::{OpenError, StoreConfig};
use crate::turn::Core;
use dkc_counters::Pool;
use dkc_types::clock::WallClock;
use dkc_types::cluster::NodeDescription;
use dkc_types::ids::Micros;
use dkc_types::limits::{PEER_FRAME_BYTES_MAX, TOP_FIRST_MARGIN};
use dkc_types::location::StoreLocation;
use dkc_wal::{DiskAction, DiskDone, DiskOp};
use dkc_wire::frame::Frame;

/// The secret of every hosted cluster.
pub const SECRET: SessionSecret = SessionSecret([7; 16]);

/// The configuration of the gateway in front of a store. Clients need no login.
#[must_use]
pub fn gateway_config(config: &StoreConfig) -> GatewayConfig {
    let joined = Some(&config.description).filter(|own| config.founders.iter().all(|founder| founder.node != own.node));
    GatewayConfig {
        cluster: config.cluster,
        node: config.node,
        store: config.store,
        founding_map: Arc::clone(&config.founding_map),
        addresses: config.founders.iter().chain(joined).flat_map(NodeDescription::client_addresses).collect(),
        session_secret: SECRET,
        operator_secrets: vec![SECRET],
        requires_login: false,
        session_age_micros: config.session_age_micros,
        top_margin: TOP_FIRST_MARGIN,
        level: config.level,
        first_generation: 0,
    }
}

/// A [`Core`] with its disk.
pub struct CoreHost {
    core: Core,
    /// The configuration for its next start.
    pub config: StoreConfig,
    /// Its disk.
    pub dir: MemoryDir,
    /// Whether operations on its log wait.
    pub is_log_stalled: bool,
    /// Whether its log is discarded, to save memory. Then it cannot restart.
    pub discards_log: bool,
    /// Its clock, if that differs from the clock of the other nodes.
    pub own_clock: Option<WallClock>,
    /// How far both its clocks have jumped ahead. Negative after a pause that stopped them.
    pub clock_shift_micros: i64,
    /// Whether messages between its store and other stores are lost.
    pub is_cut_off: bool,
    log_ops: Vec<DiskOp>,
    /// Parts for its next turn.
    pub(super) parts: Vec<PartRequest>,
    /// Whether it is in the cluster's run queue.
    pub(super) is_queued: bool,
}

impl CoreHost {
    pub(super) fn start(config: StoreConfig, dir: MemoryDir, now: Micros) -> Result<CoreHost, OpenError> {
        let StoreHost { store, dir, .. } = StoreHost::start(Pool::borrowed(), config.clone(), dir, now)?;
        let mut gateway = Gateway::new(GatewayConfig { first_generation: now.0, ..gateway_config(&config) }, now);
        gateway.cluster_changed(&config.cluster_state);
        Ok(CoreHost {
            core: Core::new(store, gateway, now),
            config,
            dir,
            is_log_stalled: false,
            discards_log: false,
            own_clock: None,
            clock_shift_micros: 0,
            is_cut_off: false,
            log_ops: Vec::new(),
            parts: Vec::new(),
            is_queued: false,
        })
    }

    /// What its monotonic clock shows at a time of the cluster.
    pub(super) fn monotonic(&self, now: Micros) -> Micros {
        Micros(now.0.saturating_add_signed(self.clock_shift_micros))
    }

    /// Replaces the gateway by a new one, which knows only the cluster state of its store.
    pub fn restart_gateway(&mut self, now: Micros, tune: impl FnOnce(GatewayConfig) -> GatewayConfig) {
        let config = GatewayConfig { first_generation: now.0, ..gateway_config(&self.config) };
        self.core.gateway = Gateway::new(tune(config), now);
        self.core.gateway.cluster_changed(&Arc::new(self.core.store.known_cluster().clone()));
    }

    /// Handles a frame from a store of another node.
    pub(super) fn receive(&mut self, now: Micros, from: StoreLocation, bytes: &[u8]) {
        let frame = Frame::parse(bytes, PEER_FRAME_BYTES_MAX).expect("our own encoding").expect("a whole frame");
        match peer_wire::decode(frame.kind, frame.payload, from).expect("our own encoding") {
            PeerFrame::Message(message) | PeerFrame::Beats(message, _) => {
                self.core.store.step(now, Input::Peer(from, message));
            }
            PeerFrame::Part(part) => self.parts.push(part),
            PeerFrame::Reply(mut reply) => {
                reply.ticket.origin = self.core.store.location();
                self.core.gateway.on_reply(reply);
            }
            other => panic!("no store sends {other:?}"),
        }
    }

    /// Runs a turn up to its background work.
    pub(super) fn run_foreground(&mut self, now: Micros, wall_clock: Option<WallClock>, outbox: &mut Outbox) {
        self.core.begin_turn(now, self.own_clock.or(wall_clock));
        // A stall may have ended since the last turn.
        self.complete_log_ops(now);
        self.parts.drain(..).for_each(|part| self.core.take_part(now, part, outbox));
        self.core.tick(now);
        if self.core.should_answer_first(now) {
            self.core.run_without_jobs(now, outbox);
        }
        self.core.run(now, outbox);
    }

    /// Performs the disk operations of a turn, and tells the store. Returns whether there were any.
    pub(super) fn perform_disk_ops(&mut self, now: Micros, outbox: &mut Outbox) -> bool {
        let output = &mut outbox.output;
        assert_eq!(output.poisoned, None, "a healthy disk never stops a store");
        let had_ops = !(output.disk.is_empty() && output.checkpoint.is_empty());
        for op in output.checkpoint.drain(..) {
            let (result, buffer) = self.dir.perform_file(op.action);
            self.core.store.step(now, Input::Checkpoint(FileDone { id: op.id, result, buffer }));
        }
        self.log_ops.append(&mut output.disk);
        self.complete_log_ops(now);
        // A server saves each cluster state, and then reports that.
        for broadcast in &output.broadcasts {
            if let Broadcast::Cluster(state) = broadcast {
                self.core.take_broadcast(now, Broadcast::UsersSaved(state.users().revision()));
            }
        }
        had_ops
    }

    fn complete_log_ops(&mut self, now: Micros) {
        if !self.is_log_stalled {
            self.finish_log_write(now);
        }
    }

    /// Performs the operations on the log that wait, also during a stall.
    pub fn finish_log_write(&mut self, now: Micros) {
        for op in self.log_ops.drain(..) {
            let (result, buffer) = match op.action {
                action if !self.discards_log => self.dir.log.perform(action),
                DiskAction::Write { buffer, .. } => (Ok(()), Some(buffer)),
                _ => (Ok(()), None),
            };
            self.core.store.step(now, Input::Disk(DiskDone { id: op.id, result, buffer }));
        }
    }
}

impl Deref for CoreHost {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl DerefMut for CoreHost {
    fn deref_mut(&mut self) -> &mut Core {
        &mut self.core
    }
}
