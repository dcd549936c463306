//! `dkc-server rebuild`: a stopped node gives up its data, and gets it back from its peers at the next start.

use crate::runtime::commands::output::print;
use crate::runtime::config::commands::Rebuild;
use crate::runtime::config::{LogFormat, logs};
use crate::runtime::data_dir::lock::DirectoryLock;
use crate::runtime::data_dir::node::{Node, check_node_file};
use crate::runtime::data_dir::rebuild_file::REPLACED;
use crate::runtime::os::owner::create_files_for_owner_of;
use crate::runtime::server::rebuild::rebuild;
use crate::runtime::server::serve_error::ServeError;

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
    check_node_file(data_dir);
    let number = rebuild(data_dir, wanted.timeout)?;
    print(&format!(
        "{} is now node {number}. Start it as always; it gets its data from the other nodes.\n\
         The old files stay in {} until that is complete.\n",
        data_dir.display(),
        data_dir.join(REPLACED).display()
    ))
}
