//! The server's flags, with their parsers, defaults and help, and the [`Config`] that they make.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::Parser;

use super::monitoring::MonitoringSettings;
use super::security::SecuritySettings;
use super::settings::{ClientLimits, Config, LogFormat, RequestedShape};
use super::values::{
    Advertise, Listen, parse_advertise, parse_checkpoint_log, parse_checkpoint_rate, parse_duration, parse_filter,
    parse_listen, parse_memory, parse_segment_size, parse_zone,
};
use crate::runtime::os::executors::IoMode;
use crate::types::limits::{
    CONNECTION_TIMEOUT_MICROS_MAX, CONNECTION_TIMEOUT_MICROS_MIN, SESSION_AGE_MICROS_MAX, SESSION_AGE_MICROS_MIN,
    SHARDS_MAX, STORE_CONNECTIONS_MAX, STORES_MAX,
};

/// Longest time that a starting server can be told to wait for its network.
const NETWORK_WAIT_MICROS_MAX: u64 = 3_600_000_000;

/// Shortest and longest interval of scrubbing.
const SCRUB_EVERY_MICROS: RangeInclusive<u64> = 100_000..=365 * 24 * 3_600_000_000;

/// The range of `--election-timeout`. It covers three heartbeats at least, and a failover ends before a request times
/// out.
const ELECTION_MICROS: RangeInclusive<u64> = 150_000..=4_000_000;

/// Explains in the help where settings come from.
const SOURCES: &str = "\
Without a command, `dkc-server` starts the server; `dkc-server start` does the same.

Settings:
  Every option except --config, --print-config, --verify, --no-zone, --help and --version is a setting. In order of \
