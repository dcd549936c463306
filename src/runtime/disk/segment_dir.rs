//! The directory of a store's log on a real file system: created durably, probed for O_DIRECT, and read by recovery.
//!
//! Everything here blocks, and runs before the store serves. Three things are important:
//!
//! - **Creation is durable.** A new directory is durable only once its *parent* was synced. If a power failure removed
//!   the log's directory, every acknowledgement in it would be lost.
//! - **O_DIRECT is decided once.** Some file systems refuse it when a file is opened, some only when it is written, and
//!   some require a larger alignment than [`WAL_BLOCK_BYTES`]. So a probe file is written. The result determines how
//!   this directory is read and written from then on, by recovery and by [`Disk`](super::Disk).
//! - **Without O_DIRECT a read proves little.** Bytes that the page cache returns may never have reached the disk.
//!   After a failed write-back the kernel even marks such a page as clean, so that a sync skips it. Therefore rule W1
//!   demands that [`make_durable`](SegmentDir::make_durable) writes the bytes again before it syncs.

use std::any::Any;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::Errno;

use crate::runtime::data_dir::node::log_path;
use crate::runtime::disk::merge_memory::MergeMemory;
use crate::runtime::os::durable_directory::create_directory;
use crate::runtime::os::file_system::FileSystem;
use crate::runtime::os::helper_thread::RAISE_THREAD_LIMIT;
use crate::types::ids::{SegmentEpoch, StoreId};
use crate::types::limits::{WAL_BLOCK_BYTES, WAL_ZERO_BYTES_MAX};
use crate::wal::{
    AlignedBuffer, DiskError, FileInfo, SegmentDir, parse_segment_file_name, segment_file_name, unfinished_file_name,
};

/// Permissions of files: the log contains all keys of clients, so only the server's user may read it.
pub(crate) const FILE_MODE: u32 = 0o600;

/// The directory of one store's log: `store-NNN/wal` inside the data directory.
#[derive(Debug)]
pub struct LogDirectory {
    path: PathBuf,
    handle: File,
    direct_io: bool,
    file_system: FileSystem,
    /// The segment that was read last, kept open because recovery reads each segment from start to end.
    reading: Option<(SegmentEpoch, File)>,
}

impl LogDirectory {
    /// Opens the log directory of a store. Creates what is missing of its path, durably, and finds out whether O_DIRECT
    /// works.
    ///
    /// # Errors
    /// The error of the file system, with the path.
    pub fn open(data_directory: &Path, store: StoreId) -> Result<LogDirectory, DiskError> {
        let path = log_path(data_directory, store);
        let store_directory = path.parent().unwrap_or(data_directory);
        for directory in [data_directory, store_directory, &path] {
            create_directory(directory).map_err(|e| disk_error(format_args!("create {}", directory.display()), &e))?;
        }
        LogDirectory::open_existing(path)
    }

    fn open_existing(path: PathBuf) -> Result<LogDirectory, DiskError> {
        let failed = |what: &str, e: &io::Error| disk_error(format_args!("{what} {}", path.display()), e);
        let handle = File::open(&path).map_err(|e| failed("open", &e))?;
        let direct_io = accepts_direct_io(&handle).map_err(|e| failed("write a probe file in", &e))?;
        let file_system = FileSystem::of(&handle);
        let mut directory = LogDirectory { path, handle, direct_io: true, file_system, reading: None };
        directory.direct_io = match direct_io {
            Some(direct_io) => direct_io,
            // There is no room to find out by writing, but a log that exists tells. If there is none, O_DIRECT is
            // assumed, as most file systems have it. Where it does not work, creating the first segment fails, and the
            // next start finds out.
            None => directory.reads_with_direct_io()?,
        };
        Ok(directory)
    }

