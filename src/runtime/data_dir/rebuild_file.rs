//! The files of a rebuild ([`crate::cluster::rebuild`]).
//!
//! ```text
//! dkc-data/
//!   rebuild.toml   the progress of the last rebuild; it stays, and tells when that was
//!   replaced/      the old node's stores, and its node.toml without the secret
//! ```
//!
//! `replaced` is a data directory that `dkc-server salvage` can read. No server starts from it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::cluster::rebuild::{Rebuild, Step};
use crate::node_file::checksum::{hex, strip_checksum};
use crate::runtime::data_dir::checksummed_file::{FileError, failed, replace, sync};
use crate::runtime::data_dir::node::{Node, NodeError, random_id, random_proof};
use crate::runtime::os::clock::unix_seconds;
use crate::runtime::os::durable_directory::create_directory;
use crate::sessions::join::identity_of;
use crate::types::ids::{NodeId, NodeNumber, UnixSeconds};
use crate::types::limits::STORES_MAX;
use crate::types::operator::JoinProof;

const FORMAT: u32 = 1;
/// The format while the number of stores changes. Versions before 0.7.0 would finish such a rebuild with the old number.
const FORMAT_WITH_STORES: u32 = 2;
pub(super) const FILE: &str = "rebuild.toml";
const UNFINISHED_FILE: &str = "rebuild.toml.tmp";
const HEADING: &str = "# The last rebuild of this node. Written by dkc-server, not to be edited.\n";
/// The directory of the old node's files.
pub(crate) const REPLACED: &str = "replaced";

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RebuildFile {
    pub(crate) rebuild: Rebuild,
    /// The successor's id and incarnation are derived from it.
    pub(crate) proof: JoinProof,
    /// The number of the invitation that the node gives itself.
    pub(crate) invitation: u64,
    /// The successor's number in the cluster; 0 until it is admitted.
    pub(crate) number: NodeNumber,
    /// The successor's number of stores, if it differs from the old node's, until the rebuild is finished.
    pub(crate) stores: Option<u16>,
    /// When the last step was done.
    pub(crate) changed: UnixSeconds,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    format: u32,
    next_step: Step,
    given_up: bool,
    old_node: u64,
    successor: u64,
    #[serde(with = "hex")]
    proof: u128,
    #[serde(with = "hex")]
    invitation: u64,
    number: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stores: Option<u16>,
    changed_unix_seconds: u64,
}

impl RebuildFile {
    /// A new rebuild of a node.
    pub(crate) fn begin(old: NodeId, now: UnixSeconds) -> Result<RebuildFile, NodeError> {
        let proof = random_proof()?;
        let rebuild = Rebuild::begin(old, identity_of(proof).0);
        Ok(RebuildFile { rebuild, proof, invitation: random_id()?, number: NodeNumber(0), stores: None, changed: now })
    }

    /// Reads the file; `None` if it is missing or damaged. Damage is logged as a warning. That is safe: a directory
    /// without its stores does not start, and `replaced` is never overwritten.
    pub(crate) fn read(directory: &Path) -> Option<RebuildFile> {
        let path = directory.join(FILE);
        let parsed = match fs::read(&path) {
            Ok(bytes) => RebuildFile::parse(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => Err(error.to_string()),
        };
        parsed.inspect_err(|why| tracing::warn!(path = %path.display(), why, "ignoring an unreadable file")).ok()
    }

    fn parse(bytes: &[u8]) -> Result<RebuildFile, String> {
        let content: Content = toml::from_str(strip_checksum(bytes)?).map_err(|error| error.message().to_owned())?;
        if !(FORMAT..=FORMAT_WITH_STORES).contains(&content.format) {
            return Err("it was written by a newer version".into());
        }
        if content.stores.is_some_and(|stores| !(1..=STORES_MAX).contains(&usize::from(stores))) {
            return Err("its number of stores is out of range".into());
        }
        let old = NodeId(content.old_node);
        let successor = NodeId(content.successor);
        Ok(RebuildFile {
            rebuild: Rebuild { old, successor, step: content.next_step, is_given_up: content.given_up },
            proof: JoinProof(content.proof),
            invitation: content.invitation,
            number: NodeNumber(content.number),
            stores: content.stores,
            changed: UnixSeconds(content.changed_unix_seconds),
        })
    }

    /// Saves that the request for admission is not repeated at the next start.
    pub(crate) fn give_up(&mut self, directory: &Path) -> Result<(), NodeError> {
        self.rebuild.is_given_up = true;
        self.changed = unix_seconds();
        self.save(directory)
    }

    /// Replaces the file, durably.
    pub(crate) fn save(&self, directory: &Path) -> Result<(), NodeError> {
        let content = Content {
            format: if self.stores.is_some() { FORMAT_WITH_STORES } else { FORMAT },
            next_step: self.rebuild.step,
            given_up: self.rebuild.is_given_up,
            old_node: self.rebuild.old.0,
            successor: self.rebuild.successor.0,
            proof: self.proof.0,
            invitation: self.invitation,
            number: self.number.0,
            stores: self.stores,
            changed_unix_seconds: self.changed.0,
        };
        let text = toml::to_string(&content).expect("numbers and text are always TOML");
        Ok(replace(directory, FILE, UNFINISHED_FILE, &format!("{HEADING}{text}"))?)
    }
}

/// Refuses a directory whose stores cannot be moved: a link or a mount point would take the disk along.
pub(crate) fn check_movable(directory: &Path) -> Result<(), NodeError> {
    let device = fs::metadata(directory).map_err(failed("read", directory))?.dev();
    for store in stores(directory)? {
        for path in [store.join("wal"), store.join("checkpoint"), store] {
            if fs::symlink_metadata(&path).is_ok_and(|found| found.is_symlink() || found.dev() != device) {
                return Err(NodeError::Impossible(format!(
                    "{} is a link or a mount point, which a rebuild cannot move. Replace the node instead: \
                     `dkc-server invite --replaces NODE` on another node, and `dkc-server join` with an empty \
                     directory",
                    path.display()
                )));
            }
        }
    }
    Ok(())
}

/// Moves the stores of the old node to `replaced`, durably. Can be repeated.
pub(crate) fn move_old_files(directory: &Path, old: &Node) -> Result<(), NodeError> {
    let replaced = directory.join(REPLACED);
    create_directory(&replaced).map_err(failed("create", &replaced))?;
    old.as_removed().save(&replaced)?;
    for store in stores(directory)? {
        let to = replaced.join(store.file_name().unwrap_or_default());
        fs::rename(&store, &to).map_err(failed("move a store to", &to))?;
    }
    sync(&replaced)?;
    Ok(sync(directory)?)
}

/// Deletes `replaced`, if it exists.
pub(crate) fn delete_old_files(directory: &Path) -> Result<(), NodeError> {
    let replaced = directory.join(REPLACED);
    match fs::remove_dir_all(&replaced) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("delete", &replaced)(error).into()),
        _ => Ok(()),
    }
}

/// The directories of the stores.
pub(super) fn stores(directory: &Path) -> Result<Vec<PathBuf>, FileError> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(failed("list", directory))?.into_iter();
    Ok(entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("store-"))
        .map(|entry| entry.path())
        .collect())
}
