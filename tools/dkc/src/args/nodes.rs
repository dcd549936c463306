//! Arguments of the commands that show and change the nodes of a cluster and its settings.

use clap::{Subcommand, ValueEnum};
use dkc::client::QuotaChange;
use dkc::types::limits::{
    DEAD_AFTER_MICROS_MAX, DEAD_AFTER_MICROS_MIN, GROUP_VOTERS_MAX, PLANNED_NODES_MAX, SHARDS_MAX,
};
use dkc::types::units::{parse_bytes, parse_micros};
use std::path::PathBuf;
use std::time::Duration;

/// Commands for the nodes of the cluster. A node is given by its number or its address.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Print the nodes of the cluster with their numbers and states
    ///
    /// Without a majority, the command fails, but text and JSON output still show which nodes are reachable.
    ///
    /// CSV output has one line per node: number, address, zone, state (active, leaving or removed), remaining drain
    /// time in seconds, replicas, leaders, memory in bytes, memory limit, seconds since it was last seen, bytes left to
    /// move, condition (active, rebalancing, drained, leaving, unreachable or removed).
    List {
        /// Also print nodes that were removed
        #[arg(long)]
        all: bool,
    },
    /// Drain a node temporarily, for example to restart it
    ///
    /// Other nodes take over the leadership of its shards, and its replicas are not re-replicated while it is
    /// unreachable. The drain ends automatically when its time is up.
    ///
    /// Exit code 0 means that the node leads no shard and is safe to stop. The drain is refused if a shard needs the
    /// node for its majority, for example because another node is unreachable or drained.
    Drain {
        /// The node's number or address
        node: String,
        /// Duration of the drain, such as 90s, 30m or 2h
        #[arg(long = "for", value_name = "TIME", value_parser = parse_drain, required_unless_present = "end")]
        time: Option<Duration>,
        /// End the drain now
        #[arg(long, conflicts_with = "time")]
        end: bool,
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Move all of a node's replicas to other nodes, and then remove it from the cluster permanently
    ///
    /// Shows progress until the node is removed. Ctrl-C only stops the display, and the replicas keep moving; use `dkc
    /// node cancel` to stop them. The command is refused if too few nodes would remain.
    Decommission {
        /// The node's number or address
        node: String,
        /// Do not wait until the node is removed
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Cancel the decommissioning of a node (recommission it)
    ///
    /// The node keeps its remaining replicas. Those that have already moved do not move back automatically.
    Cancel {
        /// The node's number or address
        node: String,
        #[command(flatten)]
        key: KeyArgs,
    },
}

/// Where the operator's key is.
#[derive(clap::Args, Debug)]
pub struct KeyArgs {
    /// File containing the operator key, from `dkc-server operator-key`. Without this flag, DKC_OPERATOR_KEY can hold
    /// the key or the file's name. An admin who uses --credentials needs no key
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// Settings of the cluster. A setting that is not given keeps its value.
#[derive(clap::Args, Debug)]
#[group(required = true, multiple = true)]
pub struct SettingArgs {
    /// Number of replicas per shard, each on a different node; an odd number. Unless this is set, a cluster that
    /// grows to three nodes gets three replicas
    #[arg(
        long, value_name = "N",
        value_parser = clap::value_parser!(u8).range(1..=GROUP_VOTERS_MAX as i64)
    )]
    pub replication_factor: Option<u8>,
    /// How long a node may be unreachable before its replicas are replaced, such as 10m
    #[arg(long, value_name = "TIME", value_parser = parse_dead_after)]
    pub dead_after: Option<Duration>,
    /// Whether to balance load by splitting shards and moving replicas and leaders
    #[arg(long, value_enum)]
    pub balance: Option<Switch>,
    /// Split all shards until there are at least this many; 0 removes the setting. Shards are never merged. They also
    /// split automatically when nodes join
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=SHARDS_MAX as i64))]
    pub min_shards: Option<u32>,
    /// Limit the combined memory of the matching namespaces on each node, such as 'ads-*=4GiB'; can be repeated. An
    /// empty PATTERN means the default namespace. SIZE can also be a percentage of the node's limit, such as 25%, or
    /// `none` to remove the quota
    #[arg(long = "memory-quota", value_name = "PATTERN=SIZE")]
    pub memory_quotas: Vec<QuotaChange>,
}

/// A setting that is on or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    On,
    Off,
}

/// The change that a plan is for.
#[derive(clap::Args, Debug)]
pub struct PlanArgs {
    /// Nodes that would leave, by number or address
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    pub without: Vec<String>,
    /// Nodes that would join: how many, and how much memory each has for counters, such as 2x8GiB
    #[arg(long = "with", value_name = "COUNTxMEMORY", value_delimiter = ',', value_parser = parse_nodes)]
    pub joining: Vec<NewNodes>,
}

/// Nodes of equal size that might join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewNodes {
    /// How many.
    pub count: usize,
    /// Memory limit of the counters of each node, bytes.
    pub memory_bytes: u64,
}