    /// Opens the log directory of a store for reading, and changes nothing. Writes no probe file, so O_DIRECT is tried
    /// by reading segments. `None` if there is no such directory.
    ///
    /// # Errors
    /// The error of the file system, with the path.
    pub fn open_read_only(data_directory: &Path, store: StoreId) -> Result<Option<LogDirectory>, DiskError> {
        let path = log_path(data_directory, store);
        let handle = match File::open(&path) {
            Ok(handle) => handle,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(disk_error(format_args!("open {}", path.display()), &e)),
        };
        let file_system = FileSystem::of(&handle);
        let mut directory = LogDirectory { path, handle, direct_io: true, file_system, reading: None };
        directory.direct_io = directory.reads_with_direct_io()?;
        Ok(Some(directory))
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether files here are read and written with O_DIRECT. If not, the server should warn: the log is as durable,
    /// but slower, and recovery has to write again what it accepts.
    #[must_use]
    pub fn direct_io(&self) -> bool {
        self.direct_io
    }

    /// The file system that it is on.
    #[must_use]
    pub fn file_system(&self) -> FileSystem {
        self.file_system
    }

    /// A handle of the directory itself.
    pub(crate) fn handle(&self) -> &File {
        &self.handle
    }

    /// Acts as if the file system refused O_DIRECT.
    #[cfg(test)]
    pub(crate) fn pretend_buffered(&mut self) {
        self.direct_io = false;
    }

    /// Whether all segments can be read with O_DIRECT.
    fn reads_with_direct_io(&mut self) -> Result<bool, DiskError> {
        self.direct_io = true;
        let epochs: Vec<_> = self.list()?.iter().filter_map(|file| parse_segment_file_name(&file.name)).collect();
        let mut block = AlignedBuffer::zeroed(WAL_BLOCK_BYTES);
        Ok(epochs.iter().all(|&epoch| self.read(epoch, 0, &mut block).is_ok()))
    }

    /// `O_DIRECT`, if it works here.
    pub(crate) fn direct_flag(&self) -> OFlags {
        if self.direct_io { OFlags::DIRECT } else { OFlags::empty() }
    }

    fn open_segment(&self, epoch: SegmentEpoch, access: OFlags) -> Result<File, DiskError> {
        let name = segment_file_name(epoch);
        let flags = access | self.direct_flag() | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        rustix::fs::openat(&self.handle, &name, flags, Mode::empty())
            .map(File::from)
            .map_err(|errno| disk_error(format_args!("open {name}"), &errno.into()))
    }

    /// Reads the first `bytes` of a segment, and writes them again unchanged.
    fn rewrite(file: &File, bytes: u64) -> io::Result<()> {
        let mut chunk = AlignedBuffer::zeroed(WAL_ZERO_BYTES_MAX);
        let mut offset = 0;
        while offset < bytes {
            let len = (bytes - offset).min(WAL_ZERO_BYTES_MAX as u64);
            chunk.resize_zeroed(len as usize);
            file.read_exact_at(&mut chunk, offset)?;
            file.write_all_at(&chunk, offset)?;
            offset += len;
        }
        Ok(())
    }
}

impl SegmentDir for LogDirectory {
    fn list(&mut self) -> Result<Vec<FileInfo>, DiskError> {
        let failed = |e: &io::Error| disk_error(format_args!("list {}", self.path.display()), e);
        let mut files = Vec::new();
        for entry in std::fs::read_dir(&self.path).map_err(|e| failed(&e))? {
            let entry = entry.map_err(|e| failed(&e))?;
            let metadata = entry.metadata().map_err(|e| failed(&e))?;
            if !metadata.is_file() {
                continue;
            }
            let name = entry.file_name().into_string().map_err(|name| {
                DiskError::Failed(format!(
                    "{} contains a file that does not belong to the log: {name:?}",
                    self.path.display()
                ))
            })?;
            files.push(FileInfo { name, bytes: metadata.len() });
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(files)
    }

    fn read(&mut self, epoch: SegmentEpoch, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        let file = match self.reading.take() {
            Some((open, file)) if open == epoch => file,
            _ => self.open_segment(epoch, OFlags::RDONLY)?,
        };
        let len = into.len();
        let describe = || format!("read {len} bytes at {offset} of {}", segment_file_name(epoch));
        let bytes = file.metadata().map_err(|e| disk_error(describe(), &e))?.len();
        // With O_DIRECT, a read past the end fails with EINVAL, which explains nothing. This error does.
        if offset.checked_add(len as u64).is_none_or(|end| end > bytes) {
            return Err(DiskError::Failed(format!("{}: the file ends at {bytes}", describe())));
        }
        file.read_exact_at(into, offset).map_err(|e| disk_error(describe(), &e))?;
        self.reading = Some((epoch, file));
        Ok(())
    }

    fn make_durable(&mut self, epoch: SegmentEpoch, bytes: u64) -> Result<(), DiskError> {
        let file = self.open_segment(epoch, OFlags::RDWR)?;
        let rewritten = if self.direct_io { Ok(()) } else { LogDirectory::rewrite(&file, bytes) };
        rewritten
            .and_then(|()| file.sync_all())
            .map_err(|e| disk_error(format_args!("make {} durable", segment_file_name(epoch)), &e))
    }

    fn write_segment(&mut self, epoch: SegmentEpoch, content: &AlignedBuffer, bytes: u64) -> Result<(), DiskError> {
        let unfinished = unfinished_file_name(epoch);
        let name = segment_file_name(epoch);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let write = || {
            let opened = rustix::fs::openat(
                &self.handle,
                &unfinished,
                flags | self.direct_flag(),
                Mode::from_raw_mode(FILE_MODE),
            );
            let file = File::from(opened?);
            file.write_all_at(content, 0)?;
            // The rest is sparse.
            file.set_len(bytes)?;
            file.sync_all()?;
            Ok(rustix::fs::renameat(&self.handle, &unfinished, &self.handle, &name)?)
        };
        if let Err(error) = write() {
            // Free its room. If that fails now, the next start removes the file.
            let _ = rustix::fs::unlinkat(&self.handle, &unfinished, AtFlags::empty());
            return Err(disk_error(format_args!("write {name}"), &error));
        }
        self.sync_dir()
    }

    fn reserve_merge_memory(&mut self, bytes: u64) -> Box<dyn Any> {
        Box::new(MergeMemory::reserve(bytes))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.reading = None;
        rustix::fs::unlinkat(&self.handle, name, AtFlags::empty())
            .map_err(|errno| disk_error(format_args!("remove {name}"), &errno.into()))
    }

    fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.handle.sync_all().map_err(|e| disk_error(format_args!("sync {}", self.path.display()), &e))
    }
}

/// Whether O_DIRECT works here, with the alignment of the log. `None` if there is no room to find out.
fn accepts_direct_io(directory: &File) -> io::Result<Option<bool>> {
    // No segment has epoch 0. If the process is killed here, recovery removes this file.
    let name = unfinished_file_name(SegmentEpoch(0));
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::DIRECT;
    let accepted = match rustix::fs::openat(directory, &name, flags, Mode::from_raw_mode(FILE_MODE)) {
        Ok(file) => match File::from(file).write_all_at(&AlignedBuffer::zeroed(WAL_BLOCK_BYTES), 0) {
            // A full disk says nothing about alignment. But the file could be opened, so O_DIRECT is supported.
            Err(e) if may_pass(&e) => Ok(Some(true)),
            Err(e) if e.kind() == io::ErrorKind::InvalidInput => Ok(Some(false)),
            written => written.map(|()| Some(true)),
        },
        Err(Errno::INVAL) => Ok(Some(false)),
        Err(errno) if may_pass(&errno.into()) => Ok(None),
        Err(errno) => Err(errno.into()),
    };
    // `openat` may have failed after it created the file, so remove it in any case.
    match rustix::fs::unlinkat(directory, &name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => accepted,
        Err(errno) => accepted.and(Err(errno.into())),
    }
}

/// Converts an error for the engine. A full disk, a used-up quota and too many open files may pass, so they must not
/// end the process. For any other error, a text names the operation, the file and the error.
pub(crate) fn disk_error(operation: impl std::fmt::Display, error: &io::Error) -> DiskError {
    match Errno::from_io_error(error) {
        Some(Errno::NOSPC | Errno::DQUOT) => DiskError::Full,
        Some(Errno::MFILE | Errno::NFILE) => DiskError::TooManyFiles,
        // io_uring cancels a call for which it cannot start a worker.
        Some(Errno::CANCELED) => DiskError::Failed(format!("{operation}: {error}; {RAISE_THREAD_LIMIT}")),
        _ => DiskError::Failed(format!("{operation}: {error}")),
    }
}

/// Whether an error says only that there is no room at the moment.
fn may_pass(error: &io::Error) -> bool {
    !matches!(disk_error("", error), DiskError::Failed(_))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use crate::runtime::disk::segment_dir::*;

    const EPOCH: SegmentEpoch = SegmentEpoch(7);

    fn directory_with(content: &[u8]) -> (tempfile::TempDir, LogDirectory) {
        let data = tempfile::tempdir().expect("a temporary directory");
        let directory = LogDirectory::open(data.path(), StoreId(3)).expect("the directory can be made");
        std::fs::write(directory.path().join(segment_file_name(EPOCH)), content).expect("a file can be written");
        (data, directory)
    }

    fn pattern(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|offset| (offset / 7) as u8).collect()
    }

