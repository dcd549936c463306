//! The cluster file: the members of a new cluster, and the settings that they must agree on. Nodes are formatted from
//! it.
//!
//! `dkc-server new-cluster` makes it once, and an operator copies it to each node. It contains the cluster's secret,
//! which is the key to the whole cluster. It is not needed any more once every node is formatted.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::node_file::Shape;
use crate::node_file::checksum::{hex, strip_checksum_of_copy};
use crate::node_file::members::ClusterMember;
use crate::runtime::data_dir::checksummed_file::create;
use crate::runtime::data_dir::node::{Node, NodeError, RandomCluster, random_cluster, random_id, random_incarnation};
use crate::sessions::secrets::Secrets;
use crate::sessions::token::SessionSecret;
use crate::types::ids::{ClusterId, FormatLevel, NodeId};
use crate::types::limits::{CLUSTER_STORES_MAX, GROUP_VOTERS_MAX, SHARDS_MAX};

/// Version of the file at format level 0. It grows with the level, as that of the node file does.
const FORMAT: u32 = 1;
const HEADING: &str = "\
    # A new cluster. Format each of its nodes from this file: dkc-server format --cluster-file FILE --node N\n\
    # Not to be edited: the last line is a checksum of the others. Keep it secret: it is the key to the whole \
    cluster.\n";

/// What all nodes of a cluster agree on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFile {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Seed of its routing hash.
    pub routing_seed: u64,
    /// The secret from which session tokens are computed.
    pub session_secret: SessionSecret,
    /// Number of shards, without the meta shard.
    pub shards: u32,
    /// Replicas of each shard.
    pub copies: u8,
    /// Whether the operator has chosen that number, so that it does not grow with the cluster.
    pub is_factor_chosen: bool,
    /// The nodes. The first is number 1.
    pub nodes: Vec<ClusterMember>,
    /// The format level that the cluster starts with.
    pub level: FormatLevel,
}

/// The file's content as it is written. Invitations have it, too.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterContent {
    format: u32,
    #[serde(with = "hex")]
    pub(super) cluster: u128,
    #[serde(with = "hex")]
    pub(super) routing_seed: u64,
    /// Zero, and left out, in an invitation without the secret.
    #[serde(with = "hex", default, skip_serializing_if = "is_zero")]
    session_secret: u128,
    pub(super) shards: u32,
    pub(super) copies: u8,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_factor_chosen: bool,
    pub(super) nodes: Vec<ClusterMember>,
}

fn is_zero(number: &u128) -> bool {
    *number == 0
}

impl ClusterContent {
    /// The cluster of a node, as it was created, without its secret.
    pub(super) fn of_node(node: &Node) -> ClusterContent {
        ClusterContent {
            format: FORMAT + node.founding_level.0,
            cluster: node.cluster.0,
            routing_seed: node.routing_seed,
            session_secret: 0,
            shards: node.shape.shards,
            copies: node.copies,
            is_factor_chosen: node.is_factor_chosen,
            nodes: node.founding_members(),
        }
    }

    /// The format level that the cluster started with.
    pub(super) fn level(&self) -> FormatLevel {
        FormatLevel(self.format.saturating_sub(FORMAT))
    }

    pub(super) fn secret(&self) -> Option<SessionSecret> {
        (self.session_secret != 0).then(|| SessionSecret(self.session_secret.to_be_bytes()))
    }

    /// Checks that such a cluster is possible. The error is one line for people.
    pub(super) fn check(&self) -> Result<(), String> {
        if !(FORMAT..=FORMAT + FormatLevel::NEWEST.0).contains(&self.format) {
            return Err("it was written by a newer version".into());
        }
        self.nodes.iter().try_for_each(ClusterMember::check)?;
        let replication_factor_max = self.nodes.len().min(GROUP_VOTERS_MAX);
        if !(1..=replication_factor_max).contains(&usize::from(self.copies)) {
            return Err(format!(
                "{} nodes can hold 1 to {replication_factor_max} replicas of a shard, not {}",
                self.nodes.len(),
                self.copies
            ));
        }
        let stores: usize = self.nodes.iter().map(|node| usize::from(node.stores)).sum();
        if stores > CLUSTER_STORES_MAX {
            return Err(format!("a cluster has {CLUSTER_STORES_MAX} stores at most, not {stores}"));
        }
        if !(1..=SHARDS_MAX).contains(&(self.shards as usize)) {
            return Err(format!("a cluster has 1 to {SHARDS_MAX} shards, not {}", self.shards));
        }
        let mut addresses: Vec<String> =
            self.nodes.iter().flat_map(ClusterMember::client_addresses).map(|one| one.address).collect();
        addresses.extend(self.nodes.iter().flat_map(ClusterMember::peer_addresses).map(|(_, address)| address));
        addresses.sort_unstable();
        match addresses.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(format!("the address {} is used twice", pair[0])),
            None => Ok(()),
        }
    }
}

