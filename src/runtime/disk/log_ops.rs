//! Operations on the log, as steps for a back end. No I/O happens here.
//!
//! A log write is two linked calls, or one that syncs by itself. Everything else is a chain of single
//! [`LogStep`]s. Each step owns all memory that its call points to, and turns the kernel's result into the next
//! step or the end:
//!
//! ```text
//! Zero, fresh      Clear ──► Open(create) ──► Fill … Fill ──► done
//! Zero, recycled   Recycle ──► Open ──► Fill … Fill ──► done
//!                     │          └─ another length ─► Clear …   (the configured segment length has changed)
//!                     └─ no such file ─► Clear …                (an earlier attempt got past the rename)
//! SyncFile, SyncDir   Sync ──► done
//! Publish             Publish ──► done                          (again without NOREPLACE where that is unknown)
//! Discard             Discard ──► done
//! ```
//!
//! `Fill` skips the range that a recycled file keeps. After `Clear` the file is new, and all of it is filled.
//!
//! While a log of the node is in use, `Pause` steps may come before each `Fill` (`fill_pace`).

use std::ffi::CString;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::fs::{OFlags, RenameFlags};
use rustix::io::ReadWriteFlags;

use super::fill_pace::FillPace;
use super::open_file::OpenFile;
use super::sync_method::SyncMethod;
use super::syscall::{Submission, Syscall};
use crate::runtime::disk::segment_dir::disk_error;
use crate::types::ids::SegmentEpoch;
use crate::types::limits::WAL_BLOCK_BYTES;
use crate::wal::{AlignedBuffer, DiskError, Recycled, segment_file_name, unfinished_file_name};
use dkc_mutant::mutant;

/// Why an action cannot be started.
pub(super) struct Refusal {
    pub(super) error: DiskError,
    /// The buffer that the action brought, which goes back to the caller.
    pub(super) buffer: Option<AlignedBuffer>,
}

/// What all operations on the log directory share.
pub(super) struct LogDirHandle {
    /// The directory.
    pub(super) directory: Rc<OpenFile>,
    /// `O_DIRECT`, or nothing if the file system refuses it.
    pub(super) direct_flag: OFlags,
    /// A buffer of zeros, never written to.
    pub(super) zeros: Rc<AlignedBuffer>,
    /// How fast they are written.
    pub(super) pace: FillPace,
}

/// A log write and the sync linked to it.
///
/// This holds the file and not only its descriptor's number. The kernel looks up the number for the linked sync
/// when the write has ended, and the descriptor must not be closed or reused by then.
pub(super) struct Append {
    pub(super) file: Rc<OpenFile>,
    pub(super) epoch: SegmentEpoch,
    pub(super) offset: u64,
    pub(super) buffer: AlignedBuffer,
    /// How it is synced.
    pub(super) method: SyncMethod,
    /// When it was submitted.
    pub(super) since: Instant,
    pub(super) written: Option<i32>,
    pub(super) synced: Option<i32>,
}

impl Append {
    /// Forgets earlier results. Returns the write, and the sync linked to it unless the write syncs by itself.
    pub(super) fn begin_attempt(&mut self) -> Submission<'_> {
        self.written = None;
        self.synced = None;
        let file = self.file.as_fd();
        let (flags, sync) = match self.method {
            SyncMethod::SyncedWrite => (ReadWriteFlags::DSYNC, None),
            SyncMethod::LinkedSync => (ReadWriteFlags::empty(), Some(Syscall::Sync { file, data_only: true })),
        };
        let write = Syscall::Write { file, offset: self.offset, bytes: &self.buffer, flags };
        Submission::Append { write, sync }
    }

    /// Takes the result of the write or of the sync. A write that syncs by itself has one result for both.
    pub(super) fn answered(&mut self, is_sync: bool, result: i32) {
        match (is_sync, self.method) {
            (true, _) => self.synced = Some(result),
            (false, SyncMethod::LinkedSync) => self.written = Some(result),
            (false, SyncMethod::SyncedWrite) => {
                self.written = Some(result);
                self.synced = Some(0);
            }
        }
    }

    /// The outcome, once both results have arrived (W5): durable only if everything was written *and* the sync
    /// succeeded.
    pub(super) fn outcome(&self) -> Option<Result<(), DiskError>> {
        let written = self.written?;
        let synced = self.synced?;
        let range = || format!("{} bytes at {} of {}", self.buffer.len(), self.offset, segment_file_name(self.epoch));
        Some(match (answer(written), answer(synced)) {
            (Err(e), _) => Err(disk_error(format_args!("write {}", range()), &e)),
            (Ok(count), _) if count as usize != self.buffer.len() => {
                Err(DiskError::Failed(format!("write {}: only {count} were written", range())))
            }
            (Ok(_), Err(e)) => Err(disk_error(format_args!("sync {}", range()), &e)),
            (Ok(_), Ok(_)) => Ok(()),
        })
    }
}

