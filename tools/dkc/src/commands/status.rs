//! Prints the status of all nodes of a cluster.

use super::open_nodes::OpenNodes;
use super::rotation::Rotation;
use super::status_shards;
use crate::args::Format;
use crate::output::csv_field;
use crate::output::health::HealthReport;
use crate::output::nodes::write_splits;
use crate::output::quotas;
use dkc::client::blocking::health::Severity;
use dkc::client::blocking::{NodeReport, QuotaReport, Survey};
use dkc::types::disk_io::DiskIo;
use dkc::types::ids::{NodeId, ShardId};
use dkc::types::plural::counted;
use dkc::types::status::{CheckpointStatus, ShardStatus, StoreStatus};
use dkc::types::warning::WarningKind;
use dkc::wire::client::Status;
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::time::Duration;

/// If there are more nodes, only those with a problem are listed.
const NODES_LISTED_MAX: usize = 12;

/// Explains shard 0 to people who look for keys in it.
const SHARD_0: &str = "shard 0 has no keys: it stores the cluster map and the sessions";

/// Prints the status of all nodes. Returns whether the cluster is healthy.
pub(crate) fn write(
    out: &mut impl Write,
    format: Format,
    cluster: &Survey,
    disk_io: &BTreeMap<NodeId, DiskIo>,
    quotas: &[QuotaReport],
    details: bool,
) -> io::Result<bool> {
    let nodes = &cluster.nodes;
    let health = HealthReport::of(cluster, quotas);

    match format {
        Format::Text => write_text(out, cluster, disk_io, quotas, &health, details)?,
        Format::Json => {
            let with_disk_io = |node: &NodeReport| {
                let mut json = json_of(node);
                if let Some(disk_io) = disk_io.get(&node.node) {
                    json["disk_io"] = disk_io.to_string().into();
                }
                json
            };
            let nodes: Value = nodes.iter().map(with_disk_io).collect();
            let splits_pending = cluster.status.as_ref().map(|status| status.splits_pending);
            let quotas: Value = quotas.iter().map(quotas::json_of_use).collect();
            let json = json!({ "health": health, "nodes": nodes, "quotas": quotas, "splits_pending": splits_pending });
            writeln!(out, "{json}")?;
        }
        Format::Csv => statuses(nodes).try_for_each(|status| write_csv(out, status))?,
    }
    Ok(health.healthy)
}

/// The status of every node that answered.
fn statuses(nodes: &[NodeReport]) -> impl Iterator<Item = &Status> {
    nodes.iter().filter_map(|node| node.status.as_ref().ok())
}

/// Prints the status as text: first the cluster as a whole, then its nodes with their stores, then its shards.
fn write_text(
    out: &mut impl Write,
    cluster: &Survey,
    disk_io: &BTreeMap<NodeId, DiskIo>,
    quotas: &[QuotaReport],
    health: &HealthReport,
    details: bool,
) -> io::Result<()> {
    let nodes = &cluster.nodes[..];
    if let Some(status) = statuses(nodes).next() {
        writeln!(out, "cluster    {:032x}, map epoch {}", status.cluster_id.0, status.map_epoch)?;
    }
    writeln!(out, "health     {}", health.summary)?;
    if let Some(finding) = health.findings.first().filter(|finding| !health.healthy && !finding.remedy.is_empty()) {
        writeln!(out, "to do      {} {}", finding.text, finding.remedy)?;
    }
    OpenNodes::of(nodes).write(out)?;
    Rotation::of(nodes).write(out)?;
    let reachable = nodes.iter().filter(|node| node.status.is_ok());
    if let Some(text) = super::disk_io::describe(reachable.map(|node| (node.number, disk_io.get(&node.node).copied())))
    {
        writeln!(out, "disk I/O   {text}")?;
    }
    write_level(out, cluster)?;
    write_sessions(out, cluster)?;
    quotas::write_uses(out, quotas)?;
    cluster.status.iter().try_for_each(|status| write_splits(out, status))?;
    write_warnings(out, cluster, quotas, health)?;
    for finding in cluster.host_majorities().into_iter().chain(cluster.missing_zones()) {
        writeln!(out, "note: {} {}", finding.text, finding.remedy)?;
    }

    // In a large cluster, totals replace the nodes that have no problem.
    let lists_all = details || nodes.len() <= NODES_LISTED_MAX;
    if !lists_all {
        write_totals(out, nodes)?;
    }
    let running = cluster.reached_only_by_cluster();
    for report in nodes.iter().filter(|report| lists_all || has_problem(report)) {
        write_node(out, report, running.contains(&report.node))?;
        let stores = report.status.iter().flat_map(|status| &status.stores);
        if details || nodes.len() == 1 {
            stores.clone().try_for_each(|store| write_store(out, store))?;
        } else {
            stores.clone().try_for_each(|store| write_summary(out, store))?;
        }
    }

    if nodes.len() > 1 {
        status_shards::write(out, cluster, details)?;
    }
    writeln!(out, "\n{SHARD_0}")
}

