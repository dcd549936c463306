//! A store: the engine of one core. It has the core's replicas and their one write-ahead log, and it decides in which
//! order effects may leave.
//!
//! `step` handles one event and only changes memory. `take_output` returns what the runtime has to do about everything
//! stepped since the last call. Group commit happens between the two: all parts that wait for a shard become one entry,
//! all entries of the store become one log write, and each follower gets everything new in one message. Size limits
//! may cut each of these. A turn calls `take_log_ops` before `take_output`, so the write begins before the applying.
//! If a peer's message commits entries, `step` applies them, as far as the budget allows.
//!
//! ```text
//! Input::Part ──► replica.waiting          take_output: propose ──► log ──► DiskOp::Write
//!                                                          └──► messages to followers, at once
//! Input::Disk ──► log.done ──► watermark   take_output: messages awaiting fsync ──► commit ──► apply ──► replies
//! Input::Peer ──► a group ──► records, messages
//! ```
//!
//! | file | what it decides |
//! |---|---|
//! | `machine` | which state machine applies an entry |
//! | `counting/` | the state machine of counting shards: tables, increments, reads, namespaces |
//! | `meta/` | that of the meta shard: cluster state and sessions. Also the controller, and the cluster's clock |
//! | `replica` | which requests wait for a Raft group and its state machine |
//! | `recovery` | what a start finds, and which checkpoint it uses |
//! | `calls` | which handler a control request has, and when it runs |
//! | `salvage/` | what is left in a stopped store that may be damaged |
//! | `budget` | how much work a turn does, and which job gets it |
//! | `flow/` | when the parts of bulk writes may go on to the log |
//! | `proposals` | which parts become entries |
//! | `quotas` | which namespaces are over a memory quota |
//! | `applying` | when committed entries are applied |
//! | `background` | which background job runs next |
//! | `reads` | when a read may be answered, and which reads wait |
//! | `groups` | what happens to a group's effects, and which replicas begin and end here |
//! | `split` | when a shard splits, and when its files are freed |
//! | `schedule` | which replicas have something to do, and when |
//! | `peer/outbox` | when a message to another replica leaves: after fsync, in a batch, or coalesced |
//! | `maintenance` | in which order a leader's periodic tasks run |
//! | `membership` | how a group moves, and how a replica learns of its removal |
//! | `checkpoints` | the store's own checkpoints, and snapshot transfers |
//! | `health/` | whether disks, links and followers are healthy, and which timeouts fit them |
//! | `shutdown` | how long a stopping store goes on redirecting |
//! | `scrub` | which damage matters, and how it is repaired |
//! | `status` | what operators see: status, metrics and warnings |
//!
//! A feature is a type that owns its state and does not know [`Store`]. It gets the time and its few inputs as
//! arguments, and returns messages or proposes to one group. So each type is tested alone. The store routes events
//! between them, and decides admission and splits.
//!
//! | one for each | types |
//! |---|---|
//! | store | `ClusterView`, `ClusterClock`, `Controller`, `Announcements`, `Membership`, `Splits`, `Findings`, `Quotas` |
//! | replica | `Sweeper`, `NamespaceProposals`, `ReplicaChecks` |
//!
//! On purpose there are no clocks, files, sockets, threads or iterations in hash order.

