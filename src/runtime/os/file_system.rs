//! The kind of file system that a log is on, as far as it decides how the log is written, and which warnings are given.
//!
//! Whether `RWF_DSYNC` syncs depends on the file system, not on the kernel. FUSE, and with it virtiofs, does not sync
//! after an asynchronous direct write, but reports success; 9p and CIFS look the same. Such a write is even faster, so
//! a measurement would prefer it. Hence this list of file systems whose code was read; all others get an fdatasync.

use std::os::fd::AsFd;

use rustix::fs::fstatfs;
use rustix::ioctl::{Opcode, Updater, ioctl};

/// A kind of file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// A write with `RWF_DSYNC` is durable when it completes.
    SyncsWrites,
    /// In memory: nothing survives a reboot.
    Memory,
    /// Any other, or one that does not tell. overlayfs is among them, because the file system below it may be any.
    Other,
}

impl FileSystem {
    /// The file system of an open file or directory.
    pub fn of(file: impl AsFd) -> FileSystem {
        // The number has 32 bits, in a field whose width and sign depend on the architecture.
        fstatfs(file).map_or(FileSystem::Other, |status| FileSystem::of_magic(status.f_type as u32))
    }

    /// The file system with this number in `statfs` (Linux, `include/uapi/linux/magic.h`).
    fn of_magic(magic: u32) -> FileSystem {
        match magic {
            // ext2 to ext4, XFS, btrfs, f2fs.
            0x0000_ef53 | 0x5846_5342 | 0x9123_683e | 0xf2f5_2010 => FileSystem::SyncsWrites,
            // tmpfs, ramfs.
            0x0102_1994 | 0x8584_58f6 => FileSystem::Memory,
            _ => FileSystem::Other,
        }
    }
}

/// The number that tells a file from earlier ones with the same inode number, if its file system has one.
pub(crate) fn inode_generation(file: impl AsFd) -> Option<u32> {
    // The request is declared with a `long`, but file systems write an `int`.
    let mut generation = [0u32; 2];
    // SAFETY: this request writes at most a `long`, which has at most eight bytes, and any bytes are valid integers.
    unsafe { ioctl(file, Updater::<{ libc::FS_IOC_GETVERSION as Opcode }, _>::new(&mut generation)) }.ok()?;
    Some(generation[0])
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::file_system::*;
    use std::fs::File;

    #[test]
    fn only_known_file_systems_are_trusted_to_sync_writes() {
        for magic in [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010] {
            assert_eq!(FileSystem::of_magic(magic), FileSystem::SyncsWrites, "{magic:x}");
        }
        // FUSE and virtiofs, 9p, NFS, CIFS, SMB2, overlayfs, ZFS, none.
        for magic in [0x6573_5546, 0x0102_1997, 0x6969, 0xff53_4d42, 0xfe53_4d42, 0x794c_7630, 0x2fc1_2fc1, 0] {
            assert_eq!(FileSystem::of_magic(magic), FileSystem::Other, "{magic:x}");
        }
    }

    #[test]
    fn tmpfs_is_detected_as_an_in_memory_file_system() {
        let mounts = std::fs::read_to_string("/proc/self/mounts").expect("Linux tells its mounts");
        let types = mounts.lines().filter_map(|line| {
            let mut fields = line.split(' ').skip(1);
            Some((fields.next()?, fields.next()?))
        });
        let types: Vec<_> = types.collect();
        // The last mount hides earlier ones at the same path.
        let Some((_, kind)) = types.iter().rev().find(|(path, _)| *path == "/dev/shm") else {
            return dkc_testkit::skip("nothing is mounted at /dev/shm");
        };
        let found = FileSystem::of(File::open("/dev/shm").expect("it can be opened"));
        assert_eq!(found == FileSystem::Memory, *kind == "tmpfs", "{kind}");
    }
}
