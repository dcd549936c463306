//! The node file, `node.toml` in the data directory: the identity and the shape of this node.
//!
//! A data directory looks like this:
//!
//! ```text
//! dkc-data/
//!   LOCK             held while a server runs (lock.rs)
//!   node.toml        this file; node.toml.tmp while it is being replaced
//!   cluster-state.toml  the nodes of the cluster, as this one last heard (nodes_file.rs)
//!   peers.toml       the last starts of other nodes' stores (starts_file.rs)
//!   store-000/       store 0, and so on: wal/ its log, checkpoint/ its checkpoints, starts.toml its starts
//! ```
//!
//! People may read the file. It ends in a line with the checksum of all lines before it (`checksummed_file.rs`), so
//! that nobody edits the number of stores of a directory full of counts. Only its owner may read it,
//! because with the session secret anyone can act for any client's session.
//!
//! A node that is a cluster by itself is formatted at its first start. The nodes of a larger cluster are
//! formatted from the same cluster file ([`crate::runtime::data_dir::cluster_file`]), which tells them each other's ids and
//! addresses. A node that joins later is formatted from an invitation (`invitation_file.rs`), which has the same
//! founding nodes. So all nodes compute the same cluster map.
//!
//! `opened` records that the logs exist. It is false until the first log segment of every store is durable,
//! and before it is true the node talks neither to clients nor to other nodes. From then on, a log that is
//! missing or empty is a lost log. Recovery then fails with an error that says so, and does not start from
//! zero.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::cluster::ClusterMap;
use crate::counters::HashSecret;
use crate::runtime::config::{Config, RequestedShape, Shape};
use crate::runtime::data_dir::checksummed_file::{FileError, hex, replace, strip_checksum};
use crate::runtime::data_dir::lock::LOCK_FILE;
use crate::runtime::data_dir::members::{ClusterMember, JoinRecord};
use crate::sessions::token::SessionSecret;
use crate::store::{CONTROLLER_POLL_MICROS, SessionLimits, StoreConfig};
use crate::types::cluster::NodeDescription;
use crate::types::ids::{ClusterId, FormatLevel, NodeId, StoreId};
use crate::types::limits::{
    GROUP_VOTERS_MAX, PAGE_KEYS_MAX, SHARDS_MAX, STORE_CACHE_BYTES_MAX, STORES_MAX, WAL_BLOCK_BYTES,
    WAL_SEGMENT_BYTES_MAX, WAL_SEGMENT_BYTES_MIN,
};
use crate::types::location::StoreLocation;
use crate::wal::WalConfig;

/// Version of the file at format level 0. It grows with the level, so that a program that does not know the
/// level refuses the file before it reads any log.
const FORMAT: u32 = 4;
pub(crate) const FILE: &str = "node.toml";
const UNFINISHED_FILE: &str = "node.toml.tmp";
const HEADING: &str =
    "# Who this node is. Written by dkc-server, not to be edited: the last line is a checksum of the others.\n";
/// Number of bits of node ids. Every JSON parser can represent such numbers.
const NODE_ID_BITS: u32 = 48;

