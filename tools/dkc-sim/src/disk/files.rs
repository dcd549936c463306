//! Checkpoint files on a simulated disk: unsynced writes, a full disk, and the interface by which a start reads them.

use std::rc::Rc;

use super::names::FileId;
use super::{PendingWrite, SimDisk};
use crate::sabotage::Sabotage;
use dkc_engine::store::checkpoint::{CheckpointDir, FileAction, RESERVE_FILE_NAME, StoreDir};
use dkc_types::limits::WAL_SECTOR_BYTES;
use dkc_wal::{AlignedBuffer, CheckpointFile, DiskError, SegmentDir};

impl SimDisk {
    /// The checkpoint files in its directory.
    pub(crate) fn checkpoint_files(&self) -> Vec<CheckpointFile> {
        self.checkpoints.iter().filter_map(|(name, _)| CheckpointFile::parse(name)).collect()
    }

    /// Starts a file operation. Returns the data of a write, whose sectors reach the file one by one from now on. The
    /// file is extended at once, if there is room.
    pub(super) fn begin_write(&mut self, action: &FileAction) -> Option<PendingWrite> {
        let FileAction::Write { file, offset, buffer } = action else { return None };
        let id = self.checkpoints.file(&file.name()).expect("checkpoints are written to files that were created");
        if !self.grow(id, *offset as usize + buffer.len()) {
            return None;
        }
        let sectors = (0..buffer.len() / WAL_SECTOR_BYTES).collect();
        Some(PendingWrite { file: id, offset: *offset as usize, bytes: buffer.to_vec(), sectors })
    }

    /// Completes a file operation.
    pub(super) fn perform_file(
        &mut self,
        action: FileAction,
        pending_write: Option<PendingWrite>,
    ) -> (Result<(), DiskError>, Option<AlignedBuffer>) {
        let done = match action {
            FileAction::Write { buffer, .. } => {
                let result = match pending_write {
                    Some(pending_write) => {
                        self.write_sectors(&pending_write);
                        Ok(())
                    }
                    None => Err(DiskError::Full),
                };
                return (result, Some(buffer));
            }
            FileAction::Read { file, offset, mut buffer } => {
                let read = CheckpointDir::read(self, file, offset, &mut buffer);
                return (read, Some(buffer));
            }
            FileAction::Reserve { bytes } => self.reserve(bytes),
            FileAction::ReplaceReserve { bytes } => {
                if !self.full {
                    self.checkpoints.unlink(RESERVE_FILE_NAME);
                }
                self.reserve(bytes)
            }
            FileAction::Create { file, from_reserve } => {
                self.create(&file.name(), from_reserve);
                true
            }
            FileAction::Sync { file, bytes } => {
                let id = self.checkpoints.file(&file.name()).expect("what is synced was created");
                self.cut(id, bytes as usize);
                if self.sabotage != Sabotage::CheckpointSyncLies {
                    self.persist(id, |_| true);
                }
                true
            }
            FileAction::SyncDirectory => {
                if self.sabotage != Sabotage::CheckpointDirectorySyncLies {
                    self.checkpoints.sync();
                }
                true
            }
            FileAction::Retire { file } => {
                let retired = self.checkpoints.rename(&file.name(), RESERVE_FILE_NAME);
                assert!(retired.is_some(), "what is retired exists");
                true
            }
            FileAction::Remove { file } => {
                self.checkpoints.unlink(&file.name());
                true
            }
        };
        (if done { Ok(()) } else { Err(DiskError::Full) }, None)
    }

    fn reserve(&mut self, bytes: u64) -> bool {
        let id = self.checkpoints.file(RESERVE_FILE_NAME).unwrap_or_else(|| self.new_file(RESERVE_FILE_NAME));
        self.cut(id, bytes as usize);
        self.grow(id, bytes as usize)
    }

    /// Shortens a file to at most this length. Other checkpoints can take the space, also on a full disk.
    fn cut(&mut self, id: FileId, bytes: usize) {
        let file = self.files.get_mut(&id).map(Rc::make_mut).expect("a named file exists");
        self.given_back += file.live.len().saturating_sub(bytes);
        file.live.truncate(bytes);
        file.dirty.retain(|sector| sector * WAL_SECTOR_BYTES < bytes);
    }

    fn create(&mut self, name: &str, from_reserve: bool) {
        self.checkpoints.unlink(name);
        if !from_reserve || self.checkpoints.rename(RESERVE_FILE_NAME, name).is_none() {
            self.new_file(name);
        }
    }

    fn new_file(&mut self, name: &str) -> FileId {
        self.next_file += 1;
        self.checkpoints.link(name.to_string(), self.next_file);
        self.files.insert(self.next_file, Rc::default());
        self.next_file
    }

    /// Extends a file to at least this length. False if the disk is full.
    fn grow(&mut self, id: FileId, bytes: usize) -> bool {
        let file = self.files.get_mut(&id).map(Rc::make_mut).expect("a named file exists");
        if file.live.len() >= bytes {
            return true;
        }
        let more = bytes - file.live.len();
        if self.full && more > self.given_back {
            return false;
        }
        self.given_back = self.given_back.saturating_sub(more);
        file.dirty.extend(file.live.len() / WAL_SECTOR_BYTES..bytes / WAL_SECTOR_BYTES);
        file.live.resize(bytes, 0);
        true
    }
}

impl StoreDir for SimDisk {
    fn log(&mut self) -> &mut dyn SegmentDir {
        self
    }

    fn checkpoints(&mut self) -> &mut dyn CheckpointDir {
        self
    }
}

impl CheckpointDir for SimDisk {
    fn list(&mut self) -> Result<Vec<CheckpointFile>, DiskError> {
        self.count_call()?;
        Ok(self.checkpoint_files())
    }

    fn read(&mut self, file: CheckpointFile, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        self.count_call()?;
        let found = self.checkpoints.file(&file.name()).and_then(|id| self.files.get(&id));
        match found.and_then(|found| found.live.get(offset as usize..offset as usize + into.len())) {
            Some(bytes) => into.copy_from_slice(bytes),
            None => return Err(DiskError::Failed("no such bytes".into())),
        }
        Ok(())
    }
}
