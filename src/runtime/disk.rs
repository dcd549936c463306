//! Performs a store's disk operations, on its log and on the files of its checkpoints, without blocking the store.
//!
//! ```text
//! Disk ─► steps (log_ops, checkpoint_ops, freeing) ─► Syscall ─► BackEnd: ring or threads
//! ```
//!
//! The order of the steps and the meaning of their errors exist once, above the [`BackEnd`]. A durable append is a
//! linked pair, *write, then sync the data*. Small appends may sync by themselves instead (`RWF_DSYNC`), while that
//! proves faster (`sync_method`).
//!
//! Once the disk is open, the store's thread makes no system call on a file, not even `close` (`open_file`). So a
//! stalled disk delays writes, but no read and no heartbeat.
//!
//! # How a driver uses it
//!
//! [`Disk::submit`] starts an operation, and [`Disk::reap`] collects what has ended. A new completion wakes the
//! driver's epoll ([`Disk::register`]). Refusals and completions that are left over do not, so before the driver
//! sleeps, it asks [`Disk::has_ended`].
//!
//! # Limits
//!
//! At most [`DISK_OPERATIONS_MAX`] operations are under way, each in a slot. One more is refused and not queued: the
//! log has broken its promise. A further slot frees the disk space of removed files (`freeing`).
//!
//! # Memory that the back end uses
//!
//! Every call points to memory that its operation's slot owns: the buffer, the file names, the open file.
//! Only the last completion of an operation empties its slot; an error or a drop does not. When a `Disk` is
//! dropped, it waits until the back end has finished, for `DISK_CLOSE_MICROS_MAX` at most, and then leaks
//! what is still in use. If that were freed, a stuck device could later write freed memory into the log.
//!
//! # Errors
//!
//! Errors of the disk are returned in [`DiskDone`]. A read or write that ends with `EAGAIN` or `EINTR` is submitted
//! again first. A sync never is: after a failed one, the next may succeed although data is lost. If the back end itself
//! fails, every operation under way is reported as failed, although its outcome is unknown, and every later one is
//! refused.

pub(crate) mod advice;
pub mod back_end;
pub mod checkpoint_dir;
mod checkpoint_ops;
pub mod fill_pace;
mod freeing;
mod log_ops;
mod merge_memory;
mod open_file;
pub(crate) mod read_only;
pub(crate) mod recovery_progress;
mod ring;
pub mod scrubber;
pub mod segment_dir;
mod sync_method;
mod syscall;
mod threads;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::fs::OFlags;
use rustix::io::Errno;

use self::back_end::BackEnd;
use self::checkpoint_ops::CheckpointStep;
use self::fill_pace::FillPace;
use self::freeing::{FreeStep, Freeing};
use self::log_ops::{Append, LogDirHandle, LogProgress, LogStep, Refusal, answer};
use self::open_file::OpenFile;
use self::sync_method::{SyncMethod, SyncMethodChooser};
use self::syscall::{Completion, FileStatus, Submission, Syscall};
use crate::runtime::os::file_system::FileSystem;
use crate::runtime::reactor::epoll::Epoll;
use crate::runtime::reactor::metrics::DurationHistogram;
use crate::store::checkpoint::{FileDone, FileOp, FileOpId};
use crate::types::ids::SegmentEpoch;
use crate::types::limits::{DISK_OPERATIONS_MAX, WAL_WRITE_BYTES_MAX};
use crate::wal::{
    AlignedBuffer, DiskAction, DiskDone, DiskError, DiskOp, DiskOpId, segment_file_name, unfinished_file_name,
};
use checkpoint_dir::CheckpointDirectory;
use segment_dir::LogDirectory;

/// Largest log write that may be made durable by a flag of its own (`RWF_DSYNC`), where that is faster than an
/// fdatasync after it.
const APPEND_SYNCED_BYTES_MAX: usize = 64 << 10;
/// When a disk is closed, how long to wait until the kernel no longer uses its buffers. Buffers that are still in use
/// then are leaked.
const DISK_CLOSE_MICROS_MAX: u64 = 2_000_000;
/// How often a disk that is being closed looks for completions of the file thread, which do not end [`Disk::wait`].
const DISK_CLOSE_POLL: Duration = Duration::from_millis(1);
/// How often a read or write is submitted again after `EAGAIN` or `EINTR`.
const RETRIES_MAX: u32 = 8;