    #[test]
    fn opening_creates_parent_directories_and_leaves_no_probe_file() {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let data = temporary.path().join("not/there/yet");
        for _ in 0..2 {
            let mut directory = LogDirectory::open(&data, StoreId(12)).expect("the directory can be made");
            assert_eq!(directory.path(), data.join("store-012/wal"));
            assert_eq!(directory.list(), Ok(vec![]));
        }
    }

    #[test]
    fn without_room_for_a_probe_the_log_itself_tells_whether_direct_io_works() {
        let (_data, mut directory) = directory_with(&pattern(WAL_BLOCK_BYTES));
        let probed = directory.direct_io;
        assert_eq!(directory.reads_with_direct_io(), Ok(probed));
    }

    #[test]
    fn a_lack_of_space_or_descriptors_is_not_a_fatal_error() {
        let converted = |errno: Errno| disk_error("write 0.wal", &errno.into());
        assert_eq!([converted(Errno::NOSPC), converted(Errno::DQUOT)], [DiskError::Full, DiskError::Full]);
        assert_eq!([Errno::MFILE, Errno::NFILE].map(converted), [DiskError::TooManyFiles, DiskError::TooManyFiles]);
        assert!(matches!(converted(Errno::IO), DiskError::Failed(text) if text.starts_with("write 0.wal: ")));
    }

