//! Warns if a node that had a zone starts without one.
//!
//! `dkc status` notes such a node only while other nodes have a zone, so it misses a restart of all nodes.

use crate::cluster::state::ClusterState;
use crate::types::ids::NodeId;

/// A warning if `zone` is empty, and the saved cluster state has a zone for this node.
pub(super) fn warning(saved: &ClusterState, node: NodeId, zone: &str) -> Option<String> {
    let former = &saved.find(node)?.1.description.zone;
    (zone.is_empty() && !former.is_empty()).then(|| {
        format!(
            "this node was in zone {former:?} and now has none, so the loss of a zone may stop shards; a node needs \
             its --zone at every startup"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::state::ClusterCommand;
    use crate::types::cluster::NodeDescription;

    #[test]
    fn only_a_node_that_loses_its_zone_is_warned() {
        let founder = |(node, zone): (u64, &str)| NodeDescription {
            node: NodeId(node),
            stores: 1,
            zone: zone.into(),
            clients: format!("db{node}:7400"),
            peers: format!("db{node}:8400"),
            ..NodeDescription::default()
        };
        let mut saved = ClusterState::default();
        saved.apply(&ClusterCommand::Found([(1, "a"), (2, "")].map(founder).into(), 1)).expect("a new cluster");
        assert!(warning(&saved, NodeId(1), "").is_some_and(|text| text.contains("was in zone \"a\"")));
        for (node, zone) in [(1, "a"), (1, "b"), (2, ""), (2, "b"), (3, "")] {
            assert_eq!(warning(&saved, NodeId(node), zone), None, "node {node} in zone {zone:?}");
        }
    }
}