/// The slot that frees the disk space of removed files. It comes after those of the store's operations.
const FREEING_SLOT: usize = DISK_OPERATIONS_MAX;
/// Completions that one [`Disk::reap`] handles: all that can be pending. Each may start a step that ends at once, so
/// without a limit a whole segment could be filled between two turns.
const REAP_COMPLETIONS_MAX: usize = 2 * DISK_OPERATIONS_MAX + 1;

/// The disk of one store: performs [`DiskOp`]s in the directory of its log. Stays on the thread that opened
/// it.
pub struct Disk {
    back_end: BackEnd,
    site: LogDirHandle,
    /// For the files of checkpoints, once [`Disk::attach`] was called.
    checkpoints: Option<checkpoint_ops::CheckpointDirHandle>,
    /// Segments that this `Disk` made and that may still be written, by epoch: the current one and the
    /// prepared one.
    files: BTreeMap<SegmentEpoch, Rc<OpenFile>>,
    /// The operations under way.
    slots: [Option<Slot>; FREEING_SLOT + 1],
    /// Removed files that still have disk space.
    freeing: Freeing,
    /// Results that do not come from the kernel: refusals, and operations that were under way when the back end
    /// failed.
    refused: Vec<DiskDone>,
    /// Results of operations on the files of checkpoints.
    files_ended: Vec<FileDone>,
    /// Set when the back end fails or the disk is closed. After that no operation starts.
    closed: Option<String>,
    /// How long all appends have taken.
    append_times: DurationHistogram,
    /// The longest of them since [`Disk::take_longest_append_micros`].
    longest_append_micros: u64,
    /// How often calls were submitted to the back end.
    submissions: u64,
    /// Chooses how small appends are synced.
    sync_method: SyncMethodChooser,
    file_system: FileSystem,
}

/// An operation under way.
struct Slot {
    /// `None` if the store has not asked for it, or if the result was already reported because the back end failed. The
    /// kernel may still be working on it.
    id: Option<OperationId>,
    work: Operation,
    /// The file that the operation removes. While it is open, it keeps its disk space.
    removed: Option<OpenFile>,
    /// How often the present step was submitted again.
    retries: u32,
}

impl Slot {
    fn new(id: Option<OperationId>, work: Operation, removed: Option<OpenFile>) -> Slot {
        Slot { id, work, removed, retries: 0 }
    }

    /// Whether the step that has this result is a read or write that failed only for the moment, and has a retry left.
    fn should_retry(&self, result: i32) -> bool {
        let result = match &self.work {
            // The sync of a failed write is cancelled, and that completion must arrive first.
            Operation::Append(append) => append.synced.and(append.written),
            Operation::Chain(LogStep::Fill { .. })
            | Operation::File(CheckpointStep::Write { .. } | CheckpointStep::Read { .. }) => Some(result),
            _ => None,
        };
        self.retries < RETRIES_MAX
            && [Errno::AGAIN, Errno::INTR].iter().any(|errno| result == Some(-errno.raw_os_error()))
    }
}

/// The id of an operation, as the store knows it.
#[derive(Clone, Copy)]
enum OperationId {
    Log(DiskOpId),
    File(FileOpId),
}

enum Operation {
    Append(Append),
    Chain(LogStep),
    File(CheckpointStep),
    /// Open the file that an operation is about to remove or replace.
    BeforeRemoval {
        directory: Rc<OpenFile>,
        name: CString,
        then: Box<Operation>,
    },
    Free(FreeStep),
}