impl ClusterFile {
    /// A new cluster of nodes with these addresses, each one for clients and one for other nodes.
    ///
    /// # Errors
    /// If such a cluster is impossible, or there are no random numbers.
    pub fn new(addresses: &[(String, String)], stores: u16, shards: u32, copies: u8) -> Result<ClusterFile, NodeError> {
        let mut nodes = Vec::new();
        for (clients, peers) in addresses {
            let node = NodeId(random_id()?);
            nodes.push(ClusterMember { node, stores, clients: clients.clone(), peers: peers.clone(), met: None });
        }
        let RandomCluster { cluster, routing_seed, session_secret } = random_cluster()?;
        let level = FormatLevel::NEWEST;
        let file = ClusterFile {
            cluster,
            routing_seed,
            session_secret,
            shards,
            copies,
            is_factor_chosen: false,
            nodes,
            level,
        };
        file.content().check().map_err(NodeError::Impossible)?;
        Ok(file)
    }

    /// Writes the file, which must not exist. If the process is killed meanwhile, there is none.
    ///
    /// # Errors
    /// If it exists, or the file system refuses.
    pub fn write(&self, path: &Path) -> Result<(), NodeError> {
        let text = toml::to_string(&self.content()).expect("numbers and text are always TOML");
        Ok(create(path, &format!("{HEADING}{text}"))?)
    }

    /// Reads a cluster file.
    ///
    /// # Errors
    /// If it is damaged, or was edited.
    pub fn read(path: &Path) -> Result<ClusterFile, NodeError> {
        let bytes = fs::read(path).map_err(|error| NodeError::Io { action: "read", path: path.into(), error })?;
        let damaged = |what: &str| NodeError::BadClusterFile { path: path.into(), what: what.into() };
        let text = strip_checksum_of_copy(&bytes).map_err(damaged)?;
        let content: ClusterContent = toml::from_str(&text).map_err(|error| damaged(error.message()))?;
        ClusterFile::of(content).map_err(|what| damaged(&what))
    }

    fn content(&self) -> ClusterContent {
        ClusterContent {
            format: FORMAT + self.level.0,
            cluster: self.cluster.0,
            routing_seed: self.routing_seed,
            session_secret: u128::from_be_bytes(self.session_secret.0),
            shards: self.shards,
            copies: self.copies,
            is_factor_chosen: self.is_factor_chosen,
            nodes: self.nodes.clone(),
        }
    }

    /// The cluster that a file describes. The error is one line for people.
    fn of(content: ClusterContent) -> Result<ClusterFile, String> {
        content.check()?;
        Ok(ClusterFile {
            cluster: ClusterId(content.cluster),
            routing_seed: content.routing_seed,
            session_secret: content.secret().ok_or("it has no secret")?,
            shards: content.shards,
            copies: content.copies,
            is_factor_chosen: content.is_factor_chosen,
            level: content.level(),
            nodes: content.nodes,
        })
    }

