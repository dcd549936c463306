//! The size and the free space of a file system.

use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::types::warning::{Warning, WarningKind};

/// How often a [`DiskWatch`] measures.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);

/// The space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// What users other than root can still write.
    pub free_bytes: u64,
    /// Its size.
    pub total_bytes: u64,
    /// Whether no file can be created, however much space is free.
    pub lacks_inodes: bool,
}

/// What to say if a file system [lacks inodes](DiskSpace::lacks_inodes).
pub(crate) const NO_INODES: &str = "no inodes are left, so no file can be created (`df -i`); delete files of \
                                    other programs, or enlarge the file system";

impl DiskSpace {
    /// Measures the file system of a path. A network file system may block for a long time.
    ///
    /// # Errors
    /// That of `statvfs`.
    pub fn of(path: &Path) -> io::Result<DiskSpace> {
        let status = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(status.f_frsize);
        // File systems without a limit, such as btrfs, report no inodes at all.
        let lacks_inodes = status.f_files > 0 && status.f_favail == 0;
        Ok(DiskSpace { free_bytes: bytes(status.f_bavail), total_bytes: bytes(status.f_blocks), lacks_inodes })
    }
}

/// A directory, or its nearest ancestor that exists, without symbolic links.
pub(crate) fn existing_directory(directory: &Path) -> PathBuf {
    let absolute = path::absolute(directory).unwrap_or_else(|_| directory.into());
    let existing = absolute.ancestors().find_map(|directory| directory.canonicalize().ok());
    existing.unwrap_or(absolute)
}

/// The free space for a directory that may not exist yet. `None` if the file system does not tell.
pub(crate) fn free_bytes_for(directory: &Path) -> Option<u64> {
    let space = DiskSpace::of(&existing_directory(directory)).ok()?;
    (space.total_bytes > 0).then_some(space.free_bytes)
}

/// Measures a file system on a thread of its own, so that health checks still get a reply when the disk hangs.
#[derive(Clone, Debug)]
pub struct DiskWatch(Arc<Mutex<Option<DiskSpace>>>);

impl DiskWatch {
    /// Measures once, and starts the thread, which runs until the process ends.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(path: PathBuf) -> io::Result<DiskWatch> {
        let latest = Arc::new(Mutex::new(DiskSpace::of(&path).ok()));
        let watch = DiskWatch(Arc::clone(&latest));
        std::thread::Builder::new().name("disk-space".into()).spawn(move || {
            loop {
                std::thread::sleep(MEASURE_INTERVAL);
                let space = DiskSpace::of(&path).ok();
                *latest.lock().unwrap_or_else(PoisonError::into_inner) = space;
            }
        })?;
        Ok(watch)
    }

    /// A warning while there are no inodes. To a store that looks like a full disk, but it needs other advice.
    pub(crate) fn warning(&self) -> Option<Warning> {
        self.space()?.lacks_inodes.then(|| Warning { kind: WarningKind::DiskSpace, text: NO_INODES.into() })
    }

    /// The latest measurement. `None` if it failed.
    #[must_use]
    pub fn space(&self) -> Option<DiskSpace> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
