//! Operations on the files of checkpoints, as steps for a back end. As in [`super::log_ops`], no I/O happens here,
//! and each step owns all memory that its call points to.
//!
//! ```text
//! Reserve          OpenReserve ──► Allocate ──► done          (if it is too large: Free ──► Allocate)
//!   far too large  OpenReserve ──► Replace ──► OpenReserve …  (the old one is freed in the background)
//!   no room        … Allocate ──► Truncate ──► failed
//! ReplaceReserve   as "far too large"
//! Create           Clear ──► Open(new file)
//!   from reserve   Clear ──► Take ──► Open           (no reserve: as without)
//! Write            Write … Write ──► done
//! Read             OpenToRead ──► Read … Read ──► done
//! Sync             Sync ──► done                              (if the file has space from the reserve: Free ──► Sync)
//! Retire, Remove   Rename, Clear ──► done
//! ```

use std::collections::BTreeMap;
use std::ffi::CString;
use std::os::fd::AsFd;
use std::rc::Rc;

use rustix::fs::{FallocateFlags, OFlags, RenameFlags};
use rustix::io::ReadWriteFlags;

use super::freeing::Freeing;
use super::log_ops::{Refusal, answer, is_gone};
use super::open_file::OpenFile;
use super::syscall::Syscall;
use crate::runtime::disk::segment_dir::disk_error;
use crate::store::checkpoint::{FileAction, RESERVE_FILE_NAME};
use crate::types::limits::WAL_BLOCK_BYTES;
use crate::wal::{AlignedBuffer, CheckpointFile, DiskError};

/// What all operations on the checkpoint directory share.
pub(super) struct CheckpointDirHandle {
    directory: Rc<OpenFile>,
    direct_flag: OFlags,
    /// The files that are being written: one checkpoint of the store's own, one that arrives from another
    /// store, and abandoned ones that wait for their removal. There is no limit, because any number of own
    /// checkpoints may be made while another one arrives.
    open: BTreeMap<CheckpointFile, Rc<OpenFile>>,
}

/// One request to the kernel, with all memory that it refers to.
pub(super) enum CheckpointStep {
    /// Open the reserve, or create it.
    OpenReserve { name: CString, bytes: u64, replaces: bool },
    /// Remove the reserve, to create a new one.
    Replace { name: CString, bytes: u64 },
    /// Allocate blocks.
    Allocate { file: Rc<OpenFile>, before: u64, bytes: u64 },
    /// Undo an allocation that has failed with this error.
    Truncate { file: Rc<OpenFile>, bytes: u64, error: DiskError },
    /// Free the blocks of a file from an offset on. The file keeps its length.
    Free { file: Rc<OpenFile>, from: u64, bytes: u64, then: Box<CheckpointStep> },
    /// Remove a file. Then create a new one, if `then` names one.
    Clear { name: CString, then: Option<NewFile> },
    /// Rename the reserve to the new file.
    Take { from: CString, to: CString, file: CheckpointFile },
    /// Open the new file, or create it.
    Open { name: CString, file: CheckpointFile },
    /// Write the buffer's bytes from `done` on.
    Write { file: Rc<OpenFile>, offset: u64, buffer: AlignedBuffer, done: usize },
    /// Open a file, to fill the buffer from it.
    OpenToRead { name: CString, offset: u64, buffer: AlignedBuffer },
    /// Fill the buffer from `done` on.
    Read { file: Rc<OpenFile>, offset: u64, buffer: AlignedBuffer, done: usize },
    /// Sync a file or the directory, data and metadata.
    Sync { file: Rc<OpenFile>, name: String },
    /// Rename a file to the reserve.
    Retire { from: CString, to: CString },
}

/// A file to create.
#[derive(Clone, Copy)]
pub(super) struct NewFile {
    file: CheckpointFile,
    /// Whether the reserve is renamed to it.
    from_reserve: bool,
}

/// State of an operation after a step.
pub(super) enum CheckpointProgress {
    /// Another step follows.
    Next(CheckpointStep),
    /// The operation has ended.
    Done(Result<(), DiskError>, Option<AlignedBuffer>),
}

