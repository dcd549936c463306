//! Tells operators when credentials files need other addresses.
//!
//! A file keeps the addresses of the day on which it was made. Running clients follow the cluster, so nothing fails
//! until a new process finds none of those nodes.

use crate::commands::status::printable;
use crate::warn;
use dkc::client::{Credentials, parse_endpoint};
use dkc::types::cluster::{ClusterStatus, NodeState};
use dkc::types::ids::NodeNumber;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The credentials file of this process, and its endpoints. They matter also if `--endpoints` overrules them.
static CREDENTIALS: OnceLock<(PathBuf, Vec<String>)> = OnceLock::new();

/// Remembers the endpoints of the credentials file. It may be a pipe, which cannot be read again.
pub(crate) fn note_credentials(path: &Path, credentials: &Credentials) {
    CREDENTIALS.get_or_init(|| (path.to_owned(), credentials.endpoints.clone()));
}

/// Prints a note if the credentials file has addresses of removed nodes.
pub(crate) fn warn_if_stale(status: &ClusterStatus) {
    let Some((path, endpoints)) = CREDENTIALS.get() else { return };
    let stale = stale(status, endpoints);
    if !stale.is_empty() {
        warn(&format!(
            "note: {} has addresses of removed nodes: {}. In this file and in other credentials files, set {}",
            path.display(),
            printable(&stale.join(", ")),
            line(status, None)
        ));
    }
}

/// Prints the line that credentials files should have without a node.
pub(crate) fn print_without(status: &ClusterStatus, node: NodeNumber) {
    let line = line(status, Some(node));
    warn(&format!("where credentials files or settings of clients name node {node}, set {line}"));
}

/// The endpoints that belong only to removed nodes. The cluster does not know the address of a load balancer.
fn stale(status: &ClusterStatus, endpoints: &[String]) -> Vec<String> {
    let addresses = |is_removed: bool| -> BTreeSet<String> {
        let nodes = status.nodes.iter().filter(|node| (node.state == NodeState::Removed) == is_removed);
        nodes.flat_map(|node| node.description.client_addresses()).map(|at| at.address.to_ascii_lowercase()).collect()
    };
    let (removed, present) = (addresses(true), addresses(false));
    let is_stale = |endpoint: &&String| {
        let address = parse_endpoint(endpoint).unwrap_or_default().to_ascii_lowercase();
        removed.contains(&address) && !present.contains(&address)
    };
    endpoints.iter().filter(is_stale).cloned().collect()
}

/// The line of a credentials file with the nodes that stay. A string of JSON is also one of TOML.
fn line(status: &ClusterStatus, without: Option<NodeNumber>) -> String {
    let staying = status.nodes.iter().filter(|node| node.state == NodeState::Active && Some(node.number) != without);
    let quoted: Vec<_> = staying.map(|node| Value::from(printable(&node.description.clients)).to_string()).collect();
    format!("endpoints = [{}]", quoted.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::cluster::{NodeDescription, NodeStatus};

    #[test]
    fn an_address_is_stale_if_only_a_removed_node_has_it() {
        let nodes = [
            ("db1:7400", 2, NodeState::Removed),
            ("db2:7400", 4, NodeState::Removed),
            ("db2:7400", 2, NodeState::Active),
            ("db3:7400", 2, NodeState::Leaving),
            ("[::1]:7400", 1, NodeState::Active),
        ];
        let node = |(number, (address, stores, state)): (u32, (&str, u16, NodeState))| NodeStatus {
            number: NodeNumber(number),
            description: NodeDescription { clients: address.into(), stores, ..NodeDescription::default() },
            state,
            ..NodeStatus::default()
        };
        let status = ClusterStatus { nodes: (1..).zip(nodes).map(node).collect(), ..ClusterStatus::default() };

        let old = ["db1:7400", "DB1", "db1:7401", "db2:7403"].map(String::from);
        assert_eq!(stale(&status, &old), old);
        let good = ["db2:7400", "db2:7401", "db3:7400", "balancer:7400", "db1:443", ""].map(String::from);
        assert_eq!(stale(&status, &good), [""; 0]);

        assert_eq!(line(&status, None), r#"endpoints = ["db2:7400", "[::1]:7400"]"#);
        assert_eq!(line(&status, Some(NodeNumber(3))), r#"endpoints = ["[::1]:7400"]"#);
    }
}
