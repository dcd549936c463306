//! Prints the list of nodes while the controller does not reply. It has only what each node reports itself.

use crate::commands::rates::Rates;
use crate::commands::status::printable;
use crate::output::health::HealthReport;
use dkc::client::blocking::{NodeReport, Survey};
use dkc::types::status::StoreStatus;
use serde_json::{Value, json};
use std::io::{self, Write};

/// Why the list is incomplete.
const NO_CONTROLLER: &str = "NO REPLY FROM SHARD 0, which needs a majority; each node was asked directly";

/// The sum of a figure over the stores of a node. `None` if the node has not replied.
fn sum(node: &NodeReport, of: fn(&StoreStatus) -> u64) -> Option<u64> {
    Some(node.status.as_ref().ok()?.stores.iter().map(of).fold(0, u64::saturating_add))
}

fn replicas(store: &StoreStatus) -> u64 {
    store.shards.len() as u64
}

fn leaders(store: &StoreStatus) -> u64 {
    store.shards.iter().filter(|replica| replica.role == "leader").count() as u64
}

/// Prints a table of the nodes, and at most `findings_max` findings that say what to do.
pub(crate) fn write_text(
    out: &mut impl Write,
    survey: &Survey,
    health: &HealthReport,
    findings_max: usize,
) -> io::Result<()> {
    let widths = survey.nodes.iter().map(|node| printable(&node.address).chars().count());
    let width = widths.fold("address".len(), usize::max);
    writeln!(out, "node  {:width$}  state        replicas  leaders", "address")?;
    for node in &survey.nodes {
        let state = if node.status.is_ok() { "reachable" } else { "UNREACHABLE" };
        let figure = |of| sum(node, of).map_or_else(|| "-".to_owned(), |sum| sum.to_string());
        let address = printable(&node.address);
        writeln!(
            out,
            "{:>4}  {address:width$}  {state:11}  {:>8}  {:>7}",
            node.number.0,
            figure(replicas),
            figure(leaders)
        )?;
    }

    writeln!(out, "{NO_CONTROLLER}")?;
    writeln!(out, "{}", health.summary)?;
    health.write_findings(out, &[], findings_max)
}

/// Prints the same fields as [`nodes::write`](super::nodes::write). Those that only the controller knows are null.
pub(crate) fn write_json(
    out: &mut impl Write,
    survey: &Survey,
    health: &HealthReport,
    rates: Option<&Rates>,
) -> io::Result<()> {
    let object = json!({
        "health": health,
        "revision": null,
        "settings": {"copies": null, "dead_after_seconds": null, "balance": null},
        "nodes": survey.nodes.iter().map(|node| json_of(node, rates)).collect::<Value>(),
        "shards": survey.shard_leaders().len(),
        "shards_lacking_copies": null,
        "shards_without_leader": health.shards_without_leader,
        "min_shards": null,
        "splits": null,
        "splits_pending": null,
        "problems": [NO_CONTROLLER],
    });
    writeln!(out, "{object}")
}

fn json_of(node: &NodeReport, rates: Option<&Rates>) -> Value {
    let mut object = json!({
        "number": node.number.0,
        "node": node.node.0,
        "address": node.address,
        "zone": null,
        "stores": sum(node, |_| 1),
        "state": null,
        "condition": if node.status.is_ok() { "reachable" } else { "unreachable" },
        "drained_seconds": null,
        "silent_seconds": node.status.is_ok().then_some(0),
        "replicas": sum(node, replicas),
        "leaders": sum(node, leaders),
        "memory_bytes": sum(node, |store| store.memory_bytes),
        "memory_bytes_max": sum(node, |store| store.memory_bytes_max),
        "pending_replicas": null,
        "pending_bytes": null,
    });
    if let Some(rates) = rates {
        let rate = rates.get(&node.node).filter(|_| node.status.is_ok());
        object["increments_per_second"] = json!(rate.map(|rate| rate.increments));
        object["reads_per_second"] = json!(rate.map(|rate| rate.reads));
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Format;
    use crate::output::nodes::{self, Progress};
    use dkc::client::ClientError;
    use dkc::types::cluster::{ClusterStatus, NodeStatus};
    use dkc::types::ids::{NodeId, NodeNumber, ShardId};
    use dkc::types::status::ShardStatus;
    use dkc::wire::client::Status;

    /// Only the first of three nodes replies.
    fn survey() -> Survey {
        let node = |number: u32| {
            let store = |shard| {
                let shards =
                    vec![ShardStatus { shard: ShardId(shard), role: "candidate".into(), ..Default::default() }];
                StoreStatus { shards, ..StoreStatus::default() }
            };
            let status = match number {
                1 => Ok(Status { stores: vec![store(0), store(1)], ..Status::default() }),
                _ => Err(ClientError::Unreachable { reason: "refused".into() }),
            };
            let address = format!("db{number}:7400");
            NodeReport { number: NodeNumber(number), node: NodeId(number.into()), address, status }
        };
        Survey { nodes: (1..=3).map(node).collect(), shards: vec![ShardId(1)], status: None }
    }

    #[test]
    fn the_table_has_what_the_nodes_report() {
        let mut out = Vec::new();
        write_text(&mut out, &survey(), &HealthReport::of(&survey(), &[]), usize::MAX).expect("memory");
        let text = String::from_utf8(out).expect("text");
        let expected = "\
node  address   state        replicas  leaders
   1  db1:7400  reachable           2        0
   2  db2:7400  UNREACHABLE         -        -
   3  db3:7400  UNREACHABLE         -        -
NO REPLY FROM SHARD 0, which needs a majority; each node was asked directly
2 of 2 shards have no leader; 1 of 3 nodes is reachable
";
        assert!(text.starts_with(expected) && text.contains("Start the unreachable nodes"), "{text}");
    }

    #[test]
    fn json_has_the_same_fields_as_with_a_controller() {
        let mut progress = Progress::default();
        progress.rates = Some(Rates::new());
        let status = ClusterStatus { nodes: vec![NodeStatus::default()], ..ClusterStatus::default() };
        let (mut usual, mut outage) = (Vec::new(), Vec::new());
        nodes::write(&mut usual, Format::Json, &status, &progress, false).expect("memory");
        write_json(&mut outage, &survey(), &HealthReport::of(&survey(), &[]), Some(&Rates::new())).expect("memory");

        let [usual, outage] = [usual, outage].map(|json| serde_json::from_slice::<Value>(&json).expect("JSON"));
        for path in ["", "/settings", "/nodes/0"] {
            let fields = |json: &Value| Some(Vec::from_iter(json.pointer(path)?.as_object()?.keys().cloned()));
            assert_eq!(fields(&outage).expect(path), fields(&usual).expect(path));
        }
        assert_eq!([&outage["nodes"][0]["condition"], &outage["nodes"][1]["condition"]], ["reachable", "unreachable"]);
        assert_eq!((&outage["health"]["healthy"], &outage["shards_without_leader"]), (&json!(false), &json!(2)));
    }
}
