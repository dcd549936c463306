//! `dkc cluster`: commands for the cluster as a whole.

use crate::args::{Cluster, Format, UsageError};
use crate::commands::operator;
use crate::output::csv_field;
use crate::warn;
use dkc::client::blocking::{Client, Connection, NodeReport, survey_with};
use dkc::client::{AcceptTime, ClientError, Options};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{FormatLevel, NodeId};
use dkc::wire::client::{FinalizeReply, Readiness};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Pause before asking again whether all nodes are ready. They only have to write a small file, or to connect.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout for each node while names are looked up. A lost node takes all of it.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs `dkc cluster`. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn run(client: &mut Client, out: &mut impl Write, format: Format, command: &Cluster) -> anyhow::Result<u8> {
    match command {
        Cluster::Finalize { without } => finalize(client, out, format, &find_lost(client, without)?)?,
        Cluster::Set { settings, key } => operator::set(client, out, format, settings, key)?,
        Cluster::AcceptTime => client.control(AcceptTime)?,
        Cluster::Plan(plan) => return operator::plan(client, out, format, plan),
    }
    Ok(0)
}

/// The ids of the nodes with these names.
fn find_lost(client: &Client, names: &[String]) -> anyhow::Result<Vec<NodeId>> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let nodes = survey_with(&client.options().clone().timeout(client.timeout().min(LOOK_UP_TIMEOUT)))?.nodes;
    Ok(names.iter().map(|name| find(&nodes, name)).collect::<Result<_, _>>()?)
}

/// Finds a node by its number or its address. The host is enough if no other node runs there.
fn find(nodes: &[NodeReport], name: &str) -> Result<NodeId, UsageError> {
    let is_named = |node: &&NodeReport| {
        let host = node.address.rsplit_once(':').map(|(host, _)| host);
        node.number.to_string() == name || node.address == name || host == Some(name)
    };
    match nodes.iter().filter(is_named).collect::<Vec<_>>()[..] {
        [node] => Ok(node.node),
        _ => {
            Err(UsageError(format!("{name} does not name exactly one node; `dkc status` shows numbers and addresses")))
        }
    }
}

/// Raises the cluster's format level. Asks until all nodes are ready, or until it is clear that one cannot be. The
/// `lost` nodes are left out if they are silent.
fn finalize(client: &Client, out: &mut impl Write, format: Format, lost: &[NodeId]) -> anyhow::Result<()> {
    let deadline = Instant::now() + client.timeout();
    let mut was_reached = false;
    // Whether a request that failed may have raised the level.
    let mut is_in_doubt = false;

    loop {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let (reply, addresses) = match request_finalize(client.options(), lost, timeout, &mut was_reached) {
            // For example, an election was under way. The request may be repeated at any time.
            Err(error) if was_reached && is_transient(&error) && Instant::now() + POLL_INTERVAL < deadline => {
                is_in_doubt |= error.may_be_done();
                sleep(POLL_INTERVAL);
                continue;
            }
            Err(error) if is_in_doubt && !error.may_be_done() => {
                return Err(ClientError::InDoubt { reason: error.to_string(), last: error.code() }.into());
            }
            result => result?,
        };

        if reply.is_raised {
            write(out, format, &reply, &addresses)?;
            if let Some(names) = names_of(&reply, &addresses, Readiness::Silent) {
                warn(&format!(
                    "{names}: left out, and refused from now on unless upgraded; to replace a lost node: `dkc-server \
                     invite --replaces NODE`"
                ));
            }
            return Ok(());
        }

        // Waiting does not help a node that runs an older program.
        let is_hopeless = reply.nodes.iter().any(|node| node.readiness == Readiness::OlderProgram);
        if is_hopeless || Instant::now() + POLL_INTERVAL >= deadline {
            let mut reply = reply;
            reply.nodes.retain(|node| node.readiness != Readiness::Silent || !lost.contains(&node.node));
            let text = explain_refusal(&reply, &addresses);
            return Err(ClientError::Refused { code: ErrorCode::Unavailable, text }.into());
        }
        sleep(POLL_INTERVAL);
    }
}

/// Whether a request may succeed a little later.
fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } | ClientError::Unavailable { .. } | ClientError::InDoubt { .. } => true,
        ClientError::Refused { code, .. } => code.is_transient(),
        _ => false,
    }
}

/// Sends one request. Also returns the address of each node. Sets `was_reached` once a server has answered.
fn request_finalize(
    options: &Options,
    lost: &[NodeId],
    timeout: Duration,
    was_reached: &mut bool,
) -> Result<(FinalizeReply, BTreeMap<NodeId, String>), ClientError> {
    let mut connection = Connection::open(&options.clone().timeout(timeout.max(POLL_INTERVAL)))?;
    *was_reached = true;
    let mut addresses = BTreeMap::new();
    for store in &connection.welcome().stores {
        addresses.entry(store.node).or_insert_with(|| store.address.clone());
    }
    Ok((connection.finalize_without(lost)?, addresses))
}

