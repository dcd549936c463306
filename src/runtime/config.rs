//! The server's configuration. Command line, environment and configuration file become one [`Config`], or an error that
//! explains what is wrong.
//!
//! Each setting is one field of `Flags`. Its flag, its environment variable, its key in the configuration file, its
//! parser, its default and its help all follow from that field (`layers`). No code outside of this module looks at
//! flags, environment or file.

pub mod audit;
pub mod commands;
mod layers;
pub mod logs;
mod monitoring;
mod security;
mod values;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};

pub use crate::node_file::Shape;
use crate::runtime::os::{executors, memory};
use crate::store::checkpoint::CheckpointConfig;
use crate::types::limits::{
    CLIENT_PORT_DEFAULT, CONNECTION_TIMEOUT_MICROS_MAX, CONNECTION_TIMEOUT_MICROS_MIN, SESSION_AGE_MICROS_MAX,
    SESSION_AGE_MICROS_MIN, SHARDS_MAX, STORE_CONNECTIONS_MAX, STORES_MAX, WAL_SEGMENT_BYTES_DEFAULT,
};
pub use monitoring::MonitoringSettings;
pub use security::{SecuritySettings, TlsMode};
pub(super) use values::resolve;
pub use values::{Advertise, Listen};

use commands::{Doctor, Join, Rebuild, SecretCommand, ServerCommand, WithSecret, shards_for};
use layers::Layers;
use values::{
    parse_advertise, parse_checkpoint_log, parse_checkpoint_rate, parse_duration, parse_filter, parse_listen,
    parse_memory, parse_segment_size, parse_zone,
};

/// Longest time that a starting server can be told to wait for its network.
const NETWORK_WAIT_MICROS_MAX: u64 = 3_600_000_000;

/// Shortest and longest interval of scrubbing.
const SCRUB_EVERY_MICROS: RangeInclusive<u64> = 100_000..=365 * 24 * 3_600_000_000;

/// A server's configuration, checked for consistency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Directory of everything durable.
    pub data_dir: PathBuf,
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
    /// Failure domain of the node: replicas of a shard are placed in different zones if possible. Empty: none.
    pub zone: String,
    /// How the node joins a cluster, if it was started with `join`.
    pub join: Option<JoinSettings>,
    /// The requested shape of the node. It must match that of a formatted data directory.
    pub shape: RequestedShape,
    /// Maximum memory for counters, over all stores, if configured.
    pub memory_bytes_max: Option<u64>,
    /// Whether to ask the kernel for huge pages for the counters.
    pub huge_pages: bool,
    /// Whether keys are compressed in memory.
    pub compress_keys: bool,
    /// When to make checkpoints, and at which rate.
    pub checkpoints: CheckpointConfig,
    /// Whether to keep the parts of the log that nothing needs any more.
    pub keep_log: bool,
    /// Interval of scrubbing and of replica checks; 0 if they are off.
    pub scrub_every_micros: u64,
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
}

impl RequestedShape {
    /// The shape of a new node: by default as many stores as suit the cores that this process may use, and two shards
    /// for each store. A container may see all cores, but have a quota for the time of a few.
    #[must_use]
    pub fn or_default(self) -> Shape {
        let cores = || {
            let time = std::thread::available_parallelism().map_or(usize::MAX, usize::from);
            stores_for(executors::allowed_cores().len().min(time))
        };
        let stores = self.stores.unwrap_or_else(cores);
        Shape {
            stores,
            shards: self.shards.unwrap_or_else(|| shards_for(1, stores)),
            segment_bytes: self.segment_bytes.unwrap_or(WAL_SEGMENT_BYTES_DEFAULT),
        }
    }
}

/// Default number of stores of a single server: one per core. But two stores on two cores are slower than one for single
/// increments, because the kernel and the clients need a core, too, and because fewer increments share a log write.
fn stores_for(cores: usize) -> u16 {
    if cores <= 2 { 1 } else { cores.min(STORES_MAX) as u16 }
}

/// Format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Lines for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Explains in the help where settings come from.
const SOURCES: &str = "\
Without a command, `dkc-server` starts the server; `dkc-server start` does the same.

Settings:
  Every option but --config, --print-config, --verify, --help and --version is a setting. Its value comes from the first \
