//! A store with its disk and its clock.

use std::sync::Arc;

use super::MemoryDir;
use crate::store::CONTROLLER_POLL_MICROS;
use crate::store::checkpoint::PurgeDelay;
use crate::store::checkpoint::{CheckpointConfig, FileDone, FileOp};
use crate::store::input::Input;
use crate::store::output::{Broadcast, Output};
use crate::store::part::{PartBody, PartRequest, RequestClass, Ticket};
use crate::store::peer::PeerMessage;
use crate::store::{OpenError, RecoveryReport, SessionLimits, Store, StoreConfig};
use dkc_cluster::FoundingMap;
use dkc_counters::{Compression, HashSecret, Pool};
use dkc_types::cluster::NodeDescription;
use dkc_types::ids::{ClusterId, FormatLevel, Micros, ShardId};
use dkc_types::limits::{PAGE_KEYS_MAX, SCANS_BEFORE_INDEX, SESSION_AGE_MICROS_DEFAULT, STORE_CACHE_BYTES_MAX};
use dkc_types::location::StoreLocation;
use dkc_wal::{DiskDone, DiskOp, WalConfig};

/// A configuration with small log segments, no checkpoints and no limits.
#[must_use]
pub fn store_config(map: Arc<FoundingMap>, location: StoreLocation) -> StoreConfig {
    StoreConfig {
        cluster: ClusterId(1),
        node: location.node,
        store: location.store,
        stores: map.stores().into(),
        founders: Arc::new([]),
        is_factor_chosen: false,
        description: NodeDescription::default(),
        cluster_state: Arc::default(),
        controller_poll_micros: CONTROLLER_POLL_MICROS,
        founding_map: map,
        wal: WalConfig { segment_bytes: 64 << 10, write_bytes_max: 8 << 10, keeps_all: false },
        memory_bytes_max: u64::MAX,
        checkpoints: CheckpointConfig::new(u64::MAX, u64::MAX),
        purge_delay: PurgeDelay::of_store(location.store, 1),
        scrub_every_micros: 0,
        election_micros: None,
        page_keys_max: PAGE_KEYS_MAX,
        scans_before_index: SCANS_BEFORE_INDEX,
        sketch_members_max: None,
        compression: Some(Compression::DEFAULT),
        cache_bytes_max: STORE_CACHE_BYTES_MAX,
        secret: HashSecret::default(),
        session_age_micros: SESSION_AGE_MICROS_DEFAULT,
        session_limits: SessionLimits::default(),
        level: FormatLevel::OLDEST,
        adopted_level: FormatLevel::OLDEST,
    }
}

/// A store, and everything that a server does for it except sending messages and answers.
pub struct StoreHost {
    /// The store.
    pub store: Store,
    /// Its disk.
    pub dir: MemoryDir,
    /// The time, which only its owner changes.
    pub now: Micros,
    /// What recovery has found.
    pub found: RecoveryReport,
    /// Operations of the log that a slow disk has not done yet, if the disk is slow.
    pub held: Option<Vec<DiskOp>>,
    /// What it has sent to other stores.
    pub said: Vec<(StoreLocation, PeerMessage)>,
    /// How many parts of requests were sent to it.
    pub asked: u32,
}

/// What a store wanted in one turn.
#[derive(Debug)]
pub struct Turn {
    /// Answers and notices. The rest has been done.
    pub output: Output,
    /// Whether the log or the sessions had something to do.
    pub had_work: bool,
    /// Whether files of checkpoints had something to do.
    pub had_files: bool,
}

impl StoreHost {
    /// Opens a store from a disk, which was in use before if it has files.
    ///
    /// # Errors
    /// The log or the checkpoints cannot be trusted.
    pub fn start(pool: Pool, config: StoreConfig, mut dir: MemoryDir, now: Micros) -> Result<StoreHost, OpenError> {
        let opened_before = !dir.log.files.is_empty();
        let (store, found) = Store::open(config, pool, &mut dir, opened_before, now, &mut |_| {})?;
        Ok(StoreHost { store, dir, now, found, held: None, said: Vec::new(), asked: 0 })
    }

    /// Gives the store an input.
    pub fn step(&mut self, input: Input) {
        self.store.step(self.now, input);
    }

    /// Sends a part of a request to the store. Returns the slot in its ticket, which the answer repeats.
    pub fn ask_shard(&mut self, shard: ShardId, body: PartBody) -> u32 {
        self.asked += 1;
        let ticket = Ticket { origin: StoreLocation::default(), slot: self.asked, generation: 0, part: 0 };
        self.step(Input::Part(classed_part(ticket, shard, body)));
        self.asked
    }

    /// Performs operations on the log, and tells the store.
    pub fn perform(&mut self, ops: Vec<DiskOp>) {
        for op in ops {
            let (result, buffer) = self.dir.log.perform(op.action);
            self.step(Input::Disk(DiskDone { id: op.id, result, buffer }));
        }
    }

    /// Performs operations on files of checkpoints, and tells the store.
    pub fn perform_files(&mut self, ops: Vec<FileOp>) {
        for op in ops {
            let (result, buffer) = self.dir.perform_file(op.action);
            self.step(Input::Checkpoint(FileDone { id: op.id, result, buffer }));
        }
    }

    /// Takes an output and does what the store wants done: all disk operations, except those that a slow disk holds
    /// back, and telling the stores of the node, which is this one, about sessions.
    pub fn turn(&mut self) -> Turn {
        let mut output = *self.store.take_output();
        let (disk, files) = (std::mem::take(&mut output.disk), std::mem::take(&mut output.checkpoint));
        let about_sessions = |one: &mut Broadcast| !matches!(one, Broadcast::Cluster(_));
        let sessions: Vec<Input> =
            output.broadcasts.extract_if(.., about_sessions).filter_map(Broadcast::into_input).collect();
        self.said.append(&mut output.peers);
        let had_files = !files.is_empty();
        let writes = !disk.is_empty() && self.held.is_none();
        let had_work = writes || !sessions.is_empty();
        self.perform_files(files);
        sessions.into_iter().for_each(|input| self.step(input));
        match &mut self.held {
            Some(held) => held.extend(disk),
            None => self.perform(disk),
        }
        Turn { output, had_work, had_files }
    }
}

/// A part that has passed no gateway. Long reads and writes above 1 KiB are bulk.
pub fn classed_part(ticket: Ticket, shard: ShardId, body: PartBody) -> PartRequest {
    let is_bulk = match body.unscoped() {
        PartBody::Increment { encoded, .. } => encoded.len() > 1 << 10,
        PartBody::Rank(_) | PartBody::Rankings(_) | PartBody::Prefix { .. } => true,
        body => matches!(body, PartBody::TopK { .. } | PartBody::TopRecent { .. } | PartBody::Scan(..)),
    };
    let part = PartRequest::new(ticket, shard, body);
    if is_bulk { part } else { PartRequest { class: RequestClass::Light, ..part } }
}
