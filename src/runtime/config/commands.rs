//! The commands of `dkc-server`, which make clusters, add nodes to them, and run one locally.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::security::{TlsMode, parse_tls_name};
use super::values::{parse_address, parse_duration, parse_segment_size, parse_socket_address, parse_zone};
use crate::types::limits::{GROUP_VOTERS_MAX, LOCAL_NODES_MAX, SHARDS_MAX, STORES_MAX};

/// The range of `rebuild --timeout`.
const REBUILD_TIMEOUT_MICROS: RangeInclusive<u64> = 1_000_000..=3_600_000_000;

/// A command.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum ServerCommand {
    /// Create a new cluster: write the cluster file that its nodes are formatted from
    NewCluster(NewCluster),
    /// Format a node's data directory from the cluster file. Then start the node with `dkc-server --member --data-dir
    /// DIR`. With --member, it refuses to start on an empty directory, which may mean that its disk is not mounted
    Format(Format),
    /// Run a whole cluster on this machine to try it out. Each node is a process that exits with this command, and is
    /// restarted if it is killed
    Local(Local),
    /// Print a secret invitation file that lets a new node join this node's cluster. On the new machine, run
    /// `dkc-server join FILE --at HOST:PORT`. Works while the server is running
    Invite(Invite),
    /// Join a cluster as a new node, and start serving. You can restart the node with the same command line, even if
    /// the invitation file is gone by then
    Join(Join),
    /// Print the secret key that `dkc` needs to change the cluster. Works while the server is running
    OperatorKey(OfNode),
    /// Print the secret credentials file of the built-in user `operator`. Works while the server is running
    Credentials(OfNode),
    /// Print the cluster's CA certificate, which clients use to verify the nodes. Works while the server is running
    Ca(OfNode),
    /// Rotate the cluster secret: run `new` once, and then `add`, `use` and `prune`, each in a separate rolling restart
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Prepare a stopped node to recover its data from its peers. Use it if the data is damaged or incorrect, or with
    /// --stores to change the number of stores. Afterwards, start the node as usual; it rejoins the cluster as a new
    /// node
    Rebuild(Rebuild),
    /// Write everything that is left on a stopped node to a backup file, and report what may be missing. Use it for a
    /// damaged single server, or a cluster that has lost its majority. The node is not changed. Afterwards, run `dkc
    /// restore FILE` against a new cluster
    Salvage(Salvage),
    /// Check whether this machine is suitable for a server: kernel, limits, memory, clock, file system, disk latency
    /// and IOPS. The exit code is 1 if a check fails. It changes nothing and works while the server is running, but
    /// keeps the disk busy for a few seconds
    Doctor(Doctor),
}

/// See [`ServerCommand::Doctor`].
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Doctor {
    /// The server's settings, such as `--data-dir DIR` or `--config FILE`
    #[arg(value_name = "SETTINGS", trailing_var_arg = true, allow_hyphen_values = true)]
    pub settings: Vec<OsString>,
}

/// See [`ServerCommand::NewCluster`].
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct NewCluster {
    /// Client address of each node: the host and port of its first store. The other stores use the following ports
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true, value_parser = parse_address)]
    pub nodes: Vec<String>,

    /// Peer address of each node, in the same order [default: 1000 ports above the client addresses]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = parse_address)]
    pub peers: Vec<String>,

    /// Stores per node, ideally one per physical core. `dkc-server rebuild --stores N` can change it later [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=STORES_MAX as i64))]
    pub stores: Option<u16>,

    /// Initial number of shards. They split when nodes join [default: one per store; if there are fewer than 12 stores
    /// in total, two per store, with a minimum of 12 shards. For a single node, the default is the same as for
    /// `dkc-server`]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=SHARDS_MAX as i64))]
    pub shards: Option<u32>,

    /// Replicas per shard, each on a different node [default: three, or one per node if there are fewer nodes]
    #[arg(
        long = "replication-factor", value_name = "N",
        value_parser = clap::value_parser!(u8).range(1..=GROUP_VOTERS_MAX as i64)
    )]
    pub copies: Option<u8>,

    /// The cluster file to write; it must not exist
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    pub cluster_file: PathBuf,
}