/// The unfinished segment file that a chain of steps makes.
pub(super) struct NewSegment {
    pub(super) epoch: SegmentEpoch,
    pub(super) bytes: u64,
    /// The bytes that are not filled with zeros.
    keep: Range<u64>,
}

/// One request to the kernel, with all memory that it refers to.
pub(super) enum LogStep {
    /// Reuse the file of a segment that is no longer needed: rename it to the unfinished name.
    Recycle { from: CString, to: CString, blank: NewSegment },
    /// Remove a file that an earlier attempt may have left under the unfinished name.
    Clear { name: CString, blank: NewSegment },
    /// Open the unfinished file.
    Open { name: CString, create: bool, blank: NewSegment },
    /// Write zeros at an offset.
    Fill { file: Rc<OpenFile>, offset: u64, bytes: u32, zeros: Rc<AlignedBuffer>, blank: NewSegment },
    /// Wait before zeros are written at an offset.
    Pause { file: Rc<OpenFile>, offset: u64, time: Duration, blank: NewSegment },
    /// Sync a file or the directory, data and metadata.
    Sync { file: Rc<OpenFile>, name: String },
    /// Rename the unfinished file to its final name.
    Publish { from: CString, to: CString, flags: RenameFlags },
    /// Remove an unfinished file.
    Discard { name: CString },
}

/// State of an operation after a step.
pub(super) enum LogProgress {
    /// Another step follows.
    Next(LogStep),
    /// A blank segment file was made, and is open.
    Made(SegmentEpoch, Rc<OpenFile>),
    /// The operation has ended.
    Done(Result<(), DiskError>),
}

impl LogStep {
    pub(super) fn zero(epoch: SegmentEpoch, recycle: Option<Recycled>, bytes: u64) -> LogStep {
        let blank = |keep| NewSegment { epoch, bytes, keep };
        match recycle {
            Some(freed) => {
                LogStep::Recycle { from: published(freed.epoch), to: unfinished(epoch), blank: blank(freed.keep) }
            }
            None => LogStep::Clear { name: unfinished(epoch), blank: blank(0..0) },
        }
    }

    pub(super) fn publish(epoch: SegmentEpoch) -> LogStep {
        LogStep::Publish { from: unfinished(epoch), to: published(epoch), flags: RenameFlags::NOREPLACE }
    }

    pub(super) fn discard(epoch: SegmentEpoch) -> LogStep {
        LogStep::Discard { name: unfinished(epoch) }
    }

    pub(super) fn remove(epoch: SegmentEpoch) -> LogStep {
        LogStep::Discard { name: published(epoch) }
    }

    /// Continues to fill a file at an offset, or ends if nothing is left to fill.
    fn fill(file: Rc<OpenFile>, offset: u64, blank: NewSegment, site: &mut LogDirHandle) -> LogProgress {
        let offset = if blank.keep.contains(&offset) { blank.keep.end } else { offset };
        if offset >= blank.bytes {
            return LogProgress::Made(blank.epoch, file);
        }

        let end = if offset < blank.keep.start { blank.keep.start } else { blank.bytes };
        let now = Instant::now();
        LogProgress::Next(match site.pace.next_piece(now, blank.bytes) {
            Some(piece) => {
                let bytes = (end - offset).min(piece.min(site.zeros.len()) as u64) as u32;
                LogStep::Fill { file, offset, bytes, zeros: site.zeros.clone(), blank }
            }
            None => LogStep::Pause { file, offset, time: site.pace.next_pause(now), blank },
        })
    }

    /// The system call of this step.
    pub(super) fn syscall<'a>(&'a self, site: &'a LogDirHandle) -> Syscall<'a> {
        let directory = site.directory.as_fd();
        match self {
            LogStep::Recycle { from, to, .. } => Syscall::Rename { directory, from, to, flags: RenameFlags::empty() },
            LogStep::Clear { name, .. } | LogStep::Discard { name } => Syscall::Unlink { directory, name },
            LogStep::Open { name, create, .. } => {
                let creation = if *create { OFlags::CREATE | OFlags::EXCL } else { OFlags::empty() };
                let flags = OFlags::WRONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | site.direct_flag | creation;
                Syscall::Open { directory, name, flags }
            }
            LogStep::Pause { time, .. } => Syscall::Sleep(*time),
            LogStep::Fill { file, offset, bytes, zeros, .. } => {
                let bytes = &zeros[..*bytes as usize];
                Syscall::Write { file: file.as_fd(), offset: *offset, bytes, flags: ReadWriteFlags::empty() }
            }
            LogStep::Sync { file, .. } => Syscall::Sync { file: file.as_fd(), data_only: false },
            LogStep::Publish { from, to, flags } => Syscall::Rename { directory, from, to, flags: *flags },
        }
    }

