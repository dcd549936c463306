//! `dkc node`, `dkc cluster set` and `dkc cluster plan`: operators change the cluster.

pub(crate) mod majority;
pub(crate) mod node_list;
pub(crate) mod restores;

use crate::args::{Format, KeyArgs, NodeCommand, PlanArgs, SettingArgs, Switch, UsageError};
use crate::commands::quotas;
use crate::commands::status::printable;
use crate::connect::operator_key;
use crate::interrupt::{self, Interrupt};
use crate::output::csv_field;
use crate::output::nodes::{self, Progress, name_of, short_time};
use crate::{EXIT_OTHER, endpoints, warn};
use anyhow::{Context, anyhow, bail, ensure};
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::cluster::{ClusterChange, ClusterStatus, NodeState, NodeStatus, SettingsChange};
use dkc::types::ids::NodeNumber;
use dkc::types::operator::{OperatorKey, PlannedNode};
use serde_json::json;
use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// Pause between two looks at the cluster.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two looks at a node whose leaders move. That takes a fraction of a second.
const DRAIN_LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// While replicas move, the progress is printed whenever one has arrived, and at least this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Runs `dkc node`. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn run_node(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    command: &NodeCommand,
) -> anyhow::Result<u8> {
    match command {
        NodeCommand::List { all } => return node_list::list(client, out, format, *all),

        NodeCommand::Drain { node, time, key, .. } => {
            let key = operator_key(client.options(), key)?;
            let node = look_up(client, node)?;
            // A time of zero ends the drain.
            let micros = time.map_or(0, |time| time.as_micros() as u64);
            change(client, key, ClusterChange::Drain { node: node.number, micros })?;
            if micros > 0 {
                await_leaders(client, &node)?;
            }

            let name = name_of(&node);
            let (state, text) = match micros {
                0 => (nodes::word(node.state), format!("{name} is no longer drained")),
                _ => ("drained", format!("{name} is drained for {}", short_time(micros))),
            };
            write_changed(out, format, &node, state, &text)?;
        }

        NodeCommand::Decommission { node, no_wait, key } => {
            let key = operator_key(client.options(), key)?;
            let status = client.cluster_status()?;
            let node = find(&status, node)?.clone();
            change(client, key, ClusterChange::Decommission(node.number))?;
            if !no_wait {
                return watch_leaving(client, out, format, &node);
            }
            let text = format!("{} is leaving; `dkc node list` shows the progress", name_of(&node));
            write_changed(out, format, &node, "leaving", &text)?;
            out.flush()?;
            endpoints::print_without(&status, node.number);
        }

        NodeCommand::Cancel { node, key } => {
            let key = operator_key(client.options(), key)?;
            let node = look_up(client, node)?;
            change(client, key, ClusterChange::Recommission(node.number))?;
            let text = format!("{} stays in the cluster; what has moved does not move back by itself", name_of(&node));
            write_changed(out, format, &node, "active", &text)?;
        }
    }
    Ok(0)
}

/// Changes settings of the cluster, and prints all of them.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn set(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    new: &SettingArgs,
    key: &KeyArgs,
) -> anyhow::Result<()> {
    let key = operator_key(client.options(), key)?;
    let mut status = client.cluster_status()?;
    if new.replication_factor == Some(1) && status.settings.copies > 1 {
        confirm_single_replicas()?;
    }

    // Quotas come first, so that a refused quota changes no other setting.
    let quotas = quotas::set(client, &new.memory_quotas, &status)?;
    match configure(client, key, new, &mut status) {
        Err(error) if !new.memory_quotas.is_empty() => return Err(error.context("only the memory quotas were set")),
        result => result?,
    }
    Ok(nodes::write_settings(out, format, &status, &quotas)?)
}

/// Changes the settings other than quotas, in the cluster and in `status`.
fn configure(
    client: &mut Client,
    key: OperatorKey,
    new: &SettingArgs,
    status: &mut ClusterStatus,
) -> anyhow::Result<()> {
    let wanted = SettingsChange {
        copies: new.replication_factor,
        dead_after_micros: new.dead_after.map(|time| time.as_micros() as u64),
        balance: new.balance.map(|balance| balance == Switch::On),
    };
    if wanted != SettingsChange::default() {
        change(client, key, ClusterChange::ChangeSettings(wanted))?;
        status.settings = wanted.applied_to(status.settings);
    }

    // Splits cannot be undone, so they come last: a refused command starts none.
    if let Some(shards) = new.min_shards {
        change(client, key, ClusterChange::SetMinShards(shards))?;
        status.min_shards = shards;
    }
    Ok(())
}

/// Warns before all redundancy is dropped. On a terminal the operator has to agree; a script is not asked.
fn confirm_single_replicas() -> anyhow::Result<()> {
    warn(
        "a replication factor of 1 drops all redundancy: a stopped node stops its shards, and a lost disk loses their \
         counts",
    );
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(());
    }
    warn("type yes to continue");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    ensure!(answer.trim() == "yes", "nothing was changed");
    Ok(())
}