impl Disk {
    /// The disk of a log directory.
    ///
    /// # Errors
    /// If the process cannot open another file.
    pub fn open(directory: &LogDirectory, mut back_end: BackEnd, pace: FillPace) -> io::Result<Disk> {
        back_end.place_workers();
        let site = LogDirHandle {
            directory: Rc::new(back_end.adopt(directory.handle().try_clone()?, FileStatus::default())),
            direct_flag: directory.direct_flag(),
            zeros: Rc::new(AlignedBuffer::zeroed(fill_pace::PIECE_BYTES_MAX)),
            pace,
        };
        Ok(Disk {
            back_end,
            site,
            checkpoints: None,
            files: BTreeMap::new(),
            slots: [const { None }; FREEING_SLOT + 1],
            freeing: Freeing::default(),
            refused: Vec::new(),
            files_ended: Vec::new(),
            closed: None,
            append_times: DurationHistogram::default(),
            longest_append_micros: 0,
            submissions: 0,
            sync_method: SyncMethodChooser::on(directory.file_system()),
            file_system: directory.file_system(),
        })
    }

    /// Also performs operations on the files of checkpoints in this directory.
    ///
    /// # Errors
    /// If the process cannot open another file.
    pub fn attach(&mut self, directory: &CheckpointDirectory) -> io::Result<()> {
        let handle = self.back_end.adopt(directory.handle().try_clone()?, FileStatus::default());
        self.checkpoints = Some(checkpoint_ops::CheckpointDirHandle::new(handle, directory.direct_flag()));
        Ok(())
    }

    /// Whether the log is written with O_DIRECT.
    #[must_use]
    pub fn direct_io(&self) -> bool {
        !self.site.direct_flag.is_empty()
    }

    /// Whether the log is on a file system in memory, so that a reboot loses it.
    #[must_use]
    pub fn is_in_memory(&self) -> bool {
        self.file_system == FileSystem::Memory
    }

    /// Whether a write to the log is in flight.
    #[must_use]
    pub fn is_appending(&self) -> bool {
        self.site.pace.is_appending()
    }

    /// How long writes to the log have taken until they were durable.
    #[must_use]
    pub fn append_times(&self) -> &DurationHistogram {
        &self.append_times
    }

    /// How long the slowest write to the log has taken since the last call; 0 if none has ended.
    pub fn take_longest_append_micros(&mut self) -> u64 {
        std::mem::take(&mut self.longest_append_micros)
    }

    /// How many submissions there were. With io_uring, each is a system call.
    #[must_use]
    pub fn submissions(&self) -> u64 {
        self.submissions
    }

    /// Starts an operation. [`reap`](Disk::reap) returns its result, even if it is refused.
    pub fn submit(&mut self, op: DiskOp) {
        let DiskOp { id, action } = op;
        let free = self.slots[..FREEING_SLOT].iter().position(Option::is_none);
        let started = match (&self.closed, free) {
            (Some(reason), _) => Err(Refusal { error: DiskError::Failed(reason.clone()), buffer: buffer_of(action) }),
            (None, None) => {
                let text = format!("more than {DISK_OPERATIONS_MAX} concurrent disk operations");
                Err(Refusal { error: DiskError::Failed(text), buffer: buffer_of(action) })
            }
            (None, Some(index)) => self.plan(action).map(|work| (index, work)),
        };
        match started {
            Ok((index, work)) => self.start(index, Slot::new(Some(OperationId::Log(id)), work, None)),
            Err(Refusal { error, buffer }) => {
                self.refused.push(DiskDone { id, result: Err(error), buffer });
            }
        }
    }

