//! The first start of a single server, which formats its own data directory.
//!
//! The shape is fixed once the server has opened, which is when all stores have a log. A start that has failed before
//! that must not block a start with fewer stores. So its files are removed, and the shape is chosen again.

use std::path::Path;
use std::{fs, io};

use super::checks::CheckError;
use super::descriptors::{ClusterShape, DescriptorBudget};
use super::serve_error::ServeError;
use crate::cluster::codec::Encode;
use crate::cluster::state::ClusterCommand;
use crate::node_file::Shape;
use crate::runtime::config::{Config, RequestedShape};
use crate::runtime::data_dir::checksummed_file::{FileError, failed, sync};
use crate::runtime::data_dir::node::{Node, NodeError, OpenedNode, log_path};
use crate::runtime::data_dir::nodes_file;
use crate::runtime::disk::read_only::ReadOnlyStore;
use crate::runtime::os::disk_space::free_bytes_for;
use crate::store::checkpoint::StoreDir;
use crate::store::command::{self, Command, MetaPart};
use crate::types::ids::StoreId;
use crate::types::limits::STORE_CONNECTIONS_MAX;
use crate::wal::{LogSummary, Record, WalConfig, WalIdentity};

/// The name of a store's directory while it is being deleted. A log that is deleted in part would look damaged.
const ABANDONED_DIRECTORY: &str = "abandoned-store";

/// Opens a locked data directory, or formats it.
pub(super) fn open_or_format(config: &Config) -> Result<OpenedNode, ServeError> {
    let directory = &config.data_dir;
    match Node::read_identity(directory) {
        Err(NodeError::NoDataDirectory { .. }) => {
            let requested = RequestedShape { stores: Some(checked_shape(config)?.stores), ..config.shape };
            Ok(Node::open_or_format(directory, requested)?)
        }
        Ok(node) if has_never_served(directory, &node) => {
            tracing::info!(data = %directory.display(), "the first startup did not finish; formatting again");
            remove_stores(directory, node.shape.stores).map_err(NodeError::from)?;
            // The identity stays, because credentials may have been printed already.
            let node = Node { shape: checked_shape(config)?, ..node };
            node.save(directory)?;
            Ok(OpenedNode { node, is_new: true })
        }
        _ => Ok(OpenedNode { node: Node::open(directory, config.shape)?, is_new: false }),
    }
}

fn checked_shape(config: &Config) -> Result<Shape, ServeError> {
    let shape = config.new_shape();
    check(&config.data_dir, &ClusterShape::single(shape.stores), shape.log_bytes_min())?;
    Ok(shape)
}

/// Checks that a shape can start on this machine, before it is written down. The new logs need this much disk space.
pub(crate) fn check(directory: &Path, cluster: &ClusterShape, log_bytes: u64) -> Result<(), CheckError> {
    DescriptorBudget::claim(cluster, STORE_CONNECTIONS_MAX).check()?;
    match free_bytes_for(directory) {
        Some(free) if free < log_bytes => {
            Err(CheckError::DiskSpace { directory: directory.into(), free, needed: log_bytes })
        }
        _ => Ok(()),
    }
}

/// What the directory of a store shows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StoreContent {
    NoLog,
    /// A log without a client's entry, and no checkpoint.
    NoData,
}

/// Whether this is a single server that cannot have acknowledged anything. The node file says so, but it may be an old
/// copy. So the stores must confirm it: one has no log yet, and none has data of clients.
pub(crate) fn has_never_served(directory: &Path, node: &Node) -> bool {
    if node.opened || node.removed || !node.nodes.is_empty() || node.own.is_some() {
        return false;
    }
    let stores = (0..node.shape.stores).map(|store| content_of(directory, node, StoreId(store)));
    stores.collect::<Option<Vec<_>>>().is_some_and(|stores| stores.contains(&StoreContent::NoLog))
}

/// `None` if the store may have data of clients, or cannot be read.
fn content_of(directory: &Path, node: &Node, store: StoreId) -> Option<StoreContent> {
    let mut files = ReadOnlyStore::default();
    files.open(directory, store).ok()?;
    if !files.checkpoints().list().ok()?.is_empty() {
        return None;
    }

    let identity = WalIdentity { cluster: node.cluster, node: node.node, store };
    let log =
        LogSummary::read(files.log(), identity, WalConfig::with_segments_of(node.shape.segment_bytes), false).ok()?;
    if log.is_empty() {
        return Some(StoreContent::NoLog);
    }
    let mut has_data = false;
    let replayed = log.replay_read_only(files.log(), &mut |_, record| {
        has_data |= may_be_from_a_client(&record);
        Ok(())
    });
    (replayed.is_ok() && !has_data).then_some(StoreContent::NoData)
}

/// False for what a store writes before it has clients: elections, and the first entries of the controller.
fn may_be_from_a_client(record: &Record) -> bool {
    let payload = match record {
        Record::HardState { .. } | Record::ReplicaAdded { .. } => return false,
        Record::Entry { payload, .. } => payload,
        _ => return true,
    };
    match command::decode(payload) {
        Ok(Command::NoOp | Command::Configuration | Command::Map(_)) => false,
        Ok(Command::Meta(mut batch)) => loop {
            match batch.next_part() {
                Ok(None) => break false,
                Ok(Some(part)) if is_from_the_controller(part) => {}
                _ => break true,
            }
        },
        _ => true,
    }
}

fn is_from_the_controller(part: MetaPart<'_>) -> bool {
    match part {
        MetaPart::Level(_) => true,
        MetaPart::Cluster(bytes) => {
            ClusterCommand::decode(bytes).is_ok_and(|command| !matches!(command, ClusterCommand::Change(_)))
        }
        _ => false,
    }
}

/// Removes all that depends on the shape, durably. After a crash at any step, the next start does it again.
fn remove_stores(directory: &Path, stores: u16) -> Result<(), FileError> {
    let unless_missing = |result: io::Result<()>| match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    let abandoned = directory.join(ABANDONED_DIRECTORY);
    let delete_abandoned = || unless_missing(fs::remove_dir_all(&abandoned)).map_err(failed("remove", &abandoned));
    delete_abandoned()?;
    for store in 0..stores {
        let mut path = log_path(directory, StoreId(store));
        path.pop();
        if path.exists() {
            fs::rename(&path, &abandoned).map_err(failed("rename", &path))?;
            sync(directory)?;
            delete_abandoned()?;
        }
    }
    let state = directory.join(nodes_file::FILE);
    unless_missing(fs::remove_file(&state)).map_err(failed("remove", &state))?;
    sync(directory)
}