impl CheckpointDirHandle {
    pub(super) fn new(directory: OpenFile, direct_flag: OFlags) -> CheckpointDirHandle {
        CheckpointDirHandle { directory: Rc::new(directory), direct_flag, open: BTreeMap::new() }
    }

    /// The directory, to keep it open.
    pub(super) fn directory(&self) -> Rc<OpenFile> {
        self.directory.clone()
    }

    /// The first step of an action. The *reserve* is a file that holds disk space, which a new checkpoint can take.
    pub(super) fn plan(&mut self, action: FileAction) -> Result<CheckpointStep, Refusal> {
        let not_open = |file: CheckpointFile| DiskError::Failed(format!("{} is not open", file.name()));
        Ok(match action {
            FileAction::Reserve { bytes } => {
                CheckpointStep::OpenReserve { name: c_name(RESERVE_FILE_NAME.into()), bytes, replaces: false }
            }
            FileAction::ReplaceReserve { bytes } => {
                CheckpointStep::OpenReserve { name: c_name(RESERVE_FILE_NAME.into()), bytes, replaces: true }
            }

            FileAction::Create { file, from_reserve } => {
                CheckpointStep::Clear { name: c_name(file.name()), then: Some(NewFile { file, from_reserve }) }
            }
            FileAction::Write { file, offset, buffer } => match self.open.get(&file) {
                Some(handle) => CheckpointStep::Write { file: handle.clone(), offset, buffer, done: 0 },
                None => return Err(Refusal { error: not_open(file), buffer: Some(buffer) }),
            },
            FileAction::Read { file, offset, buffer } => {
                CheckpointStep::OpenToRead { name: c_name(file.name()), offset, buffer }
            }
            // Nothing more is written to a file after its sync.
            FileAction::Sync { file, bytes } => match self.open.remove(&file) {
                Some(handle) => {
                    let sync = CheckpointStep::Sync { file: handle.clone(), name: file.name() };
                    sync.after_freeing(handle, bytes)
                }
                None => return Err(Refusal { error: not_open(file), buffer: None }),
            },
            FileAction::SyncDirectory => {
                CheckpointStep::Sync { file: self.directory.clone(), name: "the directory".into() }
            }

            FileAction::Retire { file } => {
                self.open.remove(&file);
                CheckpointStep::Retire { from: c_name(file.name()), to: c_name(RESERVE_FILE_NAME.into()) }
            }
            FileAction::Remove { file } => {
                self.open.remove(&file);
                CheckpointStep::Clear { name: c_name(file.name()), then: None }
            }
        })
    }
}

impl CheckpointStep {
    /// This step, or one before it that frees what the file had, when it was opened, after its first `bytes`.
    fn after_freeing(self, file: Rc<OpenFile>, bytes: u64) -> CheckpointStep {
        match file.status.bytes.saturating_sub(bytes) {
            0 => self,
            more => CheckpointStep::Free { file, from: bytes, bytes: more, then: Box::new(self) },
        }
    }

    /// The file that this first step of an action removes or replaces.
    pub(super) fn removed_name(&self) -> Option<CString> {
        match self {
            CheckpointStep::Clear { name, then: None } | CheckpointStep::Retire { to: name, .. } => Some(name.clone()),
            _ => None,
        }
    }

    /// The system call of this step.
    pub(super) fn syscall<'a>(&'a mut self, site: &'a CheckpointDirHandle) -> Syscall<'a> {
        let directory = site.directory.as_fd();
        let open = |name: &'a CString, flags: OFlags| {
            let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
            Syscall::Open { directory, name, flags }
        };
        let make = OFlags::WRONLY | OFlags::CREATE;

