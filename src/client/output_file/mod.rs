//! How backups and secrets leave the programs: readable for their owner only, and durable.
//!
//! | target | what happens |
//! |---|---|
//! | the name of a file | the file appears when it is complete and synced |
//! | standard output, redirected to a file | the file becomes private before the first byte, and is synced at the end |
//! | a pipe or a device | it gets the bytes as they come; a disk is synced at the end |

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "it writes files")]

mod atomic;

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;

pub use atomic::{AtomicFile, rename_to_new};

/// The mode of a file with keys or secrets.
const MODE: u32 = 0o600;

/// What to do if the target already stores data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Existing {
    /// Replace it. The new file gets its owner, and its permissions unless these admit everybody.
    Replace,
    /// Fail with [`ErrorKind::AlreadyExists`].
    Refuse,
}

/// An output that is being written.
#[derive(Debug)]
pub struct OutputFile(Target);

#[derive(Debug)]
enum Target {
    Named(AtomicFile),
    Stream(File),
}

impl OutputFile {
    /// Opens a file, a pipe or a device; `-` is standard output.
    ///
    /// # Errors
    /// It cannot be written, or `existing` forbids that.
    pub fn create(path: &Path, existing: Existing) -> io::Result<OutputFile> {
        if is_standard_output(path) {
            return OutputFile::of_stream(io::stdout().as_fd().try_clone_to_owned()?.into());
        }

        let kind = fs::metadata(path).ok().map(|found| found.file_type());
        let stores_nothing = kind.is_some_and(|kind| kind.is_fifo() || kind.is_char_device());
        if existing == Existing::Refuse && !stores_nothing && path.symlink_metadata().is_ok() {
            return Err(ErrorKind::AlreadyExists.into());
        }

        if kind.is_some_and(|kind| !kind.is_file()) {
            return OutputFile::of_stream(File::options().write(true).open(path)?);
        }

        let named = AtomicFile::with(path, existing)?;
        // An operator may have shared the former file with a group. If everybody could read it, that was only the
        // umask.
        if named.file().metadata()?.permissions().mode() & 0o007 != 0 {
            // Some file systems, such as FAT, have no permissions.
            let _ = named.file().set_permissions(Permissions::from_mode(MODE));
        }
        Ok(OutputFile(Target::Named(named)))
    }

    fn of_stream(file: File) -> io::Result<OutputFile> {
        if file.metadata()?.is_file() {
            // This fails for another user's file, as after `sudo -u dkc`. A new token must be printed all the same.
            let _ = file.set_permissions(Permissions::from_mode(MODE));
        }
        Ok(OutputFile(Target::Stream(file)))
    }

    /// Whether the bytes would go to a terminal.
    #[must_use]
    pub fn is_terminal(&self) -> bool {
        self.file().is_terminal()
    }

    /// The file to write to.
    #[must_use]
    pub fn file(&self) -> &File {
        match &self.0 {
            Target::Named(named) => named.file(),
            Target::Stream(file) => file,
        }
    }

    /// Makes the output durable, and gives a file its name.
    ///
    /// # Errors
    /// The disk is full or has failed.
    pub fn finish(self) -> io::Result<()> {
        let file = match self.0 {
            Target::Named(named) => return named.finish(),
            Target::Stream(file) => file,
        };
        let kind = file.metadata()?.file_type();
        if kind.is_file() || kind.is_block_device() {
            file.sync_all()?;
        }

        // The shell may have just created the file, so its name has to become durable too.
        match fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())) {
            Ok(path) if kind.is_file() => sync_name(&path, &file),
            _ => Ok(()),
        }
    }
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a secret to standard output.
///
/// # Errors
/// Those of standard output.
pub fn print_secret(text: &str) -> io::Result<()> {
    io::stdout().flush()?;
    let mut output = OutputFile::create(Path::new("-"), Existing::Replace)?;
    output.write_all(text.as_bytes())?;
    output.finish()
}

/// Whether a path names standard output. That may be a file that other programs write to as well, so it must not be
/// replaced.
#[must_use]
pub fn is_standard_output(path: &Path) -> bool {
    ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"].iter().any(|name| path.as_os_str() == *name)
}

/// Makes the name `path` durable. If its folder cannot be opened or synced, syncs the file system, which has `file`.
///
/// # Errors
/// The disk has failed.
pub fn sync_name(path: &Path, file: &File) -> io::Result<()> {
    match File::open(folder(path)).map(|folder| folder.sync_all()) {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) if error.kind() != ErrorKind::InvalidInput => Err(error),
        _ => Ok(rustix::fs::syncfs(file)?),
    }
}

/// The folder that has a path.
#[doc(hidden)]
pub fn folder(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirected_file_is_private_before_its_first_byte() {
        let file = tempfile::tempfile().unwrap();
        file.set_permissions(Permissions::from_mode(0o644)).unwrap();
        let output = OutputFile::of_stream(file).unwrap();
        assert_eq!(output.file().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        output.finish().unwrap();
    }

    #[test]
    fn a_replaced_file_keeps_its_group_but_does_not_stay_public() {
        for (before, after) in [(0o644, 0o600), (0o640, 0o640)] {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::set_permissions(&file, Permissions::from_mode(before)).unwrap();
            OutputFile::create(file.path(), Existing::Replace).unwrap().finish().unwrap();
            assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, after);
        }
    }

    #[test]
    fn a_file_that_appears_meanwhile_is_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        let output = OutputFile::create(&path, Existing::Refuse).unwrap();
        fs::write(&path, "first").unwrap();
        assert_eq!(output.finish().unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!((fs::read(&path).unwrap(), fs::read_dir(&folder).unwrap().count()), (b"first".to_vec(), 1));
    }

    #[test]
    fn a_pipe_is_written_although_it_exists() {
        let (reader, writer) = io::pipe().unwrap();
        let path = format!("/dev/fd/{}", writer.as_raw_fd());
        let mut output = OutputFile::create(Path::new(&path), Existing::Refuse).unwrap();
        output.write_all(b"bytes").unwrap();
        output.finish().unwrap();
        drop(writer);
        assert_eq!(io::read_to_string(reader).unwrap(), "bytes");
    }

    #[test]
    fn a_folder_that_cannot_be_opened_is_no_failure() {
        let file = File::from(rustix::fs::memfd_create("output", rustix::fs::MemfdFlags::CLOEXEC).unwrap());
        sync_name(&tempfile::tempdir().unwrap().path().join("hidden/file"), &file).unwrap();
    }
}