/// Waits until a drained node leads no shard, for the client's timeout at most.
fn await_leaders(client: &mut Client, node: &NodeStatus) -> anyhow::Result<()> {
    let name = name_of(node);
    let deadline = Instant::now() + client.timeout();
    let not_yet = || format!("{name} is drained, but not yet safe to stop; run this command again");
    loop {
        let status = client.cluster_status().with_context(not_yet)?;
        let now = status.nodes.iter().find(|one| one.number == node.number).filter(|now| now.drained_micros > 0);
        let now =
            now.with_context(|| format!("the drain of {name} has ended before its leaders moved; do not stop it"))?;
        let Some(why) = unfinished_drain(&status, now) else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(anyhow!(why).context(not_yet()));
        }
        client.wait_readable(&[], Some(Instant::now() + DRAIN_LOOK_INTERVAL));
    }
}

/// Why a drained node must not be stopped yet. A new controller has no reports at first, so the node may lead any shard
/// whose leader is not known.
fn unfinished_drain(status: &ClusterStatus, node: &NodeStatus) -> Option<String> {
    match (node.leaders, status.shards_without_leader) {
        (0, 0) => None,
        (0, shards) => Some(format!("{shards} of {} shards have no leader", status.shards)),
        (shards, _) => Some(format!("it still leads {shards} of {} shards", status.shards)),
    }
}

/// Prints what would move if nodes left or joined. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn plan(client: &mut Client, out: &mut impl Write, format: Format, args: &PlanArgs) -> anyhow::Result<u8> {
    let status = client.cluster_status()?;
    let leaving = args.without.iter().map(|name| find(&status, name).map(|node| node.number));
    let leaving: Vec<NodeNumber> = leaving.collect::<Result<_, _>>()?;
    let stores = usual_stores(&status);
    let joining: Vec<PlannedNode> = args
        .joining
        .iter()
        .flat_map(|new| {
            let memory_bytes_max = new.memory_bytes / u64::from(stores);
            std::iter::repeat_n(PlannedNode { stores, memory_bytes_max }, new.count)
        })
        .collect();
    let plan = client.plan_cluster(&leaving, &joining)?;
    nodes::write_plan(out, format, &plan)?;
    if plan.replicas > 0 {
        out.flush()?;
        quotas::warn_of_moves(client);
    }
    Ok(if plan.problems.is_empty() { 0 } else { EXIT_OTHER })
}

/// Shows how the replicas of a node leave it, until it is removed. Returns the exit code.
fn watch_leaving(client: &mut Client, out: &mut impl Write, format: Format, node: &NodeStatus) -> anyhow::Result<u8> {
    let started = Instant::now();
    let interrupt = Interrupt::listen()?;
    interrupt.stop_calls(client);
    let name = name_of(node);
    let mut progress = Progress::default();
    let mut problems = BTreeSet::new();
    // The replicas that were left when the progress was last printed, and when that was.
    let mut printed: Option<(u32, Duration)> = None;

    loop {
        match client.cluster_status() {
            Ok(status) => {
                progress.note(started.elapsed(), &status);
                let now = status.nodes.iter().find(|one| one.number == node.number);
                let now = now.with_context(|| format!("{name} is no longer in the list of nodes"))?;
                match now.state {
                    NodeState::Removed => {
                        write_changed(out, format, node, "removed", &format!("{name} was removed from the cluster"))?;
                        out.flush()?;
                        endpoints::print_without(&status, node.number);
                        return Ok(0);
                    }
                    NodeState::Active => bail!("{name} stays in the cluster: the decommission was cancelled"),
                    NodeState::Leaving => {}
                }

                let is_news = printed.is_none_or(|(replicas, at)| {
                    replicas != now.replicas || at + PROGRESS_INTERVAL <= started.elapsed()
                });
                if is_news {
                    printed = Some((now.replicas, started.elapsed()));
                    warn(&progress.describe_leaving(now));
                }

                // Each problem once: it may be the reason why nothing moves.
                for problem in status.problems {
                    if !problems.contains(&problem) {
                        warn(&printable(&problem));
                        problems.insert(problem);
                    }
                }
            }
            Err(_) if interrupt.signal().is_some() => {}
            Err(error) if is_transient(&error) => warn(&error.to_string()),
            Err(error) => return Err(error.into()),
        }

        if let Some(signal) = pause(client, &interrupt) {
            let number = node.number;
            warn(&format!("{name} continues to leave the cluster; `dkc node cancel {number}` cancels that"));
            return Ok(interrupt::exit_code(signal));
        }
    }
}

/// Waits until the next look. Returns the signal, if one has come.
fn pause(client: &mut Client, interrupt: &Interrupt) -> Option<i32> {
    if interrupt.signal().is_none() {
        client.wait_readable(&[interrupt.as_file()], Some(Instant::now() + LOOK_INTERVAL));
    }
    interrupt.signal()
}

/// Whether the next look may succeed.
pub(crate) fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { code, .. } => code.is_transient(),
        _ => error.is_outage(),
    }
}

fn change(client: &mut Client, key: OperatorKey, change: ClusterChange) -> anyhow::Result<()> {
    client.change_cluster(key, change).map(drop).map_err(explain_doubt)
}

