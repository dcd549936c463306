//! Small text files with a checksum: the last line has the checksum of all lines before it, so people may read them,
//! but an edit is detected. A file is replaced atomically and durably: write a temporary file, sync it, rename it, sync
//! the directory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

/// Start of the last line, which is a comment in TOML.
pub(crate) const CHECKSUM_KEY: &str = "# checksum = ";
/// File permissions, because such a file may contain a secret.
const OWNER_ONLY: u32 = 0o600;

/// For serde: numbers with more bits than TOML's, as hexadecimal text with leading zeros.
pub(crate) mod hex {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use std::fmt::LowerHex;

    pub(in crate::runtime) fn serialize<T: LowerHex, S: Serializer>(
        number: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{number:0digits$x}", digits = 2 * size_of::<T>()))
    }

    pub(in crate::runtime) fn deserialize<'de, T: TryFrom<u128>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        let number = u128::from_str_radix(&String::deserialize(deserializer)?, 16).ok();
        number
            .and_then(|number| T::try_from(number).ok())
            .ok_or_else(|| D::Error::custom("an id is not a hexadecimal number"))
    }
}

/// A step that failed in the file system.
#[derive(Debug)]
pub(crate) struct FileError {
    pub(crate) action: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) error: io::Error,
}

/// Appends the checksum to a text.
pub(crate) fn with_checksum(text: &str) -> String {
    let checksum = crc32fast::hash(text.as_bytes());
    format!("{text}{CHECKSUM_KEY}\"{checksum:08x}\"\n")
}

/// The text without the checksum, if that is correct. The error says what is wrong.
pub(crate) fn strip_checksum(bytes: &[u8]) -> Result<&str, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8 text")?;
    let last_line = text.strip_suffix('\n').map(|text| text.rfind('\n').map_or(0, |newline| newline + 1));
    let (content, _) = text.split_at(last_line.ok_or("it is truncated")?);
    if with_checksum(content) == text { Ok(content) } else { Err("its checksum does not match") }
}

/// Replaces a file in a directory, durably. After an error the file is the old one or the new one.
pub(crate) fn replace(directory: &Path, name: &str, unfinished_name: &str, text: &str) -> Result<(), FileError> {
    let (path, unfinished) = (directory.join(name), directory.join(unfinished_name));
    write_whole(&unfinished, text)?;
    fs::rename(&unfinished, &path).map_err(failed("rename a file to", &path))?;
    sync(directory)
}

/// Creates a file, durably and whole. After an error there is none, or the one that was there before.
pub(crate) fn create(path: &Path, text: &str) -> Result<(), FileError> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".tmp");
    let unfinished = Path::new(&unfinished);
    let created =
        write_whole(unfinished, text).and_then(|()| rename_to_new(unfinished, path).map_err(failed("create", path)));
    if created.is_err() {
        // It may contain a secret. If it cannot be removed, the next attempt writes over it.
        let _ = fs::remove_file(unfinished);
    }
    created?;
    sync(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Renames a file, unless the new name is taken.
fn rename_to_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some file systems, such as NFS, cannot do both in one step.
        Err(Errno::INVAL | Errno::NOSYS) if to.symlink_metadata().is_ok() => Err(Errno::EXIST.into()),
        Err(Errno::INVAL | Errno::NOSYS) => fs::rename(from, to),
        renamed => Ok(renamed?),
    }
}

fn write_whole(path: &Path, text: &str) -> Result<(), FileError> {
    let mut create = OpenOptions::new();
    create.write(true).create(true).truncate(true).mode(OWNER_ONLY);
    let mut file = create.open(path).map_err(failed("create", path))?;
    file.write_all(with_checksum(text).as_bytes()).map_err(failed("write", path))?;
    file.sync_all().map_err(failed("sync", path))
}

fn sync(directory: &Path) -> Result<(), FileError> {
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed("sync", directory))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    let path = path.to_path_buf();
    move |error| FileError { action, path, error }
}
