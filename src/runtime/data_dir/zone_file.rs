//! The file `zone.toml` in the data directory: the last zone that the node was given.
//!
//! The cluster state has the zone, too, but only once the node has run in a cluster with a majority.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::runtime::data_dir::checksummed_file::{read_optional, replace_optional};
use crate::runtime::data_dir::nodes_file;
use crate::types::ids::NodeId;

const FILE: &str = "zone.toml";
const HEADING: &str = "# The zone of this node. Written by dkc-server; change it with --zone or --no-zone.\n";

#[derive(Serialize, Deserialize)]
struct Content {
    zone: String,
}

/// Returns the node's zone, which is the `requested` one or else its last one, and saves it. Empty stands for no zone.
pub(crate) fn settle(data_directory: &Path, node: NodeId, requested: Option<&str>) -> String {
    let saved = read_optional(&data_directory.join(FILE)).map(|content: Content| content.zone);
    let listed = || Some(nodes_file::read(data_directory).ok()?.find(node)?.1.description.zone.clone());
    let last = saved.clone().or_else(listed).unwrap_or_default();
    let zone = requested.unwrap_or(&last).to_owned();
    if zone != last || (saved.is_none() && !zone.is_empty()) {
        replace_optional(data_directory, FILE, HEADING, |_| Ok(Content { zone: zone.clone() }));
    }
    zone
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::cluster::state::{ClusterCommand, ClusterState};
    use crate::types::cluster::NodeDescription;

    #[test]
    fn a_zone_stays_until_it_is_changed_or_removed() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let settle = |requested| settle(folder.path(), NodeId(1), requested);
        assert_eq!(settle(None), "");
        assert!(!folder.path().join(FILE).exists());
        assert_eq!([Some("a"), None, Some("b"), None, Some(""), None].map(settle), ["a", "a", "b", "b", "", ""]);
    }

    #[test]
    fn without_an_intact_file_the_cluster_state_has_the_zone() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let node = NodeDescription { node: NodeId(1), stores: 1, zone: "c".into(), ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.apply(&ClusterCommand::Found(vec![node], 1)).expect("a new cluster");
        nodes_file::write(folder.path(), &state).expect("written");
        let settle = |requested| settle(folder.path(), NodeId(1), requested);
        assert_eq!([Some(""), None].map(settle), ["", ""], "the cluster has not heard of the removal yet");

        fs::write(folder.path().join(FILE), "junk").expect("written");
        assert_eq!(settle(None), "c");

        // A file that cannot be replaced must not bring back an earlier zone.
        assert_eq!(settle(Some("a")), "a");
        fs::create_dir(folder.path().join("zone.toml.tmp")).expect("created");
        assert_eq!([Some("c"), None].map(settle), ["c", "c"]);
    }
}
