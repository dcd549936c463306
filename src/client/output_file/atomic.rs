//! A file that appears under its name only when it is complete and durable.
//!
//! Until then it has no name, if the file system supports that (`O_TMPFILE`), so nothing is left behind if the program
//! is killed, except in the moment between naming the file and renaming it. On other file systems it is called
//! `NAME.partial`, and is removed unless the program is killed.

use super::{Existing, MODE, folder, sync_name};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, RenameFlags, linkat, renameat_with};
use rustix::io::Errno;
use std::fs::{self, File, Permissions, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// Maximum number of symbolic links to follow, as in the kernel.
const LINKS_MAX: usize = 40;

/// A file that is being written. Dropping it removes it.
#[derive(Debug)]
pub struct AtomicFile {
    file: File,
    path: PathBuf,
    partial: PathBuf,
    /// Whether the file exists under the name `partial`.
    is_named: bool,
    existing: Existing,
}

impl AtomicFile {
    /// Creates an empty file that will replace `path`, or the target of that link.
    ///
    /// # Errors
    /// The folder does not exist or is not writable.
    pub fn create(path: &Path) -> io::Result<AtomicFile> {
        AtomicFile::with(path, Existing::Replace)
    }

    pub(super) fn with(path: &Path, existing: Existing) -> io::Result<AtomicFile> {
        let path = resolve(path)?;
        let partial = |end: &str| {
            let mut name = path.as_os_str().to_owned();
            name.push(end);
            PathBuf::from(name)
        };

        if let Some(file) = create_unnamed(folder(&path)) {
            // A random name, in case that two programs finish at the same time.
            let partial = partial(&format!(".{:016x}.partial", RandomState::new().hash_one(0)));
            protect_like(&path, &file)?;
            return Ok(AtomicFile { file, path, partial, is_named: false, existing });
        }

        // `new` is made first, so that dropping it removes the file if the next step fails.
        let partial = partial(".partial");
        let new = AtomicFile { file: create_locked(&partial)?, path, partial, is_named: true, existing };
        protect_like(&new.path, &new.file)?;
        Ok(new)
    }

    /// The file to write to.
    #[must_use]
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Makes the file durable, and atomically replaces what was at its path.
    ///
    /// # Errors
    /// The disk is full or has failed; then the path is unchanged. Only if the last step fails, which syncs the folder,
    /// the new file is there, and a power failure may undo that.
    pub fn finish(mut self) -> io::Result<()> {
        self.file.sync_all()?;

        if !self.is_named {
            // `linkat` cannot replace an existing file, but `rename` can.
            let unnamed = format!("/proc/self/fd/{}", self.file.as_raw_fd());
            linkat(CWD, unnamed, CWD, &self.partial, AtFlags::SYMLINK_FOLLOW)?;
            self.is_named = true;
        }
        match self.existing {
            Existing::Replace => fs::rename(&self.partial, &self.path)?,
            Existing::Refuse => rename_to_new(&self.partial, &self.path)?,
        }
        self.is_named = false;

        sync_name(&self.path, &self.file)
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if self.is_named {
            // The original error matters more than a failure to remove the file.
            let _ = fs::remove_file(&self.partial);
        }
    }
}

/// Gives a new file the owner, the group and the permissions of the one that it will replace, if there is one. An
/// export has all keys, so it must not become readable for others. Only root may set the owner. If the group cannot be
/// set, it gets the permissions of all others.
fn protect_like(replaced: &Path, new: &File) -> io::Result<()> {
    let Ok(replaced) = fs::metadata(replaced) else { return Ok(()) };
    let mode = replaced.mode() & 0o777;
    let has_group = fchown(new, None, Some(replaced.gid())).is_ok();
    let like_others = (mode & 0o007) << 3;
    let mode = if has_group { mode } else { (mode & !0o070) | like_others };
    new.set_permissions(Permissions::from_mode(mode))
        .map_err(|error| io::Error::other(format!("cannot set the permissions of the new file: {error}")))?;
    let _ = fchown(new, Some(replaced.uid()), None);
    Ok(())
}

/// Renames a file, unless the new name is taken.
///
/// # Errors
/// The name is taken, or the file system fails.
pub fn rename_to_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some file systems, such as NFS, cannot do both in one step.
        Err(Errno::INVAL | Errno::NOSYS) if to.symlink_metadata().is_ok() => Err(Errno::EXIST.into()),
        Err(Errno::INVAL | Errno::NOSYS) => fs::rename(from, to),
        renamed => Ok(renamed?),
    }
}

/// Follows symbolic links, even if the target does not exist yet.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        match fs::read_link(&path) {
            Ok(target) => path = folder(&path).join(target),
            Err(_) => return Ok(path),
        }
    }
    Err(Errno::LOOP.into())
}

/// Creates a file without a name, if the file system supports it.
fn create_unnamed(folder: &Path) -> Option<File> {
    let mode = Mode::from_raw_mode(MODE);
    let file = File::from(rustix::fs::open(folder, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, mode).ok()?);
    // The file gets its name through this path.
    fs::metadata(format!("/proc/self/fd/{}", file.as_raw_fd())).ok().map(|_| file)
}

/// Creates an empty file and locks it against other programs. A leftover file is reused.
fn create_locked(path: &Path) -> io::Result<File> {
    loop {
        let file = File::options().write(true).create(true).truncate(false).mode(MODE).open(path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(io::Error::other(format!("another program is writing to {}", path.display())));
            }
            Err(TryLockError::Error(error)) => {
                return Err(io::Error::other(format!("cannot lock {}: {error}", path.display())));
            }
        }

        // Another program may have finished between the open and the lock. Then this is its complete file, which has
        // another name now, and the loop tries again.
        let inode = file.metadata()?.ino();
        if fs::metadata(path).is_ok_and(|there| there.ino() == inode) {
            file.set_len(0)?;
            // Some file systems have no modes.
            let _ = file.set_permissions(Permissions::from_mode(MODE));
            return Ok(file);
        }
    }
}
