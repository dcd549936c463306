//! The file `copy-marker.toml`, by which a node notices that its data directory is a file copy.
//!
//! The file records its own inode number, generation and birth time, which a copy does not have. It is replaced at each
//! startup and shutdown, because copying files over existing ones keeps these values.
//! While a copy waits for its peers (`store/peer/handshake/copy_check.rs`), the file stays as it is, so a restart
//! waits again.
//!
//! Without the file, or on a file system whose inode numbers may change, a node does not take itself for a copy: it
//! would then need all its peers after every restart. So an operator ends the wait by deleting the file.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use rustix::fs::fstatfs;
use serde::{Deserialize, Serialize};

use crate::node_file::checksum::hex;
use crate::runtime::data_dir::checksummed_file::{read_optional, replace_optional};
use crate::runtime::os::file_system::inode_generation;

pub(super) const FILE: &str = "copy-marker.toml";
const HEADING: &str = "# Shows whether this directory was copied. Written by dkc-server, not to be edited.\n";

/// What a copy of a file does not inherit. 0 stands for a value that is unknown, or may change by itself.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Identity {
    #[serde(with = "hex")]
    inode: u64,
    #[serde(with = "hex")]
    birth_nanos: u64,
    /// ext4 and XFS reuse inode numbers at once, and may have no birth times.
    #[serde(default)]
    generation: u32,
}

impl Identity {
    fn of(file: &File) -> io::Result<Identity> {
        let metadata = file.metadata()?;
        let birth = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let birth_nanos = birth.unwrap_or_default().as_nanos() as u64;
        let found = Identity { inode: metadata.ino(), birth_nanos, generation: inode_generation(file).unwrap_or(0) };
        Ok(found.stable_on(fstatfs(file)?.f_type as u32))
    }

    /// The values that survive a reboot on the file system with this number in `statfs`.
    fn stable_on(self, magic: u32) -> Identity {
        match magic {
            // ext2 to ext4, XFS.
            0x0000_ef53 | 0x5846_5342 => self,
            // ZFS, tmpfs, overlayfs. If that lies on btrfs, a power failure can at worst make a node wait for its peers.
            0x2fc1_2fc1 | 0x0102_1994 | 0x794c_7630 => Identity { generation: 0, ..self },
            // After a power failure, btrfs may recover a new file without its birth time. It reuses no inode numbers.
            0x9123_683e => Identity { inode: self.inode, ..Identity::default() },
            _ => Identity::default(),
        }
    }

    /// A known inode differs from an unknown one: the file has come from another kind of file system. But a birth time
    /// or a generation can appear with a new kernel.
    fn differs_from(self, other: Identity) -> bool {
        let differ = |one: u64, other: u64| one != other && one != 0 && other != 0;
        self.inode != other.inode
            || differ(self.birth_nanos, other.birth_nanos)
            || differ(self.generation.into(), other.generation.into())
    }
}

/// Whether the directory's files were copied since the marker was written.
pub(super) fn is_copy(data_directory: &Path) -> bool {
    let path = data_directory.join(FILE);
    let found = File::open(&path).and_then(|file| Identity::of(&file));
    read_optional::<Identity>(&path).zip(found.ok()).is_some_and(|(recorded, found)| recorded.differs_from(found))
}

/// Makes this directory the original, and all earlier copies of it recognizable.
pub(super) fn renew(data_directory: &Path) {
    replace_optional(data_directory, FILE, HEADING, Identity::of);
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_copy_is_noticed_in_a_new_directory_and_over_the_old_files() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let [data, backup, moved] = ["data", "backup", "moved"].map(|name| folder.path().join(name));
        [&data, &backup].into_iter().try_for_each(fs::create_dir).expect("created");
        if Identity::of(&File::open(&data).expect("it exists")).expect("it has an inode").inode == 0 {
            return dkc_testkit::skip("the temporary directory has no stable inodes");
        }
        let copy = |from: &Path, to: &Path| fs::copy(from.join(FILE), to.join(FILE)).expect("copied");
        assert!(!is_copy(&data), "there is no marker yet");
        renew(&data);
        copy(&data, &backup);
        assert!(!is_copy(&data) && is_copy(&backup));

        renew(&data);
        fs::rename(&data, &moved).expect("renamed");
        assert!(!is_copy(&moved));
        copy(&backup, &moved);
        assert!(is_copy(&moved));
        renew(&moved);
        assert!(!is_copy(&moved));

        // An accepted copy that cannot write its marker must not wait again.
        fs::create_dir(backup.join(format!("{FILE}.tmp"))).expect("created");
        renew(&backup);
        assert!(!is_copy(&backup));
        fs::write(backup.join(FILE), "junk").expect("written");
        assert!(!is_copy(&backup));
    }

    #[test]
    fn only_values_that_survive_a_reboot_are_compared() {
        let [ext4, btrfs, fuse, cifs, overlay] = [0xef53, 0x9123_683e, 0x6573_5546, 0xff53_4d42, 0x794c_7630];
        let differs = |before, after, inode, birth_nanos| {
            let recorded = Identity { inode: 7, birth_nanos: 100, generation: 0 }.stable_on(before);
            recorded.differs_from(Identity { inode, birth_nanos, generation: 0 }.stable_on(after))
        };
        assert!(differs(ext4, ext4, 8, 100) && differs(ext4, ext4, 7, 101) && differs(btrfs, btrfs, 8, 100));
        assert!(differs(fuse, ext4, 7, 100) && differs(ext4, fuse, 7, 100));
        assert!(!differs(ext4, ext4, 7, 100) && !differs(ext4, ext4, 7, 0) && !differs(btrfs, btrfs, 7, 101));
        assert!(!differs(fuse, fuse, 8, 101) && !differs(cifs, cifs, 8, 101));
        assert!(differs(overlay, overlay, 7, 101) && !differs(overlay, overlay, 7, 100));
    }

    /// Every second marker gets the same inode number, and small inodes have no room for a birth time.
    #[test]
    fn an_old_copy_is_noticed_on_ext4_without_birth_times() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let [image, data] = ["image", "data"].map(|name| folder.path().join(name));
        File::create(&image).and_then(|file| file.set_len(8 << 20)).expect("created");
        fs::create_dir(&data).expect("created");
        let succeeds = |command: &mut Command| command.output().is_ok_and(|output| output.status.success());
        if !succeeds(Command::new("mkfs.ext4").args(["-I", "128"]).arg(&image))
            || !succeeds(Command::new("mount").args(["-o", "loop"]).args([&image, &data]))
        {
            return dkc_testkit::skip("it needs mkfs.ext4, and the permission to mount a loop device");
        }

        let identity = || Identity::of(&File::open(data.join(FILE)).expect("it exists")).expect("it has an inode");
        renew(&data);
        let (old, old_identity) = (fs::read(data.join(FILE)).expect("it exists"), identity());
        (0..2).for_each(|_| renew(&data));
        let was_copy = is_copy(&data);
        fs::write(data.join(FILE), old).expect("written");
        let found = (identity().inode, identity().birth_nanos, was_copy, is_copy(&data));
        assert!(succeeds(Command::new("umount").arg("--lazy").arg(&data)));
        assert_eq!(found, (old_identity.inode, 0, false, true));
    }
}