fn parse_drain(text: &str) -> Result<Duration, String> {
    parse_time(text, 1_000_000)
}

fn parse_dead_after(text: &str) -> Result<Duration, String> {
    parse_time(text, DEAD_AFTER_MICROS_MIN)
}

/// Whole seconds, written as a number with a unit, such as `30m`.
pub(super) fn whole_time(text: &str) -> Option<Duration> {
    parse_micros(text).map(Duration::from_micros).filter(|time| time.subsec_nanos() == 0)
}

/// Parses a whole number with a unit, from `micros_min` to 30 days.
fn parse_time(text: &str, micros_min: u64) -> Result<Duration, String> {
    let allowed = Duration::from_micros(micros_min)..=Duration::from_micros(DEAD_AFTER_MICROS_MAX);
    match whole_time(text).filter(|time| allowed.contains(time)) {
        Some(time) => Ok(time),
        None => Err(format!("expected a time from {}s to 30d, such as 90s, 30m or 2h", micros_min / 1_000_000)),
    }
}

/// Parses the length of a window of time.
pub(super) fn parse_window(text: &str) -> Result<Duration, String> {
    parse_time(text, 1_000_000)
}

/// Parses `COUNTxMEMORY`.
fn parse_nodes(text: &str) -> Result<NewNodes, String> {
    let parsed = text.split_once('x').and_then(|(count, size)| {
        // A number without a unit is most likely a mistake.
        let memory_bytes = parse_bytes(size).filter(|bytes| *bytes >= 1 << 20)?;
        let count = count.parse().ok().filter(|count| (1..=PLANNED_NODES_MAX).contains(count))?;
        Some(NewNodes { count, memory_bytes })
    });
    parsed.ok_or_else(|| {
        format!(
            "expected 1 to {PLANNED_NODES_MAX} nodes and the memory of each as an integer in MiB, GiB or TiB, such \
             as 2x8GiB"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, Cluster, Command};
    use clap::Parser;

    #[test]
    fn a_drain_has_a_time_or_ends() {
        let args = Args::parse_from(["dkc", "node", "drain", "db2", "--for", "30m"]);
        let Some(Command::Node(NodeCommand::Drain { node, time, end: false, .. })) = args.command else {
            panic!("it is a drain")
        };
        assert_eq!((node.as_str(), time), ("db2", Some(Duration::from_secs(1_800))));
        assert!(Args::try_parse_from(["dkc", "node", "drain", "2", "--end"]).is_ok());
        for bad in [&["2"][..], &["2", "--for", "30m", "--end"], &["--end"], &["2", "--for", "30"]] {
            assert!(Args::try_parse_from([&["dkc", "node", "drain"], bad].concat()).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn times_have_a_unit_and_limits() {
        assert_eq!(parse_drain("90s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_dead_after("30d"), Ok(Duration::from_secs(30 * 86_400)));
        for bad in ["", "s", "5", "-5s", "0s", "31d", "99999999999999999999d", "1.5h"] {
            assert!(parse_drain(bad).is_err(), "{bad}");
        }
        assert!(parse_dead_after("4s").is_err() && parse_dead_after("5s").is_ok());
    }

    #[test]
    fn planned_nodes_have_a_count_and_a_size() {
        let nodes = |count, memory_bytes| Ok(NewNodes { count, memory_bytes });
        assert_eq!(parse_nodes("8x8GiB"), nodes(8, 8 << 30));
        assert_eq!(parse_nodes("1x512m"), nodes(1, 512 << 20));
        for bad in
            ["", "8", "8x", "x8GiB", "0x8GiB", "257x8GiB", "8x0GiB", "8x8", "8x8XB", "8x99999999999TiB", "-1x8GiB"]
        {
            assert!(parse_nodes(bad).is_err(), "{bad}");
        }
        let args = Args::parse_from(["dkc", "cluster", "plan", "--without", "db2,5", "--with", "2x8GiB,1x16GiB"]);
        let Some(Command::Cluster(Cluster::Plan(plan))) = args.command else { panic!("it is a plan") };
        assert_eq!((plan.without, plan.joining.len()), (vec!["db2".to_owned(), "5".to_owned()], 2));
    }

    #[test]
    fn at_least_one_setting_is_given() {
        let parse = |settings: &[&str]| Args::try_parse_from([&["dkc", "cluster", "set"], settings].concat());
        assert!(parse(&["--replication-factor", "5", "--dead-after", "10m", "--balance", "off"]).is_ok());
        assert!(parse(&["--replication-factor", "5"]).is_ok());
        assert!(parse(&["--balance", "on", "--operator-key", "key"]).is_ok());
        for bad in [
            &[][..],
            &["--operator-key", "key"],
            &["--replication-factor", "0"],
            &["--replication-factor", "9"],
            &["--balance", "yes"],
        ] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
    }
}