precedence, its value comes from the command line, the environment (DKC_DATA_DIR for --data-dir), the configuration \
file (data_dir = \"...\"), or the default. The file is TOML without tables, and unknown settings in it are errors.";

/// The server of a distributed, durable, exact key counter.
///
/// Without options, it listens on loopback only and keeps its data in ./dkc-data, which it creates. Ctrl-C shuts it
/// down after it has finished the requests that it has accepted. A second Ctrl-C stops it immediately; acknowledged
/// increments are never lost.
#[derive(Debug, Parser)]
#[command(name = "dkc-server", version, args_override_self = true, after_help = SOURCES)]
pub(super) struct Flags {
    /// Configuration file. Can also be set with the environment variable DKC_CONFIG
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,

    /// Print the effective configuration as a configuration file, with the source of each setting, and exit
    #[arg(long)]
    pub(super) print_config: bool,

    /// Check the data directory without changing it or serving clients. Reads all logs and checkpoints as at startup,
    /// and prints the findings. The exit code is 1 if something is damaged, and 0 otherwise
    #[arg(long, conflicts_with = "print_config")]
    pub(super) verify: bool,

    /// Data directory. A single server formats it automatically if it is missing or empty. A cluster node does not, so
    /// create its directory with `dkc-server format` or `dkc-server join`. A server is treated as a cluster node if
    /// --member or --peer-listen is set, or if --insecure is set but --listen is not
    #[arg(long, value_name = "DIR", default_value = "dkc-data")]
    data_dir: PathBuf,

    /// Mark this server as a cluster node, so that it refuses an empty data directory. This guards against starting
    /// while its disk is not mounted
    #[arg(
        long, value_name = "BOOL", default_value = "false", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    member: bool,

    /// Client address of store 0; the other stores listen on the following ports. Port 0 picks free ports [default:
    /// 127.0.0.1:7400, or this node's address in cluster.toml]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen)]
    listen: Option<Listen>,

    /// Address on which store 0 accepts connections from other nodes; the other stores listen on the following ports.
    /// To grow a single server into a cluster, restart it with this setting before you run `dkc-server invite`, and
    /// keep the setting afterwards [default: this node's address in cluster.toml, or the last one used]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen)]
    peer_listen: Option<Listen>,

    /// HTTP address for /metrics, /livez, /readyz and /status. If the client port requires a login, every path except
    /// /livez and /readyz requires a token, and also HTTPS unless this is a loopback address [default: loopback, 2000
    /// ports above the first client port]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen)]
    admin_listen: Option<Listen>,

    /// How long to wait at startup for this node's host name to resolve and its address to be assigned; 0 disables the
    /// wait
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_network_wait)]
    network_wait: u64,

    /// Host (and port of store 0) that this node advertises to clients. With --peer-listen, the same host is advertised
    /// to other nodes, so changing it moves the node to the new address [default: the listen address, or the one in
    /// cluster.toml]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_advertise)]
    advertise: Option<Advertise>,

    /// Failure domain of this node, such as its rack or data center. The replicas of a shard are placed in different
    /// zones if possible. The data directory keeps it [default: the last one given]
    #[arg(long, value_name = "NAME", value_parser = parse_zone)]
    zone: Option<String>,

    /// Remove the zone that the data directory keeps, and start without one
    #[arg(long, conflicts_with = "zone")]
    no_zone: bool,

    /// Number of stores, set when the data directory is formatted. The default is reduced if memory or disk space is
    /// short, and is at most 4 unless you give --data-dir or --config [default: one per physical core, but a single
    /// store if only one or two logical CPUs are available]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=STORES_MAX as i64))]
    stores: Option<u16>,

    /// Initial number of shards, set when the data directory is formatted. Splits add shards without changing this
    /// setting [default: 4 for one or two stores, 6 for three stores, otherwise one per store]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=SHARDS_MAX as i64))]
    shards: Option<u32>,

    /// Maximum memory for counters across all stores, such as 512MiB or 8GiB. The default leaves a reserve for caches,
    /// requests and replies. This reserve is 320 MiB per store plus 512 MiB, but at most half of the machine's or
    /// cgroup's memory [default: 80 % of the memory left after the reserve]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory_max: Option<u64>,

    /// Request huge pages for the counters (MADV_HUGEPAGE). If memory is fragmented, a store may stall while the kernel
    /// assembles one; to avoid that, set /sys/kernel/mm/transparent_hugepage/defrag to `defer`. Huge pages of more than
    /// 64 MiB, as on Arm kernels with 64 KiB pages, are never requested
    #[arg(
        long, value_name = "BOOL", default_value = "true", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    huge_pages: bool,

    /// Compress keys in memory. Turn it off to save CPU time if memory is plentiful. It does not affect results, and
    /// may differ between nodes and across restarts
    #[arg(
        long, value_name = "BOOL", default_value = "true", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    compress_keys: bool,

    /// Disk I/O backend. It does not affect the files, and may differ between nodes and across restarts
    #[arg(long, value_name = "MODE", value_enum, default_value_t = IoMode::Auto)]
    io: IoMode,

    /// Size of a log segment file, fixed when the data directory is formatted [default: 64MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_segment_size)]
    wal_segment: Option<u64>,

    /// How much log a store writes between two checkpoints of a shard, such as 1GiB. Large stores checkpoint less
    /// often: the interval is at least half the combined size of the store's newest checkpoints. A restart loads the
    /// checkpoints and replays about two intervals of log, because the log is kept back to each shard's second-newest
    /// checkpoint
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = parse_checkpoint_log)]
    checkpoint_log: u64,

    /// Maximum rate at which each store writes checkpoints, in bytes per second, such as 64MiB. It also limits how fast
    /// a store reads checkpoints to send them to other nodes; by default each store may send 64MiB per second, however
    /// many stores there are. Writing usually stays below the limit, because a checkpoint is throttled to finish
    /// shortly before the next one is due [default: 64MiB; with more than 8 stores, each writes more than its share of
    /// 512MiB only to keep up with its log, or on a full disk]
    #[arg(long, value_name = "SIZE", value_parser = parse_checkpoint_rate)]
    checkpoint_rate: Option<u64>,

    /// Keep the whole log for `dkc inspect`, including parts that recovery no longer needs. This eventually fills the
    /// disk; restarting without the setting frees the space
    #[arg(
        long, value_name = "BOOL", default_value = "false", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    keep_log: bool,

    /// If damaged files are found at startup, rebuild the node as `dkc-server rebuild` does, and start again. Happens
    /// at most once in 24 hours
    #[arg(
        long, value_name = "BOOL", default_value = "false", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    auto_rebuild: bool,

    /// How often to check all files and repair them from memory (scrubbing), and to compare replicas; 0 disables both
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_scrub_every)]
    scrub_every: u64,

    /// How long a leader may be silent before it is replaced; auto means 400ms plus twice the measured round-trip time
    #[arg(long, value_name = "TIME", default_value = "auto", value_parser = parse_election_timeout)]
    election_timeout: u64,

    /// Minimum lifetime of a client session, such as 90m or 24h. Retries from an expired session are refused
    #[arg(
        long, value_name = "TIME", default_value = "24h",
        value_parser = |text: &str| parse_duration(text, SESSION_AGE_MICROS_MIN..=SESSION_AGE_MICROS_MAX)
    )]
    session_age: u64,

    /// Maximum number of client connections per store; additional ones are refused. The open-file limit also caps the
    /// connections of the whole node
    #[arg(
        long, value_name = "N", default_value_t = STORE_CONNECTIONS_MAX as u32,
        value_parser = clap::value_parser!(u32).range(1..=STORE_CONNECTIONS_MAX as i64)
    )]
    connections_max: u32,

    /// Also serve clients that speak the Redis protocol, on the same port
    #[arg(
        long, value_name = "BOOL", default_value = "true", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    redis_protocol: bool,

    /// Disconnect a new client that takes longer than this to send its hello, measured from its first byte
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_timeout)]
    hello_timeout: u64,

    /// Disconnect a client that takes longer than this to send a frame, from its first byte to its last
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_timeout)]
    frame_timeout: u64,

    /// Disconnect a client that reads none of its pending replies for this long
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_timeout)]
    reply_timeout: u64,

    /// Disconnect a client that sends no request for this long; 0 disables the timeout. Does not apply to Redis clients
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_idle_timeout)]
    idle_timeout: u64,

    /// Format of the log messages on standard error
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,

    /// Log level: error, warn, info, debug, trace, or a filter such as info,dkc::runtime=debug
    #[arg(long, value_name = "FILTER", default_value = "info", value_parser = parse_filter)]
    log_level: String,

    #[command(flatten)]
    monitoring: MonitoringSettings,

    #[command(flatten)]
    pub(super) security: SecuritySettings,
}

