//! Ordinary system calls on threads: the disk back end without io_uring, and the *file thread* of both back ends.
//!
//! ```text
//! store ─┬─ open, status, truncate, close ─► file thread ─┬─► completions, eventfd ─► store
//!        ├─ appends ───────────────────────► 1 thread    ─┤
//!        └─ other calls ───────────────────► 3 threads   ─┘
//! ```
//!
//! The queues are short, because a disk submits one call per slot at a time. The file thread keeps the order of its
//! calls. So an open sees the space that earlier closes have freed, and descriptors cannot pile up in its queue.
//!
//! The threads end when the back end and its files are dropped. They are not joined, because a hung disk may hold one
//! for ever.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd, IntoRawFd, OwnedFd};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{self, AtFlags, Mode};
use rustix::io::{Errno, pread, pwrite, pwritev2, retry_on_intr};

use super::open_file::OpenFile;
use super::segment_dir::FILE_MODE;
use super::syscall::{Completion, FileStatus, Job, Submission, Syscall};
use crate::runtime::os::helper_thread;
use crate::types::disk_io::DiskIo;

/// One each for the next log segment, for checkpoints, and for freeing disk space.
const BACKGROUND_THREADS: usize = 3;

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

pub(super) struct Threads {
    files: Sender<Job>,
    appends: Sender<Job>,
    background: Sender<Job>,
    completions: Receiver<Completion>,
    /// Received, but not taken yet.
    peeked: Option<Completion>,
    eventfd: Arc<OwnedFd>,
}

impl Threads {
    /// With io_uring, only the file thread starts.
    pub(super) fn start(disk_io: DiskIo, cpus: &[usize]) -> io::Result<Threads> {
        let eventfd = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let (completed, completions) = mpsc::channel();
        let start_pool = |name: &str, threads: usize| {
            let (queue, jobs) = mpsc::channel();
            let jobs = Arc::new(Mutex::new(jobs));
            for _ in 0..threads {
                let worker = Worker { jobs: jobs.clone(), completed: completed.clone(), eventfd: eventfd.clone() };
                helper_thread::spawn_on(cpus.to_vec(), name, move || worker.run())?;
            }
            io::Result::Ok(queue)
        };
        let (log_threads, background_threads) = if disk_io == DiskIo::Uring { (0, 0) } else { (1, BACKGROUND_THREADS) };
        let files = start_pool("disk-files", 1)?;
        let appends = start_pool("disk-log", log_threads)?;
        let background = start_pool("disk-background", background_threads)?;
        Ok(Threads { files, appends, background, completions, peeked: None, eventfd })
    }

    /// A file that the file thread will close.
    pub(super) fn adopt(&self, descriptor: OwnedFd, status: FileStatus) -> OpenFile {
        OpenFile::new(descriptor, status, self.files.clone())
    }

    /// # Safety
    /// What `submission` borrows must stay valid and unchanged until all its completions were taken.
    pub(super) unsafe fn submit(&self, slot: usize, submission: Submission<'_>) -> io::Result<()> {
        let queue = match submission {
            _ if submission.is_for_file_thread() => &self.files,
            Submission::Append { .. } => &self.appends,
            Submission::Background(_) => &self.background,
        };
        // SAFETY: only the lifetime changes. A worker has dropped the submission when it sends the first completion.
        let submission = unsafe { std::mem::transmute::<Submission<'_>, Submission<'static>>(submission) };
        queue.send(Job::Run(slot, submission)).map_err(|_| io::Error::other("a thread has ended"))
    }

    pub(super) fn take_completion(&mut self) -> Option<Completion> {
        self.peeked.take().or_else(|| self.completions.try_recv().ok())
    }

    pub(super) fn has_completion(&mut self) -> bool {
        self.peeked = self.take_completion();
        self.peeked.is_some()
    }

    pub(super) fn wait(&mut self, timeout: Duration) {
        self.peeked = self.peeked.or_else(|| self.completions.recv_timeout(timeout).ok());
    }

    /// Written to after the completions of each submission, and never read.
    pub(super) fn eventfd(&self) -> BorrowedFd<'_> {
        self.eventfd.as_fd()
    }
}

struct Worker {
    jobs: Arc<Mutex<Receiver<Job>>>,
    completed: Sender<Completion>,
    eventfd: Arc<OwnedFd>,
}

