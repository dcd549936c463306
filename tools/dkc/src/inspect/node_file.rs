//! Reads `node.toml`, the node file of a data directory: the shape of the cluster, and whether the node was ever used.
//! The server's own reader (`dkc::runtime::data_dir::node`) needs the crates of the server, which this program does without.

use anyhow::{Context, bail, ensure};
use dkc::cluster::ClusterMap;
use dkc::types::ids::{FormatLevel, NodeId};
use dkc::types::limits::{GROUP_VOTERS_MAX, SHARDS_MAX, STORES_MAX};
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The file's name in a data directory.
const FILE: &str = "node.toml";
/// Start of the last line: a checksum of all lines before it.
const CHECKSUM_KEY: &str = "# checksum = ";

/// The fields that are needed here, which all formats of the file have.
#[derive(Debug, Deserialize)]
pub(super) struct NodeFile {
    node: u64,
    stores: u16,
    shards: u32,
    copies: u8,
    #[serde(deserialize_with = "hexadecimal")]
    routing_seed: u64,
    /// Whether the logs of all stores exist durably.
    pub(super) opened: bool,
    /// The format level at which the cluster was created. Missing in format 4, which is level 0.
    #[serde(default)]
    founding_level: u32,
    /// Empty if the node is a cluster by itself.
    #[serde(default)]
    nodes: Vec<Member>,
}

/// A node of the cluster.
#[derive(Debug, Deserialize)]
struct Member {
    node: u64,
    stores: u16,
}

/// TOML has no unsigned numbers of 64 bits.
fn hexadecimal<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    u64::from_str_radix(&String::deserialize(deserializer)?, 16).map_err(D::Error::custom)
}

impl NodeFile {
    /// Reads the file of a data directory; `None` if there is none.
    ///
    /// # Errors
    /// It is damaged, or cannot be read.
    pub(super) fn read(data: &Path) -> anyhow::Result<Option<NodeFile>> {
        let path = data.join(FILE);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.with_context(|| path.display().to_string())?,
        };
        NodeFile::parse(&text).map(Some).with_context(|| format!("{} is damaged", path.display()))
    }

    fn parse(text: &str) -> anyhow::Result<NodeFile> {
        let Some(end) = text.rfind(CHECKSUM_KEY) else { bail!("it has no checksum") };
        let (content, checksum) = text.split_at(end);
        let expected = format!("{CHECKSUM_KEY}\"{:08x}\"\n", crc32fast::hash(content.as_bytes()));
        ensure!(checksum == expected, "its checksum does not match");
        let mut file: NodeFile = toml::from_str(content)?;
        if file.nodes.is_empty() {
            file.nodes.push(Member { node: file.node, stores: file.stores });
        }
        let copies_max = file.nodes.len().min(GROUP_VOTERS_MAX);
        ensure!((1..=SHARDS_MAX).contains(&(file.shards as usize)), "the number of shards is out of range");
        ensure!((1..=copies_max).contains(&usize::from(file.copies)), "the number of replicas is out of range");
        let stores_are_valid = file.nodes.iter().all(|one| (1..=STORES_MAX).contains(&usize::from(one.stores)));
        ensure!(stores_are_valid, "a number of stores is out of range");
        Ok(file)
    }

    /// The cluster map that the cluster was formatted with.
    pub(super) fn cluster_map(&self) -> ClusterMap {
        let nodes: Vec<(NodeId, u16)> = self.nodes.iter().map(|one| (NodeId(one.node), one.stores)).collect();
        let level = FormatLevel(self.founding_level);
        ClusterMap::formatted_at(level, self.routing_seed, &nodes, self.shards, usize::from(self.copies))
    }
}
