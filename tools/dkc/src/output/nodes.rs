//! Prints the nodes of a cluster, its settings, and what moves between its nodes.

use crate::args::Format;
use crate::commands::rates::{Rate, Rates};
use crate::commands::status::printable;
use crate::output::health::HealthReport;
use crate::output::quotas;
use crate::output::time_left::{Look, TimeLeft};
use crate::output::{csv_field, terminal};
use dkc::client::Quota;
use dkc::types::cluster::{ClusterSettings, ClusterStatus, NodeState, NodeStatus};
use dkc::types::ids::NodeNumber;
use dkc::types::limits::{CHECKPOINT_RATE_DEFAULT, DEAD_AFTER_MICROS_MIN};
use dkc::types::operator::ClusterPlan;
use indicatif::{HumanBytes, HumanCount};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

/// A node that was seen within this time is not reported as unreachable: nodes report only every two seconds.
const UNREACHABLE_MICROS: u64 = DEAD_AFTER_MICROS_MIN;

/// How many findings `dkc status --watch` prints, so that the table stays on the screen.
const WATCHED_FINDINGS_MAX: usize = 4;

/// The columns of the table, without the rates.
const TITLES: [&str; 8] = ["node", "address", "zone", "state", "replicas", "leaders", "memory", "last seen"];

/// What one reply of the controller does not show: the progress of moves, the rates, and the health.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// How the replicas that move have moved since they were first seen.
    nodes: BTreeMap<NodeNumber, TimeLeft>,
    /// `None` if rates are not measured.
    pub(crate) rates: Option<Rates>,
    /// `None` without a survey of all nodes.
    pub(crate) health: Option<HealthReport>,
    /// Whether the list is printed again and again.
    pub(crate) is_watched: bool,
}

impl Progress {
    /// Notes a look at the cluster, `at` after any fixed time.
    pub(crate) fn note(&mut self, at: Duration, status: &ClusterStatus) {
        for node in &status.nodes {
            let look = Look { at, left: node.pending_bytes };
            self.nodes.entry(node.number).or_insert(TimeLeft::new(look)).note(look);
        }
    }

    /// How many findings are printed below the table.
    pub(crate) fn findings_max(&self) -> usize {
        if self.is_watched { WATCHED_FINDINGS_MAX } else { usize::MAX }
    }

    /// The rates of a node, if rates are measured: of increments and of reads, each `None` if it is not known.
    fn rates_of(&self, node: &NodeStatus) -> Option<[Option<u64>; 2]> {
        let rate = self.rates.as_ref()?.get(&node.description.node);
        Some([rate.map(|rate| rate.increments), rate.map(|rate| rate.reads)])
    }

    /// What still has to leave a node.
    pub(crate) fn describe_leaving(&self, node: &NodeStatus) -> String {
        let replicas = if node.replicas == 1 { "replica" } else { "replicas" };
        let left = self.left(node).map_or_else(String::new, |left| format!(", {left}"));
        format!("{} still has {} {replicas}{left}", name_of(node), node.replicas)
    }

    /// What is left to move of a node, such as "3.90 GiB of 9.80 GiB left, 48 s".
    fn left(&self, node: &NodeStatus) -> Option<String> {
        let left = HumanBytes(node.pending_bytes);
        if node.pending_replicas == 0 {
            return None;
        }
        let estimate = self.nodes.get(&node.number).and_then(|time| Some((time.total_bytes(), time.micros()?)));
        Some(match estimate {
            Some((total, micros)) => format!("{left} of {} left, {}", HumanBytes(total), short_time(micros)),
            None => format!("{left} left"),
        })
    }
}

/// A time in the largest unit of which there are at least two, rounded up.
pub(crate) fn short_time(micros: u64) -> String {
    const UNITS: [(&str, u64); 3] = [("d", 86_400_000_000), ("h", 3_600_000_000), ("min", 60_000_000)];
    let unit = UNITS.into_iter().find(|(_, unit)| micros >= 2 * unit);
    let (name, unit) = unit.unwrap_or(("s", 1_000_000));
    format!("{} {name}", micros.div_ceil(unit))
}

