//! Creates directories that survive a power failure.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use crate::output_file::sync_name;

/// Permissions: the log contains all keys of clients, so only the server's user may read it.
const DIRECTORY_MODE: u32 = 0o700;

/// Creates a directory, and those above it that are missing, each durable in its parent.
///
/// Also syncs the parent of a directory that exists: an earlier process may have been killed between creating and
/// syncing it.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => return Ok(()),
    };
    let make = || DirBuilder::new().mode(DIRECTORY_MODE).create(path);
    let made = match make() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            create_directory(parent)?;
            make()
        }
        made => made,
    };
    match made {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists || !path.is_dir() => Err(e),
        // The parent may be one that we may enter but not read, or on a file system without fsync, such as squashfs.
        _ => sync_name(path, &File::open(path)?),
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::durable_directory::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_whole_path_is_created_for_its_owner_alone() {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let path = temporary.path().join("a/b");
        for _ in 0..2 {
            create_directory(&path).expect("created, or there already");
            for created in [&path, &temporary.path().join("a")] {
                let mode = created.metadata().expect("it is there").permissions().mode();
                assert_eq!(mode & 0o777, DIRECTORY_MODE, "{}", created.display());
            }
        }
    }

    /// Like squashfs, procfs cannot sync a directory.
    #[test]
    fn a_mount_point_may_be_in_a_directory_that_cannot_be_synced() {
        assert!(File::open("/proc").expect("it is mounted").sync_all().is_err());
        create_directory(Path::new("/proc/self")).expect("it exists");
    }
}
