//! Opens and formats a data directory, and writes its node file ([`crate::node_file`]).
//!
//! A data directory looks like this:
//!
//! ```text
//! dkc-data/
//!   LOCK             held while a server runs (lock.rs)
//!   node.toml        the node file, and node.toml.copy; node.toml.tmp while one of them is being replaced
//!   cluster-state.toml  the nodes of the cluster, as this one last heard (nodes_file.rs)
//!   clock.toml       the last cluster time that the node knew (clock_file.rs)
//!   peers.toml       the last starts of other nodes' stores (starts_file.rs)
//!   copy-marker.toml  shows whether the directory was copied (copy_marker.rs)
//!   zone.toml        the zone of this node (zone_file.rs)
//!   rebuild.toml     the last rebuild, and replaced/ its old files (rebuild_file.rs)
//!   store-000/       store 0, and so on: wal/ its log, checkpoint/ its checkpoints, starts.toml its starts
//! ```
//!
//! A node that is a cluster by itself is formatted at its first start. The nodes of a larger cluster are
//! formatted from the same cluster file ([`crate::runtime::data_dir::cluster_file`]), which tells them each other's ids
//! and addresses. A node that joins later is formatted from an invitation (`invitation_file.rs`), which has the same
//! founding nodes. So all nodes compute the same cluster map.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::{fs, io};

use thiserror::Error;

use crate::cluster::FoundingMap;
use crate::cluster::state::ClusterState;
use crate::counters::{Compression, HashSecret};
use crate::node_file::members::ClusterMember;
use crate::node_file::{self, COPY_FILE, Copies, ReadError, Shape};
pub use crate::node_file::{FILE, Node};
use crate::runtime::config::{Config, RequestedShape};
use crate::runtime::data_dir::checksummed_file::{FileError, replace, sync};
use crate::runtime::data_dir::lock::LOCK_FILE;
use crate::sessions::secrets::Secrets;
use crate::sessions::token::SessionSecret;
use crate::store::checkpoint::PurgeDelay;
use crate::store::{CONTROLLER_POLL_MICROS, SessionLimits, StoreConfig};
use crate::tls::Authority;
use crate::types::cluster::{NodeDescription, NodeState};
use crate::types::ids::{ClusterId, FormatLevel, NodeId, StoreId};
use crate::types::limits::{PAGE_KEYS_MAX, SCANS_BEFORE_INDEX};
use crate::types::location::StoreLocation;
use crate::types::operator::JoinProof;
use crate::wal::WalConfig;

const UNFINISHED_FILE: &str = "node.toml.tmp";
/// The permissions of a file's group, and of all other users.
const OTHERS_MODE: u32 = 0o077;
/// Number of bits of node ids. Every JSON parser can represent such numbers.
const NODE_ID_BITS: u32 = 48;

/// The format level that the node file has durably, shared by all threads.
#[derive(Debug)]
pub struct AdoptedLevel(AtomicU32);

impl AdoptedLevel {
    /// With the level that was read from the file.
    #[must_use]
    pub fn new(level: FormatLevel) -> AdoptedLevel {
        AdoptedLevel(AtomicU32::new(level.0))
    }

    /// The level. Programs that do not know it can no longer start here.
    #[must_use]
    pub fn level(&self) -> FormatLevel {
        FormatLevel(self.0.load(Ordering::Acquire))
    }

    fn set_durable(&self, level: FormatLevel) {
        self.0.store(level.0, Ordering::Release);
    }
}

