//! A server's settings as typed values, and the defaults that depend on the machine.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::ValueEnum;

use super::commands::shards_for;
use super::machine::Machine;
use super::monitoring::MonitoringSettings;
use super::security::SecuritySettings;
use super::values::{Advertise, Listen};
use crate::node_file::Shape;
use crate::runtime::os::executors::IoMode;
use crate::runtime::os::memory;
use crate::runtime::os::memory::budget::MemoryBudget;
use crate::store::checkpoint::CheckpointConfig;
use crate::types::limits::{
    CHECKPOINT_RATE_DEFAULT, NODE_CHECKPOINT_RATE_DEFAULT, WAL_SEGMENT_BYTES_DEFAULT, WAL_SEGMENTS_AHEAD,
};

/// The most stores that a first try takes by default. Each store costs disk space, memory and log writes.
const FIRST_TRY_STORES_MAX: u16 = 4;

/// A server's configuration, checked for consistency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Directory of everything durable.
    pub data_dir: PathBuf,
    /// Whether neither a configuration file nor a data directory was named.
    pub is_first_try: bool,
    /// Address of store 0, if configured. The other stores listen on the ports that follow; with port 0 each gets a
    /// free one.
    pub listen: Option<Listen>,
    /// The same for connections from stores of other nodes.
    pub peer_listen: Option<Listen>,
    /// Address of `/metrics` and the like, if configured.
    pub admin_listen: Option<Listen>,
    /// How long a starting server waits for its name to resolve, and for its address to be assigned.
    pub network_wait_micros: u64,
    /// Whether this is a node of a cluster, whatever the other settings say.
    pub member: bool,
    /// Which ports are secure, and their certificate.
    pub security: SecuritySettings,
    /// What clients are told to connect to. `None`: the addresses listened on.
    pub advertise: Option<Advertise>,
    /// Failure domain of the node: replicas of a shard are placed in different zones if possible. `None` keeps the
    /// node's last zone, and an empty name removes it.
    pub zone: Option<String>,
    /// How the node joins a cluster, if it was started with `join`.
    pub join: Option<JoinSettings>,
    /// The requested shape of the node. It must match that of a formatted data directory.
    pub shape: RequestedShape,
    /// Maximum memory for counters, over all stores, if configured.
    pub memory_bytes_max: Option<u64>,
    /// Whether to ask the kernel for huge pages for the counters.
    pub huge_pages: bool,
    /// Whether to use io_uring.
    pub io: IoMode,
    /// Whether keys are compressed in memory.
    pub compress_keys: bool,
    /// How much log a store writes between two checkpoints of a shard.
    pub checkpoint_log_bytes: u64,
    /// Maximum rate of each store's checkpoints in bytes per second, if configured.
    pub checkpoint_rate: Option<u64>,
    /// Whether to keep the parts of the log that nothing needs any more.
    pub keep_log: bool,
    /// Interval of scrubbing and of replica checks; 0 if they are off.
    pub scrub_every_micros: u64,
    /// The election timeout. `None` if it follows the measured round trips.
    pub election_micros: Option<u64>,
    /// Whether a start that finds damaged files rebuilds the node from its peers.
    pub auto_rebuild: bool,
    /// How long a client's session lives, at least.
    pub session_age_micros: u64,
    /// Limits for the clients of each store.
    pub clients: ClientLimits,
    /// Format of the log.
    pub log_format: LogFormat,
    /// What to log, as a filter for `tracing`'s `EnvFilter`.
    pub log_level: String,
    /// The metrics and the slow log.
    pub monitoring: MonitoringSettings,
    /// What is doubtful about the sources of these settings, one line for people each.
    pub warnings: Vec<String>,
    /// The flags and variables that were given, and that the data directory does not keep.
    pub unsaved: Vec<String>,
}

impl Config {
    /// Logs [`Config::warnings`].
    pub fn log_warnings(&self) {
        self.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    }

    /// Whether a setting is given that only a node of a larger cluster needs. Such a node is never formatted at its
    /// start, except by `join`.
    #[must_use]
    pub fn is_for_member(&self) -> bool {
        self.member || self.peer_listen.is_some() || (self.security.insecure && self.listen.is_none())
    }

    /// The address listened on, if it means all addresses of this machine and clients are told no other. A node of a
    /// larger cluster may do that, because `cluster.toml` has its address for clients.
    #[must_use]
    pub fn unknown_address(&self) -> Option<SocketAddr> {
        self.listen.as_ref()?.address().filter(|listen| listen.ip().is_unspecified() && self.advertise.is_none())
    }

    /// Maximum memory for the counters of a node with this many stores.
    #[must_use]
    pub fn memory_bytes_for(&self, stores: u16) -> u64 {
        self.memory_bytes_max.unwrap_or_else(|| memory::default_for_counters(memory::process_limit(), stores))
    }

    /// What a node with this many stores has besides the memory of its counters.
    #[must_use]
    pub fn budget_for(&self, stores: u16) -> MemoryBudget {
        MemoryBudget::new(memory::process_limit(), self.memory_bytes_for(stores), stores)
    }