    #[test]
    fn a_file_in_the_way_is_named() {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let data = temporary.path().join("data");
        std::fs::write(&data, b"").expect("a file can be written");
        let error = LogDirectory::open(&data, StoreId(0)).expect_err("a file is no directory");
        assert!(error.to_string().contains(data.to_str().expect("temporary names are UTF-8")), "{error}");
    }

    #[test]
    fn only_regular_files_are_listed_in_order() {
        let (_data, mut directory) = directory_with(b"12345");
        std::fs::create_dir(directory.path().join("a directory")).expect("a directory can be made");
        std::os::unix::fs::symlink("/dev/null", directory.path().join("a link")).expect("a link can be made");
        std::fs::write(directory.path().join("0"), b"").expect("a file can be written");
        let file = |name: &str, bytes| FileInfo { name: name.into(), bytes };
        assert_eq!(directory.list(), Ok(vec![file("0", 0), file("0000000000000007.wal", 5)]));
        directory.remove("0").and_then(|()| directory.sync_dir()).expect("a file can be removed");
        assert!(directory.remove("0").is_err());
        assert_eq!(directory.list(), Ok(vec![file("0000000000000007.wal", 5)]));

        std::fs::write(directory.path().join(OsStr::from_bytes(b"\xff")), b"").expect("a file can be written");
        assert!(matches!(directory.list(), Err(DiskError::Failed(text)) if text.contains("\\xFF")));
    }