/// Whether a node is unreachable, or has a store for which [`write_problems`] prints something.
fn has_problem(report: &NodeReport) -> bool {
    let is_troubled = |store: &StoreStatus| {
        store.disk_full || store.log_in_memory || store.is_log_stalled() || !store.checkpoints.last_failure.is_empty()
    };
    report.status.as_ref().ok().is_none_or(|status| status.stores.iter().any(is_troubled))
}

/// Prints the nodes of a large cluster in a few lines.
fn write_totals(out: &mut impl Write, nodes: &[NodeReport]) -> io::Result<()> {
    let mut versions = BTreeMap::<_, usize>::new();
    for status in statuses(nodes) {
        *versions.entry((printable(&status.server_version), status.level_newest)).or_default() += 1;
    }
    let reachable = statuses(nodes).count();
    let all = nodes.len();
    writeln!(out, "nodes      {reachable} of {all} reachable; `dkc node list` and --details list them all")?;
    for ((version, level), count) in versions {
        writeln!(out, "           {count} with version {version} (format level {level})")?;
    }
    let stores = || statuses(nodes).flat_map(|status| &status.stores);
    let sum = |of: fn(&StoreStatus) -> u64| stores().map(of).fold(0, u64::saturating_add);
    let memory = sum(|store| store.memory_bytes);
    let most = sum(|store| store.memory_bytes_max);
    let percent =
        |store: &StoreStatus| u128::from(store.memory_bytes) * 100 / u128::from(store.memory_bytes_max.max(1));
    writeln!(
        out,
        "stores     {}, {}, {} of {}; the fullest uses {} %",
        stores().count(),
        counted(HumanCount(sum(|store| store.connections.into())), "connection"),
        HumanBytes(memory),
        HumanBytes(most),
        stores().map(percent).max().unwrap_or(0)
    )
}

/// Prints a reminder to finish an upgrade, if a node supports a higher format level than the cluster has.
fn write_level(out: &mut impl Write, cluster: &Survey) -> io::Result<()> {
    let Some((level, newest)) = cluster.unfinished_upgrade() else { return Ok(()) };
    let is_older = |node: &&NodeReport| node.status.as_ref().is_ok_and(|status| status.level_newest < newest);
    let older: Vec<String> =
        cluster.nodes.iter().filter(is_older).map(|node| format!("node {}", node.number)).collect();
    let next = match older.is_empty() {
        true => "once all nodes run the new version,".to_owned(),
        false => format!("upgrade {}, then", older.join(", ")),
    };
    writeln!(out, "UPGRADE NOT FINISHED: format level {level} of {newest}; {next} run: dkc cluster finalize")
}

