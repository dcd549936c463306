//! Writes small text files with a checksum ([`crate::node_file::checksum`]). A file is replaced atomically and durably:
//! write a temporary file, sync it, rename it, sync the directory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::node_file::checksum::{strip_checksum, with_checksum};
use crate::output_file::rename_to_new;

/// File permissions, because such a file may contain a secret.
pub(crate) const OWNER_ONLY: u32 = 0o600;

/// A step that failed in the file system.
#[derive(Debug)]
pub(crate) struct FileError {
    pub(crate) action: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) error: io::Error,
}

/// Replaces a file in a directory, durably. After an error the file is the old one or the new one.
pub(crate) fn replace(directory: &Path, name: &str, unfinished_name: &str, text: &str) -> Result<(), FileError> {
    replace_with(directory, name, unfinished_name, |_| Ok(text.to_owned()))
}

/// Like [`replace`], with a text that depends on the new file.
fn replace_with(
    directory: &Path,
    name: &str,
    unfinished_name: &str,
    text: impl FnOnce(&File) -> io::Result<String>,
) -> Result<(), FileError> {
    let path = directory.join(name);
    let unfinished = directory.join(unfinished_name);
    write_whole(&unfinished, text)?;
    fs::rename(&unfinished, &path).map_err(failed("rename a file to", &path))?;
    sync(directory)
}

/// Reads a TOML file that a node can do without. `None` if it is missing, or damaged, which is logged.
pub(crate) fn read_optional<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let parse = |bytes: &[u8]| -> Result<T, String> {
        toml::from_str(strip_checksum(bytes)?).map_err(|error| error.message().to_owned())
    };
    let content = match fs::read(path) {
        Ok(bytes) => parse(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => Err(error.to_string()),
    };
    content
        .inspect_err(|error| tracing::warn!(path = %path.display(), error, "ignoring a file that cannot be read"))
        .ok()
}

/// Replaces a TOML file that a node can do without. If that fails, as on a full disk, removes the outdated file.
/// `content` gets the new, empty file.
pub(crate) fn replace_optional<T: Serialize>(
    directory: &Path,
    name: &str,
    heading: &str,
    content: impl FnOnce(&File) -> io::Result<T>,
) {
    let replaced = replace_with(directory, name, &format!("{name}.tmp"), |file| {
        let text = toml::to_string(&content(file)?).expect("numbers and text are always TOML");
        Ok(format!("{heading}{text}"))
    });
    if let Err(FileError { action, path, error }) = replaced {
        tracing::warn!(path = %path.display(), %error, "cannot {action} a file; continuing without {name}");
        // There may be none.
        let _ = fs::remove_file(directory.join(name));
    }
}

/// Creates a file, durably and whole. After an error there is none, or the one that was there before.
pub(crate) fn create(path: &Path, text: &str) -> Result<(), FileError> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".tmp");
    let unfinished = Path::new(&unfinished);
    let created = write_whole(unfinished, |_| Ok(text.to_owned()))
        .and_then(|()| rename_to_new(unfinished, path).map_err(failed("create", path)));
    if created.is_err() {
        // It may contain a secret. If it cannot be removed, the next attempt writes over it.
        let _ = fs::remove_file(unfinished);
    }
    created?;
    sync(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

fn write_whole(path: &Path, text: impl FnOnce(&File) -> io::Result<String>) -> Result<(), FileError> {
    // What is left under this name may have other permissions, or be a link. If it stays, the next step reports that.
    let _ = fs::remove_file(path);
    let mut create = OpenOptions::new();
    create.write(true).create_new(true).mode(OWNER_ONLY);
    let mut file = create.open(path).map_err(failed("create", path))?;
    text(&file).and_then(|text| file.write_all(with_checksum(&text).as_bytes())).map_err(failed("write", path))?;
    file.sync_all().map_err(failed("sync", path))
}

/// Makes the names in a directory durable.
pub(crate) fn sync(directory: &Path) -> Result<(), FileError> {
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed("sync", directory))
}

pub(crate) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    let path = path.to_path_buf();
    move |error| FileError { action, path, error }
}