/// Why a data directory cannot be used.
#[derive(Debug, Error)]
#[allow(missing_docs)] // The messages say it.
pub enum NodeError {
    #[error("cannot {action} {path}: {error}", path = .path.display())]
    Io { action: &'static str, path: PathBuf, error: io::Error },
    #[error("cannot get random numbers: {0}")]
    Random(getrandom::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(
        "{path} is not a valid cluster file ({what}); make one with `dkc-server new-cluster`",
        path = .path.display()
    )]
    BadClusterFile { path: PathBuf, what: String },
    #[error(
        "{path} is not a valid invitation ({what}); make another one with `dkc-server invite`",
        path = .path.display()
    )]
    BadInvitation { path: PathBuf, what: String },
    #[error("{0}")]
    Impossible(String),
    #[error(
        "{directory} is already formatted, and is never overwritten; choose another --data-dir",
        directory = .directory.display()
    )]
    Formatted { directory: PathBuf },
    #[error(
        "this node does not have the cluster's secret: it was not admitted yet, or it was removed; use another node"
    )]
    NoSecret,
    #[error("this node still has format level {0}; start it with this version first; see docs/operating/upgrade.md")]
    NotMigrated(FormatLevel),
    #[error("{directory} has the log of a store ({entry}) but no {FILE}; restore {FILE}, or choose another --data-dir",
        directory = .directory.display())]
    StoresWithoutNodeFile { directory: PathBuf, entry: String },
    #[error(
        "{directory} is neither empty nor a server's data directory (it contains {entry}); choose another --data-dir",
        directory = .directory.display()
    )]
    ForeignDirectory { directory: PathBuf, entry: String },
    #[error(
        "{directory} belongs to a node that was permanently removed from its cluster. The directory can be deleted. To \
         add this machine again, invite it as a new node (`dkc-server invite`), and let it join with an empty \
         --data-dir",
        directory = .directory.display()
    )]
    Removed { directory: PathBuf },
    #[error("{directory} is not a data directory: it has no {FILE}", directory = .directory.display())]
    NoDataDirectory { directory: PathBuf },
    #[error(
        "{path}, the log of a store, is missing, although this node has used it; is its disk mounted? If the log is \
         lost, run `dkc-server rebuild` on a node of a cluster, and `dkc-server salvage` on a single server",
        path = .path.display()
    )]
    MissingStore { path: PathBuf },
    #[error(
        "{requested} does not match {directory}, which was formatted with {found}; set it to {found}, or choose \
         another --data-dir. To change it and keep the counts, restore a backup into a new data directory, or in a \
         cluster let a new node join and decommission the old node. `dkc-server rebuild --stores N` changes the stores \
         of a cluster's node in place",
        directory = .directory.display()
    )]
    OtherShape { directory: PathBuf, requested: String, found: u64 },
}

impl From<FileError> for NodeError {
    fn from(FileError { action, path, error }: FileError) -> NodeError {
        NodeError::Io { action, path, error }
    }
}

/// The node of a data directory that was opened or formatted.
#[derive(Debug, PartialEq)]
pub struct OpenedNode {
    /// What the node file says.
    pub node: Node,
    /// Whether the directory was formatted just now.
    pub is_new: bool,
}

impl Node {
    /// Reads the node file of a locked data directory. Formats the directory if it is new, with one store unless
    /// more are requested.
    ///
    /// # Errors
    /// If the directory is not a data directory, is damaged, or was formatted with another shape than `requested`.
    pub fn open_or_format(directory: &Path, requested: RequestedShape) -> Result<OpenedNode, NodeError> {
        if let Some(node) = node_file::read(directory)? {
            node.check(directory, requested)?;
            return Ok(OpenedNode { node, is_new: false });
        }
        refuse_foreign_entries(directory)?;
        let node = Node::random(requested.or_stores(1))?;
        node.save(directory)?;
        Ok(OpenedNode { node, is_new: true })
    }

    /// Formats a locked directory, which must be empty.
    ///
    /// # Errors
    /// If it is not empty, or the file system refuses.
    pub fn format(&self, directory: &Path) -> Result<(), NodeError> {
        if [FILE, COPY_FILE].iter().any(|name| directory.join(name).exists()) {
            return Err(NodeError::Formatted { directory: directory.into() });
        }
        refuse_foreign_entries(directory)?;
        self.save(directory)
    }

    /// Refuses a node that was removed from its cluster, by its node file or by the cluster state that it has saved.
    pub(crate) fn refuse_if_removed(&self, directory: &Path, state: &ClusterState) -> Result<(), NodeError> {
        let is_removed = state.find(self.node).is_some_and(|(_, record)| record.state == NodeState::Removed);
        if self.removed || is_removed { Err(NodeError::Removed { directory: directory.into() }) } else { Ok(()) }
    }

    /// Refuses a node that has not yet been started at a format level that this version serves.
    pub(crate) fn check_migrated(&self) -> Result<(), NodeError> {
        if self.level < FormatLevel::OLDEST { Err(NodeError::NotMigrated(self.level)) } else { Ok(()) }
    }

