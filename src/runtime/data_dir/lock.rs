//! The lock of a data directory, which admits one server at a time.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;
use thiserror::Error;

use crate::runtime::os::durable_directory::create_directory;

/// Name of the lock file. It stays when the server ends; the kernel releases the lock with the process, however that
/// ends.
pub(crate) const LOCK_FILE: &str = "LOCK";
/// How long to wait for a holder that was killed. The kernel frees its memory first, which takes seconds if it is
/// large.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(120);
/// How often the lock is tried meanwhile.
const EXIT_POLL: Duration = Duration::from_millis(10);

/// Locks a data directory until it is dropped.
#[derive(Debug)]
pub struct DirectoryLock {
    _file: File,
}

/// Why a data directory could not be locked.
#[derive(Debug, Error)]
#[allow(missing_docs)] // The messages say it.
pub enum LockError {
    #[error("cannot {action} {path}: {error}", path = .path.display())]
    Io { action: &'static str, path: PathBuf, error: io::Error },
    #[error("the data directory {directory} is in use by {holder}; stop that server, or choose another --data-dir",
        directory = .directory.display())]
    InUse { directory: PathBuf, holder: String },
}

impl DirectoryLock {
    /// Creates the data directory if it is missing, durably, and locks it.
    ///
    /// # Errors
    /// If another process holds it, or the file system refuses.
    pub fn acquire(directory: &Path) -> Result<DirectoryLock, LockError> {
        let path = directory.join(LOCK_FILE);
        let failed = |action, path: &Path| {
            let path = path.to_path_buf();
            move |error| LockError::Io { action, path, error }
        };
        create_directory(directory).map_err(failed("create", directory))?;
        // Do not truncate: until we have the lock, the file contains the process id of the holder.
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            // Otherwise a link could make a command that root runs overwrite any file.
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(&path)
            .map_err(failed("open", &path))?;
        lock(&file, FlockOperation::NonBlockingLockExclusive, directory, &path, is_exiting)?;
        // Only for error messages. On a full disk there may be no room for it. Other content is another program's.
        if fs::read(&path).is_ok_and(|content| content.iter().all(|byte| b"0123456789\n\0".contains(byte))) {
            let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
        }
        Ok(DirectoryLock { _file: file })
    }

    /// Locks a data directory against writers, and writes nothing, not even the process id. `None` if it has no lock
    /// file, because then no server has ever used it.
    ///
    /// # Errors
    /// If another process holds it, or the file system refuses.
    pub fn acquire_read_only(directory: &Path) -> Result<Option<DirectoryLock>, LockError> {
        let path = directory.join(LOCK_FILE);
        match File::open(&path) {
            Ok(file) => {
                // On NFS, an exclusive lock would need a descriptor that is open for writing.
                lock(&file, FlockOperation::NonBlockingLockShared, directory, &path, is_exiting)?;
                Ok(Some(DirectoryLock { _file: file }))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(LockError::Io { action: "open", path, error }),
        }
    }
}

/// Locks `file`, which is at `path` and has the process id of its holder. Waits only for a holder that is exiting, for
/// at most [`EXIT_WAIT_MAX`].
fn lock(
    file: &File,
    operation: FlockOperation,
    directory: &Path,
    path: &Path,
    mut is_exiting: impl FnMut(u32) -> bool,
) -> Result<(), LockError> {
    let since = Instant::now();
    let mut is_logged = false;
    loop {
        // The holder is read before the attempt. If it ends in between, it has released the lock.
        let holder = fs::read_to_string(path).unwrap_or_default();
        let will_be_free = holder.trim().parse().is_ok_and(&mut is_exiting) && since.elapsed() < EXIT_WAIT_MAX;

        match flock(file, operation) {
            Ok(()) => return Ok(()),
            Err(Errno::WOULDBLOCK) if will_be_free => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::info!(
                        process = holder.trim(),
                        "waiting for the killed server of this data directory to end"
                    );
                }
                std::thread::sleep(EXIT_POLL);
            }
            Err(Errno::WOULDBLOCK) => {
                let holder = match holder.trim() {
                    "" => "another process".into(),
                    process => format!("process {process}"),
                };
                return Err(LockError::InUse { directory: directory.into(), holder });
            }
            Err(errno) => return Err(LockError::Io { action: "lock", path: path.into(), error: errno.into() }),
        }
    }
}