fn parse_timeout(text: &str) -> Result<u64, String> {
    parse_duration(text, CONNECTION_TIMEOUT_MICROS_MIN..=CONNECTION_TIMEOUT_MICROS_MAX)
}

fn parse_network_wait(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { parse_duration(text, 0..=NETWORK_WAIT_MICROS_MAX) }
}

/// Returns 0 for `auto`.
fn parse_election_timeout(text: &str) -> Result<u64, String> {
    if text == "auto" { Ok(0) } else { parse_duration(text, ELECTION_MICROS) }
}

fn parse_scrub_every(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { parse_duration(text, SCRUB_EVERY_MICROS) }
}

/// 0 stands for no timeout.
fn parse_idle_timeout(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { parse_timeout(text) }
}

impl From<Flags> for Config {
    fn from(flags: Flags) -> Config {
        Config {
            data_dir: flags.data_dir,
            is_first_try: false,
            listen: flags.listen,
            peer_listen: flags.peer_listen,
            admin_listen: flags.admin_listen,
            network_wait_micros: flags.network_wait,
            member: flags.member,
            security: flags.security,
            advertise: flags.advertise,
            zone: flags.no_zone.then(String::new).or(flags.zone),
            join: None,
            shape: RequestedShape {
                stores: flags.stores,
                shards: flags.shards,
                segment_bytes: flags.wal_segment,
                ..RequestedShape::default()
            },
            memory_bytes_max: flags.memory_max,
            huge_pages: flags.huge_pages,
            io: flags.io,
            compress_keys: flags.compress_keys,
            checkpoint_log_bytes: flags.checkpoint_log,
            checkpoint_rate: flags.checkpoint_rate,
            keep_log: flags.keep_log,
            auto_rebuild: flags.auto_rebuild,
            scrub_every_micros: flags.scrub_every,
            election_micros: Some(flags.election_timeout).filter(|micros| *micros > 0),
            session_age_micros: flags.session_age,
            clients: ClientLimits {
                connections: flags.connections_max as usize,
                redis_protocol: flags.redis_protocol,
                hello_micros: flags.hello_timeout,
                frame_micros: flags.frame_timeout,
                reply_micros: flags.reply_timeout,
                idle_micros: (flags.idle_timeout > 0).then_some(flags.idle_timeout),
            },
            log_format: flags.log_format,
            log_level: flags.log_level,
            monitoring: flags.monitoring,
            warnings: Vec::new(),
            unsaved: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use crate::runtime::config::flags::*;

    #[test]
    fn the_command_line_is_consistent_in_itself() {
        Flags::command().debug_assert();
    }
}