    /// The cluster's secrets.
    ///
    /// # Errors
    /// If the node was not admitted yet, or was removed.
    pub fn secrets(&self) -> Result<&Secrets, NodeError> {
        self.secrets.as_ref().ok_or(NodeError::NoSecret)
    }

    /// The certificates of the CAs that this node accepts, as PEM: one, or two during a rotation.
    pub(crate) fn ca_pem(&self) -> Result<String, NodeError> {
        Ok(self
            .secrets()?
            .accepted()
            .map(|secret| Authority::derive(self.cluster, &secret.0).certificate_pem())
            .collect())
    }

    /// The configuration of one store, without what is known of the other nodes.
    pub(crate) fn store_config(
        &self,
        config: &Config,
        map: &Arc<FoundingMap>,
        store: StoreId,
        secret: HashSecret,
    ) -> StoreConfig {
        let shape = self.shape;
        let memory_bytes_max = config.memory_bytes_for(shape.stores) / u64::from(shape.stores);
        StoreConfig {
            cluster: self.cluster,
            node: self.node,
            store,
            founding_map: map.clone(),
            stores: self.all_stores(),
            founders: Arc::default(),
            is_factor_chosen: self.is_factor_chosen,
            description: NodeDescription::default(),
            cluster_state: Arc::default(),
            controller_poll_micros: CONTROLLER_POLL_MICROS,
            wal: WalConfig { keeps_all: config.keep_log, ..WalConfig::with_segments_of(shape.segment_bytes) },
            checkpoints: config.checkpoints_for(shape.stores),
            purge_delay: PurgeDelay::of_store(store, shape.stores),
            scrub_every_micros: config.scrub_every_micros,
            election_micros: config.election_micros,
            page_keys_max: PAGE_KEYS_MAX,
            scans_before_index: SCANS_BEFORE_INDEX,
            sketch_members_max: None,
            compression: config.compress_keys.then(|| Compression::for_store(memory_bytes_max)),
            cache_bytes_max: config.budget_for(shape.stores).cache_bytes,
            memory_bytes_max,
            secret,
            session_age_micros: config.session_age_micros,
            session_limits: SessionLimits::of_store(memory_bytes_max),
            level: self.founding_level,
            adopted_level: self.level,
        }
    }

    /// The nodes that the cluster was created with. What the others say about themselves is not known here.
    pub(crate) fn founders(&self, own: &NodeDescription) -> Arc<[NodeDescription]> {
        if self.nodes.is_empty() {
            return Arc::new([own.clone()]);
        }
        let description = |member: &ClusterMember| NodeDescription {
            node: member.node,
            stores: member.stores,
            clients: member.clients.clone(),
            peers: member.peers.clone(),
            ..NodeDescription::default()
        };
        self.nodes.iter().map(description).collect()
    }

    /// What this node says about itself. `clients` is the address of its first store that clients are told.
    pub(crate) fn description(&self, config: &Config, zone: String, clients: String) -> NodeDescription {
        let stores = self.shape.stores;
        NodeDescription {
            node: self.node,
            incarnation: self.incarnation,
            stores,
            zone,
            clients,
            peers: self.member().map_or_else(String::new, |member| member.peers.clone()),
            memory_bytes_max: config.memory_bytes_for(stores) / u64::from(stores),
        }
    }

    /// All stores of the nodes that the cluster was created with, and of this one, ascending.
    fn all_stores(&self) -> Arc<[StoreLocation]> {
        let own = (0..self.shape.stores).map(|store| StoreLocation { node: self.node, store: StoreId(store) });
        let mut stores: Vec<StoreLocation> = self.nodes.iter().flat_map(ClusterMember::locations).chain(own).collect();
        stores.sort_unstable();
        stores.dedup();
        stores.into()
    }

    /// Reads the node file of a data directory, and changes nothing.
    ///
    /// # Errors
    /// As [`Node::open_or_format`]; also if there is no node file.
    pub fn open(directory: &Path, requested: RequestedShape) -> Result<Node, NodeError> {
        let node = Node::read_identity(directory)?;
        node.check(directory, requested)?;
        Ok(node)
    }