    /// When each store of a node with this many stores makes checkpoints, and at which rate. The stores share one disk,
    /// and even hashing makes their checkpoints due together. So by default each has a share of the rate, which it
    /// exceeds only to keep up with its log.
    #[must_use]
    pub fn checkpoints_for(&self, stores: u16) -> CheckpointConfig {
        let share = (NODE_CHECKPOINT_RATE_DEFAULT / u64::from(stores)).min(CHECKPOINT_RATE_DEFAULT);
        CheckpointConfig {
            log_bytes: self.checkpoint_log_bytes,
            bytes_per_second: self.checkpoint_rate.unwrap_or(CHECKPOINT_RATE_DEFAULT),
            share_bytes_per_second: self.checkpoint_rate.unwrap_or(share),
        }
    }

    /// The shape that a new data directory gets on this machine.
    #[must_use]
    pub fn new_shape(&self) -> Shape {
        self.shape_on(Machine::read(&self.data_dir))
    }

    pub(super) fn shape_on(&self, machine: Machine) -> Shape {
        let (stores, _) = self.stores_that_fit(machine);
        self.shape.or_stores(if self.is_first_try { stores.min(FIRST_TRY_STORES_MAX) } else { stores })
    }

    /// The stores that a single server with a data directory would choose on this machine.
    #[must_use]
    pub fn stores_of_single_server(&self) -> u16 {
        self.stores_that_fit(Machine::read(&self.data_dir)).0
    }

    /// Why a new data directory gets no more stores on this machine. `None` if the user has chosen their number.
    #[must_use]
    pub fn reason_for_stores(&self) -> Option<&'static str> {
        self.shape.stores.is_none().then(|| self.stores_that_fit(Machine::read(&self.data_dir)).1)
    }

    fn stores_that_fit(&self, machine: Machine) -> (u16, &'static str) {
        let segment_bytes = self.shape.segment_bytes.unwrap_or(WAL_SEGMENT_BYTES_DEFAULT);
        // The log is kept from the older of two checkpoints on. It also has a partly used file at each end, and spare files.
        let extra_bytes = (2 + WAL_SEGMENTS_AHEAD as u64) * segment_bytes;
        let log_bytes = self.checkpoint_log_bytes.saturating_mul(2).saturating_add(extra_bytes);
        machine.stores_that_fit(log_bytes)
    }

    /// A line that says how to use all cores, if the default has given a new single server fewer stores.
    #[must_use]
    pub fn advice_on_stores(&self, stores: u16) -> Option<String> {
        let machine = Machine::read(&self.data_dir);
        let cores = machine.stores_for_cores();
        if self.shape.stores.is_some() || cores <= stores {
            return None;
        }
        let condition =
            if self.stores_that_fit(machine).0 < cores { "provide more memory or disk space, and " } else { "" };
        Some(format!("for one store on each core, {condition}start with --stores {cores} and an empty --data-dir"))
    }
}

/// How a node joins a cluster. Later starts need only the addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinSettings {
    /// The invitation.
    pub file: PathBuf,
    /// `host:port` of store 0 for clients.
    pub at: String,
    /// The same for other nodes, if configured.
    pub peers: Option<String>,
    /// Whether to end once the data directory is formatted.
    pub format_only: bool,
    /// The file with the new secret, during a rotation.
    pub secret: Option<PathBuf>,
}

/// Limits for the clients of a store that can be configured. The others are in [`crate::types::limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// Maximum number of connections of a store.
    pub connections: usize,
    /// Whether clients may speak the Redis protocol.
    pub redis_protocol: bool,
    /// Timeout from the first byte of a connection until its hello.
    pub hello_micros: u64,
    /// Timeout from a frame's first byte until its last.
    pub frame_micros: u64,
    /// Timeout for replies that wait while the client reads none of them.
    pub reply_micros: u64,
    /// Timeout of a connection without requests; `None` is for ever.
    pub idle_micros: Option<u64>,
}

/// The shape of a node as it was requested. What is `None` comes from the data directory, or from defaults when that is
/// formatted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestedShape {
    /// Number of stores.
    pub stores: Option<u16>,
    /// Number of shards, without the meta shard.
    pub shards: Option<u32>,
    /// Size of a log segment.
    pub segment_bytes: Option<u64>,
    /// Where the three were set, for error messages.
    pub sources: [SettingSource; 3],
}

/// Where a setting has its value from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SettingSource {
    /// The command line.
    #[default]
    Flag,
    /// An environment variable.
    Environment,
    /// The configuration file.
    File,
    /// A variable that replaces the built-in default.
    Default,
}

impl SettingSource {
    /// A setting and its value, as they are written there.
    pub(crate) fn show(self, setting: &str, value: u64) -> String {
        match self {
            SettingSource::Flag => format!("--{} {value}", setting.replace('_', "-")),
            SettingSource::Environment => format!("DKC_{}={value} in the environment", setting.to_uppercase()),
            SettingSource::File => format!("{setting} = {value} in the configuration file"),
            SettingSource::Default => format!("the default DKC_DEFAULT_{}={value}", setting.to_uppercase()),
        }
    }
}

impl RequestedShape {
    /// The shape of a new node: by default with this many stores, and the shards that suit them.
    #[must_use]
    pub fn or_stores(self, stores: u16) -> Shape {
        let stores = self.stores.unwrap_or(stores);
        Shape {
            stores,
            shards: self.shards.unwrap_or_else(|| shards_for(1, stores)),
            segment_bytes: self.segment_bytes.unwrap_or(WAL_SEGMENT_BYTES_DEFAULT),
        }
    }
}

/// Format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}
