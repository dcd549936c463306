//! ext4 on a loop device, which can stall. Unlike FUSE, it has a journal and a request queue. It needs root.
//!
//! The device's image lies on a second ext4 of its own. While that one is frozen, no write of the device completes.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;

use rustix::fs::{major, minor};
use rustix::mount::{UnmountFlags, unmount};

use crate::harness::server::await_that;

/// The size of the disk. Its image is sparse.
const DISK_BYTES: u64 = 1 << 30;

/// Freezes the current directory's file system until standard input ends. So it is thawed even if the test is killed.
const FREEZE: &str =
    "trap '' HUP INT PIPE TERM; fsfreeze --freeze . && echo frozen && read -r _; fsfreeze --unfreeze .";

/// A disk that only this process can reach. It disappears when no process uses it any more.
pub(crate) struct LoopDisk {
    root: File,
    /// The root of the file system that has the image.
    below: File,
}

impl LoopDisk {
    /// Makes and mounts a disk, if that is allowed.
    pub(crate) fn mount() -> Option<LoopDisk> {
        let folder = tempfile::tempdir().unwrap();
        let mounted = mount_ext4(folder.path(), 2 * DISK_BYTES).and_then(|below_path| {
            let root = mount_ext4(&below_path, DISK_BYTES).map(|path| hide(&path));
            let below = hide(&below_path);
            Ok(LoopDisk { root: root?, below })
        });
        let skip = |error| dkc_testkit::skip(format!("cannot mount ext4 ({error}); this needs root and loop devices"));
        mounted.map_err(skip).ok()
    }

    /// The root of the file system. Other processes reach it through the test process's file descriptor.
    pub(crate) fn path(&self) -> PathBuf {
        path_of(&self.root)
    }

    /// Stalls the disk, and returns when a commit of the journal waits for it.
    pub(crate) fn stall(&self) -> Stall {
        let mut command = Command::new("sh");
        command.args(["-c", FREEZE]).current_dir(path_of(&self.below)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut stall = Stall { freezer: command.spawn().expect("sh runs"), commit: None };
        let said = BufReader::new(stall.freezer.stdout.take().expect("it is piped")).lines().next();
        assert_eq!(said.transpose().unwrap().as_deref(), Some("frozen"));

        // The sync of a new file commits all changes of the file system so far.
        let root = self.path();
        let commit = move || tempfile::NamedTempFile::new_in(root).unwrap().as_file().sync_all().unwrap();
        stall.commit = Some(std::thread::spawn(commit));
        await_that("the commit waits for the disk", || self.writes_in_flight() > 0);
        stall
    }

    fn writes_in_flight(&self) -> u64 {
        let device = self.root.metadata().unwrap().dev();
        let counts =
            fs::read_to_string(format!("/sys/dev/block/{}:{}/inflight", major(device), minor(device))).unwrap();
        counts.split_whitespace().nth(1).and_then(|writes| writes.parse().ok()).expect("reads and writes")
    }
}

/// A stall of a disk. It ends when this is dropped.
pub(crate) struct Stall {
    freezer: Child,
    commit: Option<JoinHandle<()>>,
}

impl Drop for Stall {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.freezer.wait();
        let _ = self.commit.take().map(JoinHandle::join);
    }
}

/// Makes an image in a folder, and mounts it there. Returns the mount point.
fn mount_ext4(folder: &Path, bytes: u64) -> Result<PathBuf, String> {
    let (image, path) = (folder.join("image"), folder.join("disk"));
    File::create(&image).and_then(|file| file.set_len(bytes)).expect("a sparse file");
    fs::create_dir(&path).expect("a folder");
    let run = |command: &mut Command| match command.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(format!("{}: {error}", command.get_program().display())),
    };
    run(Command::new("mkfs.ext4").arg("-q").arg(&image))?;
    run(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(&image).arg(&path))?;
    Ok(path)
}

/// Opens the file system that is mounted at a path, and unmounts it there.
fn hide(path: &Path) -> File {
    let root = File::open(path);
    unmount(path, UnmountFlags::DETACH).expect("it was mounted");
    root.expect("it was mounted")
}

fn path_of(directory: &File) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), directory.as_raw_fd()).into()
}