/// The content of the node file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The cluster this node belongs to.
    pub cluster: ClusterId,
    /// The node's id in the cluster.
    pub node: NodeId,
    /// The incarnation of the node: a random number that is drawn when it is formatted. No other directory
    /// has the same one.
    pub incarnation: u64,
    /// Seed of the cluster's routing hash.
    pub routing_seed: u64,
    /// The secret from which session tokens are computed.
    pub session_secret: SessionSecret,
    /// Number of stores and shards, and the segment size.
    pub shape: Shape,
    /// Replicas of each shard.
    pub copies: u8,
    /// The nodes that the cluster was created with; empty if this is the only one.
    pub nodes: Vec<ClusterMember>,
    /// The addresses of this node, if `nodes` does not have them, and other nodes can connect to it.
    pub own: Option<ClusterMember>,
    /// How it has joined the cluster, unless that was created with it.
    pub join: Option<JoinRecord>,
    /// Whether it was removed from the cluster. Then it never serves again.
    pub removed: bool,
    /// Whether every store's log exists durably.
    pub opened: bool,
    /// The format level that a program must know to start here.
    pub level: FormatLevel,
    /// The format level that the cluster started with.
    pub founding_level: FormatLevel,
}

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
    #[error("cannot get random numbers for a new cluster's identity: {0}")]
    Random(getrandom::Error),
    #[error("{path} is damaged ({what}); restore the latest backup of it. The file changes only when the node is formatted, when it \
        first starts, when it first connects to each other node, and when the cluster's format level rises",
        path = .path.display())]
    Damaged { path: PathBuf, what: String },
    #[error("{path} is not a valid cluster file ({what}); make one with `dkc-server new-cluster`", path = .path.display())]
    BadClusterFile { path: PathBuf, what: String },
    #[error("{path} is not a valid invitation ({what}); make another one with `dkc-server invite`", path = .path.display())]
    BadInvitation { path: PathBuf, what: String },
    #[error("{0}")]
    Impossible(String),
    #[error("{directory} is already formatted, and is never overwritten; choose another --data-dir", directory = .directory.display())]
    Formatted { directory: PathBuf },
    #[error("{path} has format {found}, and this version supports {FORMAT} to {newest}: the cluster's upgrade was finalized; run the version that \
        wrote it, or a newer one", path = .path.display(), newest = format_of(FormatLevel::NEWEST))]
    UnknownFormat { path: PathBuf, found: u32 },
    #[error("{directory} has the log of a store ({entry}) but no {FILE}; restore {FILE}, or choose another --data-dir",
        directory = .directory.display())]
    StoresWithoutNodeFile { directory: PathBuf, entry: String },
    #[error("{directory} is neither empty nor a server's data directory (it contains {entry}); choose another --data-dir",
        directory = .directory.display())]
    ForeignDirectory { directory: PathBuf, entry: String },
    #[error("{directory} belongs to a node that was removed from its cluster for ever. The directory can be deleted. To add this \
        machine again, invite it as a new node (`dkc-server invite`), and let it join with an empty --data-dir", directory = .directory.display())]
    Removed { directory: PathBuf },
    #[error("{directory} is no data directory: it has no {FILE}", directory = .directory.display())]
    NoDataDirectory { directory: PathBuf },
    #[error("{path}, the log of a store, is missing, although this node has used it; is its disk mounted? A single server may \
        start over with an empty --data-dir, a node of a cluster may not", path = .path.display())]
    MissingStore { path: PathBuf },
    #[error("{flag} {requested} does not match {directory}, which was formatted with {found}; leave out the flag, or \
        choose another --data-dir", directory = .directory.display())]
    OtherShape { directory: PathBuf, flag: &'static str, requested: u64, found: u64 },
}

/// The file's content as it is written.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    format: u32,
    #[serde(with = "hex")]
    cluster: u128,
    node: u64,
    incarnation: u64,
    #[serde(with = "hex")]
    routing_seed: u64,
    #[serde(with = "hex")]
    session_secret: u128,
    stores: u16,
    shards: u32,
    wal_segment_bytes: u64,
    opened: bool,
    copies: u8,
    /// Not in format 4, which must not contain it.
    #[serde(default, skip_serializing_if = "is_zero")]
    founding_level: u32,
    #[serde(default, skip_serializing_if = "is_false")]
    removed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    join: Option<JoinRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    own: Option<ClusterMember>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<ClusterMember>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde hands over a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde hands over a reference")]
fn is_false(truth: &bool) -> bool {
    !truth
}

fn format_of(level: FormatLevel) -> u32 {
    FORMAT + level.0
}

impl Content {
    fn has_valid_nodes(&self) -> bool {
        let is_own = |member: &ClusterMember| member.node.0 == self.node && member.stores == self.stores;
        let is_founder = self.nodes.is_empty() || self.nodes.iter().any(is_own);
        let has_joined = self.join.is_some() && self.own.is_some() && !self.nodes.is_empty();
        self.nodes.iter().chain(&self.own).all(|member| member.check().is_ok())
            && self.own.as_ref().is_none_or(is_own)
            && (is_founder != has_joined)
    }
}

/// The part that all formats have.
#[derive(Deserialize)]
struct AnyContent {
    format: u32,
}

