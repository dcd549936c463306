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
  Every option but --config, --print-config, --verify, --help and --version is a setting. Its value comes from the \
first of these that has it: the command line, the environment (DKC_DATA_DIR for --data-dir), the configuration file \
(data_dir = \"...\"), the default. The file is TOML without tables; unknown settings in it are errors.";

/// A distributed, durable, exact key counter: the server.
///
/// Without options it listens on loopback only, and keeps its data in ./dkc-data, which it creates. Stop it with
/// Ctrl-C: it finishes the requests that it has accepted. A second Ctrl-C stops it at once; acknowledged increments are
/// never lost.
#[derive(Debug, Parser)]
#[command(name = "dkc-server", version, args_override_self = true, after_help = SOURCES)]
pub(super) struct Flags {
    /// Configuration file. The environment variable DKC_CONFIG can name it, too
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,

    /// Print the effective configuration as a configuration file, with the source of each setting, and exit
    #[arg(long)]
    pub(super) print_config: bool,

    /// Check the data directory without serving: read all logs and checkpoints as a start would, change nothing, print
    /// what was found, and exit with code 0, or 1 if something is damaged
    #[arg(long, conflicts_with = "print_config")]
    pub(super) verify: bool,

    /// Data directory. If it is missing or empty it is formatted, except with --member, --peer-listen, or --insecure
    /// without --listen: these mean that this is a node of a cluster, whose directory `dkc-server format` or
    /// `dkc-server join` makes
    #[arg(long, value_name = "DIR", default_value = "dkc-data")]
    data_dir: PathBuf,

    /// This is a node of a cluster: refuse an empty data directory, because its disk may not be mounted
    #[arg(
        long, value_name = "BOOL", default_value = "false", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    member: bool,

    /// Address of store 0 for clients; the other stores listen on the ports that follow. Port 0 picks free ports
    /// [default: 127.0.0.1:7400, or this node's address in cluster.toml]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen)]
    listen: Option<Listen>,

    /// Address of store 0 for other nodes of the cluster; the other stores listen on the ports that follow. A single
    /// server that has it can get other nodes (`dkc-server invite`), and needs it from then on [default: this node's
    /// address in cluster.toml, or the last one]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen)]
    peer_listen: Option<Listen>,

    /// HTTP address of /metrics, /livez, /readyz and /status. Off loopback and beside a secure client port, all but
    /// /livez and /readyz need HTTPS and a token [default: loopback, 2000 ports above the first port for clients]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen)]
    admin_listen: Option<Listen>,

    /// At the start, wait this long for this node's host name to resolve and for its address to be assigned; 0 is not
    /// at all
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_network_wait)]
    network_wait: u64,

    /// Host (and port of store 0) at which clients are told to reach this node. With --peer-listen, other nodes are
    /// told the same host, so a new one moves the node [default: the address listened on, or the one in cluster.toml]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_advertise)]
    advertise: Option<Advertise>,

    /// Failure domain of this node, such as its rack or data center. The replicas of a shard are placed in different
    /// zones if possible [default: none]
    #[arg(long, value_name = "NAME", value_parser = parse_zone)]
    zone: Option<String>,

    /// Number of stores that the data directory is formatted with [default: one per physical core, or one on up to
    /// two CPUs; fewer if memory or disk space are short; at most 4 without --data-dir and --config]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=STORES_MAX as i64))]
    stores: Option<u16>,

    /// Number of shards that the data directory is formatted with. Splits add more, and do not change this setting
    /// [default: one per store; below 4 stores two, and at least 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=SHARDS_MAX as i64))]
    shards: Option<u32>,

    /// Maximum memory for counters, over all stores, such as 512MiB or 8GiB [default: 80 % of the memory of the machine
    /// or its cgroup that is left after caches, requests and replies, for which 320 MiB per store and 512 MiB are
    /// reserved]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory_max: Option<u64>,

    /// Ask the kernel for huge pages for the counters (MADV_HUGEPAGE). If memory is fragmented, a store may have to
    /// wait while the kernel makes one; to avoid that, set /sys/kernel/mm/transparent_hugepage/defrag to `defer`
    #[arg(
        long, value_name = "BOOL", default_value = "true", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    huge_pages: bool,

    /// Compress keys in memory. Turn it off to save CPU time if memory is plentiful. It changes no answer, and may
    /// differ between nodes and between starts
    #[arg(
        long, value_name = "BOOL", default_value = "true", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    compress_keys: bool,

    /// How disk I/O is done. It changes no file, and may differ between nodes and between starts
    #[arg(long, value_name = "MODE", value_enum, default_value_t = IoMode::Auto)]
    io: IoMode,

    /// Size of a log segment file, fixed when the data directory is formatted [default: 64MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_segment_size)]
    wal_segment: Option<u64>,

    /// Make a checkpoint of a shard after its store has written this much log, such as 1GiB; later if half the size of
    /// the store's newest checkpoints is more. A restart loads the checkpoints and replays about
    /// twice as much log, because the log is kept from the older of two checkpoints on
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = parse_checkpoint_log)]
    checkpoint_log: u64,

    /// Maximum rate, in bytes per second, at which a store writes checkpoints, and reads them for other nodes, such as
    /// 64MiB. Usually it writes more slowly, because a checkpoint is spread over the log that is written until the next
    /// one is due [default: 64MiB; above 8 stores, they write 512MiB together]
    #[arg(long, value_name = "SIZE", value_parser = parse_checkpoint_rate)]
    checkpoint_rate: Option<u64>,

    /// Keep the whole log for `dkc inspect`, also what no restart needs any more. The disk fills up; a start
    /// without this setting frees the space
    #[arg(
        long, value_name = "BOOL", default_value = "false", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    keep_log: bool,

    /// If a start finds damaged files, do what `dkc-server rebuild` does, and start again. Once in 24 hours at most
    #[arg(
        long, value_name = "BOOL", default_value = "false", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    auto_rebuild: bool,

    /// At this interval, check all files and repair them from memory (scrubbing), and compare replicas; 0 is never
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_scrub_every)]
    scrub_every: u64,

    /// How long a leader may be silent before it is replaced; auto is 400ms and two measured round trips
    #[arg(long, value_name = "TIME", default_value = "auto", value_parser = parse_election_timeout)]
    election_timeout: u64,

    /// Minimum lifetime of a client's session, such as 90m or 24h. Retries of an expired session are refused
    #[arg(
        long, value_name = "TIME", default_value = "24h",
        value_parser = |text: &str| parse_duration(text, SESSION_AGE_MICROS_MIN..=SESSION_AGE_MICROS_MAX)
    )]
    session_age: u64,

    /// Maximum number of client connections per store. Further ones are refused. The limit of open files also bounds
    /// the connections of the whole node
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

    /// Disconnect a new client that takes longer than this for its hello, from its first byte on
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_timeout)]
    hello_timeout: u64,

    /// Disconnect a client that takes longer than this to send a frame, from its first byte to its last
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_timeout)]
    frame_timeout: u64,

    /// Disconnect a client that reads none of its pending replies for this long
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_timeout)]
    reply_timeout: u64,

    /// Disconnect a client that sends no request for this long; 0 is never. Not for clients that speak the Redis
    /// protocol
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_idle_timeout)]
    idle_timeout: u64,

    /// Format of the log on standard error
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
            zone: flags.zone.unwrap_or_default(),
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