impl Worker {
    fn run(&self) {
        while let Some(job) = self.next_job() {
            let (slot, submission) = match job {
                Job::Run(slot, submission) => (slot, submission),
                Job::Close(descriptor) => {
                    drop(descriptor);
                    continue;
                }
            };
            let mut status = FileStatus::default();
            let Performed { result, synced } = perform(submission, &mut status);
            let sync = synced.map(|result| Completion { slot, is_sync: true, result, status });
            for completion in [Completion { slot, is_sync: false, result, status }].into_iter().chain(sync) {
                // Fails only if the disk was dropped.
                let _ = self.completed.send(completion);
            }
            // Fails only if the counter of 64 bits is full.
            let _ = rustix::io::write(&self.eventfd, &1_u64.to_ne_bytes());
        }
    }

    fn next_job(&self) -> Option<Job> {
        self.jobs.lock().ok()?.recv().ok()
    }
}

/// The results of a submission, encoded as io_uring does.
struct Performed {
    /// The result of the first call.
    result: i32,
    /// The result of the linked sync, if there is one.
    synced: Option<i32>,
}

/// Makes the calls of a submission. As in io_uring, a failed or short write cancels its linked sync.
fn perform(submission: Submission<'_>, status: &mut FileStatus) -> Performed {
    match submission {
        Submission::Background(mut call) => Performed { result: result_of(&mut call, status), synced: None },
        Submission::Append { mut write, sync } => {
            let written = result_of(&mut write, status);
            let is_whole = matches!(write, Syscall::Write { bytes, .. } if usize::try_from(written) == Ok(bytes.len()));
            let canceled = -Errno::CANCELED.raw_os_error();
            let synced = sync.map(|mut sync| if is_whole { result_of(&mut sync, status) } else { canceled });
            Performed { result: written, synced }
        }
    }
}

/// Makes a call, and encodes its result as io_uring does. Linux reads and writes less than 2 GiB at a time.
fn result_of(call: &mut Syscall<'_>, status: &mut FileStatus) -> i32 {
    retry_on_intr(|| invoke(call, status)).map_or_else(|errno| -errno.raw_os_error(), |count| count as i32)
}

fn invoke(call: &mut Syscall<'_>, status: &mut FileStatus) -> Result<usize, Errno> {
    match *call {
        Syscall::Open { directory, name, flags } => {
            let file = fs::openat(directory, name, flags, Mode::from_raw_mode(FILE_MODE))?;
            *status = retry_on_intr(|| status_of(file.as_fd()))?;
            return Ok(file.into_raw_fd() as usize);
        }
        Syscall::Status { file } => *status = status_of(file)?,
        Syscall::Truncate { file, bytes } => fs::ftruncate(file, bytes)?,
        Syscall::Read { file, offset, ref mut into } => return pread(file, &mut **into, offset),
        Syscall::Write { file, offset, bytes, flags } if flags.is_empty() => return pwrite(file, bytes, offset),
        Syscall::Write { file, offset, bytes, flags } => return pwritev2(file, &[IoSlice::new(bytes)], offset, flags),
        Syscall::Sync { file, data_only: true } => fs::fdatasync(file)?,
        Syscall::Sync { file, data_only: false } => fs::fsync(file)?,
        Syscall::Rename { directory, from, to, flags } => fs::renameat_with(directory, from, directory, to, flags)?,
        Syscall::Unlink { directory, name } => fs::unlinkat(directory, name, AtFlags::empty())?,
        Syscall::Allocate { file, offset, bytes, flags } => fs::fallocate(file, flags, offset, bytes)?,
        Syscall::Sleep(time) => std::thread::sleep(time),
    }
    Ok(0)
}

pub(super) fn status_of(file: BorrowedFd<'_>) -> Result<FileStatus, Errno> {
    let stat = fs::fstat(file)?;
    let space = fs::fstatvfs(file).ok().filter(|space| space.f_blocks > 0);
    Ok(FileStatus {
        bytes: stat.st_size as u64,
        allocated_bytes: stat.st_blocks as u64 * STAT_BLOCK_BYTES,
        has_name: stat.st_nlink > 0,
        free_bytes: space.map(|space| space.f_bavail.saturating_mul(space.f_frsize)),
    })
}