/// See [`ServerCommand::Format`].
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Format {
    /// The cluster file
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    pub cluster_file: PathBuf,

    /// This node's position in the cluster file, starting at 1
    #[arg(long, value_name = "N")]
    pub node: usize,

    /// The data directory, which must be missing or empty. Can also be set with the environment variable DKC_DATA_DIR
    #[arg(long, value_name = "DIR", default_value = "dkc-data")]
    pub data_dir: PathBuf,

    /// Size of a log segment file
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_segment_size)]
    pub wal_segment: u64,

    /// Succeed without changing anything if the data directory already belongs to this node, even while it is running.
    /// A directory of another node or cluster is still an error
    #[arg(long)]
    pub ignore_formatted: bool,

    /// Whether the environment has another size of a log segment, which only the server reads.
    #[arg(skip)]
    pub ignores_segment_variable: bool,
}

/// See [`ServerCommand::Local`].
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Local {
    /// Number of nodes
    #[arg(
        long, value_name = "N", default_value_t = 3,
        value_parser = clap::value_parser!(u8).range(1..=LOCAL_NODES_MAX as i64)
    )]
    pub nodes: u8,

    /// The cluster's directory. It is created if missing; reusing an existing one requires the same --nodes
    #[arg(long, value_name = "DIR", default_value = "dkc-local")]
    pub data_dir: PathBuf,

    /// Address of the first node [default: 127.0.0.1:7400]. The other nodes use the ports that follow; connections
    /// between nodes use ports 1000 above those. Port 0 picks free ports
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_socket_address)]
    pub listen: Option<SocketAddr>,

    /// Stores per node. Cannot be changed later [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=STORES_MAX as i64))]
    pub stores: Option<u16>,

    /// Initial number of shards. They split when nodes join [default: one per store; if there are fewer than 12 stores
    /// in total, two per store, with a minimum of 12 shards. For a single node, the default is the same as for
    /// `dkc-server`]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=SHARDS_MAX as i64))]
    pub shards: Option<u32>,

    /// Same as for `dkc-server`. With `always`, clients need TLS and a login even on loopback
    #[arg(long, value_name = "WHERE", value_enum)]
    pub tls: Option<TlsMode>,

    /// Same as for `dkc-server`
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse_tls_name)]
    pub tls_name: Vec<String>,

    /// Size of a log segment file; each store has at least three. Cannot be changed later [default: 64MiB; 16MiB for
    /// more than 9 nodes]
    #[arg(long, value_name = "SIZE", value_parser = parse_segment_size)]
    pub wal_segment: Option<u64>,
}

/// See [`ServerCommand::Invite`].
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Invite {
    /// This node's data directory. Can also be set with the environment variable DKC_DATA_DIR
    #[arg(long, value_name = "DIR", default_value = "dkc-data")]
    pub data_dir: PathBuf,

    /// Replace this node, whose disk is lost; give its number or HOST:PORT. The new node may have the same address
    #[arg(long, value_name = "NODE")]
    pub replaces: Option<String>,

    /// The file with the new secret, if the cluster secret is being rotated. `join` needs it too
    #[arg(long, value_name = "FILE")]
    pub secret: Option<PathBuf>,
}

/// See [`ServerCommand::Join`].
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Join {
    /// The invitation file, printed by `dkc-server invite` on another node. No longer needed once the node has joined
    #[arg(value_name = "FILE")]
    pub file: PathBuf,

    /// This node's client address: the host and port of its first store. The other stores use the following ports
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub at: String,

    /// This node's peer address [default: 1000 ports above the client address]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub peers: Option<String>,

    /// Number of stores [default: the same as the inviting node, if this machine has enough cores, memory and disk
    /// space]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=STORES_MAX as i64))]
    pub stores: Option<u16>,

    /// Same as for `dkc-server`
    #[arg(long, value_name = "NAME", value_parser = parse_zone)]
    pub zone: Option<String>,

    /// The data directory, which is formatted if it is missing or empty [default: dkc-data]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,

    /// Only format the data directory. The node joins the next time it starts, and then needs neither `join` nor the
    /// file
    #[arg(long)]
    pub format_only: bool,

    /// The file that was passed to `dkc-server invite --secret`. No longer needed once the data directory is formatted
    #[arg(long, value_name = "FILE")]
    pub secret: Option<PathBuf>,

    /// Other settings, as for `dkc-server`, such as `-- --memory-max 8GiB`
    #[arg(value_name = "SETTINGS", last = true)]
    pub settings: Vec<OsString>,
}

