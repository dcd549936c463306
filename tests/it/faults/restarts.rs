//! Servers on small disks. One that is killed soon after each start must not use more disk space with each restart.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use dkc::types::warning::WarningKind;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::harness::server::{Server, await_that, variable};

/// Enough for two stores with their segments, checkpoints and reserves, but not for one more segment per start.
const DISK_BYTES: u64 = 128 << 20;

/// A small disk that disappears when no process uses it any more.
struct SmallDisk {
    root: File,
}

impl SmallDisk {
    /// Opens the file system that is mounted at a path, and unmounts it there. Only this process can reach it then.
    fn hide(path: &Path) -> std::io::Result<SmallDisk> {
        let root = File::open(path);
        unmount(path, UnmountFlags::DETACH)?;
        Ok(SmallDisk { root: root? })
    }

    fn data_dir(&self) -> PathBuf {
        format!("/proc/{}/fd/{}/data", std::process::id(), self.root.as_raw_fd()).into()
    }
}

fn serves_after_each_kill(disk: &SmallDisk, kills: i64) {
    for life in 1..=kills {
        let mut server = Server::start(&disk.data_dir(), &["--stores", "2", "--shards", "2"]);
        server.connect().increment(&[("lives", 1)]).expect("there is room for a counter");
        assert_eq!(server.connect().get(&["lives"]).expect("it serves"), [Some(life)]);
        server.kill();
    }
}

/// A tmpfs with these options, if it may be mounted.
fn disk_in_memory(options: &str) -> Option<SmallDisk> {
    let folder = tempfile::tempdir().unwrap();
    let options = std::ffi::CString::new(options).expect("no zero");
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    if let Err(error) = mount("none", folder.path(), "tmpfs", flags, Some(options.as_c_str())) {
        dkc_testkit::skip(format!("cannot mount a small disk ({error}); this needs root"));
        return None;
    }
    Some(SmallDisk::hide(folder.path()).expect("it was mounted"))
}

#[test]
fn a_small_disk_is_not_filled_by_starts() {
    let Some(disk) = disk_in_memory(&format!("size={DISK_BYTES}")) else { return };
    serves_after_each_kill(&disk, 10);
}

#[test]
fn a_lack_of_inodes_is_named_while_it_lasts() {
    let Some(disk) = disk_in_memory(&format!("size={DISK_BYTES},nr_inodes=64")) else { return };
    let server = Server::start(&disk.data_dir(), &[]);
    let mut connection = server.connect();
    let mut warns = || {
        let warnings = connection.status().unwrap().stores.remove(0).warnings;
        warnings.iter().any(|warning| warning.kind == WarningKind::DiskSpace && warning.text.contains("inodes"))
    };
    assert!(!warns());

    // The server may remove a file of its own meanwhile.
    let mut others = Vec::new();
    await_that("the status and the log name inodes", || {
        others.extend(std::iter::from_fn(|| tempfile::NamedTempFile::new_in(disk.data_dir().with_file_name("")).ok()));
        warns() && server.log().contains("no inodes")
    });
    others.clear();
    await_that("the warning ends", || !warns());
}

/// Run it with `cargo test --test it -- --ignored ext4`. The variable `DKC_KILLS` sets the number of kills.
#[test]
#[ignore = "needs root, a loop device and mkfs.ext4"]
fn a_small_ext4_disk_is_not_filled_by_starts() {
    let folder = tempfile::tempdir().unwrap();
    let (image, path) = (folder.path().join("image"), folder.path().join("disk"));
    File::create(&image).and_then(|file| file.set_len(2 * DISK_BYTES)).expect("a sparse file");
    std::fs::create_dir(&path).expect("a folder");
    let run = |command: &mut Command| assert!(command.status().expect("it runs").success(), "{command:?}");
    run(Command::new("mkfs.ext4").arg("-q").arg(&image));
    run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&path));
    serves_after_each_kill(&SmallDisk::hide(&path).expect("it was mounted"), variable("DKC_KILLS", 50) as i64);
}
