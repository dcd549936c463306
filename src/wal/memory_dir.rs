//! A log's directory in memory: every operation takes effect at once and durably. Tests damage its files by hand.

use std::collections::BTreeMap;

use dkc_types::ids::{Micros, SegmentEpoch};

use crate::{
    AlignedBuffer, DiskAction, DiskDone, DiskError, FileInfo, SegmentDir, Wal, segment_file_name, unfinished_file_name,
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

/// The directory of a log.
#[derive(Clone, Debug, Default)]
pub struct MemoryLogDir {
    /// The files of the log.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The disk is full: preparing a new segment fails.
    pub full: bool,
    /// No segment can be created or removed. Writes to open segments still succeed.
    pub log_directory_fails: bool,
    /// What recovery has made durable again: segments, and how much of each.
    pub made_durable: Vec<(SegmentEpoch, u64)>,
    /// Every write to the log so far. Recovery writes a merged segment in one.
    pub writes: Vec<LogWrite>,
}

impl MemoryLogDir {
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
    /// If the segment does not exist.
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
}

impl SegmentDir for MemoryLogDir {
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