impl Join {
    /// The command line that starts a server with the same settings.
    #[must_use]
    pub fn server_flags(&self) -> Vec<OsString> {
        let mut flags: Vec<OsString> = vec!["dkc-server".into()];
        flags.extend(self.settings.iter().cloned());
        let mut add = |flag: &str, value: Option<OsString>| {
            flags.extend(value.into_iter().flat_map(|value| [OsString::from(flag), value]));
        };
        add("--stores", self.stores.map(|stores| stores.to_string().into()));
        add("--zone", self.zone.as_ref().map(OsString::from));
        add("--data-dir", self.data_dir.as_ref().map(OsString::from));
        flags
    }
}

/// The node that a command is about.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct OfNode {
    /// This node's data directory. Can also be set with the environment variable DKC_DATA_DIR
    #[arg(long, value_name = "DIR", default_value = "dkc-data")]
    pub data_dir: PathBuf,
}

/// See [`ServerCommand::Salvage`].
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Salvage {
    /// The file to write, which must not exist; `-` for standard output
    #[arg(value_name = "FILE")]
    pub file: PathBuf,

    /// The stopped node's data directory. Can also be set with the environment variable DKC_DATA_DIR
    #[arg(long, value_name = "DIR", default_value = "dkc-data")]
    pub data_dir: PathBuf,
}

/// See [`ServerCommand::Secret`].
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum SecretCommand {
    /// Print a file with a new secret. Copy it to each node
    New,
    /// Step 1: make a stopped node accept the new secret as well as the old one
    Add(WithSecret),
    /// Step 2, after step 1 on all nodes: make a stopped node sign with the new secret
    Use(WithSecret),
    /// Step 3, after step 2 on all nodes: make a stopped node drop the secret that it does not sign with
    Prune(OfNode),
}

/// A step of a rotation that needs the new secret.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct WithSecret {
    /// The file printed by `dkc-server secret new`
    #[arg(value_name = "FILE")]
    pub file: PathBuf,

    /// The node.
    #[command(flatten)]
    pub node: OfNode,
}

/// See [`ServerCommand::Rebuild`].
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Rebuild {
    /// The node.
    #[command(flatten)]
    pub node: OfNode,

    /// How long to wait for the cluster to approve the rebuild. The cluster approves it only after it has not seen the
    /// node for at least 10s
    #[arg(
        long, value_name = "TIME", default_value = "60s",
        value_parser = |text: &str| parse_duration(text, REBUILD_TIMEOUT_MICROS)
    )]
    pub timeout: u64,

    /// New number of stores. The node keeps its host and its first client and peer ports. If it already has this many
    /// stores, the command only finishes an interrupted rebuild, if there is one
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=STORES_MAX as i64))]
    pub stores: Option<u16>,

    /// With --stores: the server's settings, such as `--config FILE`, used to check that it can start with that many
    /// stores
    #[arg(value_name = "SETTINGS", trailing_var_arg = true, allow_hyphen_values = true, requires = "stores")]
    pub settings: Vec<OsString>,
}

/// Default number of shards of a new cluster whose nodes have this many stores each. A batch has a part for each shard,
/// so a store gets only one. A small cluster gets more, to keep its snapshots small. Twelve shards can be spread evenly
/// over two, three, four and six stores.
#[must_use]
pub fn shards_for(nodes: usize, stores: u16) -> u32 {
    let all_stores = nodes * usize::from(stores);
    let shards_min = if nodes > 1 { 12 } else { 4 };
    let shards = if all_stores < shards_min { (2 * all_stores).max(shards_min) } else { all_stores };
    shards.min(SHARDS_MAX) as u32
}

#[cfg(test)]
mod tests {
    use super::shards_for;

    #[test]
    fn a_store_gets_one_shard_unless_the_cluster_is_small() {
        assert_eq!([1, 2, 3, 4, 16].map(|stores| shards_for(1, stores)), [4, 4, 6, 4, 16]);
        assert_eq!([1, 2, 3, 4, 8].map(|stores| shards_for(3, stores)), [12, 12, 18, 12, 24]);
    }
}