mod applying;
mod background;
pub mod budget;
mod calls;
pub mod checkpoint;
mod checkpoints;
pub mod command;
#[cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator inspects tables"))]
pub(crate) mod counting;
mod flow;
mod groups;
mod health;
pub mod input;
#[cfg(any(test, feature = "sim"))]
mod inspection;
mod machine;
mod maintenance;
mod membership;
pub mod meta;
pub mod output;
pub mod part;
pub mod peer;
pub mod proof;
mod proposals;
mod quotas;
mod reads;
mod recovery;
mod replica;
pub mod salvage;
mod schedule;
pub mod scrub;
mod shutdown;
mod split;
mod status;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use crate::store::checkpoint::purge::{PurgeDelay, PurgeTimer};
use crate::store::checkpoint::{CheckpointConfig, CheckpointScheduler, OpenProgress, StoreDir, Transfers};
use crate::store::input::Input;
use crate::store::output::{Broadcast, Output};
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult, PartSpec, RequestClass, Target};
use crate::store::replica::Replica;
pub use crate::store::replica::SessionLimits;
use applying::Backlog;
use budget::{Job, TurnLength, WorkBudget};
use checkpoints::Checkpoints;
use counting::expiry::SweepTotals;
pub use counting::holds::HoldCounts;
use counting::idle_sessions::IdleSessions;
use counting::indexes::Indexes;
use counting::memory_use::MemoryUse;
use dkc_cluster::FoundingMap;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::state::ClusterState;
use dkc_counters::{Compression, HashSecret, Pool};
use dkc_mutant::mutant;
use dkc_raft::Effects;
#[cfg(any(test, feature = "sim"))]
use dkc_raft::Entry;
use dkc_types::clock::WallClock;
use dkc_types::cluster::NodeDescription;
use dkc_types::error::ErrorCode;
use dkc_types::held_back::ClockRecord;
use dkc_types::ids::{ClusterId, FormatLevel, Index, Lsn, Micros, NodeId, ShardId, StoreId};
use dkc_types::location::StoreLocation;
use dkc_wal::{DiskDone, DiskError, DiskOp, RecoveryError, Wal, WalConfig, WalIdentity};
use flow::FlowControl;
use health::disks::DiskHealth;
use health::elections::Elections;
pub use health::latencies::Latencies;
use health::sick_nodes::NodeHealth;
use machine::EntryResults;
use membership::Membership;
use meta::cluster_clock::ClusterClock;
use meta::cluster_view::{ClusterView, MetaLeader};
pub use meta::controller::CONTROLLER_POLL_MICROS;
use meta::controller::Controller;
use meta::sessions::SessionExpiry;
use peer::leaders::Announcements;
use peer::outbox::Outbox;
use proposals::Intake;
use quotas::Quotas;
use reads::Reads;
use recovery::{KeptCheckpoints, Recovery};
use schedule::Schedule;
use scrub::findings::Findings;
use shutdown::Shutdown;
use split::Splits;

#[cfg(any(test, feature = "sim"))]
pub use recovery::digest_of_log;
pub use recovery::{RecoveredShard, RecoveryReport};

/// The configuration of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// This store.
    pub store: StoreId,
    /// The map with which the cluster was created: the shards, their hash ranges, and the stores of their first
    /// replicas. The meta shard is in store 0. A running store reads the shard map from its `ClusterView`.
    pub founding_map: Arc<FoundingMap>,
    /// All stores of the cluster, ascending, as far as that is known without `cluster_state`.
    pub stores: Arc<[StoreLocation]>,
    /// The nodes that the cluster was created with.
    pub founders: Arc<[NodeDescription]>,
    /// Whether the operator has chosen the replication factor of the founding map.
    pub is_factor_chosen: bool,
    /// What this node says about itself.
    pub description: NodeDescription,
    /// How often the controller asks for reports: [`CONTROLLER_POLL_MICROS`] except in simulations.
    pub controller_poll_micros: u64,
    /// The latest cluster state that this node has saved. Empty at format level 0.
    pub cluster_state: Arc<ClusterState>,
    /// Sizes of the log.
    pub wal: WalConfig,
    /// When checkpoints are made, and how fast.
    pub checkpoints: CheckpointConfig,
    /// When deleted keys are purged from the disk: [`PurgeDelay::of_store`] except in simulations.
    pub purge_delay: PurgeDelay,
    /// Interval of scrubbing and of replica checks; 0 if they are off.
    pub scrub_every_micros: u64,
    /// The election timeout. `None` if it follows the measured round trips.
    pub election_micros: Option<u64>,
    /// Keys in a page of the table, at most: [`PAGE_KEYS_MAX`](dkc_types::limits::PAGE_KEYS_MAX) except in tests.
    pub page_keys_max: usize,
    /// Scans of a table after which it builds an ordered index:
    /// [`SCANS_BEFORE_INDEX`](dkc_types::limits::SCANS_BEFORE_INDEX) except in simulations.
    pub scans_before_index: u32,
    /// Members of the sketch of trending keys, at most. The same in all stores. `None` except in simulations: then it
    /// follows from the number of shards.
    pub sketch_members_max: Option<usize>,
    /// How keys are compressed in memory; `None` if they are not. It may differ between stores, and between starts.
    pub compression: Option<Compression>,
    /// Bytes of applied entries kept in memory for lagging followers:
    /// [`STORE_CACHE_BYTES_MAX`](dkc_types::limits::STORE_CACHE_BYTES_MAX), or less on a small node.
    pub cache_bytes_max: usize,
    /// Memory for the counters and sessions of this store, in bytes.
    pub memory_bytes_max: u64,
    /// Random bits that nobody outside this process knows. They tell keys apart whose hashes were chosen to collide.
    pub secret: HashSecret,
    /// Age at which sessions expire. Used where the meta shard is led.
    pub session_age_micros: u64,
    /// How many sessions there is room for: [`SessionLimits::default`] except in simulations.
    pub session_limits: SessionLimits,
    /// The format level that the cluster was founded with.
    pub level: FormatLevel,
    /// No program that knows only lower levels may start on these files.
    pub adopted_level: FormatLevel,
}