    /// The node with this number, counted from 1, with a new incarnation.
    ///
    /// # Errors
    /// If there is no such node, or there are no random numbers.
    pub fn node(&self, number: usize, segment_bytes: u64) -> Result<Node, NodeError> {
        let member = number.checked_sub(1).and_then(|index| self.nodes.get(index));
        let member = member.ok_or_else(|| {
            NodeError::Impossible(format!("the cluster has nodes 1 to {}, and no node {number}", self.nodes.len()))
        })?;
        Ok(Node {
            cluster: self.cluster,
            node: member.node,
            incarnation: random_incarnation()?,
            routing_seed: self.routing_seed,
            secrets: Some(Secrets::new(self.session_secret.clone())),
            shape: Shape { stores: member.stores, shards: self.shards, segment_bytes },
            copies: self.copies,
            is_factor_chosen: self.is_factor_chosen,
            nodes: self.nodes.clone(),
            own: None,
            join: None,
            removed: false,
            opened: false,
            level: self.level,
            founding_level: self.level,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::node_file::checksum::copies_of;
    use crate::runtime::data_dir::cluster_file::*;

    fn addresses(count: u16) -> Vec<(String, String)> {
        (0..count).map(|node| (format!("db:{}", 7_400 + 2 * node), format!("db:{}", 8_400 + 2 * node))).collect()
    }

    #[test]
    fn a_chosen_replication_factor_reaches_the_node_file() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        for is_factor_chosen in [false, true] {
            let path = folder.path().join(is_factor_chosen.to_string());
            let file = ClusterFile { is_factor_chosen, ..ClusterFile::new(&addresses(1), 2, 8, 1).expect("possible") };
            file.write(&path).expect("written");
            let node = ClusterFile::read(&path).and_then(|file| file.node(1, 64 << 20)).expect("valid");
            node.save(folder.path()).expect("saved");
            let read = crate::node_file::read(folder.path()).expect("valid").expect("there");
            assert_eq!(read.is_factor_chosen, is_factor_chosen);
        }
    }

    #[test]
    fn nodes_of_one_file_agree_on_everything_but_themselves() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("cluster.toml");
        let file = ClusterFile::new(&addresses(3), 2, 8, 3).expect("possible");
        file.write(&path).expect("written");
        assert!(matches!(file.write(&path), Err(NodeError::Io { .. })), "never over another one");
        assert_eq!(ClusterFile::read(&path).expect("whole"), file);
        let node = |number| file.node(number, 64 << 20);
        let (one, two) = (node(1).expect("there"), node(2).expect("there"));
        assert_eq!((one.cluster_map(), &one.nodes), (two.cluster_map(), &two.nodes));
        assert!(one.node != two.node && one.incarnation != node(1).expect("there").incarnation);
        assert!(node(0).is_err() && node(4).is_err());
        assert_eq!((one.level, one.founding_level), (FormatLevel::NEWEST, FormatLevel::NEWEST));
        for copy in copies_of(&fs::read_to_string(&path).expect("there")) {
            fs::write(&path, copy).expect("written");
            assert_eq!(ClusterFile::read(&path).expect("only its line ends differ"), file);
        }
        let mut edited = fs::read(&path).expect("there");
        edited[200] ^= 1;
        fs::write(&path, edited).expect("written");
        assert!(matches!(ClusterFile::read(&path), Err(NodeError::BadClusterFile { .. })));
    }

    #[test]
    fn a_cluster_file_is_there_whole_or_not_at_all() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (path, unfinished) = (folder.path().join("cluster.toml"), folder.path().join("cluster.toml.tmp"));
        let file = ClusterFile::new(&addresses(3), 2, 8, 3).expect("possible");
        // A process that was killed has left the beginning of a file.
        fs::write(&unfinished, "format = ").expect("written");
        file.write(&path).expect("written");
        assert!(!unfinished.exists());
        let other = ClusterFile::new(&addresses(3), 2, 8, 3).expect("possible");
        let error = other.write(&path).expect_err("there is one").to_string();
        assert!(error.contains("exists") && !unfinished.exists(), "{error}");
        assert_eq!(ClusterFile::read(&path).expect("whole"), file);
        // Whatever fails before the file is whole leaves none.
        fs::remove_file(&path).expect("removed");
        fs::create_dir(&unfinished).expect("created");
        assert!(file.write(&path).is_err() && !path.exists());
    }

    #[test]
    fn a_file_of_an_earlier_version_makes_a_cluster_that_it_can_join() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (old, newer) = (folder.path().join("old.toml"), folder.path().join("newer.toml"));
        let mut file = ClusterFile::new(&addresses(3), 2, 8, 3).expect("possible");
        file.level = FormatLevel::FIRST;
        file.write(&old).expect("written");
        assert!(fs::read_to_string(&old).expect("there").contains("\nformat = 1\n"));
        let node = ClusterFile::read(&old).expect("whole").node(1, 64 << 20).expect("there");
        assert_eq!((node.level, node.founding_level), (FormatLevel::FIRST, FormatLevel::FIRST));
        file.level = FormatLevel(FormatLevel::NEWEST.0 + 1);
        file.write(&newer).expect("written");
        let error = ClusterFile::read(&newer).expect_err("from the future").to_string();
        assert!(error.contains("newer version"), "{error}");
    }

    #[test]
    fn impossible_clusters_are_refused() {
        let refused =
            |nodes, stores, shards, copies| ClusterFile::new(&addresses(nodes), stores, shards, copies).is_err();
        assert!(!refused(3, 2, 8, 3));
        assert!(refused(3, 2, 8, 4) && refused(3, 2, 8, 0) && refused(0, 2, 8, 1) && refused(3, 2, 0, 3));
        assert!(refused(3, 3, 8, 3), "two stores would have one port");
    }
}