/// Prints the warnings of all stores. In a small cluster each node has its own lines. In a large one, equal warnings of
/// several nodes are one line. The lines of `quotas` replace the warnings about them.
fn write_warnings(
    out: &mut impl Write,
    cluster: &Survey,
    quotas: &[QuotaReport],
    health: &HealthReport,
) -> io::Result<()> {
    let nodes = &cluster.nodes;
    let shows_full_quota = quotas.iter().any(|report| report.usage.is_almost_reached());
    for group in nodes.chunks(if nodes.len() <= NODES_LISTED_MAX { 1 } else { nodes.len() }) {
        let mut warned = BTreeMap::<_, BTreeSet<_>>::new();
        for node in group {
            for warning in node.status.iter().flat_map(|status| &status.stores).flat_map(|store| &store.warnings) {
                let is_shown_as_quota = warning.kind == WarningKind::MemoryQuota && shows_full_quota;
                if !is_shown_as_quota && !health.superseded.contains(&warning.text) {
                    warned.entry((printable(&warning.text), warning.kind)).or_default().insert(node.number);
                }
            }
        }
        for ((text, kind), numbers) in warned {
            let title = if cluster.severity_of(kind) == Severity::Notice { "note" } else { "WARNING" };
            let more = if numbers.len() > 1 { format!(" and {} more", numbers.len() - 1) } else { String::new() };
            writeln!(out, "{title} from node {}{more}: {text}", numbers.first().copied().unwrap_or_default())?;
        }
    }
    Ok(())
}

/// Prints how many sessions are open. The leader of the meta shard knows.
fn write_sessions(out: &mut impl Write, cluster: &Survey) -> io::Result<()> {
    let meta = cluster.shard_leaders().remove(&ShardId::META).flatten();
    let Some((_, meta)) = meta else { return Ok(()) };
    let open = HumanCount(meta.sessions);
    let most = HumanCount(meta.sessions_max);
    if !meta.lacks_sessions_soon() {
        return writeln!(out, "sessions   {open} open, room for {most}");
    }
    let (state, refused) =
        if meta.sessions < meta.sessions_max { ("ALMOST USED UP", "soon ") } else { ("USED UP", "") };
    writeln!(
        out,
        "SESSIONS {state}: {open} of {most}; {refused}new clients are refused. Each client should open one session \
         and close it; `dkc session list` shows those with a name"
    )
}

/// The number is that of `dkc node list`. Refusals between nodes name the id.
fn write_node(out: &mut impl Write, report: &NodeReport, is_reached_by_cluster: bool) -> io::Result<()> {
    let NodeReport { number, node, address, status } = report;
    write!(out, "node {number:<5} at {}", printable(address))?;
    match status {
        Ok(status) => {
            let uptime = HumanDuration(Duration::from_micros(status.uptime_micros));
            let version = printable(&status.server_version);
            let level = status.level_newest;
            writeln!(out, ", version {version} (format level {level}), up for {uptime}, id {node}")
        }
        Err(error) => {
            let place = if is_reached_by_cluster { " from here" } else { "" };
            writeln!(out, " UNREACHABLE{place}, id {node}: {}", printable(&error.to_string()))
        }
    }
}

/// Prints one line per store, and further lines for its problems.
fn write_summary(out: &mut impl Write, store: &StoreStatus) -> io::Result<()> {
    let leads = store.shards.iter().filter(|shard| shard.role == "leader").count();
    let memory = HumanBytes(store.memory_bytes);
    let most = HumanBytes(store.memory_bytes_max);
    let number = store.store;
    let shards = counted(store.shards.len(), "shard");
    let connections = counted(HumanCount(store.connections.into()), "connection");
    writeln!(out, "  store {number}: leads {leads} of {shards}, {connections}, {memory} of {most}")?;
    write_problems(out, store)
}

fn write_problems(out: &mut impl Write, store: &StoreStatus) -> io::Result<()> {
    if store.disk_full {
        writeln!(out, "  DISK FULL: new keys may be refused, and all increments once the last log segment is full")?;
    }
    if store.log_in_memory {
        writeln!(out, "  LOG IN MEMORY (tmpfs): a reboot loses everything; put the data directory on a disk")?;
    }
    if store.is_log_stalled() {
        let seconds = store.log_waits_micros / 1_000_000;
        writeln!(out, "  DISK STALLED: a log write has been pending for {seconds} s")?;
    }
    if !store.checkpoints.last_failure.is_empty() {
        let why = printable(&store.checkpoints.last_failure);
        writeln!(out, "  CHECKPOINT FAILED, will retry: {why}")?;
    }
    Ok(())
}