/// A node as messages name it, such as "node 2 (db2:7400)".
pub(crate) fn name_of(node: &NodeStatus) -> String {
    format!("node {} ({})", node.number, printable(&node.description.clients))
}

/// What a node is doing: the first word of the column `state`, and the field `condition` of JSON and CSV.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Active,
    Rebalancing,
    Drained,
    Leaving,
    Unreachable,
    Removed,
}

impl Condition {
    /// The survey misses a node some seconds before the controller does.
    fn of(node: &NodeStatus, health: Option<&HealthReport>) -> Condition {
        let is_silent = health.is_some_and(|health| health.silent.contains(&node.description.node));
        match node.state {
            NodeState::Removed => Condition::Removed,
            _ if is_silent || node.silent_micros > UNREACHABLE_MICROS => Condition::Unreachable,
            NodeState::Leaving => Condition::Leaving,
            NodeState::Active if node.drained_micros > 0 => Condition::Drained,
            NodeState::Active if node.pending_replicas > 0 => Condition::Rebalancing,
            NodeState::Active => Condition::Active,
        }
    }

    fn word(self) -> &'static str {
        match self {
            Condition::Active => "active",
            Condition::Rebalancing => "rebalancing",
            Condition::Drained => "drained",
            Condition::Leaving => "leaving",
            Condition::Unreachable => "unreachable",
            Condition::Removed => "removed",
        }
    }
}

/// The state of a node in a few words.
fn describe_state(node: &NodeStatus, status: &ClusterStatus, progress: &Progress) -> String {
    let drained = format!("drained, {} left", short_time(node.drained_micros));
    let moving = |word: &str| progress.left(node).map_or_else(|| word.to_owned(), |left| format!("{word}, {left}"));
    match Condition::of(node, progress.health.as_ref()) {
        Condition::Active => "active".to_owned(),
        Condition::Rebalancing => moving("rebalancing"),
        Condition::Drained => drained,
        Condition::Leaving => moving("leaving"),
        Condition::Unreachable if node.drained_micros > 0 => format!("UNREACHABLE, {drained}"),
        // The cluster may still reach it, so no repair is planned.
        Condition::Unreachable if node.silent_micros <= UNREACHABLE_MICROS => "UNREACHABLE from here".to_owned(),
        Condition::Unreachable => match describe_repair(node, status, moving) {
            Some(repair) => format!("UNREACHABLE, {repair}"),
            None => "UNREACHABLE".to_owned(),
        },
        Condition::Removed => "removed".to_owned(),
    }
}

/// What happens to the replicas of an unreachable node, if it has any. `moving` adds the progress to a text.
fn describe_repair(node: &NodeStatus, status: &ClusterStatus, moving: impl Fn(&str) -> String) -> Option<String> {
    let settings = &status.settings;
    let others = status.nodes.iter().filter(|other| other.number != node.number && other.state == NodeState::Active);
    let is_received =
        others.clone().any(|other| other.pending_replicas > 0 && other.silent_micros <= UNREACHABLE_MICROS);
    let replaced_in = settings.dead_after_micros.saturating_sub(node.silent_micros);
    Some(match node.replicas {
        // Only the leader of a shard can re-replicate it.
        replicas if status.shards_without_leader > 0 || (settings.copies == 1 && replicas > 0) => {
            "keep its data".to_owned()
        }
        0 => return None,
        _ if others.count() < usize::from(settings.copies) => "no node can replace it".to_owned(),
        _ if node.state == NodeState::Active && replaced_in > 0 => format!("replaced in {}", short_time(replaced_in)),
        _ if node.pending_replicas > 0 && is_received => moving("being re-replicated"),
        _ => "repair waits".to_owned(),
    })
}

