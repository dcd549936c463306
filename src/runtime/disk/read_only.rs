//! The directories of a stopped node's store, for commands that must change nothing: `--verify` and `salvage`.

use std::path::Path;

use crate::runtime::data_dir::node::log_path;
use crate::runtime::disk::checkpoint_dir::CheckpointDirectory;
use crate::runtime::disk::segment_dir::LogDirectory;
use crate::store::checkpoint::{CheckpointDir, StoreDir};
use crate::types::ids::{SegmentEpoch, StoreId};
use crate::wal::{AlignedBuffer, CheckpointFile, DiskError, FileInfo, SegmentDir};

/// The log and the checkpoints of one store. A directory that is missing counts as empty. Changes are ignored.
#[derive(Default)]
pub(crate) struct ReadOnlyStore {
    log: Option<LogDirectory>,
    checkpoints: Option<CheckpointDirectory>,
}

impl ReadOnlyStore {
    /// Opens both directories. After an error, the other directory may still be open.
    pub(crate) fn open(&mut self, data_dir: &Path, store: StoreId) -> Result<(), DiskError> {
        let log = LogDirectory::open_read_only(data_dir, store).map(|log| self.log = log);
        let direct_flag = self.log.as_ref().map_or(rustix::fs::OFlags::empty(), LogDirectory::direct_flag);
        self.checkpoints = CheckpointDirectory::open_read_only(&log_path(data_dir, store), direct_flag)?;
        log
    }

    /// Whether the directory of the log exists.
    pub(crate) fn has_log(&self) -> bool {
        self.log.is_some()
    }
}

impl StoreDir for ReadOnlyStore {
    fn log(&mut self) -> &mut dyn SegmentDir {
        self
    }

    fn checkpoints(&mut self) -> &mut dyn CheckpointDir {
        self
    }
}

impl SegmentDir for ReadOnlyStore {
    fn list(&mut self) -> Result<Vec<FileInfo>, DiskError> {
        self.log.as_mut().map_or(Ok(Vec::new()), SegmentDir::list)
    }

    fn read(&mut self, epoch: SegmentEpoch, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        self.log.as_mut().ok_or_else(|| missing("log"))?.read(epoch, offset, into)
    }

    /// Nothing relies on what is read here, so it need not be durable.
    fn make_durable(&mut self, _: SegmentEpoch, _: u64) -> Result<(), DiskError> {
        Ok(())
    }

    /// The next start does this.
    fn write_segment(&mut self, _: SegmentEpoch, _: &AlignedBuffer, _: u64) -> Result<(), DiskError> {
        Ok(())
    }

    /// The next start does this, too.
    fn remove(&mut self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn sync_dir(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}

impl CheckpointDir for ReadOnlyStore {
    fn list(&mut self) -> Result<Vec<CheckpointFile>, DiskError> {
        self.checkpoints.as_mut().map_or(Ok(Vec::new()), CheckpointDir::list)
    }

    fn read(&mut self, file: CheckpointFile, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        self.checkpoints.as_mut().ok_or_else(|| missing("checkpoint"))?.read(file, offset, into)
    }
}

fn missing(directory: &str) -> DiskError {
    DiskError::Failed(format!("there is no {directory} directory"))
}