        match self {
            CheckpointStep::OpenReserve { name, .. } => open(name, make),
            CheckpointStep::OpenToRead { name, .. } => open(name, OFlags::RDONLY | site.direct_flag),
            CheckpointStep::Allocate { file, bytes, .. } => Syscall::Allocate {
                file: OpenFile::as_fd(file),
                offset: 0,
                bytes: *bytes,
                flags: FallocateFlags::empty(),
            },
            CheckpointStep::Truncate { file, bytes, .. } => {
                Syscall::Truncate { file: OpenFile::as_fd(file), bytes: *bytes }
            }
            CheckpointStep::Free { file, from, bytes, .. } => Syscall::punch_hole(OpenFile::as_fd(file), *from, *bytes),
            CheckpointStep::Clear { name, .. } | CheckpointStep::Replace { name, .. } => {
                Syscall::Unlink { directory, name }
            }
            CheckpointStep::Take { from, to, .. } | CheckpointStep::Retire { from, to } => {
                Syscall::Rename { directory, from, to, flags: RenameFlags::empty() }
            }
            CheckpointStep::Open { name, .. } => open(name, make | site.direct_flag),
            CheckpointStep::Write { file, offset, buffer, done } => {
                let offset = *offset + *done as u64;
                let bytes = &buffer[*done..];
                Syscall::Write { file: OpenFile::as_fd(file), offset, bytes, flags: ReadWriteFlags::empty() }
            }
            CheckpointStep::Read { file, offset, buffer, done } => Syscall::Read {
                file: OpenFile::as_fd(file),
                offset: *offset + *done as u64,
                into: &mut buffer[*done..],
            },
            CheckpointStep::Sync { file, .. } => Syscall::Sync { file: OpenFile::as_fd(file), data_only: false },
        }
    }

    /// Handles the kernel's result. `opened` takes the descriptor that an open has returned. A file that the next step
    /// removes is put into `removed`, for `freeing`.
    pub(super) fn finish(
        self,
        result: i32,
        opened: impl FnOnce(u32) -> OpenFile,
        site: &mut CheckpointDirHandle,
        freeing: &Freeing,
        removed: &mut Option<OpenFile>,
    ) -> CheckpointProgress {
        let what = self.to_string();
        match (self, answer(result)) {
            // Giving the reserve its size.
            (CheckpointStep::OpenReserve { name, bytes, replaces }, Ok(number)) => {
                let file = opened(number);
                // A file may be longer than what it has on disk, see `Free`.
                let before = file.status.bytes.min(file.status.allocated_bytes);
                if !file.status.has_room(bytes.saturating_sub(before)) {
                    return CheckpointProgress::Done(Err(DiskError::Full), None);
                }

                let frees_later = removed.is_none() && freeing.accepts(file.status);
                if (before / 2 > bytes && frees_later) || (replaces && file.status.has_room(bytes)) {
                    if frees_later {
                        *removed = Some(file);
                    }
                    return CheckpointProgress::Next(CheckpointStep::Replace { name, bytes });
                }

                let file = Rc::new(file);
                let allocate = CheckpointStep::Allocate { file: file.clone(), before, bytes };
                CheckpointProgress::Next(allocate.after_freeing(file, bytes))
            }
            // If the old reserve could not be removed, it is made smaller instead.
            (CheckpointStep::Replace { name, bytes }, _) => {
                CheckpointProgress::Next(CheckpointStep::OpenReserve { name, bytes, replaces: false })
            }
            // Some file systems cannot punch holes. Then the file keeps its space until it is removed.
            (CheckpointStep::Free { then, .. }, _) => CheckpointProgress::Next(*then),
            (CheckpointStep::Allocate { file, before, .. }, Err(e)) => {
                // Some file systems (ext4) allocate what there is before they find that it is not enough, and
                // do not free it.
                CheckpointProgress::Next(CheckpointStep::Truncate { file, bytes: before, error: disk_error(&what, &e) })
            }
            (CheckpointStep::Truncate { error, .. }, _) => CheckpointProgress::Done(Err(error), None),

            // Removing a file, and creating one. A missing file, or a missing reserve, is no error.
            (CheckpointStep::Clear { then, .. }, answer) if is_gone(&answer) => match then {
                None => CheckpointProgress::Done(Ok(()), None),
                Some(NewFile { file, from_reserve: true }) => {
                    let from = c_name(RESERVE_FILE_NAME.into());
                    let to = c_name(file.name());
                    CheckpointProgress::Next(CheckpointStep::Take { from, to, file })
                }
                Some(NewFile { file, from_reserve: false }) => {
                    CheckpointProgress::Next(CheckpointStep::Open { name: c_name(file.name()), file })
                }
            },
            (CheckpointStep::Take { to, file, .. }, answer) if is_gone(&answer) => {
                CheckpointProgress::Next(CheckpointStep::Open { name: to, file })
            }
            (CheckpointStep::Open { file, .. }, Ok(number)) => {
                site.open.insert(file, Rc::new(opened(number)));
                CheckpointProgress::Done(Ok(()), None)
            }

            // Reading and writing. Each may take several calls.
            (CheckpointStep::OpenToRead { offset, buffer, .. }, Ok(number)) => {
                CheckpointProgress::Next(CheckpointStep::Read {
                    file: Rc::new(opened(number)),
                    offset,
                    buffer,
                    done: 0,
                })
            }
            (CheckpointStep::Read { file, offset, buffer, done }, Ok(count)) => match done + count as usize {
                end if end >= buffer.len() => CheckpointProgress::Done(Ok(()), Some(buffer)),
                // As with a write, continues at the last block boundary.
                end if end / WAL_BLOCK_BYTES > done / WAL_BLOCK_BYTES => {
                    let done = end / WAL_BLOCK_BYTES * WAL_BLOCK_BYTES;
                    CheckpointProgress::Next(CheckpointStep::Read { file, offset, buffer, done })
                }
                _ => {
                    let text = format!("{what}: only {count} bytes were there");
                    CheckpointProgress::Done(Err(DiskError::Failed(text)), Some(buffer))
                }
            },
            (CheckpointStep::Write { file, offset, buffer, done }, Ok(count)) => {
                // A short write is no error. The next write continues at the last block boundary, or gets the
                // error.
                match done + count as usize / WAL_BLOCK_BYTES * WAL_BLOCK_BYTES {
                    end if end >= buffer.len() => CheckpointProgress::Done(Ok(()), Some(buffer)),
                    end if end > done => {
                        CheckpointProgress::Next(CheckpointStep::Write { file, offset, buffer, done: end })
                    }
                    _ => {
                        let text = format!("{what}: only {count} bytes were written");
                        CheckpointProgress::Done(Err(DiskError::Failed(text)), Some(buffer))
                    }
                }
            }
            (CheckpointStep::Write { buffer, .. }, Err(e)) => {
                CheckpointProgress::Done(Err(disk_error(&what, &e)), Some(buffer))
            }

            // Any other result ends the operation.
            (_, Ok(_)) => CheckpointProgress::Done(Ok(()), None),
            (_, Err(e)) => CheckpointProgress::Done(Err(disk_error(&what, &e)), None),
        }
    }

    /// The buffer of this step, if it has one.
    pub(super) fn into_buffer(self) -> Option<AlignedBuffer> {
        match self {
            CheckpointStep::Write { buffer, .. }
            | CheckpointStep::OpenToRead { buffer, .. }
            | CheckpointStep::Read { buffer, .. } => Some(buffer),
            _ => None,
        }
    }
}

