//! A store's directory in memory: every operation takes effect at once and durably. Tests damage its files by hand. Disks
//! that lose or delay writes by themselves are in `sim::disk`.

use std::collections::BTreeMap;

use crate::store::checkpoint::{CheckpointDir, FileAction, RESERVE_FILE_NAME, StoreDir};
use crate::types::ids::{Micros, SegmentEpoch, ShardId};
use crate::wal::{
    AlignedBuffer, CheckpointFile, DiskAction, DiskDone, DiskError, FileInfo, SegmentDir, Wal, segment_file_name,
    unfinished_file_name,
};

/// A write to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogWrite {
    /// The segment.
    pub epoch: SegmentEpoch,
    /// Where the write begins in its file.
    pub offset: usize,
    /// Its length.
    pub bytes: usize,
}

/// The directory of a store.
#[derive(Clone, Debug, Default)]
pub struct MemoryDir {
    /// The files of the log.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The files of checkpoints.
    pub checkpoints: BTreeMap<String, Vec<u8>>,
    /// The disk is full: preparing a new segment fails, and so does everything that would enlarge a checkpoint's file.
    pub full: bool,
    /// No segment can be created or removed. Writes to open segments still succeed.
    pub log_directory_fails: bool,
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
    /// What recovery has made durable again: segments, and how much of each.
    pub made_durable: Vec<(SegmentEpoch, u64)>,
    /// Every write to the log so far. Recovery writes a merged segment in one.
    pub writes: Vec<LogWrite>,
    /// How many files of checkpoints were made durable.
    pub checkpoints_synced: u32,
}

impl MemoryDir {
    /// Performs an operation on the log.
    pub fn perform(&mut self, action: DiskAction) -> (Result<(), DiskError>, Option<AlignedBuffer>) {
        match action {
            DiskAction::Write { epoch, offset, buffer } => {
                let file = self.file(epoch);
                file[offset as usize..][..buffer.len()].copy_from_slice(&buffer);
                self.writes.push(LogWrite { epoch, offset: offset as usize, bytes: buffer.len() });
                return (Ok(()), Some(buffer));
            }
            _ if self.log_directory_fails => return (Err(DiskError::Failed("ENOENT".into())), None),
            DiskAction::Zero { epoch, recycle, bytes } => {
                if self.full && recycle.is_none() {
                    return (Err(DiskError::Full), None);
                }
                let mut file = vec![0; bytes as usize];
                if let Some(old) = recycle {
                    let content = self.files.remove(&segment_file_name(old.epoch)).expect("a freed segment exists");
                    let keep = old.keep.start as usize..old.keep.end as usize;
                    file[keep.clone()].copy_from_slice(&content[keep]);
                }
                self.files.insert(unfinished_file_name(epoch), file);
            }
            DiskAction::Publish { epoch } => {
                let file = self.files.remove(&unfinished_file_name(epoch)).expect("an unfinished segment exists");
                self.files.insert(segment_file_name(epoch), file);
            }
            DiskAction::Discard { epoch } => {
                self.files.remove(&unfinished_file_name(epoch));
            }
            DiskAction::Remove { epoch } => {
                self.files.remove(&segment_file_name(epoch)).expect("a freed segment exists");
            }
            DiskAction::SyncFile { .. } | DiskAction::SyncDir => {}
        }
        (Ok(()), None)
    }

    /// The file of a published segment.
    ///
    /// # Panics
    /// If there is none.
    pub fn file(&mut self, epoch: SegmentEpoch) -> &mut Vec<u8> {
        self.files.get_mut(&segment_file_name(epoch)).expect("a published segment exists")
    }

    /// Performs the operations that the log requests until it requests no more.
    pub fn drive(&mut self, wal: &mut Wal, now: Micros) {
        let mut ops = Vec::new();
        loop {
            wal.take_ops(now, &mut ops);
            if ops.is_empty() {
                return;
            }
            for op in ops.drain(..) {
                let (result, buffer) = self.perform(op.action);
                wal.done(now, DiskDone { id: op.id, result, buffer });
            }
        }
    }

    /// Performs an operation on checkpoint files.
    pub fn perform_file(&mut self, action: FileAction) -> (Result<(), DiskError>, Option<AlignedBuffer>) {
        if std::mem::take(&mut self.checkpoint_fails) || self.checkpoint_directory_fails {
            return (Err(DiskError::Failed("EIO".into())), None);
        }
        let reserve = RESERVE_FILE_NAME.to_string();
        match action {
            FileAction::Reserve { bytes } => {
                let is_full = self.full || self.reserve_full;
                self.checkpoints.entry(reserve.clone()).or_default();
                if !self.resize(&reserve, bytes as usize, is_full) {
                    return (Err(DiskError::Full), None);
                }
            }
            FileAction::ReplaceReserve { bytes } => {
                if !(self.full || self.reserve_full) {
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
                if is_longer && !self.resize(&file.name(), end, self.full) {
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
                    self.resize(&file.name(), bytes as usize, self.full);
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
        self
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

impl SegmentDir for MemoryDir {
    fn list(&mut self) -> Result<Vec<FileInfo>, DiskError> {
        let info = |(name, file): (&String, &Vec<u8>)| FileInfo { name: name.clone(), bytes: file.len() as u64 };
        Ok(self.files.iter().map(info).collect())
    }

    fn read(&mut self, epoch: SegmentEpoch, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        let file = self.files.get(&segment_file_name(epoch));
        let bytes = file.and_then(|file| file.get(offset as usize..)?.get(..into.len()));
        into.copy_from_slice(bytes.ok_or_else(|| DiskError::Failed("no such bytes".into()))?);
        Ok(())
    }

    fn make_durable(&mut self, epoch: SegmentEpoch, bytes: u64) -> Result<(), DiskError> {
        self.made_durable.push((epoch, bytes));
        Ok(())
    }

    fn write_segment(&mut self, epoch: SegmentEpoch, content: &AlignedBuffer, bytes: u64) -> Result<(), DiskError> {
        if self.full {
            return Err(DiskError::Full);
        }
        self.writes.push(LogWrite { epoch, offset: 0, bytes: content.len() });
        let mut file = content.to_vec();
        file.resize(bytes as usize, 0);
        self.files.insert(segment_file_name(epoch), file);
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.files.remove(name);
        Ok(())
    }

    fn sync_dir(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}
