//! A file system for a node's data, in the memory of this process, that can be slow or full, fail, or hang. It needs
//! FUSE and the right to mount it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ffi::{CString, OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, Mode, OpenFlags, Owner, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyWrite, Request, SecurityContext, Session, SessionACL, SetAttr, WriteFlags,
};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::harness::slow_link::Throttle;
use crate::harness::timer::Timer;

/// How long the kernel may cache names and attributes. Only the kernel changes them, so they never expire.
const FOR_EVER: Duration = Duration::from_secs(1 << 30);
/// A sector is written completely or not at all.
const SECTOR_BYTES: usize = 512;
/// A file that outgrows this size reserves address space, in steps of `RESERVED_BYTES`. Otherwise its `Vec` would move
/// as it grows, and each copy of megabytes would stop the whole disk.
const SMALL_FILE_BYTES_MAX: usize = 64 << 10;
const RESERVED_BYTES: usize = 64 << 20;

/// A fault of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Nothing.
    #[default]
    None,
    /// No file can grow.
    Full,
    /// Every write fails after half of it was done, and every fsync fails.
    Failing,
    /// The disk hangs: no operation completes before this moment. There must be such a moment, because a process that
    /// waits for a disk cannot even be killed.
    Hanging(Instant),
}

/// A disk that only this process can reach. It disappears when this process ends.
pub(crate) struct FaultyDisk {
    shared: Arc<SharedFiles>,
    root: File,
}

impl FaultyDisk {
    /// Mounts a disk, if that is allowed. `path` is an empty directory that is needed only during the call.
    pub(crate) fn mount(path: &Path) -> Option<FaultyDisk> {
        FaultyDisk::mount_with(path, |_| ())
    }

    /// The same, and calls `visit` while the disk is visible at `path`. Programs that resolve symbolic links need that.
    pub(crate) fn mount_with(path: &Path, visit: impl FnOnce(&FaultyDisk)) -> Option<FaultyDisk> {
        let shared = Arc::new(SharedFiles { files: Mutex::new(Files::new()), is_set: Condvar::new() });
        match serve(path, shared, visit) {
            Ok(disk) => Some(disk),
            Err(error) => {
                dkc_testkit::skip(format!("cannot mount disks with faults ({error}); this needs root and /dev/fuse"));
                None
            }
        }
    }

    /// The directory for a node's data. Other processes reach it through a file descriptor of this one.
    pub(crate) fn data_dir(&self) -> PathBuf {
        format!("/proc/{}/fd/{}/data", std::process::id(), self.root.as_raw_fd()).into()
    }

    /// From now on, writes share this bandwidth, and each fsync takes this long. Reads stay fast.
    pub(crate) fn slow_down(&self, bytes_per_second: u64, sync: Duration) {
        let mut files = self.shared.files.lock().unwrap();
        (files.writes, files.sync) = (Some(Throttle::new(bytes_per_second)), sync);
    }

    /// Sets the fault that the disk has from now on.
    pub(crate) fn set(&self, fault: Fault) {
        self.shared.files.lock().unwrap().fault = fault;
        self.shared.is_set.notify_all();
    }
}

/// Mounts the file system, opens its root, calls `visit`, and unmounts it from the path again.
fn serve(path: &Path, shared: Arc<SharedFiles>, visit: impl FnOnce(&FaultyDisk)) -> io::Result<FaultyDisk> {
    let device: OwnedFd = OpenOptions::new().read(true).write(true).open("/dev/fuse")?.into();
    let user = rustix::process::getuid().as_raw();
    let options = format!("fd={},rootmode=40755,user_id={user},group_id=0,max_read=1048576", device.as_raw_fd());
    let options = CString::new(options).expect("no zero");
    mount("none", path, "fuse", MountFlags::NOSUID | MountFlags::NODEV, Some(options.as_c_str()))?;
    let files = FuseFiles { shared: Arc::clone(&shared), timer: Timer::start() };
    let session = Session::from_fd(files, device, SessionACL::Owner, Config::default());
    // The session ends when no process has a file of the disk open any more.
    let root = session.and_then(|session| {
        std::thread::Builder::new().name("faulty-disk".into()).spawn(move || session.run())?;
        File::open(path)
    });
    let disk = root.map(|root| FaultyDisk { shared, root }).inspect(visit);
    unmount(path, UnmountFlags::DETACH)?;
    disk
}

enum Content {
    Folder(BTreeMap<OsString, u64>),
    File(Vec<u8>),
}

struct SharedFiles {
    files: Mutex<Files>,
    /// Notified when a fault is set.
    is_set: Condvar,
}

/// All files and folders, by inode. A removed file stays until the kernel forgets it, because it may still be open.
struct Files {
    inodes: BTreeMap<u64, Content>,
    last: u64,
    fault: Fault,
    /// The queue of a slow disk, and the duration of its fsync.
    writes: Option<Throttle>,
    sync: Duration,
}

