//! `dkc-server invite` prints an invitation for a new node. It only reads the data directory, so the server may run
//! meanwhile.

use std::path::Path;

use crate::cluster::state::{ClusterState, NodeRecord};
use crate::node_file::members::{ClusterMember, is_loopback};
use crate::runtime::commands::output::{print_secret, warn};
use crate::runtime::config::RequestedShape;
use crate::runtime::config::commands::Invite;
use crate::runtime::data_dir::invitation_file::InvitationFile;
use crate::runtime::data_dir::node::{Node, NodeError};
use crate::runtime::data_dir::{nodes_file, secret_file};
use crate::runtime::server::serve_error::ServeError;
use crate::types::cluster::NodeState;
use crate::types::ids::NodeNumber;

/// Prints an invitation.
///
/// # Errors
/// If the node cannot invite others, or there is no such node to replace.
pub fn invite(wanted: &Invite) -> Result<(), ServeError> {
    let node = open_member(&wanted.data_dir)?;
    let Some(own) = node.member() else {
        let what = format!(
            "other nodes cannot connect to the single server in {}. If you meant another node, set --data-dir. \
             Otherwise restart it with --listen HOST:PORT --peer-listen HOST:PORT, from then on always; then invite",
            wanted.data_dir.display()
        );
        return Err(NodeError::Impossible(what).into());
    };

    let state = nodes_file::read(&wanted.data_dir);
    let replaces = match &wanted.replaces {
        Some(name) => Some(find(state.as_ref().map_err(|why| NodeError::Impossible(why.clone()))?, name)?),
        None => None,
    };
    let contacts = nodes_file::contacts(&node, &state.unwrap_or_default());
    if let Some(warning) = loopback_warning(own) {
        warn(&warning);
    }

    let new = wanted.secret.as_deref().map(secret_file::read).transpose()?;
    let invitation = InvitationFile::new(&node, contacts, replaces, new.as_ref())?;
    if node.secrets.as_ref().is_some_and(|secrets| secrets.other().is_some() && secrets.replaced().is_none()) {
        warn(
            "the rotation began before the upgrade was finished, so this node cannot tell the new secret from the old \
             secret. If `--secret` has the file of an earlier rotation, delete this invitation: an old disk can read \
             it",
        );
    }
    print_secret(&invitation.to_text())
}

/// A warning if only one of a node's two addresses can be reached from other machines. With both on loopback, the
/// cluster is meant for one machine; `join` warns if it is used on another.
fn loopback_warning(own: &ClusterMember) -> Option<String> {
    let (address, option) = match (is_loopback(&own.clients), is_loopback(&own.peers)) {
        (true, false) => (&own.clients, "--listen"),
        (false, true) => (&own.peers, "--peer-listen"),
        _ => return None,
    };
    Some(format!(
        "this node has the loopback address {address}, so a node on another machine cannot join. Restart this server \
         with `{option} HOST:PORT`, and invite again"
    ))
}

/// The node of a data directory, if it may speak for its cluster.
pub(super) fn open_member(data_dir: &Path) -> Result<Node, NodeError> {
    let node = Node::open(data_dir, RequestedShape::default())?;
    if node.removed {
        return Err(NodeError::Removed { directory: data_dir.into() });
    }
    if node.awaits_admission() {
        return Err(NodeError::Impossible("this node was not admitted to the cluster yet; use another node".into()));
    }
    node.check_migrated()?;
    Ok(node)
}

/// The number of the node that is called by its number, or by one of its addresses.
fn find(state: &ClusterState, name: &str) -> Result<NodeNumber, NodeError> {
    let is_called = |record: &NodeRecord| {
        let description = &record.description;
        let mut addresses = description.client_addresses().chain(description.peer_addresses());
        addresses.any(|one| one.address == name)
    };
    // The address of a node that was removed or replaced may have a new owner.
    let present = state.nodes().filter(|(_, record)| record.state != NodeState::Removed);
    let found = present.into_iter().rfind(|(number, record)| number.to_string() == name || is_called(record));
    found.map(|(number, _)| number).ok_or_else(|| {
        let numbers = state.nodes().filter(|(_, record)| record.state != NodeState::Removed);
        let known: Vec<String> =
            numbers.map(|(number, record)| format!("{number} ({})", record.description.clients)).collect();
        let known = if known.is_empty() { "none yet".to_owned() } else { known.join(", ") };
        NodeError::Impossible(format!("there is no node {name} to replace; this node knows {known}"))
    })
}