impl Node {
    /// Reads the node file of a locked data directory. Formats the directory if it is new; the second value
    /// tells whether it was.
    ///
    /// # Errors
    /// If the directory is not a data directory, is damaged, or was formatted with another shape than `requested`.
    pub fn open_or_format(directory: &Path, requested: RequestedShape) -> Result<(Node, bool), NodeError> {
        if let Some(node) = Node::read(directory, requested)? {
            return Ok((node, false));
        }
        refuse_foreign_entries(directory)?;
        let node = Node::random(requested.or_default())?;
        node.save(directory)?;
        Ok((node, true))
    }

    /// Formats a locked directory, which must be empty.
    ///
    /// # Errors
    /// If it is not empty, or the file system refuses.
    pub fn format(&self, directory: &Path) -> Result<(), NodeError> {
        if directory.join(FILE).exists() {
            return Err(NodeError::Formatted { directory: directory.into() });
        }
        refuse_foreign_entries(directory)?;
        self.save(directory)
    }

    /// The cluster map that the cluster was formatted with.
    #[must_use]
    pub fn cluster_map(&self) -> Arc<ClusterMap> {
        let Shape { stores, shards, .. } = self.shape;
        let nodes: Vec<(NodeId, u16)> = self.nodes.iter().map(|member| (member.node, member.stores)).collect();
        Arc::new(match nodes.is_empty() {
            true => ClusterMap::even(self.routing_seed, self.node, stores, shards),
            false => {
                let copies = usize::from(self.copies);
                ClusterMap::formatted_at(self.founding_level, self.routing_seed, &nodes, shards, copies)
            }
        })
    }