/// Adds what to do to the error of a change, if its outcome is unknown.
pub(super) fn explain_doubt(error: ClientError) -> anyhow::Error {
    if !error.may_be_done() {
        return error.into();
    }
    anyhow::Error::from(error)
        .context("the cluster may have been changed or not; run the command again, which does no harm")
}

/// Prints what a change has done to a node.
fn write_changed(out: &mut impl Write, format: Format, node: &NodeStatus, state: &str, text: &str) -> io::Result<()> {
    let address = &node.description.clients;
    match format {
        Format::Text => writeln!(out, "{text}"),
        Format::Json => writeln!(out, "{}", json!({"number": node.number.0, "address": address, "state": state})),
        Format::Csv => writeln!(out, "{},{},{state}", node.number, csv_field(&printable(address))),
    }
}

fn look_up(client: &mut Client, name: &str) -> anyhow::Result<NodeStatus> {
    Ok(find(&client.cluster_status()?, name)?.clone())
}

/// Finds a node by its number or its address. The host is enough if no other node runs there.
fn find<'a>(status: &'a ClusterStatus, name: &str) -> Result<&'a NodeStatus, UsageError> {
    if let Ok(number) = name.parse() {
        let node = status.nodes.iter().find(|node| node.number == NodeNumber(number));
        return node.ok_or_else(|| UsageError(format!("there is no node {name}; `dkc node list` shows the numbers")));
    }
    let is_named = |node: &&NodeStatus| {
        let first = &node.description.clients;
        node.state != NodeState::Removed
            && (first.rsplit_once(':').is_some_and(|(host, _)| host == name)
                || node.description.client_addresses().any(|store| store.address == name))
    };
    let mut named = status.nodes.iter().filter(is_named);
    match (named.next(), named.next()) {
        (Some(node), None) => Ok(node),
        (None, _) => Err(UsageError(format!("no node has the address {name}; `dkc node list` shows all nodes"))),
        (Some(_), Some(_)) => {
            Err(UsageError(format!("several nodes run at {name}; give the port, or the number from `dkc node list`")))
        }
    }
}

/// The number of stores that most nodes have.
fn usual_stores(status: &ClusterStatus) -> u16 {
    let present = status.nodes.iter().filter(|node| node.state != NodeState::Removed);
    let mut stores: Vec<u16> = present.map(|node| node.description.stores.max(1)).collect();
    stores.sort_unstable();
    stores.chunk_by(|a, b| a == b).max_by_key(|equal| equal.len()).map_or(1, |equal| equal[0])
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::cluster::NodeDescription;

    fn status(nodes: &[(&str, u16, NodeState)]) -> ClusterStatus {
        let node = |(number, &(address, stores, state)): (u32, &(&str, u16, NodeState))| NodeStatus {
            number: NodeNumber(number),
            description: NodeDescription { clients: address.into(), stores, ..NodeDescription::default() },
            state,
            ..NodeStatus::default()
        };
        ClusterStatus { nodes: (1..).zip(nodes).map(node).collect(), ..ClusterStatus::default() }
    }

    #[test]
    fn nodes_are_found_by_number_or_address() {
        let status = status(&[
            ("db1:7400", 2, NodeState::Removed),
            ("db1:7400", 2, NodeState::Active),
            ("db2:7400", 2, NodeState::Leaving),
            ("db2:7500", 2, NodeState::Active),
            ("[::1]:7400", 1, NodeState::Active),
        ]);
        let found = |name| find(&status, name).map(|node| node.number.0).ok();
        assert_eq!([found("1"), found("5"), found("6"), found("0")], [Some(1), Some(5), None, None]);
        assert_eq!([found("db1"), found("db1:7400"), found("db1:7401")], [Some(2), Some(2), Some(2)]);
        assert_eq!([found("db2:7400"), found("db2:7501"), found("[::1]")], [Some(3), Some(4), Some(5)]);
        assert_eq!([found("db3"), found("db1:7402"), found("")], [None, None, None]);
        assert!(find(&status, "db2").is_err_and(|error| error.0.contains("several nodes")));
    }

    #[test]
    fn a_drain_is_finished_when_other_nodes_are_known_to_lead_all_shards() {
        let unfinished = |leaders, shards_without_leader| {
            let status = ClusterStatus { shards: 13, shards_without_leader, ..ClusterStatus::default() };
            unfinished_drain(&status, &NodeStatus { leaders, ..NodeStatus::default() })
        };
        assert_eq!(unfinished(0, 0), None);
        assert_eq!(unfinished(8, 0).as_deref(), Some("it still leads 8 of 13 shards"));
        assert_eq!(unfinished(0, 2).as_deref(), Some("2 of 13 shards have no leader"));
    }

    #[test]
    fn new_nodes_default_to_the_most_common_number_of_stores() {
        let active = NodeState::Active;
        assert_eq!(usual_stores(&status(&[("a:1", 2, active), ("b:1", 8, active), ("c:1", 8, active)])), 8);
        assert_eq!(usual_stores(&status(&[])), 1);
    }
}