    /// Like [`Node::open`], for a directory that may have lost stores.
    ///
    /// # Errors
    /// If there is no node file, or neither copy can be used.
    pub fn read_identity(directory: &Path) -> Result<Node, NodeError> {
        if let Some(node) = node_file::read(directory)? {
            return Ok(node);
        }
        if directory.is_dir() {
            refuse_foreign_entries(directory)?;
        }
        Err(NodeError::NoDataDirectory { directory: directory.into() })
    }

    /// Replaces both copies of the node file, durably.
    ///
    /// # Errors
    /// If the file system refuses a step; each file is then the old one or the new one.
    pub fn save(&self, directory: &Path) -> Result<(), NodeError> {
        replace(directory, FILE, UNFINISHED_FILE, &self.to_text())?;
        self.save_copy(directory)
    }

    /// Replaces the copy. If that fails, as on a full disk, removes it: an outdated copy must not count later.
    fn save_copy(&self, directory: &Path) -> Result<(), NodeError> {
        let Err(error) = replace(directory, COPY_FILE, UNFINISHED_FILE, &self.to_text()) else { return Ok(()) };
        let error = NodeError::from(error);
        if fs::remove_file(directory.join(COPY_FILE)).is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            return Err(error);
        }
        tracing::warn!(%error, "node.toml has no copy until the next restart");
        Ok(sync(directory)?)
    }

    /// Raises the format level of the node file, durably, so that programs that do not know it cannot start
    /// here. Then publishes it in `adopted`.
    ///
    /// # Errors
    /// If the file system refuses a step. The file may then have either level, but nothing was published.
    pub fn adopt(&mut self, directory: &Path, level: FormatLevel, adopted: &AdoptedLevel) -> Result<(), NodeError> {
        if self.level < level && level <= FormatLevel::NEWEST {
            Node { level, ..self.clone() }.save(directory)?;
            self.level = level;
            adopted.set_durable(level);
        }
        Ok(())
    }

    /// A new node that is a new cluster by itself.
    fn random(shape: Shape) -> Result<Node, NodeError> {
        let RandomCluster { cluster, routing_seed, session_secret } = random_cluster()?;
        Ok(Node {
            cluster,
            node: NodeId(random_id()?),
            incarnation: random_incarnation()?,
            routing_seed,
            secrets: Some(Secrets::new(session_secret)),
            shape,
            copies: 1,
            is_factor_chosen: false,
            nodes: Vec::new(),
            own: None,
            join: None,
            removed: false,
            opened: false,
            level: FormatLevel::NEWEST,
            founding_level: FormatLevel::NEWEST,
        })
    }

    /// Checks that the node has the requested shape.
    pub(crate) fn check_shape(&self, directory: &Path, requested: RequestedShape) -> Result<(), NodeError> {
        let shape = self.shape;
        for (setting, source, requested, found) in [
            ("stores", requested.sources[0], requested.stores.map(u64::from), u64::from(shape.stores)),
            ("shards", requested.sources[1], requested.shards.map(u64::from), u64::from(shape.shards)),
            ("wal_segment", requested.sources[2], requested.segment_bytes, shape.segment_bytes),
        ] {
            if let Some(requested) = requested.filter(|&requested| requested != found) {
                return Err(NodeError::OtherShape {
                    directory: directory.into(),
                    requested: source.show(setting, requested),
                    found,
                });
            }
        }
        Ok(())
    }

    /// Checks the shape, and that no store is missing.
    fn check(&self, directory: &Path, requested: RequestedShape) -> Result<(), NodeError> {
        self.check_shape(directory, requested)?;
        let logs = (0..self.shape.stores).map(|store| log_path(directory, StoreId(store)));
        match logs.into_iter().find(|path| self.opened && !path.is_dir()) {
            Some(path) => Err(NodeError::MissingStore { path }),
            None => Ok(()),
        }
    }
}