    /// Starts an operation on the files of checkpoints. [`reap_files`](Disk::reap_files) returns its
    /// result.
    pub fn submit_file(&mut self, op: FileOp) {
        let FileOp { id, action } = op;
        let free = self.slots[..FREEING_SLOT].iter().position(Option::is_none);
        let refused = |text: &str| Err(Refusal { error: DiskError::Failed(text.into()), buffer: None });
        let planned = match (&self.closed, &mut self.checkpoints, free) {
            (Some(reason), ..) => refused(reason),
            (None, None, _) => refused("there is no directory for checkpoints"),
            (None, _, None) => refused("too many concurrent disk operations"),
            (None, Some(site), Some(index)) => site.plan(action).map(|step| match step.removed_name() {
                Some(name) => {
                    let directory = site.directory();
                    let then = Box::new(Operation::File(step));
                    (index, Operation::BeforeRemoval { directory, name, then })
                }
                None => (index, Operation::File(step)),
            }),
        };
        match planned {
            Ok((index, work)) => self.start(index, Slot::new(Some(OperationId::File(id)), work, None)),
            Err(Refusal { error, buffer }) => {
                self.files_ended.push(FileDone { id, result: Err(error), buffer });
            }
        }
    }

    /// Adds the results of operations on the files of checkpoints to `ended`, as far as
    /// [`reap`](Disk::reap) has collected them. Never waits.
    pub fn reap_files(&mut self, ended: &mut Vec<FileDone>) {
        ended.append(&mut self.files_ended);
    }

    /// Adds the results of operations that have ended to `ended`. Never waits.
    pub fn reap(&mut self, ended: &mut Vec<DiskDone>) {
        for _ in 0..REAP_COMPLETIONS_MAX {
            let Some(completion) = self.back_end.take_completion() else { break };
            self.complete(completion, ended);
        }
        ended.append(&mut self.refused);
    }

    /// Whether there are results to collect.
    #[must_use]
    pub fn has_ended(&mut self) -> bool {
        !self.refused.is_empty() || !self.files_ended.is_empty() || self.back_end.has_completion()
    }

    /// Sleeps until a log write ends, or for this time. Other completions may end the sleep, too.
    fn wait(&mut self, timeout: Duration) {
        self.back_end.wait(timeout);
    }

    /// Lets new completions end the waits of `epoll`.
    ///
    /// # Errors
    /// If the user's limit of watched descriptors is reached.
    pub fn register(&self, epoll: &Epoll) -> io::Result<()> {
        self.back_end.register(epoll)
    }

    /// The first step of an action on the log. A segment file is named by its epoch.
    fn plan(&mut self, action: DiskAction) -> Result<Operation, Refusal> {
        let not_open = |name: String| DiskError::Failed(format!("{name} is not open"));
        Ok(Operation::Chain(match action {
            DiskAction::Write { epoch, offset, buffer } => {
                // The log has moved on to this segment, and never writes to earlier ones again.
                while self.files.first_key_value().is_some_and(|(&earlier, _)| earlier < epoch) {
                    self.files.pop_first();
                }

                let Some(file) = self.files.get(&epoch).cloned() else {
                    return Err(Refusal { error: not_open(segment_file_name(epoch)), buffer: Some(buffer) });
                };
                if buffer.len() > WAL_WRITE_BYTES_MAX {
                    let text = format!("a write of {} bytes is too long", buffer.len());
                    return Err(Refusal { error: DiskError::Failed(text), buffer: Some(buffer) });
                }

                // Writing zeros and freeing space hold back while the log is in use, so both learn of the append.
                let since = Instant::now();
                if offset == 0 {
                    self.site.pace.begin_segment(since, self.files.len() - 1);
                }
                self.site.pace.begin_append(since, buffer.len());
                self.freeing.note_append(since, buffer.len());

                let method = if buffer.len() <= APPEND_SYNCED_BYTES_MAX {
                    self.sync_method.choose()
                } else {
                    SyncMethod::LinkedSync
                };
                return Ok(Operation::Append(Append {
                    file,
                    epoch,
                    offset,
                    buffer,
                    method,
                    since,
                    written: None,
                    synced: None,
                }));
            }

            // A new segment is filled with zeros and synced under a temporary name, and then gets its final name.
            DiskAction::Zero { epoch, recycle, bytes } => {
                self.files.remove(&epoch);
                if let Some(freed) = &recycle {
                    self.files.remove(&freed.epoch);
                }
                LogStep::zero(epoch, recycle, bytes)
            }
            DiskAction::SyncFile { epoch } => match self.files.get(&epoch) {
                Some(file) => LogStep::Sync { file: file.clone(), name: unfinished_file_name(epoch) },
                None => return Err(Refusal { error: not_open(unfinished_file_name(epoch)), buffer: None }),
            },
            DiskAction::Publish { epoch } => LogStep::publish(epoch),
            DiskAction::SyncDir => {
                LogStep::Sync { file: self.site.directory.clone(), name: "the log's directory".into() }
            }

            // Removal of an unfinished segment, and of a published one.
            DiskAction::Discard { epoch } => {
                self.files.remove(&epoch);
                self.site.pace.note_failure();
                LogStep::discard(epoch)
            }
            DiskAction::Remove { epoch } => {
                self.files.remove(&epoch);
                let directory = self.site.directory.clone();
                let then = Box::new(Operation::Chain(LogStep::remove(epoch)));
                return Ok(Operation::BeforeRemoval { directory, name: log_ops::published(epoch), then });
            }
        }))
    }