of these that has it: the command line, the environment (DKC_DATA_DIR for --data-dir), the configuration file \
(data_dir = \"...\"), the default. The file is TOML without tables; unknown settings in it are errors.";

/// A distributed, durable, exact key counter: the server.
///
/// Without options it listens on loopback only, and keeps its data in ./dkc-data, which it creates. Stop it with
/// Ctrl-C: it finishes the requests that it has accepted. A second Ctrl-C stops it at once; acknowledged increments are
/// never lost.
#[derive(Debug, Parser)]
#[command(name = "dkc-server", version, args_override_self = true, after_help = SOURCES)]
struct Flags {
    /// Configuration file. The environment variable DKC_CONFIG can name it, too
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Print the effective configuration as a configuration file, with the source of each setting, and exit
    #[arg(long)]
    print_config: bool,

    /// Check the data directory without serving: read all logs and checkpoints as a start would, change nothing, print
    /// what was found, and exit with code 0, or 1 if something is damaged
    #[arg(long, conflicts_with = "print_config")]
    verify: bool,

    /// Data directory. If it is missing or empty it is formatted, except with --member, --peer-listen, or --insecure
    /// without --listen: these mean that this is a node of a cluster, whose directory `dkc-server format` or `dkc-server join`
    /// makes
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

    /// HTTP address of /metrics, /livez, /readyz and /status. Off loopback and beside a secure client port, all but /livez
    /// and /readyz need HTTPS and a token [default: loopback, 2000 ports above the first port for clients]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_listen)]
    admin_listen: Option<Listen>,

    /// At the start, wait this long for this node's host name to resolve and for its address to be assigned; 0 is not at all
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_network_wait)]
    network_wait: u64,

    /// Host (and port of store 0) at which clients are told to reach this node. With --peer-listen, other nodes are told
    /// the same host [default: the address listened on, or the one in cluster.toml]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_advertise)]
    advertise: Option<Advertise>,

    /// Failure domain of this node, such as its rack or data center. The replicas of a shard are placed in different
    /// zones if possible [default: none]
    #[arg(long, value_name = "NAME", value_parser = parse_zone)]
    zone: Option<String>,

    /// Number of stores, fixed when the data directory is formatted [default: one per core, or one on up to two
    /// cores]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=STORES_MAX as i64))]
    stores: Option<u16>,

    /// Number of shards that the data directory is formatted with. Splits add more, and do not change this setting
    /// [default: two per store, and at least 4]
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

    /// Compress keys in memory. Turn it off to save CPU time if memory is plentiful. It changes no file, and may differ
    /// between nodes and between starts
    #[arg(
        long, value_name = "BOOL", default_value = "true", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    compress_keys: bool,

    /// Size of a log segment file, fixed when the data directory is formatted [default: 64MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_segment_size)]
    wal_segment: Option<u64>,

    /// Make a checkpoint of a shard after its store has written this much log, such as 1GiB; later if half of the shard's
    /// last checkpoint, or an eighth of the store's data, is larger. A restart loads the checkpoints and replays about
    /// twice as much log, because the log is kept from the older of two checkpoints on
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = parse_checkpoint_log)]
    checkpoint_log: u64,

    /// Maximum rate, in bytes per second, at which a store writes checkpoints, and reads them for other nodes, such as
    /// 64MiB. Usually it writes more slowly, because a checkpoint is spread over the log that is written until the next
    /// one is due
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_checkpoint_rate)]
    checkpoint_rate: u64,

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

    /// Minimum lifetime of a client's session, such as 90m or 24h. Retries of an expired session are refused
    #[arg(
        long, value_name = "TIME", default_value = "24h",
        value_parser = |text: &str| parse_duration(text, SESSION_AGE_MICROS_MIN..=SESSION_AGE_MICROS_MAX)
    )]
    session_age: u64,

    /// Maximum number of client connections per store. Further ones are refused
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

    /// Disconnect a client that sends no request for this long; 0 is never. Not for clients that speak the Redis protocol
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
    security: SecuritySettings,
}

fn parse_timeout(text: &str) -> Result<u64, String> {
    parse_duration(text, CONNECTION_TIMEOUT_MICROS_MIN..=CONNECTION_TIMEOUT_MICROS_MAX)
}

fn parse_network_wait(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { parse_duration(text, 0..=NETWORK_WAIT_MICROS_MAX) }
}

fn parse_scrub_every(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { parse_duration(text, SCRUB_EVERY_MICROS) }
}

/// 0 stands for no timeout.
fn parse_idle_timeout(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { parse_timeout(text) }
}