impl StoreConfig {
    /// What the store's files name as their owner.
    #[must_use]
    pub fn identity(&self) -> WalIdentity {
        WalIdentity { cluster: self.cluster, node: self.node, store: self.store }
    }

    /// The format level that the cluster gets without `finalize`. A server adopts [`FormatLevel::OLDEST`] before it opens
    /// its stores, so that no program that is too old for the raised level can start there again.
    fn starting_level(&self) -> FormatLevel {
        if mutant!("migrated-to-the-newest-level") && self.adopted_level >= FormatLevel::OLDEST {
            return FormatLevel::NEWEST;
        }
        self.level.max(self.adopted_level.min(FormatLevel::OLDEST))
    }

    /// The location of the store.
    #[must_use]
    pub fn location(&self) -> StoreLocation {
        StoreLocation { node: self.node, store: self.store }
    }
}

/// Why a store refuses to open.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The log could not be recovered.
    #[error(transparent)]
    Log(#[from] RecoveryError),
    /// The log has entries of a shard that does not belong to this store.
    #[error(
        "the log has entries of shard {0}, which node.toml does not assign to this store; is this the correct data \
         directory?"
    )]
    UnexpectedShard(ShardId),
    /// The log begins after a shard's first entry, and no checkpoint has the entries before.
    #[error("the log of shard {0} begins after entry {1}, and no usable checkpoint has the entries before{why}",
        why = .2.iter().map(|error| format!("; {error}")).collect::<String>())]
    NoCheckpoint(ShardId, Index, Vec<checkpoint::loader::LoadError>),
    /// The log ends before the last entry that a checkpoint spans.
    #[error("the log of shard {0} ends at entry {1}, but its checkpoint needs the entries up to {2}")]
    LogTooShort(ShardId, Index, Index),
    /// There are checkpoints, but no log.
    #[error("there are checkpoints, but the log is missing")]
    LogMissing,
    /// The directory of the checkpoints cannot be listed.
    #[error("cannot list the checkpoint files: {0}")]
    Checkpoints(DiskError),
    /// The cluster map in the log is not the configured one.
    #[error("the cluster map in the log differs from the one in node.toml; restore the correct node.toml")]
    FoundingMapMismatch,
}

impl OpenError {
    /// Whether bytes on disk have changed, so that a new copy of the data would help. False for failed operations, for
    /// missing or foreign files, and for intact entries that cannot be applied.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            OpenError::Log(error) => error.is_damage(),
            OpenError::NoCheckpoint(.., rejected) => !rejected.is_empty() && rejected.iter().all(|one| one.is_damage),
            OpenError::UnexpectedShard(_) | OpenError::LogTooShort(..) | OpenError::LogMissing => false,
            OpenError::Checkpoints(_) | OpenError::FoundingMapMismatch => false,
        }
    }
}