    /// Puts an operation into an empty slot, and submits its calls.
    fn start(&mut self, index: usize, slot: Slot) {
        let submission = match &mut self.slots[index].insert(slot).work {
            Operation::Append(append) => append.begin_attempt(),
            Operation::Chain(step) => Submission::Background(step.syscall(&self.site)),
            Operation::File(step) => {
                Submission::Background(step.syscall(self.checkpoints.as_ref().expect("the step was planned by it")))
            }
            Operation::BeforeRemoval { directory, name, .. } => {
                let flags = OFlags::WRONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
                Submission::Background(Syscall::Open { directory: OpenFile::as_fd(directory), name, flags })
            }
            Operation::Free(step) => Submission::Background(step.syscall()),
        };
        self.submissions += 1;
        // SAFETY: the calls borrow descriptors, and names and buffers on the heap, which stay where they are when a
        // slot moves. They belong to the slot that was just filled, or are the directories. Nothing touches the slot's
        // bytes until all its completions were taken (`complete`). If they never come, slot and directories are leaked
        // (`drop`).
        if let Err(error) = unsafe { self.back_end.submit(index, submission) } {
            self.close(format!("{} failed: {error}", self.back_end.disk_io()));
        }
    }

    /// Handles one completion.
    fn complete(&mut self, completion: Completion, ended: &mut Vec<DiskDone>) {
        let Completion { slot: index, is_sync, result, status } = completion;
        let mut slot =
            self.slots[index].take().expect("each call completes once, and a slot is emptied by its last completion");
        if let Operation::Append(append) = &mut slot.work {
            append.answered(is_sync, result);
        }
        if self.closed.is_none() && slot.should_retry(result) {
            slot.retries += 1;
            return self.start(index, slot);
        }

        let Slot { id, work, mut removed, retries } = slot;
        let opened = |number: u32| {
            // SAFETY: the steps call this only with the result of a successful openat: a new descriptor, which nothing
            // else uses.
            self.back_end.adopt(unsafe { OwnedFd::from_raw_fd(number as i32) }, status)
        };

        // An operation either goes on with its next step in the same slot, or it ends.
        let (result, buffer) = match work {
            Operation::Append(append) => match append.outcome() {
                Some(outcome) => {
                    let time = append.since.elapsed();
                    self.site.pace.end_append(append.since + time);
                    let micros = time.as_micros() as u64;
                    self.append_times.record(micros);
                    self.longest_append_micros = self.longest_append_micros.max(micros);
                    if append.buffer.len() <= APPEND_SYNCED_BYTES_MAX {
                        self.sync_method.note(append.method, time);
                    }
                    (outcome, Some(append.buffer))
                }
                None => {
                    self.slots[index] = Some(Slot { id, work: Operation::Append(append), removed, retries });
                    return;
                }
            },
            Operation::Chain(step) => match step.finish(result, opened, &mut self.site) {
                LogProgress::Next(step) if self.closed.is_none() => {
                    self.start(index, Slot::new(id, Operation::Chain(step), removed));
                    return;
                }
                LogProgress::Next(_) => return,
                LogProgress::Made(epoch, file) => {
                    self.files.insert(epoch, file);
                    (Ok(()), None)
                }
                LogProgress::Done(result) => (result, None),
            },
            Operation::File(step) => {
                let site = self.checkpoints.as_mut().expect("the step was planned by it");
                match step.finish(result, opened, site, &self.freeing, &mut removed) {
                    checkpoint_ops::CheckpointProgress::Next(step) if self.closed.is_none() => {
                        self.start(index, Slot::new(id, Operation::File(step), removed));
                        return;
                    }
                    checkpoint_ops::CheckpointProgress::Next(step) => {
                        (Err(DiskError::Failed("the disk is closed".into())), step.into_buffer())
                    }
                    checkpoint_ops::CheckpointProgress::Done(result, buffer) => (result, buffer),
                }
            }
            Operation::BeforeRemoval { then, .. } => {
                // If the file cannot be opened, its removal frees it at once, or reports the error.
                let removed = answer(result).ok().map(opened).filter(|file| self.freeing.accepts(file.status));
                if self.closed.is_none() {
                    self.start(index, Slot::new(id, *then, removed));
                }
                return;
            }
            Operation::Free(step) => {
                let next = self.freeing.finish(step, result, status);
                return self.free(next);
            }
        };

        // The store does not wait for the disk space of a removed file.
        self.tell(id, result, buffer, ended);
        if let Some(file) = removed {
            self.freeing.add(file);
            if self.slots[FREEING_SLOT].is_none() {
                let first = self.freeing.next_piece();
                self.free(first);
            }
        }
    }