    #[test]
    fn a_segment_that_is_written_in_one_call_is_a_sparse_file() {
        let (_data, mut directory) = directory_with(b"");
        let (epoch, bytes) = (EPOCH.next(), 64 << 20);
        let mut content = AlignedBuffer::zeroed(3 * WAL_BLOCK_BYTES);
        content.copy_from_slice(&pattern(3 * WAL_BLOCK_BYTES));
        directory.write_segment(epoch, &content, bytes).expect("there is room");
        let names: Vec<_> =
            directory.list().expect("a listing").into_iter().map(|file| (file.name, file.bytes)).collect();
        assert_eq!(names[1..], [(segment_file_name(epoch), bytes)], "it has its final name only");
        let mut found = AlignedBuffer::zeroed(4 * WAL_BLOCK_BYTES);
        directory.read(epoch, 0, &mut found).expect("it is there");
        assert!(found[..content.len()] == content[..] && found[content.len()..].iter().all(|&byte| byte == 0));
        let metadata = directory.path().join(segment_file_name(epoch)).metadata().expect("it is there");
        assert!(std::os::unix::fs::MetadataExt::blocks(&metadata) * 512 < bytes / 2);
    }

    #[test]
    fn reads_are_whole_or_an_error() {
        let content = pattern(3 * WAL_BLOCK_BYTES);
        let (_data, mut directory) = directory_with(&content);
        for direct in [directory.direct_io, false] {
            directory.direct_io = direct;
            directory.reading = None;
            let mut buffer = AlignedBuffer::zeroed(2 * WAL_BLOCK_BYTES);
            let block = WAL_BLOCK_BYTES as u64;
            directory.read(EPOCH, block, &mut buffer).expect("the bytes are there");
            assert!(buffer[..] == content[WAL_BLOCK_BYTES..]);
            for offset in [2 * block, 3 * block, u64::MAX - block + 1] {
                let error = directory.read(EPOCH, offset, &mut buffer);
                assert!(matches!(&error, Err(DiskError::Failed(text)) if text.contains("ends at 12288")), "{error:?}");
            }
            assert!(directory.read(SegmentEpoch(8), 0, &mut buffer).is_err());
        }
    }

    #[test]
    fn hardening_changes_nothing() {
        let content = pattern(WAL_ZERO_BYTES_MAX + 3 * WAL_BLOCK_BYTES);
        let (_data, mut directory) = directory_with(&content);
        for direct in [directory.direct_io, false] {
            directory.direct_io = direct;
            directory.make_durable(EPOCH, (WAL_ZERO_BYTES_MAX + WAL_BLOCK_BYTES) as u64).expect("the bytes are there");
            let now = std::fs::read(directory.path().join(segment_file_name(EPOCH)));
            assert!(now.expect("the file can be read") == content);
        }
        assert!(directory.make_durable(EPOCH, content.len() as u64 + 1).is_err(), "more than the file holds");
        assert!(directory.make_durable(SegmentEpoch(8), 0).is_err(), "no such segment");
    }

    #[test]
    fn a_link_is_no_segment() {
        let (_data, mut directory) = directory_with(&pattern(WAL_BLOCK_BYTES));
        let link = directory.path().join(segment_file_name(SegmentEpoch(8)));
        std::os::unix::fs::symlink(segment_file_name(EPOCH), link).expect("a link can be made");
        assert!(directory.read(SegmentEpoch(8), 0, &mut AlignedBuffer::zeroed(WAL_BLOCK_BYTES)).is_err());
    }
}