/// The replicas of one core and their log.
pub struct Store {
    config: StoreConfig,
    wal: Wal,
    checkpoints: Checkpoints,
    /// Sorted by shard.
    replicas: Vec<Replica>,
    outbox: Outbox,
    /// Control messages from this store to itself. Empty when `step` and `take_output` return.
    own_messages: VecDeque<ControlMessage>,
    budget: WorkBudget,
    flow: FlowControl,
    backlog: Backlog,
    /// The background job that runs first next time.
    next_job: Job,
    /// Shards that have parts to propose, each once.
    proposing: VecDeque<ShardId>,
    reads: Reads,
    schedule: Schedule,
    disk_health: DiskHealth,
    health: NodeHealth,
    /// What scrubbing has found.
    findings: Findings,
    membership: Membership,
    announcements: Announcements,
    splits: Splits,
    memory: MemoryUse,
    indexes: Indexes,
    quotas: Quotas,
    sessions: SessionExpiry,
    idle_sessions: IdleSessions,
    clock: ClusterClock,
    sweeps: SweepTotals,
    /// The cluster state and the map, and who is the controller.
    cluster: ClusterView,
    /// Used while this store is the controller.
    controller: Controller,
    latencies: Latencies,
    elections: Elections,
    /// Set by [`Input::Drain`].
    shutdown: Option<Shutdown>,
    now: Micros,
    /// It is boxed because it changes hands several times in each turn.
    output: Box<Output>,
    /// Empty buffers for the next output.
    spare_output: Option<Box<Output>>,
    entry_results: EntryResults,
    /// What the entries of the leaders here have done to holds since the start.
    hold_counts: HoldCounts,
    /// Frees held-back data when writes need its memory.
    relief: counting::held_back::Relief,
    effects: Effects,
    poison_reported: bool,
    /// Applied entries, for the simulator. Each output drops them, unless they are to be kept.
    #[cfg(any(test, feature = "sim"))]
    applied_entries: Vec<(ShardId, Entry)>,
    #[cfg(any(test, feature = "sim"))]
    keeps_applied_entries: bool,
}

impl Store {
    /// Recovers the store from its checkpoints and its log, or refuses with the reason. Blocks on `dir`.
    /// `opened_before` says whether a log must exist. The counters get their memory from `pool`, and what is free in it
    /// counts as this store's. `progress` is called from time to time. Also returns what was found, for the runtime to
    /// report.
    ///
    /// # Errors
    /// The log or the checkpoints are damaged, or contradict the configuration.
    pub fn open(
        config: StoreConfig,
        pool: Pool,
        dir: &mut dyn StoreDir,
        opened_before: bool,
        now: Micros,
        progress: &mut dyn FnMut(OpenProgress),
    ) -> Result<(Store, RecoveryReport), OpenError> {
        // Recovery reads checkpoints and log, and gives the replicas as they were.
        let identity = config.identity();
        let Recovery { mut replicas, opened, kept, retained, leftovers, next_number, peak_bytes } =
            recovery::recover(&config, &pool, dir, opened_before, now, progress)?;
        let mut wal = Wal::new(identity, config.wal, &opened.log);
        wal.set_level(config.adopted_level);
        let mut scheduler = CheckpointScheduler::new(identity, config.checkpoints, next_number, leftovers, now);

        // The log needs only the entries after the kept checkpoints.
        kept.iter().for_each(|one| wal.release(one.shard, one.usable.released()));
        wal.merge_segments(dir.log())?;
        for KeptCheckpoints { shard, usable, unreadable } in kept {
            let begins = usable.newest.map_or(Index(0), |newest| newest.from.index);
            let newest_at = wal.total_disk_bytes_before(shard, begins);
            scheduler.adopt(shard, usable, newest_at, unreadable, wal.first_index(shard));
        }

        // The files of a split shard are kept until its children have checkpoints of their own.
        let is_new_child =
            |shard: &ShardId| config.founding_map.parent_of(*shard).is_some_and(|one| retained.contains_key(&one));
        let children: Vec<ShardId> = replicas.iter().map(|replica| replica.shard).filter(is_new_child).collect();
        children.iter().for_each(|child| scheduler.request_both(*child));

        let cluster = ClusterView::new(now, &config);
        let ended = opened.log.groups.iter().filter(|(_, group)| group.has_ended);
        let mut store = Store {
            wal,
            checkpoints: Checkpoints::new(
                scheduler,
                Transfers::new(identity, config.checkpoints.bytes_per_second, now),
                PurgeTimer::new(config.checkpoints, config.purge_delay, peak_bytes),
            ),
            memory: MemoryUse::new(pool, &mut replicas),
            indexes: Indexes::new(config.scans_before_index),
            quotas: Quotas::default(),
            latencies: Latencies::new(config.election_micros),
            config,
            replicas,
            membership: Membership::new(ended.map(|(shard, group)| (*shard, group.replica)).collect()),
            splits: Splits::new(&opened.log.groups, retained),
            announcements: Announcements::default(),
            outbox: Outbox::default(),
            own_messages: VecDeque::new(),
            budget: WorkBudget::default(),
            flow: FlowControl::default(),
            backlog: Backlog::default(),
            next_job: Job::Snapshots,
            proposing: VecDeque::new(),
            reads: Reads::default(),
            schedule: Schedule::default(),
            disk_health: DiskHealth::new(now),
            health: NodeHealth::default(),
            findings: Findings::default(),
            sessions: SessionExpiry::default(),
            idle_sessions: IdleSessions::default(),
            clock: ClusterClock::default(),
            sweeps: SweepTotals::default(),
            cluster,
            controller: Controller::default(),
            elections: Elections::default(),
            shutdown: None,
            now,
            output: Box::default(),
            spare_output: None,
            entry_results: EntryResults::default(),
            hold_counts: HoldCounts::default(),
            relief: counting::held_back::Relief::default(),
            effects: Effects::default(),
            poison_reported: false,
            #[cfg(any(test, feature = "sim"))]
            applied_entries: Vec::new(),
            #[cfg(any(test, feature = "sim"))]
            keeps_applied_entries: false,
        };

        store.divide_cache();
        store.learn_quotas();
        for position in 0..store.replicas.len() {
            let group = &mut store.replicas[position].group;
            group.share_links(&store.outbox.links);
            // A sole voter has nobody to wait for.
            if group.current_configuration().is_sole_voter(group.replica()) {
                group.campaign_alone(now, &mut store.effects);
            }
            store.handle_effects(position);
        }
        Ok((store, opened))
    }