    /// Starts the next step that frees the disk space of removed files, if there is one.
    fn free(&mut self, step: Option<FreeStep>) {
        if let Some(step) = step
            && self.closed.is_none()
        {
            self.start(FREEING_SLOT, Slot::new(None, Operation::Free(step), None));
        }
    }

    /// Stores the result of an operation where it will be collected, unless it was reported before.
    fn tell(
        &mut self,
        id: Option<OperationId>,
        result: Result<(), DiskError>,
        buffer: Option<AlignedBuffer>,
        ended: &mut Vec<DiskDone>,
    ) {
        match id {
            Some(OperationId::Log(id)) => ended.push(DiskDone { id, result, buffer }),
            Some(OperationId::File(id)) => self.files_ended.push(FileDone { id, result, buffer }),
            None => {}
        }
    }

    /// Reports everything under way as failed, and starts nothing more. The slots stay filled, because the
    /// kernel may still be using their memory.
    fn close(&mut self, reason: String) {
        let names: Vec<OperationId> = self.slots.iter_mut().flatten().filter_map(|slot| slot.id.take()).collect();
        let mut refused = std::mem::take(&mut self.refused);
        for name in names {
            self.tell(Some(name), Err(DiskError::Failed(reason.clone())), None, &mut refused);
        }
        self.refused = refused;
        self.closed = Some(reason);
    }

    fn is_idle(&self) -> bool {
        self.slots.iter().all(Option::is_none)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.close("the disk is closed".into());
        let deadline = Instant::now() + Duration::from_micros(DISK_CLOSE_MICROS_MAX);
        let mut ended = Vec::new();
        loop {
            self.reap(&mut ended);
            let left = deadline.saturating_duration_since(Instant::now());
            if self.is_idle() || left.is_zero() {
                break;
            }
            self.wait(left.min(DISK_CLOSE_POLL));
        }
        if !self.is_idle() {
            // The kernel still has pointers into the slots, and uses the directory's descriptor.
            std::mem::forget(std::mem::take(&mut self.slots));
            std::mem::forget(self.site.directory.clone());
            std::mem::forget(self.checkpoints.as_ref().map(checkpoint_ops::CheckpointDirHandle::directory));
        }
    }
}

/// The buffer that an action brought, to be returned with the error.
fn buffer_of(action: DiskAction) -> Option<AlignedBuffer> {
    match action {
        DiskAction::Write { buffer, .. } => Some(buffer),
        _ => None,
    }
}