/// Prints all details of a store: its problems, log, memory and checkpoints, and a table of its replicas.
fn write_store(out: &mut impl Write, store: &StoreStatus) -> io::Result<()> {
    let writes = if store.direct_io { "direct I/O" } else { "through the page cache" };
    let behind = store.log_bytes.saturating_sub(store.log_durable_bytes);
    writeln!(out)?;
    writeln!(out, "store {}, {}", store.store, counted(HumanCount(store.connections.into()), "connection"))?;
    write_problems(out, store)?;

    writeln!(
        out,
        "  log      {} written, {} of them not yet durable, {writes}",
        HumanBytes(store.log_bytes),
        HumanBytes(behind)
    )?;
    writeln!(
        out,
        "  segments {} files, {}, writing number {}",
        store.segments,
        HumanBytes(store.segment_bytes),
        store.segment
    )?;
    writeln!(out, "  memory   {} of {}", HumanBytes(store.memory_bytes), HumanBytes(store.memory_bytes_max))?;
    write_checkpoints(out, &store.checkpoints)?;

    if !store.shards.is_empty() {
        writeln!(
            out,
            "  {:>5} {:<9} {:>6} {:>14} {:>14} {:>14} {:>14} {:>14} {:>11}",
            "shard", "role", "term", "last", "committed", "applied", "checkpoint", "keys", "memory"
        )?;
    }
    store.shards.iter().try_for_each(|shard| write_shard(out, shard))
}

fn write_checkpoints(out: &mut impl Write, checkpoints: &CheckpointStatus) -> io::Result<()> {
    write!(out, "  ckpts    {} completed, {} failed", checkpoints.completed, checkpoints.failed)?;
    match checkpoints.running {
        Some(shard) => {
            writeln!(out, ", writing shard {shard}: {}", HumanBytes(checkpoints.running_bytes))?;
        }
        None => writeln!(out, ", {} reserved on disk", HumanBytes(checkpoints.reserve_bytes))?,
    }
    Ok(())
}

fn write_shard(out: &mut impl Write, shard: &ShardStatus) -> io::Result<()> {
    writeln!(
        out,
        "  {:>5} {:<9} {:>6} {:>14} {:>14} {:>14} {:>14} {:>14} {:>11}",
        shard.shard.0,
        printable(&shard.role),
        shard.term.0,
        HumanCount(shard.last_index.0).to_string(),
        HumanCount(shard.commit_index.0).to_string(),
        HumanCount(shard.applied_index.0).to_string(),
        HumanCount(shard.checkpoint_index.0).to_string(),
        HumanCount(shard.keys).to_string(),
        HumanBytes(shard.memory_bytes).to_string(),
    )
}

fn write_csv(out: &mut impl Write, status: &Status) -> io::Result<()> {
    for store in &status.stores {
        for shard in &store.shards {
            writeln!(
                out,
                "{},{},{},{},{},{},{},{},{},{},{}",
                status.node,
                store.store,
                shard.shard,
                csv_field(&printable(&shard.role)),
                shard.term,
                shard.last_index,
                shard.commit_index,
                shard.applied_index,
                shard.keys,
                shard.memory_bytes,
                shard.checkpoint_index,
            )?;
        }
    }
    Ok(())
}

fn json_of(report: &NodeReport) -> Value {
    let NodeReport { number, node, address, status } = report;
    json!({
        "number": number.0,
        "node": node.0,
        "address": address,
        "error": status.as_ref().err().map(ToString::to_string),
        "status": status.as_ref().ok(),
    })
}

