//! `dkc-server rebuild`: a stopped node gives up its data, and gets it back from its peers at the next start. With
//! `--stores`, it returns with another number of stores.

use std::path::Path;

use crate::runtime::commands::output::{print, warn};
use crate::runtime::config::commands::Rebuild;
use crate::runtime::config::{Config, LogFormat, logs};
use crate::runtime::data_dir::lock::DirectoryLock;
use crate::runtime::data_dir::node::{Node, check_node_file};
use crate::runtime::data_dir::rebuild_file::REPLACED;
use crate::runtime::os::owner::create_files_for_owner_of;
use crate::runtime::server::rebuild::rebuild;
use crate::runtime::server::serve_error::ServeError;
use crate::runtime::server::startup_message::show_stores;
use crate::runtime::server::store_change::StoreChange;

/// Runs the command.
///
/// # Errors
/// If the server runs, or the cluster does not admit the node's successor in time. No file was moved then.
pub fn run(wanted: &Rebuild) -> Result<(), ServeError> {
    let data_dir = &wanted.node.data_dir;
    create_files_for_owner_of(data_dir);
    let _logs = logs::start(LogFormat::Text, "info");
    // Before the lock, which would create a missing directory.
    Node::read_identity(data_dir)?;
    let _lock = DirectoryLock::acquire(data_dir)?;
    rebuild_locked(data_dir, None, wanted.timeout)
}

/// Runs the command with `--stores`.
///
/// # Errors
/// As [`run`]. Also if the successor could not start with these stores, or could not take its replicas.
pub fn change_stores(config: &Config, stores: u16, timeout_micros: u64) -> Result<(), ServeError> {
    let data_dir = &config.data_dir;
    create_files_for_owner_of(data_dir);
    let _logs = logs::start(LogFormat::Text, "info");
    let change = StoreChange::read(config, stores)?;
    if change.is_done() {
        return print(&format!(
            "{} has {} already, so nothing was rebuilt. To repair a damaged node, run `dkc-server rebuild` without \
             --stores.\n",
            data_dir.display(),
            show_stores(stores)
        ));
    }

    // Most checks come before the lock, so that an operator can learn of a refusal without stopping the node.
    let is_checked = change.check(timeout_micros)?;
    let _lock = DirectoryLock::acquire(data_dir)?;
    if is_checked {
        change.check_ports().map_err(|error| ServeError::StoresNotChanged(error.to_string()))?;
    }
    rebuild_locked(data_dir, Some(stores), timeout_micros)
}

fn rebuild_locked(data_dir: &Path, wanted: Option<u16>, timeout_micros: u64) -> Result<(), ServeError> {
    check_node_file(data_dir);
    let number = rebuild(data_dir, wanted, timeout_micros)?;
    let stores = Node::read_identity(data_dir)?.shape.stores;
    if let Some(wanted) = wanted.filter(|wanted| *wanted != stores) {
        warn(&format!(
            "the cluster has admitted the node of an earlier rebuild, with {}. For {wanted}, start it, and run this \
             again when the old node is removed",
            show_stores(stores)
        ));
    }
    print(&format!(
        "{} is now node {number}. Start it as always; it gets its data from the other nodes.\n\
         The old files stay in {} until that is complete.\n\
         It has {}.\n",
        data_dir.display(),
        data_dir.join(REPLACED).display(),
        show_stores(stores)
    ))
}
