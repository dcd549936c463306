//! A temporary file that is written like the log: block by block, over space that is already allocated and durable.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, fcntl_setfl};
use rustix::io::Errno;

use crate::types::limits::WAL_BLOCK_BYTES;
use crate::wal::AlignedBuffer;

pub(super) struct ScratchLog {
    file: File,
    blocks: usize,
    block: AlignedBuffer,
}

impl ScratchLog {
    pub(super) fn create(directory: &Path, blocks: usize) -> io::Result<ScratchLog> {
        let file = unnamed_file(directory)?;
        let mut block = AlignedBuffer::zeroed(WAL_BLOCK_BYTES);

        // The log probes O_DIRECT with one block, and works without it. A larger write may fit larger sectors by chance.
        let _ = fcntl_setfl(&file, OFlags::DIRECT);
        if file.write_all_at(&block, 0).is_err() {
            fcntl_setfl(&file, OFlags::empty())?;
        }
        file.write_all_at(&AlignedBuffer::zeroed(blocks * WAL_BLOCK_BYTES), 0)?;
        file.sync_all()?;

        // Some disks skip blocks of zeros.
        block.fill(0xa5);
        Ok(ScratchLog { file, blocks, block })
    }

    /// Writes a block and makes it durable. Numbers beyond the end of the file wrap around.
    pub(super) fn write_block(&self, number: usize) -> io::Result<()> {
        self.file.write_all_at(&self.block, (number % self.blocks * WAL_BLOCK_BYTES) as u64)?;
        self.file.sync_data()
    }
}

/// A file that the kernel deletes when it is closed, however the process ends.
fn unnamed_file(directory: &Path) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    match rustix::fs::open(directory, flags | OFlags::TMPFILE, mode) {
        Err(Errno::OPNOTSUPP) => {
            let path = directory.join(format!(".dkc-doctor-{}", rustix::thread::gettid().as_raw_nonzero()));
            let file = rustix::fs::open(&path, flags | OFlags::CREATE | OFlags::EXCL, mode)?;
            fs::remove_file(&path)?;
            Ok(file.into())
        }
        opened => Ok(opened?.into()),
    }
}