/// Escapes text from a server, so that it cannot disturb the terminal.
pub(crate) fn printable(text: &str) -> String {
    crate::output::keys::escape(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::client::ClientError;
    use dkc::types::cluster::{ClusterStatus, NodeDescription, NodeStatus};
    use dkc::types::ids::{FormatLevel, Index, NodeId, NodeNumber, Term};
    use dkc::types::location::StoreLocation;
    use dkc::types::status::PeerStatus;
    use dkc::types::warning::Warning;

    /// Longer than a replica or a log write may take.
    const TOO_LATE_MICROS: u64 = 2_000_000;

    fn is_healthy(cluster: &Survey) -> bool {
        write(&mut Vec::new(), Format::Text, cluster, &BTreeMap::new(), &[], false).expect("a Vec takes everything")
    }

    fn printed(format: Format, cluster: &Survey) -> String {
        let mut out = Vec::new();
        write(&mut out, format, cluster, &BTreeMap::new(), &[], false).expect("a Vec takes everything");
        String::from_utf8(out).expect("text")
    }

    fn report(node: u64, shards: Vec<ShardStatus>) -> NodeReport {
        report_of(node, StoreStatus { shards, disk_full: true, ..StoreStatus::default() })
    }

    fn report_of(node: u64, store: StoreStatus) -> NodeReport {
        let version = "\x1b[1m".into();
        let status = Status { node: NodeId(node), stores: vec![store], server_version: version, ..Status::default() };
        let number = NodeNumber(node as u32);
        NodeReport { number, node: NodeId(node), address: format!("db{node}:7400"), status: Ok(status) }
    }

    #[test]
    fn open_nodes_fail_beside_secure_ones_and_with_users_behind_insecure() {
        use dkc::types::status::PortsStatus::{Insecure, Open, Secure};
        for (ports, has_users, is_problem, line) in [
            ([Open, Open], true, false, ""),
            ([Insecure, Insecure], false, false, "security   open, without a login: node"),
            ([Insecure, Insecure], true, true, "OPEN:"),
            ([Secure, Open], false, true, "OPEN:"),
            ([Secure, Secure], true, false, "security   TLS"),
        ] {
            let nodes = ports.map(|ports| report_of(0, StoreStatus { ports, has_users, ..StoreStatus::default() }));
            let (open, mut text) = (OpenNodes::of(&nodes), Vec::new());
            open.write(&mut text).expect("written");
            assert_eq!((open.is_problem(), text.is_empty()), (is_problem, line.is_empty()), "{ports:?}");
            assert!(text.starts_with(line.as_bytes()), "{ports:?}");
        }
    }

    #[test]
    fn a_log_in_memory_is_a_warning_but_no_failure() {
        let report = |log_in_memory| report_of(0, StoreStatus { log_in_memory, ..StoreStatus::default() });
        let [disk, memory] =
            [false, true].map(|in_memory| Survey { nodes: vec![report(in_memory)], shards: vec![], status: None });
        assert!(printed(Format::Text, &memory).contains("LOG IN MEMORY"));
        assert!(!printed(Format::Text, &disk).contains("LOG IN MEMORY"));
        assert!(is_healthy(&memory));
    }

    #[test]
    fn every_shard_is_a_csv_line_and_a_text_line() {
        let shard = ShardStatus { role: "leader".into(), keys: 12_345, ..ShardStatus::default() };
        let cluster = Survey { nodes: vec![report(0, vec![shard; 2])], shards: vec![ShardId(0)], status: None };
        assert_eq!(printed(Format::Csv, &cluster), "0,0,0,leader,0,0,0,0,12345,0,0\n".repeat(2));
        let text = printed(Format::Text, &cluster);
        assert_eq!(text.lines().filter(|line| line.contains("leader") && line.contains("12,345")).count(), 2);
        assert!(text.contains("12,345") && text.contains("DISK FULL") && !text.contains('\x1b'), "{text}");
        let parsed: Value = serde_json::from_str(&printed(Format::Json, &cluster)).expect("JSON");
        assert_eq!(parsed["nodes"][0]["status"]["stores"][0]["shards"][1]["keys"], json!(12_345));
    }

    #[test]
    fn an_unfinished_upgrade_is_reported() {
        let status = |level, level_newest| {
            let (shard, level, applied_index) = (ShardId::META, FormatLevel(level), Index(1));
            let meta = ShardStatus { shard, level, applied_index, ..ShardStatus::default() };
            let stores = vec![StoreStatus { shards: vec![meta], ..StoreStatus::default() }];
            let status = Ok(Status { stores, level_newest: FormatLevel(level_newest), ..Status::default() });
            let node = NodeReport { number: NodeNumber(1), node: NodeId(1), address: "db1:7400".into(), status };
            printed(Format::Text, &Survey { nodes: vec![node], shards: vec![], status: None })
        };
        assert!(status(0, 1).contains("UPGRADE NOT FINISHED"));
        assert!(!status(1, 1).contains("UPGRADE") && !status(0, 0).contains("UPGRADE"));
    }

    #[test]
    fn nodes_that_are_not_upgraded_are_named() {
        let node = |(node, level)| {
            let meta = ShardStatus { shard: ShardId::META, applied_index: Index(1), ..ShardStatus::default() };
            let mut report = report(node, vec![meta]);
            let status = report.status.as_mut().expect("it replies");
            (status.server_version, status.level_newest) = ("0.0.1".into(), FormatLevel(level));
            report
        };
        let text = printed(
            Format::Text,
            &Survey { nodes: [(1, 3), (2, 0), (3, 0)].map(node).into(), shards: vec![], status: None },
        );
        for expected in
            ["upgrade node 2, node 3, then", "db1:7400, version 0.0.1 (format level 3)", "0.0.1 (format level 0)"]
        {
            assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
        }
    }

    #[test]
    fn starting_nodes_is_advised_only_if_one_is_unreachable() {
        const ADVICE: &str = "there is no leader: start the unreachable nodes";
        let warnings = vec![Warning { kind: WarningKind::Leaderless, text: ADVICE.into() }];
        let nodes = vec![report_of(1, StoreStatus { warnings, ..StoreStatus::default() }), report(2, vec![])];
        let mut cluster = Survey { nodes, shards: vec![ShardId(1)], status: None };
        let text = printed(Format::Text, &cluster);
        assert!(text.contains("peer ports") && !text.contains("unreachable"), "{text}");
        assert!(printed(Format::Json, &cluster).contains(ADVICE) && !is_healthy(&cluster));

        cluster.nodes[1].status = Err(ClientError::Unreachable { reason: "refused".into() });
        assert!(printed(Format::Text, &cluster).contains(ADVICE));
    }

    #[test]
    fn a_warning_is_a_line_and_a_failure() {
        let warnings = vec![Warning { kind: WarningKind::MemoryFull, text: "memory is full".into() }];
        let cluster = Survey {
            nodes: vec![report_of(2, StoreStatus { warnings, ..Default::default() })],
            shards: vec![],
            status: None,
        };
        assert!(printed(Format::Text, &cluster).contains("WARNING from node 2: memory is full\n"));
        assert!(printed(Format::Json, &cluster).contains(r#"{"kind":"memory_full","text":"memory is full"}"#));
        assert!(!is_healthy(&cluster));
    }

    #[test]
    fn the_status_warns_before_sessions_run_out() {
        let status = |sessions, sessions_max| {
            let (shard, role) = (ShardId::META, "leader".into());
            let meta = ShardStatus { shard, role, sessions, sessions_max, ..ShardStatus::default() };
            printed(Format::Text, &Survey { nodes: vec![report(1, vec![meta])], shards: vec![], status: None })
        };
        assert!(status(6_999, 8_000).contains("6,999 open, room for 8,000"));
        assert!(status(7_000, 8_000).contains("SESSIONS ALMOST USED UP: 7,000 of 8,000"));
    }

    #[test]
    fn a_cluster_shows_who_leads_and_who_is_missing() {
        let peer = |node, matched, silent_micros| PeerStatus {
            place: StoreLocation { node: NodeId(node), ..StoreLocation::default() },
            matched_index: Index(matched),
            silent_micros,
            ..PeerStatus::default()
        };
        let leads = |shard, term, peers| ShardStatus {
            shard: ShardId(shard),
            role: "leader".into(),
            term: Term(term),
            last_index: Index(1_009),
            peers,
            ..ShardStatus::default()
        };
        let follows = |shard| ShardStatus { shard: ShardId(shard), role: "follower".into(), ..ShardStatus::default() };
        let silent = NodeReport {
            number: NodeNumber(3),
            node: NodeId(3),
            address: "db3:7400".into(),
            status: Err(ClientError::Unreachable { reason: "refused".into() }),
        };
        let peers = vec![peer(2, 9, 0), peer(3, 5, 7_000_000)];
        let nodes = vec![
            report(1, vec![leads(1, 5, peers), leads(2, 3, vec![]), follows(3)]),
            report(2, vec![follows(1), leads(2, 4, vec![peer(1, 1_009, 0)]), follows(3)]),
            silent,
        ];
        let cluster = Survey { nodes, shards: (1..=4).map(ShardId).collect(), status: None };
        let text = printed(Format::Text, &cluster);
        for expected in [
            "node 3     at db3:7400 UNREACHABLE",
            "node 1     at db1:7400, version",
            "shard 0 has no keys",
            "db2:7400 1,000 behind, db3:7400 UNREACHABLE for 7 s",
            "db1:7400 up to date",
            "3              NO LEADER",
            "4              NO LEADER",
            "store 0: leads 2 of 3 shards",
        ] {
            assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
        }
        let parsed: Value = serde_json::from_str(&printed(Format::Json, &cluster)).expect("JSON");
        assert!(parsed["nodes"][2]["error"].is_string() && parsed["nodes"][2]["status"].is_null());
        let counts = ["nodes_unreachable", "shards_without_leader", "shards_under_replicated"];
        assert_eq!(counts.map(|name| parsed["health"][name].as_u64()), [1, 3, 1].map(Some));
    }

    #[test]
    fn a_large_cluster_shows_only_what_has_a_problem() {
        let node = |node: u64| {
            let leads = |shard| ShardStatus { shard: ShardId(shard), role: "leader".into(), ..ShardStatus::default() };
            let shards = vec![leads(2 * node as u32 - 2), leads(2 * node as u32 - 1)];
            let warnings = vec![Warning { kind: WarningKind::MemoryFull, text: "memory is full".into() }];
            report_of(node, StoreStatus { shards, warnings, ..StoreStatus::default() })
        };
        let status = Some(ClusterStatus { shards: 200, splits_pending: 185, ..ClusterStatus::default() });
        let mut cluster =
            Survey { nodes: (1..=100).map(node).collect(), shards: (1..200).map(ShardId).collect(), status };
        assert!(printed(Format::Text, &cluster).contains("200 shards with 0 keys, all with a leader"));
        cluster.nodes[41].status = Err(ClientError::Unreachable { reason: "refused".into() });
        let text = printed(Format::Text, &cluster);
        assert!(text.lines().count() <= 17, "{text}");
        for expected in [
            "99 of 100 reachable",
            "node 42    at db42:7400 UNREACHABLE",
            "WARNING from node 1 and 98 more: memory is full",
            "83              NO LEADER",
            "2 of 200 shards lack",
            "185 more splits",
        ] {
            assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
        }
    }

    #[test]
    fn scripts_notice_what_is_in_trouble() {
        let store = |peer: PeerStatus| {
            let leads = ShardStatus { role: "leader".into(), peers: vec![peer], ..ShardStatus::default() };
            StoreStatus { shards: vec![leads], ..StoreStatus::default() }
        };
        let is_healthy = |store: StoreStatus, shards: u32| {
            is_healthy(&Survey {
                nodes: vec![report_of(1, store)],
                shards: (0..shards).map(ShardId).collect(),
                status: None,
            })
        };
        let healthy = store(PeerStatus::default());
        assert!(is_healthy(healthy.clone(), 1));
        assert!(!is_healthy(healthy.clone(), 2), "nobody leads shard 1");
        assert!(!is_healthy(store(PeerStatus { silent_micros: TOO_LATE_MICROS, ..PeerStatus::default() }), 1));
        assert!(!is_healthy(store(PeerStatus { is_lost: true, ..PeerStatus::default() }), 1));
        assert!(!is_healthy(StoreStatus { disk_full: true, ..healthy.clone() }, 1));
        assert!(!is_healthy(StoreStatus { log_waits_micros: TOO_LATE_MICROS, ..healthy }, 1));
    }

    #[test]
    fn a_zone_with_a_majority_is_a_note_unless_a_better_placement_exists() {
        for (zones, factor, is_note) in
            [("aab", 3, true), ("aabb", 3, true), ("aabc", 3, false), ("aaabc", 5, true), ("aaabbc", 5, false)]
        {
            let node = |zone: char| NodeStatus {
                description: NodeDescription { zone: zone.into(), ..NodeDescription::default() },
                ..NodeStatus::default()
            };
            let mut status = ClusterStatus { nodes: zones.chars().map(node).collect(), ..ClusterStatus::default() };
            status.settings.copies = factor;
            let warnings = vec![Warning { kind: WarningKind::Zones, text: "zone a".into() }];
            let nodes = vec![report_of(1, StoreStatus { warnings, ..StoreStatus::default() })];
            let cluster = Survey { nodes, shards: vec![], status: Some(status) };
            let in_text = printed(Format::Text, &cluster).contains("note from node 1: zone a");
            let in_json = printed(Format::Json, &cluster).contains(r#""healthy":true"#);
            assert_eq!([is_healthy(&cluster), in_text, in_json], [is_note; 3], "{zones}");
        }
    }

    /// The client reaches only node 1 of three. That leads shard 0, follows node 2 in shard 1, and has no further shard.
    fn through_tunnel(shards: u32, change: fn(&mut ClusterStatus, &mut PeerStatus)) -> Survey {
        let heard = |node| NodeStatus {
            description: NodeDescription { node: NodeId(node), ..NodeDescription::default() },
            ..NodeStatus::default()
        };
        let second = StoreLocation { node: NodeId(2), ..StoreLocation::default() };
        let mut status = ClusterStatus { nodes: (1..=3).map(heard).collect(), ..ClusterStatus::default() };
        let mut peer = PeerStatus { place: second, ..PeerStatus::default() };
        change(&mut status, &mut peer);

        let leads = ShardStatus { role: "leader".into(), peers: vec![peer], ..ShardStatus::default() };
        let follows = ShardStatus { shard: ShardId(1), leader: Some(second), ..ShardStatus::default() };
        let first = report_of(1, StoreStatus { shards: vec![leads, follows], ..StoreStatus::default() });
        let hidden = |node| NodeReport {
            status: Err(ClientError::Unreachable { reason: "refused".into() }),
            ..report(node, vec![])
        };
        Survey {
            nodes: vec![first, hidden(2), hidden(3)],
            shards: (1..shards).map(ShardId).collect(),
            status: Some(status),
        }
    }

    #[test]
    fn nodes_behind_a_tunnel_are_no_outage() {
        for shards in [3, 100] {
            let cluster = through_tunnel(shards, |_, _| {});
            let text = printed(Format::Text, &cluster);
            assert!(text.contains(&format!("All {shards} shards have a leader")), "{text}");
            let warning = "Nodes 2 and 3 cannot be reached from here; the cluster has recently reached them.";
            assert!(text.contains(warning), "{text}");
            assert!(!["salvage", "NO LEADER", "lack"].iter().any(|alarm| text.contains(alarm)), "{text}");

            // The fields for scripts are about what this client has seen.
            let health = HealthReport::of(&cluster, &[]);
            assert_eq!((health.healthy, health.nodes_unreachable), (false, 2));
            assert_eq!(health.shards_without_leader, shards as usize - 1);
        }
    }

    #[test]
    fn a_tunnel_hides_no_outage() {
        let missed_by_controller = through_tunnel(3, |status, _| status.nodes[1].silent_micros = u64::MAX);
        let missed_by_leader = through_tunnel(3, |_, peer| peer.silent_micros = TOO_LATE_MICROS);
        for cluster in [missed_by_controller, missed_by_leader] {
            let json = printed(Format::Json, &cluster);
            assert!(json.contains("1 of 3 shards has no leader") && json.contains("Node 2 is unreachable"), "{json}");
        }

        let text = printed(Format::Text, &through_tunnel(3, |status, _| status.shards_without_leader = 1));
        assert!(text.contains("1 of 3 shards has no leader") && !text.contains("salvage"), "{text}");

        let without_controller = Survey { status: None, ..through_tunnel(3, |_, _| {}) };
        assert!(printed(Format::Text, &without_controller).contains("2 of 3 shards have no leader"));
    }

    #[test]
    fn the_list_of_nodes_shows_a_quarantine() {
        let warnings = vec![Warning { kind: WarningKind::ReplicaMismatch, text: "its replica differs".into() }];
        let nodes = vec![report_of(2, StoreStatus { warnings, ..StoreStatus::default() })];
        let mut progress = crate::output::nodes::Progress::default();
        progress.health = Some(HealthReport::of(&Survey { nodes, shards: vec![], status: None }, &[]));

        let mut out = Vec::new();
        crate::output::nodes::write(&mut out, Format::Text, &ClusterStatus::default(), &progress, false)
            .expect("written");
        assert!(out.ends_with(b"WARNING: Node 2: its replica differs\n"));
    }
}