/// What a command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// A server.
    Serve(Box<Config>),
    /// To check the data directory that a server with this configuration would use.
    Verify(Box<Config>),
    /// To check whether this machine suits a server with this configuration.
    Doctor(Box<Config>),
    /// To print this text, the effective configuration.
    Print(String),
    /// Another command.
    Command(ServerCommand),
}

/// The definition of the command line, also for man pages and completions.
#[must_use]
pub fn command() -> clap::Command {
    let flags = Flags::command();
    // `augment_subcommands` would replace the description by that of the commands.
    let (about, long) = (flags.get_about().cloned(), flags.get_long_about().cloned());
    ServerCommand::augment_subcommands(flags)
        .about(about.unwrap_or_default())
        .long_about(long.unwrap_or_default())
        .args_conflicts_with_subcommands(true)
}

impl Config {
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

    /// What the command line, the environment and the configuration file of this process ask for. Prints help, version
    /// and errors itself, and exits then, with code 2 after an error.
    #[must_use]
    pub fn from_process() -> Invocation {
        let wanted = Config::parse(std::env::args_os(), |variable| std::env::var_os(variable));
        wanted.unwrap_or_else(|error| error.exit())
    }

    /// Parses a command line, which begins with the program's name, an environment, and the configuration file that one
    /// of them names.
    ///
    /// # Errors
    /// What is wrong with them; also the texts of `--help` and `--version`.
    pub fn parse(
        arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Invocation, clap::Error> {
        // Container managers often pass variables that are empty.
        let environment = |variable: &str| environment(variable).filter(|value| !value.is_empty());
        Config::parse_all(arguments.into_iter().map(Into::into).collect(), &environment)
    }

    fn parse_all(
        mut arguments: Vec<OsString>,
        environment: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Invocation, clap::Error> {
        let refused = |text| Flags::command().error(ErrorKind::ValueValidation, text);
        if arguments.get(1).is_some_and(|first| first == "start") {
            arguments.remove(1);
        }
        // The command line comes first, because it may be a command, ask for help, or name the file.
        let definition = command();
        let typed = definition.clone().try_get_matches_from(&arguments)?;
        if let Some((_, given)) = typed.subcommand() {
            let given = given.subcommand().map_or(given, |(_, inner)| inner);
            let mut command = ServerCommand::from_arg_matches(&typed)?;
            // These use the same directory as the server.
            let data_dir = match &mut command {
                ServerCommand::Join(join) => return Config::parse_join(join, environment),
                ServerCommand::Doctor(doctor) => return Config::parse_doctor(doctor, environment),
                ServerCommand::Format(format) => Some(&mut format.data_dir),
                ServerCommand::Invite(invite) => Some(&mut invite.data_dir),
                ServerCommand::OperatorKey(node)
                | ServerCommand::Credentials(node)
                | ServerCommand::Ca(node)
                | ServerCommand::Rebuild(Rebuild { node, .. })
                | ServerCommand::Secret(
                    SecretCommand::Add(WithSecret { node, .. })
                    | SecretCommand::Use(WithSecret { node, .. })
                    | SecretCommand::Prune(node),
                ) => Some(&mut node.data_dir),
                ServerCommand::Salvage(salvage) => Some(&mut salvage.data_dir),
                ServerCommand::Secret(SecretCommand::New) | ServerCommand::NewCluster(_) | ServerCommand::Local(_) => {
                    None
                }
            };
            if let Some(data_dir) = data_dir
                && given.value_source("data_dir") == Some(ValueSource::DefaultValue)
                && let Some(named) = environment("DKC_DATA_DIR")
            {
                *data_dir = named.into();
            }
            return Ok(Invocation::Command(command));
        }
        let typed = Flags::from_arg_matches(&typed)?;
        let file = typed.config.or_else(|| environment(layers::FILE_VARIABLE).map(PathBuf::from));
        let layers = Layers::read(&definition, file.as_deref(), environment).map_err(refused)?;
        let matches = layers.under(Flags::command()).try_get_matches_from(&arguments)?;
        let flags = Flags::from_arg_matches(&matches)?;
        flags.security.check().map_err(refused)?;
        let (print, verify) = (flags.print_config, flags.verify);
        let config = Config::from(flags);
        Ok(match (print, verify) {
            (true, _) => Invocation::Print(layers.print(&definition, &matches, &config.chosen())),
            (false, true) => Invocation::Verify(Box::new(config)),
            (false, false) => Invocation::Serve(Box::new(config)),
        })
    }

    /// `join` starts a server, too, with the same settings from the same sources.
    fn parse_join(join: &Join, environment: &dyn Fn(&str) -> Option<OsString>) -> Result<Invocation, clap::Error> {
        match Config::parse_all(join.server_flags(), environment)? {
            Invocation::Serve(mut config) => {
                let Join { file, at, peers, format_only, .. } = join.clone();
                config.join = Some(JoinSettings { file, at, peers, format_only });
                Ok(Invocation::Serve(config))
            }
            Invocation::Command(_) => {
                Err(Flags::command()
                    .error(ErrorKind::ArgumentConflict, "`join` takes settings after `--`, and no command"))
            }
            other => Ok(other),
        }
    }

    fn parse_doctor(
        doctor: &Doctor,
        environment: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Invocation, clap::Error> {
        match Config::parse_all([&["dkc-server".into()], &doctor.settings[..]].concat(), environment)? {
            Invocation::Serve(config) if config.join.is_none() => Ok(Invocation::Doctor(config)),
            _ => Err(Flags::command().error(ErrorKind::ArgumentConflict, "`doctor` takes only settings")),
        }
    }

    /// The values that the server chooses itself if a setting has no fixed default. A formatted data directory has its
    /// own shape, whatever a new one would get.
    fn chosen(&self) -> Vec<(&'static str, String, &'static str)> {
        const SHAPE: &str = "default for a new data directory; an existing one keeps its own";
        let shape = self.shape.or_default();
        vec![
            (
                "listen",
                format!("127.0.0.1:{CLIENT_PORT_DEFAULT}"),
                "default: that, or this node's address in cluster.toml",
            ),
            ("peer_listen", String::new(), "default: this node's address in cluster.toml, or the last one"),
            ("admin_listen", String::new(), "default: loopback, 2,000 ports above the first for clients"),
            ("advertise", String::new(), "default: the address listened on, or the one in cluster.toml"),
            ("zone", String::new(), "default: none"),
            ("tls_name", String::new(), "default: none"),
            ("tls_certificate", String::new(), "default: none"),
            ("tls_key", String::new(), "default: none"),
            ("stores", shape.stores.to_string(), SHAPE),
            ("shards", shape.shards.to_string(), SHAPE),
            (
                "memory_max",
                self.memory_bytes_for(shape.stores).to_string(),
                "default: 80 % of the memory that is left after caches, requests and replies",
            ),
            ("wal_segment", shape.segment_bytes.to_string(), SHAPE),
        ]
    }
}

impl From<Flags> for Config {
    fn from(flags: Flags) -> Config {
        Config {
            data_dir: flags.data_dir,
            listen: flags.listen,
            peer_listen: flags.peer_listen,
            admin_listen: flags.admin_listen,
            network_wait_micros: flags.network_wait,
            member: flags.member,
            security: flags.security,
            advertise: flags.advertise,
            zone: flags.zone.unwrap_or_default(),
            join: None,
            shape: RequestedShape { stores: flags.stores, shards: flags.shards, segment_bytes: flags.wal_segment },
            memory_bytes_max: flags.memory_max,
            huge_pages: flags.huge_pages,
            compress_keys: flags.compress_keys,
            checkpoints: CheckpointConfig { log_bytes: flags.checkpoint_log, bytes_per_second: flags.checkpoint_rate },
            keep_log: flags.keep_log,
            auto_rebuild: flags.auto_rebuild,
            scrub_every_micros: flags.scrub_every,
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
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::config::*;

    fn parse(flags: &[&str]) -> Result<Config, clap::Error> {
        match Config::parse(std::iter::once(&"dkc-server").chain(flags), |_| None)? {
            Invocation::Serve(config) => Ok(*config),
            other => panic!("{other:?}"),
        }
    }

    fn refusal(flags: &[&str]) -> String {
        let error = parse(flags).expect_err("must be refused");
        assert_eq!(error.exit_code(), 2, "{flags:?}");
        error.to_string()
    }

    #[test]
    fn small_machines_get_one_store() {
        assert_eq!([1, 2, 3, 8, 100_000].map(stores_for), [1, 1, 3, 8, STORES_MAX as u16]);
    }

    #[test]
    fn the_command_line_is_consistent_in_itself() {
        Flags::command().debug_assert();
    }

    #[test]
    fn a_node_is_formatted_where_its_server_will_look() {
        let data_dir = |command: &[&str], flags: &[&str]| {
            let arguments = ["dkc-server"].iter().chain(command).chain(flags);
            let environment = |name: &str| (name == "DKC_DATA_DIR").then(|| "/set".into());
            match Config::parse(arguments, environment) {
                Ok(Invocation::Command(ServerCommand::Format(format))) => format.data_dir,
                Ok(Invocation::Command(ServerCommand::Invite(invite))) => invite.data_dir,
                Ok(Invocation::Command(ServerCommand::OperatorKey(show))) => show.data_dir,
                Ok(Invocation::Command(ServerCommand::Secret(SecretCommand::Use(step)))) => step.node.data_dir,
                Ok(Invocation::Serve(config)) => config.data_dir,
                other => panic!("{other:?}"),
            }
        };
        let join = ["join", "db4.toml", "--at=db4:7400"];
        for command in [&["format", "--node=1"][..], &["invite"], &["operator-key"], &["secret", "use", "FILE"], &join]
        {
            assert_eq!(data_dir(command, &[]), PathBuf::from("/set"));
            assert_eq!(data_dir(command, &["--data-dir", "said"]), PathBuf::from("said"));
        }
    }

    #[test]
    fn a_node_that_joins_has_all_settings_of_a_server() {
        let joined = |flags: &[&str]| {
            Config::parse(["dkc-server", "join", "db4.toml", "--at=db4:7400"].iter().chain(flags), |name| {
                (name == "DKC_ZONE").then(|| "set".into())
            })
        };
        let Ok(Invocation::Serve(config)) = joined(&["--stores=8", "--", "--insecure", "--memory-max=8GiB"]) else {
            panic!("it is a server")
        };
        let join = JoinSettings { file: "db4.toml".into(), at: "db4:7400".into(), peers: None, format_only: false };
        assert_eq!((config.join, config.shape.stores, config.security.insecure), (Some(join), Some(8), true));
        assert_eq!((config.memory_bytes_max, &config.zone[..]), (Some(8 << 30), "set"));
        assert!(matches!(joined(&["--zone=b"]), Ok(Invocation::Serve(config)) if config.zone == "b"));
        assert!(matches!(joined(&["--", "--print-config"]), Ok(Invocation::Print(_))));
        assert!(joined(&["--", "local"]).is_err() && joined(&["--insecure"]).is_err());
    }

    #[test]
    fn nothing_need_be_said() {
        let config = parse(&[]).expect("defaults");
        assert_eq!(config.data_dir, PathBuf::from("dkc-data"));
        assert_eq!((&config.listen, &config.peer_listen), (&None, &None));
        assert_eq!(config.network_wait_micros, 60_000_000);
        assert_eq!(config.advertise, None);
        assert_eq!(config.shape, RequestedShape::default());
        assert!(config.memory_bytes_for(2) > 0);
        assert_eq!(config.session_age_micros, 24 * 3_600_000_000);
        assert_eq!(config.checkpoints, CheckpointConfig::default());
        assert_eq!(config.scrub_every_micros, 24 * 3_600_000_000);
        assert_eq!(config.clients.idle_micros, Some(600_000_000));
        assert_eq!(config.clients.connections, STORE_CONNECTIONS_MAX);
        let shape = config.shape.or_default();
        assert_eq!((2 * u32::from(shape.stores)).max(4), shape.shards);
        assert_eq!(shape.segment_bytes, WAL_SEGMENT_BYTES_DEFAULT);
    }

    #[test]
    fn everything_can_be_said() {
        let config = parse(&[
            "--data-dir=/tmp/x",
            "--listen=[::1]:0",
            "--peer-listen=127.0.0.1:8400",
            "--admin-listen=127.0.0.1:9400",
            "--advertise=counts.example:9000",
            "--zone=b",
            "--stores=3",
            "--shards=7",
            "--memory-max=8GiB",
            "--wal-segment=128MiB",
            "--log-format=json",
            "--log-level=warn,dkc=debug",
            "--session-age=90m",
            "--checkpoint-log=1GiB",
            "--checkpoint-rate=5MiB",
            "--keep-log",
            "--scrub-every=0",
            "--connections-max=7",
            "--hello-timeout=1s",
            "--frame-timeout=2s",
            "--reply-timeout=3s",
            "--idle-timeout=0",
        ])
        .expect("valid");
        assert_eq!(config.listen, "[::1]:0".parse().ok().map(Listen::Address));
        assert_eq!(config.peer_listen, "127.0.0.1:8400".parse().ok().map(Listen::Address));
        assert_eq!(config.admin_listen, "127.0.0.1:9400".parse().ok().map(Listen::Address));
        assert_eq!(config.advertise, Some(Advertise { host: "counts.example".into(), port: Some(9_000) }));
        assert!(config.zone == "b" && config.join.is_none());
        let shape = Shape { stores: 3, shards: 7, segment_bytes: 128 << 20 };
        assert_eq!(config.shape.or_default(), shape);
        assert_eq!(config.memory_bytes_for(2), 8 << 30);
        assert_eq!(config.log_format, LogFormat::Json);
        assert_eq!(config.log_level, "warn,dkc=debug");
        assert_eq!(config.session_age_micros, 5_400_000_000);
        assert_eq!(config.checkpoints, CheckpointConfig { log_bytes: 1 << 30, bytes_per_second: 5 << 20 });
        assert!(config.keep_log && config.scrub_every_micros == 0);
        let clients = ClientLimits {
            connections: 7,
            redis_protocol: true,
            hello_micros: 1_000_000,
            frame_micros: 2_000_000,
            reply_micros: 3_000_000,
            idle_micros: None,
        };
        assert_eq!(config.clients, clients);
    }

    #[test]
    fn a_look_is_asked_for_by_a_flag_and_by_nothing_else() {
        let parse = |flags: &[&str], variable: &str| {
            let said = |name: &str| (name == variable).then(|| "true".into());
            Config::parse(std::iter::once(&"dkc-server").chain(flags), said).expect("valid")
        };
        assert!(
            matches!(parse(&["--verify", "--data-dir=x"], ""), Invocation::Verify(config) if config.data_dir == *"x")
        );
        assert!(matches!(parse(&[], "DKC_VERIFY"), Invocation::Serve(_)), "it is no setting");
        refusal(&["--verify", "--print-config"]);
    }

    #[test]
    fn to_start_is_no_command_and_others_are() {
        let parse = |words: &[&str]| Config::parse(std::iter::once(&"dkc-server").chain(words), |_| None);
        assert!(matches!(parse(&["start", "--data-dir=x"]), Ok(Invocation::Serve(config)) if config.data_dir == *"x"));
        let Ok(Invocation::Command(ServerCommand::NewCluster(wanted))) = parse(&["new-cluster", "--nodes=a:1,b:2"])
        else {
            panic!("it is a command")
        };
        assert_eq!((wanted.nodes.len(), wanted.copies, wanted.stores), (2, None, 1));
        assert!(matches!(parse(&["local"]), Ok(Invocation::Command(ServerCommand::Local(local))) if local.nodes == 3));
        assert!(parse(&["format"]).is_err() && parse(&["stop"]).is_err());
    }

    #[test]
    fn shards_follow_the_stores_that_were_asked_for() {
        assert_eq!(parse(&["--stores=5"]).expect("valid").shape.or_default().shards, 10);
    }

    #[test]
    fn an_address_that_clients_cannot_use_is_noticed() {
        let unknown = |flags: &[&str]| parse(flags).expect("valid").unknown_address();
        assert_eq!(unknown(&["--listen=0.0.0.0:7400", "--insecure"]), "0.0.0.0:7400".parse().ok());
        assert_eq!(unknown(&["--listen=0.0.0.0:7400", "--insecure", "--advertise=db1"]), None);
        assert_eq!(unknown(&["--listen=127.0.0.1:7400"]), None);
    }

    #[test]
    fn limits_are_limits() {
        for flags in [
            ["--memory-max=10"],
            ["--stores=0"],
            ["--stores=257"],
            ["--shards=0"],
            ["--shards=4097"],
            ["--wal-segment=1MB"],
            ["--wal-segment=8MiB"],
            ["--wal-segment=2GiB"],
            ["--wal-segment=67108865"],
            ["--listen=127.0.0.1"],
            ["--log-level=loud=louder=loudest"],
            ["--log-format=xml"],
            ["--unknown"],
            ["--session-age=1ms"],
            ["--checkpoint-log=1MiB"],
            ["--checkpoint-rate=1KiB"],
            ["--session-age=9999d"],
            ["--hello-timeout=0"],
            ["--idle-timeout=never"],
            ["--connections-max=0"],
            ["--connections-max=1000000"],
        ] {
            refusal(&flags);
        }
    }
}