    /// Begins a turn that may do this much work. Until the first call there is no limit.
    pub fn begin_turn(&mut self, work_max: usize, length: TurnLength) {
        let waits = [self.has_backlog(), self.reads.has_long(), self.schedule.has_sweeps(), self.has_background_work()];
        self.budget.begin_turn(work_max, length, waits);

        // Deferred upkeep does not count for the shares of this turn, because it cannot run in a busy turn.
        self.checkpoints.retry_upkeep();
    }

    /// Pauses or resumes the jobs of the budget.
    pub fn pause_jobs(&mut self, is_paused: bool) {
        self.budget.set_paused(is_paused);
    }

    /// The budget of this turn.
    #[must_use]
    pub fn budget(&self) -> &WorkBudget {
        &self.budget
    }

    /// Handles one event. Time never goes back: an earlier `now` counts as the latest one.
    pub fn step(&mut self, now: Micros, input: Input) {
        self.now = self.now.max(now);
        self.disk_health.observe(self.now, self.wal.is_all_durable(), self.is_disk_full() || self.is_read_only());

        match input {
            Input::Tick => {
                self.run_timers();
                if self.relief.run_at.is_some_and(|at| at <= self.now) {
                    self.review_held_back();
                }
                let requests = self.clock.tick(self.now, &self.cluster, MetaLeader::find(&self.replicas).is_some());
                self.send_all(requests);
                self.run_controller();
                let announcements = self.announcements.relay(self.now, &self.cluster);
                self.send_all(announcements);
                self.reads.end_idle_scans(self.now, &mut self.replicas, &mut self.memory);
            }
            Input::RunLongReads => self.run_long_reads(),
            Input::Idle => self.run_background_jobs(),
            Input::Checkpoint(done) => {
                self.announce_full_disk(&done.result);
                self.checkpoint_file(done);
                self.checkpoints.suspend_log_if_lost(&mut self.wal, &self.replicas);
            }
            Input::Part(request) => self.part(request),
            Input::Disk(done) => {
                self.announce_full_disk(&done.result);
                self.disk(done);
            }
            Input::DiskFull => self.wal.shrink_pool(self.now),
            Input::TimeAccepted => self.clock.accept(),
            Input::Cluster(state) => self.learn_cluster(state),
            Input::UsersSaved(revision) => self.cluster.saved_users = self.cluster.saved_users.max(revision),
            Input::Peer(from, message) => self.peer(from, message),
            Input::PeerDown(node) => self.peer_down(node),
            Input::RoundTrip(node, micros) => self.latencies.note_round_trip(self.now, node, micros),
            Input::LinkTimedOut { to, age_micros } => {
                if self.health.links.note_timeout(self.now, to, age_micros) {
                    self.report_health();
                }
            }
            Input::Paused(micros) => self.health.speed.note_pause(micros),
            Input::SessionsExpired(expired_up_to) => self.expire_sessions(expired_up_to),
            Input::SessionsEnded(ranges) => self.refuse_ended_sessions(&ranges),
            Input::Relocate { shard, placement } => self.relocate(shard, placement),
            Input::Scrub(report) => self.take_scrub_report(report),
            Input::Drain { until } => self.drain(until),
        }
        self.handle_own_messages();
    }