    /// Handles the kernel's result. `opened` takes the descriptor that an open has returned.
    pub(super) fn finish(
        self,
        result: i32,
        opened: impl FnOnce(u32) -> OpenFile,
        site: &mut LogDirHandle,
    ) -> LogProgress {
        let what = self.to_string();
        match (self, answer(result)) {
            // Getting a file for a new segment. A freed segment is reused, unless it is missing or has another size.
            (LogStep::Recycle { to, blank, .. }, Ok(_)) => {
                LogProgress::Next(LogStep::Open { name: to, create: false, blank })
            }
            (LogStep::Recycle { to, blank, .. }, Err(e)) if e.kind() == io::ErrorKind::NotFound => {
                LogProgress::Next(LogStep::Clear { name: to, blank })
            }
            (LogStep::Clear { name, blank }, answer) if is_gone(&answer) => {
                let keep = if mutant!("new-file-keeps") { blank.keep } else { 0..0 };
                LogProgress::Next(LogStep::Open { name, create: true, blank: NewSegment { keep, ..blank } })
            }
            (LogStep::Open { name, create, blank }, Ok(number)) => {
                let file = opened(number);
                if !create && file.status.bytes != blank.bytes {
                    return LogProgress::Next(LogStep::Clear { name, blank });
                }
                // If writing had to find that out, each attempt would write until the disk is full.
                if create && !file.status.has_room(blank.bytes) {
                    return LogProgress::Done(Err(DiskError::Full));
                }
                LogStep::fill(Rc::new(file), 0, blank, site)
            }

            // Filling the file with zeros. io_uring reports the end of a sleep as an error.
            (LogStep::Pause { file, offset, blank, .. }, _) => LogStep::fill(file, offset, blank, site),
            (LogStep::Fill { file, offset, blank, .. }, Ok(count)) => {
                // A short write is no error here. The next write continues at the last block boundary, or gets
                // the error.
                let whole_blocks = u64::from(count) / WAL_BLOCK_BYTES as u64 * WAL_BLOCK_BYTES as u64;
                match whole_blocks {
                    0 => LogProgress::Done(Err(DiskError::Failed(format!("{what}: only {count} bytes were written")))),
                    _ => LogStep::fill(file, offset + whole_blocks, blank, site),
                }
            }

            // A file system that does not know `RENAME_NOREPLACE` gets a plain rename.
            (LogStep::Publish { from, to, flags }, Err(e))
                if e.kind() == io::ErrorKind::InvalidInput && !flags.is_empty() =>
            {
                LogProgress::Next(LogStep::Publish { from, to, flags: RenameFlags::empty() })
            }
            (LogStep::Discard { .. }, answer) if is_gone(&answer) => LogProgress::Done(Ok(())),
            (_, answer) => LogProgress::Done(answer.map(drop).map_err(|e| disk_error(what, &e))),
        }
    }
}

impl std::fmt::Display for LogStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LogStep::Recycle { from, to, .. } | LogStep::Publish { from, to, .. } => {
                write!(f, "rename {} to {}", from.to_string_lossy(), to.to_string_lossy())
            }
            LogStep::Clear { name, .. } | LogStep::Discard { name } => write!(f, "remove {}", name.to_string_lossy()),
            LogStep::Open { name, .. } => write!(f, "open {}", name.to_string_lossy()),
            LogStep::Fill { offset, blank, .. } | LogStep::Pause { offset, blank, .. } => {
                write!(f, "zero-fill at offset {offset} of {}", unfinished_file_name(blank.epoch))
            }
            LogStep::Sync { name, .. } => write!(f, "sync {name}"),
        }
    }
}

/// Converts the kernel's result: a count or a descriptor, or a negated error number.
pub(super) fn answer(result: i32) -> io::Result<u32> {
    u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(result.saturating_neg()))
}

/// Whether a file that was to be removed does not exist now.
pub(super) fn is_gone(answer: &io::Result<u32>) -> bool {
    match answer {
        Ok(_) => true,
        Err(e) => e.kind() == io::ErrorKind::NotFound,
    }
}

pub(super) fn published(epoch: SegmentEpoch) -> CString {
    c_name(segment_file_name(epoch))
}

fn unfinished(epoch: SegmentEpoch) -> CString {
    c_name(unfinished_file_name(epoch))
}

fn c_name(name: String) -> CString {
    CString::new(name).expect("a segment's file name is hexadecimal digits and a suffix, so it has no zero byte")
}
