//! The commands that read the data directory of a node and ask nobody: `invite` prints an invitation for a new node, and
//! `operator-key` the key with which `dkc` may change the cluster. The server may run meanwhile.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::cluster::state::{ClusterState, NodeRecord};
use crate::runtime::config::RequestedShape;
use crate::runtime::config::commands::{Invite, ShowOperatorKey};
use crate::runtime::data_dir::invitation_file::InvitationFile;
use crate::runtime::data_dir::members::{ClusterMember, is_loopback};
use crate::runtime::data_dir::node::{Node, NodeError};
use crate::runtime::data_dir::nodes_file;
use crate::runtime::server::serve_error::ServeError;
use crate::types::cluster::NodeState;
use crate::types::ids::{FormatLevel, NodeNumber};

/// The permissions of a file's owner.
const OWNER_MODE: u32 = 0o700;

/// Prints an invitation.
///
/// # Errors
/// If the node cannot invite others, or there is no such node to replace.
pub fn invite(wanted: &Invite) -> Result<(), ServeError> {
    let node = open(&wanted.data_dir)?;
    let Some(own) = node.member() else {
        let what = format!(
            "other nodes cannot connect to the single server in {}. If you meant another node, set --data-dir. Otherwise \
             restart it with --listen HOST:PORT --peer-listen HOST:PORT, from then on always; then invite",
            wanted.data_dir.display()
        );
        return Err(NodeError::Impossible(what).into());
    };
    let state = nodes_file::read(&wanted.data_dir);
    let replaces = match &wanted.replaces {
        Some(name) => Some(find(state.as_ref().map_err(|why| NodeError::Impossible(why.clone()))?, name)?),
        None => None,
    };
    let contacts = contacts(&node, own, &state.unwrap_or_default());
    if let Some(warning) = loopback_warning(own) {
        // The invitation is of use even if nobody reads this.
        let _ = writeln!(io::stderr(), "dkc-server: warning: {warning}");
    }
    print(&InvitationFile::new(&node, contacts, replaces)?.to_text())
}

/// A warning if only one of a node's two addresses can be reached from other machines. With both on loopback, the cluster is
/// meant for one machine; `join` warns if it is used on another.
fn loopback_warning(own: &ClusterMember) -> Option<String> {
    let (address, option) = match (is_loopback(&own.clients), is_loopback(&own.peers)) {
        (true, false) => (&own.clients, "--listen"),
        (false, true) => (&own.peers, "--peer-listen"),
        _ => return None,
    };
    Some(format!(
        "this node has the loopback address {address}, so a node on another machine cannot join. Restart this server with \
         `{option} HOST:PORT`, and invite again"
    ))
}

/// Prints the operator's key.
///
/// # Errors
/// If the directory is not that of a node that is in a cluster.
pub fn show_operator_key(wanted: &ShowOperatorKey) -> Result<(), ServeError> {
    print(&format!("{}\n", open(&wanted.data_dir)?.secrets()?.signing().operator_key()))
}

/// Prints a secret.
fn print(text: &str) -> Result<(), ServeError> {
    let mut stdout = io::stdout().lock();
    // It can still be printed if the file belongs to somebody else.
    let _ = hide_from_others(stdout.as_fd());
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| ServeError::Process("write to standard output", error))
}

/// Makes a file readable for its owner only. After `> FILE` others could read it with the usual umask. Terminals and
/// pipes stay as they are.
fn hide_from_others(output: BorrowedFd<'_>) -> io::Result<()> {
    let file = File::from(output.try_clone_to_owned()?);
    let found = file.metadata()?;
    if !found.is_file() {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(found.permissions().mode() & OWNER_MODE))
}

/// The node of a data directory, if it may speak for its cluster.
fn open(data_dir: &Path) -> Result<Node, NodeError> {
    let node = Node::open(data_dir, RequestedShape::default())?;
    if node.removed {
        return Err(NodeError::Removed { directory: data_dir.into() });
    }
    if node.awaits_admission() {
        return Err(NodeError::Impossible("this node was not admitted to the cluster yet; ask another one".into()));
    }
    if node.level == FormatLevel::FIRST {
        let what = "the cluster still uses the formats of an older version, in which its nodes cannot change. When all nodes run this \
                    version, run `dkc cluster finalize`; name a lost node with `--without NODE`";
        return Err(NodeError::Impossible(what.into()));
    }
    Ok(node)
}

/// Addresses of the cluster for clients, that of this node first.
fn contacts(node: &Node, own: &ClusterMember, state: &ClusterState) -> Vec<String> {
    let present = state.nodes().filter(|(_, record)| record.state != NodeState::Removed);
    let listed = present.map(|(_, record)| record.description.clients.clone());
    let founders = node.nodes.iter().filter(|_| state.is_empty()).map(|member| member.clients.clone());
    let mut contacts = vec![own.clients.clone()];
    contacts.extend(listed.chain(founders).filter(|address| !address.is_empty() && *address != own.clients));
    contacts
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
            let wanted = Invite { data_dir: folder.path().into(), replaces: None };
            invite(&wanted).expect_err("it cannot invite").to_string()
        };
        assert!(refusal(|node| node.nodes.clear()).contains("--peer-listen"));
        assert!(refusal(|node| node.removed = true).contains("was removed"));
        assert!(
            refusal(|node| (node.level, node.founding_level) = (FormatLevel::FIRST, FormatLevel::FIRST))
                .contains("dkc cluster finalize")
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
    fn files_with_secrets_are_readable_for_their_owner_only() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let file = File::create(folder.path().join("operator.key")).expect("created");
        file.set_permissions(Permissions::from_mode(0o644)).expect("changed");
        hide_from_others(file.as_fd()).expect("changed");
        assert_eq!(file.metadata().expect("there").permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_node_is_replaced_by_number_or_address_and_new_nodes_get_current_addresses() {
        let folder = formatted(|_| {});
        let node = open(folder.path()).expect("opens");
        let own = node.member().expect("it has addresses");
        let mut state = ClusterState::default();
        assert_eq!(contacts(&node, own, &state), ["db2:7400", "db1:7400"], "those of the cluster file");
        let moved = |member: &ClusterMember| NodeDescription {
            node: member.node,
            stores: member.stores,
            clients: member.clients.replace("db1", "db9"),
            peers: member.peers.clone(),
            ..NodeDescription::default()
        };
        state.apply(&ClusterCommand::Found(node.nodes.iter().map(moved).collect(), 1)).expect("the first nodes");
        assert_eq!(contacts(&node, own, &state), ["db2:7400", "db9:7400"]);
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
