//! A buffer between an export and a slow reader: first in memory, then in an unnamed temporary file.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Bytes in memory, at most; one write may exceed it.
const MEMORY_BYTES_MAX: usize = 8 << 20;
/// Bytes per read of the file.
const CHUNK_BYTES: u64 = 256 << 10;
/// How often to check whether the reader has closed its end while there is nothing to write.
const READER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Accepts all writes at once, and passes them on in the same order.
pub(super) struct Spool {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The older data.
    memory: VecDeque<Vec<u8>>,
    memory_bytes: usize,
    /// The newer data, from `taken` to `written`.
    file: Option<File>,
    taken: u64,
    written: u64,
    has_ended: bool,
    /// Why the output failed.
    failure: Option<ErrorKind>,
}

impl Spool {
    pub(super) fn new() -> Spool {
        Spool { state: Mutex::default(), changed: Condvar::new() }
    }

    /// Marks the end of the data.
    pub(super) fn end(&self) {
        self.lock().has_ended = true;
        self.changed.notify_all();
    }

    /// Writes the buffered data to `out` as it comes, until the end.
    ///
    /// # Errors
    /// Those of `out`, and of the temporary file. After an error, writing to the spool fails too.
    pub(super) fn write_to(&self, mut out: &File) -> io::Result<()> {
        let result = (|| {
            while let Some(chunk) = self.take(out)? {
                out.write_all(&chunk)?;
            }
            Ok(())
        })();
        if let Err(error) = &result {
            let error: &io::Error = error;
            self.lock().failure = Some(error.kind());
            self.changed.notify_all();
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next bytes; `None` at the end.
    fn take(&self, out: &File) -> io::Result<Option<Vec<u8>>> {
        let mut state = self.lock();
        loop {
            if let Some(chunk) = state.take()? {
                self.changed.notify_all();
                return Ok(Some(chunk));
            }
            if state.has_ended {
                return Ok(None);
            }
            state = self.changed.wait_timeout(state, READER_CHECK_INTERVAL).unwrap_or_else(PoisonError::into_inner).0;
            if is_reader_gone(out) {
                return Err(ErrorKind::BrokenPipe.into());
            }
        }
    }
}

impl State {
    fn take(&mut self) -> io::Result<Option<Vec<u8>>> {
        if let Some(chunk) = self.memory.pop_front() {
            self.memory_bytes -= chunk.len();
            return Ok(Some(chunk));
        }
        let Some(file) = &self.file else { return Ok(None) };
        if self.taken >= self.written {
            return Ok(None);
        }

        let mut chunk = vec![0; CHUNK_BYTES.min(self.written - self.taken) as usize];
        file.read_exact_at(&mut chunk, self.taken)?;
        self.taken += chunk.len() as u64;
        if self.taken == self.written {
            (self.taken, self.written) = (0, 0);
            file.set_len(0)?;
        }
        Ok(Some(chunk))
    }

    /// Appends bytes to the file. Returns false if the disk is full.
    fn append_to_file(&mut self, bytes: &[u8]) -> bool {
        if self.file.is_none() {
            self.file = tempfile::tempfile().ok();
        }
        let is_kept = self.file.as_ref().is_some_and(|file| file.write_all_at(bytes, self.written).is_ok());
        self.written += if is_kept { bytes.len() as u64 } else { 0 };
        is_kept
    }
}

impl Write for &Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        loop {
            if let Some(failure) = state.failure {
                return Err(failure.into());
            }
            if state.taken == state.written && state.memory_bytes < MEMORY_BYTES_MAX {
                state.memory_bytes += bytes.len();
                state.memory.push_back(bytes.to_vec());
                break;
            }
            if state.append_to_file(bytes) {
                break;
            }
            // If the disk is full, the only choice is to wait for the reader.
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        drop(state);
        self.changed.notify_all();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether the reader has closed its end.
fn is_reader_gone(out: &File) -> bool {
    let mut fds = [PollFd::new(out, PollFlags::empty())];
    let is_told = poll(&mut fds, Some(&Timespec::default())).is_ok_and(|count| count > 0);
    is_told && fds[0].revents().contains(PollFlags::ERR)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, pipe};
    use std::thread;

    #[test]
    fn a_paused_reader_does_not_block_the_writer() {
        let (mut reader, writer) = pipe().expect("a pipe");
        let writer = File::from(std::os::fd::OwnedFd::from(writer));
        let spool = Spool::new();
        let line = |number: u32| format!("{number:0>1000}\n").into_bytes();
        thread::scope(|scope| {
            let taking = scope.spawn(|| {
                let result = spool.write_to(&writer);
                drop(writer);
                result
            });
            // This is more than pipe and memory hold, and nothing is read meanwhile.
            (0..20_000).for_each(|number| (&spool).write_all(&line(number)).expect("kept"));
            let mut read = vec![0; 15_000 * 1_001];
            reader.read_exact(&mut read).expect("there");
            (20_000..21_000).for_each(|number| (&spool).write_all(&line(number)).expect("kept"));
            spool.end();
            reader.read_to_end(&mut read).expect("there");
            taking.join().expect("no panic").expect("all was taken");
            assert!(read == (0..21_000).flat_map(line).collect::<Vec<u8>>());
        });
    }

    #[test]
    fn a_reader_that_is_gone_is_noticed() {
        let (reader, writer) = pipe().expect("a pipe");
        let writer = File::from(std::os::fd::OwnedFd::from(writer));
        let spool = Spool::new();
        drop(reader);
        // Although nothing is written.
        assert_eq!(spool.write_to(&writer).map_err(|error| error.kind()), Err(ErrorKind::BrokenPipe));
        assert_eq!((&spool).write_all(b"a").map_err(|error| error.kind()), Err(ErrorKind::BrokenPipe));
    }
}
