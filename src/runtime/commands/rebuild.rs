//! `dkc-server rebuild`: a stopped node gives up its data, and gets it back from its peers at the next start. With
//! `--stores`, it returns with another number of stores.

use std::path::Path;

use crate::runtime::commands::output::{print, warn};
use crate::runtime::config::commands::Rebuild;
use crate::runtime::config::{Config, LogFormat, logs};
use crate::runtime::data_dir::lock::{DirectoryLock, LockError};
use crate::runtime::data_dir::node::{Node, NodeError, check_node_file};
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
    config.log_warnings();
    let change = StoreChange::read(config, stores)?;
    if change.is_done() {
        let directory = data_dir.display();
        return print(&format!(
            "{directory} has {} already, so nothing was rebuilt. To repair a damaged node, run `dkc-server rebuild \
             --data-dir {directory}`.\n",
            show_stores(stores)
        ));
    }

    let _lock = match check_and_lock(&change, data_dir, timeout_micros) {
        Ok(lock) => lock,
        Err(refusal) => return change.give_up_interrupted().and(Err(refusal)),
    };
    rebuild_locked(data_dir, Some(stores), timeout_micros)
}

/// Most checks come before the lock, so that an operator can learn of a refusal without stopping the node.
fn check_and_lock(change: &StoreChange<'_>, data_dir: &Path, timeout_micros: u64) -> Result<DirectoryLock, ServeError> {
    if !change.check(timeout_micros)? {
        return Ok(DirectoryLock::acquire(data_dir)?);
    }
    let lock = DirectoryLock::acquire(data_dir).map_err(|error| match error {
        LockError::InUse { directory, holder } => ServeError::from(NodeError::Impossible(format!(
            "all checks but that of the ports have passed, and {} is in use by {holder}; stop that server, and run \
             this again",
            directory.display()
        ))),
        error => error.into(),
    })?;
    change.check_ports().map_err(|error| ServeError::StoresNotChanged(error.to_string()))?;
    Ok(lock)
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