    /// The stores of a node share a disk. If one lacks space, all give up log files that only wait for reuse.
    fn announce_full_disk(&mut self, result: &Result<(), DiskError>) {
        if *result == Err(DiskError::Full) {
            self.output.broadcast(Broadcast::DiskFull);
        }
    }

    /// What the runtime has to do about everything stepped since the last call.
    pub fn take_output(&mut self) -> Box<Output> {
        // Finish what the disk has made durable. That answers parts, and makes room for new proposals.
        if self.wal.poisoned().is_none() {
            self.release_synced();
            self.apply_backlog();
            self.handle_own_messages();
        }
        if self.splits.has_work() && self.wal.poisoned().is_none() {
            self.continue_splits();
        }
        self.bound_scans();
        self.bound_indexes();

        // Each step may have poisoned the log. A poisoned store must propose and send nothing. A flush can apply
        // entries, and the store's reports of them to its own controller can lead to new proposals.
        loop {
            if self.wal.poisoned().is_none() {
                self.propose_waiting();
                self.maintain_sessions();
                self.flush_groups();
            }
            if self.own_messages.is_empty() {
                break;
            }
            self.handle_own_messages();
        }

        #[cfg(any(test, feature = "sim"))]
        if !self.keeps_applied_entries {
            self.applied_entries.clear();
        }

        // Disk operations come last, so that a write that begins now includes the records of the steps above.
        let mut output = std::mem::replace(&mut self.output, self.spare_output.take().unwrap_or_default());
        self.wal.take_ops(self.now, &mut output.disk);
        self.checkpoints.take_output(self.now, self.wal.has_durable_segment(), &mut output);
        output.has_background_work = self.has_background_work() || self.has_deferred_upkeep();

        // The runtime sleeps until the earliest deadline. A timer that is missing here would never run in an idle
        // store.
        let scans = self.reads.scanning().filter_map(|shard| self.replicas[self.position_of(shard)?].scans.deadline());
        output.deadline = Micros::earliest([
            self.schedule.deadline(self.now),
            self.wal.deadline(),
            self.sessions.deadline,
            self.checkpoints.deadline(self.now, self.shutdown.is_some()),
            if mutant!("commit-updates-wake-nobody") { None } else { self.outbox.deadline() },
            self.controller_deadline(),
            self.clock.deadline(self.now, &self.cluster),
            self.announcements.deadline(),
            if self.wal.poisoned().is_none() { self.flow.deadline() } else { None },
            self.relief.run_at,
            scans.min(),
            self.indexes.deadline(),
            self.lingers_until(),
        ]);

        // A poisoned log is reported once. The runtime then stops the process.
        if let Some(why) = self.wal.poisoned()
            && !std::mem::replace(&mut self.poison_reported, true)
        {
            output.poisoned = Some(why.to_string());
        }
        output
    }

    /// Takes back the buffers of an output that was carried out, to reuse them.
    pub fn recycle(&mut self, mut output: Box<Output>) {
        output.clear();
        self.spare_output = Some(output);
    }

    /// Takes the log's operations ahead of the rest of the output. [`Store::take_output`] applies the entries that have
    /// become durable, and the disk can write the next ones meanwhile.
    pub fn take_log_ops(&mut self, ops: &mut Vec<DiskOp>) {
        if self.wal.poisoned().is_none() {
            self.propose_waiting();
        }
        self.wal.take_ops(self.now, ops);
    }

    /// The location of this store.
    #[must_use]
    pub fn location(&self) -> StoreLocation {
        self.cluster.here
    }

    /// Sets the format level that the node has saved durably, which decides the format of the log. The cluster's level
    /// would not do: it can be ahead of the node file, which is what keeps older programs from starting.
    pub fn set_log_level(&mut self, adopted: FormatLevel) {
        self.wal.set_level(adopted);
    }

