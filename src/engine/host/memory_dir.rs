//! A store's directory in memory: every operation takes effect at once and durably. Tests damage its files by hand. Disks
//! that lose or delay writes by themselves are in the simulator.

use std::collections::BTreeMap;

use dkc_types::ids::ShardId;
use dkc_wal::memory_dir::MemoryLogDir;
use dkc_wal::{AlignedBuffer, CheckpointFile, DiskError, SegmentDir};

use crate::store::checkpoint::{CheckpointDir, FileAction, RESERVE_FILE_NAME, StoreDir};

/// The directory of a store.
#[derive(Clone, Debug, Default)]
pub struct MemoryDir {
    /// The files of the log. If their disk is full, everything that would enlarge a checkpoint's file fails, too.
    pub log: MemoryLogDir,
    /// The files of checkpoints.
    pub checkpoints: BTreeMap<String, Vec<u8>>,
    /// All operations on checkpoint files fail.
    pub checkpoint_directory_fails: bool,
    /// Only allocating the reserve for checkpoints fails, as on a full disk.
    pub reserve_full: bool,
    /// Disk space that checkpoints gave back since the disk is full. Only checkpoints can take it.
    pub given_back: usize,
    /// The next operation on checkpoint files fails.
    pub checkpoint_fails: bool,
    /// Checkpoints of this shard do not fit on the disk.
    pub unwritable: Option<ShardId>,
    /// How many files of checkpoints were made durable.
    pub checkpoints_synced: u32,
}

impl MemoryDir {
    /// Performs an operation on checkpoint files.
    pub fn perform_file(&mut self, action: FileAction) -> (Result<(), DiskError>, Option<AlignedBuffer>) {
        if std::mem::take(&mut self.checkpoint_fails) || self.checkpoint_directory_fails {
            return (Err(DiskError::Failed("EIO".into())), None);
        }
        let reserve = RESERVE_FILE_NAME.to_string();
        match action {
            FileAction::Reserve { bytes } => {
                let is_full = self.log.full || self.reserve_full;
                self.checkpoints.entry(reserve.clone()).or_default();
                if !self.resize(&reserve, bytes as usize, is_full) {
                    return (Err(DiskError::Full), None);
                }
            }
            FileAction::ReplaceReserve { bytes } => {
                if !(self.log.full || self.reserve_full) {
                    self.checkpoints.remove(&reserve);
                }
                return self.perform_file(FileAction::Reserve { bytes });
            }
            FileAction::Create { file, from_reserve } => {
                let content = from_reserve.then(|| self.checkpoints.remove(&reserve)).flatten();
                self.checkpoints.insert(file.name(), content.unwrap_or_default());
            }
            FileAction::Write { file, buffer, .. } if self.unwritable == Some(file.shard) => {
                return (Err(DiskError::Full), Some(buffer));
            }
            FileAction::Write { file, offset, buffer } => {
                let end = offset as usize + buffer.len();
                let is_longer = end > self.checkpoints[&file.name()].len();
                if is_longer && !self.resize(&file.name(), end, self.log.full) {
                    return (Err(DiskError::Full), Some(buffer));
                }
                let content = self.checkpoints.get_mut(&file.name()).expect("it was created");
                content[offset as usize..end].copy_from_slice(&buffer);
                return (Ok(()), Some(buffer));
            }
            FileAction::Read { file, offset, mut buffer } => {
                let read = CheckpointDir::read(self, file, offset, &mut buffer);
                return (read, Some(buffer));
            }
            FileAction::Retire { file } => {
                let content = self.checkpoints.remove(&file.name()).expect("what is retired exists");
                self.checkpoints.insert(reserve, content);
            }
            FileAction::Remove { file } => drop(self.checkpoints.remove(&file.name())),
            FileAction::Sync { file, bytes } => {
                if self.checkpoints[&file.name()].len() > bytes as usize {
                    self.resize(&file.name(), bytes as usize, self.log.full);
                }
                self.checkpoints_synced += 1;
            }
            FileAction::SyncDirectory => {}
        }
        (Ok(()), None)
    }

    /// Changes the length of a checkpoint's file. False if the disk has no room for it.
    fn resize(&mut self, name: &str, bytes: usize, is_full: bool) -> bool {
        let content = self.checkpoints.get_mut(name).expect("the file exists");
        if is_full {
            let Some(left) = (self.given_back + content.len()).checked_sub(bytes) else { return false };
            self.given_back = left;
        }
        content.resize(bytes, 0);
        true
    }
}

impl StoreDir for MemoryDir {
    fn log(&mut self) -> &mut dyn SegmentDir {
        &mut self.log
    }

    fn checkpoints(&mut self) -> &mut dyn CheckpointDir {
        self
    }
}

impl CheckpointDir for MemoryDir {
    fn list(&mut self) -> Result<Vec<CheckpointFile>, DiskError> {
        Ok(self.checkpoints.keys().filter_map(|name| CheckpointFile::parse(name)).collect())
    }

    fn read(&mut self, file: CheckpointFile, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        let bytes =
            self.checkpoints.get(&file.name()).and_then(|content| content.get(offset as usize..)?.get(..into.len()));
        into.copy_from_slice(bytes.ok_or_else(|| DiskError::Failed("no such bytes".into()))?);
        Ok(())
    }
}