/// Prints the nodes, and except in CSV also what the cluster lacks. Removed nodes are left out unless `all` is true.
/// [`ClusterStatus`] explains the fields of the JSON.
pub(crate) fn write(
    out: &mut impl Write,
    format: Format,
    status: &ClusterStatus,
    progress: &Progress,
    all: bool,
) -> io::Result<()> {
    let nodes: Vec<&NodeStatus> = status.nodes.iter().filter(|node| all || node.state != NodeState::Removed).collect();

    match format {
        Format::Text => {
            write_table(out, &nodes, status, progress)?;
            write_total_rate(out, progress)?;
            write_shards(out, status, progress.health.as_ref())?;
            write_splits(out, status)?;
            write_problems(out, status, progress)
        }
        Format::Json => {
            let nodes: Value = nodes.into_iter().map(|node| json_of(node, progress)).collect();
            let object = json!({
                "health": progress.health,
                "revision": status.revision.0,
                "settings": json_of_settings(&status.settings),
                "nodes": nodes,
                "shards": status.shards,
                "shards_lacking_copies": status.shards_lacking_copies,
                "shards_without_leader": status.shards_without_leader,
                "min_shards": status.min_shards,
                "splits": status.splits,
                "splits_pending": status.splits_pending,
                "problems": status.problems,
            });
            writeln!(out, "{object}")
        }
        Format::Csv => nodes.into_iter().try_for_each(|node| write_csv(out, node, progress)),
    }
}

/// Prints what is wrong in the cluster, and then what the controller cannot do.
fn write_problems(out: &mut impl Write, status: &ClusterStatus, progress: &Progress) -> io::Result<()> {
    let mut superseded = &[][..];
    if let Some(health) = &progress.health {
        health.write_findings(out, &status.problems, progress.findings_max())?;
        superseded = &health.superseded;
    }
    let mut problems = status.problems.iter().filter(|problem| !superseded.contains(problem));
    problems.try_for_each(|problem| writeln!(out, "{}", printable(problem)))
}

/// Prints a line for each node, in aligned columns. The rates are extra columns, if `progress` has them.
fn write_table(
    out: &mut impl Write,
    nodes: &[&NodeStatus],
    status: &ClusterStatus,
    progress: &Progress,
) -> io::Result<()> {
    let row = |node: &&NodeStatus| {
        let memory_limit = node.description.memory_bytes_max.saturating_mul(node.description.stores.into());
        let percent = u128::from(node.memory_bytes) * 100 / u128::from(memory_limit.max(1));
        let is_known = memory_limit > 0 && node.state != NodeState::Removed && node.silent_micros <= UNREACHABLE_MICROS;
        let rates = progress.rates_of(node).into_iter().flatten();
        let cells = [
            node.number.to_string(),
            printable(&node.description.clients),
            printable(&node.description.zone),
            describe_state(node, status, progress),
            node.replicas.to_string(),
            node.leaders.to_string(),
            if is_known { format!("{percent} %") } else { "-".to_owned() },
            match (node.state, node.silent_micros) {
                (NodeState::Removed, _) => "-".to_owned(),
                (_, 0..=UNREACHABLE_MICROS) => "now".to_owned(),
                (_, silent) => short_time(silent),
            },
        ];
        cells
            .into_iter()
            .chain(rates.map(|rate| rate.map_or_else(|| "-".to_owned(), |rate| HumanCount(rate).to_string())))
            .collect()
    };

    let titles = TITLES
        .into_iter()
        .chain(progress.rates.iter().flat_map(|_| ["incr/s", "reads/s"]))
        .map(str::to_owned)
        .collect();
    let rows: Vec<Vec<String>> = std::iter::once(titles).chain(nodes.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows[0].len()).map(width).collect();

    // The rates are left out if they would make the lines wrap.
    let line_width = widths.iter().map(|width| width + 2).sum::<usize>() - 2;
    let columns =
        if terminal::size().is_some_and(|(width, _)| width < line_width) { TITLES.len() } else { widths.len() };

    let align = |(column, cell): (usize, &String)| match column {
        // Address, zone and state.
        1..=3 => format!("{cell:<0$}", widths[column]),
        _ => format!("{cell:>0$}", widths[column]),
    };
    rows.iter().try_for_each(|row| {
        writeln!(out, "{}", row[..columns].iter().enumerate().map(align).collect::<Vec<_>>().join("  "))
    })
}