    /// The configuration of one store, without what is known of the other nodes.
    pub(crate) fn store_config(
        &self,
        config: &Config,
        map: &Arc<ClusterMap>,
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
            description: NodeDescription::default(),
            nodes: Arc::default(),
            controller_poll_micros: CONTROLLER_POLL_MICROS,
            wal: WalConfig { keeps_all: config.keep_log, ..WalConfig::with_segments_of(shape.segment_bytes) },
            checkpoints: config.checkpoints,
            scrub_every_micros: config.scrub_every_micros,
            page_keys_max: PAGE_KEYS_MAX,
            sketch_members_max: None,
            cache_bytes_max: STORE_CACHE_BYTES_MAX,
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
    pub(crate) fn description(&self, config: &Config, clients: String) -> NodeDescription {
        let stores = self.shape.stores;
        NodeDescription {
            node: self.node,
            incarnation: self.incarnation,
            stores,
            zone: config.zone.clone(),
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

    /// The addresses of this node; `None` if no other node can connect to it.
    #[must_use]
    pub fn member(&self) -> Option<&ClusterMember> {
        self.nodes.iter().chain(&self.own).find(|member| member.node == self.node)
    }

    /// Whether it was not admitted to its cluster yet.
    #[must_use]
    pub fn awaits_admission(&self) -> bool {
        self.join.as_ref().is_some_and(|join| join.number == 0)
    }

    /// Reads the node file of a data directory, and changes nothing.
    ///
    /// # Errors
    /// As [`Node::open_or_format`]; also if there is no node file.
    pub fn open(directory: &Path, requested: RequestedShape) -> Result<Node, NodeError> {
        if let Some(node) = Node::read(directory, requested)? {
            return Ok(node);
        }
        if directory.is_dir() {
            refuse_foreign_entries(directory)?;
        }
        Err(NodeError::NoDataDirectory { directory: directory.into() })
    }

    /// Reads the node file; `None` if there is none.
    fn read(directory: &Path, requested: RequestedShape) -> Result<Option<Node>, NodeError> {
        let path = directory.join(FILE);
        let text = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(NodeError::Io { action: "read", path, error }),
        };
        let node = Node::decode(&path, &text)?;
        node.check_shape(directory, requested)?;
        node.check_stores(directory)?;
        Ok(Some(node))
    }

    /// Replaces the node file, durably.
    ///
    /// # Errors
    /// If the file system refuses a step; the file is then the old one or the new one.
    pub fn save(&self, directory: &Path) -> Result<(), NodeError> {
        let saved = replace(directory, FILE, UNFINISHED_FILE, &self.encode());
        saved.map_err(|FileError { action, path, error }| NodeError::Io { action, path, error })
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
        let (cluster, routing_seed, session_secret) = random_cluster()?;
        Ok(Node {
            cluster,
            node: NodeId(random_id()?),
            incarnation: random_incarnation()?,
            routing_seed,
            session_secret,
            shape,
            copies: 1,
            nodes: Vec::new(),
            own: None,
            join: None,
            removed: false,
            opened: false,
            level: FormatLevel::NEWEST,
            founding_level: FormatLevel::NEWEST,
        })
    }

    fn encode(&self) -> String {
        let content = Content {
            format: format_of(self.level),
            cluster: self.cluster.0,
            node: self.node.0,
            incarnation: self.incarnation,
            routing_seed: self.routing_seed,
            session_secret: u128::from_be_bytes(self.session_secret.0),
            stores: self.shape.stores,
            shards: self.shape.shards,
            wal_segment_bytes: self.shape.segment_bytes,
            opened: self.opened,
            copies: self.copies,
            founding_level: self.founding_level.0,
            removed: self.removed,
            join: self.join.clone(),
            own: self.own.clone(),
            nodes: self.nodes.clone(),
        };
        let content = toml::to_string(&content).expect("numbers and text are always TOML");
        format!("{HEADING}{content}")
    }

    fn decode(path: &Path, bytes: &[u8]) -> Result<Node, NodeError> {
        let damaged = |what: &str| NodeError::Damaged { path: path.into(), what: what.into() };
        let content = strip_checksum(bytes).map_err(damaged)?;
        let invalid = |error: toml::de::Error| damaged(error.message());
        let AnyContent { format } = toml::from_str(content).map_err(invalid)?;
        let known = (0..=FormatLevel::NEWEST.0).map(FormatLevel);
        let Some(level) = known.into_iter().find(|level| format_of(*level) == format) else {
            return Err(NodeError::UnknownFormat { path: path.into(), found: format });
        };
        let content: Content = toml::from_str(content).map_err(invalid)?;
        if content.founding_level > level.0 {
            return Err(damaged("its founding level is higher than its format level"));
        }
        let segment_is_valid = (WAL_SEGMENT_BYTES_MIN..=WAL_SEGMENT_BYTES_MAX).contains(&content.wal_segment_bytes)
            && content.wal_segment_bytes.is_multiple_of(WAL_BLOCK_BYTES as u64);
        let stores_are_valid = (1..=STORES_MAX).contains(&usize::from(content.stores));
        let shards_are_valid = (1..=SHARDS_MAX).contains(&(content.shards as usize));
        if !(segment_is_valid && stores_are_valid && shards_are_valid) {
            return Err(damaged("a number is out of range"));
        }
        let copies_are_valid =
            (1..=GROUP_VOTERS_MAX.min(content.nodes.len().max(1))).contains(&usize::from(content.copies));
        if !(copies_are_valid && content.has_valid_nodes()) {
            return Err(damaged("the list of nodes or the number of replicas is invalid"));
        }
        let shape = Shape { stores: content.stores, shards: content.shards, segment_bytes: content.wal_segment_bytes };
        Ok(Node {
            cluster: ClusterId(content.cluster),
            node: NodeId(content.node),
            incarnation: content.incarnation,
            routing_seed: content.routing_seed,
            session_secret: SessionSecret(content.session_secret.to_be_bytes()),
            shape,
            copies: content.copies,
            nodes: content.nodes,
            own: content.own,
            join: content.join,
            removed: content.removed,
            opened: content.opened,
            level,
            founding_level: FormatLevel(content.founding_level),
        })
    }

    /// Checks that the node has the requested shape.
    pub(crate) fn check_shape(&self, directory: &Path, requested: RequestedShape) -> Result<(), NodeError> {
        let shape = self.shape;
        for (flag, requested, found) in [
            ("--stores", requested.stores.map(u64::from), u64::from(shape.stores)),
            ("--shards", requested.shards.map(u64::from), u64::from(shape.shards)),
            ("--wal-segment", requested.segment_bytes, shape.segment_bytes),
        ] {
            if let Some(requested) = requested.filter(|&requested| requested != found) {
                return Err(NodeError::OtherShape { directory: directory.into(), flag, requested, found });
            }
        }
        Ok(())
    }

    fn check_stores(&self, directory: &Path) -> Result<(), NodeError> {
        let logs = (0..self.shape.stores).map(|store| log_path(directory, StoreId(store)));
        match logs.into_iter().find(|path| self.opened && !path.is_dir()) {
            Some(path) => Err(NodeError::MissingStore { path }),
            None => Ok(()),
        }
    }
}

/// Random values that all nodes of a cluster share: its id, the seed of its routing hash, and its session
/// secret.
pub(crate) fn random_cluster() -> Result<(ClusterId, u64, SessionSecret), NodeError> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(NodeError::Random)?;
    let half = |at: usize| std::array::from_fn(|i| random[at + i]);
    let routing_seed = getrandom::u64().map_err(NodeError::Random)?;
    Ok((ClusterId(u128::from_le_bytes(half(0)) | 1), routing_seed, SessionSecret(half(16))))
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
    use crate::runtime::data_dir::checksummed_file::{CHECKSUM_KEY, with_checksum};
    use crate::runtime::data_dir::node::*;
    use tempfile::{TempDir, tempdir};

    const SHAPE: Shape = Shape { stores: 2, shards: 4, segment_bytes: 64 << 20 };
    const REQUESTED: RequestedShape =
        RequestedShape { stores: Some(2), shards: Some(4), segment_bytes: Some(64 << 20) };
    const ANY: RequestedShape = RequestedShape { stores: None, shards: None, segment_bytes: None };

    fn formatted() -> (TempDir, Node) {
        let directory = tempdir().expect("a temporary directory");
        let (node, is_new) = Node::open_or_format(directory.path(), REQUESTED).expect("formats");
        assert!(is_new);
        (directory, node)
    }

    fn refusal(directory: &TempDir, requested: RequestedShape) -> NodeError {
        Node::open_or_format(directory.path(), requested).expect_err("must be refused")
    }

    /// Changes the file's content, and gives it a correct checksum.
    fn forge(directory: &TempDir, change: impl Fn(String) -> String) {
        let path = directory.path().join(FILE);
        let text = fs::read_to_string(&path).expect("readable");
        let content = text.split(CHECKSUM_KEY).next().expect("content").to_string();
        fs::write(path, with_checksum(&change(content))).expect("written");
    }

    #[test]
    fn a_new_directory_is_formatted_once() {
        let (directory, node) = formatted();
        assert_eq!(node.shape, SHAPE);
        assert!(!node.opened);
        assert!(node.node.0 > 0 && node.node.0 < 1 << NODE_ID_BITS);
        let (again, is_new) = Node::open_or_format(directory.path(), ANY).expect("opens");
        assert_eq!(again, node);
        assert!(!is_new);
        assert_ne!(formatted().1.cluster, node.cluster, "every cluster has an id of its own");
    }

    #[test]
    fn the_file_is_toml_with_a_checksum_anyone_can_compute() {
        let node = Node {
            cluster: ClusterId(0xabc),
            node: NodeId(7),
            incarnation: 1,
            routing_seed: u64::MAX,
            session_secret: SessionSecret(std::array::from_fn(|i| i as u8)),
            shape: SHAPE,
            copies: 1,
            nodes: Vec::new(),
            own: None,
            join: None,
            removed: false,
            opened: true,
            level: FormatLevel::FIRST,
            founding_level: FormatLevel::FIRST,
        };
        let content = format!(
            "{HEADING}format = 4\ncluster = \"00000000000000000000000000000abc\"\nnode = 7\nincarnation = 1\n\
             routing_seed = \"ffffffffffffffff\"\n\
             session_secret = \"000102030405060708090a0b0c0d0e0f\"\nstores = 2\nshards = 4\nwal_segment_bytes = 67108864\nopened = true\ncopies = 1\n"
        );
        assert_eq!(node.encode(), content);
        let checksum = crc32fast::hash(content.as_bytes());
        let sealed = format!("{content}# checksum = \"{checksum:08x}\"\n");
        assert_eq!(Node::decode(Path::new("x"), sealed.as_bytes()).expect("reads"), node);
        assert!(toml::from_str::<toml::Table>(&node.encode()).is_ok());
    }

    #[test]
    fn the_format_says_which_programs_may_start_here() {
        let (directory, mut node) = formatted();
        let format = |directory: &TempDir| {
            let text = fs::read_to_string(directory.path().join(FILE)).expect("readable");
            text.lines().find_map(|line| line.strip_prefix("format = ")).expect("there is one").to_owned()
        };
        let newest = FormatLevel::NEWEST;
        assert_eq!((format(&directory), node.level, node.founding_level), ("8".into(), newest, newest));
        // The file of an upgraded node keeps its format until the cluster's level rises, and the cluster
        // did not start with that level.
        (node.level, node.founding_level) = (FormatLevel::FIRST, FormatLevel::FIRST);
        node.save(directory.path()).expect("saved");
        assert_eq!(format(&directory), "4");
        assert_eq!(Node::open_or_format(directory.path(), ANY).expect("opens").0, node);
        let adopted = AdoptedLevel::new(node.level);
        node.adopt(directory.path(), FormatLevel(1), &adopted).expect("saved");
        let unknown = FormatLevel(newest.0 + 1);
        node.adopt(directory.path(), unknown, &adopted).expect("nothing to do: this program does not know it");
        assert_eq!(adopted.level(), FormatLevel(1));
        assert_eq!(format(&directory), "5");
        assert_eq!(Node::open_or_format(directory.path(), ANY).expect("opens").0, node);
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_refused() {
        let (directory, _) = formatted();
        let path = directory.path().join(FILE);
        let intact = fs::read(&path).expect("readable");
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(Node::decode(&path, &bytes), Err(NodeError::Damaged { .. })), "bit {bit}");
        }
        for length in 0..intact.len() {
            assert!(matches!(Node::decode(&path, &intact[..length]), Err(NodeError::Damaged { .. })), "cut {length}");
        }
    }