fn write(
    out: &mut impl Write,
    format: Format,
    reply: &FinalizeReply,
    addresses: &BTreeMap<NodeId, String>,
) -> std::io::Result<()> {
    let address = |node: NodeId| addresses.get(&node).map_or("", String::as_str);
    match format {
        Format::Text => {
            let excluded = match first_release_with(reply.level) {
                Some(release) => format!("versions before {release}"),
                None => "versions that do not support this level".to_owned(),
            };
            writeln!(out, "the cluster has format level {}; {excluded} cannot start on its nodes", reply.level)
        }
        Format::Json => {
            let node = |node: NodeId| json!({ "node": node.0, "address": address(node) });
            let nodes: Value = reply.nodes.iter().map(|one| node(one.node)).collect();
            writeln!(out, "{}", json!({ "level": reply.level.0, "nodes": nodes }))
        }
        Format::Csv => {
            let mut nodes = reply.nodes.iter();
            nodes.try_for_each(|one| writeln!(out, "{},{},{}", one.node, csv_field(address(one.node)), reply.level))
        }
    }
}

/// The first release that supports a format level, if this program knows it.
fn first_release_with(level: FormatLevel) -> Option<&'static str> {
    Some(match level.0 {
        13 => "0.12.0",
        14 => "0.13.0",
        _ => return None,
    })
}

/// The addresses of the nodes in this state, if there are any.
fn names_of(reply: &FinalizeReply, addresses: &BTreeMap<NodeId, String>, readiness: Readiness) -> Option<String> {
    let nodes = reply.nodes.iter().filter(|one| one.readiness == readiness);
    let names = nodes.map(|one| addresses.get(&one.node).cloned().unwrap_or_else(|| format!("node {}", one.node)));
    Some(names.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
}

/// Explains which nodes are not ready, and why.
fn explain_refusal(reply: &FinalizeReply, addresses: &BTreeMap<NodeId, String>) -> String {
    let with = |readiness, what: &str| names_of(reply, addresses, readiness).map(|names| format!("{names}: {what}"));
    let reasons: Vec<String> = [
        with(Readiness::OlderProgram, "an older version runs there; upgrade it first"),
        with(Readiness::Silent, "unreachable; start it, or if it is lost, name it with `--without NODE`"),
        with(Readiness::Writing, "it cannot write its node.toml; see its log"),
    ]
    .into_iter()
    .flatten()
    .collect();
    let why =
        if reasons.is_empty() { "the meta shard has no leader at the moment".to_owned() } else { reasons.join("; ") };
    format!("the format level was not raised ({why}); run this command again afterwards")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::ids::NodeNumber;
    use dkc::wire::client::NodeReadiness;

    #[test]
    fn a_lost_node_is_named_by_number_or_address() {
        let report = |(number, address): (u32, &str)| NodeReport {
            number: NodeNumber(number),
            node: NodeId(100 + u64::from(number)),
            address: address.into(),
            status: Err(ClientError::Unreachable { reason: String::new() }),
        };
        let nodes = [(1, "db1:7400"), (2, "db1:7500"), (3, "db3:7400")].map(report);
        let found = ["3", "db3", "db1:7500", "db1", "4"].map(|name| find(&nodes, name).ok().map(|node| node.0));
        assert_eq!(found, [Some(103), Some(103), Some(102), None, None]);
    }

    #[test]
    fn finalize_names_the_versions_that_its_level_excludes() {
        for (level, excluded) in [(13, "before 0.12.0"), (99, "that do not support this level")] {
            let reply = FinalizeReply { level: FormatLevel(level), is_raised: true, nodes: Vec::new() };
            let mut out = Vec::new();
            write(&mut out, Format::Text, &reply, &BTreeMap::new()).expect("memory");
            assert!(String::from_utf8_lossy(&out).contains(&format!("versions {excluded} cannot start")));
        }
        assert!(first_release_with(FormatLevel::NEWEST).is_some());
    }

    #[test]
    fn nodes_that_block_finalize_are_named() {
        let said = [Readiness::Ready, Readiness::OlderProgram, Readiness::Silent, Readiness::Silent];
        let nodes = (1..).map(NodeId).zip(said).map(|(node, readiness)| NodeReadiness { node, readiness });
        let addresses = (1..=3).map(|node| (NodeId(node), format!("db{node}:7400"))).collect();
        let mut reply = FinalizeReply { level: FormatLevel(1), is_raised: false, nodes: nodes.collect() };
        let text = explain_refusal(&reply, &addresses);
        assert!(
            text.contains("db2:7400: an older version") && text.contains("db3:7400, node 4: unreachable"),
            "{text}"
        );
        assert!(!text.contains("db1"), "{text}");
        reply.nodes.truncate(1);
        assert!(explain_refusal(&reply, &addresses).contains("no leader"));
    }
}
