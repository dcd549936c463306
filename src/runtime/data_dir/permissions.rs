//! Tells a denied permission from damage, before anything reads a data directory.
//!
//! Recovery and salvage take each file that they cannot read for a damaged one. But a file of another user is intact,
//! and may have the newest counts. Other errors, such as `EIO`, are left to them.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::geteuid;
use thiserror::Error;

use crate::node_file;
use crate::runtime::data_dir::{nodes_file, rebuild_file};
use crate::wal::{CheckpointFile, parse_segment_file_name};

/// The directories of a store. Others, such as `lost+found`, are not the server's.
const STORE_DIRECTORIES: [&str; 2] = ["wal", "checkpoint"];

/// A file or directory that this user may not use.
#[derive(Debug, Error)]
#[error(
    "permission denied for {path}{owner}; this is not a sign of damage, and nothing was changed. Give the files to the \
     user of the server, and run this as that user: `sudo chown -R USER: {directory}`. This is user {user}",
    path = .path.display(), directory = .directory.display(),
    owner = .owner.map_or_else(String::new, |owner| format!(", which belongs to user {owner}"))
)]
pub struct PermissionDenied {
    directory: PathBuf,
    path: PathBuf,
    owner: Option<u32>,
    user: u32,
}

/// Checks that a command may read all that the node has stored.
pub(crate) fn check_readable(directory: &Path) -> Result<(), PermissionDenied> {
    check(directory, all_files(directory), false)
}

/// Checks that a server may read and change its stores. The node file has an error of its own, and a start does without
/// the other small files.
pub(crate) fn check_writable(directory: &Path) -> Result<(), PermissionDenied> {
    check(directory, files_of_stores(directory), true)
}

/// A file of root in the directory. Root gets no error for it, but a server of another user would.
pub(crate) fn file_of_root(directory: &Path) -> Option<PathBuf> {
    all_files(directory).into_iter().find(|path| path != directory && owner_of(path) == Some(0))
}

fn owner_of(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|found| found.uid())
}

fn check(directory: &Path, paths: Vec<PathBuf>, writes: bool) -> Result<(), PermissionDenied> {
    let is_denied = |path: &PathBuf| open(path, writes).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    let Some(path) = paths.into_iter().find(is_denied) else { return Ok(()) };
    Err(PermissionDenied { directory: directory.into(), owner: owner_of(&path), path, user: geteuid().as_raw() })
}

/// Opens a file or a directory, and changes nothing.
fn open(path: &Path, writes: bool) -> io::Result<()> {
    let found = fs::metadata(path)?;
    if found.is_file() {
        // Only segments are written in place. Other files are replaced.
        let is_segment = path.extension().is_some_and(|extension| extension == "wal");
        OpenOptions::new().read(true).write(writes && is_segment).open(path)?;
    } else if found.is_dir() {
        fs::read_dir(path)?;
        // Old seccomp profiles refuse this call itself, with `EPERM`.
        if writes && accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS) == Err(Errno::ACCESS) {
            return Err(Errno::ACCESS.into());
        }
    }
    Ok(())
}

fn all_files(directory: &Path) -> Vec<PathBuf> {
    let small = [node_file::FILE, nodes_file::FILE, rebuild_file::FILE].map(|name| directory.join(name));
    [directory.to_path_buf()].into_iter().chain(small).chain(files_of_stores(directory)).collect()
}

/// The directories of the stores, each before the files in it that recovery reads.
fn files_of_stores(directory: &Path) -> Vec<PathBuf> {
    let is_read = |name: &str| {
        name == "starts.toml" || parse_segment_file_name(name).is_some() || CheckpointFile::parse(name).is_some()
    };
    let files_in = |directory: &Path| {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.filter(|entry| entry.file_name().to_str().is_some_and(is_read)).map(|entry| entry.path())
    };
    let mut paths = Vec::new();
    for store in rebuild_file::stores(directory).unwrap_or_default() {
        for directory in [store.clone()].into_iter().chain(STORE_DIRECTORIES.map(|name| store.join(name))) {
            paths.push(directory.clone());
            paths.extend(files_in(&directory));
        }
    }
    paths
}
