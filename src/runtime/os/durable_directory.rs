//! Creates directories that survive a power failure.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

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
    let existed = match made {
        Ok(()) => false,
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => true,
        Err(e) => return Err(e),
    };
    match File::open(parent) {
        // An administrator created the directory below one that we may enter but not read. Its durability is up to
        // them.
        Err(e) if existed && e.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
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
}