/// Repairs one copy of the node file from the other, in a locked directory. Warns if other users can read one of them.
///
/// Nothing here stops a server: one copy is enough, and opening the node reports a missing file.
pub(crate) fn check_node_file(directory: &Path) {
    let Ok(Some((node, copies))) = node_file::read_copies(directory) else { return };
    let repaired = match &copies {
        Copies::Equal => Ok(()),
        Copies::Damaged { file: FILE, .. } => node.save(directory),
        Copies::Damaged { .. } | Copies::CopyOutdated => node.save_copy(directory),
    };
    if let Copies::Damaged { file, what } = copies {
        tracing::warn!(file, what, "one copy of the node file was damaged; using the other one; check the disk");
    }
    if let Err(error) = repaired {
        tracing::warn!(%error, "cannot repair the node file from its other copy");
    }
    for path in [FILE, COPY_FILE].map(|name| directory.join(name)) {
        if fs::metadata(&path).is_ok_and(|found| found.permissions().mode() & OTHERS_MODE != 0) {
            tracing::warn!(
                path = %path.display(),
                "other users have access to the cluster's secret; run `chmod 600` on this file"
            );
        }
    }
}

/// The random values that all nodes of a cluster share.
pub(crate) struct RandomCluster {
    pub(crate) cluster: ClusterId,
    pub(crate) routing_seed: u64,
    pub(crate) session_secret: SessionSecret,
}

pub(crate) fn random_cluster() -> Result<RandomCluster, NodeError> {
    let routing_seed = getrandom::u64().map_err(NodeError::Random)?;
    let cluster = ClusterId(u128::from_le_bytes(random_bytes()?) | 1);
    Ok(RandomCluster { cluster, routing_seed, session_secret: random_secret()? })
}

/// A new secret for a cluster.
pub(crate) fn random_secret() -> Result<SessionSecret, NodeError> {
    random_bytes().map(SessionSecret)
}

/// The random number behind the identity of a node that joins.
pub(crate) fn random_proof() -> Result<JoinProof, NodeError> {
    random_bytes().map(|bytes| JoinProof(u128::from_le_bytes(bytes)))
}

fn random_bytes() -> Result<[u8; 16], NodeError> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(NodeError::Random)?;
    Ok(random)
}

/// A random id that no other node has.
pub(crate) fn random_id() -> Result<u64, NodeError> {
    getrandom::u64().map(|random| random >> (u64::BITS - NODE_ID_BITS) | 1).map_err(NodeError::Random)
}

/// A random number that no other incarnation of a node has.
pub(crate) fn random_incarnation() -> Result<u64, NodeError> {
    random_id()
}

/// The directory of a store's log.
#[must_use]
pub fn log_path(directory: &Path, store: StoreId) -> PathBuf {
    directory.join(format!("store-{:03}", store.0)).join("wal")
}

/// Refuses a directory that belongs to another program. This comes before the lock, which writes a file there.
pub(crate) fn refuse_foreign_directory(directory: &Path) -> Result<(), NodeError> {
    // Later steps create a missing directory, or report why it cannot be read.
    let Ok(entries) = fs::read_dir(directory) else { return Ok(()) };
    let is_ours = |name: &str| [node_file::FILE, "rebuild.toml", "store-"].iter().any(|start| name.starts_with(start));
    match entries.flatten().any(|entry| is_ours(&entry.file_name().to_string_lossy())) {
        true => Ok(()),
        false => refuse_foreign_entries(directory),
    }
}