    /// Sets the clock of this node. It may jump.
    pub fn set_wall_clock(&mut self, own: WallClock) {
        // A wall clock step may mean that the machine was suspended, which the monotonic clock does not count.
        if self.clock.set_own(self.now, &self.cluster, own) && !mutant!("ages-outlast-a-clock-step") {
            self.replicas.iter_mut().for_each(|replica| replica.group.forget_age(self.now));
        }
        self.relief.note_jumps(self.clock.at(self.now, &self.cluster));
    }

    /// The machine has slept for this long. Comes before the reading of its clock that shows it.
    pub fn note_sleep(&mut self, micros: u64) {
        self.clock.note_sleep(micros);
    }

    /// Takes what the last process has saved about the clock. Comes before the first turn.
    pub fn restore_clock(&mut self, record: ClockRecord) {
        self.clock.restore(record);
    }

    /// What the node has to save about the cluster's clock, if that is due.
    pub fn take_clock_record(&mut self, now: Micros) -> Option<ClockRecord> {
        self.clock.take_record(now)
    }

    /// No turn has run for longer than a store ever sleeps.
    pub(crate) fn note_gap(&mut self, now: Micros) {
        self.clock.note_gap(now);
    }

    /// The cluster's clock. `None` while this store does not know it.
    #[must_use]
    pub fn clock(&self) -> Option<WallClock> {
        self.clock.at(self.now, &self.cluster).clock()
    }

    /// The nodes that the controller has marked as sick.
    pub(crate) fn sick_nodes(&self, now: Micros) -> impl Iterator<Item = NodeId> {
        self.health.marks.at(now).map(|mark| mark.node)
    }

    /// The longest wait for the log in the last seconds, including one that goes on. Microseconds.
    #[must_use]
    pub fn recent_log_wait_micros(&self, now: Micros) -> u64 {
        let present = if self.wal.is_all_durable() { 0 } else { self.disk_health.log_waits_micros(now.max(self.now)) };
        present.max(self.disk_health.recent_wait_micros(now))
    }

    /// Whether long reads wait for [`Input::RunLongReads`].
    #[must_use]
    pub fn has_reads_waiting(&self) -> bool {
        self.reads.has_long()
    }

