//! A thread that reads files through glommio, or with ordinary system calls where there is no io_uring.
//!
//! Linux counts a thread that waits in io_uring as iowait and as I/O pressure, whatever it waits for. So this thread
//! waits in glommio only for a file. For all else it blocks, which stops no other task: it has only one.
//!
//! This file works around three faults of glommio:
//!
//! - **Late wake-ups.** Its loop can go to sleep although a task is ready: when a completion that no task waits for
//!   arrives just before the tasks are run. The task then waits for the next event, which may never come. A timer is no
//!   cure, because the task that sets it again can be the one that waits. So a [`Heartbeat`] wakes the executor.
//! - **Wakers on other threads.** Dropping one races with the end of its task. So the task never ends.
//! - **`DmaFile::open` panics** if the file is removed meanwhile, or if /sys is incomplete. So it gets open files.

use std::fs::File;
use std::future::poll_fn;
use std::io;
use std::os::fd::{FromRawFd, IntoRawFd};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Poll, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use glommio::io::BufferedFile;

use crate::runtime::os::executors::{self, IoMode};
use crate::runtime::os::helper_thread;
use crate::wal::AlignedBuffer;

/// The interval of the heartbeat, which is the longest delay of a wake-up.
const HEARTBEAT: Duration = Duration::from_millis(250);
/// Size of one read. glommio aligns buffers of more than 64 KiB to 4 KiB, as `O_DIRECT` needs.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

/// Reads files for the task of its thread.
pub(crate) struct FileReader {
    /// `None` without glommio.
    heartbeat: Option<Heartbeat>,
}

impl FileReader {
    /// Starts a thread on these CPUs, which runs `task`. The thread stays until the process ends.
    ///
    /// # Errors
    /// If the executor or a thread cannot be started.
    pub(crate) fn spawn(
        name: &str,
        mode: IoMode,
        cpus: Vec<usize>,
        task: impl AsyncFnOnce(&FileReader) + Send + 'static,
    ) -> io::Result<()> {
        let (started, result) = mpsc::channel();
        helper_thread::spawn_on(cpus, name, move || {
            // The receiver waits for one message, so sending cannot fail.
            let run = async |reader: FileReader| -> io::Result<()> {
                let _ = started.send(Ok(()));
                task(&reader).await;
                loop {
                    thread::park();
                }
            };
            let ended = executors::executor(mode).and_then(|executor| match executor {
                Some(executor) => executor.run(async {
                    let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
                    run(FileReader { heartbeat: Some(Heartbeat::start(waker)?) }).await
                }),
                None => futures_lite::future::block_on(run(FileReader { heartbeat: None })),
            });
            let _ = started.send(ended);
        })?;
        result.recv().map_err(io::Error::other)?
    }

    /// Passes the chunks of a file to `consume`, until that has a result. After the end of the file they are empty. The
    /// file may have `O_DIRECT`.
    pub(crate) async fn read<T>(&self, file: File, mut consume: impl FnMut(&[u8]) -> Option<T>) -> io::Result<T> {
        let mut offset = 0;
        let Some(heartbeat) = &self.heartbeat else {
            let mut buffer = AlignedBuffer::zeroed(CHUNK_BYTES);
            loop {
                let count = file.read_at(&mut buffer, offset)?;
                offset += count as u64;
                if let Some(result) = consume(&buffer[..count]) {
                    return Ok(result);
                }
            }
        };

        // SAFETY: the descriptor is an open file, and `into_raw_fd` gives up its ownership.
        let file = unsafe { BufferedFile::from_raw_fd(file.into_raw_fd()) };
        let result = loop {
            let chunk = match heartbeat.during(file.read_at(offset, CHUNK_BYTES)).await {
                Ok(chunk) => chunk,
                Err(error) => break Err(os_error(error)),
            };
            offset += chunk.len() as u64;
            if let Some(result) = consume(&chunk) {
                break Ok(result);
            }
        };
        // The file was only read, so a failure loses nothing.
        drop(heartbeat.during(file.close()).await);
        result
    }
}

/// The error with its number, which glommio's own conversion drops.
fn os_error(error: glommio::GlommioError<()>) -> io::Error {
    error.raw_os_error().map_or_else(|| error.into(), io::Error::from_raw_os_error)
}

/// A thread that wakes the task while it waits in glommio. It is silent at other times, because glommio queues each
/// wake-up until its loop runs.
struct Heartbeat {
    is_waiting: Arc<AtomicBool>,
    thread: Thread,
}

impl Heartbeat {
    fn start(task: Waker) -> io::Result<Heartbeat> {
        let is_waiting = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&is_waiting);
        let beat = move || {
            loop {
                thread::sleep(HEARTBEAT);
                if shared.load(Ordering::Acquire) { task.wake_by_ref() } else { thread::park() }
            }
        };
        let thread = thread::Builder::new().name("heartbeat".into()).spawn::<_, ()>(beat)?.thread().clone();
        Ok(Heartbeat { is_waiting, thread })
    }

    async fn during<T>(&self, operation: impl Future<Output = T>) -> T {
        self.is_waiting.store(true, Ordering::Release);
        self.thread.unpark();
        let result = operation.await;
        self.is_waiting.store(false, Ordering::Release);
        result
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::file_reader::*;

    /// Only ends a test that hangs.
    const PATIENCE: Duration = Duration::from_secs(60);

    /// The future wakes nobody, and no timer or I/O is pending: only the heartbeat ends the sleep.
    #[test]
    fn the_heartbeat_runs_a_task_whose_wake_up_is_lost() {
        let (done, result) = mpsc::channel();
        let task = async move |reader: &FileReader| {
            if let Some(heartbeat) = &reader.heartbeat {
                let mut polls = 0;
                let lost_twice = poll_fn(|_| {
                    polls += 1;
                    if polls > 2 { Poll::Ready(()) } else { Poll::Pending }
                });
                heartbeat.during(lost_twice).await;
            }
            done.send(reader.heartbeat.as_ref().map(|beat| beat.is_waiting.load(Ordering::Acquire))).expect("sent");
        };
        FileReader::spawn("reader", IoMode::Auto, Vec::new(), task).expect("it starts");
        match result.recv_timeout(PATIENCE).expect("the task was not woken") {
            Some(is_beating) => assert!(!is_beating, "wake-ups would pile up during a pause"),
            None => dkc_testkit::skip("glommio needs io_uring and locked memory"),
        }
    }
}