/// Prints the sum of the rates, once any is known.
fn write_total_rate(out: &mut impl Write, progress: &Progress) -> io::Result<()> {
    let Some(rates) = progress.rates.as_ref().filter(|rates| !rates.is_empty()) else { return Ok(()) };
    let sum = |of: fn(&Rate) -> u64| HumanCount(rates.values().map(of).fold(0, u64::saturating_add));
    writeln!(out, "{} increments and {} reads per second", sum(|rate| rate.increments), sum(|rate| rate.reads))
}

/// Prints how many shards are under-replicated or have no leader.
fn write_shards(out: &mut impl Write, status: &ClusterStatus, health: Option<&HealthReport>) -> io::Result<()> {
    let shards = status.shards;
    let factor = status.settings.copies;
    // The controller counts a replica as live until its node has been unreachable for the time of `--dead-after`.
    let lacking = health.map_or(0, |health| health.shards_under_replicated).max(status.shards_lacking_copies as usize);
    let is_unreachable = |node: &&NodeStatus| Condition::of(node, health) == Condition::Unreachable;
    let unreachable: u64 = status.nodes.iter().filter(is_unreachable).map(|node| u64::from(node.replicas)).sum();
    match (lacking, status.shards_without_leader) {
        (0, 0) if unreachable == 1 => writeln!(out, "{shards} shards: 1 replica UNREACHABLE"),
        (0, 0) if unreachable > 1 => writeln!(out, "{shards} shards: {unreachable} replicas UNREACHABLE"),
        (0, 0) if factor == 1 => writeln!(out, "{shards} shards, each with 1 replica"),
        (0, 0) => writeln!(out, "{shards} shards, each with {factor} replicas"),
        (lacking, 0) => writeln!(out, "{shards} shards: {lacking} UNDER-REPLICATED"),
        (0, leaderless) => writeln!(out, "{shards} shards: {leaderless} WITHOUT A LEADER"),
        (lacking, leaderless) => {
            writeln!(out, "{shards} shards: {lacking} UNDER-REPLICATED, {leaderless} WITHOUT A LEADER")
        }
    }
}

/// Prints how many splits are pending, if there are any.
pub(crate) fn write_splits(out: &mut impl Write, status: &ClusterStatus) -> io::Result<()> {
    let pending = status.splits_pending;
    if pending == 0 {
        return Ok(());
    }
    let splits = if pending == 1 { "split" } else { "splits" };
    let shards = status.shards.saturating_add(pending);
    let paused = if status.settings.balance { "" } else { "; paused until `dkc cluster set --balance on`" };
    writeln!(out, "splitting  {pending} more {splits} to reach {shards} shards{paused}")
}

/// The word for what operators have decided about a node.
pub(crate) fn word(state: NodeState) -> &'static str {
    match state {
        NodeState::Active => "active",
        NodeState::Leaving => "leaving",
        NodeState::Removed => "removed",
    }
}