    #[test]
    fn a_file_from_the_future_is_refused_by_its_format() {
        let (directory, _) = formatted();
        forge(&directory, |text| text.replace("format = 8", "format = 9\nunheard_of = true"));
        assert!(matches!(refusal(&directory, ANY), NodeError::UnknownFormat { found: 9, .. }));
    }

    #[test]
    fn a_file_that_was_edited_with_care_still_has_to_make_sense() {
        for (from, to) in [
            ("stores = 2", "stores = 0"),
            ("stores = 2", "stores = 300"),
            ("shards = 4", "shards = 5000"),
            ("wal_segment_bytes = 67108864", "wal_segment_bytes = 67108865"),
            ("incarnation = ", "incarnations = "),
            ("copies = 1", "copies = 2"),
            ("opened = false", "opened = false\nextra = 1"),
            ("format = 8", "format = 4"),
            ("routing_seed = \"", "routing_seed = \"x"),
        ] {
            let (directory, _) = formatted();
            forge(&directory, |text| {
                assert!(text.contains(from), "{from}");
                text.replace(from, to)
            });
            assert!(matches!(refusal(&directory, ANY), NodeError::Damaged { .. }), "{to}");
        }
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
        assert_eq!(Node::open_or_format(directory.path(), ANY).expect("opens").0, node);
        fs::remove_dir(log_path(directory.path(), StoreId(1))).expect("removed");
        let error = refusal(&directory, ANY);
        assert!(matches!(&error, NodeError::MissingStore { path } if path.ends_with("store-001/wal")), "{error}");
    }

    #[test]
    fn the_shape_of_a_formatted_directory_never_changes() {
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
        fs::write(&unfinished, &node.encode()[..40]).expect("written");
        assert_eq!(Node::open_or_format(directory.path(), ANY).expect("opens").0, node, "the old file counts");
        node.opened = true;
        node.save(directory.path()).expect("saves over the remains");
        assert!(!unfinished.exists());

        let fresh = tempdir().expect("a temporary directory");
        fs::write(fresh.path().join(UNFINISHED_FILE), "format = ").expect("written");
        fs::write(fresh.path().join(LOCK_FILE), "").expect("written");
        assert!(Node::open_or_format(fresh.path(), ANY).expect("formats").1);
    }
}