impl std::fmt::Display for CheckpointStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CheckpointStep::OpenReserve { name, .. } | CheckpointStep::Open { name, .. } => {
                write!(f, "open {}", name.to_string_lossy())
            }
            CheckpointStep::Allocate { bytes, .. } => write!(f, "keep {bytes} bytes free for a checkpoint"),
            CheckpointStep::Truncate { bytes, .. } => write!(f, "shorten the reserve to {bytes} bytes"),
            CheckpointStep::Free { from, .. } => write!(f, "free the disk space of a checkpoint's file from {from} on"),
            CheckpointStep::Clear { name, .. } | CheckpointStep::Replace { name, .. } => {
                write!(f, "remove {}", name.to_string_lossy())
            }
            CheckpointStep::Take { from, to, .. } | CheckpointStep::Retire { from, to } => {
                write!(f, "rename {} to {}", from.to_string_lossy(), to.to_string_lossy())
            }
            CheckpointStep::OpenToRead { name, .. } => write!(f, "open {} to read", name.to_string_lossy()),
            CheckpointStep::Read { offset, .. } => write!(f, "read a checkpoint at {offset}"),
            CheckpointStep::Write { offset, .. } => write!(f, "write to a checkpoint at {offset}"),
            CheckpointStep::Sync { name, .. } => write!(f, "sync {name}"),
        }
    }
}

fn c_name(name: String) -> CString {
    CString::new(name).expect("the name of a checkpoint's file has no zero byte")
}