fn json_of(node: &NodeStatus, progress: &Progress) -> Value {
    let mut object = json!({
        "number": node.number.0,
        "node": node.description.node.0,
        "address": node.description.clients,
        "zone": node.description.zone,
        "stores": node.description.stores,
        "state": word(node.state),
        "condition": Condition::of(node, progress.health.as_ref()).word(),
        "drained_seconds": node.drained_micros.div_ceil(1_000_000),
        "silent_seconds": node.silent_micros / 1_000_000,
        "replicas": node.replicas,
        "leaders": node.leaders,
        "memory_bytes": node.memory_bytes,
        "memory_bytes_max": node.description.memory_bytes_max.saturating_mul(node.description.stores.into()),
        "pending_replicas": node.pending_replicas,
        "pending_bytes": node.pending_bytes,
    });
    if let Some([increments, reads]) = progress.rates_of(node) {
        object["increments_per_second"] = json!(increments);
        object["reads_per_second"] = json!(reads);
    }
    object
}

fn write_csv(out: &mut impl Write, node: &NodeStatus, progress: &Progress) -> io::Result<()> {
    writeln!(
        out,
        "{},{},{},{},{},{},{},{},{},{},{},{}",
        node.number,
        csv_field(&printable(&node.description.clients)),
        csv_field(&printable(&node.description.zone)),
        word(node.state),
        node.drained_micros.div_ceil(1_000_000),
        node.replicas,
        node.leaders,
        node.memory_bytes,
        node.description.memory_bytes_max.saturating_mul(node.description.stores.into()),
        node.silent_micros / 1_000_000,
        node.pending_bytes,
        Condition::of(node, progress.health.as_ref()).word(),
    )
}

fn json_of_settings(settings: &ClusterSettings) -> Value {
    json!({
        "copies": settings.copies,
        "dead_after_seconds": settings.dead_after_micros / 1_000_000,
        "balance": settings.balance,
    })
}

/// Prints the settings of the cluster.
pub(crate) fn write_settings(
    out: &mut impl Write,
    format: Format,
    status: &ClusterStatus,
    quotas: &[Quota],
) -> io::Result<()> {
    let ClusterSettings { copies, dead_after_micros, balance } = status.settings;
    match format {
        Format::Text => {
            writeln!(out, "replication-factor  {copies}")?;
            writeln!(out, "dead-after          {}", short_time(dead_after_micros))?;
            writeln!(out, "balance             {}", if balance { "on" } else { "off" })?;
            if status.min_shards > 0 {
                writeln!(out, "min-shards          {}", status.min_shards)?;
            }
            quotas.iter().try_for_each(|quota| writeln!(out, "memory-quota        {}", quotas::argument(quota)))
        }
        Format::Json => {
            let mut object = json_of_settings(&status.settings);
            object["min_shards"] = status.min_shards.into();
            if !quotas.is_empty() {
                object["memory_quotas"] = quotas.iter().map(quotas::json_of).collect();
            }
            writeln!(out, "{object}")
        }
        Format::Csv => writeln!(out, "{copies},{},{balance}", dead_after_micros / 1_000_000),
    }
}