impl Files {
    fn new() -> Files {
        let root = INodeNo::ROOT.0;
        Files {
            inodes: BTreeMap::from([(root, Content::Folder(BTreeMap::new()))]),
            last: root,
            fault: Fault::None,
            writes: None,
            sync: Duration::ZERO,
        }
    }

    fn folder(&mut self, inode: INodeNo) -> Result<&mut BTreeMap<OsString, u64>, Errno> {
        match self.inodes.get_mut(&inode.0) {
            Some(Content::Folder(entries)) => Ok(entries),
            _ => Err(Errno::ENOTDIR),
        }
    }

    fn file(&mut self, inode: INodeNo) -> Result<&mut Vec<u8>, Errno> {
        match self.inodes.get_mut(&inode.0) {
            Some(Content::File(bytes)) => Ok(bytes),
            _ => Err(Errno::EISDIR),
        }
    }

    fn attributes(&self, inode: INodeNo) -> Result<FileAttr, Errno> {
        let (kind, perm, size) = match self.inodes.get(&inode.0).ok_or(Errno::ENOENT)? {
            Content::Folder(_) => (FileType::Directory, 0o755, 0),
            Content::File(bytes) => (FileType::RegularFile, 0o644, bytes.len() as u64),
        };
        let (uid, time) = (rustix::process::getuid().as_raw(), SystemTime::UNIX_EPOCH);
        Ok(FileAttr {
            ino: inode,
            size,
            blocks: size.div_ceil(SECTOR_BYTES as u64),
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind,
            perm,
            nlink: 1,
            uid,
            gid: 0,
            rdev: 0,
            blksize: 4_096,
            flags: 0,
        })
    }

    fn find(&mut self, parent: INodeNo, name: &OsStr) -> Result<FileAttr, Errno> {
        let inode = *self.folder(parent)?.get(name).ok_or(Errno::ENOENT)?;
        self.attributes(INodeNo(inode))
    }

    /// Whether something can be added to the disk.
    fn can_grow(&self) -> Result<(), Errno> {
        match self.fault {
            Fault::None | Fault::Hanging(_) => Ok(()),
            Fault::Full => Err(Errno::ENOSPC),
            Fault::Failing => Err(Errno::EIO),
        }
    }

    fn add(&mut self, parent: INodeNo, name: &OsStr, content: Content) -> Result<FileAttr, Errno> {
        self.can_grow()?;
        let inode = self.last + 1;
        match self.folder(parent)?.entry(name.to_owned()) {
            Entry::Occupied(_) => return Err(Errno::EEXIST),
            Entry::Vacant(entry) => entry.insert(inode),
        };
        self.last = inode;
        self.inodes.insert(inode, content);
        self.attributes(INodeNo(inode))
    }

    fn write(&mut self, inode: INodeNo, offset: usize, data: &[u8]) -> Result<u32, Errno> {
        let fault = self.fault;
        let bytes = self.file(inode)?;
        let data = match fault {
            Fault::None | Fault::Hanging(_) => data,
            Fault::Full if offset + data.len() > bytes.len() => return Err(Errno::ENOSPC),
            Fault::Full => data,
            Fault::Failing => &data[..data.len() / 2 / SECTOR_BYTES * SECTOR_BYTES],
        };
        let end = offset + data.len();
        if end > bytes.capacity().max(SMALL_FILE_BYTES_MAX) {
            bytes.reserve_exact(end.next_multiple_of(RESERVED_BYTES) - bytes.len());
        }
        bytes.resize(bytes.len().max(end), 0);
        bytes[offset..end].copy_from_slice(data);
        if fault == Fault::Failing { Err(Errno::EIO) } else { Ok(data.len() as u32) }
    }

    fn resize(&mut self, inode: INodeNo, size: usize) -> Result<(), Errno> {
        if size > self.file(inode)?.len() {
            self.can_grow()?;
        }
        self.file(inode)?.resize(size, 0);
        Ok(())
    }

    /// Replaces the entry that has the new name, if there is one.
    fn rename(&mut self, parent: INodeNo, name: &OsStr, new_parent: INodeNo, new_name: &OsStr) -> Result<(), Errno> {
        let inode = *self.folder(parent)?.get(name).ok_or(Errno::ENOENT)?;
        self.folder(new_parent)?;
        self.folder(parent)?.remove(name);
        self.folder(new_parent)?.insert(new_name.to_owned(), inode);
        Ok(())
    }

    /// No process has the file open. If it has no name either, it is removed.
    fn forget(&mut self, inode: INodeNo) {
        let names = |content: &Content| matches!(content, Content::Folder(entries) if entries.values().any(|named| *named == inode.0));
        if inode != INodeNo::ROOT && !self.inodes.values().any(names) {
            self.inodes.remove(&inode.0);
        }
    }