#[cfg(test)]
mod tests {
    use crate::cluster::state::ClusterCommand;
    use crate::runtime::commands::invite::*;
    use crate::runtime::data_dir::cluster_file::ClusterFile;
    use crate::types::cluster::{ClusterChange, NodeDescription};
    use crate::types::ids::FormatLevel;
    use crate::types::ids::NodeId;

    fn formatted(change: impl FnOnce(&mut Node)) -> tempfile::TempDir {
        let addresses: Vec<_> = ["db1", "db2"].map(|host| (format!("{host}:7400"), format!("{host}:8400"))).into();
        let file = ClusterFile::new(&addresses, 1, 4, 1).expect("possible");
        let mut node = file.node(2, 64 << 20).expect("there");
        change(&mut node);
        let folder = tempfile::tempdir().expect("a temporary directory");
        node.format(folder.path()).expect("formatted");
        folder
    }

    #[test]
    fn only_a_node_that_others_can_reach_invites_to_an_upgraded_cluster() {
        let refusal = |change: fn(&mut Node)| {
            let folder = formatted(change);
            let wanted = Invite { data_dir: folder.path().into(), replaces: None, secret: None };
            invite(&wanted).expect_err("it cannot invite").to_string()
        };
        assert!(refusal(|node| node.nodes.clear()).contains("--peer-listen"));
        assert!(refusal(|node| node.removed = true).contains("was permanently removed"));
        assert!(
            refusal(|node| (node.level, node.founding_level) = (FormatLevel::FIRST, FormatLevel::FIRST))
                .contains("start it with this version")
        );
    }

    #[test]
    fn a_loopback_address_beside_a_public_one_is_a_warning() {
        let warning = |clients: &str, peers: &str| {
            let (clients, peers) = (clients.into(), peers.into());
            loopback_warning(&ClusterMember { node: NodeId(1), stores: 1, clients, peers, met: None })
                .unwrap_or_default()
        };
        assert!(warning("127.0.0.1:7400", "10.0.0.1:8400").contains("`--listen HOST:PORT`"));
        assert!(warning("db1:7400", "[::1]:8400").contains("`--peer-listen HOST:PORT`"));
        assert_eq!([warning("db1:7400", "db1:8400"), warning("localhost:7400", "127.0.0.1:8400")], ["", ""]);
    }

    #[test]
    fn a_node_is_replaced_by_number_or_address_and_new_nodes_get_current_addresses() {
        let folder = formatted(|_| {});
        let node = open_member(folder.path()).expect("opens");
        let own = node.member().expect("it has addresses");
        let mut state = ClusterState::default();
        assert_eq!(nodes_file::contacts(&node, &state), ["db2:7400", "db1:7400"], "those of the cluster file");
        let moved = |member: &ClusterMember| NodeDescription {
            node: member.node,
            stores: member.stores,
            clients: member.clients.replace("db1", "db9"),
            peers: member.peers.clone(),
            ..NodeDescription::default()
        };
        state.apply(&ClusterCommand::Found(node.nodes.iter().map(moved).collect(), 1)).expect("the first nodes");
        assert_eq!(nodes_file::contacts(&node, &state), ["db2:7400", "db9:7400"]);
        for (name, number) in [("1", 1), ("db9:7400", 1), ("db2:8400", 2)] {
            assert_eq!(find(&state, name).expect("there"), NodeNumber(number), "{name}");
        }
        for name in ["0", "3", "db1:7400", "db9"] {
            let error = find(&state, name).expect_err("nobody").to_string();
            assert!(error.contains("1 (db9:7400), 2 (db2:7400)"), "{error}");
        }
        let description = NodeDescription { node: NodeId(3), ..moved(own) };
        let join = ClusterChange::Join { invitation: 1, replaces: Some(NodeNumber(2)), description };
        state.apply(&ClusterCommand::Change(join)).expect("possible");
        assert_eq!(find(&state, "db2:7400").expect("there"), NodeNumber(3), "the successor");
    }
}