/// Refuses to format a directory that contains anything but the remains of an interrupted start.
fn refuse_foreign_entries(directory: &Path) -> Result<(), NodeError> {
    let failed = |error| NodeError::Io { action: "list", path: directory.into(), error };
    let entries = fs::read_dir(directory).map_err(failed)?;
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<String>>>().map_err(failed)?;
    names.sort_unstable();
    // First, because such a directory also has other files of a node.
    if let Some(entry) = names.iter().find(|name| name.starts_with("store-")) {
        return Err(NodeError::StoresWithoutNodeFile { directory: directory.into(), entry: entry.clone() });
    }
    // The data directory may be the root of a disk.
    match names.into_iter().find(|name| ![LOCK_FILE, UNFINISHED_FILE, "lost+found"].contains(&name.as_str())) {
        Some(entry) => Err(NodeError::ForeignDirectory { directory: directory.into(), entry }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::node_file::checksum::with_checksum;
    use crate::runtime::config::SettingSource;
    use crate::runtime::data_dir::node::*;
    use tempfile::{TempDir, tempdir};

    const SHAPE: Shape = Shape { stores: 2, shards: 4, segment_bytes: 64 << 20 };
    const REQUESTED: RequestedShape =
        RequestedShape { stores: Some(2), shards: Some(4), segment_bytes: Some(64 << 20), ..ANY };
    const ANY: RequestedShape =
        RequestedShape { stores: None, shards: None, segment_bytes: None, sources: [SettingSource::Flag; 3] };

    fn formatted() -> (TempDir, Node) {
        let directory = tempdir().expect("a temporary directory");
        let OpenedNode { node, is_new } = Node::open_or_format(directory.path(), REQUESTED).expect("formats");
        assert!(is_new);
        (directory, node)
    }

    fn refusal(directory: &TempDir, requested: RequestedShape) -> NodeError {
        Node::open_or_format(directory.path(), requested).expect_err("must be refused")
    }

    #[test]
    fn a_new_directory_is_formatted_once() {
        let (directory, node) = formatted();
        assert_eq!(node.shape, SHAPE);
        assert!(!node.opened);
        assert!(node.node.0 > 0 && node.node.0 < 1 << NODE_ID_BITS);
        let OpenedNode { node: again, is_new } = Node::open_or_format(directory.path(), ANY).expect("opens");
        assert_eq!(again, node);
        assert!(!is_new);
        assert_ne!(formatted().1.cluster, node.cluster, "every cluster has an id of its own");
    }

    #[test]
    fn the_format_says_which_programs_may_start_here() {
        let (directory, mut node) = formatted();
        let format = |directory: &TempDir| {
            let text = fs::read_to_string(directory.path().join(FILE)).expect("readable");
            text.lines().find_map(|line| line.strip_prefix("format = ")).expect("there is one").to_owned()
        };
        let newest = FormatLevel::NEWEST;
        assert_eq!((format(&directory), node.level, node.founding_level), ("18".into(), newest, newest));
        // The file of an upgraded node keeps its format until the cluster's level rises, and the cluster
        // did not start with that level.
        (node.level, node.founding_level) = (FormatLevel::FIRST, FormatLevel::FIRST);
        node.save(directory.path()).expect("saved");
        assert_eq!(format(&directory), "4");
        assert_eq!(Node::open_or_format(directory.path(), ANY).expect("opens").node, node);
        let adopted = AdoptedLevel::new(node.level);
        node.adopt(directory.path(), FormatLevel(1), &adopted).expect("saved");
        let unknown = FormatLevel(newest.0 + 1);
        node.adopt(directory.path(), unknown, &adopted).expect("nothing to do: this program does not know it");
        assert_eq!(adopted.level(), FormatLevel(1));
        assert_eq!(format(&directory), "5");
        assert_eq!(Node::open_or_format(directory.path(), ANY).expect("opens").node, node);
    }

    fn contents(directory: &TempDir) -> [Option<Vec<u8>>; 2] {
        [FILE, COPY_FILE].map(|name| fs::read(directory.path().join(name)).ok())
    }

    #[test]
    fn a_start_repairs_either_copy_from_the_other() {
        let (directory, node) = formatted();
        let intact = contents(&directory);
        let mut flipped = intact[0].clone().expect("written");
        flipped[200] ^= 1;
        for (name, bytes) in [FILE, COPY_FILE].into_iter().flat_map(|name| [(name, Some(&flipped)), (name, None)]) {
            let path = directory.path().join(name);
            bytes.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).expect("damaged");
            assert_eq!(Node::open(directory.path(), ANY).expect("one copy is enough"), node);
            assert!(matches!(node.format(directory.path()), Err(NodeError::Formatted { .. })));
            assert_ne!(contents(&directory), intact, "reading changes nothing");
            check_node_file(directory.path());
            assert_eq!(contents(&directory), intact);
        }
        [FILE, COPY_FILE].iter().for_each(|name| fs::write(directory.path().join(name), &flipped).expect("damaged"));
        check_node_file(directory.path());
        assert!(matches!(refusal(&directory, ANY), NodeError::Read(ReadError::Damaged { .. })));
    }

    /// As after a crash between the two writes, or after an older release has run.
    #[test]
    fn an_outdated_copy_is_replaced() {
        let (directory, node) = formatted();
        let removed = node.as_removed();
        replace(directory.path(), FILE, UNFINISHED_FILE, &removed.to_text()).expect("written");
        check_node_file(directory.path());
        fs::remove_file(directory.path().join(FILE)).expect("removed");
        assert_eq!(Node::open(directory.path(), ANY).expect("the copy counts"), removed);
    }

    #[test]
    fn a_copy_that_cannot_be_updated_is_removed() {
        let (directory, node) = formatted();
        fs::create_dir(directory.path().join(UNFINISHED_FILE)).expect("now no file can be written");
        node.save_copy(directory.path()).expect("one copy is enough");
        assert!(matches!(contents(&directory), [Some(_), None]));
    }

    #[test]
    fn an_older_copy_does_not_replace_the_file_of_a_newer_version() {
        let (directory, node) = formatted();
        let newer = Node { level: FormatLevel(FormatLevel::NEWEST.0 + 1), ..node };
        fs::write(directory.path().join(FILE), with_checksum(&newer.to_text())).expect("written");
        check_node_file(directory.path());
        assert!(matches!(refusal(&directory, ANY), NodeError::Read(ReadError::UnknownFormat { .. })));
    }

    #[test]
    fn a_log_without_a_node_file_is_never_formatted_over() {
        let directory = tempdir().expect("a temporary directory");
        for file in ["LOCK", "a", "peers.toml", "z"] {
            fs::write(directory.path().join(file), "").expect("written");
        }
        fs::create_dir(directory.path().join("store-001")).expect("created");
        assert!(matches!(refusal(&directory, ANY), NodeError::StoresWithoutNodeFile { .. }));
    }

    #[test]
    fn somebody_elses_directory_is_not_taken_over() {
        let directory = tempdir().expect("a temporary directory");
        fs::write(directory.path().join("thesis.tex"), "...").expect("written");
        let error = refusal(&directory, ANY).to_string();
        assert!(error.contains("thesis.tex") && error.contains("--data-dir"), "{error}");
    }

    #[test]
    fn a_lost_log_is_refused_once_it_was_in_use() {
        let (directory, mut node) = formatted();
        assert!(Node::open_or_format(directory.path(), ANY).is_ok(), "no store was opened yet");
        for store in 0..2 {
            fs::create_dir_all(log_path(directory.path(), StoreId(store))).expect("created");
        }
        node.opened = true;
        node.save(directory.path()).expect("saved");
        assert_eq!(Node::open_or_format(directory.path(), ANY).expect("opens").node, node);
        fs::remove_dir(log_path(directory.path(), StoreId(1))).expect("removed");
        let error = refusal(&directory, ANY);
        assert!(matches!(&error, NodeError::MissingStore { path } if path.ends_with("store-001/wal")), "{error}");
    }

    #[test]
    fn stores_shards_and_segment_size_cannot_change_after_formatting() {
        let (directory, _) = formatted();
        assert!(Node::open_or_format(directory.path(), REQUESTED).is_ok());
        for (requested, flag) in [
            (RequestedShape { stores: Some(3), ..ANY }, "--stores 3"),
            (RequestedShape { shards: Some(5), ..ANY }, "--shards 5"),
            (RequestedShape { segment_bytes: Some(128 << 20), ..ANY }, "--wal-segment 134217728"),
        ] {
            let error = refusal(&directory, requested).to_string();
            assert!(error.contains(flag), "{error}");
        }
    }

    // The states that a crash between any two steps of `save` can leave.
    #[test]
    fn an_interrupted_save_leaves_the_old_file_or_none() {
        let (directory, mut node) = formatted();
        let unfinished = directory.path().join(UNFINISHED_FILE);
        fs::write(&unfinished, &node.to_text()[..40]).expect("written");
        assert_eq!(Node::open_or_format(directory.path(), ANY).expect("opens").node, node, "the old file counts");
        node.opened = true;
        node.save(directory.path()).expect("saves over the remains");
        assert!(!unfinished.exists());

        let fresh = tempdir().expect("a temporary directory");
        fs::write(fresh.path().join(UNFINISHED_FILE), "format = ").expect("written");
        fs::write(fresh.path().join(LOCK_FILE), "").expect("written");
        assert!(Node::open_or_format(fresh.path(), ANY).expect("formats").is_new);
    }
}
