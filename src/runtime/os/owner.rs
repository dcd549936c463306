//! Lets a command that root runs create its files for the owner of the data directory. Otherwise a service that runs as
//! that owner could not open them.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid};

use crate::runtime::os::journal::{self, Priority};

/// If this is root, and the directory belongs to another user: makes that user the owner of all files that this thread
/// creates, and the threads that it starts later. They keep root's capabilities.
///
/// A change of owner afterwards would miss the files of a command that is killed.
pub(crate) fn create_files_for_owner_of(directory: &Path) {
    // The command itself creates a missing directory, or reports why it cannot be read.
    let Ok(found) = fs::metadata(directory) else { return };
    if geteuid().is_root()
        && found.uid() != 0
        && let Err(error) = act_as_owner(&found)
    {
        // A container may forbid it. The command works all the same, and the log may not have been started yet.
        let path = directory.display();
        let warning = format!("dkc-server: warning: new files in {path} belong to root, not to its owner: {error}");
        journal::print(Priority::Warning, &warning);
    }
}

fn act_as_owner(found: &fs::Metadata) -> io::Result<()> {
    let before = capabilities(None)?;
    set_thread_res_gid(None, Gid::from_raw(found.gid()), None)?;
    set_thread_res_uid(None, Uid::from_raw(found.uid()), None)?;
    // The kernel has cleared the effective ones.
    Ok(set_capabilities(None, before)?)
}
