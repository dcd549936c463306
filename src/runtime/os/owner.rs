//! Lets a command that root runs create its files for the owner of the data directory. Otherwise a service that runs as
//! that owner could not open them.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use rustix::process::{
    Gid, Uid, geteuid, getgid, getpid, getppid, getuid, kill_process, parent_process_death_signal,
    set_parent_process_death_signal,
};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid};

use crate::node_file;
use crate::runtime::os::journal::{self, Priority};

/// What shows that a data directory is not root's: the directory itself, or else a node file. A service may write to a
/// directory of root through its group.
pub(crate) fn owner_reference(directory: &Path) -> Option<(PathBuf, fs::Metadata)> {
    let paths = [directory.to_path_buf(), directory.join(node_file::FILE), directory.join(node_file::COPY_FILE)];
    paths
        .into_iter()
        .find_map(|path| fs::metadata(&path).ok().filter(|found| found.uid() != 0).map(|found| (path, found)))
}

/// If this is root, and the directory belongs to another user: makes that user the owner of all files that this thread
/// creates, and the threads that it starts later. They keep root's capabilities.
///
/// A change of owner afterwards would miss the files of a command that is killed.
pub(crate) fn create_files_for_owner_of(directory: &Path) {
    // The command itself creates a missing directory, or reports why it cannot be read.
    let Some((_, found)) = owner_reference(directory) else { return };
    if geteuid().is_root()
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
    if !before.effective.contains(CapabilitySet::DAC_OVERRIDE) {
        return Err(io::Error::other(
            "without CAP_DAC_OVERRIDE, the owner could not open the files that root has made",
        ));
    }
    let (parent, death_signal) = (getppid(), parent_process_death_signal()?);
    set_thread_res_gid(None, Gid::from_raw(found.gid()), None)?;
    set_thread_res_uid(None, Uid::from_raw(found.uid()), None)?;

    // The kernel has cleared the effective capabilities, and the signal for the end of the parent.
    set_capabilities(None, before)?;
    set_parent_process_death_signal(death_signal)?;
    if let Some(signal) = death_signal.filter(|_| getppid() != parent) {
        kill_process(getpid(), signal)?;
    }
    Ok(())
}

/// Lets a program start as root again after [`create_files_for_owner_of`]. As the owner, it would lose root's
/// capabilities, and perhaps the access to its configuration.
pub(crate) fn as_original_user(command: &mut Command) -> &mut Command {
    if getuid().is_root() && !geteuid().is_root() { command.uid(0).gid(getgid().as_raw()) } else { command }
}