    fn make_durable(&self) -> Result<(), Errno> {
        if self.fault == Fault::Failing { Err(Errno::EIO) } else { Ok(()) }
    }
}

/// Answers the requests of the kernel.
struct FuseFiles {
    shared: Arc<SharedFiles>,
    /// Sends the late replies of a slow disk. Other operations go on meanwhile.
    timer: Timer,
}

impl FuseFiles {
    fn files(&self) -> MutexGuard<'_, Files> {
        let mut files = self.shared.files.lock().unwrap();
        while let Fault::Hanging(until) = files.fault {
            let lasts = until.saturating_duration_since(Instant::now());
            if lasts.is_zero() {
                break;
            }
            files = self.shared.is_set.wait_timeout(files, lasts).unwrap().0;
        }
        files
    }

    fn sync(&self, reply: ReplyEmpty) {
        let files = self.files();
        let result = files.make_durable();
        self.timer.run_at(Instant::now() + files.sync, move || done(result, reply));
    }
}

fn done(result: Result<(), Errno>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

fn entry(result: Result<FileAttr, Errno>, reply: ReplyEntry) {
    match result {
        Ok(attributes) => reply.entry(&FOR_EVER, &attributes, Generation(0)),
        Err(error) => reply.error(error),
    }
}

fn attributes(result: Result<FileAttr, Errno>, reply: ReplyAttr) {
    match result {
        Ok(attributes) => reply.attr(&FOR_EVER, &attributes),
        Err(error) => reply.error(error),
    }
}

impl Filesystem for FuseFiles {
    /// With this capability a process does not block while its direct writes are under way, as on a real disk.
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).map_err(|_| io::Error::other("no asynchronous writes"))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        entry(self.files().find(parent, name), reply);
    }

    fn forget(&self, _: &Request, inode: INodeNo, _: u64) {
        self.files().forget(inode);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        attributes(self.files().attributes(inode), reply);
    }

    fn setattr(&self, _: &Request, inode: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let mut files = self.files();
        let resized = changes.size.map_or(Ok(()), |size| files.resize(inode, size as usize));
        attributes(resized.and_then(|()| files.attributes(inode)), reply);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        entry(self.files().add(parent, name, Content::Folder(BTreeMap::new())), reply);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        match self.files().add(parent, name, Content::File(Vec::new())) {
            Ok(attributes) => {
                let flags = FopenFlags::FOPEN_DIRECT_IO;
                reply.created(&FOR_EVER, &attributes, Generation(0), FileHandle(0), flags);
            }
            Err(error) => reply.error(error),
        }
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.files().file(inode) {
            Ok(bytes) => {
                let from = bytes.len().min(offset as usize);
                reply.data(&bytes[from..bytes.len().min(from + size as usize)]);
            }
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut files = self.files();
        let now = Instant::now();
        let end = files.writes.as_mut().map_or(now, |writes| writes.push(now, data.len()));
        match files.write(inode, offset as usize, data) {
            Ok(written) => self.timer.run_at(end, move || reply.written(written)),
            Err(error) => reply.error(error),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(reply);
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(reply);
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let removed = self.files().folder(parent).and_then(|entries| entries.remove(name).ok_or(Errno::ENOENT));
        done(removed.map(drop), reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        _: fuser::RenameFlags,
        _: Option<fuser::Owner>,
        reply: ReplyEmpty,
    ) {
        done(self.files().rename(parent, name, new_parent, new_name), reply);
    }

    fn readdir(&self, _: &Request, inode: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let mut files = self.files();
        let entries = match files.folder(inode) {
            Ok(entries) => entries.clone(),
            Err(error) => return reply.error(error),
        };
        for (position, (name, inode)) in entries.into_iter().enumerate().skip(offset as usize) {
            let inode = INodeNo(inode);
            let kind = files.attributes(inode).map_or(FileType::RegularFile, |attributes| attributes.kind);
            if reply.add(inode, position as u64 + 1, kind, name) {
                break;
            }
        }
        reply.ok();
    }
}

#[test]
fn a_refused_operation_changes_nothing() {
    let (root, mut files) = (INodeNo::ROOT, Files::new());
    let add = |files: &mut Files, name: &str| files.add(root, name.as_ref(), Content::File(vec![7]));
    let file = add(&mut files, "a").expect("there is room").ino;
    assert!(add(&mut files, "a").is_err(), "it exists");
    assert!(files.rename(root, "a".as_ref(), file, "b".as_ref()).is_err(), "a file is no folder");
    for fault in [Fault::Full, Fault::Failing] {
        files.fault = fault;
        assert!(files.resize(file, 2).is_err() && add(&mut files, "b").is_err(), "{fault:?}: nothing can grow");
    }
    assert_eq!(files.find(root, "a".as_ref()).expect("it is there").ino, file);
    assert_eq!(files.file(file).expect("a file"), &[7]);
    assert!(files.resize(file, 0).is_ok(), "it can shrink");
}
