//! `dkc-server format`: makes the data directory of a node from the cluster file.

use std::path::Path;

use crate::runtime::commands::output::warn;
use crate::runtime::config::commands::Format;
use crate::runtime::data_dir::cluster_file::ClusterFile;
use crate::runtime::data_dir::lock::DirectoryLock;
use crate::runtime::data_dir::node::{self, Node, NodeError};
use crate::runtime::data_dir::nodes_file;
use crate::runtime::os::owner::create_files_for_owner_of;
use crate::runtime::server::serve_error::ServeError;
use crate::runtime::server::startup_message::{print_to_stdout, show_stores};

/// Runs the command.
///
/// # Errors
/// If the cluster file is invalid, or the directory is in use or not empty.
pub fn run(wanted: &Format) -> Result<(), ServeError> {
    let data_dir = &wanted.data_dir;
    let node = ClusterFile::read(&wanted.cluster_file)?.node(wanted.node, wanted.wal_segment)?;
    create_files_for_owner_of(data_dir);
    node::refuse_foreign_directory(data_dir)?;

    // Before the lock, because the node may run.
    if let Some(found) = crate::node_file::read(data_dir).map_err(NodeError::from)? {
        check_is_own(data_dir, &found, &node)?;
        let own = format!("{} is already formatted for this node", data_dir.display());
        if !wanted.ignore_formatted {
            let what = format!("{own}, and is never overwritten; start the node. Scripts can pass --ignore-formatted");
            return Err(NodeError::Impossible(what).into());
        }
        print_to_stdout(&format!("{own}; nothing was changed\nthis node has {}\n", show_stores(found.shape.stores)));
        return Ok(());
    }

    let _lock = DirectoryLock::acquire(data_dir)?;
    node.format(data_dir)?;
    if wanted.ignores_segment_variable {
        warn(&format!(
            "`format` ignores DKC_WAL_SEGMENT, and has used segments of {} bytes. The node does not start with another \
             size: unset the variable, or format an empty directory with --wal-segment",
            wanted.wal_segment
        ));
    }
    let stores = show_stores(node.shape.stores);
    print_to_stdout(&format!(
        "{} is node {} of the cluster\nthis node has {stores}\n",
        data_dir.display(),
        wanted.node
    ));
    Ok(())
}

/// Checks that the node of a directory is the wanted node or its successor. The error says whose directory it is.
fn check_is_own(data_dir: &Path, found: &Node, wanted: &Node) -> Result<(), NodeError> {
    let address = |node: &Node| node.member().map(|own| own.clients.clone());
    let state = nodes_file::read(data_dir).unwrap_or_default();
    let whose = match address(found) {
        // A single server that has got other nodes lists no founders either.
        _ if found.cluster != wanted.cluster && found.nodes.is_empty() && state.nodes().len() < 2 => {
            "a single server. Starting without `member = true` creates one. If it has no counts to keep, stop it and \
             empty the directory; otherwise"
                .to_owned()
        }
        other if found.cluster != wanted.cluster => {
            format!("{}, a node of another cluster; check --cluster-file, or", other.unwrap_or_default())
        }
        other => {
            found.refuse_if_removed(data_dir, &state)?;
            // A node that has moved has its id, and a successor has the address.
            if found.node == wanted.node || other == address(wanted) {
                return Ok(());
            }
            format!("{}, another node of this cluster; check --node, or", other.unwrap_or_default())
        }
    };
    Err(NodeError::Impossible(format!(
        "{} is already formatted, and is never overwritten. It belongs to {whose} choose another --data-dir",
        data_dir.display()
    )))
}