/// Prints what would split and move.
pub(crate) fn write_plan(out: &mut impl Write, format: Format, plan: &ClusterPlan) -> io::Result<()> {
    let ClusterPlan { replicas, bytes, busiest_bytes, problems, splits } = plan;
    match format {
        Format::Text => {
            if *splits > 0 {
                writeln!(out, "splits                    {splits}, each adds a shard and copies nothing")?;
            }
            if *replicas == 0 {
                writeln!(out, "nothing would move")?;
            } else {
                let bytes = HumanBytes(*bytes);
                let busiest = HumanBytes(*busiest_bytes);
                let rate = HumanBytes(CHECKPOINT_RATE_DEFAULT);
                let seconds = busiest_bytes.div_ceil(CHECKPOINT_RATE_DEFAULT);
                let time = short_time(seconds.saturating_mul(1_000_000));
                writeln!(out, "replicas that would move  {replicas}, {bytes}")?;
                writeln!(out, "busiest store             receives {busiest}: {time} at {rate}/s")?;
            }
            problems.iter().try_for_each(|problem| writeln!(out, "{}", printable(problem)))
        }

        Format::Json => {
            let replicas = json!(replicas);
            let bytes = json!(bytes);
            let busiest = json!(busiest_bytes);
            let object = json!({
                "replicas": replicas,
                "bytes": bytes,
                "busiest_store_bytes": busiest,
                "splits": splits,
                "problems": problems,
            });
            writeln!(out, "{object}")
        }

        Format::Csv => writeln!(out, "{replicas},{bytes},{busiest_bytes}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::cluster::NodeDescription;
    use dkc::types::ids::{NodeId, Revision};

    const MINUTE: u64 = 60_000_000;

    fn node(number: u32, state: NodeState) -> NodeStatus {
        let description = NodeDescription {
            node: NodeId(100 + u64::from(number)),
            stores: 2,
            zone: "a".into(),
            clients: format!("db{number}:7400"),
            memory_bytes_max: 1 << 30,
            ..NodeDescription::default()
        };
        let number = NodeNumber(number);
        NodeStatus { number, description, state, replicas: 20, leaders: 9, memory_bytes: 1 << 30, ..Default::default() }
    }

    fn status() -> ClusterStatus {
        let drained = NodeStatus { drained_micros: 12 * MINUTE - 1, ..node(2, NodeState::Active) };
        let silent = NodeStatus { silent_micros: 4 * MINUTE, leaders: 0, ..node(3, NodeState::Active) };
        let removed = NodeStatus { replicas: 0, leaders: 0, ..node(5, NodeState::Removed) };
        ClusterStatus {
            revision: Revision(7),
            settings: ClusterSettings { copies: 3, dead_after_micros: 10 * MINUTE, balance: true },
            nodes: vec![node(1, NodeState::Active), drained, silent, filling(39), removed],
            shards: 24,
            shards_lacking_copies: 24,
            shards_without_leader: 0,
            problems: vec!["shard 12 waits: no store has 1.2 GiB free\x1b[1m".into()],
            ..ClusterStatus::default()
        }
    }

    fn filling(tenths: u64) -> NodeStatus {
        let (pending_bytes, pending_replicas) = (tenths * (1 << 30) / 10, tenths.div_ceil(10) as u32);
        NodeStatus { pending_bytes, pending_replicas, ..node(4, NodeState::Active) }
    }

    /// Ten seconds after a first look, when more had to move.
    fn progress() -> Progress {
        let mut progress = Progress::default();
        let before = ClusterStatus { nodes: vec![filling(98)], ..ClusterStatus::default() };
        progress.note(Duration::from_secs(5), &before);
        progress.note(Duration::from_secs(15), &status());
        progress
    }

    fn printed(write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> String {
        let mut out = Vec::new();
        write(&mut out).expect("a Vec takes everything");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn nodes_are_a_table() {
        let text = printed(|out| super::write(out, Format::Text, &status(), &progress(), false));
        let expected = "\
node  address   zone  state                                replicas  leaders  memory  last seen
   1  db1:7400  a     active                                     20        9    50 %    now
   2  db2:7400  a     drained, 12 min left                       20        9    50 %    now
   3  db3:7400  a     UNREACHABLE, replaced in 6 min             20        0       -  4 min
   4  db4:7400  a     rebalancing, 3.90 GiB of 9.80 GiB left, 7 s        20        9    50 %    now
24 shards: 24 UNDER-REPLICATED
shard 12 waits: no store has 1.2 GiB free\\x1b[1m
";
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(words(&text), words(expected), "{text}");
        let lengths: Vec<usize> = text.lines().take(5).map(str::len).collect();
        assert!(lengths.iter().all(|length| *length == lengths[0]), "{text}");
        assert!(printed(|out| super::write(out, Format::Text, &status(), &progress(), true)).contains("removed"));
    }

    #[test]
    fn replicas_on_an_unreachable_node_are_not_reported_as_present() {
        let line = |state, silent_micros, replicas| {
            let nodes = vec![node(1, NodeState::Active), NodeStatus { silent_micros, replicas, ..node(2, state) }];
            let status = ClusterStatus { nodes, shards_lacking_copies: 0, ..status() };
            printed(|out| write_shards(out, &status, None))
        };
        assert_eq!(line(NodeState::Active, MINUTE, 20), "24 shards: 20 replicas UNREACHABLE\n");
        assert_eq!(line(NodeState::Leaving, MINUTE, 1), "24 shards: 1 replica UNREACHABLE\n");
        let complete = "24 shards, each with 3 replicas\n";
        assert_eq!(line(NodeState::Active, UNREACHABLE_MICROS, 20), complete);
        assert_eq!(line(NodeState::Active, MINUTE, 0), complete, "its replicas were replaced");
        assert_eq!(line(NodeState::Removed, MINUTE, 1), complete);
    }

    #[test]
    fn scripts_can_read_the_nodes() {
        let csv = printed(|out| super::write(out, Format::Csv, &status(), &Progress::default(), false));
        let lines: Vec<&str> = csv.lines().collect();
        assert_eq!(lines.len(), 4);
        assert_eq!(lines[1], "2,db2:7400,a,active,720,20,9,1073741824,2147483648,0,0,drained");
        assert_eq!(lines[2], "3,db3:7400,a,active,0,20,0,1073741824,2147483648,240,0,unreachable");
        let json = printed(|out| super::write(out, Format::Json, &status(), &Progress::default(), true));
        let parsed: Value = serde_json::from_str(&json).expect("JSON");
        assert_eq!(parsed["nodes"][4]["state"], "removed");
        assert_eq!(parsed["settings"], json!({"copies": 3, "dead_after_seconds": 600, "balance": true}));
        assert_eq!((&parsed["revision"], &parsed["shards_lacking_copies"]), (&json!(7), &json!(24)));
    }

    #[test]
    fn a_node_that_the_survey_misses_is_unreachable_before_the_controller_misses_it() {
        let status = ClusterStatus { nodes: vec![node(1, NodeState::Active)], ..status() };
        let expected = ["UNREACHABLE from here", ",unreachable\n", r#""condition":"unreachable""#];
        for is_silent in [false, true] {
            let silent = is_silent.then_some(status.nodes[0].description.node).into_iter().collect();
            let progress =
                Progress { health: Some(HealthReport { silent, ..HealthReport::default() }), ..Progress::default() };
            for (format, expected) in [Format::Text, Format::Csv, Format::Json].into_iter().zip(expected) {
                let text = printed(|out| super::write(out, format, &status, &progress, false));
                assert_eq!(text.contains(expected), is_silent, "{text}");
            }
        }
    }

    #[test]
    fn the_state_says_what_happens_next() {
        let state = |node: &NodeStatus| describe_state(node, &status(), &Progress::default());
        let silent = NodeStatus { number: NodeNumber(3), silent_micros: 10 * MINUTE, ..filling(39) };
        assert_eq!(state(&silent), "UNREACHABLE, being re-replicated, 3.90 GiB left");
        assert_eq!(state(&NodeStatus { pending_replicas: 0, ..silent.clone() }), "UNREACHABLE, repair waits");
        assert_eq!(state(&NodeStatus { replicas: 0, ..silent.clone() }), "UNREACHABLE");
        assert_eq!(state(&NodeStatus { drained_micros: MINUTE, ..silent }), "UNREACHABLE, drained, 60 s left");
        assert_eq!(state(&node(1, NodeState::Leaving)), "leaving");
        assert_eq!(state(&NodeStatus { state: NodeState::Leaving, ..filling(39) }), "leaving, 3.90 GiB left");
    }

    #[test]
    fn when_more_has_to_move_the_measurement_restarts() {
        let mut progress = progress();
        let look = |progress: &mut Progress, seconds, tenths| {
            let status = ClusterStatus { nodes: vec![filling(tenths)], ..ClusterStatus::default() };
            progress.note(Duration::from_secs(seconds), &status);
            progress.left(&status.nodes[0])
        };
        assert_eq!(look(&mut progress, 20, 80).as_deref(), Some("8.00 GiB left"));
        assert_eq!(look(&mut progress, 22, 79).as_deref(), Some("7.90 GiB left"), "too little for an estimate");
        assert_eq!(look(&mut progress, 24, 81).as_deref(), Some("8.10 GiB left"), "the same replicas have grown");
        assert_eq!(look(&mut progress, 30, 40).as_deref(), Some("4.00 GiB of 8.00 GiB left, 10 s"));
        assert_eq!(look(&mut progress, 32, 20).as_deref(), Some("2.00 GiB of 8.00 GiB left, 4 s"));
        assert_eq!(look(&mut progress, 40, 0), None);
    }

    #[test]
    fn times_are_short() {
        for (seconds, text) in
            [(0, "0 s"), (48, "48 s"), (119, "119 s"), (301, "6 min"), (7_200, "2 h"), (864_000, "10 d")]
        {
            assert_eq!(short_time(seconds * 1_000_000), text);
        }
    }

    #[test]
    fn a_plan_says_how_long_it_takes() {
        let problems = vec!["shard 3: no room".to_owned()];
        let plan = ClusterPlan { replicas: 12, bytes: 10 << 30, busiest_bytes: 5 << 30, problems, splits: 36 };
        let text = printed(|out| write_plan(out, Format::Text, &plan));
        assert!(text.contains("12, 10.00 GiB") && text.contains("5.00 GiB: 80 s at 64.00 MiB/s"), "{text}");
        assert!(text.starts_with("splits                    36,"), "{text}");
        assert!(text.ends_with("shard 3: no room\n"), "{text}");
        assert_eq!(printed(|out| write_plan(out, Format::Csv, &plan)), "12,10737418240,5368709120\n");
        assert_eq!(printed(|out| write_plan(out, Format::Text, &ClusterPlan::default())), "nothing would move\n");
    }

    #[test]
    fn a_repair_is_shown_only_if_it_is_under_way() {
        let leaving = NodeStatus { silent_micros: MINUTE, pending_replicas: 20, ..node(3, NodeState::Leaving) };
        let state = |change: fn(&mut ClusterStatus)| {
            let mut status = status();
            change(&mut status);
            describe_state(&leaving, &status, &Progress::default())
        };
        assert_eq!(state(|_| {}), "UNREACHABLE, being re-replicated, 0 B left");
        assert_eq!(state(|status| status.nodes[3].pending_replicas = 0), "UNREACHABLE, repair waits");
        assert_eq!(state(|status| status.nodes.truncate(3)), "UNREACHABLE, no node can replace it");
        assert_eq!(state(|status| status.shards_without_leader = 1), "UNREACHABLE, keep its data");
    }

    #[test]
    fn text_and_json_show_a_lost_node_before_the_controller_gives_it_up() {
        let status = ClusterStatus { shards_lacking_copies: 0, ..status() };
        let health = Some(HealthReport { shards_under_replicated: 20, ..HealthReport::default() });
        let progress = Progress { health, ..Progress::default() };
        let [text, json] = [Format::Text, Format::Json]
            .map(|format| printed(|out| super::write(out, format, &status, &progress, true)));
        let parsed: Value = serde_json::from_str(&json).expect("JSON");
        assert!(text.contains("24 shards: 20 UNDER-REPLICATED"), "{text}");
        assert_eq!(parsed["health"]["shards_under_replicated"], 20);
        for (node, condition) in ["active", "drained", "unreachable", "rebalancing", "removed"].into_iter().enumerate()
        {
            assert_eq!(parsed["nodes"][node]["condition"], condition);
        }
        assert_eq!((&parsed["nodes"][2]["state"], &parsed["shards_lacking_copies"]), (&json!("active"), &json!(0)));
    }
}
