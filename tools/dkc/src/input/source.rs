//! Opens the input: regular files, and pipes and terminals, which may pause.

use crate::input::sink::ClusterSink;
use crate::interrupt::Interrupt;
use crate::output::keys::escape;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::OFlags;
use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, IsTerminal, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

/// A path in escaped form, for messages.
pub(crate) fn shown(path: &Path) -> String {
    escape(path.as_os_str().as_bytes())
}

/// An opened input.
pub(crate) struct Source {
    pub(crate) file: File,
    /// Whether it may pause for any length of time.
    pub(crate) may_pause: bool,
}

impl Source {
    /// Opens a file; `-` is standard input.
    ///
    /// # Errors
    /// Those of the system.
    pub(crate) fn open(path: &Path) -> io::Result<Source> {
        let file = if path == Path::new("-") {
            File::from(io::stdin().as_fd().try_clone_to_owned()?)
        } else {
            // Otherwise, opening a FIFO would block until it has a writer, and signals could not stop that.
            OpenOptions::new().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path)?
        };
        let kind = file.metadata()?.file_type();
        Ok(Source { file, may_pause: !kind.is_file() && !kind.is_dir() })
    }

    /// Whether the input is typed on a terminal.
    pub(crate) fn is_terminal(&self) -> bool {
        self.file.is_terminal()
    }

    /// Waits at most this long for input, or for its end. Returns whether a read would not block.
    pub(crate) fn is_readable_within(&self, time: Duration) -> bool {
        let timeout = Timespec::try_from(time).unwrap_or_default();
        poll(&mut [PollFd::new(&self.file, PollFlags::IN)], Some(&timeout)).is_ok_and(|ready| ready > 0)
    }
}

/// Reads an input. While it pauses, answers to earlier requests are processed. After a signal this returns an error and
/// not the end of the file, because the end would turn a partial line into a complete one.
pub(crate) struct PausableReader<'a, S> {
    pub(crate) source: &'a Source,
    pub(crate) sink: &'a RefCell<S>,
    pub(crate) interrupt: &'a Interrupt,
}

impl<S: ClusterSink> Read for PausableReader<'_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let files = [self.source.file.as_fd(), self.interrupt.as_file()];
            let has_failed = self.source.may_pause && self.sink.borrow_mut().wait(&files).is_err();
            if has_failed || self.interrupt.signal().is_some() {
                return Err(io::Error::other("stopped"));
            }
            match (&self.source.file).read(buffer) {
                Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
                result => return result,
            }
        }
    }
}

/// Fails after a signal.
pub(crate) struct Stoppable<'a, R> {
    pub(crate) source: R,
    pub(crate) interrupt: &'a Interrupt,
}

impl<R: Read> Read for Stoppable<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.interrupt.signal().is_some() { Err(io::Error::other("stopped")) } else { self.source.read(buffer) }
    }
}

/// Calls `advance` with the number of bytes of each read.
pub(crate) struct Observed<R, F> {
    pub(crate) source: R,
    pub(crate) advance: F,
}

impl<R: Read, F: FnMut(usize)> Read for Observed<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.source.read(buffer).inspect(|&count| (self.advance)(count))
    }
}