    /// Whether committed entries wait to be applied. [`Store::take_output`] continues with them in the next turn.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty() && self.wal.poisoned().is_none()
    }

    /// Whether every shard here can be read and written, as far as that depends on this store alone.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let ready = |replica: &Replica| {
            let awaits_entries = replica.machine.level() < self.config.starting_level() || self.cluster.awaits_users();
            let lacks_state = replica.machine.lacks_map() || (replica.shard == ShardId::META && awaits_entries);
            replica.has_peers() || (replica.group.leads_alone() && !lacks_state)
        };
        self.wal.poisoned().is_none() && self.replicas.iter().all(ready)
    }

    /// When any replica here last heard its leader, or a leader its quorum. `None` without replicas.
    #[must_use]
    pub fn last_contact(&self, now: Micros) -> Option<Micros> {
        self.replicas.iter().map(|replica| replica.group.last_contact(now)).max()
    }

    /// Whether everything that was accepted is finished.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.wal.is_all_durable()
            && self.reads.is_empty()
            && !self.flow.has_held()
            && self.replicas.iter().all(Replica::is_quiet)
            && self.lingers_until().is_none()
    }

    /// Until when a stopping store waits for its handovers, and expects writes from other nodes.
    fn lingers_until(&self) -> Option<Micros> {
        let shutdown = self.shutdown.as_ref()?;
        let can_hand_over = self.replicas.iter().any(|replica| self.followers(replica).successor().is_some());
        shutdown.deadline(self.now, can_hand_over)
    }

    /// The measured round trips, and the timeouts that follow from them.
    #[must_use]
    pub fn latencies(&self) -> &Latencies {
        &self.latencies
    }

    /// Whether the log has a durable segment. From then on, a start that finds none knows that the log was lost.
    #[must_use]
    pub fn has_durable_log(&self) -> bool {
        self.wal.has_durable_segment()
    }

    /// Up to here the log survives a power failure. Other nodes may be told of no more than that
    /// (`store/peer/starts.rs`).
    #[must_use]
    pub fn durable(&self) -> Lsn {
        if mutant!("positions-told-too-early") { self.wal.appended() } else { self.wal.durable() }
    }

    /// Whether the disk was full when the log or a checkpoint last asked for space.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.wal.is_disk_full() || self.checkpoints.scheduler.is_short_of_room()
    }

    /// Whether the store writes nothing to its log, because files are lost or cannot be written.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.wal.read_only().is_some()
    }

    /// Digests of counters and sessions, by shard. They do not depend on order and layout in memory, so equal states
    /// have equal digests. Quarantined replicas are left out.
    pub fn digests(&self) -> impl Iterator<Item = (ShardId, Index, u64)> {
        let whole =
            self.replicas.iter().filter(|replica| replica.machine.is_consistent() && !replica.checks.is_quarantined);
        whole.filter_map(|replica| Some((replica.shard, replica.group.applied(), replica.machine.counting()?.digest())))
    }

    /// The position of a shard's replica, if there is one here.
    fn position_of(&self, shard: ShardId) -> Option<usize> {
        replica::position_of(&self.replicas, shard)
    }

    /// Takes a part from a gateway. A part of a bulk write is held first (`flow/mod.rs`).
    fn part(&mut self, request: PartRequest) {
        match (request.class, &request.body) {
            (RequestClass::Bulk { wait_micros }, PartBody::Increment { .. }) => {
                self.output.replies.extend(self.flow.hold(request, self.now.plus(wait_micros.into())));
            }
            _ => {
                self.flow.note_light_write(flow::log_bytes(&request));
                self.route_part(request);
            }
        }
    }

    /// Answers a part, or gives it to its replica.
    fn route_part(&mut self, request: PartRequest) {
        let PartRequest { ticket, shard, body, class } = request;
        let PartSpec { target, is_read, .. } = body.spec();

        // Parts for the store itself need no replica.
        if target == Target::Store {
            self.refresh_quotas();
            let body = match body {
                PartBody::Status(viewer) => PartResult::Status(Box::new(self.status_for(&viewer)), viewer),
                PartBody::Call(call) => self.answer_local_call(&call),
                // Parts about the node's format level never get here: `Core::take_part` answers them.
                _ => PartResult::Refused { code: ErrorCode::Unsupported },
            };
            return self.output.replies.push(PartReply { ticket, shard, body });
        }

        // Without a replica here, the gateway has to learn where to ask.
        let Some(position) = self.position_of(shard) else {
            // Its replicas may have moved since the cluster was formatted. Other stores know where they are.
            let body = match self.cluster.map().locations_of(shard) {
                [] => PartResult::Refused { code: ErrorCode::WrongShard },
                _ if self.splits.entry(&self.cluster, shard).is_some() => PartResult::Split { body: Box::new(body) },
                _ => PartResult::Redirect { leader: None, members: Vec::new(), body: Box::new(body) },
            };
            return self.output.replies.push(PartReply { ticket, shard, body });
        };

        // Parts about counters are only for counting shards. All other parts are only for the meta shard.
        if (target == Target::Counting) == (shard == ShardId::META) {
            let body = PartResult::Refused { code: ErrorCode::WrongShard };
            return self.output.replies.push(PartReply { ticket, shard, body });
        }

        // Reads need no log entry. Parts for the controller need the leader, like writes.
        if is_read && target != Target::Controller {
            return self.read(position, ticket, body, class);
        }
        if let Intake::Answered(answer) = self.queue(position, ticket, body, class) {
            self.output.replies.push(PartReply { ticket, shard, body: answer });
        }
    }

    /// Notes the end of a log operation. What waits for the fsync goes on in `release_synced`, in `take_output`.
    fn disk(&mut self, done: DiskDone) {
        let durable = self.wal.durable();
        let bytes = done.buffer.as_ref().map_or(0, |buffer| buffer.len());
        self.wal.done(self.now, done);

        // A poisoned log answers nobody, not even for what was durable before.
        if self.wal.poisoned().is_some() {
            return;
        }

        // The time of a write tells whether the disk is healthy, and which timeouts fit it.
        if self.wal.durable() > durable {
            let micros = self.disk_health.log_waits_micros(self.now);
            self.latencies.note_log_write(self.now, bytes, micros);
            self.health.speed.note_log_write(bytes, micros);
            self.disk_health.log_progressed(self.now);
        }

        // The write may have made a checkpoint's record durable, so that older files are no longer needed.
        self.checkpoints.free_obsolete(&mut self.wal);
    }
}