/// Whether a process was killed, or its main thread has ended. Its other threads may still be freeing memory.
fn is_exiting(process: u32) -> bool {
    const SIGKILL_BIT: u64 = 1 << 8;
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    status.lines().filter_map(|line| line.split_once(':')).any(|(name, value)| match name {
        "State" => value.trim().starts_with('Z'),
        "ShdPnd" => u64::from_str_radix(value.trim(), 16).is_ok_and(|pending| pending & SIGKILL_BIT != 0),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use crate::runtime::data_dir::lock::*;

    #[test]
    fn the_lock_overwrites_no_file_of_another_program() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let (path, other) = (parent.path().join(LOCK_FILE), parent.path().join("other"));
        fs::write(&path, "held by the backup job").expect("written");
        drop(DirectoryLock::acquire(parent.path()).expect("locked"));
        assert_eq!(fs::read_to_string(&path).expect("read"), "held by the backup job");

        fs::remove_file(&path).expect("removed");
        fs::write(&other, "12").expect("written");
        std::os::unix::fs::symlink(&other, &path).expect("linked");
        assert!(matches!(DirectoryLock::acquire(parent.path()), Err(LockError::Io { action: "open", .. })));
        assert_eq!(fs::read_to_string(&other).expect("read"), "12");
    }

    #[test]
    fn a_directory_serves_one_server_at_a_time() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let directory = parent.path().join("a/b");
        let lock = DirectoryLock::acquire(&directory).expect("created and locked");
        let error = DirectoryLock::acquire(&directory).expect_err("held").to_string();
        assert!(error.contains(&format!("in use by process {}", std::process::id())), "{error}");
        drop(lock);
        DirectoryLock::acquire(&directory).expect("free again");
        let mode = std::os::unix::fs::PermissionsExt::mode(&directory.metadata().expect("it is there").permissions());
        assert_eq!(mode & 0o077, 0, "the data is for its owner alone");
    }

    #[test]
    fn a_killed_server_is_awaited() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        // Without a real process: a child would share the locks and sockets of all other tests until it has started.
        let mut held = Some(DirectoryLock::acquire(directory.path()).expect("locked"));
        let path = directory.path().join(LOCK_FILE);
        let file = File::open(&path).expect("it is there");
        let mut attempts = 0;
        let is_exiting = |_| {
            attempts += 1;
            held.take_if(|_| attempts == 3);
            true
        };
        lock(&file, FlockOperation::NonBlockingLockExclusive, directory.path(), &path, is_exiting).expect("released");
    }

    #[test]
    fn a_read_only_lock_excludes_servers_and_writes_nothing() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        assert!(DirectoryLock::acquire_read_only(parent.path()).expect("nobody holds it").is_none());
        assert_eq!(fs::read_dir(parent.path()).expect("it is there").count(), 0);
        drop(DirectoryLock::acquire(parent.path()).expect("locked"));
        let before = fs::read(parent.path().join(LOCK_FILE)).expect("it is there");
        let look = DirectoryLock::acquire_read_only(parent.path()).expect("free").expect("there is a file");
        assert!(DirectoryLock::acquire(parent.path()).is_err());
        DirectoryLock::acquire_read_only(parent.path()).expect("readers share the lock");
        assert_eq!(fs::read(parent.path().join(LOCK_FILE)).expect("it is there"), before);
        drop(look);
        let _server = DirectoryLock::acquire(parent.path()).expect("free again");
        assert!(DirectoryLock::acquire_read_only(parent.path()).is_err());
    }

    #[test]
    fn a_path_that_cannot_be_a_directory_is_named() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let file = parent.path().join("file");
        fs::write(&file, "").expect("written");
        let error = DirectoryLock::acquire(&file.join("data")).expect_err("not a directory").to_string();
        assert!(error.contains("file/data"), "{error}");
    }
}
