//! Reads the two copies of the node file, and chooses the one that counts. Changes nothing.

#![allow(clippy::disallowed_methods, reason = "this is where the node file is read")]

use std::path::{Path, PathBuf};
use std::{fs, io};

use thiserror::Error;

use super::checksum::strip_checksum;
use super::format::{FORMAT, FormatError, NEWEST_FORMAT};
use super::{COPY_FILE, FILE, Node};

/// Why neither copy of the node file can be used.
#[derive(Debug, Error)]
#[allow(missing_docs)] // The messages say it.
pub enum ReadError {
    #[error("cannot read {path}: {error}", path = .path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("{path} is damaged ({what}), and no copy replaces it; restore it from a backup of this node's files. \
        Otherwise replace the node: `dkc-server invite --replaces NODE` on another node, and `dkc-server join` here \
        with an empty directory. A single server needs an empty directory and `dkc restore`", path = .path.display())]
    Damaged { path: PathBuf, what: String },
    #[error("{path} has format {found}, and this version supports {FORMAT} to {NEWEST_FORMAT}: the cluster's upgrade \
        was finalized; run the version that wrote it, or a newer one", path = .path.display())]
    UnknownFormat { path: PathBuf, found: u32 },
}

/// The state of the two copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Copies {
    /// Both are intact and equal.
    Equal,
    /// The copy is missing or out of date, as after an upgrade or a crash.
    CopyOutdated,
    /// One file is lost, and the other one counts.
    Damaged {
        /// The name of the lost file.
        file: &'static str,
        /// What is wrong with it.
        what: String,
    },
}

/// Reads the node file of a data directory; `None` if it has neither copy.
///
/// # Errors
/// If neither copy can be used.
pub fn read(directory: &Path) -> Result<Option<Node>, ReadError> {
    Ok(read_copies(directory)?.map(|(node, _)| node))
}

/// Like [`read`], and also returns the state of the two copies.
///
/// # Errors
/// If neither copy can be used.
pub fn read_copies(directory: &Path) -> Result<Option<(Node, Copies)>, ReadError> {
    let damaged = |file, what| Copies::Damaged { file, what };
    let path = directory.join(FILE);
    let copy_path = directory.join(COPY_FILE);
    let (path, text, copies) = match (read_checked(&path), read_checked(&copy_path)) {
        (Ok(Some(text)), Ok(Some(copy))) if text == copy => (path, text, Copies::Equal),
        (Ok(Some(text)), Ok(_)) => (path, text, Copies::CopyOutdated),
        (Ok(Some(text)), Err(loss)) => (path, text, damaged(COPY_FILE, loss.to_string())),
        (Ok(None), Ok(None)) => return Ok(None),
        (Ok(None), Ok(Some(copy))) => (copy_path, copy, damaged(FILE, "it is missing".into())),
        (Ok(None), Err(loss)) => return Err(loss.at(copy_path)),
        (Err(loss), Ok(Some(copy))) if !loss.is_forbidden() => (copy_path, copy, damaged(FILE, loss.to_string())),
        (Err(loss), _) => return Err(loss.at(path)),
    };

    // A text with a correct checksum is what a program has written. If it is invalid, the other copy would not help.
    match Node::parse(&text) {
        Ok(node) => Ok(Some((node, copies))),
        Err(FormatError::Unknown(found)) => Err(ReadError::UnknownFormat { path, found }),
        Err(FormatError::Invalid(what)) => Err(ReadError::Damaged { path, what }),
    }
}

/// Why one copy is of no use.
#[derive(Debug, Error)]
enum Loss {
    #[error(transparent)]
    Io(io::Error),
    #[error("{0}")]
    Checksum(&'static str),
}

impl Loss {
    /// Whether the file may be intact, and newer than the other one.
    fn is_forbidden(&self) -> bool {
        matches!(self, Loss::Io(error) if error.kind() == io::ErrorKind::PermissionDenied)
    }

    fn at(self, path: PathBuf) -> ReadError {
        match self {
            Loss::Io(error) => ReadError::Io { path, error },
            Loss::Checksum(what) => ReadError::Damaged { path, what: what.into() },
        }
    }
}

/// The text of a file without its checksum; `None` if there is no such file.
fn read_checked(path: &Path) -> Result<Option<String>, Loss> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(strip_checksum(&bytes).map_err(Loss::Checksum)?.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Loss::Io(error)),
    }
}
